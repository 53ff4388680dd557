//! Dependencies that left the state without having succeeded, and without a user's decision: expired jobs, moved dead letters,
//! and dead letters that were dropped at a limit or lost their id to a new job.
//!
//! A retry must not run their dependents (guarantees, S20). So their ids are remembered for as long as any job names them.

use crate::{
    Job, JobId, JobNumber, JobState, State, Tombstone, Version, read::weight::lost_dependency,
};

/// The bound of a dropped dead letter that still has a tombstone, so that new jobs can name it.
const ALL_JOBS: JobNumber = JobNumber(u64::MAX);

impl Tombstone {
    /// Whether the job expired, or is a moved dead letter that wasn't discarded.
    pub(crate) fn is_lost(&self) -> bool {
        self.state() == JobState::Expired
            || self.dead_letter_of.is_some() && self.state() != JobState::Failed
    }
}

impl State {
    /// Whether this dependency of a job is remembered as lost.
    pub(crate) fn has_lost(&self, job: &Job, dependency: &JobId) -> bool {
        self.lost_dependencies.get(dependency).is_some_and(|below| job.number < *below)
    }

    /// Records that a dead letter is dropped at a limit. Its tombstone looks like that of a discarded job.
    pub(crate) fn on_dropped(&mut self, number: JobNumber) {
        if self.version >= Version::SEVENTH {
            self.set_lost(&self.job_by_number(number).id.clone(), Some(ALL_JOBS));
        }
    }

    /// Records that an id is free for a new job.
    pub(crate) fn on_forgotten(&mut self, id: &JobId, is_lost: bool) {
        if self.version >= Version::SEVENTH && (is_lost || self.is_dropped(id)) {
            self.set_lost(id, self.indexes.dependent_counts.is_named(id).then_some(self.next_job));
        }
    }

    /// Forgets the lost dependencies that only this removed job named.
    pub(crate) fn forget_lost_of(&mut self, job: &Job) {
        for id in job.depends_on() {
            let is_forgotten =
                self.lost_dependencies.get(id).is_some_and(|number| *number != ALL_JOBS);
            if is_forgotten && !self.indexes.dependent_counts.is_named(id) {
                self.set_lost(id, None);
            }
        }
    }

    fn is_dropped(&self, id: &JobId) -> bool {
        self.lost_dependencies.get(id) == Some(&ALL_JOBS)
    }

    pub(crate) fn set_lost(&mut self, id: &JobId, below: Option<JobNumber>) {
        if self.lost_dependencies.remove(id).is_some() {
            self.indexes.size -= lost_dependency(id);
        }
        if let Some(below) = below {
            self.lost_dependencies.insert(id.clone(), below);
            self.indexes.size += lost_dependency(id);
        }
    }
}
