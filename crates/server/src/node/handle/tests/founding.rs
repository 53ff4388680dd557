use std::sync::{Arc, Mutex};

use bytes::Bytes;
use raft::{ProposeError, Replica, net::BoxFuture};
use tokio::time::timeout;

use super::cluster::*;
use crate::node::{
    leader::{EntryWriter, TermStart},
    local_state::Machine,
    samples::add,
};

/// A log that fails with each of these errors, without writing, and then works.
#[derive(Debug)]
struct FailingLog(Mutex<Vec<ProposeError>>, Replica<Machine>);

impl EntryWriter for FailingLog {
    fn write(&self, entry: Bytes) -> BoxFuture<'_, Result<(), ProposeError>> {
        match self.0.lock().unwrap().pop() {
            Some(error) => Box::pin(async { Err(error) }),
            None => self.1.write(entry),
        }
    }
}

// Situation: the first leader of a cluster with a key can't write its first entry at once. Raft refuses it, as it does while
// the quorum is slow, and the next try is lost. Claim: the cluster is closed before it takes a job.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_cluster_is_closed_although_its_first_entry_is_refused() {
    // Without a key, the node has founded an open cluster. This test founds it again.
    let cluster = Cluster::from_voters(1).await;
    let (handle, node) = (cluster.node(0), cluster.node(0).node());
    let errors = vec![ProposeError::Unknown, ProposeError::NotLeader { leader: None }];
    let log = Arc::new(FailingLog(Mutex::new(errors), node.shared.replica.clone()));
    let (routing, health) = (&node.routing, &node.health);
    let term_start =
        TermStart::new(&node.shared, log, routing, health, &node.upgrade, &node.requests, true);
    timeout(TIMEOUT, term_start.found(handle.status().raft.term)).await.expect("the term starts");
    submit(handle, add("first")).await;
    assert!(handle.is_closed(), "the cluster came up open");
    cluster.end().await;
}
