//! Runs one seed from its first tick to its final read, with the checks of every step.

use std::{
    collections::BTreeSet,
    panic,
    sync::{Arc, Mutex},
    time::Duration,
};

use raft::{Role, Status};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::sync::watch;
use tracing::subscriber::DefaultGuard;

use crate::{
    cluster::Cluster,
    conditions::{self, CLOSED, DISKS_ENLARGED, LEFT_EARLY},
    host::{FLIPS_REFUSED, PhaseProgress, RunPhase},
    logs::LogSubscriber,
    oracle::{DiskHealth, Oracle},
    recorder::Recorder,
    schedule::{self, ClusterConfig, HOSTS, HostIndex},
    voters::CHANGES,
    workload::{DEATHS, HANDED_ON, OPERATIONS, PLACED, READS},
};

/// Faults begin after this, when the cluster has formed, and not after that.
const FAULTS: [Duration; 2] = [Duration::from_secs(4), Duration::from_secs(64)];
/// Clients work for this long.
const RUN: Duration = Duration::from_secs(66);
/// How long after that a majority may take until all of it writes, while the others stay broken: its clients
/// have first to give up what they had begun.
const CORE: Duration = Duration::from_secs(25);
/// How long after the healing all may take until they write.
const HEALED: Duration = Duration::from_secs(20);
/// How long it may take until every host has a vote again, and when it is looked whether it has.
const WHOLE: Duration = Duration::from_secs(45);
const BETWEEN_ORDERS: Duration = Duration::from_secs(1);
/// How long the cluster may stand still before its operator looks for a disk that is too small for the queue.
const OPERATOR_DELAY: Duration = Duration::from_secs(10);
/// By then all clients have given up what they had begun.
const DRAINED: Duration = Duration::from_secs(81);
/// How long the election of a leader of a new term may take.
const ELECTION: Duration = Duration::from_secs(5);
/// How long each replica may take to be written through, and to be read, then.
const READ: Duration = Duration::from_secs(20);
/// How long the last leader is down.
const LAST_CRASH: Duration = Duration::from_millis(500);

/// The result of a run.
#[derive(Debug)]
pub struct Outcome {
    /// What broke inside the replicas, or that nothing did.
    pub inside: Result<(), String>,
    /// What happened how often, by name.
    pub coverage: Vec<(&'static str, u64)>,
    /// How much time passed in the simulation.
    pub simulated: Duration,
    /// How much happened: bytes that arrived at a host, calls of a disk, and the beginnings and ends of what
    /// clients asked for. Timers, and what a host does with all that, are not counted.
    pub events: u64,
    /// The planned faults, with their indexes in the seed's plan.
    pub fault_plan: Vec<(usize, schedule::PlannedFault)>,
}

/// Events that only many runs together must have seen: a log may be too short to flip a bit in it, a full disk isn't
/// written to before a segment is, and a plan of one minute may have no datagram faults and no partition that hits the
/// leader.
pub const RARE: [&str; 8] = [
    REFUSED_WRITES,
    FLIPS_REFUSED,
    HANDED_ON,
    LEADER_PARTITIONS,
    LATE_RESPONSES,
    DATAGRAMS_LOST,
    DATAGRAMS_REPEATED,
    DATAGRAMS_OVERTAKEN,
];
/// How many hosts there were.
pub const REPLICAS: &str = "replicas";
/// Whether the log has come to its newest version, although the hosts hold the upgrade at first.
const NEWEST_VERSION: &str = "logs of the newest version";
/// Writes that failed because a disk was full.
const REFUSED_WRITES: &str = "writes to full disks";
/// Leaders that were cut off.
const LEADER_PARTITIONS: &str = "leader partitions";
/// Leaders that were replaced while responses to them were under way.
const LATE_RESPONSES: &str = "late answers";
/// The datagram faults that hit gossip.
const DATAGRAMS_LOST: &str = "datagrams lost";
const DATAGRAMS_REPEATED: &str = "datagrams repeated";
const DATAGRAMS_OVERTAKEN: &str = "datagrams overtaken";

impl Outcome {
    /// What a run must have seen, and has not.
    pub fn untested(&self) -> Vec<&'static str> {
        let [added, removed, replaced] = CHANGES;
        let needed = [
            "slow disks",
            NEWEST_VERSION,
            added,
            removed,
            replaced,
            DEATHS,
            "stale followers",
            READS,
            PLACED,
            "leader crashes",
            "splits",
            "clock jumps",
            "ambushes",
            "info",
            "hashes agreed",
            "snapshot index",
            "limits",
            "pauses",
            "purges",
            "bulk retries",
            "drains",
            "repeats",
        ];
        let is_missing =
            |name: &&str| self.coverage.iter().any(|(known, count)| known == name && *count == 0);
        needed.into_iter().filter(is_missing).collect()
    }
}

/// Runs one seed to its end, without these faults of its plan. Only the seed and the omitted faults decide what
/// happens.
pub fn run(seed: u64, without: &BTreeSet<usize>, recorder: &Recorder) -> Outcome {
    let monitor = Monitor::start(recorder);
    let mut run = Run::new(seed, without, recorder);
    let fault_plan = run.fault_plan.clone();
    let inside = run.play().and_then(|()| monitor.check_no_panic());
    let (coverage, simulated) = (run.coverage(recorder), run.cluster.elapsed());
    let events = run.cluster.events() + recorder.recorded();
    Outcome { inside, coverage, simulated, events, fault_plan }
}

/// The number of faults in a seed's plan.
pub fn faults(seed: u64) -> usize {
    plan_of(&mut StdRng::seed_from_u64(seed), seed).len()
}

fn plan_of(rng: &mut StdRng, seed: u64) -> Vec<schedule::PlannedFault> {
    let [from, until] = FAULTS;
    schedule::plan(&mut StdRng::seed_from_u64(rng.random()), seed, from, until)
}

const NOTED: &str = "no panic while a panic is noted";

/// Records the log lines of all hosts, and the first panic of any task.
pub struct Monitor {
    first_panic: Arc<Mutex<Option<String>>>,
    _logs: DefaultGuard,
}

impl Monitor {
    /// Starts recording.
    pub fn start(recorder: &Recorder) -> Self {
        let first_panic = Arc::new(Mutex::new(None));
        let noted = Arc::clone(&first_panic);
        let report = panic::take_hook();
        panic::set_hook(Box::new(move |panic| {
            noted.lock().expect(NOTED).get_or_insert_with(|| panic.to_string());
            report(panic);
        }));
        Self { first_panic, _logs: tracing::subscriber::set_default(LogSubscriber::new(recorder)) }
    }

    /// Fails if a task has panicked. Such a task ends alone, so nothing else may notice.
    pub fn check_no_panic(&self) -> Result<(), String> {
        self.first_panic.lock().expect(NOTED).take().map_or(Ok(()), Err)
    }
}

struct Run<'a> {
    cluster: Cluster<'a>,
    fault_plan: Vec<(usize, schedule::PlannedFault)>,
    oracle: Oracle,
    /// `None` once the hosts no longer hold the upgrade.
    upgrade_at: Option<Duration>,
    phase: watch::Sender<RunPhase>,
    progress: PhaseProgress,
    /// What every host that is up does, and in which term.
    roles: RaftRolesByHost,
}

/// The role and term of every host that is up.
pub type RaftRolesByHost = [Option<(Role, u64)>; HOSTS.len()];

impl Run<'_> {
    fn new(seed: u64, without: &BTreeSet<usize>, recorder: &Recorder) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let plan = plan_of(&mut rng, seed).into_iter().enumerate();
        let fault_plan: Vec<_> = plan.filter(|(place, _)| !without.contains(place)).collect();
        let (phase, phases) = watch::channel(RunPhase::Run);
        let progress = PhaseProgress::default();
        let cluster =
            Cluster::new(seed, ClusterConfig::of_seed(seed), rng, recorder, &phases, &progress);
        let roles = RaftRolesByHost::default();
        let oracle = Oracle::new((!schedule::has_changes(seed)).then(|| schedule::size(seed)));
        let upgrade_at = Some(schedule::upgrade_at(seed));
        Self { cluster, fault_plan, oracle, upgrade_at, phase, progress, roles }
    }

    fn play(&mut self) -> Result<(), String> {
        let mut fault_plan = std::mem::take(&mut self.fault_plan).into_iter().peekable();
        while self.cluster.elapsed() < RUN {
            let now = self.cluster.elapsed();
            if self.upgrade_at.take_if(|at| *at <= now).is_some() {
                self.end_upgrade_hold()?;
            }
            while let Some((_, planned)) = fault_plan.next_if(|(_, planned)| planned.at <= now) {
                self.cluster.begin(planned);
            }
            self.step()?;
        }
        if self.cluster.has_changes() {
            self.make_whole()?;
        }
        let all: Vec<HostIndex> = (0..self.cluster.size()).collect();
        let core = self.cluster.heal_a_core();
        self.enter(RunPhase::Core);
        self.step_until_done(RunPhase::Core, &core, CORE)?;
        self.cluster.note("all are healed");
        self.cluster.heal();
        self.step_until_done(RunPhase::Core, &all, HEALED)?;
        self.step_until(self.cluster.elapsed().max(DRAINED))?;
        // In a new term, an entry of an old one is below the barrier or can never commit.
        let leader = self.cluster.leader().ok_or("no leader after heal")?;
        self.cluster.crash(leader, LAST_CRASH);
        self.step_until(self.cluster.elapsed() + ELECTION)?;
        self.enter(RunPhase::Barrier);
        self.step_until_done(RunPhase::Barrier, &all, READ)?;
        self.enter(RunPhase::Read);
        self.step_until_done(RunPhase::Read, &all, READ)
    }

    fn end_upgrade_hold(&self) -> Result<(), String> {
        let version = self.cluster.log_version();
        if version > state::Version::OLDEST_SERVED.0 {
            return Err(format!("the log has version {version}, although the upgrade is held"));
        }
        self.cluster.release_upgrade();
        Ok(())
    }

    /// Heals all, and has every host become a voter again. Where no disk was lost or no voter removed so far, because a
    /// vote was missing each time, that happens now.
    fn make_whole(&mut self) -> Result<(), String> {
        self.cluster.note("all are to vote");
        self.cluster.heal();
        self.step_until_whole()?;
        if self.cluster.lose_first_disk() {
            self.step_until_whole()?;
        }
        let deadline = self.cluster.elapsed() + WHOLE;
        while self.cluster.elapsed() < deadline && self.cluster.order_first_removal() {
            self.step_until(self.cluster.elapsed() + BETWEEN_ORDERS)?;
        }
        self.step_until_whole()
    }

    fn step_until_whole(&mut self) -> Result<(), String> {
        let deadline = self.cluster.elapsed() + WHOLE;
        let mut looks_at = Some(self.cluster.elapsed() + OPERATOR_DELAY);
        while !self.cluster.is_whole() {
            self.enlarge_disks_if_due(&mut looks_at);
            if self.cluster.elapsed() > deadline {
                let roles = described(&self.roles);
                return Err(format!("not every host had a vote again in {WHOLE:?}: {roles}"));
            }
            self.cluster.order_return();
            self.step_until(self.cluster.elapsed() + BETWEEN_ORDERS)?;
        }
        self.cluster.withdraw_order();
        Ok(())
    }

    /// Enlarges the disks that the queue has outgrown, once, at this time. Nothing is promised unless a majority has
    /// free space.
    fn enlarge_disks_if_due(&mut self, at: &mut Option<Duration>) {
        if at.take_if(|at| *at <= self.cluster.elapsed()).is_some() {
            self.cluster.enlarge_outgrown_disks();
        }
    }

    fn enter(&self, phase: RunPhase) {
        self.cluster.note(&format!("{phase:?}"));
        self.phase.send_replace(phase);
    }

    fn step_until(&mut self, time: Duration) -> Result<(), String> {
        while self.cluster.elapsed() < time {
            self.step()?;
        }
        Ok(())
    }

    /// Lets these hosts do what a phase asks of them.
    fn step_until_done(
        &mut self,
        phase: RunPhase,
        hosts: &[HostIndex],
        limit: Duration,
    ) -> Result<(), String> {
        let deadline = self.cluster.elapsed() + limit;
        // Later phases have all hosts, and a majority of them has free space.
        let is_minority_away = hosts.len() < self.cluster.size();
        let mut looks_at = is_minority_away.then(|| self.cluster.elapsed() + OPERATOR_DELAY);
        loop {
            self.enlarge_disks_if_due(&mut looks_at);
            let missing = self.progress.missing(phase, hosts);
            if missing.is_empty() {
                return Ok(());
            }
            if self.cluster.elapsed() > deadline {
                let missing: Vec<_> = missing.into_iter().map(|place| HOSTS[place]).collect();
                let (missing, roles) = (missing.join(", "), described(&self.roles));
                let disks = self.cluster.disks();
                return Err(format!(
                    "{phase:?} was not done by {missing} in {limit:?}: {roles}, disks {disks}"
                ));
            }
            self.step()?;
        }
    }

    /// One tick of the simulation, and the checks after it.
    fn step(&mut self) -> Result<(), String> {
        self.cluster.step()?;
        let roles = check_replicas(&self.cluster, &mut self.oracle)?;
        if self.cluster.elapsed().subsec_nanos() == 0 {
            self.note_applied();
        }
        if roles != self.roles {
            self.cluster.note(&format!("roles {}", described(&roles)));
            self.roles = roles;
        }
        Ok(())
    }

    fn note_applied(&self) {
        let applied = (0..self.cluster.size()).filter_map(|place| {
            let host = HOSTS[place];
            let line = |_: &Status, (index, hash)| format!("{host}={index}:{hash:032x}");
            self.cluster.inspect(place, line)
        });
        self.cluster.note(&format!("applied {}", applied.collect::<Vec<_>>().join(" ")));
        self.cluster.note(&format!("disks {}", self.cluster.disks()));
    }

    fn coverage(&self, recorder: &Recorder) -> Vec<(&'static str, u64)> {
        let [ok, fail, info] = recorder.completed();
        let counts = self.cluster.counts;
        let mut coverage = vec![
            (REPLICAS, self.cluster.size() as u64),
            ("ok", ok),
            ("fail", fail),
            ("info", info),
            ("terms led", self.oracle.terms_led() as u64),
            ("crashes", counts.crashes),
            ("leader crashes", counts.leader_crashes),
            ("ambushes", counts.ambushes),
            ("partitions", counts.partitions),
            (LEADER_PARTITIONS, counts.leader_partitions),
            ("splits", counts.splits),
            ("clock jumps", counts.jumps),
            ("stale followers", counts.stale),
            (LATE_RESPONSES, counts.late_responses),
            ("failed syncs", counts.failed_syncs),
            ("hashes agreed", self.oracle.agreed),
            ("snapshot index", self.oracle.snapshot_index),
        ];
        coverage.extend([
            (NEWEST_VERSION, u64::from(self.cluster.log_version() == state::VERSION)),
            ("slow disks", counts.slow_disks),
            (REFUSED_WRITES, self.cluster.refused_writes()),
            ("flipped bits", counts.flips),
            (FLIPS_REFUSED, recorder.counted(FLIPS_REFUSED)),
        ]);
        if self.cluster.has_changes() {
            coverage.extend(CHANGES.map(|what| (what, recorder.counted(what))));
        }
        coverage.extend([READS, PLACED].map(|what| (what, recorder.counted(what))));
        coverage
            .extend(Some((DISKS_ENLARGED, recorder.counted(DISKS_ENLARGED))).filter(|it| it.1 > 0));
        if self.cluster.gossips() {
            let [lost, repeated, overtaken] = self.cluster.datagram_faults();
            coverage.extend([
                (DATAGRAMS_LOST, lost),
                (DATAGRAMS_REPEATED, repeated),
                (DATAGRAMS_OVERTAKEN, overtaken),
                (DEATHS, recorder.counted(DEATHS)),
                (HANDED_ON, recorder.counted(HANDED_ON)),
            ]);
        }
        coverage.extend(OPERATIONS.map(|what| (what, recorder.counted(what))));
        coverage.extend(conditions::all().map(|what| match what {
            CLOSED => (what, u64::from(self.cluster.is_closed())),
            LEFT_EARLY => (what, self.cluster.evicted()),
            _ => (what, recorder.counted(what)),
        }));
        coverage
    }
}

/// Shows every running replica to the oracle, and returns their roles.
pub fn check_replicas(cluster: &Cluster, oracle: &mut Oracle) -> Result<RaftRolesByHost, String> {
    let mut roles = RaftRolesByHost::default();
    for (place, role) in roles.iter_mut().enumerate().take(cluster.size()) {
        let disk = if cluster.is_dying(place) { DiskHealth::Dead } else { DiskHealth::Works };
        let life = cluster.life(place);
        let checked = cluster.inspect(place, |raft, (applied_index, hash)| {
            oracle.on_status(place, life, raft, disk)?;
            oracle.on_hash(place, applied_index, hash)?;
            Ok::<_, String>((raft.role, raft.term))
        });
        *role = checked.transpose()?;
        if let Some(index) = cluster.synced_index(place) {
            oracle.on_synced(place, index);
        }
    }
    oracle.check_committed().map(|()| roles)
}

/// `n1=Leader@3 n2=Follower@3`.
pub fn described(roles: &RaftRolesByHost) -> String {
    let hosts = HOSTS.iter().zip(roles);
    let up = hosts.filter_map(|(host, roles)| Some((host, (*roles)?)));
    up.map(|(host, (role, term))| format!("{host}={role:?}@{term}")).collect::<Vec<_>>().join(" ")
}
