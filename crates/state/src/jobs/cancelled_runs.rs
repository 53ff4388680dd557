//! Attempts whose jobs are cancelled, but whose handlers may still run (guarantees, S36). Since log version 10.
//!
//! The job is `cancelled` at once. Its group, its dependents, its ancestors and their groups and dependents wait until the worker
//! reports, or the lease ends.

use serde::{Deserialize, Serialize};

use crate::{
    ClockMs, JobId, JobNumber, JobState, LeaseRef, SetId, State, Token, Version,
    index::{group::FifoKey, indexes::Indexes},
    model::lease::Lease,
    read::weight::EstimateFootprint,
    state::FoundJobOrTombstone,
};

/// How long a parent is released while its cancelled descendants stop, at least and at most, ms.
const STOP_POLL_MS: (u64, u64) = (500, 30_000);
/// The most ancestors that wait for a cancelled run.
const ANCESTORS_MAX: usize = 100;

/// How long to release a parent whose descendants still run. Each release costs a replay, so it grows after the timeout.
pub(super) fn stop_poll_ms(now: ClockMs, timeout: ClockMs) -> u64 {
    let overdue_ms = now.0.saturating_sub(timeout.0);
    (overdue_ms / 4).clamp(STOP_POLL_MS.0, STOP_POLL_MS.1)
}

/// An attempt of a cancelled job that may still run. It doesn't refer to the job's record, which may change or leave meanwhile.
/// Opaque to other crates.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CancelledRun {
    pub(crate) job: JobId,
    pub(crate) ancestors: Vec<JobId>,
    /// The lines of the job's group, and of its ancestors' groups.
    pub(crate) lines: Vec<FifoKey>,
    pub(crate) lease: Lease,
    /// The end of the job's time limit.
    pub(crate) ends_by: Option<ClockMs>,
}

impl CancelledRun {
    /// The jobs whose dependents wait for this run.
    pub(crate) fn held_jobs(&self) -> impl Iterator<Item = &JobId> {
        std::iter::once(&self.job).chain(&self.ancestors)
    }
}

/// A parent in a group that was cancelled or has expired. It holds its lines until the sweeps have reached all its descendants, whose
/// runs then hold them. Opaque to other crates.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CancelledParent {
    pub(crate) job: JobId,
    pub(crate) lines: Vec<FifoKey>,
}

impl Indexes {
    pub(crate) fn enter_cancelled_parent(&mut self, parent: &CancelledParent) {
        self.size += parent.weigh();
        parent.lines.iter().for_each(|line| self.groups.hold(line, &parent.job));
    }

    fn leave_cancelled_parent(&mut self, parent: &CancelledParent) {
        self.size -= parent.weigh();
        parent.lines.iter().for_each(|line| self.groups.release_hold(line, &parent.job));
    }

    pub(crate) fn enter_cancelled_run(&mut self, run: &CancelledRun) {
        self.size += run.weigh();
        self.cancelled_run_ends.insert((run.lease.deadline, run.lease.token));
        run.held_jobs().for_each(|id| self.dependents.hold(id));
        run.lines.iter().for_each(|line| self.groups.hold(line, &run.job));
    }

    fn leave_cancelled_run(&mut self, run: &CancelledRun) {
        self.size -= run.weigh();
        self.cancelled_run_ends.remove(&(run.lease.deadline, run.lease.token));
        run.held_jobs().for_each(|id| self.dependents.release_hold(id));
        run.lines.iter().for_each(|line| self.groups.release_hold(line, &run.job));
    }
}

impl State {
    /// Records the run of a job that is about to be cancelled, if it has one. An SQS consumer never learns of a cancel.
    pub(crate) fn record_cancelled_run(&mut self, number: JobNumber) {
        let job = self.job_by_number(number);
        let Some((lease, worker)) = job.lease().zip(job.holder()) else { return };
        if self.version < Version::TENTH || lease.deadline <= self.clock || worker.is_sqs() {
            return;
        }

        let parent_of = |child: &JobNumber| self.set_of_child(*child).map(|(set, _)| set.parent);
        let ancestors = std::iter::successors(parent_of(&number), parent_of).take(ANCESTORS_MAX);
        let ancestors: Vec<_> = ancestors.map(|parent| self.job_by_number(parent)).collect();
        let lines_of_ancestors = ancestors.iter().flat_map(|ancestor| ancestor.lines());
        let run = CancelledRun {
            job: job.id.clone(),
            ancestors: ancestors.iter().map(|ancestor| ancestor.id.clone()).collect(),
            lines: job.lines().chain(lines_of_ancestors).collect(),
            lease: *lease,
            ends_by: job.conditions().and_then(|conditional| conditional.ends_by),
        };

        self.stop_lines(&run.lines);
        self.insert_cancelled_run(run);
    }

    /// Holds the lines of a job that has just ended, if its end cancels children.
    #[cold]
    pub(crate) fn record_cancelled_parent(&mut self, number: JobNumber) {
        let job = self.job_by_number(number);
        let cancels_children = matches!(job.state(), JobState::Cancelled | JobState::Expired)
            && self.families.contains_key(&number);
        let lines: Vec<_> = job.lines().collect();
        if self.version < Version::TENTH || !cancels_children || lines.is_empty() {
            return;
        }

        let parent = CancelledParent { job: job.id.clone(), lines };
        self.stop_lines(&parent.lines);
        self.insert_cancelled_parent(parent);
    }

    /// Returns `false` if the parent holds these lines already.
    pub(crate) fn insert_cancelled_parent(&mut self, parent: CancelledParent) -> bool {
        if self.cancelled_parents.contains(&parent) {
            return false;
        }
        self.indexes.enter_cancelled_parent(&parent);
        self.cancelled_parents.insert(parent);
        true
    }

    /// Releases the lines of one cancelled parent. No sweep may still cancel jobs. `false` if there is no such parent.
    pub(super) fn release_cancelled_parent(&mut self) -> bool {
        let Some(parent) = self.cancelled_parents.remove_min() else { return false };
        self.rev.0 += 1;
        self.indexes.leave_cancelled_parent(&parent);
        self.resume_lines(&parent.lines);
        true
    }

    /// Makes the heads of these lines unready.
    fn stop_lines(&mut self, lines: &[FifoKey]) {
        for line in lines {
            let Some(head) = self.indexes.groups.head_of(line) else { continue };
            let job = self.jobs.get(head).expect("indexes contain only jobs of the state");
            self.indexes.ready.remove(&job);
        }
    }

    /// Makes the heads of these lines ready, unless they still wait for something.
    fn resume_lines(&mut self, lines: &[FifoKey]) {
        for line in lines {
            let head = self.indexes.groups.head_of(line);
            self.update_group_heads([None, None], [head, None]);
        }
    }

    /// Returns `false` if a run has this token already.
    pub(crate) fn insert_cancelled_run(&mut self, run: CancelledRun) -> bool {
        self.indexes.enter_cancelled_run(&run);
        self.cancelled_runs.insert(run.lease.token, run).is_none()
    }

    /// Whether this is the lease of a cancelled run that the caller can reach.
    fn is_cancelled_run(&self, lease: &LeaseRef) -> bool {
        let run = self.cancelled_runs.get(&lease.token);
        run.is_some_and(|run| run.job == lease.job) && self.find(&lease.job).is_some()
    }

    /// A heartbeat shows that the handler still runs.
    pub(super) fn extend_cancelled_run(&mut self, lease_ref: &LeaseRef, lease_ms: Option<u64>) {
        if !self.is_cancelled_run(lease_ref) {
            return;
        }
        let Some(CancelledRun { lease, ends_by, .. }) =
            self.cancelled_runs.get_mut(&lease_ref.token)
        else {
            return;
        };

        self.indexes.cancelled_run_ends.remove(&(lease.deadline, lease.token));
        lease.extend(self.clock, lease_ms);
        lease.deadline = ends_by.map_or(lease.deadline, |end| lease.deadline.min(end));
        self.indexes.cancelled_run_ends.insert((lease.deadline, lease.token));
    }

    /// A report shows that the handler has ended, although the report itself is rejected.
    #[inline]
    pub(super) fn handle_cancelled_run_report(&mut self, lease: &LeaseRef) {
        if !self.cancelled_runs.is_empty() && self.is_cancelled_run(lease) {
            self.end_cancelled_run(lease.token);
        }
    }

    /// When the first lease of a cancelled run ends.
    pub(crate) fn next_cancelled_run_end(&self) -> Option<ClockMs> {
        self.indexes.cancelled_run_ends.first().map(|(end, _)| *end)
    }

    /// Ends a cancelled run whose lease is over. `false` if there is none.
    pub(super) fn expire_cancelled_run(&mut self) -> bool {
        let due = self.indexes.cancelled_run_ends.first().filter(|(end, _)| *end <= self.clock);
        let Some(&(_, token)) = due else { return false };
        self.end_cancelled_run(token);
        true
    }

    fn end_cancelled_run(&mut self, token: Token) {
        let Some(run) = self.cancelled_runs.remove(&token) else { return };
        self.rev.0 += 1;
        self.indexes.leave_cancelled_run(&run);

        for id in run.held_jobs() {
            let Some(FoundJobOrTombstone::Job(found)) = self.find_anywhere(id) else { continue };
            // A purged job tells its dependents when it is cleared.
            let stored = self.jobs.get(found.number).filter(|job| job.state().is_terminal());
            if let Some(job) = stored {
                self.indexes.dependents.on_end(&job);
            }
        }

        self.resume_lines(&run.lines);
    }

    /// Whether a parent must not read the outcome of this set yet, because a descendant may still run.
    pub(super) fn has_running_descendants(&self, id: SetId) -> bool {
        let is_active =
            self.child_set(id).is_some_and(|set| set.counts.unfinished > 0 || set.is_cancelling());
        let is_held = self.indexes.dependents.is_held(&self.job_by_number(id.parent).id);
        self.version >= Version::TENTH && (is_active || is_held)
    }
}

#[cfg(test)]
mod tests;
