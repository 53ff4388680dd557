//! From version 10 on, a discard erases a finished job (guarantees, S38).

use state::{ArchivedJob, CallEffect, CommandReply, EraseArchived, JobId, JobState, Rejection};

use super::{Model, Rule, invalid};

impl Model {
    pub(super) fn may_discard(&self, state: JobState) -> bool {
        if self.version >= 10 { state.is_terminal() } else { state == JobState::Failed }
    }

    /// Refuses to discard a result that an unfinished job may still read, or a job whose handler it waits for.
    pub(super) fn check_result_is_unneeded(&mut self, at: usize) -> Result<(), Rejection> {
        let job = &self.jobs[at];
        let is_wanted = job.phase == JobState::Completed || self.may_still_run(&job.new.id);
        let is_needed = is_wanted && self.is_depended_on(at);
        if !is_needed || self.ignores(Rule::AwaitedResultsAreNotErased) {
            return Ok(());
        }
        self.encounter("discard of an awaited result");
        let id = &self.jobs[at].new.id;
        let reason = format!(
            "is {id}, which unfinished jobs still need; cancel the jobs that depend on it, or wait for them"
        );
        Err(invalid(0, "work_id", &reason))
    }

    /// Leaves only the tombstone of a job.
    pub(super) fn erase(&mut self, at: usize) {
        let job = &self.jobs[at];
        let (id, number) = (job.new.id.clone(), job.number);
        self.encounter(match job.phase {
            JobState::Completed => "completed job erased",
            JobState::Failed => "failed job erased",
            JobState::Cancelled => "cancelled job erased",
            _ => "expired job erased",
        });

        self.erase_row(number, "row's outcome erased");
        self.lay_to_rest(at);
        self.erase_result(&id, "result erased with its job");
        self.erased.insert(number);
    }

    /// Removes the result that a tombstone may have.
    pub(super) fn erase_result(&mut self, id: &JobId, what: &'static str) {
        if self.version < 10 || self.ignores(Rule::RetainedResultsAreErased) {
            return;
        }
        let Some(grave) = self.graves.iter_mut().find(|grave| grave.new.id == *id) else { return };
        grave.kept_until = None;
        let had_result = grave.result.take().is_some();
        self.encounter_if(had_result, what);
    }

    /// A child's row keeps its state. A parent that reads its result learns that it is omitted.
    fn erase_row(&mut self, child: u64, what: &'static str) {
        if self.ignores(Rule::RowsAreErased) {
            return;
        }
        let mut rows = self.sets.iter_mut().flat_map(|set| &mut set.rows);
        let Some(row) = rows.find(|row| row.child == Some(child)) else { return };
        let had_error = row.view.error.take().is_some();
        let had_result = row.view.result.take().is_some();
        if had_result {
            row.view.is_omitted = true;
            row.view.is_text = false;
        }
        self.encounter_if(had_result || had_error, what);
    }

    pub(super) fn erase_archived(&mut self, erase: &EraseArchived) -> CommandReply {
        let mut count = 0;
        for ArchivedJob { number, id, parent } in &erase.jobs {
            if number.0 >= self.added || self.numbered(number.0).is_some() {
                self.encounter("job to erase hasn't left");
            } else if self.erased.insert(number.0) {
                count += 1;
                self.encounter("archived job erased");
                let is_own = self.queue_of(id).is_some_and(|queue| self.owns(queue));
                if is_own || self.operator_reach.is_none() {
                    self.erase_result(id, "archived job's result erased");
                }
                if parent.is_some() {
                    self.erase_row(number.0, "archived child's row erased");
                }
            } else {
                self.encounter("archived job erased before");
            }
        }

        self.rev += u64::from(count > 0);
        CommandReply::Discarded { effect: CallEffect::First, count }
    }
}
