//! The members that gossip knows.

use std::{collections::BTreeMap, fmt};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The response to `GET /peers` and `GET /gossip/peers`: all members, as the responding server sees them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PeersResponse {
    /// The responding server.
    pub node_id: String,
    /// Whether gossip is on. Otherwise the server knows no members.
    pub gossip: bool,
    /// The cluster's name; absent if gossip is off.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
    /// The gossip timing profile: `local`, `lan` or `wan`. All members use the same profile.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub profile: Option<String>,
    /// The number of members in the response.
    pub count: usize,
    /// The members by name, including this server.
    pub peers: Vec<PeerMember>,
}

/// The response to `GET /gossip/keys`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GossipKeysResponse {
    /// The keys that decrypt gossip datagrams, as 64 hexadecimal digits each. The first key encrypts them. Empty if
    /// gossip is off or not encrypted.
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
    /// Whether the member responds.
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
    /// The average round trip to the member, in µs; `null` before its first response.
    pub rtt_us: Option<u64>,
    /// The free space on the disk of a voter's data directory, in bytes. Absent while the voter doesn't respond.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub free_bytes: Option<u64>,
    /// When this server first saw the member in this state, in ms since the Unix epoch.
    pub since_at_ms: u64,
    /// How long ago that was, in ms.
    pub since_ms_ago: u64,
    /// `true` for the responding server.
    #[serde(rename = "self", default, skip_serializing_if = "std::ops::Not::not")]
    pub is_self: bool,
}

/// The state of a member (SWIM).
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum MemberState {
    /// The member responds.
    Alive,
    /// The member doesn't respond. It counts as `down` if that lasts.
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
