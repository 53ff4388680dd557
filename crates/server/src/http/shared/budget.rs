//! The limit on the memory of request bodies.
//!
//! Callers share it as a [`SharedLimit`]. That doesn't protect those who can't be told apart: callers of an open cluster, and SQS
//! calls before their signature is checked. So a body of ordinary size may also evict a larger or slower one.

use std::{sync::Arc, time::Duration};

use tokio::time::Instant;
use wire::{ApiError, Code};

use super::eviction::{Evictable, EvictionList};
use crate::node::{Allowance, CallerId, SharedLimit};

/// The largest body that may evict another: a job with the longest payload. If all could, large bodies might never finish.
const ORDINARY_BYTES_MAX: usize = 2 << 20;
/// A body that is unfinished after this time is slow.
pub(crate) const SLOW_AFTER: Duration = Duration::from_secs(1);
/// The least that an unfinished body counts. It bounds their number.
const COUNTED_BYTES_MIN: usize = 16 << 10;

/// The memory that all request bodies share while they are being read.
#[derive(Debug)]
pub(crate) struct BodyMemoryBudget {
    bytes: Arc<SharedLimit>,
    unfinished: Arc<EvictionList<(CallerId, usize)>>,
}

/// One body's part of the [`BodyMemoryBudget`], until it is dropped.
#[derive(Debug)]
pub(crate) struct BudgetPermit {
    bytes: Allowance,
    unfinished: Option<Evictable<(CallerId, usize)>>,
}

impl BodyMemoryBudget {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { bytes: SharedLimit::new(bytes_max), unfinished: EvictionList::new() }
    }

    /// A permit for no bytes.
    pub(crate) fn permit(&self, caller: CallerId) -> BudgetPermit {
        BudgetPermit { bytes: self.bytes.empty(caller), unfinished: None }
    }

    /// Counts the bytes that have arrived of a body with this declared length.
    pub(crate) async fn receive(
        &self,
        permit: &mut BudgetPermit,
        bytes: usize,
        declared: usize,
    ) -> Result<(), ApiError> {
        let (caller, bytes) = (permit.bytes.caller(), bytes.max(COUNTED_BYTES_MIN));
        let own = permit.unfinished.get_or_insert_with(|| self.unfinished.enter((caller, 0)));
        while !permit.bytes.grow_to(bytes) {
            let size = bytes.max(declared);
            if size > ORDINARY_BYTES_MAX || !self.evict_for(caller, own.number(), size).await {
                return Err(busy());
            }
        }
        own.update((caller, bytes));
        Ok(())
    }

    /// Evicts the oldest body that is slow or has twice this size, from the caller that holds most and has one.
    async fn evict_for(&self, caller: CallerId, own: u64, size: usize) -> bool {
        let held = self.bytes.by_caller();
        let mut holders: Vec<_> =
            held.iter().filter(|entry| Some(entry.1) >= held.get(&caller)).collect();
        holders.sort_unstable_by_key(|entry| entry.1);
        let now = Instant::now();
        let evicted = self.unfinished.evict(|bodies| {
            holders.iter().rev().find_map(|(holder, _)| {
                let mut bodies = bodies
                    .iter()
                    .filter(|(number, body)| **number != own && body.holds.0 == **holder);
                bodies
                    .find(|(_, body)| body.since + SLOW_AFTER <= now || body.holds.1 >= 2 * size)
                    .map(|entry| *entry.0)
            })
        });
        evicted.await
    }
}

impl BudgetPermit {
    /// Counts this many bytes of a body that has arrived.
    pub(crate) fn keep(&mut self, bytes: usize) -> Result<(), ApiError> {
        self.unfinished = None;
        if self.bytes.grow_to(bytes) { Ok(()) } else { Err(busy()) }
    }

    /// Waits until the body must make way for another.
    pub(crate) async fn evicted(&self) -> ApiError {
        match &self.unfinished {
            Some(body) => body.evicted().await,
            None => std::future::pending().await,
        }
        busy()
    }
}

fn busy() -> ApiError {
    ApiError::new(
        Code::RateLimited,
        "This node is reading too many large requests. Try again later.",
    )
    .with("retry_after_ms", 1000)
}
