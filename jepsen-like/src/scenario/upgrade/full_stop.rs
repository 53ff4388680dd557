//! Upgrades all nodes at once: they are killed under load, so their logs end at different indexes.

use jepsen_like::watch::Fault;
use rustix::process::Signal;
use serde_json::json;

use super::{
    build::Build,
    steps::{StepResult, UpgradeContext},
};
use crate::{
    cluster::FaultTarget,
    exit::RunError,
    nemesis::{self, FaultClass, FaultEvidence},
};

/// The queue of the job that shows that the remaining nodes accept writes.
const PROBE_QUEUE: &str = "without-one-voter";

impl UpgradeContext<'_> {
    /// Kills all nodes, and starts them on this build. With `loses_one`, the leader's data is lost. The others must then serve
    /// without it, before an empty node replaces it.
    pub(super) fn restart_all(&mut self, to: &Build, loses_one: bool) -> Result<(), RunError> {
        self.step_if_sound("kill all nodes, and start them on NEW", |stage| {
            let lost = loses_one.then(|| nemesis::leader(stage.cluster).unwrap_or(0));
            let killed_at = stage.recorder.now();
            stage.kill_all(to)?;
            let started_at = stage.recorder.now();

            let all = 0..stage.cluster.nodes.len();
            let survivors: Vec<usize> = all.filter(|index| Some(*index) != lost).collect();
            for index in &survivors {
                stage.cluster.start_node(*index)?;
            }
            for index in &survivors {
                stage.wait_until_ready(*index, to.word)?;
            }
            if let Some(lost) = lost {
                stage.replace(lost, survivors[0], to)?;
            }

            let fault = Fault {
                t: killed_at,
                until: started_at,
                healed: stage.recorder.now(),
                class: FaultClass::KillMany.name(),
                nodes: stage.cluster.labels(),
                hits_leader: true,
                has_majority: false,
                in_force: true,
                took: None,
            };
            // The checkers then allow for the rules of the old release.
            let change = Fault { class: "upgrade".to_owned(), ..fault.clone() };
            stage.nemesis.keep(fault, FaultEvidence::InForce);
            stage.nemesis.keep(change, FaultEvidence::InForce);
            Ok(StepResult::Done(format!("{} nodes served with their old data", survivors.len())))
        })
    }

    /// Kills all nodes at the same moment. They will start on this build.
    fn kill_all(&mut self, to: &Build) -> Result<(), RunError> {
        let count = self.cluster.nodes.len();
        for index in 0..count {
            self.cluster.process_of(FaultTarget::Node(index))?.signal(Signal::KILL)?;
        }
        for node in &mut self.cluster.nodes {
            // Dropping the process reaps it.
            node.process = None;
            node.program = Some(to.binary.path.clone());
        }
        Ok(())
    }

    /// Checks that the cluster accepts writes without a node, and then replaces that node by an empty one.
    fn replace(&mut self, lost: usize, asked: usize, to: &Build) -> Result<(), RunError> {
        let id = format!("{PROBE_QUEUE}-1");
        self.cluster.change("/work/add", &json!({"work_id": id, "queue": PROBE_QUEUE}), asked)?;
        self.cluster.change("/work/cancel", &json!({"work_id": id}), asked)?;

        self.cluster.lose_directory(lost)?;
        self.cluster.start_node(lost)?;
        let replacement = json!({"node_id": self.cluster.nodes[lost].label});
        self.cluster.change("/cluster/replace", &replacement, asked)?;
        self.wait_until_ready(lost, to.word)
    }
}
