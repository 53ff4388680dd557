//! The archive of finished jobs, as the node uses it.

use std::{
    path::PathBuf,
    sync::{
        Arc, Condvar, Mutex, MutexGuard,
        atomic::{AtomicBool, AtomicU64, Ordering},
        mpsc,
    },
    thread,
    time::Duration,
};

use state::{ErasedJobs, JobId, JobView};

use super::{
    directory,
    error::{ArchiveError, guarded},
    store::{Store, StoredJobTotals},
    write_queue::WriteQueue,
    writer,
};
use crate::node::{
    Archive, ArchivePage, ArchivePosition, ArchiveQuery, ArchiveSearch, ArchiveStatus,
    ArchiveUnavailable, DiskMeter, RemovedJob,
};

/// The most jobs that may wait to be written: as many jobs as ten log entries remove from the
/// state.
const WAITING_JOBS_MAX: usize = 20_000;
/// How long a search waits for the jobs that aren't written yet.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(1_500);
/// How long a caller waits for a compaction.
const COMPACTION_TIMEOUT: Duration = Duration::from_hours(1);

/// Takes the result of a compaction to its caller.
pub(super) type CompactionReply = mpsc::Sender<Result<(), ArchiveError>>;

/// The archive's directory and limits.
#[derive(Debug, Clone)]
pub struct Options {
    /// The archive's directory, created if it is missing.
    pub directory: PathBuf,
    /// The most jobs to keep. The oldest jobs are evicted first.
    pub jobs_max: u64,
    /// The approximate limit for the size of the files, bytes.
    pub bytes_max: u64,
    /// Nothing is written while the disk has less free space than this, bytes.
    pub reserve_bytes: u64,
    /// Tells how much space is free on the disk.
    pub space: Arc<dyn DiskMeter>,
}

/// An archive on this machine's disk. It accepts jobs from the start, and can be read once it is open.
/// After an error it is off until the process restarts.
#[derive(Debug)]
pub struct DiskArchive {
    shared: Arc<Shared>,
}

/// The state that the writer and the readers share.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) options: Options,
    pub(super) write_queue: WriteQueue,
    pub(super) unreadable: Arc<AtomicU64>,
    /// How many more bytes the files may take.
    pub(super) allowed_bytes: AtomicU64,
    /// Whether the files are to be deleted.
    pub(super) must_delete: AtomicBool,
    erased: Mutex<ErasedJobs>,
    /// The caller of a compaction that the writer hasn't begun yet.
    compaction: Mutex<Option<CompactionReply>>,
    state: Mutex<StoreState>,
    /// Whether the writer is running. `ended` is notified when it stops.
    is_writing: Mutex<bool>,
    ended: Condvar,
    jobs: AtomicU64,
    bytes: AtomicU64,
    written: AtomicU64,
    dropped: AtomicU64,
}

#[derive(Debug)]
enum StoreState {
    /// The archive isn't open yet.
    Closed,
    Open(Arc<Store>),
    /// The archive is off until the process restarts, for this reason.
    Off(String),
}

impl DiskArchive {
    /// The usual limit for the size of the jobs that wait to be written, bytes.
    pub const BUFFER_BYTES: usize = 64 << 20;

    /// Creates an archive without opening it. Touches nothing on the disk.
    pub fn new(options: Options) -> Self {
        Self::with_buffer(options, Self::BUFFER_BYTES)
    }

    /// Like [`DiskArchive::new`], with another limit than [`DiskArchive::BUFFER_BYTES`].
    pub fn with_buffer(options: Options, buffer_bytes: usize) -> Self {
        let shared = Shared {
            options,
            write_queue: WriteQueue::bounded(WAITING_JOBS_MAX, buffer_bytes),
            unreadable: Arc::default(),
            allowed_bytes: AtomicU64::new(u64::MAX),
            must_delete: AtomicBool::default(),
            erased: Mutex::default(),
            compaction: Mutex::default(),
            state: Mutex::new(StoreState::Closed),
            is_writing: Mutex::new(false),
            ended: Condvar::new(),
            jobs: AtomicU64::default(),
            bytes: AtomicU64::default(),
            written: AtomicU64::default(),
            dropped: AtomicU64::default(),
        };
        Self { shared: Arc::new(shared) }
    }

    /// Opens the archive on its own thread, so that the node never waits for it, even if the opening
    /// fails. Call this once, when the node has the data directory to itself.
    pub fn start(&self) {
        let shared = Arc::clone(&self.shared);
        shared.set_writing(true);
        let thread = thread::Builder::new().name("archive".to_owned());
        let started = thread.spawn(move || {
            writer::run(&shared);
            shared.set_writing(false);
        });
        if let Err(error) = started {
            self.shared.fail(&ArchiveError::Refused(format!("cannot start a thread: {error}")));
            self.shared.set_writing(false);
        }
    }

    /// Writes the waiting jobs and closes the files. Blocks, but no longer than `timeout`. Returns
    /// `false` if that was too short.
    pub fn close(&self, timeout: Duration) -> bool {
        self.shared.write_queue.close();
        let is_writing = self.shared.is_writing.lock().expect(UNPOISONED);
        let ended = self.shared.ended.wait_timeout_while(is_writing, timeout, |writing| *writing);
        let is_late = ended.expect(UNPOISONED).1.timed_out();
        if is_late && matches!(*self.shared.state(), StoreState::Closed) {
            directory::cancel_opening(&self.shared.options.directory);
        }
        !is_late
    }

    /// Queries the store, and turns the archive off if that fails.
    fn read<T>(
        &self,
        ask: impl FnOnce(&Store) -> Result<T, ArchiveError>,
    ) -> Result<T, ArchiveUnavailable> {
        let store = self.shared.store()?;
        let result = ask(&store);
        // This may be the last reference, and dropping it then closes the files.
        let let_go = guarded(|| {
            drop(store);
            Ok(())
        });
        result.and_then(|response| let_go.map(|()| response)).map_err(|failure| {
            self.shared.fail(&failure);
            ArchiveUnavailable(failure.to_string())
        })
    }
}

impl Drop for DiskArchive {
    fn drop(&mut self) {
        self.shared.write_queue.close();
    }
}

impl Archive for DiskArchive {
    fn offer(&self, departed: Vec<RemovedJob>) {
        let dropped = self.shared.write_queue.offer(departed);
        if dropped > 0 {
            self.shared.count_dropped(dropped);
        }
    }

    fn find(&self, id: &JobId) -> Result<Option<JobView>, ArchiveUnavailable> {
        let found = self.read(|store| store.find(id))?;
        Ok(found.filter(|job| !self.shared.erased().contains(job.number)))
    }

    fn history(&self, query: &ArchiveQuery) -> Result<Vec<JobView>, ArchiveUnavailable> {
        self.read(|store| store.history(query, &self.shared.erased()))
    }

    fn search(&self, search: &ArchiveSearch) -> Result<ArchivePage<JobView>, ArchiveUnavailable> {
        self.shared.store()?;
        let is_first = search.after == ArchivePosition::start(search.filter.order);
        if is_first && !self.shared.write_queue.wait_until_finished(CATCH_UP_TIMEOUT) {
            return Err(ArchiveUnavailable("the archive is behind".to_owned()));
        }
        self.read(|store| store.search(search, &self.shared.erased()))
    }

    fn erase(&self, erased: ErasedJobs) {
        *self.shared.erased.lock().expect(UNPOISONED) = erased;
    }

    fn compact(&self) -> Result<(), ArchiveUnavailable> {
        let (reply, result) = mpsc::channel();
        *self.shared.compaction.lock().expect(UNPOISONED) = Some(reply);
        if let StoreState::Off(reason) = &*self.shared.state() {
            return Err(ArchiveUnavailable(reason.clone()));
        }

        match result.recv_timeout(COMPACTION_TIMEOUT) {
            Ok(result) => result.map_err(|error| ArchiveUnavailable(error.to_string())),
            Err(_) => Err(ArchiveUnavailable("the archive's compaction didn't finish".to_owned())),
        }
    }

    fn status(&self) -> ArchiveStatus {
        let Shared { jobs, bytes, written, dropped, unreadable, .. } = &*self.shared;
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let (is_available, detail) = match &*self.shared.state() {
            StoreState::Closed => (false, OPENING.to_owned()),
            StoreState::Open(_) => (true, "finished jobs are kept".to_owned()),
            StoreState::Off(reason) => (false, reason.clone()),
        };
        ArchiveStatus {
            is_available,
            jobs: read(jobs),
            bytes: read(bytes),
            written: read(written),
            dropped: read(dropped),
            unreadable: read(unreadable),
            detail,
        }
    }

    fn disk_bytes(&self) -> u64 {
        let is_writing = self.shared.is_writing.lock().expect(UNPOISONED);
        // Before the writer has started and after it has ended, nothing else deletes the files.
        if !*is_writing && self.shared.must_delete.load(Ordering::Relaxed) {
            self.shared.delete();
        }
        drop(is_writing);
        directory::bytes(&self.shared.options.directory)
    }

    fn allow(&self, bytes: u64) {
        self.shared.allowed_bytes.store(bytes, Ordering::Relaxed);
    }

    fn clear(&self) {
        self.shared.must_delete.store(true, Ordering::Relaxed);
    }
}

const OPENING: &str = "the archive is opening";
const UNPOISONED: &str = "nothing panics while the archive's state is locked";

impl Shared {
    fn state(&self) -> MutexGuard<'_, StoreState> {
        self.state.lock().expect(UNPOISONED)
    }

    fn store(&self) -> Result<Arc<Store>, ArchiveUnavailable> {
        match &*self.state() {
            StoreState::Open(store) => Ok(Arc::clone(store)),
            StoreState::Closed => Err(ArchiveUnavailable(OPENING.to_owned())),
            StoreState::Off(reason) => Err(ArchiveUnavailable(reason.clone())),
        }
    }

    /// Makes the archive readable.
    pub(super) fn open(&self, store: Arc<Store>) {
        *self.state() = StoreState::Open(store);
    }

    pub(super) fn erased(&self) -> ErasedJobs {
        self.erased.lock().expect(UNPOISONED).clone()
    }

    /// The caller of a compaction, if one waits.
    pub(super) fn take_compaction(&self) -> Option<CompactionReply> {
        self.compaction.lock().expect(UNPOISONED).take()
    }

    /// Makes the archive unreadable until it is opened again. The files are closed once the last read has ended.
    pub(super) fn close(&self) {
        let mut state = self.state();
        let open = matches!(*state, StoreState::Open(_));
        let closed = open.then(|| std::mem::replace(&mut *state, StoreState::Closed));
        drop(state);
        // An error while closing the files changes nothing any more.
        let _ = guarded(|| {
            drop(closed);
            Ok(())
        });
    }

    /// Closes and deletes the files.
    pub(super) fn delete(&self) {
        tracing::warn!("deleting the archive of finished jobs, because the queue needs its space");
        self.close();
        directory::delete(&self.options.directory);
        self.must_delete.store(false, Ordering::Relaxed);
    }

    fn set_writing(&self, is_writing: bool) {
        *self.is_writing.lock().expect(UNPOISONED) = is_writing;
        self.ended.notify_all();
    }

    /// Turns the archive off until the process restarts, and logs the reason once. Damaged files aren't
    /// opened again.
    pub(super) fn fail(&self, failure: &ArchiveError) {
        // Records the damage first, so that the note exists once others see that the archive is off.
        if let ArchiveError::Damaged(reason) = failure {
            directory::mark_failed(&self.options.directory, reason);
        }
        if self.turn_off(&format!("the archive is off: {failure}")) {
            tracing::warn!(
                reason = %failure,
                "the archive of finished jobs is off; the node continues without it"
            );
        }
    }

    /// Accepts no more jobs and closes the files. Returns `false` if the archive was already off.
    pub(super) fn turn_off(&self, reason: &str) -> bool {
        self.count_dropped(self.write_queue.abandon());
        let mut state = self.state();
        if matches!(*state, StoreState::Off(_)) {
            return false;
        }
        let before = std::mem::replace(&mut *state, StoreState::Off(reason.to_owned()));
        drop(state);
        drop(self.take_compaction());
        // An error while closing the files changes nothing any more.
        let _ = guarded(|| {
            drop(before);
            Ok(())
        });
        true
    }

    pub(super) fn publish(&self, totals: StoredJobTotals) {
        self.jobs.store(totals.jobs, Ordering::Relaxed);
        self.bytes.store(totals.bytes, Ordering::Relaxed);
    }

    pub(super) fn count_written(&self, jobs: usize) {
        self.written.fetch_add(jobs as u64, Ordering::Relaxed);
    }

    pub(super) fn count_dropped(&self, jobs: usize) {
        self.dropped.fetch_add(jobs as u64, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests;
