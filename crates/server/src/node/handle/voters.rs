//! Changes the voters and the leader. Any node accepts such a call and passes it to the leader. While there is
//! no leader, the call waits. When the leader changes, the call is repeated; this is safe because a change only
//! does the steps that are still missing.

use std::time::Duration;

use raft::{ChangeError, ChangeState, VoterChange};
use state::Version;
use tokio::time::Instant;

use super::Handle;
use crate::node::{
    common::{Unavailable, whole_ms},
    health::{LaggingVoter, LogUpgradeStatus},
    leader::TRANSFER_TIMEOUT,
    peers::{AttemptError, Request, Response},
    report::DiskShortage,
    request::{ATTEMPT_TIMEOUT, Backoff, RetryState},
    routing::Route,
};

/// Extra time for a call to the leader: the time that the response needs to travel back.
const RESPONSE_MARGIN: Duration = Duration::from_millis(500);

impl Handle {
    /// Changes the voters. Returns when the change is complete, or its progress after `wait`. The same call can
    /// be repeated on any node: it then continues the change, or waits for it.
    ///
    /// # Errors
    /// See [`Unavailable`]: the outcome is unknown once a leader may have begun the change. If the cluster
    /// refuses the change, the result is a [`ChangeState::Ended`] with the reason.
    pub async fn change_voters(
        &self,
        change: VoterChange,
        wait: Duration,
        hold: Duration,
    ) -> Result<ChangeState, Unavailable> {
        self.require_running()?;
        let node = self.node();
        let routing = &node.routing;
        let wait_until = Instant::now() + wait;
        let deadline = Instant::now() + hold.max(wait).max(ATTEMPT_TIMEOUT);
        let (mut retry, mut backoff) = (RetryState::default(), Backoff::default());
        let mut seen = None;
        while let Some(route) = routing.route_by(deadline).await {
            let left = wait_until.saturating_duration_since(Instant::now());
            let state = match &route {
                Route::Nowhere => Err(AttemptError::NotProposed),
                Route::Here { .. } => Ok(node.voter_changes.make(change.clone(), left).await),
                Route::There { .. } => {
                    let request =
                        Request::ChangeVoters { change: change.clone(), wait_ms: whole_ms(left) };
                    match routing
                        .request_from_leader(&route, &request, left + RESPONSE_MARGIN)
                        .await
                    {
                        Ok(Response::VotersChanged(state)) => Ok(state),
                        Ok(_) => Err(AttemptError::NotProposed),
                        Err(attempt_error) => Err(attempt_error),
                    }
                }
            };
            match state {
                // That leader has lost the leadership, and may have begun the change. The next leader continues
                // it.
                Ok(ChangeState::Ended(Err(
                    ChangeError::NotLeader { .. } | ChangeError::Stopped,
                ))) => retry.record(AttemptError::Unknown)?,
                Ok(ChangeState::Underway(progress)) if Instant::now() < wait_until => {
                    seen = Some(ChangeState::Underway(progress));
                }
                Ok(state) => return Ok(state),
                Err(attempt_error) => retry.record(attempt_error)?,
            }
            if Instant::now() >= deadline {
                break;
            }
            backoff.pause(routing, &route).await;
        }
        seen.ok_or_else(|| node.requests.timeout_error(retry))
    }

    /// Makes the leader hand the leadership over to the voter `to`. `true` if that voter already led.
    ///
    /// # Errors
    /// See [`Unavailable`]: the outcome is unknown once a leader may have begun. The inner error is the reason
    /// why the leadership wasn't handed over.
    pub async fn transfer(
        &self,
        to: &str,
        hold: Duration,
    ) -> Result<Result<bool, ChangeError>, Unavailable> {
        self.require_running()?;
        let node = self.node();
        let routing = &node.routing;
        let deadline = Instant::now() + hold.max(TRANSFER_TIMEOUT);
        let (mut retry, mut backoff) = (RetryState::default(), Backoff::default());
        let mut is_first = true;
        while let Some(route) = routing.route_by(deadline).await {
            if self.leader().as_deref() == Some(to) {
                return Ok(Ok(is_first));
            }
            is_first = false;
            let handed = match &route {
                Route::Nowhere => Err(AttemptError::NotProposed),
                Route::Here { .. } => Ok(node.hand_over.to_voter(to).await),
                Route::There { .. } => {
                    let request = Request::TransferLeadership { to: to.to_owned() };
                    match routing
                        .request_from_leader(&route, &request, TRANSFER_TIMEOUT + RESPONSE_MARGIN)
                        .await
                    {
                        Ok(Response::LeadershipTransferred(handed)) => Ok(handed),
                        Ok(_) => Err(AttemptError::NotProposed),
                        Err(attempt_error) => Err(attempt_error),
                    }
                }
            };
            match handed {
                // The new leader isn't known on this node yet.
                Ok(Ok(())) => retry.record(AttemptError::Unknown)?,
                Ok(Err(ChangeError::NotLeader { .. })) => {}
                Ok(Err(refused)) => return Ok(Err(refused)),
                Err(attempt_error) => retry.record(attempt_error)?,
            }
            if Instant::now() >= deadline {
                break;
            }
            backoff.pause(routing, &route).await;
        }
        Err(node.requests.timeout_error(retry))
    }

    /// Makes this node the leader. A live leader hands over to it; without a leader, it stands for election.
    ///
    /// # Errors
    /// Like [`Handle::transfer`].
    pub async fn become_leader(
        &self,
        hold: Duration,
    ) -> Result<Result<bool, ChangeError>, Unavailable> {
        self.require_running()?;
        let node = self.node();
        let me = self.status().raft.me.label;
        if node.routing.route() == Route::Nowhere {
            node.shared.replica.start_election().await;
        }
        self.transfer(&me, hold).await
    }

    /// Asks the learner with this name whether its disk is too small for the queue. `None` also if it doesn't respond.
    pub async fn disk_shortage_of_learner(&self, label: &str) -> Option<DiskShortage> {
        let node = self.node();
        let mut learners = node.shared.replica.status_now().learners.into_iter();
        let space =
            node.health.query_disk_space(&learners.find(|peer| peer.label == label)?).await?;
        DiskShortage::from_voter(label, space, node.health.footprint())
    }

    /// The voters that haven't kept up for some seconds, possibly including this node. Each node finds them by
    /// itself, whether or not it leads. Sends no requests.
    pub fn lagging_voters(&self) -> Vec<LaggingVoter> {
        self.node().lagging.voters()
    }

    /// The version of the log that the cluster follows, and the nodes that a later version waits for.
    pub fn log_version(&self) -> LogUpgradeStatus {
        self.node().upgrade.log_version()
    }

    /// Whether this node has applied the switch to this version of the log, or to a later one.
    pub fn has_log_version(&self, version: Version) -> bool {
        self.node().upgrade.has_reached(version)
    }
}
