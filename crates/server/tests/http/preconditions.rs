//! Requests that say what they expect: a record's version, or the jobs that were counted.

use serde_json::{Value, json};

use crate::support::{Reply, TestNode, eventually, ids};

async fn started() -> TestNode {
    let site = TestNode::start().await;
    site.until_upgraded().await;
    site
}

async fn version_at(site: &TestNode, path: &str) -> String {
    site.get(path).await.headers["x-queue-version"].clone()
}

async fn send_if(site: &TestNode, version: &str, call: &str, body: Value) -> Reply {
    let (method, path) = call.split_once(' ').unwrap();
    site.send(method, path, &[("X-Queue-If-Version", version)], body.to_string().as_bytes()).await
}

async fn fail_next(site: &TestNode) {
    site.settle("fail", &site.claim().await, json!({"retry": false})).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_that_has_run_since_it_was_read_stays_unchanged() {
    let site = started().await;
    site.add(json!({"work_id": "j", "payload": 1})).await;
    fail_next(&site).await;
    let version = version_at(&site, "/work/get/j").await;
    let retry = json!({"work_id": "j", "request_id": "r"});
    assert_eq!(send_if(&site, &version, "POST /work/retry", retry.clone()).await.status, 200);
    fail_next(&site).await;

    for (call, body) in [
        ("POST /work/retry", json!({"work_id": "j"})),
        ("POST /work/retry", json!({"work_id": "j", "force": true})),
        ("POST /work/change", json!({"work_id": "j", "payload": 2})),
        ("POST /work/discard", json!({"work_id": "j"})),
    ] {
        let details = send_if(&site, &version, call, body).await.failed(409, "wrong_state");
        assert_eq!(
            details,
            json!({"field": "X-Queue-If-Version", "work_id": "j", "state": "failed"})
        );
    }
    let repeat = send_if(&site, &version, "POST /work/retry", retry).await;
    assert_eq!(repeat.json()["duplicate"], true);
    let job = site.job("j").await;
    assert_eq!((&job["state"], &job["payload"]), (&json!("failed"), &json!(1)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_completed_job_is_retried_only_by_force() {
    let site = started().await;
    site.end("j", "completed").await;
    let refused = site.post("/work/retry", r#"{"work_id": "j"}"#).await;
    assert_eq!(refused.failed(409, "wrong_state")["field"], "force");

    site.call("/work/retry", json!({"work_id": "j", "force": true})).await;
    assert_eq!(site.state_of("j").await, "pending");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_outdated_edit_neither_reverts_nor_recreates_a_schedule_or_a_queue() {
    let site = started().await;
    let schedule = |cron| json!({"cron": cron, "job": {"queue": "mail"}});
    for (path, first, second) in [
        ("/schedules/s", schedule("0 3 1 1 *"), schedule("0 4 1 1 *")),
        ("/queues/q", json!({"max_jobs": 1}), json!({"max_jobs": 2})),
    ] {
        let put = format!("PUT {path}");
        assert_eq!(send_if(&site, "none", &put, first.clone()).await.status, 201);
        send_if(&site, "none", &put, first.clone()).await.failed(409, "wrong_state");

        let version = version_at(&site, path).await;
        site.call(&format!("{path}/pause"), json!({})).await;
        assert_eq!(send_if(&site, &version, &put, second).await.status, 200, "a pause is no edit");
        send_if(&site, &version, &put, first.clone()).await.failed(409, "wrong_state");

        let version = version_at(&site, path).await;
        assert_eq!(site.send("DELETE", path, &[], b"").await.status, 200);
        send_if(&site, &version, &put, first).await.failed(404, "not_found");
        site.get(path).await.failed(404, "not_found");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_precondition_that_cannot_be_checked_is_refused() {
    let site = started().await;
    site.add(json!({"work_id": "j"})).await;
    let version = version_at(&site, "/work/get/j").await;
    for (version, call, body) in [
        ("7", "POST /work/change", json!({"work_id": "j", "priority": 1})),
        (&version, "POST /work/cancel", json!({"work_id": "j"})),
        (&version, "POST /work/bulk", json!({"do": "cancel", "where": {}})),
    ] {
        let details = send_if(&site, version, call, body).await.failed(400, "invalid_argument");
        assert_eq!(details["field"], "X-Queue-If-Version");
    }
    assert_eq!(site.state_of("j").await, "pending");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bulk_action_leaves_out_jobs_that_matched_after_the_count() {
    let site = started().await;
    site.add(json!({"work_id": "due-later", "delay_ms": "1h"})).await;
    site.add(json!({"work_id": "counted"})).await;
    let count =
        json!({"do": "cancel", "where": {"state": "pending"}, "dry_run": true, "summary": true});
    let counted = site.call("/work/bulk", count.clone()).await;
    assert_eq!((&counted["count"], &counted["work_ids"]), (&json!(1), &json!(["counted"])));

    let counted_at = &counted["summary"]["counted_at_ms"];
    eventually("an entry has a later time", async || {
        site.put("/queues/other", "{}").await;
        site.call("/work/bulk", count.clone()).await["summary"]["counted_at_ms"] != *counted_at
    })
    .await;
    site.call("/work/change", json!({"work_id": "due-later", "delay_ms": 0})).await;
    site.add(json!({"work_id": "added-later"})).await;

    let filter = json!({"state": "pending", "unchanged_since_ms": counted_at});
    site.call("/work/bulk", json!({"do": "cancel", "where": filter})).await;
    assert_eq!(ids(&site.get("/work/list?state=cancelled").await.json()["items"]), ["counted"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_summary_counts_all_jobs_and_names_those_that_change_with_them() {
    let site = started().await;
    let children = json!({"work_id": "batch", "queue": "q", "total": 2, "items": [{"queue": "kids"}, {"queue": "kids"}]});
    site.call("/work/children", children).await;
    site.call("/work/add_batch", json!({"items": vec![json!({"queue": "q"}); 400]})).await;
    site.add(json!({"work_id": "inside", "queue": "q", "depends_on": ["batch"]})).await;
    site.add(json!({"work_id": "outside", "depends_on": ["batch", "inside"]})).await;

    let count = json!({"do": "cancel", "where": {"queue": "q"}, "dry_run": true, "summary": true});
    let counted = site.call("/work/bulk", count).await;
    assert_eq!(counted["count"], 402);
    let summary = &counted["summary"];
    assert_eq!((&summary["children"], &summary["dependents"]), (&json!(2), &json!(1)));
    assert_eq!(summary["dependent_ids"], json!(["outside"]));
    site.refuses("/work/bulk", json!({"do": "cancel", "where": {}, "summary": true}), "summary")
        .await;
}
