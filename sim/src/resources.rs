//! A host's disk space and memory. They are small, so that a few megabytes fill them.

use std::{
    io,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use quorate::node::{Consistency, DiskMeter, Handle, MemoryMeter, MemorySample};
use raft::disk::MemoryDisk;
use rand::{RngExt, rngs::StdRng};
use state::State;
use tokio::time;

/// The setting `disk_reserve_bytes` of every host.
pub const RESERVE_BYTES: u64 = 8 << 20;

/// The memory of a process without jobs, bytes.
const EMPTY_PROCESS_BYTES: u64 = 1 << 20;
/// The memory of a machine, bytes. Half of it is always available.
const MACHINE_BYTES: u64 = 8 << 30;
/// The time between two measurements of a process.
const MEASURE_EVERY: Duration = Duration::from_millis(10);

/// Draws the size of a host's disk, bytes.
pub fn disk_bytes(rng: &mut StdRng) -> u64 {
    rng.random_range(24 << 20..=48 << 20)
}

/// Draws the memory limit, bytes. All hosts have the same limit, because a voter that was down must hold whatever the
/// others took meanwhile.
pub fn memory_limit_bytes(rng: &mut StdRng) -> u64 {
    rng.random_range(8 << 20..=12 << 20)
}

/// Reports the free space of a simulated disk.
#[derive(Debug)]
pub struct SimDiskSpace(pub Arc<MemoryDisk>);

impl DiskMeter for SimDiskSpace {
    fn free_bytes(&self, _: &Path) -> io::Result<u64> {
        Ok(self.0.free())
    }
}

/// The memory of one process: a fixed part, and the weight of its state.
///
/// A server keeps fixed distances from its limit that are larger than this whole limit. So it learns of the limit only
/// through its setting, [`SimMemory::max_bytes`].
#[derive(Debug)]
pub struct SimMemory {
    limit_bytes: u64,
    process_bytes: AtomicU64,
}

impl SimMemory {
    /// Creates the memory of a process that has just started.
    pub fn new(limit_bytes: u64) -> Self {
        Self { limit_bytes, process_bytes: AtomicU64::new(EMPTY_PROCESS_BYTES) }
    }

    /// Returns the setting `memory_max_bytes`: 70 % of the limit, as by default.
    pub fn max_bytes(&self) -> u64 {
        self.limit_bytes / 10 * 7
    }

    /// Measures the process until it exceeds its limit. Returns the reason why a system would kill it.
    pub async fn exceeded(&self, handle: &Handle) -> String {
        loop {
            if let Ok(weight) = handle.read(Consistency::Stale, Duration::ZERO, State::weight).await
            {
                let (bytes, limit) = (EMPTY_PROCESS_BYTES + weight.value, self.limit_bytes);
                self.process_bytes.store(bytes, Ordering::Relaxed);
                if bytes > limit {
                    return format!("it uses {bytes} bytes of memory, and its limit is {limit}");
                }
            }
            time::sleep(MEASURE_EVERY).await;
        }
    }
}

impl MemoryMeter for SimMemory {
    fn now(&self) -> io::Result<MemorySample> {
        Ok(MemorySample {
            process_bytes: self.process_bytes.load(Ordering::Relaxed),
            machine_bytes: MACHINE_BYTES,
            available_bytes: MACHINE_BYTES / 2,
        })
    }

    fn limit_bytes(&self) -> Option<u64> {
        None
    }
}
