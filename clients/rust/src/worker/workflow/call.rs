//! One step or wait of the function.
//!
//! `select!` and `try_join!` drop the calls that lose. If the function then makes another call, each loser is saved as a marker, and
//! stays pending in later runs. So every run has the same winner, and a loser never runs after the function has moved on.

use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use data_encoding::HEXLOWER;
use ring::digest::{SHA256, digest};
use tokio::{
    task::yield_now,
    time::{Instant, sleep},
};

use super::{
    run::{CallRecord, Counted, Key, suspended},
    turn::Entry,
};
use crate::{
    Claimed, Failure, StepError,
    wire::SavedResponse,
    wire::queue::{OutcomeKind, StepName},
};

const MARKER_PREFIX: &str = "quorate: dropped ";
/// If nothing else happens for this long, a call that an earlier run dropped fails, because nothing will drop it again.
pub(super) const DROP_TIMEOUT: Duration = Duration::from_secs(1);

tokio::task_local! {
    /// The step whose function is being polled.
    pub(super) static CURRENT_STEP: StepName;
}

pub(super) fn is_marker(name: &StepName) -> bool {
    name.as_str().starts_with(MARKER_PREFIX)
}

/// The name of the step whose presence says that a call was dropped.
pub(super) fn marker_of((kind, name): &Key) -> StepName {
    let kind = if *kind == OutcomeKind::Step { "step" } else { "wait" };
    let named = |name: &str| StepName::parse(&format!("{MARKER_PREFIX}{kind} {name}"));
    let hash = || HEXLOWER.encode(digest(&SHA256, name.as_str().as_bytes()).as_ref());
    named(name.as_str()).or_else(|_| named(&hash())).expect("a hash fits into a name")
}

/// A call that the function awaits. It counts as working unless it is in [`Call::idle`].
pub(super) struct Call<'job> {
    pub(super) job: &'job Claimed,
    pub(super) name: StepName,
    kind: OutcomeKind,
    index: usize,
    /// Whether a drop must be saved.
    needs_marker: bool,
    /// Whether the servers have held the call, and not allowed it since.
    pub(super) was_held: AtomicBool,
}

/// Counts a call as waiting until it is dropped.
pub(super) struct Idle<'job>(&'job Claimed);

impl Drop for Idle<'_> {
    fn drop(&mut self) {
        self.0.change(|state| state.working += 1);
    }
}

impl Claimed {
    /// Returns an error unless the function may make a call here.
    pub(super) fn check_call(&self, what: &str) -> Result<(), Failure> {
        if let Ok(step) = CURRENT_STEP.try_with(StepName::clone) {
            self.change(|state| state.misused.push(step.clone()));
            return Err(self.misuse(format!(
                "{what} is inside the step {step}, which a replay skips: move it into the job's function"
            )));
        }
        self.check()?;
        if self.state(|state| state.has_ended) { Err(suspended()) } else { Ok(()) }
    }

    /// What the job had saved before this run.
    pub(super) async fn history(&self) -> Result<&(SavedResponse, Instant), Failure> {
        let history = &self.run().history;
        if !history.initialized() {
            self.in_turn(|turn| async move { turn.load().await }).await?;
        }
        history.get().ok_or_else(suspended)
    }

    pub(super) fn parse_name(&self, name: &str) -> Result<StepName, Failure> {
        name.parse().map_err(|error| self.misuse(format!("the name {name:?} {error}")))
    }

    /// Begins a call, and returns it with the job's history.
    pub(super) async fn begin(
        &self,
        kind: OutcomeKind,
        name: &str,
    ) -> Result<(Call<'_>, &SavedResponse), Failure> {
        self.check_call(name)?;
        let (mut call, markers) = Call::register(self, (kind, self.parse_name(name)?))?;
        if !markers.is_empty() {
            let entries = markers.into_iter().map(Entry::marker).collect();
            // The task saves them even if this call is dropped too.
            self.in_turn(|mut turn| async move { turn.save(entries).await }).await?;
        }
        // All branches of a `select!` or a `join!` register before a replayed outcome is delivered.
        yield_now().await;
        let (history, _) = self.history().await?;
        if history.steps.contains_key(&marker_of(&call.key())) {
            call.needs_marker = false;
            return Err(call.stay_pending().await);
        }
        if kind == OutcomeKind::Wait {
            call.open()?;
            call.proceed_to_wait(history).await?;
        }
        Ok((call, history))
    }
}

impl<'job> Call<'job> {
    /// Also returns the markers of the calls that were dropped before this one.
    fn register(job: &'job Claimed, key: Key) -> Result<(Self, Vec<StepName>), Failure> {
        let (kind, name) = key.clone();
        let (mut index, mut markers, mut is_repeated) = (0, Vec::new(), false);
        job.change(|state| {
            is_repeated = state.calls.iter().any(|call_record| call_record.key == key);
            (index, markers) = (state.calls.len(), std::mem::take(&mut state.markers));
            let (delivered, alarms) = (state.delivered, state.alarms);
            state.calls.push(CallRecord {
                key,
                is_pending: true,
                is_dropped: false,
                has_failed: false,
                delivered,
                alarms,
            });
            (state.pending, state.working) = (state.pending + 1, state.working + 1);
            state.active_at = Some(Instant::now());
        });
        let call =
            Self { job, name, kind, index, needs_marker: true, was_held: AtomicBool::new(false) };
        if is_repeated {
            let name = &call.name;
            return Err(job.misuse(format!(
                "the name {name} is used twice: in a loop, put a counter into it"
            )));
        }
        if job.state(|state| state.has_checkpoint) {
            return Err(job.misuse(super::wait::MIXED));
        }
        Ok((call, markers))
    }

    fn open(&self) -> Result<(), Failure> {
        let mut open = self.name.clone();
        self.job.change(|state| open = state.open_wait.get_or_insert_with(|| open.clone()).clone());
        if open == self.name {
            return Ok(());
        }
        Err(self.job.misuse(format!(
            "the job waits for {open} and {} at once: await them in turn, or use `receive` with several topics",
            self.name
        )))
    }

    pub(super) fn key(&self) -> Key {
        (self.kind, self.name.clone())
    }

    async fn stay_pending(self) -> Failure {
        let (idle, _staying) = (self.idle(), Counted::new(self.job, |state| &mut state.staying));
        loop {
            sleep(DROP_TIMEOUT).await;
            if let Err(ended) = self.job.check_call(self.name.as_str()) {
                return ended;
            }
            let is_quiet = |at: Instant| at.elapsed() >= DROP_TIMEOUT;
            if self
                .job
                .state(|run| run.working <= run.held.len() && run.active_at.is_none_or(is_quiet))
            {
                break;
            }
        }
        drop(idle);
        let message = "an earlier run dropped it before its end, and continued without it";
        let failure = StepError::failure(
            &format!("{} has no outcome", self.name),
            &self.name,
            message.into(),
        );
        self.job.change(|state| state.alarms += 1);
        failure
    }

    /// Lets other calls release the job while this one waits.
    pub(super) fn idle(&self) -> Idle<'job> {
        self.job.change(|state| state.working -= 1);
        Idle(self.job)
    }

    /// Returns when the function may get the outcome.
    pub(super) async fn deliver(mut self, has_failed: bool) {
        self.job.await_order(&self.key()).await;
        self.needs_marker = false;
        self.job.change(|state| {
            state.calls[self.index].has_failed = has_failed;
            state.delivered += 1;
            state.alarms += usize::from(has_failed || self.kind == OutcomeKind::Wait);
        });
    }
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        let marker = self.needs_marker.then(|| marker_of(&self.key()));
        self.job.change(|state| {
            (state.pending, state.working) = (state.pending - 1, state.working - 1);
            state.active_at = Some(Instant::now());
            state.calls[self.index].is_dropped = marker.is_some();
            if self.was_held.load(Relaxed) {
                state.held_markers.extend(marker);
            } else {
                state.markers.extend(marker);
            }
            state.calls[self.index].is_pending = false;
            state.order.pass(&self.key());
            if self.kind == OutcomeKind::Step {
                state.retries.remove(&self.name);
            } else {
                state.open_wait.take_if(|name| *name == self.name);
            }
        });
    }
}
