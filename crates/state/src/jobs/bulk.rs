//! Bulk actions: one action on many jobs. A node has found the jobs on its replica; the rules check each job again.

use crate::{
    BulkAction, BulkCommand, CallEffect, Cancel, CommandReply, Dependencies, JobId, JobNumber,
    QueueRestriction, RETRY_MAX, Rejection, State, jobs::changes::can_apply,
};

impl State {
    pub(crate) fn on_jobs(
        &mut self,
        on: &BulkCommand,
        restriction: Option<&QueueRestriction>,
    ) -> Result<CommandReply, Rejection> {
        if on.jobs.len() > RETRY_MAX as usize {
            let reason = format!("must be at most {RETRY_MAX}").into();
            return Err(Rejection::Invalid { index: 0, field: "jobs".into(), reason });
        }
        let (mut count, mut stopped, mut next) = (0, None, on.next);
        for number in &on.jobs {
            let Some(id) = self.job_to_act_on(on, restriction, *number) else { continue };
            match self.apply_bulk_action(&id, on) {
                Ok(()) => count += 1,
                Err(Rejection::Full { reason, .. }) => {
                    (stopped, next) = (Some(reason), Some(before(*number)));
                    break;
                }
                // The job has changed since the node found it, or is too large for its queue.
                Err(_) => {}
            }
        }
        Ok(CommandReply::BulkApplied { effect: CallEffect::First, count, next, stopped })
    }

    /// Returns the id of the job with this number, if it still has one of the required states and the action is safe.
    fn job_to_act_on(
        &self,
        on: &BulkCommand,
        restriction: Option<&QueueRestriction>,
        number: JobNumber,
    ) -> Option<JobId> {
        let job = self.jobs.get(number)?;
        let state = self.state_now(&job);
        let is_valid = can_apply(&on.action, state, self.version)
            && self.is_within(restriction, number, &on.action)
            && (on.states.is_empty() || on.states.contains(&state));
        let is_retry =
            matches!(on.action, BulkAction::Retry | BulkAction::RetryIgnoringDependencies);
        let is_unsafe = is_retry && self.is_unsafe_in_bulk(&job);
        (is_valid && !is_unsafe).then(|| job.id.clone())
    }

    fn apply_bulk_action(&mut self, id: &JobId, on: &BulkCommand) -> Result<(), Rejection> {
        match &on.action {
            BulkAction::Retry => self.retry_job(id, Dependencies::Await),
            BulkAction::RetryIgnoringDependencies => self.retry_job(id, Dependencies::Ignore),
            BulkAction::MoveBack => self.move_back(id, on.by.as_ref()),
            BulkAction::Cancel => self.cancel(&Cancel { job: id.clone() }),
            BulkAction::Discard => self.discard_job(id),
            BulkAction::Change(change) => self.change_job(id, change, on.by.as_ref()),
        }
        .map(drop)
    }
}

/// Returns the position from which a search finds this job again.
fn before(number: JobNumber) -> JobNumber {
    JobNumber(number.0.saturating_sub(1))
}
