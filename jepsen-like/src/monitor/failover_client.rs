//! An HTTP client for the monitors, which fails over to the next node when one doesn't respond.

use std::{
    net::SocketAddr,
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use hyper::Method;
use serde_json::Value;

use crate::{cluster::ControlClient, http::RequestHead};

/// How long one node may take.
pub(super) const LIMIT: Duration = Duration::from_secs(3);

/// An HTTP client that fails over between nodes.
pub(super) struct FailoverClient {
    control: ControlClient,
    nodes: Vec<SocketAddr>,
    /// The node that responded last.
    at: usize,
}

impl FailoverClient {
    /// Begins with the node at `first`, which may be any number.
    pub(super) fn new(control: ControlClient, nodes: Vec<SocketAddr>, first: usize) -> Self {
        Self { control, at: first % nodes.len(), nodes }
    }

    /// Tries the nodes in turn until one responds. Returns whether it accepted the call, and the response.
    pub(super) fn ask(&mut self, path: &str, body: &Value) -> Option<(bool, Value)> {
        self.ask_with(path, &[], body)
    }

    /// Like [`FailoverClient::ask`], with more headers.
    pub(super) fn ask_with(
        &mut self,
        path: &str,
        headers: &[(&str, &str)],
        body: &Value,
    ) -> Option<(bool, Value)> {
        self.send(&(Method::POST, path, headers), &body.to_string().into())
    }

    /// Like [`FailoverClient::ask`], for a `GET`.
    pub(super) fn get(&mut self, path: &str) -> Option<(bool, Value)> {
        self.send(&(Method::GET, path, &[]), &Bytes::new())
    }

    /// Begins the next call with the next node.
    pub(super) fn move_on(&mut self) {
        self.at = (self.at + 1) % self.nodes.len();
    }

    fn send(&mut self, head: &RequestHead<'_>, body: &Bytes) -> Option<(bool, Value)> {
        for _ in 0..2 * self.nodes.len() {
            match self.control.call_with(self.nodes[self.at], head.clone(), body.clone(), LIMIT) {
                Ok(response) if response.status < 500 => {
                    return Some((response.is_ok(), response.json()));
                }
                _ => self.move_on(),
            }
        }
        None
    }
}

/// The wall clock, ms since the Unix epoch.
pub(super) fn now_ms() -> u64 {
    let now = SystemTime::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis());
    u64::try_from(now).unwrap_or(u64::MAX)
}
