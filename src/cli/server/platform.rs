//! The disk, clocks, free space and memory that a server uses.

use std::sync::Arc;

use quorate::{
    http::Limits,
    node::{Clock, DiskMeter, MachineClock, MemoryMeter, SystemDiskMeter, SystemMemoryMeter},
};

/// Requests, responses and commands on their way may each take this part of the memory, a 32nd.
const IN_FLIGHT_PART: u64 = 32;
/// Connections may take a quarter of the memory beyond this much, which a busy server needs anyway.
const BASE_BYTES: u64 = 128 << 20;
/// Any server accepts this many connections.
const CONNECTIONS_MIN: u64 = 256;

/// The disk, clocks, free space and memory of `serve`. Fault injection tests use their own.
#[derive(Debug, Clone)]
pub struct SystemInterfaces {
    /// The disk for the log and snapshots.
    pub disk: Arc<dyn raft::Disk>,
    /// The two clocks.
    pub clock: Arc<dyn Clock>,
    /// Returns the free space of the disk.
    pub space: Arc<dyn DiskMeter>,
    /// Measures the memory.
    pub memory: Arc<dyn MemoryMeter>,
}

impl SystemInterfaces {
    /// Returns those of this machine.
    pub fn system() -> Self {
        Self {
            disk: Arc::new(raft::disk::OsDisk),
            clock: Arc::new(MachineClock::start()),
            space: Arc::new(SystemDiskMeter),
            memory: Arc::new(SystemMemoryMeter),
        }
    }

    /// Lowers a limit of the bytes that may be on their way at once to what a small machine or container has memory for.
    pub(super) fn in_flight_bytes(&self, most: usize) -> usize {
        usize::try_from(self.memory_bytes() / IN_FLIGHT_PART).map_or(most, |part| most.min(part))
    }

    /// Returns how many connections the machine or container has memory for.
    pub(super) fn connections_max(&self) -> u64 {
        connections_within(self.memory_bytes())
    }

    /// Returns the memory of the machine or container; `u64::MAX` if it is unknown.
    pub(super) fn memory_bytes(&self) -> u64 {
        let machine_bytes = self.memory.now().map_or(u64::MAX, |now| now.machine_bytes);
        self.memory.limit_bytes().unwrap_or(u64::MAX).min(machine_bytes)
    }
}

fn connections_within(memory_bytes: u64) -> u64 {
    (memory_bytes.saturating_sub(BASE_BYTES) / 4 / Limits::CONNECTION_BYTES).max(CONNECTIONS_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_fit_the_memory_limit() {
        let within = |limit_mib: u64| connections_within(limit_mib << 20);
        assert_eq!([64, 256, 512, 1024, 1408].map(within), [256, 819, 2457, 5734, 8192]);
    }
}
