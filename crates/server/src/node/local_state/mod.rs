//! This node's copy of the queue: applies log entries, stores and encodes the state, notifies other parts of
//! changes, and gives access to backups and the archive.

mod archive;
mod backup;
mod failures;
mod held_memory;
mod job_counters;
mod job_watchers;
mod last_backup;
mod lease_losses;
mod machine;
mod missing_tasks;
mod observers;
mod offline;
mod payloads;
mod queue_monitor;
mod restore;
pub(crate) mod snapshot;
mod statistics;
mod unused;

pub(crate) use archive::ArchiveReads;
pub use archive::{
    Archive, ArchivePage, ArchivePosition, ArchiveQuery, ArchiveSearch, ArchiveStatus,
    ArchiveUnavailable, NoArchive, RemovedJob,
};
pub(crate) use backup::Backups;
pub use backup::{Backup, BackupError, BackupVerifier, DamagedPayloads};
pub(crate) use failures::QueueAttemptFailureStreak;
pub(crate) use held_memory::HeldMemory;
pub use job_counters::{JobEventCounts, JobMetrics, QueueMetrics};
pub(crate) use job_watchers::JobWatchers;
pub(crate) use last_backup::LastBackup;
pub(crate) use lease_losses::{LeaseLossNotifier, LeaseLossWatch, WORKER_GONE};
pub(crate) use machine::Machine;
pub(crate) use missing_tasks::MissingTask;
pub(crate) use observers::{DiskFootprint, EventListeners, Observers, WaitingClaimNotifier};
pub use offline::OfflineQueue;
pub(crate) use payloads::{
    PayloadFolder, PayloadStore, RESPONSE_BYTES, fitting, granted, response_bytes,
};
pub(crate) use queue_monitor::{QueueActivity, QueueMonitor};
pub use restore::{RestoreError, RestoreSummary, restore, verify_backup};
pub use snapshot::BackupContents;
pub use statistics::{
    DurationHistogram, JobRunTotals, JobThroughput, Series, Statistics, TimeBucket, TimeCoverage,
    UsageDimension, Window,
};
pub(crate) use unused::leave_unused_cluster;
