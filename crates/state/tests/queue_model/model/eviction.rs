//! Jobs that leave before their time because memory is short, as version 5 of the log has it.

use state::{CommandReply, EvictFinishedJobs, JobState};

use super::{Model, Rule};

impl Model {
    /// Until when a result is kept, and where.
    pub(super) fn next_result_gone(&self) -> Option<(u64, usize)> {
        self.graves.iter().enumerate().find_map(|(at, grave)| Some((grave.kept_until?, at)))
    }

    pub(super) fn one_result_gone(&mut self, before: u64) -> bool {
        let Some((_, at)) = self.next_result_gone().filter(|due| due.0 <= before) else {
            return false;
        };
        if self.next_result_due() > Some(self.clock) {
            self.encounter("result removed early");
        }
        let grave = &mut self.graves[at];
        (grave.result, grave.kept_until) = (None, None);
        true
    }

    pub(super) fn evict_finished(&mut self, eviction: EvictFinishedJobs) -> CommandReply {
        let most = eviction.max_jobs.min(self.limits.steps_max);
        let mut left = most;
        self.take_steps(&mut left, |model| model.one_job_leaves_early(eviction.with_results));
        CommandReply::Evicted(most - left)
    }

    fn one_job_leaves_early(&mut self, with_results: bool) -> bool {
        let retention = self.limits.retention_ms;
        let before = self.clock + retention - retention / 3_600;
        let may_leave =
            |state| [JobState::Completed, JobState::Cancelled, JobState::Expired].contains(&state);
        let ended = self.jobs.iter().enumerate().filter(|(_, job)| may_leave(job.phase));
        let first = ended.map(|(at, job)| (job.buried_from, at)).min();
        let Some((_, at)) = first.filter(|(until, _)| *until <= before) else {
            return with_results && self.one_result_gone(before);
        };
        if self.is_depended_on(at) && !self.ignores(Rule::ResultsStay) {
            self.encounter("needed job stays though memory is short");
            self.jobs[at].buried_from = self.clock + retention;
        } else if self.has_fresh_rows(&self.jobs[at]) {
            self.encounter("fresh batch stays though memory is short");
            self.jobs[at].buried_from = self.clock + retention;
        } else if !self.is_short && self.stays_for_parent(at) {
            self.jobs[at].buried_from = self.clock + retention + retention / 60;
        } else {
            self.encounter("job left early");
            self.lay_to_rest(at);
        }
        true
    }
}
