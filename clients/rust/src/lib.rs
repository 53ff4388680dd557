//! The client of Quorate, the work queue that stays up: calls, workers that run a function for each
//! job ([`Worker`]), and the types of the HTTP API ([`wire`]).
//!
//! ```text
//!   Client::claim ─▶ identity (request_id) ─▶ Transport::call ─▶ address 1 ✗, or silent for 0.3 s
//!                                                   │            address 2 ✗ … pause … address 1 ✔
//!                                                   └──────────▶ Answer, or why there is none
//! ```
//! **Architecture invariant:** every request that this client sends is safe to repeat. A write
//! without an identity gets one before its first attempt, and keeps it in all further attempts.

pub mod address;
mod announcements;
mod batches;
mod calls;
mod children;
mod coalescing;
mod connector;
#[cfg(test)]
mod conversations;
mod dialer;
mod download;
mod environment;
mod error;
mod events;
mod failed_attempts;
mod hedge;
mod leader;
mod leases;
mod link;
mod list;
mod logs;
mod merges;
mod names;
mod next;
mod operations;
mod options;
mod request_body;
mod saved;
#[cfg(test)]
mod scripted;
mod servers;
mod shared_claims;
mod statistics;
mod task;
mod tls_error;
mod token_source;
mod transport;
mod trust;
mod unique;
mod voters;
mod warnings;
mod worker;

pub use calls::{Answer, Client, fresh_job_id, fresh_request_id, is_terminal};
pub use coalescing::Coalescing;
pub use dialer::Dialer;
pub use download::Download;
pub use environment::InvalidEnvironment;
pub use error::ClientError;
pub use events::{Events, EventsRequest, StreamItem};
pub use leases::{HeartbeatStatus, Lease, Leases, Lost};
pub use list::ListRequest;
pub use names::{known_hosts_variable, resolve_names};
pub use options::Options;
pub use task::{Added, Task, TaskError};
pub use token_source::nonblocking_source;
pub use trust::Trust;
pub use worker::{Children, Claimed, Failure, Message, StepError, Tasks, Worker};

/// Requests, responses and errors, as they are on the wire.
pub use wire;
/// The ids, names, states and limits in requests and responses.
pub use wire::queue;

/// Checks that the programs in the README compile.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
