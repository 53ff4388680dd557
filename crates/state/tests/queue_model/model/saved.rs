//! Jobs that resume (docs/resume.md): one list per job, in the order in which its code reached the items.

use std::sync::Arc;

use state::{
    CallEffect, CommandReply, Dependencies, JobId, JobState, Rejection, Save, SaveTarget,
    SavedRefusal, StepName, WallMs,
};

use super::{
    Job, Model, Rule, invalid,
    mailbox::{Key, Message},
    waits::WaitItem,
    workflows::ErrorItem,
};

/// Something that a job has saved.
pub(super) enum Item {
    Value(SavedValue),
    Wait(WaitItem),
    Error(ErrorItem),
    /// The checkpoint, if a restart has saved it.
    RestartState(SavedValue),
    /// One for each restart.
    Restart,
    Unread(Message),
    /// One for each message that was deleted unread.
    Dropped,
    Key(Key),
    /// A job need not call what is between the first of these marks and the next mark.
    OptionalFrom,
    OptionalUntil,
}

/// A step or the checkpoint, with its value and the time of its save.
pub(crate) type SavedValue = (SaveTarget, Arc<str>, WallMs);

impl Item {
    fn name(&self) -> Option<&StepName> {
        match self {
            Self::Value((SaveTarget::Step(name), ..)) | Self::Wait(WaitItem { name, .. }) => {
                Some(name)
            }
            Self::Error(error) => Some(&error.failure.name),
            _ => None,
        }
    }

    fn value(&self) -> &str {
        match self {
            Self::Value((_, value, _)) | Self::RestartState((_, value, _)) => value,
            Self::Wait(wait) => wait.signal.as_deref().unwrap_or_default(),
            Self::Error(error) => &error.message,
            Self::Unread(message) => &message.value,
            _ => "",
        }
    }

    pub(super) fn is_mark(&self) -> bool {
        matches!(self, Self::OptionalFrom | Self::OptionalUntil)
    }

    pub(super) fn is_wait(&self, name: &StepName) -> bool {
        matches!(self, Self::Wait(wait) if wait.name == *name)
    }

    pub(super) fn is_error_of(&self, name: &StepName) -> bool {
        matches!(self, Self::Error(error) if error.failure.name == *name)
    }

    /// Its size in a dead letter, bytes. A signal, a receive and its awaited topics each have their own copy of the name.
    pub(super) fn bytes(&self) -> usize {
        let name = self.name().map_or(0, |name| name.as_str().len());
        let rest = match self {
            Self::Wait(wait) => {
                let copies = usize::from(wait.signal.is_some() && wait.message().is_none())
                    + usize::from(wait.receive.is_some())
                    + usize::from(!wait.topics().is_empty());
                let topics =
                    wait.topics().iter().chain(wait.message().map(|message| &message.topic));
                copies * name + topics.map(|name| name.as_str().len()).sum::<usize>()
            }
            Self::Error(error) => error.failure.kind.len(),
            Self::Unread(message) => message.topic.as_str().len(),
            _ => 0,
        };
        self.value().len() + name + rest
    }

    /// The names and bytes that count towards the job's own limits, and those that count towards the limits of its signals.
    fn usage(&self) -> [(usize, usize); 2] {
        let bytes = self.value().len();
        match self {
            Self::Wait(wait) if wait.deadline.is_none() => [(0, 0), (1, bytes)],
            Self::Wait(wait) if wait.receive.is_none() => [(1, 0), (0, bytes)],
            Self::Unread(_) => [(0, 0); 2],
            _ => [(usize::from(self.name().is_some()), bytes), (0, 0)],
        }
    }
}

impl Job {
    pub(super) fn has_saved(&self) -> bool {
        self.saved.iter().any(|item| !item.is_mark())
    }

    /// The steps in their order, and then the checkpoint.
    pub(crate) fn saved_values(&self) -> Vec<SavedValue> {
        let values = self.saved.iter().filter_map(|item| match item {
            Item::Value(value) | Item::RestartState(value) => Some(value.clone()),
            _ => None,
        });
        let mut values: Vec<_> = values.collect();
        values.sort_by_key(|entry| matches!(entry.0, SaveTarget::Checkpoint(_)));
        values
    }
}

impl Model {
    /// Whether a job has started, as far as unique jobs are concerned.
    pub(super) fn has_started(&self, at: usize) -> bool {
        let job = &self.jobs[at];
        job.used > 0 || job.has_saved() && self.follows(Rule::SavedJobsHaveStarted)
    }

    /// Whether a job has saved something that a `replace` must not discard.
    pub(super) fn has_progress(&self, at: usize) -> bool {
        let is_retry =
            |item: &Item| matches!(item, Item::Error(error_item) if !error_item.failure.is_final);
        let retries_count = self.ignores(Rule::StepRetriesAreSuperseded);
        self.jobs[at].saved.iter().any(|item| !item.is_mark() && (retries_count || !is_retry(item)))
    }

    pub(super) fn refuse<T>(&self, at: usize, reason: SavedRefusal) -> Result<T, Rejection> {
        let job = &self.jobs[at];
        Err(Rejection::Saved { job: job.new.id.clone(), state: job.state_seen(), reason })
    }

    pub(super) fn is_read_only(&self, at: usize) -> bool {
        self.jobs[at].dead_letter_of().is_some() && self.follows(Rule::LettersAreReadOnly)
    }

    /// Checks that the job may save this value under this many names, in place of some items.
    pub(super) fn check_own_limits(
        &self,
        at: usize,
        is_replaced: impl Fn(&Item) -> bool,
        names: usize,
        value: &str,
    ) -> Result<(), Rejection> {
        let kept = self.jobs[at].saved.iter().filter(|item| !is_replaced(item));
        self.check_limits(at, kept.map(Item::usage), names, value)
    }

    pub(super) fn check_signal_limits(
        &self,
        at: usize,
        names: usize,
        value: &str,
    ) -> Result<(), Rejection> {
        let usages = self.jobs[at].saved.iter().map(Item::usage);
        self.check_limits(at, usages.map(|[own, signals]| [signals, own]), names, value)
    }

    /// The second half of each usage counts only before version 8. Only `large.rs` reaches these limits.
    fn check_limits(
        &self,
        at: usize,
        usages: impl Iterator<Item = [(usize, usize); 2]>,
        names: usize,
        value: &str,
    ) -> Result<(), Rejection> {
        let halves = if self.follows_8(Rule::SignalsHaveOwnLimits) { 1 } else { 2 };
        let counted = usages.flat_map(|usage| usage.into_iter().take(halves));
        let (names, bytes) =
            counted.fold((names, value.len()), |sum, entry| (sum.0 + entry.0, sum.1 + entry.1));
        if names > 1000 || bytes > 1 << 20 {
            return self.refuse(at, SavedRefusal::OverLimit);
        }
        self.check_value(at, value)
    }

    pub(super) fn check_value(&self, at: usize, value: &str) -> Result<(), Rejection> {
        if value.len() > 256 * 1024 && self.follows(Rule::ValuesAreLimited) {
            return self.refuse(at, SavedRefusal::OverLimit);
        }
        Ok(())
    }

    pub(super) fn keep(&mut self, at: usize, item: Item) {
        self.jobs[at].saved.push(item);
        self.jobs[at].is_last_item_newest = true;
        let is_spared = self.has_progress(at) && self.follows(Rule::SavingEndsSuperseding);
        if self.jobs[at].marks.is_superseded && is_spared {
            self.encounter("superseded job saves, and stays");
            self.jobs[at].marks.is_superseded = false;
        }
    }

    pub(super) fn save(&mut self, save: &Save) -> Result<CommandReply, Rejection> {
        let Save { lease, target, value } = save;
        let (target, is_outcome) = match target {
            SaveTarget::StepError(failure) => return self.save_error(lease, failure, value),
            SaveTarget::WorkflowStep(name) => (&SaveTarget::Step(name.clone()), true),
            SaveTarget::Step(_) | SaveTarget::Checkpoint(_) => (target, false),
        };
        let at = self.held_now(lease)?;
        let (values, is_step) =
            (self.jobs[at].saved_values(), matches!(target, SaveTarget::Step(_)));
        if let Some(is_same) =
            values.iter().find(|entry| entry.0 == *target).map(|entry| entry.1 == *value)
            && (is_same || is_step && self.follows(Rule::FirstValueStays))
        {
            return Ok(CommandReply::Saved { effect: CallEffect::Duplicate, is_same });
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
        let replaces_errors = self.follows_8(Rule::ValuesReplaceErrors);
        let is_replaced = |item: &Item| match target {
            SaveTarget::Step(name) => replaces_errors && item.is_error_of(name),
            _ => {
                matches!(item, Item::Value((SaveTarget::Checkpoint(_), ..)) | Item::RestartState(_))
            }
        };
        self.check_own_limits(at, is_replaced, usize::from(is_step), value)?;
        self.encounter_if(
            is_step && self.jobs[at].saved.iter().any(is_replaced),
            "value replaces an error",
        );
        if self.follows(Rule::SavesStart) {
            self.start(lease)?;
        }
        self.encounter_if(!is_new, "checkpoint with the same value");
        self.rev += 1;
        self.jobs[at].attempts.last_mut().unwrap().new_values += u32::from(is_new);
        self.jobs[at].saved.retain(|item| !is_replaced(item));
        self.keep(at, Item::Value((target.clone(), value.clone(), WallMs(self.wall))));
        if is_outcome {
            self.count_outcome(at);
        }
        Ok(CommandReply::Saved { effect: CallEffect::First, is_same: true })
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
        let is_unsaved = job.is_unsaved && self.follows_8(Rule::UnsavedIsNeverFree);
        let is_free = !is_only && !is_too_long && !is_unsaved;
        self.encounter_all(&[
            (is_free, "free attempt"),
            (is_unsaved, "unsaved attempt counts despite a save"),
            (is_only, "only attempt counts despite a save"),
            (is_too_long, "run_max counts despite a save"),
        ]);
        is_free
    }

    /// Follows the end of a free attempt.
    pub(super) fn resume(&mut self, at: usize) {
        self.jobs[at].used -= 1;
        self.make_ready(at);
        self.shorten_history(at);
        self.extend_age_since_8(at, Rule::AgeAfterFreeAttempt, "age from a free attempt");
    }

    /// A completed job keeps only its waits and keys, to identify repeats, and the number of its unread messages.
    pub(super) fn drop_values(&mut self, at: usize) {
        self.encounter_if(!self.jobs[at].saved.is_empty(), "completion drops values");
        self.encounter_if(!self.jobs[at].unread().is_empty(), "completion drops messages");
        self.jobs[at].is_unsaved = false;
        if self.follows(Rule::CompletionDropsValues) {
            let kept =
                std::mem::take(&mut self.jobs[at].saved).into_iter().filter_map(
                    |item| match item {
                        Item::Wait(wait) => Some(Item::Wait(WaitItem { receive: None, ..wait })),
                        Item::Unread(_) | Item::Dropped
                            if self.follows_8(Rule::DroppedMessagesAreCounted) =>
                        {
                            Some(Item::Dropped)
                        }
                        Item::Key(_) if self.follows_8(Rule::KeysOutliveCompletion) => Some(item),
                        _ => None,
                    },
                );
            self.jobs[at].saved = kept.collect();
        }
    }

    /// Checks a retry that names steps. Returns the job, and whether it is a waiting dead letter that moves back.
    pub(super) fn check_named_retry(
        &mut self,
        id: &JobId,
        dependencies: Dependencies,
    ) -> Result<(usize, bool), Rejection> {
        let moves_back = self.follows_8(Rule::RetriesFromStepsMoveBack)
            && self.position_of(id).map(|at| &self.jobs[at]).is_some_and(|job| {
                job.dead_letter_of().is_some()
                    && [JobState::Pending, JobState::Scheduled].contains(&job.state_seen())
            });
        let at = if moves_back {
            self.check_move_back(id)?.0
        } else {
            self.check_retry(id, dependencies)?
        };
        if self.jobs[at].is_batch {
            return self.refuse(at, SavedRefusal::IsBatch);
        }
        Ok((at, moves_back))
    }

    pub(super) fn retry_from(
        &mut self,
        id: &JobId,
        from: Option<&StepName>,
        dependencies: Dependencies,
    ) -> Result<CommandReply, Rejection> {
        let (at, moves_back) = self.check_named_retry(id, dependencies)?;
        let job = &self.jobs[at];
        let named = job.saved.iter().position(|item| item.name() == from);
        let kept = if from.is_some() {
            let may_be_unsaved = job.is_unsaved && self.follows_8(Rule::RetriesNameUnsavedSteps);
            named
                .filter(|_| job.phase != JobState::Completed)
                .or(may_be_unsaved.then_some(job.saved.len()))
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
        // A purge ended the job while it still had these values.
        self.clear(at);
        self.jobs[at].is_last_item_newest &= self.jobs[at].saved[kept..].iter().all(Item::is_mark);
        for item in self.jobs[at].saved.split_off(kept) {
            let item = match item {
                Item::Wait(wait)
                    if wait.message().is_some() && self.follows_8(Rule::RetriesReturnMessages) =>
                {
                    self.encounter("retry returns a message");
                    Item::Unread(wait.message().unwrap().clone())
                }
                Item::RestartState(_) if self.follows_8(Rule::RestartStatesStay) => {
                    self.encounter("retry keeps a restart's state");
                    item
                }
                Item::Wait(wait)
                    if wait.has_unread_signal() && self.follows_10(Rule::RetriesKeepSignals) =>
                {
                    self.encounter("retry keeps a signal");
                    Item::Wait(wait.unreached())
                }
                Item::Error(_) if self.ignores(Rule::RetriesDiscardLaterErrors) => item,
                _ if item.is_mark() => item,
                Item::Unread(_) | Item::Key(_) | Item::Dropped | Item::Restart => item,
                _ => continue,
            };
            self.jobs[at].saved.push(item);
        }
        if !self.jobs[at].has_saved() {
            self.jobs[at].saved.clear();
        }
        self.forget_sets(at);
        if moves_back {
            self.move_back(id, None)?;
            return Ok(CommandReply::Retried { effect: CallEffect::First, jobs: vec![id.clone()] });
        }
        self.jobs[at].is_unsaved = false;
        self.retry_job(id, dependencies)
    }
}
