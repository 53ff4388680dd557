//! Workers: showing, listing and draining them.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::timeout;

use crate::support::{TestNode, eventually, poll, poll_with, read_reply};

async fn claim(site: &TestNode, worker: &str) -> Value {
    site.done("/work/claim", &format!(r#"{{"node_id":"{worker}"}}"#)).await
}

/// Sends a heartbeat of `w1` without jobs. Returns whether the worker should drain.
async fn is_to_drain(site: &TestNode) -> Value {
    site.call("/work/heartbeat", json!({"node_id": "w1", "items": []})).await["drain"].clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_is_shown_once_it_was_granted_a_job() {
    let site = TestNode::start().await;
    assert_eq!(claim(&site, "idle").await["status"], "no_work_available");
    assert_eq!(site.get("/workers/idle").await.failed(404, "not_found")["node_id"], "idle");
    site.call("/work/add_batch", json!({"items": [{}, {}]})).await;
    let ask = json!({"node_id": "w1", "labels": {"zone": "a"}, "session": 7, "max": 2});
    let claimed = site.call("/work/claim_batch", ask).await;
    let listed = site.get("/workers").await.json();
    assert_eq!(listed["count"], 1, "{listed}");
    assert!(listed["rev"].is_u64(), "{listed}");
    let response = site.get("/workers/w1").await.json();
    for worker in [&listed["workers"][0], &response] {
        assert_eq!((&worker["node_id"], &worker["held"]), (&json!("w1"), &json!(2)));
        assert_eq!((&worker["labels"], &worker["session"]), (&json!({"zone": "a"}), &json!(7)));
        assert_eq!(
            (&worker["draining"], worker["last_seen_ms_ago"].is_u64()),
            (&json!(false), true)
        );
    }
    assert_eq!((&response["rev"], response["last_seen_at_ms"].is_u64()), (&claimed["rev"], true));
    let stale = site.get("/workers/w1?consistency=stale").await;
    assert_eq!((stale.status, &*stale.headers["x-queue-consistency"]), (200, "stale"));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unknown_worker_is_not_found() {
    let site = TestNode::start().await;
    site.get("/workers/nobody").await.failed(404, "not_found");
    let odd = site.get("/workers/a%20b").await;
    assert_eq!(odd.failed(400, "invalid_argument")["field"], "node_id");
}

#[tokio::test(flavor = "multi_thread")]
async fn workers_are_listed_by_name_page_by_page() {
    let site = TestNode::start().await;
    for worker in ["c", "a", "b"] {
        site.done("/work/add", "{}").await;
        claim(&site, worker).await;
    }
    let names = |page: &Value| {
        let workers = page["workers"].as_array().unwrap().iter();
        workers.map(|worker| worker["node_id"].as_str().unwrap().to_owned()).collect::<Vec<_>>()
    };
    let all = site.get("/workers").await.json();
    assert_eq!((names(&all), &all["count"]), (vec!["a".into(), "b".into(), "c".into()], &json!(3)));
    let first = site.get("/workers?limit=2").await.json();
    assert_eq!((names(&first), &first["next"]), (vec!["a".into(), "b".into()], &json!("b")));
    let rest = site.get("/workers?limit=2&after=b").await.json();
    assert_eq!((names(&rest), &rest["next"]), (vec!["c".to_owned()], &Value::Null));
    let bad = site.get("/workers?after=%2F").await;
    assert_eq!(bad.failed(400, "invalid_argument")["field"], "after");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_draining_worker_is_told_at_its_next_heartbeat_and_gets_no_more_work() {
    let site = TestNode::start().await;
    site.call("/work/add_batch", json!({"items": [{"work_id": "a"}, {"work_id": "b"}]})).await;
    let held = site.claim().await;
    assert_eq!(is_to_drain(&site).await, false);
    let rev = held["token"].as_u64().unwrap();
    let draining = site.done("/workers/w1/drain", "").await;
    assert_eq!(draining, json!({"status": "draining", "node_id": "w1", "rev": rev + 1}));
    assert_eq!(is_to_drain(&site).await, true);
    assert_eq!(site.claim().await, Value::Null);
    let beat = json!({"node_id": "w1", "items": [{"work_id": "a", "token": held["token"]}]});
    let reported = site.call("/work/heartbeat", beat.clone()).await;
    assert_eq!(
        (&reported["drain"], &reported["items"][0]["status"]),
        (&json!(true), &json!("extended"))
    );
    let worker = site.get("/workers/w1").await.json();
    assert_eq!((&worker["draining"], &worker["held"]), (&json!(true), &json!(1)));
    let other = site.call("/work/claim", json!({"node_id": "w2"})).await;
    assert_eq!(other["work"]["work_id"], "b", "others go on");
    site.add(json!({"work_id": "c"})).await;
    site.done("/workers/w1/resume", "").await;
    assert_eq!(site.call("/work/heartbeat", beat).await["drain"], false);
    assert_eq!(site.claim().await["work_id"], "c");
    site.done("/workers/w1/drain", "").await;
    let completed = site.settle("complete", &held, json!({})).await;
    assert_eq!(completed["status"], "completed", "what it holds it finishes");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_that_is_resumed_gets_work_again() {
    let site = TestNode::start().await;
    site.add(json!({"work_id": "a"})).await;
    let draining = site.done("/workers/w1/drain", "").await;
    let again = site.done("/workers/w1/drain", "").await;
    assert_eq!(again["rev"], draining["rev"], "the second changes nothing");
    assert_eq!(site.get("/workers").await.json()["workers"][0]["node_id"], "w1");
    assert_eq!(site.claim().await, Value::Null);
    let resumed = site.done("/workers/w1/resume", "").await;
    assert_eq!((&resumed["status"], &resumed["node_id"]), (&json!("resumed"), &json!("w1")));
    assert_eq!(is_to_drain(&site).await, false);
    assert_eq!(site.claim().await["work_id"], "a");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_may_be_drained_before_it_is_known() {
    let site = TestNode::start().await;
    site.done("/work/add", r#"{"work_id":"j"}"#).await;
    site.done("/workers/w/drain", r#"{"request_id":"r1"}"#).await;
    assert_eq!(claim(&site, "w").await["status"], "no_work_available");
    site.done("/workers/w/resume", "").await;
    let again = site.done("/workers/w/drain", r#"{"request_id":"r1"}"#).await;
    assert_eq!((&again["status"], &again["duplicate"]), (&json!("draining"), &json!(true)));
    assert_eq!(claim(&site, "w").await["work"]["work_id"], "j", "the repeat did nothing");
}

// Situation: the first waiting claim is from a drained worker. Claim: the next worker gets a new job at once, and the
// first worker gets one after it is resumed.
#[tokio::test(flavor = "multi_thread")]
async fn a_draining_worker_keeps_no_job_from_those_who_wait_behind_it() {
    let site = TestNode::start().await;
    let mut first = poll(&site, "w", "q").await;
    let early = timeout(Duration::from_millis(150), read_reply(&mut first)).await;
    assert!(early.is_err(), "it waits");
    let mut second = poll(&site, "v", "q").await;
    let early = timeout(Duration::from_millis(150), read_reply(&mut second)).await;
    assert!(early.is_err(), "it waits behind");
    site.done("/workers/w/drain", "").await;
    site.done("/work/add", r#"{"work_id":"a","queue":"q"}"#).await;
    assert_eq!(read_reply(&mut second).await.unwrap().json()["work"]["work_id"], "a");
    site.done("/work/add", r#"{"work_id":"b","queue":"q"}"#).await;
    site.done("/workers/w/resume", "").await;
    assert_eq!(read_reply(&mut first).await.unwrap().json()["work"]["work_id"], "b");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_is_stopped_until_it_returns() {
    let site = TestNode::start().await;
    site.until_upgraded().await;
    let stop = || site.call("/work/announce", json!({"node_id": "w", "stopped": true}));
    let display = async || {
        let worker = site.get("/workers/w").await.json();
        json!([worker["concurrency"], worker["stopped"]])
    };
    stop().await;
    site.call("/work/announce", json!({"node_id": "w", "concurrency": 8})).await;
    assert_eq!(display().await, json!([8, null]));
    stop().await;
    assert_eq!(display().await, json!([8, true]));
    site.add(json!({})).await;
    claim(&site, "w").await;
    assert_eq!(display().await, json!([8, null]));
    stop().await;
    let _waiting = poll(&site, "w", "empty").await;
    eventually("the claim waits", async || display().await == json!([8, null])).await;
    site.refuses("/work/announce", json!({"node_id": "w", "concurrency": 0}), "concurrency").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_task_that_workers_lack_is_reported() {
    let site = TestNode::start().await;
    site.until_upgraded().await;
    site.add(json!({"work_id": "j", "work_type": "shop.old"})).await;
    for (reason, is_reported) in [("snoozed", false), ("the worker has no task of this type", true)]
    {
        for _ in 0..3 {
            site.settle("release", &site.claim().await, json!({"reason": reason})).await;
        }
        let status = site.get("/status").await.json().to_string();
        assert_eq!(status.contains("Workers lack the task shop.old"), is_reported, "{status}");
    }
    let _waiting = poll_with(&site, json!({"node_id": "w", "work_types": ["shop.new"]})).await;
    let why = async || site.get("/work/why/j").await.json().to_string();
    eventually("the claim waits", async || why().await.contains("a worker that has this task"))
        .await;
}
