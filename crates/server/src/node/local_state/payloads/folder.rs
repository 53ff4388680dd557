//! The folder with the files of payloads: their names and sizes, and the limits that all stores in it share.

use std::{
    fmt, io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use raft::Disk;
use tokio::sync::{Notify, Semaphore, watch};

use super::{
    RESPONSE_BYTES, UNPOISONED,
    file::{self, PayloadFile},
};

/// The name of the folder in the data directory.
pub(crate) const FOLDER_NAME: &str = "payloads";
/// How many batches a file has. One batch is written at once.
const FILE_BATCHES: u64 = 256;
/// How many batches of written payloads stay in memory at most, because most jobs are claimed soon.
const RECENT_BATCHES: usize = 16;
/// The greatest length from which a file gets no more payloads, bytes.
const FILE_BYTES_MAX: u64 = 1 << 30;
/// Each file takes a file descriptor. So on a disk whose size is known, their size doubles with every this many files.
const FILES_OF_A_SIZE: usize = 16;
/// A file takes at most this part of such a disk, a 32nd, because it is only freed as a whole.
const DISK_PART: u64 = 32;
/// In a directory of log version 5, an empty file with this name marks a damaged payload.
const DAMAGED: &str = "damaged";

/// The folder with the files of payloads, and the reason if they can't be used any more.
pub(crate) struct PayloadFolder {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) dir: PathBuf,
    /// The size from which one of the first files gets no more payloads, bytes.
    file_bytes: u64,
    /// How many bytes of written payloads stay in memory.
    pub(super) recent_bytes: usize,
    in_flight_bytes: usize,
    /// A permit for each byte of payloads that may have been read for responses and still be in memory.
    pub(super) reads: Arc<Semaphore>,
    /// The number of the next file. `None` until the folder was cleared, because another process may still have it.
    next: Mutex<Option<u64>>,
    /// Notified when new damage is found.
    pub(super) damaged: Notify,
    failure: watch::Sender<Option<String>>,
}

impl fmt::Debug for PayloadFolder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PayloadFolder").field("dir", &self.dir).finish_non_exhaustive()
    }
}

impl PayloadFolder {
    /// The folder of a replica with these options. It is created with its first file.
    pub(crate) fn build(disk: Arc<dyn Disk>, options: &raft::Options) -> Arc<Self> {
        let dir = options.data_dir.join(FOLDER_NAME);
        Self::new(disk, dir, 4 * options.segment_bytes, options.in_flight_bytes)
    }

    /// Uses the folder `dir`. A file gets no more payloads once it has `file_bytes`. About `in_flight_bytes` of payloads may be in
    /// memory for each purpose: those that wait for the disk, those that were just written, and those that were read.
    pub(super) fn new(
        disk: Arc<dyn Disk>,
        dir: PathBuf,
        file_bytes: u64,
        in_flight_bytes: usize,
    ) -> Arc<Self> {
        let file_bytes = file_bytes.min(FILE_BYTES_MAX);
        Arc::new(Self {
            disk,
            dir,
            file_bytes,
            recent_bytes: in_flight_bytes.min(RECENT_BATCHES * batch_bytes(file_bytes)),
            in_flight_bytes,
            reads: Arc::new(Semaphore::new(in_flight_bytes.max(3 * RESPONSE_BYTES))),
            next: Mutex::default(),
            damaged: Notify::new(),
            failure: watch::Sender::new(None),
        })
    }

    /// How many bytes are written at once.
    pub(super) fn batch_bytes(&self) -> usize {
        batch_bytes(self.file_bytes)
    }

    /// How many bytes may wait for the disk before the next entry waits.
    pub(super) fn waiting_bytes_max(&self) -> usize {
        self.in_flight_bytes.max(self.batch_bytes())
    }

    /// The size from which a file gets no more payloads, when there are this many files, bytes.
    pub(super) fn file_bytes_beside(&self, files: usize) -> u64 {
        self.disk.space().map_or(self.file_bytes, |space| {
            let bytes = self.file_bytes << (files / FILES_OF_A_SIZE).min(30);
            bytes.min(space.total_bytes / DISK_PART).min(FILE_BYTES_MAX)
        })
    }

    /// Waits until the payloads can't be used any more, and returns the reason.
    pub(crate) async fn failed(&self) -> String {
        let mut failure = self.failure.subscribe();
        let failed = failure.wait_for(Option::is_some).await;
        failed.ok().and_then(|failure| failure.clone()).unwrap_or_default()
    }

    /// Waits until new damage is found.
    pub(crate) async fn damage_found(&self) {
        self.damaged.notified().await;
    }

    /// Notes an error of a write or an fsync. It ends this node, unless only space was lacking.
    pub(super) fn fail(&self, error: &io::Error) {
        if error.kind() == io::ErrorKind::StorageFull {
            return;
        }
        self.failure.send_if_modified(|failure| {
            let is_first = failure.is_none();
            failure.get_or_insert_with(|| {
                format!("cannot store payloads in {}: {error}", self.dir.display())
            });
            is_first
        });
    }

    /// Fails once a write or an fsync has failed: a later fsync may succeed although data was lost.
    pub(super) fn check(&self) -> io::Result<()> {
        self.failure.borrow().clone().map_or(Ok(()), |failure| Err(io::Error::other(failure)))
    }

    /// Creates the next file. The folder must have been cleared.
    pub(super) fn create_file(&self) -> io::Result<Arc<PayloadFile>> {
        let mut next = self.next.lock().expect(UNPOISONED);
        let number = next.expect("the folder was cleared");
        *next = Some(number + 1);
        self.disk.create_dir_all(&self.dir)?;
        PayloadFile::create(&*self.disk, &self.dir, number).map(Arc::new)
    }

    /// The number that the next file will get.
    pub(super) fn next_number(&self) -> u64 {
        self.next.lock().expect(UNPOISONED).unwrap_or(0)
    }

    /// Deletes all files but these, at the first call only.
    pub(super) fn clear_once(&self, kept: &[Arc<PayloadFile>]) {
        self.next.lock().expect(UNPOISONED).get_or_insert_with(|| self.remove_all_but(kept) + 1);
    }

    /// Deletes all files but these. Returns the highest number that any file had.
    pub(super) fn remove_all_but(&self, kept: &[Arc<PayloadFile>]) -> u64 {
        let mut highest = kept.iter().map(|file| file.number()).max().unwrap_or(0);
        // Without the folder, there are no files.
        for path in self.disk.list(&self.dir).unwrap_or_default() {
            let number = file::number_of(&path);
            highest = highest.max(number.unwrap_or(0));
            let is_kept = |number| kept.iter().any(|file| file.number() == number);
            if number.map_or(path.ends_with(DAMAGED), |number| !is_kept(number)) {
                self.remove(&path);
            }
        }
        highest
    }

    /// Removes a file. If that fails, the next start tries again.
    pub(super) fn remove(&self, path: &Path) {
        if let Err(error) = self.disk.remove(path) {
            tracing::warn!(path = %path.display(), %error, "cannot remove a file of old payloads");
        }
    }
}

fn batch_bytes(file_bytes: u64) -> usize {
    usize::try_from(file_bytes / FILE_BATCHES).unwrap_or(usize::MAX).max(1)
}
