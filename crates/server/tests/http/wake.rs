//! `POST /work/wake`, which ends a sleep early.

use serde_json::{Value, json};

use crate::support::{Reply, TestNode};

/// A server, and the claim of its job `j`.
async fn started() -> (TestNode, Value) {
    let site = TestNode::start().await;
    site.until_upgraded().await;
    site.add(json!({"work_id": "j", "lease_ms": "10m"})).await;
    let work = site.claim().await;
    (site, work)
}

async fn wake(site: &TestNode, name: &str) -> Reply {
    site.post("/work/wake", &json!({"work_id": "j", "name": name}).to_string()).await
}

fn sleep(name: &str, timeout_ms: u64) -> Value {
    json!({"name": name, "workflow": true, "sleep": true, "timeout_ms": timeout_ms})
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wake_ends_one_sleep_and_a_message_ends_none() {
    let (site, work) = started().await;
    assert_eq!(site.settle("wait", &work, sleep("nap", 600_000)).await["status"], "waiting");
    let why = site.get("/work/why/j").await.json()["reasons"].to_string();
    assert!(why.contains("wake it with `queue wake j nap`"), "{why}");
    site.call("/work/send", json!({"work_id": "j", "topic": "nap"})).await;
    assert_eq!(site.claim().await, Value::Null);

    assert_eq!(wake(&site, "nap").await.json()["duplicate"], false);
    let work = site.claim().await;
    let woken = site.settle("wait", &work, sleep("nap", 600_000)).await;
    assert_eq!(json!([woken["status"], woken["value"]]), json!(["signalled", null]));
    let saved = site.get("/work/saved/j?workflow=true&messages=true").await.json();
    assert_eq!(saved["waits"]["nap"]["value"], Value::Null, "a wake is no message");

    site.settle("wait", &work, sleep("night", 600_000)).await;
    assert_eq!(wake(&site, "nap").await.json()["duplicate"], true);
    assert_eq!(site.job("j").await["saved"]["waiting_for"], "night");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wake_requires_a_sleep_that_the_job_has_reached_and_that_is_not_over() {
    let (site, work) = started().await;
    site.settle("wait", &work, sleep("over", 0)).await;
    for wait in [
        json!({"name": "by-name", "keep_lease": true}),
        json!({"name": "receive", "workflow": true, "topics": ["t"], "keep_lease": true}),
    ] {
        site.settle("wait", &work, wait).await;
    }
    for name in ["over", "by-name", "receive", "ahead"] {
        assert_eq!(wake(&site, name).await.failed(409, "wrong_state")["field"], "name", "{name}");
    }
    assert_eq!(site.settle("wait", &work, sleep("ahead", 600_000)).await["status"], "waiting");

    site.call("/work/cancel", json!({"work_id": "j"})).await;
    wake(&site, "ahead").await.failed(409, "wrong_state");
    site.post("/work/wake", r#"{"work_id": "other", "name": "nap"}"#)
        .await
        .failed(404, "not_found");
    site.refuses("/work/wake", json!({"work_id": "j"}), "name").await;
    site.refuses("/work/wake", json!({"work_id": "j", "name": "nap", "value": 1}), "value").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_signal_gets_an_error_that_names_its_replacements() {
    let (site, _) = started().await;
    let reply = site.post("/work/signal", r#"{"work_id": "j", "name": "approval"}"#).await;
    reply.failed(404, "not_found");
    let error = reply.json()["error"].to_string();
    assert!(error.contains("/work/send") && error.contains("/work/wake"), "{error}");
}
