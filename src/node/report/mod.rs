//! Status, metrics and problems: everything that this node reports about itself to people and to monitoring. This module
//! is read-only.

mod ages;
mod contact;
mod fitness;
mod metrics;
mod status;
mod troubles;

pub use ages::JobAndWorkerAges;
pub use metrics::Metrics;
pub use status::{ReadinessCheck, Status};
pub(super) use troubles::ProblemStartTimes;
pub use troubles::{
    DiskShortage, MemoryShortage, Overview, Problem, ProblemCode, Severity, TokenExpiry,
};
