//! Finished jobs put back.

use queue::{CallEffect, CommandReply, JobId, JobState, OnDependencyFailure, Rejection, RetryJobs};

use super::{Job, Model, Rule, invalid, leased};

impl Model {
    pub(super) fn retry_job(&mut self, id: &JobId) -> Result<CommandReply, Rejection> {
        let Some(at) = self.position_of(id) else {
            return Err(Rejection::JobNotFound { job: id.clone() });
        };
        let job = &self.jobs[at];
        if job.is_unfinished() {
            let state = job.state_seen();
            return Err(Rejection::WrongState { job: id.clone(), state });
        }
        self.existing(&job.new.queue)?;
        self.room(&job.new.queue, 1, job.new.payload.bytes.len() as u64)?;
        self.put_back(at);
        Ok(CommandReply::Retried { once: CallEffect::First, jobs: vec![id.clone()] })
    }

    pub(super) fn retry_jobs(&mut self, retry: &RetryJobs) -> Result<CommandReply, Rejection> {
        self.existing(&retry.queue)?;
        if !retry.state.is_terminal() {
            return Err(invalid(0, "state", "must be terminal"));
        }
        if retry.limit == 0 || retry.limit > 1000 {
            return Err(invalid(0, "limit", "must be 1 to 1000"));
        }
        let jobs = self.retriable(retry);
        for id in &jobs {
            self.put_back(self.position_of(id).unwrap());
        }
        Ok(CommandReply::Retried { once: CallEffect::First, jobs })
    }

    /// What a bulk retry would put back now.
    pub(crate) fn retriable(&self, retry: &RetryJobs) -> Vec<JobId> {
        let mut chosen: Vec<JobId> = Vec::new();
        let mut bytes = 0;
        if self.existing(&retry.queue).is_err() || !retry.state.is_terminal() {
            return chosen;
        }
        for job in &self.jobs {
            let fits = job.new.queue == retry.queue && job.state_seen() == retry.state;
            if !fits || chosen.len() >= retry.limit as usize {
                continue;
            }
            bytes += job.new.payload.bytes.len() as u64;
            if self.room(&retry.queue, chosen.len() as u64 + 1, bytes).is_err() {
                break;
            }
            chosen.push(job.new.id.clone());
        }
        chosen
    }

    fn put_back(&mut self, at: usize) {
        if self.jobs[at].purge.is_some() {
            self.encounter("purged put back");
        }
        self.clear(at);
        let is_running = |it: &Job| self.are_in_line(&self.jobs[at], it) && leased(it.phase);
        if self.jobs[at..].iter().any(is_running) {
            self.encounter("put back before a leased one of its group");
        }
        let fails_with = self.jobs[at].new.on_dependency_failure == OnDependencyFailure::Fail;
        let is_patient = self.version >= 4 && fails_with;
        let (mut waits_for_failed, mut waits_for_other_line) = (false, false);
        let mut unmet: Vec<JobId> = Vec::new();
        let dependencies = self.own_dependencies(&self.jobs[at]);
        for id in &dependencies {
            let mut holds = self.known(id).is_some_and(|(_, state)| !state.is_terminal());
            if is_patient && let Some(other) = self.position_of(id).map(|other| &self.jobs[other]) {
                let job = &self.jobs[at];
                let is_its = other.number < job.number || other.added_at == job.added_at;
                holds = is_its && (holds || other.phase == JobState::Failed);
                if holds && other.phase == JobState::Failed {
                    waits_for_failed = true;
                }
            }
            let job = &self.jobs[at];
            let later =
                self.jobs[at..].iter().find(|it| it.new.id == *id && job.is_of_group_of(it));
            let is_behind = later.is_some_and(|later| {
                self.are_in_line(job, later) || self.ignores(Rule::LocalRetries)
            });
            waits_for_other_line |= holds && later.is_some() && !is_behind;
            if holds && !is_behind && !unmet.contains(id) {
                unmet.push(id.clone());
            }
        }
        self.encounter_if(waits_for_other_line, "put back behind a later job of another line");
        if waits_for_failed {
            self.encounter("put back behind a failed one");
        }
        if let Some(least) = self.jobs[at].held_to.depends_min {
            let completed = self.dependencies_of(&dependencies).0;
            self.jobs[at].met = completed;
            if completed >= least {
                unmet.clear();
            }
        }
        let expires_at = self.too_old_anew(at, &self.jobs[at].new.queue);
        self.encounter_if(expires_at.is_some(), "age anew after a retry");
        self.transition(at, |job| {
            job.is_patient = is_patient;
            job.stays = false;
            job.phase = if unmet.is_empty() { JobState::Pending } else { JobState::Blocked };
            job.unmet = unmet;
            job.wake = None;
            job.expires_at = expires_at;
            job.used = 0;
            job.lost = 0;
            job.result = None;
            job.progress = None;
            job.doomed = None;
        });
        self.note_key_met_by(at, "put back beside a job with its key");
        self.note_if_held_back(at, "put back into a closed share");
    }
}
