//! The path of a request: this node admits it, then proposes it or forwards it to the leader, and retries until
//! the request's deadline.
//!
//! ```text
//!   submit ─▶ Admission ─▶ RequestExecutor ── this node leads ─▶ ResourceGuard ─▶ Batcher ─▶ Proposer ── one entry ─▶ raft
//!                                └─────────── another leads ───▶ Batcher ─▶ forwarder ── one call ─▶ the leader
//!   read ───▶ LinearizableReads (ReadIndex) ───▶ an index of the leader ─▶ this node's state
//! ```

mod admission;
mod backlog;
mod batcher;
mod cluster_clock;
mod command_list;
mod demand;
mod forwarder;
mod guard;
mod proposer;
mod reads;
mod requests;
mod responder;
mod retry;
mod standby;
mod wait_allowance;
mod work;

pub use admission::{LaneLoad, Limits};
pub(crate) use admission::{Permit, PriorityLane};
pub(crate) use cluster_clock::{ClusterClock, TimeBetweenTerms};
pub(crate) use requests::RequestExecutor;
pub(crate) use retry::{ATTEMPT_TIMEOUT, Backoff, RetryState};
pub(crate) use standby::{JobKind, StandbyClaim, StandbyClaims};
pub(crate) use work::EncodedCommands;
