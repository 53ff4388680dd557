//! The parts that all submodules of `node` use.

use std::sync::Arc;

use raft::Replica;

use super::{
    common::{AgreedClock, Clock, Lifecycle},
    local_state::{Machine, Observers},
    peers::PeerClient,
};

/// The parts that all submodules use. Clones share the same parts. Code that needs only one part
/// receives only that.
#[derive(Debug, Clone)]
pub(super) struct Shared {
    /// The present: `agreed_clock`, for code that only reads it.
    pub(super) clock: Arc<dyn Clock>,
    /// The present, and the machine's own clock.
    pub(super) agreed_clock: Arc<AgreedClock>,
    /// The node's phase between start and stop, and its runtime.
    pub(super) lifecycle: Lifecycle,
    /// This node's replica of the queue.
    pub(super) replica: Replica<Machine>,
    /// The other nodes.
    pub(super) peers: PeerClient,
    /// The parts of the node that are notified of applied log entries.
    pub(super) observers: Arc<Observers>,
}
