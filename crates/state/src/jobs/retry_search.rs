//! Finds the jobs that a retry of a queue puts back.

use crate::{BulkAction, JobId, JobNumber, QueueRestriction, RETRY_MAX, RetryJobs, State};

/// A step of a search ends when the jobs that it has skipped have this many dependencies in all.
const SKIPPED_DEPENDENCIES_MAX: usize = 10_000;

/// A search for the jobs of a bulk retry. The rules take only its first step, so a node that needs more steps must name the
/// jobs.
#[derive(Debug, Default)]
pub struct RetrySearch {
    /// The jobs that were found, in add order.
    pub jobs: Vec<JobNumber>,
    /// Whether the search ended at a job for which the queue has no capacity.
    pub is_full: bool,
    /// Where the next step begins. `None` before the first step and after the last.
    pub next: Option<JobNumber>,
    /// The payload bytes of `jobs`.
    bytes: u64,
    /// The caller's queues, if it has only some.
    restriction: Option<QueueRestriction>,
}

impl RetrySearch {
    /// A search for a caller that may be limited to some queues.
    pub fn restricted(restriction: Option<QueueRestriction>) -> Self {
        Self { restriction, ..Self::default() }
    }
}

impl State {
    /// Takes one step of a search. It skips the jobs whose retry would be refused.
    pub fn search_retriable(&self, retry: &RetryJobs, search: &mut RetrySearch) {
        let first = search.next.take().unwrap_or_default();
        let counts = self.indexes.counts.queues.get(&retry.queue);
        let Some(counts) = counts.filter(|_| self.existing_queue(&retry.queue).is_ok()) else {
            return;
        };
        let mut headroom = self.headroom(&retry.queue);
        if !search.jobs.is_empty()
            && headroom.take_all(search.jobs.len() as u64, search.bytes).is_err()
        {
            search.is_full = true;
            return;
        }
        let mut skipped_dependencies = 0;
        for number in counts.in_terminal_state(retry.state).skip_while(|number| *number < first) {
            if search.jobs.len() >= retry.limit.min(RETRY_MAX) as usize {
                return;
            }
            let job = self.job_by_number(number);
            if self.gone_dependency(&job).is_some()
                || job.has_unsaved_outcomes()
                || self.family_refusal(&job).is_some()
                || self.is_unsafe_in_bulk(&job)
                || !self.is_within(search.restriction.as_ref(), number, &BulkAction::Retry)
                || headroom.check_size(0, job.size()).is_err()
            {
                skipped_dependencies += job.depends_on().len().max(1);
                if skipped_dependencies > SKIPPED_DEPENDENCIES_MAX {
                    search.next = Some(JobNumber(number.0 + 1));
                    return;
                }
            } else if headroom.take(job.size()).is_ok() {
                search.jobs.push(number);
                search.bytes += job.size();
            } else {
                search.is_full = true;
                return;
            }
        }
    }

    /// The dry run of [`crate::Action::RetryJobs`]: the finished jobs that it would put back now.
    pub fn retriable(&self, retry: &RetryJobs) -> Vec<JobId> {
        let numbers = self.selected_job_numbers(retry, None);
        numbers.into_iter().map(|number| self.job_by_number(number).id.clone()).collect()
    }

    /// The numbers of the same jobs.
    pub(crate) fn selected_job_numbers(
        &self,
        retry: &RetryJobs,
        restriction: Option<&QueueRestriction>,
    ) -> Vec<JobNumber> {
        let mut search = RetrySearch::restricted(restriction.cloned());
        self.search_retriable(retry, &mut search);
        search.jobs
    }
}
