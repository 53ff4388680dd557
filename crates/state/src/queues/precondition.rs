//! Operations that apply only if their job, queue or schedule is as the caller has read it (guarantees, S37). Since log version 10.
//!
//! A version is a hash of what the record holds, so nothing more is stored. What goes into each hash is a rule like any other.

use serde::{Deserialize, Serialize};

use crate::{
    Action, Job, JobId, JobState, QueueName, QueueRecord, QueueSettings, Rejection, Schedule,
    ScheduleName, State, Version, model::chain, state::FoundJobOrTombstone,
};

/// Identifies a job's attempt, end and changes, a queue's settings, or a schedule's definition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RecordVersion(pub u64);

/// What an operation expects of the record that it changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Precondition {
    /// The record exists, and has this version.
    Has(RecordVersion),
    /// The record doesn't exist.
    Absent,
}

/// The one record that an action changes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum RecordName {
    /// A job.
    Job(JobId),
    /// A queue's settings.
    Queue(QueueName),
    /// A schedule.
    Schedule(ScheduleName),
}

impl Action {
    /// The record that a precondition of this action is about. `None` if the action takes no precondition.
    pub fn record(&self) -> Option<RecordName> {
        Some(match self {
            Self::RetryJob(job)
            | Self::RetryIgnoringDependencies(job)
            | Self::RetryFrom { job, .. }
            | Self::RetryOnly { job, .. }
            | Self::MoveBack { job, .. }
            | Self::DiscardJob(job) => RecordName::Job(job.clone()),
            Self::ChangeJob(change) => RecordName::Job(change.job.clone()),
            Self::SetQueue(set) | Self::PlaceQueue { set, .. } => {
                RecordName::Queue(set.queue.clone())
            }
            Self::ConfigureQueue(configure) | Self::ConfigureQueueWithPeriod(configure, _) => {
                RecordName::Queue(configure.set.queue.clone())
            }
            Self::SetSchedule(set) => RecordName::Schedule(set.schedule.clone()),
            Self::DeleteSchedule(schedule) => RecordName::Schedule(schedule.clone()),
            _ => return None,
        })
    }
}

impl State {
    /// The current version of a record. `None` if it doesn't exist, or the log is too old for preconditions.
    pub fn version_of(&self, record: &RecordName) -> Option<RecordVersion> {
        if self.version < Version::TENTH {
            return None;
        }
        let hash = match record {
            RecordName::Job(id) => match self.find(id)? {
                FoundJobOrTombstone::Job(job) => hash_of_job(&job),
                FoundJobOrTombstone::Tombstone(..) => return None,
            },
            RecordName::Queue(name) => hash_of_queue(self.existing_queue(name).ok()?),
            RecordName::Schedule(name) => hash_of_schedule(self.schedule(name)?),
        };
        Some(RecordVersion(hash))
    }

    /// Checks that the record which an action changes is as expected.
    pub fn check_precondition(
        &self,
        action: &Action,
        expected: Precondition,
    ) -> Result<(), Rejection> {
        let Some(record) = action.record() else {
            let reason = "doesn't apply to this action".into();
            return Err(Rejection::Invalid { index: 0, field: "precondition".into(), reason });
        };

        match self.version_of(&record) {
            None if expected == Precondition::Absent => Ok(()),
            None => Err(not_found(record)),
            Some(version) if expected == Precondition::Has(version) => Ok(()),
            Some(_) => {
                let state = match &record {
                    RecordName::Job(id) => self.find(id).map(|job| job.state()),
                    RecordName::Queue(_) | RecordName::Schedule(_) => None,
                };
                Err(Rejection::PreconditionFailed { record, expected, state })
            }
        }
    }
}

/// A delay that ends, a start and progress change nothing that an operator's decision rests on.
fn hash_of_job(job: &Job) -> u64 {
    let stage = match job.state() {
        JobState::Scheduled | JobState::Blocked => JobState::Pending,
        JobState::Running => JobState::Claimed,
        state => state,
    };
    let last_token = job.last_token().map(|token| token.0);
    let ended_at = job.ended_at().map(|at| at.0);
    let edited_at: Vec<u64> = job.edits().iter().map(|edit| edit.at.0).collect();
    chain::hash_of(&(job.number.0, stage.as_str(), last_token, ended_at, edited_at))
}

/// A pause has its own calls, and no change of the settings undoes it.
fn hash_of_queue(queue: &QueueRecord) -> u64 {
    let settings = QueueSettings { is_paused: false, ..queue.settings.clone() };
    let period_ms = queue.throttle.period_ms;
    chain::hash_of(&(settings, period_ms, queue.placement, queue.share_limits, &queue.retry_policy))
}

fn hash_of_schedule(schedule: &Schedule) -> u64 {
    let Schedule { recurrence, job, conditions, missed, overlap, .. } = schedule;
    chain::hash_of(&(recurrence, job, conditions, missed, overlap))
}

fn not_found(record: RecordName) -> Rejection {
    match record {
        RecordName::Job(job) => Rejection::JobNotFound { job },
        RecordName::Queue(queue) => Rejection::QueueNotFound { queue },
        RecordName::Schedule(schedule) => Rejection::ScheduleNotFound { schedule },
    }
}
