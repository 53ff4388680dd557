//! Exponential backoff after local failures: the worker pauses, and then tries a single job before it uses all slots.

use std::time::Duration;

use tokio::time::Instant;

/// The first pause. Each further pause is twice as long.
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// The longest pause.
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// After this many local failures in a row, they count as permanent: 1 + 2 + 4 + 8 + 16 + 30 s have passed.
const PERMANENT_AFTER: u32 = 7;
/// A command that has run for this long counts as working.
const PROVEN_AFTER: Duration = Duration::from_secs(2);

/// The local failures of a worker since a command last worked. Pure: time is an argument.
#[derive(Debug, Default)]
pub(super) struct LocalFailureBackoff {
    in_row: u32,
    /// The time of the last counted failure. The failures of commands that began earlier say nothing new.
    counted_at: Option<Instant>,
    /// The start of the job that tests whether commands work again.
    trial: Option<Instant>,
    /// How long a job may take to begin its work, such as the time to connect. Until then, it proves nothing.
    warm_up: Duration,
}

impl LocalFailureBackoff {
    pub(super) fn new(warm_up: Duration) -> Self {
        Self { warm_up, ..Self::default() }
    }

    /// The number of jobs that may be claimed when `free` slots are free.
    pub(super) fn free_slots(&self, free: usize) -> usize {
        match (self.in_row, self.trial) {
            (0, _) => free,
            (_, None) => free.min(1),
            (_, Some(_)) => 0,
        }
    }

    /// Notes that a job has begun.
    pub(super) fn begin(&mut self, now: Instant) {
        if self.in_row > 0 {
            self.trial = Some(now);
        }
    }

    /// The time at which the job on trial counts as working.
    pub(super) fn proven_at(&self) -> Option<Instant> {
        self.trial.map(|began| began + self.warm_up + PROVEN_AFTER)
    }

    /// Notes that a command has worked, which resets the backoff.
    pub(super) fn end(&mut self) {
        *self = Self::new(self.warm_up);
    }

    /// Notes that the job on trial has ended without showing whether commands work.
    pub(super) fn forget_trial(&mut self) {
        self.trial = None;
    }

    /// Counts a local failure: the machine kept a command that began at `began` from working. Returns how long to claim
    /// nothing; `None` if an earlier failure already covers it.
    pub(super) fn count(&mut self, began: Instant, now: Instant) -> Option<Duration> {
        if self.counted_at.is_some_and(|at| began < at) {
            return None;
        }
        self.trial = None;
        self.counted_at = Some(now);
        let pause = PAUSE_MIN * 2_u32.saturating_pow(self.in_row);
        self.in_row += 1;
        Some(pause.min(PAUSE_MAX))
    }

    /// Whether the failures count as permanent.
    pub(super) fn is_permanent(&self) -> bool {
        self.in_row >= PERMANENT_AFTER
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_and_one_job_at_a_time_is_tried_until_one_works() {
        let (mut backoff, mut now) = (LocalFailureBackoff::default(), Instant::now());
        assert_eq!(backoff.free_slots(10), 10);
        let mut pauses = vec![];
        while !backoff.is_permanent() {
            let began = now;
            backoff.begin(began);
            now += Duration::from_millis(1);
            pauses.push(backoff.count(began, now).unwrap().as_secs());
            assert_eq!(backoff.count(began, now), None, "one of the same claim");
            assert_eq!(backoff.free_slots(10), 1);
        }
        assert_eq!(pauses, [1, 2, 4, 8, 16, 30, 30]);
        backoff.begin(now);
        assert_eq!(backoff.free_slots(10), 0);
        assert_eq!(backoff.proven_at(), Some(now + PROVEN_AFTER));
        backoff.end();
        assert_eq!((backoff.free_slots(10), backoff.is_permanent()), (10, false));
    }
}
