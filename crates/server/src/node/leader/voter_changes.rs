//! Changes the voters at the leader.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use raft::{ChangeError, ChangeState, Replica, VoterChange};
use tokio::time::timeout;

use super::{LeaderTransfer, TRANSFER_TIMEOUT};
use crate::node::{local_state::Machine, routing::Routing, shared::Shared};

/// Changes the voters, while this node leads.
#[derive(Debug)]
pub(crate) struct VoterChanger {
    replica: Replica<Machine>,
    routing: Arc<Routing>,
    hand_over: LeaderTransfer,
}

impl VoterChanger {
    pub(crate) fn new(shared: &Shared, routing: &Arc<Routing>, hand_over: &LeaderTransfer) -> Self {
        let (replica, routing) = (shared.replica.clone(), Arc::clone(routing));
        Self { replica, routing, hand_over: hand_over.clone() }
    }

    /// Changes the voters, as the leader. Returns the progress after `wait`, or earlier if the change ends.
    pub(crate) async fn make(&self, change: VoterChange, wait: Duration) -> ChangeState {
        let not_leader = || ChangeState::Ended(Err(ChangeError::NotLeader { leader: None }));
        if !self.routing.leads() {
            return not_leader();
        }
        if self.is_own_removal(&change)
            && self.hand_over.to_best_voter(TRANSFER_TIMEOUT, &mut BTreeSet::new()).await
        {
            return not_leader();
        }
        let mut state = match self.replica.change_voters(change) {
            Ok(state) => state,
            Err(refused) => return ChangeState::Ended(Err(refused)),
        };
        let is_over = |state: &ChangeState| matches!(state, ChangeState::Ended(_));
        // The state contains the progress, whether or not the wait timed out.
        drop(timeout(wait, state.wait_for(is_over)).await.map(drop));
        ChangeState::clone(&state.borrow())
    }

    fn is_own_removal(&self, change: &VoterChange) -> bool {
        let status = self.replica.status();
        let status = status.borrow();
        let is_own = matches!(change, VoterChange::Remove { label } if *label == status.me.label);
        is_own && status.voters.len() > 1
    }
}
