//! Requests between replicas that have nothing to do with Raft. The owner of the replica handles them.

use std::time::Duration;

use bytes::Bytes;

use crate::{JoinRequest, JoinResponse, Peer, PeerId, net::BoxFuture};

/// Responds to the requests that peers send through [`crate::Replica::call`].
pub trait CallHandler: Send + Sync + 'static {
    /// Responds to one request from the peer `from`. The transport drops the future when the caller's deadline (at
    /// most `remaining` from now) has passed. `request` shares the connection's buffer, so drop it before a long wait.
    fn on_call(
        &self,
        from: PeerId,
        request: Bytes,
        remaining: Duration,
    ) -> BoxFuture<'static, Bytes>;

    /// Responds to a node that has [`crate::Options::auto_join`], and may be in no cluster or in another. A leader that accepts it
    /// begins a [`crate::VoterChange::Join`]. It must not block.
    fn on_join(&self, _from: &Peer, _request: JoinRequest) -> JoinResponse {
        JoinResponse::NotLeader(None)
    }
}
