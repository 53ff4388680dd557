use std::{
    fs::{self, File},
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use raft::{ChangeState, VoterChange};
use state::{self, Add, Claim, ClaimedJob, Delay, JobState, Stamp, Version, WallMs};

use super::{super::*, cluster::*};
use crate::node::{
    ProblemCode,
    common::{Clock as _, MachineClock, codec},
    restore,
    samples::{add, claim, new_job},
};

const HOUR_MS: u64 = 3_600_000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_cluster_has_the_newest_version_before_its_first_job() {
    let cluster = Cluster::from_voters(3).await;
    let leader = cluster.node(cluster.leader().await);
    submit(leader, add("a")).await;
    assert_eq!(leader.log_version().in_force, state::VERSION);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_cluster_serves_although_its_upgrade_is_held() {
    let cluster = Cluster::with(3, |options| options.hold_upgrade = Arc::new(true.into())).await;
    submit(cluster.node(0), add("a")).await;
    for node in cluster.running() {
        assert_eq!(node.log_version().in_force, Version::OLDEST_SERVED.0);
    }
    cluster.end().await;
}

// A server that knows only version 9 may forward a claim to this leader, and can't read the grants of version 10.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_grant_keeps_the_bytes_of_version_9_until_the_switch() {
    let is_held = Arc::new(AtomicBool::new(true));
    let cluster = Cluster::with(1, |options| options.hold_upgrade = Arc::clone(&is_held)).await;
    let node = cluster.node(0);
    let grant_new_job = async |name| {
        submit(node, add(name)).await;
        grant_of(&submit(node, Command::Claim(claim("w", name))).await).unwrap()
    };
    // The first variant of the enum, followed by the grant's fields.
    let old_bytes = |grant: &state::Grant| codec::encode_bare(&(0_u32, grant));
    let sent_bytes = |grant: &state::Grant| codec::encode_bare(&ClaimedJob::Granted(grant.clone()));

    let before = grant_new_job("before").await;
    assert_eq!(sent_bytes(&before), old_bytes(&before));

    is_held.store(false, Ordering::Relaxed);
    eventually("it has switched", async || node.log_version().in_force == state::VERSION).await;
    let after = grant_new_job("after").await;
    assert_ne!(sent_bytes(&after), old_bytes(&after));
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_outdated_log_takes_no_command_until_its_switch() {
    let is_held = Arc::new(AtomicBool::new(true));
    let cluster = outdated(1, &is_held).await;
    let node = cluster.node(0);
    let is_reported =
        || node.problems().iter().any(|problem| problem.code == ProblemCode::LogOutdated);

    let refused = node.submit(vec![add("early")], Duration::from_millis(50)).await;
    assert!(matches!(refused, Err(Unavailable::NotApplied(_))), "{refused:?}");
    assert!(job(node, "early").await.is_none());
    assert!(!node.status().is_ready);
    assert!(is_reported());

    is_held.store(false, Ordering::Relaxed);
    submit(node, add("late")).await;
    assert_eq!(node.log_version().in_force, state::VERSION);
    assert!(!is_reported());
    cluster.ready().await;
    cluster.end().await;
}

// Situation: an old log has a delayed job and a leased job, and waits an hour for its switch. Claim: afterwards the delayed job
// is due, and the leased job still belongs to its holder, who couldn't renew the lease.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_delay_ends_while_the_switch_waits_and_no_lease_does() {
    let is_held = Arc::new(AtomicBool::new(true));
    let cluster = outdated(1, &is_held).await;
    append_lease_and_delay(cluster.node(0)).await;

    cluster.skip(0, HOUR_MS);
    is_held.store(false, Ordering::Relaxed);
    assert_only_the_delay_has_ended(cluster.node(0)).await;
    cluster.end().await;
}

// The same, if the hour passes while all servers are stopped, and another server than their first leader makes the switch.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_second_leader_makes_up_for_the_stop_before_a_switch() {
    let is_held = Arc::new(AtomicBool::new(true));
    let mut cluster = outdated(2, &is_held).await;
    append_lease_and_delay(cluster.node(0)).await;
    let address = cluster.raft_options(1).advertise.clone();
    let addition = VoterChange::Add { label: "n1".to_owned(), address };
    let added = cluster.node(0).change_voters(addition, TIMEOUT, HOLD).await;
    assert!(matches!(added, Ok(ChangeState::Ended(Ok(_)))), "{added:?}");

    for number in 0..2 {
        cluster.crash(number).await;
        cluster.set_ahead(number, HOUR_MS);
    }
    for number in 0..2 {
        cluster.start(number).await;
    }
    for node in cluster.running() {
        eventually("it has caught up", async || node.node().routing.has_caught_up()).await;
    }
    let successor = format!("n{}", 1 - cluster.leader().await);
    cluster.node(0).transfer(&successor, HOLD).await.unwrap().unwrap();

    is_held.store(false, Ordering::Relaxed);
    assert_only_the_delay_has_ended(cluster.node(0)).await;
    cluster.end().await;
}

// The same, if the whole cluster stops for an hour.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_delay_ends_while_all_are_stopped_and_no_lease_does() {
    let mut cluster = Cluster::from_voters(1).await;
    for command in lease_and_delay() {
        submit(cluster.node(0), command).await;
    }

    cluster.stop(0).await;
    cluster.set_ahead(0, HOUR_MS);
    cluster.start(0).await;
    assert_only_the_delay_has_ended(cluster.node(0)).await;
    cluster.end().await;
}

/// One voter with data of log version 1, which has found that it can't switch yet. The other nodes are empty.
async fn outdated(nodes: usize, is_held: &Arc<AtomicBool>) -> Cluster {
    let mut cluster =
        Cluster::with(nodes, |options| options.hold_upgrade = Arc::clone(is_held)).await;
    for number in 0..nodes {
        cluster.crash(number).await;
        fs::remove_dir_all(&cluster.raft_options(number).data_dir).unwrap();
    }

    let options = cluster.raft_options(0);
    let recorded = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/released/log-version-1");
    let backup = File::open(recorded.join("queue.backup")).unwrap();
    let now = WallMs(MachineClock::start().wall_ms());
    restore(backup, options, crate::node::Environment::system().raft, now).unwrap();

    for number in 0..nodes {
        cluster.start(number).await;
    }
    eventually("it serves reads", async || cluster.node(0).node().routing.leads()).await;
    assert_eq!(cluster.node(0).log_version().in_force, 1);
    cluster
}

/// Writes [`lease_and_delay`] to the log, as a server of that version would.
async fn append_lease_and_delay(leader: &Handle) {
    let replica = &leader.shared().replica;
    let clock = replica.read_machine(|machine| machine.state().clock());
    let stamp = Stamp { clock, wall: WallMs(MachineClock::start().wall_ms()) };
    let commands = lease_and_delay().map(|command| codec::encode_command(&command));
    replica.propose(codec::encode_entry(stamp, commands.iter())).await.unwrap();
}

/// Adds and claims the job `leased`, and adds the delayed job `before`.
fn lease_and_delay() -> [Command; 3] {
    let leased = state::NewJob { queue: crate::node::samples::queue("own"), ..new_job("leased") };
    let claim = Claim { queues: vec![leased.queue.clone()], ..claim("w", "r") };
    [Command::Add(Add { jobs: vec![leased] }), Command::Claim(claim), delayed("before")]
}

/// Also checks that a delay lasts its full time if it is set as soon as the cluster responds.
async fn assert_only_the_delay_has_ended(node: &Handle) {
    submit(node, delayed("after")).await;
    let state = async |name| job(node, name).await.unwrap().state;
    eventually("it is due", async || state("before").await == JobState::Pending).await;
    assert_eq!(state("leased").await, JobState::Claimed);
    assert_eq!(state("after").await, JobState::Scheduled);
}

/// Adds a job that must wait for half an hour.
fn delayed(name: &str) -> Command {
    let job = state::NewJob { delay: Delay::For(HOUR_MS / 2), ..new_job(name) };
    Command::Add(Add { jobs: vec![job] })
}
