//! Entries of the log, in its records and in appends.
//!
//! ```text
//!   LogId        term 8 │ index 8
//!   Entry        LogId │ 0: nothing  1: [the machine's bytes]  2: Membership
//!   Membership   [[voter 8]] │ [id 8 │ Peer]
//!   Peer         id 8 │ [label] │ [address]
//! ```

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use openraft::{EntryPayload, vote::leader_id_std::CommittedLeaderId};
use serde::{Deserialize, Serialize, Serializer};

use crate::{
    Peer, PeerId,
    codec::DecodeError,
    consensus::types::{self, Command},
};

/// The position of an entry. A greater value is later, as in openraft.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct LogId {
    /// The term of the leader that appended the entry.
    pub(crate) term: u64,
    /// The index of the entry.
    pub(crate) index: u64,
}

impl From<types::LogId> for LogId {
    fn from(id: types::LogId) -> Self {
        let openraft::LogId { leader_id: CommittedLeaderId { term }, index } = id;
        Self { term, index }
    }
}

impl From<LogId> for types::LogId {
    fn from(LogId { term, index }: LogId) -> Self {
        Self { leader_id: CommittedLeaderId { term }, index }
    }
}

/// An entry of the log. After decoding it owns its payload; for encoding it borrows it
/// ([`BorrowedEntry`]).
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Entry<B = Bytes, M = Membership> {
    /// The position of the entry.
    log_id: LogId,
    payload: Payload<B, M>,
}

/// An entry that borrows its payload from openraft's entry, so that only the codec makes a copy.
pub(crate) type BorrowedEntry<'a> = Entry<&'a Bytes, BorrowedMembership<'a>>;

/// The payload of an entry. The variants' numbers are part of the format.
#[derive(Debug, Serialize, Deserialize)]
enum Payload<B, M> {
    /// No payload. A new leader begins its term with such an entry.
    Blank,
    /// Bytes that only the machine understands.
    Normal(B),
    /// A configuration that applies from this entry on.
    Membership(M),
}

impl<'a> From<&'a types::Entry> for BorrowedEntry<'a> {
    fn from(entry: &'a types::Entry) -> Self {
        let openraft::Entry { log_id, payload } = entry;
        let payload = match payload {
            EntryPayload::Blank => Payload::Blank,
            EntryPayload::Normal(Command(bytes)) => Payload::Normal(bytes),
            EntryPayload::Membership(membership) => Payload::Membership(membership.into()),
        };
        Self { log_id: (*log_id).into(), payload }
    }
}

impl Entry<&[u8]> {
    /// Makes the payload a slice of `source`, from which this entry must have been decoded.
    pub(crate) fn sliced_from(self, source: &Bytes) -> Entry {
        let payload = match self.payload {
            Payload::Blank => Payload::Blank,
            Payload::Normal(bytes) => Payload::Normal(source.slice_ref(bytes)),
            Payload::Membership(membership) => Payload::Membership(membership),
        };
        Entry { log_id: self.log_id, payload }
    }
}

impl TryFrom<Entry> for types::Entry {
    type Error = DecodeError;

    /// Fails if the entry has an invalid configuration.
    fn try_from(Entry { log_id, payload }: Entry) -> Result<Self, DecodeError> {
        let payload = match payload {
            Payload::Blank => EntryPayload::Blank,
            Payload::Normal(bytes) => EntryPayload::Normal(Command(bytes)),
            Payload::Membership(membership) => EntryPayload::Membership(membership.try_into()?),
        };
        Ok(Self { log_id: log_id.into(), payload })
    }
}

/// A configuration: the voters, and the addresses of all peers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Membership<V = Vec<BTreeSet<PeerId>>, P = BTreeMap<PeerId, Peer>> {
    /// The sets of voters, each of which must have a quorum. There is one set, or two during a
    /// change.
    voters: V,
    /// The voters and learners, by id.
    peers: P,
}

/// A configuration that borrows both parts from openraft's.
pub(crate) type BorrowedMembership<'a> = Membership<&'a [BTreeSet<PeerId>], BorrowedPeers<'a>>;

/// The peers of openraft's configuration, encoded as a map.
#[derive(Debug)]
pub(crate) struct BorrowedPeers<'a>(&'a types::Membership);

impl Serialize for BorrowedPeers<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.nodes())
    }
}

impl<'a> From<&'a types::Membership> for BorrowedMembership<'a> {
    fn from(membership: &'a types::Membership) -> Self {
        Self { voters: membership.get_joint_config(), peers: BorrowedPeers(membership) }
    }
}

impl From<&types::Membership> for Membership {
    fn from(membership: &types::Membership) -> Self {
        let peers = membership.nodes().map(|(id, peer)| (*id, peer.clone()));
        Self { voters: membership.get_joint_config().clone(), peers: peers.collect() }
    }
}

impl TryFrom<Membership> for types::Membership {
    type Error = DecodeError;

    /// Fails if a set of voters is empty, or a voter isn't among the peers.
    fn try_from(Membership { voters, peers }: Membership) -> Result<Self, DecodeError> {
        Self::new(voters, peers).map_err(|error| DecodeError(error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;

    // openraft hides the fields of a configuration. Claim: it has exactly the fields that are
    // encoded.
    #[test]
    fn every_field_of_a_configuration_is_encoded() {
        let membership = types::Membership::default();
        assert_eq!(format!("{membership:?}"), "Membership { configs: [], nodes: {} }");
    }

    #[test]
    fn a_configuration_without_the_address_of_a_voter_is_refused() {
        let membership = Membership { voters: vec![BTreeSet::from([2])], peers: BTreeMap::new() };
        let log_id = LogId { term: 1, index: 1 };
        let entry: Entry = Entry { log_id, payload: Payload::Membership(membership) };
        let read = codec::decode::<Entry>(&codec::encode(&entry)).unwrap();
        assert!(types::Entry::try_from(read).is_err());
    }
}
