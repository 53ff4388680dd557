//! Nodes whose resolver fails, or whose system calls hang.

use std::{
    io,
    net::SocketAddr,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering::SeqCst},
    },
    thread,
    time::{Duration, Instant},
};

use raft::{Connection, Listener, Net, OsNet, net::BoxFuture};

use super::cluster::{Cluster, STEADY, TIMEOUT, eventually, submit};
use crate::node::{
    DiskMeter, MemoryMeter, MemorySample, ProblemCode, Severity, SystemDiskMeter, samples::add,
};

/// The machine's network without DNS.
#[derive(Debug)]
struct NoDnsNet;

impl Net for NoDnsNet {
    fn resolve<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Vec<String>>> {
        Box::pin(async { Err(io::Error::other("try again")) })
    }

    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Connection>>> {
        OsNet.connect(address)
    }

    fn listen(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        OsNet.listen(address)
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn every_node_names_the_server_whose_resolver_fails() {
    let mut cluster = Cluster::with(3, |options| {
        options.raft.timing = STEADY;
        options.raft.advertise = format!("localhost:{}", options.raft.listen.port());
    })
    .await;
    let broken = cluster.followers().await[0];
    cluster.stop(broken).await;
    cluster.start_with(broken, |environment| environment.raft.net = Arc::new(NoDnsNet)).await;
    for node in cluster.running() {
        let problem =
            || node.problems().into_iter().find(|problem| problem.code == ProblemCode::DnsFailing);
        eventually("the problem", async || problem().is_some()).await;
        let problem = problem().unwrap();
        assert!(problem.text.contains("can't resolve localhost (try again)"), "{}", problem.text);
        assert_eq!((problem.subject, problem.severity), (format!("n{broken}"), Severity::Warning));
    }
    cluster.end().await;
}

/// Measures the disk and the memory, or hangs like a dead mount.
#[derive(Debug, Default)]
struct HangingMeter {
    is_hung: AtomicBool,
    /// The number of calls that hang now.
    waiting: AtomicU32,
}

impl HangingMeter {
    fn pass(&self) {
        let start = Instant::now();
        self.waiting.fetch_add(1, SeqCst);
        while self.is_hung.load(SeqCst) && start.elapsed() < TIMEOUT {
            thread::sleep(Duration::from_millis(10));
        }
        self.waiting.fetch_sub(1, SeqCst);
    }
}

impl DiskMeter for HangingMeter {
    fn free_bytes(&self, directory: &Path) -> io::Result<u64> {
        self.pass();
        SystemDiskMeter.free_bytes(directory)
    }
}

impl MemoryMeter for HangingMeter {
    fn now(&self) -> io::Result<MemorySample> {
        self.pass();
        Ok(MemorySample { process_bytes: 0, machine_bytes: 8 << 30, available_bytes: 8 << 30 })
    }

    fn limit_bytes(&self) -> Option<u64> {
        None
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_node_serves_while_statfs_and_the_memory_files_hang() {
    let mut cluster = Cluster::with(1, |options| {
        (options.disk_reserve_bytes, options.memory_max_bytes) = (1, None);
    })
    .await;
    let meter = Arc::new(HangingMeter::default());
    cluster.stop(0).await;
    cluster
        .start_with(0, |environment| {
            environment.space = meter.clone();
            environment.memory = meter.clone();
        })
        .await;
    meter.is_hung.store(true, SeqCst);
    eventually("both hang", async || meter.waiting.load(SeqCst) == 2).await;
    submit(cluster.node(0), add("a")).await.result.unwrap();
    assert_eq!(meter.waiting.load(SeqCst), 2);
    meter.is_hung.store(false, SeqCst);
    cluster.end().await;
}
