//! `GET /lease/status`: the leader's contact with the other voters.

use std::{sync::Arc, time::Duration};

use serde_json::{Value, json};
use tokio::time::timeout;

use crate::{
    disks::{CROWDED, FakeDiskSpace, RESERVE, ROOMY},
    support::{Setup, TIMEOUT, TestNode, cluster, eventually},
};

async fn status(site: &TestNode) -> Value {
    let reply = site.get("/lease/status").await;
    assert_eq!(reply.status, 200);
    reply.json()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_voter_is_its_own_quorum() {
    let site = TestNode::start().await;
    let status = status(&site).await;
    assert_eq!((&status["leader_id"], &status["is_leader"]), (&json!("n1"), &json!(true)));
    assert_eq!(status["quorum_acknowledged_ms_ago"], 0);
    assert_eq!(status["reads"], "read_index");
    let follower = &status["followers"][0];
    assert_eq!((&follower["node_id"], &follower["acknowledged_ms_ago"]), (&json!("n1"), &json!(0)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_names_who_acknowledged_and_a_follower_only_who_leads() {
    let mut starting = Setup::three().into_iter().map(Setup::start);
    let [one, other, third] = [(); 3].map(|()| starting.next().unwrap());
    let sites: [TestNode; 3] = tokio::join!(one, other, third).into();
    for site in &sites {
        site.until_ready().await;
    }
    let followed = async {
        loop {
            for site in &sites {
                let status = status(site).await;
                let followers = status["followers"].as_array().unwrap();
                if status["is_leader"] == false {
                    assert_eq!(
                        (followers.len(), &status["quorum_acknowledged_ms_ago"]),
                        (0, &Value::Null)
                    );
                    continue;
                }
                let has_caught_up = |follower: &Value| {
                    follower["match_index"] == status["commit_index"]
                        && follower["acknowledged_ms_ago"].is_u64()
                        && follower["is_voter"] == true
                };
                if followers.len() == 3 && followers.iter().all(has_caught_up) {
                    return status;
                }
            }
        }
    };
    let status = timeout(TIMEOUT, followed).await.expect("everyone follows");
    // The nodes send heartbeats every 200 ms, but a busy machine may be late.
    let acknowledged =
        Duration::from_millis(status["quorum_acknowledged_ms_ago"].as_u64().unwrap());
    assert!(acknowledged < TIMEOUT, "{acknowledged:?}");
}

/// Waits until all three servers report their fitness, and exactly these have an obstacle with this text.
async fn until_unfit(site: &TestNode, names: &[&str], obstacle: &str) {
    eventually("the servers report their fitness", async || {
        let status = site.get("/lease/status?of=leader&fitness=true").await.json();
        let followers = status["followers"].as_array().unwrap();
        let is_as_expected = |follower: &&Value| {
            let (name, fitness) = (follower["node_id"].as_str().unwrap(), &follower["fitness"]);
            match fitness["obstacle"].as_str() {
                Some(text) => names.contains(&name) && text.contains(obstacle),
                None => !names.contains(&name) && fitness.is_object(),
            }
        };
        followers.iter().filter(is_as_expected).count() == 3
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_voter_is_unfit_only_if_it_would_stop_more_requests() {
    let mut setups = Setup::three();
    let disks: Vec<_> = setups.iter().map(|_| Arc::new(FakeDiskSpace::with(ROOMY))).collect();
    for (setup, disk) in setups.iter_mut().zip(&disks) {
        setup.space = disk.clone();
        setup.disk_reserve_bytes = RESERVE;
    }
    let sites = cluster(setups).await;
    let last = sites[2].handle.status().raft.me.label;
    // The other two go on without this disk, but only while both run.
    disks[2].set(CROWDED);
    until_unfit(&sites[0], &[last.as_str()], "too little disk space").await;
    // The cluster already refuses new jobs, and goes on replicating.
    disks[0].set(CROWDED);
    disks[1].set(CROWDED);
    until_unfit(&sites[0], &[], "").await;
    sites[2].handle.leave().await;
    until_unfit(&sites[0], &[last.as_str()], "is shutting down").await;
}
