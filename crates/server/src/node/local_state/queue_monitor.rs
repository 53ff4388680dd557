//! Remembers since when queues stand still. The replicated state doesn't contain these times.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use raft::Replica;
use state::{FailureTimes, JobState, QueueName, QueueView, State, WallMs};
use tokio::time::{Instant, sleep};

use super::{Machine, Observers, job_counters::RecentTraffic};
use crate::node::common::Clock;

/// The pause between two checks of the queues. A check may take at most one part in `LOOK_SHARE` of the time.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const LOOK_SHARE: u32 = 20;
/// How many queues are read at once. The state is locked meanwhile.
const QUEUES_PER_CHECK: usize = 500;
/// With more queues than this, callers get the last regular check instead of a new one.
const QUEUES_ON_REQUEST_MAX: usize = 100;

/// The observations of this node about the queues.
#[derive(Debug)]
pub(crate) struct QueueMonitor {
    clock: Arc<dyn Clock>,
    replica: Replica<Machine>,
    observers: Arc<Observers>,
    queues: Mutex<BTreeMap<QueueName, QueueActivity>>,
}

impl QueueMonitor {
    pub(crate) fn new(
        clock: Arc<dyn Clock>,
        replica: Replica<Machine>,
        observers: Arc<Observers>,
    ) -> Self {
        Self { clock, replica, observers, queues: Mutex::default() }
    }

    /// Checks the queues again and again until the future is dropped.
    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            let began = Instant::now();
            self.check_now();
            sleep(CHECK_INTERVAL.max(began.elapsed() * LOOK_SHARE)).await;
        }
    }

    /// Checks the queues now, unless they are so many that frequent callers would keep the node busy.
    pub(crate) fn maybe_check(&self) {
        let are_few = self.lock().len() <= QUEUES_ON_REQUEST_MAX;
        if are_few {
            self.check_now();
        }
    }

    /// Checks every queue, [`QUEUES_PER_CHECK`] at a time.
    fn check_now(&self) {
        let at = Instant::now();
        let recent = self.observers.job_counters().take_recent();
        let mut names = BTreeSet::new();
        let mut after = None;
        loop {
            let seen = self.replica.read_machine(|machine| {
                let state = machine.loaded_state()?;
                let views = state.queues_after(after.as_ref(), QUEUES_PER_CHECK);
                Some((self.failure_times(state, &views), views, state.wall()))
            });
            let Some((failures, views, wall)) = seen else { return };
            let now = wall.max(WallMs(self.clock.wall_ms()));
            let mut queues = self.lock();
            for (view, failures) in views.iter().zip(failures) {
                let seen = queues.entry(view.name.clone()).or_default();
                *seen = QueueActivity { failures, ..seen.next(view, &recent, at, now) };
            }
            names.extend(views.iter().map(|view| view.name.clone()));
            if views.len() < QUEUES_PER_CHECK {
                queues.retain(|name, _| names.contains(name));
                return;
            }
            after = views.into_iter().next_back().map(|view| view.name);
        }
    }

    /// The times of each queue's failed jobs. Searches only in queues whose number of failed jobs has changed.
    fn failure_times(&self, state: &State, views: &[QueueView]) -> Vec<Option<FailureTimes>> {
        let queues = self.lock();
        let times = |view: &QueueView| {
            let failed = *view.totals.by_status.get(&JobState::Failed)?;
            let known = queues.get(&view.name).filter(|seen| seen.failed == failed);
            known.and_then(|seen| seen.failures).or_else(|| state.failure_times(&view.name))
        };
        views.iter().map(times).collect()
    }

    /// The queues at the last check, by name.
    pub(crate) fn activities(&self) -> Vec<(QueueName, QueueActivity)> {
        let queues = self.lock();
        queues.iter().map(|(name, seen)| (name.clone(), seen.clone())).collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<QueueName, QueueActivity>> {
        self.queues.lock().expect("nothing panics while the queues are locked")
    }
}

/// The jobs of a queue at the last check.
#[derive(Debug, Clone, Default)]
pub(crate) struct QueueActivity {
    /// The number of pending jobs.
    pub(crate) pending: u64,
    /// The number of unfinished jobs.
    pub(crate) unfinished: u64,
    /// The size of their payloads, bytes.
    pub(crate) bytes: u64,
    /// The queue's limit of unfinished jobs.
    pub(crate) max_jobs: Option<u64>,
    /// The queue's limit of their payloads, bytes.
    pub(crate) max_bytes: Option<u64>,
    /// While the queue stands still: the time since which a claim would have got a job, and none was leased.
    pub(crate) oldest: Option<WallMs>,
    /// The last check at which the queue was served, or its pending jobs were held back.
    pub(crate) busy_at: Option<WallMs>,
    /// Whether only workers that name the queue get its jobs.
    pub(crate) is_private: bool,
    /// The queue's dead-letter queue.
    pub(crate) dead_letters_to: Option<QueueName>,
    /// The last check before which the queue got an SQS message.
    pub(crate) sqs_at: Option<WallMs>,
    /// The number of failed jobs.
    pub(crate) failed: u64,
    /// The times at which the dead letters failed.
    pub(crate) failures: Option<FailureTimes>,
    /// The last time at which more jobs became pending while the queue stood still.
    pub(crate) grew_at: Option<WallMs>,
    /// Since when this node has seen the queue stand still: a claim would get a job, and none is leased.
    pub(crate) still_since: Option<Instant>,
}

impl QueueActivity {
    /// The next observation, from a new view of the queue.
    fn next(&self, view: &QueueView, recent: &RecentTraffic, at: Instant, now: WallMs) -> Self {
        let count = |state| view.totals.by_status.get(&state).copied().unwrap_or(0);
        let pending = count(JobState::Pending);
        let is_served = count(JobState::Claimed) + count(JobState::Running) > 0
            || recent.claimed.contains(&view.name);
        let is_still = view.is_claimable && !is_served;
        let busy_at = (is_served || pending > 0 && !is_still).then_some(now).or(self.busy_at);
        let oldest = self.oldest.or(view.totals.oldest_pending.max(busy_at)).filter(|_| is_still);
        let still_since = is_still.then(|| self.still_since.unwrap_or(at));
        let failed = count(JobState::Failed);
        let has_grown = self.still_since.is_some() && pending > self.pending;
        let grew_at = if has_grown { Some(now) } else { self.grew_at }.filter(|_| is_still);
        let unfinished = view.totals.by_status.iter().filter(|(state, _)| !state.is_terminal());
        Self {
            pending,
            unfinished: unfinished.map(|(_, jobs)| jobs).sum(),
            bytes: view.bytes,
            max_jobs: view.settings.max_jobs,
            max_bytes: view.settings.max_bytes,
            oldest,
            busy_at,
            is_private: view.placement.is_private,
            dead_letters_to: view.retry_policy.dead_letters_to.clone(),
            sqs_at: recent.sent_by_sqs.contains(&view.name).then_some(now).or(self.sqs_at),
            failed,
            failures: self.failures,
            grew_at,
            still_since,
        }
    }
}

#[cfg(test)]
mod tests {
    use state::{Placement, QueueSettings, QueueTotals};

    use super::*;
    use crate::node::samples::queue;

    fn view(counts: &[(JobState, u64)], oldest: Option<u64>) -> QueueView {
        let totals = QueueTotals {
            by_status: counts.iter().copied().collect(),
            oldest_pending: oldest.map(WallMs),
            ..QueueTotals::default()
        };
        QueueView {
            rate_period_ms: None,
            paused_until: None,
            share_limits: state::ShareLimits::default(),
            retry_policy: state::RetryPolicy::default(),
            notes: state::Notes::default(),
            name: queue("q"),
            settings: QueueSettings::default(),
            totals,
            bytes: 0,
            placement: Placement::default(),
            is_claimable: oldest.is_some(),
        }
    }

    #[test]
    fn a_queue_is_unattended_since_it_was_last_served_or_held_back() {
        let mut work = QueueActivity::default();
        let mut since = |now, view: &QueueView, was_claimed: bool| {
            let recent = RecentTraffic {
                claimed: was_claimed.then(|| queue("q")).into_iter().collect(),
                ..RecentTraffic::default()
            };
            work = work.next(view, &recent, Instant::now(), WallMs(now));
            assert_eq!(work.still_since.is_some(), work.oldest.is_some());
            work.oldest.map(|at| at.0)
        };
        let waits = view(&[(JobState::Pending, 2)], Some(1));
        assert_eq!(since(10, &waits, false), Some(1));
        let expiring = view(&[(JobState::Pending, 1), (JobState::Expired, 1)], Some(5));
        assert_eq!(since(20, &expiring, false), Some(1), "an expiry is no worker");
        assert_eq!(
            since(30, &waits, true),
            None,
            "a job was claimed and released between two checks"
        );
        assert_eq!(since(40, &waits, false), Some(30));
        assert_eq!(
            since(50, &view(&[(JobState::Pending, 2), (JobState::Running, 1)], Some(1)), false),
            None
        );
        assert_eq!(since(60, &QueueView { is_claimable: false, ..waits.clone() }, false), None);
        assert_eq!(since(70, &waits, false), Some(60), "the pause doesn't count");
        assert_eq!(since(80, &view(&[], None), false), None);
    }
}
