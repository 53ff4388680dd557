//! Two clusters with the same name and keys.

use std::num::NonZeroU64;

use super::world::SimulatedCluster;
use crate::{Keyring, MemberState, TimingProfile};

const ORIGINAL: u64 = 7;
const COPY: u64 = 8;

fn belong(world: &mut SimulatedCluster, index: usize, cluster_id: u64) {
    let cluster_id = NonZeroU64::new(cluster_id).unwrap();
    world.turn(index, |engine, now| engine.belong_to(cluster_id, now));
}

/// Adds a member that announces itself to the members `seeds`.
fn add(world: &mut SimulatedCluster, cluster_id: Option<u64>, seeds: &[usize]) -> usize {
    let index = world.add();
    if let Some(cluster_id) = cluster_id {
        belong(world, index, cluster_id);
    }
    tell(world, index, seeds);
    index
}

fn tell(world: &mut SimulatedCluster, index: usize, seeds: &[usize]) {
    let seeds = seeds.iter().map(|seed| world.nodes[*seed].address).collect();
    world.turn(index, |engine, now| engine.set_seeds(seeds, now));
}

/// Two servers of the original, and a worker; in clear, and sealed.
fn originals() -> [SimulatedCluster; 2] {
    [None, Some(Keyring::new(vec![[1; 32]]))].map(|keyring| {
        let mut world = SimulatedCluster::new(TimingProfile::Lan, 1);
        world.keyring = keyring;
        add(&mut world, Some(ORIGINAL), &[]);
        add(&mut world, Some(ORIGINAL), &[0]);
        add(&mut world, None, &[0]);
        world.run_until(2_000, SimulatedCluster::is_whole);
        world
    })
}

#[test]
fn a_copy_meets_neither_the_servers_nor_the_workers_of_its_original() {
    for mut world in originals() {
        let copy = add(&mut world, Some(COPY), &[0, 1, 2]);
        world.run_ms(20_000);
        for index in 0..copy {
            assert_eq!((world.state(index, copy), world.state(copy, index)), (None, None));
        }
        assert_eq!(world.downs(), 0);
    }
}

// Members without a mark send the unmarked format, and have the same replay window.
#[test]
fn members_that_get_their_mark_one_by_one_lose_nobody() {
    let mut world = SimulatedCluster::build(4, TimingProfile::Lan, 1);
    for index in 0..3 {
        world.run_ms(2_000);
        belong(&mut world, index, ORIGINAL);
    }
    world.run_ms(5_000);
    assert!(world.is_whole());
    assert_eq!(world.downs(), 0);
}

#[test]
fn a_new_server_brings_no_member_of_the_original_to_the_copy() {
    for mut world in originals() {
        world.kill(2);
        let (new, copy) = (add(&mut world, None, &[0]), add(&mut world, Some(COPY), &[]));
        world.run_until(2_000, |world| world.state(new, 1).is_some());
        belong(&mut world, new, COPY);
        tell(&mut world, new, &[0, copy]);
        world.run_ms(20_000);
        assert_eq!(world.state(copy, new), Some(MemberState::Alive));
        for index in 0..2 {
            assert_eq!((world.state(index, copy), world.state(copy, index)), (None, None));
            assert_eq!(world.state(index, new), Some(MemberState::Down));
        }
    }
}

#[test]
fn a_worker_finds_the_cluster_that_is_restored_in_place() {
    for mut world in originals() {
        world.kill(1);
        world.start(0);
        belong(&mut world, 0, COPY);
        world.run_until(10_000, SimulatedCluster::is_whole);
    }
}
