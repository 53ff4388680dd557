//! When a waiting job expires: after its own `expires_in`, or at its queue's maximum age (guarantees, S29).
//!
//! The deadline is stored, so lowering a maximum age never shortens the life of existing jobs.

use crate::{
    ATTEMPTS_UNLIMITED, ClockMs, Delay, Job, JobNumber, NewJob, QueueRecord, State, Version,
    model::job::{AttemptFlags, Phase, WakeTime},
};

impl Job {
    /// Whether the job's age limits its attempts, instead of their number.
    pub(crate) fn ages(&self) -> bool {
        self.attributes.max_attempts == ATTEMPTS_UNLIMITED || self.marks().max_age_ms.is_some()
    }

    /// The time at which the job expires if it waits then. `expires_in` only counts until the job first starts.
    #[inline]
    pub(crate) fn deadline(&self) -> Option<ClockMs> {
        self.expires_at().filter(|_| {
            self.attempts.is_empty()
                || self.ages()
                || self.last_attempt_has(AttemptFlags::UNSTARTED)
        })
    }

    pub(crate) fn set_expiry(&mut self, at: Option<ClockMs>) {
        if at != self.expires_at() {
            self.optional_fields.get_or_insert_default().expires_at = at;
        }
    }

    /// Lets a job with [`Job::ages`] expire at this time.
    pub(crate) fn expire_at(&mut self, at: Option<ClockMs>) {
        if self.ages() {
            self.set_expiry(at);
        }
    }
}

impl State {
    /// The end of a delay that begins now.
    pub(crate) fn end_of_delay(&self, delay: Delay) -> ClockMs {
        self.promised_clock().after(match delay {
            Delay::None => 0,
            Delay::For(ms) => ms,
            Delay::Until(at) => at.0.saturating_sub(self.wall.0),
        })
    }

    /// The time at which a job of this queue is too old, if its age counts from the end of this delay.
    pub(crate) fn too_old_at(&self, queue: Option<&QueueRecord>, delay: Delay) -> Option<ClockMs> {
        let max_age_ms = queue?.retry_policy.max_age_ms?;
        Some(self.end_of_delay(delay).after(max_age_ms))
    }

    /// When a job is due, but not earlier than now. `None` while it is blocked, and after its end.
    pub(crate) fn due_at(&self, job: &Job) -> Option<ClockMs> {
        match job.phase {
            Phase::Pending | Phase::PendingSince(_) | Phase::Leased(_) => {
                Some(self.promised_clock())
            }
            Phase::Scheduled(WakeTime::Clock { at, .. }) => Some(at.max(self.promised_clock())),
            Phase::Scheduled(WakeTime::Wall(at)) => Some(self.end_of_delay(Delay::Until(at))),
            Phase::Blocked(_) | Phase::PutBack | Phase::PutBackUntil(_) | Phase::Ended(_) => None,
        }
    }

    fn max_age_of(&self, job: &Job) -> Option<u64> {
        self.queues[&job.attributes.queue].retry_policy.max_age_ms
    }

    /// Counts a job's age from when it is next due. Since version 7, this follows everything that makes a job due at a user's
    /// request. It doesn't follow a backoff or a snooze, because then nothing would end a loop of them.
    pub(crate) fn restart_age(&mut self, number: JobNumber) {
        let job = self.job_by_number(number);
        if self.version >= Version::SEVENTH && (job.ages() || job.marks().dead_letter_of.is_some())
        {
            let max_age_ms = self.max_age_of(&job);
            self.set_deadline(
                number,
                self.due_at(&job).zip(max_age_ms).map(|(due, ms)| due.after(ms)),
                max_age_ms,
            );
        }
    }

    /// Like [`State::restart_age`], but never brings a deadline forward, and gives none to a job without one.
    pub(crate) fn extend_age(&mut self, number: JobNumber) {
        let job = self.job_by_number(number);
        if job.ages() {
            let max_age_ms = self.max_age_of(&job);
            let restarted = self.due_at(&job).zip(max_age_ms).map(|(due, ms)| due.after(ms));
            self.set_deadline(number, later(job.expires_at(), restarted), max_age_ms);
        }
    }

    /// Gives a job that hasn't started the later of its own deadline and that of an add that was merged into it.
    pub(crate) fn keep_later_deadline(&mut self, number: JobNumber, add: &NewJob) {
        let job = self.job_by_number(number);
        let may_be_prefetched =
            job.lease().is_some() && !job.last_attempt_has(AttemptFlags::STARTED);
        if job.attempts_used > u32::from(may_be_prefetched) {
            return;
        }
        let due = self.end_of_delay(add.delay).max(self.due_at(&job).unwrap_or_default());
        let of_add = match (add.expires_in_ms, add.max_attempts) {
            (Some(ms), _) => Some(self.promised_clock().after(ms)),
            // Without its deadline, a job that ages would fall back to the queue's few attempts.
            (None, Some(_)) if !job.ages() => None,
            (None, _) => self.max_age_of(&job).map(|ms| due.after(ms)),
        };
        // With the lower of the two ages, a raised maximum age extends the deadline enough for both.
        let max_age_ms = job.marks().max_age_ms.into_iter().chain(self.max_age_of(&job)).min();
        self.set_deadline(
            number,
            later(job.expires_at(), of_add),
            max_age_ms.filter(|_| job.ages()),
        );
    }

    fn set_deadline(&mut self, number: JobNumber, at: Option<ClockMs>, max_age_ms: Option<u64>) {
        self.mark(number, |marks| marks.max_age_ms = at.and(max_age_ms));
        if at != self.job_by_number(number).expires_at() {
            self.edit_size(number, |job| _ = job.optional_fields.get_or_insert_default());
            self.edit_deadline(number, |job| job.set_expiry(at));
        }
    }

    /// Puts off the expiry of a job whose queue has raised or removed its maximum age. Returns whether it did.
    pub(crate) fn outlives(&mut self, number: JobNumber) -> bool {
        let job = self.job_by_number(number);
        if !job.ages() {
            return false;
        }
        // Version 6 gave blocked jobs a deadline.
        let is_blocked = self.version >= Version::SEVENTH && self.due_at(&job).is_none();
        let (now, max_age_ms) =
            (self.promised_clock(), self.max_age_of(&job).filter(|_| !is_blocked));
        let at = max_age_ms.map(|ms| match job.expires_at().zip(job.marks().max_age_ms) {
            Some((at, before_ms)) => at.after(ms.saturating_sub(before_ms)),
            None => self.end_of_delay(Delay::Until(job.added_at.after(ms))),
        });
        if at.is_some_and(|at| at <= now) {
            return false;
        }
        self.set_deadline(number, at, job.marks().max_age_ms.and(max_age_ms));
        true
    }
}

/// The later of two deadlines. No deadline counts as the latest.
fn later(one: Option<ClockMs>, other: Option<ClockMs>) -> Option<ClockMs> {
    Some(one?.max(other?))
}
