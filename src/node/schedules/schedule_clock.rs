//! Determines the current time for the schedules that the leader keeps.
//!
//! A wall clock that jumps was set, either to the right time or to a wrong time, and the jump doesn't show which. So
//! the leader asks the other voters: do their clocks agree with this node's clock after the jump, or with the time that
//! it would show without the jump?

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::time::{Instant, sleep};

use crate::{
    node::{basics::Clock, health::HealthMonitor},
    queue::WallMs,
};

/// A jump of the wall clock up to this size is accepted without asking other voters, ms.
const JUMP_MS: u64 = 250;
/// Clocks agree if they differ by at most this much, ms.
const AGREE_MS: u64 = 1_000;
/// How often to follow the wall clock.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How long the other voters may take to respond.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Determines the current time.
#[derive(Debug)]
pub(in crate::node) struct ScheduleClock {
    clock: Arc<dyn Clock>,
    health: Arc<HealthMonitor>,
    /// The last accepted time, and the value of the monotonic clock at that moment, ms.
    known: Mutex<Option<(u64, u64)>>,
}

impl ScheduleClock {
    pub(in crate::node) fn new(clock: Arc<dyn Clock>, health: Arc<HealthMonitor>) -> Self {
        Self { clock, health, known: Mutex::default() }
    }

    /// Follows the wall clock until the future is dropped. Every node does this, so that it recognises a jump if it
    /// becomes the leader.
    pub(in crate::node) async fn run(self: Arc<Self>) {
        loop {
            self.follow();
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Follows the wall clock, unless it has jumped.
    fn follow(&self) {
        let (wall, monotonic) = (self.clock.wall_ms(), self.clock.monotonic_ms());
        let goes_on = match self.expected(monotonic) {
            Some(expected) => wall.abs_diff(expected) <= JUMP_MS,
            None => self
                .health
                .wall_clock()
                .ahead_ms
                .is_some_and(|ahead| ahead.unsigned_abs() <= AGREE_MS),
        };
        if goes_on {
            self.know(wall, monotonic);
        }
    }

    /// The current time; `None` while it is uncertain.
    pub(super) async fn now(&self) -> Option<WallMs> {
        self.follow();
        let monotonic = self.clock.monotonic_ms();
        let wall = self.clock.wall_ms();
        if let Some(expected) = self.expected(monotonic)
            && wall.abs_diff(expected) <= JUMP_MS
        {
            return Some(WallMs(wall));
        }
        let others = self.health.refresh_clocks(Instant::now() + TIMEOUT).await?;
        let (wall, monotonic) = (self.clock.wall_ms(), self.clock.monotonic_ms());
        let now = judged(wall, self.expected(monotonic), &others)?;
        self.know(now, monotonic);
        Some(WallMs(now))
    }

    fn expected(&self, monotonic: u64) -> Option<u64> {
        let known = *self.known.lock().expect("nothing panics while the time is locked");
        known.map(|(wall, since)| wall + monotonic.saturating_sub(since))
    }

    fn know(&self, wall: u64, monotonic: u64) {
        *self.known.lock().expect("nothing panics while the time is locked") =
            Some((wall, monotonic));
    }
}

/// The current time after the wall clock jumped. `others` is how far the clock of each other voter is ahead of this
/// node's clock, ms; `None` for a voter that didn't respond.
fn judged(wall: u64, expected: Option<u64>, others: &[Option<i64>]) -> Option<u64> {
    if others.is_empty() {
        return Some(wall);
    }
    let heard: Vec<u64> =
        others.iter().flatten().filter_map(|ahead| wall.checked_add_signed(*ahead)).collect();
    let agree = |time: u64| heard.iter().filter(|other| other.abs_diff(time) <= AGREE_MS).count();
    match expected {
        Some(expected) if agree(expected) >= agree(wall) => Some(expected),
        _ => (agree(wall) > 0).then_some(wall),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3_600_000;

    #[test]
    fn the_others_say_whether_a_jump_was_right() {
        let (wall, before) = (10_000_000, Some(10_000_000 - 3_600_000));
        assert_eq!(judged(wall, before, &[Some(-HOUR), Some(-HOUR)]), before, "it was wrong");
        assert_eq!(judged(wall, before, &[Some(-HOUR), None]), before, "one witness is enough");
        assert_eq!(judged(wall, before, &[Some(5), Some(-5)]), Some(wall), "all were set");
        assert_eq!(judged(wall, before, &[Some(5), Some(-HOUR)]), before, "not all yet");
        assert_eq!(judged(wall, before, &[None, None]), before, "no voter responds");
        assert_eq!(judged(wall, before, &[]), Some(wall), "there is no other");
    }

    #[test]
    fn a_node_that_has_just_begun_wants_a_witness() {
        assert_eq!(judged(10_000_000, None, &[Some(-HOUR), Some(-HOUR)]), None);
        assert_eq!(judged(10_000_000, None, &[Some(3), None]), Some(10_000_000));
        assert_eq!(judged(10_000_000, None, &[None, None]), None);
    }
}
