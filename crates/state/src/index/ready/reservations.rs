//! Workers that are reserved for a job that waits for capacity.

use std::collections::{BTreeMap, BTreeSet};

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use crate::{ClockMs, JobNumber, QueueName, WorkerId};

/// How long a worker stays reserved if it is free but doesn't claim the job, ms.
const FREE_MAX_MS: u64 = 5_000;

/// The first job of a queue that waits for capacity, with the worker that is reserved for it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reservation {
    job: JobNumber,
    /// When the queue began to have such a job.
    since: ClockMs,
    /// The reserved worker. It gets no other job until this one has started.
    worker: Option<WorkerId>,
    free_since: Option<ClockMs>,
}

/// The reservations of all queues. They can't be derived from the jobs, so snapshots store them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Reservations {
    by_queue: OrdMap<QueueName, Reservation>,
    /// The reserved workers. Derived from `by_queue`.
    by_worker: BTreeMap<WorkerId, QueueName>,
    /// The workers whose reservation ended, until they are notified. Empty between entries.
    released: BTreeSet<WorkerId>,
}

impl Reservation {
    /// When the reservation ends if the worker doesn't claim the job.
    fn ends_at(&self) -> Option<ClockMs> {
        self.free_since.map(|since| since.after(FREE_MAX_MS))
    }
}

impl Reservations {
    /// Whether no queue has a job that waits for capacity.
    pub(crate) fn is_empty(&self) -> bool {
        self.by_queue.is_empty()
    }

    /// The job that this worker is reserved for.
    pub(crate) fn job_for(&self, worker: &WorkerId) -> Option<JobNumber> {
        let queue = self.by_worker.get(worker)?;
        self.by_queue.get(queue).map(|reservation| reservation.job)
    }

    /// The job of this queue that waits for capacity.
    pub(crate) fn job_in(&self, queue: &QueueName) -> Option<JobNumber> {
        self.by_queue.get(queue).map(|reservation| reservation.job)
    }

    /// The worker that is reserved for this job.
    pub(crate) fn worker_for(&self, queue: &QueueName, job: JobNumber) -> Option<&WorkerId> {
        let reservation = self.by_queue.get(queue).filter(|reservation| reservation.job == job)?;
        reservation.worker.as_ref()
    }

    /// Records that a worker has no free capacity for the first job of a queue, and would get another job.
    pub(crate) fn record_wait(&mut self, queue: &QueueName, job: JobNumber, now: ClockMs) {
        let first = Reservation { job, since: now, worker: None, free_since: None };
        let reservation = self.by_queue.entry(queue.clone()).or_insert(first);
        if reservation.worker.is_none() {
            reservation.job = job;
        }
    }

    /// Reserves a worker for the first job of a queue, if the job has waited this long and no worker is reserved yet. Returns
    /// whether it did.
    pub(crate) fn reserve(
        &mut self,
        queue: &QueueName,
        worker: &WorkerId,
        now: ClockMs,
        after_ms: u64,
    ) -> bool {
        let waiting = self.by_queue.get_mut(queue);
        let due = waiting.filter(|reservation| {
            reservation.worker.is_none() && reservation.since.after(after_ms) <= now
        });
        let Some(reservation) = due else { return false };
        reservation.worker = Some(worker.clone());
        self.by_worker.insert(worker.clone(), queue.clone());
        true
    }

    /// Records that a worker no longer holds jobs that use its capacity.
    pub(crate) fn record_free(&mut self, worker: &WorkerId, now: ClockMs) {
        if let Some(queue) = self.by_worker.get(worker)
            && let Some(reservation) = self.by_queue.get_mut(queue)
        {
            reservation.free_since.get_or_insert(now);
        }
    }

    /// Ends the reservation of a job that is no longer ready.
    pub(super) fn end_of(&mut self, queue: &QueueName, job: JobNumber) {
        if self.by_queue.get(queue).is_some_and(|reservation| reservation.job == job) {
            self.forget(queue);
        }
    }

    /// Removes a queue's reservation, because no job of the queue waits for capacity or the queue no longer reserves
    /// workers.
    pub(crate) fn forget(&mut self, queue: &QueueName) {
        if !self.by_queue.is_empty() {
            self.release_worker(queue);
            self.by_queue.remove(queue);
        }
    }

    /// Releases the worker that is reserved for this queue. The next worker that asks may be reserved instead.
    pub(crate) fn release_worker(&mut self, queue: &QueueName) {
        let Some(reservation) = self.by_queue.get_mut(queue) else { return };
        reservation.free_since = None;
        if let Some(worker) = reservation.worker.take() {
            self.by_worker.remove(&worker);
            self.released.insert(worker);
        }
    }

    /// The next reservation that ends because its worker is free but doesn't claim the job: the time and the queue.
    fn next_end(&self) -> Option<(ClockMs, &QueueName)> {
        let reservations = self.by_worker.values().filter_map(|queue| {
            self.by_queue.get(queue)?.ends_at().map(|ends_at| (ends_at, queue))
        });
        reservations.min()
    }

    /// When the next reservation ends because of time alone.
    pub(crate) fn ends_at(&self) -> Option<ClockMs> {
        if self.by_worker.is_empty() { None } else { self.next_end().map(|next| next.0) }
    }

    /// Ends the first reservation whose time is over. Returns `false` if there is none.
    pub(crate) fn end_next(&mut self, now: ClockMs) -> bool {
        if self.by_worker.is_empty() {
            return false;
        }
        let over = self.next_end().filter(|next| next.0 <= now).map(|next| next.1.clone());
        if let Some(queue) = &over {
            self.release_worker(queue);
        }
        over.is_some()
    }

    /// Takes the workers whose reservation ended, ordered by name. Each worker is notified once.
    pub(crate) fn take_released(&mut self) -> Option<BTreeSet<WorkerId>> {
        (!self.released.is_empty()).then(|| std::mem::take(&mut self.released))
    }

    /// The reservations, as a snapshot stores them.
    pub(crate) fn by_queue(&self) -> &OrdMap<QueueName, Reservation> {
        &self.by_queue
    }

    /// Restores a reservation from a snapshot.
    pub(crate) fn remember(&mut self, queue: QueueName, reservation: Reservation) {
        if let Some(worker) = &reservation.worker {
            self.by_worker.insert(worker.clone(), queue.clone());
        }
        self.by_queue.insert(queue, reservation);
    }

    /// The jobs that wait for capacity, and whether a worker is reserved for each.
    pub(crate) fn waiting(&self) -> impl Iterator<Item = (&QueueName, JobNumber, bool)> {
        let all = self.by_queue.iter();
        all.map(|(queue, reservation)| (queue, reservation.job, reservation.worker.is_some()))
    }
}
