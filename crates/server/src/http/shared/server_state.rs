//! The state that all calls of one server share.

use std::{net::SocketAddr, sync::Arc};

use state::{TokenRecord, WallMs};

use super::{
    access_file::FileTokens, budget::BodyMemoryBudget, connection_limit::ConnectionLimitMonitor,
    http_metrics::HttpMetrics, overload::OverloadMonitor, process_control::ProcessControl,
    rate_limits::TokenRateLimiter, recorder::AuditRecorder, tls::Tls, token_use::TokenUseReporter,
    turns::Turns, wait_limits::WaitLimits,
};
use crate::{
    http::connection::{ConnectionAddresses, Exposure, Limits},
    node::{FitnessReporter, Handle, Overview, ProblemCode, ServerFitness},
};

/// The node's handle and the server's settings, which all handlers share.
#[derive(Debug)]
pub(crate) struct ServerState {
    pub(crate) handle: Handle,
    pub(crate) limits: Limits,
    pub(crate) budget: BodyMemoryBudget,
    pub(crate) connection_limit: ConnectionLimitMonitor,
    pub(crate) turns: Turns,
    pub(crate) overload: OverloadMonitor,
    pub(crate) wait_limits: WaitLimits,
    pub(crate) bound: SocketAddr,
    pub(crate) exposure: Exposure,
    pub(crate) access: Option<FileTokens>,
    /// The node's further names; see [`crate::http::HttpOptions::host_names`].
    pub(crate) host_names: Vec<String>,
    pub(crate) http_metrics: HttpMetrics,
    pub(crate) operator: Option<Arc<dyn ProcessControl>>,
    pub(crate) tls: Option<Tls>,
    pub(crate) rate_limits: TokenRateLimiter,
    pub(crate) audit: Arc<AuditRecorder>,
    pub(crate) token_use: TokenUseReporter,
}

impl FitnessReporter for ServerState {
    fn fitness(&self) -> ServerFitness {
        use ProblemCode::{CertificateUnusable, SettingsUnusable};
        // The clients of a stopped server move to the others.
        let at_limit = self.connection_limit.problem(String::new, WallMs(0));
        let mut of_files = self.operator.iter().flat_map(|operator| operator.problems());
        let of_start =
            of_files.find(|problem| matches!(problem.code, SettingsUnusable | CertificateUnusable));
        ServerFitness {
            obstacle: at_limit
                .map(|problem| format!("has the problem `{}`", problem.code.as_str())),
            start_error: of_start
                .map(|problem| format!("it has the problem `{}`", problem.code.as_str())),
        }
    }
}

impl ServerState {
    /// Shares the state, and lets the node ask it for the server's fitness.
    pub(crate) fn into_shared(self) -> Arc<Self> {
        let server = Arc::new(self);
        let reporter = Arc::downgrade(&server);
        server.handle.set_fitness_reporter(reporter);
        server
    }

    /// The node's overview, with the problems of its certificates, settings, connections and load.
    pub(crate) fn overview(&self) -> Overview {
        let of_tls = self.tls.iter().flat_map(|tls| tls.problems(&self.handle));
        let of_files = self.operator.iter().flat_map(|operator| operator.problems());
        let now = WallMs(self.handle.wall_ms());
        let name = || self.handle.status().raft.me.label;
        let of_load = [self.connection_limit.problem(name, now), self.overload.problem(name, now)];
        self.handle
            .overview()
            .with(of_tls.chain(of_files).chain(of_load.into_iter().flatten()), now)
    }

    /// Whether a request from there needs TLS and an access token: the cluster is closed, or other machines can reach this
    /// server although its operator didn't accept unprotected calls.
    pub(crate) fn is_closed_to(&self, peer: ConnectionAddresses) -> bool {
        let is_exposed = self.exposure == Exposure::LoopbackOnly && !self.bound.ip().is_loopback();
        self.handle.is_closed() || (is_exposed && !peer.is_local())
    }

    /// Whether a token's time is over. An entry of the log removes it soon, but only if there is a leader.
    pub(crate) fn has_expired(&self, token: &TokenRecord) -> bool {
        token.expires_at.is_some_and(|at| at.0 <= self.handle.wall_ms())
    }
}
