//! Estimates the round trip to each worker, so that a distant worker gets more time to show that it lives.
//!
//! A sample is the time from a grant to a call with its token, or from the response to a waiting heartbeat to the next
//! such heartbeat. Both work through proxies. Both include the worker's own pauses, so the shortest sample counts.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    time::Duration,
};

use state::WorkerId;
use tokio::time::Instant;

/// A worker with a round trip of up to this needs no extra time.
pub(super) const NEARBY: Duration = Duration::from_millis(150);
/// A longer sample is a pause or an old lease, and says nothing about the worker's distance.
const ROUND_TRIP_MAX: Duration = Duration::from_millis(1_500);
/// The round trip to assume for a worker without a sample.
const ROUND_TRIP_ASSUMED: Duration = Duration::from_millis(750);
/// Samples count in the window in which they were taken, and in the next window.
const WINDOW: Duration = Duration::from_mins(2);
/// The most workers with an estimate. All others count as nearby.
const WORKERS_MAX: usize = 100_000;

/// The round trips to the workers that have recently called this node.
#[derive(Debug, Default)]
pub(super) struct RoundTrips {
    workers: BTreeMap<WorkerId, WorkerTiming>,
    window_began: Option<Instant>,
}

#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
struct WorkerTiming {
    /// The shortest sample of the current window, and of the previous window.
    shortest: [Option<Duration>; 2],
    /// Whether the worker has called in the current window.
    is_active: bool,
    /// Whether a response has given a sample. A late call after a grant may only be a slow start, or clock skew.
    is_confirmed: bool,
    /// When its waiting heartbeat began, unless that has got its response.
    heartbeat_at: Option<Instant>,
    /// Whether a waiting heartbeat was ended early to get a sample.
    is_probed: bool,
    /// When its waiting heartbeat got a response, unless it has sent another since.
    responded_at: Option<Instant>,
    /// Whether a later check is already scheduled for this response.
    is_check_scheduled: bool,
}

impl WorkerTiming {
    fn add(&mut self, sample: Duration) {
        if sample <= ROUND_TRIP_MAX {
            self.shortest[0] =
                Some(self.shortest[0].map_or(sample, |shortest| shortest.min(sample)));
        }
    }

    fn round_trip(&self) -> Option<Duration> {
        self.shortest.into_iter().flatten().min()
    }
}

impl RoundTrips {
    /// Notes a call with a token that was granted this long ago.
    pub(super) fn record_lease_age(&mut self, worker: &WorkerId, age: Duration) {
        if let Some(timing) = self.timing_of(worker) {
            timing.add(age);
        }
    }

    /// Notes the start of a waiting heartbeat.
    pub(super) fn record_heartbeat(&mut self, worker: &WorkerId) {
        if let Some(timing) = self.timing_of(worker) {
            timing.heartbeat_at = Some(Instant::now());
            if let Some(at) = timing.responded_at.take() {
                timing.add(at.elapsed());
                timing.is_confirmed = true;
            }
        }
    }

    /// Notes the response to a waiting heartbeat.
    pub(super) fn record_response(&mut self, worker: &WorkerId) {
        if let Some(timing) = self.timing_of(worker) {
            timing.heartbeat_at = None;
            (timing.responded_at, timing.is_check_scheduled) = (Some(Instant::now()), false);
        }
    }

    /// Whether the current window has already shown that the worker is nearby.
    pub(super) fn is_nearby(&self, worker: &WorkerId) -> bool {
        self.workers
            .get(worker)
            .and_then(|worker_timing| worker_timing.shortest[0])
            .is_some_and(|round_trip| round_trip <= NEARBY)
    }

    /// The workers that may be distant, and whose waiting heartbeat can be ended to get a better sample.
    pub(super) fn unprobed(&self) -> BTreeSet<WorkerId> {
        let is_due = |worker_timing: &WorkerTiming| {
            !worker_timing.is_probed
                && worker_timing.round_trip().is_none_or(|round_trip| round_trip > NEARBY)
                // Clients back off after an immediate response.
                && worker_timing.heartbeat_at.is_some_and(|at| at.elapsed() > NEARBY)
        };
        self.workers
            .iter()
            .filter(|(_, worker_timing)| is_due(worker_timing))
            .map(|(id, _)| id.clone())
            .collect()
    }

    /// Notes that a waiting heartbeat is ended to get a sample.
    pub(super) fn record_probe(&mut self, worker: &WorkerId) {
        if let Some(timing) = self.workers.get_mut(worker) {
            timing.is_probed = true;
        }
    }

    /// The round trip to a worker; zero until a response has confirmed it.
    pub(super) fn to(&self, worker: &WorkerId) -> Duration {
        let confirmed = self.workers.get(worker).filter(|worker_timing| worker_timing.is_confirmed);
        confirmed.and_then(WorkerTiming::round_trip).unwrap_or_default()
    }

    /// When the worker's next waiting heartbeat must arrive; `None` if it has arrived.
    pub(super) fn next_call_by(&self, worker: &WorkerId) -> Option<Instant> {
        let timing = self.workers.get(worker)?;
        Some(timing.responded_at? + timing.round_trip().unwrap_or(ROUND_TRIP_ASSUMED) * 2)
    }

    /// Notes that a later check is scheduled. Returns `false` if there already is one for the last response.
    pub(super) fn schedule_check(&mut self, worker: &WorkerId) -> bool {
        self.workers
            .get_mut(worker)
            .is_some_and(|worker_timing| !mem::replace(&mut worker_timing.is_check_scheduled, true))
    }

    fn timing_of(&mut self, worker: &WorkerId) -> Option<&mut WorkerTiming> {
        if self.window_began.is_none_or(|at| at.elapsed() > WINDOW) {
            self.window_began = Some(Instant::now());
            self.workers.retain(|_, timing| {
                timing.shortest = [None, timing.shortest[0]];
                mem::take(&mut timing.is_active)
            });
        }
        if self.workers.len() >= WORKERS_MAX && !self.workers.contains_key(worker) {
            return None;
        }
        let timing = self.workers.entry(worker.clone()).or_default();
        timing.is_active = true;
        Some(timing)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_probe_measures_a_worker_with_a_late_first_call_or_an_old_lease() {
        let worker = WorkerId::parse("w").unwrap();
        for times in [[700, 100], [60_000, 100], [700, 600], [60_000, 600]] {
            let [age, round_trip] = times.map(Duration::from_millis);
            let mut trips = RoundTrips::default();
            trips.record_heartbeat(&worker);
            trips.record_lease_age(&worker, age);
            assert_eq!(trips.to(&worker), Duration::ZERO, "a kill is noticed as usual");
            advance(NEARBY * 2).await;
            assert!(trips.unprobed().contains(&worker));
            trips.record_probe(&worker);
            trips.record_response(&worker);
            advance(round_trip).await;
            assert!(trips.next_call_by(&worker) > Some(Instant::now()), "it has time to call");
            trips.record_heartbeat(&worker);
            assert_eq!(trips.to(&worker), round_trip);
            advance(NEARBY * 2).await;
            assert!(trips.unprobed().is_empty());
        }
    }
}
