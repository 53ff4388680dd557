//! Changes the build of nodes: each is stopped gracefully, and restarted with another binary on the same data
//! directory.

use std::time::Duration;

use jepsen_like::watch::Fault;

use super::steps::UpgradeContext;
use crate::{
    cluster::{FaultTarget, Process, ServerBinary},
    exit::RunError,
    nemesis::{self, FaultEvidence, InjectedFault, NodeOrWorkerFault},
    setup::print_progress,
};

/// A binary that nodes run.
pub(super) struct Build {
    /// Its name on the command line.
    pub(super) word: &'static str,
    pub(super) binary: ServerBinary,
}

/// A node that has exited after SIGTERM.
pub(super) struct StoppedNode {
    pub(super) index: usize,
    leads: bool,
    /// When it got the signal, and when its process had exited, ns.
    told: u64,
    ended: u64,
    stopped: InjectedFault,
    evidence: FaultEvidence,
}

impl UpgradeContext<'_> {
    /// Restarts each node on this build, one after the other, while clients work. `class` is the name of this change in
    /// the history.
    pub(super) fn change_each(&mut self, to: &Build, class: &str) -> Result<String, RunError> {
        let mut longest = Duration::ZERO;
        for index in 0..self.cluster.nodes.len() {
            self.cluster.wait_ready("all nodes are ready before the next one is changed")?;
            let gone = self.stop(index)?;
            self.cluster.nodes[index].program = Some(to.binary.path.clone());
            let is_hit = self.nemesis.is_wanted() && self.random.below(2) == 0;
            let (away, rest) = self.bring_back(gone, to.word, class, is_hit)?;
            longest = longest.max(away);
            if is_hit {
                std::thread::sleep(rest);
                self.processes.inspect(self.cluster, self.recorder)?;
            } else {
                self.go_on()?;
            }
        }
        let count = self.cluster.nodes.len();
        Ok(format!(
            "{count} nodes run {}, each was away for {:.1} s at most",
            to.word,
            longest.as_secs_f64()
        ))
    }

    /// Sends SIGTERM to a node, and waits until it has exited.
    pub(super) fn stop(&mut self, index: usize) -> Result<StoppedNode, RunError> {
        let leads = nemesis::leader(self.cluster) == Some(index);
        let told = self.recorder.now();
        let victim = FaultTarget::Node(index);
        let stopped = NodeOrWorkerFault::Term.inject(self.cluster, victim, self.begun)?;
        let evidence = stopped.evidence(self.cluster)?;
        Ok(StoppedNode { index, leads, told, ended: self.recorder.now(), stopped, evidence })
    }

    /// Starts the node again, possibly with a fault meanwhile, and waits until it is ready. Returns how long it was
    /// away, and the pause to make now.
    pub(super) fn bring_back(
        &mut self,
        gone: StoppedNode,
        word: &str,
        class: &str,
        is_hit: bool,
    ) -> Result<(Duration, Duration), RunError> {
        let StoppedNode { index, leads, told, ended, stopped, evidence } = gone;
        let label = self.cluster.nodes[index].label.clone();
        stopped.heal(self.cluster)?;
        let rest =
            if is_hit { self.nemesis.next(self.cluster, Some(&label))? } else { Duration::ZERO };
        self.wait_until_ready(index, word)?;
        let ready = self.recorder.now();
        let [left, started, away] =
            [ended - told, ready - ended, ready - told].map(Duration::from_nanos);
        let hit = if is_hit { ", with a fault meanwhile" } else { "" };
        print_progress(&format!(
            "   {label}: left in {:.1} s, ready on {word} {:.1} s later{hit}",
            left.as_secs_f64(),
            started.as_secs_f64()
        ));
        let change = Fault {
            t: told,
            until: ended,
            healed: ready,
            class: class.to_owned(),
            nodes: vec![label],
            hits_leader: leads,
            has_majority: self.cluster.nodes.len() > 2,
            in_force: true,
            took: None,
        };
        self.nemesis.keep(change, evidence);
        Ok((away, rest))
    }

    /// Waits until a node is ready, or has ended: a build that cannot read a directory says so.
    pub(super) fn wait_until_ready(&self, index: usize, word: &str) -> Result<(), RunError> {
        let node = &self.cluster.nodes[index];
        let label = &node.label;
        let is_ready = self.cluster.eventually(&format!("{label} is ready on {word}"), || {
            match node.process.as_ref().and_then(Process::state) {
                None | Some('Z' | 'X') => Some(false),
                Some(_) => self.cluster.control.get(node.http, "/ready").map(|_| true),
            }
        })?;
        if is_ready {
            return Ok(());
        }
        let last = self.cluster.last_lines_of(label, 1);
        Err(RunError::Cluster(format!("{label} does not start on {word}: {last}")))
    }
}
