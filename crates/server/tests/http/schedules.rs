//! Schedules.

use serde_json::{Value, json};
use tokio::time::timeout;

use crate::support::{TIMEOUT, TestNode, ids};

async fn set(site: &TestNode, name: &str, body: Value) -> Value {
    let reply = site.put(&format!("/schedules/{name}"), &body.to_string()).await;
    assert!(reply.status < 300, "{body}: {reply:?}");
    reply.json()
}

async fn refused(site: &TestNode, body: Value) -> Value {
    let reply = site.put("/schedules/s", &body.to_string()).await;
    reply.failed(400, "invalid_argument")["field"].clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn each_time_has_one_job_that_says_whose_it_is() {
    let site = TestNode::start().await;
    site.until_upgraded().await;
    let job = json!({"queue": "feeds", "payload": {"url": "x"}, "tags": {"a": "b"}});
    let request = json!({"every_ms": "1s", "job": job, "request_id": "start"});
    let made = set(&site, "poll", request.clone()).await;
    assert_eq!(
        (&made["status"], &made["schedule"]["job"]["queue"]),
        (&json!("created"), &json!("feeds"))
    );
    let first = made["schedule"]["times_ms"][0].as_u64().unwrap();
    let two = async {
        loop {
            let page = site.get("/work/list?tag=schedule:poll").await.json();
            if page["items"].as_array().unwrap().len() >= 2 {
                return page["items"].clone();
            }
        }
    };
    let jobs = timeout(TIMEOUT, two).await.expect("two times come");
    assert_eq!(first % 1000, 0);
    for (nth, id) in (0..).zip(ids(&jobs)) {
        let second = (first / 1000 + nth) % 60;
        assert!(id.starts_with("poll:") && id.ends_with(&format!(":{second:02}Z")), "{id} {first}");
    }
    assert_eq!((&jobs[0]["payload"], &jobs[0]["queue"]), (&json!({"url": "x"}), &json!("feeds")));
    assert_eq!(jobs[0]["tags"], json!({"a": "b", "schedule": "poll"}));
    // The next time is another one by now, and the request is still the same.
    assert_eq!(set(&site, "poll", request).await["duplicate"], true);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_schedule_is_paused_run_by_hand_and_deleted() {
    let site = TestNode::start().await;
    site.until_upgraded().await;
    let nightly = json!({"cron": "0 3 * * *", "time_zone": "Europe/Berlin"});
    set(&site, "nightly", nightly.clone()).await;
    let response = site.get("/schedules/nightly?times=3").await.json()["schedule"].clone();
    assert_eq!(response["times_ms"].as_array().unwrap().len(), 3);
    site.done("/schedules/nightly/pause", "").await;
    let again = set(&site, "nightly", nightly).await;
    assert_eq!(
        (&again["status"], &again["schedule"]["paused"]),
        (&json!("updated"), &json!(true)),
        "a program that sets its schedules at each start ends no pause"
    );
    site.done("/schedules/nightly/resume", "").await;
    let run = json!({"request_id": "now"}).to_string();
    let added = site.done("/schedules/nightly/run", &run).await;
    let again = site.done("/schedules/nightly/run", &run).await;
    assert_eq!((&added["work_id"], &again["duplicate"]), (&again["work_id"], &json!(true)));
    assert_eq!(site.get("/schedules").await.json()["schedules"][0]["added"], 1);
    let long = json!({"request_id": "r".repeat(128)}).to_string();
    let refused = site.post("/schedules/nightly/run", &long).await.failed(400, "invalid_argument");
    assert_eq!(refused["field"], "request_id");
    assert_eq!(site.send("DELETE", "/schedules/nightly", &[], b"").await.status, 200);
    let gone = site.get("/schedules/nightly").await.failed(404, "not_found");
    assert_eq!(gone["schedule"], "nightly");
    assert_eq!(site.job(added["work_id"].as_str().unwrap()).await["state"], "pending");
}

#[tokio::test(flavor = "multi_thread")]
async fn what_would_go_wrong_at_night_is_refused_by_day() {
    let site = TestNode::start().await;
    site.until_upgraded().await;
    for (body, field) in [
        (json!({}), "cron"),
        (json!({"cron": "0 3 * *"}), "cron"),
        (json!({"cron": "0 0 30 2 *"}), "cron"),
        (json!({"cron": "@daily", "time_zone": "Mars/Base"}), "time_zone"),
        (json!({"cron": "@daily", "every_ms": 1000}), "every_ms"),
        (json!({"every_ms": 10}), "every_ms"),
        (json!({"every_ms": 1000, "time_zone": "UTC"}), "time_zone"),
        (json!({"cron": "@daily", "job": {"priorty": 3}}), "job.priorty"),
        (json!({"cron": "@daily", "job": {"work_id": "a"}}), "job.work_id"),
        (json!({"cron": "@daily", "job": {"run_at_ms": 7}}), "job.run_at_ms"),
        (json!({"cron": "@daily", "job": {"priority": 300}}), "job.priority"),
        (json!({"cron": "@daily", "missed": "some"}), "missed"),
    ] {
        assert_eq!(refused(&site, body.clone()).await, field, "{body}");
    }
    let good = set(&site, "s", json!({"cron": "@daily", "job": {"share": "alice"}})).await;
    assert_eq!(good["schedule"]["job"], json!({"payload": {}, "share": "alice"}));
}
