//! The local disk with a gate for tests. While it hangs, no fsync returns; while it is slow, each fsync takes longer.

use std::{
    io,
    path::{Path, PathBuf},
    sync::{
        Arc, Condvar, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use super::{DirectoryLock, Disk, File, OsDisk};

/// The local disk, which a test can make hang or slow down. Clones share the gate.
#[derive(Debug, Default, Clone)]
pub struct HangingDisk {
    gate: Arc<FsyncGate>,
}

#[derive(Debug, Default)]
struct FsyncGate {
    /// The extra time of each fsync, ms, and the number of fsyncs that were delayed.
    delay_ms: AtomicU64,
    delayed: AtomicU64,
    is_shut: Mutex<bool>,
    opened: Condvar,
}

/// The longest hang. After it, the fsync fails, so that a failed test still ends.
const TIMEOUT: Duration = Duration::from_mins(1);
const UNPOISONED: &str = "nothing panics while the gate is locked";

impl FsyncGate {
    fn pass(&self) -> io::Result<()> {
        let delay_ms = self.delay_ms.load(Ordering::Relaxed);
        if delay_ms > 0 {
            std::thread::sleep(Duration::from_millis(delay_ms));
            self.delayed.fetch_add(1, Ordering::Relaxed);
        }
        let is_shut = self.is_shut.lock().expect(UNPOISONED);
        let waited = self.opened.wait_timeout_while(is_shut, TIMEOUT, |is_shut| *is_shut);
        if waited.expect(UNPOISONED).1.timed_out() {
            Err(io::ErrorKind::TimedOut.into())
        } else {
            Ok(())
        }
    }
}

impl HangingDisk {
    /// Starts or ends a hang. No fsync ends during a hang. When it ends, pending fsyncs continue.
    pub fn set_hanging(&self, hangs: bool) {
        *self.gate.is_shut.lock().expect(UNPOISONED) = hangs;
        self.gate.opened.notify_all();
    }

    /// Makes each fsync take `delay_ms` longer from now on, and returns how many fsyncs were delayed so far.
    pub fn slow_down(&self, delay_ms: u64) -> u64 {
        self.gate.delay_ms.store(delay_ms, Ordering::Relaxed);
        self.gate.delayed.load(Ordering::Relaxed)
    }
}

impl Disk for HangingDisk {
    fn open(&self, path: &Path) -> io::Result<Box<dyn File>> {
        let file = OsDisk.open(path)?;
        Ok(Box::new(HangingFile { file, gate: Arc::clone(&self.gate) }))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        OsDisk.create_dir_all(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        OsDisk.list(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        OsDisk.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        OsDisk.remove(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        OsDisk.sync_dir(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<DirectoryLock> {
        OsDisk.lock(path)
    }
}

#[derive(Debug)]
struct HangingFile {
    file: Box<dyn File>,
    gate: Arc<FsyncGate>,
}

impl File for HangingFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.file.read_at(buffer, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.file.write_at(bytes, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.gate.pass()?;
        self.file.sync_data()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }
}
