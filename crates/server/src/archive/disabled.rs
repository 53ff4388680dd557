//! The archive of a server that keeps none, but may have kept one before.

use std::path::PathBuf;

use state::{JobId, JobView};

use super::directory;
use crate::node::{
    Archive, ArchiveQuery, ArchiveStatus, ArchiveUnavailable, NoArchive, RemovedJob,
};

/// Stores nothing, and leaves the files of an earlier archive as they are.
#[derive(Debug)]
pub struct DisabledArchive {
    /// Where an earlier archive would be.
    pub directory: PathBuf,
}

impl Archive for DisabledArchive {
    fn offer(&self, _: Vec<RemovedJob>) {}

    fn find(&self, id: &JobId) -> Result<Option<JobView>, ArchiveUnavailable> {
        NoArchive.find(id)
    }

    fn history(&self, query: &ArchiveQuery) -> Result<Vec<JobView>, ArchiveUnavailable> {
        NoArchive.history(query)
    }

    fn status(&self) -> ArchiveStatus {
        NoArchive.status()
    }

    /// The old files may have erased jobs, and only the operator knows whether the others are still wanted.
    fn compact(&self) -> Result<(), ArchiveUnavailable> {
        let folders = [self.directory.clone(), directory::damaged_path(&self.directory)];
        let Some(folder) = folders.iter().find(|folder| folder.exists()) else { return Ok(()) };
        Err(ArchiveUnavailable(format!(
            "`archive_max_bytes` is 0, but {} may still have erased jobs; delete it",
            folder.display()
        )))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn old_files_fail_a_compaction() {
        let data = tempfile::tempdir().unwrap();
        let archive = DisabledArchive { directory: data.path().join("archive") };
        assert_eq!(archive.compact(), Ok(()));

        for name in ["archive", "archive.damaged"] {
            fs::create_dir(data.path().join(name)).unwrap();
            assert!(archive.compact().unwrap_err().0.contains(name));
            fs::remove_dir(data.path().join(name)).unwrap();
        }
    }
}
