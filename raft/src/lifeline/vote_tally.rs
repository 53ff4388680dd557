//! Collects the responses to this replica's vote requests, to notice early that an election is lost.

use std::{
    collections::BTreeSet,
    sync::{Mutex, MutexGuard},
};

use tokio::sync::Notify;

use crate::{
    PeerId,
    consensus::types::{Vote, VoteResponse},
    lifeline::verdict::is_quorum,
};

/// The voters that refused this replica's latest vote request.
#[derive(Debug, Default)]
pub(crate) struct VoteRefusals {
    latest: Mutex<Option<(Vote, BTreeSet<PeerId>)>>,
    changed: Notify,
}

impl VoteRefusals {
    /// Records a response to a request for `vote`.
    pub(crate) fn on_response(&self, vote: &Vote, from: PeerId, response: &VoteResponse) {
        if response.is_granted_to(vote) {
            return;
        }
        let mut latest = self.lock();
        match &mut *latest {
            Some((known, refused)) if known == vote => {
                refused.insert(from);
            }
            Some((known, _)) if known.leader_id.term > vote.leader_id.term => return,
            latest => *latest = Some((*vote, BTreeSet::from([from]))),
        }
        drop(latest);
        self.changed.notify_one();
    }

    /// Waits until `vote` can't win any more: without the voters that refused it, the reachable ones
    /// have no quorum in at least one of `configs`.
    pub(crate) async fn lost(
        &self,
        vote: &Vote,
        reached: &BTreeSet<PeerId>,
        configs: &[BTreeSet<PeerId>],
    ) {
        while !self.is_lost(vote, reached, configs) {
            self.changed.notified().await;
        }
    }

    fn is_lost(
        &self,
        vote: &Vote,
        reached: &BTreeSet<PeerId>,
        configs: &[BTreeSet<PeerId>],
    ) -> bool {
        let latest = self.lock();
        let Some((_, refused)) = latest.as_ref().filter(|(known, _)| known == vote) else {
            return false;
        };
        let left: BTreeSet<PeerId> = reached.difference(refused).copied().collect();
        !configs.iter().all(|config| is_quorum(&left, config))
    }

    fn lock(&self) -> MutexGuard<'_, Option<(Vote, BTreeSet<PeerId>)>> {
        self.latest.lock().expect("no holder of this lock panics")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_election_is_lost_when_those_that_are_left_are_no_quorum() {
        let vote_tally = VoteRefusals::default();
        let (mine, other) = (Vote::new(3, 1), Vote::new(3, 2));
        let configs = [BTreeSet::from([1, 2, 3, 4, 5])];
        let reached = BTreeSet::from([1, 2, 3, 4]);
        let is_lost = |vote| vote_tally.is_lost(vote, &reached, &configs);
        assert!(!is_lost(&mine));
        vote_tally.on_response(&mine, 2, &VoteResponse::new(mine, None, true));
        vote_tally.on_response(&mine, 3, &VoteResponse::new(other, None, false));
        vote_tally.on_response(&mine, 3, &VoteResponse::new(other, None, false));
        assert!(!is_lost(&mine), "one refused, three are left");
        vote_tally.on_response(&Vote::new(2, 1), 4, &VoteResponse::new(other, None, false));
        assert!(!is_lost(&mine), "that was an earlier election");
        vote_tally.on_response(&mine, 4, &VoteResponse::new(other, None, false));
        assert!(is_lost(&mine));
        assert!(!is_lost(&Vote::new(4, 1)), "the next one is not");
    }
}
