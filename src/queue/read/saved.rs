//! Reads what a job has saved.

use std::{collections::BTreeMap, sync::Arc};

use crate::{
    Checkpoint, ClockMs, JobId, JobState, LeaseRef, NamedValue, QueueName, Rejection, SavedState,
    State, StepName, WAIT_TIMEOUT_MS_MAX, WaitStatus, WallMs, state::FoundJobOrTombstone,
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
    /// The time per start of the job's rate limit, in ms. Present only while the job is leased and similar jobs of its share are ready.
    pub backlog_interval_ms: Option<u64>,
    saved: Option<Arc<SavedState>>,
    now: (ClockMs, WallMs),
}

/// A wait, or a signal that came before its wait.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WaitView<'a> {
    /// The name.
    pub name: &'a StepName,
    /// The state.
    pub status: WaitStatus,
    /// The signal's value as JSON.
    pub value: Option<&'a str>,
    /// The time of the timeout, while the wait lasts and if it has one.
    pub until: Option<WallMs>,
    /// Whether the job expects no signal.
    pub is_sleep: bool,
    /// Whether a worker has got the signal or the timeout.
    pub is_read: bool,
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

    /// The last checkpoint.
    pub fn checkpoint(&self) -> Option<&Checkpoint> {
        self.saved.as_ref()?.checkpoint.as_deref()
    }

    /// The waits and signals, oldest first.
    pub fn waits(&self) -> impl Iterator<Item = WaitView<'_>> {
        let values: BTreeMap<_, _> =
            self.signals().iter().map(|it| (&it.name, &*it.value)).collect();
        self.saved.iter().flat_map(|saved| &saved.waits).map(move |wait| {
            let status = wait.status(self.now.0);
            let until =
                wall_time(wait.deadline.filter(|_| status == WaitStatus::Waiting), self.now);
            WaitView {
                name: &wait.name,
                status,
                value: values.get(&wait.name).copied(),
                until,
                is_sleep: wait.is_sleep,
                is_read: wait.is_read,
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
            now: (self.promised_clock(), self.wall),
        })
    }

    /// Checks that this token holds its job.
    pub fn check_lease(&self, holding: &LeaseRef) -> Result<(), Rejection> {
        self.leased_job(holding).map(drop)
    }
}
