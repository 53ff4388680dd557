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
//!
//! Jobs that arrive together share one entry and one record: see [`blocks`].

mod blocks;
mod scan;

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
use state::{ClockMs, ErasedJobs, JobId, JobNumber, JobState, JobView};

use self::blocks::{BLOCK_TAG, BlockIndex, ListedJob};
use super::{
    error::{ArchiveError, guarded},
    record,
};
use crate::node::{ArchivePosition, ArchiveQuery};

/// The size of sled's cache in memory, bytes.
const CACHE_BYTES: u64 = 16 << 20;
/// The size of the parts of a record, bytes.
const PART_BYTES: usize = 4 << 10;
/// The most jobs that one history looks at.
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
    blocks: BlockIndex,
    /// The number of records that could not be read.
    unreadable: Arc<AtomicU64>,
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store").finish_non_exhaustive()
    }
}

/// A job, ready to be written.
#[derive(Debug, Clone)]
pub(super) struct EncodedJob {
    key: Key,
    state: u8,
    id: JobId,
    record: Vec<u8>,
}

impl EncodedJob {
    pub(super) fn new(retained_until: ClockMs, job: JobView) -> Self {
        Self {
            key: key(retained_until, job.number),
            state: state_tag(job.state),
            id: job.id.clone(),
            record: record::encode(job),
        }
    }

    pub(super) fn position(&self) -> ArchivePosition {
        ArchivePosition(u128::from_be_bytes(self.key))
    }

    fn entry(&self) -> IndexEntry<'_> {
        IndexEntry {
            state: self.state,
            record_bytes: self.record.len(),
            id: self.id.as_str().as_bytes(),
        }
    }
}

/// A job's entry in the index `order`.
#[derive(Debug, Clone, Copy, Default)]
struct IndexEntry<'a> {
    state: u8,
    record_bytes: usize,
    id: &'a [u8],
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
            let store = Self {
                db,
                order: order?,
                records: records?,
                ids: ids?,
                blocks: BlockIndex::default(),
                unreadable,
            };
            let totals = store.load()?;
            Ok((store, totals))
        })
    }

    /// Counts the jobs, and indexes the blocks.
    fn load(&self) -> sled::Result<StoredJobTotals> {
        let mut totals = StoredJobTotals::default();
        for entry in &self.order {
            let (key, heading) = entry?;
            totals.add(&heading);
            if heading.first() == Some(&BLOCK_TAG) {
                self.blocks.insert(blocks::jobs_in(&key, &heading));
            }
        }
        self.remove_torn_block(&mut totals)?;
        Ok(totals)
    }

    /// Writes a job by itself. Changes nothing if the complete job is already stored.
    fn put_single(&self, job: &EncodedJob, totals: &mut StoredJobTotals) -> sled::Result<()> {
        let (key, id) = (job.key, job.id.as_str().as_bytes());
        if self.blocks.contains(key, id) {
            return Ok(());
        }
        let heading = IVec::from(job.entry().encode());
        if let Some(before) = self.order.insert(key, heading.clone())? {
            totals.subtract(&before);
            if before != heading {
                self.remove_record(key)?;
            }
        }
        totals.add(&heading);
        // The id may already point to a later job.
        if self.ids.get(id)?.is_none_or(|last| *last <= key[..]) {
            self.ids.insert(id, &key)?;
        }
        self.put_record(key, &job.record)
    }

    /// Parts are written in order, so if the last part exists, all parts do.
    fn has_record(&self, key: Key, bytes: usize) -> sled::Result<bool> {
        self.records.contains_key(part_key(key, bytes.saturating_sub(1) / PART_BYTES))
    }

    fn put_record(&self, key: Key, record: &[u8]) -> sled::Result<()> {
        if self.has_record(key, record.len())? {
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

    /// Evicts the job that left the state first, with its block. Returns `false` if the store is empty.
    pub(super) fn remove_first(&self, totals: &mut StoredJobTotals) -> Result<bool, ArchiveError> {
        guarded(|| {
            let Some((key, heading)) = self.order.first()? else {
                *totals = StoredJobTotals::default();
                return Ok(false);
            };
            let IndexEntry { state, id, .. } = IndexEntry::decode(&heading);
            if state == BLOCK_TAG {
                self.blocks.remove(&key);
            } else if self.ids.get(id)?.is_some_and(|last| last == key) {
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
            let id_bytes = id.as_str().as_bytes();
            let single = self.ids.get(id_bytes)?.and_then(|key| Key::try_from(&*key).ok());
            let is_it = |job: &ListedJob<'_>| {
                job.entry.id == id_bytes && single.is_none_or(|single| job.key >= &single[..])
            };
            for key in self.blocks.candidates(id_bytes, single).into_iter().chain(single) {
                let Some(heading) = self.order.get(key)? else { continue };
                if let Some(job) = blocks::jobs_in(&key, &heading).filter(is_it).last() {
                    return Ok(self
                        .decode(&self.read(&key, &heading)?, &job)
                        .filter(|job| job.id == *id));
                }
            }
            Ok(None)
        })
    }

    /// The jobs that match the query, starting with the job that left the state last.
    pub(super) fn history(
        &self,
        query: &ArchiveQuery,
        erased: &ErasedJobs,
    ) -> Result<Vec<JobView>, ArchiveError> {
        let states: Vec<u8> = query.states.iter().map(|state| state_tag(*state)).collect();
        let is_wanted = |job: &ListedJob<'_>| {
            let seen = query.except.get(&number_in(job.key));
            (states.is_empty() || states.contains(&job.entry.state))
                && !erased.contains(number_in(job.key))
                && seen.is_none_or(|id| id.as_str().as_bytes() != job.entry.id)
        };
        let is_visible = |job: &JobView| {
            query.restriction.as_ref().is_none_or(|restriction| restriction.has(&job.queue))
        };
        guarded(|| {
            let (mut jobs, mut bytes, mut scanned) = (Vec::new(), 0, 0);
            for entry in self.order.iter().rev() {
                let (key, heading) = entry?;
                if jobs.len() >= query.limit || scanned >= SCAN_MAX {
                    break;
                }
                let listed: Vec<_> = blocks::jobs_in(&key, &heading).collect();
                scanned += listed.len();
                let mut record = Vec::new();
                for job in listed.into_iter().rev().filter(is_wanted) {
                    let is_too_large = bytes + job.entry.record_bytes > query.bytes_max;
                    if jobs.len() >= query.limit || is_too_large && !jobs.is_empty() {
                        return Ok(jobs);
                    }
                    if record.is_empty() {
                        record = self.read(&key, &heading)?;
                    }
                    if let Some(view) = self.decode(&record, &job).filter(is_visible) {
                        bytes += job.entry.record_bytes;
                        jobs.push(view);
                    }
                }
            }
            Ok(jobs)
        })
    }

    /// Reads a record. Empty if it is incomplete, because it is being written or evicted, or because of a crash.
    fn read(&self, key: &[u8], heading: &[u8]) -> sled::Result<Vec<u8>> {
        let whole = IndexEntry::decode(heading).record_bytes;
        let mut bytes = Vec::new();
        for part in self.records.scan_prefix(key) {
            bytes.extend_from_slice(&part?.1);
            if bytes.len() > whole {
                break;
            }
        }
        Ok(if bytes.len() == whole { bytes } else { Vec::new() })
    }

    /// Decodes a job's part of a record.
    fn decode(&self, record: &[u8], job: &ListedJob<'_>) -> Option<JobView> {
        let decoded = record::decode(record.get(job.offset..)?.get(..job.entry.record_bytes)?);
        if let Err(reason) = &decoded
            && self.unreadable.fetch_add(1, Ordering::Relaxed) == 0
        {
            tracing::warn!(%reason, "a record of the archive is unreadable; further ones aren't logged");
        }
        decoded.ok()
    }

    /// Writes all changes to the disk.
    pub(super) fn flush(&self) -> Result<(), ArchiveError> {
        guarded(|| self.db.flush()).map(|_| ())
    }

    /// The number of ids outside blocks.
    #[cfg(test)]
    pub(super) fn single_jobs(&self) -> usize {
        self.ids.len()
    }

    /// The size of the files, bytes.
    #[cfg(test)]
    pub(super) fn size_on_disk(&self) -> u64 {
        self.db.size_on_disk().unwrap()
    }
}

impl<'a> IndexEntry<'a> {
    fn encode(&self) -> Vec<u8> {
        let length = u32::try_from(self.record_bytes).unwrap_or(u32::MAX).to_be_bytes();
        [&[self.state][..], &length, self.id].concat()
    }

    /// A value that is too short becomes an entry without a state and without a record.
    fn decode(bytes: &'a [u8]) -> Self {
        let Some(([state, length @ ..], id)) = bytes.split_first_chunk::<5>() else {
            return Self::default();
        };
        Self { state: *state, record_bytes: u32::from_be_bytes(*length) as usize, id }
    }
}

impl StoredJobTotals {
    fn add(&mut self, heading: &[u8]) {
        self.jobs += blocks::jobs_in(&[], heading).count() as u64;
        self.bytes += IndexEntry::decode(heading).record_bytes as u64;
    }

    fn subtract(&mut self, heading: &[u8]) {
        self.jobs = self.jobs.saturating_sub(blocks::jobs_in(&[], heading).count() as u64);
        self.bytes = self.bytes.saturating_sub(IndexEntry::decode(heading).record_bytes as u64);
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
