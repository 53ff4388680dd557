//! Tests of snapshots: a replica's own after a restart, and the leader's when the log no longer reaches back far
//! enough.

use std::{
    collections::BTreeSet,
    ops::Range,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use bytes::Bytes;
use raft::ProposeError;

use crate::{
    cluster::{Node, STEADY, TIMEOUT, converged, eventually, leader, three_with, write},
    cut_net::CutNet,
    register::{BOMB, POISON, SLOW, SLOW_GATE, UNREADABLE},
};

/// Makes every running node write a snapshot and purge its log, so that any later leader needs a snapshot to bring a
/// late follower up to date. Returns the lowest index that the snapshots cover.
async fn purged(nodes: &[Node]) -> u64 {
    let mut least = u64::MAX;
    for node in nodes.iter().filter(|node| node.is_running()) {
        least = least.min(node.replica().snapshot().await.unwrap());
    }
    least
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_follower_behind_the_purged_log_catches_up_by_snapshot_while_writes_flow() {
    let mut nodes = three_with(|options| options.kept_entries = 10).await;
    write(&nodes, "begin").await;
    let at = leader(&nodes).await;
    let late = (at + 1) % 3;
    nodes[late].stop().await;
    for number in 0..200 {
        write(&nodes, &format!("{number}")).await;
    }
    let taken = purged(&nodes).await;
    assert!(taken >= 200);
    let goes_on = Arc::new(AtomicBool::new(true));
    let writer = {
        let (replica, goes_on) = (nodes[at].replica().clone(), goes_on.clone());
        tokio::spawn(async move {
            let mut last = 0;
            while goes_on.load(Ordering::SeqCst) {
                // The entries are large, so that the snapshot needs several pieces.
                match replica.propose(vec![b'x'; 300_000].into()).await {
                    Ok(written) => last = written.index,
                    Err(ProposeError::NotLeader { .. } | ProposeError::Unknown) => {}
                    Err(error) => panic!("{error}"),
                }
            }
            last
        })
    };
    nodes[late].start().await;
    eventually("a snapshot on the follower", || nodes[late].status().snapshot_index >= taken).await;
    goes_on.store(false, Ordering::SeqCst);
    let last = writer.await.unwrap();
    converged(&nodes, last).await;
    // A restart works from a received snapshot as well as from the replica's own.
    nodes[late].stop().await;
    nodes[late].start().await;
    converged(&nodes, last).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_arrives_although_its_connection_breaks_again_and_again() {
    let mut nodes = three_with(|options| options.kept_entries = 1).await;
    let at = leader(&nodes).await;
    let late = (at + 1) % 3;
    nodes[late].stop().await;
    let large = write(&nodes, &"x".repeat(8 << 20)).await;
    write(&nodes, "behind").await;
    // This makes the snapshot take many pieces.
    write(&nodes, &"y".repeat(8 << 20)).await;
    let taken = purged(&nodes).await;
    assert!(taken > large.index);
    let cable = CutNet::default();
    nodes[late].net = Arc::new(cable.clone());
    nodes[late].start().await;
    let mut polls = 0_u32;
    eventually("a snapshot on the follower", || {
        // Break the connections after about 5, 10, 20, 40 … ms: often while the pieces are sent, and in the end with
        // enough time between.
        polls += 1;
        if polls.is_power_of_two() {
            cable.reset();
        }
        nodes[late].status().snapshot_index >= taken
    })
    .await;
    converged(&nodes, taken).await;
}

/// The names of a node's complete snapshots.
fn snapshots(node: &Node) -> BTreeSet<PathBuf> {
    let files = std::fs::read_dir(node.options.data_dir.join("snapshots")).unwrap();
    let files = files.map(|file| file.unwrap().path());
    files.filter(|file| file.extension() != Some("partial".as_ref())).collect()
}

/// Returns three nodes, and the position of a stopped one that needs the leader's snapshot with this value. The range goes from
/// the last write in that node's own snapshot to the write of the value.
async fn one_needs_a_snapshot_of(value: &str) -> (Vec<Node>, usize, Range<u64>) {
    let mut nodes = three_with(|options| {
        options.timing = STEADY;
        options.kept_entries = 1;
    })
    .await;
    let old = write(&nodes, "old").await;
    converged(&nodes, old.index).await;
    let first = leader(&nodes).await;
    let late = (first + 1) % 3;
    nodes[late].replica().snapshot().await.unwrap();
    nodes[late].stop().await;
    write(&nodes, "new").await;
    let last = write(&nodes, value).await;
    converged(&nodes, last.index).await;
    purged(&nodes).await;
    // A leader keeps the entries that it tries to send to a silent follower. The next leader has purged them.
    assert!(nodes[first].replica().transfer_leadership(TIMEOUT).await);
    (nodes, late, old.index..last.index)
}

// Situation: a follower gets a snapshot that it can't read, after it has dropped its own state. Claims: it stops and keeps its
// own snapshot, from which it starts again. Its applied index doesn't go back. The next snapshot brings it up to date.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_cannot_read_a_snapshot_stops_and_keeps_its_own() {
    let (mut nodes, late, missed) = one_needs_a_snapshot_of(UNREADABLE).await;
    let own = snapshots(&nodes[late]);
    nodes[late].start().await;
    eventually("it has stopped", || nodes[late].status().failure.is_some()).await;
    let (applied, writes) =
        nodes[late].replica().read_machine_with_index(|register| register.writes);
    assert_eq!(writes, 0, "this is the stand-in");
    assert!(missed.contains(&applied), "{applied} is not in {missed:?}");
    nodes[late].stop().await;
    assert_eq!(snapshots(&nodes[late]), own);

    let last = write(&nodes, "readable").await;
    converged(&nodes, last.index).await;
    assert!(purged(&nodes).await >= last.index);
    nodes[late].start().await;
    converged(&nodes, last.index).await;
}

// Situation: the leader changes while a follower reads a snapshot, so the new term waits for the disk. Claim: the follower shows
// only what a restart would keep.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_term_is_not_shown_before_it_is_stored() {
    let (mut nodes, late, _) = one_needs_a_snapshot_of(SLOW).await;
    let next = leader(&nodes).await;
    let gate = SLOW_GATE.lock().await;
    nodes[late].start().await;
    let follower = nodes[late].replica();
    eventually("it reads the snapshot", || follower.read_machine(|register| register.writes == 0))
        .await;

    let term = nodes[next].status().term;
    eventually("it shows the leader's term", || follower.stored_status().term == term).await;
    assert!(nodes[next].replica().transfer_leadership(TIMEOUT).await);
    eventually("it hears of the next term", || follower.status_now().term > term).await;
    let status = follower.stored_status();
    assert_eq!((status.term, status.leader), (term, None));

    drop(gate);
    eventually("it shows the next term and its leader", || {
        let status = follower.stored_status();
        status.term > term && status.leader.is_some()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_goes_on_from_the_snapshot_and_the_log_behind_it() {
    let mut node = Node::new("alone");
    node.options.kept_entries = 5;
    node.start().await;
    let mut nodes = [node];
    for number in 0..50 {
        write(&nodes, &format!("{number}")).await;
    }
    let taken = nodes[0].replica().snapshot().await.unwrap();
    let last = write(&nodes, "behind").await;
    nodes[0].stop().await;
    nodes[0].start().await;
    leader(&nodes).await;
    converged(&nodes, last.index).await;
    assert_eq!(nodes[0].register().writes, 51);
    assert_eq!(nodes[0].register().value, "behind");
    assert!(nodes[0].status().snapshot_index >= taken);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_is_written_when_the_log_has_grown_enough() {
    let mut node = Node::new("alone");
    node.options.snapshot_log_bytes = 100_000;
    node.start().await;
    let nodes = [node];
    for _ in 0..20 {
        let replica = nodes[leader(&nodes).await].replica();
        replica.propose(vec![1; 10_000].into()).await.unwrap();
    }
    eventually("a snapshot", || nodes[0].status().snapshot_index > 0).await;
}

// Situation: the entries are so large that fewer than `kept_entries` would fill any disk. Claim: the log is purged
// anyway.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_stays_of_the_log_behind_a_snapshot_has_no_more_bytes_than_call_for_one() {
    let mut node = Node::new("alone");
    node.options.snapshot_log_bytes = 1 << 20;
    let log = node.options.data_dir.join("log");
    let segments = || std::fs::read_dir(&log).unwrap().count();
    node.start().await;
    let nodes = [node];
    for _ in 0..20 {
        let replica = nodes[leader(&nodes).await].replica();
        replica.propose(vec![1; 1 << 20].into()).await.unwrap();
    }
    eventually("a short log", || segments() <= 5).await;
    let last = write(&nodes, "goes on").await;
    converged(&nodes, last.index).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_entry_that_the_machine_does_not_understand_stops_the_replica() {
    let mut node = Node::new("alone");
    node.start().await;
    let nodes = [node];
    write(&nodes, "good").await;
    let replica = nodes[0].replica();
    let poisoned = replica.propose(Bytes::from_static(POISON)).await;
    assert_eq!(poisoned, Err(ProposeError::Unknown));
    eventually("a failure", || nodes[0].status().failure.is_some()).await;
    assert!(nodes[0].status().failure.unwrap().contains("poison"));
    let refused = tokio::time::timeout(TIMEOUT, replica.propose("x".into())).await;
    assert_eq!(refused.unwrap(), Err(ProposeError::Stopped));
}

// Claim: the failure is reported at once, even though no later entry is committed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_machine_that_panics_stops_the_replica() {
    let mut node = Node::new("alone");
    node.start().await;
    let nodes = [node];
    write(&nodes, "good").await;
    let exploded = nodes[0].replica().propose(Bytes::from_static(BOMB)).await;
    assert_eq!(exploded, Err(ProposeError::Unknown));
    eventually("a failure", || nodes[0].status().failure.is_some()).await;
    assert!(nodes[0].status().failure.unwrap().contains("panicked"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_entry_beyond_the_limit_is_refused_before_it_is_proposed() {
    let mut node = Node::new("alone");
    node.start().await;
    let nodes = [node];
    write(&nodes, "good").await;
    let (bytes, limit) = (raft::ENTRY_BYTES_MAX + 1, raft::ENTRY_BYTES_MAX);
    let refused = nodes[0].replica().propose(vec![0; bytes].into()).await;
    assert_eq!(refused, Err(ProposeError::TooLarge { bytes, limit }));
    let largest = nodes[0].replica().propose(vec![0; limit].into()).await;
    assert!(largest.is_ok(), "{largest:?}");
}
