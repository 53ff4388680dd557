//! Starts a node with its HTTP server, for `serve` and `run`.

use std::{io, net::SocketAddr, path::Path, sync::Arc, time::Duration};

use membership::TimingProfile;
use quorate::{
    archive::{self, DisabledArchive, DiskArchive},
    http::{self, Exposure, FileTokens, HttpOptions, LeaderWaitTimeout},
    node::{
        self, Archive, GossipOptions, Handle, Node, NodeOptions, OpenError, RaftRuntimeChoice,
        RemedyCommand, TlsNet,
    },
};
use state::GossipKeys;
use tokio::{
    net::{TcpListener, TcpSocket, UdpSocket},
    sync::oneshot,
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

use super::{
    SystemInterfaces,
    certificate::CertificateWatcher,
    control::ServerControl,
    credentials::{access, certificates, cluster_keys, lacks_key},
    descriptors,
    gossip_keys::{KeySource, KeyUpdater},
    key_file,
    next_start::NextStartCheck,
};
use crate::{
    cli::base::{Exit, Failure, files},
    config::{Bootstrap, Config, DerivedConfig, GossipProfile, TimingPreset},
};

/// How long a fresh server listens for an existing cluster before it founds one. Its voters call every second.
const FOUNDING_DELAY: Duration = Duration::from_secs(2);
/// How long a fresh server with `auto_join` must have found a leader before it asks for a vote. One that crashes at once gets none.
const AUTO_JOIN_DELAY: Duration = Duration::from_secs(10);
/// How long to wait for the archive when stopping; it is written a little later than the log.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(2);
/// The time that a stopping server gets besides `leave_ms` and `drain_ms`.
const STOP_MARGIN: Duration = Duration::from_secs(15);

/// How long a server without the cluster key, whose data is closed, waits to learn that the cluster was opened since.
const OPENING_TIMEOUT: Duration = Duration::from_secs(5);
/// How often it checks meanwhile.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A running node that serves HTTP.
pub(crate) struct Server {
    handle: Handle,
    archive: Option<Arc<DiskArchive>>,
    http: http::Server,
    stop_http: oneshot::Sender<()>,
    leave: Duration,
    stop_timeout: Duration,
    has_cluster_key: bool,
    /// Keeps the certificate and the keys current, until it is dropped.
    _renewals: JoinSet<()>,
}

impl Server {
    /// Opens the node and serves it; `control` handles an operator's requests. Writes nothing before both ports
    /// are known to be free.
    pub(crate) async fn start(
        config: &Config,
        control: Option<&Arc<ServerControl>>,
        platform: SystemInterfaces,
    ) -> Result<Self, Failure> {
        let keys = cluster_keys(config)?;
        let (peer_configs, tls) = certificates(&config.node_id, config, &keys)?.unzip();
        let certificate_files = CertificateWatcher::serve(config, tls.as_ref())?;
        let key_source = KeySource::new(config, keys)?;
        let (gossip, access) = (gossip(config, key_source.as_ref()), access(config)?);
        let http_port = reserve("listen", config.listen)?;
        drop(reserve("peer_listen", config.peer_listen)?);
        if gossip.is_some() {
            drop(reserve_datagrams(config.peer_listen).await?);
        }
        let archive = archive(config, &platform).map(Arc::new);
        let mut options = node_options(config, gossip, control);
        let has_cluster_key = tls.is_some();
        options.has_cluster_key = has_cluster_key;
        let is_closed = Arc::clone(&options.is_closed);
        let mut http_options = http_options(config, control, access.clone());
        http_options.tls.clone_from(&tls);
        fit_to_memory(&platform, &mut options, &mut http_options.limits);
        options.limits.open_files =
            descriptors::files_max(http_options.limits.connections_max as u64);
        let mut environment = environment(config, platform, archive.clone());
        let peers = peer_configs.map(|configs| {
            let net = Arc::clone(&environment.raft.net);
            TlsNet::new(net, configs, is_closed)
        });
        if let Some(peers) = &peers {
            environment.raft.net = Arc::new(peers.clone());
        }
        // The future of opening is large, so it is boxed instead of being part of every caller's future.
        let opening = Node::open(options, environment, RaftRuntimeChoice::Own);
        let opened = Box::pin(opening).await;
        let handle = opened.map_err(|error| start_failure(&error, config))?;
        if !has_cluster_key && stays_closed(&handle).await {
            handle.stop().await;
            return Err(lacks_key(config));
        }
        if let Some(archive) = &archive {
            archive.start(); // Now that the data directory is known to be this node's.
        }
        let key_updater = handle.gossip().zip(key_source);
        let key_updater = key_updater
            .map(|(gossip, source)| KeyUpdater::new(gossip, handle.access_changes(), source));
        let mut renewals: JoinSet<()> =
            key_updater.clone().map(KeyUpdater::follow).into_iter().collect();
        renewals.extend(certificate_files.map(CertificateWatcher::follow));
        if let Some(control) = control {
            control.serve(access, key_updater, peers.zip(tls));
            renewals.spawn(key_file::follow(Arc::clone(control)));
            renewals.spawn(NextStartCheck::new(control, config).watch(handle.clone()));
        }
        let (stop_http, stopping) = oneshot::channel();
        let shutdown = async { drop(stopping.await) };
        let served = listen(http_port, config.listen).and_then(|listener| {
            http::serve_on(listener, http_options, handle.clone(), shutdown)
                .map_err(|error| Failure::new(Exit::USAGE, "listen", error.to_string()))
        });
        match served {
            Ok(http) => {
                let leave = Duration::from_millis(config.leave_ms);
                Ok(Self {
                    handle,
                    archive,
                    http,
                    stop_http,
                    leave,
                    stop_timeout: leave + Duration::from_millis(config.drain_ms) + STOP_MARGIN,
                    has_cluster_key,
                    _renewals: renewals,
                })
            }
            Err(failure) => {
                handle.stop().await;
                Err(failure)
            }
        }
    }

    /// Whether the server knows its cluster to be closed.
    pub(crate) fn is_closed(&self) -> bool {
        self.handle.is_closed()
    }

    /// Waits until the node fails, and returns the reason.
    pub(crate) async fn failed(&self) -> String {
        self.handle.failed().await
    }

    /// Waits until the server can serve nobody, because the cluster is closed and the server has no key.
    pub(crate) async fn locked_out(&self) {
        let mut access = self.handle.access_changes();
        while !self.has_cluster_key && access.wait_for(|access| access.is_closed).await.is_ok() {
            if stays_closed(&self.handle).await {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
        std::future::pending::<()>().await;
    }

    /// The longest time that [`Self::stop`] takes.
    pub(crate) fn stop_timeout(&self) -> Duration {
        self.stop_timeout
    }

    /// Stops the server. Fails after [`Self::stop_timeout`], because closing the log on a hung disk never ends.
    pub(crate) async fn stop(self) -> Result<(), Failure> {
        let limit = self.stop_timeout;
        timeout(limit, self.stop_gracefully()).await.map_err(|_| {
            let message = format!(
                "the server did not stop within {} s; check whether its disk hangs. Everything that it acknowledged is on disk",
                limit.as_secs()
            );
            Failure::new(Exit::FAILED, "stop_timeout", message)
        })
    }

    /// Hands over leadership, keeps serving until load balancers have noticed, completes pending requests, and
    /// stops. Requests are served until the last connection is closed, usually by forwarding them to the new
    /// leader.
    async fn stop_gracefully(self) {
        // From here on `/ready` reports that the node isn't ready.
        let left = async { tokio::join!(self.handle.leave(), sleep(self.leave)) };
        left.await;
        let _ = self.stop_http.send(());
        self.http.stopped().await;
        self.handle.stop().await;
        if let Some(archive) = self.archive {
            let closed = tokio::task::spawn_blocking(move || archive.close(ARCHIVE_TIMEOUT)).await;
            if !matches!(closed, Ok(true)) {
                tracing::warn!(
                    "stopping before the archive of finished jobs was completely written"
                );
            }
        }
    }
}

/// Lowers the limits of requests and connections to what a small machine or container has memory for.
fn fit_to_memory(platform: &SystemInterfaces, node: &mut NodeOptions, http: &mut http::Limits) {
    node.limits.lane_bytes = platform.in_flight_bytes(node.limits.lane_bytes);
    node.raft.in_flight_bytes = platform.in_flight_bytes(node.raft.in_flight_bytes);
    // A compressed body counts twice.
    let least = http.body_bytes_max.saturating_mul(2);
    for bytes_max in [&mut http.bodies_bytes_max, &mut http.answers_bytes_max] {
        *bytes_max = platform.in_flight_bytes(*bytes_max).max(least.min(*bytes_max));
    }

    let allowed = usize::try_from(platform.connections_max()).unwrap_or(usize::MAX);
    if allowed < http.connections_max {
        tracing::info!(
            allowed,
            "fewer connections than `max_connections`, to fit the memory limit"
        );
        http.connections_max = allowed;
    }
    // HTTP/2 has many long polls per connection. Each takes about a quarter of a connection's memory.
    let limits = &mut node.limits;
    for polls_max in [&mut limits.claims, &mut limits.ended, &mut limits.heartbeats] {
        *polls_max = allowed.saturating_mul(4).min(*polls_max);
    }
}

/// Whether the cluster is closed. A node that is behind may have yet to apply an entry that opens it.
async fn stays_closed(handle: &Handle) -> bool {
    let deadline = Instant::now() + OPENING_TIMEOUT;
    while handle.is_closed() && !handle.status().is_ready && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
    }
    handle.is_closed()
}

/// How many connections may wait to be accepted, if the kernel allows that many.
const BACKLOG: u32 = 1024;

/// Binds a port, to find out before anything is written whether it is free. Doesn't listen yet: clients are
/// refused and try another server at once, where a listener would let them wait until the node is open.
fn reserve(key: &str, address: SocketAddr) -> Result<TcpSocket, Failure> {
    let bind = || {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        // Listeners do the same: connections of a previous process may still be closing.
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        Ok(socket)
    };
    bind().map_err(|error| cannot_listen(key, &address.to_string(), &error))
}

/// Listens on a reserved port. Another process that shares it may have been faster.
fn listen(reserved: TcpSocket, address: SocketAddr) -> Result<TcpListener, Failure> {
    let listening = reserved.listen(BACKLOG);
    listening.map_err(|error| cannot_listen("listen", &address.to_string(), &error))
}

/// Reserves the UDP port for gossip, like [`reserve`].
async fn reserve_datagrams(address: SocketAddr) -> Result<UdpSocket, Failure> {
    let bound = UdpSocket::bind(address).await;
    bound.map_err(|error| cannot_listen("peer_listen", &format!("{address} (UDP)"), &error))
}

fn cannot_listen(key: &str, address: &str, error: &io::Error) -> Failure {
    let message = match error.kind() {
        io::ErrorKind::AddrInUse => format!("{key}: {address} is in use by another process"),
        _ => format!("{key}: cannot listen on {address}: {error}"),
    };
    Failure::new(Exit::USAGE, "address_unavailable", message)
}

/// Creates the configured archive without opening it.
fn archive(config: &Config, platform: &SystemInterfaces) -> Option<DiskArchive> {
    (config.archive_max_bytes > 0).then(|| {
        let options = archive::Options {
            directory: config.data_dir.join("archive"),
            jobs_max: config.archive_max_jobs,
            bytes_max: config.archive_max_bytes,
            reserve_bytes: config.disk_reserve_bytes,
            space: Arc::clone(&platform.space),
        };
        DiskArchive::with_buffer(options, platform.in_flight_bytes(DiskArchive::BUFFER_BYTES))
    })
}

fn environment(
    config: &Config,
    platform: SystemInterfaces,
    archive: Option<Arc<DiskArchive>>,
) -> node::Environment {
    let archive: Arc<dyn Archive> = match archive {
        Some(archive) => archive,
        None => Arc::new(DisabledArchive { directory: config.data_dir.join("archive") }),
    };
    node::Environment {
        raft: raft_environment(platform.disk),
        datagrams: Arc::new(membership::OsDatagramNet),
        clock: platform.clock,
        space: platform.space,
        memory: platform.memory,
        archive,
    }
}

/// Returns the environment of the node's replica.
pub(crate) fn raft_environment(disk: Arc<dyn raft::Disk>) -> raft::Environment {
    raft::Environment { disk, ..node::Environment::system().raft }
}

fn node_options(
    config: &Config,
    gossip: Option<GossipOptions>,
    control: Option<&Arc<ServerControl>>,
) -> NodeOptions {
    let hold_upgrade = || Arc::new(config.hold_upgrade.into());
    NodeOptions {
        raft: raft_options(config),
        limits: node::Limits::default(),
        disk_reserve_bytes: config.disk_reserve_bytes,
        memory_max_bytes: config.memory_max_bytes,
        logs_max_bytes: config.logs_max_bytes,
        gossip,
        hold_upgrade: control.map_or_else(hold_upgrade, |control| control.hold_upgrade()),
        has_cluster_key: false,
        is_closed: Arc::default(),
    }
}

/// Returns the options of the node's replica; `restore` creates its directory with the same ones.
pub(crate) fn raft_options(config: &Config) -> raft::Options {
    raft::Options {
        cluster: config.cluster.clone(),
        label: config.node_id.clone(),
        data_dir: config.data_dir.clone(),
        listen: config.peer_listen,
        advertise: config.peer_advertise.clone(),
        bootstrap: bootstrap(&config.derived),
        timing: match config.timing {
            TimingPreset::Lan if config.lifeline => raft::Timing::lan_beside_lifeline(),
            TimingPreset::Lan => raft::Timing::lan(),
            TimingPreset::Wide => raft::Timing::wide(),
        },
        lifeline: config.lifeline.then(|| match config.timing {
            TimingPreset::Lan => raft::LifelineTiming::lan(),
            TimingPreset::Wide => raft::LifelineTiming::wide(),
        }),
        segment_bytes: config.segment_bytes,
        snapshot_log_bytes: config.snapshot_log_bytes,
        kept_entries: config.kept_entries,
        in_flight_bytes: raft::options::IN_FLIGHT_BYTES,
        allows_log_reversion: true,
        listen_before_founding: founding_delay(config),
        auto_join: config.auto_join.then_some(AUTO_JOIN_DELAY),
    }
}

/// Returns how long a fresh server listens for an existing cluster. A single server without a key, and a cluster on
/// loopback addresses, start at once.
fn founding_delay(config: &Config) -> Duration {
    let advertised = &config.peer_advertise;
    let is_loopback = advertised.starts_with("localhost:")
        || advertised.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_loopback());
    let listens = match config.derived.bootstrap {
        Bootstrap::Alone => config.cluster_key_file.is_some(),
        Bootstrap::Join | Bootstrap::Expect { .. } => !is_loopback,
    };
    if listens { FOUNDING_DELAY } else { Duration::ZERO }
}

/// Returns the gossip options, if gossip is on.
fn gossip(config: &Config, keys: Option<&KeySource>) -> Option<GossipOptions> {
    config.gossip.then(|| GossipOptions {
        profile: match config.gossip_profile {
            GossipProfile::Local => TimingProfile::Local,
            GossipProfile::Lan => TimingProfile::Lan,
            GossipProfile::Wan => TimingProfile::Wan,
        },
        keyring: keys.map(|keys| keys.keyring(GossipKeys::default())),
        seeds: config.derived.seeds.clone(),
        http_address: http_address(config),
        labels: config.derived.labels.clone(),
    })
}

/// Returns the address for clients on other machines: the one it listens at, or, if that is every address, the
/// host that it advertises to its peers.
fn http_address(config: &Config) -> String {
    let host = config.peer_advertise.rsplit_once(':').map_or("", |(host, _)| host);
    if config.listen.ip().is_unspecified() && !host.is_empty() {
        format!("{host}:{}", config.listen.port())
    } else {
        config.listen.to_string()
    }
}

fn bootstrap(DerivedConfig { bootstrap, seeds, .. }: &DerivedConfig) -> raft::BootstrapMode {
    match bootstrap.clone() {
        Bootstrap::Alone => raft::BootstrapMode::Alone,
        Bootstrap::Join => raft::BootstrapMode::Join { seeds: seeds.clone() },
        Bootstrap::Expect { voters, seeds, only } => {
            raft::BootstrapMode::Expect { voters, seeds, only }
        }
    }
}

fn http_options(
    config: &Config,
    control: Option<&Arc<ServerControl>>,
    access: Option<FileTokens>,
) -> HttpOptions {
    let hold = Duration::from_millis(config.hold_ms);
    let bytes = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
    // The HTTP server checks the address again, and refuses any exposure that wasn't accepted.
    let is_exposed = config.insecure && !config.listen.ip().is_loopback();
    HttpOptions {
        listen: config.listen,
        exposure: if is_exposed { Exposure::Insecure } else { Exposure::LoopbackOnly },
        access,
        host_names: config.host_names.clone(),
        tls: None,
        limits: http::Limits {
            body_bytes_max: bytes(config.max_body_bytes),
            connections_max: bytes(descriptors::connections_max(config.max_connections)),
            hold: control.map_or_else(|| LeaderWaitTimeout::new(hold), |control| control.hold()),
            // Without a console the only clients are in this process, and have finished.
            shutdown_grace: control
                .map_or(Duration::ZERO, |_| http::Limits::default().shutdown_grace),
            idle_timeout: Duration::from_millis(config.idle_ms),
            drain_timeout: Duration::from_millis(config.drain_ms),
            ..http::Limits::default()
        },
        operator: control.map(|control| Arc::clone(control) as Arc<dyn http::ProcessControl>),
    }
}

/// Returns exit code 2 if other options would help, and 1 if the disk or its content is the cause.
pub(crate) fn open_failure(error: &OpenError, data_dir: &Path) -> Failure {
    let (exit, code) = match error {
        OpenError::Raft(error) => match error {
            raft::OpenError::WrongDirectory { .. } => (Exit::USAGE, "wrong_directory"),
            raft::OpenError::Locked { .. } => (Exit::USAGE, "directory_in_use"),
            raft::OpenError::Listen { .. } => (Exit::USAGE, "address_unavailable"),
            raft::OpenError::Options(_) => (Exit::USAGE, "invalid_configuration"),
            raft::OpenError::Corrupt { .. } => (Exit::FAILED, "corrupt"),
            raft::OpenError::DataLost { .. } => (Exit::FAILED, "data_lost"),
            raft::OpenError::Io { source, .. } if is_bad_location(source.kind()) => {
                (Exit::USAGE, "directory_unusable")
            }
            raft::OpenError::Io { .. } => (Exit::FAILED, "io"),
        },
        OpenError::Threads(_) => (Exit::FAILED, "threads"),
        OpenError::Gossip(_) => (Exit::USAGE, "address_unavailable"),
    };
    let failure = Failure::new(exit, code, error.to_string());
    let OpenError::Raft(raft::OpenError::Io { source, .. }) = error else { return failure };
    // Another directory would start an empty server, so that is only advised where there is no data.
    let advice = match source.kind() {
        io::ErrorKind::PermissionDenied => files::advice_for_denied(data_dir),
        io::ErrorKind::ReadOnlyFilesystem if data_dir.is_dir() => {
            "make it writable: check how it is mounted and, under systemd, `ReadWritePaths=`"
                .to_owned()
        }
        kind if is_bad_location(kind) => "choose a writable directory with --data-dir".to_owned(),
        _ => return failure,
    };
    failure.map_message(|reason| format!("{reason}: {advice}"))
}

/// Like [`open_failure`], with the way out for a server whose data is damaged.
fn start_failure(error: &OpenError, config: &Config) -> Failure {
    use raft::OpenError::{Corrupt, DataLost};
    let failure = open_failure(error, &config.data_dir);
    let OpenError::Raft(Corrupt { .. } | DataLost { .. }) = error else { return failure };
    let replace = RemedyCommand::on("replace-voter", &config.node_id)
        .option("--peer-addr", &config.peer_advertise);
    let [backup, restore] = ["backup", "restore"].map(|verb| {
        RemedyCommand::new(verb).option("--data-dir", &config.data_dir.display()).flag("FILE")
    });
    failure.map_message(|reason| {
        format!(
            "{reason}. This server could lose acknowledged jobs, so it doesn't start. Don't repair its files by hand. \
             If a majority of the voters still have their data, move the directory away, start this server again, and run \
             {replace} on another server. Otherwise, save what is left with {backup}, move the directory away, and run \
             {restore} with this server's settings"
        )
    })
}

/// Whether the directory's location or owner is the cause, and not the disk.
fn is_bad_location(kind: io::ErrorKind) -> bool {
    matches!(
        kind,
        io::ErrorKind::PermissionDenied
            | io::ErrorKind::NotADirectory
            | io::ErrorKind::AlreadyExists
            | io::ErrorKind::ReadOnlyFilesystem
    )
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use membership::Keyring;
    use raft::{LifelineTiming, Timing};
    use state::{Cancel, Command, JobId};
    use tls::ClusterKey;

    use super::*;
    use crate::config::{Audience, ConfigFile, ProcessEnvironment, RawConfig};

    /// An address that other machines reach is served only if the user accepted that. Accepting it changes
    /// nothing for loopback addresses.
    #[test]
    fn only_an_accepted_open_address_is_exposed() {
        let config = |listen: &str| {
            let flags = [
                ("data_dir", "/d".to_owned()),
                ("listen", listen.to_owned()),
                ("insecure", "true".to_owned()),
                ("gossip", "off".to_owned()),
            ];
            let environment = ProcessEnvironment::default();
            let raw =
                RawConfig::layered(Audience::Server, &flags, ConfigFile::default(), &environment);
            Config::resolve(&raw, &environment).unwrap()
        };
        let (closed, open) = (config("127.0.0.1:9000"), config("10.1.2.3:9000"));
        assert_eq!(http_options(&closed, None, None).exposure, Exposure::LoopbackOnly);
        assert_eq!(http_options(&open, None, None).exposure, Exposure::Insecure);
        let not_accepted = Config { insecure: false, ..open };
        assert_eq!(http_options(&not_accepted, None, None).exposure, Exposure::LoopbackOnly);
    }

    // Situation: there is a cluster key and no gossip key. Claim: gossip stays unencrypted on loopback, where servers without
    // the cluster key must be able to read it.
    #[test]
    fn the_cluster_key_seals_only_gossip_that_other_machines_reach() {
        let key = || ClusterKey::derive(&[7; 32]);
        let keyring = |peer_listen: &str| {
            let flags = [
                ("data_dir", "/d".to_owned()),
                ("peer_listen", peer_listen.to_owned()),
                ("insecure", "true".to_owned()),
                ("cluster_key_file", "/k".to_owned()),
            ];
            let environment = ProcessEnvironment::default();
            let raw =
                RawConfig::layered(Audience::Server, &flags, ConfigFile::default(), &environment);
            let config = Config::resolve(&raw, &environment).unwrap();
            gossip(&config, KeySource::new(&config, vec![key()]).unwrap().as_ref()).unwrap().keyring
        };
        assert_eq!(keyring("127.0.0.1:9000"), None);
        let derived = Keyring::new(vec![key().gossip_key(0)]);
        assert_eq!(keyring("10.1.2.3:9000"), Some(derived));
    }

    #[test]
    fn a_loopback_cluster_and_a_single_server_without_a_key_are_founded_at_once() {
        let waits = |flags: &[(&'static str, &str)]| {
            let flags = flags.iter().chain(&[("data_dir", "/d")]);
            let flags: Vec<_> = flags.map(|(key, value)| (*key, (*value).to_owned())).collect();
            let environment = ProcessEnvironment::default();
            let raw =
                RawConfig::layered(Audience::Server, &flags, ConfigFile::default(), &environment);
            let config = Config::resolve(&raw, &environment).unwrap();
            !raft_options(&config).listen_before_founding.is_zero()
        };
        let key = ("cluster_key_file", "/k");
        let (three, join) = (("bootstrap_expect", "3"), ("join", "127.0.0.1:9001"));
        assert!(!waits(&[]) && waits(&[key]));
        assert!(!waits(&[three, join]) && !waits(&[three, join, key]));
        assert!(!waits(&[three, join, key, ("peer_advertise", "localhost:8771")]));
        assert!(waits(&[three, join, ("peer_advertise", "n1.example:8771")]));
    }

    #[test]
    fn what_balancers_need_reaches_the_server() {
        let flags = [
            ("data_dir", "/d".to_owned()),
            ("idle_ms", "620s".to_owned()),
            ("host_names", "queue.example.org".to_owned()),
        ];
        let environment = ProcessEnvironment::default();
        let raw = RawConfig::layered(Audience::Server, &flags, ConfigFile::default(), &environment);
        let options = http_options(&Config::resolve(&raw, &environment).unwrap(), None, None);
        assert_eq!(options.limits.idle_timeout, Duration::from_secs(620));
        assert_eq!(options.host_names, ["queue.example.org"]);
    }

    #[test]
    fn a_directory_or_port_that_cannot_be_had_is_usage_and_corruption_is_a_failure() {
        let dir = PathBuf::from("d");
        let io =
            |kind: io::ErrorKind| raft::OpenError::Io { action: "x".into(), source: kind.into() };
        let reason = String::new();
        for (error, exit) in [
            (raft::OpenError::Locked { dir: dir.clone() }, Exit::USAGE),
            (
                raft::OpenError::WrongDirectory { dir: dir.clone(), reason: reason.clone() },
                Exit::USAGE,
            ),
            (raft::OpenError::Options(reason.clone()), Exit::USAGE),
            (io(io::ErrorKind::PermissionDenied), Exit::USAGE),
            (io(io::ErrorKind::StorageFull), Exit::FAILED),
            (raft::OpenError::Corrupt { file: dir, offset: 1, reason }, Exit::FAILED),
        ] {
            let text = error.to_string();
            assert_eq!(open_failure(&OpenError::Raft(error), Path::new("d")).exit, exit, "{text}");
        }
    }

    #[tokio::test]
    async fn a_port_in_use_is_named_with_its_setting() {
        let taken = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = taken.local_addr().unwrap();
        let failure = reserve("listen", address).unwrap_err();
        assert_eq!(
            failure.render(false),
            format!("error: listen: {address} is in use by another process\n")
        );
        assert_eq!(failure.exit, Exit::USAGE);
    }

    // Situation: two servers are given one port, and both are still opening. Claim: clients are refused
    // meanwhile, one of the two listens, and the other says what is in its way.
    #[tokio::test]
    async fn a_port_is_refused_to_clients_until_its_node_is_open_and_has_one_owner() {
        let first = reserve("listen", "127.0.0.1:0".parse().unwrap()).unwrap();
        let address = first.local_addr().unwrap();
        let refused = tokio::net::TcpStream::connect(address).await.unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);
        let second = reserve("listen", address).unwrap();
        let listener = listen(first, address).unwrap();
        tokio::net::TcpStream::connect(address).await.unwrap();
        let failure = listen(second, address).unwrap_err();
        assert_eq!(
            failure.render(false),
            format!("error: listen: {address} is in use by another process\n")
        );
        drop(listener);
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "slow"]
    async fn a_server_whose_disk_hangs_gives_up_its_stop() {
        let folder = tempfile::tempdir().unwrap();
        let flags = [
            ("data_dir", folder.path().display().to_string()),
            ("listen", test_support::free_ports(2).to_string()),
            ("gossip", "off".to_owned()),
            ("drain_ms", "0".to_owned()),
        ];
        let environment = ProcessEnvironment::default();
        let raw = RawConfig::layered(Audience::Server, &flags, ConfigFile::default(), &environment);
        let config = Config::resolve(&raw, &environment).unwrap();
        let disk = raft::disk::HangingDisk::default();
        let platform =
            SystemInterfaces { disk: Arc::new(disk.clone()), ..SystemInterfaces::system() };
        let server = Box::pin(Server::start(&config, None, platform)).await.unwrap();

        // Even a rejected command is written to the log.
        let write = async || {
            let cancel = Command::Cancel(Cancel { job: JobId::parse("none").unwrap() });
            server.handle.submit(vec![cancel], Duration::from_secs(30)).await
        };
        write().await.unwrap();
        disk.set_hanging(true);
        assert!(!matches!(timeout(Duration::from_secs(1), write()).await, Ok(Ok(_))));

        let stopped = Box::pin(server.stop()).await;
        disk.set_hanging(false);
        let failure = stopped.unwrap_err();
        assert!(failure.is("stop_timeout"));
        assert_eq!(failure.exit, Exit::FAILED);
    }

    // The numbers stand in `raft::Timing`. Claim: each choice gets those that are meant for it.
    #[test]
    fn the_timers_follow_from_the_preset_and_the_lifeline() {
        let options = |timing: &str, has_lifeline: bool| {
            let flags = [
                ("data_dir", "/d".to_owned()),
                ("timing", timing.to_owned()),
                ("lifeline", has_lifeline.to_string()),
            ];
            let environment = ProcessEnvironment::default();
            let raw =
                RawConfig::layered(Audience::Server, &flags, ConfigFile::default(), &environment);
            let config = Config::resolve(&raw, &environment).unwrap();
            let raft::Options { timing, lifeline, .. } = node_options(&config, None, None).raft;
            (timing, lifeline)
        };
        assert_eq!(options("lan", false), (Timing::lan(), None));
        let beside = (Timing::lan_beside_lifeline(), Some(LifelineTiming::lan()));
        assert_eq!(options("lan", true), beside);
        assert_eq!(options("wide", false), (Timing::wide(), None));
        assert_eq!(options("wide", true), (Timing::wide(), Some(LifelineTiming::wide())));
    }
}
