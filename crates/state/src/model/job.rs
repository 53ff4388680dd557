//! Jobs, as the state stores them. Their fields define the format of snapshots (`snapshot::VERSION`).

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use thin_vec::ThinVec;

use crate::{
    ATTEMPTS_KEPT, AddedJob, AttemptEnd, ClockMs, ConditionState, Edit, GroupName, JobId, JobState,
    OnDependencyFailure, PRIORITY_MAX, Payload, PayloadBytes, RequestId, SavedState, Token,
    Version, WallMs, WorkerId,
    model::{attributes::SharedAttributes, lease::Lease, tags::Tags},
};

/// A job's number in add order, from 0, never reused. The state uses it as the job's key: "oldest first" and "in add
/// order" refer to this number.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
pub struct JobNumber(pub u64);

/// A job. Its fields are private to the rules; other code sees a [`crate::JobView`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Job {
    pub(crate) number: JobNumber,
    pub(crate) id: JobId,
    /// Identifies duplicates: a second add with the same id must have the same hash.
    pub(crate) content_hash: u64,
    /// Shared by all jobs with the same values. A snapshot stores them once, apart from the jobs.
    #[serde(skip, default = "SharedAttributes::none")]
    pub(crate) attributes: Arc<SharedAttributes>,
    pub(crate) payload: PayloadBytes,
    /// The number of grants without the released ones; at most `max_attempts`.
    pub(crate) attempts_used: u32,
    /// The number of used attempts that ended because the worker lost its lease.
    pub(crate) attempts_lost: u32,
    pub(crate) added_at: WallMs,
    pub(crate) phase: Phase,
    /// Up to [`ATTEMPTS_KEPT`] attempts, oldest first. Never empty again after the first attempt.
    pub(crate) attempts: ThinVec<Attempt>,
    /// `None` for most waiting jobs.
    pub(crate) optional_fields: Option<Box<OptionalFields>>,
}

/// Attributes that most waiting jobs don't have. They are stored separately to save memory, because there may be
/// millions of jobs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OptionalFields {
    pub(crate) tags: Option<Tags>,
    /// The job becomes `expired` if no worker has claimed it by then.
    pub(crate) expires_at: Option<ClockMs>,
    /// The job's group and dependencies.
    pub(crate) relations: Option<Box<JobRelations>>,
    /// The reports of the job's workers.
    pub(crate) output: Option<Box<WorkerOutput>>,
    /// A snapshot stores the conditions next to the job.
    #[serde(skip)]
    pub(crate) conditions: Option<Box<ConditionState>>,
    /// The last changes of the job's attributes. A snapshot stores them after the job.
    #[serde(skip)]
    pub(crate) edits: ThinVec<Edit>,
    /// When a retry or a dependency last made the job `scheduled` or `blocked`; 0 if none did. A snapshot stores it after the
    /// job. Since log version 10.
    #[serde(skip)]
    pub(crate) waiting_since: WallMs,
}

/// The phase of a job, with the data that only matters in that phase.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Phase {
    /// Delayed, or waiting after a failed attempt.
    Scheduled(WakeTime),
    /// Waiting for dependencies, and afterwards perhaps for a delay.
    Blocked(Option<WakeTime>),
    /// Ready to be claimed, unless the job's group makes it wait.
    Pending,
    /// Claimed or running.
    Leased(Lease),
    /// In a terminal state.
    Ended(JobEnd),
    /// Retried and waiting for dependencies. Unlike in [`Phase::Blocked`], a failed dependency keeps the job waiting.
    PutBack,
    /// Like [`Phase::Pending`], for a job that became pending after its add, at this time. Since log version 8.
    PendingSince(WallMs),
    /// Like [`Phase::PutBack`], and afterwards the job waits until this time. Since log version 8.
    PutBackUntil(WallMs),
}

/// A job's group and dependencies.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JobRelations {
    pub(crate) group: Option<GroupName>,
    /// All dependencies, as the caller named them.
    pub(crate) depends_on: ThinVec<JobId>,
    /// The dependencies that the job still waits for; never empty while the job is blocked. In descending order,
    /// because the oldest usually end first.
    #[serde(with = "descending")]
    pub(crate) unmet: ThinVec<JobId>,
    pub(crate) on_dependency_failure: OnDependencyFailure,
}

impl JobRelations {
    pub(crate) fn wait_for(&mut self, unmet: BTreeSet<JobId>) {
        self.unmet = descending::from_set(unmet);
    }
}

/// A list of ids in descending order, which is stored as a set. A set takes 190 bytes for its first id.
mod descending {
    use serde::{Deserializer, Serializer};

    use super::{BTreeSet, Deserialize, JobId, ThinVec};

    pub(super) fn from_set(set: BTreeSet<JobId>) -> ThinVec<JobId> {
        let mut ids = ThinVec::with_capacity(set.len());
        ids.extend(set.into_iter().rev());
        ids
    }

    pub(super) fn serialize<S: Serializer>(ids: &[JobId], out: S) -> Result<S::Ok, S::Error> {
        out.collect_seq(ids.iter().rev())
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        source: D,
    ) -> Result<ThinVec<JobId>, D::Error> {
        BTreeSet::deserialize(source).map(from_set)
    }
}

/// The time that a scheduled job waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum WakeTime {
    /// A time on the cluster clock.
    Clock {
        /// The time.
        at: ClockMs,
        /// The same time on the wall clock, shown to people.
        run_at: WallMs,
    },
    /// A time on the wall clock. The job waits for an entry whose clock has reached it.
    Wall(WallMs),
}

/// The end of a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JobEnd {
    pub(crate) end_state: EndState,
    pub(crate) at: WallMs,
    /// The end of the job's default retention. The bit [`PAST_RETENTION`] marks a dead letter that stays after
    /// that time.
    pub(crate) reap_at: ClockMs,
    /// See [`Phase::kept_delay`]; 0 if there is none, because an `Option` would make every job larger. A snapshot stores it
    /// after the job.
    #[serde(skip)]
    pub(crate) run_at: WallMs,
}

/// A bit that no time uses.
const PAST_RETENTION: u64 = 1 << 63;

/// The terminal states.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum EndState {
    Completed,
    Failed,
    Cancelled,
    Expired,
}

/// A grant of a job to a worker, and how it ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Attempt {
    /// The number of the attempt, from 1. The next attempt after a release gets the same number.
    pub(crate) number: u32,
    pub(crate) token: Token,
    pub(crate) worker: WorkerId,
    /// The request id of the claim that was granted the job.
    pub(crate) request_id: RequestId,
    /// The hash of that claim's arguments.
    pub(crate) claim_hash: u64,
    pub(crate) claimed_at: WallMs,
    pub(crate) flags: AttemptFlags,
    pub(crate) ended: Option<AttemptOutcome>,
}

/// Facts about an attempt. Before log version 7 only the first is set, so the byte is the `bool` that those versions stored.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AttemptFlags(pub(super) u8);

impl AttemptFlags {
    /// The worker called `start`.
    pub(crate) const STARTED: Self = Self(1);
    /// The worker released the job without having run it.
    pub(crate) const UNSTARTED: Self = Self(1 << 1);
    /// The worker sent `pause_share_ms`.
    pub(crate) const PAUSED_SHARE: Self = Self(1 << 2);
    /// The job was claimed from a dead-letter queue.
    pub(crate) const DEAD_LETTER: Self = Self(1 << 3);
    /// The attempt ended in a shortage, and no longer has the names of its claim.
    pub(crate) const SHORTENED: Self = Self(1 << 4);
    /// The worker saved a new step, or a checkpoint with another value.
    pub(crate) const ADVANCED: Self = Self(1 << 5);
    /// The attempt ended with a wait.
    pub(crate) const WAITED: Self = Self(1 << 6);
    /// The job has acted on outcomes that aren't saved.
    pub(crate) const UNSAVED: Self = Self(1 << 7);
}

impl Attempt {
    pub(crate) fn has(&self, flag: AttemptFlags) -> bool {
        self.flags.0 & flag.0 != 0
    }
}

/// How an attempt ended. A repeat of the call that ended it gets its reply from this data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AttemptOutcome {
    pub(crate) end: AttemptEnd,
    pub(crate) at: WallMs,
    /// The worker's error message, or the reason for a release.
    pub(crate) error: Option<Arc<str>>,
    /// The time of the next attempt, if the job was retried after `fail`.
    pub(crate) run_at: Option<WallMs>,
}

/// The reports about a job.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WorkerOutput {
    /// The progress as JSON, from the last heartbeat that contained any.
    pub(crate) progress: Option<Bytes>,
    /// The result as JSON, from `complete`.
    pub(crate) result: Option<Bytes>,
    /// The replies of `complete` about follow-up jobs, by token. There may be several, because a retried job can
    /// complete again.
    pub(crate) follow_ups: BTreeMap<Token, Vec<AddedJob>>,
    /// The reason why the job failed without an attempt, for example because of a dependency.
    pub(crate) failure: Option<Arc<str>>,
    /// A snapshot stores them after the job.
    #[serde(skip)]
    pub(crate) holds: Option<Box<JobHolds>>,
}

/// What earlier attempts leave for the next one, and even a shortage keeps. Since log version 7.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobHolds {
    /// The end of a delay that came with `pause_share_ms`, such as a `Retry-After`. Only for unique jobs.
    pub(crate) not_before: Option<ClockMs>,
    pub(crate) saved: Option<Arc<SavedState>>,
}

/// A job's position in the order of claims; the smallest comes first. Sorts by priority, highest first, then by add
/// order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ClaimOrderKey(pub(crate) u64);

/// The number of latest attempts that a full history always keeps, because their calls may be repeated.
const RECENT_ATTEMPTS: usize = 16;

/// The number of low bits of a rank that hold the job's number. The inverted priority is stored above them.
const NUMBER_BITS: u32 = 56;

impl Job {
    /// The job's id.
    pub fn id(&self) -> &JobId {
        &self.id
    }

    pub(crate) fn state(&self) -> JobState {
        self.phase.state()
    }

    pub(crate) fn rank(&self) -> ClaimOrderKey {
        Self::rank_of(self.attributes.priority, self.number)
    }

    /// Returns the rank of a job with this priority and number.
    pub(crate) fn rank_of(priority: u8, number: JobNumber) -> ClaimOrderKey {
        let inverse_priority = u64::from(PRIORITY_MAX.saturating_sub(priority));
        ClaimOrderKey(inverse_priority << NUMBER_BITS | number.0)
    }

    /// The bytes that count towards the queue's `max_bytes`.
    pub(crate) fn size(&self) -> u64 {
        self.payload.len() as u64
    }

    pub(crate) fn payload(&self) -> Payload {
        Payload { bytes: self.payload.clone(), content_type: self.attributes.content_type.clone() }
    }

    pub(crate) fn tags(&self) -> Option<&Tags> {
        self.optional_fields.as_ref()?.tags.as_ref()
    }

    pub(crate) fn tags_as_map(&self) -> BTreeMap<String, String> {
        self.tags().map(Tags::to_map).unwrap_or_default()
    }

    pub(crate) fn set_tags(&mut self, tags: &BTreeMap<String, String>) {
        self.optional_fields.get_or_insert_default().tags = Tags::new(tags);
    }

    pub(crate) fn expires_at(&self) -> Option<ClockMs> {
        self.optional_fields.as_ref()?.expires_at
    }

    pub(crate) fn relations(&self) -> Option<&JobRelations> {
        self.optional_fields.as_ref()?.relations.as_deref()
    }

    pub(crate) fn relations_mut(&mut self) -> Option<&mut JobRelations> {
        self.optional_fields.as_mut()?.relations.as_deref_mut()
    }

    pub(crate) fn output(&self) -> Option<&WorkerOutput> {
        self.optional_fields.as_ref()?.output.as_deref()
    }

    pub(crate) fn output_mut(&mut self) -> &mut WorkerOutput {
        self.optional_fields.get_or_insert_default().output.get_or_insert_default()
    }

    pub(crate) fn holds(&self) -> Option<&JobHolds> {
        self.output()?.holds.as_deref()
    }

    pub(crate) fn edit_holds(&mut self, edit: impl FnOnce(&mut JobHolds)) {
        let report = self.optional_fields.as_mut().and_then(|extras| extras.output.as_mut());
        let mut holds = report.and_then(|report| report.holds.take()).unwrap_or_default();
        edit(&mut holds);
        if *holds != JobHolds::default() {
            self.output_mut().holds = Some(holds);
        }
    }

    /// All dependencies, as the caller named them.
    pub(crate) fn depends_on(&self) -> &[JobId] {
        self.relations().map_or(&[], |relations| &relations.depends_on)
    }

    pub(crate) fn group(&self) -> Option<&GroupName> {
        self.relations()?.group.as_ref()
    }

    /// The dependencies that the job still waits for.
    pub(crate) fn unmet(&self) -> impl Iterator<Item = &JobId> {
        self.relations().into_iter().flat_map(|relations| relations.unmet.iter().rev())
    }

    /// Removes one dependency from those that the job waits for.
    pub(crate) fn remove_unmet_dependency(&mut self, dependency: &JobId) {
        if let Some(relations) = self.relations_mut()
            && let Ok(index) = relations.unmet.binary_search_by(|unmet| dependency.cmp(unmet))
        {
            relations.unmet.remove(index);
        }
    }

    /// Removes all dependencies that the job waits for.
    pub(crate) fn clear_unmet_dependencies(&mut self) {
        if let Some(relations) = self.relations_mut() {
            relations.unmet = ThinVec::new();
        }
    }

    pub(crate) fn lease(&self) -> Option<&Lease> {
        self.phase.lease()
    }

    /// The job's current lease, if it has this token.
    pub(crate) fn lease_under(&self, token: Token) -> Option<&Lease> {
        self.lease().filter(|lease| lease.token == token)
    }

    /// The worker that holds the job.
    pub(crate) fn holder(&self) -> Option<&WorkerId> {
        self.lease().and(self.attempts.last()).map(|attempt| &attempt.worker)
    }

    /// The attempt with this token, unless it was forgotten.
    pub(crate) fn attempt_under(&self, token: Token) -> Option<&Attempt> {
        self.attempts.iter().rev().find(|attempt| attempt.token == token)
    }

    pub(crate) fn ended_at(&self) -> Option<WallMs> {
        match self.phase {
            Phase::Ended(ending) => Some(ending.at),
            _ => None,
        }
    }

    pub(crate) fn waiting_since(&self) -> Option<WallMs> {
        self.optional_fields.as_ref().map(|extras| extras.waiting_since).filter(|since| since.0 > 0)
    }

    pub(crate) fn set_waiting_since(&mut self, since: WallMs) {
        self.optional_fields.get_or_insert_default().waiting_since = since;
    }

    /// After a change from the phase `before`: records when the job began to wait, unless another of its times says so.
    #[inline]
    pub(crate) fn record_start_of_wait(&mut self, before: &Phase, now: WallMs) {
        let state = self.state();
        let is_waiting = matches!(state, JobState::Scheduled | JobState::Blocked);
        if is_waiting && state != before.state() && self.changed_at() < now {
            self.set_waiting_since(now);
        }
    }

    /// When the job was added, or last changed its state or attributes. The start of a claimed job doesn't count.
    pub(crate) fn changed_at(&self) -> WallMs {
        let attempt = self.attempts.last();
        let times = [
            self.phase.pending_since(),
            self.waiting_since(),
            attempt.map(|attempt| attempt.claimed_at),
            attempt.and_then(|attempt| attempt.ended.as_ref()).map(|ended| ended.at),
            self.ended_at(),
            self.edits().last().map(|edit| edit.at),
        ];
        times.into_iter().flatten().fold(self.added_at, WallMs::max)
    }

    /// The token of the last grant.
    pub(crate) fn last_token(&self) -> Option<Token> {
        self.attempts.last().map(|attempt| attempt.token)
    }

    pub(crate) fn has_attempts_left(&self) -> bool {
        self.attempts_used < self.attributes.max_attempts
    }

    /// Whether the last attempt has this flag.
    pub(crate) fn last_attempt_has(&self, flag: AttemptFlags) -> bool {
        self.attempts.last().is_some_and(|attempt| attempt.has(flag))
    }

    pub(crate) fn flag_last_attempt(&mut self, flag: AttemptFlags) {
        if let Some(attempt) = self.attempts.last_mut() {
            attempt.flags.0 |= flag.0;
        }
    }

    pub(crate) fn unflag_last_attempt(&mut self, flag: AttemptFlags) {
        if let Some(attempt) = self.attempts.last_mut() {
            attempt.flags.0 &= !flag.0;
        }
    }

    /// The position of the attempt to forget in a full history. Old releases and waits go first, so that they don't push out errors.
    #[cold]
    fn attempt_to_forget(&self, version: Version) -> usize {
        let is_release = |attempt: &Attempt| {
            attempt.ended.as_ref().is_some_and(|outcome| outcome.end == AttemptEnd::Released)
        };
        let release = self.attempts[..ATTEMPTS_KEPT - RECENT_ATTEMPTS].iter().position(is_release);
        let wait = || self.attempts.iter().position(|attempt| attempt.has(AttemptFlags::WAITED));
        release.or_else(wait).filter(|_| version >= Version::SEVENTH).unwrap_or(0)
    }

    /// Adds an attempt. Returns the attempt that is forgotten to stay within the limit, if any.
    pub(crate) fn push_attempt(&mut self, attempt: Attempt, version: Version) -> Option<Attempt> {
        let position =
            (self.attempts.len() >= ATTEMPTS_KEPT).then(|| self.attempt_to_forget(version));
        let forgotten = position.map(|position| self.attempts.remove(position));
        if let Some(forgotten) = &forgotten
            && self.output().is_some()
        {
            self.output_mut().follow_ups.remove(&forgotten.token);
        }
        // Most jobs have only one attempt, and `push` would reserve memory for four.
        self.attempts.reserve_exact(1);
        self.attempts.push(attempt);
        forgotten
    }

    /// Ends the current attempt.
    pub(crate) fn end_attempt(&mut self, ended: AttemptOutcome) {
        if let Some(attempt) = self.attempts.last_mut() {
            attempt.ended = Some(ended);
        }
    }

    /// Drops the copies of names that reading a snapshot has made, so that a restart needs no more memory than the run before
    /// it: the ids of unmet dependencies, and the names of claims that also got the previous job.
    pub(crate) fn share_names(&mut self, previous: Option<&Self>) {
        let earlier = previous.into_iter().flat_map(|previous| &previous.attempts);
        for (attempt, earlier) in self.attempts.iter_mut().zip(earlier) {
            if attempt.worker == earlier.worker && attempt.request_id == earlier.request_id {
                attempt.worker = earlier.worker.clone();
                attempt.request_id = earlier.request_id.clone();
            }
        }
        let Some(JobRelations { depends_on, unmet, .. }) = self.relations_mut() else { return };
        for id in depends_on {
            if let Ok(index) = unmet.binary_search_by(|unmet| JobId::cmp(id, unmet)) {
                unmet[index] = id.clone();
            }
        }
    }

    /// After a change from the phase `before`: records when the job became pending, or the delay that its end cut short. A
    /// backoff isn't kept, because a retry restarts the attempts. Nor is a wait, which the retried job repeats by itself.
    #[inline]
    pub(crate) fn record_times(&mut self, before: &Phase, now: WallMs) {
        if matches!(self.phase, Phase::Pending) {
            self.phase = Phase::PendingSince(now);
        } else if let Some(run_at) = before.run_at().filter(|run_at| *run_at > now) {
            let retry_at = self.attempts.last().and_then(|attempt| attempt.ended.as_ref()?.run_at);
            let is_backoff =
                self.attempts_used > 0 && retry_at == Some(run_at) || self.has_step_to_retry();
            if !is_backoff && self.saved().is_none_or(|saved| saved.waiting.is_none()) {
                self.phase.keep_delay(run_at);
            }
        }
    }

    /// Resets the job for a retry. Saved values and handled errors stay. So do earlier replies, because their calls may be
    /// repeated.
    pub(crate) fn reset_attempts(&mut self, version: Version) {
        self.attempts_used = 0;
        self.attempts_lost = 0;
        self.unflag_last_attempt(AttemptFlags::UNSAVED);
        let last = self.last_token();
        if let Some(saved) = self.saved_mut() {
            (saved.free_attempts, saved.waiting) = (0, None);
            if saved.workflow().errors.iter().any(|error| !error.outlasts_retry(last)) {
                saved.edit_workflow(|workflow| workflow.forget_errors(last, version));
            }
        }
        let saved = self.saved().filter(|saved| !saved.is_empty()).cloned();
        let Some(extras) = &mut self.optional_fields else { return };
        extras.expires_at = None;
        let then =
            extras.output.take().map(|report| report.follow_ups).filter(|then| !then.is_empty());
        extras.output =
            then.map(|follow_ups| Box::new(WorkerOutput { follow_ups, ..WorkerOutput::default() }));
        if saved.is_some() {
            self.edit_holds(|holds| holds.saved = saved);
        }
    }
}

impl OptionalFields {
    /// Returns the extras as a job stores them: `None` if all are empty.
    pub(crate) fn into_stored(self) -> Option<Box<Self>> {
        (self != Self::default()).then(|| Box::new(self))
    }
}

impl ClaimOrderKey {
    /// Returns a share's position in a queue: sorted by the priority of its jobs, then by its turn.
    pub(crate) fn from_turn(inverse_priority: u8, turn: u64) -> Self {
        Self(u64::from(inverse_priority) << NUMBER_BITS | turn)
    }

    /// The inverted priority: 0 for the highest priority.
    pub(crate) fn inverse_priority(self) -> u8 {
        u8::try_from(self.0 >> NUMBER_BITS).expect("priorities are at most 100")
    }

    pub(crate) fn number(self) -> JobNumber {
        JobNumber(self.0 & ((1 << NUMBER_BITS) - 1))
    }
}

impl Phase {
    pub(crate) fn lease(&self) -> Option<&Lease> {
        match self {
            Self::Leased(lease) => Some(lease),
            _ => None,
        }
    }

    pub(crate) fn state(&self) -> JobState {
        match self {
            Self::Scheduled(_) => JobState::Scheduled,
            Self::Blocked(_) | Self::PutBack | Self::PutBackUntil(_) => JobState::Blocked,
            Self::Pending | Self::PendingSince(_) => JobState::Pending,
            Self::Leased(lease) if lease.is_running => JobState::Running,
            Self::Leased(_) => JobState::Claimed,
            Self::Ended(ending) => ending.end_state.state(),
        }
    }

    #[inline]
    pub(crate) fn is_pending(&self) -> bool {
        matches!(self, Self::Pending | Self::PendingSince(_))
    }

    pub(crate) fn is_put_back(&self) -> bool {
        matches!(self, Self::PutBack | Self::PutBackUntil(_))
    }

    /// When a job became pending, if that was after its add and is recorded.
    pub(crate) fn pending_since(&self) -> Option<WallMs> {
        match self {
            Self::PendingSince(since) => Some(*since),
            _ => None,
        }
    }

    /// The end of the delay or backoff of a scheduled or blocked job.
    #[inline]
    pub(crate) fn run_at(&self) -> Option<WallMs> {
        match self {
            Self::Scheduled(wake) | Self::Blocked(Some(wake)) => Some(wake.run_at()),
            Self::PutBackUntil(run_at) => Some(*run_at),
            _ => None,
        }
    }

    /// The end of the delay of a job that ended before it was due. A retry waits for it. Since log version 8.
    #[inline]
    pub(crate) fn kept_delay(&self) -> Option<WallMs> {
        match self {
            Self::Ended(ending) if ending.run_at.0 > 0 => Some(ending.run_at),
            _ => None,
        }
    }

    /// Sets [`Phase::kept_delay`], if the job has ended.
    pub(crate) fn keep_delay(&mut self, run_at: WallMs) {
        if let Self::Ended(ending) = self {
            ending.run_at = run_at;
        }
    }
}

impl JobEnd {
    /// The end of the job's retention.
    pub(crate) fn retained_until(&self) -> ClockMs {
        ClockMs(self.reap_at.0 & !PAST_RETENTION)
    }

    /// Whether the job is a dead letter that stayed after its retention.
    pub(crate) fn is_past_retention(&self) -> bool {
        self.end_state == EndState::Failed && self.reap_at.0 & PAST_RETENTION != 0
    }

    /// Marks the job as a dead letter that stays after its retention.
    pub(crate) fn mark_past_retention(&mut self) {
        self.reap_at.0 |= PAST_RETENTION;
    }
}

impl WakeTime {
    /// The time on the wall clock, shown to people.
    pub(crate) fn run_at(&self) -> WallMs {
        match *self {
            Self::Clock { run_at, .. } | Self::Wall(run_at) => run_at,
        }
    }
}

impl EndState {
    pub(crate) fn state(self) -> JobState {
        match self {
            Self::Completed => JobState::Completed,
            Self::Failed => JobState::Failed,
            Self::Cancelled => JobState::Cancelled,
            Self::Expired => JobState::Expired,
        }
    }
}

impl AttemptOutcome {
    /// Returns an end without an error or a next attempt.
    pub(crate) fn without_error(end: AttemptEnd, at: WallMs) -> Self {
        Self { end, at, error: None, run_at: None }
    }
}
