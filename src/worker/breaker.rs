//! The circuit breaker of a worker that posts its jobs. It keeps an outage of the receiver from using up a backlog's attempts.
//!
//! There is a circuit for each queue and each share that fails. It opens after failures in a row, and then lets single jobs through
//! as probes, until one shows that the receiver works. Pure: time is an argument.
//!
//! Failures of a few shares may be their own. So the open circuit of a queue holds back only the shares that have failed, by pausing
//! them. It *stops claims* once very many shares have failed, or jobs without a share, which can't be paused.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use tokio::time::Instant;

use crate::{
    queue::{JobId, QueueName, ShareName},
    wire::GrantedWork,
};

/// A circuit opens when this many jobs or shares have failed in a row.
const SOURCES_MAX: usize = 5;
/// It opens after this many failures if the last was a retry, because a small backlog runs out of attempts sooner.
const FAILURES_WITH_RETRY: usize = 3;
/// An open circuit stops claims when this many shares have failed in a row.
const OUTAGE_SHARES: usize = 64;
/// How long a response shows that the receiver works, so that a single failure is the fault of its job.
const HEALTHY_FOR: Duration = Duration::from_secs(5);
/// The pause before the first probe, and between further ones.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
pub(super) const PROBE_INTERVAL: Duration = Duration::from_secs(4);
/// How long a share's other jobs are held back at a time while its probe is under way.
const PROBE_WAIT: Duration = Duration::from_millis(500);
/// How long a job waits after it has failed as a probe.
const PROBE_DELAY: Duration = Duration::from_mins(5);
/// The most shares with a circuit. Beyond that, one is forgotten.
const SHARES_MAX: usize = 10_000;

type Share = (QueueName, ShareName);

/// The circuits of one worker.
#[derive(Debug, Default)]
pub(super) struct CircuitBreaker {
    /// The queues that the worker names.
    named: Vec<QueueName>,
    /// A worker that names no queue can't leave one out of its claims, so it has a single circuit, for `None`.
    queues: BTreeMap<Option<QueueName>, Circuit>,
    responded_at: Option<Instant>,
    shares: BTreeMap<Share, Circuit>,
}

/// Failures in a row.
#[derive(Debug)]
struct Circuit {
    /// When the first failed request was sent. A response to an earlier one doesn't show a recovery.
    since: Instant,
    failures: usize,
    sources: BTreeSet<Source>,
    /// The time of the next probe. `None` while the circuit is closed.
    probe_at: Option<Instant>,
    is_probing: bool,
    /// The first line of the last error.
    cause: String,
}

/// A job or share whose failures count once, because they may be its own fault.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    Job(JobId),
    Share(Share),
}

/// A request that the breaker has let through.
#[derive(Debug, Clone, Copy)]
pub(super) struct Admitted {
    at: Instant,
    pub(super) is_probe: bool,
}

/// A job that must be released without a request.
#[derive(Debug)]
pub(super) struct HeldBack {
    pub(super) why: String,
    pub(super) pause_share: Option<Duration>,
}

/// What follows a failure, apart from the attempt that it uses.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct FailureDelays {
    pub(super) min_backoff: Option<Duration>,
    /// Replaces `min_backoff` for servers up to 0.4.
    pub(super) retry_in: Option<Duration>,
    pub(super) pause_share: Option<Duration>,
}

/// The queues whose claims no circuit stops.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ClaimLimits {
    /// The queues to claim from. `None` if the worker must wait.
    pub(super) queues: Option<Vec<QueueName>>,
    /// When the next probe is due, which changes these limits.
    pub(super) until: Option<Instant>,
}

impl CircuitBreaker {
    /// For a worker that names these queues.
    pub(super) fn new(named: Vec<QueueName>) -> Self {
        Self { named, ..Self::default() }
    }

    /// Whether the circuit of any queue is open.
    pub(super) fn is_open(&self) -> bool {
        self.queues.values().any(|circuit| circuit.probe_at.is_some())
    }

    pub(super) fn claim_limits(&self, now: Instant) -> ClaimLimits {
        let stopped_until =
            |circuit: &Circuit| circuit.probe_at.filter(|at| *at > now && circuit.stops_claims());
        let until = self.queues.values().filter_map(stopped_until).min();
        let mut queues = self.named.clone();
        queues.retain(|queue| {
            self.queues.get(&Some(queue.clone())).and_then(stopped_until).is_none()
        });
        ClaimLimits { queues: (until.is_none() || !queues.is_empty()).then_some(queues), until }
    }

    /// Whether the next claim may get a probe. Further jobs would only be released.
    pub(super) fn is_probe_due(&self, now: Instant) -> bool {
        self.queues.values().any(|circuit| circuit.stops_claims() && circuit.pause(now).is_none())
    }

    /// Decides whether to post a job now.
    pub(super) fn admit(&mut self, work: &GrantedWork, now: Instant) -> Result<Admitted, HeldBack> {
        let queue = self.queue_of(work);
        let share = share_of(work).and_then(|share| self.shares.get_mut(&share));
        let has_failed = share.is_some();
        let queue = self.queues.get_mut(&queue).filter(|it| has_failed || it.stops_claims());
        let open: Vec<_> =
            share.into_iter().chain(queue).filter(|it| it.probe_at.is_some()).collect();
        if let Some((pause, circuit)) = open.iter().find_map(|it| Some((it.pause(now)?, it))) {
            let why = format!("the circuit breaker is open after {}", circuit.cause);
            return Err(HeldBack { why, pause_share: has_failed.then_some(pause) });
        }
        let is_probe = !open.is_empty();
        for circuit in open {
            (circuit.probe_at, circuit.is_probing) = (Some(now + PROBE_INTERVAL), true);
        }
        Ok(Admitted { at: now, is_probe })
    }

    /// Notes a response that is about the job, and so shows that the receiver works.
    pub(super) fn on_response(&mut self, work: &GrantedWork, request: Admitted) {
        let is_over = |circuit: &Circuit| circuit.since <= request.at;
        self.responded_at = self.responded_at.max(Some(request.at));
        let queue = self.queue_of(work);
        if self.queues.get(&queue).is_some_and(is_over) {
            self.queues.remove(&queue);
        }
        if let Some(share) = share_of(work).filter(|it| self.shares.get(it).is_some_and(is_over)) {
            self.shares.remove(&share);
        }
    }

    /// Notes a failure of the receiver.
    pub(super) fn on_failure(
        &mut self,
        work: &GrantedWork,
        request: Admitted,
        error: &str,
        now: Instant,
    ) -> FailureDelays {
        let job = || Source::Job(work.work_id.clone());
        let count = |circuit: &mut Circuit, source| {
            error.lines().next().unwrap_or_default().clone_into(&mut circuit.cause);
            circuit.count(source, work.attempt > 1, request, now);
        };
        let queue = self.queue_of(work);
        let queue = self.queues.entry(queue).or_insert_with(|| Circuit::new(request.at));
        let (mut pause_share, mut has_others) = (None, false);
        if let Some(share) = share_of(work) {
            if self.shares.len() >= SHARES_MAX && !self.shares.contains_key(&share) {
                self.shares.pop_first();
            }
            let circuit =
                self.shares.entry(share.clone()).or_insert_with(|| Circuit::new(request.at));
            // A share that is known to fail says nothing about the others.
            if circuit.probe_at.is_none() {
                count(queue, Source::Share(share));
            }
            queue.is_probing &= !request.is_probe;
            count(circuit, job());
            circuit.probe_at = circuit.probe_at.or(queue.probe_at);
            (pause_share, has_others) = (circuit.pause(now), circuit.sources.len() > 1);
        } else {
            count(queue, job());
        }
        // The job's last attempt must not follow within the same outage. Other workers may have seen its earlier ones.
        let is_healthy = queue.failures <= 1
            && !has_others
            && self.responded_at.is_some_and(|at| now < at + HEALTHY_FOR);
        let may_be_outage =
            pause_share.is_some() || queue.probe_at.is_some() || work.attempt > 1 && !is_healthy;
        let waits = request.is_probe
            || may_be_outage && work.max_attempts.saturating_sub(work.attempt) == 1;
        FailureDelays { min_backoff: waits.then_some(PROBE_DELAY), retry_in: None, pause_share }
    }

    fn queue_of(&self, work: &GrantedWork) -> Option<QueueName> {
        (!self.named.is_empty()).then(|| work.queue.clone())
    }
}

impl Circuit {
    fn new(since: Instant) -> Self {
        Self {
            since,
            failures: 0,
            sources: BTreeSet::new(),
            probe_at: None,
            is_probing: false,
            cause: String::new(),
        }
    }

    fn count(&mut self, source: Source, is_retry: bool, request: Admitted, now: Instant) {
        if self.sources.len() < OUTAGE_SHARES {
            self.sources.insert(source);
        }
        if self.probe_at.is_none() {
            self.failures += 1;
            let is_urgent =
                is_retry && self.failures >= FAILURES_WITH_RETRY && self.sources.len() > 1;
            self.probe_at =
                (is_urgent || self.sources.len() >= SOURCES_MAX).then(|| now + FIRST_PAUSE);
        } else if request.is_probe {
            (self.probe_at, self.is_probing) = (Some(now + PROBE_INTERVAL), false);
        }
    }

    /// How long jobs must stay away.
    fn pause(&self, now: Instant) -> Option<Duration> {
        let left = self.probe_at.filter(|at| *at > now)? - now;
        Some(if self.is_probing { left.min(PROBE_WAIT) } else { left })
    }

    fn stops_claims(&self) -> bool {
        let mut jobs = self.sources.iter().filter(|it| matches!(it, Source::Job(_)));
        self.probe_at.is_some() && (self.sources.len() >= OUTAGE_SHARES || jobs.nth(1).is_some())
    }
}

fn share_of(work: &GrantedWork) -> Option<Share> {
    work.share.clone().map(|share| (work.queue.clone(), share))
}

#[cfg(test)]
mod tests;
