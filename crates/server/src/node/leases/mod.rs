//! Failure detection for workers that hold leases. A worker whose long-polling heartbeat waits here is notified at once
//! of the leases that it loses, and is suspected soon after its connection ends.

mod local_health;
mod round_trips;
mod session_votes;
mod suspects;
mod watch;

pub(super) use suspects::{LivenessAndLoad, SuspectWorkers, is_mass_failure};
pub use watch::{DisconnectReason, LeaseUpdate, LeaseWatch};
