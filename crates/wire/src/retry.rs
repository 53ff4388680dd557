//! `retry`: one finished job, or several of a queue.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use state::{JobId, JobState, QueueName, RETRY_MAX, RequestId, Rev, StepName};

use super::{
    ApiError, Done,
    fields::{Fields, missing},
};

/// The default `limit` of a retry.
const LIMIT_DEFAULT: u32 = 100;
const TERMINAL: &str = "\"completed\", \"failed\", \"cancelled\" or \"expired\"";

/// `POST /work/retry`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
#[expect(clippy::struct_excessive_bools, reason = "they are the fields of the request")]
pub struct RetryRequest {
    /// The jobs to retry.
    #[serde(flatten)]
    pub which: Retried,
    /// With `work_id`: runs the job without waiting for its dependencies, also if an earlier retry left it `blocked`. Default:
    /// `false`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub ignore_dependencies: bool,
    /// With `work_id`: forgets the job's steps, checkpoint and waits. Default: `false`, so the job resumes.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub fresh: bool,
    /// With `work_id`: forgets this step or wait, and all that the job saved later.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from: Option<StepName>,
    /// With `work_id`: runs these failed steps, and the unsuccessful children of these sets, again. All other outcomes stay.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(min = 1))]
    pub only: Vec<StepName>,
    /// With `work_id`: retries even a completed job, or if that could undo a refund or another compensation. Default: `false`,
    /// so such a retry gets `wrong_state` with `details.field` set to `force`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
    /// Whether the call only shows what it would do. Default: `false`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
    /// Makes the call safe to retry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request_id: Option<RequestId>,
}

/// The jobs of a retry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(untagged)]
pub enum Retried {
    /// One job.
    Job {
        /// The job to retry.
        work_id: JobId,
    },
    /// Jobs of a queue.
    Jobs(RetriedJobs),
}

/// Finished jobs of a queue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(extend("required" = ["queue"]))]
pub struct RetriedJobs {
    /// The queue whose jobs to retry, the oldest first.
    pub queue: QueueName,
    /// The state of the jobs to retry. Default: `failed`.
    pub state: JobState,
    /// The maximum number of jobs to retry. Default: 100.
    #[schemars(range(min = 1, max = RETRY_MAX))]
    pub limit: u32,
}

impl RetryRequest {
    /// Reads a body: `work_id`, or `queue` with `state` and `limit`.
    pub fn parse(body: &[u8]) -> Result<Self, ApiError> {
        let mut fields = Fields::from_body(body)?;
        let has_only = fields.rest().any(|(name, value)| name == "only" && value != "null");
        let request = Self {
            which: Retried::from_fields(&mut fields)?,
            ignore_dependencies: fields
                .value("ignore_dependencies", "true or false")?
                .unwrap_or(false),
            fresh: fields.value("fresh", "true or false")?.unwrap_or(false),
            from: fields.name("from", StepName::parse)?,
            only: fields.names("only", StepName::parse)?,
            force: fields.value("force", "true or false")?.unwrap_or(false),
            dry_run: fields.value("dry_run", "true or false")?.unwrap_or(false),
            request_id: fields.request_id()?,
        };
        let modes =
            [("fresh", request.fresh), ("from", request.from.is_some()), ("only", has_only)];
        let mut modes = modes.into_iter().filter(|entry| entry.1).map(|entry| entry.0);
        match (modes.next(), modes.next()) {
            (Some(first), Some(second)) => {
                let reason = format!("can't be combined with `{first}`; send one of them");
                return Err(ApiError::invalid(second, reason));
            }
            (Some(mode), _) if matches!(request.which, Retried::Jobs(_)) => {
                return Err(ApiError::invalid(mode, "requires `work_id`"));
            }
            _ if request.force && matches!(request.which, Retried::Jobs(_)) => {
                return Err(ApiError::invalid("force", "requires `work_id`"));
            }
            _ if has_only && request.only.is_empty() => {
                return Err(ApiError::invalid("only", "must have at least one name"));
            }
            _ => {}
        }
        if request.ignore_dependencies && matches!(request.which, Retried::Jobs(_)) {
            return Err(ApiError::invalid(
                "ignore_dependencies",
                "requires `work_id`; for many jobs, use `POST /work/bulk`",
            ));
        }
        fields.finish_of::<Self>().map(|()| request)
    }
}

impl Retried {
    fn from_fields(fields: &mut Fields<'_>) -> Result<Self, ApiError> {
        if let Some(work_id) = fields.name("work_id", JobId::parse)? {
            if let Some(field) = ["queue", "state", "limit"].iter().find(|name| fields.has(name)) {
                let reason = "can't be combined with `work_id`; send one of them";
                return Err(ApiError::invalid(field, reason));
            }
            return Ok(Self::Job { work_id });
        }
        let queue = fields.name("queue", QueueName::parse)?;
        let hint = "the job's id, or `queue` to retry jobs of a queue";
        Ok(Self::Jobs(RetriedJobs {
            queue: queue.ok_or_else(|| missing("work_id", hint))?,
            state: terminal(fields)?.unwrap_or(JobState::Failed),
            limit: limit(fields)?.unwrap_or(LIMIT_DEFAULT),
        }))
    }
}

fn terminal(fields: &mut Fields<'_>) -> Result<Option<JobState>, ApiError> {
    let state = fields.value::<JobState>("state", TERMINAL)?;
    match state {
        Some(state) if !state.is_terminal() => {
            Err(ApiError::invalid("state", format!("must be {TERMINAL}")))
        }
        state => Ok(state),
    }
}

fn limit(fields: &mut Fields<'_>) -> Result<Option<u32>, ApiError> {
    let limit = fields.integer("limit", 1..=u64::from(RETRY_MAX))?;
    Ok(limit.map(|limit| limit.try_into().expect("the range was checked")))
}

/// The response to `retry`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RetryResponse {
    /// `retried`, even if there was no job to retry.
    pub status: Done,
    /// How many jobs were retried, or would be.
    pub count: usize,
    /// The ids of these jobs, the oldest first.
    pub work_ids: Vec<JobId>,
    /// Whether the call only showed what it would do.
    pub dry_run: bool,
    /// `true` if the queue has more jobs in that state, because of `limit` or because the queue is full.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub more: bool,
    /// How many jobs can't be retried, for example because a dependency expired and is gone. Retry one by its id to see the reason.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub skipped: Option<usize>,
    /// `true` if an earlier call already did this; absent otherwise.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub duplicate: bool,
    /// The revision of this response.
    pub rev: Rev,
}

#[cfg(test)]
mod tests;
