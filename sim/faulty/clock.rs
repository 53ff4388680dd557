//! Clocks whose offset and rate the harness can set.

use std::sync::{Arc, Mutex};

use quorate::node::{Clock, MachineClock};

use super::orders::Orders;

/// The machine's clocks, with the configured offset and rate.
#[derive(Debug)]
pub struct BentClock {
    machine: MachineClock,
    orders: Arc<Orders>,
    bend: Mutex<Bend>,
}

/// The last change of the monotonic clock's rate. The clock continues from its value at that moment.
#[derive(Debug, Clone, Copy)]
struct Bend {
    real_ms: u64,
    shown_ms: u64,
    rate_permille: u64,
}

impl BentClock {
    /// Follows the machine's clocks until a fault is set.
    pub fn new(orders: Arc<Orders>) -> Self {
        let bend = Mutex::new(Bend { real_ms: 0, shown_ms: 0, rate_permille: 1000 });
        Self { machine: MachineClock::start(), orders, bend }
    }
}

impl Clock for BentClock {
    fn monotonic_ms(&self) -> u64 {
        let mut bend = self.bend.lock().expect("nothing panics while it holds this lock");
        let real_ms = self.machine.monotonic_ms();
        let shown_ms = bend.shown_ms + (real_ms - bend.real_ms) * bend.rate_permille / 1000;
        let ordered = self.orders.rate_permille.take().and_then(|rate| u64::try_from(rate).ok());
        let rate_permille = ordered.unwrap_or(1000);
        if rate_permille != bend.rate_permille {
            *bend = Bend { real_ms, shown_ms, rate_permille };
        }
        shown_ms
    }

    fn wall_ms(&self) -> u64 {
        let offset_ms = self.orders.wall_offset_ms.take().unwrap_or_default();
        self.machine.wall_ms().saturating_add_signed(offset_ms)
    }
}
