//! `upgrade`: upgrades a cluster node by node under load and faults, rolls it back, and upgrades it again.
//!
//! ```text
//!   OLD ─▶ fixture added ───▶ each node to NEW ─▶ back to OLD ─▶ to NEW again ─▶ new log version ────▶ read whole
//!            │                └────── the log version of OLD is held ────────┘    (one voter down)       │
//!            └── jobs of every state, queues, workers, calls that are remembered ─▶ must be intact, work ┘
//! ```
//! The clients, faults and checkers are those of `run`. The history lists a change of a node as a fault, because
//! clients lose the node for a moment.
//!
//! With `--full-stop`, all nodes are killed and start on NEW together. That is the way from releases before 0.7.

mod activation;
mod arguments;
mod build;
mod carry_over;
mod fill;
mod fixture;
mod full_stop;
mod inventory;
mod log_version;
mod run;
mod steps;

pub(crate) use arguments::UpgradeArgs;
pub(crate) use run::upgrade;
