//! The optional conditions of jobs (`needs`, `depends_min`, `run_max_ms`, `share`), and the capacity of workers. Both
//! exist since version 3 of the rules.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use serde::{Deserialize, Serialize};

use crate::{
    ClockMs, JobId, JobState, LEASE_MS_MIN, NewJob, OnDependencyFailure, QueueName, ShareName,
    TAGS_MAX, WorkerId, model::job::Job,
};

/// The requirements that a job has for its worker, by name: at most 16.
pub type Needs = BTreeMap<Arc<str>, Need>;
/// The resources that a worker offers, by name: at most 16.
pub type Capacity = BTreeMap<Arc<str>, Resource>;

/// The largest number of different `needs` among the unfinished jobs of one queue. It's limited because a claim
/// checks each of them.
pub const NEEDS_A_QUEUE_MAX: usize = 1000;

/// The name of a suspect's hidden need. Users can't give it, and it sorts before all other names.
pub(crate) const SUSPECT_NEED: &str = "";

/// One requirement of a job.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Need {
    /// An amount that the worker's other jobs can't use while this job is leased.
    Amount(u64),
    /// A kind, which the worker must offer.
    Kind(Arc<str>),
}

/// One resource of a worker.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Resource {
    /// An amount, shared by all jobs that the worker holds.
    Amount(u64),
    /// The kinds that the worker offers.
    Kinds(BTreeSet<Arc<str>>),
}

/// The conditions of a job. By default there are none.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Conditions {
    /// Only workers that meet all of these requirements get the job.
    pub needs: Needs,
    /// The number of dependencies that must complete; `None`: all.
    pub depends_min: Option<u32>,
    /// The longest time that a worker may hold the job, ms. Heartbeats can't extend the lease beyond it.
    pub run_max_ms: Option<u64>,
    /// The share that the job belongs to. Shares of the same queue and priority take turns.
    pub share: Option<ShareName>,
}

/// A job's conditions and their current status. A snapshot stores them next to the job.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConditionState {
    /// All jobs with equal needs point to the same copy.
    pub(crate) needs: Arc<Needs>,
    pub(crate) depends_min: Option<u32>,
    pub(crate) run_max_ms: Option<u64>,
    pub(crate) share: Option<ShareName>,
    /// The number of completed dependencies. Only counted if `depends_min` is set.
    pub(crate) met: u32,
    /// The latest end of the current lease, if `run_max_ms` is set. Heartbeats can't extend the lease beyond it.
    pub(crate) ends_by: Option<ClockMs>,
}

/// A worker's free capacity for another job.
pub(crate) struct FreeCapacity<'state> {
    pub(crate) capacity: &'state Capacity,
    /// The amounts that the worker's current jobs use.
    pub(crate) taken: Option<&'state BTreeMap<Arc<str>, u64>>,
}

/// The status of a job that waits for its dependencies.
pub(crate) enum DependencyStatus {
    /// Enough dependencies have completed, or all have ended and the job runs even after failures.
    Met,
    Waiting,
    /// Too few dependencies can complete, so the job fails for this reason.
    Failed(String),
}

impl Conditions {
    /// Whether there are no conditions.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the name of a field that is out of range and the allowed range.
    pub(crate) fn invalid_field(&self, job: &NewJob) -> Option<(&'static str, String)> {
        let dependencies = || job.depends_on.iter().collect::<BTreeSet<&JobId>>().len();
        if self.needs.len() > TAGS_MAX {
            return Some(("needs", format!("must be at most {TAGS_MAX}")));
        }
        if let Some(least) = self.depends_min
            && !(1..=dependencies()).contains(&(least as usize))
        {
            return Some(("depends_min", format!("must be 1 to {}", dependencies())));
        }
        let is_short = self.run_max_ms.is_some_and(|ms| ms < LEASE_MS_MIN);
        is_short.then(|| ("run_max_ms", format!("must be at least {LEASE_MS_MIN}")))
    }
}

impl ConditionState {
    /// Returns the conditions as the user gave them.
    pub(crate) fn conditions(&self) -> Conditions {
        let mut needs = Needs::clone(&self.needs);
        needs.remove(SUSPECT_NEED);
        Conditions {
            needs,
            depends_min: self.depends_min,
            run_max_ms: self.run_max_ms,
            share: self.share.clone(),
        }
    }
}

/// Whether a worker with this capacity could run a job with these needs if it held no other job.
pub fn could_take(capacity: &Capacity, needs: &Needs) -> bool {
    FreeCapacity { capacity, taken: None }.is_enough_for(needs)
}

/// Whether a worker that has named no capacity can run a job with these needs.
pub fn is_for_any_worker(needs: &Needs) -> bool {
    needs.keys().all(|name| &**name == SUSPECT_NEED)
}

impl FreeCapacity<'_> {
    /// Whether the free capacity is enough for a job with these needs.
    pub(crate) fn is_enough_for(&self, needs: &Needs) -> bool {
        needs.iter().all(|(name, need)| match (need, self.capacity.get(name)) {
            _ if &**name == SUSPECT_NEED => self.taken_of(name) == 0,
            (Need::Amount(amount), Some(Resource::Amount(has))) => {
                self.taken_of(name).saturating_add(*amount) <= *has
            }
            (Need::Kind(kind), Some(Resource::Kinds(kinds))) => kinds.contains(kind),
            _ => false,
        })
    }

    fn taken_of(&self, name: &Arc<str>) -> u64 {
        self.taken.and_then(|taken| taken.get(name)).copied().unwrap_or_default()
    }
}

impl DependencyStatus {
    /// Returns the status of a job: `met` dependencies have completed, `left` haven't ended, and `least` must
    /// complete.
    pub(crate) fn new(met: u32, left: usize, least: u32, on_failure: OnDependencyFailure) -> Self {
        let possible = met as usize + left;
        if met >= least {
            Self::Met
        } else if on_failure == OnDependencyFailure::Fail && possible < least as usize {
            Self::Failed(format!(
                "{possible} of its dependencies can complete, and {least} have to"
            ))
        } else if left == 0 {
            Self::Met
        } else {
            Self::Waiting
        }
    }
}

impl Job {
    /// The job's requirements for its worker, if it has any.
    pub(crate) fn needs(&self) -> Option<&Arc<Needs>> {
        self.conditions().map(|conditions| &conditions.needs).filter(|needs| !needs.is_empty())
    }

    /// The job's share, if it has one.
    pub(crate) fn share(&self) -> Option<&ShareName> {
        self.conditions()?.share.as_ref()
    }

    pub(crate) fn conditions(&self) -> Option<&ConditionState> {
        self.optional_fields.as_ref()?.conditions.as_deref()
    }

    pub(crate) fn conditions_mut(&mut self) -> Option<&mut ConditionState> {
        self.optional_fields.as_mut()?.conditions.as_deref_mut()
    }

    /// Returns `depends_min` and the number of completed dependencies, if `depends_min` is set.
    pub(crate) fn depends_min_progress(&self) -> Option<(u32, u32)> {
        let conditional = self.conditions()?;
        conditional.depends_min.map(|least| (least, conditional.met))
    }
}

/// The different `needs` among the unfinished jobs of each queue, and the number of jobs with each. Derived from the
/// jobs; rebuilt at load.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct DistinctNeeds {
    by_queue: BTreeMap<QueueName, BTreeMap<Arc<Needs>, u64>>,
    len: usize,
}

impl DistinctNeeds {
    /// The sum of [`DistinctNeeds::get`] over all queues.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Counts a job that is new or was retried.
    pub(crate) fn enter(&mut self, job: &Job) {
        let Some(needs) = job.needs() else { return };
        let of_queue = self.by_queue.entry(job.attributes.queue.clone()).or_default();
        let jobs = of_queue.entry(Arc::clone(needs)).or_default();
        self.len += usize::from(*jobs == 0);
        *jobs += 1;
    }

    /// Removes a job that has finished.
    pub(crate) fn leave(&mut self, job: &Job) {
        let Some(needs) = job.needs() else { return };
        let Some(of_queue) = self.by_queue.get_mut(&job.attributes.queue) else { return };
        if let Some(jobs) = of_queue.get_mut(needs) {
            *jobs -= 1;
            if *jobs == 0 {
                of_queue.remove(needs);
                self.len -= 1;
            }
        }
        if of_queue.is_empty() {
            self.by_queue.remove(&job.attributes.queue);
        }
    }

    /// Updates the counts after a job's change from the state `before`.
    pub(crate) fn follow(&mut self, before: JobState, job: &Job) {
        match (before.is_terminal(), job.state().is_terminal()) {
            (false, true) => self.leave(job),
            (true, false) => self.enter(job),
            _ => {}
        }
    }

    /// Whether an unfinished job of the queue has these needs.
    pub(crate) fn has(&self, queue: &QueueName, needs: &Needs) -> bool {
        self.by_queue.get(queue).is_some_and(|of_queue| of_queue.contains_key(needs))
    }

    /// Returns the number of different needs in a queue.
    pub(crate) fn get(&self, queue: &QueueName) -> usize {
        self.by_queue.get(queue).map_or(0, BTreeMap::len)
    }
}

/// The capacity that the leased jobs of each worker use. Derived from the jobs; rebuilt at load.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct WorkerLoads(BTreeMap<WorkerId, BTreeMap<Arc<str>, u64>>);

impl WorkerLoads {
    /// The number of workers whose jobs use their capacity.
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn get(&self, worker: &WorkerId) -> Option<&BTreeMap<Arc<str>, u64>> {
        self.0.get(worker)
    }

    /// Adds the amounts of a job that the worker was granted.
    pub(crate) fn take(&mut self, worker: &WorkerId, job: &Job) {
        for (name, amount) in amounts(job) {
            let taken = self.0.entry(worker.clone()).or_default();
            *taken.entry(Arc::clone(name)).or_default() += amount;
        }
    }

    /// Subtracts the amounts of a job that the worker no longer holds.
    pub(crate) fn free(&mut self, worker: &WorkerId, job: &Job) {
        for (name, amount) in amounts(job) {
            let Some(taken) = self.0.get_mut(worker) else { return };
            if let Some(left) = taken.get_mut(name) {
                *left -= amount;
                if *left == 0 {
                    taken.remove(name);
                }
            }
            if taken.is_empty() {
                self.0.remove(worker);
            }
        }
    }
}

/// Returns the amounts that a job needs, without those that are 0.
fn amounts(job: &Job) -> impl Iterator<Item = (&Arc<str>, u64)> {
    let needs = job.needs().into_iter().flat_map(|needs| needs.iter());
    needs.filter_map(|(name, need)| match need {
        Need::Amount(amount) if *amount > 0 => Some((name, *amount)),
        _ => None,
    })
}

#[cfg(test)]
pub(crate) mod tests;
