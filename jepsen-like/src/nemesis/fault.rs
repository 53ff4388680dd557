//! The interface between the schedule and the families of faults.

use std::time::{Duration, Instant};

use super::FaultEvidence;
use crate::{cluster::Cluster, exit::RunError};

/// The randomly chosen parameters of a fault.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FaultParams {
    /// Whether it should hit the leader, if it hits one node.
    pub(crate) hits_leader: bool,
    /// A random number for further choices.
    pub(crate) number: u64,
    /// When the run began.
    pub(crate) epoch: Instant,
}

/// A fault that was injected, and the nodes that it hits.
pub(crate) struct StartedFault {
    /// The names of the nodes that it hits.
    pub(crate) nodes: Vec<String>,
    pub(crate) fault: Box<dyn ActiveFault>,
    /// How long the cluster took to react: to hand a job over, or to change its voters.
    pub(crate) took: Option<Duration>,
}

/// A fault in force.
pub(crate) trait ActiveFault {
    /// Lets this time pass; a fault that comes and goes does so meanwhile.
    fn last(&mut self, _: &mut Cluster, time: Duration) -> Result<(), RunError> {
        std::thread::sleep(time);
        Ok(())
    }

    /// Checks whether the fault was in force, and undoes it.
    fn end(self: Box<Self>, cluster: &mut Cluster) -> Result<FaultEvidence, RunError>;
}

impl StartedFault {
    /// A fault of these nodes.
    pub(crate) fn new(
        cluster: &Cluster,
        nodes: &[usize],
        fault: impl ActiveFault + 'static,
    ) -> Self {
        let nodes = nodes.iter().map(|node| cluster.nodes[*node].label.clone()).collect();
        Self { nodes, fault: Box::new(fault), took: None }
    }

    /// Adds how long the cluster took to react.
    pub(super) fn after(self, took: Duration) -> Self {
        Self { took: Some(took), ..self }
    }
}

/// The leader, according to the first node that responds.
pub(crate) fn leader(cluster: &Cluster) -> Option<usize> {
    (0..cluster.nodes.len()).find_map(|index| {
        let election = cluster.election(index)?;
        let label = election["leader_id"].as_str()?;
        cluster.nodes.iter().position(|node| node.label == label)
    })
}

impl FaultParams {
    /// The node that a fault of one node hits.
    pub(super) fn victim(&self, cluster: &Cluster) -> usize {
        leader(cluster).filter(|_| self.hits_leader).unwrap_or_else(|| self.any_of(cluster))
    }

    /// A random node, regardless of which one leads.
    pub(super) fn any_of(&self, cluster: &Cluster) -> usize {
        usize::try_from(self.number % cluster.nodes.len() as u64).expect("few")
    }

    /// A coin toss that is independent of the chosen node.
    pub(super) const fn coin(&self) -> bool {
        self.number >> 32 & 1 == 0
    }
}
