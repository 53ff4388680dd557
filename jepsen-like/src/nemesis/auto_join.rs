//! A node with `--auto-join` loses its directory, and must get its vote back without a command.

use std::{
    fs,
    time::{Duration, Instant},
};

use super::{
    FaultEvidence, FaultParams, StartedFault, partitions,
    scripted::{self, holds_by, is_ready, require},
};
use crate::{cluster::Cluster, exit::RunError, network::run_tool};

/// How long a node may take to get its vote, and how long one that must stay out is watched. A node asks after ten seconds.
const JOIN_TIMEOUT: Duration = Duration::from_secs(45);
const STAY_OUT_TIME: Duration = Duration::from_secs(14);
const PARTITION: Duration = Duration::from_secs(3);

/// Wipes a node and interrupts its join. Then its old directory returns beside a node with its name, and it is wiped again.
pub(super) fn begin(cluster: &mut Cluster, params: &FaultParams) -> Result<StartedFault, RunError> {
    scripted::prepare(cluster)?;
    let (victim, count) = (params.victim(cluster), cluster.nodes.len());
    cluster.nodes[victim].joins_as = Some(cluster.nodes[victim].label.clone());
    let result = play(cluster, victim);
    cluster.nodes[victim].joins_as = None;
    cluster.nodes.truncate(count);
    scripted::finish(cluster, &[victim], result)
}

fn play(cluster: &mut Cluster, victim: usize) -> Result<FaultEvidence, RunError> {
    let (label, count) = (cluster.nodes[victim].label.clone(), cluster.nodes.len());
    let (directory, copy) = (cluster.data_dir(victim), cluster.directory().join("old-volume"));
    cluster.kill_node(victim)?;
    drop(fs::remove_dir_all(&copy));
    run_tool("cp", &["-a", &directory.to_string_lossy(), &copy.to_string_lossy()])?;
    wipe(cluster, victim)?;
    let was_interrupted = interrupt(cluster, victim)?;
    require_vote(cluster, victim)?;

    cluster.roll_back_directory(victim, &copy)?;
    cluster.start_node(victim)?;
    cluster.add_node(Some(label.clone()))?;
    let is_in = || is_ready(cluster, victim) || is_ready(cluster, count);
    require(!holds_by(Instant::now() + STAY_OUT_TIME, is_in), || {
        format!("the old directory of {label}, or another node with its name, got a vote")
    })?;
    cluster.forget_last_node();

    wipe(cluster, victim)?;
    require_vote(cluster, victim)?;
    let voters = cluster.voters(victim)?.len();
    require(voters == count, || format!("there are {voters} voters and not {count}"))?;
    Ok(if was_interrupted {
        FaultEvidence::InForce
    } else {
        FaultEvidence::None("the node had its vote before the partition".to_owned())
    })
}

fn wipe(cluster: &mut Cluster, victim: usize) -> Result<(), RunError> {
    cluster.lose_directory(victim)?;
    cluster.start_node(victim)
}

/// Cuts the leader off once the node replicates. Returns whether that was before the node got its vote.
fn interrupt(cluster: &mut Cluster, victim: usize) -> Result<bool, RunError> {
    let role = |cluster: &Cluster| {
        let status = cluster.control.get(cluster.nodes[victim].http, "/status")?;
        status["role"].as_str().map(str::to_owned)
    };
    let has_begun = || role(cluster).is_some_and(|role| role != "fresh");
    require(holds_by(Instant::now() + JOIN_TIMEOUT, has_begun), || {
        format!("{} didn't begin to join within {JOIN_TIMEOUT:?}", cluster.nodes[victim].label)
    })?;
    let others: Vec<usize> = (0..cluster.nodes.len()).filter(|node| *node != victim).collect();
    let leader = cluster.eventually("a leader", || cluster.leader_among(&others))?;
    partitions::isolate(cluster, leader)?;
    let is_learner = role(cluster).as_deref() == Some("learner");
    std::thread::sleep(PARTITION);
    cluster.network.heal().map(|()| is_learner)
}

fn require_vote(cluster: &Cluster, victim: usize) -> Result<(), RunError> {
    require(holds_by(Instant::now() + JOIN_TIMEOUT, || is_ready(cluster, victim)), || {
        format!("{} didn't get a vote within {JOIN_TIMEOUT:?}", cluster.nodes[victim].label)
    })
}
