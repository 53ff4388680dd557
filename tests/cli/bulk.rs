//! What an operator does to many jobs, found by what has become of them.

use std::process::Stdio;

use serde_json::Value;

use crate::{
    harness::{Server, TIMEOUT, User, finish, until},
    worker::WorkerProcess,
};

/// A server with 200 dead letters in `mail`, 160 of them of one error, as a `queue worker` left them.
fn after_a_bad_night() -> (User, Server) {
    let mut user = User::new();
    let server = Server::start(&user, &user.path("data"));
    user.set("QUEUE_ADDR", &server.address);
    user.set("USER", "alice");
    let line =
        |nth: u32| format!("{{\"queue\": \"mail\", \"payload\": {nth}, \"max_attempts\": 1}}\n");
    let file = user.write("jobs.ndjson", &(1..=200).map(line).collect::<String>());
    user.queue(&["add", "--file", &file, "--import-id", "j", "--in-flight", "1"]).with_code(0);
    let script = r#"read n || true; if [ "$n" -le 160 ]; then
        echo "connection $n to 10.0.0.$n refused after 30 s" >&2; else echo "no template $n" >&2; fi; exit 1"#;
    let words = [
        "worker",
        "mail",
        "--no-gossip",
        "--slots",
        "8",
        "--worker",
        "w1",
        "--",
        "sh",
        "-c",
        script,
    ];
    let child = user.command(&words).stderr(Stdio::null()).spawn().unwrap();
    let worker = WorkerProcess { child: Some(child) };
    let failed = || user.queue(&["count", "mail", "--state", "failed"]).with_code(0) == "200";
    assert!(until(TIMEOUT, failed), "all have failed");
    worker.terminate().with_code(0);
    (user, server)
}

#[test]
#[ignore = "slow"]
fn the_newest_failures_are_found_and_retried_by_their_ids() {
    let (user, _server) = after_a_bad_night();
    let status = user.queue(&["status", "-o", "table"]).with_code(0);
    assert!(status.contains("200 jobs of queue mail have failed since 2"), "{status}");
    assert!(status.contains("1 voter, alive."), "{status}");
    let errors = user.queue(&["errors", "-o", "table"]).with_code(0);
    assert!(errors.contains("QUEUES") && errors.contains(" mail "), "{errors}");
    assert_eq!(user.queue(&["list", "--newest", "--limit", "2"]).with_code(0), "j-200\nj-199");
    let brief = user.queue(&["list", "--brief", "--limit", "1", "-o", "jsonl"]).with_code(0);
    assert!(brief.contains("\"j-1\"") && !brief.contains("payload"), "{brief}");
    assert_eq!(user.queue(&["retry", "j-1", "j-2", "--dry-run"]).with_code(0), "2");
    assert_eq!(user.queue(&["retry", "j-1", "j-2", "j-3", "j-3"]).with_code(0), "3");
    assert_eq!(user.queue(&["move", "--to", "later", "j-1", "j-2"]).with_code(0), "2");
    assert_eq!(user.queue(&["cancel", "j-1", "j-2"]).with_code(0), "2");
    // More ids than one request takes.
    let ids: Vec<String> =
        (1..=1100).filter(|nth| *nth != 200).map(|nth| format!("j-{nth}")).collect();
    let words: Vec<&str> = ["discard"].into_iter().chain(ids.iter().map(String::as_str)).collect();
    assert_eq!(user.queue(&words).with_code(4), "198");
    let counts = user.queue(&["count", "--by", "state"]).with_code(0);
    assert_eq!(counts, "pending 1\nfailed 1");
}

#[test]
#[ignore = "slow"]
fn the_jobs_of_one_error_are_retried_by_one_command() {
    let (user, _server) = after_a_bad_night();
    let errors = user.queue(&["errors", "mail"]).with_code(0);
    let groups: Vec<Vec<&str>> = errors.lines().map(|line| line.splitn(3, ' ').collect()).collect();
    assert_eq!((groups[0][1], groups[1][1]), ("160", "40"), "{errors}");
    let dry = user.queue(&["retry", "--error-group", groups[0][0], "--all", "--dry-run"]);
    assert_eq!(dry.with_code(0), "160");
    assert_eq!(user.queue(&["retry", "--error", "REFUSED", "--limit", "10"]).with_code(0), "10");
    let rest = user.queue(&["retry", "--error-group", groups[0][0], "--all", "-o", "json"]);
    let rest: Value = serde_json::from_str(&rest.with_code(0)).unwrap();
    assert_eq!((&rest["status"], &rest["count"]), (&"retried".into(), &150.into()));
    assert_eq!(user.queue(&["count", "--state", "failed"]).with_code(0), "40");
    let moved =
        user.queue(&["move", "--to", "later", "--state", "pending", "--queue", "mail", "--all"]);
    assert_eq!(moved.with_code(0), "160");
    assert_eq!(user.queue(&["cancel", "--queue", "later", "--all"]).with_code(0), "160");
    assert_eq!(user.queue(&["discard", "--worker", "w1", "--all"]).with_code(0), "40");
    let job: Value =
        serde_json::from_str(&user.queue(&["get", "j-7", "-o", "json"]).with_code(0)).unwrap();
    assert_eq!(
        (&job["changes"][0]["by"], &job["changes"][0]["queue"]),
        (&"alice".into(), &"mail".into())
    );
}

// Situation: more jobs than one request takes. Claim: all of them are done, and a table says how many.
#[test]
#[ignore = "slow"]
fn thousands_are_done_round_by_round() {
    let mut user = User::new();
    let server = Server::start(&user, &user.path("data"));
    user.set("QUEUE_ADDR", &server.address);
    let file = user.write("jobs.ndjson", &"{\"a\": 1}\n".repeat(2500));
    user.queue(&["add", "--file", &file]).with_code(0);
    let dry = user.queue(&["change", "--type", "default", "--priority", "7", "--all", "--dry-run"]);
    assert_eq!(dry.with_code(0), "2500");
    let some = user.queue(&["cancel", "--type", "default", "--limit", "100"]);
    assert!(some.stderr.contains("--all"), "{}", some.stderr);
    assert_eq!(some.with_code(0), "100");
    let rest = user.queue(&["cancel", "--added-since", "1h", "--all", "-o", "table"]).with_code(0);
    assert_eq!(rest.trim(), "2400 jobs cancelled");
}

#[test]
#[ignore = "slow"]
fn the_output_of_a_command_is_followed_while_it_runs() {
    let mut user = User::new();
    let server = Server::start(&user, &user.path("data"));
    user.set("QUEUE_ADDR", &server.address);
    user.queue(&["add", "--id", "a"]).with_code(0);
    // It ends when its first line was seen from outside.
    let seen = user.path("seen").display().to_string();
    let script = r#"echo one; echo two >&2; until [ -e "$0" ]; do sleep 0.1; done; echo three"#;
    let words = ["worker", "--no-gossip", "--", "sh", "-c", script, &seen];
    let child = user.command(&words).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    let worker = WorkerProcess { child: Some(child) };
    let follower = user.command(&["logs", "a", "-f"]).spawn().unwrap();
    // What came through two pipes may have changed places.
    let has_both =
        |text: &str| ["one", "two"].iter().all(|line| text.lines().any(|text| text == *line));
    let is_there = || has_both(&user.queue(&["logs", "a"]).stdout);
    assert!(until(TIMEOUT, is_there), "it is in the job while the command runs");
    user.write("seen", "");
    let printed = finish(follower).with_code(0);
    assert!(has_both(&printed) && printed.ends_with("three"), "{printed}");
    worker.terminate().with_code(0);
}

#[test]
#[ignore = "slow"]
fn more_than_a_hundred_matching_jobs_require_a_limit() {
    let (user, _server) = after_a_bad_night();
    let count = |state| user.queue(&["count", "mail", "--state", state]).with_code(0);

    for verb in ["retry", "discard"] {
        assert!(user.queue(&[verb, "--queue", "mail"]).stderr(2).contains("--all"));
        assert!(user.queue(&[verb, "--error", "refused"]).stderr(2).contains("--all"));
    }
    assert_eq!(count("failed"), "200");

    user.queue(&["retry", "--queue", "mail", "--all"]).with_code(0);
    user.queue(&["cancel", "--queue", "mail"]).with_code(2);
    assert_eq!(count("pending"), "200");

    user.queue(&["cancel", "--queue", "mail", "--limit", "150"]).with_code(0);
    user.queue(&["cancel", "--queue", "mail"]).with_code(0);
    assert_eq!(count("cancelled"), "200");
}

#[test]
#[ignore = "slow"]
fn a_retry_of_a_queue_fails_when_the_queue_is_full() {
    let (user, _server) = after_a_bad_night();
    user.queue(&["set-queue", "mail", "--max-jobs", "3"]).with_code(0);

    let first = user.queue(&["retry", "--queue", "mail", "--all"]);
    assert!(first.stderr.contains("stopped: queue mail is full"), "{}", first.stderr);
    assert_eq!(first.with_code(5).lines().count(), 3);
    assert_eq!(user.queue(&["retry", "--queue", "mail", "--limit", "2"]).with_code(5), "");

    user.queue(&["set-queue", "mail", "--max-jobs", "none"]).with_code(0);
    assert_eq!(
        user.queue(&["retry", "--queue", "mail", "--all"]).with_code(0).lines().count(),
        197
    );
}
