//! The members that gossip knows.

use std::{collections::BTreeMap, fmt};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The answer to `GET /peers` and `GET /gossip/peers`: all members, as the server that answers sees them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PeersResponse {
    /// The server that answers.
    pub node_id: String,
    /// Whether gossip is on. Otherwise the server knows no members.
    pub gossip: bool,
    /// The cluster's name; absent if gossip is off.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
    /// The timers of the gossip: `local`, `lan` or `wan`. All members share them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub profile: Option<String>,
    /// How many members the answer has.
    pub count: usize,
    /// The members by name, including this server.
    pub peers: Vec<PeerMember>,
}

/// The answer to `GET /gossip/keys`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GossipKeysResponse {
    /// The keys that open the datagrams, as 64 hexadecimal digits each. The first seals them. Empty if gossip is off or not
    /// encrypted.
    pub keys: Vec<String>,
}

impl fmt::Debug for GossipKeysResponse {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "GossipKeysResponse({} keys)", self.keys.len())
    }
}

/// A server or worker that takes part in the gossip.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PeerMember {
    /// The member's name. A worker claims jobs under the same name.
    pub node_id: String,
    /// Whether the member answers.
    pub state: MemberState,
    /// The kind of member; `null` if unknown.
    pub kind: Option<MemberKind>,
    /// A number that grows when the member restarts.
    pub incarnation: u64,
    /// The member's address for gossip (UDP), as `host:port`.
    pub gossip_addr: String,
    /// A server's address for the other servers (TCP), as `host:port`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peer_addr: Option<String>,
    /// A server's address for clients, as `host:port`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub http_addr: Option<String>,
    /// A worker's session.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub session: Option<u64>,
    /// The version of the member's binary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// Free text about the member, from its configuration.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// The average round trip to the member, in µs; `null` before its first answer.
    pub rtt_us: Option<u64>,
    /// The free space on the disk of a voter's data directory, in bytes. Absent while the voter doesn't answer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub free_bytes: Option<u64>,
    /// When this server first saw the member in this state, in ms since the Unix epoch.
    pub since_at_ms: u64,
    /// How long ago that was, in ms.
    pub since_ms_ago: u64,
    /// `true` for the server that answers.
    #[serde(rename = "self", default, skip_serializing_if = "std::ops::Not::not")]
    pub is_self: bool,
}

/// The state of a member (SWIM).
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum MemberState {
    /// The member answers.
    Alive,
    /// The member doesn't answer. It counts as `down` if that lasts.
    Suspect,
    /// The member failed or left.
    Down,
}

/// The kind of a member.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum MemberKind {
    /// A server with a vote.
    Voter,
    /// A server that copies the log but has no vote.
    Learner,
    /// A `queue worker`.
    Worker,
    /// A server that isn't in a cluster yet.
    Fresh,
}
