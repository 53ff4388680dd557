//! Indexes over the state, so that no operation has to search all jobs.

use std::collections::{BTreeMap, BTreeSet};

use imbl::OrdMap;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::{
    Claim, ClockMs, JobId, JobNumber, JobState, QueueName, QueueRecord, RequestId, RetainedResult,
    Schedule, ScheduleName, ShareLimitChange, State, Stop, Token, TokenName, TokenRecord, WallMs,
    WorkerId,
    index::{
        by_number::JobMap,
        children::ChildIndex,
        counts::Counts,
        dependent_counts::DependentCounts,
        garbage::DeferredDrops,
        group::Groups,
        id_index::{IdIndex, JobOrTombstoneNumber},
        keyed_job_set::KeyedJobSet,
        limited_queues::LimitedQueues,
        ready::ReadyJobs,
        timers::{JobDeadlines, Timers},
    },
    jobs::{
        dependency::Dependents,
        unique::{StartStatus, UniqueIndex},
    },
    model::{
        chain,
        conditions::{DistinctNeeds, WorkerLoads},
        job::{Attempt, AttemptFlags, Job, Phase},
        lease::Lease,
    },
    queues::{
        operation::OperationExpiries,
        schedules::UnfinishedJobsBySchedule,
        share_limits::{Share, ShareLoads},
    },
    read::weight::{EstimateFootprint, StateFootprint, lost_dependency},
    workers::{session::SessionLeaseIndex, worker::LastSeenIndex},
};

/// All indexes. They are never stored: [`Indexes::from_state`] rebuilds them, and `invariants` compares them with a rebuilt
/// copy.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Indexes {
    pub(crate) ids: IdIndex,
    pub(crate) ready: ReadyJobs,
    pub(crate) timers: Timers,
    pub(crate) counts: Counts,
    pub(crate) dependents: Dependents,
    pub(crate) children: ChildIndex,
    pub(crate) groups: Groups,
    pub(crate) limited_queues: LimitedQueues,
    pub(crate) operation_expiries: OperationExpiries,
    pub(crate) last_seen: LastSeenIndex,
    /// The leased jobs of each worker, oldest grant first.
    pub(crate) jobs_by_holder: BTreeMap<WorkerId, BTreeSet<(Token, JobNumber)>>,
    pub(crate) sessions: SessionLeaseIndex,
    pub(crate) loads: WorkerLoads,
    pub(crate) distinct_needs: DistinctNeeds,
    pub(crate) dependent_counts: DependentCounts,
    pub(crate) unfinished_runs: UnfinishedJobsBySchedule,
    pub(crate) uniques: UniqueIndex,
    pub(crate) share_loads: ShareLoads,
    /// The next time of each schedule that is not paused.
    pub(crate) next_times: BTreeSet<(WallMs, ScheduleName)>,
    /// When the lease of each cancelled run ends.
    pub(crate) cancelled_run_ends: BTreeSet<(ClockMs, Token)>,
    /// When each access token expires.
    pub(crate) token_ends: BTreeSet<(WallMs, TokenName)>,
    /// The grants that each claim got. Different claims may have the same key, so callers must compare the worker and the
    /// request id of the attempt. A token is kept as its distance from the job's number, which the grants of a claim often share.
    claims: KeyedJobSet<(ClaimRequestHash, u64)>,
    /// The size of all jobs, child sets, kept results, queues, workers, operations, merged adds, times of shares, schedules and access tokens.
    pub(crate) size: StateFootprint,
    /// The part of `size` that a shortage can evict, unless other jobs need it. See [`evictable`] for stored payloads.
    pub(crate) evictable: StateFootprint,
    /// The length of all stored payloads, bytes.
    pub(crate) stored_bytes: u64,
    /// The number of unfinished jobs that have had no attempt.
    pub(crate) untried: usize,
    pub(crate) deferred_drops: DeferredDrops,
}

/// The attributes with which a job was indexed before a change, except its dependencies and its group.
pub(crate) struct PreviousIndexedFields {
    pub(crate) phase: Phase,
    times: JobDeadlines,
    size: StateFootprint,
    stage: StartStatus,
    is_untried: bool,
}

impl PreviousIndexedFields {
    pub(crate) fn was_leased(&self) -> bool {
        self.phase.lease().is_some()
    }
}

/// A short key for a claim's worker and request id ([`chain::key_of`]).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct ClaimRequestHash(u64);

/// What evicting a job with this state and size frees. A disk holds a snapshot three times and a stored payload twice, so the
/// payload counts as two thirds of its length in the snapshot.
fn evictable(state: JobState, size: StateFootprint, job: &Job) -> StateFootprint {
    if !state.is_terminal() || state == JobState::Failed {
        return StateFootprint::default();
    }
    let stored = usize::try_from(job.stored_bytes()).unwrap_or(0);
    StateFootprint { snapshot: size.snapshot + stored * 2 / 3, ..size }
}

impl Indexes {
    /// Builds the indexes of a state.
    pub(crate) fn from_state(state: &State) -> Self {
        let mut indexes = Self::default();
        indexes.dependents.version = state.version;
        indexes.ready.copy_underived_parts(&state.indexes.ready);
        for queue in state.queues.values() {
            indexes.limited_queues.enter(queue);
            indexes.size += queue.weigh();
        }
        for run in state.cancelled_runs.values() {
            indexes.enter_cancelled_run(run);
        }
        for parent in &state.cancelled_parents {
            indexes.enter_cancelled_parent(parent);
        }
        for job in state.jobs.values() {
            indexes.add(&job, state.queues.get(&job.attributes.queue));
        }
        for (number, tombstone) in state.tombstones.iter() {
            indexes.ids.insert_tombstone(&tombstone.id, number);
        }
        indexes.size += state.retained_results.values().map(RetainedResult::weigh).sum();
        indexes.evictable += state.retained_results.values().map(RetainedResult::weigh).sum();
        indexes.size += state.lost_dependencies.keys().map(lost_dependency).sum();
        indexes.size += state.schedules.values().map(Schedule::weigh).sum();
        indexes.size += state.access.tokens().map(TokenRecord::weigh).sum();
        indexes.size += state.stops.values().map(Stop::weigh).sum();
        for (parent, family) in &state.families {
            indexes.children.enter(*parent, family);
            indexes.size += family.weigh();
        }
        for (key, row) in &state.rows {
            indexes
                .children
                .rows
                .extend(state.jobs.contains_key(row.job).then_some((row.job, *key)));
            indexes.size += row.weigh();
        }
        for worker in state.workers.values() {
            indexes.last_seen.enter(worker);
            indexes.size += worker.weigh();
            indexes.sessions.follow(&worker.id, worker.session);
        }
        for remembered in state.recent_operations.values() {
            indexes.operation_expiries.enter(remembered);
            indexes.size += remembered.weigh();
        }
        for (id, merged) in &state.merged_adds {
            indexes.uniques.merged.insert((merged.until, id.clone()));
            indexes.size += (id, merged).weigh();
        }
        for (share, times) in &state.share_times {
            indexes.share_loads.ends.extend(times.next().map(|at| (at, share.clone())));
            indexes.size += (share, times).weigh();
        }
        indexes.next_times.extend(state.schedules.values().filter_map(Schedule::waits_for));
        let tokens = state.access.tokens();
        let ends = tokens.filter_map(|token| Some((token.expires_at?, token.name.clone())));
        indexes.token_ends.extend(ends);
        indexes.link(&state.jobs);
        indexes.close(&state.queues, &state.limit_changes, &indexes.share_loads.closed(state));
        // Heads of groups that are held back may have got a turn meanwhile, so the turns are copied again.
        indexes.ready.copy_underived_parts(&state.indexes.ready);
        indexes
    }

    /// Closes these shares, and the queues that claims can't use now. Requires that all jobs are indexed.
    pub(crate) fn close(
        &mut self,
        queues: &OrdMap<QueueName, QueueRecord>,
        limit_changes: &OrdMap<QueueName, ShareLimitChange>,
        shares: &[Share],
    ) {
        for share in shares {
            self.ready.set_share_open(share, false);
        }
        for (name, record) in queues {
            self.ready.set_private(name, record.placement.is_private);
            let setting = record.share_limits.max_leased;
            let is_lowering = limit_changes.get(name).is_some_and(|change| change.exceeds(setting));
            let is_open = record.is_open(self.counts.get(name).leased()) && !is_lowering;
            self.ready.set_open(name, is_open);
            self.timers.dead_letters.record_queue(name, record.exists);
        }
    }

    /// Finds the ended dependencies that jobs still wait for. Removes the heads of groups that must wait for a leased
    /// job from the ready jobs. Requires that all jobs are indexed.
    pub(crate) fn link(&mut self, jobs: &JobMap) {
        let job_of = |id: &JobId| {
            self.ids.find(id, |position| match position {
                JobOrTombstoneNumber::Job(number) => jobs.get(number).filter(|job| job.id == *id),
                JobOrTombstoneNumber::Tombstone(_) => None,
            })
        };
        for id in self.dependents.awaited() {
            match job_of(&id) {
                None => self.dependents.on_gone(&id),
                Some(job) if job.state().is_terminal() => self.dependents.on_end(&job),
                Some(_) => {}
            }
        }
        for head in self.groups.heads_held_back() {
            if let Some(job) = jobs.get(head) {
                self.ready.remove(&job);
            }
        }
    }

    /// Adds a job to the indexes. `queue` is the job's queue if one of its purges may cover the job.
    pub(crate) fn add(&mut self, job: &Job, queue: Option<&QueueRecord>) {
        let purge = queue.and_then(|queue| queue.purge_of(job.number));
        let purge = purge.filter(|_| !job.state().is_terminal());
        self.add_size(job);
        self.stored_bytes += job.stored_bytes();
        self.ids.insert_job(&job.id, job.number);
        self.counts.add(job, purge);
        self.untried += usize::from(job.is_untried());
        self.timers.enter(job);
        self.dependents.enter(job);
        self.groups.enter(job);
        self.uniques.follow(job, None, job.stage());
        if job.conditions().is_some() && !job.state().is_terminal() {
            self.distinct_needs.enter(job);
        }
        self.dependent_counts.add(job);
        if !job.state().is_terminal() {
            self.unfinished_runs.enter(job);
        }
        if let Some(lease) = job.lease() {
            self.add_lease(job, lease);
        }
        if purge.is_none() && self.is_ready(job) {
            self.ready.insert(job);
        }
        for attempt in job.attempts.iter().filter(|attempt| !attempt.has(AttemptFlags::SHORTENED)) {
            let key = ClaimRequestHash::new(&attempt.worker, &attempt.request_id);
            self.claims.insert(key.with(attempt.token, job.number), job.number);
        }
    }

    /// Counts the size of a job.
    pub(crate) fn add_size(&mut self, job: &Job) {
        let size = job.weigh();
        self.size += size;
        self.evictable += evictable(job.state(), size, job);
    }

    /// Undoes [`Indexes::add_size`].
    pub(crate) fn remove_size(&mut self, job: &Job) {
        let size = job.weigh();
        self.size -= size;
        self.evictable -= evictable(job.state(), size, job);
    }

    /// Removes a finished job that leaves the state.
    pub(crate) fn remove(&mut self, job: &Job) {
        self.remove_size(job);
        self.stored_bytes -= job.stored_bytes();
        self.ids.remove_job(&job.id, job.number);
        self.counts.remove(job);
        self.timers.leave(job);
        self.dependents.leave(job);
        self.dependents.on_gone(&job.id);
        self.dependent_counts.remove(job);
        for attempt in &job.attempts {
            self.forget(job.number, attempt);
        }
    }

    /// Removes a job before its attributes change; [`Indexes::reinsert`] must follow. No worker holds the job and no
    /// purge covers it. Its id and dependencies stay indexed.
    pub(crate) fn remove_for_edit(&mut self, job: &Job) {
        self.remove_size(job);
        self.stored_bytes -= job.stored_bytes();
        self.counts.remove(job);
        self.timers.leave(job);
        self.groups.leave(job);
        self.uniques.follow(job, job.stage(), None);
        if !job.state().is_terminal() {
            self.distinct_needs.leave(job);
            self.unfinished_runs.leave(job);
        }
        if job.phase.is_pending() {
            self.ready.remove(job);
        }
    }

    /// Adds a job again after its attributes have changed.
    pub(crate) fn reinsert(&mut self, job: &Job) {
        self.add_size(job);
        self.stored_bytes += job.stored_bytes();
        self.counts.add(job, None);
        self.timers.enter(job);
        self.groups.enter(job);
        self.uniques.follow(job, None, job.stage());
        if !job.state().is_terminal() {
            self.distinct_needs.enter(job);
            self.unfinished_runs.enter(job);
        }
        if job.phase.is_pending() && self.groups.allows_claim(job) {
            self.ready.insert(job);
        }
    }

    /// Prepares for a change of a job. The result must be passed to [`Indexes::follow`].
    pub(crate) fn before(&mut self, job: &Job) -> PreviousIndexedFields {
        self.dependents.leave(job);
        self.groups.leave(job);
        PreviousIndexedFields {
            phase: job.phase,
            times: JobDeadlines::from_job(job),
            size: job.weigh(),
            stage: job.stage(),
            is_untried: job.is_untried(),
        }
    }

    /// Updates the indexes after a change of a job. Indexes whose keys didn't change aren't touched.
    pub(crate) fn follow(&mut self, before: &PreviousIndexedFields, job: &Job) {
        self.size -= before.size;
        self.evictable -= evictable(before.phase.state(), before.size, job);
        self.add_size(job);
        self.counts.follow(before.phase.state(), job);
        self.untried =
            self.untried + usize::from(job.is_untried()) - usize::from(before.is_untried);
        self.timers.follow(before.times, job);
        self.dependents.enter(job);
        self.groups.enter(job);
        self.distinct_needs.follow(before.phase.state(), job);
        self.uniques.follow(job, before.stage, job.stage());
        self.dependent_counts.follow(before.phase.state(), job);
        match (before.phase.state().is_terminal(), job.state().is_terminal()) {
            (false, true) => self.unfinished_runs.leave(job),
            (true, false) => self.unfinished_runs.enter(job),
            _ => {}
        }
        let (old, new) = (before.phase.lease(), job.lease());
        if old.map(|lease| lease.token) != new.map(|lease| lease.token) {
            if let Some(lease) = old {
                self.remove_lease(job, lease);
            }
            if let Some(lease) = new {
                self.add_lease(job, lease);
            }
        }
        if before.phase.is_pending() {
            self.ready.remove(job);
        }
        if self.is_ready(job) {
            self.ready.insert(job);
        }
    }

    /// Adds a lease of the worker of the job's last attempt.
    fn add_lease(&mut self, job: &Job, lease: &Lease) {
        let Some(Attempt { worker, .. }) = job.attempts.last() else { return };
        self.sessions.enter(worker, lease, job.number);
        self.loads.take(worker, job);
        self.share_loads.take(job);
        let grant = (lease.token, job.number);
        match self.jobs_by_holder.get_mut(worker) {
            Some(held) => {
                held.insert(grant);
            }
            None => {
                self.jobs_by_holder.insert(worker.clone(), BTreeSet::from([grant]));
            }
        }
    }

    /// Removes a lease of the worker of the job's last attempt.
    fn remove_lease(&mut self, job: &Job, lease: &Lease) {
        let Some(Attempt { worker, .. }) = job.attempts.last() else { return };
        self.sessions.leave(worker, lease, job.number);
        self.loads.free(worker, job);
        self.share_loads.free(job);
        if let Some(held) = self.jobs_by_holder.get_mut(worker) {
            held.remove(&(lease.token, job.number));
            if held.is_empty() {
                self.jobs_by_holder.remove(worker);
            }
        }
    }

    /// Whether a worker can claim the job now.
    pub(crate) fn is_ready(&self, job: &Job) -> bool {
        job.phase.is_pending() && self.groups.allows_claim(job) && !self.is_purged(job)
    }

    /// Whether a purge covers this unfinished job.
    fn is_purged(&self, job: &Job) -> bool {
        !self.limited_queues.purging.is_empty() && self.counts.is_purged(job)
    }

    /// Remembers that a claim was granted a job.
    pub(crate) fn remember(&mut self, job: JobNumber, token: Token, claim: &Claim) {
        self.claims
            .insert(ClaimRequestHash::new(&claim.worker, &claim.request_id).with(token, job), job);
    }

    /// Forgets an attempt that the job no longer remembers.
    pub(crate) fn forget(&mut self, job: JobNumber, attempt: &Attempt) {
        let key = ClaimRequestHash::new(&attempt.worker, &attempt.request_id);
        self.claims.remove(key.with(attempt.token, job), job);
    }

    /// Returns the grants that may have gone to an earlier claim with the same request id, oldest first.
    pub(crate) fn grants_to(&self, claim: &Claim) -> impl Iterator<Item = (Token, JobNumber)> {
        let key = ClaimRequestHash::new(&claim.worker, &claim.request_id);
        let grants = self.claims.between((key, 0), (key, u64::MAX));
        let grants = grants.map(|((_, distance), job)| (Token(job.0.wrapping_add(distance)), job));
        let mut grants: Vec<_> = grants.collect();
        grants.sort_unstable();
        grants.into_iter()
    }
}

impl ClaimRequestHash {
    fn with(self, token: Token, job: JobNumber) -> (Self, u64) {
        (self, token.0.wrapping_sub(job.0))
    }

    fn new(worker: &WorkerId, request_id: &RequestId) -> Self {
        let text = request_id.as_str();
        let of_worker = xxh3_64(worker.stored_text().as_bytes());
        Self(chain::key_of(text, xxh3_64_with_seed(text.as_bytes(), of_worker)))
    }
}
