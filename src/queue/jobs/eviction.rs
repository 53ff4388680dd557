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
    /// The end of the job's retention.
    pub(crate) until: ClockMs,
    /// The result from `complete`, as JSON.
    pub(crate) result: Option<Bytes>,
    /// The reply to `complete` for the jobs in `then`.
    pub(crate) then: Vec<AddedJob>,
}

impl RetainedResult {
    /// The result of a job that leaves. `None` if the job has neither a result nor jobs in `then`.
    fn of(job: &Job, until: ClockMs) -> Option<Self> {
        let report = job.report()?;
        let result = report.result.clone();
        let then = job.last_token().and_then(|token| report.then.get(&token));
        let then = then.cloned().unwrap_or_default();
        (result.is_some() || !then.is_empty()).then_some(Self { until, result, then })
    }
}

impl State {
    /// Removes up to `jobs` finished jobs before the end of their retention, because memory is short. The jobs that ended first
    /// are removed first. When no job is left, their results are removed in the same order. Failed jobs stay, and so do jobs
    /// that others depend on. Replies with the number of steps; 0 if nothing is left to remove.
    pub(crate) fn evict_finished(&mut self, room: EvictFinishedJobs) -> CommandReply {
        let most = room.most.min(self.limits.steps_max);
        let mut left = most;
        self.take_steps(&mut left, |state| state.remove_early(room.with_results));
        CommandReply::RoomMade(most - left)
    }

    fn remove_early(&mut self, with_results: bool) -> bool {
        // Clients may still read the results of jobs that have just ended. So these stay for 1/3600 of the retention, 1 s by
        // default.
        let retention_ms = self.limits.retention_ms;
        let before = ClockMs(self.clock.0.saturating_add(retention_ms - retention_ms / 3_600));
        if let Some(number) = self.indexes.timers.first_to_leave(before) {
            if self.is_needed(number) {
                self.retain_anew(number);
            } else {
                self.bury(number);
            }
            return true;
        }
        with_results && self.remove_remains(before)
    }

    /// Keeps the result of a job that leaves before the end of its retention, under the job's tombstone.
    pub(crate) fn keep_remains(&mut self, number: JobNumber, tombstone: TombstoneNumber) {
        let job = self.job_numbered(number);
        let until = job.retained_until().filter(|until| *until > self.clock);
        if let Some(remains) = until.and_then(|until| RetainedResult::of(job, until)) {
            self.enter_remains(tombstone, remains);
        }
    }

    /// Adds a result to the state.
    pub(crate) fn enter_remains(&mut self, tombstone: TombstoneNumber, remains: RetainedResult) {
        self.indexes.size += remains.weigh();
        self.remains.insert(tombstone, remains);
    }

    /// Removes the first result if its retention ends by this time. Returns `false` if there is none.
    pub(crate) fn remove_remains(&mut self, before: ClockMs) -> bool {
        let first = self.remains.get_min().filter(|first| first.1.until <= before);
        let Some(number) = first.map(|first| first.0) else { return false };
        let gone = self.remains.remove(&number);
        self.indexes.size -= gone.iter().map(RetainedResult::weigh).sum();
        true
    }
}
