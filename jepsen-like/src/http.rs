//! A keep-alive HTTP/1.1 connection, and the possible outcomes of a request.

use std::{net::SocketAddr, time::Duration};

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::{HeaderMap, Method, Request, client::conn::http1, header};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    time::timeout,
};

use crate::encryption::encryption;

/// An address that takes no connection within this is not reachable.
const CONNECT_LIMIT: Duration = Duration::from_secs(2);

/// The method, the path and the further headers of a request.
pub(crate) type RequestHead<'a> = (Method, &'a str, &'a [(&'a str, &'a str)]);

/// One connection. It is unusable after a call without a response.
pub(crate) struct Connection {
    sender: http1::SendRequest<Full<Bytes>>,
    host: String,
    /// Sent with each call.
    token: Option<String>,
    /// Whether the server will close the connection after its last response.
    is_over: bool,
}

/// A whole response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct HttpResponse {
    pub(crate) status: u16,
    pub(crate) body: Bytes,
}

/// The reason why a request got no response.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TransportError {
    /// The connection couldn't be opened.
    NotConnected,
    /// The connection ended first.
    Lost,
    /// The deadline passed first.
    TimedOut,
}

impl Connection {
    /// Must be called on a tokio runtime, whose task the connection then is.
    pub(crate) async fn open(address: SocketAddr) -> Result<Self, TransportError> {
        let connecting = timeout(CONNECT_LIMIT, TcpStream::connect(address)).await;
        let Ok(Ok(stream)) = connecting else { return Err(TransportError::NotConnected) };
        Self::over(stream, address).await
    }

    /// Over a stream that is connected to that address already.
    pub(crate) async fn over(
        stream: TcpStream,
        address: SocketAddr,
    ) -> Result<Self, TransportError> {
        drop(stream.set_nodelay(true));
        let (sender, token) = match encryption() {
            None => (begin(stream).await?, None),
            Some(encryption) => {
                let begun = timeout(CONNECT_LIMIT, encryption.begin(stream)).await;
                let Ok(Ok(stream)) = begun else { return Err(TransportError::NotConnected) };
                (begin(stream).await?, Some(encryption.token.clone()))
            }
        };
        Ok(Self { sender, host: address.to_string(), token, is_over: false })
    }

    /// Sends this bearer token with each call, if any.
    pub(crate) fn with_token(self, token: Option<String>) -> Self {
        Self { token: token.or(self.token), ..self }
    }

    /// Whether the server has closed the connection or is about to.
    pub(crate) fn has_ended(&self) -> bool {
        self.is_over || self.sender.is_closed()
    }

    /// Sends one request and returns its response.
    pub(crate) async fn call(
        &mut self,
        method: Method,
        path: &str,
        body: Bytes,
        limit: Duration,
    ) -> Result<HttpResponse, TransportError> {
        self.call_with((method, path, &[]), body, limit).await
    }

    /// Like [`Connection::call`], with more headers.
    pub(crate) async fn call_with(
        &mut self,
        (method, path, headers): RequestHead<'_>,
        body: Bytes,
        limit: Duration,
    ) -> Result<HttpResponse, TransportError> {
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header(header::HOST, &self.host)
            .header(header::CONTENT_TYPE, "application/json");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        if let Some(token) = &self.token {
            request = request.header(header::AUTHORIZATION, format!("Bearer {token}"));
        }
        let request =
            request.body(Full::new(body)).expect("paths are ours, and tokens were looked at");
        let exchange = async {
            self.sender.ready().await?;
            let response = self.sender.send_request(request).await?;
            let (status, is_last) = (response.status().as_u16(), is_last(response.headers()));
            let body = response.into_body().collect().await?.to_bytes();
            Ok((HttpResponse { status, body }, is_last))
        };
        let exchanged = timeout(limit, exchange).await.map_err(|_| TransportError::TimedOut)?;
        let (reply, is_last) = exchanged.map_err(|_: hyper::Error| TransportError::Lost)?;
        self.is_over |= is_last;
        encryption().inspect(|encryption| encryption.on_response());
        Ok(reply)
    }
}

async fn begin(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
) -> Result<http1::SendRequest<Full<Bytes>>, TransportError> {
    let handshake = http1::handshake(TokioIo::new(stream)).await;
    let (sender, connection) = handshake.map_err(|_| TransportError::NotConnected)?;
    tokio::spawn(connection);
    Ok(sender)
}

/// Whether the server closes the connection after this response.
fn is_last(headers: &HeaderMap) -> bool {
    let connection = headers.get(header::CONNECTION);
    connection.is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"close"))
}

impl HttpResponse {
    /// The body, `null` when it is not JSON.
    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_default()
    }

    /// Whether the call succeeded.
    pub(crate) const fn is_ok(&self) -> bool {
        self.status >= 200 && self.status < 300
    }
}

/// The name under which a failed call is counted, such as `503 no_leader` or `timed out`; `None` for a success.
pub(crate) fn failure_of(result: &Result<HttpResponse, TransportError>) -> Option<String> {
    match result {
        Ok(response) if response.is_ok() => None,
        Ok(response) => {
            let body = response.json();
            let code = body["code"].as_str().unwrap_or("without a code");
            Some(format!("{} {code}", response.status))
        }
        Err(TransportError::NotConnected) => Some("not connected".to_owned()),
        Err(TransportError::Lost) => Some("connection lost".to_owned()),
        Err(TransportError::TimedOut) => Some("timed out".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use std::{
        io::{Read as _, Write as _},
        net::TcpListener,
    };

    use super::*;

    fn answer(status: u16, body: &'static str) -> HttpResponse {
        HttpResponse { status, body: Bytes::from_static(body.as_bytes()) }
    }

    #[test]
    fn every_error_response_is_counted_by_name() {
        assert_eq!(failure_of(&Ok(answer(201, "{}"))), None);
        let refused = Ok(answer(503, r#"{"code":"no_leader"}"#));
        assert_eq!(failure_of(&refused).as_deref(), Some("503 no_leader"));
        assert_eq!(failure_of(&Ok(answer(500, "oh"))).as_deref(), Some("500 without a code"));
        assert_eq!(failure_of(&Err(TransportError::TimedOut)).as_deref(), Some("timed out"));
    }

    /// Serves one connection: sends these responses, one per request, and then closes it.
    fn serve(responses: &'static [&'static str]) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            for answer in responses {
                let mut request = [0; 4096];
                assert_ne!(stream.read(&mut request).unwrap(), 0);
                stream.write_all(answer.as_bytes()).unwrap();
            }
            if responses.is_empty() {
                // Reads and never responds, until the client gives up.
                drop(stream.read_to_end(&mut vec![]));
            }
        });
        address
    }

    fn calls(
        address: SocketAddr,
        count: usize,
        limit: Duration,
    ) -> Vec<Result<HttpResponse, TransportError>> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let mut connection = Connection::open(address).await.unwrap();
            let mut results = vec![];
            for _ in 0..count {
                results.push(connection.call(Method::GET, "/", Bytes::new(), limit).await);
            }
            results
        })
    }

    #[test]
    fn a_connection_is_reused_and_its_end_is_a_lost_response() {
        let ok = "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}";
        let results = calls(serve(Box::leak(Box::new([ok, ok]))), 3, Duration::from_secs(20));
        assert_eq!(
            results,
            [Ok(answer(200, "{}")), Ok(answer(200, "{}")), Err(TransportError::Lost)]
        );
    }

    #[test]
    fn a_connection_that_the_server_has_closed_has_ended_before_the_next_call() {
        let address = serve(&["HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n"]);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let mut connection = Connection::open(address).await.unwrap();
            assert!(!connection.has_ended());
            let limit = Duration::from_secs(20);
            connection.call(Method::GET, "/", Bytes::new(), limit).await.unwrap();
            let ended = async {
                while !connection.has_ended() {
                    tokio::task::yield_now().await;
                }
            };
            timeout(limit, ended).await.expect("the server closes it after one response");
        });
    }

    #[test]
    fn a_connection_ends_with_the_response_that_closes_it() {
        let address = serve(&["HTTP/1.1 200 OK\r\ncontent-length: 0\r\nconnection: close\r\n\r\n"]);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let mut connection = Connection::open(address).await.unwrap();
            let limit = Duration::from_secs(20);
            connection.call(Method::GET, "/", Bytes::new(), limit).await.unwrap();
            assert!(connection.has_ended());
        });
    }

    #[test]
    fn silence_ends_at_the_deadline() {
        let results = calls(serve(&[]), 1, Duration::from_millis(50));
        assert_eq!(results, [Err(TransportError::TimedOut)]);
    }

    #[test]
    fn nobody_listening_is_not_connected() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let address = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let opened = runtime.block_on(Connection::open(address));
        assert_eq!(opened.err(), Some(TransportError::NotConnected));
    }
}
