//! Read access to the state. No call here searches: each costs only as much as it returns.

use std::{
    collections::{BTreeMap, BTreeSet},
    num::NonZeroU32,
    ops::Bound,
    sync::Arc,
};

use bytes::Bytes;

use crate::{
    AttemptEnd, ClockMs, ConditionState, Conditions, Edit, Filter, GroupName, Job, JobId,
    JobNumber, JobState, Notes, OnDependencyFailure, Payload, Placement, QueueName, QueueRecord,
    QueueSettings, RetryPolicy, ShareLimits, State, Tags, Token, WallMs, WorkType, WorkerId,
    index::by_number::{JobRef, StoredJob},
    index::counts::StateCounts,
    jobs::dispatch::TAG_BYTES_MAX,
    model::{
        job::{Attempt, AttemptFlags, Phase},
        tombstone::TombstoneNumber,
    },
    state::FoundJobOrTombstone,
};

/// A job, or its tombstone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum JobOrTombstone {
    /// A job of the state.
    Job(Box<JobView>),
    /// A finished job that has left the state.
    Tombstone(TombstoneView),
}

/// All data of a job, as `GET /work/get` shows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobView {
    /// The job's number, in the order in which jobs were added. Lists continue from it.
    pub number: JobNumber,
    /// The job's id.
    pub id: JobId,
    /// The job's queue.
    pub queue: QueueName,
    /// The job's type.
    pub work_type: WorkType,
    /// The job's priority, 0–100.
    pub priority: u8,
    /// The job's state.
    pub state: JobState,
    /// The data for the worker.
    pub payload: Payload,
    /// The job's tags.
    pub tags: BTreeMap<String, String>,
    /// The length of the lease, ms, unless a claim sets another.
    pub lease_ms: u64,
    /// How many attempts the job has.
    pub max_attempts: u32,
    /// How many attempts are used: the grants, without those that were released.
    pub attempts_used: u32,
    /// How many of the used attempts ended because the lease was lost.
    pub attempts_lost: u32,
    /// Up to 32 attempts, oldest first.
    pub attempts: Vec<AttemptView>,
    /// The jobs in `depends_on`.
    pub depends_on: Vec<JobId>,
    /// The job's group.
    pub group: Option<GroupName>,
    /// The job's result, as JSON.
    pub result: Option<Bytes>,
    /// Why the job failed without an attempt; otherwise the error of the last failed attempt.
    pub error: Option<Arc<str>>,
    /// The last progress that the worker reported, as JSON.
    pub progress: Option<Bytes>,
    /// When the job was added.
    pub added_at: WallMs,
    /// When workers can claim the job. Only for scheduled jobs, and for blocked jobs with a delay.
    pub run_at: Option<WallMs>,
    /// The current lease. Only for leased jobs.
    pub lease: Option<LeaseView>,
    /// When the job finished.
    pub finished_at: Option<WallMs>,
    /// The job's optional conditions, such as its needs.
    pub conditions: Conditions,
    /// The last edits of the job, oldest first.
    pub edits: Vec<Edit>,
    /// The source queue, if the job is a moved dead letter.
    pub dead_letter_of: Option<QueueName>,
    /// The sleep or signal for which the job is released now. `run_at` is then its timeout.
    pub waiting_for: Option<crate::StepName>,
}

/// A lease, as seen at the state's cluster clock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaseView {
    /// The worker that holds the job.
    pub holder: WorkerId,
    /// The fencing token of the lease.
    pub token: Token,
    /// The remaining time of the lease, ms.
    pub lease_expires_in_ms: u64,
}

/// An attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AttemptView {
    /// The attempt's number, from 1. The number of a released attempt is used again.
    pub attempt: u32,
    /// The token of the grant.
    pub token: Token,
    /// The worker that held the job.
    pub worker: WorkerId,
    /// When the worker claimed the job.
    pub claimed_at: WallMs,
    /// When the attempt ended. `None` if it's still running.
    pub ended_at: Option<WallMs>,
    /// How the attempt ended. `None` if it's still running.
    pub end: Option<AttemptEnd>,
    /// The error that the worker reported, or its reason for a release.
    pub error: Option<Arc<str>>,
}

/// The job and the queue to which an attempt belongs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AttemptOrigin {
    /// The job's number.
    pub number: JobNumber,
    /// When the job was added.
    pub added_at: WallMs,
    /// The job's state.
    pub state: JobState,
    /// The job's queue. For an attempt from before the job moved as a dead letter: its source queue.
    pub queue: QueueName,
    /// The attempt. `None` if the job's history has no attempt with that token.
    pub attempt: Option<AttemptView>,
}

/// The data that stays of a job after it has left the state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TombstoneView {
    /// The job's id.
    pub id: JobId,
    /// The job's final state.
    pub state: JobState,
    /// The job's queue. `None` if the job left before version 6 of the log.
    pub queue: Option<QueueName>,
    /// The source queue, if the job was a moved dead letter.
    pub dead_letter_of: Option<QueueName>,
    /// The token of the job's last grant.
    pub token: Option<Token>,
    /// The job's result, as JSON. Only jobs that left before the end of their retention have one, and only for a limited time.
    pub result: Option<Bytes>,
}

/// The number of jobs, without those that have only a tombstone.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Totals {
    /// All jobs.
    pub total: u64,
    /// The jobs by state, without zeros.
    pub by_status: BTreeMap<JobState, u64>,
    /// The jobs by type, without zeros.
    pub by_type: BTreeMap<WorkType, u64>,
    /// Every queue that exists.
    pub queues: BTreeMap<QueueName, QueueTotals>,
    /// The number of tombstones: finished jobs that left the state and whose ids are still known.
    pub tombstones: u64,
}

/// A part of the [`Totals`], in a form that is cheap to copy from the state.
#[derive(Debug)]
pub struct TotalsPage {
    by_state: StateCounts,
    tombstones: u64,
    types: Vec<(WorkType, u64)>,
    queues: Vec<(QueueName, QueueCountsView)>,
}

#[derive(Debug)]
struct QueueCountsView {
    by_state: StateCounts,
    oldest_pending: Option<WallMs>,
    is_paused: bool,
    demand: u64,
}

/// The number of jobs in a queue.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct QueueTotals {
    /// The jobs by state, without zeros.
    pub by_status: BTreeMap<JobState, u64>,
    /// The number of unfinished jobs.
    pub unfinished: u64,
    /// When the first-added pending job became pending. Before log version 8: when it was added.
    pub oldest_pending: Option<WallMs>,
    /// Whether the queue is paused.
    pub is_paused: bool,
    /// How many jobs could run at once: the leased ones and those that could start, within the queue's limits.
    pub demand: u64,
}

/// The jobs that a worker holds.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HeldJobs {
    /// The number of jobs.
    pub count: usize,
    /// The jobs, up to the requested limit.
    pub jobs: Vec<JobView>,
}

/// A queue that exists, as `GET /queues/{name}` shows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueueView {
    /// The queue's name.
    pub name: QueueName,
    /// The queue's settings.
    pub settings: QueueSettings,
    /// The period of the queue's rate, ms; `None`: one second.
    pub rate_period_ms: Option<u64>,
    /// The end of the queue's timed pause, on the wall clock.
    pub paused_until: Option<WallMs>,
    /// The number of jobs in the queue.
    pub totals: QueueTotals,
    /// The total payload size of the unfinished jobs, bytes.
    pub bytes: u64,
    /// Which workers get the queue's jobs.
    pub placement: Placement,
    /// The limits of each share.
    pub share_limits: ShareLimits,
    /// When the queue gives up on a job.
    pub retry_policy: RetryPolicy,
    /// The texts that the queue keeps for others.
    pub notes: Notes,
    /// Whether a claim would get a job, if its worker fits the job.
    pub is_claimable: bool,
}

/// A worker that recently got jobs, or that was drained.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WorkerView {
    /// The worker's name.
    pub id: WorkerId,
    /// The labels from the worker's last successful claim.
    pub labels: BTreeMap<String, String>,
    /// The worker's newest session, if the worker is a command worker.
    pub session: Option<u64>,
    /// Whether the newest session was declared down.
    pub is_down: bool,
    /// Whether the worker is being drained, and so gets no new jobs.
    pub is_draining: bool,
    /// The number of jobs that the worker holds.
    pub held: usize,
    /// The time of the last grant, heartbeat or drain, with a precision of 10 s.
    pub seen_at: WallMs,
    /// The concurrency that the worker has announced.
    pub concurrency: Option<NonZeroU32>,
    /// Whether all workers of this name have stopped cleanly.
    pub is_stopped: bool,
}

/// A session that holds jobs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionView {
    /// The worker that the session belongs to.
    pub worker: WorkerId,
    /// The session's number.
    pub session: u64,
    /// The number of jobs that the session holds, at least 1.
    pub held: usize,
}

/// A job that another job depends on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DependencyView {
    /// The job's id.
    pub id: JobId,
    /// The job's state.
    pub state: JobState,
    /// The job's queue, as in [`JobOutline`].
    pub queue: Option<QueueName>,
    /// The job's result, as JSON, as long as it is kept.
    pub result: Option<Bytes>,
}

/// The few facts of a job that are shown beside another job or a schedule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobOutline {
    /// The job's id.
    pub id: JobId,
    /// The job's state.
    pub state: JobState,
    /// The job's queue. `None` if the job left the state before version 6 of the log.
    pub queue: Option<QueueName>,
    /// When the job finished. `None` if it is unfinished or has left the state.
    pub finished_at: Option<WallMs>,
}

/// The time in which the failed jobs of a queue ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FailureTimes {
    /// The earliest end.
    pub first: WallMs,
    /// The latest end.
    pub last: WallMs,
}

/// A page of a list.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Page {
    /// The jobs, in the list's order. A page may have fewer jobs than requested, or none, even before the end of the list.
    pub items: Vec<JobView>,
    /// The job to continue after. `None` at the end of the list.
    pub next: Option<JobNumber>,
}

/// How many finished jobs [`State::history`] searches at most.
const HISTORY_MAX: usize = 10_000;
/// How many of a queue's oldest and newest failed jobs [`State::failure_times`] checks, and how many of the latest failed
/// jobs of all queues.
const FAILURES_OF_QUEUE: usize = 16;
const FAILURES_OF_ALL: usize = 64;

impl State {
    /// Returns a job or its tombstone. `None` if the id is unknown, or no longer known.
    pub fn job(&self, id: &JobId) -> Option<JobOrTombstone> {
        Some(match self.find(id)? {
            FoundJobOrTombstone::Job(job) => JobOrTombstone::Job(Box::new(self.view(&job))),
            FoundJobOrTombstone::Tombstone(number, tombstone) => {
                JobOrTombstone::Tombstone(TombstoneView {
                    state: tombstone.state(),
                    token: tombstone.last_attempt.map(|last| last.token),
                    id: tombstone.id,
                    queue: tombstone.queue,
                    result: self.result_of(number),
                    dead_letter_of: tombstone.dead_letter_of,
                })
            }
        })
    }

    /// The origin of a job's attempt with this token. `None` if the job is unknown, or has left the state.
    pub fn attempt_origin(&self, id: &JobId, token: Token) -> Option<AttemptOrigin> {
        let FoundJobOrTombstone::Job(job) = self.find(id)? else { return None };
        let attempt = job.attempts.iter().find(|attempt| attempt.token == token);
        let is_from_source = attempt.is_some_and(|attempt| !attempt.has(AttemptFlags::DEAD_LETTER));
        let source = job.dead_letter_of().filter(|_| is_from_source);
        Some(AttemptOrigin {
            number: job.number,
            added_at: job.added_at,
            state: job.state(),
            queue: source.unwrap_or(&job.attributes.queue).clone(),
            attempt: attempt.map(AttemptView::from_attempt),
        })
    }

    /// The jobs that a worker holds, the oldest lease first; at most `limit` of them.
    pub fn for_worker(&self, worker: &WorkerId, limit: usize) -> HeldJobs {
        let jobs = self.leased_by(worker).take(limit);
        HeldJobs { count: self.held_by(worker), jobs: self.views(jobs) }
    }

    /// Like [`State::for_worker`], for all workers of this name.
    pub fn for_name(&self, name: &WorkerId, limit: usize) -> HeldJobs {
        let first_of = |worker| self.leased_by(worker).take(limit);
        let mut leased: Vec<_> = self.holders_named(name).flat_map(first_of).collect();
        leased.sort_by_key(|job| job.last_token());
        let jobs = self.views(leased.into_iter().take(limit));
        HeldJobs { count: self.holders_named(name).map(|worker| self.held_by(worker)).sum(), jobs }
    }

    /// The workers of this name that hold jobs.
    pub fn holders_named(&self, name: &WorkerId) -> impl Iterator<Item = &WorkerId> + use<'_> {
        self.indexes.jobs_by_holder.range(name.range_with_same_name()).map(|(worker, _)| worker)
    }

    /// The number of jobs that a worker holds.
    pub(crate) fn held_by(&self, worker: &WorkerId) -> usize {
        self.indexes.jobs_by_holder.get(worker).map_or(0, |grants| self.count_leased(grants))
    }

    /// Counts the grants that are still leased. The jobs of a purge that aren't cleared yet don't count.
    pub(crate) fn count_leased(&self, grants: &BTreeSet<(Token, JobNumber)>) -> usize {
        if self.indexes.limited_queues.purging.is_empty() {
            return grants.len();
        }
        let jobs = grants.iter().map(|(_, number)| self.job_by_number(*number));
        jobs.filter(|job| self.purged_as(job).is_none()).count()
    }

    fn leased_by(&self, worker: &WorkerId) -> impl Iterator<Item = JobRef<'_>> {
        let leased = self.indexes.jobs_by_holder.get(worker).into_iter().flatten();
        let leased = leased.map(|(_, number)| self.job_by_number(*number));
        leased.filter(|job| self.purged_as(job).is_none())
    }

    /// The number of jobs in total, by state, by type and by queue. Costs one step per queue and type, not per job.
    pub fn totals(&self) -> Totals {
        let mut totals = Totals::default();
        totals.add(self.totals_after(&totals, usize::MAX));
        totals
    }

    /// Copies the counts of the queues and types after the last ones in `seen`, at most `limit` of each. This is the smaller
    /// part of [`State::totals`]; [`Totals::add`] does the rest without the state.
    pub fn totals_after(&self, seen: &Totals, limit: usize) -> TotalsPage {
        let counts = &self.indexes.counts;
        let types = counts.by_type.range::<WorkType, _>(after_last(&seen.by_type)).take(limit);
        let queues = self.queues.range::<_, QueueName>(after_last(&seen.queues)).take(limit);
        TotalsPage {
            by_state: counts.by_state,
            tombstones: self.tombstones.len() as u64,
            types: types.map(|(work_type, count)| (work_type.clone(), *count)).collect(),
            queues: queues.map(|(name, record)| (name.clone(), self.counted(record))).collect(),
        }
    }

    /// Returns the jobs that match the filter and come after `after`, in the filter's order; at most `limit`.
    pub fn list(&self, filter: &Filter, after: Option<JobNumber>, limit: usize) -> Page {
        let mut found = Vec::new();
        let next = self.look_through(filter, after, limit, |job| found.push(Arc::clone(job)));
        let items = self.views(found.iter().map(|job| self.current(JobRef::Borrowed(job))));
        let last = items.last().filter(|_| items.len() < found.len());
        Page { next: last.map(|last| last.number).or(next), items }
    }

    /// Copies jobs, up to the first one with which their tags exceed [`TAG_BYTES_MAX`]. Writes wait meanwhile.
    fn views<'job>(&self, jobs: impl Iterator<Item = JobRef<'job>>) -> Vec<JobView> {
        let mut bytes = 0;
        let fitting = jobs.take_while(|job| {
            let fits = bytes <= TAG_BYTES_MAX;
            bytes += job.tags().map_or(0, Tags::bytes);
            fits
        });
        fitting.map(|job| self.view(&job)).collect()
    }

    /// Returns the numbers of the jobs that match the filter and come after `after`, in the filter's order; at
    /// most `limit`. Also returns the job to continue after.
    pub fn numbers(
        &self,
        filter: &Filter,
        after: Option<JobNumber>,
        limit: usize,
    ) -> (Vec<JobNumber>, Option<JobNumber>) {
        let mut found = Vec::new();
        let next = self.look_through(filter, after, limit, |job| found.push(job.number));
        (found, next)
    }

    /// The id of the job with this number. `None` if the job has left the state.
    pub fn id_of(&self, number: JobNumber) -> Option<JobId> {
        self.jobs.get(number).map(|job| job.id.clone())
    }

    /// Returns the known jobs that a job depends on, in the order in which the job names them. `None` if the job itself is
    /// unknown.
    pub fn dependencies(&self, id: &JobId) -> Option<Vec<DependencyView>> {
        let Some(FoundJobOrTombstone::Job(job)) = self.find(id) else { return None };
        let named = job.relations().into_iter().flat_map(|relations| &relations.depends_on);
        let known = named.filter_map(|id| {
            let found = self.dependency_of(&job, id)?;
            let queue = found.queue().cloned();
            let state = self.state_for_dependents(&found);
            let result = match found {
                _ if state == JobState::Failed => None,
                FoundJobOrTombstone::Job(job) => {
                    job.output().and_then(|worker_output| worker_output.result.clone())
                }
                FoundJobOrTombstone::Tombstone(number, _) => self.result_of(number),
            };
            Some(DependencyView { id: id.clone(), state, queue, result })
        });
        Some(known.collect())
    }

    /// The number of jobs that a job depends on; 0 if the job is unknown.
    pub fn dependency_count(&self, id: &JobId) -> usize {
        let Some(FoundJobOrTombstone::Job(job)) = self.find(id) else { return 0 };
        job.relations().map_or(0, |relations| relations.depends_on.len())
    }

    /// The dependencies of all unfinished jobs that have many, added up. Ending a job visits each of its dependencies. Costs O(1).
    pub fn wide_dependency_count(&self) -> usize {
        self.indexes.dependent_counts.wide_total
    }

    /// Whether a job's dependency has left the state without having completed.
    pub fn has_lost_dependency(&self, id: &JobId, dependency: &JobId) -> bool {
        matches!(self.find(id), Some(FoundJobOrTombstone::Job(job)) if self.has_lost(&job, dependency))
    }

    /// Whether a job runs by itself only if all of its dependencies have completed.
    pub fn needs_all_dependencies(&self, id: &JobId) -> bool {
        let Some(FoundJobOrTombstone::Job(job)) = self.find(id) else { return false };
        job.depends_min_progress().is_none()
            && job.relations().is_some_and(|job_relations| {
                job_relations.on_dependency_failure == OnDependencyFailure::Fail
            })
    }

    /// Returns the outline of a job. `None` if the id is unknown, or no longer known.
    pub fn outline(&self, id: &JobId) -> Option<JobOutline> {
        Some(match self.find(id)? {
            FoundJobOrTombstone::Job(job) => JobOutline::from_job(&job),
            FoundJobOrTombstone::Tombstone(_, tombstone) => {
                let state = tombstone.state();
                JobOutline { id: tombstone.id, state, queue: tombstone.queue, finished_at: None }
            }
        })
    }

    /// Returns the id of the job or batch that has added this job as a child.
    pub fn parent_of(&self, id: &JobId) -> Option<JobId> {
        let FoundJobOrTombstone::Job(job) = self.find(id)? else { return None };
        JobId::parse(job.tags()?.get(crate::PARENT_TAG)?).ok()
    }

    /// Returns the jobs that still wait for this job. The jobs of a purge that aren't cleared yet are among them, as cancelled.
    pub fn dependents(&self, id: &JobId) -> impl Iterator<Item = JobOutline> + use<'_> {
        let numbers = self.indexes.dependents.get(id);
        numbers.map(|number| JobOutline::from_job(&self.current(self.job_by_number(number))))
    }

    /// Returns when the failed jobs of a queue ended. `None` if it has none. Exact up to 32 jobs; beyond that, it checks only
    /// the jobs that are most likely the first and the last.
    pub fn failure_times(&self, queue: &QueueName) -> Option<FailureTimes> {
        let failed = self.indexes.counts.queues.get(queue)?.failed();
        let oldest = failed.iter().take(FAILURES_OF_QUEUE);
        let newest = failed.descending().take(FAILURES_OF_QUEUE);
        let latest = self.indexes.timers.failed().take(FAILURES_OF_ALL).map(|number| number.0);
        let latest = latest.filter(|number| failed.contains(*number)).take(1);
        let jobs =
            oldest.chain(newest).chain(latest).map(|oldest| self.job_by_number(JobNumber(oldest)));
        let ends: Vec<WallMs> = jobs.filter_map(|job| finished_at(&job)).collect();
        Some(FailureTimes { first: *ends.iter().min()?, last: *ends.iter().max()? })
    }

    /// The result of a job that left before the end of its retention, as long as the result is kept.
    pub(super) fn result_of(&self, tombstone: TombstoneNumber) -> Option<Bytes> {
        self.retained_results.get(&tombstone)?.result.clone()
    }

    /// Returns finished jobs that are still in the state and have one of these states, the newest first; at most `limit`.
    /// Without states, all match. Searches only the last 10,000 finished jobs.
    pub fn history(&self, states: &[JobState], limit: usize) -> Vec<JobView> {
        self.history_within(None, states, limit)
    }

    /// Like [`State::history`], for a caller that may see only some queues.
    pub fn history_within(
        &self,
        restriction: Option<&crate::QueueRestriction>,
        states: &[JobState],
        limit: usize,
    ) -> Vec<JobView> {
        let ended = self.indexes.timers.ended().take(HISTORY_MAX);
        let jobs = ended.filter_map(|number| self.jobs.stored(number));
        let jobs = jobs.filter(|job| {
            restriction.is_none_or(|restriction| restriction.has(&job.attributes().queue))
        });
        let fitting = jobs.filter(|job| states.is_empty() || states.contains(&job.state()));
        self.views(fitting.take(limit).map(StoredJob::unpack))
    }

    /// A queue. `None` if it doesn't exist.
    pub fn queue(&self, name: &QueueName) -> Option<QueueView> {
        self.queues.get(name).filter(|record| record.exists).map(|record| self.queue_view(record))
    }

    /// All queues, in the order of their names.
    pub fn queues(&self) -> Vec<QueueView> {
        self.queues_after(None, usize::MAX)
    }

    /// Returns the queues that come after `after`, in the order of their names; at most `limit`.
    pub fn queues_after(&self, after: Option<&QueueName>, limit: usize) -> Vec<QueueView> {
        self.queues_within(None, after, limit)
    }

    /// Like [`State::queues_after`], for a caller that may have only some queues. Checks the names of the others too.
    pub fn queues_within(
        &self,
        restriction: Option<&crate::QueueRestriction>,
        after: Option<&QueueName>,
        limit: usize,
    ) -> Vec<QueueView> {
        let first = after.map_or(Bound::Unbounded, Bound::Excluded);
        let records =
            self.queues.range::<_, QueueName>((first, Bound::Unbounded)).map(|(_, record)| record);
        let existing = records
            .filter(|record| record.exists && restriction.is_none_or(|own| own.has(&record.name)));
        existing.take(limit).map(|record| self.queue_view(record)).collect()
    }

    fn queue_view(&self, record: &QueueRecord) -> QueueView {
        QueueView {
            name: record.name.clone(),
            settings: record.settings.clone(),
            rate_period_ms: record.throttle.period_ms,
            paused_until: (record.throttle.paused_until)
                .map(|until| self.wall.after(until.0.saturating_sub(self.clock.0))),
            totals: self.counted(record).totals(),
            bytes: self.indexes.counts.bytes_of(&record.name),
            placement: record.placement,
            share_limits: record.share_limits,
            retry_policy: record.retry_policy.clone(),
            notes: record.notes.clone(),
            is_claimable: self.indexes.ready.is_open(&record.name)
                && self.indexes.ready.head_of(&record.name).is_some(),
        }
    }

    fn counted(&self, record: &QueueRecord) -> QueueCountsView {
        let counts = self.indexes.counts.queues.get(&record.name);
        let oldest = counts.and_then(|counts| counts.unfinished.first_pending());
        let oldest = oldest.map(|number| self.job_by_number(number));
        let by_state = counts.map_or_else(StateCounts::default, |counts| counts.by_state);
        QueueCountsView {
            by_state,
            demand: self.demand(record, by_state.leased()),
            oldest_pending: oldest.map(|job| job.phase.pending_since().unwrap_or(job.added_at)),
            is_paused: record.is_paused(),
        }
    }

    /// Shows a job as it is stored. If a purge covers the job, the caller must pass [`State::current`].
    fn view(&self, job: &Job) -> JobView {
        JobView {
            max_attempts: self.displayed_attempt_limit(job),
            ..Self::view_at(self.clock, job)
        }
    }

    /// Shows a job at this cluster clock, which affects only the lease.
    pub(crate) fn view_at(clock: ClockMs, job: &Job) -> JobView {
        let lease = job.lease().zip(job.holder()).map(|(lease, holder)| LeaseView {
            holder: holder.clone(),
            token: lease.token,
            lease_expires_in_ms: lease.remaining_ms(clock),
        });
        let report = job.output();
        JobView {
            number: job.number,
            id: job.id.clone(),
            queue: job.attributes.queue.clone(),
            work_type: job.attributes.work_type.clone(),
            priority: job.attributes.priority,
            state: job.state(),
            payload: job.payload(),
            tags: job.tags_as_map(),
            lease_ms: job.attributes.lease_ms,
            max_attempts: job.attributes.max_attempts,
            attempts_used: job.attempts_used,
            attempts_lost: job.attempts_lost,
            attempts: job.attempts.iter().map(AttemptView::from_attempt).collect(),
            depends_on: job
                .relations()
                .map_or_else(Vec::new, |relations| relations.depends_on.to_vec()),
            group: job.group().cloned(),
            result: report.and_then(|report| report.result.clone()),
            error: error_of(job),
            progress: report.and_then(|report| report.progress.clone()),
            added_at: job.added_at,
            run_at: job.phase.run_at(),
            lease,
            finished_at: finished_at(job),
            conditions: job.conditions().map(ConditionState::conditions).unwrap_or_default(),
            edits: job.edits().to_vec(),
            dead_letter_of: job.dead_letter_of().cloned(),
            waiting_for: job.current_wait().map(|wait| wait.name.clone()),
        }
    }
}

impl Totals {
    /// Adds the queues and types of a page, and takes its overall counts. Returns the number of its queues or of its types,
    /// whichever is larger.
    pub fn add(&mut self, page: TotalsPage) -> usize {
        let len = page.types.len().max(page.queues.len());
        self.total = page.by_state.total();
        self.by_status = page.by_state.nonzero();
        self.tombstones = page.tombstones;
        self.by_type.extend(page.types);
        self.queues.extend(page.queues.into_iter().map(|(name, queue)| (name, queue.totals())));
        len
    }
}

impl QueueCountsView {
    fn totals(self) -> QueueTotals {
        let Self { by_state, oldest_pending, is_paused, demand } = self;
        QueueTotals {
            by_status: by_state.nonzero(),
            unfinished: by_state.unfinished(),
            oldest_pending,
            is_paused,
            demand,
        }
    }
}

/// The range of the keys after those of a map.
fn after_last<Key: Ord, Value>(map: &BTreeMap<Key, Value>) -> (Bound<&Key>, Bound<&Key>) {
    (map.keys().next_back().map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded)
}

impl JobState {
    /// All states, in the order of a job's life.
    pub const ALL: [Self; 9] = [
        Self::Scheduled,
        Self::Blocked,
        Self::Pending,
        Self::Claimed,
        Self::Running,
        Self::Completed,
        Self::Failed,
        Self::Cancelled,
        Self::Expired,
    ];

    /// The state's name in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Scheduled => "scheduled",
            Self::Blocked => "blocked",
            Self::Pending => "pending",
            Self::Claimed => "claimed",
            Self::Running => "running",
            Self::Completed => "completed",
            Self::Failed => "failed",
            Self::Cancelled => "cancelled",
            Self::Expired => "expired",
        }
    }

    /// Whether the job is finished. Only an explicit retry changes a finished job's state.
    pub fn is_terminal(self) -> bool {
        matches!(self, Self::Completed | Self::Failed | Self::Cancelled | Self::Expired)
    }
}

impl JobOutline {
    fn from_job(job: &Job) -> Self {
        Self {
            id: job.id.clone(),
            state: job.state(),
            queue: Some(job.attributes.queue.clone()),
            finished_at: finished_at(job),
        }
    }
}

impl AttemptView {
    fn from_attempt(attempt: &Attempt) -> Self {
        let ended = attempt.ended.as_ref();
        Self {
            attempt: attempt.number,
            token: attempt.token,
            worker: attempt.worker.clone(),
            claimed_at: attempt.claimed_at,
            ended_at: ended.map(|ended| ended.at),
            end: ended.map(|ended| ended.end),
            error: ended.and_then(|ended| ended.error.clone()),
        }
    }
}

fn finished_at(job: &Job) -> Option<WallMs> {
    match &job.phase {
        Phase::Ended(ending) => Some(ending.at),
        _ => None,
    }
}

/// Why the job failed without an attempt; otherwise the error of its last failed attempt.
pub(crate) fn error_of(job: &Job) -> Option<Arc<str>> {
    if let Some(failure) = job.output().and_then(|report| report.failure.clone()) {
        return Some(failure);
    }
    if job.has_unsaved_outcomes() && job.state() == JobState::Failed {
        let error = "its attempt ended while the cluster had no space for its latest steps. Check what they did, and retry it \
                     with --from STEP or --fresh";
        return Some(error.into());
    }
    if job.marks().is_superseded && job.state() == JobState::Cancelled {
        return Some("superseded by a newer job with the same unique key".into());
    }
    let ended = job.attempts.iter().rev().filter_map(|attempt| attempt.ended.as_ref());
    ended.filter(|ended| ended.end != AttemptEnd::Released).find_map(|ended| ended.error.clone())
}
