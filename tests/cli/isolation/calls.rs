//! Random calls of both sides, and the worlds in which they are made. All names of a world have its mark in place of `@`.

use std::collections::BTreeMap;

use rand::{RngExt as _, rngs::StdRng, seq::IndexedRandom as _};
use serde_json::{Value, json};

use super::site::{Connection, Fixture};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Tenant {
    A,
    B,
}

#[derive(Debug)]
pub(super) struct Call {
    side: Tenant,
    path: String,
    /// `null` for a `GET`.
    body: Value,
    /// The number of the side's own grant whose job and token the call names.
    grant: Option<usize>,
}

pub(super) struct World {
    mark: String,
    b_has_all: bool,
    connections: [Connection; 2],
    operator: Connection,
    /// The job and the token of each grant to each side.
    grants: [Vec<(String, Value)>; 2],
    owners: BTreeMap<String, Tenant>,
}

impl World {
    pub(super) fn new(site: &Fixture, name: &str, b_has_all: bool) -> Self {
        let (mark, mut operator) = (format!("-{name}-"), site.connect("all"));
        let schedule = json!({"cron": "0 0 29 2 *", "job": {"queue": format!("b{mark}1")}});
        operator.send("PUT", &format!("/schedules/s{mark}"), &schedule);
        let connections = [site.connect("a"), site.connect(if b_has_all { "all" } else { "b" })];
        Self { mark, b_has_all, connections, operator, grants: [vec![], vec![]], owners: [].into() }
    }

    /// Whether the call adds a job under an id that the other side has taken.
    pub(super) fn is_taken(&self, call: &Call) -> bool {
        call.new_id().is_some_and(|id| self.is_foreign(id, call.side))
    }

    fn is_foreign(&self, id: &str, side: Tenant) -> bool {
        self.owners.get(id).is_some_and(|owner| *owner != side)
    }

    /// Makes a call. Returns its answer without what differs between worlds.
    pub(super) fn make(&mut self, call: &Call) -> Value {
        let (side, mut body) = (call.side as usize, call.body.clone());
        if let Some(grant) = call.grant {
            let (job, token) = self.grants[side][grant].clone();
            let lease = if body["items"].is_array() { &mut body["items"][0] } else { &mut body };
            (lease["work_id"], lease["token"]) = (job.into(), token);
        }
        let body = replaced(&body, "@", &self.mark);
        let is_run = call.path.starts_with("/schedules");
        let connection = if is_run { &mut self.operator } else { &mut self.connections[side] };
        let method = if body.is_null() { "GET" } else { "POST" };
        let response = connection.send(method, &call.path.replace('@', &self.mark), &body);
        let response = replaced(&response, &self.mark, "@");
        let id_of = |job: &Value| job["work_id"].as_str().map(str::to_owned);
        if response["status"] == "claimed" {
            let jobs = response["items"].as_array().unwrap().iter();
            self.grants[side].extend(jobs.map(|job| (id_of(job).unwrap(), job["token"].clone())));
        }
        let added = if response["status"] == "added" { &response } else { &response["then"][0] };
        // A merged add takes its own id, too. A repeated completion adds nothing.
        let is_repeat = response["status"] == "completed" && response["duplicate"] == true;
        let own = call.new_id().filter(|_| added.is_object() && !is_repeat).map(str::to_owned);
        self.owners.extend(id_of(added).into_iter().chain(own).map(|id| (id, call.side)));
        comparable(response)
    }
}

fn replaced(value: &Value, from: &str, to: &str) -> Value {
    serde_json::from_str(&value.to_string().replace(from, to)).unwrap()
}

/// Removes revisions, fencing tokens and times, and the end of the id that a schedule's job gets if its own is taken.
fn comparable(value: Value) -> Value {
    let differs = |name: &str| {
        name == "rev" || ["token", "_at_ms", "_in_ms"].iter().any(|end| name.ends_with(end))
    };
    match value {
        Value::Array(items) => items.into_iter().map(comparable).collect(),
        Value::Object(fields) => {
            let fields = fields.into_iter().filter(|(name, _)| !differs(name));
            fields.map(|(name, value)| (name, comparable(value))).collect()
        }
        Value::String(text) => {
            let short = |word: &str| {
                let parts = if word.starts_with("s@:") { 2 } else { usize::MAX };
                word.trim_end_matches('.').split(':').take(parts).collect::<Vec<_>>().join(":")
            };
            text.split(' ').map(short).collect::<Vec<_>>().join(" ").into()
        }
        other => other,
    }
}

/// The choices for one call.
struct CallGenerator<'draw> {
    rng: &'draw mut StdRng,
    side: Tenant,
    world: &'draw World,
    step: usize,
}

impl Call {
    /// The id of the job that the call adds.
    fn new_id(&self) -> Option<&str> {
        let new = if self.path == "/work/add" { &self.body } else { &self.body["then"][0] };
        new["work_id"].as_str()
    }

    /// Draws the next call of a side in the world that has both.
    pub(super) fn draw(rng: &mut StdRng, side: Tenant, world: &World, step: usize) -> Self {
        let mut draw = CallGenerator { rng, side, world, step };
        let call = |path: &str, body| Self { side, path: path.to_owned(), body, grant: None };
        match draw.rng.random_range(0..28) {
            20 => call(&format!("/work/saved/{}?workflow=true", draw.id()), Value::Null),
            21 => call("/work/signal", json!({"work_id": draw.id(), "name": draw.name("n", 2)})),
            22 | 23 => {
                let (id, topic, key) = (draw.id(), draw.name("t", 2), draw.name("k", 3));
                call(
                    "/work/send",
                    json!({"work_id": id, "topic": topic, "value": step, "key": key}),
                )
            }
            0..6 => call("/work/add", draw.job()),
            6..10 => call("/work/claim_batch", draw.claim()),
            10 => call("/work/cancel", json!({"work_id": draw.id()})),
            11..14 => call(&format!("/work/get/{}?related=true", draw.id()), Value::Null),
            14 if side == Tenant::B => {
                call("/schedules/s@/run", json!({"request_id": format!("r@{}", step / 50)}))
            }
            // The id of one of the schedule's next runs.
            14 => {
                let id = format!("s@:r@{}", step / 50 + 1);
                call("/work/add", json!({"work_id": id, "queue": "a@1", "delay_ms": "1h"}))
            }
            _ => draw.for_holder(),
        }
    }
}

impl CallGenerator<'_> {
    fn name(&mut self, kind: &str, count: usize) -> String {
        format!("{kind}@{}", self.rng.random_range(0..count))
    }

    fn queue(&mut self) -> String {
        self.name(if self.side == Tenant::A { "a" } else { "b" }, 2)
    }

    /// A token for all queues sees the other side's jobs by right, so it doesn't name them.
    fn is_limited(&self) -> bool {
        self.side == Tenant::A || !self.world.b_has_all
    }

    /// One of the latest ids, whoever has it.
    fn id(&mut self) -> String {
        let id = format!("j@{}", self.step / 4 + self.rng.random_range(0..10));
        if self.is_limited() || !self.world.is_foreign(&id, self.side) { id } else { self.own_id() }
    }

    fn own_id(&self) -> String {
        format!("own@{}", self.step)
    }

    fn job(&mut self) -> Value {
        let id = if self.rng.random_bool(0.5) { self.id() } else { self.own_id() };
        let mut job =
            json!({"work_id": id, "queue": self.queue(), "lease_ms": "10m", "max_attempts": 2});
        for (field, chance, value) in [
            ("group", 0.4, json!(self.name("g", 6))),
            ("share", 0.2, json!(self.name("h", 2))),
            ("needs", 0.3, json!({"cores": 1})),
            ("depends_on", 0.2, json!([self.id()])),
            ("delay_ms", 0.05, json!("1h")),
        ] {
            if self.rng.random_bool(chance) {
                job[field] = value;
            }
        }
        if self.rng.random_bool(0.3) {
            job["unique"] = json!(self.name("u", 2));
            job["on_duplicate"] = json!(["skip", "follow", "replace"].choose(self.rng));
            // In the short form, these fields and those of placement would be the payload.
            job["payload"] = json!(self.step);
            job["share"] = json!(self.name("h", 4));
        }
        job
    }

    fn claim(&mut self) -> Value {
        let session = self.step / 40 + self.rng.random_range(1..3);
        json!({
            "node_id": self.name("w", 2),
            "session": self.rng.random_bool(0.6).then_some(session),
            "request_id": format!("r{}", self.step / 6),
            "queues": [self.queue()],
            "max": 2,
            "capacity": {"cores": 2},
            "dependencies": true,
        })
    }

    fn add_workflow_fields(&mut self, verb: &str, body: &mut Value) {
        match verb {
            "start" => body["unsaved"] = json!(true),
            "fail" => body["forget"] = json!([self.name("n", 2)]),
            "wait" => {
                (body["workflow"], body["topics"]) = (json!(true), json!([self.name("t", 2)]));
            }
            "save" => {
                (body["workflow"], body["value"]) = (json!(true), Value::Null);
                body["error"] = json!({"type": "E", "message": "no", "attempt": 1, "final": true});
            }
            _ => {}
        }
    }

    /// A call with one of the latest grants: of this side, or of the other one, with its true fencing token.
    fn for_holder(&mut self) -> Call {
        let verb = *[
            "start",
            "heartbeat",
            "complete",
            "complete",
            "fail",
            "release",
            "save",
            "wait",
            "restart",
        ]
        .choose(self.rng)
        .unwrap();
        let is_foreign = self.is_limited() && self.rng.random_bool(0.3);
        let grants = &self.world.grants[self.side as usize ^ usize::from(is_foreign)];
        let grant = grants.len().checked_sub(self.rng.random_range(1..4));
        let (job, token) = grant.map_or(("none@".into(), json!(1)), |grant| grants[grant].clone());
        let mut body = json!({"work_id": job, "token": token});
        match verb {
            "heartbeat" => body = json!({"node_id": self.name("w", 2), "items": [body]}),
            "complete" if self.rng.random_bool(0.4) => body["then"] = json!([self.job()]),
            "complete" => body["result"] = json!(self.step),
            "save" => (body["step"], body["value"]) = (json!(self.name("n", 2)), json!(self.step)),
            "wait" => body["name"] = json!(self.name("n", 2)),
            "restart" => body["value"] = json!(self.step),
            "fail" => body["retry_in_ms"] = json!(0),
            _ => {}
        }
        if self.rng.random_bool(0.5) {
            self.add_workflow_fields(verb, &mut body);
        }
        if matches!(verb, "fail" | "release") && self.rng.random_bool(0.5) {
            body["pause_share_ms"] = json!("1h");
        }
        let grant = grant.filter(|_| !is_foreign);
        Call { side: self.side, path: format!("/work/{verb}"), body, grant }
    }
}
