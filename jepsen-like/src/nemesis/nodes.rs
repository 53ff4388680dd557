//! Faults of single nodes, which `failover` measures too, and of several nodes at once.

use std::time::Duration;

use rustix::process::Signal;

use super::{
    ActiveFault, FaultEvidence, FaultParams, InjectedFault, NodeOrWorkerFault, StartedFault,
};
use crate::{
    cluster::{Cluster, FaultSetting, FaultTarget, ended_by},
    exit::RunError,
};
use jepsen_like::random::SeededRng;

/// How long a process may take to end.
const SIGNAL_LIMIT: Duration = Duration::from_secs(5);

/// Injects one of the faults of `failover` into the leader or any node.
pub(super) fn one(
    cluster: &mut Cluster,
    params: &FaultParams,
    fault: NodeOrWorkerFault,
) -> Result<StartedFault, RunError> {
    let victim = params.victim(cluster);
    let injected = fault.inject(cluster, FaultTarget::Node(victim), params.epoch)?;
    Ok(StartedFault::new(cluster, &[victim], injected))
}

/// SIGTERM to a node that is ready: one that is still opening its directory is interrupted, and says so
/// by its exit code.
pub(super) fn term(cluster: &mut Cluster, params: &FaultParams) -> Result<StartedFault, RunError> {
    let victim = params.victim(cluster);
    let address = cluster.nodes[victim].http;
    cluster.eventually("a node is ready before it is told to leave", || {
        cluster.control.get(address, "/ready")
    })?;
    let injected =
        NodeOrWorkerFault::Term.inject(cluster, FaultTarget::Node(victim), params.epoch)?;
    Ok(StartedFault::new(cluster, &[victim], injected))
}

/// A majority at once, or all.
pub(super) fn kill_many(
    cluster: &mut Cluster,
    params: &FaultParams,
) -> Result<StartedFault, RunError> {
    let count = cluster.nodes.len();
    let killed = if params.hits_leader { count } else { count / 2 + 1 };
    kill(cluster, params, killed)
}

/// Cuts the power of one node, a majority or all. In a test build, data that wasn't fsynced doesn't survive the
/// process.
pub(super) fn cut_power(
    cluster: &mut Cluster,
    params: &FaultParams,
) -> Result<StartedFault, RunError> {
    let count = cluster.nodes.len();
    if (0..count).any(|node| cluster.effects(node, FaultSetting::FailSync).is_none()) {
        let what = "`power` needs the server's test build: --test-build";
        return Err(RunError::Unable(what.to_owned()));
    }
    let hit = if params.hits_leader {
        count
    } else {
        *SeededRng::of(params.number).one_of(&[1, count / 2 + 1])
    };
    kill(cluster, params, hit)
}

fn kill(
    cluster: &mut Cluster,
    params: &FaultParams,
    killed: usize,
) -> Result<StartedFault, RunError> {
    let (count, first) = (cluster.nodes.len(), params.any_of(cluster));
    let victims: Vec<usize> = (0..killed).map(|step| (first + step) % count).collect();
    for victim in &victims {
        cluster.process_of(FaultTarget::Node(*victim))?.signal(Signal::KILL)?;
    }
    Ok(StartedFault::new(cluster, &victims, KillManyFault(victims.clone())))
}

impl ActiveFault for InjectedFault {
    fn end(self: Box<Self>, cluster: &mut Cluster) -> Result<FaultEvidence, RunError> {
        let evidence = self.evidence(cluster)?;
        self.heal(cluster)?;
        Ok(evidence)
    }
}

/// Several nodes that were killed at once.
struct KillManyFault(Vec<usize>);

impl ActiveFault for KillManyFault {
    fn end(self: Box<Self>, cluster: &mut Cluster) -> Result<FaultEvidence, RunError> {
        let mut alive = vec![];
        for victim in self.0.into_iter().map(FaultTarget::Node) {
            let status = cluster.process_of(victim)?.wait_exit(SIGNAL_LIMIT);
            if !status.is_some_and(|status| ended_by(status, Signal::KILL)) {
                alive.push(cluster.name_of(victim).to_owned());
            }
            cluster.restart(victim)?;
        }
        Ok(if alive.is_empty() {
            FaultEvidence::InForce
        } else {
            FaultEvidence::None(format!("{} did not die of it", alive.join(", ")))
        })
    }
}
