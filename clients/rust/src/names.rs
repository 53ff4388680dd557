//! The last known addresses of the servers' host names, so that no reconnect waits for DNS.
//!
//! All clients of a process share them. A worker's heartbeats and a stream of events have clients of their own, which must
//! know the other servers before they need them.
//!
//! Each look-up has its own thread, so it outlives the call that began it, and delays no runtime's shutdown. A failed
//! look-up keeps the previous addresses.

use std::{
    collections::BTreeMap,
    io,
    net::{IpAddr, SocketAddr, ToSocketAddrs as _},
    sync::LazyLock,
    thread,
    time::{Duration, Instant, SystemTime},
};

use hyper::Uri;
use tokio::{sync::watch, time::timeout};

/// The shortest time between the starts of two look-ups of a name.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
/// The time after which a call starts a new look-up, although it needs no new connection.
const REFRESH_INTERVAL: Duration = Duration::from_secs(10);
/// Without TLS, a client can't tell that an address now belongs to another cluster. So it prefers a new result to one
/// that is older than this.
const TRUSTED_FOR: Duration = Duration::from_secs(30);
/// For how long after its start connections wait for a look-up.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// With more names than this, those that weren't used recently are removed.
const NAMES_MAX: usize = 1024;
/// The environment variable in which a child process gets the addresses, as `host=IP` with spaces between them.
const VARIABLE: &str = "QUORATE_KNOWN_HOSTS";

static NAMES: LazyLock<watch::Sender<BTreeMap<String, CachedName>>> =
    LazyLock::new(|| watch::Sender::new(inherited(&std::env::var(VARIABLE).unwrap_or_default())));

#[derive(Debug, Clone, Default)]
struct CachedName {
    /// The addresses, with port 0.
    addresses: Vec<SocketAddr>,
    /// The end of the last successful look-up. The wall clock also runs while the machine sleeps.
    found_at: Option<SystemTime>,
    /// The start of the last look-up.
    began: Option<Instant>,
    is_pending: bool,
    /// The error of the last look-up that has ended.
    error: Option<String>,
}

/// Looks up the host names in `addresses`, and waits until one server can be dialled, or all look-ups have failed. Every call
/// of a [`Client`](crate::Client) does this within its own timeout. Use it before a call whose timeout is too short for a
/// slow resolver.
///
/// # Errors
/// A sentence that says so, if the resolver hasn't responded within `time_limit`.
pub async fn resolve_names(addresses: &[Uri], time_limit: Duration) -> Result<(), String> {
    for host in addresses.iter().filter_map(host_of) {
        refresh_after(host, REFRESH_INTERVAL);
    }
    let is_done = || addresses.iter().any(can_dial) || !is_resolving(addresses);
    if is_done() || timeout(time_limit, until(is_done)).await.is_ok() {
        return Ok(());
    }
    Err("DNS did not respond in time".to_owned())
}

/// The environment variable that passes the last known addresses of the servers to a child process. Its clients can then
/// connect during a DNS outage.
pub fn known_hosts_variable() -> (&'static str, String) {
    let mut pairs = Vec::new();
    for (host, known) in &*NAMES.borrow() {
        pairs.extend(known.addresses.iter().map(|address| format!("{host}={}", address.ip())));
    }
    (VARIABLE, pairs.join(" "))
}

/// Reads that variable. The age of its addresses is unknown, so they don't count as recent.
fn inherited(pairs: &str) -> BTreeMap<String, CachedName> {
    let mut names = BTreeMap::<String, CachedName>::new();
    for (host, ip) in pairs.split(' ').filter_map(|pair| pair.split_once('=')) {
        let address = ip.parse().map(|ip| SocketAddr::new(ip, 0));
        names.entry(host.to_owned()).or_default().addresses.extend(address);
    }
    names
}

fn can_dial(address: &Uri) -> bool {
    host_of(address).is_none_or(|host| !addresses_of(host).is_empty())
}

/// Whether a look-up is running for one of these addresses that has no recent result, and whose last look-up didn't fail.
pub(super) fn is_resolving(addresses: &[Uri]) -> bool {
    let mut known = addresses.iter().filter_map(host_of).map(cached);
    known.any(|known| known.is_pending && !known.is_recent() && known.error.is_none())
}

/// The host name in an address; `None` if the host is an IP address.
pub(super) fn host_of(address: &Uri) -> Option<&str> {
    address.host().filter(|host| host.trim_matches(['[', ']']).parse::<IpAddr>().is_err())
}

/// The last known addresses of a host, with port 0.
pub(super) fn addresses_of(host: &str) -> Vec<SocketAddr> {
    cached(host).addresses
}

/// The addresses for a new connection to a host. Refreshes them in the background, and waits for that only if none is known, or
/// if they are too old to use without TLS.
pub(super) async fn for_connection(host: &str, is_tls: bool) -> io::Result<Vec<SocketAddr>> {
    refresh(host);
    let known = cached(host);
    if known.addresses.is_empty() || !(is_tls || known.is_recent()) {
        // While the resolver hangs, only the first connections wait.
        let wait = WAIT_MAX.saturating_sub(known.began.map(|at| at.elapsed()).unwrap_or_default());
        _ = timeout(wait, until(|| !cached(host).is_pending)).await;
    }
    let CachedName { addresses, error, .. } = cached(host);
    if addresses.is_empty() {
        return Err(io::Error::other(error.unwrap_or_else(|| "DNS hasn't responded".to_owned())));
    }
    Ok(addresses)
}

/// Starts a look-up, unless one is running or has begun in the last second.
pub(super) fn refresh(host: &str) {
    refresh_after(host, INTERVAL_MIN);
}

/// Waits until `condition` holds. Checks it after each look-up.
pub(super) async fn until(condition: impl Fn() -> bool) {
    let mut changes = NAMES.subscribe();
    while !condition() {
        drop(changes.changed().await);
    }
}

fn refresh_after(host: &str, interval: Duration) {
    let mut is_due = false;
    NAMES.send_if_modified(|names| {
        is_due = names.get(host).is_none_or(|known| known.is_idle_for(interval));
        if is_due {
            if names.len() >= NAMES_MAX {
                names.retain(|_, known| !known.is_idle_for(TRUSTED_FOR));
            }
            let known = names.entry(host.to_owned()).or_default();
            (known.began, known.is_pending) = (Some(Instant::now()), true);
        }
        false
    });
    if !is_due {
        return;
    }
    let name = host.to_owned();
    let run = move || note(&name, look_up(&name));
    if let Err(error) = thread::Builder::new().name("dns".to_owned()).spawn(run) {
        note(host, Err(error));
    }
}

/// Asks the system's resolver, which has its own timeout.
fn look_up(host: &str) -> io::Result<Vec<SocketAddr>> {
    #[cfg(test)]
    if let Some(found) = tests::FakeName::look_up(host) {
        return found;
    }
    Ok((host, 0).to_socket_addrs()?.collect())
}

fn note(host: &str, found: io::Result<Vec<SocketAddr>>) {
    NAMES.send_modify(|names| {
        let known = names.entry(host.to_owned()).or_default();
        known.is_pending = false;
        match found {
            Ok(addresses) if addresses.is_empty() => known.error = Some("no address".to_owned()),
            Ok(addresses) => {
                (known.addresses, known.error) = (addresses, None);
                known.found_at = Some(SystemTime::now());
            }
            Err(error) => known.error = Some(error.to_string()),
        }
    });
}

fn cached(host: &str) -> CachedName {
    NAMES.borrow().get(host).cloned().unwrap_or_default()
}

impl CachedName {
    fn is_recent(&self) -> bool {
        self.found_at.is_some_and(|at| at.elapsed().is_ok_and(|age| age <= TRUSTED_FOR))
    }

    /// Whether no look-up is running, and none has begun within `interval`.
    fn is_idle_for(&self, interval: Duration) -> bool {
        !self.is_pending && self.began.is_none_or(|at| at.elapsed() >= interval)
    }
}

#[cfg(test)]
pub(super) mod tests;
