//! Tests how long a death stays unnoticed, and that no living member is declared down.

use std::{
    io::{self, Write as _},
    ops::Range,
};

use super::world::SimulatedCluster;
use crate::{Event, MemberState, TimingProfile};

/// Members with one profile on a lossy network.
struct Trial {
    profile: TimingProfile,
    members: usize,
    loss_percent: u32,
    /// The seeds of the runs, one run each.
    seeds: Range<u64>,
    /// The time that all members run before one is killed, ms.
    quiet_ms: u64,
}

/// The time from the death of one member, ms, sorted, one entry a run: until the first member saw it down,
/// and until all others did.
struct DetectionTimes {
    first_ms: Vec<u64>,
    all_ms: Vec<u64>,
    /// The number of times that a member declared a living member down, before and after the death.
    false_downs: usize,
}

impl Trial {
    /// Returns how long the others keep running once all know of the death, ms.
    fn after_ms(&self) -> u64 {
        match self.profile {
            TimingProfile::Local | TimingProfile::Lan => 2_000,
            TimingProfile::Wan => 10_000,
        }
    }

    /// Returns how long a false alarm takes, ms: the time from a member's last sign of life until it is
    /// declared down, if it is next to be probed. Its probe is sent within one period and fails one period
    /// later; then the suspicion runs. A trial that is shorter may see no member go down, living or dead.
    fn alarm_ms(&self) -> u64 {
        let config = self.profile.config(self.members);
        let alarm = 2 * config.probe_period + config.suspect_to_down_after;
        u64::try_from(alarm.as_millis()).unwrap()
    }

    fn run(&self) -> DetectionTimes {
        assert!(
            self.alarm_ms() < self.quiet_ms.min(self.after_ms()),
            "a false alarm would be missed"
        );
        let mut detected = DetectionTimes { first_ms: vec![], all_ms: vec![], false_downs: 0 };
        for seed in self.seeds.clone() {
            let mut world = SimulatedCluster::build(self.members, self.profile, seed);
            world.loss_percent = self.loss_percent;
            // All members' timers start together. This lets the death come at any moment between their
            // ticks.
            world.run_ms(self.quiet_ms + seed * 37 % 100);
            let sees_down = |world: &SimulatedCluster, viewer| {
                world.state(viewer, 0) == Some(MemberState::Down)
            };
            let died_ms = world.now_us / 1000;
            world.kill(0);
            let first_ms = world
                .run_until(30_000, |world| world.running().any(|viewer| sees_down(world, viewer)));
            let rest_ms = world
                .run_until(30_000, |world| world.running().all(|viewer| sees_down(world, viewer)));
            world.run_ms(self.after_ms());
            detected.first_ms.push(first_ms);
            detected.all_ms.push(first_ms + rest_ms);
            detected.false_downs += world.false_downs(0, died_ms);
        }
        detected.first_ms.sort_unstable();
        detected.all_ms.sort_unstable();
        detected
    }

    /// Asserts that no living member is declared down, and that all others know of a death within
    /// `half_ms` in half the runs and within `each_ms` in every run.
    fn holds(&self, half_ms: u64, each_ms: u64) {
        let DetectionTimes { first_ms, all_ms, false_downs } = self.run();
        let [half, each] = [all_ms[all_ms.len() / 2], all_ms[all_ms.len() - 1]];
        let found = format!(
            "{:?}, {} members, {} % loss: first seen {first_ms:?}, by all {all_ms:?}",
            self.profile, self.members, self.loss_percent
        );
        assert_eq!(false_downs, 0, "living members held down; {found}");
        assert!(half <= half_ms && each <= each_ms, "{found}");
    }
}

// Shows that `false_downs` works: it counts the members that declare a hanging member down, and doesn't
// count a dead member.
#[test]
fn a_living_member_that_is_held_down_is_counted_before_and_after_a_death() {
    let mut world = SimulatedCluster::build(5, TimingProfile::Lan, 1);
    world.run_ms(1_000);
    let died_ms = world.now_us / 1000;
    world.kill(0);
    world.run_ms(2_000);
    assert_eq!(world.downs(), 4);
    assert_eq!(world.false_downs(0, died_ms), 0, "it was dead");
    assert_eq!(world.false_downs(0, died_ms + 2_000), 4, "had it died only now");
    world.pause(1);
    world.run_ms(2_000);
    assert_eq!(world.false_downs(0, died_ms), 3, "the other hangs, and lives");
}

// A probe of the dead member fails at most two periods after the death if it is next in turn. 300 ms later
// it is declared down, and a few rounds of gossip later all know.
#[test]
#[ignore = "slow"]
fn five_members_know_of_a_death_within_a_second() {
    for loss_percent in [0, 5, 30] {
        let seeds = 0..40;
        Trial { profile: TimingProfile::Lan, members: 5, loss_percent, seeds, quiet_ms: 30_000 }
            .holds(550, 1_000);
    }
}

#[test]
#[ignore = "slow"]
fn three_members_know_of_a_death_within_a_second() {
    for loss_percent in [0, 5, 30] {
        let seeds = 0..40;
        Trial { profile: TimingProfile::Lan, members: 3, loss_percent, seeds, quiet_ms: 30_000 }
            .holds(550, 1_000);
    }
}

fn a_hundred_members(loss_percent: u32) {
    let profile = TimingProfile::Lan;
    Trial { profile, members: 100, loss_percent, seeds: 0..3, quiet_ms: 30_000 }
        .holds(1_000, 1_500);
}

#[test]
#[ignore = "nightly"]
fn a_hundred_members_know_of_a_death_within_one_and_a_half_seconds() {
    a_hundred_members(0);
    a_hundred_members(5);
}

#[test]
#[ignore = "slow"]
fn a_hundred_members_know_of_a_death_within_one_and_a_half_seconds_at_thirty_percent_loss() {
    a_hundred_members(30);
}

/// Makes one run, because a virtual second of a thousand members takes most of a real one. Each loss rate
/// is a separate test, so that they run in parallel.
fn a_thousand_members(loss_percent: u32) {
    let profile = TimingProfile::Wan;
    Trial { profile, members: 1_000, loss_percent, seeds: 0..1, quiet_ms: 30_000 }
        .holds(11_000, 11_000);
}

#[test]
#[ignore = "nightly"]
fn a_thousand_members_know_of_a_death_within_eleven_seconds() {
    a_thousand_members(0);
}

#[test]
#[ignore = "nightly"]
fn a_thousand_members_know_of_a_death_within_eleven_seconds_at_five_percent_loss() {
    a_thousand_members(5);
}

#[test]
#[ignore = "nightly"]
fn a_thousand_members_know_of_a_death_within_eleven_seconds_at_thirty_percent_loss() {
    a_thousand_members(30);
}

#[test]
#[ignore = "slow"]
fn the_local_profile_is_twice_as_fast_and_the_wide_one_takes_seconds() {
    let trial = |profile, loss_percent| Trial {
        profile,
        members: 5,
        loss_percent,
        seeds: 0..20,
        quiet_ms: 10_000,
    };
    for loss_percent in [0, 5, 30] {
        trial(TimingProfile::Local, loss_percent).holds(350, 500);
        trial(TimingProfile::Wan, loss_percent).holds(7_000, 9_000);
    }
}

// This loss is beyond the promised range. At 90 %, members are declared down and come back all the time;
// once the loss ends, all are back within seconds.
#[test]
#[ignore = "slow"]
fn sixty_percent_loss_holds_nobody_down_and_ninety_ends_well() {
    let mut downs = 0;
    for seed in 0..5 {
        let mut world = SimulatedCluster::build(20, TimingProfile::Lan, seed);
        world.loss_percent = 60;
        world.run_ms(20_000);
        assert_eq!(world.downs(), 0);
        world.loss_percent = 90;
        world.run_ms(20_000);
        downs += world.downs();
        world.loss_percent = 0;
        world.run_until(5_000, SimulatedCluster::is_whole);
    }
    assert!(downs > 0, "what is asserted not to happen at 60 % happens at 90 %");
}

// Ten minutes of virtual time in total, on a clean network, a lossy one and a very lossy one.
#[test]
#[ignore = "slow"]
fn twenty_members_live_through_ten_lossy_minutes() {
    for (loss_percent, minutes) in [(5, 2), (30, 6), (60, 2)] {
        let mut world = SimulatedCluster::build(20, TimingProfile::Lan, 7);
        world.loss_percent = loss_percent;
        world.run_ms(minutes * 60_000);
        assert_eq!(world.downs(), 0, "{loss_percent} % loss");
        let rejoined = |event: &Event| matches!(event, Event::Rejoined(_));
        assert_eq!(world.count(rejoined), 0, "{loss_percent} % loss");
        assert!(world.is_whole());
    }
}

// On a clean network each member sends about 20 datagrams per second, each of them twice.
#[test]
#[ignore = "slow"]
fn a_quiet_cluster_is_quiet() {
    let mut world = SimulatedCluster::build(50, TimingProfile::Lan, 1);
    world.run_ms(5_000);
    let before = world.sent;
    world.run_ms(10_000);
    let (datagrams, bytes) = ((world.sent.0 - before.0) / 500, (world.sent.1 - before.1) / 500);
    assert!(datagrams <= 45 && bytes <= 5_000, "{datagrams} datagrams, {bytes} bytes a second");
    assert_eq!(world.count(|_| true), 0, "nothing happens");
}

/// Prints how long a death stays unnoticed, by the number of members and the loss: the table in
/// `DESIGN.md`. Run it with `cargo test -p quorate-membership curve -- --ignored --nocapture`. Time is virtual, so
/// the rows are the same on every machine.
#[test]
#[ignore = "benchmark"]
fn curve() {
    for (profile, members, runs, quiet_ms) in [
        (TimingProfile::Local, 5, 200, 2_000),
        (TimingProfile::Lan, 3, 200, 2_000),
        (TimingProfile::Lan, 5, 200, 2_000),
        (TimingProfile::Lan, 20, 200, 2_000),
        (TimingProfile::Lan, 50, 100, 2_000),
        (TimingProfile::Lan, 100, 60, 2_000),
        (TimingProfile::Wan, 5, 200, 10_000),
        (TimingProfile::Wan, 100, 60, 10_000),
        (TimingProfile::Wan, 1_000, 3, 10_000),
    ] {
        for loss_percent in [0, 30, 60] {
            let trial = Trial { profile, members, loss_percent, seeds: 0..runs, quiet_ms };
            let DetectionTimes { all_ms, false_downs, .. } = trial.run();
            let [p50, p99] = [50, 99].map(|percent| all_ms[all_ms.len() * percent / 100]);
            let max = all_ms[all_ms.len() - 1];
            let size = format!("{profile:?} | {members} | {loss_percent} % | {runs}");
            let row = format!("| {size} | {p50} | {p99} | {max} | {false_downs} |\n");
            io::stderr().write_all(row.as_bytes()).unwrap();
        }
    }
}

// Situation: two of five members are far from all others, with the profile for a LAN. Claim: none is declared down,
// and none is suspected once its distance is known. The death of a near member is still noticed soon.
#[test]
#[ignore = "slow"]
fn far_members_get_more_time() {
    for (seed, round_trip_ms) in (0..30).zip([30, 80, 160].into_iter().cycle()) {
        let mut world = SimulatedCluster::build(5, TimingProfile::Lan, seed);
        world.nodes[3..].iter_mut().for_each(|node| node.away_us = 500 * round_trip_ms);
        let suspicions =
            |world: &SimulatedCluster| world.count(|event| matches!(event, Event::Suspect(_)));
        world.run_ms(5_000);
        let before = suspicions(&world);
        world.run_ms(60_000);
        assert_eq!((world.downs(), suspicions(&world)), (0, before), "{round_trip_ms} ms");
        world.kill(0);
        world.run_until(2_500, |world| world.state(1, 0) == Some(MemberState::Down));
    }
}
