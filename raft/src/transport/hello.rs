//! The first exchange on every connection. Both sides identify themselves before any other data is accepted.
//!
//! ```text
//!  dials                                   listens
//!    │ Hello: magic, version, cluster,       │
//!    │   group, cluster id, from, to, channel│
//!    ├──────────────────────────────────────▶│ is it meant for this node? does the peer belong here?
//!    │       HelloReply: Welcome | Refused   │
//!    │◀──────────────────────────────────────┤
//!
//!  body of Hello: ┌──────────┬─────────────┬─────────────┬─────────────────┐
//!                 │ magic 8  │ version u16 │ machine u32 │ Hello, bincode  │
//!                 └──────────┴─────────────┴─────────────┴─────────────────┘
//! ```
//!
//! So a reused address can't answer for another node, and two clusters stay apart even if they were given each other's
//! addresses. Authentication is left to the network: any peer that it lets through and that knows the cluster's name is trusted.

use std::time::Duration;

use bytes::{BufMut, Bytes};
use serde::{Deserialize, Serialize};

use crate::{Peer, PeerId, codec};

/// The marker of Quorate's Raft port. It has a byte that text protocols don't send.
pub(crate) const MAGIC: [u8; 8] = *b"QRAFT\0\xff\n";
/// The version of the protocol after the hello.
pub(crate) const VERSION: u16 = 2;
/// The largest hello, bytes. An unknown peer can't make this replica use more memory.
pub(crate) const HELLO_BYTES_MAX: u64 = 4 << 10;
/// The timeout for an unknown peer's hello.
pub(crate) const HELLO_DEADLINE: Duration = Duration::from_secs(2);

/// The purpose of a connection. Each purpose has its own connection, so that none waits for another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum ConnectionPurpose {
    /// Messages between nodes that aren't in a cluster yet.
    Bootstrap,
    /// Votes and transfers of leadership.
    Control,
    /// Requests from the owners of replicas.
    Calls,
    /// Log entries, many in flight at a time.
    Append,
    /// Heartbeats, which must not wait for log entries.
    Heartbeat,
    /// Snapshots of the state machine.
    Snapshot,
    /// Signs of life between voters.
    Lifeline,
}

/// The first message of a connection: the dialling peer, the peer that it expects, and the purpose.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hello {
    /// The cluster's name.
    pub(crate) cluster: String,
    /// The Raft group. There is only one group so far.
    pub(crate) group: u64,
    /// The cluster's generated id; 0 if the dialling peer isn't in a cluster.
    pub(crate) cluster_id: u64,
    /// The dialling peer.
    pub(crate) from: Peer,
    /// The id of the expected peer, or 0 if only its address is known.
    pub(crate) to: PeerId,
    /// The label of the expected peer, or empty.
    pub(crate) to_label: String,
    /// The purpose of the connection.
    pub(crate) channel: ConnectionPurpose,
}

/// The identity of the peer that responded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ResponderIdentity {
    /// The peer that responded.
    pub(crate) me: Peer,
    /// The generated id of that peer's cluster; 0 if it isn't in a cluster.
    pub(crate) cluster_id: u64,
}

/// The reason why a connection is refused. The listener sends it and then closes the connection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub(crate) enum RefusalReason {
    #[error("it uses version {ours} of the protocol, not {yours}")]
    Version { ours: u16, yours: u16 },
    #[error("it belongs to cluster {ours:?}")]
    Cluster { ours: String },
    #[error("it belongs to group {ours}")]
    Group { ours: u64 },
    #[error("it belongs to another cluster of the same name, {ours:016x}")]
    ClusterId { ours: u64 },
    #[error("it is another node, {label} ({id:016x})")]
    AnotherNode { id: PeerId, label: String },
    #[error("it isn't in a cluster, and isn't about to found one with this peer")]
    Fresh,
    #[error("its lifelines are turned off")]
    NoLifeline,
    #[error("{}", version_mismatch(*.ours, *.yours))]
    Machine { ours: u32, yours: u32 },
}

/// Says which side of a connection has to be upgraded. `ours` is the log version of the side that refuses.
fn version_mismatch(ours: u32, yours: u32) -> String {
    if ours < yours {
        format!("its release doesn't support version {yours} of the log, so upgrade that server")
    } else {
        format!(
            "its log has version {ours}, which a build that supports version {yours} can't read"
        )
    }
}

/// The response to a hello.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum HelloReply {
    Welcome(ResponderIdentity),
    Refused(RefusalReason),
}

/// The reason why the first frame of a connection isn't a valid hello.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum HelloError {
    #[error("this isn't a Raft peer")]
    NotRaft,
    #[error("version {0} of the protocol isn't supported")]
    Version(u16),
    #[error(transparent)]
    Decode(#[from] codec::DecodeError),
    #[error("it calls itself {claimed:?}, but its certificate is that of {proved:?}")]
    Impostor { claimed: String, proved: String },
}

/// Checks that a peer has introduced itself with the label that it proved to have, if any; see [`crate::Net::proved_label`].
pub(crate) fn check_label(peer: &Peer, proved: Option<&String>) -> Result<(), HelloError> {
    match proved.filter(|proved| **proved != peer.label) {
        Some(proved) => {
            Err(HelloError::Impostor { claimed: peer.label.clone(), proved: proved.clone() })
        }
        None => Ok(()),
    }
}

impl Hello {
    /// Encodes the body of the hello frame. `machine` is the log version that this replica announces.
    pub(crate) fn to_body(&self, machine: u32) -> Bytes {
        let mut body = Vec::with_capacity(128);
        body.put_slice(&MAGIC);
        body.put_u16_le(VERSION);
        body.put_u32_le(machine);
        body.extend_from_slice(&codec::encode(self));
        body.into()
    }

    /// Decodes a hello and the log version that its sender announces. The magic and the protocol's version are checked
    /// before anything else is read.
    pub(crate) fn from_body(body: &[u8]) -> Result<(Self, u32), HelloError> {
        let rest = body.strip_prefix(&MAGIC).ok_or(HelloError::NotRaft)?;
        let (version, rest) = rest.split_first_chunk::<2>().ok_or(HelloError::NotRaft)?;
        let version = u16::from_le_bytes(*version);
        if version != VERSION {
            return Err(HelloError::Version(version));
        }
        let (machine, rest) = rest.split_first_chunk::<4>().ok_or(HelloError::NotRaft)?;
        Ok((codec::decode(rest)?, u32::from_le_bytes(*machine)))
    }

    /// Checks that the hello is meant for this cluster, group and node. The checks that depend on the bootstrap are
    /// made elsewhere.
    pub(crate) fn is_for(&self, cluster: &str, group: u64, me: &Peer) -> Result<(), RefusalReason> {
        if self.cluster != cluster {
            return Err(RefusalReason::Cluster { ours: cluster.to_owned() });
        }
        if self.group != group {
            return Err(RefusalReason::Group { ours: group });
        }
        let wants_id = self.to != 0 && self.to != me.id;
        let wants_label = !self.to_label.is_empty() && self.to_label != me.label;
        if wants_id || wants_label {
            return Err(RefusalReason::AnotherNode { id: me.id, label: me.label.clone() });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hello() -> Hello {
        let from = Peer { id: 1, label: "a".to_owned(), address: "h:1".to_owned() };
        Hello {
            cluster: "c".to_owned(),
            group: 0,
            cluster_id: 9,
            from,
            to: 2,
            to_label: "b".to_owned(),
            channel: ConnectionPurpose::Calls,
        }
    }

    #[test]
    fn a_hello_begins_with_its_magic_and_versions() {
        let body = hello().to_body(3);
        assert_eq!(&body[..14], b"QRAFT\0\xff\n\x02\0\x03\0\0\0");
        assert_eq!(Hello::from_body(&body), Ok((hello(), 3)));
    }

    #[test]
    fn another_version_is_named_before_its_hello_is_read() {
        let mut body = hello().to_body(3).to_vec();
        body[8] = 7;
        body.truncate(10);
        assert_eq!(Hello::from_body(&body), Err(HelloError::Version(7)));
    }

    #[test]
    fn what_is_no_hello_is_refused() {
        let body = hello().to_body(3);
        assert_eq!(Hello::from_body(b"GET / HTTP/1.1"), Err(HelloError::NotRaft));
        assert_eq!(Hello::from_body(&body[..9]), Err(HelloError::NotRaft));
        assert_eq!(Hello::from_body(&body[..13]), Err(HelloError::NotRaft));
        assert!(matches!(Hello::from_body(&body[..20]), Err(HelloError::Decode(_))));
    }

    #[test]
    fn only_who_was_dialled_answers() {
        let me = Peer { id: 2, label: "b".to_owned(), address: "h:2".to_owned() };
        assert_eq!(hello().is_for("c", 0, &me), Ok(()));
        let by_address = Hello { to: 0, to_label: String::new(), ..hello() };
        assert_eq!(by_address.is_for("c", 0, &me), Ok(()));
        assert!(matches!(hello().is_for("d", 0, &me), Err(RefusalReason::Cluster { .. })));
        assert!(matches!(hello().is_for("c", 1, &me), Err(RefusalReason::Group { .. })));
        for other in [Peer { id: 3, ..me.clone() }, Peer { label: "x".to_owned(), ..me.clone() }] {
            let refused = hello().is_for("c", 0, &other);
            assert!(matches!(refused, Err(RefusalReason::AnotherNode { .. })), "{refused:?}");
        }
    }
}
