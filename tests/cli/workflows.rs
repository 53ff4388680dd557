//! Scripts under `queue worker`, written as users write them.

use std::fs;

use rustix::process::Signal;
use serde_json::{Value, json};
use wire::{ApiError, Code};

use crate::{
    clients::user_and_server,
    harness::{Server, TIMEOUT, User, signal, until},
    steps::{add, job_when, proxy, queue, read, short_proxy, until_written, worker},
    worker::WorkerProcess,
};

/// `failing NAME [FLAGS]` is like `step NAME`, but exits with 42 until the file `fixed` exists.
const FAILING: &str = r#"failing() {
    queue step "$@" -- sh -c "printf $1 >> ran; [ -e fixed ] || { echo no stock >&2; exit 42; }"
}"#;

/// A server with the job `j`, whose steps get two attempts.
fn user_with_job() -> (User, Server) {
    let (user, server) = user_and_server();
    add(&user, "j", 10, ());
    (user, server)
}

fn workflow(user: &User, script: &str) -> WorkerProcess {
    worker(user, &[], &format!("{FAILING}\n{script}"))
}

#[track_caller]
pub(crate) fn until_shown(user: &User, text: &str) {
    let display = || queue(user, "get j -o table");
    assert!(until(TIMEOUT, || display().contains(text)), "{}\n{}", display(), read(user, "log"));
}

#[test]
fn a_refunded_order_ships_only_if_the_operator_forces_it() {
    let (user, _server) = user_with_job();
    let _worker = workflow(&user, "step C || exit; failing S || { code=$?; step R; exit $code; }");
    assert!(!job_when(&user, "failed")["error"].to_string().contains("queue retry"));
    until_shown(
        &user,
        "S: attempt 2, a retry replays this error: ExitCode: exit code 42: no stock",
    );
    user.write("fixed", "");
    queue(&user, "retry j");
    job_when(&user, "failed");
    assert_eq!(read(&user, "ran"), "CSSR");
    for (flag, later_steps) in [("--only=S", "R"), ("--from=S", "R"), ("--fresh", "S, R")] {
        let refusal = user.queue(&["retry", "j", flag]).stderr(4);
        assert!(refusal.contains(&format!("began: {later_steps}.")), "{refusal}");
    }
    queue(&user, "retry j --from S --force");
    job_when(&user, "completed");
    assert_eq!(read(&user, "ran"), "CSSRS");
}

#[test]
fn retry_only_repeats_one_step_and_the_job_may_skip_what_followed_it() {
    let (user, _server) = user_with_job();
    let script = "failing A --max-attempts 1 || { code=$?; step alert; }; step B; exit $code";
    let _worker = workflow(&user, script);
    job_when(&user, "failed");
    assert!(user.queue(&["retry", "j", "--only", "B"]).stderr(2).contains("failed step"));
    user.write("fixed", "");
    queue(&user, "retry j --only A --force");
    job_when(&user, "completed");
    assert_eq!(read(&user, "ran"), "AalertBA");
}

#[test]
#[ignore = "slow"]
fn an_uncaught_error_fails_the_job_at_once_and_a_retry_runs_its_step() {
    let (user, _server) = user_with_job();
    let _worker = workflow(&user, "set -e; step a; failing b --max-attempts 3; step c");
    assert_eq!(job_when(&user, "failed")["attempt"], 1);
    user.write("fixed", "");
    queue(&user, "retry j");
    job_when(&user, "completed");
    assert_eq!(read(&user, "ran"), "abbbbc");
}

#[test]
#[ignore = "slow"]
fn a_run_that_ends_before_its_saved_refund_forgets_no_error() {
    let (user, _server) = user_with_job();
    let script = "failing S || { [ -e refunded ] && exit 1; step R; touch refunded; exit 1; }";
    let _worker = workflow(&user, script);
    assert_eq!(job_when(&user, "failed")["saved"]["failed_steps"][0]["reruns"], false);
}

#[test]
#[ignore = "slow"]
fn a_reminder_precedes_an_approval() {
    let (user, _server) = user_with_job();
    let script = "queue receive first --topic yes --topic no --max 50ms ||
        { step r; queue receive second --topic yes --topic no; }";
    let _worker = workflow(&user, script);
    until_shown(&user, "second: waiting for a message (yes, no)");
    assert_eq!(queue(&user, "send j yse --key k"), "sent");
    assert_eq!(queue(&user, "send j yse --key k"), "duplicate");
    until_shown(&user, "yse: 4 bytes");
    queue(&user, "send j yes --value 7");
    assert_eq!(job_when(&user, "completed")["result"], json!({"topic": "yes", "value": 7}));
    until_shown(&user, "dropped messages");
    assert_eq!(read(&user, "ran"), "r");
}

#[test]
#[ignore = "slow"]
fn a_subscription_charges_each_month_despite_an_error_in_each() {
    let (user, _server) = user_with_job();
    let script = r#"month=$(queue checkpoint)
        queue step charge -- sh -c '! mkdir $QUEUE_RESTARTS && printf $QUEUE_RESTARTS >> ran' || exit
        [ "$month" != 3 ] || queue step quit --no-result -- queue send j cancel
        queue receive pause --topic cancel --max 10ms && exit
        queue continue-as-new --state $((${month:-0} + 1)); printf past >> ran"#;
    let _worker = workflow(&user, script);
    job_when(&user, "completed");
    assert_eq!(read(&user, "ran"), "0123");
}

#[test]
#[ignore = "slow"]
fn a_retried_step_gets_its_input_again() {
    let (user, _server) = user_and_server();
    add(&user, "j", 0, 7);
    let script = "copy() { queue step $1 -- sh -c \"cat; ! mkdir $1\"; }
        echo \"[$(copy a), $(echo 8 | copy b)]\"";
    let _worker = workflow(&user, script);
    assert_eq!(job_when(&user, "completed")["result"], json!([7, 8]));
}

#[test]
#[ignore = "slow"]
fn the_output_of_a_failed_step_is_never_the_result() {
    let (user, _server) = user_with_job();
    let _worker = workflow(&user, "echo 1; queue step a -- sh -c 'echo 2; false' || step b");
    assert_eq!(job_when(&user, "completed")["result"], 1);
}

#[test]
#[ignore = "slow"]
fn only_a_saved_error_reaches_the_script() {
    let (user, _server) = user_and_server();
    let _worker = workflow(&user, "eval \"$(jq -r .)\" || touch past");
    for (id, (call, error, attempts)) in [
        ("queue step a --max-atempts 2 -- true", "--max-attempts", 1),
        ("queue stpe a -- true", "stpe", 1),
        ("step a; step a", "already has a step", 1),
        ("queue step a -- queue sleep b 1s", "inside a step", 1),
        ("step a; queue checkpoint --set 1", "continue-as-new", 1),
        ("queue checkpoint --set 1; step a", "continue-as-new", 1),
        ("queue checkpoint --set 1; queue continue-as-new", "can't use both", 1),
        ("queue wait-for go --max 1d", "queue receive go --topic go", 1),
        ("queue receive a --topic a --timeout 9s", "--max", 1),
        ("queue sleep a 0s; queue receive a --topic a", "already has a wait", 1),
        ("queue changed $(seq 101)", "at most 100", 1),
        ("x=$(queue step a -- seq 99999)", "--no-result", 1),
        ("queue step a -- ./missing", "cannot run", 2),
        ("queue step a --config missing.toml -- true", "missing.toml", 2),
        ("queue step a -- sh -c 'kill -9 $PPID' || queue step b -- touch past", "killed", 2),
    ]
    .into_iter()
    .enumerate()
    {
        let id = id.to_string();
        add(&user, &id, 0, call);
        let job = user.queue(&["get", &id, "--wait", "-o", "json"]).with_code(7);
        let job: Value = serde_json::from_str(&job).unwrap();
        assert!(job["error"].to_string().contains(error) && job["attempt"] == attempts, "{job}");
        assert!(job["saved"]["failed_steps"].is_null() && !user.path("past").exists(), "{job}");
    }
    let error = user.queue(&["worker", "--workflow", "--post", "http://127.0.0.1:1"]).stderr(2);
    assert!(error.contains("cannot be used"), "{error}");
}

#[test]
#[ignore = "slow"]
fn background_steps_save_before_the_job_fails_and_get_no_retry() {
    let (user, _server) = user_and_server();
    add(&user, "j", 300_000, ());
    let script = r#"queue step slow -- sh -c 'touch begun; until grep -q "S. failed:" log; do sleep 0.02; done' &
        until [ -e begun ]; do sleep 0.02; done
        failing S || touch past &
        until [ -e ran ]; do sleep 0.02; done
        failing I --max-attempts 1 || step R"#;
    let _worker = workflow(&user, script);
    let job = job_when(&user, "failed");
    assert!(job["error"].to_string().contains("`wait` for its background jobs"), "{job}");
    assert_eq!(job["saved"]["steps"][1]["name"], "slow");
    until_shown(&user, "S: attempt 1, a retry replays this error");
    assert_eq!((&*read(&user, "ran"), user.path("past").exists()), ("SIR", false));
}

#[test]
#[ignore = "slow"]
fn steps_continue_and_retry_beside_a_wait() {
    let (user, _server) = user_and_server();
    add(&user, "j", 1000, ());
    let script =
        "queue receive go --topic go & step a; failing b; queue step c -- queue send j go; wait";
    let _worker = workflow(&user, script);
    job_when(&user, "completed");
    assert_eq!(read(&user, "ran"), "abb");
}

#[cfg(target_os = "linux")]
#[test]
#[ignore = "slow"]
fn a_retry_that_is_due_during_a_release_waits_for_the_next_run() {
    let (user, server) = user_and_server();
    add(&user, "j", 1500, ());
    let [pid, waits] = ["pid", "waits"].map(|name| user.path(name));
    let address = proxy(&server, move |request| {
        fs::write(&waits, "").unwrap();
        if request.contains("wake_in_ms") && !request.contains("keep_lease") {
            // Holds the release until the step waits for the lock that lets it start.
            let lock = format!("READ {} ", fs::read_to_string(&pid).unwrap());
            let is_blocked = |line: &str| line.contains("->") && line.contains(&lock);
            until(TIMEOUT, || fs::read_to_string("/proc/locks").unwrap().lines().any(is_blocked));
        }
        None
    });
    let script = format!(
        "trap : TERM
        {{ until [ -s pid ]; do sleep 0.02; done; queue receive go --topic go --addr {address}; }} &
        queue step a -- sh -c 'printf a >> ran; printf $PPID > pid; until [ -e waits ]; do sleep 0.02; done; exit 1'
        echo over > end; wait"
    );
    let _worker = workflow(&user, &script);
    until_written(&user, "end", "over");
    assert_eq!(read(&user, "ran"), "aa");

    // A receive that outlives this test would dial its port, which another test may have by then.
    queue(&user, "send j go");
    job_when(&user, "completed");
}

#[test]
#[ignore = "slow"]
fn a_step_that_is_killed_in_a_shutdown_saves_nothing() {
    for victim in ["$$", "0"] {
        let (user, _server) = user_and_server();
        queue(&user, "add --id j --max-attempts 1");
        let script = format!(
            "trap : TERM
            queue step a -- sh -c 'echo a > ran; until grep -q \"no new\" log; do sleep 0.02; done; kill {victim}'
            touch past"
        );
        let worker = workflow(&user, &script);
        until_written(&user, "ran", "a");
        signal(worker.child.as_ref().unwrap(), Signal::TERM);
        let saved = &job_when(&user, "pending")["saved"];
        assert!(saved["steps"] == json!([]) && saved["failed_steps"].is_null(), "{saved}");
        assert!(!user.path("past").exists());
    }
}

#[test]
#[ignore = "slow"]
fn a_step_saves_nothing_if_the_step_that_feeds_it_is_killed() {
    let (user, _server) = user_with_job();
    let script = "mkfifo begun
        { queue step a -- sh -c 'cat begun; mkdir killed && kill -9 $PPID; echo 7'; true; } |
        queue step b -- sh -c ': > begun; cat'";
    let _worker = workflow(&user, script);
    assert_eq!(job_when(&user, "completed")["result"], 7);
}

#[test]
#[ignore = "slow"]
fn a_server_outlives_the_step_that_starts_it() {
    let (user, _server) = user_with_job();
    let script = "mkfifo in out
        queue step serve -- sh -c '{ cat in; echo log; echo log >&2; echo 7 > out; } &'
        echo > in; cat out";
    let _worker = workflow(&user, script);
    assert_eq!(job_when(&user, "completed")["result"], 7);
}

#[test]
#[ignore = "slow"]
fn unsaved_outcomes_are_saved_before_a_release_or_else_fail_the_job() {
    let (user, server) = user_with_job();
    let script = "failing S --max-attempts 1 || step R; queue sleep nap 10ms
        mkdir crashed && kill -9 $$; step z; queue receive go --topic go";
    let flags = ["--addr", &short_proxy(&user, &server)];
    let _worker = worker(&user, &flags, &format!("{FAILING}\n{script}"));
    assert_eq!(job_when(&user, "failed")["attempt"], 1);
    assert!(user.queue(&["retry", "--queue", "default"]).stderr(0).contains("unsaved steps"));
    queue(&user, "retry j --fresh --force");
    until_shown(&user, "go: waiting");
    fs::remove_file(user.path("short")).unwrap();
    job_when(&user, "scheduled");
    queue(&user, "send j go");
    job_when(&user, "completed");
    assert_eq!(read(&user, "ran"), "SRSRz");
}

#[test]
#[ignore = "slow"]
fn a_workflow_does_not_start_if_its_steps_cannot_be_read() {
    let (user, server) = user_with_job();
    let earlier = workflow(&user, "queue sleep nap 1h");
    job_when(&user, "scheduled");
    earlier.terminate().with_code(0);
    queue(&user, "wake j");
    let address = proxy(&server, |request| {
        request.contains("workflow=true").then(|| ApiError::new(Code::Forbidden, "No."))
    });
    let _worker = worker(&user, &["--addr", &address], "touch ran");
    until_written(&user, "log", "can't read the job's saved steps");
    job_when(&user, "scheduled");
    assert!(!user.path("ran").exists());
}

#[test]
#[ignore = "slow"]
fn a_retry_keeps_an_error_whose_empty_output_another_step_has_read() {
    let (user, _server) = user_with_job();
    let script = "mkfifo begun
        queue step dump --max-attempts 1 -- sh -c 'cat begun; exit 42' | queue step upload -- sh -c ': > begun; cat'
        exit 42";
    let _worker = workflow(&user, script);
    assert_eq!(job_when(&user, "failed")["saved"]["failed_steps"][0]["reruns"], false);
    queue(&user, "retry j");
    assert_eq!(job_when(&user, "failed")["saved"]["failed_steps"][0]["reruns"], false);
}

#[test]
#[ignore = "slow"]
fn a_step_that_has_lost_its_input_fails_the_attempt_in_a_shortage() {
    for (before, ran) in [("true", "7"), ("step a", "a7")] {
        let (user, server) = user_and_server();
        queue(&user, "add --id j --max-attempts 1 --payload 7");
        let script = format!(
            "{before}; queue step b --max-attempts 2 -- sh -c 'cat >> ran; false' || step c"
        );
        let _worker = worker(&user, &["--addr", &short_proxy(&user, &server)], &script);
        assert!(job_when(&user, "failed")["attempts"].to_string().contains("stdin is gone"));
        assert_eq!(read(&user, "ran"), ran);
    }
}

#[test]
#[ignore = "slow"]
fn a_wait_keeps_the_job_while_another_branch_reads_the_state() {
    let (user, server) = user_with_job();
    let [reading, waited] = ["reading", "waited"].map(|name| user.path(name));
    let address = proxy(&server, move |request| {
        if request.starts_with("POST /work/wait") {
            fs::write(&waited, request).unwrap();
        } else if request.starts_with("GET /work/saved") && !request.contains("name=") {
            fs::write(&reading, "").unwrap();
            until(TIMEOUT, || waited.exists());
        }
        None
    });
    let script = format!(
        "{{ queue checkpoint --addr {address}; queue step a -- queue send j go; }} &
        until [ -e reading ]; do sleep 0.02; done; queue receive go --topic go --addr {address}; wait"
    );
    let _worker = workflow(&user, &script);
    job_when(&user, "completed");
}
