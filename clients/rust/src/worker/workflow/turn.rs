//! The requests of a run. They are sent one at a time, through outages and shortages.

use std::{
    collections::VecDeque,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use serde_json::value::RawValue;
use tokio::{
    sync::OwnedMutexGuard,
    time::{Instant, sleep, sleep_until},
};
use tracing::Instrument as _;

use super::{
    call::{is_marker, marker_of},
    run::suspended,
};
use crate::{
    Answer, Claimed, Client, ClientError, Failure,
    calls::milliseconds,
    wire::queue::{OutcomeKind, StepName, WAIT_TIMEOUT_MS_MAX},
    wire::{
        Code, ReleaseRequest, SaveRequest, SaveTarget, SavedError, SavedQuery, SavedResponse,
        StartRequest, StepValue, WaitRequest,
    },
    worker::{
        is_of_proxy,
        resume::{CURRENT_JOB, ResumeEvent, note},
    },
};

/// The pause after a request that failed, or was refused in a shortage.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(500);
/// How long the function gets for its next calls before the job is released.
const SETTLE_TIME: Duration = Duration::from_millis(10);

/// An outcome to save.
pub(super) enum Entry {
    Value(StepName, Box<RawValue>),
    Error(StepName, SavedError),
    /// A wait that has ended. Repeating it moves it behind the outcomes that are saved late.
    Wait(WaitRequest),
}

impl Entry {
    pub(super) fn marker(name: StepName) -> Self {
        Self::Value(name, RawValue::NULL.to_owned())
    }
}

/// The outcomes that aren't saved yet.
#[derive(Default)]
pub(super) struct Outbox {
    /// The outcomes that a shortage has left unsaved.
    entries: VecDeque<Entry>,
    /// The value that the next request saves, or else the timer.
    pub(super) deferred: Option<StepValue>,
    pub(super) has_timer: bool,
    /// Whether the attempt is marked as `unsaved`: if it is lost, the job fails instead of taking another branch.
    is_marked: bool,
    retry_at: Option<Instant>,
    /// The last checkpoint of this run, and the number of the last one that was saved.
    pub(super) checkpoint: Option<Box<RawValue>>,
    pub(super) checkpoint_number: u64,
}

/// The right to send the run's next requests.
pub(super) struct Turn {
    pub(super) job: Claimed,
    pub(super) outbox: OwnedMutexGuard<Outbox>,
    pub(super) is_on_worker_thread: bool,
}

/// The time until `at`, as the API takes it.
pub(super) fn ms_until(at: Instant) -> u64 {
    milliseconds(at.saturating_duration_since(Instant::now())).min(WAIT_TIMEOUT_MS_MAX)
}

/// The time after a delay, which may be as long as `Duration::MAX`.
pub(super) fn after(delay: Duration) -> Instant {
    Instant::now() + delay.min(Duration::from_millis(WAIT_TIMEOUT_MS_MAX))
}

impl Claimed {
    pub(super) fn api(&self) -> &Client {
        self.claimed.client.client()
    }

    /// Runs `section` when it is its turn. An error ends the run. It gets its own task, so that a caller that is dropped or no
    /// longer polled neither interrupts a request nor blocks other calls.
    pub(super) async fn in_turn<T, Doing>(
        &self,
        section: impl FnOnce(Turn) -> Doing + Send + 'static,
    ) -> Result<T, Failure>
    where
        T: Send + 'static,
        Doing: Future<Output = Result<T, Failure>> + Send + 'static,
    {
        let job = self.clone();
        let turn = async move {
            let outbox = Arc::clone(&job.run().outbox).lock_owned().await;
            section(Turn { job: job.clone(), outbox, is_on_worker_thread: false })
                .await
                .map_err(|failure| job.abort(failure))
        };
        let task = tokio::spawn(CURRENT_JOB.scope(self.clone(), turn).in_current_span());
        task.await.unwrap_or_else(|error| Err(self.abort(error.into())))
    }

    /// Repeats a request while the job is held, until a server accepts or refuses it.
    pub(super) async fn repeat<T, Sending>(
        &self,
        send: impl Fn() -> Sending,
    ) -> Result<Result<T, ClientError>, Failure>
    where
        Sending: Future<Output = Result<Answer<T>, ClientError>>,
    {
        loop {
            self.check_held()?;
            let error = match send().await {
                Ok(response) => return Ok(Ok(response.value)),
                Err(error) => error,
            };
            if matches!(&error, ClientError::Api(api_error) if api_error.code == Code::StaleToken) {
                tracing::warn!(%error, "lease lost; the function's further calls fail");
                self.claimed.is_stale.store(true, Relaxed);
                self.claimed.is_settled.store(true, Relaxed);
            }
            self.check_held()?;
            // After `unauthorized`, the token's file may get another token.
            let may_pass =
                error.may_still_get_response() || error.is_unauthorized() || is_of_proxy(&error);
            if is_full(&error) || !may_pass {
                return Ok(Err(error));
            }
            tracing::warn!(%error, "can't read or save the job's steps, trying again");
            sleep(RETRY_DELAY).await;
        }
    }

    /// Like [`Claimed::repeat`]; `None` if the cluster or a queue has no space.
    pub(super) async fn write<T, Sending>(
        &self,
        send: impl Fn() -> Sending,
    ) -> Result<Option<T>, Failure>
    where
        Sending: Future<Output = Result<Answer<T>, ClientError>>,
    {
        match self.repeat(send).await? {
            Ok(response) => Ok(Some(response)),
            Err(error) if is_full(&error) => Ok(None),
            Err(ClientError::Api(error))
                if matches!(
                    error.code,
                    Code::PayloadTooLarge | Code::InvalidArgument | Code::IdConflict
                ) =>
            {
                Err(Failure::for_good(format!("the servers rejected its call: {}", error.error)))
            }
            Err(error) => Err(error.into()),
        }
    }
}

fn is_full(error: &ClientError) -> bool {
    error.is_shortage()
        || matches!(error, ClientError::Api(api_error) if api_error.code == Code::QueueFull)
}

impl Turn {
    /// The client whose connections the current runtime drives.
    pub(super) fn api(&self) -> &Client {
        if self.is_on_worker_thread { &self.job.claimed.worker.own_client } else { self.job.api() }
    }

    pub(super) fn has_unsaved(&self) -> bool {
        self.outbox.is_marked || !self.outbox.entries.is_empty()
    }

    /// Reads the job's history, unless the run has it. Releases a job that must not run yet.
    pub(super) async fn load(mut self) -> Result<(), Failure> {
        let job = &self.job.clone();
        if job.run().history.initialized() {
            return Ok(());
        }
        let history = self.read_history().await?;
        if let Some(delay_ms) = history.postpone_ms {
            let release = job.release().unstarted("the cluster has no space for its children yet");
            return self.send_release(ReleaseRequest { delay_ms: Some(delay_ms), ..release }).await;
        }

        self.keep_history(history);
        Ok(())
    }

    pub(super) async fn read_history(&self) -> Result<SavedResponse, Failure> {
        let job = &self.job;
        let query =
            SavedQuery { token: Some(job.token), name: None, workflow: true, messages: true };
        Ok(job.repeat(|| job.api().saved(&job.work_id, &query)).await??)
    }

    pub(super) fn keep_history(&mut self, history: SavedResponse) {
        let job = &self.job;
        self.outbox.checkpoint_number = history.number;
        job.change(|state| {
            let keys = history.order.iter().flatten();
            for key in keys
                .filter(|key| !is_marker(&key.1) && !history.steps.contains_key(&marker_of(key)))
            {
                state.order.push(key.clone());
            }
        });
        _ = job.run().history.set((history, Instant::now()));
    }

    /// Saves outcomes, or keeps them in a shortage.
    pub(super) async fn save(&mut self, entries: Vec<Entry>) -> Result<(), Failure> {
        for entry in &entries {
            if let Entry::Value(name, _) | Entry::Error(name, _) = entry
                && !is_marker(name)
            {
                self.job.change(|state| state.order.push((OutcomeKind::Step, name.clone())));
            }
        }
        self.outbox.entries.extend(entries);
        self.flush(false).await.map(drop)
    }

    /// Returns whether everything is saved. After a refusal, only an urgent flush tries again at once.
    pub(super) async fn flush(&mut self, is_urgent: bool) -> Result<bool, Failure> {
        let job = &self.job.clone();
        if let Some(StepValue { step, value }) = self.outbox.deferred.take() {
            self.outbox.entries.push_front(Entry::Value(step, value));
        }

        let is_due = is_urgent || self.outbox.retry_at.is_none_or(|at| at <= Instant::now());
        while let Some(entry) = self.outbox.entries.pop_front() {
            let is_saved = is_due
                && match &entry {
                    Entry::Value(name, value) => self.send_save(name, value, None).await?.is_some(),
                    Entry::Error(name, error) => {
                        self.send_save(name, RawValue::NULL, Some(error)).await?.is_some()
                    }
                    Entry::Wait(wait) => job.write(|| self.api().wait(wait)).await?.is_some(),
                };
            if !is_saved {
                self.outbox.entries.push_front(entry);
                if is_due && self.outbox.retry_at.replace(after(RETRY_DELAY)).is_none() {
                    tracing::warn!(
                        "the cluster has no space for the job's steps yet; the job continues"
                    );
                }
                break;
            }
        }
        let unsaved = !self.outbox.entries.is_empty();
        if unsaved != self.outbox.is_marked {
            let request = StartRequest {
                work_id: job.work_id.clone(),
                token: job.token,
                unsaved: Some(unsaved),
            };
            job.repeat(|| self.api().start(&request)).await??;
            self.outbox.is_marked = unsaved;
        }
        Ok(!unsaved)
    }

    /// Saves a step's value or error. Returns the time until its next attempt, ms; `None` in a shortage.
    pub(super) async fn send_save(
        &self,
        step: &StepName,
        value: &RawValue,
        error: Option<&SavedError>,
    ) -> Result<Option<u64>, Failure> {
        let request = self.save_request(step, value, error);
        let saved = self.job.write(|| self.api().save(&request)).await?;
        Ok(saved.map(|response| response.retry_in_ms.unwrap_or(0)))
    }

    pub(super) fn save_request(
        &self,
        step: &StepName,
        value: &RawValue,
        error: Option<&SavedError>,
    ) -> SaveRequest {
        SaveRequest {
            work_id: self.job.work_id.clone(),
            token: self.job.token,
            target: SaveTarget::Step { step: step.clone() },
            value: value.to_owned(),
            workflow: true,
            error: error.cloned(),
        }
    }

    /// Whether no call is working or due, and everything is saved.
    pub(super) async fn may_release(&mut self) -> Result<bool, Failure> {
        self.flush(false).await?;
        while let Some(at) = self
            .job
            .state(|run| run.active_at.filter(|at| run.working == 0 && at.elapsed() < SETTLE_TIME))
        {
            sleep_until(at + SETTLE_TIME).await;
        }
        // A release would hide the error.
        self.job.check()?;
        Ok(!self.has_unsaved()
            && self.job.state(|state| {
                let is_due = state.held_back == 0
                    && state.next_retry().is_some_and(|retry| retry.at <= Instant::now());
                state.pending > 0 && state.working <= state.parked() && !is_due && !state.has_ended
            }))
    }

    /// Releases the job until its next retry is due, or for `delay`. Returns the error that ends the run.
    pub(super) async fn release(
        &self,
        reason: &str,
        delay: Option<Duration>,
    ) -> Result<(), Failure> {
        let (retry, is_alone) =
            self.job.state(|run| (run.next_retry(), run.held_back == 0 && run.open_wait.is_none()));
        let until_retry = retry
            .as_ref()
            .filter(|retry| is_alone || retry.is_snooze)
            .map(|retry| ms_until(retry.at));
        let pauses = retry.as_ref().map(|retry| retry.pauses).unwrap_or_default();
        self.send_release(ReleaseRequest {
            delay_ms: delay.map(milliseconds).or(until_retry),
            pause_share_ms: pauses.share_ms,
            pause_queue_ms: pauses.queue_ms,
            reason: Some(retry.map_or_else(|| reason.to_owned(), |retry| retry.reason)),
            ..self.job.release()
        })
        .await
    }

    async fn send_release(&self, request: ReleaseRequest) -> Result<(), Failure> {
        note(self.job.token, ResumeEvent::WaitSent);
        self.job.repeat(|| self.job.api().release(&request)).await??;
        note(self.job.token, ResumeEvent::Released);
        Err(suspended())
    }
}
