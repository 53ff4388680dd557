//! Sends requests to other nodes.

use std::time::Duration;

use bytes::Bytes;
use raft::{CallError, Peer, PeerId, Replica};
use tokio::task::JoinSet;

use super::calls::Response;
use crate::node::{
    common::{Lifecycle, codec::CodecError},
    local_state::Machine,
};

/// The reasons why a peer gave no usable response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum NoResponse {
    /// The request certainly did not arrive.
    Unreachable,
    /// The request may have arrived.
    Lost,
    /// The response arrived, but this version can't read it.
    Unreadable(CodecError),
}

/// A peer and its response.
type PeerResponse = (Peer, Result<Response, NoResponse>);

/// The other members of the Raft configuration, and the connections to them.
#[derive(Debug, Clone)]
pub(crate) struct PeerClient {
    replica: Replica<Machine>,
    lifecycle: Lifecycle,
}

impl PeerClient {
    pub(crate) fn new(replica: Replica<Machine>, lifecycle: Lifecycle) -> Self {
        Self { replica, lifecycle }
    }

    /// Sends a request to one peer and waits for the response.
    pub(crate) async fn send_request(
        &self,
        peer: &Peer,
        request: Bytes,
        timeout: Duration,
    ) -> Result<Response, NoResponse> {
        match self.replica.call(peer, request, timeout).await {
            Ok(response) => Response::decode(&response).map_err(NoResponse::Unreadable),
            Err(CallError::Unreachable) => Err(NoResponse::Unreachable),
            Err(CallError::Lost) => Err(NoResponse::Lost),
        }
    }

    /// Sends the same request to several peers at once. Their responses come out in the order in
    /// which they arrive.
    pub(crate) fn request_from_each(
        &self,
        peers: Vec<Peer>,
        request: &Bytes,
        timeout: Duration,
    ) -> JoinSet<PeerResponse> {
        let mut requests = JoinSet::new();
        for peer in peers {
            let (this, request) = (self.clone(), request.clone());
            let answered = async move {
                let response = this.send_request(&peer, request, timeout).await;
                (peer, response)
            };
            requests.spawn_on(answered, self.lifecycle.runtime());
        }
        requests
    }

    /// The other voters.
    pub(crate) fn voters(&self) -> Vec<Peer> {
        let (me, voters) = self.me_and_voters();
        voters.into_iter().filter(|peer| peer.id != me).collect()
    }

    /// This node's id, and all voters. This node may be one of them.
    pub(crate) fn me_and_voters(&self) -> (PeerId, Vec<Peer>) {
        let status = self.replica.status();
        let status = status.borrow();
        (status.me.id, status.voters.clone())
    }

    /// The leader, if this node knows one.
    pub(crate) fn leader(&self) -> Option<Peer> {
        self.replica.status().borrow().leader.clone()
    }

    /// The other voters and learners.
    pub(crate) fn all(&self) -> Vec<Peer> {
        let status = self.replica.status().borrow().clone();
        let peers = status.voters.into_iter().chain(status.learners);
        peers.filter(|peer| peer.id != status.me.id).collect()
    }

    /// The other member of the current configuration that has this id.
    pub(crate) fn find(&self, id: PeerId) -> Option<Peer> {
        self.all().into_iter().find(|peer| peer.id == id)
    }
}
