//! Tests with disks that have no threads, lose power, or fail.

use std::{sync::Arc, time::Duration};

use raft::{
    Options, ProposeError, Timing,
    directory::{DataDirectory, Identity},
    disk::{HangingDisk, MemoryDisk, PowerLossMode},
};
use tokio::time::{Instant, timeout};

use crate::cluster::{Node, TIMEOUT, converged, eventually, fresh, leader, write};

/// Starts three voters, each with an in-memory disk.
async fn three_in_memory(loss: PowerLossMode) -> (Vec<Node>, Vec<Arc<MemoryDisk>>) {
    let mut nodes = fresh(3, 3, 3);
    let mut disks = Vec::new();
    for (seed, node) in (1..).zip(&mut nodes) {
        let disk = Arc::new(MemoryDisk::new(loss, seed));
        node.disk = disk.clone();
        disks.push(disk);
        node.options.kept_entries = 10;
        node.start().await;
    }
    leader(&nodes).await;
    (nodes, disks)
}

// Uses a single thread and disks without threads, as a simulation does.
#[tokio::test(flavor = "current_thread")]
async fn three_voters_run_on_one_thread() {
    let (nodes, _disks) = three_in_memory(PowerLossMode::Lose).await;
    let mut last = 0;
    for number in 0..50 {
        last = write(&nodes, &format!("{number}")).await.index;
    }
    converged(&nodes, last).await;
    let at = leader(&nodes).await;
    assert!(nodes[at].replica().snapshot().await.unwrap() >= last);
}

#[tokio::test(flavor = "current_thread")]
async fn a_power_cut_of_all_voters_loses_nothing_acknowledged() {
    for loss in [PowerLossMode::Lose, PowerLossMode::Keep, PowerLossMode::Tear] {
        let (mut nodes, disks) = three_in_memory(loss).await;
        let mut acknowledged = 0;
        for round in 1..=4 {
            for number in 0..10 {
                acknowledged = write(&nodes, &format!("{round}.{number}")).await.writes;
            }
            if round % 2 == 0 {
                let at = leader(&nodes).await;
                nodes[at].replica().snapshot().await.unwrap();
            }
            // Cut the power first, so that nothing that the processes write while stopping reaches a
            // disk.
            for disk in &disks {
                disk.crash(round);
            }
            for node in &mut nodes {
                node.stop().await;
            }
            for node in &mut nodes {
                node.start().await;
            }
            let next = write(&nodes, "next").await;
            assert!(next.writes > acknowledged, "{loss:?}: {} of {acknowledged}", next.writes);
            converged(&nodes, next.index).await;
        }
    }
}

#[tokio::test(flavor = "current_thread")]
async fn a_failed_sync_stops_the_replica_and_the_others_go_on() {
    let (nodes, disks) = three_in_memory(PowerLossMode::Lose).await;
    write(&nodes, "before").await;
    let at = leader(&nodes).await;
    disks[at].fail_sync_after(0);
    let replica = nodes[at].replica();
    let failed = timeout(TIMEOUT, replica.propose("lost?".into())).await.unwrap();
    assert!(
        matches!(failed, Ok(_) | Err(ProposeError::Unknown | ProposeError::NotLeader { .. })),
        "{failed:?}"
    );
    eventually("a failure", || nodes[at].status().failure.is_some()).await;
    let refused = timeout(TIMEOUT, replica.propose("x".into())).await.unwrap();
    assert_eq!(refused, Err(ProposeError::Stopped));
    let others: Vec<Node> =
        nodes.into_iter().filter(|node| node.status().failure.is_none()).collect();
    assert_eq!(others.len(), 2);
    write(&others, "after").await;
}

// A follower that is catching up names no leader, and its status changes with every append.
#[tokio::test(flavor = "current_thread")]
async fn the_status_ends_when_a_sync_fails_during_a_catch_up() {
    for (writes, syncs) in [(3, 0), (3, 1), (40, 0), (40, 1), (40, 2), (40, 3)] {
        let (mut nodes, disks) = three_in_memory(PowerLossMode::Lose).await;
        let at = (leader(&nodes).await + 1) % 3;
        nodes[at].stop().await;
        for number in 0..writes {
            write(&nodes, &format!("{number}")).await;
        }
        let leading = leader(&nodes).await;
        nodes[leading].replica().snapshot().await.unwrap();
        nodes[at].start().await;
        disks[at].fail_sync_after(syncs);
        let mut status = nodes[at].replica().status();
        let writing = async {
            loop {
                _ = nodes[leading].replica().propose("more".into()).await;
                tokio::task::yield_now().await;
            }
        };
        let ending = timeout(TIMEOUT, async { while status.changed().await.is_ok() {} });
        tokio::select! {
            () = writing => {}
            ended = ending => assert!(ended.is_ok(), "{writes} writes, {syncs} syncs"),
        }
    }
}

#[tokio::test(flavor = "current_thread")]
async fn a_failed_sync_of_a_promise_stops_the_replica() {
    let mut nodes = fresh(2, 2, 2);
    // The node with the lower id proposes. The other one promises, and its disk fails.
    for (peer_id, node) in (1..).zip(&mut nodes) {
        let disk = Arc::new(MemoryDisk::new(PowerLossMode::Lose, peer_id));
        node.disk = disk.clone();
        let (cluster, label) = (node.options.cluster.clone(), node.options.label.clone());
        let identity = Identity { peer_id, cluster, cluster_id: 0, group_id: 0, label };
        drop(DataDirectory::open(disk.clone(), &node.options.data_dir, identity).unwrap());
        if peer_id == 2 {
            node.start().await;
            disk.fail_sync_after(0);
        }
    }
    nodes[0].start().await;
    eventually("a failure", || nodes[1].status().failure.is_some()).await;
}

/// Starts three voters, each with a disk that can be made to hang.
async fn three_on_hanging_disks(change: impl Fn(&mut Options)) -> (Vec<Node>, Vec<HangingDisk>) {
    let mut nodes = fresh(3, 3, 3);
    let mut disks = Vec::new();
    for node in &mut nodes {
        change(&mut node.options);
        let disk = HangingDisk::default();
        node.disk = Arc::new(disk.clone());
        node.start().await;
        disks.push(disk);
    }
    leader(&nodes).await;
    (nodes, disks)
}

// Situation: the leader keeps sending, but a follower's disk keeps it from responding. Claims: the follower keeps
// naming that leader for longer than it would name a silent one, and catches up later.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_follower_whose_disk_is_slow_goes_on_naming_its_leader() {
    // With shorter timers, a stall of the machine would make the leader silent.
    let (nodes, disks) = three_on_hanging_disks(|options| options.timing = Timing::wide()).await;
    let before = write(&nodes, "before").await;
    converged(&nodes, before.index).await;
    let at = leader(&nodes).await;
    let follower = (at + 1) % 3;
    let term = nodes[follower].status().term;
    disks[follower].set_hanging(true);
    let during = nodes[at].replica().propose("during".into()).await;
    let silent = Duration::from_millis(2 * nodes[follower].options.timing.election_max_ms);
    let until = Instant::now() + silent * 3 / 2;
    let mut is_named = true;
    while is_named && Instant::now() < until {
        let status = nodes[follower].status();
        is_named = status.leader.is_some() || status.term != term;
        // The leader must stay known until then. This is the pause between two checks.
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    disks[follower].set_hanging(false);
    assert!(is_named, "{:?}", nodes[follower].status());
    assert!(during.is_ok() || nodes[at].status().term != term, "{during:?}");
    let after = write(&nodes, "after").await;
    converged(&nodes, after.index).await;
}

// Situation: a disk hangs for so long that the leader closes its connections to that follower and
// opens new ones several times. Claim: once the disk works again, the newest connection is served.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_follower_whose_disk_hung_through_many_connections_catches_up() {
    let (nodes, disks) = three_on_hanging_disks(|_| {}).await;
    let before = write(&nodes, "before").await;
    converged(&nodes, before.index).await;
    let at = leader(&nodes).await;
    let (follower, stall) = ((at + 1) % 3, 4 * nodes[at].options.timing.election_max_ms);
    disks[follower].set_hanging(true);
    let until = Instant::now() + Duration::from_millis(3 * stall);
    let mut last = timeout(TIMEOUT, nodes[at].replica().propose("during".into())).await;
    while Instant::now() < until {
        // The disk must hang for three stall limits. This is the pause between two writes.
        tokio::time::sleep(Duration::from_millis(50)).await;
        last = timeout(TIMEOUT, nodes[at].replica().propose("during".into())).await;
    }
    disks[follower].set_hanging(false);
    assert!(last.is_ok(), "the two others go on");
    let after = write(&nodes, "after").await;
    converged(&nodes, after.index).await;
}
