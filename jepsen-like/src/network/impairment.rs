//! Decides for each packet on an impaired link what happens to it, from a seed and the time.

use std::{
    collections::BTreeMap,
    net::Ipv4Addr,
    time::{Duration, Instant},
};

use super::packet::Packet;
use crate::measure::Distribution;
use jepsen_like::random::SeededRng;

/// The longest backlog of a slow link. Further packets are lost, as in a router with a full queue.
const BACKLOG: Duration = Duration::from_millis(500);

/// The faults of a link. By default it has none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Impairment {
    /// A packet is late by at least the first and at most the second; it does not overtake another.
    pub(crate) late: [Duration; 2],
    /// This many of 100 packets are not late: they overtake those that are.
    pub(crate) overtaking: u8,
    /// This many of 100 packets come twice.
    pub(crate) doubled: u8,
    /// This many of 100 packets have one bit changed, after the checksum was made.
    pub(crate) corrupted: u8,
    /// Bytes per second that pass; `None`: as many as there are.
    pub(crate) rate: Option<u32>,
    /// Larger packets are lost.
    pub(crate) bytes_max: Option<usize>,
}

/// The counts of packets on impaired links.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct PacketStats {
    /// Packets that came.
    pub(crate) taken: u64,
    pub(crate) overtaking: u64,
    pub(crate) doubled: u64,
    pub(crate) corrupted: u64,
    /// Lost because the link was slow.
    pub(crate) overflowed: u64,
    /// Lost because they were too large.
    pub(crate) oversized: u64,
    /// For how long each packet that went on was really held.
    pub(crate) held: Vec<Duration>,
}

impl PacketStats {
    /// Half of the packets were held for no longer.
    pub(crate) fn median_held(&self) -> Duration {
        let held: Distribution = self.held.iter().copied().collect();
        held.median().unwrap_or_default()
    }
}

/// The impaired links, and the state of each.
pub(super) struct ImpairedLinks {
    impairment: Impairment,
    random: SeededRng,
    /// By sender and receiver.
    lines: BTreeMap<(Ipv4Addr, Ipv4Addr), LinkState>,
}

/// One direction of a link.
#[derive(Debug, Clone, Copy)]
struct LinkState {
    /// When the last packet leaves that is in order.
    last: Instant,
    /// When the last byte has passed that was let in.
    free: Instant,
}

impl ImpairedLinks {
    pub(super) const fn new(impairment: Impairment, seed: u64) -> Self {
        Self { impairment, random: SeededRng::of(seed), lines: BTreeMap::new() }
    }

    /// Returns the times at which the packet leaves: none, one or two.
    pub(super) fn decide(
        &mut self,
        mut packet: Packet,
        now: Instant,
        handled: &mut PacketStats,
    ) -> Vec<(Instant, Packet)> {
        let Impairment { late: [least, most], overtaking, doubled, corrupted, rate, bytes_max } =
            self.impairment;
        let mut hits = |percent: u8| self.random.below(100) < u64::from(percent);
        let (overtakes, is_doubled, is_corrupted) =
            (hits(overtaking), hits(doubled), hits(corrupted));
        let line = self
            .lines
            .entry((packet.from, packet.to))
            .or_insert(LinkState { last: now, free: now });
        handled.taken += 1;
        if bytes_max.is_some_and(|bytes_max| packet.bytes.len() > bytes_max) {
            handled.oversized += 1;
            return vec![];
        }
        let mut passed = now;
        if let Some(rate) = rate {
            if line.free > now + BACKLOG {
                handled.overflowed += 1;
                return vec![];
            }
            let bytes = u32::try_from(packet.bytes.len()).expect("a packet is below 64 KiB");
            line.free = line.free.max(now) + Duration::from_secs(1) * bytes / rate;
            passed = line.free;
        }
        if is_corrupted {
            handled.corrupted += 1;
            let body = packet.body_at();
            let bit = self.random.below((packet.bytes.len() - body).max(1) as u64 * 8);
            let at = body + usize::try_from(bit / 8).expect("a packet is below 64 KiB");
            if let Some(byte) = packet.bytes.get_mut(at) {
                *byte ^= 1 << (bit % 8);
            }
        }
        let due = if overtakes {
            handled.overtaking += 1;
            passed
        } else {
            let spread = u64::try_from(most.saturating_sub(least).as_micros()).expect("short");
            let late = least + Duration::from_micros(self.random.below(spread + 1));
            line.last = line.last.max(passed + late);
            line.last
        };
        if is_doubled {
            handled.doubled += 1;
            return vec![(due, packet.clone()), (due, packet)];
        }
        vec![(due, packet)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// When a packet came, and when it leaves as what.
    type Decided = (Instant, Vec<(Instant, Packet)>);

    fn packet() -> Packet {
        let mut bytes = vec![0; 1000];
        bytes[0] = 0x45;
        Packet::parse(&bytes).unwrap()
    }

    /// What becomes of packets that come one a millisecond.
    fn play(impairment: Impairment) -> (Vec<Decided>, PacketStats) {
        let (mut links, mut handled) = (ImpairedLinks::new(impairment, 7), PacketStats::default());
        let begun = Instant::now();
        let came = (0..1000).map(|number| begun + MS * number);
        let all = came.map(|now| (now, links.decide(packet(), now, &mut handled))).collect();
        (all, handled)
    }

    #[test]
    fn late_packets_stay_in_order_and_are_neither_early_nor_too_late() {
        let (all, _) = play(Impairment { late: [MS * 30, MS * 70], ..Impairment::default() });
        let due: Vec<Instant> = all.iter().map(|(_, leaves)| leaves[0].0).collect();
        assert!(due.is_sorted());
        let late = all.iter().map(|(came, leaves)| leaves[0].0 - *came);
        assert!(late.clone().min() >= Some(MS * 30) && late.max() <= Some(MS * 70));
    }

    #[test]
    fn as_many_as_asked_overtake_come_twice_and_have_one_bit_changed() {
        let impairment = Impairment {
            late: [MS * 5, MS * 5],
            overtaking: 20,
            doubled: 10,
            corrupted: 2,
            ..Impairment::default()
        };
        let (all, handled) = play(impairment);
        let count = |is: &dyn Fn(&Decided) -> bool| all.iter().filter(|one| is(one)).count() as u64;
        let overtaking = count(&|(came, leaves)| leaves[0].0 == *came);
        let doubled = count(&|(_, leaves)| leaves.len() == 2);
        let whole = packet().bytes;
        let changed = |leaves: &[(Instant, Packet)]| -> u32 {
            leaves[0].1.bytes.iter().zip(&whole).map(|(new, old)| (new ^ old).count_ones()).sum()
        };
        assert!(all.iter().all(|(_, leaves)| changed(leaves) <= 1));
        let corrupted = count(&|(_, leaves)| changed(leaves) == 1);
        let told = [handled.overtaking, handled.doubled, handled.corrupted];
        assert_eq!([overtaking, doubled, corrupted], told);
        assert!((150..250).contains(&overtaking) && (70..130).contains(&doubled));
        assert!((5..40).contains(&corrupted));
    }

    #[test]
    fn a_slow_link_passes_its_rate_and_drops_the_overflow() {
        // 1000 bytes a millisecond come, a quarter of that passes.
        let (all, handled) = play(Impairment { rate: Some(250_000), ..Impairment::default() });
        let due: Vec<Instant> =
            all.iter().flat_map(|(_, leaves)| leaves).map(|one| one.0).collect();
        assert!(due.windows(2).all(|pair| pair[1] - pair[0] >= MS * 4));
        assert_eq!(handled.overflowed, 1000 - due.len() as u64);
        let longest = all.iter().filter_map(|(came, leaves)| Some(leaves.first()?.0 - *came)).max();
        assert!(handled.overflowed > 0 && longest <= Some(BACKLOG + MS * 4));
    }
}
