//! A cluster that was founded with a key: who gets in, and with which rights.

use std::{
    fs,
    io::{BufReader, ErrorKind, Read, Write},
    net::{TcpListener, TcpStream},
    path::{Path, PathBuf},
    process::{Command, Output},
    sync::{Arc, LazyLock},
};

use serde_json::Value;
use tls::{ClusterKey, ServerIdentity};
use tokio_rustls::rustls::{
    ClientConfig, ClientConnection, RootCertStore, StreamOwned,
    crypto::ring,
    pki_types::{CertificateDer, pem::PemObject as _},
};

use crate::support::{CALL_TIMEOUT, Cluster, Timers, read_response};

pub(crate) const QUEUE: &str = env!("CARGO_BIN_EXE_queue");
/// Each byte of the key with which clusters are founded.
pub(crate) const FIRST: u8 = 0x5e;

pub(crate) fn key(byte: u8) -> ClusterKey {
    ClusterKey::derive(&[byte; 32])
}

/// Three voters with a cluster key.
pub(crate) struct ClosedCluster {
    pub(crate) cluster: Cluster,
    pub(crate) key_file: PathBuf,
}

impl ClosedCluster {
    pub(crate) fn start() -> Self {
        Self::new(Cluster::stopped(Path::new(QUEUE), &[], &[]).on(Timers::Steady))
    }

    /// Gives these voters the key, and starts them.
    pub(crate) fn new(mut cluster: Cluster) -> Self {
        let key_file = cluster.directory.path().join("servers.key");
        cluster.environment.push(("QUEUE_CLUSTER_KEY_FILE".into(), key_file.display().to_string()));
        let mut closed = Self { cluster, key_file };
        closed.write_keys(&[FIRST]);
        closed.cluster.start_all();
        for voter in &closed.cluster.voters {
            assert_eq!(call(in_clear(&voter.http), "GET /work/status", "").0, 403, "it is closed");
        }
        closed
    }

    pub(crate) fn write_keys(&self, keys: &[u8]) {
        let lines: Vec<_> = keys.iter().map(|byte| format!("{byte:02x}").repeat(32)).collect();
        fs::write(&self.key_file, lines.join("\n")).unwrap();
    }

    /// Runs `queue` for one server: with a token, or as the operator.
    pub(crate) fn try_queue(&self, server: usize, token: Option<&str>, words: &[&str]) -> Output {
        let mut command = Command::new(QUEUE);
        command.args(words).env("QUEUE_ADDR", &self.cluster.voters[server].http);
        match token {
            Some(token) => command.env("QUEUE_ACCESS_TOKEN", token),
            None => command.env("QUEUE_CLUSTER_KEY_FILE", &self.key_file),
        };
        command.output().unwrap()
    }

    /// Returns what [`ClosedCluster::try_queue`] prints. It must succeed.
    pub(crate) fn queue(&self, server: usize, token: Option<&str>, words: &[&str]) -> String {
        let output = self.try_queue(server, token, words);
        assert!(output.status.success(), "{words:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    }

    /// Creates a token with these flags.
    pub(crate) fn token(&self, name: &str, flags: &[&str]) -> String {
        self.queue(0, None, &[&["token", "create", name], flags].concat())
    }

    /// Opens a connection that trusts the CA of the first key, and has no certificate of its own.
    pub(crate) fn connect(address: &str) -> impl Read + Write {
        static CONFIG: LazyLock<Arc<ClientConfig>> =
            LazyLock::new(|| Arc::new(trusting(&key(FIRST).authority_pem())));
        encrypted(address, Arc::clone(&CONFIG))
    }

    /// The answer of a server to `GET`, as JSON.
    pub(crate) fn get(&self, server: usize, path: &str, token: &str) -> Value {
        let stream = Self::connect(&self.cluster.voters[server].http);
        let (_, body) = call(stream, &format!("GET {path}"), &bearer(Some(token)));
        serde_json::from_str(&body).unwrap()
    }
}

/// A client that trusts this CA and no other.
#[expect(deprecated, reason = "aws-lc-rs makes the build much larger")]
pub(crate) fn trusting(pem: &str) -> ClientConfig {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(pem.as_bytes()).unwrap()).unwrap();
    let config = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()));
    config
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth()
}

pub(crate) fn in_clear(address: &str) -> TcpStream {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(CALL_TIMEOUT)).unwrap();
    stream.set_nodelay(true).unwrap();
    stream
}

fn encrypted(address: &str, config: Arc<ClientConfig>) -> StreamOwned<ClientConnection, TcpStream> {
    let name = "localhost".try_into().unwrap();
    StreamOwned::new(ClientConnection::new(config, name).unwrap(), in_clear(address))
}

pub(crate) fn bearer(token: Option<&str>) -> String {
    token.map(|token| format!("Authorization: Bearer {token}\r\n")).unwrap_or_default()
}

/// Sends a request without a body, and returns the status and the body of its answer.
pub(crate) fn call(mut stream: impl Read + Write, call: &str, headers: &str) -> (u16, String) {
    let request = format!("{call} HTTP/1.0\r\nHost: localhost\r\n{headers}\r\n");
    stream.write_all(request.as_bytes()).unwrap();
    let mut response = Vec::new();
    // The server may close the connection without the farewell of TLS.
    drop(stream.read_to_end(&mut response));
    let response = String::from_utf8_lossy(&response);
    let (head, body) =
        response.split_once("\r\n\r\n").unwrap_or_else(|| panic!("{call}: {response}"));
    (head.split(' ').nth(1).unwrap().parse().unwrap(), body.to_owned())
}

/// The first frame that a new server with this name sends to the servers that it should join.
fn hello_of(name: &str) -> Vec<u8> {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let mut new = Cluster::fresh(Path::new(QUEUE), &[], &[], &[&[]]);
    name.clone_into(&mut new.voters[0].label);
    new.voters[0].join = vec![listener.local_addr().unwrap().to_string()];
    new.start(0);
    let (mut stream, _) = new.eventually("the new server dials", || listener.accept().ok());
    stream.set_nonblocking(false).unwrap();
    stream.set_read_timeout(Some(CALL_TIMEOUT)).unwrap();
    let mut length = [0; 4];
    stream.read_exact(&mut length).unwrap();
    let mut frame = vec![0; u32::from_le_bytes(length) as usize];
    stream.read_exact(&mut frame).unwrap();
    [&length[..], &frame].concat()
}

/// Whether a server answers a hello with a frame. Otherwise it must hang up.
fn is_answered(mut stream: impl Read + Write, hello: &[u8]) -> bool {
    match stream.write_all(hello).and_then(|()| stream.read_exact(&mut [0; 13])) {
        Ok(()) => true,
        Err(error) => {
            assert!(
                !matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut),
                "{error}"
            );
            false
        }
    }
}

// Situation: the hello of a real server, n2, arrives over five kinds of connections. Claim: it is answered only with n2's
// certificate of this cluster, and each refusal is logged once, however often the peer comes back.
#[test]
#[ignore = "slow"]
fn only_a_server_with_the_key_and_its_own_name_is_a_peer() {
    let (closed, hello) = (ClosedCluster::start(), hello_of("n2"));
    let port = |server: usize| &*closed.cluster.voters[server].peer;
    let as_server = |server, keys: &[ClusterKey], name| {
        let config = ServerIdentity::new(keys, name, &[]).unwrap().for_peers().dial;
        is_answered(encrypted(port(server), config), &hello)
    };
    let token = closed.token("admin", &["--scope", "admin"]);
    let with_token = [bearer(Some(&token)).as_bytes(), &hello].concat();
    let as_client = || {
        [&hello, &with_token]
            .into_iter()
            .any(|sent| is_answered(ClosedCluster::connect(port(1)), sent))
    };
    // A server logs one refused handshake for each address, so the first three go to different servers.
    let strangers: [(usize, &str, &dyn Fn() -> bool); 4] = [
        // It accepts the server's certificate, so that the server is the one that refuses.
        (0, "no certificate from this cluster's CA", &|| as_server(0, &[key(1), key(FIRST)], "n2")),
        (1, "no certificate from this cluster's CA", &as_client),
        (2, "its connection isn't encrypted", &|| is_answered(in_clear(port(2)), &hello)),
        (0, "but its certificate is that of", &|| as_server(0, &[key(FIRST)], "n3")),
    ];
    for (server, reason, gets_in) in strangers {
        let logged = || closed.cluster.log(server).matches(reason).count();
        assert_eq!(logged(), 0, "{reason}");
        assert!(!(0..5).any(|_| gets_in()), "{reason}");
        closed.cluster.eventually(reason, || (logged() > 0).then_some(()));
        closed.queue(server, Some(&token), &["add"]);
        assert_eq!(logged(), 1, "{reason}");
    }
    assert!(as_server(0, &[key(FIRST)], "n2"), "the hello itself is in order");
}

#[test]
#[ignore = "slow"]
fn bench_names_a_missing_scope_and_counts_the_servers_that_it_measures() {
    let closed = ClosedCluster::start();
    let bench =
        ["bench", "--duration", "100ms", "--producers", "1", "--consumers", "1", "-o", "table"];
    for (held, missing) in [("work", "`manage`"), ("manage", "`read`")] {
        let output = closed.try_queue(1, Some(&closed.token(held, &["--scope", held])), &bench);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(6) && error.contains(missing), "{output:?}");
        assert_eq!(closed.queue(1, None, &["queues"]), "", "with the scope {held}");
    }
    let token = closed.token("no-work", &["--scope", "read,manage"]);
    for workload in ["cycle", "drain", "--coalesce"] {
        let output = closed.try_queue(1, Some(&token), &["bench", workload]);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(6) && error.contains("`work`"), "{output:?}");
    }
    let token = closed.token("both", &["--scope", "work,manage"]);
    let results = closed.queue(1, Some(&token), &bench);
    assert!(results.contains("only 1 of 3 servers"), "{results}");
    assert_eq!(closed.queue(1, None, &["queues"]), "");
}

#[test]
#[ignore = "slow"]
fn a_backup_token_is_enough_for_queue_backup() {
    let closed = ClosedCluster::start();
    closed.queue(0, None, &["add"]);
    let token = closed.token("nightly", &["--scope", "backup"]);
    let file = closed.cluster.directory.path().join("nightly.backup");
    let output =
        closed.try_queue(1, Some(&token), &["backup", file.to_str().unwrap(), "-o", "json"]);
    assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
    assert_eq!(serde_json::from_slice::<Value>(&output.stdout).unwrap()["jobs"], 1);
    assert_eq!(closed.try_queue(1, Some(&token), &["list"]).status.code(), Some(6));
}

// The scopes of each call are those that the server publishes; `crates/server/tests/http/tokens.rs` compares them with a table.
#[test]
#[ignore = "slow"]
fn each_call_is_open_to_exactly_the_tokens_that_it_names() {
    let (closed, key) = (ClosedCluster::start(), key(FIRST));
    let (address, operator) = (&closed.cluster.voters[1].http, key.operator_token());
    let mut tokens = vec![("admin", true, operator.to_owned())];
    for scope in ["read", "add", "claim", "manage", "work", "admin"] {
        tokens.push((scope, true, closed.token(scope, &["--scope", scope])));
        let some = closed.token(&format!("{scope}-mail"), &["--scope", scope, "--queue", "mail*"]);
        tokens.push((scope, false, some));
    }
    tokens.push(("backup", true, closed.token("backup", &["--scope", "backup"])));
    let unknown = format!("q1_{}_{}", key.pin(), "0".repeat(48));
    let document = closed.get(1, "/openapi.json", operator);
    let paths = document["paths"].as_object().unwrap();
    assert!(paths.len() > 50, "{}", paths.len());
    // One connection for all, because a thousand handshakes take long.
    let mut kept = BufReader::new(ClosedCluster::connect(address));
    for (path, verbs) in paths {
        for (verb, operation) in verbs.as_object().unwrap() {
            let scopes = operation["x-scopes"].as_array().unwrap();
            let first = format!("{} {}", verb.to_uppercase(), path.replace(['{', '}'], ""));
            // A call that is allowed checks this header next: it gets 400, and does nothing.
            let headers = |token| format!("X-Queue-Hold-Ms: soon\r\n{}", bearer(token));
            let mut status = |token| {
                let request =
                    format!("{first} HTTP/1.1\r\nHost: localhost\r\n{}\r\n", headers(token));
                kept.get_mut().write_all(request.as_bytes()).unwrap();
                let response =
                    read_response(&mut kept).unwrap_or_else(|error| panic!("{first}: {error}"));
                if response.is_last {
                    kept = BufReader::new(ClosedCluster::connect(address));
                }
                response.status
            };
            let expected =
                |is_allowed, refusal| if scopes.is_empty() || is_allowed { 400 } else { refusal };
            assert_eq!(status(None), expected(false, 401), "{first} without a token");
            assert_eq!(
                status(Some(&unknown)),
                expected(false, 401),
                "{first} with an unknown token"
            );
            let unencrypted = call(in_clear(address), &first, &headers(Some(operator))).0;
            assert_eq!(unencrypted, expected(false, 403), "{first} in clear");
            for (scope, has_all_queues, token) in &tokens {
                let includes = |expected: &Value| {
                    expected == scope || (expected == "read" && *scope == "work")
                };
                let is_allowed = (*scope == "admin" || scopes.iter().any(includes))
                    && (*has_all_queues || operation["x-restricted-tokens"] == true);
                let cell = format!("{first} for {scope}, all queues: {has_all_queues}");
                assert_eq!(status(Some(token)), expected(is_allowed, 403), "{cell}");
            }
        }
    }
}
