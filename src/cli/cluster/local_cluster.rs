//! Starts servers on this machine, each in its own process, which end with the command.

use std::{
    fs::File,
    net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket},
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::{Command as StdCommand, Stdio},
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process};
use tokio::{
    process::{Child, Command},
    time::{Instant, sleep, timeout},
};
use ulid::Ulid;

use crate::{
    cli::{
        base::{Exit, Failure},
        session::{Credentials, client},
    },
    config::ProcessEnvironment,
};

/// Ports below the range that systems use for outgoing connections.
const PORTS: std::ops::Range<u16> = 20_000..32_766;
/// How long the servers may take to elect a leader.
const TIMEOUT: Duration = Duration::from_secs(30);
/// How long killed processes may take to end.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long `kill` waits for a process to end.
const KILL_WAIT: Duration = Duration::from_millis(100);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Running servers. Dropping this kills them and removes their directories.
pub(super) struct LocalCluster {
    /// The base URLs of the servers.
    pub(super) addresses: Vec<String>,
    /// The servers in the same order: `n1`, `n2`, …
    pub(super) voters: Vec<VoterProcess>,
    folder: PathBuf,
}

/// A server of the cluster.
pub(super) struct VoterProcess {
    pub(super) name: String,
    /// The arguments for `queue`, also for a restart.
    arguments: Vec<String>,
    log: PathBuf,
    process: Child,
    is_frozen: bool,
}

/// The state of a server's process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ProcessState {
    Runs,
    /// Stopped by a signal, like a process that hangs.
    Frozen,
    Dead,
}

/// The ports of a server.
#[derive(Debug, Clone, Copy)]
pub(super) struct Ports {
    clients: u16,
    peers: u16,
}

impl LocalCluster {
    /// Starts `count` servers, and waits until all know the leader.
    pub(super) async fn start(
        count: u8,
        environment: &ProcessEnvironment,
    ) -> Result<Self, Failure> {
        let width = PORTS.end - PORTS.start;
        let first = u16::try_from(Ulid::generate().random() % u128::from(width)).unwrap_or(0);
        let all = (0..width).step_by(2).map(|step| PORTS.start + (first + step) % width);
        Self::start_at(&Ports::free(all, count)?, environment).await
    }

    /// Starts a server at each pair of ports, and waits until all know the leader.
    pub(super) async fn start_at(
        ports: &[Ports],
        environment: &ProcessEnvironment,
    ) -> Result<Self, Failure> {
        let folder =
            environment.temporary_folder().join(format!("queue-cluster-{}", Ulid::generate()));
        let at = |port: u16| SocketAddr::from((Ipv4Addr::LOCALHOST, port)).to_string();
        let peers: Vec<String> = ports.iter().map(|ports| at(ports.peers)).collect();
        let addresses = ports.iter().map(|ports| format!("http://{}", at(ports.clients))).collect();
        let mut cluster = Self { addresses, voters: vec![], folder };
        for (number, ports) in ports.iter().enumerate() {
            let name = format!("n{}", number + 1);
            let (listen, peer_listen) = (at(ports.clients), at(ports.peers));
            let (count, join) = (peers.len().to_string(), peers.join(","));
            let own = ["--node-id", &name, "--listen", &listen, "--peer-listen", &peer_listen];
            let others = ["--bootstrap-expect", &count, "--join", &join];
            // A single server needs no others.
            let others = if peers.len() > 1 { &others[..] } else { &[] };
            let voter = VoterProcess::start(&cluster.folder, &name, &[&own[..], others].concat())?;
            cluster.voters.push(voter);
        }
        cluster.wait_for_a_leader().await?;
        Ok(cluster)
    }

    async fn wait_for_a_leader(&mut self) -> Result<(), Failure> {
        let deadline = Instant::now() + TIMEOUT;
        for (voter, address) in self.voters.iter_mut().zip(&self.addresses) {
            let client = client(
                std::slice::from_ref(address),
                POLL_INTERVAL * 50,
                Duration::ZERO,
                &Credentials::default(),
            )?;
            let knows_leader = async || {
                let status = client.status().await;
                status.is_ok_and(|status| status.value.leader_id.is_some())
            };
            while !knows_leader().await {
                if voter.state() == ProcessState::Dead || Instant::now() > deadline {
                    let log = std::fs::read_to_string(&voter.log).unwrap_or_default();
                    let last = log.lines().next_back().unwrap_or("its log is empty");
                    let name = &voter.name;
                    return Err(failed(&format!("server {name} doesn't start: {last}")));
                }
                sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }
}

impl Drop for LocalCluster {
    fn drop(&mut self) {
        for voter in &mut self.voters {
            // This fails if the process has already ended.
            drop(voter.process.start_kill());
        }
        // A process that hasn't ended yet may still write to its directory.
        let deadline = Instant::now() + EXIT_TIMEOUT;
        while self.voters.iter_mut().any(|voter| voter.state() != ProcessState::Dead)
            && Instant::now() < deadline
        {
            std::thread::sleep(Duration::from_millis(1));
        }
        drop(std::fs::remove_dir_all(&self.folder));
    }
}

impl VoterProcess {
    fn start(folder: &Path, name: &str, words: &[&str]) -> Result<Self, Failure> {
        let directory = folder.join(name);
        let own = ["serve", "--data-dir", &directory.display().to_string()].map(str::to_owned);
        let others = words.iter().map(|word| (*word).to_owned());
        let arguments: Vec<String> = own.into_iter().chain(others).collect();
        let log = folder.join(format!("{name}.log"));
        let process = raft::Disk::create_dir_all(&raft::disk::OsDisk, &directory)
            .and_then(|()| spawn(&arguments, &log));
        let process = process.map_err(|error| cannot_start(name, &error))?;
        Ok(Self { name: name.to_owned(), arguments, log, process, is_frozen: false })
    }

    /// Returns the current state of the process.
    pub(super) fn state(&mut self) -> ProcessState {
        match self.process.try_wait() {
            Ok(None) if self.is_frozen => ProcessState::Frozen,
            Ok(None) => ProcessState::Runs,
            Ok(Some(_)) | Err(_) => ProcessState::Dead,
        }
    }

    /// Returns the id of the process, while it runs.
    pub(super) fn process_id(&self) -> Option<u32> {
        self.process.id()
    }

    /// Kills the process with SIGKILL, and waits a moment for its end.
    pub(super) async fn kill(&mut self) {
        drop(timeout(KILL_WAIT, self.process.kill()).await);
    }

    /// Restarts the dead server with its old directory.
    pub(super) fn start_again(&mut self) -> Result<(), Failure> {
        let process = spawn(&self.arguments, &self.log);
        self.process = process.map_err(|error| cannot_start(&self.name, &error))?;
        self.is_frozen = false;
        Ok(())
    }

    /// Stops the process with SIGSTOP, or lets it continue.
    pub(super) fn freeze_or_wake(&mut self) {
        let signal = if self.is_frozen { Signal::CONT } else { Signal::STOP };
        let id = self.process.id().and_then(|id| Pid::from_raw(i32::try_from(id).ok()?));
        if id.is_some_and(|id| kill_process(id, signal).is_ok()) {
            self.is_frozen = !self.is_frozen;
        }
    }
}

fn spawn(arguments: &[String], log: &Path) -> std::io::Result<Child> {
    // The settings of the user's own server must not apply here.
    let variables = std::env::vars_os();
    let others = variables.filter(|(key, _)| !key.to_string_lossy().starts_with("QUEUE_"));
    Command::new(this_program()?)
        .args(["dev", "--"])
        .args(arguments)
        .env_clear()
        .envs(others)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(File::options().create(true).append(true).open(log)?)
        .kill_on_drop(true)
        .spawn()
}

/// Runs first in a server's process, as `queue dev -- ARGUMENTS`: replaces itself with `queue ARGUMENTS`, which
/// is killed when the parent process ends, however that ends. Returns only on failure.
pub(super) fn become_voter(arguments: &[String]) -> Failure {
    // Other systems have no such signal; there the server survives a killed parent.
    #[cfg(target_os = "linux")]
    let _ = rustix::process::set_parent_process_death_signal(Some(Signal::KILL));
    let error = match this_program().map(|queue| StdCommand::new(queue).args(arguments).exec()) {
        Ok(error) | Err(error) => error,
    };
    cannot_start("a server", &error)
}

/// Returns the path of this program, even if its file was replaced since.
fn this_program() -> std::io::Result<PathBuf> {
    let file = std::env::current_exe()?;
    Ok(if file.exists() { file } else { PathBuf::from("/proc/self/exe") })
}

fn cannot_start(name: &str, error: &std::io::Error) -> Failure {
    failed(&format!("cannot start {name}: {error}"))
}

fn failed(message: &str) -> Failure {
    Failure::new(Exit::FAILED, "local_cluster", message)
}

impl Ports {
    /// Returns `count` pairs of ports. The first is `first`, which has to be free; the others are 10 apart and
    /// skip used ports. Each server listens for its peers one port above.
    pub(super) fn from(first: u16, count: u8) -> Result<Vec<Self>, Failure> {
        if let Some(taken) = [first, first + 1].into_iter().find(|port| !is_free(*port)) {
            let message = format!(
                "port {taken} is taken, maybe by another `queue serve`: stop that, or choose another port with --port"
            );
            return Err(Failure::new(Exit::USAGE, "address_unavailable", message));
        }
        Self::free((first..u16::MAX).step_by(10), count)
    }

    /// Returns `count` pairs of free neighbouring ports, each beginning with one of `candidates`.
    fn free(candidates: impl Iterator<Item = u16>, count: u8) -> Result<Vec<Self>, Failure> {
        let pairs = candidates.map(|port| Self { clients: port, peers: port + 1 });
        let free = pairs.filter(|ports| is_free(ports.clients) && is_free(ports.peers));
        let free: Vec<Self> = free.take(count.into()).collect();
        if free.len() < count.into() {
            return Err(failed("too few ports are free"));
        }
        Ok(free)
    }
}

/// Whether the port is free for TCP and UDP.
fn is_free(port: u16) -> bool {
    let address = (Ipv4Addr::LOCALHOST, port);
    TcpListener::bind(address).is_ok() && UdpSocket::bind(address).is_ok()
}
