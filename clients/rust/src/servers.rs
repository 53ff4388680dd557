//! The client's knowledge of its servers: the server that responded last, the servers to avoid for a while, and
//! whether a silent server is alive.
//!
//! A process that hangs, or a machine that is cut off, keeps its connections open. Such a server looks like a server
//! with a long poll in flight. So if a server has been silent for a while, the client probes it over another
//! connection, with a request to which any server responds at once.
//!
//! A name with several addresses counts as several servers, because the first address may hang or lead nowhere.

use std::{
    future::pending,
    net::SocketAddr,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError, RwLock,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use hyper::Uri;
use tokio::time::{Instant, sleep_until};

use crate::{
    leader::{LeaderSearch, Role},
    names,
};

/// How long a server is avoided after a failure while there are other servers: about as long as a restart takes.
const AVOIDED_FOR: Duration = Duration::from_secs(5);
/// How long after a request a silent server is first probed.
const FIRST_PROBE_AFTER: Duration = Duration::from_millis(150);
/// How long the server may then take to report that it is healthy. After that the next server gets the request, too.
const PROBE_TIMEOUT: Duration = Duration::from_millis(150);

/// The servers of one client, in the order that the user gave.
#[derive(Debug)]
pub(super) struct Servers {
    /// The addresses that the user gave.
    named: Vec<Uri>,
    known: RwLock<ServerList>,
    /// The index of the server that responded last. The next call starts there.
    preferred: AtomicUsize,
    search: Mutex<LeaderSearch>,
    /// The last time at which a call showed that commits are slow.
    slow_commit: Mutex<Option<Instant>>,
}

#[derive(Debug)]
struct ServerList {
    /// All servers that were ever known, by index.
    all: Vec<Arc<Server>>,
    /// For each name, the indexes of its current servers.
    by_name: Vec<Vec<usize>>,
    /// For each name, the addresses from which its servers were made.
    found: Vec<Vec<SocketAddr>>,
}

#[derive(Debug)]
pub(super) struct Server {
    /// The address that the user gave.
    pub(super) address: Uri,
    /// The server's own address, if its name has several addresses.
    pub(super) socket: Option<SocketAddr>,
    liveness: Mutex<Liveness>,
    /// Held by the call that probes the server. All other calls use the result.
    asking: tokio::sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct Liveness {
    /// The last time at which the server sent anything.
    last_contact: Option<Instant>,
    /// The last time at which the server did what it was asked, or said that it could.
    well: Option<Instant>,
    /// The last time at which the server failed a call, or said that it is about to stop; `None` after it has
    /// responded again.
    failed: Option<Instant>,
    /// The time of the last probe that got no response.
    was_silent: Option<Instant>,
    /// The role in its last response; `None` after a failure.
    role: Option<Role>,
}

impl Servers {
    pub(super) fn new(addresses: Vec<Uri>) -> Self {
        assert!(!addresses.is_empty(), "a client has an address to call");
        let all = addresses.iter().map(|address| Server::new(address, None)).collect();
        let by_name = (0..addresses.len()).map(|server_index| vec![server_index]).collect();
        let found = vec![Vec::new(); addresses.len()];
        let known = RwLock::new(ServerList { all, by_name, found });
        let (preferred, search, slow_commit) = Default::default();
        Self { named: addresses, known, preferred, search, slow_commit }
    }

    /// Notes that a commit took seconds, or longer than its server could wait.
    pub(super) fn record_slow_commit(&self) {
        *self.slow_commit.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
    }

    /// Whether a commit was slow in the last minute, as on slow disks.
    pub(super) fn are_commits_slow(&self) -> bool {
        let last = *self.slow_commit.lock().unwrap_or_else(PoisonError::into_inner);
        last.is_some_and(|at| at.elapsed() < Duration::from_mins(1))
    }

    /// Updates the servers from the last known addresses of their names.
    pub(super) fn follow_names(&self) {
        for (name, address) in self.named.iter().enumerate() {
            let Some(host) = names::host_of(address) else { continue };
            let found = names::addresses_of(host);
            if found != self.known.read().unwrap_or_else(PoisonError::into_inner).found[name] {
                self.lead_to(name, found);
            }
        }
    }

    /// Sets the addresses of a name. A single address needs no server of its own, because each connection uses the
    /// name's last known address.
    fn lead_to(&self, name: usize, found: Vec<SocketAddr>) {
        let mut sockets: Vec<Option<SocketAddr>> = Vec::new();
        for mut socket in found.iter().copied() {
            socket.set_port(port(&self.named[name]));
            if !sockets.contains(&Some(socket)) {
                sockets.push(Some(socket));
            }
        }
        if sockets.len() < 2 {
            sockets = vec![None];
        }
        let mut known = self.known.write().unwrap_or_else(PoisonError::into_inner);
        let address = &self.named[name];
        let mut server_indexes = Vec::new();
        for socket in sockets {
            let is_same =
                |server: &Arc<Server>| server.socket == socket && server.address == *address;
            let server_index = known.all.iter().position(is_same).unwrap_or(known.all.len());
            if server_index == known.all.len() {
                known.all.push(Server::new(address, socket));
            }
            server_indexes.push(server_index);
        }
        known.by_name[name] = server_indexes;
        known.found[name] = found;
    }

    pub(super) fn server(&self, server_index: usize) -> Arc<Server> {
        let known = self.known.read().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(&known.all[server_index])
    }

    pub(super) fn address(&self, server_index: usize) -> Uri {
        self.server(server_index).address.clone()
    }

    /// The indexes of the current servers, in the order that the user gave.
    fn server_indexes(&self) -> Vec<usize> {
        let known = self.known.read().unwrap_or_else(PoisonError::into_inner);
        known.by_name.iter().flatten().copied().collect()
    }

    pub(super) fn is_one(&self) -> bool {
        self.server_indexes().len() == 1
    }

    /// The servers' addresses, comma-separated.
    pub(super) fn listed(&self) -> String {
        let addresses: Vec<_> = self.named.iter().map(ToString::to_string).collect();
        addresses.join(",")
    }

    /// The indexes of all servers, beginning with the server that responded last. Servers that failed recently come
    /// last.
    pub(super) fn by_preference(&self) -> Vec<usize> {
        let preferred = self.preferred.load(Ordering::Relaxed);
        let mut server_indexes = self.server_indexes();
        let first =
            server_indexes.iter().position(|server_index| *server_index == preferred).unwrap_or(0);
        server_indexes.rotate_left(first);
        server_indexes.sort_by_key(|server_index| self.is_avoided(*server_index));
        server_indexes
    }

    pub(super) fn search(&self) -> MutexGuard<'_, LeaderSearch> {
        self.search.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn role(&self, server_index: usize) -> Option<Role> {
        self.server(server_index).liveness().role.clone()
    }

    pub(super) fn record_role(&self, server_index: usize, role: Option<Role>) {
        self.server(server_index).liveness().role = role;
    }

    pub(super) fn is_avoided(&self, server_index: usize) -> bool {
        self.server(server_index)
            .liveness()
            .failed
            .is_some_and(|failed| failed.elapsed() < AVOIDED_FOR)
    }

    /// Notes that a server did what it was asked, or said that it could.
    pub(super) fn record_healthy(&self, server_index: usize) {
        self.server(server_index).liveness().well = Some(Instant::now());
    }

    /// Notes that a server responded, and isn't about to stop.
    pub(super) fn record_response(&self, server_index: usize) {
        self.record_sign_of_life(server_index);
        self.server(server_index).liveness().failed = None;
    }

    /// Lets further calls start at this server.
    pub(super) fn prefer(&self, server_index: usize) {
        self.preferred.store(server_index, Ordering::Relaxed);
    }

    /// Notes that a server did not respond, or said that it is about to stop. Its name may have moved.
    pub(super) fn record_failure(&self, server_index: usize) {
        let server = self.server(server_index);
        server.liveness().failed = Some(Instant::now());
        server.liveness().role = None;
        if let Some(host) = names::host_of(&server.address) {
            names::refresh(host);
        }
    }

    pub(super) fn has_responded(&self, server_index: usize) -> bool {
        self.server(server_index).liveness().last_contact.is_some()
    }

    pub(super) fn record_sign_of_life(&self, server_index: usize) {
        self.server(server_index).liveness().last_contact = Some(Instant::now());
    }

    /// Waits until a server hangs: it has sent nothing since `since` and for `quiet`, and doesn't respond to `ask`
    /// either. Asks for the first time before `quiet` has passed. Never returns while there is no other server to
    /// use.
    pub(super) async fn hangs<F: Future<Output = bool>>(
        &self,
        server_index: usize,
        since: Instant,
        quiet: Duration,
        ask: impl Fn() -> F,
    ) {
        if self.is_one() {
            return pending().await;
        }
        let server = self.server(server_index);
        let (mut looked, mut pause) = (since, FIRST_PROBE_AFTER.min(quiet));
        loop {
            let last_contact = server
                .liveness()
                .last_contact
                .map_or(looked, |last_contact| last_contact.max(looked));
            sleep_until(last_contact + pause).await;
            let _asking = server.asking.lock().await;
            // Never lock the signs of two servers together, because another call may lock them in the opposite
            // order.
            let is_silent = server.liveness().is_known_to_be_silent(since);
            if is_silent && self.has_another(server_index) {
                return;
            }
            let now = Instant::now();
            let has_recent_contact = server
                .liveness()
                .last_contact
                .is_some_and(|last_contact| last_contact + pause > now);
            pause = quiet;
            if has_recent_contact {
                continue;
            }
            looked = now;
            if ask().await {
                self.record_sign_of_life(server_index);
                continue;
            }
            server.liveness().was_silent = Some(looked);
            if self.has_another(server_index) {
                return self.record_failure(server_index);
            }
        }
    }

    /// Waits until a server that got a request at `since` has not been healthy for so long that the next server must
    /// be asked, too. `quiet` is how often [`Servers::hangs`] asks this server.
    pub(super) async fn wait_until_hedge_due(
        &self,
        server_index: usize,
        since: Instant,
        quiet: Duration,
    ) {
        let server = self.server(server_index);
        let mut timeout = FIRST_PROBE_AFTER + PROBE_TIMEOUT;
        let mut known = since;
        loop {
            sleep_until(known + timeout).await;
            let well = server.liveness().well;
            match well.filter(|well| *well > known) {
                Some(well) => (known, timeout) = (well, quiet * 2),
                None => return,
            }
        }
    }

    /// Whether there is another server to use.
    fn has_another(&self, server_index: usize) -> bool {
        self.server_indexes()
            .into_iter()
            .any(|other| other != server_index && !self.is_avoided(other))
    }
}

impl Server {
    fn new(address: &Uri, socket: Option<SocketAddr>) -> Arc<Self> {
        let (liveness, asking) = (Mutex::default(), tokio::sync::Mutex::default());
        Arc::new(Self { address: address.clone(), socket, liveness, asking })
    }

    /// The server's `host:port`, with its own IP address if its name has several.
    pub(super) fn authority(&self) -> String {
        match self.socket {
            Some(socket) => socket.to_string(),
            None => self.address.authority().map(ToString::to_string).unwrap_or_default(),
        }
    }

    fn liveness(&self) -> MutexGuard<'_, Liveness> {
        self.liveness.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn port(address: &Uri) -> u16 {
    address.port_u16().unwrap_or(if address.scheme_str() == Some("https") { 443 } else { 80 })
}

impl Liveness {
    /// Whether the server was asked after `since` and has sent nothing since it was asked.
    fn is_known_to_be_silent(&self, since: Instant) -> bool {
        self.was_silent.is_some_and(|requested_at| {
            requested_at >= since && self.last_contact.is_none_or(|at| at < requested_at)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::{
        future::ready,
        sync::atomic::{AtomicBool, AtomicU32},
    };

    use tokio::time::{advance, timeout};

    use super::*;

    const QUIET: Duration = Duration::from_secs(1);

    fn three() -> Servers {
        let address = |port| format!("http://127.0.0.1:{port}").parse().unwrap();
        Servers::new([1, 2, 3].map(address).to_vec())
    }

    #[tokio::test(start_paused = true)]
    async fn calls_start_at_the_last_that_answered_and_end_at_those_that_failed() {
        let servers = three();
        assert_eq!(servers.by_preference(), [0, 1, 2]);
        servers.prefer(1);
        assert_eq!(servers.by_preference(), [1, 2, 0]);
        servers.record_failure(1);
        servers.record_failure(2);
        assert_eq!(servers.by_preference(), [0, 1, 2]);
        servers.record_response(2);
        assert_eq!(servers.by_preference(), [2, 0, 1]);
        advance(AVOIDED_FOR).await;
        assert_eq!(servers.by_preference(), [1, 2, 0]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_name_stands_for_as_many_servers_as_it_has_addresses() {
        let servers = Servers::new(["a:1", "b:1"].map(|name| name.parse().unwrap()).to_vec());
        let sockets = [1, 2, 1, 3].map(|host| SocketAddr::from(([127, 0, 0, host], 1)));
        servers.lead_to(0, sockets.to_vec());
        let of_each = |servers: &Servers| -> Vec<_> {
            let all = servers
                .by_preference()
                .into_iter()
                .map(|server_index| servers.server(server_index));
            all.map(|server| (server.address.to_string(), server.socket)).collect()
        };
        let name = |name: &str, socket| (name.to_owned(), socket);
        let [one, two, _, three] = sockets.map(Some);
        let all = [name("a:1", one), name("a:1", two), name("a:1", three), name("b:1", None)];
        assert_eq!(of_each(&servers), all);
        servers.prefer(servers.by_preference()[1]);
        servers.lead_to(0, sockets[1..].to_vec());
        assert_eq!(of_each(&servers)[0], all[1], "it is remembered who answered");
        servers.lead_to(0, vec![sockets[0]]);
        assert_eq!(of_each(&servers), [name("a:1", None), name("b:1", None)]);
    }

    // Situation: two calls wait for a server that responds to probes, and later stops responding. Claim: only one
    // call asks it, once after each silence, and both calls give up when it doesn't respond.
    #[tokio::test(start_paused = true)]
    async fn a_silent_server_is_asked_by_one_call_and_given_up_by_all() {
        let (servers, requested) = (three(), AtomicU32::new(0));
        let is_alive = AtomicBool::new(true);
        let ask = || {
            requested.fetch_add(1, Ordering::Relaxed);
            ready(is_alive.load(Ordering::Relaxed))
        };
        let begun = Instant::now();
        let both = async {
            tokio::join!(servers.hangs(0, begun, QUIET, ask), servers.hangs(0, begun, QUIET, ask))
        };
        tokio::pin!(both);
        assert!(timeout(QUIET * 10 + QUIET / 2, &mut both).await.is_err());
        assert_eq!(requested.load(Ordering::Relaxed), 11);
        is_alive.store(false, Ordering::Relaxed);
        timeout(QUIET, &mut both).await.unwrap();
        assert_eq!(requested.load(Ordering::Relaxed), 12);
        assert_eq!(servers.by_preference(), [1, 2, 0]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_server_that_answers_other_calls_is_not_asked() {
        let servers = three();
        let begun = Instant::now();
        let waiting = servers.hangs(0, begun, QUIET, || ready(false));
        tokio::pin!(waiting);
        for _ in 0..20 {
            assert!(timeout(FIRST_PROBE_AFTER * 2 / 3, &mut waiting).await.is_err());
            servers.record_response(0);
        }
        timeout(QUIET, &mut waiting).await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn nobody_is_given_up_while_all_others_are() {
        let servers = three();
        let begun = Instant::now();
        servers.record_failure(1);
        servers.record_failure(2);
        let waiting = servers.hangs(0, begun, QUIET, || ready(false));
        tokio::pin!(waiting);
        assert!(timeout(QUIET * 4, &mut waiting).await.is_err());
        timeout(QUIET * 3, &mut waiting).await.unwrap();
    }

    // Situation: a server doesn't respond to a request. It reports that it is healthy when it is probed, and later says
    // nothing. Claim: another server must help after 0.3 s of silence, but not while the first says that it is
    // healthy.
    #[tokio::test(start_paused = true)]
    async fn a_server_that_is_not_well_needs_help_soon() {
        let (servers, begun) = (three(), Instant::now());
        servers.wait_until_hedge_due(0, begun, QUIET).await;
        assert_eq!(begun.elapsed(), Duration::from_millis(300));
        let begun = Instant::now();
        let waiting = servers.wait_until_hedge_due(0, begun, QUIET);
        tokio::pin!(waiting);
        for pause in [FIRST_PROBE_AFTER, QUIET, QUIET, QUIET] {
            assert!(timeout(pause, &mut waiting).await.is_err());
            servers.record_healthy(0);
        }
        timeout(QUIET * 3, &mut waiting).await.unwrap();
    }
}
