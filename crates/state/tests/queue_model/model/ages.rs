//! The deadlines of waiting jobs, as version 7 of the log has them.

use state::{Delay, JobState, NewJob};

use super::{Job, Model, Rule, Wake, giving_up::NO_LIMIT};

impl Job {
    /// Whether its queue's maximum age applies to it.
    pub(super) fn ages(&self) -> bool {
        self.max_attempts == NO_LIMIT || self.marks.age_ms.is_some()
    }

    fn set_deadline(&mut self, deadline: Option<u64>, age_ms: Option<u64>) {
        (self.expires_at, self.marks.age_ms) = (deadline, deadline.and(age_ms));
    }
}

/// No deadline counts as the latest.
fn later(one: Option<u64>, other: Option<u64>) -> Option<u64> {
    one.zip(other).map(|(one, other)| one.max(other))
}

impl Model {
    pub(super) fn max_age_of(&self, at: usize) -> Option<u64> {
        self.policy(&self.jobs[at].new.queue).max_age_ms
    }

    pub(super) fn end_of(&self, delay: Delay) -> u64 {
        self.promised()
            + match delay {
                Delay::None => 0,
                Delay::For(ms) => ms,
                Delay::Until(run_at) => run_at.0.saturating_sub(self.wall),
            }
    }

    /// Now, or the end of its delay. Blocked and finished jobs aren't due.
    pub(super) fn due_at(&self, at: usize) -> Option<u64> {
        let (job, now) = (&self.jobs[at], self.promised());
        match (job.phase, job.wake) {
            (JobState::Scheduled, Some(Wake::Clock { at, .. })) => Some(at.max(now)),
            (JobState::Scheduled, Some(Wake::Wall(at))) => Some(now + at.saturating_sub(self.wall)),
            (JobState::Blocked, _) if self.follows(Rule::BlockedJobsDontAge) => None,
            (phase, _) => (!phase.is_terminal()).then_some(now),
        }
    }

    fn fresh_deadline(&self, at: usize) -> Option<u64> {
        Some(self.due_at(at)? + self.max_age_of(at)?)
    }

    /// The job has become due at a user's request. A dead letter ages even if it has attempts of its own.
    pub(super) fn restart_age(&mut self, at: usize, what: &'static str) {
        let is_letter = self.jobs[at].marks.source.is_some() && self.follows(Rule::LettersAge);
        if self.version >= 7 && (self.jobs[at].ages() || is_letter) {
            let (deadline, age_ms) = (self.fresh_deadline(at), self.max_age_of(at));
            self.jobs[at].set_deadline(deadline, age_ms);
            self.encounter_if(deadline.is_some(), what);
        }
    }

    /// A `replace` has given the job another delay.
    pub(super) fn extend_age(&mut self, at: usize) {
        if self.follows(Rule::AgeAfterReplace) {
            self.postpone_deadline(at, "age from a replace");
        }
    }

    pub(super) fn extend_age_since_8(&mut self, at: usize, rule: Rule, what: &'static str) {
        if self.follows_8(rule) {
            self.postpone_deadline(at, what);
        }
    }

    fn postpone_deadline(&mut self, at: usize, what: &'static str) {
        if self.jobs[at].ages() {
            let deadline = later(self.jobs[at].expires_at, self.fresh_deadline(at));
            let age_ms = self.max_age_of(at);
            self.jobs[at].set_deadline(deadline, age_ms);
            self.encounter_if(deadline.is_some(), what);
        }
    }

    /// An add has been merged into the job. A job in its first lease may only be prefetched.
    pub(super) fn keep_later_deadline(&mut self, at: usize, add: &NewJob) {
        let (job, age_ms) = (&self.jobs[at], self.max_age_of(at));
        let is_prefetched =
            job.used == 1 && job.is_leased() && !job.attempts.last().unwrap().started;
        if !self.follows(Rule::MergeKeepsLaterDeadline) || job.used > 0 && !is_prefetched {
            return;
        }
        let due = self.end_of(add.delay).max(self.due_at(at).unwrap());
        let by_age = age_ms.filter(|_| add.max_attempts.is_none() || job.ages()).map(|ms| due + ms);
        let deadline =
            later(job.expires_at, add.expires_in_ms.map(|ms| self.promised() + ms).or(by_age));
        let lower_age =
            [job.marks.age_ms, age_ms].into_iter().flatten().min().filter(|_| job.ages());
        if deadline != job.expires_at {
            self.encounter(if deadline.is_some() {
                "merge extends a deadline"
            } else {
                "merge removes a deadline"
            });
            self.encounter_if(is_prefetched, "merge changes a leased job's deadline");
        }
        self.jobs[at].set_deadline(deadline, lower_age);
    }

    /// A job's deadline has come. One that ages gets the time by which its queue's maximum age has been raised.
    pub(super) fn expire(&mut self, at: usize) {
        let job = &self.jobs[at];
        if !job.ages() {
            return self.finish(at, JobState::Expired);
        }
        let age_ms = self.due_at(at).and(self.max_age_of(at));
        let before = job.marks.age_ms.filter(|_| self.follows(Rule::RaisedAgeAddsDifference));
        let deadline = age_ms.map(|ms| match before {
            Some(before) => job.expires_at.unwrap() + ms.saturating_sub(before),
            None => self.promised() + (job.added_at + ms).saturating_sub(self.wall),
        });
        if deadline.is_some_and(|deadline| deadline <= self.promised())
            || self.ignores(Rule::RaisedAgeSaves)
        {
            self.encounter(if job.attempts.is_empty() {
                "too old without an attempt"
            } else {
                "too old after attempts"
            });
            return self.finish(at, JobState::Expired);
        }
        self.encounter(if deadline.is_some() {
            "saved by a higher age"
        } else {
            "saved by no age"
        });
        self.jobs[at].set_deadline(deadline, before.and(age_ms));
    }

    /// The attempt limit in a job's view. A job that isn't due gets a deadline later, if its queue has a maximum age.
    pub(super) fn shown_attempts(&self, job: &Job) -> u32 {
        let gets_deadline = (!job.is_unfinished() || job.phase == JobState::Blocked)
            && self.policy(&job.new.queue).max_age_ms.is_some();
        let shows_own = job.max_attempts != NO_LIMIT
            || gets_deadline
            || self.ignores(Rule::ViewsHavePresentLimit);
        if shows_own { job.max_attempts } else { self.attempts_of(job) }
    }

    /// The attempt limit that applies now. Without a maximum age or a deadline, it is the job's own, or else its queue's.
    pub(super) fn attempts_of(&self, job: &Job) -> u32 {
        let has_deadline =
            job.expires_at.is_some() || !self.follows(Rule::NoDeadlineLimitsAttempts);
        if job.ages() && has_deadline && self.policy(&job.new.queue).max_age_ms.is_some() {
            NO_LIMIT
        } else if job.max_attempts == NO_LIMIT {
            self.settings(&job.new.queue).max_attempts.unwrap_or(self.default_attempts())
        } else {
            job.max_attempts
        }
    }
}
