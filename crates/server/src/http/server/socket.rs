//! A client's socket, with or without TLS. One port speaks both.

use std::{
    io,
    net::IpAddr,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use tokio::{
    io::{AsyncRead, AsyncWrite, Interest, ReadBuf},
    net::TcpStream,
};
use tokio_rustls::{TlsAcceptor, server::TlsStream};

use crate::http::shared::ServerState;

/// The first byte of every TLS connection. No HTTP request begins with it.
const HANDSHAKE: u8 = 0x16;
/// The end of the server name that our own clients ask for, and how much of a connection's beginning is searched for it.
const OWN_NAME: &[u8] = b".quorate.internal";
const HELLO_BYTES_MAX: usize = 2 << 10;

/// How long a client's machine may leave sent data unacknowledged, or its window shut, before the kernel ends the connection.
/// Nothing else reports a pulled cable. Twice the time between heartbeats in a stream of events.
const USER_TIMEOUT: Duration = Duration::from_secs(30);

/// The kernel probes a vital connection after this much silence, and repeats the probe at this interval. The connection
/// ends when the client's machine hasn't responded for [`GONE_AFTER`].
#[cfg(target_os = "linux")]
const PROBE_AFTER: Duration = Duration::from_secs(2);
#[cfg(target_os = "linux")]
const PROBE_EVERY: Duration = Duration::from_secs(1);
#[cfg(target_os = "linux")]
const GONE_AFTER: Duration = Duration::from_secs(5);

/// A socket that can check whether the client's machine is still there.
pub(super) trait Socket: AsyncRead + AsyncWrite + Unpin {
    /// Makes the connection end soon after the client's machine is gone, even if neither side sends data.
    fn enable_keepalive(&self) {}

    /// Lets the client accept no data for this long; `None` restores the default.
    fn allow_pause(&self, _pause: Option<Duration>) {}
}

/// Sets the kernel's timeout for sent data; `None` is [`USER_TIMEOUT`]. Ignores errors: they mean that the socket is already closed.
pub(super) fn set_user_timeout(socket: &TcpStream, timeout: Option<Duration>) {
    let timeout_ms = u32::try_from(timeout.unwrap_or(USER_TIMEOUT).as_millis()).unwrap_or(u32::MAX);
    #[cfg(target_os = "linux")]
    {
        _ = rustix::net::sockopt::set_tcp_user_timeout(socket, timeout_ms);
    }
    #[cfg(not(target_os = "linux"))]
    {
        _ = (socket, timeout_ms);
    }
}

/// An accepted connection.
#[derive(Debug)]
pub(super) enum ClientSocket {
    Clear(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
}

impl ClientSocket {
    /// Waits for the client's first byte, and if it begins TLS, for the handshake's turn and its end.
    pub(super) async fn accept(
        socket: TcpStream,
        from: IpAddr,
        server: &ServerState,
    ) -> io::Result<Self> {
        let Some(tls) = &server.tls else { return Ok(Self::Clear(socket)) };
        let is_own_client = {
            let mut hello = vec![0; HELLO_BYTES_MAX];
            let bytes = socket.peek(&mut hello).await?;
            if hello[0] != HANDSHAKE {
                return Ok(Self::Clear(socket));
            }
            hello[..bytes].windows(OWN_NAME.len()).any(|bytes| bytes == OWN_NAME)
        };
        server.turns.handshake(from, is_own_client).await;
        if socket.ready(Interest::READABLE).await?.is_read_closed() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        // Boxed, so that a connection doesn't keep its size.
        let handshake = Box::pin(TlsAcceptor::from(tls.config()).accept(socket));
        let socket = if is_own_client {
            server.overload.watch(handshake, || server.handle.record_busy()).await?
        } else {
            handshake.await?
        };
        Ok(Self::Tls(Box::new(socket)))
    }

    pub(super) fn tcp(&self) -> &TcpStream {
        match self {
            Self::Clear(socket) => socket,
            Self::Tls(socket) => socket.get_ref().0,
        }
    }
}

impl Socket for ClientSocket {
    #[cfg(target_os = "linux")]
    fn enable_keepalive(&self) {
        use rustix::net::sockopt;

        let socket = self.tcp();
        // Ignores errors: they mean that the socket is already closed.
        _ = sockopt::set_tcp_keepidle(socket, PROBE_AFTER);
        _ = sockopt::set_tcp_keepintvl(socket, PROBE_EVERY);
        let gone_after_ms = u32::try_from(GONE_AFTER.as_millis()).expect("it is a few seconds");
        _ = sockopt::set_tcp_user_timeout(socket, gone_after_ms);
        _ = sockopt::set_socket_keepalive(socket, true);
    }

    fn allow_pause(&self, pause: Option<Duration>) {
        set_user_timeout(self.tcp(), pause);
    }
}

#[cfg(test)]
impl Socket for tokio::io::DuplexStream {}

impl AsyncRead for ClientSocket {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Clear(socket) => Pin::new(socket).poll_read(context, buffer),
            Self::Tls(socket) => Pin::new(socket).poll_read(context, buffer),
        }
    }
}

impl AsyncWrite for ClientSocket {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Clear(socket) => Pin::new(socket).poll_write(context, bytes),
            Self::Tls(socket) => Pin::new(socket).poll_write(context, bytes),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Clear(socket) => Pin::new(socket).poll_flush(context),
            Self::Tls(socket) => Pin::new(socket).poll_flush(context),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Clear(socket) => Pin::new(socket).poll_shutdown(context),
            Self::Tls(socket) => Pin::new(socket).poll_shutdown(context),
        }
    }
}
