//! What an endpoint's reply means for the job.

use std::time::{Duration, SystemTime};

use hyper::{
    HeaderMap, StatusCode,
    header::{CONTENT_TYPE, LOCATION, RETRY_AFTER},
};
use serde_json::value::RawValue;
use wire::RESULT_BYTES_MAX;

use super::{result::ScanResult, secrets::Secrets, settlement::Settlement, terminal::OutputTail};

/// How much of a body to keep in a job's error, bytes.
const ERROR_BYTES_MAX: usize = 4 << 10;
/// How much of a redirect's target to keep, bytes.
const LOCATION_MAX: usize = 500;
/// The range of `Retry-After`. Without a minimum, an endpoint could make its worker spin.
const RETRY_AFTER_MIN: Duration = Duration::from_secs(1);
const RETRY_AFTER_MAX: Duration = Duration::from_hours(1);

/// How a request has ended that was sent.
pub(super) enum PostOutcome {
    /// The response says what becomes of the job.
    AboutJob(Settlement),
    /// The receiver is busy or down, and says when to try again.
    RetryAfter(Settlement),
    /// A status of the circuit breaker, which may describe the receiver rather than the job. `min_delay` is its `Retry-After`.
    Rejected { error: String, may_have_run: bool, min_delay: Duration },
    /// A timeout or a broken connection before any status, while the circuit breaker is on.
    NoResponse(String),
    /// Any other server error or incomplete response. That may be the fault of either.
    Unclear(String),
}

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

    /// What the reply means, if these statuses describe the receiver.
    pub(super) fn outcome(
        &self,
        now: SystemTime,
        breaker_statuses: &[u16],
        secrets: &Secrets,
    ) -> PostOutcome {
        match (self.status.as_u16(), self.retry_after(now)) {
            (200..=299, _) => PostOutcome::AboutJob(Settlement::from_result(self.result())),
            (429 | 503, Some(delay)) => {
                let why = format!("{}, retry after {} s", self.status_line(), delay.as_secs());
                PostOutcome::RetryAfter(Settlement::Postpone {
                    delay,
                    pause_share: Some(delay),
                    why,
                })
            }
            (status, min_delay) if breaker_statuses.contains(&status) => PostOutcome::Rejected {
                error: self.error(secrets),
                may_have_run: !self.status.is_client_error(),
                min_delay: min_delay.unwrap_or_default(),
            },
            (500.., _) => PostOutcome::Unclear(self.error(secrets)),
            (410 | 422, _) => {
                PostOutcome::AboutJob(Settlement::FailPermanently(self.error(secrets)))
            }
            _ => PostOutcome::AboutJob(Settlement::fail(self.error(secrets))),
        }
    }

    /// With the standard reason phrase, because groups of errors ignore numbers.
    fn status_line(&self) -> String {
        let phrase = self.status.canonical_reason().unwrap_or_default();
        format!("HTTP {} {phrase}", self.status.as_u16()).trim_end().to_owned()
    }

    fn result(&self) -> ScanResult {
        let kind = self.headers.get(CONTENT_TYPE).and_then(|kind| kind.to_str().ok());
        let is_meant = !self.body.is_empty() && kind.is_some_and(|kind| kind.contains("json"));
        if self.is_cut {
            let starts_like_json = matches!(
                self.body.trim_ascii_start().first(),
                Some(b'{' | b'[' | b'"' | b'0'..=b'9')
            );
            if !is_meant && !starts_like_json {
                return ScanResult::default();
            }
            return ScanResult::nothing(format!(
                "the reply has more than {RESULT_BYTES_MAX} bytes. Write the result to a file or a store, and reply with its location"
            ));
        }

        match serde_json::from_slice::<Box<RawValue>>(&self.body) {
            Ok(result) => ScanResult { result: Some(result), problem: None },
            Err(why) if is_meant => ScanResult::nothing(format!("the reply isn't JSON ({why})")),
            Err(_) => ScanResult::default(),
        }
    }

    fn error(&self, secrets: &Secrets) -> String {
        let mut line = self.status_line();
        if let Some(target) = self.headers.get(LOCATION).filter(|_| self.status.is_redirection()) {
            let (start, rest) = target.as_bytes().split_at(target.len().min(LOCATION_MAX));
            line = format!("{line}, redirects to {}", masked(start, !rest.is_empty(), secrets));
        }
        format!("{line}\n{}", masked(&self.body, self.is_cut, secrets)).trim_end().to_owned()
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

/// A part of a reply as text, without secrets and control sequences.
fn masked(bytes: &[u8], is_cut: bool, secrets: &Secrets) -> String {
    let (mut text, mut mask) = (OutputTail::new(ERROR_BYTES_MAX), secrets.mask());
    text.take(&mask.take(bytes));
    // The end of a text that was cut may be the beginning of a secret.
    if !is_cut {
        text.take(&mask.rest());
    }
    text.end()
}

#[cfg(test)]
mod tests {
    use super::*;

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
        assert_eq!(reply.error(&secrets), format!("HTTP 502 Bad Gateway\n{filler}"));
    }
}
