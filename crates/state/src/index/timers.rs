//! The deadlines of jobs, in order.

use std::collections::BTreeSet;

use crate::{
    ClockMs, JobNumber, RetentionRecord, WallMs,
    index::keyed_job_set::KeyedJobSet,
    jobs::dead_letters::DeadLetters,
    model::job::{EndState, Job, Phase, WakeTime},
};

/// The deadlines of all jobs. Derived from the jobs; rebuilt at load. Equal deadlines are ordered by the age of the jobs.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Timers {
    /// The ends of leases, on the cluster clock.
    leases: KeyedJobSet<ClockMs>,
    /// The ends of delays and backoffs, and the expiries, on the clock that also counts time without a leader.
    promises: BTreeSet<(ClockMs, JobNumber, TimerKind)>,
    /// The `run_at` times of jobs that wait for the wall clock.
    wall: BTreeSet<(WallMs, JobNumber)>,
    /// The ends of the default retention. They have a set of their own, so that removing finished jobs never delays the expiry of a lease.
    reaps: KeyedJobSet<ClockMs>,
    /// The ends of retention of failed jobs, which never leave early.
    failed: BTreeSet<(ClockMs, JobNumber)>,
    pub(crate) dead_letters: DeadLetters,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TimerKind {
    /// The job expires, because no worker has claimed it in time, or because it is too old.
    Expiry,
    /// The job's lease ends.
    Lease,
    /// The job's delay or backoff ends.
    Wake,
}

/// The deadlines of a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct JobDeadlines {
    next: Option<PhaseDeadline>,
    /// When the job expires unless a worker claims it before.
    expiry: Option<ClockMs>,
}

/// The deadline of a job's phase.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PhaseDeadline {
    LeaseEnd(ClockMs),
    Wake(ClockMs),
    Wall(WallMs),
    Reap(ClockMs),
    /// The end of retention of a failed job.
    ReapFailed(ClockMs),
    /// No deadline: a dead letter that stays after the end of its retention. Contains that end and the job's size in bytes.
    Stay(ClockMs, u64),
}

impl JobDeadlines {
    pub(crate) fn from_job(job: &Job) -> Self {
        let next = match job.phase {
            Phase::Scheduled(WakeTime::Clock { at, .. }) => Some(PhaseDeadline::Wake(at)),
            Phase::Scheduled(WakeTime::Wall(at)) => Some(PhaseDeadline::Wall(at)),
            Phase::Leased(lease) => Some(PhaseDeadline::LeaseEnd(lease.deadline)),
            Phase::Ended(ending) if ending.is_past_retention() => {
                Some(PhaseDeadline::Stay(ending.retained_until(), job.content_bytes() as u64))
            }
            Phase::Ended(ending) if ending.end_state == EndState::Failed => {
                Some(PhaseDeadline::ReapFailed(ending.reap_at))
            }
            Phase::Ended(ending) => Some(PhaseDeadline::Reap(ending.reap_at)),
            Phase::Blocked(_)
            | Phase::Pending
            | Phase::PendingSince(_)
            | Phase::PutBack
            | Phase::PutBackUntil(_) => None,
        };
        // A job that was put back doesn't expire.
        let is_waiting = matches!(
            job.phase,
            Phase::Scheduled(_) | Phase::Blocked(_) | Phase::Pending | Phase::PendingSince(_)
        );
        let expiry = job.deadline().filter(|_| is_waiting);
        Self { next, expiry }
    }
}

impl Timers {
    pub(crate) fn enter(&mut self, job: &Job) {
        self.set(job, JobDeadlines::from_job(job));
    }

    pub(crate) fn leave(&mut self, job: &Job) {
        self.clear(job, JobDeadlines::from_job(job));
    }

    /// Updates the deadlines after a job has changed. `before` has the earlier deadlines.
    pub(crate) fn follow(&mut self, before: JobDeadlines, job: &Job) {
        let now = JobDeadlines::from_job(job);
        if now != before {
            self.clear(job, before);
            self.set(job, now);
        }
    }

    fn set(&mut self, job: &Job, times: JobDeadlines) {
        let number = job.number;
        match times.next {
            Some(PhaseDeadline::LeaseEnd(at)) => self.leases.insert(at, number),
            Some(PhaseDeadline::Wake(at)) => {
                _ = self.promises.insert((at, number, TimerKind::Wake));
            }
            Some(PhaseDeadline::Wall(at)) => _ = self.wall.insert((at, number)),
            Some(PhaseDeadline::Reap(at)) => self.reaps.insert(at, number),
            Some(PhaseDeadline::ReapFailed(at)) => _ = self.failed.insert((at, number)),
            Some(PhaseDeadline::Stay(until, bytes)) => self.dead_letters.insert(until, job, bytes),
            None => {}
        }
        self.promises.extend(times.expiry.map(|at| (at, number, TimerKind::Expiry)));
    }

    fn clear(&mut self, job: &Job, times: JobDeadlines) {
        let number = job.number;
        match times.next {
            Some(PhaseDeadline::LeaseEnd(at)) => self.leases.remove(at, number),
            Some(PhaseDeadline::Wake(at)) => {
                _ = self.promises.remove(&(at, number, TimerKind::Wake));
            }
            Some(PhaseDeadline::Wall(at)) => _ = self.wall.remove(&(at, number)),
            Some(PhaseDeadline::Reap(at)) => self.reaps.remove(at, number),
            Some(PhaseDeadline::ReapFailed(at)) => _ = self.failed.remove(&(at, number)),
            Some(PhaseDeadline::Stay(until, bytes)) => self.dead_letters.remove(until, job, bytes),
            None => {}
        }
        if let Some(at) = times.expiry {
            self.promises.remove(&(at, number, TimerKind::Expiry));
        }
    }

    /// The first deadline of a lease, delay, backoff or expiry. The time is on the clock that also counts time without a
    /// leader, which is `made_up_ms` ahead of the cluster clock.
    fn next(&self, made_up_ms: u64) -> Option<(ClockMs, JobNumber, TimerKind)> {
        let lease =
            self.leases.first().map(|lease| (lease.0.after(made_up_ms), lease.1, TimerKind::Lease));
        earlier(lease, self.promises.first().copied())
    }

    /// The first such deadline, if it has come.
    pub(crate) fn due(&self, clock: ClockMs, made_up_ms: u64) -> Option<(JobNumber, TimerKind)> {
        let next = self.next(made_up_ms)?;
        (next.0 <= clock.after(made_up_ms)).then_some((next.1, next.2))
    }

    /// The first job whose `run_at` has come.
    pub(crate) fn due_by_wall(&self, wall: WallMs) -> Option<JobNumber> {
        self.wall.first().filter(|first| first.0 <= wall).map(|first| first.1)
    }

    /// The first finished job whose retention has ended.
    pub(crate) fn due_to_reap(
        &self,
        clock: ClockMs,
        retention: &RetentionRecord,
    ) -> Option<JobNumber> {
        self.first_reap(retention).filter(|first| first.0 <= clock).map(|first| first.1)
    }

    /// The first finished job that may leave early, if its default retention ends by this time.
    pub(crate) fn first_to_leave(&self, before: ClockMs) -> Option<JobNumber> {
        self.reaps.first().filter(|first| first.0 <= before).map(|first| first.1)
    }

    fn first_reap(&self, retention: &RetentionRecord) -> Option<(ClockMs, JobNumber)> {
        let first = self.reaps.first().map(|(at, number)| (retention.shifted(at), number));
        earlier(first, self.failed.first().copied())
    }

    /// The first deadline of a lease, delay, backoff or expiry, on the cluster clock.
    pub(crate) fn next_clock(&self, made_up_ms: u64) -> Option<ClockMs> {
        self.next(made_up_ms).map(|next| ClockMs(next.0.0.saturating_sub(made_up_ms)))
    }

    pub(crate) fn next_wall(&self) -> Option<WallMs> {
        self.wall.first().map(|first| first.0)
    }

    pub(crate) fn next_reap(&self, retention: &RetentionRecord) -> Option<ClockMs> {
        self.first_reap(retention).map(|first| first.0)
    }

    /// The failed jobs whose retention hasn't ended, the latest first.
    pub(crate) fn failed(&self) -> impl Iterator<Item = JobNumber> {
        self.failed.iter().rev().map(|reap| reap.1)
    }

    /// The finished jobs, the latest first.
    pub(crate) fn ended(&self) -> impl Iterator<Item = JobNumber> {
        let failed = self.failed.iter().rev().copied().chain(self.dead_letters.latest());
        let (mut others, mut failed) = (self.reaps.descending().peekable(), failed.peekable());
        let reaps = std::iter::from_fn(move || {
            if others.peek() > failed.peek() { others.next() } else { failed.next() }
        });
        reaps.map(|reap| reap.1)
    }
}

/// The earlier of two deadlines. Every entry asks for several, and an iterator's `min` takes far more instructions.
#[inline]
fn earlier<T: Ord>(one: Option<T>, other: Option<T>) -> Option<T> {
    match (one, other) {
        (Some(one), Some(other)) => Some(one.min(other)),
        (one, other) => one.or(other),
    }
}
