//! The changes that can be made to the voters, and their progress.

use std::{
    fmt,
    sync::{Arc, Mutex},
};

use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::ChangeError;
use crate::{LogIndex, Peer};

/// A change of the voters. Nodes send it to each other, so new variants go at the end and the order
/// stays.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum VoterChange {
    /// Adds a voter: the node with this label at this address. Its directory must be fresh or already
    /// belong to this cluster.
    Add {
        /// The new voter's label.
        label: String,
        /// The address on which it listens: `host:port`.
        address: String,
    },
    /// Removes a voter. Nodes with this label that replicate without a vote are removed, too.
    Remove {
        /// The voter's label.
        label: String,
    },
    /// Replaces a voter that no longer responds with a node that has a fresh directory.
    Replace {
        /// The label, which the old and the new node share.
        label: String,
        /// The address of the new node. `None` means the address of the old one.
        address: Option<String>,
    },
    /// Gives a vote to a node that asks for it: adds it, or replaces the voter with its label and address. It is refused while the
    /// data of replicas differs. Unlike the other changes, it never takes the vote from a directory to give it back.
    Join {
        /// The node that asks. Only this directory is accepted.
        peer: Peer,
        /// Whether the node has had its vote. Then this only removes what an interrupted replacement has left behind.
        is_promoted: bool,
    },
}

impl fmt::Display for VoterChange {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Add { label, address } => write!(formatter, "add {label} at {address}"),
            Self::Remove { label } => write!(formatter, "remove {label}"),
            Self::Replace { label, .. } => write!(formatter, "replace {label}"),
            Self::Join { peer, .. } => write!(formatter, "let {} join", peer.label),
        }
    }
}

/// The current phase of a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum ChangePhase {
    /// The leader checks the configuration and asks the new node for its identity.
    #[default]
    Checking,
    /// The new node replicates but hasn't caught up yet.
    CatchingUp,
    /// The new configuration is being committed.
    Committing,
}

/// The progress of a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ChangeProgress {
    /// The current phase of the change.
    pub phase: ChangePhase,
    /// The last index that the new node is known to share with the leader; 0 before there is a new
    /// node.
    pub matched: LogIndex,
    /// The index that the new node has to reach; 0 while it is unknown.
    pub target: LogIndex,
}

/// The result of a successful change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeOutcome {
    /// Whether the change had been made before, so that nothing was done.
    pub is_duplicate: bool,
}

/// The state of a change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChangeState {
    /// The change is in progress.
    Underway(ChangeProgress),
    /// The change has ended.
    Ended(Result<ChangeOutcome, ChangeError>),
}

/// Tracks the change in progress on this replica, if there is one.
#[derive(Debug, Clone, Default)]
pub(crate) struct ChangeTracker(Arc<Mutex<Option<RunningChange>>>);

#[derive(Debug)]
struct RunningChange {
    change: VoterChange,
    state: watch::Receiver<ChangeState>,
}

/// The right to make a change. It is released when the change ends, even if its task panics or is
/// dropped.
#[derive(Debug)]
pub(crate) struct ChangePermit {
    changes: ChangeTracker,
    state: watch::Sender<ChangeState>,
}

impl ChangeTracker {
    /// Takes the only permit for `change`, or follows the change in progress if it is the same.
    ///
    /// # Errors
    /// [`ChangeError::InProgress`] if another change is in progress.
    pub(crate) fn begin(
        &self,
        change: &VoterChange,
    ) -> Result<(Option<ChangePermit>, watch::Receiver<ChangeState>), ChangeError> {
        let mut running = self.running();
        match &*running {
            Some(other) if other.change == *change => Ok((None, other.state.clone())),
            Some(other) => Err(ChangeError::InProgress { change: other.change.to_string() }),
            None => {
                let (state, follower) =
                    watch::channel(ChangeState::Underway(ChangeProgress::default()));
                *running = Some(RunningChange { change: change.clone(), state: follower.clone() });
                Ok((Some(ChangePermit { changes: self.clone(), state }), follower))
            }
        }
    }

    /// Returns whether a change is in progress here.
    pub(crate) fn is_busy(&self) -> bool {
        self.running().is_some()
    }

    fn running(&self) -> std::sync::MutexGuard<'_, Option<RunningChange>> {
        self.0.lock().expect("no holder of this lock panics")
    }
}

impl ChangePermit {
    pub(crate) fn report(&self, progress: ChangeProgress) {
        self.state.send_replace(ChangeState::Underway(progress));
    }

    /// Ends the change. The permit is released before the result is published.
    pub(crate) fn end(self, ended: Result<ChangeOutcome, ChangeError>) {
        *self.changes.running() = None;
        self.state.send_replace(ChangeState::Ended(ended));
    }
}

impl Drop for ChangePermit {
    fn drop(&mut self) {
        let is_over = matches!(*self.state.borrow(), ChangeState::Ended(_));
        if !is_over {
            *self.changes.running() = None;
            self.state.send_replace(ChangeState::Ended(Err(ChangeError::Unknown)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_change_holds_the_permit_and_an_equal_change_follows_it() {
        let changes = ChangeTracker::default();
        let add = VoterChange::Add { label: "n4".into(), address: "h:1".into() };
        let remove = VoterChange::Remove { label: "n1".into() };
        let (permit, _state) = changes.begin(&add).unwrap();
        assert!(changes.begin(&add).unwrap().0.is_none());
        let refused = changes.begin(&remove).unwrap_err();
        assert_eq!(refused, ChangeError::InProgress { change: "add n4 at h:1".into() });
        permit.unwrap().end(Ok(ChangeOutcome { is_duplicate: false }));
        assert!(changes.begin(&remove).unwrap().0.is_some());
    }

    #[test]
    fn a_change_whose_task_ends_early_is_unknown_and_releases_its_permit() {
        let changes = ChangeTracker::default();
        let (permit, state) = changes.begin(&VoterChange::Remove { label: "n1".into() }).unwrap();
        drop(permit);
        assert_eq!(*state.borrow(), ChangeState::Ended(Err(ChangeError::Unknown)));
        assert!(!changes.is_busy());
    }
}
