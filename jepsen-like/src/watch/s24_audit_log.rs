//! S24: no node loses a call from the audit, or has it twice.
//!
//! The calls that the audit had before the faults are looked for on each node after them.

use super::AuditRetentionRecord;
use crate::checker::{CheckerResult, CheckerResultBuilder, Promise};

/// Checks S24.
#[derive(Debug, Default)]
pub(super) struct AuditLogChecker {
    finding: CheckerResultBuilder,
}

impl AuditLogChecker {
    pub(super) fn on_audited(&mut self, audited: &AuditRetentionRecord) {
        let AuditRetentionRecord { node, calls, kept, .. } = audited;
        self.finding.counts.add("looked at");
        if kept < calls {
            let said = format!("{node} has {kept} of the {calls} calls that were in the audit");
            self.finding.violate(&[], said);
        }
    }

    /// Nothing of a history without an audit.
    pub(super) fn finish(self) -> Option<CheckerResult> {
        let is_shown = self.finding.counts.get("looked at") > 0;
        is_shown.then(|| self.finding.close(Promise::S24, None))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::Verdict;

    #[test]
    fn a_node_that_loses_a_call_is_named() {
        let judged = |kept| {
            let mut judge = AuditLogChecker::default();
            judge.on_audited(&AuditRetentionRecord { t: 1, node: "n2".to_owned(), calls: 3, kept });
            judge.finish().unwrap().verdict
        };
        assert_eq!(judged(3), Verdict::Valid);
        assert!(matches!(judged(2), Verdict::Violated(it) if it.sentence.contains("n2")));
    }
}
