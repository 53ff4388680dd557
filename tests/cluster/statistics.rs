//! Rates and usage stay through restarts, changes of voters and a restore.

use std::{fs, process::Command};

use serde_json::{Value, json};

use crate::{
    support::{Caller, Cluster, Timers},
    voters::{change, queue, three_and},
};

fn ask(cluster: &Cluster, at: usize, method: &str, path: &str) -> Value {
    Caller::to(&cluster.addresses()[at..=at]).insist(method, path, None).1
}

/// Adds and completes ten jobs. Their payloads are long, so that snapshots refer to files.
fn do_ten_jobs(cluster: &Cluster) {
    let mut caller = Caller::to(&cluster.addresses()[..3]);
    for _ in 0..10 {
        caller.insist("POST", "/work/add", Some(&json!({"payload": "x".repeat(300)})));
        let (_, claimed) = caller.insist("POST", "/work/claim", Some(&json!({"node_id": "w"})));
        let (id, token) = (&claimed["work"]["work_id"], &claimed["work"]["token"]);
        caller.insist("POST", "/work/complete", Some(&json!({"work_id": id, "token": token})));
    }
}

/// Returns a server's usage, after checking that its usage and its rates have this many jobs.
fn usage(cluster: &Cluster, at: usize, jobs: u64) -> Value {
    let usage = ask(cluster, at, "GET", "/usage");
    assert_eq!(usage["rows"][0]["jobs"], jobs, "n{}: {usage}", at + 1);
    let rates = ask(cluster, at, "GET", "/rates");
    let completed = rates["total"]["completed"].as_array().expect("a list").iter();
    assert_eq!(completed.filter_map(Value::as_u64).sum::<u64>(), jobs, "n{}: {rates}", at + 1);
    json!([usage["rows"], usage["since_ms"]])
}

// Situation: one server has a snapshot from the middle of the log, the others only the log, when all are killed. Later a server
// joins, and a backup is restored. Claim: every server has counted each job once, and the time since the backup is a gap.
#[test]
#[ignore = "slow"]
fn every_server_counts_each_job_once() {
    let mut cluster = three_and(1, Timers::Steady);
    cluster.eventually("usage is counted", || {
        ask(&cluster, 0, "GET", "/usage")["rows"].is_array().then_some(())
    });
    do_ten_jobs(&cluster);
    usage(&cluster, 0, 10);
    ask(&cluster, 0, "POST", "/admin/snapshot");
    do_ten_jobs(&cluster);
    let before = usage(&cluster, 1, 20);
    cluster.kill_all();
    (0..4).for_each(|server| cluster.start(server));
    (0..3).for_each(|server| assert_eq!(usage(&cluster, server, 20), before));
    change(&cluster, 0, "/cluster/add", &cluster.voter_to_add(3));
    assert_eq!(usage(&cluster, 3, 20), before);

    let file = cluster.directory.path().join("backup").display().to_string();
    assert_eq!(queue(&cluster, 3, &["backup", &file]).0, Some(0));
    assert_eq!(ask(&cluster, 3, "GET", "/rates")["gaps"], json!([]));
    cluster.kill_all();
    fs::remove_dir_all(cluster.data_dir(0)).expect("the disk is gone");
    let serve = cluster.command(0);
    let mut restore = Command::new(serve.get_program());
    let restored = restore.args(["restore", &file]).args(serve.get_args().skip(1)).status();
    assert!(restored.expect("queue runs").success());
    cluster.start(0);
    assert_eq!(usage(&cluster, 0, 20), before);
    for path in ["/rates", "/usage"] {
        let gaps = ask(&cluster, 0, "GET", path)["gaps"].clone();
        assert!(gaps[0]["from_ms"].as_u64() < gaps[0]["to_ms"].as_u64(), "{path}: {gaps}");
    }
}
