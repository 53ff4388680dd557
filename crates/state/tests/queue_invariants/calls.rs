//! The commands that a server proposes for its users' calls.

use std::{collections::BTreeSet, convert::Infallible, sync::Arc};

use state::*;

use crate::history::{JobOption, Queue, Setting};

pub(crate) const LEASE_MS: u64 = 1000;
const LONG_BYTES: usize = 300;
/// The length of the [`mark`] with which each payload begins.
const MARK_BYTES: usize = 12;

impl Queue {
    pub(crate) const ALL: [Self; 3] = [Self::A, Self::B, Self::Dead];

    fn as_str(self) -> &'static str {
        ["work-a", "work-b", "dead"][self as usize]
    }

    pub(crate) fn name(self) -> QueueName {
        self.as_str().parse().unwrap()
    }

    pub(crate) fn named(name: &QueueName) -> Self {
        Self::ALL.into_iter().find(|queue| queue.as_str() == name.as_str()).unwrap()
    }
}

pub(crate) fn share() -> ShareName {
    "tenant".parse().unwrap()
}

pub(crate) fn apply(
    state: &mut State,
    at: u64,
    commands: Vec<Command>,
) -> Option<Result<CommandReply, Rejection>> {
    apply_and_archive(state, at, commands, &mut Vec::new())
}

pub(crate) fn apply_and_archive(
    state: &mut State,
    at: u64,
    commands: Vec<Command>,
    archive: &mut Vec<JobView>,
) -> Option<Result<CommandReply, Rejection>> {
    let stamp = Stamp { clock: ClockMs(at), wall: WallMs(at) };
    let mut applied = state.apply(Entry { stamp, commands });
    let reply = applied.outcomes.pop().map(|outcome| outcome.result);
    while state.deadlines().is_behind {
        applied
            .removed_jobs
            .0
            .extend(state.apply(Entry { stamp, commands: vec![] }).removed_jobs.0);
    }
    archive.extend(applied.removed_jobs.0.iter().map(|job| job.view()));
    reply
}

/// The time of the leader's next tick, if that is before `end`.
pub(crate) fn next_tick(state: &State, end: u64) -> u64 {
    // Both clocks show the same time here.
    let Deadlines { clock, wall, .. } = state.deadlines();
    let next = clock.map(|at| at.0).into_iter().chain(wall.map(|at| at.0)).min();
    next.map_or(end, |at| at.clamp(state.clock().0 + 1, end))
}

pub(crate) fn restored(state: &State) -> State {
    let copy = |record| bincode::deserialize(&bincode::serialize(&record).unwrap()).unwrap();
    State::restore(state.freeze().records().map(copy).map(Ok::<_, Infallible>)).unwrap()
}

/// The command as a token sends it that has no access to the dead-letter queue.
pub(crate) fn by_token(command: Command) -> Command {
    QueueRestriction(Arc::new(["work-*".parse().unwrap()].into())).limit(command)
}

pub(crate) fn claim(queue: Queue, max: u32, has_gpu: bool, request_id: RequestId) -> Command {
    let claim = Claim {
        worker: WorkerId::parse("worker").unwrap(),
        session: None,
        queues: vec![queue.name()],
        work_types: vec![],
        max,
        lease_ms: Some(LEASE_MS),
        request_id,
        labels: [].into(),
    };
    let capacity = has_gpu.then(|| ("gpu".into(), Resource::Amount(100))).into_iter().collect();
    RankedClaim { with: ClaimWithCapacity { claim, capacity }, rank: 0 }.command()
}

pub(crate) fn grants(reply: Option<Result<CommandReply, Rejection>>) -> Vec<Grant> {
    let Some(Ok(CommandReply::Claimed(jobs))) = reply else { panic!("a claim got {reply:?}") };
    let grant = |job| match job {
        ClaimedJob::Granted(grant) => grant,
        ClaimedJob::Lost { .. } => panic!("a first claim got {job:?}"),
    };
    jobs.into_iter().map(grant).collect()
}

pub(crate) fn release_unstarted(state: &State, lease: LeaseRef) -> Command {
    let release = ReleaseWithDetails::undelivered(lease, 0);
    if state.version() >= 7 { release.command() } else { Command::Release(release.release) }
}

/// What a pause proposes for a queue that doesn't exist.
pub(crate) fn create_for_pause(state: &State, queue: Queue) -> Action {
    if state.version() >= 8 {
        return Action::CreateProvisionalQueue(queue.name());
    }
    let placement = SetPlacement { is_private: Some(true), reserve_after_ms: Patch::Keep };
    Action::PlaceQueue { set: SetQueue::unchanged(queue.name()), placement }
}

pub(crate) fn configure(queue: Queue, setting: Setting) -> Action {
    fn patch<T>(value: Option<T>) -> Patch<T> {
        value.map_or(Patch::Clear, Patch::Set)
    }
    let mut configure = ConfigureQueue::from(SetQueue::unchanged(queue.name()));
    configure.placement.is_private = (queue == Queue::Dead).then_some(true);
    match setting {
        Setting::MaxAge(ms) => configure.retries.max_age_ms = patch(ms),
        Setting::DeadLetters(after) => {
            configure.retries.dead_letters_to = Patch::Set(Queue::Dead.name());
            configure.retries.dead_letters_after = patch(after);
        }
        Setting::ShareRate(rate) => {
            let (rate, period_ms) = rate.unzip();
            (configure.shares.rate, configure.shares.period_ms) = (patch(rate), patch(period_ms));
        }
        Setting::Rate(rate) => configure.set.rate_per_second = patch(rate),
        Setting::RatePer(rate, period_ms) => {
            configure.set.rate_per_second = Patch::Set(rate);
            return Action::ConfigureQueueWithPeriod(Box::new(configure), period_ms);
        }
        Setting::Paused(is_paused) => configure.set.is_paused = Some(is_paused),
        Setting::MaxJobs(jobs) => configure.set.max_jobs = patch(jobs),
    }
    Action::ConfigureQueue(Box::new(configure))
}

/// An add, without the options that its route doesn't have.
#[derive(Debug, Clone)]
pub(crate) struct AddCall {
    pub(crate) job: NewJob,
    pub(crate) conditions: Conditions,
    pub(crate) mode: Option<OnDuplicate>,
    /// The job's queue, if the add asks for a private one.
    pub(crate) private: BTreeSet<QueueName>,
    pub(crate) by_schedule: bool,
    pub(crate) by_token: bool,
    pub(crate) by_sqs: bool,
}

/// The number of the add that brought a payload.
pub(crate) fn serial_of(payload: &Payload) -> usize {
    (payload.bytes.len() - MARK_BYTES) % LONG_BYTES
}

/// A text that only the payload, the result or the errors of one add contain.
pub(crate) fn mark(kind: &str, serial: usize) -> String {
    format!("{kind}-{serial:03};")
}

impl AddCall {
    pub(crate) fn new(
        serial: usize,
        queue: Queue,
        options: &[JobOption],
        earlier: &[JobId],
    ) -> Self {
        let has = |option| options.contains(&option);
        let mut job = NewJob {
            queue: queue.name(),
            ..NewJob::plain(format!("job-{serial}").parse().unwrap())
        };
        job.backoff.initial_ms = 100;
        // The drain at the end of a history gives up after five idle seconds.
        job.backoff.max_ms = 3200;
        let padding = "x".repeat(serial + LONG_BYTES * usize::from(has(JobOption::LongPayload)));
        job.payload.bytes = (mark("payload", serial) + &padding).into_bytes().into();
        let (mut conditions, mut mode) = (Conditions::default(), None);
        let by_schedule = has(JobOption::BySchedule);
        for option in options {
            match *option {
                JobOption::Delay(ms) => job.delay = Delay::For(ms),
                JobOption::ExpiresIn(ms) => job.expires_in_ms = Some(ms),
                JobOption::Attempts(attempts) => job.max_attempts = Some(attempts),
                JobOption::RunMax => conditions.run_max_ms = Some(LEASE_MS / 2),
                JobOption::After(position)
                    if !earlier.is_empty() && !by_schedule && mode.is_none() =>
                {
                    job.depends_on.push(earlier[position % earlier.len()].clone());
                }
                JobOption::AfterAny if !job.depends_on.is_empty() => {
                    conditions.depends_min = Some(1);
                }
                JobOption::RunAnyway => job.on_dependency_failure = OnDependencyFailure::Run,
                JobOption::Group => job.group = "group".parse().ok(),
                JobOption::Unique(on_duplicate) if job.depends_on.is_empty() => {
                    job.tags.insert(UNIQUE_TAG.into(), "key".into());
                    mode = Some(on_duplicate).filter(|_| !by_schedule);
                }
                JobOption::Share => conditions.share = Some(share()),
                JobOption::Cost(cost) => _ = job.tags.insert(COST_TAG.into(), cost.to_string()),
                JobOption::Gpu => conditions.needs = [("gpu".into(), Need::Amount(1))].into(),
                _ => {}
            }
        }
        let by_sqs = has(JobOption::BySqs) && !by_schedule && mode.is_none();
        let is_private = has(JobOption::Private) && !by_schedule && !by_sqs;
        let private = is_private.then(|| queue.name()).into_iter().collect();
        let by_token = has(JobOption::ByToken);
        Self { job, conditions, mode, private, by_schedule, by_token, by_sqs }
    }

    pub(crate) fn cost(&self) -> u32 {
        self.job.tags.get(COST_TAG).map_or(1, |cost| cost.parse().unwrap())
    }

    pub(crate) fn has_key(&self) -> bool {
        self.job.tags.contains_key(UNIQUE_TAG)
    }

    /// Whether the job's group counts only within its queue (S11).
    pub(crate) fn is_local(&self) -> bool {
        !self.by_schedule && (self.by_token || self.by_sqs)
    }

    pub(crate) fn command(&self) -> Command {
        let (job, conditions) = (self.job.clone(), self.conditions.clone());
        let command = if self.by_sqs {
            Command::AddToExistingQueue(Box::new(AddToExistingQueue { job, conditions, key: None }))
        } else {
            let add = AddWithConditions {
                jobs: vec![job],
                conditions: vec![conditions],
                private_queues: self.private.clone(),
            };
            match self.mode {
                None => Command::AddWithConditions(add),
                mode => Command::AddUnique(Box::new(AddUnique { add, modes: vec![mode] })),
            }
        };
        if self.by_token { by_token(command) } else { command }
    }
}

/// The first log version whose servers proposed this command. No history begins below 6.
pub(crate) fn first_version_of(command: &Command) -> u32 {
    match command {
        Command::Restricted(within) if matches!(within.command, Command::Operate(_)) => 10,
        Command::Restricted(within) => first_version_of(&within.command),
        Command::Operate(operation) => first_version_of_action(&operation.action),
        Command::Proceed(_) | Command::OperateIf(..) | Command::PauseQueue(_) => 10,
        Command::SignalWithDigest { .. }
        | Command::WorkflowWait(_)
        | Command::SendMessage(_)
        | Command::Restart(_)
        | Command::MarkAttempt(..)
        | Command::Announce(_)
        | Command::AddChildren(_)
        | Command::EvictRows(_)
        | Command::Fail(Fail { retry: Retry::Interrupted, .. }) => 8,
        Command::Save(save) => match save.target {
            SaveTarget::Step(_) | SaveTarget::Checkpoint(_) => 7,
            SaveTarget::WorkflowStep(_) | SaveTarget::StepError(_) => 8,
        },
        Command::ReleaseWithDetails(_)
        | Command::SetShortage(_)
        | Command::Wait(_)
        | Command::Signal(_)
        | Command::Fail(Fail { retry: Retry::NeverInPlace | Retry::WorkerGone, .. }) => 7,
        _ => 0,
    }
}

fn first_version_of_action(action: &Action) -> u32 {
    match action {
        Action::ConfigureQueueWithPeriod(..)
        | Action::PauseQueueFor { .. }
        | Action::EraseArchived(_) => 10,
        Action::RetryOnly { .. } => 9,
        Action::CreateProvisionalQueue(_) | Action::SetRetention(_) => 8,
        Action::RetryIgnoringDependencies(_)
        | Action::MoveBack { .. }
        | Action::RetryFrom { .. } => 7,
        Action::Bulk(bulk) => match bulk.action {
            BulkAction::RetryIgnoringDependencies | BulkAction::MoveBack => 7,
            _ => 0,
        },
        _ => 0,
    }
}
