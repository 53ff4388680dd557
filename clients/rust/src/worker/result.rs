//! A function's return value, as a completion reports it.

use serde::Serialize;
use serde_json::value::RawValue;

use crate::wire::{RESULT_BYTES_MAX, to_json};

/// The result of a job that has succeeded.
#[derive(Debug, Clone)]
pub(super) enum JobResult {
    None,
    Value(Box<RawValue>),
    /// The value can't be stored, for this reason. The job completes anyway, so that its work isn't repeated.
    Omitted(String),
}

impl JobResult {
    pub(super) fn from_value(value: &impl Serialize) -> Self {
        match to_json(value) {
            Ok(json) if json.get().len() <= RESULT_BYTES_MAX => Self::Value(json),
            Ok(json) => Self::Omitted(format!(
                "it has {} bytes, and the limit is {RESULT_BYTES_MAX}. Store it elsewhere, and return its address",
                json.get().len()
            )),
            Err(error) => Self::Omitted(format!("it isn't JSON: {error}")),
        }
    }
}
