//! Tests of `Replica::compact`: an overwritten value leaves a replica's files.

use std::{path::PathBuf, time::Duration};

use raft::{CompactError, read_exact_at};
use tokio::time::{sleep, timeout};

use crate::{
    cluster::{Node, STEADY, TIMEOUT, converged, write},
    memory_cluster::MemoryCluster,
    switchboard::LinkState,
};

const SECRET: &str = "a value that must leave the disk";

/// The node's segments and snapshots that contain [`SECRET`].
fn files_with_secret(node: &Node) -> Vec<PathBuf> {
    let list = |folder| node.disk.list(&node.options.data_dir.join(folder)).unwrap();
    let mut files = [list("log"), list("snapshots")].concat();
    files.retain(|path| {
        let file = node.disk.open(path).unwrap();
        let mut bytes = vec![0; usize::try_from(file.len().unwrap()).unwrap()];
        read_exact_at(&*file, &mut bytes, 0).unwrap();
        bytes.windows(SECRET.len()).any(|window| window == SECRET.as_bytes())
    });
    files
}

/// Starts voters that have [`SECRET`] in their logs and snapshots, but not in their registers.
async fn with_overwritten_secret(voters: usize) -> MemoryCluster {
    let cluster = MemoryCluster::start(voters, |options| options.timing = STEADY).await;
    let nodes = &cluster.nodes;
    converged(nodes, write(nodes, SECRET).await.index).await;
    for node in nodes {
        node.replica().snapshot().await.unwrap();
        assert_eq!(files_with_secret(node).len(), 2);
    }

    converged(nodes, write(nodes, "overwritten").await.index).await;
    cluster
}

#[tokio::test(start_paused = true)]
async fn an_idle_voter_compacts_twice_and_keeps_its_state_through_a_power_cut() {
    let mut cluster = with_overwritten_secret(1).await;
    let register = cluster.nodes[0].register();
    for _ in 0..2 {
        cluster.nodes[0].replica().compact(TIMEOUT).await.unwrap();
    }

    cluster.disks[0].crash(1);
    cluster.nodes[0].stop().await;
    assert!(files_with_secret(&cluster.nodes[0]).is_empty());
    cluster.nodes[0].start().await;
    assert_eq!(cluster.nodes[0].register(), register);
    assert_eq!(write(&cluster.nodes, "next").await.writes, register.writes + 1);
}

#[tokio::test(start_paused = true)]
async fn a_leader_and_a_follower_compact_under_load_while_a_voter_is_down() {
    let mut cluster = with_overwritten_secret(3).await;
    let leader = cluster.leader().await;
    let (follower, down) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.nodes[down].stop().await;
    write(&cluster.nodes, "missed").await;

    let load = async {
        loop {
            write(&cluster.nodes, "busy").await;
            sleep(Duration::from_millis(5)).await;
        }
    };
    let compactions = async {
        for node in [&cluster.nodes[leader], &cluster.nodes[follower]] {
            node.replica().compact(TIMEOUT).await.unwrap();
            assert!(files_with_secret(node).is_empty());
        }
    };
    tokio::select! {
        () = load => {}
        () = compactions => {}
    }

    cluster.nodes[down].start().await;
    converged(&cluster.nodes, write(&cluster.nodes, "last").await.index).await;
}

#[tokio::test(start_paused = true)]
async fn a_slow_follower_needs_no_snapshot_after_its_leader_compacts() {
    let cluster = with_overwritten_secret(3).await;
    let leader = cluster.leader().await;
    let slow = (leader + 1) % 3;
    let snapshot_index = cluster.nodes[slow].status().snapshot_index;
    cluster.disks[slow].set_delay(Duration::from_millis(500));
    let last = write(&cluster.nodes, "late").await;

    cluster.nodes[leader].replica().compact(TIMEOUT).await.unwrap();
    converged(&cluster.nodes, last.index).await;
    assert_eq!(cluster.nodes[slow].status().snapshot_index, snapshot_index);
}

#[tokio::test(start_paused = true)]
async fn a_compaction_fails_while_entries_are_uncommitted_and_ends_once_they_are_replaced() {
    let cluster = with_overwritten_secret(3).await;
    let leader = cluster.leader().await;
    let replica = cluster.nodes[leader].replica();
    cluster.set_all(leader, LinkState::Cut);
    for _ in 0..5 {
        timeout(Duration::from_millis(1), replica.propose(SECRET.into())).await.unwrap_err();
    }
    assert_eq!(replica.compact(Duration::from_secs(1)).await, Err(CompactError::NotApplied));

    let failover = async {
        cluster.successor(&[(leader + 1) % 3, (leader + 2) % 3]).await;
        cluster.set_all(leader, LinkState::Up);
    };
    let (compacted, ()) = tokio::join!(replica.compact(TIMEOUT), failover);
    compacted.unwrap();
    assert!(files_with_secret(&cluster.nodes[leader]).is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_compaction_fails_while_a_part_of_another_snapshot_remains() {
    let cluster = with_overwritten_secret(1).await;
    let node = &cluster.nodes[0];
    let part = node.options.data_dir.join("snapshots/00000000000000000000.0.partial");
    node.disk.open(&part).unwrap().write_at(SECRET.as_bytes(), 0).unwrap();
    let compacted = node.replica().compact(Duration::from_secs(1)).await;
    assert_eq!(compacted, Err(CompactError::SnapshotRemains));

    node.disk.remove(&part).unwrap();
    node.replica().compact(TIMEOUT).await.unwrap();
}
