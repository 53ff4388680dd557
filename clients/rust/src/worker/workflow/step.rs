//! Steps: functions that run until they have an outcome, which later runs replay.

use std::{
    future::poll_fn,
    panic::{AssertUnwindSafe, catch_unwind},
    pin::pin,
    task::Poll,
    time::Duration,
};

use serde::{Serialize, de::DeserializeOwned};
use serde_json::value::RawValue;
use tokio::time::Instant;

use super::{
    call::{CURRENT_STEP, Call},
    run::{Counted, RunState, StepRetry, suspended},
    turn::{Entry, RETRY_DELAY, Turn, after},
};
use crate::{
    Claimed, Failure, StepError,
    calls::milliseconds,
    wire::queue::{MAX_ATTEMPTS_MAX, OutcomeKind, WAIT_TIMEOUT_MS_MAX},
    wire::{STEP_ERROR_BYTES_MAX, SavedError, to_json},
    worker::failure::Pauses,
};

/// How long a shutdown holds a step back while others run. They may need its result.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// The reason for a release at shutdown.
pub(super) const STOPPING: &str = "the worker was stopping";

/// A step's value or final error.
type Outcome = Result<Box<RawValue>, SavedError>;

/// Makes a panic the error of a step.
fn caught<T>(call: impl FnOnce() -> T) -> Result<T, Failure> {
    catch_unwind(AssertUnwindSafe(call)).map_err(|panic| Failure::from_panic(&*panic))
}

impl Claimed {
    /// Runs `function` until it succeeds or has used its attempts, and saves the outcome. Later runs of the job return that outcome
    /// without calling it. It may still run again if the worker dies before the save, so make it idempotent. If the step has
    /// only one attempt, the job fails instead.
    ///
    /// # Errors
    /// A failure with a [`StepError`] after the last attempt. Any other failure means that the run has ended, for example because
    /// the job was released for a backoff.
    pub async fn step<T, Doing>(
        &self,
        name: &str,
        function: impl FnMut() -> Doing,
    ) -> Result<T, Failure>
    where
        T: Serialize + DeserializeOwned,
        Doing: Future<Output = Result<T, Failure>>,
    {
        self.watched(name, self.run_step(name, None, function)).await
    }

    /// Like [`Claimed::step`], with 1 to 1,000 attempts instead of the job's `max_attempts`.
    pub async fn step_with_attempts<T, Doing>(
        &self,
        name: &str,
        max_attempts: u32,
        function: impl FnMut() -> Doing,
    ) -> Result<T, Failure>
    where
        T: Serialize + DeserializeOwned,
        Doing: Future<Output = Result<T, Failure>>,
    {
        if !(1..=MAX_ATTEMPTS_MAX).contains(&max_attempts) {
            return Err(
                self.misuse(format!("the step {name} must have 1 to {MAX_ATTEMPTS_MAX} attempts"))
            );
        }
        self.watched(name, self.run_step(name, Some(max_attempts), function)).await
    }

    async fn run_step<T, Doing>(
        &self,
        name: &str,
        max_attempts: Option<u32>,
        mut function: impl FnMut() -> Doing,
    ) -> Result<T, Failure>
    where
        T: Serialize + DeserializeOwned,
        Doing: Future<Output = Result<T, Failure>>,
    {
        let (call, history) = self.begin(OutcomeKind::Step, name).await?;
        let earlier = history.errors.as_ref().and_then(|errors| errors.get(&call.name)).cloned();
        let outcome = match (history.steps.get(&call.name), earlier) {
            (Some(value), _) => Ok(value.clone()),
            (None, Some(error)) if error.is_final => Err(error),
            (None, earlier) => {
                let max_attempts = max_attempts.or(history.step_attempts).unwrap_or(1);
                let attempt = || {
                    let doing =
                        caught(|| CURRENT_STEP.sync_scope(call.name.clone(), &mut function));
                    async {
                        let mut doing = pin!(doing?);
                        let ended = poll_fn(|context| {
                            caught(|| doing.as_mut().poll(context))
                                .unwrap_or_else(|failure| Poll::Ready(Err(failure)))
                        });
                        Ok(self.encoded(name, &ended.await?))
                    }
                };
                call.execute(max_attempts, earlier, attempt).await?
            }
        };
        let step = call.name.clone();
        call.deliver(outcome.is_err()).await;
        let value = outcome.map_err(|error| {
            StepError::failure(&format!("the step {name} failed"), &step, error.message)
        })?;
        serde_json::from_str(value.get()).map_err(|error| {
            self.abort(Failure::new(format!(
                "the saved value of the step {name} has another type: {error}"
            )))
        })
    }

    /// A value as JSON. Fails the job if the value can't be read back, as with NaN.
    pub(super) fn encoded<T: Serialize + DeserializeOwned>(
        &self,
        name: &str,
        value: &T,
    ) -> Result<Box<RawValue>, Failure> {
        let json =
            to_json(value).and_then(|json| serde_json::from_str::<T>(json.get()).map(|_| json));
        json.map_err(|error| {
            self.misuse(format!("the value of {name} can't be saved as JSON: {error}"))
        })
    }
}

impl Call<'_> {
    /// Makes attempts until the step has an outcome, and saves it. An attempt's inner error ends the run.
    async fn execute<Doing>(
        &self,
        max_attempts: u32,
        mut failed: Option<SavedError>,
        mut attempt: impl FnMut() -> Doing,
    ) -> Result<Outcome, Failure>
    where
        Doing: Future<Output = Result<Result<Box<RawValue>, Failure>, Failure>>,
    {
        let (job, (history, read_at)) = (self.job, self.job.history().await?);
        if let Some(error) = failed.as_ref().filter(|error| error.attempt < max_attempts) {
            let at = *read_at + Duration::from_millis(error.retry_in_ms.unwrap_or(0));
            self.back_off(at, Some(&error.message), Pauses::default()).await?;
        }
        let mut has_started = false;
        loop {
            let is_over = |error: &mut SavedError| {
                error.attempt >= max_attempts || job.state(|run| run.has_ended)
            };
            if let Some(error) = failed.take_if(is_over) {
                return self.save_final(error).await;
            }
            if history.read_only {
                let error = format!(
                    "a job in a dead-letter queue can't save the step {}: move it back first",
                    self.name
                );
                return Err(job.abort(Failure::new(error)));
            }
            if has_started {
                self.admit().await?;
                job.in_turn(|turn| async move { turn.job.check() }).await?;
            } else {
                self.proceed_to_step(max_attempts).await?;
                has_started = true;
            }

            let started_at = Instant::now();
            let ended = CURRENT_STEP.scope(self.name.clone(), attempt()).await;
            if job.state(|state| state.misused.contains(&self.name)) {
                job.check()?;
            }
            let failure = match ended {
                Ok(value) => {
                    let value = value?;
                    self.save_value(value.clone(), max_attempts, started_at.elapsed()).await?;
                    return Ok(Ok(value));
                }
                Err(failure) => failure,
            };
            // The step may have passed on the error that ended the run, as from `restarts`.
            if job.state(|state| state.error.as_ref() == Some(&failure)) {
                return Err(failure);
            }
            if failure.is_release {
                self.back_off(after(failure.retry_in.unwrap_or_default()), None, failure.pauses)
                    .await?;
                if job.state(|state| state.has_ended) {
                    return Err(suspended());
                }
                continue;
            }
            let mut message = job.masked(&failure.error);
            message.truncate(message.floor_char_boundary(STEP_ERROR_BYTES_MAX));
            let number = failed.map_or(0, |error| error.attempt) + 1;
            tracing::warn!(step = %self.name, attempt = number, error = message, "step failed");
            let retry_in_ms =
                failure.retry_in.map(|retry_in| milliseconds(retry_in).min(WAIT_TIMEOUT_MS_MAX));
            let error = SavedError {
                kind: "Failure".into(),
                message,
                attempt: number,
                is_final: false,
                retry_in_ms,
            };
            if failure.retry == Some(false) || number >= max_attempts {
                job.change(|state| {
                    state.pauses = state.pauses.or(failure.pauses);
                });
                return self.save_final(error).await;
            }
            self.save_and_back_off(&error, failure.pauses).await?;
            failed = Some(error);
        }
    }

    async fn save_final(&self, error: SavedError) -> Result<Outcome, Failure> {
        let error = SavedError { is_final: true, retry_in_ms: None, ..error };
        let entry = Entry::Error(self.name.clone(), error.clone());
        self.job.in_turn(|mut turn| async move { turn.save(vec![entry]).await }).await?;
        Ok(Err(error))
    }

    async fn save_and_back_off(
        &self,
        error: &SavedError,
        mut pauses: Pauses,
    ) -> Result<(), Failure> {
        let (name, sent) = (self.name.clone(), error.clone());
        let saving =
            |turn: Turn| async move { turn.send_save(&name, RawValue::NULL, Some(&sent)).await };
        if self.job.share.is_none() {
            pauses.share_ms = None;
        }
        if let Some(ms) = self.job.in_turn(saving).await? {
            let delay = Duration::from_millis(ms.max(pauses.duration_ms()));
            return self.back_off(after(delay), Some(&error.message), pauses).await;
        }
        // The error is unsaved, so a release would lose the count of attempts.
        let at =
            after(Duration::from_millis(error.retry_in_ms.unwrap_or(500 << error.attempt.min(7))));
        while Instant::now() < at && !self.job.is_draining() && !self.job.state(|run| run.has_ended)
        {
            self.job.until(RETRY_DELAY.min(at - Instant::now()), |state| state.has_ended).await;
        }
        Ok(())
    }

    /// Waits until a retry is due or the function has ended. If nothing else works, this or the open wait releases the job.
    /// Without an error, it is a snooze.
    async fn back_off(
        &self,
        at: Instant,
        error: Option<&str>,
        pauses: Pauses,
    ) -> Result<(), Failure> {
        let (job, reason) =
            (self.job, format!("the step {}: {}", self.name, error.unwrap_or("snoozed")));
        job.change(|state| {
            state.retries.insert(
                self.name.clone(),
                StepRetry { at, reason, pauses, is_snooze: error.is_none() },
            );
        });
        let idle = self.idle();
        let is_alone = |state: &RunState| state.working == 0 && state.open_wait.is_none();
        while Instant::now() < at && !job.state(|state| state.has_ended) {
            job.check()?;
            let was_alone = job.state(is_alone);
            if was_alone {
                job.in_turn(move |mut turn| async move {
                    if turn.may_release().await?
                        && turn.job.state(|run| is_alone(run) && !run.retries.is_empty())
                    {
                        turn.release(STOPPING, None).await?;
                    }
                    Ok(())
                })
                .await?;
            }
            let time = RETRY_DELAY.min(at - Instant::now());
            job.until(time, |run| {
                run.has_ended || run.error.is_some() || is_alone(run) != was_alone
            })
            .await;
        }
        drop(idle);
        job.change(|state| drop(state.retries.remove(&self.name)));
        Ok(())
    }

    /// Releases the job at shutdown, so that the step starts on another worker. Another release may be under way when it returns,
    /// so take a turn before the step starts.
    pub(super) async fn admit(&self) -> Result<(), Failure> {
        let job = self.job;
        if job.is_draining() {
            let (_held_back, _idle, deadline) = (
                Counted::new(job, |state| &mut state.held_back),
                self.idle(),
                after(DRAIN_TIMEOUT),
            );
            loop {
                job.until(deadline - Instant::now(), |state| state.working == 0).await;
                let has_unsaved = job
                    .in_turn(|mut turn| async move {
                        if turn.may_release().await? {
                            turn.release(STOPPING, None).await?;
                        }
                        Ok(turn.has_unsaved())
                    })
                    .await?;
                if has_unsaved || Instant::now() >= deadline || job.state(|run| run.has_ended) {
                    break;
                }
            }
        }
        Ok(())
    }
}
