//! The switch from log version 9, which release 0.7 has, to version 10.

use serde_json::{Value, json};

use crate::support::{Caller, Cluster, Timers};

/// Three voters whose log stays at version 9.
fn held_cluster() -> Cluster {
    Cluster::from_three_with(Timers::Steady, &[("QUEUE_HOLD_UPGRADE", "true")])
}

fn caller(cluster: &Cluster, server: usize) -> Caller {
    Caller::to(&cluster.addresses()[server..=server])
}

fn follower(cluster: &Cluster) -> Caller {
    caller(cluster, (cluster.leader() + 1) % 3)
}

fn switch(cluster: &Cluster) {
    for server in 0..3 {
        post(&mut caller(cluster, server), "/admin/config", &json!({"hold_upgrade": false}));
    }
    for server in 0..3 {
        cluster.eventually("the log has switched", || {
            let status = get(&mut caller(cluster, server), "/status");
            (status["log_version"]["in_force"] == state::VERSION).then_some(())
        });
    }
}

fn get(caller: &mut Caller, path: &str) -> Value {
    caller.insist("GET", path, None).1
}

fn post(caller: &mut Caller, path: &str, body: &Value) -> Value {
    let (status, response) = caller.insist("POST", path, Some(body));
    assert!(status < 300, "{path} {body}: {response}");
    response
}

/// Adds a job in a queue of its own, and claims it.
fn add_and_claim(caller: &mut Caller, id: &str) -> Value {
    post(caller, "/work/add", &json!({"work_id": id, "queue": id, "max_attempts": 1}));
    claim(caller, id)
}

fn claim(caller: &mut Caller, queue: &str) -> Value {
    let body = json!({"node_id": "w", "queues": [queue], "lease_ms": "10m", "wait_ms": "30s"});
    let work = post(caller, "/work/claim", &body)["work"].take();
    assert!(work.is_object(), "no job of {queue} is due");
    work
}

/// Sends a call with the token of this job.
fn settle(caller: &mut Caller, verb: &str, work: &Value, mut body: Value) -> Value {
    body["work_id"] = work["work_id"].clone();
    body["token"] = work["token"].clone();
    post(caller, &format!("/work/{verb}"), &body)
}

#[test]
#[ignore = "slow"]
fn a_workflow_waits_for_the_switch_and_uses_no_attempt() {
    let cluster = held_cluster();
    let caller = &mut follower(&cluster);
    let work = add_and_claim(caller, "order");
    assert_eq!(work["has_saved"], true, "a grant of version 9 can't say otherwise");

    let held = json!({"step": "charge", "called": [], "keep_lease": true});
    assert_eq!(settle(caller, "proceed", &work, held)["status"], "held");
    assert_eq!(get(caller, "/work/get/order")["state"], "claimed");

    let charge = json!({"step": "charge", "called": []});
    for _ in ["first", "repeat"] {
        let stopped = settle(caller, "proceed", &work, charge.clone());
        assert_eq!(stopped["status"], "stopped");
        assert!(stopped["reason"].as_str().unwrap().contains("`hold_upgrade`"), "{stopped}");
    }
    let job = get(caller, "/work/get/order");
    assert_eq!(json!([job["attempt"], job["saved"]]), json!([0, null]));
    let why = get(caller, "/work/why/order").to_string();
    assert!(why.contains("the workflow waits for the cluster's upgrade"), "{why}");

    switch(&cluster);
    let work = claim(caller, "order");
    assert_eq!(json!([work["attempt"], work["has_saved"]]), json!([1, null]));
    assert_eq!(settle(caller, "proceed", &work, charge)["status"], "allowed");
}

#[test]
#[ignore = "slow"]
fn a_message_for_a_wait_without_topics_wakes_its_job_at_the_switch() {
    let cluster = held_cluster();
    let caller = &mut follower(&cluster);
    let wait = json!({"name": "approval", "workflow": true});
    for (id, topic) in [("approved", "approval"), ("unapproved", "other")] {
        let work = add_and_claim(caller, id);
        assert_eq!(settle(caller, "wait", &work, wait.clone())["status"], "waiting");
        post(caller, "/work/send", &json!({"work_id": id, "topic": topic, "value": "by Ann"}));
    }
    assert_eq!(get(caller, "/work/get/approved")["state"], "scheduled");

    // A sleep can be ended before the switch.
    let sleep = json!({"name": "nap", "sleep": true, "timeout_ms": "1h"});
    let work = add_and_claim(caller, "sleeping");
    settle(caller, "wait", &work, sleep.clone());
    post(caller, "/work/wake", &json!({"work_id": "sleeping", "name": "nap"}));
    let work = claim(caller, "sleeping");
    assert_eq!(settle(caller, "wait", &work, sleep)["status"], "signalled");

    switch(&cluster);
    assert_eq!(get(caller, "/work/get/approved")["state"], "pending");
    assert_eq!(get(caller, "/work/get/unapproved")["state"], "scheduled");
    let work = claim(caller, "approved");
    assert_eq!(settle(caller, "wait", &work, wait)["value"], "by Ann");
}
