//! Limits and pauses for each share of a queue.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::support::{TestNode, ids, poll, read_reply};

/// Starts a server whose queue `q` has these settings and jobs.
async fn start(settings: &str, jobs: &[&str]) -> TestNode {
    let site = TestNode::start().await;
    site.until_upgraded().await;
    assert_eq!(site.put("/queues/q", settings).await.status, 201);
    add(&site, jobs).await;
    site
}

/// Adds jobs to `q`. The first letter of an id is the job's share, and `n` stands for none.
async fn add(site: &TestNode, jobs: &[&str]) {
    let job = |id: &&str| {
        let share = Some(&id[..1]).filter(|share| *share != "n");
        json!({"queue": "q", "work_id": id, "payload": 1, "share": share, "lease_ms": "10m"})
    };
    site.call("/work/add_batch", json!({"items": jobs.iter().map(job).collect::<Vec<_>>()})).await;
}

/// Claims all jobs that can start, which must be these. Returns them in the order of their ids.
async fn starts(site: &TestNode, expected: &[&str]) -> Vec<Value> {
    let mut claimed = site.call("/work/claim_batch", json!({"node_id": "w", "max": 100})).await;
    let items = claimed["items"].as_array_mut().unwrap();
    items.sort_by_key(|job| job["work_id"].to_string());
    let items = items.clone();
    assert_eq!(ids(&claimed["items"]), expected);
    items
}

/// The subcode and the sentence of the first reason why a job waits.
async fn why(site: &TestNode, id: &str) -> (String, String) {
    let reason = site.get(&format!("/work/why/{id}")).await.json()["reasons"][0].take();
    assert_eq!(reason["code"], "other", "{reason}");
    let text = |field: &str| reason[field].as_str().unwrap().to_owned();
    (text("subcode"), text("text"))
}

#[tokio::test(flavor = "multi_thread")]
async fn each_share_runs_at_most_its_limit_at_once() {
    let site =
        start(r#"{"share_max_leased": 2}"#, &["a1", "a2", "a3", "b1", "n1", "n2", "n3"]).await;
    let held = starts(&site, &["a1", "a2", "b1", "n1", "n2", "n3"]).await;
    let (subcode, text) = why(&site, "a3").await;
    assert_eq!(subcode, "share_max_leased");
    assert_eq!(text, "share a already runs as many jobs as the limit `share_max_leased` allows: 2");

    // The end of a lease wakes a claim.
    let mut waiting = poll(&site, "w2", "q").await;
    site.settle("complete", &held[0], json!({})).await;
    let third = read_reply(&mut waiting).await.unwrap().json()["work"].take();
    assert_eq!(third["work_id"], "a3");

    // The limit holds over all priorities and types, and for jobs that are moved in, freed by a dependency or retried.
    let job =
        json!({"work_id": "a4", "payload": 1, "share": "a", "work_type": "other", "priority": 99});
    site.add(job).await;
    site.call("/work/change", json!({"work_id": "a4", "queue": "q", "priority": 100})).await;
    let job =
        json!({"queue": "q", "work_id": "a5", "payload": 1, "share": "a", "depends_on": ["b1"]});
    site.add(job).await;
    site.settle("complete", &held[2], json!({})).await;
    starts(&site, &[]).await;
    site.put("/queues/q", r#"{"share_max_leased": 1}"#).await;
    site.settle("fail", &held[1], json!({"retry_in_ms": 0})).await;
    starts(&site, &[]).await;
    assert_eq!(site.state_of("a3").await, "claimed");
    site.put("/queues/q", r#"{"share_max_leased": null}"#).await;
    starts(&site, &["a2", "a4", "a5"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_share_starts_at_most_its_rate_in_a_period() {
    let settings = r#"{"share_rate": 1, "share_rate_period_ms": "1h"}"#;
    let site = start(settings, &["a1", "a2", "b1", "n1", "n2"]).await;
    let held = starts(&site, &["a1", "b1", "n1", "n2"]).await;
    let (subcode, text) = why(&site, "a2").await;
    let message = "share a has used up its `share_rate`; more can start in ";
    assert!(subcode == "share_rate" && text.starts_with(message), "{subcode} {text}");
    assert!(text.ends_with(", or after `queue resume q --share a`"), "{text}");

    // A plain release gives nothing back, a new rate applies at once, and a period outlives its jobs.
    site.settle("release", &held[0], json!({})).await;
    starts(&site, &[]).await;
    site.put("/queues/q", r#"{"share_rate": 2}"#).await;
    starts(&site, &["a1"]).await;
    site.done("/queues/q/purge", "").await;
    add(&site, &["a3", "a4", "a5", "b2", "b3"]).await;
    starts(&site, &["b2"]).await;
    site.call("/queues/q/resume", json!({"share": "a"})).await;
    starts(&site, &["a3", "a4"]).await;

    // The end of a period wakes a claim.
    site.done("/queues/q/purge", "").await;
    site.put("/queues/q", r#"{"share_rate": 1, "share_rate_period_ms": 100}"#).await;
    add(&site, &["c1", "c2"]).await;
    assert_eq!(site.claim_soon().await["work_id"], "c1");
    assert_eq!(site.claim_soon().await["work_id"], "c2");
}

#[tokio::test(flavor = "multi_thread")]
async fn fail_and_release_pause_a_share_only_with_its_token() {
    let site = start("", &["a1", "b1", "c1", "d1", "n1"]).await;
    let held = starts(&site, &["a1", "b1", "c1", "d1", "n1"]).await;
    let pause = json!({"pause_share_ms": "1h"});
    assert_eq!(site.settle("release", &held[0], pause.clone()).await["status"], "released");
    // `next` gets no job of the share that the same call pauses.
    add(&site, &["b2", "n2"]).await;
    let fail = json!({"pause_share_ms": "1h", "retry_in_ms": 0, "next": {"node_id": "w"}});
    let failed = site.settle("fail", &held[1], fail.clone()).await;
    assert_eq!((&failed["status"], &failed["next"]["work_id"]), (&json!("retrying"), &json!("n2")));
    assert_eq!(why(&site, "a1").await.0, "share_paused");
    starts(&site, &[]).await;

    // A job without a share, a repeat and an old token pause nothing.
    site.settle("release", &held[4], pause.clone()).await;
    site.settle("release", &held[2], json!({})).await;
    assert_eq!(site.settle("release", &held[2], pause).await["duplicate"], true);
    let mut stale = fail;
    (stale["work_id"], stale["token"]) = (json!("c1"), held[3]["token"].clone());
    site.post("/work/fail", &stale.to_string()).await.failed(409, "stale_token");
    stale["work_id"] = json!("unknown");
    site.post("/work/fail", &stale.to_string()).await.failed(404, "not_found");
    for id in ["c1", "n1"] {
        // The job that `next` got goes back in the background.
        site.job_when(id, "state", json!("pending")).await;
    }
    starts(&site, &["c1", "n1"]).await;

    // The end of a pause wakes a claim, and not early.
    let began = Instant::now();
    site.settle("release", &held[3], json!({"pause_share_ms": 200})).await;
    assert_eq!(site.claim_soon().await["work_id"], "d1");
    assert!(began.elapsed() >= Duration::from_millis(190), "{:?}", began.elapsed());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_pauses_and_resumes_one_share() {
    let site = start("", &[]).await;
    let pause = json!({"share": "a", "for_ms": "30d", "request_id": "r"});
    let paused = site.call("/queues/q/pause", pause.clone()).await;
    assert_eq!(
        paused,
        json!({"status": "paused", "queue": "q", "share": "a", "rev": paused["rev"]})
    );
    // The later end holds, and the pause outlives its queue.
    site.call("/queues/q/pause", json!({"share": "a", "for_ms": 1})).await;
    assert_eq!(site.send("DELETE", "/queues/q", &[], b"").await.status, 200);
    add(&site, &["a1", "b1"]).await;
    site.done("/queues/q/resume", "").await;
    starts(&site, &["b1"]).await;
    let (subcode, text) = why(&site, "a1").await;
    assert_eq!(subcode, "share_paused");
    assert!(text.starts_with("share a is paused for another "), "{text}");
    assert!(text.ends_with("; resume it with `queue resume q --share a`"), "{text}");

    let resumed = site.call("/queues/q/resume", json!({"share": "a"})).await;
    assert_eq!((&resumed["status"], &resumed["share"]), (&json!("resumed"), &json!("a")));
    assert_eq!(site.call("/queues/q/pause", pause).await["duplicate"], true);
    starts(&site, &["a1"]).await;
    site.post("/queues/unknown/resume", r#"{"share": "a"}"#).await.failed(404, "not_found");
}

#[tokio::test(flavor = "multi_thread")]
async fn settings_are_shown_while_they_are_set() {
    let settings = r#"{"share_max_leased": 3, "share_rate": 5, "share_rate_period_ms": "1m", "private": true, "max_jobs": 9}"#;
    let site = start(settings, &[]).await;
    let display = async || {
        let mut queue = site.get("/queues/q").await.json();
        let fields = queue.as_object_mut().unwrap();
        fields.retain(|name, _| name.starts_with("share_") || name == "private");
        queue
    };
    let all = json!({"share_max_leased": 3, "share_rate": 5, "share_rate_period_ms": 60_000, "private": true});
    assert_eq!(site.put("/queues/q", r#"{"max_leased": 1}"#).await.json()["max_jobs"], 9);
    assert_eq!(display().await, all);
    site.put("/queues/q", r#"{"share_rate": null}"#).await;
    assert_eq!(display().await, json!({"share_max_leased": 3, "private": true}));
    site.send("DELETE", "/queues/q", &[], b"").await;
    site.put("/queues/q", "").await;
    assert_eq!(display().await, json!({}));

    for (path, body, field) in [
        ("/queues/q/pause", json!({"share": "a"}), "for_ms"),
        ("/queues/q/pause", json!({"for_ms": 0}), "for_ms"),
        ("/queues/q/pause", json!({"share": "a", "for_ms": 0}), "for_ms"),
        ("/queues/q/pause", json!({"share": "a", "for_ms": 1_u64 << 50}), "for_ms"),
        ("/queues/q/pause", json!({"share": "", "for_ms": 1}), "share"),
        ("/queues/q/resume", json!({"share": "a", "for_ms": 1}), "for_ms"),
        ("/queues/q/purge", json!({"share": "a"}), "share"),
        ("/work/fail", json!({"work_id": "a", "token": 1, "pause_share_ms": 0}), "pause_share_ms"),
        (
            "/work/release",
            json!({"work_id": "a", "token": 1, "pause_share_ms": "25h"}),
            "pause_share_ms",
        ),
    ] {
        site.refuses(path, body, field).await;
    }
}
