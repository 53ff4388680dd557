//! The DNS server in the hub, which gives the nodes their host names. It can be slow, or fail.
//!
//! `/etc/resolv.conf` names this server only in the run's own mount namespace. The run's own `/run` hides the sockets
//! of nscd and systemd-resolved, so no look-up reaches the machine's resolver.

use std::{
    collections::VecDeque,
    fs, io,
    net::{Ipv4Addr, SocketAddr, ToSocketAddrs as _, UdpSocket},
    path::Path,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use super::{hub::address_of, isolation::run};
use crate::{background::BackgroundThread, exit::RunError};

/// The file that tells programs where their DNS server is.
pub(super) const RESOLV_CONF: &str = "/etc/resolv.conf";
/// The server's address in the hub. No leg has the number 0.
const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 53);
const DOMAIN: &str = ".quorate.test";
/// How late slow responses are.
const DELAY: Duration = Duration::from_secs(5);
/// How many slow responses wait at most. Further ones are lost.
const DELAYED_MAX: usize = 10_000;
/// How often to check for due responses, and for the end, when no query arrives.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// From RFC 1035: the length of a header, two response codes, and the type and class of an IPv4 address.
const HEADER_BYTES: usize = 12;
const SERVFAIL: u8 = 2;
const NXDOMAIN: u8 = 3;
const TYPE_A: [u8; 4] = [0, 1, 0, 1];

/// How the DNS server responds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum DnsHealth {
    /// At once.
    #[default]
    Healthy,
    /// After 5 s.
    Slow,
    /// With SERVFAIL.
    Down,
}

/// A running DNS server.
pub(crate) struct DnsServer {
    state: Arc<Mutex<ServerState>>,
    _thread: BackgroundThread,
}

#[derive(Default)]
struct ServerState {
    health: DnsHealth,
    queries: u64,
    /// The value of `queries` when `health` was last set.
    queries_before: u64,
    /// The slow responses in the order of their due times, with their receivers.
    delayed: VecDeque<(Instant, Vec<u8>, SocketAddr)>,
}

/// The host name of the node at the leg with this number.
pub(crate) fn host_name(number: u8) -> String {
    format!("n{number}{DOMAIN}")
}

/// Makes the server the resolver of this mount namespace, which must have its own `/run`. `original` is the file that
/// [`RESOLV_CONF`] led to before that.
pub(super) fn redirect_lookups(original: &Path) -> Result<(), RunError> {
    run("ip", &["address", "add", &format!("{ADDRESS}/32"), "dev", "lo"])?;
    // A symbolic link into `/run`, such as that of systemd-resolved, now leads nowhere.
    let is_hidden = original.starts_with("/run");
    let own = if is_hidden { original } else { Path::new("/run/resolv.conf") };
    own.parent()
        .map_or(Ok(()), fs::create_dir_all)
        .and_then(|()| fs::write(own, settings()))
        .map_err(RunError::harness(own.display().to_string()))?;
    if is_hidden { Ok(()) } else { run("mount", &["--bind", &own.to_string_lossy(), RESOLV_CONF]) }
}

/// With the C library's default timeout of 5 s, a slow response would race the query's retry.
fn settings() -> String {
    format!("nameserver {ADDRESS}\noptions timeout:{}\n", DELAY.as_secs() * 2)
}

impl DnsServer {
    /// Starts the server in the hub. Fails unless the C library's look-ups reach it.
    pub(crate) fn start() -> Result<Self, RunError> {
        if !fs::read_to_string(RESOLV_CONF).is_ok_and(|text| text == settings()) {
            return Err(RunError::Unable(format!("the run has no {RESOLV_CONF} of its own")));
        }
        let socket = UdpSocket::bind((ADDRESS, 53))
            .and_then(|socket| socket.set_read_timeout(Some(POLL_INTERVAL)).map(|()| socket))
            .map_err(RunError::harness("starting the DNS server"))?;
        let state = Arc::<Mutex<ServerState>>::default();
        let shared = Arc::clone(&state);
        let work = move |is_over: Arc<AtomicBool>| serve(&socket, &shared, &is_over);
        let server = Self { state, _thread: BackgroundThread::start("dns", work)? };
        Self::look_up().map_err(RunError::harness("looking up a node's host name"))?;
        *lock(&server.state) = ServerState::default();
        Ok(server)
    }

    /// Looks up the first node's name as the nodes do. A server must be running.
    pub(crate) fn look_up() -> io::Result<()> {
        (host_name(1), 0_u16).to_socket_addrs().map(drop)
    }

    /// Changes how the server responds. When it stops being slow, it sends the delayed responses.
    pub(crate) fn set(&self, health: DnsHealth) {
        let mut state = lock(&self.state);
        state.health = health;
        state.queries_before = state.queries;
    }

    /// How many queries have arrived.
    pub(crate) fn queries(&self) -> u64 {
        lock(&self.state).queries
    }

    /// Whether a query has arrived since the last call of [`Self::set`].
    pub(crate) fn was_queried(&self) -> bool {
        let state = lock(&self.state);
        state.queries > state.queries_before
    }
}

impl ServerState {
    fn on_query(&mut self, query: &[u8], sender: SocketAddr, now: Instant) {
        let Some(response) = response_to(query, self.health == DnsHealth::Down) else { return };
        self.queries += 1;
        if self.delayed.len() < DELAYED_MAX {
            self.delayed.push_back((now + DELAY, response, sender));
        }
    }

    /// Takes the next response to send. Only a slow server waits for its due time.
    fn take_due(&mut self, now: Instant) -> Option<(Vec<u8>, SocketAddr)> {
        if self.health == DnsHealth::Slow && self.delayed.front()?.0 > now {
            return None;
        }
        self.delayed.pop_front().map(|(_, response, receiver)| (response, receiver))
    }
}

fn lock(state: &Mutex<ServerState>) -> MutexGuard<'_, ServerState> {
    state.lock().expect("nobody panics under this lock")
}

fn serve(socket: &UdpSocket, state: &Mutex<ServerState>, is_over: &AtomicBool) {
    let mut query = [0; 512];
    while !is_over.load(Ordering::Relaxed) {
        let received = socket.recv_from(&mut query);
        let (mut state, now) = (lock(state), Instant::now());
        if let Ok((length, sender)) = received {
            state.on_query(&query[..length], sender, now);
        }
        while let Some((response, receiver)) = state.take_due(now) {
            // The receiver may be gone.
            drop(socket.send_to(&response, receiver));
        }
    }
}

/// The response to a query; `None` if the query is malformed.
fn response_to(query: &[u8], is_down: bool) -> Option<Vec<u8>> {
    let (mut end, mut labels) = (HEADER_BYTES, vec![]);
    while let length @ 1.. = usize::from(*query.get(end)?) {
        labels.push(String::from_utf8_lossy(query.get(end + 1..=end + length)?));
        end += 1 + length;
    }
    let question = query.get(HEADER_BYTES..=end + TYPE_A.len())?;
    let (code, address) = match address_named(&labels.join(".")) {
        _ if is_down => (SERVFAIL, None),
        None => (NXDOMAIN, None),
        Some(address) => (0, question.ends_with(&TYPE_A).then_some(address)),
    };
    // The query's id, the flags of an authoritative response, and the numbers of questions and records.
    let records = u8::from(address.is_some());
    let mut response = vec![query[0], query[1], 0x85, 0x80 | code, 0, 1, 0, records, 0, 0, 0, 0];
    response.extend_from_slice(question);
    if let Some(address) = address {
        // A pointer to the question's name, the type, a TTL of 30 s, and the length of the address.
        response.extend([0xC0, 12]);
        response.extend(TYPE_A);
        response.extend([0, 0, 0, 30, 0, 4]);
        response.extend(address.octets());
    }
    Some(response)
}

fn address_named(name: &str) -> Option<Ipv4Addr> {
    name.strip_suffix(DOMAIN)?.strip_prefix('n')?.parse().ok().map(address_of)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A query with the id `id` for the IPv4 address of `n3.quorate.test`.
    const QUERY: &[u8] = b"id\x01\0\0\x01\0\0\0\0\0\0\x02n3\x07quorate\x04test\0\0\x01\0\x01";

    /// The response code and the number of records.
    fn outcome(query: &[u8], is_down: bool) -> (u8, u8) {
        let response = response_to(query, is_down).unwrap();
        (response[3] & 0xF, response[7])
    }

    fn changed(at: usize, byte: u8) -> Vec<u8> {
        let mut query = QUERY.to_vec();
        query[at] = byte;
        query
    }

    #[test]
    fn only_the_names_of_nodes_have_an_ipv4_address() {
        assert_eq!(address_named(&host_name(3)), Some(address_of(3)));
        let response = response_to(QUERY, false).unwrap();
        assert!(response.starts_with(b"id") && response.ends_with(&[0, 4, 10, 77, 3, 1]));
        assert_eq!(outcome(QUERY, false), (0, 1));
        assert_eq!(outcome(&changed(QUERY.len() - 3, 28), false), (0, 0), "IPv6");
        assert_eq!(outcome(&changed(HEADER_BYTES + 1, b'x'), false), (NXDOMAIN, 0));
        assert_eq!(outcome(QUERY, true), (SERVFAIL, 0));
    }

    #[test]
    fn a_truncated_query_gets_no_response() {
        for length in 0..QUERY.len() {
            assert_eq!(response_to(&QUERY[..length], false), None, "{length} bytes");
        }
    }

    #[test]
    fn a_slow_response_waits_for_its_delay_or_for_the_end_of_the_fault() {
        let (now, sender) = (Instant::now(), SocketAddr::from((Ipv4Addr::LOCALHOST, 1)));
        let mut state = ServerState { health: DnsHealth::Slow, ..ServerState::default() };
        state.on_query(QUERY, sender, now);
        state.on_query(QUERY, sender, now + DELAY);
        assert!(state.take_due(now + DELAY / 2).is_none());
        assert!(state.take_due(now + DELAY).is_some());
        assert!(state.take_due(now + DELAY).is_none());
        state.health = DnsHealth::Healthy;
        assert!(state.take_due(now + DELAY).is_some());
    }
}
