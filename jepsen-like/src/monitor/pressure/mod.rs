//! Traffic that presses against `unique` keys (S27) and the limits of shares (S28), in two private queues.
//!
//! ```text
//!   keys: callers add the same keys ─────┐            ┌─▶ a record for each key
//!   shares: a burst for share after share ┴▶ worker ──┴─▶ a record for each share
//!   threads: starts and stops them, claims the rest, and lists the jobs
//! ```

mod keys;
mod shares;
mod threads;
mod worker;

pub(crate) use threads::{KeyAndShareTraffic, TrafficConfig};

/// The private queues. Their jobs have the same name as their type.
pub(super) const KEYS: &str = "unique-keys";
pub(super) const SHARES: &str = "limited-shares";
