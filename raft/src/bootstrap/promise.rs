//! The durable part of the bootstrap, as a pure state machine. [`BootstrapRecord`] is the state that a node has on disk. Each
//! method returns the record that must be written *before* the node responds.

use serde::{Deserialize, Serialize};

use crate::{Peer, PeerId};

/// A set of voters that one node proposes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClusterProposal {
    /// The node that proposes the set, and initialises it if it is founded.
    pub(crate) proposer: PeerId,
    /// The set's number among this proposer's sets. A later number means that all earlier sets were
    /// abandoned.
    pub(crate) attempt: u64,
    /// The id of the cluster if the set is founded.
    pub(crate) cluster_id: u64,
    /// The voters, sorted by id, including the proposer.
    pub(crate) voters: Vec<Peer>,
}

impl ClusterProposal {
    pub(crate) fn has(&self, id: PeerId) -> bool {
        self.voters.iter().any(|voter| voter.id == id)
    }
}

/// A node's state in the bootstrap.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum BootstrapState {
    /// Not bound to any set.
    Free,
    /// Bound to the set that it proposes itself.
    Proposing(ClusterProposal),
    /// Bound to another node's set, until that node says that it abandoned the set.
    Promised(ClusterProposal),
    /// The node has met a cluster with its name that it isn't a member of. It never founds another
    /// cluster, but can still be added to the existing one.
    Barred,
    /// In a cluster. `founded` is set if this node proposed the founding set, and so has to initialise the cluster.
    /// Initialising twice does no harm. The field is kept forever, so that [`BootstrapRecord::proposal_status`] can always report it.
    Member { cluster_id: u64, founded: Option<ClusterProposal> },
}

impl BootstrapState {
    /// The log message for a change to this state.
    pub(crate) fn describe(&self) -> &'static str {
        match self {
            Self::Free => "this server is in no cluster yet",
            Self::Proposing(_) => "proposing a new cluster",
            Self::Promised(_) => "agreed to another server's proposal of a new cluster",
            Self::Barred => "the cluster already exists, so this server waits to be added",
            Self::Member { .. } => "this server is a member of the cluster",
        }
    }
}

/// The persistent part of a node's bootstrap state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BootstrapRecord {
    /// The number of the next set that this node proposes. It never decreases.
    pub(crate) next_attempt: u64,
    /// The node's current state.
    pub(crate) state: BootstrapState,
}

impl Default for BootstrapRecord {
    fn default() -> Self {
        Self { next_attempt: 1, state: BootstrapState::Free }
    }
}

/// The reason why a node refuses to promise itself to a set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum DeclineReason {
    /// The node is bound to another set.
    Bound,
    /// The node is in a cluster.
    InCluster,
    /// The node has met a cluster.
    Barred,
    /// The node's own options don't allow this set, or the node hasn't finished looking for a
    /// cluster.
    Unwanted,
}

/// The status of a proposed set, as its proposer reports it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ProposalStatus {
    /// The proposer is still collecting promises for the set.
    Open,
    /// The set was never initialised and never will be.
    Abandoned,
    /// All voters promised, and the set is a cluster.
    Founded,
}

impl BootstrapRecord {
    /// Returns the id of the node's cluster, or 0 if it isn't in one.
    pub(crate) fn cluster_id(&self) -> u64 {
        match &self.state {
            BootstrapState::Member { cluster_id, .. } => *cluster_id,
            _ => 0,
        }
    }

    /// Binds this node to a set that it proposes itself. Returns `None` if it isn't free.
    pub(crate) fn propose(&self, me: PeerId, cluster_id: u64, voters: Vec<Peer>) -> Option<Self> {
        if self.state != BootstrapState::Free {
            return None;
        }
        let attempt = self.next_attempt;
        let set = ClusterProposal { proposer: me, attempt, cluster_id, voters };
        Some(Self { next_attempt: attempt + 1, state: BootstrapState::Proposing(set) })
    }

    /// Releases this node from its own set, which is then abandoned forever. Returns `None` if it
    /// proposes no set or has already founded it.
    pub(crate) fn abandon(&self) -> Option<Self> {
        matches!(self.state, BootstrapState::Proposing(_)).then(|| self.with(BootstrapState::Free))
    }

    /// Founds this node's own set. All voters of the set must have promised themselves to it.
    pub(crate) fn found(&self) -> Option<Self> {
        let BootstrapState::Proposing(set) = &self.state else { return None };
        let founded = Some(set.clone());
        Some(self.with(BootstrapState::Member { cluster_id: set.cluster_id, founded }))
    }

    /// Promises this node to another node's set.
    ///
    /// # Errors
    /// If the node's state doesn't allow it. The record is unchanged then.
    pub(crate) fn promise(&self, set: &ClusterProposal) -> Result<Self, DeclineReason> {
        match &self.state {
            BootstrapState::Free => Ok(self.with(BootstrapState::Promised(set.clone()))),
            BootstrapState::Promised(promised) if promised == set => Ok(self.clone()),
            BootstrapState::Promised(_) | BootstrapState::Proposing(_) => Err(DeclineReason::Bound),
            BootstrapState::Barred => Err(DeclineReason::Barred),
            BootstrapState::Member { .. } => Err(DeclineReason::InCluster),
        }
    }

    /// Handles the proposer's response about the set that this node is promised to. Returns `None` if that changes
    /// nothing.
    pub(crate) fn learn(
        &self,
        proposer: PeerId,
        attempt: u64,
        proposal_status: ProposalStatus,
    ) -> Option<Self> {
        let BootstrapState::Promised(set) = &self.state else { return None };
        if (set.proposer, set.attempt) != (proposer, attempt) {
            return None;
        }
        match proposal_status {
            ProposalStatus::Open => None,
            ProposalStatus::Abandoned => Some(self.with(BootstrapState::Free)),
            ProposalStatus::Founded => {
                let cluster_id = set.cluster_id;
                Some(self.with(BootstrapState::Member { cluster_id, founded: None }))
            }
        }
    }

    /// Returns the status of this node's own set with the number `attempt`.
    pub(crate) fn proposal_status(&self, attempt: u64) -> ProposalStatus {
        match &self.state {
            BootstrapState::Proposing(set) if set.attempt == attempt => ProposalStatus::Open,
            BootstrapState::Member { founded: Some(set), .. } if set.attempt == attempt => {
                ProposalStatus::Founded
            }
            // An earlier set, or a number that this node never used.
            _ => ProposalStatus::Abandoned,
        }
    }

    /// Bars this node from founding a cluster, because it met a cluster that it isn't in. Returns
    /// `None` if that changes nothing. A promise to another node's set stays, because only the
    /// set's proposer knows whether it was founded.
    pub(crate) fn forbid_founding(&self) -> Option<Self> {
        match self.state {
            BootstrapState::Free | BootstrapState::Proposing(_) => {
                Some(self.with(BootstrapState::Barred))
            }
            _ => None,
        }
    }

    /// Makes this node a member of the cluster of a peer that dialled it for Raft. Returns
    /// `Ok(None)` if it already is a member.
    ///
    /// # Errors
    /// If it is bound elsewhere. The value is the id of its own cluster, or 0.
    pub(crate) fn join(
        &self,
        cluster_id: u64,
        from: PeerId,
        is_taken_in: bool,
    ) -> Result<Option<Self>, u64> {
        let is_welcome = cluster_id != 0
            && match &self.state {
                BootstrapState::Member { cluster_id: ours, .. } if *ours == cluster_id => {
                    return Ok(None);
                }
                BootstrapState::Member { cluster_id: ours, .. } => return Err(*ours),
                BootstrapState::Promised(set) => set.cluster_id == cluster_id && set.has(from),
                BootstrapState::Free | BootstrapState::Barred => is_taken_in,
                BootstrapState::Proposing(_) => false,
            };
        if !is_welcome {
            return Err(0);
        }
        Ok(Some(self.with(BootstrapState::Member { cluster_id, founded: None })))
    }

    fn with(&self, state: BootstrapState) -> Self {
        Self { next_attempt: self.next_attempt, state }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use rand::{RngExt, SeedableRng, rngs::StdRng};

    use super::*;

    fn peer(id: PeerId) -> Peer {
        Peer { id, label: format!("node-{id}"), address: format!("10.0.0.{id}:7000") }
    }

    fn proposing(id: PeerId, members: &[PeerId]) -> (BootstrapRecord, ClusterProposal) {
        let voters = members.iter().map(|id| peer(*id)).collect();
        let record = BootstrapRecord::default().propose(id, id * 100, voters).unwrap();
        let BootstrapState::Proposing(set) = &record.state else { unreachable!() };
        (record.clone(), set.clone())
    }

    #[test]
    fn a_promised_node_declines_every_other_set() {
        let (_, first) = proposing(1, &[1, 2, 3]);
        let (_, second) = proposing(4, &[2, 3, 4]);
        let promised = BootstrapRecord::default().promise(&first).unwrap();
        assert_eq!(promised.promise(&second), Err(DeclineReason::Bound));
        assert_eq!(promised.promise(&first), Ok(promised.clone()), "asking again changes nothing");
    }

    #[test]
    fn only_the_proposers_own_word_on_that_very_set_releases_a_promise() {
        let (_, set) = proposing(1, &[1, 2, 3]);
        let promised = BootstrapRecord::default().promise(&set).unwrap();
        assert_eq!(promised.learn(4, set.attempt, ProposalStatus::Abandoned), None);
        assert_eq!(promised.learn(1, set.attempt + 1, ProposalStatus::Abandoned), None);
        assert_eq!(promised.learn(1, set.attempt, ProposalStatus::Open), None);
        let released = promised.learn(1, set.attempt, ProposalStatus::Abandoned).unwrap();
        assert_eq!(released.state, BootstrapState::Free);
    }

    #[test]
    fn an_abandoned_set_can_never_be_founded() {
        let (record, set) = proposing(1, &[1, 2, 3]);
        let free = record.abandon().unwrap();
        assert_eq!(free.proposal_status(set.attempt), ProposalStatus::Abandoned);
        assert_eq!(free.found(), None);
        let again = free.propose(1, 101, set.voters.clone()).unwrap();
        assert_eq!(
            again.proposal_status(set.attempt),
            ProposalStatus::Abandoned,
            "numbers are not used twice"
        );
    }

    #[test]
    fn a_founded_set_is_never_called_abandoned() {
        let (record, set) = proposing(1, &[1, 2, 3]);
        assert_eq!(record.proposal_status(set.attempt), ProposalStatus::Open);
        let founded = record.found().unwrap();
        assert_eq!(founded.proposal_status(set.attempt), ProposalStatus::Founded);
        assert_eq!(founded.abandon(), None);
        assert_eq!(founded.forbid_founding(), None);
    }

    #[test]
    fn a_node_that_met_a_cluster_founds_none_but_can_be_taken_in() {
        let barred = BootstrapRecord::default().forbid_founding().unwrap();
        assert_eq!(barred.propose(1, 7, vec![peer(1)]), None);
        let (_, set) = proposing(2, &[1, 2, 3]);
        assert_eq!(barred.promise(&set), Err(DeclineReason::Barred));
        assert_eq!(barred.join(9, 2, false), Err(0));
        assert_eq!(barred.join(9, 2, true).unwrap().unwrap().cluster_id(), 9);
    }

    #[test]
    fn a_promised_node_joins_only_the_cluster_it_promised_itself_to() {
        let (_, set) = proposing(1, &[1, 2, 3]);
        let promised = BootstrapRecord::default().promise(&set).unwrap();
        assert_eq!(promised.join(9, 1, true), Err(0), "another cluster");
        assert_eq!(promised.join(set.cluster_id, 4, true), Err(0), "a node outside the set");
        let member = promised.join(set.cluster_id, 3, false).unwrap().unwrap();
        assert_eq!(member.cluster_id(), set.cluster_id);
        assert_eq!(member.join(9, 3, true), Err(set.cluster_id));
    }

    /// One node of the model: its record on disk, and the promises to its current set that it has
    /// received. A crash loses the promises.
    #[derive(Default)]
    struct ModelNode {
        record: BootstrapRecord,
        promised: BTreeSet<PeerId>,
    }

    /// A message that may be delivered any number of times, at any time, or never.
    #[derive(Clone)]
    enum ModelMessage {
        Propose { to: PeerId, set: ClusterProposal },
        Promised { from: PeerId, set: ClusterProposal },
        Fate { to: PeerId, of: PeerId, attempt: u64, proposal_status: ProposalStatus },
    }

    // No node is in two founded sets, even when messages are lost, repeated or late, nodes restart,
    // and any node proposes any set.
    #[test]
    fn founded_sets_are_disjoint_in_every_random_history() {
        let mut founded_sets = 0;
        for seed in 0..400 {
            let mut rng = StdRng::seed_from_u64(seed);
            let count = rng.random_range(3..=7);
            let mut nodes: BTreeMap<PeerId, ModelNode> =
                (1..=count).map(|id| (id, ModelNode::default())).collect();
            let mut wire = Vec::new();
            for _ in 0..400 {
                step(&mut rng, &mut nodes, &mut wire);
            }
            let mut founders = BTreeSet::new();
            for node in nodes.values() {
                if let BootstrapState::Member { founded: Some(set), .. } = &node.record.state {
                    founded_sets += 1;
                    for voter in &set.voters {
                        assert!(founders.insert(voter.id), "seed {seed}: {} twice", voter.id);
                    }
                }
            }
        }
        assert!(founded_sets > 100, "{founded_sets} sets are too few to prove anything");
    }

    fn step(
        rng: &mut StdRng,
        nodes: &mut BTreeMap<PeerId, ModelNode>,
        wire: &mut Vec<ModelMessage>,
    ) {
        let id = rng.random_range(1..=nodes.len() as u64);
        let others: Vec<PeerId> = nodes.keys().copied().filter(|other| *other != id).collect();
        let node = nodes.get_mut(&id).unwrap();
        match rng.random_range(0..9) {
            0 => {
                let picked = others.iter().copied().filter(|_| rng.random::<bool>()).take(2);
                let voters: Vec<Peer> = picked.chain([id]).map(peer).collect();
                if let Some(next) = (voters.len() == 3)
                    .then(|| node.record.propose(id, rng.random(), voters))
                    .flatten()
                {
                    *node = ModelNode { record: next, promised: BTreeSet::from([id]) };
                }
            }
            1 => {
                let BootstrapState::Proposing(set) = &node.record.state else { return };
                let to = set.voters.iter().map(|voter| voter.id);
                wire.extend(to.map(|to| ModelMessage::Propose { to, set: set.clone() }));
            }
            2 => node.record = node.record.abandon().unwrap_or(node.record.clone()),
            3 => node.promised.clear(),
            4 => {
                let BootstrapState::Promised(set) = &node.record.state else { return };
                let (of, attempt) = (set.proposer, set.attempt);
                let proposal_status = nodes[&of].record.proposal_status(attempt);
                wire.push(ModelMessage::Fate { to: id, of, attempt, proposal_status });
            }
            _ => deliver(rng, nodes, wire),
        }
    }

    fn deliver(
        rng: &mut StdRng,
        nodes: &mut BTreeMap<PeerId, ModelNode>,
        wire: &mut Vec<ModelMessage>,
    ) {
        if wire.is_empty() {
            return;
        }
        match wire[rng.random_range(0..wire.len())].clone() {
            ModelMessage::Propose { to, set } => {
                let node = nodes.get_mut(&to).unwrap();
                if let Ok(next) = node.record.promise(&set) {
                    node.record = next;
                    wire.push(ModelMessage::Promised { from: to, set });
                }
            }
            ModelMessage::Promised { from, set } => {
                let node = nodes.get_mut(&set.proposer).unwrap();
                if node.record.state == BootstrapState::Proposing(set.clone()) {
                    node.promised.extend([from, set.proposer]);
                    if set.voters.iter().all(|voter| node.promised.contains(&voter.id)) {
                        node.record = node.record.found().unwrap();
                    }
                }
            }
            ModelMessage::Fate { to, of, attempt, proposal_status } => {
                let node = nodes.get_mut(&to).unwrap();
                if let Some(next) = node.record.learn(of, attempt, proposal_status) {
                    node.record = next;
                }
            }
        }
    }
}
