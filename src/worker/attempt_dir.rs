//! The temporary directory in which a worker and the `queue step` processes of one attempt share their state.
//!
//! Its first use creates it, so jobs without steps cost nothing.

use std::{
    env,
    fs::{self, DirBuilder, File},
    future::pending,
    io,
    os::unix::fs::DirBuilderExt as _,
    path::{self, PathBuf},
    process,
};

use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use state::Token;
use tokio::signal::unix::{SignalKind, signal};
use ulid::Ulid;

/// A fact about an attempt, stored as an empty file.
#[derive(Debug, Clone, Copy)]
pub enum Marker {
    /// The worker drains, so the next step or checkpoint should release the job.
    Draining,
    /// The worker drains, but the job must not start twice.
    Finishing,
    /// The script has released its job. The servers report that only at the next heartbeat.
    Released,
    /// The attempt has ended in another way.
    Ended,
    /// A call of a workflow waits for the worker to stop the script.
    StopRequested,
    /// The worker only waits for running steps, and then ends the attempt.
    ScriptOver,
    /// The script has saved a checkpoint, and so can't be a workflow.
    Checkpointed,
}

impl Marker {
    /// The script may run another release of `queue` than its worker, so these names must stay.
    const fn file_name(self) -> &'static str {
        match self {
            Self::Draining => "draining",
            Self::Finishing => "finishing",
            Self::Released => "released",
            Self::Ended => "ended",
            Self::StopRequested => "stop-requested",
            Self::ScriptOver => "script-over",
            Self::Checkpointed => "checkpointed",
        }
    }
}

/// Makes the worker look for markers. Processes ignore this signal by default, so a reused process id does no harm.
const WAKE_UP: Signal = Signal::URG;

/// The directory of one attempt. Its name ends with the worker's process id and the job's token.
#[derive(Debug)]
pub struct AttemptDir {
    path: PathBuf,
    /// Whether dropping this removes the directory.
    is_owner: bool,
}

impl AttemptDir {
    /// The variable with the directory's path.
    pub const VARIABLE: &str = "QUORATE_ATTEMPT_DIR";
    /// The variable that is set if waits must not release the job, because no worker would claim it again.
    pub const KEEP_JOB_VARIABLE: &str = "QUORATE_KEEP_JOB";
    /// The variable with the number of steps that a process is inside of.
    pub const IN_STEP_VARIABLE: &str = "QUORATE_IN_STEP";
    /// The variable that is set if the worker applies the rules of workflows.
    pub const WORKFLOW_VARIABLE: &str = "QUORATE_WORKFLOW";

    /// Chooses the directory for a new attempt. Dropping the result removes it.
    pub fn new(token: Token) -> Self {
        let path = env::temp_dir().join(format!(
            "quorate-attempt-{}-{}-{}",
            Ulid::generate(),
            process::id(),
            token.0
        ));
        Self { path: path::absolute(&path).unwrap_or(path), is_owner: true }
    }

    /// The directory that a worker has named; `None` if it belongs to another attempt.
    pub fn inherited(path: &str, token: Token) -> Option<Self> {
        path.ends_with(&format!("-{}", token.0))
            .then(|| Self { path: path.into(), is_owner: false })
    }

    /// The variables for the job's command. They replace those of a job that has started this worker.
    pub fn variables(&self, keeps_job: bool) -> [(&'static str, String); 4] {
        [
            (Self::VARIABLE, self.path.display().to_string()),
            (Self::KEEP_JOB_VARIABLE, if keeps_job { "1" } else { "" }.to_owned()),
            (Self::IN_STEP_VARIABLE, String::new()),
            (Self::WORKFLOW_VARIABLE, "1".to_owned()),
        ]
    }

    /// Opens a file to read and append. Creates the file and the directory if needed.
    pub fn open(&self, name: &str) -> io::Result<File> {
        let open = || File::options().read(true).append(true).create(true).open(self.file(name));
        open().or_else(|_| {
            DirBuilder::new().recursive(true).mode(0o700).create(&self.path)?;
            open()
        })
    }

    pub(super) fn file(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    /// The same directory, which dropping the result doesn't remove.
    #[must_use]
    pub fn shared(&self) -> Self {
        Self { path: self.path.clone(), is_owner: false }
    }

    pub(super) fn has(&self, marker: Marker) -> bool {
        self.file(marker.file_name()).exists()
    }

    /// After an error the command just runs on, like a command without steps.
    pub(super) fn set(&self, marker: Marker, is_set: bool) {
        if is_set {
            drop(self.open(marker.file_name()));
        } else {
            drop(fs::remove_file(self.file(marker.file_name())));
        }
    }

    fn worker(&self) -> Option<Pid> {
        Pid::from_raw(self.path.to_str()?.rsplit('-').nth(1)?.parse().ok()?)
    }

    /// Whether the worker still runs this attempt.
    pub fn has_worker(&self) -> bool {
        self.path.exists() && self.worker().is_some_and(|id| test_kill_process(id).is_ok())
    }

    /// Sets a marker that makes the worker stop the script, and returns whether that worked.
    pub fn announce(&self, marker: Marker) -> bool {
        self.open(marker.file_name()).is_ok()
            && self.worker().is_some_and(|id| kill_process(id, WAKE_UP).is_ok())
    }

    /// Waits until the script has announced one of these markers.
    pub async fn announced(&self, markers: &[Marker]) {
        let Ok(mut wake_ups) = signal(SignalKind::from_raw(WAKE_UP.as_raw())) else {
            return pending().await;
        };
        while !markers.iter().any(|marker| self.has(*marker)) {
            wake_ups.recv().await;
        }
    }
}

impl Drop for AttemptDir {
    fn drop(&mut self) {
        if self.is_owner {
            drop(fs::remove_dir_all(&self.path));
        }
    }
}
