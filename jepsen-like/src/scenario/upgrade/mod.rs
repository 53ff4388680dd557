//! `upgrade`: upgrades a cluster node by node under load and faults, rolls it back, and upgrades it again.
//!
//! ```text
//!   OLD ─▶ fixture added ───▶ each node to NEW ─▶ back to OLD ─▶ to NEW again ─▶ new log version ────▶ read whole
//!            │                └────── the log version of OLD is held ────────┘    (one voter down)       │
//!            └── jobs of every state, queues, workers, calls that are remembered ─▶ must be intact, work ┘
//! ```
//! The clients, faults and checkers are those of `run`. The history lists a change of a node as a fault, because
//! clients lose the node for a moment.

mod arguments;
mod build;
mod fill;
mod heirs;
mod inventory;
mod release;
mod rules;
mod run;
mod stage;
mod stock;

pub(crate) use arguments::UpgradeArgs;
pub(crate) use run::upgrade;
