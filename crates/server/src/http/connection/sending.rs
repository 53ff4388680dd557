//! Sends the bodies of responses in chunks, and reports their progress to the connection.

use std::{
    convert::Infallible,
    error::Error,
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::{Buf, Bytes};
use http_body_util::{Either, combinators::UnsyncBoxBody};
use hyper::body::{Body as _, Frame, SizeHint};

use super::{
    activity::{Activity, InFlightRequest},
    delivery::UndeliveredJobs,
};

/// The body of a response: complete, or a stream. An error ends the stream early and closes its connection.
pub(crate) type Body = Either<FullBody, UnsyncBoxBody<Bytes, io::Error>>;

/// The size of the pieces in which hyper gets a complete response, bytes. Over HTTP/1 hyper copies each piece into a
/// buffer that its connection keeps, and then considers it written.
const PIECE_BYTES: usize = 64 << 10;

/// The body of a complete response, and the granted jobs to report to the connection with its last piece.
#[derive(Debug)]
pub(crate) struct FullBody {
    bytes: Option<Bytes>,
    delivery: Option<(Arc<Activity>, UndeliveredJobs)>,
}

impl FullBody {
    pub(crate) fn new(bytes: Bytes, delivery: Option<(Arc<Activity>, UndeliveredJobs)>) -> Self {
        Self { bytes: Some(bytes), delivery }
    }

    pub(crate) fn none() -> Self {
        Self { bytes: None, delivery: None }
    }
}

impl hyper::body::Body for FullBody {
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
            activity.on_response_read(grants);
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

/// The extension of a response that is a backup. Its client may pause for minutes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BackupResponse;

/// Any response's body. Its request counts as in flight until the last piece is written.
#[derive(Debug)]
pub(crate) struct TrackedBody {
    body: Body,
    /// Whether the body's length was unknown when it began. Each piece then has its own deadline.
    is_stream: bool,
    in_flight: Arc<InFlightRequest>,
}

impl TrackedBody {
    /// Wraps the body of a response.
    pub(crate) fn wrap(
        response: hyper::Response<Body>,
        in_flight: InFlightRequest,
    ) -> hyper::Response<Self> {
        let is_stream = response.body().size_hint().exact().is_none();
        if is_stream && response.extensions().get::<BackupResponse>().is_some() {
            in_flight.mark_backup();
        }
        response.map(|body| Self { body, is_stream, in_flight: Arc::new(in_flight) })
    }
}

impl hyper::body::Body for TrackedBody {
    type Data = Chunk;
    type Error = Box<dyn Error + Send + Sync>;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Chunk>, Self::Error>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        let (in_flight, is_stream) = (&self.in_flight, self.is_stream);
        let held = |bytes: Bytes| {
            if is_stream {
                in_flight.add_piece(bytes.len() as u64);
            }
            Chunk { bytes, is_stream, in_flight: Arc::clone(in_flight) }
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

/// A piece of a response. An HTTP/2 stream accepts all pieces at once and holds back the pieces that don't fit into
/// the client's window. So a response is written when its last piece is dropped, not when its body is.
#[derive(Debug)]
pub(crate) struct Chunk {
    bytes: Bytes,
    is_stream: bool,
    in_flight: Arc<InFlightRequest>,
}

impl Drop for Chunk {
    fn drop(&mut self) {
        if self.is_stream {
            self.in_flight.taken();
        }
    }
}

impl Buf for Chunk {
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
    use http_body_util::BodyExt as _;

    use super::*;

    #[tokio::test]
    async fn a_large_answer_goes_to_hyper_piece_by_piece() {
        let whole: Bytes = (0..200_000_u32).map(|byte| byte.to_le_bytes()[0]).collect();
        let mut body = FullBody::new(whole.clone(), None);
        let mut pieces = Vec::new();
        while !body.is_end_stream() {
            pieces.push(body.frame().await.unwrap().unwrap().into_data().unwrap());
        }
        assert!(pieces.iter().all(|piece| piece.len() <= PIECE_BYTES));
        assert_eq!(pieces.concat(), whole);
    }
}
