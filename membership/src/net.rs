//! The sockets and name resolution that a member needs. Simulations provide their own.

use std::{
    fmt,
    future::Future,
    io,
    net::SocketAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use tokio::{io::ReadBuf, net::UdpSocket};

/// Opens sockets and resolves names.
pub trait DatagramNet: fmt::Debug + Send + Sync + 'static {
    /// Binds a socket to `listen`.
    fn bind(&self, listen: SocketAddr) -> io::Result<Arc<dyn DatagramSocket>>;

    /// Resolves `host:port` to addresses. The caller sets the deadline.
    fn resolve(&self, host_and_port: String) -> ResolveFuture;
}

/// A pending name resolution.
pub type ResolveFuture = Pin<Box<dyn Future<Output = io::Result<Vec<SocketAddr>>> + Send>>;

/// A bound socket. Like UDP, it may lose, repeat and reorder datagrams.
pub trait DatagramSocket: Send + Sync + 'static {
    /// The address that the socket is bound to.
    fn local_address(&self) -> io::Result<SocketAddr>;

    /// Receives the next datagram into `buffer`. A longer datagram is truncated.
    fn poll_receive(
        &self,
        context: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<(usize, SocketAddr)>>;

    /// Sends without waiting. An error means that nothing was sent.
    fn try_send(&self, datagram: &[u8], to: SocketAddr) -> io::Result<()>;
}

/// The operating system's sockets and resolver, on the current tokio runtime.
#[derive(Debug, Clone, Copy, Default)]
pub struct OsDatagramNet;

impl DatagramNet for OsDatagramNet {
    fn bind(&self, listen: SocketAddr) -> io::Result<Arc<dyn DatagramSocket>> {
        let socket = std::net::UdpSocket::bind(listen)?;
        socket.set_nonblocking(true)?;
        Ok(Arc::new(UdpSocket::from_std(socket)?))
    }

    fn resolve(&self, host_and_port: String) -> ResolveFuture {
        Box::pin(async move { Ok(tokio::net::lookup_host(host_and_port).await?.collect()) })
    }
}

impl DatagramSocket for UdpSocket {
    fn local_address(&self) -> io::Result<SocketAddr> {
        self.local_addr()
    }

    fn poll_receive(
        &self,
        context: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<(usize, SocketAddr)>> {
        let mut into = ReadBuf::new(buffer);
        let from = ready!(self.poll_recv_from(context, &mut into))?;
        Poll::Ready(Ok((into.filled().len(), from)))
    }

    fn try_send(&self, datagram: &[u8], to: SocketAddr) -> io::Result<()> {
        self.try_send_to(datagram, to).map(|_| ())
    }
}
