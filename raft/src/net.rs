//! The network that the transport uses. A simulation can replace it.

use std::{
    any::Any,
    fmt,
    future::Future,
    io,
    net::{IpAddr, SocketAddr},
    pin::Pin,
    sync::{Arc, OnceLock},
};

use tokio::io::{AsyncRead, AsyncWrite};

use crate::transport::frame::FrameKind;

/// The kind of the first frame of each connection.
pub const HELLO: u8 = FrameKind::Hello as u8;

/// The reason why two running peers don't trust each other, with the remedy. A network puts it inside the [`io::Error`] of a
/// connection, so that the peer isn't reported as down.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct TrustError(pub String);

/// A byte stream in both directions.
pub trait Connection: AsyncRead + AsyncWrite + Any + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Any + Send + Unpin> Connection for T {}

/// A boxed future. The methods below return it so that the traits are object-safe.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Opens and accepts connections.
pub trait Net: fmt::Debug + Send + Sync + 'static {
    /// Resolves `name` (`host:port`) to addresses for [`Net::connect`], best first. It may be slow, because
    /// [`crate::AddressCache`] calls it in the background, but it must end. By default, a name is its own address.
    fn resolve<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<Vec<String>>> {
        Box::pin(async move { Ok(vec![name.to_owned()]) })
    }
    /// Returns this machine's IP address on the route to `address`, without sending anything. `None` by default.
    fn source_ip(&self, _address: &str) -> Option<IpAddr> {
        None
    }
    /// Connects to `address` (`host:port`). It has no timeout of its own; the caller sets one.
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Connection>>>;
    /// Binds a socket to `address` and listens on it.
    fn listen(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>>;
    /// Returns the id of the frame that begins each connection. Replicas ignore it; a listener of the same network may
    /// read it from the connection's first bytes: the frame's length (4 bytes), its kind ([`HELLO`]), and the id (8 bytes,
    /// little endian). 0 by default.
    fn hello_id(&self) -> u64 {
        0
    }
    /// Returns the label that the peer of a connection has proved to have, for example with a certificate. It is set before
    /// the peer's first byte is read. A peer that introduces itself with another label is refused. By default it is never set.
    fn proved_label(&self, _connection: &dyn Connection) -> Arc<OnceLock<String>> {
        Arc::default()
    }
    /// Moves a connection of this network to the current runtime. Otherwise the runtime that opened the socket would
    /// still have to report when it is ready, and may be busy. The default returns the connection unchanged, for
    /// networks with only one runtime.
    ///
    /// # Errors
    /// If the runtime doesn't accept the connection, which is then closed.
    fn adopt(&self, connection: Box<dyn Connection>) -> io::Result<Box<dyn Connection>> {
        Ok(connection)
    }
}

/// A bound socket that accepts connections.
pub trait Listener: Send + Sync {
    /// Accepts the next connection and returns it with the peer's address.
    fn accept(&self) -> BoxFuture<'_, io::Result<(Box<dyn Connection>, SocketAddr)>>;
    /// Returns the address that the socket is bound to.
    fn local_addr(&self) -> io::Result<SocketAddr>;
}
