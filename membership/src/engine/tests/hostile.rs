//! Tests that a sender without the key can't change anything.

use std::collections::BTreeMap;

use rand::{Rng as _, RngExt as _, SeedableRng as _, rngs::StdRng};

use super::world::SimulatedCluster;
use crate::{
    Event, Identity, Keyring, MemberState, Metrics, TimingProfile,
    envelope::{DatagramSealer, SEAL_BYTES},
};

fn keyring(byte: u8) -> Keyring {
    Keyring::parse(&format!("{byte:02x}").repeat(32)).unwrap()
}

fn sealed_world() -> SimulatedCluster {
    let mut world = SimulatedCluster::new(TimingProfile::Lan, 1);
    world.keyring = Some(keyring(1));
    let first = world.add();
    for _ in 1..5 {
        let index = world.add();
        world.join(index, first);
    }
    world.run_until(3_000, SimulatedCluster::is_whole);
    world.run_ms(2_000);
    world
}

#[test]
#[ignore = "slow"]
fn ten_thousand_hostile_datagrams_a_second_change_nothing_and_leave_nothing() {
    let mut world = sealed_world();
    let events = world.count(|_| true);
    let mut rng = StdRng::seed_from_u64(7);
    let recorded = recorded(&mut world);
    let stranger = Identity::new("n9", "10.0.0.9:8771".parse().unwrap(), 1).unwrap();
    let mut other_key = DatagramSealer::new("main", Some(&keyring(2)), &stranger, 9);
    let before = world.engine(0).metrics();
    let mut sent = BTreeMap::from([("garbage", 0), ("wrong key", 0), ("changed", 0), ("old", 0)]);
    for _ in 0..2_000 {
        for _ in 0..10 {
            let kind = *sent.keys().nth(rng.random_range(0..4)).unwrap();
            let mut datagram = match kind {
                "garbage" => {
                    let mut bytes = vec![0; rng.random_range(0..2_048)];
                    rng.fill_bytes(&mut bytes);
                    if let Some(first) = bytes.first_mut().filter(|_| rng.random()) {
                        *first = 1;
                    }
                    bytes
                }
                "wrong key" => {
                    let wall_ms = world.now(0).wall_ms;
                    other_key.close(&vec![1; rng.random_range(0..1_350)], wall_ms)
                }
                _ => recorded[rng.random_range(0..recorded.len())].clone(),
            };
            if kind == "changed" {
                let index = rng.random_range(1..datagram.len());
                datagram[index] ^= 1 << rng.random_range(0..8);
                if rng.random() {
                    datagram.truncate(index);
                }
            }
            *sent.get_mut(kind).unwrap() += 1;
            world.turn(0, |engine, now| engine.on_datagram(&mut datagram, now));
        }
        world.run_ms(1);
    }
    assert!(world.is_whole());
    assert_eq!(world.count(|_| true), events, "nobody changed state");
    assert_eq!(world.engine(0).roster.read().unwrap().members().count(), 5);
    assert_eq!(world.engine(0).effects.notices.len(), 0);
    let after = world.engine(0).metrics();
    let dropped = |metrics: Metrics| {
        metrics.dropped_malformed + metrics.dropped_unopened + metrics.dropped_replayed
    };
    assert_eq!(dropped(after) - dropped(before), 20_000, "{sent:?} {after:?}");
    assert!(after.dropped_replayed - before.dropped_replayed >= sent["old"]);
    assert!(after.dropped_unopened - before.dropped_unopened >= sent["wrong key"]);
    assert_eq!(after.dropped_refused, before.dropped_refused, "foca sees none of it");
}

/// Returns datagrams that one member sent to another, which accepted all of them.
fn recorded(world: &mut SimulatedCluster) -> Vec<Vec<u8>> {
    let mut recorded = Vec::new();
    for _ in 0..200 {
        let gossip = {
            let engine = world.engine(1);
            let from = engine.foca.identity().clone();
            super::super::message(&from, &world.identity(0), foca::Message::Broadcast)
        };
        let mut datagram = Vec::new();
        world.turn(1, |engine, now| datagram = engine.sealer.close(&gossip, now.wall_ms));
        recorded.push(datagram.clone());
        world.turn(0, |engine, now| engine.on_datagram(&mut datagram, now));
    }
    assert!(recorded.iter().all(|datagram| datagram.len() > SEAL_BYTES));
    recorded
}

// For 30 s, the sequence number reveals a repeated datagram; after that, its send time does.
#[test]
#[ignore = "slow"]
fn a_recorded_datagram_is_dropped_minutes_later() {
    replays_are_dropped(120_000);
}

#[test]
#[ignore = "nightly"]
fn a_recorded_datagram_is_dropped_however_much_later_it_comes() {
    replays_are_dropped(3_600_000);
}

fn replays_are_dropped(last_pause_ms: u64) {
    let mut world = sealed_world();
    let recorded = recorded(&mut world);
    let mut metrics = world.engine(0).metrics();
    for pause_ms in [0, 5_000, 24_000, 10_000, last_pause_ms] {
        world.run_ms(pause_ms);
        let before = world.engine(0).metrics();
        for datagram in &recorded {
            world.turn(0, |engine, now| engine.on_datagram(&mut datagram.clone(), now));
        }
        metrics = world.engine(0).metrics();
        let replayed = metrics.dropped_replayed - before.dropped_replayed;
        assert_eq!(replayed + metrics.dropped_stale - before.dropped_stale, 200, "{pause_ms}");
    }
    assert_eq!(metrics.dropped_refused, 0);
}

// Situation: the key changes, and the last member keeps the old one. The others still open its datagrams, but one after the
// other seals with the new key. Claim: none of the deaths that it assumes meanwhile reaches them.
#[test]
#[ignore = "slow"]
fn a_member_that_keeps_the_old_key_has_nobody_declared_down() {
    let both = Keyring::new(vec![[2; 32], [1; 32]]);
    for seed in 0..50 {
        let mut world = SimulatedCluster::build(6, TimingProfile::Lan, seed);
        let rekey = |world: &mut SimulatedCluster, index, keyring: &Keyring| {
            world.turn(index, |engine, _| engine.rekey("main", keyring));
        };
        (0..5).for_each(|index| rekey(&mut world, index, &Keyring::new(vec![[1; 32], [2; 32]])));
        rekey(&mut world, 5, &keyring(1));
        world.run_ms(1_000 + seed);
        // The three servers change at once, and each worker when it next asks for the keys.
        for changed in [0..3, 3..4, 4..5] {
            changed.for_each(|index| rekey(&mut world, index, &both));
            world.run_ms(2_000 + 7 * seed);
        }
        assert_eq!(world.state(0, 5), Some(MemberState::Down), "seed {seed}");
        let is_false = |(_, event): &&(u64, Event)| matches!(event, Event::Down(member) if member.identity.name() != "n5");
        let mut events = world.nodes[..5].iter().flat_map(|node| &node.events);
        assert_eq!(events.find(is_false), None, "seed {seed}");
    }
}

#[test]
fn a_member_without_the_key_is_not_heard_and_hears_nobody() {
    let mut world = sealed_world();
    for key in [None, Some(keyring(2))] {
        world.keyring = key;
        let stranger = world.add();
        world.join(stranger, 0);
        world.run_ms(5_000);
        assert!((0..5).all(|viewer| world.state(viewer, stranger).is_none()));
        assert!((0..5).all(|seen| world.state(stranger, seen).is_none()));
    }
}

// Members ignore a member whose clock is off by more than the window, and count its datagrams as
// stale.
#[test]
fn a_clock_that_is_half_a_minute_off_is_stale() {
    let mut world = sealed_world();
    let late = world.add();
    world.kill(late);
    world.nodes[late].skew_ms = -31_000;
    world.start(late);
    world.join(late, 0);
    world.run_ms(5_000);
    assert_eq!(world.state(0, late), None);
    assert!(world.engine(0).metrics().dropped_stale > 0);
}

// Even with the right key, datagrams that foca or the codec doesn't understand are dropped and
// counted.
#[test]
#[ignore = "slow"]
fn sealed_nonsense_is_refused() {
    let mut world = sealed_world();
    let mut rng = StdRng::seed_from_u64(7);
    let insider = Identity::new("n1", "10.0.0.2:8771".parse().unwrap(), 1).unwrap();
    let mut envelope = DatagramSealer::new("main", Some(&keyring(1)), &insider, 9);
    for _ in 0..5_000 {
        let mut bytes = vec![0; rng.random_range(0..=1_350)];
        rng.fill_bytes(&mut bytes);
        if let Some(version) = bytes.first_mut() {
            *version = 1;
        }
        let mut datagram = envelope.close(&bytes, world.now(0).wall_ms);
        world.turn(0, |engine, now| engine.on_datagram(&mut datagram, now));
    }
    assert_eq!(world.engine(0).metrics().dropped_refused, 5_000);
    assert!(world.is_whole());
}
