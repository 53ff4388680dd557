//! The errors of changing the voters.

use serde::{Deserialize, Serialize};

use crate::Peer;

/// The reason why a change of the voters wasn't made. Nodes send it to each other, so new variants go at the
/// end and the order stays.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum ChangeError {
    /// This replica doesn't lead, or no longer leads. To continue an unfinished change, ask the next leader
    /// for the same change.
    #[error("this replica does not lead")]
    NotLeader {
        /// The current leader, if known.
        leader: Option<Peer>,
    },
    /// Another change is being made. Nothing was done.
    #[error("another change is in progress: {change}")]
    InProgress {
        /// A description of the other change, for humans.
        change: String,
    },
    /// The voter is the only one. Nothing was done.
    #[error("can't remove {label}, because it is the last voter")]
    LastVoter {
        /// The voter's label.
        label: String,
    },
    /// There is no voter with this label. Nothing was done.
    #[error("there is no voter named {label}")]
    NoSuchVoter {
        /// The label that no voter has.
        label: String,
    },
    /// A voter with this label has another directory. Ids are bound to directories and never reused. Nothing
    /// was done.
    #[error(
        "the node at {address} has an empty directory, but {label} is already a voter: start it with its old \
         directory or, if that is lost, replace the voter"
    )]
    LabelTaken {
        /// The label that is already taken.
        label: String,
        /// The address of the new node.
        address: String,
    },
    /// No node responded at the address. Nothing was done.
    #[error("no node {label} answered at {address}: {reason}")]
    Unreachable {
        /// The expected label.
        label: String,
        /// The address that was dialled.
        address: String,
        /// The error that occurred instead.
        reason: String,
    },
    /// The node at the address is in another cluster. Nothing was done.
    #[error("the node at {address} belongs to another cluster: {reason}")]
    OtherCluster {
        /// The address of the node that is in the other cluster.
        address: String,
        /// The node's own response.
        reason: String,
    },
    /// The voter to be replaced still responds. No voter was changed. If the new node had started to catch up, it was
    /// removed again.
    #[error("voter {label} is running: stop it first, or remove it and then add the new node")]
    StillHeard {
        /// The voter's label.
        label: String,
    },
    /// No quorum of the current voters, or of the voters after the change, responds and has all committed entries. No
    /// voter was changed.
    #[error(
        "only {responsive} of {voters} voters answer and are up to date, too few for the change"
    )]
    NoQuorum {
        /// The number of voters that respond and have caught up.
        responsive: usize,
        /// The number of voters, now or after the change.
        voters: usize,
    },
    /// The new node didn't catch up. It was removed again; no voter was changed.
    #[error("node {label} did not catch up: {reason}")]
    Behind {
        /// The new node's label.
        label: String,
        /// The observation that led to giving up.
        reason: String,
    },
    /// The change would exceed the maximum number of voters. Nothing was done.
    #[error("a cluster can have at most {limit} voters")]
    TooMany {
        /// The maximum number of voters.
        limit: usize,
    },
    /// No other voter took over leadership in time. No voter was changed.
    #[error("no voter took over the leadership in time")]
    NoSuccessor,
    /// A configuration was appended but not committed in time. It may still be committed.
    #[error("the outcome is unknown: no quorum has confirmed the configuration in time")]
    Unknown,
    /// The replica has stopped.
    #[error("this replica has stopped")]
    Stopped,
    /// A [`crate::VoterChange::Join`] isn't safe without a person. No voter was changed.
    #[error("{reason}")]
    NotAutomatic {
        /// What is in the way.
        reason: String,
    },
}
