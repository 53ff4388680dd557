//! What is known of workers.

use std::{collections::BTreeMap, num::NonZeroU32};

use state::{Announcement, CallEffect, Capacity, Claim, CommandReply, Need, Rejection, WorkerId};

use super::{Model, Rule};

pub(crate) struct Worker {
    pub(crate) id: WorkerId,
    pub(crate) labels: BTreeMap<String, String>,
    /// The greatest that is known.
    pub(crate) session: Option<u64>,
    /// This one and all before it are over.
    pub(crate) over: Option<u64>,
    pub(crate) draining: bool,
    pub(crate) seen: u64,
    pub(crate) seen_at: u64,
    pub(crate) concurrency: Option<NonZeroU32>,
    pub(crate) is_stopped: bool,
}

impl Model {
    pub(super) fn can_add_workers(&self) -> bool {
        (self.workers.len() as u64) < self.limits.workers_max
    }

    pub(super) fn add_worker(&mut self, id: &WorkerId) {
        self.workers.push(Worker {
            id: id.clone(),
            labels: BTreeMap::new(),
            session: None,
            over: None,
            draining: false,
            seen: self.clock,
            seen_at: self.wall,
            concurrency: None,
            is_stopped: false,
        });
    }

    pub(super) fn announce(&mut self, announced: &Announcement) -> CommandReply {
        let (clock, wall, keeps) = (self.clock, self.wall, self.follows(Rule::ConcurrencyStays));
        let fits = 2 * (self.workers.len() as u64 + 1) <= self.limits.workers_max
            || self.ignores(Rule::AnnouncementsLeaveSpace) && self.can_add_workers();
        if fits && self.worker_mut(&announced.worker).is_none() {
            self.add_worker(&announced.worker);
        }
        if let Some(worker) = self.worker_mut(&announced.worker) {
            (worker.is_stopped, worker.seen, worker.seen_at) = (announced.is_stopped, clock, wall);
            if announced.concurrency.is_some() || !keeps {
                worker.concurrency = announced.concurrency;
            }
        }
        CommandReply::Announced
    }

    pub(super) fn worker_mut(&mut self, id: &WorkerId) -> Option<&mut Worker> {
        self.workers.iter_mut().find(|worker| worker.id == *id)
    }

    /// Namesakes whose tokens have other queues are other workers, unless the rule that says so is ignored.
    pub(super) fn is_same_worker(&self, one: &WorkerId, other: &WorkerId, rule: Rule) -> bool {
        one == other || self.ignores(rule) && one.as_str() == other.as_str()
    }

    /// Whether a worker counts for a name, as all namesakes do unless the rule that says so is ignored.
    pub(super) fn has_name(&self, worker: &WorkerId, name: &WorkerId, rule: Rule) -> bool {
        if self.ignores(rule) { worker == name } else { worker.as_str() == name.as_str() }
    }

    /// The drain of a name also holds for namesakes that come later, as long as the name's own record stays.
    pub(super) fn is_draining(&self, id: &WorkerId) -> bool {
        let mut drained = self.workers.iter().filter(|worker| worker.draining);
        drained.any(|worker| {
            worker.id == *id || worker.id == id.plain() && !self.ignores(Rule::DrainLasts)
        })
    }

    /// A job is about to be granted, although the claim would have failed for a namesake.
    pub(super) fn record_namesakes_of(&mut self, claim: &Claim, capacity: &Capacity, at: usize) {
        let is_namesake =
            |id: &WorkerId| *id != claim.worker && id.as_str() == claim.worker.as_str();
        let namesakes = || self.workers.iter().filter(|worker| is_namesake(&worker.id));
        if namesakes().next().is_none() {
            return;
        }
        let is_over =
            claim.session.is_some() && namesakes().any(|worker| worker.over >= claim.session);
        let needs = &self.jobs[at].held_to.needs;
        let is_full = needs.values().any(|need| matches!(need, Need::Amount(_)))
            && namesakes().any(|worker| !self.has_room(Some(&worker.id), capacity, needs));
        let mut requests =
            self.jobs.iter().flat_map(|job| &job.attempts).map(|attempt| &attempt.claim);
        let is_used = requests
            .any(|other| other.request_id == claim.request_id && is_namesake(&other.worker));
        self.encounter_if(is_over, "granted in a session that is over for a namesake");
        self.encounter_if(is_full, "granted while a namesake has no room");
        self.encounter_if(is_used, "granted under a namesake's request id");
    }

    pub(super) fn record_grants_to(&mut self, claim: &Claim) {
        let (clock, wall, has_room) = (self.clock, self.wall, self.can_add_workers());
        let returns = self.follows(Rule::GrantsEndStops);
        if let Some(worker) = self.worker_mut(&claim.worker) {
            let was_stopped = returns && std::mem::take(&mut worker.is_stopped);
            if was_stopped || worker.labels != claim.labels || clock >= worker.seen + 10_000 {
                worker.labels.clone_from(&claim.labels);
                worker.seen = clock;
                worker.seen_at = wall;
            }
        } else if has_room {
            self.add_worker(&claim.worker);
            self.worker_mut(&claim.worker).unwrap().labels.clone_from(&claim.labels);
        } else {
            self.encounter("granted without a record");
        }
        self.record_session_of(claim);
    }

    pub(super) fn record_heartbeat_of(&mut self, id: &WorkerId) {
        let (clock, wall) = (self.clock, self.wall);
        if let Some(worker) = self.worker_mut(id)
            && clock >= worker.seen + 10_000
        {
            worker.seen = clock;
            worker.seen_at = wall;
            self.encounter("seen by a heartbeat");
        }
    }

    pub(super) fn drain(&mut self, id: &WorkerId, drains: bool) -> Result<CommandReply, Rejection> {
        let (clock, wall, has_room) = (self.clock, self.wall, self.can_add_workers());
        if drains && self.worker_mut(id).is_none() {
            if !has_room {
                let first = self.next_worker_gone().map_or(0, |due| due.0);
                self.encounter("too many workers");
                return Err(Rejection::Full {
                    reason: "no further worker can be listed".into(),
                    retry_after_ms: first.saturating_sub(clock).max(1),
                });
            }
            self.add_worker(id);
        }
        let is_named = |at: &usize| self.has_name(&self.workers[*at].id, id, Rule::DrainByName);
        let named: Vec<usize> = (0..self.workers.len()).filter(is_named).collect();
        self.rev += u64::from(named.iter().any(|at| self.workers[*at].draining != drains));
        self.encounter_if(named.len() > 1, "drain of several namesakes");
        for at in named {
            let worker = &mut self.workers[at];
            (worker.draining, worker.seen, worker.seen_at) = (drains, clock, wall);
        }
        Ok(CommandReply::DrainSet(CallEffect::First))
    }

    /// (when, who)
    pub(super) fn next_worker_gone(&self) -> Option<(u64, WorkerId)> {
        let keeps = self.limits.worker_retention_ms.max(1);
        let workers = self.workers.iter().map(|worker| (worker.seen + keeps, worker.id.clone()));
        workers.min()
    }

    pub(super) fn one_worker_gone(&mut self) -> bool {
        let Some((when, id)) = self.next_worker_gone() else { return false };
        if when > self.clock {
            return false;
        }
        if self.held_by(|holder| *holder == id).is_empty() {
            self.workers.retain(|worker| worker.id != id);
            self.encounter("worker forgotten");
        } else {
            let clock = self.clock;
            self.worker_mut(&id).unwrap().seen = clock;
            self.encounter("worker kept for what it holds");
        }
        true
    }
}
