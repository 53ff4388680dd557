//! The command worker's main loop: decides when to claim jobs, stop commands and release jobs.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    future::{pending, ready},
    sync::Arc,
    time::Duration,
};

use quorate_client::{
    Answer, Client, ClientError, HeartbeatStatus, Leases, Lost, fresh_request_id,
};
use state::{QueueName, WorkType, WorkerId};
use tokio::{
    sync::{mpsc, watch},
    task::{JoinHandle, JoinSet},
    time::{Instant, sleep_until, timeout},
};
use wire::{Capacity, ClaimBatchResponse, ClaimRequest, Code, GrantedWork, ReleaseRequest, Work};

use super::{
    access::{self, AccessRefusalPeriod, is_transient},
    attempt::{
        AttemptContext, HostHealthVerdict, SHUTDOWN_GRACE, SharedBreaker, UNREACHABLE_DELAY,
    },
    backoff::LocalFailureBackoff,
    breaker::ClaimLimits,
    local_failure::{LocalFailure, ReleasedJobHistory},
    logs::{JobLogs, LogSender},
    output::SharedStdoutStderr,
    post::Endpoint,
    secrets::Secrets,
};

/// How long one claim waits for jobs.
const CLAIM_WAIT_MS: u64 = 20_000;
/// The longest wait while the circuit breaker leaves out a queue, which may recover at any time.
const PARTIAL_CLAIM_WAIT_MS: u64 = 400;
/// A burst ends when an idle worker has waited this long for a job, ms. That outlasts the pauses of a queue's rate limit.
const BURST_WAIT_MS: u64 = 1_500;
/// A burst fails after an outage of this length, so that periodic workers don't pile up.
const BURST_OUTAGE_MAX: Duration = Duration::from_secs(30);
/// The pause after a claim that no server responded.
const CLAIM_PAUSE: Duration = Duration::from_secs(1);
/// How long the worker tries to release jobs that it was granted when it began to drain.
const GIVE_BACK_TIMEOUT: Duration = Duration::from_secs(5);
/// The lease of a worker whose death is noticed at once. Its jobs continue this long while no server is available. A
/// longer lease would delay jobs when many workers die together: their deaths can't be distinguished from a network
/// failure, so their jobs wait this long, too.
const LONG_LEASE: Duration = Duration::from_mins(2);
/// A worker that is refused this soon after its start, and was never granted a job, ends at once: something is wrong
/// with the way it was started.
const FAIL_FAST_WINDOW: Duration = Duration::from_secs(1);
/// The pause between two claims while servers refuse the worker.
const REFUSED_PAUSE: Duration = Duration::from_secs(3);
/// How much longer a draining worker waits for servers to accept its results than for its running commands.
const FINAL_REPORT_GRACE: Duration = Duration::from_mins(1);

/// The options of a worker.
#[derive(Debug, Clone)]
pub struct WorkerOptions {
    /// The worker's name, under which the worker claims jobs.
    pub worker: WorkerId,
    /// The worker's first session. It must be greater than all earlier sessions under the same name.
    pub session: u64,
    /// The queues to serve, strictly in this order; empty: all queues.
    pub queues: Vec<QueueName>,
    /// The types of jobs to claim; empty: all types.
    pub work_types: Vec<WorkType>,
    /// The lease, ms; `None`: the default of each job.
    pub lease_ms: Option<u64>,
    /// The number of jobs to run at once, at least 1.
    pub slots: usize,
    /// Labels that describe the worker.
    pub labels: BTreeMap<String, String>,
    /// The resources that all its jobs share.
    pub capacity: Capacity,
    /// The worker's rank among waiting workers, 0 to 100. The highest rank gets a job first.
    pub rank: Option<u8>,
    /// How long running jobs may take to finish when the worker drains.
    pub drain: Duration,
    /// Environment variables for all commands, such as the servers' addresses.
    pub servers: Vec<(&'static str, String)>,
    /// The secrets to mask in the output of commands.
    pub secrets: Secrets,
    /// Whether to send the output of commands to the servers.
    pub sends_logs: bool,
    /// Whether the worker ends once no job is ready and none runs.
    pub is_burst: bool,
    /// The command or the endpoint that does the jobs.
    pub handler: JobHandler,
}

/// How a worker processes its jobs.
#[derive(Debug, Clone)]
pub enum JobHandler {
    /// Runs a command for each job.
    Command {
        /// The program.
        program: OsString,
        /// The arguments of the program.
        arguments: Vec<OsString>,
    },
    /// Posts each job to a web application.
    Post(Box<Endpoint>),
}

impl WorkerOptions {
    /// The claim for one job, without a wait.
    pub(super) fn claim(&self, session: u64) -> ClaimRequest {
        ClaimRequest {
            session: Some(session),
            queues: self.queues.clone(),
            work_types: self.work_types.clone(),
            lease_ms: self.lease_ms,
            request_id: Some(fresh_request_id()),
            labels: self.labels.clone(),
            capacity: self.capacity.clone(),
            rank: self.rank,
            dependencies: matches!(&self.handler, JobHandler::Post(endpoint) if endpoint.options.has_dependencies),
            ..ClaimRequest::new(self.worker.clone())
        }
    }
}

/// How a running worker shuts down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShutdownMode {
    /// Claim no more jobs, and end when the running jobs have ended.
    Drain,
    /// Stop the running commands, release their jobs, and end.
    Stop,
}

/// An event that a worker reports.
#[derive(Debug, Clone)]
pub enum WorkerEvent {
    /// A job's command is about to start.
    Started {
        /// The job.
        work: Arc<GrantedWork>,
    },
    /// A server has accepted the result of an attempt.
    Settled {
        /// The job.
        work: Arc<GrantedWork>,
        /// `completed`, `failed` or `released`.
        how: &'static str,
        /// The reason why the job failed or has no result.
        detail: Option<String>,
    },
    /// A command has ended, but no server has accepted its result yet. The worker tries again.
    NotSettledYet {
        /// The job.
        work: Arc<GrantedWork>,
        /// `completed`, `failed` or `released`.
        how: &'static str,
        /// The error of the last try.
        error: ClientError,
    },
    /// No server accepted a result before the worker had to end, or for too long.
    GivenUp {
        /// The job.
        work: Arc<GrantedWork>,
        /// `completed`, `failed` or `released`.
        how: &'static str,
    },
    /// The server refuses a result, because another worker has the job or the job was cancelled.
    NotSettled {
        /// The job.
        work: Arc<GrantedWork>,
        /// `completed`, `failed` or `released`.
        how: &'static str,
        /// The server's response.
        error: ClientError,
    },
    /// A command was stopped early. No result was reported.
    LeaseLost {
        /// The job.
        work: Arc<GrantedWork>,
        /// The reason.
        why: Lost,
    },
    /// The servers have stopped a job whose command has succeeded.
    Stopped {
        /// The job.
        work: Arc<GrantedWork>,
        /// The servers' explanation.
        reason: String,
    },
    /// This machine could not run a job. The job was released, and the attempt doesn't count.
    LocalFailure {
        /// The reason.
        why: LocalFailure,
        /// How long the worker claims nothing.
        pause: Duration,
    },
    /// The circuit breaker of the queues has opened or closed.
    CircuitBreaker {
        /// Whether the worker now throttles its requests.
        is_open: bool,
    },
    /// A claim or a heartbeat got no response. The worker tries again.
    NoResponse {
        /// The error.
        error: ClientError,
    },
    /// The worker was declared dead although it lives. It has lost its jobs, and continues under a new session.
    DeclaredDead {
        /// The new session.
        session: u64,
    },
    /// A server has drained the worker, or has ended the drain.
    Drained {
        /// Whether the worker must claim nothing.
        is_drained: bool,
    },
}

/// Receives the events of a worker. Must not block, because the worker's tasks call it, its heartbeats included.
pub trait Observer: Send + Sync + 'static {
    /// Handles an event.
    fn observe(&self, event: &WorkerEvent);
}

/// The reason why a worker ended by itself. Its commands were stopped, and their jobs released where possible.
#[derive(Debug, Clone, thiserror::Error)]
pub enum WorkerError {
    /// A newer worker uses the same name.
    #[error("{0}")]
    Superseded(ClientError),
    /// The servers refuse its claims permanently.
    #[error(transparent)]
    Refused(ClientError),
    /// This machine can't run the command, even after several tries.
    #[error("{0}")]
    LocalFailure(LocalFailure),
}

type ClaimResult = Result<Answer<ClaimBatchResponse>, ClientError>;

/// Claims jobs and runs a command for each. See the description of `src/worker`.
pub struct CommandWorker {
    client: Client,
    options: Arc<WorkerOptions>,
    observer: Arc<dyn Observer>,
    outputs: SharedStdoutStderr,
    logs: Option<JobLogs>,
    record: Arc<ReleasedJobHistory>,
    backoff: LocalFailureBackoff,
    breaker: SharedBreaker,
    /// Whether the worker's death would be noticed at once, however long its leases are.
    is_watched: watch::Receiver<bool>,
    /// The session under which the worker claims jobs.
    session: watch::Sender<u64>,
    leases: Leases,
    heartbeats: watch::Receiver<HeartbeatStatus>,
    attempts: JoinSet<FinishedAttempt>,
    /// The claim in flight, and its result.
    claiming: Option<(ClaimRequest, JoinHandle<ClaimResult>)>,
    claim_at: Instant,
    /// Releases the jobs that the worker was granted when it began to drain.
    releasing: JoinSet<()>,
    /// Whether the worker can still receive shutdown requests.
    accepts_shutdown: bool,
    /// The time by which running commands must have ended; `None` until the worker drains.
    stop_by: watch::Sender<Option<Instant>>,
    /// The time by which servers must have accepted the results of all jobs; `None` until the worker drains.
    settle_by: watch::Sender<Option<Instant>>,
    /// The time from which the worker counts as accepted by the servers, and their refusals since then.
    accepted_at: Instant,
    refusals: AccessRefusalPeriod,
    /// Since when the claims of an idle burst have failed.
    outage_since: Option<Instant>,
    /// Whether a server has drained the worker.
    is_drained: bool,
    /// Whether the worker drains, after a signal or because a server says so.
    is_draining: watch::Sender<bool>,
    /// The session for claiming the next job when a job ends; `None` while the worker claims by itself, or claims
    /// nothing.
    next_session: watch::Sender<Option<u64>>,
}

/// A finished attempt.
struct FinishedAttempt {
    began: Instant,
    verdict: HostHealthVerdict,
}

impl CommandWorker {
    /// Creates a worker without starting it. `is_watched` says whether the worker's death would be noticed at once. If
    /// so, it asks for long leases, unless `options` set their length.
    pub fn new(
        client: Client,
        options: WorkerOptions,
        observer: Arc<dyn Observer>,
        is_watched: watch::Receiver<bool>,
    ) -> Self {
        let now = Instant::now();
        let leases = Leases::new(&client, options.worker.clone());
        let warm_up = match &options.handler {
            JobHandler::Command { .. } => Duration::ZERO,
            JobHandler::Post(endpoint) => endpoint.connect_timeout(),
        };
        Self {
            client,
            session: watch::Sender::new(options.session),
            breaker: SharedBreaker::new(&options),
            options: Arc::new(options),
            observer,
            outputs: SharedStdoutStderr::from_process(),
            logs: None,
            record: Arc::default(),
            backoff: LocalFailureBackoff::new(warm_up),
            is_watched,
            heartbeats: leases.status(),
            leases,
            attempts: JoinSet::new(),
            claiming: None,
            claim_at: now,
            releasing: JoinSet::new(),
            accepts_shutdown: true,
            stop_by: watch::Sender::new(None),
            settle_by: watch::Sender::new(None),
            accepted_at: now + FAIL_FAST_WINDOW,
            refusals: AccessRefusalPeriod::default(),
            outage_since: None,
            is_drained: false,
            is_draining: watch::Sender::default(),
            next_session: watch::Sender::default(),
        }
    }

    /// The session under which the worker claims jobs. It changes if the worker is declared dead although it lives.
    pub fn session(&self) -> watch::Receiver<u64> {
        self.session.subscribe()
    }

    /// Works until it gets an order to end, or can't continue. Dropping the sender of `orders` means `Stop`.
    ///
    /// # Errors
    /// [`WorkerError`].
    pub async fn run(
        mut self,
        mut orders: mpsc::Receiver<ShutdownMode>,
    ) -> Result<(), WorkerError> {
        let mut ended_by = None;
        let log_sender = self.options.sends_logs.then(|| LogSender::start(self.client.clone()));
        self.logs = log_sender.as_ref().map(LogSender::logs);
        while !self.is_ending() || !self.attempts.is_empty() || !self.releasing.is_empty() {
            if self.options.is_burst
                && self.is_drained
                && self.attempts.is_empty()
                && !self.is_ending()
            {
                self.drain(self.options.drain);
                continue;
            }
            self.claim_if_due();
            let is_draining = self.is_ending() || self.is_drained;
            self.is_draining
                .send_if_modified(|current| std::mem::replace(current, is_draining) != is_draining);
            let wake_at = [self.may_claim().then(|| self.claim_due_at()), self.backoff.proven_at()];
            tokio::select! {
                biased;
                order = orders.recv(), if self.accepts_shutdown => match order {
                    Some(ShutdownMode::Drain) if !self.is_ending() => self.drain(self.options.drain),
                    _ => {
                        self.accepts_shutdown &= order.is_some();
                        self.end_now();
                    }
                },
                Some(Ok(ended)) = self.attempts.join_next() => {
                    if let Err(error) = self.on_ended(ended) {
                        ended_by.get_or_insert(error);
                        self.drain(self.options.drain);
                    }
                }
                Some(_) = self.releasing.join_next() => {}
                Ok(()) = self.heartbeats.changed() => {
                    if let Err(error) = self.on_heartbeat() && ended_by.is_none() {
                        ended_by = Some(error);
                        self.end_now();
                    }
                }
                claimed = result(self.claiming.as_mut().map(|(_, claiming)| claiming)) => {
                    let is_last = self.claiming.take().is_some_and(|(request, _)| request.wait_ms == Some(BURST_WAIT_MS));
                    if is_last && claimed.as_ref().is_ok_and(|response| response.value.items.is_empty()) {
                        self.drain(self.options.drain);
                    }
                    if let Err(error) = self.on_claimed(claimed) {
                        ended_by = Some(error);
                        self.end_now();
                    }
                }
                Ok(()) = self.is_watched.changed() => {
                    let is_long = self.options.lease_ms.is_none() && *self.is_watched.borrow();
                    self.leases.extend_to(is_long.then_some(LONG_LEASE));
                }
                () = until(wake_at.into_iter().flatten().min()) => {}
            }
        }
        if let Some(log_sender) = log_sender {
            log_sender.close().await;
        }
        ended_by.map_or(Ok(()), Err)
    }

    fn is_ending(&self) -> bool {
        self.stop_by.borrow().is_some()
    }

    /// Claims jobs if there is a free slot, unless the worker must wait.
    fn claim_if_due(&mut self) {
        let now = Instant::now();
        if self.backoff.proven_at().is_some_and(|at| at <= now) {
            self.backoff.end();
        }
        if self.may_claim()
            && self.claim_at <= now
            && let Some(claim) = self.claim(now)
        {
            let (client, request, leases) =
                (self.client.clone(), claim.clone(), self.leases.clone());
            let claimed = tokio::spawn(async move {
                leases.expect_jobs().await;
                client.claim_batch(request).await
            });
            self.claiming = Some((claim, claimed));
        }
        self.publish_next_session();
    }

    /// Tells the attempts whether the end of a job may claim the next.
    fn publish_next_session(&self) {
        let may_claim = self.claiming.is_none() && !self.is_ending() && !self.is_drained;
        self.next_session.send_replace(may_claim.then(|| *self.session.borrow()));
    }

    /// The number of jobs that the worker could take now.
    fn free_slots(&self) -> usize {
        self.backoff.free_slots(self.options.slots.saturating_sub(self.attempts.len()))
    }

    fn claim_due_at(&self) -> Instant {
        match self.breaker.lock().claim_limits(Instant::now()) {
            ClaimLimits { queues: None, until: Some(at) } => at.max(self.claim_at),
            _ => self.claim_at,
        }
    }

    fn may_claim(&self) -> bool {
        self.free_slots() > 0 && self.claiming.is_none() && !self.is_ending() && !self.is_drained
    }

    /// `None` while the circuit breaker stops all claims.
    fn claim(&self, now: Instant) -> Option<ClaimRequest> {
        let (claim, breaker) = (self.options.claim(*self.session.borrow()), self.breaker.lock());
        let ClaimLimits { queues, until } = breaker.claim_limits(now);
        // The results of dependencies have a limit for each claim.
        let max = if claim.dependencies || breaker.is_throttled() { 1 } else { self.free_slots() };
        let ms_until = |at: Instant| u64::try_from((at - now).as_millis() + 1).unwrap_or(u64::MAX);
        Some(ClaimRequest {
            queues: queues?,
            wait_ms: Some(match until {
                Some(at) => ms_until(at).min(PARTIAL_CLAIM_WAIT_MS),
                None if !self.options.is_burst => CLAIM_WAIT_MS,
                None if self.attempts.is_empty() => BURST_WAIT_MS,
                // A running job may add another.
                None => PARTIAL_CLAIM_WAIT_MS,
            }),
            max: Some(u32::try_from(max).unwrap_or(u32::MAX).min(1000)),
            ..claim
        })
    }

    fn on_ended(&mut self, ended: FinishedAttempt) -> Result<(), WorkerError> {
        let FinishedAttempt { began, verdict } = ended;
        let now = Instant::now();
        match verdict {
            HostHealthVerdict::Worked { next } => {
                if self.backoff.proven_at().is_some() {
                    self.claim_at = now;
                }
                self.backoff.end();
                match next {
                    Some(work) if self.is_ending() => {
                        self.release(ready(vec![Work::Granted(work)]));
                    }
                    Some(work) => self.begin(Arc::new(*work)),
                    None => {}
                }
            }
            HostHealthVerdict::Nothing => self.backoff.forget_trial(),
            HostHealthVerdict::LocalFailure(why) => {
                let Some(pause) = self.backoff.count(began, now) else { return Ok(()) };
                // While the worker's other commands run, this command may still start later. An endpoint may always
                // come back.
                let is_command = matches!(self.options.handler, JobHandler::Command { .. });
                if is_command && self.backoff.is_permanent() && self.attempts.is_empty() {
                    return Err(WorkerError::LocalFailure(why));
                }
                let pause = if is_command { pause } else { pause.min(UNREACHABLE_DELAY) };
                self.claim_at = now + pause;
                self.observer.observe(&WorkerEvent::LocalFailure { why, pause });
            }
        }
        Ok(())
    }

    fn on_claimed(&mut self, claimed: ClaimResult) -> Result<(), WorkerError> {
        match claimed {
            Ok(response) => {
                (self.refusals, self.outage_since) = Default::default();
                if response.value.items.len() >= self.free_slots() {
                    // A short command may end before the next turn of the loop.
                    self.publish_next_session();
                }
                for work in response.value.items {
                    if let Work::Granted(work) = work {
                        self.begin(Arc::new(*work));
                    }
                }
                Ok(())
            }
            Err(ClientError::Api(error)) if error.code == Code::StaleSession => {
                let session = *self.session.borrow();
                let is_own = error.details.get("current_session") == Some(&session.into());
                if !is_own {
                    return Err(WorkerError::Superseded(ClientError::Api(error)));
                }
                // The worker was declared dead but lives. Other workers may have its jobs, so it begins a new session.
                self.session.send_replace(session + 1);
                self.observer.observe(&WorkerEvent::DeclaredDead { session: session + 1 });
                Ok(())
            }
            Err(error) if error.may_still_get_response() => {
                if self.options.is_burst
                    && self.attempts.is_empty()
                    && self.outage_since.get_or_insert_with(Instant::now).elapsed()
                        >= BURST_OUTAGE_MAX
                {
                    return Err(WorkerError::Refused(error));
                }
                self.claim_at = Instant::now() + CLAIM_PAUSE;
                self.observer.observe(&WorkerEvent::NoResponse { error });
                Ok(())
            }
            Err(error) if self.accepted_at < Instant::now() && is_transient(&error) => {
                self.on_refusal(&error)?;
                self.claim_at = Instant::now() + REFUSED_PAUSE;
                self.observer.observe(&WorkerEvent::NoResponse { error });
                Ok(())
            }
            Err(error) => Err(WorkerError::Refused(error)),
        }
    }

    fn begin(&mut self, work: Arc<GrantedWork>) {
        let now = Instant::now();
        self.accepted_at = self.accepted_at.min(now);
        self.backoff.begin(now);
        self.breaker.lock().on_claimed(&work, now);
        let attempt = AttemptContext {
            breaker: self.breaker.clone(),
            client: self.client.clone(),
            options: Arc::clone(&self.options),
            observer: Arc::clone(&self.observer),
            lease: self.leases.hold(&work),
            work,
            outputs: self.outputs.clone(),
            logs: self.logs.clone(),
            record: Arc::clone(&self.record),
            next_session: self.next_session.subscribe(),
            is_draining: self.is_draining.subscribe(),
            stop_by: self.stop_by.subscribe(),
            settle_by: self.settle_by.subscribe(),
        };
        self.attempts
            .spawn(async move { FinishedAttempt { began: now, verdict: attempt.run().await } });
    }

    /// Notes a failed heartbeat, and whether the servers let the worker claim more jobs.
    fn on_heartbeat(&mut self) -> Result<(), WorkerError> {
        let HeartbeatStatus { drain, error } = self.heartbeats.borrow_and_update().clone();
        if let Some(error) = error {
            // A worker without a free slot doesn't claim, so only its heartbeats show that its token has ended.
            if self.client.access_token().is_some_and(|token| access::has_ended(&error, &token)) {
                self.on_refusal(&error)?;
            }
            self.observer.observe(&WorkerEvent::NoResponse { error });
        }
        if drain != self.is_drained {
            self.is_drained = drain;
            self.observer.observe(&WorkerEvent::Drained { is_drained: drain });
        }
        Ok(())
    }

    /// Fails if the servers have refused the worker for too long.
    fn on_refusal(&mut self, error: &ClientError) -> Result<(), WorkerError> {
        let timeout = access::refusal_timeout(
            error,
            self.client.access_token().as_ref(),
            self.attempts.len(),
        );
        if self.refusals.record_and_check_timeout(timeout, Instant::now()) {
            return Err(WorkerError::Refused(error.clone()));
        }
        Ok(())
    }

    /// Stops all commands, and soon gives up results that no server accepts.
    fn end_now(&mut self) {
        self.drain(Duration::ZERO);
        self.settle_by.send_replace(Some(Instant::now() + SHUTDOWN_GRACE));
    }

    /// Claims no more jobs, and lets running commands continue for `timeout`. Withdraws the claim in flight and
    /// releases the jobs that it was granted, so that they don't wait until their leases end.
    fn drain(&mut self, timeout: Duration) {
        let stop_by = Instant::now() + timeout;
        for (time, by) in
            [(&self.stop_by, stop_by), (&self.settle_by, stop_by + FINAL_REPORT_GRACE)]
        {
            time.send_modify(|time| *time = Some(time.map_or(by, |earlier| earlier.min(by))));
        }
        let Some((claim, claiming)) = self.claiming.take() else { return };
        claiming.abort();
        let again = ClaimRequest { wait_ms: None, ..claim };
        let client = self.client.clone();
        self.release(async move {
            client.claim_batch(again).await.map(|response| response.value.items).unwrap_or_default()
        });
    }

    /// Releases jobs that the worker has no time for.
    fn release(&mut self, jobs: impl Future<Output = Vec<Work>> + Send + 'static) {
        let (client, observer) = (self.client.clone(), Arc::clone(&self.observer));
        let release = async move {
            for work in jobs.await {
                if let Work::Granted(work) = work {
                    let (work_id, token) = (work.work_id, work.token);
                    let request =
                        ReleaseRequest::new(work_id, token).unstarted("the worker is stopping");
                    if let Err(error) = client.release(&request).await {
                        observer.observe(&WorkerEvent::NoResponse { error });
                    }
                }
            }
        };
        // Runs in its own task, so that the worker still handles its running commands.
        self.releasing.spawn(async move {
            drop(timeout(GIVE_BACK_TIMEOUT, release).await);
        });
    }
}

/// The result of a call in flight. Waits forever if there is no call.
async fn result<T>(
    call: Option<&mut JoinHandle<Result<T, ClientError>>>,
) -> Result<T, ClientError> {
    let Some(call) = call else { return pending().await };
    let lost = |error: tokio::task::JoinError| ClientError::Unknown { reason: error.to_string() };
    call.await.map_err(lost).flatten()
}

async fn until(at: Option<Instant>) {
    match at {
        Some(at) => sleep_until(at).await,
        None => pending().await,
    }
}

#[cfg(test)]
mod tests {
    use quorate_client::Options;

    use super::*;
    use crate::worker::{PostOptions, Url};

    struct NoopObserver;

    impl Observer for NoopObserver {
        fn observe(&self, _: &WorkerEvent) {}
    }

    /// A worker that never runs, so it calls no address.
    fn command_worker(handler: JobHandler) -> CommandWorker {
        let client = Client::new(Options {
            addresses: vec!["http://127.0.0.1:1".parse().unwrap()],
            timeout: Duration::ZERO,
            patience: Duration::ZERO,
            access_token: None,
        });
        let options = WorkerOptions {
            worker: WorkerId::parse("w").unwrap(),
            session: 1,
            queues: vec![],
            work_types: vec![],
            lease_ms: None,
            slots: 1,
            labels: BTreeMap::new(),
            capacity: Capacity::default(),
            rank: None,
            drain: Duration::ZERO,
            servers: vec![],
            secrets: Secrets::default(),
            sends_logs: false,
            is_burst: false,
            handler,
        };
        CommandWorker::new(client, options, Arc::new(NoopObserver), watch::channel(false).1)
    }

    fn posting() -> CommandWorker {
        let url = Url::parse("http://127.0.0.1:1").unwrap();
        command_worker(JobHandler::Post(Box::new(
            Endpoint::new(
                url,
                PostOptions { timeout: Duration::from_secs(30), ..PostOptions::default() },
            )
            .unwrap(),
        )))
    }

    /// The number of local failures in a row after which a worker ends; `None` if it outlasts 100.
    fn ends_after(command_worker: &mut CommandWorker) -> Option<u32> {
        (1..=100).find(|_| {
            let verdict =
                HostHealthVerdict::LocalFailure(LocalFailure::from_endpoint(String::new()));
            command_worker.on_ended(FinishedAttempt { began: Instant::now(), verdict }).is_err()
        })
    }

    #[tokio::test]
    async fn a_worker_gives_up_on_a_command_but_never_on_an_endpoint() {
        let command = JobHandler::Command { program: "x".into(), arguments: vec![] };
        assert_eq!(ends_after(&mut command_worker(command)), Some(7));
        assert_eq!(ends_after(&mut posting()), None);
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_burst_gives_up_during_an_outage() {
        for is_burst in [false, true] {
            let mut worker = posting();
            Arc::make_mut(&mut worker.options).is_burst = is_burst;
            let error = ClientError::Unreachable { addresses: "a".into(), reason: "down".into() };
            assert!(worker.on_claimed(Err(error.clone())).is_ok());
            tokio::time::advance(BURST_OUTAGE_MAX).await;
            assert_eq!(worker.on_claimed(Err(error)).is_err(), is_burst);
        }
    }

    // Situation: the endpoint's host drops packets. Claim: a request that still waits for its connection opens no slots.
    #[tokio::test]
    async fn a_request_proves_nothing_while_it_may_still_connect() {
        let mut command_worker = posting();
        command_worker.backoff.end();
        ends_after(&mut command_worker);
        let now = Instant::now();
        command_worker.backoff.begin(now);
        assert_eq!(command_worker.backoff.proven_at(), Some(now + Duration::from_secs(10 + 2)));
    }
}
