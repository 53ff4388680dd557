//! Limits the rate of a client's operations.

use std::time::{Duration, Instant};

use jepsen_like::random::SeededRng;

/// Time without responses beyond this isn't made up for.
const BEHIND_MAX: Duration = Duration::from_secs(5);

/// Schedules operations at a fixed average rate, and catches up after slow ones.
#[derive(Debug)]
pub(super) struct RateLimiter {
    period: Duration,
    due: Instant,
    /// How many operations were made since the last was due.
    made: u32,
}

impl RateLimiter {
    /// One operation every `period` on average.
    pub(super) const fn new(period: Duration, now: Instant) -> Self {
        Self { period, due: now, made: 0 }
    }

    /// Counts an operation.
    pub(super) const fn count(&mut self) {
        self.made += 1;
    }

    /// When the next is due: for each that was made, between none and two periods after the last.
    pub(super) fn due(&mut self, now: Instant, random: &mut SeededRng) -> Instant {
        let hundredths = u32::try_from(random.below(201)).expect("small");
        let earned = self.period * self.made.max(1) * hundredths / 100;
        self.made = 0;
        self.due = (self.due + earned).max(now.checked_sub(BEHIND_MAX).unwrap_or(now));
        self.due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many calls of a client that takes so long for each are made in this time.
    fn count(limiter: &mut RateLimiter, mut now: Instant, lasts: Duration, takes: Duration) -> u32 {
        let (mut random, end, mut count) = (SeededRng::of(1), now + lasts, 0);
        while now < end {
            now = now.max(limiter.due(now, &mut random)) + takes;
            limiter.count();
            count += 1;
        }
        count
    }

    #[test]
    fn the_rate_holds_however_long_a_call_takes() {
        for takes in [1, 8] {
            let now = Instant::now();
            let mut limiter = RateLimiter::new(Duration::from_millis(10), now);
            let takes = Duration::from_millis(takes);
            let count = count(&mut limiter, now, Duration::from_secs(10), takes);
            assert!((900..1_100).contains(&count), "{count} calls of {takes:?}");
        }
    }

    #[test]
    fn of_a_long_silence_only_the_last_seconds_are_made_up_for() {
        let begun = Instant::now();
        let mut limiter = RateLimiter::new(Duration::from_millis(100), begun);
        let now = begun + Duration::from_mins(1);
        let at_once = count(&mut limiter, now, Duration::from_millis(1), Duration::from_micros(1));
        assert!((40..70).contains(&at_once), "{at_once}");
    }
}
