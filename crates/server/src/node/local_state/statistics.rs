//! Counts what happens to jobs over time: the rates of a day, and the usage of 400 days.
//!
//! The counts come from the entries that the replica applies, by the time in each entry, and they are stored in its snapshots. So a
//! log that is applied again counts nothing twice, and a new server gets the counts with the queue (ADR 0011).

mod rows;
mod series;

use std::sync::Arc;

pub use rows::{DurationHistogram, JobRunTotals, JobThroughput};
use serde::{Deserialize, Serialize};
pub use series::{Series, TimeBucket, Window};
use state::{ShareName, Transition, WallMs};

use crate::node::common::codec;

/// The first version of the log whose snapshots have statistics. Usage is counted from the switch to this version on, because
/// only then all servers count the same entries.
const STATISTICS_LOG_VERSION: u32 = 5;
const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;
/// The series of rates: the length of a bucket in ms, and how many buckets are kept.
const RATES: [(u64, usize); 3] = [(5_000, 120), (MINUTE_MS, 60), (5 * MINUTE_MS, 288)];
/// The series of usage, like [`RATES`].
const USAGE: [(u64, usize); 2] = [(HOUR_MS, 48), (24 * HOUR_MS, 400)];
/// How many gaps are remembered.
const GAPS_MAX: usize = 100;

/// The attribute of jobs by which usage is counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum UsageDimension {
    /// The job's queue.
    Queue,
    /// The job's type.
    WorkType,
    /// The job's share. Jobs without a share have the empty name.
    Share,
}

impl UsageDimension {
    const ALL: [Self; 3] = [Self::Queue, Self::WorkType, Self::Share];

    fn value_in(self, transition: &Transition) -> &str {
        match self {
            Self::Queue => transition.queue.as_str(),
            Self::WorkType => transition.work_type.as_str(),
            Self::Share => {
                let share = transition.share.as_ref().map_or("", ShareName::as_str);
                &share[..share.floor_char_boundary(SHARE_BYTES_MAX)]
            }
        }
    }
}

/// The times that the statistics know nothing about.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimeCoverage {
    /// The time of the first entry that counted for the rates; `None` before it.
    pub rates_since: Option<WallMs>,
    /// The same for usage.
    pub usage_since: Option<WallMs>,
    /// The times between a backup and its restore, oldest first.
    pub gaps: Vec<(WallMs, WallMs)>,
}

/// A share is counted under this much of its name, because every bucket stores the name, bytes.
const SHARE_BYTES_MAX: usize = 256;

/// The rates and the usage. A clone shares all buckets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Statistics {
    coverage: TimeCoverage,
    rates: [Series<JobThroughput>; RATES.len()],
    /// By [`UsageDimension`].
    usage: [[Series<JobRunTotals>; USAGE.len()]; UsageDimension::ALL.len()],
}

/// A part of the statistics in a snapshot. New variants belong at the end.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum StatisticsRecord {
    Coverage(TimeCoverage),
    Rates { step_ms: u64, from: WallMs, bucket: Arc<TimeBucket<JobThroughput>> },
    Usage { key: UsageDimension, step_ms: u64, from: WallMs, bucket: Arc<TimeBucket<JobRunTotals>> },
}

impl Default for Statistics {
    fn default() -> Self {
        Self {
            coverage: TimeCoverage::default(),
            rates: RATES.map(Series::new),
            usage: UsageDimension::ALL.map(|_| USAGE.map(Series::new)),
        }
    }
}

impl Statistics {
    /// The times that these statistics know nothing about.
    pub fn coverage(&self) -> &TimeCoverage {
        &self.coverage
    }

    /// The rates by queue that reach back farthest with steps of `step_ms`; `None` if no buckets make up such steps.
    pub fn rates(&self, step_ms: u64) -> Option<&Series<JobThroughput>> {
        self.rates.iter().rfind(|series| step_ms.is_multiple_of(series.step_ms()))
    }

    /// Like [`Statistics::rates`], for usage.
    pub fn usage(&self, key: UsageDimension, step_ms: u64) -> Option<&Series<JobRunTotals>> {
        self.usage[key as usize].iter().rfind(|series| step_ms.is_multiple_of(series.step_ms()))
    }

    /// Counts an entry that was stamped with `at`, after which the log has this version. `waited_ms` says for each transition how
    /// long its job waited, if it is a claim.
    pub(super) fn count(
        &mut self,
        (at, version): (WallMs, u32),
        transitions: &[Transition],
        waited_ms: &[Option<u64>],
    ) {
        self.coverage.rates_since.get_or_insert(at);
        // Most entries are about one queue, so runs of transitions are added up first.
        let mut waited_ms = waited_ms.iter().copied();
        for run in transitions.chunk_by(|one, next| one.queue == next.queue) {
            let rates = JobThroughput::from_transitions(run.iter().zip(waited_ms.by_ref()));
            for series in &mut self.rates {
                series.add(at, run[0].queue.as_str(), &rates);
            }
        }
        if version < STATISTICS_LOG_VERSION {
            return;
        }
        self.coverage.usage_since.get_or_insert(at);
        let is_same = |one: &Transition, next: &Transition| {
            (&one.queue, &one.work_type, &one.share) == (&next.queue, &next.work_type, &next.share)
        };
        for run in transitions.chunk_by(is_same) {
            let usage = JobRunTotals::from_transitions(run);
            for (key, of_key) in UsageDimension::ALL.iter().zip(&mut self.usage) {
                for series in of_key {
                    series.add(at, key.value_in(&run[0]), &usage);
                }
            }
        }
    }

    /// Notes that the jobs of this time are unknown.
    pub(super) fn record_gap(&mut self, from: WallMs, to: WallMs) {
        let gaps = &mut self.coverage.gaps;
        gaps.push((from, to));
        gaps.drain(..gaps.len().saturating_sub(GAPS_MAX));
    }

    /// The parts for a snapshot.
    pub(super) fn parts(&self) -> impl Iterator<Item = StatisticsRecord> {
        let rates = self.rates.iter().flat_map(Series::stored);
        let rates =
            rates.map(|(step_ms, from, bucket)| StatisticsRecord::Rates { step_ms, from, bucket });
        let usage = UsageDimension::ALL.into_iter().zip(&self.usage).flat_map(|(key, of_key)| {
            let stored = of_key.iter().flat_map(Series::stored);
            stored.map(move |(step_ms, from, bucket)| StatisticsRecord::Usage {
                key,
                step_ms,
                from,
                bucket,
            })
        });
        [StatisticsRecord::Coverage(self.coverage.clone())].into_iter().chain(rates).chain(usage)
    }

    /// The size of these parts, bytes. Encodes them all.
    pub(super) fn snapshot_bytes(&self) -> u64 {
        self.parts().map(|part| 4 + codec::encode_bare(&part).len() as u64).sum()
    }

    /// Takes a part from a snapshot. Ignores buckets of a length that this build doesn't keep.
    pub(super) fn restore(&mut self, part: StatisticsRecord) {
        match part {
            StatisticsRecord::Coverage(coverage) => self.coverage = coverage,
            StatisticsRecord::Rates { step_ms, from, bucket } => {
                Series::restore(&mut self.rates, step_ms, from, bucket);
            }
            StatisticsRecord::Usage { key, step_ms, from, bucket } => {
                Series::restore(&mut self.usage[key as usize], step_ms, from, bucket);
            }
        }
    }
}

#[cfg(test)]
mod tests;
