//! Time as data. Each entry carries two clocks; the rules never read a clock themselves.

use serde::{Deserialize, Serialize};

/// The cluster clock, ms: monotonic, replicated, and counted from the cluster's first leader. Leases, delays and backoffs use
/// it.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
pub struct ClockMs(pub u64);

/// The wall clock of a leader, ms since the Unix epoch. It is shown to people, and `run_at_ms` refers to it. No lease depends
/// on it.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
pub struct WallMs(pub u64);

/// The time that the leader writes into each entry that it proposes (guarantees, rule 4).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct Stamp {
    /// The cluster clock. The state keeps the highest value, so its clock never goes back.
    pub clock: ClockMs,
    /// The wall clock. The state keeps the last value, even if it is lower.
    pub wall: WallMs,
}

impl ClockMs {
    /// Returns the time this many ms later, or the highest time if that is beyond it.
    pub(crate) fn after(self, ms: u64) -> Self {
        Self(self.0.saturating_add(ms))
    }
}

impl WallMs {
    /// Returns the time this many ms later, or the highest time if that is beyond it.
    pub(crate) fn after(self, ms: u64) -> Self {
        Self(self.0.saturating_add(ms))
    }
}
