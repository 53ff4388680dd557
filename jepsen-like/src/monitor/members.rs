//! Counts changes in the nodes' views of the members, from `GET /peers`.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

/// A member as a node sees it: its state, its incarnation, and the time of its last change.
type MemberView = (String, u64, u64);

/// The views of all nodes, and how they changed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct MembershipTracker {
    /// By observing node and observed member.
    views: BTreeMap<(String, String), MemberView>,
    count: u64,
    /// By kind of change, such as `w1: alive → down`: how often it was seen.
    tally: BTreeMap<String, u64>,
}

impl MembershipTracker {
    /// A response of `GET /peers`, and whether each of `all` is alive in it.
    pub(crate) fn on_peers(&mut self, node: &str, response: &Value, all: &[String]) -> bool {
        let Some(peers) = response["peers"].as_array() else { return false };
        let mut seen = BTreeSet::new();
        for peer in peers {
            let Some(member) = peer["node_id"].as_str() else { continue };
            let state = peer["state"].as_str().unwrap_or("unknown").to_owned();
            let number = |field: &str| peer[field].as_u64().unwrap_or(0);
            let view = (state, number("incarnation"), number("since_at_ms"));
            seen.insert(member.to_owned());
            let known = self.views.insert((node.to_owned(), member.to_owned()), view.clone());
            if known.as_ref() != Some(&view) {
                let before = known.map_or("nothing".to_owned(), |known| known.0);
                self.note(member, &before, &view.0);
            }
        }
        let gone: Vec<_> = self
            .views
            .keys()
            .filter(|(seer, member)| seer == node && !seen.contains(member))
            .cloned()
            .collect();
        for key in gone {
            let before = self.views.remove(&key).map_or_else(String::new, |view| view.0);
            self.note(&key.1, &before, "nothing");
        }
        let is_alive = |member: &String| {
            let view = self.views.get(&(node.to_owned(), member.clone()));
            view.is_some_and(|(state, ..)| state == "alive")
        };
        all.iter().all(is_alive)
    }

    fn note(&mut self, member: &str, before: &str, after: &str) {
        self.count += 1;
        *self.tally.entry(format!("{member}: {before} → {after}")).or_default() += 1;
    }

    /// Sets the current state as the start of the run.
    pub(crate) fn begin(&mut self) {
        *self = Self { views: std::mem::take(&mut self.views), ..Self::default() };
    }

    /// How many changes there were since the start. A change that was undone between two polls counts too, because the
    /// member's state has a new start time.
    pub(crate) const fn count(&self) -> u64 {
        self.count
    }

    /// The changes by member, the most frequent first.
    pub(crate) fn summary(&self) -> String {
        let mut tally: Vec<_> = self.tally.iter().collect();
        tally.sort_by_key(|(_, count)| std::cmp::Reverse(**count));
        let told = tally.iter().take(6).map(|(change, count)| format!("{count} × {change}"));
        let mut summary = told.collect::<Vec<_>>().join(", ");
        if tally.len() > 6 {
            summary.push_str(", …");
        }
        summary
    }

    /// All members that any node sees.
    pub(crate) fn names(&self) -> BTreeSet<&str> {
        self.views.keys().map(|(_, member)| member.as_str()).collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// What n1 says of these members.
    fn on_peers(members: &mut MembershipTracker, peers: &[(&str, &str, u64)]) -> bool {
        let peers: Vec<_> = peers
            .iter()
            .map(|(name, state, since)| {
                json!({"node_id": name, "state": state, "incarnation": 1, "since_at_ms": since})
            })
            .collect();
        members.on_peers("n1", &json!({"peers": peers}), &["n1", "n2"].map(str::to_owned))
    }

    fn begun() -> MembershipTracker {
        let mut members = MembershipTracker::default();
        on_peers(&mut members, &[("n1", "alive", 1), ("n2", "alive", 1)]);
        members.begin();
        members
    }

    #[test]
    fn a_change_that_was_undone_between_two_polls_counts() {
        let mut members = begun();
        on_peers(&mut members, &[("n1", "alive", 1), ("n2", "alive", 1)]);
        assert_eq!((members.count(), members.summary().as_str()), (0, ""));
        on_peers(&mut members, &[("n1", "alive", 1), ("n2", "alive", 9)]);
        assert_eq!(members.summary(), "1 × n2: alive → alive");
    }

    #[test]
    fn strangers_and_those_who_vanish_are_changes() {
        let mut members = begun();
        on_peers(&mut members, &[("n1", "alive", 1), ("x", "down", 3)]);
        assert_eq!(members.summary(), "1 × n2: alive → nothing, 1 × x: nothing → down");
        assert!(members.names().contains("x"));
    }

    #[test]
    fn a_view_is_whole_when_all_are_alive_in_it() {
        let mut members = begun();
        let (one, other) = (("n1", "alive", 1), ("n2", "alive", 1));
        assert!(on_peers(&mut members, &[one, other, ("w1", "down", 1)]));
        assert!(!on_peers(&mut members, &[one, ("n2", "suspect", 1)]));
        assert!(!on_peers(&mut members, &[one]));
        let known = members.count();
        assert!(!members.on_peers("n1", &Value::Null, &[]), "what was seen before is old");
        assert_eq!(members.count(), known);
    }
}
