//! Receives the requests of other nodes.

use std::{
    fmt,
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

use bytes::Bytes;
use raft::{CallHandler, JoinRequest, JoinResponse, Peer, PeerId, net::BoxFuture};

use super::calls::{Request, Response};

/// Handles the requests of other nodes.
pub(crate) trait RequestHandler: fmt::Debug + Send + Sync {
    /// The response to a request of the node `from`. The future is dropped after `remaining`, when that node no longer
    /// waits.
    fn respond(
        self: Arc<Self>,
        from: PeerId,
        request: Request,
        remaining: Duration,
    ) -> BoxFuture<'static, Response>;

    /// See [`CallHandler::on_join`].
    fn on_join(&self, from: &Peer, request: JoinRequest) -> JoinResponse;
}

/// Receives the requests of other nodes. Raft needs it before the node exists; until then it declines every request.
#[derive(Debug, Default)]
pub(crate) struct Inbox {
    /// Weak, because Raft holds the inbox and the node holds Raft.
    node: OnceLock<Weak<dyn RequestHandler>>,
}

impl Inbox {
    /// Lets this node handle requests from now on. Must be called only once.
    pub(crate) fn open(&self, node: Weak<dyn RequestHandler>) {
        self.node.set(node).expect("one node answers");
    }
}

impl CallHandler for Inbox {
    fn on_call(
        &self,
        from: PeerId,
        request: Bytes,
        remaining: Duration,
    ) -> BoxFuture<'static, Bytes> {
        let Some(node) = self.node.get().and_then(Weak::upgrade) else {
            return Box::pin(async { Response::Declined.encode() });
        };
        Box::pin(async move {
            let decoded = Request::decode(&request);
            // It pins the connection's buffer, and a claim may wait for long.
            drop(request);
            let response = match decoded {
                Ok(request) => node.respond(from, request, remaining).await,
                Err(reason) => {
                    // Usual during an upgrade: a newer peer asks something that this version doesn't know.
                    tracing::info!(from, %reason, "declined a request that this version can't read");
                    Response::Declined
                }
            };
            response.encode()
        })
    }

    fn on_join(&self, from: &Peer, request: JoinRequest) -> JoinResponse {
        let node = self.node.get().and_then(Weak::upgrade);
        node.map_or(JoinResponse::NotLeader(None), |node| node.on_join(from, request))
    }
}
