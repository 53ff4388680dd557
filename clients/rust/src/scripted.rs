//! Small servers for the client's tests. They respond, refuse, hang or drop the connection, as a
//! script says.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::{Request, Response, Uri, body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tls::{ClusterKey, ServerIdentity};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

use super::{Client, Options};
use crate::wire::{AccessToken, ApiError, Code};

/// The reaction of a test's server to one request.
#[derive(Clone)]
pub(super) enum Reply {
    /// A response, in which `"?"` stands for the id of the first job in the request.
    Json(Value),
    Refuse(Box<ApiError>),
    Text(u16, &'static str),
    /// The response of a cluster whose commits take 4 s, but at once: `outcome_unknown` if the request's hold is shorter.
    Slowly(Value),
    Hang,
    Drop,
}

pub(super) fn refuse(code: Code) -> Reply {
    Reply::Refuse(Box::new(ApiError::new(code, "No.")))
}

/// A server that replies as a script says, repeats the last reply forever, and records the requests.
#[derive(Clone)]
pub(super) struct Server {
    pub(super) address: Uri,
    received: Arc<Mutex<Vec<(String, Value)>>>,
    is_misused: Arc<AtomicBool>,
    names: Arc<Mutex<Option<[&'static str; 3]>>>,
    write_reply: Arc<Mutex<Option<Reply>>>,
}

impl Server {
    pub(super) async fn start(script: Vec<Reply>) -> Self {
        Self::start_on(TcpListener::bind("127.0.0.1:0").await.unwrap(), script)
    }

    pub(super) fn start_on(listener: TcpListener, script: Vec<Reply>) -> Self {
        Self::serve(listener, script, None)
    }

    /// A server of a closed cluster, for [`closed_client_of`]. Its address says `http://`, as users write it.
    pub(super) async fn start_closed(script: Vec<Reply>) -> Self {
        let mut config = ServerIdentity::new(&[key()], "n1", &[]).unwrap().for_clients();
        config.alpn_protocols.clear();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        Self::serve(listener, script, Some(TlsAcceptor::from(Arc::new(config))))
    }

    fn serve(listener: TcpListener, script: Vec<Reply>, tls: Option<TlsAcceptor>) -> Self {
        let address = format!("http://{}", listener.local_addr().unwrap()).parse().unwrap();
        let server = Self {
            address,
            received: Arc::default(),
            is_misused: Arc::default(),
            names: Arc::default(),
            write_reply: Arc::default(),
        };
        let this = server.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(this.clone().respond(stream, script.clone(), tls.clone()));
            }
        });
        server
    }

    async fn respond(self, stream: TcpStream, script: Vec<Reply>, tls: Option<TlsAcceptor>) {
        let token = tls.is_some().then(|| format!("Bearer {}", key().operator_token()));
        let service = service_fn(|request: Request<Incoming>| {
            let given =
                request.headers().get("authorization").map(|header| header.to_str().unwrap());
            self.is_misused
                .fetch_or(token.is_some() && given != token.as_deref(), Ordering::Relaxed);
            let write_reply = self.write_reply.lock().unwrap().clone();
            let script = match write_reply {
                Some(reply) if request.method() == hyper::Method::POST => vec![reply],
                _ => script.clone(),
            };
            let names = *self.names.lock().unwrap();
            reply(request, self.received.clone(), script, names)
        });
        let builder = http1::Builder::new();
        let Some(tls) = tls else {
            return drop(builder.serve_connection(TokioIo::new(stream), service).await);
        };
        // The first byte of TLS is that of a handshake.
        let mut first = [0x16];
        drop(stream.peek(&mut first).await);
        self.is_misused.fetch_or(first != [0x16], Ordering::Relaxed);
        if let Ok(stream) = tls.accept(stream).await {
            drop(builder.serve_connection(TokioIo::new(stream), service).await);
        }
    }

    /// Names this server's cluster, itself and its leader in all further responses.
    pub(super) fn set_names(&self, names: [&'static str; 3]) {
        *self.names.lock().unwrap() = Some(names);
    }

    /// Replaces the script for all further `POST` requests.
    pub(super) fn set_write_reply(&self, reply: Reply) {
        *self.write_reply.lock().unwrap() = Some(reply);
    }

    /// Whether a closed server got a request in plaintext, or without the token.
    pub(super) fn is_misused(&self) -> bool {
        self.is_misused.load(Ordering::Relaxed)
    }

    pub(super) fn received(&self) -> Vec<(String, Value)> {
        self.received.lock().unwrap().clone()
    }

    /// The requests without the probes, which a client sends after any stall.
    pub(super) fn calls(&self) -> Vec<(String, Value)> {
        self.received().into_iter().filter(|(path, _)| path != "/ready").collect()
    }
}

async fn reply(
    request: Request<Incoming>,
    seen: Arc<Mutex<Vec<(String, Value)>>>,
    script: Vec<Reply>,
    names: Option<[&'static str; 3]>,
) -> Result<Response<Full<Bytes>>, std::io::Error> {
    let path = request.uri().to_string();
    let hold = request
        .headers()
        .get("x-queue-hold-ms")
        .and_then(|header| header.to_str().ok()?.parse().ok());
    let body = request.into_body().collect().await.unwrap().to_bytes();
    let body: Value = serde_json::from_slice(&body).unwrap_or_default();
    let work_id = body["items"][0]["work_id"].to_string();
    let position = {
        let mut seen = seen.lock().unwrap();
        seen.push((path, body));
        seen.len() - 1
    };
    let reply = match script[position.min(script.len() - 1)].clone() {
        Reply::Slowly(_) if hold < Some(4000_u64) => refuse(Code::OutcomeUnknown),
        reply => reply,
    };
    let (status, body) = match reply {
        Reply::Json(response) | Reply::Slowly(response) => {
            (200, response.to_string().replace("\"?\"", &work_id))
        }
        Reply::Refuse(error) => (error.code.http_status(), serde_json::to_string(&error).unwrap()),
        Reply::Text(status, text) => (status, text.to_owned()),
        Reply::Hang => std::future::pending().await,
        Reply::Drop => return Err(std::io::Error::other("dropped on purpose")),
    };
    let body = Full::new(Bytes::from(body));
    let mut response = Response::builder().status(status);
    for (header, name) in ["cluster", "node", "leader"].iter().zip(names.into_iter().flatten()) {
        response = response.header(format!("x-queue-{header}"), name);
    }
    Ok(response.body(body).unwrap())
}

fn key() -> ClusterKey {
    ClusterKey::derive(&[1; 32])
}

pub(super) fn client_of(addresses: &[&Uri], timeout_ms: u64) -> Client {
    Client::new(options(addresses, timeout_ms))
}

/// A client with a `q1_` token for the servers of [`Server::start_closed`].
pub(super) fn closed_client_of(addresses: &[&Uri], timeout_ms: u64) -> Client {
    let access_token = Some(AccessToken::parse(key().operator_token()).unwrap());
    Client::new(Options { access_token, ..options(addresses, timeout_ms) })
}

fn options(addresses: &[&Uri], timeout_ms: u64) -> Options {
    Options {
        addresses: addresses.iter().copied().cloned().collect(),
        timeout: Duration::from_millis(timeout_ms),
        patience: Duration::ZERO,
        access_token: None,
    }
}
