//! The leader as this node sees it: where requests go, and why the leader changed.
//!
//! ```text
//!   Raft's status ──▶ Routing ── Route: here, there or nowhere ──▶ every request
//!                        └──▶ LeaderChanges ── who led, and why the leader changed
//! ```

mod changes;
mod history;
mod route;

pub(crate) use changes::LeaderChangeTracker;
pub use history::LeaderChange;
pub(crate) use route::{Route, Routing};
