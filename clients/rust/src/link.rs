//! A client's access token, and the connections that go with it. Both are replaced when the token's file has another token.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use hyper_rustls::HttpsConnector;
use hyper_util::{
    client::legacy::Client as HttpClient,
    rt::{TokioExecutor, TokioTimer},
};

use crate::{
    Options, Trust, connector::TcpConnector, request_body::RequestBody, wire::AccessToken,
};

/// A token, and connections to the servers that may see it.
#[derive(Debug)]
pub(super) struct TokenConnections {
    pub(super) token: Option<AccessToken>,
    pub(super) http: HttpClient<HttpsConnector<TcpConnector>, RequestBody>,
}

impl TokenConnections {
    fn new(options: &Options, trust: &Trust) -> Self {
        // HTTP/2 over few connections was no faster: its frames cost as much time as it saves in system calls.
        let http = HttpClient::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(Duration::from_secs(30))
            .build(trust.connector(options));
        Self { token: options.access_token.clone(), http }
    }

    /// The pin in the token, if it has one.
    pub(super) fn pin(&self) -> Option<&str> {
        self.token.as_ref()?.pin()
    }
}

/// The link for new requests. Clones share it.
#[derive(Debug, Clone)]
pub(super) struct CurrentConnections(Arc<Mutex<Arc<TokenConnections>>>);

impl CurrentConnections {
    pub(super) fn new(options: &Options, trust: &Trust) -> Self {
        Self(Arc::new(Mutex::new(Arc::new(TokenConnections::new(options, trust)))))
    }

    pub(super) fn get(&self) -> Arc<TokenConnections> {
        Arc::clone(&self.lock())
    }

    /// Reads the token again after a call with `used` has failed. Returns whether there is another token by now.
    pub(super) fn renew(&self, used: &TokenConnections, options: &Options, trust: &Trust) -> bool {
        let mut current = self.lock();
        let read = current.token.as_ref().and_then(AccessToken::read_again);
        if let Some(token) = read.filter(|token| Some(token) != current.token.as_ref()) {
            *current = Arc::new(if token.pin() == current.pin() {
                TokenConnections { token: Some(token), http: current.http.clone() }
            } else {
                TokenConnections::new(
                    &Options { access_token: Some(token), ..options.clone() },
                    trust,
                )
            });
        }
        current.token != used.token
    }

    fn lock(&self) -> MutexGuard<'_, Arc<TokenConnections>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
