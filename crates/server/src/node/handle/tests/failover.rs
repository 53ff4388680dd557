use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use state::{CommandReply, JobState};
use tokio::task::{JoinHandle, JoinSet};

use super::{super::*, cluster::*};
use crate::node::{peers::LeaderChangeCause, samples::add};

/// Clients that add jobs through the given nodes, each one job after the other, until they are told to stop.
struct Load {
    goes_on: Arc<AtomicBool>,
    clients: JoinSet<Vec<String>>,
}

impl Load {
    fn on<'a>(nodes: impl Iterator<Item = &'a Handle>) -> Self {
        let goes_on = Arc::new(AtomicBool::new(true));
        let mut clients = JoinSet::new();
        for (number, node) in nodes.enumerate() {
            for client in 0..4 {
                let (node, goes_on) = (node.clone(), Arc::clone(&goes_on));
                clients.spawn(async move {
                    let mut acknowledged = Vec::new();
                    while goes_on.load(Ordering::Relaxed) {
                        let name = format!("n{number}-c{client}-{}", acknowledged.len());
                        let outcome = submit(&node, add(&name)).await;
                        assert!(
                            matches!(outcome.result, Ok(CommandReply::Added(_))),
                            "{outcome:?}"
                        );
                        acknowledged.push(name);
                    }
                    acknowledged
                });
            }
        }
        Self { goes_on, clients }
    }

    /// The acknowledged jobs. Fails if a client saw an error.
    async fn end(self) -> Vec<String> {
        self.goes_on.store(false, Ordering::Relaxed);
        self.clients.join_all().await.concat()
    }
}

/// Waits until the revision has grown by this much.
async fn advance(node: &Handle, by: u64) {
    let from = node.status().rev.0;
    eventually("writes go on", async || node.status().rev.0 >= from + by).await;
}

async fn assert_each_exactly_once(node: &Handle, acknowledged: &[String]) {
    let totals = node.read(Consistency::Linearizable, HOLD, State::totals).await.unwrap();
    assert_eq!(totals.value.total, acknowledged.len() as u64);
    let rev = totals.rev.0;
    assert_eq!(rev, acknowledged.len() as u64, "each add raised the revision once");
    for name in acknowledged {
        assert_eq!(job(node, name).await.unwrap().state, JobState::Pending);
    }
}

/// The leader's number, the other nodes, and clients that add jobs through the other nodes.
async fn load_on_followers(cluster: &Cluster) -> (usize, Vec<Handle>, Load) {
    let leader = cluster.leader().await;
    let followers = cluster.followers().await;
    let survivors: Vec<Handle> =
        followers.iter().map(|number| cluster.node(*number).clone()).collect();
    let load = Load::on(survivors.iter());
    advance(&survivors[0], 100).await;
    (leader, survivors, load)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_see_no_error_when_the_leader_crashes() {
    let mut cluster = Cluster::from_voters(3).await;
    let (leader, survivors, load) = load_on_followers(&cluster).await;
    cluster.crash(leader).await;
    advance(&survivors[0], 100).await;
    assert_each_exactly_once(&survivors[0], &load.end().await).await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_leader_that_stops_hands_over_and_nobody_notices() {
    let mut cluster = Cluster::steady(3).await;
    let (leader, survivors, load) = loop {
        let (leader, survivors, load) = load_on_followers(&cluster).await;
        // A busy machine may have had a further election meanwhile, and may have one after this.
        if cluster.leader().await == leader {
            break (leader, survivors, load);
        }
        load.end().await;
    };
    let mut reported = JoinSet::new();
    for survivor in survivors.clone() {
        reported.spawn(async move {
            eventually("the change has its cause", async || {
                survivor
                    .status()
                    .changes
                    .iter()
                    .any(|change| change.cause == LeaderChangeCause::Transfer)
            })
            .await;
        });
    }
    cluster.stop(leader).await;
    advance(&survivors[0], 100).await;
    assert_each_exactly_once(&survivors[0], &load.end().await).await;
    reported.join_all().await;
    cluster.end().await;
}

// Situation: two of five idle voters are gone, and their logs are as long as the others'. Claim: a leader that
// leaves hands over to a voter that is there, at its first try.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_hands_over_to_one_that_is_there() {
    for gone in [[0, 1], [2, 3]] {
        let mut cluster = Cluster::steady(5).await;
        let leader = cluster.leader().await;
        let followers = cluster.followers().await;
        submit(cluster.node(leader), add("a")).await;
        for follower in gone.map(|index| followers[index]) {
            cluster.crash(follower).await;
        }
        assert!(cluster.node(leader).transfer_leadership(TIMEOUT).await);
        submit(cluster.node(leader), add("b")).await;
        cluster.end().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_leader_that_is_asked_to_hands_over_under_load() {
    let cluster = Cluster::steady(3).await;
    let load = Load::on(cluster.running());
    let leader = cluster.leader().await;
    advance(cluster.node(leader), 100).await;
    assert!(cluster.node(leader).transfer_leadership(TIMEOUT).await);
    advance(cluster.node(leader), 100).await;
    assert_each_exactly_once(cluster.node(leader), &load.end().await).await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_crash_and_a_start_are_told_apart() {
    let mut cluster = Cluster::from_voters(3).await;
    for node in cluster.running() {
        assert_eq!(node.status().changes.last().unwrap().cause, LeaderChangeCause::Start);
    }
    let leader = cluster.leader().await;
    cluster.crash(leader).await;
    let next = cluster.node(cluster.leader().await);
    eventually("the change has its cause", async || {
        next.status().changes.iter().any(|change| change.cause == LeaderChangeCause::Crash)
    })
    .await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_without_a_leader_wait_for_the_next_one() {
    let mut cluster = Cluster::from_voters(3).await;
    let [survivor, other] = cluster.followers().await[..] else { panic!("two followers") };
    let leader = cluster.leader().await;
    cluster.crash(leader).await;
    cluster.crash(other).await;
    let held: JoinHandle<_> = tokio::spawn({
        let survivor = cluster.node(survivor).clone();
        async move { submit(&survivor, add("held")).await }
    });
    let no_leader = cluster.node(survivor).submit(vec![add("b")], Duration::from_millis(200)).await;
    assert!(no_leader.is_err());
    assert!(!held.is_finished());
    cluster.start(other).await;
    assert!(held.await.unwrap().result.is_ok());
    assert!(job(cluster.node(other), "held").await.is_some());
    cluster.end().await;
}

// Situation: the leader's wall clock jumps a minute ahead. Claim: it hands over, says why, and stays a follower.
// Once its clock is right again, it may lead.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_voter_with_a_wrong_clock_does_not_lead() {
    let cluster = Cluster::steady(3).await;
    let leader = cluster.leader().await;
    let off = cluster.node(leader);
    cluster.set_ahead(leader, 60_000);
    eventually("another leads", async || {
        let status = off.status().raft;
        status.leader.is_some_and(|leader| leader.id != status.me.id)
    })
    .await;
    let clock = |node: &Handle| {
        let checks = node.status().checks;
        checks.into_iter().find(|check| check.name == "wall_clock").expect("it is always checked")
    };
    assert!(!clock(off).is_ok, "{:?}", clock(off));
    assert!(clock(off).detail.contains("doesn't lead"), "{:?}", clock(off));
    assert!(off.status().is_ready, "it takes requests all the same");
    submit(off, add("passed-on")).await;
    cluster.set_ahead(leader, 0);
    eventually("its clock is right", async || clock(off).is_ok).await;
    cluster.end().await;
}
