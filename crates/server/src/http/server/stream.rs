//! The socket that hyper uses. It reports to the connection's [`Activity`], replaces hyper's own
//! error responses by the API's JSON, and closes in a way that lets the client read a refusal.

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Buf;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::Sleep,
};
use wire::{ApiError, Code};

use super::socket::Socket;
use crate::{http::connection::Activity, node::DisconnectReason};

/// How long a closing connection still reads the client's data. Closing with unread data resets the
/// connection, and the client would lose the response that explains the refusal (RFC 9112 §9.6).
const LINGER: Duration = Duration::from_secs(1);

/// A byte stream between a client and hyper.
#[derive(Debug)]
pub(super) struct Stream<S> {
    inner: S,
    activity: Arc<Activity>,
    /// A response that replaces hyper's own.
    substitute: Option<bytes::Bytes>,
    linger: Option<Pin<Box<Sleep>>>,
    /// The value of [`Activity::backup_pause`] that the kernel knows.
    backup_pause: Option<Duration>,
}

impl<S> Stream<S> {
    pub(super) fn new(inner: S, activity: Arc<Activity>) -> Self {
        Self { inner, activity, substitute: None, linger: None, backup_pause: None }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Stream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = ready!(Pin::new(&mut self.inner).poll_read(context, buffer));
        if read.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::TimedOut) {
            self.activity.on_end(DisconnectReason::CutOff);
        }
        read?;
        if buffer.filled().len() > before {
            self.activity.on_read();
        } else if buffer.remaining() > 0 && self.activity.withholds_end(context) {
            return Poll::Pending;
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: Socket> Stream<S> {
    /// Adapts the kernel's timeout when a backup has begun or ended. Every write is followed by a flush or a blocked write.
    fn update_backup_pause(&mut self) {
        let pause = self.activity.backup_pause();
        if std::mem::replace(&mut self.backup_pause, pause) != pause {
            self.inner.allow_pause(pause);
        }
    }

    fn poll_write_some(
        &mut self,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.inner).poll_write(context, bytes);
        match written {
            Poll::Pending => {
                self.activity.on_write_blocked();
                self.update_backup_pause();
            }
            Poll::Ready(Ok(bytes)) => self.activity.on_write_progress(bytes as u64),
            Poll::Ready(Err(_)) => self.activity.on_write_progress(0),
        }
        written
    }
}

impl<S: Socket> AsyncWrite for Stream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.substitute.is_none() {
            self.substitute = substitute(bytes);
        }
        let Some(mut response) = self.substitute.take() else {
            return self.poll_write_some(context, bytes);
        };
        while response.has_remaining() {
            match self.poll_write_some(context, &response) {
                Poll::Ready(Ok(0)) => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                Poll::Ready(Ok(written)) => response.advance(written),
                Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
                Poll::Pending => {
                    self.substitute = Some(response);
                    return Poll::Pending;
                }
            }
        }
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.update_backup_pause();
        ready!(Pin::new(&mut self.inner).poll_flush(context))?;
        if self.activity.on_flushed() {
            self.inner.enable_keepalive();
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.linger.is_none() {
            ready!(Pin::new(&mut self.inner).poll_shutdown(context))?;
        }
        // The kernel soon discards the unsent end of a backup once the socket is closed.
        let time = self.backup_pause.unwrap_or(LINGER);
        let linger = self.linger.get_or_insert_with(|| Box::pin(tokio::time::sleep(time)));
        if linger.as_mut().poll(context).is_ready() {
            return Poll::Ready(Ok(()));
        }
        let mut discarded = [0; 4096];
        loop {
            let mut buffer = ReadBuf::new(&mut discarded);
            match ready!(Pin::new(&mut self.inner).poll_read(context, &mut buffer)) {
                Ok(()) if !buffer.filled().is_empty() => {}
                _ => return Poll::Ready(Ok(())),
            }
        }
    }
}

/// The replacement for an error response that hyper made on its own, to a request that it couldn't
/// read. hyper's error responses have no body. The server's responses never look like them: they have a
/// body, and no line within a JSON body can read `content-length: 0`.
fn substitute(written: &[u8]) -> Option<bytes::Bytes> {
    let status = written.strip_prefix(b"HTTP/1.1 ").or(written.strip_prefix(b"HTTP/1.0 "))?;
    let error = match status.get(..4)? {
        b"400 " => ApiError::new(Code::InvalidJson, "This isn't a valid HTTP request."),
        b"414 " | b"431 " => {
            let error = "The request's head is too large. It may have 100 headers and 16 KiB.";
            ApiError::new(Code::PayloadTooLarge, error).with("field", "header")
        }
        _ => return None,
    };
    let is_whole = written.ends_with(b"\r\n\r\n");
    let is_empty = written.windows(19).any(|line| line == b"content-length: 0\r\n");
    (is_whole && is_empty).then(|| rendered(&error))
}

fn rendered(error: &ApiError) -> bytes::Bytes {
    let body = serde_json::to_string(error).expect("an error is JSON");
    let status = error.code.http_status();
    let reason = hyper::StatusCode::from_u16(status)
        .ok()
        .and_then(|status| status.canonical_reason())
        .unwrap_or_default();
    let length = body.len();
    format!(
        "HTTP/1.1 {status} {reason}\r\ncontent-type: application/json\r\n\
         content-length: {length}\r\nconnection: close\r\n\r\n{body}"
    )
    .into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_hypers_own_refusals_are_replaced() {
        let own = b"HTTP/1.1 431 Request Header Fields Too Large\r\ncontent-length: 0\r\n\r\n";
        let replaced = substitute(own).unwrap();
        assert!(replaced.starts_with(b"HTTP/1.1 413 Payload Too Large\r\n"));
        assert!(replaced.ends_with(b"}"));
        let ours = b"HTTP/1.1 400 Bad Request\r\ncontent-length: 2\r\n\r\n{}";
        assert!(substitute(ours).is_none());
        assert!(substitute(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").is_none());
        assert!(substitute(b"").is_none());
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn the_kernel_waits_longer_from_a_backup_until_the_next_request() {
        use tokio::{
            io::AsyncWriteExt as _,
            net::{TcpListener, TcpStream},
        };

        use crate::{
            http::{connection::Limits, server::socket::ClientSocket},
            node::SharedLimit,
        };

        async fn timeout_ms(stream: &mut Stream<ClientSocket>) -> u32 {
            stream.flush().await.unwrap();
            rustix::net::sockopt::tcp_user_timeout(stream.inner.tcp()).unwrap()
        }

        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let socket = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let activity = Activity::new(&Limits::default(), &SharedLimit::new(usize::MAX));
        let mut stream = Stream::new(ClientSocket::Clear(socket), Arc::clone(&activity));
        activity.begin(hyper::Version::HTTP_11).mark_backup();
        assert_eq!(timeout_ms(&mut stream).await, 600_000);
        drop(activity.begin(hyper::Version::HTTP_11));
        assert_eq!(timeout_ms(&mut stream).await, 30_000);
    }
}
