//! Fills a cluster with the fixture, in batches.

use std::time::Duration;

use bytes::Bytes;
use hyper::Method;
use serde_json::{Value, json};

use super::{
    carry_over,
    fixture::{self, FixtureJobState, LONG_MS, SOON_MS},
    steps::StepResult,
};
use crate::{cluster::Cluster, exit::RunError, http::HttpResponse};

/// The most that one call takes.
const BATCH: usize = 1_000;
/// How long a call may take. One call adds up to a thousand jobs.
const LIMIT: Duration = Duration::from_secs(10);
/// The lease of jobs that should fail by losing it, ms. The first few fail by a call of their worker.
const SHORT_MS: u64 = 500;
const FEW: usize = 20;

/// The workers of the fixture.
pub(super) const WORKER: &str = "stock-worker";
pub(super) const LOSER: &str = "stock-loser";
/// The identity of the purge of the cancelled jobs.
pub(super) const PURGE: &str = "stock-purge";

/// Adds this many jobs, and brings each into its state.
pub(super) fn fill(cluster: &Cluster, jobs: u32) -> Result<StepResult, RunError> {
    for fixture_state in FixtureJobState::ALL {
        set_queue(cluster, fixture_state.queue(), &fixture::settings())?;
    }
    let is_due = |number: &u32| FixtureJobState::of(*number) == FixtureJobState::Due;
    add(cluster, (0..jobs).filter(|number| !is_due(number)).map(fixture::job))?;
    done(cluster, "/queues/stock-cancelled/purge", &json!({"request_id": PURGE}))?;
    let worn = claim(cluster, FixtureJobState::Pending.queue(), WORKER, LONG_MS, FEW)?;
    for job in worn {
        report(cluster, job, &json!({"error": "it has a past", "retry_in_ms": 0}))?;
    }
    claim_all(cluster, FixtureJobState::Claimed, WORKER, LONG_MS)?;
    for items in claim_all(cluster, FixtureJobState::Running, WORKER, LONG_MS)?.chunks(BATCH) {
        let beats = with(items, &json!({"lease_ms": LONG_MS, "progress": {"percent": 40}}));
        done(cluster, "/work/heartbeat", &json!({"node_id": WORKER, "items": beats}))?;
    }
    for items in claim_all(cluster, FixtureJobState::Completed, WORKER, LONG_MS)?.chunks(BATCH) {
        let ends = with(items, &json!({"result": {"pages": 3}}));
        done(cluster, "/work/complete_batch", &json!({"items": ends}))?;
    }
    for job in claim_all(cluster, FixtureJobState::Failed, WORKER, SHORT_MS)?.into_iter().take(FEW)
    {
        report(cluster, job, &json!({"error": "no such customer", "retry": false}))?;
    }
    carry_over::prepare(cluster)?;
    // Last, so that their time comes while nodes change.
    add(cluster, (0..jobs).filter(is_due).map(fixture::job))?;
    claim_all(cluster, FixtureJobState::Lost, LOSER, SOON_MS)?;
    cluster.eventually("the jobs of the stock have failed and expired", || {
        let status = cluster.control.get(cluster.nodes[0].http, "/work/status")?;
        let is_whole = |fixture_state: FixtureJobState, state: &str| {
            status["queues"][fixture_state.queue()][state].as_u64()
                == Some(fixture_state.count(jobs))
        };
        (is_whole(FixtureJobState::Failed, "failed")
            && is_whole(FixtureJobState::Expired, "expired"))
        .then_some(())
    })?;
    Ok(StepResult::Done(format!(
        "{jobs} jobs in every state, {} queues",
        FixtureJobState::ALL.len()
    )))
}

/// Sets what a queue is held to.
pub(super) fn set_queue(cluster: &Cluster, queue: &str, settings: &Value) -> Result<(), RunError> {
    let response = ask(cluster, 0, &Method::PUT, &format!("/queues/{queue}"), settings)?;
    succeeded(&response, queue).map(drop)
}

/// Adds jobs.
pub(super) fn add(cluster: &Cluster, jobs: impl Iterator<Item = Value>) -> Result<(), RunError> {
    let mut jobs = jobs.peekable();
    while jobs.peek().is_some() {
        let items: Vec<Value> = jobs.by_ref().take(BATCH).collect();
        done(cluster, "/work/add_batch", &json!({"items": items}))?;
    }
    Ok(())
}

fn claim_all(
    cluster: &Cluster,
    fixture_state: FixtureJobState,
    worker: &str,
    lease_ms: u64,
) -> Result<Vec<Value>, RunError> {
    claim(cluster, fixture_state.queue(), worker, lease_ms, usize::MAX)
}

/// Lets a worker claim up to this many jobs of a queue. Returns their ids and tokens.
fn claim(
    cluster: &Cluster,
    queue: &str,
    worker: &str,
    lease_ms: u64,
    most: usize,
) -> Result<Vec<Value>, RunError> {
    let mut held: Vec<Value> = vec![];
    while held.len() < most {
        let max = (most - held.len()).min(BATCH);
        let response = done(
            cluster,
            "/work/claim_batch",
            &json!({"node_id": worker, "queues": [queue], "max": max, "lease_ms": lease_ms,
                    "request_id": format!("{queue}-{}", held.len())}),
        )?;
        let Some(items) = response["items"].as_array().filter(|items| !items.is_empty()) else {
            break;
        };
        let lease = |item: &Value| json!({"work_id": item["work_id"], "token": item["token"]});
        held.extend(items.iter().map(lease));
    }
    Ok(held)
}

/// Adds these fields to each item.
fn with(items: &[Value], fields: &Value) -> Vec<Value> {
    items.iter().map(|item| merged(item.clone(), fields)).collect()
}

fn merged(mut item: Value, fields: &Value) -> Value {
    for (field, value) in fields.as_object().into_iter().flatten() {
        item[field] = value.clone();
    }
    item
}

/// A worker's report that a job has failed. If its lease ran out before, that is as good.
fn report(cluster: &Cluster, job: Value, how: &Value) -> Result<(), RunError> {
    ask(cluster, 0, &Method::POST, "/work/fail", &merged(job, how)).map(drop)
}

/// The first node's response to a successful call.
pub(super) fn done(cluster: &Cluster, path: &str, body: &Value) -> Result<Value, RunError> {
    succeeded(&ask(cluster, 0, &Method::POST, path, body)?, path)
}

fn succeeded(response: &HttpResponse, what: &str) -> Result<Value, RunError> {
    let said = response.json();
    if response.is_ok() {
        return Ok(said);
    }
    Err(RunError::Cluster(format!("{what}: {} {said}", response.status)))
}

/// Repeats a call until the response is final.
pub(super) fn ask(
    cluster: &Cluster,
    node: usize,
    method: &Method,
    path: &str,
    body: &Value,
) -> Result<HttpResponse, RunError> {
    let address = cluster.nodes[node].http;
    cluster.eventually(&format!("{method} {path}"), || {
        let sent = if body.is_null() { Bytes::new() } else { body.to_string().into() };
        let response = cluster.control.call(address, method.clone(), path, sent, LIMIT).ok()?;
        let is_later = response.status >= 500 || response.json()["code"] == "rate_limited";
        (!is_later).then_some(response)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_lease_is_sent_with_what_is_said_of_it() {
        let items = [json!({"work_id": "a", "token": 7})];
        let beats = with(&items, &json!({"lease_ms": 5}));
        assert_eq!(beats, [json!({"work_id": "a", "token": 7, "lease_ms": 5})]);
    }
}
