//! Counts the elections of a run. Only a candidate begins a new term, so every new term is an election, also without a
//! winner.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

/// The terms, leaders and voters that the nodes reported.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ElectionTracker {
    /// The greatest term, as the run began and now.
    first: u64,
    latest: u64,
    /// By term: its leader, and the reason for the change if a node reported it.
    leaders: BTreeMap<u64, (String, Option<String>)>,
    /// How many responses had no leader.
    pub(crate) leaderless: u64,
    /// Every set of voters that a node named.
    pub(crate) voters: BTreeSet<Vec<String>>,
}

impl ElectionTracker {
    /// A response of `GET /status`.
    pub(super) fn on_status(&mut self, status: &Value) {
        let Some(term) = status["term"].as_u64() else { return };
        self.latest = self.latest.max(term);
        match status["leader_id"].as_str() {
            Some(leader) => self.on_leader(term, leader, None),
            None => self.leaderless += 1,
        }
        let voters = status["voters"].as_array().into_iter().flatten();
        let mut voters: Vec<String> = voters.filter_map(Value::as_str).map(str::to_owned).collect();
        if !voters.is_empty() {
            voters.sort_unstable();
            self.voters.insert(voters);
        }
    }

    /// A response of `GET /election/status`, which has the changes between two polls, and their causes.
    pub(crate) fn on_changes(&mut self, election: &Value) {
        for change in election["changes"].as_array().into_iter().flatten() {
            let (term, leader) = (change["term"].as_u64(), change["leader_id"].as_str());
            if let (Some(term), Some(leader)) = (term, leader) {
                self.latest = self.latest.max(term);
                let cause = change["cause"].as_str().filter(|cause| *cause != "unknown");
                self.on_leader(term, leader, cause);
            }
        }
    }

    fn on_leader(&mut self, term: u64, leader: &str, cause: Option<&str>) {
        let (_, known) = self.leaders.entry(term).or_insert_with(|| (leader.to_owned(), None));
        *known = known.take().or_else(|| cause.map(str::to_owned));
    }

    /// Sets the current state as the start of the run.
    pub(super) fn begin(&mut self) {
        let voters = std::mem::take(&mut self.voters);
        *self = Self { first: self.latest, latest: self.latest, voters, ..Self::default() };
    }

    /// How many terms began since the start.
    pub(crate) const fn count(&self) -> u64 {
        self.latest - self.first
    }

    /// The leaders since the start, in words.
    pub(crate) fn summary(&self) -> String {
        let steps = self.leaders.range(self.first + 1..).map(|(term, (leader, cause))| {
            format!("term {term}: {leader} ({})", cause.as_deref().unwrap_or("unknown"))
        });
        steps.collect::<Vec<_>>().join(", ")
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn begun(term: u64) -> ElectionTracker {
        let mut elections = ElectionTracker::default();
        elections.on_status(&json!({"term": term, "leader_id": "n1", "voters": ["n2", "n1"]}));
        elections.begin();
        elections
    }

    #[test]
    fn a_term_without_a_winner_counts_and_a_change_between_two_polls_is_found() {
        let mut elections = begun(3);
        elections.on_status(&json!({"term": 3, "leader_id": "n1"}));
        assert_eq!((elections.count(), elections.summary().as_str()), (0, ""), "the first is none");
        elections.on_status(&json!({"term": 6, "leader_id": null}));
        elections.on_changes(&json!({"changes": [
            {"term": 5, "leader_id": "n2", "cause": "hang"},
            {"term": 4, "leader_id": "n3", "cause": "unknown"},
            {"term": 3, "leader_id": "n1", "cause": "start"},
        ]}));
        assert_eq!((elections.count(), elections.leaderless), (3, 1));
        assert_eq!(elections.summary(), "term 4: n3 (unknown), term 5: n2 (hang)");
    }

    #[test]
    fn every_set_of_voters_is_kept() {
        let mut elections = begun(1);
        for voters in [json!(["n1", "n2"]), json!([]), json!(["n1"])] {
            elections.on_status(&json!({"term": 1, "voters": voters}));
        }
        let sets: Vec<usize> = elections.voters.iter().map(Vec::len).collect();
        assert_eq!(sets, [1, 2]);
    }
}
