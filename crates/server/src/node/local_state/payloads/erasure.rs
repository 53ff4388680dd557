//! Removes all outdated payloads from the files, because some may belong to discarded jobs. The next snapshot marks the files that
//! have any. It rewrites as many of them as the disk has space for, and later snapshots rewrite the rest.

use std::{collections::BTreeSet, io, mem, sync::MutexGuard};

use state::Rev;

use super::{
    PayloadStore, UNPOISONED,
    file::{self, PayloadFile},
};

/// The progress of an erasure.
#[derive(Debug, Default)]
pub(super) enum Erasure {
    #[default]
    Idle,
    /// It waits for a snapshot with at least this revision. An earlier state may still need the payloads.
    Requested(Rev),
    /// That snapshot has found the files to rewrite.
    Marked {
        /// The numbers of those files.
        files: BTreeSet<u64>,
        /// The number of the first file that was created afterwards.
        next_number: u64,
    },
}

impl PayloadStore {
    /// Makes the next snapshots remove the payloads that were outdated at this revision. Blocks on the disk.
    ///
    /// # Errors
    /// The disk's own errors.
    pub(crate) fn begin_erasure(&self, rev: Rev) -> io::Result<()> {
        self.write_waiting()?;

        // A snapshot can't rewrite a file with later payloads than its own. So the last file must end before the state is frozen.
        let mut last = self.last();
        last.sync().inspect_err(|error| self.folder.fail(error))?;
        last.file = None;

        let rev = self.files().iter().map(|file| file.last_rev()).fold(rev, Rev::max);
        *self.erasure() = Erasure::Requested(rev);
        Ok(())
    }

    /// Whether a snapshot with this revision is to mark the files.
    pub(super) fn is_erasure_due(&self, rev: Rev) -> bool {
        matches!(*self.erasure(), Erasure::Requested(requested) if requested <= rev)
    }

    /// Marks those of the complete files that have more bytes than the state with this revision needs. Blocks on the disk.
    pub(super) fn mark_for_erasure<'a>(
        &self,
        rev: Rev,
        files: impl Iterator<Item = (&'a PayloadFile, u64)>,
    ) {
        let files = files
            .filter(|(file, needed_bytes)| *needed_bytes < file.len() || file.has_unlisted_bytes())
            .map(|(file, _)| file.number())
            .collect();
        let next_number = self.folder.next_number();

        // The erasure may have failed and begun again meanwhile.
        let mut erasure = self.erasure();
        if matches!(*erasure, Erasure::Requested(requested) if requested <= rev) {
            *erasure = Erasure::Marked { files, next_number };
        }
    }

    /// The numbers of the marked files that haven't been replaced yet.
    pub(crate) fn marked_files(&self) -> BTreeSet<u64> {
        let numbers: BTreeSet<u64> = self.files().iter().map(|file| file.number()).collect();
        match &*self.erasure() {
            Erasure::Marked { files, .. } => files & &numbers,
            Erasure::Idle | Erasure::Requested(_) => BTreeSet::new(),
        }
    }

    /// Ends the erasure, and checks that the outdated payloads are durably deleted. Blocks on the disk.
    ///
    /// # Errors
    /// `InvalidData` or `StorageFull` if damage or a lack of space has kept a file, `Interrupted` if no snapshot has marked the
    /// files, and the disk's own errors.
    pub(crate) fn end_erasure(&self) -> io::Result<()> {
        let has_marked_files = !self.marked_files().is_empty();
        let Erasure::Marked { next_number, .. } = mem::take(&mut *self.erasure()) else {
            let reason = "this server has received another server's snapshot meanwhile";
            return Err(io::Error::new(io::ErrorKind::Interrupted, reason));
        };

        if has_marked_files && self.has_damage() {
            let reason = "a file can't be rewritten, because a payload in it is damaged (see `queue status`)";
            return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
        }
        if has_marked_files {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.remove_leftovers_before(next_number)
    }

    /// Deletes the files with lower numbers that aren't in this store, durably. An earlier removal may have failed.
    fn remove_leftovers_before(&self, next_number: u64) -> io::Result<()> {
        let kept = {
            // A new file joins the store under this lock.
            let _writer = self.last();
            self.files()
        };
        let is_leftover =
            |number: u64| number < next_number && !kept.iter().any(|file| file.number() == number);

        let paths = match self.folder.disk.list(&self.folder.dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            listed => listed?,
        };
        for path in paths.iter().filter(|path| file::number_of(path).is_some_and(is_leftover)) {
            match self.folder.disk.remove(path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                removed => removed?,
            }
        }

        let synced = self.folder.disk.sync_dir(&self.folder.dir).map_err(io::Error::other);
        synced.inspect_err(|error| self.folder.fail(error))
    }

    fn erasure(&self) -> MutexGuard<'_, Erasure> {
        self.erasure.lock().expect(UNPOISONED)
    }
}
