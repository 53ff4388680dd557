//! Tests the client with names that have several addresses, and with servers that don't speak HTTP.

use serde_json::json;
use tokio::{io::AsyncWriteExt as _, net::TcpListener};

use super::*;
use crate::scripted::{Reply, Server, client_of};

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
    let client = client_of(&[&format!("http://queue.invalid:{port}").parse().unwrap()], 600_000);
    let servers = &client.transport.servers;
    // This name has no address. The next line gives it two.
    servers.look_up().await;
    servers.lead_to(0, [1, 2].map(|host| ([127, 0, 0, host], port).into()).to_vec());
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

#[test]
fn the_page_of_another_server_is_quoted() {
    let page = b"<html><head><title>400 The plain HTTP request was sent to HTTPS port</title></head></html>";
    let described = describe(StatusCode::BAD_REQUEST, page);
    assert!(
        described.ends_with("(`400 The plain HTTP request was sent to HTTPS port`)"),
        "{described}"
    );
}
