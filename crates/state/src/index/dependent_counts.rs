//! The jobs that other jobs depend on, whether these dependencies are met or not.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use crate::{JobId, JobNumber, JobState, model::job::Job};

/// A job with fewer dependencies pins too little to cause a shortage.
const WIDE_FROM: usize = 16;

/// How many jobs depend on each job. Derived from the jobs; rebuilt at load.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct DependentCounts {
    by_job: BTreeMap<JobId, Count>,
    /// The sum of both counts of all jobs. It falls by a job's dependencies when the job ends, and again when it leaves.
    pub(crate) total: usize,
    /// The unfinished jobs with at least [`WIDE_FROM`] dependencies, by the number of these.
    wide: BTreeSet<(Reverse<usize>, JobNumber)>,
    /// The dependencies of these jobs, added up.
    pub(crate) wide_total: usize,
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Count {
    all: u32,
    unfinished: u32,
}

impl DependentCounts {
    /// The number of jobs that others depend on.
    pub(crate) fn len(&self) -> usize {
        self.by_job.len()
    }

    /// Whether an unfinished job depends on this one.
    pub(crate) fn contains(&self, id: &JobId) -> bool {
        self.by_job.get(id).is_some_and(|count| count.unfinished > 0)
    }

    /// Whether any job of the state depends on this one.
    pub(crate) fn is_named(&self, id: &JobId) -> bool {
        self.by_job.contains_key(id)
    }

    /// The unfinished jobs with many dependencies: those with the most first, then the oldest.
    pub(crate) fn widest(&self) -> impl Iterator<Item = JobNumber> {
        self.wide.iter().map(|(_, job)| *job)
    }

    #[inline]
    fn follow_wide(&mut self, job: &Job) {
        let count = job.depends_on().len();
        if count < WIDE_FROM {
            return;
        }

        let key = (Reverse(count), job.number);
        if job.state().is_terminal() {
            if self.wide.remove(&key) {
                self.wide_total -= count;
            }
        } else if self.wide.insert(key) {
            self.wide_total += count;
        }
    }

    /// Counts the dependencies of a job that enters the state.
    #[inline]
    pub(crate) fn add(&mut self, job: &Job) {
        self.follow_wide(job);
        for id in job.depends_on() {
            let is_unfinished = !job.state().is_terminal();
            let count = self.by_job.entry(id.clone()).or_default();
            count.all += 1;
            count.unfinished += u32::from(is_unfinished);
            self.total += 1 + usize::from(is_unfinished);
        }
    }

    /// Removes the dependencies of a finished job that leaves the state.
    pub(crate) fn remove(&mut self, job: &Job) {
        for id in job.depends_on() {
            let Some(count) = self.by_job.get_mut(id) else { continue };
            count.all -= 1;
            self.total -= 1;
            if count.all == 0 {
                self.by_job.remove(id);
            }
        }
    }

    /// Updates the counts after a job's state has changed.
    #[inline]
    pub(crate) fn follow(&mut self, before: JobState, job: &Job) {
        if job.depends_on().is_empty() || before.is_terminal() == job.state().is_terminal() {
            return;
        }
        self.follow_wide(job);
        for id in job.depends_on() {
            let Some(count) = self.by_job.get_mut(id) else { continue };
            if before.is_terminal() {
                count.unfinished += 1;
                self.total += 1;
            } else {
                count.unfinished -= 1;
                self.total -= 1;
            }
        }
    }
}
