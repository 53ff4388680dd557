//! When a queue gives up on a job: by the job's age, or by moving it to a queue for dead letters (guarantees, S29).

use serde::{Deserialize, Serialize};

use crate::{
    ATTEMPTS_UNLIMITED, Job, JobState, LeaseRef, MAX_ATTEMPTS_MAX, Patch, QueueName, Rejection,
    SetQueue, State, Version, model::job::AttemptFlags, queues::queue::check_range,
    state::FoundJobOrTombstone,
};

/// The lowest maximum age of jobs, ms.
pub const MAX_AGE_MS_MIN: u64 = 100;
/// The highest maximum age of jobs, ms (100 years).
pub const MAX_AGE_MS_MAX: u64 = 36_525 * 86_400_000;
/// The most queues that a dead letter may pass after its own.
const TARGETS_MAX: usize = 10;

/// When a queue gives up on a job. By default, a job fails after its last attempt.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RetryPolicy {
    /// Jobs without their own attempts and expiry get attempts until they are this old, ms. Then they expire, unless a worker
    /// holds them. The age counts from when they last became due.
    pub max_age_ms: Option<u64>,
    /// The private queue to which a job moves instead of failing.
    pub dead_letters_to: Option<QueueName>,
    /// A job also moves there after this many attempts.
    pub dead_letters_after: Option<u32>,
}

/// A change of a [`RetryPolicy`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SetRetryPolicy {
    /// See [`RetryPolicy::max_age_ms`]: [`MAX_AGE_MS_MIN`] to [`MAX_AGE_MS_MAX`].
    pub max_age_ms: Patch<u64>,
    /// See [`RetryPolicy::dead_letters_to`]. A queue that doesn't exist is created. Removing it removes the next one, too.
    pub dead_letters_to: Patch<QueueName>,
    /// See [`RetryPolicy::dead_letters_after`]: 1 to [`MAX_ATTEMPTS_MAX`].
    pub dead_letters_after: Patch<u32>,
}

/// What becomes of a job whose attempt didn't succeed.
pub(crate) enum RetryDecision {
    Retries,
    /// It gets another attempt, and this one doesn't count, because it saved something new.
    Resumes,
    Fails,
    /// It starts again in this queue.
    Moves(QueueName),
    /// It is cancelled, because a newer job has its key.
    IsSuperseded,
}

impl State {
    /// Returns the policy of a queue after a change, or the reason why it can't have it.
    pub(crate) fn policy_after(
        &self,
        set: &SetQueue,
        change: &SetRetryPolicy,
    ) -> Result<RetryPolicy, Rejection> {
        check_range("max_age_ms", change.max_age_ms, MAX_AGE_MS_MIN..=MAX_AGE_MS_MAX)?;
        check_range("dead_letters_after", change.dead_letters_after, 1..=MAX_ATTEMPTS_MAX)?;
        let record = self.queues.get(&set.queue);
        let mut policy = record.map(|record| record.retry_policy.clone()).unwrap_or_default();
        let mut max_attempts = record.and_then(|record| record.settings.max_attempts);
        set.max_attempts.apply(&mut max_attempts);
        change.max_age_ms.apply(&mut policy.max_age_ms);
        change.dead_letters_to.clone().apply(&mut policy.dead_letters_to);
        if policy.dead_letters_to.is_none() {
            policy.dead_letters_after = None;
        }
        change.dead_letters_after.apply(&mut policy.dead_letters_after);
        if policy.max_age_ms.is_some() && max_attempts.is_some() {
            let reason = "and `max_attempts` exclude each other: remove one of them";
            return Err(invalid("max_age_ms", reason));
        }
        if policy.dead_letters_after.is_some() && policy.dead_letters_to.is_none() {
            return Err(invalid("dead_letters_after", "requires `dead_letters_to`"));
        }
        if let Patch::Set(target) = &change.dead_letters_to {
            self.check_target(&set.queue, target)?;
        }
        Ok(policy)
    }

    fn check_target(&self, queue: &QueueName, target: &QueueName) -> Result<(), Rejection> {
        let next =
            |queue: &&QueueName| self.queues.get(*queue)?.retry_policy.dead_letters_to.as_ref();
        let mut targets = std::iter::successors(Some(target), next);
        if targets.by_ref().take(TARGETS_MAX).any(|queue_name| queue_name == queue)
            || targets.next().is_some()
        {
            let reason =
                format!("must lead to an end within {TARGETS_MAX} other queues, not in a circle");
            return Err(invalid("dead_letters_to", &reason));
        }
        if self
            .existing_queue(target)
            .is_ok_and(|record| !record.placement.is_private && !record.is_provisional)
        {
            let reason = format!(
                "must be private, or any worker would run its jobs again: `queue set-queue {target} --private true`"
            );
            return Err(invalid("dead_letters_to", &reason));
        }
        Ok(())
    }

    /// Decides on a leased job whose attempt ends without success. `may_retry` is `false` if its worker rules that out.
    pub(crate) fn retry_decision(&self, job: &Job, may_retry: bool) -> RetryDecision {
        if job.has_unsaved_outcomes() {
            return RetryDecision::Fails;
        }
        match self.decision_of_queue(job, may_retry && job.attempts_used < self.attempt_limit(job))
        {
            RetryDecision::Retries | RetryDecision::Moves(_) if self.ends_as_superseded(job) => {
                RetryDecision::IsSuperseded
            }
            decision => decision,
        }
    }

    fn decision_of_queue(&self, job: &Job, may_retry: bool) -> RetryDecision {
        let usual = if may_retry { RetryDecision::Retries } else { RetryDecision::Fails };
        if !self.indexes.limited_queues.moving.contains(&job.attributes.queue) {
            return usual;
        }
        let policy = &self.queues[&job.attributes.queue].retry_policy;
        let is_over = policy.dead_letters_after.is_some_and(|most| job.attempts_used >= most);
        let target = policy.dead_letters_to.as_ref().filter(|_| is_over || !may_retry);
        // In a queue that isn't private, any worker would run the job again.
        match target.filter(|target| self.indexes.ready.is_private(target)) {
            None => usual,
            // Whoever completes a dead letter only throws it away. That must not start the jobs that wait for it, nor count
            // as a child's success.
            Some(_) if self.indexes.dependents.awaits(&job.id) => RetryDecision::Fails,
            Some(_) if self.set_of_child(job.number).is_some() => RetryDecision::Fails,
            // This limit bounds the work of each claim.
            Some(target) if self.check_needs(job, target).is_err() => RetryDecision::Fails,
            Some(target) => RetryDecision::Moves(target.clone()),
        }
    }

    /// Whether a failed attempt was the last in its queue, although the job hasn't failed: it has moved to a dead-letter queue,
    /// or expires before its next attempt. `None` if that depends on entries that this replica hasn't applied.
    pub fn was_last_attempt_in_queue(&self, attempt: &LeaseRef) -> Option<bool> {
        let FoundJobOrTombstone::Job(job) = self.find(&attempt.job)? else { return Some(false) };
        let Some(attempt) =
            job.attempt_under(attempt.token).filter(|attempt| attempt.ended.is_some())
        else {
            return (self.queues[&job.attributes.queue].retry_policy == RetryPolicy::default())
                .then_some(false);
        };
        let has_moved = job.dead_letter_of().is_some()
            && (job.attempts_used == 0 || !attempt.has(AttemptFlags::DEAD_LETTER));
        let expires =
            job.deadline().zip(self.due_at(&job)).is_some_and(|(deadline, due)| deadline <= due);
        Some(has_moved || expires || job.state() == JobState::Expired)
    }

    /// The number of attempts that a job has in its present queue: [`ATTEMPTS_UNLIMITED`] while its age is the limit.
    pub(crate) fn attempt_limit(&self, job: &Job) -> u32 {
        if !job.ages() {
            return job.attributes.max_attempts;
        }
        let queue = &self.queues[&job.attributes.queue];
        let has_deadline = job.expires_at().is_some() || self.version < Version::SEVENTH;
        match job.attributes.max_attempts {
            _ if has_deadline && queue.retry_policy.max_age_ms.is_some() => ATTEMPTS_UNLIMITED,
            ATTEMPTS_UNLIMITED => {
                queue.settings.max_attempts.unwrap_or(self.version.default_attempts())
            }
            own => own,
        }
    }

    /// The number of attempts that each step of a workflow gets by default.
    pub(crate) fn step_attempts(&self, job: &Job) -> u32 {
        let most = self.queues[&job.attributes.queue].retry_policy.dead_letters_after;
        let limit = Some(self.attempt_limit(job)).filter(|limit| *limit != ATTEMPTS_UNLIMITED);
        limit.unwrap_or(self.version.default_attempts()).min(most.unwrap_or(u32::MAX))
    }

    /// The attempt limit that reads show: the job's own, if it has one. A job gets its deadline only when it becomes due, so
    /// until then the queue's maximum age decides.
    pub(crate) fn displayed_attempt_limit(&self, job: &Job) -> u32 {
        let has_max_age = || self.queues[&job.attributes.queue].retry_policy.max_age_ms.is_some();
        match job.attributes.max_attempts {
            ATTEMPTS_UNLIMITED if self.due_at(job).is_some() || !has_max_age() => {
                self.attempt_limit(job)
            }
            own => own,
        }
    }
}

fn invalid(field: &str, reason: &str) -> Rejection {
    Rejection::Invalid { index: 0, field: field.into(), reason: reason.into() }
}
