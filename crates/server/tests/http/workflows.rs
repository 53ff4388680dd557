//! The calls of workflows: errors of steps, messages and restarts.

use serde_json::{Value, json};

use crate::support::{Reply, TestNode, ids};

/// A server, and the claim of its job `j`.
async fn started() -> (TestNode, Value) {
    let site = TestNode::start().await;
    site.until_upgraded().await;
    site.add(json!({"work_id": "j", "lease_ms": "10m"})).await;
    let work = site.claim().await;
    (site, work)
}

async fn try_call(site: &TestNode, verb: &str, mut body: Value) -> Reply {
    body["work_id"] = "j".into();
    site.post(&format!("/work/{verb}"), &body.to_string()).await
}

async fn saved(site: &TestNode) -> Value {
    site.get("/work/saved/j?workflow=true").await.json()
}

async fn why(site: &TestNode) -> String {
    site.get("/work/why/j").await.json()["reasons"].to_string()
}

fn value(step: &str) -> Value {
    json!({"step": step, "workflow": true, "value": 1})
}

fn error(step: &str, attempt: u32, is_final: bool) -> Value {
    let error =
        json!({"type": "Down", "message": "no carrier", "attempt": attempt, "final": is_final});
    json!({"step": step, "workflow": true, "error": error})
}

fn receive(name: &str, timeout_ms: u64) -> Value {
    json!({"name": name, "workflow": true, "topics": ["yes", "no"], "timeout_ms": timeout_ms, "close": true})
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_forgets_only_the_errors_that_the_worker_names() {
    let (site, work) = started().await;
    let first = site.settle("save", &work, error("ship", 1, false)).await;
    assert!(first["retry_in_ms"].as_u64() > Some(0));
    assert_eq!(site.settle("save", &work, error("ship", 1, false)).await["duplicate"], true);
    assert_eq!(site.settle("save", &work, value("charge")).await["value"], Value::Null);
    site.settle("save", &work, error("ship", 1, true)).await;
    site.settle("save", &work, error("refund", 1, true)).await;
    site.settle("fail", &work, json!({"retry": false, "forget": ["refund"]})).await;
    let failed = &site.job("j").await["saved"]["failed_steps"];
    assert_eq!(json!([failed[0]["reruns"], failed[1]["reruns"]]), json!([false, true]));
    let reasons = why(&site).await;
    let replayed = "step ship failed in attempt 1 (Down: no carrier); the job may have acted on that error, so a retry replays it";
    assert!(reasons.contains(replayed), "{reasons}");
    assert_eq!(site.get("/work/saved/j").await.json().get("errors"), None);
    site.call("/work/retry", json!({"work_id": "j"})).await;
    assert_eq!(saved(&site).await["order"], json!([["step", "charge"], ["step", "ship"]]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_from_a_step_moves_a_dead_letter_back() {
    let (site, work) = started().await;
    site.send("PUT", "/queues/default", &[], br#"{"dead_letters_to":"dead"}"#).await;
    site.settle("save", &work, value("charge")).await;
    site.settle("save", &work, error("ship", 1, true)).await;
    site.settle("fail", &work, json!({"retry": false})).await;
    try_call(&site, "retry", json!({"from": "shop"})).await.failed(400, "invalid_argument");
    site.call("/work/retry", json!({"work_id": "j", "from": "ship", "dry_run": true})).await;
    assert_eq!(site.job("j").await["queue"], "dead");
    site.call("/work/retry", json!({"work_id": "j", "from": "ship"})).await;
    assert_eq!(site.claim().await["queue"], "default");
    assert_eq!(saved(&site).await["order"], json!([["step", "charge"]]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_wakes_its_receive_and_is_read_once() {
    let (site, work) = started().await;
    assert_eq!(site.settle("wait", &work, receive("first", 600_000)).await["status"], "waiting");
    try_call(&site, "send", json!({"topic": "yse"})).await;
    let reasons = why(&site).await;
    assert!(
        reasons.contains("a message (no, yes)") && reasons.contains("1 unread message (yse)"),
        "{reasons}"
    );
    let yes = json!({"topic": "yes", "value": [1], "key": "k"});
    assert_eq!(try_call(&site, "send", yes.clone()).await.json()["duplicate"], false);
    let work = site.claim().await;
    for _ in ["read", "repeated"] {
        let read = site.settle("wait", &work, receive("first", 0)).await;
        assert_eq!(read["value"], json!({"topic": "yes", "value": [1]}));
    }
    assert_eq!(site.settle("wait", &work, receive("second", 0)).await["status"], "timed_out");
    try_call(&site, "send", json!({"topic": "no"})).await.failed(409, "wrong_state");
    site.settle("complete", &work, json!({})).await;
    assert_eq!(try_call(&site, "send", yes).await.json()["duplicate"], true);
    assert_eq!(site.job("j").await["saved"]["dropped_messages"], 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wait_without_topics_takes_the_oldest_message_with_its_name() {
    let (site, work) = started().await;
    for (topic, value) in [("other", 0), ("go", 1), ("go", 2), ("yes", 3)] {
        try_call(&site, "send", json!({"topic": topic, "value": value})).await;
    }
    for _ in ["read", "repeated"] {
        let read = site.settle("wait", &work, json!({"name": "go", "workflow": true})).await;
        assert_eq!(json!([read["status"], read["value"]]), json!(["signalled", 1]));
    }
    let summary = site.job("j").await["saved"].take();
    let unread = summary["unread_messages"].as_array().unwrap().iter();
    assert_eq!(unread.map(|message| &message["topic"]).collect::<Vec<_>>(), ["other", "go", "yes"]);
    assert_eq!(summary["waits"][0]["topics"], json!(["go"]));

    site.settle("wait", &work, receive("first", 0)).await;
    site.settle("wait", &work, json!({"name": "late", "workflow": true, "timeout_ms": 0})).await;
    let (go, yes) = (json!({"topic": "go", "value": 1}), json!({"topic": "yes", "value": 3}));
    for (query, expected) in
        [("", json!([1, yes, null])), ("&messages=true", json!([go, yes, null]))]
    {
        let saved = site.get(&format!("/work/saved/j?workflow=true{query}")).await.json();
        let values = ["go", "first", "late"].map(|name| &saved["waits"][name]["value"]);
        assert_eq!(json!(values), expected, "{query}");
    }
    site.get("/work/saved/j?messages=perhaps").await.failed(400, "invalid_argument");

    // Code that now calls `receive` gets the same message.
    let receive = json!({"name": "go", "workflow": true, "topics": ["go"]});
    assert_eq!(site.settle("wait", &work, receive).await["value"], go);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_resent_message_does_not_approve_the_next_round() {
    let (site, work) = started().await;
    let approval = json!({"topic": "go", "key": "round-1"});
    try_call(&site, "send", approval.clone()).await;
    site.settle("wait", &work, json!({"name": "go", "workflow": true})).await;
    site.settle("restart", &work, json!({"value": 7})).await;
    assert_eq!(site.settle("restart", &work, json!({"value": 7})).await["duplicate"], true);
    assert_eq!(try_call(&site, "send", approval).await.json()["duplicate"], true);
    let saved = saved(&site).await;
    assert_eq!(json!([saved["checkpoint"], saved["restarts"], saved["waits"]]), json!([7, 1, {}]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_with_unsaved_outcomes_fails_until_an_operator_names_a_step() {
    let (site, work) = started().await;
    site.settle("save", &work, value("charge")).await;
    site.settle("start", &work, json!({"unsaved": true})).await;
    assert_eq!(site.settle("fail", &work, json!({"interrupted": true})).await["status"], "failed");
    assert!(why(&site).await.contains("--from STEP"));
    try_call(&site, "retry", json!({})).await.failed(409, "wrong_state");
    site.call("/work/retry", json!({"work_id": "j", "from": "ship"})).await;
    assert_eq!(saved(&site).await["order"], json!([["step", "charge"]]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mistake_in_a_workflow_call_names_its_field() {
    let (site, work) = started().await;
    for (verb, mut body, field) in [
        ("save", json!({"number": 1, "value": 1, "workflow": true}), "workflow"),
        ("save", json!({"step": "s", "error": {"attempt": 1}}), "error"),
        ("save", json!({"step": "s", "workflow": true, "error": {}}), "error.attempt"),
        ("wait", json!({"name": "w", "topics": ["t"]}), "topics"),
        ("wait", json!({"name": "w", "workflow": true, "topics": []}), "topics"),
        ("wait", json!({"name": "w", "workflow": true, "close": true}), "close"),
        ("restart", json!({"state": 1}), "state"),
    ] {
        body["token"] = work["token"].clone();
        assert_eq!(
            try_call(&site, verb, body).await.failed(400, "invalid_argument")["field"],
            field
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn replace_cancels_a_workflow_whose_first_step_awaits_a_retry() {
    let site = TestNode::start().await;
    site.until_upgraded().await;
    let replace = async |id: &str| {
        site.add(json!({"work_id": id, "payload": 1, "unique": "k", "on_duplicate": "replace"}))
            .await;
    };
    let back_off = async |work: &Value| {
        site.settle("save", work, error("put", 1, false)).await;
        site.settle("release", work, json!({"delay_ms": "1h"})).await;
    };
    replace("waiting").await;
    back_off(&site.claim().await).await;
    replace("running").await;
    let work = site.claim().await;
    replace("advanced").await;
    back_off(&work).await;
    let work = site.claim().await;
    site.settle("save", &work, value("get")).await;
    back_off(&work).await;
    replace("newest").await;
    for (id, state) in
        [("waiting", "cancelled"), ("running", "cancelled"), ("advanced", "scheduled")]
    {
        assert_eq!(site.job(id).await["state"], state, "{id}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_step_counts_as_a_failed_attempt() {
    let (site, work) = started().await;
    for attempt in [1, 1, 2] {
        site.settle("save", &work, error("ship", attempt, false)).await;
    }
    let metrics = site.get("/metrics").await;
    let metrics = std::str::from_utf8(&metrics.body).unwrap();
    assert!(metrics.contains("queue_attempts_failed_total{queue=\"default\"} 2\n"), "{metrics}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_filter_selects_the_jobs_that_wait_for_a_message() {
    let (site, work) = started().await;
    site.settle("wait", &work, receive("approval", 600_000)).await;
    let sleep = json!({"name": "nap", "workflow": true, "sleep": true, "timeout_ms": 600_000});
    for (id, wait) in [("paying", receive("payment", 600_000)), ("sleeping", sleep)] {
        site.add(json!({"work_id": id})).await;
        site.settle("wait", &site.claim().await, wait).await;
    }
    site.add(json!({"work_id": "delayed", "delay_ms": "1h"})).await;

    for (query, expected) in [
        ("waiting_for=*", &["j", "paying"][..]),
        ("waiting_for=approval", &["j"]),
        ("waiting_for=nap", &[]),
        ("waiting_for=*&state=pending", &[]),
    ] {
        let listed = site.get(&format!("/work/list?{query}")).await.json();
        assert_eq!(ids(&listed["items"]), expected, "{query}");
    }
    let cancel = json!({"do": "cancel", "where": {"waiting_for": "payment"}});
    site.call("/work/bulk", cancel).await;
    assert_eq!(ids(&site.get("/work/list?state=cancelled").await.json()["items"]), ["paying"]);
}
