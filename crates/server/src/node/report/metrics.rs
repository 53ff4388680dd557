//! The counters and loads of a node, for monitoring.

use std::{collections::BTreeMap, time::Duration};

use raft::HistogramSnapshot;

use crate::node::{
    components::Node,
    events::EventMetrics,
    health::{ClockSkew, MemoryUse},
    local_state::JobMetrics,
    members::{Gossip, GossipMetrics},
    request::LaneLoad,
};

/// A node's counters and loads at one moment, beside its [`super::Status`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Metrics {
    /// The commands in progress, by lane.
    pub lanes: [LaneLoad; 3],
    /// The claims in progress, including those that wait for a job.
    pub claims: usize,
    /// The claims that wait here for a job: claims of the node's own clients or, at the leader, of
    /// other nodes.
    pub claims_parked: usize,
    /// The linearizable reads in progress.
    pub reads: usize,
    /// The number of changes of leader that the node saw since it started, by their cause
    /// ([`LeaderChange::cause`](crate::node::LeaderChange::cause)).
    pub leader_changes: BTreeMap<&'static str, u64>,
    /// The number of other voters that respond to this node's lifeline (the failure detector); `None` while the lifeline is
    /// off.
    pub lifelines: Option<usize>,
    /// The difference between this node's wall clock and the voters' clocks.
    pub wall_clock: ClockSkew,
    /// The free space on this node's disk, bytes; `None` if the node doesn't check it.
    pub disk_free_bytes: Option<u64>,
    /// The space that the output of jobs takes on this node, and the output that it has dropped, bytes.
    pub job_logs_bytes: (u64, u64),
    /// The memory that this node uses; `None` if the node doesn't check it.
    pub memory: Option<MemoryUse>,
    /// The fsyncs and the bytes written by this node's log.
    pub log: raft::log::LogMetrics,
    /// How long adds took from their arrival at this node, while it led, to their outcome.
    pub adds: HistogramSnapshot,
    /// What happened to the jobs since the node started.
    pub jobs: JobMetrics,
    /// The CPU time that the process has used.
    pub cpu: Duration,
    /// The counters for this node's events.
    pub events: EventMetrics,
    /// The counters for gossip; `None` while gossip is off.
    pub gossip: Option<GossipMetrics>,
}

impl Metrics {
    pub(in crate::node) fn from_node(node: &Node) -> Self {
        let in_flight = node.requests.admission().in_flight();
        let replica = &node.shared.replica;
        Self {
            lanes: in_flight.lanes,
            claims: in_flight.claims,
            claims_parked: node.waiting_claims.count(),
            reads: in_flight.reads,
            leader_changes: node.leader_changes.counts(),
            lifelines: replica.lifelines().map(|peers| peers.len()),
            wall_clock: node.health.wall_clock(),
            disk_free_bytes: node.health.disk().free_bytes(),
            job_logs_bytes: node.logs.stored_and_dropped_bytes(),
            memory: node.health.memory().use_now(),
            log: replica.log_metrics(),
            adds: node.requests.adds(),
            jobs: node.shared.observers.job_counters().metrics(),
            cpu: cpu_time(),
            events: node.events.metrics(),
            gossip: node.gossip.as_ref().map(Gossip::metrics),
        }
    }
}

/// The CPU time of all threads of this process, in user mode and in the kernel.
fn cpu_time() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    let part = |part: i64| u64::try_from(part).unwrap_or_default();
    Duration::from_secs(part(time.tv_sec)) + Duration::from_nanos(part(time.tv_nsec))
}
