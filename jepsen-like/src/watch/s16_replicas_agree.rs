//! S16: equal applied index means equal state on every replica.
//!
//! The state is identified by the hash chain over entries, results and changes. Chains that have diverged never
//! converge by themselves. So replicas that differed once and end up equal are unexplained (a response that wasn't
//! atomic, or a snapshot that repaired a replica): the verdict is then unknown, never valid.

use std::collections::BTreeMap;

use super::StatusSample;
use crate::{
    bounds::ms,
    checker::{CheckerResult, CheckerResultBuilder, Promise},
};

/// How many of the latest indexes are remembered.
const KEPT: usize = 200_000;

/// Checks S16.
#[derive(Debug, Default)]
pub(super) struct ReplicaAgreementChecker {
    /// By applied index: the first node that reached it, and its hash.
    seen: BTreeMap<u64, (String, String)>,
    /// The time and the description of the first difference.
    parted: Option<(u64, String)>,
    last: Vec<StatusSample>,
    finding: CheckerResultBuilder,
}

impl ReplicaAgreementChecker {
    pub(super) fn on_sample(&mut self, sample: &StatusSample) {
        let StatusSample { node, applied, hash, .. } = sample;
        if sample.is_final {
            self.last.push(sample.clone());
        }
        let Some((first, known)) = self.seen.get(applied) else {
            self.seen.insert(*applied, (node.clone(), hash.clone()));
            if self.seen.len() > KEPT {
                self.seen.pop_first();
            }
            return;
        };
        if known != hash {
            self.finding.counts.add("differences");
            self.parted.get_or_insert_with(|| {
                let t = ms(sample.t);
                (
                    sample.t,
                    format!("{first} and {node} differ at applied index {applied}, seen at {t} ms"),
                )
            });
        } else if first != node {
            self.finding.counts.add("equal states of two nodes");
        }
    }

    /// Forgets the differences since a rollback began, and the hashes of the history that it replaced.
    pub(super) fn excuse_since(&mut self, t: u64) {
        self.parted.take_if(|(seen_at, _)| *seen_at >= t);
        self.seen.clear();
    }

    pub(super) fn finish(mut self) -> CheckerResult {
        let parted = self.parted.map(|(_, description)| description);
        let Some(first) = self.last.first() else {
            let why = "no node was asked at the end".to_owned();
            return self.finding.close(Promise::S16, Some(parted.unwrap_or(why)));
        };
        let other = self
            .last
            .iter()
            .find(|last| (last.applied, &last.hash) != (first.applied, &first.hash));
        if let Some(other) = other {
            let place =
                |last: &StatusSample| format!("{} at {} {}", last.node, last.applied, last.hash);
            let parted = parted.map(|parted| format!("{parted}; ")).unwrap_or_default();
            let ends = format!("{parted}at the end {}, {}", place(first), place(other));
            self.finding.violate(&[], ends);
            return self.finding.close(Promise::S16, None);
        }
        let untested = match parted {
            Some(parted) => Some(format!("{parted}, and all are the same at the end")),
            None if self.last.len() < 2 => Some("there was one replica at the end".to_owned()),
            None => None,
        };
        self.finding.close(Promise::S16, untested)
    }
}

#[cfg(test)]
mod tests {
    use super::{super::record::tests::sample, *};
    use crate::checker::Verdict;

    fn judge(samples: &[(&str, u64, &str, bool)]) -> Verdict {
        let mut agree = ReplicaAgreementChecker::default();
        for (node, applied, hash, is_final) in samples {
            let hash = (*hash).to_owned();
            agree.on_sample(&StatusSample {
                applied: *applied,
                hash,
                is_final: *is_final,
                ..sample(node)
            });
        }
        agree.finish().verdict
    }

    #[test]
    fn the_same_index_with_the_same_hash_is_agreement() {
        let end = [("n1", 9, "b", true), ("n2", 9, "b", true)];
        let verdict = judge(&[&[("n1", 7, "a", false), ("n2", 7, "a", false)][..], &end].concat());
        assert_eq!(verdict, Verdict::Valid);
    }

    #[test]
    fn replicas_that_end_otherwise_than_each_other_are_a_violation() {
        for other in [("n2", 9, "c", true), ("n2", 8, "b", true)] {
            assert!(matches!(judge(&[("n1", 9, "b", true), other]), Verdict::Violated(_)));
        }
    }

    #[test]
    fn a_difference_that_is_gone_in_the_end_is_never_valid() {
        let samples = [
            ("n1", 7, "a", false),
            ("n2", 7, "x", false),
            ("n1", 9, "b", true),
            ("n2", 9, "b", true),
        ];
        let Verdict::Unknown { why } = judge(&samples) else { panic!("it is a riddle") };
        assert!(why.starts_with("n1 and n2 differ at applied index 7"), "{why}");
    }

    #[test]
    fn without_an_end_or_with_one_replica_nothing_is_proved() {
        assert!(matches!(judge(&[("n1", 7, "a", false)]), Verdict::Unknown { .. }));
        assert!(matches!(judge(&[("n1", 7, "a", true)]), Verdict::Unknown { .. }));
    }
}
