//! Workflows: the errors of steps, messages, sleeps that end early, and restarts.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use state::{
    JobId, MAX_ATTEMPTS_MAX, Rev, SAVED_VALUE_BYTES_MAX, StepName, Token, WAIT_TIMEOUT_MS_MAX,
};

use super::{
    ApiError,
    fields::{Fields, missing},
    jobs::work_id,
    saved::name,
    schema::with_worker,
    settle::{finish, report},
    text,
};

/// The most topics of one wait.
pub const TOPICS_MAX: usize = 16;
/// The part of a step's error message that is saved, bytes.
pub const STEP_ERROR_BYTES_MAX: usize = 1024;
/// The same for the error's type.
const ERROR_TYPE_BYTES_MAX: usize = 256;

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
    pub(super) fn from_raw(raw: &RawValue) -> Result<Self, ApiError> {
        let mut fields = Fields::from_raw(raw)?;
        let kind = text::cut(fields.text("type").unwrap_or_default(), ERROR_TYPE_BYTES_MAX);
        let message = text::cut(fields.text("message").unwrap_or_default(), STEP_ERROR_BYTES_MAX);
        let attempt = fields.integer("attempt", 1..=MAX_ATTEMPTS_MAX.into())?;
        let is_final = fields.value("final", "true or false")?.unwrap_or(false);
        let retry_in_ms = fields.duration_ms("retry_in_ms", 0..=WAIT_TIMEOUT_MS_MAX)?;
        fields.finish_of::<Self>()?;
        let attempt = attempt.and_then(|attempt| attempt.try_into().ok());
        let attempt = attempt.ok_or_else(|| missing("attempt", "the step's attempt, from 1"))?;
        Ok(Self { kind, message, attempt, is_final, retry_in_ms })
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
        let mut fields = Fields::from_body(body)?;
        let (work_id, topic) = (work_id(&mut fields)?, fields.name("topic", StepName::parse)?);
        let (value, key) = (optional_value(&mut fields)?, fields.name("key", StepName::parse)?);
        fields.finish_of::<Self>()?;
        let topic = topic.ok_or_else(|| missing("topic", "the message's topic"))?;
        Ok(Self { work_id, topic, value, key })
    }
}

fn optional_value(fields: &mut Fields<'_>) -> Result<Option<Box<RawValue>>, ApiError> {
    match fields.raw("value") {
        Some(value) if value.get().len() > SAVED_VALUE_BYTES_MAX => {
            Err(ApiError::too_large("value", value.get().len(), SAVED_VALUE_BYTES_MAX))
        }
        value => Ok(value.map(ToOwned::to_owned)),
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

/// `POST /work/wake`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct WakeRequest {
    /// The job's id.
    pub work_id: JobId,
    /// The name of a sleep that the job has reached.
    pub name: StepName,
}

impl WakeRequest {
    /// Reads a body.
    pub fn parse(body: &[u8]) -> Result<Self, ApiError> {
        let mut fields = Fields::from_body(body)?;
        let request = Self { work_id: work_id(&mut fields)?, name: name(&mut fields)? };
        fields.finish_of::<Self>().map(|()| request)
    }
}

/// The response to `wake`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WakeResponse {
    /// The job's id.
    pub work_id: JobId,
    /// Whether an earlier call has already ended the sleep.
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
