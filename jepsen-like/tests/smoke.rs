//! The commands against real processes, for a few seconds each: that they run to their end, tell what
//! they saw as JSON, show that their fault was in force, and leave nothing behind.
//!
//! What they measure is not asserted: a machine that tests something else beside it proves nothing.

// These tests need `/proc` and namespaces.
#![cfg(target_os = "linux")]
#![expect(clippy::unwrap_used, reason = "a test that cannot go on should stop where it is")]

use std::{
    fs,
    path::Path,
    process::{Command, Output},
};

use serde_json::Value;

/// `jepsen-like` on the `queue` beside it, with its directories and what it leaves behind below `folder`. A run of all
/// tests has built that one; where it is missing the harness builds it.
fn run(folder: &Path, arguments: &[&str]) -> Output {
    let program = Path::new(env!("CARGO_BIN_EXE_jepsen-like"));
    let data = folder.join("data");
    fs::create_dir(&data).unwrap();
    let mut command = Command::new(program);
    command.args(arguments).args(["-o", "json", "--dir"]).arg(data);
    command.arg("--store").arg(folder.join("store"));
    let queue = program.with_file_name("queue");
    if queue.exists() {
        command.arg("--queue-bin").arg(queue);
    }
    command.output().expect("the harness starts")
}

/// Runs `failover` with a slow writer. At the default rate, a debug build needs most of two cores, so only the nightly run uses that,
/// with one test at a time.
fn kill_leader(folder: &Path, arguments: &[&str]) -> Output {
    let every = std::env::var("FAILOVER_WRITE_EVERY").unwrap_or_else(|_| "100".to_owned());
    let common = ["failover", "--fault", "kill", "--gap-goal", "none", "--write-every", &every];
    run(folder, &[&common, arguments].concat())
}

fn report(output: &Output) -> Value {
    serde_json::from_slice(&output.stdout)
        .unwrap_or_else(|error| panic!("{error}: {}", String::from_utf8_lossy(&output.stderr)))
}

/// No data directory is left below `folder`.
fn assert_nothing_is_left(folder: &Path) {
    let data = fs::read_dir(folder.join("data")).unwrap();
    let left: Vec<_> = data.map(|entry| entry.unwrap().path()).collect();
    assert!(left.is_empty(), "{left:?}");
}

/// The verdict on the check of this name.
fn verdict<'a>(report: &'a Value, what: &str) -> &'a str {
    let checks = report["checks"].as_array().expect("a report has checks");
    let check = checks.iter().find(|check| check["what"] == what);
    let verdict = check.and_then(|check| check["verdict"].as_str());
    verdict.unwrap_or_else(|| panic!("no check {what:?} in {report:#}"))
}

#[test]
#[ignore = "slow"]
fn a_leader_is_killed_twice_and_both_times_there_is_another() {
    let folder = tempfile::tempdir().unwrap();
    let output = kill_leader(folder.path(), &["--trials", "2"]);
    let report = report(&output);
    let trials = report["rows"][0]["trials"].as_array().expect("a row has trials");
    assert_eq!(trials.len(), 2, "{report:#}");
    for trial in trials {
        // Void: the machine was so busy that the writer came too late to have seen a gap.
        let outcome = trial["outcome"]["outcome"].as_str().expect("a trial has an outcome");
        assert!(matches!(outcome, "measured" | "void"), "{trial:#}");
        assert_ne!(trial["successor"], trial["node"], "{trial:#}");
        assert!(trial["gap_ms"].as_f64().is_some_and(|gap| gap > 0.0), "{trial:#}");
    }
    assert!(matches!(output.status.code(), Some(0 | 2)), "{:?}", output.status);
    assert_nothing_is_left(folder.path());
}

#[test]
#[ignore = "slow"]
fn a_killed_leader_is_replaced_while_dns_is_slow_or_down() {
    let folder = tempfile::tempdir().unwrap();
    let output = kill_leader(folder.path(), &["--dns", "slow,down", "--trials", "1"]);
    if output.status.code() == Some(254) {
        let complaint = String::from_utf8_lossy(&output.stderr);
        assert!(complaint.contains("a network for each node needs"), "{complaint}");
        return;
    }
    let report = report(&output);
    for (index, dns) in ["slow", "down"].into_iter().enumerate() {
        let row = &report["rows"][index];
        assert_eq!(row["dns"], dns, "{report:#}");
        let trial = &row["trials"][0];
        assert!(trial["successor"].is_string(), "{trial:#}");
        assert_ne!(trial["successor"], trial["node"], "{trial:#}");
        assert_ne!(trial["outcome"]["why"], "no DNS query arrived", "{trial:#}");
    }
    // Unknown: the machine was so busy that a trial is void.
    assert!(matches!(output.status.code(), Some(0 | 2)), "{report:#}");
    assert_nothing_is_left(folder.path());
}

#[test]
#[ignore = "slow"]
fn a_pair_of_followers_is_refused_and_both_went_on_trying() {
    let folder = tempfile::tempdir().unwrap();
    let output = run(folder.path(), &["refuse-pair", "--pair", "followers", "--minutes", "0.05"]);
    if output.status.code() == Some(254) {
        let complaint = String::from_utf8_lossy(&output.stderr);
        assert!(complaint.contains("a network for each node needs"), "{complaint}");
        return;
    }
    let report = report(&output);
    assert_eq!(verdict(&report, "segments refused"), "met", "{report:#}");
    assert_eq!(verdict(&report, "voters"), "met", "{report:#}");
    assert_eq!(verdict(&report, "looks at the nodes"), "met", "{report:#}");
    assert!(report["seconds"].as_f64().is_some_and(|seconds| seconds >= 3.0), "{report:#}");
    assert_nothing_is_left(folder.path());
}

#[test]
#[ignore = "slow"]
fn keys_and_shares_are_judged_after_a_kill() {
    let folder = tempfile::tempdir().unwrap();
    let arguments = "keys-and-shares --kills 1 --callers 4 --keys 3 --adds 40 --key-workers 0 --shares 8 \
                     --share-workers 2 --share-rate 2";
    let output = run(folder.path(), &arguments.split_whitespace().collect::<Vec<_>>());
    let report = report(&output);
    assert_eq!(verdict(&report, "leaders killed"), "met", "{report:#}");
    let promises = report["promises"].as_array().unwrap();
    let promise = |id: &str| promises.iter().find(|promise| promise["id"] == id).unwrap();
    for jobs in ["jobs with skip", "jobs with follow", "jobs with replace"] {
        assert!(matches!(promise("S27")["counts"][jobs].as_u64(), Some(1..=3)), "{report:#}");
    }
    assert!(promise("S28")["counts"]["grants"].as_u64() >= Some(5), "{report:#}");
    // Unknown: by chance no worker paused a share.
    assert!(matches!(output.status.code(), Some(0 | 2)), "{report:#}");
    assert_nothing_is_left(folder.path());
}
