//! Collects latencies and failures.

use std::{collections::BTreeMap, time::Duration};

use hdrhistogram::Histogram;

/// The longest latency that is recorded exactly. Longer latencies count as this.
const LONGEST: Duration = Duration::from_mins(10);

/// Everything that callers measured.
#[derive(Debug)]
pub(super) struct Measurements {
    pub(super) adds: Histogram<u64>,
    /// The time from when a job was due to be added until a consumer had it.
    pub(super) deliveries: Histogram<u64>,
    pub(super) completes: Histogram<u64>,
    /// The number of requests that were refused or got no response, by the error's code or text.
    pub(super) failures: BTreeMap<String, u64>,
}

/// A distribution of latencies, µs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Latencies {
    /// The number of latencies.
    pub count: u64,
    /// Half of the latencies are at most this.
    pub p50: u64,
    /// 99 of 100 latencies are at most this.
    pub p99: u64,
    /// 999 of 1000 latencies are at most this.
    pub p999: u64,
    /// The longest latency.
    pub max: u64,
}

impl Measurements {
    pub(super) fn new() -> Self {
        // Three significant digits: percentiles are accurate to a thousandth.
        let empty = || {
            let longest = micros(LONGEST);
            Histogram::new_with_bounds(1, longest, 3).expect("its bounds are in order")
        };
        let failures = BTreeMap::new();
        Self { adds: empty(), deliveries: empty(), completes: empty(), failures }
    }

    pub(super) fn fail(&mut self, why: String) {
        *self.failures.entry(why).or_default() += 1;
    }
}

/// Records a latency.
pub(super) fn note(histogram: &mut Histogram<u64>, latency: Duration) {
    histogram.saturating_record(micros(latency));
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

impl Latencies {
    /// `None` if no latency was recorded.
    pub(super) fn from_histogram(histogram: &Histogram<u64>) -> Option<Self> {
        let at = |quantile| histogram.value_at_quantile(quantile);
        (!histogram.is_empty()).then(|| Self {
            count: histogram.len(),
            p50: at(0.5),
            p99: at(0.99),
            p999: at(0.999),
            max: histogram.max(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_of_all_that_was_noted() {
        let mut measurements = Measurements::new();
        assert_eq!(Latencies::from_histogram(&measurements.adds), None);
        for ms in 1..=1000 {
            note(&mut measurements.adds, Duration::from_millis(ms));
        }
        let found = Latencies::from_histogram(&measurements.adds).unwrap();
        let near = |value: u64, ms: u64| value.abs_diff(ms * 1000) <= ms;
        assert!(near(found.p50, 500) && near(found.p99, 990) && near(found.p999, 999), "{found:?}");
        assert!(found.count == 1000 && near(found.max, 1000), "{found:?}");
        note(&mut measurements.adds, Duration::from_secs(10_000));
        assert!(Latencies::from_histogram(&measurements.adds).unwrap().max >= 599_000_000);
    }
}
