//! The errors of a workflow's steps, its attempts, and restarts (guarantees, S10 and S32). `mailbox.rs` has its messages.

use std::{collections::BTreeSet, sync::Arc};

use crate::{
    AttemptMark, CallEffect, Checkpoint, ClockMs, CommandReply, Job, JobNumber, JobState, LeaseRef,
    Rejection, Release, ReleaseWithDetails, Restart, SAVED_VALUE_BYTES_MAX, SavedRefusal, State,
    StepError, StepFailure, StepName, Token, Version, WorkflowState,
    jobs::{
        idempotency::{LeaseHolderCall, NewOrRepeatedCall},
        mailbox::signal_key,
    },
    model::{
        backoff,
        job::AttemptFlags,
        saved::{RESTART_SEQUENCE, push},
        workflow::NO_WORKFLOW,
    },
};

impl Job {
    pub(crate) fn workflow(&self) -> &WorkflowState {
        self.saved().map_or(&NO_WORKFLOW, |saved| saved.workflow())
    }

    /// Whether the job has acted on outcomes that aren't saved. Another attempt could then take another branch.
    #[inline]
    pub(crate) fn has_unsaved_outcomes(&self) -> bool {
        self.last_attempt_has(AttemptFlags::UNSAVED) && self.state() != JobState::Completed
    }

    /// Whether the job has saved more than the errors of steps that will run again.
    pub(crate) fn has_progress(&self) -> bool {
        let Some(saved) = self.saved() else { return false };
        let WorkflowState { errors, messages, keys, restarts, dropped_messages, .. } =
            saved.workflow();
        saved.steps.len() + saved.waits.len() + messages.len() + keys.len() > 0
            || saved.checkpoint.is_some()
            || restarts + dropped_messages > 0
            || errors.iter().any(|error| error.retry_at.is_none())
    }

    /// Whether the job's delay may be a step's backoff. It isn't once an operator has chosen the delay.
    pub(crate) fn has_step_to_retry(&self) -> bool {
        self.has_step_backoff_at(ClockMs::default())
    }

    fn has_step_backoff_at(&self, time: ClockMs) -> bool {
        self.workflow().errors.iter().any(|error| error.retry_at > Some(time))
    }
}

impl State {
    pub(super) fn save_error(
        &mut self,
        lease: &LeaseRef,
        failure: StepFailure,
        message: Arc<str>,
    ) -> Result<CommandReply, Rejection> {
        let StepFailure { name, kind, attempt, is_final, retry_in_ms } = failure;
        let number = self.leased_job(lease)?;
        let (job, now, at) = (self.job_by_number(number), self.promised_clock(), self.wall);
        let known = job.workflow().error(&name);
        // A worker that drops a pending retry saves the same attempt again, as final.
        let is_repeat = |error: &StepError| {
            error.retry_at.is_none() || (attempt, is_final) <= (error.attempt, false)
        };
        if known.is_some_and(is_repeat)
            || job.saved().is_some_and(|saved| saved.step(&name).is_some())
        {
            let retry_in_ms = known.and_then(|error| error.retry_in_ms(now));
            return Ok(CommandReply::ErrorSaved { effect: CallEffect::Duplicate, retry_in_ms });
        }
        job.check_writable()?;
        let replaced_bytes = known.map_or(0, |error| error.message.len());
        self.check_saved_limits(&job, known.is_none(), &message, replaced_bytes)?;
        let backoff = || backoff::wait_ms(&job.attributes.backoff, &job.id, attempt);
        let retry_in_ms = (!is_final).then(|| retry_in_ms.unwrap_or_else(backoff));
        self.start(lease)?;
        self.rev.0 += 1;
        self.edit_saved(number, |saved| {
            let (sequence, retry_at) = (saved.next_sequence(), retry_in_ms.map(|ms| now.after(ms)));
            let error = StepError {
                name,
                kind,
                message,
                attempt,
                at,
                retry_at,
                unhandled_in: None,
                sequence,
            };
            saved.edit_workflow(|workflow| {
                workflow.errors.retain(|step_error| step_error.name != error.name);
                push(&mut workflow.errors, error);
            });
        });
        if is_final {
            self.record_outcome(number);
        }
        Ok(CommandReply::ErrorSaved { effect: CallEffect::First, retry_in_ms })
    }

    /// A workflow's attempts and age count from its last new outcome.
    pub(super) fn record_outcome(&mut self, number: JobNumber) {
        let job = self.job_mut(number);
        job.flag_last_attempt(AttemptFlags::ADVANCED);
        (job.attempts_used, job.attempts_lost) = (1, 0);
        if let Some(saved) = job.saved_mut() {
            saved.free_attempts = 0;
        }
        self.extend_age(number);
        self.clear_stop(number);
    }

    /// Whether a step's backoff lasted into the current attempt. The release for a short backoff may arrive after its end.
    pub(super) fn had_step_backoff(&self, job: &Job) -> bool {
        let held_ms = job
            .attempts
            .last()
            .map_or(0, |attempt| self.wall.0.saturating_sub(attempt.claimed_at.0));
        job.has_step_backoff_at(ClockMs(self.promised_clock().0.saturating_sub(held_ms)))
    }

    /// Lets the job retry its failed steps as soon as it runs, because an operator has chosen that time.
    pub(super) fn end_step_backoffs(&mut self, number: JobNumber) {
        self.edit_saved(number, |saved| {
            saved.edit_workflow(|workflow| {
                for error in &mut workflow.errors {
                    error.retry_at = error.retry_at.and(Some(ClockMs::default()));
                }
            });
        });
    }

    pub(crate) fn mark_attempt(
        &mut self,
        lease: &LeaseRef,
        mark: &AttemptMark,
    ) -> Result<CommandReply, Rejection> {
        let number = self.leased_job(lease)?;
        self.job_by_number(number).check_writable()?;
        let reply = self.start(lease)?;
        self.rev.0 += 1;
        let job = self.job_mut(number);
        match mark {
            AttemptMark::Unsaved(true) => job.flag_last_attempt(AttemptFlags::UNSAVED),
            AttemptMark::Unsaved(false) => job.unflag_last_attempt(AttemptFlags::UNSAVED),
            AttemptMark::Forget(names) => self.mark_unhandled(number, lease.token, names),
        }
        Ok(reply)
    }

    /// Lets a retry after this attempt forget the outcomes of these failed steps and child sets, and of no others.
    pub(super) fn mark_unhandled(&mut self, number: JobNumber, token: Token, names: &[StepName]) {
        let keeps_starts = self.version >= Version::TENTH;
        let mut names: BTreeSet<_> = names.iter().collect();
        let workflow = self.job_mut(number).saved_mut().and_then(|saved| saved.workflow.as_mut());
        for error in workflow.into_iter().flat_map(|workflow| &mut Arc::make_mut(workflow).errors) {
            if keeps_starts && error.attempt == 0 {
                continue;
            }
            error.unhandled_in = (error.attempt > 0 && names.remove(&error.name)).then_some(token);
        }
        self.edit_sets(number, |set| {
            set.unhandled_in = (set.is_read && names.contains(&set.name)).then_some(token);
        });
    }

    pub(crate) fn restart(
        &mut self,
        Restart { lease, value }: Restart,
    ) -> Result<CommandReply, Rejection> {
        let number = match self.check_lease_call(&lease, LeaseHolderCall::Release)? {
            NewOrRepeatedCall::New(number) => number,
            NewOrRepeatedCall::Repeated(reply) => return Ok(reply),
        };
        let (job, at) = (self.job_by_number(number), self.wall);
        job.check_writable()?;
        if value.len() > SAVED_VALUE_BYTES_MAX {
            return Err(job.refusal(SavedRefusal::OverLimit));
        }
        self.forget_sets(number);
        self.edit_saved(number, |saved| {
            let receives: BTreeSet<_> =
                saved.workflow().receives.iter().map(|receive| &receive.name).collect();
            let read =
                saved.waits.iter().filter(|wait| wait.is_read && !receives.contains(&wait.name));
            // A sender that repeats its approval must not approve the next round.
            let keys: Vec<_> =
                read.filter_map(|wait| Some(signal_key(&wait.name, wait.signal?))).collect();
            saved.edit_workflow(|workflow| {
                workflow.remember(keys);
                workflow.errors.clear();
                workflow.receives.clear();
                workflow.awaited = None;
                workflow.restarts += 1;
            });
            let number = saved.checkpoint.as_ref().map_or(0, |last| last.number) + 1;
            saved.checkpoint =
                Some(Box::new(Checkpoint { number, value, at, sequence: RESTART_SEQUENCE }));
            saved.steps.clear();
            saved.waits.retain_mut(|wait| {
                (wait.deadline, wait.released) = (None, None);
                wait.signal.is_some() && !wait.is_read
            });
            saved.compact();
        });
        self.record_outcome(number);
        self.job_mut(number).unflag_last_attempt(AttemptFlags::UNSAVED);
        let (release, reason) = (Release { lease, delay_ms: 0 }, Some("the job restarted".into()));
        self.release(ReleaseWithDetails { release, reason, is_unstarted: false })
    }
}
