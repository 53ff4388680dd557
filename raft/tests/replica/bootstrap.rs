//! Tests that fresh nodes form exactly one cluster, regardless of the order and timing of their starts.
//!
//! The sleeps are part of the scenarios: they separate two starts, or leave enough time for an unwanted event to
//! happen. No test waits for an event by sleeping.

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use raft::{
    BootstrapMode, Disk, File, Obstacle, OpenError, Role, Timing,
    disk::{MemoryDisk, PowerLossMode},
};
use tokio::time::sleep;

use crate::{
    cluster::{Node, eventually, fresh, leader, write},
    memory_cluster::MemoryCluster,
    switchboard::MemoryNetwork,
};

/// Waits until `voters` of the nodes form one cluster, and checks that the others aren't in any.
async fn one_cluster(nodes: &[Node], voters: usize) {
    eventually("a cluster", || {
        let members = nodes.iter().filter(|node| node.status().voters.len() == voters).count();
        members == voters
    })
    .await;
    let members: Vec<_> =
        nodes.iter().map(Node::status).filter(|status| status.cluster_id != 0).collect();
    let clusters: BTreeSet<_> = members.iter().map(|status| status.cluster_id).collect();
    assert_eq!((members.len(), clusters.len()), (voters, 1));
    let ids: BTreeSet<_> = members.iter().map(|status| status.me.id).collect();
    for member in &members {
        assert_eq!(member.voters.iter().map(|voter| voter.id).collect::<BTreeSet<_>>(), ids);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn nodes_whose_promises_outlast_a_round_found_a_cluster() {
    let (mut nodes, disk) = (fresh(2, 2, 2), raft::disk::HangingDisk::default());
    for node in &mut nodes {
        node.disk = Arc::new(disk.clone());
        node.options.listen_before_founding = Duration::from_millis(500);
        node.start().await;
    }
    disk.slow_down(1_200);
    eventually("a cluster", || nodes.iter().all(|node| node.status().cluster_id != 0)).await;
    disk.slow_down(0);
    one_cluster(&nodes, 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_that_start_together_found_one_cluster() {
    let mut nodes = fresh(3, 3, 3);
    futures_util::future::join_all(nodes.iter_mut().map(Node::start)).await;
    one_cluster(&nodes, 3).await;
    write(&nodes, "x").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_that_start_one_after_another_found_one_cluster() {
    let mut nodes = fresh(3, 3, 3);
    for node in &mut nodes {
        node.start().await;
        // Each node asks in vain several times before the next one starts.
        sleep(Duration::from_millis(400)).await;
    }
    one_cluster(&nodes, 3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_wait_for_a_seed_that_is_late() {
    // The only seed starts last, so no node can find another before.
    let mut nodes = fresh(3, 3, 1);
    nodes[1].start().await;
    nodes[2].start().await;
    // Nothing must happen while the nodes ask for several rounds.
    sleep(Duration::from_millis(700)).await;
    assert_eq!(nodes[1].status().role, Role::Fresh);
    assert_eq!(nodes[2].status().cluster_id, 0);
    nodes[0].start().await;
    one_cluster(&nodes, 3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_restarts_in_between_is_still_founded_once() {
    let mut nodes = fresh(3, 3, 3);
    // After these two starts, the nodes' promises to each other are on disk.
    nodes[0].start().await;
    nodes[1].start().await;
    for round in 0..4 {
        // The node is stopped at a different moment of its bootstrap each time.
        sleep(Duration::from_millis(60 * round)).await;
        nodes[0].stop().await;
        nodes[0].start().await;
    }
    nodes[2].start().await;
    nodes[1].stop().await;
    nodes[1].start().await;
    one_cluster(&nodes, 3).await;
    write(&nodes, "x").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn of_four_candidates_three_found_one_cluster_and_the_fourth_none() {
    let mut nodes = fresh(4, 3, 4);
    futures_util::future::join_all(nodes.iter_mut().map(Node::start)).await;
    one_cluster(&nodes, 3).await;
    // The fourth node stays outside, even after a restart.
    let spare = nodes.iter().position(|node| node.status().cluster_id == 0).unwrap();
    nodes[spare].stop().await;
    nodes[spare].start().await;
    // Nothing must happen while it asks for several rounds.
    sleep(Duration::from_millis(500)).await;
    assert_eq!(nodes[spare].status().role, Role::Fresh);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_named_labels_are_founders() {
    let mut nodes = fresh(4, 3, 4);
    for node in &mut nodes {
        let BootstrapMode::Expect { only, .. } = &mut node.options.bootstrap else {
            unreachable!()
        };
        *only = Some(["n1", "n2", "n3"].map(str::to_owned).into());
    }
    futures_util::future::join_all(nodes.iter_mut().map(Node::start)).await;
    one_cluster(&nodes, 3).await;
    assert_eq!(nodes[0].status().cluster_id, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_that_expect_different_sizes_found_nothing_together() {
    let mut nodes = fresh(2, 2, 2);
    let BootstrapMode::Expect { voters, .. } = &mut nodes[1].options.bootstrap else {
        unreachable!()
    };
    *voters = 3;
    nodes[0].start().await;
    nodes[1].start().await;
    // Nothing must happen while the nodes meet and propose for several rounds.
    sleep(Duration::from_millis(800)).await;
    assert_eq!((nodes[0].status().cluster_id, nodes[1].status().cluster_id), (0, 0));
    let (two, three) = (nodes[0].replica(), nodes[1].replica());
    let disagrees = |other: &Node| Some(Obstacle::Disagrees(other.peer()));
    eventually("a node names the other", || two.obstacle() == disagrees(&nodes[1])).await;
    // The other node waits for a third, or was asked to found a cluster of two.
    eventually("the other says why, too", || match three.obstacle() {
        Some(Obstacle::TooFew { voters: 3, .. }) => true,
        obstacle => obstacle == disagrees(&nodes[0]),
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_without_seeds_find_each_other_by_what_they_learn_while_running() {
    let mut nodes = fresh(3, 3, 0);
    futures_util::future::join_all(nodes.iter_mut().map(Node::start)).await;
    // Nothing must happen, because no node knows another.
    sleep(Duration::from_millis(300)).await;
    assert!(nodes.iter().all(|node| node.status().role == Role::Fresh));
    // The first node learns the address of the second, and the second that of the third. Such a chain is enough.
    for (index, next) in [(0, 1), (1, 2)] {
        let seed = nodes[next].options.advertise.clone();
        nodes[index].replica().learn_seeds(vec!["127.0.0.1:1".to_owned(), seed]);
    }
    one_cluster(&nodes, 3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_learns_of_a_cluster_founds_none() {
    let mut members = fresh(3, 3, 3);
    futures_util::future::join_all(members.iter_mut().map(Node::start)).await;
    one_cluster(&members, 3).await;
    // Three more nodes that only know each other would found a second cluster.
    let mut others = fresh(3, 3, 1);
    let seed = members[1].options.advertise.clone();
    others[1].start().await;
    others[1].replica().learn_seeds(vec![seed]);
    // If it weren't barred, it would found a cluster with the other two.
    eventually("it has met the cluster", || {
        matches!(others[1].replica().obstacle(), Some(Obstacle::ClusterExists(_)))
    })
    .await;
    others[0].start().await;
    others[2].start().await;
    // Nothing must happen. Three nodes that only know each other found a cluster in a fifth of this time.
    sleep(Duration::from_millis(1500)).await;
    assert!(others.iter().all(|node| node.status().role == Role::Fresh));
}

// Situation: the first of three fresh nodes knows the address of a cluster, and the others only know the first. Claim:
// it makes them no promise before it has asked the cluster, so they found nothing.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_looks_for_a_cluster_before_it_promises_anything() {
    let mut members = fresh(3, 3, 3);
    futures_util::future::join_all(members.iter_mut().map(Node::start)).await;
    one_cluster(&members, 3).await;
    for _ in 0..4 {
        let mut others = fresh(3, 3, 1);
        let BootstrapMode::Expect { seeds, .. } = &mut others[0].options.bootstrap else {
            unreachable!()
        };
        *seeds = vec![members[0].options.advertise.clone()];
        futures_util::future::join_all(others.iter_mut().map(Node::start)).await;
        // Nothing must happen. If the first node hadn't asked the cluster, they would have founded one by now.
        sleep(Duration::from_millis(600)).await;
        assert!(others.iter().all(|node| node.status().role == Role::Fresh));
    }
}

// Situation: three of five voters lose their disks. Their options expect three voters, and name only each other. Claim: they found
// nothing, because the other two call them.
#[tokio::test(start_paused = true)]
async fn voters_that_lost_their_disks_found_no_cluster_beside_the_others() {
    let mut cluster = MemoryCluster::start(5, |_| {}).await;
    let lost = &mut cluster.nodes[..3];
    let seeds: Vec<_> = lost.iter().map(|node| node.options.advertise.clone()).collect();
    for node in &mut *lost {
        node.stop().await;
    }
    for (seed, node) in (11..).zip(&mut *lost) {
        node.disk = Arc::new(MemoryDisk::new(PowerLossMode::Lose, seed));
        node.options.bootstrap =
            BootstrapMode::Expect { voters: 3, seeds: seeds.clone(), only: None };
        node.options.listen_before_founding = Duration::from_secs(2);
        node.start().await;
    }
    // Nothing must happen, long after the nodes have stopped listening.
    sleep(Duration::from_secs(6)).await;
    for node in &*lost {
        let obstacle = node.replica().obstacle();
        assert!(matches!(obstacle, Some(Obstacle::ClusterExists(_))), "{obstacle:?}");
    }
}

// Situation: a founder starts long after the others, as if DNS had hidden it. Claim: all listen from then on, and found a cluster.
#[tokio::test(start_paused = true)]
async fn founders_listen_for_a_cluster_once_they_have_found_each_other() {
    let (mut nodes, network) = (fresh(3, 3, 3), MemoryNetwork::default());
    for (seed, node) in (1..).zip(&mut nodes) {
        sleep(Duration::from_secs(3)).await;
        node.disk = Arc::new(MemoryDisk::new(PowerLossMode::Lose, seed));
        node.net = network.net(node.options.listen);
        node.options.listen_before_founding = Duration::from_secs(2);
        node.start().await;
    }
    let listens = |node: &Node| node.replica().obstacle() == Some(Obstacle::Listening);
    eventually("all listen", || nodes.iter().all(listens)).await;
    one_cluster(&nodes, 3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_only_joins_is_in_no_set_and_in_nobodys_way() {
    let mut nodes = fresh(4, 3, 4);
    nodes[0].options.bootstrap = BootstrapMode::Join { seeds: vec![] };
    futures_util::future::join_all(nodes.iter_mut().map(Node::start)).await;
    one_cluster(&nodes, 3).await;
    assert_eq!(nodes[0].status().role, Role::Fresh);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_founded_cluster_restarts_as_itself() {
    let mut nodes = fresh(3, 3, 3);
    futures_util::future::join_all(nodes.iter_mut().map(Node::start)).await;
    one_cluster(&nodes, 3).await;
    leader(&nodes).await;
    let founded = nodes[0].status().cluster_id;
    for node in &mut nodes {
        node.stop().await;
    }
    futures_util::future::join_all(nodes.iter_mut().map(Node::start)).await;
    leader(&nodes).await;
    assert!(nodes.iter().all(|node| node.status().cluster_id == founded));
}

// Situation: three fresh nodes that should form a cluster have the same name. Claim: each reports that, and names
// another of them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fresh_nodes_of_one_name_say_so() {
    let mut nodes = fresh(3, 3, 3);
    for node in &mut nodes {
        node.options.label = "web".to_owned();
        node.start().await;
    }
    eventually("each knows of another", || {
        nodes.iter().all(|node| {
            let namesake = node.replica().peer_with_same_label();
            namesake.is_some_and(|other| other.address != node.options.advertise)
        })
    })
    .await;
    assert!(nodes.iter().all(|node| node.status().role == Role::Fresh));
}

// Situation: a single voter has such long timers that this test would fail before they expire. Claim: it still leads,
// after its first start and after the next.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_voter_that_is_alone_waits_for_no_timer() {
    let mut node = Node::new("n1");
    node.options.timing =
        Timing { heartbeat_ms: 1_000_000, election_min_ms: 4_000_000, election_max_ms: 5_000_000 };
    for _ in 0..2 {
        node.start().await;
        eventually("a leader", || node.status().role == Role::Leader).await;
        node.stop().await;
    }
}

/// Stops a node that ran alone, and tells it of the others.
async fn told_of_others(node: &mut Node, seeds: &[String]) -> bool {
    node.stop().await;
    node.options.bootstrap = BootstrapMode::Expect { voters: 3, seeds: seeds.to_vec(), only: None };
    leave(node, &node.disk.clone()).unwrap()
}

fn leave(node: &Node, disk: &Arc<dyn Disk>) -> Result<bool, OpenError> {
    raft::leave_unused_cluster(&node.options, disk, |_| false)
}

// Situation: three nodes each ran alone for a moment, as after the installation of a package, and are then told of each
// other. Claim: they found one cluster. Each has its files of before in a folder of their own.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_that_ran_alone_without_use_found_one_cluster() {
    let mut nodes: Vec<_> = ["n0", "n1", "n2"].map(Node::new).into();
    let seeds: Vec<_> = nodes.iter().map(|node| node.options.advertise.clone()).collect();
    for node in &mut nodes {
        node.start().await;
        eventually("it leads", || node.status().role == Role::Leader).await;
        assert!(told_of_others(node, &seeds).await);
        assert!(!leave(node, &node.disk.clone()).unwrap(), "it is fresh");
        assert!(node.options.data_dir.join("unused-cluster/identity").exists());
    }
    futures_util::future::join_all(nodes.iter_mut().map(Node::start)).await;
    one_cluster(&nodes, 3).await;
    write(&nodes, "x").await;
}

// Situation: a node that ran alone has accepted a write, and is then told of others. Claim: it keeps its cluster and the
// write, and the others say that it is in a cluster.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_was_used_keeps_its_cluster() {
    let mut nodes: Vec<_> = ["n0", "n1"].map(Node::new).into();
    let seeds: Vec<_> = nodes.iter().map(|node| node.options.advertise.clone()).collect();
    nodes[0].start().await;
    write(&nodes[..1], "x").await;
    assert!(!told_of_others(&mut nodes[0], &seeds).await);
    nodes[0].start().await;
    nodes[1].options.bootstrap = nodes[0].options.bootstrap.clone();
    nodes[1].start().await;
    let used = nodes[0].peer();
    eventually("the other says why it waits", || {
        nodes[1].replica().obstacle() == Some(Obstacle::ClusterExists(used.clone()))
    })
    .await;
    assert_eq!(nodes[0].status().voters, [used]);
    write(&nodes[..1], "y").await;
}

/// A disk that fails after some renames.
#[derive(Debug)]
struct FailingRenameDisk {
    disk: Arc<dyn Disk>,
    renames_left: AtomicUsize,
}

impl Disk for FailingRenameDisk {
    fn open(&self, path: &Path) -> io::Result<Box<dyn File>> {
        self.disk.open(path)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.disk.create_dir_all(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        self.disk.list(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let left = self.renames_left.load(Ordering::Relaxed).checked_sub(1);
        self.renames_left.store(left.ok_or(io::ErrorKind::StorageFull)?, Ordering::Relaxed);
        self.disk.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.disk.remove(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.disk.sync_dir(dir)
    }
}

// Situation: the process dies while it moves the files of its unused cluster. Claim: the next start continues, wherever
// it died.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leaving_an_unused_cluster_goes_on_after_a_crash() {
    for renames in 0.. {
        let mut node = Node::new("n0");
        node.start().await;
        eventually("it leads", || node.status().role == Role::Leader).await;
        node.stop().await;
        let renames_left = AtomicUsize::new(renames);
        let tearing: Arc<dyn Disk> =
            Arc::new(FailingRenameDisk { disk: node.disk.clone(), renames_left });
        let is_done = leave(&node, &tearing).is_ok();
        assert_eq!(leave(&node, &node.disk.clone()).unwrap(), !is_done, "{renames}");
        node.options.bootstrap = BootstrapMode::Join { seeds: vec![] };
        node.start().await;
        assert_eq!((node.status().role, node.status().cluster_id), (Role::Fresh, 0), "{renames}");
        if is_done {
            assert!(renames > 3, "it has that many files");
            return;
        }
    }
}
