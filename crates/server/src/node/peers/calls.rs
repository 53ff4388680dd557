//! The requests that nodes send each other. A follower asks the leader; the leader handles the request itself and never
//! forwards it, so no request can go round in circles.
//!
//! ```text
//! ┌─────────────┬─────────────┬────────────────────────┐
//! │ format  u16 │ group  u32  │ Request or Response    │
//! └─────────────┴─────────────┴────────────────────────┘
//! ```

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use state::{ArchivedJob, Outcome, StoredPayload, WorkerId};

use super::{
    AttemptError, ClaimCancellation, ClaimResult, ForwardedClaim, ForwardedClaimWithCapacity,
    InsecureAccess, LeaderChangeCause, LowMemory, PayloadFetchResult, PollingWorker, QuorumContact,
    ReplicaCondition, ServerFitness, SessionDownVote, UpgradeReadiness, VoterDiskAndClock,
    VoterDiskAndMemory, WorkerLivenessReport,
};
use crate::node::{
    common::{
        CallerId,
        codec::{self, CodecError, GROUP},
    },
    local_state::{ArchivePage, ArchiveSearch},
    log_store::{LogRequest, LogResponse},
};

/// The version of the layout of requests and responses.
const CALL_FORMAT: u16 = 1;
/// The size limit of a request or response: a batch of commands, or the payloads that a claim returns.
const CALL_BYTES_MAX: usize = raft::ENTRY_BYTES_MAX;

/// A request to another node, nearly always to the leader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Executes commands.
    Submit(Vec<CommandBatch>),
    /// [`Request::ClaimOfCaller`] without a caller, a capacity or a rank. Only builds without log version 10 send it.
    Claim(ForwardedClaim),
    /// From the leader: the outcome of a claim that waited.
    ClaimResult(ClaimResult),
    /// The caller of a waiting claim is gone: the leader removes the claim.
    CancelClaim(ClaimCancellation),
    /// Requests the log index that a linearizable read must wait for.
    ReadIndex,
    /// The sender leads in this term and is about to hand the leadership over.
    Resigning {
        /// The term.
        term: u64,
    },
    /// Checks that the receiver responds and still has the sender's waiting claims.
    Ping,
    /// Requests the receiver's wall clock.
    WallClock,
    /// Requests the reason why the receiver became the leader in this term.
    Cause {
        /// The term.
        term: u64,
    },
    /// Asks whether the receiver also sees this session of a worker as down.
    WorkerDown {
        /// The worker.
        worker: WorkerId,
        /// The worker's session.
        session: u64,
    },
    /// Starts a change of the voters, or continues to wait for the same change.
    ChangeVoters {
        /// The change.
        change: raft::VoterChange,
        /// After this time, ms, the response reports the progress so far.
        wait_ms: u64,
    },
    /// Hands the leadership to this voter.
    TransferLeadership {
        /// The voter's label.
        to: String,
    },
    /// Unused. It keeps the numbers of the later variants.
    RetiredHealth,
    /// The sender's readiness for a later version of the log. The receiver responds with its own.
    Readiness(UpgradeReadiness),
    /// [`Request::ClaimOfCaller`] without a caller. Only builds without log version 10 send it.
    ClaimWithCapacity(ForwardedClaimWithCapacity),
    /// Requests the workers that currently ask for jobs.
    Pollers,
    /// These workers may be gone: the receiver notes their calls from now on, and ends their waiting heartbeats.
    ListenFor {
        /// The workers.
        workers: Vec<WorkerId>,
    },
    /// Unused. It keeps the numbers of the later variants.
    RetiredLiveness,
    /// The sender's disk takes this long to fsync the log. Only sent while that is slow.
    SlowDisk {
        /// The average, ms.
        sync_ms: u64,
    },
    /// The sender is short of memory, or no longer is. Repeated while it is short.
    LowMemory(Option<LowMemory>),
    /// Unused. It keeps the numbers of the later variants.
    RetiredCallers,
    /// Requests the receiver's contact with the other voters.
    Contact,
    /// Requests the state of the receiver's disk, memory and clock.
    Resources,
    /// Requests the receiver's copy of a payload, because the sender's is damaged.
    Payload(StoredPayload),
    /// Asks whom a closed cluster would lock out, and how far back the receiver knows them.
    CallersSince,
    /// Requests the condition of the receiver's replica.
    Condition {
        /// The log index at which the hashes are compared.
        index: u64,
    },
    /// Claims jobs for a caller. If the claim has to wait, the response says so at once, so that it doesn't delay the
    /// sender's other requests.
    ClaimOfCaller(CallerId, ForwardedClaimWithCapacity),
    /// A request to the receiver's store of jobs' output.
    JobLogs(LogRequest),
    /// Asks whether the receiver's DNS resolver is slow or fails.
    Dns,
    /// Asks whether the cluster can rely on the receiver, and whether it would start again.
    Fitness,
    /// Asks which of these workers have called since [`Request::ListenFor`], and whether the receiver is too busy to be sure.
    LivenessAndLoad {
        /// The workers.
        workers: Vec<WorkerId>,
    },
    /// Takes a step of a search for jobs to erase in the receiver's archive.
    SearchArchive(Box<ArchiveSearch>),
}

/// The commands of one caller.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CommandBatch {
    /// The commands, encoded as in a log entry.
    pub(crate) commands: Vec<Bytes>,
    /// After this time, ms, the commands must not be proposed.
    pub(crate) remaining_ms: u64,
}

/// The response to a [`Request`] of the same name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Response {
    /// The response to [`Request::Submit`]: one result for each submission, in their order.
    Submitted(Vec<Result<Vec<Outcome>, AttemptError>>),
    /// The response to a claim: its outcome.
    Claimed(Result<Outcome, AttemptError>),
    /// There is no job for the claim yet: a [`Request::ClaimResult`] will follow.
    Waiting,
    /// The response to [`Request::ClaimResult`].
    ClaimResultReceived {
        /// `false` if no caller waits for the claim any more. The granted jobs were not accepted.
        is_wanted: bool,
    },
    /// The response to [`Request::CancelClaim`]: the claim is removed, or was already gone.
    ClaimCancelled,
    /// The response to [`Request::ReadIndex`]: the log index.
    ReadIndex(Result<u64, AttemptError>),
    /// The response to [`Request::Resigning`], [`Request::ListenFor`], [`Request::SlowDisk`] and [`Request::LowMemory`].
    Acknowledged,
    /// The response to [`Request::Ping`].
    Pong,
    /// The receiver did nothing: it can't read the request, or its node isn't open yet. As a response to
    /// [`Request::Ping`] it can also mean that claims of the sender were dropped.
    Declined,
    /// The response to [`Request::WallClock`], ms since the Unix epoch.
    WallClock {
        /// The time at which the request was read.
        wall_ms: u64,
    },
    /// The response to [`Request::Cause`]; `None` if the receiver doesn't know the cause either.
    Cause(Option<LeaderChangeCause>),
    /// The response to [`Request::WorkerDown`].
    WorkerDown(SessionDownVote),
    /// The response to [`Request::ChangeVoters`].
    VotersChanged(raft::ChangeState),
    /// The response to [`Request::TransferLeadership`].
    LeadershipTransferred(Result<(), raft::ChangeError>),
    /// Unused. It keeps the numbers of the later variants.
    RetiredHealth,
    /// The response to [`Request::Readiness`].
    Readiness(UpgradeReadiness),
    /// The response to [`Request::Pollers`].
    Pollers(Vec<PollingWorker>),
    /// The response to [`Request::LivenessAndLoad`], unless the receiver is busy.
    Liveness(WorkerLivenessReport),
    /// Unused. It keeps the numbers of the later variants.
    RetiredCallers,
    /// The response to [`Request::Contact`].
    Contact(QuorumContact),
    /// The response to [`Request::Resources`].
    Resources(VoterDiskAndClock, VoterDiskAndMemory),
    /// The response to [`Request::Payload`].
    Payload(PayloadFetchResult),
    /// The response to [`Request::CallersSince`].
    CallersSince {
        /// The callers.
        open_to: InsecureAccess,
        /// How far back the receiver knows them, ms, if it may have forgotten some in a restart.
        known_for_ms: Option<u64>,
    },
    /// The response to [`Request::Condition`].
    Condition(ReplicaCondition),
    /// The response to [`Request::JobLogs`].
    JobLogs(LogResponse),
    /// The response to [`Request::Dns`]: a look-up that shows the problem, if there is one.
    Dns(Option<raft::LookupStatus>),
    /// The response to [`Request::Fitness`].
    Fitness(ServerFitness),
    /// The response of a busy node to [`Request::LivenessAndLoad`].
    BusyLiveness(WorkerLivenessReport),
    /// The response to [`Request::SearchArchive`].
    Archived(ArchivePage<ArchivedJob>),
}

#[derive(Serialize, Deserialize)]
struct Envelope<T> {
    group: u32,
    body: T,
}

impl Request {
    /// Encodes the request.
    pub(crate) fn encode(&self) -> Bytes {
        codec::encode(CALL_FORMAT, &Envelope { group: GROUP, body: self })
    }

    /// Decodes a peer's request.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        decode(bytes)
    }
}

impl Response {
    /// Encodes the response.
    pub(crate) fn encode(&self) -> Bytes {
        codec::encode(CALL_FORMAT, &Envelope { group: GROUP, body: self })
    }

    /// Decodes a peer's response.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        decode(bytes)
    }
}

fn decode<T: serde::de::DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    let envelope: Envelope<T> = codec::decode(CALL_FORMAT, bytes, CALL_BYTES_MAX)?;
    if envelope.group == GROUP {
        Ok(envelope.body)
    } else {
        Err(CodecError::Malformed(format!("unknown group {}", envelope.group)))
    }
}

#[cfg(test)]
mod tests;
