//! The header `X-Queue-If-Version`, with which a change says what it expects of its job, queue or schedule.

use hyper::header::HeaderValue;
use state::{Precondition, RecordVersion};
use wire::ApiError;

const FIELD: &str = "X-Queue-If-Version";

pub(super) fn parse_header(header: Option<&HeaderValue>) -> Result<Option<Precondition>, ApiError> {
    let Some(header) = header else { return Ok(None) };
    let text = header.to_str().unwrap_or_default();
    if text == "none" {
        return Ok(Some(Precondition::Absent));
    }

    match u64::from_str_radix(text, 16) {
        Ok(version) if text.len() == 16 => Ok(Some(Precondition::Has(RecordVersion(version)))),
        _ => {
            Err(ApiError::invalid(FIELD, "must be the `X-Queue-Version` of a response, or `none`"))
        }
    }
}

/// If a call ignored the header, its client would believe that the change was checked.
pub(super) fn unsupported() -> ApiError {
    let reason = "is only for a retry, change or discard of one job, a queue's settings, and a schedule's change or deletion";
    ApiError::invalid(FIELD, reason)
}
