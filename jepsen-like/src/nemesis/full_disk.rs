//! Another program fills the disks.
//!
//! It first leaves a little space on all disks: adds must be refused, and a held job can be completed. Then it takes
//! the last byte of one disk. A node may stop when a write fails, but it must start again once there is free space.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    path::Path,
    time::{Duration, Instant},
};

use serde_json::{Value, json};

use super::{ActiveFault, FaultEvidence, FaultParams, StartedFault};
use crate::{
    cluster::{Cluster, FaultSetting, FaultTarget, Node, Process},
    exit::RunError,
};

const QUEUE: &str = "no-room";
/// The other program's file on each disk.
const FILE: &str = "taken";
/// The space that it leaves at first, bytes: with the harness's small reserve, and with the default one. Both are less
/// than the reserve, and more than the sixteenth of it at which a node takes no entries.
const LEFT_BYTES: (u64, u64) = (16 << 20, 32 << 20);
/// How long the nodes may take to notice that.
const NOTICE_LIMIT: Duration = Duration::from_secs(20);
/// Longer than a node holds a request.
const CALL_LIMIT: Duration = Duration::from_secs(8);
/// The system's words for a write to a full disk.
const NO_SPACE: &str = "No space left";

pub(super) fn begin(cluster: &mut Cluster, params: &FaultParams) -> Result<StartedFault, RunError> {
    let id = format!("{QUEUE}-{:016x}", params.number);
    let job = json!({"work_id": id, "queue": QUEUE, "private": true, "payload": 1, "priority": 99});
    let claim = json!({"node_id": QUEUE, "queues": [QUEUE], "lease_ms": 600_000, "request_id": id});
    let token = cluster.eventually("a job is held before the disks are full", || {
        post(cluster, "/work/add", &job)?.get("status")?;
        post(cluster, "/work/claim", &claim)?["work"]["token"].as_u64()
    })?;
    let nodes: Vec<usize> = (0..cluster.nodes.len()).collect();
    for node in &nodes {
        cluster.process_of(FaultTarget::Node(*node))?.may_stop();
    }
    let evidence = try_calls(cluster, &json!({"work_id": id, "token": token}))?;
    take(cluster, params.victim(cluster), 0)?;
    Ok(StartedFault::new(cluster, &nodes, FullDiskFault(evidence)))
}

/// Fills all disks, and checks that an add is refused and that the completion passes.
fn try_calls(cluster: &Cluster, completion: &Value) -> Result<FaultEvidence, RunError> {
    let is_small = cluster.variables.contains_key("QUEUE_DISK_RESERVE_BYTES");
    let left_bytes = if is_small { LEFT_BYTES.0 } else { LEFT_BYTES.1 };
    let take_all = || (0..cluster.nodes.len()).try_for_each(|node| take(cluster, node, left_bytes));
    // On a slow disk this takes long, and the nodes have nothing to notice yet.
    take_all()?;
    let (begun, add) = (Instant::now(), json!({"queue": QUEUE, "payload": 1}));
    loop {
        if post(cluster, "/work/add", &add).is_some_and(|response| response["code"] == "disk_full")
        {
            break;
        }
        if begun.elapsed() > NOTICE_LIMIT {
            return Ok(FaultEvidence::Misbehaved("no add was refused on full disks".to_owned()));
        }
        std::thread::sleep(Duration::from_millis(50));
        // The nodes reclaim space, and the other program takes that, too.
        take_all()?;
    }
    let response = cluster.eventually("a completion is answered on full disks", || {
        let response = post(cluster, "/work/complete", completion)?;
        (response["retryable"] != true || response["code"] == "disk_full").then_some(response)
    })?;
    Ok(if response["status"] == "completed" {
        FaultEvidence::InForce
    } else {
        FaultEvidence::Misbehaved(format!("a held job couldn't be completed: {response}"))
    })
}

struct FullDiskFault(FaultEvidence);

impl ActiveFault for FullDiskFault {
    fn end(self: Box<Self>, cluster: &mut Cluster) -> Result<FaultEvidence, RunError> {
        for node in 0..cluster.nodes.len() {
            cluster.withdraw(node, FaultSetting::FreeBytes);
            if let Some(file) = cluster.disk_of(node).map(|disk| disk.join(FILE)) {
                fs::remove_file(&file).map_err(RunError::harness(file.display().to_string()))?;
            }
        }
        let mut evidence = self.0;
        while let Some(node) = next_stop(cluster)? {
            let label = &cluster.nodes[node].label;
            if !cluster.last_lines_of(label, 20).contains(NO_SPACE) {
                let said = cluster.last_lines_of(label, 1);
                evidence = FaultEvidence::Misbehaved(format!("{label} stopped, saying: {said}"));
            }
            // This fails if the node has already had its new start.
            cluster.restart(FaultTarget::Node(node))?;
        }
        for node in 0..cluster.nodes.len() {
            cluster.process_of(FaultTarget::Node(node))?.must_stay_up();
        }
        Ok(evidence)
    }
}

/// Waits for a node that has stopped. Returns `None` once all nodes have applied a new entry: a node can't do that
/// after a failed write.
fn next_stop(cluster: &Cluster) -> Result<Option<usize>, RunError> {
    cluster.eventually("all nodes work again on disks with room", || {
        let has_ended = |node: &Node| node.process.as_ref().is_some_and(Process::has_ended);
        if let Some(node) = cluster.nodes.iter().position(has_ended) {
            return Some(Some(node));
        }
        post(cluster, &format!("/queues/{QUEUE}/purge"), &json!({}))?.get("rev")?;
        let has_applied = |node: &Node| cluster.control.get(node.http, "/work/status").is_some();
        cluster.nodes.iter().all(has_applied).then_some(None)
    })
}

/// Takes all of a node's disk except this many bytes. Without small disks, the test build only reports that.
fn take(cluster: &Cluster, node: usize, left_bytes: u64) -> Result<(), RunError> {
    let Some(disk) = cluster.disk_of(node) else {
        return cluster.order(node, FaultSetting::FreeBytes, left_bytes.cast_signed());
    };
    match fill(&disk, left_bytes) {
        Err(error) if error.kind() == io::ErrorKind::StorageFull => Ok(()),
        filled => filled.map_err(RunError::harness(disk.display().to_string())),
    }
}

fn fill(disk: &Path, left_bytes: u64) -> io::Result<()> {
    let mut file = File::options().create(true).append(true).open(disk.join(FILE))?;
    let piece = vec![0; 1 << 20];
    let free_bytes = || rustix::fs::statvfs(disk).map(|disk| disk.f_bavail * disk.f_frsize);
    while free_bytes()? > left_bytes {
        file.write_all(&piece)?;
    }
    Ok(())
}

/// The response of the first node that gives one.
fn post(cluster: &Cluster, path: &str, body: &Value) -> Option<Value> {
    let mut nodes = cluster.nodes.iter();
    let response =
        nodes.find_map(|node| cluster.control.post_within(node.http, path, body, CALL_LIMIT).ok());
    response.map(|response| response.json())
}
