//! Disks that are slow, fail or are full, in the server's test build.

use std::time::{Duration, Instant};

use serde_json::json;

use super::{Begun, Drawn, Evidence, Fault};
use crate::{
    cluster::{Cluster, Order, Victim},
    exit::Failure,
    monitor::metrics::sum,
};
use jepsen_like::chance::Chance;

/// The delays of a sync, ms.
const DELAYS_MS: [i64; 4] = [20, 100, 300, 1_000];
/// How long a node may run after a failed sync.
const STOP_LIMIT: Duration = Duration::from_secs(10);
/// How long to wait for a completed job while adds are refused.
const COMPLETE_LIMIT: Duration = Duration::from_secs(5);

/// Each sync takes longer.
pub(super) fn slow(cluster: &mut Cluster, drawn: &Drawn) -> Result<Begun, Failure> {
    let node = drawn.victim(cluster);
    let before = cluster.effects(node, Order::SyncDelay).unwrap_or(0);
    cluster.order(node, Order::SyncDelay, *Chance::of(drawn.number).one_of(&DELAYS_MS))?;
    Ok(Begun::new(cluster, &[node], Slow { node, before }))
}

struct Slow {
    node: usize,
    before: u64,
}

impl Fault for Slow {
    fn end(self: Box<Self>, cluster: &mut Cluster) -> Result<Evidence, Failure> {
        let delayed = cluster.effects(self.node, Order::SyncDelay).unwrap_or(0);
        cluster.withdraw(self.node, Order::SyncDelay);
        Ok(if delayed > self.before {
            Evidence::InForce
        } else {
            Evidence::None("no sync was delayed".to_owned())
        })
    }
}

/// A sync fails: the node must stop by itself and say why.
pub(super) fn error(cluster: &mut Cluster, drawn: &Drawn) -> Result<Begun, Failure> {
    let node = drawn.victim(cluster);
    let address = cluster.nodes[node].http;
    cluster.eventually("a node is ready before its disk fails", || {
        cluster.control.get(address, "/ready")
    })?;
    cluster.order(node, Order::FailSync, 1)?;
    Ok(Begun::new(cluster, &[node], Failed(node)))
}

struct Failed(usize);

impl Fault for Failed {
    fn end(self: Box<Self>, cluster: &mut Cluster) -> Result<Evidence, Failure> {
        let node = Victim::Node(self.0);
        let status = cluster.process_of(node)?.wait_exit(STOP_LIMIT);
        let was_told = cluster.effects(self.0, Order::FailSync).is_some_and(|times| times > 0);
        let said = cluster.last_lines_of(&cluster.nodes[self.0].label, 5);
        let evidence = match status {
            _ if !was_told => Evidence::None("no sync failed".to_owned()),
            Some(status) if status.code().is_some_and(|code| code != 0) => {
                if said.contains("sync") {
                    Evidence::InForce
                } else {
                    Evidence::Misbehaved(format!("a sync failed, and it ended saying: {said}"))
                }
            }
            Some(status) => {
                Evidence::Misbehaved(format!("a sync failed, and it ended with {status}"))
            }
            None => Evidence::Misbehaved("a sync failed, and it goes on".to_owned()),
        };
        cluster.withdraw(self.0, Order::FailSync);
        cluster.restart(node)?;
        Ok(evidence)
    }
}

/// All disks are full: adds are refused, and who holds a job can finish it.
pub(super) fn full(cluster: &mut Cluster) -> Result<Begun, Failure> {
    let nodes: Vec<usize> = (0..cluster.nodes.len()).collect();
    for node in &nodes {
        cluster.order(*node, Order::FreeBytes, 0)?;
    }
    cluster.eventually("every node knows that its disk is full", || {
        let free = |node: &usize| {
            let text = cluster.control.text(cluster.nodes[*node].http, "/metrics")?;
            sum(&text, "queue_disk_free_bytes", &[])
        };
        nodes.iter().all(|node| free(node) == Some(0.0)).then_some(())
    })?;
    let completed = completed(cluster);
    Ok(Begun::new(cluster, &nodes, Full { completed }))
}

struct Full {
    completed: f64,
}

impl Fault for Full {
    fn end(self: Box<Self>, cluster: &mut Cluster) -> Result<Evidence, Failure> {
        let refused = cluster.eventually("an add is answered while the disks are full", || {
            let leader = cluster.nodes[cluster.leader()?].http;
            let job = json!({"work_id": "no-room", "queue": "nemesis"});
            let answer = cluster.control.post(leader, "/work/add", &job).ok()?;
            let code = answer.json()["code"].as_str().map(str::to_owned);
            (answer.is_ok() || code.as_deref() == Some("disk_full")).then_some(!answer.is_ok())
        })?;
        let begun = Instant::now();
        while completed(cluster) <= self.completed && begun.elapsed() < COMPLETE_LIMIT {
            std::thread::sleep(Duration::from_millis(50));
        }
        let has_completed = completed(cluster) > self.completed;
        for node in 0..cluster.nodes.len() {
            cluster.withdraw(node, Order::FreeBytes);
        }
        Ok(match (refused, has_completed) {
            (false, _) => Evidence::Misbehaved("an add was accepted on a full disk".to_owned()),
            (true, false) => Evidence::None("nothing was completed meanwhile".to_owned()),
            (true, true) => Evidence::InForce,
        })
    }
}

/// How many completions the nodes have accepted since they started.
fn completed(cluster: &Cluster) -> f64 {
    let labels = [("route", "/work/complete"), ("status", "2xx")];
    let of = |node: &crate::cluster::Node| {
        let text = cluster.control.text(node.http, "/metrics")?;
        sum(&text, "queue_http_requests_total", &labels)
    };
    cluster.nodes.iter().filter_map(of).sum()
}
