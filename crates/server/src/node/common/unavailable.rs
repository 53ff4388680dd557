//! The errors of calls that got no response, and of nodes that can't open.

use std::io;

/// The reason why a call got no response. Says whether the call may still have been applied.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unavailable {
    /// The command wasn't applied, and never will be.
    #[error("{0}")]
    NotApplied(NotAppliedReason),
    /// The command was proposed, but its response was lost. It may have been applied.
    #[error("the outcome is unknown: the command was proposed and its answer was lost")]
    OutcomeUnknown,
}

/// The reason why a call was certainly not applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NotAppliedReason {
    /// No leader was found in time.
    #[error("no leader was found in time")]
    NoLeader,
    /// This node isn't in a cluster yet, or hasn't caught up.
    #[error("this node isn't in a cluster, or isn't ready yet")]
    NotReady,
    /// This node is stopping.
    #[error("this node is shutting down")]
    ShuttingDown,
    /// A voter's disk is full or nearly full, so adds are refused, and perhaps long results.
    #[error("a voter's disk has no room for a request of this size; a smaller one may fit")]
    DiskFull,
    /// A voter is short of memory, so adds are refused, and perhaps long results.
    #[error("a voter is short of memory")]
    MemoryFull,
    /// The voters got different results from the same entries, and no majority agrees.
    #[error("the servers have different data, so writes have stopped (see `queue status`)")]
    ReplicasDiffer,
    /// A command is too long for the log.
    #[error("a command of {bytes} bytes exceeds the log's limit of {bytes_max}")]
    TooLarge {
        /// The length of the encoded command, bytes.
        bytes: usize,
        /// The maximum length, bytes.
        bytes_max: usize,
    },
    /// Too many commands wait for the log.
    #[error("too many requests are waiting")]
    Overloaded {
        /// Try again after this, ms.
        retry_after_ms: u64,
    },
    /// Too many long polls wait for a job.
    #[error("too many claims are waiting")]
    TooManyWaiters {
        /// Try again after this, ms.
        retry_after_ms: u64,
    },
}

/// The reasons why a node can't open.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The replica did not open.
    #[error(transparent)]
    Raft(#[from] raft::OpenError),
    /// The operating system refused to start threads. Nothing was written.
    #[error("cannot start threads: {0}")]
    Threads(io::Error),
    /// Gossip did not start.
    #[error("cannot gossip: {0}")]
    Gossip(#[from] membership::OpenError),
}
