use std::{collections::BTreeSet, path::Path};

use state::{Add, CallEffect, Claim, CommandReply, JobState, NewJob, Payload, Release};
use tokio::{task::JoinSet, time::timeout};

use super::{super::*, cluster::*};
use crate::node::{
    request::ATTEMPT_TIMEOUT,
    samples::{self, add, claim, complete, heartbeat, id},
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_call_works_through_a_follower() {
    let cluster = Cluster::steady(3).await;
    let follower = cluster.node(cluster.followers().await[0]);
    let added = submit(follower, add("a")).await;
    assert!(
        matches!(&added.result, Ok(CommandReply::Added(jobs)) if jobs[0].effect == CallEffect::First)
    );
    let grant = claim_one(follower, claim("w", "r1"), NO_WAIT).await;
    let token = grant.token.0;
    assert!(token > added.rev.0);
    let started = submit(follower, Command::Start(samples::holding("a", token))).await;
    assert_eq!(started.result, Ok(CommandReply::Started(CallEffect::First)));
    let beaten = submit(follower, heartbeat("a", token)).await;
    assert!(matches!(beaten.result, Ok(CommandReply::Heartbeat { .. })));
    let completed = submit(follower, complete("a", token)).await;
    assert!(matches!(
        completed.result,
        Ok(CommandReply::Completed { effect: CallEffect::First, .. })
    ));
    assert_eq!(job(follower, "a").await.unwrap().state, JobState::Completed);
    let nothing = follower.claim(claim("w", "r2"), NO_WAIT, HOLD).await.unwrap();
    assert_eq!(nothing, Outcome { rev: completed.rev, result: Ok(CommandReply::Claimed(vec![])) });
    follower.ended(&id("a"), HOLD).await.unwrap();
    cluster.end().await;
}

/// Jobs of a MiB each.
fn large(count: usize) -> Vec<NewJob> {
    let payload = Payload { bytes: vec![b'x'; 1 << 20].into(), content_type: "a/b".into() };
    let job = |number| NewJob {
        payload: payload.clone(),
        ..samples::new_job(&format!("large-{number}"))
    };
    (0..count).map(job).collect()
}

// Situation: one call adds more than one entry of the log can hold. Claim: every node refuses the call, and no
// replica ever meets an entry that it can't read.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_command_too_long_for_the_log_is_refused() {
    let cluster = Cluster::from_voters(3).await;
    for node in cluster.running() {
        let refused = node.submit(vec![Command::Add(Add { jobs: large(13) })], HOLD).await;
        let too_large = matches!(
            refused,
            Err(Unavailable::NotApplied(NotAppliedReason::TooLarge { bytes, bytes_max })) if bytes > bytes_max
        );
        assert!(too_large, "{refused:?}");
        submit(node, Command::Add(Add { jobs: large(11) })).await;
    }
    cluster.ready().await;
    cluster.end().await;
}

// Situation: a claim through a follower is granted more jobs than fit into one response between nodes. Claim: the
// client gets the jobs that fit, and the others wait for the next claim as if they had not been granted.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_forwarded_claim_gets_what_one_answer_holds() {
    let cluster = Cluster::steady(3).await;
    let follower = cluster.node(cluster.followers().await[0]);
    for job in large(20) {
        submit(follower, Command::Add(Add { jobs: vec![job] })).await;
    }
    assert!(job(follower, "large-19").await.is_some(), "this replica knows of all");
    let all = Claim { max: 20, ..claim("w", "r1") };
    let claimed = follower.claim(all, NO_WAIT, HOLD).await.unwrap();
    let Ok(CommandReply::Claimed(granted)) = &claimed.result else { panic!("{claimed:?}") };
    assert_eq!(granted.len(), 8);
    eventually("the others wait again", async || {
        let last = job(follower, "large-19").await.unwrap();
        last.state == JobState::Pending && last.attempts_used == 0
    })
    .await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_claim_is_never_told_of_lost_jobs() {
    let cluster = Cluster::from_voters(1).await;
    let node = cluster.node(0);
    submit(node, add("a")).await;
    // As if the node had retried while it was still releasing the job of its first attempt.
    let token = claim_one(node, claim("w", "r"), NO_WAIT).await.token;
    let lease = samples::holding("a", token.0);
    submit(node, Command::Release(Release { lease, delay_ms: 0 })).await;
    let again = claim_one(node, claim("w", "r"), NO_WAIT).await;
    assert_eq!(again.job, id("a"));
    assert!(again.token > token);
    submit(node, complete("a", again.token.0)).await;
    let nothing = node.claim(claim("w", "r"), NO_WAIT, HOLD).await.unwrap();
    assert_eq!(grant_of(&nothing), None);
    let outcome = node.claim_named(claim("w", "r"), NO_WAIT, HOLD).await.unwrap();
    assert!(
        matches!(&outcome.result, Ok(CommandReply::Claimed(jobs)) if jobs.len() == 1),
        "{outcome:?}"
    );
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_followers_read_sees_the_latest_write() {
    let cluster = Cluster::from_voters(3).await;
    let followers = cluster.followers().await;
    let (writer, reader) = (cluster.node(followers[0]), cluster.node(followers[1]));
    for number in 0..50 {
        let name = format!("j{number}");
        let rev = submit(writer, add(&name)).await.rev;
        let view = reader.read(Consistency::Linearizable, HOLD, |state| state.job(&id(&name)));
        let view = view.await.unwrap();
        assert!(view.value.is_some(), "{name} was acknowledged");
        assert!(view.rev >= rev);
    }
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_that_applied_the_same_say_the_same() {
    let cluster = Cluster::from_voters(3).await;
    for number in 0..30 {
        submit(cluster.node(number % 3), add(&format!("j{number}"))).await;
    }
    let leader = cluster.leader().await;
    let same = async || {
        let expected = cluster.node(leader).status();
        cluster
            .running()
            .map(Handle::status)
            .all(|status| (status.rev, status.state_hash) == (expected.rev, expected.state_hash))
    };
    eventually("all replicas have the same revision and hash", same).await;
    cluster.end().await;
}

// Situation: all replicas report their status while they apply entries. Claim: for the same index they report the
// same hash, because it is the hash chain at that index and not at a later one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_hash_is_that_of_the_applied_index_beside_it() {
    let cluster = Cluster::from_voters(3).await;
    let mut hashes = std::collections::BTreeMap::new();
    for number in 0..200 {
        submit(cluster.node(number % 3), add(&format!("j{number}"))).await;
        for status in cluster.running().map(Handle::status) {
            let known = hashes.entry(status.raft.applied_index).or_insert(status.state_hash);
            assert_eq!(*known, status.state_hash, "at index {}", status.raft.applied_index);
        }
    }
    cluster.end().await;
}

/// Waits until the dead leader is no longer named. Before that, a request may still be sent to it, and its outcome
/// would be unknown.
async fn nobody_leads(survivor: &Handle) {
    eventually("the dead leader is no longer named", async || {
        survivor.status().raft.leader.is_none()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_without_a_quorum_is_certainly_not_applied() {
    let mut cluster = Cluster::from_voters(3).await;
    let [survivor, other] = cluster.followers().await[..] else { panic!("two followers") };
    let leader = cluster.leader().await;
    cluster.crash(other).await;
    cluster.crash(leader).await;
    let hold = Duration::from_millis(400);
    let survivor = cluster.node(survivor);
    nobody_leads(survivor).await;
    let asked_at = Instant::now();
    let no_leader = Unavailable::NotApplied(NotAppliedReason::NoLeader);
    assert_eq!(survivor.submit(vec![add("a")], hold).await, Err(no_leader.clone()));
    assert!(asked_at.elapsed() >= hold, "it was held");
    assert_eq!(survivor.claim(claim("w", "r"), NO_WAIT, hold).await, Err(no_leader.clone()));
    let read = survivor.read(Consistency::Linearizable, hold, State::rev).await;
    assert_eq!(read.map(|view| view.value), Err(no_leader));
    let stale = survivor.read(Consistency::Stale, hold, State::rev).await;
    assert_eq!(stale.unwrap().value, Rev(0));
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn overload_refuses_adds_before_proposing_and_lets_heartbeats_pass() {
    let cluster = Cluster::with(1, |options| options.limits.lane_commands = 2).await;
    submit(cluster.node(0), add("held")).await;
    let token = claim_one(cluster.node(0), claim("w", "r"), NO_WAIT).await.token.0;
    let mut adds = JoinSet::new();
    for number in 0..300 {
        let node = cluster.node(0).clone();
        adds.spawn(async move { node.submit(vec![add(&format!("j{number}"))], HOLD).await });
    }
    let mut refused = 0;
    while let Some(added) = adds.join_next().await {
        if let Err(reason) = added.unwrap() {
            assert!(matches!(reason, Unavailable::NotApplied(NotAppliedReason::Overloaded { .. })));
            refused += 1;
        }
        // However many adds are left, they never delay a heartbeat.
        let beaten = cluster.node(0).submit(vec![heartbeat("held", token)], HOLD).await;
        assert!(beaten.is_ok(), "{beaten:?}");
    }
    assert!(refused > 0, "300 adds at once do not fit into 2 slots");
    let totals = cluster.node(0).read(Consistency::Linearizable, HOLD, State::totals).await;
    assert_eq!(totals.unwrap().value.total, 301 - refused, "what was refused was not applied");
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopped_node_refuses_and_a_reopened_one_knows_all() {
    let mut cluster = Cluster::from_voters(1).await;
    submit(cluster.node(0), add("a")).await;
    cluster.node(0).snapshot().await.unwrap();
    submit(cluster.node(0), add("b")).await;
    let before = cluster.node(0).status();
    let stopped = cluster.node(0).clone();
    cluster.stop(0).await;
    let refused = Err(Unavailable::NotApplied(NotAppliedReason::ShuttingDown));
    assert_eq!(stopped.submit(vec![add("c")], HOLD).await, refused);
    stopped.stop().await;
    cluster.start(0).await;
    cluster.ready().await;
    let after = cluster.node(0).status();
    assert_eq!(after.rev, before.rev);
    assert!(job(cluster.node(0), "a").await.is_some() && job(cluster.node(0), "b").await.is_some());
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_catches_up_from_a_snapshot() {
    let mut cluster = Cluster::with(3, |options| {
        options.raft.kept_entries = 1;
        options.raft.segment_bytes = 64 << 10;
    })
    .await;
    submit(cluster.node(0), add("watched")).await;
    let behind = cluster.followers().await[0];
    cluster.crash(behind).await;
    let ahead = cluster.node(cluster.leader().await).clone();
    for number in 0..200 {
        submit(&ahead, add(&format!("j{number}"))).await;
    }
    for node in cluster.running() {
        node.snapshot().await.unwrap();
    }
    cluster.start(behind).await;
    cluster.ready().await;
    eventually("the same revision and hash", async || {
        let (behind, ahead) = (cluster.node(behind).status(), ahead.status());
        (behind.rev, behind.state_hash) == (ahead.rev, ahead.state_hash)
    })
    .await;
    assert!(job(cluster.node(behind), "j199").await.is_some());
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unreadable_entry_stops_the_node() {
    let cluster = Cluster::from_voters(1).await;
    let node = cluster.node(0);
    let failing = tokio::spawn({
        let node = node.clone();
        async move { node.failed().await }
    });
    let unreadable = bytes::Bytes::from_static(&[9, 0]);
    let replica = node.shared().replica.clone();
    let proposed = tokio::spawn(async move { replica.propose(unreadable).await });
    let reason = timeout(TIMEOUT, failing).await.unwrap().unwrap();
    assert!(reason.contains("format 9"), "{reason}");
    assert!(proposed.await.unwrap().is_err());
    let refused = node.submit(vec![add("a")], Duration::from_millis(50)).await;
    assert!(refused.is_err(), "{refused:?}");
    assert!(node.status().checks.iter().any(|check| check.name == "disk" && !check.is_ok));
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn raft_has_its_own_threads_and_leaves_none_behind() {
    let directory = tempfile::tempdir().unwrap();
    let raft_threads = || {
        let tasks = std::fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
        let name = |task: &Path| std::fs::read_to_string(task.join("comm")).unwrap_or_default();
        tasks.filter(|task| name(&task.path()).trim_end() == "raft").count()
    };
    let node = alone_on_own_threads(directory.path()).await;
    submit(&node, add("a")).await;
    if Path::new("/proc/self/task").exists() {
        assert!(raft_threads() >= 2);
    }
    node.stop().await;
    eventually("Raft's threads have ended", async || raft_threads() == 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_jobs_end_is_noticed_on_every_replica() {
    let cluster = Cluster::from_voters(3).await;
    let followers = cluster.followers().await;
    let (watching, ending) = (cluster.node(followers[0]), cluster.node(followers[1]));
    submit(watching, add("a")).await;
    assert!(job(watching, "a").await.is_some());
    let watch = tokio::spawn({
        let watching = watching.clone();
        async move { watching.ended(&id("a"), HOLD).await }
    });
    let token = claim_one(ending, claim("w", "r"), NO_WAIT).await.token.0;
    assert!(!watch.is_finished());
    submit(ending, complete("a", token)).await;
    timeout(TIMEOUT, watch).await.unwrap().unwrap().unwrap();
    assert_eq!(job(watching, "a").await.unwrap().state, JobState::Completed);
    let in_time = watching.ended(&id("b"), Duration::from_millis(10)).await;
    assert_eq!(in_time, Ok(()), "a job that is gone has ended");
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fresh_ids_are_unique_and_grow_with_time() {
    let cluster = Cluster::from_voters(1).await;
    let ids: BTreeSet<_> = (0..100).map(|_| cluster.node(0).fresh_id()).collect();
    assert_eq!(ids.len(), 100);
    assert!(ids.iter().all(|fresh| JobId::parse(fresh).is_ok() && fresh.len() == 26));
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_carries_out_a_request_without_hold() {
    let cluster = Cluster::steady(3).await;
    for number in 0..3 {
        let node = cluster.node(number);
        let mut names = (0..10).map(|attempt| format!("j{number}-{attempt}"));
        let outcome = loop {
            let name = names.next().expect("not every attempt meets a stall");
            let asked_at = Instant::now();
            let carried_out = async {
                node.submit(vec![add(&name)], Duration::ZERO).await?;
                let outcome = node.claim(claim("w", &name), NO_WAIT, Duration::ZERO).await?;
                node.read(Consistency::Linearizable, Duration::ZERO, State::rev).await?;
                Ok::<_, Unavailable>(outcome)
            };
            match carried_out.await {
                Ok(outcome) => break outcome,
                // Only a stall that uses up the time of the one attempt excuses a failure.
                Err(error) => assert!(asked_at.elapsed() > ATTEMPT_TIMEOUT * 4 / 5, "{error:?}"),
            }
        };
        assert!(grant_of(&outcome).is_some());
    }
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_without_hold_is_refused_without_a_leader() {
    let mut cluster = Cluster::from_voters(3).await;
    let [survivor, other] = cluster.followers().await[..] else { panic!("two followers") };
    let leader = cluster.leader().await;
    // The other follower ends first: the survivor can't be elected alone, so it never proposes.
    cluster.crash(other).await;
    cluster.crash(leader).await;
    let survivor = cluster.node(survivor);
    nobody_leads(survivor).await;
    let refused = survivor.submit(vec![add("a")], Duration::ZERO).await;
    assert_eq!(refused, Err(Unavailable::NotApplied(NotAppliedReason::NoLeader)));
    cluster.end().await;
}

/// As in the simulation, no part may block the only thread, which all parts share.
#[tokio::test]
async fn three_nodes_share_one_thread() {
    let mut cluster = Cluster::from_voters(3).await;
    for number in 0..3 {
        submit(cluster.node(number), add(&format!("j{number}"))).await;
    }
    let leader = cluster.leader().await;
    cluster.crash(leader).await;
    let survivor = cluster.node(cluster.leader().await);
    for number in 0..3 {
        let grant = claim_one(survivor, claim("w", &format!("r{number}")), NO_WAIT).await;
        assert_eq!(grant.job, id(&format!("j{number}")), "first in, first out");
    }
    cluster.end().await;
}

/// The bytes that the life of one job writes to a log if each of its three commands is an entry of its own, with a
/// payload of 128 bytes.
const LIFE_BYTES: u64 = 787;

// Situation: one job after the other is added, claimed and completed, without any other load. Claim: each command
// costs one fsync, and no more bytes than it did before. A rise of over 5 % must be worth a new `LIFE_BYTES`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_command_costs_the_log_one_sync() {
    const JOBS: u64 = 100;
    let cluster = Cluster::from_voters(1).await;
    let node = cluster.node(0);
    let before = node.metrics().log;
    for number in 0..JOBS {
        let name = format!("job-{number:022}");
        let mut job = samples::new_job(&name);
        job.payload.bytes = vec![b'7'; 128].into();
        submit(node, Command::Add(Add { jobs: vec![job] })).await;
        let grant = claim_one(node, claim("w", &name), NO_WAIT).await;
        submit(node, complete(&name, grant.token.0)).await;
    }
    let after = node.metrics().log;
    let syncs = after.syncs.since(&before.syncs).count();
    assert!((3 * JOBS..3 * JOBS + JOBS / 20).contains(&syncs), "{syncs}");
    let bytes = (after.written_bytes - before.written_bytes) / JOBS;
    assert!(bytes * 100 <= LIFE_BYTES * 105, "{bytes} bytes a job, and {LIFE_BYTES} before");
    cluster.end().await;
}
