//! Wall clocks that are hours off on a minority, in the server's test build: after a step on the leader, or from a boot on.
//!
//! Each fault first creates jobs and an access token that are due in half an hour, by the harness's own clock. Afterwards none
//! of them may have started or expired (S9, S23 and S29).

use std::{thread::sleep, time::Duration};

use hyper::Method;
use jepsen_like::random::SeededRng;
use jiff::Timestamp;
use rustix::process::Signal;
use serde_json::{Value, json};

use super::{ActiveFault, FaultEvidence, FaultParams, StartedFault, scripted};
use crate::{
    cluster::{Cluster, FaultSetting, FaultTarget},
    exit::RunError,
};

/// The private queue with a maximum age.
pub(crate) const AGED_QUEUE: &str = "aged";

const HOUR_MS: i64 = 3_600_000;
/// The errors of a clock, ms. Most are ahead, because only those can make a deadline pass.
const OFFSETS_MS: [i64; 4] = [HOUR_MS, 3 * HOUR_MS, 8 * HOUR_MS, -8 * HOUR_MS];
/// The time until the deadlines, ms: longer than any fault, and shorter than any offset.
const WAIT_MS: i64 = HOUR_MS / 2;

/// How much later the rest of a bare majority starts after an outage, so that a node with a wrong clock often leads.
const HEAD_START: Duration = Duration::from_millis(300);
/// The time in which the nodes compare their clocks twice.
const TWO_COMPARISONS: Duration = Duration::from_millis(2_500);
/// How long a process may take to end.
const EXIT_LIMIT: Duration = Duration::from_secs(5);
const UNAUTHORIZED: u16 = 401;

/// Steps the wall clock of the leader.
pub(super) fn step(cluster: &mut Cluster, params: &FaultParams) -> Result<StartedFault, RunError> {
    let deadlines = Deadlines::create(cluster)?;
    let leader = cluster.eventually("all nodes know the leader", || cluster.leader())?;
    cluster.order(leader, FaultSetting::WallOffset, offset_ms(params))?;

    let fault = WrongClockFault { wrong: vec![leader], late: None, deadlines };
    Ok(StartedFault::new(cluster, &[leader], fault))
}

/// Restarts a minority with a wrong clock. Three of four times the whole cluster stops, and only a bare majority starts before
/// the fault ends.
pub(super) fn boot(cluster: &mut Cluster, params: &FaultParams) -> Result<StartedFault, RunError> {
    let deadlines = Deadlines::create(cluster)?;
    // The leader has the longest log, so it can win the next election.
    let leader = cluster.eventually("all nodes know the leader", || cluster.leader())?;
    let count = cluster.nodes.len();
    let mut stopped: Vec<usize> = (0..count).map(|rank| (leader + rank) % count).collect();
    let minority = (count - 1) / 2;
    let is_outage = params.hits_leader || params.coin();
    if !is_outage {
        stopped.truncate(minority);
    }
    let (early, late) = stopped.split_at(stopped.len().min(count / 2 + 1));
    let (wrong, right) = early.split_at(minority);

    for node in &stopped {
        cluster.process_of(FaultTarget::Node(*node))?.signal(Signal::KILL)?;
    }
    for node in &stopped {
        cluster.process_of(FaultTarget::Node(*node))?.wait_exit(EXIT_LIMIT);
    }

    for node in wrong {
        cluster.order(*node, FaultSetting::WallOffset, offset_ms(params))?;
        cluster.restart(FaultTarget::Node(*node))?;
    }
    sleep(HEAD_START);
    for node in right {
        cluster.restart(FaultTarget::Node(*node))?;
    }
    cluster
        .eventually("the nodes that have started know a leader", || cluster.leader_among(early))?;

    let fault = WrongClockFault { wrong: wrong.to_vec(), late: Some(late.to_vec()), deadlines };
    Ok(StartedFault::new(cluster, &stopped, fault))
}

fn offset_ms(params: &FaultParams) -> i64 {
    *SeededRng::of(params.number).one_of(&OFFSETS_MS)
}

struct WrongClockFault {
    /// The nodes whose clocks are wrong.
    wrong: Vec<usize>,
    /// The nodes that start only when the fault ends; `None` after a step.
    late: Option<Vec<usize>>,
    deadlines: Deadlines,
}

impl ActiveFault for WrongClockFault {
    fn end(self: Box<Self>, cluster: &mut Cluster) -> Result<FaultEvidence, RunError> {
        if let Some(late) = &self.late {
            for node in late {
                cluster.restart(FaultTarget::Node(*node))?;
            }
            cluster.wait_up("the late nodes start")?;
            // The guarantees exclude a second outage before a majority has agreed, if a clock is behind.
            sleep(TWO_COMPARISONS);
        }

        let mut was_read = true;
        for node in &self.wrong {
            was_read &= cluster.effects(*node, FaultSetting::WallOffset).unwrap_or(0) > 0;
            cluster.withdraw(*node, FaultSetting::WallOffset);
        }

        let early = self.deadlines.passed(cluster)?;
        Ok(if !early.is_empty() {
            FaultEvidence::Misbehaved(format!("deadlines passed early: {}", early.join(", ")))
        } else if was_read {
            FaultEvidence::InForce
        } else {
            FaultEvidence::None("no node read the clock".to_owned())
        })
    }
}

/// A job with each kind of deadline, and an access token that expires.
struct Deadlines {
    /// The name of the token, and the start of each job's id.
    name: String,
}

/// The field that sets a job's deadline, and the job's state until then.
const JOBS: [(&str, &str); 4] = [
    ("delay_ms", "scheduled"),
    ("run_at_ms", "scheduled"),
    ("expires_in_ms", "pending"),
    ("max_age_ms", "pending"),
];

impl Deadlines {
    fn create(cluster: &Cluster) -> Result<Self, RunError> {
        scripted::prepare(cluster)?;
        let settings = json!({"private": true, "max_age_ms": WAIT_MS});
        call(cluster, &Method::PUT, &format!("/queues/{AGED_QUEUE}"), &settings)?;

        let now_ms = Timestamp::now().as_millisecond();
        let deadlines = Self { name: format!("deadline-{now_ms}") };
        for (field, _) in JOBS {
            let mut job = json!({
                "work_id": deadlines.job(field),
                "queue": scripted::QUEUE,
                "work_type": scripted::QUEUE,
                "payload": {},
            });
            match field {
                "max_age_ms" => job["queue"] = AGED_QUEUE.into(),
                "run_at_ms" => job[field] = (now_ms + WAIT_MS).into(),
                _ => job[field] = WAIT_MS.into(),
            }
            call(cluster, &Method::POST, "/work/add", &job)?;
        }

        let token = json!({
            "name": deadlines.name,
            "scopes": ["read"],
            "secret": deadlines.secret(),
            "expires_in_ms": WAIT_MS,
            "request_id": deadlines.name,
        });
        call(cluster, &Method::POST, "/tokens", &token)?;
        Ok(deadlines)
    }

    /// The kinds of deadlines that have passed.
    fn passed(&self, cluster: &Cluster) -> Result<Vec<&'static str>, RunError> {
        let mut passed = Vec::new();
        for (field, state) in JOBS {
            let path = format!("/work/get/{}", self.job(field));
            if call(cluster, &Method::GET, &path, &Value::Null)?["state"] != state {
                passed.push(field);
            }
        }

        // The first node has the token, because it has served those reads.
        let status = cluster.eventually("an access token is tried", || {
            let node = cluster.nodes[0].http;
            let status = cluster.control.status_with(node, "/work/status", self.secret()).ok()?;
            (status < 300 || status == UNAUTHORIZED).then_some(status)
        })?;
        if status == UNAUTHORIZED {
            passed.push("an access token");
        }
        Ok(passed)
    }

    fn job(&self, field: &str) -> String {
        format!("{}-{field}", self.name)
    }

    fn secret(&self) -> String {
        format!("q0_{:-<32}", self.name)
    }
}

/// Repeats a call to the first node until it succeeds, and returns the response.
fn call(cluster: &Cluster, method: &Method, path: &str, body: &Value) -> Result<Value, RunError> {
    cluster.eventually(&format!("{method} {path} succeeds"), || {
        let response = cluster.call_locally(0, (method.clone(), path), body)?;
        (response.status < 300).then(|| response.json())
    })
}
