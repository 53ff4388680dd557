//! Members on one virtual clock. The seed determines everything that happens.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BinaryHeap},
    net::SocketAddr,
    sync::{Arc, RwLock},
};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use crate::{
    Event, Identity, Keyring, Member, MemberState, TimingProfile,
    engine::{ClockReading, Engine, EngineConfig},
    roster::Roster,
};

/// The delay in one direction, µs, as in a network within a data centre.
const DELAY_US: std::ops::Range<u64> = 200..1_200;

/// The number of datagrams that the operating system keeps for a paused process.
const KEPT_MAX: usize = 128;

/// The wall clock at the start of virtual time, ms.
pub(super) const WALL_MS: u64 = 1_700_000_000_000;

pub(super) struct SimulatedCluster {
    pub(super) now_us: u64,
    pub(super) nodes: Vec<Node>,
    pub(super) profile: TimingProfile,
    pub(super) keyring: Option<Keyring>,
    /// The percentage of datagrams that are lost, each independently.
    pub(super) loss_percent: u32,
    /// Returns whether datagrams from one node to another get through at all.
    is_open: Box<dyn Fn(usize, usize) -> bool>,
    indexes: BTreeMap<SocketAddr, usize>,
    due: BinaryHeap<Reverse<(u64, u64, usize)>>,
    /// The datagrams under way, keyed by the second number in `due`.
    flights: BTreeMap<u64, Vec<u8>>,
    sequence: u64,
    rng: StdRng,
    /// The number of datagrams sent, and their bytes.
    pub(super) sent: (u64, u64),
}

pub(super) struct Node {
    pub(super) name: String,
    pub(super) address: SocketAddr,
    pub(super) engine: Option<Engine>,
    /// The events that this node saw, and when, ms.
    pub(super) events: Vec<(u64, Event)>,
    /// The datagrams that arrived during a pause; `None` while the node runs.
    kept: Option<Vec<Vec<u8>>>,
    /// The error of the node's wall clock, ms.
    pub(super) skew_ms: i64,
    /// The additional time that its datagrams take in each direction, µs, and up to a fifth more.
    pub(super) away_us: u64,
    wake_us: u64,
}

impl SimulatedCluster {
    pub(super) fn new(profile: TimingProfile, seed: u64) -> Self {
        Self {
            now_us: 0,
            nodes: Vec::new(),
            profile,
            keyring: None,
            loss_percent: 0,
            is_open: Box::new(|_, _| true),
            indexes: BTreeMap::new(),
            due: BinaryHeap::new(),
            flights: BTreeMap::new(),
            sequence: 0,
            rng: StdRng::seed_from_u64(seed),
            sent: (0, 0),
        }
    }

    /// Creates `count` members that already know each other.
    pub(super) fn build(count: usize, profile: TimingProfile, seed: u64) -> Self {
        let mut world = Self::new(profile, seed);
        let identities: Vec<Identity> = (0..count)
            .map(|_| {
                let index = world.add();
                world.identity(index)
            })
            .collect();
        for index in 0..count {
            world.turn(index, |engine, now| {
                let me = engine.foca.identity().clone();
                let known = identities.iter().filter(|known| **known != me).cloned();
                let known = known.map(foca::Member::alive);
                engine.effects.now_us = now.us;
                engine.foca.apply_many(known, false, &mut engine.effects).unwrap();
                engine.flush_effects(now);
            });
            world.nodes[index].events.clear();
            let seeds = identities.iter().take(3).map(Identity::address).collect();
            world.turn(index, |engine, now| engine.set_seeds(seeds, now));
        }
        world
    }

    /// Adds a member that knows nobody.
    pub(super) fn add(&mut self) -> usize {
        let index = self.nodes.len();
        let [high, low] = u16::try_from(index + 1).unwrap().to_be_bytes();
        let address = SocketAddr::from(([10, 0, high, low], 8771));
        let name = format!("n{index}");
        self.indexes.insert(address, index);
        self.nodes.push(Node {
            name,
            address,
            engine: None,
            events: Vec::new(),
            kept: None,
            skew_ms: 0,
            away_us: 0,
            wake_us: u64::MAX,
        });
        self.start(index);
        index
    }

    /// Starts a new incarnation of a member. Its wall clock provides the number.
    pub(super) fn start(&mut self, index: usize) {
        let now = self.now(index);
        let node = &self.nodes[index];
        let setup = EngineConfig {
            identity: Identity::new(&node.name, node.address, now.wall_ms).unwrap(),
            cluster: "main".into(),
            keyring: self.keyring.clone(),
            profile: self.profile,
            seed: self.rng.random(),
        };
        let engine = Engine::new(setup, Arc::new(RwLock::new(Roster::default())), now);
        self.nodes[index].engine = Some(engine);
        self.turn(index, |_, _| {});
    }

    /// Moves a member's machine to another address without telling the member.
    pub(super) fn readdress(&mut self, index: usize, address: SocketAddr) {
        self.indexes.remove(&self.nodes[index].address);
        self.indexes.insert(address, index);
        self.nodes[index].address = address;
    }

    pub(super) fn kill(&mut self, index: usize) {
        self.nodes[index].engine = None;
        self.nodes[index].kept = None;
    }

    /// Pauses a member as SIGSTOP does.
    pub(super) fn pause(&mut self, index: usize) {
        self.nodes[index].kept = Some(Vec::new());
    }

    /// Resumes a member as SIGCONT does. As in the real task, it reads the waiting datagrams first.
    pub(super) fn resume(&mut self, index: usize) {
        let kept = self.nodes[index].kept.take().unwrap_or_default();
        self.turn(index, |engine, now| {
            for mut datagram in kept {
                engine.on_datagram(&mut datagram, now);
            }
            engine.on_time(now);
        });
    }

    /// Gives a member the address of another as its seed.
    pub(super) fn join(&mut self, index: usize, seed: usize) {
        let address = self.nodes[seed].address;
        self.turn(index, |engine, now| {
            engine.set_seeds(vec![address], now);
            engine.on_time(now);
        });
    }

    pub(super) fn cut(&mut self, is_open: impl Fn(usize, usize) -> bool + 'static) {
        self.is_open = Box::new(is_open);
    }

    /// Makes one call to a member, then sends its datagrams, records its events and schedules its next
    /// wake-up.
    pub(super) fn turn(&mut self, index: usize, call: impl FnOnce(&mut Engine, ClockReading)) {
        let now = self.now(index);
        let Some(engine) = &mut self.nodes[index].engine else { return };
        call(engine, now);
        let (datagrams, events) = (engine.take_datagrams(), engine.take_events());
        let at_us = engine.deadline_us();
        if self.nodes[index].wake_us != at_us && at_us != u64::MAX {
            self.sequence += 1;
            self.nodes[index].wake_us = at_us;
            self.due.push(Reverse((at_us.max(self.now_us), self.sequence, index)));
        }
        let now_ms = self.now_us / 1000;
        self.nodes[index].events.extend(events.into_iter().map(|event| (now_ms, event)));
        for (to, datagram) in datagrams {
            self.send(index, to, datagram.to_vec());
        }
    }

    pub(super) fn send(&mut self, from: usize, to: SocketAddr, datagram: Vec<u8>) {
        assert!(datagram.len() <= 1400, "one packet");
        self.sent.0 += 1;
        self.sent.1 += datagram.len() as u64;
        let Some(&to) = self.indexes.get(&to) else { return };
        let is_lost = self.rng.random_range(0..100) < self.loss_percent;
        let mut delay_us = self.rng.random_range(DELAY_US);
        if let away_us @ 1.. = self.nodes[from].away_us.max(self.nodes[to].away_us) {
            delay_us += self.rng.random_range(away_us..away_us * 6 / 5);
        }
        if is_lost || !(self.is_open)(from, to) {
            return;
        }
        self.sequence += 1;
        self.flights.insert(self.sequence, datagram);
        self.due.push(Reverse((self.now_us + delay_us, self.sequence, to)));
    }

    pub(super) fn run_ms(&mut self, for_ms: u64) {
        let until_us = self.now_us + 1000 * for_ms;
        while let Some(&Reverse((at_us, sequence, index))) = self.due.peek()
            && at_us <= until_us
        {
            self.due.pop();
            self.now_us = at_us;
            match self.flights.remove(&sequence) {
                Some(datagram) => self.arrive(index, datagram),
                None => self.wake(index),
            }
        }
        self.now_us = until_us;
    }

    /// Runs until `is_so` holds and returns how long that took, ms. Panics if it takes longer than
    /// `within_ms`.
    pub(super) fn run_until(&mut self, within_ms: u64, is_so: impl Fn(&Self) -> bool) -> u64 {
        let start_us = self.now_us;
        while !is_so(self) {
            assert!(self.now_us < start_us + 1000 * within_ms, "not within {within_ms} ms");
            self.run_ms(5);
        }
        (self.now_us - start_us) / 1000
    }

    fn arrive(&mut self, index: usize, mut datagram: Vec<u8>) {
        match &mut self.nodes[index].kept {
            Some(kept) if kept.len() < KEPT_MAX => kept.push(datagram),
            Some(_) => {}
            None => self.turn(index, |engine, now| engine.on_datagram(&mut datagram, now)),
        }
    }

    fn wake(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        if node.kept.is_some() || node.wake_us > self.now_us {
            return;
        }
        node.wake_us = u64::MAX;
        self.turn(index, Engine::on_time);
    }

    pub(super) fn now(&self, index: usize) -> ClockReading {
        let skew_ms = self.nodes[index].skew_ms;
        let wall_ms = (WALL_MS + self.now_us / 1000).saturating_add_signed(skew_ms);
        ClockReading { us: self.now_us, wall_ms }
    }

    pub(super) fn identity(&self, index: usize) -> Identity {
        self.engine(index).foca.identity().clone()
    }

    pub(super) fn engine(&self, index: usize) -> &Engine {
        self.nodes[index].engine.as_ref().unwrap()
    }

    /// Returns one member's view of another.
    pub(super) fn sees(&self, viewer: usize, seen: usize) -> Option<Member> {
        let roster = self.engine(viewer).roster.read().unwrap();
        roster.member(&self.nodes[seen].name).cloned()
    }

    pub(super) fn state(&self, viewer: usize, seen: usize) -> Option<MemberState> {
        self.sees(viewer, seen).map(|member| member.state)
    }

    /// Returns the members that are running.
    pub(super) fn running(&self) -> impl Iterator<Item = usize> + '_ {
        (0..self.nodes.len()).filter(|index| {
            self.nodes[*index].engine.is_some() && self.nodes[*index].kept.is_none()
        })
    }

    /// Returns whether all running members see each other in their current incarnations.
    pub(super) fn is_whole(&self) -> bool {
        self.running().all(|viewer| {
            self.running().all(|seen| {
                self.sees(viewer, seen).is_some_and(|member| {
                    member.state != MemberState::Down && member.identity == self.identity(seen)
                })
            })
        })
    }

    /// Returns how many times any member saw another go down.
    pub(super) fn downs(&self) -> usize {
        self.count(|event| matches!(event, Event::Down(_)))
    }

    /// Returns how many times any member saw a living member go down. All members are alive except `dead`,
    /// which died at `died_ms`.
    pub(super) fn false_downs(&self, dead: usize, died_ms: u64) -> usize {
        let dead = &self.nodes[dead].name;
        let events = self.nodes.iter().flat_map(|node| &node.events);
        let is_false = |(at_ms, event): &&(u64, Event)| match event {
            Event::Down(member) => member.identity.name() != dead || *at_ms <= died_ms,
            _ => false,
        };
        events.filter(is_false).count()
    }

    pub(super) fn count(&self, is_wanted: impl Fn(&Event) -> bool) -> usize {
        let events = self.nodes.iter().flat_map(|node| &node.events);
        events.filter(|(_, event)| is_wanted(event)).count()
    }
}
