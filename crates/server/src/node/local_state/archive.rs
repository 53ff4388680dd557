//! Access to the archive of finished jobs that have left the replicated state. Each node has its own
//! archive. This module doesn't implement it: the program provides an [`Archive`], or [`NoArchive`].
//!
//! No guarantee depends on the archive. It may lag, drop jobs that it has no space for, and fail. Then
//! its history is incomplete, but the node continues to work.

use std::{collections::BTreeMap, fmt, sync::Arc, time::Duration};

use serde::{Deserialize, Serialize};
use state::{
    ArchivedJob, ErasedJobs, Filter, Job, JobId, JobNumber, JobState, JobView, Order, PARENT_TAG,
    QueueRestriction,
};
use tokio::{
    sync::Semaphore,
    task::spawn_blocking,
    time::{Instant, timeout_at},
};

use super::PayloadStore;

/// How many reads of the archive may run at once. Each blocks a thread while the disk works.
const READS_MAX: usize = 4;
/// How long a caller waits for a read. A disk that hangs blocks at most [`READS_MAX`] threads, and no
/// caller.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// Stores finished jobs after they have left the replicated state.
pub trait Archive: fmt::Debug + Send + Sync {
    /// Stores jobs, in the order in which they left the state. Called while a log entry is applied, so
    /// it must not do IO or wait. Jobs that it has no space for are dropped and counted. After a
    /// restart, the same jobs may be offered again.
    fn offer(&self, departed: Vec<RemovedJob>);

    /// The latest job with this id that left the state; `None` if the archive never stored it or has
    /// deleted it. Blocks on the disk.
    fn find(&self, id: &JobId) -> Result<Option<JobView>, ArchiveUnavailable>;

    /// The jobs that left the state last, latest first. Blocks on the disk.
    fn history(&self, query: &ArchiveQuery) -> Result<Vec<JobView>, ArchiveUnavailable>;

    /// Takes one short step of a search. The first step finds every job that was offered before it. Blocks on the disk.
    fn search(&self, _search: &ArchiveSearch) -> Result<ArchivePage<JobView>, ArchiveUnavailable> {
        Ok(ArchivePage { jobs: Vec::new(), next: None })
    }

    /// Hides these jobs from all reads, and stores them no more. Called while a log entry is applied, so it must not do IO or wait.
    fn erase(&self, _erased: ErasedJobs) {}

    /// Rewrites its files without the erased jobs. Blocks, perhaps for minutes.
    fn compact(&self) -> Result<(), ArchiveUnavailable> {
        Ok(())
    }

    /// The state of the archive. Does no IO.
    fn status(&self) -> ArchiveStatus;

    /// The size of its files on the node's disk, bytes. Blocks on the disk.
    fn disk_bytes(&self) -> u64 {
        0
    }

    /// Lets its files grow by this many bytes from now on. Further jobs are dropped. Does no IO.
    fn allow(&self, _bytes: u64) {}

    /// Has its files deleted soon, because the queue needs their space. Does no IO.
    fn clear(&self) {}
}

/// A finished job that has left the replicated state.
#[derive(Debug, Clone)]
pub struct RemovedJob {
    /// The job.
    pub job: Arc<Job>,
    payloads: Option<Arc<PayloadStore>>,
}

impl RemovedJob {
    pub(super) fn new(job: Arc<Job>, payloads: &Arc<PayloadStore>) -> Self {
        Self { job, payloads: Some(Arc::clone(payloads)) }
    }

    /// Returns the job with its payload. `None` if the payload was deleted meanwhile. Blocks on the disk.
    pub fn view(&self) -> Option<JobView> {
        let mut view = self.job.archived_view();
        if let Some(payload) = view.payload.bytes.stored() {
            // The result of a job is worth keeping although a backup left its payload out.
            let bytes = if payload.is_lost() {
                "null".into()
            } else {
                self.payloads.as_ref()?.read(payload).ok()?
            };
            view.payload.bytes = bytes.into();
        }
        Some(view)
    }
}

/// For jobs that still have their payload.
impl From<Arc<Job>> for RemovedJob {
    fn from(job: Arc<Job>) -> Self {
        Self { job, payloads: None }
    }
}

/// Selects the jobs of a history.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ArchiveQuery {
    /// Only jobs in these states; empty for all states.
    pub states: Vec<JobState>,
    /// The queues that the caller may see, if it has only some.
    pub restriction: Option<QueueRestriction>,
    /// Jobs to leave out, because the caller already found them in the replicated state.
    pub except: BTreeMap<JobNumber, JobId>,
    /// The maximum number of jobs.
    pub limit: usize,
    /// The maximum total size of the records, bytes. A single larger job is still returned.
    pub bytes_max: usize,
}

/// A job's place in the archive, by the time at which it ended. It is the same on every node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ArchivePosition(pub u128);

/// One step of a search.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchiveSearch {
    /// The jobs to find, and their order.
    pub filter: Filter,
    /// The position to continue after.
    pub after: ArchivePosition,
    /// The maximum number of jobs.
    pub limit: usize,
}

/// The result of a step. It may have few jobs, or none, before the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchivePage<T> {
    /// The jobs that were found, in the filter's order.
    pub jobs: Vec<(ArchivePosition, T)>,
    /// The position to continue after; `None` at the end.
    pub next: Option<ArchivePosition>,
}

impl ArchivePosition {
    /// The position before all jobs, in this order.
    pub const fn start(order: Order) -> Self {
        match order {
            Order::OldestFirst => Self(u128::MIN),
            Order::NewestFirst => Self(u128::MAX),
        }
    }
}

impl ArchivePage<ArchivedJob> {
    /// Keeps only what is needed to erase the jobs of a page.
    pub(crate) fn to_erase(page: ArchivePage<JobView>) -> Self {
        let jobs = page.jobs.into_iter().map(|(position, job)| {
            let parent = job.tags.get(PARENT_TAG).and_then(|id| JobId::parse(id).ok());
            (position, ArchivedJob { number: job.number, id: job.id, parent })
        });
        Self { jobs: jobs.collect(), next: page.next }
    }

    /// Merges the same step in several archives, oldest first. The result ends where the first of them has stopped.
    pub(crate) fn merged(pages: Vec<Self>, limit: usize) -> Self {
        let mut next = pages.iter().filter_map(|page| page.next).min();
        let found = pages.into_iter().flat_map(|page| page.jobs);
        let searched: BTreeMap<_, _> =
            found.filter(|(position, _)| next.is_none_or(|next| *position <= next)).collect();

        let mut jobs: Vec<_> = searched.into_iter().collect();
        if jobs.len() > limit {
            jobs.truncate(limit);
            next = jobs.last().map(|(position, _)| *position);
        }
        Self { jobs, next }
    }
}

/// The state of an archive.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ArchiveStatus {
    /// Whether the archive can be read and accepts jobs.
    pub is_available: bool,
    /// The number of jobs in the archive.
    pub jobs: u64,
    /// The total size of their records, bytes.
    pub bytes: u64,
    /// How many jobs were written since the node started.
    pub written: u64,
    /// How many jobs were offered since the node started but not stored, because the archive was too
    /// slow, unavailable or full.
    pub dropped: u64,
    /// How many unreadable records were found since the node started.
    pub unreadable: u64,
    /// A description of the state, for people.
    pub detail: String,
}

/// The reason why the archive can't be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ArchiveUnavailable(pub String);

/// An archive that stores nothing.
#[derive(Debug, Clone, Copy, Default)]
pub struct NoArchive;

impl Archive for NoArchive {
    fn offer(&self, _: Vec<RemovedJob>) {}

    fn find(&self, _: &JobId) -> Result<Option<JobView>, ArchiveUnavailable> {
        Err(ArchiveUnavailable(self.status().detail))
    }

    fn history(&self, _: &ArchiveQuery) -> Result<Vec<JobView>, ArchiveUnavailable> {
        Err(ArchiveUnavailable(self.status().detail))
    }

    fn status(&self) -> ArchiveStatus {
        ArchiveStatus {
            detail: "this node keeps no archive".to_owned(),
            ..ArchiveStatus::default()
        }
    }
}

/// Reads the archive on separate threads, a few reads at a time, each with a deadline.
#[derive(Debug, Clone)]
pub(crate) struct ArchiveReads {
    archive: Arc<dyn Archive>,
    permits: Arc<Semaphore>,
}

impl ArchiveReads {
    pub(crate) fn from_archive(archive: Arc<dyn Archive>) -> Self {
        Self { archive, permits: Arc::new(Semaphore::new(READS_MAX)) }
    }

    /// The state of the archive.
    pub(crate) fn status(&self) -> ArchiveStatus {
        self.archive.status()
    }

    /// Takes a step of a search. A node that keeps no archive finds nothing.
    pub(crate) async fn search(
        &self,
        search: ArchiveSearch,
    ) -> Result<ArchivePage<JobView>, ArchiveUnavailable> {
        self.run(move |archive| archive.search(&search)).await
    }

    /// Rewrites the archive without the erased jobs. That may take minutes.
    pub(crate) async fn compact(&self) -> Result<(), ArchiveUnavailable> {
        let archive = Arc::clone(&self.archive);
        let compacted = spawn_blocking(move || archive.compact()).await;
        compacted.unwrap_or_else(|failed| Err(ArchiveUnavailable(failed.to_string())))
    }

    /// Reads the archive. Fails if it is unavailable, or if the disk takes too long.
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        ask: impl FnOnce(&dyn Archive) -> Result<T, ArchiveUnavailable> + Send + 'static,
    ) -> Result<T, ArchiveUnavailable> {
        let status = self.archive.status();
        if !status.is_available {
            return Err(ArchiveUnavailable(status.detail));
        }
        self.run(ask).await
    }

    async fn run<T: Send + 'static>(
        &self,
        ask: impl FnOnce(&dyn Archive) -> Result<T, ArchiveUnavailable> + Send + 'static,
    ) -> Result<T, ArchiveUnavailable> {
        let is_late = |_| ArchiveUnavailable("the archive did not answer in time".to_owned());
        let deadline = Instant::now() + READ_TIMEOUT;
        let permit = timeout_at(deadline, Arc::clone(&self.permits).acquire_owned());
        let permit = permit.await.map_err(is_late)?;
        let archive = Arc::clone(&self.archive);
        let request = spawn_blocking(move || {
            // The permit is released only when the disk has responded, even if the caller no longer
            // waits.
            let _permit = permit;
            ask(&*archive)
        });
        let answered = timeout_at(deadline, request).await.map_err(is_late)?;
        answered.unwrap_or_else(|failed| Err(ArchiveUnavailable(failed.to_string())))
    }
}

#[cfg(test)]
mod tests;
