//! The size of the state, in memory and in a snapshot. The size of the process alone doesn't show whether there is headroom,
//! because the process keeps the memory that a purge has freed; and the last snapshot doesn't show the size of the next.
//!
//! Whatever has a size of its own is counted when it enters or leaves the state. Indexes with entries of one size are counted by
//! their lengths. The constants for memory include the unused part of B-trees, and `tests` holds them against the allocator. A
//! name that several records share counts for each, because each may have its own copy after a restart.
//!
//! The constants for snapshots follow from the format: a record begins with 8 bytes, a text, list or map with 8, a variant with
//! 4, and an option with 1.

use std::{
    collections::BTreeMap,
    iter::Sum,
    ops::{Add, AddAssign, Mul, SubAssign},
};

use crate::{
    AddedJob, CancelledParent, CancelledRun, ChildCounts, ChildRow, Claim, CommandReply,
    ConditionState, Edit, EditedField, Family, GroupName, Job, JobId, KEY_BYTES_MAX, MergedAdd,
    MergedId, Need, Needs, Notes, OperationRecord, QueueName, QueueRecord, Recurrence,
    RetainedResult, RetentionRecord, RetryPolicy, SavedState, Schedule, ShareName, ShareTimes,
    State, StepName, Stop, Throttle, TokenRecord, Version, WorkerRecord, WorkflowState,
    index::{group::FifoKey, indexes::Indexes, ready::ShareKey},
    jobs::shortage::SHORT_ERROR_BYTES,
    model::{
        attributes::SharedAttributes,
        children::ChildSet,
        job::{Attempt, AttemptFlags, JobRelations, OptionalFields, WorkerOutput},
        packed_job::PackableJob,
    },
    queues::{purge::Purge, share_limits::Share},
};

/// The size of a part of the state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct StateFootprint {
    /// An estimate of its memory, with its entries in the indexes, bytes.
    pub(crate) memory: usize,
    /// An upper bound of its records in a snapshot, bytes.
    pub(crate) snapshot: usize,
}

const fn size(memory: usize, snapshot: usize) -> StateFootprint {
    StateFootprint { memory, snapshot }
}

/// The header, and the other records that exist at most once.
const SINGLE_RECORDS: StateFootprint = size(0, 512);

// The parts of a job, without their texts.

/// A lease is longer than other phases, but its attempt has no end yet.
const JOB: StateFootprint = size(280, 94);
/// The memory of a packed job instead of all other parts, with its entries in the indexes.
const PACKED_JOB_BYTES: usize = 186;
const KEPT_DELAY: StateFootprint = size(0, 24);
const STORED_PAYLOAD: StateFootprint = size(0, 28);
const ATTEMPT: StateFootprint = size(240, 76);
/// An attempt that ended in a shortage, with the longest error. It isn't in the index of claims, and shares its names.
const SHORT_ATTEMPT: StateFootprint = size(144 + SHORT_ERROR_BYTES, 78 + SHORT_ERROR_BYTES);
const HOLDS: StateFootprint = size(24, 26);
const SAVED: StateFootprint = size(184, 70);
/// The record of [`SavedState::optional`].
const OPTIONAL: StateFootprint = size(0, 36);
const SAVED_VALUE: StateFootprint = size(104, 32);
const WAIT: StateFootprint = size(112, 45);
const WORKFLOW: StateFootprint = size(200, 105);
const STEP_ERROR: StateFootprint = size(176, 62);
const RECEIVE: StateFootprint = size(110, 10);
/// A message in a receive, which already has the space for its fields.
const READ_MESSAGE: StateFootprint = size(40, 40);
const MESSAGE: StateFootprint = size(104, 40);
const MESSAGE_KEY: StateFootprint = size(10, 8);
const MARKS: StateFootprint = size(48, 21);
const EXTRAS: StateFootprint = size(80, 20);
/// The record of [`OptionalFields::waiting_since`].
const WAITING_SINCE: StateFootprint = size(0, 28);
const TAGS: StateFootprint = size(24, 0);
const TAG: StateFootprint = size(3, 16);
const RELATIONS: StateFootprint = size(90, 29);
const REPORT: StateFootprint = size(150, 35);
/// The reply about the jobs in a `then`, and each of these jobs.
const THEN: StateFootprint = size(380, 16);
const ADDED: StateFootprint = size(100, 33);
const CONDITIONS: StateFootprint = size(100, 44);
const EDITS: StateFootprint = size(16, 24);
const EDIT: StateFootprint = size(160, 25);
const EDITED: StateFootprint = size(0, 12);
/// A name in a list.
const LISTED: StateFootprint = size(36, 8);

// The other records, without their texts.
const ATTRIBUTES: StateFootprint = size(260, 69);
pub(crate) const TOMBSTONE: StateFootprint = size(31, 59);
pub(crate) const TOMBSTONE_BLOCK: StateFootprint = size(200, 0);
/// A run may follow a gap in the numbers, which takes a record.
pub(crate) const TOMBSTONE_RUN: StateFootprint = size(40, 16);
/// With the most earlier periods.
const RETENTION: StateFootprint = size(0, 300);
const REMAINS: StateFootprint = size(170, 41);
/// With its entries in the indexes of sweeps and of open sets.
const FAMILY: StateFootprint = size(230, 41);
const CANCELLED_RUN: StateFootprint = size(350, 72);
const CANCELLED_PARENT: StateFootprint = size(100, 20);
/// An ancestor whose dependents a cancelled run holds.
const HELD_ANCESTOR: StateFootprint = size(120, 17);
/// A line that a cancelled run or parent holds, with a node of its map of holds.
const HELD_LINE: StateFootprint = size(400, 17);
const STOP: StateFootprint = size(150, 57);
const CHILD_SET: StateFootprint = size(198, 108);
const CHILD_ROW: StateFootprint = size(240, 68);
const LOST_DEPENDENCY: StateFootprint = size(80, 24);
const QUEUE: StateFootprint = size(710, 174);
const THROTTLE: StateFootprint = size(32, 56);
/// A list of slices may have twice the capacity that it needs.
const RATE_SLICE: StateFootprint = size(64, 32);
const RATE_USAGE: StateFootprint = size(96, 12);
const ERASED_WORD: StateFootprint = size(48, 24);
const RETRY_POLICY: StateFootprint = size(150, 48);
const PURGE: StateFootprint = size(250, 44);
/// A job that a purge doesn't cover.
pub(crate) const SPARED: StateFootprint = size(16, 8);
const TURN: StateFootprint = size(400, 34);
/// The map that holds the turns of a queue, and the other trees that its first share allocates.
pub(crate) const TURNS_OF_QUEUE: StateFootprint = size(1000, 0);
/// With the longest names.
const RESERVATION: StateFootprint = size(250, 306);
const WORKER: StateFootprint = size(330, 51);
const ANNOUNCED_WORKER: StateFootprint = size(330, 57);
const OPERATION: StateFootprint = size(280, 66);
const MERGED: StateFootprint = size(290, 60);
const SHARE_TIMES: StateFootprint = size(334, 66);
/// With the longest names.
const RATE_CHANGE: StateFootprint = size(100, 153 + KEY_BYTES_MAX);
const SHARE_LIMIT_CHANGE: StateFootprint = size(132, 171 + KEY_BYTES_MAX);
const SCHEDULE: StateFootprint = size(1100, 300);
const TOKEN: StateFootprint = size(520, 120);
/// What a record of the audit takes beyond the bytes that the audit's limits count.
const AUDIT_RECORD: StateFootprint = size(130, 4);
/// An entry in a map of texts, and a node of such a map, which has space for 11 entries.
const MAP_ENTRY: StateFootprint = size(16, 20);
const MAP_NODE: StateFootprint = size(560, 0);

// The entries of indexes, bytes.
const WORK_TYPE_BYTES: usize = 230;
const QUEUE_WITH_JOBS_BYTES: usize = 960;
const QUEUE_WITH_READY_JOBS_BYTES: usize = 560;
/// A line of a group.
const GROUP_BYTES: usize = 150;
const UNMET_DEPENDENCY_BYTES: usize = 40;
const NEEDED_JOB_BYTES: usize = 52;
const LIVE_CHILD_BYTES: usize = 30;
const SCHEDULE_UNDER_WAY_BYTES: usize = 340;
/// A worker or a session that holds jobs.
const HOLDER_BYTES: usize = 280;
/// A worker whose jobs use its capacity.
const LOAD_BYTES: usize = 380;
const UNIQUE_JOB_BYTES: usize = 44;
/// A share that has leased jobs or is closed, and a queue whose shares have leased jobs.
const SHARE_BYTES: usize = 60;
const QUEUE_WITH_BUSY_SHARES_BYTES: usize = 360;
const LANE_BYTES: usize = 160;
/// With most of the tree that the first lane with needs of a queue or a share allocates.
const LANE_WITH_NEEDS_BYTES: usize = 1000;

/// With more queues that have shares or limits, a claim that names no queue is assumed to visit all lanes.
const QUEUES_COUNTED_MAX: usize = 100;

impl State {
    /// The approximate memory of the state, bytes, without stored payloads. The allocator hands out at most 1.3 times as much.
    /// Costs O(1).
    pub fn weight(&self) -> u64 {
        (self.size_of_records().memory + self.indexes.entries_bytes()) as u64
    }

    /// An upper bound of the state's records in a snapshot, bytes: for each, 4 bytes of length and its bincode. Stored payloads
    /// aren't included. Costs O(1).
    pub fn snapshot_bytes(&self) -> u64 {
        self.size_of_records().snapshot as u64
    }

    /// What evicting all finished jobs and their results would free, without the failed ones, which stay: of
    /// [`State::weight`], and of [`State::snapshot_bytes`] with two thirds of the stored payloads. Costs O(1).
    pub fn evictable_bytes(&self) -> (u64, u64) {
        (self.indexes.evictable.memory as u64, self.indexes.evictable.snapshot as u64)
    }

    /// The numbers of unfinished jobs, of failed jobs, and of all jobs that were ever added.
    pub fn backlog(&self) -> (u64, u64, u64) {
        let counts = &self.indexes.counts.by_state;
        (counts.unfinished(), counts.get(crate::JobState::Failed), self.next_job.0)
    }

    /// By how much [`State::weight`] grows if every job that has had no attempt fails in a shortage, bytes. Costs O(1).
    pub fn reserved_weight(&self) -> u64 {
        self.reserved().memory as u64
    }

    /// The same for [`State::snapshot_bytes`].
    pub fn reserved_snapshot_bytes(&self) -> u64 {
        self.reserved().snapshot as u64
    }

    fn reserved(&self) -> StateFootprint {
        // A unique job may also have to remember a `Retry-After`, and a child's row its error.
        let reserved = SHORT_ATTEMPT * self.indexes.untried
            + (REPORT + HOLDS) * self.indexes.uniques.len()
            + text(SHORT_ERROR_BYTES) * self.indexes.children.rows.len();
        reserved * usize::from(self.version >= Version::SEVENTH)
    }

    /// About the size of a snapshot in which only tombstones are left of all jobs, bytes. Costs O(1).
    pub fn drained_snapshot_bytes(&self) -> u64 {
        ((TOMBSTONE + size(0, 64)) * self.jobs.len() + self.tombstones.size()).snapshot as u64
    }

    /// An upper bound of the lanes and queues that a claim visits once, whatever its number of jobs. Costs O(1).
    pub fn lanes_per_claim(&self) -> usize {
        let Indexes { ready, counts, limited_queues, .. } = &*self.indexes;
        let reorders = ready.has_shares() || !limited_queues.on_grants.is_empty();
        ready.sharing().len() + if reorders { counts.by_type.len() } else { 0 }
    }

    /// The same bound for one claim, without the queues that it can't get jobs from. Costs one step per queue that it names.
    pub fn lanes_of_claim(&self, claim: &Claim) -> usize {
        let Indexes { ready, limited_queues, .. } = &*self.indexes;
        let lanes = |queue: &QueueName| ready.lanes_bytes_of(queue) / LANE_BYTES;
        let own = if !claim.queues.is_empty() {
            let reorders = |queue: &&QueueName| {
                ready.sharing().contains(*queue) || limited_queues.on_grants.contains(*queue)
            };
            claim.queues.iter().filter(reorders).map(lanes).sum()
        } else if ready.sharing().len() + limited_queues.on_grants.len() <= QUEUES_COUNTED_MAX {
            ready
                .sharing()
                .iter()
                .chain(&limited_queues.on_grants)
                .map(|queue| if ready.is_private(queue) { 1 } else { lanes(queue) })
                .sum()
        } else {
            usize::MAX
        };
        own.min(self.lanes_per_claim())
    }

    fn size_of_records(&self) -> StateFootprint {
        let Indexes { size: counted, ready, .. } = &*self.indexes;
        let (audit_records, audit_bytes) = self.audit.len_and_bytes();
        SINGLE_RECORDS
            + *counted
            + size(self.attributes.size().memory, self.attributes.snapshot_bytes())
            // A snapshot has the needs with each job.
            + size(self.needs.size().memory, 0)
            + self.tombstones.size()
            + RETENTION * usize::from(self.retention != RetentionRecord::default())
            + ready.turns().size
            + RESERVATION * ready.reservations.by_queue().len()
            + AUDIT_RECORD * audit_records + RATE_CHANGE * self.rate_changes.len()
            + SHARE_LIMIT_CHANGE * self.limit_changes.len()
            + ERASED_WORD * self.erased.words.len()
            + text(audit_bytes)
    }
}

impl Indexes {
    /// The memory of the entries that belong to no single record, bytes.
    fn entries_bytes(&self) -> usize {
        let (queues_with_busy_shares, busy_shares) = self.share_loads.lens();
        WORK_TYPE_BYTES * self.counts.by_type.len()
            + QUEUE_WITH_JOBS_BYTES * self.counts.queues.len()
            + QUEUE_WITH_READY_JOBS_BYTES * self.ready.queues_len()
            + self.ready.lanes_bytes()
            + GROUP_BYTES * self.groups.len()
            + UNMET_DEPENDENCY_BYTES * self.dependents.len()
            + NEEDED_JOB_BYTES * self.dependent_counts.len()
            + LIVE_CHILD_BYTES * self.children.rows.len()
            + SCHEDULE_UNDER_WAY_BYTES * self.unfinished_runs.len()
            + HOLDER_BYTES * (self.jobs_by_holder.len() + self.sessions.len())
            + LOAD_BYTES * self.loads.len()
            + UNIQUE_JOB_BYTES * self.uniques.len()
            + SHARE_BYTES * (busy_shares + self.ready.closed_shares_len())
            + QUEUE_WITH_BUSY_SHARES_BYTES * queues_with_busy_shares
    }
}

/// A part of the state whose size depends on its content.
pub(crate) trait EstimateFootprint {
    fn weigh(&self) -> StateFootprint;
}

impl EstimateFootprint for Job {
    #[inline]
    fn weigh(&self) -> StateFootprint {
        let payload = self.payload.inline_bytes().map_or(STORED_PAYLOAD, |bytes| text(bytes.len()));
        let mut size = JOB + text(self.id.as_str().len()) + payload;
        if self.phase.kept_delay().is_some() {
            size += KEPT_DELAY;
        }
        for attempt in &self.attempts {
            size += attempt.weigh();
        }
        if let Some(extras) = &self.optional_fields {
            size += extras.weigh();
        }

        if let Some(packable) = PackableJob::from_job(self) {
            size.memory = PACKED_JOB_BYTES + packable.text_bytes();
        }
        size
    }
}

impl Job {
    /// The length of the job's payload, bytes, if it is stored outside the state.
    pub(crate) fn stored_bytes(&self) -> u64 {
        self.payload.stored().map_or(0, |stored| stored.len.into())
    }

    /// The memory of the lane in which this job is ready, bytes. All jobs of a lane have the same value.
    pub(crate) fn lane_bytes(&self) -> usize {
        if self.needs().is_some() { LANE_WITH_NEEDS_BYTES } else { LANE_BYTES }
    }
}

impl EstimateFootprint for Attempt {
    #[inline]
    fn weigh(&self) -> StateFootprint {
        if self.has(AttemptFlags::SHORTENED) {
            return SHORT_ATTEMPT;
        }
        let error = self.ended.as_ref().and_then(|ended| ended.error.as_deref());
        let names = self.worker.stored_text().len() + self.request_id.as_str().len();
        ATTEMPT + text(names + error.map_or(0, str::len))
    }
}

impl EstimateFootprint for OptionalFields {
    #[inline(never)]
    fn weigh(&self) -> StateFootprint {
        let mut size = EXTRAS;
        if let Some(tags) = &self.tags {
            let each = tags.iter().map(|(name, value)| TAG + text(name.len() + value.len()));
            size += TAGS + each.sum();
        }
        if !self.edits.is_empty() {
            size += EDITS + self.edits.iter().map(Edit::weigh).sum();
        }
        if self.waiting_since.0 > 0 {
            size += WAITING_SINCE;
        }
        size + self.relations.as_deref().map(JobRelations::weigh).unwrap_or_default()
            + self.output.as_deref().map(WorkerOutput::weigh).unwrap_or_default()
            + self.conditions.as_deref().map(ConditionState::weigh).unwrap_or_default()
    }
}

impl EstimateFootprint for JobRelations {
    fn weigh(&self) -> StateFootprint {
        let (named, group) =
            (ids(&self.depends_on), texts(self.group.as_ref().map(GroupName::as_str)));
        // The list of unmet dependencies shares their ids, and keeps its memory until the last one is met.
        let unmet = size(size_of_val(&self.depends_on[..]), named.snapshot);
        RELATIONS + group + named + unmet * usize::from(!self.unmet.is_empty())
    }
}

impl EstimateFootprint for WorkerOutput {
    fn weigh(&self) -> StateFootprint {
        let reported = [&self.progress, &self.result].into_iter().flatten().map(bytes::Bytes::len);
        let failure = self.failure.as_deref().map_or(0, str::len);
        let then =
            self.follow_ups.values().map(|then| THEN + then.iter().map(AddedJob::weigh).sum());
        let holds = self
            .holds
            .as_ref()
            .map(|holds| HOLDS + holds.saved.as_deref().map(SavedState::weigh).unwrap_or_default());
        REPORT + holds.unwrap_or_default() + text(reported.sum::<usize>() + failure) + then.sum()
    }
}

impl EstimateFootprint for SavedState {
    fn weigh(&self) -> StateFootprint {
        let values = self.steps.len() + self.signals.len() + usize::from(self.checkpoint.is_some());
        SAVED
            + SAVED_VALUE * values
            + WAIT * self.waits.len()
            + OPTIONAL * usize::from(self.optional.1 > 0)
            + text(self.value_bytes + self.value_name_bytes + self.wait_name_bytes)
            + self.workflow.as_deref().map(WorkflowState::weigh).unwrap_or_default()
    }
}

impl EstimateFootprint for WorkflowState {
    fn weigh(&self) -> StateFootprint {
        WORKFLOW
            + STEP_ERROR * self.errors.len()
            + RECEIVE * self.receives.len()
            + READ_MESSAGE
                * self.receives.iter().filter(|receive| receive.message.is_some()).count()
            + MESSAGE * self.messages.len()
            + MESSAGE_KEY * self.keys.len()
            + LISTED * self.awaited_topics().len()
            + text(self.bytes.total())
    }
}

impl EstimateFootprint for Stop {
    fn weigh(&self) -> StateFootprint {
        let names = self.call.iter().chain([&self.missed]);
        STOP + texts(names.map(StepName::as_str))
    }
}

impl EstimateFootprint for CancelledRun {
    fn weigh(&self) -> StateFootprint {
        let ids = texts(self.held_jobs().map(JobId::as_str));
        CANCELLED_RUN + HELD_ANCESTOR * self.ancestors.len() + ids + held_lines(&self.lines)
    }
}

impl EstimateFootprint for CancelledParent {
    fn weigh(&self) -> StateFootprint {
        CANCELLED_PARENT + texts([self.job.as_str()]) + held_lines(&self.lines)
    }
}

fn held_lines(lines: &[FifoKey]) -> StateFootprint {
    let groups = lines.iter().map(|(group, _)| group.as_str());
    let queues = lines.iter().filter_map(|(_, queue)| queue.as_ref().map(QueueName::as_str));
    HELD_LINE * lines.len() + texts(groups.chain(queues))
}

impl EstimateFootprint for Family {
    fn weigh(&self) -> StateFootprint {
        let kind = texts([self.kind.0.as_str(), self.kind.1.as_str()]);
        FAMILY + kind + self.sets.iter().map(ChildSet::weigh).sum()
    }
}

impl EstimateFootprint for ChildSet {
    fn weigh(&self) -> StateFootprint {
        let queues = LISTED * self.queues.len() + texts(self.queues.iter().map(QueueName::as_str));
        CHILD_SET + texts([self.name.as_str()]) + texts(self.digest.as_deref()) + queues
    }
}

impl ChildSet {
    /// About the memory of the rows with a completed child, bytes.
    pub(crate) fn evictable_bytes(&self) -> u64 {
        self.result_bytes.saturating_add(CHILD_ROW.memory as u64 * u64::from(self.completed_rows))
    }

    /// The same with the rows of unsuccessful children, which are never evicted.
    pub(crate) fn finished_bytes(&self) -> u64 {
        let ChildCounts { failed, cancelled, expired, .. } = self.counts;
        let rows: u64 = [failed, cancelled, expired].into_iter().map(u64::from).sum();
        self.evictable_bytes().saturating_add(CHILD_ROW.memory as u64 * rows)
    }
}

impl EstimateFootprint for ChildRow {
    fn weigh(&self) -> StateFootprint {
        let outcome = text(self.text.as_ref().map_or(0, bytes::Bytes::len));
        CHILD_ROW + texts([self.id.as_str(), self.queue.as_str()]) + outcome
    }
}

impl EstimateFootprint for AddedJob {
    fn weigh(&self) -> StateFootprint {
        ADDED + texts([self.id.as_str(), self.queue.as_str(), self.work_type.as_str()])
    }
}

impl EstimateFootprint for ConditionState {
    fn weigh(&self) -> StateFootprint {
        let share = self.share.as_ref().map_or(0, |share| share.as_str().len());
        CONDITIONS + text(share) + size(0, self.needs.weigh().snapshot)
    }
}

impl EstimateFootprint for Needs {
    fn weigh(&self) -> StateFootprint {
        map(self.iter().map(|(name, need)| match need {
            Need::Amount(_) => name.len(),
            Need::Kind(kind) => name.len() + kind.len(),
        }))
    }
}

impl EstimateFootprint for Edit {
    fn weigh(&self) -> StateFootprint {
        let each = self.fields.iter().map(|edited| match edited {
            EditedField::Queue(queue) => EDITED + texts([queue.as_str()]),
            _ => EDITED,
        });
        EDIT + texts(self.by.as_deref()) + each.sum()
    }
}

impl EstimateFootprint for SharedAttributes {
    fn weigh(&self) -> StateFootprint {
        let marks = self.marks.as_ref().map(|job_marks| {
            MARKS + texts(job_marks.dead_letter_of.as_ref().map(QueueName::as_str))
        });
        ATTRIBUTES
            + marks.unwrap_or_default()
            + texts([self.queue.as_str(), self.work_type.as_str(), &self.content_type])
    }
}

impl EstimateFootprint for RetainedResult {
    fn weigh(&self) -> StateFootprint {
        let result = self.result.as_ref().map_or(0, bytes::Bytes::len);
        REMAINS + text(result) + self.follow_ups.iter().map(AddedJob::weigh).sum()
    }
}

impl EstimateFootprint for QueueRecord {
    fn weigh(&self) -> StateFootprint {
        // The records of the queue's placement, of its rate and of the limits of its shares have the name, too. A provisional
        // queue has no placement, whose record is longer than its own.
        let name = self.name.as_str().len();
        let has_policy =
            self.retry_policy != RetryPolicy::default() || self.notes != Notes::default();
        let target = self.retry_policy.dead_letters_to.as_ref().map(QueueName::as_str);
        let notes = self.notes.0.as_deref().map(BTreeMap::weigh).unwrap_or_default();
        let policy = RETRY_POLICY + text(name) + texts(target) + notes;
        let throttle = THROTTLE + size(0, name) + RATE_SLICE * self.throttle.usage.len();
        QUEUE
            + size(2 * name, 4 * name)
            + throttle * usize::from(self.throttle != Throttle::default())
            + policy * usize::from(has_policy)
            + self.purges.iter().map(Purge::weigh).sum()
    }
}

impl EstimateFootprint for Purge {
    fn weigh(&self) -> StateFootprint {
        PURGE + SPARED * self.spared.len()
    }
}

impl EstimateFootprint for ShareKey {
    fn weigh(&self) -> StateFootprint {
        let (queue, _, share) = self;
        TURN + texts([queue.as_str(), share.as_ref().map_or("", |share| share.as_str())])
    }
}

impl EstimateFootprint for (&Share, &ShareTimes) {
    fn weigh(&self) -> StateFootprint {
        let ((queue, share), times) = self;
        let slices = times.rate_usage.len();
        let usage = RATE_USAGE * usize::from(slices > 0) + RATE_SLICE * slices;
        SHARE_TIMES + texts([queue.as_str(), share.as_str()]) + usage
    }
}

impl EstimateFootprint for (&MergedId, &MergedAdd) {
    fn weigh(&self) -> StateFootprint {
        let name = match self.0 {
            MergedId::Job(id) => id.as_str(),
            MergedId::Key(queue, _) => queue.as_str(),
        };
        MERGED + texts([name]) + self.1.reply.weigh()
    }
}

impl EstimateFootprint for WorkerRecord {
    fn weigh(&self) -> StateFootprint {
        let record = if self.has_announced() { ANNOUNCED_WORKER } else { WORKER };
        record + texts([self.id.stored_text()]) + self.labels.weigh()
    }
}

impl EstimateFootprint for OperationRecord {
    fn weigh(&self) -> StateFootprint {
        let reply = match &self.reply {
            CommandReply::Retried { jobs, .. } | CommandReply::ScheduleChanged { jobs, .. } => {
                ids(jobs)
            }
            CommandReply::BulkApplied { stopped, .. } => texts(stopped.as_deref()),
            _ => StateFootprint::default(),
        };
        OPERATION + texts([self.request_id.as_str()]) + reply
    }
}

impl EstimateFootprint for Schedule {
    fn weigh(&self) -> StateFootprint {
        let Self { name, job, conditions, .. } = self;
        let times = match &self.recurrence {
            Recurrence::Cron { expression, time_zone } => texts([&**expression, time_zone]),
            Recurrence::Every(_) => StateFootprint::default(),
        };
        SCHEDULE
            + times
            + texts([name.as_str(), job.id.as_str(), job.queue.as_str(), job.work_type.as_str()])
            + texts(self.last.as_ref().map(JobId::as_str))
            + texts(job.group.as_ref().map(GroupName::as_str))
            + texts(conditions.share.as_ref().map(ShareName::as_str))
            + text(job.payload.bytes.len() + job.payload.content_type.len())
            + job.tags.weigh()
            + conditions.needs.weigh()
    }
}

impl EstimateFootprint for TokenRecord {
    fn weigh(&self) -> StateFootprint {
        let queues = self.permission.queues.iter();
        let queues = queues.map(|pattern| LISTED + size(16, 0) + texts([pattern.as_str()]));
        TOKEN
            + texts([self.name.as_str()])
            + size(0, 4) * self.permission.scopes.len()
            + queues.sum()
    }
}

/// Labels, notes, or the tags of a schedule's job.
impl EstimateFootprint for BTreeMap<String, String> {
    fn weigh(&self) -> StateFootprint {
        map(self.iter().map(|(name, value)| name.len() + value.len()))
    }
}

/// The size of an entry in [`State::lost_dependencies`].
pub(crate) fn lost_dependency(id: &JobId) -> StateFootprint {
    LOST_DEPENDENCY + texts([id.as_str()])
}

/// The size of a map whose entries have texts of these lengths.
fn map(entries: impl ExactSizeIterator<Item = usize>) -> StateFootprint {
    let nodes = match entries.len() {
        0 => 0,
        1..=11 => 1,
        len => 1 + len.div_ceil(8),
    };
    MAP_NODE * nodes + entries.map(|bytes| MAP_ENTRY + text(bytes)).sum()
}

fn ids(ids: &[JobId]) -> StateFootprint {
    LISTED * ids.len() + texts(ids.iter().map(JobId::as_str))
}

fn texts<'text>(texts: impl IntoIterator<Item = &'text str>) -> StateFootprint {
    text(texts.into_iter().map(str::len).sum())
}

const fn text(bytes: usize) -> StateFootprint {
    size(bytes, bytes)
}

impl Add for StateFootprint {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        size(self.memory + other.memory, self.snapshot + other.snapshot)
    }
}

impl Mul<usize> for StateFootprint {
    type Output = Self;

    fn mul(self, times: usize) -> Self {
        size(self.memory * times, self.snapshot * times)
    }
}

impl AddAssign for StateFootprint {
    fn add_assign(&mut self, other: Self) {
        *self = *self + other;
    }
}

impl SubAssign for StateFootprint {
    fn sub_assign(&mut self, other: Self) {
        *self = size(self.memory - other.memory, self.snapshot - other.snapshot);
    }
}

impl Sum for StateFootprint {
    fn sum<Sizes: Iterator<Item = Self>>(sizes: Sizes) -> Self {
        sizes.fold(Self::default(), Add::add)
    }
}

#[cfg(test)]
mod tests;
