//! Jobs that resume (docs/resume.md): one list per job, in the order in which its code reached the items.

use std::sync::Arc;

use queue::{
    CallEffect, CommandReply, Dependencies, JobId, JobState, Rejection, Save, SaveTarget,
    SavedRefusal, StepName, WallMs,
};

use super::{Job, Model, Rule, invalid, waits::WaitItem};

/// Something that a job has saved.
pub(super) enum Item {
    Value(SavedValue),
    Wait(WaitItem),
}

/// A step or the checkpoint, with its value and the time of its save.
pub(crate) type SavedValue = (SaveTarget, Arc<str>, WallMs);

impl Item {
    fn name(&self) -> Option<&StepName> {
        match self {
            Self::Value((SaveTarget::Step(name), ..)) | Self::Wait(WaitItem { name, .. }) => {
                Some(name)
            }
            Self::Value(_) => None,
        }
    }

    fn value(&self) -> &str {
        match self {
            Self::Value((_, value, _)) => value,
            Self::Wait(wait) => wait.signal.as_deref().unwrap_or_default(),
        }
    }

    /// Its size in a dead letter, bytes. A signal has its own copy of the name.
    pub(super) fn bytes(&self) -> usize {
        let names = if matches!(self, Self::Wait(wait) if wait.signal.is_some()) { 2 } else { 1 };
        self.value().len() + names * self.name().map_or(0, |name| name.as_str().len())
    }
}

impl Job {
    /// The steps in their order, and then the checkpoint.
    pub(crate) fn saved_values(&self) -> Vec<SavedValue> {
        let values = self.saved.iter().filter_map(|item| match item {
            Item::Value(value) => Some(value.clone()),
            Item::Wait(_) => None,
        });
        let mut values: Vec<_> = values.collect();
        values.sort_by_key(|it| matches!(it.0, SaveTarget::Checkpoint(_)));
        values
    }
}

impl Model {
    /// Whether a job has started, as far as unique jobs are concerned.
    pub(super) fn has_started(&self, at: usize) -> bool {
        let job = &self.jobs[at];
        job.used > 0 || !job.saved.is_empty() && self.follows(Rule::SavedJobsHaveStarted)
    }

    pub(super) fn refuse<T>(&self, at: usize, reason: SavedRefusal) -> Result<T, Rejection> {
        let job = &self.jobs[at];
        Err(Rejection::Saved { job: job.new.id.clone(), state: job.state_seen(), reason })
    }

    pub(super) fn is_read_only(&self, at: usize) -> bool {
        self.jobs[at].dead_letter_of().is_some() && self.follows(Rule::LettersAreReadOnly)
    }

    /// Random histories reach only the limit of one value. The unit tests have the others.
    pub(super) fn check_value(&self, at: usize, value: &str) -> Result<(), Rejection> {
        if value.len() > 256 * 1024 && self.follows(Rule::ValuesAreLimited) {
            return self.refuse(at, SavedRefusal::OverLimit);
        }
        Ok(())
    }

    pub(super) fn keep(&mut self, at: usize, item: Item) {
        self.jobs[at].saved.push(item);
        if self.jobs[at].marks.is_superseded && self.follows(Rule::SavingEndsSuperseding) {
            self.encounter("superseded job saves, and stays");
            self.jobs[at].marks.is_superseded = false;
        }
    }

    pub(super) fn save(&mut self, save: &Save) -> Result<CommandReply, Rejection> {
        let Save { holding, target, value } = save;
        let at = self.held_now(holding)?;
        let (values, is_step) =
            (self.jobs[at].saved_values(), matches!(target, SaveTarget::Step(_)));
        if let Some(is_same) = values.iter().find(|it| it.0 == *target).map(|it| it.1 == *value)
            && (is_same || is_step && self.follows(Rule::FirstValueStays))
        {
            return Ok(CommandReply::Saved { once: CallEffect::Duplicate, is_same });
        }
        let (last, is_new) = match values.last() {
            Some((SaveTarget::Checkpoint(last), before, _)) => (*last, is_step || before != value),
            _ => (0, true),
        };
        if !is_step
            && *target != SaveTarget::Checkpoint(last + 1)
            && self.follows(Rule::CheckpointsAreOrdered)
        {
            return self.refuse(at, SavedRefusal::CheckpointNumber(last));
        }
        if self.is_read_only(at) {
            return self.refuse(at, SavedRefusal::ReadOnly);
        }
        self.check_value(at, value)?;
        if self.follows(Rule::SavesStart) {
            self.start(holding)?;
        }
        self.encounter_if(!is_new, "checkpoint with the same value");
        self.rev += 1;
        self.jobs[at].attempts.last_mut().unwrap().new_values += u32::from(is_new);
        self.jobs[at].saved.retain(|item| is_step || item.name().is_some());
        self.keep(at, Item::Value((target.clone(), value.clone(), WallMs(self.wall))));
        Ok(CommandReply::Saved { once: CallEffect::First, is_same: true })
    }

    /// Whether the attempt that has lost its lease doesn't count. No random history has 1,000 of them.
    pub(super) fn is_free_attempt(&mut self, at: usize) -> bool {
        let job = &self.jobs[at];
        if job.attempts.last().unwrap().new_values == 0 || self.ignores(Rule::ProgressIsFree) {
            return false;
        }
        let is_only = self.attempts_of(job) == 1 && self.follows(Rule::OnlyAttemptCounts);
        let is_too_long =
            job.ends_by.is_some_and(|end| end <= self.clock) && self.follows(Rule::RunMaxCounts);
        let is_free = !is_only && !is_too_long;
        self.encounter_all(&[
            (is_free, "free attempt"),
            (is_only, "only attempt counts despite a save"),
            (is_too_long, "run_max counts despite a save"),
        ]);
        is_free
    }

    /// A completed job keeps only its waits, to identify repeats.
    pub(super) fn drop_values(&mut self, at: usize) {
        self.encounter_if(!self.jobs[at].saved.is_empty(), "completion drops values");
        if self.follows(Rule::CompletionDropsValues) {
            self.jobs[at].saved.retain(|item| matches!(item, Item::Wait(_)));
        }
    }

    pub(super) fn retry_from(
        &mut self,
        id: &JobId,
        from: Option<&StepName>,
        dependencies: Dependencies,
    ) -> Result<CommandReply, Rejection> {
        let at = self.check_retry(id, dependencies)?;
        let job = &self.jobs[at];
        let named = job.saved.iter().position(|item| item.name() == from);
        let kept = if from.is_some() {
            named.filter(|_| job.phase != JobState::Completed)
        } else {
            Some(0)
        };
        let Some(kept) = kept else {
            let reason =
                "must name a step, sleep or signal that the job has saved; `queue get` lists them";
            return Err(invalid(0, "from", reason));
        };
        self.encounter_all(&[
            (kept > 0, "retry forgets later values"),
            (kept == 0 && !job.saved.is_empty(), "retry forgets all values"),
        ]);
        let kept = if self.follows(Rule::RetryKeepsEarlierValues) { kept } else { 0 };
        self.jobs[at].saved.truncate(kept);
        self.retry_job(id, dependencies)
    }
}
