//! Makes delays, backoffs and expiries count the time without a leader.
//!
//! The cluster clock stands still while there is no leader, so that no lease ends then. But users expect a delay, a backoff or
//! an expiry to follow real time. So these run on a second clock, which is ahead of the cluster clock by the lost time.

use serde::{Deserialize, Serialize};

use crate::{BeginTerm, CallEffect, ClockMs, CommandReply, State};

/// The lost time that isn't made up, ms. Each leader measures by its own wall clock, and the wall clocks differ by up to a
/// second in either direction. Because only the time beyond this value is made up, no delay ends too early.
pub(crate) const OWED_MAX_MS: u64 = 2_000;

/// The time without a leader, as the leaders have reported it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderlessTime {
    /// The Raft term of the last report.
    pub(crate) term: u64,
    /// The lost time that isn't made up yet, ms; at most [`OWED_MAX_MS`].
    pub(crate) owed_ms: u64,
    /// The lost time that was made up, ms. It only grows.
    pub(crate) made_up_ms: u64,
}

impl State {
    /// The clock of delays, backoffs and expiries. It is never behind the cluster clock and never goes back.
    pub(crate) fn promised_clock(&self) -> ClockMs {
        self.clock.after(self.leaderless_time.made_up_ms)
    }

    /// Counts the time that was lost before a term, once per term.
    pub(crate) fn begin_term(&mut self, taken: &BeginTerm) -> CommandReply {
        let lost = &mut self.leaderless_time;
        if taken.term <= lost.term {
            return CommandReply::TermBegun(CallEffect::Duplicate);
        }
        let owed_ms = lost.owed_ms.saturating_add_signed(taken.lost_ms);
        let made_up_ms = owed_ms.saturating_sub(OWED_MAX_MS);
        *lost = LeaderlessTime {
            term: taken.term,
            owed_ms: owed_ms - made_up_ms,
            made_up_ms: lost.made_up_ms.saturating_add(made_up_ms),
        };
        CommandReply::TermBegun(CallEffect::First)
    }
}
