//! Dependencies that have expired or moved as dead letters, as version 7 of the log has them.

use std::collections::BTreeSet;

use state::{JobId, JobState, OnDependencyFailure};

use super::{Grave, Job, Model, Rule, time::doom};

impl Grave {
    /// A discarded job isn't lost: a user has decided about it.
    pub(super) fn is_lost(&self) -> bool {
        match self.state {
            JobState::Expired => true,
            JobState::Failed => self.is_dropped,
            _ => self.dead_letter_of.is_some(),
        }
    }
}

impl Model {
    /// For its dependents, a moved dead letter has failed, however it ends.
    pub(super) fn state_for_dependents(&self, id: &JobId) -> Option<JobState> {
        let (_, state) = self.known_or_moved(id)?;
        if state.is_terminal() && self.may_still_run(id) {
            return Some(JobState::Running);
        }
        let has_moved = self.follows(Rule::LettersHaveFailed) && self.source_of(id).is_some();
        Some(if has_moved { JobState::Failed } else { state })
    }

    /// Whether retried jobs wait until this job is retried or moved back.
    pub(super) fn holds_retried_jobs(&self, job: &Job) -> bool {
        job.phase == JobState::Failed
            || job.phase == JobState::Expired && self.follows(Rule::RetriesAwaitExpired)
            || self.follows(Rule::RetriesAwaitLetters) && job.dead_letter_of().is_some()
    }

    /// The id of a lost job is forgotten.
    pub(super) fn record_lost(&mut self, id: &JobId) {
        if self.follows(Rule::LostDependenciesAreRecorded) {
            for job in self.jobs.iter_mut().filter(|job| job.new.depends_on.contains(id)) {
                job.lost_dependencies.push(id.clone());
            }
        }
    }

    pub(super) fn fail_by_dependency(&mut self, at: usize, reason: String) {
        let has_letter = self.version >= 7
            && self.jobs[at].new.depends_on.iter().any(|id| self.source_of(id).is_some());
        self.encounter_if(has_letter, "failed with a moved dead letter");
        self.jobs[at].doomed = Some(reason);
        self.finish(at, JobState::Failed);
    }

    pub(super) fn waits_for_failed(&self, job: &Job) -> bool {
        self.version >= 4 && job.new.on_dependency_failure == OnDependencyFailure::Fail
    }

    /// The job with this id, if a retried job can wait for it. A later job may have taken the id of a forgotten dependency.
    fn awaitable(&self, job: &Job, id: &JobId) -> Option<&Job> {
        let other = &self.jobs[self.position_of(id)?];
        let is_its = !self.waits_for_failed(job)
            || other.number < job.number
            || other.added_at == job.added_at;
        let is_in_line = self.are_in_line(job, other)
            || self.ignores(Rule::LocalRetries) && job.is_of_group_of(other);
        let is_behind = other.number > job.number && is_in_line;
        (is_its && !is_behind && !self.is_taken_from(job, id)).then_some(other)
    }

    /// The dependencies for which the job would wait after a retry.
    pub(super) fn unmet_after_retry(&self, job: &Job) -> Vec<&Job> {
        let ids: BTreeSet<&JobId> = job.new.depends_on.iter().collect();
        let holds = |other: &&Job| {
            !self.state_for_dependents(&other.new.id).unwrap().is_terminal()
                || self.waits_for_failed(job) && self.holds_retried_jobs(other)
        };
        ids.into_iter().filter_map(|id| self.awaitable(job, id)).filter(holds).collect()
    }

    /// The first lost dependency that has left the state, if the job can't do without it.
    pub(super) fn gone_dependency<'job>(&self, job: &'job Job) -> Option<&'job JobId> {
        if !self.follows(Rule::GoneDependenciesRefuse) || !self.waits_for_failed(job) {
            return None;
        }
        let own = self.own_dependencies(job);
        let possible = || self.dependencies_of(&own).0 as usize + self.unmet_after_retry(job).len();
        if job.held_to.depends_min.is_some_and(|least| possible() >= least as usize) {
            return None;
        }
        let is_gone = |id: &&JobId| {
            if let Some(grave) = self.grave_of(id) {
                return grave.is_lost()
                    || grave.state != JobState::Completed && job.lost_dependencies.contains(id);
            }
            let was_lost = job.lost_dependencies.contains(id)
                || job.doomed == Some(doom(id, JobState::Expired));
            let has_completed =
                own.contains(id) && self.state_for_dependents(id) == Some(JobState::Completed);
            was_lost && !has_completed && self.awaitable(job, id).is_none()
        };
        job.new.depends_on.iter().filter(is_gone).min()
    }
}
