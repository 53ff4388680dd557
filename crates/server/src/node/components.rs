//! The struct that holds all components of a node. It has no logic.

use std::{
    fmt,
    sync::{Arc, Mutex, OnceLock, Weak},
};

use rand::rngs::StdRng;

use super::{
    claim::{ClaimRouter, WaitingClaims},
    common::DedicatedRuntime,
    compaction::Compactor,
    events::EventFeed,
    health::{
        GossipMonitor, HealthMonitor, InsecureCallers, LaggingVoterDetector, PayloadRepair,
        UpgradeTracker,
    },
    job_logs::JobLogs,
    leader::{JoinHandler, LeaderTransfer, VoterChanger},
    leases::SuspectWorkers,
    local_state::{ArchiveReads, Backups, QueueMonitor},
    members::{Gossip, WorkerSessions},
    peers::FitnessReporter,
    request::RequestExecutor,
    routing::{LeaderChangeTracker, Routing},
    shared::Shared,
};

/// A running node, shared by its handles.
pub struct Node {
    /// The parts that most other parts use.
    pub(super) shared: Shared,
    /// The archive of finished jobs.
    pub(super) archive: ArchiveReads,
    /// The output of jobs.
    pub(super) logs: Arc<JobLogs>,
    /// Rewrites the files without the data of discarded jobs.
    pub(super) compactor: Arc<Compactor>,
    /// The backup that is being written, and the last one.
    pub(super) backups: Backups,
    /// Reads and repairs long payloads.
    pub(super) payloads: Arc<PayloadRepair>,
    /// The jobs of each queue at this node's last check, and since when they wait.
    pub(super) queues: Arc<QueueMonitor>,
    /// This node's gossip; `None` if gossip is turned off.
    pub(super) gossip: Option<Gossip>,
    /// The problems of this node's gossip; `None` if gossip is turned off.
    pub(super) gossip_watch: Option<Arc<GossipMonitor>>,
    /// The last requests of command workers' sessions.
    pub(super) sessions: Arc<WorkerSessions>,
    /// The leader, as this node sees it.
    pub(super) routing: Arc<Routing>,
    /// The changes of leader that this node saw.
    pub(super) leader_changes: Arc<LeaderChangeTracker>,
    /// The disks and clocks of this node and of the other voters.
    pub(super) health: Arc<HealthMonitor>,
    /// The voters that don't keep up.
    pub(super) lagging: LaggingVoterDetector,
    /// The versions of the log that the nodes know.
    pub(super) upgrade: Arc<UpgradeTracker>,
    /// Brings commands into the log, and executes reads.
    pub(super) requests: Arc<RequestExecutor>,
    /// The events of this node.
    pub(super) events: Arc<EventFeed>,
    /// The claims in progress.
    pub(super) claims: Arc<ClaimRouter>,
    /// The claims that wait for a job.
    pub(super) waiting_claims: Arc<WaitingClaims>,
    /// The workers that may be gone, because their connection ended or gossip doesn't reach them.
    pub(super) suspect_workers: Arc<SuspectWorkers>,
    /// Hands the leadership to another voter.
    pub(super) hand_over: LeaderTransfer,
    /// Changes the voters, while this node leads.
    pub(super) voter_changes: VoterChanger,
    /// Responds to the nodes that join by themselves.
    pub(super) joins: JoinHandler,
    /// The number of voters that the node's options name for a new cluster.
    pub(super) founders: usize,
    /// The process around the node, while it serves clients.
    pub(super) process: OnceLock<Weak<dyn FitnessReporter>>,
    /// The machines that a closed cluster would refuse.
    pub(super) open_callers: Arc<InsecureCallers>,
    /// The time at which the node started, by its monotonic clock, ms.
    pub(super) started_ms: u64,
    /// The threads of the replica.
    pub(super) raft_threads: DedicatedRuntime,
    /// The source of new ids.
    pub(super) rng: Mutex<StdRng>,
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node").field("routing", &self.routing).finish_non_exhaustive()
    }
}
