//! Status, metrics and problems: everything that this node reports about itself to people and to monitoring. This module
//! is read-only.

mod ages;
mod contact;
mod fitness;
mod metrics;
mod problems;
mod status;

pub use ages::JobAndWorkerAges;
pub use metrics::Metrics;
pub(super) use problems::ProblemStartTimes;
pub use problems::{
    DiskShortage, MemoryShortage, Overview, Problem, ProblemCode, Severity, TokenExpiry,
};
pub use status::{ReadinessCheck, Status};
