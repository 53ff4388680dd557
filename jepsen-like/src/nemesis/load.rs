//! Load as a fault: a burst of new connections at one node, which may also be short of CPU time. Healthy workers reconnect
//! to that node meanwhile, and must keep their jobs.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use hyper::Method;
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    task::{JoinSet, spawn_local},
    time::{sleep, timeout},
};

use super::{
    FaultEvidence, FaultParams, StartedFault,
    scripted::{self, QUEUE, require},
};
use crate::{
    background::BackgroundThread,
    cluster::{Cluster, FaultTarget},
    encryption::encryption,
    exit::RunError,
    http::{Connection, HttpResponse},
};

/// How long the load lasts, and how long the cluster then gets for a wrong verdict.
const LASTS: Duration = Duration::from_secs(5);
/// Each worker reconnects once during the load, one after the other.
const WORKERS: u32 = 40;
/// The connections of a wave, the pause between two waves, and how long a connection waits for its response. Together they
/// keep the harness below 1024 open files.
const WAVE: usize = 250;
const WAVE_PAUSE: Duration = Duration::from_millis(200);
const CONNECTION_TIMEOUT: Duration = Duration::from_millis(500);
/// A node that is short of CPU time runs and stops by turns, as under a container's limit.
const RUNS: Duration = Duration::from_millis(10);
const STOPS: Duration = Duration::from_millis(90);
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Plays the fault to its end.
pub(super) fn begin(
    cluster: &mut Cluster,
    params: &FaultParams,
    is_short_of_cpu: bool,
) -> Result<StartedFault, RunError> {
    scripted::prepare(cluster)?;
    let victim = params.victim(cluster);
    let result = play(cluster, victim, params.number, is_short_of_cpu);
    scripted::finish(cluster, &[victim], result)
}

fn play(
    cluster: &mut Cluster,
    victim: usize,
    number: u64,
    is_short_of_cpu: bool,
) -> Result<FaultEvidence, RunError> {
    let node = cluster.nodes[victim].http;
    let names: Vec<String> = (0..WORKERS).map(|it| format!("load-{number:x}-{it}")).collect();
    let leases =
        names.iter().map(|name| lease(cluster, node, name)).collect::<Result<Vec<_>, _>>()?;
    let _workers = BackgroundThread::start_async("workers", async move |is_over| {
        for (place, name) in (1..).zip(names) {
            spawn_local(work(node, name, LASTS * place / WORKERS));
        }
        while !is_over.load(Ordering::Relaxed) {
            sleep(WAVE_PAUSE).await;
        }
    })?;
    let burst = BackgroundThread::start_async("burst", move |is_over| burst(node, is_over))?;
    let (process, end) = (cluster.process_of(FaultTarget::Node(victim))?, Instant::now() + LASTS);
    while is_short_of_cpu && Instant::now() < end {
        process.signal(Signal::STOP)?;
        std::thread::sleep(STOPS);
        process.signal(Signal::CONT)?;
        std::thread::sleep(RUNS);
    }
    std::thread::sleep(end.saturating_duration_since(Instant::now()));
    let served = burst.finish().unwrap_or_default();
    std::thread::sleep(LASTS);
    let mut lost = 0;
    for lease in leases {
        let status = cluster.eventually("a job is completed", || {
            let response = cluster.control.post(node, "/work/complete", &lease).ok()?;
            Some(response.status).filter(|status| *status < 500)
        })?;
        lost += u32::from(status != 200);
    }
    require(lost == 0, || format!("{lost} of {WORKERS} healthy workers lost their jobs"))?;
    Ok(if served > 0 {
        FaultEvidence::InForce
    } else {
        FaultEvidence::None("the node responded to no connection of the burst".to_owned())
    })
}

/// Adds a job, and claims it for the worker of the same name.
fn lease(cluster: &Cluster, node: SocketAddr, name: &str) -> Result<Value, RunError> {
    let job = json!({"work_id": name, "queue": QUEUE, "work_type": name, "payload": 0, "lease_ms": 120_000});
    let claim =
        json!({"node_id": name, "queues": [QUEUE], "work_types": [name], "request_id": name});
    cluster.eventually("a worker gets its job", || {
        cluster.control.post(node, "/work/add", &job).ok().filter(HttpResponse::is_ok)?;
        let token = cluster.control.post(node, "/work/claim", &claim).ok()?.json()["work"]["token"]
            .as_u64()?;
        Some(json!({"work_id": name, "token": token}))
    })
}

/// Keeps a waiting heartbeat open. Its connection is cut once, as by a proxy.
async fn work(node: SocketAddr, name: String, cut_after: Duration) {
    let body = json!({"node_id": name, "items": [], "wait_ms": 20_000}).to_string();
    let listen = async || loop {
        if let Ok(mut connection) = Connection::open(node).await {
            let path = "/work/heartbeat";
            while connection
                .call(Method::POST, path, body.clone().into(), CALL_TIMEOUT)
                .await
                .is_ok_and(|it| it.is_ok())
            {}
        }
        sleep(RUNS).await;
    };
    _ = timeout(cut_after, listen()).await;
    listen().await;
}

/// Opens connections in waves, and returns how many got a response. With TLS, each only begins a handshake, which costs the
/// node much more than the harness.
async fn burst(node: SocketAddr, is_over: Arc<AtomicBool>) -> usize {
    let plain = || b"GET /health HTTP/1.0\r\n\r\n".to_vec();
    let hello: Arc<[u8]> = encryption().map_or_else(plain, |it| it.hello()).into();
    let mut connections = JoinSet::new();
    while !is_over.load(Ordering::Relaxed) {
        for _ in 0..WAVE {
            let hello = Arc::clone(&hello);
            connections.spawn(timeout(CONNECTION_TIMEOUT, async move {
                let mut stream = TcpStream::connect(node).await?;
                stream.write_all(&hello).await?;
                stream.read_u8().await
            }));
        }
        sleep(WAVE_PAUSE).await;
    }
    connections.join_all().await.iter().filter(|it| matches!(it, Ok(Ok(_)))).count()
}
