//! The errors of this crate, and what is certain after each.

use std::{net::SocketAddr, path::PathBuf};

use crate::Peer;

/// The reason why an entry has no outcome.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// This replica doesn't lead. The entry was certainly never proposed.
    #[error("this replica does not lead")]
    NotLeader {
        /// The current leader, if known.
        leader: Option<Peer>,
    },
    /// The entry was proposed and the response was lost. It may have been applied, or may still be.
    #[error("the entry was proposed, but its outcome is unknown")]
    Unknown,
    /// The replica has stopped. The entry was certainly never proposed.
    #[error("this replica has stopped")]
    Stopped,
    /// The entry is too large to be replicated. It was certainly never proposed.
    #[error("an entry of {bytes} bytes exceeds the limit of {limit}")]
    TooLarge {
        /// The entry's size.
        bytes: usize,
        /// The maximum size: [`crate::ENTRY_BYTES_MAX`].
        limit: usize,
    },
}

/// The reason why a read couldn't be confirmed. Nothing was changed; you can try again.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// This replica doesn't lead.
    #[error("this replica does not lead")]
    NotLeader {
        /// The current leader, if known.
        leader: Option<Peer>,
    },
    /// No quorum confirmed this leader in time.
    #[error("no quorum answered in time")]
    NoQuorum,
    /// The replica has stopped.
    #[error("this replica has stopped")]
    Stopped,
    /// The disk has no space for a snapshot.
    #[error("the disk has no room for a snapshot")]
    NoSpace,
}

/// The reason why old files may remain after [`crate::Replica::compact`]. You can try again.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CompactError {
    /// The replica has stopped.
    #[error("this replica has stopped")]
    Stopped,
    /// The disk has no space for a new segment or a snapshot.
    #[error("the disk has no space for a snapshot")]
    NoSpace,
    /// The log has entries that weren't committed and applied in time.
    #[error("the last entries of the log weren't applied in time")]
    NotApplied,
    /// Old segments of the log weren't deleted in time.
    #[error("the old log is still in use, probably by a follower that is catching up")]
    LogInUse,
    /// An older or unfinished snapshot wasn't deleted in time.
    #[error("an older or unfinished snapshot is still on the disk")]
    SnapshotRemains,
}

/// The reason why a call to a peer has no response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// No connection to the peer was made in time. The request was certainly not delivered.
    #[error("the peer is unreachable")]
    Unreachable,
    /// The request was sent and the response was lost. It may have been carried out.
    #[error("the connection was lost before the answer came")]
    Lost,
}

/// The reason why a replica didn't open. Nothing was written, unless the variant says otherwise.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The directory belongs to another cluster, node or group.
    #[error("data directory {dir}: {reason}")]
    WrongDirectory {
        /// The data directory.
        dir: PathBuf,
        /// The mismatch between the directory and the options.
        reason: String,
    },
    /// Another process holds the directory.
    #[error("data directory {dir} is in use by another process")]
    Locked {
        /// The data directory.
        dir: PathBuf,
    },
    /// A file contains data that was never written to it.
    #[error("{file} is corrupt at byte {offset}: {reason}")]
    Corrupt {
        /// The damaged file.
        file: PathBuf,
        /// The position of the damage, in bytes.
        offset: u64,
        /// What is wrong with the file.
        reason: String,
    },
    /// Data that had been synced is missing, so this replica must neither vote nor lead.
    #[error("data directory {dir} has lost data: {reason}")]
    DataLost {
        /// The data directory.
        dir: PathBuf,
        /// What is missing.
        reason: String,
    },
    /// The address can't be bound.
    #[error("cannot listen for peers on {address}: {source}")]
    Listen {
        /// The address to listen on.
        address: SocketAddr,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// An operation failed, usually on the disk.
    #[error("{action}: {source}")]
    Io {
        /// The operation that failed.
        action: String,
        /// The error of that operation.
        source: std::io::Error,
    },
    /// An option is out of range.
    #[error("{0}")]
    Options(String),
}
