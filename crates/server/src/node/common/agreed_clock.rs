//! The node's only idea of the present (guarantees, rule 4).
//!
//! A wall clock that jumps was set to the right time or to a wrong one, and the jump doesn't show which. What happens at a time
//! can't be undone. So the present advances with the monotonic clock, and jumps only to a time on which a majority of the
//! voters agrees. Until they agree it may be late, but not early.

use std::sync::{Arc, Mutex, MutexGuard};

use super::Clock;

/// Clocks agree if they differ by at most this much, ms.
pub(crate) const AGREE_MS: u64 = 1_000;
/// The machine's wall clock is used while it is this close to the present, ms. So a healthy node shows exactly that clock.
const FOLLOW_MS: u64 = 250;

/// The machine's clocks, with the wall clock corrected by those of the voters.
#[derive(Debug)]
pub(crate) struct AgreedClock {
    machine: Arc<dyn Clock>,
    basis: Mutex<Basis>,
}

/// What the present is derived from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Basis {
    /// The machine's wall clock, because too few clocks are known. A leader doesn't stamp entries with it.
    Unknown,
    /// The machine's wall clock, because there is no other voter.
    Alone,
    /// A time that has certainly come, although no majority has agreed on one yet.
    AtLeast(Reading),
    /// The last time on which a majority agreed.
    Agreed(Reading),
}

/// A time of day, and the monotonic clock at that time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Reading {
    wall_ms: u64,
    monotonic_ms: u64,
}

impl Reading {
    /// The time of day at another moment, if the wall clock doesn't jump.
    pub(crate) fn at(self, monotonic_ms: u64) -> u64 {
        self.wall_ms.saturating_add(monotonic_ms).saturating_sub(self.monotonic_ms)
    }
}

impl AgreedClock {
    pub(crate) fn new(machine: Arc<dyn Clock>) -> Self {
        Self { machine, basis: Mutex::new(Basis::Unknown) }
    }

    /// Reads the machine's own clocks.
    pub(crate) fn read_machine(&self) -> Reading {
        Reading { wall_ms: self.machine.wall_ms(), monotonic_ms: self.machine.monotonic_ms() }
    }

    /// The machine's uncorrected clocks.
    pub(crate) fn machine(&self) -> Arc<dyn Clock> {
        Arc::clone(&self.machine)
    }

    /// Whether the present is known not to be early.
    pub(crate) fn is_known(&self) -> bool {
        *self.basis() != Basis::Unknown
    }

    /// Whether the present is known to be neither early nor late.
    pub(crate) fn is_agreed(&self) -> bool {
        matches!(*self.basis(), Basis::Alone | Basis::Agreed(_))
    }

    /// Takes the result of a comparison. `others` has how far each other voter's clock was ahead of `own`, ms; `None` if that
    /// voter didn't respond.
    pub(crate) fn compare(&self, own: Reading, others: &[Option<i64>]) {
        let mut basis = self.basis();
        if others.is_empty() {
            *basis = Basis::Alone;
            return;
        }

        if *basis == Basis::Alone {
            // The first other voter can't outvote the time that the cluster has had so far.
            *basis = Basis::Agreed(own);
        }

        let voters = others.len() + 1;
        let majority = voters / 2 + 1;
        let mut offsets: Vec<i64> = others.iter().flatten().copied().chain([0]).collect();
        offsets.sort_unstable();
        // A majority's clocks have reached this time, so a minority of wrong clocks can't make it early.
        let Some(&reached) = offsets.iter().rev().nth(majority - 1) else { return };

        let agrees = |offset: i64| offset.abs_diff(reached) <= AGREE_MS;
        let shifted = Reading { wall_ms: own.wall_ms.saturating_add_signed(reached), ..own };
        if offsets.iter().filter(|offset| agrees(**offset)).count() >= majority {
            *basis = Basis::Agreed(if agrees(0) { own } else { shifted });
        } else {
            basis.raise_to(shifted);
        }
    }

    /// Notes that a log entry has this time, so it has come.
    pub(crate) fn record_passed(&self, wall_ms: u64) {
        self.basis().raise_to(Reading { wall_ms, monotonic_ms: self.machine.monotonic_ms() });
    }

    fn basis(&self) -> MutexGuard<'_, Basis> {
        self.basis.lock().expect("nothing panics while the basis is locked")
    }
}

impl Basis {
    /// Takes a lower bound of the present, unless something better is known.
    fn raise_to(&mut self, bound: Reading) {
        match *self {
            Self::Alone | Self::Agreed(_) => {}
            Self::AtLeast(known) if known.at(bound.monotonic_ms) >= bound.wall_ms => {}
            Self::Unknown | Self::AtLeast(_) => *self = Self::AtLeast(bound),
        }
    }
}

impl Clock for AgreedClock {
    fn monotonic_ms(&self) -> u64 {
        self.machine.monotonic_ms()
    }

    fn wall_ms(&self) -> u64 {
        let machine = self.read_machine();
        let present_ms = match *self.basis() {
            Basis::Unknown | Basis::Alone => machine.wall_ms,
            Basis::AtLeast(reading) | Basis::Agreed(reading) => reading.at(machine.monotonic_ms),
        };
        if machine.wall_ms.abs_diff(present_ms) <= FOLLOW_MS { machine.wall_ms } else { present_ms }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use super::*;
    use crate::node::common::ManualClock;

    const NOW_MS: u64 = 1_800_000_000_000;
    const HOUR_MS: i64 = 3_600_000;

    /// A node whose wall clock is this far ahead.
    struct Fixture {
        machine: Arc<ManualClock>,
        clock: AgreedClock,
    }

    impl Fixture {
        fn boot(ahead_ms: i64) -> Self {
            let machine = Arc::new(ManualClock::default());
            let fixture = Self { clock: AgreedClock::new(machine.clone()), machine };
            fixture.set(ahead_ms);
            fixture
        }

        fn true_ms(&self) -> u64 {
            NOW_MS + self.machine.monotonic_ms()
        }

        fn set(&self, ahead_ms: i64) {
            let wall_ms = self.true_ms().saturating_add_signed(ahead_ms);
            self.machine.wall.store(wall_ms, Ordering::Relaxed);
        }

        fn pass(&self, ms: u64) {
            self.machine.monotonic.fetch_add(ms, Ordering::Relaxed);
            self.machine.wall.fetch_add(ms, Ordering::Relaxed);
        }

        /// Compares with clocks that are this far ahead of the true time.
        fn hear(&self, others: &[Option<i64>]) {
            let own_error_ms = self.machine.wall_ms().checked_signed_diff(self.true_ms()).unwrap();
            let offsets: Vec<_> =
                others.iter().map(|error| Some((*error)? - own_error_ms)).collect();
            self.clock.compare(self.clock.read_machine(), &offsets);
        }

        fn error_ms(&self) -> i64 {
            self.clock.wall_ms().checked_signed_diff(self.true_ms()).unwrap()
        }
    }

    #[test]
    fn a_healthy_node_shows_its_machines_clock() {
        let node = Fixture::boot(700);
        node.hear(&[Some(0), Some(-20)]);
        node.pass(500);
        node.set(730);

        assert_eq!(node.error_ms(), 730);
    }

    #[test]
    fn a_jump_of_one_clock_is_ignored() {
        for jump_ms in [HOUR_MS, -HOUR_MS] {
            for others in [[Some(0), Some(0)], [Some(0), None], [None, None]] {
                let node = Fixture::boot(0);
                node.hear(&[Some(0), Some(0)]);

                node.set(jump_ms);
                node.pass(300);
                assert_eq!(node.error_ms(), 0, "before the next comparison");

                node.hear(&others);
                node.pass(300);
                assert_eq!(node.error_ms(), 0, "{jump_ms}, {others:?}");
            }
        }
    }

    #[test]
    fn a_jump_of_a_majority_is_accepted() {
        let node = Fixture::boot(-HOUR_MS);
        node.hear(&[Some(-HOUR_MS), Some(-HOUR_MS)]);
        node.hear(&[Some(0), Some(0)]);

        assert_eq!(node.error_ms(), 0);
    }

    #[test]
    fn without_agreement_a_booted_node_takes_the_slower_clock() {
        for (own_ms, other_ms, expected_ms) in
            [(8 * HOUR_MS, 0, 0), (0, 8 * HOUR_MS, 0), (0, -HOUR_MS, -HOUR_MS)]
        {
            let node = Fixture::boot(own_ms);
            node.hear(&[Some(other_ms), None]);
            assert_eq!((node.error_ms(), node.clock.is_agreed()), (expected_ms, false));

            node.hear(&[Some(other_ms), Some(0)]);
            assert_eq!((node.error_ms(), node.clock.is_agreed()), (0, true));
        }
    }

    #[test]
    fn without_agreement_the_present_is_not_before_the_last_entry() {
        for other in [None, Some(-9 * HOUR_MS)] {
            let node = Fixture::boot(8 * HOUR_MS);
            node.hear(&[other, None]);
            node.clock.record_passed(NOW_MS - 60_000);
            node.pass(1_000);
            node.hear(&[other, None]);

            assert_eq!(node.error_ms(), -60_000);
        }
    }

    #[test]
    fn a_minority_of_wrong_clocks_never_makes_the_present_early() {
        let clocks = [Some(0), Some(HOUR_MS), Some(-HOUR_MS), None];
        for own_ms in [0, HOUR_MS, -HOUR_MS] {
            for choice in 0..clocks.len().pow(4) {
                let others = [0, 2, 4, 6].map(|shift| clocks[choice >> shift & 3]);
                let wrong = others.iter().flatten().chain([&own_ms]).filter(|error| **error != 0);
                let node = Fixture::boot(own_ms);
                node.hear(&others);

                let is_early = node.clock.is_known() && node.error_ms() > 0;
                assert!(wrong.count() > 2 || !is_early, "{own_ms}, {others:?}");
            }
        }
    }

    #[test]
    fn a_second_voter_does_not_set_the_present_back() {
        let node = Fixture::boot(0);
        node.hear(&[]);
        node.hear(&[Some(-HOUR_MS)]);

        assert_eq!(node.error_ms(), 0);
    }

    #[test]
    fn the_only_voter_follows_its_machine() {
        let node = Fixture::boot(0);
        node.hear(&[]);
        node.clock.record_passed(NOW_MS + 60_000);
        node.set(HOUR_MS);

        assert_eq!(node.error_ms(), HOUR_MS);
    }
}
