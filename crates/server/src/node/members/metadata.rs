//! The metadata with which a member describes itself: its role in Raft, its addresses and its labels.
//!
//! The membership layer carries it as opaque bytes.
//!
//! ```text
//! ┌─────────────┬───────────────────────────────────────────┐
//! │ format  u16 │ body: bincode 1, fixed-width integers     │  little-endian
//! └─────────────┴───────────────────────────────────────────┘
//! ```
//! A later version adds fields after those of format 1, and kinds after the last. An older node reads
//! the fields that it knows, and shows a member of an unknown kind without its metadata.

use std::{collections::BTreeMap, fmt};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::node::common::codec::{self, CodecError};

/// The number of the metadata's format.
const METADATA_FORMAT: u16 = 1;
/// The maximum size of the metadata, bytes.
const METADATA_BYTES_MAX: usize = membership::METADATA_BYTES_MAX;
/// The longest text that is accepted in the metadata, bytes. This version's own texts are shorter.
const TEXT_BYTES_MAX: usize = 255;

/// The kind of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum MemberRole {
    /// A node that votes.
    Voter,
    /// A node that replicates without a vote.
    Learner,
    /// A command worker, which runs jobs.
    Worker,
    /// A node that isn't in a cluster yet.
    Fresh,
}

impl MemberRole {
    /// All kinds.
    pub const ALL: [Self; 4] = [Self::Voter, Self::Learner, Self::Worker, Self::Fresh];

    /// The kind's name in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Voter => "voter",
            Self::Learner => "learner",
            Self::Worker => "worker",
            Self::Fresh => "fresh",
        }
    }

    /// Whether it is a node of the queue.
    pub fn is_node(self) -> bool {
        self != Self::Worker
    }
}

impl fmt::Display for MemberRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The metadata with which a member describes itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberMetadata {
    /// The kind of the member.
    pub kind: MemberRole,
    /// A worker's session, under which it claims; 0 for a node.
    pub session: u64,
    /// The id of the node's cluster; 0 for a fresh node and for a worker.
    pub cluster_id: u64,
    /// A node's Raft id; 0 for a worker.
    pub raft_id: u64,
    /// The address on which a node listens for its peers, `host:port`; empty for a worker.
    pub raft_address: String,
    /// The address on which a node serves clients, `host:port`; empty for a worker.
    pub http_address: String,
    /// The version of its binary.
    pub version: String,
    /// The member's labels.
    pub labels: BTreeMap<String, String>,
}

impl MemberMetadata {
    /// The metadata of a command worker that claims under `session`.
    pub fn for_worker(session: u64, labels: BTreeMap<String, String>) -> Self {
        Self {
            kind: MemberRole::Worker,
            session,
            cluster_id: 0,
            raft_id: 0,
            raft_address: String::new(),
            http_address: String::new(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            labels,
        }
    }

    /// Makes the metadata fit to send: removes labels that other nodes would refuse, and the last labels by
    /// name if there are too many.
    pub(super) fn fitted(mut self) -> Self {
        self.labels.retain(|key, value| is_plain(key) && is_plain(value));
        while self.encode().len() > METADATA_BYTES_MAX && self.labels.pop_last().is_some() {}
        self
    }

    /// Encodes the metadata.
    pub(super) fn encode(&self) -> Bytes {
        codec::encode(METADATA_FORMAT, self)
    }

    /// Decodes the metadata of another member. Its facts may be false, but all its texts are short and
    /// printable.
    ///
    /// # Errors
    /// If the bytes aren't valid metadata, or have a format or a kind that this version doesn't know.
    pub(super) fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        if bytes.len() > METADATA_BYTES_MAX {
            return Err(CodecError::TooLong { bytes: bytes.len(), limit: METADATA_BYTES_MAX });
        }
        let metadata: Self = codec::decode_head(METADATA_FORMAT, bytes)?;
        if metadata.is_plain() {
            Ok(metadata)
        } else {
            Err(CodecError::Malformed("a text is too long, or has control characters".to_owned()))
        }
    }

    /// Whether every text is short, and safe to print on a terminal.
    fn is_plain(&self) -> bool {
        let labels = self.labels.iter().flat_map(|(key, value)| [key, value]);
        let mut texts = labels.chain([&self.raft_address, &self.http_address, &self.version]);
        texts.all(|text| is_plain(text))
    }
}

fn is_plain(text: &str) -> bool {
    text.len() <= TEXT_BYTES_MAX && !text.contains(char::is_control)
}

#[cfg(test)]
mod tests;
