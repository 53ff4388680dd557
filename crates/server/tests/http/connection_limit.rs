//! A server that has reached `max_connections`.

use std::time::Duration;

use http_body_util::Empty;
use hyper_util::rt::{TokioExecutor, TokioIo};
use quorate::{http::Limits, node::Consistency};
use tokio::{io::AsyncWriteExt as _, net::TcpStream, time::timeout};

use crate::support::{Setup, TIMEOUT, TestNode, eventually, read_reply};

/// A server with a single regular slot, and the connection that occupies it.
async fn full_server(key: Option<u8>) -> (TestNode, TcpStream) {
    // Idle connections must be closed because others wait, not because their head is late.
    let header_timeout = Duration::from_mins(5);
    let http = Limits { connections_max: 1, header_timeout, ..Limits::default() };
    let site = Setup { http, key, ..Setup::default() }.start().await;
    site.handle.read(Consistency::Linearizable, TIMEOUT, |_| ()).await.unwrap();
    let first = site.connect().await;
    (site, first)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_server_answers_probes_over_tls_and_refuses_other_requests() {
    let (site, first) = full_server(Some(1)).await;
    let (header, token) = site.operator();
    let send = async |method, path| site.send(method, path, &[(header, &token)], b"").await;
    eventually("it is ready", async || send("GET", "/ready").await.status == 200).await;
    let metrics = String::from_utf8(send("GET", "/metrics").await.body).unwrap();
    assert!(metrics.contains("queue_troubles{code=\"connections_full\"} 1"), "{metrics}");
    let problem = &send("GET", "/status").await.json()["troubles"][0];
    assert_eq!([&problem["code"], &problem["subject"]], ["connections_full", "n1"]);
    site.get("/metrics").await.failed(401, "unauthorized");

    let refused = send("POST", "/work/add").await;
    refused.failed(503, "not_ready");
    let error = refused.json();
    assert!(error["error"].as_str().unwrap().contains("`max_connections`"), "{error}");
    assert!(error["retryable"] == true && error["applied"] == "no", "{error}");

    drop(first);
    eventually("the slot is free", async || send("GET", "/queues").await.status == 200).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_and_slow_connections_do_not_keep_probes_out() {
    let (site, _first) = full_server(None).await;
    // With only the reserve's lifetime of 10 s, these would outlast the timeout of the probe.
    let mut crowd = Vec::new();
    for number in 0..Limits::RESERVED_CONNECTIONS * 5 {
        let mut stream = site.connect().await;
        let sent: [&[u8]; 2] = [b"", b"GET /hea"];
        // The server may have closed the connection already.
        _ = stream.write_all(sent[number % 2]).await;
        crowd.push(stream);
    }
    assert_eq!(site.get("/health").await.status, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_above_the_limit_is_closed_after_its_first_response() {
    let (site, _first) = full_server(None).await;
    let mut stream = site.connect().await;
    let request = b"GET /health HTTP/1.1\r\nHost: localhost\r\n\r\n";
    stream.write_all(request).await.unwrap();
    let reply = read_reply(&mut stream).await.unwrap();
    assert_eq!((reply.status, reply.headers["connection"].as_str()), (200, "close"));
    _ = stream.write_all(request).await;
    assert!(read_reply(&mut stream).await.is_none());

    let stream = TokioIo::new(site.connect().await);
    let handshake = hyper::client::conn::http2::handshake(TokioExecutor::new(), stream);
    let (mut sender, connection) = handshake.await.unwrap();
    let connection = tokio::spawn(connection);
    let request = hyper::Request::get("http://localhost/health").body(Empty::<bytes::Bytes>::new());
    assert_eq!(sender.send_request(request.unwrap()).await.unwrap().status(), 200);
    // Sooner than the reserve's lifetime.
    _ = timeout(Duration::from_secs(9), connection).await.expect("the server closes it");
}
