//! Finding jobs by their history, and actions on many jobs.

use serde_json::{Value, json};

use crate::support::{TestNode, ids};

/// Adds jobs `NAME-0`, `NAME-1`, …, which fail for good with the error `error`.
async fn failed(site: &TestNode, name: &str, count: usize, error: impl Fn(usize) -> String) {
    for nth in 0..count {
        let work_id = format!("{name}-{nth}");
        site.add(json!({"work_id": work_id, "queue": name, "max_attempts": 1})).await;
        let claim = json!({"node_id": "w", "queues": [name]});
        let work = site.call("/work/claim", claim).await["work"].clone();
        site.settle("fail", &work, json!({"error": error(nth)})).await;
    }
}

async fn bulk(site: &TestNode, body: Value) -> Value {
    site.call("/work/bulk", body).await
}

async fn count(site: &TestNode, query: &str) -> Value {
    site.get(&format!("/work/count?{query}")).await.json()["count"].clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn those_that_failed_with_one_error_are_retried_at_once_and_the_others_stay() {
    let site = TestNode::start().await;
    site.until_upgraded().await;
    let error = |nth| match nth % 4 {
        0 => format!("no template {nth}"),
        _ => format!("smtp{nth}: 10.0.0.{nth} refused after {nth} s"),
    };
    failed(&site, "mail", 8, error).await;
    let errors = site.get("/work/errors?queue=mail").await.json();
    let groups = &errors["errors"];
    assert_eq!((&errors["count"], groups.as_array().unwrap().len()), (&json!(8), 2));
    assert_eq!(
        (&groups[0]["count"], &groups[0]["error"]),
        (&json!(6), &json!("#: #.#.#.# refused after # s"))
    );
    assert_eq!(groups[0]["example"], "smtp7: 10.0.0.7 refused after 7 s");
    let which = json!({"error_group": groups[0]["id"]});
    let would = bulk(&site, json!({"do": "retry", "where": which, "dry_run": true})).await;
    assert_eq!((&would["count"], ids_of(&would).len()), (&json!(6), 6));
    assert_eq!(count(&site, "state=failed").await, 8, "a dry run changes nothing");
    let done = bulk(&site, json!({"do": "retry", "where": which})).await;
    assert_eq!(
        (&done["status"], &done["count"], &done["next"]),
        (&json!("retried"), &json!(6), &Value::Null)
    );
    assert_eq!(count(&site, "state=failed").await, 2);
    assert_eq!(
        count(&site, "state=pending&error=REFUSED").await,
        6,
        "they say what they failed with"
    );
}

fn ids_of(response: &Value) -> Vec<&str> {
    response["work_ids"].as_array().unwrap().iter().map(|id| id.as_str().unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn jobs_are_found_by_worker_text_and_time() {
    let site = TestNode::start().await;
    failed(&site, "a", 1, |_| "x".into()).await;
    site.add(json!({"work_id": "b", "payload": {"to": "J\u{f6}rg"}})).await;
    let end = site.job("a-0").await["ended_at_ms"].as_u64().unwrap();
    for (query, expected) in [
        ("node_id=w".to_owned(), vec!["a-0"]),
        ("node_id=v".to_owned(), vec![]),
        ("text=J%C3%96RG".to_owned(), vec!["b"]),
        (format!("ended_since_ms={end}"), vec!["a-0"]),
        (format!("ended_since_ms={}", end + 1), vec![]),
        (format!("ended_before_ms={end}"), vec![]),
        (format!("ended_before_ms={}", end + 1), vec!["a-0"]),
        ("added_before_ms=1".to_owned(), vec![]),
        ("added_since_ms=1".to_owned(), vec!["a-0", "b"]),
    ] {
        let page = site.get(&format!("/work/list?{query}")).await.json();
        assert_eq!(ids(&page["items"]), expected, "{query}");
        assert_eq!(count(&site, &query).await, expected.len(), "{query}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn many_are_done_round_by_round_and_a_repeat_says_the_same() {
    let site = TestNode::start().await;
    site.until_upgraded().await;
    let items: Vec<Value> = (0..5).map(|nth| json!({"work_id": nth.to_string()})).collect();
    site.call("/work/add_batch", json!({"items": items})).await;
    let first = json!({"do": "cancel", "where": {}, "limit": 3, "request_id": "r"});
    let done = bulk(&site, first.clone()).await;
    assert_eq!(done["count"], 3);
    let rest = json!({"do": "cancel", "where": {}, "after": done["next"]});
    assert_eq!(bulk(&site, rest).await["count"], 2);
    let again = bulk(&site, first).await;
    assert_eq!(
        (&again["count"], &again["next"], &again["duplicate"]),
        (&json!(3), &done["next"], &json!(true))
    );
    let other = json!({"do": "discard", "where": {}, "request_id": "r"});
    site.post("/work/bulk", &other.to_string()).await.failed(409, "id_conflict");
}

// A full queue accepts some of the jobs. Continuing reaches the others.
#[tokio::test(flavor = "multi_thread")]
async fn what_has_no_room_is_not_passed_over() {
    let site = TestNode::start().await;
    site.until_upgraded().await;
    site.put("/queues/tiny", r#"{"max_jobs": 2}"#).await;
    for nth in 0..4 {
        site.add(json!({"work_id": nth.to_string(), "queue": "big"})).await;
    }
    let to_tiny = |after: &Value| json!({"do": "change", "where": {"queue": "big"}, "change": {"queue": "tiny"}, "after": after});
    let done = bulk(&site, to_tiny(&Value::Null)).await;
    assert_eq!(done["count"], 2);
    assert!(done["stopped"].as_str().unwrap().contains("tiny"), "{done}");
    site.put("/queues/tiny", r#"{"max_jobs": null}"#).await;
    let rest = bulk(&site, to_tiny(&done["next"])).await;
    assert_eq!((&rest["count"], &rest["next"]), (&json!(2), &Value::Null));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_that_waits_is_changed_and_says_by_whom() {
    let site = TestNode::start().await;
    site.until_upgraded().await;
    site.add(json!({"work_id": "late", "tags": {"a": "1", "b": "2"}})).await;
    site.add(json!({"work_id": "first"})).await;
    let change = json!({"work_id": "late", "priority": 90, "tags": {"a": null, "c": "3"},
        "payload": {"n": 2}, "by": "alice"});
    assert_eq!(site.call("/work/change", change).await["status"], "changed");
    let job = site.job("late").await;
    assert_eq!((&job["tags"], &job["payload"]), (&json!({"b": "2", "c": "3"}), &json!({"n": 2})));
    let edit = &job["changes"][0];
    assert_eq!((&edit["by"], &edit["priority"]), (&json!("alice"), &json!(50)));
    assert_eq!(edit["fields"], json!(["priority", "tags", "payload"]));
    assert_eq!(site.claim().await["work_id"], "late", "it goes first");
    let held = site.post("/work/change", r#"{"work_id": "late", "priority": 1}"#).await;
    held.failed(409, "wrong_state");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_that_may_mean_more_than_it_says_is_refused() {
    let site = TestNode::start().await;
    for (body, field) in [
        (json!({"do": "cancel"}), "where"),
        (json!({"do": "cancel", "where": {"queue": null}}), "where.queue"),
        (json!({"do": "cancel", "where": {"state": []}}), "where.state"),
        (json!({"do": "cancel", "where": {"text": ""}}), "where.text"),
        (json!({"do": "cancel", "where": {"queu": "a"}}), "where.queu"),
        (json!({"do": "retry", "where": {"state": "pending"}}), "where.state"),
        (json!({"do": "change", "where": {}}), "change"),
        (json!({"do": "burn", "where": {}}), "do"),
        (json!({"do": "retry", "where": {}, "change": {"priority": 1}}), "change"),
    ] {
        site.refuses("/work/bulk", body, field).await;
    }
    site.refuses("/work/change", json!({"work_id": "a"}), "priority").await;
}
