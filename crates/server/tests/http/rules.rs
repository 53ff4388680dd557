//! The contract's rules for all calls: JSON, revisions, headers, durations, any node.

use std::collections::BTreeSet;

use raft::Role;
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::support::{Setup, TIMEOUT, TestNode};

#[tokio::test(flavor = "multi_thread")]
async fn bodies_and_answers_are_json_in_utf_8() {
    let site = TestNode::start().await;
    let text = "żółć 漢字 🚦";
    let added = site.post("/work/add", &json!({"work_id": "j", "payload": text}).to_string()).await;
    assert_eq!(added.headers["content-type"], "application/json");
    let job = site.get("/work/get/j").await;
    assert_eq!(job.headers["content-type"], "application/json");
    assert_eq!(job.json()["payload"], text);
    let latin = site.send("POST", "/work/add", &[], b"{\"payload\":\"\xe9\"}").await;
    latin.failed(400, "invalid_json");
}

/// One example of each call about jobs, queues and workers, in an order in which all succeed.
async fn responses(site: &TestNode) -> Vec<(String, crate::support::Reply)> {
    site.until_upgraded().await;
    let mut replies = Vec::new();
    let mut send = async |method: &str, path: &str, body: &str| {
        let reply = site.send(method, path, &[], body.as_bytes()).await;
        assert!(reply.status < 300, "{method} {path} {body}: {reply:?}");
        let json = reply.json();
        replies.push((format!("{method} {path}"), reply));
        json
    };
    let mut post = async |path: &str, body: Value| send("POST", path, &body.to_string()).await;
    post("/work/add", json!({"work_id": "a"})).await;
    let items: Vec<_> = ["b", "c", "d", "e"].map(|work_id| json!({"work_id": work_id})).into();
    post("/work/add_batch", json!({"items": items})).await;
    let work = post("/work/claim", json!({"node_id": "w"})).await["work"].clone();
    let batch = post("/work/claim_batch", json!({"node_id": "w"})).await["items"].clone();
    post("/work/claim", json!({"node_id": "w"})).await;
    let held = |work: &Value| json!({"work_id": work["work_id"], "token": work["token"]});
    post("/work/start", held(&work)).await;
    post("/work/heartbeat", json!({"node_id": "w", "items": [held(&work)]})).await;
    post(
        "/work/save",
        json!({"work_id": work["work_id"], "token": work["token"], "step": "s", "value": 1}),
    )
    .await;
    let piece =
        json!({"work_id": work["work_id"], "token": work["token"], "offset": 0, "text": "x"});
    post("/work/logs", json!({"items": [piece]})).await;
    let sleep = json!({
        "work_id": work["work_id"], "token": work["token"], "name": "nap", "sleep": true, "keep_lease": true
    });
    post("/work/wait", sleep).await;
    post("/work/wake", json!({"work_id": work["work_id"], "name": "nap"})).await;
    let end = json!({"work_id": work["work_id"], "token": work["token"], "caught_up": true});
    post("/work/proceed", end).await;
    post("/work/complete", held(&work)).await;
    post("/work/complete", held(&work)).await;
    post("/work/complete_batch", json!({"items": [held(&batch[0])]})).await;
    post("/work/fail", held(&batch[1])).await;
    post("/work/release", held(&batch[2])).await;
    post("/work/send", json!({"work_id": "e", "topic": "t"})).await;
    post("/work/announce", json!({"node_id": "w", "concurrency": 2})).await;
    post("/work/restart", held(&batch[3])).await;
    post("/work/children", json!({"work_id": "batch", "total": 0})).await;
    post("/work/cancel", json!({"work_id": "e"})).await;
    post("/work/retry", json!({"work_id": "e"})).await;
    post("/work/discard", json!({"queue": "default"})).await;
    post("/work/change", json!({"work_id": "e", "priority": 9})).await;
    post("/work/bulk", json!({"do": "change", "where": {}, "change": {"priority": 8}})).await;
    send("PUT", "/schedules/s", r#"{"cron": "@yearly"}"#).await;
    for call in [
        "GET /work/get/a",
        "GET /work/saved/a",
        "GET /work/children/batch",
        "GET /work/logs/a",
        "DELETE /work/logs/a",
        "GET /work/why/a",
        "GET /work/list",
        "GET /work/history",
        "GET /work/count",
        "GET /work/errors",
        "GET /work/status",
        "GET /work/for-node/w",
        "PUT /queues/q",
        "POST /queues/q/pause",
        "POST /queues/q/resume",
        "POST /queues/q/purge",
        "GET /queues/q",
        "GET /queues/q/why",
        "GET /queues/q/shares",
        "GET /queues",
        "DELETE /queues/q",
        "POST /workers/w/drain",
        "POST /workers/w/resume",
        "GET /workers/w",
        "GET /workers",
        "GET /dead-letters",
        "GET /retention",
        "POST /schedules/s/pause",
        "POST /schedules/s/resume",
        "POST /schedules/s/run",
        "GET /schedules/s",
        "GET /schedules",
        "DELETE /schedules/s",
        "GET /status",
    ] {
        let (method, path) = call.split_once(' ').unwrap();
        send(method, path, "").await;
    }
    send("PUT", "/dead-letters", "{}").await;
    send("PUT", "/retention", r#"{"retention_ms":"2h"}"#).await;
    replies
}

/// The calls about jobs, queues and workers in the node's `OpenAPI` document.
async fn documented(site: &TestNode) -> BTreeSet<String> {
    let document = site.get("/openapi.json").await.json();
    let paths = document["paths"].as_object().unwrap().iter();
    let calls = paths.flat_map(|(path, verbs)| {
        let verbs = verbs.as_object().unwrap().keys();
        verbs.map(move |verb| format!("{} {path}", verb.to_uppercase()))
    });
    let is_meant = |call: &String| {
        let path = call.split_once(' ').unwrap().1;
        ["/work/", "/queues", "/workers", "/schedules"].iter().any(|start| path.starts_with(start))
    };
    calls.filter(is_meant).collect()
}

/// Whether a call matches a path of the document, with any text in place of `{…}`.
fn is_call(call: &str, documented: &str) -> bool {
    let (call, documented) = (call.split('/'), documented.split('/'));
    call.clone().count() == documented.clone().count()
        && call.zip(documented).all(|(part, named)| part == named || named.starts_with('{'))
}

#[tokio::test(flavor = "multi_thread")]
async fn every_answer_carries_its_revision_and_who_gave_it() {
    let site = TestNode::start().await;
    let mut last = 0;
    for (path, reply) in responses(&site).await {
        let rev = reply.json()["rev"].as_u64().unwrap_or_else(|| panic!("{path}: {reply:?}"));
        assert!(rev >= last, "{path}: {rev} after {last}");
        last = rev;
        assert_eq!(reply.headers["x-queue-rev"], rev.to_string(), "{path}");
        assert_eq!(reply.headers["x-queue-node"], "n1", "{path}");
        assert_eq!(reply.headers["x-queue-leader"], "n1", "{path}");
        assert_eq!(reply.headers["x-queue-cluster"].len(), 16, "{path}");
    }
    assert!(site.get("/nowhere").await.headers.contains_key("x-queue-rev"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_id_is_echoed_or_made() {
    let site = TestNode::start().await;
    let echoed = site.send("GET", "/work/status", &[("X-Request-Id", "mine.1")], b"").await;
    assert_eq!(echoed.headers["x-request-id"], "mine.1");
    let mut made = BTreeSet::new();
    for path in ["/work/status", "/work/status", "/nowhere", "/work/add"] {
        let id = site.get(path).await.headers["x-request-id"].clone();
        assert!(!id.is_empty() && made.insert(id), "{path}");
    }
    let odd = site.send("GET", "/work/status", &[("X-Request-Id", "a b")], b"").await;
    assert_eq!(odd.headers["x-request-id"].len(), 26, "an id with a space is replaced");
    let headers = [("X-Request-Id", "mine-1"), ("X-Queue-Hold-Ms", "20000")];
    let added = site.send("POST", "/work/add", &headers, b"{}").await;
    assert_eq!((added.status, &*added.headers["x-request-id"]), (201, "mine-1"));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leaders_header_is_empty_while_there_is_none() {
    let seeds = vec!["127.0.0.1:1".to_owned()];
    let bootstrap = raft::BootstrapMode::Expect { voters: 3, seeds, only: None };
    let site = Setup { bootstrap, ..Setup::default() }.start().await;
    let health = site.get("/health").await;
    assert_eq!((health.status, health.headers["x-queue-leader"].as_str()), (200, ""));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_a_grant_and_an_expiry_raise_the_revision_by_one_and_nothing_else_does() {
    let site = TestNode::start().await;
    let rev = async || site.get("/work/status").await.json()["rev"].as_u64().unwrap();
    site.add(json!({"work_id": "j", "lease_ms": 100})).await;
    assert_eq!(rev().await, 1, "a change");
    site.add(json!({"work_id": "j", "lease_ms": 100})).await;
    site.refuses("/work/add", json!({"depends_on": ["no"]}), "depends_on").await;
    site.post("/work/start", r#"{"work_id":"j","token":9}"#).await.failed(409, "stale_token");
    site.get("/work/get/j").await;
    site.call("/work/claim", json!({"node_id": "w", "queues": ["empty"]})).await;
    assert_eq!(rev().await, 1, "a duplicate, a rejection, a read, an empty claim");
    site.claim().await;
    site.job_when("j", "attempts_lost", json!(1)).await;
    assert_eq!(rev().await, 3, "a grant and an expiry");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_claim_never_enters_the_log() {
    // Switching the log's version would add an entry.
    let site = Setup { hold_upgrade: true, ..Setup::default() }.start().await;
    site.until_ready().await;
    site.add(json!({"queue": "other"})).await;
    let index = async || site.get("/status").await.json()["commit_index"].clone();
    // Before the add, the log has the first configuration, the leader's first entry, the log's version and the start of the term.
    // The status changes after the acknowledgement.
    let of_the_add = json!(4);
    let displayed = async { while index().await != of_the_add {} };
    timeout(TIMEOUT, displayed).await.expect("the status shows the add");
    for _ in 0..3 {
        let claim = json!({"node_id": "w", "queues": ["empty"], "request_id": "r"});
        assert_eq!(site.call("/work/claim", claim).await["status"], "no_work_available");
    }
    assert_eq!(index().await, of_the_add);
}

#[tokio::test(flavor = "multi_thread")]
async fn each_grant_of_a_job_has_a_greater_token_than_all_before() {
    let site = TestNode::start().await;
    site.add(json!({"work_id": "a"})).await;
    let mut last = 0;
    for _ in 0..5 {
        let work = site.claim().await;
        let token = work["token"].as_u64().unwrap();
        assert!(token > last && token < 1 << 53, "{token} after {last}");
        last = token;
        site.settle("release", &work, json!({})).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_duration_may_be_a_string_in_every_request() {
    let site = TestNode::start().await;
    let backoff = json!({"initial_ms": "2s", "max_ms": "1h 5m"});
    let job = json!({"work_id": "j", "lease_ms": "1h 5m", "delay_ms": "0s", "backoff": backoff,
        "expires_in_ms": "1d"});
    site.add(job).await;
    assert_eq!(site.job("j").await["lease_ms"], 3_900_000);
    let claim = json!({"node_id": "w", "lease_ms": "30s", "wait_ms": "1s"});
    let work = site.call("/work/claim", claim).await["work"].clone();
    assert_eq!(work["lease_ms"], 30_000);
    let item = json!({"work_id": "j", "token": work["token"], "lease_ms": "2m"});
    let beaten = site.call("/work/heartbeat", json!({"items": [item]})).await;
    assert_eq!(beaten["items"][0]["lease_expires_in_ms"], 120_000);
    site.settle("release", &work, json!({"delay_ms": "10m"})).await;
    assert!(site.job("j").await["ready_in_ms"].as_u64().unwrap() > 500_000);
    assert_eq!(site.get("/work/get/j?wait_ms=10ms").await.status, 200);
    for wrong in ["soon", "-1s", "30"] {
        site.refuses("/work/add", json!({"lease_ms": wrong}), "lease_ms").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn adds_without_ids_are_safe_to_repeat_under_a_key() {
    let site = TestNode::start().await;
    let batch = json!({"items": [{"a": 1}, {"a": 2}], "request_id": "r"});
    let first = site.call("/work/add_batch", batch.clone()).await;
    let again = site.call("/work/add_batch", batch).await;
    assert_eq!(first["work_ids"], again["work_ids"]);
    assert_eq!(again["items"][0]["duplicate"], true);
    assert_eq!((&first["count"], &first["items"][0]["duplicate"]), (&json!(2), &json!(false)));
    assert_eq!(again["items"][1]["duplicate"], true);
    let items = br#"{"items":[{"a":1},{"a":2}]}"#;
    let by_header = site.send("POST", "/work/add_batch", &[("Idempotency-Key", "r")], items).await;
    assert_eq!(by_header.json()["work_ids"], first["work_ids"]);
    let headers = [("Idempotency-Key", "k")];
    let added = site.send("POST", "/work/add", &headers, b"{}").await;
    let repeated = site.send("POST", "/work/add", &headers, b"{}").await;
    assert_eq!((added.status, repeated.status), (201, 200));
    assert_eq!(added.json()["work_id"], repeated.json()["work_id"]);
    assert_eq!(site.get("/work/status").await.json()["total_items"], 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_batch_does_nothing_and_says_at_which_revision() {
    let site = TestNode::start().await;
    let rev = site.done("/work/add", r#"{"work_id":"j"}"#).await["rev"].clone();
    let added = site.done("/work/add_batch", r#"{"items":[]}"#).await;
    let nothing = json!({"status": "added", "count": 0, "work_ids": [], "items": [], "rev": rev});
    assert_eq!(added, nothing);
    let completed = site.done("/work/complete_batch", r#"{"items":[]}"#).await;
    assert_eq!(completed, json!({"items": [], "rev": rev}));
    let beaten = site.done("/work/heartbeat", r#"{"node_id":"w","items":[]}"#).await;
    assert_eq!(beaten, json!({"items": [], "drain": false, "rev": rev}));
}

// Situation: three voters. Claim: each call works at a follower as at the leader. The answer isn't a redirect, names
// the follower, and has the revision of the change.
#[tokio::test(flavor = "multi_thread")]
async fn a_follower_takes_every_call_and_neither_redirects_nor_refuses() {
    let mut sites = Vec::new();
    for setup in Setup::three() {
        sites.push(setup.start().await);
    }
    for site in &sites {
        site.until_ready().await;
    }
    let follows = |site: &&TestNode| site.handle.status().raft.role == Role::Follower;
    let follower = sites.iter().find(follows).expect("two of three follow");
    let responses = responses(follower).await;
    for named in documented(follower).await {
        assert!(responses.iter().any(|(call, _)| is_call(call, &named)), "{named} was not called");
    }
    for (path, reply) in responses {
        assert!((200..300).contains(&reply.status), "{path}: {reply:?}");
        assert!(!reply.headers.contains_key("location"), "{path}: {reply:?}");
        assert_eq!(reply.headers["x-queue-node"], follower.handle.status().raft.me.label, "{path}");
    }
    for site in &sites {
        assert_eq!(site.job("a").await["state"], "completed", "each node shows it");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_seeds_commands_add_show_and_claim() {
    let site = TestNode::start().await;
    let added = site
        .post(
            "/work/add",
            r#"{"work_type": "selfplay", "board_type": "hex8", "num_players": 2, "num_games": 1000}"#,
        )
        .await;
    assert_eq!(added.status, 201);
    let added = added.json();
    assert_eq!((&added["status"], &added["state"]), (&json!("added"), &json!("pending")));
    assert_eq!(added["duplicate"], false);
    let status = site.get("/work/status").await.json();
    assert_eq!(status["by_status"], json!({"pending": 1}));
    assert_eq!(status["by_type"], json!({"selfplay": 1}));
    assert_eq!((&status["is_leader"], &status["leader_id"]), (&json!(true), &json!("n1")));
    let claim = site.done("/work/claim", r#"{"node_id": "my-node"}"#).await;
    let payload = json!({"board_type": "hex8", "num_players": 2, "num_games": 1000});
    assert_eq!(claim["work"]["payload"], payload);
    assert_eq!(claim["work"]["token"], claim["rev"]);
    assert_eq!(claim["work"]["attempt"], 1);
    let nothing = site.done("/work/claim", r#"{"node_id": "my-node"}"#).await;
    assert_eq!(nothing["status"], "no_work_available");
    assert_eq!(nothing["work"], Value::Null);
    assert_eq!(nothing["rev"], claim["rev"], "an empty claim raises no revision");
}
