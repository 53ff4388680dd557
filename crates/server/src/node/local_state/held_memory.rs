//! Counts memory that is in use although the state's weight doesn't include it: the copies of the state that snapshots and backups
//! read, and connections. The memory guard would otherwise take it for memory that the allocator can reuse.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

/// The sum of all [`HeldMemory`] of a node.
#[derive(Debug, Default)]
pub(crate) struct HeldMemoryTotal(Arc<AtomicU64>);

/// Counts as memory in use until it is dropped.
#[derive(Debug)]
pub(crate) struct HeldMemory {
    total_bytes: Arc<AtomicU64>,
    bytes: u64,
}

impl HeldMemoryTotal {
    pub(crate) fn hold(&self, bytes: u64) -> HeldMemory {
        self.0.fetch_add(bytes, Ordering::Relaxed);
        HeldMemory { total_bytes: Arc::clone(&self.0), bytes }
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

impl HeldMemory {
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }
}

impl Drop for HeldMemory {
    fn drop(&mut self) {
        self.total_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
