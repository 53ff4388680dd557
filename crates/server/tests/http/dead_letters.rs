//! Dead letters: deleting them, and limiting their number.

use serde_json::{Value, json};

use crate::support::TestNode;

/// A node whose cluster uses the newest version of the log.
async fn site() -> TestNode {
    let site = TestNode::start().await;
    site.until_upgraded().await;
    site
}

/// Adds a job that fails for good.
async fn failed(site: &TestNode, work_id: &str) {
    site.done(
        "/work/add",
        &json!({"work_id": work_id, "queue": "q", "max_attempts": 1}).to_string(),
    )
    .await;
    let token =
        site.done("/work/claim", r#"{"node_id":"w","queues":["q"]}"#).await["work"]["token"]
            .clone();
    let fail = json!({"work_id": work_id, "token": token, "error": "broken"});
    assert_eq!(site.done("/work/fail", &fail.to_string()).await["status"], "failed");
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_letters_go_one_by_one_or_by_their_queue() {
    let site = site().await;
    for work_id in ["a", "b", "c", "d"] {
        failed(&site, work_id).await;
    }
    let one = site.done("/work/discard", r#"{"work_id":"b"}"#).await;
    assert_eq!((&one["status"], &one["count"]), (&json!("discarded"), &json!(1)));
    assert_eq!(site.get("/work/get/b").await.json()["tombstone"], true);
    let two = site.done("/work/discard", r#"{"queue":"q","limit":2,"request_id":"r"}"#).await;
    assert_eq!((&two["count"], &two["more"]), (&json!(2), &json!(true)));
    let again = site.done("/work/discard", r#"{"queue":"q","limit":2,"request_id":"r"}"#).await;
    assert_eq!((&again["count"], &again["duplicate"]), (&json!(2), &json!(true)));
    assert_eq!(site.get("/work/get/d").await.json()["state"], "failed", "the last one stays");
    site.done("/work/add", r#"{"work_id":"open"}"#).await;
    site.post("/work/discard", r#"{"work_id":"open"}"#).await.failed(409, "wrong_state");
    site.post("/work/discard", r#"{"work_id":"no"}"#).await.failed(404, "not_found");
}

#[tokio::test(flavor = "multi_thread")]
async fn how_many_dead_letters_stay_is_a_setting_of_the_cluster() {
    let site = site().await;
    let bounds = |response: &Value| (response["max_jobs"].clone(), response["max_bytes"].clone());
    let before = site.get("/dead-letters").await.json();
    assert_eq!(bounds(&before), (Value::Null, Value::Null));
    let after = site.put("/dead-letters", r#"{"max_jobs":5}"#).await.json();
    assert_eq!(bounds(&after), (json!(5), Value::Null));
    assert_eq!(site.get("/dead-letters").await.json()["max_jobs"], 5);
    let both = site.put("/dead-letters", r#"{"max_bytes":0}"#).await.json();
    assert_eq!(bounds(&both), (json!(5), json!(0)));
    let removed = site.put("/dead-letters", r#"{"max_jobs":null}"#).await.json();
    assert_eq!(bounds(&removed), (Value::Null, json!(0)));
    let refused = site.put("/dead-letters", r#"{"max_jobs":-1}"#).await;
    assert_eq!(refused.failed(400, "invalid_argument")["field"], "max_jobs");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failure_says_when_the_queue_gives_up_on_the_job() {
    let site = site().await;
    let policies = [
        ("moves", r#"{"dead_letters_to":"dead","dead_letters_after":2}"#),
        ("ages", r#"{"max_age_ms":600000}"#),
    ];
    for (queue, policy) in policies {
        assert_eq!(
            site.send("PUT", &format!("/queues/{queue}"), &[], policy.as_bytes()).await.status,
            201
        );
        site.done("/work/add", &json!({"work_id": queue, "queue": queue}).to_string()).await;
        for (retry_in_ms, is_last) in [(0, Value::Null), (600_000, json!(true))] {
            let claimed = site
                .done("/work/claim", &json!({"node_id": "w", "queues": [queue]}).to_string())
                .await;
            let fail = json!({"work_id": queue, "token": claimed["work"]["token"], "retry_in_ms": retry_in_ms});
            let failed = site.done("/work/fail", &fail.to_string()).await;
            assert_eq!(
                (&failed["status"], &failed["last_attempt"]),
                (&json!("retrying"), &is_last),
                "{queue}"
            );
        }
    }
}
