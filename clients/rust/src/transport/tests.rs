//! Tests the client with names that have several addresses, and with servers that don't speak HTTP.

use serde_json::json;
use tokio::{io::AsyncWriteExt as _, net::TcpListener};

use super::*;
use crate::{
    names::tests::FakeName,
    scripted::{Reply, Server, client_of},
    wire::AddRequest,
};

// Situation: a name has two addresses. At the first address a process hangs: it accepts connections and never responds.
// Claim: the second address serves the call, and is called by the name that the user gave.
#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs a second loopback address")]
async fn a_name_is_called_at_each_of_its_addresses() {
    let hung = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = hung.local_addr().unwrap().port();
    let status = json!({"status": "ok", "node_id": "n1", "version": "0"});
    let alive = TcpListener::bind(("127.0.0.2", port)).await.unwrap();
    let alive = Server::start_on(alive, vec![Reply::Json(status)]);
    let name = FakeName::new("queue.invalid");
    name.set(Some(vec![1, 2]));
    let client = client_of(&[&name.url(port)], 600_000);
    let calling = client.health();
    timeout(Duration::from_secs(30), calling).await.expect("in time").unwrap();
    assert_eq!(alive.calls().len(), 1);
    client.health().await.unwrap();
    assert_eq!(alive.calls().len(), 2, "the next call begins there");
}

// Situation: an address leads to a database, or to a port that only speaks HTTPS. Claim: the call ends at once, and
// says so.
#[tokio::test]
async fn a_port_that_speaks_no_http_is_named_at_once() {
    for greeting in [&b"SSH-2.0-OpenSSH_9.2\r\n"[..], &[0x15, 3, 1, 0, 2, 2, 0x46]] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address: Uri = format!("http://{}", listener.local_addr().unwrap()).parse().unwrap();
        tokio::spawn(async move {
            loop {
                let (mut stream, _) = listener.accept().await.unwrap();
                stream.write_all(greeting).await.unwrap();
                tokio::spawn(async move {
                    let _open = stream;
                    sleep(Duration::from_mins(1)).await;
                });
            }
        });
        let client = client_of(&[&address], 600_000);
        // The second call must fail in the same way, because the client still has no response from the server.
        for _ in 0..2 {
            let called = timeout(Duration::from_secs(30), client.health()).await.expect("at once");
            let Err(ClientError::BadAnswer { address: named, reason }) = called else {
                panic!("{called:?}")
            };
            assert!(named == address.to_string() && reason.contains("speaks no HTTP"), "{reason}");
        }
    }
}

#[tokio::test]
async fn a_long_timeout_asks_for_no_longer_hold_than_servers_accept() {
    let client = client_of(&[&"http://127.0.0.1:1".parse().unwrap()], 600_000);
    for (seconds, header) in [(5, "5000"), (599, "60000")] {
        let rendered = PreparedRequest { path: "/events".to_owned(), body: Bytes::new() };
        let hold = Duration::from_secs(seconds);
        let request = client.transport.request(&Method::GET, 0, rendered, hold).unwrap();
        assert_eq!(request.headers()["x-queue-hold-ms"], header);
    }
}

#[tokio::test]
async fn an_unknown_outcome_does_not_say_that_nothing_was_applied() {
    // The requested pause ends the call.
    let refusal = ApiError::new(Code::NoLeader, "Not applied.").with("retry_after_ms", 60_000);
    let server = Server::start(vec![Reply::Drop, Reply::Refuse(Box::new(refusal))]).await;
    let client = client_of(&[&server.address], 30_000);
    let error = client.add(AddRequest::default()).await.unwrap_err();
    assert_eq!(
        error.to_string(),
        "the outcome is unknown: an attempt may have been applied, and its retry was refused (no_leader)"
    );
}

#[test]
fn the_page_of_another_server_is_quoted() {
    let page = b"<html><head><title>400 The plain HTTP request was sent to HTTPS port</title></head></html>";
    let described = describe(StatusCode::BAD_REQUEST, page);
    assert!(
        described.ends_with("(`400 The plain HTTP request was sent to HTTPS port`)"),
        "{described}"
    );
}
