//! The only module that knows the queue, Raft and SWIM, and gives them the machine's clock and randomness.
//! `DESIGN.md` lists the modules and what each may use, and follows an add and a claim through them.
//!
//! ```text
//!   handle/  for the HTTP server        peer_requests.rs  for other nodes        open.rs  starts the modules
//!      │                                    │
//!   report/  status, problems          leader/  what this node does while it leads ── schedules/
//!      │                                    │
//!   claim/ · leases/ · events/  long polls, leases, listeners
//!      │
//!   request/  adds, reads ──▶ routing/  finds the leader ──▶ peers/  calls between nodes
//!      │                      health/ · members/  disks, clocks, gossip
//!   local_state/  the queue on this node ◀── raft
//! ```
//!
//! Safety depends neither on gossip nor on the archive. Gossip is only advice: no voter changes because of it, and
//! without it ([`NodeOptions::gossip`]) all guarantees hold, but a dead command worker's jobs stay leased until their leases
//! expire. Finished jobs that leave the state go to an [`Archive`]; this module only declares that trait.

mod claim;
mod common;
mod compaction;
mod components;
mod events;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
mod handle;
mod health;
mod job_logs;
mod leader;
mod leases;
mod local_state;
mod log_store;
mod members;
mod open;
mod options;
mod peer_requests;
mod peers;
mod report;
mod request;
mod routing;
#[cfg(test)]
mod samples;
mod schedules;
mod shared;

pub(crate) use common::{Allowance, CallerId, SharedLimit};
pub use common::{
    Clock, MachineClock, NotAppliedReason, OpenError, RaftRuntimeChoice, RemedyCommand, Unavailable,
};
pub use compaction::CompactionError;
pub use components::Node;
pub use events::{
    Event, EventId, EventKind, EventMetrics, Gap, GapReason, KEPT_FOR, Listener, MemberChange,
};
pub use handle::{Consistency, Handle, InsecureAccessReport, ValueAtRevision};
pub use health::{
    ClockSkew, DiskMeter, LaggingVoter, LogUpgradeStatus, MemoryMeter, MemorySample, MemoryUse,
    SystemDiskMeter, SystemMemoryMeter,
};
pub(crate) use job_logs::{DropReason, LogCopies, PageStart};
pub use leases::{DisconnectReason, LeaseUpdate, LeaseWatch};
pub use local_state::{
    Archive, ArchivePage, ArchivePosition, ArchiveQuery, ArchiveSearch, ArchiveStatus,
    ArchiveUnavailable, Backup, BackupContents, BackupError, BackupVerifier, DamagedPayloads,
    DurationHistogram, JobEventCounts, JobMetrics, JobRunTotals, JobThroughput, NoArchive,
    OfflineQueue, QueueMetrics, RemovedJob, RestoreError, RestoreSummary, Series, Statistics,
    TimeBucket, TimeCoverage, UsageDimension, Window, restore, verify_backup,
};
pub(crate) use log_store::{LogHeader, LogWrite, StoredLog};
pub use members::{
    Gossip, GossipMetrics, GossipOptions, Member, MemberEnvironment, MemberMetadata, MemberOptions,
    MemberRole, MemberState, WorkerMember, WorkerSessionEvent,
};
pub use options::{Environment, NodeOptions};
pub(crate) use peers::{FitnessReporter, ServerFitness};
pub use peers::{
    InsecureCaller, LeaderChangeCause, PeerProgress, PollingWorker, QuorumContact,
    SHORTAGE_RETRY_AFTER_MS, TlsNet,
};
pub use raft::{
    ChangeError, ChangeOutcome, ChangePhase, ChangeState, HistogramSnapshot, VoterChange,
};
pub use report::{
    DiskShortage, JobAndWorkerAges, MemoryShortage, Metrics, Overview, Problem, ProblemCode,
    ReadinessCheck, Severity, Status, TokenExpiry,
};
pub use request::{LaneLoad, Limits};
pub use routing::LeaderChange;
pub use schedules::{Calendar, InvalidRecurrence};
