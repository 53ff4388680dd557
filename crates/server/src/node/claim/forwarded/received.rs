//! The leader's end: the claims of followers that wait here. Also checks whether those followers are still there.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use raft::{Peer, PeerId};
use state::{Claim, ClaimWithCapacity, RankedClaim, RequestId, WorkerId};
use tokio::{
    sync::{Notify, oneshot},
    time::{Instant, sleep},
};

use super::sent::{PING_EVERY, PING_TIMEOUT};
use crate::node::{
    claim::{
        Caller, ClaimsAtLeader, PendingClaim, UndeliveredGrant, WaitingWorkerGuard, WaitingWorkers,
    },
    common::{Allowance, CallerId, Lifecycle},
    peers::{
        AttemptError, ClaimCancellation, ClaimResult, ForwardedClaim, ForwardedClaimWithCapacity,
        NoResponse, PeerClient, Request, Response,
    },
    request::{EncodedCommands, Permit, RequestExecutor},
    shared::Shared,
};

/// A node with claims here that is silent for longer than this is gone, or one of its pings has failed: 1.5 s.
const SILENCE_MAX: Duration = PING_EVERY.saturating_mul(2).saturating_add(PING_TIMEOUT);
/// How long the leader tries to reach the node that sent a claim. After that, all claims of the node are given up,
/// so that a job isn't granted to each of them in turn.
const REACH_TIMEOUT: Duration = Duration::from_secs(2);
/// How long one try to reach the node may take, and the pause after it.
const CALL_TIMEOUT: Duration = Duration::from_secs(1);
const REACH_PAUSE: Duration = Duration::from_millis(20);

/// Receives the result of a claim, in place of a client.
type DeliveryReceiver = oneshot::Receiver<Result<UndeliveredGrant, AttemptError>>;

/// The claims of other nodes that are here.
#[derive(Debug)]
pub(crate) struct ReceivedClaims {
    lifecycle: Lifecycle,
    peers: PeerClient,
    requests: Arc<RequestExecutor>,
    workers: Arc<WaitingWorkers>,
    at_leader: Arc<ClaimsAtLeader>,
    registry: Arc<ClaimRegistry>,
}

impl ReceivedClaims {
    pub(in crate::node::claim) fn new(
        shared: &Shared,
        requests: Arc<RequestExecutor>,
        workers: Arc<WaitingWorkers>,
        at_leader: Arc<ClaimsAtLeader>,
    ) -> Self {
        let Shared { lifecycle, peers, .. } = shared.clone();
        let registry = Arc::default();
        Self { lifecycle, peers, requests, workers, at_leader, registry }
    }

    /// Claims for another node. If the claim has to wait, this node says so at once, and the outcome is sent later.
    pub(crate) async fn on_claim(
        self: &Arc<Self>,
        from: PeerId,
        caller: CallerId,
        ForwardedClaimWithCapacity { forwarded, capacity, rank }: ForwardedClaimWithCapacity,
    ) -> Result<Response, AttemptError> {
        if !self.at_leader.leads() {
            return Err(AttemptError::NotProposed);
        }
        let ForwardedClaim { claim, wait_ms, remaining_ms, ticket, client_may_retry } = forwarded;
        let requested = Arc::new(RankedClaim { with: ClaimWithCapacity { claim, capacity }, rank });
        let claim = &requested.with.claim;
        let commands = EncodedCommands::one(&requested.command());
        let permit =
            self.requests.admission().admit_claim(commands.bytes).map_err(AttemptError::from)?;
        let allowance =
            self.requests.admission().admit_waiter(caller, claim, commands.bytes, wait_ms > 0)?;
        let now = Instant::now();
        let (reply, mut outcome) = oneshot::channel();
        let (begins_to_wait, mut waits) = oneshot::channel();
        let received = self.registry.receive(from, ticket, claim);
        let waiting = self.workers.enter(&requested);
        let claimant = PendingClaim {
            caller: Caller::Node(SendingNode { registry: Arc::clone(&self.registry), id: from }),
            commands,
            claim: Arc::clone(&requested),
            wait_until: now + Duration::from_millis(wait_ms),
            hold: Duration::ZERO,
            deadline: now + Duration::from_millis(remaining_ms),
            reply,
            begins_to_wait: Some(begins_to_wait),
            has_waited: false,
            client_may_retry,
            is_superseded: Arc::clone(&received.cancel.is_superseded),
        };
        tokio::spawn(Arc::clone(&self.at_leader).run(claimant));
        tokio::select! {
            biased;
            delivery = &mut outcome => {
                let delivery = delivery.unwrap_or(Err(AttemptError::Unknown))?;
                return Ok(Response::Claimed(Ok(delivery.take())));
            }
            Ok(()) = &mut waits => {}
        }
        self.lifecycle.spawn(Arc::clone(self).forward_outcome(
            received,
            requested,
            outcome,
            (permit, allowance, waiting),
        ));
        Ok(Response::Waiting)
    }

    /// Cancels a claim for the follower that sent it.
    pub(crate) fn on_forget(
        &self,
        from: PeerId,
        ClaimCancellation { ticket }: ClaimCancellation,
    ) -> Response {
        self.registry.forget(from, ticket);
        Response::ClaimCancelled
    }

    /// Tells a follower that this node is there and still has its claims.
    pub(crate) fn on_ping(&self, from: PeerId) -> Response {
        if self.registry.record_contact(from) { Response::Pong } else { Response::Declined }
    }

    /// Waits for a claim's outcome and sends it to the node that the claim came from. Until then, `_counted` counts
    /// the claim as in progress and its worker as waiting.
    async fn forward_outcome(
        self: Arc<Self>,
        claim: ReceivedClaim,
        requested: Arc<RankedClaim>,
        mut outcome: DeliveryReceiver,
        _counted: (Permit, Option<Allowance>, WaitingWorkerGuard),
    ) {
        let delivery = tokio::select! {
            biased;
            () = claim.cancelled() => None,
            delivery = &mut outcome => Some(delivery.unwrap_or(Err(AttemptError::Unknown))),
        };
        // This tells a cancelled claim that nobody waits for it any more.
        drop(outcome);
        let outcome = match &delivery {
            Some(Ok(delivery)) => Ok(delivery.outcome().clone()),
            Some(Err(attempt_error)) => Err(*attempt_error),
            None if claim.cancel.is_superseded.load(Ordering::Acquire) => {
                match self.at_leader.read_empty(&requested, Instant::now() + CALL_TIMEOUT).await {
                    Ok((empty, false)) => Ok(empty),
                    // The node sends the claim again, and it gets the same jobs as its repeat.
                    _ => Err(AttemptError::Unknown),
                }
            }
            None => return,
        };
        let Some(peer) = self.peers.find(claim.from) else { return };
        let settle = Request::ClaimResult(ClaimResult { ticket: claim.ticket, outcome });
        if self.is_taken(&peer, &settle).await
            && let Some(Ok(delivery)) = delivery
        {
            delivery.take();
        }
    }

    /// Sends an outcome to the node that its claim came from. Returns `true` if the node has the outcome or may
    /// have it; a lease that nobody holds then runs out. Returns `false` if the node certainly doesn't have it, or
    /// doesn't want it.
    async fn is_taken(&self, peer: &Peer, settle: &Request) -> bool {
        let request = settle.encode();
        let give_up_at = Instant::now() + REACH_TIMEOUT;
        while Instant::now() < give_up_at {
            match self.send_outcome(peer, request.clone()).await {
                Ok(Response::ClaimResultReceived { is_wanted: false } | Response::Declined) => {
                    return false;
                }
                Ok(_) => return true,
                Err(NoResponse::Lost | NoResponse::Unreadable(_)) => {
                    // If the outcome didn't arrive, the node gets it by sending its claims again after its next ping.
                    self.registry.lock().given_up.insert(peer.id);
                    return true;
                }
                Err(NoResponse::Unreachable) if self.registry.suspend_peer_if_silent(peer.id) => {
                    break;
                }
                Err(NoResponse::Unreachable) => sleep(REACH_PAUSE).await,
            }
        }
        self.registry.suspend_peer(peer.id);
        false
    }

    async fn send_outcome(&self, peer: &Peer, request: Bytes) -> Result<Response, NoResponse> {
        #[cfg(test)]
        if self.registry.loses_next_outcome.swap(false, Ordering::Relaxed) {
            return Err(NoResponse::Lost);
        }
        self.peers.send_request(peer, request, CALL_TIMEOUT).await
    }
}

/// The claims that are here, by the peer that sent them.
#[derive(Debug, Default)]
struct ClaimRegistry {
    known: Mutex<RegistryState>,
    #[cfg(test)]
    loses_next_outcome: AtomicBool,
}

#[derive(Debug, Default)]
struct RegistryState {
    claims: BTreeMap<(PeerId, u64), Arc<CancelSignal>>,
    /// The last ticket under which a peer sent a claim with this identity.
    tickets: BTreeMap<ClaimIdentity, u64>,
    /// The time at which each peer last sent a claim or asked whether this node is there.
    last_contact: BTreeMap<PeerId, Instant>,
    /// Peers that must still be notified that some of their claims were given up.
    given_up: BTreeSet<PeerId>,
}

/// The signals that cancel one claim.
#[derive(Debug, Default)]
struct CancelSignal {
    notify: Notify,
    is_superseded: Arc<AtomicBool>,
}

/// Identifies a peer's claim, even when it is sent again.
type ClaimIdentity = (PeerId, WorkerId, RequestId);

impl RegistryState {
    fn forget(&self, from: PeerId, ticket: u64) {
        if let Some(cancel) = self.claims.get(&(from, ticket)) {
            cancel.notify.notify_one();
        }
    }

    /// Like [`RegistryState::forget`], but because the claim was sent again: jobs granted to the old claim belong to the
    /// new claim.
    fn supersede(&self, from: PeerId, ticket: u64) {
        if let Some(cancel) = self.claims.get(&(from, ticket)) {
            cancel.is_superseded.store(true, Ordering::Release);
            cancel.notify.notify_one();
        }
    }
}

impl ClaimRegistry {
    /// Notes a claim from a peer. If the peer sent the same claim before, by itself or because its client
    /// did, the earlier claim is cancelled: two waiting claims would take two jobs, and nobody would take the
    /// second job.
    fn receive(self: &Arc<Self>, from: PeerId, ticket: u64, claim: &Claim) -> ReceivedClaim {
        let identity = (from, claim.worker.clone(), claim.request_id.clone());
        let cancel = Arc::new(CancelSignal::default());
        let mut known = self.lock();
        known.last_contact.insert(from, Instant::now());
        if let Some(before) = known.tickets.insert(identity.clone(), ticket) {
            known.supersede(from, before);
        }
        known.claims.insert((from, ticket), Arc::clone(&cancel));
        ReceivedClaim { registry: Arc::clone(self), from, ticket, identity, cancel }
    }

    /// Cancels a claim, if it is still here.
    fn forget(&self, from: PeerId, ticket: u64) {
        self.lock().forget(from, ticket);
    }

    /// Notes that a peer asked whether this node is there. Peers ask that while their claims wait here. Returns
    /// `false` if some of these claims were given up since it last asked, so that it must send them again.
    fn record_contact(&self, from: PeerId) -> bool {
        let mut known = self.lock();
        known.last_contact.insert(from, Instant::now());
        !known.given_up.remove(&from)
    }

    /// Gives up a peer that has been silent for too long. Returns `false` if the peer is there.
    fn suspend_peer_if_silent(&self, peer: PeerId) -> bool {
        let mut known = self.lock();
        let is_silent = known.last_contact.get(&peer).is_none_or(|at| at.elapsed() > SILENCE_MAX);
        if is_silent {
            known.given_up.insert(peer);
        }
        is_silent
    }

    /// Grants nothing to the claims of a peer until the peer makes contact again.
    fn suspend_peer(&self, peer: PeerId) {
        let mut known = self.lock();
        known.last_contact.remove(&peer);
        known.given_up.insert(peer);
    }

    fn lock(&self) -> MutexGuard<'_, RegistryState> {
        self.known.lock().expect("nothing panics while the claims are locked")
    }
}

/// One claim that came from a peer.
#[derive(Debug)]
struct ReceivedClaim {
    registry: Arc<ClaimRegistry>,
    from: PeerId,
    ticket: u64,
    identity: ClaimIdentity,
    cancel: Arc<CancelSignal>,
}

impl ReceivedClaim {
    /// Returns when the claim is cancelled.
    async fn cancelled(&self) {
        self.cancel.notify.notified().await;
    }
}

impl Drop for ReceivedClaim {
    fn drop(&mut self) {
        let mut known = self.registry.lock();
        known.claims.remove(&(self.from, self.ticket));
        if known.tickets.get(&self.identity) == Some(&self.ticket) {
            known.tickets.remove(&self.identity);
        }
    }
}

/// The node that a claim came from.
#[derive(Debug, Clone)]
pub(crate) struct SendingNode {
    registry: Arc<ClaimRegistry>,
    id: PeerId,
}

impl SendingNode {
    /// Whether the node has been silent for too long. If so, gives up its claims.
    pub(in crate::node::claim) fn is_gone(&self) -> bool {
        self.registry.suspend_peer_if_silent(self.id)
    }
}

#[cfg(test)]
impl ReceivedClaims {
    /// Loses the next `ClaimResult` on its way, as a connection does that breaks.
    pub(crate) fn lose_next_outcome(&self) {
        self.registry.loses_next_outcome.store(true, Ordering::Relaxed);
    }

    /// Cancels all claims of a peer.
    pub(crate) fn cancel_all_of(&self, peer: PeerId) {
        let known = self.registry.lock();
        let its = known.claims.keys().filter(|(from, _)| *from == peer);
        its.for_each(|(from, ticket)| known.forget(*from, *ticket));
    }

    /// Grants nothing to the claims of a peer until the peer makes contact again.
    pub(crate) fn suspend_peer(&self, peer: PeerId) {
        self.registry.suspend_peer(peer);
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;
    use crate::node::samples::claim;

    async fn is_cancelled(claim: &ReceivedClaim) -> bool {
        tokio::time::timeout(Duration::ZERO, claim.cancelled()).await.is_ok()
    }

    #[tokio::test]
    async fn only_the_peer_that_sent_a_claim_calls_it_off() {
        let register = Arc::new(ClaimRegistry::default());
        let sent = register.receive(1, 7, &claim("w", "r"));
        register.forget(2, 7);
        register.forget(1, 8);
        assert!(!is_cancelled(&sent).await);
        register.forget(1, 7);
        assert!(is_cancelled(&sent).await);
        assert!(!sent.cancel.is_superseded.load(Ordering::Relaxed), "its grants go back");
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_peer_is_given_up_and_told_later() {
        let register = Arc::new(ClaimRegistry::default());
        let _sent = [1, 2].map(|peer| register.receive(peer, 7, &claim("w", "r")));
        sleep(PING_EVERY + PING_TIMEOUT).await;
        assert!(register.record_contact(1));
        sleep(PING_EVERY + PING_TIMEOUT).await;
        assert!(!register.suspend_peer_if_silent(1) && register.suspend_peer_if_silent(2));
        let _another = register.receive(2, 8, &claim("w", "q"));
        assert!(!register.suspend_peer_if_silent(2));
        assert!(!register.record_contact(2), "the claim before is given up all the same");
        assert!(register.record_contact(2), "it is notified once");
        register.suspend_peer(1);
        assert!(register.suspend_peer_if_silent(1));
        assert!(!register.record_contact(1));
        assert!(!register.suspend_peer_if_silent(1));
    }

    #[tokio::test]
    async fn a_claim_sent_again_replaces_the_one_before() {
        let register = Arc::new(ClaimRegistry::default());
        let first = register.receive(1, 7, &claim("w", "r"));
        let others = [(2, "w", "r"), (1, "v", "r"), (1, "w", "q")]
            .map(|(from, worker, request)| register.receive(from, 8, &claim(worker, request)));
        assert!(!is_cancelled(&first).await);
        let second = register.receive(1, 9, &claim("w", "r"));
        assert!(is_cancelled(&first).await);
        assert!(first.cancel.is_superseded.load(Ordering::Relaxed), "its grants are the second's");
        drop(first);
        let third = register.receive(1, 10, &claim("w", "r"));
        assert!(is_cancelled(&second).await, "the first's end did not hide the second");
        drop((second, third, others));
        let known = register.lock();
        assert!(known.claims.is_empty() && known.tickets.is_empty());
    }
}
