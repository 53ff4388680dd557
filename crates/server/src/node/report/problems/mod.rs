//! Finds all current problems, with a fix for each. `GET /status`, `queue status`, the dashboard and the
//! metrics only show the results of this module; they don't look for problems themselves.
//!
//! ```text
//!   the node ──▶ Observations ──▶ voters · replicas · machines · gossip · tokens · work ──▶ Problem, most severe first
//! ```
//! Each of the six modules is a pure function of [`Observations`](observations::Observations), with tests for its cases. [`ProblemStartTimes`] remembers
//! since when the node sees each problem, and [`Overview`] has the summary that the dashboard and the CLI show first.

mod filling;
mod gossip;
mod machines;
mod observations;
mod overfull;
mod overview;
mod problem;
mod queue_settings;
mod replicas;
mod retention;
mod start_times;
mod stopped;
pub(super) mod text;
mod tokens;
mod voters;
mod work;

pub use overview::Overview;
pub use problem::{DiskShortage, MemoryShortage, Problem, ProblemCode, Severity};
pub(in crate::node) use start_times::ProblemStartTimes;
pub use tokens::TokenExpiry;
