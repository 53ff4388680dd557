//! L4: while a leader is replaced, the clients of the other nodes see slow requests and no errors.
//!
//! Only single faults that left a majority are judged. Otherwise an earlier fault may be the cause.

use super::Fault;
use crate::{
    checker::{CheckerResult, CheckerResultBuilder, Promise},
    classify::is_unanswered,
    history::{Operation, OperationError},
};

/// How long the effects of a fault may last after healing, ns.
const AFTERMATH: u64 = 1_000_000_000;

/// Checks L4. It collects the requests that no node served.
#[derive(Debug, Default)]
pub(super) struct FailoverErrorChecker {
    errors: Vec<Operation>,
}

impl FailoverErrorChecker {
    pub(super) fn on_completion(&mut self, operation: &Operation) {
        let failure = operation.completion.err.as_ref();
        if is_unanswered(&operation.completion) || failure.is_some_and(is_unserved) {
            self.errors.push(operation.clone());
        }
    }

    /// `None` if no leader was lost alone.
    pub(super) fn finish(self, faults: &[Fault]) -> Option<CheckerResult> {
        let alone: Vec<&Fault> = faults
            .iter()
            .filter(|fault| fault.loses_leader() && fault.in_force && fault.has_majority)
            .filter(|fault| is_alone(fault, faults))
            .collect();
        if alone.is_empty() {
            return None;
        }
        let mut finding = CheckerResultBuilder::default();
        finding.counts.set("leaders lost alone", alone.len() as u64);
        for fault in alone {
            for Operation { invoke, completion } in &self.errors {
                let is_during = invoke.t < fault.healed && completion.t > fault.t;
                if is_during && !fault.nodes.contains(&invoke.node) {
                    let (class, node) = (&fault.class, &invoke.node);
                    let sentence =
                        format!("a request of {node} failed through a {class} of another");
                    finding.violate(&[invoke, completion], sentence);
                }
            }
        }
        Some(finding.close(Promise::L4, None))
    }
}

/// Whether no node could respond. A refusal by the queue's rules is a response, and a node that refuses connections is
/// down.
fn is_unserved(failure: &OperationError) -> bool {
    matches!(failure.kind.as_str(), "no_leader" | "not_ready")
}

fn is_alone(fault: &Fault, faults: &[Fault]) -> bool {
    let is_felt = |other: &&Fault| other.t < fault.healed && other.healed + AFTERMATH > fault.t;
    faults.iter().filter(is_felt).count() == 1
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;

    use super::{super::gaps::tests::fault, *};
    use crate::checker::Verdict;

    /// A request of `node` that nobody knows the outcome of.
    fn lost(node: &str, from_ms: u64, until_ms: u64) -> Operation {
        let event = |ms: u64, kind: &str| {
            let event = json!(
                {"i": ms, "t": ms * 1_000_000, "proc": 1, "node": node, "type": kind, "f": "add"}
            );
            Arc::new(serde_json::from_value(event).unwrap())
        };
        Operation { invoke: event(from_ms, "invoke"), completion: event(until_ms, "info") }
    }

    fn verdict(lost: &Operation, faults: &[Fault]) -> Option<bool> {
        let mut judge = FailoverErrorChecker::default();
        judge.on_completion(lost);
        judge.finish(faults).map(|finding| finding.verdict == Verdict::Valid)
    }

    #[test]
    fn an_error_counts_at_the_others_while_a_leader_is_lost_alone() {
        let kill = [fault(1_000, 2_000, 2_100)];
        assert_eq!(verdict(&lost("n2", 900, 1_100), &kill), Some(false));
        assert_eq!(verdict(&lost("n1", 900, 1_100), &kill), Some(true), "it was hit");
        assert_eq!(verdict(&lost("n2", 2_200, 2_300), &kill), Some(true), "it is over");
        let [kill] = kill;
        let last = [Fault { has_majority: false, ..kill.clone() }];
        assert_eq!(verdict(&lost("n2", 900, 1_100), &last), None, "nobody could replace it");
        let before = Fault { hits_leader: false, ..fault(100, 200, 300) };
        let two = [before, kill];
        assert_eq!(verdict(&lost("n2", 900, 1_100), &two), None, "it was not alone");
    }

    #[test]
    fn the_next_claim_of_a_refused_completion_is_no_error() {
        let kill = [fault(1_000, 2_000, 2_100)];
        for (code, is_valid) in [
            ("stale_token", true),
            ("not_found", true),
            ("no_leader", false),
            ("outcome_unknown", false),
            ("timeout", false),
        ] {
            let mut claim = lost("n2", 900, 1_100);
            Arc::make_mut(&mut claim.completion).err =
                Some(OperationError { kind: code.into(), sent: true });
            assert_eq!(verdict(&claim, &kill), Some(is_valid), "{code}");
        }
    }
}
