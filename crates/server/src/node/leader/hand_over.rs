//! Hands the leadership to another voter. All nodes are notified first, so that they know why the leader changes.

use std::{cmp::Reverse, collections::BTreeSet, sync::Arc, time::Duration};

use raft::{ChangeError, Replica};
use tokio::time::sleep;

use crate::node::{
    health::HealthMonitor,
    local_state::Machine,
    peers::{NoResponse, PeerClient, Request},
    routing::{LeaderChangeTracker, Route, Routing},
    shared::Shared,
};

/// How long each peer may take to acknowledge the coming hand-over.
const NOTICE_TIMEOUT: Duration = Duration::from_millis(50);

/// How long one try to hand over may take for a leader that has to go. Nothing is written meanwhile, so a try
/// that fails should fail soon.
pub(crate) const TRY_TIMEOUT: Duration = Duration::from_millis(700);
/// How long one try to hand the leadership to a certain voter may take.
pub(crate) const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);

/// Hands over the leadership, if this node has it. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct LeaderTransfer {
    replica: Replica<Machine>,
    peers: PeerClient,
    health: Arc<HealthMonitor>,
    routing: Arc<Routing>,
    changes: Arc<LeaderChangeTracker>,
}

impl LeaderTransfer {
    pub(crate) fn new(
        shared: &Shared,
        health: &Arc<HealthMonitor>,
        routing: &Arc<Routing>,
        changes: &Arc<LeaderChangeTracker>,
    ) -> Self {
        let Shared { replica, peers, .. } = shared.clone();
        let (health, routing, changes) =
            (Arc::clone(health), Arc::clone(routing), Arc::clone(changes));
        Self { replica, peers, health, routing, changes }
    }

    /// Hands over to the best voter that isn't in `tried`, and adds that voter to `tried`, whether or not it takes over.
    /// Returns `false` if this node doesn't lead, or may still lead.
    pub(crate) async fn to_best_voter(
        &self,
        timeout: Duration,
        tried: &mut BTreeSet<String>,
    ) -> bool {
        self.to_one(timeout, tried, |_| true).await
    }

    /// Like [`LeaderTransfer::to_best_voter`], but only to a voter that is known to have enough disk space.
    pub(crate) async fn to_voter_with_disk_space(&self) -> bool {
        let has_room = |candidate: &TransferCandidate| candidate.has_room == Some(true);
        self.to_one(TRY_TIMEOUT, &mut BTreeSet::new(), has_room).await
    }

    /// Whether there is a voter for [`LeaderTransfer::to_voter_with_disk_space`].
    pub(crate) fn knows_voter_with_disk_space(&self) -> bool {
        self.candidates(&[]).iter().any(|candidate| candidate.has_room == Some(true))
    }

    /// Lets the other voters elect a leader by themselves. A transfer would need this node's disk, and its log on a successor.
    pub(crate) async fn resign(&self) {
        self.announce().await;
        sleep(self.replica.resign()).await;
        self.cancel_transfer();
    }

    /// Hands over to the voter of this name.
    pub(crate) async fn to_voter(&self, to: &str) -> Result<(), ChangeError> {
        let is_voter = {
            let status = self.replica.status();
            let status = status.borrow();
            status.voters.iter().any(|voter| voter.label == to)
        };
        if !is_voter {
            return Err(ChangeError::NoSuchVoter { label: to.to_owned() });
        }
        if self.announce().await.is_none() {
            return Err(ChangeError::NotLeader { leader: None });
        }
        let handed = self.replica.transfer_leadership_to(to, TRANSFER_TIMEOUT).await;
        if handed.is_err() {
            self.cancel_transfer();
        }
        handed
    }

    async fn to_one(
        &self,
        timeout: Duration,
        tried: &mut BTreeSet<String>,
        may_lead: impl Fn(&TransferCandidate) -> bool,
    ) -> bool {
        let Some(answered) = self.announce().await else { return false };
        let candidates = self.candidates(&answered).into_iter().filter(may_lead).collect();
        let Some(to) = successor(candidates, tried) else {
            self.cancel_transfer();
            return false;
        };
        // Remembered first: the caller may be gone before a try that fails is over.
        tried.insert(to.clone());
        let is_over = self.replica.transfer_leadership_to(&to, timeout).await.is_ok();
        if !is_over {
            self.cancel_transfer();
        }
        is_over
    }

    /// Notifies all nodes that this node is about to hand over. Returns the labels of the voters that responded;
    /// `None` if this node doesn't lead.
    async fn announce(&self) -> Option<Vec<String>> {
        let Route::Here { term } = self.routing.route() else { return None };
        self.changes.record_resignation(term);
        let voters = self.peers.voters();
        let request = Request::Resigning { term }.encode();
        let mut notices = self.peers.request_from_each(self.peers.all(), &request, NOTICE_TIMEOUT);
        let mut answered = Vec::new();
        while let Some(Ok((peer, response))) = notices.join_next().await {
            let is_there = !matches!(response, Err(NoResponse::Unreachable | NoResponse::Lost));
            if is_there && voters.contains(&peer) {
                answered.push(peer.label);
            }
        }
        Some(answered)
    }

    /// Withdraws the announcement, if this node still leads.
    fn cancel_transfer(&self) {
        if let Route::Here { term } = self.routing.route() {
            self.changes.withdraw_resignation(term);
        }
    }

    /// The other voters. Voters in `answered` come first, in that order.
    fn candidates(&self, answered: &[String]) -> Vec<TransferCandidate> {
        let me = self.replica.status().borrow().me.id;
        let peers = self.replica.quorum().map(|quorum| quorum.peers).unwrap_or_default();
        let voters = peers.into_iter().filter(|known| known.is_voter && known.peer.id != me);
        let mut candidates: Vec<_> = voters
            .map(|known| TransferCandidate {
                rank: answered.iter().position(|label| *label == known.peer.label),
                has_room: self
                    .health
                    .get(known.peer.id)
                    .and_then(|known| known.has_disk_headroom()),
                label: known.peer.label,
                match_index: known.match_index,
            })
            .collect();
        candidates.sort_by_key(|candidate| candidate.rank.unwrap_or(usize::MAX));
        candidates
    }
}

/// A voter that could take over the leadership.
#[derive(Debug)]
struct TransferCandidate {
    label: String,
    /// The voter's position among those that acknowledged the announcement; `None` if it didn't respond.
    rank: Option<usize>,
    /// The last index that it is known to share with this node.
    match_index: u64,
    /// Whether its disk has space for adds, as far as that is known.
    has_room: Option<bool>,
}

/// Prefers a voter that responded, because in an idle cluster a voter that hangs has as long a log as any. Then
/// prefers a voter that wasn't tried in vain, a voter whose disk isn't nearly full, the longest log, and the
/// first to respond, in this order.
fn successor(candidates: Vec<TransferCandidate>, tried: &BTreeSet<String>) -> Option<String> {
    let best = candidates.into_iter().min_by_key(|candidate| {
        let is_tried = tried.contains(&candidate.label);
        let is_short = candidate.has_room == Some(false);
        (candidate.rank.is_none(), is_tried, is_short, Reverse(candidate.match_index))
    });
    best.map(|candidate| candidate.label)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn candidate(label: &str, rank: Option<usize>, match_index: u64) -> TransferCandidate {
        TransferCandidate { label: label.to_owned(), rank, match_index, has_room: None }
    }

    // Situation: two of the four other voters respond. Claim: both are tried before either is tried again, and
    // before the voters that don't respond, whatever their logs.
    #[test]
    fn a_leaving_leader_tries_the_next_best_voter() {
        let four = || {
            vec![
                candidate("fast", Some(0), 10),
                candidate("slow", Some(1), 9),
                candidate("hangs", None, 10),
                candidate("away", None, 3),
            ]
        };
        let mut tried = BTreeSet::new();
        let mut order = Vec::new();
        for _ in 0..3 {
            let to = successor(four(), &tried).unwrap();
            tried.insert(to.clone());
            order.push(to);
        }
        assert_eq!(order, ["fast", "slow", "fast"]);
    }

    #[test]
    fn the_longest_log_takes_over_then_the_first_to_answer() {
        let none = BTreeSet::new();
        let of = |candidates| successor(candidates, &none);
        let longer = vec![candidate("first", Some(0), 9), candidate("longer", Some(1), 10)];
        assert_eq!(of(longer).as_deref(), Some("longer"));
        let equal = vec![candidate("first", Some(0), 10), candidate("second", Some(1), 10)];
        assert_eq!(of(equal).as_deref(), Some("first"));
        let short = TransferCandidate { has_room: Some(false), ..candidate("short", Some(0), 10) };
        let behind = vec![short, candidate("roomy", Some(1), 9)];
        assert_eq!(of(behind).as_deref(), Some("roomy"), "it would have to hand over again");
        let silent = vec![candidate("a", None, 3), candidate("b", None, 10)];
        assert_eq!(of(silent).as_deref(), Some("b"), "nobody answered in time");
        assert_eq!(of(Vec::new()), None);
    }
}
