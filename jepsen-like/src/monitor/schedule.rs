//! A schedule that adds a job per second during the run, and the check of its times (S21).

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    sync::atomic::Ordering,
    time::{Duration, Instant},
};

use hyper::Method;
use jepsen_like::watch::{Record, ScheduleRecord};
use jiff::Timestamp;
use serde_json::{Value, json};

use super::failover_client::now_ms;
use crate::{
    background::BackgroundThread,
    cluster::{Cluster, ControlClient},
    exit::RunError,
    recorder::Recorder,
};

const SCHEDULE: &str = "/schedules/tick";
/// Its jobs stay in a queue that no client claims from.
pub(crate) const QUEUE: &str = "times";
const PERIOD_MS: u64 = 1_000;
/// The interval for polling the schedule's next run time.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const LIMIT: Duration = Duration::from_millis(700);
/// How long to wait for due runs after all faults are healed.
const CATCHING_UP: Duration = Duration::from_secs(10);
const NOT_FOUND: u16 = 404;

/// Monitors a running schedule.
pub(crate) struct JobScheduleMonitor {
    /// When it was first asked for, and its next time in the response. It may have had times between the two.
    asked_at: u64,
    first_ms: u64,
    /// The longest time by which a job was early, ms.
    ahead_ms: BackgroundThread<u64>,
}

impl JobScheduleMonitor {
    /// Sets the schedule; `None` in a release without schedules.
    pub(crate) fn start(cluster: &Cluster) -> Result<Option<Self>, RunError> {
        let nodes: Vec<SocketAddr> = cluster.nodes.iter().map(|node| node.http).collect();
        let put = |path: &str, body: &Value| {
            let body = body.to_string().into();
            cluster.control.call(nodes[0], Method::PUT, path, body, LIMIT).ok()
        };
        let set = json!({"every_ms": PERIOD_MS, "missed": "all", "missed_max": 1000,
            "job": {"queue": QUEUE, "work_type": QUEUE, "payload": {}}});
        let asked_at = now_ms();
        let response = cluster.eventually("a schedule is set", || {
            put(&format!("/queues/{QUEUE}"), &json!({"private": true}))
                .filter(|response| response.status < 300)?;
            let response = put(SCHEDULE, &set)?;
            (response.status < 300 || response.status == NOT_FOUND).then_some(response)
        })?;
        let Some(first_ms) = next_ms(&response.json()) else { return Ok(None) };
        let ahead_ms = BackgroundThread::start("times", move |is_over| {
            let mut ahead_ms = 0;
            let Ok(control) = ControlClient::new() else { return ahead_ms };
            while !is_over.load(Ordering::Relaxed) {
                for node in &nodes {
                    let next = control.get(*node, SCHEDULE).as_ref().and_then(next_ms);
                    // The previous time must have its job by now.
                    let last = next.map(|next| next - PERIOD_MS).filter(|last| *last >= first_ms);
                    ahead_ms = ahead_ms.max(last.unwrap_or(0).saturating_sub(now_ms()));
                }
                std::thread::sleep(POLL_INTERVAL);
            }
            ahead_ms
        })?;
        Ok(Some(Self { asked_at, first_ms, ahead_ms }))
    }

    /// Pauses the schedule once it has caught up, and writes down which times have a job.
    pub(crate) fn finish(self, cluster: &Cluster, recorder: &Recorder) -> Result<(), RunError> {
        let (control, node) = (&cluster.control, cluster.nodes[0].http);
        let begun = Instant::now();
        let has_caught_up = || {
            let next = control.get(node, SCHEDULE).as_ref().and_then(next_ms);
            next.is_some_and(|next| next + PERIOD_MS > now_ms())
        };
        while !has_caught_up() && begun.elapsed() < CATCHING_UP {
            std::thread::sleep(POLL_INTERVAL);
        }
        cluster.eventually("the schedule is paused", || {
            let paused = control.post(node, &format!("{SCHEDULE}/pause"), &json!({})).ok()?;
            paused.is_ok().then_some(())
        })?;
        let until_ms = now_ms();
        let jobs =
            cluster.eventually("the jobs of the schedule are listed", || jobs(control, node))?;
        let ahead_ms = self.ahead_ms.finish().unwrap_or(0);
        let first_ms =
            jobs.iter().copied().filter(|at| *at >= self.asked_at).fold(self.first_ms, u64::min);
        recorder.watch(|t| {
            let (schedule, period_ms) = ("tick".to_owned(), PERIOD_MS);
            Some(Record::Times(ScheduleRecord {
                t,
                schedule,
                period_ms,
                first_ms,
                until_ms,
                ahead_ms,
                jobs,
            }))
        });
        Ok(())
    }
}

/// The times that have a job; one that has two stands there twice.
fn jobs(control: &ControlClient, node: SocketAddr) -> Option<Vec<u64>> {
    let (mut times, mut ids) = (Vec::new(), BTreeSet::new());
    let mut after = String::new();
    loop {
        let path = format!("/work/list?queue={QUEUE}&tag=schedule:tick&limit=1000{after}");
        let page = control.get(node, &path)?;
        for job in page["items"].as_array()? {
            let id = job["work_id"].as_str()?;
            let time: Timestamp = id.strip_prefix("tick:")?.parse().ok()?;
            if ids.insert(id.to_owned()) {
                times.push(time.as_millisecond().try_into().ok()?);
            }
        }
        let Some(next) = page["next"].as_str() else { return Some(times) };
        after = format!("&after={next}");
    }
}

/// The time that the schedule waits for.
fn next_ms(response: &Value) -> Option<u64> {
    response["schedule"]["times_ms"][0].as_u64()
}
