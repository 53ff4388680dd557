//! S22: smaller jobs don't delay a larger one for longer than its queue allows, and no worker holds a job beyond its
//! `run_max_ms`.
//!
//! During the whole run one worker always holds a job, while a job that needs its whole capacity waits. Another worker
//! extends its lease as often as it can. Only the time in which the cluster responded counts.

use super::TimeLimitRecord;
use crate::checker::{CheckerResult, CheckerResultBuilder, Promise};

/// An allowance for new leaders, ms, whose clock continues from the last entry.
const ALLOWANCE_MS: u64 = 4_000;

/// Checks S22.
#[derive(Debug, Default)]
pub(super) struct TimeLimitChecker {
    finding: CheckerResultBuilder,
    is_shown: bool,
}

impl TimeLimitChecker {
    pub(super) fn on_waits(&mut self, waits: &TimeLimitRecord) {
        let TimeLimitRecord { reserve_after_ms, passed_ms, run_max_ms, held_ms, .. } = waits;
        self.is_shown = true;
        for ms in passed_ms {
            self.finding.counts.add("waited for room");
            if *ms > reserve_after_ms + ALLOWANCE_MS {
                let sentence = format!(
                    "smaller jobs went before one that waited for room for {ms} ms, and a worker was \
                     to be kept free after {reserve_after_ms} ms"
                );
                self.finding.violate(&[], sentence);
            }
        }
        for ms in held_ms {
            self.finding.counts.add("held for as long as may be");
            if *ms > run_max_ms + ALLOWANCE_MS {
                let sentence =
                    format!("a job was held for {ms} ms, with a limit of {run_max_ms} ms");
                self.finding.violate(&[], sentence);
            }
        }
    }

    /// Nothing of a history without such a worker.
    pub(super) fn finish(self) -> Option<CheckerResult> {
        let is_tested = self.finding.counts.get("waited for room") > 0;
        let untested = (!is_tested).then(|| "no job had to wait for room".to_owned());
        self.is_shown.then(|| self.finding.close(Promise::S22, untested))
    }
}
