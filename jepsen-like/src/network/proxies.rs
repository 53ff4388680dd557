//! The links between nodes where no namespaces can be made: all that a node sends to another passes this process.
//!
//! ```text
//!   n1 ──dials n2's advertised address──▶ proxy of n2 ──▶ who was that? is its link cut? ──▶ n2's own address
//! ```
//! A node has one address that all its peers dial, so its proxy has to find out which peer is calling. All sockets are on
//! 127.0.0.1, the only loopback address of macOS. The address that rules use for a node is just a name.
//!
//! - A datagram comes from the port on which its sender listens. It is forwarded unchanged, sealed or not.
//! - A TLS connection has the dialler's name in its client certificate, which is encrypted. So the proxy terminates TLS and
//!   dials the node as that peer, with certificates that it makes from the cluster key.
//! - A plaintext connection has the dialler's advertised address in its first bytes.
//!
//! Asking the kernel who owns a socket needs `/proc`, and is too slow for five nodes that all connect at once.
//!
//! Data sent over a cut link arrives after healing, as with TCP. Unlike on a real link, a connection can still open
//! over a cut link, but gets no data. TCP segments can't be delayed, duplicated or damaged.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket},
    sync::{
        Arc, Mutex, OnceLock, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use tls::{ClusterKey, PeerTlsConfigs, ServerIdentity};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, join, split},
    net::TcpStream,
    runtime::Builder,
    spawn,
    sync::{mpsc, watch},
    time::{sleep, timeout},
};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::{Rule, RuleAction};
use crate::{cluster::free_port, exit::RunError};
use jepsen_like::random::SeededRng;

/// How many nodes can be added before the first is served.
const LEGS: usize = 16;
/// With a single thread, a burst of TLS handshakes would delay all links.
const THREADS: usize = 4;
/// How much is read at once. Datagrams are smaller.
const PIECE: usize = 64 << 10;
/// The limits within which a node must send its name.
const INTRODUCTION_BYTES: usize = 4 << 10;
const INTRODUCTION: Duration = Duration::from_secs(10);
/// The number of bytes that tell a TLS record from a plaintext frame.
const HEAD_BYTES: usize = 3;
/// After a connection that could not be accepted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(10);

/// See the module. Dropping it ends every connection through it.
pub(crate) struct Proxies {
    rules: watch::Sender<Arc<RuleTable>>,
    nodes: Arc<NodeRegistry>,
    legs: mpsc::Sender<ProxyEndpoint>,
}

/// The nodes behind the proxies, and their cluster key if they have one.
#[derive(Default)]
struct NodeRegistry {
    all: Mutex<Vec<Arc<ProxiedNode>>>,
    key: OnceLock<ClusterKey>,
}

/// A node behind a proxy.
struct ProxiedNode {
    /// Its name in certificates.
    label: String,
    /// Its name in rules.
    address: Ipv4Addr,
    /// The address on which it listens, and from which it sends datagrams.
    listen: SocketAddr,
    /// The address of its proxy, as text.
    advertised: String,
    /// The configurations with which the proxies act as this node.
    tls: OnceLock<Option<PeerTlsConfigs>>,
}

/// The sockets of one node's proxy.
struct ProxyEndpoint {
    listener: TcpListener,
    socket: UdpSocket,
    node: Arc<ProxiedNode>,
}

/// The rules in force, and how many packets each has taken.
#[derive(Default)]
struct RuleTable(Vec<(Rule, AtomicU64)>);

/// The possible treatments of a packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PacketAction {
    Passes,
    Stays,
    IsReset,
}

impl Proxies {
    pub(crate) fn start() -> Result<Self, RunError> {
        let failed = || RunError::harness("starting the proxies");
        let (rules, in_force) = watch::channel(Arc::default());
        let (legs, mut added) = mpsc::channel::<ProxyEndpoint>(LEGS);
        let nodes = Arc::<NodeRegistry>::default();
        let known = Arc::clone(&nodes);
        let runtime = Builder::new_multi_thread().worker_threads(THREADS).enable_all().build();
        let runtime = runtime.map_err(failed())?;
        let serve = move || {
            runtime.block_on(async move {
                while let Some(leg) = added.recv().await {
                    let (known, in_force) = (Arc::clone(&known), in_force.clone());
                    // The sockets are already bound. A later failure ends the harness's part, and the run notices it.
                    spawn(async move { serve(leg, known, in_force).await });
                }
            });
        };
        let thread = std::thread::Builder::new().name("proxies".to_owned());
        thread.spawn(serve).map_err(failed())?;
        Ok(Self { rules, nodes, legs })
    }

    /// The address that stands for a node in rules; its number is 1 to 250. No socket has this address.
    pub(crate) const fn address_of(number: u8) -> Ipv4Addr {
        Ipv4Addr::new(127, 77, number, 1)
    }

    /// Lets the proxies accept TLS from nodes with this cluster key. Call it once, before the nodes start.
    pub(crate) fn use_key(&self, key: ClusterKey) {
        self.nodes.key.get_or_init(|| key);
    }

    /// Starts a proxy for the node that rules call `address`. Returns the address at which the others find this node.
    pub(crate) fn add_leg(
        &self,
        label: &str,
        address: Ipv4Addr,
        listen: SocketAddr,
    ) -> Result<SocketAddr, RunError> {
        let found_at = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
        let (label, advertised) = (label.to_owned(), found_at.to_string());
        let node =
            Arc::new(ProxiedNode { label, address, listen, advertised, tls: OnceLock::new() });
        let bound = || {
            let (listener, socket) = (TcpListener::bind(found_at)?, UdpSocket::bind(found_at)?);
            listener.set_nonblocking(true)?;
            socket.set_nonblocking(true)?;
            Ok(ProxyEndpoint { listener, socket, node: Arc::clone(&node) })
        };
        let leg = bound().map_err(RunError::harness(format!("a proxy at {found_at}")))?;
        self.nodes.all.lock().unwrap_or_else(PoisonError::into_inner).push(node);
        self.legs.try_send(leg).map_err(|_| {
            RunError::harness("the proxies have ended")(io::ErrorKind::BrokenPipe.into())
        })?;
        Ok(found_at)
    }

    pub(super) fn set(&self, rules: Vec<Rule>) {
        let rules = rules.into_iter().map(|rule| (rule, AtomicU64::new(0)));
        self.rules.send_replace(Arc::new(RuleTable(rules.collect())));
    }

    pub(super) fn packets(&self) -> Vec<(Rule, u64)> {
        let table = Arc::clone(&self.rules.borrow());
        let count =
            |(rule, taken): &(Rule, AtomicU64)| (rule.clone(), taken.load(Ordering::Relaxed));
        table.0.iter().map(count).collect()
    }
}

impl NodeRegistry {
    fn find(&self, is_wanted: impl Fn(&ProxiedNode) -> bool) -> Option<Arc<ProxiedNode>> {
        let all = self.all.lock().unwrap_or_else(PoisonError::into_inner);
        all.iter().find(|node| is_wanted(node)).cloned()
    }

    /// The node whose advertised address comes first, because a caller sends its own address before the receiver's.
    fn first_named(&self, said: &[u8]) -> Option<Ipv4Addr> {
        let place =
            |name: &str| said.windows(name.len()).position(|bytes| bytes == name.as_bytes());
        let all = self.all.lock().unwrap_or_else(PoisonError::into_inner);
        let places = all.iter().filter_map(|node| Some((place(&node.advertised)?, node.address)));
        places.min().map(|(_, address)| address)
    }

    /// The TLS configurations of a node; `None` without a cluster key.
    fn tls_of(&self, node: &ProxiedNode) -> Option<PeerTlsConfigs> {
        let keys = std::slice::from_ref(self.key.get()?);
        let make = || Some(ServerIdentity::new(keys, &node.label, &[]).ok()?.for_peers());
        node.tls.get_or_init(make).clone()
    }
}

impl RuleTable {
    fn fate_of_stream(&self, from: Ipv4Addr, to: Ipv4Addr) -> PacketAction {
        self.first(from, to, |effect| match effect {
            RuleAction::Drop | RuleAction::DropTcp => PacketAction::Stays,
            RuleAction::ResetTcp => PacketAction::IsReset,
            RuleAction::DropUdp | RuleAction::LoseUdp(_) | RuleAction::CountUdp => {
                PacketAction::Passes
            }
        })
    }

    fn fate_of_datagram(
        &self,
        from: Ipv4Addr,
        to: Ipv4Addr,
        random: &mut SeededRng,
    ) -> PacketAction {
        self.first(from, to, |effect| match effect {
            RuleAction::Drop | RuleAction::DropUdp => PacketAction::Stays,
            RuleAction::LoseUdp(percent) if random.below(100) < percent.into() => {
                PacketAction::Stays
            }
            RuleAction::LoseUdp(_)
            | RuleAction::CountUdp
            | RuleAction::DropTcp
            | RuleAction::ResetTcp => PacketAction::Passes,
        })
    }

    /// The effect of the first rule that stops this packet. Counts it there, and in the earlier rules that only count.
    fn first(
        &self,
        from: Ipv4Addr,
        to: Ipv4Addr,
        mut says: impl FnMut(RuleAction) -> PacketAction,
    ) -> PacketAction {
        for (rule, taken) in self.0.iter().filter(|(rule, _)| (rule.from, rule.to) == (from, to)) {
            let fate = says(rule.effect);
            if fate != PacketAction::Passes || rule.effect == RuleAction::CountUdp {
                taken.fetch_add(1, Ordering::Relaxed);
            }
            if fate != PacketAction::Passes {
                return fate;
            }
        }
        PacketAction::Passes
    }
}

/// Takes what is sent to one node.
async fn serve(
    leg: ProxyEndpoint,
    nodes: Arc<NodeRegistry>,
    rules: watch::Receiver<Arc<RuleTable>>,
) -> io::Result<()> {
    let ProxyEndpoint { listener, socket, node } = leg;
    let socket = tokio::net::UdpSocket::from_std(socket)?;
    spawn(pass_datagrams(socket, Arc::clone(&node), Arc::clone(&nodes), rules.clone()));
    let listener = tokio::net::TcpListener::from_std(listener)?;
    loop {
        // An error is of one connection, or passes: the others go on.
        let Ok((caller, _)) = listener.accept().await else {
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        spawn(connect(caller, Arc::clone(&node), Arc::clone(&nodes), rules.clone()));
    }
}

/// Forwards one connection once its dialler is known. Drops it if the dialler is unknown, or either node is gone.
async fn connect(
    mut caller: TcpStream,
    to: Arc<ProxiedNode>,
    nodes: Arc<NodeRegistry>,
    mut rules: watch::Receiver<Arc<RuleTable>>,
) -> Option<()> {
    caller.set_nodelay(true).ok()?;
    let mut head = [0; HEAD_BYTES];
    timeout(INTRODUCTION, caller.read_exact(&mut head)).await.ok()?.ok()?;
    // A TLS handshake record of version 3.1 to 3.4. Servers make the same test.
    let [0x16, 3, 1..=4] = head else {
        let introduced = introduction(&mut caller, head.to_vec(), &nodes);
        let (from, said) = timeout(INTRODUCTION, introduced).await.ok()??;
        return relay(said, caller, dial(&to).await?, (from, to.address), rules).await;
    };
    // Skip the handshake if the dialler has given up. Otherwise a backlog could make every later dialler time out, too.
    let mut hello = head.to_vec();
    hello.reserve(INTRODUCTION_BYTES);
    while let Ok(length) = caller.try_read_buf(&mut hello) {
        if length == 0 || hello.len() > INTRODUCTION_BYTES {
            return None;
        }
    }
    let (unread, replies) = caller.into_split();
    let caller = join(io::Cursor::new(hello).chain(unread), replies);
    let accepting = TlsAcceptor::from(nodes.tls_of(&to)?.accept).accept(caller);
    let mut caller = timeout(INTRODUCTION, accepting).await.ok()?.ok()?;
    let label = tls::node_of(caller.get_ref().1.peer_certificates()?.first()?)?;
    let from = nodes.find(|node| node.label == label)?;
    // A handshake needs both directions of the link. If the dialler gives up first, the node never sees the connection.
    let connected = async {
        wait_for_link((from.address, to.address), &mut rules).await?;
        wait_for_link((to.address, from.address), &mut rules).await
    };
    let mut said = vec![];
    tokio::select! {
        biased;
        _ = caller.read_to_end(&mut said) => return None,
        connected = connected => connected?,
    }
    let PeerTlsConfigs { dial: config, server_name, .. } = nodes.tls_of(&from)?;
    let node = TlsConnector::from(config).connect(server_name, dial(&to).await?).await.ok()?;
    relay(said, caller, node, (from.address, to.address), rules).await
}

async fn dial(node: &ProxiedNode) -> Option<TcpStream> {
    let stream = TcpStream::connect(node.listen).await.ok()?;
    stream.set_nodelay(true).ok()?;
    Some(stream)
}

/// The node that dialled in plaintext, and all that it has said until that was known.
async fn introduction(
    caller: &mut TcpStream,
    mut said: Vec<u8>,
    nodes: &NodeRegistry,
) -> Option<(Ipv4Addr, Vec<u8>)> {
    said.reserve(INTRODUCTION_BYTES);
    while said.len() < INTRODUCTION_BYTES && caller.read_buf(&mut said).await.ok()? > 0 {
        if let Some(from) = nodes.first_named(&said) {
            return Some((from, said));
        }
    }
    None
}

/// Forwards both directions of a connection until one ends, starting with the bytes that the caller has already `said`.
async fn relay(
    said: Vec<u8>,
    caller: impl AsyncRead + AsyncWrite,
    node: impl AsyncRead + AsyncWrite,
    (from, to): (Ipv4Addr, Ipv4Addr),
    rules: watch::Receiver<Arc<RuleTable>>,
) -> Option<()> {
    let ((from_caller, to_caller), (from_node, to_node)) = (split(caller), split(node));
    tokio::select! {
        end = pass(said, from_caller, to_node, (from, to), rules.clone()) => end,
        end = pass(vec![], from_node, to_caller, (to, from), rules) => end,
    }
}

/// Forwards one direction of a connection until its end, starting with the bytes already read.
async fn pass(
    mut piece: Vec<u8>,
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    link: (Ipv4Addr, Ipv4Addr),
    mut rules: watch::Receiver<Arc<RuleTable>>,
) -> Option<()> {
    loop {
        let read = if piece.is_empty() {
            piece.reserve(PIECE);
            from.read_buf(&mut piece).await
        } else {
            Ok(piece.len())
        };
        // The end of a connection doesn't cross a cut link either.
        wait_for_link(link, &mut rules).await?;
        read.ok().filter(|length| *length > 0)?;
        to.write_all(&piece).await.ok()?;
        to.flush().await.ok()?;
        piece.clear();
    }
}

/// Waits until TCP passes in this direction. Returns `None` if the connection must end instead.
async fn wait_for_link(
    (sender, receiver): (Ipv4Addr, Ipv4Addr),
    rules: &mut watch::Receiver<Arc<RuleTable>>,
) -> Option<()> {
    loop {
        let table = Arc::clone(&rules.borrow_and_update());
        match table.fate_of_stream(sender, receiver) {
            PacketAction::Passes => return Some(()),
            PacketAction::IsReset => return None,
            PacketAction::Stays => rules.changed().await.ok()?,
        }
    }
}

async fn pass_datagrams(
    socket: tokio::net::UdpSocket,
    to: Arc<ProxiedNode>,
    nodes: Arc<NodeRegistry>,
    rules: watch::Receiver<Arc<RuleTable>>,
) {
    let (mut datagram, mut random) = (vec![0; PIECE], SeededRng::of(to.listen.port().into()));
    loop {
        // An error refers to an earlier datagram without a receiver.
        let Ok((length, source)) = socket.recv_from(&mut datagram).await else { continue };
        // Workers have no proxy, and rules use their real address.
        let sender = nodes.find(|node| node.listen == source);
        let from = sender.map_or(Ipv4Addr::LOCALHOST, |node| node.address);
        let table = Arc::clone(&rules.borrow());
        if table.fate_of_datagram(from, to.address, &mut random) == PacketAction::Passes {
            drop(socket.send_to(&datagram[..length], to.listen).await);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{
        io::{Read as _, Write as _},
        net::{Shutdown, TcpStream},
        time::{Duration, Instant},
    };

    use tokio_rustls::rustls::{ClientConnection, ServerConnection, StreamOwned};

    use super::*;

    const A: Ipv4Addr = Proxies::address_of(241);
    const B: Ipv4Addr = Proxies::address_of(242);
    const SOON: Duration = Duration::from_millis(100);
    const TIMEOUT: Duration = Duration::from_secs(20);

    fn rule(from: Ipv4Addr, to: Ipv4Addr, effect: RuleAction) -> Vec<Rule> {
        vec![Rule { from, to, effect }]
    }

    fn free_address() -> SocketAddr {
        (Ipv4Addr::LOCALHOST, free_port()).into()
    }

    /// Adds a node, and returns its listener and the address of its proxy.
    fn add_node(proxies: &Proxies, label: &str, address: Ipv4Addr) -> (TcpListener, SocketAddr) {
        let listener = TcpListener::bind(free_address()).unwrap();
        let found_at = proxies.add_leg(label, address, listener.local_addr().unwrap()).unwrap();
        (listener, found_at)
    }

    fn wait_for_a_dropped_packet(proxies: &Proxies) {
        let deadline = Instant::now() + TIMEOUT;
        while proxies.packets()[0].1 == 0 {
            assert!(Instant::now() < deadline, "the rule takes it");
            std::thread::yield_now();
        }
    }

    /// A connection of the node A to B, and both its ends; what A says first has arrived.
    fn connected(proxies: &Proxies) -> (TcpStream, TcpStream) {
        let ((_, a), (listener, b)) = (add_node(proxies, "a", A), add_node(proxies, "b", B));
        let mut near = TcpStream::connect(b).unwrap();
        let hello = format!("I am {a} and want {b}");
        near.write_all(hello.as_bytes()).unwrap();
        let (mut far, _) = listener.accept().unwrap();
        let mut heard = vec![0; hello.len()];
        far.read_exact(&mut heard).unwrap();
        assert_eq!(heard, hello.as_bytes());
        near.set_read_timeout(Some(TIMEOUT)).unwrap();
        far.set_read_timeout(Some(SOON)).unwrap();
        (near, far)
    }

    #[test]
    fn what_is_sent_over_a_cut_link_arrives_when_it_is_whole_again() {
        let proxies = Proxies::start().unwrap();
        let (mut near, mut far) = connected(&proxies);
        let mut byte = [0];
        proxies.set(rule(A, B, RuleAction::DropTcp));
        near.write_all(b"1").unwrap();
        wait_for_a_dropped_packet(&proxies);
        assert!(far.read(&mut byte).is_err(), "it is cut one way");
        assert_eq!(proxies.packets()[0].1, 1);
        far.write_all(b"2").unwrap();
        near.read_exact(&mut byte).unwrap();
        assert_eq!(&byte, b"2", "the other way is whole");
        proxies.set(vec![]);
        far.set_read_timeout(None).unwrap();
        far.read_exact(&mut byte).unwrap();
        assert_eq!(&byte, b"1");
    }

    #[test]
    fn a_tls_connection_is_cut_by_the_name_in_its_certificate() {
        let (proxies, key) =
            (Proxies::start().unwrap(), || ClusterKey::derive(&[7; tls::KEY_BYTES]));
        proxies.use_key(key());
        let (listener, b) = add_node(&proxies, "b", B);
        add_node(&proxies, "a", A);
        add_node(&proxies, "c", Proxies::address_of(243));
        let configs = |label: &str| ServerIdentity::new(&[key()], label, &[]).unwrap().for_peers();
        let send = |label: &str| {
            let PeerTlsConfigs { dial, server_name, .. } = configs(label);
            let session = ClientConnection::new(dial, server_name).unwrap();
            let mut stream = StreamOwned::new(session, TcpStream::connect(b).unwrap());
            stream.write_all(label.as_bytes()).unwrap();
            stream
        };
        // Returns the name in the certificate of the next connection, and its first byte.
        let receive = || {
            let session = ServerConnection::new(configs("b").accept).unwrap();
            let (mut stream, mut byte) =
                (StreamOwned::new(session, listener.accept().unwrap().0), [0]);
            stream.read_exact(&mut byte).unwrap();
            (tls::node_of(&stream.conn.peer_certificates().unwrap()[0]).unwrap(), byte)
        };
        proxies.set(rule(A, B, RuleAction::Drop));
        let mut abandoned = send("a");
        wait_for_a_dropped_packet(&proxies);
        abandoned.sock.shutdown(Shutdown::Write).unwrap();
        abandoned.sock.set_read_timeout(Some(TIMEOUT)).unwrap();
        abandoned.sock.read_to_end(&mut vec![]).expect("the proxy drops an abandoned connection");
        proxies.set(rule(A, B, RuleAction::Drop));
        let _from_a = send("a");
        wait_for_a_dropped_packet(&proxies);
        let _from_c = send("c");
        assert_eq!(receive(), ("c".to_owned(), *b"c"));
        proxies.set(vec![]);
        assert_eq!(receive(), ("a".to_owned(), *b"a"));
    }

    #[test]
    fn a_reset_and_the_end_of_one_side_end_the_other() {
        let proxies = Proxies::start().unwrap();
        let (mut near, mut far) = connected(&proxies);
        near.set_read_timeout(None).unwrap();
        proxies.set(rule(A, B, RuleAction::ResetTcp));
        near.write_all(b"1").unwrap();
        assert!(
            near.read(&mut [0]).is_ok_and(|length| length == 0) || near.read(&mut [0]).is_err()
        );
        far.set_read_timeout(None).unwrap();
        assert!(!matches!(far.read(&mut [0]), Ok(1)));
    }

    #[test]
    fn datagrams_are_cut_by_their_sender() {
        let proxies = Proxies::start().unwrap();
        let [from_a, from_b, to] = [(); 3].map(|()| UdpSocket::bind(free_address()).unwrap());
        to.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        proxies.add_leg("a", A, from_a.local_addr().unwrap()).unwrap();
        let found_at = proxies.add_leg("b", B, to.local_addr().unwrap()).unwrap();
        proxies.set(rule(A, B, RuleAction::Drop));
        from_a.send_to(b"lost", found_at).unwrap();
        from_b.send_to(b"here", found_at).unwrap();
        let mut datagram = [0; 4];
        to.recv_from(&mut datagram).unwrap();
        assert_eq!(&datagram, b"here");
        assert_eq!(proxies.packets()[0].1, 1);
    }

    #[test]
    fn who_dials_is_whom_it_names_first() {
        let proxies = Proxies::start().unwrap();
        let [a, b] = [("a", A), ("b", B)]
            .map(|(label, address)| add_node(&proxies, label, address).1.to_string());
        let said = |text: &str| proxies.nodes.first_named(text.as_bytes());
        assert_eq!(said(&format!("\0\u{1}{b}\0 to {a}")), Some(B));
        assert_eq!(said(&a), Some(A));
        assert_eq!(said(&a[..a.len() - 1]), None, "the rest is still to come");
        assert_eq!(said("GET / HTTP/1.1"), None);
    }

    // Situation: a connection says nothing. Claim: others are passed on meanwhile.
    #[test]
    fn who_says_nothing_keeps_nobody_waiting() {
        let proxies = Proxies::start().unwrap();
        let (listener, found_at) = add_node(&proxies, "b", B);
        let _silent = TcpStream::connect(found_at).unwrap();
        let mut near = TcpStream::connect(found_at).unwrap();
        near.write_all(found_at.to_string().as_bytes()).unwrap();
        listener.accept().unwrap();
    }
}
