//! Mutual TLS between servers that have the cluster key.
//!
//! ```text
//!   dials                                  listens
//!     │ TLS handshake                        │
//!     ├─────────────────────────────────────▶│ with the key: verifies the peer, then reads frames
//!     │                        hangs up      │ without it: reads a frame that is too long
//!     │◀─────────────────────────────────────┤
//!     │ new connection, frames in clear      │
//!     ├─────────────────────────────────────▶│ only while the cluster is open
//! ```
//! So an open cluster gets its key one server at a time. An attacker in between could make two servers talk in clear
//! until the cluster is closed.
//!
//! A handshake begins when the replica first reads or writes. So the replica's limits hold for handshakes, too: for their
//! number, and for the time until a peer has identified itself.

use std::{
    any::Any,
    collections::BTreeSet,
    fmt,
    future::Future,
    io, mem,
    net::{IpAddr, SocketAddr},
    pin::Pin,
    sync::{
        Arc, Mutex, OnceLock, RwLock,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use raft::{
    Connection, Listener, Net,
    net::{BoxFuture, HELLO, TrustError},
};
use tls::PeerTlsConfigs;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};
use tokio_rustls::{
    TlsAcceptor, TlsConnector, TlsStream,
    rustls::{self, AlertDescription},
};

/// The id of the first frame that a server with the cluster key sends. Another server with the key refuses it in clear. So
/// two such servers never talk in clear, even if one of them hung up during a handshake because it was restarted.
const HAS_KEY: u8 = 1;
/// The bytes that tell TLS from frames: a frame's length, its kind, and the first byte of its id.
const HEAD_BYTES: usize = 6;
/// The reason why a peer refuses this server's certificate, or this server the peer's.
const OTHER_KEY: &str = "it has another cluster key";
/// The most addresses that are logged.
const LOGGED_MAX: usize = 64;

/// Encrypts the connections of another network between servers that have the cluster key. Clones share their state.
#[derive(Debug, Clone)]
pub struct TlsNet(Arc<TlsNetState>);

struct TlsNetState {
    inner: Arc<dyn Net>,
    configs: RwLock<PeerTlsConfigs>,
    is_closed: Arc<AtomicBool>,
    /// The addresses that were logged: refused peers, and peers without the key.
    logged: Mutex<BTreeSet<String>>,
}

impl fmt::Debug for TlsNetState {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Shared").field("inner", &self.inner).finish_non_exhaustive()
    }
}

impl TlsNet {
    /// Creates the network. While `is_closed` is false, it also talks in clear to peers without the key. As soon as it is
    /// true, such peers are refused, and their connections end.
    pub fn new(inner: Arc<dyn Net>, configs: PeerTlsConfigs, is_closed: Arc<AtomicBool>) -> Self {
        let (configs, logged) = (RwLock::new(configs), Mutex::default());
        Self(Arc::new(TlsNetState { inner, configs, is_closed, logged }))
    }

    /// Uses other keys for new connections.
    pub fn rekey(&self, configs: PeerTlsConfigs) {
        *self.0.configs.write().expect("no holder of this lock panics") = configs;
    }

    fn open<F>(&self, opening: impl FnOnce(Arc<TlsNetState>) -> F) -> Box<dyn Connection>
    where
        F: Future<Output = io::Result<TlsOrPlainStream>> + Send + 'static,
    {
        let state = ConnectionState::Opening(Box::pin(opening(self.0.clone())));
        Box::new(PeerConnection {
            state,
            is_closed: self.0.is_closed.clone(),
            node: Arc::default(),
        })
    }
}

impl Net for TlsNet {
    fn resolve<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<Vec<String>>> {
        self.0.inner.resolve(name)
    }

    fn source_ip(&self, address: &str) -> Option<IpAddr> {
        self.0.inner.source_ip(address)
    }

    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Connection>>> {
        Box::pin(async move {
            let socket = self.0.inner.connect(address).await?;
            let address = address.to_owned();
            Ok(self.open(|shared| async move { shared.dial(socket, address).await }))
        })
    }

    fn listen(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let inner = self.0.inner.listen(address).await?;
            Ok(Box::new(TlsListener { inner, net: self.clone() }) as Box<dyn Listener>)
        })
    }

    fn hello_id(&self) -> u64 {
        HAS_KEY.into()
    }

    fn proved_label(&self, connection: &dyn Connection) -> Arc<OnceLock<String>> {
        let connection: &dyn Any = connection;
        let connection = connection.downcast_ref::<PeerConnection>();
        Arc::clone(&connection.expect("every connection of this network is one").node)
    }

    fn adopt(&self, connection: Box<dyn Connection>) -> io::Result<Box<dyn Connection>> {
        let connection: Box<dyn Any> = connection;
        let connection = connection.downcast::<PeerConnection>();
        let mut connection = connection.expect("every connection of this network is one");
        let ConnectionState::Open(stream) = &mut connection.state else {
            return Err(io::ErrorKind::NotConnected.into());
        };
        let socket = match stream {
            TlsOrPlainStream::Tls(stream) => stream.get_mut().0,
            TlsOrPlainStream::Clear { socket, .. } => socket,
        };
        let moved = mem::replace(socket, Box::new(tokio::io::empty()));
        *socket = self.0.inner.adopt(moved)?;
        Ok(connection)
    }
}

struct TlsListener {
    inner: Box<dyn Listener>,
    net: TlsNet,
}

impl Listener for TlsListener {
    fn accept(&self) -> BoxFuture<'_, io::Result<(Box<dyn Connection>, SocketAddr)>> {
        Box::pin(async move {
            let (socket, from) = self.inner.accept().await?;
            let accept =
                |shared: Arc<TlsNetState>| async move { shared.accept(socket, from).await };
            Ok((self.net.open(accept), from))
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.inner.local_addr()
    }
}

impl TlsNetState {
    fn configs(&self) -> PeerTlsConfigs {
        self.configs.read().expect("no holder of this lock panics").clone()
    }

    fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Relaxed)
    }

    /// Begins TLS on a new connection to `address`, or opens another one in clear if the peer doesn't speak TLS.
    async fn dial(
        &self,
        socket: Box<dyn Connection>,
        address: String,
    ) -> io::Result<TlsOrPlainStream> {
        let PeerTlsConfigs { dial, server_name, .. } = self.configs();
        let error = match TlsConnector::from(dial).connect(server_name, socket).await {
            Ok(stream) => return Ok(TlsOrPlainStream::Tls(Box::new(stream.into()))),
            Err(error) => error,
        };
        let reason = match error.get_ref().and_then(|error| error.downcast_ref()) {
            None | Some(rustls::Error::InvalidMessage(_)) if self.is_closed() => {
                "it doesn't speak TLS: start it with --cluster-key-file (a proxy whose server is down looks the same)"
            }
            None | Some(rustls::Error::InvalidMessage(_)) => {
                let socket = self.inner.connect(&address).await?;
                if self.is_first_report(&address) {
                    tracing::info!(
                        address,
                        "a peer doesn't speak TLS: this connection isn't encrypted"
                    );
                }
                return Ok(TlsOrPlainStream::Clear { unread: Bytes::new(), socket });
            }
            Some(rustls::Error::AlertReceived(AlertDescription::NoApplicationProtocol)) => {
                let reason = "this is its port for clients; servers use the port of `peer_listen`";
                return Err(io::Error::new(error.kind(), format!("{reason} ({error})")));
            }
            Some(_) => OTHER_KEY,
        };
        Err(io::Error::new(error.kind(), TrustError(reason.to_owned())))
    }

    /// Finds out whether a new peer speaks TLS, and verifies it.
    async fn accept(
        &self,
        mut socket: Box<dyn Connection>,
        from: SocketAddr,
    ) -> io::Result<TlsOrPlainStream> {
        let mut head = [0; HEAD_BYTES];
        socket.read_exact(&mut head).await?;
        // The record of a TLS handshake: its type, and version 3.1 to 3.4. A frame that began with 16 03 would have a third
        // byte of 0, because a hello has less than 64 KiB.
        if let [0x16, 3, 1..=4, ..] = head {
            let acceptor = TlsAcceptor::from(self.configs().accept);
            let accepting = acceptor.accept_with(socket, |session| {
                // Fails only if the session's buffer is full, and it is empty.
                _ = session.read_tls(&mut head.as_slice());
            });
            let accepted = accepting.await.inspect_err(|error| {
                if error.kind() == io::ErrorKind::InvalidData {
                    self.log_refusal(from, "it has no certificate from this cluster's CA");
                }
            });
            return Ok(TlsOrPlainStream::Tls(Box::new(accepted?.into())));
        }
        if head[4..] == [HELLO, HAS_KEY] {
            let reason = "the peer has the cluster key, so it must use TLS";
            return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
        }
        if self.is_closed() {
            self.log_refusal(from, "its connection isn't encrypted");
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        Ok(TlsOrPlainStream::Clear { unread: Bytes::copy_from_slice(&head), socket })
    }

    fn log_refusal(&self, from: SocketAddr, reason: &str) {
        if self.is_first_report(&from.ip().to_string()) {
            tracing::warn!(
                address = %from,
                "refused a connection, because {reason}. If it is a server of this cluster, give it the same \
                 `cluster_key_file` as the others; clients use the port of `listen`. Further refusals from this \
                 address aren't logged"
            );
        }
    }

    /// Returns whether nothing was logged about this address yet.
    fn is_first_report(&self, address: &str) -> bool {
        let mut logged = self.logged.lock().expect("no holder of this lock panics");
        logged.len() < LOGGED_MAX && logged.insert(address.to_owned())
    }
}

/// A connection to a peer. Whoever first reads or writes drives the handshake.
struct PeerConnection {
    state: ConnectionState,
    is_closed: Arc<AtomicBool>,
    /// The name in the peer's certificate, once the handshake is done. It stays unset in clear.
    node: Arc<OnceLock<String>>,
}

enum ConnectionState {
    Opening(BoxFuture<'static, io::Result<TlsOrPlainStream>>),
    Open(TlsOrPlainStream),
    Failed,
}

enum TlsOrPlainStream {
    Tls(Box<TlsStream<Box<dyn Connection>>>),
    /// The first bytes of a peer were read to find out that it doesn't speak TLS; `unread` still has them.
    Clear {
        unread: Bytes,
        socket: Box<dyn Connection>,
    },
}

impl PeerConnection {
    fn poll_open(&mut self, context: &mut Context<'_>) -> Poll<io::Result<&mut TlsOrPlainStream>> {
        if let ConnectionState::Opening(opening) = &mut self.state {
            let opened = ready!(opening.as_mut().poll(context));
            self.state = ConnectionState::Failed;
            let opened = opened?;
            if let TlsOrPlainStream::Tls(stream) = &opened {
                let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
                // No server has the empty name, so a certificate without a name is refused.
                self.node.get_or_init(|| certificate.and_then(tls::node_of).unwrap_or_default());
            }
            self.state = ConnectionState::Open(opened);
        }
        Poll::Ready(match &mut self.state {
            ConnectionState::Open(TlsOrPlainStream::Clear { .. })
                if self.is_closed.load(Ordering::Relaxed) =>
            {
                Err(io::ErrorKind::ConnectionAborted.into())
            }
            ConnectionState::Open(stream) => Ok(stream),
            ConnectionState::Opening(_) | ConnectionState::Failed => {
                Err(io::ErrorKind::NotConnected.into())
            }
        })
    }

    fn poll_sink<'a>(
        &'a mut self,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<Pin<&'a mut dyn Connection>>> {
        Poll::Ready(Ok(match ready!(self.poll_open(context))? {
            TlsOrPlainStream::Tls(stream) => Pin::new(&mut **stream),
            TlsOrPlainStream::Clear { socket, .. } => Pin::new(&mut **socket),
        }))
    }
}

impl AsyncRead for PeerConnection {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match ready!(self.get_mut().poll_open(context))? {
            TlsOrPlainStream::Tls(stream) => {
                match ready!(Pin::new(&mut **stream).poll_read(context, buffer)) {
                    // The peer's process ended without a farewell. A frame that was cut off is noticed by its length.
                    Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                        Poll::Ready(Ok(()))
                    }
                    // In TLS 1.3, the side that dials learns only after its handshake that its certificate was refused.
                    Err(error) if is_refusal(&error) => Poll::Ready(Err(io::Error::new(
                        error.kind(),
                        TrustError(OTHER_KEY.to_owned()),
                    ))),
                    read => Poll::Ready(read),
                }
            }
            TlsOrPlainStream::Clear { unread, .. } if !unread.is_empty() => {
                buffer.put_slice(&unread.split_to(unread.len().min(buffer.remaining())));
                Poll::Ready(Ok(()))
            }
            TlsOrPlainStream::Clear { socket, .. } => {
                Pin::new(&mut **socket).poll_read(context, buffer)
            }
        }
    }
}

/// Whether the peer has refused this server's certificate.
fn is_refusal(error: &io::Error) -> bool {
    let error = error.get_ref().and_then(|error| error.downcast_ref());
    matches!(error, Some(rustls::Error::AlertReceived(AlertDescription::AccessDenied)))
}

impl AsyncWrite for PeerConnection {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.get_mut().poll_sink(context))?.poll_write(context, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.get_mut().poll_sink(context))?.poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.get_mut().poll_sink(context))?.poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests;
