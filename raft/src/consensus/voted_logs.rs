//! What a candidate learns about its voters' logs from their votes. That saves it the search for their ends.
//!
//! A new leader's openraft finds the end of each follower's log by binary search. Each step takes a round trip and
//! carries old entries. But a vote names the voter's last entry, and is saved after it. If the candidate has that entry,
//! the two logs are equal up to it (Raft §5.3), and the steps below it are answered here without being sent.
//!
//! Only entries of earlier terms are acknowledged so, and Raft commits nothing by counting those (§5.4.2).

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard},
};

use tokio::time::Instant;

use crate::{
    PeerId,
    consensus::types::{AppendRequest, LogId, Vote, VoteRequest, VoteResponse},
};

/// The log of a voter when it voted for this replica.
#[derive(Debug, Clone, Copy)]
pub(crate) struct VotedLog {
    vote: Vote,
    /// Its last entry, which this replica has too.
    last: LogId,
    /// When the vote was asked for. The voter had followed no later leader until then.
    pub(crate) asked_at: Instant,
}

impl VotedLog {
    /// Returns `None` if the vote was refused, or if the voter's last entry may not be the candidate's.
    pub(crate) fn of(asked: &VoteRequest, asked_at: Instant, said: &VoteResponse) -> Option<Self> {
        let (ours, last) = (asked.last_log_id?, said.last_log_id?);
        let is_ours = last.leader_id == ours.leader_id && last.index <= ours.index;
        let is_granted = said.vote_granted && said.is_granted_to(&asked.vote);
        (is_granted && is_ours).then_some(Self { vote: asked.vote, last, asked_at })
    }

    /// The last entry of `request` that the voter has; `None` if it has none of them, and must be asked.
    pub(crate) fn has_of(&self, request: &AppendRequest) -> Option<LogId> {
        let (first, last) = (request.entries.first()?, request.entries.last()?);
        let is_known = request.vote.leader_id == self.vote.leader_id && first.log_id <= self.last;
        is_known.then(|| last.log_id.min(self.last))
    }
}

/// The latest [`VotedLog`] of each voter, until entries are sent to it.
#[derive(Debug, Default)]
pub(crate) struct VotedLogs(Mutex<BTreeMap<PeerId, VotedLog>>);

impl VotedLogs {
    pub(crate) fn get(&self, voter: PeerId) -> Option<VotedLog> {
        self.lock().get(&voter).copied()
    }

    pub(crate) fn set(&self, voter: PeerId, log: Option<VotedLog>) {
        match log {
            Some(log) => self.lock().insert(voter, log),
            None => self.lock().remove(&voter),
        };
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<PeerId, VotedLog>> {
        self.0.lock().expect("no holder of this lock panics")
    }
}

#[cfg(test)]
mod tests {
    use openraft::{entry::RaftEntry as _, vote::RaftLeaderId as _};

    use super::*;
    use crate::consensus::types::Entry;

    fn id(term: u64, index: u64) -> LogId {
        LogId::new(Vote::new(term, 1).leader_id.to_committed(), index)
    }

    /// The candidate of term 5 has entries up to 20, of term 3.
    fn voted(last: LogId, is_granted: bool) -> Option<VotedLog> {
        let asked = VoteRequest::new(Vote::new(5, 1), Some(id(3, 20)));
        VotedLog::of(&asked, Instant::now(), &VoteResponse::new(asked.vote, Some(last), is_granted))
    }

    #[test]
    fn only_a_voter_whose_last_entry_is_surely_the_candidates_is_known() {
        assert!(voted(id(3, 20), true).is_some() && voted(id(3, 18), true).is_some());
        assert!(voted(id(3, 18), false).is_none(), "it may still follow another leader");
        assert!(voted(id(2, 18), true).is_none(), "the candidate's entry 18 may be of term 3");
        assert!(voted(id(3, 21), true).is_none());
    }

    #[test]
    fn only_entries_up_to_the_voters_last_are_acknowledged_and_only_in_the_term_of_its_vote() {
        let log = voted(id(3, 18), true).unwrap();
        let has_of = |term, ids: &[LogId]| {
            let entries = ids.iter().copied().map(Entry::new_blank).collect();
            let vote = Vote::new_committed(term, 1);
            log.has_of(&AppendRequest { vote, prev_log_id: None, entries, leader_commit: None })
        };
        assert_eq!(has_of(5, &[id(2, 9), id(3, 10)]), Some(id(3, 10)));
        assert_eq!(has_of(5, &[id(3, 18), id(3, 19), id(3, 20), id(5, 21)]), Some(id(3, 18)));
        assert_eq!(has_of(5, &[id(3, 19), id(3, 20)]), None);
        assert_eq!(has_of(5, &[]), None);
        assert_eq!(has_of(6, &[id(3, 10)]), None);
    }
}
