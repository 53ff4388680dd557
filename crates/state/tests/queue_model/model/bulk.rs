//! One thing done to many jobs, as version 4 of the log has it.

use state::{
    BulkAction, BulkCommand, CallEffect, CommandReply, Dependencies, JobNumber, JobState, Rejection,
};

use super::{Model, Rule, leased, marks::can_move_back, own_queues::Effect};

impl Model {
    pub(super) fn on_jobs(&mut self, on: &BulkCommand) -> CommandReply {
        let (mut count, mut stopped, mut next) = (0, None, on.next);
        for number in &on.jobs {
            let Some(job) = self.jobs.iter().find(|job| job.number == number.0) else { continue };
            if self.is_left_to_others(job, Effect::from_action(&on.action)) {
                self.encounter("foreign job skipped in bulk");
                continue;
            }
            let (id, state) = (job.new.id.clone(), job.state_seen());
            let is_for_it = match on.action {
                BulkAction::Retry => state.is_terminal(),
                BulkAction::RetryIgnoringDependencies => {
                    state.is_terminal()
                        || state == JobState::Blocked && self.follows_8(Rule::BulkRetriesUnblock)
                }
                BulkAction::MoveBack => can_move_back(state),
                BulkAction::Cancel => !state.is_terminal(),
                BulkAction::Discard => self.may_discard(state),
                BulkAction::Change(_) => !leased(state),
            };
            let is_other = !on.states.is_empty() && !on.states.contains(&state);
            if !is_for_it || is_other && !self.ignores(Rule::LookAgain) {
                self.encounter("found, and another since");
                continue;
            }
            let is_retry =
                matches!(on.action, BulkAction::Retry | BulkAction::RetryIgnoringDependencies);
            if is_retry && self.could_undo_compensation(job) {
                continue;
            }
            let done = match &on.action {
                BulkAction::Retry => self.retry_job(&id, Dependencies::Await),
                BulkAction::RetryIgnoringDependencies => self.retry_job(&id, Dependencies::Ignore),
                BulkAction::MoveBack => self.move_back(&id, on.by.as_ref()),
                BulkAction::Cancel => self.cancel(&id),
                BulkAction::Discard => self.discard(&id),
                BulkAction::Change(change) => self.change_job(&id, change, on.by.as_ref()),
            };
            match done {
                Ok(_) => {
                    self.encounter_if(on.action == BulkAction::MoveBack, "moved back in bulk");
                    self.encounter_if(
                        on.action == BulkAction::RetryIgnoringDependencies && !state.is_terminal(),
                        "retried job stops waiting in bulk",
                    );
                    count += 1;
                }
                Err(Rejection::Full { reason, .. }) => {
                    self.encounter("many stopped by what is full");
                    stopped = Some(reason);
                    next = Some(JobNumber(number.0 - 1));
                    break;
                }
                Err(_) => {}
            }
        }
        CommandReply::BulkApplied { effect: CallEffect::First, count, next, stopped }
    }
}
