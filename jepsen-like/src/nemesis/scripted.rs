//! The common parts of the scripted faults. Each runs from start to repair in one go, and checks the outcome itself.

use std::time::{Duration, Instant};

use hyper::Method;
use jepsen_like::watch::AlarmCode;
use serde_json::json;

use super::{ActiveFault, FaultEvidence, StartedFault};
use crate::{cluster::Cluster, exit::RunError, monitor::alarms_of, setup::print_progress};

/// The private queue of the jobs that the scripts add.
pub(crate) const QUEUE: &str = "scripted";
/// The size of a payload that doesn't fit into one packet.
pub(super) const LARGE_BYTES: usize = 5_000;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Waits until all nodes are ready, creates the queue, and returns the leader.
pub(super) fn prepare(cluster: &Cluster) -> Result<usize, RunError> {
    cluster.wait_ready("all nodes are ready before a scripted fault")?;
    let (path, body) = (format!("/queues/{QUEUE}"), json!({"private": true}).to_string());
    cluster.eventually("the queue of the scripted faults is created", || {
        let (node, body) = (cluster.nodes[0].http, body.clone().into());
        let response = cluster.control.call(node, Method::PUT, &path, body, CALL_TIMEOUT).ok()?;
        cluster.leader().filter(|_| response.status < 300)
    })
}

/// Turns the result of a script into a fault that is over. A failure of the cluster is a misbehaviour, after which the
/// stopped nodes start again, so that the run can show the consequences.
pub(super) fn finish(
    cluster: &mut Cluster,
    victims: &[usize],
    result: Result<FaultEvidence, RunError>,
) -> Result<StartedFault, RunError> {
    let evidence = match result {
        Err(failure @ RunError::Cluster(_)) => {
            print_progress(&failure.to_string());
            FaultEvidence::Misbehaved(failure.first_line())
        }
        other => other?,
    };
    for node in 0..cluster.nodes.len() {
        if cluster.nodes[node].process.is_none() {
            cluster.start_node(node)?;
        }
    }
    Ok(StartedFault::new(cluster, victims, FinishedFault(evidence)))
}

struct FinishedFault(FaultEvidence);

impl ActiveFault for FinishedFault {
    fn last(&mut self, _: &mut Cluster, _: Duration) -> Result<(), RunError> {
        Ok(())
    }

    fn end(self: Box<Self>, _: &mut Cluster) -> Result<FaultEvidence, RunError> {
        Ok(self.0)
    }
}

/// Fails the script with this reason unless the condition holds.
pub(super) fn require(holds: bool, why: impl FnOnce() -> String) -> Result<(), RunError> {
    if holds { Ok(()) } else { Err(RunError::Cluster(why())) }
}

/// Polls a condition, and returns whether it held before the deadline.
pub(super) fn holds_by(deadline: Instant, mut condition: impl FnMut() -> bool) -> bool {
    while Instant::now() < deadline {
        if condition() {
            return true;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    false
}

/// Sends one add to a node, and returns whether it was acknowledged.
pub(super) fn try_add(cluster: &Cluster, node: usize, id: &str, bytes: usize) -> bool {
    add_within(cluster, node, id, bytes, CALL_TIMEOUT)
}

/// [`try_add`] with another time limit.
pub(super) fn add_within(
    cluster: &Cluster,
    node: usize,
    id: &str,
    bytes: usize,
    limit: Duration,
) -> bool {
    let job =
        json!({"work_id": id, "queue": QUEUE, "work_type": QUEUE, "payload": "x".repeat(bytes)});
    let node = cluster.nodes[node].http;
    cluster.control.post_within(node, "/work/add", &job, limit).is_ok_and(|it| it.is_ok())
}

pub(super) fn is_ready(cluster: &Cluster, node: usize) -> bool {
    cluster.control.get(cluster.nodes[node].http, "/ready").is_some()
}

/// Whether a node's status lists this alarm; `None` if the node doesn't respond.
pub(super) fn reports(cluster: &Cluster, node: usize, alarm: AlarmCode) -> Option<bool> {
    let status = cluster.control.get(cluster.nodes[node].http, "/status")?;
    Some(alarms_of(&status).any(|(code, _)| code == alarm))
}

/// Waits until every node is ready and has stopped reporting this alarm.
pub(super) fn wait_cleared(cluster: &Cluster, alarm: AlarmCode) -> Result<(), RunError> {
    cluster.eventually(&format!("all nodes are ready, and none reports `{alarm}`"), || {
        let is_well =
            |node| is_ready(cluster, node) && reports(cluster, node, alarm) == Some(false);
        (0..cluster.nodes.len()).all(is_well).then_some(())
    })
}
