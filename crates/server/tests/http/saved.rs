//! Jobs that resume: saves, waits and their messages.

use std::sync::Arc;

use serde_json::{Value, json};

use crate::{
    disks::{CROWDED, FakeDiskSpace, FakeMemory, RESERVE, ROOMY},
    support::{Reply, Setup, TestNode, cluster, eventually},
};

/// Adds and claims the job `j`.
async fn held(site: &TestNode) -> Value {
    site.until_upgraded().await;
    site.add(json!({"work_id": "j", "lease_ms": "10m"})).await;
    site.claim().await
}

async fn try_call(site: &TestNode, verb: &str, work: &Value, mut body: Value) -> Reply {
    (body["work_id"], body["token"]) = (work["work_id"].clone(), work["token"].clone());
    site.post(&format!("/work/{verb}"), &body.to_string()).await
}

/// Sends a message to `j`, with its topic as the key.
async fn send(site: &TestNode, topic: &str, value: &str) -> Reply {
    let body =
        format!(r#"{{"work_id": "j", "topic": "{topic}", "key": "{topic}", "value": {value}}}"#);
    site.post("/work/send", &body).await
}

async fn saved(site: &TestNode) -> Value {
    site.get("/work/saved/j").await.json()
}

#[tokio::test(flavor = "multi_thread")]
async fn no_repeat_delayed_save_or_progress_changes_a_saved_value_at_any_server() {
    let sites = cluster(Setup::three()).await;
    let work = held(&sites[0]).await;
    for (number, site) in (1..).zip(&sites) {
        let step = site.settle("save", &work, json!({"step": "größe 1", "value": number})).await;
        assert_eq!((&step["value"], step["duplicate"] == true), (&json!(1), number > 1));
        let checkpoint = json!({"number": number, "value": [number]});
        site.settle("save", &work, checkpoint.clone()).await;
        assert_eq!(site.settle("save", &work, checkpoint).await["duplicate"], true);
        for other in [number - 1, number, number + 2] {
            let late =
                try_call(site, "save", &work, json!({"number": other, "value": "late"})).await;
            assert_eq!(late.failed(409, "wrong_state")["number"], number);
        }
        site.settle("heartbeat", &work, json!({"progress": 1})).await;
        let saved = saved(site).await;
        assert_eq!(
            json!([saved["steps"], saved["checkpoint"], saved["number"]]),
            json!([{"größe 1": 1}, [number], number])
        );
    }
    let site = &sites[1];
    assert_eq!(site.get("/work/saved/j?name=other").await.json()["steps"], json!({}));
    assert_eq!(site.job("j").await["saved"]["steps"][0]["name"], "größe 1");
    assert_eq!(site.get("/work/list").await.json()["items"][0].get("saved"), None);
    site.call("/work/cancel", json!({"work_id": "j"})).await;
    try_call(site, "save", &work, json!({"step": "b", "value": null}))
        .await
        .failed(409, "stale_token");
    site.get(&format!("/work/saved/j?token={}", work["token"])).await.failed(409, "stale_token");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wait_releases_the_job_until_its_message_or_its_timeout() {
    let site = TestNode::start().await;
    let (first, wait) = (held(&site).await, json!({"name": "my approval"}));
    assert_eq!(site.settle("wait", &first, wait.clone()).await["status"], "waiting");
    let job = site.job("j").await;
    assert_eq!(
        json!([job["state"], job["attempt"], job["saved"]["waiting_for"]]),
        json!(["scheduled", 0, "my approval"])
    );
    assert_eq!(site.get("/work/list").await.json()["items"][0]["waiting_for"], "my approval");
    let why = site.get("/work/why/j").await.json()["reasons"][0]["text"].to_string();
    assert!(why.contains("without a timeout; send one with `queue send j 'my approval'`"), "{why}");
    site.post("/work/change", r#"{"work_id": "j", "delay_ms": 0}"#)
        .await
        .failed(409, "wrong_state");

    assert_eq!(send(&site, "my approval", r#"{"by": "a \" b\\" }"#).await.status, 200);
    assert_eq!(send(&site, "my approval", "2").await.json()["duplicate"], true);
    assert_eq!(site.settle("wait", &first, wait.clone()).await["status"], "waiting");
    let (second, value) = (site.claim().await, json!({"by": "a \" b\\"}));
    assert_eq!(site.settle("wait", &second, wait).await["value"], value);

    assert_eq!(
        site.settle("wait", &second, json!({"name": "nap", "timeout_ms": 20})).await["status"],
        "waiting"
    );
    let third = site.claim_soon().await;
    assert_eq!(send(&site, "nap", "1").await.status, 200, "it is too late for the wait");
    assert_eq!(
        site.settle("wait", &third, json!({"name": "nap", "timeout_ms": "1h"})).await["status"],
        "timed_out"
    );
    site.settle("complete", &third, json!({})).await;
    assert_eq!(saved(&site).await["waits"], json!({}));
    assert_eq!(send(&site, "my approval", &value.to_string()).await.json()["duplicate"], true);
    send(&site, "new", "1").await.failed(409, "wrong_state");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_resumes_unless_it_is_told_to_forget() {
    let site = TestNode::start().await;
    let work = held(&site).await;
    for step in ["a", "b", "c"] {
        site.settle("save", &work, json!({"step": step, "value": null})).await;
    }
    for (mut retry, left) in
        [(json!({}), 3), (json!({"from": "b", "force": true}), 1), (json!({"fresh": true}), 0)]
    {
        site.call("/work/cancel", json!({"work_id": "j"})).await;
        for dry_run in [true, false] {
            site.refuses(
                "/work/retry",
                json!({"work_id": "j", "from": "typo", "dry_run": dry_run}),
                "from",
            )
            .await;
        }
        retry["work_id"] = json!("j");
        site.call("/work/retry", retry).await;
        assert_eq!(saved(&site).await["steps"].as_object().unwrap().len(), left);
    }
    site.refuses("/work/retry", json!({"queue": "default", "fresh": true}), "fresh").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_save_beyond_a_limit_fails_the_job_and_a_message_is_only_refused() {
    let site = TestNode::start().await;
    let (mut work, largest) = (held(&site).await, "x".repeat((256 << 10) - 2));
    for step in ["a", "b", "c", "d"] {
        site.settle("save", &work, json!({"step": step, "value": largest})).await;
        assert_eq!(send(&site, step, &json!(largest).to_string()).await.status, 200);
    }
    for (value, status, code) in
        [(json!(1), 429, "queue_full"), (json!([largest]), 413, "payload_too_large")]
    {
        send(&site, "n", &value.to_string()).await.failed(status, code);
        let refused = try_call(&site, "save", &work, json!({"step": "e", "value": value})).await;
        assert_eq!(refused.failed(413, "payload_too_large")["job_failed"], true);
        assert_eq!(site.state_of("j").await, "failed");
        site.call("/work/retry", json!({"work_id": "j"})).await;
        work = site.claim().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_shortage_refuses_only_what_grows_and_says_so() {
    let disk = Arc::new(FakeDiskSpace::with(ROOMY));
    let site = Setup { space: disk.clone(), disk_reserve_bytes: RESERVE, ..Setup::default() }
        .start()
        .await;
    site.until_ready().await;
    let work = held(&site).await;
    let names = std::cell::RefCell::new(0..);

    disk.set(CROWDED);
    // Hundreds of messages could pass before the disk is measured, and a job with that much input must keep its lease.
    eventually("adds are refused", async || {
        (site.post("/work/add", r#"{"delay_ms": "1h"}"#).await.status == 503).then_some(())
    })
    .await;
    eventually("a second unread message is refused", || {
        let (site, name) = (&site, names.borrow_mut().next().unwrap().to_string());
        async move { (send(site, &name, "1").await.json()["code"] == "disk_full").then_some(()) }
    })
    .await;
    site.settle("save", &work, json!({"number": 1, "value": 1})).await;
    site.settle("save", &work, json!({"step": "a", "value": 1})).await;

    disk.set(RESERVE / 3);
    eventually("long results are refused", async || {
        (site.put("/queues/probe", "{}").await.status == 503).then_some(())
    })
    .await;
    let new = json!({"step": "b", "value": 1});
    for grows in [new.clone(), json!({"number": 2, "value": 22})] {
        try_call(&site, "save", &work, grows).await.failed(503, "disk_full");
    }
    site.settle("save", &work, json!({"number": 2, "value": 2})).await;
    site.settle("save", &work, json!({"step": "a", "value": 2})).await;
    let in_process = json!({"name": "kept", "keep_lease": true});
    assert_eq!(site.settle("wait", &work, in_process.clone()).await["status"], "waiting");
    assert_eq!(send(&site, "kept", "7").await.status, 200);
    assert_eq!(site.settle("wait", &work, in_process).await["value"], 7);
    assert_eq!(site.settle("wait", &work, json!({"name": "go"})).await["status"], "waiting");
    try_call(&site, "save", &work, new).await.failed(409, "stale_token");
    send(&site, "go", &"1".repeat(257)).await.failed(503, "disk_full");
    assert_eq!(send(&site, "go", "1").await.status, 200);
    assert_eq!(site.claim().await["work_id"], "j");
    let saved = saved(&site).await;
    assert_eq!(json!([saved["steps"], saved["checkpoint"]]), json!([{"a": 1}, 2]));
}

// Clients run on after `memory_full`, but would retry any other refusal for as long as they hold the job.
#[tokio::test(flavor = "multi_thread")]
async fn every_server_names_a_shortage_of_memory_when_it_refuses_a_save() {
    let (mut setups, memory) = (Setup::three(), Arc::new(FakeMemory::with(4000)));
    for setup in &mut setups {
        setup.memory = memory.clone();
    }
    let sites = cluster(setups).await;
    let work = held(&sites[0]).await;
    memory.set(10);
    for site in &sites {
        eventually("long results are refused", async || {
            (site.put("/queues/probe", "{}").await.json()["code"] == "memory_full").then_some(())
        })
        .await;
    }
    for site in &sites {
        try_call(site, "save", &work, json!({"step": "a", "value": 1}))
            .await
            .failed(503, "memory_full");
        send(site, "go", &"1".repeat(257)).await.failed(503, "memory_full");
    }
}
