//! Asks the servers before a run does anything new, so that the job keeps to the path of its earlier runs.

use std::{collections::BTreeSet, sync::atomic::Ordering::Relaxed, time::Duration};

use tokio::{
    sync::Semaphore,
    time::{Instant, sleep},
};

use super::{
    call::{CURRENT_STEP, Call, DROP_TIMEOUT, is_marker, marker_of},
    run::{Key, RunState, suspended},
    turn::{Entry, RETRY_DELAY, Turn},
};
use crate::{
    Claimed, Failure,
    wire::queue::{CHANGED_NAMES_MAX, OutcomeKind, StepName},
    wire::{ProceedRequest, ProceedStatus, SavedResponse},
};

/// How long a held call waits for other branches to make the missed calls, before it stops the job.
const QUIET_TIME: Duration = Duration::from_secs(1);
const HOLD_CHECK_INTERVAL: Duration = Duration::from_millis(100);
const CONCURRENT_REQUESTS_MAX: usize = 16;

/// Limits the connections that a run's parallel steps use.
pub(super) struct ProceedLimit(Semaphore);

impl Default for ProceedLimit {
    fn default() -> Self {
        Self(Semaphore::new(CONCURRENT_REQUESTS_MAX))
    }
}

/// What a run wants to do next.
#[derive(Clone)]
enum Target {
    Step { name: StepName, max_attempts: u32 },
    Wait(StepName),
    End,
}

/// The response to a request that hasn't stopped the job.
enum Decision {
    Allowed,
    Held { reason: String },
}

/// Marks a call as held until it is dropped. It still counts as working, so that a wait doesn't suspend the job and hide it.
struct Held<'call>(&'call Call<'call>);

impl<'call> Held<'call> {
    fn new(call: &'call Call<'call>) -> Self {
        call.was_held.store(true, Relaxed);
        call.job.change(|state| _ = state.held.insert(call.key()));
        Self(call)
    }
}

impl Drop for Held<'_> {
    fn drop(&mut self) {
        self.0.job.change(|state| _ = state.held.remove(&self.0.key()));
    }
}

/// Checks the names of changed steps.
///
/// # Panics
/// If a name is invalid, or there are too many.
pub(in crate::worker) fn parse_changed(names: &[&str]) -> Vec<StepName> {
    assert!(names.len() <= CHANGED_NAMES_MAX, "`changed` takes at most {CHANGED_NAMES_MAX} names");
    let parse = |name: &&str| {
        name.parse().unwrap_or_else(|error| panic!("the name {name:?} in `changed` {error}"))
    };
    names.iter().map(parse).collect()
}

/// The steps and waits that earlier runs have begun.
pub(super) fn begun_calls(history: &SavedResponse) -> impl Iterator<Item = Key> {
    let failed = history.errors.iter().flatten().map(|(name, _)| name);
    let steps = history.steps.keys().chain(failed).chain(&history.started);
    let waits = history.waits.keys().map(|name| (OutcomeKind::Wait, name.clone()));
    steps.map(|name| (OutcomeKind::Step, name.clone())).chain(waits)
}

impl RunState {
    /// Grows whenever a call begins or ends.
    fn progress(&self) -> usize {
        self.calls.len() + self.delivered
    }

    /// Whether only held calls are left, and no branch has moved for a while.
    fn is_stuck(&self) -> bool {
        // A call that an earlier run dropped fails within twice its timeout, and its branch then continues.
        let quiet_time = if self.staying == 0 { QUIET_TIME } else { 3 * DROP_TIMEOUT };
        let is_quiet = self.active_at.is_none_or(|at| at.elapsed() >= quiet_time);
        is_quiet && self.reading == 0 && self.working <= self.held.len() + self.parked_unheld()
    }
}

impl Call<'_> {
    /// Returns when the servers have recorded the step as started, so the caller must run it.
    pub(super) async fn proceed_to_step(&self, max_attempts: u32) -> Result<(), Failure> {
        let target = Target::Step { name: self.name.clone(), max_attempts };
        loop {
            self.admit().await?;
            if self.request_or_hold(&target).await? {
                return self.on_allowed().await;
            }
        }
    }

    /// Returns when the run may begin a wait or a set of children.
    pub(super) async fn proceed_to_wait(&self, history: &SavedResponse) -> Result<(), Failure> {
        let target = Target::Wait(self.name.clone());
        if history.waits.contains_key(&self.name) {
            return Ok(());
        }
        while !self.job.is_caught_up() && !self.request_or_hold(&target).await? {}
        self.on_allowed().await
    }

    /// Saves the markers of the calls that were dropped while they were held.
    async fn on_allowed(&self) -> Result<(), Failure> {
        self.was_held.store(false, Relaxed);
        let mut markers = Vec::new();
        self.job.change(|state| markers = std::mem::take(&mut state.held_markers));
        if markers.is_empty() {
            return Ok(());
        }
        let entries = markers.into_iter().map(Entry::marker).collect();
        self.job.in_turn(|mut turn| async move { turn.save(entries).await }).await
    }

    /// Returns whether the call is allowed. A held call first waits until the run makes progress, or else stops the job.
    async fn request_or_hold(&self, target: &Target) -> Result<bool, Failure> {
        let (job, requested) = (self.job, target.clone());
        let progress = job.state(RunState::progress);
        let decision = job.in_turn(|turn| turn.request_keeping_lease(requested)).await?;
        let Decision::Held { reason } = decision else { return Ok(true) };

        let _held = Held::new(self);
        let has_progressed = |state: &RunState| state.progress() != progress;
        loop {
            job.until(HOLD_CHECK_INTERVAL, has_progressed).await;
            job.check()?;
            if job.state(|state| state.has_ended) {
                return Err(suspended());
            }
            if job.state(has_progressed) {
                return Ok(false);
            }

            job.check_for_parked_steps();
            let (key, target, reason) = (self.key(), target.clone(), reason.clone());
            let stopping = |mut turn: Turn| async move {
                let is_stuck = |state: &RunState| state.held.contains(&key) && state.is_stuck();
                let may_stop = turn.flush(false).await? && turn.job.state(is_stuck);
                Ok(may_stop && turn.request_stop(&target, reason).await?)
            };
            if job.in_turn(stopping).await? {
                return Ok(true);
            }
        }
    }
}

impl Claimed {
    fn is_caught_up(&self) -> bool {
        self.run().is_caught_up.load(Relaxed)
    }

    /// Whether the job may have a path to keep to. A deploy may have made the function return before its first call. A function
    /// that makes only the client's raw calls asks for itself.
    pub(in crate::worker) fn may_be_workflow(&self) -> bool {
        let has_raw_calls = self.claimed.has_made_calls.load(Relaxed);
        self.claimed.run.get().is_some() || self.has_saved && !has_raw_calls
    }

    /// Returns when the job may complete or restart.
    pub(in crate::worker) async fn proceed_to_end(&self) -> Result<(), Failure> {
        let own_steps = usize::from(CURRENT_STEP.try_with(|_| ()).is_ok());
        while !self.in_turn(move |turn| turn.request_end(own_steps)).await? {
            sleep(RETRY_DELAY).await;
            self.check_for_parked_steps();
        }
        Ok(())
    }

    /// The calls of this run, and those that it need not repeat: the markers, and the calls that an earlier run has dropped.
    fn called(&self) -> Vec<Key> {
        let mut called = BTreeSet::new();
        self.state(|state| {
            for call in &state.calls {
                called.insert(call.key.clone());
                called.extend(call.is_dropped.then(|| (OutcomeKind::Step, marker_of(&call.key))));
            }
        });
        if let Some((history, _)) = self.run().history.get() {
            let is_dropped = |key: &Key| history.steps.contains_key(&marker_of(key));
            called.extend(begun_calls(history).filter(|key| is_marker(&key.1) || is_dropped(key)));
        }
        called.into_iter().collect()
    }

    fn proceed_request(&self, target: &Target) -> ProceedRequest {
        let mut request = ProceedRequest::new(self.work_id.clone(), self.token);
        if self.is_caught_up() {
            (request.caught_up, request.called) = (true, None);
        } else {
            (request.called, request.changed) = (Some(self.called()), self.changed().to_vec());
        }
        match target.clone() {
            Target::Step { name, max_attempts } => {
                (request.step, request.max_attempts) = (Some(name), Some(max_attempts));
            }
            Target::Wait(name) => request.wait = Some(name),
            Target::End => {}
        }
        request
    }

    /// Returns `None` if there is no space for the request's value, and an error if the servers have stopped the job.
    async fn send_proceed(&self, request: &ProceedRequest) -> Result<Option<Decision>, Failure> {
        self.check()?;
        let Some(response) = self.write(|| self.api().proceed(request)).await? else {
            return Ok(None);
        };
        self.run().is_caught_up.fetch_or(response.caught_up, Relaxed);

        let reason = response.reason.unwrap_or_default();
        match response.status {
            ProceedStatus::Allowed => Ok(Some(Decision::Allowed)),
            ProceedStatus::Held => Ok(Some(Decision::Held { reason })),
            ProceedStatus::Stopped => {
                tracing::warn!(reason, "the job is stopped");
                Err(suspended())
            }
        }
    }

    /// Sends a request without a value, which a shortage doesn't refuse.
    async fn decide(&self, target: &Target, keep_lease: bool) -> Result<Decision, Failure> {
        let request = ProceedRequest { keep_lease, ..self.proceed_request(target) };
        let no_space = || Failure::new("the cluster has no space to record the job's next call");
        self.send_proceed(&request).await?.ok_or_else(no_space)
    }
}

impl Turn {
    /// Asks without stopping the job, because other branches may still make calls. The request carries the deferred value.
    async fn request_keeping_lease(mut self, target: Target) -> Result<Decision, Failure> {
        let job = self.job.clone();
        job.check()?;
        if self.outbox.deferred.is_some() {
            let save = self.outbox.deferred.clone();
            let request = ProceedRequest { keep_lease: true, save, ..job.proceed_request(&target) };
            if let Some(decision) = job.send_proceed(&request).await? {
                self.outbox.deferred = None;
                return Ok(decision);
            }
            self.flush(false).await?;
        }

        // Earlier requests list all calls so far, and the first response usually makes that needless for the others.
        if job.is_caught_up() {
            drop(self);
        }
        let _permit = job.run().proceed_limit.0.acquire().await;
        if job.state(|state| target.is_dropped(state)) {
            return Ok(Decision::Held { reason: String::new() });
        }
        job.decide(&target, true).await
    }

    /// Returns whether the job may end now. It stops a refused job once no step works, except for the caller's own.
    async fn request_end(mut self, own_steps: usize) -> Result<bool, Failure> {
        let (job, is_saved) = (self.job.clone(), self.flush(false).await?);
        if !job.run().history.initialized() {
            let history = self.read_history().await?;
            self.keep_history(history);
        }
        let has_path =
            job.run().history.get().is_some_and(|entry| begun_calls(&entry.0).next().is_some());
        if !has_path || job.is_caught_up() {
            return Ok(true);
        }

        let Decision::Held { reason } = job.decide(&Target::End, true).await? else {
            return Ok(true);
        };
        let is_idle = job.state(|state| state.working <= state.parked() + own_steps);
        Ok(is_saved && is_idle && self.request_stop(&Target::End, reason).await?)
    }

    /// Repeats a held request without keeping the lease, while no step can start. Returns whether it is allowed after all.
    async fn request_stop(&self, target: &Target, reason: String) -> Result<bool, Failure> {
        let job = &self.job;
        let decision = job.decide(target, false).await.inspect_err(|_| {
            // A heartbeat has overtaken the response.
            if !job.claimed.is_settled.load(Relaxed) && job.claimed.lease.is_lost().is_some() {
                tracing::warn!(reason, "the job is stopped");
            }
        })?;
        job.change(|state| state.active_at = Some(Instant::now()));
        Ok(matches!(decision, Decision::Allowed))
    }
}

impl Target {
    /// Whether this is a step that the function has dropped meanwhile, so that it must not be recorded as started.
    fn is_dropped(&self, state: &RunState) -> bool {
        let Self::Step { name, .. } = self else { return false };
        let mut calls = state.calls.iter().rev();
        let call = calls.find(|call| call.key.0 == OutcomeKind::Step && call.key.1 == *name);
        call.is_some_and(|call| call.is_dropped)
    }
}
