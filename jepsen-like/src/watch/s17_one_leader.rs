//! S17: one leader per term; term, commit index and applied index never decrease.
//!
//! The term is durable: it must not decrease in a data directory, even across restarts. The commit and applied indexes
//! are durable as well, but a restarted node learns them a moment later, so they must not decrease within one process.

use std::collections::BTreeMap;

use super::StatusSample;
use crate::{
    bounds::ms,
    checker::{CheckerResult, CheckerResultBuilder, Promise},
};

/// Checks S17.
#[derive(Debug, Default)]
pub(super) struct SingleLeaderChecker {
    /// By term: its leader, and the node that reported it.
    leaders: BTreeMap<u64, (String, String)>,
    /// By node and data directory: its last sample.
    last: BTreeMap<(String, u32), StatusSample>,
    /// The time and the description of the first term with two leaders.
    conflict: Option<(u64, String)>,
    finding: CheckerResultBuilder,
}

impl SingleLeaderChecker {
    pub(super) fn is_violated(&self) -> bool {
        self.finding.is_violated() || self.conflict.is_some()
    }

    /// Forgets the leaders so far, and their conflicts since a rollback began: a rolled-back node votes twice in a term.
    pub(super) fn excuse_since(&mut self, t: u64) {
        self.conflict.take_if(|(seen_at, _)| *seen_at >= t);
        self.leaders.clear();
    }

    pub(super) fn on_sample(&mut self, sample: &StatusSample) {
        self.finding.counts.add("looks");
        self.judge_leader(sample);
        let place = (sample.node.clone(), sample.home);
        if let Some(last) = self.last.insert(place, sample.clone()) {
            let is_same_life = last.life == sample.life;
            let pairs = [
                ("term", last.term, sample.term, true),
                ("commit index", last.commit, sample.commit, is_same_life),
                ("applied index", last.applied, sample.applied, is_same_life),
            ];
            for (what, before, after, must_hold) in pairs {
                if must_hold && after < before {
                    let (node, t) = (&sample.node, ms(sample.t));
                    let sentence = format!(
                        "the {what} of {node} went back from {before} to {after} at {t} ms"
                    );
                    self.finding.violate(&[], sentence);
                }
            }
        }
    }

    fn judge_leader(&mut self, sample: &StatusSample) {
        let Some(leader) = &sample.leader else { return };
        let (first, witness) = self.leaders.entry(sample.term).or_insert_with(|| {
            self.finding.counts.add("terms with a leader");
            (leader.clone(), sample.node.clone())
        });
        if first != leader {
            let StatusSample { node, term, .. } = sample;
            let sentence =
                format!("{witness} says that {first} leads term {term}, {node} {leader}");
            self.conflict.get_or_insert((sample.t, sentence));
        }
    }

    pub(super) fn finish(mut self) -> CheckerResult {
        if let Some((_, sentence)) = self.conflict {
            self.finding.violate(&[], sentence);
        }
        let untested =
            self.leaders.is_empty().then(|| "no node reported itself as the leader".to_owned());
        self.finding.close(Promise::S17, untested)
    }
}

#[cfg(test)]
mod tests {
    use super::{super::record::tests::sample, *};
    use crate::checker::Verdict;

    fn is_violated(samples: &[StatusSample]) -> bool {
        let mut judge = SingleLeaderChecker::default();
        for sample in samples {
            judge.on_sample(sample);
        }
        matches!(judge.finish().verdict, Verdict::Violated(_))
    }

    fn led(node: &str, term: u64, leader: &str) -> StatusSample {
        StatusSample { term, leader: Some(leader.to_owned()), ..sample(node) }
    }

    #[test]
    fn two_leaders_of_one_term_are_a_violation() {
        assert!(!is_violated(&[led("n1", 3, "n1"), led("n2", 3, "n1"), led("n2", 4, "n2")]));
        assert!(is_violated(&[led("n1", 3, "n1"), led("n2", 3, "n2")]));
    }

    #[test]
    fn a_term_may_not_go_back_across_a_restart_and_may_in_another_directory() {
        let at = |life, home, term| StatusSample { home, life, term, ..sample("n1") };
        assert!(is_violated(&[at(1, 1, 5), at(1, 1, 4)]));
        assert!(is_violated(&[at(1, 1, 5), at(2, 1, 4)]));
        assert!(!is_violated(&[at(1, 1, 5), at(2, 2, 0)]));
    }

    #[test]
    fn an_index_may_go_back_across_a_restart_only() {
        let at = |life, commit, applied| StatusSample { life, commit, applied, ..sample("n1") };
        assert!(!is_violated(&[at(1, 9, 9), at(2, 7, 0)]));
        assert!(is_violated(&[at(1, 9, 9), at(1, 8, 9)]));
        assert!(is_violated(&[at(1, 9, 9), at(1, 9, 8)]));
    }
}
