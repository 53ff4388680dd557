//! A caller's connection. It stays open, and carries one request at a time.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::{
    Method, Request, StatusCode, Uri,
    client::conn::http1::{SendRequest, handshake},
    header::{AUTHORIZATION, CONTENT_TYPE, HOST, HeaderValue},
};
use quorate_client::Dialer;
use tokio::{task::spawn_local, time::timeout};
use wire::AccessToken;

/// The longest time for a response. It must be longer than a claim waits at its server.
pub(super) const LIMIT: Duration = Duration::from_secs(30);

/// A caller's connection to one server.
#[derive(Debug)]
pub(super) struct Connection {
    dialer: Dialer,
    server: Uri,
    host: HeaderValue,
    credentials: Option<HeaderValue>,
    sender: Option<SendRequest<Full<Bytes>>>,
}

impl Connection {
    /// Creates a connection that opens with the first request, and again after a failure.
    pub(super) fn to(server: &Uri, dialer: Dialer, access_token: Option<&AccessToken>) -> Self {
        let host = server.authority().map_or("", |authority| authority.as_str());
        let host = HeaderValue::from_str(host).unwrap_or(HeaderValue::from_static(""));
        let credentials = access_token.map(|token| {
            HeaderValue::try_from(token.credentials()).expect("a token is visible ASCII")
        });
        Self { dialer, server: server.clone(), host, credentials, sender: None }
    }

    /// Sends a request, and waits for the whole response.
    ///
    /// # Errors
    /// A text that says why there is no response. The request may or may not have been applied.
    pub(super) async fn call(
        &mut self,
        method: Method,
        path: &str,
        body: String,
    ) -> Result<(StatusCode, Bytes), String> {
        let answered = timeout(LIMIT, self.request(method, path, body)).await;
        let answered =
            answered.unwrap_or_else(|_| Err(format!("no answer in {} s", LIMIT.as_secs())));
        if answered.is_err() {
            self.sender = None;
        }
        answered
    }

    async fn request(
        &mut self,
        method: Method,
        path: &str,
        body: String,
    ) -> Result<(StatusCode, Bytes), String> {
        let mut sender = match self.sender.take() {
            Some(sender) if !sender.is_closed() => sender,
            _ => self.connect().await?,
        };
        let mut request = Request::builder()
            .method(method)
            .uri(format!("{}{path}", self.server.path().trim_end_matches('/')))
            .header(HOST, self.host.clone())
            .header(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        if let Some(credentials) = &self.credentials {
            request = request.header(AUTHORIZATION, credentials.clone());
        }
        let request = request.body(Full::new(Bytes::from(body)));
        let request = request.expect("its parts are constants, or were checked");
        let describe = |error: hyper::Error| error.to_string();
        sender.ready().await.map_err(describe)?;
        let response = sender.send_request(request).await.map_err(describe)?;
        let status = response.status();
        let body = response.into_body().collect().await.map_err(describe)?.to_bytes();
        self.sender = Some(sender);
        Ok((status, body))
    }

    async fn connect(&self) -> Result<SendRequest<Full<Bytes>>, String> {
        let stream = self.dialer.dial(&self.server).await?;
        let (sender, connection) = handshake(stream).await.map_err(|error| error.to_string())?;
        // Ignores the connection's error, because the request in flight reports it.
        spawn_local(async move { drop(connection.await) });
        Ok(sender)
    }
}
