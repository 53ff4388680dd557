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

use rustix::process::{Pid, Signal, kill_process};
use tokio::signal::unix::{SignalKind, signal};
use ulid::Ulid;

use crate::queue::Token;

/// The file that exists while the worker drains.
const DRAINING: &str = "draining";
/// The file that exists after the script has released its job. The servers report that only at the next heartbeat.
const RELEASED: &str = "released";
/// The same after the attempt has ended in another way.
const ENDED: &str = "ended";
/// Makes the worker look for these files. Processes ignore this signal by default, so a reused process id does no harm.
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
    pub fn variables(&self, keeps_job: bool) -> [(&'static str, String); 3] {
        [
            (Self::VARIABLE, self.path.display().to_string()),
            (Self::KEEP_JOB_VARIABLE, if keeps_job { "1" } else { "" }.to_owned()),
            (Self::IN_STEP_VARIABLE, String::new()),
        ]
    }

    /// Opens a file to read and append. Creates the file and the directory if needed.
    pub fn open(&self, name: &str) -> io::Result<File> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.path)?;
        File::options().read(true).append(true).create(true).open(self.path.join(name))
    }

    /// Whether the next step or checkpoint should release the job.
    pub fn is_draining(&self) -> bool {
        self.path.join(DRAINING).exists()
    }

    /// Asks the worker to stop the script. After an error, it does so at its next heartbeat.
    pub fn announce_end(&self, is_released: bool) {
        drop(self.open(if is_released { RELEASED } else { ENDED }));
        let worker = self.path.to_str().and_then(|path| path.rsplit('-').nth(1)?.parse().ok());
        if let Some(worker) = worker.and_then(Pid::from_raw) {
            _ = kill_process(worker, WAKE_UP);
        }
    }

    pub(super) fn is_released(&self) -> bool {
        self.path.join(RELEASED).exists()
    }

    /// Waits until the script has ended its attempt.
    pub(super) async fn ended(&self) {
        let Ok(mut wake_ups) = signal(SignalKind::from_raw(WAKE_UP.as_raw())) else {
            return pending().await;
        };
        while !self.is_released() && !self.path.join(ENDED).exists() {
            wake_ups.recv().await;
        }
    }

    /// After an error the command just runs on, like a command without steps.
    pub(super) fn set_draining(&self, is_draining: bool) {
        if is_draining {
            drop(self.open(DRAINING));
        } else {
            drop(fs::remove_file(self.path.join(DRAINING)));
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
