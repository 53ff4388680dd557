//! Blocks: consecutive jobs that are written and evicted as one, because each operation of sled costs more than encoding a job.
//!
//! ```text
//!   order     the last job's key  ─▶  255 │ record bytes  u32 │ for each job: key │ entry bytes  u16 │ its entry
//!   records   the records of the jobs, one after the other
//! ```
//! Their ids aren't in `ids`. Instead, four bytes of each id's hash stay in memory. Blocks are only appended, so they never overlap.
//! A job that arrives out of order, such as a dead letter or a job that leaves again after a restart, is written by itself unless
//! a block has it.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{BuildHasher as _, RandomState},
    sync::RwLock,
};

use state::JobState;

use super::{
    ArchiveError, EncodedJob, IndexEntry, KEY_BYTES, Key, Store, StoredJobTotals, guarded,
    state_tag,
};

/// Takes the place of a job's state in `order`.
pub(super) const BLOCK_TAG: u8 = u8::MAX;
/// Fewer jobs aren't worth the memory of a block.
const JOBS_MIN: usize = 8;
/// The most bytes of records in a block. Reading one job reads them all.
const BYTES_MAX: usize = 64 << 10;
const UNPOISONED: &str = "nothing panics while the blocks are locked";

/// A job that a value of `order` lists.
pub(super) struct ListedJob<'a> {
    pub(super) key: &'a [u8],
    pub(super) entry: IndexEntry<'a>,
    /// The start of the job's part of the record.
    pub(super) offset: usize,
}

/// The jobs of a value of `order`: one, or those of a block.
pub(super) fn jobs_in<'a>(key: &'a [u8], heading: &'a [u8]) -> impl Iterator<Item = ListedJob<'a>> {
    let entry = IndexEntry::decode(heading);
    let single = (entry.state != BLOCK_TAG).then_some(ListedJob { key, entry, offset: 0 });
    let (mut list, mut end) = (if single.is_some() { &[] } else { entry.id }, 0);
    single.into_iter().chain(std::iter::from_fn(move || {
        let (key, rest) = list.split_at_checked(KEY_BYTES)?;
        let (length, rest) = rest.split_first_chunk()?;
        let (entry, rest) = rest.split_at_checked(u16::from_be_bytes(*length).into())?;
        let job = ListedJob { key, entry: IndexEntry::decode(entry), offset: end };
        (list, end) = (rest, end + job.entry.record_bytes);
        Some(job)
    }))
}

/// Finds the blocks that may have an id.
#[derive(Debug, Default)]
pub(super) struct BlockIndex {
    hasher: RandomState,
    by_last_key: RwLock<BTreeMap<Key, Block>>,
}

#[derive(Debug)]
struct Block {
    first_key: Key,
    hashes: Box<[u32]>,
}

impl BlockIndex {
    fn hash(&self, id: &[u8]) -> u32 {
        (self.hasher.hash_one(id) >> 32) as u32
    }

    pub(super) fn insert<'a>(&self, jobs: impl Iterator<Item = ListedJob<'a>>) {
        let (keys, hashes): (Vec<Key>, Vec<u32>) = jobs
            .filter_map(|job| Some((Key::try_from(job.key).ok()?, self.hash(job.entry.id))))
            .unzip();
        if let [first_key, .., last_key] = keys[..] {
            self.by_last_key
                .write()
                .expect(UNPOISONED)
                .insert(last_key, Block { first_key, hashes: hashes.into() });
        }
    }

    pub(super) fn remove(&self, key: &[u8]) {
        self.by_last_key.write().expect(UNPOISONED).remove(key);
    }

    fn last_key(&self) -> Option<Key> {
        self.by_last_key.read().expect(UNPOISONED).keys().next_back().copied()
    }

    /// The key of the block whose jobs are around this key, or include it.
    pub(super) fn enclosing_block_key(&self, key: Key) -> Option<Key> {
        let blocks = self.by_last_key.read().expect(UNPOISONED);
        let (last_key, block) = blocks.range(key..).next()?;
        (block.first_key <= key).then_some(*last_key)
    }

    /// Whether a block has this job, or occupies its key.
    pub(super) fn contains(&self, key: Key, id: &[u8]) -> bool {
        let blocks = self.by_last_key.read().expect(UNPOISONED);
        blocks.range(key..).next().is_some_and(|(last_key, block)| {
            *last_key == key || block.first_key <= key && block.hashes.contains(&self.hash(id))
        })
    }

    /// The keys of the blocks after `after` that probably have this id, newest first.
    pub(super) fn candidates(&self, id: &[u8], after: Option<Key>) -> Vec<Key> {
        let (hash, blocks) = (self.hash(id), self.by_last_key.read().expect(UNPOISONED));
        let later = blocks.range(after.unwrap_or_default()..).rev();
        later.filter(|(_, block)| block.hashes.contains(&hash)).map(|(key, _)| *key).collect()
    }
}

impl Store {
    /// Writes the jobs that aren't stored yet, in blocks of up to `block_jobs`.
    pub(in crate::archive) fn put(
        &self,
        mut jobs: Vec<EncodedJob>,
        block_jobs: usize,
        totals: &mut StoredJobTotals,
    ) -> Result<(), ArchiveError> {
        jobs.sort_by_key(|job| job.key);
        jobs.dedup_by_key(|job| job.key);
        guarded(|| {
            // Failed jobs leave at any time, and one with a key in the future would make all others late.
            let (end, failed) = (self.blocks.last_key(), state_tag(JobState::Failed));
            let (mut late, mut new): (Vec<_>, Vec<_>) =
                jobs.into_iter().partition(|job| job.state == failed || Some(job.key) <= end);
            if let [first, .., last] = &new[..] {
                let stored = self
                    .order
                    .range(first.key..=last.key)
                    .keys()
                    .collect::<Result<BTreeSet<_>, _>>()?;
                late.extend(new.extract_if(.., |job| stored.contains(&job.key[..])));
            }
            late.iter().try_for_each(|job| self.put_single(job, totals))?;
            let mut new = &new[..];
            while !new.is_empty() {
                let mut bytes = 0;
                let fits = |job: &&EncodedJob| {
                    bytes += job.record.len();
                    bytes <= BYTES_MAX
                };
                let (block, rest) =
                    new.split_at(new.iter().take(block_jobs).take_while(fits).count().max(1));
                match block {
                    [.., last] if block.len() >= JOBS_MIN => {
                        self.put_block(last.key, block, totals)?;
                    }
                    few => few.iter().try_for_each(|job| self.put_single(job, totals))?,
                }
                new = rest;
            }
            Ok(())
        })
    }

    fn put_block(
        &self,
        key: Key,
        jobs: &[EncodedJob],
        totals: &mut StoredJobTotals,
    ) -> sled::Result<()> {
        let record = jobs.iter().map(|job| &job.record[..]).collect::<Vec<_>>().concat();
        let mut heading =
            IndexEntry { state: BLOCK_TAG, record_bytes: record.len(), id: &[] }.encode();
        for job in jobs {
            let entry = job.entry().encode();
            heading.extend(job.key);
            heading.extend(u16::try_from(entry.len()).expect("ids are short").to_be_bytes());
            heading.extend(entry);
        }
        self.order.insert(key, &heading[..])?;
        totals.add(&heading);
        self.put_record(key, &record)?;
        self.blocks.insert(jobs_in(&key, &heading));
        Ok(())
    }

    /// Removes the last block if a crash has cut it short, so that its jobs can be written again.
    pub(super) fn remove_torn_block(&self, totals: &mut StoredJobTotals) -> sled::Result<()> {
        if let Some(key) = self.blocks.last_key()
            && let Some(heading) = self.order.get(key)?
            && !self.has_record(key, IndexEntry::decode(&heading).record_bytes)?
        {
            self.blocks.remove(&key);
            self.remove_record(key)?;
            self.order.remove(key)?;
            totals.subtract(&heading);
        }
        Ok(())
    }
}
