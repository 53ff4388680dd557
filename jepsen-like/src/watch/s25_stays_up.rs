//! S25: no accepted request stops a server or keeps it from starting. A cluster that is short of disk or memory goes on
//! with calls that free them, and takes jobs again when there is free space.
//!
//! The harness records no end of a process that one of its faults justifies, so each recorded end is a violation.

use super::{ExitRecord, StaysUpExpectation, StaysUpRecord};
use crate::checker::{CheckerResult, CheckerResultBuilder, Promise};

/// Checks S25.
#[derive(Debug, Default)]
pub(super) struct StaysUpChecker {
    finding: CheckerResultBuilder,
    is_shown: bool,
}

impl StaysUpChecker {
    pub(super) fn is_violated(&self) -> bool {
        self.finding.is_violated()
    }

    pub(super) fn on_end(&mut self, ExitRecord { node, how, .. }: &ExitRecord) {
        self.finding.counts.add("stops");
        self.finding.violate(&[], format!("{node} stopped, and no fault justifies it: {how}"));
    }

    pub(super) fn on_expected(&mut self, StaysUpRecord { what, failure, .. }: StaysUpRecord) {
        self.is_shown = true;
        match failure {
            Some(failure) => self.finding.violate(&[], failure),
            None => self.finding.counts.add(match what {
                StaysUpExpectation::Serves => "steps",
                StaysUpExpectation::Starts => "restarts of all",
                StaysUpExpectation::Passes => "calls that must pass",
                StaysUpExpectation::TakesJobs => "adds after a purge",
                StaysUpExpectation::KeepsJobs => "reads of all jobs",
            }),
        }
    }

    /// Returns `None` for a history that doesn't check this promise.
    pub(super) fn finish(self) -> Option<CheckerResult> {
        let is_untested = self.finding.counts.get("adds after a purge") == 0;
        let untested = is_untested.then(|| "no add followed a purge".to_owned());
        self.is_shown.then(|| self.finding.close(Promise::S25, untested))
    }
}
