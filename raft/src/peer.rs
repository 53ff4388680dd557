//! The identity of a replica, as its peers know it.

/// A replica's Raft id: a fresh random number bound to its data directory, never reused.
pub type PeerId = u64;

/// A replica as recorded in the configuration.
#[derive(
    Debug,
    Clone,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Default,
    serde::Serialize,
    serde::Deserialize,
)]
pub struct Peer {
    /// The replica's Raft id.
    pub id: PeerId,
    /// The replica's human-readable name (`node_id`).
    pub label: String,
    /// The address at which its peers reach it: `host:port`.
    pub address: String,
}
