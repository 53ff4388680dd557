//! The metrics of the HTTP server: requests and their durations, refusals, connections.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use hyper::Method;
use prometheus_client::{
    encoding::EncodeLabelSet,
    metrics::{counter::Counter, family::Family, gauge::Gauge, histogram::Histogram},
    registry::{Registry, Unit},
};
use wire::Code;

use crate::http::reply::Response;

/// The upper bounds of the histogram's buckets, seconds: up to the longest hold and long poll.
const DURATIONS: [f64; 15] =
    [0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0];

/// The counters, shared by every connection.
#[derive(Debug, Clone)]
pub(crate) struct HttpMetrics {
    requests: Family<RequestLabels, Counter>,
    durations: Family<RouteLabels, Histogram, fn() -> Histogram>,
    refused: Family<ErrorCodeLabels, Counter>,
    connections: Arc<Gauge>,
    turn_waits: Family<KindLabels, Histogram, fn() -> Histogram>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RequestLabels {
    method: &'static str,
    route: &'static str,
    status: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RouteLabels {
    route: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ErrorCodeLabels {
    code: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct KindLabels {
    kind: &'static str,
}

/// The series of a route's successful requests. Looking them up by their labels costs more than all the counting.
#[derive(Debug, Default)]
pub(crate) struct RouteSuccesses(OnceLock<(Counter, Histogram)>);

/// Counts one connection as open until it is dropped.
#[derive(Debug)]
pub(crate) struct ConnectionGuard(Arc<Gauge>);

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        self.0.dec();
    }
}

impl HttpMetrics {
    pub(crate) fn new() -> Self {
        Self {
            requests: Family::default(),
            durations: Family::new_with_constructor(|| Histogram::new(DURATIONS)),
            refused: Family::default(),
            connections: Arc::default(),
            turn_waits: Family::new_with_constructor(|| Histogram::new(DURATIONS)),
        }
    }

    /// The histogram of the waits for turns of this kind.
    pub(super) fn turn_waits(&self, kind: &'static str) -> Histogram {
        self.turn_waits.get_or_create(&KindLabels { kind }).clone()
    }

    /// Counts a connection as open until the returned value is dropped.
    pub(crate) fn connection(&self) -> ConnectionGuard {
        self.connections.inc();
        ConnectionGuard(Arc::clone(&self.connections))
    }

    /// Counts a completed request under the path of its route. No label contains text from a client.
    pub(crate) fn record_response(
        &self,
        method: &Method,
        route: &'static str,
        successes: Option<&RouteSuccesses>,
        response: &Response,
        took: Duration,
    ) {
        let look_up = || {
            let status = class(response.status().as_u16());
            let labels = RequestLabels { method: known(method), route, status };
            let durations = self.durations.get_or_create_owned(&RouteLabels { route });
            (self.requests.get_or_create_owned(&labels), durations)
        };
        let (requests, durations) = match successes.filter(|_| response.status().is_success()) {
            Some(RouteSuccesses(series)) => series.get_or_init(look_up),
            None => &look_up(),
        };

        requests.inc();
        durations.observe(took.as_secs_f64());
        if let Some(code) = response.extensions().get::<Code>() {
            self.refused.get_or_create(&ErrorCodeLabels { code: code.as_str() }).inc();
        }
    }

    /// Adds the counters to the registry of a response.
    pub(crate) fn register(&self, registry: &mut Registry) {
        let help = "Answered requests, by method, route and status class";
        registry.register("http_requests", help, self.requests.clone());
        let help = "Time from a request to its answer, including the waiting time of long polls";
        let durations = self.durations.clone();
        registry.register_with_unit("http_request_duration", help, Unit::Seconds, durations);
        let help = "Failed requests, by error code";
        registry.register("http_refused_requests", help, self.refused.clone());
        let connections = Gauge::<i64>::clone(&self.connections);
        registry.register("http_open_connections", "Open connections of clients", connections);
        let help = "Time that adds and TLS handshakes waited for their turn, if they had to wait";
        registry.register_with_unit("http_turn_wait", help, Unit::Seconds, self.turn_waits.clone());
    }
}

const fn class(status: u16) -> &'static str {
    match status {
        0..300 => "2xx",
        300..400 => "3xx",
        400..500 => "4xx",
        500.. => "5xx",
    }
}

/// The name of a method that the API has; `other` for all others.
fn known(method: &Method) -> &'static str {
    let methods = ["GET", "HEAD", "POST", "PUT", "DELETE"];
    methods.into_iter().find(|known| method == *known).unwrap_or("other")
}
