//! The client verbs against a single voter, mostly a closed one.

use std::process::Stdio;

use serde_json::Value;

use crate::{
    closed::ClosedServer,
    harness::{Server, TIMEOUT, User, finish, two_ports, until},
};

/// A user whose commands find an open server.
pub(crate) fn user_and_server() -> (User, Server) {
    let mut user = User::new();
    let server = Server::start(&user, &user.path("data"));
    user.set("QUEUE_ADDR", &server.address);
    (user, server)
}

#[test]
fn a_job_goes_from_add_to_completed() {
    let (user, _server) = ClosedServer::start();
    assert_eq!(user.queue(&["leader"]).with_code(0), "n1");
    let id = user.queue(&["add", "mail", "--payload", "{\"to\": \"a\"}"]).with_code(0);
    assert_eq!(id.len(), 26, "{id}");
    let claimed = user.queue(&["claim", "mail", "--worker", "w1"]).with_code(0);
    let (claimed_id, token) = claimed.split_once(' ').unwrap();
    assert_eq!(claimed_id, id);
    assert_eq!(user.queue(&["claim", "--worker", "w1"]).with_code(8), "", "nothing is left");
    let held = ["--token", token];
    assert_eq!(user.queue(&[&["heartbeat", &id], &held[..]].concat()).with_code(0), "extended");
    let complete = [&["complete", &id, "--result", "{\"ok\":true}"], &held[..]].concat();
    assert_eq!(user.queue(&complete).with_code(0), "completed");
    assert_eq!(user.queue(&complete).with_code(0), "completed", "repeating it is safe");
    assert_eq!(user.queue(&["get", &id]).with_code(0), format!("{id} completed"));
    let job: Value =
        serde_json::from_str(&user.queue(&["get", &id, "-o", "json"]).with_code(0)).unwrap();
    assert_eq!(job["payload"]["to"], "a");
    assert_eq!(job["result"]["ok"], true);
    let status = user.queue(&["status"]).with_code(0);
    assert!(status.contains("leader n1") && status.contains("completed 1"), "{status}");
}

#[test]
#[ignore = "slow"]
fn fail_release_and_cancel_do_what_they_say() {
    let (user, _server) = ClosedServer::start();
    user.queue(&["add", "--id", "a", "--max-attempts", "2"]).with_code(0);
    let claim = || {
        let line = user.queue(&["claim", "--worker", "w", "--wait", "10s"]).with_code(0);
        line.split_once(' ').unwrap().1.to_owned()
    };
    let token = claim();
    assert_eq!(user.queue(&["release", "a", "--token", &token]).with_code(0), "released");
    let token = claim();
    let fail = ["fail", "a", "--error", "boom", "--retry-in", "1ms", "--token", &token];
    assert_eq!(user.queue(&fail).with_code(0), "retrying");
    let token = claim();
    let fail = ["fail", "a", "--error", "boom", "--no-retry", "--token", &token];
    assert_eq!(user.queue(&fail).with_code(0), "failed");
    assert!(user.queue(&["get", "a", "-o", "table"]).with_code(0).contains("boom"));
    user.queue(&["get", "a", "--wait"]).with_code(7);
    user.queue(&["add", "--id", "b"]).with_code(0);
    assert_eq!(user.queue(&["cancel", "b"]).with_code(0), "cancelled");
    user.queue(&["claim", "--worker", "w"]).with_code(8);
}

#[test]
#[ignore = "slow"]
fn a_job_added_after_others_is_handed_out_when_they_have_completed() {
    let (user, _server) = ClosedServer::start();
    for words in
        [&["--id", "a"][..], &["--id", "b"], &["--id", "c", "--after", "a", "--after", "b"]]
    {
        user.queue(&[&["add"], words].concat()).with_code(0);
    }
    assert_eq!(user.queue(&["get", "c"]).with_code(0), "c blocked");
    let held = user.queue(&["claim", "--worker", "w", "--max", "9"]).with_code(0);
    let held: Vec<_> = held.lines().map(|line| line.split_once(' ').unwrap()).collect();
    assert_eq!(held.iter().map(|(id, _)| *id).collect::<Vec<_>>(), ["a", "b"]);
    for (id, token) in held {
        user.queue(&["complete", id, "--token", token]).with_code(0);
    }
    let next = user.queue(&["claim", "--worker", "w"]).with_code(0);
    assert!(next.starts_with("c "), "{next}");
    let stderr = user.queue(&["add", "--after", "nowhere"]).stderr(2);
    assert!(stderr.contains("nowhere"), "{stderr}");
}

#[test]
#[ignore = "slow"]
fn one_job_of_a_group_is_held_at_a_time() {
    let (user, _server) = ClosedServer::start();
    for id in ["a", "b"] {
        user.queue(&["add", "--id", id, "--group", "disk"]).with_code(0);
    }
    let claim = ["claim", "--worker", "w", "--max", "9"];
    let held = user.queue(&claim).with_code(0);
    let token = held.strip_prefix("a ").expect("the older one, alone");
    user.queue(&claim).with_code(8);
    user.queue(&["complete", "a", "--token", token]).with_code(0);
    assert!(user.queue(&claim).with_code(0).starts_with("b "));
}

#[test]
#[ignore = "slow"]
fn a_job_that_nobody_claims_in_time_expires() {
    let (user, _server) = ClosedServer::start();
    user.queue(&["add", "--id", "a", "--expires-in", "50ms"]).with_code(0);
    assert_eq!(user.queue(&["get", "a", "--wait=20s"]).with_code(7), "a expired");
    user.queue(&["claim", "--worker", "w"]).with_code(8);
}

#[test]
#[ignore = "slow"]
fn a_conflict_and_a_missing_job_have_their_own_codes() {
    let (user, _server) = ClosedServer::start();
    user.queue(&["add", "--id", "a"]).with_code(0);
    user.queue(&["claim", "--worker", "w1"]).with_code(0);
    let stderr = user.queue(&["complete", "a", "--token", "1"]).stderr(4);
    assert!(stderr.contains("stale_token") && stderr.contains("w1"), "{stderr}");
    assert_eq!(stderr.lines().count(), 1, "{stderr}");
    let stderr = user.queue(&["get", "nowhere", "-o", "json"]).stderr(3);
    let error: Value = serde_json::from_str(&stderr).unwrap();
    assert_eq!((&error["code"], &error["applied"]), (&"not_found".into(), &"no".into()));
    let other = ["add", "--id", "a", "--payload", "7"];
    assert!(user.queue(&other).stderr(4).contains("id_conflict"));
    assert_eq!(user.queue(&["add", "--id", "a"]).with_code(0), "a", "adding it again is safe");
    assert_eq!(user.queue(&["heartbeat", "a", "--token", "1"]).with_code(4), "lost");
}

#[test]
#[ignore = "slow"]
fn waiting_ends_when_the_job_does() {
    let (user, _server) = ClosedServer::start();
    let waiting = user.command(&["add", "--id", "a", "--wait"]).spawn().unwrap();
    let claimed = user.queue(&["claim", "--worker", "w", "--wait", "20s"]).with_code(0);
    let token = claimed.split_once(' ').unwrap().1;
    user.queue(&["complete", "a", "--token", token]).with_code(0);
    assert_eq!(finish(waiting).with_code(0), "a completed");
    user.queue(&["add", "--id", "b", "--wait=50ms"]).with_code(5);
    assert_eq!(user.queue(&["get", "b"]).with_code(0), "b pending", "it is still to be done");
}

#[test]
#[ignore = "slow"]
fn many_jobs_are_claimed_at_once_and_printed_in_every_format() {
    let (user, _server) = ClosedServer::start();
    for id in ["a", "b", "c"] {
        user.queue(&["add", "--id", id]).with_code(0);
    }
    let claim = ["claim", "--worker", "w", "--max", "2"];
    let plain = user.queue(&claim).with_code(0);
    let ids: Vec<_> = plain.lines().filter_map(|line| line.split(' ').next()).collect();
    assert_eq!(ids, ["a", "b"]);
    let jsonl = user.queue(&[&claim[..], &["-o", "jsonl"]].concat()).with_code(0);
    let job: Value = serde_json::from_str(&jsonl).unwrap();
    assert_eq!(job["work_id"], "c");
    let table = user.queue(&[&claim[..], &["-o", "table"]].concat()).with_code(8);
    assert_eq!(table.trim(), "no work available");
}

#[test]
#[ignore = "slow"]
fn no_server_is_worth_a_retry_and_the_next_address_is_tried() {
    let (mut user, server) = ClosedServer::start();
    let nobody = format!("http://127.0.0.1:{}", two_ports());
    let stderr = user.queue(&["leader", "--addr", &nobody, "-o", "json"]).stderr(5);
    let error: Value = serde_json::from_str(&stderr).unwrap();
    assert_eq!((&error["code"], &error["applied"]), (&"unreachable".into(), &"no".into()));
    user.set("QUEUE_ADDR", &format!("{nobody},{}", server.address()));
    assert_eq!(user.queue(&["add", "--id", "a"]).with_code(0), "a");
}

// Situation: the first address is a node in no cluster, as after its directory was wiped. Claim: it hides
// nothing that the next one knows.
#[test]
#[ignore = "slow"]
fn a_node_without_a_leader_is_passed_over_for_one_that_knows() {
    let (user, server) = user_and_server();
    let port = two_ports();
    let (listen, nobody) = (format!("127.0.0.1:{port}"), format!("127.0.0.1:{}", two_ports()));
    let data_dir = user.path("alone").display().to_string();
    let words = ["serve", "--listen", &listen, "--data-dir", &data_dir, "--node-id", "n2"];
    let expects = ["--bootstrap-expect", "2", "--join", &nobody];
    let alone = Server::spawn(&user, port, &[&words[..], &expects].concat());
    let requested = ["status", "--addr", &alone.address];
    let mut message = String::new();
    assert!(until(TIMEOUT, || {
        let status = user.queue(&requested);
        message = status.stdout;
        status.code == Some(0)
    }));
    assert!(message.contains("leader nobody"), "{message}");
    user.queue(&["leader", "--addr", &alone.address]).with_code(5);
    let both = format!("{},{}", alone.address, server.address);
    assert_eq!(user.queue(&["leader", "--addr", &both]).with_code(0), "n1");
    assert!(user.queue(&["status", "--addr", &both]).with_code(0).contains("leader n1"));

    // `--check` doesn't pass over it, wherever it is in the list.
    let check =
        |addresses: &[&str]| user.queue(&["status", "--check", "--addr", &addresses.join(",")]);
    let failed = check(&[&server.address, &alone.address]);
    assert!(failed.stderr.starts_with("error: n2 reports no_cluster: "), "{failed:?}");
    assert!(failed.with_code(1).starts_with("node n2"));
    let passed = check(&[&nobody, &server.address]);
    assert!(passed.stderr.starts_with("warning: can't connect to"), "{passed:?}");
    assert!(passed.with_code(0).starts_with("node n1"));
    check(&[&nobody, &nobody]).stderr(5);
}

#[test]
#[ignore = "slow"]
fn the_clients_configuration_file_is_found_and_flags_beat_it() {
    let (user, server) = {
        let user = User::new();
        let server = Server::start(&user, &user.path("data"));
        (user, server)
    };
    std::fs::create_dir_all(user.path(".config/queue")).unwrap();
    let file = format!("addr = \"{}\"\noutput = \"json\"\n", server.address);
    user.write(".config/queue/config.toml", &file);
    let response: Value = serde_json::from_str(&user.queue(&["leader"]).with_code(0)).unwrap();
    assert_eq!(response["leader_id"], "n1");
    assert_eq!(user.queue(&["leader", "-o", "plain"]).with_code(0), "n1");
    user.write(".config/queue/config.toml", "adr = \"x\"\n");
    let stderr = user.queue(&["leader"]).stderr(2);
    assert!(stderr.contains("adr: unknown key"), "{stderr}");
}

#[test]
#[ignore = "slow"]
fn a_wrong_command_line_is_usage_with_a_hint_and_sends_nothing() {
    let user = User::new();
    for (words, hint) in [
        (&["add", "--priorty", "3"][..], "--priority"),
        (&["clam"], "claim"),
        (&["add", "--payload", "hello"], "is not JSON"),
        (&["add", "--delay", "5"], "5s"),
        (&["complete", "a"], "TOKEN is missing"),
        (&["leader", "--timeout", "9"], "has no unit"),
    ] {
        let stderr = user.queue(words).stderr(2);
        assert!(stderr.contains(hint), "{words:?}: {stderr}");
    }
    let stderr = user.queue(&["add", "--priorty", "3", "-o", "json"]).stderr(2);
    assert_eq!(serde_json::from_str::<Value>(&stderr).unwrap()["code"], "usage");
}

#[test]
fn help_is_short_and_shows_examples() {
    let user = User::new();
    let help = user.queue(&["-h"]).with_code(0);
    assert!(help.contains("queue add mail") && help.contains("Exit codes"), "{help}");
    assert!(help.lines().count() <= 99, "{} lines", help.lines().count());
    let version = user.queue(&["--version"]).with_code(0);
    assert!(version.starts_with("queue ") && version.contains("log version"), "{version}");
}

#[test]
#[ignore = "slow"]
fn a_reader_that_goes_away_is_no_panic() {
    let (user, _server) = user_and_server();
    let mut command = user.command(&["status"]);
    let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
    // Closed before the first byte is written, or soon after: both are fine.
    drop(child.stdout.take());
    child.stdout = None;
    let output = child.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(0), "{}", String::from_utf8_lossy(&output.stderr));
    assert!(output.stderr.is_empty(), "{}", String::from_utf8_lossy(&output.stderr));
}
