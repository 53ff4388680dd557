//! Workflows: the fields that they add to the calls of other jobs, messages, and restarts.
//!
//! Programs build the older requests with struct literals, so those get no new fields. The types here wrap them.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::{
    ApiError, FailRequest, SaveRequest, SaveTarget, SavedQuery, StartRequest, WaitRequest,
    fields::{Fields, missing},
    jobs::work_id,
    saved::{optional_value, parameters},
    schema::{DurationMs, with_worker},
    settle::{finish, report},
    text,
};
use crate::queue::{JobId, MAX_ATTEMPTS_MAX, Rev, StepName, Token, WAIT_TIMEOUT_MS_MAX};

/// The most topics of one wait.
pub const TOPICS_MAX: usize = 16;
/// The part of a step's error message that is saved, bytes.
pub const STEP_ERROR_BYTES_MAX: usize = 1024;
/// The same for the error's type.
const ERROR_TYPE_BYTES_MAX: usize = 256;

fn flag(fields: &mut Fields<'_>, name: &str) -> Result<bool, ApiError> {
    Ok(fields.value(name, "true or false")?.unwrap_or(false))
}

fn requires(field: &str, other: &str) -> ApiError {
    ApiError::invalid(field, format!("requires {other}"))
}

/// The query of `GET /work/saved/{work_id}`.
#[derive(Debug, Clone, Default, PartialEq, Eq, JsonSchema)]
#[schemars(rename = "SavedQuery")]
pub struct WorkflowSavedQuery {
    /// The parameters for any job.
    #[serde(flatten)]
    pub query: SavedQuery,
    /// Also returns `errors`, `order`, `restarts` and `step_attempts`. Default: `false`.
    #[serde(default)]
    pub workflow: bool,
}

impl WorkflowSavedQuery {
    /// Reads a query.
    pub fn parse(query: Option<&str>) -> Result<Self, ApiError> {
        let parameters = parameters(query)?;
        let mut fields = Fields::of_parameters(&parameters)?;
        let workflow = fields.boolean_parameter("workflow")?.unwrap_or(false);
        let query = SavedQuery::of_fields(&mut fields)?;
        fields.finish_of::<Self>().map(|()| Self { query, workflow })
    }
}

/// `POST /work/save`.
#[derive(Debug, Clone, Serialize, JsonSchema)]
#[schemars(rename = "SaveRequest")]
pub struct WorkflowSaveRequest {
    /// The fields for any job. With `error`, the value is `null`.
    #[serde(flatten)]
    pub request: SaveRequest,
    /// Whether the step belongs to a workflow. A new outcome then resets the job's attempts, and the response doesn't echo the
    /// value. Default: `false`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub workflow: bool,
    /// With `workflow` and a null `value`: the error of the step's latest attempt. A later value replaces it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<SavedError>,
}

impl WorkflowSaveRequest {
    /// Reads a body.
    pub fn parse(body: &[u8]) -> Result<Self, ApiError> {
        report(body, |mut fields| {
            let workflow = flag(&mut fields, "workflow")?;
            let error = fields.raw("error").filter(|raw| raw.get() != "null");
            let error =
                error.map(SavedError::of_raw).transpose().map_err(|it| it.inside("error"))?;
            if error.is_some() && !fields.has("value") {
                fields.insert("value", RawValue::NULL)?;
            }
            let request = SaveRequest::of_fields::<Self>(fields)?;
            if workflow && !matches!(request.target, SaveTarget::Step { .. }) {
                return Err(requires(
                    "workflow",
                    "`step`; a workflow restarts instead of saving checkpoints",
                ));
            }
            if error.is_some() && (!workflow || request.value.get() != "null") {
                return Err(requires("error", "`\"workflow\": true` and a null `value`"));
            }
            Ok(Self { request, workflow, error })
        })
    }
}

/// The error of a step's latest attempt.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SavedError {
    /// The error's type, such as the name of an exception class. The first 256 bytes are saved.
    #[serde(rename = "type")]
    pub kind: String,
    /// The error's message. The first 1 KiB is saved.
    pub message: String,
    /// The number of the step's attempt, from 1. Saving a known attempt again has no effect, unless that makes it final.
    #[schemars(range(min = 1, max = MAX_ATTEMPTS_MAX))]
    pub attempt: u32,
    /// Whether the step gets no further attempt.
    #[serde(rename = "final")]
    pub is_final: bool,
    /// Unless `final`: the time until the step's next attempt. Default: the job's `backoff`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_in_ms: Option<u64>,
}

impl SavedError {
    fn of_raw(raw: &RawValue) -> Result<Self, ApiError> {
        let mut fields = Fields::of_raw(raw)?;
        let kind = text::cut(fields.text("type").unwrap_or_default(), ERROR_TYPE_BYTES_MAX);
        let message = text::cut(fields.text("message").unwrap_or_default(), STEP_ERROR_BYTES_MAX);
        let attempt = fields.integer("attempt", 1..=MAX_ATTEMPTS_MAX.into())?;
        let is_final = flag(&mut fields, "final")?;
        let retry_in_ms = fields.duration_ms("retry_in_ms", 0..=WAIT_TIMEOUT_MS_MAX)?;
        fields.finish_of::<Self>()?;
        let attempt = attempt.and_then(|it| it.try_into().ok());
        let attempt = attempt.ok_or_else(|| missing("attempt", "the step's attempt, from 1"))?;
        Ok(Self { kind, message, attempt, is_final, retry_in_ms })
    }
}

/// `POST /work/wait`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(rename = "WaitRequest")]
pub struct WorkflowWaitRequest {
    /// The fields for any job.
    #[serde(flatten)]
    pub request: WaitRequest,
    /// Whether the job is a workflow. The wait's end then resets the job's attempts, and comes last in its `order`. Default:
    /// `false`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub workflow: bool,
    /// With `workflow`: waits for the oldest message of these topics instead of a signal. The response's `value` is then
    /// `{"topic", "value"}`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(min = 1, max = TOPICS_MAX))]
    pub topics: Vec<StepName>,
    /// With `topics`: whether a timeout makes the job reject further messages. Default: `false`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub close: bool,
    /// With `workflow`: wakes the job after this time even if the wait isn't over, so that it can retry a step.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<DurationMs>")]
    pub wake_in_ms: Option<u64>,
}

impl WorkflowWaitRequest {
    /// Reads a body.
    pub fn parse(body: &[u8]) -> Result<Self, ApiError> {
        let mut fields = Fields::of_body(body)?;
        let has_topics = fields.rest().any(|(name, value)| name == "topics" && value != "null");
        let wait = Self {
            workflow: flag(&mut fields, "workflow")?,
            topics: fields.names("topics", StepName::parse)?,
            close: flag(&mut fields, "close")?,
            wake_in_ms: fields.duration_ms("wake_in_ms", 0..=WAIT_TIMEOUT_MS_MAX)?,
            request: WaitRequest::of_fields::<Self>(fields)?,
        };
        if has_topics && !(1..=TOPICS_MAX).contains(&wait.topics.len()) {
            return Err(ApiError::invalid("topics", format!("must have 1 to {TOPICS_MAX} names")));
        }
        if !wait.workflow && (has_topics || wait.wake_in_ms.is_some()) {
            let field = if has_topics { "topics" } else { "wake_in_ms" };
            return Err(requires(field, "`\"workflow\": true`"));
        }
        if wait.close && !has_topics {
            return Err(requires("close", "`topics`"));
        }
        Ok(wait)
    }
}

/// `POST /work/start`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(rename = "StartRequest")]
pub struct WorkflowStartRequest {
    /// The fields for any job.
    #[serde(flatten)]
    pub request: StartRequest,
    /// `true` before a workflow acts on an outcome that the cluster had no space for, and `false` once all are saved. If the
    /// attempt ends in between without completing or restarting the job, the job fails.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unsaved: Option<bool>,
}

impl WorkflowStartRequest {
    /// Reads a body.
    pub fn parse(body: &[u8]) -> Result<Self, ApiError> {
        report(body, |mut fields| {
            let request = StartRequest { work_id: work_id(&mut fields)?, token: fields.token()? };
            let unsaved = fields.value("unsaved", "true or false")?;
            finish::<Self>(fields).map(|()| Self { request, unsaved })
        })
    }
}

/// `POST /work/fail`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(rename = "FailRequest")]
pub struct WorkflowFailRequest {
    /// The fields for any job.
    #[serde(flatten)]
    pub request: FailRequest,
    /// The failed steps and the sets of children whose outcomes a workflow hasn't acted on. If this attempt is the last, a retry
    /// or a move back runs these steps and the unsuccessful children again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub forget: Vec<StepName>,
    /// Whether the job's process was killed. The attempt then doesn't count if it saved something new. `"retry": false` and a
    /// delay override this. Default: `false`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub interrupted: bool,
}

impl WorkflowFailRequest {
    pub(super) fn of_fields(mut fields: Fields<'_>) -> Result<Self, ApiError> {
        Ok(Self {
            forget: fields.names("forget", StepName::parse)?,
            interrupted: flag(&mut fields, "interrupted")?,
            request: FailRequest::of_fields::<Self>(fields)?,
        })
    }
}

/// `POST /work/send`.
#[derive(Debug, Clone, Serialize, JsonSchema)]
pub struct SendRequest {
    /// The job's id.
    pub work_id: JobId,
    /// The message's topic.
    pub topic: StepName,
    /// Any JSON, up to 256 KiB. Default: `null`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<Box<RawValue>>,
    /// Makes the call safe to retry: the job ignores a message with one of its last 1,000 keys.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<StepName>,
}

impl SendRequest {
    /// Reads a body.
    pub fn parse(body: &[u8]) -> Result<Self, ApiError> {
        let mut fields = Fields::of_body(body)?;
        let (work_id, topic) = (work_id(&mut fields)?, fields.name("topic", StepName::parse)?);
        let (value, key) = (optional_value(&mut fields)?, fields.name("key", StepName::parse)?);
        fields.finish_of::<Self>()?;
        let topic = topic.ok_or_else(|| missing("topic", "the message's topic"))?;
        Ok(Self { work_id, topic, value, key })
    }
}

/// The response to `send`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SendResponse {
    /// The job's id.
    pub work_id: JobId,
    /// Whether the job already knew the key, and so ignored the message.
    pub duplicate: bool,
    /// The revision of this response.
    pub rev: Rev,
}

/// `POST /work/restart`.
#[derive(Debug, Clone, Serialize, JsonSchema)]
#[schemars(transform = with_worker, extend("required" = ["work_id", "token"]))]
pub struct RestartRequest {
    /// The job's id.
    pub work_id: JobId,
    /// The token from the claim's response.
    pub token: Token,
    /// The checkpoint with which the job starts again: any JSON, up to 256 KiB. A larger value fails the job. Default: `null`.
    pub value: Box<RawValue>,
}

impl RestartRequest {
    /// Reads a body.
    pub fn parse(body: &[u8]) -> Result<Self, ApiError> {
        report(body, |mut fields| {
            let (work_id, token) = (work_id(&mut fields)?, fields.token()?);
            let value = fields.raw("value").unwrap_or(RawValue::NULL).to_owned();
            finish::<Self>(fields).map(|()| Self { work_id, token, value })
        })
    }
}

/// A step whose latest attempt has failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FailedStep {
    /// Its name.
    pub name: StepName,
    /// Its error.
    #[serde(flatten)]
    pub error: SavedError,
    /// Whether a retry of the job would run the step again. Otherwise the job gets the same error again.
    pub reruns: bool,
    /// When the error was saved, in ms since the Unix epoch.
    pub saved_at_ms: u64,
}

/// A message that the job hasn't received.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UnreadMessage {
    /// Its topic.
    pub topic: StepName,
    /// The size of its value, bytes.
    pub bytes: usize,
    /// When it was sent, in ms since the Unix epoch.
    pub sent_at_ms: u64,
}
