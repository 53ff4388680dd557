//! The clients of one host. Producers add, repeat and cancel jobs. Workers claim jobs and then complete, fail or
//! release them, oversleep or vanish, as in the workloads of `jepsen-like`. An operator (`operate.rs`) interferes with
//! both, and a heavy client (`heavy.rs`) fills the cluster. Every choice is drawn from the host's seed.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use jepsen_like::{
    history::{OperationError, OperationKind},
    random::SeededRng,
    workload::{self, Call, Client as _, SharedJobs, Workload, WorkloadProfile},
};
use membership::Keyring;
use quorate::{
    http::command,
    node::{
        Consistency, Handle, MemberEnvironment, NotAppliedReason, Unavailable, ValueAtRevision,
    },
};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use serde_json::{Value, json};
use state::{
    Action, CallEffect, Cancel, ClaimedJob, Command, CommandReply, HeartbeatItemStatus, JobId,
    JobOrTombstone, LeaseRef, NewJob, Operation, Outcome, QueueName, Rejection, RequestId, State,
    Token, WorkerId,
};
use tokio::{sync::watch, time};
use wire::{
    AddRequest, ClaimKind, ClaimRequest, CompleteRequest, FailRequest, HeartbeatRequest,
    ReleaseRequest,
};

use crate::{
    clock::true_wall_ms,
    host::RunPhase,
    recorder::{CallOutcome, ClientProcess, Invocation, Recorder},
    view::job_view,
};

mod commands;
mod dead_letters;
mod deadlines;
mod deploys;
mod gossip_workers;
mod heavy;
mod operate;
mod resuming;
mod tenants;
mod workflows;

pub use commands::COMMANDS;
pub use gossip_workers::{DEATHS, HANDED_ON};
pub use heavy::{FillRounds, check_jobs};
pub use operate::OPERATIONS;

/// What is counted of reads.
pub const READS: &str = "reads";
/// What is counted of calls about jobs that not every worker can have.
pub const PLACED: &str = "calls about placement";

/// The queue of the writes through each host.
const BARRIER: &str = "barrier";
/// The queue whose jobs are not in the checked history ([`is_checked`]).
const AGAIN: &str = "again";

/// How long a node may hold a request.
const HOLD: Duration = Duration::from_millis(1_500);
/// When a client gives up; later than a node does, so that most unknowns are the node's own.
const TIMEOUT: Duration = Duration::from_millis(2_500);
/// How often a client repeats a call whose outcome is unknown.
const REPEATS: usize = 3;
/// How many workers a host has.
const WORKERS: u64 = 3;

/// Whether the history knows of a job of this queue. A retry in bulk puts back jobs that nobody names, and their
/// completions begin anew: S4 and S6 would have to know which, also when the response is lost. So it has a queue of its
/// own. (S4 and S6 leave out a job that was retried by its name.) So have the heavy clients, the dead letters, the
/// jobs with deadlines and the jobs that resume.
pub fn is_checked(queue: &QueueName) -> bool {
    queue.as_str() != AGAIN
        && !heavy::has_queue(queue)
        && !dead_letters::has_queue(queue)
        && !deadlines::has_queue(queue)
        && !resuming::has_queue(queue)
}

/// The reason why a command has no response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CommandError {
    /// A voter is short of disk space or memory.
    Full,
    /// The rules rejected it, it wasn't applied for another reason, or its outcome is unknown.
    Other,
}

/// One client of one host.
struct Client {
    handle: Handle,
    recorder: Recorder,
    process: ClientProcess,
    rng: StdRng,
    random: SeededRng,
    phase: watch::Receiver<RunPhase>,
    shared_jobs: Arc<SharedJobs>,
    rounds: Arc<FillRounds>,
    name: String,
    made: u64,
}

/// The context that the clients of one process of a host share.
#[derive(Clone)]
pub struct HostClientContext {
    /// The host's name.
    pub host: &'static str,
    /// How often it was started before, so that no name is used twice.
    pub life: u64,
    /// Its node.
    pub handle: Handle,
    /// Where they record.
    pub recorder: Recorder,
    /// What their choices follow from.
    pub seed: u64,
    /// What they are to do.
    pub phase: watch::Receiver<RunPhase>,
    /// The jobs that they all know.
    pub shared_jobs: Arc<SharedJobs>,
    /// The stage that the heavy clients of all hosts share.
    pub rounds: Arc<FillRounds>,
}

impl HostClientContext {
    fn client(&self, number: u64) -> Client {
        Client {
            handle: self.handle.clone(),
            recorder: self.recorder.clone(),
            process: self.recorder.process(self.host),
            rng: self.rng(number),
            random: SeededRng::of(self.seed.wrapping_mul(37).wrapping_add(number)),
            phase: self.phase.clone(),
            shared_jobs: Arc::clone(&self.shared_jobs),
            rounds: Arc::clone(&self.rounds),
            name: format!("{}.{}.{number}", self.host, self.life),
            made: 0,
        }
    }

    fn rng(&self, number: u64) -> StdRng {
        StdRng::seed_from_u64(self.seed.wrapping_mul(31).wrapping_add(number))
    }

    /// Runs them while the phase is [`RunPhase::Run`]; where there is gossip, with command workers among them.
    pub async fn run(&self, gossip: Option<(MemberEnvironment, Option<Keyring>)>) {
        let mut tasks = vec![tokio::task::spawn_local(self.client(0).produce())];
        for number in 1..=WORKERS {
            tasks.push(tokio::task::spawn_local(self.client(number).work()));
        }
        let workers = (1..=WORKERS).map(|number| self.client(number).worker()).collect();
        tasks.push(tokio::task::spawn_local(self.client(WORKERS + 1).operate(workers)));
        tasks.push(tokio::task::spawn_local(self.client(WORKERS + 2).press()));
        tasks.push(tokio::task::spawn_local(self.client(WORKERS + 4).resume_jobs()));
        tasks.push(tokio::task::spawn_local(self.client(WORKERS + 5).deploy_workflows()));
        tasks.push(tokio::task::spawn_local(self.client(WORKERS + 6).watch_deadlines()));
        tasks.extend(
            gossip
                .map(|gossip| tokio::task::spawn_local(gossip_workers::run(self.clone(), gossip))),
        );
        for task in tasks {
            task.await.expect("a client ends by itself");
        }
    }

    /// Purges what the heavy clients have added, until the cluster takes a payload of the greatest length again.
    pub async fn clean_up(&self) {
        self.client(WORKERS + 3).clean_up().await;
    }

    /// Adds one job, and repeats that until it is acknowledged: writes flow.
    pub async fn write_once(&self, phase: RunPhase) {
        let job = format!("{}.{}.{phase:?}", self.host, self.life);
        let (mut client, add) = (self.client(0), Call::add(BARRIER, &job, json!({"payload": 1})));
        while !matches!(client.ask(&add).await, CallOutcome::Ok { .. }) {
            time::sleep(Duration::from_millis(20)).await;
        }
    }
}

impl Client {
    async fn produce(mut self) {
        self.add_and_cancel().await;
        while self.pause(20, 250).await {
            self.count().await;
            let profile = self.profile();
            workload::produce(&mut self, profile).await;
        }
    }

    /// Adds a job, and cancels it: in a minute, chance may draw no cancel at all, and S15 wants one of every seed.
    async fn add_and_cancel(&mut self) {
        let add = Call::add(BARRIER, &self.fresh(), json!({"payload": 1}));
        self.ask(&add).await;
        if let Some(job) = &add.job {
            self.ask(&Call::cancel(job)).await;
        }
    }

    async fn work(mut self) {
        while self.pause(5, 80).await {
            let profile = self.profile();
            workload::work(&mut self, profile).await;
        }
    }

    /// Those of its next operation, from all workloads.
    fn profile(&mut self) -> &'static WorkloadProfile {
        if self.random.below(4) == 0 {
            self.recorder.count(PLACED);
            Workload::Placement.profile(&mut self.random)
        } else {
            Workload::Mixed.profile(&mut self.random)
        }
    }

    /// Counts the jobs that are not finished, as far as its node knows, and notes the log version.
    async fn count(&mut self) {
        let unfinished = |state: &State| {
            let queues = state.totals().queues.into_iter();
            let open = queues.map(|(name, totals)| (name.to_string(), totals.unfinished));
            (open.collect(), state.version())
        };
        if let Ok(read) = self.handle.read(Consistency::Stale, HOLD, unfinished).await {
            let (open, version) = read.value;
            self.shared_jobs.on_counts(open);
            self.recorder.log_version(version);
        }
    }

    /// Sleeps for a while; whether to go on.
    async fn pause(&mut self, least_ms: u64, most_ms: u64) -> bool {
        let pause = Duration::from_millis(self.rng.random_range(least_ms..most_ms));
        time::sleep(pause).await;
        *self.phase.borrow() == RunPhase::Run
    }

    /// The name under which it claims.
    fn worker(&self) -> WorkerId {
        name(&self.name, WorkerId::parse)
    }

    /// A name that there has never been.
    fn fresh_name(&mut self) -> String {
        self.made += 1;
        format!("{}.{}", self.name, self.made)
    }

    /// An operation under an id of its own.
    fn operation(&mut self, action: Action) -> Command {
        let request_id = name(&self.fresh(), RequestId::parse);
        Command::Operate(Operation { request_id, action })
    }

    /// Asks, and asks again under the same identity while the outcome is unknown. How it ended at last.
    async fn ask(&mut self, call: &Call) -> CallOutcome {
        let mut last = CallOutcome::Info(failure("never_asked", false));
        for _ in 0..=REPEATS {
            let (handle, invocation) = (&self.handle, Invocation::of(call));
            last = match call.f {
                OperationKind::Get => {
                    self.process.run(call.f, invocation, read(handle, call)).await
                }
                OperationKind::Claim => {
                    self.process.run(call.f, invocation, claim(handle, call)).await
                }
                _ => {
                    let submitted = self.submit(command_of(call));
                    self.process.run(call.f, invocation, async { ending(submitted.await) }).await
                }
            };
            if !matches!(last, CallOutcome::Info(_)) {
                break;
            }
        }
        last
    }

    /// Like [`Client::send_request`], for a command that isn't in the history.
    async fn answer(&self, command: Command) -> Result<CommandReply, CommandError> {
        for _ in 0..=REPEATS {
            match self.submit(command.clone()).await {
                Ok(Ok(Outcome { result, .. })) => return result.map_err(|_| CommandError::Other),
                Ok(Err(Unavailable::NotApplied(
                    NotAppliedReason::DiskFull | NotAppliedReason::MemoryFull,
                ))) => {
                    return Err(CommandError::Full);
                }
                Ok(Err(Unavailable::NotApplied(_))) => break,
                Ok(Err(Unavailable::OutcomeUnknown)) | Err(_) => {
                    time::sleep(Duration::from_millis(50)).await;
                }
            }
        }
        Err(CommandError::Other)
    }
}

impl workload::Client for Client {
    fn random(&mut self) -> &mut SeededRng {
        &mut self.random
    }

    fn shared_jobs(&self) -> Arc<SharedJobs> {
        Arc::clone(&self.shared_jobs)
    }

    fn name(&self) -> &str {
        &self.name
    }

    fn fresh(&mut self) -> String {
        self.fresh_name()
    }

    fn prefix(&self) -> &'static str {
        ""
    }

    /// The jobs of [`AGAIN`] are nobody's but the operator's.
    fn is_alone(&self) -> bool {
        false
    }

    fn now_ms(&self) -> u64 {
        true_wall_ms()
    }

    async fn execute(&mut self, call: &Call) -> Option<Value> {
        let CallOutcome::Ok { res, .. } = self.ask(call).await else { return None };
        if call.f == OperationKind::Get {
            self.recorder.count(READS);
        }
        Some(res)
    }

    async fn sleep(&self, time: Duration) {
        time::sleep(time).await;
    }
}

/// Tries a claim once: the body is read as HTTP reads it.
async fn claim(handle: &Handle, call: &Call) -> CallOutcome {
    let mut request = ClaimRequest::parse(ClaimKind::One, &body(call), None).expect(VALID);
    let wait = Duration::from_millis(request.wait_ms.unwrap_or_default());
    let request_id = request.request_id.take().expect(VALID);
    let claim = command::claim(request, ClaimKind::One, request_id);
    ending(time::timeout(TIMEOUT, handle.claim_named(claim, wait, HOLD)).await)
}

/// Reads a job. A read that finds no job, or gets no response, observed nothing.
async fn read(handle: &Handle, call: &Call) -> CallOutcome {
    let id = named_job(call);
    let read = handle.read(Consistency::Linearizable, HOLD, move |state: &State| state.job(&id));
    match time::timeout(TIMEOUT, read).await {
        Ok(Ok(ValueAtRevision { value: Some(JobOrTombstone::Job(mut job)), rev })) => {
            let payload = std::iter::once(&mut job.payload.bytes);
            if handle.fill_payloads(payload).await.is_err() {
                return CallOutcome::Fail(failure("not_read", true));
            }
            let res = serde_json::to_value(job_view(&job)).expect("a job is plain data");
            CallOutcome::Ok { rev: rev.0, grant: None, res }
        }
        Ok(Ok(_)) => CallOutcome::Fail(failure("not_found", true)),
        Ok(Err(_)) | Err(_) => CallOutcome::Fail(failure("not_read", true)),
    }
}

const VALID: &str = "the workload makes valid calls";

fn body(call: &Call) -> Bytes {
    call.body.to_string().into()
}

fn named_job(call: &Call) -> JobId {
    name(call.job.as_deref().expect(VALID), JobId::parse)
}

fn command_of(call: &Call) -> Command {
    let body = body(call);
    let lease = || LeaseRef { job: named_job(call), token: Token(call.token.expect(VALID)) };
    match call.f {
        OperationKind::Add => {
            let mut request = AddRequest::parse(&body).expect(VALID);
            let id = request.work_id.take().expect(VALID);
            command::add_one(id, request)
        }
        OperationKind::Start => Command::Start(lease()),
        OperationKind::Heartbeat => {
            let request = HeartbeatRequest::parse(&body).expect(VALID);
            Command::Heartbeat(command::heartbeat(request))
        }
        OperationKind::Complete => {
            let request = CompleteRequest::parse(&body).expect(VALID);
            command::complete(request, || unreachable!("each job that follows has an id"))
        }
        OperationKind::Fail => {
            Command::Fail(command::fail(FailRequest::parse(&body).expect(VALID)))
        }
        OperationKind::Release => {
            command::release(ReleaseRequest::parse(&body).expect(VALID)).command()
        }
        OperationKind::Cancel => Command::Cancel(Cancel { job: named_job(call) }),
        OperationKind::Retry => Command::Operate(Operation {
            request_id: name(call.request.as_deref().expect(VALID), RequestId::parse),
            action: Action::RetryJob(named_job(call)),
        }),
        other => unreachable!("no workload asks for {other}"),
    }
}

/// Parses a name that this module made.
fn name<T, E: std::fmt::Debug>(text: &str, parse: fn(&str) -> Result<T, E>) -> T {
    parse(text).expect("the workload makes valid names")
}

/// A job that the history does not know.
fn new_job(queue: &str, id: JobId) -> NewJob {
    NewJob { queue: name(queue, QueueName::parse), ..NewJob::plain(id) }
}

/// As `jepsen_like::classify`, for a call in the same process.
fn ending(response: commands::SubmitResult) -> CallOutcome {
    match response {
        Err(_) => CallOutcome::Info(failure("timeout", true)),
        Ok(Err(Unavailable::OutcomeUnknown)) => CallOutcome::Info(failure("outcome_unknown", true)),
        Ok(Err(Unavailable::NotApplied(reason))) => {
            CallOutcome::Fail(failure(&format!("{reason:?}"), false))
        }
        Ok(Ok(Outcome { result: Err(rejection), .. })) => {
            CallOutcome::Fail(failure(code(&rejection), true))
        }
        Ok(Ok(Outcome { rev, result: Ok(response) })) => answered(rev.0, response),
    }
}

fn failure(kind: &str, sent: bool) -> OperationError {
    OperationError { kind: kind.to_owned(), sent }
}

fn answered(rev: u64, response: CommandReply) -> CallOutcome {
    let ok = |res: Value| CallOutcome::Ok { rev, grant: None, res };
    let report = |effect: CallEffect| ok(json!({"duplicate": effect == CallEffect::Duplicate}));
    match response {
        CommandReply::Added(added) => report(added[0].effect),
        CommandReply::Claimed(claimed) => match claimed.into_iter().next() {
            None => ok(Value::Null),
            Some(ClaimedJob::Granted(grant)) => {
                let payload =
                    grant.payload.bytes.inline_bytes().expect("a worker gets its payload");
                let payload: Value = serde_json::from_slice(payload)
                    .unwrap_or_else(|_| json!("not the JSON that was put in"));
                let res = json!({
                    "work_id": grant.job.as_str(),
                    "token": grant.token.0,
                    "lease_ms": grant.lease_ms,
                    "attempt": grant.attempt,
                    "payload": payload,
                });
                CallOutcome::Ok { rev, grant: Some((grant.job.to_string(), grant.token.0)), res }
            }
            Some(ClaimedJob::Lost { job, token, .. }) => {
                let res = json!({"lost": true});
                CallOutcome::Ok { rev, grant: Some((job.to_string(), token.0)), res }
            }
        },
        CommandReply::Heartbeat { items, .. } => match items.first().map(|beaten| beaten.status) {
            Some(HeartbeatItemStatus::Extended { .. }) => ok(json!({"status": "extended"})),
            _ => CallOutcome::Fail(failure("lost", true)),
        },
        CommandReply::Started(first)
        | CommandReply::Completed { effect: first, .. }
        | CommandReply::Retrying { effect: first, .. }
        | CommandReply::Failed(first)
        | CommandReply::Released(first)
        | CommandReply::Cancelled(first)
        | CommandReply::Retried { effect: first, .. }
        | CommandReply::QueueSet { effect: first, .. }
        | CommandReply::Purged { effect: first, .. }
        | CommandReply::Switched(first)
        | CommandReply::TermBegun(first)
        | CommandReply::Discarded { effect: first, .. }
        | CommandReply::DeadLetterLimitsSet(first)
        | CommandReply::RetentionSet(first)
        | CommandReply::QueueDeleted(first)
        | CommandReply::DrainSet(first)
        | CommandReply::BulkApplied { effect: first, .. }
        | CommandReply::JobChanged(first)
        | CommandReply::ScheduleChanged { effect: first, .. }
        | CommandReply::AccessChanged(first)
        | CommandReply::Audited(first)
        | CommandReply::AddedTo { effect: first, .. }
        | CommandReply::Saved { effect: first, .. }
        | CommandReply::ErrorSaved { effect: first, .. }
        | CommandReply::Waited { effect: first, .. }
        | CommandReply::Signalled(first)
        | CommandReply::ChildrenAdded { effect: first, .. }
        | CommandReply::WorkerDown(first) => report(first),
        CommandReply::Evicted(steps) => ok(json!({"steps": steps})),
        CommandReply::SharePaused
        | CommandReply::LeaseSet
        | CommandReply::ShortageSet
        | CommandReply::Proceeded(_)
        | CommandReply::Announced => ok(json!({})),
    }
}

fn code(rejection: &Rejection) -> &'static str {
    match rejection {
        Rejection::JobNotFound { .. }
        | Rejection::QueueNotFound { .. }
        | Rejection::ScheduleNotFound { .. }
        | Rejection::TokenNotFound { .. } => "not_found",
        Rejection::StaleToken { .. } => "stale_token",
        Rejection::StaleSession { .. } => "stale_session",
        Rejection::WrongState { .. }
        | Rejection::Saved { .. }
        | Rejection::PreconditionFailed { .. } => "wrong_state",
        Rejection::JobIdConflict { .. }
        | Rejection::RequestIdConflict
        | Rejection::TokenExists { .. } => "id_conflict",
        Rejection::Full { .. } => "queue_full",
        Rejection::QueueNotEmpty { .. } => "queue_not_empty",
        Rejection::Invalid { .. } => "invalid_argument",
        Rejection::DependencyCycle { .. } => "dependency_cycle",
    }
}
