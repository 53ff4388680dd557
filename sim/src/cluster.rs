//! The simulated hosts, the links between them, and the injection of faults.

use std::{
    collections::BTreeSet,
    path::PathBuf,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, UNIX_EPOCH},
};

use quorate::node::{Handle, ProblemCode, VoterChange};
use raft::{
    LogIndex, Peer, PeerId, Role, Status,
    disk::{Disk as _, MemoryDisk, PowerLossMode},
    log::notices_damage,
};
use rand::{RngExt, rngs::StdRng, seq::SliceRandom};
use tls::ClusterKey;
use tokio::sync::watch;
use turmoil::Sim;

use self::{alarms::BlockedTime, clocks::WrongClocks};
use crate::{
    clock::{EPOCH_MS, SimClock},
    datagrams::{DatagramFaultInjector, SimSocketFactory},
    evicted::EvictedJobs,
    host::{HostContext, PhaseProgress, RunPhase, peer},
    net::{DeliveryCounter, Reachability, SimNet},
    recorder::Recorder,
    resources,
    schedule::{self, ClusterConfig, CutLinks, Fault, FaultTarget, HOSTS, HostIndex, PlannedFault},
    voters::{CHANGES, VoterChangeRequest},
    workload::FillRounds,
};

mod alarms;
mod clocks;
mod disks;
mod scripted;

pub use scripted::DiskImage;

/// The simulated time between two checks of the hosts.
const STEP: Duration = Duration::from_millis(1);
/// A simulation that is not stopped before is stuck.
const LONGEST: Duration = Duration::from_mins(4);
/// The greatest latency of a link.
const FAST: Duration = Duration::from_millis(2);
/// The greatest latency of a slow link.
const SLOW: Duration = Duration::from_millis(40);
/// A host whose power fails in the middle of its writing is gone after this.
const DYING: Duration = Duration::from_millis(30);
/// How long a host is down after an ambush: back while its term's election is still open.
const AMBUSH: Duration = Duration::from_millis(20);
/// How long the leader is down that crashed as a follower came back.
const STALE: Duration = Duration::from_secs(1);
/// How long a host is down whose process has ended.
const RESTART: Duration = Duration::from_millis(100);
/// How much later than one host's delayed responses the next host's arrive.
const BETWEEN_RESPONSES: Duration = Duration::from_millis(5);
/// No bit is flipped in a log that is shorter.
const FLIP_BYTES_MIN: u64 = 4 << 10;
/// How many packets wait at a socket: turmoil panics at the next one.
const SOCKET_PACKETS: usize = 65_536;

/// One host, seen from outside.
struct Host {
    body: HostContext,
    /// Its power is off, and at this time it goes down.
    dies_at: Option<Duration>,
    /// How long it will be down then.
    downtime: Duration,
    /// It is down until this time.
    down_until: Option<Duration>,
    /// It goes down in the first term after this one.
    ambushed_in: Option<u64>,
    /// Its disk is slow until this time.
    disk_until: Option<Duration>,
    /// The size of its disk, bytes.
    disk_bytes: u64,
    /// Others have taken space on its disk until this time.
    taken_until: Option<Duration>,
    /// How many of its writes had lacked space at the last step.
    refused_writes: u64,
    /// Whether a fault justifies that its process ends: an fsync is to fail, or a write lacked space that others had
    /// taken.
    may_stop: bool,
    /// A bit of its log that was flipped.
    flipped: Option<BitFlip>,
    /// How long faults have blocked its progress.
    blocked: BlockedTime,
}

impl Host {
    fn new(body: HostContext, disk_bytes: u64) -> Self {
        body.disk.set_capacity(Some(disk_bytes));
        Self {
            body,
            dies_at: None,
            downtime: Duration::ZERO,
            down_until: None,
            ambushed_in: None,
            disk_until: None,
            disk_bytes,
            taken_until: None,
            refused_writes: 0,
            may_stop: false,
            flipped: None,
            blocked: BlockedTime::default(),
        }
    }
}

/// A byte of a file, and the bits that were flipped in it.
struct BitFlip {
    file: PathBuf,
    offset: u64,
    mask: u8,
}

/// How often each fault was injected.
#[derive(Debug, Clone, Copy, Default)]
pub struct FaultCounts {
    /// Power cuts.
    pub crashes: u64,
    /// Those that hit the leader.
    pub leader_crashes: u64,
    /// Those in the first moment of a term.
    pub ambushes: u64,
    /// Isolations, in both directions or one.
    pub partitions: u64,
    /// Those that hit the leader.
    pub leader_partitions: u64,
    /// Hosts parted in two sides, with a bridge or without.
    pub splits: u64,
    /// Wall clocks that jumped.
    pub jumps: u64,
    /// Leaders that crashed as a follower came back that was behind.
    pub stale: u64,
    /// Leaders whose responses were late.
    pub late_responses: u64,
    /// Fsyncs made to fail.
    pub failed_syncs: u64,
    /// Disks that were slow.
    pub slow_disks: u64,
    /// Bits that were flipped in a log.
    pub flips: u64,
}

/// The hosts of a run.
pub struct Cluster<'a> {
    sim: Sim<'a>,
    rng: StdRng,
    hosts: Vec<Host>,
    reachability: Reachability,
    /// Cut links and until when.
    cuts: Vec<(CutLinks, Duration)>,
    /// Whether `cuts` is not yet what is applied.
    are_cuts_new: bool,
    /// The links that are cut now.
    applied_cuts: CutLinks,
    wrong_clocks: Option<WrongClocks>,
    /// When the leader crashes, because a follower is back then that is behind.
    leader_dies_at: Option<Duration>,
    slow_until: Option<Duration>,
    /// The least latency of every link.
    one_way: Duration,
    /// Whether its voters change.
    has_changes: bool,
    is_upgrade_held: Arc<AtomicBool>,
    orders: watch::Sender<Option<VoterChangeRequest>>,
    /// A host whose disk was lost, and the replica that was on it: until another has its vote.
    lost: Option<(HostIndex, PeerId)>,
    /// Whether hosts with empty disks ask for their votes by themselves.
    has_auto_join: bool,
    /// The replicas that have known of their own vote.
    voted: BTreeSet<PeerId>,
    deliveries: DeliveryCounter,
    datagram_faults: DatagramFaultInjector,
    evicted: Arc<EvictedJobs>,
    /// Until when datagrams are lost, duplicated and reordered.
    bad_until: Option<Duration>,
    /// The alarm that a scenario's fault justifies.
    expected_alarm: Option<ProblemCode>,
    recorder: Recorder,
    /// See [`FaultCounts`].
    pub counts: FaultCounts,
}

impl Cluster<'_> {
    /// The hosts of a seed with empty disks. `phase` and `progress` are [`HostContext`]'s.
    pub fn new(
        seed: u64,
        config: ClusterConfig,
        mut rng: StdRng,
        recorder: &Recorder,
        phase: &watch::Receiver<RunPhase>,
        progress: &PhaseProgress,
    ) -> Self {
        let one_way = config.round_trip / 2;
        let mut sim = turmoil::Builder::new()
            .epoch(UNIX_EPOCH + Duration::from_millis(EPOCH_MS))
            .rng_seed(rng.random())
            .simulation_duration(LONGEST)
            .tick_duration(STEP)
            .min_message_latency(one_way)
            .max_message_latency(one_way + FAST)
            .tcp_capacity(SOCKET_PACKETS)
            .enable_random_order()
            .build();
        let reachability = Reachability::default();
        let (deliveries, datagram_faults) =
            (DeliveryCounter::default(), DatagramFaultInjector::default());
        let (orders, ordered) = watch::channel(None);
        let is_upgrade_held = Arc::new(AtomicBool::new(true));
        let key = config.is_closed.then(|| Arc::new(ClusterKey::derive(&rng.random())));
        let (evicted, rounds) = (Arc::new(EvictedJobs::default()), Arc::new(FillRounds::new(seed)));
        let memory_limit_bytes = resources::memory_limit_bytes(&mut rng);
        let mut hosts = Vec::new();
        for (place, name) in HOSTS.into_iter().take(config.size).enumerate() {
            let loss = [PowerLossMode::Lose, PowerLossMode::Keep, PowerLossMode::Tear]
                [rng.random_range(0..3)];
            let body = HostContext {
                place,
                config,
                is_upgrade_held: Arc::clone(&is_upgrade_held),
                name,
                label: Arc::new(Mutex::new(name)),
                net: SimNet {
                    place,
                    reachability: reachability.clone(),
                    deliveries: deliveries.clone(),
                    recorder: recorder.clone(),
                },
                key: key.clone(),
                datagrams: SimSocketFactory {
                    datagram_faults: datagram_faults.clone(),
                    seed: rng.random(),
                },
                disk: Arc::new(MemoryDisk::new(loss, rng.random())),
                clock: SimClock::new(&mut rng),
                seed: rng.random(),
                lives: Arc::new(AtomicU64::new(0)),
                exit: Arc::default(),
                memory_limit_bytes,
                evicted: Arc::clone(&evicted),
                rounds: Arc::clone(&rounds),
                is_flipped: Arc::new(AtomicBool::new(false)),
                has_lost_data: Arc::default(),
                handle: Arc::new(Mutex::new(None)),
                calls: Arc::default(),
                alarms: Arc::default(),
                recorder: recorder.clone(),
                orders: ordered.clone(),
                phase: phase.clone(),
                progress: progress.clone(),
            };
            let software = body.clone();
            sim.host(name, move || software.clone().live());
            hosts.push(Host::new(body, resources::disk_bytes(&mut rng)));
        }
        if config.has_near_pair {
            sim.set_link_latency(HOSTS[0], HOSTS[1], STEP);
        }
        Self {
            sim,
            rng,
            hosts,
            reachability,
            cuts: Vec::new(),
            are_cuts_new: false,
            applied_cuts: CutLinks::new(),
            wrong_clocks: None,
            leader_dies_at: None,
            slow_until: None,
            one_way,
            has_changes: config.has_changes(),
            is_upgrade_held,
            orders,
            lost: None,
            has_auto_join: config.has_auto_join,
            voted: BTreeSet::new(),
            deliveries,
            datagram_faults,
            evicted,
            bad_until: None,
            expected_alarm: None,
            recorder: recorder.clone(),
            counts: FaultCounts::default(),
        }
    }

    /// Ends and begins what is due, and lets one tick pass.
    ///
    /// # Errors
    /// A host's software ended, a server stopped or raised an alarm without a reason, or a client saw a promise broken.
    pub fn step(&mut self) -> Result<(), String> {
        for place in 0..self.size() {
            self.crash_or_start(place)?;
        }
        self.apply_cuts();
        self.watch_wrong_clocks();
        self.crash_leader_if_due();
        self.sim.step().map_err(|error| format!("a host stopped: {error}"))?;
        self.hosts.iter_mut().try_for_each(Host::check_free_space)?;
        self.check_alarms()?;
        if self.has_auto_join {
            self.count_joins();
        }
        self.recorder.violation().map_or(Ok(()), Err)
    }

    /// How many hosts there are.
    pub fn size(&self) -> usize {
        self.hosts.len()
    }

    /// How often bytes arrived at a host, and how many calls were made of its disk, all hosts together.
    pub fn events(&self) -> u64 {
        let calls: u64 = self.hosts.iter().map(|host| host.body.disk.calls()).sum();
        calls + self.deliveries.load(Ordering::Relaxed) + self.datagram_faults.received()
    }

    /// How many writes failed because a disk was full.
    pub fn refused_writes(&self) -> u64 {
        self.hosts.iter().map(|host| host.body.disk.refused()).sum()
    }

    /// How many jobs of the checked history have left the state.
    pub fn evicted(&self) -> u64 {
        self.evicted.count()
    }

    /// Whether all hosts run, and know the cluster to be closed.
    pub fn is_closed(&self) -> bool {
        self.hosts.iter().all(|host| {
            let handle = host.body.handle.lock().expect("nobody panics with a handle");
            handle.as_ref().is_some_and(Handle::is_closed)
        })
    }

    /// The space that each host's files use, and the size of its disk: `n1=9.5/24.0 MiB`.
    pub fn disks(&self) -> String {
        let mib = |bytes: u64| format!("{}.{}", bytes >> 20, (bytes % (1 << 20) * 10) >> 20);
        let disk = |Host { body, disk_bytes, .. }: &Host| {
            format!("{}={}/{}", body.name, mib(body.disk.used()), mib(*disk_bytes))
        };
        format!("{} MiB", self.hosts.iter().map(disk).collect::<Vec<_>>().join(" "))
    }

    /// Whether its hosts gossip.
    pub fn gossips(&self) -> bool {
        self.hosts.iter().all(|host| host.body.config.has_gossip)
    }

    /// How many of gossip's datagrams were lost, came twice, and were overtaken.
    pub fn datagram_faults(&self) -> [u64; 3] {
        self.datagram_faults.met()
    }

    /// Simulated time since the run began.
    pub fn elapsed(&self) -> Duration {
        self.sim.elapsed()
    }

    /// Inspects the node of a host that is up: its Raft status, and the queue's hash chain.
    pub fn inspect<T>(
        &self,
        place: HostIndex,
        view: impl FnOnce(&Status, (LogIndex, u128)) -> T,
    ) -> Option<T> {
        let handle = self.hosts[place].body.handle.lock().expect("nobody panics with a handle");
        handle.as_ref().map(|handle| handle.inspect(view))
    }

    /// From now on the log may switch to its newest version.
    pub fn release_upgrade(&self) {
        if self.is_upgrade_held.swap(false, Ordering::Relaxed) {
            self.note("the log may switch to its newest version");
        }
    }

    /// The newest version of the log that a host follows.
    pub fn log_version(&self) -> u32 {
        let version = |host: &Host| {
            let handle = host.body.handle.lock().expect("nobody panics with a handle");
            handle.as_ref().map(|handle| handle.log_version().in_force)
        };
        self.hosts.iter().filter_map(version).max().unwrap_or(1)
    }

    /// The last index that is on the disk of a host that is up.
    pub fn synced_index(&self, place: HostIndex) -> Option<LogIndex> {
        let handle = self.hosts[place].body.handle.lock().expect("nobody panics with a handle");
        handle.as_ref().map(Handle::synced_index)
    }

    /// How often a host was started.
    pub fn life(&self, place: HostIndex) -> u64 {
        self.hosts[place].body.lives.load(Ordering::Relaxed)
    }

    fn term(&self, place: HostIndex) -> Option<u64> {
        self.inspect(place, |raft, _| raft.term)
    }

    /// Whether a host runs on after its power was cut.
    pub fn is_dying(&self, place: HostIndex) -> bool {
        self.hosts[place].dies_at.is_some()
    }

    /// Whoever leads the greatest term.
    pub fn leader(&self) -> Option<HostIndex> {
        (0..self.size())
            .filter_map(|place| {
                let led = |raft: &Status, _| (raft.role == Role::Leader).then_some(raft.term);
                Some((place, self.inspect(place, led)??))
            })
            .max_by_key(|(_, term)| *term)
            .map(|(place, _)| place)
    }

    /// Writes into the trace.
    pub fn note(&self, text: &str) {
        self.recorder.note(self.elapsed(), text);
    }

    /// All links and clocks work again, and all hosts come up.
    pub fn heal(&mut self) {
        self.cuts.clear();
        self.are_cuts_new = true;
        self.set_slow(None);
        self.set_bad(None);
        self.leader_dies_at = None;
        self.correct_clocks();
        let now = self.elapsed();
        for host in &mut self.hosts {
            host.ambushed_in = None;
            host.disk_until = host.disk_until.map(|_| now);
            host.taken_until = host.taken_until.map(|_| now);
            host.down_until = host.down_until.map(|until| until.min(now + RESTART));
        }
    }

    /// Heals all hosts but a minority, which stays down or cut off in one or both directions. Returns the indexes of
    /// the healed hosts.
    pub fn heal_a_core(&mut self) -> Vec<HostIndex> {
        self.heal();
        let mut places: Vec<HostIndex> = (0..self.size()).collect();
        places.shuffle(&mut self.rng);
        let core = places.split_off((self.size() - 1) / 2);
        for place in places {
            let victim = FaultTarget::Host(place);
            let fault = match self.rng.random_range(0..4) {
                0 => {
                    self.note(&format!("{} stays down", HOSTS[place]));
                    self.crash(place, LONGEST);
                    continue;
                }
                1 => Fault::Isolate(victim),
                2 => Fault::Mute(victim),
                _ => Fault::Deafen(victim),
            };
            self.note(&format!("{fault:?} {} for good", HOSTS[place]));
            self.cut(schedule::cuts(fault, place, self.size()), LONGEST);
        }
        core
    }

    /// Injects a fault.
    pub fn begin(&mut self, planned: PlannedFault) {
        let PlannedFault { lasts, fault, .. } = planned;
        let leader = self.leader();
        let hit = |victim| match victim {
            FaultTarget::Leader => leader.unwrap_or(0),
            FaultTarget::Host(place) => place,
        };
        match fault {
            Fault::Crash(victim) => {
                let place = hit(victim);
                self.counts.leader_crashes += u64::from(leader == Some(place));
                self.cut_power(place, lasts);
            }
            Fault::CrashAll => (0..self.size()).for_each(|place| self.cut_power(place, lasts)),
            Fault::Isolate(victim) | Fault::Mute(victim) | Fault::Deafen(victim) => {
                let place = hit(victim);
                self.counts.partitions += 1;
                self.counts.leader_partitions += u64::from(leader == Some(place));
                self.note(&format!("{fault:?} {} for {lasts:?}", HOSTS[place]));
                self.cut(schedule::cuts(fault, place, self.size()), self.elapsed() + lasts);
            }
            Fault::Split(_) | Fault::Bridge(..) => {
                self.counts.splits += 1;
                self.note(&format!("{fault:?} for {lasts:?}"));
                self.cut(schedule::cuts(fault, 0, self.size()), self.elapsed() + lasts);
            }
            Fault::Jump(victim, ms) => self.step_clock(hit(victim), ms, lasts),
            Fault::WrongBoot(victim, ms) => self.boot_with_wrong_clock(hit(victim), ms, lasts),
            Fault::WrongOutage(ms) => self.outage_with_wrong_clocks(ms, lasts),
            Fault::FailSync(victim) => {
                let place = hit(victim);
                self.note(&format!("the next sync of {} fails", HOSTS[place]));
                self.counts.failed_syncs += 1;
                self.hosts[place].body.disk.fail_sync_after(0);
                self.hosts[place].may_stop = true;
            }
            Fault::Ambush(distance) => {
                let place = (hit(FaultTarget::Leader) + distance) % self.size();
                self.note(&format!("{} is to crash in its next term", HOSTS[place]));
                // A host that is down is met in the first term that it comes to.
                let greatest = || (0..self.size()).filter_map(|place| self.term(place)).max();
                self.hosts[place].ambushed_in = self.term(place).or_else(greatest);
                self.begin(PlannedFault { fault: Fault::Crash(FaultTarget::Leader), ..planned });
            }
            Fault::Stale(distance) => {
                let place = (hit(FaultTarget::Leader) + distance) % self.size();
                self.note(&format!("{} is to fall behind for {lasts:?}", HOSTS[place]));
                let until = self.elapsed() + lasts;
                self.cut(schedule::cuts(fault, place, self.size()), until);
                self.leader_dies_at = Some(until);
            }
            Fault::LateAnswers => leader.into_iter().for_each(|to| self.delay_responses(to, lasts)),
            Fault::SlowDisk(victim, ms) => {
                let place = hit(victim);
                self.note(&format!("the disk of {} takes {ms} ms for {lasts:?}", HOSTS[place]));
                self.counts.slow_disks += 1;
                self.hosts[place].body.disk.set_delay(Duration::from_millis(ms));
                self.hosts[place].disk_until = Some(self.elapsed() + lasts);
            }
            Fault::SlowDisks(delays) => {
                self.note(&format!("the disks take {delays:?} ms for {lasts:?}"));
                self.slow_disks(delays, lasts);
            }
            Fault::FullDisk(victim, left_bytes) => self.take_space(hit(victim), left_bytes, lasts),
            Fault::DamagePayloads(victim) => self.damage_payloads(hit(victim)),
            Fault::Flip(place) => self.flip(place, lasts),
            Fault::Change(victim) => {
                let change = self.owed().or_else(|| {
                    let leader = leader.filter(|_| !self.has_auto_join || self.is_whole());
                    leader.map(|_| VoterChange::Remove { label: HOSTS[hit(victim)].to_owned() })
                });
                self.order(change);
            }
            Fault::Replace(distance) => {
                let place = (hit(FaultTarget::Leader) + distance) % self.size();
                // A second loss could be one too many.
                if self.is_whole() {
                    self.lose(place, lasts);
                }
                let owed = self.owed();
                self.order(owed);
            }
            Fault::Weather => {
                self.note(&format!("datagrams are lost for {lasts:?}"));
                self.set_bad(Some(self.elapsed() + lasts));
            }
            Fault::Slow => {
                self.note(&format!("slow links for {lasts:?}"));
                self.set_slow(Some(self.elapsed() + lasts));
            }
        }
    }

    /// Delays the responses to the leader, so that they arrive one after the other.
    fn delay_responses(&mut self, leader: HostIndex, lasts: Duration) {
        self.note(&format!("answers to {} take {lasts:?}", HOSTS[leader]));
        self.counts.late_responses += 1;
        let mut until = self.elapsed() + lasts;
        for place in (0..self.size()).filter(|place| *place != leader) {
            self.reachability.delay_responses(place, leader, until);
            until += BETWEEN_RESPONSES;
        }
    }

    fn slow_disks(&mut self, delays: impl IntoIterator<Item = u64>, lasts: Duration) {
        self.counts.slow_disks += 1;
        let until = self.elapsed() + lasts;
        for (host, ms) in self.hosts.iter_mut().zip(delays) {
            host.body.disk.set_delay(Duration::from_millis(ms));
            host.disk_until = Some(until);
        }
    }

    /// Cuts the power of a host that is up: at once, or in the middle of what it writes next.
    fn cut_power(&mut self, place: HostIndex, downtime: Duration) {
        let calls = self.rng.random_range(0..40);
        let now = self.elapsed();
        let host = &mut self.hosts[place];
        if host.down_until.is_some() || host.dies_at.is_some() {
            return;
        }
        if calls < 20 {
            self.crash(place, downtime);
        } else {
            host.body.disk.cut_power_after(calls - 20);
            (host.dies_at, host.downtime) = (Some(now + DYING), downtime);
        }
    }

    /// A host is gone, with all that it had not fsynced.
    pub fn crash(&mut self, place: HostIndex, downtime: Duration) {
        self.note(&format!("{} crashes for {downtime:?}", HOSTS[place]));
        self.counts.crashes += 1;
        let seed = self.rng.random();
        let now = self.elapsed();
        let host = &mut self.hosts[place];
        // First the power: what tasks do as they are dropped must not reach the disk.
        host.body.disk.cut_power_after(0);
        *host.body.handle.lock().expect("nobody panics with a handle") = None;
        self.reachability.set_down(place, true);
        self.sim.crash(HOSTS[place]);
        host.body.disk.crash(seed);
        host.dies_at = None;
        host.may_stop = false;
        host.refused_writes = host.body.disk.refused();
        *host.body.exit.lock().expect("nothing panics in here") = None;
        host.down_until = Some(now + downtime);
    }

    fn crash_or_start(&mut self, place: HostIndex) -> Result<(), String> {
        let now = self.elapsed();
        let is_due = |at: Option<Duration>| at.is_some_and(|at| at <= now);
        let host = &mut self.hosts[place];
        if is_due(host.disk_until) {
            host.disk_until = None;
            host.body.disk.set_delay(Duration::ZERO);
        }
        if is_due(host.taken_until) {
            host.taken_until = None;
            host.body.disk.set_capacity(Some(host.disk_bytes));
        }
        let host = &self.hosts[place];
        let downtime = host.downtime;
        let is_ambushed =
            host.ambushed_in.is_some_and(|term| self.term(place).is_some_and(|now| now > term));
        if is_ambushed {
            self.hosts[place].ambushed_in = None;
            self.counts.ambushes += 1;
            self.crash(place, AMBUSH);
        } else if is_due(host.dies_at) {
            self.crash(place, downtime);
        } else if host.dies_at.is_none() && host.has_exited()? {
            self.crash(place, RESTART);
            self.undo_flip(place);
        } else if is_due(host.down_until) {
            self.prepare_clocks_for_boot(place);
            self.note(&format!("{} starts", HOSTS[place]));
            self.hosts[place].down_until = None;
            self.reachability.set_down(place, false);
            self.sim.bounce(HOSTS[place]);
        }
        Ok(())
    }

    /// Whether its voters change.
    pub fn has_changes(&self) -> bool {
        self.has_changes
    }

    /// Whether there is a leader, and every host that is up knows that every host has a vote, and none besides.
    pub fn is_whole(&self) -> bool {
        let size = self.size();
        let all_vote = |raft: &Status, _| {
            let is_lost = |peer: &Peer| self.lost.is_some_and(|(_, id)| id == peer.id);
            raft.voters.len() == size && !raft.voters.iter().any(is_lost)
        };
        let is_known = |place| self.inspect(place, all_vote).unwrap_or(true);
        self.leader().is_some() && (0..size).all(is_known)
    }

    /// Loses the disk of a follower, unless one was replaced already; whether it did.
    pub fn lose_first_disk(&mut self) -> bool {
        let [_, _, replaced] = CHANGES;
        let Some(leader) = self.leader().filter(|_| self.recorder.counted(replaced) == 0) else {
            return false;
        };
        self.lose((leader + 1) % self.size(), RESTART);
        true
    }

    /// Asks to remove the first host, unless a voter was removed already; whether it did.
    pub fn order_first_removal(&mut self) -> bool {
        let [_, removed, _] = CHANGES;
        let is_due = self.recorder.counted(removed) == 0;
        self.order(is_due.then(|| VoterChange::Remove { label: HOSTS[0].to_owned() }));
        is_due
    }

    /// Asks for the vote of a host that has none, if there is one.
    pub fn order_return(&mut self) {
        let owed = self.owed();
        self.order(owed);
    }

    /// Withdraws the last order, which its host would otherwise repeat after every restart.
    pub fn withdraw_order(&self) {
        self.orders.send_replace(None);
    }

    /// Counts the replicas that have got their first vote without an order.
    fn count_joins(&mut self) {
        let [added, _, replaced] = CHANGES;
        for place in 0..self.size() {
            let voter = |raft: &Status, _| raft.voters.contains(&raft.me).then_some(raft.me.id);
            let Some(Some(id)) = self.inspect(place, voter) else { continue };
            let is_successor = self.lost.is_some_and(|lost| lost.0 == place && lost.1 != id);
            if self.voted.insert(id)
                && (is_successor || place >= self.hosts[0].body.config.founders)
            {
                self.recorder.count(if is_successor { replaced } else { added });
            }
        }
    }

    /// The next step to a vote for every host. With `auto_join`, only a removed host needs one.
    fn owed(&self) -> Option<VoterChange> {
        let leader = self.leader()?;
        let voters = self.inspect(leader, |raft, _| raft.voters.clone())?;
        if let Some((place, id)) = self.lost
            && voters.iter().any(|voter| voter.id == id)
        {
            let replace = VoterChange::Replace { label: HOSTS[place].to_owned(), address: None };
            return (!self.has_auto_join).then_some(replace);
        }
        let has_none = |host: &&&str| voters.iter().all(|voter| voter.label != **host);
        let label = HOSTS[..self.size()].iter().find(has_none)?;
        let place = HOSTS.iter().position(|host| host == label)?;
        let was_removed = self.inspect(place, |raft, _| self.voted.contains(&raft.me.id));
        let add = VoterChange::Add { label: (*label).to_owned(), address: peer(label) };
        (!self.has_auto_join || was_removed == Some(true)).then_some(add)
    }

    /// Has the leader's host ask for a change.
    fn order(&mut self, change: Option<VoterChange>) {
        let Some((by, change)) = self.leader().zip(change) else { return };
        let order = Some(VoterChangeRequest { by, change });
        if *self.orders.borrow() != order {
            self.note(&format!("{order:?}"));
            self.orders.send_replace(order);
        }
    }

    /// A host crashes, and its disk is lost.
    fn lose(&mut self, place: HostIndex, downtime: Duration) {
        let Some(id) = self.inspect(place, |raft, _| raft.me.id) else { return };
        self.crash(place, downtime);
        self.undo_flip(place);
        self.note(&format!("the disk of {} is lost", HOSTS[place]));
        self.hosts[place].body.disk.erase();
        self.lost = Some((place, id));
    }

    /// Crashes a host and flips a bit in the first half of its log, provided that later entries show that this part was
    /// durable.
    fn flip(&mut self, place: HostIndex, downtime: Duration) {
        if self.hosts[place].flipped.is_some() {
            return;
        }
        self.crash(place, downtime);
        let host = &mut self.hosts[place];
        let directory = PathBuf::from("/").join(HOSTS[place]).join("log");
        let files = host.body.disk.list(&directory).unwrap_or_default();
        let Some(file) = files.into_iter().next_back() else { return };
        let content = host.body.disk.durable(&file).unwrap_or_default();
        let end = content.iter().rposition(|byte| *byte != 0).unwrap_or(0) as u64;
        if end < FLIP_BYTES_MIN {
            return;
        }
        let (offset, mask) = (self.rng.random_range(0..end / 2), 1 << self.rng.random_range(0..8));
        let byte = usize::try_from(offset).expect("a segment is in memory");
        if !notices_damage(&file, &content, byte) {
            return;
        }
        if host.body.disk.flip(&file, offset, mask).is_ok() {
            host.body.is_flipped.store(true, Ordering::Relaxed);
            host.flipped = Some(BitFlip { file, offset, mask });
            self.counts.flips += 1;
            self.note(&format!("a bit of the log of {} is flipped", HOSTS[place]));
        }
    }

    /// Restores the flipped bit.
    fn undo_flip(&mut self, place: HostIndex) {
        let host = &mut self.hosts[place];
        if let Some(BitFlip { file, offset, mask }) = host.flipped.take() {
            host.body.is_flipped.store(false, Ordering::Relaxed);
            host.body.disk.flip(&file, offset, mask).expect("nobody wrote since");
        }
    }

    fn crash_leader_if_due(&mut self) {
        if self.leader_dies_at.is_none_or(|at| at > self.elapsed()) {
            return;
        }
        // While nobody leads, it waits for the next one that does.
        let Some(leader) = self.leader() else { return };
        self.leader_dies_at = None;
        self.counts.stale += 1;
        self.counts.leader_crashes += 1;
        self.crash(leader, STALE);
    }

    fn apply_cuts(&mut self) {
        let (now, before) = (self.elapsed(), self.cuts.len());
        self.cuts.retain(|(_, until)| *until > now);
        if std::mem::take(&mut self.are_cuts_new) || self.cuts.len() < before {
            self.relink();
        }
        if self.slow_until.is_some_and(|until| until <= now) {
            self.set_slow(None);
        }
        if self.bad_until.is_some_and(|until| until <= now) {
            self.set_bad(None);
        }
    }

    fn relink(&mut self) {
        let wanted: CutLinks = self.cuts.iter().flat_map(|(cuts, _)| cuts).copied().collect();
        for (from, to) in self.applied_cuts.difference(&wanted) {
            self.sim.repair_oneway(HOSTS[*from], HOSTS[*to]);
        }
        for (from, to) in wanted.difference(&self.applied_cuts) {
            self.sim.partition_oneway(HOSTS[*from], HOSTS[*to]);
        }
        self.reachability.set_cuts(wanted.clone());
        self.applied_cuts = wanted;
    }

    fn cut(&mut self, cuts: CutLinks, until: Duration) {
        self.cuts.push((cuts, until));
        self.are_cuts_new = true;
    }

    fn set_bad(&mut self, until: Option<Duration>) {
        self.bad_until = until;
        self.datagram_faults.set_bad(until.is_some());
    }

    fn set_slow(&mut self, until: Option<Duration>) {
        self.slow_until = until;
        self.sim.set_max_message_latency(self.one_way + if until.is_some() { SLOW } else { FAST });
    }
}
