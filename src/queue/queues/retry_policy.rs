//! When a queue gives up on a job: by the job's age, or by moving it to a queue for dead letters (guarantees, S29).

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{
    ATTEMPTS_UNLIMITED, Change, ClockMs, Delay, Edit, EditedField, Job, JobChange, JobNumber,
    MAX_ATTEMPTS_DEFAULT, MAX_ATTEMPTS_MAX, Patch, QueueName, QueueRecord, Rejection, SetQueue,
    State,
    model::attributes::SharedAttributes,
    queues::{queue::check_range, schedules},
};

/// The lowest maximum age of jobs, ms.
pub const MAX_AGE_MS_MIN: u64 = 100;
/// The highest maximum age of jobs, ms (100 years).
pub const MAX_AGE_MS_MAX: u64 = 36_525 * 86_400_000;
/// The caller's name in the history of a job that was moved as a dead letter.
const MOVED_BY: &str = "dead_letters_to";
/// The most queues that a dead letter may pass after its own.
const TARGETS_MAX: usize = 10;

/// When a queue gives up on a job. By default, a job fails after its last attempt.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetryPolicy {
    /// Jobs without their own attempts and expiry get attempts until they are this old, ms. Then they expire, unless a worker
    /// holds them. The age counts from the end of their delay.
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
    Fails,
    /// It starts again in this queue.
    Moves(QueueName),
}

/// The queue that gave up on a job with this history, unless the job has moved again since.
pub fn dead_letter_of(edits: &[Edit]) -> Option<&QueueName> {
    let mut moves = edits.iter().filter_map(|edit| match edit.what.first()? {
        EditedField::Queue(from) => Some((from, edit.by.as_deref())),
        _ => None,
    });
    moves.next_back().filter(|(_, by)| *by == Some(MOVED_BY)).map(|(from, _)| from)
}

impl Job {
    /// Whether the job's age limits its attempts, instead of their number.
    pub(crate) fn ages(&self) -> bool {
        self.attributes.max_attempts == ATTEMPTS_UNLIMITED
    }

    /// Lets a job with [`Job::ages`] expire at this time.
    pub(crate) fn expire_at(&mut self, at: Option<ClockMs>) {
        if self.ages() && at != self.expires_at() {
            self.extras.get_or_insert_default().expires_at = at;
        }
    }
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
        if targets.by_ref().take(TARGETS_MAX).any(|it| it == queue) || targets.next().is_some() {
            let reason =
                format!("must lead to an end within {TARGETS_MAX} other queues, not in a circle");
            return Err(invalid("dead_letters_to", &reason));
        }
        if self.existing(target).is_ok_and(|target| !target.placement.is_private) {
            let reason = format!(
                "must be private, or any worker would run its jobs again: `queue set-queue {target} --private true`"
            );
            return Err(invalid("dead_letters_to", &reason));
        }
        Ok(())
    }

    /// The time at which a job of this queue is too old, if its age counts from the end of this delay.
    pub(crate) fn too_old_at(&self, queue: Option<&QueueRecord>, delay: Delay) -> Option<ClockMs> {
        let max_age_ms = queue?.retry_policy.max_age_ms?;
        let delay_ms = match delay {
            Delay::None => 0,
            Delay::For(ms) => ms,
            Delay::Until(at) => at.0.saturating_sub(self.wall.0),
        };
        Some(self.promised_clock().after(delay_ms).after(max_age_ms))
    }

    /// Puts off the expiry of a job whose queue has raised or removed its maximum age. Returns whether it did.
    pub(crate) fn outlives(&mut self, number: JobNumber) -> bool {
        let job = self.job_numbered(number);
        if !job.ages() {
            return false;
        }
        let max_age_ms = self.queues[&job.attributes.queue].retry_policy.max_age_ms;
        let left_ms = max_age_ms.map(|ms| job.added_at.after(ms).0.saturating_sub(self.wall.0));
        if left_ms == Some(0) {
            return false;
        }
        let at = left_ms.map(|ms| self.promised_clock().after(ms));
        self.adjust(number, |job| job.expire_at(at));
        true
    }

    /// Decides on a leased job whose attempt ends without success. `may_retry` is `false` if its worker rules that out.
    pub(crate) fn retry_decision(&self, job: &Job, may_retry: bool) -> RetryDecision {
        let may_retry =
            may_retry && job.has_attempts_left() && !self.has_used_attempts_of_queue(job);
        let usual = if may_retry { RetryDecision::Retries } else { RetryDecision::Fails };
        if !self.indexes.bounds.moving.contains(&job.attributes.queue) {
            return usual;
        }
        let policy = &self.queues[&job.attributes.queue].retry_policy;
        let is_over = policy.dead_letters_after.is_some_and(|most| job.attempts_used >= most);
        let target = policy.dead_letters_to.as_ref().filter(|_| is_over || !may_retry);
        // In a queue that isn't private, any worker would run the job again.
        match target.filter(|target| self.indexes.ready.is_private(target)) {
            None => usual,
            // Whoever completes a dead letter only throws it away. That must not start the jobs that wait for it.
            Some(_) if self.indexes.dependents.awaits(&job.id) => RetryDecision::Fails,
            // This limit bounds the work of each claim.
            Some(target) if self.check_needs(job, target).is_err() => RetryDecision::Fails,
            Some(target) => RetryDecision::Moves(target.clone()),
        }
    }

    /// Whether a job with [`Job::ages`] is now in a queue without a maximum age, and has used that queue's attempts.
    fn has_used_attempts_of_queue(&self, job: &Job) -> bool {
        job.ages() && {
            let queue = &self.queues[&job.attributes.queue];
            let most = queue.settings.max_attempts.unwrap_or(MAX_ATTEMPTS_DEFAULT);
            queue.retry_policy.max_age_ms.is_none() && job.attempts_used >= most
        }
    }

    /// Moves a job that has just begun anew. The target's limits don't apply, because the job has nowhere else to go.
    pub(crate) fn move_dead_letter(
        &mut self,
        number: JobNumber,
        target: QueueName,
        changes: &mut Vec<Change>,
    ) {
        let too_old_at = self.too_old_at(self.queues.get(&target), Delay::None);
        if too_old_at.is_some() {
            let former = Arc::clone(&self.job_numbered(number).attributes);
            let ageing = SharedAttributes { max_attempts: ATTEMPTS_UNLIMITED, ..(*former).clone() };
            self.job_mut(number).attributes = self.attributes.share(ageing);
            self.attributes.release(&former);
        }
        let mut change = JobChange { queue: Some(target), ..JobChange::default() };
        // Otherwise a schedule that skips overlaps would wait for it.
        if self.job_numbered(number).tags().is_some_and(|tags| tags.get(schedules::TAG).is_some()) {
            change.tags.insert(schedules::TAG.to_owned(), None);
        }
        self.edit_job_and(number, &change, Some(&MOVED_BY.into()), changes, |job| {
            job.expire_at(too_old_at);
            // It would hold up its group in all queues.
            let is_local = job.attributes.is_local;
            if let Some(relations) = job.relations_mut().filter(|_| !is_local) {
                relations.group = None;
            }
        });
    }
}

fn invalid(field: &str, reason: &str) -> Rejection {
    Rejection::Invalid { index: 0, field: field.into(), reason: reason.into() }
}
