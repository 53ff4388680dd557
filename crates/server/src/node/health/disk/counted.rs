//! A disk that counts the bytes of this node's files. So the free space is known between two measurements, and so is the part of the
//! used space that the node could free itself.

mod deleted;

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, Weak,
        atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use raft::{Disk, DiskSpace, File, disk::DirectoryLock};

use self::deleted::{DeletedFile, DeletedFiles};

/// Files in these folders leave the last free bytes to the log. Their writes fail with `StorageFull` before, and are tried again.
const SPARING_FOLDERS: [&str; 2] = ["payloads", "snapshots"];

/// Counts what is written to another disk.
#[derive(Debug)]
pub(super) struct UsageTrackingDisk {
    disk: Arc<dyn Disk>,
    counts: Arc<DiskUsage>,
    /// The files that were opened and aren't removed.
    lengths: Mutex<BTreeMap<PathBuf, Arc<FileLength>>>,
}

/// The totals of all files.
#[derive(Debug, Default)]
pub(super) struct DiskUsage {
    /// [`DiskSpace::reserve_bytes`].
    reserve_bytes: u64,
    is_measured: AtomicBool,
    free_bytes: AtomicI64,
    own_bytes: AtomicI64,
    /// The bytes by which files have ever grown.
    grown_bytes: AtomicU64,
    open_files: AtomicU64,
    deleted: DeletedFiles,
}

/// The length of a file. It counts until the file is removed, closed and freed.
#[derive(Debug)]
struct FileLength {
    bytes: AtomicU64,
    counts: Arc<DiskUsage>,
    /// The handle that was opened last.
    handle: Mutex<Weak<dyn File>>,
    /// Keeps a large file open after its removal, so that closing the other handles frees nothing.
    deleted: OnceLock<DeletedFile>,
}

#[derive(Debug)]
struct UsageTrackingFile {
    /// Declared first, because it must close before `length` hands the file to the background thread.
    file: Arc<dyn File>,
    length: Arc<FileLength>,
    is_sparing: bool,
    is_snapshot: bool,
}

impl DiskUsage {
    pub(super) fn new(reserve_bytes: u64) -> Self {
        Self { reserve_bytes, ..Self::default() }
    }

    /// The current disk space; `None` before the first measurement.
    pub(super) fn space(&self) -> Option<DiskSpace> {
        let bytes = |count: &AtomicI64| count.load(Relaxed).max(0).cast_unsigned();
        let (free_bytes, own_bytes) = (bytes(&self.free_bytes), bytes(&self.own_bytes));
        let (total_bytes, reserve_bytes) = (free_bytes + own_bytes, self.reserve_bytes);
        self.is_measured.load(Relaxed).then_some(DiskSpace {
            free_bytes,
            total_bytes,
            reserve_bytes,
        })
    }

    /// The number of file descriptors that the files take.
    pub(super) fn open_files(&self) -> u64 {
        self.open_files.load(Relaxed)
    }

    /// Measures the free bytes with this function, and counts on from there. Before it reports that space is scarce, it frees the
    /// deleted files.
    pub(super) fn measure(&self, measure: impl Fn() -> io::Result<u64>) -> io::Result<()> {
        let (before, had_deleted) = (self.grown_bytes.load(Relaxed), self.has_deleted());
        let mut free_bytes = measure()?;
        if had_deleted && !self.is_ample(free_bytes) {
            self.free_deleted();
            free_bytes = measure()?;
        }
        // A part of the range leaves headroom for sums, and no disk has more.
        let free_bytes =
            free_bytes.min(u64::MAX / 16).saturating_sub(self.grown_bytes.load(Relaxed) - before);
        self.free_bytes.store(free_bytes.cast_signed(), Relaxed);
        self.is_measured.store(true, Relaxed);
        Ok(())
    }

    fn count(&self, before: u64, after: u64) {
        if before != after {
            let change = after.cast_signed() - before.cast_signed();
            self.own_bytes.fetch_add(change, Relaxed);
            self.free_bytes.fetch_sub(change, Relaxed);
            self.grown_bytes.fetch_add(after.saturating_sub(before), Relaxed);
        }
    }
}

impl FileLength {
    fn handle(&self) -> MutexGuard<'_, Weak<dyn File>> {
        self.handle.lock().expect("nothing panics while the handle is locked")
    }
}

impl Drop for FileLength {
    fn drop(&mut self) {
        let bytes = *self.bytes.get_mut();
        match self.deleted.take() {
            Some(file) => self.counts.free_later(file, bytes),
            None => self.counts.count(bytes, 0),
        }
    }
}

impl UsageTrackingDisk {
    pub(super) fn new(disk: Arc<dyn Disk>, counts: Arc<DiskUsage>) -> Self {
        Self { disk, counts, lengths: Mutex::default() }
    }

    fn lengths(&self) -> MutexGuard<'_, BTreeMap<PathBuf, Arc<FileLength>>> {
        self.lengths.lock().expect("nothing panics while the lengths are locked")
    }
}

impl Disk for UsageTrackingDisk {
    fn open(&self, path: &Path) -> io::Result<Box<dyn File>> {
        let file: Arc<dyn File> = self.counts.retry_if_full(|| self.disk.open(path))?.into();
        let (bytes, counts) = (file.len()?, &self.counts);
        let length = Arc::clone(self.lengths().entry(path.to_owned()).or_insert_with(|| {
            // The file's bytes weren't free before.
            counts.own_bytes.fetch_add(bytes.cast_signed(), Relaxed);
            Arc::new(FileLength {
                bytes: bytes.into(),
                counts: Arc::clone(counts),
                handle: Mutex::new(Arc::downgrade(&file)),
                deleted: OnceLock::new(),
            })
        }));
        *length.handle() = Arc::downgrade(&file);
        counts.open_files.fetch_add(1, Relaxed);
        let is_in = |folder: &str| path.parent().is_some_and(|parent| parent.ends_with(folder));
        Ok(Box::new(UsageTrackingFile {
            file,
            length,
            is_sparing: SPARING_FOLDERS.into_iter().any(is_in),
            is_snapshot: is_in("snapshots"),
        }))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.disk.create_dir_all(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        self.disk.list(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.rename(from, to)?;
        let mut lengths = self.lengths();
        lengths.remove(to);
        if let Some(length) = lengths.remove(from) {
            lengths.insert(to.to_owned(), length);
        }
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        if !self.lengths().contains_key(path)
            && self.disk.list(path.parent().unwrap_or(path))?.iter().any(|listed| listed == path)
        {
            // An earlier process left this file. Its space is needed before the next measurement.
            drop(self.open(path));
        }
        let length = self.lengths().get(path).cloned();
        let file =
            length.as_ref().and_then(|length| self.counts.keep_open(&self.disk, path, length));
        self.disk.remove(path)?;
        self.lengths().remove(path);
        if let Some((length, file)) = length.zip(file) {
            _ = length.deleted.set(file);
        }
        Ok(())
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.disk.sync_dir(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<DirectoryLock> {
        self.disk.lock(path)
    }

    fn is_threaded(&self) -> bool {
        self.disk.is_threaded()
    }

    fn delay(&self) -> Duration {
        self.disk.delay()
    }

    fn space(&self) -> Option<DiskSpace> {
        self.counts.space()
    }
}

impl File for UsageTrackingFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.file.read_at(buffer, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let (FileLength { bytes: length, counts, .. }, end) =
            (&*self.length, offset + bytes.len() as u64);
        let growth = end.saturating_sub(length.load(Relaxed));
        let lacks_space = |space: DiskSpace| {
            let floor_bytes = if self.is_snapshot {
                space.snapshot_floor_bytes(end)
            } else {
                space.floor_bytes()
            };
            space.free_bytes < growth + floor_bytes
        };
        counts.retry_if_full(|| {
            if self.is_sparing && growth > 0 && counts.space().is_some_and(lacks_space) {
                return Err(io::ErrorKind::StorageFull.into());
            }
            self.file.write_at(bytes, offset)
        })?;
        let before = length.fetch_max(end, Relaxed);
        counts.count(before, before.max(end));
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)?;
        self.length.counts.count(self.length.bytes.swap(len, Relaxed), len);
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }
}

impl Drop for UsageTrackingFile {
    fn drop(&mut self) {
        self.length.counts.open_files.fetch_sub(1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use raft::disk::{MemoryDisk, PowerLossMode};

    use super::*;

    #[test]
    fn a_file_takes_space_until_it_is_removed_and_closed() {
        let below = Arc::new(MemoryDisk::new(PowerLossMode::Lose, 1));
        let (log, payloads) = (Path::new("/log/1"), Path::new("/payloads/1"));
        for folder in ["/log", "/payloads"] {
            below.create_dir_all(Path::new(folder)).unwrap();
        }
        below.open(Path::new("/payloads/old")).unwrap().set_len(50).unwrap();
        let counts = Arc::new(DiskUsage::new(800));
        let disk = UsageTrackingDisk::new(below, Arc::clone(&counts));
        assert_eq!(disk.space(), None);
        counts.measure(|| Ok(950)).unwrap();
        let space = || disk.space().map(|space| (space.free_bytes, space.total_bytes)).unwrap();
        disk.remove(Path::new("/payloads/old")).unwrap();
        assert_eq!(space(), (1000, 1000));
        let file = disk.open(payloads).unwrap();
        file.write_at(&[1; 900], 0).unwrap();
        assert_eq!(file.write_at(&[1], 900).unwrap_err().kind(), io::ErrorKind::StorageFull);
        file.write_at(&[2; 900], 0).unwrap();
        disk.open(log).unwrap().write_at(&[1; 60], 0).unwrap();
        assert_eq!((space(), counts.open_files()), ((40, 1000), 1), "the log may take the rest");
        disk.remove(payloads).unwrap();
        assert_eq!(space(), (40, 1000));
        drop(file);
        assert_eq!((space(), counts.open_files()), ((940, 1000), 0));
    }
}
