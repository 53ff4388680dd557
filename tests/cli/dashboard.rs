//! `queue dashboard`, as a browser and as others see it.

use std::{
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::{TcpListener, TcpStream},
    process::Child,
    time::Duration,
};

use rustix::process::Signal;
use serde_json::Value;

use crate::harness::{Server, TIMEOUT, User, finish, signal, two_ports, until};

/// A server with a cluster key that requires tokens, and `queue dashboard` with a token.
struct DashboardFixture {
    user: User,
    _server: Server,
    dashboard: Option<Child>,
    port: u16,
    key: String,
}

impl DashboardFixture {
    fn new() -> Self {
        Self::with("read")
    }

    fn with(scope: &str) -> Self {
        let mut user = User::new();
        let key = user.path("cluster.key").display().to_string();
        user.queue(&["keygen", "--cluster", &key]).with_code(0);
        let data = user.path("data").display().to_string();
        let port = two_ports();
        let listen = port.to_string();
        let words = ["serve", "--listen", &listen, "--data-dir", &data];
        let server =
            Server::spawn(&user, port, &[&words[..], &["--cluster-key-file", &key]].concat());
        user.set("QUEUE_ADDR", &server.address);
        user.set("QUEUE_CLUSTER_KEY_FILE", &key);
        assert!(until(TIMEOUT, || user.queue(&["leader"]).code == Some(0)));
        let token = user.queue(&["token", "create", "reader", "--scope", scope]).with_code(0);
        let token = user.write("token", &token);
        Self::build(user, server, &["--access-token-file", &token])
    }

    fn build(user: User, server: Server, flags: &[&str]) -> Self {
        let mut dashboard =
            Self { user, _server: server, dashboard: None, port: 0, key: String::new() };
        dashboard.start(flags);
        dashboard
    }

    /// Starts the dashboard, in place of one that runs.
    fn start(&mut self, flags: &[&str]) {
        self.stop();
        let words = [&["dashboard", "-o", "json"], flags].concat();
        let mut dashboard = self.user.command(&words).spawn().unwrap();
        let mut line = String::new();
        BufReader::new(dashboard.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
        let response: Value = serde_json::from_str(&line).unwrap();
        let url = response["url"].as_str().unwrap().strip_prefix("http://127.0.0.1:").unwrap();
        let (port, key) = url.split_once("/?key=").unwrap();
        (self.port, self.key) = (port.parse().unwrap(), key.to_owned());
        self.dashboard = Some(dashboard);
    }

    fn stop(&mut self) {
        if let Some(mut dashboard) = self.dashboard.take() {
            dashboard.kill().unwrap();
            dashboard.wait().unwrap();
        }
    }

    fn key_header(&self) -> String {
        format!("X-Dashboard-Key: {}\r\n", self.key)
    }

    fn open(&self, first: &str, host: &str, headers: &str) -> TcpStream {
        let mut stream = TcpStream::connect(("127.0.0.1", self.port)).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        let request =
            format!("{first} HTTP/1.1\r\nHost: {host}\r\n{headers}Connection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).unwrap();
        stream
    }

    /// The whole answer.
    fn ask(&self, first: &str, host: &str, headers: &str) -> String {
        let mut response = Vec::new();
        self.open(first, host, headers).read_to_end(&mut response).unwrap();
        String::from_utf8_lossy(&response).into_owned()
    }

    /// The whole answer to a request of the page with a body.
    fn send(&self, first: &str, body: &str) -> String {
        let (own, key, length) =
            (format!("127.0.0.1:{}", self.port), self.key_header(), body.len());
        let headers = format!("{key}Content-Length: {length}\r\n");
        let mut stream = self.open(first, &own, &headers);
        stream.write_all(body.as_bytes()).unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        response
    }

    fn get(&self, path: &str) -> String {
        self.ask(&format!("GET {path}"), &format!("127.0.0.1:{}", self.port), &self.key_header())
    }
}

impl Drop for DashboardFixture {
    fn drop(&mut self) {
        self.stop();
    }
}

// Claim: a browser that opens the printed address sees the page and its data, without a token of its own.
#[test]
fn a_browser_needs_only_the_printed_address() {
    let mut dashboard_fixture = DashboardFixture::new();
    let host = format!("localhost:{}", dashboard_fixture.port);
    let page = dashboard_fixture.ask(&format!("GET /?key={}", dashboard_fixture.key), &host, "");
    assert!(!page.contains("set-cookie"), "other ports would get it: {page}");
    assert!(page.starts_with("HTTP/1.1 200 ") && page.contains("<title>Quorate</title>"), "{page}");
    assert!(page.contains("\r\ncontent-security-policy: default-src 'none'"), "{page}");
    assert!(dashboard_fixture.get("/status").contains("\"leader_id\""));
    assert!(dashboard_fixture.get("/work/get/none").starts_with("HTTP/1.1 404 "));

    let mut events = BufReader::new(dashboard_fixture.open(
        "GET /events?types=job_added",
        &host,
        &dashboard_fixture.key_header(),
    ));
    let mut line = String::new();
    while line != "\r\n" {
        line.clear();
        events.read_line(&mut line).unwrap();
    }
    dashboard_fixture.user.queue(&["add", "--id", "seen"]).with_code(0);
    let mut lines = events.lines().map_while(Result::ok);
    assert!(lines.any(|line| line.starts_with("data: ") && line.contains("\"seen\"")));

    dashboard_fixture.user.queue(&["token", "revoke", "reader"]).with_code(0);
    let refused = dashboard_fixture.get("/status");
    assert!(
        refused.starts_with("HTTP/1.1 403 ") && refused.contains("start it again"),
        "{refused}"
    );

    let dashboard = dashboard_fixture.dashboard.take().unwrap();
    signal(&dashboard, Signal::INT);
    finish(dashboard).with_code(130);
}

// Claim: other users of the machine, other sites and other names of this address see nothing, and nothing can be changed.
#[test]
#[ignore = "slow"]
fn the_dashboard_is_for_its_user_alone() {
    let dashboard = DashboardFixture::with("admin");
    let (own, key) = (format!("127.0.0.1:{}", dashboard.port), dashboard.key_header());
    let wrong = key.replace(&dashboard.key, &"0".repeat(32));
    let (tunnel, no_port) = ("localhost:9999".to_owned(), "[::1]".to_owned());
    let disguised = "localhost:1.evil.example".to_owned();
    let rebound = format!("evil.example:{}", dashboard.port);
    for (first, host, headers, status) in [
        ("GET /status", &own, "", "403"),
        ("GET /status", &own, &wrong[..], "403"),
        ("GET /dashboard.js/../status", &own, "", "403"),
        ("GET /status", &rebound, &key, "403"),
        ("GET /status", &disguised, &key, "403"),
        ("GET /status", &tunnel, &key, "200"),
        ("GET /status", &no_port, &key, "200"),
        ("GET /status", &tunnel, "", "403"),
        ("POST /", &own, "", "403"),
        ("POST /work/add", &own, "", "403"),
        ("POST /work/add", &own, &wrong, "403"),
        ("POST /work/add", &rebound, &key, "403"),
        ("PUT /queues/q", &own, "", "403"),
        ("DELETE /queues/default", &own, "", "403"),
        // Without an answer to this, pages of other origins can't send the header.
        ("OPTIONS /work/add", &own, "", "405"),
    ] {
        let response = dashboard.ask(first, host, headers);
        assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{first} {host}: {response}");
    }
    assert_eq!(dashboard.user.queue(&["count"]).with_code(0), "0");
}

#[test]
#[ignore = "slow"]
fn the_page_changes_what_its_token_allows() {
    let dashboard = DashboardFixture::with("manage,add,read");
    let too_long = "x".repeat((8 << 20) + 1);
    for (first, body, status, message) in [
        ("POST /work/add", r#"{"work_id":"j"}"#, 201, r#""work_id":"j""#),
        ("PUT /queues/q", r#"{"max_jobs":37}"#, 201, r#""max_jobs":37"#),
        ("DELETE /queues/q", "", 200, "deleted"),
        ("POST /work/claim", r#"{"node_id":"w"}"#, 403, "requires an access token for"),
        ("POST /work/add", &too_long, 400, "at most 8 MiB"),
    ] {
        let response = dashboard.send(first, body);
        assert!(
            response.starts_with(&format!("HTTP/1.1 {status} ")) && response.contains(message),
            "{first}: {response}"
        );
    }
}

/// Reads the head of the next request.
fn next_request(listener: &TcpListener) -> (TcpStream, String) {
    let mut accepted = None;
    assert!(until(TIMEOUT, || {
        accepted = listener.accept().ok();
        accepted.is_some()
    }));
    let (stream, _) = accepted.unwrap();
    stream.set_nonblocking(false).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let lines = BufReader::new(&stream).lines().map(Result::unwrap);
    let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
    (stream, head.join("\n"))
}

// Situation: the first of two servers is down, and another program gets its port. Claim: its compressed answer reaches the
// browser as it is. When it takes a write and hangs up, the second server doesn't get the write, and the page learns that.
#[test]
#[ignore = "slow"]
fn a_write_that_may_have_arrived_is_not_repeated() {
    let user = User::new();
    let (first, second) =
        (Server::start(&user, &user.path("1")), Server::start(&user, &user.path("2")));
    let (port, other) = (first.port, second.address.clone());
    let both = format!("{},{other}", first.address);
    user.queue(&["add", "--id", "mark", "--addr", &first.address]).with_code(0);
    let mut dashboard = DashboardFixture::build(user, second, &["--addr", &both]);
    // A dashboard stays with the second server if the first was slow to answer at its start.
    let is_at_first = || {
        let has_mark = dashboard.get("/work/get/mark").starts_with("HTTP/1.1 200 ");
        if !has_mark {
            dashboard.start(&["--addr", &both]);
        }
        has_mark
    };
    assert!(until(TIMEOUT, is_at_first), "it asks the first server first");
    drop(first);
    let listener = TcpListener::bind(("127.0.0.1", port)).unwrap();
    listener.set_nonblocking(true).unwrap();
    let count = || dashboard.user.queue(&["count", "--addr", &other]).with_code(0);

    let headers = format!("{}Accept-Encoding: gzip\r\n", dashboard.key_header());
    let mut page = dashboard.open(
        &format!("GET /?key={}", dashboard.key),
        &format!("localhost:{}", dashboard.port),
        &headers,
    );
    let (mut stream, head) = next_request(&listener);
    assert!(head.contains("accept-encoding: gzip") && !head.contains(&dashboard.key), "{head}");
    stream
        .write_all(
            b"HTTP/1.1 200 OK\r\ncontent-encoding: gzip\r\ncontent-length: 2\r\n\r\n\x1f\x8b",
        )
        .unwrap();
    let mut response = Vec::new();
    page.read_to_end(&mut response).unwrap();
    assert!(
        response.ends_with(b"\x1f\x8b")
            && String::from_utf8_lossy(&response).contains("content-encoding: gzip")
    );

    let response = std::thread::scope(|scope| {
        // The write comes over the same connection.
        scope.spawn(move || stream.read(&mut [0]).unwrap());
        dashboard.send("POST /work/add", "{}")
    });
    assert!(
        response.starts_with("HTTP/1.1 504 ") && response.contains("outcome_unknown"),
        "{response}"
    );
    assert_eq!(count(), "0");
    assert!(
        dashboard.send("POST /work/add", "{}").starts_with("HTTP/1.1 201 "),
        "the next write goes elsewhere"
    );
}

#[test]
#[ignore = "slow"]
fn a_dashboard_that_would_show_nothing_is_refused_at_once() {
    let dashboard = DashboardFixture::new();
    let token = dashboard.user.write("wrong", "fedcba9876543210");
    dashboard.user.queue(&["dashboard", "--access-token-file", &token]).stderr(6);
    let port = dashboard.port.to_string();
    let stderr = dashboard.user.queue(&["dashboard", "--port", &port]).stderr(2);
    assert!(stderr.contains(&format!("cannot listen on port {port}")), "{stderr}");
    dashboard.user.queue(&["dashboard", "--addr", "http://127.0.0.1:9"]).stderr(5);
}

// Situation: other users open connections and say nothing. Claim: they take a bounded number of places, and give them back.
#[test]
#[ignore = "slow"]
fn silent_connections_are_bounded() {
    let dashboard = DashboardFixture::new();
    let connect = |_| TcpStream::connect(("127.0.0.1", dashboard.port)).unwrap();
    let silent: Vec<TcpStream> = (0..64).map(connect).collect();
    let host = format!("localhost:{}", dashboard.port);
    let mut waiting = dashboard.open("GET /status", &host, &dashboard.key_header());
    waiting.set_read_timeout(Some(Duration::from_millis(300))).unwrap();
    assert!(waiting.read(&mut [0]).is_err(), "no place is free");
    drop(silent);
    waiting.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut response = String::new();
    waiting.read_to_string(&mut response).unwrap();
    assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
}
