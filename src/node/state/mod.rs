//! This node's copy of the queue: applies log entries, stores and encodes the state, notifies other parts of
//! changes, and gives access to backups and the archive.

mod archive;
mod backup;
mod failures;
mod job_ends;
mod losses;
mod machine;
mod observers;
mod payloads;
mod queue_watch;
mod restore;
pub(crate) mod snapshot;
mod statistics;
mod tallies;
mod unused;

pub(crate) use archive::ArchiveReads;
pub use archive::{
    Archive, ArchiveQuery, ArchiveStatus, ArchiveUnavailable, DepartedJob, NoArchive,
};
pub(crate) use backup::Backups;
pub use backup::{Backup, BackupCheck, BackupError};
pub(crate) use failures::Run;
pub(crate) use losses::{LosingWorker, Losses, WORKER_GONE};
pub(crate) use machine::Machine;
pub(crate) use observers::{Footprint, Listeners, Observers, Waiters};
pub(crate) use payloads::{
    ANSWER_BYTES, PayloadFolder, PayloadStore, answer_bytes, fitting, granted,
};
pub(crate) use queue_watch::{QueueWatch, QueueWork};
pub use restore::{RestoreError, Restored, restore};
pub use statistics::{
    Coverage, Durations, Rates, STATISTICS_LOG_VERSION, Series, Statistics, Stretch, Usage,
    UsageKey, Window,
};
pub use tallies::{JobCounts, JobMetrics};
pub(crate) use unused::leave_unused_cluster;
