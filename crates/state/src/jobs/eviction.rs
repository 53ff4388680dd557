//! The results of finished jobs that were evicted before the end of their retention, because memory was short. A result stays
//! until memory is short again or the retention ends. The job's id stays as a tombstone, as long as that of any other job.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{
    AddedJob, ClockMs, CommandReply, EvictFinishedJobs, Job, JobNumber, State,
    model::tombstone::TombstoneNumber, read::weight::EstimateFootprint,
};

/// The result of an evicted job. Opaque to other crates.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetainedResult {
    /// The end of the job's default retention.
    pub(crate) until: ClockMs,
    /// The result from `complete`, as JSON.
    pub(crate) result: Option<Bytes>,
    /// The reply to `complete` for the jobs in `then`.
    pub(crate) follow_ups: Vec<AddedJob>,
}

impl RetainedResult {
    /// The result of a job that leaves. `None` if the job has neither a result nor jobs in `then`.
    fn new(job: &Job, until: ClockMs) -> Option<Self> {
        let report = job.output()?;
        let result = report.result.clone();
        let then = job.last_token().and_then(|token| report.follow_ups.get(&token));
        let follow_ups = then.cloned().unwrap_or_default();
        (result.is_some() || !follow_ups.is_empty()).then_some(Self { until, result, follow_ups })
    }
}

impl State {
    /// Removes up to `jobs` finished jobs before the end of their retention, because memory is short. The jobs that ended first
    /// are removed first. When no job is left, their results are removed in the same order. Failed jobs stay, and so do jobs
    /// that others depend on. Unsuccessful children stay until the cluster refuses new jobs.
    /// Replies with the number of steps; 0 if nothing is left to remove.
    pub(crate) fn evict_finished(&mut self, eviction: EvictFinishedJobs) -> CommandReply {
        let most = eviction.max_jobs.min(self.limits.steps_max);
        let mut left = most;
        self.take_steps(&mut left, |state| state.remove_early(eviction.with_results));
        CommandReply::Evicted(most - left)
    }

    fn remove_early(&mut self, with_results: bool) -> bool {
        // Clients may still read the results of jobs that have just ended. So these stay for 1/3600 of the default retention: 1 s.
        let before = self.default_end_at_age(self.limits.retention_ms / 3_600);
        if let Some(number) = self.indexes.timers.first_to_leave(before) {
            self.jobs.keep_unpacked(number);
            if self.is_needed(number) || self.has_fresh_rows(&self.job_by_number(number)) {
                self.retain_anew(number);
            } else if !self.has_shortage && self.is_kept_for_parent(number) {
                // A parent may have a million, which must not be due again in a second.
                self.retain_for(number, self.limits.retention_ms + self.limits.retention_ms / 60);
            } else {
                self.replace_with_tombstone(number);
            }
            return true;
        }
        with_results && self.remove_first_result(|until| until <= before)
    }

    /// The end of the default retention of a job that ended this long ago.
    fn default_end_at_age(&self, age_ms: u64) -> ClockMs {
        ClockMs(self.clock.after(self.limits.retention_ms).0.saturating_sub(age_ms))
    }

    /// How many of the results that are evicted first belong to jobs that ended at least this long ago. Counts up to `most`.
    pub fn results_older_than(&self, age_ms: u64, most: u32) -> u32 {
        let before = self.default_end_at_age(age_ms);
        let old = self.retained_results.values().take_while(|result| result.until <= before);
        (1..=most).zip(old).last().map_or(0, |(count, _)| count)
    }

    /// Keeps the result of a job that leaves before the end of its retention, under the job's tombstone.
    pub(crate) fn retain_result(&mut self, number: JobNumber, tombstone: TombstoneNumber) {
        let job = self.job_by_number(number);
        if let Some(retained_result) =
            job.retained_until().and_then(|until| RetainedResult::new(&job, until))
        {
            self.insert_retained_result(tombstone, retained_result);
        }
    }

    /// Adds a result to the state.
    pub(crate) fn insert_retained_result(
        &mut self,
        tombstone: TombstoneNumber,
        retained_result: RetainedResult,
    ) {
        self.indexes.size += retained_result.weigh();
        self.indexes.evictable += retained_result.weigh();
        self.retained_results.insert(tombstone, retained_result);
    }

    /// When the retention of the first result ends.
    pub(crate) fn next_result_end(&self) -> Option<ClockMs> {
        self.retained_results.get_min().map(|first| self.retention.shifted(first.1.until))
    }

    /// Removes the first result if its retention has ended; otherwise returns `false`.
    pub(crate) fn remove_due_result(&mut self) -> bool {
        self.next_result_end().is_some_and(|end| end <= self.clock)
            && self.remove_first_result(|_| true)
    }

    fn remove_first_result(&mut self, may_leave: impl FnOnce(ClockMs) -> bool) -> bool {
        let first = self.retained_results.get_min().filter(|first| may_leave(first.1.until));
        let Some(number) = first.map(|first| first.0) else { return false };
        self.remove_result(number);
        true
    }

    /// Removes the result that is kept under this tombstone, if any.
    pub(crate) fn remove_result(&mut self, tombstone: TombstoneNumber) {
        if let Some(removed) = self.retained_results.remove(&tombstone) {
            self.indexes.size -= removed.weigh();
            self.indexes.evictable -= removed.weigh();
        }
    }
}
