//! Workers that the cluster knows.

use std::{collections::BTreeMap, num::NonZeroU32};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use state::{QueueName, Rev, WorkerId};

use super::{
    ApiError, Capacity, Done,
    fields::{Fields, missing},
};

/// The highest concurrency that a worker can announce.
const CONCURRENCY_MAX: u32 = 1_000_000;

/// `POST /work/announce`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct AnnounceRequest {
    /// The worker's name, as in its claims.
    pub node_id: WorkerId,
    /// How many jobs the worker runs at once. Default: unchanged.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = CONCURRENCY_MAX))]
    pub concurrency: Option<NonZeroU32>,
    /// Whether the worker has stopped cleanly. Default: `false`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stopped: bool,
}

impl AnnounceRequest {
    /// Reads a body.
    pub fn parse(body: &[u8]) -> Result<Self, ApiError> {
        let mut fields = Fields::from_body(body)?;
        fields.alias("node_id", "worker_id")?;
        let node_id = fields.name("node_id", WorkerId::parse)?;
        let concurrency = fields.integer("concurrency", 1..=CONCURRENCY_MAX.into())?;
        let stopped = fields.value("stopped", "true or false")?.unwrap_or(false);
        fields.finish_of::<Self>()?;
        Ok(Self {
            node_id: node_id.ok_or_else(|| missing("node_id", "the worker's name"))?,
            concurrency: concurrency
                .and_then(|concurrency| NonZeroU32::new(concurrency.try_into().ok()?)),
            stopped,
        })
    }
}

/// The response to `announce`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AnnounceResponse {
    /// The worker's name.
    pub node_id: WorkerId,
    /// The revision of this response.
    pub rev: Rev,
}

/// A worker that was active or drained in the last hour.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[expect(clippy::struct_excessive_bools, reason = "the fields of the API")]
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
    /// How many jobs the worker runs at once, if it has announced that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub concurrency: Option<NonZeroU32>,
    /// `true` if the worker has announced a clean stop, and hasn't returned.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stopped: bool,
    /// `true` while the worker waits for a job.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub waiting: bool,
    /// While the worker waits: the queues in its claim, if any.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub queues: Vec<QueueName>,
    /// The capacity in the worker's last claim, if any.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub capacity: Capacity,
    /// When the worker last got a job, sent a heartbeat or an announcement, or was drained, in ms since the Unix epoch. Accurate to 10 s.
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
