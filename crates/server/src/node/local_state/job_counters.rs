//! Counts what happens to the jobs of each queue, and how long they wait and run, from the entries that this replica
//! applies. Only entries that were proposed after the node started count: otherwise a restart, which applies the end of
//! the log again, would count them twice.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use raft::{Histogram, HistogramSnapshot};
use state::{
    AttemptEnd, CallEffect, ClaimedJob, Command, CommandReply, Entry, Grant, JobId, JobState,
    Outcome, QueueName, SaveTarget, State, Transition, TransitionKind, WallMs,
};

/// The most queues that have their own counters: the first ones with a change. All others share one, because a queue
/// that moved between the two would make a counter jump.
const QUEUES_MAX: usize = 1_000;
/// The most jobs whose time of becoming ready is remembered. Others count from when they were added.
const READY_MAX: usize = 100_000;
/// The buckets for the times that jobs wait and run, ms: from 10 ms to a day.
const BOUNDS_MS: [u64; 10] =
    [10, 100, 1_000, 10_000, 60_000, 300_000, 1_800_000, 7_200_000, 28_800_000, 86_400_000];

/// What happened to the jobs of a queue since the node started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct JobEventCounts {
    /// Jobs that were added.
    pub added: u64,
    /// Jobs that were completed.
    pub completed: u64,
    /// Jobs that failed for good.
    pub failed: u64,
    /// Jobs that were cancelled.
    pub cancelled: u64,
    /// Jobs that no worker claimed in time.
    pub expired: u64,
    /// Attempts of jobs and of workflow steps that a worker reported as failed.
    pub attempts_failed: u64,
    /// Attempts that ended because the lease ran out or the worker was gone.
    pub attempts_lost: u64,
}

impl JobEventCounts {
    fn record(&mut self, transition: &Transition) {
        match transition.kind {
            TransitionKind::Added => self.added += 1,
            TransitionKind::Completed => self.completed += 1,
            TransitionKind::Failed => self.failed += 1,
            TransitionKind::Cancelled => self.cancelled += 1,
            TransitionKind::Expired => self.expired += 1,
            _ => {}
        }
        match end_of(transition) {
            Some(AttemptEnd::Failed) => self.attempts_failed += 1,
            Some(AttemptEnd::Expired | AttemptEnd::WorkerDown) => self.attempts_lost += 1,
            _ => {}
        }
    }
}

/// What happened to the jobs until one moment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct JobMetrics {
    /// The metrics of each queue.
    pub queues: BTreeMap<QueueName, QueueMetrics>,
    /// The metrics of all further queues together.
    pub others: QueueMetrics,
}

/// What happened to the jobs of a queue until one moment.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct QueueMetrics {
    /// The numbers of their changes.
    pub counts: JobEventCounts,
    /// How long jobs waited for a worker after they were ready.
    pub waited: HistogramSnapshot,
    /// How long attempts ran that a worker completed or failed.
    pub ran: HistogramSnapshot,
}

/// Collects the [`QueueMetrics`].
#[derive(Debug)]
struct QueueCounters {
    counts: JobEventCounts,
    waited: Histogram,
    ran: Histogram,
}

impl Default for QueueCounters {
    fn default() -> Self {
        let counts = JobEventCounts::default();
        Self { counts, waited: Histogram::new(BOUNDS_MS), ran: Histogram::new(BOUNDS_MS) }
    }
}

impl QueueCounters {
    fn record(&mut self, transition: &Transition, waited_ms: Option<u64>) {
        self.counts.record(transition);
        if let Some(ms) = waited_ms {
            self.waited.record(Duration::from_millis(ms));
        }
        if let Some(ms) = transition.reported_run_ms() {
            self.ran.record(Duration::from_millis(ms));
        }
    }

    fn metrics(&self) -> QueueMetrics {
        QueueMetrics { counts: self.counts, waited: self.waited.timings(), ran: self.ran.timings() }
    }
}

/// What happened between two checks of the queues, and may have left no trace in their counts.
#[derive(Debug, Default)]
pub(super) struct RecentTraffic {
    /// The queues whose jobs were claimed.
    pub(super) claimed: BTreeSet<QueueName>,
    /// The queues that got SQS messages.
    pub(super) sent_by_sqs: BTreeSet<QueueName>,
}

impl RecentTraffic {
    fn record(&mut self, transition: &Transition) {
        let queues = match transition.kind {
            TransitionKind::Claimed => &mut self.claimed,
            TransitionKind::Added if transition.work_type.as_str() == "sqs" => {
                &mut self.sent_by_sqs
            }
            _ => return,
        };
        if !queues.contains(&transition.queue) {
            queues.insert(transition.queue.clone());
        }
    }
}

/// Counts the changes of jobs.
#[derive(Debug)]
pub(crate) struct JobCounters {
    started: WallMs,
    inner: Mutex<CounterState>,
}

#[derive(Debug, Default)]
struct CounterState {
    queues: BTreeMap<QueueName, QueueCounters>,
    others: QueueCounters,
    /// The pending jobs that weren't ready when they were added, and since when they are. From log version 8 on, the state
    /// knows that time too, even after a restart.
    ready: BTreeMap<JobId, WallMs>,
    recent: RecentTraffic,
}

impl JobCounters {
    /// Counts entries that are stamped with `started` or later.
    pub(super) fn new(started: WallMs) -> Self {
        Self { started, inner: Mutex::default() }
    }

    /// Counts the transitions of an entry that was stamped with `at`. Returns for each transition how long its job waited, ms, if it
    /// is a claim and that time is known.
    pub(super) fn record(
        &self,
        at: WallMs,
        transitions: &[Transition],
        outcomes: &[Outcome],
    ) -> Vec<Option<u64>> {
        if transitions.is_empty() {
            return Vec::new();
        }
        let counts = at >= self.started;
        // The replies to claims are in the order of their transitions.
        let mut grants = outcomes.iter().flat_map(grants);
        let mut inner = self.lock();
        let note = |transition: &Transition| {
            let ready = inner.ready_since(transition, at);
            let claim =
                transition.attempt.as_ref().filter(|_| transition.kind == TransitionKind::Claimed);
            let waited_ms = claim.and_then(|attempt| {
                let grant = grants.find(|grant| grant.token == attempt.token);
                let added = grant.filter(|grant| grant.attempt == 1).map(|grant| grant.added_at);
                transition
                    .pending_since
                    .or(ready)
                    .or(added)
                    .map(|ready| at.0.saturating_sub(ready.0))
            });
            if counts {
                inner.counters(&transition.queue).record(transition, waited_ms);
                inner.recent.record(transition);
            }
            waited_ms
        };
        transitions.iter().map(note).collect()
    }

    /// Counts the [`step_errors`] of the entry that was applied last. They cause no transitions.
    pub(super) fn record_steps(
        &self,
        errors: Vec<(usize, JobId)>,
        outcomes: &[Outcome],
        state: &State,
    ) {
        for (index, job) in errors {
            if let Ok(CommandReply::ErrorSaved { effect: CallEffect::First, .. }) =
                outcomes[index].result
                && let Some(queue) = state.outline(&job).and_then(|job| job.queue)
                && state.wall() >= self.started
            {
                self.lock().counters(&queue).counts.attempts_failed += 1;
            }
        }
    }

    /// Forgets the jobs that wait, because a snapshot replaced the state.
    pub(super) fn on_snapshot(&self) {
        self.lock().ready.clear();
    }

    /// The traffic since the last call.
    pub(super) fn take_recent(&self) -> RecentTraffic {
        std::mem::take(&mut self.lock().recent)
    }

    /// The metrics so far.
    pub(crate) fn metrics(&self) -> JobMetrics {
        let inner = self.lock();
        let queues = inner
            .queues
            .iter()
            .map(|(queue, queue_counters)| (queue.clone(), queue_counters.metrics()));
        JobMetrics { queues: queues.collect(), others: inner.others.metrics() }
    }

    fn lock(&self) -> MutexGuard<'_, CounterState> {
        self.inner.lock().expect("nothing panics while the tallies are locked")
    }
}

impl CounterState {
    fn counters(&mut self, queue: &QueueName) -> &mut QueueCounters {
        if !self.queues.contains_key(queue) {
            if self.queues.len() >= QUEUES_MAX {
                return &mut self.others;
            }
            self.queues.insert(queue.clone(), QueueCounters::default());
        }
        self.queues.get_mut(queue).expect("it was just added")
    }

    /// Notes when a job becomes ready other than by its addition. Returns since when it was, if it no longer is.
    fn ready_since(&mut self, transition: &Transition, at: WallMs) -> Option<WallMs> {
        if transition.state != JobState::Pending {
            return if self.ready.is_empty() { None } else { self.ready.remove(&transition.job) };
        }
        if transition.kind != TransitionKind::Added && self.ready.len() < READY_MAX {
            self.ready.insert(transition.job.clone(), at);
        }
        None
    }
}

fn end_of(transition: &Transition) -> Option<AttemptEnd> {
    transition.attempt.as_ref()?.end
}

fn grants(outcome: &Outcome) -> impl Iterator<Item = &Grant> {
    let claimed = match &outcome.result {
        Ok(CommandReply::Claimed(claimed)) => &claimed[..],
        _ => &[],
    };
    claimed.iter().filter_map(|claimed| match claimed {
        ClaimedJob::Granted(grant) => Some(grant),
        ClaimedJob::Lost { .. } => None,
    })
}

/// The positions of the commands that save a step's error, with their jobs.
pub(super) fn step_errors(entry: &Entry) -> Vec<(usize, JobId)> {
    let commands = entry.commands.iter().map(Command::inner).enumerate();
    let errors = commands.filter_map(|(index, command)| match command {
        Command::Save(save) if matches!(save.target, SaveTarget::StepError(_)) => {
            Some((index, save.lease.job.clone()))
        }
        _ => None,
    });
    errors.collect()
}

#[cfg(test)]
mod tests {
    use state::{Add, Delay, Fail, NewJob, Retry, Version};

    use super::*;
    use crate::node::samples::{add, claim, complete, entry, holding, queue};

    /// A replica whose node started at 1,000 by the leader's wall clock.
    struct Fixture {
        job_counters: JobCounters,
        state: State,
    }

    impl Fixture {
        fn new() -> Self {
            Self { job_counters: JobCounters::new(WallMs(1_000)), state: State::default() }
        }

        /// Applies a command at this time of both clocks.
        fn at(&mut self, at: u64, command: Command) -> Vec<Outcome> {
            let mut entry = entry(at, vec![command]);
            entry.stamp.wall = WallMs(at);
            let (applied, transitions) = self.state.apply_watched(entry);
            self.job_counters.record(WallMs(at), &transitions, &applied.outcomes);
            applied.outcomes
        }

        /// Claims the next job and returns its token.
        fn claim(&mut self, at: u64, request: &str) -> u64 {
            let outcomes = self.at(at, Command::Claim(claim("w", request)));
            grants(&outcomes[0]).next().expect("a job is ready").token.0
        }

        fn metrics(&self) -> (JobEventCounts, HistogramSnapshot, HistogramSnapshot) {
            let metrics = self.job_counters.metrics();
            let metrics = metrics.queues.get(&queue("default")).copied().unwrap_or_default();
            (metrics.counts, metrics.waited, metrics.ran)
        }
    }

    // Situation: a job fails, waits for its backoff, is lost with its lease, and is completed. Claim: each attempt counts
    // once, and the waiting time begins when the job is ready again.
    #[test]
    fn each_attempt_counts_and_waits_from_when_its_job_was_ready() {
        let mut fixture = Fixture::new();
        fixture.at(1_000, add("a"));
        let token = fixture.claim(1_050, "r1");
        let (lease, retry) = (holding("a", token), Retry::After(5_000));
        let fail = Command::Fail(Fail { lease, error: None, retry });
        fixture.at(3_050, fail.clone());
        fixture.at(3_051, fail);
        fixture.at(9_000, add("b"));
        fixture.claim(9_007, "r2");
        let (counts, waited, ran) = fixture.metrics();
        assert_eq!((counts.added, counts.attempts_failed, counts.failed), (2, 1, 0));
        assert_eq!((waited.count(), waited.sum), (2, Duration::from_millis(57)));
        assert_eq!((ran.count(), ran.sum), (1, Duration::from_secs(2)));
        fixture.at(1_000_000, add("c"));
        let token = fixture.claim(1_000_001, "r3");
        fixture.at(1_000_002, complete("a", token));
        let (counts, _, ran) = fixture.metrics();
        assert_eq!((counts.attempts_lost, counts.completed, ran.count()), (1, 1, 2));
    }

    #[test]
    fn what_was_proposed_before_the_start_does_not_count() {
        let mut fixture = Fixture::new();
        fixture.at(900, add("a"));
        let token = fixture.claim(999, "r1");
        assert_eq!(fixture.metrics(), Fixture::new().metrics());
        fixture.at(1_499, complete("a", token));
        let (counts, _, ran) = fixture.metrics();
        assert_eq!((counts.added, counts.completed), (0, 1));
        assert_eq!(ran.sum, Duration::from_millis(500), "the log knows when it began");
    }

    #[test]
    fn the_wait_after_a_restart_excludes_the_delay() {
        let mut fixture = Fixture::new();
        fixture.at(1_000, Command::SwitchVersion(Version::EIGHTH));
        let delayed = NewJob { delay: Delay::For(60_000), ..NewJob::plain("a".parse().unwrap()) };
        fixture.at(1_000, Command::Add(Add { jobs: vec![delayed] }));
        fixture.at(61_000, add("b"));
        let image = fixture.state.freeze();
        let state = State::restore(image.records().map(Ok::<_, std::convert::Infallible>)).unwrap();
        let mut fixture = Fixture { state, ..Fixture::new() };
        let totals = fixture.state.queue(&queue("default")).unwrap().totals;
        assert_eq!(totals.oldest_pending, Some(WallMs(61_000)));
        fixture.claim(61_050, "r1");
        assert_eq!(fixture.metrics().1.sum, Duration::from_millis(50));
    }

    #[test]
    fn further_queues_share_their_counters() {
        let job_counters = JobCounters::new(WallMs(0));
        let mut inner = job_counters.lock();
        for number in 0..QUEUES_MAX + 5 {
            inner.counters(&queue(&format!("q{number}"))).counts.added += 1;
        }
        assert_eq!((inner.queues.len(), inner.others.counts.added), (QUEUES_MAX, 5));
    }
}
