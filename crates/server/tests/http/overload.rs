//! What keeps a burst cheap: turns, and refusals that keep their connection.

use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::AsyncWriteExt as _;

use crate::support::{TestNode, read_reply};

// On one thread, the streams of one connection become ready together.
#[tokio::test]
async fn adds_and_sqs_sends_take_turns_over_http2_and_other_calls_do_not() {
    let site = TestNode::start().await;
    let stream = TokioIo::new(site.connect().await);
    let handshake = hyper::client::conn::http2::handshake(TokioExecutor::new(), stream);
    let (mut sender, connection) = handshake.await.unwrap();
    tokio::spawn(connection);
    let waits = async || {
        let metrics = String::from_utf8(site.get("/metrics").await.body).unwrap();
        let name = "queue_http_turn_wait_seconds_count{kind=\"add\"}";
        metrics.lines().find(|line| line.starts_with(name)).unwrap().to_owned()
    };
    for (path, header, takes_turns) in [
        ("/work/add", "x-other", true),
        ("/", "x-amz-target", true),
        ("/work/heartbeat", "x-other", false),
    ] {
        let before = waits().await;
        let send = |_| {
            let request = hyper::Request::post(format!("http://localhost{path}"));
            let body = http_body_util::Full::new(bytes::Bytes::from(format!("{:4096}", "{}")));
            sender.send_request(request.header(header, "AmazonSQS.SendMessage").body(body).unwrap())
        };
        for response in (0..64).map(send).collect::<Vec<_>>() {
            response.await.unwrap();
        }
        assert_eq!(waits().await != before, takes_turns, "{path}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_keeps_its_connection_if_the_body_is_small_and_arrives() {
    let site = TestNode::start().await;
    for (rest, is_kept) in [
        ("Content-Length: 2\r\n\r\n{}", true),
        ("Transfer-Encoding: chunked\r\n\r\n2\r\n{}\r\n0\r\n\r\n", true),
        ("Content-Length: 2\r\n\r\n{", false),
        ("Content-Length: 2\r\nExpect: 100-continue\r\n\r\n", false),
        ("Content-Length: 1000000\r\n\r\n", false),
    ] {
        let mut stream = site.connect().await;
        let request = format!("POST /work/add HTTP/1.1\r\nHost: other.example\r\n{rest}");
        for _ in 0..=u8::from(is_kept) {
            stream.write_all(request.as_bytes()).await.unwrap();
            let reply = read_reply(&mut stream).await.unwrap();
            assert_eq!((reply.status, reply.headers.contains_key("connection")), (403, !is_kept));
        }
    }
}
