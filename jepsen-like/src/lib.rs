//! Checks from the clients' observations whether a cluster kept its promises.
//!
//! ```text
//!   clients ──▶ classify ──▶ history (NDJSON) ──▶ pairing ──▶ one checker a promise ──▶ report
//!               ok|fail|info                                        ▲
//!                                     final read of every node ─────┘
//! ```
//!
//! A checker gets every event, and then the final read: the attempts of every job as `GET /work/get` returns them after
//! all faults are healed. `docs/guarantees.md` lists the promises.
//!
//! **Architecture invariant:** this library reads no clock and opens no socket, so a verdict depends only on the
//! history. Neither the library nor the binary imports a crate of the server, so they share no bug with it.

mod bounds;
pub mod checker;
pub mod classify;
pub mod downstream;
pub mod final_read;
mod hashed;
pub mod history;
mod judge;
mod linear;
pub mod random;
mod replay;
pub mod watch;
pub mod workload;

pub use judge::{HistoryChecker, OverallVerdict, judge_history};
