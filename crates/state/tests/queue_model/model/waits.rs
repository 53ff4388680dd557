//! Waits, sleeps and signals (docs/resume.md).

use std::sync::Arc;

use state::{
    CallEffect, CommandReply, JobState, Rejection, Release, SavedRefusal, Signal, StepName, Token,
    Wait, WaitReason, WaitStatus, WaitView, WallMs, WorkflowWait,
};

use super::{
    Job, Model, Rule,
    mailbox::{Key, Message, Receive},
    saved::Item,
};

const YEAR_MS: u64 = 365 * 86_400_000;
/// The longest timeout, which stands for none.
pub(super) const FOREVER_MS: u64 = 100 * YEAR_MS;

/// A wait, or a signal that came before its wait.
#[derive(Clone)]
pub(super) struct WaitItem {
    pub(super) name: StepName,
    /// The value of its signal or its message.
    pub(super) signal: Option<Arc<str>>,
    pub(super) signalled_at: WallMs,
    /// The revision before its signal came.
    pub(super) signalled_rev: u64,
    pub(super) key: Option<Key>,
    pub(super) receive: Option<Receive>,
    /// Whether its child set has ended in time.
    pub(super) has_outcome: bool,
    pub(super) deadline: Option<u64>,
    pub(super) released: Option<Token>,
    pub(super) is_read: bool,
    pub(super) is_sleep: bool,
}

impl WaitItem {
    fn is_signalled(&self) -> bool {
        self.signal.is_some() || self.has_outcome
    }

    pub(super) fn topics(&self) -> &[StepName] {
        self.receive.as_ref().map_or(&[], |receive| &receive.topics)
    }

    pub(super) fn message(&self) -> Option<&Message> {
        self.receive.as_ref()?.message.as_ref()
    }

    /// The wait's signal, as if it had come early.
    pub(super) fn unreached(self) -> Self {
        Self { deadline: None, released: None, ..self }
    }
}

impl Job {
    pub(super) fn waits(&self) -> impl Iterator<Item = &WaitItem> {
        self.saved
            .iter()
            .filter_map(|item| if let Item::Wait(wait) = item { Some(wait) } else { None })
    }

    /// A copy of the wait with this name, or a new wait.
    pub(super) fn wait_named(&self, name: &StepName) -> WaitItem {
        self.waits().find(|wait| wait.name == *name).cloned().unwrap_or_else(|| WaitItem {
            name: name.clone(),
            signal: None,
            signalled_at: WallMs(0),
            signalled_rev: 0,
            key: None,
            receive: None,
            has_outcome: false,
            deadline: None,
            released: None,
            is_read: false,
            is_sleep: false,
        })
    }

    /// The wait for which the job is released now.
    pub(crate) fn waiting_for(&self) -> Option<&StepName> {
        self.waiting.as_ref().filter(|_| self.state_seen() == JobState::Scheduled)
    }
}

impl Model {
    pub(super) fn status_of(&self, wait: &WaitItem) -> WaitStatus {
        match wait.deadline {
            _ if wait.is_signalled() => WaitStatus::Signalled,
            Some(deadline) if deadline <= self.promised() => WaitStatus::TimedOut,
            _ => WaitStatus::Waiting,
        }
    }

    /// Stores a wait in its place, or after everything else.
    pub(super) fn store_wait(&mut self, at: usize, wait: WaitItem, goes_last: bool) {
        let is_it = |item: &Item| item.is_wait(&wait.name);
        self.jobs[at].saved.retain(|item| !(goes_last && is_it(item)));
        match self.jobs[at].saved.iter().position(is_it) {
            Some(index) => self.jobs[at].saved[index] = Item::Wait(wait),
            None => self.keep(at, Item::Wait(wait)),
        }
    }

    pub(super) fn wait(
        &mut self,
        call: &Wait,
        workflow: Option<&WorkflowWait>,
    ) -> Result<CommandReply, Rejection> {
        let Wait { lease, name, timeout_ms, is_sleep, keeps_lease } = call;
        let repeated = |status| Ok(CommandReply::Waited { effect: CallEffect::Duplicate, status });
        if let Some(at) = self.known_or_moved(&lease.job).and(self.position_of(&lease.job))
            && self.jobs[at].wait_named(name).released == Some(lease.token)
            && !keeps_lease
            && self.follows(Rule::WaitsRepeat)
        {
            return repeated(WaitStatus::Waiting);
        }
        let at = self.held_now(lease)?;
        let (mut wait, now) = (self.jobs[at].wait_named(name), self.promised());
        let receive = workflow.filter(|wait| !wait.topics.is_empty());
        let set = self.check_wait_for_set(at, name, receive.is_some())?;
        if wait.is_read || self.is_read_only(at) {
            let status = self.status_of(&wait);
            if status == WaitStatus::Waiting || !wait.is_read && receive.is_some() {
                return self.refuse(at, SavedRefusal::ReadOnly);
            }
            if workflow.is_some() && self.jobs[at].is_unsaved {
                self.encounter("flush repeats a wait");
                self.rev += 1;
                self.store_wait(at, wait, self.follows_8(Rule::FlushesReorderWaits));
            }
            return repeated(status);
        }
        let is_first = wait.deadline.is_none() || self.ignores(Rule::FirstWaitFixesDeadline);
        if is_first {
            (wait.deadline, wait.is_sleep) = (Some(now + timeout_ms.min(&FOREVER_MS)), *is_sleep);
        }
        self.encounter_if(is_first && wait.key.is_some(), "wait finds an early signal");
        if let Some(call) = receive {
            self.receive(at, &mut wait, call)?;
        } else {
            self.check_own_limits(at, |item| item.is_wait(name), 1, "")?;
            if set.is_none() && !is_sleep {
                self.take_by_name(at, &mut wait)?;
            }
        }
        let (mut status, mut deadline) = (self.status_of(&wait), wait.deadline.unwrap());
        let stopping = set.filter(|set| {
            let set = &self.sets[*set];
            let may_run = set.counts().unfinished > 0
                || set.is_cancelling()
                || self.has_cancelled_run(&lease.job);
            status != WaitStatus::Waiting
                && may_run
                && self.follows_10(Rule::ParentsAwaitCancelledRuns)
        });
        if let Some(set) = stopping {
            let pause_ms = (now.saturating_sub(deadline) / 4).clamp(500, 30_000);
            (status, deadline) = (WaitStatus::Waiting, now + pause_ms);
            if self.sets[set].counts().unfinished > 0 && !self.sets[set].is_cancelling() {
                self.cancel_set(set, "timeout cancels children");
            }
        }
        let releases = status == WaitStatus::Waiting && !keeps_lease;
        wait.is_read = status != WaitStatus::Waiting;
        wait.released = releases.then_some(lease.token).or(wait.released);
        let is_outcome = wait.is_read && workflow.is_some();
        self.jobs[at].is_last_item_newest = false;
        self.store_wait(
            at,
            wait,
            is_first || is_outcome && self.follows_8(Rule::WaitsAreOrderedByEnd),
        );
        if let Some(set) = set.filter(|_| !self.ignores(Rule::TimeoutsCancelChildren))
            && status == WaitStatus::TimedOut
        {
            self.cancel_set(set, "timeout cancels children");
        }
        if is_outcome && self.follows_8(Rule::WaitsAreProgress) {
            self.count_outcome(at);
        }
        if releases {
            self.jobs[at].attempts.last_mut().unwrap().ended_by_wait = Some(name.clone());
            let early = workflow
                .and_then(|wait| wait.wake_in_ms)
                .filter(|ms| now + ms < deadline && self.follows_8(Rule::WaitsWakeForSteps));
            self.encounter_if(early.is_some(), "wait wakes early for a step");
            let delay_ms = early.map_or(deadline - now, |ms| ms.max(1));
            self.release(&Release { lease: lease.clone(), delay_ms }, None, false)?;
            self.jobs[at].waiting = stopping.is_none().then(|| name.clone());
            if self.follows_10(Rule::WaitsEndStops) {
                self.end_stop(at, "stop ends with a wait");
            }
            if self.follows(Rule::WaitingJobsDontAge) {
                self.restart_age(at, "age from a timeout");
            }
        } else {
            self.rev += 1;
        }
        Ok(CommandReply::Waited { effect: CallEffect::First, status })
    }

    pub(super) fn signal(
        &mut self,
        signal: &Signal,
        digest: Option<u64>,
    ) -> Result<CommandReply, Rejection> {
        let Signal { job: id, name, value } = signal;
        let text = Key::SignalText(name.clone(), value.clone());
        let digest = digest.filter(|_| self.follows_8(Rule::SignalsIgnoreSpelling));
        let key = digest.map_or(text.clone(), |digest| Key::SignalDigest(name.clone(), digest));
        let is_wake =
            self.position_of(id).is_some_and(|at| self.jobs[at].wait_named(name).is_sleep)
                && self.version >= 10;
        if !is_wake && (self.knows_key(id, &key) || self.knows_key(id, &text)) {
            self.encounter("signal known by its key");
            return Ok(CommandReply::Signalled(CallEffect::Duplicate));
        }
        if let Some(at) = self.known_or_moved(id).and(self.position_of(id))
            && self.jobs[at].wait_named(name).key.is_some_and(|other| other == key || other == text)
        {
            self.encounter_if(
                self.jobs[at].wait_named(name).signal.as_ref() != Some(value),
                "signal repeated in another spelling",
            );
            self.encounter_if(
                self.jobs[at].phase == JobState::Completed,
                "signal repeated after the completion",
            );
            return Ok(CommandReply::Signalled(CallEffect::Duplicate));
        }
        let (_, state) =
            self.known(id).ok_or_else(|| Rejection::JobNotFound { job: id.clone() })?;
        let too_late = Err(Rejection::WrongState { job: id.clone(), state });
        let Some(at) = self.position_of(id) else { return too_late };
        let job = &self.jobs[at];
        let wait = job.wait_named(name);
        if self.set_named(job, name).is_some() {
            return self.refuse(at, SavedRefusal::IsSet);
        }
        if wait.receive.is_some() && self.follows_8(Rule::ReceivesRefuseSignals) {
            return self.refuse(at, SavedRefusal::IsReceive);
        }
        if wait.is_signalled() && self.follows(Rule::FirstSignalStays) {
            return self.refuse(at, SavedRefusal::OtherValue);
        }
        if state.is_terminal()
            && (state != JobState::Failed || self.ignores(Rule::FailedJobsTakeSignals))
        {
            return too_late;
        }
        if self.status_of(&wait) == WaitStatus::TimedOut && self.follows(Rule::TimeoutsStay) {
            return self.refuse(at, SavedRefusal::TimedOut);
        }
        self.check_signal_limits(at, usize::from(wait.deadline.is_none()), value)?;
        let wakes = job.waiting_for() == Some(name) && self.follows(Rule::SignalsWake);
        let has_unread = job.waits().any(|wait| wait.is_signalled() && !wait.is_read);
        if self.is_short
            && has_unread
            && wait.deadline.is_none()
            && self.follows(Rule::ShortageLimitsSignals)
        {
            return self.refuse(at, SavedRefusal::Shortage);
        }
        self.encounter_all(&[
            (wakes, "signal wakes its job"),
            (job.stays, "signal for a failed job past its retention"),
            (job.marks.source.is_some(), "signal for a moved dead letter"),
        ]);
        self.jobs[at].is_last_item_newest = false;
        let (signal, key) = (Some(value.clone()), Some(key));
        let (signalled_at, signalled_rev) = (WallMs(self.wall), self.rev);
        self.store_wait(at, WaitItem { signal, signalled_at, signalled_rev, key, ..wait }, false);
        Ok(self.acknowledge(at, wakes))
    }

    /// A job has got a signal or a message.
    pub(super) fn acknowledge(&mut self, at: usize, wakes: bool) -> CommandReply {
        if wakes {
            self.jobs[at].waiting = None;
            self.schedule(
                at,
                self.jobs[at].not_before.unwrap_or(0).saturating_sub(self.promised()),
            );
            if self.follows(Rule::AgeAfterSignal) {
                self.restart_age(at, "age from a signal");
            }
        } else {
            self.rev += 1;
        }
        CommandReply::Signalled(CallEffect::First)
    }

    fn timeout_of(&self, wait: &WaitItem) -> Option<WallMs> {
        let left_ms = wait.deadline?.saturating_sub(self.promised());
        (left_ms < 50 * YEAR_MS).then_some(WallMs(self.wall + left_ms))
    }

    /// The waits that a read shows, by name.
    pub(crate) fn wait_views<'job>(&self, job: &'job Job) -> Vec<WaitView<'job>> {
        let views = job.waits().filter(|_| job.phase != JobState::Completed).map(|wait| WaitView {
            name: &wait.name,
            status: self.status_of(wait),
            value: wait.signal.as_deref(),
            topic: wait.message().map(|message| &message.topic),
            topics: wait.topics(),
            until: self.timeout_of(wait).filter(|_| self.status_of(wait) == WaitStatus::Waiting),
            is_sleep: wait.is_sleep,
            is_read: wait.is_read,
            children: self.set_named(job, &wait.name).map(|set| self.sets[set].counts()),
        });
        let mut views: Vec<_> = views.collect();
        views.sort_by_key(|view| view.name);
        views
    }

    pub(super) fn obstacle_of_wait(&self, job: &Job) -> Option<WaitReason> {
        let wait =
            job.wait_named(job.waiting_for().filter(|_| self.follows(Rule::WhyNamesSignals))?);
        Some(WaitReason::Signal {
            until: self.timeout_of(&wait),
            is_sleep: wait.is_sleep,
            topics: wait.topics().to_vec(),
            name: wait.name,
        })
    }
}
