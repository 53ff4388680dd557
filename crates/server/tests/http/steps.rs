//! Calls whose work or bytes are a product of two limits.

use serde_json::{Value, json};

use crate::support::{TestNode, eventually, ids};

async fn site() -> TestNode {
    let site = TestNode::start().await;
    site.until_upgraded().await;
    site
}

fn names(prefix: &str, count: usize) -> Vec<String> {
    (0..count).map(|nth| format!("{prefix}{nth:04}")).collect()
}

async fn add_all(site: &TestNode, names: &[String], job: &Value) {
    let with_id = |name: &String| {
        let mut job = job.clone();
        job["work_id"] = json!(name);
        job
    };
    let items: Vec<_> = names.iter().map(with_id).collect();
    let added = site.call("/work/add_batch", json!({"items": items, "atomic": false})).await;
    assert_eq!(added["count"], names.len());
}

/// The number of entries that the server has applied.
async fn entries(site: &TestNode) -> u64 {
    site.get("/status").await.json()["applied_index"].as_u64().unwrap()
}

/// Adds 30 jobs with 1000 dependencies each to queue `q`, and fails them.
async fn failed_dependents(site: &TestNode) -> Vec<String> {
    let (parts, jobs) = (names("part", 1000), names("job", 30));
    add_all(site, &parts, &json!({})).await;
    add_all(site, &jobs, &json!({"queue": "q", "depends_on": parts})).await;
    site.call("/work/cancel", json!({"work_id": parts[0]})).await;
    eventually("all have failed", async || {
        site.get("/work/count?state=failed").await.json()["count"] == 30
    })
    .await;
    jobs
}

fn long_change(request_id: &str) -> Value {
    let change = json!({"payload": "x".repeat(1_000_000)});
    json!({"do": "change", "where": {"queue": "q"}, "change": change, "limit": 20, "request_id": request_id})
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_of_long_payloads_goes_in_steps_with_one_answer() {
    let site = site().await;
    let jobs = names("job", 21);
    add_all(&site, &jobs, &json!({"queue": "q"})).await;
    let (before, request) = (entries(&site).await, long_change("r"));
    let mut done = site.call("/work/bulk", request.clone()).await;
    assert!(entries(&site).await >= before + 4, "three steps, and the end");
    assert_eq!((&done["count"], &done["duplicate"]), (&json!(20), &Value::Null));
    assert_eq!(site.job(&jobs[19]).await["payload"], request["change"]["payload"]);
    assert_eq!(site.job(&jobs[20]).await["payload"], json!({}));
    let rest = json!({"do": "cancel", "where": {}, "after": done["next"], "dry_run": true});
    assert_eq!(site.call("/work/bulk", rest).await["work_ids"], json!([jobs[20]]));

    done["duplicate"] = json!(true);
    assert_eq!(site.call("/work/bulk", request).await, done, "even the revision stays");
    let other = json!({"do": "cancel", "where": {}, "request_id": "r"});
    site.post("/work/bulk", &other.to_string()).await.failed(409, "id_conflict");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_in_steps_stops_at_a_full_queue() {
    let site = site().await;
    add_all(&site, &names("job", 20), &json!({"queue": "q"})).await;
    site.put("/queues/q", r#"{"max_bytes": 10500000}"#).await;
    for _ in 0..2 {
        let done = site.call("/work/bulk", long_change("r")).await;
        assert_eq!(done["count"], 10);
        assert!(done["stopped"].is_string() && done["next"].is_string(), "{done}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn two_attempts_at_once_change_each_job_once() {
    let site = site().await;
    add_all(&site, &names("job", 30), &json!({"queue": "q"})).await;
    let mut request = long_change("r");
    request["change"]["queue"] = json!("moved");
    let attempt = || site.call("/work/bulk", request.clone());
    let (one, other) = tokio::join!(attempt(), attempt());
    assert_eq!((&one["count"], &other["count"]), (&json!(20), &json!(20)));
    assert_eq!(site.get("/work/count?queue=moved").await.json()["count"], 20);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_retry_of_a_queue_goes_in_steps_by_dependencies() {
    let site = site().await;
    let jobs = failed_dependents(&site).await;
    let (before, request) =
        (entries(&site).await, json!({"queue": "q", "limit": 25, "request_id": "r"}));
    let mut done = site.call("/work/retry", request.clone()).await;
    assert!(entries(&site).await >= before + 4, "three steps, and the end");
    assert_eq!((&done["work_ids"], &done["more"]), (&json!(jobs[..25]), &json!(true)));
    done["duplicate"] = json!(true);
    assert_eq!(site.call("/work/retry", request).await, done);
    assert_eq!(site.get("/work/count?state=failed").await.json()["count"], 5);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_bulk_retry_and_a_bulk_cancel_go_in_steps_by_dependencies() {
    let site = site().await;
    let jobs = failed_dependents(&site).await;
    let dry = json!({"do": "retry", "where": {"queue": "q"}, "dry_run": true, "limit": 25});
    let first = site.call("/work/bulk", dry).await;
    assert_eq!((&first["count"], &first["work_ids"]), (&json!(25), &json!(jobs[..10])));
    let rest =
        json!({"do": "retry", "where": {"queue": "q"}, "dry_run": true, "after": first["next"]});
    assert_eq!(site.call("/work/bulk", rest).await["work_ids"], json!(jobs[25..]));
    for action in ["retry", "cancel"] {
        let before = entries(&site).await;
        let done = site.call("/work/bulk", json!({"do": action, "where": {"queue": "q"}})).await;
        assert_eq!((&done["count"], &done["next"]), (&json!(30), &Value::Null));
        assert!(entries(&site).await >= before + 4, "three steps, and the end");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_claim_gets_all_dependencies_of_many_jobs() {
    let site = site().await;
    let parts = names("part", 1000);
    add_all(&site, &parts, &json!({})).await;
    let job = json!({"queue": "q", "depends_on": parts, "on_dependency_failure": "run"});
    site.call("/queues/default/purge", json!({})).await;
    add_all(&site, &names("job", 25), &job).await;
    let claim = json!({"node_id": "w", "queues": ["q"], "max": 25, "dependencies": true});
    let claimed = site.call("/work/claim_batch", claim).await;
    let reported =
        claimed["items"].as_array().unwrap().iter().map(|work| ids(&work["dependencies"]).len());
    assert_eq!(reported.collect::<Vec<_>>(), [1000; 25]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_batch_of_completions_goes_in_steps_by_dependencies() {
    let site = site().await;
    let parts = names("part", 1000);
    add_all(&site, &parts, &json!({})).await;
    site.call("/queues/default/purge", json!({})).await;
    let job = json!({"queue": "q", "depends_on": parts, "on_dependency_failure": "run"});
    add_all(&site, &names("job", 80), &job).await;
    let claim = json!({"node_id": "w", "queues": ["q"], "max": 80});
    let claimed = site.call("/work/claim_batch", claim).await;

    let lease = |work: &Value| json!({"work_id": work["work_id"], "token": work["token"]});
    let items: Vec<_> = claimed["items"].as_array().unwrap().iter().map(lease).collect();
    let before = entries(&site).await;
    site.call("/work/complete_batch", json!({"items": items})).await;
    assert!(entries(&site).await >= before + 4, "an entry ends at most 20 such jobs");
    assert_eq!(site.get("/work/count?state=completed").await.json()["count"], 80);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn jobs_that_are_added_together_have_a_limit_of_dependencies() {
    let site = site().await;
    let jobs = vec![json!({"depends_on": vec!["a"; 1000]}); 11];
    let refused = site.post("/work/add_batch", &json!({"items": jobs}).to_string()).await;
    assert_eq!(refused.failed(400, "invalid_argument")["field"], "items");
    assert!(
        refused.json()["error"].as_str().unwrap().contains("the most is 10000."),
        "{refused:?}"
    );
    site.refuses("/work/complete", json!({"work_id": "a", "token": 1, "then": jobs}), "then").await;

    site.add(json!({"work_id": "a"})).await;
    let within = site.call("/work/add_batch", json!({"items": jobs[..10]})).await;
    let apart = site.call("/work/add_batch", json!({"items": jobs, "atomic": false})).await;
    assert_eq!((&within["count"], &apart["count"]), (&json!(10), &json!(11)));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_page_of_schedules_ends_at_its_bytes() {
    let site = site().await;
    let schedule =
        json!({"cron": "0 0 1 1 *", "paused": true, "job": {"payload": "x".repeat(1_000_000)}});
    let (all, schedule) = (names("s", 36), schedule.to_string());
    for name in &all {
        assert_eq!(site.put(&format!("/schedules/{name}"), &schedule).await.status, 201);
    }
    let first = site.get("/schedules").await.json();
    assert_eq!((&first["count"], &first["next"]), (&json!(33), &json!(all[32])));
    let rest = site.get(&format!("/schedules?after={}", all[32])).await.json();
    assert_eq!((&rest["count"], &rest["next"]), (&json!(3), &Value::Null));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_status_has_all_of_very_many_queues_and_types() {
    let site = site().await;
    for prefix in ["a", "b", "c"] {
        let jobs =
            names(prefix, 700).into_iter().map(|name| json!({"queue": name, "work_type": name}));
        site.call("/work/add_batch", json!({"items": jobs.collect::<Vec<_>>()})).await;
    }
    let exact = site.get("/work/status").await.json();
    for work in [&exact, &site.get("/status").await.json()["work"]] {
        let lengths = ["queues", "by_type"].map(|field| work[field].as_object().unwrap().len());
        assert_eq!((lengths, &work["total_items"]), ([2100, 2100], &json!(2100)));
    }
}
