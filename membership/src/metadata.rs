//! Metadata: opaque bytes that each member publishes by gossip.
//!
//! ```text
//! item     version u8 = 1 │ bincode of ItemV1: tag u32 │ fields
//! ```
//!
//! Integers inside an item are fixed-width and little-endian. A new record spreads like a rumour. A member that joins
//! later or missed every copy asks the author, which sends it only to that member.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use bincode::Options as _;
use bytes::Bytes;
use foca::{BroadcastHandler, Invalidates};
use serde::{Deserialize, Serialize};

use crate::{
    Identity,
    identity::{InvalidIdentity, NAME_BYTES_MAX},
    member::METADATA_BYTES_MAX,
};

/// The version of this layout.
const VERSION: u8 = 1;

/// The longest item, bytes: version, tag, length and name, incarnation, version, length and bytes.
pub(crate) const ITEM_BYTES_MAX: usize =
    1 + 4 + (8 + NAME_BYTES_MAX) + 8 + 8 + (8 + METADATA_BYTES_MAX);

/// The most records that are kept. Beyond that, records of unknown members are dropped.
const RECORDS_MAX: usize = 4096;

/// The most requests that are answered per turn. The other members ask again.
const ASKED_MAX: usize = 64;

/// The metadata that one incarnation of a member published.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MetadataRecord {
    pub(crate) name: Arc<str>,
    pub(crate) version: MetadataVersion,
    pub(crate) bytes: Bytes,
}

/// The version of a member's metadata. The greatest version wins.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct MetadataVersion {
    /// The incarnation that published it.
    pub(crate) incarnation: u64,
    /// The version within that incarnation, counted from 1; 0 means that nothing is known.
    pub(crate) version: u64,
}

/// The reason why an item wasn't understood. Nothing changed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BroadcastItemError {
    #[error("metadata version {0} isn't supported")]
    Version(u8),
    #[error("an empty item")]
    Empty,
    #[error("malformed item: {0}")]
    Malformed(#[from] bincode::Error),
    #[error(transparent)]
    Name(#[from] InvalidIdentity),
    #[error("the metadata is too long: {0} bytes")]
    TooLong(usize),
}

/// The tags count from 0 in this order and are part of the format.
#[derive(Debug, Serialize, Deserialize)]
enum BroadcastItemV1<'a> {
    Record {
        name: &'a str,
        incarnation: u64,
        version: u64,
        bytes: &'a [u8],
    },
    /// "I have this version of your metadata." The receiver answers if it has a later version.
    Request {
        incarnation: u64,
        version: u64,
    },
}

impl MetadataRecord {
    pub(crate) fn new(identity: &Identity, version: u64, bytes: Bytes) -> Self {
        let version = MetadataVersion { incarnation: identity.incarnation(), version };
        Self { name: identity.shared_name(), version, bytes }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let MetadataVersion { incarnation, version } = self.version;
        encode(&BroadcastItemV1::Record {
            name: &self.name,
            incarnation,
            version,
            bytes: &self.bytes,
        })
    }
}

/// Encodes a request to a member for metadata later than `known`.
pub(crate) fn encode_request(known: MetadataVersion) -> Vec<u8> {
    encode(&BroadcastItemV1::Request { incarnation: known.incarnation, version: known.version })
}

fn encode(item: &BroadcastItemV1<'_>) -> Vec<u8> {
    let mut bytes = vec![VERSION];
    options().serialize_into(&mut bytes, item).expect("an item is plain and within its limits");
    bytes
}

fn decode(item: &[u8]) -> Result<BroadcastItemV1<'_>, BroadcastItemError> {
    match item.split_first() {
        Some((&VERSION, rest)) => Ok(options().deserialize(rest)?),
        Some((&version, _)) => Err(BroadcastItemError::Version(version)),
        None => Err(BroadcastItemError::Empty),
    }
}

fn options() -> impl bincode::Options {
    let limit = ITEM_BYTES_MAX as u64;
    bincode::DefaultOptions::new().with_fixint_encoding().with_limit(limit).reject_trailing_bytes()
}

/// The latest record of each name. foca has one handle and passes it each item that it receives.
#[derive(Debug, Clone, Default)]
pub(crate) struct MetadataStore(Arc<Mutex<StoreState>>);

#[derive(Debug, Default)]
struct StoreState {
    latest: BTreeMap<Arc<str>, MetadataRecord>,
    /// The records that arrived since they were last taken.
    fresh: Vec<MetadataRecord>,
    /// The members that asked for this member's metadata, and the version that they have.
    requested: Vec<(Identity, MetadataVersion)>,
}

impl MetadataStore {
    /// Returns the metadata that exactly this incarnation published last.
    pub(crate) fn get(&self, identity: &Identity) -> Option<Bytes> {
        let state = self.state();
        let record = state.latest.get(identity.name())?;
        let is_its = record.version.incarnation == identity.incarnation();
        is_its.then(|| record.bytes.clone())
    }

    /// Returns the latest known version under this name, or the default version if none is known.
    pub(crate) fn edition(&self, name: &str) -> MetadataVersion {
        self.state().latest.get(name).map_or_else(MetadataVersion::default, |record| record.version)
    }

    pub(crate) fn take_fresh(&self) -> Vec<MetadataRecord> {
        std::mem::take(&mut self.state().fresh)
    }

    pub(crate) fn take_requested(&self) -> Vec<(Identity, MetadataVersion)> {
        std::mem::take(&mut self.state().requested)
    }

    /// Drops the records of unknown members if there are too many records.
    pub(crate) fn shrink(&self, is_known: impl Fn(&str) -> bool) {
        let mut state = self.state();
        if state.latest.len() > RECORDS_MAX {
            state.latest.retain(|name, _| is_known(name));
        }
    }

    fn state(&self) -> MutexGuard<'_, StoreState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl StoreState {
    /// Keeps the record if it is later than the known one, and returns whether it was kept.
    fn on_record(&mut self, record: MetadataRecord) -> bool {
        let known = self.latest.get(&record.name).map(|known| known.version);
        let has_room = known.is_some() || self.latest.len() <= RECORDS_MAX;
        if !has_room || known.is_some_and(|known| known >= record.version) {
            return false;
        }
        self.latest.insert(record.name.clone(), record.clone());
        self.fresh.push(record);
        true
    }
}

/// The name and version that identify a record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BroadcastKey {
    name: Arc<str>,
    version: MetadataVersion,
}

impl Invalidates for BroadcastKey {
    fn invalidates(&self, other: &Self) -> bool {
        self.name == other.name && self.version >= other.version
    }
}

impl BroadcastHandler<Identity> for MetadataStore {
    type Key = BroadcastKey;
    type Error = BroadcastItemError;

    /// Handles an item. Without a sender it is this member's own, which is spread again even though it
    /// is known.
    fn receive_item(
        &mut self,
        item: &[u8],
        sender: Option<&Identity>,
    ) -> Result<Option<BroadcastKey>, BroadcastItemError> {
        match (decode(item)?, sender) {
            (BroadcastItemV1::Record { name, incarnation, version, bytes }, _) => {
                if bytes.len() > METADATA_BYTES_MAX {
                    return Err(BroadcastItemError::TooLong(bytes.len()));
                }
                Identity::check_name(name)?;
                let version = MetadataVersion { incarnation, version };
                let key = BroadcastKey { name: name.into(), version };
                let bytes = Bytes::copy_from_slice(bytes);
                let is_new = self.state().on_record(MetadataRecord {
                    name: key.name.clone(),
                    version,
                    bytes,
                });
                Ok((is_new || sender.is_none()).then_some(key))
            }
            (BroadcastItemV1::Request { incarnation, version }, Some(sender)) => {
                let mut state = self.state();
                if state.requested.len() < ASKED_MAX {
                    state
                        .requested
                        .push((sender.clone(), MetadataVersion { incarnation, version }));
                }
                Ok(None)
            }
            (BroadcastItemV1::Request { .. }, None) => Ok(None),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn n1() -> Identity {
        Identity::new("n1", "10.0.0.1:8771".parse().unwrap(), 0x0102).unwrap()
    }

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat()
    }

    fn record(incarnation: u64, version: u64, bytes: &'static [u8]) -> Vec<u8> {
        let version = MetadataVersion { incarnation, version };
        MetadataRecord { name: "n1".into(), version, bytes: Bytes::from_static(bytes) }.encode()
    }

    #[test]
    fn items_have_their_golden_bytes() {
        let item = MetadataRecord::new(&n1(), 3, Bytes::from_static(b"abc")).encode();
        let golden = [
            "01",                   // version
            "00000000",             // bulletin
            "02000000000000006e31", // name
            "0201000000000000",     // incarnation
            "0300000000000000",     // version
            "0300000000000000",
            "616263", // bytes
        ];
        assert_eq!(hex(&item), golden.concat());
        let item = encode_request(MetadataVersion { incarnation: 0x0102, version: 3 });
        assert_eq!(hex(&item), "0101000000".to_owned() + "0201000000000000" + "0300000000000000");
    }

    #[test]
    fn a_later_edition_replaces_an_earlier_one_and_a_stale_one_dies_out() {
        let mut metadata_store = MetadataStore::default();
        let from = Some(&n1()).cloned();
        let mut take = |item: &[u8]| metadata_store.receive_item(item, from.as_ref()).unwrap();
        let first = take(&record(0x0102, 1, b"1")).unwrap();
        let second = take(&record(0x0102, 2, b"2")).unwrap();
        assert!(second.invalidates(&first) && !first.invalidates(&second));
        assert_eq!(take(&record(0x0102, 2, b"2")), None, "known");
        assert_eq!(take(&record(0x0102, 1, b"1")), None, "stale");
        assert_eq!(take(&record(0x0101, 9, b"0")), None, "of an earlier life");
        assert_eq!(metadata_store.get(&n1()).unwrap(), "2");
        assert_eq!(metadata_store.take_fresh().len(), 2);
    }

    #[test]
    fn metadata_is_never_shown_of_another_life() {
        let mut metadata_store = MetadataStore::default();
        metadata_store.receive_item(&record(0x0103, 1, b"later"), Some(&n1())).unwrap();
        assert_eq!(metadata_store.get(&n1()), None);
    }

    #[test]
    fn the_own_record_is_repeated() {
        let mut metadata_store = MetadataStore::default();
        assert!(metadata_store.receive_item(&record(1, 1, b""), None).unwrap().is_some());
        assert!(metadata_store.receive_item(&record(1, 1, b""), None).unwrap().is_some());
    }

    #[test]
    fn malformed_items_are_refused_and_requests_are_bounded() {
        let mut metadata_store = MetadataStore::default();
        let whole = record(1, 1, b"abc");
        for length in 0..whole.len() {
            assert!(
                metadata_store.receive_item(&whole[..length], Some(&n1())).is_err(),
                "{length}"
            );
        }
        let spaced = MetadataRecord {
            name: "n 1".into(),
            version: MetadataVersion::default(),
            bytes: "".into(),
        };
        assert!(metadata_store.receive_item(&spaced.encode(), Some(&n1())).is_err());
        let bytes = Bytes::from(vec![0; METADATA_BYTES_MAX + 1]);
        let long = MetadataRecord { name: "n".into(), version: MetadataVersion::default(), bytes };
        assert!(matches!(
            metadata_store.receive_item(&long.encode(), Some(&n1())),
            Err(BroadcastItemError::TooLong(769))
        ));
        assert!(metadata_store.take_fresh().is_empty());
        for _ in 0..=ASKED_MAX {
            metadata_store
                .receive_item(&encode_request(MetadataVersion::default()), Some(&n1()))
                .unwrap();
        }
        assert_eq!(metadata_store.take_requested().len(), ASKED_MAX);
    }

    #[test]
    fn the_number_of_records_is_bounded() {
        let mut metadata_store = MetadataStore::default();
        for number in 0..2 * RECORDS_MAX {
            let name = Arc::from(format!("n{number}"));
            let item =
                MetadataRecord { name, version: MetadataVersion::default(), bytes: "".into() }
                    .encode();
            metadata_store.receive_item(&item, Some(&n1())).unwrap();
        }
        assert_eq!(metadata_store.state().latest.len(), RECORDS_MAX + 1);
        metadata_store.shrink(|name| name == "n7");
        assert_eq!(metadata_store.state().latest.len(), 1);
    }
}
