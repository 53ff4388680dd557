//! Frees large deleted files on a background thread. Freeing 64 MiB at once can take a file system 75 ms, in which fsyncs wait.
//!
//! The files count as used space until they are freed. So this is only done while the disk has plenty of space, and whoever finds
//! it scarce frees them at once.

use std::{
    collections::VecDeque,
    io,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{
            AtomicUsize,
            Ordering::{Relaxed, SeqCst},
        },
    },
    thread,
    time::{Duration, Instant},
};

use raft::{Disk, File};

use super::{DiskUsage, FileLength};

/// A file is shortened in steps of this size, bytes. Smaller files are freed at once.
const STEP_BYTES: u64 = 4 << 20;
/// The least free space that is plenty, bytes.
const PLENTY_BYTES: u64 = 2 << 30;
/// The most files that wait. Each takes a file descriptor.
const FILES_MAX: usize = 32;
/// The longest pause between two steps.
const PAUSE_MAX: Duration = Duration::from_millis(100);
const UNPOISONED: &str = "nothing panics while deleted files are locked";

/// The last handle of a removed file.
#[derive(Debug)]
pub(super) struct DeletedFile {
    file: Arc<dyn File>,
    /// The file's former directory, until that has been synced.
    unsynced: Option<(Arc<dyn Disk>, PathBuf)>,
}

/// The files that wait to be freed.
#[derive(Debug, Default)]
pub(super) struct DeletedFiles {
    /// Never locked during IO, because the log's thread adds to it.
    queue: Mutex<Queue>,
    /// The file that is being shortened, with its length.
    current: Mutex<Option<(DeletedFile, u64)>>,
    /// The number of files in both.
    count: AtomicUsize,
}

#[derive(Debug, Default)]
struct Queue {
    files: VecDeque<(DeletedFile, u64)>,
    has_thread: bool,
}

impl DeletedFile {
    /// Returns whether it shortened the file. A power loss could undo a removal that isn't synced, and another link, such as
    /// that of a backup, shares the content. Neither may find a short file.
    fn shorten(&mut self, bytes: u64) -> bool {
        self.file.is_unlinked()
            && self.unsynced.take().is_none_or(|(disk, dir)| disk.sync_dir(&dir).is_ok())
            && self.file.set_len(bytes).is_ok()
    }
}

impl DiskUsage {
    /// Whether no check of the disk budget depends on the deleted files: the free space could hold all own files again.
    pub(super) fn is_ample(&self, free_bytes: u64) -> bool {
        free_bytes >= PLENTY_BYTES + self.own_bytes.load(Relaxed).max(0).cast_unsigned()
    }

    fn has_ample_space(&self) -> bool {
        // Without a reserve, the disk is never measured.
        self.space().map_or(self.reserve_bytes == 0, |space| self.is_ample(space.free_bytes))
    }

    pub(super) fn has_deleted(&self) -> bool {
        self.deleted.count.load(SeqCst) > 0
    }

    /// Keeps a file open beyond its removal, if it should be freed in the background.
    pub(super) fn keep_open(
        &self,
        disk: &Arc<dyn Disk>,
        path: &Path,
        length: &FileLength,
    ) -> Option<DeletedFile> {
        let is_large = length.bytes.load(Relaxed) > STEP_BYTES;
        let dir =
            path.parent().filter(|_| is_large && disk.is_threaded() && self.has_ample_space())?;
        let open = length.handle().upgrade();
        let file = open.or_else(|| disk.open(path).ok().map(Arc::from))?;
        Some(DeletedFile { file, unsynced: Some((Arc::clone(disk), dir.to_owned())) })
    }

    /// Hands a file to the background thread, or frees it if it can't wait.
    pub(super) fn free_later(self: &Arc<Self>, file: DeletedFile, bytes: u64) {
        if self.deleted.count.fetch_add(1, SeqCst) >= FILES_MAX || !self.has_ample_space() {
            return self.close((file, bytes));
        }
        let mut queue = self.queue();
        queue.files.push_back((file, bytes));
        let usage = Arc::clone(self);
        let spawn =
            || thread::Builder::new().name("freeing".to_owned()).spawn(move || usage.free_slowly());
        queue.has_thread = queue.has_thread || spawn().is_ok();
        if !queue.has_thread {
            drop(queue);
            self.free_deleted();
        }
    }

    /// Frees all waiting files now.
    pub(super) fn free_deleted(&self) {
        let mut current = self.deleted.current.lock().expect(UNPOISONED);
        let waiting = std::mem::take(&mut self.queue().files);
        current.take().into_iter().chain(waiting).for_each(|file| self.close(file));
    }

    /// If `write` finds the disk full while files wait, frees them and tries once more.
    pub(super) fn retry_if_full<T>(&self, write: impl Fn() -> io::Result<T>) -> io::Result<T> {
        let had_deleted = self.has_deleted();
        match write() {
            Err(error) if had_deleted && error.kind() == io::ErrorKind::StorageFull => {
                self.free_deleted();
                write()
            }
            result => result,
        }
    }

    /// Takes steps until no file waits. Leaves the disk to others for half of the time, unless files pile up.
    fn free_slowly(&self) {
        loop {
            let began = Instant::now();
            if !self.step() {
                return;
            }
            if self.has_ample_space() && self.deleted.count.load(SeqCst) <= FILES_MAX / 2 {
                thread::sleep(began.elapsed().min(PAUSE_MAX));
            }
        }
    }

    /// Shortens or closes the oldest file. Returns `false` if there is none; the thread must then end.
    fn step(&self) -> bool {
        let mut current = self.deleted.current.lock().expect(UNPOISONED);
        let mut queue = self.queue();
        let Some((mut file, bytes)) = current.take().or_else(|| queue.files.pop_front()) else {
            queue.has_thread = false;
            return false;
        };
        drop(queue);
        let rest = bytes.saturating_sub(STEP_BYTES);
        if rest > 0 && self.has_ample_space() && file.shorten(rest) {
            self.count(bytes, rest);
            *current = Some((file, rest));
        } else {
            self.close((file, bytes));
        }
        true
    }

    fn close(&self, (file, bytes): (DeletedFile, u64)) {
        drop(file);
        self.count(bytes, 0);
        self.deleted.count.fetch_sub(1, SeqCst);
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.deleted.queue.lock().expect(UNPOISONED)
    }
}

#[cfg(test)]
mod tests;
