//! Quorate: a Raft-replicated work queue with SWIM membership.
//!
//! The modules (`ARCHITECTURE.md` shows which may import which, and `tests/tidy.rs` enforces it):
//! [`queue`] is the deterministic state machine; [`node`] composes it with `raft` and `membership` and owns time;
//! [`archive`] keeps finished jobs longer, on a best-effort basis;
//! [`http`] and [`client`] use [`wire`], the JSON of the public contract; [`mod@bench`] measures a cluster;
//! [`worker`] runs a command for each job; [`cli`] has one file per command.

pub mod archive;
pub mod bench;
pub mod cli;
pub mod config;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
pub mod http;
pub mod node;
pub mod worker;

pub use queue;
pub use quorate_client as client;
pub use wire;
