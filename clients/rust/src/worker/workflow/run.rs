//! The state of one run of a workflow's function, and the run's end.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use serde_json::value::RawValue;
use tokio::{
    sync::{Mutex, OnceCell, watch},
    time::{Instant, sleep, timeout},
};

use super::{
    order::Order,
    parked::Watched,
    proceed::{ProceedLimit, begun_calls},
    turn::{Outbox, RETRY_DELAY},
};
use crate::{
    Claimed, Failure,
    wire::SavedResponse,
    wire::queue::{OutcomeKind, StepName},
    worker::failure::Pauses,
};

/// A step or a wait. They have separate names.
pub(super) type Key = (OutcomeKind, StepName);

/// What the calls of one run share.
#[derive(Default)]
pub(in crate::worker) struct Run {
    /// What the job had saved before this run, and when that was read.
    pub(super) history: OnceCell<(SavedResponse, Instant)>,
    pub(super) state: watch::Sender<RunState>,
    pub(super) outbox: Arc<Mutex<Outbox>>,
    /// Whether the run has repeated all calls that the servers require.
    pub(super) is_caught_up: AtomicBool,
    pub(super) proceed_limit: ProceedLimit,
}

#[derive(Default)]
pub(super) struct RunState {
    pub(super) calls: Vec<CallRecord>,
    pub(super) order: Order,
    pub(super) watched: Vec<Watched>,
    /// The number of running reads of children's outcomes.
    pub(super) reading: usize,
    /// The calls that have no outcome yet, and those of them that aren't waiting.
    pub(super) pending: usize,
    pub(super) working: usize,
    /// When a call last began or ended.
    pub(super) active_at: Option<Instant>,
    /// The steps that are in a backoff.
    pub(super) retries: BTreeMap<StepName, StepRetry>,
    pub(super) open_wait: Option<StepName>,
    /// The number of steps that a shutdown holds back.
    pub(super) held_back: usize,
    /// The calls that the servers hold until other branches have caught up.
    pub(super) held: BTreeSet<Key>,
    /// The number of calls that stay pending, because an earlier run has dropped them.
    pub(super) staying: usize,
    /// The markers of dropped calls that the next call must save.
    pub(super) markers: Vec<StepName>,
    /// The markers of held calls. They wait for an allowed call, because a run that has left its path must change nothing.
    pub(super) held_markers: Vec<StepName>,
    /// The number of delivered outcomes, and how many of them were errors or the ends of waits.
    pub(super) delivered: usize,
    pub(super) alarms: usize,
    /// The steps that have made a call themselves. Their outcomes aren't saved.
    pub(super) misused: Vec<StepName>,
    pub(super) has_checkpoint: bool,
    /// The pauses that a step's last attempt has asked for.
    pub(super) pauses: Pauses,
    /// Whether the function has returned or restarts. Its waits and backoffs are then abandoned.
    pub(super) has_ended: bool,
    /// The state with which the job restarts once the function has returned.
    pub(super) restart: Option<Box<RawValue>>,
    /// The error that has ended the run.
    pub(super) error: Option<Failure>,
}

pub(super) struct CallRecord {
    pub(super) key: Key,
    pub(super) is_pending: bool,
    pub(super) is_dropped: bool,
    pub(super) has_failed: bool,
    /// The counts of [`RunState`] at the time of the call.
    pub(super) delivered: usize,
    pub(super) alarms: usize,
}

/// The next attempt of a step.
#[derive(Clone)]
pub(super) struct StepRetry {
    pub(super) at: Instant,
    pub(super) reason: String,
    pub(super) pauses: Pauses,
    /// Whether the time isn't saved, so that the job must not resume earlier.
    pub(super) is_snooze: bool,
}

/// Adds one to a count of the run until it is dropped.
pub(super) struct Counted<'job>(&'job Claimed, fn(&mut RunState) -> &mut usize);

impl<'job> Counted<'job> {
    pub(super) fn new(job: &'job Claimed, count: fn(&mut RunState) -> &mut usize) -> Self {
        job.change(|state| *count(state) += 1);
        Self(job, count)
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.0.change(|state| {
            *self.1(state) -= 1;
            state.active_at = Some(Instant::now());
        });
    }
}

impl RunState {
    /// The latest snooze, or else the earliest retry. It has the longest pause that any retry asks for.
    pub(super) fn next_retry(&self) -> Option<StepRetry> {
        let pauses = self.retries.values().map(|retry| retry.pauses).reduce(Pauses::longest)?;
        let snooze =
            self.retries.values().filter(|retry| retry.is_snooze).max_by_key(|retry| retry.at);
        let next = snooze.or_else(|| self.retries.values().min_by_key(|retry| retry.at))?;
        Some(StepRetry { pauses, ..next.clone() })
    }
}

/// What calls return once the job is released. The worker doesn't report it.
pub(super) fn suspended() -> Failure {
    Failure::new("the job is suspended, or its run has ended")
}

impl Claimed {
    pub(super) fn run(&self) -> &Run {
        self.claimed.run.get_or_init(Box::default)
    }

    pub(super) fn state<T>(&self, read: impl FnOnce(&RunState) -> T) -> T {
        read(&self.run().state.borrow())
    }

    pub(super) fn change(&self, change: impl FnOnce(&mut RunState)) {
        self.run().state.send_modify(change);
    }

    /// Waits until a condition holds or the time is up.
    pub(super) async fn until(&self, time: Duration, holds: impl FnMut(&RunState) -> bool) {
        let mut states = self.run().state.subscribe();
        _ = timeout(time, async { states.wait_for(holds).await.is_ok() }).await;
    }

    /// Ends the run. Returns the first error that has done so, which all later calls return.
    pub(super) fn abort(&self, mut failure: Failure) -> Failure {
        self.change(|state| failure = state.error.get_or_insert_with(|| failure.clone()).clone());
        failure
    }

    /// Fails the job for a mistake in its code.
    pub(super) fn misuse(&self, mistake: impl Into<String>) -> Failure {
        self.abort(Failure::for_good(mistake))
    }

    pub(super) fn check_held(&self) -> Result<(), Failure> {
        let is_gone =
            self.claimed.is_settled.load(Relaxed) || self.claimed.lease.is_lost().is_some();
        if is_gone { Err(self.abort(suspended())) } else { Ok(()) }
    }

    /// Returns an error unless the run may continue.
    pub(super) fn check(&self) -> Result<(), Failure> {
        self.check_held()?;
        self.state(|state| state.error.clone()).map_or(Ok(()), Err)
    }

    /// Whether the job should move to another worker at its next call.
    pub(super) fn is_draining(&self) -> bool {
        *self.claimed.is_ending.borrow() && self.max_attempts > 1
    }

    /// Lets all steps end and save, and returns the attempt's outcome.
    pub(in crate::worker) async fn end_run<T>(
        &self,
        ended: Result<T, Failure>,
    ) -> Result<T, Failure> {
        if self.claimed.run.get().is_none() && (ended.is_err() || !self.may_be_workflow()) {
            return ended;
        }
        self.change(|state| state.has_ended = true);
        // Steps may still run in other tasks.
        self.until(Duration::MAX, |state| state.pending == 0).await;
        if self.state(|state| state.error.is_none() && (ended.is_ok() || state.restart.is_some())) {
            self.proceed_to_end().await?;
        }
        if let Some(state) = self.state(|state| state.restart.clone()) {
            self.in_turn(|turn| turn.restart(state)).await?;
        }
        let is_release = ended.as_ref().is_err_and(|failure| failure.is_release);
        // A release with unsaved outcomes would fail the job.
        while !self.in_turn(|mut turn| async move { turn.flush(true).await }).await? && is_release {
            sleep(RETRY_DELAY).await;
        }
        self.check()?;
        ended.map_err(|mut failure| {
            failure.pauses = failure.pauses.or(self.state(|state| state.pauses));
            failure
        })
    }

    /// The failed steps and children that an operator's retry may run again, because the function can't have acted on their failure.
    pub(in crate::worker) fn forgettable(&self, failure: &Failure) -> Vec<StepName> {
        let Some((history, _)) = self.claimed.run.get().and_then(|run| run.history.get()) else {
            return Vec::new();
        };
        let order = history.order.as_deref().unwrap_or_default();
        let position =
            |key: &Key| order.iter().position(|entry| entry == key).unwrap_or(usize::MAX);
        let raised = failure.step_error().map(|error| error.step.as_str());
        self.state(|state| {
            let Some(last) = state.calls.last() else { return Vec::new() };
            // An earlier run may have got further than this one, and handled the error.
            let called: BTreeSet<_> =
                state.calls.iter().map(|call_record| &call_record.key).collect();
            let is_open_wait = |(kind, name): &Key| {
                let wait = history.waits.get(name).filter(|_| *kind == OutcomeKind::Wait);
                wait.is_some_and(|wait| !wait.read && wait.children.is_none())
            };
            let missed = begun_calls(history).filter(|key| {
                !called.contains(key) && !super::call::is_marker(&key.1) && !is_open_wait(key)
            });
            let furthest = missed.map(|key| position(&key)).max().unwrap_or(0);
            let unhandled = state.calls.iter().filter(|call| {
                call.has_failed && call.alarms == last.alarms && position(&call.key) >= furthest
                    // A step that other values have overtaken may have lost a race.
                    && (call.delivered == last.delivered || raised == Some(call.key.1.as_str()))
            });
            unhandled.map(|call| call.key.1.clone()).collect()
        })
    }
}
