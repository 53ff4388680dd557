//! Clocks whose offset and rate the harness can set.

use std::sync::{Arc, Mutex};

use quorate::node::{Clock, MachineClock};

use super::settings::FaultSettings;

/// The machine's clocks, with the configured offset and rate.
#[derive(Debug)]
pub struct SkewedClock {
    machine: MachineClock,
    settings: Arc<FaultSettings>,
    rate_change: Mutex<RateChange>,
}

/// The last change of the monotonic clock's rate. The clock continues from its value at that moment.
#[derive(Debug, Clone, Copy)]
struct RateChange {
    real_ms: u64,
    shown_ms: u64,
    rate_permille: u64,
}

impl SkewedClock {
    /// Follows the machine's clocks until a fault is set.
    pub fn new(settings: Arc<FaultSettings>) -> Self {
        let rate_change = Mutex::new(RateChange { real_ms: 0, shown_ms: 0, rate_permille: 1000 });
        Self { machine: MachineClock::start(), settings, rate_change }
    }
}

impl Clock for SkewedClock {
    fn monotonic_ms(&self) -> u64 {
        let mut rate_change =
            self.rate_change.lock().expect("nothing panics while it holds this lock");
        let real_ms = self.machine.monotonic_ms();
        let shown_ms = rate_change.shown_ms
            + (real_ms - rate_change.real_ms) * rate_change.rate_permille / 1000;
        let ordered = self.settings.rate_permille.take().and_then(|rate| u64::try_from(rate).ok());
        let rate_permille = ordered.unwrap_or(1000);
        if rate_permille != rate_change.rate_permille {
            *rate_change = RateChange { real_ms, shown_ms, rate_permille };
        }
        shown_ms
    }

    fn wall_ms(&self) -> u64 {
        let offset_ms = self.settings.wall_offset_ms.take().unwrap_or_default();
        self.machine.wall_ms().saturating_add_signed(offset_ms)
    }
}
