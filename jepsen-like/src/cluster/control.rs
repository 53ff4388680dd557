//! The harness's own requests to the nodes, one at a time and outside any measurement.

use std::{cell::RefCell, collections::BTreeMap, net::SocketAddr, time::Duration};

use bytes::Bytes;
use hyper::Method;
use serde_json::Value;
use tokio::{net::TcpStream, runtime::Runtime};

use crate::{
    background::runtime,
    exit::RunError,
    http::{Connection, HttpResponse, RequestHead, TransportError},
};

/// A node that does not respond within this is taken for one that cannot.
const LIMIT: Duration = Duration::from_millis(700);
/// A read that takes longer has failed.
const READ_LIMIT: Duration = Duration::from_secs(5);

/// An HTTP client for one thread, with a connection to each node that it has called.
pub(crate) struct ControlClient {
    runtime: Runtime,
    connections: RefCell<BTreeMap<SocketAddr, Connection>>,
    /// The access token of its calls, instead of the operator's.
    token: Option<String>,
}

impl ControlClient {
    pub(crate) fn new() -> Result<Self, RunError> {
        Ok(Self { runtime: runtime()?, connections: RefCell::default(), token: None })
    }

    /// Sends this access token with each call, if any.
    pub(crate) fn with_token(self, token: Option<String>) -> Self {
        Self { token, ..self }
    }

    /// The JSON of a 200; `None` for anything else, and for silence.
    pub(crate) fn get(&self, address: SocketAddr, path: &str) -> Option<Value> {
        let response = self.call(address, Method::GET, path, Bytes::new(), LIMIT).ok()?;
        response.is_ok().then(|| response.json())
    }

    /// Whether a `GET` succeeds within the time that a client would wait.
    pub(crate) fn reads(&self, address: SocketAddr, path: &str) -> bool {
        self.call(address, Method::GET, path, Bytes::new(), READ_LIMIT).is_ok_and(|it| it.is_ok())
    }

    /// The status of a `GET` with this access token.
    pub(crate) fn status_with(
        &self,
        address: SocketAddr,
        path: &str,
        token: String,
    ) -> Result<u16, TransportError> {
        self.runtime.block_on(async {
            let mut connection = Connection::open(address).await?.with_token(Some(token));
            let response = connection.call(Method::GET, path, Bytes::new(), LIMIT).await?;
            Ok(response.status)
        })
    }

    /// The text of a 200.
    pub(crate) fn text(&self, address: SocketAddr, path: &str) -> Option<String> {
        let response = self.call(address, Method::GET, path, Bytes::new(), LIMIT).ok()?;
        response.is_ok().then(|| String::from_utf8_lossy(&response.body).into_owned())
    }

    pub(crate) fn post(
        &self,
        address: SocketAddr,
        path: &str,
        body: &Value,
    ) -> Result<HttpResponse, TransportError> {
        self.post_within(address, path, body, LIMIT)
    }

    /// Like `post`, with a timeout for slow calls.
    pub(crate) fn post_within(
        &self,
        address: SocketAddr,
        path: &str,
        body: &Value,
        limit: Duration,
    ) -> Result<HttpResponse, TransportError> {
        self.call(address, Method::POST, path, body.to_string().into(), limit)
    }

    /// Makes a call over an open stream, which is closed afterwards.
    pub(crate) fn call_over(
        &self,
        stream: std::net::TcpStream,
        address: SocketAddr,
        (method, path): (Method, &str),
        body: &Value,
        limit: Duration,
    ) -> Result<HttpResponse, TransportError> {
        self.runtime.block_on(async {
            let stream = stream.set_nonblocking(true).and_then(|()| TcpStream::from_std(stream));
            let stream = stream.map_err(|_| TransportError::NotConnected)?;
            let mut connection = Connection::over(stream, address).await?;
            connection.call(method, path, body.to_string().into(), limit).await
        })
    }

    pub(crate) fn call(
        &self,
        address: SocketAddr,
        method: Method,
        path: &str,
        body: Bytes,
        limit: Duration,
    ) -> Result<HttpResponse, TransportError> {
        self.call_with(address, (method, path, &[]), body, limit)
    }

    /// A kept connection that turns out to have been closed meanwhile is replaced once.
    pub(crate) fn call_with(
        &self,
        address: SocketAddr,
        head: RequestHead<'_>,
        body: Bytes,
        limit: Duration,
    ) -> Result<HttpResponse, TransportError> {
        self.runtime.block_on(async {
            let kept = self.connections.borrow_mut().remove(&address);
            if let Some(mut connection) = kept {
                match connection.call_with(head.clone(), body.clone(), limit).await {
                    Err(TransportError::Lost) => {}
                    result => return self.keep(address, connection, result),
                }
            }
            let mut connection = Connection::open(address).await?.with_token(self.token.clone());
            let result = connection.call_with(head, body, limit).await;
            self.keep(address, connection, result)
        })
    }

    fn keep(
        &self,
        address: SocketAddr,
        connection: Connection,
        result: Result<HttpResponse, TransportError>,
    ) -> Result<HttpResponse, TransportError> {
        if result.is_ok() {
            self.connections.borrow_mut().insert(address, connection);
        }
        result
    }
}
