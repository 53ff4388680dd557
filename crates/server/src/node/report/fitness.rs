//! Whether the cluster can rely on this node while another voter is stopped, and whether this node would start again.

use std::sync::Weak;

use super::{DiskShortage, Status};
use crate::node::{
    common::Phase,
    components::Node,
    health::Pressure,
    peers::{ServerFitness, Stage},
};

impl ServerFitness {
    pub(in crate::node) fn from_node(node: &Node) -> Self {
        let of_process = node.process.get().and_then(Weak::upgrade).map_or_else(
            || Self { obstacle: Some("doesn't serve clients".to_owned()), start_error: None },
            |process| process.fitness(),
        );
        let has_lost_log = node.health.replicas().own_stall() == Some(Stage::Keep);
        let lost_log = has_lost_log.then(|| Stage::Keep.symptom().to_owned());
        let status = Status::from_node(node);
        Self {
            obstacle: unready(node, &status)
                .or_else(|| full_disk(node, &status.raft.me.label))
                .or(of_process.obstacle),
            start_error: lost_log.or(of_process.start_error),
        }
    }
}

fn unready(node: &Node, status: &Status) -> Option<String> {
    if node.shared.lifecycle.phase() > Phase::Running {
        return Some("is shutting down".to_owned());
    }
    let failing = status.checks.iter().filter(|check| !check.is_ok);
    let failing: Vec<&str> = failing.map(|check| check.detail.as_str()).collect();
    (!status.is_ready).then(|| format!("isn't ready ({})", failing.join(", ")))
}

/// A disk that is short still replicates. It is an obstacle only if the log has no space, or if the cluster would refuse
/// more than it does now, because it would need this disk for its majority.
fn full_disk(node: &Node, label: &str) -> Option<String> {
    let pressure = node.health.disk().disk_space()?.pressure(node.health.footprint(), 0);
    let is_obstacle = pressure == Pressure::Full || pressure > node.health.disk_pressure(0);
    let shortage = DiskShortage::from_local_disk(node, label).filter(|_| is_obstacle)?;
    Some(format!("has too little disk space ({shortage})"))
}
