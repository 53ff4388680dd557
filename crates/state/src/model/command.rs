//! The commands that change the queue. The log stores these types: new variants and fields are only appended,
//! together with a new version (`node::codec` frames them; tests compare their encoding with golden bytes).

use std::{
    collections::{BTreeMap, BTreeSet},
    num::NonZeroU32,
    sync::Arc,
};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{
    AddChildren, AttemptMark, AuditRecord, Capacity, Conditions, CreateToken, Dependencies,
    GroupName, JobId, JobNumber, JobState, MissedRunPolicy, NAME_DEFAULT, OnDuplicate,
    OverlapPolicy, PRIORITY_DEFAULT, Payload, Proceed, QueueName, Recurrence, RequestId, Restart,
    RestrictedCommand, Save, ScheduleName, SecretHash, SendMessage, SetId, SetNotes, SetPlacement,
    SetRetryPolicy, SetShareLimits, ShareName, Signal, Stamp, StepName, Token, TokenName, Version,
    Wait, WallMs, WorkType, WorkerId, WorkflowWait,
};

/// One entry of the log: the commands that waited when the leader proposed it, and the leader's clocks. An entry
/// without commands is a tick: it only advances the time.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Entry {
    /// The leader's clocks when it proposed the entry.
    pub stamp: Stamp,
    /// The commands, in the order in which they are applied.
    pub commands: Vec<Command>,
}

/// One request that may change the queue.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Command {
    /// Adds jobs.
    Add(Add),
    /// Leases jobs to a worker.
    Claim(Claim),
    /// The worker starts a job that it has claimed.
    Start(LeaseRef),
    /// A worker extends its leases.
    Heartbeat(Heartbeat),
    /// The worker has finished the job.
    Complete(Complete),
    /// The worker couldn't finish the job.
    Fail(Fail),
    /// The worker returns the job; the attempt doesn't count.
    Release(Release),
    /// Cancels a job that hasn't finished.
    Cancel(Cancel),
    /// An action that is only identified by its request id.
    Operate(Operation),
    /// Ends all leases of a worker's session.
    WorkerDown(WorkerDown),
    /// Activates this version of the rules, from the next command on. Proposed when all replicas know the version.
    SwitchVersion(Version),
    /// A new leader reports the time that was lost before it took over.
    BeginTerm(BeginTerm),
    /// Adds jobs, some of them with conditions.
    AddWithConditions(AddWithConditions),
    /// A claim by a worker that states its capacity.
    ClaimWithCapacity(Box<ClaimWithCapacity>),
    /// The worker has finished the job, and some of the follow-up jobs have conditions.
    CompleteWithConditions(Box<CompleteWithConditions>),
    /// The leader reports that times of a schedule have come.
    FireSchedule(Box<FireSchedule>),
    /// Removes finished jobs before the end of their retention. The leader proposes it while a
    /// voter is short of memory.
    EvictFinishedJobs(EvictFinishedJobs),
    /// A command of a token for some queues.
    Restricted(Box<RestrictedCommand>),
    /// Adds jobs, some of them unique.
    AddUnique(Box<AddUnique>),
    /// The worker has finished the job, and some of the follow-up jobs are unique.
    CompleteUnique(Box<CompleteUnique>),
    /// The worker pauses the share of its job, before it fails or releases the job.
    PauseShare(PauseShare),
    /// Adds a job to a queue that exists.
    AddToExistingQueue(Box<AddToExistingQueue>),
    /// The worker moves the end of its lease.
    SetLease(SetLease),
    /// A worker whose lease has ended cancels the job.
    CancelByToken(CancelByToken),
    /// Like [`Command::Release`], with what the worker knows about the attempt.
    ReleaseWithDetails(Box<ReleaseWithDetails>),
    /// The leader reports whether a voter is short of disk or memory. In a shortage, failed attempts take no space.
    SetShortage(bool),
    /// The worker saves a step or a checkpoint.
    Save(Box<Save>),
    /// The worker asks for a signal, or has the job sleep.
    Wait(Box<Wait>),
    /// Sends a signal to a job. Since release 0.8, nodes propose it only to end a sleep.
    Signal(Box<Signal>),
    /// Like [`Command::Signal`], and a repeat may spell its value differently.
    SignalWithDigest {
        /// The signal.
        signal: Box<Signal>,
        /// A hash that is the same for all spellings of the value.
        digest: u64,
    },
    /// Like [`Command::Wait`], for a workflow.
    WorkflowWait(Box<WorkflowWait>),
    /// Sends a message to a job.
    SendMessage(Box<SendMessage>),
    /// The worker restarts the job with a new checkpoint.
    Restart(Box<Restart>),
    /// The worker starts its attempt if it hasn't, and marks it.
    MarkAttempt(LeaseRef, AttemptMark),
    /// A worker reports its concurrency, or that it has stopped.
    Announce(Announcement),
    /// Adds a page of a job's children, or of a batch.
    AddChildren(Box<AddChildren>),
    /// Removes the completed rows of a child set. The leader proposes it in a shortage.
    EvictRows(SetId),
    /// The worker asks whether its workflow may start a step, wait or end.
    Proceed(Box<Proceed>),
    /// Like [`Command::Operate`], if the record that the action changes is as expected. A repeat needn't meet the precondition.
    OperateIf(Box<Operation>, crate::Precondition),
    /// The worker pauses the queue of its job, before it fails or releases the job.
    PauseQueue(PauseShare),
}

/// How much a shortage of memory removes from the state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct EvictFinishedJobs {
    /// The most finished jobs and results to remove.
    pub max_jobs: u32,
    /// Whether results go, too, once no job is left to remove.
    pub with_results: bool,
}

/// Jobs to add, in order.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Add {
    /// The jobs. Either all are accepted or none is. Callers that need a separate reply for each job send one
    /// command per job.
    pub jobs: Vec<NewJob>,
}

/// Jobs to add, with conditions.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct AddWithConditions {
    /// The jobs, as in [`Add`].
    pub jobs: Vec<NewJob>,
    /// The conditions of each job. If the list is shorter, the remaining jobs have none.
    pub conditions: Vec<Conditions>,
    /// The queues that become private if this command creates them.
    pub private_queues: BTreeSet<QueueName>,
}

/// Jobs to add, unless they wait already.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct AddUnique {
    /// The jobs. The key of a unique job is its tag [`crate::UNIQUE_TAG`].
    pub add: AddWithConditions,
    /// What each add does if a job has its key; `None`: it isn't unique. If the list is shorter, the remaining jobs aren't.
    pub modes: Vec<Option<OnDuplicate>>,
}

/// A job for a queue that must exist. The job is *local*, like those of [`RestrictedCommand`].
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct AddToExistingQueue {
    /// The job.
    pub job: NewJob,
    /// The job's conditions.
    pub conditions: Conditions,
    /// For [`crate::Limits::operation_retention_ms`], further adds to the queue with this key add nothing, whatever their jobs are.
    pub key: Option<u128>,
}

/// A claim and the worker's capacity, for jobs with `needs`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ClaimWithCapacity {
    /// The claim. The capacity doesn't matter when repeats are compared.
    pub claim: Claim,
    /// The worker's total capacity for all the jobs that it holds.
    pub capacity: Capacity,
}

/// A claim request, with its rank among the requests that wait for a job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RankedClaim {
    /// The claim and the capacity, as they enter the log.
    pub with: ClaimWithCapacity,
    /// 0–100. If several waiting requests fit a job, the one with the highest rank gets it. The rank never enters the
    /// log.
    pub rank: u8,
}

impl From<Claim> for RankedClaim {
    fn from(claim: Claim) -> Self {
        Self { with: ClaimWithCapacity { claim, capacity: Capacity::new() }, rank: 0 }
    }
}

impl RankedClaim {
    /// Returns the command for the log.
    pub fn command(&self) -> Command {
        self.clone().into_command()
    }

    /// Like [`RankedClaim::command`], without a copy.
    pub fn into_command(self) -> Command {
        if self.with.capacity.is_empty() {
            Command::Claim(self.with.claim)
        } else {
            Command::ClaimWithCapacity(Box::new(self.with))
        }
    }
}

/// A finished job whose follow-up jobs have conditions.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct CompleteWithConditions {
    /// The job and its follow-up jobs.
    pub complete: Complete,
    /// The conditions of each follow-up job. If the list is shorter, the remaining jobs have none.
    pub conditions: Vec<Conditions>,
}

/// A finished job with unique follow-up jobs. They are never merged into the finished job.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct CompleteUnique {
    /// The job and its follow-up jobs.
    pub with: CompleteWithConditions,
    /// As in [`AddUnique`], for the follow-up jobs.
    pub modes: Vec<Option<OnDuplicate>>,
}

/// A job to add.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NewJob {
    /// The job's id, which is also its idempotency key. The receiving node generates one if the caller gave none.
    pub id: JobId,
    /// The queue of the job.
    pub queue: QueueName,
    /// The type of work.
    pub work_type: WorkType,
    /// The payload, passed unchanged to the worker.
    pub payload: Payload,
    /// 0–100, higher first.
    pub priority: u8,
    /// The earliest time at which a worker may get the job.
    pub delay: Delay,
    /// The length of a lease, ms, unless the claim sets another; `None`: the queue's default.
    pub lease_ms: Option<u64>,
    /// The largest number of attempts; `None`: the queue's default.
    pub max_attempts: Option<u32>,
    /// The wait after a failed attempt.
    pub backoff: Backoff,
    /// The job becomes `expired` if no worker claims it within this time, ms.
    pub expires_in_ms: Option<u64>,
    /// The job is `blocked` until all of these jobs are `completed`.
    pub depends_on: Vec<JobId>,
    /// What to do if a dependency fails, expires or is cancelled.
    pub on_dependency_failure: OnDependencyFailure,
    /// The job's group. Only one job of a group is leased at a time.
    pub group: Option<GroupName>,
    /// Tags for filters, at most 16.
    pub tags: BTreeMap<String, String>,
}

impl NewJob {
    /// Returns a job with default values: queue `default`, type `default` and payload `{}`.
    pub fn plain(id: JobId) -> Self {
        const IS_A_NAME: &str = "the constant is a name";
        Self {
            id,
            queue: QueueName::parse(NAME_DEFAULT).expect(IS_A_NAME),
            work_type: WorkType::parse(NAME_DEFAULT).expect(IS_A_NAME),
            payload: Payload {
                bytes: Bytes::from_static(b"{}").into(),
                content_type: "application/json".into(),
            },
            priority: PRIORITY_DEFAULT,
            delay: Delay::None,
            lease_ms: None,
            max_attempts: None,
            backoff: Backoff::default(),
            expires_in_ms: None,
            depends_on: Vec::new(),
            on_dependency_failure: OnDependencyFailure::default(),
            group: None,
            tags: BTreeMap::new(),
        }
    }
}

/// The earliest time at which a worker may get a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Delay {
    /// Immediately.
    None,
    /// After this many ms on the cluster clock.
    For(u64),
    /// When the wall clock of an entry reaches this time.
    Until(WallMs),
}

/// The wait after a failed attempt n (from 1): `initial · factorⁿ⁻¹`, at most `max`, ± `jitter`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Backoff {
    /// The first wait, ms.
    pub initial_ms: u64,
    /// The factor, in thousandths: 2000 doubles the wait each time.
    pub factor_thousandths: u32,
    /// The longest wait, ms.
    pub max_ms: u64,
    /// The random part in thousandths of the wait, 0–1000. It's derived from the job's id and the attempt.
    pub jitter_thousandths: u32,
}

impl Default for Backoff {
    fn default() -> Self {
        Self {
            initial_ms: 1000,
            factor_thousandths: 2000,
            max_ms: 300_000,
            jitter_thousandths: 100,
        }
    }
}

/// What to do with a job if one of its dependencies fails, expires or is cancelled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub enum OnDependencyFailure {
    /// The job fails too, and names the dependency as the reason.
    #[default]
    Fail,
    /// The job runs anyway.
    Run,
}

/// A request for jobs.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Claim {
    /// The worker that will hold the leases.
    pub worker: WorkerId,
    /// The worker's session. Each new session of a worker has a larger number. When a newer session claims, or when
    /// this session is declared down, the leases of this session end, but no others.
    pub session: Option<u64>,
    /// The queues to take jobs from, strictly in this order. If empty, all queues, highest priority first, then
    /// oldest first.
    pub queues: Vec<QueueName>,
    /// The accepted types of work; if empty, all types.
    pub work_types: Vec<WorkType>,
    /// The largest number of jobs to return, 1–1000.
    pub max: u32,
    /// The length of the leases, ms; `None`: the value of each job.
    pub lease_ms: Option<u64>,
    /// Identifies the request: a repeat with the same id returns the same jobs. The receiving node generates an id if
    /// there is none.
    pub request_id: RequestId,
    /// The labels that the worker gives itself.
    pub labels: BTreeMap<String, String>,
}

/// A job and the token of its lease.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LeaseRef {
    /// The job.
    pub job: JobId,
    /// The token that the worker got with the job.
    pub token: Token,
}

/// Extends the leases of one worker.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Heartbeat {
    /// The worker. Optional, because jobs and tokens are enough to identify the leases.
    pub worker: Option<WorkerId>,
    /// The leases to extend, at most 1000.
    pub items: Vec<HeartbeatItem>,
}

/// A lease to extend.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct HeartbeatItem {
    /// The job and its token.
    pub lease: LeaseRef,
    /// The new length of the lease from now, ms; `None`: the length that was granted. A heartbeat never shortens a
    /// lease.
    pub lease_ms: Option<u64>,
    /// The job's progress as JSON, returned unchanged by `get`.
    pub progress: Option<Bytes>,
}

/// A finished job.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Complete {
    /// The job and its token.
    pub lease: LeaseRef,
    /// The result as JSON, returned unchanged.
    pub result: Option<Bytes>,
    /// Follow-up jobs to add in the same step. If one of them is invalid, the whole call is rejected.
    pub follow_ups: Vec<NewJob>,
}

/// A failed attempt.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Fail {
    /// The job and its token.
    pub lease: LeaseRef,
    /// The error message.
    pub error: Option<Arc<str>>,
    /// Whether and when to try again.
    pub retry: Retry,
}

/// Whether and when to retry a failed job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Retry {
    /// After the job's backoff.
    Backoff,
    /// After this many ms.
    After(u64),
    /// Never: the job becomes `failed`, even if it has attempts left.
    Never,
    /// Like `Never`, and the job doesn't move to a dead-letter queue, because nobody could receive it there.
    NeverInPlace,
    /// At once, because a server has found the worker gone. The attempt doesn't count if it saved something new.
    WorkerGone,
    /// The job's process was killed. Like `WorkerGone` if the attempt saved something new, and otherwise like `Backoff`.
    Interrupted,
}

/// A job that a worker returns without having finished it.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Release {
    /// The job and its token.
    pub lease: LeaseRef,
    /// The wait before another worker may get the job, ms; 0: none.
    pub delay_ms: u64,
}

/// A release, and why it happened.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ReleaseWithDetails {
    /// The job and its delay.
    pub release: Release,
    /// The reason, for the job's history.
    pub reason: Option<Arc<str>>,
    /// Whether the job's handler was never called. The claim then counts towards no rate, and `expires_in` stays in force.
    /// Ignored after `start`.
    pub is_unstarted: bool,
}

impl ReleaseWithDetails {
    /// The release of a job that no worker got.
    pub fn undelivered(lease: LeaseRef, delay_ms: u64) -> Self {
        Self { release: Release { lease, delay_ms }, reason: None, is_unstarted: true }
    }

    /// The shortest command that has its details.
    pub fn command(self) -> Command {
        if self.is_unstarted || self.reason.is_some() {
            Command::ReleaseWithDetails(Box::new(self))
        } else {
            Command::Release(self.release)
        }
    }
}

/// A pause that a worker gives the share of its job, or its queue. A job without a share pauses no share.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PauseShare {
    /// The job and its token.
    pub lease: LeaseRef,
    /// How long no job of the share or queue starts, ms: 1 to [`crate::PAUSE_MS_MAX`].
    pub ms: u64,
}

/// A new end of a lease. Unlike with a heartbeat, it may be earlier than before.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SetLease {
    /// The job and its token.
    pub lease: LeaseRef,
    /// The lease ends this long from now, ms. With 0 it expires at once, and the attempt counts.
    pub lease_ms: u64,
}

/// A job to cancel if it is unfinished, is in this queue, and remembers an attempt with this token.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct CancelByToken {
    /// The job and the token.
    pub lease: LeaseRef,
    /// The queue.
    pub queue: QueueName,
}

/// A job to cancel.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Cancel {
    /// The job.
    pub job: JobId,
}

/// A worker session that was declared down, because the worker died or is unreachable.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct WorkerDown {
    /// The worker.
    pub worker: WorkerId,
    /// The session. It ends together with all earlier sessions of the worker; later ones continue.
    pub session: u64,
}

/// What a worker says about itself. Only reads depend on it.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Announcement {
    /// The worker.
    pub worker: WorkerId,
    /// How many jobs the worker runs at once. `None` keeps the last value.
    pub concurrency: Option<NonZeroU32>,
    /// Whether the worker has stopped cleanly.
    pub is_stopped: bool,
}

/// The first command of a new leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct BeginTerm {
    /// The leader's Raft term. Only the first of these commands in a term counts.
    pub term: u64,
    /// The time since the previous leader's last entry that the cluster clock hasn't counted, ms. Negative if it was
    /// measured by wall clocks and the new leader's clock is behind.
    pub lost_ms: i64,
}

/// An action that has no job token or worker to make it safe to retry. Its request id does that, for
/// [`crate::Limits::operation_retention_ms`].
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Operation {
    /// Identifies the operation: a repeat with the same id changes nothing and gets the first reply again. The
    /// receiving node generates an id if there is none.
    pub request_id: RequestId,
    /// The action.
    pub action: Action,
}

/// The action of an operation.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Action {
    /// Retries a finished job.
    RetryJob(JobId),
    /// Retries finished jobs of a queue, in add order.
    RetryJobs(RetryJobs),
    /// Sets the limits of a queue; creates the queue if needed.
    SetQueue(SetQueue),
    /// Pauses or resumes an existing queue.
    PauseQueue {
        /// The queue.
        queue: QueueName,
        /// `true` pauses the queue, `false` resumes it, also after a timed pause.
        is_paused: bool,
    },
    /// Cancels all unfinished jobs of an existing queue.
    PurgeQueue(QueueName),
    /// Deletes a queue that has no unfinished jobs.
    DeleteQueue(QueueName),
    /// Stops or resumes granting new jobs to a worker.
    DrainWorker {
        /// The worker.
        worker: WorkerId,
        /// `true` stops new jobs for the worker, `false` allows them again.
        is_draining: bool,
    },
    /// Erases one finished job. Before log version 10, it only removes a failed job from the state.
    DiscardJob(JobId),
    /// Discards failed jobs of a queue, in add order.
    DiscardJobs(DiscardJobs),
    /// Sets how many dead letters are kept after their retention.
    SetDeadLetterLimits(SetDeadLetterLimits),
    /// Sets the limits of a queue like [`Action::SetQueue`], and also which workers get its jobs.
    PlaceQueue {
        /// The limits to change.
        set: SetQueue,
        /// Which workers get the jobs.
        placement: SetPlacement,
    },
    /// Changes a job that no worker holds.
    ChangeJob(Box<ChangeJob>),
    /// Applies one action to many jobs.
    Bulk(Box<BulkCommand>),
    /// Creates or replaces a schedule.
    SetSchedule(Box<SetSchedule>),
    /// Pauses or resumes a schedule.
    PauseSchedule {
        /// The schedule.
        schedule: ScheduleName,
        /// `true` pauses the schedule, `false` resumes it.
        is_paused: bool,
        /// The next time. Times that passed during the pause get no jobs.
        next: Option<WallMs>,
    },
    /// Deletes a schedule. Its jobs stay.
    DeleteSchedule(ScheduleName),
    /// Adds a job of a schedule now, in addition to the scheduled ones.
    RunSchedule {
        /// The schedule.
        schedule: ScheduleName,
        /// The id of the new job.
        job: JobId,
    },
    /// Creates an access token.
    CreateToken(Box<CreateToken>),
    /// Revokes an access token.
    RevokeToken(TokenName),
    /// Closes the cluster to calls without an access token, or opens it to them.
    CloseCluster {
        /// `true` closes the cluster, `false` opens it.
        is_closed: bool,
    },
    /// Adds records to the audit.
    Audit(Vec<AuditRecord>),
    /// Notes that an access token was used.
    RecordTokenUse {
        /// The hash of the token's secret. Its name may belong to another token by now.
        secret: SecretHash,
        /// Whether the token was sent unencrypted, although it is meant for TLS.
        is_exposed: bool,
    },
    /// Like [`Action::PlaceQueue`], with the settings of later versions.
    ConfigureQueue(Box<ConfigureQueue>),
    /// Pauses or resumes a share of an existing queue.
    PauseShare {
        /// The queue.
        queue: QueueName,
        /// The share.
        share: ShareName,
        /// How long no job of the share starts, ms, up to [`crate::PAUSE_BY_OPERATOR_MS_MAX`]. 0 ends the share's pause
        /// and its period.
        ms: u64,
    },
    /// Retries a finished job, or a retried job that still waits, without waiting for its dependencies.
    RetryIgnoringDependencies(JobId),
    /// Returns a moved dead letter to its source queue.
    MoveBack {
        /// The job.
        job: JobId,
        /// The name of the caller, for the job's history.
        by: Option<Arc<str>>,
    },
    /// Retries a finished job, and forgets what it has saved.
    RetryFrom {
        /// The job.
        job: JobId,
        /// Forgets only this name, and all that was saved later.
        from: Option<StepName>,
        /// What to do about dependencies that haven't completed.
        dependencies: Dependencies,
    },
    /// Creates a queue unless it exists, so that it can be paused before its first job. The next command that would have
    /// created the queue decides whether it is private.
    CreateProvisionalQueue(QueueName),
    /// Sets how long finished jobs and their ids stay.
    SetRetention(SetRetention),
    /// Retries a finished job, and forgets only some of its failures.
    RetryOnly {
        /// The job.
        job: JobId,
        /// The failed steps and child sets that run again.
        names: Vec<StepName>,
        /// What to do about dependencies that haven't completed.
        dependencies: Dependencies,
    },
    /// Like [`Action::ConfigureQueue`], with the period of the rate that it sets, ms. All other actions set a rate per second.
    ConfigureQueueWithPeriod(Box<ConfigureQueue>, u64),
    /// Pauses an existing queue for a time.
    PauseQueueFor {
        /// The queue.
        queue: QueueName,
        /// How long no job of the queue starts, ms: 1 to [`crate::PAUSE_BY_OPERATOR_MS_MAX`].
        ms: u64,
    },
    /// Erases jobs that have left the state.
    EraseArchived(Box<crate::EraseArchived>),
}

/// Changes to all settings of a queue.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ConfigureQueue {
    /// The limits of the whole queue.
    pub set: SetQueue,
    /// Which workers get the jobs.
    pub placement: SetPlacement,
    /// The limits of each share.
    pub shares: SetShareLimits,
    /// When the queue gives up on a job.
    pub retries: SetRetryPolicy,
    /// The texts that the queue keeps for others.
    pub notes: SetNotes,
    /// Whether the queue must exist, or must not.
    pub only_if: Option<QueuePrecondition>,
}

impl From<SetQueue> for ConfigureQueue {
    /// Changes only these limits.
    fn from(set: SetQueue) -> Self {
        Self {
            set,
            placement: SetPlacement { is_private: None, reserve_after_ms: Patch::Keep },
            shares: SetShareLimits::default(),
            retries: SetRetryPolicy::default(),
            notes: SetNotes::new(),
            only_if: None,
        }
    }
}

/// What a change of a queue demands.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum QueuePrecondition {
    /// A queue that exists stays as it is.
    IsNew,
    /// The change is rejected unless the queue exists.
    Exists,
}

/// A change of one job.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ChangeJob {
    /// The job.
    pub job: JobId,
    /// The change.
    pub change: JobChange,
    /// The name of the caller, for the job's history.
    pub by: Option<Arc<str>>,
}

/// Changes to a job's attributes. Attributes that aren't set stay unchanged.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct JobChange {
    /// The queue to move the job to.
    pub queue: Option<QueueName>,
    /// The priority, 0–100, higher first.
    pub priority: Option<u8>,
    /// The earliest time at which a worker may get the job, counted from now. A finished job has no delay to change.
    pub delay: Option<Delay>,
    /// Tags to set, or to remove with `None`.
    pub tags: BTreeMap<String, Option<String>>,
    /// The new payload.
    pub payload: Option<Payload>,
}

/// A bulk action on jobs that a node found on its own replica. The rules check each job again.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct BulkCommand {
    /// The request as text. A repeat with the same request id is recognized by this text, because it may have found
    /// other jobs.
    pub filter_text: Arc<str>,
    /// The numbers of the jobs, in add order, at most 1000.
    pub jobs: Vec<JobNumber>,
    /// The action skips jobs that are no longer in one of these states; if empty, it accepts all states.
    pub states: Vec<JobState>,
    /// The action.
    pub action: BulkAction,
    /// The name of the caller, for the jobs' histories.
    pub by: Option<Arc<str>>,
    /// The position from which the search must continue, if it isn't complete. The reply returns it.
    pub next: Option<JobNumber>,
}

/// An action that can apply to many jobs.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum BulkAction {
    /// Retries finished jobs.
    Retry,
    /// Cancels unfinished jobs.
    Cancel,
    /// Discards finished jobs, like [`Action::DiscardJob`].
    Discard,
    /// Changes jobs that no worker holds.
    Change(JobChange),
    /// Retries finished jobs without waiting for their dependencies. Since version 8, also unblocks retried jobs.
    RetryIgnoringDependencies,
    /// Returns moved dead letters to their source queues.
    MoveBack,
}

/// A schedule to create or replace.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SetSchedule {
    /// The schedule's name.
    pub schedule: ScheduleName,
    /// The times at which it adds jobs.
    pub recurrence: Recurrence,
    /// The template for its jobs. Each job gets an id that contains its scheduled time.
    pub job: NewJob,
    /// The conditions of its jobs.
    pub conditions: Conditions,
    /// What to do about runs missed while the cluster was down.
    pub missed: MissedRunPolicy,
    /// What to do at a scheduled time if the previous job hasn't ended.
    pub overlap: OverlapPolicy,
    /// Whether the schedule is paused. `None` leaves that unchanged; a new schedule isn't paused.
    pub is_paused: Option<bool>,
    /// The first time. If the schedule exists and its times don't change, it keeps the time that it already waits
    /// for.
    pub next: Option<WallMs>,
}

/// Times of a schedule that have come. The leader calculates them, because time zone files differ between machines.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct FireSchedule {
    /// The schedule.
    pub schedule: ScheduleName,
    /// The time that the schedule waited for. If it no longer waits for that time, another command has already
    /// handled it.
    pub from: WallMs,
    /// The times that get a job, and the id of each job; in order, at most 1000.
    pub times: Vec<(WallMs, JobId)>,
    /// The number of other times that have passed and get no job.
    pub missed: u64,
    /// The next time to wait for.
    pub next: Option<WallMs>,
}

/// The finished jobs of a queue to retry.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RetryJobs {
    /// The queue.
    pub queue: QueueName,
    /// The terminal state of the jobs.
    pub state: JobState,
    /// The largest number of jobs, 1–1000. The oldest come first.
    pub limit: u32,
}

/// The dead letters of a queue to delete.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct DiscardJobs {
    /// The queue.
    pub queue: QueueName,
    /// The largest number of dead letters, 1–1000. The oldest come first.
    pub limit: u32,
}

/// Limits for dead letters. `None` leaves a limit unchanged.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SetDeadLetterLimits {
    /// See [`crate::DeadLetterBounds::jobs_max`].
    pub jobs_max: Option<u64>,
    /// See [`crate::DeadLetterBounds::bytes_max`].
    pub bytes_max: Option<u64>,
}

/// Changes to a queue's limits.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SetQueue {
    /// The queue.
    pub queue: QueueName,
    /// Whether the queue is paused; `None` leaves that unchanged.
    pub is_paused: Option<bool>,
    /// See [`crate::QueueSettings::max_jobs`].
    pub max_jobs: Patch<u64>,
    /// See [`crate::QueueSettings::max_bytes`].
    pub max_bytes: Patch<u64>,
    /// See [`crate::QueueSettings::default_lease_ms`].
    pub default_lease_ms: Patch<u64>,
    /// See [`crate::QueueSettings::max_attempts`].
    pub max_attempts: Patch<u32>,
    /// See [`crate::QueueSettings::max_leased`].
    pub max_leased: Patch<u64>,
    /// See [`crate::QueueSettings::rate_per_second`].
    pub rate_per_second: Patch<u32>,
}

impl SetQueue {
    /// Returns a command that leaves all settings of a queue unchanged.
    pub fn unchanged(queue: QueueName) -> Self {
        Self {
            queue,
            is_paused: None,
            max_jobs: Patch::Keep,
            max_bytes: Patch::Keep,
            default_lease_ms: Patch::Keep,
            max_attempts: Patch::Keep,
            max_leased: Patch::Keep,
            rate_per_second: Patch::Keep,
        }
    }
}

/// A change of one setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub enum Patch<T> {
    /// The setting stays unchanged.
    #[default]
    Keep,
    /// Removes the setting.
    Clear,
    /// Sets this value.
    Set(T),
}

impl<T> Patch<T> {
    /// Applies the change.
    pub(crate) fn apply(self, setting: &mut Option<T>) {
        match self {
            Self::Keep => {}
            Self::Clear => *setting = None,
            Self::Set(value) => *setting = Some(value),
        }
    }
}

/// Changes the retention, also of the finished jobs that are still in the state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SetRetention {
    /// How long a finished job stays, ms.
    pub retention_ms: u64,
    /// Whether existing ids stay no longer than that of a job that ends now. Otherwise they keep their deadlines.
    pub shortens_ids: bool,
}
