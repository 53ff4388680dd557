//! Finds the voters that don't keep up, with a reason and a fix for each. Every node logs each change of that list,
//! and returns the list on request.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use raft::{LagReason, Peer, PeerId, Replica, SnapshotTransfer, VoterLag};

use super::{
    HealthMonitor,
    lag_remedies::{self, LagContext},
};
use crate::node::{
    local_state::Machine,
    members::{Gossip, MemberState},
};

/// A voter that doesn't keep up, or a learner that should have become a voter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LaggingVoter {
    /// The voter's name.
    pub label: String,
    /// The address that the other voters use for it, `host:port`.
    pub address: String,
    /// The reason, for people: a sentence without its full stop.
    pub reason: String,
    /// The fix, for people: nearly always a command, in backticks.
    pub remedy: String,
    /// Whether the voter runs, but has another cluster key than this node, or none.
    pub has_other_key: bool,
    /// The snapshot that the voter is catching up from.
    pub transfer: Option<SnapshotTransfer>,
}

/// Finds the voters that don't keep up.
#[derive(Debug, Clone)]
pub(crate) struct LaggingVoterDetector {
    replica: Replica<Machine>,
    health: Arc<HealthMonitor>,
    gossip: Option<Gossip>,
}

impl LaggingVoterDetector {
    pub(crate) fn new(
        replica: Replica<Machine>,
        health: Arc<HealthMonitor>,
        gossip: Option<Gossip>,
    ) -> Self {
        Self { replica, health, gossip }
    }

    /// The voters that haven't kept up for some seconds, possibly including this node. Each node finds them by itself,
    /// whether or not it leads. Sends no requests.
    pub(crate) fn voters(&self) -> Vec<LaggingVoter> {
        let lagging = self.unexplained();
        let namesake =
            self.replica.peer_with_same_label().map(|namesake| duplicate_label_problem(&namesake));
        lagging.iter().map(|lagging| self.explain(lagging)).chain(namesake).collect()
    }

    /// How many more voters may fail before writes stop, as this node sees it. 0 means that the next failure stops them;
    /// `None` means that there is no majority now, or that this node isn't in a cluster.
    pub(crate) fn to_spare(&self) -> Option<usize> {
        let voters = self.replica.status().borrow().voters.clone();
        let lagging = self.lagging().into_iter().map(|lag| lag.voter);
        let out: BTreeSet<_> =
            lagging.chain(self.health.replicas().unfit()).map(|peer| peer.id).collect();
        to_spare(voters.len(), voters.iter().filter(|voter| !out.contains(&voter.id)).count())
    }

    /// Logs each voter that stops keeping up, whose fix changes, or that keeps up again, until the future is
    /// dropped.
    pub(crate) async fn report(self) {
        let mut looks = self.replica.lagging();
        let mut reported: BTreeMap<PeerId, LaggingVoter> = BTreeMap::new();
        loop {
            looks.borrow_and_update();
            let lagging = self.unexplained();
            let now: BTreeMap<_, _> =
                lagging.iter().map(|lag| (lag.voter.id, self.explain(lag))).collect();
            for (id, LaggingVoter { label, reason, remedy, .. }) in &now {
                if reported.get(id).is_none_or(|reported| reported.remedy != *remedy) {
                    let to_spare = self.to_spare();
                    tracing::warn!(voter = label, %reason, mend = %remedy, to_spare, "a voter does not keep up");
                }
            }
            for (_, voter) in reported.iter().filter(|(id, _)| !now.contains_key(id)) {
                tracing::info!(voter = voter.label, "a voter keeps up again, or was removed");
            }
            reported = now;
            if looks.changed().await.is_err() {
                return;
            }
        }
    }

    /// The voters that don't keep up, except those with a problem of its own: the usual remedies would do harm there.
    fn unexplained(&self) -> Vec<VoterLag> {
        let (mut lagging, divergence) = (self.lagging(), self.replica.divergence());
        let mut explained = self.health.replicas().unfit();
        if explained.is_empty() && divergence.logs_differ {
            explained = divergence.differing;
        }
        lagging.retain(|lag| {
            !matches!(lag.lag, LagReason::OtherCluster { .. })
                && explained.iter().all(|peer| peer.id != lag.voter.id)
        });
        lagging
    }

    /// The voters that don't keep up, limited to the current configuration. The last check may have seen an earlier
    /// one.
    fn lagging(&self) -> Vec<VoterLag> {
        let mut lagging = self.replica.lagging().borrow().clone();
        let status = self.replica.status().borrow().clone();
        lagging.retain(|lag| match lag.lag {
            LagReason::Voteless => status.learners.contains(&lag.voter),
            _ => status.voters.contains(&lag.voter),
        });
        lagging
    }

    fn explain(&self, lagging: &VoterLag) -> LaggingVoter {
        let VoterLag { voter, lag } = lagging;
        let moved_to = match lag {
            LagReason::Moved { address } => Some(address.clone()),
            LagReason::Unreached { .. } | LagReason::Replaced { .. } => {
                self.advertised_address(voter)
            }
            LagReason::Distrusted(_)
            | LagReason::OtherCluster { .. }
            | LagReason::Behind { .. }
            | LagReason::Voteless => None,
        };
        let transfer = self.health.replicas().transfer_to(voter.id);
        let transfer = transfer.filter(|_| matches!(lag, LagReason::Behind { .. }));
        let status = self.replica.status().borrow().clone();
        // The leader can't reach a voter that has moved, but a majority of the others has one.
        let has_moved_alone = matches!(lag, LagReason::Moved { .. }) && self.to_spare().is_some();
        let context = LagContext {
            moved_to,
            replacement: self.replacement_for(lagging, &status.voters),
            has_leader: status.leader.is_some() || has_moved_alone,
            has_extra_voter: status.voters.len().is_multiple_of(2),
            gets_snapshot: transfer.is_some(),
        };
        let (reason, remedy) =
            (lag_remedies::reason(lagging, &context), lag_remedies::remedy(lagging, &context));
        let Peer { label, address, .. } = voter.clone();
        let has_other_key = matches!(lag, LagReason::Distrusted(_));
        LaggingVoter { label, address, reason, remedy, has_other_key, transfer }
    }

    /// The server without data that best replaces a voter: one with its name, else one at its address, else any with a new name.
    fn replacement_for(&self, VoterLag { voter, lag }: &VoterLag, voters: &[Peer]) -> Option<Peer> {
        let mut waiting = self.replica.waiting_nodes();
        if let LagReason::Replaced { label } = lag {
            waiting.insert(0, Peer { label: label.clone(), ..voter.clone() });
        }
        let namesake = waiting.iter().find(|new| new.label == voter.label);
        let has_new_name = |new: &&Peer| voters.iter().all(|voter| voter.label != new.label);
        namesake.or_else(|| waiting.iter().find(has_new_name)).cloned()
    }

    /// The address that the voter publishes by gossip, if it differs from the configured address.
    fn advertised_address(&self, voter: &Peer) -> Option<String> {
        let members = self.gossip.as_ref()?.members();
        let alive = members.into_iter().filter(|member| member.state == MemberState::Alive);
        let mut cards = alive.filter_map(|member| member.metadata);
        let metadata = cards.find(|metadata| metadata.raft_id == voter.id)?;
        // Workers can forge their metadata, and operators copy this address into a shell.
        let is_plain =
            |character: char| character.is_ascii_alphanumeric() || ".:-_[]%".contains(character);
        Some(metadata.raft_address)
            .filter(|address| *address != voter.address && address.chars().all(is_plain))
    }
}

/// How many of the voters that keep up may fail before the majority is lost.
fn to_spare(voters: usize, follow: usize) -> Option<usize> {
    if voters == 0 { None } else { follow.checked_sub(voters / 2 + 1) }
}

fn duplicate_label_problem(namesake: &Peer) -> LaggingVoter {
    let Peer { label, address, .. } = namesake.clone();
    let reason = format!("two nodes are named {label}: this node and the node at {address}");
    let remedy = "give each node its own name with `--node-id NAME`".to_owned();
    LaggingVoter { label, address, reason, remedy, has_other_key: false, transfer: None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_can_fail_yet_is_counted_from_those_that_follow() {
        assert_eq!(to_spare(3, 3), Some(1));
        assert_eq!(to_spare(3, 2), Some(0), "one more loss stops the writes");
        assert_eq!(to_spare(3, 1), None);
        assert_eq!(to_spare(2, 2), Some(0));
        assert_eq!(to_spare(5, 4), Some(1));
        assert_eq!(to_spare(0, 0), None);
    }
}
