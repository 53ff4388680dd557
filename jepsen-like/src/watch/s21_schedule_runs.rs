//! S21: each run of a schedule has exactly one job, and no job is early.
//!
//! A schedule adds one job per second during the whole test. Then it is paused, and its jobs must cover every run time
//! without a gap, although leaders have died and the wall clocks of some nodes have jumped.

use super::ScheduleRecord;
use crate::checker::{CheckerResult, CheckerResultBuilder, Promise};

/// How far a leader's clock may be ahead, ms.
const AHEAD_MS: u64 = 1_500;
/// How late the last job may be after healing, ms.
const LATE_MS: u64 = 3_000;

/// Checks S21.
#[derive(Debug, Default)]
pub(super) struct ScheduleRunsChecker {
    finding: CheckerResultBuilder,
    is_shown: bool,
}

impl ScheduleRunsChecker {
    pub(super) fn on_times(&mut self, times: &ScheduleRecord) {
        let ScheduleRecord { schedule, period_ms, first_ms, until_ms, ahead_ms, jobs, .. } = times;
        self.is_shown = true;
        let (mut jobs, mut expected) = (jobs.clone(), *first_ms);
        jobs.sort_unstable();
        let mut violate = |sentence: String| self.finding.violate(&[], sentence);
        for at in &jobs {
            if *at < expected {
                violate(format!(
                    "{schedule} has a second job for {at}, or one for no time of its own"
                ));
                continue;
            }
            if *at > expected {
                violate(format!("{schedule} has no job for {expected}, and one for {at}"));
            }
            expected = at + period_ms;
        }
        if expected + LATE_MS < *until_ms {
            violate(format!("{schedule} has no job for {expected}, and it was {until_ms} by then"));
        }
        if *ahead_ms > AHEAD_MS {
            violate(format!("a job of {schedule} came {ahead_ms} ms before its time"));
        }
        for _ in &jobs {
            self.finding.counts.add("times");
        }
    }

    /// Nothing of a history without schedules.
    pub(super) fn finish(self) -> Option<CheckerResult> {
        self.is_shown.then(|| self.finding.close(Promise::S21, None))
    }
}
