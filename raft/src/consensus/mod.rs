//! openraft, and the adapters between it and the rest of this crate.
//!
//! ```text
//!              ┌────────────────────────── openraft ──────────────────────────┐
//!   propose ──▶│ RaftLogStorage      RaftStateMachine       RaftNetwork…       │
//!              └──────┬───────────────────┬──────────────────────┬─────────────┘
//!                 log_store          machine_store             network
//!                     │                   │                      │
//!                 crate::log        crate::snapshots       crate::transport
//! ```

pub(crate) mod blocking;
pub(crate) mod clock;
mod config;
pub(crate) mod log_hints;
pub(crate) mod log_store;
pub(crate) mod machine_store;
pub(crate) mod network;
pub(crate) mod observe;
mod scope;
#[cfg(all(test, feature = "faults"))]
mod storage_suite;
pub(crate) mod timer_scale;
pub(crate) mod types;

pub use config::NOISY_LOG_TARGET;
pub(crate) use config::config;
pub(crate) use scope::{in_scope, seeded, spawn};

/// openraft with this crate's log, machine and network.
pub(crate) type Raft = openraft::Raft<types::TypeConfig, machine_store::MachineStore>;
