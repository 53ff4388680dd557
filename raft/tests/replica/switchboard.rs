//! An in-memory network between nodes on one runtime with virtual time. Each direction between two
//! nodes can be broken separately.

use std::{
    collections::BTreeMap,
    future::Future,
    io,
    net::SocketAddr,
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard},
    task::{Context, Poll, ready},
    time::Duration,
};

use raft::{Connection, Listener, Net, net::BoxFuture};
use tokio::{
    io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf},
    sync::{mpsc, watch},
    time::{Instant, Sleep, sleep},
};

/// The most unread bytes that a connection buffers.
const BUFFER_BYTES: usize = 256 << 10;
/// The number of bytes that a slow connection accepts at a time.
const SLOW_BYTES: usize = 4 << 10;
/// The pause of a slow connection after that.
const SLOW_PAUSE: Duration = Duration::from_millis(50);

/// The state of the link from one node to another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum LinkState {
    /// Data arrives at once.
    #[default]
    Up,
    /// Each connection transfers 80 KiB/s.
    Slow,
    /// Data waits, as if the receiving process hung. Its machine still accepts connections.
    Held,
    /// Only data on connections that the other node dialled arrives. Data on this node's own
    /// connections waits.
    Answers,
    /// Data and new connections wait, as if a cable were unplugged.
    Cut,
    /// Connections are reset and refused, as if no process listened.
    Refused,
}

/// The network of a group of nodes. Each node is identified by the address it listens on.
#[derive(Debug, Clone)]
pub(crate) struct MemoryNetwork {
    state: Arc<Mutex<State>>,
    changed: watch::Sender<()>,
    /// The number of writes so far.
    sends: watch::Sender<u64>,
}

#[derive(Debug, Default)]
struct State {
    links: BTreeMap<(SocketAddr, SocketAddr), LinkState>,
    listeners: BTreeMap<SocketAddr, mpsc::UnboundedSender<(DuplexStream, SocketAddr)>>,
}

impl Default for MemoryNetwork {
    fn default() -> Self {
        Self {
            state: Arc::default(),
            changed: watch::Sender::new(()),
            sends: watch::Sender::new(0),
        }
    }
}

impl MemoryNetwork {
    /// Returns the network for one node.
    pub(crate) fn net(&self, node: SocketAddr) -> Arc<dyn Net> {
        Arc::new(NodeNet { node, switchboard: self.clone() })
    }

    /// Sets the state of the link from `from` to `to`.
    pub(crate) fn set(&self, from: SocketAddr, to: SocketAddr, link: LinkState) {
        self.state().links.insert((from, to), link);
        self.changed.send_replace(());
    }

    /// Subscribes to the number of writes on connections, counted on the side that dialled.
    pub(crate) fn sends(&self) -> watch::Receiver<u64> {
        self.sends.subscribe()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    fn link(&self, from: SocketAddr, to: SocketAddr) -> LinkState {
        self.state().links.get(&(from, to)).copied().unwrap_or_default()
    }

    async fn changed(self) {
        let _ = self.changed.subscribe().changed().await;
    }
}

/// One node's access to the network.
#[derive(Debug)]
struct NodeNet {
    node: SocketAddr,
    switchboard: MemoryNetwork,
}

impl Net for NodeNet {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Connection>>> {
        Box::pin(async move {
            let (node, to) = (self.node, address.parse().unwrap());
            loop {
                let changed = self.switchboard.clone().changed();
                let links = [(node, to), (to, node)].map(|(a, b)| self.switchboard.link(a, b));
                if links.contains(&LinkState::Refused) {
                    return Err(io::ErrorKind::ConnectionRefused.into());
                }
                if !links.contains(&LinkState::Cut) {
                    break;
                }
                changed.await;
            }
            let (ours, theirs) = tokio::io::duplex(BUFFER_BYTES);
            let listener = self.switchboard.state().listeners.get(&to).cloned();
            let taken = listener.and_then(|listener| listener.send((theirs, node)).ok());
            taken.ok_or(io::ErrorKind::ConnectionRefused)?;
            let switchboard = self.switchboard.clone();
            let sends = LinkGate::new(switchboard.clone(), (node, to), Direction::Requests);
            let receives = LinkGate::new(switchboard, (to, node), Direction::Answers);
            let pause = Box::pin(sleep(Duration::ZERO));
            Ok(Box::new(MemoryConnection { inner: ours, sends, receives, pause })
                as Box<dyn Connection>)
        })
    }

    fn listen(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        let (sender, connections) = mpsc::unbounded_channel();
        self.switchboard.state().listeners.insert(address, sender);
        let connections = tokio::sync::Mutex::new(connections);
        Box::pin(async move {
            Ok(Box::new(MemoryListener { address, connections }) as Box<dyn Listener>)
        })
    }
}

struct MemoryListener {
    address: SocketAddr,
    connections: tokio::sync::Mutex<mpsc::UnboundedReceiver<(DuplexStream, SocketAddr)>>,
}

impl Listener for MemoryListener {
    fn accept(&self) -> BoxFuture<'_, io::Result<(Box<dyn Connection>, SocketAddr)>> {
        Box::pin(async move {
            let next = self.connections.lock().await.recv().await;
            let (stream, from) = next.ok_or(io::ErrorKind::AddrNotAvailable)?;
            Ok((Box::new(stream) as Box<dyn Connection>, from))
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }
}

/// The purpose of one direction of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Direction {
    Requests,
    Answers,
}

/// One direction of a connection. It is controlled at the end that dialled, where all data of both
/// directions passes.
struct LinkGate {
    switchboard: MemoryNetwork,
    ends: (SocketAddr, SocketAddr),
    carries: Direction,
    changed: Pin<Box<dyn Future<Output = ()> + Send>>,
}

impl LinkGate {
    fn new(switchboard: MemoryNetwork, ends: (SocketAddr, SocketAddr), carries: Direction) -> Self {
        let changed = Box::pin(switchboard.clone().changed());
        Self { switchboard, ends, carries, changed }
    }

    /// Returns ready when data can pass, or an error when it never will again.
    fn poll_open(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            let is_changed = self.changed.as_mut().poll(context).is_ready();
            if is_changed {
                self.changed = Box::pin(self.switchboard.clone().changed());
                continue;
            }
            let (from, to) = self.ends;
            return match self.switchboard.link(from, to) {
                LinkState::Up | LinkState::Slow => Poll::Ready(Ok(())),
                LinkState::Answers if self.carries == Direction::Answers => Poll::Ready(Ok(())),
                LinkState::Refused => Poll::Ready(Err(io::ErrorKind::ConnectionReset.into())),
                LinkState::Held | LinkState::Answers | LinkState::Cut => Poll::Pending,
            };
        }
    }
}

/// The dialling end of a connection.
struct MemoryConnection {
    inner: DuplexStream,
    sends: LinkGate,
    receives: LinkGate,
    /// The end of the current pause while the link is slow.
    pause: Pin<Box<Sleep>>,
}

impl AsyncRead for MemoryConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.receives.poll_open(context))?;
        Pin::new(&mut self.inner).poll_read(context, buffer)
    }
}

impl AsyncWrite for MemoryConnection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        mut bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.sends.poll_open(context))?;
        let (from, to) = self.sends.ends;
        if self.sends.switchboard.link(from, to) == LinkState::Slow {
            ready!(self.pause.as_mut().poll(context));
            self.pause.as_mut().reset(Instant::now() + SLOW_PAUSE);
            bytes = &bytes[..bytes.len().min(SLOW_BYTES)];
        }
        self.sends.switchboard.sends.send_modify(|sends| *sends += 1);
        Pin::new(&mut self.inner).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(context)
    }
}
