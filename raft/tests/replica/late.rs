//! Tests with peers that accept connections but answer the hello late, or close the connection.

use std::{
    io,
    net::SocketAddr,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use raft::{Connection, LifelineTiming, Listener, Net, Timing, net::BoxFuture};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Instant, Sleep, sleep},
};

use crate::{memory_cluster::MemoryCluster, switchboard::LinkState};

/// The delay of each response. It is longer than a voter would wait if it gave up after the normal time for
/// connecting.
const LATE: Duration = Duration::from_millis(1_500);

/// A network that accepts every new connection at once, and then delays its data or closes it.
#[derive(Debug, Clone)]
struct SlowHelloNet {
    inner: Arc<dyn Net>,
    faults: Arc<NetFaults>,
}

#[derive(Debug, Default)]
struct NetFaults {
    /// Whether connections are closed at once instead of being slow.
    hangs_up: AtomicBool,
    /// The number of connections so far.
    dialled: AtomicU64,
}

impl NetFaults {
    fn over(self: &Arc<Self>, inner: Arc<dyn Net>) -> Arc<dyn Net> {
        Arc::new(SlowHelloNet { inner, faults: self.clone() })
    }

    fn dialled(&self) -> u64 {
        self.dialled.load(Ordering::SeqCst)
    }
}

impl Net for SlowHelloNet {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Connection>>> {
        Box::pin(async move {
            let inner = self.inner.connect(address).await?;
            self.faults.dialled.fetch_add(1, Ordering::SeqCst);
            if self.faults.hangs_up.load(Ordering::SeqCst) {
                let (ours, _) = tokio::io::duplex(1);
                return Ok(Box::new(ours) as Box<dyn Connection>);
            }
            let responses = Box::pin(sleep(LATE));
            Ok(Box::new(DelayedConnection { inner, response_delay: responses })
                as Box<dyn Connection>)
        })
    }

    fn listen(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        self.inner.listen(address)
    }
}

struct DelayedConnection {
    inner: Box<dyn Connection>,
    /// No data can be read before this time.
    response_delay: Pin<Box<Sleep>>,
}

impl AsyncRead for DelayedConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.response_delay.is_elapsed() {
            ready!(self.response_delay.as_mut().poll(context));
        }
        Pin::new(&mut self.inner).poll_read(context, buffer)
    }
}

impl AsyncWrite for DelayedConnection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(context)
    }
}

// Situation: five machines are so busy that every hello is answered late. Claim: their voters wait for these responses
// instead of opening new connections, which would be answered just as late.
#[tokio::test(start_paused = true)]
async fn voters_that_are_greeted_late_become_a_cluster_and_dial_little() {
    let faults = Arc::<NetFaults>::default();
    let wired = MemoryCluster::start_over(5, |_| {}, |net| faults.over(net)).await;
    wired.leader().await;
    // There are twenty pairs, each with one connection for at most six purposes.
    assert!(faults.dialled() <= 120, "{}", faults.dialled());
}

// Situation: a peer accepts connections and closes them, like a server without free slots, while a voter has hundreds
// of requests per second for it. Claim: the peer is dialled less and less often, for every purpose.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_peer_that_hangs_up_is_left_alone_for_a_while() {
    let lifelines = |options: &mut raft::Options| {
        options.timing = Timing::lan_beside_lifeline();
        options.lifeline = Some(LifelineTiming::lan());
    };
    let faults = Arc::<NetFaults>::default();
    let wired = MemoryCluster::start_over(2, lifelines, |net| faults.over(net)).await;
    let follower = 1 - wired.leader().await;
    let peer = wired.nodes[1 - follower].peer();
    faults.hangs_up.store(true, Ordering::SeqCst);
    // This breaks the open connections.
    wired.set_all(follower, LinkState::Refused);
    sleep(Duration::from_millis(100)).await;
    wired.set_all(follower, LinkState::Up);
    let (before, end) = (faults.dialled(), Instant::now() + Duration::from_secs(20));
    while Instant::now() < end {
        let caller = wired.nodes[follower].replica();
        let response = caller.call(&peer, Bytes::new(), Duration::from_millis(100)).await;
        assert!(response.is_err());
        sleep(Duration::from_millis(3)).await;
    }
    let dialled = faults.dialled() - before;
    assert!(dialled <= 1_000, "{dialled}");
}
