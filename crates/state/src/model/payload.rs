//! Payloads. Since log version 5, the state keeps only short payloads. It hands long payloads to its owner, which stores them in
//! files, and remembers their revision, length and hash.

use std::{
    hash::{Hash, Hasher},
    ops::Bound,
    sync::Arc,
};

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::{JobId, JobNumber, Rev, State, Version, model::chain};

/// The length from which payloads are stored outside the state, bytes. The data about a stored payload and its offset in a file
/// takes almost as much memory as a shorter payload.
pub const STORED_MIN: usize = 256;

/// A payload. The rules never read its content.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Payload {
    /// The bytes, as the caller sent them.
    pub bytes: PayloadBytes,
    /// The media type, `application/json` for the native API.
    #[serde(deserialize_with = "crate::model::ids::shared_text")]
    pub content_type: Arc<str>,
}

/// The bytes of a payload, or the data that stands for them. Commands always have the bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PayloadBytes {
    /// The bytes.
    Here(Bytes),
    /// The state's owner has the bytes.
    Stored(StoredPayload),
}

/// Identifies a payload that the state's owner has stored. Equal on all replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct StoredPayload {
    /// The revision that brought the payload into the state. No other payload has it.
    pub rev: Rev,
    /// The length, bytes.
    pub len: u32,
    /// The hash of the bytes ([`StoredPayload::is_of`]).
    pub hash: u64,
}

/// The payloads that the owner of the state must store after an entry, in the order of their revisions. The state has their hashes,
/// so these copies don't count when replicas compare their results: all values are equal and hash to nothing.
#[derive(Debug, Clone, Default)]
pub struct PayloadsToStore(pub Vec<(Rev, Bytes)>);

impl PartialEq for PayloadsToStore {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for PayloadsToStore {}

impl Hash for PayloadsToStore {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

impl StoredPayload {
    /// Whether these are the bytes of this payload.
    pub fn is_of(&self, bytes: &[u8]) -> bool {
        self.len as usize == bytes.len() && self.hash == chain::payload_hash(bytes)
    }

    /// What stands for this payload in a backup that leaves it out. No bytes match it.
    #[must_use]
    pub fn to_lost(self) -> Self {
        Self { len: 0, ..self }
    }

    /// Whether a backup has left this payload out. All other stored payloads have at least [`STORED_MIN`] bytes.
    pub fn is_lost(&self) -> bool {
        self.len == 0
    }
}

impl PayloadBytes {
    /// The length of the payload, bytes.
    pub fn len(&self) -> usize {
        match self {
            Self::Here(bytes) => bytes.len(),
            Self::Stored(stored) => stored.len as usize,
        }
    }

    /// Whether the payload has no bytes.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The bytes; `None` if the state's owner has them.
    pub fn inline_bytes(&self) -> Option<&Bytes> {
        match self {
            Self::Here(bytes) => Some(bytes),
            Self::Stored(_) => None,
        }
    }

    /// The data that stands for the bytes; `None` if the bytes are here.
    pub fn stored(&self) -> Option<&StoredPayload> {
        match self {
            Self::Here(_) => None,
            Self::Stored(stored) => Some(stored),
        }
    }

    /// Keeps the first `len` bytes. A stored payload then no longer matches its hash.
    pub fn truncate(&mut self, len: u32) {
        match self {
            Self::Here(bytes) => bytes.truncate(len as usize),
            Self::Stored(stored) => stored.len = stored.len.min(len),
        }
    }

    /// Whether this payload has the same bytes as the payload of a command.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Stored(stored), Self::Here(bytes)) => stored.is_of(bytes),
            _ => self == other,
        }
    }
}

impl Default for PayloadBytes {
    fn default() -> Self {
        Self::Here(Bytes::new())
    }
}

impl<T: Into<Bytes>> From<T> for PayloadBytes {
    fn from(bytes: T) -> Self {
        Self::Here(bytes.into())
    }
}

/// Hashes bytes that are here without a mark, as all earlier versions did.
impl Hash for PayloadBytes {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        match self {
            Self::Here(bytes) => bytes.hash(hasher),
            Self::Stored(stored) => stored.hash(hasher),
        }
    }
}

/// Writes bytes that are here without a mark, as all earlier versions did. A stored payload becomes empty: in a snapshot, the record
/// before the job stands for it.
impl Serialize for PayloadBytes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.inline_bytes().unwrap_or(&Bytes::new()).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for PayloadBytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Bytes::deserialize(deserializer).map(Self::Here)
    }
}

impl State {
    /// Hands the payload of the next revision to the owner of the state, if the payload is long. Returns what the state keeps.
    pub(crate) fn store_payload(&mut self, payload: PayloadBytes) -> PayloadBytes {
        match payload {
            PayloadBytes::Here(bytes)
                if self.version >= Version::FIFTH && bytes.len() >= STORED_MIN =>
            {
                let rev = Rev(self.rev.0 + 1);
                let len = u32::try_from(bytes.len()).expect("an entry is shorter");
                let hash = chain::payload_hash(&bytes);
                self.effects.to_store.0.push((rev, bytes));
                PayloadBytes::Stored(StoredPayload { rev, len, hash })
            }
            payload => payload,
        }
    }

    /// Looks at up to `jobs` jobs after this number, oldest first. Returns those with a stored payload, and the number of the last
    /// job that it looked at. `None` if no later job has one.
    pub fn stored_after(
        &self,
        after: Option<JobNumber>,
        jobs: usize,
    ) -> Option<(Vec<(JobId, StoredPayload)>, JobNumber)> {
        if self.stored_bytes() == 0 {
            return None;
        }
        let (mut found, mut last) = (Vec::new(), None);
        for job in self.jobs.after(after.map_or(Bound::Unbounded, Bound::Excluded)).take(jobs) {
            found.extend(job.stored_payload().map(|payload| (job.unpack().id.clone(), payload)));
            last = Some(job.number());
        }
        Some((found, last?))
    }

    /// The total length of the stored payloads of all jobs, bytes.
    pub fn stored_bytes(&self) -> u64 {
        self.indexes.stored_bytes
    }
}
