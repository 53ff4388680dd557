//! The body of a request. It records its progress, so that a slow link isn't taken for a dead server.

use std::{
    convert::Infallible,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};
use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};

/// The size of the pieces that the connection gets, bytes. It takes up to 16 pieces more than the kernel
/// has accepted.
const PIECE_BYTES: usize = 16 << 10;

/// A body that the connection takes piece by piece.
#[derive(Debug)]
pub(super) struct RequestBody {
    left: Bytes,
    /// The time at which the last piece was taken; at first, the time at which the body was made.
    taken: watch::Sender<Instant>,
}

/// Observes a body while it is sent.
#[derive(Debug, Clone)]
pub(super) struct UploadProgress {
    taken: watch::Receiver<Instant>,
    /// The length of the whole body, bytes.
    bytes: usize,
}

impl RequestBody {
    pub(super) fn new(bytes: Bytes) -> Self {
        Self { left: bytes, taken: watch::Sender::new(Instant::now()) }
    }

    pub(super) fn sending(&self) -> UploadProgress {
        UploadProgress { taken: self.taken.subscribe(), bytes: self.left.len() }
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        if self.left.is_empty() {
            return Poll::Ready(None);
        }
        self.taken.send_replace(Instant::now());
        let length = self.left.len().min(PIECE_BYTES);
        Poll::Ready(Some(Ok(Frame::data(self.left.split_to(length)))))
    }

    fn is_end_stream(&self) -> bool {
        self.left.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.left.len() as u64)
    }
}

impl UploadProgress {
    /// The length of the whole body, bytes.
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// The time at which the last piece was taken.
    pub(super) fn last_progress(&self) -> Instant {
        *self.taken.borrow()
    }

    /// Waits until no piece has been taken for `timeout`.
    pub(super) async fn stalls(&self, timeout: Duration) {
        loop {
            let until = self.last_progress() + timeout;
            if until <= Instant::now() {
                return;
            }
            sleep_until(until).await;
        }
    }
}
