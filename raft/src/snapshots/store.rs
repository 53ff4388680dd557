//! The directory of snapshots. It knows the newest snapshot and replaces it.

use std::{
    io,
    num::NonZeroU64,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard},
};

use bytes::Bytes;

use super::{
    format::META_BYTES_MAX, reader::SnapshotReader, receiver::SnapshotReceiver,
    split_file::SplitFile, writer::SnapshotWriter,
};
use crate::{Disk, DiskSpace, File, OpenError, disk::read_exact_at};

/// The snapshots of one replica. Clones share them.
#[derive(Debug, Clone)]
pub struct SnapshotStore {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    latest: Option<SnapshotFile>,
    /// The number of the next file. Numbers of abandoned files aren't reused.
    next: u64,
}

/// A complete snapshot. Its data is durable, but its name only after [`SnapshotStore::keep`]. It stays
/// readable until this value is dropped, even after a newer one has replaced it. Clones share it.
#[derive(Debug, Clone)]
pub struct SnapshotFile {
    /// The metadata that the snapshot's writer provided.
    pub meta: Bytes,
    /// The length of the file, including headers and checksums, bytes.
    pub len: u64,
    stored: Arc<BackingFile>,
}

/// A file and its path. The file is removed on drop unless it was kept.
#[derive(Debug)]
pub(super) struct BackingFile {
    disk: Arc<dyn Disk>,
    file: Arc<dyn File>,
    /// The same file, if it came from a peer.
    pieces: Option<Arc<SplitFile>>,
    location: Mutex<BackingPath>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum BackingPath {
    /// The file has its temporary name.
    Partial(PathBuf),
    /// The file has its final name.
    Kept(PathBuf),
    /// The file came from a peer. It is in pieces that remove themselves, and can't be kept.
    Received(PathBuf),
}

impl BackingFile {
    pub(super) fn file(&self) -> &Arc<dyn File> {
        &self.file
    }

    /// Syncs the written data and returns the complete snapshot.
    pub(super) fn finish(self, meta: Bytes) -> io::Result<SnapshotFile> {
        self.file.sync_data()?;
        Ok(SnapshotFile { meta, len: self.file.len()?, stored: Arc::new(self) })
    }

    fn location(&self) -> MutexGuard<'_, BackingPath> {
        self.location.lock().expect("nothing panics while it holds this lock")
    }
}

impl Drop for BackingFile {
    fn drop(&mut self) {
        if let BackingPath::Partial(path) = &*self.location() {
            // If the file can't be removed now, the next start removes it.
            let _ = self.disk.remove(path);
        }
    }
}

impl SnapshotFile {
    /// Returns the current path of the file.
    pub fn path(&self) -> PathBuf {
        match &*self.stored.location() {
            BackingPath::Partial(path) | BackingPath::Kept(path) | BackingPath::Received(path) => {
                path.clone()
            }
        }
    }

    /// Returns a reader for the data, which checks it chunk by chunk.
    ///
    /// # Errors
    /// `InvalidData` for damage, and the disk's own errors.
    pub fn reader(&self) -> io::Result<SnapshotReader> {
        SnapshotReader::open(Arc::clone(&self.stored.file)).map(|(_, reader)| reader)
    }

    /// Like [`SnapshotFile::reader`], for the last read of a snapshot from a peer. It deletes what it has read.
    pub fn last_reader(&self) -> io::Result<SnapshotReader> {
        if let Some(pieces) = &self.stored.pieces {
            pieces.read_once();
        }
        self.reader()
    }

    /// Returns up to `len` bytes of the file from `offset` on. They aren't checked here; the receiver
    /// checks them.
    ///
    /// # Errors
    /// The disk's own errors.
    pub fn read_raw(&self, offset: u64, len: usize) -> io::Result<Bytes> {
        let rest = usize::try_from(self.len.saturating_sub(offset)).unwrap_or(usize::MAX);
        let mut bytes = vec![0; len.min(rest)];
        read_exact_at(self.stored.file.as_ref(), &mut bytes, offset)?;
        Ok(bytes.into())
    }
}

impl SnapshotStore {
    /// Opens the snapshots in `dir`, and creates the directory if it doesn't exist. It checks every
    /// byte of the newest snapshot, and removes older and unfinished ones.
    ///
    /// # Errors
    /// [`OpenError::Corrupt`] if the newest snapshot is damaged; nothing was changed then. Also
    /// [`OpenError::Io`].
    pub fn open(disk: Arc<dyn Disk>, dir: &Path) -> Result<Self, OpenError> {
        let store = Self::inspect(disk, dir)?;
        store.remove_leftovers().map(|()| store)
    }

    /// Like [`SnapshotStore::open`], but removes nothing.
    pub(crate) fn inspect(disk: Arc<dyn Disk>, dir: &Path) -> Result<Self, OpenError> {
        let failed = |source| cannot_open(dir, source);
        disk.create_dir_all(dir).map_err(failed)?;
        let files = disk.list(dir).map_err(failed)?;
        let newest = files.iter().filter_map(|path| Some((number_of(path)?, path))).max();
        let latest = match newest {
            Some((_, path)) => Some(verify(&disk, path)?),
            None => None,
        };
        let next = newest.map_or(1, |(number, _)| number + 1);
        let state = Mutex::new(State { latest, next });
        Ok(Self { inner: Arc::new(Inner { disk, dir: dir.to_owned(), state }) })
    }

    /// Removes older and unfinished snapshots. Only for the time before the first new one.
    pub(crate) fn remove_leftovers(&self) -> Result<(), OpenError> {
        let Inner { disk, dir, .. } = &*self.inner;
        let removed = disk.list(dir).and_then(|files| self.inner.remove_others(files));
        removed.map_err(|source| cannot_open(dir, source))
    }

    /// Returns the newest complete snapshot.
    pub fn latest(&self) -> Option<SnapshotFile> {
        self.inner.lock().latest.clone()
    }

    /// Returns whether the newest snapshot is the only one in the directory, also after a power cut. Unfinished snapshots count,
    /// because a part that was received from a peer may be older. Blocks on the disk.
    pub(crate) fn has_only_newest(&self) -> io::Result<bool> {
        let Inner { disk, dir, .. } = &*self.inner;
        if !self.inner.others(disk.list(dir)?).is_empty() {
            return Ok(false);
        }
        disk.sync_dir(dir).map(|()| true)
    }

    /// Returns the free space of the disk, if it is known.
    pub fn space(&self) -> Option<DiskSpace> {
        self.inner.disk.space()
    }

    /// Starts a snapshot with this metadata (at most 1 MiB). It is written at no more than
    /// `bytes_per_second`, or as fast as the disk allows if that is `None`.
    ///
    /// # Errors
    /// The disk's own errors. At most an unfinished file remains.
    pub fn begin(
        &self,
        meta: Bytes,
        bytes_per_second: Option<NonZeroU64>,
    ) -> io::Result<SnapshotWriter> {
        check_meta(&meta)?;
        SnapshotWriter::begin(self.inner.create_partial()?, meta, bytes_per_second)
    }

    /// Starts to receive a peer's snapshot file with this metadata and about this length, bytes.
    ///
    /// # Errors
    /// `InvalidInput` if the metadata is too long.
    pub fn receive(&self, meta: Bytes, length: u64) -> io::Result<SnapshotReceiver> {
        check_meta(&meta)?;
        let (disk, path) = (Arc::clone(&self.inner.disk), self.inner.next_partial());
        let pieces = Arc::new(SplitFile::new(Arc::clone(&disk), path.clone(), length));
        let (file, location) = (Arc::clone(&pieces) as _, Mutex::new(BackingPath::Received(path)));
        Ok(SnapshotReceiver::new(BackingFile { disk, file, pieces: Some(pieces), location }, meta))
    }

    /// Makes a finished snapshot the newest, durably, and removes the previous one. It does nothing if
    /// the snapshot is already the newest.
    ///
    /// # Errors
    /// `NotFound` if it came from a peer, or was the newest before but has been replaced; and the disk's own errors. After
    /// these the previous snapshot stays the newest, unless the last step failed, the fsync of the directory.
    pub fn keep(&self, snapshot: &SnapshotFile) -> io::Result<()> {
        let inner = &self.inner;
        let mut state = inner.lock();
        let mut location = snapshot.stored.location();
        let partial = match &*location {
            BackingPath::Partial(path) => path.clone(),
            BackingPath::Kept(_) | BackingPath::Received(_) => return state.check_newest(snapshot),
        };
        // The final number is assigned only now, so that the snapshot kept last is also the newest
        // after a restart.
        let path = inner.dir.join(format!("{:020}.snapshot", state.take_number()));
        inner.disk.rename(&partial, &path)?;
        *location = BackingPath::Kept(path);
        inner.disk.sync_dir(&inner.dir)?;
        drop(location);
        if let Some(older) = state.latest.replace(snapshot.clone())
            && let Err(error) = inner.disk.remove(&older.path())
        {
            // The next start tries again. The new snapshot itself is complete.
            tracing::warn!(path = %older.path().display(), %error, "cannot remove an old snapshot");
        }
        Ok(())
    }
}

impl Inner {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("nothing panics while it holds this lock")
    }

    fn next_partial(&self) -> PathBuf {
        self.dir.join(format!("{:020}.partial", self.lock().take_number()))
    }

    fn create_partial(&self) -> io::Result<BackingFile> {
        let path = self.next_partial();
        let file: Arc<dyn File> = Arc::from(self.disk.open(&path)?);
        // A removed file with this name may have come back after a power cut.
        file.set_len(0)?;
        let location = Mutex::new(BackingPath::Partial(path));
        Ok(BackingFile { disk: Arc::clone(&self.disk), file, pieces: None, location })
    }

    /// Removes all snapshots in `files` except the newest, including unfinished ones.
    fn remove_others(&self, files: Vec<PathBuf>) -> io::Result<()> {
        self.others(files).iter().try_for_each(|path| self.disk.remove(path))
    }

    /// Returns the snapshots in `files` except the newest, including unfinished ones.
    fn others(&self, mut files: Vec<PathBuf>) -> Vec<PathBuf> {
        let newest = self.lock().latest.as_ref().map(SnapshotFile::path);
        files.retain(|path| {
            let is_ours = number_of(path).is_some() || path.extension() == Some("partial".as_ref());
            is_ours && newest.as_ref() != Some(path)
        });
        files
    }
}

impl State {
    fn take_number(&mut self) -> u64 {
        self.next += 1;
        self.next - 1
    }

    fn check_newest(&self, snapshot: &SnapshotFile) -> io::Result<()> {
        let newest = self.latest.as_ref().map(|latest| &latest.stored);
        let is_newest = newest.is_some_and(|newest| Arc::ptr_eq(newest, &snapshot.stored));
        if is_newest { Ok(()) } else { Err(io::ErrorKind::NotFound.into()) }
    }
}

fn verify(disk: &Arc<dyn Disk>, path: &Path) -> Result<SnapshotFile, OpenError> {
    let failed = |offset, error: io::Error| match error.kind() {
        io::ErrorKind::InvalidData => OpenError::Corrupt {
            file: path.to_owned(),
            offset,
            reason: format!(
                "{error}; the disk lost or changed a complete snapshot, and older snapshots may lack entries that the \
                 log no longer has"
            ),
        },
        _ => OpenError::Io { action: format!("cannot read {}", path.display()), source: error },
    };
    let file: Arc<dyn File> = Arc::from(disk.open(path).map_err(|error| failed(0, error))?);
    let len = file.len().map_err(|error| failed(0, error))?;
    let opened = SnapshotReader::open(Arc::clone(&file));
    let (meta, mut reader) = opened.map_err(|error| failed(0, error))?;
    reader.verify().map_err(|error| failed(reader.offset(), error))?;
    let location = Mutex::new(BackingPath::Kept(path.to_owned()));
    let stored = BackingFile { disk: Arc::clone(disk), file, pieces: None, location };
    Ok(SnapshotFile { meta, len, stored: Arc::new(stored) })
}

fn cannot_open(dir: &Path, source: io::Error) -> OpenError {
    OpenError::Io { action: format!("cannot open the snapshots in {}", dir.display()), source }
}

/// Returns the number of the complete snapshot at `path`, or `None` for another file.
pub(crate) fn number_of(path: &Path) -> Option<u64> {
    path.file_name()?.to_str()?.strip_suffix(".snapshot")?.parse().ok()
}

fn check_meta(meta: &Bytes) -> io::Result<()> {
    if meta.len() > META_BYTES_MAX { Err(io::ErrorKind::InvalidInput.into()) } else { Ok(()) }
}
