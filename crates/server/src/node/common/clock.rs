//! The source of time for the server; simulation and fault injection provide their own. People see the
//! wall clock, but leases depend on the cluster clock (`request/cluster_clock.rs`).

use std::{
    fmt,
    time::{Instant, SystemTime, UNIX_EPOCH},
};

/// The machine's two clocks.
pub trait Clock: fmt::Debug + Send + Sync + 'static {
    /// The time since an arbitrary start, ms. Never goes back.
    fn monotonic_ms(&self) -> u64;
    /// The time since the Unix epoch, ms.
    fn wall_ms(&self) -> u64;
}

/// The clocks of the machine that the process runs on.
#[derive(Debug)]
pub struct MachineClock {
    zero: Instant,
}

impl MachineClock {
    /// Monotonic time counts from this call.
    pub fn start() -> Self {
        Self { zero: Instant::now() }
    }
}

impl Clock for MachineClock {
    fn monotonic_ms(&self) -> u64 {
        whole_ms(self.zero.elapsed())
    }

    fn wall_ms(&self) -> u64 {
        // A clock that is set before 1970 shows 1970. Only `run_at_ms` and the times that people see
        // depend on it.
        SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, whole_ms)
    }
}

/// Converts a duration to ms, rounded down; `u64::MAX` if it is longer than that.
pub(crate) fn whole_ms(duration: std::time::Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
pub(crate) mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    /// A clock that a test sets.
    #[derive(Debug, Default)]
    pub(crate) struct ManualClock {
        pub(crate) monotonic: AtomicU64,
        pub(crate) wall: AtomicU64,
    }

    impl Clock for ManualClock {
        fn monotonic_ms(&self) -> u64 {
            self.monotonic.load(Ordering::Relaxed)
        }

        fn wall_ms(&self) -> u64 {
            self.wall.load(Ordering::Relaxed)
        }
    }
}
