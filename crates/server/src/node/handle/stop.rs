//! Stops a node in steps, so that no client notices.

use std::{collections::BTreeSet, time::Duration};

use tokio::time::{Instant, timeout_at};

use super::Handle;
use crate::node::{common::Phase, components::Node, leader::TRY_TIMEOUT, routing::Route};

/// How often a stopping leader tries to find a successor. A failed attempt takes up to [`TRY_TIMEOUT`], and then as long
/// again until this node leads again. All attempts fit into the 5 s that requests wait for a leader by default (3 × 2 ×
/// 700 ms).
const HAND_OVER_ATTEMPTS: u32 = 3;
const _: () = assert!(HAND_OVER_ATTEMPTS as u128 * 2 * TRY_TIMEOUT.as_millis() < 5_000);
/// How long a stopping node continues to work on open requests.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

impl Handle {
    /// Hands the leadership to another voter. `false` if this node doesn't lead, or if no voter took over within
    /// `timeout`. In the second case this node may still lead.
    pub async fn transfer_leadership(&self, timeout: Duration) -> bool {
        self.node().hand_over.to_best_voter(timeout, &mut BTreeSet::new()).await
    }

    /// The first step of a stop that no client notices: reports this node as not ready, and hands its leadership over.
    /// The node serves requests as before, afterwards through the new leader.
    pub async fn leave(&self) {
        if self.shared().lifecycle.advance(Phase::Leaving).is_some() {
            self.transfer_leadership_at_last(HAND_OVER_ATTEMPTS).await;
        }
    }

    /// The second step: ends all long polls, both for jobs and for a job's end. They return at once with the
    /// current state, and so do new ones. All other requests are served as before.
    pub fn end_waits(&self) {
        self.shared().lifecycle.advance(Phase::Draining);
    }

    /// Whether long polls may still wait on this node; see [`Handle::end_waits`].
    pub fn allows_long_polls(&self) -> bool {
        self.shared().lifecycle.phase() < Phase::Draining
    }

    /// Whether this node is shutting down. It may still serve requests.
    pub fn is_leaving(&self) -> bool {
        self.shared().lifecycle.phase() > Phase::Running
    }

    /// Hands the leadership over, finishes open requests, and stops. Later calls fail with `ShuttingDown`.
    pub async fn stop(&self) {
        let node = self.node();
        let Some(before) = node.shared.lifecycle.advance(Phase::Stopping) else {
            node.shared.lifecycle.reached(Phase::Stopped).await;
            return;
        };
        let drained_by = Instant::now() + DRAIN_TIMEOUT;
        // After `leave`, this node may have been elected again. Then it tries only once more.
        let attempts = if before == Phase::Running { HAND_OVER_ATTEMPTS } else { 1 };
        self.transfer_leadership_at_last(attempts).await;
        if let Some(gossip) = &node.gossip {
            gossip.leave().await;
        }
        if timeout_at(drained_by, node.requests.admission().drained()).await.is_err() {
            tracing::warn!("stopping although some requests have no response yet");
        }
        stop_immediately(node).await;
    }

    /// Hands the leadership over, if this node leads and there is another voter.
    async fn transfer_leadership_at_last(&self, attempts: u32) {
        let node = self.node();
        let mut route = node.routing.route();
        let mut in_vain = BTreeSet::new();
        for _ in 0..attempts {
            let is_alone = node.shared.replica.status().borrow().voters.len() < 2;
            let leads = matches!(route, Route::Here { .. });
            if is_alone || !leads || node.hand_over.to_best_voter(TRY_TIMEOUT, &mut in_vain).await {
                break;
            }
            // After a failed try, this node may be elected again. Wait for the new leader.
            let found = node.routing.route_by(Instant::now() + TRY_TIMEOUT).await;
            route = found.unwrap_or(Route::Nowhere);
        }
    }
}

/// Stops gossip, the replica and all tasks at once.
pub(super) async fn stop_immediately(node: &Node) {
    node.shared.lifecycle.advance(Phase::Stopped);
    node.requests.close();
    if let Some(gossip) = &node.gossip {
        gossip.stop().await;
    }
    node.shared.replica.stop().await;
    node.raft_threads.end();
}
