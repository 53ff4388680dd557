//! Sessions of workers. Each start of a command worker begins a new session of its worker, with a higher number (guarantees,
//! rule 7).
//!
//! Only a worker's newest session can claim jobs. Older sessions, and the newest session once it is declared down, lose their
//! jobs as if the leases had expired, a limited number per entry. Claims without a session, and their leases, aren't affected.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{
    AttemptEnd, CallEffect, Claim, CommandReply, JobNumber, LeaseRef, Rejection, SessionView,
    State, Token, WorkerDown, WorkerId, model::lease::Lease, state::FoundJobOrTombstone,
};

/// The newest session of a worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Session {
    /// The number that the command worker chose. It must be higher than those of the worker's earlier sessions.
    pub(crate) number: u64,
    /// Whether the session was declared down. Then it is over, too, and can't come back.
    pub(crate) is_down: bool,
}

impl Session {
    /// A session that has just claimed.
    pub(crate) fn begun(number: u64) -> Self {
        Self { number, is_down: false }
    }

    /// Whether the session with this number is over, given that `self` is the worker's newest session. A session that is over
    /// can't claim jobs, and loses those that it holds.
    fn ends(self, number: u64) -> bool {
        number < self.number || (number == self.number && self.is_down)
    }
}

/// The jobs of each session. Derived from the jobs and the workers; rebuilt at load.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct SessionLeaseIndex {
    /// The grants of each session, oldest first. Sessions without jobs have no entry.
    leases: BTreeMap<(WorkerId, u64), BTreeSet<(Token, JobNumber)>>,
    newest: BTreeMap<WorkerId, Session>,
    /// The workers that still have leases of sessions that are over. Later entries end these leases.
    ending: BTreeSet<WorkerId>,
}

impl SessionLeaseIndex {
    /// The number of sessions that hold jobs.
    pub(crate) fn len(&self) -> usize {
        self.leases.len()
    }

    /// Adds the lease of a job.
    pub(crate) fn enter(&mut self, holder: &WorkerId, lease: &Lease, job: JobNumber) {
        let Some(session) = lease.session else { return };
        let held = self.leases.entry((holder.clone(), session)).or_default();
        held.insert((lease.token, job));
        if self.is_over(holder, session) {
            self.ending.insert(holder.clone());
        }
    }

    /// Removes the lease of a job, just before it ends.
    pub(crate) fn leave(&mut self, holder: &WorkerId, lease: &Lease, job: JobNumber) {
        let Some(session) = lease.session else { return };
        let key = (holder.clone(), session);
        let Some(held) = self.leases.get_mut(&key) else { return };
        held.remove(&(lease.token, job));
        if held.is_empty() {
            self.leases.remove(&key);
            self.update_ending(holder);
        }
    }

    /// Updates the newest session of a worker, after the worker's record was added, changed or removed.
    pub(crate) fn follow(&mut self, worker: &WorkerId, newest: Option<Session>) {
        match newest {
            Some(newest) => self.newest.insert(worker.clone(), newest),
            None => self.newest.remove(worker),
        };
        self.update_ending(worker);
    }

    fn update_ending(&mut self, worker: &WorkerId) {
        if self.first_job_to_lose(worker).is_some() {
            self.ending.insert(worker.clone());
        } else {
            self.ending.remove(worker);
        }
    }

    fn is_over(&self, worker: &WorkerId, session: u64) -> bool {
        self.newest.get(worker).is_some_and(|newest| newest.ends(session))
    }

    /// The oldest grant of the worker's first session, if that session is over.
    fn first_job_to_lose(&self, worker: &WorkerId) -> Option<JobNumber> {
        let newest = self.newest.get(worker)?;
        let ((holder, session), held) = self.leases.range((worker.clone(), 0)..).next()?;
        let is_over = holder == worker && newest.ends(*session);
        held.first().filter(|_| is_over).map(|grant| grant.1)
    }

    /// The next job to take from a session that is over. Workers are ordered by name, their sessions by number, and the grants
    /// of a session by age.
    fn next_job_to_lose(&self) -> Option<JobNumber> {
        self.ending.first().and_then(|worker| self.first_job_to_lose(worker))
    }

    /// Whether any session that is over still holds jobs.
    pub(crate) fn is_behind(&self) -> bool {
        !self.ending.is_empty()
    }

    /// The number of leases that belong to a session.
    pub(crate) fn held(&self) -> u64 {
        self.leases.values().map(|held| held.len() as u64).sum()
    }
}

impl State {
    /// The sessions that hold jobs, ordered by worker and number. Sessions that are over are left out, because the next entries
    /// take their jobs. Costs one step per session, or one per lease while purged jobs are being cleared.
    pub fn sessions(&self) -> Vec<SessionView> {
        let sessions = &self.indexes.sessions;
        let live = sessions
            .leases
            .iter()
            .filter(|((worker, session), _)| !sessions.is_over(worker, *session));
        let counted = live.map(|((worker, session), held)| SessionView {
            worker: worker.clone(),
            session: *session,
            held: self.count_leased(held),
        });
        counted.filter(|view| view.held > 0).collect()
    }

    /// Returns the worker and the session that hold this lease, if the lease is valid and belongs to a session. A call with the
    /// lease's token proves that the session is alive.
    pub fn session_under(&self, lease: &LeaseRef) -> Option<(WorkerId, u64)> {
        if self.indexes.sessions.leases.is_empty() {
            return None;
        }
        let FoundJobOrTombstone::Job(job) = self.find(&lease.job)? else { return None };
        let session = job.lease_under(lease.token)?.session?;
        job.holder().cloned().zip(Some(session))
    }

    /// Refuses a claim whose session is over.
    pub(crate) fn check_session(&self, claim: &Claim) -> Result<(), Rejection> {
        let Some(claiming) = claim.session else { return Ok(()) };
        match self.newest_session(&claim.worker) {
            Some(newest) if newest.ends(claiming) => {
                Err(Rejection::StaleSession { current: newest.number, is_down: newest.is_down })
            }
            _ => Ok(()),
        }
    }

    /// Whether a claim begins a new session of a worker that already had one. Such a claim needs an entry even if no job is
    /// ready, because it ends the leases of the earlier session.
    pub(crate) fn begins_session(&self, claim: &Claim) -> bool {
        let is_first = |claiming| {
            self.newest_session(&claim.worker).is_some_and(|newest| newest.number < claiming)
        };
        claim.session.is_some_and(is_first)
    }

    fn newest_session(&self, worker: &WorkerId) -> Option<Session> {
        self.workers.get(worker)?.session
    }

    /// Records the session of a claim as the worker's newest, if the worker already had an earlier one.
    pub(crate) fn begin_session(&mut self, claim: &Claim) {
        if self.begins_session(claim) {
            let session = claim.session.map(Session::begun);
            self.touch_worker(&claim.worker, |record| record.session = session);
        }
    }

    /// Declares a session of a worker down. This session and all earlier ones get no more jobs, and lose the jobs that they
    /// hold, now or in later entries. Later sessions aren't affected.
    pub(crate) fn worker_down(&mut self, down: &WorkerDown) -> Result<CommandReply, Rejection> {
        let WorkerDown { worker, session: number } = down;
        if self.newest_session(worker).is_some_and(|newest| newest.ends(*number)) {
            return Ok(CommandReply::WorkerDown(CallEffect::Duplicate));
        }
        // The worker may be unknown, because its first claim may still be on its way.
        self.ensure_worker(worker)?;
        let clock = self.clock;
        self.edit_worker(worker, |record| {
            record.session = Some(Session { number: *number, is_down: true });
            record.seen_clock = clock;
        });
        Ok(CommandReply::WorkerDown(CallEffect::First))
    }

    /// Takes the next job from a session that is over. Returns `false` if there is none.
    pub(crate) fn end_session(&mut self) -> bool {
        let Some(number) = self.indexes.sessions.next_job_to_lose() else { return false };
        // If a purge covers the job, the session has already lost it.
        if !self.clear(number) {
            self.lose_lease(number, AttemptEnd::WorkerDown);
        }
        true
    }
}

#[cfg(test)]
mod tests;
