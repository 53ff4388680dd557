//! Which worker gets which job: needs, capacity, ranks, private queues, and conditions of jobs.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::timeout;

use crate::support::{Setup, TIMEOUT, TestNode, cluster, ids, pause};

async fn started() -> TestNode {
    let site = TestNode::start().await;
    site.until_upgraded().await;
    site
}

/// The jobs that a worker got.
async fn claim(site: &TestNode, worker: &str, more: Value) -> Value {
    let mut body = json!({"node_id": worker});
    body.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    site.call("/work/claim", body).await["work"]["work_id"].clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_goes_to_a_worker_that_has_what_it_needs() {
    let site = started().await;
    let needs = json!({"vram_gb": 24, "gpu": "a100"});
    site.add(json!({"work_id": "train", "payload": 1, "needs": needs})).await;
    site.add(json!({"work_id": "other", "payload": 1, "needs": {"vram_gb": 60}})).await;
    assert_eq!(claim(&site, "plain", json!({})).await, Value::Null);
    let small = json!({"capacity": {"vram_gb": 16, "gpu": "a100"}});
    assert_eq!(claim(&site, "small", small).await, Value::Null);
    let wrong = json!({"capacity": {"vram_gb": 80, "gpu": ["h100", "l4"]}});
    assert_eq!(claim(&site, "wrong", wrong.clone()).await, "other");
    let right = json!({"capacity": {"vram_gb": 80, "gpu": ["h100", "a100"]}});
    assert_eq!(claim(&site, "right", right).await, "train");
    assert_eq!(site.job("train").await["needs"], needs);
    site.add(json!({"work_id": "more", "payload": 1, "needs": {"vram_gb": 21}})).await;
    assert_eq!(claim(&site, "wrong", wrong).await, Value::Null, "20 of its 80 are left");
}

// Situation: a worker waits while its other job uses its whole capacity. Claim: it gets the next job as soon as that
// job ends.
#[tokio::test(flavor = "multi_thread")]
async fn a_worker_that_ends_a_job_has_room_for_one_that_waits() {
    let site = started().await;
    let capacity = json!({"capacity": {"cores": 8}});
    site.add(json!({"work_id": "a", "payload": 1, "needs": {"cores": 8}})).await;
    let held = site.call("/work/claim", json!({"node_id": "w", "capacity": {"cores": 8}})).await;
    site.add(json!({"work_id": "b", "payload": 1, "needs": {"cores": 6}})).await;
    assert_eq!(claim(&site, "w", capacity).await, Value::Null);
    let waits = json!({"capacity": {"cores": 8}, "wait_ms": 30_000});
    let waiting = claim(&site, "w", waits);
    tokio::pin!(waiting);
    assert!(timeout(Duration::from_millis(100), &mut waiting).await.is_err(), "it waits");
    site.settle("complete", &held["work"], json!({})).await;
    assert_eq!(timeout(TIMEOUT, waiting).await.unwrap(), "b");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_best_of_those_who_wait_gets_the_job_also_through_a_follower() {
    let sites = cluster(Setup::three()).await;
    let asks = |worker: &'static str, rank: u8, index: usize| {
        claim(&sites[index], worker, json!({"rank": rank, "wait_ms": 30_000}))
    };
    let add = async {
        while parked(&sites).await < 3 {
            pause().await;
        }
        sites[2].add(json!({"work_id": "first", "payload": 1})).await;
        // Two claims that are woken at once may reach the log in either order.
        sites[2].job_when("first", "state", json!("claimed")).await;
        sites[2].add(json!({"work_id": "second", "payload": 1})).await;
        while parked(&sites).await > 1 {
            pause().await;
        }
        sites[2].add(json!({"work_id": "third", "payload": 1})).await;
    };
    // The claims of all nodes wait together at the leader.
    let got =
        async { tokio::join!(asks("low", 10, 0), asks("best", 90, 1), asks("good", 50, 2), add) };
    let (low, best, good, ()) = timeout(TIMEOUT, got).await.unwrap();
    assert_eq!([best, good, low], ["first", "second", "third"]);
}

/// The number of claims that wait at all nodes together.
async fn parked(sites: &[TestNode]) -> u64 {
    let mut parked = 0;
    for site in sites {
        let metrics = site.get("/metrics").await;
        let metrics = String::from_utf8_lossy(&metrics.body).into_owned();
        let line = metrics.lines().find_map(|line| line.strip_prefix("queue_claims_parked "));
        parked += line.unwrap().parse::<u64>().unwrap();
    }
    parked
}

#[tokio::test(flavor = "multi_thread")]
async fn claims_that_name_no_queue_pass_private_ones_over() {
    let site = started().await;
    site.add(json!({"work_id": "a", "payload": 1, "queue": "mine", "private": true})).await;
    assert_eq!(site.get("/queues/mine").await.json()["private"], true);
    assert_eq!(claim(&site, "w", json!({})).await, Value::Null);
    assert_eq!(claim(&site, "w", json!({"queues": ["mine"]})).await, "a");
    site.add(json!({"work_id": "b", "payload": 1, "queue": "mine"})).await;
    assert_eq!(claim(&site, "w", json!({})).await, Value::Null);
    assert_eq!(site.put("/queues/mine", r#"{"private":false}"#).await.status, 200);
    assert_eq!(claim(&site, "w", json!({})).await, "b");
}

#[tokio::test(flavor = "multi_thread")]
async fn one_users_flood_does_not_hold_up_another() {
    let site = started().await;
    let add = async |id: &str, share: &str| {
        site.add(json!({"work_id": id, "payload": 1, "share": share})).await;
    };
    for id in ["a1", "a2", "a3", "a4"] {
        add(id, "alice").await;
    }
    add("b1", "bob").await;
    site.add(json!({"work_id": "of-nobody", "payload": 1})).await;
    assert_eq!(site.job("b1").await["share"], "bob");
    let mut got = Vec::new();
    for _ in 0..6 {
        got.push(claim(&site, "w", json!({})).await);
    }
    assert_eq!(got, ["a1", "of-nobody", "b1", "a2", "a3", "a4"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_that_needs_a_whole_worker_gets_one_while_small_ones_keep_coming() {
    let site = started().await;
    site.put("/queues/default", r#"{"reserve_after_ms":0}"#).await;
    assert_eq!(site.get("/queues/default").await.json()["reserve_after_ms"], 0);
    let capacity = json!({"cores": 8});
    let ask = json!({"node_id": "w", "capacity": capacity});
    let add = async |id: &str, cores: u64| {
        site.add(json!({"work_id": id, "payload": 1, "needs": {"cores": cores}})).await;
    };
    add("small", 1).await;
    let small = site.call("/work/claim", ask.clone()).await["work"].clone();
    add("great", 8).await;
    add("next", 1).await;
    assert_eq!(claim(&site, "w", json!({"capacity": capacity})).await, Value::Null);
    let why = site.get("/work/why/great").await.json()["reasons"][0].clone();
    assert_eq!(why["code"], "reserved", "{why}");
    let waits = claim(&site, "w", json!({"capacity": capacity, "wait_ms": 30_000}));
    tokio::pin!(waits);
    assert!(timeout(Duration::from_millis(100), &mut waits).await.is_err(), "it waits");
    // The new job wakes the reserved worker, which must leave it to another worker.
    let other = claim(&site, "other", json!({"wait_ms": 30_000}));
    tokio::pin!(other);
    assert!(timeout(Duration::from_millis(100), &mut other).await.is_err(), "it waits, too");
    site.add(json!({"work_id": "plain", "payload": 1})).await;
    assert_eq!(timeout(TIMEOUT, other).await.unwrap(), "plain");
    site.settle("complete", &small, json!({})).await;
    assert_eq!(timeout(TIMEOUT, waits).await.unwrap(), "great");
}

/// The codes of the reasons why a job isn't running.
async fn why(site: &TestNode, path: &str) -> Vec<String> {
    let response = site.get(path).await.json();
    let reasons = response["reasons"].as_array().unwrap_or_else(|| panic!("{response}"));
    reasons.iter().map(|reason| reason["code"].as_str().unwrap().to_owned()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn why_tells_what_keeps_a_job_from_a_worker() {
    let site = started().await;
    site.add(json!({"work_id": "a", "payload": 1, "queue": "q"})).await;
    site.add(json!({"work_id": "b", "payload": 1, "queue": "q", "depends_on": ["a"]})).await;
    site.add(json!({"work_id": "c", "payload": 1, "queue": "q", "delay_ms": "1h"})).await;
    assert_eq!(why(&site, "/work/why/a").await, ["nobody_asks"]);
    assert_eq!(why(&site, "/queues/q/why").await, ["nobody_asks"]);
    assert_eq!(why(&site, "/work/why/b").await, ["blocked"]);
    assert_eq!(why(&site, "/work/why/c").await, ["delayed"]);
    site.put("/queues/q", r#"{"paused":true,"max_leased":1}"#).await;
    assert_eq!(why(&site, "/work/why/a").await, ["paused"]);
    site.done("/queues/q/resume", "").await;
    let work = site.call("/work/claim", json!({"node_id": "w"})).await["work"].clone();
    assert_eq!(why(&site, "/work/why/a").await, ["leased"]);
    assert_eq!(why(&site, "/work/why/c").await, ["delayed", "max_leased"]);
    site.settle("complete", &work, json!({})).await;
    assert_eq!(why(&site, "/work/why/a").await, ["ended"]);
    assert_eq!(site.get("/work/why/unknown").await.status, 404);
    assert_eq!(site.get("/queues/unknown/why").await.status, 404);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_knows_who_waits_and_what_they_have() {
    let sites = cluster(Setup::three()).await;
    let asks = json!({"capacity": {"vram_gb": 16}, "queues": ["gpu"], "wait_ms": 30_000});
    let waits = claim(&sites[0], "w", asks);
    let looks = async {
        while parked(&sites).await < 1 {
            pause().await;
        }
        let job = json!({"work_id": "a", "payload": 1, "queue": "gpu", "needs": {"vram_gb": 24}});
        sites[1].add(job).await;
        for site in &sites {
            let response = site.get("/work/why/a").await.json();
            assert_eq!(response["reasons"][0]["code"], "no_fit", "{response}");
            let text = response["reasons"][0]["text"].as_str().unwrap();
            assert!(text.contains("vram_gb 24, and workers have at most 16"), "{text}");
            let worker = site.get("/workers").await.json()["workers"][0].clone();
            assert_eq!((&worker["node_id"], &worker["waiting"]), (&json!("w"), &json!(true)));
            assert_eq!(worker["capacity"], json!({"vram_gb": 16}));
            assert_eq!(site.get("/workers/w").await.json()["queues"], json!(["gpu"]));
        }
        sites[2].add(json!({"work_id": "b", "payload": 1, "queue": "gpu"})).await;
    };
    let (got, ()) = timeout(TIMEOUT, async { tokio::join!(waits, looks) }).await.unwrap();
    assert_eq!(got, "b");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_may_wait_for_some_of_its_dependencies() {
    let site = started().await;
    for id in ["1", "2", "3"] {
        site.add(json!({"work_id": id, "payload": 1, "queue": "nodes"})).await;
    }
    let round = json!({"work_id": "round", "payload": 1, "queue": "rounds",
        "depends_on": ["1", "2", "3"], "depends_min": 2});
    assert_eq!(site.add(round).await["state"], "blocked");
    site.call("/work/cancel", json!({"work_id": "1"})).await;
    let jobs = site.call("/work/claim_batch", json!({"node_id": "w", "queues": ["nodes"]})).await;
    assert_eq!(ids(&jobs["items"]), ["2", "3"]);
    for work in jobs["items"].as_array().unwrap() {
        site.settle("complete", work, json!({})).await;
    }
    assert_eq!(site.job_when("round", "state", json!("pending")).await["depends_min"], 2);
    let too_many = json!({"payload": 1, "depends_on": ["2"], "depends_min": 2});
    site.refuses("/work/add", too_many, "depends_min").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn no_heartbeat_keeps_a_job_beyond_its_time() {
    let site = started().await;
    let job = json!({"work_id": "j", "payload": 1, "run_max_ms": 3000, "max_attempts": 1});
    site.add(job).await;
    let work =
        site.call("/work/claim", json!({"node_id": "w", "lease_ms": "1h"})).await["work"].clone();
    assert_eq!(work["lease_ms"], 3000);
    let beat = json!({"work_id": "j", "token": work["token"], "lease_ms": "1h"});
    let beaten = site.call("/work/heartbeat", beat).await["items"][0].clone();
    assert!(beaten["lease_expires_in_ms"].as_u64().unwrap() <= 3000, "{beaten}");
    let ended = site.ended("j").await;
    assert_eq!(
        (&ended["state"], &ended["attempts"][0]["end"]),
        (&json!("failed"), &json!("expired"))
    );
}

// A worker asks for the results of the jobs before its job. A job without dependencies has an empty list, not none.
#[tokio::test(flavor = "multi_thread")]
async fn a_claim_brings_what_its_jobs_depend_on() {
    let site = TestNode::start().await;
    site.add(json!({"work_id": "part", "priority": 99})).await;
    site.add(json!({"work_id": "whole", "depends_on": ["part"]})).await;
    let claim = json!({"node_id": "w", "dependencies": true});
    let part = site.call("/work/claim", claim.clone()).await["work"].clone();
    assert_eq!(part["dependencies"], json!([]));
    site.settle("complete", &part, json!({"result": {"sum": 7}})).await;
    let whole = site.call("/work/claim", claim).await["work"].clone();
    let expected = json!([{"work_id": "part", "state": "completed", "result": {"sum": 7}}]);
    assert_eq!((&whole["work_id"], &whole["dependencies"]), (&json!("whole"), &expected));
}

// Situation: a script starts a new server, and calls it at once. Claim: the call waits for the first switch of the log.
#[tokio::test(flavor = "multi_thread")]
async fn a_new_cluster_takes_what_needs_a_later_version_of_the_log_from_its_first_moment() {
    for _ in 0..5 {
        let site = Setup::default().start().await;
        site.add(json!({"payload": 1, "needs": {"cores": 1}})).await;
    }
}
