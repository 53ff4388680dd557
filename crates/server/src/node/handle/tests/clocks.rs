use state::{Add, Delay, JobState, NewJob, WallMs};

use super::{super::*, cluster::*};
use crate::node::{
    MachineClock,
    common::Clock as _,
    samples::{add, new_job},
};

const HOUR_MS: u64 = 3_600_000;

fn add_delayed(name: &str, delay: Delay) -> Command {
    Command::Add(Add { jobs: vec![NewJob { delay, ..new_job(name) }] })
}

/// Writes an entry, so that whatever is due by its time happens, and returns the job's state.
async fn state_after_entry(node: &Handle, name: &str) -> JobState {
    submit(node, add("entry")).await;
    job(node, name).await.unwrap().state
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_step_of_the_leaders_clock_starts_no_job_early() {
    let cluster = Cluster::steady(3).await;
    let leader = cluster.leader().await;
    let node = cluster.node(leader);
    let run_at = WallMs(MachineClock::start().wall_ms() + HOUR_MS / 2);
    submit(node, add_delayed("later", Delay::Until(run_at))).await;

    cluster.set_ahead(leader, HOUR_MS);

    assert_eq!(state_after_entry(node, "later").await, JobState::Scheduled);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wrong_clock_at_boot_starts_no_job_early() {
    let mut cluster = Cluster::from_voters(3).await;
    submit(cluster.node(0), add_delayed("later", Delay::For(HOUR_MS))).await;
    // Only the server with the wrong clock and one other get the last entry, and that one stays down. So the former must lead.
    let wrong = cluster.leader().await;
    let [behind, absent] = cluster.followers().await[..] else { panic!("two followers") };
    cluster.crash(behind).await;
    submit(cluster.node(wrong), add("last")).await;
    cluster.crash(absent).await;
    cluster.crash(wrong).await;

    cluster.set_ahead(wrong, 8 * HOUR_MS);
    cluster.start(wrong).await;
    cluster.start(behind).await;

    assert_eq!(state_after_entry(cluster.node(behind), "later").await, JobState::Scheduled);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_follow_a_step_of_all_clocks() {
    let cluster = Cluster::steady(3).await;
    let node = cluster.node(0);
    let run_at = WallMs(MachineClock::start().wall_ms() + HOUR_MS / 2);
    submit(node, add_delayed("later", Delay::Until(run_at))).await;

    (0..3).for_each(|number| cluster.set_ahead(number, HOUR_MS));

    let is_due = async || job(node, "later").await.unwrap().state == JobState::Pending;
    eventually("the job is due", is_due).await;
    cluster.end().await;
}
