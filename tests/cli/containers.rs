//! `queue serve` in a container and behind a balancer: host names that change, proxies, probes.

use std::{
    io::{Read as _, Write as _},
    net::TcpStream,
};

use rustix::process::Signal;
use serde_json::Value;

use crate::harness::{Server, TIMEOUT, User, finish, signal, two_ports, until};

/// The status of an answer over a fresh connection; 0 when there is none.
fn status(port: u16, path: &str, headers: &str) -> u16 {
    let mut response = String::new();
    if let Ok(mut stream) = TcpStream::connect(("127.0.0.1", port)) {
        let request = format!("GET {path} HTTP/1.1\r\n{headers}Connection: close\r\n\r\n");
        let requested = stream.write_all(request.as_bytes());
        drop(requested.and_then(|()| stream.read_to_string(&mut response)));
    }
    response.split(' ').nth(1).and_then(|status| status.parse().ok()).unwrap_or(0)
}

/// The name that a `serve` with these words would have, and who gives it.
fn name(user: &User, words: &[&str]) -> (String, String) {
    let words = [&["serve", "--print-config", "-o", "json"], words].concat();
    let printed: Value = serde_json::from_str(&user.queue(&words).with_code(0)).unwrap();
    let settings = printed["settings"].as_array().unwrap();
    let line = settings.iter().find(|setting| setting["key"] == "node_id").unwrap();
    let text = |field: &str| line[field].as_str().unwrap().to_owned();
    (text("value"), text("origin"))
}

/// Runs a node with these flags for as long as it takes to add a job of that id.
fn add_once(user: &User, flags: &[&str], job: &str) {
    let port = two_ports();
    let server =
        Server::spawn(user, port, &[&["serve", "--listen", &port.to_string()], flags].concat());
    server.await_leader(user);
    user.queue(&["add", "--id", job, "--addr", &server.address]).with_code(0);
    assert_eq!(server.terminate(), Some(0));
}

// Situation: a container is made anew on its volume, and the machine has another name than the one that named the
// node. Claim: the node goes on as who it was, with its jobs, wherever its directory is, and says so.
#[test]
#[ignore = "slow"]
fn a_directory_keeps_its_node_when_the_host_gets_another_name() {
    let user = User::new();
    let elsewhere = user.path("volume").display().to_string();
    for flags in [&[][..], &["--data-dir", &elsewhere]] {
        add_once(&user, &[flags, &["--node-id", "3f2a9c81b7de"]].concat(), "mine");
        let (value, origin) = name(&user, flags);
        assert_eq!(value, "3f2a9c81b7de");
        assert!(origin.starts_with("directory /"), "{origin}");
        let port = two_ports();
        let listen = port.to_string();
        let words = [&["serve", "--listen", &listen], flags].concat();
        let server = Server::spawn(&user, port, &words);
        server.await_leader(&user);
        let job = user.queue(&["get", "mine", "--addr", &server.address]).with_code(0);
        assert_eq!(job, "mine pending");
        assert!(until(TIMEOUT, || server.log(&user).contains(&origin)), "{}", server.log(&user));
        assert_eq!(server.terminate(), Some(0));
    }
}

// Situation: the user's folder has the directories of two nodes, and one that was put aside. Claim: a node without a name
// is none of them, and no new one: the error names the two and the flag. One that was put aside alone is left alone.
#[test]
#[ignore = "slow"]
fn of_several_directories_none_is_guessed() {
    let user = User::new();
    add_once(&user, &["--node-id", "a"], "of-a");
    let folder = user.path(".local/share/quorate");
    std::fs::rename(folder.join("a"), folder.join("a.old")).unwrap();
    assert!(name(&user, &[]).1.starts_with("default"), "nobody's default");
    for node in ["b", "c"] {
        add_once(&user, &["--node-id", node], node);
    }
    let stderr = user.queue(&["serve"]).stderr(2);
    assert!(stderr.contains("directories of b, c") && stderr.contains("--node-id"));
    assert_eq!(std::fs::read_dir(&folder).unwrap().count(), 3, "nothing is written");
    assert_eq!(name(&user, &["--node-id", "b"]), ("b".to_owned(), "flag".to_owned()));
}

#[test]
#[ignore = "slow"]
fn a_value_from_a_secret_has_no_line_end() {
    let mut user = User::new();
    user.set("QUEUE_NODE_ID", "n1\n");
    user.set("QUEUE_DRAIN_MS", " \n");
    assert_eq!(name(&user, &[]), ("n1".to_owned(), "QUEUE_NODE_ID".to_owned()));
    // And a file of secrets may have been saved elsewhere.
    let access = user.write("access", "\u{feff}work 0123456789abcdef\r\n");
    let port = two_ports();
    let words = ["serve", "--listen", &port.to_string(), "--access-file", &access];
    let server = Server::spawn(&user, port, &words);
    let token = "Host: localhost\r\nAuthorization: Bearer 0123456789abcdef\r\n";
    assert!(until(TIMEOUT, || status(port, "/work/status", token) == 200));
    assert_eq!(server.terminate(), Some(0));
}

// Situation: a proxy on the node's machine passes on the name that it was called by. Claim: the node refuses it, and
// answers once it is told that this is its name. Its operator's calls it refuses by that name all the same, and
// whatever a proxy says that it passes on.
#[test]
#[ignore = "slow"]
fn a_node_behind_a_proxy_answers_to_the_names_that_it_was_given() {
    let user = User::new();
    let data = user.path("data").display().to_string();
    let through_proxy = "Host: queue.example.org\r\nOrigin: https://queue.example.org\r\n";
    for (flags, response) in [(&[][..], 403), (&["--host-names", "queue.example.org"], 200)] {
        let port = two_ports();
        let listen = port.to_string();
        let words = [&["serve", "--data-dir", &data, "--listen", &listen], flags].concat();
        let server = Server::spawn(&user, port, &words);
        server.await_leader(&user);
        // A node leads a moment before it is ready.
        assert!(until(TIMEOUT, || status(port, "/ready", "Host: localhost\r\n") == 200));
        assert_eq!(status(port, "/ready", through_proxy), response);
        assert_eq!(status(port, "/ready", "Host: evil.example\r\n"), 403);
        assert_eq!(status(port, "/admin/config", through_proxy), 403);
        let passed_on = "Host: localhost\r\nX-Forwarded-For: 203.0.113.9\r\n";
        assert_eq!(status(port, "/admin/config", passed_on), 403);
        assert_eq!(status(port, "/admin/config", "Host: localhost\r\n"), 200);
        assert_eq!(server.terminate(), Some(0));
    }
}

// Situation: a node is told to stop, and has no connection at that moment. Claim: as long as `leave_ms` it goes on, for
// fresh connections as well, while `/ready` says that it is leaving; a second signal ends it at once.
#[test]
#[ignore = "slow"]
fn a_node_that_leaves_serves_until_balancers_know() {
    let user = User::new();
    let (port, data) = (two_ports(), user.path("data").display().to_string());
    let listen = port.to_string();
    let words = ["serve", "--data-dir", &data, "--listen", &listen, "--leave-ms", "10m"];
    let node = user.command(&words).spawn().unwrap();
    let host = "Host: localhost\r\n";
    assert!(until(TIMEOUT, || status(port, "/ready", host) == 200));
    signal(&node, Signal::TERM);
    assert!(until(TIMEOUT, || status(port, "/ready", host) == 503));
    let address = format!("http://127.0.0.1:{port}");
    for job in ["a", "b", "c"] {
        user.queue(&["add", "--id", job, "--addr", &address]).with_code(0);
        assert_eq!(status(port, "/ready", host), 503);
    }
    signal(&node, Signal::TERM);
    assert_eq!(finish(node).code, Some(130));
}
