//! Workers that are kept free for a job that waits for capacity, as version 3 of the log has it.

use state::{Capacity, Claim, Need, QueueName, WorkerId};

use super::{Model, Rule, leased};

pub(crate) struct Reservation {
    queue: QueueName,
    /// The number of the queue's first job that a worker had no free capacity for.
    job: u64,
    since: u64,
    worker: Option<WorkerId>,
    free_since: Option<u64>,
}

impl Model {
    /// The job that a worker is kept free for.
    pub(super) fn kept_free_for(&self, worker: &WorkerId) -> Option<usize> {
        let its = self
            .reservations
            .iter()
            .find(|reservation| reservation.worker.as_ref() == Some(worker))?;
        self.jobs.iter().position(|job| job.number == its.job)
    }

    pub(super) fn worker_kept_free_for(&self, at: usize) -> Option<&WorkerId> {
        self.reservations
            .iter()
            .find(|reservation| reservation.job == self.jobs[at].number)?
            .worker
            .as_ref()
    }

    /// Whether the worker gets nothing instead of this job, so that it will have capacity for a larger one.
    pub(super) fn is_kept_free_now(
        &mut self,
        claim: &Claim,
        capacity: &Capacity,
        next: usize,
    ) -> bool {
        if self.kept_free_for(&claim.worker).is_some() || self.ignores(Rule::ReserveAfter) {
            return false;
        }
        let first = self.first_for(claim, &|needs| self.has_room(None, capacity, needs)).unwrap();
        let (queue, job) = (self.jobs[first].new.queue.clone(), self.jobs[first].number);
        let after = self.record(&queue).and_then(|queue| queue.placement.reserve_after_ms);
        let Some(after) = after.filter(|_| first != next) else { return false };
        let clock = self.clock;
        if !self.reservations.iter().any(|reservation| reservation.queue == queue) {
            let (worker, free_since) = (None, None);
            self.reservations.push(Reservation {
                queue: queue.clone(),
                job,
                since: clock,
                worker,
                free_since,
            });
        }
        let waits =
            self.reservations.iter_mut().find(|reservation| reservation.queue == queue).unwrap();
        if waits.worker.is_some() {
            return false;
        }
        waits.job = job;
        let is_due = waits.since + after <= clock;
        if is_due {
            waits.worker = Some(claim.worker.clone());
            self.encounter("worker kept free");
        }
        is_due
    }

    /// None stands whose job cannot be had.
    pub(super) fn review_reservations(&mut self) {
        for mut reservation in std::mem::take(&mut self.reservations) {
            let at = self.jobs.iter().position(|job| job.number == reservation.job);
            let record = self.record(&reservation.queue);
            let is_wanted = record.is_some_and(|queue| queue.placement.reserve_after_ms.is_some());
            let stands = is_wanted && at.is_some_and(|at| self.is_ready(at));
            let is_closed = stands && at.is_some_and(|at| !self.has_open_share(at));
            if stands && reservation.worker.is_some() {
                let has_others = !is_closed && !self.held_back_in(&reservation.queue).is_empty();
                self.encounter_if(is_closed, "reserved worker released by a closed share");
                self.encounter_if(has_others, "worker stays reserved beside a closed share");
            }
            if !stands || is_closed || !self.is_open(&reservation.queue) {
                self.let_go.extend(reservation.worker.take());
                reservation.free_since = None;
            }
            if stands {
                self.reservations.push(reservation);
            }
        }
    }

    /// Nobody is kept free any more for a job that leaves its position.
    pub(super) fn forget_reservation_for(&mut self, at: usize) {
        let number = self.jobs[at].number;
        for reservation in std::mem::take(&mut self.reservations) {
            if reservation.job == number {
                self.let_go.extend(reservation.worker);
            } else {
                self.reservations.push(reservation);
            }
        }
    }

    /// A worker has ended a job that needed something.
    pub(super) fn record_free(&mut self, worker: &WorkerId) {
        let takes = |job: &super::Job| {
            let mut needs = job.needs().into_values();
            leased(job.phase)
                && job.attempts.last().unwrap().claim.worker == *worker
                && needs.any(|need| matches!(need, Need::Amount(1..)))
        };
        let clock = self.clock;
        if !self.jobs.iter().any(takes)
            && let Some(its) = self
                .reservations
                .iter_mut()
                .find(|reservation| reservation.worker.as_ref() == Some(worker))
        {
            its.free_since.get_or_insert(clock);
        }
    }

    /// When a worker that takes nothing may have other jobs again, and the queue.
    pub(super) fn next_reservation_over(&self) -> Option<(u64, QueueName)> {
        let free = self
            .reservations
            .iter()
            .filter_map(|reservation| Some((reservation.free_since? + 5_000, &reservation.queue)));
        free.min().map(|(at, queue)| (at, queue.clone()))
    }

    pub(super) fn one_reservation_over(&mut self) -> bool {
        let over = self.next_reservation_over().filter(|over| over.0 <= self.clock);
        let Some((_, queue)) = over else { return false };
        let its =
            self.reservations.iter_mut().find(|reservation| reservation.queue == queue).unwrap();
        its.free_since = None;
        self.let_go.extend(its.worker.take());
        self.encounter("worker kept free in vain");
        true
    }
}
