//! Workers that hold jobs. A worker whose heartbeat waits here hears at once which jobs it loses, and is missed soon
//! after its connection ends.

mod missed;
mod watch;

pub(super) use missed::{MissedWorkers, is_storm};
pub use watch::{ConnectionEnd, LeaseNews, LeaseWatch};
