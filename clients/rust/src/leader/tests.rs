//! Tests a client whose first server follows, and whose second server leads.

use serde_json::{Value, json};
use tokio::time::{advance, timeout};

use super::*;
use crate::{
    Client,
    scripted::{Reply, Server, client_of, refuse},
    wire::Code,
};

async fn add(client: &Client) -> Value {
    client.post::<Value>("/work/add", &json!({})).await.unwrap().value
}

/// Returns a client whose writes have moved to the leader, the follower, and the leader. Each responds with its name.
async fn at_leader() -> (Client, Server, Server) {
    let follower = Server::start(vec![Reply::Json(json!("n1"))]).await;
    let leader = Server::start(vec![Reply::Json(json!("n2"))]).await;
    follower.set_names(["a", "n1", "n2"]);
    leader.set_names(["a", "n2", "n2"]);
    let client = client_of(&[&follower.address, &leader.address], 60_000);
    let moved = async { while add(&client).await != "n2" {} };
    timeout(Duration::from_mins(1), moved).await.expect("the writes reach the leader");
    (client, follower, leader)
}

#[tokio::test]
async fn only_job_writes_go_to_the_leader() {
    let (client, ..) = at_leader().await;
    for path in ["/work/heartbeat", "/admin/reload"] {
        assert_eq!(client.post::<Value>(path, &json!({})).await.unwrap().value, "n1");
    }
    assert_eq!(add(&client).await, "n2");
}

#[tokio::test]
async fn a_failing_leader_costs_one_attempt() {
    let replies = [
        Reply::Drop,
        Reply::Text(413, "too large for the proxy"),
        refuse(Code::ShuttingDown),
        refuse(Code::Forbidden),
    ];
    for reply in replies {
        let (client, _, leader) = at_leader().await;
        let before = leader.calls().len();
        leader.set_write_reply(reply);
        for _ in 0..5 {
            assert_eq!(add(&client).await, "n1");
        }
        assert_eq!(leader.calls().len(), before + 1);
    }
}

#[tokio::test]
async fn a_leader_of_another_cluster_gets_no_writes() {
    let (client, _, namesake) = at_leader().await;
    namesake.set_names(["b", "n2", "n2"]);
    add(&client).await;
    for _ in 0..40 {
        assert_eq!(add(&client).await, "n1");
    }
}

#[tokio::test]
async fn a_write_leaves_a_replaced_leader() {
    let (client, follower, leader) = at_leader().await;
    leader.set_write_reply(Reply::Hang);
    follower.set_names(["a", "n1", "n1"]);
    // A slow machine may have paused the watch while the writes moved.
    tokio::time::sleep(WATCH_PAUSE).await;
    let before = follower.received().len();
    assert_eq!(add(&client).await, "n1");
    assert_eq!(follower.received()[before].0, "/ready", "the follower is asked who leads");
}

#[tokio::test(start_paused = true)]
async fn searches_for_the_same_leader_become_rare() {
    let mut search = LeaderSearch::default();
    let mut searches =
        |leader: &str| (0..100).filter(|_| search.count_write(leader.into())).count();
    for expected in [1, 1, 0, 1, 0] {
        assert_eq!(searches("n2"), expected);
        advance(SEARCH_PAUSE_MIN).await;
    }
    assert_eq!(searches("n3"), 1);
}

#[tokio::test(start_paused = true)]
async fn a_silent_follower_is_asked_rarely() {
    let mut search = LeaderSearch::default();
    assert!(search.take_watch());
    search.record_watch_response(Instant::now());
    advance(WATCH_INTERVAL).await;
    assert!(search.take_watch());
    advance(WATCH_INTERVAL).await;
    assert!(!search.take_watch());
    advance(WATCH_PAUSE).await;
    assert!(search.take_watch());
}
