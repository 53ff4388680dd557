//! The replies to commands. A rejection is a reply too: it is deterministic, the same on every replica, and changes nothing.

use std::{
    hash::{Hash, Hasher},
    sync::Arc,
};

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::{
    ClockMs, JobId, JobNumber, Payload, QueueName, Rev, SavedRefusal, ScheduleName, ShareName,
    Tags, Token, TokenName, Verdict, WaitStatus, WallMs, WorkType, WorkerId,
};

/// The state of a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JobState {
    /// The job waits for its delay, its `run_at` or its backoff.
    Scheduled,
    /// The job waits for its dependencies.
    Blocked,
    /// Workers can claim the job.
    Pending,
    /// A worker has claimed the job, but hasn't reported yet that it runs it.
    Claimed,
    /// A worker has reported, by `start` or a heartbeat, that it runs the job.
    Running,
    /// A worker has completed the job.
    Completed,
    /// The job has failed for good, and is a dead letter: no attempts are left, its worker ruled out a retry, or a dependency
    /// failed.
    Failed,
    /// The job was cancelled.
    Cancelled,
    /// No worker claimed the job in time.
    Expired,
}

/// How an attempt ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AttemptEnd {
    /// By `complete`.
    Completed,
    /// By `fail`.
    Failed,
    /// By `release`.
    Released,
    /// The lease expired.
    Expired,
    /// The worker's session was declared down, or a later session of the worker has begun.
    WorkerDown,
    /// The job was cancelled during the attempt.
    Cancelled,
}

/// The reply to a command, with the revision.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Outcome {
    /// The revision after the command. A duplicate shows the revision of *this* reply, not of the first one.
    pub rev: Rev,
    /// The reply.
    pub result: Result<CommandReply, Rejection>,
}

/// The reply to a command that wasn't rejected.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum CommandReply {
    /// The reply to [`crate::Command::Add`], in the order of its jobs.
    Added(Vec<AddedJob>),
    /// The reply to [`crate::Command::Claim`]. Empty if no job was ready.
    Claimed(Vec<ClaimedJob>),
    /// The reply to [`crate::Command::Start`].
    Started(CallEffect),
    /// The reply to [`crate::Command::Heartbeat`], in the order of its items.
    Heartbeat {
        /// The result for each lease.
        items: Vec<HeartbeatResult>,
        /// Whether the worker should stop claiming jobs.
        drain: bool,
    },
    /// The reply to [`crate::Command::Complete`].
    Completed {
        /// Whether this call or an earlier one completed the job.
        effect: CallEffect,
        /// The jobs of `then`.
        follow_ups: Vec<AddedJob>,
    },
    /// The reply to [`crate::Command::Fail`] if the job gets another attempt.
    Retrying {
        /// Whether this call or an earlier one ended the attempt.
        effect: CallEffect,
        /// The start of the next attempt, by the wall clock of the entry that ended this attempt.
        run_at: WallMs,
    },
    /// The reply to [`crate::Command::Fail`] if the job gets no more attempts.
    Failed(CallEffect),
    /// The reply to [`crate::Command::Release`].
    Released(CallEffect),
    /// The reply to [`crate::Command::Cancel`] and [`crate::Command::CancelByToken`].
    Cancelled(CallEffect),
    /// The reply to [`crate::Action::RetryJob`] and [`crate::Action::RetryJobs`].
    Retried {
        /// Whether this call or an earlier one put the jobs back.
        effect: CallEffect,
        /// The jobs that were put back, in the order in which they were added. Empty if no job matched.
        jobs: Vec<JobId>,
    },
    /// The reply to [`crate::Action::SetQueue`] and [`crate::Action::PauseQueue`].
    QueueSet {
        /// Whether this call or an earlier one set the queue.
        effect: CallEffect,
        /// Whether the call created the queue.
        is_new: bool,
    },
    /// The reply to [`crate::Action::PurgeQueue`].
    Purged {
        /// Whether this call or an earlier one purged the queue.
        effect: CallEffect,
        /// The number of cancelled jobs.
        count: u64,
    },
    /// The reply to [`crate::Action::DeleteQueue`].
    QueueDeleted(CallEffect),
    /// The reply to [`crate::Action::DrainWorker`].
    DrainSet(CallEffect),
    /// The reply to [`crate::Command::WorkerDown`]. Also a duplicate if a later session has begun.
    WorkerDown(CallEffect),
    /// The reply to [`crate::Command::SwitchVersion`]. Also a duplicate if the state already follows a later version.
    Switched(CallEffect),
    /// The reply to [`crate::Command::BeginTerm`].
    TermBegun(CallEffect),
    /// The reply to [`crate::Action::DiscardJob`] and [`crate::Action::DiscardJobs`].
    Discarded {
        /// Whether this call or an earlier one deleted the dead letters.
        effect: CallEffect,
        /// The number of deleted dead letters.
        count: u64,
    },
    /// The reply to [`crate::Action::SetDeadLetterLimits`].
    DeadLetterLimitsSet(CallEffect),
    /// The reply to [`crate::Action::Bulk`].
    BulkApplied {
        /// Whether this call or an earlier one changed the jobs.
        effect: CallEffect,
        /// The number of changed jobs. Jobs that had changed since the node found them are left out.
        count: u64,
        /// The job to continue after, if there may be more jobs.
        next: Option<JobNumber>,
        /// The reason why the operation stopped before its last job: something is full.
        stopped: Option<Arc<str>>,
    },
    /// The reply to [`crate::Action::ChangeJob`].
    JobChanged(CallEffect),
    /// The reply to [`crate::Command::FireSchedule`] and to the actions that set, pause, resume, delete or run a schedule.
    ScheduleChanged {
        /// Whether this call or an earlier one did it.
        effect: CallEffect,
        /// Whether the call created the schedule.
        is_new: bool,
        /// The added jobs.
        jobs: Vec<JobId>,
    },
    /// The reply to [`crate::Command::EvictFinishedJobs`] and [`crate::Command::EvictRows`]: the steps that it took; 0 if it removed nothing.
    Evicted(u32),
    /// The reply to the actions that create or revoke an access token, or close or open the cluster.
    AccessChanged(CallEffect),
    /// The reply to [`crate::Action::Audit`] and [`crate::Action::RecordTokenUse`].
    Audited(CallEffect),
    /// The reply to [`crate::Command::PauseShare`] and [`crate::Command::PauseQueue`].
    SharePaused,
    /// The reply to [`crate::Command::AddToExistingQueue`].
    AddedTo {
        /// The job; with a key that the state remembers, the job of the first add.
        job: JobId,
        /// The job's number. `None` for a repeat without a key, if the job has left the state.
        number: Option<JobNumber>,
        /// Whether this call or an earlier one added the job.
        effect: CallEffect,
    },
    /// The reply to [`crate::Command::SetLease`].
    LeaseSet,
    /// The reply to [`crate::Command::SetShortage`].
    ShortageSet,
    /// The reply to [`crate::Command::Save`]. Replies have no values, because an entry's size wouldn't bound them.
    Saved {
        /// Whether this call or an earlier one saved a value.
        effect: CallEffect,
        /// Whether the saved value is that of this call.
        is_same: bool,
    },
    /// The reply to [`crate::Command::Wait`].
    Waited {
        /// Whether this call changed the job.
        effect: CallEffect,
        /// After [`WaitStatus::Waiting`], the caller no longer holds the job, unless it asked to.
        status: WaitStatus,
    },
    /// The reply to [`crate::Command::Signal`] and [`crate::Command::SendMessage`].
    Signalled(CallEffect),
    /// The reply to [`crate::Command::Save`] with a step's error.
    ErrorSaved {
        /// Whether this call changed the job.
        effect: CallEffect,
        /// The time until the step's next attempt, ms. `None` if the step has its outcome.
        retry_in_ms: Option<u64>,
    },
    /// The reply to [`crate::Command::Announce`].
    Announced,
    /// The reply to [`crate::Action::SetRetention`].
    RetentionSet(CallEffect),
    /// The reply to [`crate::Command::AddChildren`].
    ChildrenAdded {
        /// Whether this call changed the set.
        effect: CallEffect,
        /// The set's total. A replay may have sent another.
        total: u32,
        /// The number of added children: the offset of the next page.
        added: u32,
        /// The set's digest.
        digest: Option<Arc<str>>,
    },
    /// The reply to [`crate::Command::Proceed`].
    Proceeded(Verdict),
}

/// Whether this call or an earlier one had the effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum CallEffect {
    /// This call had the effect.
    First,
    /// An earlier call had the effect. This call changed nothing and gets the earlier call's reply.
    Duplicate,
}

/// An added job, or the job that an add was merged into.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct AddedJob {
    /// The job's id.
    pub id: JobId,
    /// The job's queue.
    pub queue: QueueName,
    /// The job's type.
    pub work_type: WorkType,
    /// The job's priority.
    pub priority: u8,
    /// The job's current state.
    pub state: JobState,
    /// Whether this call or an earlier one added the job.
    pub effect: CallEffect,
}

/// One job of a claim's reply.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum ClaimedJob {
    /// The worker holds this job now.
    Granted(Grant),
    /// Only in the reply to a repeated claim: the worker no longer holds this job under that token.
    Lost {
        /// The job.
        job: JobId,
        /// The token of the earlier grant.
        token: Token,
        /// The job's current state.
        state: JobState,
    },
}

/// A [`ClaimedJob`] as servers send it to each other. Log version 7 added the third variant, version 8 the fourth, and
/// version 10 the fifth.
#[derive(Serialize, Deserialize)]
enum SentJob<G> {
    Granted(G),
    Lost { job: JobId, token: Token, state: JobState },
    GrantedWithShare(G, ShareName),
    GrantedWithLimit(G, Option<ShareName>, u64),
    GrantedBlank(G, Option<ShareName>, Option<u64>),
}

impl Serialize for ClaimedJob {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let sent = match self {
            Self::Granted(grant) => match (grant.share.0.clone(), grant.run_max_ms.0) {
                (share, ms) if grant.is_blank.0 => SentJob::GrantedBlank(grant, share, ms),
                (None, None) => SentJob::Granted(grant),
                (Some(share), None) => SentJob::GrantedWithShare(grant, share),
                (share, Some(ms)) => SentJob::GrantedWithLimit(grant, share, ms),
            },
            Self::Lost { job, token, state } => {
                SentJob::Lost { job: job.clone(), token: *token, state: *state }
            }
        };
        sent.serialize(out)
    }
}

impl<'de> Deserialize<'de> for ClaimedJob {
    fn deserialize<D: Deserializer<'de>>(source: D) -> Result<Self, D::Error> {
        Ok(match SentJob::deserialize(source)? {
            SentJob::Granted(grant) => Self::Granted(grant),
            SentJob::Lost { job, token, state } => Self::Lost { job, token, state },
            SentJob::GrantedWithShare(grant, share) => {
                Self::Granted(Grant { share: GrantShare(Some(share)), ..grant })
            }
            SentJob::GrantedWithLimit(grant, share, ms) => {
                let (share, run_max_ms) = (GrantShare(share), GrantTimeLimit(Some(ms)));
                Self::Granted(Grant { share, run_max_ms, ..grant })
            }
            SentJob::GrantedBlank(grant, share, ms) => Self::Granted(Grant {
                share: GrantShare(share),
                run_max_ms: GrantTimeLimit(ms),
                is_blank: GrantIsBlank(true),
                ..grant
            }),
        })
    }
}

/// The share of a granted job. It hashes to nothing, so that the hash chains of earlier versions stay the same.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GrantShare(pub Option<ShareName>);

impl Hash for GrantShare {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

/// The time limit of a granted job's attempt, ms. It hashes to nothing, like [`GrantShare`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct GrantTimeLimit(pub Option<u64>);

impl Hash for GrantTimeLimit {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

/// Whether a granted job is known to have saved nothing. It hashes to nothing, like [`GrantShare`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct GrantIsBlank(pub bool);

impl Hash for GrantIsBlank {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

/// A claimed job with its lease, as the worker gets it.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Grant {
    /// The job's id.
    pub job: JobId,
    /// The job's queue.
    pub queue: QueueName,
    /// The job's type.
    pub work_type: WorkType,
    /// The data for the worker.
    pub payload: Payload,
    /// The job's priority.
    pub priority: u8,
    /// The number of this attempt, from 1.
    pub attempt: u32,
    /// How many attempts the job has.
    pub max_attempts: u32,
    /// The fencing token. Workers pass it on to the systems that the job writes to.
    pub token: Token,
    /// The length of the lease, ms.
    pub lease_ms: u64,
    /// The remaining time of the lease, ms, at this reply's cluster clock.
    pub lease_expires_in_ms: u64,
    /// The end of the lease, on the cluster clock.
    pub deadline: ClockMs,
    /// When the job was added.
    pub added_at: WallMs,
    /// The job's tags. They aren't copied, because one entry may grant 2,000 jobs with 64 KiB of them each.
    pub tags: Tags,
    /// The job's share, since log version 7.
    #[serde(skip)]
    pub share: GrantShare,
    /// The attempt's time limit, since log version 8.
    #[serde(skip)]
    pub run_max_ms: GrantTimeLimit,
    /// Whether the job has saved nothing, since log version 10.
    #[serde(skip)]
    pub is_blank: GrantIsBlank,
}

/// The result of a heartbeat for one lease.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct HeartbeatResult {
    /// The job.
    pub job: JobId,
    /// The token that the heartbeat named.
    pub token: Token,
    /// The state of the lease.
    pub status: HeartbeatItemStatus,
}

/// The state of a lease after a heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum HeartbeatItemStatus {
    /// The lease holds.
    Extended {
        /// The remaining time of the lease, ms.
        lease_expires_in_ms: u64,
    },
    /// The token isn't valid, or no longer.
    Lost,
    /// The job was cancelled: the worker should stop.
    CancelRequested,
}

/// The reason why a command changed nothing.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Rejection {
    /// The job is unknown.
    JobNotFound {
        /// The job.
        job: JobId,
    },
    /// The job is held under another token, or isn't leased.
    StaleToken {
        /// The job.
        job: JobId,
        /// The valid token, if the job is leased.
        current_token: Option<Token>,
        /// The worker that holds the job.
        holder: Option<WorkerId>,
        /// The job's state.
        state: JobState,
        /// How the attempt under the named token ended, if the state remembers it.
        ended_as: Option<AttemptEnd>,
    },
    /// The job's state doesn't allow the command.
    WrongState {
        /// The job.
        job: JobId,
        /// The job's state.
        state: JobState,
    },
    /// Another job with this id, but with different content, exists.
    JobIdConflict {
        /// The job.
        job: JobId,
        /// The job's index in the batch, from 0.
        index: u32,
    },
    /// An earlier claim of this worker, or an earlier operation, had the same request id but other arguments.
    RequestIdConflict,
    /// A queue is full, or there is no capacity for more tombstones. The rules decide this, so the refusal is certain.
    Full {
        /// An explanation for people.
        reason: Arc<str>,
        /// How long to wait before a retry, ms.
        retry_after_ms: u64,
    },
    /// A field of a job to add is invalid.
    Invalid {
        /// The job's index in the batch, from 0.
        index: u32,
        /// The field's name in the API.
        field: Arc<str>,
        /// An explanation for people.
        reason: Arc<str>,
    },
    /// A job to add would wait for itself, through its dependencies or through the order of a group.
    DependencyCycle {
        /// The job's index in the batch, from 0.
        index: u32,
        /// The job.
        job: JobId,
    },
    /// The queue doesn't exist.
    QueueNotFound {
        /// The queue.
        queue: QueueName,
    },
    /// The queue has unfinished jobs.
    QueueNotEmpty {
        /// The queue.
        queue: QueueName,
        /// The number of unfinished jobs.
        unfinished: u64,
    },
    /// The session of the claim is over: the worker has a later session, or this session was declared down.
    StaleSession {
        /// The worker's newest session. The next session must have a higher number.
        current: u64,
        /// Whether the newest session was declared down.
        is_down: bool,
    },
    /// The schedule doesn't exist.
    ScheduleNotFound {
        /// The schedule.
        schedule: ScheduleName,
    },
    /// The access token doesn't exist.
    TokenNotFound {
        /// The token's name.
        token: TokenName,
    },
    /// An access token with this name or this secret exists.
    TokenExists {
        /// The name of the existing token.
        token: TokenName,
    },
    /// The job's saved values rule out the command.
    Saved {
        /// The job.
        job: JobId,
        /// The job's state.
        state: JobState,
        /// The reason.
        reason: SavedRefusal,
    },
    /// The record isn't as the operation expects.
    PreconditionFailed {
        /// The record.
        record: crate::RecordName,
        /// What the operation expects.
        expected: crate::Precondition,
        /// The current state, if the record is a job.
        state: Option<JobState>,
    },
}
