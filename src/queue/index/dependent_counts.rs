//! The jobs that unfinished jobs depend on, whether these dependencies are met or not.

use std::collections::BTreeMap;

use crate::{JobId, JobState, model::job::Job};

/// How many unfinished jobs depend on each job. Derived from the jobs; rebuilt at load.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct DependentCounts(BTreeMap<JobId, u32>);

impl DependentCounts {
    /// The number of jobs that others depend on.
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn contains(&self, id: &JobId) -> bool {
        self.0.contains_key(id)
    }

    /// Counts the dependencies of a job that was added or put back.
    pub(crate) fn enter(&mut self, job: &Job) {
        for id in dependencies(job) {
            *self.0.entry(id.clone()).or_default() += 1;
        }
    }

    /// Removes the dependencies of a job that has finished.
    fn leave(&mut self, job: &Job) {
        for id in dependencies(job) {
            let Some(count) = self.0.get_mut(id) else { continue };
            *count -= 1;
            if *count == 0 {
                self.0.remove(id);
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

fn dependencies(job: &Job) -> impl Iterator<Item = &JobId> {
    job.relations().into_iter().flat_map(|relations| &relations.depends_on)
}
