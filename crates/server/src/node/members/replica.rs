//! Connects gossip with a node's replica: describes the replica to others, and passes their news on to
//! it.

use std::collections::BTreeMap;

use raft::{Peer, Replica, Role, Status};

use super::{GossipOptions, MemberMetadata, MemberRole, delegate::GossipDelegate};
use crate::node::local_state::Machine;

/// A node's replica, as far as gossip needs it.
pub(crate) struct ReplicaDelegate {
    replica: Replica<Machine>,
    http_address: String,
    labels: BTreeMap<String, String>,
}

impl ReplicaDelegate {
    pub(crate) fn new(replica: Replica<Machine>, options: GossipOptions) -> Self {
        let GossipOptions { http_address, labels, .. } = options;
        Self { replica, http_address, labels }
    }
}

impl GossipDelegate for ReplicaDelegate {
    fn metadata(&self) -> MemberMetadata {
        let status = self.replica.status();
        let status = status.borrow();
        MemberMetadata {
            kind: kind(&status),
            session: 0,
            cluster_id: status.cluster_id,
            raft_id: status.me.id,
            raft_address: status.me.address.clone(),
            http_address: self.http_address.clone(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            labels: self.labels.clone(),
        }
    }

    fn kind_of(&self, name: &str, metadata: Option<&MemberMetadata>) -> Option<MemberRole> {
        configured(&self.replica.status().borrow(), name, metadata.map(|metadata| metadata.raft_id))
    }

    fn addresses(&self) -> Vec<String> {
        let status = self.replica.status();
        let status = status.borrow();
        let peers = status.voters.iter().chain(&status.learners);
        peers.filter(|peer| peer.id != status.me.id).map(|peer| peer.address.clone()).collect()
    }

    /// Raft is only notified of the leader's silence, and this node is one witness among others there.
    fn on_suspect(&self, name: &str) {
        if leads_another(&self.replica.status().borrow(), name) {
            self.replica.report_suspicion(name);
        }
    }

    /// The nodes are then asked, over the peers' own connections, whether they are candidates or in a
    /// cluster. That gossip calls them nodes decides nothing.
    fn on_nodes(&self, addresses: Vec<String>) {
        self.replica.learn_seeds(addresses);
    }
}

/// Whether the leader that this replica knows has this name, and is another replica.
fn leads_another(status: &Status, name: &str) -> bool {
    let leader = status.leader.as_ref();
    leader.is_some_and(|leader| leader.label == name && leader.id != status.me.id)
}

/// A node's kind, according to Raft's configuration.
fn kind(status: &Status) -> MemberRole {
    if status.role == Role::Fresh {
        MemberRole::Fresh
    } else if status.voters.iter().any(|voter| voter.id == status.me.id) {
        MemberRole::Voter
    } else {
        MemberRole::Learner
    }
}

/// The kind of the member with this name, according to the configuration; `None` if it isn't in there. A
/// member with another Raft id than the configured id isn't: it has an empty directory, or isn't a node.
fn configured(status: &Status, name: &str, raft_id: Option<u64>) -> Option<MemberRole> {
    let is_it = |peer: &Peer| peer.label == name && raft_id.is_none_or(|id| id == peer.id);
    if status.voters.iter().any(is_it) {
        Some(MemberRole::Voter)
    } else {
        status.learners.iter().any(is_it).then_some(MemberRole::Learner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(id: u64) -> Peer {
        Peer { id, ..Peer::default() }
    }

    #[test]
    fn a_node_is_what_the_configuration_says_of_it() {
        let status = |role, voters: &[u64]| Status {
            role,
            me: peer(1),
            voters: voters.iter().copied().map(peer).collect(),
            ..Status::default()
        };
        assert_eq!(kind(&status(Role::Fresh, &[])), MemberRole::Fresh);
        assert_eq!(kind(&status(Role::Leader, &[2, 1])), MemberRole::Voter);
        assert_eq!(kind(&status(Role::Follower, &[1])), MemberRole::Voter);
        assert_eq!(kind(&status(Role::Learner, &[2, 3])), MemberRole::Learner);
        assert_eq!(kind(&status(Role::Follower, &[2, 3])), MemberRole::Learner, "it was removed");
    }

    #[test]
    fn raft_is_told_only_of_another_leaders_silence() {
        let labelled = |id: u64, label: &str| Peer { label: label.to_owned(), ..peer(id) };
        let led_by = |leader| Status {
            me: labelled(1, "n1"),
            voters: vec![labelled(1, "n1"), labelled(2, "n2"), labelled(3, "n3")],
            leader,
            ..Status::default()
        };
        let led = led_by(Some(labelled(2, "n2")));
        assert!(leads_another(&led, "n2"));
        assert!(!leads_another(&led, "n3"), "a follower");
        assert!(!leads_another(&led, "w1"), "a command worker");
        assert!(!leads_another(&led_by(None), "n2"), "nobody is known to lead");
        assert!(!leads_another(&led_by(Some(labelled(1, "n1"))), "n1"), "it leads itself");
        // A new directory with the leader's label, which should replace the leader.
        let replaced = Status { me: labelled(9, "n2"), ..led };
        assert!(leads_another(&replaced, "n2"), "its label is no proof that it is the same");
    }

    #[test]
    fn the_configuration_decides_what_a_member_is() {
        let labelled = |id: u64, label: &str| Peer { label: label.to_owned(), ..peer(id) };
        let status = Status {
            voters: vec![labelled(1, "n1"), labelled(2, "n2")],
            learners: vec![labelled(3, "n3")],
            ..Status::default()
        };
        assert_eq!(configured(&status, "n2", Some(2)), Some(MemberRole::Voter));
        assert_eq!(
            configured(&status, "n2", None),
            Some(MemberRole::Voter),
            "it has said nothing yet"
        );
        assert_eq!(configured(&status, "n3", Some(3)), Some(MemberRole::Learner));
        assert_eq!(configured(&status, "n2", Some(9)), None, "an empty directory, the same label");
        assert_eq!(configured(&status, "n2", Some(0)), None, "a command worker of that name");
        assert_eq!(configured(&status, "n4", Some(4)), None, "it is not in there");
        assert_eq!(configured(&Status::default(), "n1", Some(1)), None, "nothing is founded yet");
    }
}
