//! Every job with steps or waits in the data of release 0.7 finishes after the upgrade steps, and repeats no saved step.
//!
//! The worker here follows today's protocol: it asks before each new call, and calls `receive` where 0.7 called `wait_for`.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use crate::{
    data,
    harness::{Server, User},
    programs::built,
    release::Release,
    transcript::{Named, ask},
};

/// The queues of those jobs and of their children.
const QUEUES: [&str; 10] = [
    "flows",
    "early",
    "workflows",
    "parents",
    "sagas",
    "tasks",
    "timed-parents",
    "parts",
    "pages",
    "dates",
];

/// What the jobs wait for: an operator, or the programs that used to send signals.
const INPUT: [&str; 7] = [
    r#"POST /work/wake {"work_id":"sleeping","name":"packing"}"#,
    r#"POST /work/wake {"work_id":"strict-sleeping","name":"cool-off"}"#,
    r#"POST /work/send {"work_id":"waiting","topic":"approval","value":"yes"}"#,
    r#"POST /work/send {"work_id":"receiving","topic":"reject","value":"too dear"}"#,
    r#"POST /work/retry {"work_id":"halfway"}"#,
    r#"POST /work/retry {"work_id":"strict-stopped"}"#,
    r#"POST /work/change {"work_id":"task-with-steps","delay_ms":0}"#,
];

/// A call in a job's function.
enum Call {
    /// A step whose outcome the release has saved.
    SavedStep(&'static str),
    /// A step that must run once.
    NewStep(&'static str),
    Sleep(&'static str),
    /// A name, a topic, and the value of the message that it must return; `None` for a timeout.
    Receive(&'static str, &'static str, Option<Value>),
    /// A name, and the page that the release hasn't added.
    Children(&'static str, Option<Value>),
}

/// The function of each job, by its id.
fn functions() -> BTreeMap<&'static str, Vec<Call>> {
    use Call::{Children, NewStep, Receive, SavedStep, Sleep};
    let was_signal = |name, value| Receive(name, name, Some(value));
    let last_page = json!({"total": 2, "digest": "d2", "offset": 1, "items": [{"queue": "pages"}]});
    let coffee = json!(["coffee", "0123456789".repeat(26)]);
    BTreeMap::from([
        (
            "saving",
            vec![
                SavedStep("reserve"),
                SavedStep("étape 2/3"),
                was_signal("read", json!("first")),
                Receive("missed", "missed", None),
                // The unread signal doesn't hold up a step before its wait.
                NewStep("pack"),
                was_signal("unread", json!("second")),
            ],
        ),
        ("sleeping", vec![Sleep("packing"), NewStep("ship")]),
        ("waiting", vec![SavedStep("ask"), was_signal("approval", json!("yes")), NewStep("ship")]),
        ("halfway", vec![SavedStep("reserve"), SavedStep("charge"), SavedStep("ship")]),
        ("early", vec![NewStep("ask"), was_signal("approval", json!({"by": "bob"}))]),
        (
            "workflow",
            vec![
                SavedStep("ship"),
                Receive("cart-1", "add", Some(json!("tea"))),
                SavedStep("refund"),
                NewStep("notify"),
                Receive("cart-2", "add", Some(coffee)),
                Receive("cart-3", "pay", Some(Value::Null)),
            ],
        ),
        (
            "receiving",
            vec![Receive("decision", "reject", Some(json!("too dear"))), NewStep("tell")],
        ),
        ("closed-mailbox", vec![Receive("last", "add", None), NewStep("check-out")]),
        ("parent", vec![Children("parts", None), NewStep("assemble")]),
        ("paging", vec![Children("pages", Some(last_page)), NewStep("bind")]),
        ("timed-parent", vec![Children("dates", None), NewStep("sort")]),
        (
            "refunding",
            vec![SavedStep("charge"), SavedStep("ship"), SavedStep("refund"), NewStep("apologize")],
        ),
        ("strict-stopped", vec![SavedStep("charge"), NewStep("ship")]),
        (
            "strict-sleeping",
            vec![
                SavedStep("charge"),
                Sleep("cool-off"),
                was_signal("approval", json!({"by": "ann"})),
                NewStep("ship"),
            ],
        ),
        (
            "awaiting-signal",
            vec![
                SavedStep("charge"),
                was_signal("address", json!("Main Street")),
                // The message was sent before the upgrade, and wakes the job at the switch.
                was_signal("approval", json!("a message")),
                NewStep("ship"),
            ],
        ),
        // It doesn't call `apologize`, which followed the failure that a retry has forgotten.
        ("retried-only", vec![SavedStep("charge"), NewStep("invoice"), NewStep("ship")]),
        ("task-with-steps", vec![SavedStep("render"), NewStep("mail")]),
    ])
}

#[test]
fn workflows_in_the_log_of_0_7_finish_and_repeat_no_step() {
    finish_all("killed");
}

#[test]
#[ignore = "slow"]
fn workflows_in_a_snapshot_or_a_backup_of_0_7_finish_and_repeat_no_step() {
    finish_all("stopped");
    finish_all("backup");
}

fn finish_all(stored: &str) {
    let release = Release::all().into_iter().find(|release| release.log_version() == 9).unwrap();
    let mut user = User::from_queue(built());
    let server = data::open(&mut user, &release, stored).unwrap();
    let api = Api { server, user };
    let functions = functions();

    let jobs = api.jobs();
    let has_saved = |job: &&Value| job["saved"].is_object() && job["queue"] != "batches";
    let ids = jobs.iter().filter(has_saved).map(|job| job["work_id"].as_str().unwrap());
    assert_eq!(ids.collect::<BTreeSet<_>>(), functions.keys().copied().collect());

    // The old workers are drained.
    let is_ours = |job: &&Value| QUEUES.iter().any(|queue| job["queue"] == *queue);
    let is_leased = |job: &&Value| job["state"] == "claimed" || job["state"] == "running";
    for job in jobs.iter().filter(is_ours).filter(is_leased) {
        api.settle("release", job, json!({}));
    }
    for line in INPUT {
        api.call(line);
    }

    let executed = work_until_idle(&api, &functions);
    for (id, calls) in &functions {
        let job = api.call(&format!("GET /work/get/{id}"));
        assert_eq!(job["state"], "completed", "{stored}: {job}");
        let new_steps = calls.iter().filter_map(|call| match call {
            Call::NewStep(name) => Some(*name),
            _ => None,
        });
        let steps = executed.get(*id).cloned().unwrap_or_default();
        assert_eq!(steps, new_steps.collect::<Vec<_>>(), "{stored}: {id}");
    }
}

/// Runs jobs until none is ready. Returns the steps that were executed, by the job's id.
fn work_until_idle(
    api: &Api,
    functions: &BTreeMap<&str, Vec<Call>>,
) -> BTreeMap<String, Vec<&'static str>> {
    let claim = json!({"node_id": "new", "queues": QUEUES, "lease_ms": "10m"});
    let mut executed = BTreeMap::<_, Vec<_>>::new();
    for _ in 0..100 {
        let work = api.call(&format!("POST /work/claim {claim}"))["work"].take();
        let Some(id) = work["work_id"].as_str() else { return executed };
        match functions.get(id) {
            Some(calls) => {
                executed.entry(id.to_owned()).or_default().extend(Run::new(api, &work).play(calls));
            }
            None => drop(api.settle("complete", &work, json!({"result": "of a child"}))),
        }
    }
    panic!("the jobs don't come to an end: {executed:?}");
}

/// One attempt at a job.
struct Run<'a> {
    api: &'a Api,
    work: &'a Value,
    saved: Value,
    called: Vec<(&'static str, &'static str)>,
    executed: Vec<&'static str>,
}

impl<'a> Run<'a> {
    fn new(api: &'a Api, work: &'a Value) -> Self {
        assert_eq!(work["has_saved"], true, "{work}");
        let (id, token) = (work["work_id"].as_str().unwrap(), &work["token"]);
        let saved =
            api.call(&format!("GET /work/saved/{id}?token={token}&workflow=true&messages=true"));
        Self { api, work, saved, called: Vec::new(), executed: Vec::new() }
    }

    /// Makes the calls until the job is suspended or complete. Returns the steps that it has executed.
    fn play(mut self, calls: &[Call]) -> Vec<&'static str> {
        if calls.iter().all(|call| self.make(call).is_some()) {
            self.proceed(json!({}));
            self.settle("complete", json!({}));
        }
        self.executed
    }

    /// Returns `None` if the call has suspended the job.
    fn make(&mut self, call: &Call) -> Option<()> {
        match call {
            Call::SavedStep(name) | Call::NewStep(name) => self.step(name),
            Call::Sleep(name) => {
                let woken = self.wait(name, json!({"sleep": true, "timeout_ms": "18000d"}))?;
                assert_eq!(woken["status"], "signalled", "{}", self.work);
            }
            Call::Receive(name, topic, value) => {
                let received = self.wait(name, json!({"topics": [topic]}))?;
                let message = value.as_ref().map(|value| json!({"topic": topic, "value": value}));
                assert_eq!(received["value"], json!(message), "{name} of {}", self.work);
            }
            Call::Children(name, page) => {
                if let Some(mut page) = page.clone() {
                    page["name"] = json!(name);
                    self.settle("children", page);
                }
                let set = self.wait(name, json!({}))?;
                assert_eq!(set["value"]["unfinished"], 0, "{name} of {}", self.work);
            }
        }
        Some(())
    }

    fn step(&mut self, name: &'static str) {
        let has_value = self.saved["steps"].get(name).is_some();
        if !has_value && self.saved["errors"][name]["final"] != true {
            self.proceed(json!({"step": name}));
            self.executed.push(name);
            self.settle("save", json!({"step": name, "workflow": true, "value": "new"}));
        }
        self.called.push(("step", name));
    }

    /// The status and the value of a wait; `None` if it has suspended the job.
    fn wait(&mut self, name: &'static str, mut request: Value) -> Option<Value> {
        let mut outcome = self.saved["waits"][name].clone();
        if outcome.is_null() {
            self.proceed(json!({"wait": name}));
        }
        if outcome["read"] != true {
            request["name"] = json!(name);
            request["workflow"] = json!(true);
            outcome = self.settle("wait", request);
        }
        self.called.push(("wait", name));
        (outcome["status"] != "waiting").then_some(outcome)
    }

    fn proceed(&self, mut request: Value) {
        request["called"] = json!(self.called);
        let response = self.settle("proceed", request);
        assert_eq!(response["status"], "allowed", "{response}");
    }

    fn settle(&self, verb: &str, body: Value) -> Value {
        self.api.settle(verb, self.work, body)
    }
}

/// A server with the release's data.
struct Api {
    server: Server,
    user: User,
}

impl Api {
    /// Makes a call that must succeed.
    fn call(&self, line: &str) -> Value {
        let step = ask(&self.user, self.server.port, [line], &mut Named::new()).remove(0);
        assert_eq!(step.code, Some(200), "{step:?}");
        step.answer
    }

    /// Makes a call with the token of this job.
    fn settle(&self, verb: &str, work: &Value, mut body: Value) -> Value {
        body["work_id"] = work["work_id"].clone();
        body["token"] = work["token"].clone();
        self.call(&format!("POST /work/{verb} {body}"))
    }

    /// All jobs, with what they have saved.
    fn jobs(&self) -> Vec<Value> {
        let list = self.call("GET /work/list?limit=1000");
        let ids = list["items"].as_array().unwrap().iter().map(|job| &job["work_id"]);
        ids.map(|id| self.call(&format!("GET /work/get/{}", id.as_str().unwrap()))).collect()
    }
}
