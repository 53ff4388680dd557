//! Tests the client with host names whose resolver hangs, fails or changes its results.

use std::sync::{Arc, Condvar, Mutex};

use serde_json::json;
use test_support::wait_for_async;
use tokio::net::TcpListener;

use super::*;
use crate::{
    ClientError,
    scripted::{Reply, Server, client_of, closed_client_of},
};

const TIMEOUT: Duration = Duration::from_secs(30);

static FAKES: Mutex<BTreeMap<&str, Arc<FakeName>>> = Mutex::new(BTreeMap::new());

/// A name whose look-ups a test controls.
#[derive(Default)]
pub(crate) struct FakeName {
    host: &'static str,
    /// The last bytes of its loopback addresses. Empty: look-ups fail. `None`: they hang.
    record: Mutex<Option<Vec<u8>>>,
    changed: Condvar,
    look_ups: Mutex<u32>,
}

impl FakeName {
    /// Creates a name whose look-ups hang. Each test needs its own names.
    pub(crate) fn new(host: &'static str) -> Arc<Self> {
        let name = Arc::new(Self { host, ..Self::default() });
        FAKES.lock().unwrap().insert(host, Arc::clone(&name));
        name
    }

    pub(super) fn look_up(host: &str) -> Option<io::Result<Vec<SocketAddr>>> {
        let name = FAKES.lock().unwrap().get(host).cloned()?;
        *name.look_ups.lock().unwrap() += 1;
        let record = name.record.lock().unwrap();
        let record =
            name.changed.wait_while(record, |changed| changed.is_none()).unwrap().clone()?;
        let found = record.iter().map(|last| SocketAddr::from(([127, 0, 0, *last], 0))).collect();
        Some(if record.is_empty() { Err(io::Error::other("no such name")) } else { Ok(found) })
    }

    pub(crate) fn set(&self, record: Option<Vec<u8>>) {
        *self.record.lock().unwrap() = record;
        self.changed.notify_all();
    }

    pub(crate) fn url(&self, port: u16) -> Uri {
        format!("http://{}:{port}", self.host).parse().unwrap()
    }

    /// Makes the cached result too old for a client without TLS, and a new look-up due.
    fn expire(&self) {
        NAMES.send_modify(|names| {
            let known = names.get_mut(self.host).unwrap();
            (known.began, known.found_at) = (None, Some(SystemTime::UNIX_EPOCH));
        });
    }
}

fn healthy() -> Vec<Reply> {
    vec![Reply::Json(json!({"status": "ok", "node_id": "n1", "version": "0"}))]
}

fn port_of(server: &Server) -> u16 {
    server.address.port_u16().unwrap()
}

/// Two servers with the same port, at 127.0.0.1 and 127.0.0.2.
async fn two_servers() -> (Server, Server) {
    let first = Server::start(healthy()).await;
    let listener = TcpListener::bind(("127.0.0.2", port_of(&first))).await.unwrap();
    (first, Server::start_on(listener, healthy()))
}

// Situation: the client's first server is down, and it has never dialled the second one.
#[tokio::test]
async fn another_server_is_reached_while_dns_hangs_or_fails() {
    for (host, outage) in [("hangs.invalid", None), ("fails.invalid", Some(vec![]))] {
        let (name, server) = (FakeName::new(host), Server::start_closed(healthy()).await);
        let addresses = ["http://127.0.0.1:1".parse().unwrap(), name.url(port_of(&server))];
        name.set(Some(vec![1]));
        resolve_names(&addresses, TIMEOUT).await.unwrap();
        timeout(TIMEOUT, until(|| !addresses_of(host).is_empty())).await.unwrap();
        name.set(outage);
        name.expire();
        for _ in 0..3 {
            closed_client_of(&addresses.each_ref(), 30_000).health().await.unwrap();
        }
    }
}

#[tokio::test]
async fn a_slow_first_look_up_runs_once_and_serves_later_calls() {
    let (name, server) = (FakeName::new("slow.invalid"), Server::start(healthy()).await);
    let url = name.url(port_of(&server));
    for _ in 0..3 {
        let error = client_of(&[&url], 20).health().await.unwrap_err();
        let ClientError::Unreachable { reason, .. } = &error else { panic!("{error:?}") };
        assert_eq!(reason, "DNS did not respond in time");
    }
    assert!(*name.look_ups.lock().unwrap() <= 1);
    let client = client_of(&[&url], 30_000);
    let (called, ()) = tokio::join!(biased; client.health(), async { name.set(Some(vec![1])) });
    called.unwrap();
}

#[tokio::test]
async fn an_unknown_name_is_looked_up_at_most_once_per_second() {
    let (name, start) = (FakeName::new("unknown.invalid"), Instant::now());
    name.set(Some(vec![]));
    for _ in 0..20 {
        let error = client_of(&[&name.url(1)], 30_000).health().await.unwrap_err();
        assert!(error.to_string().ends_with("no such name"), "{error}");
    }
    let look_ups = u64::from(*name.look_ups.lock().unwrap());
    assert!(look_ups <= 1 + start.elapsed().as_secs(), "{look_ups}");
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs a second loopback address")]
async fn a_changed_address_is_followed() {
    let (name, (_old, new)) = (FakeName::new("moves.invalid"), two_servers().await);
    // Nothing listens at the third address.
    name.set(Some(vec![3]));
    let client = client_of(&[&name.url(port_of(&new))], 30_000);
    client.health().await.unwrap_err();
    name.set(Some(vec![2]));
    wait_for_async("the new address", TIMEOUT, async || client.health().await.is_ok()).await;
    assert!(!new.calls().is_empty());
}

// Situation: a server has moved while its client was idle. The old address fails before the look-up ends.
#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs a second loopback address")]
async fn an_idle_client_does_not_give_up_before_its_look_up_ends() {
    let (name, server) = (FakeName::new("idle.invalid"), Server::start_closed(healthy()).await);
    let old = TcpListener::bind(("127.0.0.2", port_of(&server))).await.unwrap();
    let url = name.url(port_of(&server));
    name.set(Some(vec![2]));
    resolve_names(std::slice::from_ref(&url), TIMEOUT).await.unwrap();
    name.set(None);
    name.expire();
    let client = closed_client_of(&[&url], 30_000);
    let moving = async move {
        drop(old.accept().await);
        name.set(Some(vec![1]));
    };
    let (called, ()) = tokio::join!(client.health(), moving);
    called.unwrap();
}

// Situation: an idle client's cached address now belongs to another cluster.
#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs a second loopback address")]
async fn without_tls_an_old_address_is_used_only_if_dns_is_unavailable() {
    let (name, (other, ours)) = (FakeName::new("reused.invalid"), two_servers().await);
    let url = name.url(port_of(&ours));
    name.set(Some(vec![1]));
    resolve_names(std::slice::from_ref(&url), TIMEOUT).await.unwrap();
    for record in [Some(vec![2]), None] {
        name.set(record);
        name.expire();
        client_of(&[&url], 30_000).health().await.unwrap();
    }
    assert_eq!((other.calls().len(), ours.calls().len()), (0, 2));
}

#[test]
fn a_look_up_that_hangs_does_not_delay_the_end_of_a_runtime() {
    let url = FakeName::new("exit.invalid").url(1);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async { client_of(&[&url], 20).health().await.unwrap_err() });
    drop(runtime);
    assert!(is_resolving(&[url]));
}

#[tokio::test]
async fn a_child_process_connects_with_its_parents_addresses() {
    let (name, server) = (FakeName::new("parent.invalid"), Server::start_closed(healthy()).await);
    let address = [name.url(port_of(&server))];
    name.set(Some(vec![1]));
    resolve_names(&address, TIMEOUT).await.unwrap();
    name.set(Some(vec![]));
    let of_child = inherited(&known_hosts_variable().1).remove(name.host).unwrap();
    NAMES.send_modify(|names| _ = names.insert(name.host.to_owned(), of_child));
    closed_client_of(&address.each_ref(), 30_000).health().await.unwrap();
}
