//! Decides when to give up on the jobs that still wait at the end of a run.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

/// The jobs are stuck when no new one has come for this long.
const STUCK: Duration = Duration::from_secs(30);

/// Tracks whether a worker that drains a queue still gets new jobs.
pub(super) struct DrainProgress {
    seen: BTreeSet<String>,
    /// When the last new job came.
    served: Instant,
}

impl DrainProgress {
    pub(super) const fn new(now: Instant) -> Self {
        Self { seen: BTreeSet::new(), served: now }
    }

    /// Notes a job that the worker got. Only the first time counts: a broken server may hand it out for ever.
    pub(super) fn on_job(&mut self, id: String, now: Instant) {
        if self.seen.insert(id) {
            self.served = now;
        }
    }

    pub(super) fn are_stuck(&self, now: Instant) -> bool {
        now.duration_since(self.served) >= STUCK
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_job_extends_the_wait() {
        let begun = Instant::now();
        let at = |seconds| begun + Duration::from_secs(seconds);
        let mut leftovers = DrainProgress::new(begun);
        leftovers.on_job("a".to_owned(), at(20));
        leftovers.on_job("a".to_owned(), at(40));
        assert!(!leftovers.are_stuck(at(49)));
        assert!(leftovers.are_stuck(at(50)));
    }
}
