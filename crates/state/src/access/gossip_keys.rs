//! The number on which the key of the gossip depends.
//!
//! Workers get that key with their access token, so the key changes when such a token ends. It changes in three steps, between
//! which workers fetch the keys again. So all members can always open each other's datagrams.
//!
//! ```text
//!   step     0     1      2      3
//!   seals    0     0      1      1
//!   opens    0     0, 1   0, 1   1
//! ```

use serde::{Deserialize, Serialize};

use crate::ClockMs;

/// The time between two steps, ms. It runs on the cluster clock, because workers can't fetch keys while there is no leader.
pub const GOSSIP_STEP_MS: u64 = 30_000;
/// The steps from one key to the next.
const STEPS: u64 = 3;

/// The progress of all changes of the gossip's key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GossipKeys {
    /// The number of steps so far.
    step: u64,
    /// The step after which no holder of an ended token has a key.
    last_step: u64,
    /// The time of the next step, if there is one.
    next_at: ClockMs,
}

impl GossipKeys {
    /// The numbers of the keys that open datagrams. The first one seals them.
    pub fn numbers(&self) -> Vec<u64> {
        let number = self.step / STEPS;
        match self.step % STEPS {
            0 => vec![number],
            1 => vec![number, number + 1],
            _ => vec![number + 1, number],
        }
    }

    /// The time of the next step.
    pub(crate) fn next_at(&self) -> Option<ClockMs> {
        (self.step < self.last_step).then_some(self.next_at)
    }

    /// Replaces all keys that workers may have now. A change in progress is finished first.
    pub(crate) fn replace(&mut self, now: ClockMs) {
        let is_settled = self.next_at().is_none();
        self.last_step = (self.step.div_ceil(STEPS) + 1).saturating_mul(STEPS);
        if is_settled {
            self.next_at = now;
            self.take_step(now);
        }
    }

    /// Takes the next step. Returns `false` if none is due.
    pub(crate) fn take_step(&mut self, now: ClockMs) -> bool {
        let is_due = self.next_at().is_some_and(|at| at <= now);
        if is_due {
            self.step += 1;
            self.next_at = now.after(GOSSIP_STEP_MS);
        }
        is_due
    }

    /// Whether the steps end with a single key, after at most two changes.
    pub(crate) fn is_valid(&self) -> bool {
        let left = self.last_step.checked_sub(self.step);
        self.last_step.is_multiple_of(STEPS) && left.is_some_and(|left| left < 2 * STEPS)
    }
}
