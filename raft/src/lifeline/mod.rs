//! The lifeline: a failure detector between voters, separate from Raft. It replaces a failed leader
//! within tens of milliseconds instead of waiting for the election timers.
//!
//! ```text
//! connection ── ping ──▶ responder       one connection per pair and direction, on a separate thread
//!   │                      │
//!   ▼                      ▼ "do you hear term T's leader?"
//! detector ──▶ suspicion ── query ──▶ verdict ── start an election ──▶ openraft
//!                 │                      │
//!              backoff               vote_tally
//! ```
//!
//! Safety doesn't depend on it, and nothing waits for it. It only lets a voter start an election earlier than its
//! timer would.

mod backoff;
mod connection;
pub(crate) mod detector;
mod executor;
mod manager;
pub(crate) mod message;
mod responder;
mod suspicion;
mod verdict;
pub(crate) mod vote_tally;

pub(crate) use manager::{Dependencies, Lifelines};
