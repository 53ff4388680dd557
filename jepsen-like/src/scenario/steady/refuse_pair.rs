//! `refuse-pair`: two voters refuse each other's TCP, and all others reach both. If the leader is one of them, one
//! election may follow. A second election would depose a leader that a quorum can reach.

use std::time::Duration;

use super::{
    RefusePairArgs,
    arguments::VoterPairKind,
    runner::{ScenarioResult, run_steady},
    traffic::Traffic,
};
use crate::{
    cluster::{Cluster, FaultTarget},
    exit::RunError,
    network::{NetworkMode, Rule, RuleAction},
    report::GoalCheck,
};

/// The interval of each writer; every node has one.
const WRITE_EVERY: Duration = Duration::from_millis(20);

/// The exit code.
pub(crate) fn refuse_pair(arguments: &RefusePairArgs) -> Result<u8, RunError> {
    let RefusePairArgs { cluster: common, pair: of, minutes, load } = arguments;
    if common.nodes < 3 {
        return Err(RunError::Unable("needs at least 3 nodes".to_owned()));
    }
    run_steady("refuse-pair", common, NetworkMode::Namespaces, |cluster, stage| {
        let leader = cluster.wait_settled("the cluster is settled before the run")?;
        let pair = chosen(leader, cluster.nodes.len(), *of);
        let everyone: Vec<usize> = (0..cluster.nodes.len()).collect();
        let traffic = Traffic::start(cluster, stage, (&everyone, WRITE_EVERY), *load)?;
        let from = stage.recorder.now();
        let [one, other] = pair.map(|index| [cluster.address_of(FaultTarget::Node(index))]);
        let rules = [(&one, &other), (&other, &one)];
        let rules = rules.map(|(from, to)| Rule::between(from, to, RuleAction::ResetTcp));
        cluster.network.set(rules.concat())?;
        stage.last(*minutes, &traffic, || {});
        let until = stage.recorder.now();
        let refused = evidence(cluster)?;
        let observed = traffic.finish(cluster, stage);
        cluster.network.heal()?;
        let (inside, outside): (Vec<usize>, Vec<usize>) =
            everyone.iter().partition(|index| pair.contains(index));
        let [inside, outside] = [inside, outside].map(|some| -> Vec<&str> {
            some.into_iter().map(|index| cluster.nodes[index].label.as_str()).collect()
        });
        let own = observed.failed_writes(&inside);
        let mut checks = vec![
            observed.elections(1),
            observed.voters(),
            observed.failed_writes(&outside),
            // A node that can't reach the leader must refuse.
            GoalCheck::measurement(own.what, own.value.unwrap_or(0.0), own.seen),
        ];
        checks.extend(observed.latency());
        checks.extend([refused, observed.looks()]);
        checks.extend(observed.load(*load));
        let nodes = pair.map(|index| cluster.nodes[index].label.clone());
        let of = match of {
            VoterPairKind::Leader => "the leader and a follower",
            VoterPairKind::Followers => "two followers",
        };
        let name = format!("refuse-pair, {of}: {}", nodes.join(" and "));
        Ok(ScenarioResult { name, nodes: nodes.to_vec(), from, until, checks })
    })
}

/// The two voters, by their index.
fn chosen(leader: usize, nodes: usize, pair: VoterPairKind) -> [usize; 2] {
    let follower = |number: usize| (leader + number) % nodes;
    match pair {
        VoterPairKind::Leader => [leader, follower(1)],
        VoterPairKind::Followers => [follower(1), follower(2)],
    }
}

/// Checks that both kept trying and were refused.
fn evidence(cluster: &Cluster) -> Result<GoalCheck, RunError> {
    let refused = cluster.network.packets()?;
    let detail: Vec<String> =
        refused.iter().map(|(rule, packets)| format!("{packets} of {}", rule.from)).collect();
    let is_there = refused.iter().all(|(_, packets)| *packets > 0);
    Ok(GoalCheck::evidence("segments refused", detail.join(", "), "> 0 each way", is_there))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pair_is_with_or_without_the_leader() {
        assert_eq!(chosen(2, 3, VoterPairKind::Leader), [2, 0]);
        assert_eq!(chosen(2, 3, VoterPairKind::Followers), [0, 1]);
        assert_eq!(chosen(0, 5, VoterPairKind::Followers), [1, 2]);
    }
}
