//! What an endpoint's reply means for the job.

use std::time::{Duration, SystemTime};

use hyper::{
    HeaderMap, StatusCode,
    header::{CONTENT_TYPE, RETRY_AFTER},
};
use serde_json::value::RawValue;

use super::{
    result::ScanResult, secrets::StreamMasker, settlement::Settlement, terminal::OutputTail,
};
use crate::wire::RESULT_BYTES_MAX;

/// How much of a body to keep in a job's error, bytes.
const ERROR_BYTES_MAX: usize = 4 << 10;
/// The range of `Retry-After`. Without a minimum, an endpoint could make its worker spin.
const RETRY_AFTER_MIN: Duration = Duration::from_secs(1);
const RETRY_AFTER_MAX: Duration = Duration::from_hours(1);

/// An endpoint's reply, as far as it has arrived.
#[derive(Debug)]
pub(super) struct EndpointReply {
    status: StatusCode,
    headers: HeaderMap,
    body: Vec<u8>,
    /// Whether the body is longer than the part that is kept.
    is_cut: bool,
}

impl EndpointReply {
    pub(super) fn new(status: StatusCode, headers: HeaderMap) -> Self {
        Self { status, headers, body: vec![], is_cut: false }
    }

    pub(super) fn is_success(&self) -> bool {
        self.status.is_success()
    }

    /// Whether more of the body is of any use.
    pub(super) fn has_space(&self) -> bool {
        !self.is_cut
    }

    /// Takes the next piece of the body.
    pub(super) fn take(&mut self, piece: &[u8]) {
        let bytes_max = if self.is_success() { RESULT_BYTES_MAX } else { ERROR_BYTES_MAX };
        let free_bytes = bytes_max - self.body.len();
        self.is_cut |= piece.len() > free_bytes;
        self.body.extend_from_slice(&piece[..piece.len().min(free_bytes)]);
    }

    /// How to settle the job. `mask` is only called for an error, which may repeat a secret.
    pub(super) fn settlement(
        &self,
        now: SystemTime,
        mask: impl FnOnce() -> StreamMasker,
    ) -> Settlement {
        match (self.status.as_u16(), self.retry_after(now)) {
            (200..=299, _) => Settlement::of_result(self.result()),
            (status @ (429 | 503), Some(delay)) => {
                let why = format!("HTTP {status}, retry after {} s", delay.as_secs());
                Settlement::Postpone { delay, why }
            }
            (410 | 422, _) => Settlement::FailForGood(self.error(mask())),
            _ => Settlement::Fail(self.error(mask())),
        }
    }

    fn result(&self) -> ScanResult {
        if self.is_cut {
            return ScanResult::nothing(format!(
                "it has no result, because the reply has more than {RESULT_BYTES_MAX} bytes: write the result to a file or a \
                 store, and reply with its location"
            ));
        }
        let kind = self.headers.get(CONTENT_TYPE).and_then(|kind| kind.to_str().ok());
        let is_meant = !self.body.is_empty() && kind.is_some_and(|kind| kind.contains("json"));
        match serde_json::from_slice::<Box<RawValue>>(&self.body) {
            Ok(result) => ScanResult { result: Some(result), problem: None },
            Err(why) if is_meant => ScanResult::nothing(format!(
                "it has no result, because the reply isn't JSON ({why})"
            )),
            Err(_) => ScanResult::default(),
        }
    }

    fn error(&self, mut mask: StreamMasker) -> String {
        let mut body = OutputTail::new(ERROR_BYTES_MAX);
        body.take(&mask.take(&self.body));
        // The end of a body that was cut may be the beginning of a secret.
        if !self.is_cut {
            body.take(&mask.rest());
        }
        format!("HTTP {}\n{}", self.status.as_u16(), body.end()).trim_end().to_owned()
    }

    /// The time in `Retry-After`, which has seconds or a date (RFC 9110 §10.2.3). Real servers also send fractions of a
    /// second, and dates whose zone is a number.
    fn retry_after(&self, now: SystemTime) -> Option<Duration> {
        let text = self.headers.get(RETRY_AFTER)?.to_str().ok()?;
        let delay = if text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.') {
            Duration::try_from_secs_f64(text.parse().ok()?).unwrap_or(RETRY_AFTER_MAX)
        } else {
            let date = text.replace("+0000", "GMT").replace("-0000", "GMT");
            httpdate::parse_http_date(&date).ok()?.duration_since(now).unwrap_or_default()
        };
        Some(delay.clamp(RETRY_AFTER_MIN, RETRY_AFTER_MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::worker::Secrets;

    #[test]
    fn retry_after_has_seconds_or_a_date_within_limits() {
        let now = httpdate::parse_http_date("Sun, 06 Nov 1994 08:49:37 GMT").unwrap();
        for (text, seconds) in [
            ("120", Some(120)),
            ("0", Some(1)),
            ("3601", Some(3600)),
            ("99999999999999999999999", Some(3600)),
            ("Sun, 06 Nov 1994 08:50:07 GMT", Some(30)),
            ("Sunday, 06-Nov-94 08:50:07 GMT", Some(30)),
            ("Sun, 06 Nov 1994 08:00:00 GMT", Some(1)),
            ("Mon, 07 Nov 1994 08:49:37 GMT", Some(3600)),
            ("30.0", Some(30)),
            ("0.25", Some(1)),
            ("Sun, 06 Nov 1994 08:50:07 -0000", Some(30)),
            ("Sun, 06 Nov 1994 08:50:07 +0000", Some(30)),
            ("", None),
            ("1.2.3", None),
            ("-1", None),
            ("soon", None),
        ] {
            let headers = HeaderMap::from_iter([(RETRY_AFTER, text.parse().unwrap())]);
            let delay = EndpointReply::new(StatusCode::TOO_MANY_REQUESTS, headers).retry_after(now);
            assert_eq!(delay, seconds.map(Duration::from_secs), "{text}");
        }
    }

    #[test]
    fn an_error_that_is_cut_shows_no_part_of_a_secret() {
        let secrets = Secrets::new(vec!["the-secret".to_owned()], None);
        let mut reply = EndpointReply::new(StatusCode::BAD_GATEWAY, HeaderMap::new());
        let filler = "x".repeat(ERROR_BYTES_MAX - 6);
        reply.take(format!("{filler}the-secret").as_bytes());
        assert_eq!(reply.error(secrets.mask()), format!("HTTP 502\n{filler}"));
    }
}
