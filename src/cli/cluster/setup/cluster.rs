//! The servers that the command line names, and the cluster's key.

use std::{
    fs, io,
    net::{IpAddr, SocketAddr, TcpStream, ToSocketAddrs as _, UdpSocket},
    path::Path,
    thread,
    time::Duration,
};

use membership::Keyring;

use super::given_key;
use crate::cli::{
    base::{Failure, random::random_bytes},
    output::report::print_stderr,
};

/// Where the service has its settings.
pub(super) const FOLDER: &str = "/etc/quorate";
pub(super) const PEER_PORT: u16 = 8771;
/// The most voters that can found a cluster.
const SERVERS_MAX: usize = 9;
/// How long another server may take to accept a connection.
pub(super) const DIAL_TIMEOUT: Duration = Duration::from_secs(1);

/// The servers of a cluster, as the command line names them.
#[derive(Debug)]
pub(super) struct ClusterHosts {
    pub(super) servers: Vec<String>,
    /// The position of this server in the list.
    pub(super) own: usize,
}

impl ClusterHosts {
    pub(super) fn new(servers: &[String], own: Option<&str>) -> Result<Self, Failure> {
        match servers.len() {
            1 => {
                return Err(Failure::usage(
                    "a cluster has at least 3 servers: name all of them, or add --alone for a single server",
                ));
            }
            count if count > SERVERS_MAX => {
                return Err(Failure::usage(format!(
                    "{count} servers are too many to begin with: name at most {SERVERS_MAX}, and add the others with \
                     `queue add-voter`"
                )));
            }
            2 => {
                return Err(Failure::usage(
                    "two servers stop when either of them fails: name 3, or add --alone for a single server",
                ));
            }
            count if count % 2 == 0 => {
                return Err(Failure::usage(format!(
                    "{count} servers survive no more failures than {}: name {} or {} servers",
                    count - 1,
                    count - 1,
                    count + 1
                )));
            }
            _ => {}
        }
        let found =
            servers.iter().map(|server| addresses(server)).collect::<Result<Vec<_>, _>>()?;
        for (position, server) in servers.iter().enumerate() {
            let is_same = |other: &usize| {
                found[*other].iter().any(|ip_addr| found[position].contains(ip_addr))
            };
            if let Some(other) = (0..position).find(is_same) {
                let message = match &servers[other] {
                    other if other == server => format!("{server} is named twice"),
                    other => format!("{other} and {server} are the same server"),
                };
                return Err(Failure::usage(format!("{message}: name each server once")));
            }
            if server == "localhost" || found[position].contains(&IpAddr::from([127, 0, 0, 1])) {
                return Err(Failure::usage(format!(
                    "{server} means a different machine on each server: name the address at which the others reach it"
                )));
            }
        }
        let mut own_positions = (0..servers.len()).filter(|position| match own {
            Some(own) => servers[*position] == own,
            None => found[*position].iter().copied().any(is_own),
        });
        match (own_positions.next(), own_positions.next()) {
            (Some(own), None) => Ok(Self { servers: servers.to_vec(), own }),
            (Some(one), Some(other)) => Err(Failure::usage(format!(
                "{} and {} are both this machine: name each server once",
                servers[one], servers[other]
            ))),
            (None, _) if own.is_some() => {
                Err(Failure::usage("--own-address must be one of the servers in the list"))
            }
            (None, _) => {
                let here = address_towards(found[0][0]);
                let here = here.map_or_else(String::new, |here| format!(", which has {here}"));
                Err(Failure::usage(format!(
                    "none of these addresses belongs to this machine{here}: correct the list. If the others reach this \
                     machine at one of them all the same (NAT), add --own-address ADDRESS"
                )))
            }
        }
    }

    pub(super) fn own(&self) -> &str {
        &self.servers[self.own]
    }

    /// Connects to the peer port of each other server.
    pub(super) fn dial_others(&self) -> Vec<(String, PeerPortProbeResult)> {
        let others = self.servers.iter().filter(|server| *server != self.own());
        thread::scope(|scope| {
            let dials: Vec<_> = others
                .map(|server| (server, scope.spawn(|| PeerPortProbeResult::probe(server))))
                .collect();
            let join = |dial: thread::ScopedJoinHandle<'_, _>| dial.join().ok();
            dials
                .into_iter()
                .filter_map(|(server, dial)| Some((server.clone(), join(dial)?)))
                .collect()
        })
    }

    /// The cluster's key: the one that a pipe gives, the one that is here, a new one on the first server, or the one that a person
    /// pastes.
    pub(super) fn key(
        &self,
        file: &Path,
        others: &[(String, PeerPortProbeResult)],
    ) -> Result<ClusterKeyText, Failure> {
        let wrong = |error: &dyn std::fmt::Display| {
            Failure::usage(format!("{}: {error}. Copy it from another server", file.display()))
        };
        let here = match fs::read_to_string(file) {
            Ok(text) => Some((Keyring::parse(&text).map_err(|error| wrong(&error))?, text)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(wrong(&error)),
        };
        // Where a server runs already, there is a key.
        let running = others.iter().find(|(_, response)| *response == PeerPortProbeResult::Yes);
        let is_needed = here.is_none() && (running.is_some() || self.own != 0);
        let source = running.map_or(&self.servers[0], |(server, _)| server);
        let show = format!("sudo cat {FOLDER}/cluster.key");
        let given = if is_needed {
            print_stderr(&format!(
                "Paste the cluster's key. To see it, run `{show}` on {source}:\n"
            ));
            given_key::required()
        } else {
            given_key::offered()
        };
        let given = given.map_err(|error| {
            let without = if is_needed { "" } else { ". To give no key, add `</dev/null`" };
            Failure::usage(format!(
                "that isn't a key, which has 64 digits and letters from a to f ({error}): copy it again from `{show}` on \
                 {source}{without}"
            ))
        })?;
        match (here, given) {
            (Some((here, _)), Some(given)) if here != given => Err(Failure::usage(format!(
                "{} has other keys than the input, and nothing was changed. If the file is wrong, move it away and run this \
                 command again",
                file.display()
            ))),
            (Some((_, text)), _) => Ok(ClusterKeyText { text, is_new: false }),
            (None, Some(given)) => {
                Ok(ClusterKeyText { text: given.lines().join("\n") + "\n", is_new: false })
            }
            (None, None) if is_needed => Err(Failure::usage(format!(
                "this server needs the cluster's key. Run this command on {source} first, then here: \
                 ssh {source} {show} | sudo queue setup {}",
                self.servers.join(" ")
            ))),
            (None, None) => {
                Ok(ClusterKeyText { text: Keyring::generate(random_bytes()?), is_new: true })
            }
        }
    }
}

/// The cluster's key, as its file has it.
pub(super) struct ClusterKeyText {
    pub(super) text: String,
    pub(super) is_new: bool,
}

fn addresses(server: &str) -> Result<Vec<IpAddr>, Failure> {
    let address: Option<IpAddr> = server.trim_matches(['[', ']']).parse().ok();
    if let Some(address) = address {
        return Ok(vec![address]);
    }
    if server.contains(':') {
        return Err(Failure::usage(format!(
            "{server}: leave the port out. Servers use the ports 8770 and {PEER_PORT}"
        )));
    }
    let found = (server, PEER_PORT).to_socket_addrs();
    let found: Vec<IpAddr> = found.into_iter().flatten().map(|address| address.ip()).collect();
    if found.is_empty() {
        return Err(Failure::usage(format!(
            "no address is known for `{server}`: check the spelling, or use its IP address"
        )));
    }
    Ok(found)
}

/// Whether an address belongs to this machine. Only then can a socket have it.
pub(super) fn is_own(address: IpAddr) -> bool {
    UdpSocket::bind((address, 0)).is_ok()
}

/// This machine's address on the way to another one. Sends nothing.
fn address_towards(other: IpAddr) -> Option<IpAddr> {
    let any: IpAddr = if other.is_ipv4() { [0; 4].into() } else { [0; 16].into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect((other, PEER_PORT)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// An address with the peer port.
pub(super) fn peer_address(server: &str) -> String {
    match server.parse() {
        Ok(IpAddr::V6(address)) => format!("[{address}]:{PEER_PORT}"),
        _ => format!("{server}:{PEER_PORT}"),
    }
}

/// The result of connecting to another server's peer port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum PeerPortProbeResult {
    Yes,
    Refused,
    No(String),
}

impl PeerPortProbeResult {
    fn probe(server: &str) -> Self {
        let found = addresses(server).unwrap_or_default();
        let mut response = Self::Refused;
        for address in found {
            match TcpStream::connect_timeout(&SocketAddr::new(address, PEER_PORT), DIAL_TIMEOUT) {
                Ok(_) => return Self::Yes,
                Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {}
                Err(error) if error.kind() == io::ErrorKind::TimedOut => {
                    response = Self::No("no answer".into());
                }
                Err(error) => response = Self::No(error.to_string()),
            }
        }
        response
    }

    pub(super) fn describe(&self) -> String {
        match self {
            Self::Yes => "runs".into(),
            Self::Refused => "isn't set up yet: run the same command there".into(),
            Self::No(reason) => format!(
                "{reason}: check that the machine runs, and that its firewall lets this server reach TCP and UDP {PEER_PORT}"
            ),
        }
    }
}
