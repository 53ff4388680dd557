//! A disk and a machine's memory whose sizes tests can set.

use std::{
    io,
    path::Path,
    sync::atomic::{AtomicU64, Ordering},
};

use quorate::node::{DiskMeter, MemoryMeter, MemorySample};

/// The reserve of tests with a [`FakeDiskSpace`], bytes. `ROOMY` is enough free space beside it, and `CROWDED` is too little for new jobs, but
/// enough for all else.
pub(crate) const RESERVE: u64 = 100 << 20;
pub(crate) const ROOMY: u64 = 500 << 20;
pub(crate) const CROWDED: u64 = 80 << 20;

/// A disk of this size, bytes, that has nothing but a node's directory. It notes how full it has been.
#[derive(Debug)]
pub(crate) struct SmallDisk {
    bytes: AtomicU64,
    most_used_bytes: AtomicU64,
}

impl SmallDisk {
    pub(crate) fn from_bytes(bytes: u64) -> Self {
        Self { bytes: bytes.into(), most_used_bytes: AtomicU64::new(0) }
    }

    pub(crate) fn has_overflowed(&self) -> bool {
        self.most_used_bytes.load(Ordering::Relaxed) > self.bytes.load(Ordering::Relaxed)
    }

    /// Lets another program take all but this much of the free space.
    pub(crate) fn leave_free(&self, directory: &Path, free_bytes: u64) {
        self.bytes.store(bytes_in(directory) + free_bytes, Ordering::Relaxed);
    }
}

impl DiskMeter for SmallDisk {
    fn free_bytes(&self, directory: &Path) -> io::Result<u64> {
        let used_bytes = bytes_in(directory);
        self.most_used_bytes.fetch_max(used_bytes, Ordering::Relaxed);
        Ok(self.bytes.load(Ordering::Relaxed).saturating_sub(used_bytes))
    }
}

fn bytes_in(folder: &Path) -> u64 {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let sizes = entries.filter_map(|entry| {
        let found = entry.metadata().ok()?;
        Some(if found.is_dir() { bytes_in(&entry.path()) } else { found.len() })
    });
    sizes.sum()
}

/// A disk with the free space that a test sets.
#[derive(Debug)]
pub(crate) struct FakeDiskSpace(AtomicU64);

impl FakeDiskSpace {
    pub(crate) fn with(free_bytes: u64) -> Self {
        Self(AtomicU64::new(free_bytes))
    }

    pub(crate) fn set(&self, free_bytes: u64) {
        self.0.store(free_bytes, Ordering::Relaxed);
    }
}

impl DiskMeter for FakeDiskSpace {
    fn free_bytes(&self, _: &Path) -> io::Result<u64> {
        Ok(self.0.load(Ordering::Relaxed))
    }
}

/// A machine with 8 GB of memory, and with as much available memory as a test sets.
#[derive(Debug)]
pub(crate) struct FakeMemory(AtomicU64);

impl FakeMemory {
    pub(crate) fn with(available_mb: u64) -> Self {
        Self(AtomicU64::new(available_mb))
    }

    pub(crate) fn set(&self, available_mb: u64) {
        self.0.store(available_mb, Ordering::Relaxed);
    }
}

impl MemoryMeter for FakeMemory {
    fn now(&self) -> io::Result<MemorySample> {
        let available_bytes = self.0.load(Ordering::Relaxed) << 20;
        Ok(MemorySample { process_bytes: 1 << 20, machine_bytes: 8 << 30, available_bytes })
    }

    fn limit_bytes(&self) -> Option<u64> {
        None
    }
}
