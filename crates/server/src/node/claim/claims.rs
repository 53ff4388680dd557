//! Claims and long polls. They wait at the leader. A follower sends a claim there with the rest of
//! its wait, and sends it again when the leader changes.
//!
//! A claim's caller may go away at any moment. The claim then goes on in a task of its own, which
//! cancels it, and releases jobs that were granted too late.

use std::{mem, sync::Arc, time::Duration};

use state::{ClaimedJob, Command, CommandReply, Outcome, RankedClaim, Rev};
use tokio::{sync::oneshot, time::Instant};

use super::{
    Caller, ClaimsAtLeader, GrantDispatcher, PendingClaim, WaitingClaims, WaitingWorkers,
    forwarded::{ReceivedClaims, SentClaims},
    grants::{ReleaseScope, has_no_jobs},
};
use crate::node::{
    common::{CallerId, Lifecycle, NotAppliedReason, Phase, Unavailable},
    peers::AttemptError,
    request::{ATTEMPT_TIMEOUT, Backoff, EncodedCommands, RequestExecutor, RetryState},
    routing::{Route, Routing},
    shared::Shared,
};

/// The claims in progress at this node.
#[derive(Debug)]
pub(crate) struct ClaimRouter {
    lifecycle: Lifecycle,
    routing: Arc<Routing>,
    requests: Arc<RequestExecutor>,
    workers: Arc<WaitingWorkers>,
    grants: Arc<GrantDispatcher>,
    at_leader: Arc<ClaimsAtLeader>,
    sent: Arc<SentClaims>,
    received: Arc<ReceivedClaims>,
}

impl ClaimRouter {
    /// `first_ticket` is random, so that a restarted node doesn't reuse the tickets of its earlier
    /// run.
    pub(crate) fn new(
        shared: &Shared,
        routing: &Arc<Routing>,
        requests: &Arc<RequestExecutor>,
        waiting: &Arc<WaitingClaims>,
        first_ticket: u64,
    ) -> Arc<Self> {
        let workers = Arc::new(WaitingWorkers::new(Arc::clone(&shared.clock)));
        let waiting = || Arc::clone(waiting);
        let grants = Arc::new(GrantDispatcher::new(shared, Arc::clone(requests), waiting()));
        let at_leader = ClaimsAtLeader::new(
            shared,
            Arc::clone(routing),
            Arc::clone(requests),
            waiting(),
            Arc::clone(&grants),
        );
        let at_leader = Arc::new(at_leader);
        let received = ReceivedClaims::new(
            shared,
            Arc::clone(requests),
            Arc::clone(&workers),
            Arc::clone(&at_leader),
        );
        Arc::new(Self {
            lifecycle: shared.lifecycle.clone(),
            routing: Arc::clone(routing),
            requests: Arc::clone(requests),
            workers,
            grants,
            at_leader,
            sent: Arc::new(SentClaims::new(shared, Arc::clone(routing), first_ticket)),
            received: Arc::new(received),
        })
    }

    /// Starts to watch over this node's claims that wait at the leader.
    pub(crate) fn start(&self) {
        self.lifecycle.spawn_until_stopped(Arc::clone(&self.sent).watch_leader());
    }

    /// The workers whose claims wait here.
    pub(crate) fn workers(&self) -> &Arc<WaitingWorkers> {
        &self.workers
    }

    /// Delivers granted jobs, or releases them.
    pub(crate) fn grants(&self) -> &GrantDispatcher {
        &self.grants
    }

    /// The claims that this node has sent to the leader.
    pub(crate) fn sent(&self) -> &SentClaims {
        &self.sent
    }

    /// The claims that other nodes have sent to this node.
    pub(crate) fn received(&self) -> &Arc<ReceivedClaims> {
        &self.received
    }

    /// Claims for a client of this node. Dropping the future cancels the claim. `client_may_retry`
    /// decides what happens to a job that the client doesn't take.
    pub(crate) async fn claim(
        self: &Arc<Self>,
        claim: RankedClaim,
        caller_id: CallerId,
        wait_until: Instant,
        hold: Duration,
        client_may_retry: bool,
    ) -> Result<Outcome, Unavailable> {
        let commands = EncodedCommands::one(&claim.command());
        self.requests.check_memory(&commands)?;

        let permit = self.requests.admission().admit_claim(commands.bytes);
        let _permit = permit.map_err(Unavailable::NotApplied)?;
        let may_wait = wait_until > Instant::now();
        let allowance = self.requests.admission().admit_waiter(
            caller_id,
            &claim.with.claim,
            commands.bytes,
            may_wait,
        );
        let _allowance = allowance.map_err(Unavailable::NotApplied)?;

        let claim = Arc::new(claim);
        let _waiting = self.workers.enter(&claim);
        let (reply, response) = oneshot::channel();
        let claimant = PendingClaim {
            caller: Caller::Client(caller_id),
            commands,
            claim,
            wait_until,
            hold,
            deadline: claimed_by(wait_until, hold),
            reply,
            begins_to_wait: None,
            has_waited: false,
            client_may_retry,
            is_superseded: Arc::default(),
        };

        self.lifecycle.run_to_end(Arc::clone(self).run(claimant)).await;
        Ok(response.await.map_err(|_| Unavailable::OutcomeUnknown)??.take())
    }

    /// Ends jobs of a worker and claims its next jobs in the same entry, without waiting for a job.
    /// Returns the outcome of each end, the claimed jobs, and the revision after the claim. If the
    /// claim isn't admitted, or all ends are refused, there are no jobs.
    pub(crate) async fn end_and_claim(
        self: &Arc<Self>,
        ends: Vec<Command>,
        claim: RankedClaim,
        deadline: Instant,
    ) -> Result<(Vec<Outcome>, Vec<ClaimedJob>, Rev), Unavailable> {
        let mut commands = ends;
        commands.push(claim.into_command());

        let router = Arc::clone(self);
        // If the caller goes away, the delivery is dropped, which wakes a waiting repeat of the claim.
        let ending = self.lifecycle.run_to_end(async move {
            let (ended, claimed) = router.end_and_claim_now(&commands, deadline).await?;
            let delivery = router.grants.delivery(claimed, ReleaseScope::Nothing, Arc::default());
            Ok::<_, Unavailable>((ended, delivery))
        });
        let (ended, delivery) = ending.await?;

        let Outcome { rev, result } = delivery.take();
        let claimed = match result {
            Ok(CommandReply::Claimed(claimed)) => claimed,
            // The worker's next claim is refused for the same reason, and then gets the error.
            _ => Vec::new(),
        };
        Ok((ended, claimed, rev))
    }

    /// The claim is the last of the commands.
    async fn end_and_claim_now(
        &self,
        commands: &[Command],
        deadline: Instant,
    ) -> Result<(Vec<Outcome>, Outcome), Unavailable> {
        let mut ended = match self.requests.submit(commands, deadline).await {
            // The end of a job is never refused because of a claim.
            Err(Unavailable::NotApplied(
                NotAppliedReason::Overloaded { .. }
                | NotAppliedReason::DiskFull
                | NotAppliedReason::MemoryFull,
            )) => {
                let ends = &commands[..commands.len() - 1];
                let ended = self.requests.submit(ends, deadline).await?;
                let rev = ended.last().map_or(Rev(0), |last| last.rev);
                return Ok((ended, Outcome { rev, result: Ok(CommandReply::Claimed(Vec::new())) }));
            }
            ended => ended?,
        };

        let mut claimed = ended.pop().expect("an entry answers each of its commands");
        self.grants.cut(&mut claimed);
        if ended.iter().all(|outcome| outcome.result.is_err())
            && let Ok(CommandReply::Claimed(jobs)) = &mut claimed.result
        {
            self.grants.refuse(&mem::take(jobs));
        }
        Ok((ended, claimed))
    }

    /// Handles a claim until it has an outcome, at whichever node leads, even if the caller goes
    /// away.
    async fn run(self: Arc<Self>, mut claimant: PendingClaim<Unavailable>) {
        let mut retry = RetryState::default();
        let result = self.claim_at_current_leader(&mut claimant, &mut retry).await;
        let release_scope =
            if retry.may_be_proposed() { ReleaseScope::All } else { ReleaseScope::Fresh };
        self.grants.deliver(claimant, result, release_scope);
    }

    /// Claims at the current leader, and retries until there is an outcome or the deadline has
    /// passed.
    pub(crate) async fn claim_at_current_leader(
        &self,
        claimant: &mut PendingClaim<Unavailable>,
        retry: &mut RetryState,
    ) -> Result<Outcome, Unavailable> {
        let mut backoff = Backoff::default();
        let mut held_since = Instant::now();
        loop {
            if !self.allows_long_polls() {
                claimant.wait_until = claimant.wait_until.min(Instant::now());
            }
            let held_until = (held_since + claimant.hold).min(claimant.deadline);
            let Some(route) = self.routing.route_by(held_until).await else {
                return Err(self.requests.timeout_error(*retry));
            };

            let attempt = match &route {
                Route::Nowhere => Err(AttemptError::NotProposed),
                Route::Here { .. } => self.at_leader.claim(&route, claimant).await,
                Route::There { .. } => {
                    Box::pin(self.claim_at_remote_leader(&route, claimant)).await
                }
            };
            match attempt {
                // An earlier attempt may still be in progress and be granted a job. Only a later
                // entry of the log can tell.
                Ok(outcome)
                    if has_no_jobs(&outcome)
                        && retry.may_be_proposed()
                        && !claimant.is_unneeded(*retry) =>
                {
                    let settled =
                        self.requests.execute(claimant.commands.clone(), claimant.deadline);
                    let settled =
                        Box::pin(settled).await.map(|outcomes| self.grants.response_of(outcomes));
                    return settled.map_err(|_| self.requests.timeout_error(*retry));
                }
                Ok(outcome) => return Ok(outcome),
                Err(attempt_error) => retry.record(attempt_error)?,
            }

            // `hold` limits each period without a leader. The wait for a job doesn't count.
            if mem::take(&mut claimant.has_waited) {
                held_since = Instant::now();
                backoff = Backoff::default();
            }
            if self.should_give_up(claimant, *retry, held_since) {
                return Err(self.requests.timeout_error_for(&claimant.commands, *retry));
            }
            backoff.pause(&self.routing, &route).await;
        }
    }

    /// Whether to stop trying a claim that has no outcome yet.
    fn should_give_up<E>(
        &self,
        claimant: &PendingClaim<E>,
        retry: RetryState,
        held_since: Instant,
    ) -> bool {
        // When this node ends all waits, a waiting claim still searches once more and gets its
        // response, however long it was held.
        let is_wait_cut_short = !self.allows_long_polls() && claimant.has_wait_left();
        let is_held_too_long = !is_wait_cut_short && held_since.elapsed() >= claimant.hold;
        claimant.is_unneeded(retry) || is_held_too_long || Instant::now() >= claimant.deadline
    }

    fn allows_long_polls(&self) -> bool {
        self.lifecycle.phase() < Phase::Draining
    }

    /// Claims at the leader, which is another node.
    async fn claim_at_remote_leader(
        &self,
        route: &Route,
        claimant: &mut PendingClaim<Unavailable>,
    ) -> Result<Outcome, AttemptError> {
        // This replica's state is a moment old, but nearly always right. The claim can then share a
        // request with other commands.
        if self.at_leader.would_grant(&claimant.claim) {
            let timeout = claimant.hold.max(ATTEMPT_TIMEOUT);
            let attempt_by = claimant.deadline.min(Instant::now() + timeout);
            let forwarded = self.requests.enqueue(route, claimant.commands.clone(), attempt_by)?;
            let outcomes = forwarded.outcome().await?;
            let outcome = self.grants.response_of(outcomes);
            if !has_no_jobs(&outcome) {
                return Ok(outcome);
            }
        }

        self.sent.claim(route, claimant).await
    }
}

/// The time by which a claim must have its outcome.
pub(crate) fn claimed_by(wait_until: Instant, hold: Duration) -> Instant {
    wait_until + hold.max(ATTEMPT_TIMEOUT)
}
