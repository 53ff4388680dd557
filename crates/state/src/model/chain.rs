//! The pinned hash function: xxh3 over little-endian bytes, with the same result on every machine.
//!
//! `#[derive(Hash)]` decides which fields are hashed. [`PinnedHasher`] decides how: integers are little-endian,
//! lengths and discriminants have 64 bits. Tests compare the results with golden values, because content hashes are
//! stored and replicas compare their hash chains.

use std::hash::{Hash, Hasher};

use xxhash_rust::xxh3::{Xxh3Default, xxh3_64, xxh3_64_with_seed, xxh3_128};

use crate::{ApplyResult, Claim, Conditions, Entry, JobId, NewJob, Rev};

/// The next link of the hash chain (S16). It covers the previous link, an entry and the results of that entry.
pub(crate) struct ChainHasher(PinnedHasher);

impl ChainHasher {
    /// Starts a link, before the entry is applied.
    #[inline]
    pub(crate) fn begin(before: u128, entry: &Entry) -> Self {
        // Created in place, because the hasher is too large to move around.
        let mut link = Self(PinnedHasher::default());
        before.hash(&mut link.0);
        entry.hash(&mut link.0);
        link
    }

    /// Finishes the link with the new revision, the replies and the changes. Returns the new end of the chain.
    #[inline]
    pub(crate) fn end(&mut self, rev: Rev, applied: &ApplyResult) -> u128 {
        rev.hash(&mut self.0);
        applied.hash(&mut self.0);
        self.0.chain()
    }
}

/// Hashes everything in a job. A second add with the same id is a duplicate only if the hashes are equal.
pub(crate) fn content_hash(job: &NewJob, conditions: Option<&Conditions>) -> u64 {
    match conditions {
        None => hash_of(job),
        Some(conditions) => hash_of(&(job, conditions)),
    }
}

/// Hashes the bytes of a stored payload.
pub(crate) fn payload_hash(bytes: &[u8]) -> u64 {
    xxh3_64(bytes)
}

/// Hashes everything in a claim. A second claim with the same request id is a repeat only if the hashes are equal.
pub(crate) fn claim_hash(claim: &Claim) -> u64 {
    hash_of(claim)
}

/// Returns a pseudo-random number from 0 to `bound`, inclusive, that depends only on the job's id and the attempt.
pub(crate) fn pseudo_random(job: &JobId, attempt: u32, bound: u64) -> u64 {
    let drawn = xxh3_64_with_seed(job.as_str().as_bytes(), u64::from(attempt));
    bound.checked_add(1).map_or(drawn, |range| drawn % range)
}

/// Returns the 8-byte index key of an id, which may be of any length. Half of the key comes from the first 10
/// characters (the millisecond of a ULID), the other half from a hash of the whole id. Ids that start with a timestamp, as generated ids do, get
/// keys that lie close together, so consecutive look-ups read the same memory. Very rarely, two ids have the same
/// key.
pub(crate) fn key_of(id: &str, hash: u64) -> u64 {
    // The lowest 5 bits are enough to distinguish the characters of generated ids.
    let pack = |characters: &[u8]| {
        characters.iter().fold(0, |first, byte| first << 5 | u64::from(byte & 31))
    };
    // With a known length, the compiler needs no loop.
    let first =
        id.as_bytes().first_chunk::<10>().map_or_else(|| pack(id.as_bytes()), |bytes| pack(bytes));
    first << 32 | hash & u64::from(u32::MAX)
}

/// Returns the hash of a value.
pub(crate) fn hash_of(value: &impl Hash) -> u64 {
    let mut hasher = PinnedHasher::default();
    value.hash(&mut hasher);
    hasher.finish()
}

/// The size of the hasher's buffer. Most writes are only a few bytes, and most values fit into the buffer completely.
const BUFFER_BYTES: usize = 512;

/// An xxh3 hasher whose result doesn't depend on the machine's byte order or word size.
struct PinnedHasher {
    buffer: [u8; BUFFER_BYTES],
    len: usize,
    /// The hash of the bytes that no longer fitted into the buffer, if any.
    before: Option<Xxh3Default>,
}

impl Default for PinnedHasher {
    #[inline]
    fn default() -> Self {
        Self { buffer: [0; BUFFER_BYTES], len: 0, before: None }
    }
}

impl PinnedHasher {
    fn chain(&self) -> u128 {
        let last = &self.buffer[..self.len];
        match &self.before {
            None => xxh3_128(last),
            Some(before) => {
                let mut whole = before.clone();
                whole.update(last);
                whole.digest128()
            }
        }
    }

    #[cold]
    fn spill(&mut self, bytes: &[u8]) {
        let before = self.before.get_or_insert_with(Xxh3Default::new);
        before.update(&self.buffer[..self.len]);
        self.len = 0;
        if bytes.len() < BUFFER_BYTES {
            self.write(bytes);
        } else {
            before.update(bytes);
        }
    }
}

impl Hasher for PinnedHasher {
    #[inline]
    fn write(&mut self, bytes: &[u8]) {
        match self.buffer.get_mut(self.len..self.len + bytes.len()) {
            Some(space) => {
                space.copy_from_slice(bytes);
                self.len += bytes.len();
            }
            None => self.spill(bytes),
        }
    }

    fn write_u16(&mut self, value: u16) {
        self.write(&value.to_le_bytes());
    }

    fn write_u32(&mut self, value: u32) {
        self.write(&value.to_le_bytes());
    }

    fn write_u64(&mut self, value: u64) {
        self.write(&value.to_le_bytes());
    }

    fn write_u128(&mut self, value: u128) {
        self.write(&value.to_le_bytes());
    }

    fn write_usize(&mut self, value: usize) {
        self.write_u64(value as u64);
    }

    fn write_i16(&mut self, value: i16) {
        self.write(&value.to_le_bytes());
    }

    fn write_i32(&mut self, value: i32) {
        self.write(&value.to_le_bytes());
    }

    fn write_i64(&mut self, value: i64) {
        self.write(&value.to_le_bytes());
    }

    fn write_i128(&mut self, value: i128) {
        self.write(&value.to_le_bytes());
    }

    fn write_isize(&mut self, value: isize) {
        self.write_i64(value as i64);
    }

    fn finish(&self) -> u64 {
        let last = &self.buffer[..self.len];
        match &self.before {
            None => xxh3_64(last),
            Some(before) => {
                let mut whole = before.clone();
                whole.update(last);
                whole.digest()
            }
        }
    }
}
