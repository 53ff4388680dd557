//! Calls of a job's holder, and cancel.

use std::{collections::BTreeSet, sync::Arc};

use state::{
    AttemptEnd, Backoff, CallEffect, CancelByToken, CommandReply, Complete, Conditions, Fail,
    Heartbeat, HeartbeatItem, HeartbeatItemStatus, HeartbeatResult, JobId, JobState, LeaseRef,
    Rejection, Release, Retry, SavedRefusal, SetLease, Token, WallMs, WorkerId,
};

use super::{
    Attempt, End, Job, Model, Rule,
    unique::{Modes, has_key_twice},
};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Verb {
    Start,
    Complete,
    Fail,
    Release,
    Other,
}

impl Model {
    /// The index of the job held under this token; else what the call returns instead.
    pub(super) fn held(
        &self,
        lease: &LeaseRef,
        verb: Verb,
    ) -> Result<usize, Result<CommandReply, Rejection>> {
        let LeaseRef { job: id, token } = lease;
        let Some((_, state)) = self.known(id) else {
            let moved = self
                .attempt_before_move(lease)
                .filter(|_| self.follows(Rule::CallsRepeatAfterMove));
            let again = moved.and_then(|(attempt, _)| again(verb, attempt, false));
            return Err(again.ok_or_else(|| Rejection::JobNotFound { job: id.clone() }));
        };
        let at = self.position_of(id);
        let job = at.map(|at| &self.jobs[at]);
        let current = job.filter(|job| job.is_leased()).map(|job| job.attempts.last().unwrap());
        if current.is_some_and(|attempt| attempt.token == token.0) {
            return Ok(at.unwrap());
        }
        let spent = self.spent(lease);
        // A tombstone has forgotten the jobs of `then`, but for a while that of a job that left early.
        let grave = self.graves.iter().find(|grave| grave.new.id == *id);
        let knows_then = at.is_some() || grave.is_some_and(|grave| grave.kept_until.is_some());
        if let Some(again) = spent.as_ref().and_then(|attempt| again(verb, attempt, knows_then)) {
            return Err(Ok(again));
        }
        Err(Err(Rejection::StaleToken {
            job: id.clone(),
            current_token: current.map(|attempt| Token(attempt.token)),
            holder: current.map(|attempt| attempt.claim.worker.clone()),
            state,
            ended_as: spent.map(|attempt| attempt.end.unwrap().how),
        }))
    }

    /// The same for a call that has no repeat.
    pub(super) fn held_now(&self, lease: &LeaseRef) -> Result<usize, Rejection> {
        self.held(lease, Verb::Other).map_err(Result::unwrap_err)
    }

    /// The remembered attempt under a token that is not the valid one.
    fn spent(&self, lease: &LeaseRef) -> Option<Attempt> {
        self.known(&lease.job)?;
        let job = self.jobs.iter().find(|job| job.new.id == lease.job);
        let of_job = job.into_iter().flat_map(|job| &job.attempts);
        let grave = self.graves.iter().find(|grave| grave.new.id == lease.job);
        let of_grave = grave.and_then(|grave| grave.last.as_ref());
        of_job.chain(of_grave).find(|attempt| attempt.token == lease.token.0).cloned()
    }

    /// `expires_in` only holds until the first attempt.
    pub(super) fn end_attempt(
        &mut self,
        at: usize,
        attempt_end: AttemptEnd,
        error: Option<Arc<str>>,
    ) {
        if !self.jobs[at].ages() {
            self.jobs[at].expires_at = None;
        }
        let end = End { error, ..End::plain(attempt_end, self.wall) };
        self.jobs[at].attempts.last_mut().unwrap().end = Some(end);
    }

    fn run(&mut self, at: usize) {
        if self.jobs[at].phase == JobState::Claimed {
            self.transition(at, |job| job.phase = JobState::Running);
        }
    }

    pub(super) fn start(&mut self, lease: &LeaseRef) -> Result<CommandReply, Rejection> {
        let at = match self.held(lease, Verb::Start) {
            Ok(at) => at,
            Err(otherwise) => return otherwise,
        };
        self.run(at);
        let attempt = self.jobs[at].attempts.last_mut().unwrap();
        let effect = if attempt.started { CallEffect::Duplicate } else { CallEffect::First };
        attempt.started = true;
        Ok(CommandReply::Started(effect))
    }

    pub(super) fn heartbeat(&mut self, heartbeat: &Heartbeat) -> CommandReply {
        let mut worker = heartbeat.worker.clone();
        let mut items = Vec::new();
        for item in &heartbeat.items {
            let (status, holder) = self.beat(item);
            worker = worker.or(holder);
            let LeaseRef { job, token } = item.lease.clone();
            items.push(HeartbeatResult { job, token, status });
        }
        let Some(worker) = worker else { return CommandReply::Heartbeat { items, drain: false } };
        self.record_heartbeat_of(&worker);
        CommandReply::Heartbeat { items, drain: self.is_draining(&worker) }
    }

    /// What became of the lease, and who holds it if it was extended.
    fn beat(&mut self, item: &HeartbeatItem) -> (HeartbeatItemStatus, Option<WorkerId>) {
        let Ok(at) = self.held(&item.lease, Verb::Start) else {
            let end = self.spent(&item.lease).and_then(|attempt| attempt.end);
            return match end.map(|end| end.how) {
                Some(AttemptEnd::Cancelled) => {
                    self.extend_cancelled_run(&item.lease, item.lease_ms);
                    (HeartbeatItemStatus::CancelRequested, None)
                }
                _ => (HeartbeatItemStatus::Lost, None),
            };
        };
        self.run(at);
        let (clock, has_no_end) = (self.clock, self.ignores(Rule::RunMax));
        let job = &mut self.jobs[at];
        let ends_by = job.ends_by.filter(|_| !has_no_end);
        let requested = item.lease_ms.map_or(job.lease_ms, |ms| ms.clamp(100, 43_200_000));
        job.deadline = job.deadline.max(clock + requested);
        let is_cut = ends_by.is_some_and(|by| by < job.deadline);
        job.deadline = ends_by.map_or(job.deadline, |by| by.min(job.deadline));
        if item.progress.is_some() {
            job.progress.clone_from(&item.progress);
        }
        let lease_expires_in_ms = job.deadline.saturating_sub(clock);
        let holder = job.attempts.last().unwrap().claim.worker.clone();
        if is_cut {
            self.encounter("heartbeat that extends no further");
        }
        (HeartbeatItemStatus::Extended { lease_expires_in_ms }, Some(holder))
    }

    pub(super) fn complete(
        &mut self,
        complete: &Complete,
        conditions: &[Conditions],
        modes: &Modes,
    ) -> Result<CommandReply, Rejection> {
        self.record_report(&complete.lease);
        let at = match self.held(&complete.lease, Verb::Complete) {
            Ok(at) => at,
            Err(mut otherwise) => {
                if let Ok(CommandReply::Completed { follow_ups, .. }) = &mut otherwise {
                    follow_ups.truncate(complete.follow_ups.len());
                }
                return otherwise;
            }
        };
        self.may_add(&complete.follow_ups, conditions, modes)?;
        let new = self.new_among(&complete.follow_ups, modes);
        for queue in new.iter().map(|entry| &entry.0.queue).collect::<BTreeSet<_>>() {
            let sizes = new
                .iter()
                .filter(|entry| entry.0.queue == *queue)
                .map(|entry| entry.0.payload.bytes.len());
            let job = &self.jobs[at];
            let takes_place = matches!(sizes.collect::<Vec<_>>()[..], [size] if size <= job.new.payload.bytes.len())
                && *queue == job.new.queue
                && self.set_above(job).is_none();
            if self.version == 9 && !takes_place {
                self.raised_room(queue, (1, 0), |limit, page| 2 * limit + page)?;
            }
        }
        self.end_attempt(at, AttemptEnd::Completed, None);
        self.jobs[at].result.clone_from(&complete.result);
        self.finish(at, JobState::Completed);
        self.drop_values(at);
        let follow_ups = self.add_all(&complete.follow_ups, conditions, modes, &BTreeSet::new());
        // A dead letter that made way for one of them may have stood before it.
        let at = self.position_of(&complete.lease.job).unwrap();
        let end = self.jobs[at].attempts.last_mut().unwrap().end.as_mut().unwrap();
        end.then.clone_from(&follow_ups);
        self.encounter_if(has_key_twice(&complete.follow_ups, &follow_ups), "key twice in then");
        self.record_keys_of_then(at, &complete.follow_ups, modes);
        Ok(CommandReply::Completed { effect: CallEffect::First, follow_ups })
    }

    pub(super) fn fail(&mut self, fail: &Fail) -> Result<CommandReply, Rejection> {
        self.record_report(&fail.lease);
        let at = match self.held(&fail.lease, Verb::Fail) {
            Ok(at) => at,
            Err(otherwise) => return otherwise,
        };
        if fail.retry == Retry::WorkerGone && self.is_free_attempt(at) {
            self.lose(at, AttemptEnd::WorkerDown);
            return Ok(CommandReply::Retrying {
                effect: CallEffect::First,
                run_at: WallMs(self.wall),
            });
        }
        self.end_attempt(at, AttemptEnd::Failed, fail.error.clone());
        let job = &self.jobs[at];
        let wait = match fail.retry {
            Retry::Never | Retry::NeverInPlace => None,
            Retry::After(ms) => Some(ms),
            Retry::WorkerGone => Some(0),
            Retry::Backoff | Retry::Interrupted => {
                Some(backoff(&job.new.backoff, &job.new.id, job.used))
            }
        };
        let may_move = fail.retry != Retry::NeverInPlace || self.ignores(Rule::FailsInPlace);
        let next = if fail.retry == Retry::Interrupted
            && self.follows_8(Rule::InterruptionsAreFree)
            && self.is_free_attempt(at)
        {
            self.encounter("free interruption");
            self.set_suspect(at, false);
            self.resume(at);
            Some(0)
        } else if matches!(fail.retry, Retry::WorkerGone | Retry::Interrupted) && self.version >= 10
        {
            let wait = self.count_loss(at);
            self.after_failure(at, Some(wait), may_move)
        } else {
            self.set_suspect(at, false);
            self.after_failure(at, wait, may_move)
        };
        let Some(wait) = next else {
            return Ok(CommandReply::Failed(CallEffect::First));
        };
        let run_at = self.wall + wait;
        self.jobs[at].attempts.last_mut().unwrap().end.as_mut().unwrap().run_at = Some(run_at);
        Ok(CommandReply::Retrying { effect: CallEffect::First, run_at: WallMs(run_at) })
    }

    pub(super) fn release(
        &mut self,
        release: &Release,
        reason: Option<Arc<str>>,
        is_unstarted: bool,
    ) -> Result<CommandReply, Rejection> {
        self.record_report(&release.lease);
        let at = match self.held(&release.lease, Verb::Release) {
            Ok(at) => at,
            Err(otherwise) => return otherwise,
        };
        let has_started = self.jobs[at].attempts.last().unwrap().started
            && self.follows(Rule::StartPreventsRefund);
        self.encounter_if(is_unstarted && has_started, "unstarted release after a start");
        let (is_unstarted, deadline) = (is_unstarted && !has_started, self.jobs[at].expires_at);
        let is_wait = self.jobs[at].attempts.last().unwrap().ended_by_wait.is_some();
        let is_snooze = release.delay_ms > 0 && !is_unstarted && !is_wait;
        let (backoff_ms, has_children) =
            self.page_backoff(at).filter(|_| is_snooze).unwrap_or_default();
        self.end_attempt(at, AttemptEnd::Released, reason);
        self.jobs[at].attempts.last_mut().unwrap().is_unstarted = is_unstarted;
        if !is_unstarted {
            self.set_suspect(at, false);
        }
        if is_snooze {
            self.snooze_steps(at, release.lease.token.0);
        }
        if is_unstarted && self.follows(Rule::UnstartedJobsExpire) {
            self.jobs[at].expires_at = deadline;
        }
        self.jobs[at].used -= 1;
        let expiry = self.jobs[at].expires_at.filter(|_| !self.jobs[at].ages());
        if self.jobs[at].is_unsaved && self.follows_8(Rule::UnsavedReleasesFail) {
            self.encounter("unsaved job fails at its release");
            self.finish(at, JobState::Failed);
        } else if self.ends_as_superseded(at) {
            self.encounter("superseded at its release");
            self.finish(at, JobState::Cancelled);
        } else if expiry.is_some_and(|expiry| expiry <= self.promised())
            && self.follows(Rule::LateReleaseExpires)
        {
            self.encounter("expired at its release");
            self.finish(at, JobState::Expired);
        } else {
            self.encounter_if(expiry.is_some(), "expiry stays after a release");
            let inherited =
                self.jobs[at].not_before.map_or(0, |end| end.saturating_sub(self.promised()));
            self.encounter_if(backoff_ms > release.delay_ms, "parent backs off from a page");
            self.schedule(at, release.delay_ms.max(inherited).max(backoff_ms));
        }
        if is_unstarted {
            self.refund_queue(at, release.lease.token.0);
            self.refund_share(at, release.lease.token.0);
        } else if has_children {
            self.extend_age_since_8(at, Rule::AgeAfterPageBackoff, "age from a page's backoff");
        } else {
            self.extend_age_at_release(at, release.delay_ms);
        }
        self.protect_delay(at, release.delay_ms);
        self.shorten_history(at);
        Ok(CommandReply::Released(CallEffect::First))
    }

    pub(super) fn set_lease(&mut self, set: &SetLease) -> Result<CommandReply, Rejection> {
        let at = self.held_now(&set.lease)?;
        if set.lease_ms == 0 {
            self.encounter("lease ended at once");
            self.lose(at, AttemptEnd::Expired);
            return Ok(CommandReply::LeaseSet);
        }
        let requested = self.clock + set.lease_ms.clamp(100, 43_200_000);
        let job = &self.jobs[at];
        let (before, deadline) =
            (job.deadline, job.ends_by.map_or(requested, |by| by.min(requested)));
        self.encounter(if deadline < before { "lease shortened" } else { "lease lengthened" });
        self.jobs[at].deadline =
            if self.ignores(Rule::LeasesShorten) { deadline.max(before) } else { deadline };
        Ok(CommandReply::LeaseSet)
    }

    pub(super) fn cancel_late(
        &mut self,
        cancel: &CancelByToken,
    ) -> Result<CommandReply, Rejection> {
        let LeaseRef { job: id, token } = &cancel.lease;
        if self.follows(Rule::LateCancelsReachLetters)
            && let Some(at) = self.position_of(id)
            && self.attempt_before_move(&cancel.lease).is_some_and(|entry| *entry.1 == cancel.queue)
        {
            if self.jobs[at].is_unfinished() && !self.has_foreign_descendants(at) {
                self.encounter("dead letter cancelled late");
                self.cancel_job(at);
            }
            return Ok(CommandReply::Cancelled(CallEffect::First));
        }
        let job = self.position_of(id).filter(|_| !self.is_hidden(id)).map(|at| &self.jobs[at]);
        let had_token =
            job.is_some_and(|job| job.attempts.iter().any(|attempt| attempt.token == token.0));
        let is_there = job.is_some_and(|job| job.new.queue == cancel.queue);
        let is_awaited = job.is_some_and(Job::is_unfinished)
            && self.is_awaited(id)
            && !self.ignores(Rule::LateCancelsSpareAwaitedJobs);
        let is_child = job.is_some_and(|job| job.is_unfinished() && self.set_above(job).is_some())
            && !self.ignores(Rule::LateCancelsSpareChildren);
        self.encounter_all(&[
            (had_token && is_there && is_child, "late cancel spares a child"),
            (had_token && !is_there, "late cancel of a job in another queue"),
            (had_token && is_there && job.unwrap().is_unfinished(), "cancelled late"),
        ]);
        if !had_token
            || is_awaited
            || is_child
            || !is_there && !self.ignores(Rule::LateCancelsStayInTheirQueue)
        {
            return Err(Rejection::JobNotFound { job: id.clone() });
        }
        self.cancel(id)
    }

    pub(super) fn cancel(&mut self, id: &JobId) -> Result<CommandReply, Rejection> {
        let Some((_, state)) = self.known(id) else {
            return Err(Rejection::JobNotFound { job: id.clone() });
        };
        if state == JobState::Cancelled {
            return Ok(CommandReply::Cancelled(CallEffect::Duplicate));
        }
        if state.is_terminal() {
            return Err(Rejection::WrongState { job: id.clone(), state });
        }
        let at = self.position_of(id).unwrap();
        if self.has_foreign_descendants(at) && !self.ignores(Rule::CancelsStayInReach) {
            return self.refuse(at, SavedRefusal::ForeignChildren);
        }
        self.cancel_job(at);
        Ok(CommandReply::Cancelled(CallEffect::First))
    }

    pub(super) fn cancel_job(&mut self, at: usize) {
        self.record_cancelled_run(at);
        if self.jobs[at].is_leased() {
            self.end_attempt(at, AttemptEnd::Cancelled, None);
        }
        self.finish(at, JobState::Cancelled);
    }
}

/// What the call that ended an attempt, or started it, returns again.
fn again(verb: Verb, attempt: &Attempt, knows_then: bool) -> Option<CommandReply> {
    let end = attempt.end.as_ref()?;
    let effect = CallEffect::Duplicate;
    let then = end.then.iter().filter(|_| knows_then);
    match (verb, end.how) {
        (Verb::Start, _) if attempt.started => Some(CommandReply::Started(effect)),
        (Verb::Complete, AttemptEnd::Completed) => {
            Some(CommandReply::Completed { effect, follow_ups: then.cloned().collect() })
        }
        (Verb::Fail, AttemptEnd::Failed) => Some(match end.run_at {
            Some(run_at) => CommandReply::Retrying { effect, run_at: WallMs(run_at) },
            None => CommandReply::Failed(effect),
        }),
        (Verb::Release, AttemptEnd::Released) => Some(CommandReply::Released(effect)),
        _ => None,
    }
}

/// The wait after attempt n; the draw is the one thing that must be known to be foretold.
pub(super) fn backoff(backoff: &Backoff, id: &JobId, attempt: u32) -> u64 {
    let mut wait = u128::from(backoff.initial_ms);
    for _ in 1..attempt {
        wait = (wait * u128::from(backoff.factor_thousandths) / 1000).min(u128::from(u64::MAX));
    }
    let wait = u64::try_from(wait.min(u128::from(backoff.max_ms))).unwrap();
    let spread = wait * u64::from(backoff.jitter_thousandths) / 1000;
    let drawn = xxhash_rust::xxh3::xxh3_64_with_seed(id.as_str().as_bytes(), attempt.into());
    wait - spread + drawn % (2 * spread + 1)
}
