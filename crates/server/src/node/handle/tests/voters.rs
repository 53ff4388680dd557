use std::net::Ipv4Addr;

use raft::{Peer, VoterChange};
use tokio::{net::TcpListener, time::timeout};

use super::{super::*, cluster::*};

/// How long the caller lets the leader work before it expects a response.
const WAIT: Duration = Duration::from_secs(5);

// Situation: the leader of two nodes looks for a new node, and dies. Claim: a caller that asked the other node isn't
// told that nothing was done.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_change_whose_leader_dies_has_an_unknown_outcome() {
    let mut cluster = Cluster::from_voters(2).await;
    let leader = cluster.leader().await;
    let other = cluster.node(1 - leader).clone();
    let newcomer = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let address = newcomer.local_addr().unwrap().to_string();
    let change = VoterChange::Add { label: "n2".to_owned(), address };
    let request = tokio::spawn(async move { other.change_voters(change, WAIT, NO_WAIT).await });
    let met = timeout(TIMEOUT, newcomer.accept()).await;
    drop(met.expect("not in time: the leader dials the newcomer").unwrap());
    cluster.crash(leader).await;
    assert_eq!(request.await.unwrap(), Err(Unavailable::OutcomeUnknown));
    cluster.end().await;
}

// Situation: the leader of three nodes must hand over to a voter that doesn't respond, and dies meanwhile. Claim:
// the caller isn't told that nothing was done.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_transfer_whose_leader_dies_has_an_unknown_outcome() {
    let mut cluster = Cluster::from_voters(3).await;
    let leader = cluster.leader().await;
    let [mute, other] = cluster.followers().await[..] else { panic!("two follow") };
    let Peer { label: to, address, .. } = cluster.node(mute).status().raft.me;
    cluster.crash(mute).await;
    let _takes_connections = TcpListener::bind(address).await.unwrap();
    let other = cluster.node(other).clone();
    let request = tokio::spawn({
        let other = other.clone();
        async move { other.transfer(&to, NO_WAIT).await }
    });
    // The leader notifies the others before it hands over.
    let is_told = || format!("{:?}", other.node().leader_changes).contains("resigned: Some");
    eventually("the leader has begun", async || is_told()).await;
    cluster.crash(leader).await;
    assert_eq!(request.await.unwrap(), Err(Unavailable::OutcomeUnknown));
    cluster.end().await;
}
