//! Notifies waiting workers of the leases that they lose, based on the entries that this replica applies.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    ops::Range,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicUsize, Ordering},
    },
};

use state::{
    Action, AttemptEnd, Command, Entry, HeartbeatItemStatus, HeartbeatResult, Operation, Token,
    Transition, WorkerId,
};
use tokio::sync::Notify;

use crate::node::common::NotAppliedReason;

/// The error of an attempt whose worker's connection has ended. The text is always the same, so that errors are grouped
/// by it.
pub(crate) const WORKER_GONE: &str =
    "the connection of its worker ended: the worker's process, container or machine is gone";
/// The most lost jobs that one call reports. The worker's next heartbeat reports the others.
const LOST_MAX: usize = 1_000;
/// How long a client should wait when all slots are taken, ms.
const RETRY_AFTER_MS: u64 = 1_000;

/// The calls that wait, by worker.
#[derive(Debug, Default)]
pub(crate) struct LeaseLossNotifier {
    calls: Mutex<WaitingCalls>,
    /// The number of waiting calls. Readable without the lock, because every applied entry checks it.
    count: AtomicUsize,
}

#[derive(Debug, Default)]
struct WaitingCalls {
    next: u64,
    waiting: BTreeMap<(WorkerId, u64), WaitingCall>,
}

#[derive(Debug, Default)]
struct WaitingCall {
    lost: Vec<HeartbeatResult>,
    /// Wakes the call when it should return.
    is_due: Arc<Notify>,
}

/// The facts in an entry's commands that the transitions of its jobs don't show.
#[derive(Debug)]
pub(crate) struct RevocationsAndDrains {
    /// The leases that were ended for their worker, not by it.
    handed_on: BTreeSet<Token>,
    /// The workers that were told to drain.
    drained: Vec<WorkerId>,
}

impl LeaseLossNotifier {
    /// Reads an entry before it is applied; `None` while no call waits. Then the transitions aren't needed
    /// either.
    pub(crate) fn expect(&self, entry: &Entry) -> Option<RevocationsAndDrains> {
        if self.count.load(Ordering::Relaxed) == 0 {
            return None;
        }
        let mut orders = RevocationsAndDrains { handed_on: BTreeSet::new(), drained: Vec::new() };
        for command in &entry.commands {
            match command {
                Command::Fail(fail) if fail.error.as_deref() == Some(WORKER_GONE) => {
                    orders.handed_on.insert(fail.lease.token);
                }
                Command::Operate(Operation {
                    action: Action::DrainWorker { worker, is_draining: true },
                    ..
                }) => orders.drained.push(worker.clone()),
                _ => {}
            }
        }
        Some(orders)
    }

    /// Notifies the waiting calls of an entry that was applied just now.
    pub(crate) fn report(&self, orders: &RevocationsAndDrains, transitions: &[Transition]) {
        let mut calls = self.lock();
        for transition in transitions {
            let Some(attempt) = &transition.attempt else { continue };
            let status = match attempt.end {
                Some(AttemptEnd::Cancelled) => HeartbeatItemStatus::CancelRequested,
                Some(AttemptEnd::Expired | AttemptEnd::WorkerDown) => HeartbeatItemStatus::Lost,
                Some(AttemptEnd::Failed) if orders.handed_on.contains(&attempt.token) => {
                    HeartbeatItemStatus::Lost
                }
                _ => continue,
            };
            let lost =
                HeartbeatResult { job: transition.job.clone(), token: attempt.token, status };
            for waiting in calls.get(&attempt.worker) {
                if waiting.lost.len() < LOST_MAX {
                    waiting.lost.push(lost.clone());
                }
                waiting.is_due.notify_one();
            }
        }
        for name in &orders.drained {
            let Range { start, end } = name.range_with_same_name();
            let of_name = calls.waiting.range((start, 0)..(end, 0));
            of_name.for_each(|(_, waiting)| waiting.is_due.notify_one());
        }
    }

    /// Ends every waiting call, because this replica took over a snapshot and doesn't know what led to it.
    pub(crate) fn respond_to_all(&self) {
        self.lock().waiting.values().for_each(|waiting| waiting.is_due.notify_one());
    }

    /// Ends the waiting calls of this worker.
    pub(crate) fn respond(&self, worker: &WorkerId) {
        self.lock().get(worker).for_each(|waiting| waiting.is_due.notify_one());
    }

    /// Whether a call of this worker hasn't got its response yet.
    pub(crate) fn has_call_of(&self, worker: &WorkerId) -> bool {
        self.lock().get(worker).next().is_some()
    }

    /// The number of workers that wait.
    pub(crate) fn count_workers(&self) -> usize {
        let calls = self.lock();
        let mut workers: Vec<_> = calls.waiting.keys().map(|(worker, _)| worker).collect();
        workers.dedup();
        workers.len()
    }

    /// Takes one of `slots` slots for a call of this worker.
    pub(crate) fn enter(
        self: &Arc<Self>,
        worker: &WorkerId,
        slots: usize,
    ) -> Result<LeaseLossWatch, NotAppliedReason> {
        let mut calls = self.lock();
        if calls.waiting.len() >= slots {
            return Err(NotAppliedReason::TooManyWaiters { retry_after_ms: RETRY_AFTER_MS });
        }
        calls.next += 1;
        let key = (worker.clone(), calls.next);
        let waiting = WaitingCall::default();
        let is_due = Arc::clone(&waiting.is_due);
        calls.waiting.insert(key.clone(), waiting);
        self.count.store(calls.waiting.len(), Ordering::Relaxed);
        Ok(LeaseLossWatch { losses: Arc::clone(self), key, is_due })
    }

    fn lock(&self) -> MutexGuard<'_, WaitingCalls> {
        self.calls.lock().expect("nothing panics while the calls are locked")
    }
}

impl WaitingCalls {
    fn get(&mut self, worker: &WorkerId) -> impl Iterator<Item = &mut WaitingCall> {
        let of_worker = (worker.clone(), 0)..=(worker.clone(), u64::MAX);
        self.waiting.range_mut(of_worker).map(|(_, waiting)| waiting)
    }
}

/// One waiting call. Dropping it frees its slot.
#[derive(Debug)]
pub(crate) struct LeaseLossWatch {
    losses: Arc<LeaseLossNotifier>,
    key: (WorkerId, u64),
    is_due: Arc<Notify>,
}

impl LeaseLossWatch {
    pub(crate) fn worker(&self) -> &WorkerId {
        &self.key.0
    }

    /// Waits until there is something to report.
    pub(crate) async fn is_due(&self) {
        self.is_due.notified().await;
    }

    /// The jobs that the worker has lost since this was last called.
    pub(crate) fn take_lost(&self) -> Vec<HeartbeatResult> {
        let mut calls = self.losses.lock();
        calls.waiting.get_mut(&self.key).map(|call| mem::take(&mut call.lost)).unwrap_or_default()
    }
}

impl Drop for LeaseLossWatch {
    fn drop(&mut self) {
        let mut calls = self.losses.lock();
        calls.waiting.remove(&self.key);
        self.losses.count.store(calls.waiting.len(), Ordering::Relaxed);
    }
}
