//! The only thread that writes to the archive.

use std::{
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use super::{
    directory,
    disk::{CompactionReply, Options, Shared},
    error::ArchiveError,
    rewrite::Rewrite,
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
    let directory = &shared.options.directory;
    // A compaction's caller gets its result once the archive can be read again.
    let mut compacted: Option<(CompactionReply, Result<(), ArchiveError>)> = None;
    loop {
        let written = directory::open(directory, &shared.unreadable).and_then(|(store, totals)| {
            let store = Arc::new(store);
            shared.publish(totals);
            shared.open(Arc::clone(&store));
            if let Some((reply, result)) = compacted.take() {
                drop(reply.send(result));
            }
            Writer::new(shared, store, totals).write()
        });
        match written {
            Ok(StopReason::SpaceNeeded) => shared.delete(),
            Ok(StopReason::Rewritten(reply)) => {
                shared.close();
                let replaced = directory::replace_with_copy(directory);
                let result =
                    replaced.map_err(|error| ArchiveError::from_io("cannot replace it", &error));
                compacted = Some((reply, result));
            }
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
    /// A copy without the erased jobs is complete.
    Rewritten(CompactionReply),
}

struct Writer<'a> {
    shared: &'a Shared,
    store: Arc<Store>,
    totals: StoredJobTotals,
    flushed_at: Instant,
    has_space: bool,
    /// The compaction that is under way, and its caller.
    rewrite: Option<(Rewrite, CompactionReply)>,
}

impl<'a> Writer<'a> {
    fn new(shared: &'a Shared, store: Arc<Store>, totals: StoredJobTotals) -> Self {
        Self { shared, store, totals, flushed_at: Instant::now(), has_space: true, rewrite: None }
    }

    fn write(mut self) -> Result<StopReason, ArchiveError> {
        let mut is_flushed = true;
        loop {
            if self.shared.must_delete.load(Ordering::Relaxed) {
                return Ok(StopReason::SpaceNeeded);
            }

            let is_busy = self.is_over() || self.rewrite.is_some();
            let timeout = if is_busy { Duration::ZERO } else { FLUSH_EVERY };
            let taken = match self.shared.write_queue.take(BATCH_JOBS, timeout) {
                NextBatch::Closed => return self.store.flush().map(|()| StopReason::Closed),
                NextBatch::Jobs(jobs) => {
                    is_flushed &= jobs.is_empty();
                    self.keep(&jobs)?;
                    self.shared.write_queue.finish_taken();
                    jobs.len()
                }
            };
            self.forget()?;
            self.shared.publish(self.totals);
            if !is_flushed && self.flushed_at.elapsed() >= FLUSH_EVERY {
                self.store.flush()?;
                (is_flushed, self.flushed_at) = (true, Instant::now());
            }

            // New jobs come first, so that none is dropped because of a compaction.
            if taken < BATCH_JOBS
                && let Some(reply) = self.continue_compaction()
            {
                return Ok(StopReason::Rewritten(reply));
            }
            if (1..BATCH_JOBS).contains(&taken) && self.rewrite.is_none() {
                std::thread::sleep(GATHER_FOR);
            }
        }
    }

    /// Begins a compaction that was asked for, or takes its next step. Returns its caller once the copy is complete and closed.
    fn continue_compaction(&mut self) -> Option<CompactionReply> {
        let Some((mut rewrite, reply)) = self.rewrite.take() else {
            let reply = self.shared.take_compaction()?;
            match Rewrite::begin(&self.shared.options.directory, self.block_jobs()) {
                Ok(rewrite) => self.rewrite = Some((rewrite, reply)),
                Err(error) => drop(reply.send(Err(error))),
            }
            return None;
        };

        let stepped = if self.check_free_space() {
            rewrite.step(&self.store, &self.shared.erased())
        } else {
            Err(ArchiveError::Refused("the disk has no space for a copy of the archive".to_owned()))
        };
        match stepped {
            Ok(false) => self.rewrite = Some((rewrite, reply)),
            Ok(true) => match rewrite.close() {
                Ok(()) => return Some(reply),
                Err(error) => drop(reply.send(Err(error))),
            },
            Err(error) => self.abandon(rewrite, &reply, error),
        }
        None
    }

    /// Ends a compaction that has failed. The archive itself stays as it is.
    fn abandon(&self, rewrite: Rewrite, reply: &CompactionReply, error: ArchiveError) {
        drop(rewrite.close());
        directory::remove_copy(&self.shared.options.directory);
        drop(reply.send(Err(error)));
    }

    /// The most jobs in a block. A block is evicted as a whole, so it must be a small part of the archive.
    fn block_jobs(&self) -> usize {
        let Options { jobs_max, bytes_max, .. } = self.shared.options;
        usize::try_from((jobs_max / 100).min(bytes_max >> 20)).unwrap_or(usize::MAX)
    }

    fn keep(&mut self, jobs: &[RemovedJob]) -> Result<(), ArchiveError> {
        if jobs.is_empty() {
            return Ok(());
        }
        if !self.check_free_space() {
            self.shared.count_dropped(jobs.len());
            return Ok(());
        }

        let erased = self.shared.erased();
        let (mut encoded, mut bytes) = (Vec::with_capacity(jobs.len()), 0);
        for job in jobs {
            let Some(retained_until) = job.job.retained_until() else { continue };
            match self.reserve_space(job).then(|| job.view()).flatten() {
                Some(view) if erased.contains(view.number) => {}
                Some(view) => encoded.push(EncodedJob::new(retained_until, view)),
                None => self.shared.count_dropped(1),
            }
            bytes += job.job.content_bytes();
            if bytes >= ENCODED_BYTES_MAX {
                self.put(std::mem::take(&mut encoded))?;
                bytes = 0;
            }
        }
        self.put(encoded)
    }

    fn put(&mut self, jobs: Vec<EncodedJob>) -> Result<(), ArchiveError> {
        if let Some((mut rewrite, reply)) = self.rewrite.take() {
            match rewrite.follow(&jobs) {
                Ok(()) => self.rewrite = Some((rewrite, reply)),
                Err(error) => self.abandon(rewrite, &reply, error),
            }
        }

        let count = jobs.len();
        self.store.put(jobs, self.block_jobs(), &mut self.totals)?;
        self.shared.count_written(count);
        Ok(())
    }

    /// Deducts the space for a job from what the node allows.
    fn reserve_space(&self, job: &RemovedJob) -> bool {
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
