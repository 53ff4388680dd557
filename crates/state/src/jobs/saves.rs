//! Saves a job's steps and checkpoints, and forgets them (guarantees, S32). `waits.rs` has waits and signals.

use std::{collections::BTreeSet, mem, sync::Arc};

use crate::{
    CallEffect, Checkpoint, CommandReply, Dependencies, FREE_ATTEMPTS_MAX, Job, JobId, JobNumber,
    JobState, LeaseRef, Rejection, SAVED_BYTES_MAX, SAVED_NAMES_MAX, SAVED_VALUE_BYTES_MAX, Save,
    SaveTarget, SavedRefusal, SavedState, State, StepName, Version, WorkflowState,
    model::{
        job::AttemptFlags,
        saved::{RESTART_SEQUENCE, push},
    },
    state::FoundJobOrTombstone,
};

impl Job {
    pub(crate) fn refusal(&self, reason: SavedRefusal) -> Rejection {
        Rejection::Saved { job: self.id.clone(), state: self.state(), reason }
    }

    /// A consumer of dead letters must not change what the job resumes from when it moves back.
    pub(super) fn check_writable(&self) -> Result<(), Rejection> {
        self.dead_letter_of().map_or(Ok(()), |_| Err(self.refusal(SavedRefusal::ReadOnly)))
    }

    fn checkpoint(&self) -> Option<&Checkpoint> {
        self.saved()?.checkpoint.as_deref()
    }
}

/// Whether a value, and perhaps another name, fit beside these names and bytes.
fn fits((names, bytes): (usize, usize), is_new_name: bool, value: &str) -> bool {
    names + usize::from(is_new_name) <= SAVED_NAMES_MAX
        && value.len() <= SAVED_VALUE_BYTES_MAX
        && bytes + value.len() <= SAVED_BYTES_MAX
}

impl State {
    /// Checks that a job may get a value that takes the place of `replaced_bytes`, and perhaps another name.
    pub(super) fn check_saved_limits(
        &self,
        job: &Job,
        is_new_name: bool,
        value: &str,
        replaced_bytes: usize,
    ) -> Result<(), Rejection> {
        let (names, bytes) = job.saved().map_or((0, 0), |saved| saved.usage());
        let fits_without = |(other_names, other_bytes)| {
            fits((names - other_names, bytes - other_bytes - replaced_bytes), is_new_name, value)
        };
        let apart = job.saved().filter(|_| self.version >= Version::EIGHTH);
        if fits_without((0, 0)) || apart.is_some_and(|saved| fits_without(saved.signal_usage())) {
            return Ok(());
        }
        Err(job.refusal(SavedRefusal::OverLimit))
    }

    /// The same for a signal. Since version 8, signals and the job's own values can't displace each other.
    pub(super) fn check_signal_limits(
        &self,
        job: &Job,
        is_new_name: bool,
        value: &str,
    ) -> Result<(), Rejection> {
        let Some(saved) = job.saved().filter(|_| self.version >= Version::EIGHTH) else {
            return self.check_saved_limits(job, is_new_name, value, 0);
        };
        if fits(saved.signal_usage(), is_new_name, value) {
            return Ok(());
        }
        Err(job.refusal(SavedRefusal::OverLimit))
    }

    pub(crate) fn save(&mut self, save: Save) -> Result<CommandReply, Rejection> {
        let Save { lease, target, value } = save;
        let is_workflow = matches!(target, SaveTarget::WorkflowStep(_));
        match target {
            SaveTarget::Step(name) | SaveTarget::WorkflowStep(name) => {
                self.save_step(&lease, name, value, is_workflow)
            }
            SaveTarget::Checkpoint(given) => self.save_checkpoint(&lease, given, value),
            SaveTarget::StepError(failure) => self.save_error(&lease, failure, value),
        }
    }

    fn save_step(
        &mut self,
        lease: &LeaseRef,
        name: StepName,
        value: Arc<str>,
        is_workflow: bool,
    ) -> Result<CommandReply, Rejection> {
        let number = self.leased_job(lease)?;
        let (job, at) = (self.job_by_number(number), self.wall);
        if let Some(first) = job.saved().and_then(|saved| saved.step(&name)) {
            return Ok(CommandReply::Saved {
                effect: CallEffect::Duplicate,
                is_same: first.value == value,
            });
        }
        let error_bytes = job.workflow().error(&name).map(|error| error.message.len());
        job.check_writable()?;
        self.check_saved_limits(&job, error_bytes.is_none(), &value, error_bytes.unwrap_or(0))?;
        self.start(lease)?;
        self.job_mut(number).flag_last_attempt(AttemptFlags::ADVANCED);
        self.rev.0 += 1;
        self.edit_saved(number, |saved| {
            if error_bytes.is_some() {
                saved.edit_workflow(|workflow| workflow.errors.retain(|error| error.name != name));
            }
            let step = saved.new_value(name, value, at);
            push(&mut saved.steps, step);
        });
        if is_workflow {
            self.record_outcome(number);
        }
        Ok(CommandReply::Saved { effect: CallEffect::First, is_same: true })
    }

    fn save_checkpoint(
        &mut self,
        lease: &LeaseRef,
        given: u64,
        value: Arc<str>,
    ) -> Result<CommandReply, Rejection> {
        let number = self.leased_job(lease)?;
        let (job, at) = (self.job_by_number(number), self.wall);
        let (last, replaced_bytes) = job
            .checkpoint()
            .map_or((0, 0), |checkpoint| (checkpoint.number, checkpoint.value.len()));
        let is_same = job.checkpoint().is_some_and(|last| last.value == value);
        if is_same && given == last {
            return Ok(CommandReply::Saved { effect: CallEffect::Duplicate, is_same });
        }
        if given.checked_sub(1) != Some(last) {
            return Err(job.refusal(SavedRefusal::CheckpointNumber(last)));
        }
        job.check_writable()?;
        self.check_saved_limits(&job, false, &value, replaced_bytes)?;
        self.start(lease)?;
        if !is_same {
            self.job_mut(number).flag_last_attempt(AttemptFlags::ADVANCED);
        }
        self.rev.0 += 1;
        self.edit_saved(number, |saved| {
            saved.value_bytes = saved.value_bytes - replaced_bytes + value.len();
            let sequence = saved.next_sequence();
            saved.checkpoint = Some(Box::new(Checkpoint { number: given, value, at, sequence }));
        });
        Ok(CommandReply::Saved { effect: CallEffect::First, is_same: true })
    }

    /// Whether the loss of a job's lease doesn't count, because the attempt saved something new.
    pub(crate) fn is_free_attempt(&self, job: &Job) -> bool {
        job.last_attempt_has(AttemptFlags::ADVANCED)
            && job.saved().is_some_and(|saved| saved.free_attempts < FREE_ATTEMPTS_MAX)
            && !job.has_unsaved_outcomes()
            && self.attempt_limit(job) > 1
            && job
                .conditions()
                .and_then(|conditions| conditions.ends_by)
                .is_none_or(|end| self.clock < end)
    }

    /// The dry run of a retry that forgets the name `from`, and all that was saved later. Returns its place in that order.
    pub fn can_forget(&self, id: &JobId, from: Option<&StepName>) -> Result<u64, Rejection> {
        let (Some(name), Some(FoundJobOrTombstone::Job(job))) = (from, self.find(id)) else {
            return Ok(0);
        };
        let saved = job.saved().filter(|_| job.state() != JobState::Completed);
        let step = saved.and_then(|saved| Some(saved.step(name)?.sequence));
        let wait = saved.and_then(|saved| Some(saved.wait(name)?.sequence));
        let error = job.workflow().error(name).map(|error| error.sequence);
        // Any other name may be that of the first unsaved step.
        let unsaved = job.has_unsaved_outcomes().then_some(u64::MAX);
        [step, wait, error, unsaved].into_iter().flatten().min().ok_or_else(|| Rejection::Invalid {
            index: 0,
            field: "from".into(),
            reason:
                "must name a step, sleep or signal that the job has saved; `queue get` lists them"
                    .into(),
        })
    }

    pub(crate) fn retry_from(
        &mut self,
        id: &JobId,
        from: Option<&StepName>,
        dependencies: Dependencies,
    ) -> Result<CommandReply, Rejection> {
        let number = self.check_retry_from(id, dependencies)?;
        let first = self.can_forget(id, from)?;
        self.edit_sets(number, |set| set.unhandled_in = None);
        self.requeue_or_move_back(id, number, dependencies)?;
        if self.job_by_number(number).saved().is_some() {
            // Unread signals count as messages, which stay.
            let keeps_signals = self.version >= Version::TENTH;
            let mut waits = BTreeSet::new();
            self.edit_saved(number, |saved| {
                saved.steps.retain(|step| step.sequence < first);
                let unread_signals: BTreeSet<_> = if keeps_signals {
                    saved.unread_signals().map(|signal| signal.name.clone()).collect()
                } else {
                    BTreeSet::new()
                };
                saved.waits.retain_mut(|wait| {
                    let is_discarded = wait.sequence >= first;
                    if is_discarded {
                        (wait.deadline, wait.released) = (None, None);
                    }
                    !is_discarded || unread_signals.contains(&wait.name)
                });
                saved.checkpoint.take_if(|checkpoint| {
                    checkpoint.sequence >= first && checkpoint.sequence != RESTART_SEQUENCE
                });
                saved.compact();
                waits.extend(saved.waits.iter().map(|wait| wait.name.clone()));
                saved.edit_workflow(|workflow| {
                    workflow.errors.retain(|error| error.sequence < first);
                    workflow.keep_receives(&waits);
                });
            });
            self.drop_sets(number, |name| !waits.contains(name));
        }
        Ok(CommandReply::Retried { effect: CallEffect::First, jobs: vec![id.clone()] })
    }

    /// Drops the values of a completed job. Its waits and keys stay, to identify repeated calls.
    #[cold]
    pub(crate) fn drop_values(&mut self, number: JobNumber) {
        let mut dropped = SavedState::default();
        self.edit_saved(number, |saved| {
            (dropped.steps, dropped.signals) =
                (mem::take(&mut saved.steps), mem::take(&mut saved.signals));
            (saved.checkpoint, saved.value_bytes, saved.value_name_bytes) = (None, 0, 0);
            dropped.workflow = saved.workflow.take();
            if let Some(last) = &dropped.workflow {
                saved.edit_workflow(|kept| {
                    kept.keys.clone_from(&last.keys);
                    kept.dropped_messages = last.dropped_messages + last.messages.len() as u64;
                });
            }
        });
        self.free_later(dropped);
    }

    /// Drops all that a job has saved.
    pub(crate) fn drop_saved(&mut self, number: JobNumber) {
        let Some(saved) = self.jobs.get(number).and_then(|job| job.saved().cloned()) else {
            return;
        };
        self.edit_holds(number, |holds| holds.saved = None);
        if let Some(saved) = Arc::into_inner(saved) {
            self.free_later(saved);
        }
    }

    /// Lets a completed job start from nothing. It still ignores the messages that it has had.
    pub(super) fn reset_saved_state(&mut self, number: JobNumber) {
        let keys = self.job_by_number(number).workflow().keys.clone();
        self.drop_saved(number);
        if !keys.is_empty() {
            self.edit_saved(number, |saved| saved.edit_workflow(|workflow| workflow.keys = keys));
        }
    }

    fn free_later(&mut self, SavedState { steps, signals, waits, workflow, .. }: SavedState) {
        let garbage = &mut self.indexes.deferred_drops;
        garbage.push(steps.into_iter().chain(signals).map(drop).chain(waits.into_iter().map(drop)));
        if let Some(WorkflowState { errors, receives, messages, .. }) =
            workflow.and_then(Arc::into_inner)
        {
            let messages = receives.into_iter().map(drop).chain(messages.into_iter().map(drop));
            garbage.push(errors.into_iter().map(drop).chain(messages));
        }
    }

    /// Edits what a job has saved. With its first progress, a job that a `replace` has superseded gets its key back.
    pub(crate) fn edit_saved(&mut self, number: JobNumber, edit: impl FnOnce(&mut SavedState)) {
        self.edit_holds(number, |holds| {
            edit(Arc::make_mut(holds.saved.get_or_insert_default()));
            holds.saved.take_if(|saved| saved.is_empty());
        });
        let job = self.job_by_number(number);
        if job.marks().is_superseded && job.has_progress() {
            self.mark(number, |marks| marks.is_superseded = false);
        }
    }
}

#[cfg(test)]
mod tests;
