//! The messages between nodes that aren't in a cluster yet.

use serde::{Deserialize, Serialize};

use crate::{
    JoinRequest, JoinResponse, Peer,
    bootstrap::promise::{ClusterProposal, DeclineReason, ProposalStatus},
};

/// Whether a node is available for a new cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum JoinAvailability {
    /// Fresh and not bound to a set: a candidate.
    Free,
    /// Fresh, but bound to a set or barred from founding one.
    Bound,
    /// The node is in a cluster.
    InCluster,
}

/// A bootstrap request to another node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Message {
    /// "This is me, and these are the nodes I know." The reply is [`Reply::Greeting`].
    Greet(Greeting),
    /// "Promise yourself to this set." The reply is [`Reply::Promised`] or [`Reply::Declined`].
    Propose(ClusterProposal),
    /// "Was your set founded or abandoned?" The reply is [`Reply::Status`].
    AskStatus {
        /// The set's attempt number.
        attempt: u64,
    },
    /// A request of a node that joins by itself. The reply is [`Reply::Join`].
    Join(JoinRequest),
}

/// A node's introduction of itself and the nodes it knows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Greeting {
    pub(crate) me: Peer,
    pub(crate) availability: JoinAvailability,
    /// Other nodes that were reported recently. They help nodes that have other seeds.
    pub(crate) known: Vec<Peer>,
    /// The version of the node's machine. Nodes with different versions aren't candidates for each
    /// other.
    pub(crate) machine: u32,
}

/// The response to a [`Message`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Reply {
    Greeting(Greeting),
    /// The promise is on disk.
    Promised,
    Declined(DeclineReason),
    Status(ProposalStatus),
    Join {
        cluster_id: u64,
        response: JoinResponse,
    },
}
