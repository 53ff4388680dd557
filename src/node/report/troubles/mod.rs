//! Finds all current problems, with a fix for each. `GET /status`, `queue status`, the dashboard and the
//! metrics only show the results of this module; they don't look for problems themselves.
//!
//! ```text
//!   the node ──▶ Observations ──▶ voters · machines · gossip · tokens · work ──▶ Problem, most severe first
//! ```
//! Each of the five modules is a pure function of [`Seen`](seen::Seen), with tests for its cases. [`Onsets`] remembers
//! since when the node sees each problem, and [`Overview`] has the summary that the dashboard and the CLI show first.

mod gossip;
mod machines;
mod onsets;
mod overview;
mod seen;
mod tokens;
mod trouble;
mod voters;
pub(super) mod words;
mod work;

pub(in crate::node) use onsets::Onsets;
pub use overview::Overview;
pub use tokens::TokenEnd;
pub use trouble::{MemoryShortage, Severity, Shortage, Trouble, TroubleCode};
