//! The job whose script has started this process, and the rules that all its calls share.

use std::{ops::Deref, time::Duration};

use serde_json::value::RawValue;
use tokio::time::sleep;

use super::{
    idle::until_script_is_idle,
    stop::{STOP_TIMEOUT, is_in_workflow, local_state, stopped},
};
use crate::{
    cli::{
        base::{Exit, Failure},
        input,
        output::report::{print_stderr, serde_name},
        session::Session,
    },
    client::ClientError,
    config::ProcessEnvironment,
    queue::{JobId, OutcomeKind, SAVED_VALUE_BYTES_MAX, Token},
    wire::{Code, FailRequest, ReleaseRequest},
    worker::{
        Marker,
        script::{CallName, CallOutcome, Entry, LockedFile, ScriptJob, WorkflowCalls},
    },
};

/// The job that the environment names.
pub(super) struct CurrentJob<'a>(ScriptJob<'a>);

impl<'a> Deref for CurrentJob<'a> {
    type Target = ScriptJob<'a>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

fn warn(text: &str) {
    print_stderr(&format!("warning: {text}\n"));
}

impl<'a> CurrentJob<'a> {
    pub(super) fn of(
        session: &'a Session,
        environment: &ProcessEnvironment,
    ) -> Result<Self, Failure> {
        let id = environment.variable("QUEUE_WORK_ID").and_then(|id| JobId::parse(id).ok());
        let token = environment.variable("QUEUE_TOKEN").and_then(|token| token.parse().ok());
        let (id, token) = id.zip(token.map(Token)).ok_or_else(|| {
            Failure::usage(
                "this command only works inside a job: start the script with `queue worker`, which sets QUEUE_WORK_ID and \
                 QUEUE_TOKEN",
            )
        })?;
        let (local, is_workflow) = (local_state(environment), is_in_workflow(environment));
        Ok(Self(ScriptJob { client: &session.client, id, token, local, is_workflow, warn }))
    }

    /// Stops an ordinary script that uses a feature of workflows.
    pub(super) async fn require_workflow(&self, feature: &str) -> Result<(), Failure> {
        if self.is_workflow {
            return Ok(());
        }
        let error = format!(
            "`{feature}` requires a workflow: start the script with `queue worker --workflow`"
        );
        if self.local.dir.is_some() {
            self.abort(error.clone(), None).await;
        }
        Err(Failure::usage(error))
    }

    /// Reads or changes the calls of a workflow, unless its script is being stopped.
    pub(super) fn calls<T>(
        &self,
        edit: impl FnOnce(&mut WorkflowCalls) -> T,
    ) -> Result<T, Failure> {
        if self.local.depth > 0 {
            return Err(Failure::usage(
                "a workflow can't have a step, a wait or a restart inside a step; call it from the script itself",
            ));
        }
        let edited = self.local.calls(|calls| (!calls.is_aborted()).then(|| edit(calls)));
        let edited = edited.map_err(|error| {
            Failure::new(Exit::FAILED, "files", format!("can't track the steps in TMPDIR: {error}"))
        })?;
        edited.ok_or_else(stopped)
    }

    /// Begins a step or a wait, and reserves its name. A workflow must keep the result until [`Self::end`].
    pub(super) fn begin(&self, call: &CallName, is_piped: bool) -> Result<LockedFile, Failure> {
        let name = &call.1;
        if !self.is_workflow {
            self.warn_of_ordinary_rules(call);
        }
        let reserved = self.reserve(call)?;
        if self.is_workflow {
            reserved.mark_used();
            self.calls(|calls| match calls.pending_wait() {
                Some(other) if call.0 == OutcomeKind::Wait => Err(Failure::usage(format!(
                    "a workflow can't wait at `{other}` and `{name}` at once; use `queue receive` with several topics, or one `queue gather` with all children"
                ))),
                _ => {
                    calls.begin(call.clone(), is_piped);
                    Ok(())
                }
            })??;
        }
        Ok(reserved)
    }

    /// Reserves the name of a step or a wait.
    pub(super) fn reserve(&self, call: &CallName) -> Result<LockedFile, Failure> {
        let (kind, name) = (serde_name(&call.0), &call.1);
        self.local.reserve(call).ok_or_else(|| {
            Failure::usage(format!("this attempt already has a {kind} named `{name}`; in a loop, add a counter to the name"))
        })
    }

    fn warn_of_ordinary_rules(&self, call: &CallName) {
        let name = &call.1;
        if self.local.has(Marker::Released) {
            print_stderr(&format!(
                "error: `{name}` can't start, because another branch has released the job; put all slow commands into steps, \
                 and see `queue worker --workflow`\n"
            ));
        }
        if self.local.has(Marker::StepFailed) && !self.local.was_called(call) {
            warn(&format!(
                "the script continues with `{name}` after a failed step. That step runs again whenever the job resumes, and may \
                 then succeed; `queue worker --workflow` saves its error"
            ));
        }
        self.local.set(Marker::StepFailed, false);
        self.local.set(Marker::AfterStep, false);
    }

    /// Ends a call of a workflow. Fails if the script must not get its outcome.
    pub(super) fn end(&self, call: &CallName, outcome: CallOutcome) -> Result<(), Failure> {
        let continues =
            self.calls(|calls| calls.end(call, outcome, self.local.has(Marker::ScriptOver)))?;
        continues.then_some(()).ok_or_else(stopped)
    }

    /// Like [`ScriptJob::flush`], but fails the job if it exceeds a limit, because each further attempt would get no further.
    pub(super) async fn save(&self, new: Option<Entry>) -> Result<Option<Box<RawValue>>, Failure> {
        let why = match &new {
            Some(Entry::Step(name, value))
                if self.is_workflow && value.get().len() > SAVED_VALUE_BYTES_MAX =>
            {
                format!(
                    "the output of step `{name}` exceeds {SAVED_VALUE_BYTES_MAX} bytes as JSON; write it to a file, or pass \
                 --no-result. A retry repeats the step"
                )
            }
            Some(Entry::Step(_, value) | Entry::Checkpoint(value))
                if value.get().len() > SAVED_VALUE_BYTES_MAX =>
            {
                format!(
                    "a step's output or a checkpoint can have at most {SAVED_VALUE_BYTES_MAX} bytes as JSON"
                )
            }
            _ => match self.flush(new).await {
                Err(ClientError::Api(error)) if error.code == Code::PayloadTooLarge => error.error,
                stored => return Ok(stored?),
            },
        };
        let error = format!("it can't save its work: {why}");
        let message = format!("job {} has failed, because {error}", self.id);
        self.abort(error, Some(false)).await;
        Err(Failure::new(Exit::FAILED, "payload_too_large", message))
    }

    /// Fails the attempt of an ordinary script, unless it has ended. Under a worker, then blocks until the script is stopped.
    /// A workflow needs none of this, because every failure of a call stops it.
    pub(super) async fn abort(&self, error: String, retry: Option<bool>) {
        if self.is_workflow {
            return;
        }
        let request =
            FailRequest { retry, ..FailRequest::new(self.id.clone(), self.token, Some(error)) };
        // If this fails too, the lease runs out.
        drop(self.retrying(|| self.client.fail(&request)).await);
        if let Some(dir) = &self.local.dir {
            dir.announce(Marker::Ended);
            sleep(STOP_TIMEOUT).await;
        }
    }

    /// Keeps steps from starting, so that the job can be released. `None` if a branch of the script still has work.
    pub(super) async fn exclude_branches(&self) -> Option<LockedFile> {
        drop(self.local.exclude_steps()?);
        if self.local.dir.is_some() {
            until_script_is_idle().await;
        }
        self.local.exclude_steps().filter(|_| !self.local.has(Marker::ScriptOver))
    }

    /// Releases the job if its worker drains and no work would be lost. It doesn't wait for running steps, because they may read
    /// this process's output.
    pub(super) async fn release_if_draining(&self) -> Result<(), Failure> {
        if self.local.has(Marker::Draining)
            && !self.local.has(Marker::ScriptOver)
            && let Some(_no_steps) = self.local.exclude_steps()
        {
            self.release_if_saved("the worker is draining".to_owned(), None).await?;
        }
        Ok(())
    }

    /// Releases the job and blocks. Returns `Ok` only if something is unsaved.
    pub(super) async fn release_if_saved(
        &self,
        reason: String,
        delay: Option<Duration>,
    ) -> Result<(), Failure> {
        if self.save(None).await?.is_none() {
            return Ok(());
        }
        let request = ReleaseRequest {
            reason: Some(reason),
            delay_ms: delay.map(|delay| input::milliseconds(delay) + 1),
            ..ReleaseRequest::new(self.id.clone(), self.token)
        };
        self.retrying(|| self.client.release(&request)).await?;
        Err(self.until_stopped().await)
    }

    /// Blocks after a release, so that a script that ignores exit codes doesn't run on.
    pub(super) async fn until_stopped(&self) -> Failure {
        if let Some(dir) = &self.local.dir {
            dir.announce(Marker::Released);
        }
        sleep(STOP_TIMEOUT).await;
        let message =
            format!("job {} was released and resumes later; this script must exit now", self.id);
        Failure::new(Exit::RELEASED, "released", message)
    }
}
