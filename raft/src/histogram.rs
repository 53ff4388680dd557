//! Counts durations in a few buckets, for monitoring.

use std::{
    array,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

/// The number of buckets with an upper bound. One more counts all longer durations.
const BOUNDS: usize = 10;

/// A histogram of durations. Any thread may add to it.
#[derive(Debug)]
pub struct Histogram {
    bounds_ms: [u64; BOUNDS],
    counts: [AtomicU64; BOUNDS + 1],
    sum_us: AtomicU64,
}

impl Histogram {
    /// An empty histogram. `bounds_ms` has the greatest duration of each bucket, in ascending order.
    pub fn new(bounds_ms: [u64; BOUNDS]) -> Self {
        Self { bounds_ms, counts: array::from_fn(|_| AtomicU64::new(0)), sum_us: AtomicU64::new(0) }
    }

    /// Records a duration.
    pub fn record(&self, took: Duration) {
        let is_in = |bound_ms: &u64| took <= Duration::from_millis(*bound_ms);
        let index = self.bounds_ms.iter().position(is_in).unwrap_or(BOUNDS);
        self.counts[index].fetch_add(1, Ordering::Relaxed);
        let took_us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        self.sum_us.fetch_add(took_us, Ordering::Relaxed);
    }

    /// A snapshot of the counts so far.
    pub fn timings(&self) -> HistogramSnapshot {
        HistogramSnapshot {
            bounds_ms: self.bounds_ms,
            counts: array::from_fn(|index| self.counts[index].load(Ordering::Relaxed)),
            sum: Duration::from_micros(self.sum_us.load(Ordering::Relaxed)),
        }
    }
}

/// The counts of a [`Histogram`] at one moment.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HistogramSnapshot {
    /// The greatest duration of each bucket but the last, ms.
    pub bounds_ms: [u64; BOUNDS],
    /// The number of durations in each bucket.
    pub counts: [u64; BOUNDS + 1],
    /// The sum of all durations.
    pub sum: Duration,
}

impl HistogramSnapshot {
    /// The number of durations.
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// The durations that were counted after `earlier`, which is from the same [`Histogram`].
    #[must_use]
    pub fn since(&self, earlier: &Self) -> Self {
        Self {
            bounds_ms: self.bounds_ms,
            counts: array::from_fn(|bucket| {
                self.counts[bucket].saturating_sub(earlier.counts[bucket])
            }),
            sum: self.sum.saturating_sub(earlier.sum),
        }
    }

    /// How many durations were certainly longer than `ms`, one of the bounds.
    pub fn above(&self, ms: u64) -> u64 {
        let buckets = self.counts.iter().enumerate();
        let longer = buckets.filter(|(index, _)| *index > 0 && self.bounds_ms[index - 1] >= ms);
        longer.map(|(_, count)| count).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_duration_is_in_the_first_bucket_that_is_long_enough() {
        let timer = Histogram::new([1, 2, 3, 4, 5, 6, 7, 8, 9, 100]);
        for ms in [0, 1, 2, 100, 101, 5_000] {
            timer.record(Duration::from_millis(ms));
        }
        let timings = timer.timings();
        assert_eq!(timings.counts, [2, 1, 0, 0, 0, 0, 0, 0, 0, 1, 2]);
        assert_eq!((timings.count(), timings.sum), (6, Duration::from_millis(5_204)));
        assert_eq!([timings.above(1), timings.above(9), timings.above(100)], [4, 3, 2]);
        timer.record(Duration::from_millis(200));
        assert_eq!(timer.timings().since(&timings).sum, Duration::from_millis(200));
    }
}
