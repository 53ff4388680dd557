//! The time between two attempts of a workflow's step.

use std::{
    io,
    time::{Duration, SystemTime},
};

use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    fs::{FileType, fstat},
    io::ioctl_fionread,
};
use tokio::time::{Instant, sleep};
use wire::SavedError;

use super::{
    job::CurrentJob,
    pipes::{self, PIPELINE_TIMEOUT},
};
use crate::{
    cli::base::{Exit, Failure},
    worker::{
        Marker,
        script::{CallName, LockedFile, PAUSE, POLL_INTERVAL, StdoutUse},
    },
};

/// The number of bytes left on stdin; `None` if more may come.
pub(super) fn unread_input() -> Option<u64> {
    let stdin = io::stdin();
    let kind = FileType::from_raw_mode(fstat(&stdin).ok()?.st_mode);
    let mut polled = [PollFd::new(&stdin, PollFlags::IN)];
    let is_complete = !matches!(kind, FileType::Fifo | FileType::Socket)
        || poll(&mut polled, Some(&Timespec::default())).is_ok()
            && polled[0].revents().contains(PollFlags::HUP);
    is_complete.then(|| ioctl_fionread(&stdin).unwrap_or(0))
}

/// A step that waits for its next attempt.
pub(super) struct Backoff<'a> {
    pub(super) call: &'a CallName,
    pub(super) error: &'a SavedError,
    /// Whether the failed command may have read from stdin. Only a new run of the script provides that input again.
    pub(super) needs_new_run: bool,
    pub(super) stdout: StdoutUse,
}

impl Backoff<'_> {
    /// Releases the job, or waits in this process while that would lose work. Returns `false` if the script has ended, which
    /// drops the retry.
    pub(super) async fn wait(
        &self,
        job: &CurrentJob<'_>,
        running: LockedFile,
    ) -> Result<bool, Failure> {
        let SavedError { kind, message, attempt, retry_in_ms, .. } = self.error;
        let local_delay = Duration::from_secs(2_u64.saturating_pow(attempt - 1).min(60));
        let delay = retry_in_ms.map_or(local_delay, Duration::from_millis);
        let (due, mut pause) = (Instant::now() + delay, POLL_INTERVAL);
        job.calls(|calls| calls.set_retry(self.call, Some(SystemTime::now() + delay)))?;
        // A release would lose the count of an attempt that isn't saved.
        let _running = retry_in_ms.is_none().then_some(running);
        loop {
            let (is_over, is_due) = (job.local.has(Marker::ScriptOver), due <= Instant::now());
            if is_over || is_due && !self.needs_new_run {
                return Ok(!is_over);
            }
            if self.needs_new_run && job.keeps_job {
                let error = format!(
                    "step `{}` can't be retried under `queue run`, because its stdin is gone; have its command read a file \
                     instead, and redirect its stdin from /dev/null. It failed with {message}",
                    self.call.1
                );
                return Err(Failure::new(Exit::FAILED, "stdin", error));
            }
            if is_due && (retry_in_ms.is_none() || !job.save(None).await?) {
                let error = format!(
                    "step `{}` can't be retried while the cluster is full, because its stdin is gone; have its command read \
                     a file instead. It failed with {message}",
                    self.call.1
                );
                return Err(Failure::new(Exit::UNAVAILABLE, "unsaved", error));
            }
            // A wait releases the job itself, until the earliest retry.
            let has_wait = || job.calls(|calls| calls.pending_wait().is_some());
            let no_steps = if has_wait()? { None } else { job.exclude_branches().await? };
            let (delay, is_piped) = job.calls(|workflow_calls| {
                (workflow_calls.next_retry_in(), workflow_calls.has_piped_step())
            })?;
            let is_stuck = self.stdout != StdoutUse::Log
                && !job.keeps_job
                && is_piped
                && due.elapsed() > PIPELINE_TIMEOUT
                && pipes::may_feed_step();
            if is_stuck || no_steps.is_some() && !has_wait()? {
                let reason = format!("step {} failed: {kind}: {message}", self.call.1);
                job.release_if_saved(reason, delay).await?;
            }
            drop(no_steps);
            sleep(pause).await;
            pause = PAUSE.min(pause * 2);
        }
    }
}
