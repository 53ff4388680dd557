//! Simulated gossip datagrams. While faults are on, some are lost, some duplicated and some reordered.

use std::{
    fmt, io,
    net::SocketAddr,
    pin::Pin,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    task::{Context, Poll, Waker, ready},
};

use membership::{DatagramNet, DatagramSocket, ResolveFuture};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use turmoil::net::UdpSocket;

/// While faults are on: the percentages of datagrams that are lost, duplicated, and held back until the next one is
/// sent.
const LOST: u32 = 30;
const REPEATED: u32 = 15;
const OVERTAKEN: u32 = 15;

/// The fault injector that the datagrams of all hosts pass through.
#[derive(Debug, Clone, Default)]
pub struct DatagramFaultInjector(Arc<DatagramFaultState>);

#[derive(Debug, Default)]
struct DatagramFaultState {
    is_bad: AtomicBool,
    met: [AtomicU64; 3],
    received: AtomicU64,
}

/// A fault of one datagram.
#[derive(Debug, Clone, Copy)]
enum DatagramFault {
    Lost,
    Repeated,
    Overtaken,
}

impl DatagramFaultInjector {
    /// Turns the faults on or off.
    pub fn set_bad(&self, is_bad: bool) {
        self.0.is_bad.store(is_bad, Ordering::Relaxed);
    }

    /// How many were lost, came twice, and were overtaken.
    pub fn met(&self) -> [u64; 3] {
        [0, 1, 2].map(|fate: usize| self.0.met[fate].load(Ordering::Relaxed))
    }

    /// How many were received.
    pub fn received(&self) -> u64 {
        self.0.received.load(Ordering::Relaxed)
    }

    fn draw(&self, rng: &mut StdRng) -> Option<DatagramFault> {
        if !self.0.is_bad.load(Ordering::Relaxed) {
            return None;
        }
        let fate = match rng.random_range(0..100) {
            0..LOST => DatagramFault::Lost,
            drawn if drawn < LOST + REPEATED => DatagramFault::Repeated,
            drawn if drawn < LOST + REPEATED + OVERTAKEN => DatagramFault::Overtaken,
            _ => return None,
        };
        self.0.met[fate as usize].fetch_add(1, Ordering::Relaxed);
        Some(fate)
    }
}

/// Creates the sockets of one host.
#[derive(Debug, Clone)]
pub struct SimSocketFactory {
    /// The shared fault injector.
    pub datagram_faults: DatagramFaultInjector,
    /// The seed that decides the fault of each datagram.
    pub seed: u64,
}

impl DatagramNet for SimSocketFactory {
    fn bind(&self, listen: SocketAddr) -> io::Result<Arc<dyn DatagramSocket>> {
        let mut binding = Box::pin(UdpSocket::bind(listen));
        // It binds at the first poll: its signature is that of a real socket.
        let bound = binding.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        let Poll::Ready(socket) = bound else { return Err(io::ErrorKind::WouldBlock.into()) };
        let seed = self.seed.wrapping_add(listen.port().into());
        Ok(Arc::new(SimSocket {
            socket: Arc::new(socket?),
            datagram_faults: self.datagram_faults.clone(),
            sending: Mutex::new(SendState { rng: StdRng::seed_from_u64(seed), held_back: None }),
            waiting: Mutex::new(None),
        }))
    }

    fn resolve(&self, host_and_port: String) -> ResolveFuture {
        let resolved = host_and_port.split_once(':').and_then(|(host, port)| {
            let port = port.parse().ok()?;
            Some(vec![SocketAddr::new(turmoil::lookup(host), port)])
        });
        Box::pin(std::future::ready(resolved.ok_or_else(|| io::ErrorKind::InvalidInput.into())))
    }
}

struct SimSocket {
    socket: Arc<UdpSocket>,
    datagram_faults: DatagramFaultInjector,
    sending: Mutex<SendState>,
    /// Until something has come.
    waiting: Mutex<Option<ReadableFuture>>,
}

type ReadableFuture = Pin<Box<dyn Future<Output = ()> + Send>>;

struct SendState {
    rng: StdRng,
    held_back: Option<(Vec<u8>, SocketAddr)>,
}

impl fmt::Debug for SimSocket {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("SimSocket").field("socket", &self.socket).finish_non_exhaustive()
    }
}

impl DatagramSocket for SimSocket {
    fn local_address(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    fn poll_receive(
        &self,
        context: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<(usize, SocketAddr)>> {
        let mut waiting = lock(&self.waiting);
        loop {
            if let Some(readable) = &mut *waiting {
                ready!(readable.as_mut().poll(context));
                *waiting = None;
            }
            match self.socket.try_recv_from(buffer) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    let socket = Arc::clone(&self.socket);
                    *waiting = Some(Box::pin(async move { drop(socket.readable().await) }));
                }
                received => {
                    self.datagram_faults.0.received.fetch_add(1, Ordering::Relaxed);
                    return Poll::Ready(received);
                }
            }
        }
    }

    fn try_send(&self, datagram: &[u8], to: SocketAddr) -> io::Result<()> {
        let mut sending = lock(&self.sending);
        let fate = self.datagram_faults.draw(&mut sending.rng);
        match fate {
            Some(DatagramFault::Lost) => return Ok(()),
            Some(DatagramFault::Overtaken) if sending.held_back.is_none() => {
                sending.held_back = Some((datagram.to_vec(), to));
                return Ok(());
            }
            Some(DatagramFault::Repeated) => self.send(datagram, to)?,
            Some(DatagramFault::Overtaken) | None => {}
        }
        self.send(datagram, to)?;
        match sending.held_back.take() {
            Some((late, to)) => self.send(&late, to),
            None => Ok(()),
        }
    }
}

impl SimSocket {
    fn send(&self, datagram: &[u8], to: SocketAddr) -> io::Result<()> {
        self.socket.try_send_to(datagram, to).map(drop)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("nothing panics while it holds this lock")
}
