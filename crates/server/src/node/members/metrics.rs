//! The counters of gossip, for monitoring.

use std::collections::BTreeMap;

use super::{MemberRole, MemberState};

/// The counters of gossip.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GossipMetrics {
    /// The number of members by state and kind, this node included. The kind is that of
    /// [`Member::kind`](super::Member::kind).
    pub members: BTreeMap<(MemberState, Option<MemberRole>), usize>,
    /// The number of times that received metadata could not be read, since the start.
    pub unreadable_metadata: u64,
    /// The membership layer's counters for its datagrams.
    pub(super) layer: membership::Metrics,
}

impl GossipMetrics {
    /// The number of members that `matches` accepts.
    pub fn count(&self, matches: impl Fn(MemberState, Option<MemberRole>) -> bool) -> usize {
        let members = self.members.iter().filter(|((state, kind), _)| matches(*state, *kind));
        members.map(|(_, count)| count).sum()
    }

    /// The number of datagrams, by what happened to them.
    pub fn datagrams(&self) -> [(&'static str, u64); 9] {
        let layer = &self.layer;
        let dropped = layer.dropped_malformed
            + layer.dropped_unopened
            + layer.dropped_stale
            + layer.dropped_replayed
            + layer.dropped_copies
            + layer.dropped_refused;
        [
            ("sent", layer.sent),
            ("unsent", layer.unsent),
            ("taken", layer.received.saturating_sub(dropped)),
            ("malformed", layer.dropped_malformed),
            ("unopened", layer.dropped_unopened),
            ("stale", layer.dropped_stale),
            ("replayed", layer.dropped_replayed),
            ("copies", layer.dropped_copies),
            ("refused", layer.dropped_refused),
        ]
    }

    /// The number of datagrams that this member couldn't open: their key or cluster differs.
    pub(in crate::node) fn unopened(&self) -> u64 {
        self.layer.dropped_unopened
    }

    /// The number of datagrams whose time was too far from this member's clock.
    pub(in crate::node) fn stale(&self) -> u64 {
        self.layer.dropped_stale
    }

    /// The number of this node's probes that got no response.
    pub fn probes_failed(&self) -> u64 {
        self.layer.probes_failed
    }

    /// How often other members declared this member down while it lived, so that it had to rejoin.
    pub fn rejoins(&self) -> u64 {
        self.layer.rejoins
    }

    /// The number of living nodes in the cluster. Includes this node, even while it is in no cluster.
    pub fn alive_peers(&self) -> usize {
        let in_cluster = |kind| matches!(kind, Some(MemberRole::Voter | MemberRole::Learner));
        self.count(|state, kind| state == MemberState::Alive && in_cluster(kind)).max(1)
    }
}
