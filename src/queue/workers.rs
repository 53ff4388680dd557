//! The workers that the state remembers: their labels, when they were last seen, and whether they are being drained.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
};

use serde::{Deserialize, Serialize};

use super::{
    Answer, BeatStatus, Beaten, Claim, ClockMs, Heartbeat, Once, Rejection, SEEN_GRAIN_MS, State,
    WallMs, WorkerId, WorkerView, session::Session, state::Kept, weight::Weighed,
};

/// The stored data of a worker. Other crates see it as [`super::WorkerView`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerRecord {
    pub(super) id: WorkerId,
    /// The labels from the worker's last successful claim.
    pub(super) labels: BTreeMap<String, String>,
    /// The worker's newest session. It changes when a session gets jobs, ends an earlier session or is declared down. Claims
    /// without a session don't change it, and it never goes back to an earlier session.
    pub(super) session: Option<Session>,
    /// Whether the worker is being drained, and so gets no new jobs.
    pub(super) is_draining: bool,
    /// The time of the last grant, heartbeat or drain, with a precision of [`super::SEEN_GRAIN_MS`]. Also renewed when the
    /// worker is declared down, and when the state keeps a worker only because it holds jobs.
    pub(super) seen: ClockMs,
    /// The wall clock at the last grant, heartbeat or drain.
    pub(super) seen_at: WallMs,
}

/// When each worker was last seen. The state forgets workers in this order. Derived; rebuilt at load.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Sightings(BTreeSet<(ClockMs, WorkerId)>);

impl Sightings {
    pub(super) fn enter(&mut self, worker: &WorkerRecord) {
        self.0.insert((worker.seen, worker.id.clone()));
    }

    fn leave(&mut self, worker: &WorkerRecord) {
        self.0.remove(&(worker.seen, worker.id.clone()));
    }

    fn move_from(&mut self, seen: ClockMs, worker: &WorkerRecord) {
        self.0.remove(&(seen, worker.id.clone()));
        self.enter(worker);
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    fn first(&self) -> Option<&(ClockMs, WorkerId)> {
        self.0.first()
    }
}

impl State {
    /// A worker. `None` if it is unknown, or no longer known.
    pub fn worker(&self, id: &WorkerId) -> Option<WorkerView> {
        self.workers.get(id).map(|record| self.worker_view(record))
    }

    /// The workers that come after `after`, in the order of their names; at most `limit`.
    pub fn workers(&self, after: Option<&WorkerId>, limit: usize) -> Vec<WorkerView> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let records = self.workers.range::<_, WorkerId>((from, Bound::Unbounded));
        records.take(limit).map(|(_, record)| self.worker_view(record)).collect()
    }

    /// Whether a worker is being drained. Such a worker gets no new jobs.
    pub fn is_draining(&self, worker: &WorkerId) -> bool {
        self.workers.get(worker).is_some_and(|record| record.is_draining)
    }

    pub(super) fn drain_worker(
        &mut self,
        worker: &WorkerId,
        is_draining: bool,
    ) -> Result<Answer, Rejection> {
        let was_draining = self.is_draining(worker);
        if is_draining {
            self.ensure_worker(worker)?;
        }
        self.see_worker(worker, |record| record.is_draining = is_draining);
        if was_draining != is_draining {
            self.rev.0 += 1;
        }
        Ok(Answer::DrainSet(Once::First))
    }

    /// Records a successful claim. Adds the worker if there is room for it.
    pub(super) fn note_claim(&mut self, claim: &Claim) {
        let session = claim.session.map(Session::begun);
        let is_known = |record: &WorkerRecord| {
            self.clock < record.seen.after(SEEN_GRAIN_MS)
                && (session.is_none() || record.session == session)
                && record.labels == claim.labels
        };
        if self.workers.get(&claim.worker).is_some_and(is_known)
            || self.ensure_worker(&claim.worker).is_err()
        {
            return;
        }
        self.see_worker(&claim.worker, |record| {
            record.session = session.or(record.session);
            if record.labels != claim.labels {
                record.labels.clone_from(&claim.labels);
            }
        });
    }

    /// Records a heartbeat. If the heartbeat doesn't name its worker, it counts for the holder of the first lease that it
    /// extended. Returns whether the worker is being drained.
    pub(super) fn note_heartbeat(&mut self, heartbeat: &Heartbeat, items: &[Beaten]) -> bool {
        let named = heartbeat.worker.clone();
        let Some(worker) = named.or_else(|| self.holder_of_first_extended(items)) else {
            return false;
        };
        let Some(record) = self.workers.get(&worker) else { return false };
        let is_draining = record.is_draining;
        if self.clock >= record.seen.after(SEEN_GRAIN_MS) {
            self.see_worker(&worker, |_| ());
        }
        is_draining
    }

    fn holder_of_first_extended(&self, items: &[Beaten]) -> Option<WorkerId> {
        let was_extended = |item: &&Beaten| matches!(item.status, BeatStatus::Extended { .. });
        match self.find(&items.iter().find(was_extended)?.job)? {
            Kept::Job(job) => job.holder().cloned(),
            Kept::Tombstone(..) => None,
        }
    }

    /// When the state forgets the next worker.
    pub(super) fn next_forgotten_worker(&self) -> Option<ClockMs> {
        let (seen, _) = self.indexes.sightings.first()?;
        // At least 1 ms. With 0, a worker that holds jobs would be renewed forever at the same time.
        Some(seen.after(self.limits.worker_ms.max(1)))
    }

    /// Forgets the first worker that is due, or keeps it for another period if it holds jobs. Returns `false` if no worker is
    /// due.
    pub(super) fn forget_worker(&mut self) -> bool {
        if self.next_forgotten_worker().is_none_or(|due| due > self.clock) {
            return false;
        }
        let Some((_, worker)) = self.indexes.sightings.first().cloned() else { return false };
        if self.held_by(&worker) > 0 {
            let clock = self.clock;
            self.edit_worker(&worker, |record| record.seen = clock);
        } else if let Some(forgotten) = self.workers.remove(&worker) {
            self.indexes.sightings.leave(&forgotten);
            self.indexes.size -= forgotten.weigh();
            self.indexes.sessions.follow(&worker, None);
        }
        true
    }

    /// Stores the record of a worker. Returns the previous record, if any.
    pub(super) fn store_worker(&mut self, record: WorkerRecord) -> Option<WorkerRecord> {
        self.indexes.sightings.enter(&record);
        self.indexes.size += record.weigh();
        self.indexes.sessions.follow(&record.id, record.session);
        self.workers.insert(record.id.clone(), record)
    }

    /// Adds a worker if it is unknown. Refuses if the list of workers is full.
    pub(super) fn ensure_worker(&mut self, worker: &WorkerId) -> Result<(), Rejection> {
        if self.workers.contains_key(worker) {
            return Ok(());
        }
        if !self.has_room_for_workers() {
            return Err(self.too_many_workers());
        }
        self.store_worker(WorkerRecord::new(worker.clone(), self.clock, self.wall));
        Ok(())
    }

    /// Records that a worker was seen now, and edits its record.
    pub(super) fn see_worker(&mut self, worker: &WorkerId, edit: impl FnOnce(&mut WorkerRecord)) {
        let (clock, wall) = (self.clock, self.wall);
        self.edit_worker(worker, |record| {
            (record.seen, record.seen_at) = (clock, wall);
            edit(record);
        });
    }

    pub(super) fn edit_worker(&mut self, worker: &WorkerId, edit: impl FnOnce(&mut WorkerRecord)) {
        let Some(record) = self.workers.get_mut(worker) else { return };
        let (seen, session) = (record.seen, record.session);
        self.indexes.size -= record.weigh();
        edit(record);
        self.indexes.size += record.weigh();
        if record.session != session {
            self.indexes.sessions.follow(worker, record.session);
        }
        if record.seen != seen {
            self.indexes.sightings.move_from(seen, record);
        }
    }

    fn has_room_for_workers(&self) -> bool {
        (self.workers.len() as u64) < self.limits.workers_max
    }

    fn too_many_workers(&self) -> Rejection {
        let room_at = self.next_forgotten_worker().unwrap_or(self.clock);
        Rejection::Full {
            reason: "no further worker can be listed".into(),
            retry_after_ms: room_at.0.saturating_sub(self.clock.0).max(1),
        }
    }

    fn worker_view(&self, record: &WorkerRecord) -> WorkerView {
        WorkerView {
            id: record.id.clone(),
            labels: record.labels.clone(),
            session: record.session.map(|session| session.number),
            is_down: record.session.is_some_and(|session| session.is_down),
            is_draining: record.is_draining,
            held: self.held_by(&record.id),
            seen_at: record.seen_at,
        }
    }
}

impl WorkerRecord {
    /// A new worker that was just seen.
    fn new(id: WorkerId, seen: ClockMs, seen_at: WallMs) -> Self {
        Self { id, labels: BTreeMap::new(), session: None, is_draining: false, seen, seen_at }
    }
}

#[cfg(test)]
mod tests;
