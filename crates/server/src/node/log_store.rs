//! This node's copies of the output of jobs, in plain files outside Raft. No guarantee about jobs depends on them.
//!
//! One thread does all IO. Callers reach it through a bounded queue, so a slow or failing disk delays nothing else.

mod eraser;
mod eviction;
mod files;
mod messages;
mod stream;
mod writeback;

use std::{
    fmt,
    path::PathBuf,
    sync::{
        Arc, Mutex, OnceLock, PoisonError,
        atomic::{
            AtomicBool, AtomicU64,
            Ordering::{Acquire, Relaxed, Release},
        },
        mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel},
    },
    thread,
    time::{Duration, Instant},
};

use state::ErasedJobs;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot, watch};

use self::{eraser::Eraser, eviction::Usage, files::LogFiles};
pub(crate) use messages::{
    LogFragment, LogHeader, LogRequest, LogResponse, LogWrite, StoredLog, union,
};

/// The most files of one node.
const FILES_MAX: u64 = 100_000;
/// The most requests that wait for the thread, and the most bytes of text in them.
const REQUESTS_MAX: usize = 1024;
const QUEUED_BYTES_MAX: usize = 16 << 20;
/// The most reads and deletions among those requests.
const READS_MAX: usize = 8;
/// How often an idle thread checks the limits.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long eviction trusts that a job is failed or unfinished.
const RECHECK_AFTER: Duration = Duration::from_secs(10);

/// Says whether a job is failed or unfinished. The output of such jobs is evicted last.
type IsNeeded = Box<dyn Fn(&LogHeader) -> bool + Send + Sync>;

/// The output of jobs on this node's disk.
#[derive(Debug)]
pub(crate) struct LogStore {
    directory: PathBuf,
    /// `None` only wakes the thread.
    requests: SyncSender<Option<QueuedRequest>>,
    /// The other end of `requests`, until the thread starts.
    unstarted: Mutex<Option<Receiver<Option<QueuedRequest>>>>,
    queued_bytes: Arc<Semaphore>,
    reads: Arc<Semaphore>,
    budget: Arc<Budget>,
}

#[derive(Debug)]
struct QueuedRequest {
    request: LogRequest,
    reply: oneshot::Sender<LogResponse>,
    _permit: OwnedSemaphorePermit,
}

/// What the disk can spare for the files.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct LogAllowance {
    pub(crate) bytes: u64,
    pub(crate) files: u64,
    /// Whether this comes on top of the files from before the start, because the disk was measured before they were counted.
    pub(crate) is_additional: bool,
}

/// The limits of the files, and what they take now.
#[derive(Default)]
struct Budget {
    bytes_max: u64,
    allowed: Mutex<LogAllowance>,
    bytes: AtomicU64,
    files: AtomicU64,
    /// Whether `bytes` and `files` include the files from before the start.
    is_counted: AtomicBool,
    is_needed: OnceLock<IsNeeded>,
    erased: OnceLock<watch::Receiver<ErasedJobs>>,
    /// How many callers have asked to delete the output of erased jobs now, and for how many of them that is done.
    removals_requested: AtomicU64,
    removals_done: watch::Sender<u64>,
}

impl LogStore {
    /// A store of up to `bytes_max` in `directory`. It touches no file before [`LogStore::start`].
    pub(crate) fn new(directory: PathBuf, bytes_max: u64) -> Self {
        let (requests, receiver) = sync_channel(REQUESTS_MAX);
        Self {
            directory,
            requests,
            unstarted: Mutex::new(Some(receiver)),
            queued_bytes: Arc::new(Semaphore::new(QUEUED_BYTES_MAX)),
            reads: Arc::new(Semaphore::new(READS_MAX)),
            budget: Arc::new(Budget {
                bytes_max,
                allowed: Mutex::new(LogAllowance {
                    bytes: bytes_max,
                    files: FILES_MAX,
                    is_additional: false,
                }),
                ..Budget::default()
            }),
        }
    }

    /// Starts the thread, unless it runs. The data directory must be known to be this node's.
    pub(crate) fn start(&self) {
        let requests = self.unstarted.lock().unwrap_or_else(PoisonError::into_inner).take();
        let Some(requests) = requests else { return };
        // A store that was turned off still has to delete its files.
        if self.is_off() && !self.directory.exists() {
            return self.budget.is_counted.store(true, Release);
        }
        let (directory, budget) = (self.directory.clone(), Arc::clone(&self.budget));
        let thread = thread::Builder::new().name("job-logs".to_owned());
        if let Err(error) = thread.spawn(move || run(LogFiles::open(directory), &requests, &budget))
        {
            tracing::warn!(%error, "this server can't store the output of jobs");
            self.budget.is_counted.store(true, Release);
        }
    }

    /// Whether this node stores no output.
    pub(crate) fn is_off(&self) -> bool {
        self.budget.bytes_max == 0
    }

    /// Sets the function that says whether a job is failed or unfinished.
    pub(crate) fn evict_last(
        &self,
        is_needed: impl Fn(&LogHeader) -> bool + Send + Sync + 'static,
    ) {
        _ = self.budget.is_needed.set(Box::new(is_needed));
    }

    /// Deletes the output of these jobs from now on.
    pub(crate) fn follow_erased(&self, erased: watch::Receiver<ErasedJobs>) {
        _ = self.budget.erased.set(erased);
    }

    /// Waits until the output of all jobs that are erased by now is deleted. The caller must set a deadline.
    pub(crate) async fn remove_erased(&self) {
        if self.is_empty() && self.is_off() {
            return;
        }
        let requested = self.budget.removals_requested.fetch_add(1, Release) + 1;
        drop(self.requests.try_send(None));
        drop(self.budget.removals_done.subscribe().wait_for(|done| *done >= requested).await);
    }

    /// The space that the files take, bytes. Does no IO.
    pub(crate) fn disk_bytes(&self) -> u64 {
        self.budget.bytes.load(Relaxed)
    }

    /// Whether the files from before the start have been counted. Does no IO.
    pub(crate) fn is_counted(&self) -> bool {
        self.budget.is_counted.load(Acquire)
    }

    /// Whether the store is known to have no files. Does no IO.
    pub(crate) fn is_empty(&self) -> bool {
        self.is_counted() && self.files() == 0
    }

    /// The number of files. Does no IO.
    pub(crate) fn files(&self) -> u64 {
        self.budget.files.load(Relaxed)
    }

    /// Limits the files. The excess is deleted soon. Does no IO.
    pub(crate) fn allow(&self, allowed: LogAllowance) {
        *self.budget.allowed.lock().unwrap_or_else(PoisonError::into_inner) = allowed;
        if self.disk_bytes() > allowed.bytes || self.files() > allowed.files {
            drop(self.requests.try_send(None));
        }
    }

    /// Handles a request. `None` if the store is too busy, or has failed. The caller must set a deadline.
    pub(crate) async fn call(&self, request: LogRequest) -> Option<LogResponse> {
        let permit = match &request {
            LogRequest::List(_) if self.is_off() => return Some(LogResponse::Listed(Vec::new())),
            LogRequest::Delete(_) if self.is_off() => return Some(LogResponse::Deleted),
            LogRequest::Write(writes) if self.is_off() => {
                return Some(LogResponse::Written(vec![false; writes.len()]));
            }
            LogRequest::Write(writes) => {
                let bytes = writes.iter().map(LogWrite::cost_bytes).sum::<u64>().try_into().ok()?;
                Arc::clone(&self.queued_bytes).try_acquire_many_owned(bytes).ok()?
            }
            _ => Arc::clone(&self.reads).acquire_owned().await.ok()?,
        };
        let (reply, response) = oneshot::channel();
        self.requests.try_send(Some(QueuedRequest { request, reply, _permit: permit })).ok()?;
        response.await.ok()
    }
}

impl Budget {
    fn limit(&self, at_start: Usage) -> Usage {
        let allowed = *self.allowed.lock().unwrap_or_else(PoisonError::into_inner);
        let base = if allowed.is_additional { at_start } else { Usage::default() };
        Usage {
            bytes: allowed.bytes.saturating_add(base.bytes).min(self.bytes_max),
            files: allowed.files.saturating_add(base.files).min(FILES_MAX),
        }
    }
}

impl fmt::Debug for Budget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Budget").field("allowed", &self.allowed).finish_non_exhaustive()
    }
}

/// Handles requests and evicts, until the store is dropped.
fn run(mut files: LogFiles, requests: &Receiver<Option<QueuedRequest>>, budget: &Budget) {
    let is_needed =
        |header: &LogHeader| budget.is_needed.get().is_some_and(|is_needed| is_needed(header));
    let (at_start, mut checked_at) = (files.usage(), Instant::now());
    let mut eraser = Eraser::default();
    loop {
        let has_more_to_erase = eraser.step(&mut files, budget, &is_needed);
        let limit = budget.limit(at_start);
        if files.usage().exceeds(limit) && checked_at.elapsed() >= RECHECK_AFTER {
            files.recheck_needs();
            checked_at = Instant::now();
        }
        let has_more = files.evict(limit, &is_needed) || has_more_to_erase;
        budget.bytes.store(files.usage().bytes, Relaxed);
        budget.files.store(files.usage().files, Relaxed);
        budget.is_counted.store(true, Release);
        match requests.recv_timeout(if has_more { Duration::ZERO } else { CHECK_INTERVAL }) {
            Ok(Some(QueuedRequest { request, reply, _permit })) => {
                eraser.record(&request);
                let is_read = matches!(request, LogRequest::List(_) | LogRequest::Read(..));
                if !(is_read && reply.is_closed())
                    && let Some(response) = files.respond(request, budget.limit(at_start))
                {
                    drop(reply.send(response));
                }
            }
            Ok(None) | Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
    }
}

#[cfg(test)]
mod tests;
