//! The circuit breaker of a worker that posts its jobs. Pure: time is an argument.
//!
//! A worker can't distinguish an outage of the receiver from a run of jobs that the receiver rejects, so it treats both alike. It
//! releases rejected jobs without using an attempt, and continues through the backlog at a limited rate. Released jobs keep their
//! rank, so their retries are spaced out to leave most requests to the jobs behind them.
//!
//! Each rejection counts in two circuits. That of the queue throttles the worker's claims, and that of the share pauses the share.

use std::{collections::BTreeMap, time::Duration};

use state::{JobId, QueueName, ShareName};
use tokio::time::Instant;
use wire::GrantedWork;

use super::{
    reply::PostOutcome,
    settlement::{FailureDelays, Settlement},
};

/// A circuit opens after this many rejections in a row. A lost job, which had a single attempt and may have run, counts for more.
const REJECTIONS_MAX: usize = 100;
const LOST_JOB_WEIGHT: usize = 20;
/// The time between the requests of an open circuit, and the same after a lost job.
const INTERVAL: Duration = Duration::from_millis(100);
const LOST_JOB_INTERVAL: Duration = Duration::from_secs(4);
/// The longest pause after a batch of requests.
const PAUSE_MAX: Duration = Duration::from_secs(20);
/// A job's retry delay grows within this range. Only the spacing of retries makes it longer.
const DELAY_MIN: Duration = Duration::from_secs(1);
const DELAY_MAX: Duration = Duration::from_secs(10);
/// Under a rate limit, each rejection in a row lengthens the retry delay by the time of at most this many starts.
const STARTS_PER_REJECTION: u32 = 32;
/// The longest outage that uses no attempts.
const OUTAGE_MAX: Duration = Duration::from_mins(15);
/// How long rejections are free although the receiver accepts other jobs: after a job's first rejection, and after an outage.
const GRACE: Duration = Duration::from_secs(5);
/// How long the acceptance of a job that was rejected before shows that rejections are transient.
const FLAKY_FOR: Duration = Duration::from_mins(1);
/// An overdue job is forgotten after this time, because it has probably ended at another worker.
const FORGET_AFTER: Duration = Duration::from_mins(10);
const SWEEP_INTERVAL: Duration = Duration::from_mins(1);
const JOBS_MAX: usize = 100_000;
const SHARES_MAX: usize = 10_000;

/// The jobs without a share count as one share of their queue.
type Share = (QueueName, Option<ShareName>);

/// The circuits of one worker.
#[derive(Debug, Default)]
pub(super) struct CircuitBreaker {
    slots: u32,
    /// The queues that the worker names.
    named: Vec<QueueName>,
    /// A worker that names no queue can't leave one out of its claims, so it has a single circuit, for `None`. It must not
    /// name the healthy queues instead, because they may have become private.
    queues: BTreeMap<Option<QueueName>, Circuit>,
    shares: BTreeMap<Share, ShareRecord>,
    jobs: BTreeMap<JobId, JobRecord>,
    swept_at: Option<Instant>,
    is_throttled: bool,
}

/// Rejections in a row. An accepted job ends it.
#[derive(Debug)]
struct Circuit {
    since: Instant,
    /// The circuit is open at 0.
    rejections_left: usize,
    /// The job that got all these rejections, if it was a single one.
    only_job: Option<JobId>,
    interval: Duration,
    next_post: Instant,
    last_retry: Instant,
    /// The limit of [`Self::backlog_delay`], which keeps idle time from causing long delays.
    backlog_delay_max: Duration,
}

/// A share with a job that was rejected recently.
#[derive(Debug)]
struct ShareRecord {
    circuit: Option<Circuit>,
    /// When the last accepted request was sent, and when it ended.
    accepted: Option<(Instant, Instant)>,
    /// When the receiver last accepted a job that it had rejected.
    recovered_at: Option<Instant>,
    /// When an accepted job last ended a circuit that had lasted for [`GRACE`].
    outage_ended_at: Option<Instant>,
    forget_at: Instant,
}

#[derive(Debug)]
struct JobRecord {
    first_rejected: Instant,
    /// The first rejection, or the last one that used an attempt.
    counted_at: Instant,
    forget_at: Instant,
}

/// The queues whose claims no circuit pauses.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ClaimLimits {
    /// The queues to claim from. `None` if the worker must wait.
    pub(super) queues: Option<Vec<QueueName>>,
    /// When the first pause ends, which changes these limits.
    pub(super) until: Option<Instant>,
}

impl CircuitBreaker {
    /// For a worker that names these queues, and sends this many requests at once.
    pub(super) fn new(named: Vec<QueueName>, slots: usize) -> Self {
        Self { named, slots: u32::try_from(slots).unwrap_or(u32::MAX), ..Self::default() }
    }

    /// Whether the circuit of any queue is open.
    pub(super) fn is_open(&self) -> bool {
        self.queues.values().any(Circuit::is_open)
    }

    /// Whether to claim single jobs, because the last response was a rejection in an open circuit.
    pub(super) fn is_throttled(&self) -> bool {
        self.is_throttled
    }

    pub(super) fn claim_limits(&self, now: Instant) -> ClaimLimits {
        let paused_until = |circuit: &Circuit| Some(circuit.next_post).filter(|at| *at > now);
        let until = self.queues.values().filter_map(paused_until).min();
        let mut queues = self.named.clone();
        queues
            .retain(|queue| self.queues.get(&Some(queue.clone())).and_then(paused_until).is_none());
        ClaimLimits { queues: (until.is_none() || !queues.is_empty()).then_some(queues), until }
    }

    /// Notes that a job is about to be posted.
    pub(super) fn on_claimed(&mut self, work: &GrantedWork, now: Instant) {
        for circuit in self.open_circuits(work) {
            circuit.next_post =
                (circuit.next_post.max(now) + circuit.interval).min(now + PAUSE_MAX);
        }
    }

    /// Notes how a request has ended, and decides what becomes of its job. `backlog_interval` is the time per start of a rate limit
    /// under which other jobs of the share are ready.
    pub(super) fn settlement(
        &mut self,
        work: &GrantedWork,
        outcome: PostOutcome,
        (sent, now): (Instant, Instant),
        backlog_interval: Option<Duration>,
    ) -> Settlement {
        let is_open = self.open_circuits(work).next().is_some();
        let got_no_response = matches!(outcome, PostOutcome::NoResponse(_));
        let (error, may_have_run, mut delay) = match outcome {
            PostOutcome::AboutJob(settlement) => {
                self.on_accepted(work, sent, now);
                return settlement;
            }
            PostOutcome::RetryAfter(settlement) => return settlement,
            PostOutcome::Unclear(error) if !is_open => return Settlement::fail(error),
            PostOutcome::Unclear(error) | PostOutcome::NoResponse(error) => {
                (error, true, Duration::ZERO)
            }
            PostOutcome::Rejected { error, may_have_run, min_delay } => {
                (error, may_have_run, min_delay)
            }
        };
        self.make_space(now);
        let is_lost = may_have_run && work.max_attempts == 1;
        let has_space = self.jobs.len() < JOBS_MAX;
        let job = JobRecord { first_rejected: now, counted_at: now, forget_at: now };
        let queue = self.queue_of(work);
        let queue = self.queues.entry(queue).or_insert_with(|| {
            // Shares take turns, so a healthy one may come after all that fail.
            let failing =
                self.shares.values().filter(|share_record| share_record.circuit.is_some()).count();
            Circuit::new(work, REJECTIONS_MAX + failing.min(10 * REJECTIONS_MAX), now)
        });
        let job = self.jobs.entry(work.work_id.clone()).or_insert(job);
        let share = self.shares.entry(share_of(work)).or_insert(ShareRecord {
            circuit: None,
            accepted: None,
            recovered_at: None,
            outage_ended_at: None,
            forget_at: now,
        });
        let is_own_fault = share.must_use_attempt(job, sent, now);
        let circuit = share.circuit.get_or_insert_with(|| Circuit::new(work, REJECTIONS_MAX, now));
        let (age, busy) = (now - job.first_rejected, (now - sent) / self.slots.max(1));
        for each in [&mut *queue, &mut *circuit] {
            each.count(work, is_lost, now);
            if !is_lost {
                delay = delay.max(each.retry_delay(busy, age, has_space, now));
            }
        }
        delay = delay.max(circuit.backlog_delay(backlog_interval, age, now));
        let pause = work.share.as_ref().map(|_| circuit.next_post - now);
        self.is_throttled = queue.is_open();
        // Other workers may get its next few retries.
        job.forget_at = now + (delay * 4).max(circuit.backlog_delay_max) + FORGET_AFTER;
        share.forget_at = share.forget_at.max(job.forget_at);
        if is_lost || is_own_fault || got_no_response && queue.only_job.is_some() {
            job.counted_at = now;
            let delays = FailureDelays { min_backoff: Some(delay), pause_share: pause };
            return Settlement::Fail(error, delays);
        }
        Settlement::Postpone { delay, pause_share: pause, why: error }
    }

    fn on_accepted(&mut self, work: &GrantedWork, sent: Instant, now: Instant) {
        self.is_throttled = false;
        let queue = self.queue_of(work);
        self.queues.remove(&queue);
        let was_rejected = self.jobs.remove(&work.work_id).is_some();
        if let Some(share) = self.shares.get_mut(&share_of(work)) {
            if share.circuit.take().is_some_and(|circuit| now >= circuit.since + GRACE) {
                share.outage_ended_at = Some(now);
            }
            share.accepted = Some((sent, now));
            share.recovered_at = was_rejected.then_some(now).or(share.recovered_at);
        }
    }

    fn make_space(&mut self, now: Instant) {
        if self.swept_at.is_none_or(|at| now >= at + SWEEP_INTERVAL) {
            self.swept_at = Some(now);
            self.jobs.retain(|_, job_record| now < job_record.forget_at);
            self.shares.retain(|_, share_record| now < share_record.forget_at);
            self.queues.retain(|_, circuit| {
                now < circuit.last_retry.max(circuit.next_post) + FORGET_AFTER
            });
        }
        if self.jobs.len() > JOBS_MAX {
            self.jobs.pop_last();
        }
        if self.shares.len() > SHARES_MAX {
            self.shares.pop_last();
        }
    }

    fn open_circuits(&mut self, work: &GrantedWork) -> impl Iterator<Item = &mut Circuit> {
        let queue = self.queue_of(work);
        let share = self
            .shares
            .get_mut(&share_of(work))
            .and_then(|share_record| share_record.circuit.as_mut());
        self.queues.get_mut(&queue).into_iter().chain(share).filter(|circuit| circuit.is_open())
    }

    fn queue_of(&self, work: &GrantedWork) -> Option<QueueName> {
        (!self.named.is_empty()).then(|| work.queue.clone())
    }
}

impl Circuit {
    fn new(work: &GrantedWork, rejections_left: usize, now: Instant) -> Self {
        Self {
            since: now,
            rejections_left,
            only_job: Some(work.work_id.clone()),
            interval: INTERVAL,
            next_post: now,
            last_retry: now,
            backlog_delay_max: Duration::ZERO,
        }
    }

    fn is_open(&self) -> bool {
        self.rejections_left == 0
    }

    fn count(&mut self, work: &GrantedWork, is_lost: bool, now: Instant) {
        let was_open = self.is_open();
        let (weight, interval) =
            if is_lost { (LOST_JOB_WEIGHT, LOST_JOB_INTERVAL) } else { (1, INTERVAL) };
        self.rejections_left = self.rejections_left.saturating_sub(weight);
        self.interval = interval;
        self.only_job.take_if(|job| *job != work.work_id);
        if self.is_open() && (is_lost || !was_open) {
            self.next_post = self.next_post.max(now + interval);
        }
    }

    /// Delays a retry by twice the time that the rejections have lasted, so that retries take a third of a rate limit, however many
    /// workers share it. The last ready job gets no such delay, so it detects a recovery.
    fn backlog_delay(
        &mut self,
        interval: Option<Duration>,
        age: Duration,
        now: Instant,
    ) -> Duration {
        self.backlog_delay_max = interval.map_or(Duration::ZERO, |interval| {
            self.backlog_delay_max + interval * STARTS_PER_REJECTION
        });
        (age.max(now - self.since) * 2).min(self.backlog_delay_max)
    }

    /// Schedules a retry after the last one, so that some job is always due soon, and retries take a third of the requests. `busy` is
    /// the worker's time per request. If the rejections last, a rate limit may be hiding other jobs, so retries become much rarer.
    fn retry_delay(
        &mut self,
        busy: Duration,
        age: Duration,
        has_space: bool,
        now: Instant,
    ) -> Duration {
        // The limit grows with the time since the job's first rejection, which is unknown without space for its record.
        let max = if has_space { age.max(OUTAGE_MAX) } else { Duration::MAX };
        let (usual, longest) = (busy.max(INTERVAL) * 3, busy + DELAY_MAX);
        let is_lasting = age.max(now - self.since) >= OUTAGE_MAX;
        let gap = if is_lasting { longest } else { usual.min(longest) };
        let delay = (self.last_retry + gap - now).max(age.clamp(DELAY_MIN, DELAY_MAX));
        if delay <= max {
            self.last_retry = now + delay;
        }
        delay.min(max)
    }
}

impl ShareRecord {
    /// Whether a job that was just rejected must use an attempt: the receiver accepts other jobs, or no outage explains it any more.
    fn must_use_attempt(&self, job: &JobRecord, sent: Instant, now: Instant) -> bool {
        // Requests that were in flight during a recovery still fail after it.
        let is_recovering = self.outage_ended_at.is_some_and(|at| sent < at + GRACE);
        let is_evidence = |(began, ended): (Instant, Instant)| {
            began > job.counted_at && now <= ended + GRACE + DELAY_MAX
        };
        let accepts_others = !is_recovering && self.accepted.is_some_and(is_evidence);
        let is_flaky = self.recovered_at.is_some_and(|at| now < at + FLAKY_FOR);
        let grace = if is_flaky { OUTAGE_MAX } else { GRACE };
        let outage_began = job.first_rejected.max(self.recovered_at.unwrap_or(job.first_rejected));
        accepts_others && now >= job.first_rejected + grace || now >= outage_began + OUTAGE_MAX
    }
}

fn share_of(work: &GrantedWork) -> Share {
    (work.queue.clone(), work.share.clone())
}

#[cfg(test)]
mod tests;
