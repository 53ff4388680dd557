//! The rate limits of access tokens at one server: requests and bytes per second.
//!
//! Both are counted as time: a request for a token with 100 requests per second uses up 10 ms. A token whose used time is more
//! than [`BURST`] ahead of the clock has to wait. So an idle token can send one second's allowance at once.
//!
//! Heartbeats, saves, waits and the ends of jobs pass even then, but bring no new work: `next` gets no job, and `then` waits for its turn.
//!
//! The output of jobs has separate allowances, so that a noisy job doesn't hold up its worker's claims.

use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
    time::Duration,
};

use state::TokenName;
use tokio::time::{Instant, sleep};
use wire::{AddRequest, ApiError, Code};

use super::caller::Caller;

/// The route for the output of jobs. Its pieces count in [`TokenRateLimiter::take_logs`].
const LOGS_PATH: &str = "/work/logs";
/// The bodies of that route also have dropped pieces and JSON. They may take this multiple of a token's bytes per second, and
/// at least this many.
const LOGS_TRAFFIC_FACTOR: u64 = 4;
const LOGS_TRAFFIC_MIN: u64 = 1 << 20;
/// Smaller pieces of output have their own allowance, so that a noisy job doesn't use up that of quiet jobs, bytes.
const SMALL_PIECE_BYTES: u64 = 24 << 10;
const BURST: Duration = Duration::from_secs(1);
/// The longest wait that small calls which always pass can cause, however many there are.
const SMALL_DEBT_MAX: Duration = Duration::from_secs(2);
/// The longest wait that any calls can cause.
const DEBT_MAX: Duration = Duration::from_secs(10);
/// How long a completion with `then` waits for its turn. If that is later, it is refused, and its worker keeps the lease.
const TURN_TIMEOUT: Duration = Duration::from_secs(1);

/// How much of its limits each token has used.
#[derive(Debug, Default)]
pub(crate) struct TokenRateLimiter(Mutex<BTreeMap<TokenName, TokenUsage>>);

#[derive(Debug)]
struct TokenUsage {
    all: UsedUntil,
    /// The part of `all` that completions with `then` have used. Only this decides on their turn, so that a worker's other calls
    /// can't keep it from ending a job.
    then: UsedUntil,
    /// The requests with the output of jobs, and the bytes of their bodies.
    logs: UsedUntil,
    /// The times until which the allowances for small and for large pieces of output are used up.
    pieces: [Instant; 2],
}

/// The time until which each limit is used up.
#[derive(Debug, Clone, Copy)]
struct UsedUntil {
    requests: Instant,
    bytes: Instant,
}

/// The limits of a token, each per second.
#[derive(Debug, Clone, Copy)]
struct TokenRateLimits<'token> {
    name: &'token TokenName,
    requests: Option<u32>,
    bytes: Option<u64>,
}

/// Whether a call is refused when the limit is used up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Enforcement {
    Always,
    WithinLimit,
}

impl TokenRateLimiter {
    /// Counts a request with the bytes that it declares, or refuses it because the token's limit is used up. Heartbeats and the
    /// ends of jobs are only counted.
    pub(crate) fn take(&self, caller: &Caller, path: &str, bytes: u64) -> Result<(), ApiError> {
        let Some(rates) = rates(caller).map(|limits| limits.for_route(path)) else { return Ok(()) };
        self.with(rates, |usage, now| {
            let (used, passes) = (usage.for_route(path), passes(path));
            if passes == Enforcement::WithinLimit && !used.wait(now).is_zero() {
                return Err(used.refusal(rates, now));
            }
            used.add(rates.cost(1, bytes), passes, now);
            Ok(())
        })
    }

    /// Counts further bytes of a request, or those of its response.
    pub(crate) fn add_bytes(&self, caller: &Caller, path: &str, bytes: u64) {
        let Some(rates) = rates(caller).map(|limits| limits.for_route(path)) else { return };
        self.with(rates, |usage, now| {
            usage.for_route(path).add(rates.cost(0, bytes), passes(path), now);
        });
    }

    /// Counts a piece of a job's output, unless the token's allowance for output is used up.
    pub(crate) fn take_logs(&self, caller: &Caller, bytes: u64) -> bool {
        let Some(rates @ TokenRateLimits { bytes: Some(rate), .. }) = rates(caller) else {
            return true;
        };
        self.with(rates, |TokenUsage { pieces: [small, large], .. }, now| {
            let used = if bytes < SMALL_PIECE_BYTES { small } else { large };
            let is_allowed = *used <= now + BURST;
            if is_allowed {
                *used = now.max(*used) + Duration::from_micros(bytes * 1_000_000 / rate.max(1));
            }
            is_allowed
        })
    }

    /// Whether the caller must wait before it gets more jobs.
    pub(crate) fn is_used_up(&self, caller: &Caller) -> bool {
        rates(caller)
            .is_some_and(|rates| self.with(rates, |usage, now| !usage.all.wait(now).is_zero()))
    }

    /// Waits until a request that ends jobs may add these jobs of `then`. Fails if that would take too long.
    pub(crate) async fn wait_to_add(
        &self,
        caller: &Caller,
        then: Vec<&AddRequest>,
    ) -> Result<(), ApiError> {
        let Some(rates) = rates(caller).filter(|_| !then.is_empty()) else { return Ok(()) };
        let payloads = then.iter().filter_map(|job| job.payload.as_deref());
        let bytes = payloads.map(|payload| payload.get().len() as u64).sum();
        let turn = self.with(rates, |TokenUsage { then, .. }, now| {
            let wait = then.wait(now);
            if wait > TURN_TIMEOUT {
                return Err(then.refusal(rates, now));
            }
            then.add(rates.cost(1, bytes), Enforcement::WithinLimit, now);
            Ok(wait)
        })?;
        if !turn.is_zero() {
            sleep(turn).await;
        }
        Ok(())
    }

    fn with<T>(
        &self,
        rates: TokenRateLimits<'_>,
        change: impl FnOnce(&mut TokenUsage, Instant) -> T,
    ) -> T {
        let mut usages = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        usages.retain(|_, TokenUsage { all, then, logs, pieces }| {
            pieces.iter().any(|until| *until > now)
                || [all, then, logs].iter().any(|used| used.until() > now)
        });
        let unused = UsedUntil { requests: now, bytes: now };
        change(
            usages.entry(rates.name.clone()).or_insert(TokenUsage {
                all: unused,
                then: unused,
                logs: unused,
                pieces: [now; 2],
            }),
            now,
        )
    }
}

impl TokenUsage {
    fn for_route(&mut self, path: &str) -> &mut UsedUntil {
        if path == LOGS_PATH { &mut self.logs } else { &mut self.all }
    }
}

impl UsedUntil {
    fn until(self) -> Instant {
        self.requests.max(self.bytes)
    }

    /// How long the next call must wait.
    fn wait(self, now: Instant) -> Duration {
        self.until().saturating_duration_since(now + BURST)
    }

    /// Uses up this much time of the limits for requests and for bytes.
    fn add(&mut self, costs: [Duration; 2], passes: Enforcement, now: Instant) {
        for (used, cost) in [&mut self.requests, &mut self.bytes].into_iter().zip(costs) {
            let debt_max = match passes {
                Enforcement::Always => cost.clamp(SMALL_DEBT_MAX, DEBT_MAX),
                Enforcement::WithinLimit => DEBT_MAX,
            };
            let before = now.max(*used);
            *used = (before + cost).min(now + BURST + debt_max).max(before);
        }
    }

    fn refusal(self, rates: TokenRateLimits<'_>, now: Instant) -> ApiError {
        let limit = match (self.bytes > self.requests, rates.requests, rates.bytes) {
            (true, _, Some(bytes)) => format!("{bytes} bytes"),
            (_, Some(requests), _) => format!("{requests} requests"),
            _ => "few requests".to_owned(),
        };
        let name = rates.name;
        let error = format!(
            "The access token `{name}` may use {limit} a second at each server, and has used them up."
        );
        let retry_after_ms = u64::try_from(self.wait(now).as_millis()).unwrap_or(u64::MAX).max(1);
        ApiError::new(Code::RateLimited, error).with("retry_after_ms", retry_after_ms)
    }
}

impl TokenRateLimits<'_> {
    fn for_route(self, path: &str) -> Self {
        let traffic = |rate: u64| rate.saturating_mul(LOGS_TRAFFIC_FACTOR).max(LOGS_TRAFFIC_MIN);
        if path == LOGS_PATH { Self { bytes: self.bytes.map(traffic), ..self } } else { self }
    }

    /// The time that this many requests and bytes use up of each limit.
    fn cost(self, requests: u64, bytes: u64) -> [Duration; 2] {
        [(requests, self.requests.map(u64::from)), (bytes, self.bytes)].map(|(count, rate)| {
            let nanos = rate
                .map_or(0, |rate| u128::from(count) * BURST.as_nanos() / u128::from(rate.max(1)));
            Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX)).min(BURST + DEBT_MAX)
        })
    }
}

/// The limits of the caller's token, if it has limits.
fn rates(caller: &Caller) -> Option<TokenRateLimits<'_>> {
    let permission = caller.permission()?;
    let (requests, bytes) = (permission.requests_per_second, permission.bytes_per_second);
    (requests.is_some() || bytes.is_some()).then_some(TokenRateLimits {
        name: caller.name()?,
        requests,
        bytes,
    })
}

/// A call always passes if refusing it would lose work that is already done, or end leases.
fn passes(path: &str) -> Enforcement {
    match path {
        "/work/start"
        | "/work/heartbeat"
        | "/work/complete"
        | "/work/complete_batch"
        | "/work/fail"
        | "/work/release"
        | "/work/proceed"
        | "/work/save"
        | "/work/wait"
        | "/work/restart"
        | "/sqs/DeleteMessage"
        | "/sqs/DeleteMessageBatch"
        | "/sqs/ChangeMessageVisibility"
        | "/sqs/ChangeMessageVisibilityBatch" => Enforcement::Always,
        _ => Enforcement::WithinLimit,
    }
}

#[cfg(test)]
mod tests {
    use state::Permission;

    use super::*;

    fn caller(requests: Option<u32>, bytes: Option<u64>) -> Caller {
        Caller::with_permission(Permission {
            requests_per_second: requests,
            bytes_per_second: bytes,
            ..Permission::default()
        })
    }

    #[tokio::test(start_paused = true)]
    async fn a_token_gets_its_requests_a_second_and_may_always_end_jobs() {
        let (limits, caller) = (TokenRateLimiter::default(), caller(Some(10), None));
        let take = |path| limits.take(&caller, path, 0);
        let accepted = (0..100).filter(|_| take("/work/add").is_ok()).count();
        assert_eq!(accepted, 11);
        let refused = take("/work/add").unwrap_err();
        assert_eq!((refused.code, refused.retry_after_ms()), (Code::RateLimited, Some(100)));
        for path in ["/work/complete", "/work/proceed", "/work/save", "/work/wait", "/work/restart"]
        {
            assert_eq!(take(path), Ok(()));
        }
        assert!(take("/work/wake").is_err() && take("/work/send").is_err());
        tokio::time::advance(Duration::from_secs(10)).await;
        assert_eq!((0..100).filter(|_| take("/work/add").is_ok()).count(), 11);
    }

    #[tokio::test(start_paused = true)]
    async fn requests_with_output_are_limited_separately() {
        let (limits, caller) = (TokenRateLimiter::default(), caller(Some(10), None));
        for path in [LOGS_PATH, "/work/claim"] {
            assert_eq!((0..100).filter(|_| limits.take(&caller, path, 0).is_ok()).count(), 11);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_debt_lasts_seconds() {
        let (limits, caller) = (TokenRateLimiter::default(), caller(Some(10), Some(1_000)));
        let wait_ms = || limits.take(&caller, "/work/claim", 0).unwrap_err().retry_after_ms();
        for _ in 0..10_000 {
            limits.take(&caller, "/work/complete", 100).unwrap();
        }
        assert_eq!(wait_ms(), Some(2_000));
        for _ in 0..10 {
            limits.add_bytes(&caller, "/work/claim", u64::MAX);
        }
        limits.take(&caller, "/work/heartbeat", 0).unwrap();
        assert_eq!(wait_ms(), Some(10_000));
    }

    #[tokio::test(start_paused = true)]
    async fn jobs_that_follow_are_added_at_the_rate_whatever_else_the_token_does() {
        let (limits, caller) = (TokenRateLimiter::default(), caller(Some(10), Some(10_000)));
        let (small, start) = (AddRequest::default(), Instant::now());
        for _ in 0..111 {
            for _ in 0..5 {
                limits.take(&caller, "/work/heartbeat", 0).unwrap();
            }
            limits.wait_to_add(&caller, vec![&small]).await.unwrap();
        }
        assert_eq!(start.elapsed().as_secs(), 10);
        let large = AddRequest::new(&"x".repeat(50_000)).unwrap();
        limits.wait_to_add(&caller, vec![&large]).await.unwrap();
        let refused = limits.wait_to_add(&caller, vec![&small]).await.unwrap_err();
        assert!(refused.error.contains("10000 bytes"), "{}", refused.error);
        assert_eq!(limits.wait_to_add(&caller, vec![]).await, Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn bytes_count_when_they_are_known() {
        let (limits, caller) = (TokenRateLimiter::default(), caller(None, Some(1_000)));
        let take = || limits.take(&caller, "/work/list", 0);
        assert_eq!(take(), Ok(()));
        limits.add_bytes(&caller, "/work/list", 3_000);
        let refused = take().unwrap_err();
        assert!(refused.error.contains("1000 bytes"), "{}", refused.error);
        tokio::time::advance(Duration::from_secs(2)).await;
        assert_eq!(take(), Ok(()));
    }
}
