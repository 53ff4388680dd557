//! The only thread that writes to the archive.

use std::{
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use super::{
    directory,
    disk::{Options, Shared},
    error::ArchiveError,
    store::{EncodedJob, Store, StoredJobTotals},
    write_queue::NextBatch,
};
use crate::node::RemovedJob;

/// The most jobs to write before the writer does anything else.
const BATCH_JOBS: usize = 500;
/// The most bytes of jobs to hold in memory while they are written.
const ENCODED_BYTES_MAX: usize = 1 << 20;
/// The pause after a small batch, so that the next has enough jobs for a block.
const GATHER_FOR: Duration = Duration::from_millis(25);
/// The most jobs to evict at once: more than are written at once, so that lowered limits are reached.
const FORGET_JOBS: usize = 4 * BATCH_JOBS;
/// The most bytes that sled's files take for each byte of records, measured in `store/tests.rs`.
const FILES_PER_RECORDS: u64 = 3;
/// About the size of a record without the job's texts, bytes.
const RECORD_BYTES: u64 = 300;
/// The longest time before written jobs are flushed to the disk.
const FLUSH_EVERY: Duration = Duration::from_secs(1);

/// Opens the archive and writes jobs until no more come or an error occurs.
pub(super) fn run(shared: &Shared) {
    loop {
        let opened = directory::open(&shared.options.directory, &shared.unreadable);
        let written = opened.and_then(|(store, totals)| {
            let store = Arc::new(store);
            shared.publish(totals);
            shared.open(Arc::clone(&store));
            Writer { shared, store, totals, flushed_at: Instant::now(), has_space: true }.write()
        });
        match written {
            Ok(StopReason::SpaceNeeded) => shared.delete(),
            Ok(StopReason::Closed) => {
                shared.turn_off("the node is stopping");
                return;
            }
            Err(failure) => return shared.fail(&failure),
        }
    }
}

/// The reasons why writing ends without an error.
enum StopReason {
    /// No more jobs come.
    Closed,
    /// The queue needs the space of the files.
    SpaceNeeded,
}

struct Writer<'a> {
    shared: &'a Shared,
    store: Arc<Store>,
    totals: StoredJobTotals,
    flushed_at: Instant,
    has_space: bool,
}

impl Writer<'_> {
    fn write(mut self) -> Result<StopReason, ArchiveError> {
        let mut is_flushed = true;
        loop {
            if self.shared.must_delete.load(Ordering::Relaxed) {
                return Ok(StopReason::SpaceNeeded);
            }
            let timeout = if self.is_over() { Duration::ZERO } else { FLUSH_EVERY };
            let taken = match self.shared.write_queue.take(BATCH_JOBS, timeout) {
                NextBatch::Closed => return self.store.flush().map(|()| StopReason::Closed),
                NextBatch::Jobs(jobs) => {
                    is_flushed &= jobs.is_empty();
                    self.keep(&jobs)?;
                    jobs.len()
                }
            };
            self.forget()?;
            self.shared.publish(self.totals);
            if !is_flushed && self.flushed_at.elapsed() >= FLUSH_EVERY {
                self.store.flush()?;
                (is_flushed, self.flushed_at) = (true, Instant::now());
            }
            if (1..BATCH_JOBS).contains(&taken) {
                std::thread::sleep(GATHER_FOR);
            }
        }
    }

    fn keep(&mut self, jobs: &[RemovedJob]) -> Result<(), ArchiveError> {
        if jobs.is_empty() {
            return Ok(());
        }
        if !self.check_free_space() {
            self.shared.count_dropped(jobs.len());
            return Ok(());
        }
        // A block is evicted as a whole, so it must be a small part of the archive.
        let Options { jobs_max, bytes_max, .. } = self.shared.options;
        let block_jobs =
            usize::try_from((jobs_max / 100).min(bytes_max >> 20)).unwrap_or(usize::MAX);
        let (mut encoded, mut bytes) = (Vec::with_capacity(jobs.len()), 0);
        for job in jobs {
            let Some(retained_until) = job.job.retained_until() else { continue };
            match self.is_allowed(job).then(|| job.view()).flatten() {
                Some(view) => encoded.push(EncodedJob::new(retained_until, view)),
                None => self.shared.count_dropped(1),
            }
            bytes += job.job.content_bytes();
            if bytes >= ENCODED_BYTES_MAX {
                self.put(std::mem::take(&mut encoded), block_jobs)?;
                bytes = 0;
            }
        }
        self.put(encoded, block_jobs)
    }

    fn put(&mut self, jobs: Vec<EncodedJob>, block_jobs: usize) -> Result<(), ArchiveError> {
        let count = jobs.len();
        self.store.put(jobs, block_jobs, &mut self.totals)?;
        self.shared.count_written(count);
        Ok(())
    }

    /// Deducts the space for a job from what the node allows.
    fn is_allowed(&self, job: &RemovedJob) -> bool {
        let bytes = FILES_PER_RECORDS * (RECORD_BYTES + job.job.content_bytes() as u64);
        let take = |allowed: u64| allowed.checked_sub(bytes);
        self.shared.allowed_bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, take).is_ok()
    }

    /// Evicts the oldest jobs while there are too many.
    fn forget(&mut self) -> Result<(), ArchiveError> {
        let least = self.totals.jobs.saturating_sub(FORGET_JOBS as u64);
        while self.totals.jobs > least {
            if !self.is_over() || !self.store.remove_first(&mut self.totals)? {
                break;
            }
        }
        Ok(())
    }

    fn is_over(&self) -> bool {
        let Options { jobs_max, bytes_max, .. } = self.shared.options;
        self.totals.jobs > jobs_max || self.totals.bytes > bytes_max / FILES_PER_RECORDS
    }

    /// Whether the disk has space for the archive, so that the Raft log never lacks the space. Logs a warning when
    /// the space runs out.
    fn check_free_space(&mut self) -> bool {
        let Options { directory, reserve_bytes, space, .. } = &self.shared.options;
        let lacks_room = |free_bytes| free_bytes < *reserve_bytes;
        let has_space = !space.free_bytes(directory).is_ok_and(lacks_room);
        if self.has_space && !has_space {
            tracing::warn!("the disk is nearly full, so finished jobs aren't archived");
        }
        self.has_space = has_space;
        has_space
    }
}
