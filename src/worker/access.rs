//! How long a worker goes on while the servers refuse it.

use std::time::Duration;

use quorate_client::ClientError;
use tokio::time::Instant;
use wire::{AccessToken, Code};

/// How long a worker that servers accepted before keeps asking after a refusal. Somebody may be distributing new access
/// tokens.
const TIMEOUT: Duration = Duration::from_mins(2);
/// How long a worker without jobs waits for a new token in its file, after the cluster has ended the old token.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// A refused worker asks every few seconds. After this time without a refusal, it counts as accepted again: a call that
/// waits shows its success only much later.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(8);

/// The first and the last of an unbroken series of refusals.
#[derive(Debug, Default)]
pub(super) struct AccessRefusalPeriod(Option<(Instant, Instant)>);

impl AccessRefusalPeriod {
    /// Notes a refusal. Returns whether refusals have lasted for `timeout`.
    pub(super) fn record_and_check_timeout(&mut self, timeout: Duration, now: Instant) -> bool {
        let series = self.0.filter(|(_, last)| now < *last + FORGOTTEN_AFTER);
        let first = series.map_or(now, |(first, _)| first);
        self.0 = Some((first, now));
        first + timeout <= now
    }
}

/// How long a worker with this token and this many jobs keeps asking after this refusal.
pub(super) fn refusal_timeout(
    error: &ClientError,
    token: Option<&AccessToken>,
    jobs: usize,
) -> Duration {
    match token.filter(|token| has_ended(error, token)) {
        Some(token) if !token.has_source() => Duration::ZERO,
        Some(_) if jobs == 0 => IDLE_TIMEOUT,
        _ => TIMEOUT,
    }
}

/// Whether a refusal means that this token is revoked or has expired. A token of an access file may be accepted again.
pub(super) fn has_ended(error: &ClientError, token: &AccessToken) -> bool {
    error.is_unauthorized()
        && AccessToken::from_authorization_header(&token.credentials()).is_some()
}

/// Whether a refused call may succeed later, after a change of the access tokens or of a proxy that responds instead of the
/// servers while they restart.
pub fn is_transient(error: &ClientError) -> bool {
    let is_denied = matches!(error, ClientError::Api(error) if matches!(error.code, Code::Unauthorized | Code::Forbidden));
    error.may_still_get_response() || is_denied || matches!(error, ClientError::BadAnswer { .. })
}

#[cfg(test)]
mod tests {
    use wire::ApiError;

    use super::*;

    #[test]
    fn only_an_unbroken_series_of_refusals_counts() {
        let (mut refusals, start) = (AccessRefusalPeriod::default(), Instant::now());
        let lasted = [0, 3, 6, 60, 63, 66, 69, 72].map(|second| {
            refusals.record_and_check_timeout(IDLE_TIMEOUT, start + Duration::from_secs(second))
        });
        assert_eq!(lasted, [false, false, false, false, false, false, false, true]);
    }

    #[test]
    fn a_worker_waits_only_for_a_token_that_can_come() {
        let unknown = ClientError::Api(Box::new(ApiError::new(Code::Unauthorized, "No.")));
        let (fixed, of_access_file) =
            (AccessToken::generate(), AccessToken::parse("0123456789abcdef").unwrap());
        let in_file = fixed.clone().with_source(|| None);
        let seconds = [(&fixed, 1), (&in_file, 0), (&in_file, 1), (&of_access_file, 0)]
            .map(|(token, jobs)| refusal_timeout(&unknown, Some(token), jobs).as_secs());
        assert_eq!(seconds, [0, 10, 120, 120]);
    }
}
