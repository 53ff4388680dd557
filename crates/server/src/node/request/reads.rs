//! Linearizable reads by `ReadIndex` (Raft §6.4). A read asks the leader for an index that was
//! committed after the read arrived, waits until this node has applied that index, and then reads
//! the local state. One round at a time serves all reads that arrived before it started.

use std::{
    mem,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use raft::{LogIndex, Replica};
use tokio::{
    sync::{Notify, oneshot},
    time::{Instant, timeout, timeout_at},
};

use crate::node::{
    local_state::Machine,
    peers::{AttemptError, Request, Response},
    routing::{Route, Routing},
};

/// How long a round may take before its reads try again.
const ROUND_TIMEOUT: Duration = Duration::from_secs(1);

/// The reads that wait for the next round.
#[derive(Debug)]
pub(crate) struct LinearizableReads {
    replica: Replica<Machine>,
    routing: Arc<Routing>,
    waiting: Mutex<Vec<oneshot::Sender<LogIndex>>>,
    arrived: Notify,
}

impl LinearizableReads {
    pub(crate) fn new(replica: Replica<Machine>, routing: Arc<Routing>) -> Self {
        Self { replica, routing, waiting: Mutex::default(), arrived: Notify::new() }
    }

    /// Waits until this node has applied everything that any node acknowledged before this call.
    /// `false` if that failed for now. The failure has no effect, so the caller can try again.
    pub(crate) async fn reach_barrier(&self, deadline: Instant) -> bool {
        let Some(index) = self.index(deadline).await else { return false };
        let applied = timeout_at(deadline, self.replica.wait_applied(index)).await;
        matches!(applied, Ok(Ok(())))
    }

    /// Like [`LinearizableReads::reach_barrier`], on the leader itself. The caller sets the deadline.
    pub(crate) async fn reach_barrier_here(&self) -> bool {
        let Ok(index) = self.replica.read_index().await else { return false };
        self.replica.wait_applied(index).await.is_ok()
    }

    /// The index for a read on another node. Fails if this node doesn't lead.
    pub(crate) async fn index_for_peer(
        &self,
        remaining: Duration,
    ) -> Result<LogIndex, AttemptError> {
        if !self.routing.leads() {
            return Err(AttemptError::NotProposed);
        }
        let index = timeout(remaining, self.replica.read_index()).await;
        index.ok().and_then(Result::ok).ok_or(AttemptError::NotProposed)
    }

    /// Runs rounds until the future is dropped.
    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            self.arrived.notified().await;
            let batch = mem::take(&mut *self.lock());
            if batch.is_empty() {
                continue;
            }
            // A failed round drops the senders, and each of its reads then tries again.
            if let Some(index) = self.find_index().await {
                for reply in batch {
                    let _ = reply.send(index);
                }
            }
        }
    }

    /// The index of a round that starts after this call; `None` if the round failed.
    async fn index(&self, deadline: Instant) -> Option<LogIndex> {
        let (reply, response) = oneshot::channel();
        self.lock().push(reply);
        self.arrived.notify_one();
        timeout_at(deadline, response).await.ok()?.ok()
    }

    async fn find_index(&self) -> Option<LogIndex> {
        let route = self.routing.route();
        match &route {
            Route::Nowhere => None,
            Route::Here { .. } => {
                let request = timeout(ROUND_TIMEOUT, self.replica.read_index());
                tokio::select! {
                    biased;
                    index = request => index.ok()?.ok(),
                    () = self.routing.rerouted(&route) => None,
                }
            }
            Route::There { .. } => {
                let response = self
                    .routing
                    .request_from_leader(&route, &Request::ReadIndex, ROUND_TIMEOUT)
                    .await;
                match response {
                    Ok(Response::ReadIndex(Ok(index))) => Some(index),
                    _ => None,
                }
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, Vec<oneshot::Sender<LogIndex>>> {
        self.waiting.lock().expect("nothing panics while the reads are locked")
    }
}
