//! What some jobs are held to beyond what every job is, as version 3 of the log has it.

use std::collections::BTreeSet;

use state::{
    Capacity, Conditions, JobId, JobState, Need, Needs, NewJob, OnDependencyFailure, Resource,
    WorkerId,
};

use super::{Model, Rule, leased};

/// What becomes of a job that waits for some of its dependencies.
pub(super) enum Fate {
    Runs,
    Waits,
    Fails(String),
}

impl Model {
    /// Whether a worker that has all this can have a job with these needs beside those that it holds; `None` holds nothing.
    pub(super) fn has_room(
        &self,
        worker: Option<&WorkerId>,
        capacity: &Capacity,
        needs: &Needs,
    ) -> bool {
        let is_its = |job: &&super::Job| {
            let holder = || &job.attempts.last().unwrap().claim.worker;
            leased(job.phase)
                && worker.is_some_and(|worker| {
                    self.is_same_worker(worker, holder(), Rule::CapacityApart)
                })
        };
        if self.ignores(Rule::Needs) {
            return true;
        }
        for (name, need) in needs {
            let fits = match (need, capacity.get(name)) {
                _ if name.is_empty() => {
                    self.ignores(Rule::OneSuspectPerWorker)
                        || !self.jobs.iter().filter(is_its).any(|job| job.is_suspect)
                }
                (Need::Kind(kind), Some(Resource::Kinds(kinds))) => kinds.contains(kind),
                (Need::Amount(more), Some(Resource::Amount(has))) => {
                    let held = self.jobs.iter().filter(is_its);
                    let taken = held.map(|job| match job.held_to.needs.get(name) {
                        Some(Need::Amount(amount)) => *amount,
                        _ => 0,
                    });
                    taken.sum::<u64>() + more <= *has
                }
                _ => false,
            };
            if !fits {
                return false;
            }
        }
        true
    }

    /// The dependencies of a new job that have completed, and those that have not ended.
    pub(super) fn dependencies_of(&self, ids: &[JobId]) -> (u32, Vec<JobId>) {
        let (mut completed, mut open) = (0, Vec::new());
        for id in ids.iter().collect::<BTreeSet<_>>() {
            match self.state_for_dependents(id) {
                Some(JobState::Completed) => completed += 1,
                Some(state) if state.is_terminal() => {}
                _ => open.push(id.clone()),
            }
        }
        (completed, open)
    }
}

/// With so many completed, so many that may yet complete, and the number that has to.
pub(super) fn fate(completed: u32, open: usize, least: u32, policy: OnDependencyFailure) -> Fate {
    let possible = completed + u32::try_from(open).unwrap();
    if completed >= least || (open == 0 && policy == OnDependencyFailure::Run) {
        Fate::Runs
    } else if possible < least && policy == OnDependencyFailure::Fail {
        Fate::Fails(format!("{possible} of its dependencies can complete, and {least} have to"))
    } else {
        Fate::Waits
    }
}

/// Which field is out of its range.
pub(super) fn unfit(job: &NewJob, held_to: &Conditions) -> Option<(&'static str, String)> {
    let dependencies = job.depends_on.iter().collect::<BTreeSet<_>>().len();
    if let Some(least) = held_to.depends_min
        && (least == 0 || least as usize > dependencies)
    {
        return Some(("depends_min", format!("must be 1 to {dependencies}")));
    }
    let is_short = held_to.run_max_ms.is_some_and(|ms| ms < 100);
    is_short.then(|| ("run_max_ms", "must be at least 100".to_owned()))
}
