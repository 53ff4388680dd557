//! What a node remembers of its last backup. The time is also in a file, so that it survives a restart.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

/// The last backup of this node.
#[derive(Debug)]
pub(crate) struct LastBackup {
    file: PathBuf,
    completed_at_ms: AtomicU64,
    silent_voters: Mutex<Vec<String>>,
}

impl LastBackup {
    /// Reads the time in a data directory. A missing or damaged file means that there was no backup.
    pub(crate) fn read(data_dir: &Path) -> Self {
        let file = data_dir.join("last-backup");
        let at_ms = fs::read_to_string(&file).ok().and_then(|text| text.trim().parse::<u64>().ok());
        Self {
            file,
            completed_at_ms: AtomicU64::new(at_ms.unwrap_or(0)),
            silent_voters: Mutex::default(),
        }
    }

    /// The time of the last complete backup, ms since the Unix epoch; 0 if there was none.
    pub(crate) fn completed_at_ms(&self) -> u64 {
        self.completed_at_ms.load(Relaxed)
    }

    /// Notes a complete backup. Does no IO.
    pub(crate) fn complete(&self, at_ms: u64) {
        self.completed_at_ms.store(at_ms, Relaxed);
    }

    /// Writes the time to its file.
    pub(crate) fn save(&self) -> io::Result<()> {
        fs::write(&self.file, format!("{}\n", self.completed_at_ms()))
    }

    /// The labels of the voters that didn't respond when the backup asked for damaged payloads.
    pub(crate) fn silent_voters(&self) -> MutexGuard<'_, Vec<String>> {
        self.silent_voters.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
