//! The state that all calls of one server share.

use std::{net::SocketAddr, sync::Arc};

use super::{
    access_file::Access,
    budget::Budget,
    limits::{Exposure, Limits},
    meters::Meters,
    operator::Operator,
    peer::Peer,
    recorder::Recorder,
    shares::Shares,
    tls::Tls,
    token_use::TokenUse,
};
use crate::{
    node::{Handle, Overview},
    queue::{TokenRecord, WallMs},
};

/// The node's handle and the server's settings, which all handlers share.
#[derive(Debug)]
pub(super) struct Site {
    pub(super) handle: Handle,
    pub(super) limits: Limits,
    pub(super) budget: Budget,
    pub(super) bound: SocketAddr,
    pub(super) exposure: Exposure,
    pub(super) access: Option<Access>,
    /// The node's further names; see [`crate::http::HttpOptions::host_names`].
    pub(super) host_names: Vec<String>,
    pub(super) meters: Meters,
    pub(super) operator: Option<Arc<dyn Operator>>,
    pub(super) tls: Option<Tls>,
    pub(super) shares: Shares,
    pub(super) audit: Arc<Recorder>,
    pub(super) token_use: TokenUse,
}

impl Site {
    /// The node's overview, with the problems of its certificates and settings.
    pub(super) fn overview(&self) -> Overview {
        let of_tls = self.tls.iter().flat_map(|tls| tls.troubles(&self.handle));
        let of_files = self.operator.iter().flat_map(|operator| operator.troubles());
        self.handle.overview().with(of_tls.chain(of_files), WallMs(self.handle.agreed_wall_ms()))
    }

    /// Whether a request from there needs TLS and an access token: the cluster is closed, or other machines can reach this
    /// server although its operator didn't accept unprotected calls.
    pub(super) fn is_closed_to(&self, peer: Peer) -> bool {
        let is_exposed = self.exposure == Exposure::LoopbackOnly && !self.bound.ip().is_loopback();
        self.handle.is_closed() || (is_exposed && !peer.is_local())
    }

    /// Whether a token's time is over. An entry of the log removes it soon, but only if there is a leader.
    pub(super) fn has_expired(&self, token: &TokenRecord) -> bool {
        token.expires_at.is_some_and(|at| at.0 <= self.handle.agreed_wall_ms())
    }
}
