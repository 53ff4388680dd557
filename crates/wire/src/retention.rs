//! How long the cluster keeps finished jobs and their ids.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use state::{RETENTION_MS_MAX, RETENTION_MS_MIN, RequestId, Rev};

use super::{
    ApiError,
    fields::{Fields, missing},
};

/// `PUT /retention`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct SetRetentionRequest {
    /// How long finished jobs stay, in ms. It also applies to jobs that have already finished.
    #[schemars(range(min = RETENTION_MS_MIN, max = RETENTION_MS_MAX))]
    pub retention_ms: u64,
    /// Whether existing ids are forgotten within the new `id_retention_ms`. Otherwise they keep their deadlines.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub shorten_ids: bool,
    /// Makes the call safe to retry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request_id: Option<RequestId>,
}

impl SetRetentionRequest {
    /// Reads a body.
    pub fn parse(body: &[u8]) -> Result<Self, ApiError> {
        let mut fields = Fields::from_body(body)?;
        let retention_ms =
            fields.duration_ms("retention_ms", RETENTION_MS_MIN..=RETENTION_MS_MAX)?;
        let shorten_ids = fields.value("shorten_ids", "true or false")?.unwrap_or_default();
        let request_id = fields.request_id()?;
        fields.finish_of::<Self>()?;
        let retention_ms =
            retention_ms.ok_or_else(|| missing("retention_ms", r#"a duration such as "10m""#))?;
        Ok(Self { retention_ms, shorten_ids, request_id })
    }
}

/// The response to `GET` and `PUT /retention`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RetentionResponse {
    /// How long a finished job stays, in ms.
    pub retention_ms: u64,
    /// For how long after a job has finished, an add with its id enqueues nothing, in ms.
    pub id_retention_ms: u64,
    /// The number of ids whose jobs have been removed.
    pub tombstones: u64,
    /// Their approximate memory on each server, in bytes.
    pub tombstone_bytes: u64,
    /// The revision of this response.
    pub rev: Rev,
}
