//! Identifies repeats of the same claim.

use serde_json::Value;

use crate::history::Event;

/// The identity that repeats of a claim share.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum ClaimIdentity {
    /// A worker and its request id.
    Named(String, String),
    /// A claim without an identity: never a repeat of another.
    Single(u64),
}

impl ClaimIdentity {
    pub(super) fn of(invoke: &Event) -> Self {
        let worker = invoke.args.get("node_id").and_then(Value::as_str);
        match (worker, &invoke.req) {
            (Some(worker), Some(request)) => Self::Named(worker.to_owned(), request.clone()),
            _ => Self::Single(invoke.i),
        }
    }
}
