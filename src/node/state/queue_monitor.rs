//! Remembers since when jobs could run and since when queues stand still. The replicated state doesn't contain
//! these times.
//!
//! Before log version 8, the state has the time when a job was added, but not when it could first run. Comparing two
//! checks of a queue narrows that down. Say the oldest pending job at noon was added at 11:58. Then a job that is
//! pending now and was added before 11:58 wasn't pending at noon: it became due, was released or was retried later.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use raft::Replica;
use tokio::time::{Instant, sleep};

use super::{Machine, Observers, job_counters::RecentTraffic};
use crate::{
    node::basics::Clock,
    queue::{FailureTimes, JobState, QueueName, QueueView, State, Version, WallMs},
};

/// The pause between two checks of the queues. A check may take at most one part in `LOOK_SHARE` of the time.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const LOOK_SHARE: u32 = 20;
/// How many queues are read at once. The state is locked meanwhile.
const QUEUES_PER_CHECK: usize = 500;
/// With more queues than this, callers get the last regular check instead of a new one.
const QUEUES_ON_REQUEST_MAX: usize = 100;
/// How many checks are remembered for each queue. The first and the last are the most useful.
const MARKS_MAX: usize = 16;

/// The observations of this node about the queues.
#[derive(Debug)]
pub(crate) struct QueueMonitor {
    clock: Arc<dyn Clock>,
    replica: Replica<Machine>,
    observers: Arc<Observers>,
    queues: Mutex<BTreeMap<QueueName, QueueObservation>>,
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
            self.look();
            sleep(CHECK_INTERVAL.max(began.elapsed() * LOOK_SHARE)).await;
        }
    }

    /// Checks the queues now, unless they are so many that frequent callers would keep the node busy.
    pub(crate) fn maybe_check(&self) {
        let are_few = self.lock().len() <= QUEUES_ON_REQUEST_MAX;
        if are_few {
            self.look();
        }
    }

    /// Checks every queue, [`QUEUES_PER_CHECK`] at a time.
    fn look(&self) {
        let at = Instant::now();
        let recent = self.observers.job_counters().take_recent();
        let mut names = BTreeSet::new();
        let mut after = None;
        loop {
            let seen = self.replica.look(|machine| {
                let state = machine.whole()?;
                let views = state.queues_after(after.as_ref(), QUEUES_PER_CHECK);
                Some((self.failure_times(state, &views), views, state.wall(), state.version()))
            });
            let Some((failures, views, wall, version)) = seen else { return };
            let now = wall.max(WallMs(self.clock.wall_ms()));
            let mut queues = self.lock();
            for (view, failures) in views.iter().zip(failures) {
                let seen = queues.entry(view.name.clone()).or_default();
                let oldest = view.totals.oldest_pending;
                let oldest = oldest.map(|added| seen.marks.could_run_since(added));
                seen.work =
                    QueueActivity { failures, ..seen.work.next(view, &recent, oldest, at, now) };
                // If no job is pending, all jobs that are added from now on have a later time than this.
                let added = view.totals.oldest_pending.unwrap_or(WallMs(wall.0 + 1));
                if Version(version) < Version::EIGHTH {
                    seen.marks.note(PendingJobAgeSample { at: now, added });
                }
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
            let known = queues.get(&view.name).filter(|seen| seen.work.failed == failed);
            known.and_then(|seen| seen.work.failures).or_else(|| state.failure_times(&view.name))
        };
        views.iter().map(times).collect()
    }

    /// The queues at the last check, by name.
    pub(crate) fn work(&self) -> Vec<(QueueName, QueueActivity)> {
        let queues = self.lock();
        queues.iter().map(|(name, seen)| (name.clone(), seen.work.clone())).collect()
    }

    /// The time since which a pending job of `queue` that was added at `added` could run. As exact as the pause
    /// between two checks.
    pub(crate) fn could_run_since(&self, queue: &QueueName, added: WallMs) -> WallMs {
        self.lock().get(queue).map_or(added, |seen| seen.marks.could_run_since(added))
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<QueueName, QueueObservation>> {
        self.queues.lock().expect("nothing panics while the queues are locked")
    }
}

/// The observations about one queue.
#[derive(Debug, Default)]
struct QueueObservation {
    marks: PendingJobAgeSamples,
    work: QueueActivity,
}

/// The jobs of a queue at the last check.
#[derive(Debug, Clone, Default)]
pub(crate) struct QueueActivity {
    /// The number of pending jobs.
    pub(crate) pending: u64,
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
    fn next(
        &self,
        view: &QueueView,
        recent: &RecentTraffic,
        oldest: Option<WallMs>,
        at: Instant,
        now: WallMs,
    ) -> Self {
        let count = |state| view.totals.by_status.get(&state).copied().unwrap_or(0);
        let pending = count(JobState::Pending);
        let is_served = count(JobState::Claimed) + count(JobState::Running) > 0
            || recent.claimed.contains(&view.name);
        let is_still = view.is_claimable && !is_served;
        let busy_at = (is_served || pending > 0 && !is_still).then_some(now).or(self.busy_at);
        let oldest = self.oldest.or(oldest.max(busy_at)).filter(|_| is_still);
        let still_since = is_still.then(|| self.still_since.unwrap_or(at));
        let failed = count(JobState::Failed);
        let has_grown = self.still_since.is_some() && pending > self.pending;
        let grew_at = if has_grown { Some(now) } else { self.grew_at }.filter(|_| is_still);
        Self {
            pending,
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

/// Past checks of the oldest pending job of a queue.
#[derive(Debug, Clone, Default)]
struct PendingJobAgeSamples(Vec<PendingJobAgeSample>);

/// At the time `at`, all pending jobs had been added at `added` or later.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct PendingJobAgeSample {
    at: WallMs,
    added: WallMs,
}

impl PendingJobAgeSamples {
    fn note(&mut self, mark: PendingJobAgeSample) {
        // Earlier checks with the same or a weaker bound are redundant.
        while self.0.last().is_some_and(|last| last.added <= mark.added) {
            self.0.pop();
        }
        if self.0.len() >= MARKS_MAX {
            self.0.remove(MARKS_MAX / 2);
        }
        self.0.push(mark);
    }

    /// The time since which a pending job that was added at `added` could run. As exact as the pause between two
    /// checks.
    fn could_run_since(&self, added: WallMs) -> WallMs {
        let later = self.0.iter().rev().find(|mark| added < mark.added);
        later.map_or(added, |mark| mark.at.max(added))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        node::samples::queue,
        queue::{Placement, QueueSettings, QueueTotals},
    };

    fn view(counts: &[(JobState, u64)], oldest: Option<u64>) -> QueueView {
        let totals = QueueTotals {
            by_status: counts.iter().copied().collect(),
            oldest_pending: oldest.map(WallMs),
            ..QueueTotals::default()
        };
        QueueView {
            share_limits: queue::ShareLimits::default(),
            retry_policy: queue::RetryPolicy::default(),
            notes: queue::Notes::default(),
            name: queue("q"),
            settings: QueueSettings::default(),
            totals,
            bytes: 0,
            placement: Placement::default(),
            is_claimable: oldest.is_some(),
        }
    }

    fn marks(looks: &[(u64, u64)]) -> PendingJobAgeSamples {
        let mut marks = PendingJobAgeSamples::default();
        for (at, added) in looks {
            marks.note(PendingJobAgeSample { at: WallMs(*at), added: WallMs(*added) });
        }
        marks
    }

    // Situation: jobs were added at 1,000, 1,010 and 1,020 with a delay, and become due together. Before that,
    // nothing was pending for a while. Claim: each job has waited since they became due, even after the older
    // jobs are done.
    #[test]
    fn delayed_jobs_wait_from_when_they_came_due() {
        let mut marks = marks(&[(2_000, 1_021), (3_000, 1_021)]);
        assert_eq!(marks.could_run_since(WallMs(1_000)), WallMs(3_000));
        marks.note(PendingJobAgeSample { at: WallMs(4_000), added: WallMs(1_000) });
        assert_eq!(marks.could_run_since(WallMs(1_000)), WallMs(3_000));
        marks.note(PendingJobAgeSample { at: WallMs(5_000), added: WallMs(1_010) });
        assert_eq!(marks.could_run_since(WallMs(1_020)), WallMs(3_000), "the first two are done");
    }

    #[test]
    fn a_ready_job_has_waited_since_it_was_added() {
        let marks = marks(&[(2_000, 1_500), (9_000, 1_500), (9_500, 1_500)]);
        assert_eq!(marks.could_run_since(WallMs(1_500)), WallMs(1_500));
        assert_eq!(marks.could_run_since(WallMs(9_700)), WallMs(9_700));
    }

    #[test]
    fn looks_are_forgotten_before_they_are_many() {
        let looks: Vec<_> = (0..100).map(|look| (1_000 + look, 900 - look)).collect();
        let marks = marks(&looks);
        assert_eq!(marks.0.len(), MARKS_MAX);
        assert_eq!(marks.could_run_since(WallMs(0)), WallMs(1_099));
        assert_eq!(marks.could_run_since(WallMs(899)), WallMs(1_000));
    }

    #[test]
    fn a_queue_is_unattended_since_it_was_last_served_or_held_back() {
        let mut work = QueueActivity::default();
        let mut since = |now, view: &QueueView, was_claimed: bool| {
            let recent = RecentTraffic {
                claimed: was_claimed.then(|| queue("q")).into_iter().collect(),
                ..RecentTraffic::default()
            };
            work =
                work.next(view, &recent, view.totals.oldest_pending, Instant::now(), WallMs(now));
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
