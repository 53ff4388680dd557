//! A network of two endpoints with the harness between them, for trying out faults.

use std::{
    io::{self, Read as _, Write as _},
    net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket},
    time::{Duration, Instant},
};

use crate::{
    cluster::free_port,
    exit::RunError,
    network::{
        DnsHealth, DnsServer, Impairment, Network, NetworkMode, Proxies, Rule, RuleAction, inside,
    },
};

const LEGS: [&str; 2] = ["here", "there"];
/// How long to wait for a response.
const LIMIT: Duration = Duration::from_millis(500);
/// The delay of packets in a trial, one way.
const LATE: Duration = Duration::from_millis(50);
/// How many datagrams are sent, and the percentage to lose.
const DATAGRAMS: u64 = 300;
const LOST_PERCENT: u8 = 60;

/// Two endpoints with the harness between them, and a TCP connection from one to the other.
pub(super) struct NetworkTestbed {
    network: Network,
    addresses: [Ipv4Addr; 2],
    near: TcpStream,
    far: TcpStream,
    /// Sends datagrams to the other endpoint's advertised address.
    sender: UdpSocket,
    _receiver: UdpSocket,
}

impl NetworkTestbed {
    pub(super) fn set_up(network_mode: NetworkMode) -> Result<Self, RunError> {
        let mut network = Network::new(network_mode)?;
        let addresses = match &mut network {
            Network::Hub(hub) => [hub.add_leg(LEGS[0], 1)?, hub.add_leg(LEGS[1], 2)?],
            _ => [1, 2].map(Proxies::address_of),
        };
        let is_isolated = network.has_namespaces();
        let [from, to] = if is_isolated { addresses } else { [Ipv4Addr::LOCALHOST; 2] };
        let (listener, receiver) = at(is_isolated, LEGS[1], || {
            let listener = TcpListener::bind((to, free_port()))?;
            let receiver = UdpSocket::bind(listener.local_addr()?)?;
            Ok((listener, receiver))
        })?;
        let mut found_at = listener.local_addr().map_err(RunError::harness("a listener"))?;
        let source = SocketAddr::from((from, free_port()));
        // Proxies identify a connection by the caller's advertised address.
        let mut introduction = String::new();
        if let Network::Proxies(proxies) = &network {
            found_at = proxies.add_leg(LEGS[1], addresses[1], found_at)?;
            introduction = proxies.add_leg(LEGS[0], addresses[0], source)?.to_string();
        }
        let (near, sender) = at(is_isolated, LEGS[0], || {
            let mut stream = TcpStream::connect_timeout(&found_at, LIMIT)?;
            stream.write_all(introduction.as_bytes())?;
            stream.set_nodelay(true)?;
            stream.set_read_timeout(Some(LIMIT))?;
            let sender = UdpSocket::bind(source)?;
            sender.connect(found_at)?;
            Ok((stream, sender))
        })?;
        let (mut far, _) =
            listener.accept().map_err(RunError::harness("accepting a connection"))?;
        far.set_nodelay(true)
            .and_then(|()| far.set_read_timeout(Some(LIMIT)))
            .and_then(|()| far.read_exact(&mut vec![0; introduction.len()]))
            .map_err(RunError::harness("a connection"))?;
        Ok(Self { network, addresses, near, far, sender, _receiver: receiver })
    }

    /// The rules that hit everything from the one to the other.
    fn there(&self, effect: RuleAction) -> Vec<Rule> {
        Rule::between(&self.addresses[..1], &self.addresses[1..], effect)
    }

    /// The time for a byte to go there and back.
    fn round_trip(&mut self) -> io::Result<Duration> {
        let (begun, mut byte) = (Instant::now(), [7]);
        self.near.write_all(&byte)?;
        self.far.read_exact(&mut byte)?;
        self.far.write_all(&byte)?;
        self.near.read_exact(&mut byte)?;
        Ok(begun.elapsed())
    }

    /// A cut takes packets, and nothing comes through it.
    pub(super) fn cut(&mut self) -> Result<Result<String, String>, RunError> {
        self.network.set(self.there(RuleAction::Drop))?;
        let response = self.round_trip();
        let taken: u64 = self.network.packets()?.iter().map(|(_, packets)| packets).sum();
        self.network.heal()?;
        Ok(match response {
            Err(_) if taken > 0 => {
                Ok(format!("a cut dropped {taken} packets, and nothing came through"))
            }
            Err(_) => Err("a cut dropped no packet".to_owned()),
            Ok(_) => Err("a packet came through a cut".to_owned()),
        })
    }

    /// A share of the datagrams is lost.
    pub(super) fn lose(&mut self) -> Result<Result<String, String>, RunError> {
        let effects = [RuleAction::CountUdp, RuleAction::LoseUdp(LOST_PERCENT)];
        self.network.set(effects.map(|effect| self.there(effect)).concat())?;
        for _ in 0..DATAGRAMS {
            self.sender.send(b"?").map_err(RunError::harness("sending a datagram"))?;
        }
        let begun = Instant::now();
        let (all, lost) = loop {
            let packets = self.network.packets()?;
            let [all, lost] = [0, 1].map(|rule: usize| packets[rule].1);
            if all == DATAGRAMS || begun.elapsed() > LIMIT {
                break (all, lost);
            }
            std::thread::sleep(Duration::from_millis(5));
        };
        self.network.heal()?;
        let seen = format!("lost {lost} of {all} datagrams, with a goal of {LOST_PERCENT} %");
        // Six standard deviations of 8.5 datagrams each.
        let expected = all * u64::from(LOST_PERCENT) / 100;
        Ok(if all > 0 && lost.abs_diff(expected) <= 51 { Ok(seen) } else { Err(seen) })
    }

    /// Tests that packets are delayed as requested.
    pub(super) fn delay(&mut self) -> Result<Result<String, String>, RunError> {
        let failed = || RunError::harness("a round trip");
        let before = self.round_trip().map_err(failed())?;
        let late = Impairment { late: [LATE, LATE], ..Impairment::default() };
        self.network.impair(self.there(RuleAction::Drop), late, 0)?;
        let during = self.round_trip();
        self.network.heal()?;
        Ok(match during {
            Ok(during) => {
                let seen = format!(
                    "a round trip took {1:.1} ms with a delay of {0} ms one way, and {2:.1} ms without",
                    LATE.as_millis(),
                    during.as_secs_f64() * 1000.0,
                    before.as_secs_f64() * 1000.0
                );
                if during >= LATE { Ok(seen) } else { Err(seen) }
            }
            Err(error) => Err(format!("nothing came through a delayed link: {error}")),
        })
    }
}

/// Tests that a host name resolves, and no longer does while DNS is down.
pub(super) fn fail_lookup() -> Result<String, String> {
    let server = DnsServer::start().map_err(|failure| failure.to_string())?;
    server.set(DnsHealth::Down);
    match DnsServer::look_up() {
        Err(_) => Ok("a look-up succeeded, and failed while DNS was down".to_owned()),
        Ok(()) => Err("a look-up succeeded while DNS was down".to_owned()),
    }
}

/// Does something in a leg's namespace, if it has one.
fn at<T: Send>(
    is_isolated: bool,
    leg: &str,
    act: impl FnOnce() -> io::Result<T> + Send,
) -> Result<T, RunError> {
    if is_isolated {
        inside(leg, act)
    } else {
        act().map_err(RunError::harness("a trial's sockets"))
    }
}
