//! Queues that give up on jobs (docs/queues.md, "Give up by age" and "Move dead letters to another queue").

use queue::{
    JobChange, JobState, Patch, QueueName, Rejection, RetryPolicy, SetQueue, SetRetryPolicy,
};

use super::{
    Model, Rule, invalid,
    queues::{in_range, patched},
};

/// The attempts of a job that only its age limits.
pub(super) const NO_LIMIT: u32 = u32::MAX;

impl Model {
    pub(super) fn policy(&self, name: &QueueName) -> RetryPolicy {
        self.record(name).map(|queue| queue.retry_policy.clone()).unwrap_or_default()
    }

    pub(super) fn policy_after(
        &mut self,
        set: &SetQueue,
        change: &SetRetryPolicy,
    ) -> Result<RetryPolicy, Rejection> {
        in_range("max_age_ms", change.max_age_ms, 100, 3_155_760_000_000)?;
        in_range("dead_letters_after", change.dead_letters_after, 1, 1000)?;
        let before = self.policy(&set.queue);
        let dead_letters_to = patched(change.dead_letters_to.clone(), before.dead_letters_to);
        let kept_after = before.dead_letters_after.filter(|_| dead_letters_to.is_some());
        let after = RetryPolicy {
            max_age_ms: patched(change.max_age_ms, before.max_age_ms),
            dead_letters_after: patched(change.dead_letters_after, kept_after),
            dead_letters_to,
        };
        let max_attempts = patched(set.max_attempts, self.settings(&set.queue).max_attempts);
        if after.max_age_ms.is_some() && max_attempts.is_some() {
            self.encounter("both age and attempts refused");
            return Err(invalid(
                0,
                "max_age_ms",
                "and `max_attempts` exclude each other: remove one of them",
            ));
        }
        if after.dead_letters_to.is_none() && after.dead_letters_after.is_some() {
            return Err(invalid(0, "dead_letters_after", "requires `dead_letters_to`"));
        }
        let Patch::Set(target) = &change.dead_letters_to else { return Ok(after) };
        // There are too few queues for a way that is too long without being a circle.
        let mut next = Some(target.clone());
        while let Some(queue) = next {
            if queue == set.queue {
                self.encounter_if(queue != *target, "circle of dead letters refused");
                let reason = "must lead to an end within 10 other queues, not in a circle";
                return Err(invalid(0, "dead_letters_to", reason));
            }
            next = self.policy(&queue).dead_letters_to;
        }
        if self.existing(target).is_ok() && !self.is_private(target) {
            self.encounter("public target refused");
            let reason = format!(
                "must be private, or any worker would run its jobs again: `queue set-queue {target} --private true`"
            );
            return Err(invalid(0, "dead_letters_to", &reason));
        }
        Ok(after)
    }

    /// When a job that starts again now is too old, if only its age limits it.
    pub(super) fn too_old_anew(&self, at: usize, queue: &QueueName) -> Option<u64> {
        let max_age_ms =
            self.policy(queue).max_age_ms.filter(|_| self.jobs[at].max_attempts == NO_LIMIT);
        max_age_ms.map(|ms| self.promised() + ms)
    }

    /// A job's expiry has come. One that only its age limits gets what its queue allows now.
    pub(super) fn expire(&mut self, at: usize) {
        let job = &self.jobs[at];
        if job.max_attempts != NO_LIMIT {
            return self.finish(at, JobState::Expired);
        }
        let has_attempts = !job.attempts.is_empty();
        let too_old_at = self.policy(&job.new.queue).max_age_ms.map(|ms| job.added_at + ms);
        if too_old_at.is_some_and(|it| it <= self.wall) || self.ignores(Rule::RaisedAgeSaves) {
            self.encounter(if has_attempts {
                "too old after attempts"
            } else {
                "too old without an attempt"
            });
            return self.finish(at, JobState::Expired);
        }
        self.encounter(if too_old_at.is_some() {
            "saved by a higher age"
        } else {
            "saved by no age"
        });
        self.jobs[at].expires_at = too_old_at.map(|it| self.promised() + it - self.wall);
    }

    /// A job that only its age limited has its queue's attempts where there is no such age.
    pub(super) fn attempts_of(&self, at: usize) -> u32 {
        let job = &self.jobs[at];
        if job.max_attempts == NO_LIMIT && self.policy(&job.new.queue).max_age_ms.is_none() {
            return self.settings(&job.new.queue).max_attempts.unwrap_or(3);
        }
        job.max_attempts
    }

    /// An attempt has ended without success. Returns whether the queue's `dead_letters_to` has dealt with the job.
    pub(super) fn gives_up(&mut self, at: usize, would_fail: bool) -> bool {
        let job = &self.jobs[at];
        let policy = self.policy(&job.new.queue);
        let Some(target) = policy.dead_letters_to else { return false };
        if !would_fail && policy.dead_letters_after.is_none_or(|most| job.used < most) {
            return false;
        }
        if !self.is_private(&target) && !self.ignores(Rule::OnlyPrivateTargets) {
            self.encounter("no move without a private target");
            return false;
        }
        let id = &job.new.id;
        let is_awaited =
            self.jobs.iter().any(|it| it.phase == JobState::Blocked && it.unmet.contains(id));
        if is_awaited && !self.ignores(Rule::AwaitedLettersFail) {
            self.encounter("awaited job fails instead of moving");
            self.finish(at, JobState::Failed);
            return true;
        }
        let has_group = job.new.group.is_some();
        self.encounter_all(&[
            (would_fail, "moved instead of failing"),
            (!would_fail, "moved with attempts left"),
            (has_group && job.is_local, "dead letter keeps a local group"),
            (has_group && !job.is_local, "dead letter leaves its group"),
            (job.held_to.share.is_some(), "dead letter with a share"),
            (self.room(&target, 1, 0).is_err(), "moved into a full queue"),
            (self.reach.is_some(), "moved by a token for some queues"),
        ]);
        self.move_dead_letter(at, target);
        true
    }

    fn move_dead_letter(&mut self, at: usize, target: QueueName) {
        let keeps_attempts = self.ignores(Rule::LettersBeginAnew);
        let has_age = self.policy(&target).max_age_ms.is_some();
        let job = &mut self.jobs[at];
        if !keeps_attempts {
            (job.used, job.lost) = (0, 0);
        }
        (job.progress, job.result, job.doomed) = (None, None, None);
        if has_age {
            job.max_attempts = NO_LIMIT;
        }
        self.jobs[at].expires_at = self.too_old_anew(at, &target);
        self.make_ready(at);
        let leaves_group = !self.jobs[at].is_local && !self.ignores(Rule::LettersLeaveGroups);
        let tags = [("schedule".to_owned(), None)].into();
        let change = JobChange { queue: Some(target), tags, ..JobChange::default() };
        self.make_change_and(at, &change, Some(&"dead_letters_to".into()), leaves_group);
    }
}
