//! The state that the processes of one attempt share on their machine, as locked files.
//!
//! Without a worker or a writable directory, a script can only use checkpoints, and each of its processes acts
//! as if it were the attempt's only one.

use std::{
    fs::{File, TryLockError},
    io::{self, Write as _},
    os::unix::fs::FileExt as _,
    time::Duration,
};

use data_encoding::HEXLOWER;
use serde::{Deserialize, Serialize};
use serde_json::{Deserializer, value::RawValue};
use sha2::{Digest as _, Sha256};
use state::{OutcomeKind, StepName};
use tokio::time::sleep;
use wire::SavedError;

use super::calls::{Abort, CallName, WorkflowCalls};
use crate::worker::attempt_dir::{AttemptDir, Marker};

/// How often a process checks the files while it waits for another process.
pub const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The file on which each running step holds a shared lock.
const RUNNING: &str = "running";
/// The file with the [`WorkflowCalls`]. The rest of a longer, earlier version may follow them.
const CALLS: &str = "calls";

/// Something to save.
#[derive(Serialize, Deserialize)]
pub enum Entry {
    /// The value of a step.
    Step(StepName, Box<RawValue>),
    /// A checkpoint.
    Checkpoint(Box<RawValue>),
    /// The error of a workflow's step.
    Error(StepName, SavedError),
    /// The position of a wait that has ended, among the unsaved outcomes of a workflow.
    WaitEnd(StepName),
}

/// The attempt's files.
pub struct LocalState {
    /// Their directory.
    pub dir: Option<AttemptDir>,
    /// The number of steps that this process is inside of.
    pub depth: usize,
}

/// A file that stays locked until this is dropped.
pub struct LockedFile(Option<File>);

impl LocalState {
    fn open(&self, name: &str) -> Option<File> {
        self.dir.as_ref()?.open(name).ok()
    }

    fn exists(&self, name: &str) -> bool {
        self.dir.as_ref().is_some_and(|dir| dir.file(name).exists())
    }

    /// Whether a marker is set.
    pub fn has(&self, marker: Marker) -> bool {
        self.dir.as_ref().is_some_and(|dir| dir.has(marker))
    }

    /// Sets or clears a marker.
    pub fn set(&self, marker: Marker, is_set: bool) {
        if let Some(dir) = &self.dir {
            dir.set(marker, is_set);
        }
    }

    /// Whether the worker drains or stops.
    pub fn is_shutting_down(&self) -> bool {
        self.has(Marker::Draining) || self.has(Marker::Finishing)
    }

    /// `None` if another process has a lock.
    fn try_lock(&self, name: &str) -> Option<LockedFile> {
        let file = self.open(name);
        let is_taken =
            matches!(file.as_ref().map(File::try_lock), Some(Err(TryLockError::WouldBlock)));
        (!is_taken).then_some(LockedFile(file))
    }

    /// Reserves the name of a step or a wait; `None` if it is taken. The lock shows that the call's process is alive.
    pub fn reserve(&self, name: &CallName) -> Option<LockedFile> {
        let reserved = self.try_lock(&file_of(name)).filter(|file| file.read().is_empty())?;
        drop(reserved.0.as_ref().map(|file| file.set_len(1)));
        Some(reserved)
    }

    /// Whether this attempt has made the call.
    pub fn was_called(&self, name: &CallName) -> bool {
        self.exists(&file_of(name))
    }

    /// Keeps other steps from writing to the worker's pipe.
    pub fn lock_stdout(&self) -> LockedFile {
        LockedFile(self.open("stdout").filter(|file| file.lock().is_ok()))
    }

    /// Counts a step as running until the result is dropped. Blocks while another process releases the job.
    pub fn begin_step(&self) -> LockedFile {
        LockedFile(self.open(RUNNING).filter(|file| file.lock_shared().is_ok()))
    }

    /// Keeps steps from starting; `None` while steps run.
    pub fn exclude_steps(&self) -> Option<LockedFile> {
        self.try_lock(RUNNING)
    }

    /// The entries that the servers refused in a shortage, oldest first. Waits while another process saves.
    pub async fn unsaved(&self) -> (LockedFile, Vec<Entry>) {
        loop {
            if let Some(file) = self.try_lock("unsaved") {
                let entries = serde_json::from_str(&file.read()).unwrap_or_default();
                return (file, entries);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Whether a process has used [`Self::calls`].
    pub fn tracks_calls(&self) -> bool {
        self.exists(CALLS)
    }

    /// Reads or changes the calls of a workflow. First aborts the run if the process of a pending call is gone, because the
    /// script would take its exit code for a saved outcome.
    pub fn calls<T>(&self, edit: impl FnOnce(&mut WorkflowCalls) -> T) -> io::Result<T> {
        let dir = self.dir.as_ref().ok_or(io::ErrorKind::NotFound)?;
        // A file that is open for appending can't be overwritten.
        let open = || File::options().read(true).write(true).open(dir.file(CALLS));
        let file = open().or_else(|_| dir.open(CALLS).and_then(|_| open()))?;
        file.lock()?;
        let mut before = Vec::new();
        io::copy(&mut &file, &mut before)?;
        let stored = Deserializer::from_slice(&before).into_iter::<WorkflowCalls>().next();
        let mut calls = stored.transpose()?.unwrap_or_default();

        let gone = calls
            .pending
            .extract_if(.., |pending_call| self.try_lock(&file_of(&pending_call.name)).is_some());
        if let Some(call) = gone.last() {
            calls.abort(Abort::killed(format!("the process of `{}` was killed", call.name.1)));
        }
        let (result, after) = (edit(&mut calls), serde_json::to_vec(&calls)?);
        if !before.starts_with(&after) {
            file.write_all_at(&after, 0)?;
        }
        Ok(result)
    }
}

/// The file that the process of a call keeps locked.
fn file_of((kind, name): &CallName) -> String {
    let kind = if *kind == OutcomeKind::Step { "step" } else { "wait" };
    format!("{kind}-{}", HEXLOWER.encode(&Sha256::digest(name.as_str())))
}

impl LockedFile {
    fn read(&self) -> String {
        self.0.as_ref().and_then(|file| io::read_to_string(file).ok()).unwrap_or_default()
    }

    /// Replaces the unsaved entries.
    pub(super) fn store(&self, entries: &[Entry]) -> io::Result<()> {
        let mut file = self.0.as_ref().ok_or(io::ErrorKind::NotFound)?;
        file.set_len(0)?;
        file.write_all(&serde_json::to_vec(entries)?)
    }
}
