//! Calls of workers that hold jobs. Each call has the job's id and the token from the claim.
//!
//! These calls accept texts that other calls reject ([`text::report_text`]). If a report were rejected, the job would
//! stay claimed until its lease expires.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use state::{JobId, PAUSE_MS_MAX, Rev, StepName, Token, WorkerId};

use super::{
    AddRequest, AddedItem, ApiError, Code, Done, ERROR_BYTES_MAX, Item, LEASE_MS, RESULT_BYTES_MAX,
    WAIT_MS_MAX,
    fields::{Batch, Fields, missing},
    jobs::{not_both, then_items, work_id},
    schema::{DurationMs, with_claim, with_next_job, with_next_jobs, with_worker},
    text,
};

/// The longest delay, ms: 100 years, as in `add`.
const DELAY_MS_MAX: u64 = 100 * 365 * 24 * 3_600_000;

/// The longest reason for a release or for an omitted result, bytes.
const REASON_BYTES_MAX: usize = 256;

/// Reads the body of a call with a token.
pub(super) fn report<T>(
    body: &[u8],
    read: impl Fn(Fields<'_>) -> Result<T, ApiError>,
) -> Result<T, ApiError> {
    text::report_text(body, is_malformed, |body| read(Fields::from_body(body)?))
}

/// Like [`report`], for a batch.
pub(super) fn batch_report<T>(
    body: &[u8],
    read: impl Fn(Batch<'_>) -> Result<T, ApiError>,
) -> Result<T, ApiError> {
    text::report_text(body, is_malformed, |body| read(Batch::from_body(body)?))
}

fn is_malformed(problem: &ApiError) -> bool {
    problem.code == Code::InvalidJson
}

/// Rejects unknown fields, but accepts the worker's name, as in heartbeats. The name has no effect, because the token
/// says who holds the job. So a worker that restarted with another name can still finish its jobs.
pub(super) fn finish<T: JsonSchema + 'static>(mut fields: Fields<'_>) -> Result<(), ApiError> {
    _ = (fields.raw("node_id"), fields.raw("worker_id"));
    fields.finish_of::<T>()
}

/// `POST /work/start`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(transform = with_worker)]
pub struct StartRequest {
    /// The job's id.
    pub work_id: JobId,
    /// The token from the claim's response.
    pub token: Token,
    /// `true` before a workflow acts on an outcome that the cluster had no space for, and `false` once all are saved. If the
    /// attempt ends in between without completing or restarting the job, the job fails.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unsaved: Option<bool>,
}

impl StartRequest {
    /// A request that only reports the start.
    pub fn new(work_id: JobId, token: Token) -> Self {
        Self { work_id, token, unsaved: None }
    }

    /// Reads a body.
    pub fn parse(body: &[u8]) -> Result<Self, ApiError> {
        report(body, |mut fields| {
            let request = Self {
                work_id: work_id(&mut fields)?,
                token: fields.token()?,
                unsaved: fields.value("unsaved", "true or false")?,
            };
            finish::<Self>(fields).map(|()| request)
        })
    }
}

/// `POST /work/complete`, and one item of `complete_batch`.
#[derive(Debug, Clone, Serialize, JsonSchema)]
#[schemars(transform = with_worker, transform = with_claim)]
pub struct CompleteRequest {
    /// The job's id.
    pub work_id: JobId,
    /// The token from the claim's response.
    pub token: Token,
    /// The job's result: any JSON, up to 256 KiB.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub result: Option<Box<RawValue>>,
    /// Instead of `result`: why the result can't be stored, for example because it is too large. The first 256 bytes are kept.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub result_omitted: Option<String>,
    /// Jobs to add in the same step, each with the fields of `POST /work/add`. At most 1000.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub then: Vec<AddRequest>,
}

impl CompleteRequest {
    /// A completion without a result.
    pub const fn new(work_id: JobId, token: Token) -> Self {
        Self { work_id, token, result: None, result_omitted: None, then: Vec::new() }
    }

    /// Reads a body.
    pub fn parse(body: &[u8]) -> Result<Self, ApiError> {
        report(body, Self::from_fields)
    }

    pub(super) fn from_fields(mut fields: Fields<'_>) -> Result<Self, ApiError> {
        not_both(&fields, "result", "result_omitted")?;
        let request = Self {
            work_id: work_id(&mut fields)?,
            token: fields.token()?,
            result: json(&mut fields, "result")?,
            result_omitted: fields
                .text("result_omitted")
                .map(|reason| text::cut(reason, REASON_BYTES_MAX)),
            then: then_items(&mut fields)?,
        };
        finish::<Self>(fields).map(|()| request)
    }
}

fn json(fields: &mut Fields<'_>, name: &str) -> Result<Option<Box<RawValue>>, ApiError> {
    let Some(raw) = fields.raw(name) else { return Ok(None) };
    if raw.get().len() > RESULT_BYTES_MAX {
        return Err(ApiError::too_large(name, raw.get().len(), RESULT_BYTES_MAX));
    }
    Ok(Some(raw.to_owned()))
}

/// `POST /work/complete_batch`. Each item gets its own result.
#[derive(Debug, Clone, Serialize, JsonSchema)]
#[schemars(rename = "CompleteBatchRequest", transform = with_worker, transform = with_claim)]
pub struct CompleteBatchRequest<Item = CompleteRequest> {
    /// The jobs, each with the fields of `POST /work/complete`.
    #[schemars(length(max = super::BATCH_ITEMS_MAX))]
    pub items: Vec<Item>,
}

impl CompleteBatchRequest<Result<CompleteRequest, ApiError>> {
    /// Reads a body. The error for an invalid item takes the item's place.
    pub fn parse(body: &[u8]) -> Result<Self, ApiError> {
        batch_report(body, Self::from_batch)
    }

    pub(super) fn from_batch(Batch { items, fields }: Batch<'_>) -> Result<Self, ApiError> {
        let items = items.ok_or_else(|| missing("items", "a list of jobs to complete"))?;
        finish::<Self>(fields)?;
        let items = items.into_iter().enumerate().map(|(index, item)| {
            let item = item.into_fields().and_then(CompleteRequest::from_fields);
            item.map_err(|problem| problem.at("items", index))
        });
        Ok(Self { items: items.collect() })
    }
}

/// The response to `complete_batch`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(transform = with_next_jobs)]
pub struct CompleteBatchResponse {
    /// One result for each item, in the same order.
    pub items: Vec<Item<SettleResponse>>,
    /// The revision of this response.
    pub rev: Rev,
}

/// `POST /work/fail`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(transform = with_worker, transform = with_claim)]
pub struct FailRequest {
    /// The job's id.
    pub work_id: JobId,
    /// The token from the claim's response.
    pub token: Token,
    /// The error. The queue keeps the first 16 KiB.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// Whether another attempt may follow. Default: `true`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retry: Option<bool>,
    /// How long the job waits before the next attempt. Can't be combined with `"retry": false`. Default: the job's
    /// `backoff`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<DurationMs>", extend("maximum" = DELAY_MS_MAX))]
    pub retry_in_ms: Option<u64>,
    /// Raises the job's `backoff` to this time, but to no more than half the time that its maximum age leaves. `retry_in_ms`
    /// overrides it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<DurationMs>", extend("maximum" = DELAY_MS_MAX))]
    pub min_backoff_ms: Option<u64>,
    /// Also pauses the job's share: none of its jobs in this queue start for that long. Has no effect on a job without
    /// a share.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<DurationMs>", extend("minimum" = 1, "maximum" = PAUSE_MS_MAX))]
    pub pause_share_ms: Option<u64>,
    /// Also pauses the job's queue: none of its jobs start for that long. Then one job starts alone, and the others up to a second
    /// later, unless that job pauses the queue again.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<DurationMs>", extend("minimum" = 1, "maximum" = PAUSE_MS_MAX))]
    pub pause_queue_ms: Option<u64>,
    /// The failed steps and the sets of children whose outcomes a workflow hasn't acted on. If this attempt is the last, a retry
    /// or a move back runs these steps and the unsuccessful children again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub forget: Vec<StepName>,
    /// Whether the job's process was killed. The attempt then doesn't count if it saved something new. `"retry": false` and a
    /// delay override this. Default: `false`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub interrupted: bool,
}

impl FailRequest {
    /// A failure with this error, after which the job's own backoff applies.
    pub fn new(work_id: JobId, token: Token, error: Option<String>) -> Self {
        Self {
            work_id,
            token,
            error,
            retry: None,
            retry_in_ms: None,
            min_backoff_ms: None,
            pause_share_ms: None,
            pause_queue_ms: None,
            forget: Vec::new(),
            interrupted: false,
        }
    }

    /// Reads a body.
    pub fn parse(body: &[u8]) -> Result<Self, ApiError> {
        report(body, Self::from_fields)
    }

    pub(super) fn from_fields(mut fields: Fields<'_>) -> Result<Self, ApiError> {
        let request = Self {
            work_id: work_id(&mut fields)?,
            token: fields.token()?,
            error: fields.text("error").map(|error| text::cut(error, ERROR_BYTES_MAX)),
            retry: fields.value("retry", "true or false")?,
            retry_in_ms: fields.duration_ms("retry_in_ms", 0..=DELAY_MS_MAX)?,
            min_backoff_ms: fields.duration_ms("min_backoff_ms", 0..=DELAY_MS_MAX)?,
            pause_share_ms: fields.duration_ms("pause_share_ms", 1..=PAUSE_MS_MAX)?,
            pause_queue_ms: fields.duration_ms("pause_queue_ms", 1..=PAUSE_MS_MAX)?,
            forget: fields.names("forget", StepName::parse)?,
            interrupted: fields.value("interrupted", "true or false")?.unwrap_or(false),
        };
        finish::<Self>(fields)?;
        request.checked()
    }

    fn checked(self) -> Result<Self, ApiError> {
        if self.retry == Some(false) && self.retry_in_ms.is_some() {
            let reason = "can't be combined with `\"retry\": false`; send one of them";
            return Err(ApiError::invalid("retry_in_ms", reason));
        }
        Ok(self)
    }
}

/// `POST /work/release`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(transform = with_worker)]
pub struct ReleaseRequest {
    /// The job's id.
    pub work_id: JobId,
    /// The token from the claim's response.
    pub token: Token,
    /// How long the job waits until workers can claim it again. Default: 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<DurationMs>", extend("maximum" = DELAY_MS_MAX))]
    pub delay_ms: Option<u64>,
    /// Also pauses the job's share: none of its jobs in this queue start for that long. Has no effect on a job without
    /// a share.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<DurationMs>", extend("minimum" = 1, "maximum" = PAUSE_MS_MAX))]
    pub pause_share_ms: Option<u64>,
    /// Also pauses the job's queue: none of its jobs start for that long. Then one job starts alone, and the others up to a second
    /// later, unless that job pauses the queue again.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<DurationMs>", extend("minimum" = 1, "maximum" = PAUSE_MS_MAX))]
    pub pause_queue_ms: Option<u64>,
    /// Why the worker releases the job. The job's `attempts` show the first 256 bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Whether the job's handler was never called. The claim then counts towards no rate limit, and `expires_in_ms` stays in
    /// force. Ignored after `start`. Default: `false`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub unstarted: bool,
}

impl ReleaseRequest {
    /// A release without a delay.
    pub fn new(work_id: JobId, token: Token) -> Self {
        Self {
            work_id,
            token,
            delay_ms: None,
            pause_share_ms: None,
            pause_queue_ms: None,
            reason: None,
            unstarted: false,
        }
    }

    /// The same release, for a job whose handler was never called.
    #[must_use]
    pub fn unstarted(self, reason: &str) -> Self {
        Self { reason: Some(reason.to_owned()), unstarted: true, ..self }
    }

    /// Reads a body.
    pub fn parse(body: &[u8]) -> Result<Self, ApiError> {
        report(body, |mut fields| {
            let request = Self {
                work_id: work_id(&mut fields)?,
                token: fields.token()?,
                delay_ms: fields.duration_ms("delay_ms", 0..=DELAY_MS_MAX)?,
                reason: fields.text("reason").map(|reason| text::cut(reason, REASON_BYTES_MAX)),
                unstarted: fields.value("unstarted", "true or false")?.unwrap_or(false),
                pause_share_ms: fields.duration_ms("pause_share_ms", 1..=PAUSE_MS_MAX)?,
                pause_queue_ms: fields.duration_ms("pause_queue_ms", 1..=PAUSE_MS_MAX)?,
            };
            finish::<Self>(fields).map(|()| request)
        })
    }
}

/// The response to `start`, `complete`, `fail`, `release` and `cancel`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(transform = with_next_job)]
pub struct SettleResponse {
    /// What the call did.
    pub status: Done,
    /// The job's id.
    pub work_id: JobId,
    /// After `retrying`: when the next attempt may begin, in ms since the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run_at_ms: Option<u64>,
    /// After `retrying`: `true` if the job won't run again in its queue, because it has moved to a dead-letter queue or
    /// reaches its maximum age first; absent otherwise.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub last_attempt: bool,
    /// After `completed`: the jobs of `then`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub then: Vec<AddedItem>,
    /// `true` if an earlier call already did this; absent otherwise.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub duplicate: bool,
    /// The revision of this response.
    pub rev: Rev,
}

/// `POST /work/heartbeat`.
#[derive(Debug, Clone, Serialize, JsonSchema)]
pub struct HeartbeatRequest {
    /// The worker's name. `worker_id` is another name for it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node_id: Option<WorkerId>,
    /// The leases to extend. For a single lease, you can send its fields instead of the list. With an empty list, the
    /// call only checks for changes that affect the worker.
    #[schemars(length(max = super::BATCH_ITEMS_MAX))]
    pub items: Vec<HeartbeatItem>,
    /// How long the call may wait for a change: the worker loses a job, or should stop claiming jobs. Requires `node_id`.
    /// Default: 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<DurationMs>", extend("maximum" = WAIT_MS_MAX))]
    pub wait_ms: Option<u64>,
}

/// One lease to extend.
#[derive(Debug, Clone, Serialize, JsonSchema)]
#[schemars(rename = "Beat")]
pub struct HeartbeatItem {
    /// The job's id.
    pub work_id: JobId,
    /// The token from the claim's response.
    pub token: Token,
    /// The lease's new duration from now on. A heartbeat never shortens a lease. Default: the duration from the claim.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<DurationMs>", extend("minimum" = LEASE_MS.start(), "maximum" = LEASE_MS.end()))]
    pub lease_ms: Option<u64>,
    /// The job's progress: any JSON, up to 256 KiB.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub progress: Option<Box<RawValue>>,
}

impl HeartbeatRequest {
    /// Reads a body with `items`, or with the fields of a single item.
    pub fn parse(body: &[u8]) -> Result<Self, ApiError> {
        report(body, |mut fields| {
            fields.alias("node_id", "worker_id")?;
            let node_id = fields.name("node_id", WorkerId::parse)?;
            let wait_ms = fields.duration_ms("wait_ms", 0..=WAIT_MS_MAX)?;
            if node_id.is_none() && wait_ms.is_some_and(|wait_ms| wait_ms > 0) {
                return Err(missing("node_id", "the worker's name with `wait_ms`"));
            }
            let Some(items) = fields.items("items")? else {
                return Ok(Self {
                    node_id,
                    items: vec![HeartbeatItem::from_fields(fields)?],
                    wait_ms,
                });
            };
            fields.finish_of::<Self>()?;
            let items = items.into_iter().enumerate().map(|(index, raw)| {
                let item = Fields::from_raw(raw).and_then(HeartbeatItem::from_fields);
                item.map_err(|problem| problem.at("items", index))
            });
            Ok(Self { node_id, items: items.collect::<Result<_, _>>()?, wait_ms })
        })
    }
}

impl HeartbeatItem {
    fn from_fields(mut fields: Fields<'_>) -> Result<Self, ApiError> {
        let item = Self {
            work_id: work_id(&mut fields)?,
            token: fields.token()?,
            lease_ms: fields.duration_ms("lease_ms", LEASE_MS)?,
            progress: json(&mut fields, "progress")?,
        };
        finish::<Self>(fields).map(|()| item)
    }
}

/// The response to `heartbeat`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HeartbeatResponse {
    /// One result for each lease, in the same order.
    pub items: Vec<HeartbeatResult>,
    /// Whether the worker should stop claiming jobs.
    pub drain: bool,
    /// With `wait_ms`: the jobs that the worker lost while the call waited, including jobs that weren't in `items`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost: Option<Vec<HeartbeatResult>>,
    /// The revision of this response.
    pub rev: Rev,
}

/// The result for a lease.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Beaten")]
pub struct HeartbeatResult {
    /// The job's id.
    pub work_id: JobId,
    /// The token from the request.
    pub token: Token,
    /// The state of the lease.
    pub status: HeartbeatStatus,
    /// After `extended`: how long the lease lasts from the time when the call arrived, in ms.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease_expires_in_ms: Option<u64>,
}

/// The state of a lease after a heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "BeatStatus")]
pub enum HeartbeatStatus {
    /// The worker still holds the job.
    Extended,
    /// The worker no longer holds the job: stop it, and write nothing more.
    Lost,
    /// The job was cancelled: stop it.
    CancelRequested,
}

#[cfg(test)]
mod tests;
