//! Tests that work from before an upgrade carries over: tokens, repeated calls and limits. This also covers properties
//! that no response shows, such as a job's backoff.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use hyper::Method;
use jepsen_like::watch::{Record, UpgradeCarryOverRecord};
use serde_json::{Value, json};

use super::{
    fill::{PURGE, add, ask, done, set_queue},
    fixture::{FixtureJobState, LONG_MS},
};
use crate::{cluster::Cluster, exit::RunError, recorder::Recorder};

/// Their queues, and their workers.
pub(super) const QUEUES: [&str; 3] = ["stock-heirs", "stock-paused", "stock-full"];
pub(super) const WORKER: &str = "stock-agent";
pub(super) const DRAINED: &str = "stock-drained";
/// The session of the worker that has claimed. It had an earlier one.
const SESSION: u64 = 7;

const HELD: &str = "stock-held";
const WAITS: &str = "stock-waits-for-held";
const PATIENT: &str = "stock-backs-off-an-hour";
const OFF: &str = "stock-called-off";
const ANYWAY: &str = "stock-runs-anyway";
const LATER: &str = "stock-added-after-the-purge";
const HOUR_MS: u64 = 3_600_000;

/// A node remembers an operation for five minutes. By then a repeat is another call.
const REMEMBERED: Duration = Duration::from_secs(280);

/// A call and its expected response.
struct CarryOverCheck {
    what: &'static str,
    method: Method,
    path: String,
    body: Value,
    is_right: fn(u16, &Value) -> bool,
}

/// Prepares the work to be ended after the upgrade.
pub(super) fn prepare(cluster: &Cluster) -> Result<(), RunError> {
    let [heirs, paused, full] = QUEUES;
    add(cluster, jobs().into_iter())?;
    set_queue(cluster, paused, &json!({"paused": true}))?;
    set_queue(cluster, full, &json!({"max_jobs": 1}))?;
    done(cluster, &format!("/workers/{DRAINED}/drain"), &json!({}))?;
    let claim = json!({"node_id": WORKER, "session": SESSION, "queues": [heirs], "max": 10, "lease_ms": LONG_MS,
                       "labels": {"rack": "7"}, "request_id": "stock-heirs"});
    done(cluster, "/work/claim_batch", &claim).map(drop)
}

fn jobs() -> Vec<Value> {
    let [heirs, paused, full] = QUEUES;
    let backoff = json!({"initial_ms": HOUR_MS, "factor": 1, "max_ms": HOUR_MS, "jitter": 0});
    vec![
        json!({"work_id": HELD, "queue": heirs, "payload": 1}),
        json!({"work_id": WAITS, "queue": heirs, "payload": 1, "depends_on": [HELD]}),
        json!({"work_id": PATIENT, "queue": heirs, "payload": 1, "backoff": backoff}),
        json!({"work_id": OFF, "queue": heirs, "payload": 1, "delay_ms": LONG_MS}),
        json!({"work_id": ANYWAY, "queue": heirs, "payload": 1, "depends_on": [OFF], "on_dependency_failure": "run"}),
        json!({"work_id": "stock-paused", "queue": paused, "payload": 1}),
        json!({"work_id": "stock-full", "queue": full, "payload": 1}),
        json!({"work_id": LATER, "queue": FixtureJobState::Cancelled.queue(), "payload": 1}),
    ]
}

/// Makes each call, at one node after another, and records the results. The jobs were added at `filled`.
pub(super) fn try_all(
    cluster: &Cluster,
    recorder: &Recorder,
    filled: Instant,
) -> Result<(), RunError> {
    let token = |job: &str| -> Result<Value, RunError> {
        let answer = ask(cluster, 0, &Method::GET, &format!("/work/get/{job}"), &Value::Null)?;
        Ok(answer.json()["token"].take())
    };
    let mut trials = trials(&token(HELD)?, &token(PATIENT)?);
    if filled.elapsed() < REMEMBERED {
        trials.extend(repeated_purge());
    }
    for (number, trial) in trials.into_iter().enumerate() {
        let node = number % cluster.nodes.len();
        let CarryOverCheck { what, method, path, body, is_right } = trial;
        let answer = ask(cluster, node, &method, &path, &body)?;
        let (status, said) = (answer.status, answer.json());
        let (node, what) = (cluster.nodes[node].label.clone(), what.to_owned());
        let (is_right, answer) = (is_right(status, &said), format!("{status} {said}"));
        recorder.watch(|t| {
            Some(Record::Heir(UpgradeCarryOverRecord { t, node, what, is_right, answer }))
        });
    }
    Ok(())
}

/// The order matters: some calls depend on earlier ones.
fn trials(held: &Value, patient: &Value) -> Vec<CarryOverCheck> {
    let [heirs, paused, full] = QUEUES;
    let claim = |worker: &str, queue: &str| json!({"node_id": worker, "queues": [queue]});
    let is_nothing: fn(u16, &Value) -> bool =
        |status, said| status == 200 && said["work"].is_null();
    let is_pending: fn(u16, &Value) -> bool = |_, said| said["state"] == "pending";
    let is_known: fn(u16, &Value) -> bool =
        |status, said| status == 200 && said["duplicate"] == true;
    let lease = |job: &str, token: &Value| json!({"work_id": job, "token": token});
    let beat = json!({"node_id": WORKER, "items": [lease(HELD, held)]});
    let stale = json!({"node_id": WORKER, "session": SESSION - 1, "queues": [heirs]});
    let mut other = jobs().swap_remove(0);
    other["payload"] = 2.into();
    let another = json!({"work_id": "stock-too-many", "queue": full, "payload": 1});
    vec![
        post("a lease is extended under its old token", "heartbeat", beat, |_, said| {
            said["items"][0]["status"] == "extended"
        }),
        post("an agent's earlier life is over", "claim", stale, |_, said| {
            said["code"] == "stale_session"
        }),
        post(
            "a job is completed under its old token",
            "complete",
            lease(HELD, held),
            |status, said| status == 200 && said["status"] == "completed",
        ),
        get("the job that waited for it is ready", WAITS, is_pending),
        post("a job backs off as it was added", "fail", lease(PATIENT, patient), |_, said| {
            let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
            // A minute less than the hour: clocks, and what the call took.
            said["run_at_ms"].as_u64().is_some_and(|at| u128::from(at) > now + 3_540_000)
        }),
        post("a job is called off", "cancel", json!({"work_id": OFF}), |status, _| status == 200),
        get("what waited for it runs anyway, as it was added", ANYWAY, is_pending),
        post("an add is known by its id", "add", jobs().swap_remove(0), is_known),
        post("other content under that id is refused", "add", other, |_, said| {
            said["code"] == "id_conflict"
        }),
        post(
            "a drained worker is granted nothing",
            "claim",
            claim(DRAINED, FixtureJobState::Pending.queue()),
            is_nothing,
        ),
        post("a paused queue hands out nothing", "claim", claim(WORKER, paused), is_nothing),
        post("a full queue takes no more", "add", another, |_, said| said["code"] == "queue_full"),
    ]
}

/// The purge must not happen again: what came after it stays.
fn repeated_purge() -> [CarryOverCheck; 2] {
    let path = format!("/queues/{}/purge", FixtureJobState::Cancelled.queue());
    let body = json!({"request_id": PURGE});
    let is_right: fn(u16, &Value) -> bool = |_, said| said["duplicate"] == true;
    let what = "a purge is known by its request id";
    [
        CarryOverCheck { what, method: Method::POST, path, body, is_right },
        get("what was added after it stays", LATER, |_, said| said["state"] == "pending"),
    ]
}

fn post(
    what: &'static str,
    verb: &str,
    body: Value,
    is_right: fn(u16, &Value) -> bool,
) -> CarryOverCheck {
    CarryOverCheck { what, method: Method::POST, path: format!("/work/{verb}"), body, is_right }
}

fn get(what: &'static str, job: &str, is_right: fn(u16, &Value) -> bool) -> CarryOverCheck {
    CarryOverCheck {
        what,
        method: Method::GET,
        path: format!("/work/get/{job}"),
        body: Value::Null,
        is_right,
    }
}
