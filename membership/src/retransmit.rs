//! Sends each datagram more than once, so that a lossy network doesn't make living members look dead.
//!
//! Where 30 % of the datagrams are lost, a probe or its response is lost half the time; with a second copy of each, a
//! sixth of the time. The copies are a few ms apart, because losses come in bursts. They are identical except for one
//! mark bit, so the receiver's replay window drops all but the first.

use std::{collections::VecDeque, net::SocketAddr};

use bytes::Bytes;

use crate::profile::ProbeTiming;

/// The number of times that each datagram is sent: on a clean network, and at most. A member that
/// gossips sends about 20 datagrams per second, so even the maximum is little traffic.
const TIMES_MIN: u32 = 2;
const TIMES_MAX: u32 = 5;

/// The number of probes after which the number of copies is adjusted.
const PROBES: u32 = 8;

/// More copies are sent when this many of the last [`PROBES`] got no direct response. One dead member causes that
/// many failures only in the smallest clusters.
const UNANSWERED_MAX: u32 = 3;

/// The copies that are waiting to be sent.
#[derive(Debug)]
pub(crate) struct RetransmitQueue {
    /// Send time in µs, number of copies left, destination, datagram. Ordered by send time.
    due: VecDeque<(u64, u32, SocketAddr, Bytes)>,
    pause_us: u64,
    /// The number of times that each datagram is currently sent.
    times: u32,
    /// The probes since `times` was last adjusted: all of them, and the unanswered ones.
    probes: u32,
    unanswered: u32,
}

impl RetransmitQueue {
    /// Spaces the copies so that all of them fit into the time that a response may take.
    pub(crate) fn new(timers: ProbeTiming) -> Self {
        let pause_us = 1_000 * timers.rtt_ms / u64::from(TIMES_MAX);
        Self { due: VecDeque::new(), pause_us, times: TIMES_MIN, probes: 0, unanswered: 0 }
    }

    /// Counts a finished probe and adjusts the number of copies.
    pub(crate) fn on_probe_ended(&mut self, is_answered: bool) {
        self.probes += 1;
        self.unanswered += u32::from(!is_answered);
        if self.probes < PROBES {
            return;
        }
        if self.unanswered >= UNANSWERED_MAX {
            self.times = (self.times + 1).min(TIMES_MAX);
        } else if self.unanswered == 0 {
            self.times = (self.times - 1).max(TIMES_MIN);
        }
        (self.probes, self.unanswered) = (0, 0);
    }

    /// Schedules the copies of a datagram that was first sent at `now_us`.
    pub(crate) fn add(&mut self, to: SocketAddr, copy: Bytes, now_us: u64) {
        self.due.push_back((now_us + self.pause_us, self.times - 1, to, copy));
    }

    /// Removes and returns the copies that are due.
    pub(crate) fn take_due(&mut self, now_us: u64) -> Vec<(SocketAddr, Bytes)> {
        let mut taken = Vec::new();
        while let Some((_, more, to, copy)) = self.due.pop_front_if(|(at_us, ..)| *at_us <= now_us)
        {
            if more > 1 {
                self.due.push_back((now_us + self.pause_us, more - 1, to, copy.clone()));
            }
            taken.push((to, copy));
        }
        taken
    }

    /// Returns when the next copy is due, µs.
    pub(crate) fn due_us(&self) -> u64 {
        self.due.front().map_or(u64::MAX, |(at_us, ..)| *at_us)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::TimingProfile;

    fn copies() -> RetransmitQueue {
        RetransmitQueue::new(TimingProfile::Lan.timers())
    }

    fn to() -> SocketAddr {
        SocketAddr::from(([10, 0, 0, 1], 8771))
    }

    /// Sends a datagram at time 0 and returns when its copies are sent, ms.
    fn sent_ms(copies: &mut RetransmitQueue) -> Vec<u64> {
        copies.add(to(), Bytes::from_static(b"gossip"), 0);
        let mut sent_ms = Vec::new();
        while copies.due_us() != u64::MAX {
            let due_us = copies.due_us();
            assert_eq!(copies.take_due(due_us - 1), []);
            assert_eq!(copies.take_due(due_us), [(to(), Bytes::from_static(b"gossip"))]);
            sent_ms.push(due_us / 1_000);
        }
        sent_ms
    }

    #[test]
    fn more_copies_are_sent_while_probes_are_unanswered_and_fewer_afterwards() {
        let mut copies = copies();
        assert_eq!(sent_ms(&mut copies), [8]);
        let probes = |copies: &mut RetransmitQueue, unanswered| {
            (0..PROBES).for_each(|probe| copies.on_probe_ended(probe >= unanswered));
        };
        probes(&mut copies, 2);
        assert_eq!(sent_ms(&mut copies), [8], "one dead member is no lossy network");
        (0..9).for_each(|_| probes(&mut copies, 3));
        assert_eq!(
            sent_ms(&mut copies),
            [8, 16, 24, 32],
            "bounded, and within the time of an answer"
        );
        probes(&mut copies, 1);
        assert_eq!(sent_ms(&mut copies).len(), 4);
        (0..9).for_each(|_| probes(&mut copies, 0));
        assert_eq!(sent_ms(&mut copies), [8]);
    }
}
