//! `queue bench` on voters of its own.

use rustix::process::Signal;
use serde_json::Value;

use crate::harness::{Server, TIMEOUT, User, finish, signal, until};

/// Situation: three voters that it starts itself. Claim: it says how fast they were, every job that it added is done,
/// and nothing of it is left.
#[test]
#[ignore = "slow"]
fn bench_measures_voters_of_its_own_and_leaves_nothing_behind() {
    let user = User::new();
    let words =
        ["bench", "--spawn", "3", "--duration", "1s", "--producers", "4", "--consumers", "4"];
    let message = user.queue(&[&words[..], &["-o", "json"]].concat()).with_code(0);
    let measured: Value = serde_json::from_str(&message).unwrap();
    assert!(measured["added"].as_u64() > Some(0), "{measured}");
    assert_eq!(measured["added"], measured["completed"], "{measured}");
    assert_eq!(measured["latency_us"]["add_to_claimed"]["count"], measured["completed"]);
    for spent in ["cpu_us_per_job", "log_syncs_per_job", "log_bytes_per_job", "requests_per_entry"]
    {
        assert!(measured[spent].as_f64() > Some(0.0), "{spent}: {measured}");
    }
    let left: Vec<_> = std::fs::read_dir(user.home.path()).unwrap().flatten().collect();
    assert!(left.is_empty(), "{left:?}");
}

#[test]
#[ignore = "slow"]
fn bench_drains_what_it_filled_in_batches() {
    let user = User::new();
    let words =
        ["bench", "drain", "--spawn", "1", "--jobs", "2500", "--batch", "100", "-o", "json"];
    let measured: Value = serde_json::from_str(&user.queue(&words).with_code(0)).unwrap();
    assert_eq!(measured["completed"], 2500, "{measured}");
    assert_eq!(measured["added"], 0, "what was there before is no part of it");
}

// Situation: a bench on somebody's server is told to end in the middle. Claim: its queue goes, with what was in it.
#[test]
fn a_bench_that_is_told_to_end_removes_its_queue() {
    let mut user = User::new();
    let server = Server::start(&user, &user.path("data"));
    user.set("QUEUE_ADDR", &server.address);
    let queues = || user.queue(&["queues"]).with_code(0);
    for signal_sent in [Signal::INT, Signal::TERM] {
        let bench = user.command(&["bench", "--duration", "1h"]).spawn().unwrap();
        assert!(until(TIMEOUT, || !queues().is_empty()), "it has a queue");
        signal(&bench, signal_sent);
        finish(bench).with_code(130);
        assert_eq!(queues(), "");
    }
}
