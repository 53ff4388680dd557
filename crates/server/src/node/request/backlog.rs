//! Detects when clients add jobs faster than the cluster can take them. A burst, or the adds that waited for a
//! leader, is gone after a few log entries. A backlog that remains after many entries means constant overload:
//! longer waiting helps no client then, so all but a few adds are refused with a time to retry. Without this, a
//! client that adds one job while 400 callers add hundreds at a time waits 3.5 s instead of 0.15 s.

use std::time::Duration;

use tokio::time::Instant;

use super::work::{BATCH_BYTES, BATCH_STEPS, EncodedCommands};

/// A backlog that no batch has emptied for this long isn't a burst.
const BURST: Duration = Duration::from_millis(500);
/// For this long after the last refused add, only few adds may wait.
const WARY: Duration = Duration::from_secs(5);
/// The limit of the backlog during overload, in batches: for requests that add many jobs, and for requests that
/// add few. Small requests have the higher limit, so that they still find space beside clients that add thousands
/// of jobs.
const BATCHES: usize = 1;
const BATCHES_OF_FEW: usize = 2;
/// During overload, a batch has about this many adds at most, because lease holders wait for every batch before
/// theirs.
const ADDS_MAX: usize = 500;
/// A request with at most this many jobs counts as small.
const FEW: usize = 10;

/// The adds that wait for a slot in a log entry.
#[derive(Debug, Default)]
pub(super) struct AddCommandBacklog {
    steps: usize,
    bytes: usize,
    /// Since when every batch has left some adds behind.
    stands_since: Option<Instant>,
    wary_until: Option<Instant>,
}

impl AddCommandBacklog {
    /// Counts an add as waiting. `false` if it must be refused instead.
    pub(crate) fn admit(&mut self, work: &EncodedCommands) -> bool {
        let batches = if work.steps <= FEW { BATCHES_OF_FEW } else { BATCHES };
        let is_long = self.steps >= batches * BATCH_STEPS || self.bytes >= batches * BATCH_BYTES;
        let now = Instant::now();
        if is_long && self.was_recently_overloaded(now) {
            self.wary_until = Some(now + WARY);
            return false;
        }
        self.steps += work.steps;
        self.bytes += work.bytes;
        true
    }

    /// A batch with this many adds takes no more.
    pub(super) fn adds_max(&self, now: Instant) -> usize {
        if self.was_recently_overloaded(now) { ADDS_MAX } else { usize::MAX }
    }

    /// Whether adds have overloaded the cluster lately.
    pub(super) fn was_recently_overloaded(&self, now: Instant) -> bool {
        self.wary_until.is_some_and(|until| now < until)
    }

    /// An add left the backlog.
    pub(crate) fn remove(&mut self, work: &EncodedCommands) {
        self.steps -= work.steps;
        self.bytes -= work.bytes;
    }

    /// A batch was filled from the backlog.
    pub(super) fn on_batch(&mut self, now: Instant) {
        if self.steps == 0 {
            self.stands_since = None;
        } else if now - *self.stands_since.get_or_insert(now) >= BURST {
            self.wary_until = Some(now + WARY);
        }
    }
}
