use std::sync::{
    Arc, Mutex,
    atomic::{AtomicBool, Ordering},
};

use super::{super::*, cluster::*};
use crate::{
    node::{
        NodeOptions,
        samples::{add, claim, id, new_job},
    },
    queue::{self, Add, Delay, JobOrTombstone, JobState},
};

async fn follows(node: &Handle, version: u32) {
    eventually("it follows the version", async || node.log_version().in_force == version).await;
}

// Situation: one of three voters holds an upgrade back, and another voter is away when the first lets go. Claim: until
// then all nodes follow the old version and say who holds them back. Then they switch, and the absent voter follows
// once it is back.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_upgrades_once_nobody_holds_it_back() {
    let holds_back = Arc::new(AtomicBool::new(true));
    // The flag of the first node.
    let its = Mutex::new(Some(Arc::clone(&holds_back)));
    let mut cluster = Cluster::with(3, |options| {
        options.hold_upgrade = its.lock().unwrap().take().unwrap_or_default();
    })
    .await;
    for node in cluster.running() {
        let holder = if node.status().raft.me.label == "n0" { "this node" } else { "n0" };
        eventually("it knows who holds it back", async || {
            let waits_for = node.log_version().waits_for.unwrap_or_default();
            waits_for == format!("{holder}, where `hold_upgrade` is set")
        })
        .await;
        assert_eq!(node.log_version().in_force, 1);
    }
    submit(cluster.node(0), add("before")).await;
    let away = cluster.followers().await.into_iter().find(|number| *number != 0).unwrap();
    cluster.crash(away).await;
    holds_back.store(false, Ordering::Relaxed);
    for node in cluster.running() {
        follows(node, queue::VERSION).await;
    }
    cluster.start(away).await;
    follows(cluster.node(away), queue::VERSION).await;
    assert!(job(cluster.node(away), "before").await.is_some());
    cluster.end().await;
}

// Situation: there are a delayed job and a leased job when the whole cluster stops for an hour, with the log's newest
// version or the first. Claim: after the restart the delayed job is due, and the leased job still belongs to its
// holder. A delay that is set as soon as the cluster responds lasts its full time.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_delay_ends_while_all_are_stopped_and_no_lease_does() {
    for is_held_back in [false, true] {
        let holds_back = Arc::new(AtomicBool::new(is_held_back));
        let hold = |options: &mut NodeOptions| options.hold_upgrade = Arc::clone(&holds_back);
        let mut cluster = Cluster::with(1, hold).await;
        follows(cluster.node(0), if is_held_back { 1 } else { queue::VERSION }).await;
        submit(cluster.node(0), add("leased")).await;
        let granted = submit(cluster.node(0), Command::Claim(claim("w", "r"))).await;
        assert!(grant_of(&granted).is_some());
        submit(cluster.node(0), delayed("before")).await;
        cluster.stop(0).await;
        holds_back.store(false, Ordering::Relaxed);
        cluster.set_ahead(0, 3_600_000);
        cluster.start(0).await;
        submit(cluster.node(0), delayed("after")).await;
        let state = async |name: &str| {
            let name = id(name);
            let looked = |state: &State| match state.job(&name) {
                Some(JobOrTombstone::Job(job)) => Some(job.state),
                _ => None,
            };
            cluster.node(0).read(Consistency::Stale, HOLD, looked).await.unwrap().value
        };
        eventually("it is due", async || state("before").await == Some(JobState::Pending)).await;
        assert_eq!(state("leased").await, Some(JobState::Claimed));
        assert_eq!(state("after").await, Some(JobState::Scheduled));
        assert_eq!(cluster.node(0).log_version().in_force, queue::VERSION);
        cluster.end().await;
    }
}

/// Adds a job that must wait for half an hour.
fn delayed(name: &str) -> Command {
    let job = queue::NewJob { delay: Delay::For(1_800_000), ..new_job(name) };
    Command::Add(Add { jobs: vec![job] })
}
