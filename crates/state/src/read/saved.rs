//! Reads what a job has saved.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use crate::{
    Checkpoint, ChildCounts, ClockMs, Family, JobId, JobState, LeaseRef, Message, NamedValue,
    OutcomeKind, QueueName, Rejection, SavedState, State, StepError, StepName, Stop, Token,
    WAIT_TIMEOUT_MS_MAX, WaitStatus, WallMs, WorkflowState, model::workflow::NO_WORKFLOW,
    state::FoundJobOrTombstone,
};

/// What a job has saved, at one moment. Taking it costs O(1).
#[derive(Debug, Clone)]
pub struct SavedView {
    /// The job's queue. `None` for a tombstone from before version 6.
    pub queue: Option<QueueName>,
    /// The name of the wait for which the job is released now.
    pub waiting_for: Option<StepName>,
    /// Whether the job is a moved dead letter, which can't save.
    pub is_read_only: bool,
    /// The time per start of the job's rate limit, in ms. Present only while the job is leased and competes with ready jobs for that limit.
    pub backlog_interval_ms: Option<u64>,
    /// The number of attempts that each step of a workflow gets by default.
    pub step_attempts: u32,
    /// The number of messages that were deleted unread, usually because the job completed.
    pub dropped_messages: u64,
    /// What the job has missed, if it is stopped.
    pub stop: Option<Stop>,
    saved: Option<Arc<SavedState>>,
    /// Also for a completed job, which keeps the names of its waits.
    history: Option<Arc<SavedState>>,
    family: Option<Arc<Family>>,
    last_token: Option<Token>,
    now: (ClockMs, WallMs),
}

/// A wait, or a signal that came before its wait.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WaitView<'a> {
    /// The name.
    pub name: &'a StepName,
    /// The state.
    pub status: WaitStatus,
    /// The value of the signal or the message, as JSON.
    pub value: Option<&'a str>,
    /// The topic of that message.
    pub topic: Option<&'a StepName>,
    /// The topics that the wait still takes.
    pub topics: &'a [StepName],
    /// The time of the timeout, while the wait lasts and if it has one.
    pub until: Option<WallMs>,
    /// Whether the job expects no signal.
    pub is_sleep: bool,
    /// Whether a worker has got the signal or the timeout.
    pub is_read: bool,
    /// The numbers of the children, if it is the wait of a child set.
    pub children: Option<ChildCounts>,
}

/// The last error of a step, and what follows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StepErrorView<'a> {
    /// The error.
    pub error: &'a StepError,
    /// The time until the step's next attempt, ms. `None` if the error is final.
    pub retry_in_ms: Option<u64>,
    /// Whether a retry of the job would forget the error.
    pub reruns: bool,
}

/// A workflow that has left its path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoppedJob {
    /// The job's id.
    pub job: JobId,
    /// The job's queue.
    pub queue: QueueName,
    /// What its last run missed.
    pub stop: Stop,
}

impl SavedView {
    /// Whether the job has saved nothing, or has completed.
    pub fn is_empty(&self) -> bool {
        self.saved.is_none()
    }

    /// The steps, oldest first.
    pub fn steps(&self) -> &[NamedValue] {
        self.saved.as_ref().map_or(&[], |saved| &saved.steps)
    }

    /// The values of the signals, oldest first.
    pub fn signals(&self) -> &[NamedValue] {
        self.saved.as_ref().map_or(&[], |saved| &saved.signals)
    }

    /// The signals that no wait has read, oldest first. A receive takes them like messages.
    pub fn unread_signals(&self) -> impl Iterator<Item = &NamedValue> {
        self.saved.iter().flat_map(|saved| saved.unread_signals())
    }

    /// Whether the job has reached a sleep with this name, even if it has completed since.
    pub fn has_sleep(&self, name: &StepName) -> bool {
        self.history.as_ref().and_then(|saved| saved.wait(name)).is_some_and(|wait| wait.is_sleep)
    }

    /// The last checkpoint.
    pub fn checkpoint(&self) -> Option<&Checkpoint> {
        self.saved.as_ref()?.checkpoint.as_deref()
    }

    fn workflow(&self) -> &WorkflowState {
        self.saved.as_ref().map_or(&NO_WORKFLOW, |saved| saved.workflow())
    }

    /// The name of the wait whose last release ended this attempt, and whether it is a sleep.
    pub fn wait_after(&self, token: Token) -> Option<(&StepName, bool)> {
        let wait =
            self.history.as_ref()?.waits.iter().rfind(|wait| wait.released == Some(token))?;
        Some((&wait.name, wait.is_sleep))
    }

    /// The name and the counts of the job's newest child set.
    pub fn newest_set(&self) -> Option<(&StepName, ChildCounts)> {
        self.family.as_ref()?.live().next_back().map(|set| (&set.name, set.counts))
    }

    /// Whether a retry of the job would retry the unsuccessful children of its newest set.
    pub fn retries_children(&self) -> bool {
        let set = self.family.as_ref().and_then(|family| family.live().next_back());
        set.is_some_and(|set| set.is_reopened_after(self.last_token))
    }

    /// Whether the job is a batch.
    pub fn is_batch(&self) -> bool {
        self.family.as_ref().is_some_and(|family| family.is_batch)
    }

    /// How often the job has restarted.
    pub fn restarts(&self) -> u64 {
        self.workflow().restarts
    }

    /// The unread messages, oldest first.
    pub fn messages(&self) -> &[Message] {
        &self.workflow().messages
    }

    /// The message that the receive with this name has taken.
    pub fn received(&self, name: &StepName) -> Option<&Message> {
        self.workflow().receive(name)?.message.as_ref()
    }

    /// The last error of each step without a value, oldest first.
    pub fn errors(&self) -> impl Iterator<Item = StepErrorView<'_>> {
        self.workflow().failures().map(|error| StepErrorView {
            error,
            retry_in_ms: error.retry_in_ms(self.now.0),
            reruns: !error.outlasts_retry(self.last_token),
        })
    }

    /// The steps that have started and have no outcome: they run now, were interrupted, or a retry has forgotten their errors.
    pub fn started(&self) -> impl Iterator<Item = &StepName> {
        self.workflow().errors.iter().filter(|error| error.attempt == 0).map(|error| &error.name)
    }

    /// The values and final errors of steps, and the waits that were read, in the order in which the job got them.
    pub fn order(&self) -> Vec<(OutcomeKind, &StepName)> {
        let values = self.steps().iter().map(|step| (step.sequence, OutcomeKind::Step, &step.name));
        let errors = self.workflow().errors.iter().filter(|error| error.retry_at.is_none());
        let waits = self.saved.iter().flat_map(|saved| &saved.waits).filter(|wait| wait.is_read);
        let mut order: Vec<_> = values
            .chain(errors.map(|error| (error.sequence, OutcomeKind::Step, &error.name)))
            .chain(waits.map(|wait| (wait.sequence, OutcomeKind::Wait, &wait.name)))
            .collect();
        order.sort_by_key(|(sequence, ..)| *sequence);
        order.into_iter().map(|(_, kind, name)| (kind, name)).collect()
    }

    /// The steps and waits that the job need not call: early signals, and what followed a failure that an operator has retried.
    pub fn optional(&self) -> Vec<(OutcomeKind, &StepName)> {
        let Some(saved) = &self.saved else { return Vec::new() };
        let follows = |sequence| saved.is_optional(sequence);
        let signals: BTreeSet<_> = self.signals().iter().map(|value| &value.name).collect();
        let values = saved.steps.iter().map(|step| (step.sequence, &step.name));
        let errors = saved.workflow().errors.iter().map(|error| (error.sequence, &error.name));
        let steps = values.chain(errors).filter(|entry| follows(entry.0));
        let waits = saved.waits.iter().filter(|wait| {
            follows(wait.sequence) || wait.deadline.is_none() && signals.contains(&wait.name)
        });
        let waits = waits.map(|wait| (OutcomeKind::Wait, &wait.name));
        steps.map(|entry| (OutcomeKind::Step, entry.1)).chain(waits).collect()
    }

    /// The waits and signals, oldest first.
    pub fn waits(&self) -> impl Iterator<Item = WaitView<'_>> {
        let workflow = self.workflow();
        let messages = workflow.receives.iter().filter_map(|receive| {
            receive
                .message
                .as_ref()
                .map(|message| (&receive.name, (&*message.value, Some(&message.topic))))
        });
        let values: BTreeMap<_, _> = self
            .signals()
            .iter()
            .map(|value| (&value.name, (&*value.value, None)))
            .chain(messages)
            .collect();
        let mut sets = self.family.iter().flat_map(|family| family.live()).peekable();
        self.saved.iter().flat_map(|saved| &saved.waits).map(move |wait| {
            let status = wait.status(self.now.0);
            let until =
                wall_time(wait.deadline.filter(|_| status == WaitStatus::Waiting), self.now);
            let (value, topic) = values.get(&wait.name).copied().unzip();
            WaitView {
                name: &wait.name,
                status,
                value,
                topic: topic.flatten(),
                topics: workflow.topics_of(&wait.name),
                until,
                is_sleep: wait.is_sleep,
                is_read: wait.is_read,
                children: sets.next_if(|set| set.name == wait.name).map(|set| set.counts),
            }
        })
    }
}

/// A deadline on the wall clock. `None` if it is decades away.
pub(super) fn wall_time(
    deadline: Option<ClockMs>,
    (clock, wall): (ClockMs, WallMs),
) -> Option<WallMs> {
    let left_ms = deadline?.0.saturating_sub(clock.0);
    (left_ms < WAIT_TIMEOUT_MS_MAX / 2).then(|| wall.after(left_ms))
}

impl State {
    /// What a job has saved. `None` if the job is unknown.
    pub fn saved(&self, id: &JobId) -> Option<SavedView> {
        let found = self.find(id)?;
        let job = if let FoundJobOrTombstone::Job(job) = &found { Some(job) } else { None };
        Some(SavedView {
            queue: found.queue().cloned(),
            is_read_only: found.dead_letter_of().is_some(),
            backlog_interval_ms: job
                .filter(|job| job.lease().is_some())
                .and_then(|job| self.backlog_interval_ms(job)),
            waiting_for: job.and_then(|job| Some(job.current_wait()?.name.clone())),
            saved: job
                .filter(|job| job.state() != JobState::Completed)
                .and_then(|job| job.saved().cloned()),
            history: job.and_then(|job| job.saved().cloned()),
            family: job.and_then(|job| self.families.get(&job.number).cloned()),
            step_attempts: job.map_or(0, |job| self.step_attempts(job)),
            dropped_messages: job.map_or(0, |job| job.workflow().dropped_messages),
            stop: job
                .filter(|job| !job.state().is_terminal())
                .and_then(|job| self.stops.get(&job.number).cloned()),
            last_token: job.and_then(|job| job.last_token()),
            now: (self.promised_clock(), self.wall),
        })
    }

    /// The number of stopped workflows, and the oldest `limit` of them.
    pub fn stopped_jobs(&self, limit: usize) -> (usize, Vec<StoppedJob>) {
        let oldest = self.stops.iter().take(limit).map(|(number, stop)| {
            let job = self.job_by_number(*number);
            StoppedJob {
                job: job.id.clone(),
                queue: job.attributes.queue.clone(),
                stop: stop.clone(),
            }
        });
        (self.stops.len(), oldest.collect())
    }

    /// Checks that this token holds its job.
    pub fn check_lease(&self, lease: &LeaseRef) -> Result<(), Rejection> {
        self.leased_job(lease).map(drop)
    }
}
