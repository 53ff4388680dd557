//! The calls of lease holders (start, heartbeat, a new end of the lease, complete, fail, release), and cancelling jobs.

use bytes::Bytes;

use crate::{
    AttemptEnd, CallEffect, Cancel, CancelByToken, CommandReply, Complete, CompleteUnique,
    CompleteWithConditions, Delay, Fail, Heartbeat, HeartbeatItem, HeartbeatItemStatus,
    HeartbeatResult, JobId, JobNumber, JobState, LeaseRef, QueueName, Rejection, Release,
    ReleaseWithDetails, Retry, SetLease, State, Version,
    jobs::{
        enqueue::AddJobs,
        idempotency::{LeaseHolderCall, NewOrRepeatedCall},
        suspects::Loss,
    },
    model::{
        backoff,
        job::{AttemptFlags, AttemptOutcome, EndState, Job, Phase},
        lease,
    },
    queues::retry_policy::RetryDecision,
    state::FoundJobOrTombstone,
};

/// A completion, in any of the log's variants.
pub(crate) struct Completion {
    lease: LeaseRef,
    result: Option<Bytes>,
    follow_ups: AddJobs,
}

impl From<Complete> for Completion {
    fn from(Complete { lease, result, follow_ups }: Complete) -> Self {
        Self { lease, result, follow_ups: AddJobs::plain(follow_ups) }
    }
}

impl From<CompleteWithConditions> for Completion {
    fn from(CompleteWithConditions { complete, conditions }: CompleteWithConditions) -> Self {
        let mut completion = Self::from(complete);
        completion.follow_ups.conditions = conditions;
        completion
    }
}

impl From<CompleteUnique> for Completion {
    fn from(CompleteUnique { with, modes }: CompleteUnique) -> Self {
        let mut completion = Self::from(with);
        completion.follow_ups.modes = modes;
        completion
    }
}

impl State {
    pub(crate) fn start(&mut self, lease: &LeaseRef) -> Result<CommandReply, Rejection> {
        let number = match self.check_lease_call(lease, LeaseHolderCall::Start)? {
            NewOrRepeatedCall::New(number) => number,
            NewOrRepeatedCall::Repeated(reply) => return Ok(reply),
        };
        let job = self.job_by_number(number);
        if job.last_attempt_has(AttemptFlags::STARTED) {
            return Ok(CommandReply::Started(CallEffect::Duplicate));
        }

        if job.state() == JobState::Claimed {
            self.transition(number, start_running);
        }
        self.job_mut(number).flag_last_attempt(AttemptFlags::STARTED);
        Ok(CommandReply::Started(CallEffect::First))
    }

    pub(crate) fn heartbeat(&mut self, heartbeat: &Heartbeat) -> CommandReply {
        let result_of = |item: &HeartbeatItem| HeartbeatResult {
            job: item.lease.job.clone(),
            token: item.lease.token,
            status: self.extend_lease(item),
        };
        let items: Vec<HeartbeatResult> = heartbeat.items.iter().map(result_of).collect();
        let drain = self.record_heartbeat(heartbeat, &items);
        CommandReply::Heartbeat { items, drain }
    }

    fn extend_lease(&mut self, item: &HeartbeatItem) -> HeartbeatItemStatus {
        let LeaseRef { job: id, token } = &item.lease;
        let (number, state) = match self.find(id) {
            Some(FoundJobOrTombstone::Job(job)) if job.lease_under(*token).is_some() => {
                (job.number, job.state())
            }
            _ if self.ended_as(&item.lease) == Some(AttemptEnd::Cancelled) => {
                self.extend_cancelled_run(&item.lease, item.lease_ms);
                return HeartbeatItemStatus::CancelRequested;
            }
            _ => return HeartbeatItemStatus::Lost,
        };
        if state == JobState::Claimed {
            self.transition(number, start_running);
        }

        let clock = self.clock;
        let mut lease_expires_in_ms = 0;
        self.edit_deadline(number, |job| {
            let ends_by = job.conditions().and_then(|conditions| conditions.ends_by);
            if let Phase::Leased(lease) = &mut job.phase {
                lease.extend(clock, item.lease_ms);
                lease.deadline = ends_by.map_or(lease.deadline, |by| lease.deadline.min(by));
                lease_expires_in_ms = lease.remaining_ms(clock);
            }
        });
        if item.progress.is_some() {
            self.edit_size(number, |job| job.output_mut().progress.clone_from(&item.progress));
        }
        HeartbeatItemStatus::Extended { lease_expires_in_ms }
    }

    pub(crate) fn set_lease(&mut self, set: &SetLease) -> Result<CommandReply, Rejection> {
        let number = self.leased_job(&set.lease)?;
        if set.lease_ms == 0 {
            self.lose_lease(number, AttemptEnd::Expired);
            return Ok(CommandReply::LeaseSet);
        }
        let deadline = self.clock.after(lease::in_range(set.lease_ms));
        self.edit_deadline(number, |job| {
            let ends_by = job.conditions().and_then(|conditions| conditions.ends_by);
            if let Phase::Leased(lease) = &mut job.phase {
                lease.deadline = ends_by.map_or(deadline, |by| deadline.min(by));
            }
        });
        Ok(CommandReply::LeaseSet)
    }

    pub(crate) fn complete(&mut self, completion: Completion) -> Result<CommandReply, Rejection> {
        let Completion { lease, result, follow_ups } = completion;
        self.handle_cancelled_run_report(&lease);
        let call = LeaseHolderCall::Complete(follow_ups.jobs.len());
        let number = match self.check_lease_call(&lease, call)? {
            NewOrRepeatedCall::New(number) => number,
            NewOrRepeatedCall::Repeated(reply) => return Ok(reply),
        };
        let follow_ups = self.validate_jobs(follow_ups)?;
        self.check_follow_ups(number, &follow_ups)?;

        let outcome = AttemptOutcome::without_error(AttemptEnd::Completed, self.wall);
        let phase = self.ended_phase(EndState::Completed);
        let mut has_saved_values = false;
        self.transition(number, |job| {
            has_saved_values = job.saved().is_some();
            job.end_attempt(outcome);
            job.phase = phase;
            if result.is_some() {
                job.output_mut().result = result;
            }
        });
        if has_saved_values {
            self.drop_values(number);
        }

        // The job keeps the replies, for a repeat of this call.
        let follow_ups = self.enqueue(follow_ups);
        if !follow_ups.is_empty() {
            self.edit_size(number, |job| {
                job.output_mut().follow_ups.insert(lease.token, follow_ups.clone());
            });
        }
        Ok(CommandReply::Completed { effect: CallEffect::First, follow_ups })
    }

    pub(crate) fn fail(&mut self, fail: &Fail) -> Result<CommandReply, Rejection> {
        self.handle_cancelled_run_report(&fail.lease);
        let number = match self.check_lease_call(&fail.lease, LeaseHolderCall::Fail)? {
            NewOrRepeatedCall::New(number) => number,
            NewOrRepeatedCall::Repeated(reply) => return Ok(reply),
        };
        let job = self.job_by_number(number);
        if fail.retry == Retry::WorkerGone && self.is_free_attempt(&job) {
            self.lose_lease(number, AttemptEnd::WorkerDown);
            return Ok(CommandReply::Retrying { effect: CallEffect::First, run_at: self.wall });
        }

        let decision = match fail.retry {
            Retry::NeverInPlace => RetryDecision::Fails,
            Retry::Interrupted if self.is_free_attempt(&job) => RetryDecision::Resumes,
            retry => self.retry_decision(&job, retry != Retry::Never),
        };
        let wait_ms = match (&decision, fail.retry) {
            (RetryDecision::Moves(_) | RetryDecision::Resumes, _)
            | (_, Retry::Never | Retry::NeverInPlace | Retry::WorkerGone) => 0,
            (RetryDecision::Fails, _) if !job.marks().is_superseded => 0,
            (_, Retry::After(ms)) => ms,
            (_, Retry::Backoff | Retry::Interrupted) => {
                backoff::wait_ms(&job.attributes.backoff, &job.id, job.attempts_used)
            }
        };

        let is_crash = matches!(fail.retry, Retry::WorkerGone | Retry::Interrupted);
        let Loss { wait_ms, error } = if is_crash && self.version >= Version::TENTH {
            self.handle_lost_attempt(number, &decision, fail.error.clone())
        } else {
            self.set_suspect(number, false);
            Loss { wait_ms, error: fail.error.clone() }
        };

        let runs_again = !matches!(decision, RetryDecision::Fails | RetryDecision::IsSuperseded);
        let run_at = runs_again.then(|| self.wall.after(wait_ms));
        let ended = AttemptOutcome { end: AttemptEnd::Failed, at: self.wall, error, run_at };
        self.end_without_success(number, ended, (decision, wait_ms));
        Ok(match run_at {
            Some(run_at) => CommandReply::Retrying { effect: CallEffect::First, run_at },
            None => CommandReply::Failed(CallEffect::First),
        })
    }

    /// A job's backoff if its attempt fails now, raised to `min_ms` as far as that leaves it half of its remaining age.
    pub fn backoff_at_least(&self, id: &JobId, min_ms: u64) -> Option<u64> {
        let FoundJobOrTombstone::Job(job) = self.find(id)? else { return None };
        let left_ms = job
            .expires_at()
            .filter(|_| job.ages())
            .map_or(u64::MAX, |at| at.0.saturating_sub(self.promised_clock().0));
        Some(
            backoff::wait_ms(&job.attributes.backoff, id, job.attempts_used)
                .max(min_ms.min(left_ms / 2)),
        )
    }

    /// Ends an attempt that failed or lost its lease. If the job gets another one, it waits for `wait_ms` first.
    pub(crate) fn end_without_success(
        &mut self,
        number: JobNumber,
        ended: AttemptOutcome,
        (decision, wait_ms): (RetryDecision, u64),
    ) {
        let phase = match decision {
            RetryDecision::Fails => self.ended_phase(EndState::Failed),
            RetryDecision::IsSuperseded => self.ended_phase(EndState::Cancelled),
            RetryDecision::Retries | RetryDecision::Resumes | RetryDecision::Moves(_) => {
                self.phase_after(Delay::For(wait_ms))
            }
        };

        let mut has_paused = false;
        let version = self.version;
        self.transition(number, |job| {
            has_paused = job.last_attempt_has(AttemptFlags::PAUSED_SHARE);
            if matches!(decision, RetryDecision::Resumes)
                && let Some(saved) = job.saved_mut()
            {
                saved.free_attempts += 1;
                job.attempts_used -= 1;
            } else {
                job.attempts_lost += u32::from(ended.end != AttemptEnd::Failed);
            }
            job.end_attempt(ended);
            job.phase = phase;
            if matches!(decision, RetryDecision::Moves(_)) {
                job.reset_attempts(version);
            }
        });

        if has_paused {
            self.protect_delay(number, wait_ms);
        }
        self.shorten_history(number);
        match decision {
            RetryDecision::Moves(target) => {
                self.report_dead_letter(number);
                self.move_dead_letter(number, target);
            }
            RetryDecision::Resumes if self.version >= Version::EIGHTH => self.extend_age(number),
            _ => {}
        }
    }

    pub(crate) fn release(
        &mut self,
        release: ReleaseWithDetails,
    ) -> Result<CommandReply, Rejection> {
        let ReleaseWithDetails { release: Release { lease, delay_ms }, reason, is_unstarted } =
            release;
        self.handle_cancelled_run_report(&lease);
        let number = match self.check_lease_call(&lease, LeaseHolderCall::Release)? {
            NewOrRepeatedCall::New(number) => number,
            NewOrRepeatedCall::Repeated(reply) => return Ok(reply),
        };

        let job = self.job_by_number(number);
        let is_unstarted = is_unstarted && !job.last_attempt_has(AttemptFlags::STARTED);
        let is_snooze =
            delay_ms > 0 && !is_unstarted && !job.last_attempt_has(AttemptFlags::WAITED);
        let backoff = is_snooze.then(|| self.page_backoff(number)).flatten();
        let (backoff_ms, awaits_children) = backoff.unwrap_or_default();
        let ran_before = job
            .attempts
            .iter()
            .nth_back(1)
            .is_some_and(|attempt| !attempt.has(AttemptFlags::UNSTARTED));
        let ended = AttemptOutcome {
            error: reason,
            ..AttemptOutcome::without_error(AttemptEnd::Released, self.wall)
        };
        let is_due = |at| is_unstarted && !ran_before && !job.ages() && at <= self.promised_clock();
        // A drain after progress, or a backoff of a step or a page. A snooze ages the job, because nothing else would end a loop of them.
        let restarts_age = self.version >= Version::EIGHTH
            && !is_unstarted
            && (delay_ms == 0 && job.last_attempt_has(AttemptFlags::ADVANCED)
                || self.had_step_backoff(&job)
                || awaits_children);

        let phase = if job.has_unsaved_outcomes() {
            self.ended_phase(EndState::Failed)
        } else if self.ends_as_superseded(&job) {
            self.ended_phase(EndState::Cancelled)
        } else if job.expires_at().is_some_and(is_due) {
            // A claim in this entry must not get it.
            self.ended_phase(EndState::Expired)
        } else {
            let not_before = job.holds().and_then(|holds| holds.not_before).unwrap_or_default();
            self.phase_after(Delay::For(
                delay_ms.max(backoff_ms).max(not_before.0.saturating_sub(self.promised_clock().0)),
            ))
        };

        if !is_unstarted {
            self.set_suspect(number, false);
        }
        self.transition(number, |job| {
            job.end_attempt(ended);
            job.attempts_used -= 1;
            job.phase = phase;
            if is_unstarted {
                job.flag_last_attempt(AttemptFlags::UNSTARTED);
                if ran_before && !job.ages() {
                    job.set_expiry(None);
                }
            }
        });

        if is_unstarted {
            self.refund_grant(number, lease.token);
        }
        if is_snooze && self.version >= Version::TENTH {
            self.snooze_steps(number, lease.token);
        }
        if restarts_age {
            self.extend_age(number);
        }
        self.protect_delay(number, delay_ms);
        self.shorten_history(number);
        Ok(CommandReply::Released(CallEffect::First))
    }

    pub(crate) fn cancel(&mut self, cancel: &Cancel) -> Result<CommandReply, Rejection> {
        let (state, number) = match self.find(&cancel.job) {
            None => return Err(Rejection::JobNotFound { job: cancel.job.clone() }),
            Some(FoundJobOrTombstone::Job(job)) => (job.state(), Some(job.number)),
            Some(buried @ FoundJobOrTombstone::Tombstone(..)) => (buried.state(), None),
        };
        match number {
            _ if state == JobState::Cancelled => Ok(CommandReply::Cancelled(CallEffect::Duplicate)),
            Some(number) if !state.is_terminal() => {
                self.check_cascade(&self.job_by_number(number))?;
                self.cancel_job(number);
                Ok(CommandReply::Cancelled(CallEffect::First))
            }
            _ => Err(Rejection::WrongState { job: cancel.job.clone(), state }),
        }
    }

    /// A job in another queue is as unknown here as one that is gone, unless it is a dead letter of this queue. So is an unfinished
    /// job that others wait for: it runs again, because a cancel would fail them.
    pub(crate) fn cancel_late(
        &mut self,
        cancel: &CancelByToken,
    ) -> Result<CommandReply, Rejection> {
        let LeaseRef { job: id, token } = &cancel.lease;
        let is_own = |queue: &QueueName| {
            *queue == cancel.queue
                && self.restriction.as_ref().is_none_or(|restriction| restriction.has(queue))
        };
        if let Some(FoundJobOrTombstone::Job(job)) =
            self.find_anywhere(id).filter(|found| self.has_moved_from(found, Some(*token), is_own))
            && job.attempt_under(*token).is_some()
        {
            // The reply is the same in every state, because the caller may have no access to the dead-letter queue.
            if let Some(number) = (!job.state().is_terminal() && self.check_cascade(&job).is_ok())
                .then_some(job.number)
            {
                self.cancel_job(number);
            }
            return Ok(CommandReply::Cancelled(CallEffect::First));
        }
        match self.find(id).filter(|found| found.queue() == Some(&cancel.queue)) {
            Some(FoundJobOrTombstone::Job(job))
                if job.attempt_under(*token).is_some()
                    && (job.state().is_terminal()
                        || !self.indexes.dependents.awaits(id)
                            && self.set_of_child(job.number).is_none()) => {}
            _ => return Err(Rejection::JobNotFound { job: id.clone() }),
        }
        self.cancel(&Cancel { job: id.clone() })
    }

    pub(crate) fn cancel_job(&mut self, number: JobNumber) {
        self.record_cancelled_run(number);
        let ended = AttemptOutcome::without_error(AttemptEnd::Cancelled, self.wall);
        let phase = self.ended_phase(EndState::Cancelled);
        self.transition(number, |job| {
            if job.lease().is_some() {
                job.end_attempt(ended);
            }
            job.phase = phase;
        });
    }
}

fn start_running(job: &mut Job) {
    if let Phase::Leased(lease) = &mut job.phase {
        lease.is_running = true;
    }
}
