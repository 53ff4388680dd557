//! The leader's side of `auto_join`: gives a vote to a node that asks for one, and records that in the audit.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use raft::{
    ChangeError, ChangeOutcome, ChangeState, JoinRequest, JoinResponse, Peer, PeerId, VoterChange,
};
use state::{Action, AuditRecord, Command, Operation, RequestId, WallMs};
use tokio::{sync::watch, time::Instant};

use crate::node::{
    health::HealthMonitor, request::RequestExecutor, routing::Routing, shared::Shared,
};

/// The most nodes whose last change is remembered until they ask again.
const CHANGES_MAX: usize = 64;
const AUDIT_TIMEOUT: Duration = Duration::from_secs(30);
/// The call in the audit. Its path begins like those of the other changes of the voters, for programs that watch these.
const CALL: &str = "JOIN /cluster/auto_join";

/// Responds to the nodes that join by themselves.
#[derive(Debug)]
pub(crate) struct JoinHandler {
    shared: Shared,
    routing: Arc<Routing>,
    health: Arc<HealthMonitor>,
    requests: Arc<RequestExecutor>,
    changes: Mutex<BTreeMap<PeerId, watch::Receiver<ChangeState>>>,
}

impl JoinHandler {
    pub(crate) fn new(
        shared: &Shared,
        routing: &Arc<Routing>,
        health: &Arc<HealthMonitor>,
        requests: &Arc<RequestExecutor>,
    ) -> Self {
        Self {
            shared: shared.clone(),
            routing: Arc::clone(routing),
            health: Arc::clone(health),
            requests: Arc::clone(requests),
            changes: Mutex::default(),
        }
    }

    /// Begins the change for `peer`, or reports how it went. Never waits.
    pub(crate) fn respond(&self, peer: &Peer, request: JoinRequest) -> JoinResponse {
        if !self.routing.leads() {
            let leader = self.shared.replica.status().borrow().leader.clone();
            return JoinResponse::NotLeader(leader.map(|leader| leader.address));
        }
        if request == JoinRequest::Probe {
            return JoinResponse::Pending;
        }
        let mut changes = self.changes.lock().expect("nothing panics while the changes are locked");
        match changes.get(&peer.id).map(|state| state.borrow().clone()) {
            Some(ChangeState::Underway(_)) => return JoinResponse::Pending,
            // The result stays, so that a node that missed its promotion isn't added again after its removal.
            Some(ChangeState::Ended(Ok(_))) => return JoinResponse::Done,
            Some(ChangeState::Ended(Err(error))) => {
                changes.remove(&peer.id);
                // After these two, the node may have its vote.
                if !matches!(error, ChangeError::NotLeader { .. } | ChangeError::Unknown) {
                    return JoinResponse::Refused(error.to_string());
                }
            }
            None => {}
        }
        let is_promoted = request == JoinRequest::Finish;
        if !is_promoted && let Some(other) = self.health.replicas().other_cluster() {
            return JoinResponse::Refused(format!("{} is in another cluster", other.label));
        }
        let change = VoterChange::Join { peer: peer.clone(), is_promoted };
        // Otherwise another change is in progress, and this one follows it.
        if let Ok(state) = self.shared.replica.change_voters(change) {
            if changes.len() >= CHANGES_MAX {
                changes.pop_first();
            }
            changes.insert(peer.id, state.clone());
            let audit = audit(self.shared.clone(), Arc::clone(&self.requests), peer.clone(), state);
            self.shared.lifecycle.spawn_until_stopped(audit);
        }
        JoinResponse::Pending
    }
}

/// Records a change once it has succeeded. If several leaders finish it, only the first record is kept.
async fn audit(
    shared: Shared,
    requests: Arc<RequestExecutor>,
    peer: Peer,
    mut state: watch::Receiver<ChangeState>,
) {
    let ended = state.wait_for(|state| matches!(state, ChangeState::Ended(_))).await;
    // A node that had its vote already may have got it from an operator.
    let made = ChangeState::Ended(Ok(ChangeOutcome { is_duplicate: false }));
    if !ended.is_ok_and(|state| *state == made) {
        return;
    }
    let details = serde_json::json!({"node_id": peer.label, "peer_addr": peer.address}).to_string();
    tracing::info!(target: "quorate::audit", from = peer.address, details, "{CALL}");
    let record = AuditRecord {
        at: WallMs(shared.clock.wall_ms()),
        node: shared.replica.status_now().me.label.into(),
        caller: None,
        from: peer.address.replace(char::is_control, "").into(),
        forwarded_for: None,
        call: CALL.into(),
        details: Some(details.into()),
        status: Some(200),
        code: None,
        rev: None,
        left_out: 0,
    };
    let request_id = RequestId::parse(&format!("auto_join:{:x}", peer.id)).expect("it is a name");
    let command = Command::Operate(Operation { request_id, action: Action::Audit(vec![record]) });
    if let Err(error) = requests.submit(&[command], Instant::now() + AUDIT_TIMEOUT).await {
        tracing::warn!(?error, "a change of the voters may be only in this log, not in the audit");
    }
}
