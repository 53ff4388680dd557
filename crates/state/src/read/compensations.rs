//! Finds what a retry could undo: the steps that a job began after an outcome, which may have been a compensation.

use crate::{
    Job, JobId, JobState, PARENT_TAG, RequestId, State, StepName, Version,
    model::job::AttemptFlags, state::FoundJobOrTombstone,
};

/// The outcomes that a retry discards.
#[derive(Debug, Clone, Copy)]
pub enum Discarded<'names> {
    /// Those of these steps and child sets.
    Only(&'names [StepName]),
    /// All from this place in the order of saves ([`State::can_forget`]).
    From(u64),
}

/// An outcome that may have chosen the job's path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HandledOutcome {
    /// The step, wait or child set.
    pub name: StepName,
    /// The steps and child sets that followed it, oldest first. Never empty.
    pub later_steps: Vec<StepName>,
}

/// Why only a forced retry may run a finished job again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RetryHazard {
    /// The job has completed after it saved steps or checkpoints. Its values are gone, so a retry repeats all of them.
    CompletedSteps,
    /// The job is an unsuccessful child whose parent has gone on without it, perhaps after a compensation.
    AbandonedChild,
    /// The job has completed, so a retry repeats its work. A bulk retry may do that, because it must name the state.
    Completed,
}

impl State {
    /// The first outcome that a retry would discard, if the job has begun steps since. A plain retry discards no such outcome.
    pub fn handled_outcome(&self, id: &JobId, discarded: Discarded<'_>) -> Option<HandledOutcome> {
        let FoundJobOrTombstone::Job(job) = self.find(id)? else { return None };
        let saved = job.saved()?;
        let errors = &saved.workflow().errors;

        // In a shortage, a step that is only recorded as started may have failed.
        let failed_steps = errors.iter().filter(|error| {
            error.outlasts_retry(job.last_token())
                || error.attempt == 0 && job.has_unsaved_outcomes()
        });
        let ended_waits = saved.waits.iter().filter(|wait| {
            let set = self.set_named(job.number, &wait.name);
            let is_reopened = set.is_some_and(|(_, set)| set.is_reopened_after(job.last_token()));
            wait.is_read && !wait.is_sleep && !is_reopened
        });
        let (saved_at, name) = (saved.steps.iter().map(|step| (step.sequence, &step.name)))
            .chain(failed_steps.map(|error| (error.sequence, &error.name)))
            .chain(ended_waits.map(|wait| (wait.sequence, &wait.name)))
            .filter(|(sequence, name)| match discarded {
                Discarded::Only(names) => names.contains(name),
                Discarded::From(first) => *sequence >= first,
            })
            .min()?;

        let sets =
            saved.waits.iter().filter(|wait| self.set_named(job.number, &wait.name).is_some());
        let mut later: Vec<_> = (saved.steps.iter().map(|step| (step.sequence, &step.name)))
            .chain(errors.iter().map(|error| (error.sequence, &error.name)))
            .chain(sets.map(|wait| (wait.sequence, &wait.name)))
            .filter(|(sequence, _)| *sequence > saved_at)
            .collect();
        later.sort_unstable();

        let later_steps: Vec<_> = later.into_iter().map(|(_, name)| name.clone()).collect();
        (!later_steps.is_empty()).then(|| HandledOutcome { name: name.clone(), later_steps })
    }

    /// Why a retry of this job requires force, whatever it discards.
    pub fn retry_hazard(&self, id: &JobId) -> Option<RetryHazard> {
        let FoundJobOrTombstone::Job(job) = self.find(id)? else { return None };
        let has_completed = job.state() == JobState::Completed;
        self.hazard_of(&job).or(has_completed.then_some(RetryHazard::Completed))
    }

    /// Whether a bulk retry leaves this job alone. It can't be forced.
    pub(crate) fn is_unsafe_in_bulk(&self, job: &Job) -> bool {
        self.version >= Version::TENTH && self.hazard_of(job).is_some()
    }

    fn hazard_of(&self, job: &Job) -> Option<RetryHazard> {
        let state = self.state_now(job);
        if state == JobState::Completed {
            let has_saved = job.attempts.iter().any(|attempt| attempt.has(AttemptFlags::ADVANCED));
            return has_saved.then_some(RetryHazard::CompletedSteps);
        }

        let was_child = job.tags().is_some_and(|tags| tags.get(PARENT_TAG).is_some());
        let is_abandoned = was_child && self.set_of_child(job.number).is_none();
        (is_abandoned && state.is_terminal()).then_some(RetryHazard::AbandonedChild)
    }

    /// Whether an operation with this id was applied, so that a repeat would only get its reply.
    pub fn remembers_operation(&self, request_id: &RequestId) -> bool {
        self.recent_operations.contains_key(request_id)
    }
}
