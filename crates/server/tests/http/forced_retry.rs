//! A retry requires `force` if it could undo a compensation.

use serde_json::{Value, json};

use crate::support::{Reply, TestNode};

fn value(step: &str) -> (&'static str, Value) {
    ("save", json!({"step": step, "workflow": true, "value": 1}))
}

fn error(step: &str) -> (&'static str, Value) {
    let error = json!({"type": "NoStock", "message": "none left", "attempt": 1, "final": true});
    ("save", json!({"step": step, "workflow": true, "error": error}))
}

fn start(step: &str) -> (&'static str, Value) {
    ("proceed", json!({"step": step, "caught_up": true}))
}

fn timeout(name: &str) -> (&'static str, Value) {
    ("wait", json!({"name": name, "workflow": true, "topics": ["yes"], "timeout_ms": 0}))
}

async fn server() -> TestNode {
    let site = TestNode::start().await;
    site.until_upgraded().await;
    site
}

/// Adds a job in a queue of its own, and claims it.
async fn claimed(site: &TestNode, id: &str) -> Value {
    site.add(json!({"work_id": id, "queue": id, "lease_ms": "10m"})).await;
    site.call("/work/claim", json!({"node_id": "w1", "queues": [id]})).await["work"].clone()
}

/// Makes these calls, and fails the job.
async fn fail_after(site: &TestNode, work: &Value, calls: &[(&str, Value)]) {
    for (verb, body) in calls {
        site.settle(verb, work, body.clone()).await;
    }
    site.settle("fail", work, json!({"retry": false, "forget": []})).await;
}

/// Makes the job's set `ship` fail.
async fn fail_children(site: &TestNode, work: &Value) {
    let page = json!({"name": "ship", "total": 1, "items": [{"queue": "parcels"}]});
    site.settle("children", work, page).await;
    let child = site.call("/work/claim", json!({"node_id": "w1", "queues": ["parcels"]})).await;
    site.settle("fail", &child["work"], json!({"retry": false})).await;
    site.settle("wait", work, json!({"name": "ship", "workflow": true})).await;
}

async fn retry(site: &TestNode, id: &str, parts: &[&Value]) -> Reply {
    let mut body = json!({"work_id": id});
    for part in parts {
        body.as_object_mut().unwrap().extend(part.as_object().unwrap().clone());
    }
    site.post("/work/retry", &body.to_string()).await
}

/// Checks that neither kind of bulk retry touches the only job of a queue in this state.
async fn assert_skipped_in_bulk(site: &TestNode, queue: &str, state: &str) {
    let by_queue = site.call("/work/retry", json!({"queue": queue, "state": state})).await;
    assert_eq!(json!([by_queue["count"], by_queue["skipped"]]), json!([0, 1]), "{by_queue}");

    for dry_run in [true, false] {
        let filter = json!({"queue": queue, "state": [state]});
        let body = json!({"do": "retry", "where": filter, "dry_run": dry_run});
        let by_filter = site.call("/work/bulk", body).await;
        assert_eq!(json!([by_filter["count"], by_filter["skipped"]]), json!([0, 1]), "{by_filter}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_that_would_ship_a_refunded_order_requires_force() {
    let site = server().await;
    let (dry_run, force) = (json!({"dry_run": true}), json!({"force": true}));
    for (id, mode, kept) in [
        ("only", json!({"only": ["ship"]}), json!({"charge": 1, "refund": 1})),
        ("from", json!({"from": "ship"}), json!({"charge": 1})),
        ("earlier", json!({"from": "charge"}), json!({})),
        ("fresh", json!({"fresh": true}), json!({})),
    ] {
        let calls = [value("charge"), error("ship"), value("refund"), start("apologize")];
        fail_after(&site, &claimed(&site, id).await, &calls).await;

        for parts in [&[&mode, &dry_run][..], &[&mode]] {
            let details = retry(&site, id, parts).await.failed(409, "wrong_state");
            assert_eq!(details["field"], "force", "{id}");
            let later_steps = details["later_steps"].as_array().unwrap();
            assert!(later_steps.ends_with(&[json!("refund"), json!("apologize")]), "{id}");
        }
        let planned = retry(&site, id, &[&mode, &force, &dry_run]).await.json();
        assert_eq!(planned["work_ids"], json!([id]));
        assert_eq!(site.state_of(id).await, "failed");

        assert_eq!(retry(&site, id, &[&mode, &force]).await.status, 200, "{id}");
        let saved = site.get(&format!("/work/saved/{id}?workflow=true")).await.json();
        assert_eq!(json!([saved["steps"], saved["errors"]]), json!([kept, {}]), "{id}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn any_outcome_may_have_chosen_the_refund() {
    let site = server().await;
    let work = claimed(&site, "decided").await;
    fail_after(&site, &work, &[value("check"), value("refund")]).await;
    let work = claimed(&site, "told").await;
    site.call("/work/send", json!({"work_id": "told", "topic": "yes"})).await;
    fail_after(&site, &work, &[timeout("answer"), value("refund")]).await;
    let work = claimed(&site, "late").await;
    fail_after(&site, &work, &[timeout("ship"), value("refund")]).await;
    let work = claimed(&site, "parent").await;
    fail_children(&site, &work).await;
    fail_after(&site, &work, &[value("refund")]).await;

    for (id, mode) in [
        ("decided", json!({"from": "check"})),
        ("told", json!({"fresh": true})),
        ("late", json!({"from": "ship"})),
        ("parent", json!({"from": "ship"})),
        ("parent", json!({"only": ["ship"]})),
    ] {
        let details = retry(&site, id, &[&mode]).await.failed(409, "wrong_state");
        assert_eq!(details["later_steps"], json!(["refund"]), "{id} {mode}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_that_undoes_no_compensation_requires_no_force() {
    let site = server().await;
    let refunded = [value("charge"), error("ship"), value("refund")];
    for (id, calls, mode) in [
        ("plain", &refunded[..], json!({})),
        ("after-the-failure", &refunded, json!({"from": "refund"})),
        ("unhandled", &refunded[..2], json!({"only": ["ship"]})),
        ("last-step", &[value("charge"), value("ship")], json!({"from": "ship"})),
    ] {
        fail_after(&site, &claimed(&site, id).await, calls).await;
        let reply = retry(&site, id, &[&mode]).await;
        assert_eq!(reply.status, 200, "{id}: {reply:?}");
    }
    site.refuses("/work/retry", json!({"queue": "plain", "force": true}), "force").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_repeat_of_an_applied_retry_is_not_checked_again() {
    let site = server().await;
    for (id, mode) in [
        ("only", json!({"only": ["ship"]})),
        ("from", json!({"from": "ship"})),
        ("fresh", json!({"fresh": true})),
    ] {
        let key = json!({"request_id": id});
        fail_after(&site, &claimed(&site, id).await, &[error("ship")]).await;
        assert_eq!(retry(&site, id, &[&mode, &key]).await.status, 200, "{id}");
        assert_eq!(retry(&site, id, &[&mode, &key]).await.json()["duplicate"], true, "{id}");

        // The job fails again, and this time it refunds.
        let claim = site.call("/work/claim", json!({"node_id": "w1", "queues": [id]})).await;
        fail_after(&site, &claim["work"], &[error("ship"), value("refund")]).await;
        assert_eq!(retry(&site, id, &[&mode, &key]).await.json()["duplicate"], true, "{id}");
        assert_eq!(site.state_of(id).await, "failed");

        // A refusal doesn't use up its key.
        let key = json!({"request_id": format!("{id}-again")});
        retry(&site, id, &[&mode, &key]).await.failed(409, "wrong_state");
        let forced = retry(&site, id, &[&mode, &key, &json!({"force": true})]).await;
        assert_eq!(forced.json()["work_ids"], json!([id]), "{forced:?}");
        assert_eq!(site.state_of(id).await, "pending");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn why_never_advises_a_retry_that_discards_a_handled_failure() {
    let site = server().await;
    site.put("/queues/moved", r#"{"dead_letters_to":"dead"}"#).await;
    for id in ["refunded", "moved"] {
        fail_after(&site, &claimed(&site, id).await, &[error("ship"), value("refund")]).await;
    }
    let work = claimed(&site, "parent").await;
    fail_children(&site, &work).await;
    fail_after(&site, &work, &[value("refund")]).await;

    for (id, subcode) in
        [("refunded", "failed_step"), ("moved", "failed_step"), ("parent", "unsuccessful_children")]
    {
        let why = site.get(&format!("/work/why/{id}")).await.json()["reasons"].to_string();
        assert!(why.contains(subcode), "{why}");
        for flag in ["--only", "--from", "--fresh", "--force"] {
            assert!(!why.contains(flag), "{why}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_completed_workflow_starts_over_only_with_force() {
    let site = server().await;
    let work = claimed(&site, "refunded").await;
    for (verb, body) in [error("ship"), value("refund"), ("complete", json!({}))] {
        site.settle(verb, &work, body).await;
    }

    let force = json!({"force": true});
    for mode in [json!({}), json!({"fresh": true}), json!({"dry_run": true})] {
        let refusal = retry(&site, "refunded", &[&mode]).await;
        assert_eq!(refusal.status, 409, "{mode}");
        assert_eq!(refusal.json()["details"]["field"], "force", "{mode}");
    }
    assert_skipped_in_bulk(&site, "refunded", "completed").await;
    assert_eq!(retry(&site, "refunded", &[&force]).await.status, 200);

    let plain = claimed(&site, "plain").await;
    site.settle("complete", &plain, json!({})).await;
    assert_eq!(retry(&site, "plain", &[]).await.failed(409, "wrong_state")["field"], "force");
    let in_bulk = site.call("/work/retry", json!({"queue": "plain", "state": "completed"})).await;
    assert_eq!(in_bulk["count"], 1, "without steps, a filter that names the state is enough");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_child_whose_parent_has_refunded_and_completed_runs_only_with_force() {
    let site = server().await;
    let work = claimed(&site, "parent").await;
    fail_children(&site, &work).await;
    for (verb, body) in [value("refund"), ("complete", json!({}))] {
        site.settle(verb, &work, body).await;
    }
    let failed = site.get("/work/list?queue=parcels").await.json();
    let child = failed["items"][0]["work_id"].as_str().unwrap();

    assert_eq!(retry(&site, child, &[]).await.failed(409, "wrong_state")["field"], "force");
    assert_skipped_in_bulk(&site, "parcels", "failed").await;
    assert_eq!(retry(&site, child, &[&json!({"force": true})]).await.status, 200);
    assert_eq!(site.state_of(child).await, "pending");
}
