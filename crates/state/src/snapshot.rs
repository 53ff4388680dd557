//! Snapshots: freezing a state in O(1), reading it as records, and restoring it from them.
//!
//! Derived data isn't stored; restoring rebuilds it. The records are the format. The caller frames them and adds checksums.

use std::{num::NonZeroU32, ops::Bound, sync::Arc};

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use crate::{
    AccessControl, Audit, AuditRecord, CancelledParent, CancelledRun, ChildRow, ClockMs,
    ConditionState, DeadLetterRecord, Edit, ErasedJobs, Family, GossipKeys, Job, JobHolds, JobId,
    JobMarks, JobNumber, LeaderlessTime, Limits, MergedAdd, MergedId, Notes, OperationRecord,
    PayloadBytes, PeriodUsage, Placement, QueueName, QueueRecord, RateUsage, RequestId,
    Reservation, RetainedResult, RetentionRecord, RetryPolicy, Rev, SavedState, Schedule,
    ScheduleName, SetId, ShareLimitChange, ShareLimits, ShareName, ShareTimes, State, Stop,
    StoredPayload, Throttle, Token, TokenRecord, Tombstone, UnknownVersion, Version, WallMs,
    WorkerId, WorkerRecord, WorkflowState,
    index::{
        by_number::{JobMap, StoredJob},
        ready::ShareRoundRobin,
        tombstones::Tombstones,
    },
    invariants::{self, Violation},
    model::{
        attributes::{RestoreContext, SharedAttributes, SnapshotAttributeIds},
        children::RowKey,
        tombstone::TombstoneNumber,
    },
    queues::{share_limits::Share, throttle::RateWindow},
    read::weight::EstimateFootprint,
};

/// The version of the records for a state that follows the newest rules. A state that follows earlier rules is written in the
/// format of their time, so that builds of that time can read it. This build reads the earlier formats, too.
pub const SNAPSHOT_VERSION: u32 = 14;
/// The version of the records for a state that follows the first version of the rules. It rises by one with each version of the
/// rules.
const SNAPSHOT_VERSION_FIRST: u32 = 5;

/// How many revisions a cluster may have used between a backup and its loss.
const LOST_REVS_MAX: u64 = 1 << 42;
/// More revisions than a cluster uses per ms, but few enough to last 34 years.
const REVS_PER_MS: u64 = 1 << 13;
/// The start of these 34 years: 2025-01-01.
const REVS_SINCE: WallMs = WallMs(1_735_689_600_000);
/// All revisions, and so all tokens, stay below this: up to here, JSON numbers are exact.
const REVS_MAX: u64 = 1 << 53;

/// The greatest value of a counter in a snapshot. It leaves headroom to keep counting.
const COUNTER_MAX: u64 = 1 << 62;

/// The state at one moment. Creating it is O(1), because it shares all data with the live state.
#[derive(Debug, Clone)]
pub struct StateImage {
    header: Header,
    /// The records of data that later versions of the rules added. Empty for a state that follows the first version.
    since: Vec<Record>,
    queues: OrdMap<QueueName, QueueRecord>,
    jobs: JobMap,
    tombstones: Tombstones,
    retained_results: OrdMap<TombstoneNumber, RetainedResult>,
    workers: OrdMap<WorkerId, WorkerRecord>,
    recent_operations: OrdMap<RequestId, OperationRecord>,
    merged_adds: OrdMap<MergedId, MergedAdd>,
    share_times: OrdMap<Share, ShareTimes>,
    rate_changes: OrdMap<QueueName, Option<ShareName>>,
    limit_changes: OrdMap<QueueName, ShareLimitChange>,
    lost_dependencies: OrdMap<JobId, JobNumber>,
    families: OrdMap<JobNumber, Arc<Family>>,
    rows: OrdMap<RowKey, ChildRow>,
    stops: OrdMap<JobNumber, Stop>,
    cancelled_runs: OrdMap<Token, CancelledRun>,
    cancelled_parents: OrdSet<CancelledParent>,
    erased: ErasedJobs,
    has_shortage: bool,
    turns: ShareRoundRobin,
    reservations: OrdMap<QueueName, Reservation>,
    schedules: OrdMap<ScheduleName, Schedule>,
    access: AccessControl,
    audit: Audit,
}

/// A record of a snapshot. The first record is the header. Since version 6, the version of the rules and the data of later
/// rules follow. Then come the queues, the jobs (with their shared attributes before the first job that uses them), the
/// tombstones, the workers and the operations, each kind in order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Record {
    /// The header. Exactly the first record is one.
    Header(Header),
    /// A queue that exists or still has jobs.
    Queue(QueueRecord),
    /// Attributes that many jobs share. They are numbered in their order from 0. After 10,000, the numbers start again.
    SharedAttributes(Arc<SharedAttributes>),
    /// A job.
    Job {
        /// The number of the job's [`Record::SharedAttributes`].
        attributes: u32,
        /// The job's other data.
        job: Arc<Job>,
    },
    /// The tombstone of a finished job that has left the state.
    Tombstone(Tombstone),
    /// A known worker.
    Worker(WorkerRecord),
    /// A remembered operation.
    Remembered(OperationRecord),
    /// The version of the rules that the state follows. Without this record, it is the first.
    Version(Version),
    /// The limits of the dead letters, and how many were dropped.
    DeadLetters(DeadLetterRecord),
    /// The time without a leader, as the leaders have reported it.
    LostTime(LeaderlessTime),
    /// Which workers get the jobs of a queue. Follows the queue's record, unless the placement is the default.
    Placement {
        /// The queue's name.
        queue: QueueName,
        /// The queue's placement.
        placement: Placement,
    },
    /// The first job of a queue that waits for capacity.
    Reservation {
        /// The queue's name.
        queue: QueueName,
        /// The job, with the worker that is reserved for it.
        reservation: Reservation,
    },
    /// The turn of a share that has ready jobs.
    Turn {
        /// The queue.
        queue: QueueName,
        /// How far the jobs' priority is below the highest priority.
        inverse_priority: u8,
        /// The share's name. `None` stands for the jobs without a share.
        share: Option<ShareName>,
        /// The share's turn. Lower turns come first.
        turn: u64,
    },
    /// The next turn that a share gets. Follows all records that may give a share a turn.
    NextTurn(u64),
    /// A job with conditions.
    JobWith {
        /// The number of the job's [`Record::SharedAttributes`].
        attributes: u32,
        /// The job's other data.
        job: Arc<Job>,
        /// The job's conditions.
        conditions: ConditionState,
    },
    /// The last edits of a job. Follows the job's record.
    Edits {
        /// The job's number.
        job: JobNumber,
        /// The edits, oldest first.
        edits: Vec<Edit>,
    },
    /// A schedule.
    Schedule(Box<Schedule>),
    /// The result of an evicted job. Follows all tombstones.
    Remains {
        /// The number of the job's tombstone.
        tombstone: u64,
        /// The result.
        retained_result: RetainedResult,
    },
    /// The payload of the next job is stored outside the state.
    StoredPayload(StoredPayload),
    /// An access token.
    Token(Box<TokenRecord>),
    /// The cluster refuses calls without an access token.
    Closed,
    /// A call in the audit.
    Audit {
        /// The record's number.
        number: u64,
        /// The call.
        record: Arc<AuditRecord>,
    },
    /// The keys of the gossip have changed at least once.
    GossipKeys(GossipKeys),
    /// Like [`Record::SharedAttributes`], for local jobs ([`crate::Command::Restricted`]).
    LocalAttributes(Arc<SharedAttributes>),
    /// A tombstone that knows its job's queue.
    TombstoneOf {
        /// The queue.
        queue: QueueName,
        /// The tombstone's other data.
        tombstone: Tombstone,
    },
    /// An add that was merged into another job.
    Merged {
        /// The add's own id, or its key.
        id: MergedId,
        /// What a repeat needs.
        merged: MergedAdd,
    },
    /// The limits of each share of a queue. Follows the queue's record, unless there are none.
    ShareLimits {
        /// The queue's name.
        queue: QueueName,
        /// The limits.
        limits: ShareLimits,
    },
    /// The period and the pause of a share.
    ShareTimes {
        /// The queue.
        queue: QueueName,
        /// The share.
        share: ShareName,
        /// Its times.
        times: ShareTimes,
    },
    /// When a queue gives up on a job, and its notes. Follows the queue's record, unless it has neither.
    RetryPolicy {
        /// The queue's name.
        queue: QueueName,
        /// The policy.
        policy: RetryPolicy,
        /// The notes.
        notes: Notes,
    },
    /// Like [`Record::SharedAttributes`], for jobs with marks.
    MarkedAttributes {
        /// The attributes.
        attributes: Arc<SharedAttributes>,
        /// Whether the jobs are local.
        is_local: bool,
        /// The marks.
        marks: JobMarks,
    },
    /// A job's protected delay and saved values. Follows the job's record.
    Holds(JobNumber, JobHolds),
    /// The tombstone of a moved dead letter.
    DeadLetterTombstone {
        /// The job's last queue.
        queue: QueueName,
        /// Its source queue.
        source: QueueName,
        /// The tombstone's other data.
        tombstone: Tombstone,
    },
    /// Like [`Record::ShareTimes`], with what the share has used of its period.
    SharePeriod(QueueName, ShareName, ShareTimes, PeriodUsage),
    /// A queue whose shares are being updated after a change of their rate, and the last share that is done.
    RateChange(QueueName, Option<ShareName>),
    /// The first token in the current second of a queue's rate. Follows the queue's record.
    RateWindowStart(QueueName, Token),
    /// A voter is short of disk or memory.
    Shortage,
    /// A dependency that the jobs below this number have lost.
    LostDependency(JobId, JobNumber),
    /// A failed call in the audit, which counts among the refused ones.
    FailedCall(u64, Arc<AuditRecord>),
    /// A queue is provisional. Follows the queue's record.
    ProvisionalQueue(QueueName),
    /// The end of the delay of a job that ended before it was due. Follows the job's record.
    KeptDelay(JobNumber, WallMs),
    /// The errors of a job's steps, and its mailbox. Follows [`Record::Holds`].
    Workflow(JobNumber, Arc<WorkflowState>),
    /// Like [`Record::Worker`], with the worker's concurrency and whether it has stopped.
    AnnouncedWorker(WorkerRecord, Option<NonZeroU32>, bool),
    /// The retention has been changed.
    Retention(RetentionRecord),
    /// The number of the next tombstone, after a gap.
    NextTombstone(u64),
    /// The child sets of a job. Follows all jobs.
    Family(JobNumber, Arc<Family>),
    /// A child of a set, with its index. Follows all jobs.
    ChildRow(SetId, u32, ChildRow),
    /// The saves that a job may no longer call after a retry of some steps. Follows [`Record::Holds`].
    OptionalSaves(JobNumber, (u64, u64)),
    /// A workflow that has left its path. Follows all jobs.
    Stop(JobNumber, Stop),
    /// An attempt of a cancelled job that may still run. Precedes all jobs.
    CancelledRun(Box<CancelledRun>),
    /// A queue whose shares are being updated after a change of `share_max_leased`.
    ShareLimitChange(QueueName, ShareLimitChange),
    /// A parent whose group waits until its descendants are cancelled. Precedes all jobs.
    CancelledParent(CancelledParent),
    /// When a retry or a dependency made a job wait. Follows the job's record.
    WaitingSince(JobNumber, WallMs),
    /// The period and the usage of a queue's rate, and its timed pause. Follows the queue's record.
    Throttle(QueueName, Throttle),
    /// Like [`Record::ShareTimes`], with what the share has used of its rate.
    ShareRate(QueueName, ShareName, ShareTimes, RateUsage),
    /// A word of the erased jobs: its index, and its bits.
    Erased(u64, u64),
    /// The index of the first word of the erased jobs that isn't forgotten.
    ErasedBefore(u64),
}

/// The values of the state that have no record of their own, and the number of the records that follow.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// The version of the records: at most [`SNAPSHOT_VERSION`].
    pub version: u32,
    /// The limits of the state.
    pub limits: Limits,
    /// The revision.
    pub rev: Rev,
    /// The cluster clock.
    pub clock: ClockMs,
    /// The wall clock of the last entry.
    pub wall: WallMs,
    /// The hash chain.
    pub hash: u128,
    /// The number of the next job.
    pub next_job: JobNumber,
    /// The number of the next tombstone.
    pub next_tombstone: u64,
    /// The number of queue records.
    pub queues: u64,
    /// The number of job records.
    pub jobs: u64,
    /// The number of tombstone records.
    pub tombstones: u64,
    /// The number of worker records.
    pub workers: u64,
    /// The number of operation records.
    pub recent_operations: u64,
}

/// The reason why records can't be restored to a state.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError<E> {
    /// Reading a record failed.
    #[error("failed to read a record: {0}")]
    Source(E),
    /// The first record isn't a header, or there are no records.
    #[error("the snapshot doesn't start with a header")]
    NoHeader,
    /// This build can't read the version of the records.
    #[error("the snapshot has version {found}, and this program reads {SNAPSHOT_VERSION}")]
    UnknownVersion {
        /// The version in the header.
        found: u32,
    },
    /// The revision, or the number of a job, tombstone, turn or audited call, is one that no cluster reaches.
    #[error("the snapshot is damaged: no cluster counts up to {found}")]
    CountedTooFar {
        /// The number.
        found: u64,
    },
    /// The state follows rules that this build doesn't know.
    #[error(transparent)]
    UnknownRules(#[from] UnknownVersion),
    /// A second header, or two records for the same item.
    #[error("the snapshot has a duplicate record: {what}")]
    Twice {
        /// The duplicate item, for people.
        what: String,
    },
    /// A job's shared attributes aren't stored before the job.
    #[error("the snapshot lacks the shared attributes of job {0}")]
    NoAttributes(JobId),
    /// The number of records differs from the header.
    #[error("the snapshot is incomplete: it has {found} {what}, but its header says {expected}")]
    NotWhole {
        /// The kind of the records, for people.
        what: &'static str,
        /// The number of records.
        found: u64,
        /// The number in the header.
        expected: u64,
    },
    /// The records contradict each other.
    #[error("the snapshot contradicts itself: {0}")]
    Contradiction(Violation),
}

impl StateImage {
    /// The header.
    pub fn header(&self) -> &Header {
        &self.header
    }

    /// The payloads of all jobs that are stored outside the state.
    pub fn stored_payloads(&self) -> impl Iterator<Item = StoredPayload> {
        self.jobs.after(Bound::Unbounded).filter_map(StoredJob::stored_payload)
    }

    /// The records, in the order that [`State::restore`] requires.
    pub fn records(&self) -> impl Iterator<Item = Record> {
        let header = std::iter::once(Record::Header(self.header.clone()));
        let queues = self.queues.values().flat_map(queue_records);
        let mut written = SnapshotAttributeIds::default();
        let jobs = self.jobs.values().flat_map(move |job| job_records(&job, &mut written));
        let tombstones = tombstone_records(&self.tombstones);
        let retained_results = self.retained_results.iter().map(|(tombstone, retained_result)| {
            Record::Remains { tombstone: tombstone.0, retained_result: retained_result.clone() }
        });
        let workers = self.workers.values().map(worker_record);
        let memory = self.recent_operations.values().cloned().map(Record::Remembered);
        let merged = self
            .merged_adds
            .iter()
            .map(|(id, merged)| Record::Merged { id: id.clone(), merged: merged.clone() });
        let share_times = self.share_times.iter().map(|((queue, share), times)| {
            let (queue, share, mut times) = (queue.clone(), share.clone(), times.clone());
            let rate_usage = std::mem::take(&mut times.rate_usage);
            match times.usage {
                None if rate_usage.is_empty() => Record::ShareTimes { queue, share, times },
                None => Record::ShareRate(queue, share, times, rate_usage),
                Some(usage) => Record::SharePeriod(queue, share, times, usage),
            }
        });
        let rate_changes = self
            .rate_changes
            .iter()
            .map(|(queue, done)| Record::RateChange(queue.clone(), done.clone()));
        let limit_changes = self
            .limit_changes
            .iter()
            .map(|(queue, change)| Record::ShareLimitChange(queue.clone(), change.clone()));
        let lost = self
            .lost_dependencies
            .iter()
            .map(|(id, below)| Record::LostDependency(id.clone(), *below));
        let share_times = share_times
            .chain(rate_changes)
            .chain(limit_changes)
            .chain(lost)
            .chain(self.has_shortage.then_some(Record::Shortage));
        let since = self.since.iter().cloned();
        let turns = self.turns.iter().map(|((queue, inverse_priority, share), turn)| {
            Record::Turn { queue, inverse_priority, share, turn }
        });
        let next = self.turns.next;
        let next_turn = (next > 0).then_some(Record::NextTurn(next));
        let reservations = self.reservations.iter().map(|(queue, reservation)| {
            let (queue, reservation) = (queue.clone(), reservation.clone());
            Record::Reservation { queue, reservation }
        });
        let schedules = self.schedules.values().cloned().map(Box::new).map(Record::Schedule);
        let tokens = self.access.tokens().cloned().map(Box::new).map(Record::Token);
        let closed = self.access.is_closed.then_some(Record::Closed);
        let gossip_keys =
            Some(self.access.gossip_keys).filter(|keys| *keys != GossipKeys::default());
        let audit = self.audit.records().map(|(number, record, is_failure)| {
            let record = Arc::clone(record);
            if is_failure {
                Record::FailedCall(number, record)
            } else {
                Record::Audit { number, record }
            }
        });
        let before = header.chain(since).chain(turns).chain(reservations).chain(schedules);
        before
            .chain(tokens)
            .chain(closed)
            .chain(gossip_keys.map(Record::GossipKeys))
            .chain(audit)
            .chain(merged)
            .chain(share_times)
            .chain(self.cancelled_runs.values().cloned().map(Box::new).map(Record::CancelledRun))
            .chain(self.cancelled_parents.iter().cloned().map(Record::CancelledParent))
            .chain(erased_records(&self.erased))
            .chain(queues)
            .chain(jobs)
            .chain(self.stops.iter().map(|(job, stop)| Record::Stop(*job, stop.clone())))
            .chain(
                self.families.iter().map(|(job, family)| Record::Family(*job, Arc::clone(family))),
            )
            .chain(self.rows.iter().map(|(key, row)| Record::ChildRow(key.0, key.1, row.clone())))
            .chain(tombstones)
            .chain(retained_results)
            .chain(workers)
            .chain(memory)
            .chain(next_turn)
    }
}

fn tombstone_records(tombstones: &Tombstones) -> impl Iterator<Item = Record> {
    let mut expected = tombstones.next().0 - tombstones.len() as u64;
    let records = tombstones.iter().map(|(number, mut tombstone)| {
        let record = match (tombstone.queue.take(), tombstone.dead_letter_of.take()) {
            (None, _) => Record::Tombstone(tombstone),
            (Some(queue), None) => Record::TombstoneOf { queue, tombstone },
            (Some(queue), Some(source)) => Record::DeadLetterTombstone { queue, source, tombstone },
        };
        (number.0, Some(record))
    });
    records.chain([(tombstones.next().0, None)]).flat_map(move |(number, record)| {
        let gap = (number != expected).then_some(Record::NextTombstone(number));
        expected = number + 1;
        gap.into_iter().chain(record)
    })
}

fn erased_records(erased: &ErasedJobs) -> impl Iterator<Item = Record> {
    let first = (erased.first_word > 0).then_some(Record::ErasedBefore(erased.first_word));
    first.into_iter().chain(erased.words.iter().map(|(index, bits)| Record::Erased(*index, *bits)))
}

fn worker_record(worker: &WorkerRecord) -> Record {
    if worker.has_announced() {
        Record::AnnouncedWorker(worker.clone(), worker.concurrency, worker.is_stopped)
    } else {
        Record::Worker(worker.clone())
    }
}

fn queue_records(queue: &QueueRecord) -> impl Iterator<Item = Record> {
    let (name, placement) = (queue.name.clone(), queue.placement);
    let has_one = placement != Placement::default();
    let placement = has_one.then_some(Record::Placement { queue: name, placement });
    let limits =
        Some(queue.share_limits).filter(|share_limits| *share_limits != ShareLimits::default());
    let limits = limits.map(|limits| Record::ShareLimits { queue: queue.name.clone(), limits });
    let (policy, notes) = (queue.retry_policy.clone(), queue.notes.clone());
    let has_one = policy != RetryPolicy::default() || notes != Notes::default();
    let policy = has_one.then(|| Record::RetryPolicy { queue: queue.name.clone(), policy, notes });
    let window = queue.window.and_then(|rate_window| {
        Some(Record::RateWindowStart(queue.name.clone(), rate_window.first_token?))
    });
    let provisional = queue.is_provisional.then(|| Record::ProvisionalQueue(queue.name.clone()));
    let throttle = (queue.throttle != Throttle::default())
        .then(|| Record::Throttle(queue.name.clone(), queue.throttle.clone()));
    [Record::Queue(queue.clone())]
        .into_iter()
        .chain(provisional)
        .chain(window)
        .chain(throttle)
        .chain(placement)
        .chain(limits)
        .chain(policy)
}

fn job_records(
    job: &Arc<Job>,
    written: &mut SnapshotAttributeIds,
) -> impl Iterator<Item = Record> + use<> {
    let (number, is_new) = written.number_of(&job.attributes);
    let attributes = is_new.then(|| {
        let (attributes, is_local) = (Arc::clone(&job.attributes), job.attributes.is_local);
        match job.attributes.marks.as_deref().cloned() {
            Some(marks) => Record::MarkedAttributes { attributes, is_local, marks },
            None if is_local => Record::LocalAttributes(attributes),
            None => Record::SharedAttributes(attributes),
        }
    });
    let holds = job.holds().map(|holds| Record::Holds(job.number, holds.clone()));
    let workflow =
        job.saved().and_then(|saved| Some(Record::Workflow(job.number, saved.workflow.clone()?)));
    let optional = job.saved().map(|saved| saved.optional).filter(|entry| entry.1 > 0);
    let optional = optional.map(|sequences| Record::OptionalSaves(job.number, sequences));
    let holds = holds.into_iter().chain(workflow).chain(optional);
    let edits = (!job.edits().is_empty())
        .then(|| Record::Edits { job: job.number, edits: job.edits().to_vec() });
    let delay = job.phase.kept_delay().map(|run_at| Record::KeptDelay(job.number, run_at));
    let waiting = job.waiting_since().map(|since| Record::WaitingSince(job.number, since));
    let times = delay.into_iter().chain(waiting);
    let stored = job.payload.stored().copied().map(Record::StoredPayload);
    let (attributes_number, job) = (number, Arc::clone(job));
    let job = match job.conditions().cloned() {
        None => Record::Job { attributes: attributes_number, job },
        Some(conditions) => Record::JobWith { attributes: attributes_number, job, conditions },
    };
    attributes.into_iter().chain(stored).chain([job]).chain(edits).chain(holds).chain(times)
}

impl State {
    /// Prepares a state from a backup for the successor of a lost cluster that starts now. The successor's revisions, and so
    /// its tokens, are higher than those of every cluster that started with this backup: the lost cluster and earlier
    /// successors. `None` if too few revisions are left.
    pub fn succeeded(mut self, now: WallMs) -> Option<Self> {
        let by_time = now.0.saturating_sub(REVS_SINCE.0).saturating_mul(REVS_PER_MS);
        self.rev.0 = (self.rev.0 + LOST_REVS_MAX).max(by_time);
        // The Raft attributes of the successor start again.
        self.leaderless_time.term = 0;
        (self.rev.0 < REVS_MAX - LOST_REVS_MAX).then_some(self)
    }

    /// Freezes the state at this moment, in O(1).
    pub fn freeze(&self) -> StateImage {
        let is_first = self.version == Version::default();
        let mut since = if is_first {
            Vec::new()
        } else {
            vec![
                Record::Version(self.version),
                Record::DeadLetters(self.dead_letters),
                Record::LostTime(self.leaderless_time),
            ]
        };
        if self.retention != RetentionRecord::default() {
            since.push(Record::Retention(self.retention.clone()));
        }
        let header = Header {
            version: SNAPSHOT_VERSION_FIRST + self.version.0 - 1,
            limits: self.limits,
            rev: self.rev,
            clock: self.clock,
            wall: self.wall,
            hash: self.hash,
            next_job: self.next_job,
            next_tombstone: self.tombstones.next().0,
            queues: self.queues.len() as u64,
            jobs: self.jobs.len() as u64,
            tombstones: self.tombstones.len() as u64,
            workers: self.workers.len() as u64,
            recent_operations: self.recent_operations.len() as u64,
        };
        StateImage {
            header,
            since,
            queues: self.queues.clone(),
            jobs: self.jobs.clone(),
            tombstones: self.tombstones.clone(),
            retained_results: self.retained_results.clone(),
            workers: self.workers.clone(),
            recent_operations: self.recent_operations.clone(),
            merged_adds: self.merged_adds.clone(),
            share_times: self.share_times.clone(),
            rate_changes: self.rate_changes.clone(),
            limit_changes: self.limit_changes.clone(),
            lost_dependencies: self.lost_dependencies.clone(),
            families: self.families.clone(),
            rows: self.rows.clone(),
            stops: self.stops.clone(),
            cancelled_runs: self.cancelled_runs.clone(),
            cancelled_parents: self.cancelled_parents.clone(),
            erased: self.erased.clone(),
            has_shortage: self.has_shortage,
            turns: self.indexes.ready.turns().clone(),
            reservations: self.indexes.ready.reservations.by_queue().clone(),
            schedules: self.schedules.clone(),
            access: self.access.clone(),
            audit: self.audit.clone(),
        }
    }

    /// Restores a state from [`StateImage::records`]. The result equals the frozen state.
    pub fn restore<E>(
        records: impl IntoIterator<Item = Result<Record, E>>,
    ) -> Result<Self, RestoreError<E>> {
        let mut records = records.into_iter();
        let first = records.next().transpose().map_err(RestoreError::Source)?;
        let Some(Record::Header(header)) = first else { return Err(RestoreError::NoHeader) };
        if !(SNAPSHOT_VERSION_FIRST..=SNAPSHOT_VERSION).contains(&header.version) {
            return Err(RestoreError::UnknownVersion { found: header.version });
        }
        check_counter(header.rev.0.max(header.next_job.0).max(header.next_tombstone))?;
        let mut state = Self::from_header(&header);
        let mut attributes = RestoreContext::default();
        for record in records {
            state.take(record.map_err(RestoreError::Source)?, &mut attributes)?;
        }
        state.jobs.pack_edited();
        state.check_counts(&header)?;
        state.indexes.link(&state.jobs);
        let closed_shares = state.indexes.share_loads.closed(&state);
        state.indexes.close(&state.queues, &state.limit_changes, &closed_shares);
        invariants::check_parts(&state).map_err(RestoreError::Contradiction)?;
        Ok(state)
    }

    fn from_header(header: &Header) -> Self {
        let oldest_tombstone = header.next_tombstone.saturating_sub(header.tombstones);
        Self {
            limits: header.limits,
            rev: header.rev,
            clock: header.clock,
            wall: header.wall,
            hash: header.hash,
            next_job: header.next_job,
            // Each tombstone record raises the number by one.
            tombstones: Tombstones::from(TombstoneNumber(oldest_tombstone)),
            ..Self::default()
        }
    }

    #[expect(clippy::too_many_lines, reason = "one short arm for each kind of record")]
    fn take<E>(
        &mut self,
        record: Record,
        read: &mut RestoreContext,
    ) -> Result<(), RestoreError<E>> {
        let mut twice = None;
        match record {
            Record::Header(_) => twice = Some("the header".to_owned()),
            Record::Queue(queue) => {
                self.indexes.limited_queues.enter(&queue);
                self.indexes.size += queue.weigh();
                let name = queue.name.clone();
                twice =
                    self.queues.insert(name, queue).map(|queue| format!("queue {}", queue.name));
            }
            Record::SharedAttributes(attributes) => read.push(attributes),
            Record::LocalAttributes(mut attributes) => {
                Arc::make_mut(&mut attributes).is_local = true;
                read.push(attributes);
            }
            Record::StoredPayload(stored) => read.stored_payload = Some(stored),
            Record::Job { attributes, job } => {
                twice = self.restore_job(job, None, read, attributes)?;
            }
            Record::JobWith { attributes, job, conditions } => {
                twice = self.restore_job(job, Some(conditions), read, attributes)?;
            }
            Record::Turn { queue, inverse_priority, share, turn } => {
                self.indexes.ready.remember_turn((queue, inverse_priority, share), turn);
            }
            Record::NextTurn(next) => self.indexes.ready.set_next_turn(check_counter(next)?),
            Record::Placement { queue, placement } => {
                self.restore_setting(&queue, |record| record.placement = placement);
            }
            Record::ShareLimits { queue, limits } => {
                self.restore_setting(&queue, |record| record.share_limits = limits);
            }
            Record::RetryPolicy { queue, policy, notes } => {
                self.restore_setting(&queue, |record| {
                    (record.retry_policy, record.notes) = (policy, notes);
                });
            }
            Record::ShareTimes { queue, share, times } => {
                let share = (queue, share);
                twice = self.store_share_times(&share, times).map(|_| format!("share {}", share.1));
            }
            Record::Merged { id, merged } => {
                let is_first = self.remember_merged(id.clone(), merged);
                twice = (!is_first).then(|| format!("merged add {id:?}"));
            }
            Record::Reservation { queue, reservation } => {
                self.indexes.ready.reservations.remember(queue, reservation);
            }
            Record::Tombstone(tombstone) => self.enter_tombstone(&tombstone),
            Record::TombstoneOf { queue, tombstone } => {
                self.enter_tombstone(&Tombstone { queue: Some(queue), ..tombstone });
            }
            Record::Remains { tombstone, retained_result } => {
                self.insert_retained_result(TombstoneNumber(tombstone), retained_result);
            }
            Record::Worker(worker) => {
                twice = self.store_worker(worker).map(|worker| format!("worker {}", worker.id));
            }
            Record::AnnouncedWorker(worker, concurrency, is_stopped) => {
                let worker = WorkerRecord { concurrency, is_stopped, ..worker };
                return self.take(Record::Worker(worker), read);
            }
            Record::Remembered(remembered) => {
                let earlier = self.remember_operation(remembered);
                twice = earlier.map(|remembered| format!("operation {}", remembered.request_id));
            }
            Record::Version(version) => {
                version.check()?;
                self.version = version;
                self.indexes.dependents.version = version;
            }
            Record::DeadLetters(record) => self.dead_letters = record,
            Record::Edits { job, edits } => {
                if self.jobs.contains_key(job) {
                    self.edit_size(job, |job| job.remember_edits(edits));
                }
            }
            Record::Schedule(schedule) => {
                twice = self
                    .store_schedule(*schedule)
                    .map(|schedule| format!("schedule {}", schedule.name));
            }
            Record::Token(token) => {
                twice = self
                    .store_token(*token)
                    .map(|token_record| format!("access token {}", token_record.name));
            }
            Record::GossipKeys(keys) => self.access.gossip_keys = keys,
            Record::Closed => self.access.is_closed = true,
            Record::Audit { number, record } => twice = self.restore_call(number, record, false)?,
            Record::FailedCall(number, record) => {
                twice = self.restore_call(number, record, true)?;
            }
            Record::LostTime(lost_time) => self.leaderless_time = lost_time,
            Record::MarkedAttributes { attributes, is_local, marks } => {
                read.push(Arc::new(SharedAttributes {
                    is_local,
                    marks: marks.into_stored(),
                    ..Arc::unwrap_or_clone(attributes)
                }));
            }
            Record::Holds(job, holds) => {
                if self.jobs.contains_key(job) {
                    let saved = holds.saved.as_deref();
                    saved
                        .map_or(Ok(()), invariants::check_saved)
                        .map_err(RestoreError::Contradiction)?;
                    self.edit_holds(job, |job_holds| *job_holds = holds);
                }
            }
            Record::DeadLetterTombstone { queue, source, tombstone } => {
                self.enter_tombstone(&Tombstone {
                    queue: Some(queue),
                    dead_letter_of: Some(source),
                    ..tombstone
                });
            }
            Record::SharePeriod(queue, share, mut times, usage) => {
                times.usage = Some(usage);
                return self.take(Record::ShareTimes { queue, share, times }, read);
            }
            Record::ShareRate(queue, share, mut times, rate_usage) => {
                times.rate_usage = rate_usage;
                return self.take(Record::ShareTimes { queue, share, times }, read);
            }
            Record::Throttle(queue, throttle) => {
                self.restore_setting(&queue, |record| record.throttle = throttle);
            }
            Record::Erased(index, bits) => {
                twice = self.erased.words.insert(index, bits).map(|_| "erased jobs".to_owned());
            }
            Record::ErasedBefore(index) => self.erased.first_word = index,
            Record::ShareLimitChange(queue, change) => _ = self.limit_changes.insert(queue, change),
            Record::RateChange(queue, done) => _ = self.rate_changes.insert(queue, done),
            Record::RateWindowStart(queue, token) => {
                self.restore_setting(&queue, |record| {
                    record.window = record
                        .window
                        .map(|rate_window| RateWindow { first_token: Some(token), ..rate_window });
                });
            }
            Record::Retention(retention) => self.retention = retention,
            Record::NextTombstone(next) => {
                let is_new = self.tombstones.skip_to(TombstoneNumber(check_counter(next)?));
                twice = (!is_new).then(|| format!("tombstone number {next}"));
            }
            Record::Family(parent, family) => {
                self.indexes.children.enter(parent, &family);
                self.indexes.size += family.weigh();
                twice = self.families.insert(parent, family).map(|_| format!("sets of {parent:?}"));
            }
            Record::ChildRow(set, index, row) => {
                twice = (!self.insert_row((set, index), row)).then(|| format!("row of {set:?}"));
            }
            Record::Stop(job, stop) => self.insert_stop(job, stop),
            Record::CancelledRun(run) => {
                twice = (!self.insert_cancelled_run(*run)).then(|| "a cancelled run".to_owned());
            }
            Record::CancelledParent(parent) => {
                let is_new = self.insert_cancelled_parent(parent);
                twice = (!is_new).then(|| "a cancelled parent".to_owned());
            }
            Record::Shortage => self.has_shortage = true,
            Record::LostDependency(id, below) => self.set_lost(&id, Some(below)),
            Record::ProvisionalQueue(queue) => {
                self.restore_setting(&queue, |record| record.is_provisional = true);
            }
            Record::Workflow(job, workflow) => {
                if let Some(saved) = self.jobs.get(job).and_then(|job| job.saved().cloned()) {
                    let saved =
                        SavedState { workflow: Some(workflow), ..Arc::unwrap_or_clone(saved) };
                    invariants::check_saved(&saved).map_err(RestoreError::Contradiction)?;
                    self.edit_holds(job, |holds| holds.saved = Some(Arc::new(saved)));
                }
            }
            Record::OptionalSaves(job, optional) => {
                if self.jobs.get(job).is_some_and(|job| job.saved().is_some()) {
                    self.edit_holds(job, |holds| {
                        Arc::make_mut(holds.saved.get_or_insert_default()).optional = optional;
                    });
                }
            }
            Record::KeptDelay(job, run_at) => {
                if self.jobs.contains_key(job) {
                    self.edit_size(job, |job| job.phase.keep_delay(run_at));
                }
            }
            Record::WaitingSince(job, since) => {
                if self.jobs.contains_key(job) {
                    self.edit_size(job, |job| job.set_waiting_since(since));
                }
            }
        }
        twice.map_or(Ok(()), |what| Err(RestoreError::Twice { what }))
    }

    /// Adds a call to the audit. Returns its description if its number is taken.
    fn restore_call<E>(
        &mut self,
        number: u64,
        record: Arc<AuditRecord>,
        is_failure: bool,
    ) -> Result<Option<String>, RestoreError<E>> {
        let is_first = self.audit.insert(check_counter(number)?, record, is_failure);
        Ok((!is_first).then(|| format!("call {number} of the audit")))
    }

    fn restore_setting(&mut self, queue: &QueueName, edit: impl FnOnce(&mut QueueRecord)) {
        if let Some(record) = self.queues.get_mut(queue) {
            self.indexes.limited_queues.leave(record);
            self.indexes.size -= record.weigh();
            edit(record);
            self.indexes.size += record.weigh();
            self.indexes.limited_queues.enter(record);
        }
    }

    /// Adds a job to the state. If its number is already taken, describes the earlier job.
    fn restore_job<E>(
        &mut self,
        mut job: Arc<Job>,
        conditional: Option<ConditionState>,
        read: &mut RestoreContext,
        attributes: u32,
    ) -> Result<Option<String>, RestoreError<E>> {
        let stored_payload = read.stored_payload.take();
        let attributes = read.get(attributes);
        let attributes = attributes.ok_or_else(|| RestoreError::NoAttributes(job.id.clone()))?;
        let taken = Arc::make_mut(&mut job);
        taken.attributes = self.attributes.share(Arc::clone(attributes));
        taken.share_names(read.job.take().as_deref());
        if let Some(stored) = stored_payload {
            taken.payload = PayloadBytes::Stored(stored);
        }
        if let Some(mut conditional) = conditional {
            conditional.needs = self.needs.share(conditional.needs);
            taken.optional_fields.get_or_insert_default().conditions = Some(Box::new(conditional));
        }
        self.indexes.add(&job, self.queues.get(&job.attributes.queue));
        read.job = Some(Arc::clone(&job));
        let twice = self.jobs.insert(job.number, job);
        Ok(twice.map(|job| format!("job number {}", job.number.0)))
    }

    fn check_counts<E>(&self, header: &Header) -> Result<(), RestoreError<E>> {
        let counted = [
            ("queues", self.queues.len() as u64, header.queues),
            ("jobs", self.jobs.len() as u64, header.jobs),
            ("tombstones", self.tombstones.len() as u64, header.tombstones),
            ("workers", self.workers.len() as u64, header.workers),
            ("operations", self.recent_operations.len() as u64, header.recent_operations),
        ];
        match counted.into_iter().find(|(_, found, expected)| found != expected) {
            Some((what, found, expected)) => Err(RestoreError::NotWhole { what, found, expected }),
            None => Ok(()),
        }
    }
}

/// Returns a counter from a snapshot, unless it is above [`COUNTER_MAX`].
fn check_counter<E>(found: u64) -> Result<u64, RestoreError<E>> {
    if found > COUNTER_MAX { Err(RestoreError::CountedTooFar { found }) } else { Ok(found) }
}
