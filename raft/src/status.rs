//! The status of a replica.

use crate::{LogIndex, Peer, PeerId};

/// The current role of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Role {
    /// The replica isn't in a cluster yet, and its bootstrap is in progress.
    #[default]
    Fresh,
    /// The replica replicates without a vote.
    Learner,
    /// The replica follows a leader, or waits for one.
    Follower,
    /// The replica is a candidate in an election.
    Candidate,
    /// The replica leads its term.
    Leader,
}

/// The status of a replica as of its last change.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Status {
    /// The cluster's generated id; 0 before the bootstrap.
    pub cluster_id: u64,
    /// The identity of this replica.
    pub me: Peer,
    /// The replica's role.
    pub role: Role,
    /// The replica's current term.
    pub term: u64,
    /// The leader. `None` if this replica knows no leader, or if the leader is silent or no quorum
    /// acknowledges it.
    pub leader: Option<Peer>,
    /// The voters in the current configuration, by id.
    pub voters: Vec<Peer>,
    /// The learners in the current configuration, by id.
    pub learners: Vec<Peer>,
    /// The last index in the replica's log.
    pub last_log_index: LogIndex,
    /// The last index that the replica knows to be committed.
    pub commit_index: LogIndex,
    /// The last index that the replica's machine has applied.
    pub applied_index: LogIndex,
    /// The last index in the replica's newest snapshot.
    pub snapshot_index: LogIndex,
    /// The last time that the replica started an election before its timer expired, and the reason. `None` if that
    /// hasn't happened since it was opened.
    pub early_election: Option<EarlyElection>,
    /// The reason why the replica stopped permanently, if it has.
    pub failure: Option<String>,
}

/// An election that began before the election timeout, because a quorum, including this replica, suspected the
/// leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EarlyElection {
    /// The term of the election.
    pub term: u64,
    /// The leader that the replica suspected.
    pub leader: PeerId,
    /// The reason for the suspicion.
    pub suspicion: SuspicionReason,
}

/// The reason why a voter suspects that its leader has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SuspicionReason {
    /// The leader's machine refuses connections, so the machine runs but the process has ended.
    Refused,
    /// The leader responds, but was restarted after it had been elected.
    Restarted,
    /// The leader sends nothing.
    Silent {
        /// Whether the leader's machine accepted a connection meanwhile. It does if only the process
        /// hangs, and doesn't if the machine is cut off or has no power.
        takes_connections: bool,
    },
}

impl SuspicionReason {
    /// What happened to the leader, for the log.
    pub(crate) fn describe(self) -> &'static str {
        match self {
            Self::Refused => "its process has ended",
            Self::Restarted => "it was restarted",
            Self::Silent { takes_connections: true } => "it hangs",
            Self::Silent { takes_connections: false } => "it is unreachable",
        }
    }
}

/// A leader's view of the replication to the other replicas at one moment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReplicationStatus {
    /// The age of the newest request of this leader that a quorum has acknowledged, ms. It is 0 if the
    /// leader is the only voter, and `None` if no request of this term was acknowledged yet.
    pub acknowledged_ms_ago: Option<u64>,
    /// The voters and learners, including the leader, by id.
    pub peers: Vec<PeerProgress>,
}

/// The replication progress of one replica, as its leader knows it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PeerProgress {
    /// The replica that the leader reports on.
    pub peer: Peer,
    /// Whether the replica has a vote.
    pub is_voter: bool,
    /// The last index that its log is known to share with the leader's; 0 if none is known.
    pub match_index: LogIndex,
    /// The age of the newest request that it has acknowledged, ms. It is 0 for the leader itself, and
    /// `None` if the replica hasn't acknowledged any request of this term.
    pub acknowledged_ms_ago: Option<u64>,
}
