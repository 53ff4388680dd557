//! S23: no node accepts an access token that was revoked.
//!
//! One token is revoked before the faults, and one after them. Then each node is asked with both.

use super::RevokedTokenRecord;
use crate::checker::{CheckerResult, CheckerResultBuilder, Promise};

/// Checks S23.
#[derive(Debug, Default)]
pub(super) struct RevokedTokenChecker {
    finding: CheckerResultBuilder,
}

impl RevokedTokenChecker {
    pub(super) fn on_revoked(&mut self, revoked: &RevokedTokenRecord) {
        let RevokedTokenRecord { node, token, is_refused, .. } = revoked;
        self.finding.counts.add("tried");
        if !is_refused {
            self.finding.violate(&[], format!("{node} accepts the revoked token {token}"));
        }
    }

    /// Nothing of a history without such tokens.
    pub(super) fn finish(self) -> Option<CheckerResult> {
        let is_shown = self.finding.counts.get("tried") > 0;
        is_shown.then(|| self.finding.close(Promise::S23, None))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::Verdict;

    #[test]
    fn a_node_that_accepts_a_revoked_token_is_named() {
        let judged = |is_refused| {
            let mut judge = RevokedTokenChecker::default();
            let (node, token) = ("n2".to_owned(), "late".to_owned());
            judge.on_revoked(&RevokedTokenRecord { t: 1, node, token, is_refused });
            judge.finish().unwrap().verdict
        };
        assert_eq!(judged(true), Verdict::Valid);
        assert!(matches!(judged(false), Verdict::Violated(it) if it.sentence.contains("n2")));
    }
}
