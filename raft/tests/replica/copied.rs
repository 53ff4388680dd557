//! Tests of a cluster whose machine starts as a copy of another cluster's.

use std::io;

use raft::{BootstrapMode, Environment, OpenError, StateMachine as _, begin_with_copy};

use crate::{
    cluster::{Node, converged, eventually, leader, write},
    register::Register,
    voters::{add, change},
};

fn copied() -> Register {
    Register { value: "from before".into(), writes: 7, chain: 11 }
}

fn begin(
    node: &Node,
    write: impl FnOnce(&mut dyn io::Write) -> io::Result<()>,
) -> Result<(), OpenError> {
    let environment = Environment { disk: node.disk.clone(), net: node.net.clone(), seed: 5 };
    begin_with_copy(&node.options, environment, write)
}

// Voters that join later must get the copy, too, although the log looks complete from its first
// entry.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_that_begins_with_a_copy_has_it_everywhere_and_after_a_restart() {
    let mut first = Node::new("first");
    // The same option that the node had in the old cluster.
    first.options.bootstrap = BootstrapMode::Expect { voters: 3, seeds: vec![], only: None };
    begin(&first, |out| Register::write(&mut copied(), out)).unwrap();
    first.start().await;
    let mut second = Node::new("second");
    second.options.bootstrap = BootstrapMode::Join { seeds: vec![] };
    second.start().await;
    let mut nodes = [first, second];
    leader(&nodes[..1]).await;
    assert_eq!(nodes[0].replica().read_machine(Register::clone), copied());
    change(&nodes[..1], &add(&nodes[1])).await.unwrap();
    let written = write(&nodes, "since then").await;
    assert_eq!(written.writes, 8);
    converged(&nodes, written.index).await;
    for node in &mut nodes {
        node.stop().await;
        node.start().await;
    }
    eventually("both have all again", || {
        nodes.iter().all(|node| node.replica().read_machine(|register| register.writes == 8))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_goes_into_an_empty_directory_alone_and_whole() {
    let mut node = Node::new("only");
    let cut = begin(&node, |out| {
        out.write_all(b"half")?;
        Err(io::ErrorKind::UnexpectedEof.into())
    });
    assert!(matches!(cut, Err(OpenError::Io { .. })), "{cut:?}");
    begin(&node, |out| Register::write(&mut copied(), out)).expect("it is a fresh directory still");
    let twice = begin(&node, |_| unreachable!("a node is there"));
    assert!(matches!(twice, Err(OpenError::WrongDirectory { .. })), "{twice:?}");
    node.start().await;
    eventually("it leads", || node.replica().read_machine(Register::clone) == copied()).await;
    let running = begin(&node, |_| unreachable!("a node runs there"));
    assert!(matches!(running, Err(OpenError::Locked { .. })), "{running:?}");
}
