//! Reports what happened to each job, if the caller wants to know. The rules never read these reports, and build them only on
//! request.

use crate::{
    ApplyResult, AttemptEnd, Entry, JobId, JobNumber, JobState, QueueName, Rev, ShareName, State,
    Token, Version, WallMs, WorkType, WorkerId,
    model::job::{Attempt, Job, Phase},
};

/// An event in the life of a job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transition {
    /// The kind of the event.
    pub kind: TransitionKind,
    /// The job's id.
    pub job: JobId,
    /// The job's queue.
    pub queue: QueueName,
    /// The job's type.
    pub work_type: WorkType,
    /// The job's share, if it has one.
    pub share: Option<ShareName>,
    /// The job's state after the event.
    pub state: JobState,
    /// The revision of the event. A purge raises the revision only once for all its jobs, so each of these jobs shows the
    /// revision at which it was cleared.
    pub rev: Rev,
    /// The attempt that began, started or ended with the event. `None` if the event isn't about an attempt.
    pub attempt: Option<TransitionAttempt>,
    /// Since when the job had been pending before the event. `None` if it wasn't, or had been since its add. Since log
    /// version 8.
    pub pending_since: Option<WallMs>,
    /// Whether the queue has given up on the job with this attempt, and has moved it to its dead-letter queue.
    pub is_dead_lettered: bool,
}

/// The attempt that a [`Transition`] is about.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransitionAttempt {
    /// The attempt's number, from 1.
    pub number: u32,
    /// The attempt's fencing token.
    pub token: Token,
    /// The worker that holds or held the job.
    pub worker: WorkerId,
    /// How the attempt ended, if it did.
    pub end: Option<AttemptEnd>,
    /// How long the worker held the job, ms; 0 until the attempt has ended.
    pub held_ms: u64,
}

/// The kind of an event in the life of a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum TransitionKind {
    /// The job was added.
    Added,
    /// The job is no longer blocked, but waits for its delay or its `run_at`.
    Scheduled,
    /// The job is ready: its delay has ended, or the last of its dependencies has.
    Pending,
    /// A worker has claimed the job.
    Claimed,
    /// The worker has reported that it runs the job.
    Started,
    /// A worker has completed the job.
    Completed,
    /// An attempt has failed, and another attempt follows.
    Retrying,
    /// The worker has released the job.
    Released,
    /// The lease has expired, and another attempt follows.
    LeaseExpired,
    /// The worker's session has ended, and another attempt follows.
    WorkerDown,
    /// The job has failed for good: it is a dead letter.
    Failed,
    /// The job was cancelled, alone or by a purge.
    Cancelled,
    /// No worker claimed the job in time.
    Expired,
    /// The job had finished and was put back by a retry.
    Retried,
}

impl State {
    /// Like [`State::apply`], and also returns what happened to each job: first the effects of time, then those of the
    /// commands, in the order of their revisions.
    pub fn apply_watched(&mut self, entry: Entry) -> (ApplyResult, Vec<Transition>) {
        self.effects.transitions = Some(Vec::with_capacity(entry.commands.len()));
        let applied = self.apply(entry);
        (applied, self.effects.transitions.take().unwrap_or_default())
    }

    /// Marks the latest event of a job that is about to move to a dead-letter queue.
    pub(super) fn report_dead_letter(&mut self, number: JobNumber) {
        // Builds without version 10 don't count it, and all servers must report the same usage.
        if self.version < Version::TENTH {
            return;
        }

        let id = self.job_by_number(number).id.clone();
        let latest =
            self.effects.transitions.iter_mut().flatten().rfind(|transition| transition.job == id);
        if let Some(transition) = latest {
            transition.is_dead_lettered = true;
        }
    }
}

impl Transition {
    /// How long the attempt ran, ms, if it ended because its worker completed it or reported a failure.
    pub fn reported_run_ms(&self) -> Option<u64> {
        let attempt = self.attempt.as_ref()?;
        matches!(attempt.end?, AttemptEnd::Completed | AttemptEnd::Failed)
            .then_some(attempt.held_ms)
    }

    /// The events of a job that was just added.
    pub(crate) fn from_added(job: &Job, rev: Rev) -> impl Iterator<Item = Self> {
        // A job never waits if it depends on a job that has already failed.
        let ended = job.state().is_terminal().then_some(TransitionKind::Failed);
        let kinds = [Some(TransitionKind::Added), ended].into_iter().flatten();
        kinds.map(move |kind| Self::new(kind, job, rev, None))
    }

    /// The event of a job that had another state before.
    pub(crate) fn from_change(before: &Phase, job: &Job, rev: Rev) -> Self {
        let was_leased = before.lease().is_some();
        let is_leased = job.lease().is_some();
        let attempt = job.attempts.last().filter(|_| was_leased || is_leased);
        let mut transition =
            Self::new(kind_of(before.state(), job.state(), attempt), job, rev, attempt);
        transition.pending_since = before.pending_since();
        transition
    }

    fn new(kind: TransitionKind, job: &Job, rev: Rev, attempt: Option<&Attempt>) -> Self {
        Self {
            kind,
            job: job.id.clone(),
            queue: job.attributes.queue.clone(),
            work_type: job.attributes.work_type.clone(),
            share: job.share().cloned(),
            state: job.state(),
            rev,
            pending_since: None,
            is_dead_lettered: false,
            attempt: attempt.map(|attempt| TransitionAttempt {
                number: attempt.number,
                token: attempt.token,
                worker: attempt.worker.clone(),
                end: attempt.ended.as_ref().map(|ended| ended.end),
                held_ms: (attempt.ended.as_ref())
                    .map_or(0, |ended| ended.at.0.saturating_sub(attempt.claimed_at.0)),
            }),
        }
    }
}

/// The kind of the event that changed a job's state. `attempt` is the attempt that was or is running.
fn kind_of(before: JobState, after: JobState, attempt: Option<&Attempt>) -> TransitionKind {
    match after {
        JobState::Completed => TransitionKind::Completed,
        JobState::Failed => TransitionKind::Failed,
        JobState::Cancelled => TransitionKind::Cancelled,
        JobState::Expired => TransitionKind::Expired,
        JobState::Claimed => TransitionKind::Claimed,
        JobState::Running => TransitionKind::Started,
        _ if before.is_terminal() => TransitionKind::Retried,
        JobState::Scheduled | JobState::Blocked | JobState::Pending => {
            let ended = attempt.and_then(|attempt| attempt.ended.as_ref());
            match ended.map(|ended| ended.end) {
                Some(AttemptEnd::Failed) => TransitionKind::Retrying,
                Some(AttemptEnd::Released) => TransitionKind::Released,
                Some(AttemptEnd::Expired) => TransitionKind::LeaseExpired,
                Some(AttemptEnd::WorkerDown) => TransitionKind::WorkerDown,
                _ if after == JobState::Scheduled => TransitionKind::Scheduled,
                _ => TransitionKind::Pending,
            }
        }
    }
}

#[cfg(test)]
mod tests;
