//! Nodes with HTTP servers, and a client that sends requests unchanged.

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, SocketAddr},
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use membership::TimingProfile;
use quorate::{
    http::{
        FileTokens, HttpOptions, LeaderWaitTimeout, Limits, ProcessControl, Server, Tls, serve,
    },
    node::{
        self, Archive, Clock, Consistency, DiskMeter, GossipOptions, Handle, MachineClock,
        MemoryMeter, NoArchive, Node, NodeOptions, RaftRuntimeChoice, SystemDiskMeter,
        SystemMemoryMeter,
    },
};
use raft::{BootstrapMode, Disk, OsNet, Timing, disk::OsDisk};
use serde_json::{Value, json};
use tempfile::TempDir;
use test_support::{Outcome, free_address, wait_for_async};
use tls::{ClusterKey, ServerIdentity};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    net::TcpStream,
    sync::oneshot,
    time::{sleep, timeout},
};
use tokio_rustls::{
    TlsConnector,
    client::TlsStream,
    rustls::{
        ClientConfig, RootCertStore,
        pki_types::{CertificateDer, pem::PemObject as _},
    },
};

/// Longer than anything here takes on a working machine.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);
/// How long a request may take unless it says otherwise. The usual 5 s are too few for a large request on a busy machine.
const HOLD: Duration = Duration::from_secs(25);
/// With the usual silence of 120 ms, a busy machine has leaders replaced. One that has stopped is still missed at once.
const LIFELINE: raft::LifelineTiming = raft::LifelineTiming { ping_ms: 100, silence_ms: 3_000 };

/// The pause between two checks of a condition. Without it, the checks take the processor from the nodes.
pub(crate) async fn pause() {
    sleep(Duration::from_millis(5)).await;
}

/// Polls until `check` returns `true` or a value.
pub(crate) async fn eventually<O: Outcome, F: Future<Output = O>>(
    what: &str,
    check: impl Fn() -> F,
) -> O::Value {
    wait_for_async(what, TIMEOUT, check).await
}

/// The machine's clock, plus the time that a test has skipped.
#[derive(Debug)]
pub(crate) struct SkippingClock {
    machine: MachineClock,
    ahead_ms: AtomicU64,
}

impl SkippingClock {
    pub(crate) fn start() -> Arc<Self> {
        Arc::new(Self { machine: MachineClock::start(), ahead_ms: AtomicU64::new(0) })
    }

    pub(crate) fn skip(&self, ms: u64) {
        self.ahead_ms.fetch_add(ms, Ordering::Relaxed);
    }
}

impl Clock for SkippingClock {
    fn monotonic_ms(&self) -> u64 {
        self.machine.monotonic_ms() + self.ahead_ms.load(Ordering::Relaxed)
    }

    fn wall_ms(&self) -> u64 {
        self.machine.wall_ms() + self.ahead_ms.load(Ordering::Relaxed)
    }
}

/// The options of a node.
pub(crate) struct Setup {
    pub(crate) http: Limits,
    /// The access tokens.
    pub(crate) access: Option<FileTokens>,
    /// The number of the cluster key. With a key, requests use TLS, and a new cluster is closed.
    pub(crate) key: Option<u8>,
    pub(crate) node: node::Limits,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) space: Arc<dyn DiskMeter>,
    pub(crate) disk_reserve_bytes: u64,
    pub(crate) logs_max_bytes: u64,
    pub(crate) memory: Arc<dyn MemoryMeter>,
    pub(crate) archive: Arc<dyn Archive>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) bootstrap: BootstrapMode,
    pub(crate) timing: Timing,
    pub(crate) label: String,
    /// The address for other nodes.
    pub(crate) peer: SocketAddr,
    /// The first gossip members to contact; `None` turns gossip off.
    pub(crate) gossip: Option<Vec<String>>,
    /// The process that carries out operators' calls.
    pub(crate) operator: Option<Arc<dyn ProcessControl>>,
    /// Whether the cluster stays at the oldest version of the log that it serves.
    pub(crate) hold_upgrade: bool,
}

impl Default for Setup {
    /// A cluster with a single voter.
    fn default() -> Self {
        Self {
            http: Limits::default(),
            access: None,
            key: None,
            node: node::Limits::default(),
            disk: Arc::new(OsDisk),
            space: Arc::new(SystemDiskMeter),
            disk_reserve_bytes: 0,
            logs_max_bytes: 1 << 30,
            memory: Arc::new(SystemMemoryMeter),
            archive: Arc::new(NoArchive),
            clock: Arc::new(MachineClock::start()),
            bootstrap: BootstrapMode::Alone,
            timing: Timing { heartbeat_ms: 50, election_min_ms: 150, election_max_ms: 300 },
            label: "n1".to_owned(),
            peer: (Ipv4Addr::LOCALHOST, 0).into(),
            gossip: None,
            operator: None,
            hold_upgrade: false,
        }
    }
}

impl Setup {
    /// Three voters of one cluster. Their timeouts are long, so that a busy machine causes no elections.
    pub(crate) fn three() -> Vec<Self> {
        let peers = [(); 3].map(|()| free_address());
        let seeds: Vec<_> = peers.iter().map(ToString::to_string).collect();
        let bootstrap = BootstrapMode::Expect { voters: 3, seeds, only: None };
        let setup = |(number, peer)| Self {
            timing: Timing { heartbeat_ms: 200, election_min_ms: 1000, election_max_ms: 2000 },
            bootstrap: bootstrap.clone(),
            label: format!("n{}", number + 1),
            peer,
            ..Self::default()
        };
        peers.into_iter().enumerate().map(setup).collect()
    }

    /// Starts the node without waiting until it is ready.
    pub(crate) async fn start(self) -> TestNode {
        let directory = tempfile::tempdir().unwrap();
        let mut options = HttpOptions::new(([127, 0, 0, 1], 0).into());
        options.limits = Limits { hold: LeaderWaitTimeout::new(HOLD), ..self.http.clone() };
        options.access.clone_from(&self.access);
        options.tls = self.key.map(certificates);
        let key = self.key;
        options.operator.clone_from(&self.operator);
        let handle = self.open(&directory).await;
        let (stop, stopped) = oneshot::channel();
        let server = serve(options, handle.clone(), async { _ = stopped.await }).await.unwrap();
        let address = server.local_addr();
        let (stop, server) = (Some(stop), Some(server));
        TestNode { address, handle, key, stop, server, directory }
    }

    async fn open(self, directory: &TempDir) -> Handle {
        let raft = raft::Options {
            cluster: "test".to_owned(),
            label: self.label,
            data_dir: directory.path().join("node"),
            listen: self.peer,
            advertise: self.peer.to_string(),
            bootstrap: self.bootstrap,
            timing: self.timing,
            lifeline: Some(LIFELINE),
            segment_bytes: 1 << 20,
            snapshot_log_bytes: 64 << 20,
            kept_entries: 1000,
            in_flight_bytes: raft::options::IN_FLIGHT_BYTES,
            allows_log_reversion: true,
            listen_before_founding: Duration::ZERO,
            auto_join: None,
        };
        // The replica's id depends on the seed.
        let seed = u64::from(self.peer.port());
        let environment = node::Environment {
            raft: raft::Environment { disk: self.disk, net: Arc::new(OsNet), seed },
            datagrams: Arc::new(membership::OsDatagramNet),
            clock: self.clock,
            space: self.space,
            memory: self.memory,
            archive: self.archive,
        };
        let disk_reserve_bytes = self.disk_reserve_bytes;
        let gossip = self.gossip.map(|seeds| GossipOptions {
            // Long timeouts, so that a busy machine makes no node look dead.
            profile: TimingProfile::Wan,
            keyring: None,
            seeds,
            http_address: "127.0.0.1:8770".to_owned(),
            labels: [("rack".to_owned(), "a".to_owned())].into(),
        });
        let options = NodeOptions {
            raft,
            limits: self.node,
            disk_reserve_bytes,
            memory_max_bytes: None,
            logs_max_bytes: self.logs_max_bytes,
            gossip,
            hold_upgrade: Arc::new(self.hold_upgrade.into()),
            has_cluster_key: self.key.is_some(),
            is_closed: Arc::default(),
        };
        Box::pin(Node::open(options, environment, RaftRuntimeChoice::Current)).await.unwrap()
    }
}

/// A node that listens on a free port.
pub(crate) struct TestNode {
    pub(crate) address: SocketAddr,
    pub(crate) handle: Handle,
    /// See [`Setup::key`].
    pub(crate) key: Option<u8>,
    stop: Option<oneshot::Sender<()>>,
    server: Option<Server>,
    pub(crate) directory: TempDir,
}

impl TestNode {
    pub(crate) async fn start() -> Self {
        Self::with(Limits::default()).await
    }

    pub(crate) async fn with(limits: Limits) -> Self {
        let site = Setup { http: limits, ..Setup::default() }.start().await;
        site.until_ready().await;
        site
    }

    /// Waits until the cluster uses the newest version of the log.
    pub(crate) async fn until_upgraded(&self) {
        let has_switched = async || {
            let version = self.handle.log_version();
            version.in_force == version.known
        };
        eventually("the cluster switches", has_switched).await;
    }

    pub(crate) async fn until_ready(&self) {
        let ready = async {
            // This read waits for a leader, so no polling is needed.
            _ = self.handle.read(Consistency::Linearizable, TIMEOUT, |_| ()).await;
            while self.get("/ready").await.status != 200 {
                pause().await;
            }
        };
        let in_time = timeout(TIMEOUT, ready).await;
        assert!(in_time.is_ok(), "the node does not get ready: {:?}", self.handle.status());
    }

    /// Sends a POST and reads its answer.
    pub(crate) async fn post(&self, path: &str, body: &str) -> Reply {
        self.send("POST", path, &[], body.as_bytes()).await
    }

    /// Sends a POST that must succeed, and returns its JSON.
    pub(crate) async fn done(&self, path: &str, body: &str) -> Value {
        let reply = self.post(path, body).await;
        assert!(reply.status < 300, "{path} {body}: {reply:?}");
        reply.json()
    }

    pub(crate) async fn put(&self, path: &str, body: &str) -> Reply {
        self.send("PUT", path, &[], body.as_bytes()).await
    }

    /// Sends a POST that must succeed, and returns its JSON.
    pub(crate) async fn call(&self, path: &str, body: Value) -> Value {
        self.done(path, &body.to_string()).await
    }

    /// Adds a job. Returns the answer.
    pub(crate) async fn add(&self, job: Value) -> Value {
        self.call("/work/add", job).await
    }

    /// Claims any job for `w1`. Returns `Null` if there is none.
    pub(crate) async fn claim(&self) -> Value {
        self.call("/work/claim", json!({"node_id": "w1"})).await["work"].clone()
    }

    /// Claims the next job for `w1`, and waits for it.
    pub(crate) async fn claim_soon(&self) -> Value {
        self.call("/work/claim", json!({"node_id": "w1", "wait_ms": "20s"})).await["work"].clone()
    }

    /// Sends a call with the token of this job.
    pub(crate) async fn settle(&self, verb: &str, work: &Value, extra: Value) -> Value {
        let mut body = json!({"work_id": work["work_id"], "token": work["token"]});
        body.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
        self.call(&format!("/work/{verb}"), body).await
    }

    /// Adds a job and ends it with this call.
    pub(crate) async fn end(&self, work_id: &str, state: &str) {
        let expires = if state == "expired" { json!(50) } else { Value::Null };
        self.add(json!({"work_id": work_id, "queue": "ending", "expires_in_ms": expires})).await;
        let claim = async || {
            let body = json!({"node_id": "w1", "queues": ["ending"]});
            self.call("/work/claim", body).await["work"].clone()
        };
        match state {
            "completed" => drop(self.settle("complete", &claim().await, json!({})).await),
            "failed" => {
                let why = json!({"retry": false, "error": "boom"});
                self.settle("fail", &claim().await, why).await;
            }
            "cancelled" => drop(self.call("/work/cancel", json!({"work_id": work_id})).await),
            _ => {}
        }
        assert_eq!(self.ended(work_id).await["state"], state);
    }

    /// Shows a job.
    pub(crate) async fn job(&self, work_id: &str) -> Value {
        let reply = self.get(&format!("/work/get/{work_id}")).await;
        assert_eq!(reply.status, 200, "{work_id}: {reply:?}");
        reply.json()
    }

    /// Waits until a field of the job has this value. Returns the job.
    pub(crate) async fn job_when(&self, work_id: &str, field: &str, value: Value) -> Value {
        let check = async || Some(self.job(work_id).await).filter(|job| job[field] == value);
        eventually(&format!("{work_id} has {field} {value}"), check).await
    }

    /// Waits until the job has ended. Returns the job.
    pub(crate) async fn ended(&self, work_id: &str) -> Value {
        let job = self.get(&format!("/work/get/{work_id}?wait_ms=30s")).await.json();
        assert!(job["ended_at_ms"].is_u64(), "{job}");
        job
    }

    /// Sends a POST that must fail because of this field.
    pub(crate) async fn refuses(&self, path: &str, body: Value, field: &str) {
        let details = self.post(path, &body.to_string()).await.failed(400, "invalid_argument");
        assert_eq!(details["field"], field, "{path} {body}");
    }

    pub(crate) async fn get(&self, path: &str) -> Reply {
        self.send("GET", path, &[], b"").await
    }

    pub(crate) async fn send(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> Reply {
        self.try_send(method, path, headers, body).await.expect("an answer")
    }

    /// Like [`TestNode::send`], but returns `None` if the server closes the connection without an answer.
    pub(crate) async fn try_send(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> Option<Reply> {
        let mut lines = vec![format!("{method} {path} HTTP/1.1"), "Connection: close".to_owned()];
        if !headers.iter().any(|(name, _)| *name == "Host") {
            lines.push("Host: localhost".to_owned());
        }
        lines.extend(headers.iter().map(|(name, value)| format!("{name}: {value}")));
        if method != "GET" {
            lines.push(format!("Content-Length: {}", body.len()));
        }
        let request = [lines.join("\r\n").as_bytes(), b"\r\n\r\n", body].concat();
        self.raw(&request).await
    }

    /// Sends these bytes and reads one answer. Returns `None` if the server closes the connection without an answer.
    pub(crate) async fn raw(&self, bytes: &[u8]) -> Option<Reply> {
        let stream = TcpStream::connect(self.address).await.unwrap();
        match self.key {
            None => exchange(stream, bytes).await,
            Some(number) => {
                let stream = Box::pin(encrypted(stream, number, b"http/1.1")).await;
                Box::pin(exchange(stream, bytes)).await
            }
        }
    }

    /// Like [`TestNode::send`], but never with TLS.
    pub(crate) async fn send_in_clear(&self, call: &str, header: &str) -> Reply {
        let request = format!("{call} HTTP/1.1\r\nHost: localhost\r\n{header}\r\n\r\n");
        exchange(self.connect().await, request.as_bytes()).await.expect("an answer")
    }

    /// The header with the operator's token.
    pub(crate) fn operator(&self) -> (&'static str, String) {
        let key = key(self.key.expect("there is a cluster key"));
        ("Authorization", format!("Bearer {}", key.operator_token()))
    }

    pub(crate) async fn connect(&self) -> TcpStream {
        TcpStream::connect(self.address).await.unwrap()
    }

    /// Stops the server.
    pub(crate) fn begin_to_stop(&mut self) {
        drop(self.stop.take());
    }

    /// Stops the server, and waits until it has stopped.
    pub(crate) async fn stop_serving(&mut self) {
        self.begin_to_stop();
        let server = self.server.take().unwrap();
        timeout(TIMEOUT, server.stopped()).await.expect("it stops");
    }

    /// The current state of a job.
    pub(crate) async fn state_of(&self, work_id: &str) -> Value {
        self.get(&format!("/work/get/{work_id}")).await.json()["state"].clone()
    }
}

/// Starts three voters, and waits until they form a cluster with the newest version of the log.
pub(crate) async fn cluster(setups: Vec<Setup>) -> Vec<TestNode> {
    let mut sites = Vec::new();
    for setup in setups {
        sites.push(setup.start().await);
    }
    for site in &sites {
        site.until_ready().await;
        site.until_upgraded().await;
    }
    sites
}

/// A cluster key.
pub(crate) fn key(number: u8) -> ClusterKey {
    ClusterKey::derive(&[number; 32])
}

fn certificates(number: u8) -> Tls {
    let keys = [key(number)];
    Tls::new(&keys, &ServerIdentity::new(&keys, "n1", &["127.0.0.1".to_owned()]).unwrap())
}

/// The certificate (PEM) of the authority of this key, and the name of its servers. They are kept, because deriving a key is slow.
fn authority(number: u8) -> (String, String) {
    static KNOWN: Mutex<BTreeMap<u8, (String, String)>> = Mutex::new(BTreeMap::new());
    let derive = || {
        let key = key(number);
        (key.authority_pem(), key.server_name().to_owned())
    };
    KNOWN.lock().unwrap().entry(number).or_insert_with(derive).clone()
}

/// Begins TLS with a server that has this key.
#[expect(deprecated, reason = "aws-lc-rs makes the build much larger")]
pub(crate) async fn encrypted(
    stream: TcpStream,
    number: u8,
    protocol: &[u8],
) -> TlsStream<TcpStream> {
    let (pem, name) = authority(number);
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(pem.as_bytes()).unwrap()).unwrap();
    let provider = Arc::new(tokio_rustls::rustls::crypto::ring::default_provider());
    let mut config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.alpn_protocols = vec![protocol.to_vec()];
    let name = name.try_into().unwrap();
    TlsConnector::from(Arc::new(config)).connect(name, stream).await.unwrap()
}

async fn exchange(mut stream: impl AsyncRead + AsyncWrite + Unpin, bytes: &[u8]) -> Option<Reply> {
    // The server may answer and close the connection before it has read everything.
    _ = stream.write_all(bytes).await;
    _ = stream.flush().await;
    read_reply(&mut stream).await
}

/// Runs the work, and says whether the machine stalled meanwhile: a timer beside the work lost a tenth of a second in all. So
/// a server that is slow by its own fault is no stall.
pub(crate) async fn with_stall<T>(work: impl Future<Output = T>) -> (T, bool) {
    const TICK: Duration = Duration::from_millis(10);
    let (mut work, mut lost) = (std::pin::pin!(work), Duration::ZERO);
    loop {
        let began = std::time::Instant::now();
        let done = timeout(TICK, &mut work).await;
        lost += began.elapsed().saturating_sub(2 * TICK);
        if let Ok(done) = done {
            return (done, lost >= Duration::from_millis(100));
        }
    }
}

/// Starts a long poll for jobs of this queue. It outlasts [`TIMEOUT`], so a test fails if only its end brings a job.
pub(crate) async fn poll(site: &TestNode, worker: &str, queue: &str) -> TcpStream {
    poll_with(site, json!({"node_id": worker, "queues": [queue]})).await
}

/// Like [`poll`], with these fields of a claim.
pub(crate) async fn poll_with(site: &TestNode, mut claim: Value) -> TcpStream {
    claim["wait_ms"] = json!(60_000);
    let body = claim.to_string();
    let head = format!(
        "POST /work/claim HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    let mut stream = site.connect().await;
    stream.write_all(format!("{head}{body}").as_bytes()).await.unwrap();
    stream
}

/// An unchanged answer.
#[derive(Debug)]
pub(crate) struct Reply {
    pub(crate) status: u16,
    /// The headers, with names in lower case.
    pub(crate) headers: BTreeMap<String, String>,
    pub(crate) body: Vec<u8>,
}

impl Reply {
    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|fault| panic!("{fault}: {self:?}"))
    }

    /// Checks that this is the expected error of the table. Returns its details.
    pub(crate) fn failed(&self, status: u16, code: &str) -> Value {
        let json = self.json();
        assert_eq!((self.status, json["code"].as_str()), (status, Some(code)), "{json}");
        assert!(json["error"].as_str().is_some_and(|error| error.len() > 10), "{json}");
        assert!(json["retryable"].is_boolean() && json["applied"].is_string(), "{json}");
        assert_eq!(self.headers["content-type"], "application/json");
        assert!(status != 503 || self.headers.contains_key("retry-after"), "{json}");
        json["details"].clone()
    }
}

/// Reads one answer. Returns `None` if the connection ends before the head is complete.
pub(crate) async fn read_reply(stream: &mut (impl AsyncRead + Unpin)) -> Option<Reply> {
    let read = async {
        let mut bytes = Vec::new();
        let head_length = loop {
            if let Some(at) = bytes.windows(4).position(|window| window == b"\r\n\r\n") {
                break at + 4;
            }
            if stream.read_buf(&mut bytes).await.ok()? == 0 {
                return None;
            }
        };
        let head = String::from_utf8(bytes[..head_length].to_vec()).unwrap();
        let mut lines = head.lines();
        let status = lines.next()?.split(' ').nth(1)?.parse().unwrap();
        let headers: BTreeMap<_, _> = lines
            .filter_map(|line| line.split_once(": "))
            .map(|(name, value)| (name.to_lowercase(), value.to_owned()))
            .collect();
        let length: usize = headers["content-length"].parse().unwrap();
        let mut body = bytes[head_length..].to_vec();
        while body.len() < length {
            assert_ne!(stream.read_buf(&mut body).await.unwrap(), 0, "a whole body");
        }
        Some(Reply { status, headers, body })
    };
    timeout(TIMEOUT, read).await.expect("an answer or an end in time")
}

/// The ids of a list of jobs.
pub(crate) fn ids(items: &Value) -> Vec<&str> {
    items.as_array().unwrap().iter().map(|job| job["work_id"].as_str().unwrap()).collect()
}
