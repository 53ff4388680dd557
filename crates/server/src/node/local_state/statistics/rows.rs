//! The counts that the statistics keep for a name. Their fields are part of the format of snapshots.

use serde::{Deserialize, Serialize};
use state::{Transition, TransitionKind};

use super::series::Row;

/// What happened to the jobs of a queue.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobThroughput {
    /// Jobs that were added.
    pub added: u32,
    /// Jobs that were completed.
    pub completed: u32,
    /// Attempts that failed or were lost, and are followed by another.
    pub retried: u32,
    /// Jobs that failed for good.
    pub failed: u32,
    /// How long jobs waited for a worker after they were ready.
    pub waited: DurationHistogram,
    /// How long attempts ran that a worker completed or failed.
    pub ran: DurationHistogram,
}

impl JobThroughput {
    /// Counts transitions, each with the time that its job waited.
    pub(super) fn from_transitions<'a>(
        all: impl Iterator<Item = (&'a Transition, Option<u64>)>,
    ) -> Self {
        use TransitionKind::{Added, Completed, Failed, LeaseExpired, Retrying, WorkerDown};
        let mut rates = Self::default();
        for (transition, waited_ms) in all {
            match transition.kind {
                Added => rates.added += 1,
                Completed => rates.completed += 1,
                Retrying | LeaseExpired | WorkerDown => rates.retried += 1,
                Failed => rates.failed += 1,
                _ => {}
            }
            waited_ms.inspect(|ms| rates.waited.record(*ms));
            transition.reported_run_ms().inspect(|ms| rates.ran.record(*ms));
        }
        rates
    }
}

impl Row for JobThroughput {
    fn add(&mut self, other: &Self) {
        self.added = self.added.saturating_add(other.added);
        self.completed = self.completed.saturating_add(other.completed);
        self.retried = self.retried.saturating_add(other.retried);
        self.failed = self.failed.saturating_add(other.failed);
        self.waited.add(&other.waited);
        self.ran.add(&other.ran);
    }

    fn size(&self) -> (u64, u64) {
        let failures = u64::from(self.retried) + u64::from(self.failed);
        (u64::from(self.added) + u64::from(self.completed) + failures, failures)
    }
}

/// How much work was done for a queue, a type or a share.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobRunTotals {
    /// Jobs that were completed or failed for good.
    pub jobs: u64,
    /// Jobs that failed for good, or moved to a dead-letter queue.
    pub failed: u64,
    /// How long workers held jobs, ms, however the attempts ended.
    pub run_ms: u64,
}

impl JobRunTotals {
    pub(super) fn from_transitions(transitions: &[Transition]) -> Self {
        let mut usage = Self::default();
        for Transition { kind, attempt, is_dead_lettered, .. } in transitions {
            let has_failed = *kind == TransitionKind::Failed || *is_dead_lettered;
            usage.add(&Self {
                jobs: (has_failed || *kind == TransitionKind::Completed).into(),
                failed: has_failed.into(),
                run_ms: attempt.as_ref().map_or(0, |attempt| attempt.held_ms),
            });
        }
        usage
    }

    /// The usage that is left without these parts of it.
    #[must_use]
    pub fn without<'a>(self, parts: impl Iterator<Item = &'a Self>) -> Self {
        parts.fold(self, |left, part| Self {
            jobs: left.jobs.saturating_sub(part.jobs),
            failed: left.failed.saturating_sub(part.failed),
            run_ms: left.run_ms.saturating_sub(part.run_ms),
        })
    }
}

impl Row for JobRunTotals {
    fn add(&mut self, other: &Self) {
        self.jobs = self.jobs.saturating_add(other.jobs);
        self.failed = self.failed.saturating_add(other.failed);
        self.run_ms = self.run_ms.saturating_add(other.run_ms);
    }

    fn size(&self) -> (u64, u64) {
        (self.run_ms, self.jobs)
    }
}

/// A histogram of durations: the classes that aren't empty, shortest first, each with its count.
///
/// A class has the durations whose two highest bits are the same: 0, 1, 2, 3, 4 to 5, 6 to 7, 8 to 11 ms and so on. So its middle is
/// at most a fifth off.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DurationHistogram(Vec<(u8, u32)>);

impl DurationHistogram {
    /// The duration, ms, that this percentage of all didn't exceed; `None` if there are none.
    pub fn percentile_ms(&self, percent: u64) -> Option<u64> {
        let all: u64 = self.0.iter().map(|(_, count)| u64::from(*count)).sum();
        let mut left = (all * percent).div_ceil(100);
        let (class, _) = self.0.iter().find(|(_, count)| {
            left = left.saturating_sub((*count).into());
            left == 0
        })?;
        let shift = (class / 2).saturating_sub(1);
        let width = 1_u64.checked_shl(shift.into())?;
        u64::from(class - 2 * shift).checked_mul(width)?.checked_add((width - 1) / 2)
    }

    pub(super) fn record(&mut self, ms: u64) {
        let shift = (ms / 2).max(1).ilog2();
        let class = u8::try_from(2 * u64::from(shift) + (ms >> shift)).expect("at most 127");
        self.add_to(class, 1);
    }

    fn add(&mut self, other: &Self) {
        other.0.iter().for_each(|(class, count)| self.add_to(*class, *count));
    }

    fn add_to(&mut self, class: u8, count: u32) {
        match self.0.binary_search_by_key(&class, |(class, _)| *class) {
            Ok(at) => self.0[at].1 = self.0[at].1.saturating_add(count),
            Err(at) => self.0.insert(at, (class, count)),
        }
    }
}
