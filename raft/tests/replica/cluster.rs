//! The nodes of these tests. They run in this process, with loopback TCP and temporary directories.

use std::{
    collections::BTreeSet,
    future::ready,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use raft::{
    BootstrapMode, CallHandler, Disk, Environment, Net, OpenError, Options, OsNet, Peer, PeerId,
    ProposeError, Replica, Role, Status, Timing, disk::OsDisk, net::BoxFuture,
};
use tempfile::TempDir;
use test_support::{free_address, wait_for_async};
use tokio::time::timeout;

use crate::register::{Register, WriteOutcome};

/// The timeout for each step, long enough for a busy machine.
pub(crate) const TIMEOUT: Duration = Duration::from_mins(2);

/// Timers under which a stall of the machine neither ends a leader's lease nor fails a dial. For tests that need
/// the same leader throughout.
pub(crate) const STEADY: Timing =
    Timing { heartbeat_ms: 30, election_min_ms: 2_000, election_max_ms: 2_500 };

/// Waits until `condition` holds.
pub(crate) async fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    wait_for_async(what, TIMEOUT, || ready(condition())).await;
}

/// A handler that responds with the request itself, or with the caller's id, or never.
#[derive(Debug)]
pub(crate) struct EchoHandler {
    /// The number of unfinished requests.
    pub(crate) alive: Arc<AtomicU64>,
}

struct InFlightGuard(Arc<AtomicU64>);

impl Drop for InFlightGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

impl CallHandler for EchoHandler {
    fn on_call(
        &self,
        from: PeerId,
        request: Bytes,
        _remaining: Duration,
    ) -> BoxFuture<'static, Bytes> {
        self.alive.fetch_add(1, Ordering::SeqCst);
        let alive = InFlightGuard(self.alive.clone());
        Box::pin(async move {
            let _alive = alive;
            match &request[..] {
                b"who am I" => from.to_le_bytes().to_vec().into(),
                b"never" => std::future::pending().await,
                _ => request,
            }
        })
    }
}

/// A node. Its options and directory stay the same when it restarts.
pub(crate) struct Node {
    pub(crate) options: Options,
    pub(crate) calls: Arc<AtomicU64>,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) net: Arc<dyn Net>,
    _directory: TempDir,
    replica: Option<Replica<Register>>,
}

impl Node {
    /// Creates a node that has never run, with a new directory and port.
    pub(crate) fn new(label: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let address = free_address();
        let options = Options {
            cluster: "test".to_owned(),
            label: label.to_owned(),
            data_dir: directory.path().to_owned(),
            listen: address,
            advertise: address.to_string(),
            bootstrap: BootstrapMode::Alone,
            timing: Timing { heartbeat_ms: 30, election_min_ms: 150, election_max_ms: 300 },
            lifeline: None,
            segment_bytes: 1 << 20,
            snapshot_log_bytes: 64 << 20,
            kept_entries: 1_000_000,
            in_flight_bytes: raft::options::IN_FLIGHT_BYTES,
            allows_log_reversion: true,
            listen_before_founding: Duration::ZERO,
            auto_join: None,
        };
        let (disk, net) = (Arc::new(OsDisk), Arc::new(OsNet));
        Self { options, calls: Arc::default(), disk, net, _directory: directory, replica: None }
    }

    /// Opens the node's replica.
    pub(crate) async fn try_start(&mut self) -> Result<(), OpenError> {
        static SEED: AtomicU64 = AtomicU64::new(1);
        let seed = SEED.fetch_add(1, Ordering::Relaxed) << 32 | u64::from(std::process::id());
        let environment = Environment { disk: self.disk.clone(), net: self.net.clone(), seed };
        let calls = Arc::new(EchoHandler { alive: self.calls.clone() });
        let opened = Replica::open(self.options.clone(), environment, Register::default(), calls);
        self.replica = Some(opened.await?);
        Ok(())
    }

    pub(crate) async fn start(&mut self) {
        self.try_start().await.unwrap();
    }

    pub(crate) async fn stop(&mut self) {
        self.replica.take().expect("it runs").stop().await;
    }

    pub(crate) fn replica(&self) -> &Replica<Register> {
        self.replica.as_ref().expect("it runs")
    }

    pub(crate) fn is_running(&self) -> bool {
        self.replica.is_some()
    }

    pub(crate) fn status(&self) -> Status {
        self.replica().status_now()
    }

    pub(crate) fn peer(&self) -> Peer {
        self.status().me
    }

    pub(crate) fn register(&self) -> Register {
        self.replica().read_machine(Clone::clone)
    }
}

/// Creates fresh nodes that each expect `voters` voters. Each has the addresses of the first
/// `seeds` nodes as its seeds.
pub(crate) fn fresh(count: usize, voters: usize, seeds: usize) -> Vec<Node> {
    let mut nodes: Vec<Node> = (0..count).map(|number| Node::new(&format!("n{number}"))).collect();
    let seeds: Vec<String> =
        nodes.iter().take(seeds).map(|node| node.options.advertise.clone()).collect();
    for node in &mut nodes {
        node.options.bootstrap = BootstrapMode::Expect { voters, seeds: seeds.clone(), only: None };
    }
    nodes
}

/// Starts three voters and waits until they have a leader.
pub(crate) async fn three() -> Vec<Node> {
    three_with(|_| {}).await
}

/// Starts three voters with the [`STEADY`] timers.
pub(crate) async fn steady_three() -> Vec<Node> {
    three_with(|options| options.timing = STEADY).await
}

/// Starts three voters with changed options.
pub(crate) async fn three_with(change: impl Fn(&mut Options)) -> Vec<Node> {
    let mut nodes = fresh(3, 3, 1);
    for node in &mut nodes {
        change(&mut node.options);
        node.start().await;
    }
    leader(&nodes).await;
    nodes
}

/// Waits until the running nodes agree on a leader, and returns its position in `nodes`.
pub(crate) async fn leader(nodes: &[Node]) -> usize {
    let mut found = None;
    eventually("one leader that all running nodes know", || {
        let running: Vec<_> = nodes.iter().filter(|node| node.is_running()).collect();
        let known: BTreeSet<_> = running.iter().map(|node| node.status().leader).collect();
        found = nodes.iter().position(|node| {
            node.is_running() && node.status().role == Role::Leader && {
                let me = Some(node.peer());
                known.len() == 1 && known.contains(&me)
            }
        });
        found.is_some()
    })
    .await;
    found.unwrap()
}

/// Writes through the current leader, and retries until the write has certainly succeeded.
pub(crate) async fn write(nodes: &[Node], value: &str) -> WriteOutcome {
    let written = async {
        loop {
            let leader = leader(nodes).await;
            match nodes[leader].replica().propose(Bytes::copy_from_slice(value.as_bytes())).await {
                Ok(written) => return written,
                Err(ProposeError::NotLeader { .. } | ProposeError::Unknown) => {}
                Err(error) => panic!("{error}"),
            }
        }
    };
    timeout(TIMEOUT, written).await.expect("not in time: a write")
}

/// Waits until all running nodes have applied `index` and have equal registers.
pub(crate) async fn converged(nodes: &[Node], index: u64) {
    let running: Vec<_> = nodes.iter().filter(|node| node.is_running()).collect();
    for node in &running {
        let applied = timeout(TIMEOUT, node.replica().wait_applied(index)).await;
        applied.expect("not in time: applied").unwrap();
    }
    eventually("equal registers", || {
        let registers: Vec<_> = running.iter().map(|node| node.register()).collect();
        registers.windows(2).all(|pair| pair[0] == pair[1])
    })
    .await;
}
