//! The simulated network under the Raft transport.
//!
//! turmoil refuses a connection at once when its first packet is lost, and leaks the socket of every refused
//! connection. So connections to a host that is down, or over a cut link, never reach turmoil: a host that is down
//! refuses, and a cut link stays silent until the caller's deadline, as in a real network.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::SocketAddr,
    pin::Pin,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use raft::{Connection, Listener, Net, net::BoxFuture};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Sleep, sleep},
};
use turmoil::net::{TcpListener, TcpStream};

use crate::{
    conditions::TLS_CONNECTIONS,
    recorder::Recorder,
    schedule::{CutLinks, HOSTS, HostIndex},
};

/// How long a refusal is under way.
const REFUSAL: Duration = Duration::from_millis(1);

/// The first bytes of a TLS handshake.
const HANDSHAKE: [u8; 3] = [0x16, 3, 1];

/// The longest write that passes a link that drops large packets, bytes.
const PACKET_BYTES_MAX: usize = 1_400;

/// A text that changes on its way over a corrupting link.
pub const CORRUPTIBLE: &[u8] = b"corruptible";

/// Which hosts can reach each other.
#[derive(Debug, Clone, Default)]
pub struct Reachability(Arc<Mutex<LinkStates>>);

#[derive(Debug, Default)]
struct LinkStates {
    cuts: CutLinks,
    is_down: [bool; HOSTS.len()],
    /// Until when the responses of one host to another are under way, in simulated time.
    late: BTreeMap<(HostIndex, HostIndex), Duration>,
    /// The host whose large packets are lost.
    drops_large: Option<HostIndex>,
    /// The links on which [`CORRUPTIBLE`] changes: (from, to).
    corrupting: BTreeSet<(HostIndex, HostIndex)>,
}

/// The outcome of a connection attempt.
enum ConnectOutcome {
    Open,
    Refused,
    Silent,
}

impl Reachability {
    /// These links are cut, and no others.
    pub fn set_cuts(&self, cuts: CutLinks) {
        self.0.lock().expect("nothing panics in here").cuts = cuts;
    }

    /// A host goes down, or comes up.
    pub fn set_down(&self, place: HostIndex, is_down: bool) {
        self.0.lock().expect("nothing panics in here").is_down[place] = is_down;
    }

    /// Delays one host's responses to another until this time.
    pub fn delay_responses(&self, from: HostIndex, to: HostIndex, until: Duration) {
        self.0.lock().expect("nothing panics in here").late.insert((from, to), until);
    }

    /// Drops the large packets that this host sends, as a wrong MTU does. TCP delivers nothing behind a lost packet, so a
    /// connection freezes at its first large write.
    pub fn drop_large_packets(&self, from: Option<HostIndex>) {
        self.0.lock().expect("nothing panics in here").drops_large = from;
    }

    /// Flips a bit of [`CORRUPTIBLE`] in the requests of one host to another.
    pub fn corrupt(&self, from: HostIndex, to: HostIndex) {
        self.0.lock().expect("nothing panics in here").corrupting.insert((from, to));
    }

    /// How long the responses of one host to another are still under way.
    fn responses_arrive_in(&self, from: HostIndex, to: HostIndex) -> Option<Duration> {
        let until = *self.0.lock().expect("nothing panics in here").late.get(&(from, to))?;
        let left = until.saturating_sub(turmoil::sim_elapsed()?);
        (!left.is_zero()).then_some(left)
    }

    fn fate(&self, from: HostIndex, to: HostIndex) -> ConnectOutcome {
        let links = self.0.lock().expect("nothing panics in here");
        if links.cuts.contains(&(from, to)) || links.cuts.contains(&(to, from)) {
            ConnectOutcome::Silent
        } else if links.is_down[to] {
            ConnectOutcome::Refused
        } else {
            ConnectOutcome::Open
        }
    }
}

/// The simulated network as one host sees it.
#[derive(Debug, Clone)]
pub struct SimNet {
    /// The host.
    pub place: HostIndex,
    /// Who can reach whom.
    pub reachability: Reachability,
    /// How often bytes came out of a connection, on any host.
    pub deliveries: DeliveryCounter,
    /// Where it counts the connections with TLS.
    pub recorder: Recorder,
}

/// Counts deliveries of bytes.
pub type DeliveryCounter = Arc<AtomicU64>;

impl Net for SimNet {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Connection>>> {
        Box::pin(async move {
            let name = address.split(':').next().unwrap_or_default();
            let Some(to) = HOSTS.iter().position(|host| *host == name) else {
                return Err(io::ErrorKind::ConnectionRefused.into());
            };
            match self.reachability.fate(self.place, to) {
                ConnectOutcome::Silent => std::future::pending().await,
                ConnectOutcome::Refused => {
                    tokio::time::sleep(REFUSAL).await;
                    Err(io::ErrorKind::ConnectionRefused.into())
                }
                ConnectOutcome::Open => {
                    let stream = TcpStream::connect(address).await?;
                    let responses = ResponseDelay {
                        reachability: self.reachability.clone(),
                        ends: (to, self.place),
                        arrival: None,
                    };
                    Ok(self.connection(stream, Some(responses)))
                }
            }
        })
    }

    fn listen(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let listener = TcpListener::bind(address).await?;
            Ok(Box::new(SimListener { listener, net: self.clone() }) as Box<dyn Listener>)
        })
    }
}

struct SimListener {
    listener: TcpListener,
    net: SimNet,
}

impl Listener for SimListener {
    fn accept(&self) -> BoxFuture<'_, io::Result<(Box<dyn Connection>, SocketAddr)>> {
        Box::pin(async move {
            let (stream, from) = self.listener.accept().await?;
            Ok((self.net.connection(stream, None), from))
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

impl SimNet {
    /// Wraps a stream. `responses` is `None` if this host accepted it.
    fn connection(
        &self,
        stream: TcpStream,
        responses: Option<ResponseDelay>,
    ) -> Box<dyn Connection> {
        let (net, is_first_request) = (self.clone(), responses.is_some());
        Box::new(SimStream { stream, net, responses, is_first_request, is_frozen: false })
    }
}

/// Delays the responses on a connection to the host that opened it.
struct ResponseDelay {
    reachability: Reachability,
    /// The host that responds, and the one that it responds to.
    ends: (HostIndex, HostIndex),
    arrival: Option<Pin<Box<Sleep>>>,
}

impl ResponseDelay {
    /// Ready while none is under way.
    fn poll_arrived(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let (from, to) = self.ends;
        while let Some(left) = self.reachability.responses_arrive_in(from, to) {
            let arrival = self.arrival.insert(Box::pin(sleep(left)));
            ready!(arrival.as_mut().poll(context));
        }
        Poll::Ready(())
    }
}

/// A connection that counts its deliveries and suffers the faults of its link.
struct SimStream {
    stream: TcpStream,
    net: SimNet,
    /// `None` where it was accepted.
    responses: Option<ResponseDelay>,
    /// Whether this host opened it and hasn't written yet.
    is_first_request: bool,
    /// Whether a packet was lost, so that no later write arrives.
    is_frozen: bool,
}

impl AsyncRead for SimStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Some(responses) = &mut self.responses {
            ready!(responses.poll_arrived(context));
        }
        let before = into.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(context, into);
        if into.filled().len() > before {
            self.net.deliveries.fetch_add(1, Ordering::Relaxed);
        }
        read
    }
}

impl AsyncWrite for SimStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if std::mem::take(&mut self.is_first_request) && bytes.starts_with(&HANDSHAKE) {
            self.net.recorder.count(TLS_CONNECTIONS);
        }
        let (drops_large, corrupts) = {
            let (links, from) = (self.net.reachability.0.lock(), self.net.place);
            let links = links.expect("nothing panics in here");
            let to = self.responses.as_ref().map(|responses| responses.ends.0);
            let corrupts = to.is_some_and(|to| links.corrupting.contains(&(from, to)));
            (links.drops_large == Some(from), corrupts)
        };
        self.is_frozen |= drops_large && bytes.len() > PACKET_BYTES_MAX;
        if self.is_frozen {
            return Poll::Ready(Ok(bytes.len()));
        }
        if corrupts
            && let Some(at) = bytes.windows(CORRUPTIBLE.len()).position(|it| it == CORRUPTIBLE)
        {
            let mut corrupted = bytes.to_vec();
            corrupted[at] ^= 1;
            return Pin::new(&mut self.stream).poll_write(context, &corrupted);
        }
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
