//! Measures for how much of a run a condition was observed at each node.

use std::{collections::BTreeMap, time::Duration};

/// The samples of every node, weighted by their duration: a sample that times out covers more of the run than a quick
/// one.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ConditionSamples(BTreeMap<String, NodeConditionSamples>);

/// The samples of one node, and those that showed the condition.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct NodeConditionSamples {
    looks: u64,
    hits: u64,
    looked: Duration,
    seen: Duration,
}

impl ConditionSamples {
    /// Adds a sample of a node that covers this much time, and whether it showed the expected state.
    pub(crate) fn on_sample(&mut self, node: &str, lasted: Duration, is_hit: bool) {
        let share = self.0.entry(node.to_owned()).or_default();
        share.looks += 1;
        share.looked += lasted;
        if is_hit {
            share.hits += 1;
            share.seen += lasted;
        }
    }

    /// How many samples of each node showed the state, in words.
    pub(crate) fn summary(&self) -> String {
        let told = self.0.iter();
        let told = told.map(|(node, NodeConditionSamples { looks, hits, .. })| {
            format!("{hits} of {looks} at {node}")
        });
        told.collect::<Vec<_>>().join(", ")
    }

    /// Whether each of these nodes showed the state more than once, and for at least half of the time. Returns `false`
    /// without nodes.
    pub(crate) fn covers(&self, nodes: &[String]) -> bool {
        let covers =
            |share: &NodeConditionSamples| share.hits > 1 && share.seen * 2 >= share.looked;
        !nodes.is_empty() && nodes.iter().all(|node| self.0.get(node).is_some_and(covers))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOON: Duration = Duration::from_millis(100);

    fn covers(looks: &[(Duration, bool)]) -> bool {
        let mut presence = ConditionSamples::default();
        for (lasted, is_hit) in looks {
            presence.on_sample("n1", *lasted, *is_hit);
        }
        assert!(!presence.covers(&["n1".to_owned(), "n2".to_owned()]), "nobody looked at n2");
        assert!(!presence.covers(&[]), "of nobody nothing is seen");
        presence.covers(&["n1".to_owned()])
    }

    #[test]
    fn half_of_the_time_is_enough_and_less_or_once_is_not() {
        let (hit, miss) = ((SOON, true), (SOON, false));
        assert!(!covers(&[hit]));
        assert!(covers(&[hit, hit, miss, miss]));
        assert!(!covers(&[hit, hit, miss, miss, miss]));
    }

    #[test]
    fn a_sample_that_times_out_outweighs_many_quick_ones() {
        assert!(!covers(&[vec![(SOON, true); 30], vec![(SOON * 28, false); 28]].concat()));
    }
}
