//! Tests of responses that arrive after a leader was replaced. They are correct for the time of their requests, so
//! they must not confirm a read that came later.

use std::time::Duration;

use raft::ReadError;
use tokio::time::{sleep, timeout};

use crate::{
    cluster::{TIMEOUT, eventually},
    memory_cluster::MemoryCluster,
    switchboard::LinkState,
};

/// Enough time for all pending work to finish.
const MOMENT: Duration = Duration::from_millis(2);

// Situation: both followers have an entry, but their responses are late. Meanwhile one of them is elected with the
// other's vote and acknowledges a write. Only then does the old leader get a read. The new leader's late response
// commits the entry. The old leader reports this commit to the other follower in a request that never arrives. Then
// that follower's late response arrives, with the same log id that a response to this request would have.
#[tokio::test(start_paused = true)]
async fn late_responses_confirm_no_read_at_a_leader_that_was_replaced() {
    let wired = MemoryCluster::start(3, |_| {}).await;
    let old = wired.leader().await;
    let [heir, voter] = [(old + 1) % 3, (old + 2) % 3];
    for follower in [heir, voter] {
        wired.set(follower, old, LinkState::Held);
    }
    let replica = wired.nodes[old].replica().clone();
    let last = wired.nodes[old].status().last_log_index;
    let before = tokio::spawn({
        let replica = replica.clone();
        async move { replica.propose("before".into()).await }
    });
    let has_it = |at: usize| wired.nodes[at].status().last_log_index > last;
    eventually("both followers have the entry", || has_it(heir) && has_it(voter)).await;
    for follower in [heir, voter] {
        wired.set(old, follower, LinkState::Held);
    }
    wired.nodes[voter].replica().pause_candidacy(true);
    wired.successor(&[heir]).await;
    let after = wired.nodes[heir].replica().propose("after".into()).await.unwrap();

    let read = tokio::spawn(async move { replica.read_index().await });
    sleep(MOMENT).await;
    wired.set(heir, old, LinkState::Answers);
    let before = timeout(TIMEOUT, before).await.unwrap().unwrap().unwrap();
    assert!(before.index < after.index);
    sleep(MOMENT).await;
    assert!(!read.is_finished(), "it was confirmed by one of three");
    wired.set(voter, old, LinkState::Answers);
    let read = timeout(TIMEOUT, read).await.unwrap().unwrap();
    assert_eq!(
        read,
        Err(ReadError::NoQuorum),
        "{after:?} was acknowledged before it was asked for"
    );
}
