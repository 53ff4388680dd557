//! The file system calls that the log and the snapshots make.

use std::{
    fmt, io,
    path::{Path, PathBuf},
    time::Duration,
};

/// A directory tree. Changes that weren't synced may be lost in a crash.
pub trait Disk: fmt::Debug + Send + Sync + 'static {
    /// Opens a file for reading and writing, and creates it if it doesn't exist. The name of a new file is
    /// durable only after [`Disk::sync_dir`] on its directory.
    fn open(&self, path: &Path) -> io::Result<Box<dyn File>>;
    /// Creates a directory and its missing parents, durably.
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;
    /// Lists the files in a directory, without subdirectories, sorted by name.
    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>>;
    /// Renames a file, replacing the file at `to`. Durable only after [`Disk::sync_dir`].
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Unlinks a file. Durable only after [`Disk::sync_dir`].
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Makes the names in a directory durable (`fsync` of the directory).
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
    /// Locks the file at `path`, creating it if needed, until the [`DirectoryLock`] is dropped or the
    /// process ends. The default does nothing, for disks that no other process can reach.
    ///
    /// # Errors
    /// `WouldBlock` if another process, or another open directory of this process, holds the lock.
    fn lock(&self, path: &Path) -> io::Result<DirectoryLock> {
        let _ = path;
        Ok(DirectoryLock(None))
    }
    /// Returns whether the log may use a separate thread for this disk. Simulated disks return `false`.
    fn is_threaded(&self) -> bool {
        true
    }
    /// Returns how long the log's next write takes on this disk. It is for disks without threads, where no
    /// call may block.
    fn delay(&self) -> Duration {
        Duration::ZERO
    }
    /// Returns the disk's free space, without blocking. With `None`, the replica writes without checking, and stops when the disk
    /// is full.
    fn space(&self) -> Option<DiskSpace> {
        None
    }
}

/// The size and free space of a disk at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskSpace {
    /// The bytes that may still be written.
    pub free_bytes: u64,
    /// The free bytes and those of this replica's own files.
    pub total_bytes: u64,
    /// Below this much free space, only writes that release space are allowed, bytes.
    pub reserve_bytes: u64,
}

impl DiskSpace {
    /// The free space that entries must leave for votes and purges of the log, bytes.
    pub const fn log_floor_bytes(self) -> u64 {
        self.reserve_bytes / 16
    }

    /// The free space that snapshots and the machine's files must leave for the log, bytes.
    pub const fn floor_bytes(self) -> u64 {
        self.reserve_bytes / 8
    }

    /// The same for a snapshot of this length. A small one may use half of the log's floor, or else a log that has grown down to
    /// that floor could never be freed.
    pub const fn snapshot_floor_bytes(self, length: u64) -> u64 {
        if length <= self.log_floor_bytes() {
            self.log_floor_bytes() / 2
        } else {
            self.floor_bytes()
        }
    }

    /// The free space beyond this many bytes and a quarter of the reserve.
    pub const fn beyond(self, bytes: u64) -> u64 {
        self.free_bytes.saturating_sub(bytes.saturating_add(self.reserve_bytes / 4))
    }
}

/// An open file.
pub trait File: fmt::Debug + Send + Sync {
    /// Reads up to `buffer.len()` bytes at `offset`; 0 at the end of the file.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;
    /// Writes all of `bytes` at `offset`, growing the file. Not durable until [`File::sync_data`].
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;
    /// Makes all written data durable (`fdatasync`). An error is final: data that wasn't durable yet may be
    /// lost, even if a second call succeeds. The caller must stop.
    fn sync_data(&self) -> io::Result<()>;
    /// Truncates the file, or extends it with zeros.
    fn set_len(&self, len: u64) -> io::Result<()>;
    /// Returns the file's length, bytes.
    fn len(&self) -> io::Result<u64>;
    /// Returns whether the file is known to have no name left, not even a hard link in another directory.
    fn is_unlinked(&self) -> bool {
        false
    }
    /// Returns whether the file is empty.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
}

/// Holds a lock file until it is dropped. See [`Disk::lock`].
#[derive(Debug)]
pub struct DirectoryLock(
    #[expect(dead_code, reason = "held for its drop, which unlocks")]
    pub(super)  Option<std::fs::File>,
);

/// Reads exactly `buffer.len()` bytes at `offset`.
///
/// # Errors
/// `UnexpectedEof` if the file ends too early, and the disk's own errors.
pub fn read_exact_at(file: &dyn File, mut buffer: &mut [u8], offset: u64) -> io::Result<()> {
    let mut position = offset;
    while !buffer.is_empty() {
        let count = file.read_at(buffer, position)?;
        if count == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        buffer = &mut buffer[count..];
        position += count as u64;
    }
    Ok(())
}
