//! What the requests and responses between nodes carry. The order of the fields is the order of their bytes, and the
//! order of variants is their number, so both only grow at their end.

use std::{collections::BTreeMap, fmt, net::IpAddr};

use bytes::Bytes;
use raft::SuspicionReason;
use serde::{Deserialize, Serialize};
use state::{Capacity, Claim, Outcome, QueueName, WorkType, WorkerId};

use crate::node::common::NotAppliedReason;

/// How long clients should wait before they try again while a voter is short of memory or disk, ms.
pub const SHORTAGE_RETRY_AFTER_MS: u64 = 2_000;

/// The reasons why an attempt had no outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum AttemptError {
    /// Certainly not proposed by this attempt: the node didn't lead, or the deadline came first. Try another
    /// node.
    NotProposed,
    /// Certainly not proposed: the leader is overloaded.
    Overloaded {
        /// Try again after this, ms.
        retry_after_ms: u64,
    },
    /// Certainly not proposed: too many claims wait at the leader.
    TooManyWaiters {
        /// Try again after this, ms.
        retry_after_ms: u64,
    },
    /// Possibly proposed: the request may be applied now or later. Repeating it is safe.
    Unknown,
    /// Certainly not proposed: a voter's disk is (nearly) full.
    DiskFull,
    /// Certainly not proposed: a voter is short of memory.
    MemoryFull,
}

impl From<NotAppliedReason> for AttemptError {
    fn from(reason: NotAppliedReason) -> Self {
        match reason {
            NotAppliedReason::Overloaded { retry_after_ms } => Self::Overloaded { retry_after_ms },
            NotAppliedReason::TooManyWaiters { retry_after_ms } => {
                Self::TooManyWaiters { retry_after_ms }
            }
            NotAppliedReason::DiskFull => Self::DiskFull,
            NotAppliedReason::MemoryFull => Self::MemoryFull,
            NotAppliedReason::NoLeader
            | NotAppliedReason::NotReady
            | NotAppliedReason::ShuttingDown
            | NotAppliedReason::ReplicasDiffer
            | NotAppliedReason::TooLarge { .. } => Self::NotProposed,
        }
    }
}

/// A claim on its way to the leader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ForwardedClaim {
    /// The claim.
    pub(crate) claim: Claim,
    /// How much longer the claim waits for a job, ms.
    pub(crate) wait_ms: u64,
    /// The time after which the claim must not be proposed, in ms from now; at least `wait_ms`.
    pub(crate) remaining_ms: u64,
    /// The claim's name in all other messages; unique within the sender's process.
    pub(crate) ticket: u64,
    /// Whether the client named the claim and may send it again. Then its jobs are never released.
    pub(crate) client_may_retry: bool,
}

/// A forwarded claim with its capacity and rank.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ForwardedClaimWithCapacity {
    /// The fields that every claim has.
    pub(crate) forwarded: ForwardedClaim,
    /// The resources that the claim's worker has.
    pub(crate) capacity: Capacity,
    /// The claim's rank in the wait list, 0 to 100.
    pub(crate) rank: u8,
}

impl ForwardedClaimWithCapacity {
    /// A claim without a capacity or a rank.
    pub(crate) fn plain(forwarded: ForwardedClaim) -> Self {
        Self { forwarded, capacity: Capacity::new(), rank: 0 }
    }
}

/// Sent by the leader: the outcome of a waiting claim.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClaimResult {
    /// The claim's [`ForwardedClaim::ticket`].
    pub(crate) ticket: u64,
    /// The claim's outcome.
    pub(crate) outcome: Result<Outcome, AttemptError>,
}

/// Sent by the follower: the claim's caller is gone, so the leader should cancel the claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClaimCancellation {
    /// The claim's [`ForwardedClaim::ticket`].
    pub(crate) ticket: u64,
}

/// A worker that asks for jobs, or did so recently.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PollingWorker {
    /// The worker's name.
    pub worker: WorkerId,
    /// Whether a claim of the worker waits now.
    pub is_waiting: bool,
    /// How long ago the worker's last claim ended, ms; 0 while a claim waits.
    pub asked_ms_ago: u64,
    /// The queues that the worker's last claim named; empty: all queues that aren't private.
    pub queues: Vec<QueueName>,
    /// The types of jobs that the worker's last claim named; empty: all types.
    pub work_types: Vec<WorkType>,
    /// The worker's resources for jobs.
    pub capacity: Capacity,
    /// Labels that describe the worker.
    pub labels: BTreeMap<String, String>,
    /// The worker's session, if it is a command worker.
    pub session: Option<u64>,
}

/// The signs of life from a worker since this node was asked to listen for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum WorkerLiveness {
    /// The worker has sent nothing.
    Nothing,
    /// The worker has sent nothing, but an earlier claim still waits here.
    Waits,
    /// The worker has made a request, or this node wasn't asked to listen.
    Something,
}

/// A node's response about several workers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WorkerLivenessReport {
    /// The response for each worker, in the order of the question.
    pub(crate) liveness: Vec<WorkerLiveness>,
    /// The number of workers whose heartbeat waits at the node.
    pub(crate) present: usize,
}

/// A voter's view of a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum SessionDownVote {
    /// The session is down, and has requested nothing since.
    Down,
    /// The session isn't down or isn't known, or the voter knows another session of the worker.
    NotDown,
    /// An objection: the session has requested something since it went down, or the voter still listens for it.
    Asked,
}

/// The cause of a change of leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum LeaderChangeCause {
    /// The first leader that this node knew.
    Start,
    /// The former leader announced that it would hand over.
    Transfer,
    /// The process of the former leader is gone, or was restarted.
    Crash,
    /// The former leader doesn't respond, but its machine still accepts connections.
    Hang,
    /// The former leader, or its machine, is unreachable.
    Partition,
    /// The former leader fell silent, and the reason is unknown.
    Unknown,
}

impl LeaderChangeCause {
    /// The cause's name in the API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Start => "start",
            Self::Transfer => "transfer",
            Self::Crash => "crash",
            Self::Hang => "hang",
            Self::Partition => "partition",
            Self::Unknown => "unknown",
        }
    }
}

impl From<SuspicionReason> for LeaderChangeCause {
    fn from(suspicion: SuspicionReason) -> Self {
        match suspicion {
            SuspicionReason::Refused | SuspicionReason::Restarted => Self::Crash,
            SuspicionReason::Silent { takes_connections: true } => Self::Hang,
            SuspicionReason::Silent { takes_connections: false } => Self::Partition,
        }
    }
}

/// The health that a voter reports about itself.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct VoterDiskAndClock {
    /// The free space on the voter's disk, bytes; `None` if the voter doesn't check.
    pub(crate) free_bytes: Option<u64>,
    /// The free space that the voter needs to accept adds, bytes.
    pub(crate) wanted_bytes: u64,
    /// How far its wall clock is ahead of the median of the voters' clocks that it knows, ms.
    pub(crate) ahead_ms: Option<i64>,
    /// Whether the voter doesn't lead because of its clock.
    pub(crate) is_aside: bool,
}

impl VoterDiskAndClock {
    /// Whether the voter could take over from a leader with little space and lead for a while: it needs a quarter more
    /// than it needs for adds. `None` if it reports no space, or has only just enough.
    pub(crate) fn has_disk_headroom(&self) -> Option<bool> {
        let free_bytes = self.free_bytes?;
        if free_bytes < self.wanted_bytes {
            return Some(false);
        }
        let ample_bytes = self.wanted_bytes.saturating_add(self.wanted_bytes / 4);
        (free_bytes >= ample_bytes).then_some(true)
    }
}

/// The disk space and memory that a voter reports about itself.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct VoterDiskAndMemory {
    /// Its disk; `None` if the voter doesn't check.
    pub(crate) disk: Option<VoterDiskSpace>,
    /// Whether the system is about to end the voter for lack of memory.
    pub(crate) is_memory_spent: bool,
}

/// The space on a voter's disk. `health/budget.rs` says what follows from it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct VoterDiskSpace {
    /// The free space, bytes.
    pub(crate) free_bytes: u64,
    /// The free space and the voter's own files, bytes.
    pub(crate) total_bytes: u64,
    /// The voter's `disk_reserve_bytes`.
    pub(crate) reserve_bytes: u64,
    /// What the voter lacks for more files, if anything.
    pub(crate) lacks_files: Option<InodesOrDescriptors>,
    /// Whether the voter can't follow the leader, because its disk has no space for the changes that it has missed.
    pub(crate) is_stalled: bool,
}

/// What a file needs beside space.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum InodesOrDescriptors {
    /// An inode of the file system.
    Inodes,
    /// A file descriptor of the process.
    Descriptors,
}

/// A voter's copy of a payload.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum PayloadFetchResult {
    /// The bytes.
    Here(Bytes),
    /// The voter has applied the payload's revision, and its bytes are wrong or gone.
    Lacking,
    /// The voter hasn't got that far, or its disk failed in another way.
    Unknown,
}

/// A node's shortage of memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LowMemory {
    /// The memory that the node uses, bytes.
    pub(crate) used_bytes: u64,
    /// The memory that the node may use, bytes.
    pub(crate) max_bytes: u64,
    /// The available memory of the node's machine, bytes, if that is what is short.
    pub(crate) available_bytes: Option<u64>,
    /// What follows from it.
    pub(crate) severity: MemorySeverity,
}

/// How short of memory a node is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum MemorySeverity {
    /// Finished jobs should leave early. Everything is accepted.
    Nearly,
    /// New jobs are refused.
    Short,
    /// Long results are refused, too.
    Severe,
    /// Halfway from `Short` to `Severe`.
    Halfway,
    /// Three quarters of that way.
    ThreeQuarters,
}

impl fmt::Display for LowMemory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { used_bytes, max_bytes, available_bytes, .. } = self;
        match available_bytes {
            Some(bytes) => write!(f, "the machine has only {bytes} bytes of memory left"),
            None => write!(f, "{used_bytes} bytes are used, and {max_bytes} may be"),
        }
    }
}

/// The condition of a node's replica.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReplicaCondition {
    /// What the receiver compares its own data with.
    pub(crate) summary: raft::ReplicaSummary,
    /// The stage in which the node is stalled.
    pub(crate) stall: Option<Stage>,
    /// A node of another cluster that the node has met in the last seconds.
    pub(crate) other_cluster: Option<raft::Peer>,
    /// The snapshots that the node sends, if it leads.
    pub(crate) transfers: Vec<raft::SnapshotTransfer>,
}

/// A stage that every change passes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Stage {
    /// It is written to the node's log.
    Sync,
    /// The leader copies it to a majority.
    Commit,
    /// The node applies it to the queue.
    Apply,
    /// The log keeps it for the next start.
    Keep,
}

impl Stage {
    /// What a stall in this stage looks like, for people.
    pub(crate) const fn symptom(self) -> &'static str {
        match self {
            Self::Sync => "its disk hasn't completed a write for ten seconds",
            Self::Commit => {
                "the voters answer, but no change has reached a majority for ten seconds"
            }
            Self::Keep => "files of its log were deleted, so its data won't survive a restart",
            Self::Apply => "it hasn't applied a committed change for ten seconds",
        }
    }
}

/// A node's readiness for a later version of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct UpgradeReadiness {
    /// The newest version that the node's build knows.
    pub(crate) newest: u32,
    /// Whether the node's options keep the cluster at its current version.
    pub(crate) is_held: bool,
}

/// A machine whose last call a closed cluster would refuse.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct InsecureCaller {
    /// The machine's address.
    pub address: IpAddr,
    /// Whether the call had an access token.
    pub has_token: bool,
    /// Whether the call used TLS.
    pub is_encrypted: bool,
    /// How long ago the call was, ms.
    pub ms_ago: u64,
}

/// A node's response to the question whom a closed cluster would lock out.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct InsecureAccess {
    /// Whether the node has the cluster key.
    pub(crate) has_cluster_key: bool,
    /// The machines that called the node.
    pub(crate) callers: Vec<InsecureCaller>,
}

/// A node's contact with the other voters. Only a leader has any.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuorumContact {
    /// The node's name.
    pub node: String,
    /// The leader's name, if the node knows a leader.
    pub leader: Option<String>,
    /// Whether the node leads.
    pub is_leader: bool,
    /// The Raft term.
    pub term: u64,
    /// The last committed log index that the node knows.
    pub commit_index: u64,
    /// The age of the newest request that a quorum has acknowledged, ms; `None` if there is none in this term.
    pub acknowledged_ms_ago: Option<u64>,
    /// The voters and learners, including the leader; empty unless the node leads.
    pub peers: Vec<PeerProgress>,
}

/// A leader's knowledge of one voter or learner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerProgress {
    /// The peer's name.
    pub label: String,
    /// Whether the peer has a vote.
    pub is_voter: bool,
    /// The last log index that the peer has copied; 0 if that is unknown.
    pub match_index: u64,
    /// The age of the newest request that the peer has acknowledged, ms; `None` if there is none in this term.
    pub acknowledged_ms_ago: Option<u64>,
}

/// What matters about a server before it, or another server, is stopped.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ServerFitness {
    /// Why the cluster can't rely on the server, as the rest of a sentence after the server's name.
    pub(crate) obstacle: Option<String>,
    /// Why the server's next start would fail.
    pub(crate) start_error: Option<String>,
}

/// The process around a node, which knows its settings and its clients' connections.
pub(crate) trait FitnessReporter: fmt::Debug + Send + Sync {
    /// The part of the server's fitness that the node can't see. Must not block.
    fn fitness(&self) -> ServerFitness;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_voter_saw_of_the_leader_is_the_cause() {
        assert_eq!(LeaderChangeCause::from(SuspicionReason::Refused), LeaderChangeCause::Crash);
        assert_eq!(LeaderChangeCause::from(SuspicionReason::Restarted), LeaderChangeCause::Crash);
        assert_eq!(
            LeaderChangeCause::from(SuspicionReason::Silent { takes_connections: true }),
            LeaderChangeCause::Hang
        );
        assert_eq!(
            LeaderChangeCause::from(SuspicionReason::Silent { takes_connections: false }),
            LeaderChangeCause::Partition
        );
    }
}
