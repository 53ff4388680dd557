use membership::TimingProfile;
use raft::BootstrapMode;

use super::{super::*, cluster::*};
use crate::node::{
    NodeOptions,
    members::{GossipOptions, MemberRole, MemberState},
};

/// Lets a node gossip with only the next node as its seed, and tells its replica about no other node. The members have
/// long timeouts, so that nobody looks dead on a busy machine.
fn by_gossip_alone(options: &mut NodeOptions) {
    let BootstrapMode::Expect { seeds, .. } = &mut options.raft.bootstrap else { unreachable!() };
    let me = seeds.iter().position(|seed| *seed == options.raft.advertise).expect("among them");
    let next = seeds[(me + 1) % seeds.len()].clone();
    seeds.clear();
    options.gossip = Some(GossipOptions {
        profile: TimingProfile::Wan,
        keyring: None,
        seeds: vec![next],
        http_address: "127.0.0.1:8770".to_owned(),
        labels: [].into(),
    });
}

fn count(node: &Handle, kind: MemberRole, state: MemberState) -> usize {
    let members = node.gossip().expect("it gossips").members().into_iter();
    let is_so = |member: &crate::node::Member| {
        member.state == state
            && member.metadata.as_ref().is_some_and(|metadata| metadata.kind == kind)
    };
    members.filter(is_so).count()
}

// Situation: the replicas know no other nodes, and each node's gossip knows one other node. Claim: they
// found one cluster, and each node knows all of them as voters.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_that_know_nobody_found_one_cluster_by_gossip() {
    let cluster = Cluster::with(3, by_gossip_alone).await;
    for node in cluster.running() {
        assert_eq!(node.status().raft.voters.len(), 3);
        eventually("three voters are alive", async || {
            count(node, MemberRole::Voter, MemberState::Alive) == 3
        })
        .await;
    }
    cluster.end().await;
}

// Situation: an operator stops the leader of three nodes. Claim: it no longer leads when the others learn that it has
// left, and it is still a voter.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_says_goodbye_after_it_has_handed_over() {
    let mut cluster = Cluster::with(3, by_gossip_alone).await;
    let leader = cluster.leader().await;
    for node in cluster.running() {
        eventually("three voters are alive", async || {
            count(node, MemberRole::Voter, MemberState::Alive) == 3
        })
        .await;
    }
    let observer = cluster.node((leader + 1) % 3).clone();
    let leaving = cluster.node(leader).status().raft.me;
    let watching = tokio::spawn(async move {
        eventually("it has left", async || {
            count(&observer, MemberRole::Voter, MemberState::Down) == 1
        })
        .await;
        observer.status().raft.leader
    });
    cluster.stop(leader).await;
    let led = watching.await.unwrap();
    assert_ne!(led.map(|leader| leader.id), Some(leaving.id), "it had handed over");
    let left = cluster.node((leader + 1) % 3).status().raft;
    assert_eq!(left.voters.len(), 3, "gossip changes no voter");
    cluster.end().await;
}
