//! One host: a real node, its clients, and the final read.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
    pin::Pin,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use jepsen_like::final_read::{Attempt, FinalEndRecord, FinalJobRecord};
use membership::{Keyring, TimingProfile};
use quorate::node::{
    Consistency, Environment, GossipOptions, Handle, Limits, MemberEnvironment, Node, NodeOptions,
    OpenError, Problem, ProblemCode, RaftRuntimeChoice, TlsNet,
};
use raft::{
    BootstrapMode, Net,
    disk::{Disk as _, MemoryDisk},
};
use state::{self, AttemptEnd, Filter, State};
use tls::{ClusterKey, ServerIdentity};
use tokio::{
    sync::{mpsc, watch},
    time,
};

use crate::{
    clock::SimClock,
    conditions::{HISTORIES_SHORTENED, STARTS_FROM_SNAPSHOTS, STARTS_WHILE_FULL},
    datagrams::SimSocketFactory,
    evicted::EvictedJobs,
    net::SimNet,
    recorder::Recorder,
    resources::{RESERVE_BYTES, SimDiskSpace, SimMemory},
    schedule::{ClusterConfig, HOSTS, HostIndex},
    view::job_view,
    voters::{self, VoterChangeRequest},
    workload::{self, FillRounds, HANDED_ON, HostClientContext},
};

/// What is counted of logs that were found to be corrupt.
pub const FLIPS_REFUSED: &str = "flipped bits refused";

/// What is counted of servers that refused to start because a scenario had destroyed synced data.
pub const LOSSES_REFUSED: &str = "starts refused after a loss";

/// The problems that stop a server or page an operator. Each one needs a fault that justifies it.
const ALARMS: [ProblemCode; 3] =
    [ProblemCode::ReplicasDiffer, ProblemCode::TwoClusters, ProblemCode::Stalled];
/// The time between two samples of a node's problems. The node itself updates them as often.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// A call that a scenario makes to a node. It runs on the node's host, because it needs that host's clocks.
pub type HostCall = Box<dyn FnOnce(Handle) -> Pin<Box<dyn Future<Output = ()>>> + Send>;

/// The peers' port, on every host.
const PEER_PORT: u16 = 8771;
/// Small, so that segments are closed and removed, and snapshots written and sent.
const SEGMENT_BYTES: u64 = 64 << 10;
const SNAPSHOT_LOG_BYTES: u64 = 64 << 10;
const KEPT_ENTRIES: u64 = 10;
/// Shorter than the server's, so that many joins fit into a run.
const JOIN_DELAY: Duration = Duration::from_secs(2);
/// How long the final read may wait for a leader.
const READ_HOLD: Duration = Duration::from_secs(20);

/// The phase of a run, which tells the clients of all hosts what to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RunPhase {
    /// Work.
    Run,
    /// Invoke nothing more, but purge until the longest payload is taken, and write once: a majority works, and the others do not.
    Core,
    /// Write once more, in the new term.
    Barrier,
    /// Read everything, now that nobody writes any more.
    Read,
}

/// Which hosts have finished each phase.
#[derive(Debug, Clone, Default)]
pub struct PhaseProgress(Arc<Mutex<BTreeSet<(RunPhase, HostIndex)>>>);

impl PhaseProgress {
    fn note(&self, phase: RunPhase, place: HostIndex) {
        self.0.lock().expect("nothing panics in here").insert((phase, place));
    }

    /// Those of these hosts that have not.
    pub fn missing(&self, phase: RunPhase, of: &[HostIndex]) -> Vec<HostIndex> {
        let done = self.0.lock().expect("nothing panics in here");
        of.iter().copied().filter(|place| !done.contains(&(phase, *place))).collect()
    }
}

/// The parts of a host that outlive its process, and are the same at every start.
#[derive(Clone)]
pub struct HostContext {
    /// Its index among the hosts.
    pub place: HostIndex,
    /// The settings that all hosts share.
    pub config: ClusterConfig,
    /// Whether the cluster is to stay with the oldest served version of the log for now: the same for all.
    pub is_upgrade_held: Arc<AtomicBool>,
    /// Its name.
    pub name: &'static str,
    /// The name that its next start gives the node: its own, unless a scenario has changed that.
    pub label: Arc<Mutex<&'static str>>,
    /// Its network.
    pub net: SimNet,
    /// The cluster key, if the cluster is closed.
    pub key: Option<Arc<ClusterKey>>,
    /// Its gossip's network.
    pub datagrams: SimSocketFactory,
    /// Its disk, which outlives it.
    pub disk: Arc<MemoryDisk>,
    /// The memory limit of its process, bytes.
    pub memory_limit_bytes: u64,
    /// The archive of evicted jobs, shared by all hosts.
    pub evicted: Arc<EvictedJobs>,
    /// What the heavy clients do: the same for all.
    pub rounds: Arc<FillRounds>,
    /// Its clocks.
    pub clock: SimClock,
    /// The seed of its random choices.
    pub seed: u64,
    /// How often it was started.
    pub lives: Arc<AtomicU64>,
    /// Where it says why its process would have ended, because the node could not open or go on.
    pub exit: Arc<Mutex<Option<String>>>,
    /// Whether a bit of its log is not what it was.
    pub is_flipped: Arc<AtomicBool>,
    /// Whether a scenario has destroyed data that it had synced.
    pub has_lost_data: Arc<AtomicBool>,
    /// The handle of its running node.
    pub handle: Arc<Mutex<Option<Handle>>>,
    /// Takes a scenario's calls to its running node.
    pub calls: Arc<Mutex<Option<mpsc::UnboundedSender<HostCall>>>>,
    /// The alarms that its node has listed and that weren't checked yet.
    pub alarms: Arc<Mutex<Vec<Problem>>>,
    /// Where its clients record.
    pub recorder: Recorder,
    /// What changes of voters are asked for.
    pub orders: watch::Receiver<Option<VoterChangeRequest>>,
    /// The current phase of the run.
    pub phase: watch::Receiver<RunPhase>,
    /// Where it reports the phases that it has finished.
    pub progress: PhaseProgress,
}

impl HostContext {
    /// Starts the node and lets its clients work until the power is cut.
    pub async fn live(mut self) -> turmoil::Result {
        let life = self.lives.fetch_add(1, Ordering::Relaxed);
        let seed = self.seed.wrapping_add(life.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let memory = Arc::new(SimMemory::new(self.memory_limit_bytes));
        let has_snapshot = self.has_snapshot();
        let handle = match self.open(seed, Arc::clone(&memory)).await {
            Ok(handle) => handle,
            Err(OpenError::Raft(error @ raft::OpenError::Io { .. })) => {
                self.end(format!("{} does not start: {error}", self.name));
                return std::future::pending().await;
            }
            Err(OpenError::Raft(error @ raft::OpenError::DataLost { .. }))
                if self.has_lost_data.load(Ordering::Relaxed) =>
            {
                self.recorder.count(LOSSES_REFUSED);
                let now = turmoil::sim_elapsed().unwrap_or_default();
                self.recorder.note(now, &format!("{} does not start: {error}", self.name));
                return std::future::pending().await;
            }
            Err(OpenError::Raft(error @ raft::OpenError::Corrupt { .. }))
                if self.is_flipped.load(Ordering::Relaxed) =>
            {
                self.recorder.count(FLIPS_REFUSED);
                self.end(format!("{} does not start: {error}", self.name));
                return std::future::pending().await;
            }
            // A disk that only lost what was not fsynced must look neither corrupt nor shortened.
            Err(error) => return Err(error.into()),
        };
        if self.is_flipped.load(Ordering::Relaxed) {
            return Err("it started from a log that is not what it was".into());
        }
        *self.handle.lock().expect("nobody panics with a handle") = Some(handle.clone());
        tokio::task::spawn_local(self.clone().watch(handle.clone(), memory));
        self.count_start(has_snapshot);
        if !self.config.has_clients {
            self.serve_calls(&handle).await;
            return Ok(());
        }
        let clients = HostClientContext {
            host: self.name,
            life,
            handle: handle.clone(),
            recorder: self.recorder.clone(),
            seed,
            phase: self.phase.clone(),
            shared_jobs: Arc::default(),
            rounds: Arc::clone(&self.rounds),
        };
        let (orders, recorder) = (self.orders.clone(), self.recorder.clone());
        tokio::task::spawn_local(voters::submit_changes(
            self.place,
            handle.clone(),
            orders,
            recorder,
        ));
        clients.run(self.config.has_gossip.then(|| (self.member(seed), self.keyring()))).await;
        clients.clean_up().await;
        for phase in [RunPhase::Core, RunPhase::Barrier] {
            self.phase.wait_for(|now| *now >= phase).await?;
            clients.write_once(phase).await;
            self.progress.note(phase, self.place);
        }
        self.phase.wait_for(|phase| *phase == RunPhase::Read).await?;
        self.read(&handle).await?;
        self.progress.note(RunPhase::Read, self.place);
        std::future::pending().await
    }
}

impl HostContext {
    /// Waits until the node can't go on, or the system would kill its process. Samples its alarms meanwhile.
    async fn watch(self, handle: Handle, memory: Arc<SimMemory>) {
        let name = self.name;
        tokio::select! {
            biased;
            failure = handle.failed() => self.end(format!("{name} cannot go on: {failure}")),
            reason = memory.exceeded(&handle) => {
                self.recorder.violate(format!("{name} is killed: {reason}"));
            }
            () = self.sample_alarms(&handle) => {}
        }
    }

    async fn sample_alarms(&self, handle: &Handle) {
        loop {
            time::sleep(SAMPLE_INTERVAL).await;
            let alarms = handle.problems().into_iter().filter(|it| ALARMS.contains(&it.code));
            self.alarms.lock().expect("nothing panics in here").extend(alarms);
        }
    }

    /// Runs the calls of a scenario until the power is cut.
    async fn serve_calls(&self, handle: &Handle) {
        let (sender, mut calls) = mpsc::unbounded_channel();
        *self.calls.lock().expect("nothing panics in here") = Some(sender);
        while let Some(call) = calls.recv().await {
            tokio::task::spawn_local(call(handle.clone()));
        }
    }

    /// Ends the process.
    fn end(&self, reason: String) {
        self.recorder.note(turmoil::sim_elapsed().unwrap_or_default(), &reason);
        *self.exit.lock().expect("nothing panics in here") = Some(reason);
    }

    fn has_snapshot(&self) -> bool {
        let directory = PathBuf::from("/").join(self.name).join("snapshots");
        let files = self.disk.list(&directory).unwrap_or_default();
        files.iter().any(|file| file.extension().is_some_and(|end| end == "snapshot"))
    }

    fn count_start(&self, has_snapshot: bool) {
        if has_snapshot {
            self.recorder.count(STARTS_FROM_SNAPSHOTS);
        }
        if self.rounds.is_full() {
            self.recorder.count(STARTS_WHILE_FULL);
        }
    }

    /// Reads every job of the state, page by page, and puts them into the history.
    async fn read(&self, handle: &Handle) -> turmoil::Result {
        let read = |state: &State| (all_jobs(state), self.evicted.buried_in(state));
        let view = handle.read(Consistency::Linearizable, READ_HOLD, read).await?;
        let (mut checked, buried) = view.value;
        let whole = workload::check_jobs(handle, &self.rounds, &checked).await;
        whole.map_err(|fault| format!("in the final read of {}, {fault}", self.name))?;
        checked.retain(|job| workload::is_checked(&job.queue));
        handle.fill_payloads(checked.iter_mut().map(|job| &mut job.payload.bytes)).await?;
        checked.extend(buried?);
        let jobs = checked.len() as u64;
        let attempts = checked.iter().flat_map(|job| &job.attempts);
        let handed_on = attempts.filter(|attempt| attempt.end == Some(AttemptEnd::WorkerDown));
        if self.place == 0 {
            handed_on.for_each(|_| self.recorder.count(HANDED_ON));
        }
        for job in checked {
            let job = job_view(&job);
            if job.attempts.iter().any(Attempt::is_shortened) {
                self.recorder.count(HISTORIES_SHORTENED);
            }
            self.recorder.final_job(FinalJobRecord { node: self.name.to_owned(), job });
        }
        self.recorder.final_end(FinalEndRecord {
            node: self.name.to_owned(),
            rev: view.rev.0,
            jobs,
        });
        Ok(())
    }
}

fn all_jobs(state: &State) -> Vec<state::JobView> {
    let mut jobs = Vec::new();
    let mut after = None;
    loop {
        let page = state.list(&Filter::default(), after, 1_000);
        jobs.extend(page.items);
        after = page.next;
        if after.is_none() {
            return jobs;
        }
    }
}

impl HostContext {
    /// The environment of the gossip members on this host, including its workers.
    fn member(&self, seed: u64) -> MemberEnvironment {
        MemberEnvironment {
            datagrams: Arc::new(self.datagrams.clone()),
            clock: Arc::new(self.clock.clone()),
            seed,
            runtime: RaftRuntimeChoice::Current,
        }
    }

    /// The key that seals gossip in a closed cluster.
    fn keyring(&self) -> Option<Keyring> {
        self.key.as_ref().map(|key| Keyring::new(vec![key.gossip_key(0)]))
    }

    /// The network between the servers, with TLS in a closed cluster. Its keys and nonces don't come from the seed, but
    /// nothing depends on them: the simulated network delays each write, whatever its bytes are.
    fn net(&self, is_closed: &Arc<AtomicBool>) -> Arc<dyn Net> {
        let net = Arc::new(self.net.clone());
        let Some(key) = &self.key else { return net };
        let identity = ServerIdentity::new(std::slice::from_ref(&**key), self.label(), &[]);
        let configs = identity.expect("a host's name is ASCII").for_peers();
        Arc::new(TlsNet::new(net, configs, Arc::clone(is_closed)))
    }

    fn label(&self) -> &'static str {
        *self.label.lock().expect("nothing panics in here")
    }

    fn bootstrap(&self) -> BootstrapMode {
        let ClusterConfig { founders, size, has_auto_join, .. } = self.config;
        let seeds = |count: usize| HOSTS[..count].iter().map(|host| peer(host)).collect();
        if self.place < founders {
            let seeds = seeds(if has_auto_join { size } else { founders });
            BootstrapMode::Expect { voters: founders, seeds, only: None }
        } else {
            BootstrapMode::Join { seeds: seeds(if has_auto_join { size } else { 0 }) }
        }
    }

    async fn open(&self, seed: u64, memory: Arc<SimMemory>) -> Result<Handle, OpenError> {
        let (timing, lifeline) = self.config.timers;
        let options = NodeOptions {
            raft: raft::Options {
                cluster: "sim".to_owned(),
                label: self.label().to_owned(),
                data_dir: PathBuf::from("/").join(self.name),
                listen: SocketAddr::from((Ipv4Addr::UNSPECIFIED, PEER_PORT)),
                advertise: peer(self.name),
                bootstrap: self.bootstrap(),
                timing,
                lifeline,
                segment_bytes: SEGMENT_BYTES,
                snapshot_log_bytes: SNAPSHOT_LOG_BYTES,
                kept_entries: KEPT_ENTRIES,
                in_flight_bytes: raft::options::IN_FLIGHT_BYTES,
                allows_log_reversion: self.config.allows_log_reversion,
                listen_before_founding: Duration::ZERO,
                auto_join: self.config.has_auto_join.then_some(JOIN_DELAY),
            },
            limits: Limits::default(),
            disk_reserve_bytes: RESERVE_BYTES,
            memory_max_bytes: Some(memory.max_bytes()),
            logs_max_bytes: 0,
            hold_upgrade: Arc::clone(&self.is_upgrade_held),
            has_cluster_key: self.key.is_some(),
            is_closed: Arc::default(),
            gossip: self.config.has_gossip.then(|| GossipOptions {
                profile: TimingProfile::Lan,
                keyring: self.keyring(),
                seeds: gossip_addresses(),
                http_address: peer(self.name),
                labels: BTreeMap::new(),
            }),
        };
        let disk = Arc::clone(&self.disk);
        let environment = Environment {
            raft: raft::Environment { disk, net: self.net(&options.is_closed), seed },
            datagrams: Arc::new(self.datagrams.clone()),
            clock: Arc::new(self.clock.clone()),
            space: Arc::new(SimDiskSpace(Arc::clone(&self.disk))),
            memory,
            archive: Arc::clone(&self.evicted) as _,
        };
        Node::open(options, environment, RaftRuntimeChoice::Current).await
    }
}

/// Where the members are through which all others are found.
pub fn gossip_addresses() -> Vec<String> {
    HOSTS[..3].iter().map(|host| peer(host)).collect()
}

/// Where a host listens for its peers.
pub fn peer(host: &str) -> String {
    format!("{host}:{PEER_PORT}")
}
