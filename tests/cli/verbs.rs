//! The contract of the client verbs: each flag does what it says, and each end has its code.

use std::{
    collections::BTreeSet,
    io::Write as _,
    path::Path,
    process::{Command, Stdio},
};

use serde_json::{Value, json};

use crate::harness::{CommandOutput, Server, User, finish, two_ports};

/// A user whose commands find the server.
fn user_and_server() -> (User, Server) {
    let mut user = User::new();
    let server = Server::start(&user, &user.path("data"));
    user.set("QUEUE_ADDR", &server.address);
    (user, server)
}

fn job(user: &User, id: &str) -> Value {
    serde_json::from_str(&user.queue(&["get", id, "-o", "json"]).with_code(0)).unwrap()
}

/// Claims one job with these words; the answer's `work`.
fn claim(user: &User, words: &[&str]) -> Value {
    let claim = [&["claim", "--worker", "w", "-o", "json"], words].concat();
    let response: Value = serde_json::from_str(&user.queue(&claim).with_code(0)).unwrap();
    response["work"].clone()
}

/// Runs a script that finds `queue` and the server, and stops at the first error.
fn shell(user: &User, server: &Server, script: &str) -> CommandOutput {
    let built = Path::new(env!("CARGO_BIN_EXE_queue")).parent().unwrap();
    let mut command = Command::new("bash");
    command
        .args(["-ec", script])
        .env_clear()
        .env("PATH", format!("{}:{}", built.display(), std::env::var("PATH").unwrap()))
        .env("HOME", user.home.path())
        .env("QUEUE_ADDR", &server.address)
        .current_dir(user.home.path())
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    finish(command.spawn().unwrap())
}

#[test]
#[ignore = "slow"]
fn the_readme_adds_claims_and_completes_a_job() {
    let (user, server) = user_and_server();
    let (_, rest) = include_str!("../../README.md").split_once("<!-- verbs -->\n```sh\n").unwrap();
    let (script, _) = rest.split_once("```").unwrap();
    let printed = shell(&user, &server, script).with_code(0);
    let response = job(&user, printed.lines().next().unwrap());
    assert_eq!(response["queue"], "mail");
    assert_eq!(response["payload"], json!({"to": "a"}));
    assert_eq!(response["state"], "completed");
}

#[test]
#[ignore = "slow"]
fn each_verb_takes_the_output_of_claim_quoted_or_not() {
    let (user, server) = user_and_server();
    let script = r#"
        echo '[1]' | queue add mail - --id j
        job=$(queue claim mail)
        queue heartbeat $job
        queue heartbeat "$job"
        queue release $job
        queue fail $(queue claim mail) --retry-in 1ms
        queue complete "$(queue claim mail --wait 20s)" --result 7"#;
    let printed = shell(&user, &server, script).with_code(0);
    assert_eq!(printed, "j\nextended\nextended\nreleased\nretrying\ncompleted");
    assert_eq!(job(&user, "j")["payload"], json!([1]));
}

#[test]
#[ignore = "slow"]
fn an_empty_claim_never_settles_the_job_of_the_script() {
    let (user, server) = user_and_server();
    user.queue(&["add", "--id", "own"]).with_code(0);
    let token = &claim(&user, &["--lease", "1h"])["token"];
    for verb in ["complete", "fail", "release", "heartbeat"] {
        let script = format!(
            "export QUEUE_WORK_ID=own QUEUE_TOKEN={token}; queue {verb} $(queue claim mail)"
        );
        let stderr = shell(&user, &server, &script).stderr(2);
        assert!(stderr.contains("no job was given"), "{stderr}");
    }
    assert_eq!(job(&user, "own")["state"], "claimed");
}

#[test]
#[ignore = "slow"]
fn concurrent_claims_without_a_name_keep_their_own_jobs() {
    let (user, _server) = user_and_server();
    let start_claim =
        |queue| user.command(&["claim", queue, "--wait", "20s", "--lease", "1h"]).spawn().unwrap();
    let mut killed_claim = start_claim("idle");
    let claims: Vec<_> = (0..4).map(|_| start_claim("mail")).collect();
    for _ in &claims {
        user.queue(&["add", "mail"]).with_code(0);
    }
    let lines: BTreeSet<_> = claims.into_iter().map(|claim| finish(claim).with_code(0)).collect();
    assert_eq!(lines.len(), 4);

    // The servers requeue the jobs of a dead worker within a second.
    killed_claim.kill().unwrap();
    killed_claim.wait().unwrap();
    user.queue(&["claim", "mail", "--wait", "2s"]).with_code(8);

    for line in &lines {
        assert_eq!(user.queue(&["complete", line]).with_code(0), "completed");
    }
    let workers = user.queue(&["workers"]).with_code(0);
    assert!(workers.ends_with("-cli") && workers.lines().count() == 1, "{workers}");
}

#[test]
fn each_flag_of_add_reaches_its_field() {
    let (user, _server) = user_and_server();
    user.queue(&["add", "--id", "first", "--delay", "1h"]).with_code(0);
    let words = ["add", "mail", "--payload", "{\"n\": 1}", "--type", "t", "--id", "j"];
    let more = ["--priority", "7", "--lease", "90s", "--max-attempts", "9", "--after", "first"];
    user.queue(&[&words[..], &more].concat()).with_code(0);
    let response = job(&user, "j");
    for (field, value) in [
        ("queue", json!("mail")),
        ("payload", json!({"n": 1})),
        ("work_type", json!("t")),
        ("priority", json!(7)),
        ("lease_ms", json!(90_000)),
        ("max_attempts", json!(9)),
        ("depends_on", json!(["first"])),
        ("state", json!("blocked")),
    ] {
        assert_eq!(response[field], value, "{field}");
    }
    assert_eq!(job(&user, "first")["state"], "scheduled");
}

#[test]
#[ignore = "slow"]
fn a_payload_comes_from_a_file_or_from_stdin() {
    let (user, _server) = user_and_server();
    let file = user.write("payload.json", "{ \"of\" : \"file\" }\n");
    user.queue(&["add", "--id", "a", "--payload", &format!("@{file}")]).with_code(0);
    assert_eq!(job(&user, "a")["payload"], json!({"of": "file"}));
    let mut command = user.command(&["add", "--id", "b", "--payload", "-"]);
    let mut child = command.stdin(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(b"[1, 2]").unwrap();
    finish(child).with_code(0);
    assert_eq!(job(&user, "b")["payload"], json!([1, 2]));
}

#[test]
#[ignore = "slow"]
fn claim_serves_the_queues_it_names_in_their_order() {
    let (user, _server) = user_and_server();
    for queue in ["a", "b", "c"] {
        user.queue(&["add", queue, "--id", queue]).with_code(0);
    }
    let work = claim(&user, &["c", "b", "--lease", "2m"]);
    assert_eq!((&work["work_id"], &work["lease_ms"]), (&json!("c"), &json!(120_000)));
    assert_eq!(claim(&user, &["c", "b"])["work_id"], "b");
    assert_eq!(job(&user, "b")["node_id"], "w");
    user.queue(&["claim", "c", "b", "--worker", "w"]).with_code(8);
    assert!(user.queue(&["claim"]).with_code(0).starts_with("a "));
}

#[test]
#[ignore = "slow"]
fn claim_waits_for_a_job_that_is_not_there_yet() {
    let (user, _server) = user_and_server();
    let waiting = user.command(&["claim", "--worker", "w", "--wait", "20s"]).spawn().unwrap();
    user.queue(&["add", "--id", "a"]).with_code(0);
    assert!(finish(waiting).with_code(0).starts_with("a "));
}

#[test]
#[ignore = "slow"]
fn the_verbs_of_a_holder_take_an_id_and_a_token() {
    let (user, _server) = user_and_server();
    user.queue(&["add", "--id", "j", "--max-attempts", "9"]).with_code(0);
    for (verb, extra, message) in [
        ("heartbeat", &["--lease", "1h", "--progress", "{\"at\": 1}"][..], "extended"),
        ("release", &[], "released"),
        ("fail", &["--error", "boom", "--retry-in", "1ms"], "retrying"),
        ("complete", &["--result", "{\"ok\": 1}"], "completed"),
    ] {
        let token = claim(&user, &["--wait", "20s"])["token"].to_string();
        let words = [&[verb, "j", "--token", &token], extra].concat();
        assert_eq!(user.queue(&words).with_code(0), message);
        if verb == "heartbeat" {
            user.queue(&["release", "j", "--token", &token]).with_code(0);
        }
        user.queue(&[verb, "j"]).stderr(2);
    }
    let response = job(&user, "j");
    assert_eq!(
        (&response["result"], &response["progress"]),
        (&json!({"ok": 1}), &json!({"at": 1}))
    );
}

#[test]
#[ignore = "slow"]
fn get_status_cancel_and_leader_show_what_they_name() {
    let (user, _server) = user_and_server();
    user.queue(&["add", "--id", "j"]).with_code(0);
    assert_eq!(user.queue(&["get", "j"]).with_code(0), "j pending");
    assert!(user.queue(&["status"]).with_code(0).contains("pending 1"));
    assert_eq!(user.queue(&["cancel", "j"]).with_code(0), "cancelled");
    assert_eq!(user.queue(&["get", "j"]).with_code(0), "j cancelled");
    assert_eq!(user.queue(&["leader"]).with_code(0), "n1");
}

#[test]
#[ignore = "slow"]
fn each_way_to_fail_has_its_exit_code() {
    let (user, _server) = user_and_server();
    user.queue(&["add", "--priority", "101"]).stderr(2);
    user.queue(&["add", "--after", "nowhere"]).stderr(2);
    user.queue(&["get", "nowhere"]).stderr(3);
    user.queue(&["cancel", "nowhere"]).stderr(3);
    assert_eq!(user.queue(&["claim", "--worker", "w"]).with_code(8), "");
    user.queue(&["add", "--id", "j"]).with_code(0);
    user.queue(&["complete", "j", "--token", "1"]).stderr(4);
    assert_eq!(user.queue(&["heartbeat", "j", "--token", "1"]).with_code(4), "lost");
    user.queue(&["add", "--id", "j", "--payload", "1"]).stderr(4);
    user.queue(&["cancel", "j"]).with_code(0);
    assert_eq!(user.queue(&["get", "j", "--wait"]).with_code(7), "j cancelled");
}

#[test]
#[ignore = "slow"]
fn who_is_not_there_or_too_slow_is_worth_a_retry() {
    let (user, _server) = user_and_server();
    let nobody = format!("http://127.0.0.1:{}", two_ports());
    user.queue(&["status", "--addr", &nobody]).stderr(5);
    user.queue(&["add", "--id", "j"]).with_code(0);
    assert_eq!(user.queue(&["get", "j", "--wait=10ms"]).with_code(5), "j pending");
}

// Situation: the client names the server in a way that the server does not take for its own, as a page
// that a browser was lured to would. Claim: it is denied, and the exit code says so.
#[test]
#[ignore = "slow"]
fn a_refusal_for_want_of_a_right_is_denied() {
    let (user, server) = user_and_server();
    let stderr =
        user.queue(&["leader", "--addr", &format!("http://127.1:{}", server.port)]).stderr(6);
    assert!(stderr.contains("forbidden"), "{stderr}");
}
