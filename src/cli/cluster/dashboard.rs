//! `queue dashboard`: serves the cluster's page for a browser on this machine.
//!
//! ```text
//!   browser ── HTTP on loopback, key ──▶ Proxy ── the client's connections, access token ──▶ a server
//! ```
//! So the browser needs neither the token nor a certificate. Other users of this machine reach the port, too. They don't
//! know the key in the printed address, which the page sends in a header. A cookie wouldn't do, because browsers send it to
//! all ports of this machine.

use std::{convert::Infallible, net::Ipv4Addr, sync::Arc, time::Duration};

use bytes::Bytes;
use clap::Args;
use data_encoding::HEXLOWER;
use http_body_util::{BodyExt as _, Either, Full, Limited};
use hyper::{
    Method, Request, Response, StatusCode, Uri,
    body::Incoming,
    header::{
        ACCEPT, ACCEPT_ENCODING, CONNECTION, CONTENT_TYPE, HOST, HeaderName, HeaderValue,
        IF_NONE_MATCH, TRANSFER_ENCODING,
    },
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::{TokioIo, TokioTimer};
use quorate_client::{Client, ClientError};
use serde_json::json;
use sha2::{Digest as _, Sha256};
use tokio::{
    net::TcpListener,
    sync::Semaphore,
    time::{sleep, timeout},
};
use wire::{ApiError, Code};

use crate::cli::{
    base::{Exit, Failure, random::random_bytes},
    output::report::{CommandOutput, Table},
    session::Session,
};

const NOTES: &str = "\
The page has the permissions of your access token. Other users of this machine can't open it without the key in its address.

Example:
  QUEUE_ADDR=10.0.0.1:8770 QUEUE_ACCESS_TOKEN_FILE=token queue dashboard";

/// The most connections at a time. Browsers open six.
const CONNECTIONS_MAX: usize = 64;
/// How long a browser may take to send a request's head.
const HEAD_WITHIN: Duration = Duration::from_secs(10);
/// The longest head of a request, bytes.
const HEAD_BYTES_MAX: usize = 16 << 10;
/// How long a browser may take to send a request's body.
const BODY_WITHIN: Duration = Duration::from_secs(10);
/// The longest body of a request, bytes: what servers accept by default.
const BODY_BYTES_MAX: usize = 8 << 20;
/// The pause after a connection that could not be accepted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// The header in which the page sends the key.
const KEY: HeaderName = HeaderName::from_static("x-dashboard-key");
/// The files of the page. They need no key, as they need no token at a server.
const FILES: [&str; 3] = ["/", "/dashboard.css", "/dashboard.js"];
/// The headers of a browser that a server gets.
const FORWARDED: [HeaderName; 6] = [
    ACCEPT,
    ACCEPT_ENCODING,
    IF_NONE_MATCH,
    HeaderName::from_static("idempotency-key"),
    HeaderName::from_static("last-event-id"),
    HeaderName::from_static("x-queue-if-version"),
];

type Body = Either<Incoming, Full<Bytes>>;

/// Serve the cluster's dashboard to your browser.
#[derive(Debug, Args)]
#[command(after_help = NOTES)]
pub(crate) struct DashboardArgs {
    /// Listen on this local port [default: a free one].
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    port: Option<u16>,
}

impl DashboardArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<Exit, Failure> {
        // A wrong address or token is an error here, not in the browser.
        session.client.status().await?;
        let port = self.port.unwrap_or(0);
        let cannot_listen = |error| {
            Failure::new(Exit::USAGE, "port", format!("cannot listen on port {port}: {error}"))
        };
        let listener =
            TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await.map_err(cannot_listen)?;
        let port = listener.local_addr().map_err(cannot_listen)?.port();
        let key = HEXLOWER.encode(&random_bytes::<16>()?);
        session.end(&report(&format!("http://127.0.0.1:{port}/?key={key}")), Exit::OK)?;
        let proxy = Arc::new(Proxy { client: session.client.clone(), port, key });
        match serve(&listener, &proxy).await {}
    }
}

fn report(url: &str) -> CommandOutput {
    CommandOutput {
        json: Bytes::from(json!({ "url": url }).to_string()),
        items: None,
        plain: vec![url.to_owned()],
        table: Table::from_pairs([("open", url.into()), ("end", "Ctrl-C".into())]),
    }
}

async fn serve(listener: &TcpListener, proxy: &Arc<Proxy>) -> Infallible {
    let free = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let permit = Arc::clone(&free).acquire_owned().await.expect("it is never closed");
        let Ok((stream, _)) = listener.accept().await else {
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let proxy = Arc::clone(proxy);
        tokio::spawn(async move {
            let response = service_fn(|request| {
                let proxy = Arc::clone(&proxy);
                async move { Ok::<_, Infallible>(proxy.respond(request).await) }
            });
            let connection = http1::Builder::new()
                .timer(TokioTimer::new())
                .header_read_timeout(HEAD_WITHIN)
                .max_buf_size(HEAD_BYTES_MAX)
                .serve_connection(TokioIo::new(stream), response);
            drop(connection.await);
            drop(permit);
        });
    }
}

/// Forwards a browser's requests to a server.
struct Proxy {
    client: Client,
    port: u16,
    key: String,
}

impl Proxy {
    async fn respond(&self, mut request: Request<Incoming>) -> Response<Body> {
        let (uri, headers) = (request.uri(), request.headers());
        // The owner of another site can point its name to 127.0.0.1 (DNS rebinding).
        if !is_own(headers.get(HOST)) {
            let own = format!("This page is at http://127.0.0.1:{}.\n", self.port);
            return refusal(StatusCode::FORBIDDEN, own);
        }
        if ![Method::GET, Method::POST, Method::PUT, Method::DELETE].contains(request.method()) {
            return refusal(StatusCode::METHOD_NOT_ALLOWED, "Use GET, POST, PUT or DELETE.\n");
        }
        let file = FILES.into_iter().find(|file| *file == uri.path());
        let key = headers.get(KEY).and_then(|key| key.to_str().ok());
        if let Some(file) = file.filter(|_| request.method() == Method::GET) {
            // The key in the query is for the page, not for the servers.
            *request.uri_mut() = Uri::from_static(file);
        } else if !key.is_some_and(|key| is_same(key, &self.key)) {
            return denial("Open the address that `queue dashboard` printed, with its key.");
        }
        match for_servers(request).await {
            Ok(request) => self.forward(&request).await,
            Err(error) => api_error(&error),
        }
    }

    async fn forward(&self, request: &Request<Bytes>) -> Response<Body> {
        match self.client.forward(request).await {
            Ok(response) if response.status() == StatusCode::UNAUTHORIZED => denial(
                "The cluster doesn't accept the access token of `queue dashboard` any more: start it again with \
                 another token.",
            ),
            Ok(mut response) => {
                // They are about the connection to the server.
                for name in [CONNECTION, TRANSFER_ENCODING] {
                    response.headers_mut().remove(name);
                }
                response.map(Either::Left)
            }
            Err(ClientError::Unknown { reason }) => {
                let error = format!(
                    "This may or may not have been applied ({reason}). Check before you try again."
                );
                api_error(&ApiError::new(Code::OutcomeUnknown, error))
            }
            // Without a code, the page says that it reconnects.
            Err(error) => {
                error_in_json(StatusCode::BAD_GATEWAY, &json!({ "error": error.to_string() }))
            }
        }
    }
}

/// Whether a host is a name of this machine. Any port may lead here, through a tunnel (`ssh -L`).
fn is_own(host: Option<&HeaderValue>) -> bool {
    let host = host.and_then(|host| host.to_str().ok()).unwrap_or_default();
    let with_port = host.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok());
    let name = with_port.map_or(host, |(name, _)| name);
    ["127.0.0.1", "localhost", "[::1]"].iter().any(|own| name.eq_ignore_ascii_case(own))
}

/// Reads a request's body, and drops the headers that aren't for servers.
async fn for_servers(request: Request<Incoming>) -> Result<Request<Bytes>, ApiError> {
    let (mut head, body) = request.into_parts();
    let kept = FORWARDED
        .into_iter()
        .filter_map(|name| Some((name.clone(), head.headers.get(name)?.clone())));
    head.headers = kept.collect();
    let Ok(Ok(body)) = timeout(BODY_WITHIN, Limited::new(body, BODY_BYTES_MAX).collect()).await
    else {
        let (mebibytes, seconds) = (BODY_BYTES_MAX >> 20, BODY_WITHIN.as_secs());
        return Err(ApiError::invalid(
            "body",
            format!("must have at most {mebibytes} MiB, and arrive within {seconds} s"),
        ));
    };
    Ok(Request::from_parts(head, body.to_bytes()))
}

fn api_error(error: &ApiError) -> Response<Body> {
    let status =
        StatusCode::from_u16(error.code.http_status()).expect("each code has a valid status");
    error_in_json(status, &json!(error))
}

/// Has no code, because the page would then ask for an access token, which doesn't help here.
fn denial(error: &str) -> Response<Body> {
    error_in_json(StatusCode::FORBIDDEN, &json!({ "error": error }))
}

fn refusal(status: StatusCode, text: impl Into<Bytes>) -> Response<Body> {
    let mut response = Response::new(Either::Right(Full::new(text.into())));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    response
}

fn error_in_json(status: StatusCode, error: &serde_json::Value) -> Response<Body> {
    let mut response = refusal(status, error.to_string());
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

/// Compares secrets. Comparing their hashes prevents timing attacks.
fn is_same(given: &str, secret: &str) -> bool {
    Sha256::digest(given) == Sha256::digest(secret)
}
