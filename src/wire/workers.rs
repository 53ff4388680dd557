//! Workers that the cluster knows.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Capacity, Done};
use crate::queue::{QueueName, Rev, WorkerId};

/// A worker that was active or drained in the last hour.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Worker {
    /// The worker's name.
    pub node_id: WorkerId,
    /// The `labels` of the worker's last successful claim.
    pub labels: BTreeMap<String, String>,
    /// The worker's latest session; `null` if it uses none.
    pub session: Option<u64>,
    /// `true` if that session was declared down.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub down: bool,
    /// Whether the worker is drained: it gets no new jobs.
    pub draining: bool,
    /// How many jobs the worker holds.
    pub held: usize,
    /// `true` while the worker waits for a job.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub waiting: bool,
    /// While the worker waits: the queues in its claim, if any.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub queues: Vec<QueueName>,
    /// The capacity in the worker's last claim, if any.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub capacity: Capacity,
    /// When the worker last got a job, sent a heartbeat or was drained, in ms since the Unix epoch. Accurate to 10 s.
    pub last_seen_at_ms: u64,
    /// How long ago that was, in ms. 0 while the worker waits for a job, or while gossip reports it alive.
    pub last_seen_ms_ago: u64,
}

/// The response to `GET /workers`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WorkersResponse {
    /// The workers, by name.
    pub workers: Vec<Worker>,
    /// The number of workers in the response.
    pub count: usize,
    /// Send this as `after` to get the next page; `null` at the end.
    #[serde(default)]
    pub next: Option<WorkerId>,
    /// The revision of this response.
    pub rev: Rev,
}

/// The response to `GET /workers/{node_id}`: the worker's fields and `rev`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WorkerResponse {
    /// The worker.
    #[serde(flatten)]
    pub worker: Worker,
    /// The revision of this response.
    pub rev: Rev,
}

/// The response to `drain` and `resume` of a worker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WorkerOperated {
    /// `draining` or `resumed`.
    pub status: Done,
    /// The worker's name.
    pub node_id: WorkerId,
    /// `true` if an earlier call already did this; absent otherwise.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub duplicate: bool,
    /// The revision of this response.
    pub rev: Rev,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_worker_round_trips_through_its_response() {
        let golden = r#"{"node_id":"w","labels":{"gpu":"a100"},"session":null,"draining":true,"held":2,"last_seen_at_ms":5,"last_seen_ms_ago":1,"rev":9}"#;
        let read: WorkerResponse = serde_json::from_str(golden).unwrap();
        assert_eq!(serde_json::to_string(&read).unwrap(), golden);
    }
}
