//! The job whose script has started this process, and the calls under its token.

use std::time::Duration;

use serde_json::{Value, value::RawValue};
use tokio::time::{Instant, sleep};

use super::local::{Entry, LocalState};
use crate::{
    cli::{
        base::{Exit, Failure},
        input,
        output::report::print_stderr,
        session::Session,
    },
    client::{Answer, Client, ClientError},
    config::ProcessEnvironment,
    queue::{JobId, SAVED_VALUE_BYTES_MAX, StepName, Token},
    wire::{
        Code, FailRequest, ReleaseRequest, SaveRequest, SaveTarget, SavedQuery, SavedResponse,
        WaitRequest, WaitResponse,
    },
    worker::AttemptDir,
};

/// How long a process blocks after its job was released, so that the worker can stop the script.
pub(super) const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a call is retried. The worker stops the script when the lease ends, so this is for scripts whose worker was killed.
const RETRY_TIMEOUT: Duration = Duration::from_mins(10);
/// The pause before a call is repeated.
pub(super) const PAUSE: Duration = Duration::from_millis(500);

/// The job that the environment names.
pub(super) struct CurrentJob<'a> {
    client: &'a Client,
    pub(super) id: JobId,
    token: Token,
    pub(super) local: LocalState,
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
                "this command only works inside a job: start the script with `queue worker` or `queue run`, which set \
                 QUEUE_WORK_ID and QUEUE_TOKEN",
            )
        })?;
        let local = LocalState {
            dir: environment
                .variable(AttemptDir::VARIABLE)
                .and_then(|path| AttemptDir::inherited(path, token)),
            depth: environment
                .variable(AttemptDir::IN_STEP_VARIABLE)
                .and_then(|it| it.parse().ok())
                .unwrap_or(0),
        };
        Ok(Self { client: &session.client, id, token, local })
    }

    /// Reads what is saved under a name, or everything. Fails if the token is stale.
    pub(super) async fn saved(
        &self,
        name: Option<&StepName>,
    ) -> Result<SavedResponse, ClientError> {
        let query = SavedQuery { token: Some(self.token), name: name.cloned() };
        retrying(async || self.client.saved(&self.id, &query).await).await
    }

    /// Calls `wait`, which may release the job unless `keep_lease` is set.
    pub(super) async fn wait(
        &self,
        name: &StepName,
        timeout: Option<Duration>,
        sleep: bool,
        keep_lease: bool,
    ) -> Result<WaitResponse, ClientError> {
        let timeout_ms = timeout.map(input::milliseconds);
        let request = WaitRequest {
            keep_lease,
            work_id: self.id.clone(),
            token: self.token,
            name: name.clone(),
            timeout_ms,
            sleep,
        };
        retrying(async || self.client.wait(&request).await).await
    }

    /// Saves the entries that a shortage has left unsaved, and then `new`. Returns the value in the last response, or `None` if
    /// something is still unsaved.
    pub(super) async fn save(&self, new: Option<Entry>) -> Result<Option<Box<RawValue>>, Failure> {
        if let Some(Entry::Step(_, value) | Entry::Checkpoint(value)) = &new
            && value.get().len() > SAVED_VALUE_BYTES_MAX
        {
            let why = format!(
                "a step's output or a checkpoint can have at most {SAVED_VALUE_BYTES_MAX} bytes as JSON"
            );
            return Err(self.fail_for_good(&why).await);
        }
        let (file, mut entries) = self.local.unsaved();
        if matches!(new, Some(Entry::Checkpoint(_))) {
            entries.retain(|entry| !matches!(entry, Entry::Checkpoint(_)));
        }
        let (has_new, mut stored) = (new.is_some(), Box::default());
        entries.extend(new);
        for (position, entry) in entries.iter().enumerate() {
            match self.send(entry).await {
                Ok(value) => stored = value,
                Err(error) if error.is_shortage() => {
                    if has_new {
                        print_stderr(&format!(
                            "warning: not saved yet, so this may run again: {error}\n"
                        ));
                    }
                    file.store(&entries[position..]);
                    return Ok(None);
                }
                Err(ClientError::Api(error)) if error.code == Code::PayloadTooLarge => {
                    return Err(self.fail_for_good(&error.error).await);
                }
                Err(error) => return Err(error.into()),
            }
        }
        file.store(&[]);
        Ok(Some(stored))
    }

    async fn send(&self, entry: &Entry) -> Result<Box<RawValue>, ClientError> {
        let save = async |target, value: &RawValue| {
            let request = SaveRequest {
                work_id: self.id.clone(),
                token: self.token,
                target,
                value: value.to_owned(),
            };
            retrying(async || self.client.save(&request).await).await.map(|saved| saved.value)
        };
        match entry {
            Entry::Step(step, value) => save(SaveTarget::Step { step: step.clone() }, value).await,
            Entry::Checkpoint(value) => {
                // Any name keeps the values out of the response.
                let mut last = self.saved(StepName::parse("-").ok().as_ref()).await?.number;
                loop {
                    let saved = save(SaveTarget::Checkpoint { number: last + 1 }, value).await;
                    let Err(ClientError::Api(error)) = &saved else { return saved };
                    match error.details.get("number").and_then(Value::as_u64) {
                        Some(number) if number > last => last = number,
                        _ => return saved,
                    }
                }
            }
        }
    }

    /// Fails the job, because each further attempt would repeat the step and get no further.
    async fn fail_for_good(&self, why: &str) -> Failure {
        let error = format!("it can't save its work: {why}");
        let message = format!("job {} has failed, because {error}", self.id);
        self.abort(error, Some(false)).await;
        Failure::new(Exit::FAILED, "payload_too_large", message)
    }

    /// Fails the attempt, unless it has ended. Under a worker, then blocks until the script is stopped.
    pub(super) async fn abort(&self, error: String, retry: Option<bool>) {
        let request = FailRequest {
            work_id: self.id.clone(),
            token: self.token,
            error: Some(error),
            retry,
            retry_in_ms: None,
            min_backoff_ms: None,
            pause_share_ms: None,
        };
        // If this fails too, the lease runs out.
        drop(retrying(async || self.client.fail(&request).await).await);
        if let Some(dir) = &self.local.dir {
            dir.announce_end(false);
            sleep(STOP_TIMEOUT).await;
        }
    }

    /// Releases the job if its worker drains and no work would be lost. It doesn't wait for running steps, because they may read
    /// this process's output.
    pub(super) async fn release_if_draining(&self) -> Result<(), Failure> {
        if self.local.dir.as_ref().is_some_and(AttemptDir::is_draining)
            && let Some(_no_steps) = self.local.exclude_steps()
            && self.save(None).await?.is_some()
        {
            let reason = Some("the worker is draining".to_owned());
            let request =
                ReleaseRequest { reason, ..ReleaseRequest::new(self.id.clone(), self.token) };
            retrying(async || self.client.release(&request).await).await?;
            return Err(self.until_stopped().await);
        }
        Ok(())
    }

    /// Blocks after a release, so that a script that ignores exit codes doesn't run on.
    pub(super) async fn until_stopped(&self) -> Failure {
        if let Some(dir) = &self.local.dir {
            dir.announce_end(true);
        }
        sleep(STOP_TIMEOUT).await;
        let message =
            format!("job {} was released and resumes later; this script must exit now", self.id);
        Failure::new(Exit::RELEASED, "released", message)
    }
}

/// Repeats a call during an outage, which must not cost the job an attempt.
async fn retrying<T>(
    call: impl AsyncFn() -> Result<Answer<T>, ClientError>,
) -> Result<T, ClientError> {
    let (deadline, mut is_first) = (Instant::now() + RETRY_TIMEOUT, true);
    loop {
        let error = match call().await {
            Ok(response) => return Ok(response.value),
            Err(error) => error,
        };
        let is_transient =
            error.may_be_answered_yet() || matches!(error, ClientError::BadAnswer { .. });
        if !is_transient || error.is_shortage() || Instant::now() >= deadline {
            return Err(error);
        }
        if std::mem::take(&mut is_first) {
            print_stderr(&format!("warning: {error}; trying again\n"));
        }
        sleep(PAUSE).await;
    }
}
