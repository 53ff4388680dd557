//! A majority is lost for good: what a survivor has becomes a new cluster.

use std::{fs, process::Command};

use serde_json::json;

use crate::{
    support::{Caller, Cluster, Reply, Timers},
    voters::{await_voters, queue},
};

#[test]
#[ignore = "slow"]
fn a_survivors_copy_becomes_a_cluster_of_three_again() {
    let mut cluster = Cluster::from_three_with(Timers::Wide, &[]);
    let mut caller = Caller::to(&cluster.addresses());
    for number in 0..20 {
        caller.insist("POST", "/work/add", Some(&json!({"work_id": format!("j{number}")})));
    }
    let (_, status) = Caller::to(&cluster.addresses()[..1]).insist("GET", "/work/status", None);
    assert_eq!(status["total_items"], 20, "the survivor has applied them: {status}");
    for lost in [1, 2] {
        cluster.kill(lost);
        fs::remove_dir_all(cluster.data_dir(lost)).expect("the disks are gone");
    }
    let file = cluster.directory.path().join("last.backup").display().to_string();
    let (code, _) = queue(&cluster, 0, &["backup", &file, "--timeout", "1s"]);
    assert_eq!(code, Some(5), "nobody can say that it is all");
    assert_eq!(queue(&cluster, 0, &["backup", "--stale", &file]).0, Some(0));
    cluster.kill(0);
    fs::rename(cluster.data_dir(0), cluster.directory.path().join("old")).expect("kept aside");

    // The same flags as for `serve`, as the manual says.
    let serve = cluster.command(0);
    let flags = serve.get_args().skip(1);
    let restored = Command::new(serve.get_program()).args(["restore", &file]).args(flags).status();
    assert!(restored.expect("queue runs").success());
    for index in 0..3 {
        cluster.start(index);
    }
    cluster.wait_ready(0);
    for added in ["n2", "n3"] {
        let peer = cluster.voters.iter().find(|voter| voter.label == added).expect("one of three");
        let words = ["add-voter", added, "--peer-addr", &peer.peer, "--timeout", "30s"];
        assert_eq!(queue(&cluster, 0, &words).0, Some(0), "{added}");
    }
    await_voters(&cluster, 0, &["n1", "n2", "n3"]);
    // Whoever joined has the jobs, too, and can go on without the first.
    cluster.kill(0);
    let claimed = cluster.eventually("a job is claimed", || {
        let body = json!({"node_id": "w", "max": 100, "request_id": "all"});
        match Caller::to(&cluster.addresses()[1..]).call("POST", "/work/claim_batch", Some(&body)) {
            Reply::Answer { status: 200, body } => Some(body),
            _ => None,
        }
    });
    assert_eq!(claimed["items"].as_array().map(Vec::len), Some(20), "{claimed}");
}
