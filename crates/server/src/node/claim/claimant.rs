//! A claim in progress, and its caller.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use state::RankedClaim;
use tokio::{sync::oneshot, time::Instant};

use super::{UndeliveredGrant, forwarded::SendingNode};
use crate::node::{
    common::CallerId,
    request::{EncodedCommands, RetryState},
};

/// The caller that waits for a claim.
#[derive(Debug, Clone)]
pub(crate) enum Caller {
    /// A client of this node. It stops waiting when this node is about to stop.
    Client(CallerId),
    /// Another node. It finds the next leader by itself after this node has handed over.
    Node(SendingNode),
}

impl Caller {
    /// Whether it is a node that has been silent for too long. Its claims aren't proposed: a job would stay with the dead node until
    /// its loss is certain. If the node is there after all, it learns this and sends its claims again.
    pub(super) fn is_gone(&self) -> bool {
        matches!(self, Self::Node(node) if node.is_gone())
    }
}

/// A claim in progress. `E` is the error that its caller gets.
pub(crate) struct PendingClaim<E> {
    /// The caller that waits for the claim.
    pub(crate) caller: Caller,
    /// The claim.
    pub(crate) claim: Arc<RankedClaim>,
    /// The claim, encoded for an entry of the log.
    pub(crate) commands: EncodedCommands,
    /// The time until which the claim waits for a job.
    pub(crate) wait_until: Instant,
    /// How long the claim is held while there is no leader.
    pub(crate) hold: Duration,
    /// The time after which the claim isn't proposed any more.
    pub(crate) deadline: Instant,
    /// Sends the result to the caller.
    pub(crate) reply: oneshot::Sender<Result<UndeliveredGrant, E>>,
    /// Notifies the caller when the claim has to wait for a job.
    pub(crate) begins_to_wait: Option<oneshot::Sender<()>>,
    /// Whether the claim waited for a job in the last attempt.
    pub(crate) has_waited: bool,
    /// Whether the client named the claim and may send it again.
    pub(crate) client_may_retry: bool,
    /// Set when the sending node has sent the claim again. Jobs granted to this claim then belong to the
    /// new claim.
    pub(crate) is_superseded: Arc<AtomicBool>,
}

impl<E> PendingClaim<E> {
    /// Whether the caller has gone, or has sent the claim again.
    pub(super) fn is_abandoned(&self) -> bool {
        self.reply.is_closed() || self.is_superseded.load(Ordering::Acquire)
    }

    /// Whether nobody needs the result: the caller has gone, and there is nothing to release.
    pub(super) fn is_unneeded(&self, retry: RetryState) -> bool {
        self.is_abandoned() && (!retry.may_be_proposed() || self.client_may_retry)
    }

    /// Whether the claim should still wait for a job.
    pub(super) fn has_wait_left(&self) -> bool {
        !self.is_abandoned() && Instant::now() < self.wait_until
    }
}
