//! Voters with an in-memory network and in-memory disks, in virtual time that advances only when there
//! is nothing to do.

use std::{sync::Arc, time::Duration};

use raft::{
    BootstrapMode, Net, Options, Role, SuspicionReason,
    disk::{MemoryDisk, PowerLossMode},
};
use test_support::free_port;
use tokio::time::{Instant, sleep, timeout};

use crate::{
    cluster::{Node, TIMEOUT, fresh, leader, write},
    switchboard::{LinkState, MemoryNetwork},
};

/// Voters that share one in-memory network.
pub(crate) struct MemoryCluster {
    pub(crate) nodes: Vec<Node>,
    /// The disks of the first voters.
    pub(crate) disks: Vec<Arc<MemoryDisk>>,
    switchboard: MemoryNetwork,
}

impl MemoryCluster {
    pub(crate) async fn start(count: usize, change: impl Fn(&mut Options)) -> Self {
        Self::start_over(count, change, |net| net).await
    }

    /// Starts the voters with an additional layer between each node and the network.
    pub(crate) async fn start_over(
        count: usize,
        change: impl Fn(&mut Options),
        over: impl Fn(Arc<dyn Net>) -> Arc<dyn Net>,
    ) -> Self {
        let mut nodes = fresh(count, count, count);
        let (switchboard, mut disks) = (MemoryNetwork::default(), Vec::new());
        for (seed, node) in (1..).zip(&mut nodes) {
            change(&mut node.options);
            let disk = Arc::new(MemoryDisk::new(PowerLossMode::Lose, seed));
            node.disk = disk.clone();
            disks.push(disk);
            node.net = over(switchboard.net(node.options.listen));
            node.start().await;
        }
        let wired = Self { nodes, disks, switchboard };
        write(&wired.nodes, "first").await;
        // Leave time for the lifelines. They are opened once the configuration is known, and respond at once.
        sleep(Duration::from_millis(100)).await;
        wired
    }

    /// Starts another node on the same network, which waits to be added. Returns its position in
    /// `nodes`.
    pub(crate) async fn waiting(&mut self, label: &str) -> usize {
        let mut node = Node::new(label);
        node.options.bootstrap = BootstrapMode::Join { seeds: vec![] };
        node.options.lifeline = self.nodes[0].options.lifeline;
        node.disk = Arc::new(MemoryDisk::new(PowerLossMode::Lose, 1 + self.nodes.len() as u64));
        node.net = self.switchboard.net(node.options.listen);
        node.start().await;
        self.nodes.push(node);
        self.nodes.len() - 1
    }

    /// Stops a node and starts it at another address.
    pub(crate) async fn move_away(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        node.stop().await;
        node.options.listen.set_port(free_port());
        node.options.advertise = node.options.listen.to_string();
        node.net = self.switchboard.net(node.options.listen);
        node.start().await;
    }

    pub(crate) async fn leader(&self) -> usize {
        leader(&self.nodes).await
    }

    pub(crate) fn set(&self, from: usize, to: usize, link: LinkState) {
        let address = |at: usize| self.nodes[at].options.listen;
        self.switchboard.set(address(from), address(to), link);
    }

    /// Sets the state of all links from and to a node.
    pub(crate) fn set_all(&self, node: usize, link: LinkState) {
        for other in (0..self.nodes.len()).filter(|other| *other != node) {
            self.set(node, other, link);
            self.set(other, node, link);
        }
    }

    /// Waits until one of the nodes in `of` leads. Returns its position, how long that took, and the
    /// suspicion that caused its election.
    pub(crate) async fn successor(
        &self,
        of: &[usize],
    ) -> (usize, Duration, Option<SuspicionReason>) {
        let began = Instant::now();
        let leads = |at: &&usize| self.nodes[**at].status().role == Role::Leader;
        let found = async {
            loop {
                if let Some(at) = of.iter().find(leads) {
                    return *at;
                }
                sleep(Duration::from_millis(1)).await;
            }
        };
        let at = timeout(TIMEOUT, found).await.expect("not in time: a successor");
        let status = self.nodes[at].status();
        let early_election =
            status.early_election.filter(|early_election| early_election.term == status.term);
        (at, began.elapsed(), early_election.map(|early_election| early_election.suspicion))
    }

    /// Lets `time` pass. Panics if more than `limit` writes happen meanwhile, because virtual time
    /// wouldn't advance while nodes send without a pause.
    pub(crate) async fn let_pass(&self, time: Duration, limit: u64) {
        let mut sends = self.switchboard.sends();
        let most = *sends.borrow() + limit;
        tokio::select! {
            () = sleep(time) => {}
            _ = sends.wait_for(|sends| *sends > most) => panic!("more than {limit} in {time:?}"),
        }
    }

    pub(crate) fn terms(&self) -> Vec<u64> {
        self.nodes.iter().map(|node| node.status().term).collect()
    }
}
