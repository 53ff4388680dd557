//! Retries of finished jobs. Only an explicit retry puts a finished job back.
//!
//! The job keeps its number, and so its position in the order of claims and in its group. It also keeps its id and its history of
//! attempts, but the count of its attempts starts again. Since version 8, a job that ended during its delay waits for the rest.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{
    CallEffect, CommandReply, Delay, Job, JobId, JobMarks, JobNumber, JobState,
    OnDependencyFailure, QueueRestriction, RETRY_MAX, Rejection, RetryJobs, SavedRefusal, State,
    Version, WAIT_TIMEOUT_MS_MAX,
    jobs::dependency,
    model::job::{JobRelations, Phase, WakeTime},
    state::FoundJobOrTombstone,
};

/// What a retry does about dependencies that haven't completed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Dependencies {
    /// The job waits for them, except those that a user has cancelled or discarded.
    Await,
    /// The job runs without them.
    Ignore,
}

/// The dependencies of a job that is retried.
#[derive(Default)]
struct RetriedDependencies {
    /// The job waits for these.
    unmet: BTreeSet<JobId>,
    completed: u32,
    /// A required dependency that never succeeded, and can't be retried any more.
    gone: Option<JobId>,
}

impl State {
    /// The dry run of a retry: checks whether it would put this job back now.
    pub fn can_retry(&self, id: &JobId, dependencies: Dependencies) -> Result<(), Rejection> {
        if self.stopped_job(id).is_some() {
            return Ok(());
        }
        self.check_retry(id, dependencies).map(|_| ())
    }

    pub(crate) fn retry_job(
        &mut self,
        id: &JobId,
        dependencies: Dependencies,
    ) -> Result<CommandReply, Rejection> {
        if let Some(number) = self.stopped_job(id) {
            self.wake_stopped(number);
        } else {
            let number = self.check_retry(id, dependencies)?;
            self.requeue(number, dependencies);
        }
        Ok(CommandReply::Retried { effect: CallEffect::First, jobs: vec![id.clone()] })
    }

    fn check_retry(&self, id: &JobId, dependencies: Dependencies) -> Result<JobNumber, Rejection> {
        let number = self.check_requeue(id, dependencies)?;
        let job = self.current(self.job_by_number(number));
        if job.has_unsaved_outcomes() {
            return Err(job.refusal(SavedRefusal::UnsavedOutcomes));
        }
        Ok(number)
    }

    /// Checks a retry that says where the job resumes.
    pub fn check_retry_from(
        &self,
        id: &JobId,
        dependencies: Dependencies,
    ) -> Result<JobNumber, Rejection> {
        if self.is_waiting_dead_letter(id) {
            return self.check_move_back(id).map(|(number, ..)| number);
        }
        let number = self.check_requeue(id, dependencies)?;
        if self.is_batch(number) {
            return Err(self.current(self.job_by_number(number)).refusal(SavedRefusal::IsBatch));
        }
        Ok(number)
    }

    /// Carries out a retry that [`State::check_retry_from`] has accepted.
    pub(super) fn requeue_or_move_back(
        &mut self,
        id: &JobId,
        number: JobNumber,
        dependencies: Dependencies,
    ) -> Result<(), Rejection> {
        if self.is_waiting_dead_letter(id) {
            return self.move_back(id, None).map(drop);
        }
        self.requeue(number, dependencies);
        Ok(())
    }

    /// Whether a retry that says where the job resumes moves it back. A dead letter can't save steps where it is.
    pub(crate) fn is_waiting_dead_letter(&self, id: &JobId) -> bool {
        let Some(FoundJobOrTombstone::Job(job)) = self.find(id) else { return false };
        self.version >= Version::EIGHTH
            && job.dead_letter_of().is_some()
            && matches!(job.state(), JobState::Pending | JobState::Scheduled)
    }

    fn check_requeue(
        &self,
        id: &JobId,
        dependencies: Dependencies,
    ) -> Result<JobNumber, Rejection> {
        let Some(FoundJobOrTombstone::Job(job)) = self.find(id) else {
            return Err(Rejection::JobNotFound { job: id.clone() });
        };
        if job.phase.is_put_back() && dependencies == Dependencies::Ignore {
            return Ok(job.number);
        }
        if !job.state().is_terminal() {
            return Err(Rejection::WrongState { job: id.clone(), state: job.state() });
        }
        if let Some(reason) = self.family_refusal(&job) {
            return Err(job.refusal(reason));
        }
        self.existing_queue(&job.attributes.queue)?;
        if dependencies == Dependencies::Await
            && let Some(gone) = self.gone_dependency(&job)
        {
            let reason = format!(
                "is required, because the dependency {gone} had expired or was a dead letter, and can't be retried any more"
            );
            return Err(invalid("ignore_dependencies", reason));
        }
        self.headroom(&job.attributes.queue).take(job.size())?;
        Ok(job.number)
    }

    pub(crate) fn retry_jobs(
        &mut self,
        retry: &RetryJobs,
        restriction: Option<&QueueRestriction>,
    ) -> Result<CommandReply, Rejection> {
        self.existing_queue(&retry.queue)?;
        if !retry.state.is_terminal() {
            return Err(invalid("state", "must be terminal".into()));
        }
        if !(1..=RETRY_MAX).contains(&retry.limit) {
            return Err(invalid("limit", format!("must be 1 to {RETRY_MAX}")));
        }
        Ok(self.requeue_all(&self.selected_job_numbers(retry, restriction)))
    }

    fn requeue_all(&mut self, numbers: &[JobNumber]) -> CommandReply {
        let put_back = numbers.iter().map(|number| {
            self.requeue(*number, Dependencies::Await);
            self.job_by_number(*number).id.clone()
        });
        CommandReply::Retried { effect: CallEffect::First, jobs: put_back.collect() }
    }

    pub(crate) fn requeue(&mut self, number: JobNumber, dependencies: Dependencies) {
        self.exempt_from_purge(number);
        self.set_suspect(number, false);
        self.unread_set_of(number);
        if self.job_by_number(number).state() == JobState::Completed {
            self.reset_saved_state(number);
        }
        self.mark(number, |marks| {
            let dead_letter_of = marks.dead_letter_of.take().filter(|_| !marks.is_moved_out);
            *marks = JobMarks { dead_letter_of, ..JobMarks::default() };
        });
        let job = self.job_by_number(number);
        let RetriedDependencies { unmet, completed, .. } = match dependencies {
            Dependencies::Await => self.retried_dependencies(&job),
            Dependencies::Ignore => RetriedDependencies::default(),
        };
        let run_at = job.phase.kept_delay().or(job.phase.run_at()).filter(|at| *at > self.wall);
        let phase = if self.is_batch(number) {
            self.phase_after(Delay::For(WAIT_TIMEOUT_MS_MAX))
        } else if unmet.is_empty() {
            run_at.map(WakeTime::Wall).map_or(Phase::Pending, Phase::Scheduled)
        } else if self.waits_for_failed(&job) {
            run_at.map_or(Phase::PutBack, Phase::PutBackUntil)
        } else {
            Phase::Blocked(run_at.map(WakeTime::Wall))
        };
        let too_old_at = self.too_old_at(self.queues.get(&job.attributes.queue), Delay::None);
        let version = self.version;
        self.transition(number, |job| {
            job.reset_attempts(version);
            job.expire_at(too_old_at);
            job.phase = phase;
            if let Some(relations) = job.relations_mut() {
                relations.wait_for(unmet);
            }
            if let Some(conditional) =
                job.conditions_mut().filter(|conditions| conditions.depends_min.is_some())
            {
                conditional.met = completed;
            }
        });
        self.restart_age(number);
        self.reopen_sets(number);
    }

    /// The dependency because of which a retry of this job is refused, if any.
    pub(crate) fn gone_dependency(&self, job: &Job) -> Option<JobId> {
        (self.version >= Version::SEVENTH && self.waits_for_failed(job))
            .then(|| self.retried_dependencies(job).gone)?
    }

    fn retried_dependencies(&self, job: &Job) -> RetriedDependencies {
        let (waits, mut found) = (self.waits_for_failed(job), RetriedDependencies::default());
        let was_lost = |id: &JobId| {
            // Version 6 recorded it only in the job's error.
            let failure = job.output().and_then(|report| report.failure.as_deref());
            self.has_lost(job, id)
                || failure
                    .is_some_and(|failure| failure == dependency::reason(id, JobState::Expired))
        };
        for id in job.depends_on().iter().collect::<BTreeSet<_>>() {
            let existing = self.dependency_of(job, id);
            let state = existing.as_ref().map(|found| self.state_for_dependents(found));
            let is_gone = match &existing {
                _ if state == Some(JobState::Completed) => {
                    found.completed += 1;
                    false
                }
                Some(FoundJobOrTombstone::Job(other))
                    if (!waits || other.existed_when_added(job)) && !is_behind(other, job) =>
                {
                    if state.is_some_and(|state| !state.is_terminal())
                        || waits && self.indexes.dependents.holds_retried_jobs(other)
                    {
                        found.unmet.insert(id.clone());
                    }
                    false
                }
                Some(FoundJobOrTombstone::Tombstone(_, tombstone)) => {
                    tombstone.is_lost() || self.has_lost(job, id)
                }
                _ => was_lost(id),
            };
            found.gone = found.gone.or_else(|| is_gone.then(|| id.clone()));
        }
        if let Some((least, _)) = job.depends_min_progress() {
            found.gone.take_if(|_| found.completed as usize + found.unmet.len() >= least as usize);
            found.unmet.retain(|_| found.completed < least);
        }
        found
    }

    /// Whether a job that is put back waits until its failed dependencies have completed. Otherwise the job waits only for the
    /// unfinished ones, and follows its `on_dependency_failure` if one of them fails.
    fn waits_for_failed(&self, job: &Job) -> bool {
        let fails_with =
            |relations: &JobRelations| relations.on_dependency_failure == OnDependencyFailure::Fail;
        self.version >= Version::FOURTH && job.relations().is_some_and(fails_with)
    }
}

/// Whether a dependency comes after the job in their group. Then it has the id of a forgotten job. It waits for the job, so the
/// job must not wait for it.
fn is_behind(dependency: &Job, job: &Job) -> bool {
    dependency.number > job.number
        && dependency.lines().any(|line| job.lines().any(|own| own == line))
}

fn invalid(field: &str, reason: String) -> Rejection {
    Rejection::Invalid { index: 0, field: field.into(), reason: reason.into() }
}

#[cfg(test)]
mod tests;
