//! Reads the bodies of requests within limits of size, time and memory.

use std::{
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use http_body_util::{BodyExt, Limited};
use hyper::{
    Request, StatusCode, Version,
    body::{Body as _, Frame, Incoming},
    header::EXPECT,
};
use tokio::{
    runtime,
    time::{Instant, sleep, timeout},
};
use wire::{ApiError, Code};

use crate::{
    http::{
        connection::Limits,
        reply::{ContentEncoding, Failure},
        shared::{BodyMemoryBudget, BudgetPermit, SLOW_AFTER, ServerState},
    },
    node::CallerId,
};

/// A body of this size needs no budget, so heartbeats and completions always get through. A
/// request's head may be as large.
const SMALL_BYTES_MAX: usize = 16 << 10;
/// The largest body that is discarded to keep its connection, and how long that may take. It costs
/// less than a TLS handshake.
const DISCARD_BYTES_MAX: usize = 320 << 10;
const DISCARD_TIMEOUT: Duration = Duration::from_millis(250);

/// The body of a request. Over HTTP/2, the rest of a body that nobody reads is discarded as it
/// arrives. Otherwise its stream would be reset, its further frames would count as errors, and some
/// refused calls would end all calls of the connection.
#[derive(Debug)]
pub(crate) struct RequestBody {
    /// `None` once it was read ahead, and while this is dropped.
    incoming: Option<Incoming>,
    /// How long to discard the rest; `None` over HTTP/1, where the connection is closed instead.
    discard_for: Option<Duration>,
    /// The whole body, if it was read before its handler began.
    ahead: Option<Bytes>,
    /// The length in the header `Content-Length`.
    declared: Option<u64>,
}

impl RequestBody {
    pub(crate) fn new(incoming: Incoming, version: Version, limits: &Limits) -> Self {
        let discard_for =
            if version == Version::HTTP_2 { Some(limits.body_idle_timeout) } else { None };
        let declared = incoming.size_hint().exact();
        Self { incoming: Some(incoming), discard_for, ahead: None, declared }
    }

    /// The length that the request declares; 0 if it declares none.
    pub(crate) fn declared_bytes(&self) -> u64 {
        self.declared.unwrap_or(0)
    }

    /// Reads a request's body as it was sent, and leaves it in the request.
    pub(crate) async fn read_ahead(
        request: &mut Request<Self>,
        server: &ServerState,
    ) -> Result<Bytes, Failure> {
        let body = read(None, request.body_mut(), server, CallerId::UNVERIFIED).await?;
        request.body_mut().ahead = Some(body.clone());
        Ok(body)
    }

    /// Moves the body out, and leaves an empty body in its place.
    fn take(&mut self) -> Self {
        Self { incoming: self.incoming.take(), ahead: self.ahead.take(), ..*self }
    }

    /// Discards the body of a refused request if that is cheap. Returns whether it has reached the
    /// body's end.
    pub(crate) async fn discard(request: &mut Request<Self>) -> bool {
        let expects_continue = request.headers().contains_key(EXPECT);
        let Some(body) =
            request.body_mut().incoming.as_mut().filter(|incoming| !incoming.is_end_stream())
        else {
            return true;
        };
        if expects_continue || body.size_hint().lower() > DISCARD_BYTES_MAX as u64 {
            return false;
        }

        let rest = Limited::new(body, DISCARD_BYTES_MAX)
            .map_frame(|frame| frame.map_data(|_| Bytes::new()));
        matches!(timeout(DISCARD_TIMEOUT, rest.collect()).await, Ok(Ok(_)))
    }
}

impl hyper::body::Body for RequestBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        self.incoming.as_mut().map_or(Poll::Ready(None), |body| Pin::new(body).poll_frame(context))
    }

    fn is_end_stream(&self) -> bool {
        self.incoming.as_ref().is_none_or(Incoming::is_end_stream)
    }
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        // The stream stays open meanwhile, so the limit of streams also limits these tasks.
        if let Some(time_limit) = self.discard_for
            && let Some(mut rest) = self.incoming.take().filter(|body| !body.is_end_stream())
            && let Ok(runtime) = runtime::Handle::try_current()
        {
            runtime.spawn(timeout(time_limit, async move {
                while let Some(Ok(_)) = rest.frame().await {}
            }));
        }
    }
}

/// Reads a whole body within the limits of size and time, and decompresses it within the same limit
/// of size. After an error the rest of the body may still arrive, so the response closes the
/// connection.
pub(crate) async fn read(
    encoding: Option<ContentEncoding>,
    body: &mut RequestBody,
    ServerState { limits, budget, .. }: &ServerState,
    caller: CallerId,
) -> Result<Bytes, Failure> {
    let mut permit = budget.permit(caller);
    let body = read_chunks(body.take(), limits, budget, &mut permit)
        .await
        .map_err(|failure| Failure { closes_connection: true, ..failure })?;

    let Some(encoding) = encoding else { return Ok(body) };
    // An empty body isn't compressed, even if the headers name an encoding (as with `curl -d ''`).
    if body.is_empty() {
        return Ok(body);
    }

    let bytes_max = limits.body_bytes_max;
    let mut total_bytes = body.len();
    let reserve = |bytes| {
        total_bytes += bytes;
        if total_bytes <= SMALL_BYTES_MAX { Ok(()) } else { permit.keep(total_bytes) }
    };
    Ok(Box::pin(encoding.unpack(&body, bytes_max, reserve, || too_large(bytes_max))).await?)
}

/// Makes a body count towards the memory for all bodies until its last slice is dropped.
pub(super) fn counted(body: Bytes, mut permit: BudgetPermit) -> Result<Bytes, ApiError> {
    struct BudgetedBody {
        body: Bytes,
        _permit: BudgetPermit,
    }

    impl AsRef<[u8]> for BudgetedBody {
        fn as_ref(&self) -> &[u8] {
            &self.body
        }
    }

    if body.len() <= SMALL_BYTES_MAX {
        return Ok(body);
    }
    permit.keep(body.len())?;
    Ok(Bytes::from_owner(BudgetedBody { body, _permit: permit }))
}

async fn read_chunks(
    mut body: RequestBody,
    limits: &Limits,
    budget: &BodyMemoryBudget,
    permit: &mut BudgetPermit,
) -> Result<Bytes, Failure> {
    if let Some(whole) = body.ahead.take() {
        return Ok(whole);
    }
    let bytes_max = limits.body_bytes_max;
    let declared = body.declared.map(|length| usize::try_from(length).unwrap_or(usize::MAX));
    if declared.is_some_and(|length| length > bytes_max) {
        return Err(too_large(bytes_max).into());
    }

    let mut buffer = Vec::<u8>::new();
    // Most bodies arrive with their heads, and need neither the clock nor a timer.
    let mut first_wait = None;
    let mut time_max = Duration::MAX;
    loop {
        let timed_out = async {
            let elapsed = first_wait.get_or_insert_with(Instant::now).elapsed();
            let time_left = time_left(limits, buffer.len(), elapsed);
            sleep(time_left.min(time_max.saturating_sub(elapsed))).await;
        };
        let frame = tokio::select! {
            biased;
            error = permit.evicted() => return Err(error.into()),
            frame = body.frame() => frame,
            () = timed_out => return Err(too_slow()),
        };
        let Some(frame) = frame else { return Ok(buffer.into()) };
        let frame = frame.map_err(|error| interrupted_body_error(&error))?;
        let Ok(chunk) = frame.into_data() else { continue };

        let bytes = buffer.len() + chunk.len();
        if bytes > bytes_max {
            return Err(too_large(bytes_max).into());
        }
        // An HTTP/2 connection may have many unfinished bodies. If the budget is full, a small body
        // must arrive quickly.
        if bytes > SMALL_BYTES_MAX || body.discard_for.is_some() && !body.is_end_stream() {
            time_max = match Box::pin(budget.receive(permit, bytes, declared.unwrap_or(0))).await {
                Ok(()) => Duration::MAX,
                Err(_) if bytes <= SMALL_BYTES_MAX => SLOW_AFTER,
                Err(busy) => return Err(busy.into()),
            };
        }

        // A body that arrives in one chunk needs no copy.
        if buffer.is_empty() && body.is_end_stream() {
            return Ok(chunk);
        }
        if let Some(declared) = declared
            && bytes > buffer.capacity()
        {
            buffer.reserve_exact(capacity_for(bytes, declared) - buffer.len());
        }
        buffer.extend_from_slice(&chunk);
    }
}

/// The size of a body's buffer. It doubles so that it ends at the declared length. It is at most
/// twice the bytes that have arrived, because the budget counts only those.
fn capacity_for(arrived: usize, declared: usize) -> usize {
    let halvings = declared.checked_div(arrived).and_then(usize::checked_ilog2);
    halvings.map_or(2 * arrived, |halvings| declared >> halvings)
}

/// How long to wait for the next piece of a body: the idle timeout, or less for a slow body. In
/// total, a body may take the idle timeout plus the time that its received bytes take at the
/// minimum rate.
fn time_left(limits: &Limits, received: usize, elapsed: Duration) -> Duration {
    let idle = limits.body_idle_timeout;
    let rate = f64::from(limits.body_bytes_per_second_min.max(1));
    let received = u32::try_from(received).unwrap_or(u32::MAX);
    let allowed = idle + Duration::from_secs_f64(f64::from(received) / rate);
    idle.min(allowed.saturating_sub(elapsed))
}

fn too_large(bytes_max: usize) -> ApiError {
    let error = format!("The body is larger than {bytes_max} bytes. Send fewer items at a time.");
    ApiError::new(Code::PayloadTooLarge, error).with("field", "body").with("bytes_max", bytes_max)
}

/// The network may have paused for a moment, so the client may retry (RFC 9110 §15.5.9). There is
/// no other code for this, because released clients only know the codes of their table.
fn too_slow() -> Failure {
    let error = ApiError::new(Code::InvalidJson, "The body arrived too slowly. Try again.");
    let error = ApiError { retryable: true, ..error.with("field", "body") };
    Failure { status: Some(StatusCode::REQUEST_TIMEOUT), ..error.into() }
}

fn interrupted_body_error(cause: &hyper::Error) -> ApiError {
    let error = format!("The body is incomplete: {cause}.");
    ApiError::new(Code::InvalidJson, error).with("field", "body")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_declared_length_reserves_at_most_twice_what_has_arrived() {
        for declared in [0, 1, 1000, 100_001, 8 << 20] {
            for arrived in 1..3000 {
                assert!((arrived..=2 * arrived).contains(&capacity_for(arrived, declared)));
            }
        }
        assert_eq!(capacity_for(50_001, 100_001), 100_001);
    }

    #[test]
    fn a_body_must_keep_up_with_the_least_rate() {
        let limits = Limits::default();
        let left = |received, seconds| {
            time_left(&limits, received, Duration::from_secs(seconds)).as_secs()
        };
        assert_eq!(left(0, 0), 10);
        assert_eq!(left(0, 4), 6);
        assert_eq!(left(11, 11), 0);
        assert_eq!(left(1 << 20, 11), 10);
    }
}
