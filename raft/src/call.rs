//! Requests between replicas that have nothing to do with Raft. The owner of the replica handles them.

use std::time::Duration;

use bytes::Bytes;

use crate::{PeerId, net::BoxFuture};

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
}
