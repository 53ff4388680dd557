//! The members as this node sees them.

use std::net::SocketAddr;

use super::{MemberMetadata, MemberRole, MemberState};

/// A member of gossip, a node or a command worker, as this node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// The member's name: a node's label, a worker's `node_id`.
    pub name: String,
    /// The address that its gossip uses.
    pub address: SocketAddr,
    /// The number of its current life; a greater number is later.
    pub incarnation: u64,
    /// The member's state.
    pub state: MemberState,
    /// The time since which this node sees it in this state, ms since the Unix epoch by this node's wall
    /// clock.
    pub since_wall_ms: u64,
    /// How long it takes to acknowledge this node's probes, µs, smoothed; `None` until it has acknowledged one.
    pub rtt_us: Option<u64>,
    /// The member's kind: from the configuration that this node's replica knows if the member is in it,
    /// otherwise from the member's metadata; `None` without metadata.
    pub kind: Option<MemberRole>,
    /// The member's metadata; `None` if it hasn't arrived yet or can't be read.
    pub metadata: Option<MemberMetadata>,
    /// Whether it is this node.
    pub is_self: bool,
}
