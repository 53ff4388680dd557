//! Retries of finished jobs. Only an explicit retry puts a finished job back.
//!
//! The job keeps its number, and so its position in the order of claims and in its group. It also keeps its id and its history of
//! attempts, but the count of its attempts starts again.

use std::collections::BTreeSet;

use crate::{
    CallEffect, Change, CommandReply, Delay, Job, JobId, JobNumber, JobState, OnDependencyFailure,
    RETRY_MAX, Rejection, RetryJobs, State, Version,
    model::job::{JobRelations, Phase},
    state::FoundJobOrTombstone,
};

impl State {
    /// The dry run of a retry: checks whether it would put this job back now.
    pub fn can_retry(&self, id: &JobId) -> Result<(), Rejection> {
        self.check_retry(id).map(|_| ())
    }

    pub(crate) fn retry_job(
        &mut self,
        id: &JobId,
        changes: &mut Vec<Change>,
    ) -> Result<CommandReply, Rejection> {
        let number = self.check_retry(id)?;
        Ok(self.put_back_all(&[number], changes))
    }

    fn check_retry(&self, id: &JobId) -> Result<JobNumber, Rejection> {
        let Some(FoundJobOrTombstone::Job(job)) = self.find(id) else {
            return Err(Rejection::JobNotFound { job: id.clone() });
        };
        if !job.state().is_terminal() {
            return Err(Rejection::WrongState { job: id.clone(), state: job.state() });
        }
        self.existing(&job.attributes.queue)?;
        self.room(&job.attributes.queue).take(job.size())?;
        Ok(job.number)
    }

    pub(crate) fn retry_jobs(
        &mut self,
        retry: &RetryJobs,
        changes: &mut Vec<Change>,
    ) -> Result<CommandReply, Rejection> {
        self.existing(&retry.queue)?;
        if !retry.state.is_terminal() {
            return Err(invalid("state", "must be terminal".into()));
        }
        if !(1..=RETRY_MAX).contains(&retry.limit) {
            return Err(invalid("limit", format!("must be 1 to {RETRY_MAX}")));
        }
        Ok(self.put_back_all(&self.chosen(retry), changes))
    }

    fn put_back_all(&mut self, numbers: &[JobNumber], changes: &mut Vec<Change>) -> CommandReply {
        let put_back = numbers.iter().map(|number| {
            self.put_back(*number, changes);
            self.job_numbered(*number).id.clone()
        });
        CommandReply::Retried { once: CallEffect::First, jobs: put_back.collect() }
    }

    fn put_back(&mut self, number: JobNumber, changes: &mut Vec<Change>) {
        self.spare(number, changes);
        let job = self.job_numbered(number);
        let depends_on = job.relations().into_iter().flat_map(|relations| &relations.depends_on);
        // A dependency that comes after this job in its group has the id of a forgotten job. It waits for this job, so this job
        // must not wait for it.
        let is_behind = |kept: &FoundJobOrTombstone<'_>| {
            matches!(kept, FoundJobOrTombstone::Job(other) if other.number > number
                && other.lines().any(|line| job.lines().any(|own| own == line)))
        };
        let waits = self.waits_for_failed(job);
        let is_older = |kept: &FoundJobOrTombstone<'_>| matches!(kept, FoundJobOrTombstone::Job(other) if other.was_there_for(job));
        let holds = |id: &&JobId| {
            self.dependency_of(job, id).is_some_and(|kept| {
                let state = kept.state();
                let has_failed =
                    state == JobState::Failed && matches!(kept, FoundJobOrTombstone::Job(_));
                let is_its = !waits || is_older(&kept);
                (!state.is_terminal() || waits && has_failed) && is_its && !is_behind(&kept)
            })
        };
        let unmet: BTreeSet<JobId> = depends_on.clone().filter(holds).cloned().collect();
        let has_completed = |id: &&JobId| {
            self.dependency_of(job, id).is_some_and(|kept| kept.state() == JobState::Completed)
        };
        // For jobs that need only some of their dependencies: how many are needed, and how many have completed.
        let met = job.some_of_dependencies().map(|(least, _)| {
            let completed: BTreeSet<&JobId> = depends_on.filter(has_completed).collect();
            (least, u32::try_from(completed.len()).unwrap_or(u32::MAX))
        });
        let are_enough = met.is_some_and(|(least, met)| met >= least);
        let unmet = if are_enough { BTreeSet::new() } else { unmet };
        let blocked = if waits { Phase::PutBack } else { Phase::Blocked(None) };
        let too_old_at = self.too_old_at(self.queues.get(&job.attributes.queue), Delay::None);
        self.transition(number, changes, |job| {
            job.reset_attempts();
            job.expire_at(too_old_at);
            job.phase = if unmet.is_empty() { Phase::Pending } else { blocked };
            if let Some(relations) = job.relations_mut() {
                relations.wait_for(unmet);
            }
            if let Some((conditional, (_, met))) = job.conditional_mut().zip(met) {
                conditional.met = met;
            }
        });
    }
}

impl State {
    /// Whether a job that is put back waits until its failed dependencies have completed. Otherwise the job waits only for the
    /// unfinished ones, and follows its `on_dependency_failure` if one of them fails.
    fn waits_for_failed(&self, job: &Job) -> bool {
        let fails_with =
            |relations: &JobRelations| relations.on_dependency_failure == OnDependencyFailure::Fail;
        self.version >= Version::FOURTH && job.relations().is_some_and(fails_with)
    }
}

fn invalid(field: &str, reason: String) -> Rejection {
    Rejection::Invalid { index: 0, field: field.into(), reason: reason.into() }
}

#[cfg(test)]
mod tests;
