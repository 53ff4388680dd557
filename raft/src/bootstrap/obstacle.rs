//! The reasons why a node isn't in a cluster yet.

use std::fmt;

use crate::{JoinStatus, Peer, net::TrustError};

/// The reason why a node isn't in a cluster yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Obstacle {
    /// An HTTP server responds at this address, which should be another node's address for its peers.
    HttpPort(String),
    /// The node at this address and this node don't trust each other.
    Distrusted(String, TrustError),
    /// The node at this address belongs to a cluster with this name, which isn't this node's.
    OtherName(String, String),
    /// The node waits until a cluster adds it.
    NotAdded,
    /// The node could found a cluster, and first waits for the call of an existing one.
    Listening,
    /// Too few of the founding voters are running.
    TooFew {
        /// The names of the founding voters that respond, including this node.
        known: Vec<String>,
        /// The number of voters that the new cluster needs.
        voters: usize,
    },
    /// Enough founding voters are running, but these are bound to another cluster, or met another.
    NotFree(Vec<String>),
    /// Another node wants to found a cluster with other voters, or with another number of them.
    Disagrees(Peer),
    /// The node agreed to found a cluster with this node, which has to confirm it.
    Unconfirmed(Peer),
    /// One of the other nodes is in a cluster already.
    ClusterExists(Peer),
    /// One of the other nodes was in a cluster, but none is now.
    ClusterGone,
    /// The node waits to be added, and has `auto_join`.
    AutoJoin(JoinStatus),
}

impl fmt::Display for Obstacle {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::HttpPort(address) => {
                write!(
                    formatter,
                    "{address} is an HTTP port; use the port of `peer_listen`, 8771 by default"
                )
            }
            Self::Distrusted(address, reason) => write!(formatter, "{address} runs, but {reason}"),
            Self::OtherName(address, name) => {
                write!(
                    formatter,
                    "{address} runs, but its `cluster` is {name:?}, unlike this node's"
                )
            }
            Self::NotAdded => write!(formatter, "it waits until you add it to a cluster"),
            Self::Listening => write!(formatter, "it checks that no existing cluster calls it"),
            Self::TooFew { known, voters } => {
                let (count, known) = (known.len(), known.join(", "));
                write!(formatter, "{count} of the {voters} founding voters answer: {known}")
            }
            Self::NotFree(labels) => {
                let wait = if labels.len() == 1 { "waits" } else { "wait" };
                write!(formatter, "{} {wait} for another cluster", labels.join(" and "))
            }
            Self::Disagrees(Peer { label, address, .. }) => {
                write!(formatter, "{label} at {address} expects other voters, or another number")
            }
            Self::Unconfirmed(Peer { label, address, .. }) => {
                write!(formatter, "{label} at {address} hasn't confirmed the new cluster")
            }
            Self::ClusterExists(Peer { label, address, .. }) => {
                write!(formatter, "{label} at {address} is in a cluster already")
            }
            Self::AutoJoin(status) => status.fmt(formatter),
            Self::ClusterGone => {
                write!(formatter, "it met a cluster earlier, and no server of that cluster answers")
            }
        }
    }
}
