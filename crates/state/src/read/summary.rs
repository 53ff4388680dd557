//! Counts the jobs that a bulk action would change, and the other jobs that would change with them.

use std::collections::BTreeMap;

use crate::{BulkAction, Filter, Job, JobId, JobNumber, State};

/// The most matching jobs that a summary names.
const NAMED_MAX: usize = 10;
/// The most dependents that a summary visits. A job may have a million, and many jobs may have the same ones.
const DEPENDENTS_VISITED_MAX: usize = 50_000;

/// What a bulk action would change.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BulkSummary {
    /// The number of matching jobs.
    pub count: u64,
    /// The number of further jobs that match, but that a discard would skip.
    pub skipped: u64,
    /// The first of the others.
    pub jobs: Vec<JobId>,
    /// Other jobs that wait for them, and would see them fail. A lower bound if they are very many.
    pub dependents: BTreeMap<JobNumber, JobId>,
    /// The number of their children that would be cancelled or retried.
    pub children: u64,
    visited_dependents: usize,
}

impl State {
    /// Adds the matching jobs of one search step to a summary. Returns the position from which to continue.
    pub fn summarize(
        &self,
        filter: &Filter,
        action: &BulkAction,
        after: Option<JobNumber>,
        summary: &mut BulkSummary,
    ) -> Option<JobNumber> {
        self.look_through(filter, after, usize::MAX, |job| {
            if *action == BulkAction::Discard && self.is_kept_for_dependents(&job.id) {
                summary.skipped += 1;
                return;
            }

            summary.count += 1;
            if summary.jobs.len() < NAMED_MAX {
                summary.jobs.push(job.id.clone());
            }
            summary.children += self.children_changed_by(action, job);

            summary.dependents.remove(&job.number);
            if matches!(action, BulkAction::Cancel | BulkAction::Discard) {
                self.record_dependents(job, filter, summary);
            }
        })
    }

    /// Whether a bulk action would skip this job, because it would change a queue that the filter's caller may not see.
    pub fn affects_foreign_queue(
        &self,
        filter: &Filter,
        job: JobNumber,
        action: &BulkAction,
    ) -> bool {
        self.jobs.contains_key(job) && !self.is_within(filter.restriction.as_ref(), job, action)
    }

    fn record_dependents(&self, job: &Job, filter: &Filter, summary: &mut BulkSummary) {
        let visits_left = DEPENDENTS_VISITED_MAX - summary.visited_dependents;
        for number in self.indexes.dependents.get(&job.id).take(visits_left) {
            summary.visited_dependents += 1;
            let dependent = self.job_by_number(number);
            if filter
                .restriction
                .as_ref()
                .is_none_or(|restriction| restriction.has(&dependent.attributes.queue))
            {
                summary.dependents.insert(number, dependent.id.clone());
            }
        }
    }

    fn children_changed_by(&self, action: &BulkAction, job: &Job) -> u64 {
        let Some(family) = self.families.get(&job.number) else { return 0 };
        let sets = family.sets.iter().filter(|set| !set.is_dropped());
        match action {
            BulkAction::Cancel | BulkAction::Discard => {
                sets.map(|set| u64::from(set.counts.unfinished)).sum()
            }
            BulkAction::Retry | BulkAction::RetryIgnoringDependencies | BulkAction::MoveBack => {
                let reopened = sets.filter(|set| set.is_reopened_after(job.last_token()));
                let counts = reopened.map(|set| &set.counts);
                counts
                    .map(|child_counts| {
                        u64::from(
                            child_counts.failed + child_counts.cancelled + child_counts.expired,
                        )
                    })
                    .sum()
            }
            BulkAction::Change(_) => 0,
        }
    }
}
