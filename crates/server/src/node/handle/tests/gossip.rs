use membership::TimingProfile;
use raft::BootstrapMode;
use state::Claim;

use super::{super::*, cluster::*};
use crate::node::{
    NodeOptions,
    common::RaftRuntimeChoice,
    members::{GossipOptions, MemberEnvironment, MemberOptions, MemberRole, MemberState},
    peers::{SessionDownVote, WorkerLiveness},
    samples::{add, claim, worker},
};

const SESSION: u64 = 7;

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

/// Three voters that notice a dead member within a second.
async fn with_quick_gossip() -> Cluster {
    Cluster::with(3, |options| {
        by_gossip_alone(options);
        options.raft.timing = STEADY;
        options.gossip.as_mut().expect("it gossips").profile = TimingProfile::Lan;
    })
    .await
}

/// Lets a command worker claim a job of the same name for an hour, and returns its gossip once all nodes know it.
async fn command_worker(cluster: &Cluster, name: &str) -> Gossip {
    let options = MemberOptions {
        name: name.to_owned(),
        cluster: "test".to_owned(),
        listen: "127.0.0.1:0".parse().unwrap(),
        advertise: "127.0.0.1:0".to_owned(),
        profile: TimingProfile::Lan,
        keyring: None,
        seeds: vec![cluster.raft_options(0).advertise.clone()],
    };
    let environment =
        MemberEnvironment { runtime: RaftRuntimeChoice::Current, ..MemberEnvironment::system() };
    let session = watch::channel(SESSION).1;
    let gossip = Gossip::for_worker(options, session, [].into(), environment).await.unwrap();
    for node in cluster.running() {
        eventually("the worker is alive", async || {
            count(node, MemberRole::Worker, MemberState::Alive) == 1
        })
        .await;
    }
    submit(cluster.node(0), add(name)).await;
    let claim = Claim { session: Some(SESSION), lease_ms: Some(3_600_000), ..claim(name, name) };
    claim_one(cluster.node(0), claim, NO_WAIT).await;
    gossip
}

/// Sends one long-polling heartbeat of the worker `w`, and waits for its response.
async fn long_poll(node: &Handle) {
    let watch = node.watch_leases(&worker("w"), Arc::default()).unwrap();
    watch.next_update(TIMEOUT).await;
    watch.end();
}

// Situation: the gossip of a worker stops, but its heartbeats go on at a follower. Then that follower fails. Claim: no
// voter ever agrees to end the session, not even at the request of a leader that doesn't listen for the worker itself.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn voters_object_to_ending_a_worker_that_responds_over_tcp() {
    let mut cluster = with_quick_gossip().await;
    let follower = cluster.followers().await[0];
    let gossip = command_worker(&cluster, "w").await;
    let server = cluster.node(follower).clone();
    let heartbeats = tokio::spawn(async move {
        loop {
            long_poll(&server).await;
        }
    });
    gossip.stop().await;
    let vote = |node: &Node| node.suspect_workers.vote_on(&node.sessions, &worker("w"), SESSION);
    eventually("every voter remembers that the worker lives", async || {
        let nodes: Vec<_> = cluster.running().map(Handle::node).collect();
        assert!(nodes.iter().all(|node| vote(node) != SessionDownVote::Down));
        let verdict = |node: &Node| node.sessions.verdict_on(&worker("w"), SESSION);
        nodes.iter().all(|node| verdict(node) == Some(SessionDownVote::Asked))
    })
    .await;
    heartbeats.abort();
    cluster.crash(follower).await;
    for node in cluster.running() {
        assert_eq!(vote(node.node()), SessionDownVote::Asked);
        assert!(job(node, "w").await.unwrap().lease.is_some());
    }
    cluster.end().await;
}

// Situation: a worker's machine dies together with a follower, and its connection to the leader still looks open.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_silent_worker_loses_its_job_although_a_voter_is_down() {
    let mut cluster = with_quick_gossip().await;
    let (leader, follower) = (cluster.leader().await, cluster.followers().await[0]);
    let gossip = command_worker(&cluster, "w").await;
    cluster.crash(follower).await;
    let leader = cluster.node(leader);
    tokio::join!(long_poll(leader), gossip.stop());
    eventually("its lease has ended", async || job(leader, "w").await.unwrap().lease.is_none())
        .await;
    cluster.end().await;
}

// Situation: a worker's heartbeat waits for a slow commit, so the worker has no reason to call again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_that_waits_for_its_response_is_not_silent() {
    let cluster = Cluster::from_voters(1).await;
    let (suspects, workers) = (&cluster.node(0).node().suspect_workers, [worker("w")]);
    let watch = cluster.node(0).watch_leases(&workers[0], Arc::default()).unwrap();
    suspects.listen_for(&workers);
    assert_eq!(suspects.liveness_of(&workers).liveness, [WorkerLiveness::Something]);
    watch.end();
    eventually("it is silent after its response", async || {
        suspects.listen_for(&workers);
        suspects.liveness_of(&workers).liveness == [WorkerLiveness::Nothing]
    })
    .await;
    cluster.end().await;
}
