//! Reads the bodies of requests within limits of size, time and memory, and sends the bodies of answers.

use std::{
    convert::Infallible,
    error::Error,
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::{Buf, Bytes, BytesMut};
use http_body_util::{BodyExt, Either, combinators::UnsyncBoxBody};
use hyper::{
    HeaderMap, StatusCode, Version,
    body::{Body as _, Frame, Incoming, SizeHint},
    header::CONTENT_LENGTH,
};
use tokio::{
    runtime,
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, timeout},
};

use super::{
    Limits,
    answer::Failure,
    connection::{Activity, InFlight},
    delivery::Grants,
    encoding::Encoding,
};
use crate::wire::{ApiError, Code};

/// The body of an answer: complete, or a stream. An error ends the stream early and closes its connection.
pub(super) type Body = Either<AnswerBody, UnsyncBoxBody<Bytes, io::Error>>;

/// The body of a request. Over HTTP/2, the rest of a body that nobody reads is discarded as it arrives. Otherwise its stream would
/// be reset, its further frames would count as errors, and some refused calls would end all calls of the connection.
#[derive(Debug)]
pub(super) struct RequestBody {
    /// `None` only while this is dropped.
    incoming: Option<Incoming>,
    /// How long to discard the rest; `None` over HTTP/1, where the connection is closed instead.
    discard_for: Option<Duration>,
}

impl RequestBody {
    pub(super) fn new(incoming: Incoming, version: Version, limits: &Limits) -> Self {
        let discard_for = (version == Version::HTTP_2).then_some(limits.body_idle_timeout);
        Self { incoming: Some(incoming), discard_for }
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
        if let Some(patience) = self.discard_for
            && let Some(mut rest) = self.incoming.take().filter(|body| !body.is_end_stream())
            && let Ok(runtime) = runtime::Handle::try_current()
        {
            runtime.spawn(timeout(patience, async move {
                while let Some(Ok(_)) = rest.frame().await {}
            }));
        }
    }
}

/// The memory that all request bodies share while they are being read.
#[derive(Debug, Clone)]
pub(super) struct Budget(Arc<Semaphore>);

/// One body's part of the [`Budget`], until it is dropped.
#[derive(Debug, Default)]
struct Share(Option<OwnedSemaphorePermit>);

impl Budget {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self(Arc::new(Semaphore::new(bytes_max.min(Semaphore::MAX_PERMITS))))
    }

    fn take(&self, bytes: usize, share: &mut Share) -> Result<(), ApiError> {
        let busy = || {
            ApiError::new(
                Code::RateLimited,
                "This node is reading too many large requests. Try again later.",
            )
            .with("retry_after_ms", 1000)
        };
        let bytes = u32::try_from(bytes).map_err(|_| busy())?;
        let more = Arc::clone(&self.0).try_acquire_many_owned(bytes).map_err(|_| busy())?;
        match &mut share.0 {
            Some(permit) => permit.merge(more),
            None => share.0 = Some(more),
        }
        Ok(())
    }
}

/// Reads a whole body within the limits of size and time, and decompresses it within the same limit of size. After
/// an error the rest of the body may still arrive, so the answer closes the connection.
pub(super) async fn read(
    headers: &HeaderMap,
    encoding: Option<Encoding>,
    body: RequestBody,
    limits: &Limits,
    budget: &Budget,
) -> Result<Bytes, Failure> {
    let mut share = Share::default();
    let body = read_as_it_comes(headers, body, limits, budget, &mut share)
        .await
        .map_err(|failure| Failure { closes_connection: true, ..failure })?;
    // An empty body isn't compressed, even if the headers name an encoding (as with `curl -d ''`).
    let Some(encoding) = encoding.filter(|_| !body.is_empty()) else { return Ok(body) };
    let bytes_max = limits.body_bytes_max;
    let take = |bytes| budget.take(bytes, &mut share);
    Ok(encoding.unpack(&body, bytes_max, take, || too_large(bytes_max)).await?)
}

async fn read_as_it_comes(
    headers: &HeaderMap,
    mut body: RequestBody,
    limits: &Limits,
    budget: &Budget,
    share: &mut Share,
) -> Result<Bytes, Failure> {
    let bytes_max = limits.body_bytes_max;
    let declared =
        headers.get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse().ok());
    if declared.is_some_and(|length: u64| length > bytes_max as u64) {
        return Err(too_large(bytes_max).into());
    }
    let (mut read, start) = (BytesMut::new(), Instant::now());
    loop {
        let patience = patience(limits, read.len(), start.elapsed());
        let Ok(frame) = timeout(patience, body.frame()).await else { return Err(too_slow()) };
        let Some(frame) = frame else { return Ok(read.freeze()) };
        let Ok(chunk) = frame.map_err(|fault| broken_off(&fault))?.into_data() else { continue };
        if read.len() + chunk.len() > bytes_max {
            return Err(too_large(bytes_max).into());
        }
        budget.take(chunk.len(), share)?;
        if read.is_empty() && body.is_end_stream() {
            return Ok(chunk);
        }
        read.extend_from_slice(&chunk);
    }
}

/// How long to wait for the next piece of a body: the idle timeout, or less for a slow body. In total, a body may
/// take the idle timeout plus the time that its received bytes take at the minimum rate.
fn patience(limits: &Limits, received: usize, elapsed: Duration) -> Duration {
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

/// The network may have paused for a moment, so the client may retry (RFC 9110 §15.5.9). There is no other code for
/// this, because older clients only know the codes of their table.
fn too_slow() -> Failure {
    let error = ApiError::new(Code::InvalidJson, "The body arrived too slowly. Try again.");
    let error = ApiError { retryable: true, ..error.with("field", "body") };
    Failure { status: Some(StatusCode::REQUEST_TIMEOUT), ..error.into() }
}

fn broken_off(fault: &hyper::Error) -> ApiError {
    let error = format!("The body is incomplete: {fault}.");
    ApiError::new(Code::InvalidJson, error).with("field", "body")
}

/// The size of the pieces in which hyper gets a complete answer, bytes. Over HTTP/1 hyper copies each piece into a
/// buffer that its connection keeps, and then considers it written.
const PIECE_BYTES: usize = 64 << 10;

/// The body of a complete answer, and the granted jobs to report to the connection with its last piece.
#[derive(Debug)]
pub(super) struct AnswerBody {
    bytes: Option<Bytes>,
    delivery: Option<(Arc<Activity>, Grants)>,
}

impl AnswerBody {
    pub(super) fn new(bytes: Bytes, delivery: Option<(Arc<Activity>, Grants)>) -> Self {
        Self { bytes: Some(bytes), delivery }
    }

    pub(super) fn none() -> Self {
        Self { bytes: None, delivery: None }
    }
}

impl hyper::body::Body for AnswerBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let Some(mut bytes) = self.bytes.take() else { return Poll::Ready(None) };
        if bytes.len() > PIECE_BYTES {
            let piece = bytes.split_to(PIECE_BYTES);
            self.bytes = Some(bytes);
            return Poll::Ready(Some(Ok(Frame::data(piece))));
        }
        if let Some((activity, grants)) = self.delivery.take() {
            activity.on_answer_taken(grants);
        }
        Poll::Ready(Some(Ok(Frame::data(bytes))))
    }

    fn is_end_stream(&self) -> bool {
        self.bytes.is_none()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.bytes.as_ref().map_or(0, |bytes| bytes.len() as u64))
    }
}

/// Any answer's body. Its request counts as in flight until the last piece is written.
#[derive(Debug)]
pub(super) struct Tracked {
    body: Body,
    /// Whether the body's length was unknown when it began. Each piece then has its own deadline.
    is_stream: bool,
    in_flight: Arc<InFlight>,
}

impl Tracked {
    pub(super) fn new(body: Body, in_flight: InFlight) -> Self {
        let is_stream = body.size_hint().exact().is_none();
        Self { body, is_stream, in_flight: Arc::new(in_flight) }
    }
}

impl hyper::body::Body for Tracked {
    type Data = Piece;
    type Error = Box<dyn Error + Send + Sync>;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Piece>, Self::Error>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        let (in_flight, is_stream) = (&self.in_flight, self.is_stream);
        let held = |bytes: Bytes| {
            if is_stream {
                in_flight.add_piece(bytes.len() as u64);
            }
            Piece { bytes, is_stream, in_flight: Arc::clone(in_flight) }
        };
        Poll::Ready(frame.map(|frame| frame.map(|frame| frame.map_data(held))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// A piece of an answer. An HTTP/2 stream accepts all pieces at once and holds back the pieces that don't fit into
/// the client's window. So an answer is written when its last piece is dropped, not when its body is.
#[derive(Debug)]
pub(super) struct Piece {
    bytes: Bytes,
    is_stream: bool,
    in_flight: Arc<InFlight>,
}

impl Drop for Piece {
    fn drop(&mut self) {
        if self.is_stream {
            self.in_flight.taken();
        }
    }
}

impl Buf for Piece {
    fn remaining(&self) -> usize {
        self.bytes.remaining()
    }

    fn chunk(&self) -> &[u8] {
        self.bytes.chunk()
    }

    fn advance(&mut self, written: usize) {
        self.bytes.advance(written);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_body_must_keep_up_with_the_least_rate() {
        let limits = Limits::default();
        let patience =
            |received, seconds| patience(&limits, received, Duration::from_secs(seconds)).as_secs();
        assert_eq!(patience(0, 0), 10);
        assert_eq!(patience(0, 4), 6);
        assert_eq!(patience(11, 11), 0);
        assert_eq!(patience(1 << 20, 11), 10);
    }

    #[tokio::test]
    async fn a_large_answer_goes_to_hyper_piece_by_piece() {
        let whole: Bytes = (0..200_000_u32).map(|byte| byte.to_le_bytes()[0]).collect();
        let mut body = AnswerBody::new(whole.clone(), None);
        let mut pieces = Vec::new();
        while !body.is_end_stream() {
            pieces.push(body.frame().await.unwrap().unwrap().into_data().unwrap());
        }
        assert!(pieces.iter().all(|piece| piece.len() <= PIECE_BYTES));
        assert_eq!(pieces.concat(), whole);
    }

    #[test]
    fn bodies_share_one_budget() {
        let budget = Budget::new(10);
        let (mut one, mut other) = (Share::default(), Share::default());
        budget.take(6, &mut one).unwrap();
        assert_eq!(budget.take(6, &mut other).unwrap_err().code, Code::RateLimited);
        drop(one);
        budget.take(6, &mut other).unwrap();
    }
}
