//! Access tokens: which calls each scope allows.

use quorate::http::FileTokens;

use tokio::io::AsyncWriteExt as _;

use crate::support::{Setup, TestNode, read_reply};

const READ: (&str, &str) = ("Authorization", "Bearer read-0123456789abcdef");
const WORK: (&str, &str) = ("Authorization", "Bearer work-0123456789abcdef");
const ADMIN: (&str, &str) = ("Authorization", "Bearer admin-0123456789abcdef");
const WRONG: (&str, &str) = ("Authorization", "Bearer wrong-0123456789abcdef");

async fn guarded() -> TestNode {
    let tokens =
        "read read-0123456789abcdef\nwork work-0123456789abcdef\nadmin admin-0123456789abcdef";
    let access = Some(FileTokens::parse(tokens).unwrap());
    Setup { access, ..Setup::default() }.start().await
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_token_or_with_a_wrong_one_nothing_is_done() {
    let site = guarded().await;
    for headers in [&[][..], &[WRONG], &[("Authorization", "Basic cmVhZA==")]] {
        for (method, path) in [("GET", "/work/list"), ("POST", "/work/add"), ("GET", "/metrics")] {
            let reply = site.send(method, path, headers, br#"{"work_id":"j"}"#).await;
            reply.failed(401, "unauthorized");
            assert_eq!(reply.headers["www-authenticate"], "Bearer");
        }
    }
    site.send("GET", "/work/get/j", &[READ], b"").await.failed(404, "not_found");
    // Health checks need no token.
    for path in ["/health", "/ready", "/"] {
        assert_eq!(site.send("GET", path, &[], b"").await.status, 200, "{path}");
    }
}

// Situation: a client sends a request's head and its body in two packets, and the server refuses it before the body has
// come. Claim: the answer says that the connection closes, so no client sends its next request there.
#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_says_when_it_closes_the_connection() {
    let site = guarded().await;
    for (path, status) in [("/work/add", 401), ("/work/nothing", 404)] {
        let mut stream = site.connect().await;
        let head = format!("POST {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 2\r\n\r\n");
        stream.write_all(head.as_bytes()).await.unwrap();
        let refused = read_reply(&mut stream).await.unwrap();
        assert_eq!(refused.status, status);
        assert_eq!(refused.headers.get("connection").map(String::as_str), Some("close"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_goes_as_far_as_its_scope() {
    let site = guarded().await;
    for (method, path, body, expected) in [
        ("GET", "/work/status", "", 0),
        ("POST", "/work/add", "{}", 1),
        ("PUT", "/queues/q", r#"{"max_jobs":9}"#, 2),
        ("POST", "/queues/q/pause", "{}", 2),
    ] {
        for (scope, token) in [READ, WORK, ADMIN].into_iter().enumerate() {
            let reply = site.send(method, path, &[token], body.as_bytes()).await;
            if scope < expected {
                let details = reply.failed(403, "forbidden");
                assert_eq!(details["scope"], ["read", "work", "admin"][expected]);
            } else {
                assert!(reply.status < 300, "{path}: {reply:?}");
            }
        }
    }
}
