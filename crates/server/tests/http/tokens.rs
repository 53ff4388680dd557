//! The access tokens that a cluster keeps: who may do what, on every server, and where no secret ever appears.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use quorate::node::{Clock, Consistency, MachineClock};
use serde_json::json;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};

use crate::support::{Reply, Setup, TIMEOUT, TestNode, cluster, encrypted, eventually, read_reply};

const SCOPES: [&str; 8] = ["read", "add", "claim", "manage", "work", "admin", "backup", "metrics"];

/// The scopes that allow each call; `everyone` needs no token, even in a closed cluster. Each call of the API is in one list.
const WHO: &[(&str, &str)] = &[
    ("everyone", "GET /health, GET /ready, GET /ca, GET /, GET /dashboard.css, GET /dashboard.js"),
    (
        "read work admin",
        "GET /work/get/{work_id}, GET /work/status, GET /rates, GET /usage, GET /work/for-node/{node_id}, GET /work/list, GET /work/history, \
         GET /work/count, GET /work/errors, GET /work/why/{work_id}, GET /schedules, GET /schedules/{name}, \
         GET /dead-letters, GET /retention, \
         GET /queues, GET /queues/{name}, GET /queues/{name}/why, GET /queues/{name}/shares, GET /workers, \
         GET /workers/{node_id}, GET /status, GET /election/status, GET /lease/status, GET /gossip/peers, \
         GET /work/logs/{work_id}, GET /events, GET /openapi.json",
    ),
    ("metrics read work admin", "GET /metrics"),
    ("read add claim manage work admin", "GET /aws-key"),
    (
        "read claim work admin",
        "GET /peers, GET /work/saved/{work_id}, GET /work/children/{work_id}",
    ),
    ("add claim work admin", "POST /work/children"),
    ("add manage work admin", "PUT /schedules/{name}"),
    ("add work admin", "POST /work/add, POST /work/add_batch"),
    (
        "claim work admin",
        "POST /work/claim, POST /work/claim_batch, POST /work/start, POST /work/heartbeat, POST /work/complete, \
         POST /work/complete_batch, POST /work/fail, POST /work/release, POST /work/save, POST /work/wait, \
         POST /work/proceed, POST /work/restart, POST /work/announce, POST /work/logs",
    ),
    ("claim work admin", "GET /gossip/keys"),
    (
        "manage work admin",
        "POST /work/send, POST /work/wake, \
         POST /work/cancel, POST /work/retry, POST /work/discard, POST /work/change, DELETE /queues/{name}",
    ),
    (
        "manage admin",
        "DELETE /work/logs/{work_id}, POST /work/bulk, DELETE /schedules/{name}, POST /schedules/{name}/pause, \
         POST /schedules/{name}/resume, POST /schedules/{name}/run, PUT /dead-letters, PUT /retention, PUT /queues/{name}, \
         POST /queues/{name}/pause, POST /queues/{name}/resume, POST /queues/{name}/purge, \
         POST /workers/{node_id}/drain, POST /workers/{node_id}/resume",
    ),
    (
        "admin",
        "GET /audit, GET /tokens, POST /tokens, DELETE /tokens/{name}, POST /cluster/add, POST /cluster/remove, \
         POST /cluster/replace, POST /cluster/close, POST /cluster/open, POST /election/transfer, POST /election/start, POST /admin/shutdown, \
         GET /admin/config, POST /admin/config, POST /admin/reload, POST /admin/snapshot, POST /admin/compact",
    ),
    ("backup admin", "GET /admin/backup, POST /admin/backup/confirm"),
];

async fn start() -> TestNode {
    let site = TestNode::start().await;
    site.until_upgraded().await;
    site
}

/// Creates a token with this name. Returns the value of the header that has it.
async fn create(site: &TestNode, name: &str, scopes: &[&str]) -> String {
    let created = site.call("/tokens", json!({"name": name, "scopes": scopes})).await;
    format!("Bearer {}", created["secret"].as_str().unwrap())
}

async fn send(site: &TestNode, call: &str, credentials: &str) -> Reply {
    let (method, path) = call.split_once(' ').unwrap();
    site.send(method, path, &[("Authorization", credentials)], b"{}").await
}

/// The status of a call with these header lines, on a connection that stays open.
async fn status_on(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    call: &str,
    headers: &str,
) -> u16 {
    let request =
        format!("{call} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 0\r\n{headers}\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    stream.flush().await.unwrap();
    read_reply(stream).await.expect("an answer").status
}

#[tokio::test(flavor = "multi_thread")]
async fn each_scope_allows_exactly_its_calls() {
    let site = Setup { key: Some(1), ..Setup::default() }.start().await;
    site.until_ready().await;
    let (name, operator) = site.operator();
    let operator = [(name, &*operator)];
    let mut tokens = Vec::new();
    for scope in SCOPES {
        let body = json!({"name": scope, "scopes": [scope]}).to_string();
        let created = site.send("POST", "/tokens", &operator, body.as_bytes()).await.json();
        tokens.push((scope, format!("Bearer {}", created["secret"].as_str().unwrap())));
    }
    let document = site.send("GET", "/openapi.json", &operator, b"").await.json();
    let paths = document["paths"].as_object().unwrap().iter();
    let calls = paths.flat_map(|(path, verbs)| {
        let verbs = verbs.as_object().unwrap().keys();
        verbs.map(move |verb| format!("{} {path}", verb.to_uppercase()))
    });
    let mut untried: BTreeSet<String> = calls.collect();
    // One connection for all, because hundreds of handshakes take long.
    let mut stream = Box::pin(encrypted(site.connect().await, 1, b"http/1.1")).await;
    for (allowed, calls) in WHO {
        for call in calls.split(", ") {
            assert!(untried.remove(call), "{call} is no call, or in the table twice");
            let sent = call.replace(['{', '}'], "");
            // A call that is allowed checks this header next, and does nothing.
            let wrong = "X-Queue-Hold-Ms: soon";
            let without = status_on(&mut stream, &sent, wrong).await;
            let is_open = *allowed == "everyone";
            assert_eq!(without, if is_open { 400 } else { 401 }, "{call} without a token");
            for (scope, token) in &tokens {
                let headers = format!("{wrong}\r\nAuthorization: {token}");
                let status = status_on(&mut stream, &sent, &headers).await;
                let is_allowed = is_open || allowed.split(' ').any(|part| part == *scope);
                assert_eq!(status, if is_allowed { 400 } else { 403 }, "{call} for {scope}");
            }
        }
    }
    assert!(untried.is_empty(), "the table lacks {untried:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_token_works_from_other_machines_and_for_all_queues_only() {
    let site = start().await;
    let token = create(&site, "nightly", &["backup"]).await;
    let (remote, token) = (("Via", "proxy"), ("Authorization", &*token));
    for (method, path) in [("GET", "/admin/backup"), ("POST", "/admin/backup/confirm")] {
        assert_eq!(site.send(method, path, &[remote], b"").await.status, 403, "{path}");
    }
    let confirmed = site.send("POST", "/admin/backup/confirm", &[remote, token], b"").await;
    assert_eq!(confirmed.status, 200);
    let some = json!({"name": "some", "scopes": ["backup"], "queues": ["mail"]}).to_string();
    let refused = site.send("POST", "/tokens", &[], some.as_bytes()).await;
    assert_eq!((refused.status, &refused.json()["details"]["field"]), (400, &json!("queues")));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restricted_token_reads_the_demand_of_its_own_queue_only() {
    let site = start().await;
    site.put("/queues/mail", r#"{"max_leased": 2, "dead_letters_to": "secret"}"#).await;
    for _ in 0..3 {
        site.call("/work/add", json!({"queue": "mail"})).await;
    }
    let token = json!({"name": "scaler", "scopes": ["admin"], "queues": ["mail"]});
    let token = format!("Bearer {}", site.call("/tokens", token).await["secret"].as_str().unwrap());
    let token = [("Authorization", &*token)];
    let response = site.send("GET", "/queues/mail", &token, b"").await.json();
    assert_eq!((&response["demand"], response.get("dead_letters_to")), (&json!(2), None));
    for (method, queue) in
        [("GET", "secret"), ("GET", "none"), ("PUT", "none"), ("DELETE", "secret")]
    {
        let reply = site.send(method, &format!("/queues/{queue}"), &token, b"").await;
        assert_eq!(reply.status, 403, "{method} {queue}");
    }
}

// Situation: a cluster without access files, whose programs send no token, or one for a proxy. Claim: the first token changes
// nothing for them, and whoever sends a token of the cluster may do only what it allows.
#[tokio::test(flavor = "multi_thread")]
async fn the_first_token_locks_nobody_out() {
    let site = start().await;
    let others = ["Basic cmVhZA==", "Bearer a-token-for-the-proxy"];
    let token = create(&site, "reader", &["read"]).await;
    assert_eq!(site.put("/queues/q", "{}").await.status, 201);
    for other in others {
        assert_eq!(send(&site, "POST /work/add", other).await.status, 201, "{other}");
    }
    send(&site, "GET /work/status", &token).await;
    let details = send(&site, "POST /work/add", &token).await.failed(403, "forbidden");
    assert_eq!(details["scope"], "work");
    send(&site, "GET /work/status", "Bearer q0_unknown").await.failed(401, "unauthorized");
    // Only the server's own machine can make tokens without one.
    let passed_on = [("X-Forwarded-For", "10.0.0.9")];
    let body = br#"{"name":"other","scopes":["admin"]}"#;
    site.send("POST", "/tokens", &passed_on, body).await.failed(403, "forbidden");
    let admin = create(&site, "admin", &["admin"]).await;
    let headers = [passed_on[0], ("Authorization", &admin)];
    assert_eq!(site.send("POST", "/tokens", &headers, body).await.status, 201);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revoked_token_is_refused_by_every_server() {
    let sites = cluster(Setup::three()).await;
    for (number, site) in sites.iter().enumerate() {
        let name = format!("t{number}");
        let token = create(site, &name, &["work"]).await;
        for other in &sites {
            // Also where the token isn't known yet.
            assert_eq!(send(other, "POST /work/add", &token).await.status, 201);
        }
        let revoked = site.send("DELETE", &format!("/tokens/{name}"), &[], b"").await;
        assert_eq!((revoked.status, &revoked.json()["status"]), (200, &json!("deleted")));
        for other in &sites {
            // The server has applied the revocation then.
            other.handle.read(Consistency::Linearizable, TIMEOUT, |_| ()).await.unwrap();
            let details = send(other, "GET /work/status", &token).await.failed(401, "unauthorized");
            assert_eq!(details["field"], "Authorization");
        }
    }
    assert_eq!(sites[0].get("/tokens").await.json()["tokens"], json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_connection_refuses_a_token_whose_name_has_a_new_secret() {
    let site = start().await;
    let mut stream = site.connect().await;
    let mut status_with = async |token: &str| {
        status_on(&mut stream, "GET /work/status", &format!("Authorization: {token}")).await
    };
    let old = create(&site, "app", &["read"]).await;
    assert_eq!(status_with(&old).await, 200);

    assert_eq!(site.send("DELETE", "/tokens/app", &[], b"").await.status, 200);
    let new = create(&site, "app", &["read"]).await;
    assert_eq!(status_with(&old).await, 401);
    assert_eq!(status_with(&new).await, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_is_refused_from_its_expiry_on() {
    let site = start().await;
    let body = json!({"name": "short", "scopes": ["read"], "expires_in_ms": "3s"});
    let created = site.call("/tokens", body).await;
    let token = format!("Bearer {}", created["secret"].as_str().unwrap());
    let listed = site.get("/tokens").await.json()["tokens"][0].clone();
    let at = |field: &str| listed[field].as_u64().unwrap();
    assert_eq!(at("expires_at_ms"), at("created_at_ms") + 3000);
    // A request that is in flight at the expiry loses its connection.
    let is_refused = async || {
        let reply = site.try_send("GET", "/work/status", &[("Authorization", &token)], b"").await;
        reply.is_some_and(|reply| reply.status == 401)
    };
    eventually("it expires", is_refused).await;
    assert_eq!(site.get("/tokens").await.json()["count"], 0);
}

/// The machine's clocks, for which a test lets some ms pass.
#[derive(Debug)]
struct OffsetClock(MachineClock, AtomicU64);

impl Clock for OffsetClock {
    fn monotonic_ms(&self) -> u64 {
        self.0.monotonic_ms() + self.1.load(Ordering::Relaxed)
    }

    fn wall_ms(&self) -> u64 {
        self.0.wall_ms() + self.1.load(Ordering::Relaxed)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_expires_without_a_leader() {
    let clock = Arc::new(OffsetClock(MachineClock::start(), AtomicU64::new(0)));
    let setups = Setup::three().into_iter().map(|setup| Setup { clock: clock.clone(), ..setup });
    let sites = cluster(setups.collect()).await;
    let site = sites.iter().find(|site| !site.handle.contact().is_leader).unwrap();
    let created =
        site.call("/tokens", json!({"name": "t", "scopes": ["read"], "expires_in_ms": "1h"})).await;
    let token = format!("Bearer {}", created["secret"].as_str().unwrap());
    assert_eq!(send(site, "GET /work/status", &token).await.status, 200);
    let (leader, follower): (Vec<_>, Vec<_>) = sites
        .iter()
        .filter(|other| other.address != site.address)
        .partition(|other| other.handle.contact().is_leader);
    for other in follower.into_iter().chain(leader) {
        other.handle.stop().await;
    }
    let stale = "GET /work/status?consistency=stale";
    assert_eq!(send(site, stale, &token).await.status, 200);
    clock.1.store(3_600_000, Ordering::Relaxed);
    send(site, stale, &token).await.failed(401, "unauthorized");
    assert_eq!(site.handle.access().tokens().count(), 1, "no entry has removed it");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_is_created_once_however_often_it_is_asked_for() {
    let site = start().await;
    let secret = "q0_0123456789abcdef0123456789abcdef";
    let body = json!({"name": "a", "scopes": ["work"], "secret": secret, "request_id": "r"});
    let body = body.to_string();
    let (first, again) = (site.post("/tokens", &body).await, site.post("/tokens", &body).await);
    assert_eq!((first.status, again.status), (201, 200));
    assert_eq!(again.json()["duplicate"], true);
    assert_eq!(again.json()["secret"], secret);
    let taken = site.post("/tokens", r#"{"name":"a","scopes":["read"]}"#).await;
    assert_eq!(taken.failed(409, "id_conflict")["name"], "a");
    let revoke = async || site.send("DELETE", "/tokens/a", &[("Idempotency-Key", "d")], b"").await;
    assert_eq!(revoke().await.status, 200);
    assert_eq!(revoke().await.json()["duplicate"], true);
    site.send("DELETE", "/tokens/a", &[], b"").await.failed(404, "not_found");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_first_answer_has_the_secret() {
    let site = start().await;
    let token = create(&site, "a", &["admin"]).await;
    let secret = token.strip_prefix("Bearer ").unwrap();
    let shows =
        |reply: &Reply| reply.body.windows(secret.len()).any(|bytes| bytes == secret.as_bytes());
    let again = json!({"name": "b", "scopes": ["read"], "secret": secret}).to_string();
    for (method, path, body) in [
        ("GET", "/tokens", ""),
        ("GET", "/metrics", ""),
        ("POST", "/tokens", again.as_str()),
        ("POST", "/tokens", &format!("{{\"name\":\"b\",\"scopes\":\"{secret}\"}}")),
        ("DELETE", "/tokens/b", ""),
    ] {
        let reply = site.send(method, path, &[("Authorization", &token)], body.as_bytes()).await;
        assert!(!shows(&reply), "{method} {path}: {reply:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_metrics_show_no_data_of_jobs() {
    let site = start().await;
    let job = json!({"work_id": "secret-id", "work_type": "secret-type", "share": "secret-share",
        "tags": {"secret-key": "secret-value"}, "payload": "secret-payload"});
    site.add(job).await;
    site.settle("fail", &site.claim().await, json!({"error": "secret-error"})).await;
    let token = create(&site, "prometheus", &["metrics"]).await;

    let metrics = site.send("GET", "/metrics", &[("Authorization", &token)], b"").await;
    let text = String::from_utf8_lossy(&metrics.body);
    assert!(text.contains("queue_attempts_failed_total") && !text.contains("secret"), "{text}");
    let limited = json!({"name": "some", "scopes": ["metrics"], "queues": ["mail"]});
    site.refuses("/tokens", limited, "queues").await;
}
