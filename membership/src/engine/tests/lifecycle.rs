//! Tests of members that join, leave, hang, restart and move.

use super::world::SimulatedCluster;
use crate::{
    Event, Identity, MemberState, TimingProfile,
    engine::{ClockReading, Engine},
};

fn is_down_to_all(world: &SimulatedCluster, seen: usize) -> bool {
    world
        .running()
        .filter(|viewer| *viewer != seen)
        .all(|viewer| world.state(viewer, seen) == Some(MemberState::Down))
}

/// Returns the names of the events that one member saw of another, without doubts.
fn seen(world: &SimulatedCluster, viewer: usize, name: &str) -> Vec<&'static str> {
    let of_it = |event: &&Event| event.member().identity.name() == name;
    let events = world.nodes[viewer].events.iter().map(|(_, event)| event);
    events
        .filter(of_it)
        .filter_map(|event| match event {
            Event::Up(_) => Some("up"),
            Event::Suspect(_) => Some("suspect"),
            Event::Doubted(_) => None,
            Event::Refuted(_) => Some("refuted"),
            Event::Down(_) => Some("down"),
            Event::Rejoined(_) => Some("rejoined"),
            Event::Metadata(_) => Some("metadata"),
        })
        .collect()
}

// Most of 20 members don't probe the dead member before it is declared down.
#[test]
fn members_learn_of_a_suspicion_before_the_verdict() {
    let mut world = SimulatedCluster::build(20, TimingProfile::Lan, 1);
    world.run_ms(1_000);
    world.kill(19);
    world.run_until(3_000, |world| is_down_to_all(world, 19));
    let is_forewarned = |viewer: &usize| {
        let events = &world.nodes[*viewer].events;
        let doubt = events.iter().find(|(_, event)| matches!(event, Event::Doubted(_)));
        let verdict = events.iter().find(|(_, event)| matches!(event, Event::Down(_)));
        doubt.zip(verdict).is_some_and(|(doubt, verdict)| doubt.0 + 100 <= verdict.0)
    };
    let forewarned = (0..19).filter(is_forewarned).count();
    assert!(forewarned >= 15, "{forewarned} of 19");
}

#[test]
fn a_restarted_member_is_a_later_life_whether_or_not_its_death_was_seen() {
    for down_ms in [0, 5_000] {
        let mut world = SimulatedCluster::build(5, TimingProfile::Lan, 1);
        world.run_ms(1_000);
        let earlier = world.identity(4);
        world.kill(4);
        world.run_ms(down_ms);
        world.start(4);
        world.join(4, 0);
        world.run_until(2_000, SimulatedCluster::is_whole);
        for viewer in 0..4 {
            let events = seen(&world, viewer, "n4");
            let expected: &[_] = if down_ms == 0 { &["rejoined"] } else { &["down", "rejoined"] };
            let rest: Vec<_> = events.into_iter().filter(|event| *event != "suspect").collect();
            assert_eq!(rest, expected);
            assert!(world.sees(viewer, 4).unwrap().identity.incarnation() > earlier.incarnation());
        }
        world.run_ms(10_000);
        assert!(world.is_whole(), "and it stays");
    }
}

// Incarnations come from a clock that was set back, so the others know a later one than the restarted member's own.
#[test]
fn a_member_whose_clock_was_set_back_is_back_within_seconds() {
    for hours in [1, 24 * 365] {
        let mut world = SimulatedCluster::build(5, TimingProfile::Lan, 1);
        world.run_ms(1_000);
        world.kill(4);
        world.nodes[4].skew_ms = -3_600_000 * hours;
        world.start(4);
        world.join(4, 0);
        world.run_until(15_000, SimulatedCluster::is_whole);
    }
}

// Situation: a container moves to another address, or its name pointed to the old address when it started. Claim: once
// its name resolves to its real address, all members see it there permanently. Names that resolve to nothing or to its
// current address change nothing.
#[test]
fn a_member_goes_on_where_its_name_leads() {
    let mut world = SimulatedCluster::build(5, TimingProfile::Lan, 1);
    world.run_ms(1_000);
    let (before, now_at) = (world.nodes[4].address, "10.0.9.9:8771".parse().unwrap());
    for names in [vec![], vec![now_at, before], vec!["[fd00::1]:8771".parse().unwrap()]] {
        world.turn(4, |engine, now| engine.check_own_address(&names, now));
        assert_eq!(world.identity(4).address(), before);
    }
    world.readdress(4, now_at);
    world.run_until(3_000, |world| is_down_to_all(world, 4));
    world.turn(4, |engine, now| engine.check_own_address(&[now_at], now));
    world.run_until(5_000, SimulatedCluster::is_whole);
    assert_eq!(world.sees(0, 4).unwrap().identity.address(), now_at);
    world.run_ms(10_000);
    assert!(world.is_whole(), "and it stays");
}

#[test]
fn a_member_that_hangs_for_a_moment_is_suspected_at_most() {
    for seed in 0..20 {
        let mut world = SimulatedCluster::build(5, TimingProfile::Lan, seed);
        world.run_ms(1_000);
        world.pause(4);
        world.run_ms(250);
        world.resume(4);
        world.run_ms(5_000);
        assert_eq!(world.downs(), 0);
        for viewer in 0..4 {
            let events = seen(&world, viewer, "n4");
            assert!(events.is_empty() || events == ["suspect", "refuted"], "{events:?}");
        }
    }
}

// After a pause, a member reads the datagrams that arrived meanwhile before it decides which probes failed.
#[test]
fn a_member_that_hung_for_seconds_is_back_and_holds_nobody_down() {
    for seed in 0..20 {
        let mut world = SimulatedCluster::build(5, TimingProfile::Lan, seed);
        world.run_ms(1_000);
        world.pause(4);
        world.run_until(3_000, |world| is_down_to_all(world, 4));
        world.run_ms(2_000);
        world.resume(4);
        world.run_until(8_000, SimulatedCluster::is_whole);
        world.run_ms(3_000);
        assert_eq!(seen(&world, 4, "n4"), ["rejoined"], "it learns of it itself");
        let of_others =
            |event: &Event| matches!(event, Event::Down(member) if member.identity.name() != "n4");
        assert_eq!(world.count(of_others), 0);
    }
}

#[test]
fn who_leaves_is_down_at_once_and_knows_that_it_was_understood() {
    for (loss_percent, within_ms) in [(0, 200), (30, 600)] {
        for seed in 0..10 {
            let mut world = SimulatedCluster::build(5, TimingProfile::Lan, seed);
            world.loss_percent = loss_percent;
            world.run_ms(1_000);
            world.turn(4, Engine::leave);
            let told_ms = world.run_until(within_ms, |world| world.engine(4).has_left());
            world.run_until(within_ms - told_ms.min(within_ms - 5), |world| {
                is_down_to_all(world, 4)
            });
            world.run_ms(2_000);
            assert!(is_down_to_all(&world, 4), "it does not come back");
            assert!(seen(&world, 4, "n4").is_empty(), "nor does it defend itself");
        }
    }
}

#[test]
fn who_leaves_alone_has_left() {
    let mut world = SimulatedCluster::new(TimingProfile::Lan, 1);
    let index = world.add();
    world.turn(index, Engine::leave);
    assert!(world.engine(index).has_left());
}

// All members show the later incarnation, even the earlier one itself, and neither incarnation makes the other flap.
// When the later incarnation is gone, the earlier one is shown again.
#[test]
fn of_two_members_under_one_name_the_later_is_seen() {
    let mut world = SimulatedCluster::build(3, TimingProfile::Lan, 1);
    world.run_ms(1_000);
    let twin = world.add();
    world.nodes[twin].name = "n2".into();
    world.start(twin);
    world.join(twin, 0);
    let sees_twin = |world: &SimulatedCluster, viewer: usize| {
        let member = world.sees(viewer, twin).unwrap();
        member.identity == world.identity(twin) && member.state == MemberState::Alive
    };
    world.run_until(2_000, |world| [0, 1].iter().all(|viewer| sees_twin(world, *viewer)));
    world.run_ms(30_000);
    for viewer in 0..3 {
        assert_eq!(seen(&world, viewer, "n2"), ["rejoined"]);
        assert!(sees_twin(&world, viewer));
    }
    world.kill(twin);
    let sees_earlier = |world: &SimulatedCluster, viewer: usize| {
        world.sees(viewer, 2).is_some_and(|member| member.identity == world.identity(2))
    };
    world.run_until(3_000, |world| (0..3).all(|viewer| sees_earlier(world, viewer)));
}

#[test]
fn a_member_that_moves_to_another_address_is_the_same_member() {
    let mut world = SimulatedCluster::build(4, TimingProfile::Lan, 1);
    world.run_ms(1_000);
    world.kill(3);
    let moved = world.add();
    world.nodes[moved].name = "n3".into();
    world.start(moved);
    world.join(moved, 0);
    world.run_ms(5_000);
    for viewer in 0..3 {
        let member = world.sees(viewer, moved).unwrap();
        assert_eq!((member.identity, member.state), (world.identity(moved), MemberState::Alive));
        let events = seen(&world, viewer, "n3");
        assert_eq!(events.last(), Some(&"rejoined"), "{events:?}");
    }
}

#[test]
fn another_name_at_an_address_ends_the_life_that_was_there() {
    let mut world = SimulatedCluster::build(3, TimingProfile::Lan, 1);
    world.run_ms(1_000);
    world.kill(2);
    world.nodes[2].name = "m2".into();
    world.start(2);
    world.join(2, 0);
    world.run_ms(3_000);
    for viewer in [0, 1] {
        assert_eq!(seen(&world, viewer, "n2").last(), Some(&"down"));
        assert_eq!(seen(&world, viewer, "m2"), ["up"]);
    }
}

#[test]
fn the_round_trip_time_is_measured() {
    let mut world = SimulatedCluster::build(3, TimingProfile::Lan, 1);
    world.run_ms(3_000);
    for (viewer, seen) in [(0, 1), (1, 2), (2, 0)] {
        let rtt_us = world.sees(viewer, seen).unwrap().rtt_us.unwrap();
        assert!((400..2_400).contains(&rtt_us), "twice 200 to 1200 µs is not {rtt_us}");
    }
    assert_eq!(world.sees(0, 0).unwrap().rtt_us, None);
}

#[test]
#[ignore = "slow"]
fn the_dead_are_forgotten_after_an_hour() {
    let mut world = SimulatedCluster::build(3, TimingProfile::Wan, 1);
    world.kill(2);
    world.run_ms(60_000);
    assert_eq!(world.state(0, 2), Some(MemberState::Down));
    world.run_ms(3_600_000);
    assert_eq!(world.state(0, 2), None);
}

#[test]
fn the_dead_are_bounded() {
    let mut world = SimulatedCluster::build(2, TimingProfile::Lan, 1);
    world.turn(0, |engine, now: ClockReading| {
        for number in 0..3_000u16 {
            let [high, low] = number.to_be_bytes();
            let address = std::net::SocketAddr::from(([10, 1, high, low], 8771));
            let identity = Identity::new(&format!("w{number}"), address, 1).unwrap();
            for member in [foca::Member::alive(identity.clone()), foca::Member::down(identity)] {
                let members = std::iter::once(member);
                engine.foca.apply_many(members, false, &mut engine.effects).unwrap();
                engine.flush_effects(now);
            }
        }
    });
    assert_eq!(world.engine(0).roster.read().unwrap().members().count(), 2 + 1_024);
}
