//! Discarding finished jobs, and limiting the number of failed ones.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use state::{JobId, LIMIT_MAX, Patch, QueueName, RETRY_MAX, RequestId, Rev};

use super::{
    ApiError,
    fields::{Fields, missing},
    queues::{is_kept, patch},
    schema::Setting,
};

/// The default `limit` of a discard.
const LIMIT_DEFAULT: u32 = 100;

/// `POST /work/discard`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct DiscardRequest {
    /// The jobs to discard.
    #[serde(flatten)]
    pub which: Discarded,
    /// Makes the call safe to retry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request_id: Option<RequestId>,
}

/// The jobs that a discard erases.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(untagged)]
pub enum Discarded {
    /// One finished job.
    Job {
        /// The finished job to erase. It may be in the archive.
        work_id: JobId,
    },
    /// Failed jobs of a queue.
    Jobs(DiscardedJobs),
}

/// Failed jobs of a queue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(extend("required" = ["queue"]))]
pub struct DiscardedJobs {
    /// The queue whose failed jobs to discard, the oldest first.
    pub queue: QueueName,
    /// The maximum number of failed jobs to discard. Default: 100.
    #[schemars(range(min = 1, max = RETRY_MAX))]
    pub limit: u32,
}

impl DiscardRequest {
    /// Reads a body: `work_id`, or `queue` with `limit`.
    pub fn parse(body: &[u8]) -> Result<Self, ApiError> {
        let mut fields = Fields::from_body(body)?;
        let request =
            Self { which: Discarded::from_fields(&mut fields)?, request_id: fields.request_id()? };
        fields.finish_of::<Self>().map(|()| request)
    }
}

impl Discarded {
    fn from_fields(fields: &mut Fields<'_>) -> Result<Self, ApiError> {
        if let Some(work_id) = fields.name("work_id", JobId::parse)? {
            if let Some(field) = ["queue", "limit"].iter().find(|name| fields.has(name)) {
                let reason = "can't be combined with `work_id`; send one of them";
                return Err(ApiError::invalid(field, reason));
            }
            return Ok(Self::Job { work_id });
        }
        let queue = fields.name("queue", QueueName::parse)?;
        let hint = "the job's id, or `queue` to discard failed jobs of a queue";
        let queue = queue.ok_or_else(|| missing("work_id", hint))?;
        let limit = fields.integer("limit", 1..=u64::from(RETRY_MAX))?;
        let limit = limit.map(|limit| limit.try_into().expect("the range was checked"));
        Ok(Self::Jobs(DiscardedJobs { queue, limit: limit.unwrap_or(LIMIT_DEFAULT) }))
    }
}

/// The response to `discard`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DiscardResponse {
    /// `discarded`, even if there was no such job.
    pub status: String,
    /// How many jobs were erased.
    pub count: u64,
    /// `true` if the queue has more failed jobs.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub more: bool,
    /// The servers whose archives couldn't be searched for the job.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unsearched: Vec<String>,
    /// `true` if an earlier call already did this; absent otherwise.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub duplicate: bool,
    /// The revision of this response.
    pub rev: Rev,
}

/// `PUT /dead-letters`. Absent fields keep their values. `null` removes a limit.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct SetDeadLettersRequest {
    /// The maximum number of failed jobs to keep for longer than an hour.
    #[serde(skip_serializing_if = "is_kept", serialize_with = "patch")]
    #[schemars(with = "Setting<u64>", extend("minimum" = 0, "maximum" = LIMIT_MAX))]
    pub max_jobs: Patch<u64>,
    /// The maximum size of these failed jobs, in bytes: payloads, results and errors.
    #[serde(skip_serializing_if = "is_kept", serialize_with = "patch")]
    #[schemars(with = "Setting<u64>", extend("minimum" = 0, "maximum" = LIMIT_MAX))]
    pub max_bytes: Patch<u64>,
    /// Makes the call safe to retry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request_id: Option<RequestId>,
}

impl SetDeadLettersRequest {
    /// Reads a body.
    pub fn parse(body: &[u8]) -> Result<Self, ApiError> {
        let mut fields = Fields::from_body(body)?;
        let request = Self {
            max_jobs: fields
                .patch("max_jobs", |fields| fields.integer("max_jobs", 0..=LIMIT_MAX))?,
            max_bytes: fields
                .patch("max_bytes", |fields| fields.integer("max_bytes", 0..=LIMIT_MAX))?,
            request_id: fields.request_id()?,
        };
        fields.finish_of::<Self>().map(|()| request)
    }
}

/// The response to `GET` and `PUT /dead-letters`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DeadLettersResponse {
    /// The maximum number of failed jobs that are kept for longer than an hour; `null`: no limit.
    pub max_jobs: Option<u64>,
    /// The maximum size of these failed jobs, in bytes; `null`: no limit.
    pub max_bytes: Option<u64>,
    /// How many failed jobs are older than an hour.
    pub jobs: u64,
    /// Their size in bytes, mostly payloads, results and errors.
    pub bytes: u64,
    /// How many failed jobs were ever dropped because of these limits.
    pub dropped: u64,
    /// The revision of this response.
    pub rev: Rev,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_discard_is_about_one_job_or_a_queue() {
        let which =
            |body: &str| DiscardRequest::parse(body.as_bytes()).map(|request| request.which);
        let job = Discarded::Job { work_id: JobId::parse("j").unwrap() };
        assert_eq!(which(r#"{"work_id":"j"}"#).unwrap(), job);
        let queue = QueueName::parse("q").unwrap();
        let jobs = Discarded::Jobs(DiscardedJobs { queue, limit: LIMIT_DEFAULT });
        assert_eq!(which(r#"{"queue":"q"}"#).unwrap(), jobs);
        for (body, field) in [
            ("{}", "work_id"),
            (r#"{"work_id":"j","queue":"q"}"#, "queue"),
            (r#"{"queue":"q","limit":0}"#, "limit"),
            (r#"{"queue":"q","state":"failed"}"#, "state"),
        ] {
            let error = serde_json::to_string(&which(body).unwrap_err()).unwrap();
            assert!(error.contains(&format!(r#""field":"{field}""#)), "{body}: {error}");
        }
    }
}
