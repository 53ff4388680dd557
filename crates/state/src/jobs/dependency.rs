//! Jobs that wait for other jobs.
//!
//! A blocked job knows its unmet dependencies. When a dependency ends, the jobs that wait for it are updated one
//! after the other, in as many entries as the limit on steps requires. A retried job keeps waiting when a dependency
//! fails: the caller who retried the job must retry the dependency too.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    JobId, JobNumber, JobState, NewJob, OnDependencyFailure, State, Version,
    model::{
        conditions::DependencyStatus,
        job::{EndState, Job, Phase, WakeTime},
    },
    state::FoundJobOrTombstone,
};

/// How many ended dependencies one step searches for a completed one.
const ENDED_SEARCHED: usize = 64;

impl Job {
    /// Whether this job existed when `other` was added, or came with it.
    pub(crate) fn existed_when_added(&self, other: &Self) -> bool {
        self.number < other.number || self.added_at == other.added_at
    }
}

/// The jobs that wait for dependencies. Derived from the jobs; rebuilt at load.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Dependents {
    /// The blocked jobs.
    blocked: DependencyWaiters,
    /// The retried jobs that wait for dependencies ([`Phase::PutBack`]).
    requeued: DependencyWaiters,
    /// The number of cancelled runs of each job and its descendants. While it has any, its end isn't passed on.
    held: BTreeMap<JobId, u32>,
    /// The version of the rules, which decides for which ended dependencies retried jobs wait.
    pub(crate) version: Version,
}

/// Jobs that wait for dependencies, by dependency.
#[derive(Debug, Default, PartialEq, Eq)]
struct DependencyWaiters {
    /// Pairs of an unmet dependency and a job that waits for it.
    waiting: BTreeSet<(JobId, JobNumber)>,
    /// The dependencies that have ended while some jobs still wait for them. These jobs must be updated.
    ended: BTreeSet<JobId>,
}

impl Dependents {
    /// The number of unmet dependencies of all jobs.
    pub(crate) fn len(&self) -> usize {
        self.blocked.waiting.len() + self.requeued.waiting.len()
    }

    pub(crate) fn enter(&mut self, job: &Job) {
        match job.phase {
            Phase::Blocked(_) => self.blocked.enter(job),
            Phase::PutBack | Phase::PutBackUntil(_) => self.requeued.enter(job),
            Phase::Ended(_) => self.on_end(job),
            _ => {}
        }
    }

    pub(crate) fn leave(&mut self, job: &Job) {
        match job.phase {
            Phase::Blocked(_) => self.blocked.leave(job),
            Phase::PutBack | Phase::PutBackUntil(_) => self.requeued.leave(job),
            // The dependency is retried: jobs that weren't updated yet keep waiting for it.
            Phase::Ended(_) => {
                self.blocked.ended.remove(&job.id);
                self.requeued.ended.remove(&job.id);
            }
            _ => {}
        }
    }

    /// Records the end of a job, so that the jobs that wait for it are updated.
    pub(crate) fn on_end(&mut self, job: &Job) {
        if self.is_held(&job.id) {
            return;
        }
        self.blocked.on_end(&job.id);
        if self.requeued.waiting.is_empty() {
            return;
        }
        if self.holds_retried_jobs(job) {
            // A restore indexes a job before it reads the history, which may show that the job is a dead letter.
            self.requeued.ended.remove(&job.id);
        } else {
            self.requeued.on_end(&job.id);
        }
    }

    /// Counts a cancelled run of this job, or of a descendant.
    pub(crate) fn hold(&mut self, id: &JobId) {
        *self.held.entry(id.clone()).or_default() += 1;
        self.blocked.ended.remove(id);
        self.requeued.ended.remove(id);
    }

    /// Undoes [`Dependents::hold`]. If the job has ended, [`Dependents::on_end`] must follow.
    pub(crate) fn release_hold(&mut self, id: &JobId) {
        match self.held.get_mut(id) {
            Some(runs) if *runs > 1 => *runs -= 1,
            _ => _ = self.held.remove(id),
        }
    }

    #[inline]
    pub(crate) fn is_held(&self, id: &JobId) -> bool {
        !self.held.is_empty() && self.held.contains_key(id)
    }

    /// Whether retried jobs wait for this dependency although it has ended, until it is retried, too.
    pub(crate) fn holds_retried_jobs(&self, job: &Job) -> bool {
        let is_lost = job.state() == JobState::Expired || job.dead_letter_of().is_some();
        job.state() == JobState::Failed || is_lost && self.version >= Version::SEVENTH
    }

    /// Records that a finished job left the state, so that it can't be retried any more.
    pub(crate) fn on_gone(&mut self, id: &JobId) {
        self.blocked.on_end(id);
        self.requeued.on_end(id);
    }

    /// Removes a dependency that a job doesn't wait for any more.
    pub(crate) fn remove(&mut self, dependency: &JobId, job: JobNumber) {
        self.blocked.remove(dependency, job);
        self.requeued.remove(dependency, job);
    }

    /// Returns the dependencies that jobs wait for.
    pub(crate) fn awaited(&self) -> BTreeSet<JobId> {
        let waiting = self.blocked.waiting.iter().chain(&self.requeued.waiting);
        waiting.map(|waiting| waiting.0.clone()).collect()
    }

    /// Whether any job waits for this one.
    pub(crate) fn awaits(&self, id: &JobId) -> bool {
        [&self.blocked, &self.requeued]
            .iter()
            .any(|waiters| waiters.first_waiting_for(id).is_some())
    }

    /// Returns the jobs that wait for this one: the blocked jobs in add order, then the retried jobs.
    pub(crate) fn get(&self, id: &JobId) -> impl Iterator<Item = JobNumber> + use<'_> {
        let pairs = (id.clone(), JobNumber(0))..=(id.clone(), JobNumber(u64::MAX));
        let blocked = self.blocked.waiting.range(pairs.clone());
        blocked.chain(self.requeued.waiting.range(pairs)).map(|waiting| waiting.1)
    }

    /// Returns the next job to update and its dependency that has ended.
    pub(crate) fn next(&self) -> Option<(JobId, JobNumber)> {
        self.blocked.next().or_else(|| self.requeued.next())
    }

    /// Whether any job must be updated.
    #[inline]
    pub(crate) fn is_behind(&self) -> bool {
        !(self.blocked.ended.is_empty() && self.requeued.ended.is_empty())
    }
}

impl DependencyWaiters {
    fn enter(&mut self, job: &Job) {
        self.waiting.extend(job.unmet().map(|unmet| (unmet.clone(), job.number)));
    }

    fn leave(&mut self, job: &Job) {
        job.unmet().for_each(|unmet| self.remove(unmet, job.number));
    }

    fn on_end(&mut self, id: &JobId) {
        if self.first_waiting_for(id).is_some() {
            self.ended.insert(id.clone());
        }
    }

    fn remove(&mut self, dependency: &JobId, job: JobNumber) {
        self.waiting.remove(&(dependency.clone(), job));
        if self.ended.contains(dependency) && self.first_waiting_for(dependency).is_none() {
            self.ended.remove(dependency);
        }
    }

    fn next(&self) -> Option<(JobId, JobNumber)> {
        let ended = self.ended.first()?;
        Some((ended.clone(), self.first_waiting_for(ended)?))
    }

    fn first_waiting_for(&self, id: &JobId) -> Option<JobNumber> {
        if self.waiting.is_empty() {
            return None;
        }
        let mut from = self.waiting.range((id.clone(), JobNumber(0))..);
        from.next().filter(|waiting| waiting.0 == *id).map(|waiting| waiting.1)
    }
}

/// The status of a new job's dependencies.
pub(crate) enum InitialDependencyStatus {
    /// The job doesn't have to wait.
    Met,
    /// The job waits for these dependencies.
    Unmet(BTreeSet<JobId>),
    /// The job can never run, for this reason.
    Failed(String),
}

impl State {
    /// The job that `job` means by one of its dependencies, if it is still known. Once that is forgotten, a later job may have its
    /// id. In another queue, and with a limited token on either side, that is somebody else's job.
    pub(crate) fn dependency_of(&self, job: &Job, id: &JobId) -> Option<FoundJobOrTombstone<'_>> {
        let is_strangers = |other: &Job| {
            (job.attributes.is_local || other.attributes.is_local)
                && other.attributes.queue != job.attributes.queue
                && !other.existed_when_added(job)
        };
        self.find(id).filter(
            |found| !matches!(found, FoundJobOrTombstone::Job(other) if is_strangers(other)),
        )
    }

    /// The state of a job, as its dependents see it.
    pub(crate) fn state_for_dependents(&self, found: &FoundJobOrTombstone<'_>) -> JobState {
        if let FoundJobOrTombstone::Job(job) = found
            && self.version >= Version::TENTH
            && job.state().is_terminal()
        {
            // A purged job keeps its lease until it is cleared.
            let is_leased = self.job_by_number(job.number).lease().is_some();
            if is_leased || self.indexes.dependents.is_held(&job.id) {
                return JobState::Running;
            }
        }

        let has_moved = self.version >= Version::SEVENTH && found.dead_letter_of().is_some();
        if has_moved { JobState::Failed } else { found.state() }
    }

    pub(crate) fn state_of_dependency(&self, id: &JobId) -> Option<JobState> {
        self.find_or_moved(id).map(|found| self.state_for_dependents(&found))
    }

    /// At the switch to version 7: retried jobs that weren't updated yet keep waiting for their lost dependencies.
    pub(crate) fn keep_waiting_for_lost_dependencies(&mut self) {
        let mut ended = std::mem::take(&mut self.indexes.dependents.requeued.ended);
        ended.retain(|id| !matches!(self.find(id), Some(FoundJobOrTombstone::Job(job)) if self.indexes.dependents.holds_retried_jobs(&job)));
        self.indexes.dependents.requeued.ended = ended;
    }

    /// Returns the status of a new job's dependencies. Dependencies that aren't in the state are part of the same
    /// list.
    pub(crate) fn dependency_status(&self, new: &NewJob) -> InitialDependencyStatus {
        let mut unmet = BTreeSet::new();
        for dependency in &new.depends_on {
            match self.state_of_dependency(dependency) {
                Some(JobState::Completed) => {}
                Some(state) if state.is_terminal() => {
                    if new.on_dependency_failure == OnDependencyFailure::Fail {
                        return InitialDependencyStatus::Failed(reason(dependency, state));
                    }
                }
                _ => {
                    unmet.insert(dependency.clone());
                }
            }
        }
        if unmet.is_empty() {
            InitialDependencyStatus::Met
        } else {
            InitialDependencyStatus::Unmet(unmet)
        }
    }

    /// Returns the status of the dependencies of a new job with `depends_min`, and the number of completed ones.
    pub(crate) fn status_with_depends_min(
        &self,
        new: &NewJob,
        least: u32,
    ) -> (InitialDependencyStatus, u32) {
        let (mut met, mut unmet) = (0, BTreeSet::new());
        for dependency in new.depends_on.iter().collect::<BTreeSet<_>>() {
            match self.state_of_dependency(dependency) {
                Some(JobState::Completed) => met += 1,
                Some(state) if state.is_terminal() => {}
                _ => _ = unmet.insert(dependency.clone()),
            }
        }
        let status = match DependencyStatus::new(met, unmet.len(), least, new.on_dependency_failure)
        {
            DependencyStatus::Met => InitialDependencyStatus::Met,
            DependencyStatus::Waiting => InitialDependencyStatus::Unmet(unmet),
            DependencyStatus::Failed(reason) => InitialDependencyStatus::Failed(reason),
        };
        (status, met)
    }

    /// Updates one job that waits for a dependency that has ended. `false` if there is none.
    pub(crate) fn settle_dependent(&mut self) -> bool {
        self.resolve_next_dependent(self.indexes.dependents.next())
    }

    /// The same while children are being cancelled, which only the callbacks of unsuccessful jobs must wait for.
    pub(crate) fn settle_beside_cancel(&mut self) -> bool {
        if self.version < Version::NINTH || self.indexes.children.cancelling.is_empty() {
            return false;
        }
        let waiters = &self.indexes.dependents.blocked;
        let mut ended = waiters.ended.iter().take(ENDED_SEARCHED);
        let found = ended.find(|id| self.state_of_dependency(id) == Some(JobState::Completed));
        self.resolve_next_dependent(
            found.and_then(|id| Some((id.clone(), waiters.first_waiting_for(id)?))),
        )
    }

    fn resolve_next_dependent(&mut self, next: Option<(JobId, JobNumber)>) -> bool {
        let Some((dependency, number)) = next else { return false };
        if self.clear(number) {
            return true; // A purged job no longer waits for anything.
        }
        let ended_as = self.state_of_dependency(&dependency).unwrap_or(JobState::Failed);
        let job = self.job_by_number(number);
        match status_after(&job, &dependency, ended_as) {
            DependencyStatus::Failed(reason) => {
                let failed = self.ended_phase(EndState::Failed);
                self.transition(number, |job| {
                    job.output_mut().failure = Some(reason.into());
                    job.phase = failed;
                });
            }
            DependencyStatus::Waiting => {
                self.indexes.dependents.remove(&dependency, number);
                let job = self.job_mut(number);
                job.remove_unmet_dependency(&dependency);
                if let Some(conditional) = job.conditions_mut() {
                    conditional.met += u32::from(ended_as == JobState::Completed);
                }
            }
            DependencyStatus::Met => {
                let freed = self.phase_after_dependencies(&job);
                self.transition(number, |job| {
                    job.clear_unmet_dependencies();
                    job.phase = freed;
                });
                self.restart_age(number);
            }
        }
        true
    }

    /// Returns the new phase of a job whose dependencies are met: the job may still have to wait for its delay.
    fn phase_after_dependencies(&self, job: &Job) -> Phase {
        let wake = match job.phase {
            Phase::Blocked(wake) => wake,
            _ => job.phase.run_at().map(WakeTime::Wall),
        };
        let still_waits = wake.filter(|wake| match *wake {
            WakeTime::Clock { at, .. } => at > self.promised_clock(),
            WakeTime::Wall(at) => at > self.wall,
        });
        still_waits.map_or(Phase::Pending, Phase::Scheduled)
    }
}

impl FoundJobOrTombstone<'_> {
    pub(crate) fn state(&self) -> JobState {
        match self {
            Self::Job(job) => job.state(),
            Self::Tombstone(_, tombstone) => tombstone.state(),
        }
    }
}

/// Finds a dependency cycle among new jobs. Returns the position of a job in the cycle.
///
/// A job waits for its dependencies and for the previous job of its group, because groups run in add order. Only jobs
/// of the same list can form a cycle, because existing jobs never wait for later ones. The search first sorts the
/// jobs topologically. From the first job that can't be sorted, it follows the first unsorted dependency of each job,
/// or else the previous job of the group, until it reaches a job with such a dependency for the second time.
pub(crate) fn find_cycle(new_jobs: &[&NewJob], are_local: bool) -> Option<usize> {
    let indexes: BTreeMap<&JobId, usize> =
        new_jobs.iter().enumerate().map(|(index, job)| (&job.id, index)).collect();
    let mut last_of = BTreeMap::new();
    let before_in_group = new_jobs.iter().enumerate().map(|(index, job)| {
        last_of.insert((job.group.as_ref()?, are_local.then_some(&job.queue)), index)
    });
    let before_in_group: Vec<Option<usize>> = before_in_group.collect();
    let dependencies = |index: usize| {
        new_jobs[index].depends_on.iter().filter_map(|dependency| indexes.get(dependency).copied())
    };
    let awaited = |index: usize| dependencies(index).chain(before_in_group[index]);
    let mut unmet: Vec<usize> = (0..new_jobs.len()).map(|index| awaited(index).count()).collect();
    let mut waiting = vec![Vec::new(); new_jobs.len()];
    for index in 0..new_jobs.len() {
        awaited(index).for_each(|other| waiting[other].push(index));
    }
    let mut ordered: Vec<usize> = (0..new_jobs.len()).filter(|index| unmet[*index] == 0).collect();
    while let Some(index) = ordered.pop() {
        for other in &waiting[index] {
            unmet[*other] -= 1;
            if unmet[*other] == 0 {
                ordered.push(*other);
            }
        }
    }
    let mut index = unmet.iter().position(|unmet| *unmet > 0)?;
    let mut walked = BTreeSet::new();
    loop {
        let dependency = dependencies(index).find(|dependency| unmet[*dependency] > 0);
        // Groups alone can't form a cycle, so at least one job in the cycle has a `depends_on` to report.
        if dependency.is_some() && !walked.insert(index) {
            return Some(index);
        }
        index = dependency.or(before_in_group[index])?;
    }
}

/// Returns the status of a job's dependencies after one of them has ended.
fn status_after(job: &Job, dependency: &JobId, ended_as: JobState) -> DependencyStatus {
    let on_failure =
        job.relations().map(|relations| relations.on_dependency_failure).unwrap_or_default();
    let has_completed = ended_as == JobState::Completed;
    let left = job.unmet().count().saturating_sub(1);
    if let Some((least, met)) = job.depends_min_progress() {
        return DependencyStatus::new(met + u32::from(has_completed), left, least, on_failure);
    }
    if !has_completed && on_failure == OnDependencyFailure::Fail {
        DependencyStatus::Failed(reason(dependency, ended_as))
    } else if left > 0 {
        DependencyStatus::Waiting
    } else {
        DependencyStatus::Met
    }
}

/// The error of a job that fails with this dependency.
pub(crate) fn reason(dependency: &JobId, ended_as: JobState) -> String {
    format!("its dependency {dependency} is {}", ended_as.as_str())
}
