//! Jobs that are lost repeatedly (docs/workers.md, "When a job crashes its worker").

use std::sync::Arc;

use state::{AttemptEnd, Change, Need, Needs};

use super::{Attempt, Job, Model, Rule, lease_calls::backoff, leased};

const BLAME: &str = "this job probably crashes its worker: it was lost again, and was the only suspect that the worker held";

impl Attempt {
    pub(super) fn is_through_sqs(&self) -> bool {
        let worker = self.claim.worker.as_str();
        worker == "sqs" || worker.starts_with("sqs:")
    }
}

impl Job {
    /// Its needs as waiting claims learn them. A suspect has one without a name.
    pub(super) fn needs(&self) -> Needs {
        let mut needs = self.held_to.needs.clone();
        needs.extend(self.is_suspect.then(|| (Arc::from(""), Need::Amount(1))));
        needs
    }

    fn is_lost_again(&self) -> bool {
        let (current, earlier) = self.attempts.split_last().unwrap();
        let previous = earlier
            .iter()
            .rfind(|attempt| !attempt.is_unstarted)
            .and_then(|attempt| attempt.end.as_ref());
        let was_lost = previous.is_some_and(|end| {
            [AttemptEnd::Expired, AttemptEnd::WorkerDown].contains(&end.how)
                || end.how == AttemptEnd::Failed && end.run_at == Some(end.at)
        });
        !current.is_through_sqs() && self.used > 1 && (self.is_suspect || was_lost)
    }
}

impl Model {
    /// An attempt that counts was lost. Returns the wait before the next one.
    pub(super) fn count_loss(&mut self, at: usize) -> u64 {
        let job = &self.jobs[at];
        let is_again = job.is_lost_again() && self.follows_10(Rule::RepeatedLossesCount);
        let is_crash = is_again && job.ends_by.is_none_or(|end| self.clock < end);
        let backs_off = is_again && self.retries_in_place(at);
        let wait = if backs_off { backoff(&job.new.backoff, &job.new.id, job.used) } else { 0 };
        let is_suspect = is_crash && backs_off && (job.is_suspect || !self.is_short);

        if is_crash && job.is_suspect {
            self.encounter("suspect is lost again");
            let error = &mut self.jobs[at].attempts.last_mut().unwrap().end.as_mut().unwrap().error;
            *error = Some(
                error.as_ref().map_or(BLAME.into(), |error| format!("{BLAME}; {error}").into()),
            );
        }
        self.set_suspect(at, is_suspect);
        wait
    }

    pub(super) fn set_suspect(&mut self, at: usize, is_suspect: bool) {
        let job = &mut self.jobs[at];
        let was_suspect = std::mem::replace(&mut job.is_suspect, is_suspect);
        if was_suspect && !is_suspect && leased(job.phase) {
            let worker = job.attempts.last().unwrap().claim.worker.clone();
            self.changes.push(Change::Freed { worker });
        }
    }

    /// Whether the job gets another attempt in its queue.
    fn retries_in_place(&self, at: usize) -> bool {
        let job = &self.jobs[at];
        let policy = self.policy(&job.new.queue);
        let is_given_up = policy.dead_letters_to.is_some_and(|queue| self.is_private(&queue))
            && policy.dead_letters_after.is_some_and(|most| job.used >= most);
        job.used < self.attempts_of(job)
            && !job.is_unsaved
            && !is_given_up
            && !self.ends_as_superseded(at)
    }
}
