//! A client that runs jobs that resume (S32), in a private queue. The other checkers don't see its jobs.

use std::{
    collections::BTreeMap,
    sync::atomic::Ordering::Relaxed,
    time::{Duration, Instant},
};

use hyper::Method;
use jepsen_like::{
    checker::Verdict,
    watch::{Record, ResumeCall, ResumingJobRecord, SavedValueChecker},
};
use serde_json::{Value, json};

use super::failover_client::{FailoverClient, LIMIT};
use crate::{
    background::BackgroundThread,
    cluster::{Cluster, ControlClient},
    exit::RunError,
    recorder::Recorder,
};

/// The queue, and the type of its jobs.
pub(super) const QUEUE: &str = "resuming";
const LEASE_MS: u64 = 2_000;
/// The pause after each call.
const PAUSE: Duration = Duration::from_millis(50);
/// How long the client may go on in the healed cluster, if the faults have left a part of S32 untested.
const CATCHING_UP: Duration = Duration::from_mins(1);
/// The lease during that time. It lasts for a whole attempt on a slow machine too.
const LONG_LEASE_MS: u64 = 30_000;

/// The running client.
pub(crate) struct ResumingTraffic(BackgroundThread<ResumingClient>);

impl ResumingTraffic {
    /// Creates the queue and starts the thread.
    pub(crate) fn start(cluster: &Cluster) -> Result<Self, RunError> {
        let nodes: Vec<_> = cluster.nodes.iter().map(|node| node.http).collect();
        cluster.eventually("the queue of resuming jobs is created", || {
            let (path, body) = (format!("/queues/{QUEUE}"), json!({"private": true}).to_string());
            let response =
                cluster.control.call(nodes[0], Method::PUT, &path, body.into(), LIMIT).ok()?;
            response.is_ok().then_some(())
        })?;
        let api = FailoverClient::new(ControlClient::new()?, nodes, 0);
        let mut client = ResumingClient { api, jobs: BTreeMap::new() };
        let thread = BackgroundThread::start(QUEUE, move |is_over| {
            while !is_over.load(Relaxed) {
                client.round(LEASE_MS, || is_over.load(Relaxed));
            }
            client
        })?;
        Ok(Self(thread))
    }

    /// Ends the thread.
    pub(crate) fn stop(self) -> ResumingClient {
        self.0.finish().expect("the client of resuming jobs doesn't panic")
    }
}

/// The client, and its calls by job.
pub(crate) struct ResumingClient {
    api: FailoverClient,
    jobs: BTreeMap<String, ResumingJobRecord>,
}

impl ResumingClient {
    /// Reads each job once more, cancels it, and records its calls. The cluster must be healed.
    pub(crate) fn finish(mut self, cluster: &Cluster, recorder: &Recorder) -> Result<(), RunError> {
        let begun = Instant::now();
        let is_over = || begun.elapsed() > CATCHING_UP;
        while self.is_untested() && !is_over() {
            self.round(LONG_LEASE_MS, is_over);
        }
        for (job, mut record) in self.jobs {
            let saved = cluster.eventually("a job's saved values are read", || {
                send(&mut self.api, &job, &ResumeCall::ReadSaved)
            })?;
            record.calls.push((ResumeCall::ReadSaved, Some(saved)));
            self.api.ask("/work/cancel", &json!({"work_id": job}));
            recorder.watch(|_| Some(Record::Resumed(record)));
        }
        Ok(())
    }

    fn is_untested(&self) -> bool {
        let mut checker = SavedValueChecker::default();
        self.jobs.values().for_each(|record| checker.on_job(record));
        checker.finish().is_none_or(|result| matches!(result.verdict, Verdict::Unknown { .. }))
    }

    /// Runs one attempt, or adds a job if none is ready.
    fn round(&mut self, lease_ms: u64, is_over: impl Fn() -> bool) {
        std::thread::sleep(PAUSE);
        self.api.move_on();
        let claim =
            json!({"node_id": QUEUE, "wait_ms": 0, "queues": [QUEUE], "lease_ms": lease_ms});
        let Some((true, response)) = self.api.ask("/work/claim", &claim) else { return };
        let work = &response["work"];
        let Some((job, token)) = work["work_id"].as_str().zip(work["token"].as_u64()) else {
            let job = format!("{QUEUE}-{}", self.jobs.len());
            let add = json!({"work_id": job, "queue": QUEUE, "work_type": QUEUE, "payload": 1, "max_attempts": 1000});
            self.api.ask("/work/add", &add);
            return;
        };
        let record = self.jobs.entry(job.to_owned()).or_default();
        job.clone_into(&mut record.job);
        for call in record.begin_attempt(token).into_iter().take_while(|_| !is_over()) {
            let response = send(&mut self.api, job, &call);
            record.calls.push((call, response));
            std::thread::sleep(PAUSE);
        }
    }
}

/// Makes a call. Returns the response of a success.
fn send(api: &mut FailoverClient, job: &str, call: &ResumeCall) -> Option<Value> {
    let (path, mut body) = match call {
        ResumeCall::Step(token, step, value) => {
            ("/work/save", json!({"token": token, "step": step, "value": value}))
        }
        ResumeCall::Checkpoint(token, number, value) => {
            ("/work/save", json!({"token": token, "number": number, "value": value}))
        }
        ResumeCall::Receive(token, topic) => (
            "/work/wait",
            json!({"token": token, "name": topic, "workflow": true, "topics": [topic]}),
        ),
        ResumeCall::Send(topic, value) => {
            ("/work/send", json!({"topic": topic, "key": topic, "value": value}))
        }
        ResumeCall::ReadSaved => return read_saved(api, job),
        ResumeCall::ReadState => {
            let (is_ok, response) = api.get(&format!("/work/get/{job}"))?;
            return is_ok.then(|| json!({"state": response["state"]}));
        }
        ResumeCall::Grant(_) => return None,
    };
    body["work_id"] = job.into();
    api.ask(path, &body).and_then(|(is_ok, response)| is_ok.then_some(response))
}

/// Reads a job's saved values, and adds its `unread_messages`.
fn read_saved(api: &mut FailoverClient, job: &str) -> Option<Value> {
    // A job that is gone has lost its values.
    let mut read = |path: &str| {
        let (is_ok, response) = api.get(&format!("{path}/{job}"))?;
        (is_ok || response["code"] == "not_found").then_some(response)
    };
    let summary = read("/work/get")?;
    let mut saved = read("/work/saved")?;
    saved["unread_messages"] = summary["saved"]["unread_messages"].clone();
    Some(saved)
}
