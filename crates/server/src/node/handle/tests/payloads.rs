use std::{
    fs::{self, File},
    os::unix::fs::FileExt as _,
};

use state::{
    self, Action, Add, ChangeJob, Filter, JobChange, JobState, JobView, NewJob, Operation, Payload,
    WallMs,
};

use super::{super::*, cluster::*};
use crate::node::{
    Backup, BackupVerifier, DamagedPayloads, Environment, restore,
    samples::{self, claim},
};

const JOBS: u64 = 30;

/// The payload of the job with this number, which no state keeps itself.
fn payload(number: u64) -> Vec<u8> {
    format!("\"payload {number} {}\"", "x".repeat(2_000)).into()
}

/// Waits for the switch to the newest version of the log, which requires all voters.
async fn await_newest_version(cluster: &Cluster) {
    let node = cluster.node(cluster.leader().await);
    eventually("the log has the newest version", async || {
        node.shared().replica.read_machine(|machine| machine.state().version()) == state::VERSION
    })
    .await;
}

/// Adds jobs whose payloads are stored in files.
async fn add_jobs(cluster: &Cluster) {
    await_newest_version(cluster).await;
    let node = cluster.node(cluster.leader().await);
    for number in 0..JOBS {
        let mut job = NewJob::plain(samples::id(&format!("j{number}")));
        job.payload.bytes = payload(number).into();
        submit(node, Command::Add(Add { jobs: vec![job] })).await;
    }
}

/// Checks the payloads of all jobs that a node has.
async fn has_all(node: &Handle) {
    let read = node.read(Consistency::Linearizable, HOLD, |state| {
        state.list(&Filter::default(), None, 100).items
    });
    let mut jobs: Vec<JobView> = read.await.unwrap().value;
    assert!(jobs.iter().all(|job| job.payload.bytes.stored().is_some()));
    node.fill_payloads(jobs.iter_mut().map(|job| &mut job.payload.bytes)).await.unwrap();
    let expected: Vec<_> = (0..JOBS).map(|number| payload(number).into()).collect();
    assert_eq!(jobs.into_iter().map(|job| job.payload.bytes).collect::<Vec<_>>(), expected);
}

// Situation: a follower was away for so long that the others no longer have the log that it lacks. Claim: it gets all payloads,
// keeps them through a restart, and hands them to workers when it leads.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_gets_the_payloads_with_a_snapshot() {
    let mut cluster = Cluster::with(3, |options| {
        options.raft.kept_entries = 1;
        options.raft.segment_bytes = 16 << 10;
    })
    .await;
    await_newest_version(&cluster).await;
    let behind = cluster.followers().await[0];
    cluster.crash(behind).await;
    add_jobs(&cluster).await;
    for node in cluster.running() {
        node.snapshot().await.unwrap();
    }
    cluster.start(behind).await;
    cluster.ready().await;
    has_all(cluster.node(behind)).await;
    cluster.node(behind).snapshot().await.unwrap();
    cluster.crash(behind).await;
    cluster.start(behind).await;
    cluster.ready().await;
    has_all(cluster.node(behind)).await;
    let moved = cluster.node(behind).transfer(&format!("n{behind}"), HOLD).await;
    assert!(matches!(moved, Ok(Ok(_))), "{moved:?}");
    let grant = claim_one(cluster.node(behind), claim("w", "r"), NO_WAIT).await;
    assert_eq!(grant.payload.bytes, payload(0).into());
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_search_finds_text_in_long_payloads() {
    let cluster = Cluster::from_voters(1).await;
    add_jobs(&cluster).await;
    let expected: [(&str, &[u64]); 3] =
        [("PAYLOAD 7", &[7]), ("payload 2x", &[]), ("ad 2", &[2, 20, 21, 22])];
    for (text, expected) in expected {
        let mut filter = Filter { text: Some(text.to_owned()), ..Filter::default() };
        let numbers = |state: &State, filter: &Filter| state.numbers(filter, None, 4);
        let found = cluster.node(0).search(Consistency::Stale, HOLD, &mut filter, None, numbers);
        let found: Vec<u64> = found.await.unwrap().value.0.iter().map(|number| number.0).collect();
        assert_eq!(found, expected, "{text}");
    }
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_can_follow_another_at_once() {
    let cluster = Cluster::from_voters(1).await;
    add_jobs(&cluster).await;
    for _ in 0..100 {
        let backup = cluster.node(0).backup(Consistency::Stale, HOLD, DamagedPayloads::Refuse);
        let mut backup = backup.await.unwrap();
        while future::poll_fn(|context| backup.poll_piece(context)).await.is_some() {}
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_has_the_payloads() {
    let mut cluster = Cluster::from_voters(1).await;
    add_jobs(&cluster).await;
    let backup = cluster.node(0).backup(Consistency::Stale, HOLD, DamagedPayloads::Refuse);
    let mut backup = backup.await.unwrap();
    let mut bytes = Vec::new();
    while let Some(piece) = future::poll_fn(|context| backup.poll_piece(context)).await {
        bytes.extend(piece.unwrap());
    }
    cluster.crash(0).await;
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("backup");
    fs::write(&file, bytes).unwrap();
    let options = cluster.raft_options(0);
    fs::remove_dir_all(&options.data_dir).unwrap();
    let environment = Environment::system().raft;
    let restored = restore(File::open(&file).unwrap(), options, environment, WallMs(1)).unwrap();
    assert_eq!(restored.jobs, JOBS);
    cluster.start(0).await;
    cluster.ready().await;
    has_all(cluster.node(0)).await;
    cluster.end().await;
}

/// Flips a byte in a node's copy of a job's payload, while the node runs.
async fn damage(cluster: &Cluster, node: usize, number: u64) {
    has_all(cluster.node(node)).await;
    damage_unread(cluster, node, number).await;
}

async fn damage_unread(cluster: &Cluster, node: usize, number: u64) {
    cluster.node(node).snapshot().await.unwrap();
    let start = format!("\"payload {number} ");
    for file in fs::read_dir(cluster.raft_options(node).data_dir.join("payloads")).unwrap() {
        let path = file.unwrap().path();
        let bytes = fs::read(&path).unwrap();
        if let Some(at) = bytes.windows(start.len()).position(|byte| byte == start.as_bytes()) {
            let file = File::options().write(true).open(path).unwrap();
            return file.write_all_at(b"!", at as u64 + 100).unwrap();
        }
    }
    panic!("no file has the payload");
}

/// A cluster that keeps hardly any payload in memory.
async fn forgetful(voters: usize) -> Cluster {
    let cluster = Cluster::with(voters, |options| {
        options.raft.timing = STEADY;
        options.raft.segment_bytes = 4 << 10;
    })
    .await;
    add_jobs(&cluster).await;
    cluster
}

// Situation: two payloads are damaged on the only voter that runs. Claim: a backup continues without the other voters, and names them.
// If one of them returns in time, the backup has all payloads.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_retries_silent_voters_before_it_skips_a_payload() {
    async fn skipped(mut backup: Backup) -> usize {
        let mut check = BackupVerifier::default();
        while let Some(piece) = future::poll_fn(|context| backup.poll_piece(context)).await {
            check.take(&piece.unwrap());
        }
        check.contents().without_payload.len()
    }

    let mut cluster = forgetful(3).await;
    for node in cluster.running() {
        has_all(node).await;
    }
    cluster.node(0).snapshot().await.unwrap();
    // Otherwise its restart would need a leader to apply its log.
    cluster.node(1).snapshot().await.unwrap();
    cluster.crash(1).await;
    cluster.crash(2).await;
    damage_unread(&cluster, 0, 0).await;
    damage_unread(&cluster, 0, 1).await;
    let node = cluster.node(0).clone();
    let backup = async |hold: Duration| {
        // The previous backup gives up its slot a moment after its last piece.
        let begin =
            async || node.backup(Consistency::Stale, hold, DamagedPayloads::Skip).await.ok();
        test_support::wait_for_async("a backup begins", TIMEOUT, begin).await
    };
    assert_eq!(skipped(backup(Duration::from_millis(200)).await).await, 2);
    let mut silent = node.voters_silent_in_backup();
    silent.sort();
    assert_eq!(silent, ["n1", "n2"]);

    let waiting = backup(2 * TIMEOUT).await;
    cluster.start(1).await;
    assert_eq!(skipped(waiting).await, 0);
    assert!(node.voters_silent_in_backup().is_empty());
    cluster.end().await;
}

// Situation: each voter has another damaged payload, and one has lost all its files. Claim: readers and workers get the right bytes,
// and each voter has them on its own disk afterwards.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_payload_is_repaired_from_another_voter() {
    let mut cluster = forgetful(3).await;
    let (leader, followers) = (cluster.leader().await, cluster.followers().await);
    damage(&cluster, leader, 0).await;
    damage(&cluster, followers[0], 1).await;
    let grant = claim_one(cluster.node(leader), claim("w", "r"), NO_WAIT).await;
    assert_eq!(grant.payload.bytes, payload(0).into());
    has_all(cluster.node(followers[1])).await;
    cluster.node(followers[1]).snapshot().await.unwrap();
    cluster.crash(followers[1]).await;
    fs::remove_dir_all(cluster.raft_options(followers[1]).data_dir.join("payloads")).unwrap();
    cluster.start(followers[1]).await;
    cluster.ready().await;
    // Nobody reads them here, so the nodes must find the damage themselves.
    for node in cluster.running() {
        let (payloads, _) = node
            .shared()
            .replica
            .read_machine(|machine| machine.state().stored_after(None, 100))
            .unwrap();
        let dir = &cluster.raft_options(node.status().raft.me.label[1..].parse().unwrap()).data_dir;
        eventually("its files have all payloads", async || {
            let files = fs::read_dir(dir.join("payloads")).unwrap();
            let bytes: Vec<u8> =
                files.flat_map(|file| fs::read(file.unwrap().path()).unwrap()).collect();
            payloads.len() == 30 && !bytes.contains(&b'!') && !bytes.contains(&0)
        })
        .await;
    }
    cluster.end().await;
}

// Situation: a payload is damaged on every voter. Claim: only its job fails, a problem names it, and the same payload sent again repairs
// every copy.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn without_a_good_copy_only_that_job_suffers() {
    let cluster = forgetful(3).await;
    for node in cluster.running() {
        has_all(node).await;
    }
    for node in 0..3 {
        damage_unread(&cluster, node, 0).await;
    }
    let node = cluster.node(cluster.leader().await);
    let grant = claim_one(node, claim("w", "r"), HOLD).await;
    assert_eq!(grant.payload.bytes, payload(1).into());
    let job = samples::id("j0");
    let state = node.read(Consistency::Linearizable, HOLD, |state| state.outline(&job)).await;
    assert_eq!(state.unwrap().value.unwrap().state, JobState::Failed);
    assert_eq!(node.unrepaired_payloads(5).await, (0, vec![]), "a failed job blocks no backup");
    let problem = node.problems().remove(0);
    assert_eq!(
        (problem.code.as_str(), &*problem.headline),
        ("payload_damaged", "The payload of job j0 is damaged")
    );
    let payload =
        Some(Payload { bytes: payload(0).into(), content_type: "application/json".into() });
    let change = ChangeJob { job, change: JobChange { payload, ..JobChange::default() }, by: None };
    let (request_id, action) =
        (RequestId::parse("c").unwrap(), Action::ChangeJob(Box::new(change)));
    submit(node, Command::Operate(Operation { request_id, action })).await;
    for node in cluster.running() {
        eventually("it is repaired", async || {
            node.unrepaired_payloads(1).await;
            node.node().payloads.store().unrepaired(1).0 == 0
        })
        .await;
        has_all(node).await;
    }
    cluster.end().await;
}
