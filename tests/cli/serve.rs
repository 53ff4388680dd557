//! `queue serve`: how it starts, how it refuses to, and how it ends.

use std::{
    io::{Read as _, Write as _},
    net::{TcpListener, TcpStream},
    path::Path,
    time::{Duration, Instant},
};

use rustix::process::Signal;
use serde_json::Value;

use crate::harness::{Server, TIMEOUT, User, two_ports, until};

/// The stderr of a `serve` that must not start and must not write.
#[track_caller]
fn refusal(user: &User, words: &[&str]) -> String {
    let data = user.path("untouched").display().to_string();
    let words = [&["serve", "--data-dir", &data], words].concat();
    let stderr = user.queue(&words).stderr(2);
    assert!(!Path::new(&data).exists(), "nothing is written");
    stderr
}

// Situation: systemd starts a node and waits until it says that it is ready. Claim: it answers from then on, and says when it
// begins to stop.
#[test]
#[ignore = "slow"]
fn a_node_tells_systemd_when_it_answers_and_when_it_stops() {
    let mut user = User::new();
    let path = user.path("notify");
    let unix_datagram = std::os::unix::net::UnixDatagram::bind(&path).unwrap();
    unix_datagram.set_read_timeout(Some(TIMEOUT)).unwrap();
    let hear = || {
        let mut message = [0; 256];
        let length = unix_datagram.recv(&mut message).unwrap();
        String::from_utf8_lossy(&message[..length]).trim().to_owned()
    };
    user.set("NOTIFY_SOCKET", &path.display().to_string());
    let port = two_ports();
    let server = Server::spawn(&user, port, &["serve", "--listen", &port.to_string()]);
    assert_eq!(hear(), "READY=1");
    assert!(TcpStream::connect(("127.0.0.1", port)).is_ok());
    assert_eq!(server.terminate(), Some(0));
    assert_eq!(hear(), "STOPPING=1");
}

#[test]
#[ignore = "slow"]
fn no_flags_is_a_single_voter_that_is_ready_to_use() {
    let mut user = User::new();
    let port = two_ports();
    // Not even the ports are flags: the well-known ones may be taken on the machine of a test.
    user.set("QUEUE_LISTEN", &port.to_string());
    let server = Server::spawn(&user, port, &["serve"]);
    server.await_leader(&user);
    user.set("QUEUE_ADDR", &server.address);
    user.queue(&["add", "--id", "a"]).with_code(0);
    let greeting = format!("serves http://127.0.0.1:{port}, peers 127.0.0.1:{}", port + 1);
    assert!(until(TIMEOUT, || server.log(&user).contains(&greeting)), "{}", server.log(&user));
    assert!(user.path(".local/share/quorate").is_dir(), "in the user's data folder");
}

#[test]
fn what_was_acknowledged_survives_a_stop_and_a_kill() {
    let user = User::new();
    let data = user.path("data");
    let server = Server::start(&user, &data);
    user.queue(&["add", "--id", "a", "--addr", &server.address]).with_code(0);
    assert_eq!(server.terminate(), Some(0), "a graceful end is a success");
    let server = Server::start(&user, &data);
    user.queue(&["add", "--id", "b", "--addr", &server.address]).with_code(0);
    drop(server);
    let server = Server::start(&user, &data);
    for id in ["a", "b"] {
        let job = user.queue(&["get", id, "--addr", &server.address]).with_code(0);
        assert_eq!(job, format!("{id} pending"));
    }
}

#[test]
#[ignore = "slow"]
fn a_data_directory_may_be_a_bare_name() {
    let user = User::new();
    let server = Server::start(&user, Path::new("data"));
    assert!(user.path("data/identity").exists(), "where the command was given");
    assert_eq!(server.terminate(), Some(0));
}

#[test]
#[ignore = "slow"]
fn a_port_in_use_is_one_line_and_nothing_is_written() {
    let user = User::new();
    for offset in [0, 1] {
        // New ports each time: a child that another test is starting may still have the last holder's socket.
        let port = two_ports();
        let taken = port + offset;
        let holder = TcpListener::bind(("127.0.0.1", taken)).unwrap();
        let stderr = refusal(&user, &["--listen", &port.to_string()]);
        assert!(stderr.contains(&format!("127.0.0.1:{taken} is in use")), "{stderr}");
        assert_eq!(stderr.lines().count(), 1, "{stderr}");
        drop(holder);
    }
}

#[test]
#[ignore = "slow"]
fn a_directory_of_another_node_or_process_is_refused() {
    let user = User::new();
    let data = user.path("data");
    let server = Server::start(&user, &data);
    let data = data.display().to_string();
    let port = two_ports().to_string();
    let words = ["serve", "--listen", &port, "--data-dir", &data, "--node-id", "n1"];
    let stderr = user.queue(&words).stderr(2);
    assert!(stderr.contains("in use by another process"), "{stderr}");
    assert_eq!(server.terminate(), Some(0));
    let words = ["serve", "--listen", &port, "--data-dir", &data, "--node-id", "n2"];
    let stderr = user.queue(&words).stderr(2);
    assert!(stderr.contains(&data) && stderr.contains("\"n1\""), "{stderr}");
    assert_eq!(stderr.lines().count(), 1, "{stderr}");
}

#[test]
#[ignore = "slow"]
fn a_corrupt_log_is_refused_loudly() {
    let user = User::new();
    let data = user.path("data");
    let server = Server::start(&user, &data);
    for id in ["a", "b", "c", "d"] {
        user.queue(&["add", "--id", id, "--addr", &server.address]).with_code(0);
    }
    drop(server);
    let segment = std::fs::read_dir(data.join("log")).unwrap().next().unwrap().unwrap().path();
    let mut bytes = std::fs::read(&segment).unwrap();
    let end = bytes.iter().rposition(|byte| *byte != 0).unwrap();
    bytes[end / 2] ^= 0xff;
    std::fs::write(&segment, bytes).unwrap();
    let (data, port) = (data.display().to_string(), two_ports().to_string());
    let words =
        ["serve", "--listen", &port, "--data-dir", &data, "--node-id", "n1", "--log", "off"];
    let stderr = user.queue(&words).stderr(1);
    assert!(stderr.contains("corrupt at byte"), "{stderr}");
    assert!(
        stderr.contains("`queue replace-voter n1 ") && stderr.contains("`queue restore "),
        "{stderr}"
    );
    assert_eq!(stderr.lines().count(), 1, "{stderr}");
}

// Situation: a new server is told to join another at the port for clients, and a client calls the port for servers.
// Claim: the logs and the status name the right port.
#[test]
#[ignore = "slow"]
fn a_port_that_was_taken_for_the_other_is_named() {
    let user = User::new();
    let first = Server::start(&user, &user.path("n1"));
    let http = format!("127.0.0.1:{}", first.port);
    let reason = format!("{http} is an HTTP port; use the port of `peer_listen`, 8771 by default");
    for founders in ["0", "3"] {
        let (port, data) = (two_ports(), user.path(founders).display().to_string());
        let listen = port.to_string();
        let words = ["serve", "--node-id", "n2", "--listen", &listen, "--data-dir", &data];
        let words = [&words[..], &["--join", &http, "--bootstrap-expect", founders]].concat();
        let second = Server::spawn(&user, port, &words);
        let warnings = || {
            let log = second.log(&user);
            log.lines().filter(|line| line.contains(" WARN ") && line.contains(&reason)).count()
        };
        assert!(until(TIMEOUT, || warnings() == 1), "{}", second.log(&user));
        let status = user.queue(&["status", "--addr", &second.address]).stdout;
        assert!(status.contains(&reason), "{status}");
    }
    let address = format!("http://127.0.0.1:{}", first.port + 1);
    let output = user.queue(&["status", "--addr", &address, "--timeout", "1s"]);
    assert!(output.code != Some(0), "{output:?}");
    let is_logged = || first.log(&user).contains("it sent HTTP to the port for other servers");
    assert!(until(TIMEOUT, is_logged), "{}", first.log(&user));
}

#[test]
#[ignore = "slow"]
fn every_fault_of_a_configuration_is_reported_and_nothing_is_written() {
    let user = User::new();
    let file = user.write("cluster.yaml", "voters: [n1]\nnods: {}\ndrain_ms: 5\n");
    let stderr = refusal(&user, &["--config", &file]);
    let expected = format!("error: nods: unknown key; did you mean `nodes`? (from {file}: nods)");
    assert_eq!(stderr, expected);
    let stderr = refusal(&user, &["--listen", "nowhere", "--drain-ms", "9h", "--timing", "x"]);
    assert_eq!(stderr.lines().count(), 3, "{stderr}");
    for (words, hint) in [
        (&["--listen", "0.0.0.0:22000"][..], "--insecure"),
        (&["--bootstrap-expect", "3"], "join: is required"),
        (&["--config", "/nonexistent.toml"], "cannot read /nonexistent.toml"),
        (&["--nod-id", "x"], "--node-id"),
        (&["-o", "json", "--listen", "x"], "\"code\":\"invalid_configuration\""),
    ] {
        let stderr = refusal(&user, words);
        assert!(stderr.contains(hint), "{words:?}: {stderr}");
    }
}

#[test]
#[ignore = "slow"]
fn printed_settings_say_where_they_came_from() {
    let mut user = User::new();
    user.set("P2P_NODE_ID", "old");
    user.set("QUEUE_TIMING", "wide");
    let file = user.write("c.toml", "drain_ms = \"3s\"\naddr = \"http://a:1\"\n");
    let words = ["serve", "--config", &file, "--listen", "22000", "--print-config", "-o", "json"];
    let printed: Value = serde_json::from_str(&user.queue(&words).with_code(0)).unwrap();
    let setting = |key: &str| {
        let settings = printed["settings"].as_array().unwrap();
        let found = settings.iter().find(|setting| setting["key"] == key).unwrap();
        (found["value"].as_str().unwrap().to_owned(), found["origin"].as_str().unwrap().to_owned())
    };
    let expect = |value: &str, origin: &str| (value.to_owned(), origin.to_owned());
    assert_eq!(setting("node_id"), expect("old", "P2P_NODE_ID"));
    assert_eq!(setting("timing"), expect("wide", "QUEUE_TIMING"));
    assert_eq!(setting("drain_ms"), expect("3000", &format!("{file}: drain_ms")));
    assert_eq!(setting("listen"), expect("127.0.0.1:22000", "flag"));
    assert_eq!(setting("peer_listen"), expect("127.0.0.1:22001", "default"));
    assert!(!user.path(".local").exists(), "nothing is written");
}

#[test]
#[ignore = "slow"]
fn one_cluster_file_starts_three_nodes_and_one_may_die() {
    let user = User::new();
    let ports = [two_ports(), two_ports(), two_ports()];
    let node = |n: usize| format!("  n{n}: {{host: 127.0.0.1, port: {}}}", ports[n - 1]);
    let nodes = [node(1), node(2), node(3)].join("\n");
    let text = format!("voters: [n1, n2, n3]\nlog: warn\nnodes:\n{nodes}\n");
    let file = user.write("cluster.yaml", &text);
    let start = |n: usize| {
        let data = user.path(&format!("n{n}")).display().to_string();
        let words =
            ["serve", "--config", &file, "--node-id", &format!("n{n}"), "--data-dir", &data];
        Server::spawn(&user, ports[n - 1], &words)
    };
    let mut servers: Vec<Server> = (1..=3).map(start).collect();
    for server in &servers {
        server.await_leader(&user);
    }
    let is_lost = |log: &str| log.contains("the former leader was lost");
    for server in &servers {
        let log = server.log(&user);
        // A machine that is too busy for its first leader has a reason to warn.
        let is_quiet = !log.contains(" WARN ") && !log.contains("ERROR");
        assert!(is_quiet || is_lost(&log), "all is well, but it warns:\n{log}");
    }
    let all: Vec<String> = servers.iter().map(|server| server.address.clone()).collect();
    let all = all.join(",");
    assert_eq!(user.queue(&["add", "--id", "a", "--addr", &all]).with_code(0), "a");
    // A leader that stalls is replaced, and for a moment there is none.
    let mut leader = String::new();
    let is_known = until(TIMEOUT, || {
        let output = user.queue(&["leader", "--addr", &all]);
        output.stdout.trim().clone_into(&mut leader);
        output.code == Some(0)
    });
    assert!(is_known, "no server knows a leader");
    let position: usize = leader.trim_start_matches('n').parse().unwrap();
    drop(servers.remove(position - 1));
    // One command, no retry of its caller's: the address that is gone costs a step, the election a wait.
    assert_eq!(user.queue(&["add", "--id", "b", "--addr", &all]).with_code(0), "b");
    let is_replaced = until(TIMEOUT, || {
        let now = user.queue(&["leader", "--addr", &all]);
        now.code == Some(0) && now.stdout.trim() != leader
    });
    assert!(is_replaced);
    // The log has nothing below the level of warnings.
    for server in &servers {
        let warns = || is_lost(&server.log(&user));
        assert!(until(TIMEOUT, warns), "{}", server.log(&user));
    }
    assert_eq!(user.queue(&["get", "a", "--addr", &all]).with_code(0), "a pending");
}

// Situation: a stopping server stalls until its grace period is over, and requests arrive meanwhile on idle connections.
// Claim: it responds to all of them.
#[test]
#[expect(clippy::print_stderr, reason = "says that it is skipped")]
#[ignore = "slow"]
fn a_stopping_server_serves_the_requests_that_arrived_during_a_stall() {
    let user = User::new();
    let server = Server::start(&user, &user.path("data"));
    let send = |mut stream: &TcpStream| {
        stream.write_all(b"HEAD /health HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
    };
    let read = |mut stream: &TcpStream| {
        let mut head = [0; 4096];
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        let length = stream.read(&mut head).unwrap_or(0);
        String::from_utf8_lossy(&head[..length]).into_owned()
    };
    let ask = |stream: &TcpStream| {
        send(stream);
        read(stream)
    };
    let [probe, idle @ ..] =
        [(); 20].map(|()| TcpStream::connect(("127.0.0.1", server.port)).unwrap());
    assert!(idle.iter().all(|stream| ask(stream).contains("200 OK")));
    let mut was_open_at = Instant::now();
    server.signal(Signal::TERM);
    assert!(until(TIMEOUT, || {
        let asked_at = Instant::now();
        let is_open = ask(&probe)
            .split_once("200 OK")
            .is_some_and(|entry| !entry.1.contains("connection: close"));
        if is_open {
            was_open_at = asked_at;
        }
        !is_open
    }));
    server.signal(Signal::STOP);
    let grace = quorate::http::Limits::default().shutdown_grace;
    if was_open_at.elapsed() >= grace {
        return eprintln!("SKIPPED: the machine was too busy to stall the server in time");
    }
    std::thread::sleep(grace + Duration::from_millis(100));
    idle.iter().for_each(send);
    server.signal(Signal::CONT);
    assert_eq!(idle.iter().filter(|stream| read(stream).contains("200 OK")).count(), idle.len());
}
