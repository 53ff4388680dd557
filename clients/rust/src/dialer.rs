//! Connections for programs that write their requests themselves.

use std::{
    slice,
    time::{Duration, Instant},
};

use hyper::{
    Uri,
    rt::{Read, Write},
};
use hyper_rustls::HttpsConnector;
use tower_service::Service as _;

use super::{
    Options, Trust, connector::TcpConnector, names, tls_error::tls_error, transport::innermost,
};

/// How long to wait for the first look-up of a name.
const LOOK_UP_TIMEOUT: Duration = Duration::from_secs(30);

/// Opens connections to servers as a [`Client`](super::Client) does: with TLS if the address or the access token says
/// so, and only to servers that it trusts.
#[derive(Debug, Clone)]
pub struct Dialer {
    connector: HttpsConnector<TcpConnector>,
    /// Whether the access token must never be sent in plaintext.
    is_closed: bool,
    /// The pin that decides which servers are trusted.
    pin: Option<String>,
}

impl Dialer {
    /// Creates a dialer for the servers of a client.
    pub fn new(options: &Options, trust: &Trust) -> Self {
        let pin = options.access_token.as_ref().and_then(|token| token.pin());
        Self {
            connector: trust.connector(options),
            is_closed: pin.is_some(),
            pin: trust.pinned(pin).map(str::to_owned),
        }
    }

    /// Opens a connection to the server with this base URL.
    ///
    /// # Errors
    /// A sentence that says why there is none.
    pub async fn dial(
        &self,
        server: &Uri,
    ) -> Result<impl Read + Write + Send + Unpin + 'static, String> {
        let scheme = if self.is_closed { "https" } else { server.scheme_str().unwrap_or("http") };
        let authority = server.authority().map_or("", |authority| authority.as_str());
        let server = format!("{scheme}://{authority}/").parse::<Uri>();
        let server = server.map_err(|problem| format!("{authority}: {problem}"))?;
        names::resolve_names(slice::from_ref(&server), LOOK_UP_TIMEOUT).await?;
        let began = Instant::now();
        let dialled = self.connector.clone().call(server).await;
        dialled.map_err(|error| {
            tls_error(&*error, self.pin.as_deref(), began.elapsed())
                .unwrap_or_else(|| innermost(&*error))
        })
    }
}
