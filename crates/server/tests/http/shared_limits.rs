//! One caller can't use up a limit that all callers share.

use std::{
    convert::Infallible,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use hyper::{body::Frame, client::conn::http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use quorate::{http::Limits, node};
use serde_json::json;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};

use crate::support::{Setup, TIMEOUT, TestNode, cluster, eventually, read_reply};

/// Creates two tokens, and returns their headers `Authorization`.
async fn two_tokens(site: &TestNode) -> [String; 2] {
    site.until_ready().await;
    site.until_upgraded().await;
    let create = async |name| {
        let made = site.call("/tokens", json!({"name": name, "scopes": ["work"]})).await;
        format!("Bearer {}", made["secret"].as_str().unwrap())
    };
    [create("greedy").await, create("other").await]
}

/// Sends a request on a new connection. `missing` bytes of its body never come.
async fn send(site: &TestNode, token: &str, call: &str, body: &str, missing: usize) -> TcpStream {
    let (mut stream, length) = (site.connect().await, body.len() + missing);
    let head = format!("Host: localhost\r\nAuthorization: {token}\r\nContent-Length: {length}");
    // The server may refuse it before its end.
    _ = stream.write_all(format!("{call} HTTP/1.1\r\n{head}\r\n\r\n{body}").as_bytes()).await;
    stream
}

async fn status(stream: &mut TcpStream) -> u16 {
    let mut start = [0; 12];
    timeout(TIMEOUT, stream.read_exact(&mut start)).await.unwrap().unwrap();
    String::from_utf8_lossy(&start[9..]).parse().unwrap()
}

async fn call(site: &TestNode, token: &str, call: &str, body: &str) -> u16 {
    status(&mut send(site, token, call, body, 0).await).await
}

/// Waits until one of the requests is refused for a limit.
async fn until_one_is_refused(streams: &[TcpStream]) {
    let is_refused = |stream: &TcpStream| {
        let mut start = [0; 12];
        stream.try_read(&mut start).is_ok() && start.ends_with(b"429")
    };
    eventually("one is refused", async || streams.iter().any(is_refused)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unfinished_bodies_make_way_for_smaller_ones_of_any_caller() {
    for has_token in [true, false] {
        let site = TestNode::with(Limits {
            bodies_bytes_max: 2_000_000,
            body_idle_timeout: 10 * TIMEOUT,
            ..Limits::default()
        })
        .await;
        let [greedy, other] = two_tokens(&site).await;
        let greedy = if has_token { &greedy } else { "Basic none" };
        let mut unfinished = Vec::new();
        for _ in 0..5 {
            unfinished
                .push(send(&site, greedy, "POST /work/add", &" ".repeat(500_000), 4 << 20).await);
        }
        until_one_is_refused(&unfinished).await;
        for (token, bytes) in [(greedy, 10), (greedy, 200_000), (&other, 200_000)] {
            let job = json!({"payload": "x".repeat(bytes)}).to_string();
            assert_eq!(call(&site, token, "POST /work/add", &job).await, 201);
        }
    }
}

/// A body that has one frame per byte, and ends only if it `is_complete`.
struct SplitBody {
    rest: Bytes,
    is_complete: bool,
}

impl hyper::body::Body for SplitBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        match (self.rest.is_empty(), self.is_complete) {
            (false, _) => Poll::Ready(Some(Ok(Frame::data(self.rest.split_to(1))))),
            (true, true) => Poll::Ready(None),
            (true, false) => Poll::Pending,
        }
    }
}

async fn connect_http2(site: &TestNode) -> http2::SendRequest<SplitBody> {
    let handshake = http2::handshake(TokioExecutor::new(), TokioIo::new(site.connect().await));
    let (sender, connection) = handshake.await.unwrap();
    tokio::spawn(connection);
    sender
}

/// Adds a job over HTTP/2, and returns the status.
async fn add_over(
    sender: &mut http2::SendRequest<SplitBody>,
    token: &str,
    is_complete: bool,
) -> u16 {
    let request = hyper::Request::post("http://localhost/work/add").header("Authorization", token);
    let request = request.body(SplitBody { rest: Bytes::from_static(b"{}"), is_complete }).unwrap();
    timeout(TIMEOUT, sender.send_request(request)).await.unwrap().unwrap().status().as_u16()
}

#[tokio::test(flavor = "multi_thread")]
async fn without_memory_for_bodies_a_small_http2_body_passes_unless_it_stalls() {
    let limits =
        Limits { bodies_bytes_max: 0, body_idle_timeout: 10 * TIMEOUT, ..Limits::default() };
    let site = TestNode::with(limits).await;
    let mut sender = connect_http2(&site).await;
    assert_eq!(add_over(&mut sender, "Basic none", false).await, 408);
    assert_eq!(add_over(&mut sender, "Basic none", true).await, 201);
}

// Situation: a proxy sends the requests of two tokens over one connection, and one token has all connections that it may have. Claim:
// the requests of both are served, because they need no further connection.
#[tokio::test(flavor = "multi_thread")]
async fn a_shared_http2_connection_serves_a_token_at_its_connection_limit() {
    let site = TestNode::with(Limits { connections_max: 48, ..Limits::default() }).await;
    let [greedy, other] = two_tokens(&site).await;
    let mut proxy = connect_http2(&site).await;
    assert_eq!(add_over(&mut proxy, &other, true).await, 201);
    let mut open = Vec::new();
    loop {
        let mut stream = send(&site, &greedy, "GET /queues", "", 0).await;
        if read_reply(&mut stream).await.unwrap().status != 200 {
            break;
        }
        open.push(stream);
    }
    for token in [&greedy, &other] {
        assert_eq!(
            add_over(&mut proxy, token, true).await,
            201,
            "beside {} connections",
            open.len()
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn neither_a_token_nor_strangers_can_take_all_connections() {
    let site = TestNode::with(Limits {
        connections_max: 48,
        header_timeout: Duration::from_mins(5),
        ..Limits::default()
    })
    .await;
    let [greedy, other] = two_tokens(&site).await;
    let mut open = Vec::new();
    let refusal = loop {
        let mut stream = send(&site, &greedy, "GET /queues", "", 0).await;
        let reply = read_reply(&mut stream).await.unwrap();
        if reply.status != 200 {
            break reply;
        }
        open.push(stream);
    };
    refusal.failed(503, "not_ready");
    assert_eq!(open.len(), 45);
    for _ in 0..10 {
        open.push(site.connect().await);
    }
    eventually("a stranger is evicted", async || {
        call(&site, &other, "GET /queues", "").await == 200
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_leaves_slots_for_the_waiting_calls_of_others() {
    let node = node::Limits { listeners: 4, ended: 4, heartbeats: 4, ..node::Limits::default() };
    let site = Setup { node, ..Setup::default() }.start().await;
    let [greedy, other] = two_tokens(&site).await;
    site.add(json!({"work_id": "j"})).await;
    for (route, body) in [
        ("GET /events", ""),
        ("GET /work/get/j?wait_ms=WAIT", ""),
        ("POST /work/heartbeat", r#"{"node_id": "wWAIT", "items": [], "wait_ms": WAIT}"#),
    ] {
        let wait = async |token: &str, ms: u32| {
            let [route, body] = [route, body].map(|text| text.replace("WAIT", &ms.to_string()));
            send(&site, token, &route, &body, 0).await
        };
        let mut waiting = Vec::new();
        for number in 0..4 {
            waiting.push(wait(&greedy, 59_000 + number).await);
        }
        until_one_is_refused(&waiting).await;
        assert_eq!(status(&mut wait(&other, 200).await).await, 200, "{route}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_waiting_claims_of_a_token_count_together_through_all_servers() {
    let node = node::Limits { claims: 6, ..node::Limits::default() };
    let sites =
        cluster(Setup::three().into_iter().map(|setup| Setup { node, ..setup }).collect()).await;
    let [greedy, other] = two_tokens(&sites[0]).await;
    let claim = |wait_ms: u32| json!({"node_id": "w", "wait_ms": wait_ms}).to_string();
    let mut waiting = Vec::new();
    for site in sites.iter().chain(&sites) {
        waiting.push(send(site, &greedy, "POST /work/claim", &claim(60_000), 0).await);
    }
    until_one_is_refused(&waiting).await;
    assert_eq!(call(&sites[1], &other, "POST /work/claim", &claim(200)).await, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn unread_responses_of_one_token_do_not_stop_the_claims_of_another() {
    let site = TestNode::with(Limits { answers_bytes_max: 500_000, ..Limits::default() }).await;
    let [greedy, other] = two_tokens(&site).await;
    for _ in 0..8 {
        site.add(json!({"payload": "x".repeat(1_000_000)})).await;
    }
    let mut unread =
        send(&site, &greedy, "POST /work/claim_batch", r#"{"node_id": "w", "max": 8}"#, 0).await;
    assert_eq!(status(&mut unread).await, 200);
    for (token, expected) in [(&other, 200), (&greedy, 429)] {
        assert_eq!(call(&site, token, "POST /work/claim", r#"{"node_id": "v"}"#).await, expected);
    }
}
