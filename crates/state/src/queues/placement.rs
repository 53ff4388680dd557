//! Which worker gets which job: private queues, and workers that are reserved for a large job.

use serde::{Deserialize, Serialize};

use crate::{
    Capacity, Claim, JobNumber, LEASE_MS_MAX, Patch, QueueName, Rejection, State, WorkType,
    WorkerId,
    index::ready::ClaimSearch,
    model::{
        conditions::FreeCapacity,
        job::{ClaimOrderKey, Job},
    },
    queues::queue::check_range,
};

/// Which workers get the jobs of a queue. By default, the first worker that asks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Placement {
    /// Whether workers must name the queue to get its jobs.
    pub is_private: bool,
    /// How long the queue's first job waits for capacity before a worker is reserved for it, ms. `None`: no worker is
    /// reserved.
    pub reserve_after_ms: Option<u64>,
}

/// A change of a [`Placement`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SetPlacement {
    /// See [`Placement::is_private`]. `None` keeps the current value.
    pub is_private: Option<bool>,
    /// See [`Placement::reserve_after_ms`].
    pub reserve_after_ms: Patch<u64>,
}

/// Whether a claim that names these queues and types asks for such jobs. A claim that names no queue asks for the jobs of all
/// queues that aren't private.
pub fn claim_selects(
    (queues, work_types): (&[QueueName], &[WorkType]),
    (queue, work_type): (&QueueName, &WorkType),
    is_private: bool,
) -> bool {
    let names_queue = if queues.is_empty() { !is_private } else { queues.contains(queue) };
    names_queue && (work_types.is_empty() || work_types.contains(work_type))
}

impl SetPlacement {
    pub(crate) fn check(&self) -> Result<(), Rejection> {
        check_range("reserve_after_ms", self.reserve_after_ms, 0..=LEASE_MS_MAX)
    }

    pub(crate) fn apply(&self, placement: &mut Placement) {
        placement.is_private = self.is_private.unwrap_or(placement.is_private);
        self.reserve_after_ms.apply(&mut placement.reserve_after_ms);
    }
}

impl State {
    /// Returns the next job for a claim.
    pub(crate) fn next_for(
        &self,
        claim: &Claim,
        capacity: &Capacity,
        search: &mut ClaimSearch,
    ) -> Option<ClaimOrderKey> {
        let free_capacity = FreeCapacity { capacity, taken: self.indexes.loads.get(&claim.worker) };
        let ready = &self.indexes.ready;
        let Some(job) = ready.reservations.job_for(&claim.worker) else {
            return ready.next(claim, &free_capacity, search);
        };
        let job = self.job_by_number(job);
        let has_room = job.needs().is_none_or(|needs| free_capacity.is_enough_for(needs));
        (has_room && self.claim_matches(claim, &job)).then(|| job.rank())
    }

    /// Whether a worker is reserved for a job, and so gets no other job.
    pub fn is_kept_free(&self, worker: &WorkerId) -> bool {
        self.indexes.ready.reservations.job_for(worker).is_some()
    }

    fn claim_matches(&self, claim: &Claim, job: &Job) -> bool {
        let (queue, work_type) = (&job.attributes.queue, &job.attributes.work_type);
        let is_private = self.indexes.ready.is_private(queue);
        claim_selects((&claim.queues, &claim.work_types), (queue, work_type), is_private)
    }

    /// Whether the claim gets no job instead of `next`, because its worker becomes reserved for an earlier job. That job needs
    /// more than the worker has free, and has waited long enough.
    pub(crate) fn reserves(
        &mut self,
        claim: &Claim,
        capacity: &Capacity,
        next: ClaimOrderKey,
    ) -> bool {
        let Some((queue, job, after_ms)) = self.job_skipped_for_capacity(claim, capacity, next)
        else {
            return false;
        };
        let reservations = &mut self.indexes.ready.reservations;
        reservations.record_wait(&queue, job, self.clock);
        reservations.reserve(&queue, &claim.worker, self.clock, after_ms)
    }

    /// Returns the job that the worker would get instead of `next` if it held no jobs, with the queue and its
    /// `reserve_after_ms`. `None` if the queue never reserves workers.
    fn job_skipped_for_capacity(
        &self,
        claim: &Claim,
        capacity: &Capacity,
        next: ClaimOrderKey,
    ) -> Option<(QueueName, JobNumber, u64)> {
        let ready = &self.indexes.ready;
        let may_reserve = !self.indexes.limited_queues.reserving.is_empty()
            && self.indexes.loads.get(&claim.worker).is_some()
            && ready.reservations.job_for(&claim.worker).is_none();
        if !may_reserve {
            return None;
        }
        let first = ready.next(
            claim,
            &FreeCapacity { capacity, taken: None },
            &mut ClaimSearch::default(),
        )?;
        let job = self.job_by_number(first.number());
        let queue = self.queues.get(&job.attributes.queue).filter(|_| first != next)?;
        Some((queue.name.clone(), job.number, queue.placement.reserve_after_ms?))
    }
}

#[cfg(test)]
mod tests;
