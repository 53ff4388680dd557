//! Submits changes of the voters, and records their results.

use std::time::Duration;

use quorate::node::{ChangeState, Handle, VoterChange};
use tokio::{sync::watch, time};

use crate::{recorder::Recorder, schedule::HostIndex};

/// What is counted of changes that were made.
pub const CHANGES: [&str; 3] = ["voters added", "voters removed", "voters replaced"];

/// How long one call may follow a change, and how long it is held while nobody leads.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The pause before a change that was refused is asked for again.
const PAUSE: Duration = Duration::from_millis(200);

/// A requested change of the voters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VoterChangeRequest {
    /// The host through whose node it is asked for.
    pub by: HostIndex,
    /// What it is.
    pub change: VoterChange,
}

/// Submits the change that is requested of this host, until it is made or another one is requested.
pub async fn submit_changes(
    place: HostIndex,
    handle: Handle,
    mut orders: watch::Receiver<Option<VoterChangeRequest>>,
    recorder: Recorder,
) {
    loop {
        let order = orders.borrow_and_update().clone();
        if let Some(VoterChangeRequest { by, change }) = order
            && by == place
        {
            while !orders.has_changed().unwrap_or(false) {
                let change_state = handle.change_voters(change.clone(), TIMEOUT, TIMEOUT).await;
                let now = turmoil::sim_elapsed().unwrap_or_default();
                recorder.note(now, &format!("{change}: {change_state:?}"));
                if let Ok(ChangeState::Ended(Ok(made))) = change_state {
                    if !made.is_duplicate {
                        recorder.count(counted_as(&change));
                    }
                    break;
                }
                time::sleep(PAUSE).await;
            }
        }
        if orders.changed().await.is_err() {
            return;
        }
    }
}

fn counted_as(change: &VoterChange) -> &'static str {
    let [added, removed, replaced] = CHANGES;
    match change {
        VoterChange::Add { .. } | VoterChange::Join { .. } => added,
        VoterChange::Remove { .. } => removed,
        VoterChange::Replace { .. } => replaced,
    }
}
