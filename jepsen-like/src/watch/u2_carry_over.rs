//! U2: work that began before an upgrade can be finished after it.
//!
//! The harness uses tokens from the older build, repeats calls that it acknowledged, and tests its limits. This covers
//! properties that no response shows.

use super::UpgradeCarryOverRecord;
use crate::checker::{CheckerResult, CheckerResultBuilder, Promise};

/// Checks U2.
#[derive(Debug, Default)]
pub(super) struct CarryOverChecker {
    finding: CheckerResultBuilder,
}

impl CarryOverChecker {
    pub(super) fn on_carry_over(
        &mut self,
        UpgradeCarryOverRecord { node, what, is_right, answer, .. }: &UpgradeCarryOverRecord,
    ) {
        self.finding.counts.add("tried");
        if !is_right {
            self.finding.violate(&[], format!("{what}: {node} answered {answer}"));
        }
    }

    /// `None` when nothing was tried.
    pub(super) fn finish(self) -> Option<CheckerResult> {
        let is_tried = self.finding.counts.get("tried") > 0;
        is_tried.then(|| self.finding.close(Promise::U2, None))
    }
}
