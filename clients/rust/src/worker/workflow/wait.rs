//! Sleeps, messages, restarts and checkpoints.

use std::time::Duration;

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::value::RawValue;
use tokio::time::{Instant, sleep};

use super::{
    call::Call,
    run::suspended,
    step::STOPPING,
    turn::{Entry, RETRY_DELAY, Turn, after, ms_until},
};
use crate::{
    Claimed, ClientError, Failure, StepError,
    wire::queue::{OutcomeKind, StepName, WaitStatus},
    wire::{RestartRequest, SaveRequest, SaveTarget, SavedResponse, WaitRequest, WaitResponse},
};

/// The pause between the requests of a wait that keeps its lease. It is shortest around the deadline.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(20);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(1);
pub(super) const MIXED: &str =
    "a job can't have both checkpoints and steps or waits: use a step, or `restart`";

/// A message from a job's mailbox.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Message<T> {
    /// Its topic.
    pub topic: String,
    /// Its value.
    pub value: T,
}

/// What a call waits for.
#[derive(Clone, Default)]
pub(super) struct Awaited {
    pub(super) deadline: Option<Instant>,
    sleep: bool,
    topics: Vec<StepName>,
    close: bool,
}

impl Awaited {
    pub(super) fn within(timeout: Duration) -> Self {
        Self { deadline: (timeout < Duration::MAX).then(|| after(timeout)), ..Self::default() }
    }
}

impl Claimed {
    /// Suspends the job for this long, without occupying a worker. The function then runs again from the top.
    /// [`Client::wake`](crate::Client::wake) ends the sleep early.
    ///
    /// # Errors
    /// A failure that the function must return, when the job is suspended. The same applies to all waits.
    pub async fn sleep(&self, name: &str, time: Duration) -> Result<(), Failure> {
        self.wait(name, Awaited { sleep: true, ..Awaited::within(time) })
            .await
            .map(drop::<Option<serde::de::IgnoredAny>>)
    }

    /// Suspends the job until it has a message of one of these topics, and returns the oldest; `None` after the timeout.
    /// `Duration::MAX` means no timeout. A value of another type is a [`StepError`].
    pub async fn receive<T: DeserializeOwned>(
        &self,
        name: &str,
        topics: &[&str],
        timeout: Duration,
    ) -> Result<Option<Message<T>>, Failure> {
        self.wait(name, self.messages(topics, timeout)?).await
    }

    /// Like [`Claimed::receive`], but after a timeout the job rejects further messages, so that it can end without dropping one.
    pub async fn receive_or_close<T: DeserializeOwned>(
        &self,
        name: &str,
        topics: &[&str],
        timeout: Duration,
    ) -> Result<Option<Message<T>>, Failure> {
        self.wait(name, Awaited { close: true, ..self.messages(topics, timeout)? }).await
    }

    fn messages(&self, topics: &[&str], timeout: Duration) -> Result<Awaited, Failure> {
        if topics.is_empty() {
            return Err(self.misuse("a receive needs at least one topic"));
        }
        let topics = topics.iter().map(|topic| self.parse_name(topic)).collect::<Result<_, _>>()?;
        Ok(Awaited { topics, ..Awaited::within(timeout) })
    }

    async fn wait<T: DeserializeOwned>(
        &self,
        name: &str,
        awaited: Awaited,
    ) -> Result<Option<T>, Failure> {
        let (call, history) = self.begin(OutcomeKind::Wait, name).await?;
        let (value, step) = (call.wait(history, awaited).await?, call.name.clone());
        call.deliver(false).await;
        value.map(|value| serde_json::from_str(value.get())).transpose().map_err(|error| {
            StepError::failure(
                &format!("the value of {name} has another type"),
                &step,
                error.to_string(),
            )
        })
    }

    /// How often the job has restarted. Put it into the idempotency keys of a job that restarts.
    pub async fn restarts(&self) -> Result<u64, Failure> {
        Ok(self.history().await?.0.restarts.unwrap_or(0))
    }

    /// Replaces the job's steps and waits with `state`, and runs the function again from the top, like Temporal's continue-as-new.
    /// The function must return this failure.
    #[must_use]
    pub fn restart<T: Serialize + DeserializeOwned>(&self, state: &T) -> Failure {
        let value = self.check_call("a restart").and_then(|()| self.encoded("the restart", state));
        let noted = value
            .map(|value| self.change(|run| (run.has_ended, run.restart) = (true, Some(value))));
        noted.err().unwrap_or_else(suspended)
    }

    /// The value of the last [`Claimed::checkpoint`] or [`Claimed::restart`].
    pub async fn last_checkpoint<T: DeserializeOwned>(&self) -> Result<Option<T>, Failure> {
        let (history, _) = self.history().await?;
        let newer = self.in_turn(|turn| async move { Ok(turn.outbox.checkpoint.clone()) }).await?;
        serde_json::from_str(newer.as_ref().unwrap_or(&history.checkpoint).get()).map_err(|error| {
            self.abort(Failure::new(format!("the checkpoint has another type: {error}")))
        })
    }

    /// Saves the progress of a long computation, which a later attempt reads with [`Claimed::last_checkpoint`]. A job has either
    /// checkpoints, or steps and waits. At shutdown, this releases the job. If the cluster has no space, it only warns.
    pub async fn checkpoint<T: Serialize + DeserializeOwned + Sync>(
        &self,
        value: &T,
    ) -> Result<(), Failure> {
        self.check_call("a checkpoint")?;
        if self.state(|state| !state.calls.is_empty()) {
            return Err(self.misuse(MIXED));
        }
        self.change(|state| state.has_checkpoint = true);
        let value = self.encoded("the checkpoint", value)?;
        self.history().await?;
        self.in_turn(|turn| turn.checkpoint(value)).await
    }
}

impl Call<'_> {
    /// Returns the value of a wait that has ended; `None` after its timeout. It keeps the lease while steps work, and then releases
    /// the job.
    pub(super) async fn wait(
        &self,
        history: &SavedResponse,
        awaited: Awaited,
    ) -> Result<Option<Box<RawValue>>, Failure> {
        let value_of =
            |status, value: &RawValue| (status == WaitStatus::Signalled).then(|| value.to_owned());
        if let Some(earlier) = history.waits.get(&self.name).filter(|saved_wait| saved_wait.read) {
            return Ok(value_of(earlier.status, &earlier.value));
        }
        let (job, _idle) = (self.job, self.idle());
        while !job.state(|state| state.has_ended) {
            job.check_for_parked_steps();
            let (name, request, was_idle) =
                (self.name.clone(), awaited.clone(), job.state(|run| run.working == 0));
            if let Some(end) = job.in_turn(|turn| turn.send_request(name, request)).await? {
                return Ok(value_of(end.status, &end.value));
            }
            let left = awaited
                .deadline
                .map_or(POLL_INTERVAL_MAX, |at| (at - Instant::now()).max(at.elapsed()));
            let interval = left.clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX);
            job.until(interval, |run| {
                run.has_ended || run.error.is_some() || (run.working == 0) != was_idle
            })
            .await;
        }
        Err(suspended())
    }
}

impl Turn {
    /// Returns the end of a wait, or `None` if it lasts and the job can't be released.
    async fn send_request(
        mut self,
        name: StepName,
        awaited: Awaited,
    ) -> Result<Option<WaitResponse>, Failure> {
        let (job, may_release) = (&self.job.clone(), self.may_release().await?);
        if job.state(|state| state.has_ended || state.open_wait.as_ref() != Some(&name)) {
            return Ok(None);
        }
        let (retry, held_back) = job.state(|state| (state.next_retry(), state.held_back));
        // A wait would delay a step that is held back, can't pause a share or a queue, and may end before a snooze.
        let needs_release = held_back > 0
            || retry
                .as_ref()
                .is_some_and(|retry| retry.is_snooze || retry.pauses.duration_ms() > 0);
        let Awaited { deadline, sleep, topics, close } = awaited;
        let (work_id, timeout_ms) = (job.work_id.clone(), deadline.map(ms_until));
        let keeping = WaitRequest {
            work_id,
            token: job.token,
            name,
            timeout_ms,
            sleep,
            keep_lease: true,
            workflow: true,
            topics,
            close,
            wake_in_ms: None,
        };
        let mut response = None;
        if may_release && !needs_release {
            let releasing = WaitRequest {
                keep_lease: false,
                wake_in_ms: retry.map(|retry| ms_until(retry.at)),
                ..keeping.clone()
            };
            response = job.write(|| job.api().wait(&releasing)).await?;
            job.check_held()?;
        }
        if response.is_none() {
            response = job.write(|| job.api().wait(&keeping)).await?;
        }
        let end = response.filter(|response| response.status != WaitStatus::Waiting);
        if end.is_none() && may_release && (needs_release || job.is_draining()) {
            self.release(STOPPING, None).await?;
        }
        if end.is_some() {
            // The function gets time for its next call before another call releases the job.
            job.change(|state| {
                state.active_at = Some(Instant::now());
                state.order.push((OutcomeKind::Wait, keeping.name.clone()));
            });
            if self.has_unsaved() {
                self.save(vec![Entry::Wait(keeping)]).await?;
            }
        }
        Ok(end)
    }

    pub(super) async fn restart(mut self, value: Box<RawValue>) -> Result<(), Failure> {
        let job = &self.job.clone();
        let request = RestartRequest { work_id: job.work_id.clone(), token: job.token, value };
        job.check()?;
        while job.write(|| job.api().restart(&request)).await?.is_none() {
            if self.flush(true).await? && job.is_draining() {
                self.release(STOPPING, None).await?;
            }
            sleep(RETRY_DELAY).await;
        }
        Err(suspended())
    }

    async fn checkpoint(mut self, value: Box<RawValue>) -> Result<(), Failure> {
        let job = &self.job.clone();
        self.outbox.checkpoint = Some(value.clone());
        loop {
            let number = self.outbox.checkpoint_number + 1;
            let target = SaveTarget::Checkpoint { number };
            let request = SaveRequest::new(job.work_id.clone(), job.token, target, value.clone());
            let error = match job.repeat(|| job.api().save(&request)).await? {
                Ok(_) => {
                    self.outbox.checkpoint_number = number;
                    return if job.is_draining() {
                        self.release(STOPPING, None).await
                    } else {
                        Ok(())
                    };
                }
                Err(error) if error.is_shortage() => {
                    tracing::warn!(%error, "can't save the checkpoint; the job continues");
                    return Ok(());
                }
                Err(error) => error,
            };
            // An earlier checkpoint may have been saved, although its response was lost.
            let ClientError::Api(refusal) = &error else { return Err(error.into()) };
            let saved = refusal.details.get("number").and_then(serde_json::Value::as_u64);
            self.outbox.checkpoint_number =
                saved.filter(|saved| *saved + 1 != number).ok_or(error)?;
        }
    }
}
