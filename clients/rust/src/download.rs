//! A response that is too long for memory, and is read piece by piece.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::{Uri, body::Incoming};
use tokio::time::{Instant, timeout};

use super::{
    ClientError,
    transport::{DownloadSource, innermost},
};

/// A response that is still arriving. Dropping it closes its connection.
#[derive(Debug)]
pub struct Download {
    source: DownloadSource,
    body: Incoming,
    /// The longest pause between two pieces.
    idle_timeout: Duration,
}

impl Download {
    pub(super) fn new(source: DownloadSource, body: Incoming, idle_timeout: Duration) -> Self {
        Self { source, body, idle_timeout }
    }

    /// The server that sends the response.
    pub(super) fn address(&self) -> Uri {
        self.source.address()
    }

    /// That server's address for messages, with the scheme in use.
    pub(super) fn shown_address(&self) -> String {
        self.source.shown_address()
    }

    /// Changes the longest pause between two pieces.
    pub(super) fn with_idle_timeout(self, idle_timeout: Duration) -> Self {
        Self { idle_timeout, ..self }
    }

    /// The next piece; `None` at the end, which the server marks. Returns an error if the response breaks off.
    /// Also returns an error if the server responds to no other request either, while the client has another
    /// server.
    pub async fn next(&mut self) -> Option<Result<Bytes, ClientError>> {
        loop {
            let waits_since = Instant::now();
            let frame = tokio::select! {
                biased;
                frame = timeout(self.idle_timeout, self.body.frame()) => frame,
                () = self.source.hangs(waits_since) => {
                    return Some(Err(self.broken_off("the server does not answer at all")));
                }
            };
            let frame = match frame {
                Err(_) => return Some(Err(self.broken_off("nothing came for too long"))),
                Ok(None) => return None,
                Ok(Some(Err(error))) => return Some(Err(self.broken_off(&innermost(&error)))),
                Ok(Some(Ok(frame))) => frame,
            };
            self.source.record_sign_of_life();
            if let Ok(piece) = frame.into_data() {
                return Some(Ok(piece));
            }
        }
    }

    fn broken_off(&self, reason: &str) -> ClientError {
        let addresses = self.shown_address();
        ClientError::Unreachable { addresses, reason: format!("the answer broke off: {reason}") }
    }
}
