//! Tests of peers that are identified by names. Some names have several addresses, or change their address.

use std::{
    collections::BTreeMap,
    io,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use raft::{BootstrapMode, Connection, Listener, Net, net::BoxFuture};
use test_support::free_port;
use tokio::time::Instant;

use crate::{
    cluster::{converged, write},
    memory_cluster::MemoryCluster,
};

/// A network whose names are set by the test.
#[derive(Debug, Clone)]
struct FakeDnsNet {
    inner: Arc<dyn Net>,
    names: Arc<Mutex<BTreeMap<String, Vec<String>>>>,
}

impl Net for FakeDnsNet {
    fn resolve<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<Vec<String>>> {
        let found = self.names.lock().unwrap().get(name).cloned();
        Box::pin(async move { found.ok_or_else(|| io::ErrorKind::NotFound.into()) })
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

// Situation: three voters know each other by names, and the first address of each name is dead. One voter stops and
// comes back at another address, and its name now also has the address of another voter. Claim: they found a cluster as
// fast as a dead address allows, and find the voter that moved.
#[tokio::test(start_paused = true)]
async fn a_voter_is_found_at_whichever_address_its_name_leads_to() {
    let names = Arc::<Mutex<BTreeMap<String, Vec<String>>>>::default();
    let began = Instant::now();
    let taught = names.clone();
    let configure = move |options: &mut raft::Options| {
        let number: usize = options.label[1..].parse().unwrap();
        options.advertise = name(number);
        let seeds = (0..3).map(name).collect();
        options.bootstrap = BootstrapMode::Expect { voters: 3, seeds, only: None };
        let addresses = vec![DEAD.to_owned(), options.listen.to_string()];
        taught.lock().unwrap().insert(name(number), addresses);
    };
    let over = |inner| Arc::new(FakeDnsNet { inner, names: names.clone() }) as Arc<dyn Net>;
    let mut wired = MemoryCluster::start_over(3, configure, over).await;
    assert!(began.elapsed() < Duration::from_secs(5), "{:?}", began.elapsed());
    let (moves, other) = (2, wired.nodes[0].options.listen.to_string());
    wired.nodes[moves].stop().await;
    wired.nodes[moves].options.listen.set_port(free_port());
    let listen = wired.nodes[moves].options.listen.to_string();
    names.lock().unwrap().insert(name(moves), vec![DEAD.to_owned(), other, listen]);
    wired.nodes[moves].start().await;
    let written = write(&wired.nodes, "after").await;
    converged(&wired.nodes, written.index).await;
}
