//! Copies the archive without the erased jobs, step by step, while new jobs keep arriving. Deleting a job in sled wouldn't do: its
//! bytes stay in the files until they happen to be overwritten.

use std::path::Path;

use state::{ErasedJobs, Order};

use super::{
    directory,
    error::{ArchiveError, guarded},
    store::{EncodedJob, Store, StoredJobTotals},
};
use crate::node::ArchivePosition;

/// A copy that isn't complete yet.
pub(super) struct Rewrite {
    copy: Store,
    totals: StoredJobTotals,
    /// The jobs up to this position are copied.
    copied: ArchivePosition,
    block_jobs: usize,
}

impl Rewrite {
    /// Begins a copy of the archive in this directory, with blocks of up to `block_jobs`.
    pub(super) fn begin(directory: &Path, block_jobs: usize) -> Result<Self, ArchiveError> {
        let (copy, totals) = directory::open_copy(directory)?;
        Ok(Self { copy, totals, copied: ArchivePosition::start(Order::OldestFirst), block_jobs })
    }

    /// Takes those of the archive's new jobs that the copying has already passed.
    pub(super) fn follow(&mut self, jobs: &[EncodedJob]) -> Result<(), ArchiveError> {
        let passed = jobs.iter().filter(|job| job.position() <= self.copied).cloned().collect();
        self.copy.put(passed, self.block_jobs, &mut self.totals)
    }

    /// Copies the next jobs. Returns whether the copy is now complete and on the disk.
    pub(super) fn step(&mut self, from: &Store, erased: &ErasedJobs) -> Result<bool, ArchiveError> {
        let (jobs, next) = from.copy_after(self.copied, erased)?;
        self.copy.put(jobs, self.block_jobs, &mut self.totals)?;
        let Some(next) = next else { return self.copy.flush().map(|()| true) };
        self.copied = next;
        Ok(false)
    }

    /// Closes the files of the copy.
    pub(super) fn close(self) -> Result<(), ArchiveError> {
        guarded(|| {
            drop(self);
            Ok(())
        })
    }
}
