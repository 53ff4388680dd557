//! The jobs that unfinished jobs depend on, whether these dependencies are met or not.

use std::collections::BTreeMap;

use crate::{JobId, JobState, model::job::Job};

/// How many unfinished jobs depend on each job. Derived from the jobs; rebuilt at load.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct DependentCounts {
    by_job: BTreeMap<JobId, u32>,
    /// The sum of the counts.
    pub(crate) total: usize,
}

impl DependentCounts {
    /// The number of jobs that others depend on.
    pub(crate) fn len(&self) -> usize {
        self.by_job.len()
    }

    pub(crate) fn contains(&self, id: &JobId) -> bool {
        self.by_job.contains_key(id)
    }

    /// Counts the dependencies of a job that was added or put back.
    pub(crate) fn enter(&mut self, job: &Job) {
        for id in job.depends_on() {
            *self.by_job.entry(id.clone()).or_default() += 1;
            self.total += 1;
        }
    }

    /// Removes the dependencies of a job that has finished.
    fn leave(&mut self, job: &Job) {
        for id in job.depends_on() {
            let Some(count) = self.by_job.get_mut(id) else { continue };
            *count -= 1;
            self.total -= 1;
            if *count == 0 {
                self.by_job.remove(id);
            }
        }
    }

    /// Updates the counts after a job's state has changed.
    pub(crate) fn follow(&mut self, before: JobState, job: &Job) {
        match (before.is_terminal(), job.state().is_terminal()) {
            (false, true) => self.leave(job),
            (true, false) => self.enter(job),
            _ => {}
        }
    }
}
