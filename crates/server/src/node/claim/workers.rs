//! The workers that ask for jobs through this node, and the jobs that they ask for.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
};

use state::{RankedClaim, WallMs, WorkerId};

use crate::node::{common::Clock, peers::PollingWorker};

/// The most workers to remember while none of their claims waits here.
const WORKERS_MAX: usize = 10_000;

/// The workers whose claims wait here, or waited here recently.
#[derive(Debug)]
pub(crate) struct WaitingWorkers {
    clock: Arc<dyn Clock>,
    workers: Mutex<BTreeMap<WorkerId, WorkerActivity>>,
}

/// The facts about one worker that its claims show.
#[derive(Debug, Clone, Default)]
struct WorkerActivity {
    /// The number of the worker's claims that wait here for a job.
    waiting: usize,
    /// The time at which the worker's last claim ended, by this node's wall clock, ms.
    left_at_ms: u64,
    /// The worker's last claim.
    last_claim: Option<Arc<RankedClaim>>,
}

impl WaitingWorkers {
    pub(super) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, workers: Mutex::default() }
    }

    /// Counts a claim as waiting until the returned value is dropped.
    pub(super) fn enter(self: &Arc<Self>, claim: &Arc<RankedClaim>) -> WaitingWorkerGuard {
        let worker = &claim.with.claim.worker;
        let mut workers = self.lock();
        let seen = workers.entry(worker.clone()).or_default();
        seen.waiting += 1;
        seen.last_claim = Some(Arc::clone(claim));
        WaitingWorkerGuard { workers: Arc::clone(self), worker: worker.clone() }
    }

    /// The last time at which this worker waited here; `now` if it still waits.
    pub(crate) fn seen_at(&self, worker: &WorkerId, now: WallMs) -> WallMs {
        let seen = self.lock().get(worker).map(|seen| (seen.waiting, seen.left_at_ms));
        let (waiting, left_at_ms) = seen.unwrap_or_default();
        if waiting > 0 { now } else { WallMs(left_at_ms) }
    }

    /// Like [`WaitingWorkers::seen_at`], for all workers of this name.
    pub(crate) fn name_seen_at(&self, name: &WorkerId, now: WallMs) -> WallMs {
        let seen_at =
            |seen: &WorkerActivity| if seen.waiting > 0 { now } else { WallMs(seen.left_at_ms) };
        self.lock()
            .range(name.range_with_same_name())
            .map(|(_, seen)| seen_at(seen))
            .max()
            .unwrap_or_default()
    }

    /// All remembered workers, by name.
    pub(crate) fn pollers(&self) -> Vec<PollingWorker> {
        let now_ms = self.clock.wall_ms();
        let workers = self.lock();
        workers.iter().filter_map(|(worker, seen)| seen.polling_worker(worker, now_ms)).collect()
    }

    fn leave(&self, worker: &WorkerId) {
        let now_ms = self.clock.wall_ms();
        let mut workers = self.lock();
        if let Some(seen) = workers.get_mut(worker) {
            seen.waiting -= 1;
            seen.left_at_ms = now_ms;
        }
        if workers.len() > WORKERS_MAX {
            let is_old = |seen: &WorkerActivity| now_ms.saturating_sub(seen.left_at_ms) > 60_000;
            workers.retain(|_, seen| seen.waiting > 0 || !is_old(seen));
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<WorkerId, WorkerActivity>> {
        self.workers.lock().expect("nothing panics while the workers are locked")
    }
}

impl WorkerActivity {
    fn polling_worker(&self, worker: &WorkerId, now_ms: u64) -> Option<PollingWorker> {
        let claim = &self.last_claim.as_ref()?.with;
        let is_waiting = self.waiting > 0;
        let ended_ms_ago = now_ms.saturating_sub(self.left_at_ms);
        Some(PollingWorker {
            worker: worker.clone(),
            is_waiting,
            asked_ms_ago: if is_waiting { 0 } else { ended_ms_ago },
            queues: claim.claim.queues.clone(),
            work_types: claim.claim.work_types.clone(),
            capacity: claim.capacity.clone(),
            labels: claim.claim.labels.clone(),
            session: claim.claim.session,
        })
    }
}

/// A claim that waits for work, until it is dropped.
#[derive(Debug)]
pub(crate) struct WaitingWorkerGuard {
    workers: Arc<WaitingWorkers>,
    worker: WorkerId,
}

impl Drop for WaitingWorkerGuard {
    fn drop(&mut self) {
        self.workers.leave(&self.worker);
    }
}
