//! Goes through the jobs in the order of their keys, in short steps: to search them, and to copy them.
//!
//! A job that was written by itself may lie between the jobs of a block. So the entries of `order` are read in *segments*, whose
//! jobs are sorted. A job's key is then a position that doesn't depend on how a node has grouped its jobs.

use std::{
    collections::BTreeSet,
    ops::{Bound, RangeBounds as _},
    time::{Duration, Instant},
};

use sled::IVec;
use state::{ErasedJobs, JobId, JobView, Order};

use super::{
    ArchiveError, EncodedJob, Key, Store,
    blocks::{self, ListedJob},
    guarded, number_in, state_tag,
};
use crate::node::{ArchivePage, ArchivePosition, ArchiveSearch};

/// The number of entries of `order` in a segment.
const SEGMENT_ENTRIES: usize = 32;
/// A step ends after this time, so that it blocks no thread for long.
const STEP_TIME: Duration = Duration::from_millis(100);
/// A step of a search ends once the records that it has found are this large, bytes.
const FOUND_BYTES_MAX: usize = 8 << 20;
/// The same for a step of a copy, during which no new job is written.
const COPIED_BYTES_MAX: usize = 1 << 20;

/// The entries of `order` that have the jobs of a range of keys. They may have other jobs, too.
struct Segment {
    entries: Vec<(IVec, IVec)>,
    range: (Bound<Key>, Bound<Key>),
    /// The key after which the next segment begins; `None` at the end.
    next: Option<Key>,
}

impl Segment {
    /// The jobs of the range in this order, each with its key and the index of its entry.
    fn jobs(&self, order: Order) -> Vec<(Key, usize, ListedJob<'_>)> {
        let mut jobs = Vec::new();
        for (index, (key, heading)) in self.entries.iter().enumerate() {
            for job in blocks::jobs_in(key, heading) {
                let key = Key::try_from(job.key).ok();
                let key = key.filter(|key| self.range.contains(key));
                jobs.extend(key.map(|key| (key, index, job)));
            }
        }

        jobs.sort_by_key(|(key, ..)| *key);
        if order == Order::NewestFirst {
            jobs.reverse();
        }
        jobs
    }
}

impl Store {
    /// Takes a step of a search.
    pub(in crate::archive) fn search(
        &self,
        search: &ArchiveSearch,
        erased: &ErasedJobs,
    ) -> Result<ArchivePage<JobView>, ArchiveError> {
        let ArchiveSearch { filter, after, limit } = search;
        let states: Vec<u8> = filter.states.iter().map(|state| state_tag(*state)).collect();
        let ids: BTreeSet<&[u8]> = filter.ids.iter().map(|id| id.as_str().as_bytes()).collect();
        let is_wanted = |job: &ListedJob<'_>| {
            (states.is_empty() || states.contains(&job.entry.state))
                && (ids.is_empty() || ids.contains(job.entry.id))
                && !erased.contains(number_in(job.key))
        };

        let mut jobs = Vec::new();
        let mut bytes = 0;
        let next = self.scan(*after, filter.order, is_wanted, |key, job, record| {
            if let Some(view) = self.decode(record, job).filter(|job| filter.matches_archived(job))
            {
                jobs.push((position_of(key), view));
                bytes += job.entry.record_bytes;
            }
            jobs.len() < *limit && bytes < FOUND_BYTES_MAX
        })?;
        Ok(ArchivePage { jobs, next })
    }

    /// Reads the next jobs that aren't erased, for another store. Also returns the position to continue after.
    pub(in crate::archive) fn copy_after(
        &self,
        after: ArchivePosition,
        erased: &ErasedJobs,
    ) -> Result<(Vec<EncodedJob>, Option<ArchivePosition>), ArchiveError> {
        let is_wanted = |job: &ListedJob<'_>| !erased.contains(number_in(job.key));
        let mut jobs = Vec::new();
        let mut bytes = 0;
        let next = self.scan(after, Order::OldestFirst, is_wanted, |key, job, record| {
            let id = str::from_utf8(job.entry.id).ok().and_then(|id| JobId::parse(id).ok());
            let own_part = record.get(job.offset..job.offset + job.entry.record_bytes);
            if let Some((id, record)) = id.zip(own_part) {
                jobs.push(EncodedJob { key, state: job.entry.state, id, record: record.to_vec() });
                bytes += record.len();
            }
            bytes < COPIED_BYTES_MAX
        })?;
        Ok((jobs, next))
    }

    /// Calls `visit` with each wanted job and the record of its entry, until that returns `false` or the step's time is over.
    /// Returns the position to continue after; `None` at the end.
    fn scan(
        &self,
        after: ArchivePosition,
        order: Order,
        is_wanted: impl Fn(&ListedJob<'_>) -> bool,
        mut visit: impl FnMut(Key, &ListedJob<'_>, &[u8]) -> bool,
    ) -> Result<Option<ArchivePosition>, ArchiveError> {
        let deadline = Instant::now() + STEP_TIME;
        let mut after = after.0.to_be_bytes();
        guarded(|| {
            loop {
                let segment = self.segment(after, order)?;
                let mut last_read = (usize::MAX, Vec::new());
                for (key, index, job) in segment.jobs(order) {
                    if !is_wanted(&job) {
                        continue;
                    }
                    if last_read.0 != index {
                        let (entry_key, heading) = &segment.entries[index];
                        last_read = (index, self.read(entry_key, heading)?);
                    }
                    if !visit(key, &job, &last_read.1) || Instant::now() >= deadline {
                        return Ok(Some(position_of(key)));
                    }
                }

                match segment.next {
                    Some(next) if Instant::now() < deadline => after = next,
                    next => return Ok(next.map(position_of)),
                }
            }
        })
    }

    /// The segment that follows a key in this order.
    fn segment(&self, after: Key, order: Order) -> sled::Result<Segment> {
        let mut entries: Vec<(IVec, IVec)> = match order {
            Order::OldestFirst => {
                let later = self.order.range((Bound::Excluded(after), Bound::Unbounded));
                later.take(SEGMENT_ENTRIES).collect::<sled::Result<_>>()?
            }
            Order::NewestFirst => {
                let earlier = self.order.range(..after).rev();
                earlier.take(SEGMENT_ENTRIES).collect::<sled::Result<_>>()?
            }
        };
        let last = entries.get(SEGMENT_ENTRIES - 1);
        let next = last.and_then(|(key, _)| Key::try_from(&**key).ok());
        let end = next.map_or(Bound::Unbounded, Bound::Included);
        let (range, highest) = match order {
            Order::OldestFirst => ((Bound::Excluded(after), end), next),
            Order::NewestFirst => ((end, Bound::Excluded(after)), Some(after)),
        };

        // A block has the key of its last job, which may lie beyond the range.
        if let Some(key) = highest.and_then(|key| self.blocks.enclosing_block_key(key))
            && !entries.iter().any(|(known, _)| **known == key)
            && let Some(heading) = self.order.get(key)?
        {
            entries.push((key[..].into(), heading));
        }
        Ok(Segment { entries, range, next })
    }
}

fn position_of(key: Key) -> ArchivePosition {
    ArchivePosition(u128::from_be_bytes(key))
}
