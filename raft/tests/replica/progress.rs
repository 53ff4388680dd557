//! Tests of slow and broken links, in virtual time: catching up under load, progress, and a leader that resigns.

use std::{collections::BTreeSet, time::Duration};

use tokio::time::{Instant, sleep, timeout};

use crate::{
    cluster::{TIMEOUT, converged, eventually, write},
    memory_cluster::MemoryCluster,
    switchboard::LinkState,
};

// Situation: a follower needs a snapshot that takes 13 s over its link, while writes take half of that link and the leader writes a
// snapshot every second or two. Claim: it gets one snapshot, and then catches up from the log.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_follower_catches_up_with_one_snapshot_under_writes_at_half_its_links_speed() {
    let mut cluster = MemoryCluster::start(3, |options| {
        (options.kept_entries, options.snapshot_log_bytes) = (0, 32 << 10);
    })
    .await;
    let first = cluster.leader().await;
    let (late, leader) = ((first + 1) % 3, (first + 2) % 3);
    cluster.nodes[late].stop().await;
    let last = write(&cluster.nodes, &"x".repeat(1 << 20)).await;
    converged(&cluster.nodes, last.index).await;
    // A leader keeps the entries that it tries to send to a silent follower. The next leader has purged them.
    let replica = cluster.nodes[leader].replica().clone();
    replica.snapshot().await.unwrap();
    assert!(cluster.nodes[first].replica().transfer_leadership(TIMEOUT).await);
    cluster.set(leader, late, LinkState::Slow);
    cluster.nodes[late].start().await;
    eventually("a snapshot is sent", || !replica.transfers().is_empty()).await;

    let (began, mut snapshots) = (Instant::now(), BTreeSet::new());
    loop {
        assert!(began.elapsed() < TIMEOUT, "it never caught up");
        let index = replica.propose(vec![7; 4 << 10].into()).await.unwrap().index;
        sleep(Duration::from_millis(100)).await;
        snapshots.extend(replica.transfers().iter().map(|transfer| transfer.total_bytes));
        if cluster.nodes[late].status().applied_index + 2 >= index {
            break;
        }
    }
    assert_eq!(snapshots.len(), 1, "the lengths of the snapshots that were sent: {snapshots:?}");
}

// Situation: an entry takes 25 s to reach the followers. Claim: the commit shows progress every few seconds.
#[tokio::test(start_paused = true)]
async fn a_large_entry_on_a_slow_link_is_progress() {
    let cluster = MemoryCluster::start(3, |options| options.timing = raft::Timing::wide()).await;
    let leader = cluster.leader().await;
    cluster.set_all(leader, LinkState::Slow);
    let replica = cluster.nodes[leader].replica();
    // After this one, appends have a longer timeout.
    replica.propose(vec![7; 2 << 20].into()).await.unwrap();
    let mut proposal = Box::pin(replica.propose(vec![7; 2 << 20].into()));
    let mut samples = Vec::new();
    while timeout(Duration::from_secs(5), &mut proposal).await.is_err() {
        samples.push(replica.progress().commit);
        assert!(samples.len() < 20, "it was never committed");
    }
    assert!(
        samples.len() > 3
            && samples.iter().all(|stage_progress| stage_progress.waiting_bytes.is_some()),
        "{samples:?}"
    );
    assert!(samples.windows(2).all(|pair| pair[0].done != pair[1].done), "{samples:?}");
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_resigns_is_replaced_or_leads_on() {
    let mut cluster = MemoryCluster::start(3, |_| {}).await;
    let first = cluster.leader().await;
    sleep(cluster.nodes[first].replica().resign()).await;
    let second = cluster.leader().await;
    assert_ne!(second, first);

    cluster.nodes[first].stop().await;
    write(&cluster.nodes, "two are left").await;
    sleep(cluster.nodes[second].replica().resign()).await;
    write(&cluster.nodes, "they go on").await;
}
