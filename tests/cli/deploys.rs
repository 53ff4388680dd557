//! A script keeps to one path across deploys and crashes.

use std::fs;

use serde_json::{Value, json};

use crate::{
    clients::user_and_server,
    harness::{Server, TIMEOUT, User, until},
    steps::{add, job_when, queue, read, requests, short_proxy, until_written, worker},
    worker::WorkerProcess,
    workflows::until_shown,
};

/// Starts the job `j` with a first version of its script, which [`deploy`] replaces.
fn start(script: &str) -> (User, Server, WorkerProcess) {
    let (user, server) = user_and_server();
    add(&user, "j", 0, ());
    deploy(&user, script);
    let worker = worker(&user, &[], ". ./script");
    (user, server, worker)
}

fn deploy(user: &User, script: &str) {
    fs::rename(user.write("script.new", script), user.path("script")).unwrap();
}

/// Waits until the job sleeps, and then resumes it with this script.
#[track_caller]
fn deploy_during_sleep(user: &User, script: &str) {
    until_shown(user, "nap: sleeping");
    job_when(user, "scheduled");
    deploy(user, script);
    queue(user, "wake j");
}

/// Waits until the job is stopped, and returns what it has missed and what it wanted to start.
#[track_caller]
fn until_stopped(user: &User) -> Value {
    let mut stop = Value::Null;
    let is_stopped = until(TIMEOUT, || {
        let job: Value = serde_json::from_str(&queue(user, "get j -o json")).unwrap();
        stop = job["saved"]["stopped"].clone();
        !stop.is_null()
    });
    assert!(is_stopped, "{}", read(user, "log"));
    json!([stop["missed"], stop["call"]])
}

#[test]
fn a_refunded_order_stops_after_a_deploy_and_a_rollback_heals_it() {
    let refunds = "step C; step R; queue sleep nap 1h";
    let (user, _server, _worker) = start(refunds);
    deploy_during_sleep(&user, "trap : TERM; step C; step S || step X; touch past");
    assert_eq!(until_stopped(&user), json!(["R", "S"]));
    until_shown(&user, "an earlier run began R");
    until_written(&user, "log", "warning: job j: the workflow is stopped");

    deploy(&user, refunds);
    assert_eq!(job_when(&user, "completed")["attempt"], 1);
    assert_eq!((&*read(&user, "ran"), user.path("past").exists()), ("CR", false));
}

#[test]
#[ignore = "slow"]
fn a_stopped_job_completes_once_its_script_names_the_changed_steps() {
    let (user, _server, _worker) = start("step C; step n1; step n2; queue sleep nap 1h; step S");
    let changed = "step A; step C; queue sleep nap 1h; step S";
    deploy_during_sleep(&user, changed);
    assert_eq!(until_stopped(&user), json!(["C", "A"]));

    deploy(&user, &format!("queue changed A; {changed}"));
    queue(&user, "retry j");
    until_shown(&user, "an earlier run began n1");
    deploy(&user, &format!("queue changed A; queue changed 'n*'; {changed}"));
    job_when(&user, "completed");
    assert_eq!(read(&user, "ran"), "Cn1n2AS");
}

#[test]
#[ignore = "slow"]
fn a_script_that_skips_a_saved_step_can_neither_end_nor_restart_nor_wait() {
    for (script, call) in [
        ("echo 1", None),
        ("step C", None),
        ("step C; queue continue-as-new", None),
        ("step C; queue sleep other 0s; touch past", Some("other")),
        ("step C; queue receive other --topic t; touch past", Some("other")),
        ("step C; echo {} | queue gather other --file -; touch past", Some("other")),
    ] {
        let (user, _server, _worker) = start("step R; step C; queue sleep nap 1h");
        deploy_during_sleep(&user, script);
        assert_eq!(until_stopped(&user), json!(["R", call]), "{script}");
        until_written(&user, "log", "warning: job j: the workflow is stopped");
        assert!(!user.path("past").exists() && queue(&user, "count") == "1", "{script}");

        deploy(&user, "queue changed R C");
        job_when(&user, "completed");
    }
}

/// A step that kills the whole script after its effect, but only once.
fn crashing(flags: &str) -> String {
    format!("queue step S {flags} -- sh -c 'printf S >> ran; ! mkdir crashed || kill -9 0'")
}

#[test]
#[ignore = "slow"]
fn an_interrupted_step_counts_as_begun() {
    let ships = crashing("");
    let (user, _server, _worker) =
        start(&format!("if [ -e crashed ]; then step R; else {ships}; fi"));
    assert_eq!(until_stopped(&user), json!(["S", "R"]));
    until_shown(&user, "S: no outcome is saved");

    deploy(&user, &ships);
    job_when(&user, "completed");
    assert_eq!(read(&user, "ran"), "SS");
}

#[test]
#[ignore = "slow"]
fn an_interrupted_step_with_one_attempt_fails_the_job_until_it_is_retried() {
    let (user, _server, _worker) = start(&format!("{} || step R", crashing("--max-attempts 1")));
    assert!(job_when(&user, "failed")["error"].to_string().contains("step S was interrupted"));
    until_written(&user, "log", "shows its error");
    assert_eq!(read(&user, "ran"), "S");

    queue(&user, "retry j");
    job_when(&user, "completed");
    assert_eq!(read(&user, "ran"), "SS");
}

#[test]
#[ignore = "slow"]
fn a_step_whose_program_was_missing_is_not_interrupted() {
    let script = "program=true; mkdir once && program=./missing
        queue step a --max-attempts 1 -- $program";
    let (user, _server, _worker) = start(script);
    assert!(job_when(&user, "completed")["attempts"].to_string().contains("cannot run"));
}

#[test]
#[ignore = "slow"]
fn a_new_step_waits_until_a_parallel_branch_has_replayed() {
    let (user, server, _worker) = start("step a & step b; wait; queue sleep nap 1h");
    until_shown(&user, "nap: sleeping");
    let requested = requests(&server, "POST", "/work/proceed");
    // The gate is a running step, which keeps the held step from stopping the job.
    let script = "queue changed gate
        { queue step gate -- sh -c 'touch begun; until [ -e open ]; do sleep 0.02; done'; step b; } &
        until [ -e begun ]; do sleep 0.02; done
        step a; step c; wait";
    deploy_during_sleep(&user, script);
    assert!(until(TIMEOUT, || requests(&server, "POST", "/work/proceed") >= requested + 2));
    assert_eq!(read(&user, "ran").len(), 2);

    user.write("open", "");
    let job = job_when(&user, "completed");
    assert!(read(&user, "ran").ends_with('c') && !job.to_string().contains("stopped"), "{job}");
}

#[test]
#[ignore = "slow"]
fn parallel_branches_start_no_wrong_step_and_a_running_step_saves_before_the_stop() {
    let (user, _server, _worker) = start("step R; queue sleep nap 1h");
    // The slow step outlasts the time after which a held step stops an idle script.
    let script = "queue changed slow
        queue step slow -- sh -c 'touch begun; sleep 2; printf slow >> ran' &
        until [ -e begun ]; do sleep 0.02; done
        step S & step T & queue sleep nap 1h; wait";
    deploy_during_sleep(&user, script);
    assert_eq!(until_stopped(&user)[0], "R");
    until_shown(&user, "slow: 2 bytes");
    assert_eq!(read(&user, "ran"), "Rslow");
}

#[test]
#[ignore = "slow"]
fn a_job_is_not_stopped_while_it_has_an_unsaved_outcome() {
    let (user, server, worker_before) = start("step R; queue sleep nap 1h");
    job_when(&user, "scheduled");
    worker_before.terminate().with_code(0);
    let _worker = worker(&user, &["--addr", &short_proxy(&user, &server)], ". ./script");
    let requested = requests(&server, "POST", "/work/proceed");
    deploy_during_sleep(&user, "queue changed A; step A");
    assert!(until(TIMEOUT, || requests(&server, "POST", "/work/proceed") >= requested + 3));
    job_when(&user, "running");

    fs::remove_file(user.path("short")).unwrap();
    assert_eq!(until_stopped(&user), json!(["R", null]));
    until_shown(&user, "A: 2 bytes");
}
