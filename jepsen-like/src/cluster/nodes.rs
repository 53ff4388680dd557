//! The nodes of a cluster under test: starts them, reads their status and waits for them.

use std::{
    collections::BTreeMap,
    fs,
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::{Duration, Instant},
};

use serde_json::Value;

use super::{
    CommandWorker, ControlClient, DiskAndMemorySizes, Process, ResourceLimitMounts, ServerBinary,
    free_port,
};
use crate::{
    exit::RunError,
    network::{InjectedRoundTrips, Network, NetworkMode, Proxies, host_name, run_tool},
    setup::print_progress,
    sweeper::CleanupProcess,
};

/// The default ports, which every node uses in its own namespace.
pub(super) const HTTP_PORT: u16 = 8770;
/// How long a cluster may take to start or recover.
const TIMEOUT: Duration = Duration::from_mins(1);
/// The interval for polling the nodes.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The settings of a cluster.
pub(crate) struct ClusterConfig {
    pub(crate) nodes: u8,
    pub(crate) binary: ServerBinary,
    pub(crate) network_mode: NetworkMode,
    /// The round trips between the nodes, which need namespaces.
    pub(crate) distance: Option<InjectedRoundTrips>,
    /// Below which the data directories are; the system's temporary folder unless it is given.
    pub(crate) folder: Option<PathBuf>,
    /// Flags of `queue serve` beyond the harness's own.
    pub(crate) serve_flags: Vec<String>,
    /// Whether the nodes get a cluster key.
    pub(crate) is_encrypted: bool,
    /// Settings as variables of the environment, which flags override.
    pub(crate) variables: BTreeMap<&'static str, &'static str>,
    pub(crate) sizes: DiskAndMemorySizes,
    /// Whether every wait fails as soon as a node has stopped by itself.
    pub(crate) must_stay_up: bool,
}

/// One node: its addresses, and its process while it runs.
pub(crate) struct Node {
    pub(crate) label: String,
    /// Its address in the rules of the network.
    pub(super) address: Ipv4Addr,
    pub(crate) http: SocketAddr,
    /// The address for its peers, and the one on which it listens.
    pub(crate) peer: SocketAddr,
    pub(super) listen: SocketAddr,
    /// `peer` and `http` as nodes and command workers get them: with the node's host name, if it has one.
    pub(crate) peer_addr: String,
    pub(super) http_addr: String,
    /// The program to run from the next start on, if it isn't the cluster's binary.
    pub(crate) program: Option<PathBuf>,
    pub(crate) process: Option<Process>,
    pub(crate) lives: Arc<Incarnation>,
    /// Whether it founded the cluster. Otherwise it waits until it gets a vote.
    pub(super) is_founder: bool,
    /// From its next start on, it has `--auto-join` and this name.
    pub(crate) joins_as: Option<String>,
}

/// Identifies the current process of a node for other threads.
#[derive(Debug)]
pub(crate) struct Incarnation {
    /// The number of its data directory, from 1.
    pub(super) home: AtomicU32,
    /// How many processes were started.
    pub(super) started: AtomicU32,
}

impl Default for Incarnation {
    fn default() -> Self {
        Self { home: AtomicU32::new(1), started: AtomicU32::new(0) }
    }
}

impl Incarnation {
    /// The number of its data directory, and that of its process.
    pub(crate) fn now(&self) -> (u32, u32) {
        (self.home.load(Ordering::SeqCst), self.started.load(Ordering::SeqCst))
    }
}

/// Several nodes that are, or were, one cluster. Dropping it ends them and removes their directories.
pub(crate) struct Cluster {
    pub(crate) nodes: Vec<Node>,
    pub(crate) workers: Vec<CommandWorker>,
    pub(crate) network: Network,
    /// The longest round trip between the nodes; zero on one network.
    pub(crate) round_trip: Duration,
    pub(crate) control: ControlClient,
    pub(crate) sweeper: Arc<CleanupProcess>,
    pub(crate) binary: ServerBinary,
    /// Dropped after the nodes, and before the directory.
    pub(crate) limits: Option<ResourceLimitMounts>,
    pub(super) must_stay_up: bool,
    /// How often a node was started with a snapshot in its directory.
    pub(crate) starts_from_snapshots: u64,
    pub(super) directory: tempfile::TempDir,
    /// How many nodes founded the cluster.
    pub(super) founders: u8,
    /// The number of the last node that was ever given one.
    pub(super) last_number: u8,
    /// Settings of each node that starts from now on, as variables of its environment.
    pub(crate) variables: BTreeMap<&'static str, &'static str>,
    pub(super) flags: Vec<String>,
    pub(super) gossip_key: Option<PathBuf>,
    pub(super) servers_key: Option<PathBuf>,
}

impl Cluster {
    /// Starts all nodes and waits until they are one settled cluster.
    pub(crate) fn start(
        plan: &ClusterConfig,
        sweeper: &Arc<CleanupProcess>,
    ) -> Result<Self, RunError> {
        let mut builder = tempfile::Builder::new();
        let builder = builder.prefix("jepsen-like-");
        let folder = plan.folder.clone().unwrap_or_else(std::env::temp_dir);
        let directory =
            builder.tempdir_in(&folder).map_err(RunError::harness(folder.display().to_string()))?;
        sweeper.remove(directory.path());
        let mut network = Network::new(plan.network_mode)?;
        let nodes =
            (1..=plan.nodes).map(|number| place(&mut network, number)).collect::<Result<_, _>>()?;
        if let (Network::Hub(hub), Some(distance)) = (&mut network, plan.distance) {
            hub.set_apart(plan.nodes, distance)?;
        }
        let mut cluster = Self {
            nodes,
            workers: vec![],
            network,
            round_trip: plan.distance.map(InjectedRoundTrips::longest).unwrap_or_default(),
            control: ControlClient::new()?,
            sweeper: Arc::clone(sweeper),
            binary: plan.binary.clone(),
            limits: ResourceLimitMounts::set_up(directory.path(), &plan.sizes, sweeper)?,
            must_stay_up: plan.must_stay_up,
            starts_from_snapshots: 0,
            directory,
            founders: plan.nodes,
            last_number: plan.nodes,
            variables: plan.variables.clone(),
            flags: plan.serve_flags.clone(),
            gossip_key: None,
            servers_key: None,
        };
        cluster.protect_gossip()?;
        if plan.is_encrypted {
            cluster.encrypt()?;
        }
        for index in 0..cluster.nodes.len() {
            cluster.start_node(index)?;
        }
        cluster.wait_settled("the cluster comes up")?;
        Ok(cluster)
    }

    pub(crate) fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// The root of a node's small disk, if it has one.
    pub(crate) fn disk_of(&self, index: usize) -> Option<PathBuf> {
        self.limits.as_ref()?.disk_of(&self.nodes[index].label)
    }

    pub(crate) fn data_dir(&self, index: usize) -> PathBuf {
        let small = self.disk_of(index).map(|disk| disk.join("data"));
        small.unwrap_or_else(|| self.directory.path().join(&self.nodes[index].label))
    }

    pub(crate) fn log_path(&self, name: &str) -> PathBuf {
        self.directory.path().join(format!("{name}.log"))
    }

    /// The logs that there are by now, each with the name of whose it is.
    pub(crate) fn logs(&self) -> Vec<(String, PathBuf)> {
        let files = fs::read_dir(self.directory.path()).into_iter().flatten().flatten();
        let logs =
            files.map(|file| file.path()).filter(|path| path.extension() == Some("log".as_ref()));
        let name =
            |path: &PathBuf| path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        let mut logs: Vec<_> = logs.map(|path| (name(&path), path)).collect();
        logs.sort_unstable();
        logs
    }

    /// Keeps the directory with its logs. Nodes on small disks are killed, and their data is copied there.
    pub(crate) fn keep_directory(&mut self) -> PathBuf {
        for index in 0..self.nodes.len() {
            if self.disk_of(index).is_some() {
                self.nodes[index].process = None;
                let (from, to) =
                    (self.data_dir(index), self.directory().join(&self.nodes[index].label));
                let copied =
                    run_tool("cp", &["-a", &from.to_string_lossy(), &to.to_string_lossy()]);
                copied.unwrap_or_else(|failure| print_progress(&failure.to_string()));
            }
        }
        self.directory.disable_cleanup(true);
        self.sweeper.keep(self.directory.path());
        self.directory.path().to_owned()
    }

    /// The names of the nodes.
    pub(crate) fn labels(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.label.clone()).collect()
    }

    /// The names of these nodes, and their addresses for clients.
    pub(crate) fn addressed(
        &self,
        indexes: impl IntoIterator<Item = usize>,
    ) -> Vec<(String, SocketAddr)> {
        let node = |index: usize| (self.nodes[index].label.clone(), self.nodes[index].http);
        indexes.into_iter().map(node).collect()
    }

    /// The greatest Raft term that a node knows.
    pub(crate) fn greatest_term(&self) -> u64 {
        let terms = (0..self.nodes.len()).filter_map(|node| self.election(node)?["term"].as_u64());
        terms.max().unwrap_or(0)
    }

    /// The election status of a node; `None` if it doesn't respond.
    pub(crate) fn election(&self, index: usize) -> Option<Value> {
        self.control.get(self.nodes[index].http, "/election/status")
    }

    /// The node that these say leads; `None` while they do not agree.
    pub(crate) fn leader_among(&self, indexes: &[usize]) -> Option<usize> {
        let mut agreed: Option<String> = None;
        for index in indexes {
            let election = self.election(*index)?;
            let label = election["leader_id"].as_str().filter(|label| !label.is_empty())?;
            if agreed.get_or_insert_with(|| label.to_owned()) != label {
                return None;
            }
        }
        self.nodes.iter().position(|node| Some(&node.label) == agreed.as_ref())
    }

    /// The node that all say leads.
    pub(crate) fn leader(&self) -> Option<usize> {
        self.leader_among(&(0..self.nodes.len()).collect::<Vec<_>>())
    }

    /// Waits until every node is ready.
    pub(crate) fn wait_ready(&self, what: &str) -> Result<(), RunError> {
        self.all_answer("/ready", what)
    }

    /// Waits until every node serves, whether there is a leader or not.
    pub(crate) fn wait_up(&self, what: &str) -> Result<(), RunError> {
        self.all_answer("/health", what)
    }

    fn all_answer(&self, path: &str, what: &str) -> Result<(), RunError> {
        self.eventually(what, || {
            let responses = |node: &Node| self.control.get(node.http, path).is_some();
            self.nodes.iter().all(responses).then_some(())
        })
    }

    /// Waits until every node is ready, all agree on the leader, and all have the same applied index. That happens once
    /// there is no traffic.
    pub(crate) fn wait_settled(&self, what: &str) -> Result<usize, RunError> {
        self.wait_ready(what)?;
        self.eventually(what, || {
            let leader = self.leader()?;
            let mut applied = self.nodes.iter().map(|node| {
                self.control
                    .get(node.http, "/status")
                    .and_then(|body| body["applied_index"].as_u64())
            });
            let first = applied.next()??;
            applied.all(|index| index == Some(first)).then_some(leader)
        })
    }

    /// Retries until there is a result, for at most a minute.
    pub(crate) fn eventually<T>(
        &self,
        what: &str,
        mut ask: impl FnMut() -> Option<T>,
    ) -> Result<T, RunError> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            if let Some(response) = ask() {
                return Ok(response);
            }
            self.nodes.iter().try_for_each(|node| self.check_stays_up(node))?;
            if Instant::now() > deadline {
                return Err(RunError::Cluster(format!(
                    "not within {} s: {what}\n{}",
                    TIMEOUT.as_secs(),
                    self.last_lines()
                )));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Fails if the node must stay up and has stopped by itself.
    pub(super) fn check_stays_up(&self, node: &Node) -> Result<(), RunError> {
        if self.must_stay_up && node.process.as_ref().is_some_and(Process::has_stopped_by_itself) {
            return Err(RunError::Cluster(format!(
                "{} stopped\n{}",
                node.label,
                self.last_lines()
            )));
        }
        Ok(())
    }

    /// The ends of all logs.
    fn last_lines(&self) -> String {
        let nodes = self.nodes.iter().map(|node| &node.label);
        let ends = nodes
            .chain(self.workers.iter().map(|worker| &worker.name))
            .map(|name| format!("{name}:\n  {}", self.last_lines_of(name, 12)));
        ends.collect::<Vec<_>>().join("\n")
    }

    /// The end of one log.
    pub(crate) fn last_lines_of(&self, name: &str, count: usize) -> String {
        let log = fs::read_to_string(self.log_path(name)).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(count)..].join("\n  ")
    }
}

pub(super) fn place(network: &mut Network, number: u8) -> Result<Node, RunError> {
    let label = format!("n{number}");
    let local = || SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
    let (address, http, listen, peer) = match network {
        Network::Loopback => {
            let (http, peer) = (local(), local());
            (Ipv4Addr::LOCALHOST, http, peer, peer)
        }
        Network::Hub(hub) => {
            let address = hub.add_leg(&label, number)?;
            let peer = (address, HTTP_PORT + 1).into();
            (address, (address, HTTP_PORT).into(), peer, peer)
        }
        Network::Proxies(proxies) => {
            let (address, listen) = (Proxies::address_of(number), local());
            (address, local(), listen, proxies.add_leg(&label, address, listen)?)
        }
    };
    let [peer_addr, http_addr] = [peer, http].map(|socket| {
        if network.dns().is_some() {
            format!("{}:{}", host_name(number), socket.port())
        } else {
            socket.to_string()
        }
    });
    let (program, process, lives) = (None, None, Arc::default());
    Ok(Node {
        label,
        address,
        http,
        peer,
        listen,
        peer_addr,
        http_addr,
        program,
        process,
        lives,
        is_founder: true,
        joins_as: None,
    })
}
