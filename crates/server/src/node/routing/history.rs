//! The history of leaders, as this node saw it: the last changes, how long each took, and why.

use std::collections::{BTreeMap, VecDeque};

use raft::Peer;

use crate::node::peers::LeaderChangeCause;

/// The most changes to remember.
const CHANGES_MAX: usize = 32;
/// A leader that still leads this long after it announced a hand-over found no successor, ms. A transfer
/// takes 2 s at most.
const RESIGNATION_MS: u64 = 5_000;

/// A change of leader as a node saw it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaderChange {
    /// The new term.
    pub term: u64,
    /// The new leader's label.
    pub leader: String,
    /// The time at which the change was seen, by this node's wall clock.
    pub at_ms: u64,
    /// The time from the last sign of the former leader to the first sign of the new leader, as this node
    /// saw them, ms.
    pub gap_ms: u64,
    /// The cause of the change.
    pub cause: LeaderChangeCause,
}

/// The history of leaders, as this node saw it.
#[derive(Debug, Default)]
pub(super) struct LeaderHistory {
    /// The last leader seen and its term; kept while there is none.
    last: Option<(u64, Peer)>,
    /// The time since which this node knows of no leader, by its monotonic clock, ms.
    missing_since_ms: Option<u64>,
    /// The term whose leader announced a hand-over, and the time of the announcement, by this node's
    /// monotonic clock, ms. `None` again after the leader failed to hand over, as far as this node knows.
    resigned: Option<(u64, u64)>,
    /// The last changes, the newest first.
    changes: VecDeque<LeaderChange>,
    /// The number of changes, by their cause. A change counts once its cause is settled.
    counts: BTreeMap<&'static str, u64>,
    /// Changes whose cause was settled since they were last taken.
    settled: Vec<LeaderChange>,
}

/// A leader, as it is seen now.
pub(super) struct ObservedLeader<'a> {
    pub(super) term: u64,
    pub(super) leader: &'a Peer,
    /// How long ago the former leader was last heard from, ms, if that is known.
    pub(super) silent_ms: Option<u64>,
    pub(super) now_ms: u64,
    pub(super) wall_ms: u64,
}

impl LeaderHistory {
    /// Notes that there is no leader now.
    pub(super) fn record_no_leader(&mut self, now_ms: u64) {
        self.missing_since_ms.get_or_insert(now_ms);
    }

    /// Notes that the leader of `term` is about to hand over.
    pub(super) fn resign(&mut self, term: u64, now_ms: u64) {
        self.resigned = Some((term, now_ms));
    }

    /// Notes that the leader of `term` has failed to hand over, and still leads.
    pub(super) fn cancel_transfer(&mut self, term: u64) {
        self.resigned = self.resigned.filter(|(resigned, _)| *resigned != term);
    }

    /// The last leader, unless it is this leader in this term.
    pub(super) fn before(&self, term: u64, leader: &Peer) -> Option<&Peer> {
        let (last, peer) = self.last.as_ref()?;
        (*last != term || peer.id != leader.id).then_some(peer)
    }

    /// Notes the current leader. Returns the former leader if the change still needs a cause.
    pub(super) fn record_leader(&mut self, seen: &ObservedLeader<'_>) -> Option<Peer> {
        let ObservedLeader { term, leader, silent_ms, now_ms, wall_ms } = *seen;
        let missing_since_ms = self.missing_since_ms.take();
        if self.last.is_some() && self.before(term, leader).is_none() {
            return None;
        }
        let before = self.last.replace((term, leader.clone()));
        let has_resigned = |led: u64| {
            self.resigned.is_some_and(|(term, at_ms)| {
                term == led && now_ms.saturating_sub(at_ms) <= RESIGNATION_MS
            })
        };
        let cause = match &before {
            None => LeaderChangeCause::Start,
            Some((term, _)) if has_resigned(*term) => LeaderChangeCause::Transfer,
            Some(_) => LeaderChangeCause::Unknown,
        };
        let missing_ms = missing_since_ms.map_or(0, |since_ms| now_ms.saturating_sub(since_ms));
        let gap_ms = silent_ms.unwrap_or(0).max(missing_ms);
        let from = before.as_ref().map_or("", |(_, peer)| peer.label.as_str());
        // `explain` logs a cause that isn't known yet.
        let known_cause = (cause != LeaderChangeCause::Unknown).then(|| cause.as_str());
        tracing::info!(
            term,
            from,
            to = leader.label,
            gap_ms,
            cause = known_cause,
            "the leader has changed"
        );
        let leader = leader.label.clone();
        let change = LeaderChange { term, leader, at_ms: wall_ms, gap_ms, cause };
        self.changes.push_front(change.clone());
        self.changes.truncate(CHANGES_MAX);
        if cause != LeaderChangeCause::Unknown {
            self.count(cause);
            self.settled.push(change);
            return None;
        }
        before.map(|(_, peer)| peer)
    }

    fn count(&mut self, cause: LeaderChangeCause) {
        *self.counts.entry(cause.as_str()).or_default() += 1;
    }

    /// The number of changes that this node saw, by their cause.
    pub(super) fn counts(&self) -> BTreeMap<&'static str, u64> {
        self.counts.clone()
    }

    /// The last changes, the newest first.
    pub(super) fn changes(&self) -> Vec<LeaderChange> {
        self.changes.iter().cloned().collect()
    }

    /// Sets the cause of the change to `term` after a search for it.
    pub(super) fn explain(&mut self, term: u64, cause: LeaderChangeCause) {
        self.count(cause);
        let change = self.changes.iter_mut().find(|change| change.term == term);
        let Some(change) = change else { return };
        change.cause = cause;
        let (gap_ms, cause_name) = (change.gap_ms, cause.as_str());
        if cause == LeaderChangeCause::Transfer {
            tracing::info!(term, cause = cause_name, "found out why the leader has changed");
        } else {
            tracing::warn!(term, gap_ms, cause = cause_name, "the former leader was lost");
        }
        self.settled.push(change.clone());
    }

    /// The changes whose cause was found, or searched in vain, since this was last called.
    pub(super) fn take_settled(&mut self) -> Vec<LeaderChange> {
        std::mem::take(&mut self.settled)
    }

    /// The reason why this term has its leader, if this node knows it.
    pub(super) fn cause_of(&self, term: u64) -> Option<LeaderChangeCause> {
        let change = self.changes.iter().find(|change| change.term == term)?;
        // If this node knew no earlier leader, that says nothing to nodes that did.
        Some(change.cause)
            .filter(|cause| !matches!(cause, LeaderChangeCause::Unknown | LeaderChangeCause::Start))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(id: u64) -> Peer {
        Peer { id, label: format!("n{id}"), address: String::new() }
    }

    fn see(history: &mut LeaderHistory, term: u64, id: u64, now_ms: u64) -> Option<Peer> {
        let leader = peer(id);
        history.record_leader(&ObservedLeader {
            term,
            leader: &leader,
            silent_ms: None,
            now_ms,
            wall_ms: 9_000,
        })
    }

    #[test]
    fn the_first_leader_seen_is_a_start() {
        let mut history = LeaderHistory::default();
        history.record_no_leader(100);
        assert_eq!(see(&mut history, 1, 1, 140), None);
        let expected = LeaderChange {
            term: 1,
            leader: "n1".into(),
            at_ms: 9_000,
            gap_ms: 40,
            cause: LeaderChangeCause::Start,
        };
        assert_eq!(history.changes(), [expected]);
    }

    #[test]
    fn a_resignation_explains_a_change_of_leader() {
        let mut history = LeaderHistory::default();
        see(&mut history, 1, 1, 0);
        history.resign(1, 4);
        assert_eq!(see(&mut history, 2, 2, 5), None);
        assert_eq!(history.cause_of(2), Some(LeaderChangeCause::Transfer));
        assert_eq!(see(&mut history, 3, 3, 5), Some(peer(2)));
        assert_eq!(history.cause_of(3), None);
        history.explain(3, LeaderChangeCause::Crash);
        assert_eq!(history.cause_of(3), Some(LeaderChangeCause::Crash));
        assert_eq!(
            history.changes().iter().map(|change| change.term).collect::<Vec<_>>(),
            [3, 2, 1]
        );
        let counts = [("crash", 1), ("start", 1), ("transfer", 1)];
        assert_eq!(history.counts(), counts.into_iter().collect());
        let settled = history.take_settled();
        let reported: Vec<_> = settled.iter().map(|change| (change.term, change.cause)).collect();
        assert_eq!(
            reported,
            [
                (1, LeaderChangeCause::Start),
                (2, LeaderChangeCause::Transfer),
                (3, LeaderChangeCause::Crash)
            ],
            "each once"
        );
        assert_eq!(history.take_settled(), []);
    }

    // Situation: a leader announces a hand-over, finds no successor, still leads, and crashes a little
    // later.
    #[test]
    fn a_resignation_that_came_to_nothing_explains_nothing() {
        let mut history = LeaderHistory::default();
        see(&mut history, 1, 1, 0);
        history.resign(1, 1_000);
        assert_eq!(see(&mut history, 2, 2, 1_001 + RESIGNATION_MS), Some(peer(1)));
        history.resign(2, 8_000);
        assert_eq!(see(&mut history, 3, 3, 8_000 + RESIGNATION_MS), None);
    }

    #[test]
    fn a_leader_back_in_the_same_term_is_no_change() {
        let mut history = LeaderHistory::default();
        see(&mut history, 1, 1, 0);
        let before = history.changes();
        history.record_no_leader(10);
        assert_eq!(see(&mut history, 1, 1, 30), None);
        assert_eq!(history.changes(), before);
    }

    #[test]
    fn a_gap_begins_when_the_leader_before_was_last_heard() {
        let mut history = LeaderHistory::default();
        see(&mut history, 1, 1, 0);
        history.record_no_leader(1_000);
        let leader = peer(2);
        let seen = ObservedLeader {
            term: 2,
            leader: &leader,
            silent_ms: Some(150),
            now_ms: 1_010,
            wall_ms: 0,
        };
        history.record_leader(&seen);
        assert_eq!(history.changes()[0].gap_ms, 150, "its detection is part of it");
    }

    #[test]
    fn the_last_changes_are_kept_and_no_more() {
        let mut history = LeaderHistory::default();
        for term in 1..=CHANGES_MAX as u64 + 5 {
            see(&mut history, term, term, term);
        }
        assert_eq!(history.changes().len(), CHANGES_MAX);
        assert_eq!(history.changes()[0].term, CHANGES_MAX as u64 + 5);
    }
}
