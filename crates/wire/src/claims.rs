//! `claim` and `claim_batch`.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use state::{
    InvalidName, JobId, JobState, QueueName, RequestId, Rev, ShareName, Token, WorkType, WorkerId,
};

use super::{
    ApiError, CLAIM_NAMES_MAX, Capacity, Done, LEASE_MS, TAGS_MAX, WAIT_MS_MAX,
    fields::{Fields, is_empty, missing},
    hint::near_miss_without,
    jobs::lease,
    needs::capacity,
    query,
    schema::DurationMs,
};

/// The query parameters of a claim that aren't plain strings.
const KINDS: query::NonStringParameters = query::NonStringParameters {
    lists: &["queues", "queue", "work_types", "work_type", "capabilities"],
    repeated: &[],
    numbers: &["session", "lease_ms", "timeout_seconds", "wait_ms", "rank", "max", "max_items"],
};

/// `POST /work/claim` and `POST /work/claim_batch`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct ClaimRequest {
    /// The worker's name. `worker_id` is another name for it.
    pub node_id: WorkerId,
    /// A number that grows each time the worker starts. The first claim of a new session ends the leases of earlier
    /// sessions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub session: Option<u64>,
    /// The queues to take jobs from, strictly in this order. `queue` is another name for it. Default: all.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = CLAIM_NAMES_MAX))]
    pub queues: Vec<QueueName>,
    /// The types of job to take. `work_type` and `capabilities` are other names for it. Default: all.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = CLAIM_NAMES_MAX))]
    pub work_types: Vec<WorkType>,
    /// How long the worker holds the job. `timeout_seconds` is another name for it, in seconds. Default: the
    /// job's own `lease_ms`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<DurationMs>", extend("minimum" = LEASE_MS.start(), "maximum" = LEASE_MS.end()))]
    pub lease_ms: Option<u64>,
    /// How long the call waits for a job when there is none. Default: 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<DurationMs>", extend("maximum" = WAIT_MS_MAX))]
    pub wait_ms: Option<u64>,
    /// Makes the claim safe to retry: a retry gets the same jobs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request_id: Option<RequestId>,
    /// Free text about the worker, shown in `GET /workers`: at most 16 keys and values, each of up to 256 bytes.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// What the worker offers for the `needs` of jobs, for example `{"cores": 8, "gpu": "a100"}`. Its jobs share the
    /// numbers. Values are numbers, texts or lists of texts. At most 16.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub capacity: Capacity,
    /// If several workers wait for the same job, the worker with the highest rank gets it, and among equal ranks the
    /// worker that has waited longest. Default: 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(max = 100))]
    pub rank: Option<u8>,
    /// Whether the response includes the states and results of the jobs in `depends_on`. Default: `false`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub dependencies: bool,
    /// The maximum number of jobs to get, in `claim_batch` only. `max_items` is another name for it. Default: 10.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 1000))]
    pub max: Option<u32>,
}

/// The call that makes a claim. Only `claim_batch` has `max`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClaimKind {
    /// `POST /work/claim`.
    One,
    /// `POST /work/claim_batch`.
    Batch,
}

impl ClaimRequest {
    /// A claim by this worker, with defaults for all other fields.
    pub fn new(node_id: WorkerId) -> Self {
        Self {
            node_id,
            session: None,
            queues: Vec::new(),
            work_types: Vec::new(),
            lease_ms: None,
            wait_ms: None,
            request_id: None,
            labels: BTreeMap::new(),
            capacity: Capacity::new(),
            rank: None,
            dependencies: false,
            max: None,
        }
    }

    /// Reads a body, which may be empty, and query parameters of the same names (lists
    /// comma-separated or repeated). Rejects a field that is in both.
    pub fn parse(kind: ClaimKind, body: &[u8], query: Option<&str>) -> Result<Self, ApiError> {
        let parameters = query::parameters(query.unwrap_or_default(), KINDS)?;
        let is_in_query = is_empty(body) && !parameters.is_empty();
        let mut fields = if is_in_query { Fields::none() } else { Fields::from_body(body)? };
        for (name, value) in &parameters {
            fields.insert(name, value)?;
        }
        Self::from_fields(kind, fields)
    }

    pub(super) fn from_fields(kind: ClaimKind, mut fields: Fields<'_>) -> Result<Self, ApiError> {
        fields.alias("node_id", "worker_id")?;
        fields.alias("queues", "queue")?;
        fields.alias("work_types", "work_type")?;
        fields.alias("work_types", "capabilities")?;
        let node_id = fields.name("node_id", WorkerId::parse)?;
        let request = Self {
            node_id: node_id.ok_or_else(|| missing("node_id", "the worker's name"))?,
            session: fields.integer("session", 0..=u64::MAX)?,
            queues: listed(&mut fields, "queues", QueueName::parse)?,
            work_types: listed(&mut fields, "work_types", WorkType::parse)?,
            lease_ms: lease(&mut fields)?,
            wait_ms: fields.duration_ms("wait_ms", 0..=WAIT_MS_MAX)?,
            request_id: fields.name("request_id", RequestId::parse)?,
            labels: fields.strings("labels", TAGS_MAX)?,
            capacity: capacity(&mut fields)?,
            rank: fields.integer("rank", 0..=100)?.and_then(|rank| rank.try_into().ok()),
            dependencies: fields.value("dependencies", "true or false")?.unwrap_or(false),
            max: if kind == ClaimKind::Batch { max(&mut fields)? } else { None },
        };
        let absent: &[&str] = if kind == ClaimKind::Batch { &[] } else { &["max"] };
        fields.finish().map_err(|unknown| near_miss_without::<Self>(unknown, absent))?;
        Ok(request)
    }
}

/// Reads a list of names. It must be short, because a waiting claim has an entry for each pair of a queue and a type.
fn listed<T>(
    fields: &mut Fields<'_>,
    name: &str,
    parse: fn(&str) -> Result<T, InvalidName>,
) -> Result<Vec<T>, ApiError> {
    let names = fields.names(name, parse)?;
    if names.len() > CLAIM_NAMES_MAX {
        let reason = format!("must have at most {CLAIM_NAMES_MAX} entries");
        return Err(ApiError::invalid(name, reason));
    }
    Ok(names)
}

fn max(fields: &mut Fields<'_>) -> Result<Option<u32>, ApiError> {
    fields.alias("max", "max_items")?;
    let max = fields.integer("max", 1..=1000)?;
    Ok(max.map(|max| max.try_into().expect("the range was checked")))
}

/// The response to `claim`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ClaimResponse {
    /// `claimed` or `no_work_available`.
    pub status: Done,
    /// The job; `null` when there was none.
    pub work: Option<Work>,
    /// The revision of this response.
    pub rev: Rev,
}

/// The response to `claim_batch`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ClaimBatchResponse {
    /// `claimed` or `no_work_available`.
    pub status: Done,
    /// How many jobs the worker got.
    pub count: usize,
    /// The jobs, in the order in which they were granted.
    pub items: Vec<Work>,
    /// The revision of this response.
    pub rev: Rev,
}

/// One job of a claim's response.
#[derive(Debug, Clone, Serialize, JsonSchema)]
#[serde(untagged)]
pub enum Work {
    /// The worker holds the job.
    Granted(Box<GrantedWork>),
    /// In the response to a repeated claim: the worker no longer holds the job.
    Lost(LostWork),
}

/// A leased job, as its worker gets it.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct GrantedWork {
    /// The job's id.
    pub work_id: JobId,
    /// The job's queue.
    pub queue: QueueName,
    /// The job's type.
    pub work_type: WorkType,
    /// The job's payload, exactly as it was added.
    pub payload: Box<RawValue>,
    /// The job's priority.
    pub priority: u8,
    /// The number of this attempt, from 1.
    pub attempt: u32,
    /// How many attempts the job has.
    pub max_attempts: u32,
    /// The token that all later calls for this job require. If the job writes to other systems, pass the token on, so
    /// that they can reject writes with an older token.
    pub token: Token,
    /// How long the lease lasts, in ms.
    pub lease_ms: u64,
    /// How much of the lease is left, in ms.
    pub lease_expires_in_ms: u64,
    /// When the job was added, in ms since the Unix epoch.
    pub added_at_ms: u64,
    /// The job's tags.
    pub tags: BTreeMap<String, String>,
    /// The user, tenant or campaign that the job belongs to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub share: Option<ShareName>,
    /// The attempt's time limit in ms, if the job has one. No lease lasts beyond it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run_max_ms: Option<u64>,
    /// `true` if the job may have saved steps, waits, messages or a checkpoint; absent otherwise.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_saved: bool,
    /// With `dependencies` in the claim: the jobs in `depends_on`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dependencies: Option<Vec<Dependency>>,
}

/// A job that another one depends on.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Dependency {
    /// The job's id.
    pub work_id: JobId,
    /// The job's state.
    pub state: JobState,
    /// What the job produced. Absent when it produced nothing, or was left out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result: Option<Box<RawValue>>,
    /// `true` when the result is missing. Without `omitted_reason`, it exceeds the response's 1 MiB of results, or the job was removed, and `GET /work/get` shows it while it is stored.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub omitted: bool,
    /// With `omitted`: why the job's worker couldn't store the result.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub omitted_reason: Option<String>,
}

/// A job that this claim gave to the worker, and that the worker no longer holds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LostWork {
    /// The job's id.
    pub work_id: JobId,
    /// The token that the worker had.
    pub token: Token,
    /// Only in the response to a repeated claim: `true` if the worker no longer holds this job.
    pub lost: bool,
    /// The job's state now.
    pub state: JobState,
}

#[cfg(test)]
mod tests;
