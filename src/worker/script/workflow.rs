//! The worker's part of a workflow: prepares the run, lets running steps finish, and decides how the attempt ends.

use std::{io, mem, process::ExitStatus, time::Duration};

use quorate_client::ClientError;
use state::OutcomeKind;
use tokio::time::{Instant, sleep};
use wire::{GrantedWork, ProceedStatus, SavedResponse};

use super::{
    calls::{Abort, AbortKind, CallName, Reliance, WorkflowCalls},
    job::{PAUSE, ScriptJob},
    local::POLL_INTERVAL,
    proceed::{NextCall, RunPath},
};
use crate::worker::{
    attempt_dir::Marker,
    child::{Child, was_killed},
    settlement::{ScriptFailure, Settlement},
};

/// How long a job is held back if this worker can't run it as a workflow.
pub const POSTPONE_DELAY: Duration = Duration::from_secs(30);
/// Why a job is released when the servers postpone new workflows.
pub const SHORTAGE_REASON: &str =
    "the cluster is short of space, and earlier jobs of this type wait for their children";
/// How long a background process may take to begin its step after the script has ended.
const LATE_CALL_TIMEOUT: Duration = Duration::from_secs(1);
/// How long running steps may take to finish after a crash.
const RUNNING_STEPS_TIMEOUT: Duration = Duration::from_secs(10);

/// What a job had saved when a run began.
#[derive(Clone, Copy, Default)]
pub(in crate::worker) struct History {
    pub(in crate::worker) restarts: u64,
    /// Whether an earlier run has begun a step or a wait, which this run could miss.
    has_calls: bool,
}

/// How a script has ended.
pub struct ScriptEnd {
    /// `None` if a call has asked to stop the script.
    pub status: Option<ExitStatus>,
    /// Its calls.
    pub calls: WorkflowCalls,
}

impl ScriptEnd {
    /// Whether the script has made a call, or has tried to. Otherwise it is settled like any command.
    pub fn is_workflow(&self) -> bool {
        let Self { status, calls } = self;
        status.is_none()
            || !calls.path.called.is_empty()
            || calls.restart.is_some()
            || calls.abort.as_ref().is_some_and(|abort| abort.kind != AbortKind::Killed)
    }

    /// Whether the script wants to complete or restart its job.
    fn has_succeeded(&self) -> bool {
        let Self { status, calls } = self;
        let is_complete =
            status.is_some_and(|status| status.success()) && calls.unawaited_error().is_none();
        !calls.is_aborted() && (is_complete || calls.restart.is_some())
    }
}

/// One run of a script.
#[derive(Clone, Copy)]
pub struct WorkflowRun<'a>(pub &'a ScriptJob<'a>);

impl WorkflowRun<'_> {
    /// Prepares the run, or else returns the job's release. A job that has saved nothing needs no request.
    pub(in crate::worker) async fn begin(self, work: &GrantedWork) -> Result<History, Settlement> {
        if !work.has_saved {
            return Ok(History::default());
        }
        let saved = self.0.saved(None).await;
        let saved = saved.map_err(|error| postponed("can't read the job's saved steps", &error))?;
        if let Some(delay_ms) = saved.postpone_ms {
            let delay = Duration::from_millis(delay_ms);
            let why = SHORTAGE_REASON.to_owned();
            return Err(Settlement::Release { delay, why, is_unstarted: true });
        }

        let has_calls = !saved.steps.is_empty()
            || !saved.waits.is_empty()
            || !saved.started.is_empty()
            || saved.errors.is_some_and(|errors| !errors.is_empty());
        Ok(History { restarts: saved.restarts.unwrap_or(0), has_calls })
    }

    /// Waits until the script has ended and its steps are saved, or until `requested` asks to stop it.
    pub async fn ended(
        self,
        child: &mut Child,
        requested: impl Future<Output = ()>,
    ) -> io::Result<ScriptEnd> {
        let local = &self.0.local;
        let status = tokio::select! {
            biased;
            () = requested => None,
            status = child.ended() => Some(status?),
        };
        if !child.has_processes() && !local.tracks_calls() {
            return Ok(ScriptEnd { status, calls: WorkflowCalls::default() });
        }

        self.calls(|calls| {
            // Unlike an exit, a crash must not make the last errors of pending retries final.
            if let Some(status) =
                status.filter(|status| was_killed(*status) && !calls.has_error(status.code()))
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
            let gives_up =
                |abort: &Abort| abort.is_in_step || ended_at.elapsed() > RUNNING_STEPS_TIMEOUT;
            (calls.pending.is_empty() || calls.abort.as_ref().is_some_and(gives_up)).then(|| {
                let taken = mem::take(calls);
                calls.abort(Abort::killed("the script has ended".to_owned()));
                taken
            })
        };
        loop {
            if let Some(calls) = self.calls(take_if_done)? {
                return Ok(ScriptEnd { status, calls });
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Reads or changes the calls. A script without any must also work if their file can't be created.
    fn calls<T>(self, edit: impl Fn(&mut WorkflowCalls) -> T) -> io::Result<T> {
        match self.0.local.calls(&edit) {
            Err(_) if !self.0.local.tracks_calls() => Ok(edit(&mut WorkflowCalls::default())),
            edited => edited,
        }
    }

    /// Has the servers check that a successful run has missed no earlier call. Returns their reason if they have ended the
    /// attempt instead, and the job's release if they can't be asked.
    pub(in crate::worker) async fn check_path(
        self,
        history: History,
        end: &ScriptEnd,
    ) -> Result<Option<String>, Settlement> {
        if !history.has_calls || !end.has_succeeded() || end.calls.path.is_caught_up {
            return Ok(None);
        }
        let reason = self.request_end(&end.calls.path).await;
        reason.map_err(|error| postponed("can't check the job's path", &error))
    }

    async fn request_end(self, path: &RunPath) -> Result<Option<String>, ClientError> {
        loop {
            // A stop would lose the unsaved outcomes.
            let keep_lease = !self.0.flush(None).await?;
            let response = self.0.request_proceed(NextCall::End, path, keep_lease).await?;
            match response.status {
                ProceedStatus::Allowed => return Ok(None),
                ProceedStatus::Stopped => return Ok(Some(response.reason.unwrap_or_default())),
                ProceedStatus::Held => sleep(PAUSE).await,
            }
        }
    }

    /// Tries to save what a shortage has left unsaved, because a release or a failure would otherwise end the job.
    pub async fn flush(self) -> bool {
        matches!(self.0.flush(None).await, Ok(true))
    }

    /// Adapts `plain`, which is how a script without steps and with this exit code would be settled.
    pub(in crate::worker) async fn settlement(
        self,
        code: Option<i32>,
        mut calls: WorkflowCalls,
        plain: Settlement,
    ) -> Settlement {
        let release = |why| Settlement::Postpone { delay: Duration::ZERO, pause_share: None, why };
        let failure =
            |error, is_final| ScriptFailure { error, is_final, ..ScriptFailure::default() };
        let mut failure = match (calls.abort.take(), calls.restart.take(), calls.unawaited_error())
        {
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
            (.., Some(error)) => failure(error, true),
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
            let forgotten = calls.failed.into_iter().filter(|step| {
                step.reliance <= limit(step.has_code(code))
                    && !self.was_passed(&step.name, &saved, &calls.piped)
            });
            failure.forget = forgotten.map(|step| step.name.1).collect();
        }
        Settlement::FailScript(failure)
    }

    /// Whether an earlier run made a call after this step's error that this run didn't reach, or a step in a pipeline
    /// may have succeeded on its empty output.
    fn was_passed(self, step: &CallName, saved: &SavedResponse, piped: &[CallName]) -> bool {
        let later = saved.order.iter().flatten().skip_while(|entry| *entry != step).cloned();
        let started = saved.started.iter().map(|name| (OutcomeKind::Step, name.clone()));
        later.chain(saved.open_calls()).chain(started).any(|name| {
            !self.0.local.was_called(&name)
                || piped.contains(&name) && saved.steps.contains_key(&name.1)
        })
    }
}

fn postponed(problem: &str, error: &ClientError) -> Settlement {
    let why = format!("{problem}: {error}");
    Settlement::Postpone { delay: POSTPONE_DELAY, pause_share: None, why }
}
