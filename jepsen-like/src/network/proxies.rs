//! The links between nodes where no namespaces can be made: all that a node sends to another passes this process.
//!
//! ```text
//!   n1 ──dials n2's advertised address──▶ proxy of n2 ──▶ who was that? is its link cut? ──▶ n2's own address
//! ```
//! A node has one address that all its peers dial, so its proxy has to find out who they are. A datagram comes from
//! its sender's address. A connection comes from anywhere, but its first bytes say where its dialler is found: the
//! address of one of these proxies, as text. That costs one look at some hundred bytes; to ask the kernel whose socket
//! it is costs a look at every file of every node, and five nodes that greet each other then wait for it for ever.
//!
//! Data sent over a cut link arrives after healing, as with TCP. Unlike on a real link, a connection can still open
//! over a cut link, but gets no data. TCP segments can't be delayed, duplicated or damaged.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr, SocketAddrV4, TcpListener, UdpSocket},
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{
        TcpStream,
        tcp::{OwnedReadHalf, OwnedWriteHalf},
    },
    runtime::Builder,
    sync::{mpsc, watch},
    task::{LocalSet, spawn_local},
    time::{sleep, timeout},
};

use super::{Effect, Rule};
use crate::exit::Failure;
use jepsen_like::chance::Chance;

/// How many nodes can be added before the first is served.
const LEGS: usize = 16;
/// How much is read at once. Datagrams are smaller.
const PIECE: usize = 64 << 10;
/// The limits within which a node must send its name.
const INTRODUCTION_BYTES: usize = 4 << 10;
const INTRODUCTION: Duration = Duration::from_secs(10);
/// After a connection that could not be accepted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(10);

/// See the module. Dropping it ends every connection through it.
pub(crate) struct Proxies {
    rules: watch::Sender<Arc<Table>>,
    /// Every node: how it is named in the first bytes of what it dials, and its address.
    nodes: Nodes,
    legs: mpsc::Sender<Leg>,
}

type Nodes = Arc<Mutex<Vec<(String, Ipv4Addr)>>>;

/// One node: its public address, and its real one.
struct Leg {
    listener: TcpListener,
    socket: UdpSocket,
    at: SocketAddrV4,
}

/// The rules in force, and how many packets each has taken.
#[derive(Default)]
struct Table(Vec<(Rule, AtomicU64)>);

/// The possible treatments of a packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fate {
    Passes,
    Stays,
    IsReset,
}

impl Proxies {
    pub(crate) fn start() -> Result<Self, Failure> {
        let failed = || Failure::harness("starting the proxies");
        let (rules, in_force) = watch::channel(Arc::default());
        let (legs, mut added) = mpsc::channel::<Leg>(LEGS);
        let nodes = Nodes::default();
        let known = Arc::clone(&nodes);
        let runtime = Builder::new_current_thread().enable_all().build().map_err(failed())?;
        let serve = move || {
            LocalSet::new().block_on(&runtime, async move {
                while let Some(leg) = added.recv().await {
                    let (known, in_force) = (Arc::clone(&known), in_force.clone());
                    // The sockets are already bound. A later failure ends the harness's part, and the run notices it.
                    spawn_local(async move { serve(leg, known, in_force).await });
                }
            });
        };
        let thread = std::thread::Builder::new().name("proxies".to_owned());
        thread.spawn(serve).map_err(failed())?;
        Ok(Self { rules, nodes, legs })
    }

    /// The address of a node's own; its number is 1 to 250.
    pub(crate) const fn address_of(number: u8) -> Ipv4Addr {
        Ipv4Addr::new(127, 77, number, 1)
    }

    /// Returns the address at which the others find this node.
    pub(crate) fn add_leg(&self, at: SocketAddrV4) -> Result<SocketAddrV4, Failure> {
        let [net, run, number, _] = at.ip().octets();
        let found_at = SocketAddrV4::new(Ipv4Addr::new(net, run, number, 2), at.port());
        let bound = || {
            let (listener, socket) = (TcpListener::bind(found_at)?, UdpSocket::bind(found_at)?);
            listener.set_nonblocking(true)?;
            socket.set_nonblocking(true)?;
            Ok(Leg { listener, socket, at })
        };
        let leg = bound().map_err(Failure::harness(format!("a proxy at {found_at}")))?;
        self.nodes.lock().unwrap_or_else(PoisonError::into_inner).push(named(found_at, *at.ip()));
        self.legs.try_send(leg).map_err(|_| {
            Failure::harness("the proxies have ended")(io::ErrorKind::BrokenPipe.into())
        })?;
        Ok(found_at)
    }

    pub(super) fn set(&self, rules: Vec<Rule>) {
        let rules = rules.into_iter().map(|rule| (rule, AtomicU64::new(0)));
        self.rules.send_replace(Arc::new(Table(rules.collect())));
    }

    pub(super) fn packets(&self) -> Vec<(Rule, u64)> {
        let table = Arc::clone(&self.rules.borrow());
        let count =
            |(rule, taken): &(Rule, AtomicU64)| (rule.clone(), taken.load(Ordering::Relaxed));
        table.0.iter().map(count).collect()
    }
}

impl Table {
    fn fate_of_stream(&self, from: Ipv4Addr, to: Ipv4Addr) -> Fate {
        self.first(from, to, |effect| match effect {
            Effect::Drop | Effect::DropTcp => Fate::Stays,
            Effect::ResetTcp => Fate::IsReset,
            Effect::DropUdp | Effect::LoseUdp(_) | Effect::CountUdp => Fate::Passes,
        })
    }

    fn fate_of_datagram(&self, from: Ipv4Addr, to: Ipv4Addr, chance: &mut Chance) -> Fate {
        self.first(from, to, |effect| match effect {
            Effect::Drop | Effect::DropUdp => Fate::Stays,
            Effect::LoseUdp(percent) if chance.below(100) < percent.into() => Fate::Stays,
            Effect::LoseUdp(_) | Effect::CountUdp | Effect::DropTcp | Effect::ResetTcp => {
                Fate::Passes
            }
        })
    }

    /// The effect of the first rule that stops this packet. Counts it there, and in the earlier rules that only count.
    fn first(&self, from: Ipv4Addr, to: Ipv4Addr, mut says: impl FnMut(Effect) -> Fate) -> Fate {
        for (rule, taken) in self.0.iter().filter(|(rule, _)| (rule.from, rule.to) == (from, to)) {
            let fate = says(rule.effect);
            if fate != Fate::Passes || rule.effect == Effect::CountUdp {
                taken.fetch_add(1, Ordering::Relaxed);
            }
            if fate != Fate::Passes {
                return fate;
            }
        }
        Fate::Passes
    }
}

/// Takes what is sent to one node.
async fn serve(leg: Leg, nodes: Nodes, rules: watch::Receiver<Arc<Table>>) -> io::Result<()> {
    let Leg { listener, socket, at } = leg;
    let socket = tokio::net::UdpSocket::from_std(socket)?;
    spawn_local(pass_datagrams(socket, at, rules.clone()));
    let listener = tokio::net::TcpListener::from_std(listener)?;
    loop {
        // An error is of one connection, or passes: the others go on.
        let Ok((caller, _)) = listener.accept().await else {
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        spawn_local(connect(caller, at, Arc::clone(&nodes), rules.clone()));
    }
}

/// Forwards one connection after its sender has sent its name. Drops it if the sender is gone or unknown.
async fn connect(
    mut caller: TcpStream,
    at: SocketAddrV4,
    nodes: Nodes,
    rules: watch::Receiver<Arc<Table>>,
) {
    let introduced = timeout(INTRODUCTION, introduction(&mut caller, &nodes)).await;
    let Ok(Some((from, said))) = introduced else { return };
    let Ok(node) = TcpStream::connect(at).await else { return };
    drop((caller.set_nodelay(true), node.set_nodelay(true)));
    let (heard, told) = caller.into_split();
    let (answered, asked) = node.into_split();
    let there = pass(said, heard, asked, (from, *at.ip()), rules.clone());
    let back = pass(vec![], answered, told, (*at.ip(), from), rules);
    tokio::select! {
        () = there => {}
        () = back => {}
    }
}

/// The node that dialled, and all that it has said until that was known.
async fn introduction(caller: &mut TcpStream, nodes: &Nodes) -> Option<(Ipv4Addr, Vec<u8>)> {
    let mut said = Vec::with_capacity(INTRODUCTION_BYTES);
    while said.len() < INTRODUCTION_BYTES {
        let length = caller.read_buf(&mut said).await.ok()?;
        let nodes = nodes.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(from) = first_named(&said, &nodes) {
            return Some((from, said));
        }
        if length == 0 {
            return None;
        }
    }
    None
}

/// The name of a node with this address.
fn named(found_at: SocketAddrV4, address: Ipv4Addr) -> (String, Ipv4Addr) {
    (found_at.to_string(), address)
}

/// The node whose name comes first, because a caller sends its own name before the receiver's.
fn first_named(said: &[u8], nodes: &[(String, Ipv4Addr)]) -> Option<Ipv4Addr> {
    let place = |name: &str| said.windows(name.len()).position(|bytes| bytes == name.as_bytes());
    let places = nodes.iter().filter_map(|(name, address)| Some((place(name)?, *address)));
    places.min().map(|(_, address)| address)
}

/// Forwards one direction of a connection until its end, starting with the bytes already read.
async fn pass(
    mut piece: Vec<u8>,
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    (sender, receiver): (Ipv4Addr, Ipv4Addr),
    mut rules: watch::Receiver<Arc<Table>>,
) {
    loop {
        let read = if piece.is_empty() {
            piece.reserve(PIECE);
            from.read_buf(&mut piece).await
        } else {
            Ok(piece.len())
        };
        loop {
            let table = Arc::clone(&rules.borrow_and_update());
            match table.fate_of_stream(sender, receiver) {
                Fate::Passes => break,
                Fate::IsReset => return,
                // That it has ended is not heard either.
                Fate::Stays if rules.changed().await.is_err() => return,
                Fate::Stays => {}
            }
        }
        if !matches!(read, Ok(1..)) || to.write_all(&piece).await.is_err() {
            return;
        }
        piece.clear();
    }
}

async fn pass_datagrams(
    socket: tokio::net::UdpSocket,
    at: SocketAddrV4,
    rules: watch::Receiver<Arc<Table>>,
) {
    let (mut datagram, mut chance) = (vec![0; PIECE], Chance::of(at.port().into()));
    loop {
        // An error refers to an earlier datagram without a receiver.
        let Ok((length, from)) = socket.recv_from(&mut datagram).await else { continue };
        let SocketAddr::V4(from) = from else { continue };
        let table = Arc::clone(&rules.borrow());
        if table.fate_of_datagram(*from.ip(), *at.ip(), &mut chance) == Fate::Passes {
            drop(socket.send_to(&datagram[..length], at).await);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{
        io::{Read as _, Write as _},
        net::TcpStream,
        time::{Duration, Instant},
    };

    use super::*;

    const A: Ipv4Addr = Proxies::address_of(241);
    const B: Ipv4Addr = Proxies::address_of(242);
    const SOON: Duration = Duration::from_millis(100);
    const PATIENCE: Duration = Duration::from_secs(20);

    fn rule(from: Ipv4Addr, to: Ipv4Addr, effect: Effect) -> Vec<Rule> {
        vec![Rule { from, to, effect }]
    }

    /// A connection of the node A to B, and both its ends; what A says first has arrived.
    fn connected(proxies: &Proxies) -> (TcpStream, TcpStream) {
        let [(_, a), (listener, b)] = [A, B].map(|address| {
            let listener = TcpListener::bind((address, 0)).unwrap();
            let SocketAddr::V4(at) = listener.local_addr().unwrap() else { unreachable!() };
            (listener, proxies.add_leg(at).unwrap())
        });
        let mut near = TcpStream::connect(b).unwrap();
        let hello = format!("I am {a} and want {b}");
        near.write_all(hello.as_bytes()).unwrap();
        let (mut far, _) = listener.accept().unwrap();
        let mut heard = vec![0; hello.len()];
        far.read_exact(&mut heard).unwrap();
        assert_eq!(heard, hello.as_bytes());
        near.set_read_timeout(Some(PATIENCE)).unwrap();
        far.set_read_timeout(Some(SOON)).unwrap();
        (near, far)
    }

    #[test]
    fn what_is_sent_over_a_cut_link_arrives_when_it_is_whole_again() {
        let proxies = Proxies::start().unwrap();
        let (mut near, mut far) = connected(&proxies);
        let mut byte = [0];
        proxies.set(rule(A, B, Effect::DropTcp));
        near.write_all(b"1").unwrap();
        let deadline = Instant::now() + PATIENCE;
        while proxies.packets()[0].1 == 0 {
            assert!(Instant::now() < deadline, "the rule takes it");
            std::thread::yield_now();
        }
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
    fn a_reset_and_the_end_of_one_side_end_the_other() {
        let proxies = Proxies::start().unwrap();
        let (mut near, mut far) = connected(&proxies);
        near.set_read_timeout(None).unwrap();
        proxies.set(rule(A, B, Effect::ResetTcp));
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
        let [from_a, from_b, to] = [A, B, B].map(|address| UdpSocket::bind((address, 0)).unwrap());
        to.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        let SocketAddr::V4(at) = to.local_addr().unwrap() else { unreachable!() };
        let found_at = proxies.add_leg(at).unwrap();
        proxies.set(rule(A, B, Effect::Drop));
        from_a.send_to(b"lost", found_at).unwrap();
        from_b.send_to(b"here", found_at).unwrap();
        let mut datagram = [0; 4];
        to.recv_from(&mut datagram).unwrap();
        assert_eq!(&datagram, b"here");
        assert_eq!(proxies.packets()[0].1, 1);
    }

    #[test]
    fn who_dials_is_whom_it_names_first() {
        let at = |number, port| SocketAddrV4::new(Ipv4Addr::new(127, 77, number, 2), port);
        let nodes = [named(at(1, 14_001), A), named(at(2, 14_002), B)];
        let said = |text: &str| first_named(text.as_bytes(), &nodes);
        assert_eq!(said("\0\u{1}127.77.2.2:14002\0 to 127.77.1.2:14001"), Some(B));
        assert_eq!(said("127.77.1.2:14001"), Some(A));
        assert_eq!(said("127.77.1.2:1400"), None, "the rest is still to come");
        assert_eq!(said("GET / HTTP/1.1"), None);
    }

    // Situation: a connection says nothing. Claim: others are passed on meanwhile.
    #[test]
    fn who_says_nothing_keeps_nobody_waiting() {
        let proxies = Proxies::start().unwrap();
        let listener = TcpListener::bind((B, 0)).unwrap();
        let SocketAddr::V4(at) = listener.local_addr().unwrap() else { unreachable!() };
        let found_at = proxies.add_leg(at).unwrap();
        let _silent = TcpStream::connect(found_at).unwrap();
        let mut near = TcpStream::connect(found_at).unwrap();
        near.write_all(found_at.to_string().as_bytes()).unwrap();
        listener.accept().unwrap();
    }
}
