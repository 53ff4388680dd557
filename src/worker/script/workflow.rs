//! The worker's part of a workflow: prepares the run, lets running steps finish, and decides how the attempt ends.

use std::{io, mem, process::ExitStatus, time::Duration};

use tokio::time::{Instant, sleep};

use super::{
    calls::{Abort, AbortKind, CallName, Reliance, WorkflowCalls},
    job::ScriptJob,
    local::POLL_INTERVAL,
};
use crate::{
    wire::SavedResponse,
    worker::{
        attempt_dir::Marker,
        child::{Child, was_killed},
        settlement::{ScriptFailure, Settlement},
    },
};

/// How long a job is held back if this worker can't run it as a workflow.
const UNSUPPORTED_DELAY: Duration = Duration::from_secs(30);
/// How long a background process may take to begin its step after the script has ended.
const LATE_CALL_TIMEOUT: Duration = Duration::from_secs(1);
/// How long running steps may take to finish after a crash, or after the failure of an ordinary script.
pub(in crate::worker) const RUNNING_STEPS_TIMEOUT: Duration = Duration::from_secs(10);

/// One run of a workflow's script.
#[derive(Clone, Copy)]
pub(in crate::worker) struct WorkflowRun<'a>(pub(in crate::worker) &'a ScriptJob<'a>);

impl WorkflowRun<'_> {
    /// Prepares the run. Returns the number of the job's restarts, or else its release.
    pub(in crate::worker) async fn begin(self) -> Result<u64, Settlement> {
        let why = match (self.0.local.create_calls(), self.0.counters().await) {
            (Ok(()), Ok(SavedResponse { postpone_ms: Some(ms), .. })) => {
                let why = "the cluster is short of space, and earlier jobs of this type wait for their children";
                let (delay, why) = (Duration::from_millis(ms), why.to_owned());
                return Err(Settlement::Release { delay, why, is_unstarted: true });
            }
            (Ok(()), Ok(saved)) => return Ok(saved.restarts.unwrap_or(0)),
            (Err(error), _) => format!("--workflow requires a writable TMPDIR: {error}"),
            (_, Err(error)) => format!("can't read the job's saved steps: {error}"),
        };
        Err(Settlement::Postpone { delay: UNSUPPORTED_DELAY, pause_share: None, why })
    }

    /// Waits until the script has ended and its steps are saved. Returns no status if a call has asked to stop the script.
    pub(in crate::worker) async fn ended(
        self,
        child: &mut Child,
        requested: impl Future<Output = ()>,
    ) -> io::Result<(Option<ExitStatus>, WorkflowCalls)> {
        let local = &self.0.local;
        let status = tokio::select! {
            biased;
            () = requested => None,
            status = child.ended() => Some(status?),
        };
        local.calls(|calls| {
            // Unlike an exit, a crash must not make the last errors of pending retries final.
            if let Some(status) = status.filter(|it| was_killed(*it) && !calls.has_error(it.code()))
            {
                calls.abort(Abort::killed(format!("the command ended with {status}")));
            }
        })?;
        local.set(Marker::ScriptOver, true);
        let ended_at = Instant::now();
        while status.is_some() && child.has_processes() && ended_at.elapsed() < LATE_CALL_TIMEOUT {
            sleep(POLL_INTERVAL).await;
        }
        let take_if_done = |calls: &mut WorkflowCalls| {
            let gives_up = |it: &Abort| it.is_in_step || ended_at.elapsed() > RUNNING_STEPS_TIMEOUT;
            (calls.pending.is_empty() || calls.abort.as_ref().is_some_and(gives_up)).then(|| {
                let taken = mem::take(calls);
                calls.abort(Abort::killed("the script has ended".to_owned()));
                taken
            })
        };
        loop {
            if let Some(calls) = local.calls(take_if_done)? {
                return Ok((status, calls));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// The warning for a run that completes or restarts without having called all saved steps.
    pub(in crate::worker) async fn uncalled_warning(self) -> Option<String> {
        let saved = self.0.saved(None).await.ok()?;
        saved.uncalled_warning(|kind, name| self.0.local.was_called(&(kind, name.clone())))
    }

    /// Tries to save what a shortage has left unsaved, because a release or a failure would otherwise end the job.
    pub(in crate::worker) async fn flush(self) -> bool {
        matches!(self.0.flush(None).await, Ok(Some(_)))
    }

    /// Adapts `plain`, which is how an ordinary script with this exit code would be settled.
    pub(in crate::worker) async fn settlement(
        self,
        code: Option<i32>,
        mut calls: WorkflowCalls,
        plain: Settlement,
    ) -> Settlement {
        let release = |why| Settlement::Postpone { delay: Duration::ZERO, pause_share: None, why };
        let failure =
            |error, is_final| ScriptFailure { error, is_final, ..ScriptFailure::default() };
        let mut failure = match (calls.abort.take(), calls.restart.take(), &calls.unawaited) {
            (Some(Abort { error, kind, .. }), ..) => {
                let is_interrupted = kind == AbortKind::Killed;
                if self.flush().await && is_interrupted && self.0.local.is_shutting_down() {
                    return release(format!("the worker is stopping, and {error}"));
                }
                // The script didn't get to show which errors it handles, so a retry forgets none.
                let failure = failure(error, kind == AbortKind::Misuse);
                return Settlement::FailScript(ScriptFailure { is_interrupted, ..failure });
            }
            (None, Some((state,)), _) => return Settlement::Restart(state),
            _ if code != Some(0) => {
                failure(plain.detail().unwrap_or_default(), calls.is_uncaught(code))
            }
            (.., Some(name)) => failure(
                format!("the script ended before `{name}` did; `wait` for its background jobs"),
                true,
            ),
            _ if calls.has_false_result && self.flush().await => {
                return release(
                    "it replays, to keep a failed step's output out of its result".to_owned(),
                );
            }
            _ => return plain,
        };
        self.flush().await;
        if !calls.failed.is_empty()
            && let Ok(saved) = self.0.saved(None).await
            && !saved.read_only
        {
            let limit = |is_raised| if is_raised { Reliance::Overtaken } else { Reliance::None };
            let (forgotten, kept): (Vec<_>, _) = calls.failed.into_iter().partition(|step| {
                step.reliance <= limit(step.has_code(code))
                    && !self.was_passed(&step.name, &saved, &calls.piped)
            });
            if !forgotten.iter().any(|step| step.has_code(code))
                && let Some(step) = kept.iter().rfind(|step| step.has_code(code))
            {
                failure.error = format!(
                    "{}\na retry replays this error; `queue retry {} --only {}` runs that step again, so \
                     don't use it after a refund or another compensation",
                    failure.error, self.0.id, step.name.1
                );
            }
            failure.forget = forgotten.into_iter().map(|step| step.name.1).collect();
        }
        Settlement::FailScript(failure)
    }

    /// Whether an earlier run made a call after this step's error that this run didn't reach, or a step in a pipeline
    /// may have succeeded on its empty output.
    fn was_passed(self, step: &CallName, saved: &SavedResponse, piped: &[CallName]) -> bool {
        let later = saved.order.iter().flatten().skip_while(|it| *it != step).cloned();
        later.chain(saved.open_calls()).any(|name| {
            !self.0.local.was_called(&name)
                || piped.contains(&name) && saved.steps.contains_key(&name.1)
        })
    }
}
