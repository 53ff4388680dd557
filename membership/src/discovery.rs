//! Decides when a member that has just joined asks for more members. Each response lists about twenty.

use crate::profile::ProbeTiming;

/// A newcomer stops after this many responses in a row without a new member. Then it knows all or nearly all, and
/// foca's periodic announcements find the rest.
const VAIN_MAX: u32 = 8;

/// The schedule on which a new member asks for other members.
#[derive(Debug)]
pub(crate) struct MemberDiscoverySchedule {
    /// When to ask next, µs.
    pub(crate) due_us: u64,
    pause_us: u64,
    /// The number of members known at the last question.
    known: usize,
    /// The number of questions in a row that brought no new member.
    fruitless_requests: u32,
}

impl MemberDiscoverySchedule {
    pub(crate) fn new(timers: ProbeTiming) -> Self {
        let pause_us = 2_000 * timers.gossip_ms;
        Self { due_us: u64::MAX, pause_us, known: 0, fruitless_requests: 0 }
    }

    pub(crate) fn on_joined(&mut self, now_us: u64) {
        (self.known, self.fruitless_requests) = (0, 0);
        self.due_us = now_us + self.pause_us;
    }

    /// Records that a member is being asked while `known` members are known.
    pub(crate) fn on_request_sent(&mut self, known: usize, now_us: u64) {
        self.fruitless_requests = if known > self.known { 0 } else { self.fruitless_requests + 1 };
        self.known = known;
        self.due_us =
            if self.fruitless_requests < VAIN_MAX { now_us + self.pause_us } else { u64::MAX };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::TimingProfile;

    #[test]
    fn it_asks_on_while_it_learns_and_for_a_while_after() {
        let mut discovery = MemberDiscoverySchedule::new(TimingProfile::Lan.timers());
        assert_eq!(discovery.due_us, u64::MAX);
        discovery.on_joined(0);
        let mut requested = 0;
        while discovery.due_us != u64::MAX {
            requested += 1;
            assert_eq!(discovery.due_us, requested * 100_000);
            let known = 10 * usize::try_from(requested.min(5)).unwrap();
            discovery.on_request_sent(known, discovery.due_us);
        }
        assert_eq!(requested, 5 + 8);
    }
}
