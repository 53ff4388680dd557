//! Rate-limited warnings about dropped datagrams.

use crate::Metrics;

/// The shortest pause between two warnings, µs, so that a sender of garbage can't fill the log.
const EVERY_US: u64 = 60_000_000;

/// The counters at the last warning, and the earliest time of the next.
#[derive(Debug, Default)]
pub(crate) struct DropWarningThrottle {
    reported: Metrics,
    due_us: u64,
}

impl DropWarningThrottle {
    /// Warns if more datagrams were dropped since the last warning, at most once per [`EVERY_US`].
    pub(crate) fn warn_if_due(&mut self, metrics: Metrics, now_us: u64) {
        let unopened = metrics.dropped_unopened - self.reported.dropped_unopened;
        let stale = metrics.dropped_stale - self.reported.dropped_stale;
        let malformed = metrics.dropped_malformed - self.reported.dropped_malformed;
        if unopened + stale + malformed == 0 || now_us < self.due_us {
            return;
        }
        self.reported = metrics;
        self.due_us = now_us + EVERY_US;
        tracing::warn!(
            unopened,
            stale,
            malformed,
            "datagrams were dropped: unopened if their key or cluster differs, stale if the sender's clock is more \
             than 30 s off"
        );
    }
}
