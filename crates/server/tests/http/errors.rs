//! Errors: their five fields, and each row of the table, caused by a client's request.

use quorate::http::{Exposure, HttpOptions, ServeError, serve};
use serde_json::{Value, json};

use crate::support::{Reply, TestNode};

/// A call that fails with the error of the row.
async fn failures(site: &TestNode) -> Vec<(u16, &'static str, Reply)> {
    site.add(json!({"work_id": "j"})).await;
    let work = site.claim().await;
    site.settle("complete", &work, json!({})).await;
    let post = async |path: &str, body: Value| site.post(path, &body.to_string()).await;
    let too_large = json!({"payload": "x".repeat(1 << 20)});
    vec![
        (400, "invalid_json", site.post("/work/add", "{").await),
        (400, "invalid_argument", post("/work/add", json!({"priority": 101})).await),
        (403, "forbidden", site.send("GET", "/health", &[("Host", "evil.example")], b"").await),
        (404, "not_found", site.get("/work/get/no").await),
        (404, "not_found", site.get("/nowhere").await),
        (405, "method_not_allowed", site.get("/work/add").await),
        (409, "stale_token", post("/work/fail", json!({"work_id": "j", "token": 1})).await),
        (409, "wrong_state", post("/work/cancel", json!({"work_id": "j"})).await),
        (409, "id_conflict", post("/work/add", json!({"work_id": "j", "payload": 1})).await),
        (
            409,
            "dependency_cycle",
            post("/work/add", json!({"work_id": "c", "depends_on": ["c"]})).await,
        ),
        (413, "payload_too_large", post("/work/add", too_large).await),
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn every_failure_has_the_five_fields_and_says_that_nothing_was_applied() {
    let site = TestNode::start().await;
    for (status, code, reply) in failures(&site).await {
        reply.failed(status, code);
        let error = reply.json();
        let mut fields: Vec<_> = error.as_object().unwrap().keys().map(String::as_str).collect();
        fields.sort_unstable();
        assert_eq!(fields, ["applied", "code", "details", "error", "retryable"]);
        let says_not_to_retry =
            reply.headers.get("x-should-retry").is_some_and(|header| header == "false");
        assert_eq!(says_not_to_retry, status == 409, "{reply:?}");
        assert_eq!((&error["retryable"], &error["applied"]), (&json!(false), &json!("no")));
        assert!(error["details"].is_object() && error["error"].as_str().unwrap().ends_with('.'));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn what_does_not_parse_is_invalid_json() {
    let site = TestNode::start().await;
    let deep = format!(r#"{{"payload":{}{}}}"#, "[".repeat(20_000), "]".repeat(20_000));
    let bodies: [&[u8]; 7] = [
        b"",
        b"{",
        b"{\"payload\":NaN}",
        b"{} {}",
        b"{\"payload\":\"\xff\"}",
        b"board_type=hex8",
        deep.as_bytes(),
    ];
    for path in ["/work/add", "/work/add_batch", "/work/complete", "/work/heartbeat", "/work/claim"]
    {
        for body in bodies {
            let reply = site.send("POST", path, &[], body).await;
            reply.failed(400, "invalid_json");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bad_field_is_named() {
    let site = TestNode::start().await;
    let cases = [
        ("/work/add", r#"{"priority":101}"#, "priority"),
        ("/work/add", r#"{"payload":{},"priorty":5}"#, "priorty"),
        ("/work/add", r#"{"payload":1,"payload":2}"#, "payload"),
        ("/work/claim", r#"{"queues":["a"]}"#, "node_id"),
        ("/work/claim", r#"{"node_id":"w","max":5}"#, "max"),
        ("/work/claim_batch", r#"{"node_id":"w","max":1001}"#, "max"),
        ("/work/start", r#"{"work_id":"j"}"#, "token"),
        ("/work/heartbeat", r#"{"items":{}}"#, "items"),
        ("/work/fail", r#"{"work_id":"j","token":1,"reason":"x"}"#, "reason"),
        ("/work/release", r#"{"work_id":"j","token":1.5}"#, "token"),
        ("/work/cancel", "{}", "work_id"),
        ("/work/add_batch", "{}", "items"),
        ("/work/claim", "{}", "node_id"),
        ("/work/add", r#"{"queue":5}"#, "queue"),
        ("/work/add", r#"{"max_attempts":0}"#, "max_attempts"),
        ("/work/fail", r#"{"work_id":"j","token":"1"}"#, "token"),
        ("/work/complete", r#"{"work_id":"j","token":1,"then":{}}"#, "then"),
        ("/work/release", r#"{"work_id":"j","token":1,"delay_ms":-1}"#, "delay_ms"),
    ];
    for (path, body, field) in cases {
        let details = site.post(path, body).await.failed(400, "invalid_argument");
        assert_eq!(details["field"], field, "{path} {body}");
    }
    for (path, field) in [
        ("/work/get/a%20b", "work_id"),
        ("/work/get/%ff", "work_id"),
        ("/work/get/a?wait_ms=60001", "wait_ms"),
        ("/work/status?consistency=maybe", "consistency"),
        ("/work/for-node/a%2Fb", "node_id"),
    ] {
        assert_eq!(site.get(path).await.failed(400, "invalid_argument")["field"], field, "{path}");
    }
    let held = site.send("POST", "/work/add", &[("X-Queue-Hold-Ms", "soon")], b"{}").await;
    assert_eq!(held.failed(400, "invalid_argument")["field"], "X-Queue-Hold-Ms");
}

#[tokio::test(flavor = "multi_thread")]
async fn every_call_names_an_unknown_field() {
    let site = TestNode::start().await;
    for path in [
        "add_batch",
        "claim",
        "claim_batch",
        "start",
        "heartbeat",
        "complete",
        "complete_batch",
        "fail",
        "release",
        "cancel",
    ] {
        let body = json!({"node_id": "w", "work_id": "j", "token": 1, "items": [], "odd": 1});
        let taken: &[&str] = match path {
            "add_batch" | "complete_batch" => &["items", "odd"],
            "claim" | "claim_batch" => &["node_id", "odd"],
            "heartbeat" => &["node_id", "items", "odd"],
            "cancel" => &["work_id", "odd"],
            _ => &["work_id", "token", "odd"],
        };
        let body: Value =
            taken.iter().map(|name| ((*name).to_owned(), body[*name].clone())).collect();
        site.refuses(&format!("/work/{path}"), body, "odd").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_query_parameter_that_a_call_does_not_take_is_named() {
    let site = TestNode::start().await;
    for (path, field) in [
        ("/work/add?priority=90", "priority"),
        ("/work/add_batch?atomic=false&x=1", "atomic"),
        ("/work/cancel?work_id=j", "work_id"),
        ("/work/start?token=1", "token"),
        ("/work/complete?x", "x"),
        ("/work/claim?node_id=w&x=1", "x"),
        ("/work/retry?work_id=j", "work_id"),
        ("/queues/q/purge?x=1", "x"),
        ("/workers/w/drain?x=1", "x"),
        ("/admin/snapshot?x=1", "x"),
    ] {
        site.refuses(path, json!({}), field).await;
    }
    let reads =
        ["/work/get/j", "/work/status", "/work/list", "/work/history", "/queues", "/workers"];
    let of_the_node = ["/health", "/ready", "/status", "/election/status", "/lease/status"];
    let documents = ["/metrics", "/openapi.json", "/admin/backup"];
    for path in reads.iter().chain(&of_the_node).chain(&documents) {
        let refused = site.get(&format!("{path}?x=1")).await;
        assert_eq!(refused.failed(400, "invalid_argument")["field"], "x", "{path}");
    }
    for path in ["/work/status", "/work/for-node/w", "/queues/q", "/workers/w"] {
        let refused = site.get(&format!("{path}?wait_ms=1")).await;
        assert_eq!(refused.failed(400, "invalid_argument")["field"], "wait_ms", "{path}");
    }
    assert_eq!(site.post("/work/add?", "{}").await.status, 201);
    assert_eq!(site.get("/work/status").await.json()["total_items"], 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_paths_and_wrong_verbs_are_errors_of_the_table() {
    let site = TestNode::start().await;
    for path in ["/work", "/work/", "/work/get/", "/work/add/", "/WORK/add", "/work/status/x"] {
        assert_eq!(site.get(path).await.failed(404, "not_found")["path"], path);
    }
    let wrong = site.get("/work/add").await;
    wrong.failed(405, "method_not_allowed");
    assert_eq!(wrong.headers["allow"], "POST");
    for method in ["POST", "DELETE", "OPTIONS", "PATCH"] {
        let wrong = site.send(method, "/work/status", &[], b"").await;
        wrong.failed(405, "method_not_allowed");
        assert_eq!(wrong.headers["allow"], "GET,HEAD");
    }
    site.send("BREW", "/nowhere", &[], b"").await.failed(404, "not_found");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unknown_job_is_not_found() {
    let site = TestNode::start().await;
    let held = r#"{"work_id":"no","token":1}"#;
    for path in ["/work/start", "/work/complete", "/work/fail", "/work/release"] {
        assert_eq!(site.post(path, held).await.failed(404, "not_found")["work_id"], "no", "{path}");
    }
    site.post("/work/cancel", r#"{"work_id":"no"}"#).await.failed(404, "not_found");
    assert_eq!(site.get("/work/get/no").await.failed(404, "not_found")["work_id"], "no");
    site.get("/work/get/no?wait_ms=10000").await.failed(404, "not_found");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_spent_token_is_told_how_it_ended_and_who_holds_the_job_now() {
    let site = TestNode::start().await;
    site.done("/work/add", r#"{"work_id":"j"}"#).await;
    let never_given = json!({"work_id": "j", "token": 77}).to_string();
    let nobody = site.post("/work/start", &never_given).await.failed(409, "stale_token");
    assert_eq!((&nobody["current_token"], &nobody["holder"]), (&Value::Null, &Value::Null));
    assert_eq!(nobody["state"], "pending");
    let first = site.done("/work/claim", r#"{"node_id":"w1"}"#).await["work"]["token"].clone();
    let stale = format!(r#"{{"work_id":"j","token":{first}}}"#);
    site.done("/work/release", &stale).await;
    let idle = site.post("/work/complete", &stale).await.failed(409, "stale_token");
    assert_eq!((&idle["current_token"], &idle["holder"]), (&Value::Null, &Value::Null));
    assert_eq!((&idle["state"], &idle["ended_as"]), (&json!("pending"), &json!("released")));
    let second = site.done("/work/claim", r#"{"node_id":"w2"}"#).await["work"]["token"].clone();
    for (path, body, ended_as) in [
        ("/work/complete", &stale, json!("released")),
        ("/work/complete", &never_given, Value::Null),
        ("/work/start", &never_given, Value::Null),
    ] {
        let held = site.post(path, body).await.failed(409, "stale_token");
        assert_eq!((&held["current_token"], &held["holder"]), (&second, &json!("w2")));
        assert_eq!((&held["state"], &held["ended_as"]), (&json!("claimed"), &ended_as));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_completed_job_cannot_be_cancelled() {
    let site = TestNode::start().await;
    site.done("/work/add", r#"{"work_id":"j"}"#).await;
    let token = site.done("/work/claim", r#"{"node_id":"w1"}"#).await["work"]["token"].clone();
    site.done("/work/complete", &format!(r#"{{"work_id":"j","token":{token}}}"#)).await;
    let refused = site.post("/work/cancel", r#"{"work_id":"j"}"#).await;
    assert_eq!(refused.failed(409, "wrong_state")["state"], "completed");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_payload_and_a_result_have_their_bounds() {
    let site = TestNode::start().await;
    let unknown = json!({"work_id": "no", "token": 1, "result": "x".repeat(256 << 10)});
    site.post("/work/complete", &unknown.to_string()).await.failed(413, "payload_too_large");
    let text = |bytes: usize| "x".repeat(bytes);
    // Subtracts the two quotes of a JSON string.
    site.add(json!({"work_id": "j", "payload": text((1 << 20) - 2)})).await;
    let work = site.claim().await;
    let of = |extra: Value| {
        let mut body = json!({"work_id": "j", "token": work["token"]});
        body.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
        body
    };
    for (path, body, field, bytes_max) in [
        ("/work/add", json!({"payload": text((1 << 20) - 1)}), "payload", 1 << 20),
        ("/work/complete", of(json!({"result": text((256 << 10) - 1)})), "result", 256 << 10),
    ] {
        let refused = site.post(path, &body.to_string()).await;
        let details = refused.failed(413, "payload_too_large");
        assert_eq!((&details["field"], &details["bytes_max"]), (&json!(field), &json!(bytes_max)));
    }
    let error = json!({"error": text(16 << 10), "retry_in_ms": 0});
    assert_eq!(site.settle("fail", &work, error).await["status"], "retrying");
    let result = json!({"result": text((256 << 10) - 2)});
    let work = site.claim_soon().await;
    assert_eq!(site.settle("complete", &work, result).await["status"], "completed");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_body_over_eight_mebibytes_is_refused_before_it_is_read() {
    let site = TestNode::start().await;
    let head = format!(
        "POST /work/add HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n",
        (8 << 20) + 1
    );
    let declared = site.raw(head.as_bytes()).await.unwrap();
    assert_eq!(declared.failed(413, "payload_too_large")["field"], "body");
    assert_eq!(declared.headers["connection"], "close");
    let whole = [head.as_bytes(), &vec![b' '; (8 << 20) + 1]].concat();
    let sent =
        site.raw(&whole).await.expect("the refusal is read although the body was on its way");
    sent.failed(413, "payload_too_large");
    let mut chunked =
        b"POST /work/add HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n"
            .to_vec();
    for _ in 0..9 {
        chunked.extend_from_slice(b"100000\r\n");
        chunked.resize(chunked.len() + (1 << 20), b' ');
        chunked.extend_from_slice(b"\r\n");
    }
    site.raw(&chunked).await.unwrap().failed(413, "payload_too_large");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_circle_of_dependencies_is_refused() {
    let site = TestNode::start().await;
    let itself = site.post("/work/add", r#"{"work_id":"a","depends_on":["a"]}"#).await;
    assert_eq!(itself.failed(409, "dependency_cycle")["work_id"], "a");
    let items = r#"{"work_id":"a","depends_on":["b"]},{"work_id":"b","depends_on":["a"]}"#;
    let circle = site.post("/work/add_batch", &format!(r#"{{"items":[{items}]}}"#)).await;
    assert!(circle.failed(409, "dependency_cycle")["index"].is_u64());
    let unknown = site.post("/work/add", r#"{"depends_on":["no"]}"#).await;
    assert_eq!(unknown.failed(400, "invalid_argument")["field"], "depends_on");
}

#[tokio::test(flavor = "multi_thread")]
async fn pages_of_other_sites_are_forbidden() {
    let site = TestNode::start().await;
    let add = async |headers: &[(&str, &str)]| site.send("POST", "/work/add", headers, b"{}").await;
    let rebound = add(&[("Host", "evil.example:8770")]).await;
    assert_eq!(rebound.failed(403, "forbidden")["field"], "Host");
    let foreign = add(&[("Origin", "http://evil.example")]).await;
    assert_eq!(foreign.failed(403, "forbidden")["field"], "Origin");
    assert!(!foreign.headers.contains_key("access-control-allow-origin"));
    assert_eq!(add(&[("Host", "127.0.0.1:1")]).await.status, 201);
    assert_eq!(add(&[("Host", "[::1]:8770")]).await.status, 201);
    let own = add(&[("Host", "localhost:8770"), ("Origin", "http://localhost:8770")]).await;
    assert_eq!(own.status, 201);
    assert_eq!(site.get("/work/status").await.json()["total_items"], 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_node_says_that_it_is_shutting_down() {
    let site = TestNode::start().await;
    site.handle.stop().await;
    let refused = site.post("/work/add", "{}").await;
    refused.failed(503, "shutting_down");
    assert_eq!(refused.headers["retry-after"], "1");
    site.get("/ready").await.failed(503, "shutting_down");
    assert_eq!(site.get("/health").await.status, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_port_must_be_asked_for() {
    let site = TestNode::start().await;
    let mut options = HttpOptions::new(([0, 0, 0, 0], 0).into());
    let refused = serve(options.clone(), site.handle.clone(), std::future::pending()).await;
    assert!(matches!(refused, Err(ServeError::Exposed { .. })));
    options.exposure = Exposure::Insecure;
    serve(options, site.handle.clone(), std::future::pending()).await.unwrap();
    let taken = HttpOptions::new(site.address);
    let refused = serve(taken, site.handle.clone(), std::future::pending()).await;
    assert!(matches!(refused, Err(ServeError::Listen { .. })));
}
