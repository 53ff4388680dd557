//! Servers that come back with less data than they had, or at other addresses.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use rustix::process::Signal;
use serde_json::{Value, json};
use test_support::free_port;

use crate::{
    closed::{ClosedCluster, QUEUE},
    support::{CALL_TIMEOUT, Caller, Cluster, Reply, Timers},
    voters::{await_voters, change, queue},
};

/// Small segments, and no log behind a snapshot.
pub(crate) const SMALL_LOG: &[(&str, &str)] =
    &[("QUEUE_SEGMENT_BYTES", "1048576"), ("QUEUE_KEPT_ENTRIES", "0")];

fn caller(cluster: &Cluster, server: usize) -> Caller {
    Caller::to(&cluster.addresses()[server..=server])
}

/// Adds the jobs `PREFIX0`, `PREFIX1`, … one by one.
fn add(cluster: &Cluster, server: usize, prefix: &str, count: usize) {
    let mut caller = caller(cluster, server);
    for number in 0..count {
        caller.insist("POST", "/work/add", Some(&json!({"work_id": format!("{prefix}{number}")})));
    }
}

/// Waits until a server's `/status` is as `is_wanted`, and returns it.
fn status(
    cluster: &Cluster,
    server: usize,
    claim: &str,
    is_wanted: impl Fn(&Value) -> bool,
) -> Value {
    cluster.eventually(claim, || match caller(cluster, server).call("GET", "/status", None) {
        Reply::Answer { status: 200, body } => Some(body).filter(&is_wanted),
        _ => None,
    })
}

fn has_problem(status: &Value, code: &str, subject: &str) -> bool {
    let mut problems = status["troubles"].as_array().unwrap().iter();
    problems.any(|problem| problem["code"] == code && problem["subject"] == subject)
}

fn await_jobs(cluster: &Cluster, server: usize, count: usize) {
    status(cluster, server, "it has all jobs", |status| status["work"]["total_items"] == count);
}

pub(crate) fn stop(cluster: &mut Cluster, server: usize) {
    cluster.signal(server, Signal::TERM);
    assert!(cluster.wait_exit(server, CALL_TIMEOUT).unwrap().success());
}

fn snapshot(cluster: &Cluster, server: usize) {
    assert_eq!(caller(cluster, server).insist("POST", "/admin/snapshot", None).0, 200);
}

/// The contents of all files below a directory.
pub(crate) fn files(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let read = |path: PathBuf| match fs::read(&path) {
        Ok(bytes) => [(path, bytes)].into(),
        Err(_) => files(&path),
    };
    paths.flat_map(read).collect()
}

/// Makes a directory have exactly these files.
pub(crate) fn put_back(directory: &Path, files: &BTreeMap<PathBuf, Vec<u8>>) {
    fs::remove_dir_all(directory).unwrap();
    for (path, bytes) in files {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();
    }
}

/// Starts a server that must refuse to, and returns its error.
fn refusal(cluster: &Cluster, server: usize) -> String {
    let mut child = cluster.command(server).stderr(Stdio::piped()).spawn().unwrap();
    let exit = test_support::poll(CALL_TIMEOUT, || child.try_wait().unwrap());
    drop(child.kill());
    let error = String::from_utf8(child.wait_with_output().unwrap().stderr).unwrap();
    assert_eq!(exit.and_then(|exit| exit.code()), Some(1), "{error}");
    assert!(error.contains("has lost data"), "{error}");
    error
}

#[test]
#[ignore = "slow"]
fn a_server_that_lost_synced_records_refuses_to_start_and_changes_nothing() {
    let mut cluster = Cluster::from_three_with(Timers::Wide, SMALL_LOG);
    for number in 0..3 {
        let job = json!({"work_id": format!("large{number}"), "payload": "x".repeat(500_000)});
        caller(&cluster, 1).insist("POST", "/work/add", Some(&job));
    }
    add(&cluster, 1, "acknowledged", 3);
    await_jobs(&cluster, 1, 6);
    stop(&mut cluster, 1);
    let directory = cluster.data_dir(1);
    let whole = files(&directory);
    let is_segment = |path: &Path| {
        path.extension().is_some_and(|extension| extension == "log")
            && path.starts_with(directory.join("log"))
    };
    let segments: Vec<_> = whole.keys().filter(|path| is_segment(path)).collect();
    let [_, .., newest] = segments[..] else { panic!("too few segments: {segments:?}") };

    let mut short = whole.clone();
    let job_at = whole[newest].windows(13).position(|bytes| bytes == b"acknowledged2").unwrap();
    short.get_mut(newest).unwrap().truncate(job_at);
    let without = |is_lost: &dyn Fn(&Path) -> bool| {
        whole.clone().into_iter().filter(|(path, _)| !is_lost(path)).collect()
    };
    let as_of_release_4 = without(&|path| is_segment(path) || path.ends_with("log-end"));
    let nameless = without(&|path| path.ends_with("identity"));
    let without_newest = without(&|path| path == newest);
    for damaged in [short, without_newest, without(&is_segment), as_of_release_4, nameless] {
        put_back(&directory, &damaged);
        let error = refusal(&cluster, 1);
        let remedy = format!("`queue replace-voter n2 --peer-addr {}`", cluster.voters[1].peer);
        assert!(error.contains(&remedy) && error.contains("queue backup --data-dir"), "{error}");
        assert!(files(&directory) == damaged, "a file has changed");
    }

    put_back(&directory, &whole);
    cluster.start(1);
    cluster.wait_ready(1);
    snapshot(&cluster, 1);
    cluster.eventually("the log is purged", || (!segments[0].exists()).then_some(()));
    cluster.kill(1);
    fs::remove_dir_all(directory.join("snapshots")).unwrap();
    // An old segment from an earlier copy is only removed once the snapshot is verified.
    fs::write(segments[0], &whole[segments[0]][..1000]).unwrap();
    let damaged = files(&directory);
    assert!(refusal(&cluster, 1).contains("snapshot"));
    assert!(files(&directory) == damaged, "a file has changed");

    fs::remove_dir_all(&directory).unwrap();
    cluster.start(1);
    let replace = ["replace-voter", "n2", "--peer-addr", &cluster.voters[1].peer];
    assert_eq!(queue(&cluster, 0, &replace).0, Some(0));
    await_jobs(&cluster, 1, 6);
}

#[test]
#[ignore = "slow"]
fn a_missing_or_invalid_log_end_is_reported_until_the_next_start() {
    let mut cluster = Cluster::fresh(Path::new(QUEUE), &[], &[], &[&[]]);
    cluster.voters[0].is_founder = true;
    cluster.start_all();
    add(&cluster, 0, "kept", 1);
    status(&cluster, 0, "it has switched", |value| {
        value["log_version"]["in_force"] == state::VERSION
    });
    let file = cluster.data_dir(0).join("log-end");
    let mut is_reported_after = |damage: &dyn Fn()| {
        stop(&mut cluster, 0);
        damage();
        cluster.start(0);
        let status =
            status(&cluster, 0, "it has the job", |value| value["work"]["total_items"] == 1);
        has_problem(&status, "log_unverified", "n1")
    };
    assert!(is_reported_after(&|| fs::remove_file(&file).unwrap()));
    assert!(!is_reported_after(&|| {}));
    assert!(is_reported_after(&|| fs::write(&file, "garbled".repeat(1000)).unwrap()));
    assert!(cluster.log(0).contains("`log-end` was missing or invalid"));
}

#[test]
#[ignore = "slow"]
fn a_running_server_whose_log_was_deleted_is_reported_and_can_be_saved() {
    let cluster = Cluster::from_three_with(Timers::Wide, &[]);
    fs::remove_dir_all(cluster.data_dir(1).join("log")).unwrap();
    add(&cluster, 0, "job", 1);
    for server in 0..3 {
        status(&cluster, server, "it knows", |value| has_problem(value, "log_failed", "n2"));
    }
    let ready = caller(&cluster, 1).call("GET", "/ready", None);
    assert!(matches!(ready, Reply::Answer { status: 503, .. }), "{ready:?}");
    assert_eq!(queue(&cluster, 0, &["can-stop", "n3"]).0, Some(4));
    let (code, backup) = queue(&cluster, 1, &["backup", "-", "--timeout", "30s"]);
    assert!(code == Some(0) && backup.contains("job0"));
}

/// What happens between the copy of a server's data and its return.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Rollback {
    /// The lost jobs have an earlier term than the later leader.
    NewerTerm,
    /// The lost jobs have a term of their own, which the later leader uses again.
    ReusedTerm,
    /// The later leader has purged its log, so it sends a snapshot.
    Purged,
}

/// n3 is down, n2 is rolled back, and those two go on without the jobs that only n1 has.
fn roll_back(variant: Rollback) {
    let mut cluster = Cluster::from_three_with(Timers::Wide, SMALL_LOG);
    for server in 0..3 {
        status(&cluster, server, "it has switched", |value| {
            value["log_version"]["in_force"] == state::VERSION
        });
    }
    assert_eq!(queue(&cluster, 0, &["transfer", "n1", "--timeout", "30s"]).0, Some(0));
    add(&cluster, 0, "kept", 1);
    (1..3).for_each(|server| await_jobs(&cluster, server, 1));
    stop(&mut cluster, 2);
    stop(&mut cluster, 1);
    let copy = files(&cluster.data_dir(1));
    cluster.start(1);
    if variant == Rollback::ReusedTerm {
        cluster.wait_ready(1);
        assert_eq!(queue(&cluster, 0, &["transfer", "n2", "--timeout", "30s"]).0, Some(0));
    }
    add(&cluster, 0, "lost", 5);
    await_jobs(&cluster, 0, 6);
    cluster.kill(1);
    stop(&mut cluster, 0);
    put_back(&cluster.data_dir(1), &copy);
    (1..3).for_each(|server| cluster.start(server));
    add(&cluster, 1, "later", 10);
    if variant == Rollback::Purged {
        await_jobs(&cluster, 2, 11);
        (1..3).for_each(|server| snapshot(&cluster, server));
    }

    cluster.start(0);
    for server in 0..3 {
        status(&cluster, server, "n1 is fenced", |value| {
            has_problem(value, "replicas_differ", "n1")
        });
    }
    let ready = caller(&cluster, 0).call("GET", "/ready", None);
    assert!(matches!(ready, Reply::Answer { status: 503, .. }), "{ready:?}");
    add(&cluster, 2, "afterwards", 1);
    let (code, running) = queue(&cluster, 0, &["backup", "--stale", "-"]);
    assert!(code == Some(0) && running.contains("lost4") && !running.contains("later0"));
    stop(&mut cluster, 0);
    let (directory, file) = (cluster.data_dir(0), cluster.directory.path().join("n1.backup"));
    let mut backup = Command::new(QUEUE);
    let backup = backup.args(["backup", "-o", "json", "--data-dir"]).arg(directory).arg(&file);
    let report: Value = serde_json::from_slice(&backup.output().unwrap().stdout).unwrap();
    let has = |job: &str| {
        fs::read(&file).unwrap().windows(job.len()).any(|bytes| bytes == job.as_bytes())
    };
    assert!(report["jobs"] == 6 && has("lost4") && !has("later0"), "{report}");
}

#[test]
#[ignore = "slow"]
fn a_voter_with_jobs_that_a_newer_term_lacks_is_fenced_and_keeps_them() {
    roll_back(Rollback::NewerTerm);
}

#[test]
#[ignore = "slow"]
fn a_voter_with_jobs_that_a_reused_term_lacks_is_fenced_and_keeps_them() {
    roll_back(Rollback::ReusedTerm);
}

#[test]
#[ignore = "slow"]
fn a_voter_with_jobs_that_a_snapshot_lacks_is_fenced_and_keeps_them() {
    roll_back(Rollback::Purged);
}

// Situation: the voters purge their logs at different indexes while the upgrade is held, and the switch comes in the middle of a term
// while one is down. Later that one is rolled back under a live leader. Claim: no alarm; it is refilled, with a warning.
#[test]
#[ignore = "slow"]
fn a_late_switch_and_a_rollback_under_a_live_leader_raise_no_alarm() {
    let held = [SMALL_LOG, &[("QUEUE_HOLD_UPGRADE", "true")]].concat();
    let mut cluster = Cluster::from_three_with(Timers::Steady, &held);
    for server in 0..3 {
        add(&cluster, server, &format!("held{server}-"), 2);
        snapshot(&cluster, server);
    }
    let leader = cluster.leader();
    let away = (leader + 1) % 3;
    let release = |cluster: &Cluster, server| {
        let change = json!({"hold_upgrade": false});
        assert_eq!(caller(cluster, server).insist("POST", "/admin/config", Some(&change)).0, 200);
    };
    release(&cluster, away);
    release(&cluster, (leader + 2) % 3);
    // The leader names the first server that it waits for, itself before all others. So ask a follower.
    let holder = format!("{}, where `hold_upgrade` is set", cluster.voters[leader].label);
    status(&cluster, (leader + 2) % 3, "one holds", |value| {
        value["log_version"]["waits_for"] == holder
    });
    cluster.environment.retain(|(name, _)| name != "QUEUE_HOLD_UPGRADE");
    stop(&mut cluster, away);
    cluster.start(away);
    cluster.wait_ready(away);
    status(&cluster, away, "it has asked all", |value| value["log_version"]["waits_for"] == holder);
    stop(&mut cluster, away);
    let copy = files(&cluster.data_dir(away));
    release(&cluster, leader);
    status(&cluster, leader, "it has switched", |value| {
        value["log_version"]["in_force"] == state::VERSION
    });
    add(&cluster, leader, "switched", 2);
    cluster.start(away);
    await_jobs(&cluster, away, 8);
    // A follower may apply committed entries before its acknowledgement reaches the leader.
    cluster.eventually("all have acknowledged them", || {
        let (_, lease) = caller(&cluster, leader).insist("GET", "/lease/status", None);
        assert_eq!(lease["is_leader"], true, "{lease}");
        let mut followers = lease["followers"].as_array().unwrap().iter();
        followers.all(|follower| follower["match_index"] == lease["commit_index"]).then_some(())
    });

    cluster.kill(away);
    put_back(&cluster.data_dir(away), &copy);
    cluster.start(away);
    add(&cluster, away, "refilled", 2);
    await_jobs(&cluster, away, 10);
    let logs: String = (0..3).map(|server| cluster.log(server)).collect();
    assert!(logs.contains("a voter has lost log entries that it had acknowledged"), "{logs}");
    assert!(!logs.contains("different data"), "{logs}");
}

#[test]
#[ignore = "slow"]
fn a_founder_that_lost_its_disk_waits_to_be_replaced() {
    let mut closed =
        ClosedCluster::new(Cluster::stopped(Path::new(QUEUE), &[], &[]).on(Timers::Wide));
    closed.queue(0, None, &["add", "--id", "kept"]);
    closed.cluster.kill(0);
    fs::remove_dir_all(closed.cluster.data_dir(0)).unwrap();
    closed.cluster.wait_ready(1);
    closed.cluster.voters[0].is_founder = true;
    closed.cluster.start(0);
    closed.cluster.eventually("it has met the cluster", || {
        let status = String::from_utf8(closed.try_queue(0, None, &["status"]).stdout).unwrap();
        status.contains("is in a cluster already").then_some(())
    });
    closed.queue(1, None, &["replace-voter", "n1", "--timeout", "30s"]);
    closed.cluster.wait_ready(0);
    assert_eq!(closed.queue(0, None, &["count"]), "1");
}

#[test]
#[ignore = "slow"]
fn old_servers_that_return_after_a_restore_are_a_second_cluster() {
    let mut cluster = Cluster::from_three_with(Timers::Wide, &[]);
    let file = cluster.directory.path().join("last.backup").display().to_string();
    assert_eq!(queue(&cluster, 0, &["backup", &file]).0, Some(0));
    cluster.kill_all();
    fs::remove_dir_all(cluster.data_dir(0)).unwrap();
    let serve = cluster.command(0);
    let restored =
        Command::new(QUEUE).args(["restore", &file]).args(serve.get_args().skip(1)).output();
    assert!(restored.unwrap().status.success());
    cluster.start_all();
    for server in 0..3 {
        let status =
            status(&cluster, server, "it knows", |value| has_problem(value, "two_clusters", ""));
        assert!(!status["troubles"].to_string().contains("replace-voter"), "{status}");
    }
    (1..3).for_each(|server| cluster.kill(server));
    status(&cluster, 0, "it is over", |status| !has_problem(status, "two_clusters", ""));
}

#[test]
#[ignore = "slow"]
fn servers_that_all_have_new_addresses_find_each_other() {
    let mut cluster = Cluster::from_three_with(Timers::Wide, &[]);
    add(&cluster, 0, "before", 1);
    cluster.kill_all();
    let former: Vec<_> = cluster.voters.iter().map(|voter| voter.peer.clone()).collect();
    let peers: Vec<_> = (0..3).map(|_| format!("127.0.0.1:{}", free_port())).collect();
    for (voter, peer) in cluster.voters.iter_mut().zip(&peers) {
        (voter.peer, voter.join) = (peer.clone(), peers.clone());
    }
    // The second server gets a leader before it has searched for any voter.
    cluster.start(0);
    status(&cluster, 0, "it misses n2", |value| has_problem(value, "voter_lagging", "n2"));
    cluster.start(1);
    add(&cluster, 0, "after", 1);
    // It can't win an election before the configuration has the leader's new address.
    let leader = cluster.leader();
    cluster.eventually("the leader has recorded its address", || {
        cluster.log(leader).contains("the voters know this node's new address").then_some(())
    });
    // As the leader, it must search for the late server.
    let next = cluster.voters[1 - leader].label.clone();
    assert_eq!(queue(&cluster, 0, &["transfer", &next, "--timeout", "30s"]).0, Some(0));
    cluster.start(2);
    cluster.wait_ready(2);
    await_jobs(&cluster, 2, 2);
    await_voters(&cluster, 2, &["n1", "n2", "n3"]);
    for server in 0..3 {
        status(&cluster, server, "gossip has all", |status| status["alive_peers"] == 3);
    }

    // One of them moves back.
    cluster.kill(2);
    cluster.voters[2].peer.clone_from(&former[2]);
    cluster.start(2);
    change(&cluster, 0, "/cluster/add", &cluster.voter_to_add(2));
    add(&cluster, 2, "back", 1);
    for server in 0..3 {
        status(&cluster, server, "it reaches n3", |value| {
            !has_problem(value, "voter_lagging", "n3")
        });
    }
}
