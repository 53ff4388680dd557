//! `POST /work/proceed`: a workflow keeps to one path, whatever code runs it. The rules have their own tests.

use std::sync::Arc;

use serde_json::{Value, json};

use crate::{
    disks::FakeMemory,
    support::{Reply, Setup, SkippingClock, TestNode, cluster, eventually, ids},
};

/// Longer than the delay of any stopped job, ms.
const LONGEST_DELAY_MS: u64 = 6 * 60_000;

/// One attempt at a workflow. It reports its calls, as a client does.
struct Run<'site> {
    site: &'site TestNode,
    work: Value,
    called: Vec<Value>,
}

impl<'site> Run<'site> {
    /// Adds the job `j`, which has one attempt, and claims it.
    async fn first(site: &'site TestNode) -> Self {
        site.until_upgraded().await;
        site.add(json!({"work_id": "j", "max_attempts": 1, "lease_ms": "10m"})).await;
        Self::next(site).await
    }

    /// Claims the next job that is due.
    async fn next(site: &'site TestNode) -> Self {
        let work = site.claim_soon().await;
        assert!(work.is_object(), "no job is due");
        Self { site, work, called: Vec::new() }
    }

    fn replaying(mut self, steps: &[&str]) -> Self {
        self.called.extend(steps.iter().map(|step| json!(["step", step])));
        self
    }

    async fn try_ask(&self, mut body: Value) -> Reply {
        body["work_id"] = self.work["work_id"].clone();
        body["token"] = self.work["token"].clone();
        if body["caught_up"].is_null() {
            body["called"] = json!(self.called);
        }
        self.site.post("/work/proceed", &body.to_string()).await
    }

    async fn ask(&self, body: Value) -> Value {
        let reply = self.try_ask(body).await;
        assert_eq!(reply.status, 200, "{reply:?}");
        reply.json()
    }

    async fn status(&self, body: Value) -> Value {
        self.ask(body).await["status"].clone()
    }

    /// Starts a step with several attempts, which must be allowed.
    async fn start(&mut self, step: &str) {
        let response = self.ask(json!({"step": step, "max_attempts": 3})).await;
        assert_eq!(response["status"], "allowed", "{response}");
        self.called.push(json!(["step", step]));
    }

    async fn succeed(&mut self, step: &str) {
        self.start(step).await;
        self.call("save", json!({"step": step, "workflow": true, "value": 1})).await;
    }

    async fn call(&self, verb: &str, body: Value) -> Value {
        self.site.settle(verb, &self.work, body).await
    }

    /// Charges, fails to ship, and starts the refund. A deploy then takes the worker away.
    async fn begin_refund(mut self) {
        self.succeed("charge").await;
        self.start("ship").await;
        let error = json!({"type": "NoStock", "message": "none left", "attempt": 1, "final": true});
        self.call("save", json!({"step": "ship", "workflow": true, "error": error})).await;
        self.start("refund").await;
        self.call("release", json!({})).await;
    }
}

async fn server_with_clock() -> (TestNode, Arc<SkippingClock>) {
    let clock = SkippingClock::start();
    let site = Setup { clock: clock.clone(), ..Setup::default() }.start().await;
    site.until_ready().await;
    (site, clock)
}

/// Runs the next job with code that has renamed `ship`, and so would ship a refunded order.
async fn stop_next(site: &TestNode) -> Value {
    let run = Run::next(site).await.replaying(&["charge"]);
    let response = run.ask(json!({"step": "dispatch"})).await;
    assert_eq!(response["status"], "stopped", "{response}");
    response
}

async fn problem(site: &TestNode) -> Option<Value> {
    let status = site.get("/status").await.json();
    let mut problems = status["troubles"].as_array().unwrap().iter();
    problems.find(|problem| problem["code"] == "workflows_stopped").cloned()
}

async fn saved(site: &TestNode) -> Value {
    site.get("/work/saved/j?workflow=true").await.json()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_held_run_keeps_its_job_until_another_branch_catches_up() {
    let site = TestNode::start().await;
    Run::first(&site).await.begin_refund().await;

    let run = Run::next(&site).await.replaying(&["charge"]);
    let before = site.job("j").await;
    let held = run.ask(json!({"step": "notify", "keep_lease": true})).await;
    assert_eq!(json!([held["status"], held["caught_up"]]), json!(["held", false]));
    assert!(held["reason"].as_str().unwrap().contains("began ship"), "{held}");
    let after = site.job("j").await;
    assert_eq!((&after["state"], &after["saved"]), (&before["state"], &before["saved"]));

    let run = run.replaying(&["ship", "refund"]);
    let allowed = run.ask(json!({"step": "notify", "keep_lease": true})).await;
    assert_eq!(json!([allowed["status"], allowed["caught_up"]]), json!(["allowed", true]));
    assert_eq!(allowed.get("reason"), None);
    assert_eq!(site.job("j").await["saved"]["started_steps"], json!(["refund", "notify"]));
}

#[tokio::test(flavor = "multi_thread")]
async fn every_server_shows_why_a_workflow_is_stopped() {
    let sites = cluster(Setup::three()).await;
    Run::first(&sites[0]).await.begin_refund().await;
    let reason = stop_next(&sites[1]).await["reason"].clone();
    for words in ["can't start dispatch", "began ship", "`changed`", "`queue retry j`"] {
        assert!(reason.as_str().unwrap().contains(words), "no {words}: {reason}");
    }

    for site in &sites {
        let job = site.job("j").await;
        let stopped = &job["saved"]["stopped"];
        assert_eq!(json!([job["attempt"], job["error"]]), json!([0, null]));
        assert_eq!(
            json!([stopped["missed"], stopped["call"], stopped["reason"]]),
            json!(["ship", "dispatch", reason])
        );
        assert!(stopped["since_ms"].as_u64() >= job["created_at_ms"].as_u64(), "{job}");
        assert_eq!(job["saved"]["started_steps"], json!(["refund"]));

        let why = site.get("/work/why/j").await.json()["reasons"][0].clone();
        assert_eq!(json!([why["subcode"], why["text"]]), json!(["stopped", reason]));

        let problem = eventually("the problem is reported", || problem(site)).await;
        assert!(problem.to_string().contains("`queue why j`"), "{problem}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_filter_selects_the_stopped_workflows() {
    let (site, _clock) = server_with_clock().await;
    Run::first(&site).await.begin_refund().await;
    stop_next(&site).await;
    site.add(json!({"work_id": "delayed", "delay_ms": "1h"})).await;
    let list = async |query: &str| site.get(&format!("/work/list?{query}")).await.json();

    assert_eq!(ids(&list("stopped=true").await["items"]), ["j"]);
    assert_eq!(ids(&list("stopped=false").await["items"]), ["delayed"]);

    let retry = json!({"do": "retry", "where": {"stopped": true}});
    site.refuses("/work/bulk", retry, "where.stopped").await;
    let wake = json!({"do": "change", "where": {"stopped": true}, "change": {"delay_ms": 0}});
    site.call("/work/bulk", wake).await;
    assert_eq!(ids(&list("state=pending").await["items"]), ["j"]);

    let mut run = Run::next(&site).await.replaying(&["charge", "ship"]);
    run.succeed("refund").await;
    assert_eq!(list("stopped=true").await["items"], json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rollback_heals_a_stopped_workflow_without_an_operator() {
    let (site, clock) = server_with_clock().await;
    Run::first(&site).await.begin_refund().await;

    // The job has one attempt, so it would fail if a stop used that.
    let mut first_stops = Vec::new();
    for _ in 0..3 {
        stop_next(&site).await;
        first_stops.push(site.job("j").await["saved"]["stopped"]["since_ms"].as_u64().unwrap());
        clock.skip(LONGEST_DELAY_MS);
    }
    assert_eq!(first_stops, [first_stops[0]; 3]);
    eventually("the problem is reported", || problem(&site)).await;

    let mut run = Run::next(&site).await.replaying(&["charge", "ship"]);
    run.succeed("refund").await;
    assert_eq!(run.status(json!({})).await, "allowed");
    assert_eq!(site.job("j").await["saved"].get("stopped"), None);
    eventually("the problem is over", async || problem(&site).await.is_none()).await;
    assert_eq!(run.call("complete", json!({})).await["status"], "completed");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_runs_a_stopped_workflow_at_once_and_forgets_nothing() {
    let (site, clock) = server_with_clock().await;
    Run::first(&site).await.begin_refund().await;
    // After ten stops, the delay outlasts this test.
    for _ in 0..10 {
        clock.skip(LONGEST_DELAY_MS);
        stop_next(&site).await;
    }
    assert_eq!(site.state_of("j").await, "scheduled");
    let before = saved(&site).await;

    site.call("/work/retry", json!({"work_id": "j", "dry_run": true})).await;
    assert_eq!(site.claim().await, Value::Null);
    assert_eq!(site.call("/work/retry", json!({"work_id": "j"})).await["work_ids"], json!(["j"]));
    assert_eq!(site.claim().await["work_id"], "j");

    let after = saved(&site).await;
    for field in ["steps", "errors", "order", "started"] {
        assert_eq!(after[field], before[field], "{field}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn changed_exempts_only_the_names_that_it_matches() {
    let site = TestNode::start().await;
    let mut run = Run::first(&site).await;
    for step in ["charge", "notify-ann", "notify-bob"] {
        run.succeed(step).await;
    }
    run.call("release", json!({})).await;

    let run = Run::next(&site).await.replaying(&["charge"]);
    for (mut body, changed, status, is_caught_up) in [
        (json!({"step": "ship"}), json!([]), "held", false),
        (json!({"step": "ship"}), json!(["notify-ann"]), "held", false),
        (json!({"step": "ship"}), json!(["notify-", "*-bob"]), "held", false),
        // An added call may run, but the run must still make the others.
        (json!({"wait": "pause"}), json!(["pause"]), "allowed", false),
        (json!({}), json!(["pause"]), "held", false),
        (json!({}), json!(["notify-ann", "notify-bob"]), "allowed", true),
        (json!({}), json!(["notify-*"]), "allowed", true),
        (json!({}), json!(["*"]), "allowed", true),
    ] {
        body["changed"] = changed;
        body["keep_lease"] = json!(true);
        let response = run.ask(body.clone()).await;
        let verdict = json!([response["status"], response["caught_up"]]);
        assert_eq!(verdict, json!([status, is_caught_up]), "{body}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn changed_heals_a_workflow_that_was_stopped_at_its_end() {
    let site = TestNode::start().await;
    let mut run = Run::first(&site).await;
    run.succeed("notify-ann").await;
    run.call("release", json!({})).await;

    let stopped = Run::next(&site).await.ask(json!({})).await;
    assert!(stopped["reason"].as_str().unwrap().contains("it can't end"), "{stopped}");
    assert_eq!(site.job("j").await["saved"]["stopped"].get("call"), Some(&Value::Null));

    let run = Run::next(&site).await;
    assert_eq!(run.status(json!({"changed": ["notify-*"]})).await, "allowed");
    assert_eq!(site.job("j").await["saved"].get("stopped"), None);
    assert_eq!(run.call("complete", json!({})).await["status"], "completed");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stop_ends_the_attempt_and_can_be_repeated() {
    let site = TestNode::start().await;
    Run::first(&site).await.begin_refund().await;

    let run = Run::next(&site).await;
    for _ in ["first", "repeat"] {
        assert_eq!(run.status(json!({"step": "dispatch"})).await, "stopped");
    }
    assert_eq!(run.status(json!({"step": "dispatch", "caught_up": true})).await, "stopped");

    let lease = json!({"work_id": "j", "token": run.work["token"]});
    site.post("/work/complete", &lease.to_string()).await.failed(409, "stale_token");
    assert_eq!(saved(&site).await["started"], json!(["refund"]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_child_fails_neither_its_parent_nor_a_dependent() {
    let (site, clock) = server_with_clock().await;
    let parent = Run::first(&site).await;
    let items = json!([{"max_attempts": 1, "lease_ms": "10m"}]);
    parent.call("children", json!({"name": "parts", "total": 1, "items": items})).await;
    let wait = json!({"name": "parts", "workflow": true});
    assert_eq!(parent.call("wait", wait.clone()).await["status"], "waiting");
    let child = Run::next(&site).await;
    let dependent =
        json!({"work_id": "later", "queue": "paused", "depends_on": [child.work["work_id"]]});
    site.add(dependent).await;
    site.done("/queues/paused/pause", "{}").await;
    child.begin_refund().await;

    stop_next(&site).await;
    let job = site.job("j").await;
    assert_eq!(json!([job["state"], job["children"]["unfinished"]]), json!(["scheduled", 1]));
    assert_eq!(site.state_of("later").await, "blocked");

    clock.skip(LONGEST_DELAY_MS);
    let mut child = Run::next(&site).await.replaying(&["charge", "ship"]);
    child.succeed("refund").await;
    child.call("complete", json!({})).await;
    assert_eq!(Run::next(&site).await.call("wait", wait).await["value"]["completed"], 1);
    assert_eq!(site.state_of("later").await, "pending");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_run_must_call_a_receive_that_took_a_message_but_may_skip_a_sleep() {
    let site = TestNode::start().await;
    let run = Run::first(&site).await;
    site.call("/work/send", json!({"work_id": "j", "topic": "yes"})).await;
    for wait in [
        json!({"name": "nap", "workflow": true, "sleep": true, "timeout_ms": 0}),
        json!({"name": "late", "workflow": true, "topics": ["no"], "timeout_ms": 0}),
        json!({"name": "approval", "workflow": true, "topics": ["yes"]}),
    ] {
        run.call("wait", wait).await;
    }
    run.call("release", json!({})).await;

    // A step with the name of the receive is another call.
    let mut run = Run::next(&site).await.replaying(&["approval"]);
    assert_eq!(run.status(json!({"wait": "other", "keep_lease": true})).await, "held");
    run.called.push(json!(["wait", "approval"]));
    assert_eq!(run.status(json!({"wait": "other"})).await, "allowed");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_previous_value_is_saved_whatever_the_status() {
    let site = TestNode::start().await;
    let mut run = Run::first(&site).await;
    run.start("a").await;
    for value in [1, 2] {
        let save = json!({"step": "a", "value": value});
        let body = json!({"step": "b", "max_attempts": 3, "caught_up": true, "save": save});
        assert_eq!(run.status(body).await, "allowed");
    }
    let first = saved(&site).await;
    assert_eq!(json!([first["steps"], first["started"]]), json!([{"a": 1}, ["b"]]));
    run.call("release", json!({})).await;

    // This run has lost `a`, and has added `c`.
    let mut run = Run::next(&site).await;
    run.start("b").await;
    let body = json!({"step": "d", "keep_lease": true, "save": {"step": "b", "value": null}});
    assert_eq!(run.status(body).await, "held");
    assert_eq!(run.status(json!({"step": "c", "changed": ["c"]})).await, "allowed");
    let body = json!({"step": "d", "save": {"step": "c", "value": [3]}});
    assert_eq!(run.status(body).await, "stopped");

    let last = saved(&site).await;
    assert_eq!(last["steps"], json!({"a": 1, "b": null, "c": [3]}));
    assert_eq!(last["order"], json!([["step", "a"], ["step", "b"], ["step", "c"]]));
    assert_eq!(last.get("started"), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shortage_refuses_a_proceed_only_for_its_value() {
    let memory = Arc::new(FakeMemory::with(4000));
    let site = Setup { memory: memory.clone(), ..Setup::default() }.start().await;
    site.until_ready().await;
    let mut run = Run::first(&site).await;
    run.start("a").await;

    memory.set(10);
    eventually("long results are refused", async || {
        site.put("/queues/probe", "{}").await.json()["code"] == "memory_full"
    })
    .await;
    let with_value = json!({"step": "b", "save": {"step": "a", "value": 1}});
    run.try_ask(with_value.clone()).await.failed(503, "memory_full");
    let refused = saved(&site).await;
    assert_eq!(json!([refused["steps"], refused["started"]]), json!([{}, ["a"]]));
    run.start("b").await;

    memory.set(4000);
    eventually("the value is accepted", async || {
        run.try_ask(with_value.clone()).await.status == 200
    })
    .await;
    let accepted = saved(&site).await;
    assert_eq!(json!([accepted["steps"], accepted["started"]]), json!([{"a": 1}, ["b"]]));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_step_with_one_attempt_fails_the_job_until_a_retry() {
    let site = TestNode::start().await;
    site.until_upgraded().await;
    site.add(json!({"work_id": "j", "max_attempts": 5, "lease_ms": "10m"})).await;
    let ship = json!({"step": "ship", "max_attempts": 1});
    let run = Run::next(&site).await;
    for _ in ["first", "repeat"] {
        assert_eq!(run.status(ship.clone()).await, "allowed");
    }
    run.call("fail", json!({"error": "killed", "retry_in_ms": 0})).await;

    let run = Run::next(&site).await;
    let held = json!({"step": "ship", "max_attempts": 1, "keep_lease": true});
    assert_eq!(run.status(held).await, "held");
    let stopped = run.ask(ship.clone()).await;
    assert_eq!(stopped["status"], "stopped");
    assert!(stopped["reason"].as_str().unwrap().contains("`queue retry j` runs it again"));
    assert_eq!(run.status(ship.clone()).await, "stopped", "a repeat");

    let job = site.job("j").await;
    assert_eq!(job["state"], "failed");
    assert!(job["error"].as_str().unwrap().starts_with("step ship was interrupted"), "{job}");
    // The function would refund if it saw an error of the step.
    assert_eq!(saved(&site).await["errors"], json!({}));

    site.call("/work/retry", json!({"work_id": "j"})).await;
    assert_eq!(Run::next(&site).await.status(ship).await, "allowed");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_failure_of_another_branch_names_an_interrupted_step() {
    let site = TestNode::start().await;
    site.until_upgraded().await;
    site.add(json!({"work_id": "j", "max_attempts": 5, "lease_ms": "10m"})).await;
    let run = Run::next(&site).await;
    assert_eq!(run.status(json!({"step": "ship", "max_attempts": 1})).await, "allowed");
    run.call("fail", json!({"error": "killed", "retry_in_ms": 0})).await;
    assert_eq!(site.job("j").await["error"], "killed");

    Run::next(&site).await.call("fail", json!({"error": "no invoice", "retry": false})).await;

    let job = site.job("j").await;
    let error = job["error"].as_str().unwrap();
    assert!(
        error.starts_with("step ship was interrupted") && error.ends_with("no invoice"),
        "{error}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_step_without_a_limit_has_the_attempts_of_its_job() {
    let site = TestNode::start().await;
    let mut run = Run::first(&site).await;
    run.start("ship").await;
    assert_eq!(saved(&site).await["step_attempts"], 1);
    run.call("release", json!({})).await;

    let run = Run::next(&site).await;
    assert_eq!(run.status(json!({"step": "ship", "keep_lease": true})).await, "held");
    assert_eq!(run.status(json!({"step": "ship", "max_attempts": 2})).await, "allowed");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_letter_may_end_but_starts_no_step() {
    let site = TestNode::start().await;
    let mut run = Run::first(&site).await;
    site.put("/queues/default", r#"{"dead_letters_to":"dead"}"#).await;
    run.succeed("charge").await;
    run.call("fail", json!({"retry": false})).await;

    let claim = json!({"node_id": "w1", "queues": ["dead"]});
    let work = site.call("/work/claim", claim).await["work"].clone();
    let consumer = Run { site: &site, work, called: Vec::new() };
    consumer.try_ask(json!({"step": "ship"})).await.failed(409, "wrong_state");
    assert_eq!(consumer.status(json!({})).await, "allowed");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bad_proceed_names_its_field_and_has_no_effect() {
    let site = TestNode::start().await;
    let run = Run::first(&site).await;
    let too_many: Vec<_> = (0..101).map(|number| format!("step-{number}")).collect();
    for (mut body, field) in [
        (json!({"step": "a"}), "called"),
        (json!({"step": "a", "caught_up": false}), "called"),
        (json!({"called": ["a"]}), "called"),
        (json!({"called": [["sleep", "a"]]}), "called"),
        (json!({"called": [["step", ""]]}), "called"),
        (json!({"called": [], "step": ""}), "step"),
        (json!({"called": [], "step": "x".repeat(257)}), "step"),
        (json!({"called": [], "step": "a", "wait": "b"}), "wait"),
        (json!({"called": [], "step": "a", "max_attempts": 0}), "max_attempts"),
        (json!({"called": [], "wait": "a", "max_attempts": 1}), "max_attempts"),
        (json!({"called": [], "changed": too_many}), "changed"),
        (json!({"called": [], "keep_lease": "perhaps"}), "keep_lease"),
        (json!({"called": [], "save": {"step": "a"}}), "save.value"),
        (json!({"called": [], "save": {"value": 1}}), "save.step"),
        (json!({"called": [], "save": {"step": "a", "value": 1, "error": {}}}), "save.error"),
        (json!({"called": [], "strict": true}), "strict"),
    ] {
        body["work_id"] = json!("j");
        body["token"] = run.work["token"].clone();
        site.refuses("/work/proceed", body, field).await;
    }

    let unknown = r#"{"work_id": "other", "token": 1, "step": "a", "called": []}"#;
    site.post("/work/proceed", unknown).await.failed(404, "not_found");
    let stale = json!({
        "work_id": "j", "token": 999, "step": "b", "called": [], "save": {"step": "a", "value": 1}
    });
    site.post("/work/proceed", &stale.to_string()).await.failed(409, "stale_token");

    assert_eq!(site.job("j").await.get("saved"), None);
    assert_eq!(run.status(json!({"changed": too_many[..100]})).await, "allowed");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proceed_beyond_a_limit_fails_the_job() {
    let site = TestNode::start().await;
    let assert_fails = async |run: &Run<'_>, body| {
        assert_eq!(run.try_ask(body).await.failed(413, "payload_too_large")["job_failed"], true);
        assert_eq!(site.state_of("j").await, "failed");
        assert_eq!(saved(&site).await.get("started"), None, "the next step hasn't started");
        site.call("/work/retry", json!({"work_id": "j"})).await;
    };
    let save = |step: &str, bytes: usize| json!({"step": step, "value": "x".repeat(bytes - 2)});

    let run = Run::first(&site).await;
    assert_fails(&run, json!({"step": "next", "save": save("a", (256 << 10) + 1)})).await;

    let mut run = Run::next(&site).await;
    run.called = (0..1000).map(|number| json!(["step", number.to_string()])).collect();
    assert_eq!(run.status(json!({})).await, "allowed");
    let run = run.replaying(&["one more"]);
    assert_fails(&run, json!({"step": "next"})).await;

    let run = Run::next(&site).await;
    for step in ["a", "b", "c", "d"] {
        let body = json!({"caught_up": true, "save": save(step, 256 << 10)});
        assert_eq!(run.status(body).await, "allowed");
    }
    let body = json!({"step": "next", "caught_up": true, "save": save("e", 3)});
    assert_eq!(run.try_ask(body).await.failed(413, "payload_too_large")["job_failed"], true);
    assert_eq!(site.state_of("j").await, "failed");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_claim_says_whether_the_job_has_saved_anything() {
    let sites = cluster(Setup::three()).await;
    // Followers get their grants from the leader.
    for site in &sites {
        let id = site.add(json!({"lease_ms": "10m"})).await["work_id"].clone();
        let mut run = Run::next(site).await;
        assert_eq!(run.work.get("has_saved"), None);
        run.start("a").await;
        run.call("release", json!({})).await;
        assert_eq!(site.claim_soon().await["has_saved"], true, "{id} has started a step");

        let id = site.add(json!({"lease_ms": "10m"})).await["work_id"].clone();
        site.call("/work/send", json!({"work_id": id, "topic": "t"})).await;
        assert_eq!(site.claim_soon().await["has_saved"], true, "{id} has a message");
    }
}
