//! The RPCs between nodes. This module makes no decisions: the node handles requests through [`RequestHandler`].

mod calls;
mod client;
mod inbox;
mod messages;
mod tls_net;

pub(crate) use calls::{CommandBatch, Request, Response};
pub(crate) use client::{NoResponse, PeerClient};
pub(crate) use inbox::{Inbox, RequestHandler};
pub(crate) use messages::{
    AttemptError, ClaimCancellation, ClaimResult, FitnessReporter, ForwardedClaim,
    ForwardedClaimWithCapacity, InodesOrDescriptors, InsecureAccess, LowMemory, MemorySeverity,
    PayloadFetchResult, ReplicaCondition, ServerFitness, SessionDownVote, Stage, UpgradeReadiness,
    VoterDiskAndClock, VoterDiskAndMemory, VoterDiskSpace, WorkerLiveness, WorkerLivenessReport,
};
pub use messages::{
    InsecureCaller, LeaderChangeCause, PeerProgress, PollingWorker, QuorumContact,
    SHORTAGE_RETRY_AFTER_MS,
};
pub use tls_net::TlsNet;
