//! Queues that give up on jobs (docs/queues.md, "Maximum job age" and "Dead-letter queues").

use state::{
    JobChange, JobState, Patch, QueueName, Rejection, RetryPolicy, SetQueue, SetRetryPolicy,
};

use super::{
    Model, Rule, invalid,
    marks::MOVER,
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
        if self.is_provisional(target) {
            self.encounter("dead letters for a provisional queue");
        } else if self.existing(target).is_ok() && !self.is_private(target) {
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

    /// Decides on a job whose attempt has failed or was lost. `wait` is `None` if its worker rules out another attempt.
    /// Returns the time until its next attempt, if there is one.
    pub(super) fn after_failure(
        &mut self,
        at: usize,
        wait: Option<u64>,
        may_move: bool,
    ) -> Option<u64> {
        let job = &self.jobs[at];
        let mut next = wait.filter(|_| job.used < self.attempts_of(job));
        let has_target = self
            .policy(&job.new.queue)
            .dead_letters_to
            .is_some_and(|queue| self.is_private(&queue));
        if job.is_unsaved && self.follows_8(Rule::UnsavedJobsFailInPlace) {
            self.encounter_if(next.take().is_some(), "unsaved job fails with attempts left");
            self.finish(at, JobState::Failed);
        } else if self.ends_as_superseded(at) && (next.is_some() || has_target && may_move) {
            self.encounter(if next.take().is_some() {
                "superseded instead of retried"
            } else {
                "superseded instead of moved"
            });
            self.finish(at, JobState::Cancelled);
        } else if may_move && self.gives_up(at, next.is_none()) {
            next = self.jobs[at].is_unfinished().then_some(0);
        } else if let Some(wait) = next {
            self.schedule(at, wait);
        } else {
            self.encounter_if(has_target, "failed in place");
            self.finish(at, JobState::Failed);
        }
        self.protect_delay(at, next.or(wait).unwrap_or(0));
        self.shorten_history(at);
        next
    }

    /// An attempt has ended without success. Returns whether the queue's `dead_letters_to` has dealt with the job.
    fn gives_up(&mut self, at: usize, would_fail: bool) -> bool {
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
        if self.is_awaited(&job.new.id) && !self.ignores(Rule::AwaitedLettersFail) {
            self.encounter("awaited job fails instead of moving");
            self.finish(at, JobState::Failed);
            return true;
        }
        if self.set_above(job).is_some() && !self.ignores(Rule::ChildrenFailInPlace) {
            self.encounter("child fails instead of moving");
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
            (self.check_headroom(&target, 1, 0).is_err(), "moved into a full queue"),
            (self.restriction.is_some(), "moved by a token for some queues"),
        ]);
        self.move_dead_letter(at, target);
        true
    }

    fn move_dead_letter(&mut self, at: usize, target: QueueName) {
        let used = self.jobs[at].used;
        self.record_errors_at_retry(at);
        self.end_stop(at, "stop ends with a move to a dead-letter queue");
        let kept = self.kept_names();
        self.jobs[at].begin_anew(kept);
        if self.ignores(Rule::LettersBeginAnew) {
            self.jobs[at].used = used;
        }
        self.make_ready(at);
        if self.follows(Rule::LettersKeepSettings) {
            return self.move_with_mark(at, target);
        }
        if self.policy(&target).max_age_ms.is_some() {
            self.jobs[at].max_attempts = NO_LIMIT;
        }
        self.jobs[at].expires_at = self.too_old_anew(at, &target);
        let leaves_group = !self.jobs[at].is_local && !self.ignores(Rule::LettersLeaveGroups);
        let tags = [("schedule".to_owned(), None)].into();
        let change = JobChange { queue: Some(target), tags, ..JobChange::default() };
        self.make_change_and(at, &change, Some(&MOVER.into()), true, |job| {
            job.new.group.take_if(|_| leaves_group);
        });
    }
}
