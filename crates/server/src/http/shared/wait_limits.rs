//! Keeps one caller from taking all of a node's slots for waiting calls. The node does that itself for claims, which wait at the
//! leader.

use std::sync::Arc;

use super::Caller;
use crate::node::{self, Allowance, NotAppliedReason, SharedLimit, Unavailable};

/// The slots of [`node::Limits`] with the same names.
#[derive(Debug)]
pub(crate) struct WaitLimits {
    pub(crate) ended: WaitLimit,
    pub(crate) heartbeats: WaitLimit,
    pub(crate) listeners: WaitLimit,
}

/// The slots for one kind of call.
#[derive(Debug)]
pub(crate) struct WaitLimit(Arc<SharedLimit>);

impl WaitLimits {
    pub(crate) fn new(limits: node::Limits) -> Self {
        let [ended, heartbeats, listeners] = [limits.ended, limits.heartbeats, limits.listeners]
            .map(|max| WaitLimit(SharedLimit::new(max)));
        Self { ended, heartbeats, listeners }
    }
}

impl WaitLimit {
    pub(crate) fn take(&self, caller: &Caller) -> Result<Allowance, Unavailable> {
        self.0.take(caller.id(), 1).ok_or(Unavailable::NotApplied(
            NotAppliedReason::TooManyWaiters { retry_after_ms: 1000 },
        ))
    }
}
