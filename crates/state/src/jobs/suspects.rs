//! Jobs that may crash their workers (guarantees, S35). Since log version 10.
//!
//! A crash loses all jobs of a worker, and the next claim would get them together again. So a job that is lost twice in a row
//! backs off, and becomes a *suspect*: it gets a hidden need, of which every worker can meet exactly one.

use std::sync::Arc;

use crate::{
    AttemptEnd, Change, ConditionState, Job, JobNumber, Need, Needs, State, Version,
    model::{
        backoff,
        conditions::SUSPECT_NEED,
        job::{Attempt, AttemptFlags},
    },
    queues::retry_policy::RetryDecision,
};

/// The error of a suspect that is lost again.
const ONLY_SUSPECT: &str = "this job probably crashes its worker: it was lost again, and was the only suspect that the worker held";

/// What follows a lost attempt.
pub(super) struct Loss {
    /// The time until the next attempt.
    pub(super) wait_ms: u64,
    pub(super) error: Option<Arc<str>>,
}

impl Attempt {
    /// A reported crash is stored as a failure that is retried at once.
    fn was_lost(&self) -> bool {
        self.ended.as_ref().is_some_and(|ended| match ended.end {
            AttemptEnd::Expired | AttemptEnd::WorkerDown => true,
            AttemptEnd::Failed => ended.run_at == Some(ended.at),
            _ => false,
        })
    }
}

impl Job {
    pub(crate) fn is_suspect(&self) -> bool {
        self.needs().is_some_and(|needs| needs.contains_key(SUSPECT_NEED))
    }

    /// Whether the attempt before the current one was lost.
    fn was_just_lost(&self) -> bool {
        let mut earlier = self.attempts.iter().rev().skip(1);
        let previous = earlier.find(|attempt| !attempt.has(AttemptFlags::UNSTARTED));
        self.attempts_used > 1 && (self.is_suspect() || previous.is_some_and(Attempt::was_lost))
    }
}

impl State {
    /// Decides on the backoff and the error of an attempt that is about to end as lost, and whether its job is a suspect.
    pub(super) fn handle_lost_attempt(
        &mut self,
        number: JobNumber,
        decision: &RetryDecision,
        error: Option<Arc<str>>,
    ) -> Loss {
        let job = self.job_by_number(number);
        let is_repeated = self.version >= Version::TENTH
            && !matches!(decision, RetryDecision::Resumes)
            && job.holder().is_some_and(|worker| !worker.is_sqs())
            && job.was_just_lost();
        let ends_by = job.conditions().and_then(|conditional| conditional.ends_by);
        let is_crash = is_repeated && ends_by.is_none_or(|end| self.clock < end);

        let backs_off = is_repeated && matches!(decision, RetryDecision::Retries);
        let wait_ms = if backs_off {
            backoff::wait_ms(&job.attributes.backoff, &job.id, job.attempts_used)
        } else {
            0
        };
        let error = match error {
            _ if !(is_crash && job.is_suspect()) => error,
            Some(reported) => Some(format!("{ONLY_SUSPECT}; {reported}").into()),
            None => Some(ONLY_SUSPECT.into()),
        };

        // A lost attempt takes no space in a shortage.
        let is_suspect = is_crash && backs_off && (job.is_suspect() || !self.has_shortage);
        self.set_suspect(number, is_suspect);
        Loss { wait_ms, error }
    }

    /// Adds or removes the hidden need of a job that is leased or finished.
    #[inline]
    pub(crate) fn set_suspect(&mut self, number: JobNumber, is_suspect: bool) {
        let job = self.job_by_number(number);
        if job.is_suspect() == is_suspect {
            return;
        }

        let mut needs = job.needs().map(|needs| Needs::clone(needs)).unwrap_or_default();
        if is_suspect {
            needs.insert(SUSPECT_NEED.into(), Need::Amount(1));
        } else {
            needs.remove(SUSPECT_NEED);
            self.effects
                .changes
                .extend(job.holder().cloned().map(|worker| Change::Freed { worker }));
        }
        self.replace_needs(number, needs);
    }

    #[cold]
    fn replace_needs(&mut self, number: JobNumber, needs: Needs) {
        let before = self.job_by_number(number).into_owned();
        if let Some(worker) = before.holder() {
            self.indexes.loads.free(worker, &before);
            self.indexes.distinct_needs.leave(&before);
        }
        if let Some(conditional) = before.conditions() {
            self.needs.release(&conditional.needs);
        }

        let mut conditional = before.conditions().cloned().unwrap_or_default();
        conditional.needs = Arc::new(needs);
        let has_conditions = conditional != ConditionState::default();
        if has_conditions {
            conditional.needs = self.needs.share(conditional.needs);
        }
        let conditional = has_conditions.then(|| Box::new(conditional));
        self.edit_size(number, |job| {
            job.optional_fields.get_or_insert_default().conditions = conditional;
        });

        if let Some(worker) = before.holder() {
            let after = self.jobs.get(number).expect("the job was just edited");
            self.indexes.loads.take(worker, &after);
            self.indexes.distinct_needs.enter(&after);
        }
    }
}

#[cfg(test)]
mod tests;
