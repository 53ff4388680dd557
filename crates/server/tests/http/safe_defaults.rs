//! What happens without options: attempts, suspects, cancelled runs, follow-up jobs, omitted results and schedules.

use serde_json::{Value, json};

use crate::{
    closed::{as_operator, closed, create, send},
    support::{TestNode, eventually, ids, poll, read_reply},
};

async fn started() -> TestNode {
    let site = TestNode::start().await;
    site.until_upgraded().await;
    site
}

/// Waits until the claim of this worker waits for a job.
async fn until_waiting(site: &TestNode, worker: &str) {
    let path = format!("/workers/{worker}");
    eventually("the claim waits", async || site.get(&path).await.json()["waiting"] == true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_has_twenty_five_attempts_by_default() {
    let site = started().await;
    site.add(json!({"work_id": "j"})).await;
    for attempt in 1..=25 {
        let failed = site.settle("fail", &site.claim().await, json!({"retry_in_ms": 0})).await;
        assert_eq!(failed["status"], if attempt < 25 { "retrying" } else { "failed" }, "{attempt}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiting_claim_gets_the_next_suspect_when_its_worker_completes_the_previous_one() {
    let site = started().await;
    for id in ["a", "b"] {
        site.add(json!({"work_id": id, "lease_ms": "1h", "backoff": {"initial_ms": 1}})).await;
    }
    let claim = json!({"node_id": "w1", "max": 10});
    for _ in 0..2 {
        let claimed = site.call("/work/claim_batch", claim.clone()).await;
        assert_eq!(ids(&claimed["items"]), ["a", "b"]);
        for work in claimed["items"].as_array().unwrap() {
            site.settle("fail", work, json!({"interrupted": true})).await;
        }
    }
    for id in ["a", "b"] {
        site.job_when(id, "state", json!("pending")).await;
    }

    let claimed = site.call("/work/claim_batch", claim).await;
    assert_eq!(ids(&claimed["items"]), ["a"], "a worker holds one suspect");
    let mut waiting = poll(&site, "w1", "default").await;
    until_waiting(&site, "w1").await;
    assert_eq!(site.state_of("b").await, "pending");

    site.settle("complete", &claimed["items"][0], json!({})).await;
    assert_eq!(read_reply(&mut waiting).await.unwrap().json()["work"]["work_id"], "b");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_waits_until_the_worker_of_its_cancelled_job_reports() {
    for (verb, has_next) in [
        ("release", false),
        ("fail", false),
        ("fail", true),
        ("complete", false),
        ("complete", true),
        ("complete_batch", false),
        ("complete_batch", true),
    ] {
        let site = started().await;
        for id in ["first", "second"] {
            site.add(json!({"work_id": id, "group": "g", "lease_ms": "1h"})).await;
        }
        let work = site.claim().await;
        site.call("/work/cancel", json!({"work_id": "first"})).await;
        let beaten = site.settle("heartbeat", &work, json!({})).await;
        assert_eq!(beaten["items"][0]["status"], "cancel_requested");
        assert_eq!(site.claim().await, Value::Null);
        let why = site.get("/work/why/second").await.json().to_string();
        assert!(why.contains("job first was cancelled, but may still run"), "{why}");

        let mut waiting = poll(&site, "w2", "default").await;
        until_waiting(&site, "w2").await;
        let lease = json!({"work_id": "first", "token": work["token"]});
        let mut report = if verb == "complete_batch" { json!({"items": [lease]}) } else { lease };
        if has_next {
            report["next"] = json!({"node_id": "w1", "queues": ["other"]});
        }
        let response = site.post(&format!("/work/{verb}"), &report.to_string()).await.json();
        let error = if verb == "complete_batch" { &response["items"][0] } else { &response };
        assert_eq!(error["code"], "stale_token", "{verb}: {response}");
        let claimed = read_reply(&mut waiting).await.unwrap().json();
        assert_eq!(claimed["work"]["work_id"], "second", "{verb}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn follow_up_jobs_enter_an_overfull_queue_which_is_reported() {
    let site = started().await;
    site.put("/queues/small", r#"{"max_jobs": 1, "private": true}"#).await;
    let overfull = async || {
        let status = site.get("/status").await.json();
        let problems = status["troubles"].as_array().unwrap().iter();
        let problems = problems.filter(|problem| problem["code"] == "queue_overfull");
        problems.map(|problem| problem["subject"].clone()).collect::<Vec<_>>()
    };

    for _ in 0..12 {
        site.add(json!({})).await;
        let then = vec![json!({"queue": "small"}); 100];
        site.settle("complete", &site.claim().await, json!({"then": then})).await;
    }
    assert_eq!(site.get("/queues/small").await.json()["jobs"], 1200);
    site.post("/work/add", r#"{"queue": "small"}"#).await.failed(429, "queue_full");
    eventually("it is reported", async || overfull().await == ["small"]).await;

    site.put("/queues/small", r#"{"max_jobs": 100}"#).await;
    eventually("it is cleared", async || overfull().await.is_empty()).await;
}

/// Runs a parent with one child, on which another job depends. The child reports `progress` and then `completion`. Returns the
/// child as a job, as a dependency and as a row.
async fn views_of_child(progress: Value, completion: Value) -> [Value; 3] {
    let site = started().await;
    site.add(json!({"work_id": "parent", "lease_ms": "10m"})).await;
    let page = json!({"name": "c", "total": 1, "items": [{"payload": 1}]});
    site.settle("children", &site.claim().await, page).await;
    let child = site.claim().await;
    site.add(json!({"payload": 1, "depends_on": [child["work_id"]]})).await;

    site.settle("heartbeat", &child, json!({"progress": progress})).await;
    site.settle("complete", &child, completion).await;

    let job = site.job(child["work_id"].as_str().unwrap()).await;
    let dependent = site.call("/work/claim", json!({"node_id": "w", "dependencies": true})).await;
    let rows = site.get("/work/children/parent").await.json();
    [job, dependent["work"]["dependencies"][0].clone(), rows["items"][0].clone()]
}

#[tokio::test(flavor = "multi_thread")]
async fn every_reader_learns_why_a_result_is_omitted() {
    let [job, dependency, row] =
        views_of_child(json!(1), json!({"result_omitted": "too large"})).await;

    assert_eq!(json!([job["state"], job["result_omitted"]]), json!(["completed", "too large"]));
    for view in [&dependency, &row] {
        assert_eq!(view["omitted"], true, "{view}");
        assert!(view["omitted_reason"].as_str().unwrap().ends_with("too large"), "{view}");
    }
    assert!([job, dependency, row].iter().all(|view| view["result"].is_null()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_result_that_an_older_worker_changed_counts_as_omitted() {
    let note = json!({"quorate.result": {"attempt": 1, "change": " is a Map"}});
    let [job, dependency, row] = views_of_child(note, json!({"result": "Map(0) {}"})).await;

    assert!(job["result_omitted"].is_string() && job["result"] == "Map(0) {}", "{job}");
    assert!(dependency["omitted_reason"].is_string() && row["omitted_reason"].is_string());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_that_would_expire_before_it_is_due_is_rejected() {
    let site = started().await;
    let in_an_hour_ms = site.handle.wall_ms() + 3_600_000;
    for job in [
        json!({"delay_ms": "1h", "expires_in_ms": "1m"}),
        json!({"run_at_ms": in_an_hour_ms, "expires_in_ms": "1m"}),
    ] {
        let reply = site.post("/work/add", &job.to_string()).await;
        assert_eq!(
            json!([reply.status, reply.json()["details"]["field"]]),
            json!([400, "expires_in_ms"])
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restricted_token_sets_only_the_schedules_of_its_queues() {
    let site = closed().await;
    site.until_upgraded().await;
    let token = create(&site, json!({"name": "m", "scopes": ["work"], "queues": ["mail*"]})).await;
    let hourly = |job: Value| json!({"every_ms": "1h", "job": job});
    let billing = hourly(json!({"queue": "billing"}));
    assert_eq!(as_operator(&site, "PUT /schedules/bill", billing.clone()).await.status, 201);

    for (call, body, status) in [
        ("PUT /schedules/digest", hourly(json!({"queue": "mail"})), 201),
        ("PUT /schedules/digest", hourly(json!({"queue": "mail", "priority": 9})), 200),
        ("PUT /schedules/digest", hourly(json!({"queue": "mail", "group": "g"})), 403),
        ("PUT /schedules/other", billing, 403),
        ("PUT /schedules/bill", hourly(json!({"queue": "mail"})), 400),
        ("DELETE /schedules/bill", json!({}), 403),
    ] {
        let reply = send(&site, call, &token, body).await;
        assert_eq!(reply.status, status, "{call}: {reply:?}");
    }
    let kept = as_operator(&site, "GET /schedules/bill", json!({})).await.json();
    assert_eq!(kept["schedule"]["job"]["queue"], "billing", "{kept}");
}
