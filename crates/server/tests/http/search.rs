//! Finding jobs: the order and form of lists, counts by state, groups of errors, jobs by their ids, and related jobs.

use serde_json::{Value, json};

use crate::support::{TestNode, ids};

async fn start() -> TestNode {
    let site = TestNode::start().await;
    site.until_upgraded().await;
    site
}

async fn get(site: &TestNode, path: &str) -> Value {
    let reply = site.get(path).await;
    assert_eq!(reply.status, 200, "{path}: {reply:?}");
    reply.json()
}

/// The ids of all pages of a list.
async fn listed(site: &TestNode, query: &str) -> Vec<String> {
    let (mut all, mut after) = (Vec::new(), String::new());
    loop {
        let page = get(site, &format!("/work/list?{query}{after}")).await;
        all.extend(ids(&page["items"]).into_iter().map(str::to_owned));
        let Some(next) = page["next"].as_str() else { return all };
        after = format!("&after={next}");
    }
}

/// Adds the jobs `j0`, `j1`, … to the queue `q`. Every third job has the type `third`.
async fn add_many(site: &TestNode, count: usize) -> Vec<String> {
    let all: Vec<String> = (0..count).map(|nth| format!("j{nth}")).collect();
    let job = |(nth, id): (usize, &String)| json!({"work_id": id, "queue": "q", "work_type": if nth % 3 == 0 { "third" } else { "other" }});
    let jobs: Vec<Value> = all.iter().enumerate().map(job).collect();
    for items in jobs.chunks(1000) {
        site.call("/work/add_batch", json!({"items": items})).await;
    }
    all
}

async fn claim(site: &TestNode, worker: &str, queue: &str) -> Value {
    site.call("/work/claim", json!({"node_id": worker, "queues": [queue]})).await["work"].clone()
}

async fn fail(site: &TestNode, id: &str, queue: &str, error: &str) {
    site.add(json!({"work_id": id, "queue": queue, "max_attempts": 1})).await;
    site.settle("fail", &claim(site, "w", queue).await, json!({"error": error})).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_list_can_begin_with_the_newest_job() {
    let site = start().await;
    let all = add_many(&site, 700).await;
    let reversed: Vec<_> = all.iter().rev().cloned().collect();
    assert_eq!(listed(&site, "order=newest&limit=97").await, reversed);
    assert_eq!(listed(&site, "order=oldest&limit=500").await, all);
    let thirds: Vec<_> = all.iter().step_by(3).rev().cloned().collect();
    assert_eq!(listed(&site, "order=newest&limit=50&work_type=third").await, thirds);
    let long = |text: &str| json!({"text": text, "padding": "x".repeat(100_000)});
    for (id, text) in [("a", "needle"), ("b", "hay"), ("c", "needle")] {
        site.add(json!({"work_id": id, "payload": long(text)})).await;
    }
    assert_eq!(listed(&site, "order=newest&limit=1&text=needle").await, ["c", "a"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn held_jobs_are_listed_in_both_orders_whoever_holds_them() {
    let site = start().await;
    add_many(&site, 6).await;
    let mut held = Vec::new();
    for worker in ["z", "a", "z", "m"] {
        held.push(claim(&site, worker, "q").await);
    }
    site.settle("start", &held[2], json!({})).await;
    site.settle("complete", &held[3], json!({})).await;
    assert_eq!(listed(&site, "state=claimed,running&limit=2").await, ["j0", "j1", "j2"]);
    assert_eq!(listed(&site, "state=claimed&order=newest&limit=1").await, ["j1", "j0"]);
    assert_eq!(listed(&site, "state=claimed,running&node_id=z").await, ["j0", "j2"]);
    site.call("/queues/q/purge", json!({})).await;
    assert_eq!(listed(&site, "state=claimed,running").await, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_brief_list_leaves_out_everything_large() {
    let site = start().await;
    site.add(json!({"work_id": "done", "queue": "q", "payload": "x".repeat(100_000)})).await;
    let again = json!({"error": "first", "retry_in_ms": 0});
    site.settle("fail", &claim(&site, "w1", "q").await, again).await;
    site.settle("complete", &site.claim_soon().await, json!({"result": {"n": 1}})).await;
    for (id, progress) in [
        ("both", json!({"percent": 40, "log": "hello"})),
        ("output", json!({"log": "hello"})),
        ("long", json!("x".repeat(2000))),
    ] {
        site.add(json!({"work_id": id, "queue": "q"})).await;
        let beat = json!({"node_id": "w", "progress": progress});
        site.settle("heartbeat", &claim(&site, "w", "q").await, beat).await;
    }
    let items = get(&site, "/work/list?brief=true").await["items"].clone();
    let mut expected = site.job("done").await;
    expected["attempts"] = json!([expected["attempts"][1]]);
    expected
        .as_object_mut()
        .unwrap()
        .retain(|name, _| !["payload", "result", "rev"].contains(&&**name));
    assert_eq!(items[0], expected);
    let progress = [1, 2, 3].map(|nth| items[nth].get("progress").cloned());
    assert_eq!(progress, [Some(json!({"percent": 40})), None, None]);
    assert_eq!(get(&site, "/work/list?brief=false").await["items"][0]["result"], json!({"n": 1}));
}

#[tokio::test(flavor = "multi_thread")]
async fn matching_jobs_are_counted_by_state() {
    let site = start().await;
    add_many(&site, 7).await;
    claim(&site, "w", "q").await;
    site.call("/work/cancel", json!({"work_id": "j1"})).await;
    let counted = get(&site, "/work/count?work_type=third&by=state").await;
    assert_eq!(
        (&counted["count"], &counted["states"]),
        (&json!(3), &json!({"pending": 2, "claimed": 1}))
    );
    assert_eq!(get(&site, "/work/count?queue=none&by=state").await["states"], json!({}));
    assert_eq!(get(&site, "/work/count").await.get("states"), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_of_errors_names_its_queues_and_a_job_its_group() {
    let site = start().await;
    for nth in 0..22 {
        fail(&site, &format!("j{nth}"), &format!("q{nth:02}"), &format!("timeout {nth}")).await;
    }
    fail(&site, "second", "q21", "timeout 7").await;
    site.add(json!({"work_id": "lost", "queue": "l", "max_attempts": 1, "lease_ms": 100})).await;
    assert_eq!(site.job("lost").await.get("error_group"), None);
    claim(&site, "w", "l").await;
    let lost = site.ended("lost").await;
    let groups = get(&site, "/work/errors").await["errors"].clone();
    let queues = groups[0]["queues"].as_object().unwrap();
    assert_eq!((queues.len(), &queues["q21"], &groups[0]["count"]), (20, &json!(2), &json!(23)));
    assert_eq!(site.job("j3").await["error_group"], groups[0]["id"]);
    assert_eq!((&lost["error_group"], &groups[1]["queues"]), (&groups[1]["id"], &json!({"l": 1})));
}

#[tokio::test(flavor = "multi_thread")]
async fn coloured_errors_are_grouped_by_their_words_and_kept_as_sent() {
    let site = start().await;
    let red = "\x1b[31mtimeout\x1b[0m";
    for (id, error) in [("red", red), ("plain", "timeout"), ("other", "\x1b[31mrefused\x1b[0m")] {
        fail(&site, id, "q", error).await;
    }
    let groups = get(&site, "/work/errors").await["errors"].clone();
    assert_eq!([&groups[0]["error"], &groups[1]["error"]], ["timeout", "refused"]);
    let of_group = format!("error_group={}", groups[0]["id"].as_str().unwrap());
    assert_eq!(listed(&site, &format!("state=failed&{of_group}")).await, ["red", "plain"]);
    assert_eq!(site.job("red").await["error"], red);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bulk_action_takes_the_ids_of_its_jobs() {
    let site = start().await;
    let all = add_many(&site, 400).await;
    let cancel = async |conditions: Value, after: &Value| {
        site.call("/work/bulk", json!({"do": "cancel", "where": conditions, "after": after})).await
    };
    let some = json!({"work_ids": ["j3", "j1", "j0", "j3", "unknown"], "work_type": "third"});
    assert_eq!(cancel(some, &Value::Null).await["count"], 2);
    assert_eq!(listed(&site, "state=cancelled").await, ["j0", "j3"]);
    assert_eq!(cancel(json!({"work_ids": ["unknown"]}), &Value::Null).await["count"], 0);
    let many = json!({"work_ids": all[50..]});
    let first = cancel(many.clone(), &Value::Null).await;
    let rest = cancel(many, &first["next"]).await;
    assert_eq!(
        [&first["count"], &rest["count"], &rest["next"]],
        [&json!(300), &json!(50), &Value::Null]
    );
    let keyed = |id| json!({"do": "cancel", "where": {"work_ids": [id]}, "request_id": "r"});
    site.call("/work/bulk", keyed("j1")).await;
    assert_eq!(site.call("/work/bulk", keyed("j1")).await["duplicate"], true);
    site.post("/work/bulk", &keyed("j2").to_string()).await.failed(409, "id_conflict");
    let too_many = json!(vec!["j"; 1001]).to_string();
    for ids in ["[]", "[ ]", "null", "[7]", r#"["no id"]"#, &too_many] {
        let body = format!(r#"{{"do": "cancel", "where": {{"work_ids": {ids}}}}}"#);
        let refused = site.post("/work/bulk", &body).await.failed(400, "invalid_argument");
        assert_eq!(refused["field"], "where.work_ids", "{ids}");
    }
    assert_eq!(get(&site, "/work/count?state=pending").await["count"], 47);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_is_shown_with_its_dependencies_and_dependents() {
    let site = start().await;
    site.end("done", "completed").await;
    site.add(json!({"work_id": "own", "queue": "mail"})).await;
    site.add(json!({"work_id": "j", "queue": "mail", "depends_on": ["done", "own"]})).await;
    let after = |id: String, queue| json!({"work_id": id, "queue": queue, "depends_on": ["j"]});
    let foreign = (0..101).map(|nth| after(format!("f{nth}"), "other"));
    let items: Vec<_> = foreign.chain([after("next".to_owned(), "mail")]).collect();
    site.call("/work/add_batch", json!({"items": items})).await;
    assert_eq!(site.job("j").await.get("dependents"), None);
    let job = get(&site, "/work/get/j?related=true").await;
    assert_eq!(ids(&job["dependencies"]), ["done", "own"]);
    assert_eq!(job["dependencies"][0]["state"], "completed");
    assert_eq!(job["dependents"][0], json!({"work_id": "f0", "state": "blocked"}));
    assert_eq!(ids(&job["dependents"]).len(), 100);
    let token = json!({"name": "mail", "scopes": ["read"], "queues": ["mail"]});
    let token = format!("Bearer {}", site.call("/tokens", token).await["secret"].as_str().unwrap());
    let job = site
        .send("GET", "/work/get/j?related=true", &[("Authorization", &token)], b"")
        .await
        .json();
    assert_eq!((ids(&job["dependencies"]), ids(&job["dependents"])), (vec!["own"], vec!["next"]));
}

#[tokio::test(flavor = "multi_thread")]
async fn schedules_are_listed_with_their_times_and_their_last_job() {
    let site = start().await;
    site.put("/schedules/s", r#"{"cron": "0 3 29 2 *"}"#).await;
    let first = async || get(&site, "/schedules?times=3").await["schedules"][0].clone();
    assert_eq!(first().await["times_ms"].as_array().unwrap().len(), 3);
    assert_eq!(first().await.get("last"), None);
    let id = site.call("/schedules/s/run", json!({})).await["work_id"].clone();
    assert_eq!(first().await["last"], json!({"work_id": id, "state": "pending"}));
    site.settle("complete", &site.claim().await, json!({})).await;
    let ended_at_ms = site.job(id.as_str().unwrap()).await["ended_at_ms"].clone();
    let last = json!({"work_id": id, "state": "completed", "ended_at_ms": ended_at_ms});
    assert_eq!(first().await["last"], last);
    let one = site.get("/schedules/s?consistency=stale&times=2").await;
    assert_eq!(one.json()["schedule"]["last"], last);
    assert_eq!(one.headers["x-queue-consistency"], "stale");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_parameter_is_named_with_its_values() {
    let site = start().await;
    for (path, field, way_out) in [
        ("/work/list?order=latest", "order", "`oldest` or `newest`"),
        ("/work/list?brief=1", "brief", "`true` or `false`"),
        ("/work/count?by=queue", "by", "`state`"),
        ("/work/count?order=newest", "order", "not a field"),
        ("/work/get/j?related", "related", "`true` or `false`"),
        ("/schedules?times=101", "times", "1 to 100"),
        ("/status?queues=all", "queues", "0 to 1000"),
        ("/lease/status?of=n2", "of", "`leader`"),
    ] {
        let reply = site.get(path).await;
        assert_eq!(reply.failed(400, "invalid_argument")["field"], field);
        assert!(reply.json()["error"].as_str().unwrap().contains(way_out), "{reply:?}");
    }
}
