//! Finished jobs put back.

use state::{
    CallEffect, CommandReply, Dependencies, JobId, JobState, Rejection, RetryJobs, SavedRefusal,
};

use super::{
    Job, Marks, Model, Rule, invalid, leased, own_queues::Effect, saved::Item, waits::FOREVER_MS,
};

impl Model {
    pub(super) fn retry_job(
        &mut self,
        id: &JobId,
        dependencies: Dependencies,
    ) -> Result<CommandReply, Rejection> {
        if self.retry_stopped(id) {
            return Ok(CommandReply::Retried { effect: CallEffect::First, jobs: vec![id.clone()] });
        }
        let at = self.check_retry(id, dependencies)?;
        if self.jobs[at].is_unsaved && self.follows_8(Rule::UnsavedJobsRefuseRetries) {
            return self.refuse(at, SavedRefusal::UnsavedOutcomes);
        }
        self.put_back(at, dependencies);
        Ok(CommandReply::Retried { effect: CallEffect::First, jobs: vec![id.clone()] })
    }

    pub(super) fn check_retry(
        &mut self,
        id: &JobId,
        dependencies: Dependencies,
    ) -> Result<usize, Rejection> {
        let Some(at) = self.position_of(id) else {
            return Err(Rejection::JobNotFound { job: id.clone() });
        };
        let job = &self.jobs[at];
        let state = job.state_seen();
        if dependencies == Dependencies::Ignore && state == JobState::Blocked && job.is_patient {
            self.encounter("retried job stops waiting");
        } else if job.is_unfinished() {
            return Err(Rejection::WrongState { job: id.clone(), state });
        } else if let Some(reason) = self.family_refusal(job) {
            return self.refuse(at, reason);
        } else {
            self.existing(&job.new.queue)?;
            if dependencies == Dependencies::Await
                && let Some(gone) = self.gone_dependency(job)
            {
                let reason = format!(
                    "is required, because the dependency {gone} had expired or was a dead letter, and can't be retried any more"
                );
                self.encounter_if(
                    self.known(gone).is_none(),
                    "retry refused for a forgotten dependency",
                );
                return Err(invalid(0, "ignore_dependencies", &reason));
            }
            self.fits(&job.new.queue, 0, job.new.payload.bytes.len() as u64)?;
            self.check_headroom(&job.new.queue, 1, job.new.payload.bytes.len() as u64)?;
        }
        Ok(at)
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
            self.put_back(self.position_of(id).unwrap(), Dependencies::Await);
        }
        Ok(CommandReply::Retried { effect: CallEffect::First, jobs })
    }

    /// Whether a bulk retry skips the job: a completed one that had saved, or an unsuccessful child that has lost its set.
    pub(super) fn could_undo_compensation(&self, job: &Job) -> bool {
        if job.state_seen() == JobState::Completed {
            let has_saved = job.attempts.iter().any(|attempt| attempt.new_values > 0);
            return has_saved && self.follows_10(Rule::BulkRetriesSkipCompletedSteps);
        }
        job.state_seen().is_terminal()
            && job.new.tags.contains_key("quorate.parent")
            && self.set_above(job).is_none()
            && self.follows_10(Rule::BulkRetriesSkipAbandonedChildren)
    }

    /// What a bulk retry would put back now.
    pub(crate) fn retriable(&self, retry: &RetryJobs) -> Vec<JobId> {
        let mut chosen: Vec<JobId> = Vec::new();
        let (mut bytes, mut skipped_dependencies) = (0, 0);
        if self.existing(&retry.queue).is_err() || !retry.state.is_terminal() {
            return chosen;
        }
        for job in &self.jobs {
            let fits = job.new.queue == retry.queue && job.state_seen() == retry.state;
            if !fits || chosen.len() >= retry.limit as usize {
                continue;
            }
            if self.fits(&retry.queue, 0, job.new.payload.bytes.len() as u64).is_err() {
                continue;
            }
            if job.is_unsaved && self.follows_8(Rule::BulkRetriesSkipUnsaved) {
                continue;
            }
            if self.family_refusal(job).is_some() && !self.ignores(Rule::BulkRetriesSkipChildren) {
                continue;
            }
            if self.could_undo_compensation(job) || self.is_left_to_others(job, Effect::Restart) {
                continue;
            }
            if self.follows(Rule::BulkRetriesSkip) && self.gone_dependency(job).is_some() {
                skipped_dependencies += job.new.depends_on.len();
                if skipped_dependencies > 10_000 && self.follows(Rule::SkippingIsBounded) {
                    break;
                }
                continue;
            }
            bytes += job.new.payload.bytes.len() as u64;
            if self.check_headroom(&retry.queue, chosen.len() as u64 + 1, bytes).is_err() {
                break;
            }
            chosen.push(job.new.id.clone());
        }
        chosen
    }

    pub(super) fn put_back(&mut self, at: usize, dependencies: Dependencies) {
        if self.jobs[at].purge.is_some() {
            self.encounter("purged put back");
        }
        self.clear(at);
        self.set_suspect(at, false);
        self.unread_set_above(at);
        if self.jobs[at].phase == JobState::Completed || self.ignores(Rule::RetriesResume) {
            self.jobs[at].saved.retain(|item| matches!(item, Item::Key(_)));
        }
        self.record_errors_at_retry(at);
        self.encounter_if(!self.jobs[at].saved.is_empty(), "retry resumes");
        let Marks { source, is_moved_out, .. } = std::mem::take(&mut self.jobs[at].marks);
        self.jobs[at].marks.source = source.filter(|_| !is_moved_out);
        let is_running = |job: &Job| self.are_in_line(&self.jobs[at], job) && leased(job.phase);
        if self.jobs[at..].iter().any(is_running) {
            self.encounter("put back before a leased one of its group");
        }
        let job = &self.jobs[at];
        let is_patient = self.waits_for_failed(job);
        let mut awaited = self.unmet_after_retry(job);
        let ignores =
            dependencies == Dependencies::Ignore && self.follows(Rule::DependenciesCanBeIgnored);
        let has_ignored = ignores && !std::mem::take(&mut awaited).is_empty();
        let mut unmet: Vec<JobId> = awaited.iter().map(|job| job.new.id.clone()).collect();
        let awaits = |is_such: &dyn Fn(&Job) -> bool| awaited.iter().any(|job| is_such(job));
        self.encounter_all(&[
            (has_ignored, "put back without its dependencies"),
            (job.marks.source.is_some(), "put back as a dead letter"),
            (
                awaits(&|other| other.number > job.number && job.is_of_group_of(other)),
                "put back behind a later job of another line",
            ),
            (awaits(&|job| job.phase == JobState::Failed), "put back behind a failed one"),
            (awaits(&|job| job.phase == JobState::Expired), "put back behind an expired one"),
            (awaits(&|job| job.marks.source.is_some()), "put back behind a dead letter"),
        ]);
        if let Some(least) = self.jobs[at].held_to.depends_min {
            let completed = self.dependencies_of(&self.own_dependencies(&self.jobs[at])).0;
            self.jobs[at].met = completed;
            if completed >= least {
                unmet.clear();
            }
        }
        let expires_at = self.too_old_anew(at, &self.jobs[at].new.queue);
        self.encounter_if(expires_at.is_some(), "age anew after a retry");
        let wake = self.jobs[at].wake.filter(|wake| wake.run_at() > self.wall);
        let (phase, what) = match wake {
            _ if !unmet.is_empty() => {
                (JobState::Blocked, "retry keeps a delay behind a dependency")
            }
            Some(_) => (JobState::Scheduled, "retry keeps a delay"),
            None => (JobState::Pending, ""),
        };
        self.encounter_if(wake.is_some(), what);
        let (phase, wake) = if self.jobs[at].is_batch {
            (JobState::Scheduled, Some(self.wake_after(FOREVER_MS)))
        } else {
            (phase, wake)
        };
        let kept = self.kept_names();
        self.transition(at, |job| {
            job.is_patient = is_patient;
            job.stays = false;
            job.phase = phase;
            job.unmet = unmet;
            job.wake = wake;
            job.begin_anew(kept);
            job.expires_at = expires_at;
        });
        self.restart_age(at, "age from a retry");
        self.record_key_met_by(at, "put back beside a job with its key");
        self.record_if_held_back(at, "put back into a closed share");
        self.reopen_sets(at);
    }
}
