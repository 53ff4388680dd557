//! Tests of how metadata spreads.

use bytes::Bytes;

use super::world::SimulatedCluster;
use crate::{Event, METADATA_BYTES_MAX, MemberState, TimingProfile};

fn publish(world: &mut SimulatedCluster, index: usize, bytes: &'static str) {
    world.turn(index, |engine, now| engine.publish(Bytes::from_static(bytes.as_bytes()), now));
}

fn all_have(world: &SimulatedCluster, of: usize, bytes: &str) -> bool {
    world.running().all(|viewer| {
        world.sees(viewer, of).and_then(|member| member.metadata).is_some_and(|has| has == bytes)
    })
}

#[test]
fn what_is_published_reaches_all_and_replaces_what_was() {
    for loss_percent in [0, 30] {
        let mut world = SimulatedCluster::build(30, TimingProfile::Lan, 1);
        world.loss_percent = loss_percent;
        publish(&mut world, 3, "first");
        world.run_until(1_000, |world| all_have(world, 3, "first"));
        publish(&mut world, 3, "second");
        publish(&mut world, 3, "third");
        world.run_until(1_000, |world| all_have(world, 3, "third"));
        world.run_ms(5_000);
        assert!(all_have(&world, 3, "third"));
        let report_of = |event: &Event| matches!(event, Event::Metadata(_));
        assert!(world.count(report_of) <= 30 * 3, "each is told once");
    }
}

#[test]
fn the_same_bytes_again_are_no_event() {
    let mut world = SimulatedCluster::build(3, TimingProfile::Lan, 1);
    publish(&mut world, 0, "same");
    world.run_ms(1_000);
    publish(&mut world, 0, "same");
    world.run_ms(1_000);
    assert_eq!(world.count(|event| matches!(event, Event::Metadata(_))), 3);
}

// The late members arrive long after the last copy of the metadata was sent.
#[test]
fn who_comes_late_or_comes_back_asks() {
    for loss_percent in [0, 30] {
        let mut world = SimulatedCluster::build(20, TimingProfile::Lan, 1);
        world.loss_percent = loss_percent;
        for index in 0..20 {
            publish(&mut world, index, "here");
        }
        world.run_ms(5_000);
        world.kill(7);
        world.run_ms(2_000);
        world.start(7);
        world.join(7, 0);
        let late = world.add();
        world.join(late, 1);
        publish(&mut world, 7, "back");
        publish(&mut world, late, "late");
        world.run_until(3_000, |world| {
            let others = (0..20).filter(|index| *index != 7);
            others.into_iter().all(|index| all_have(world, index, "here"))
                && all_have(world, 7, "back")
                && all_have(world, late, "late")
        });
    }
}

// After a renewal, a member publishes its previous metadata again under the new incarnation.
#[test]
fn a_renewed_life_keeps_its_metadata() {
    let mut world = SimulatedCluster::build(5, TimingProfile::Lan, 1);
    publish(&mut world, 4, "mine");
    world.run_ms(1_000);
    world.pause(4);
    world.run_until(3_000, |world| world.state(0, 4) == Some(MemberState::Down));
    world.run_ms(1_000);
    world.resume(4);
    world.run_until(8_000, |world| world.is_whole() && all_have(world, 4, "mine"));
}

// A restarted member that hasn't published anything yet doesn't show the metadata of its previous incarnation.
#[test]
fn a_later_life_does_not_inherit() {
    let mut world = SimulatedCluster::build(3, TimingProfile::Lan, 1);
    publish(&mut world, 2, "before");
    world.run_ms(1_000);
    world.kill(2);
    world.start(2);
    world.join(2, 0);
    world.run_ms(5_000);
    assert_eq!(world.sees(0, 2).unwrap().metadata, None);
}

#[test]
fn the_longest_metadata_of_the_longest_names_fits_and_spreads() {
    let mut world = SimulatedCluster::new(TimingProfile::Lan, 1);
    let long = Bytes::from(vec![b'm'; METADATA_BYTES_MAX]);
    for index in 0..5 {
        world.add();
        world.nodes[index].name = format!("{index:0128}");
        world.start(index);
        world.join(index, 0);
        let long = long.clone();
        world.turn(index, |engine, now| engine.publish(long, now));
    }
    world.run_until(3_000, |world| {
        let is_long = |viewer, seen| {
            world.sees(viewer, seen).is_some_and(|member| member.metadata.as_ref() == Some(&long))
        };
        (0..5).all(|viewer| (0..5).all(|seen| is_long(viewer, seen)))
    });
}
