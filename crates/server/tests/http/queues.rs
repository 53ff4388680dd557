//! Queues: their settings and limits, and pause, purge and delete.

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tokio::{net::TcpStream, task::JoinSet, time::timeout};

use crate::support::{Reply, Setup, TIMEOUT, TestNode, cluster, poll, poll_with, read_reply};

/// Sends a PUT for a queue. Returns the whole answer.
async fn put(site: &TestNode, queue: &str, body: Value) -> Reply {
    site.send("PUT", &format!("/queues/{queue}"), &[], body.to_string().as_bytes()).await
}

/// Changes the settings of a queue. Returns the queue.
async fn set(site: &TestNode, queue: &str, body: Value) -> Value {
    let reply = put(site, queue, body).await;
    assert!(reply.status < 300, "{reply:?}");
    reply.json()
}

async fn queue(site: &TestNode, name: &str) -> Value {
    let reply = site.get(&format!("/queues/{name}")).await;
    assert_eq!(reply.status, 200, "{reply:?}");
    reply.json()
}

async fn rev(site: &TestNode) -> u64 {
    site.get("/work/status").await.json()["rev"].as_u64().unwrap()
}

/// Adds a job to a queue. Returns the whole answer.
async fn add_to(site: &TestNode, queue: &str, work_id: &str) -> Reply {
    let body = json!({"work_id": work_id, "queue": queue, "payload": "12345678"});
    site.post("/work/add", &body.to_string()).await
}

/// Claims up to `max` jobs of a queue.
async fn claim_from(site: &TestNode, queue: &str, max: usize) -> Vec<Value> {
    let body = json!({"node_id": "w1", "queues": [queue], "max": max});
    let claim = site.call("/work/claim_batch", body).await;
    claim["items"].as_array().unwrap().clone()
}

/// Checks that an add failed because the queue is full.
fn assert_full(reply: &Reply) {
    let details = reply.failed(429, "queue_full");
    let json = reply.json();
    assert_eq!((&json["retryable"], &json["applied"]), (&json!(true), &json!("no")));
    assert!(details["retry_after_ms"].is_u64() && reply.headers.contains_key("retry-after"));
}

/// Whether a long poll is still waiting after a while.
async fn stays(waiting: &mut TcpStream) -> bool {
    timeout(Duration::from_millis(150), read_reply(waiting)).await.is_err()
}

async fn read_response(waiting: &mut TcpStream) -> Value {
    read_reply(waiting).await.unwrap().json()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_exists_once_an_add_or_a_put_has_named_it() {
    let site = TestNode::start().await;
    for (method, verb) in
        [("GET", ""), ("POST", "/pause"), ("POST", "/resume"), ("POST", "/purge"), ("DELETE", "")]
    {
        let refused = site.send(method, &format!("/queues/q{verb}"), &[], b"").await;
        assert_eq!(refused.failed(404, "not_found")["queue"], "q", "{method} {verb}");
    }
    site.refuses("/queues/q/pause", json!({"for": "1h"}), "for").await;
    assert_eq!(site.get("/queues").await.json()["queues"], json!([]));
    assert_eq!(add_to(&site, "q", "j").await.status, 201);
    assert_eq!(queue(&site, "q").await["queue"], "q");
    let made = put(&site, "r", json!({})).await;
    assert_eq!((made.status, &made.json()["status"]), (201, &json!("created")));
    for body in ["", "{}"] {
        let again = site.put("/queues/r", body).await;
        assert_eq!((again.status, &again.json()["status"]), (200, &json!("updated")));
        assert_eq!(again.json()["rev"], made.json()["rev"], "nothing changed");
    }
    let empty = json!({
        "queue": "r", "paused": false, "max_jobs": null, "max_bytes": null,
        "default_lease_ms": null, "max_attempts": null, "max_leased": null,
        "rate_per_second": null, "jobs": 0, "bytes": 0, "leased": 0, "by_status": {},
        "demand": 0, "oldest_pending_ms": null, "rev": made.json()["rev"],
    });
    assert_eq!(queue(&site, "r").await, empty);
    let listed = site.get("/queues").await.json();
    let names: Vec<_> = listed["queues"].as_array().unwrap().iter().map(|q| &q["queue"]).collect();
    assert_eq!((&listed["count"], names), (&json!(2), vec![&json!("q"), &json!("r")]));
    assert!(listed["rev"].is_u64(), "{listed}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_shows_its_settings_and_its_counts() {
    let site = TestNode::start().await;
    for work_id in ["a", "b", "c"] {
        add_to(&site, "q", work_id).await;
    }
    let work = claim_from(&site, "q", 2).await;
    site.settle("complete", &work[0], json!({})).await;
    let mut response = queue(&site, "q").await;
    assert!(response["oldest_pending_ms"].take().is_u64(), "{response}");
    for limit in [
        "max_jobs",
        "max_bytes",
        "default_lease_ms",
        "max_attempts",
        "max_leased",
        "rate_per_second",
    ] {
        assert_eq!(response.get(limit), Some(&Value::Null), "{limit}");
    }
    assert_eq!(
        (&response["paused"], &response["jobs"], &response["bytes"]),
        (&json!(false), &json!(2), &json!(20))
    );
    assert_eq!(response["leased"], 1);
    assert_eq!(response["by_status"], json!({"pending": 1, "claimed": 1, "completed": 1}));
    assert_eq!(response["rev"], rev(&site).await);
    site.done("/work/add", r#"{"queue":"r","payload":[1, 2]}"#).await;
    assert_eq!(queue(&site, "r").await["bytes"], 6, "a payload counts as it was sent");
}

// Situation: a job waits, and no log entries are applied meanwhile. Claim: the job's waiting time still grows.
#[tokio::test(flavor = "multi_thread")]
async fn an_idle_queues_oldest_job_waits_on() {
    let site = TestNode::start().await;
    site.done("/work/add", r#"{"queue":"q"}"#).await;
    let waits = async || {
        let all = site.get("/queues").await.json()["queues"][0].clone();
        let totals = site.get("/work/status").await.json()["queues"]["q"].clone();
        let displayed = [queue(&site, "q").await, all, totals];
        displayed.iter().all(|queue| queue["oldest_pending_ms"].as_u64() > Some(0))
    };
    let reported = async { while !waits().await {} };
    timeout(TIMEOUT, reported).await.expect("it is told how long the job has waited");
}

#[tokio::test(flavor = "multi_thread")]
async fn queues_are_listed_by_name_page_by_page() {
    let site = TestNode::start().await;
    for name in ["c", "a", "b"] {
        set(&site, name, json!({})).await;
    }
    let names = |page: &Value| {
        let queues = page["queues"].as_array().unwrap().iter();
        queues.map(|queue| queue["queue"].as_str().unwrap().to_owned()).collect::<Vec<_>>()
    };
    let all = site.get("/queues").await.json();
    assert_eq!((names(&all), &all["count"]), (vec!["a".into(), "b".into(), "c".into()], &json!(3)));
    assert_eq!(all["next"], Value::Null);
    let first = site.get("/queues?limit=2").await.json();
    assert_eq!((names(&first), &first["next"]), (vec!["a".into(), "b".into()], &json!("b")));
    let rest = site.get("/queues?limit=2&after=b").await.json();
    assert_eq!((names(&rest), &rest["next"]), (vec!["c".to_owned()], &Value::Null));
    let bad = site.get("/queues?limit=0").await;
    assert_eq!(bad.failed(400, "invalid_argument")["field"], "limit");
    let stale = site.get("/queues/a?consistency=stale").await;
    assert_eq!((stale.status, &*stale.headers["x-queue-consistency"]), (200, "stale"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_put_changes_what_it_names_and_null_takes_a_limit_away() {
    let site = TestNode::start().await;
    let all = json!({"paused": true, "max_jobs": 5, "max_bytes": 1000, "default_lease_ms": "1m",
        "max_attempts": 7, "max_leased": 2, "rate_per_second": 9});
    let made = set(&site, "q", all).await;
    assert_eq!((&made["paused"], &made["max_jobs"]), (&json!(true), &json!(5)));
    assert_eq!((&made["max_bytes"], &made["default_lease_ms"]), (&json!(1000), &json!(60_000)));
    assert_eq!((&made["max_attempts"], &made["max_leased"]), (&json!(7), &json!(2)));
    assert_eq!(made["rate_per_second"], 9);
    let changed = set(&site, "q", json!({"max_jobs": null, "max_leased": 3})).await;
    assert_eq!((&changed["max_jobs"], &changed["max_leased"]), (&Value::Null, &json!(3)));
    assert_eq!((&changed["paused"], &changed["max_bytes"]), (&json!(true), &json!(1000)));
    assert_eq!(changed["rate_per_second"], 9);
    assert!(changed["rev"].as_u64() > made["rev"].as_u64());
    let resumed = set(&site, "q", json!({"paused": null})).await;
    assert_eq!((&resumed["paused"], &resumed["max_leased"]), (&json!(false), &json!(3)));
    assert_eq!(site.get("/work/status").await.json()["queues"]["q"]["paused"], false);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_put_of_a_bad_or_unknown_field_is_refused_by_name_and_makes_no_queue() {
    let site = TestNode::start().await;
    for (body, field) in [
        (json!({"paused": "yes"}), "paused"),
        (json!({"max_jobs": -1}), "max_jobs"),
        (json!({"max_jobs": 0}), "max_jobs"),
        (json!({"max_jobs": 1_u64 << 53}), "max_jobs"),
        (json!({"max_bytes": "many"}), "max_bytes"),
        (json!({"default_lease_ms": 99}), "default_lease_ms"),
        (json!({"default_lease_ms": "1ms"}), "default_lease_ms"),
        (json!({"max_attempts": 0}), "max_attempts"),
        (json!({"max_attempts": 1001}), "max_attempts"),
        (json!({"max_leased": -1}), "max_leased"),
        (json!({"rate_per_second": 0}), "rate_per_second"),
        (json!({"rate_per_second": 1_000_000_001}), "rate_per_second"),
        (json!({"rate_per_second": "5"}), "rate_per_second"),
        (json!({"jobs": 1}), "jobs"),
        (json!({"max_job": 1}), "max_job"),
    ] {
        let details = put(&site, "q", body.clone()).await.failed(400, "invalid_argument");
        assert_eq!(details["field"], field, "{body}");
    }
    site.get("/queues/q").await.failed(404, "not_found");
    for name in ["a:b", "a%2Fb"] {
        let details = put(&site, name, json!({})).await.failed(400, "invalid_argument");
        assert_eq!(details["field"], "queue", "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn what_changes_a_queue_raises_the_revision_by_one_and_what_changes_nothing_does_not() {
    let site = TestNode::start().await;
    add_to(&site, "q", "j").await;
    let before = rev(&site).await;
    assert_eq!(set(&site, "q", json!({"max_jobs": 5})).await["rev"], before + 1);
    set(&site, "q", json!({"max_jobs": 5})).await;
    assert_eq!(rev(&site).await, before + 1);
    let paused = site.done("/queues/q/pause", "").await;
    assert_eq!(paused, json!({"status": "paused", "queue": "q", "rev": before + 2}));
    let again = site.done("/queues/q/pause", "").await;
    assert_eq!((&again["status"], &again["rev"]), (&json!("paused"), &json!(before + 2)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_paused_queue_takes_jobs_and_grants_none_until_it_is_resumed() {
    let site = TestNode::start().await;
    add_to(&site, "q", "a").await;
    let [held] = &claim_from(&site, "q", 1).await[..] else { panic!("one job") };
    assert_eq!(site.done("/queues/q/pause", "{}").await["status"], "paused");
    let mut waiting = poll(&site, "w", "q").await;
    assert_eq!(add_to(&site, "q", "b").await.status, 201);
    assert_eq!(claim_from(&site, "q", 9).await, [Value::Null; 0]);
    for body in [r#"{"node_id":"v"}"#, r#"{"node_id":"v","queues":["q"]}"#] {
        assert_eq!(site.done("/work/claim", body).await["status"], "no_work_available");
    }
    let status = site.get("/work/status").await.json();
    assert_eq!(status["queues"]["q"]["paused"], true);
    assert_eq!(queue(&site, "q").await["paused"], true);
    let completed = site.settle("complete", held, json!({})).await;
    assert_eq!(completed["status"], "completed", "who holds a job finishes it");
    assert!(stays(&mut waiting).await, "its queue is paused");
    let resumed = site.done("/queues/q/resume", "").await;
    assert_eq!((&resumed["status"], &resumed["queue"]), (&json!("resumed"), &json!("q")));
    assert_eq!(read_response(&mut waiting).await["work"]["work_id"], "b");
    // A waiting claim that names no queue is woken too.
    site.done("/queues/q/pause", "").await;
    add_to(&site, "q", "c").await;
    let mut waiting = poll_with(&site, json!({"node_id": "any"})).await;
    assert!(stays(&mut waiting).await, "its queue is paused");
    site.done("/queues/q/resume", "").await;
    assert_eq!(read_response(&mut waiting).await["work"]["work_id"], "c");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_purge_cancels_every_unfinished_job_added_before_it() {
    let site = TestNode::start().await;
    add_to(&site, "q", "done").await;
    let done = claim_from(&site, "q", 1).await;
    site.settle("complete", &done[0], json!({})).await;
    add_to(&site, "q", "held").await;
    let held = claim_from(&site, "q", 1).await.remove(0);
    add_to(&site, "q", "pending").await;
    site.add(json!({"work_id": "delayed", "queue": "q", "delay_ms": "1h"})).await;
    site.add(json!({"work_id": "blocked", "queue": "q", "depends_on": ["pending"]})).await;
    add_to(&site, "other", "elsewhere").await;
    let before = rev(&site).await;
    let waiting = site.get("/work/get/pending?wait_ms=60s");
    let (waited, purged) = tokio::join!(waiting, site.done("/queues/q/purge", ""));
    assert_eq!(waited.json()["state"], "cancelled");
    let expected = json!({"status": "purged", "queue": "q", "count": 4, "rev": before + 1});
    assert_eq!(purged, expected, "one revision whatever the number");
    for work_id in ["held", "pending", "delayed", "blocked"] {
        assert_eq!(site.job(work_id).await["state"], "cancelled", "{work_id}");
    }
    assert_eq!(site.job("done").await["state"], "completed");
    assert_eq!(site.job("elsewhere").await["state"], "pending");
    let token = json!({"work_id": "held", "token": held["token"]});
    let refused = site.post("/work/complete", &token.to_string()).await;
    let dead = refused.failed(409, "stale_token");
    assert_eq!((&dead["state"], &dead["ended_as"]), (&json!("cancelled"), &json!("cancelled")));
    let beaten = site.call("/work/heartbeat", token).await;
    assert_eq!(beaten["items"][0]["status"], "cancel_requested");
    assert_eq!(claim_from(&site, "q", 9).await, [Value::Null; 0]);
    let empty = queue(&site, "q").await;
    assert_eq!([&empty["jobs"], &empty["leased"], &empty["bytes"]], [&json!(0); 3]);
    assert_eq!(empty["by_status"], json!({"completed": 1, "cancelled": 4}));
    add_to(&site, "q", "after").await;
    assert_eq!(claim_from(&site, "q", 9).await[0]["work_id"], "after");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_purge_takes_any_number_at_once_and_of_none_it_changes_nothing() {
    let site = TestNode::start().await;
    for _ in 0..3 {
        site.call("/work/add_batch", json!({"items": vec![json!({"queue": "q"}); 1000]})).await;
    }
    let before = rev(&site).await;
    let purged = site.done("/queues/q/purge", "").await;
    assert_eq!((&purged["count"], &purged["rev"]), (&json!(3000), &json!(before + 1)));
    assert_eq!(claim_from(&site, "q", 1000).await, [Value::Null; 0]);
    let response = queue(&site, "q").await;
    assert_eq!((&response["jobs"], &response["bytes"]), (&json!(0), &json!(0)));
    let none = site.done("/queues/q/purge", "").await;
    assert_eq!((&none["count"], &none["rev"]), (&json!(0), &json!(before + 1)));
}

#[tokio::test(flavor = "multi_thread")]
async fn only_an_empty_queue_is_deleted() {
    let site = TestNode::start().await;
    set(&site, "q", json!({"max_leased": 5})).await;
    add_to(&site, "q", "j").await;
    let delete = async || site.send("DELETE", "/queues/q", &[], b"").await;
    let refused = delete().await.failed(409, "wrong_state");
    assert_eq!((&refused["queue"], &refused["unfinished"]), (&json!("q"), &json!(1)));
    site.call("/work/cancel", json!({"work_id": "j"})).await;
    let deleted = delete().await;
    let json = deleted.json();
    assert_eq!(
        (deleted.status, &json["status"], &json["queue"]),
        (200, &json!("deleted"), &json!("q"))
    );
    assert!(json["rev"].is_u64(), "{json}");
    site.get("/queues/q").await.failed(404, "not_found");
    delete().await.failed(404, "not_found");
    assert_eq!(site.state_of("j").await, "cancelled", "finished jobs stay");
    add_to(&site, "q", "k").await;
    let anew = queue(&site, "q").await;
    assert_eq!((&anew["max_leased"], &anew["jobs"]), (&Value::Null, &json!(1)));
}

#[tokio::test(flavor = "multi_thread")]
async fn max_jobs_counts_the_unfinished_and_lets_repeats_pass() {
    let site = TestNode::start().await;
    set(&site, "q", json!({"max_jobs": 2})).await;
    assert_eq!(add_to(&site, "q", "a").await.status, 201);
    assert_eq!(add_to(&site, "q", "b").await.status, 201);
    let refused = add_to(&site, "q", "c").await;
    assert_full(&refused);
    assert_eq!(refused.failed(429, "queue_full")["retry_after_ms"], 1000);
    assert_eq!(refused.headers["retry-after"], "1");
    assert_eq!(add_to(&site, "q", "a").await.status, 200, "a repeat is answered all the same");
    let work = claim_from(&site, "q", 1).await;
    assert_full(&add_to(&site, "q", "c").await);
    site.settle("complete", &work[0], json!({})).await;
    assert_eq!(add_to(&site, "q", "c").await.status, 201);
    assert_eq!(add_to(&site, "other", "d").await.status, 201, "each queue has its own limit");
    site.call("/work/cancel", json!({"work_id": "c"})).await;
    assert_eq!(add_to(&site, "q", "e").await.status, 201, "a cancelled job makes room");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_is_held_to_max_jobs_as_a_whole_and_then_is_not_held_to_it() {
    let site = TestNode::start().await;
    set(&site, "q", json!({"max_jobs": 2})).await;
    let items = json!([{"queue": "q"}, {"queue": "q"}, {"queue": "q"}]);
    let whole = json!({"items": items}).to_string();
    assert_full(&site.post("/work/add_batch", &whole).await);
    assert_eq!(queue(&site, "q").await["jobs"], 0);
    let each = site.call("/work/add_batch", json!({"items": items, "atomic": false})).await;
    assert_eq!((&each["count"], &each["items"][2]["code"]), (&json!(2), &json!("queue_full")));
    let work = claim_from(&site, "q", 1).await;
    site.settle("complete", &work[0], json!({"then": [{"queue": "q"}, {"queue": "q"}]})).await;
    assert_eq!(queue(&site, "q").await["jobs"], 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn of_many_adds_at_once_exactly_max_jobs_are_accepted() {
    let site = std::sync::Arc::new(TestNode::start().await);
    set(&site, "q", json!({"max_jobs": 10})).await;
    let mut adds = JoinSet::new();
    for number in 0..40 {
        let site = std::sync::Arc::clone(&site);
        adds.spawn(async move { add_to(&site, "q", &format!("j{number}")).await.status });
    }
    let statuses = adds.join_all().await;
    assert_eq!(statuses.iter().filter(|status| **status == 201).count(), 10, "{statuses:?}");
    assert_eq!(queue(&site, "q").await["jobs"], 10);
}

#[tokio::test(flavor = "multi_thread")]
async fn max_bytes_counts_the_payloads_of_the_unfinished() {
    let site = TestNode::start().await;
    // Each payload has ten bytes: eight letters and their quotes.
    set(&site, "q", json!({"max_bytes": 20})).await;
    for work_id in ["a", "b"] {
        assert_eq!(add_to(&site, "q", work_id).await.status, 201);
    }
    assert_full(&add_to(&site, "q", "c").await);
    assert_eq!(add_to(&site, "q", "b").await.status, 200);
    assert_eq!(queue(&site, "q").await["bytes"], 20);
    site.call("/work/cancel", json!({"work_id": "a"})).await;
    assert_eq!(add_to(&site, "q", "c").await.status, 201);
    set(&site, "q", json!({"max_bytes": 29})).await;
    assert_full(&add_to(&site, "q", "d").await);
    set(&site, "q", json!({"max_bytes": 30})).await;
    assert_eq!(add_to(&site, "q", "d").await.status, 201, "a higher limit makes room");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_gives_its_jobs_the_lease_and_the_attempts_that_they_do_not_name() {
    let site = TestNode::start().await;
    set(&site, "q", json!({"default_lease_ms": 5000, "max_attempts": 7})).await;
    site.add(json!({"work_id": "plain", "queue": "q"})).await;
    site.add(json!({"work_id": "own", "queue": "q", "lease_ms": 9000, "max_attempts": 2})).await;
    site.add(json!({"work_id": "shorter", "queue": "q", "lease_ms": 4000})).await;
    let work = claim_from(&site, "q", 3).await;
    assert_eq!((&work[0]["lease_ms"], &work[0]["max_attempts"]), (&json!(5000), &json!(7)));
    assert_eq!((&work[1]["lease_ms"], &work[1]["max_attempts"]), (&json!(9000), &json!(2)));
    assert_eq!(work[2]["lease_ms"], 4000);
}

#[tokio::test(flavor = "multi_thread")]
async fn max_leased_bounds_what_is_held_at_a_time() {
    let site = TestNode::start().await;
    set(&site, "q", json!({"max_leased": 2})).await;
    for work_id in ["a", "b", "c", "d", "e"] {
        add_to(&site, "q", work_id).await;
    }
    let held = claim_from(&site, "q", 9).await;
    assert_eq!(held.len(), 2);
    assert_eq!(claim_from(&site, "q", 9).await, [Value::Null; 0]);
    let waiting = site.claim_soon();
    let (work, _) = tokio::join!(waiting, site.settle("complete", &held[0], json!({})));
    assert_eq!(work["work_id"], "c");
    let mut waiting = poll(&site, "v", "q").await;
    assert!(stays(&mut waiting).await, "both leases are out");
    site.settle("complete", &work, json!({})).await;
    let fourth = read_response(&mut waiting).await["work"].clone();
    assert_eq!(fourth["work_id"], "d");
    // After a short lease has expired, the job returns to its place, and the next waiting worker gets it.
    site.settle("release", &fourth, json!({})).await;
    let short = r#"{"node_id":"v","queues":["q"],"lease_ms":100}"#;
    assert_eq!(site.done("/work/claim", short).await["work"]["work_id"], "d");
    let mut waiting = poll(&site, "u", "q").await;
    assert_eq!(read_response(&mut waiting).await["work"]["work_id"], "d");
}

#[tokio::test(flavor = "multi_thread")]
async fn rate_per_second_bounds_the_grants_of_a_second_and_answers_empty() {
    let site = TestNode::start().await;
    set(&site, "q", json!({"rate_per_second": 2})).await;
    for work_id in ["a", "b", "c"] {
        add_to(&site, "q", work_id).await;
    }
    let start = Instant::now();
    assert_eq!(claim_from(&site, "q", 9).await.len(), 2);
    let work = site.claim_soon().await;
    assert_eq!(work["work_id"], "c", "a claim that waits gets it when the second is over");
    assert!(start.elapsed() >= Duration::from_millis(950), "{:?}", start.elapsed());
    // The second claim follows within the same second, unless the machine is very slow.
    set(&site, "r", json!({"rate_per_second": 1})).await;
    site.call("/work/add_batch", json!({"items": [{"queue": "r"}, {"queue": "r"}]})).await;
    let requested_at = Instant::now();
    assert_eq!(claim_from(&site, "r", 9).await.len(), 1);
    let next = site.post("/work/claim", r#"{"node_id":"w","queues":["r"]}"#).await;
    if requested_at.elapsed() < Duration::from_millis(900) {
        assert_eq!((next.status, &next.json()["status"]), (200, &json!("no_work_available")));
    }
    // A waiting claim that names the queue is woken too.
    add_to(&site, "r", "last").await;
    let mut waiting = poll(&site, "v", "r").await;
    assert_eq!(read_response(&mut waiting).await["work"]["queue"], "r");
    assert!(requested_at.elapsed() >= Duration::from_millis(950), "{:?}", requested_at.elapsed());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_purge_under_the_same_identity_is_done_once() {
    let site = TestNode::start().await;
    add_to(&site, "q", "a").await;
    let named = r#"{"request_id":"p1"}"#;
    assert_eq!(site.done("/queues/q/purge", named).await["count"], 1);
    add_to(&site, "q", "b").await;
    let again = site.done("/queues/q/purge", named).await;
    assert_eq!((&again["count"], &again["duplicate"]), (&json!(1), &json!(true)), "as it did");
    let other = site.post("/queues/q/pause", named).await;
    assert_eq!(other.failed(409, "id_conflict")["field"], "request_id");
    assert_eq!(site.job("b").await["state"], "pending");
    let headers = [("Idempotency-Key", "p2")];
    let purge = async || site.send("POST", "/queues/q/purge", &headers, b"{}").await.json();
    assert_eq!(purge().await["count"], 1);
    add_to(&site, "q", "c").await;
    let again = purge().await;
    assert_eq!((&again["count"], &again["duplicate"]), (&json!(1), &json!(true)));
    assert_eq!(site.job("c").await["state"], "pending");
    let other = site.send("POST", "/queues/q/resume", &headers, b"").await;
    assert_eq!(other.failed(409, "id_conflict")["field"], "request_id");
    let two = site.send("POST", "/queues/q/purge", &headers, br#"{"request_id":"p3"}"#).await;
    assert_eq!(two.failed(400, "invalid_argument")["field"], "request_id");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_put_under_the_same_request_id_is_done_once() {
    let site = TestNode::start().await;
    let named = json!({"max_jobs": 5, "request_id": "s1"});
    set(&site, "q", named.clone()).await;
    set(&site, "q", json!({"max_jobs": 6})).await;
    let again = set(&site, "q", named).await;
    assert_eq!((&again["duplicate"], &again["max_jobs"]), (&json!(true), &json!(6)));
    let other = put(&site, "q", json!({"max_jobs": 7, "request_id": "s1"})).await;
    other.failed(409, "id_conflict");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_put_or_pause_answers_as_the_first_did() {
    let site = TestNode::start().await;
    let send = async |method: &str, path: &str, key: &str, body: &str| -> Reply {
        site.send(method, path, &[("Idempotency-Key", key)], body.as_bytes()).await
    };
    let made = send("PUT", "/queues/q", "r1", r#"{"max_jobs":2}"#).await;
    assert_eq!((made.status, made.json().get("duplicate")), (201, None));
    set(&site, "q", json!({"max_jobs": 9})).await;
    let again = send("PUT", "/queues/q", "r1", r#"{"max_jobs":2}"#).await;
    assert_eq!((again.status, &again.json()["status"]), (200, &json!("created")));
    assert_eq!(again.json()["duplicate"], true);
    assert_eq!(again.json()["max_jobs"], 9, "it is shown as it is now");
    let body = r#"{"request_id":"r2"}"#;
    assert_eq!(send("POST", "/queues/q/pause", "r2", body).await.json()["status"], "paused");
    site.done("/queues/q/resume", "").await;
    let again = site.done("/queues/q/pause", body).await;
    assert_eq!((&again["status"], &again["duplicate"]), (&json!("paused"), &json!(true)));
    assert_eq!(queue(&site, "q").await["paused"], false);
}

// Situation: a queue is created and deleted, and then the first PUT is retried. Claim: the retry is a duplicate, shows
// a queue with default settings, and creates none.
#[tokio::test(flavor = "multi_thread")]
async fn a_put_that_is_repeated_after_a_delete_makes_no_queue() {
    let site = TestNode::start().await;
    let body = json!({"max_jobs": 2, "request_id": "r"});
    set(&site, "q", body.clone()).await;
    assert_eq!(site.send("DELETE", "/queues/q", &[], b"").await.status, 200);
    let again = set(&site, "q", body).await;
    assert_eq!((&again["duplicate"], &again["max_jobs"]), (&json!(true), &Value::Null));
    site.get("/queues/q").await.failed(404, "not_found");
}

#[test]
fn what_has_no_other_identity_is_remembered_for_five_minutes() {
    assert_eq!(state::Limits::default().operation_retention_ms, 300_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_takes_operations_and_shows_what_the_others_did() {
    let sites = cluster(Setup::three()).await;
    for (number, site) in sites.iter().enumerate() {
        let path = format!("/queues/q{number}");
        let made = site.put(&path, r#"{"paused":true}"#).await;
        assert_eq!((made.status, &made.json()["paused"]), (201, &json!(true)));
        let seen = sites[(number + 1) % 3].get(&path).await.json();
        assert_eq!(seen["paused"], true);
        assert!(seen["rev"].as_u64() >= made.json()["rev"].as_u64());
    }
    let mut waiting = Vec::new();
    for (number, site) in sites.iter().enumerate() {
        let (work_id, queue) = (format!("j{number}"), format!("q{number}"));
        let mut parked = poll(site, "w", &queue).await;
        add_to(&sites[(number + 1) % 3], &queue, &work_id).await;
        assert!(stays(&mut parked).await, "{queue} is paused");
        waiting.push((parked, work_id, queue));
    }
    for (number, (mut parked, work_id, queue)) in waiting.into_iter().enumerate() {
        sites[(number + 2) % 3].done(&format!("/queues/{queue}/resume"), "").await;
        assert_eq!(read_response(&mut parked).await["work"]["work_id"], work_id);
    }
}
