//! Paces the retries of SDKs.
//!
//! By default, an SDK makes three attempts, and pauses for at most 150 ms in total unless a response asks for more. So the
//! first pause is the error's own, and later pauses are as long as SDKs allow.

use hyper::{HeaderMap, StatusCode, header::HeaderName};

use crate::http::reply::Response;

/// How long an SDK should pause before its next attempt, ms.
pub(super) const X_AMZ_RETRY_AFTER: HeaderName = HeaderName::from_static("x-amz-retry-after");
/// The longest pause that SDKs accept.
const PAUSE_MAX_MS: u64 = 5_000;

/// An SDK's count of its attempts at one call.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SdkAttempt {
    /// The first attempt is 1.
    number: u32,
    /// Older SDKs omit it from the first attempt.
    max: Option<u32>,
}

impl SdkAttempt {
    /// Reads a header such as `amz-sdk-request: attempt=2; max=3`.
    pub(crate) fn from_headers(headers: &HeaderMap) -> Option<Self> {
        let header = headers.get("amz-sdk-request")?.to_str().ok()?;
        let field = |prefix: &str| {
            let value = header.split(';').find_map(|field| field.trim().strip_prefix(prefix))?;
            value.parse::<u32>().ok()
        };
        Some(Self { number: field("attempt=")?, max: field("max=") })
    }

    pub(super) fn may_be_last(self) -> bool {
        self.max.is_none_or(|max| self.number >= max)
    }

    /// Asks for the longest pause if a retry has failed too.
    pub(crate) fn extend_pause(self, response: &mut Response) {
        if self.number > 1 && response.status() == StatusCode::SERVICE_UNAVAILABLE {
            response.headers_mut().insert(X_AMZ_RETRY_AFTER, PAUSE_MAX_MS.into());
        }
    }
}
