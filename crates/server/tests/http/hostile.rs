//! Clients that send invalid data, too much, too slowly or too often. The server answers with an error of the table or
//! closes the connection, and keeps working.

use std::time::{Duration, Instant};

use http_body_util::{BodyExt as _, Full};
use hyper_util::rt::{TokioExecutor, TokioIo};
use proptest::{
    arbitrary::any,
    collection::vec,
    strategy::{Strategy as _, ValueTree as _},
    test_runner::TestRunner,
};
use quorate::http::Limits;
use serde_json::json;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};

use crate::support::{TIMEOUT, TestNode, read_reply};

fn impatient() -> Limits {
    Limits {
        header_timeout: Duration::from_secs(1),
        body_idle_timeout: Duration::from_secs(1),
        write_timeout: Duration::from_secs(1),
        idle_timeout: Duration::from_secs(2),
        drain_timeout: Duration::from_secs(1),
        ..Limits::default()
    }
}

/// Reads until the server closes the connection.
async fn until_closed(stream: &mut TcpStream) -> Vec<u8> {
    let mut read = Vec::new();
    _ = timeout(TIMEOUT, stream.read_to_end(&mut read)).await.expect("the server closes");
    read
}

/// Writes one byte again and again, until the server closes the connection.
async fn trickle(stream: &mut TcpStream, byte: u8) {
    let closed = async {
        let mut tick = tokio::time::interval(Duration::from_millis(20));
        loop {
            tick.tick().await;
            if stream.write_all(&[byte]).await.is_err() {
                return;
            }
        }
    };
    timeout(TIMEOUT, closed).await.expect("the server closes");
}

#[tokio::test(flavor = "multi_thread")]
async fn random_bytes_get_an_error_of_the_table_or_nothing() {
    let site = TestNode::with(impatient()).await;
    let mut runner = TestRunner::deterministic();
    for _ in 0..100 {
        let bytes = vec(any::<u8>(), 1..200).new_tree(&mut runner).unwrap().current();
        let ended = [&bytes[..], b"\r\n\r\n"].concat();
        if let Some(reply) = site.raw(&ended).await {
            reply.failed(400, "invalid_json");
        }
    }
    assert_eq!(site.get("/health").await.status, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn random_json_gets_an_error_of_the_table() {
    let site = TestNode::start().await;
    let mut runner = TestRunner::deterministic();
    let strategy = "[\\[\\]{}\",:0-9a-z\\\\ ]{0,60}";
    for _ in 0..100 {
        let body = strategy.new_tree(&mut runner).unwrap().current();
        let reply = site.post("/work/complete", &body).await;
        assert_eq!(reply.status, 400, "{body}");
        reply.json();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_not_http_gets_the_contracts_json() {
    let site = TestNode::start().await;
    for request in ["GET\r\n\r\n", "GET / HTTP/9.9\r\n\r\n", "G\0T / HTTP/1.1\r\n\r\n"] {
        site.raw(request.as_bytes()).await.unwrap().failed(400, "invalid_json");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_huge_head_is_too_large_and_says_so() {
    let site = TestNode::start().await;
    for bytes in [17 << 10, 100 << 10] {
        let request = format!(
            "GET /health HTTP/1.1\r\nHost: localhost\r\nX-Big: {}\r\n\r\n",
            "x".repeat(bytes)
        );
        let reply = site.raw(request.as_bytes()).await.unwrap();
        assert_eq!(reply.failed(413, "payload_too_large")["field"], "header", "{bytes}");
        assert!(reply.json()["error"].as_str().unwrap().contains("headers"), "{bytes}");
    }
    let many = "X-Many: 1\r\n".repeat(1000);
    let request = format!("GET /health HTTP/1.1\r\nHost: localhost\r\n{many}\r\n");
    site.raw(request.as_bytes()).await.unwrap().failed(413, "payload_too_large");
    let small = "X-Many: 1\r\n".repeat(100);
    let request = format!("GET /health HTTP/1.1\r\nHost: localhost\r\n{small}\r\n");
    let refused = site.raw(request.as_bytes()).await.unwrap().json();
    assert!(refused["error"].as_str().unwrap().contains("100 headers"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_body_of_4_gib_is_refused_before_it_comes() {
    let site = TestNode::start().await;
    let post =
        |header: &str| format!("POST /work/add HTTP/1.1\r\nHost: localhost\r\n{header}\r\n\r\n");
    for bytes in [u64::from(u32::MAX), 1 << 32, 1 << 40] {
        let head = post(&format!("Content-Length: {bytes}"));
        let reply = site.raw(head.as_bytes()).await.unwrap();
        assert_eq!(reply.failed(413, "payload_too_large")["field"], "body", "{bytes}");
    }
    // More than the number type can hold.
    let head = post("Content-Length: 99999999999999999999");
    site.raw(head.as_bytes()).await.unwrap().failed(400, "invalid_json");
    // A chunk of 4 GiB has no declared length to check, so the server reads up to its limit.
    let chunk = [post("Transfer-Encoding: chunked").as_bytes(), b"FFFFFFFF\r\n"].concat();
    let (mut reading, mut writing) = site.connect().await.into_split();
    let sending = async {
        let mut sent = writing.write_all(&chunk).await;
        while sent.is_ok() {
            sent = writing.write_all(&[b' '; 16 << 10]).await;
        }
    };
    let answered = async {
        let mut response = Vec::new();
        _ = reading.read_to_end(&mut response).await;
        String::from_utf8(response).unwrap()
    };
    let both = async { tokio::join!(sending, answered).1 };
    let response = timeout(TIMEOUT, both).await.expect("the server closes");
    assert!(
        response.starts_with("HTTP/1.1 413") && response.contains("payload_too_large"),
        "{response}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_silent_connection_is_closed() {
    let site = TestNode::with(impatient()).await;
    let start = Instant::now();
    assert_eq!(until_closed(&mut site.connect().await).await, b"");
    assert!(start.elapsed() >= Duration::from_secs(1));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_head_that_trickles_in_is_cut_off() {
    let site = TestNode::with(impatient()).await;
    let mut stream = site.connect().await;
    stream.write_all(b"POST /work/add HTTP/1.1\r\nHost: localhost\r\nX-Slow: ").await.unwrap();
    trickle(&mut stream, b'x').await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_body_that_trickles_in_is_refused_and_cut_off() {
    let site = TestNode::with(impatient()).await;
    let mut stream = site.connect().await;
    let head = "POST /work/add HTTP/1.1\r\nHost: localhost\r\nContent-Length: 100000\r\n\r\n";
    stream.write_all(head.as_bytes()).await.unwrap();
    let (mut reading, mut writing) = stream.into_split();
    let trickling = async {
        let mut tick = tokio::time::interval(Duration::from_millis(20));
        while writing.write_all(b" ").await.is_ok() {
            tick.tick().await;
        }
    };
    let answered = async {
        let mut response = Vec::new();
        _ = reading.read_to_end(&mut response).await;
        response
    };
    let both = async { tokio::join!(trickling, answered).1 };
    let response = timeout(TIMEOUT, both).await.expect("the server closes");
    let text = String::from_utf8(response).unwrap();
    assert!(text.starts_with("HTTP/1.1 408") && text.contains("invalid_json"), "{text}");
    assert!(text.contains(r#""retryable":true"#), "the network may only have paused: {text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_kept_connection_outlives_the_head_timeout_and_not_the_idle_timeout() {
    let site = TestNode::with(impatient()).await;
    let mut stream = site.connect().await;
    let request = b"GET /health HTTP/1.1\r\nHost: localhost\r\n\r\n";
    let start = Instant::now();
    stream.write_all(request).await.unwrap();
    assert_eq!(read_reply(&mut stream).await.unwrap().status, 200);
    assert_eq!(until_closed(&mut stream).await, b"");
    assert!(start.elapsed() >= Duration::from_millis(1900), "{:?}", start.elapsed());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_reads_nothing_is_cut_off() {
    let site = TestNode::with(impatient()).await;
    let payload = format!(r#"{{"work_id":"big","payload":"{}"}}"#, "x".repeat(1_000_000));
    site.done("/work/add", &payload).await;
    let mut stream = site.connect().await;
    let request = b"GET /work/get/big HTTP/1.1\r\nHost: localhost\r\n\r\n";
    // The answers are much larger than the sockets' buffers, and the client reads none.
    let asking = async { while stream.write_all(request).await.is_ok() {} };
    timeout(TIMEOUT, asking).await.expect("the server closes");
}

#[tokio::test(flavor = "multi_thread")]
async fn http2_is_spoken_on_the_same_port() {
    let site = TestNode::start().await;
    let stream = TokioIo::new(site.connect().await);
    let handshake = hyper::client::conn::http2::handshake(TokioExecutor::new(), stream);
    let (mut sender, connection) = handshake.await.unwrap();
    tokio::spawn(connection);
    for (path, status) in [("/work/add", 201), ("/nowhere", 404)] {
        let request = hyper::Request::post(format!("http://localhost:8770{path}"));
        let request = request.body(Full::new(bytes::Bytes::from_static(b"{}"))).unwrap();
        let reply = sender.send_request(request).await.unwrap();
        assert_eq!(reply.status(), status);
        let body = reply.into_body().collect().await.unwrap().to_bytes();
        serde_json::from_slice::<serde_json::Value>(&body).unwrap();
    }
}

/// RFC 9110 §9.3.2: the next answer follows directly after the head.
#[tokio::test(flavor = "multi_thread")]
async fn head_has_the_head_of_get_and_no_body() {
    let site = TestNode::start().await;
    let length = site.get("/health").await.headers["content-length"].clone();
    let mut stream = site.connect().await;
    let asks = ["HEAD /health", "HEAD /events", "GET /nowhere"];
    let asks = asks.map(|ask| format!("{ask} HTTP/1.1\r\nHost: localhost\r\n"));
    let asks = asks.join("\r\n") + "Connection: close\r\n\r\n";
    stream.write_all(asks.as_bytes()).await.unwrap();
    let read = String::from_utf8(until_closed(&mut stream).await).unwrap();
    let parts: Vec<&str> = read.split("\r\n\r\n").collect();
    let [health, events, nowhere, error] = parts[..] else { panic!("{parts:?}") };
    assert!(health.contains(&format!("content-length: {length}")), "{health}");
    assert!(events.contains("content-type: text/event-stream"), "{events}");
    assert!(nowhere.starts_with("HTTP/1.1 404") && error.starts_with('{'), "{nowhere}");

    let handshake = hyper::client::conn::http2::handshake(
        TokioExecutor::new(),
        TokioIo::new(site.connect().await),
    );
    let (mut sender, connection) = handshake.await.unwrap();
    tokio::spawn(connection);
    let request = hyper::Request::head("http://localhost:8770/health");
    let reply = sender.send_request(request.body(Full::<bytes::Bytes>::default()).unwrap());
    let reply = reply.await.unwrap();
    assert_eq!(reply.headers()["content-length"], length);
    assert!(reply.into_body().collect().await.unwrap().to_bytes().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_http2_client_that_keeps_its_window_shut_is_cut_off() {
    let site = TestNode::with(Limits { idle_timeout: 10 * TIMEOUT, ..impatient() }).await;
    let stream = TokioIo::new(site.connect().await);
    let handshake = hyper::client::conn::http2::Builder::new(TokioExecutor::new())
        .initial_stream_window_size(16)
        .handshake(stream);
    let (mut sender, connection) = handshake.await.unwrap();
    let connection = tokio::spawn(connection);
    let request = hyper::Request::get("http://localhost:8770/health");
    let request = request.body(Full::new(bytes::Bytes::new())).unwrap();
    let unread = sender.send_request(request).await.unwrap();
    // The connection works and answers pings. Only the answer isn't read.
    _ = timeout(TIMEOUT, connection).await.expect("the server closes");
    drop(unread);
}

// Situation: a client hasn't read a claim's answer that is larger than the limit for all answers. Claim: large reads
// and claims fail, but small reads and calls with a token work. After the client has left, everything works.
#[tokio::test(flavor = "multi_thread")]
async fn large_answers_are_refused_while_others_wait_to_be_taken() {
    let limits =
        Limits { answers_bytes_max: 500_000, idle_timeout: 10 * TIMEOUT, ..Limits::default() };
    let site = TestNode::with(limits).await;
    // The second answer would fit alone.
    for (id, bytes) in [("a", 900_000), ("b", 300_000)] {
        site.add(json!({"work_id": id, "payload": "x".repeat(bytes)})).await;
    }
    site.until_upgraded().await;
    site.add(json!({"work_id": "c", "priority": 90, "lease_ms": "10m"})).await;
    let work = site.claim().await;
    site.call("/work/send", json!({"work_id": "c", "topic": "go", "value": "x".repeat(200_000)}))
        .await;
    site.settle("save", &work, json!({"step": "s", "value": "x".repeat(200_000)})).await;
    let tagged = json!({"QueueName": "q", "QueueUrl": "q", "tags": {"t": "\u{1}".repeat(30_000)}})
        .to_string();
    let sqs = async |action| {
        site.send("POST", "/", &[("X-Amz-Target", action)], tagged.as_bytes()).await.status
    };
    assert_eq!(
        (sqs("AmazonSQS.CreateQueue").await, sqs("AmazonSQS.ListQueueTags").await),
        (200, 200)
    );
    let stream = TokioIo::new(site.connect().await);
    let handshake = hyper::client::conn::http2::Builder::new(TokioExecutor::new())
        .initial_stream_window_size(16)
        .handshake(stream);
    let (mut sender, connection) = handshake.await.unwrap();
    let connection = tokio::spawn(connection);
    let claim = r#"{"node_id":"w1"}"#;
    let request = hyper::Request::post("http://localhost:8770/work/claim");
    let request = request.body(Full::new(bytes::Bytes::from_static(claim.as_bytes()))).unwrap();
    let untaken = sender.send_request(request).await.unwrap();
    assert_eq!(untaken.status(), 200);

    site.get("/work/get/b").await.failed(429, "rate_limited");
    assert_eq!(sqs("AmazonSQS.ListQueueTags").await, 503);
    site.post("/work/claim", claim).await.failed(429, "rate_limited");
    for (path, mut body) in
        [("/work/wait", json!({"name": "go"})), ("/work/save", json!({"step": "s", "value": 1}))]
    {
        (body["work_id"], body["token"]) = (json!("c"), work["token"].clone());
        assert_eq!(site.post(path, &body.to_string()).await.json()["code"], "outcome_unknown");
    }
    site.settle("save", &work, json!({"step": "short", "value": 1})).await;
    assert_eq!(site.get("/work/list?queue=none").await.status, 200);
    site.done("/work/heartbeat", r#"{"node_id":"w1","items":[]}"#).await;

    connection.abort();
    drop(untaken);
    let answered = async { while site.post("/work/claim", claim).await.status != 200 {} };
    timeout(TIMEOUT, answered).await.expect("there is room again");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopping_server_answers_what_it_has_and_frees_the_port() {
    let mut site = TestNode::with(impatient()).await;
    let mut idle = site.connect().await;
    idle.write_all(b"GET /health HTTP/1.1\r\nHost: localhost\r\n\r\n").await.unwrap();
    read_reply(&mut idle).await.unwrap();
    let mut polling = site.connect().await;
    let body = r#"{"node_id":"w","wait_ms":100}"#;
    let head = format!(
        "POST /work/claim HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    polling.write_all(format!("{head}{body}").as_bytes()).await.unwrap();
    site.stop_serving().await;
    assert_eq!(until_closed(&mut idle).await, b"");
    let answered = String::from_utf8(until_closed(&mut polling).await).unwrap();
    assert!(answered.is_empty() || answered.contains("no_work_available"), "{answered}");
    assert!(TcpStream::connect(site.address).await.is_err());
}
