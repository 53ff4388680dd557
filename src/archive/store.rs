//! The archive's files: three trees of one sled database.
//!
//! ```text
//!   order     retained until  u64 │ number  u64   ─▶  state  u8 │ record bytes  u32 │ id
//!   records   the same 16 bytes   │ part    u16   ─▶  up to 4 KiB of the record
//!   ids       id                                  ─▶  the 16 bytes of its last job
//! ```
//! All numbers are big-endian. So `order` read backwards is the history, with the job that left the state last at the
//! top, and read forwards it is the order in which jobs are evicted. Filtering a history by state only reads `order`.
//!
//! A job is written in the order `order`, `ids`, `records`, and evicted in the opposite order. So a crash can leave
//! an entry in `order` without its record. Such an entry is skipped, and evicted in its turn. Records are split into
//! parts, because sled writes a leaf of up to 16 values as a whole.

use std::{
    fmt,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use sled::{Db, IVec, Tree};

use super::{
    error::{ArchiveError, guarded},
    record,
};
use crate::{
    node::ArchiveQuery,
    queue::{ClockMs, JobId, JobNumber, JobState, JobView},
};

/// The size of sled's cache in memory, bytes.
const CACHE_BYTES: u64 = 16 << 20;
/// The size of the parts of a record, bytes.
const PART_BYTES: usize = 4 << 10;
/// The most entries of `order` that one history reads.
const SCAN_MAX: usize = 100_000;
const KEY_BYTES: usize = 16;
/// How long to wait for the lock on the files, and the pause between two tries.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);
const LOCK_PAUSE: Duration = Duration::from_millis(10);

type Key = [u8; KEY_BYTES];

/// The number and the size of the stored jobs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct StoredJobTotals {
    /// The number of jobs.
    pub(super) jobs: u64,
    /// The bytes of their records.
    pub(super) bytes: u64,
}

/// The open files.
pub(super) struct Store {
    db: Db,
    order: Tree,
    records: Tree,
    ids: Tree,
    /// The number of records that could not be read.
    unreadable: Arc<AtomicU64>,
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store").finish_non_exhaustive()
    }
}

/// A job's entry in the index `order`.
#[derive(Debug, Clone, PartialEq, Eq)]
struct IndexEntry {
    state: u8,
    record_bytes: u32,
    id: Vec<u8>,
}

/// Opens the database. If it was closed a moment ago, sled's threads may still hold its lock.
fn open_when_free(config: &sled::Config) -> sled::Result<Db> {
    let deadline = Instant::now() + LOCK_TIMEOUT;
    loop {
        match config.open() {
            // sled tells this error apart only by its text.
            Err(error)
                if error.to_string().contains("could not acquire lock")
                    && Instant::now() < deadline =>
            {
                std::thread::sleep(LOCK_PAUSE);
            }
            opened => return opened,
        }
    }
}

impl Store {
    /// Opens or creates the files in `directory`, and counts their jobs.
    pub(super) fn open(
        directory: &Path,
        unreadable: Arc<AtomicU64>,
    ) -> Result<(Self, StoredJobTotals), ArchiveError> {
        guarded(|| {
            // Without sled's own flushing thread: the writer flushes, where panics are caught.
            let config = sled::Config::new().path(directory).cache_capacity(CACHE_BYTES);
            let db = open_when_free(&config.flush_every_ms(None))?;
            let [order, records, ids] = ["order", "records", "ids"].map(|name| db.open_tree(name));
            let store = Self { db, order: order?, records: records?, ids: ids?, unreadable };
            let totals = store.count()?;
            Ok((store, totals))
        })
    }

    fn count(&self) -> sled::Result<StoredJobTotals> {
        let mut totals = StoredJobTotals::default();
        for entry in &self.order {
            totals.add(&entry?.1);
        }
        Ok(totals)
    }

    /// Writes a job. Changes nothing if the complete job is already stored.
    pub(super) fn put(
        &self,
        retained_until: ClockMs,
        job: JobView,
        totals: &mut StoredJobTotals,
    ) -> Result<(), ArchiveError> {
        let key = key(retained_until, job.number);
        let state = state_tag(job.state);
        let id = job.id.as_str().as_bytes().to_vec();
        let record = record::encode(job);
        let record_bytes = u32::try_from(record.len()).unwrap_or(u32::MAX);
        let heading = IndexEntry { state, record_bytes, id }.encode();
        guarded(|| {
            let before = self.order.insert(key, heading.clone())?;
            if let Some(before) = before {
                totals.subtract(&before);
                if before != heading {
                    self.remove_record(key)?;
                }
            }
            totals.add(&heading);
            self.name_last(key, &heading)?;
            self.put_record(key, &record)
        })
    }

    /// Points the id to this job, unless it already points to a later job.
    fn name_last(&self, key: Key, heading: &[u8]) -> sled::Result<()> {
        let id = IndexEntry::id_in(heading);
        let is_last = self.ids.get(id)?.is_none_or(|last| *last <= key[..]);
        if is_last {
            self.ids.insert(id, &key)?;
        }
        Ok(())
    }

    fn put_record(&self, key: Key, record: &[u8]) -> sled::Result<()> {
        let last = record.len().saturating_sub(1) / PART_BYTES;
        // Parts are written in order, so if the last part exists, all parts do.
        if self.records.contains_key(part_key(key, last))? {
            return Ok(());
        }
        for (part, bytes) in record.chunks(PART_BYTES).enumerate() {
            self.records.insert(part_key(key, part), bytes)?;
        }
        Ok(())
    }

    fn remove_record(&self, key: Key) -> sled::Result<()> {
        for part in self.records.scan_prefix(key).keys() {
            self.records.remove(part?)?;
        }
        Ok(())
    }

    /// Evicts the job that left the state first. Returns `false` if the store is empty.
    pub(super) fn remove_first(&self, totals: &mut StoredJobTotals) -> Result<bool, ArchiveError> {
        guarded(|| {
            let Some((key, heading)) = self.order.first()? else {
                *totals = StoredJobTotals::default();
                return Ok(false);
            };
            let id = IndexEntry::id_in(&heading);
            if self.ids.get(id)?.is_some_and(|last| last == key) {
                self.ids.remove(id)?;
            }
            if let Ok(key) = Key::try_from(&*key) {
                self.remove_record(key)?;
            }
            self.order.remove(&key)?;
            totals.subtract(&heading);
            Ok(true)
        })
    }

    /// Finds a job by its id. If several jobs had this id, finds the job that left the state last.
    pub(super) fn find(&self, id: &JobId) -> Result<Option<JobView>, ArchiveError> {
        guarded(|| {
            let Some(key) = self.ids.get(id.as_str())? else { return Ok(None) };
            let Some(heading) = self.order.get(&key)? else { return Ok(None) };
            Ok(self.read(&key, &heading)?.filter(|job| job.id == *id))
        })
    }

    /// The jobs that match the query, starting with the job that left the state last.
    pub(super) fn history(&self, wanted: &ArchiveQuery) -> Result<Vec<JobView>, ArchiveError> {
        let states: Vec<u8> = wanted.states.iter().map(|state| state_tag(*state)).collect();
        guarded(|| {
            let (mut jobs, mut bytes) = (Vec::new(), 0);
            for entry in self.order.iter().rev().take(SCAN_MAX) {
                let (key, heading) = entry?;
                let parsed = IndexEntry::decode(&heading);
                let is_fitting = states.is_empty() || states.contains(&parsed.state);
                if jobs.len() >= wanted.limit {
                    break;
                }
                let seen = wanted.except.get(&number_in(&key));
                let is_seen = seen.is_some_and(|id| id.as_str().as_bytes() == parsed.id);
                if !is_fitting || is_seen {
                    continue;
                }
                bytes += parsed.record_bytes as usize;
                if bytes > wanted.bytes_max && !jobs.is_empty() {
                    break;
                }
                jobs.extend(self.read(&key, &heading)?);
            }
            Ok(jobs)
        })
    }

    /// Reads a job's record. `None` if it can't be decoded, or if it is incomplete, because it is being written or
    /// evicted, or because of a crash.
    fn read(&self, key: &[u8], heading: &[u8]) -> sled::Result<Option<JobView>> {
        let whole = IndexEntry::decode(heading).record_bytes as usize;
        let mut bytes = Vec::new();
        for part in self.records.scan_prefix(key) {
            bytes.extend_from_slice(&part?.1);
            if bytes.len() > whole {
                break;
            }
        }
        if bytes.len() != whole {
            return Ok(None);
        }
        match record::decode(&bytes) {
            Ok(job) => Ok(Some(job)),
            Err(reason) => {
                if self.unreadable.fetch_add(1, Ordering::Relaxed) == 0 {
                    tracing::warn!(%reason, "a record of the archive is unreadable; further ones aren't logged");
                }
                Ok(None)
            }
        }
    }

    /// Writes all changes to the disk.
    pub(super) fn flush(&self) -> Result<(), ArchiveError> {
        guarded(|| self.db.flush()).map(|_| ())
    }

    /// The size of the files, bytes.
    #[cfg(test)]
    pub(super) fn size_on_disk(&self) -> u64 {
        self.db.size_on_disk().unwrap()
    }
}

impl IndexEntry {
    /// The bytes for the state and for the length of the record.
    const BYTES: usize = 1 + 4;

    fn encode(&self) -> IVec {
        let length = self.record_bytes.to_be_bytes();
        [&[self.state][..], &length, &self.id].concat().into()
    }

    /// A value that is too short becomes an entry without a state and without a record.
    fn decode(bytes: &[u8]) -> Self {
        let Some(([state, length @ ..], id)) = bytes.split_first_chunk::<{ Self::BYTES }>() else {
            return Self { state: 0, record_bytes: 0, id: Vec::new() };
        };
        let record_bytes = u32::from_be_bytes(*length);
        Self { state: *state, record_bytes, id: id.to_vec() }
    }

    fn id_in(bytes: &[u8]) -> &[u8] {
        bytes.get(Self::BYTES..).unwrap_or_default()
    }
}

impl StoredJobTotals {
    fn add(&mut self, heading: &[u8]) {
        self.jobs += 1;
        self.bytes += u64::from(IndexEntry::decode(heading).record_bytes);
    }

    fn subtract(&mut self, heading: &[u8]) {
        self.jobs = self.jobs.saturating_sub(1);
        let bytes = u64::from(IndexEntry::decode(heading).record_bytes);
        self.bytes = self.bytes.saturating_sub(bytes);
    }
}

fn key(retained_until: ClockMs, number: JobNumber) -> Key {
    let mut key = [0; KEY_BYTES];
    key[..8].copy_from_slice(&retained_until.0.to_be_bytes());
    key[8..].copy_from_slice(&number.0.to_be_bytes());
    key
}

fn number_in(key: &[u8]) -> JobNumber {
    let number = key.last_chunk().map_or(u64::MAX, |number| u64::from_be_bytes(*number));
    JobNumber(number)
}

fn part_key(key: Key, part: usize) -> [u8; KEY_BYTES + 2] {
    let part = u16::try_from(part).unwrap_or(u16::MAX).to_be_bytes();
    let mut bytes = [0; KEY_BYTES + 2];
    bytes[..KEY_BYTES].copy_from_slice(&key);
    bytes[KEY_BYTES..].copy_from_slice(&part);
    bytes
}

// The tags are stored on disk: never give a tag to another state.
const fn state_tag(state: JobState) -> u8 {
    match state {
        JobState::Completed => 1,
        JobState::Failed => 2,
        JobState::Cancelled => 3,
        JobState::Expired => 4,
        JobState::Scheduled
        | JobState::Blocked
        | JobState::Pending
        | JobState::Claimed
        | JobState::Running => 0,
    }
}

/// Part numbers have 16 bits, which must be enough for the longest record.
const _: () = assert!(record::RECORD_BYTES_MAX / PART_BYTES < u16::MAX as usize);

#[cfg(test)]
mod tests;
