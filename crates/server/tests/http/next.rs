//! `next`: the end of a job also claims the worker's next job.

use serde_json::{Value, json};
use tokio::{io::AsyncWriteExt as _, time::timeout};

use crate::support::{TIMEOUT, TestNode, poll, read_reply};

/// Adds these jobs to the queue `q`, and claims the first for `w1`.
async fn first_of(site: &TestNode, jobs: &[&str]) -> Value {
    for job in jobs {
        site.add(json!({"work_id": job, "queue": "q"})).await;
    }
    site.claim().await
}

fn next() -> Value {
    json!({"next": {"node_id": "w1", "queues": ["q"]}})
}

#[tokio::test(flavor = "multi_thread")]
async fn the_end_of_a_job_brings_the_next_or_null() {
    let site = TestNode::start().await;
    let work = first_of(&site, &["a", "b", "c"]).await;
    let ended = site.settle("complete", &work, next()).await;
    assert_eq!((&ended["status"], &ended["work_id"]), (&json!("completed"), &json!("a")));
    let work = &ended["next"];
    assert_eq!((&work["work_id"], &work["attempt"]), (&json!("b"), &json!(1)));
    assert!(work["token"].as_u64() > ended["rev"].as_u64(), "the completion was first: {ended}");
    let for_long = json!({"retry_in_ms": "1h", "next": next()["next"]});
    let ended = site.settle("fail", work, for_long).await;
    assert_eq!((&ended["status"], &ended["next"]["work_id"]), (&json!("retrying"), &json!("c")));
    let ended = site.settle("complete", &ended["next"], next()).await;
    assert_eq!(ended.get("next"), Some(&Value::Null), "it does not wait for a job");
    site.add(json!({"work_id": "d"})).await;
    let ended = site.settle("complete", &site.claim().await, json!({})).await;
    assert_eq!(ended.get("next"), None, "nobody asked for it");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_of_completions_brings_several_jobs() {
    let site = TestNode::start().await;
    let work = first_of(&site, &["a", "b", "c", "d"]).await;
    let completion = json!({"work_id": "a", "token": work["token"]});
    let next = json!({"node_id": "w1", "max": 2});
    let batch = json!({"items": [completion, {"work_id": "b", "token": 1}], "next": next});
    let ended = site.call("/work/complete_batch", batch).await;
    let items = &ended["items"];
    assert_eq!(
        (&items[0]["status"], &items[1]["code"]),
        (&json!("completed"), &json!("stale_token"))
    );
    let ids: Vec<_> =
        ended["next"].as_array().unwrap().iter().map(|value| &value["work_id"]).collect();
    assert_eq!(ids, ["b", "c"]);
    let batch = json!({"items": [{"work_id": "d", "token": 1, "next": next}]});
    let refused = site.call("/work/complete_batch", batch).await;
    assert_eq!(refused["items"][0]["details"]["field"], "items[0].next");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_end_brings_no_job() {
    let site = TestNode::start().await;
    let mut work = first_of(&site, &["a", "b"]).await;
    work["token"] = json!(1);
    for body in [next(), json!({"next": {"node_id": "w1", "request_id": "r"}})] {
        let mut late = json!({"work_id": "a", "token": 1});
        late.as_object_mut().unwrap().extend(body.as_object().unwrap().clone());
        site.post("/work/complete", &late.to_string()).await.failed(409, "stale_token");
    }
    let claimed = site.claim_soon().await;
    assert_eq!((&claimed["work_id"], &claimed["attempt"]), (&json!("b"), &json!(1)));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_end_counts_even_if_its_claim_is_refused() {
    let site = TestNode::start().await;
    let work = first_of(&site, &["a", "b", "c"]).await;
    site.call("/work/claim", json!({"node_id": "w2", "session": 2})).await;
    let stale = json!({"next": {"node_id": "w2", "session": 1}});
    let ended = site.settle("complete", &work, stale).await;
    assert_eq!((&ended["status"], &ended["next"]), (&json!("completed"), &Value::Null));
    assert_eq!(site.state_of("c").await, "pending");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_invalid_claim_refuses_the_whole_call() {
    let site = TestNode::start().await;
    let work = first_of(&site, &["a"]).await;
    for (next, field) in [
        (json!({"queues": ["q"]}), "next.node_id"),
        (json!({"node_id": "w1", "wait_ms": 1}), "next.wait_ms"),
        (json!({"node_id": "w1", "queues": ["q!"]}), "next.queues"),
        (json!({"node_id": "w1", "qeues": ["q"]}), "next.qeues"),
        (json!(7), "next"),
    ] {
        let body = json!({"work_id": "a", "token": work["token"], "next": next});
        for path in ["/work/complete", "/work/fail"] {
            site.refuses(path, body.clone(), field).await;
        }
    }
    assert_eq!(site.state_of("a").await, "claimed");
}

// Situation: a worker gets no answer and repeats its call. Claim: the job is completed once, and with a `request_id`
// the worker gets the same next job, also from a claim with that id.
#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_end_brings_the_same_job() {
    let site = TestNode::start().await;
    let work = first_of(&site, &["a", "b", "c"]).await;
    let next = json!({"node_id": "w1", "request_id": "r"});
    let first = site.settle("complete", &work, json!({"next": next})).await;
    let second = site.settle("complete", &work, json!({"next": next})).await;
    assert_eq!((&second["duplicate"], &first["next"]["work_id"]), (&json!(true), &json!("b")));
    let claimed = site.call("/work/claim", next).await;
    for again in [&second["next"], &claimed["work"]] {
        assert_eq!(
            (&again["work_id"], &again["token"]),
            (&first["next"]["work_id"], &first["next"]["token"])
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_end_without_a_request_id_claims_no_further_job() {
    let site = TestNode::start().await;
    let mut work = first_of(&site, &["a", "b", "c", "d"]).await;
    let failure = json!({"retry_in_ms": "1h", "next": next()["next"]});
    for (verb, body, expected) in [("complete", next(), "b"), ("fail", failure, "c")] {
        let first = site.settle(verb, &work, body.clone()).await;
        let second = site.settle(verb, &work, body).await;
        assert_eq!(second["next"]["work_id"], expected, "{verb}");
        assert_eq!(second["next"]["token"], first["next"]["token"], "{verb}");
        work = second["next"].clone();
    }
    assert_eq!(site.state_of("d").await, "pending");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_end_brings_no_job_that_has_ended_since() {
    let site = TestNode::start().await;
    let work = first_of(&site, &["a", "b", "c"]).await;
    let first = site.settle("complete", &work, next()).await;
    site.settle("complete", &first["next"], json!({})).await;
    assert_eq!(site.settle("complete", &work, next()).await["next"], Value::Null);
    assert_eq!(site.state_of("c").await, "pending");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_corrected_completion_is_not_a_repeat_of_the_refused_one() {
    let site = TestNode::start().await;
    let work = first_of(&site, &["a", "b", "c"]).await;
    let conflict = json!({"work_id": "c", "queue": "q", "payload": "other"});
    let refused =
        json!({"work_id": "a", "token": work["token"], "then": [conflict], "next": next()["next"]});
    site.post("/work/complete", &refused.to_string()).await.failed(409, "id_conflict");

    // The refused call's job is released in the background, so either job may come.
    let next_job = &site.settle("complete", &work, next()).await["next"];
    assert_eq!(site.settle("complete", next_job, json!({})).await["status"], "completed");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_that_only_overlaps_an_earlier_one_brings_other_jobs() {
    let site = TestNode::start().await;
    let a = first_of(&site, &["a", "b", "c"]).await;
    let a = json!({"work_id": "a", "token": a["token"]});
    let next = json!({"node_id": "w1", "max": 1});
    let ended = site.call("/work/complete_batch", json!({"items": [a], "next": next})).await;
    let b = json!({"work_id": "b", "token": ended["next"][0]["token"]});
    let ended = site.call("/work/complete_batch", json!({"items": [a, b], "next": next})).await;
    assert_eq!(ended["next"][0]["work_id"], "c");
}

// Situation: a worker's connection breaks while the response arrives, and it repeats the call. Claim: it gets the same jobs.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn next_jobs_whose_response_cannot_be_written_come_with_the_repeated_call() {
    let site = TestNode::start().await;
    let payload = "x".repeat(1_000_000);
    site.add(json!({"work_id": "a", "queue": "q"})).await;
    let work = site.claim().await;
    for job in 0..4 {
        site.add(json!({"work_id": format!("b{job}"), "queue": "q", "payload": payload})).await;
    }
    let completion = json!({"work_id": "a", "token": work["token"]});
    let next = json!({"node_id": "w1", "max": 3, "lease_ms": "1h"});
    let batch = json!({"items": [completion], "next": next});
    let body = batch.to_string();
    let head = "POST /work/complete_batch HTTP/1.1\r\nHost: localhost\r\nContent-Length: ";
    let mut stream = site.connect().await;
    let request = format!("{head}{}\r\n\r\n{body}", body.len());
    stream.write_all(request.as_bytes()).await.unwrap();
    stream.readable().await.unwrap();
    assert_eq!(site.state_of("b0").await, "claimed", "the response has begun to arrive");
    drop(stream);

    let repeated = site.call("/work/complete_batch", batch).await;
    let jobs = repeated["next"].as_array().unwrap();
    assert_eq!(jobs.iter().map(|job| &job["work_id"]).collect::<Vec<_>>(), ["b0", "b1", "b2"]);
    assert!(jobs.iter().all(|job| job["attempt"] == 1));
    assert_eq!(site.state_of("b3").await, "pending");
}

// Situation: a worker whose resources are used up ends its job, and so does the worker that holds a group, in a queue that
// lets one job run at a time. Claim: the room that the ended job leaves counts for the next job.
#[tokio::test(flavor = "multi_thread")]
async fn the_next_job_may_take_the_room_of_the_ended_job() {
    let site = TestNode::start().await;
    site.put("/queues/q", r#"{"max_leased": 1}"#).await;
    for job in ["a", "b"] {
        let job = json!({"work_id": job, "queue": "q", "group": "g", "needs": {"cores": 2}});
        site.add(job).await;
    }
    let claim = json!({"node_id": "w1", "capacity": {"cores": 2}});
    let work = site.call("/work/claim", claim.clone()).await["work"].clone();
    assert_eq!(site.call("/work/claim", claim.clone()).await["work"], Value::Null);
    let ended = site.settle("complete", &work, json!({"next": claim})).await;
    assert_eq!(ended["next"]["work_id"], "b");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_claim_that_waits_keeps_its_place_beside_next() {
    let site = TestNode::start().await;
    let work = first_of(&site, &["a"]).await;
    let mut waiting = poll(&site, "w2", "q").await;
    let ended = site.settle("complete", &work, next()).await;
    assert_eq!(ended["next"], Value::Null);
    site.add(json!({"work_id": "b", "queue": "q"})).await;
    let claimed = timeout(TIMEOUT, read_reply(&mut waiting)).await.unwrap().unwrap().json();
    assert_eq!(claimed["work"]["work_id"], "b");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_paused_queue_and_a_draining_worker_bring_null() {
    let site = TestNode::start().await;
    let work = first_of(&site, &["a", "b", "c"]).await;
    site.call("/queues/q/pause", json!({})).await;
    let ended = site.settle("complete", &work, next()).await;
    assert_eq!(ended["next"], Value::Null);
    site.call("/queues/q/resume", json!({})).await;
    let work = site.claim().await;
    site.call("/workers/w1/drain", json!({})).await;
    let ended = site.settle("complete", &work, next()).await;
    assert_eq!(ended["next"], Value::Null);
    assert_eq!(site.state_of("c").await, "pending");
}

// Situation: each job of a chain adds the next one. Claim: the worker gets it with the answer, so three jobs take four calls.
#[tokio::test(flavor = "multi_thread")]
async fn the_next_job_may_be_one_that_the_end_adds() {
    let site = TestNode::start().await;
    let mut work = first_of(&site, &["a"]).await;
    for job in ["b", "c"] {
        let end = json!({"then": [{"work_id": job, "queue": "q"}], "next": next()["next"]});
        work = site.settle("complete", &work, end).await["next"].clone();
        assert_eq!(work["work_id"], job);
    }
    site.settle("complete", &work, json!({})).await;
}
