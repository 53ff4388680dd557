//! The RPCs between nodes. This module makes no decisions: the node handles requests through [`Answer`].

mod ask;
mod calls;
mod inbox;
mod messages;
mod tls_net;

pub(crate) use ask::{NoAnswer, Peers};
pub(crate) use calls::{Request, Response, Submitted};
pub(crate) use inbox::{Answer, Inbox};
pub use messages::{Asker, Cause, Contact, OpenCaller, PeerProgress, SHORTAGE_RETRY_AFTER_MS};
pub(crate) use messages::{
    AttemptError, Files, ForwardedClaim, ForwardedClaimWith, Heard, Hearing, MemoryDegree,
    MemoryLack, OpenTo, PayloadCopy, Readiness, Settlement, Verdict, VoterDiskSpace, VoterHealth,
    VoterSpace, Withdrawal,
};
pub use tls_net::TlsNet;
