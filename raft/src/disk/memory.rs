//! An in-memory disk whose power a test can cut: a [`PowerLossDisk`] over a plain map of files, which is the durable
//! storage. Faults of the storage itself, such as a full disk or a flipped bit, are simulated here.
//!
//! As on a real file system, a write takes its space at once, not at its fsync, and a removed file keeps its space
//! until it is closed.

use std::{
    collections::BTreeMap,
    fmt, io,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use super::{Disk, File, PowerLossDisk, PowerLossMode, staged::is_hidden};

/// An in-memory disk. The log runs on it without a separate thread, so that simulations are
/// repeatable.
pub struct MemoryDisk {
    storage: SyncedFiles,
    staged: Mutex<Arc<PowerLossDisk>>,
    quota: Arc<DiskQuota>,
    loss: PowerLossMode,
    /// The number of calls before the last power cut.
    calls_before: AtomicU64,
    delay_ms: AtomicU64,
}

impl MemoryDisk {
    /// Creates an empty disk. `seed` determines which unsynced changes survive a power cut, within
    /// the limits of `loss`.
    pub fn new(loss: PowerLossMode, seed: u64) -> Self {
        let storage = SyncedFiles::default();
        let staged = PowerLossDisk::new(Arc::new(storage.clone()), loss, seed);
        let staged = Mutex::new(Arc::new(staged));
        let (quota, calls_before, delay_ms) = Default::default();
        Self { storage, staged, quota, loss, calls_before, delay_ms }
    }

    /// Cuts the power and restarts the machine. Unsynced changes are lost according to the loss
    /// mode, and all handles opened before fail from now on. `seed` is used for the next power cut.
    pub fn crash(&self, seed: u64) {
        let mut staged = lock(&self.staged);
        staged.cut_power_after(0);
        self.calls_before.fetch_add(staged.calls(), Ordering::Relaxed);
        *staged = Arc::new(PowerLossDisk::new(Arc::new(self.storage.clone()), self.loss, seed));
        self.quota.recount(&self.storage);
    }

    /// Returns the number of calls to this disk and its files.
    pub fn calls(&self) -> u64 {
        self.calls_before.load(Ordering::Relaxed) + self.staged().calls()
    }

    /// Cuts the power after `calls` more calls, even in the middle of an operation. All calls fail
    /// until [`MemoryDisk::crash`] restarts the machine.
    pub fn cut_power_after(&self, calls: u32) {
        self.staged().cut_power_after(calls);
    }

    /// Restarts only the process after [`MemoryDisk::cut_power_after`], as if the process had died
    /// and the machine kept running. Unsynced changes are still there.
    pub fn restart_process(&self) {
        self.staged().restore_power();
    }

    /// Makes one `sync_data` call fail after `successes` more successful ones.
    pub fn fail_sync_after(&self, successes: u32) {
        self.staged().fail_sync_after(successes);
    }

    /// Keeps data readable that a failed `sync_data` didn't write, until the next power cut. No later fsync writes
    /// it.
    pub fn keep_unwritten(&self) {
        self.staged().keep_unwritten();
    }

    /// Makes the log wait this long for each of its writes from now on.
    pub fn set_delay(&self, delay: Duration) {
        let delay_ms = u64::try_from(delay.as_millis()).unwrap_or(u64::MAX);
        self.delay_ms.store(delay_ms, Ordering::Relaxed);
    }

    /// Makes every write fail that would increase the total size of all files above `bytes`. `None`
    /// removes the limit.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        lock(&self.quota.0).capacity = bytes;
    }

    /// Returns the total size of all files, bytes. That includes removed files that are still open.
    pub fn used(&self) -> u64 {
        lock(&self.quota.0).used()
    }

    /// Returns how many more bytes the files may take; `u64::MAX` without a limit.
    pub fn free(&self) -> u64 {
        let ledger = lock(&self.quota.0);
        ledger.capacity.map_or(u64::MAX, |capacity| capacity.saturating_sub(ledger.used()))
    }

    /// Returns the number of writes that failed because the disk was full.
    pub fn refused(&self) -> u64 {
        lock(&self.quota.0).refused
    }

    /// Flips the bits of `mask` in one durable byte.
    ///
    /// # Errors
    /// `NotFound` if the file or the byte doesn't exist. Nothing was changed then.
    pub fn flip(&self, path: &Path, offset: u64, mask: u8) -> io::Result<()> {
        let content = self.storage.content(path)?;
        let mut content = lock(&content);
        let byte = usize::try_from(offset).ok().and_then(|offset| content.get_mut(offset));
        *byte.ok_or(io::ErrorKind::NotFound)? ^= mask;
        Ok(())
    }

    /// Returns the durable bytes of a file.
    ///
    /// # Errors
    /// `NotFound` if the file doesn't exist.
    pub fn durable(&self, path: &Path) -> io::Result<Vec<u8>> {
        let content = self.storage.content(path)?;
        Ok(lock(&content).clone())
    }

    /// Replaces the disk with an empty one. No file may be open.
    pub fn erase(&self) {
        self.storage.lock().clear();
        self.quota.recount(&self.storage);
    }

    /// Puts a file directly into the durable storage, replacing any existing file.
    pub fn put(&self, path: &Path, bytes: Vec<u8>) {
        lock(&self.quota.0).name(path).set(bytes.len() as u64);
        self.storage.lock().insert(path.to_owned(), Arc::new(Mutex::new(bytes)));
    }

    fn staged(&self) -> Arc<PowerLossDisk> {
        Arc::clone(&lock(&self.staged))
    }
}

impl fmt::Debug for MemoryDisk {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "MemoryDisk({:?})", self.loss)
    }
}

impl Disk for MemoryDisk {
    fn open(&self, path: &Path) -> io::Result<Box<dyn File>> {
        let staged = self.staged();
        let file = staged.open(path)?;
        let extent = lock(&self.quota.0).name(path);
        Ok(Box::new(QuotaFile { file, extent, quota: Arc::clone(&self.quota), staged }))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.staged().create_dir_all(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        self.staged().list(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.staged().rename(from, to).map(|()| lock(&self.quota.0).rename(from, to))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.staged().remove(path).map(|()| lock(&self.quota.0).remove(path))
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.staged().sync_dir(dir).map(|()| _ = lock(&self.quota.0).unsynced_removals.remove(dir))
    }

    fn is_threaded(&self) -> bool {
        false
    }

    fn delay(&self) -> Duration {
        Duration::from_millis(self.delay_ms.load(Ordering::Relaxed))
    }
}

/// The space that the files take, and its limit.
#[derive(Debug, Default)]
struct DiskQuota(Mutex<QuotaState>);

#[derive(Debug, Default)]
struct QuotaState {
    capacity: Option<u64>,
    refused: u64,
    /// The sum of all extents since the last power cut, bytes.
    used: Arc<AtomicU64>,
    names: BTreeMap<PathBuf, Arc<FileAllocation>>,
    /// For each directory, the size of the removed files that a power cut could bring back, bytes.
    unsynced_removals: BTreeMap<PathBuf, u64>,
}

/// The space allocated to one file. It is free again when the file has neither a name nor a handle.
#[derive(Debug)]
struct FileAllocation {
    len: AtomicU64,
    used: Arc<AtomicU64>,
}

impl DiskQuota {
    /// Forgets all handles, and counts the files that have a durable name.
    fn recount(&self, storage: &SyncedFiles) {
        let mut ledger = lock(&self.0);
        let QuotaState { capacity, refused, .. } = *ledger;
        *ledger = QuotaState { capacity, refused, ..QuotaState::default() };
        for (path, content) in storage.lock().iter().filter(|(path, _)| !is_hidden(path)) {
            ledger.name(path).set(lock(content).len() as u64);
        }
    }

    /// Checks that the files may grow by `more` bytes. If that needs the space of removed files, their removal
    /// becomes durable first, as ext4 then commits its journal.
    fn check(&self, more: u64, staged: &PowerLossDisk) -> io::Result<()> {
        let mut ledger = lock(&self.0);
        let Some(capacity) = ledger.capacity.filter(|_| more > 0) else { return Ok(()) };
        let Some(left) = capacity.checked_sub(ledger.used() + more) else {
            ledger.refused += 1;
            return Err(io::ErrorKind::StorageFull.into());
        };
        if left < ledger.unsynced_removals.values().sum() {
            while let Some((dir, _)) = ledger.unsynced_removals.pop_first() {
                staged.sync_dir(&dir)?;
            }
        }
        Ok(())
    }
}

impl QuotaState {
    fn used(&self) -> u64 {
        self.used.load(Ordering::Relaxed)
    }

    /// Returns the extent of the file with this name, which may be new.
    fn name(&mut self, path: &Path) -> Arc<FileAllocation> {
        let empty =
            || Arc::new(FileAllocation { len: AtomicU64::new(0), used: Arc::clone(&self.used) });
        Arc::clone(self.names.entry(path.to_owned()).or_insert_with(empty))
    }

    fn rename(&mut self, from: &Path, to: &Path) {
        if let Some(extent) = self.names.remove(from) {
            self.remove(to);
            self.names.insert(to.to_owned(), extent);
        }
    }

    fn remove(&mut self, path: &Path) {
        if let Some((extent, dir)) = self.names.remove(path).zip(path.parent()) {
            *self.unsynced_removals.entry(dir.to_owned()).or_default() += extent.len();
        }
    }
}

impl FileAllocation {
    fn len(&self) -> u64 {
        self.len.load(Ordering::Relaxed)
    }

    fn set(&self, len: u64) {
        self.used.fetch_add(len, Ordering::Relaxed);
        self.used.fetch_sub(self.len.swap(len, Ordering::Relaxed), Ordering::Relaxed);
    }
}

impl Drop for FileAllocation {
    fn drop(&mut self) {
        self.set(0);
    }
}

/// An open file that grows only while the disk has space.
#[derive(Debug)]
struct QuotaFile {
    file: Box<dyn File>,
    extent: Arc<FileAllocation>,
    quota: Arc<DiskQuota>,
    staged: Arc<PowerLossDisk>,
}

impl QuotaFile {
    /// Makes a change after which the file has `len` bytes.
    fn resize(&self, len: u64, change: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        self.quota.check(len.saturating_sub(self.extent.len()), &self.staged)?;
        change().map(|()| self.extent.set(len))
    }
}

impl File for QuotaFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.file.read_at(buffer, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let len = self.extent.len().max(offset + bytes.len() as u64);
        self.resize(len, || self.file.write_at(bytes, offset))
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.resize(len, || self.file.set_len(len))
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }
}

/// The durable files. Clones share them. Directories aren't recorded, because every directory counts
/// as existing.
#[derive(Clone, Default)]
struct SyncedFiles(Arc<Mutex<Files>>);

type Files = BTreeMap<PathBuf, Content>;
type Content = Arc<Mutex<Vec<u8>>>;

impl SyncedFiles {
    fn lock(&self) -> MutexGuard<'_, Files> {
        lock(&self.0)
    }

    fn content(&self, path: &Path) -> io::Result<Content> {
        self.lock().get(path).cloned().ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

impl fmt::Debug for SyncedFiles {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Platter")
    }
}

impl Disk for SyncedFiles {
    fn open(&self, path: &Path) -> io::Result<Box<dyn File>> {
        let content = Arc::clone(self.lock().entry(path.to_owned()).or_default());
        Ok(Box::new(SyncedFile { content }))
    }

    fn create_dir_all(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        let files = self.lock();
        Ok(files.keys().filter(|path| path.parent() == Some(dir)).cloned().collect())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut files = self.lock();
        let content = files.remove(from).ok_or(io::ErrorKind::NotFound)?;
        files.insert(to.to_owned(), content);
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.lock().remove(path).map(drop).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn sync_dir(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn is_threaded(&self) -> bool {
        false
    }
}

/// A file in the durable storage.
#[derive(Debug)]
struct SyncedFile {
    content: Content,
}

impl File for SyncedFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let content = lock(&self.content);
        let start = position(offset)?.min(content.len());
        let count = buffer.len().min(content.len() - start);
        buffer[..count].copy_from_slice(&content[start..start + count]);
        Ok(count)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let start = position(offset)?;
        let mut content = lock(&self.content);
        if content.len() < start {
            resize(&mut content, start);
        }
        let (over, beyond) = bytes.split_at(bytes.len().min(content.len() - start));
        content[start..start + over.len()].copy_from_slice(over);
        content.extend_from_slice(beyond);
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        resize(&mut lock(&self.content), position(len)?);
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        Ok(lock(&self.content).len() as u64)
    }
}

/// Like `Vec::resize` with zeros, which takes a step for each byte in a build without optimization.
fn resize(content: &mut Vec<u8>, len: usize) {
    content.truncate(len);
    content.extend_from_slice(&vec![0; len - content.len()]);
}

fn position(offset: u64) -> io::Result<usize> {
    usize::try_from(offset).map_err(|_| io::ErrorKind::FileTooLarge.into())
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("nothing panics while it holds this lock")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disk_with_a_file_of_60_bytes() -> (MemoryDisk, Box<dyn File>) {
        let disk = MemoryDisk::new(PowerLossMode::Lose, 1);
        disk.set_capacity(Some(100));
        let file = disk.open(Path::new("/d/a")).unwrap();
        file.write_at(&[1; 60], 0).unwrap();
        (disk, file)
    }

    #[test]
    fn a_write_takes_space_before_its_fsync() {
        let (disk, file) = disk_with_a_file_of_60_bytes();
        assert_eq!(file.write_at(&[1; 41], 60).unwrap_err().kind(), io::ErrorKind::StorageFull);
        assert_eq!((disk.free(), disk.refused()), (40, 1));
        disk.crash(1);
        drop(file);
        assert_eq!(disk.free(), 100);
    }

    #[test]
    fn a_removed_file_takes_space_until_it_is_closed() {
        let (disk, file) = disk_with_a_file_of_60_bytes();
        disk.remove(Path::new("/d/a")).unwrap();
        assert_eq!(disk.free(), 40);
        drop(file);
        assert_eq!(disk.free(), 100);
    }

    #[test]
    fn a_file_whose_space_was_reused_stays_removed() {
        let (disk, file) = disk_with_a_file_of_60_bytes();
        file.sync_data().unwrap();
        disk.sync_dir(Path::new("/d")).unwrap();
        drop(file);
        disk.remove(Path::new("/d/a")).unwrap();
        disk.crash(1);
        assert_eq!(disk.free(), 40, "its removal wasn't synced");
        disk.remove(Path::new("/d/a")).unwrap();
        disk.open(Path::new("/e/b")).unwrap().set_len(60).unwrap();
        disk.crash(1);
        assert_eq!(disk.free(), 100);
    }
}
