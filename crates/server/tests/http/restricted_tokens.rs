//! Tokens for some queues: they can operate their queues, and neither see nor change anything else (guarantees, S26).
//!
//! The tokens are for `mail*`. Everything that belongs to the other team has `zebra` in its name.

use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    time::timeout,
};

use crate::support::{Reply, TIMEOUT, TestNode, eventually, ids};

const FOREIGN: &str = "zebra";

/// The calls that require a token for all queues, by their beginnings.
const FOR_ALL_QUEUES: &str = "/admin/ /audit /cluster/ /dead-letters /election/ /gossip/ /lease/ /metrics /peers /retention \
     /tokens /usage /work/for-node/ /workers";

/// The jobs of `mail*` that are related to the other team.
const LINKED_JOBS: [&str; 5] = ["blocked", "doomed", "behind", "moved", "unclaimed"];

/// A caller with a token.
struct Client<'site> {
    site: &'site TestNode,
    authorization: String,
}

impl<'site> Client<'site> {
    async fn new(site: &'site TestNode, name: &str, scopes: &[&str], queues: &[&str]) -> Self {
        let mut token = json!({"name": name, "scopes": scopes});
        if !queues.is_empty() {
            token["queues"] = json!(queues);
        }
        let created = site.call("/tokens", token).await;
        Self { site, authorization: format!("Bearer {}", created["secret"].as_str().unwrap()) }
    }

    /// A caller who may do everything in `mail*`.
    async fn from_mail(site: &'site TestNode) -> Self {
        Self::new(site, "mailer", &["work", "manage"], &["mail*"]).await
    }

    async fn send(&self, call: &str, body: &Value) -> Reply {
        let (method, path) = call.split_once(' ').unwrap();
        let body = if method == "GET" { String::new() } else { body.to_string() };
        let headers = [("Authorization", &*self.authorization)];
        self.site.send(method, path, &headers, body.as_bytes()).await
    }

    /// Makes a call that must succeed, and returns its JSON.
    async fn ok(&self, call: &str, body: Value) -> Value {
        let reply = self.send(call, &body).await;
        assert!(reply.status < 300, "{call} {body}: {}", text_of(&reply));
        reply.json()
    }

    async fn get(&self, path: &str) -> Value {
        self.ok(&format!("GET {path}"), Value::Null).await
    }

    /// Whether the call reaches its handler, which then refuses a header and does nothing.
    async fn is_admitted(&self, call: &str) -> bool {
        let (method, path) = call.split_once(' ').unwrap();
        let headers = [("Authorization", &*self.authorization), ("X-Queue-Hold-Ms", "soon")];
        let reply = self.site.send(method, &path.replace(['{', '}'], ""), &headers, b"").await;
        assert!([400, 403].contains(&reply.status), "{call}: {}", text_of(&reply));
        reply.status == 400
    }
}

fn text_of(reply: &Reply) -> String {
    String::from_utf8_lossy(&reply.body).into_owned()
}

async fn start() -> TestNode {
    let site = TestNode::start().await;
    site.until_upgraded().await;
    site
}

async fn claim(site: &TestNode, worker: &str, queue: &str) -> Value {
    let claim = json!({"node_id": worker, "queues": [queue], "lease_ms": "10m"});
    site.call("/work/claim", claim).await["work"].clone()
}

/// Lets the next job of a queue fail for good.
async fn fail_next(site: &TestNode, queue: &str) {
    let work = claim(site, &format!("{queue}-worker"), queue).await;
    site.settle("fail", &work, json!({"retry": false, "error": format!("{queue}-error")})).await;
}

async fn put(site: &TestNode, path: &str, body: Value) {
    let reply = site.put(path, &body.to_string()).await;
    assert!(reply.status < 300, "{path}: {}", text_of(&reply));
}

/// Gives a queue a failed, a leased and a pending job, a paused share and a schedule. Returns the lease's token.
async fn fill(site: &TestNode, queue: &str) -> Value {
    let name = |part: &str| format!("{queue}-{part}");
    for job in ["failed", "held", "pending"] {
        let job = json!({
            "work_id": name(job), "queue": queue, "work_type": name("type"), "share": name("share"),
            "tags": {name("tag"): name("value")}, "payload": name("payload"),
        });
        site.add(job).await;
    }
    fail_next(site, queue).await;
    let held = claim(site, &name("worker"), queue).await;
    assert_eq!(held["work_id"], name("held"));

    let pause = json!({"share": name("share"), "for_ms": "1h"});
    site.call(&format!("/queues/{queue}/pause"), pause).await;
    let schedule = json!({"cron": "0 0 29 2 *", "job": {"queue": queue}});
    put(site, &format!("/schedules/{}", name("schedule")), schedule).await;
    held["token"].clone()
}

/// Adds the [`LINKED_JOBS`], as only a token for all queues can.
async fn link(site: &TestNode) {
    site.add(json!({"work_id": "blocked", "queue": "mail-eu", "depends_on": ["zebra-held"]})).await;
    site.add(json!({"work_id": "doomed", "queue": "mail-eu", "depends_on": ["zebra-failed"]}))
        .await;
    site.add(json!({"work_id": "zebra-first", "queue": "zebra", "group": "g"})).await;
    site.add(json!({"work_id": "behind", "queue": "mail-eu", "group": "g"})).await;
    put(site, "/queues/mail-eu", json!({"dead_letters_to": "zebra-dead"})).await;

    put(site, "/queues/zebra-source", json!({"dead_letters_to": "mail-dead"})).await;
    site.add(json!({"work_id": "moved", "queue": "zebra-source"})).await;
    site.settle("fail", &claim(site, "w", "zebra-source").await, json!({"retry": false})).await;

    let poll = json!({"node_id": "zebra-visitor", "queues": ["mail-idle"], "wait_ms": 10});
    site.call("/work/claim", poll).await;
    site.add(json!({"work_id": "unclaimed", "queue": "mail-idle"})).await;
}

/// Removes what changes by itself.
fn without_times(value: Value) -> Value {
    let changes = |key: &str| key == "rev" || key.ends_with("_ms") || key.ends_with("_ms_ago");
    match value {
        Value::Array(items) => items.into_iter().map(without_times).collect(),
        Value::Object(fields) => fields
            .into_iter()
            .filter(|(key, _)| !changes(key))
            .map(|(key, field)| (key, without_times(field)))
            .collect(),
        other => other,
    }
}

async fn foreign_data(site: &TestNode) -> Vec<Value> {
    let mut data = Vec::new();
    for path in [
        "/work/list?queue=zebra",
        "/queues/zebra",
        "/queues/zebra/shares",
        "/schedules/zebra-schedule",
        "/work/for-node/zebra-worker",
        "/work/saved/zebra-held",
    ] {
        let reply = site.get(path).await;
        assert_eq!(reply.status, 200, "{path}: {}", text_of(&reply));
        data.push(without_times(reply.json()));
    }
    data
}

/// A valid request of a route about the things that [`fill`] has put into this queue.
fn request_about(call: &str, queue: &str, token: &Value) -> (String, Value) {
    let name = |part: &str| format!("{queue}-{part}");
    let leased = |mut more: Value| {
        more["work_id"] = json!(name("held"));
        more["token"] = token.clone();
        more
    };

    let body = match call.strip_prefix("POST /work/").unwrap_or(call) {
        "add" => json!({"queue": queue}),
        "add_batch" => json!({"items": [{"queue": queue}]}),
        "announce" => json!({"node_id": name("worker"), "stopped": true}),
        "bulk" => json!({"do": "cancel", "where": {"queue": queue}}),
        "cancel" => json!({"work_id": name("pending")}),
        "change" => json!({"work_id": name("pending"), "priority": 1}),
        "children" => leased(json!({"total": 0})),
        "claim" | "claim_batch" => json!({"node_id": name("worker"), "queues": [queue]}),
        "complete" | "fail" | "release" | "restart" | "start" => leased(json!({})),
        "complete_batch" | "heartbeat" => json!({"items": [leased(json!({}))]}),
        "discard" | "retry" => json!({"work_id": name("failed")}),
        "logs" => json!({"items": [leased(json!({"offset": 0, "text": "x"}))]}),
        "proceed" => leased(json!({"step": "a", "called": []})),
        "save" => leased(json!({"number": 1, "value": 1})),
        "send" => json!({"work_id": name("held"), "topic": "t"}),
        "wait" => leased(json!({"name": "n"})),
        "wake" => json!({"work_id": name("held"), "name": "n"}),
        "PUT /queues/{name}" => json!({"max_jobs": 1000}),
        "PUT /schedules/{name}" => json!({"every_ms": "24h", "job": {"queue": queue}}),
        _ => json!({}),
    };

    let call = call
        .replace("{work_id}", &name("held"))
        .replace("/queues/{name}", &format!("/queues/{queue}"))
        .replace("/schedules/{name}", &format!("/schedules/{}", name("schedule")));
    (call, body)
}

/// All routes with their descriptions. Reads come first and deletions last, so that each call finds something.
async fn routes(site: &TestNode) -> Vec<(String, Value)> {
    let document = site.get("/openapi.json").await.json();
    let mut routes = Vec::new();
    for method in ["get", "put", "post", "delete"] {
        for (path, operations) in document["paths"].as_object().unwrap() {
            let call = format!("{} {path}", method.to_uppercase());
            routes.extend(operations.get(method).map(|operation| (call, operation.clone())));
        }
    }
    assert!(routes.len() > 80, "{}", routes.len());
    routes
}

/// Makes a call about the token's own queue, and one about the other team's.
async fn assert_confined(client: &Client<'_>, call: &str, own_token: &Value, their_token: &Value) {
    let (own, body) = request_about(call, "mail", own_token);
    let reply = client.send(&own, &body).await;
    let text = text_of(&reply);
    // Only an encrypted connection gets an AWS key.
    let is_served = reply.status != 403 && reply.status < 500 || call == "GET /aws-key";
    assert!(is_served && !text.contains(FOREIGN), "{own} {body}: {text}");

    let (foreign, body) = request_about(call, FOREIGN, their_token);
    let request = format!("{foreign} {body}");
    let reply = client.send(&foreign, &body).await;
    let text = text_of(&reply);
    assert_ne!(reply.status, 400, "{request}: {text}");
    assert!(!call.contains('{') || [403, 404].contains(&reply.status), "{request}: {text}");

    // A refusal may repeat the names in the request.
    let words = text.split(|character: char| !character.is_alphanumeric() && character != '-');
    for word in words.filter(|word| word.contains(FOREIGN)) {
        assert!(request.contains(word), "{request}: {text}");
    }
}

// With `--nocapture`, this prints which token may call which route.
#[tokio::test(flavor = "multi_thread")]
#[expect(clippy::print_stdout, reason = "it prints the table")]
async fn each_route_is_forbidden_or_confined() {
    let kinds: [(&[&str], &[&str]); 4] = [
        (&["metrics"], &[]),
        (&["read"], &["mail*"]),
        (&["work"], &["mail*"]),
        (&["read", "manage"], &["mail*"]),
    ];
    let mut table = std::collections::BTreeMap::<String, Vec<&str>>::new();

    for (scopes, queues) in kinds {
        let site = start().await;
        let own_token = fill(&site, "mail").await;
        let their_token = fill(&site, FOREIGN).await;
        link(&site).await;
        let client = Client::new(&site, "tested", scopes, queues).await;
        let before = foreign_data(&site).await;

        for (call, operation) in routes(&site).await {
            let (_, path) = call.split_once(' ').unwrap();
            let is_confined = !FOR_ALL_QUEUES.split(' ').any(|start| path.starts_with(start));
            assert_eq!(operation["x-restricted-tokens"], is_confined, "{call}");

            let expected = operation["x-scopes"].as_array().unwrap();
            let has = |scope: &Value| {
                scopes.iter().any(|own| scope == own || scope == "read" && *own == "work")
            };
            let is_allowed = expected.is_empty()
                || expected.iter().any(has) && (is_confined || queues.is_empty());
            assert_eq!(client.is_admitted(&call).await, is_allowed, "{call} for {scopes:?}");
            let cell = if is_allowed { "allowed" } else { "forbidden" };
            table.entry(call.clone()).or_default().push(cell);

            match &*call {
                _ if !is_allowed => {}
                // Its stream doesn't end, so it has its own test.
                "GET /events" => {}
                // The metrics name queues, but show no data of jobs.
                "GET /metrics" => {
                    let text = text_of(&client.send(&call, &Value::Null).await);
                    for part in ["held", "failed", "payload", "value", "error"] {
                        assert!(!text.contains(&format!("zebra-{part}")), "{part}: {text}");
                    }
                }
                _ => assert_confined(&client, &call, &own_token, &their_token).await,
            }
        }
        assert_eq!(foreign_data(&site).await, before, "{scopes:?}");
    }

    println!("{:36}metrics   read      work      read,manage (the last three for mail*)", "");
    for (call, cells) in table {
        let cells: Vec<String> = cells.iter().map(|cell| format!("{cell:9}")).collect();
        println!("{call:36}{}", cells.join(" "));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_show_the_own_queues_without_their_links_to_others() {
    let site = start().await;
    fill(&site, "mail").await;
    fill(&site, FOREIGN).await;
    link(&site).await;
    let client = Client::from_mail(&site).await;

    for job in LINKED_JOBS {
        let paths = [format!("/work/get/{job}?related=true"), format!("/work/why/{job}")];
        let mut unrestricted = String::new();
        for path in paths {
            unrestricted += &text_of(&site.get(&path).await);
            let text = client.get(&path).await.to_string();
            assert!(!text.contains(FOREIGN), "{path}: {text}");
        }
        assert!(unrestricted.contains(FOREIGN), "there is something to hide: {unrestricted}");
    }

    assert_eq!(client.get("/work/list").await["items"].as_array().unwrap().len(), 8);
    assert_eq!(client.get("/work/count").await["count"], 8);
    assert_eq!(client.get("/work/errors").await["count"], 2);
    assert_eq!(client.get("/work/status").await["total_items"], 8);
    assert_eq!(client.get("/schedules").await["count"], 1);
    let status = client.get("/status").await;
    assert_eq!(status["token_queues"], json!(["mail*"]));
    assert_eq!(status["work"]["queue_count"], 4);
    assert_eq!(site.get("/status").await.json().get("token_queues"), None);

    let page = client.get("/queues?limit=1&after=mail-eu").await;
    assert_eq!((&page["queues"][0]["queue"], &page["next"]), (&json!("mail-idle"), &Value::Null));
    let changed = client.ok("PUT /queues/mail-eu", json!({"max_jobs": 9})).await.to_string();
    assert!(!changed.contains(FOREIGN), "{changed}");

    // The job `moved` was added to another queue.
    let added = async || {
        let rates = client.get("/rates").await;
        let steps = rates["total"]["added"].as_array().unwrap().iter();
        steps.map(|step| step.as_u64().unwrap()).sum::<u64>() == 7
    };
    eventually("the rates count the token's jobs", added).await;

    for path in ["/work/list", "/work/count", "/work/errors", "/rates", "/events"] {
        let reply = client.send(&format!("GET {path}?queue=zebra"), &Value::Null).await;
        reply.failed(403, "forbidden");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn other_queues_do_not_hide_a_problem_of_the_tokens_queue() {
    let site = start().await;
    for queue in ["a", "b", "c", "d", "e", "f"].repeat(2).into_iter().chain(["mail"]) {
        site.add(json!({"queue": queue})).await;
        fail_next(&site, queue).await;
    }

    let client = Client::from_mail(&site).await;
    let is_shown =
        || async { client.get("/status").await["headline"] == "1 job of queue mail has failed" };
    eventually("the status has the own problem", is_shown).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_search_of_errors_does_not_spell_out_a_foreign_dependency() {
    let site = start().await;
    site.add(json!({"work_id": "zebra-1", "queue": FOREIGN})).await;
    site.add(json!({"work_id": "own", "queue": "mail", "depends_on": ["zebra-1"]})).await;
    site.call("/work/cancel", json!({"work_id": "zebra-1"})).await;
    site.ended("own").await;

    let client = Client::from_mail(&site).await;
    assert_eq!(client.get("/work/count?error=dependency").await["count"], 1);
    assert_eq!(client.get("/work/count?error=zeb").await["count"], 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_hides_a_parent_in_another_queue() {
    let site = start().await;
    for queue in [FOREIGN, "mail"] {
        site.add(json!({"work_id": format!("{queue}-parent"), "queue": queue})).await;
        let page = json!({"total": 1, "items": [{"payload": 1, "queue": "mail-children"}]});
        site.settle("children", &claim(&site, "w", queue).await, page).await;
    }

    let listed = Client::from_mail(&site).await.get("/work/list?queue=mail-children").await;
    let parents = [0, 1].map(|index| listed["items"][index]["tags"]["quorate.parent"].clone());
    assert_eq!(parents, [Value::Null, json!("mail-parent")], "{listed}");
    assert!(!listed.to_string().contains(FOREIGN), "{listed}");
}

#[tokio::test(flavor = "multi_thread")]
async fn events_are_about_the_own_queues() {
    let site = start().await;
    let client = Client::new(&site, "admin", &["admin"], &["mail*"]).await;
    client.send("GET /events?types=audit", &Value::Null).await.failed(403, "forbidden");

    let mut socket = site.connect().await;
    let head = format!("Host: localhost\r\nAuthorization: {}", client.authorization);
    socket.write_all(format!("GET /events HTTP/1.1\r\n{head}\r\n\r\n").as_bytes()).await.unwrap();
    let mut received = Vec::new();
    let mut read_until = async |expected: &str| loop {
        let text = String::from_utf8_lossy(&received).into_owned();
        if text.contains(expected) {
            break text;
        }
        let count = timeout(TIMEOUT, socket.read_buf(&mut received)).await.unwrap().unwrap();
        assert_ne!(count, 0, "the stream has ended: {text}");
    };
    read_until("retry: ").await;

    site.add(json!({"work_id": "zebra-job", "queue": "zebra"})).await;
    site.add(json!({"work_id": "mail-job", "queue": "mail"})).await;
    let text = read_until("mail-job").await;
    assert!(!text.contains(FOREIGN), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_moves_or_points_to_another_queue() {
    let site = start().await;
    fill(&site, "mail").await;
    fill(&site, FOREIGN).await;
    link(&site).await;
    let client = Client::from_mail(&site).await;
    let before = foreign_data(&site).await;

    let bulk =
        |change: Value| json!({"do": "change", "where": {"queue": "mail"}, "change": change});
    let schedule = json!({"every_ms": "1h", "job": {"queue": "mail"}});
    for (call, body, status) in [
        ("POST /work/change", json!({"work_id": "mail-pending", "queue": "zebra"}), 403),
        ("POST /work/bulk", bulk(json!({"queue": "zebra"})), 403),
        ("PUT /queues/mail", json!({"dead_letters_to": "zebra-dead"}), 403),
        ("POST /work/retry", json!({"queue": "zebra"}), 403),
        ("POST /work/retry", json!({"queue": "zebra", "dry_run": true}), 403),
        ("POST /work/retry", json!({"work_id": "zebra-failed", "dry_run": true}), 404),
        ("POST /work/discard", json!({"queue": "zebra"}), 403),
        ("PUT /schedules/zebra-schedule", schedule, 400),
        ("POST /work/change", json!({"work_id": "behind", "tags": {"schedule": "s"}}), 400),
        ("POST /work/change", json!({"work_id": "mail-pending", "queue": "mail-eu"}), 200),
    ] {
        let reply = client.send(call, &body).await;
        assert_eq!(reply.status, status, "{call} {body}: {}", text_of(&reply));
    }

    for (call, body) in [
        ("POST /work/change", json!({"work_id": "moved", "back": true})),
        ("POST /work/retry", json!({"work_id": "moved", "fresh": true})),
    ] {
        let reply = client.send(call, &body).await;
        assert_eq!(reply.failed(400, "invalid_argument")["field"], "back");
        assert!(!text_of(&reply).contains(FOREIGN), "{}", text_of(&reply));
    }

    let named = json!({"work_ids": ["zebra-pending", "mail-pending"]});
    let cancelled = client.ok("POST /work/bulk", json!({"do": "cancel", "where": named})).await;
    assert_eq!((&cancelled["count"], &cancelled["skipped"]), (&json!(1), &Value::Null));
    assert_eq!(site.job("moved").await["queue"], "mail-dead");
    assert_eq!(foreign_data(&site).await, before);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retried_job_still_waits_for_its_dependency_in_another_queue() {
    let site = start().await;
    site.add(json!({"work_id": "zebra-input", "queue": "zebra"})).await;
    site.add(json!({"work_id": "report", "queue": "mail", "depends_on": ["zebra-input"]})).await;
    fail_next(&site, FOREIGN).await;
    site.ended("report").await;

    let client = Client::from_mail(&site).await;
    client.ok("POST /work/retry", json!({"work_id": "report"})).await;
    assert_eq!(site.state_of("report").await, "blocked");

    site.call("/work/retry", json!({"work_id": "zebra-input"})).await;
    site.settle("complete", &claim(&site, "w", FOREIGN).await, json!({})).await;
    site.job_when("report", "state", json!("pending")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_retry_does_not_name_a_lost_dependency() {
    let site = start().await;
    put(&site, "/queues/zebra", json!({"paused": true})).await;
    site.add(json!({"work_id": "zebra-input", "queue": "zebra", "expires_in_ms": 100})).await;
    site.add(json!({"work_id": "report", "queue": "mail", "depends_on": ["zebra-input"]})).await;
    site.ended("report").await;
    site.call("/work/discard", json!({"work_id": "zebra-input"})).await;

    let retry = json!({"work_id": "report"});
    assert!(text_of(&site.post("/work/retry", &retry.to_string()).await).contains(FOREIGN));
    let reply = Client::from_mail(&site).await.send("POST /work/retry", &retry).await;
    assert_eq!(reply.failed(400, "invalid_argument")["field"], "ignore_dependencies");
    assert!(!text_of(&reply).contains(FOREIGN), "{}", text_of(&reply));
}

#[tokio::test(flavor = "multi_thread")]
async fn no_action_on_a_parent_reaches_its_children_in_another_queue() {
    let site = start().await;
    let client = Client::from_mail(&site).await;
    site.add(json!({"work_id": "parent", "queue": "mail"})).await;
    let parent = claim(&site, "w", "mail").await;
    let children = json!({"name": "c", "total": 1, "items": [{"queue": "zebra"}]});
    site.settle("children", &parent, children).await;
    client.send("POST /queues/mail/purge", &json!({})).await.failed(403, "forbidden");

    site.settle("fail", &parent, json!({"retry": false})).await;
    for (call, body) in [
        ("POST /work/retry", json!({"work_id": "parent"})),
        ("POST /work/retry", json!({"work_id": "parent", "fresh": true, "force": true})),
        ("POST /work/discard", json!({"work_id": "parent"})),
        ("POST /work/change", json!({"work_id": "parent", "queue": "mail-eu"})),
        ("DELETE /queues/mail", json!({})),
    ] {
        client.send(call, &body).await.failed(403, "forbidden");
    }

    // Calls about many jobs skip the parent.
    site.add(json!({"work_id": "plain", "queue": "mail"})).await;
    fail_next(&site, "mail").await;
    let retried = client.ok("POST /work/retry", json!({"queue": "mail"})).await;
    assert_eq!(retried["work_ids"], json!(["plain"]));
    assert_eq!(client.ok("POST /work/discard", json!({"queue": "mail"})).await["count"], 0);
    for action in ["retry", "discard"] {
        let bulk = json!({"do": action, "where": {"queue": "mail"}});
        assert_eq!(client.ok("POST /work/bulk", bulk).await["count"], 0, "{action}");
    }

    assert_eq!(site.state_of("parent").await, "failed");
    let pending = site.get("/work/list?queue=zebra&state=pending").await.json();
    assert_eq!(ids(&pending["items"]).len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn request_ids_are_common_only_to_tokens_with_the_same_queues() {
    let site = start().await;
    for queue in ["all", FOREIGN, "mail"] {
        site.add(json!({"work_id": queue, "queue": queue})).await;
        fail_next(&site, queue).await;
    }
    let theirs = Client::new(&site, "theirs", &["work"], &[FOREIGN]).await;
    let ours = Client::from_mail(&site).await;
    let successor = Client::new(&site, "successor", &["work"], &["mail*"]).await;
    let retry = |queue: &str| json!({"queue": queue, "request_id": "r"});

    site.call("/work/retry", retry("all")).await;
    theirs.ok("POST /work/retry", retry(FOREIGN)).await;
    let first = ours.ok("POST /work/retry", retry("mail")).await;
    assert_eq!(json!([first["work_ids"], first["duplicate"]]), json!([["mail"], null]));

    let repeat = successor.ok("POST /work/retry", retry("mail")).await;
    assert_eq!(json!([repeat["work_ids"], repeat["duplicate"]]), json!([["mail"], true]));
    let other = json!({"work_id": "mail", "priority": 1, "request_id": "r"});
    ours.send("POST /work/change", &other).await.failed(409, "id_conflict");
}
