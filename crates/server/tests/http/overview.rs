//! What any node says about the whole cluster: its headline, the caller's scopes, the neediest queues, disks, logs and
//! workers.

use std::sync::Arc;

use serde_json::{Value, json};

use crate::{
    disks::FakeDiskSpace,
    support::{Setup, TestNode, cluster, eventually},
};

/// Repeats a read until its answer meets the condition, and returns that answer.
async fn when(site: &TestNode, path: &str, condition: impl Fn(&Value) -> bool) -> Value {
    eventually(path, async || Some(site.get(path).await.json()).filter(&condition)).await
}

/// Adds a job that fails for good. Returns the time of its end.
pub(crate) async fn fail(site: &TestNode, queue: &str) -> Value {
    site.add(json!({"queue": queue, "max_attempts": 1})).await;
    let claim = site.call("/work/claim", json!({"node_id": "w", "queues": [queue]})).await;
    site.settle("fail", &claim["work"], json!({"error": "x".repeat(500)})).await;
    site.job(claim["work"]["work_id"].as_str().unwrap()).await["ended_at_ms"].clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_status_has_a_short_headline_and_says_since_when() {
    let site = TestNode::start().await;
    let status = site.get("/status").await.json();
    assert_eq!(status["headline"], "All is well");
    let summary = status["summary"].as_str().unwrap();
    assert!(summary.starts_with("1 voter, alive. n1 has led for "), "{summary}");
    let first = fail(&site, "webhooks").await;
    fail(&site, "webhooks").await;
    let status = site.get("/status").await.json();
    assert_eq!(status["headline"], "2 jobs of queue webhooks have failed");
    assert_eq!(status["troubles"][0]["since_at_ms"], first);
    for _ in 0..5 {
        fail(&site, &"q".repeat(128)).await;
    }
    let status = site.get("/status").await.json();
    let problems = status["troubles"].as_array().unwrap().iter();
    let headlines: Vec<_> = problems.map(|problem| problem["headline"].as_str().unwrap()).collect();
    let name = "q".repeat(31) + "…";
    let expected = [
        &format!("5 jobs of queue {name} have failed"),
        "2 jobs of queue webhooks have failed",
        &format!("Jobs of queue {name} keep failing"),
    ];
    assert_eq!(headlines, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_status_can_have_only_the_neediest_queues() {
    let site = TestNode::start().await;
    site.put("/queues/a-empty", "{}").await;
    for queue in ["b-short", "c-long", "c-long", "d-paused"] {
        site.add(json!({"queue": queue})).await;
    }
    site.call("/queues/d-paused/pause", json!({})).await;
    fail(&site, "e-failed").await;
    let by_need = ["e-failed", "d-paused", "c-long", "b-short", "a-empty"];
    for most in 0..=6 {
        let work = site.get(&format!("/status?queues={most}")).await.json()["work"].clone();
        let displayed: Vec<_> = work["queues"].as_object().unwrap().keys().rev().collect();
        assert_eq!(displayed, by_need[..most.min(5)]);
        assert_eq!((&work["queue_count"], &work["total_items"]), (&json!(5), &json!(5)));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_status_has_the_scopes_that_allow_the_callers_calls() {
    let site = TestNode::start().await;
    site.until_upgraded().await;
    let document = site.get("/openapi.json").await.json();
    let all = json!(["read", "add", "claim", "manage", "work", "admin"]);
    let but_admin = json!(["read", "add", "claim", "manage", "work"]);
    let mut callers = vec![(("Accept", "*/*".to_owned()), all.clone(), "local")];
    for (name, scopes, expected) in [
        ("read", json!(["read"]), json!(["read"])),
        ("manage", json!(["read", "manage"]), json!(["read", "manage"])),
        ("work", json!(["work"]), json!(["read", "add", "claim", "work"])),
        ("admin", json!(["admin"]), all),
    ] {
        let token = site.call("/tokens", json!({"name": name, "scopes": scopes})).await;
        let token = format!("Bearer {}", token["secret"].as_str().unwrap());
        callers.push((("Authorization", token), expected, "proxy"));
    }
    callers.push((("Accept", "*/*".to_owned()), but_admin, "proxy"));
    for ((name, value), expected, location) in callers {
        let via = (location == "proxy").then_some(("Via", "proxy"));
        let headers: Vec<_> = [(name, value.as_str())].into_iter().chain(via).collect();
        let scopes = site.send("GET", "/status", &headers, b"").await.json()["scopes"].clone();
        assert_eq!(scopes, expected);
        for path in ["/work/add", "/work/claim", "/work/cancel", "/work/bulk", "/election/transfer"]
        {
            let expected = document["paths"][path]["post"]["x-scopes"].as_array().unwrap();
            let is_allowed =
                expected.iter().any(|value| scopes.as_array().unwrap().contains(value));
            let reply = site.send("POST", path, &headers, b"[]").await;
            assert_eq!(reply.status, if is_allowed { 400 } else { 403 }, "{scopes} {path}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn every_node_knows_the_disks_the_logs_and_the_busy_workers() {
    let mut setups = Setup::three();
    let seeds: Vec<_> = setups.iter().map(|setup| setup.peer.to_string()).collect();
    for (setup, free_gb) in setups.iter_mut().zip(1..) {
        (setup.space, setup.gossip) =
            (Arc::new(FakeDiskSpace::with(free_gb << 30)), Some(seeds.clone()));
        setup.disk_reserve_bytes = 1000;
    }
    let mut sites = cluster(setups).await;
    let leader = sites[0].handle.leader().unwrap();
    sites.sort_by_key(|site| site.handle.status().raft.me.label == leader);
    sites[0].add(json!({"work_id": "j"})).await;
    sites[0].job("j").await;
    sites[0].call("/work/claim", json!({"node_id": "w", "capacity": {"cores": 8}})).await;
    for site in &sites {
        let disks = |peers: &Value| {
            let peers = peers["peers"].as_array().unwrap().iter();
            peers.map(|peer| peer["free_bytes"].as_u64()).collect::<Vec<_>>()
        };
        when(site, "/peers", |peers| disks(peers) == [1, 2, 3].map(|gb| Some(gb << 30))).await;
        let lease = site.get("/lease/status?of=leader").await.json();
        assert_eq!((&lease["node_id"], &lease["is_leader"]), (&json!(leader), &json!(true)));
        assert_eq!(lease["followers"].as_array().unwrap().len(), 3);
        let is_busy = |worker: &Value| {
            worker["held"] == 1
                && worker["capacity"] == json!({"cores": 8})
                && worker["waiting"].is_null()
        };
        when(site, "/workers/w", is_busy).await;
        when(site, "/workers?consistency=stale", |page| is_busy(&page["workers"][0])).await;
    }
    let summary_is = |beginning: &'static str| {
        move |status: &Value| status["summary"].as_str().unwrap().starts_with(beginning)
    };
    when(&sites[0], "/status", summary_is("3 voters, all alive. n")).await;
    let stopped_at_ms = sites[0].handle.wall_ms();
    for site in &sites[1..] {
        site.handle.stop().await;
    }
    let status =
        when(&sites[0], "/status", summary_is("1 of 3 voters alive. There is no leader.")).await;
    assert_eq!(status["headline"], "There is no leader, so all requests wait");
    let since_at_ms = status["troubles"][0]["since_at_ms"].clone();
    assert!(since_at_ms.as_u64().unwrap() >= stopped_at_ms);
    assert_eq!(sites[0].get("/lease/status?of=leader").await.json()["is_leader"], false);
    assert_eq!(sites[0].get("/status").await.json()["troubles"][0]["since_at_ms"], since_at_ms);
}
