//! Status, metrics and problems: everything that this node reports about itself to people and to monitoring. This module
//! is read-only.

mod ages;
mod contact;
mod metrics;
mod status;
mod troubles;

pub use ages::Ages;
pub use metrics::Metrics;
pub use status::{Check, Status};
pub(super) use troubles::Onsets;
pub use troubles::{MemoryShortage, Overview, Severity, Shortage, TokenEnd, Trouble, TroubleCode};
