//! The state that the processes of one attempt share on their machine, as locked files.
//!
//! Without a worker or a writable directory, each process acts as if it were the attempt's only one.

use std::{
    fs::{File, TryLockError},
    io::{self, Write as _},
};

use data_encoding::HEXLOWER;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use sha2::{Digest as _, Sha256};

use crate::{cli::base::Failure, queue::StepName, worker::AttemptDir};

/// The file on which each running step holds a shared lock.
const RUNNING: &str = "running";
/// The file that gets a `+` when a step begins, and a `-` when it ends.
const STEPS: &str = "steps";

/// Something to save.
#[derive(Serialize, Deserialize)]
pub(super) enum Entry {
    Step(StepName, Box<RawValue>),
    Checkpoint(Box<RawValue>),
}

/// The attempt's files.
pub(super) struct LocalState {
    pub(super) dir: Option<AttemptDir>,
    /// The number of steps that this process is inside of.
    pub(super) depth: usize,
}

/// A file that stays locked until this is dropped.
pub(super) struct LockedFile(Option<File>);

/// Counts a step as running until this is dropped.
pub(super) struct RunningStep {
    _lock: Option<File>,
    steps: Option<File>,
}

impl Drop for RunningStep {
    fn drop(&mut self) {
        drop(self.steps.as_ref().map(|mut file| file.write_all(b"-")));
    }
}

impl LocalState {
    fn open(&self, name: &str) -> Option<File> {
        self.dir.as_ref()?.open(name).ok()
    }

    /// `None` if another process has a lock.
    fn try_lock(&self, name: &str) -> Option<LockedFile> {
        let file = self.open(name);
        let is_taken =
            matches!(file.as_ref().map(File::try_lock), Some(Err(TryLockError::WouldBlock)));
        (!is_taken).then_some(LockedFile(file))
    }

    /// Reserves the name of a step or a wait. Without [`LockedFile::mark_used`] it becomes free again, so that a script can
    /// repeat a step that failed.
    pub(super) fn reserve(&self, kind: &str, name: &StepName) -> Result<LockedFile, Failure> {
        let file = format!("{kind}-{}", HEXLOWER.encode(&Sha256::digest(name.as_str())));
        self.try_lock(&file).filter(|file| file.read().is_empty()).ok_or_else(|| {
            Failure::usage(format!("this attempt already has a {kind} named `{name}`; in a loop, add a counter to the name"))
        })
    }

    /// Counts a step as running. Blocks while another process releases the job.
    pub(super) fn begin_step(&self) -> RunningStep {
        let lock = self.open(RUNNING).filter(|file| file.lock_shared().is_ok());
        RunningStep {
            _lock: lock,
            steps: self.open(STEPS).filter(|mut file| file.write_all(b"+").is_ok()),
        }
    }

    /// Keeps steps from starting; `None` while steps run. Inside a step, it only checks that no others run.
    pub(super) fn exclude_steps(&self) -> Option<LockedFile> {
        if self.depth == 0 {
            return self.try_lock(RUNNING);
        }
        let steps = LockedFile(self.open(STEPS)).read();
        (steps.matches('+').count() <= steps.matches('-').count() + self.depth)
            .then_some(LockedFile(None))
    }

    /// The entries that the servers refused in a shortage, oldest first. Blocks while another process saves.
    pub(super) fn unsaved(&self) -> (LockedFile, Vec<Entry>) {
        let file = LockedFile(self.open("unsaved").filter(|file| file.lock().is_ok()));
        let entries = serde_json::from_str(&file.read()).unwrap_or_default();
        (file, entries)
    }
}

impl LockedFile {
    fn read(&self) -> String {
        self.0.as_ref().and_then(|file| io::read_to_string(file).ok()).unwrap_or_default()
    }

    /// Keeps a reserved name for the rest of the attempt.
    pub(super) fn mark_used(self) {
        drop(self.0.map(|file| file.set_len(1)));
    }

    /// Replaces the unsaved entries. If that fails, their steps run again in the next attempt, as after a crash.
    pub(super) fn store(self, entries: &[Entry]) {
        let Some(mut file) = self.0 else { return };
        if file.set_len(0).is_ok() && !entries.is_empty() {
            drop(serde_json::to_vec(entries).map(|json| file.write_all(&json)));
        }
    }
}
