//! Failure detection for workers that hold leases. A worker whose long-polling heartbeat waits here is notified at once
//! of the leases that it loses, and is suspected soon after its connection ends.

mod missed;
mod watch;

pub(super) use missed::{MissedWorkers, is_storm};
pub use watch::{ConnectionEnd, LeaseNews, LeaseWatch};
