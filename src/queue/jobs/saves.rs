//! Saves a job's steps and checkpoints, and forgets them (guarantees, S32). `waits.rs` has waits and signals.

use std::{collections::BTreeSet, mem, sync::Arc};

use crate::{
    CallEffect, Change, Checkpoint, Command, CommandReply, Dependencies, FREE_ATTEMPTS_MAX, Job,
    JobId, JobNumber, JobState, Rejection, SAVED_BYTES_MAX, SAVED_NAMES_MAX, SAVED_VALUE_BYTES_MAX,
    Save, SaveTarget, SavedRefusal, SavedState, State, StepName,
    model::{job::AttemptFlags, saved::push},
    state::FoundJobOrTombstone,
};

impl Job {
    pub(super) fn refusal(&self, reason: SavedRefusal) -> Rejection {
        Rejection::Saved { job: self.id.clone(), state: self.state(), reason }
    }

    /// Checks that the job may get a value that takes the place of `replaced_bytes`, and perhaps another name.
    pub(super) fn check_saved_limits(
        &self,
        is_new_name: bool,
        value: &str,
        replaced_bytes: usize,
    ) -> Result<(), Rejection> {
        let (names, bytes) =
            self.saved().map_or((0, 0), |it| (it.steps.len() + it.waits.len(), it.value_bytes));
        let fits = names + usize::from(is_new_name) <= SAVED_NAMES_MAX
            && value.len() <= SAVED_VALUE_BYTES_MAX
            && bytes - replaced_bytes + value.len() <= SAVED_BYTES_MAX;
        if fits { Ok(()) } else { Err(self.refusal(SavedRefusal::OverLimit)) }
    }

    /// A consumer of dead letters must not change what the job resumes from when it moves back.
    pub(super) fn check_writable(&self) -> Result<(), Rejection> {
        self.dead_letter_of().map_or(Ok(()), |_| Err(self.refusal(SavedRefusal::ReadOnly)))
    }

    fn checkpoint(&self) -> Option<&Checkpoint> {
        self.saved()?.checkpoint.as_deref()
    }
}

impl State {
    pub(crate) fn save(
        &mut self,
        save: Save,
        changes: &mut Vec<Change>,
    ) -> Result<CommandReply, Rejection> {
        let Save { holding, target, value } = save;
        let number = self.leased_job(&holding)?;
        let (job, at) = (self.job_numbered(number), self.wall);
        let duplicate = |is_same| Ok(CommandReply::Saved { once: CallEffect::Duplicate, is_same });
        let replaced = match &target {
            SaveTarget::Step(name) => match job.saved().and_then(|saved| saved.step(name)) {
                Some(first) => return duplicate(first.value == value),
                None => None,
            },
            SaveTarget::Checkpoint(given) => {
                if job.checkpoint().is_some_and(|last| last.number == *given && last.value == value)
                {
                    return duplicate(true);
                }
                let last = job.checkpoint().map_or(0, |last| last.number);
                if given.checked_sub(1) != Some(last) {
                    return Err(job.refusal(SavedRefusal::CheckpointNumber(last)));
                }
                job.checkpoint().map(|last| &last.value)
            }
        };
        let (has_advanced, replaced_bytes) =
            (replaced != Some(&value), replaced.map_or(0, |it| it.len()));
        job.check_writable()?;
        job.check_saved_limits(matches!(target, SaveTarget::Step(_)), &value, replaced_bytes)?;
        self.start(&holding, changes)?;
        if has_advanced {
            self.job_mut(number).flag_last_attempt(AttemptFlags::ADVANCED);
        }
        self.rev.0 += 1;
        self.edit_saved(number, |saved| match target {
            SaveTarget::Step(name) => {
                let step = saved.new_value(name, value, at);
                push(&mut saved.steps, step);
            }
            SaveTarget::Checkpoint(number) => {
                saved.value_bytes = saved.value_bytes - replaced_bytes + value.len();
                saved.checkpoint = Some(Box::new(Checkpoint {
                    number,
                    value,
                    at,
                    sequence: saved.next_sequence(),
                }));
            }
        });
        Ok(CommandReply::Saved { once: CallEffect::First, is_same: true })
    }

    /// Whether a save, wait or signal could make the state larger. The leader refuses those in a shortage.
    pub fn would_save_more(&self, command: &Command) -> bool {
        let (id, token) = match command.inner() {
            Command::Save(save) => (&save.holding.job, Some(save.holding.token)),
            Command::Wait(wait) => (&wait.holding.job, Some(wait.holding.token)),
            Command::Signal(signal) => (&signal.job, None),
            _ => return false,
        };
        let is_in_reach = |kept: &FoundJobOrTombstone<'_>| !matches!(command, Command::Within(it) if !it.reach.has_job(kept));
        let Some(FoundJobOrTombstone::Job(job)) = self.find(id).filter(is_in_reach) else {
            return false;
        };
        let wait = |name| job.saved().and_then(|saved| saved.wait(name));
        // A former holder must learn that its token is stale, because it would run on after a refusal.
        token.is_none_or(|token| job.lease_under(token).is_some())
            && match command.inner() {
                Command::Save(save) => match &save.target {
                    SaveTarget::Step(name) => {
                        job.saved().is_none_or(|saved| saved.step(name).is_none())
                    }
                    SaveTarget::Checkpoint(_) => {
                        job.checkpoint().is_none_or(|last| last.value.len() < save.value.len())
                    }
                },
                Command::Wait(it) => wait(&it.name).is_none(),
                Command::Signal(it) => wait(&it.name).is_none_or(|wait| wait.signal.is_none()),
                _ => false,
            }
    }

    /// Whether the loss of a job's lease doesn't count, because the attempt saved something new.
    pub(crate) fn is_free_attempt(&self, job: &Job) -> bool {
        job.last_attempt_has(AttemptFlags::ADVANCED)
            && job.saved().is_some_and(|saved| saved.free_attempts < FREE_ATTEMPTS_MAX)
            && self.attempt_limit(job) > 1
            && job.conditional().and_then(|it| it.ends_by).is_none_or(|end| self.clock < end)
    }

    /// The dry run of a retry that forgets the name `from`, and all that was saved later. Returns its place in that order.
    pub fn can_forget(&self, id: &JobId, from: Option<&StepName>) -> Result<u64, Rejection> {
        let (Some(name), Some(FoundJobOrTombstone::Job(job))) = (from, self.find(id)) else {
            return Ok(0);
        };
        let saved = job.saved().filter(|_| job.state() != JobState::Completed);
        let step = saved.and_then(|saved| Some(saved.step(name)?.sequence));
        let wait = saved.and_then(|saved| Some(saved.wait(name)?.sequence));
        step.into_iter().chain(wait).min().ok_or_else(|| Rejection::Invalid {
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
        changes: &mut Vec<Change>,
    ) -> Result<CommandReply, Rejection> {
        let number = self.check_retry(id, dependencies)?;
        let first = self.can_forget(id, from)?;
        self.put_back(number, dependencies, changes);
        if self.job_numbered(number).saved().is_some() {
            self.edit_saved(number, |saved| {
                saved.steps.retain(|step| step.sequence < first);
                saved.waits.retain(|wait| wait.sequence < first);
                saved.checkpoint.take_if(|checkpoint| checkpoint.sequence >= first);
                let waits: BTreeSet<_> = saved.waits.iter().map(|wait| &wait.name).collect();
                saved.signals.retain(|signal| waits.contains(&signal.name));
                saved.steps.shrink_to_fit();
                saved.signals.shrink_to_fit();
                saved.waits.shrink_to_fit();
                [saved.value_bytes, saved.value_name_bytes, saved.wait_name_bytes] =
                    saved.counted_bytes();
            });
        }
        Ok(CommandReply::Retried { once: CallEffect::First, jobs: vec![id.clone()] })
    }

    /// Drops the values of a completed job. Its waits stay, to identify repeated calls.
    #[cold]
    pub(crate) fn drop_values(&mut self, number: JobNumber) {
        let mut values = [Vec::new(), Vec::new()];
        self.edit_saved(number, |saved| {
            values = [mem::take(&mut saved.steps), mem::take(&mut saved.signals)];
            (saved.checkpoint, saved.value_bytes, saved.value_name_bytes) = (None, 0, 0);
        });
        self.indexes.garbage.throw(values.into_iter().flatten().map(drop));
    }

    /// Drops all that a job has saved.
    pub(crate) fn drop_saved(&mut self, number: JobNumber) {
        let Some(saved) = self.jobs.get(number).and_then(|job| job.saved().cloned()) else {
            return;
        };
        self.edit_holds(number, |holds| holds.saved = None);
        if let Some(SavedState { steps, signals, waits, .. }) = Arc::into_inner(saved) {
            self.indexes.garbage.throw(
                steps.into_iter().chain(signals).map(drop).chain(waits.into_iter().map(drop)),
            );
        }
    }

    /// Edits what a job has saved. A job that a `replace` has superseded gets its key back.
    pub(crate) fn edit_saved(&mut self, number: JobNumber, edit: impl FnOnce(&mut SavedState)) {
        self.mark(number, |marks| marks.is_superseded = false);
        self.edit_holds(number, |holds| {
            edit(Arc::make_mut(holds.saved.get_or_insert_default()));
            holds.saved.take_if(|it| {
                it.steps.is_empty() && it.waits.is_empty() && it.checkpoint.is_none()
            });
        });
    }
}

#[cfg(test)]
mod tests;
