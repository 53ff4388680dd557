//! Records each change of leader, and finds its cause.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use raft::{Peer, Replica};
use tokio::{
    sync::broadcast,
    time::{Instant, sleep},
};

use super::{
    LeaderChange,
    history::{LeaderHistory, ObservedLeader},
};
use crate::node::{
    common::{Clock, Lifecycle, whole_ms},
    local_state::Machine,
    peers::{LeaderChangeCause, NoResponse, PeerClient, Request, Response},
    shared::Shared,
};

/// The most changes that wait for a receiver.
const SETTLED_MAX: usize = 64;
/// How long the new leader may take to say why it leads, how often it is asked, and the pause between two
/// questions.
const ASK_TIMEOUT: Duration = Duration::from_millis(300);
const ASK_ATTEMPTS: usize = 5;
const ASK_PAUSE: Duration = Duration::from_millis(50);
/// How long a former leader has to respond to a ping.
const PING_TIMEOUT: Duration = Duration::from_millis(300);
/// A connection that fails within this time was refused, because nothing listens there any more.
const REFUSED_WITHIN: Duration = Duration::from_millis(100);

/// The changes of leader that this node saw.
#[derive(Debug)]
pub(crate) struct LeaderChangeTracker {
    clock: Arc<dyn Clock>,
    replica: Replica<Machine>,
    peers: PeerClient,
    lifecycle: Lifecycle,
    settled: broadcast::Sender<LeaderChange>,
    history: Mutex<LeaderHistory>,
}

impl LeaderChangeTracker {
    pub(crate) fn new(shared: &Shared) -> Self {
        let Shared { clock, replica, peers, lifecycle, .. } = shared.clone();
        let (settled, history) = (broadcast::Sender::new(SETTLED_MAX), Mutex::default());
        Self { clock, replica, peers, lifecycle, settled, history }
    }

    /// Sends each change once its cause is known, or could not be found.
    pub(crate) fn settled(&self) -> broadcast::Receiver<LeaderChange> {
        self.settled.subscribe()
    }

    /// The last changes, the newest first.
    pub(crate) fn last(&self) -> Vec<LeaderChange> {
        self.lock().changes()
    }

    /// The number of changes that this node saw, by their cause.
    pub(crate) fn counts(&self) -> BTreeMap<&'static str, u64> {
        self.lock().counts()
    }

    /// The reason why this term has its leader, if this node knows it. The leader itself knows best why it stood
    /// for election before its timer expired.
    pub(crate) fn cause_of(&self, term: u64) -> Option<LeaderChangeCause> {
        self.early_election_reason(term).or_else(|| self.lock().cause_of(term))
    }

    /// Notes that the leader of `term` is about to hand over.
    pub(crate) fn record_resignation(&self, term: u64) {
        let now_ms = self.clock.monotonic_ms();
        self.lock().resign(term, now_ms);
    }

    /// Notes that this node failed to hand over, and still leads in the same term.
    pub(crate) fn withdraw_resignation(&self, term: u64) {
        self.lock().cancel_transfer(term);
    }

    /// Notes the leader in a status of Raft.
    pub(super) fn record(self: &Arc<Self>, status: &raft::Status) {
        let now_ms = self.clock.monotonic_ms();
        let Some(leader) = &status.leader else {
            self.lock().record_no_leader(now_ms);
            return;
        };
        let mut history = self.lock();
        let before = history.before(status.term, leader).map(|peer| peer.id);
        let silent = before.and_then(|id| self.replica.last_contact_with(id));
        let seen = ObservedLeader {
            term: status.term,
            leader,
            silent_ms: silent.map(|at| whole_ms(at.elapsed())),
            now_ms,
            wall_ms: self.clock.wall_ms(),
        };
        let before = history.record_leader(&seen);
        drop(history);
        self.report();
        if let Some(before) = before {
            self.lifecycle.spawn(Arc::clone(self).explain(status.term, before));
        }
    }

    /// Sends the changes whose cause is settled.
    fn report(&self) {
        for change in self.lock().take_settled() {
            // Ignores errors, because there may be no receiver.
            let _ = self.settled.send(change);
        }
    }

    /// Finds the cause of a change of leader. The new leader knows best. If it doesn't, a former leader that
    /// refuses a connection has crashed, and otherwise the cause stays unknown.
    async fn explain(self: Arc<Self>, term: u64, before: Peer) {
        let cause = match self.cause_from_leader(term).await {
            Some(cause) => cause,
            None if self.refuses_connections(&before).await => LeaderChangeCause::Crash,
            None => LeaderChangeCause::Unknown,
        };
        self.lock().explain(term, cause);
        self.report();
    }

    /// The cause according to the leader of this term, which may be this node.
    async fn cause_from_leader(&self, term: u64) -> Option<LeaderChangeCause> {
        if let Some(cause) = self.early_election_reason(term) {
            return Some(cause);
        }
        let me = self.replica.status().borrow().me.id;
        for _ in 0..ASK_ATTEMPTS {
            let status = self.replica.status().borrow().clone();
            let leader = status.leader.filter(|leader| status.term == term && leader.id != me)?;
            let request = Request::Cause { term }.encode();
            if let Ok(Response::Cause(cause)) =
                self.peers.send_request(&leader, request, ASK_TIMEOUT).await
            {
                return cause;
            }
            sleep(ASK_PAUSE).await;
        }
        None
    }

    /// The reason why this replica stood for election in this term before its timer expired, if it did.
    fn early_election_reason(&self, term: u64) -> Option<LeaderChangeCause> {
        let early_election = self.replica.status().borrow().early_election?;
        (early_election.term == term).then(|| early_election.suspicion.into())
    }

    async fn refuses_connections(&self, peer: &Peer) -> bool {
        if peer.id == self.replica.status().borrow().me.id {
            return false;
        }
        let asked_at = Instant::now();
        let response = self.peers.send_request(peer, Request::Ping.encode(), PING_TIMEOUT).await;
        response == Err(NoResponse::Unreachable) && asked_at.elapsed() < REFUSED_WITHIN
    }

    fn lock(&self) -> MutexGuard<'_, LeaderHistory> {
        self.history.lock().expect("nothing panics while the history is locked")
    }
}
