//! Access to the archive of finished jobs that have left the replicated state. Each node has its own
//! archive. This module doesn't implement it: the program provides an [`Archive`], or [`NoArchive`].
//!
//! No guarantee depends on the archive. It may lag, drop jobs that it has no space for, and fail. Then
//! its history is incomplete, but the node continues to work.

use std::{collections::BTreeMap, fmt, sync::Arc, time::Duration};

use tokio::{
    sync::Semaphore,
    task::spawn_blocking,
    time::{Instant, timeout_at},
};

use super::PayloadStore;
use crate::queue::{Job, JobId, JobNumber, JobState, JobView};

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
    fn history(&self, wanted: &ArchiveQuery) -> Result<Vec<JobView>, ArchiveUnavailable>;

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
    /// Jobs to leave out, because the caller already found them in the replicated state.
    pub except: BTreeMap<JobNumber, JobId>,
    /// The maximum number of jobs.
    pub limit: usize,
    /// The maximum total size of the records, bytes. A single larger job is still returned.
    pub bytes_max: usize,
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
#[derive(Debug)]
pub(crate) struct ArchiveReads {
    archive: Arc<dyn Archive>,
    permits: Arc<Semaphore>,
}

impl ArchiveReads {
    pub(crate) fn of(archive: Arc<dyn Archive>) -> Self {
        Self { archive, permits: Arc::new(Semaphore::new(READS_MAX)) }
    }

    /// The state of the archive.
    pub(crate) fn status(&self) -> ArchiveStatus {
        self.archive.status()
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
        let is_late = |_| ArchiveUnavailable("the archive did not answer in time".to_owned());
        let deadline = Instant::now() + READ_TIMEOUT;
        let permit = timeout_at(deadline, Arc::clone(&self.permits).acquire_owned());
        let permit = permit.await.map_err(is_late)?;
        let archive = Arc::clone(&self.archive);
        let asked = spawn_blocking(move || {
            // The permit is released only when the disk has responded, even if the caller no longer
            // waits.
            let _permit = permit;
            ask(&*archive)
        });
        let answered = timeout_at(deadline, asked).await.map_err(is_late)?;
        answered.unwrap_or_else(|failed| Err(ArchiveUnavailable(failed.to_string())))
    }
}

#[cfg(test)]
mod tests;
