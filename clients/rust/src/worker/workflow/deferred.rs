//! Lets the request that starts a step also save the previous step's value, so that quick steps need one request each.

use std::{sync::Arc, time::Duration};

use serde_json::value::RawValue;
use tokio::time::{sleep, timeout};
use tracing::Instrument as _;

use super::{
    call::Call,
    turn::{Entry, Turn},
};
use crate::{
    Claimed, Failure,
    wire::StepValue,
    wire::queue::{OutcomeKind, SAVED_VALUE_BYTES_MAX},
    worker::resume::CURRENT_JOB,
};

/// Limits both how long a step may have run if its save is deferred, and for how long that is deferred.
const DEFER_TIME: Duration = Duration::from_millis(20);
/// How long the end of an attempt waits for the save of a deferred value.
const LAST_SAVE_TIMEOUT: Duration = Duration::from_secs(1);

impl Call<'_> {
    /// Saves a step's value. It defers the save if a crash would only repeat a quick step that may be repeated.
    pub(super) async fn save_value(
        &self,
        value: Box<RawValue>,
        max_attempts: u32,
        ran_for: Duration,
    ) -> Result<(), Failure> {
        let (history, _) = self.job.history().await?;
        let has_failed =
            history.errors.as_ref().is_some_and(|errors| errors.contains_key(&self.name));
        let is_first_run = !has_failed && !history.started.contains(&self.name);
        let is_cheap = ran_for < DEFER_TIME && value.get().len() <= SAVED_VALUE_BYTES_MAX;
        let may_defer = is_first_run && is_cheap && max_attempts > 1;

        let step = self.name.clone();
        let saving = move |mut turn: Turn| async move {
            let is_alone = turn.job.state(|state| state.pending == 1);
            if may_defer && is_alone && !turn.has_unsaved() && turn.outbox.deferred.is_none() {
                turn.defer(StepValue { step, value });
                return Ok(());
            }
            turn.save(vec![Entry::Value(step, value)]).await
        };
        self.job.in_turn(saving).await
    }
}

impl Turn {
    fn defer(&mut self, value: StepValue) {
        let job = &self.job;
        job.change(|state| state.order.push((OutcomeKind::Step, value.step.clone())));
        self.outbox.deferred = Some(value);

        // One timer serves all steps until it fires. It runs on the worker's thread, which the function can't block.
        if !std::mem::replace(&mut self.outbox.has_timer, true) {
            let timer = CURRENT_JOB.scope(job.clone(), job.clone().save_after_delay());
            job.claimed.worker.thread.spawn(timer.in_current_span());
        }
    }
}

impl Claimed {
    async fn save_after_delay(self) {
        sleep(DEFER_TIME).await;
        let mut turn = self.turn_on_worker_thread().await;
        turn.outbox.has_timer = false;
        // Without the job, this would only discard the value that `save_deferred` may still save.
        if turn.outbox.deferred.is_some()
            && self.check_held().is_ok()
            && let Err(failure) = turn.flush(false).await
        {
            self.abort(failure);
        }
    }

    /// Tries to save the deferred value of a function that was dropped or has panicked. Call it on the worker's thread.
    pub(in crate::worker) async fn save_deferred(&self) {
        if self.claimed.run.get().is_none() {
            return;
        }
        let saving = async {
            let mut turn = self.turn_on_worker_thread().await;
            let StepValue { step, value } = turn.outbox.deferred.take()?;
            turn.api().save(&turn.save_request(&step, &value, None)).await.ok()
        };
        _ = timeout(LAST_SAVE_TIMEOUT, saving).await;
    }

    async fn turn_on_worker_thread(&self) -> Turn {
        let outbox = Arc::clone(&self.run().outbox).lock_owned().await;
        Turn { job: self.clone(), outbox, is_on_worker_thread: true }
    }
}
