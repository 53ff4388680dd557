//! Tests of peers that are identified by names. Some names have several addresses, or change their address, and DNS may be
//! slow or down.

use std::{
    collections::BTreeMap,
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::{Arc, Mutex},
    time::Duration,
};

use raft::{
    BootstrapMode, Connection, LifelineTiming, Listener, Net, VoterChange,
    disk::{MemoryDisk, PowerLossMode},
    net::BoxFuture,
};
use test_support::free_port;
use tokio::time::{Instant, sleep};

use crate::{
    cluster::{converged, write},
    memory_cluster::MemoryCluster,
    voters::change,
};

/// The names that a test has set, and the state of their resolver.
#[derive(Debug, Default)]
struct FakeDns {
    names: BTreeMap<String, Vec<String>>,
    delay: Duration,
    is_down: bool,
    /// The number of look-ups so far.
    look_ups: u32,
    /// The IP address of the machine.
    source: Option<IpAddr>,
}

/// A network whose names are set by the test.
#[derive(Debug, Clone)]
struct FakeDnsNet {
    inner: Arc<dyn Net>,
    dns: Arc<Mutex<FakeDns>>,
}

impl Net for FakeDnsNet {
    fn resolve<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<Vec<String>>> {
        let mut dns = self.dns.lock().unwrap();
        dns.look_ups += 1;
        let (found, delay) = (dns.names.get(name).filter(|_| !dns.is_down).cloned(), dns.delay);
        Box::pin(async move {
            sleep(delay).await;
            found.ok_or_else(|| io::ErrorKind::NotFound.into())
        })
    }

    fn source_ip(&self, _: &str) -> Option<IpAddr> {
        self.dns.lock().unwrap().source
    }

    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Connection>>> {
        if address == DEAD {
            return Box::pin(std::future::pending());
        }
        self.inner.connect(address)
    }

    fn listen(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        self.inner.listen(address)
    }
}

/// An address that never responds.
const DEAD: &str = "192.0.2.1:1";

fn name(number: usize) -> String {
    format!("n{number}.example:8771")
}

const SLOW: Duration = Duration::from_secs(5);

/// Starts three voters that know each other by names, and waits until they have stored the addresses.
async fn three_by_name(delay: Duration) -> (MemoryCluster, Arc<Mutex<FakeDns>>) {
    let dns = Arc::new(Mutex::new(FakeDns { delay, ..FakeDns::default() }));
    let configure = |options: &mut raft::Options| {
        options.advertise = name(options.label[1..].parse().unwrap());
        options.lifeline = Some(LifelineTiming::lan());
        let seeds = (0..3).map(name).collect();
        options.bootstrap = BootstrapMode::Expect { voters: 3, seeds, only: None };
        let addresses = vec![options.listen.to_string()];
        dns.lock().unwrap().names.insert(options.advertise.clone(), addresses);
    };
    let over = |inner| Arc::new(FakeDnsNet { inner, dns: dns.clone() }) as Arc<dyn Net>;
    let wired = MemoryCluster::start_over(3, configure, over).await;
    sleep(Duration::from_secs(2)).await;
    (wired, dns)
}

// Situation: each leader stops and restarts, so that in the end no voter has had a successful look-up since its start.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn leaders_are_replaced_at_once_while_dns_is_slow_or_down() {
    for (delay, is_down) in [(SLOW, false), (Duration::ZERO, true), (10 * SLOW, true)] {
        let (mut wired, dns) = three_by_name(Duration::ZERO).await;
        dns.lock().unwrap().delay = delay;
        dns.lock().unwrap().is_down = is_down;
        for _ in 0..4 {
            let at = wired.leader().await;
            wired.nodes[at].stop().await;
            let (_, took, _) = wired.successor(&[(at + 1) % 3, (at + 2) % 3]).await;
            assert!(took < Duration::from_millis(500), "{took:?}");
            sleep(Duration::from_secs(1)).await;
            wired.nodes[at].start().await;
            let written = write(&wired.nodes, "after").await;
            converged(&wired.nodes, written.index).await;
            sleep(Duration::from_secs(1)).await;
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn slow_dns_only_delays_founding_adding_and_moving_voters() {
    let (mut wired, dns) = three_by_name(SLOW).await;
    for node in &mut wired.nodes {
        node.stop().await;
        node.options.listen.set_port(free_port());
        let addresses = vec![node.options.listen.to_string()];
        dns.lock().unwrap().names.insert(node.options.advertise.clone(), addresses);
    }
    let began = Instant::now();
    for node in &mut wired.nodes {
        node.start().await;
    }
    write(&wired.nodes, "moved").await;
    assert!(began.elapsed() < 2 * SLOW, "{:?}", began.elapsed());

    let fourth = wired.waiting("n3").await;
    let node = &mut wired.nodes[fourth];
    node.stop().await;
    node.net = Arc::new(FakeDnsNet { inner: node.net.clone(), dns: dns.clone() });
    node.options.advertise = name(3);
    dns.lock().unwrap().names.insert(name(3), vec![node.options.listen.to_string()]);
    node.start().await;
    let add = VoterChange::Add { label: "n3".to_owned(), address: name(3) };
    change(&wired.nodes[..3], &add).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_name_of_a_stopped_voter_is_looked_up_at_most_once_per_second() {
    let (mut wired, dns) = three_by_name(Duration::ZERO).await;
    wired.nodes[2].stop().await;
    dns.lock().unwrap().look_ups = 0;
    sleep(Duration::from_secs(10)).await;
    // Two voters look up three names.
    let look_ups = dns.lock().unwrap().look_ups;
    assert!((10..=2 * 3 * 11).contains(&look_ups), "{look_ups}");
}

// Situation: a copy of the cluster starts in another place, where the same names don't resolve yet.
#[tokio::test(start_paused = true)]
async fn stored_addresses_are_not_used_on_another_machine() {
    let (mut wired, dns) = three_by_name(Duration::ZERO).await;
    dns.lock().unwrap().is_down = true;
    for source in [None, Some(IpAddr::from(Ipv4Addr::LOCALHOST))] {
        dns.lock().unwrap().source = source;
        wired.nodes[0].stop().await;
        wired.nodes[0].start().await;
        sleep(Duration::from_millis(500)).await;
        let resolved = wired.nodes[0].replica().address_cache().resolve(&name(1)).await;
        assert_eq!(resolved.is_ok(), source.is_none());
    }
}

// Situation: a voter and its name are gone, and another node gets its IP address.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_reused_address_is_dropped_if_dns_no_longer_confirms_it() {
    let (mut wired, dns) = three_by_name(Duration::ZERO).await;
    let cache = wired.nodes[0].replica().address_cache();
    wired.nodes[2].stop().await;
    dns.lock().unwrap().names.remove(&name(2));
    sleep(Duration::from_secs(3)).await;
    assert!(cache.resolve(&name(2)).await.is_ok());
    wired.nodes[2].disk = Arc::new(MemoryDisk::new(PowerLossMode::Lose, 9));
    wired.nodes[2].start().await;
    sleep(Duration::from_secs(3)).await;
    assert!(cache.resolve(&name(2)).await.is_err());
}

// Situation: three voters know each other by names, and the first address of each name is dead. One voter stops and
// comes back at another address, and its name now also has the address of another voter. Claim: they found a cluster as
// fast as a dead address allows, and find the voter that moved.
#[tokio::test(start_paused = true)]
async fn a_voter_is_found_at_whichever_address_its_name_leads_to() {
    let dns = Arc::<Mutex<FakeDns>>::default();
    let began = Instant::now();
    let taught = dns.clone();
    let configure = move |options: &mut raft::Options| {
        let number: usize = options.label[1..].parse().unwrap();
        options.advertise = name(number);
        let seeds = (0..3).map(name).collect();
        options.bootstrap = BootstrapMode::Expect { voters: 3, seeds, only: None };
        let addresses = vec![DEAD.to_owned(), options.listen.to_string()];
        taught.lock().unwrap().names.insert(name(number), addresses);
    };
    let over = |inner| Arc::new(FakeDnsNet { inner, dns: dns.clone() }) as Arc<dyn Net>;
    let mut wired = MemoryCluster::start_over(3, configure, over).await;
    assert!(began.elapsed() < Duration::from_secs(5), "{:?}", began.elapsed());
    let (moves, other) = (2, wired.nodes[0].options.listen.to_string());
    wired.nodes[moves].stop().await;
    wired.nodes[moves].options.listen.set_port(free_port());
    let listen = wired.nodes[moves].options.listen.to_string();
    dns.lock().unwrap().names.insert(name(moves), vec![DEAD.to_owned(), other, listen]);
    wired.nodes[moves].start().await;
    let written = write(&wired.nodes, "after").await;
    converged(&wired.nodes, written.index).await;
}

#[tokio::test(start_paused = true)]
async fn voters_that_swapped_addresses_restart_while_dns_is_down() {
    let (mut wired, dns) = three_by_name(Duration::ZERO).await;
    let at = wired.leader().await;
    let swapped = [at, (at + 1) % 3];
    for node in swapped {
        wired.nodes[node].stop().await;
    }
    let [one, other] = wired.nodes.get_disjoint_mut(swapped).unwrap();
    std::mem::swap(&mut one.options.listen, &mut other.options.listen);
    std::mem::swap(&mut one.net, &mut other.net);
    for node in swapped {
        wired.nodes[node].start().await;
    }
    sleep(Duration::from_secs(8)).await;
    for node in swapped {
        let addresses = vec![wired.nodes[node].options.listen.to_string()];
        dns.lock().unwrap().names.insert(name(node), addresses);
    }
    sleep(Duration::from_secs(11)).await;
    dns.lock().unwrap().is_down = true;
    for node in &mut wired.nodes {
        node.stop().await;
    }
    let began = Instant::now();
    for node in &mut wired.nodes {
        node.start().await;
    }
    let written = write(&wired.nodes, "after").await;
    converged(&wired.nodes, written.index).await;
    assert!(began.elapsed() < Duration::from_secs(5), "{:?}", began.elapsed());
}
