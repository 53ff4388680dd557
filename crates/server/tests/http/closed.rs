//! A closed cluster: every call needs TLS and an access token.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::{Value, json};
use tokio::{
    task::JoinSet,
    time::{Instant, timeout},
};

use crate::{
    clients::gzip,
    support::{Reply, Setup, TIMEOUT, TestNode, encrypted, pause},
};

pub(crate) async fn closed() -> TestNode {
    let site = Setup { key: Some(1), ..Setup::default() }.start().await;
    site.until_ready().await;
    site
}

pub(crate) async fn send(site: &TestNode, call: &str, token: &str, body: Value) -> Reply {
    let (method, path) = call.split_once(' ').unwrap();
    let body = if method == "GET" { String::new() } else { body.to_string() };
    site.send(method, path, &[("Authorization", token)], body.as_bytes()).await
}

pub(crate) async fn as_operator(site: &TestNode, call: &str, body: Value) -> Reply {
    send(site, call, &site.operator().1, body).await
}

/// Creates a token. Returns the value of the header that has it.
pub(crate) async fn create(site: &TestNode, body: Value) -> String {
    let created = as_operator(site, "POST /tokens", body).await;
    assert_eq!(created.status, 201, "{created:?}");
    format!("Bearer {}", created.json()["secret"].as_str().unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_that_is_founded_with_a_key_is_closed() {
    let site = closed().await;
    assert_eq!(as_operator(&site, "POST /work/add", json!({})).await.status, 201);
    site.post("/work/add", "{}").await.failed(401, "unauthorized");
    let operator = format!("Authorization: {}", site.operator().1);
    for (call, status) in [
        ("GET /work/status", 403),
        ("GET /work/get/x", 403),
        ("GET /health", 200),
        ("GET /ready", 200),
        ("GET /ca", 200),
        ("GET /", 307),
    ] {
        let reply = site.send_in_clear(call, &operator).await;
        assert_eq!(reply.status, status, "{call} in clear: {reply:?}");
    }
    let page = site.send_in_clear("GET /", "").await;
    assert_eq!(page.headers["location"], "https://localhost/");
}

// Situation: the cluster is opened, and a client without a token calls. Claim: the cluster isn't closed again before the client
// has a token, unless that is forced.
#[tokio::test(flavor = "multi_thread")]
async fn nobody_is_locked_out_by_accident() {
    let site = closed().await;
    let opened = as_operator(&site, "POST /cluster/open", json!({})).await;
    assert_eq!((opened.status, &opened.json()["is_closed"]), (200, &json!(false)));
    assert_eq!(site.send_in_clear("GET /work/status", "").await.status, 200);
    site.post("/cluster/close", "{}").await.failed(401, "unauthorized");
    let refused = as_operator(&site, "POST /cluster/close", json!({})).await;
    assert_eq!(refused.failed(409, "wrong_state")["callers"], json!(["127.0.0.1"]));
    let details = refused.json();
    assert!(details["error"].as_str().unwrap().contains("without an access token"), "{details}");
    let forced = as_operator(&site, "POST /cluster/close", json!({"force": true})).await;
    assert_eq!(forced.json()["is_closed"], true);
    site.get("/work/status").await.failed(401, "unauthorized");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revoked_token_ends_streams_and_waiting_calls() {
    let site = closed().await;
    let token = create(&site, json!({"name": "t", "scopes": ["work"]})).await;
    let headers = [("Authorization", &*token)];
    let wait = br#"{"node_id":"w","wait_ms":"30s"}"#;
    let waiting = site.try_send("POST", "/work/claim", &headers, wait);
    let stream = site.try_send("GET", "/work/get/absent-job?wait_ms=30s", &headers, b"");
    let revoke = async {
        let is_waiting = || site.handle.pollers_here().iter().any(|poller| poller.is_waiting);
        while !is_waiting() {
            pause().await;
        }
        as_operator(&site, "DELETE /tokens/t", json!({})).await
    };
    let all = async { tokio::join!(waiting, stream, revoke) };
    let (waiting, _, revoked) = timeout(Duration::from_secs(10), all).await.expect("it is cut");
    assert_eq!(revoked.status, 200);
    assert!(waiting.is_none(), "{waiting:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_token_that_revokes_itself_gets_the_answer() {
    let site = closed().await;
    for _ in 0..30 {
        let token = create(&site, json!({"name": "me", "scopes": ["admin"]})).await;
        assert_eq!(send(&site, "DELETE /tokens/me", &token, json!({})).await.status, 200);
        send(&site, "GET /tokens", &token, json!({})).await.failed(401, "unauthorized");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_for_some_queues_proceeds_and_wakes_only_there() {
    let site = closed().await;
    let token = create(&site, json!({"name": "t", "scopes": ["work"], "queues": ["mail"]})).await;
    for (queue, status) in [("mail", 200), ("billing", 404)] {
        as_operator(&site, "POST /work/add", json!({"work_id": queue, "queue": queue})).await;
        let claim = json!({"node_id": "w", "queues": [queue], "lease_ms": "10m"});
        let work = as_operator(&site, "POST /work/claim", claim).await.json()["work"].take();
        let with_lease = |mut body: Value| {
            (body["work_id"], body["token"]) = (json!(queue), work["token"].clone());
            body
        };
        let sleep = with_lease(json!({"name": "nap", "sleep": true, "keep_lease": true}));
        as_operator(&site, "POST /work/wait", sleep).await;

        let start = json!({"step": "b", "caught_up": true, "save": {"step": "a", "value": 1}});
        for (call, body) in [
            ("POST /work/proceed", with_lease(start)),
            ("POST /work/wake", json!({"work_id": queue, "name": "nap"})),
            // This run has missed `a`, so the server stops it.
            ("POST /work/proceed", with_lease(json!({"called": []}))),
        ] {
            let reply = send(&site, call, &token, body.clone()).await;
            assert_eq!(reply.status, status, "{call} {body}: {reply:?}");
        }
    }

    // Beyond a limit, the server fails a job in the caller's name.
    let theirs = as_operator(&site, "GET /work/get/billing", json!({})).await.json();
    let too_many: Vec<_> = (0..1001).map(|number| json!(["step", number.to_string()])).collect();
    let too_long = json!({"step": "a", "value": "x".repeat(300_000)});
    for mut body in [json!({"called": too_many}), json!({"called": [], "save": too_long})] {
        (body["work_id"], body["token"]) = (json!("billing"), theirs["token"].clone());
        send(&site, "POST /work/proceed", &token, body).await.failed(404, "not_found");
    }

    let theirs = as_operator(&site, "GET /work/get/billing", json!({})).await.json();
    let saved = &theirs["saved"];
    assert_eq!(json!([saved["steps"], saved["waits"][0]["status"]]), json!([[], "waiting"]));
    assert!(theirs["token"].is_u64() && theirs["ended_at_ms"].is_null(), "{theirs}");
    let ours = as_operator(&site, "GET /work/get/mail", json!({})).await.json();
    assert_eq!(ours["saved"]["stopped"]["missed"], "a");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_for_some_queues_sees_no_job_of_others() {
    let site = closed().await;
    for (id, queue) in [("ours", "mail-eu"), ("theirs", "billing")] {
        let job = json!({"work_id": id, "queue": queue, "payload": {"secret": 1}});
        assert_eq!(as_operator(&site, "POST /work/add", job).await.status, 201);
    }
    let claim = json!({"node_id": "w", "queues": ["billing"]});
    let held = as_operator(&site, "POST /work/claim", claim).await.json()["work"]["token"].clone();
    let token = create(&site, json!({"name": "t", "scopes": ["work"], "queues": ["mail*"]})).await;
    let theirs = json!({"work_id": "theirs", "token": held});
    let chain = json!({"work_id": "ours", "token": 1, "then": [{"queue": "billing"}]});
    let items = json!({"items": [theirs]});
    let beat = send(&site, "POST /work/heartbeat", &token, items.clone()).await.json();
    assert_eq!(beat["items"][0]["status"], "lost", "{beat}");
    let batch = send(&site, "POST /work/complete_batch", &token, items).await.json();
    assert_eq!(batch["items"][0]["code"], "not_found", "{batch}");
    for (call, body, status) in [
        ("GET /work/get/ours", json!({}), 200),
        ("GET /work/get/theirs", json!({}), 404),
        ("POST /work/add", json!({"queue": "mail"}), 201),
        ("POST /work/add", json!({"queue": "billing"}), 403),
        ("POST /work/add", json!({}), 403),
        ("POST /work/add", json!({"queue": "mail", "work_id": "theirs"}), 409),
        ("POST /work/add", json!({"queue": "mail", "depends_on": ["theirs"]}), 400),
        ("POST /work/add", json!({"queue": "mail", "depends_on": ["ours"]}), 201),
        ("POST /work/add_batch", json!({"items": [{"queue": "billing"}]}), 403),
        ("POST /work/claim", json!({"node_id": "w"}), 403),
        ("POST /work/claim", json!({"node_id": "w", "queues": ["mail", "billing"]}), 403),
        ("POST /work/claim_batch", json!({"node_id": "w", "queues": ["billing"]}), 403),
        ("GET /work/saved/ours", json!({}), 200),
        ("GET /work/saved/theirs", json!({}), 404),
        ("GET /work/saved/theirs?token=1", json!({}), 404),
        ("POST /work/wake", json!({"work_id": "ours", "name": "n"}), 409),
        ("POST /work/wake", json!({"work_id": "theirs", "name": "n"}), 404),
        ("POST /work/send", json!({"work_id": "ours", "topic": "t"}), 200),
        ("POST /work/send", json!({"work_id": "theirs", "topic": "t"}), 404),
        ("POST /work/restart", json!({"work_id": "theirs", "token": held}), 404),
        ("POST /work/children", json!({"work_id": "theirs", "token": held, "total": 0}), 404),
        ("POST /work/children", json!({"work_id": "theirs", "queue": "mail", "total": 0}), 409),
        ("POST /work/children", json!({"work_id": "b", "queue": "billing", "total": 0}), 403),
        ("POST /work/children", json!({"work_id": "b", "queue": "mail", "total": 0}), 200),
        ("GET /work/children/b", json!({}), 200),
        ("GET /work/children/theirs", json!({}), 404),
        ("POST /work/wait", json!({"work_id": "theirs", "token": held, "name": "n"}), 404),
        (
            "POST /work/save",
            json!({"work_id": "theirs", "token": held, "number": 1, "value": 1}),
            404,
        ),
        (
            "POST /work/save",
            json!({"work_id": "theirs", "token": held, "number": 1, "value": "x".repeat(300_000)}),
            404,
        ),
        ("POST /work/start", theirs.clone(), 404),
        ("POST /work/fail", theirs.clone(), 404),
        ("POST /work/release", theirs.clone(), 404),
        ("POST /work/complete", theirs.clone(), 404),
        ("POST /work/complete", chain, 403),
        ("POST /work/cancel", json!({"work_id": "theirs"}), 404),
        ("POST /work/retry", json!({"work_id": "theirs"}), 404),
        ("GET /work/list?queue=mail", json!({}), 200),
        ("GET /work/list?queue=billing", json!({}), 403),
        ("POST /work/announce", json!({"node_id": "w", "stopped": true}), 200),
        ("GET /work/count", json!({}), 200),
        ("GET /work/count?queue=billing", json!({}), 403),
        ("GET /work/count?queue=mail-eu&state=pending", json!({}), 200),
        ("GET /events?queue=billing", json!({}), 403),
        ("GET /gossip/keys", json!({}), 403),
        ("POST /work/cancel", json!({"work_id": "ours"}), 200),
    ] {
        let reply = send(&site, call, &token, body.clone()).await;
        assert_eq!(reply.status, status, "{call} {body}: {reply:?}");
        assert!(!String::from_utf8_lossy(&reply.body).contains("holder"), "{reply:?}");
    }
    let job = as_operator(&site, "GET /work/get/theirs", json!({})).await.json();
    assert_eq!(job["state"], "claimed", "nothing has changed it");
    let worker = as_operator(&site, "GET /workers/w", json!({})).await.json();
    assert_eq!(json!([worker["held"], worker["stopped"]]), json!([1, null]));
    let next = json!({"node_id": "w", "queues": ["billing"]});
    let claim = json!({"node_id": "w", "queues": ["mail"]});
    let work = send(&site, "POST /work/claim", &token, claim).await.json()["work"].clone();
    let end = json!({"work_id": work["work_id"], "token": work["token"], "next": next});
    send(&site, "POST /work/complete", &token, end).await.failed(403, "forbidden");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_gets_its_share_and_can_always_end_jobs() {
    let site = closed().await;
    let limited = json!({"name": "t", "scopes": ["work"], "requests_per_second": 1});
    let token = create(&site, limited).await;
    let mut last = send(&site, "POST /work/add", &token, json!({})).await;
    let claim = json!({"node_id": "w"});
    let work = send(&site, "POST /work/claim", &token, claim).await.json()["work"].clone();
    for _ in 0..100 {
        if last.status == 429 {
            break;
        }
        last = send(&site, "POST /work/add", &token, json!({})).await;
    }
    assert!(last.failed(429, "rate_limited")["retry_after_ms"].as_u64().unwrap() > 0);
    let end = json!({"work_id": work["work_id"], "token": work["token"]});
    assert_eq!(send(&site, "POST /work/complete", &token, end).await.status, 200);
    assert_eq!(as_operator(&site, "POST /work/add", json!({})).await.status, 201);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_body_counts_once_and_with_its_whole_length() {
    let site = closed().await;
    let token =
        create(&site, json!({"name": "t", "scopes": ["add"], "bytes_per_second": 2000})).await;
    // Counted twice, this would leave nothing of the first second for the next call.
    let plain = send(&site, "POST /work/add", &token, json!({"payload": "x".repeat(1500)})).await;
    assert_eq!(plain.status, 201);
    let job = gzip(json!({"payload": "x".repeat(300_000)}).to_string().as_bytes());
    let headers = [("Authorization", &*token), ("Content-Encoding", "gzip")];
    assert_eq!(site.send("POST", "/work/add", &headers, &job).await.status, 201);
    site.send("POST", "/work/add", &headers, &job).await.failed(429, "rate_limited");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn next_and_then_stay_within_a_tokens_share() {
    let site = closed().await;
    as_operator(&site, "POST /work/add_batch", json!({"items": vec![json!({}); 200]})).await;
    let token =
        create(&site, json!({"name": "t", "scopes": ["work"], "requests_per_second": 20})).await;
    let claim = json!({"node_id": "w", "max": 100, "lease_ms": 3_600_000});
    let held = as_operator(&site, "POST /work/claim_batch", claim).await.json();
    let (begun, mut granted) = (Instant::now(), 0);
    for (number, work) in held["items"].as_array().unwrap().iter().enumerate() {
        let then = vec![json!({}); usize::from(number >= 60)];
        let end = json!({"work_id": work["work_id"], "token": work["token"], "next": {"node_id": "w"}, "then": then});
        let ended = send(&site, "POST /work/complete", &token, end).await;
        assert_eq!(ended.status, 200, "{ended:?}");
        granted += u128::from(ended.json()["next"].is_object());
        // A burst of 21, and then one in 50 ms.
        let allowed = 21 + begun.elapsed().as_millis() / 50;
        assert!(granted <= allowed && number as u128 <= 60 + allowed, "{granted} of {number}");
    }
    let claimed = send(&site, "POST /work/claim", &token, json!({"node_id": "w"})).await.json();
    assert!(claimed["details"]["retry_after_ms"].as_u64().unwrap_or(0) <= 2_100, "{claimed}");
}

// Situation: calls of one HTTP/2 connection are refused before their bodies have arrived. Claim: each gets its answer.
#[tokio::test(flavor = "multi_thread")]
async fn refused_calls_do_not_end_their_http2_connection() {
    let site = closed().await;
    let stream = TokioIo::new(encrypted(site.connect().await, 1, b"h2").await);
    let (sender, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), stream).await.unwrap();
    let connection = tokio::spawn(connection);
    let (body, operator) = (Bytes::from(vec![b' '; 40_000]), site.operator().1);
    // The gate refuses the first kind, and the handler the second.
    for (token, status) in [("Bearer q0_unknown", 401), (&*operator, 415)].repeat(4) {
        let call = |_| {
            let request =
                hyper::Request::post("https://localhost/work/add").header("Authorization", token);
            let request =
                request.header("Content-Encoding", "br").body(Full::new(body.clone())).unwrap();
            sender.clone().send_request(request)
        };
        let calls: JoinSet<_> = (0..100).map(call).collect();
        for response in timeout(TIMEOUT, calls.join_all()).await.unwrap() {
            assert_eq!(response.unwrap().status(), status);
        }
    }
    assert!(!connection.is_finished());
}

// Situation: a proxy calls a closed cluster over HTTP. Claim: the page doesn't redirect to an address that may be wrong or its
// own, and both the page and the API say what to set.
#[tokio::test(flavor = "multi_thread")]
async fn a_proxy_that_calls_in_clear_is_told_what_to_set() {
    let site = closed().await;
    let ask = async |head: &str| {
        let mut stream = site.connect().await;
        tokio::io::AsyncWriteExt::write_all(
            &mut stream,
            format!("{head}\r\nHost: localhost\r\n\r\n").as_bytes(),
        )
        .await
        .unwrap();
        crate::support::read_reply(&mut stream).await.unwrap()
    };
    for head in [
        "GET / HTTP/1.1\r\nX-Forwarded-Proto: https",
        "GET / HTTP/1.1\r\nX-Forwarded-Prefix: /queue",
        "GET / HTTP/1.1\r\nForwarded: proto=https",
        "GET / HTTP/1.0",
        "GET /work/status HTTP/1.1\r\nX-Forwarded-For: 127.0.0.9",
    ] {
        let reply = ask(head).await;
        let message = String::from_utf8_lossy(&reply.body);
        assert!(
            reply.status == 403 && message.contains("Set the proxy to call"),
            "{head}: {message}"
        );
    }
    assert_eq!(ask("GET / HTTP/1.1\r\nSec-Fetch-Mode: navigate").await.status, 307);
}

#[tokio::test(flavor = "multi_thread")]
async fn gossip_keys_are_never_sent_in_clear() {
    let site = closed().await;
    assert_eq!(as_operator(&site, "GET /gossip/keys", json!({})).await.json()["keys"], json!([]));
    assert_eq!(as_operator(&site, "POST /cluster/open", json!({})).await.status, 200);
    let refused = site.send_in_clear("GET /gossip/keys", "").await;
    refused.failed(403, "forbidden");
    assert!(timeout(TIMEOUT, site.get("/gossip/keys")).await.is_ok());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_for_claims_reads_only_the_values_of_jobs_that_it_holds() {
    let site = closed().await;
    as_operator(&site, "POST /work/add", json!({"work_id": "j"})).await;
    let token = create(&site, json!({"name": "t", "scopes": ["claim"]})).await;
    let held = send(&site, "POST /work/claim", &token, json!({"node_id": "w"})).await.json()["work"]["token"].take();
    for (query, status) in
        [(format!("?token={held}"), 200), ("?token=999".into(), 409), (String::new(), 403)]
    {
        assert_eq!(
            send(&site, &format!("GET /work/saved/j{query}"), &token, json!({})).await.status,
            status
        );
    }
}
