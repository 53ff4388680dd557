//! The messages on a lifeline. The order of their fields is the wire format.

use serde::{Deserialize, Serialize};

use crate::{
    PeerId,
    layout::{LogId, Vote},
};

/// The response to a ping.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Pong {
    /// The term of the vote with which the replica's current run began.
    pub(crate) opened_in: u64,
}

/// Asks a voter whether it still hears from this leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LeaderQuery {
    /// The leader's term.
    pub(crate) term: u64,
    pub(crate) leader: PeerId,
    /// The asker's last log id.
    pub(crate) last_log_id: Option<LogId>,
}

/// A voter's response about a leader, with its own state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LeaderQueryReply {
    /// Whether the voter hears from the leader, based only on its own evidence.
    pub(crate) has_contact: bool,
    /// The voter's own vote.
    pub(crate) vote: Vote,
    /// The last log id of the voter.
    pub(crate) last_log_id: Option<LogId>,
}
