//! The file whose age tells a liveness probe that a worker's main thread runs.

use std::{
    fs::File,
    future::pending,
    io,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use tokio::time::{Interval, MissedTickBehavior, interval};

use crate::cli::base::Failure;

const TOUCH_INTERVAL: Duration = Duration::from_secs(1);

/// The file of `--liveness-file`, if there is one.
pub(super) struct LivenessFile(Option<(PathBuf, Interval)>);

impl LivenessFile {
    /// Creates the file.
    pub(super) fn new(path: Option<PathBuf>) -> Result<Self, Failure> {
        let Some(path) = path else { return Ok(Self(None)) };
        touch(&path).map_err(|error| {
            Failure::usage(format!(
                "--liveness-file: can't write {}: {error}. Choose a path in an existing, writable folder",
                path.display()
            ))
        })?;
        let mut ticks = interval(TOUCH_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Ok(Self(Some((path, ticks))))
    }

    /// Touches the file when that is due. Call it from the task that claims jobs, so that it stops if that task blocks.
    pub(super) async fn touch_when_due(&mut self) {
        let Some((path, ticks)) = &mut self.0 else { return pending().await };
        ticks.tick().await;
        // The probe reports a failure.
        drop(touch(path));
    }
}

fn touch(path: &Path) -> io::Result<()> {
    File::options().create(true).append(true).open(path)?.set_modified(SystemTime::now())
}
