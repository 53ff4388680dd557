//! A worker that always holds a job, besides the clients. It tests the time limits of its queue (S22).
//!
//! ```text
//!   small job ─ small job ─ small job ─ …      the next is claimed before the last is completed
//!        a large job that needs the whole worker waits meanwhile, until the queue reserves the worker for it
//!   a job with a maximum run time, whose holder never releases it
//! ```

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use hyper::Method;
use jepsen_like::watch::{Record, TimeLimitRecord};
use serde_json::{Value, json};

use super::failover_client::{FailoverClient, LIMIT};
use crate::{
    background::BackgroundThread,
    cluster::{Cluster, ControlClient},
    exit::RunError,
    recorder::Recorder,
};

/// A private queue.
pub(crate) const QUEUE: &str = "room";
const RESERVE_AFTER_MS: u64 = 1_000;
const RUN_MAX_MS: u64 = 1_500;
/// Longer than both.
const LEASE_MS: u64 = 10_000;
/// The most time that one round counts for. While no node responds, the cluster's clock may stand still.
const ROUND_MAX: Duration = Duration::from_millis(250);
const BETWEEN_ROUNDS: Duration = Duration::from_millis(40);
/// How long to wait for a large job after all faults are healed.
const CATCHING_UP: Duration = Duration::from_secs(10);

/// The handle of the worker's thread.
pub(crate) struct TimeLimitMonitor(BackgroundThread<Option<(Vec<u64>, Vec<u64>)>>);

impl TimeLimitMonitor {
    /// Makes the queue, and begins. The cluster has to know `reserve_after_ms`.
    pub(crate) fn start(cluster: &Cluster) -> Result<Self, RunError> {
        let nodes: Vec<SocketAddr> = cluster.nodes.iter().map(|node| node.http).collect();
        let set = json!({"private": true, "reserve_after_ms": RESERVE_AFTER_MS}).to_string();
        cluster.eventually("a queue keeps workers free", || {
            let (path, body) = (format!("/queues/{QUEUE}"), set.clone().into());
            let response = cluster.control.call(nodes[0], Method::PUT, &path, body, LIMIT).ok()?;
            (response.status < 300).then_some(())
        })?;
        let work = move |is_over: Arc<AtomicBool>| {
            let mut rounds =
                TimeLimitWorker::new(FailoverClient::new(ControlClient::new().ok()?, nodes, 0));
            while !is_over.load(Ordering::Relaxed) {
                rounds.round(true);
            }
            let begun = Instant::now();
            while rounds.great.is_some() && begun.elapsed() < CATCHING_UP {
                rounds.round(false);
            }
            Some(rounds.finish())
        };
        BackgroundThread::start("room", work).map(Self)
    }

    /// Waits until the pending large job has been granted, and records the results.
    pub(crate) fn finish(self, recorder: &Recorder) {
        let Some((passed_ms, held_ms)) = self.0.finish().flatten() else { return };
        recorder.watch(|t| {
            let (reserve_after_ms, run_max_ms) = (RESERVE_AFTER_MS, RUN_MAX_MS);
            Some(Record::Waits(TimeLimitRecord {
                t,
                reserve_after_ms,
                passed_ms,
                run_max_ms,
                held_ms,
            }))
        });
    }
}

/// A job, and how long smaller jobs overtook it or how long it was held.
struct TimedJob {
    id: String,
    token: u64,
    time: Duration,
}

/// The state of the worker.
struct TimeLimitWorker {
    api: FailoverClient,
    made: u64,
    /// The small job that it holds, and its token.
    held: Option<(String, u64)>,
    great: Option<TimedJob>,
    long: Option<TimedJob>,
    passed_ms: Vec<u64>,
    held_ms: Vec<u64>,
}

impl TimeLimitWorker {
    fn new(api: FailoverClient) -> Self {
        Self {
            api,
            made: 0,
            held: None,
            great: None,
            long: None,
            passed_ms: vec![],
            held_ms: vec![],
        }
    }

    fn round(&mut self, goes_on: bool) {
        let begun = Instant::now();
        // To an empty worker it would go at once.
        if goes_on && self.great.is_none() && self.held.is_some() {
            self.great =
                self.add("great", 2).map(|id| TimedJob { id, token: 0, time: Duration::ZERO });
        }
        self.add("small", 1);
        let next = self.claim("tenant", "small", &json!({"cores": 2}));
        if let Some((id, token)) = self.held.take() {
            self.complete(&id, token);
        }
        let is_younger = |great: &TimedJob, id: &str| number(id) > number(&great.id);
        match (next, self.great.take()) {
            (Some((id, token)), Some(great)) if id == great.id => {
                self.complete(&id, token);
                self.passed_ms.push(ms(great.time));
            }
            (next, great) => {
                let is_passed = great
                    .as_ref()
                    .zip(next.as_ref())
                    .is_some_and(|(great, (id, _))| is_younger(great, id));
                (self.held, self.great) = (next, great);
                std::thread::sleep(BETWEEN_ROUNDS);
                let round = begun.elapsed().min(ROUND_MAX);
                if let Some(great) = self.great.as_mut().filter(|_| is_passed) {
                    great.time += round;
                }
            }
        }
        self.hold_on(begun, goes_on);
    }

    /// Extends the lease of the job with the maximum run time, or starts another one.
    fn hold_on(&mut self, begun: Instant, goes_on: bool) {
        let Some(mut long) = self.long.take() else {
            if goes_on && self.add("long", 0).is_some() {
                let claimed = self.claim("holder", "long", &json!({}));
                self.long = claimed.map(|(id, token)| TimedJob { id, token, time: Duration::ZERO });
            }
            return;
        };
        let beat = json!({"work_id": long.id, "token": long.token, "node_id": "holder",
            "lease_ms": LEASE_MS});
        match self.api.ask("/work/heartbeat", &beat) {
            Some((_, response)) if response["items"][0]["status"] == "lost" => {
                self.held_ms.push(ms(long.time));
            }
            response => {
                let is_held = response.is_some_and(|(is_taken, _)| is_taken);
                long.time += if is_held { begun.elapsed().min(ROUND_MAX) } else { Duration::ZERO };
                self.long = Some(long);
            }
        }
    }

    /// Adds a job under a new id. Returns `None` if the outcome is unknown.
    fn add(&mut self, kind: &str, cores: u64) -> Option<String> {
        self.made += 1;
        let id = format!("{QUEUE}-{}", self.made);
        let mut job = json!({"work_id": id, "queue": QUEUE, "payload": kind});
        if kind == "long" {
            (job["work_type"], job["run_max_ms"]) = ("long".into(), RUN_MAX_MS.into());
            job["max_attempts"] = 1.into();
        } else {
            // A grant whose response is lost uses one up.
            job["max_attempts"] = 100.into();
            (job["work_type"], job["needs"]) = ("small".into(), json!({"cores": cores}));
        }
        let (is_taken, _) = self.api.ask("/work/add", &job)?;
        is_taken.then_some(id)
    }

    fn claim(&mut self, worker: &str, kind: &str, capacity: &Value) -> Option<(String, u64)> {
        self.made += 1;
        let claim = json!({"node_id": worker, "queues": [QUEUE], "work_types": [kind], "wait_ms": 0,
            "capacity": capacity, "lease_ms": LEASE_MS, "request_id": format!("{QUEUE}-{}", self.made)});
        let (_, response) = self.api.ask("/work/claim", &claim)?;
        let work = &response["work"];
        Some((work["work_id"].as_str()?.to_owned(), work["token"].as_u64()?))
    }

    fn complete(&mut self, id: &str, token: u64) {
        self.api.ask("/work/complete", &json!({"work_id": id, "token": token}));
    }

    /// How long smaller jobs overtook each large one, and how long each long job was held, ms.
    fn finish(mut self) -> (Vec<u64>, Vec<u64>) {
        if let Some((id, token)) = self.held.take() {
            self.complete(&id, token);
        }
        if let Some(long) = self.long.take() {
            self.complete(&long.id, long.token);
            self.held_ms.push(ms(long.time));
        }
        self.passed_ms.extend(self.great.take().map(|great| ms(great.time)));
        (self.passed_ms, self.held_ms)
    }
}

/// The number in an id.
fn number(id: &str) -> u64 {
    id.rsplit('-').next().and_then(|number| number.parse().ok()).unwrap_or(0)
}

fn ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
