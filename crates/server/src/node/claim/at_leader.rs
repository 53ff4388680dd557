//! A claim at the leader: it is proposed if there is a job for it, and otherwise joins the wait
//! list.

use std::{pin::pin, sync::Arc, time::Duration};

use raft::Replica;
use state::{CommandReply, Outcome, RankedClaim, State};
use tokio::time::{Instant, sleep_until, timeout_at};

use super::{
    Caller, GrantDispatcher, PendingClaim, WaitingClaims,
    grants::{ReleaseScope, granted, has_no_jobs},
    waiting::WaiterHandle,
};
use crate::node::{
    common::{Lifecycle, Phase},
    local_state::Machine,
    peers::AttemptError,
    request::{RequestExecutor, StandbyClaim},
    routing::{Route, Routing},
    shared::Shared,
};

/// How often the claim of a draining worker checks whether the worker still drains, because nothing
/// wakes the claim for that.
const DRAINING_PAUSE: Duration = Duration::from_secs(1);

/// The claims that this node handles as the leader.
#[derive(Debug)]
pub(crate) struct ClaimsAtLeader {
    lifecycle: Lifecycle,
    replica: Replica<Machine>,
    routing: Arc<Routing>,
    requests: Arc<RequestExecutor>,
    waiting: Arc<WaitingClaims>,
    grants: Arc<GrantDispatcher>,
}

/// The result of one search for a job.
enum JobSearchResult {
    /// There is no job for this claim.
    Nothing,
    /// There was a job, but other claims were faster.
    LostRace,
    /// The claim has an outcome.
    Outcome(Outcome),
}

impl ClaimsAtLeader {
    pub(super) fn new(
        shared: &Shared,
        routing: Arc<Routing>,
        requests: Arc<RequestExecutor>,
        waiting: Arc<WaitingClaims>,
        grants: Arc<GrantDispatcher>,
    ) -> Self {
        let Shared { lifecycle, replica, .. } = shared.clone();
        Self { lifecycle, replica, routing, requests, waiting, grants }
    }

    /// Handles a claim from another node that considers this node the leader.
    pub(super) async fn run(self: Arc<Self>, mut claimant: PendingClaim<AttemptError>) {
        let route = self.routing.route();
        let result = match route {
            Route::Here { .. } => self.claim(&route, &mut claimant).await,
            Route::Nowhere | Route::There { .. } => Err(AttemptError::NotProposed),
        };
        // The node that sent the claim knows whether it tried before, and releases the jobs that it
        // doesn't want.
        self.grants.deliver(claimant, result, ReleaseScope::Fresh);
    }

    /// Claims at this node, the leader. The claim waits while there is no job for it.
    pub(super) async fn claim<E>(
        &self,
        route: &Route,
        claimant: &mut PendingClaim<E>,
    ) -> Result<Outcome, AttemptError> {
        if let JobSearchResult::Outcome(outcome) = self.propose_if_job_ready(claimant, None).await?
        {
            return Ok(outcome);
        }
        if !claimant.has_wait_left() {
            return self.respond_empty(claimant).await;
        }

        let mut waiter = self.waiting.join(&claimant.claim)?;
        claimant.has_waited = true;
        if let Some(begins_to_wait) = claimant.begins_to_wait.take() {
            // Ignores errors: if the caller is gone, the claim is abandoned before its next search.
            let _ = begins_to_wait.send(());
        }

        // Search after every wake-up, until the claim gets a job or its wait ends.
        while claimant.has_wait_left() {
            waiter.start_waiting();
            match self.propose_if_job_ready(claimant, Some(&waiter)).await? {
                JobSearchResult::Outcome(outcome) => {
                    leave(waiter, &outcome);
                    return Ok(outcome);
                }
                JobSearchResult::LostRace => {}
                JobSearchResult::Nothing => {
                    let mut until = claimant.wait_until;
                    let worker = &claimant.claim.with.claim.worker;
                    let (is_draining, is_reserved) = self.replica.read_machine(|machine| {
                        let state = machine.state();
                        (state.is_draining(worker), state.is_kept_free(worker))
                    });

                    if is_draining {
                        waiter.leave_and_pass_wake_ups();
                        until = until.min(Instant::now() + DRAINING_PAUSE);
                    } else {
                        waiter.keep_waiting(is_reserved);
                    }

                    // Only a claim whose worker can take a new job goes on standby.
                    if is_draining || is_reserved {
                        self.wait_in(&waiter, route, claimant, until).await?;
                    } else if let Some(outcome) = self.stand_by(&waiter, route, claimant).await? {
                        leave(waiter, &outcome);
                        return Ok(outcome);
                    }
                }
            }
        }

        drop(waiter);
        self.respond_empty(claimant).await
    }

    /// Whether this node leads.
    pub(super) fn leads(&self) -> bool {
        self.routing.leads()
    }

    /// Whether there is a job for this claim, as far as this replica knows.
    pub(super) fn would_grant(&self, claim: &RankedClaim) -> bool {
        self.replica.read_machine(|machine| would_grant(machine.state(), claim))
    }

    /// Proposes the claim if there is a job for it. Meanwhile the claim isn't in the wait list, so
    /// new jobs wake other claims.
    async fn propose_if_job_ready<E>(
        &self,
        claimant: &PendingClaim<E>,
        waiter: Option<&WaiterHandle>,
    ) -> Result<JobSearchResult, AttemptError> {
        if !self.would_grant(&claimant.claim) {
            return Ok(JobSearchResult::Nothing);
        }
        if let Some(waiter) = waiter {
            waiter.leave_while_proposing();
        }

        let outcome = self.propose(claimant).await?;
        Ok(if has_no_jobs(&outcome) {
            JobSearchResult::LostRace
        } else {
            JobSearchResult::Outcome(outcome)
        })
    }

    /// Waits like [`Self::wait_in`], but meanwhile the claim may join the entry of an add. Returns
    /// the claim's outcome in that entry, unless it has no jobs.
    async fn stand_by<E>(
        &self,
        waiter: &WaiterHandle,
        route: &Route,
        claimant: &mut PendingClaim<E>,
    ) -> Result<Option<Outcome>, AttemptError> {
        let until = claimant.wait_until;
        let deadline = claimant.deadline;
        let (standby, receiver) =
            StandbyClaim::new(claimant.commands.clone(), claimant.claim.with.claim.max, deadline);
        waiter.set_standby(Some((standby, claimant.caller.clone())));

        let mut proposed = pin!(receiver.outcome());
        let (wait_result, attempt) = tokio::select! {
            biased;
            wait_result = self.wait_in(waiter, route, claimant, until) => {
                // If the claim is in an entry already, its jobs must still be delivered or
                // released.
                waiter.set_standby(None);
                let unknown = Some(Err(AttemptError::Unknown));
                (wait_result, timeout_at(deadline, proposed).await.unwrap_or(unknown))
            }
            attempt = &mut proposed => (Ok(()), attempt),
        };

        match attempt.transpose()?.map(|outcomes| self.grants.response_of(outcomes)) {
            Some(outcome) if !has_no_jobs(&outcome) => Ok(Some(outcome)),
            _ => wait_result.map(|()| None),
        }
    }

    /// Waits until a waiting claim should search again, at most until `until`.
    async fn wait_in<E>(
        &self,
        waiter: &WaiterHandle,
        route: &Route,
        claimant: &mut PendingClaim<E>,
        until: Instant,
    ) -> Result<(), AttemptError> {
        let is_from_client = matches!(claimant.caller, Caller::Client(_));
        tokio::select! {
            biased;
            () = self.routing.rerouted(route) => Err(AttemptError::NotProposed),
            () = self.lifecycle.reached(Phase::Draining), if is_from_client => Err(AttemptError::NotProposed),
            () = claimant.reply.closed() => Ok(()),
            () = waiter.woken() => Ok(()),
            () = sleep_until(until) => Ok(()),
        }
    }

    /// The response to a claim that waits no longer. If it is empty, nothing is written to the log.
    async fn respond_empty<E>(&self, claimant: &PendingClaim<E>) -> Result<Outcome, AttemptError> {
        let reading = Box::pin(self.read_empty(&claimant.claim, claimant.deadline));
        let (empty, would_grant) = reading.await?;
        if would_grant && !claimant.is_abandoned() {
            return self.propose(claimant).await;
        }
        Ok(empty)
    }

    /// The empty response, from a linearizable read, and whether the claim would be granted a job
    /// now.
    pub(super) async fn read_empty(
        &self,
        claim: &RankedClaim,
        deadline: Instant,
    ) -> Result<(Outcome, bool), AttemptError> {
        let barrier = timeout_at(deadline, self.requests.reads().reach_barrier_here()).await;
        if barrier != Ok(true) {
            return Err(AttemptError::NotProposed);
        }

        let (would_grant, rev) = self
            .replica
            .read_machine(|machine| (would_grant(machine.state(), claim), machine.state().rev()));
        Ok((Outcome { rev, result: Ok(CommandReply::Claimed(Vec::new())) }, would_grant))
    }

    async fn propose<E>(&self, claimant: &PendingClaim<E>) -> Result<Outcome, AttemptError> {
        if claimant.caller.is_gone() {
            return Err(AttemptError::NotProposed);
        }
        let outcomes = self.requests.propose(claimant.commands.clone(), claimant.deadline).await?;
        Ok(self.grants.response_of(outcomes))
    }
}

fn would_grant(state: &State, claim: &RankedClaim) -> bool {
    state.would_grant_to(&claim.with.claim, &claim.with.capacity)
}

/// Leaves the wait list, and reports which jobs were granted.
fn leave(waiter: WaiterHandle, outcome: &Outcome) {
    if let Ok(CommandReply::Claimed(jobs)) = &outcome.result {
        waiter.leave_with(granted(jobs).map(|grant| (&grant.queue, &grant.work_type)));
    }
}
