//! Finds what a retry could undo: the steps that a job began after a failure, which may have compensated it.

use crate::{
    JobId, JobState, RequestId, State, StepName, WaitStatus, model::job::AttemptFlags,
    state::FoundJobOrTombstone,
};

/// The outcomes that a retry discards.
#[derive(Debug, Clone, Copy)]
pub enum Discarded<'names> {
    /// Those of these steps and child sets.
    Only(&'names [StepName]),
    /// All from this place in the order of saves ([`State::can_forget`]).
    From(u64),
}

/// A failure that the job may have acted on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HandledFailure {
    /// The failed step or child set, or the wait that timed out.
    pub name: StepName,
    /// The steps and child sets that followed it, oldest first. Never empty.
    pub later_steps: Vec<StepName>,
}

impl State {
    /// The first failure that a retry would discard, if the job has begun steps since. A plain retry discards no such failure.
    pub fn handled_failure(&self, id: &JobId, discarded: Discarded<'_>) -> Option<HandledFailure> {
        let FoundJobOrTombstone::Job(job) = self.find(id)? else { return None };
        let saved = job.saved()?;
        let errors = &saved.workflow().errors;

        // In a shortage, a step that is only recorded as started may have failed.
        let failed_steps = errors.iter().filter(|error| {
            error.outlasts_retry(job.last_token())
                || error.attempt == 0 && job.has_unsaved_outcomes()
        });
        let failed_waits = saved.waits.iter().filter(|wait| {
            let is_late = wait.status(self.promised_clock()) == WaitStatus::TimedOut;
            let has_failed = match self.set_named(job.number, &wait.name) {
                Some((_, set)) if set.is_reopened_after(job.last_token()) => false,
                Some((_, set)) => is_late || set.counts.unsuccessful() > 0,
                None => is_late && !wait.is_sleep,
            };
            wait.is_read && has_failed
        });
        let (failed_at, name) = failed_steps
            .map(|error| (error.sequence, &error.name))
            .chain(failed_waits.map(|wait| (wait.sequence, &wait.name)))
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
            .filter(|(sequence, _)| *sequence > failed_at)
            .collect();
        later.sort_unstable();

        let later_steps: Vec<_> = later.into_iter().map(|(_, name)| name.clone()).collect();
        (!later_steps.is_empty()).then(|| HandledFailure { name: name.clone(), later_steps })
    }

    /// Whether a job has completed after it saved steps or checkpoints. Its values are gone, so a retry repeats all of them.
    pub fn has_completed_steps(&self, id: &JobId) -> bool {
        let Some(FoundJobOrTombstone::Job(job)) = self.find(id) else { return false };
        job.state() == JobState::Completed
            && job.attempts.iter().any(|attempt| attempt.has(AttemptFlags::ADVANCED))
    }

    /// Whether an operation with this id was applied, so that a repeat would only get its reply.
    pub fn remembers_operation(&self, request_id: &RequestId) -> bool {
        self.memory.contains_key(request_id)
    }
}
