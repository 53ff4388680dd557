//! A disk whose power can be cut. Unsynced changes stay in this process's memory, on top of an inner
//! disk that has only durable data:
//!
//! ```text
//!   write, set_len ──▶ changes of the file, in order ── sync_data ──▶ inner file
//!   create, rename, remove ──▶ changes of the directory ── sync_dir ──▶ inner directory
//! ```
//!
//! So `kill -9` of the process has the same effect as a power cut of a machine. A real kernel also writes some
//! changes to disk without an fsync. [`PowerLossMode`] says how much of that is simulated; it happens as soon as a change is
//! made.
//!
//! As on a real file system, a file and its name are separate. Until its name is synced, a new file is
//! stored on the inner disk under a hidden name (`.unlinked-…`). When this disk first reads a
//! directory, it removes such files, as `fsck` would.

use std::{
    collections::BTreeMap,
    fmt, io,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering},
    },
};

use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::{DirectoryLock, Disk, File, read_exact_at};

const BLOCK: usize = 512;
const HIDDEN: &str = ".unlinked-";

/// The unsynced changes that survive a power cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PowerLossMode {
    /// No unsynced changes survive.
    Lose,
    /// About half of the changes survive, each of them complete.
    Keep,
    /// About half of the 512-byte blocks survive, each of them complete, so that a record may survive
    /// partially.
    Tear,
}

/// A disk that passes only synced changes on to an inner disk. See the module's documentation.
pub struct PowerLossDisk {
    inner: Arc<dyn Disk>,
    power: Arc<PowerLossState>,
    directories: Mutex<BTreeMap<PathBuf, Directory>>,
    files_created: AtomicI64,
}

impl fmt::Debug for PowerLossDisk {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "StagedDisk({:?} over {:?})", self.power.loss, self.inner)
    }
}

/// The state that all files of one disk share: the loss mode, and whether the disk still has power.
struct PowerLossState {
    loss: PowerLossMode,
    rng: Mutex<StdRng>,
    /// The number of all calls so far, including failed ones.
    calls: AtomicU64,
    /// The number of calls left until the power is cut. 0 means that it is cut; a negative number,
    /// that no cut is planned.
    calls_left: AtomicI64,
    /// The number of `sync_data` calls left until one fails. `None` means that none will fail.
    syncs_left: Mutex<Option<u32>>,
    /// Whether data that a failed fsync didn't write stays readable.
    keeps_unwritten: AtomicBool,
}

/// The names in one directory as the program sees them, and the changes that aren't durable yet.
#[derive(Default)]
struct Directory {
    names: BTreeMap<PathBuf, Arc<Inode>>,
    changes: Vec<DirectoryChange>,
}

enum DirectoryChange {
    Rename { from: PathBuf, to: PathBuf },
    Remove(PathBuf),
}

/// One file, independent of its name.
struct Inode {
    inner: Box<dyn File>,
    power: Arc<PowerLossState>,
    staged: Mutex<UnsyncedChanges>,
}

/// A file's unsynced changes, on top of its durable content.
struct UnsyncedChanges {
    changes: Vec<FileChange>,
    /// The number of changes, from the first on, that count as written after a failed fsync. No later fsync writes
    /// them.
    clean: usize,
    len: u64,
}

enum FileChange {
    Write { offset: u64, bytes: Vec<u8> },
    SetLen(u64),
}

impl PowerLossDisk {
    /// Creates a disk that stages all changes before they reach `inner`. `seed` determines which changes reach it
    /// without an fsync.
    pub fn new(inner: Arc<dyn Disk>, loss: PowerLossMode, seed: u64) -> Self {
        let power = PowerLossState {
            loss,
            rng: Mutex::new(StdRng::seed_from_u64(seed)),
            calls: AtomicU64::new(0),
            calls_left: AtomicI64::new(-1),
            syncs_left: Mutex::new(None),
            keeps_unwritten: AtomicBool::new(false),
        };
        let directories = Mutex::default();
        Self { inner, power: Arc::new(power), directories, files_created: AtomicI64::new(0) }
    }

    /// Cuts the power after `calls` more calls. From then on, every call to this disk and its files
    /// fails, and nothing reaches the inner disk.
    pub fn cut_power_after(&self, calls: u32) {
        self.power.calls_left.store(calls.into(), Ordering::SeqCst);
    }

    /// Undoes [`PowerLossDisk::cut_power_after`]: calls succeed again, and nothing was lost.
    pub fn restore_power(&self) {
        self.power.calls_left.store(-1, Ordering::SeqCst);
    }

    /// Makes one `sync_data` call fail after `successes` more successful ones.
    pub fn fail_sync_after(&self, successes: u32) {
        *lock(&self.power.syncs_left) = Some(successes);
    }

    /// Keeps data readable that a failed `sync_data` didn't write, until the power is cut, like the page cache of
    /// ext4. No later fsync writes it.
    pub fn keep_unwritten(&self) {
        self.power.keeps_unwritten.store(true, Ordering::SeqCst);
    }

    /// Returns the number of calls to this disk and its files.
    pub fn calls(&self) -> u64 {
        self.power.calls.load(Ordering::Relaxed)
    }

    /// Calls `look` with the directory, which is read from the inner disk on first use.
    fn with_directory<T>(
        &self,
        dir: &Path,
        look: impl FnOnce(&mut Directory) -> io::Result<T>,
    ) -> io::Result<T> {
        self.power.count_call()?;
        let mut directories = lock(&self.directories);
        if !directories.contains_key(dir) {
            let directory = self.load(dir)?;
            directories.insert(dir.to_owned(), directory);
        }
        look(directories.get_mut(dir).expect("inserted above"))
    }

    fn load(&self, dir: &Path) -> io::Result<Directory> {
        let mut directory = Directory::default();
        for path in self.inner.list(dir)? {
            if is_hidden(&path) {
                self.inner.remove(&path)?;
            } else {
                let inode = self.inode(&path)?;
                directory.names.insert(path, inode);
            }
        }
        Ok(directory)
    }

    fn inode(&self, inner_path: &Path) -> io::Result<Arc<Inode>> {
        let inner = self.inner.open(inner_path)?;
        let staged =
            Mutex::new(UnsyncedChanges { changes: Vec::new(), clean: 0, len: inner.len()? });
        Ok(Arc::new(Inode { inner, power: Arc::clone(&self.power), staged }))
    }

    /// Records a change of names. Sometimes it passes all changes so far on without an fsync, always in order,
    /// because a file system's journal has no gaps.
    fn change_names(&self, directory: &mut Directory, change: DirectoryChange) -> io::Result<()> {
        directory.changes.push(change);
        if self.power.passes_early() { self.settle_names(directory) } else { Ok(()) }
    }

    fn settle_names(&self, directory: &mut Directory) -> io::Result<()> {
        for change in directory.changes.drain(..) {
            match change {
                DirectoryChange::Rename { from, to } => self.inner.rename(&from, &to)?,
                DirectoryChange::Remove(path) => self.inner.remove(&path)?,
            }
        }
        Ok(())
    }
}

impl Disk for PowerLossDisk {
    fn open(&self, path: &Path) -> io::Result<Box<dyn File>> {
        let dir = parent(path)?;
        self.with_directory(dir, |directory| {
            if let Some(inode) = directory.names.get(path) {
                return Ok(Box::new(PowerLossFile(Arc::clone(inode))) as Box<dyn File>);
            }
            let number = self.files_created.fetch_add(1, Ordering::Relaxed);
            let hidden = dir.join(format!("{HIDDEN}{number}"));
            let inode = self.inode(&hidden)?;
            directory.names.insert(path.to_owned(), Arc::clone(&inode));
            let change = DirectoryChange::Rename { from: hidden, to: path.to_owned() };
            self.change_names(directory, change)?;
            Ok(Box::new(PowerLossFile(inode)) as Box<dyn File>)
        })
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.power.count_call()?;
        self.inner.create_dir_all(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        self.with_directory(dir, |directory| Ok(directory.names.keys().cloned().collect()))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let dir = parent(from)?;
        if dir != parent(to)? {
            return Err(io::ErrorKind::CrossesDevices.into());
        }
        self.with_directory(dir, |directory| {
            let inode = directory.names.remove(from).ok_or(io::ErrorKind::NotFound)?;
            directory.names.insert(to.to_owned(), inode);
            let change = DirectoryChange::Rename { from: from.to_owned(), to: to.to_owned() };
            self.change_names(directory, change)
        })
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.with_directory(parent(path)?, |directory| {
            directory.names.remove(path).ok_or(io::ErrorKind::NotFound)?;
            self.change_names(directory, DirectoryChange::Remove(path.to_owned()))
        })
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.with_directory(dir, |directory| {
            self.settle_names(directory)?;
            self.inner.sync_dir(dir)
        })
    }

    fn lock(&self, path: &Path) -> io::Result<DirectoryLock> {
        self.inner.lock(path)
    }

    fn is_threaded(&self) -> bool {
        self.inner.is_threaded()
    }
}

impl PowerLossState {
    /// Counts one call. Fails if the power is cut.
    fn count_call(&self) -> io::Result<()> {
        self.calls.fetch_add(1, Ordering::Relaxed);
        let left = self.calls_left.load(Ordering::SeqCst);
        if left == 0 {
            return Err(io::Error::other("the power is cut"));
        }
        if left > 0 {
            self.calls_left.store(left - 1, Ordering::SeqCst);
        }
        Ok(())
    }

    /// Counts one `sync_data` call. Fails if this call was chosen to fail.
    fn count_sync_call(&self) -> io::Result<()> {
        let mut left = lock(&self.syncs_left);
        let fails = *left == Some(0);
        *left = left.and_then(|count| count.checked_sub(1));
        if fails { Err(io::Error::other("the sync failed")) } else { Ok(()) }
    }

    fn passes_early(&self) -> bool {
        self.loss != PowerLossMode::Lose && lock(&self.rng).random_bool(0.5)
    }
}

/// A handle on an inode.
struct PowerLossFile(Arc<Inode>);

impl fmt::Debug for PowerLossFile {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "StagedFile(over {:?})", self.0.inner)
    }
}

impl File for PowerLossFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.0.power.count_call()?;
        let staged = lock(&self.0.staged);
        let available = staged.len.saturating_sub(offset);
        let count = buffer.len().min(usize::try_from(available).unwrap_or(usize::MAX));
        let buffer = &mut buffer[..count];
        buffer.fill(0);
        let durable = self.0.inner.len()?.saturating_sub(offset);
        let durable = count.min(usize::try_from(durable).unwrap_or(usize::MAX));
        read_exact_at(self.0.inner.as_ref(), &mut buffer[..durable], offset)?;
        for change in &staged.changes {
            change.apply_to(buffer, offset);
        }
        Ok(count)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.0.power.count_call()?;
        let mut staged = lock(&self.0.staged);
        staged.len = staged.len.max(offset + bytes.len() as u64);
        staged.changes.push(FileChange::Write { offset, bytes: bytes.to_vec() });
        match self.0.power.loss {
            PowerLossMode::Keep if self.0.power.passes_early() => {
                self.0.inner.write_at(bytes, offset)
            }
            PowerLossMode::Lose | PowerLossMode::Keep => Ok(()),
            PowerLossMode::Tear => self.0.write_some_blocks(bytes, offset),
        }
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.power.count_call()?;
        let mut staged = lock(&self.0.staged);
        if let Err(error) = self.0.power.count_sync_call() {
            // After a failed fsync, a kernel marks the pages as clean. Their data is lost, either at
            // once or when the pages are read again (Rebello et al., ATC'20).
            if self.0.power.keeps_unwritten.load(Ordering::SeqCst) {
                staged.clean = staged.changes.len();
            } else {
                staged.changes.clear();
                staged.clean = 0;
                staged.len = self.0.inner.len()?;
            }
            return Err(error);
        }
        for change in &staged.changes[staged.clean..] {
            match change {
                FileChange::Write { offset, bytes } => self.0.inner.write_at(bytes, *offset)?,
                FileChange::SetLen(len) => self.0.inner.set_len(*len)?,
            }
        }
        // While unwritten changes are still visible, keep the later ones too, because they cover the
        // unwritten ones.
        if staged.clean > 0 {
            staged.clean = staged.changes.len();
        } else {
            staged.changes.clear();
        }
        self.0.inner.sync_data()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.power.count_call()?;
        let mut staged = lock(&self.0.staged);
        staged.len = len;
        staged.changes.push(FileChange::SetLen(len));
        if self.0.power.passes_early() { self.0.inner.set_len(len) } else { Ok(()) }
    }

    fn len(&self) -> io::Result<u64> {
        self.0.power.count_call()?;
        Ok(lock(&self.0.staged).len)
    }
}

impl Inode {
    /// Passes on about half of the blocks that a write touches, split at the device's block
    /// boundaries.
    fn write_some_blocks(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut rest = bytes;
        let mut position = offset;
        while !rest.is_empty() {
            let into_block = usize::try_from(position % BLOCK as u64).expect("below 512");
            let (block, later) = rest.split_at(rest.len().min(BLOCK - into_block));
            if self.power.passes_early() {
                self.inner.write_at(block, position)?;
            }
            position += block.len() as u64;
            rest = later;
        }
        Ok(())
    }
}

impl FileChange {
    /// Applies this change to `buffer`, which has the file's bytes from `start` on.
    fn apply_to(&self, buffer: &mut [u8], start: u64) {
        let end = start + buffer.len() as u64;
        let index = |position: u64| {
            usize::try_from(position.clamp(start, end) - start).expect("within the buffer")
        };
        match self {
            Self::SetLen(len) => buffer[index(*len)..].fill(0),
            Self::Write { offset, bytes } => {
                let finish = offset + bytes.len() as u64;
                let target = index(*offset)..index(finish);
                let skipped = usize::try_from(start.saturating_sub(*offset)).unwrap_or(usize::MAX);
                if !target.is_empty() {
                    let source = &bytes[skipped..skipped + target.len()];
                    buffer[target].copy_from_slice(source);
                }
            }
        }
    }
}

fn parent(path: &Path) -> io::Result<&Path> {
    path.parent().ok_or_else(|| io::ErrorKind::InvalidInput.into())
}

pub(super) fn is_hidden(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(HIDDEN))
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("nothing panics while it holds this lock")
}

#[cfg(test)]
mod tests;
