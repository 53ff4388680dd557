//! Tells a worker about the saves and waits of its function, which may use any client for them.

use std::sync::atomic::Ordering::Relaxed;

use super::Claimed;
use crate::{
    ClientError,
    wire::queue::{JobId, Token},
};

tokio::task_local! {
    /// The job whose function this task runs.
    pub(crate) static CURRENT_JOB: Claimed;
}

/// A stage or an outcome of a save or a wait. A restart counts as a wait.
#[derive(Clone, Copy)]
pub(crate) enum ResumeEvent<'a> {
    Saved,
    /// From now on, a heartbeat may report the release before the wait's response does.
    WaitSent,
    /// The wait has returned, and the worker still holds the job.
    WaitOver,
    /// The wait has released the job.
    Released,
    Failed(&'a ClientError),
}

/// Notes that this task has read what a job has saved, if it runs the function of that job.
pub(crate) fn record_read(work_id: &JobId) {
    _ = CURRENT_JOB
        .try_with(|job| job.claimed.has_made_calls.fetch_or(job.work_id == *work_id, Relaxed));
}

/// Notes an event, if this task runs the function of the job with this token.
pub(crate) fn note(token: Token, event: ResumeEvent<'_>) {
    let Some(job) = CURRENT_JOB.try_with(Claimed::clone).ok().filter(|job| job.token == token)
    else {
        return;
    };
    let state = &job.claimed;
    state.has_made_calls.store(true, Relaxed);
    match event {
        ResumeEvent::Saved => state.has_saved.store(true, Relaxed),
        ResumeEvent::WaitSent => state.is_in_wait.store(true, Relaxed),
        // The lease stays in the heartbeats, so that a function that runs on is dropped.
        ResumeEvent::Released => state.is_settled.store(true, Relaxed),
        ResumeEvent::Failed(ClientError::Api(error))
            if error.details.contains_key("job_failed") =>
        {
            state.is_settled.store(true, Relaxed);
            tracing::error!(job = %job.work_id, work_type = %job.work_type, attempt = job.attempt, error = error.error, "job failed permanently");
        }
        ResumeEvent::WaitOver | ResumeEvent::Failed(_) => state.is_in_wait.store(false, Relaxed),
    }
}
