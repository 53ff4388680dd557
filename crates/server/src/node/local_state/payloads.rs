//! Stores the long payloads of jobs in files, so that a waiting job takes little memory. The log makes payloads durable until a
//! snapshot is written; from then on, the files do.
//!
//! ```text
//!  apply ──▶ recent payloads, in memory ──▶ payloads/<number>.payloads
//!                    │                          │
//!                    └──── claims, reads ───────┤
//!  this node's snapshot lists the files and the offsets of the payloads in them
//! ```
//! When a snapshot is written, files that the state needs no longer are deleted, and payloads in files that are mostly outdated are
//! copied to new files (`compaction.rs`). A payload that can't be read is noted (`damage.rs`) until another voter has sent its copy.
//! On request, all files with an outdated payload are rewritten (`erasure.rs`).
//! A payload that a backup left out is stored with no bytes. It is no damage, but can't be read, so no worker gets its job.

mod compaction;
mod damage;
mod erasure;
mod file;
mod folder;
mod granted;
mod reading;
mod recent;

use std::{
    io,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use state::{PayloadsToStore, Rev};
use tokio::runtime::Handle;

pub(crate) use self::{
    compaction::CompactedFiles,
    file::FileManifestEntry,
    folder::{FOLDER_NAME, PayloadFolder},
    granted::{RESPONSE_BYTES, fitting, granted, response_bytes},
};
use self::{damage::DamageRecord, erasure::Erasure, file::PayloadFile, recent::RecentPayloads};

/// After how many written bytes a file is synced. If a disk gets a whole file at once, it delays the log.
const UNSYNCED_BYTES_MAX: u64 = 8 << 20;
const UNPOISONED: &str = "nothing panics while the payloads are locked";

/// The payloads of one state. A state that is read from a snapshot gets another store in the same folder.
#[derive(Debug)]
pub(crate) struct PayloadStore {
    folder: Arc<PayloadFolder>,
    recent: Mutex<RecentPayloads>,
    files: Mutex<Files>,
    /// The total length of the files, and the number of payloads in them.
    file_bytes: AtomicU64,
    file_payloads: AtomicU64,
    /// Held while payloads are written to the last file.
    last: Mutex<ActivePayloadFile>,
    is_writing: AtomicBool,
    damage: Mutex<DamageRecord>,
    erasure: Mutex<Erasure>,
}

/// The files of a store, oldest first. Whoever holds a copy can read its payloads, even if the files are deleted.
type Files = Arc<Vec<Arc<PayloadFile>>>;

/// The file that gets the next payloads.
#[derive(Debug, Default)]
struct ActivePayloadFile {
    file: Option<Arc<PayloadFile>>,
    unsynced_bytes: u64,
}

impl PayloadStore {
    /// Creates an empty store.
    pub(crate) fn new(folder: Arc<PayloadFolder>) -> Arc<Self> {
        let (recent, files, file_bytes, file_payloads, last, is_writing, damage) =
            Default::default();
        Arc::new(Self {
            folder,
            recent,
            files,
            file_bytes,
            file_payloads,
            last,
            is_writing,
            damage,
            erasure: Mutex::default(),
        })
    }

    /// Creates an empty store for another state in the same folder.
    pub(crate) fn empty_sibling(&self) -> Arc<Self> {
        Self::new(Arc::clone(&self.folder))
    }

    /// The size of all files and of the payloads that wait for the disk, bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.unwritten_bytes() + self.file_bytes.load(Ordering::Relaxed)
    }

    /// The size of the payloads that wait for the disk, bytes.
    pub(crate) fn unwritten_bytes(&self) -> u64 {
        self.recent().waiting_bytes() as u64
    }

    /// About the size of the list of all files in a snapshot, bytes.
    pub(crate) fn listing_bytes(&self) -> u64 {
        let payloads = self.file_payloads.load(Ordering::Relaxed);
        (payloads + self.recent().waiting_count() as u64) * file::LISTED_BYTES
    }

    /// Takes the payloads of an entry. Never waits for the disk, except for disks without threads.
    pub(crate) fn take(self: &Arc<Self>, payloads: PayloadsToStore) {
        if !payloads.0.is_empty() && self.recent().add(payloads.0) >= self.folder.batch_bytes() {
            self.begin_writing();
        }
    }

    /// Whether so many payloads wait for the disk that the next entry should wait. Tries to write them, because the disk may have
    /// lacked space before.
    pub(crate) fn is_busy(self: &Arc<Self>) -> bool {
        let is_busy = || self.recent().waiting_bytes() > self.folder.waiting_bytes_max();
        is_busy() && {
            self.begin_writing();
            is_busy()
        }
    }

    fn begin_writing(self: &Arc<Self>) {
        if self.is_writing.swap(true, Ordering::Relaxed) {
            return;
        }
        let store = Arc::clone(self);
        let write = move || {
            // The folder knows of a disk that has failed. Without space the payloads go on waiting, and the log still has them.
            drop(store.write_waiting());
            store.is_writing.store(false, Ordering::Relaxed);
        };
        match Handle::try_current() {
            Ok(runtime) if self.folder.disk.is_threaded() => drop(runtime.spawn_blocking(write)),
            _ => write(),
        }
    }

    /// Writes the payloads that wait for the disk now.
    fn write_waiting(&self) -> io::Result<()> {
        // Two writers would change the order of the payloads.
        let mut last = self.last();
        let mut left = self.recent().waiting_count();
        while left > 0 {
            let waiting = self.recent().waiting(self.folder.batch_bytes());
            self.append_to(&mut last, &waiting).inspect_err(|error| self.folder.fail(error))?;
            self.recent().on_written(waiting.len(), self.folder.recent_bytes);
            left = left.saturating_sub(waiting.len());
        }
        Ok(())
    }

    /// Adds payloads that were read from a snapshot.
    pub(crate) fn append(&self, payloads: &[(Rev, Bytes)]) -> io::Result<()> {
        if payloads.is_empty() { Ok(()) } else { self.append_to(&mut self.last(), payloads) }
    }

    /// After an error, the same payloads can be added again.
    fn append_to(&self, last: &mut ActivePayloadFile, payloads: &[(Rev, Bytes)]) -> io::Result<()> {
        if last.file.as_ref().is_some_and(|file| self.is_full(file)) {
            last.sync()?;
            last.file = None;
        }
        let file = if let Some(file) = &last.file {
            file
        } else {
            self.clear_folder();
            let file = self.folder.create_file()?;
            Arc::make_mut(&mut *self.files_mut()).push(Arc::clone(&file));
            last.file.insert(file)
        };
        let bytes = file.append(payloads)?;
        self.file_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.file_payloads.fetch_add(payloads.len() as u64, Ordering::Relaxed);
        last.unsynced_bytes += bytes;
        if last.unsynced_bytes >= UNSYNCED_BYTES_MAX { last.sync() } else { Ok(()) }
    }

    fn is_full(&self, file: &PayloadFile) -> bool {
        file.count() >= file::PAYLOADS_MAX
            || file.len() >= self.folder.file_bytes_beside(self.files_mut().len())
    }

    /// Adds complete files.
    fn adopt(&self, files: &[Arc<PayloadFile>]) {
        for file in files {
            self.file_bytes.fetch_add(file.len(), Ordering::Relaxed);
            self.file_payloads.fetch_add(file.count(), Ordering::Relaxed);
        }
        Arc::make_mut(&mut *self.files_mut()).extend_from_slice(files);
    }

    /// Opens the files that this node's snapshot lists. A file that is missing or too short counts as damaged.
    ///
    /// # Errors
    /// The disk's own errors.
    pub(crate) fn reopen(&self, listed: Vec<FileManifestEntry>) -> io::Result<()> {
        let PayloadFolder { disk, dir, .. } = &*self.folder;
        if !listed.is_empty() {
            disk.create_dir_all(dir)?;
        }
        let (mut opened, mut are_whole) = (Vec::new(), true);
        for file in listed {
            let (file, is_whole) = PayloadFile::reopen(&**disk, dir, file)?;
            if !is_whole {
                tracing::warn!(path = %file.path().display(), "a file of payloads is missing or too short");
                self.suspect(&file);
                are_whole = false;
            }
            opened.push(Arc::new(file));
        }
        self.last().file =
            opened.iter().max_by_key(|file| file.number()).filter(|_| are_whole).cloned();
        self.adopt(&opened);
        self.clear_folder();
        Ok(())
    }

    /// Deletes the files that an earlier process wrote after its last snapshot, unless that was done before. The log has their
    /// payloads. Call it only while the data directory is locked, and never before the snapshot was read.
    pub(crate) fn clear_folder(&self) {
        self.folder.clear_once(&self.files());
    }

    /// Deletes the files of other stores, after the snapshot with this store's state was kept.
    pub(crate) fn remove_others(&self) {
        self.folder.remove_all_but(&self.files());
    }

    fn recent(&self) -> MutexGuard<'_, RecentPayloads> {
        self.recent.lock().expect(UNPOISONED)
    }

    fn files(&self) -> Files {
        Arc::clone(&self.files_mut())
    }

    fn files_mut(&self) -> MutexGuard<'_, Files> {
        self.files.lock().expect(UNPOISONED)
    }

    fn last(&self) -> MutexGuard<'_, ActivePayloadFile> {
        self.last.lock().expect(UNPOISONED)
    }
}

impl ActivePayloadFile {
    fn sync(&mut self) -> io::Result<()> {
        if let Some(file) = &self.file {
            file.sync()?;
        }
        self.unsynced_bytes = 0;
        Ok(())
    }
}

#[cfg(test)]
pub(in crate::node) mod tests;
