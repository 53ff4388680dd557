//! The nodes of the tests, and the requests that tests make.

use std::{
    future::Future,
    net::SocketAddr,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use raft::{BootstrapMode, Options, Role, Timing};
use state::{Claim, ClaimedJob, CommandReply, Grant, JobOrTombstone, JobView};
use tempfile::TempDir;
use test_support::{free_address, wait_for_async};

use super::super::*;
use crate::node::{
    Environment, NodeOptions,
    common::{Clock, MachineClock, RaftRuntimeChoice},
    request::Limits,
    samples::id,
};

/// How long anything may take in these tests before they fail. The machine may be busy.
pub(super) const TIMEOUT: Duration = Duration::from_secs(30);
/// A hold that is longer than any test.
pub(super) const HOLD: Duration = TIMEOUT;
/// For claims that do not wait for a job.
pub(super) const NO_WAIT: Duration = Duration::ZERO;

/// Timers under which a stall of the machine causes no election.
pub(super) const STEADY: Timing =
    Timing { heartbeat_ms: 30, election_min_ms: 2_000, election_max_ms: 2_500 };

/// Waits until `condition` holds.
pub(super) async fn eventually<F: Future<Output = bool>>(what: &str, condition: impl Fn() -> F) {
    wait_for_async(what, TIMEOUT, condition).await;
}

/// The machine's clocks, which a test can set forward.
#[derive(Debug)]
struct AdjustableClock {
    machine: MachineClock,
    ahead_ms: AtomicU64,
    skipped_ms: AtomicU64,
}

impl Clock for AdjustableClock {
    fn monotonic_ms(&self) -> u64 {
        self.machine.monotonic_ms() + self.skipped_ms.load(Ordering::Relaxed)
    }

    fn wall_ms(&self) -> u64 {
        self.machine.wall_ms() + self.ahead_ms.load(Ordering::Relaxed)
    }
}

/// Some nodes of one cluster.
pub(super) struct Cluster {
    options: Vec<NodeOptions>,
    nodes: Vec<Option<Handle>>,
    clocks: Vec<Arc<AdjustableClock>>,
    _directories: Vec<TempDir>,
}

impl Cluster {
    /// Starts this many voters and waits for a leader.
    pub(super) async fn from_voters(voters: usize) -> Self {
        Self::with(voters, |_| ()).await
    }

    /// Like [`Cluster::from_voters`], for tests in which the leader must stay until it hands over.
    pub(super) async fn steady(voters: usize) -> Self {
        Self::with(voters, |options| options.raft.timing = STEADY).await
    }

    /// Like [`Cluster::from_voters`], with changed options.
    pub(super) async fn with(voters: usize, change: impl Fn(&mut NodeOptions)) -> Self {
        let directories: Vec<_> = (0..voters).map(|_| tempfile::tempdir().unwrap()).collect();
        let addresses: Vec<_> = (0..voters).map(|_| free_address()).collect();
        let bootstrap = if voters == 1 {
            BootstrapMode::Alone
        } else {
            let seeds = addresses.iter().map(ToString::to_string).collect();
            BootstrapMode::Expect { voters, seeds, only: None }
        };
        let options: Vec<_> = addresses
            .iter()
            .zip(&directories)
            .enumerate()
            .map(|(number, (address, directory))| {
                let label = format!("n{number}");
                let raft = options(*address, directory.path(), &label, bootstrap.clone());
                let mut options = NodeOptions {
                    raft,
                    limits: Limits::default(),
                    disk_reserve_bytes: 0,
                    memory_max_bytes: Some(0),
                    logs_max_bytes: 0,
                    gossip: None,
                    hold_upgrade: Arc::default(),
                    has_cluster_key: false,
                    is_closed: Arc::default(),
                };
                change(&mut options);
                options
            })
            .collect();
        let nodes = vec![None; voters];
        let clock = |_| {
            Arc::new(AdjustableClock {
                machine: MachineClock::start(),
                ahead_ms: AtomicU64::new(0),
                skipped_ms: AtomicU64::new(0),
            })
        };
        let clocks = (0..voters).map(clock).collect();
        let mut cluster = Self { options, nodes, clocks, _directories: directories };
        for number in 0..voters {
            cluster.start(number).await;
        }
        cluster.ready().await;
        cluster
    }

    /// Opens a node, even if it ran before.
    pub(super) async fn start(&mut self, number: usize) {
        self.start_with(number, |_| ()).await;
    }

    /// Like [`Cluster::start`], in a changed environment.
    pub(super) async fn start_with(&mut self, number: usize, change: impl Fn(&mut Environment)) {
        let options = self.options[number].clone();
        let mut environment =
            Environment { clock: self.clocks[number].clone(), ..Environment::system() };
        change(&mut environment);
        let opened = Node::open(options, environment, RaftRuntimeChoice::Current).await;
        self.nodes[number] = Some(opened.unwrap());
    }

    /// The options with which a node starts its replica.
    pub(super) fn raft_options(&self, number: usize) -> &Options {
        &self.options[number].raft
    }

    /// Waits until every running node is ready.
    pub(super) async fn ready(&self) {
        for node in self.running() {
            eventually("a node is ready", async || {
                node.status().checks.iter().all(|check| check.is_ok)
            })
            .await;
        }
    }

    pub(super) fn running(&self) -> impl Iterator<Item = &Handle> {
        self.nodes.iter().flatten()
    }

    pub(super) fn node(&self, number: usize) -> &Handle {
        self.nodes[number].as_ref().expect("it runs")
    }

    /// The leader's number. Waits until there is a leader.
    pub(super) async fn leader(&self) -> usize {
        let leads = |node: &Option<Handle>| {
            node.as_ref().is_some_and(|node| node.status().raft.role == Role::Leader)
        };
        wait_for_async("a leader", TIMEOUT, async || self.nodes.iter().position(leads)).await
    }

    /// The numbers of the nodes that do not lead.
    pub(super) async fn followers(&self) -> Vec<usize> {
        let leader = self.leader().await;
        (0..self.nodes.len())
            .filter(|number| *number != leader && self.nodes[*number].is_some())
            .collect()
    }

    /// Stops a node as an operator does.
    pub(super) async fn stop(&mut self, number: usize) {
        self.nodes[number].take().expect("it runs").stop().await;
    }

    /// Ends a node without a farewell, as far as that is possible within one process.
    pub(super) async fn crash(&mut self, number: usize) {
        let node = self.nodes[number].take().expect("it runs");
        stop::stop_immediately(node.node()).await;
    }

    /// Sets the wall clock of a node ahead of the machine's, ms.
    pub(super) fn set_ahead(&self, number: usize, ahead_ms: u64) {
        self.clocks[number].ahead_ms.store(ahead_ms, Ordering::Relaxed);
    }

    /// Lets this much time pass for a node, ms.
    pub(super) fn skip(&self, number: usize, ms: u64) {
        self.clocks[number].ahead_ms.fetch_add(ms, Ordering::Relaxed);
        self.clocks[number].skipped_ms.fetch_add(ms, Ordering::Relaxed);
    }

    /// Ends every node.
    pub(super) async fn end(mut self) {
        for node in &mut self.nodes {
            if let Some(node) = node.take() {
                stop::stop_immediately(node.node()).await;
            }
        }
    }
}

/// Executes one command.
pub(super) async fn submit(node: &Handle, command: Command) -> Outcome {
    let outcomes = node.submit(vec![command], HOLD).await.unwrap();
    let [outcome] = &outcomes[..] else { panic!("one outcome a command: {outcomes:?}") };
    outcome.clone()
}

/// The granted job, if there is one.
pub(super) fn grant_of(outcome: &Outcome) -> Option<Grant> {
    let Ok(CommandReply::Claimed(jobs)) = &outcome.result else { panic!("{outcome:?}") };
    jobs.first().map(|job| match job {
        ClaimedJob::Granted(grant) => grant.clone(),
        ClaimedJob::Lost { .. } => panic!("{outcome:?}"),
    })
}

/// Claims a job, and fails if there is none.
pub(super) async fn claim_one(node: &Handle, claim: Claim, wait: Duration) -> Grant {
    let outcome = node.claim(claim, wait, HOLD).await.unwrap();
    grant_of(&outcome).expect("there is a job")
}

/// Reads a job, linearizable.
pub(super) async fn job(node: &Handle, name: &str) -> Option<JobView> {
    let name = id(name);
    let read = node.read(Consistency::Linearizable, HOLD, |state| state.job(&name)).await;
    match read.unwrap().value {
        Some(JobOrTombstone::Job(job)) => Some(*job),
        Some(JobOrTombstone::Tombstone(_)) => panic!("no test lives that long"),
        None => None,
    }
}

/// One voter whose Raft has its own threads.
pub(super) async fn alone_on_own_threads(directory: &Path) -> Handle {
    let address = free_address();
    let raft = options(address, directory, "alone", BootstrapMode::Alone);
    let options = NodeOptions {
        raft,
        limits: Limits::default(),
        disk_reserve_bytes: 0,
        memory_max_bytes: Some(0),
        logs_max_bytes: 0,
        gossip: None,
        hold_upgrade: Arc::default(),
        has_cluster_key: false,
        is_closed: Arc::default(),
    };
    let opened = Node::open(options, Environment::system(), RaftRuntimeChoice::Own).await;
    opened.unwrap()
}

fn options(
    address: SocketAddr,
    directory: &Path,
    label: &str,
    bootstrap: BootstrapMode,
) -> Options {
    Options {
        cluster: "test".to_owned(),
        label: label.to_owned(),
        data_dir: directory.to_owned(),
        listen: address,
        advertise: address.to_string(),
        bootstrap,
        timing: Timing { heartbeat_ms: 30, election_min_ms: 150, election_max_ms: 300 },
        lifeline: None,
        segment_bytes: 1 << 20,
        snapshot_log_bytes: 64 << 20,
        kept_entries: 1_000_000,
        in_flight_bytes: raft::options::IN_FLIGHT_BYTES,
        allows_log_reversion: true,
        listen_before_founding: Duration::ZERO,
        auto_join: None,
    }
}

/// The number of claims that wait at a node.
pub(super) fn waiting_claims(node: &Handle) -> usize {
    node.node().waiting_claims.count()
}
