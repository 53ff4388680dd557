use std::{
    collections::BTreeSet,
    future::{Future, poll_fn},
    pin::pin,
    task::Poll,
};

use state::{Action, AttemptEnd, Claim, JobState, Operation, Patch, SetQueue};
use tokio::{sync::oneshot, task::JoinSet, time::timeout};

use super::{super::*, cluster::*};
use crate::node::{
    claim::{Caller, PendingClaim},
    peers::{AttemptError, Request},
    request::EncodedCommands,
    samples::{add, claim, complete, id, queue, worker},
};

/// Waits until this many claims wait at the leader.
async fn wait_for_claims(cluster: &Cluster, count: usize) {
    // The claims move on if there is an election meanwhile.
    eventually("the claims stand in line", async || {
        waiting_claims(cluster.node(cluster.leader().await)) == count
    })
    .await;
}

fn poll_for_job(
    node: &Handle,
    request: &str,
) -> tokio::task::JoinHandle<Result<Outcome, Unavailable>> {
    let (node, claim) = (node.clone(), claim("w", request));
    tokio::spawn(async move { node.claim(claim, TIMEOUT, HOLD).await })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_followers_long_poll_gets_a_job_added_elsewhere() {
    let cluster = Cluster::from_voters(3).await;
    let followers = cluster.followers().await;
    let polling = poll_for_job(cluster.node(followers[0]), "r");
    wait_for_claims(&cluster, 1).await;
    submit(cluster.node(followers[1]), add("a")).await;
    let granted = timeout(TIMEOUT, polling).await.unwrap().unwrap().unwrap();
    assert_eq!(grant_of(&granted).unwrap().job, id("a"));
    cluster.end().await;
}

// Situation: a worker's claim waits at a follower, which dies. The worker sends the claim again through another node,
// and then a job comes. Claim: the worker gets the job soon, not only at the end of its second call's wait, although
// the leader grants the job to the first claim.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeat_through_another_node_gets_the_first_claims_job() {
    let mut cluster = Cluster::steady(3).await;
    let followers = cluster.followers().await;
    let long = TIMEOUT * 10;
    let poll = |number: usize| {
        let node = cluster.node(number).clone();
        tokio::spawn(async move { node.claim_named(claim("w", "r"), long, HOLD).await })
    };
    let (first, leader) = (poll(followers[0]), cluster.leader().await);
    wait_for_claims(&cluster, 1).await;
    let second = poll(followers[1]);
    wait_for_claims(&cluster, 2).await;
    cluster.crash(followers[0]).await;
    submit(cluster.node(leader), add("a")).await;
    let granted = timeout(TIMEOUT, second).await.expect("soon").unwrap().unwrap();
    assert_eq!(grant_of(&granted).unwrap().job, id("a"));
    first.abort();
    cluster.end().await;
}

// Situation: many claims wait at a follower, which dies and stays down. The claim of a living worker is behind them in
// line, and a job comes. Claim: the job is granted to at most one of the dead claims first, and not to one after the
// other.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_passes_by_a_dead_nodes_claims() {
    let mut cluster = Cluster::steady(3).await;
    let leader = cluster.leader().await;
    let gone = cluster.followers().await[0];
    let dead: Vec<_> =
        (0..5).map(|number| poll_for_job(cluster.node(gone), &format!("dead{number}"))).collect();
    wait_for_claims(&cluster, dead.len()).await;
    let live = poll_for_job(cluster.node(leader), "live");
    wait_for_claims(&cluster, dead.len() + 1).await;
    let peer = cluster.node(gone).status().raft.me;
    cluster.crash(gone).await;
    // Data sent on a connection that is about to break may have arrived, and then the job isn't released.
    eventually("the leader knows that nobody is there", async || {
        let ping = Request::Ping.encode();
        let response = cluster.node(leader).shared().replica.call(&peer, ping, TIMEOUT).await;
        response == Err(raft::CallError::Unreachable)
    })
    .await;
    submit(cluster.node(leader), add("a")).await;
    let granted = timeout(TIMEOUT, live).await.unwrap().unwrap().unwrap();
    assert_eq!(grant_of(&granted).unwrap().job, id("a"));
    let job = job(cluster.node(leader), "a").await.unwrap();
    assert!(job.attempts.len() <= 2, "{:?}", job.attempts);
    assert_eq!(job.attempts_used, 1, "what never arrived does not count");
    dead.iter().for_each(tokio::task::JoinHandle::abort);
    cluster.end().await;
}

// Situation: the leader has given up the claims of a follower that it couldn't reach, and so couldn't tell it. Claim:
// the follower learns this when it is back, and sends the claims again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_returning_follower_resends_the_claims_that_were_given_up() {
    let cluster = Cluster::steady(3).await;
    let leader = cluster.node(cluster.leader().await);
    let follower = cluster.node(cluster.followers().await[0]);
    let peer = follower.status().raft.me.id;
    let polling = poll_for_job(follower, "r");
    wait_for_claims(&cluster, 1).await;
    leader.node().claims.received().cancel_all_of(peer);
    wait_for_claims(&cluster, 0).await;
    leader.node().claims.received().suspend_peer(peer);
    wait_for_claims(&cluster, 1).await;
    submit(leader, add("a")).await;
    let granted = timeout(TIMEOUT, polling).await.unwrap().unwrap().unwrap();
    assert_eq!(grant_of(&granted).unwrap().job, id("a"));
    cluster.end().await;
}

// Situation: the leader grants a job to a follower's claim, and its `ClaimResult` is lost. Claim: the worker gets that job long before its
// wait or the lease ends.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_asks_again_for_an_outcome_that_was_lost() {
    let cluster = Cluster::steady(3).await;
    let leader = cluster.node(cluster.leader().await);
    let follower = cluster.node(cluster.followers().await[0]).clone();
    let polling =
        tokio::spawn(async move { follower.claim(claim("w", "r"), TIMEOUT * 10, HOLD).await });
    wait_for_claims(&cluster, 1).await;
    leader.node().claims.received().lose_next_outcome();
    submit(leader, add("a")).await;
    let granted = timeout(TIMEOUT, polling).await.expect("soon").unwrap().unwrap();
    assert_eq!(grant_of(&granted).unwrap().job, id("a"));
    assert_eq!(job(leader, "a").await.unwrap().attempts.len(), 1);
    cluster.end().await;
}

// Situation: a command worker's claim waits at a follower, which sends it to the leader, and again to the next leader.
// Claim: only the follower counts it as a request of the command worker, because a repeated claim is no sign that the
// command worker lives.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_node_that_a_worker_asked_has_heard_it() {
    let mut cluster = Cluster::from_voters(3).await;
    let old = cluster.leader().await;
    let follower = (old + 1) % 3;
    let waiting = cluster.node(follower).clone();
    let claim = Claim { session: Some(7), ..claim("w", "r") };
    let polling = tokio::spawn(async move { waiting.claim(claim, TIMEOUT, HOLD).await });
    wait_for_claims(&cluster, 1).await;
    let has_heard = |number: usize| cluster.node(number).node().sessions.has_seen(&worker("w"), 7);
    assert!(has_heard(follower));
    assert!(!has_heard(old));
    cluster.crash(old).await;
    wait_for_claims(&cluster, 1).await;
    let third = (old + 2) % 3;
    let has_heard = cluster.node(third).node().sessions.has_seen(&worker("w"), 7);
    assert!(!has_heard, "whoever leads now");
    polling.abort();
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_added_job_wakes_one_waiter_wherever_it_waits() {
    let cluster = Cluster::from_voters(3).await;
    let mut polls = JoinSet::new();
    for number in 0..3 {
        let node = cluster.node(number).clone();
        let claim = claim("w", &format!("r{number}"));
        polls.spawn(async move { node.claim(claim, TIMEOUT, HOLD).await });
    }
    wait_for_claims(&cluster, 3).await;
    for (name, left) in [("a", 2), ("b", 1), ("c", 0)] {
        submit(cluster.node(0), add(name)).await;
        let granted = timeout(TIMEOUT, polls.join_next()).await.unwrap().unwrap().unwrap();
        assert_eq!(grant_of(&granted.unwrap()).unwrap().job, id(name));
        assert_eq!(polls.len(), left);
        wait_for_claims(&cluster, left).await;
    }
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_long_poll_without_a_job_ends_with_its_wait() {
    let cluster = Cluster::from_voters(3).await;
    let wait = Duration::from_millis(200);
    for number in 0..3 {
        let asked_at = Instant::now();
        let node = cluster.node(number);
        let outcome = node.claim(claim("w", "r"), wait, HOLD).await.unwrap();
        assert!(grant_of(&outcome).is_none());
        assert!(asked_at.elapsed() >= wait);
    }
    assert_eq!(cluster.node(0).status().rev, Rev(0), "nothing entered the log");
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_caller_that_goes_away_frees_its_slot() {
    let cluster = Cluster::from_voters(3).await;
    for number in 0..3 {
        let polling = poll_for_job(cluster.node(number), "gone");
        wait_for_claims(&cluster, 1).await;
        polling.abort();
        wait_for_claims(&cluster, 0).await;
    }
    let staying = poll_for_job(cluster.node(0), "stays");
    wait_for_claims(&cluster, 1).await;
    submit(cluster.node(1), add("a")).await;
    let granted = timeout(TIMEOUT, staying).await.unwrap().unwrap().unwrap();
    assert_eq!(grant_of(&granted).unwrap().attempt, 1);
    cluster.end().await;
}

/// Polls a claim once, which sends it, and then drops it. Returns whether the caller has gone before the response came.
/// On a busy machine the response can come during that one poll.
async fn ask_and_leave(claiming: impl Future) -> bool {
    let mut claiming = pin!(claiming);
    poll_fn(|context| Poll::Ready(claiming.as_mut().poll(context).is_pending())).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_grant_that_nobody_takes_is_released() {
    let cluster = Cluster::steady(3).await;
    for number in 0..3 {
        let node = cluster.node(number);
        let mut names = (0..).map(|attempt| format!("j{number}-{attempt}"));
        let name = loop {
            let name = names.next().unwrap();
            submit(node, add(&name)).await;
            if ask_and_leave(node.claim(claim("w", &name), NO_WAIT, HOLD)).await {
                break name;
            }
        };
        eventually("the grant was made and given back", async || {
            let job = job(node, &name).await.unwrap();
            let ends: Vec<_> = job.attempts.iter().map(|attempt| attempt.end).collect();
            job.state == JobState::Pending
                && job.attempts_used == 0
                && ends == [Some(AttemptEnd::Released)]
        })
        .await;
        claim_one(node, claim("w", &format!("takes-{name}")), NO_WAIT).await;
    }
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_named_claims_grant_is_kept_for_the_clients_repeat() {
    let cluster = Cluster::steady(3).await;
    for number in 0..3 {
        let (node, name) = (cluster.node(number), format!("j{number}"));
        submit(node, add(&name)).await;
        ask_and_leave(node.claim_named(claim("w", &name), NO_WAIT, HOLD)).await;
        eventually("the grant was made", async || {
            job(node, &name).await.unwrap().state == JobState::Claimed
        })
        .await;
        let elsewhere = cluster.node((number + 1) % 3);
        let outcome = elsewhere.claim_named(claim("w", &name), NO_WAIT, HOLD).await.unwrap();
        let token = grant_of(&outcome).unwrap().token;
        // If the job was released, or will be, that shows after a few further commands.
        for _ in 0..5 {
            submit(node, add(&name)).await;
        }
        assert_eq!(job(node, &name).await.unwrap().lease.unwrap().token, token);
    }
    cluster.end().await;
}

// Situation: the outcome of a claim's first attempt is unknown, and the next attempt finds no job. Claim: that isn't
// the response yet, because the first attempt may still be granted a job. A later entry of the log decides.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_an_entry_tells_a_repeated_claim_of_nothing() {
    let cluster = Cluster::from_voters(3).await;
    let node = cluster.node(cluster.leader().await).node();
    let claim = claim("w", "r");
    let (reply, _answer) = oneshot::channel();
    let mut claimant = PendingClaim {
        caller: Caller::Client(CallerId::ANONYMOUS),
        commands: EncodedCommands::one(&Command::Claim(claim.clone())),
        claim: Arc::new(claim.into()),
        wait_until: Instant::now(),
        hold: HOLD,
        deadline: Instant::now() + HOLD,
        reply,
        begins_to_wait: None,
        has_waited: false,
        client_may_retry: true,
        is_superseded: Arc::default(),
    };
    let mut retry = RetryState::default();
    retry.record(AttemptError::Unknown).unwrap();
    let before = node.shared.replica.status_now().last_log_index;
    let outcome = node.claims.claim_at_current_leader(&mut claimant, &mut retry).await.unwrap();
    assert_eq!(grant_of(&outcome), None);
    assert!(node.shared.replica.status_now().last_log_index > before);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_parked_claim_moves_on_to_the_next_leader() {
    let mut cluster = Cluster::from_voters(3).await;
    let [first, second] = cluster.followers().await[..] else { panic!("two followers") };
    let polling = poll_for_job(cluster.node(first), "r");
    wait_for_claims(&cluster, 1).await;
    let leader = cluster.leader().await;
    cluster.crash(leader).await;
    wait_for_claims(&cluster, 1).await;
    submit(cluster.node(second), add("a")).await;
    let granted = timeout(TIMEOUT, polling).await.unwrap().unwrap().unwrap();
    assert_eq!(grant_of(&granted).unwrap().job, id("a"));
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn many_long_polls_at_one_follower_hold_up_nothing_else() {
    let cluster = Cluster::from_voters(3).await;
    let follower = cluster.node(cluster.followers().await[0]);
    // More claims than the requests that one connection between two nodes carries at a time.
    let mut polls = JoinSet::new();
    for number in 0..300 {
        let node = follower.clone();
        let claim = claim("w", &format!("r{number}"));
        polls.spawn(async move { node.claim(claim, TIMEOUT, HOLD).await });
    }
    wait_for_claims(&cluster, 300).await;
    for number in 0..300 {
        submit(follower, add(&format!("j{number}"))).await;
    }
    let mut jobs = BTreeSet::new();
    while let Some(granted) = timeout(TIMEOUT, polls.join_next()).await.unwrap() {
        let grant = grant_of(&granted.unwrap().unwrap()).unwrap();
        assert!(jobs.insert(grant.job), "one job to one claim");
    }
    assert_eq!(jobs.len(), 300);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_long_poll_without_a_leader_ends_with_its_hold() {
    let mut cluster = Cluster::from_voters(3).await;
    let [survivor, other] = cluster.followers().await[..] else { panic!("two followers") };
    let hold = Duration::from_millis(600);
    let polling = tokio::spawn({
        let node = cluster.node(survivor).clone();
        async move { node.claim(claim("w", "r"), TIMEOUT, hold).await }
    });
    wait_for_claims(&cluster, 1).await;
    let leader = cluster.leader().await;
    cluster.crash(other).await;
    cluster.crash(leader).await;
    let refused = timeout(TIMEOUT / 2, polling).await.unwrap().unwrap();
    assert!(refused.is_err(), "{refused:?}");
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopping_node_answers_its_own_long_polls() {
    let mut cluster = Cluster::from_voters(3).await;
    let leader = cluster.leader().await;
    let follower = cluster.followers().await[0];
    let at_leader = poll_for_job(cluster.node(leader), "own");
    let at_follower = poll_for_job(cluster.node(follower), "others");
    wait_for_claims(&cluster, 2).await;
    cluster.stop(leader).await;
    let empty = timeout(TIMEOUT, at_leader).await.unwrap().unwrap().unwrap();
    assert_eq!(grant_of(&empty), None);
    submit(cluster.node(follower), add("a")).await;
    let granted = timeout(TIMEOUT, at_follower).await.unwrap().unwrap().unwrap();
    assert_eq!(grant_of(&granted).unwrap().job, id("a"));
    cluster.end().await;
}

// Situation: a node leaves step by step, while claims of its own clients and of another node wait. Claim: it serves
// every request meanwhile, no waiting client gets an error, and later requests don't wait.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_leaves_serves_to_the_end() {
    for leads in [true, false] {
        let mut cluster = Cluster::steady(3).await;
        let leader = cluster.leader().await;
        let leaving = if leads { leader } else { cluster.followers().await[0] };
        let node = cluster.node(leaving).clone();
        let mut polls = JoinSet::new();
        for request in ["a", "b"] {
            let node = node.clone();
            polls.spawn(async move { node.claim(claim("w", request), TIMEOUT, HOLD).await });
        }
        wait_for_claims(&cluster, 2).await;
        node.leave().await;
        // `leave` watches Raft itself, and another task publishes the status a moment later.
        let has_handed_over = async || cluster.leader().await != leaving;
        eventually("it has handed over, if it had to", has_handed_over).await;
        assert!(node.is_leaving() && node.allows_long_polls());
        submit(&node, add("leaving")).await;
        let granted = timeout(TIMEOUT, polls.join_next()).await.unwrap().unwrap().unwrap();
        assert!(grant_of(&granted.unwrap()).is_some(), "its polls are still served");
        wait_for_claims(&cluster, 1).await;
        polls.spawn({
            let (node, job) = (node.clone(), id("leaving"));
            async move {
                node.ended(&job, TIMEOUT).await?;
                node.claim_named(claim("w", "c"), NO_WAIT, HOLD).await
            }
        });
        node.end_waits();
        while let Some(sent_home) = timeout(TIMEOUT / 2, polls.join_next()).await.unwrap() {
            assert_eq!(grant_of(&sent_home.unwrap().unwrap()), None);
        }
        let late = timeout(TIMEOUT / 2, node.claim(claim("w", "d"), TIMEOUT, HOLD));
        assert_eq!(grant_of(&late.await.unwrap().unwrap()), None);
        submit(&node, add("after")).await;
        assert!(claim_one(&node, claim("w", "e"), NO_WAIT).await.token.0 > 0);
        cluster.stop(leaving).await;
        let refused = node.submit(vec![add("late")], HOLD).await;
        assert_eq!(refused, Err(Unavailable::NotApplied(NotAppliedReason::ShuttingDown)));
        cluster.end().await;
    }
}

/// Both slots of a full queue become free before any claim takes a job. So two waiting claims must get a job each.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_free_slot_of_a_limited_queue_wakes_one_claim() {
    let cluster = Cluster::from_voters(1).await;
    let node = cluster.node(0);
    let set = SetQueue { max_leased: Patch::Set(2), ..SetQueue::unchanged(queue("default")) };
    let request_id = RequestId::parse("limit").unwrap();
    let limit = Command::Operate(Operation { request_id, action: Action::SetQueue(set) });
    submit(node, limit).await;
    for name in ["a", "b", "c", "d"] {
        submit(node, add(name)).await;
    }
    let held = node.claim(Claim { max: 2, ..claim("v", "both") }, TIMEOUT, HOLD).await.unwrap();
    let Ok(CommandReply::Claimed(held)) = held.result else { panic!("{held:?}") };
    let polls = ["r1", "r2"].map(|request| poll_for_job(node, request));
    wait_for_claims(&cluster, 2).await;
    let ends = held.iter().map(|held| match held {
        ClaimedJob::Granted(grant) => complete(grant.job.as_str(), grant.token.0),
        ClaimedJob::Lost { .. } => panic!("{held:?}"),
    });
    node.submit(ends.collect(), HOLD).await.unwrap();
    for polling in polls {
        let granted = timeout(TIMEOUT / 2, polling).await.expect("it was woken").unwrap().unwrap();
        assert!(grant_of(&granted).is_some());
    }
    cluster.end().await;
}

async fn wait_for_standby(leader: &Handle, count: usize) {
    let claims = &leader.node().waiting_claims;
    eventually("the claims are on standby", async || claims.on_standby() == count).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_oldest_waiting_claim_shares_the_entry_of_an_add() {
    let cluster = Cluster::steady(3).await;
    let leader = cluster.node(cluster.leader().await);
    let follower = cluster.node(cluster.followers().await[0]);
    let version = || leader.shared().replica.read_machine(|machine| machine.state().version());
    eventually("the leader has written its own entries", async || version() == state::VERSION)
        .await;
    let applied = || leader.shared().replica.read_machine_with_index(|_| ()).0;
    submit(leader, add("taken")).await;
    claim_one(leader, claim("w", "first"), TIMEOUT).await;
    let mut polls = Vec::new();
    for (node, name) in [(follower, "a"), (leader, "b"), (follower, "c")] {
        polls.push((poll_for_job(node, name), node, name));
        wait_for_standby(leader, polls.len()).await;
    }
    // The first claim gets nothing from a repeated add, and keeps its position.
    submit(leader, add("taken")).await;
    wait_for_standby(leader, 3).await;
    for (polling, node, name) in polls {
        let before = applied();
        submit(node, add(name)).await;
        let granted = timeout(TIMEOUT, polling).await.unwrap().unwrap().unwrap();
        assert_eq!((grant_of(&granted).unwrap().job, applied()), (id(name), before + 1));
    }
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_caller_that_leaves_during_an_adds_entry_costs_the_job_nothing() {
    let cluster = Cluster::steady(3).await;
    let leader = cluster.node(cluster.leader().await);
    let mut claiming = Box::pin(leader.claim(claim("gone", "r"), TIMEOUT, HOLD));
    ask_and_leave(&mut claiming).await;
    wait_for_standby(leader, 1).await;
    let leave = async {
        while waiting_claims(leader) > 0 {
            tokio::task::yield_now().await;
        }
        drop(claiming);
    };
    tokio::join!(biased; submit(leader, add("a")), leave);
    assert_eq!(claim_one(leader, claim("w", "r"), TIMEOUT).await.job, id("a"));
    let job = job(leader, "a").await.unwrap();
    assert_eq!((job.attempts.len(), job.attempts_used), (2, 1));
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_claim_that_is_repeated_during_an_adds_entry_gets_its_job() {
    let mut cluster = Cluster::steady(3).await;
    let (followers, disk) = (cluster.followers().await, raft::disk::HangingDisk::default());
    for &number in &followers {
        cluster.stop(number).await;
        cluster
            .start_with(number, |environment| environment.raft.disk = Arc::new(disk.clone()))
            .await;
        cluster.ready().await;
    }
    let leader = cluster.node(cluster.leader().await);
    let poll = || {
        let node = cluster.node(followers[0]).clone();
        tokio::spawn(async move { node.claim_named(claim("w", "r"), TIMEOUT * 10, HOLD).await })
    };
    let first = poll();
    wait_for_standby(leader, 1).await;
    disk.set_hanging(true);
    let repeat = async {
        wait_for_standby(leader, 0).await;
        let second = poll();
        wait_for_standby(leader, 1).await;
        first.abort();
        disk.set_hanging(false);
        timeout(TIMEOUT, second).await.expect("soon").unwrap().unwrap()
    };
    let (_, granted) = tokio::join!(submit(leader, add("a")), repeat);
    assert_eq!(grant_of(&granted).unwrap().job, id("a"));
    cluster.end().await;
}
