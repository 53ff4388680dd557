//! The workers that the state remembers: their labels, when they were last seen, and whether they are being drained.

use std::{
    collections::{BTreeMap, BTreeSet},
    num::NonZeroU32,
    ops::Bound,
};

use serde::{Deserialize, Serialize};

use crate::{
    Announcement, CallEffect, Claim, ClockMs, CommandReply, Heartbeat, HeartbeatItemStatus,
    HeartbeatResult, Rejection, SEEN_GRAIN_MS, State, WallMs, WorkerId, WorkerView,
    read::weight::EstimateFootprint, state::FoundJobOrTombstone, workers::session::Session,
};

/// The stored data of a worker. Other crates see it as [`crate::WorkerView`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerRecord {
    pub(crate) id: WorkerId,
    /// The labels from the worker's last successful claim.
    pub(crate) labels: BTreeMap<String, String>,
    /// The worker's newest session. It changes when a session gets jobs, ends an earlier session or is declared down. Claims
    /// without a session don't change it, and it never goes back to an earlier session.
    pub(crate) session: Option<Session>,
    /// Whether the worker is being drained, and so gets no new jobs.
    pub(crate) is_draining: bool,
    /// The time of the last grant, heartbeat or drain, with a precision of [`crate::SEEN_GRAIN_MS`]. Also renewed when the
    /// worker is declared down, and when the state keeps a worker only because it holds jobs.
    pub(crate) seen_clock: ClockMs,
    /// The wall clock at the last grant, heartbeat or drain.
    pub(crate) seen_at: WallMs,
    /// The last announced concurrency. A snapshot stores this field and the next beside the rest.
    #[serde(skip)]
    pub(crate) concurrency: Option<NonZeroU32>,
    /// Whether the worker has announced its stop, and has got no job since.
    #[serde(skip)]
    pub(crate) is_stopped: bool,
}

/// When each worker was last seen. The state forgets workers in this order. Derived; rebuilt at load.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct LastSeenIndex(BTreeSet<(ClockMs, WorkerId)>);

impl LastSeenIndex {
    pub(crate) fn enter(&mut self, worker: &WorkerRecord) {
        self.0.insert((worker.seen_clock, worker.id.clone()));
    }

    fn leave(&mut self, worker: &WorkerRecord) {
        self.0.remove(&(worker.seen_clock, worker.id.clone()));
    }

    fn move_from(&mut self, seen: ClockMs, worker: &WorkerRecord) {
        self.0.remove(&(seen, worker.id.clone()));
        self.enter(worker);
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    fn first(&self) -> Option<&(ClockMs, WorkerId)> {
        self.0.first()
    }
}

impl State {
    /// The workers of this name, as one. `None` if none is known.
    pub fn worker(&self, name: &WorkerId) -> Option<WorkerView> {
        let latest = self
            .workers_named(name)
            .max_by_key(|record| (!record.is_stopped, record.seen_clock))?;
        Some(WorkerView {
            id: name.plain(),
            labels: latest.labels.clone(),
            session: latest.session.map(|session| session.number),
            is_down: latest.session.is_some_and(|session| session.is_down),
            is_draining: self.workers_named(name).any(|record| record.is_draining),
            held: self.holders_named(name).map(|worker| self.held_by(worker)).sum(),
            seen_at: latest.seen_at,
            concurrency: self.workers_named(name).find_map(|record| record.concurrency),
            is_stopped: latest.is_stopped,
        })
    }

    /// The workers that come after `after`, in the order of their names; at most `limit`. Each name comes once.
    pub fn workers(&self, after: Option<&WorkerId>, limit: usize) -> Vec<WorkerView> {
        let next = |after: Option<&WorkerId>| {
            let from = after.map_or(Bound::Unbounded, |worker| {
                Bound::Excluded(worker.range_with_same_name().end)
            });
            self.worker(self.workers.range((from, Bound::Unbounded)).next()?.0)
        };
        std::iter::successors(next(after), |last| next(Some(&last.id))).take(limit).collect()
    }

    fn workers_named(&self, name: &WorkerId) -> impl Iterator<Item = &WorkerRecord> + use<'_> {
        self.workers.range(name.range_with_same_name()).map(|(_, record)| record)
    }

    /// Whether a worker is being drained. Such a worker gets no new jobs.
    pub fn is_draining(&self, worker: &WorkerId) -> bool {
        let is_draining = |worker| {
            self.workers.get(worker).is_some_and(|worker_record| worker_record.is_draining)
        };
        is_draining(worker) || worker.is_apart() && is_draining(&worker.plain())
    }

    /// Drains or resumes all workers of this name. The record of the name alone also drains those that come later.
    pub(crate) fn drain_worker(
        &mut self,
        name: &WorkerId,
        is_draining: bool,
    ) -> Result<CommandReply, Rejection> {
        if is_draining {
            self.ensure_worker(name)?;
        }
        let is_change = self.workers_named(name).any(|record| record.is_draining != is_draining);
        self.rev.0 += u64::from(is_change);
        let workers: Vec<WorkerId> =
            self.workers_named(name).map(|record| record.id.clone()).collect();
        for worker in workers {
            self.touch_worker(&worker, |record| record.is_draining = is_draining);
        }
        Ok(CommandReply::DrainSet(CallEffect::First))
    }

    /// Announcements may fill only half of the list of workers, because sessions and drains need their records.
    pub(crate) fn announce(&mut self, announcement: &Announcement) -> CommandReply {
        let Announcement { worker, concurrency, is_stopped } = announcement;
        if (self.workers.len() as u64) < self.limits.workers_max / 2 {
            _ = self.ensure_worker(worker);
        }
        self.touch_worker(worker, |record| {
            record.concurrency = concurrency.or(record.concurrency);
            record.is_stopped = *is_stopped;
        });
        CommandReply::Announced
    }

    /// Records a successful claim. Adds the worker if the limit on workers allows it.
    pub(crate) fn record_claim(&mut self, claim: &Claim) {
        let session = claim.session.map(Session::begun);
        let is_known = |record: &WorkerRecord| {
            self.clock < record.seen_clock.after(SEEN_GRAIN_MS)
                && (session.is_none() || record.session == session)
                && record.labels == claim.labels
                && !record.is_stopped
        };
        if self.workers.get(&claim.worker).is_some_and(is_known)
            || self.ensure_worker(&claim.worker).is_err()
        {
            return;
        }
        self.touch_worker(&claim.worker, |record| {
            record.session = session.or(record.session);
            record.is_stopped = false;
            if record.labels != claim.labels {
                record.labels.clone_from(&claim.labels);
            }
        });
    }

    /// Records a heartbeat. If the heartbeat doesn't name its worker, it counts for the holder of the first lease that it
    /// extended. Returns whether the worker is being drained.
    pub(crate) fn record_heartbeat(
        &mut self,
        heartbeat: &Heartbeat,
        items: &[HeartbeatResult],
    ) -> bool {
        let named = heartbeat.worker.clone();
        let Some(worker) = named.or_else(|| self.holder_of_first_extended(items)) else {
            return false;
        };
        let is_old = |record: &WorkerRecord| self.clock >= record.seen_clock.after(SEEN_GRAIN_MS);
        if self.workers.get(&worker).is_some_and(is_old) {
            self.touch_worker(&worker, |_| ());
        }
        self.is_draining(&worker)
    }

    fn holder_of_first_extended(&self, items: &[HeartbeatResult]) -> Option<WorkerId> {
        let was_extended =
            |item: &&HeartbeatResult| matches!(item.status, HeartbeatItemStatus::Extended { .. });
        match self.find(&items.iter().find(was_extended)?.job)? {
            FoundJobOrTombstone::Job(job) => job.holder().cloned(),
            FoundJobOrTombstone::Tombstone(..) => None,
        }
    }

    /// When the state forgets the next worker.
    pub(crate) fn next_forgotten_worker(&self) -> Option<ClockMs> {
        let (seen, _) = self.indexes.last_seen.first()?;
        // At least 1 ms. With 0, a worker that holds jobs would be renewed forever at the same time.
        Some(seen.after(self.limits.worker_retention_ms.max(1)))
    }

    /// Forgets the first worker that is due, or keeps it for another period if it holds jobs. Returns `false` if no worker is
    /// due.
    pub(crate) fn forget_worker(&mut self) -> bool {
        if self.next_forgotten_worker().is_none_or(|due| due > self.clock) {
            return false;
        }
        let Some((_, worker)) = self.indexes.last_seen.first().cloned() else { return false };
        if self.held_by(&worker) > 0 {
            let clock = self.clock;
            self.edit_worker(&worker, |record| record.seen_clock = clock);
        } else if let Some(forgotten) = self.workers.remove(&worker) {
            self.indexes.last_seen.leave(&forgotten);
            self.indexes.size -= forgotten.weigh();
            self.indexes.sessions.follow(&worker, None);
        }
        true
    }

    /// Stores the record of a worker. Returns the previous record, if any.
    pub(crate) fn store_worker(&mut self, record: WorkerRecord) -> Option<WorkerRecord> {
        self.indexes.last_seen.enter(&record);
        self.indexes.size += record.weigh();
        self.indexes.sessions.follow(&record.id, record.session);
        self.workers.insert(record.id.clone(), record)
    }

    /// Adds a worker if it is unknown. Refuses if the list of workers is full.
    pub(crate) fn ensure_worker(&mut self, worker: &WorkerId) -> Result<(), Rejection> {
        if self.workers.contains_key(worker) {
            return Ok(());
        }
        if !self.can_add_workers() {
            return Err(self.too_many_workers());
        }
        self.store_worker(WorkerRecord::new(worker.clone(), self.clock, self.wall));
        Ok(())
    }

    /// Records that a worker was seen now, and edits its record.
    pub(crate) fn touch_worker(&mut self, worker: &WorkerId, edit: impl FnOnce(&mut WorkerRecord)) {
        let (clock, wall) = (self.clock, self.wall);
        self.edit_worker(worker, |record| {
            (record.seen_clock, record.seen_at) = (clock, wall);
            edit(record);
        });
    }

    pub(crate) fn edit_worker(&mut self, worker: &WorkerId, edit: impl FnOnce(&mut WorkerRecord)) {
        let Some(record) = self.workers.get_mut(worker) else { return };
        let (seen, session) = (record.seen_clock, record.session);
        self.indexes.size -= record.weigh();
        edit(record);
        self.indexes.size += record.weigh();
        if record.session != session {
            self.indexes.sessions.follow(worker, record.session);
        }
        if record.seen_clock != seen {
            self.indexes.last_seen.move_from(seen, record);
        }
    }

    fn can_add_workers(&self) -> bool {
        (self.workers.len() as u64) < self.limits.workers_max
    }

    fn too_many_workers(&self) -> Rejection {
        let room_at = self.next_forgotten_worker().unwrap_or(self.clock);
        Rejection::Full {
            reason: "no further worker can be listed".into(),
            retry_after_ms: room_at.0.saturating_sub(self.clock.0).max(1),
        }
    }
}

impl WorkerRecord {
    /// A new worker that was just seen.
    fn new(id: WorkerId, seen_clock: ClockMs, seen_at: WallMs) -> Self {
        Self {
            id,
            labels: BTreeMap::new(),
            session: None,
            is_draining: false,
            seen_clock,
            seen_at,
            concurrency: None,
            is_stopped: false,
        }
    }

    pub(crate) fn has_announced(&self) -> bool {
        self.concurrency.is_some() || self.is_stopped
    }
}

#[cfg(test)]
mod tests;
