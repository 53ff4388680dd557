//! Tests of nodes that are cut off without a connection reset: no call fails, and no response arrives.

use std::{sync::Arc, time::Duration};

use raft::{ProposeError, ReadError, Role};
use tokio::time::{Instant, timeout};

use crate::{
    cluster::{Node, TIMEOUT, converged, eventually, fresh, leader, write},
    cut_net::CutNet,
    memory_cluster::MemoryCluster,
    switchboard::LinkState,
};

async fn three_with_cables() -> (Vec<Node>, Vec<CutNet>) {
    let mut nodes = fresh(3, 3, 3);
    let mut cables = Vec::new();
    for node in &mut nodes {
        let cable = CutNet::default();
        node.net = Arc::new(cable.clone());
        node.start().await;
        cables.push(cable);
    }
    leader(&nodes).await;
    (nodes, cables)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_is_cut_off_is_replaced_and_what_it_took_alone_is_unknown() {
    let (mut nodes, cables) = three_with_cables().await;
    write(&nodes, "before").await;
    let at = leader(&nodes).await;
    cables[at].set_cut(true);
    let old = nodes.swap_remove(at);
    // The proposal comes within the lease, so the leader accepts it. Whether it survives can't be known
    // here.
    let alone = {
        let replica = old.replica().clone();
        tokio::spawn(async move { replica.propose("alone".into()).await })
    };
    let new = leader(&nodes).await;
    let after = write(&nodes, "after").await;
    // The old leader confirms no reads, and refuses further writes once its lease is over.
    let read = old.replica().read_index().await;
    assert!(matches!(read, Err(ReadError::NoQuorum | ReadError::NotLeader { .. })), "{read:?}");
    let refused = timeout(TIMEOUT, async {
        loop {
            match timeout(Duration::from_millis(50), old.replica().propose("late".into())).await {
                Ok(Err(ProposeError::NotLeader { leader: None })) => return,
                Ok(Ok(_)) => panic!("a leader without a quorum acknowledged a write"),
                _ => {}
            }
        }
    });
    refused.await.unwrap();
    assert_ne!(nodes[new].peer(), old.peer());
    cables[at].set_cut(false);
    nodes.push(old);
    let later = write(&nodes, "healed").await;
    assert!(later.index > after.index);
    converged(&nodes, later.index).await;
    let alone = timeout(TIMEOUT, alone).await.unwrap().unwrap();
    assert_eq!(alone, Err(ProposeError::Unknown), "its place in the log was taken by another's");
}

#[tokio::test(start_paused = true)]
async fn writes_flow_soon_after_a_replaced_leader_is_back() {
    let wired = MemoryCluster::start(3, |_| {}).await;
    let at = wired.leader().await;
    wired.set_all(at, LinkState::Cut);
    // Its log ends with an entry that the others will replace.
    let old = wired.nodes[at].replica().clone();
    tokio::spawn(async move { old.propose("alone".into()).await });
    wired.successor(&[(at + 1) % 3, (at + 2) % 3]).await;
    eventually("its lease is over", || wired.nodes[at].status().leader.is_none()).await;
    let healed = Instant::now();
    wired.set_all(at, LinkState::Up);
    write(&wired.nodes, "healed").await;
    let took = healed.elapsed();
    assert!(took < Duration::from_secs(5), "writes flow only {took:?} after the heal");
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_was_cut_off_does_not_depose_the_leader() {
    let wired = MemoryCluster::start(3, |_| {}).await;
    let nodes = &wired.nodes;
    let at = leader(nodes).await;
    let term = nodes[at].status().term;
    let other = (at + 1) % 3;
    wired.set_all(other, LinkState::Cut);
    // The cut lasts two seconds. Meanwhile the follower tries to start an election repeatedly, but gets no further
    // than pre-votes.
    tokio::time::sleep(Duration::from_secs(2)).await;
    let written = nodes[at].replica().propose("during".into()).await.unwrap();
    wired.set_all(other, LinkState::Up);
    converged(nodes, written.index).await;
    assert_eq!(nodes[at].status().term, term, "the term has not risen");
    assert_eq!(leader(nodes).await, at);
}

// Situation: first a follower is cut off, then the leader too, and no voter can be elected. Claim: no node
// keeps naming a leader, neither the remaining follower nor the old leader itself.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_without_a_quorum_is_named_by_nobody() {
    let (nodes, cables) = three_with_cables().await;
    write(&nodes, "before").await;
    let at = leader(&nodes).await;
    let (lost, left) = ((at + 1) % 3, (at + 2) % 3);
    cables[lost].set_cut(true);
    cables[at].set_cut(true);
    for node in [at, lost, left] {
        eventually("no leader is named", || nodes[node].status().leader.is_none()).await;
    }
    cables[at].set_cut(false);
    cables[lost].set_cut(false);
    for node in &nodes {
        eventually("a leader is named again", || node.status().leader.is_some()).await;
    }
}

// Situation: there are no writes. Claim: all nodes still know the leader, because idle clients don't make
// it silent.
#[tokio::test(start_paused = true)]
async fn an_idle_leader_stays_known() {
    let nodes = MemoryCluster::start(3, |_| {}).await.nodes;
    let written = write(&nodes, "before").await;
    converged(&nodes, written.index).await;
    let term = nodes[0].status().term;
    let until = Instant::now() + Duration::from_secs(3);
    while Instant::now() < until {
        for node in &nodes {
            let status = node.status();
            assert!(status.leader.is_some() || status.term != term, "{status:?}");
        }
        // The leader must stay known for three seconds. This is the pause between two checks.
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hand_over_that_the_successor_does_not_heed_is_undone() {
    a_failed_hand_over_is_undone(TIMEOUT).await;
}

// Situation: the caller stops waiting while the successor still has time to take over.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_hand_over_is_undone_without_its_caller() {
    a_failed_hand_over_is_undone(Duration::from_millis(30)).await;
}

/// The caller waits for `time_limit` at most.
async fn a_failed_hand_over_is_undone(time_limit: Duration) {
    let (nodes, cables) = three_with_cables().await;
    let at = loop {
        let written = write(&nodes, "before").await;
        converged(&nodes, written.index).await;
        let at = leader(&nodes).await;
        let term = nodes[at].status().term;
        // One of the two followers hangs. In half the cases it is the chosen successor.
        let hangs = (at + 1) % 3;
        cables[hangs].set_cut(true);
        let handed = nodes[at].replica().transfer_leadership(Duration::from_millis(60));
        let handed = timeout(time_limit, handed).await == Ok(true);
        let leads_anew = |node: &Node| {
            let status = node.status();
            status.role == Role::Leader && status.term > term
        };
        eventually("a node leads in a new term", || nodes.iter().any(leads_anew)).await;
        if leads_anew(&nodes[at]) {
            assert!(!handed, "the caller was told of another leader");
            break at;
        }
        // The successor was the other follower. A slow one takes over after the caller has left.
        cables[hangs].set_cut(false);
    };
    let replica = nodes[at].replica();
    let writes = async { while replica.propose("after".into()).await.is_err() {} };
    timeout(TIMEOUT, writes).await.unwrap();
    for cable in &cables {
        cable.set_cut(false);
    }
    let later = write(&nodes, "healed").await;
    converged(&nodes, later.index).await;
}
