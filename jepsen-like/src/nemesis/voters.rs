//! Changes the voters while clients work: adds, removes and replaces them.

use std::time::{Duration, Instant};

use serde_json::json;

use super::{ActiveFault, FaultEvidence, FaultParams, StartedFault, leader};
use crate::{cluster::Cluster, exit::RunError};

/// Makes one of three changes, which `end` undoes. The cluster then has the same voters as before.
pub(super) fn begin(cluster: &mut Cluster, params: &FaultParams) -> Result<StartedFault, RunError> {
    match params.number % 3 {
        0 => grow(cluster, params),
        1 => remove_and_return(cluster, params),
        _ => replace(cluster, params),
    }
}

/// Two more, one after the other.
fn grow(cluster: &mut Cluster, params: &FaultParams) -> Result<StartedFault, RunError> {
    let first = cluster.nodes.len();
    let mut slowest = Duration::ZERO;
    for index in [first, first + 1] {
        cluster.add_node(None)?;
        slowest = slowest.max(add(cluster, index)?);
    }
    let fault = AddVotersFault { first, leads: params.hits_leader };
    Ok(StartedFault::new(cluster, &[first, first + 1], fault).after(slowest))
}

struct AddVotersFault {
    /// The position of the first of the two.
    first: usize,
    /// Whether to remove the leader.
    leads: bool,
}

impl ActiveFault for AddVotersFault {
    fn end(self: Box<Self>, cluster: &mut Cluster) -> Result<FaultEvidence, RunError> {
        let count = cluster.voters(0)?.len();
        let last = self.first + 1;
        if self.leads {
            let to = json!({"to": cluster.nodes[last].label});
            cluster.change("/election/transfer", &to, 0)?;
        }
        for index in [last, self.first] {
            remove(cluster, index)?;
            cluster.forget_last_node();
        }
        Ok(evidence(count, last + 1))
    }
}

/// Removes a voter, or the leader if requested. It returns with an empty directory.
fn remove_and_return(
    cluster: &mut Cluster,
    params: &FaultParams,
) -> Result<StartedFault, RunError> {
    let victim = params.victim(cluster);
    let took = remove(cluster, victim)?;
    cluster.lose_directory(victim)?;
    Ok(StartedFault::new(cluster, &[victim], RemoveVoterFault(victim)).after(took))
}

struct RemoveVoterFault(usize);

impl ActiveFault for RemoveVoterFault {
    fn end(self: Box<Self>, cluster: &mut Cluster) -> Result<FaultEvidence, RunError> {
        let Self(victim) = *self;
        let count = cluster.voters(another(cluster, victim))?.len();
        cluster.start_node(victim)?;
        add(cluster, victim)?;
        Ok(evidence(count, cluster.nodes.len() - 1))
    }
}

/// A voter dies with its directory, and a fresh one takes its place.
fn replace(cluster: &mut Cluster, params: &FaultParams) -> Result<StartedFault, RunError> {
    let victim = params.victim(cluster);
    cluster.lose_directory(victim)?;
    cluster.start_node(victim)?;
    let begun = Instant::now();
    let body = json!({"node_id": cluster.nodes[victim].label});
    cluster.change("/cluster/replace", &body, another(cluster, victim))?;
    let took = begun.elapsed();
    Ok(StartedFault::new(cluster, &[victim], ReplaceVoterFault(victim)).after(took))
}

struct ReplaceVoterFault(usize);

impl ActiveFault for ReplaceVoterFault {
    fn end(self: Box<Self>, cluster: &mut Cluster) -> Result<FaultEvidence, RunError> {
        let Self(victim) = *self;
        let address = cluster.nodes[victim].http;
        cluster.eventually("the voter that replaced another is ready", || {
            cluster.control.get(address, "/ready")
        })?;
        Ok(evidence(cluster.voters(victim)?.len(), cluster.nodes.len()))
    }
}

/// Gives a node that runs a vote; how long that took.
fn add(cluster: &Cluster, index: usize) -> Result<Duration, RunError> {
    let begun = Instant::now();
    let node = &cluster.nodes[index];
    let body = json!({"node_id": node.label, "peer_addr": node.peer_addr});
    cluster.change("/cluster/add", &body, another(cluster, index))?;
    let took = begun.elapsed();
    let address = node.http;
    cluster.eventually("a new voter is ready", || cluster.control.get(address, "/ready"))?;
    Ok(took)
}

/// Takes a voter's vote; how long that took.
fn remove(cluster: &Cluster, index: usize) -> Result<Duration, RunError> {
    let begun = Instant::now();
    let body = json!({"node_id": cluster.nodes[index].label});
    cluster.change("/cluster/remove", &body, another(cluster, index))?;
    Ok(begun.elapsed())
}

/// A node to ask about this one.
fn another(cluster: &Cluster, index: usize) -> usize {
    let others = (0..cluster.nodes.len()).filter(|other| *other != index);
    let leads = leader(cluster).filter(|leads| *leads != index);
    leads.or_else(|| others.min()).unwrap_or(index)
}

fn evidence(voters: usize, expected: usize) -> FaultEvidence {
    if voters == expected {
        FaultEvidence::InForce
    } else {
        FaultEvidence::Misbehaved(format!("there were {voters} voters and not {expected}"))
    }
}
