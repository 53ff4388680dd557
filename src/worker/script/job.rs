//! The requests that read and save a script's outcomes.

use std::time::Duration;

use quorate_client::{Answer, Client, ClientError};
use serde_json::{Value, value::RawValue};
use state::{JobId, StepName, Token};
use tokio::time::{Instant, sleep};
use wire::{
    Code, SaveRequest, SaveResponse, SaveTarget, SavedError, SavedQuery, SavedResponse,
    StartRequest, WaitRequest,
};

use super::local::{Entry, LocalState};

/// How long a call is retried. The worker stops the script when the lease ends, so this is for scripts whose worker was killed.
const RETRY_TIMEOUT: Duration = Duration::from_mins(10);
/// The pause before a call is repeated.
pub const PAUSE: Duration = Duration::from_millis(500);

/// Whether a queue or the cluster has refused a call for lack of space.
pub fn is_full(error: &ClientError) -> bool {
    error.is_shortage()
        || matches!(error, ClientError::Api(api_error) if api_error.code == Code::QueueFull)
}

/// The job of a script, for the worker and for the script's calls.
pub struct ScriptJob<'a> {
    /// The client for all requests.
    pub client: &'a Client,
    /// The job's id.
    pub id: JobId,
    /// The attempt's token.
    pub token: Token,
    /// The attempt's files.
    pub local: LocalState,
    /// Prints a warning.
    pub warn: fn(&str),
}

impl ScriptJob<'_> {
    /// Reads what is saved under a name, or everything. Fails if the token is stale.
    pub async fn saved(&self, name: Option<&StepName>) -> Result<SavedResponse, ClientError> {
        let query = SavedQuery {
            token: Some(self.token),
            name: name.cloned(),
            workflow: true,
            messages: true,
        };
        self.retrying(|| self.client.saved(&self.id, &query)).await
    }

    /// Reads only the job's counters. Any name keeps the values out of the response.
    async fn counters(&self) -> Result<SavedResponse, ClientError> {
        self.saved(StepName::parse("-").ok().as_ref()).await
    }

    /// The request that waits without a time limit, and keeps the job.
    pub fn wait_request(&self, name: &StepName) -> WaitRequest {
        WaitRequest {
            keep_lease: true,
            workflow: true,
            ..WaitRequest::new(self.id.clone(), self.token, name.clone())
        }
    }

    /// Saves the entries that a shortage has left unsaved, and then `new`. Returns whether everything is saved.
    pub async fn flush(&self, new: Option<Entry>) -> Result<bool, ClientError> {
        let (file, mut entries) = self.local.unsaved().await;
        let (had_unsaved, has_new) = (!entries.is_empty(), new.is_some());
        match new {
            Some(Entry::Checkpoint(_)) => {
                entries.retain(|entry| !matches!(entry, Entry::Checkpoint(_)));
            }
            Some(Entry::WaitEnd(_)) if !had_unsaved => return Ok(true),
            _ => {}
        }
        entries.extend(new);
        // After a crash, a job repeats the work of a lost checkpoint. A repeated step could change its branch.
        let has_outcomes = entries.iter().any(|entry| !matches!(entry, Entry::Checkpoint(_)));

        for (position, entry) in entries.iter().enumerate() {
            match self.send(entry).await {
                Ok(()) => {}
                Err(error) if error.is_shortage() => {
                    if has_new {
                        let risk = if has_outcomes {
                            "a crash would fail the job"
                        } else {
                            "this may run again"
                        };
                        (self.warn)(&format!("not saved yet, so {risk}: {error}"));
                    }
                    if has_outcomes && !had_unsaved {
                        self.set_unsaved(true).await?;
                    }
                    let is_lost = file.store(&entries[position..]).is_err();
                    return if is_lost && has_outcomes { Err(error) } else { Ok(false) };
                }
                Err(error) => return Err(error),
            }
        }
        if had_unsaved {
            // If this process dies in between, the job stays marked, which is the safe side.
            drop(file.store(&[]));
            if has_outcomes {
                self.set_unsaved(false).await?;
            }
        }
        Ok(true)
    }

    async fn set_unsaved(&self, is_unsaved: bool) -> Result<(), ClientError> {
        let request =
            StartRequest { work_id: self.id.clone(), token: self.token, unsaved: Some(is_unsaved) };
        self.retrying(|| self.client.start(&request)).await.map(drop)
    }

    /// Saves the error of a step's attempt. Returns the time until its next attempt.
    pub async fn save_error(
        &self,
        name: &StepName,
        error: &SavedError,
    ) -> Result<Duration, ClientError> {
        let target = SaveTarget::Step { step: name.clone() };
        let saved = self.post(target, RawValue::NULL, Some(error.clone())).await?;
        Ok(Duration::from_millis(saved.retry_in_ms.unwrap_or(0)))
    }

    async fn send(&self, entry: &Entry) -> Result<(), ClientError> {
        match entry {
            Entry::Step(step, value) => {
                self.post(SaveTarget::Step { step: step.clone() }, value, None).await.map(drop)
            }
            Entry::Error(name, error) => self.save_error(name, error).await.map(drop),
            Entry::WaitEnd(name) => {
                let request = self.wait_request(name);
                self.retrying(|| self.client.wait(&request)).await.map(drop)
            }
            Entry::Checkpoint(value) => {
                let mut last = self.counters().await?.number;
                loop {
                    let target = SaveTarget::Checkpoint { number: last + 1 };
                    let saved = self.post(target, value, None).await.map(drop);
                    let Err(ClientError::Api(error)) = &saved else { return saved };
                    match error.details.get("number").and_then(Value::as_u64) {
                        Some(number) if number > last => last = number,
                        _ => return saved,
                    }
                }
            }
        }
    }

    async fn post(
        &self,
        target: SaveTarget,
        value: &RawValue,
        error: Option<SavedError>,
    ) -> Result<SaveResponse, ClientError> {
        let (work_id, token) = (self.id.clone(), self.token);
        let request = SaveRequest {
            work_id,
            token,
            workflow: matches!(target, SaveTarget::Step { .. }),
            target,
            value: value.to_owned(),
            error,
        };
        self.retrying(|| self.client.save(&request)).await
    }

    /// Repeats a call during an outage, which must not cost the job an attempt.
    pub async fn retrying<T, Call: Future<Output = Result<Answer<T>, ClientError>>>(
        &self,
        call: impl Fn() -> Call,
    ) -> Result<T, ClientError> {
        Ok(self.retrying_with_body(call).await?.value)
    }

    /// Like [`Self::retrying`], but also returns the response's body.
    pub async fn retrying_with_body<T, Call: Future<Output = Result<Answer<T>, ClientError>>>(
        &self,
        call: impl Fn() -> Call,
    ) -> Result<Answer<T>, ClientError> {
        let (deadline, mut is_first) = (Instant::now() + RETRY_TIMEOUT, true);
        loop {
            let error = match call().await {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            let is_transient =
                error.may_still_get_response() || matches!(error, ClientError::BadAnswer { .. });
            if !is_transient || is_full(&error) || Instant::now() >= deadline {
                return Err(error);
            }
            if std::mem::take(&mut is_first) {
                (self.warn)(&format!("{error}; trying again"));
            }
            sleep(PAUSE).await;
        }
    }
}
