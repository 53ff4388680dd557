//! Backs off after repeated suspicions, so that voters with false suspicions don't cause endless elections.
//!
//! Every election that a suspicion caused doubles the voter's next wait. This is undone if the
//! suspicion was right, that is, if the leader is still silent when the timers would have given it
//! up as well.

use std::time::Duration;

use tokio::time::Instant;

/// The wait of the first suspicion after an election. Each further election doubles it.
const FIRST: Duration = Duration::from_millis(100);
/// The highest level, which means a wait of 3.2 s. The election timers act long before that.
const LEVEL_MAX: u32 = 6;
/// The wait is halved after each period of this length without an election.
const QUIET: Duration = Duration::from_secs(10);

/// One voter's backoff before it acts on a suspicion.
#[derive(Debug, Default)]
pub(crate) struct ElectionBackoff {
    /// The number of elections that count. At 0, a suspicion acts at once. Each election caused by a
    /// suspicion adds 1.
    level: u32,
    /// When `level` last changed.
    since: Option<Instant>,
}

impl ElectionBackoff {
    /// Returns how long a suspicion must last before it acts.
    pub(crate) fn wait(&mut self, now: Instant) -> Duration {
        while self.level > 0
            && let Some(since) = self.since
            && now >= since + QUIET
        {
            self.level -= 1;
            self.since = Some(since + QUIET);
        }
        match self.level {
            0 => Duration::ZERO,
            level => FIRST * (1 << (level - 1)),
        }
    }

    /// Records an election that a suspicion of this voter caused.
    pub(crate) fn on_election(&mut self, now: Instant) {
        self.wait(now);
        self.level = (self.level + 1).min(LEVEL_MAX);
        self.since = Some(now);
    }

    /// Records that the suspicion behind the last election was right.
    pub(crate) fn on_proof(&mut self) {
        self.level = self.level.saturating_sub(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_election_doubles_the_wait_up_to_a_limit() {
        let (mut backoff, now) = (ElectionBackoff::default(), Instant::now());
        let mut waits = vec![backoff.wait(now).as_millis()];
        for _ in 0..8 {
            backoff.on_election(now);
            waits.push(backoff.wait(now).as_millis());
        }
        assert_eq!(waits, [0, 100, 200, 400, 800, 1600, 3200, 3200, 3200]);
    }

    #[test]
    fn a_suspicion_that_was_right_costs_nothing() {
        let (mut backoff, now) = (ElectionBackoff::default(), Instant::now());
        for _ in 0..3 {
            backoff.on_election(now);
            assert_eq!(backoff.wait(now), FIRST);
            backoff.on_proof();
            assert_eq!(backoff.wait(now), Duration::ZERO);
        }
    }

    #[test]
    fn quiet_halves_the_wait_step_by_step() {
        let (mut backoff, now) = (ElectionBackoff::default(), Instant::now());
        backoff.on_election(now);
        backoff.on_election(now);
        assert_eq!(backoff.wait(now + QUIET / 2), 2 * FIRST);
        assert_eq!(backoff.wait(now + QUIET), FIRST);
        assert_eq!(backoff.wait(now + QUIET.mul_f64(1.9)), FIRST);
        assert_eq!(backoff.wait(now + 2 * QUIET), Duration::ZERO);
        backoff.on_election(now + 9 * QUIET);
        assert_eq!(backoff.wait(now + 9 * QUIET), FIRST);
    }
}
