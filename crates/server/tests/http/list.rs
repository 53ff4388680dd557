//! Lists of jobs: in the order in which they were added, page by page, with filters.

use serde_json::{Value, json};

use crate::support::TestNode;

fn ids(page: &Value) -> Vec<&str> {
    let items = page["items"].as_array().unwrap().iter();
    items.map(|job| job["work_id"].as_str().unwrap()).collect()
}

async fn list(site: &TestNode, query: &str) -> Value {
    let reply = site.get(&format!("/work/list?{query}")).await;
    assert_eq!(reply.status, 200, "{query}: {reply:?}");
    reply.json()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_list_has_every_job_in_the_order_of_their_adds_as_get_shows_them() {
    let site = TestNode::start().await;
    site.end("z", "completed").await;
    for (work_id, priority) in [("b", 1), ("a", 99)] {
        site.add(json!({"work_id": work_id, "priority": priority, "payload": {"n": 1}})).await;
    }
    let listed = list(&site, "").await;
    assert_eq!((ids(&listed), &listed["next"]), (vec!["z", "b", "a"], &Value::Null));
    let mut job = site.job("b").await;
    assert_eq!(listed["rev"], job["rev"]);
    job.as_object_mut().unwrap().remove("rev");
    assert_eq!(listed["items"][1], job);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_list_comes_in_pages() {
    let site = TestNode::start().await;
    let items: Vec<_> = (0..250).map(|n| json!({"work_id": format!("j{n:03}")})).collect();
    site.call("/work/add_batch", json!({"items": items})).await;
    let expected: Vec<_> = (0..250).map(|n| format!("j{n:03}")).collect();
    for (limit, first_page) in [("", 100), ("limit=125&", 125), ("limit=1000&", 250)] {
        let mut found = Vec::new();
        let mut query = limit.to_owned();
        loop {
            let listed = list(&site, &query).await;
            let of_page = ids(&listed);
            assert!(!found.is_empty() || of_page.len() == first_page, "{query}");
            found.extend(of_page.into_iter().map(str::to_owned));
            let Some(next) = listed["next"].as_str() else { break };
            query = format!("{limit}after={next}");
        }
        assert_eq!(found, expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_between_two_pages_move_no_other_job() {
    let site = TestNode::start().await;
    let items: Vec<_> = (0..5).map(|n| format!(r#"{{"work_id":"j{n}","priority":{n}}}"#)).collect();
    site.done("/work/add_batch", &format!(r#"{{"items":[{}]}}"#, items.join(","))).await;
    let first = list(&site, "limit=2").await;
    assert_eq!(ids(&first), ["j0", "j1"]);
    site.done("/work/cancel", r#"{"work_id":"j1"}"#).await;
    site.done("/work/add", r#"{"work_id":"j5","priority":100}"#).await;
    let next = first["next"].as_str().unwrap();
    let second = list(&site, &format!("limit=3&after={next}")).await;
    assert_eq!(ids(&second), ["j2", "j3", "j4"]);
    let next = second["next"].as_str().unwrap();
    let last = list(&site, &format!("limit=3&after={next}")).await;
    assert_eq!((ids(&last), &last["next"]), (vec!["j5"], &Value::Null));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_list_shows_only_what_agrees_with_everything_named() {
    let site = TestNode::start().await;
    for job in [
        r#"{"work_id":"a","queue":"q","work_type":"t","tags":{"env":"prod","team":"x","at":"1"}}"#,
        r#"{"work_id":"b","queue":"q","work_type":"u","tags":{"env":"prod","at":"1:2, 3"}}"#,
        r#"{"work_id":"c","queue":"r","work_type":"t","tags":{"env":"test"}}"#,
        r#"{"work_id":"d","queue":"r","work_type":"t","delay_ms":"1h"}"#,
    ] {
        site.done("/work/add", job).await;
    }
    site.done("/work/cancel", r#"{"work_id":"c"}"#).await;
    site.end("done", "completed").await;
    site.end("lost", "failed").await;
    for (query, expected) in [
        ("queue=q", vec!["a", "b"]),
        ("work_type=t", vec!["a", "c", "d"]),
        ("queue=r&work_type=t&state=scheduled", vec!["d"]),
        ("state=cancelled,scheduled", vec!["c", "d"]),
        ("state=cancelled&state=pending", vec!["a", "b", "c"]),
        ("state=pending", vec!["a", "b"]),
        ("state=completed,failed", vec!["done", "lost"]),
        ("queue=q&work_type=u&state=pending", vec!["b"]),
        ("tag=at:1", vec!["a"]),
        ("tag=env:prod", vec!["a", "b"]),
        ("tag=env:prod&tag=team:x", vec!["a"]),
        ("tag=at:1:2,%203", vec!["b"]),
        ("tag=env:prod&queue=r", vec![]),
        ("queue=none", vec![]),
        ("consistency=stale&limit=1000", vec!["a", "b", "c", "d", "done", "lost"]),
    ] {
        let page = list(&site, query).await;
        assert_eq!((ids(&page), &page["next"]), (expected, &Value::Null), "{query}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bad_parameter_of_a_list_is_named() {
    let site = TestNode::start().await;
    for (query, field) in [
        ("queue=%2F", "queue"),
        ("work_type=%2F", "work_type"),
        ("state=dead", "state"),
        ("tag=plain", "tag"),
        ("limit=0", "limit"),
        ("limit=1001", "limit"),
        ("after=!", "after"),
        ("after=7", "after"),
        ("after=c1-%2B7", "after"),
        ("order=desc", "order"),
    ] {
        let refused = site.get(&format!("/work/list?{query}")).await;
        assert_eq!(refused.failed(400, "invalid_argument")["field"], field, "{query}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_page_holds_at_most_eight_mebibytes() {
    let site = TestNode::start().await;
    let payload = "x".repeat(1_000_000);
    for number in 0..10 {
        let body = format!(r#"{{"work_id":"j{number}","payload":"{payload}"}}"#);
        site.done("/work/add", &body).await;
    }
    let first = site.get("/work/list").await;
    assert!(first.body.len() <= (8 << 20) + 1000, "{}", first.body.len());
    let first = first.json();
    assert_eq!(first["items"].as_array().unwrap().len(), 8);
    let next = first["next"].as_str().unwrap();
    let rest = list(&site, &format!("after={next}")).await;
    assert_eq!((ids(&rest), &rest["next"]), (vec!["j8", "j9"], &json!(null)));
}

// Situation: the only matching job comes after more jobs than one read of the state checks. Claim: it is still on the
// first page.
#[tokio::test(flavor = "multi_thread")]
async fn a_page_is_filled_over_many_looks() {
    let site = TestNode::start().await;
    let items = vec!["{}"; 1000].join(",");
    for _ in 0..11 {
        site.done("/work/add_batch", &format!(r#"{{"items":[{items}]}}"#)).await;
    }
    site.done("/work/add", r#"{"work_id":"last","queue":"q"}"#).await;
    let page = list(&site, "queue=q").await;
    assert_eq!((ids(&page), &page["next"]), (vec!["last"], &Value::Null));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_preview_has_the_first_whole_characters_of_each_payload() {
    let site = TestNode::start().await;
    site.until_upgraded().await;
    let (fitting, long) = ("x".repeat(254), "é".repeat(500_000));
    for payload in ["a", &fitting].into_iter().chain([&*long; 10]) {
        site.add(json!({"payload": payload})).await;
    }
    let page = list(&site, "preview=true").await;
    let items = page["items"].as_array().unwrap();
    assert!(items.len() == 12 && items.iter().all(|job| job["payload"].is_null()));
    assert_eq!(items[0]["payload_preview"], r#""a""#);
    assert_eq!(items[1]["payload_preview"], json!(fitting).to_string());
    for job in &items[2..] {
        assert_eq!(job["payload_preview"], format!("\"{}…", "é".repeat(127)));
    }
    assert!(!list(&site, "brief=true").await.to_string().contains("payload"));
}

#[tokio::test(flavor = "multi_thread")]
async fn retrying_selects_jobs_after_a_failed_attempt_or_step() {
    let site = TestNode::start().await;
    site.until_upgraded().await;
    let error = json!({"step": "s", "workflow": true, "error": {"attempt": 1}});
    let snooze = ("release", json!({"delay_ms": "1h"}));
    for (id, calls) in [
        ("attempt", vec![("fail", json!({}))]),
        ("step", vec![("save", error.clone()), snooze.clone()]),
        ("running", vec![("save", error)]),
        ("snoozed", vec![snooze]),
        ("asleep", vec![("wait", json!({"name": "nap", "sleep": true, "timeout_ms": "1h"}))]),
    ] {
        site.add(json!({"work_id": id, "backoff": {"initial_ms": "5m"}})).await;
        let work = site.claim().await;
        for (verb, body) in calls {
            site.settle(verb, &work, body).await;
        }
    }
    assert_eq!(ids(&list(&site, "retrying=true").await), ["attempt", "step"]);
    assert_eq!(ids(&list(&site, "retrying=false").await), ["running", "snoozed", "asleep"]);
    assert_eq!(ids(&list(&site, "retrying=true&state=running").await), [""; 0]);
    assert_eq!(site.get("/work/count?retrying=true").await.json()["count"], 2);
    let cancel =
        |value: Value| json!({"do": "cancel", "where": {"retrying": value}, "request_id": "r"});
    site.refuses("/work/bulk", cancel(Value::Null), "where.retrying").await;
    site.call("/work/bulk", cancel(true.into())).await;
    site.post("/work/bulk", &cancel(false.into()).to_string()).await.failed(409, "id_conflict");
    assert_eq!(ids(&list(&site, "state=cancelled").await), ["attempt", "step"]);
}
