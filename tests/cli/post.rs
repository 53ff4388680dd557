//! `queue worker --post`, against a receiver on this machine.

mod receiver;

use std::{
    fs,
    io::{self, BufRead as _, BufReader, Write as _},
    net::{TcpListener, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use data_encoding::BASE64;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use ring::hmac;
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio_rustls::rustls::{ServerConfig, crypto, pki_types::PrivateKeyDer};
use wire::RESULT_BYTES_MAX;

use self::receiver::{Receiver, Reply, Request, bytes};
use crate::{
    clients::user_and_server,
    closed::ClosedServer,
    harness::{Server, TIMEOUT, User, signal, two_ports, until},
    worker::WorkerProcess,
};

const KEYS: [&[u8]; 2] = [b"the first key, with padding: \xff\xfe", b"a second key of 24 bytes"];

fn secret(key: &[u8]) -> String {
    format!("whsec_{}", BASE64.encode(key))
}

/// A running `queue worker --post`, with its messages in the user's file `worker.log`.
fn worker(user: &User, url: &str, words: &[&str]) -> WorkerProcess {
    let words = [&["worker", "--no-gossip", "--post", url], words].concat();
    let log = fs::File::create(user.path("worker.log")).unwrap();
    WorkerProcess { child: Some(user.command(&words).stderr(log).spawn().unwrap()) }
}

/// Waits until the user's worker has said this, and returns all that it has said.
#[track_caller]
fn says(user: &User, what: &str) -> String {
    let describe = || fs::read_to_string(user.path("worker.log")).unwrap();
    assert!(until(TIMEOUT, || describe().contains(what)), "not said: {what}: {}", describe());
    describe()
}

fn add(user: &User, id: &str, more: &[&str]) {
    user.queue(&[&["add", "--id", id], more].concat()).with_code(0);
}

fn get(user: &User, id: &str) -> Value {
    serde_json::from_str(&user.queue(&["get", id, "-o", "json"]).with_code(0)).unwrap()
}

/// Waits until the worker has said how it has settled a job, and returns the job.
#[track_caller]
fn settled(user: &User, id: &str, how: &str) -> Value {
    says(user, &format!("job {id} {how}"));
    get(user, id)
}

/// A job's state, and the number of its attempts that count.
fn standing(job: &Value) -> (&str, u64) {
    (job["state"].as_str().unwrap(), job["attempt"].as_u64().unwrap_or(0))
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Adds the jobs of these lines, repeated, to a queue.
fn add_many(user: &User, queue: &str, lines: &str, times: usize) {
    let file = user.write("jobs.ndjson", &format!("{lines}\n").repeat(times));
    user.queue(&["add", queue, "--file", &file]).with_code(0);
}

fn count(user: &User, state: &str) -> String {
    user.queue(&["count", "--state", state]).with_code(0)
}

/// A user, an open server that must be kept, a receiver, and a worker with these flags.
fn site(script: fn(&Request) -> Reply, words: &[&str]) -> (User, Server, Receiver, WorkerProcess) {
    let ((user, server), port) = (user_and_server(), two_ports());
    let receiver = Receiver::start(port, None, script);
    let worker = worker(&user, &format!("http://127.0.0.1:{port}/jobs"), words);
    (user, server, receiver, worker)
}

/// The settings of a receiver with a certificate for 127.0.0.1, and the certificate of its CA.
#[expect(deprecated, reason = "aws-lc-rs makes the build much larger")]
fn tls() -> (Arc<ServerConfig>, String) {
    let (authority, key) = (KeyPair::generate().unwrap(), KeyPair::generate().unwrap());
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.distinguished_name.push(DnType::CommonName, "the receiver's CA");
    let ca = params.self_signed(&authority).unwrap().pem();
    let own = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    let own = own.signed_by(&key, &Issuer::new(params, authority)).unwrap();
    let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
    let config = ServerConfig::builder_with_provider(Arc::new(crypto::ring::default_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![own.der().clone()], key);
    (Arc::new(config.unwrap()), ca)
}

#[test]
fn a_success_completes_the_job_with_a_json_body_as_its_result() {
    let (user, _server, _receiver, worker) = site(
        |request| match request.id() {
            "json" => Reply::new(201, "", " {\"sent\": 1}\n"),
            "empty" => Reply::Say(b"HTTP/1.1 204 X\r\n\r\n".to_vec()),
            "binary" => Reply::new(200, "", b"\"\xff\0\""),
            "broken" => Reply::new(200, "content-type: application/json\r\n", "{\"a\": NaN}"),
            "deep" => Reply::new(200, "", "[".repeat(200) + &"]".repeat(200)),
            "longest" => Reply::new(200, "", format!("\"{}\"", "x".repeat(RESULT_BYTES_MAX - 2))),
            // The rest of this body never comes.
            _ => {
                let head = "HTTP/1.1 200 X\r\ncontent-length: 9999999999\r\n\r\n";
                Reply::Say(format!("{head}{}", "1".repeat(RESULT_BYTES_MAX + 1)).into())
            }
        },
        &["--post-timeout", "1h"],
    );
    for (id, result, note) in [
        ("json", json!({"sent": 1}), ""),
        ("empty", Value::Null, ""),
        ("binary", Value::Null, ""),
        ("broken", Value::Null, "the reply isn't JSON"),
        ("deep", Value::Null, "the servers rejected it"),
        ("longest", json!("x".repeat(RESULT_BYTES_MAX - 2)), ""),
        ("endless", Value::Null, "more than 262144 bytes"),
    ] {
        add(&user, id, &[]);
        let job = settled(&user, id, "completed");
        assert!(standing(&job) == ("completed", 1) && job["result"] == result, "{id}");
        let noted = text(&job["result_omitted"]);
        assert!(noted.contains(note) && noted.is_empty() == note.is_empty(), "{id}: {noted}");
    }
    worker.terminate().with_code(0);
}

#[test]
#[ignore = "slow"]
fn a_receiver_that_waits_ends_its_attempt_normally_and_gets_the_job_again() {
    static HAS_WAITED: AtomicBool = AtomicBool::new(false);
    let reply = |_: &Request| {
        assert!(until(TIMEOUT, || HAS_WAITED.load(Ordering::Relaxed)));
        Reply::new(200, "", "")
    };
    let (user, server, _receiver, _worker) = site(reply, &[]);
    add(&user, "j", &[]);
    let token = &settled(&user, "j", "started")["token"];
    let wait =
        json!({"work_id": "j", "token": token, "name": "go", "workflow": true, "topics": ["go"]});
    server.post("/work/wait", &wait);
    assert!(until(TIMEOUT, || get(&user, "j")["state"] == "scheduled"));
    HAS_WAITED.store(true, Ordering::Relaxed);
    assert_eq!(standing(&settled(&user, "j", "released")), ("scheduled", 0));
    user.queue(&["send", "j", "go"]).with_code(0);
    assert_eq!(standing(&settled(&user, "j", "completed")), ("completed", 1));
}

#[test]
#[ignore = "slow"]
fn other_replies_fail_the_attempt_or_the_job() {
    let (user, _server, receiver, _worker) = site(
        |request| match request.id() {
            "long" => Reply::new(500, "", "x".repeat(5000)),
            "binary" => Reply::new(500, "", b"a\0\xff\x1b[31mb"),
            "closed" => Reply::SayAndClose(vec![]),
            "half" => Reply::SayAndClose(b"HTTP/1.1 200 X\r\ncontent-length: 9\r\n\r\n12".to_vec()),
            "no-http" => Reply::Say(b"220 mail is ready\r\n\r\n".to_vec()),
            "302" => Reply::new(302, "location: /elsewhere\r\n", ""),
            "500" => Reply::new(500, "retry-after: 60\r\n", "why"),
            "503" => Reply::new(503, "retry-after: soon\r\n", "why"),
            status => Reply::new(status.parse().unwrap(), "", "why"),
        },
        &["--post-breaker", "none"],
    );
    let long = format!("HTTP 500 Internal Server Error\n{}", "x".repeat(4096));
    let cases = [
        ("410", 1, "HTTP 410 Gone\nwhy"),
        ("422", 1, "HTTP 422 Unprocessable Entity\nwhy"),
        ("302", 2, "HTTP 302 Found, redirects to /elsewhere"),
        ("404", 2, "HTTP 404 Not Found\nwhy"),
        ("429", 2, "HTTP 429 Too Many Requests\nwhy"),
        ("500", 2, "HTTP 500 Internal Server Error\nwhy"),
        ("503", 2, "HTTP 503 Service Unavailable\nwhy"),
        ("long", 2, &long),
        ("binary", 2, "HTTP 500 Internal Server Error\na\u{fffd}b"),
        ("closed", 2, "connection closed before message completed"),
        ("half", 2, "end of file before message length reached"),
        ("no-http", 2, "invalid HTTP version parsed"),
    ];
    for (id, ..) in cases {
        add(&user, id, &["--max-attempts", "2"]);
    }
    for (id, attempts, error) in cases {
        let job = user.queue(&["get", id, "--wait=25s", "-o", "json"]).with_code(7);
        let job: Value = serde_json::from_str(&job).unwrap();
        assert_eq!((standing(&job), text(&job["error"])), (("failed", attempts), error), "{id}");
        assert_eq!(receiver.requests_for(id).len() as u64, attempts, "{id}");
    }
    assert!(receiver.requests().iter().all(|request| request.head.starts_with("POST /jobs ")));
}

#[test]
#[ignore = "slow"]
fn a_timeout_fails_the_attempt_and_drops_the_request() {
    let (user, _server, receiver, _worker) = site(
        |request| match request.id() {
            "silent" => Reply::silence(),
            _ => Reply::Say(b"HTTP/1.1 200 X\r\ncontent-length: 9\r\n\r\n12".to_vec()),
        },
        &["--post-timeout", "2s", "--slots", "2"],
    );
    for id in ["silent", "stalled"] {
        add(&user, id, &["--max-attempts", "1"]);
    }
    for id in ["silent", "stalled"] {
        let job = settled(&user, id, "failed");
        assert_eq!(standing(&job), ("failed", 1));
        assert_eq!(job["error"], "timeout: no complete reply within 2s");
        receiver.until_closed(&receiver.requests_for(id)[0]);
    }
}

#[test]
#[ignore = "slow"]
fn retry_after_gives_the_job_back_and_pauses_its_share() {
    let (user, _server, receiver, _worker) = site(
        |request| match request.id() {
            "seconds" => Reply::new(429, "retry-after: 600\r\n", "slow down"),
            "date" => {
                let date = httpdate::fmt_http_date(SystemTime::now() + Duration::from_mins(10));
                Reply::new(503, &format!("retry-after: {date}\r\n"), "")
            }
            _ => Reply::new(200, "", ""),
        },
        &[],
    );
    for (id, more) in [("seconds", &["--share", "ann"][..]), ("date", &[])] {
        add(&user, id, more);
        let job = settled(&user, id, "released: HTTP");
        assert_eq!(standing(&job), ("scheduled", 0));
        assert!((540_000..=600_000).contains(&job["ready_in_ms"].as_u64().unwrap()), "{job}");
    }
    add(&user, "of-ann", &["--share", "ann"]);
    add(&user, "of-bob", &["--share", "bob"]);
    settled(&user, "of-bob", "completed");
    let why = user.queue(&["why", "of-ann"]).with_code(0);
    assert!(why.contains("is paused for another") && why.contains("retry after 600 s"), "{why}");
    assert_eq!(receiver.requests().len(), 3);
}

// Situation: the receiver dies during one request, and later comes back. Claim: only that request uses an attempt.
#[test]
#[ignore = "slow"]
fn only_requests_under_way_use_an_attempt_while_the_receiver_is_down() {
    let ((user, _server), port) = (user_and_server(), two_ports());
    let receiver = Receiver::start(port, None, |request| match request.id() {
        "under-way" => Reply::silence(),
        _ => Reply::new(200, "", ""),
    });
    let url = format!("http://127.0.0.1:{port}");
    let _worker = worker(&user, &url, &["--slots", "4"]);
    add(&user, "under-way", &["--max-attempts", "1"]);
    receiver.requests_for("under-way");
    // It leaves an idle connection.
    add(&user, "before", &[]);
    settled(&user, "before", "completed");
    drop(receiver);
    user.queue(&["set-queue", "default", "--share-rate", "1/1h"]).with_code(0);
    add(&user, "during", &["--max-attempts", "1", "--share", "shop-7"]);
    assert_eq!(standing(&settled(&user, "under-way", "failed")), ("failed", 1));
    says(&user, &format!("cannot reach {url}: Connection refused"));
    let receiver = Receiver::start(port, None, |_| Reply::new(200, "", ""));
    add(&user, "after", &[]);
    settled(&user, "after", "completed");
    let job = settled(&user, "during", "completed");
    assert_eq!((standing(&job), text(&job["attempts"][0]["end"])), (("completed", 1), "released"));
    assert_eq!(receiver.requests_for("during").len(), 1);
    assert_eq!(receiver.requests_for("during")[0].work["share"], "shop-7");
    assert!(text(&job["attempts"][0]["reason"]).contains("cannot reach"), "{job}");
}

// Situation: the receiver closes connections that it has promised to keep. Claim: the next job takes a new connection.
#[test]
#[ignore = "slow"]
fn connections_are_kept_and_a_closed_one_costs_no_attempt() {
    let (user, _server, receiver, _worker) = site(
        |request| match request.work["payload"].as_str() {
            Some("close") => Reply::SayAndClose(bytes(200, "", b"")),
            _ => Reply::new(200, "", ""),
        },
        &[],
    );
    for id in ["a", "b", "c", "d"] {
        add(&user, id, &["--payload", "\"close\"", "--max-attempts", "1"]);
        receiver.until_closed(&receiver.requests_for(id)[0]);
        assert_eq!(standing(&settled(&user, id, "completed")), ("completed", 1));
    }
    let jobs = user.write("jobs.ndjson", &"{\"payload\": 1}\n".repeat(20));
    user.queue(&["add", "--file", &jobs]).with_code(0);
    assert!(until(TIMEOUT, || receiver.requests().len() == 24));
    let last = receiver.requests().pop().unwrap();
    assert!(last.connection < 14, "{} connections", last.connection);
    // The worker closes an idle connection before a web server would.
    receiver.until_closed(&last);
}

#[test]
#[ignore = "slow"]
fn a_cancelled_job_and_a_second_signal_drop_the_request() {
    let (user, _server, receiver, worker) = site(|_| Reply::silence(), &["--post-timeout", "1h"]);
    add(&user, "a", &["--group", "g", "--lease", "1h"]);
    let request = &receiver.requests_for("a")[0];
    assert!(until(TIMEOUT, || get(&user, "a")["state"] == "running"));
    user.queue(&["cancel", "a"]).with_code(0);
    receiver.until_closed(request);
    says(&user, "job a was cancelled; its request was dropped");
    add(&user, "b", &["--group", "g"]);
    receiver.requests_for("b");
    signal(worker.child.as_ref().unwrap(), Signal::TERM);
    says(&user, "taking no new jobs");
    worker.terminate().with_code(0);
    assert_eq!(standing(&get(&user, "b")), ("pending", 0));
}

// Situation: a closed cluster, a token that may only claim from one queue, HTTPS, two secrets, and the longest payload.
// Claim: the receiver gets the job unchanged and signed, but never the token, and no message shows a secret.
#[test]
#[ignore = "slow"]
fn a_closed_clusters_worker_signs_its_requests_and_keeps_its_secrets() {
    let ((mut user, closed), port, (config, ca)) = (ClosedServer::start(), two_ports(), tls());
    let create = ["token", "create", "poster", "--scope", "claim", "--queue", "mail"];
    let token = closed.operator.queue(&create).with_code(0);
    let receiver = Receiver::start(port, Some(config), |request| match request.id() {
        "tells" => Reply::new(422, "", format!("{} {}", &request.head[..29], secret(KEYS[1]))),
        "busy" => Reply::new(429, "retry-after: 600\r\n", ""),
        "long" => Reply::new(200, "", format!("\"{}\"", "x".repeat(256 << 10))),
        _ => Reply::new(200, "", "true"),
    });
    let [first, second] = KEYS.map(secret);
    let file = user.write("secrets", &format!("\u{feff}# New.\r\n{first}\r\n\r\n {second}"));
    user.set("QUEUE_ACCESS_TOKEN", &token);
    user.set("SSL_CERT_FILE", &user.write("ca.pem", &ca));
    let url = format!("https://127.0.0.1:{port}/hidden/hooks?key=hidden");
    let _worker = worker(&user, &url, &["mail", "--post-secret-file", &file]);

    let payload = r#"{"bytes":  "\u0000\u00ff\r\né😀", "n": 1.10, "long": "*"}"#;
    let payload = payload.replace('*', &"x".repeat((1 << 20) - payload.len() + 1));
    let of_file = format!("@{}", user.write("payload.json", &payload));
    add(&closed.operator, "a.b:c", &["mail", "--type", "send", "--payload", &of_file]);
    let job = closed.job_when("a.b:c", &["completed"]);
    let Request { head, headers, body, work, .. } = &receiver.requests_for("a.b:c")[0];
    assert!(head.starts_with("POST /hidden/hooks?key=hidden HTTP/1.1\r\n"), "{head}");
    assert!(body.contains(&payload) && job["result"] == true);
    assert_eq!((text(&work["work_type"]), &work["attempt"]), ("send", &json!(1)));
    assert_eq!(work["token"], job["attempts"][0]["token"]);
    assert_eq!((&*headers["webhook-id"], &*headers["content-type"]), ("a~b:c", "application/json"));
    let timestamp: u64 = headers["webhook-timestamp"].parse().unwrap();
    assert!(UNIX_EPOCH.elapsed().unwrap().as_secs().abs_diff(timestamp) < 120);
    let signed = format!("a~b:c.{timestamp}.{body}");
    let signatures = KEYS.map(|key| {
        let signature = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), signed.as_bytes());
        format!("v1,{}", BASE64.encode(signature.as_ref()))
    });
    assert_eq!(headers["webhook-signature"], signatures.join(" "));

    add(&closed.operator, "long", &["mail"]);
    let job = closed.job_when("long", &["completed"]);
    assert!(job["result_omitted"].is_string() && job["result"].is_null(), "{job}");
    add(&closed.operator, "busy", &["mail", "--share", "ann"]);
    add(&closed.operator, "tells", &["mail"]);
    assert_eq!(
        closed.job_when("tells", &["failed"])["error"],
        "HTTP 422 Unprocessable Entity\nPOST ***?*** whsec_***"
    );
    closed.job_when("busy", &["scheduled"]);
    add(&closed.operator, "waits", &["mail", "--share", "ann"]);
    assert!(closed.operator.queue(&["why", "waits"]).with_code(0).contains("is paused"));
    let requests = receiver.requests();
    drop(receiver);
    add(&closed.operator, "unsent", &["mail"]);
    let message = says(&user, "cannot reach https://127.0.0.1:");
    for hidden in [token.rsplit('_').next().unwrap(), &first[6..], &second[6..]] {
        assert!(
            !requests
                .iter()
                .any(|request| request.head.contains(hidden) || request.body.contains(hidden))
        );
        assert!(!message.contains(hidden), "{message}");
    }
    assert!(!message.contains("hidden") && !headers.contains_key("authorization"), "{message}");
}

// Situation: `ca_file` has the receiver's CA, but the system doesn't. Another receiver never answers the handshake.
#[test]
#[ignore = "slow"]
fn a_failed_handshake_costs_no_attempt() {
    let ((mut user, _server), port, (config, ca)) = (user_and_server(), two_ports(), tls());
    let receiver = Receiver::start(port, Some(config), |_| Reply::new(200, "", ""));
    let _silent = TcpListener::bind(("127.0.0.1", port + 1)).unwrap();
    let other = CertificateParams::default().self_signed(&KeyPair::generate().unwrap()).unwrap();
    user.set("SSL_CERT_FILE", &user.write("other.pem", &other.pem()));
    user.set("QUEUE_CA_FILE", &user.write("ca.pem", &ca));
    for (id, port, timeout, fault) in [
        ("a", port, "30s", "its certificate isn't from a trusted CA; set SSL_CERT_FILE"),
        ("b", port + 1, "200ms", "timeout: no connection within 200ms"),
    ] {
        add(&user, id, &[id, "--max-attempts", "1"]);
        let url = format!("https://127.0.0.1:{port}");
        let worker = worker(&user, &url, &[id, "--post-timeout", timeout]);
        says(&user, &format!("cannot reach {url}: {fault}"));
        worker.terminate().with_code(0);
        assert_eq!(standing(&get(&user, id)).1, 0);
    }
    assert!(receiver.requests().is_empty());
}

#[test]
#[ignore = "slow"]
fn bad_flags_urls_and_secret_files_are_named_but_not_shown() {
    // If a check failed, the worker would wait here for a job that never comes.
    let (mut user, port) = (User::new(), two_ports());
    let _server = TcpListener::bind(("127.0.0.1", port)).unwrap();
    user.set("QUEUE_ADDR", &format!("127.0.0.1:{port}"));
    user.set("SSL_CERT_FILE", &user.write("empty.pem", ""));
    let refuses = |words: &[&str], fault: &str| {
        let message = user.queue(&[&["worker", "--no-gossip"], words].concat()).stderr(2);
        assert!(message.contains(fault) && !message.contains("hidden"), "{words:?}: {message}");
    };
    for (url, fault) in [
        ("", "must be a URL"),
        ("HERE/hidden", "must be a URL"),
        ("ftp://HERE/hidden", "must be a URL"),
        ("http://HERE/hidden path", "must be a URL"),
        ("http://ann:hidden@HERE/", "can't have a user or a password"),
        ("http://127.0.0.1:99999/hidden", "must have a host, and a port"),
        ("http://0.0.0.0:PORT/hidden", "requires --post-secret-file"),
        ("https://HERE/hidden", "uses HTTPS, but this machine trusts no CA"),
    ] {
        let url = url.replace("HERE", "127.0.0.1:PORT").replace("PORT", &port.to_string());
        refuses(&["--post", &url], &format!("--post {fault}"));
    }
    let url = format!("http://127.0.0.1:{port}");
    refuses(&[], "<CMD>");
    refuses(&["--post", &url, "--", "true"], "cannot be used with");
    refuses(&["--post-secret-file", "file", "--", "true"], "cannot be used with");
    refuses(&["--post-timeout", "1s", "--", "true"], "cannot be used with");
    refuses(&["--post", &url, "--post-timeout", "0s"], "--post-timeout must be longer than 0");
    refuses(&["--post", &url, "--post-timeout", "5"], "has no unit");
    for (flag, value, fault) in [
        ("--post-header", "hidden", "write 'NAME: VALUE'"),
        ("--post-header", "A: hidden\nB: 1", "must be one line"),
        ("--post-header", "Content-Length: 1", "can't be replaced"),
        ("--post-header", "A: @missing", "cannot read missing"),
        ("--post-breaker", "401,200", "not `200`"),
        ("--post-proxy", "https://ann:hidden@127.0.0.1:1", "--post-proxy must be http://"),
        ("--post-proxy", "http://ann:hidden", "--post-proxy must be http://"),
        ("--post-proxy", "http://ann:hidden%ff@127.0.0.1:1", "write `%` as `%25`"),
        ("--post-proxy", "@missing", "cannot read missing"),
    ] {
        refuses(&["--post", &url, flag, value], fault);
    }
    let with_file =
        |file: &str, fault| refuses(&["--post", &url, "--post-secret-file", file], fault);
    with_file("missing", "--post-secret-file: cannot read missing: No such file");
    with_file("whsec_hidden/hidden", "looks like a secret");
    for (content, fault) in [
        ("# hidden\n".to_owned(), "has no secret; make a secret with"),
        (format!("{}\nhidden", secret(KEYS[0])), "line 2 doesn't begin with `whsec_`"),
        ("whsec_hidden!".to_owned(), "line 1 isn't Base64"),
        ("whsec_hiddenAA".to_owned(), "line 1 has a key of less than 24 bytes"),
        ("w\0h\0".to_owned(), "is UTF-16"),
        ("hidden".repeat(1000), "is larger than 4 KiB"),
    ] {
        with_file(&user.write("secrets", &content), fault);
    }
}

#[test]
#[ignore = "slow"]
fn an_outage_uses_no_attempt_and_work_resumes_after_it() {
    static IS_UP: AtomicBool = AtomicBool::new(false);
    let (user, _server, receiver, _worker) =
        site(|_| Reply::new(if IS_UP.load(Ordering::Relaxed) { 200 } else { 401 }, "", ""), &[]);
    add(&user, "once", &["--max-attempts", "1"]);
    add(&user, "other", &[]);
    assert!(until(TIMEOUT, || receiver.requests_for("once").len() >= 2));
    let why = || user.queue(&["why", "--queue", "default"]).with_code(0);
    assert!(until(TIMEOUT, || why().contains("HTTP 401 Unauthorized")), "{}", why());
    IS_UP.store(true, Ordering::Relaxed);
    for id in ["once", "other"] {
        assert_eq!(standing(&settled(&user, id, "completed")), ("completed", 1));
    }
}

#[test]
#[ignore = "slow"]
fn jobs_behind_many_rejected_ones_are_delivered() {
    let (user, _server, _receiver, _worker) = site(
        |request| Reply::new(if request.work["payload"] == 404 { 404 } else { 200 }, "", ""),
        &["--slots", "4"],
    );
    user.queue(&["set-queue", "default", "--max-age", "4d"]).with_code(0);
    add_many(&user, "default", r#"{"payload": 404}"#, 115);
    add(&user, "good", &[]);
    settled(&user, "good", "completed");
    says(&user, "the circuit breaker is open");
    says(&user, "the circuit breaker is closed");
}

#[test]
#[ignore = "slow"]
fn jobs_behind_rejected_ones_are_delivered_under_a_low_rate_limit() {
    let (user, _server, _receiver, _worker) = site(
        |request| Reply::new(if request.work["payload"] == 404 { 404 } else { 200 }, "", ""),
        &[],
    );
    user.queue(&["set-queue", "default", "--share-rate", "1"]).with_code(0);
    add_many(&user, "default", r#"{"payload": 404, "share": "a", "max_attempts": 3}"#, 11);
    add(&user, "good", &["--share", "a"]);
    settled(&user, "good", "completed");
}

#[test]
#[ignore = "slow"]
fn a_single_attempt_job_fails_after_a_response_that_may_mean_it_ran() {
    let (user, _server, receiver, _worker) = site(
        |request| match request.id() {
            "closed" => Reply::SayAndClose(vec![]),
            status => Reply::new(status.parse().unwrap(), "", ""),
        },
        &[],
    );
    for id in ["303", "502", "503", "closed"] {
        add(&user, id, &["--max-attempts", "1"]);
        assert_eq!(standing(&settled(&user, id, "failed")), ("failed", 1));
        assert_eq!(receiver.requests_for(id).len(), 1);
    }
}

#[test]
#[ignore = "slow"]
fn the_failures_of_a_share_pause_only_that_share() {
    let (user, _server, _receiver, _worker) = site(
        |request| Reply::new(if request.work["share"] == "gone" { 404 } else { 200 }, "", ""),
        &["--slots", "4"],
    );
    let pair = "{\"payload\": 1, \"share\": \"gone\", \"max_attempts\": 3}\n{\"payload\": 1, \"share\": \"well\"}";
    add_many(&user, "default", pair, 150);
    assert!(until(TIMEOUT, || user.queue(&["shares", "default"]).with_code(0) == "gone"));
    assert!(until(TIMEOUT, || count(&user, "completed") == "150"));
    assert_eq!(count(&user, "failed"), "0");
}

#[test]
#[ignore = "slow"]
fn why_names_a_recent_release_first_and_advises_moving_back() {
    let (user, _server, _receiver, worker) = site(|_| Reply::new(502, "", ""), &[]);
    user.queue(&["set-queue", "default", "--dead-letters-to", "dead"]).with_code(0);
    add(&user, "lost", &["--max-attempts", "1"]);
    add(&user, "kept", &[]);
    says(&user, "job kept released");
    worker.terminate().with_code(0);
    assert!(until(TIMEOUT, || get(&user, "kept")["state"] == "pending"));
    add(&user, "unseen", &["--priority", "90"]);
    let why = |id| user.queue(&["why", id]).with_code(0);
    assert!(until(TIMEOUT, || why("unseen").contains("nobody_asks")), "{}", why("unseen"));
    assert!(why("unseen").starts_with("unseen pending last_attempt "), "{}", why("unseen"));
    assert!(why("lost").contains("`queue move lost --back`"), "{}", why("lost"));
}

// Situation: the proxy refuses the first tunnel, and opens the second.
#[test]
#[ignore = "slow"]
fn requests_go_through_the_proxy_and_its_password_is_not_shown() {
    let ((mut user, _server), port, (config, ca)) = (user_and_server(), two_ports(), tls());
    let _receiver = Receiver::start(port, Some(config), |request| {
        Reply::new(200, "", request.headers.contains_key("proxy-authorization").to_string())
    });
    let listener = TcpListener::bind(("127.0.0.1", port + 1)).unwrap();
    let proxy = thread::spawn(move || {
        let accept = |response: &[u8]| {
            let mut client = listener.accept().unwrap().0;
            let lines = BufReader::new(&client).lines().map(Result::unwrap);
            let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
            client.write_all(response).unwrap();
            (client, head)
        };
        accept(b"HTTP/1.1 407 X\r\n\r\n");
        let (client, head) = accept(b"HTTP/1.1 200 X\r\n\r\n");
        let target = TcpStream::connect(("127.0.0.1", port)).unwrap();
        let back = (target.try_clone().unwrap(), client.try_clone().unwrap());
        for (mut from, mut to) in [(client, target), back] {
            thread::spawn(move || io::copy(&mut from, &mut to));
        }
        head
    });
    user.set("SSL_CERT_FILE", &user.write("ca.pem", &ca));
    let address = format!("127.0.0.1:{}", port + 1);
    let file = format!("@{}", user.write("proxy", &format!("http://ann:hidden%21@{address}\n")));
    let _worker = worker(&user, &format!("https://127.0.0.1:{port}"), &["--post-proxy", &file]);
    add(&user, "a", &[]);
    says(&user, &format!("through the proxy http://{address}: the proxy requires a valid user"));
    add(&user, "b", &["--priority", "90"]);
    assert_eq!(settled(&user, "b", "completed")["result"], false);
    let head = proxy.join().unwrap();
    assert_eq!(head[0], format!("CONNECT 127.0.0.1:{port} HTTP/1.1"));
    assert!(
        head.contains(&format!("Proxy-Authorization: Basic {}", BASE64.encode(b"ann:hidden!")))
    );
    assert!(!says(&user, "cannot reach").contains("hidden"));
}

#[test]
#[ignore = "slow"]
fn requests_have_further_headers_and_the_results_of_dependencies() {
    let ((user, _server), port) = (user_and_server(), two_ports());
    let receiver = Receiver::start(port, None, |request| match request.id() {
        "part" => Reply::new(200, "", "12"),
        _ => Reply::new(307, "location: /login?with=hidden%2Ftoken%3D\r\n", ""),
    });
    let secret = format!("Authorization: @{}", user.write("token", "Bearer hidden/token=\r\n"));
    let flags = ["--dependencies", "--post-header", &secret, "--post-header", "User-Agent: shop"];
    let _worker = worker(&user, &format!("http://127.0.0.1:{port}"), &flags);
    add(&user, "part", &[]);
    add(&user, "sum", &["--after", "part", "--max-attempts", "1"]);
    assert_eq!(
        settled(&user, "sum", "failed")["error"],
        "HTTP 307 Temporary Redirect, redirects to /login?with=***"
    );
    let Request { headers, work, .. } = &receiver.requests_for("sum")[0];
    assert_eq!(
        [&headers["authorization"], &headers["user-agent"]],
        ["Bearer hidden/token=", "shop"]
    );
    assert_eq!(
        work["dependencies"],
        json!([{"work_id": "part", "state": "completed", "result": 12}])
    );
}

#[test]
#[ignore = "slow"]
fn the_failures_of_a_queue_hold_back_only_that_queue() {
    let (user, _server, receiver, _worker) = site(
        |request| Reply::new(if request.work["queue"] == "gone" { 404 } else { 200 }, "", ""),
        &["gone", "well"],
    );
    let began = std::time::Instant::now();
    add_many(&user, "gone", r#"{"payload": 1}"#, 1000);
    says(&user, "the circuit breaker is open");
    add(&user, "a", &["well"]);
    settled(&user, "a", "completed");
    // 100 rejections open the breaker, with some more in flight. It then allows ten requests per second.
    let (requests, seconds) = (receiver.requests().len() as u64, began.elapsed().as_secs());
    assert!(requests < 125 + 10 * (seconds + 1), "{requests} requests in {seconds} s");
}

#[test]
#[ignore = "slow"]
fn a_gateway_error_with_retry_after_waits_that_long_without_using_an_attempt() {
    let (user, _server, _receiver, _worker) =
        site(|_| Reply::new(502, "retry-after: 600\r\n", ""), &[]);
    add(&user, "a", &[]);
    let job = settled(&user, "a", "released");
    assert!(
        standing(&job) == ("scheduled", 0) && job["ready_in_ms"].as_u64() > Some(500_000),
        "{job}"
    );
}
