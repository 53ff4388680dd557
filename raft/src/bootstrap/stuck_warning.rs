//! Reminds the operator when a node keeps waiting for its proposer, because only an operator can
//! resolve that.

use std::time::Duration;

use tokio::time::Instant;

use crate::{PeerId, bootstrap::promise::ClusterProposal};

/// The time between two warnings. A healthy proposer founds or abandons its set within seconds.
const INTERVAL: Duration = Duration::from_mins(1);

/// The set that this node is promised to, and when the promise was first seen or last reported.
#[derive(Debug, Default)]
pub(crate) struct StuckPromiseWarning {
    since: Option<(PeerId, u64, Instant)>,
}

impl StuckPromiseWarning {
    /// Warns once a minute while the node is promised to the same set.
    pub(crate) fn waits_for(&mut self, set: &ClusterProposal) {
        if !self.is_due(set, Instant::now()) {
            return;
        }
        let proposer = set.voters.iter().find(|voter| voter.id == set.proposer);
        let (label, address) = proposer.map_or(("", ""), |peer| (&peer.label, &peer.address));
        tracing::warn!(
            label,
            address,
            "waiting for this node, which hasn't answered for a minute: start it again; if its directory is lost and \
             none of the new voters is in a cluster yet, stop the waiting nodes, empty their directories and start \
             them"
        );
    }

    fn is_due(&mut self, set: &ClusterProposal, now: Instant) -> bool {
        let known = self
            .since
            .filter(|(proposer, attempt, _)| (*proposer, *attempt) == (set.proposer, set.attempt));
        let is_due = known.is_some_and(|(.., since)| now >= since + INTERVAL);
        if is_due || known.is_none() {
            self.since = Some((set.proposer, set.attempt, now));
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stuck_promise_is_logged_once_a_minute_and_a_new_one_resets_the_timer() {
        let set = |attempt| ClusterProposal { proposer: 7, attempt, cluster_id: 1, voters: vec![] };
        let mut reminder = StuckPromiseWarning::default();
        let start = Instant::now();
        let mut is_due =
            |attempt, seconds| reminder.is_due(&set(attempt), start + Duration::from_secs(seconds));
        assert!(!is_due(1, 0));
        assert!(!is_due(1, 59));
        assert!(is_due(1, 60));
        assert!(!is_due(1, 119));
        assert!(is_due(1, 121));
        assert!(!is_due(2, 240), "it is another promise");
        assert!(is_due(2, 300));
    }
}
