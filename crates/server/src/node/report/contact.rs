//! This node's contact with the other voters, which only a leader has.

use super::Status;
use crate::node::{
    components::Node,
    peers::{PeerProgress, QuorumContact},
};

impl QuorumContact {
    pub(in crate::node) fn from_node(node: &Node) -> Self {
        let (raft, quorum) = (Status::from_node(node).raft, node.shared.replica.quorum());
        let is_leader = raft.leader.as_ref().is_some_and(|leader| leader.id == raft.me.id);
        // The leader may have lost its quorum and stepped down between the two reads.
        let quorum = quorum.filter(|_| is_leader).unwrap_or_default();
        let peers = quorum.peers.into_iter().map(|progress| PeerProgress {
            label: progress.peer.label,
            is_voter: progress.is_voter,
            match_index: progress.match_index,
            acknowledged_ms_ago: progress.acknowledged_ms_ago,
        });
        Self {
            node: raft.me.label,
            leader: raft.leader.map(|leader| leader.label),
            is_leader,
            term: raft.term,
            commit_index: raft.commit_index,
            acknowledged_ms_ago: quorum.acknowledged_ms_ago,
            peers: peers.collect(),
        }
    }
}
