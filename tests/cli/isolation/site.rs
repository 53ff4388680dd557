//! A closed server with the tokens `a` and `b` for the queues `a*` and `b*` and the token `all`, and connections to it.

use std::{
    collections::BTreeMap,
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::TcpStream,
    sync::Arc,
};

use serde_json::Value;
use tokio_rustls::rustls::{
    ClientConfig, ClientConnection, RootCertStore, StreamOwned,
    crypto::ring,
    pki_types::{CertificateDer, pem::PemObject as _},
};

use crate::harness::{Server, TIMEOUT, User, two_ports};

pub(super) struct Fixture {
    server: Option<Server>,
    user: User,
    port: u16,
    tls: Arc<ClientConfig>,
    tokens: BTreeMap<&'static str, String>,
}

impl Fixture {
    #[expect(deprecated, reason = "aws-lc-rs makes the build much larger")]
    pub(super) fn start() -> Self {
        let other = std::env::var_os("QUORATE_UNDER_TEST");
        let mut user = other.map_or_else(User::new, |queue| User::from_queue(queue.as_ref()));
        let (key, port) = (user.path("key").display().to_string(), two_ports());
        user.queue(&["keygen", "--cluster", &key]).with_code(0);
        user.set("QUEUE_CLUSTER_KEY_FILE", &key);
        user.set("QUEUE_ADDR", &format!("127.0.0.1:{port}"));
        let (ca, mut roots) = (user.queue(&["ca"]).with_code(0), RootCertStore::empty());
        roots.add(CertificateDer::from_pem_slice(ca.as_bytes()).unwrap()).unwrap();
        let tls = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
        let mut site = Self { server: None, user, port, tls: tls.into(), tokens: BTreeMap::new() };
        site.restart(&[]);
        for (name, flags) in [
            ("a", &["--scope", "work", "--queue", "a*"][..]),
            ("b", &["--scope", "work", "--queue", "b*"]),
            ("all", &["--scope", "admin"]),
        ] {
            let token = site.user.queue(&[&["token", "create", name], flags].concat());
            site.tokens.insert(name, token.with_code(0));
        }
        site
    }

    pub(super) fn restart(&mut self, flags: &[&str]) {
        if let Some(server) = self.server.take() {
            server.terminate();
        }
        let listen = format!("127.0.0.1:{}", self.port);
        let words = ["serve", "--listen", &listen, "--data-dir", "data", "--node-id", "n1"];
        let server = Server::spawn(&self.user, self.port, &[&words, flags].concat());
        server.await_leader(&self.user);
        self.server = Some(server);
    }

    pub(super) fn connect(&self, token: &str) -> Connection {
        let socket = TcpStream::connect(("127.0.0.1", self.port)).unwrap();
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        socket.set_nodelay(true).unwrap();
        let tls = ClientConnection::new(Arc::clone(&self.tls), "localhost".try_into().unwrap());
        let stream = BufReader::new(StreamOwned::new(tls.unwrap(), socket));
        Connection { stream, token: self.tokens[token].clone() }
    }
}

pub(super) struct Connection {
    stream: BufReader<StreamOwned<ClientConnection, TcpStream>>,
    token: String,
}

impl Connection {
    pub(super) fn get(&mut self, path: &str) -> Value {
        self.send("GET", path, &Value::Null)
    }

    pub(super) fn post(&mut self, path: &str, body: &Value) -> Value {
        self.send("POST", path, body)
    }

    pub(super) fn send(&mut self, method: &str, path: &str, body: &Value) -> Value {
        self.begin(method, path, body);
        self.json_response()
    }

    /// Sends a request without waiting for its answer.
    pub(super) fn begin(&mut self, method: &str, path: &str, body: &Value) {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let request = format!(
            "{method} {path} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {}\r\nContent-Length: {}\r\n\r\n{body}",
            self.token,
            body.len()
        );
        self.stream.get_mut().write_all(request.as_bytes()).unwrap();
        self.stream.get_mut().flush().unwrap();
    }

    pub(super) fn json_response(&mut self) -> Value {
        let lines = (&mut self.stream).lines().map(Result::unwrap);
        let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
        let length = head.iter().find_map(|line| line.strip_prefix("content-length: "));
        let mut body = vec![0; length.unwrap().parse().unwrap()];
        self.stream.read_exact(&mut body).unwrap();
        serde_json::from_slice(&body).unwrap()
    }
}
