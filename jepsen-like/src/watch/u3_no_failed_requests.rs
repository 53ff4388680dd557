//! U3: no request fails while the nodes of a cluster are changed one after the other. One that is slow has not failed.
//!
//! A request has failed when no node took it or its outcome is unknown. If the run had any other fault, this promise
//! isn't judged.

use super::{Fault, is_change};
use crate::{
    checker::{CheckerResult, CheckerResultBuilder, Promise},
    classify::{is_unanswered, is_unavailable},
    history::Operation,
};

/// Checks U3.
#[derive(Debug, Default)]
pub(super) struct FailedRequestChecker {
    requests: u64,
    failed: u64,
    first: Option<Operation>,
}

impl FailedRequestChecker {
    pub(super) fn on_completion(&mut self, operation: &Operation) {
        self.requests += 1;
        let failure = operation.completion.err.as_ref();
        if is_unanswered(&operation.completion) || failure.is_some_and(is_unavailable) {
            self.failed += 1;
            self.first.get_or_insert_with(|| operation.clone());
        }
    }

    /// `None` when no node was changed, or when more went wrong.
    pub(super) fn finish(self, faults: &[Fault]) -> Option<CheckerResult> {
        if faults.is_empty() || !faults.iter().all(|fault| is_change(&fault.class)) {
            return None;
        }
        let mut finding = CheckerResultBuilder::default();
        finding.counts.set("failed", self.failed);
        finding.counts.set("requests", self.requests);
        finding.counts.set("changes of a node", faults.len() as u64);
        if let Some(Operation { invoke, completion }) = &self.first {
            let kind = completion.err.as_ref().map_or("unknown", |failure| &failure.kind);
            let sentence = format!("{} at {} failed: {kind}", invoke.f, invoke.node);
            finding.violate(&[invoke, completion], sentence);
        }
        let untested = (self.requests == 0).then(|| "no request was sent".to_owned());
        Some(finding.close(Promise::U3, untested))
    }
}
