//! A retry of some failed steps and child sets, which keeps all other outcomes. Since log version 9.

use crate::{
    CallEffect, CommandReply, Dependencies, JobId, JobNumber, Rejection, SavedRefusal, State,
    StepName, WaitStatus,
};

impl State {
    /// The dry run of such a retry. Returns the job's number, and the place of the first of the names in the order of its saves.
    pub fn check_retry_only(
        &self,
        id: &JobId,
        names: &[StepName],
        dependencies: Dependencies,
    ) -> Result<(JobNumber, u64), Rejection> {
        let number = self.check_retry_from(id, dependencies)?;
        let job = self.current(self.job_by_number(number));
        if job.has_unsaved_outcomes() {
            return Err(job.refusal(SavedRefusal::UnsavedOutcomes));
        }
        let of_set = |name| {
            let (_, set) = self.set_named(number, name)?;
            let wait = job.saved()?.wait(name)?;
            let is_late = wait.status(self.promised_clock()) == WaitStatus::TimedOut;
            (is_late || set.counts.unsuccessful() > 0).then_some(wait.sequence)
        };
        let mut first = u64::MAX;
        for name in names {
            let error = job.workflow().failures().find(|error| error.name == *name);
            let sequence = error.map(|error| error.sequence).or_else(|| of_set(name));
            first = first.min(sequence.ok_or_else(|| not_failed(name))?);
        }
        Ok((number, first))
    }

    pub(crate) fn retry_only(
        &mut self,
        id: &JobId,
        names: &[StepName],
        dependencies: Dependencies,
    ) -> Result<CommandReply, Rejection> {
        let (number, first) = self.check_retry_only(id, names, dependencies)?;
        if let Some(token) = self.job_by_number(number).last_token() {
            self.mark_unhandled(number, token, names);
        }
        self.requeue_or_move_back(id, number, dependencies)?;
        if self.job_by_number(number).saved().is_some_and(|saved| first < saved.sequence) {
            self.edit_saved(number, |saved| {
                let (after, last) = saved.optional;
                saved.optional = (if last > 0 { after.min(first) } else { first }, saved.sequence);
            });
        }
        Ok(CommandReply::Retried { effect: CallEffect::First, jobs: vec![id.clone()] })
    }
}

fn not_failed(name: &StepName) -> Rejection {
    let reason = format!(
        "must name a failed step, or a call or gather with unsuccessful children, but {name} is neither; `queue get` lists them"
    );
    Rejection::Invalid { index: 0, field: "only".into(), reason: reason.into() }
}
