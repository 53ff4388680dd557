//! The follower's end: claims of this node's clients that wait at the leader.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use state::{ClaimWithCapacity, Outcome, RankedClaim};
use tokio::{
    sync::{Notify, oneshot},
    time::{Instant, sleep, sleep_until},
};

use crate::node::{
    claim::{Caller, PendingClaim},
    common::{CallerId, Lifecycle, Phase, Unavailable, whole_ms},
    peers::{
        AttemptError, ClaimCancellation, ClaimResult, ForwardedClaim, ForwardedClaimWithCapacity,
        Request, Response,
    },
    request::ATTEMPT_TIMEOUT,
    routing::{Route, Routing},
    shared::Shared,
};

/// How much longer than its wait a claim may stay at the leader without an outcome.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a request that tells the leader to forget a claim may take.
const FORGET_TIMEOUT: Duration = Duration::from_secs(1);
/// How often to ask a leader with waiting claims whether it is there, and how long it may take to respond. Raft may
/// keep naming a leader that is gone while no other leader can be elected.
pub(super) const PING_EVERY: Duration = Duration::from_millis(250);
pub(super) const PING_TIMEOUT: Duration = Duration::from_secs(1);

/// The claims that this node has sent to the leader.
#[derive(Debug)]
pub(crate) struct SentClaims {
    lifecycle: Lifecycle,
    routing: Arc<Routing>,
    tickets: Arc<PendingClaimTickets>,
}

impl SentClaims {
    /// `first_ticket` is random, so that a restarted node doesn't reuse the tickets of its earlier run.
    pub(in crate::node::claim) fn new(
        shared: &Shared,
        routing: Arc<Routing>,
        first_ticket: u64,
    ) -> Self {
        let tickets = PendingClaimTickets::starting_at(first_ticket);
        Self { lifecycle: shared.lifecycle.clone(), routing, tickets }
    }

    /// Claims at the leader, where the claim waits while there is no job for it. If the caller goes away, the claim is
    /// cancelled at the leader.
    pub(in crate::node::claim) async fn claim(
        &self,
        route: &Route,
        claimant: &mut PendingClaim<Unavailable>,
    ) -> Result<Outcome, AttemptError> {
        let now = Instant::now();
        let wait_until = if claimant.is_abandoned() { now } else { claimant.wait_until };
        let remaining = claimant.deadline.saturating_duration_since(now);
        let mut settled = self.tickets.issue();
        let RankedClaim { with: ClaimWithCapacity { claim, capacity }, rank } = &*claimant.claim;
        let forwarded = ForwardedClaim {
            claim: claim.clone(),
            wait_ms: whole_ms(wait_until.saturating_duration_since(now)),
            remaining_ms: whole_ms(remaining),
            ticket: settled.ticket,
            client_may_retry: claimant.client_may_retry,
        };
        let forwarded =
            ForwardedClaimWithCapacity { forwarded, capacity: capacity.clone(), rank: *rank };
        let caller = match claimant.caller {
            Caller::Client(id) => id,
            Caller::Node(_) => CallerId::ANONYMOUS,
        };
        let request = Request::ClaimOfCaller(caller, forwarded);
        let timeout = claimant.hold.max(ATTEMPT_TIMEOUT).min(remaining);
        match self.routing.request_from_leader(route, &request, timeout).await? {
            Response::Claimed(outcome) => return outcome,
            Response::Waiting => claimant.has_waited = true,
            Response::Declined => return Err(AttemptError::NotProposed),
            _ => return Err(AttemptError::Unknown),
        }
        tokio::select! {
            biased;
            outcome = settled.outcome() => outcome,
            () = claimant.reply.closed() => self.cancel(route, settled),
            // If the leader grants it a job meanwhile, the claim's last search learns so.
            () = self.lifecycle.reached(Phase::Draining) => {
                settled.close().unwrap_or(Err(AttemptError::Unknown))
            }
            () = self.routing.rerouted(route) => Err(AttemptError::Unknown),
            () = sleep_until(wait_until + SETTLE_TIMEOUT) => Err(AttemptError::Unknown),
        }
    }

    /// Checks that the leader is there while claims of this node wait at it, until the future is dropped.
    pub(in crate::node::claim) async fn watch_leader(self: Arc<Self>) {
        loop {
            let issued = self.tickets.issued.notified();
            if self.tickets.lock().is_empty() {
                issued.await;
            }
            sleep(PING_EVERY).await;
            let route = self.routing.route();
            if self.tickets.lock().is_empty() || !matches!(route, Route::There { .. }) {
                continue;
            }
            let response =
                self.routing.request_from_leader(&route, &Request::Ping, PING_TIMEOUT).await;
            if response != Ok(Response::Pong) {
                self.tickets.lose_all();
            }
        }
    }

    /// Accepts the outcome of one of this node's claims from the leader.
    pub(crate) fn on_settle(&self, ClaimResult { ticket, outcome }: ClaimResult) -> Response {
        Response::ClaimResultReceived { is_wanted: self.tickets.deliver_outcome(ticket, outcome) }
    }

    /// Withdraws a claim from the leader, which releases any job that it grants to nobody.
    fn cancel(&self, route: &Route, mut settled: OutcomeReceiver) -> Result<Outcome, AttemptError> {
        if let Some(outcome) = settled.close() {
            return outcome;
        }
        let (routing, route) = (Arc::clone(&self.routing), route.clone());
        let forget = Request::CancelClaim(ClaimCancellation { ticket: settled.ticket });
        self.lifecycle.spawn(async move {
            // If this request is lost, the claim stays in the wait list until its wait is over. A job that it is granted
            // isn't wanted here, and so is released.
            let _ = routing.request_from_leader(&route, &forget, FORGET_TIMEOUT).await;
        });
        Err(AttemptError::NotProposed)
    }
}

/// The tickets of claims that wait at the leader.
#[derive(Debug)]
struct PendingClaimTickets {
    next: AtomicU64,
    issued: Notify,
    waiting: Mutex<BTreeMap<u64, oneshot::Sender<Result<Outcome, AttemptError>>>>,
}

impl PendingClaimTickets {
    /// `first` is random, so that a restarted node doesn't reuse the tickets of its earlier run.
    fn starting_at(first: u64) -> Arc<Self> {
        Arc::new(Self {
            next: AtomicU64::new(first),
            issued: Notify::new(),
            waiting: Mutex::default(),
        })
    }

    /// Issues a ticket that this process has not used.
    fn issue(self: &Arc<Self>) -> OutcomeReceiver {
        let ticket = self.next.fetch_add(1, Ordering::Relaxed);
        let (sender, outcome) = oneshot::channel();
        self.lock().insert(ticket, sender);
        self.issued.notify_one();
        OutcomeReceiver { tickets: Arc::clone(self), ticket, outcome }
    }

    /// Passes on an outcome from the leader. Returns `false` if no claim waits for it.
    fn deliver_outcome(&self, ticket: u64, outcome: Result<Outcome, AttemptError>) -> bool {
        let waiting = self.lock().remove(&ticket);
        waiting.is_some_and(|waiting| waiting.send(outcome).is_ok())
    }

    /// Gives up the leader: the outcomes of all claims there are unknown.
    fn lose_all(&self) {
        self.lock().clear();
    }

    fn lock(
        &self,
    ) -> MutexGuard<'_, BTreeMap<u64, oneshot::Sender<Result<Outcome, AttemptError>>>> {
        self.waiting.lock().expect("nothing panics while the tickets are locked")
    }
}

/// Receives the outcome of a waiting claim. Dropping this gives up the claim.
#[derive(Debug)]
struct OutcomeReceiver {
    tickets: Arc<PendingClaimTickets>,
    /// The claim's name between the two nodes.
    ticket: u64,
    outcome: oneshot::Receiver<Result<Outcome, AttemptError>>,
}

impl OutcomeReceiver {
    /// Waits for the outcome from the leader.
    async fn outcome(&mut self) -> Result<Outcome, AttemptError> {
        (&mut self.outcome).await.unwrap_or(Err(AttemptError::Unknown))
    }

    /// Stops waiting. Returns an outcome that has already arrived; a later outcome isn't wanted.
    fn close(&mut self) -> Option<Result<Outcome, AttemptError>> {
        self.outcome.close();
        self.outcome.try_recv().ok()
    }
}

impl Drop for OutcomeReceiver {
    fn drop(&mut self) {
        self.tickets.lock().remove(&self.ticket);
    }
}

#[cfg(test)]
mod tests {
    use state::{CommandReply, Rev};

    use super::*;

    fn nothing() -> Outcome {
        Outcome { rev: Rev(1), result: Ok(CommandReply::Claimed(Vec::new())) }
    }

    #[tokio::test]
    async fn what_the_leader_says_reaches_the_one_who_waits_once() {
        let tickets = PendingClaimTickets::starting_at(u64::MAX);
        let mut settled = tickets.issue();
        let other = tickets.issue();
        assert_ne!(settled.ticket, other.ticket);
        assert!(tickets.deliver_outcome(settled.ticket, Ok(nothing())));
        assert_eq!(settled.outcome().await, Ok(nothing()));
        assert!(
            !tickets.deliver_outcome(settled.ticket, Ok(nothing())),
            "a second word is not wanted"
        );
    }

    #[test]
    fn no_outcome_is_lost_between_the_two_nodes() {
        let tickets = PendingClaimTickets::starting_at(0);
        let mut early = tickets.issue();
        assert!(tickets.deliver_outcome(early.ticket, Ok(nothing())));
        assert_eq!(early.close(), Some(Ok(nothing())));
        let mut late = tickets.issue();
        assert_eq!(late.close(), None);
        assert!(!tickets.deliver_outcome(late.ticket, Ok(nothing())));
        let dropped = tickets.issue().ticket;
        assert!(!tickets.deliver_outcome(dropped, Ok(nothing())));
        drop((early, late));
        assert!(tickets.lock().is_empty());
    }
}
