//! The job whose script has started this process, and the rules that all its calls share.

use std::{ops::Deref, time::Duration};

use quorate_client::ClientError;
use state::{JobId, OutcomeKind, SAVED_VALUE_BYTES_MAX, Token};
use tokio::time::sleep;
use wire::{Code, FailRequest, ReleaseRequest, SavedResponse};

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
    config::ProcessEnvironment,
    worker::{
        AttemptDir, Marker,
        script::{
            CallName, CallOutcome, Entry, LockedFile, POSTPONE_DELAY, SHORTAGE_REASON, ScriptJob,
            WorkflowCalls,
        },
    },
};

/// The job that the environment names.
pub(super) struct CurrentJob<'a> {
    job: ScriptJob<'a>,
    /// Whether `queue worker` or `queue run` stops the script if a call fails.
    has_worker: bool,
    /// Whether the job must not be released, because no worker would claim it again.
    pub(super) keeps_job: bool,
}

impl<'a> Deref for CurrentJob<'a> {
    type Target = ScriptJob<'a>;

    fn deref(&self) -> &Self::Target {
        &self.job
    }
}

pub(super) fn warn(text: &str) {
    print_stderr(&format!("warning: {text}\n"));
}

/// The failure of a script that uses both ways to resume. A replay would skip the steps before the checkpoint.
pub(super) fn mixed_with_checkpoint() -> Failure {
    Failure::usage(
        "a script can't use both `queue checkpoint --set` and steps or waits; save its state with \
         `queue continue-as-new --state JSON`",
    )
}

impl<'a> CurrentJob<'a> {
    pub(super) fn new(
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
        let local = local_state(environment);
        Ok(Self {
            job: ScriptJob { client: &session.client, id, token, local, warn },
            has_worker: is_in_workflow(environment),
            keeps_job: environment.variable(AttemptDir::KEEP_JOB_VARIABLE).is_some(),
        })
    }

    /// The same for a call that needs a worker. Without one the job fails, because nothing keeps the script from taking the
    /// exit code for a saved outcome.
    pub(super) async fn for_workflow_call(
        session: &'a Session,
        environment: &ProcessEnvironment,
    ) -> Result<Self, Failure> {
        let job = Self::new(session, environment)?;
        if !job.has_worker {
            let error = format!(
                "steps and waits require a workflow: start the script with `queue worker` or `queue run` of this release, \
                 and keep their {} in its environment",
                AttemptDir::VARIABLE
            );
            return Err(job.misused(Failure::usage(error)).await);
        }

        // Another machine may be able to run the job.
        if let Err(failure) = job.calls(|_| ()) {
            if !job.local.tracks_calls() && !job.keeps_job {
                job.release_if_saved(failure.message().to_owned(), Some(POSTPONE_DELAY)).await?;
            }
            return Err(failure);
        }
        Ok(job)
    }

    /// Fails the job for this failure, unless a worker will do that.
    pub(super) async fn misused(&self, failure: Failure) -> Failure {
        if self.has_worker {
            return failure;
        }
        let error = Some(failure.message().to_owned());
        let request = FailRequest {
            retry: Some(false),
            ..FailRequest::new(self.id.clone(), self.token, error)
        };
        // If this fails too, the lease runs out.
        drop(self.retrying(|| self.client.fail(&request)).await);
        // A worker that doesn't apply the rules of workflows still stops the script.
        if self.local.dir.as_ref().is_some_and(|dir| dir.announce(Marker::Ended)) {
            sleep(STOP_TIMEOUT).await;
        }
        failure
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
            Failure::new(Exit::FAILED, "files", format!("steps require a writable TMPDIR: {error}"))
        })?;
        edited.ok_or_else(stopped)
    }

    /// Fails if the script has saved a checkpoint.
    pub(super) fn check_no_checkpoint(&self) -> Result<(), Failure> {
        if self.local.has(Marker::Checkpointed) { Err(mixed_with_checkpoint()) } else { Ok(()) }
    }

    /// Begins a step or a wait, and reserves its name. The caller must keep the result until [`Self::end`].
    pub(super) fn begin(&self, call: &CallName, is_piped: bool) -> Result<LockedFile, Failure> {
        let (name, reserved) = (&call.1, self.reserve(call)?);
        self.calls(|calls| match calls.pending_wait() {
            Some(other) if call.0 == OutcomeKind::Wait => Err(Failure::usage(format!(
                "a workflow can't wait at `{other}` and `{name}` at once; use `queue receive` with several topics, or one `queue gather` with all children"
            ))),
            _ => {
                self.check_no_checkpoint()?;
                calls.begin(call.clone(), is_piped);
                Ok(())
            }
        })??;
        Ok(reserved)
    }

    /// Reserves the name of a step or a wait.
    pub(super) fn reserve(&self, call: &CallName) -> Result<LockedFile, Failure> {
        let (kind, name) = (serde_name(&call.0), &call.1);
        self.local.reserve(call).ok_or_else(|| {
            Failure::usage(format!("this attempt already has a {kind} named `{name}`; in a loop, add a counter to the name"))
        })
    }

    /// Whether another branch or the worker has ended the attempt.
    pub(super) fn is_over(&self) -> bool {
        self.local.has(Marker::Released) || self.local.has(Marker::Ended)
    }

    /// Releases the job at the run's first call, if the servers postpone new workflows. Until a job has saved something,
    /// its worker doesn't know that the script is one.
    pub(super) async fn release_if_postponed(&self, saved: &SavedResponse) -> Result<(), Failure> {
        if let Some(delay_ms) = saved.postpone_ms
            && !self.keeps_job
            && let Some(_no_steps) = self.local.exclude_steps()
            && self.calls(|calls| calls.path.called.len() == 1)?
        {
            let delay = Duration::from_millis(delay_ms);
            self.release_if_saved(SHORTAGE_REASON.to_owned(), Some(delay)).await?;
        }
        Ok(())
    }

    /// Ends a call of a workflow. Fails if the script must not get its outcome.
    pub(super) fn end(&self, call: &CallName, outcome: CallOutcome) -> Result<(), Failure> {
        let continues =
            self.calls(|calls| calls.end(call, outcome, self.local.has(Marker::ScriptOver)))?;
        continues.then_some(()).ok_or_else(stopped)
    }

    /// Like [`ScriptJob::flush`], but fails the job if it exceeds a limit, because each further attempt would get no further.
    pub(super) async fn save(&self, new: Option<Entry>) -> Result<bool, Failure> {
        let why = match &new {
            Some(Entry::Step(name, value)) if value.get().len() > SAVED_VALUE_BYTES_MAX => {
                format!(
                    "the output of step `{name}` exceeds {SAVED_VALUE_BYTES_MAX} bytes as JSON; write it to a file, or pass \
                 --no-result. A retry repeats the step"
                )
            }
            Some(Entry::Checkpoint(value)) if value.get().len() > SAVED_VALUE_BYTES_MAX => {
                format!("a checkpoint can have at most {SAVED_VALUE_BYTES_MAX} bytes as JSON")
            }
            _ => match self.flush(new).await {
                Err(ClientError::Api(error)) if error.code == Code::PayloadTooLarge => error.error,
                is_saved => return Ok(is_saved?),
            },
        };
        let message = format!("job {} has failed, because it can't save its work: {why}", self.id);
        Err(self.misused(Failure::new(Exit::FAILED, "payload_too_large", message)).await)
    }

    /// Keeps steps from starting, so that the job can be released. `None` if a branch of the script still has work.
    pub(super) async fn exclude_branches(&self) -> Result<Option<LockedFile>, Failure> {
        if self.keeps_job || self.local.exclude_steps().is_none() {
            return Ok(None);
        }
        until_script_is_idle().await;
        let no_steps = self.local.exclude_steps().filter(|_| !self.local.has(Marker::ScriptOver));
        let has_held_call = self.calls(|calls| calls.has_held_call())?;
        Ok(no_steps.filter(|_| !has_held_call))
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
        if !self.save(None).await? {
            return Ok(());
        }
        let request = ReleaseRequest {
            reason: Some(reason),
            delay_ms: delay.map(|delay| input::milliseconds(delay) + 1),
            ..ReleaseRequest::new(self.id.clone(), self.token)
        };
        self.retrying(|| self.client.release(&request)).await?;
        Err(self.until_stopped(Marker::Released).await)
    }

    /// Tells the worker how the attempt has ended, and blocks, so that a script that ignores exit codes doesn't run on.
    pub(super) async fn until_stopped(&self, marker: Marker) -> Failure {
        if self.local.dir.as_ref().is_some_and(|dir| dir.announce(marker)) {
            sleep(STOP_TIMEOUT).await;
        }
        let message =
            format!("job {} was released and resumes later; this script must exit now", self.id);
        Failure::new(Exit::RELEASED, "released", message)
    }
}
