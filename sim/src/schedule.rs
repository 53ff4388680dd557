//! The plan of faults. It is drawn from the seed before the run, so a seed always has the same faults.

use std::{collections::BTreeSet, time::Duration};

use raft::{LifelineTiming, Timing};
use rand::{RngExt, rngs::StdRng, seq::SliceRandom};

use crate::resources::RESERVE_BYTES;

/// The names of hosts, by index. A run has the first three, or four, or all five.
pub const HOSTS: [&str; 5] = ["n1", "n2", "n3", "n4", "n5"];

/// The layout and the settings of a run's cluster.
#[derive(Debug, Clone, Copy)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent settings")]
pub struct ClusterConfig {
    /// The number of hosts.
    pub size: usize,
    /// The number of hosts that found the cluster. The others are added later.
    pub founders: usize,
    /// The timers of Raft and of the lifeline.
    pub timers: (Timing, Option<LifelineTiming>),
    /// The round trip between the hosts, beyond that of one network.
    pub round_trip: Duration,
    /// Whether the first two hosts are near each other all the same.
    pub has_near_pair: bool,
    /// Whether the hosts have the cluster key.
    pub is_closed: bool,
    /// Whether the hosts gossip.
    pub has_gossip: bool,
    /// Whether the hosts run the random clients. Otherwise a scenario makes all calls.
    pub has_clients: bool,
    /// Whether a leader refills a follower that has lost entries. Otherwise it panics, which exposes a missing fsync.
    pub allows_log_reversion: bool,
    /// Whether a host with an empty disk asks for its vote by itself.
    pub has_auto_join: bool,
}

impl ClusterConfig {
    /// The cluster of an ordinary seed.
    pub fn of_seed(seed: u64) -> Self {
        Self {
            size: size(seed),
            founders: founders(seed),
            timers: timers(seed),
            round_trip: round_trip(seed),
            has_near_pair: has_near_pair(seed),
            is_closed: is_closed(seed),
            has_gossip: has_gossip(seed),
            has_clients: true,
            allows_log_reversion: false,
            // Half of the seeds whose voters change.
            has_auto_join: seed % 8 == 6,
        }
    }

    /// The cluster of a scenario, with the server's default timers.
    pub fn scripted(size: usize, allows_log_reversion: bool) -> Self {
        Self {
            size,
            founders: size,
            timers: (Timing::lan_beside_lifeline(), Some(LifelineTiming::lan())),
            round_trip: Duration::ZERO,
            has_near_pair: false,
            is_closed: false,
            has_gossip: false,
            has_clients: false,
            allows_log_reversion,
            has_auto_join: false,
        }
    }

    /// Whether the voters change.
    pub fn has_changes(self) -> bool {
        self.founders < self.size
    }
}

/// How many hosts the run of a seed has.
pub fn size(seed: u64) -> usize {
    match (seed.is_multiple_of(3), has_changes(seed)) {
        (true, _) => 5,
        (false, true) => 4,
        (false, false) => 3,
    }
}

/// How many of them found the cluster: where the voters change, the last one comes later.
fn founders(seed: u64) -> usize {
    size(seed) - usize::from(has_changes(seed))
}

/// Whether the voters of a seed change; of four seeds those of one do.
pub fn has_changes(seed: u64) -> bool {
    seed % 4 == 2
}

/// Whether a seed's hosts have the cluster key. Of seven seeds two have none.
pub fn is_closed(seed: u64) -> bool {
    !matches!(seed % 7, 0 | 4)
}

/// When the log of a seed's hosts may switch to its newest version: among the faults.
pub fn upgrade_at(seed: u64) -> Duration {
    Duration::from_secs(5 + seed * 7 % 40)
}

/// Whether the hosts of a seed have lifelines; of five seeds one is left to Raft's own timers.
fn has_lifelines(seed: u64) -> bool {
    seed % 5 != 2
}

/// The timers of a seed's hosts: of a third of the seeds those for voters in several regions.
fn timers(seed: u64) -> (Timing, Option<LifelineTiming>) {
    let is_wide = seed % 4 == 3 || seed.is_multiple_of(12);
    let near = Timing { heartbeat_ms: 30, election_min_ms: 150, election_max_ms: 300 };
    let (timing, lifeline) = if is_wide {
        (Timing::wide(), LifelineTiming::wide())
    } else {
        (near, LifelineTiming::lan())
    };
    (timing, has_lifelines(seed).then_some(lifeline))
}

/// The round trip between the hosts of a seed, beyond that of one network. Only hosts with lifelines follow a distance.
fn round_trip(seed: u64) -> Duration {
    let is_far = seed.is_multiple_of(11) && has_lifelines(seed);
    Duration::from_millis(if is_far { [160, 30, 80][(seed / 11 % 3) as usize] } else { 0 })
}

/// Whether the first two hosts of a seed are near each other although the rest is far away.
fn has_near_pair(seed: u64) -> bool {
    seed.is_multiple_of(2) && !round_trip(seed).is_zero()
}

/// Whether the hosts of a seed gossip, and have command workers; of four seeds one has neither.
fn has_gossip(seed: u64) -> bool {
    seed % 4 != 1
}

/// A host, by its index in [`HOSTS`].
pub type HostIndex = usize;

/// The target of a fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultTarget {
    /// Whoever leads then; the first host when nobody does.
    Leader,
    /// This host.
    Host(HostIndex),
}

/// A kind of fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// The power of one host is cut: what was not fsynced is lost, kept in part, or torn.
    Crash(FaultTarget),
    /// The power of all hosts is cut.
    CrashAll,
    /// No bytes pass between one host and the others.
    Isolate(FaultTarget),
    /// Bytes from one host to the others are lost, and come through the other way.
    Mute(FaultTarget),
    /// Bytes to one host from the others are lost, and go through the other way.
    Deafen(FaultTarget),
    /// No bytes pass between the hosts of one side and those of the other.
    Split(PartitionSide),
    /// The same, and one host still reaches both sides.
    Bridge(PartitionSide, HostIndex),
    /// The wall clock of one running host steps by this many ms, and later steps back.
    Jump(FaultTarget, i64),
    /// The power of one host is cut, and it boots with a wall clock that is off by this many ms.
    WrongBoot(FaultTarget, i64),
    /// The power of all hosts is cut. A minority boots with wall clocks that are off by this many ms, and only a bare
    /// majority starts before the fault ends.
    WrongOutage(i64),
    /// The leader crashes, and the power of one of the others (the next, or the one after it) is cut for
    /// a moment as soon as it has come to a newer term: a vote that it gave then must be on its disk.
    Ambush(HostIndex),
    /// A follower (the next after the leader, or one after that) is isolated, and the leader crashes the moment
    /// it is back: whoever stands then, its log is behind, and it must not win. Without this fault an election that
    /// looks at no log (mutant M10) passes many seeds.
    Stale(HostIndex),
    /// The responses to the leader are delayed until this fault ends, each host's a moment longer than the next one's.
    /// The leader is cut off meanwhile, so it gets them when another host leads: they must not confirm any request that
    /// it received since.
    LateAnswers,
    /// The next fsync of one host fails: it must stop, and is started again.
    FailSync(FaultTarget),
    /// The log of one host waits for its disk, this many ms for each write.
    SlowDisk(FaultTarget, u64),
    /// Every log waits for its disk, each host's this many ms for each write: acknowledgements come in any order, and
    /// the leader's own may be the last. Without this fault a quorum that is counted wrongly (mutant M13) passes many.
    SlowDisks([u64; HOSTS.len()]),
    /// Other programs take the free space on the disk of one host, except for this many bytes. It may stop if a write
    /// lacks space, and must start again when they give the space back.
    FullDisk(FaultTarget, u64),
    /// Bits flip in payloads on the disk of one host. It must go on, and no client may get a wrong payload.
    DamagePayloads(FaultTarget),
    /// One host crashes, and a bit flips in the durable part of its log: it must refuse to start until that is
    /// repaired.
    Flip(HostIndex),
    /// Every link is slow.
    Slow,
    /// Whoever has no vote gets one; when all have one, this host loses its own.
    Change(FaultTarget),
    /// The host that is this many positions after the leader crashes and loses its disk, and a fresh directory
    /// takes its place.
    Replace(HostIndex),
    /// Many gossip datagrams are lost, duplicated or reordered.
    Weather,
}

/// One side of a partition: a bit for each host's index.
pub type PartitionSide = u8;

/// One fault and its time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PlannedFault {
    /// When it begins.
    pub at: Duration,
    /// How long it lasts.
    pub lasts: Duration,
    /// What it is.
    pub fault: Fault,
}

/// How the voters change, where they do, beside all else: the newcomer comes in, the leader goes and comes
/// back, a follower's disk is lost, some voter goes and comes back.
const CHANGES: [Fault; 6] = [
    Fault::Change(FaultTarget::Leader),
    Fault::Change(FaultTarget::Leader),
    Fault::Change(FaultTarget::Leader),
    Fault::Replace(1),
    Fault::Change(FaultTarget::Host(1)),
    Fault::Change(FaultTarget::Host(1)),
];

/// How long the first fault of a plan is alone. By then all hosts run again, and have compared their clocks.
const QUIET_START: Duration = Duration::from_secs(6);

/// All faults of a seed, in order of time. Each plan hits the leader in each way.
///
/// It starts with a boot with a clock that is behind. No other fault may overlap that one: `cluster/clocks.rs` says why.
pub fn plan(rng: &mut StdRng, seed: u64, from: Duration, until: Duration) -> Vec<PlannedFault> {
    let size = size(seed);
    let mut fault_plan = vec![boot_behind(rng, from)];
    let from = from + QUIET_START;

    let mut certain = vec![
        Fault::Ambush(rng.random_range(1..size)),
        Fault::Crash(FaultTarget::Leader),
        Fault::Isolate(FaultTarget::Leader),
        Fault::Crash(FaultTarget::Host(rng.random_range(0..size))),
        Fault::Mute(FaultTarget::Leader),
        Fault::Deafen(FaultTarget::Leader),
        Fault::Split(side(rng, size)),
        Fault::Stale(rng.random_range(1..size)),
    ];
    certain.shuffle(rng);
    let mut at = from;
    while at < until {
        let fault = certain.pop().unwrap_or_else(|| draw(rng, size));
        let lasts = Duration::from_millis(rng.random_range(300..4_000));
        fault_plan.push(PlannedFault { at, lasts: lasts.min(until.saturating_sub(at)), fault });
        // Sooner than the last one ends, now and then.
        at += Duration::from_millis(rng.random_range(500..6_000));
    }
    let mut quality = vec![
        Fault::SlowDisk(FaultTarget::Host(rng.random_range(0..size)), 50),
        Fault::SlowDisks(std::array::from_fn(|_| rng.random_range(0..60))),
        // Where writes flow, so that one is refused.
        Fault::FullDisk(FaultTarget::Leader, 0),
        Fault::Flip(rng.random_range(0..size)),
        Fault::Weather,
    ];
    quality.shuffle(rng);
    fault_plan.extend(spread(rng, &quality, from, until));
    let victims =
        [FaultTarget::Host(rng.random_range(0..size)), FaultTarget::Leader, FaultTarget::Leader];
    fault_plan.extend(spread(rng, &victims.map(Fault::DamagePayloads), from, until));
    if has_changes(seed) {
        fault_plan.extend(spread(rng, &CHANGES, from, until));
    }
    fault_plan.extend(wrong_clocks(rng, size, from, until));
    fault_plan.extend(late_responses(rng, seed, from, until));
    fault_plan.sort_by_key(|planned| planned.at);
    fault_plan
}

/// A boot with a clock that is hours behind, in two of three plans after an outage.
fn boot_behind(rng: &mut StdRng, at: Duration) -> PlannedFault {
    let offset_ms = -hours_ms(rng);
    let fault = match rng.random_range(0..3) {
        0 => Fault::WrongBoot(FaultTarget::Leader, offset_ms),
        _ => Fault::WrongOutage(offset_ms),
    };
    PlannedFault { at, lasts: Duration::from_millis(rng.random_range(1_000..2_000)), fault }
}

/// The other faults of wall clocks. Each has its own share of the time, so that a majority of the clocks is always right.
fn wrong_clocks(
    rng: &mut StdRng,
    size: usize,
    from: Duration,
    until: Duration,
) -> Vec<PlannedFault> {
    let host = FaultTarget::Host(rng.random_range(0..size));
    let mut faults = [
        Fault::Jump(FaultTarget::Leader, jump(rng).abs()),
        Fault::Jump(if rng.random() { FaultTarget::Leader } else { host }, jump(rng)),
        Fault::WrongBoot(host, hours_ms(rng)),
        Fault::WrongOutage(hours_ms(rng)),
    ];
    faults.shuffle(rng);
    spread(rng, &faults, from, until)
}

/// Gives each of these faults, in their order, a share of the time.
fn spread(
    rng: &mut StdRng,
    faults: &[Fault],
    from: Duration,
    until: Duration,
) -> Vec<PlannedFault> {
    let share =
        until.saturating_sub(from) / u32::try_from(faults.len()).expect("a plan has few faults");
    let mut begins = from;
    let mut planned = Vec::new();
    for fault in faults {
        let at = begins + share.mul_f64(rng.random_range(0.0..0.5));
        let lasts = Duration::from_millis(rng.random_range(300..4_000));
        planned.push(PlannedFault {
            at,
            lasts: lasts.min(until.saturating_sub(at)),
            fault: *fault,
        });
        begins += share;
    }
    planned
}

/// How long a leader is cut off after the first of its late responses have come.
const AFTER_RESPONSES: Duration = Duration::from_millis(100);

/// Twice, a leader is replaced while responses to it are under way, and gets them before it hears of its successor.
fn late_responses(
    rng: &mut StdRng,
    seed: u64,
    from: Duration,
    until: Duration,
) -> Vec<PlannedFault> {
    let lease = Duration::from_millis(timers(seed).0.election_max_ms);
    // Without responses it takes no write once its lease is over: by then the others have its whole log.
    let before_cut = lease.mul_f64(1.1);
    // Time for an election and for writes; a connection without a response is given up after four leases.
    let lasts = lease.mul_f64(3.6);
    let half = until.saturating_sub(from) / 2;
    let pair = |begins: Duration| {
        let room = half.saturating_sub(lasts + AFTER_RESPONSES);
        let at = begins + room.mul_f64(rng.random_range(0.0..1.0));
        let cut_off = PlannedFault {
            at: at + before_cut,
            lasts: lasts.saturating_sub(before_cut) + AFTER_RESPONSES,
            fault: Fault::Isolate(FaultTarget::Leader),
        };
        [PlannedFault { at, lasts, fault: Fault::LateAnswers }, cut_off]
    };
    [from, from + half].into_iter().flat_map(pair).collect()
}

fn draw(rng: &mut StdRng, size: usize) -> Fault {
    let host = FaultTarget::Host(rng.random_range(0..size));
    match rng.random_range(0..28) {
        0 | 1 => Fault::Crash(FaultTarget::Leader),
        2 | 3 => Fault::Crash(host),
        4 => Fault::CrashAll,
        5 | 6 => Fault::Isolate(FaultTarget::Leader),
        7 => Fault::Isolate(host),
        8 => Fault::Mute(FaultTarget::Leader),
        9 => Fault::Mute(host),
        10 => Fault::FailSync(host),
        11 | 12 => Fault::Ambush(rng.random_range(1..size)),
        13 => Fault::Deafen(FaultTarget::Leader),
        14 => Fault::Deafen(host),
        15 | 16 => Fault::Split(side(rng, size)),
        17 => Fault::Bridge(side(rng, size), rng.random_range(0..size)),
        18 | 19 => Fault::Stale(rng.random_range(1..size)),
        20 | 21 => Fault::Weather,
        22 | 23 => Fault::SlowDisk(host, rng.random_range(10..150)),
        24 | 25 => Fault::FullDisk(host, rng.random_range(0..RESERVE_BYTES)),
        26 => Fault::Flip(rng.random_range(0..size)),
        _ => Fault::Slow,
    }
}

/// Some hosts, not none and not all.
fn side(rng: &mut StdRng, size: usize) -> PartitionSide {
    rng.random_range(1..(1 << size) - 1)
}

/// Beyond the second by which a leader's clock may be off, one way or the other; up to an hour.
fn jump(rng: &mut StdRng) -> i64 {
    let ms = [2_000, 60_000, 3_600_000][rng.random_range(0..3)];
    if rng.random() { ms } else { -ms }
}

/// One to twelve hours, as when a hardware clock holds local time.
fn hours_ms(rng: &mut StdRng) -> i64 {
    rng.random_range(1..=12) * 3_600_000
}

/// The links that are cut at one moment: (from, to).
pub type CutLinks = BTreeSet<(HostIndex, HostIndex)>;

/// The links of so many hosts that a fault cuts, on `victim` if it has one.
pub fn cuts(fault: Fault, victim: HostIndex, size: usize) -> CutLinks {
    let is_cut = |from: HostIndex, to: HostIndex| {
        let is_between = |one: PartitionSide| (one >> from ^ one >> to) & 1 == 1;
        match fault {
            Fault::Isolate(_) | Fault::Stale(_) => from == victim || to == victim,
            Fault::Mute(_) => from == victim,
            Fault::Deafen(_) => to == victim,
            Fault::Split(one) => is_between(one),
            Fault::Bridge(one, bridge) => is_between(one) && from != bridge && to != bridge,
            _ => false,
        }
    };
    let links = (0..size).flat_map(|from| (0..size).map(move |to| (from, to)));
    links.filter(|(from, to)| from != to && is_cut(*from, *to)).collect()
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    const FROM: Duration = Duration::from_secs(4);
    const UNTIL: Duration = Duration::from_secs(64);

    fn fault_plan(seed: u64) -> Vec<PlannedFault> {
        plan(&mut StdRng::seed_from_u64(seed), seed, FROM, UNTIL)
    }

    #[test]
    fn every_plan_hits_the_leader_in_each_way() {
        for seed in 0..200 {
            let fault_plan = fault_plan(seed);
            for certain in [
                Fault::Crash(FaultTarget::Leader),
                Fault::Isolate(FaultTarget::Leader),
                Fault::Mute(FaultTarget::Leader),
                Fault::Deafen(FaultTarget::Leader),
            ] {
                assert!(
                    fault_plan.iter().any(|planned| planned.fault == certain),
                    "{seed}: {certain:?}"
                );
            }
            let has = |is: fn(&Fault) -> bool| fault_plan.iter().any(|planned| is(&planned.fault));
            assert!(has(|fault| matches!(fault, Fault::Ambush(_))), "{seed}");
            assert!(has(|fault| matches!(fault, Fault::Split(_))), "{seed}");
            assert!(has(|fault| *fault == Fault::LateAnswers), "{seed}");
            assert!(has(|fault| matches!(fault, Fault::Stale(_))), "{seed}");
            assert!(has(|fault| matches!(fault, Fault::Jump(FaultTarget::Leader, _))), "{seed}");
            assert!(has(|fault| matches!(fault, Fault::WrongOutage(1..))), "{seed}");
        }
    }

    #[test]
    fn no_fault_overlaps_a_boot_with_a_clock_that_is_behind() {
        let is_behind = |planned: &PlannedFault| {
            matches!(planned.fault, Fault::WrongBoot(_, ..0) | Fault::WrongOutage(..0))
        };
        for seed in 0..200 {
            let fault_plan = fault_plan(seed);
            let (first, others) = fault_plan.split_first().unwrap();
            assert!(is_behind(first), "{seed}");
            assert!(!others.iter().any(is_behind), "{seed}");
            assert!(others[0].at >= first.at + QUIET_START, "{seed}");
        }
    }

    #[test]
    fn a_plan_is_in_order_and_ends_in_time() {
        for seed in 0..200 {
            let fault_plan = fault_plan(seed);
            assert!(fault_plan.is_sorted_by_key(|planned| planned.at));
            assert!(fault_plan.iter().all(|planned| planned.at >= FROM));
            assert!(fault_plan.iter().all(|planned| planned.at + planned.lasts <= UNTIL));
        }
    }

    #[test]
    fn a_seed_is_deterministic() {
        assert_eq!(fault_plan(7), fault_plan(7));
        assert_ne!(fault_plan(7), fault_plan(8));
    }

    #[test]
    fn a_muted_host_still_hears_and_a_deaf_one_is_heard() {
        let victim = FaultTarget::Host(1);
        let isolated = cuts(Fault::Isolate(victim), 1, 3);
        assert_eq!(isolated, CutLinks::from([(1, 0), (0, 1), (1, 2), (2, 1)]));
        assert_eq!(cuts(Fault::Mute(victim), 1, 3), CutLinks::from([(1, 0), (1, 2)]));
        assert_eq!(cuts(Fault::Deafen(victim), 1, 3), CutLinks::from([(0, 1), (2, 1)]));
        assert_eq!(cuts(Fault::Slow, 1, 3), CutLinks::new());
    }

    #[test]
    fn a_split_has_two_sides_and_a_bridge_is_on_both() {
        let split = cuts(Fault::Split(0b001), 0, 3);
        assert_eq!(split, cuts(Fault::Isolate(FaultTarget::Host(0)), 0, 3));
        let halves = cuts(Fault::Split(0b00_011), 0, 5);
        assert_eq!(halves.len(), 12);
        let bridged = cuts(Fault::Bridge(0b00_011, 4), 0, 5);
        assert_eq!(bridged.len(), 8);
        assert!(bridged.iter().all(|(from, to)| *from != 4 && *to != 4));
    }
}
