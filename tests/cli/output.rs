//! The contract of what is printed, where, and in which format.

use std::{
    collections::BTreeSet,
    io::{Read as _, Write as _},
    net::TcpStream,
    process::{Command, Stdio},
};

use serde_json::Value;

use crate::harness::{CommandOutput, Server, TIMEOUT, User, finish, until};

/// A user whose commands find the server, and one job, `j`.
fn user_and_server() -> (User, Server) {
    let mut user = User::new();
    let server = Server::start(&user, &user.path("data"));
    user.set("QUEUE_ADDR", &server.address);
    user.queue(&["add", "--id", "j"]).with_code(0);
    (user, server)
}

/// Runs `queue` on a terminal, with nothing else in the environment. Its stdout and stderr are one.
fn on_a_terminal(user: &User, words: &[&str], variables: &[(&str, &str)]) -> CommandOutput {
    let line = format!("{} {}", env!("CARGO_BIN_EXE_queue"), words.join(" "));
    let mut command = Command::new("script");
    command.args(["-qec", &line, "/dev/null"]).env_clear();
    command.env("PATH", std::env::var_os("PATH").unwrap_or_default()).env("HOME", user.home.path());
    command.env("TERM", "xterm").env("SHELL", "/bin/sh").envs(variables.iter().copied());
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    finish(command.spawn().unwrap())
}

/// The body of a GET.
fn http(server: &Server, path: &str) -> String {
    let mut stream = TcpStream::connect(("127.0.0.1", server.port)).unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response.split_once("\r\n\r\n").unwrap().1.to_owned()
}

#[test]
fn json_is_the_http_answer() {
    let (user, server) = user_and_server();
    let printed = user.queue(&["get", "j", "-o", "json"]).with_code(0);
    assert_eq!(printed, http(&server, "/work/get/j"));
}

#[test]
#[ignore = "slow"]
fn without_a_terminal_add_prints_the_bare_id_and_claim_id_and_token() {
    let (user, _server) = user_and_server();
    assert_eq!(user.queue(&["add", "--id", "k", "--priority", "99"]).with_code(0), "k");
    let claimed = user.queue(&["claim", "--worker", "w"]).with_code(0);
    let token = claimed.strip_prefix("k ").expect("the id and a space");
    assert!(token.parse::<u64>().is_ok(), "{claimed}");
    assert_eq!(user.queue(&["get", "j"]).stdout, "j pending\n");
}

#[test]
#[ignore = "slow"]
fn on_a_terminal_a_table_is_printed_in_colour_unless_told_otherwise() {
    let (user, server) = user_and_server();
    let claim = ["claim", "--worker", "w", "--addr", &server.address, "--max", "9"];
    for (words, variables, is_colored) in [
        (&[][..], &[][..], true),
        (&[], &[("NO_COLOR", "1")], false),
        (&["--color", "never"], &[], false),
        (&["--color", "always"], &[("NO_COLOR", "1")], true),
    ] {
        user.queue(&["add"]).with_code(0);
        let text = on_a_terminal(&user, &[&claim[..], words].concat(), variables).with_code(0);
        assert!(text.contains("WORK ID") && text.contains("TOKEN"), "{text}");
        assert_eq!(text.contains("\x1b["), is_colored, "{words:?} {variables:?}: {text:?}");
    }
    user.queue(&["add"]).with_code(0);
    let piped = user.queue(&["claim", "--worker", "w", "-o", "table"]).with_code(0);
    assert!(piped.contains("WORK ID") && !piped.contains('\x1b'), "{piped:?}");
    user.queue(&["add"]).with_code(0);
    let output = user.queue(&["claim", "--worker", "w", "-o", "table", "--color", "always"]);
    assert!(output.with_code(0).contains('\x1b'));
}

#[test]
#[ignore = "slow"]
fn errors_go_to_stderr_and_are_json_when_json_was_asked_for() {
    let (user, _server) = user_and_server();
    for words in [&["get", "no"][..], &["complete", "j", "--token", "1"], &["add", "--after", "no"]]
    {
        let output = user.queue(words);
        assert_eq!(output.stdout, "", "{words:?}");
        assert!(output.stderr.starts_with("error: "), "{words:?}: {}", output.stderr);
        assert_eq!(output.stderr.lines().count(), 1, "{words:?}: {}", output.stderr);
        for format in ["json", "jsonl"] {
            let output = user.queue(&[words, &["-o", format]].concat());
            let error: Value = serde_json::from_str(&output.stderr).unwrap();
            let mut fields: Vec<_> = error.as_object().unwrap().keys().collect();
            fields.sort_unstable();
            assert_eq!(fields, ["applied", "code", "details", "error", "retryable"]);
            assert_eq!(output.stdout, "");
        }
    }
}

/// The verbs that `queue --help` names, with its groups' names left out.
fn verbs(user: &User) -> BTreeSet<String> {
    let help = user.queue(&["--help"]).with_code(0);
    let of_verbs = help.split("\n      --addr").next().unwrap();
    let named = of_verbs.lines().filter_map(|line| line.strip_prefix("  "));
    named.map(|line| line.split(' ').next().unwrap().to_owned()).collect()
}

/// What a verb printed is in the form of the format.
#[track_caller]
fn is_in_form(format: &str, words: &[&str], message: &str) {
    assert!(!message.is_empty(), "{words:?} {format}");
    let is_json = |text: &str| serde_json::from_str::<Value>(text).is_ok();
    let holds = match format {
        "json" => is_json(message),
        "jsonl" => message.lines().all(is_json),
        // Some print a bare number, which is JSON besides.
        _ => serde_json::from_str::<Value>(message).map_or(true, |json| json.is_number()),
    };
    assert!(holds, "{words:?} {format}: {message}");
}

#[test]
#[ignore = "slow"]
#[expect(clippy::too_many_lines, reason = "one row for each command")]
fn every_format_is_taken_by_every_verb() {
    let (user, server) = user_and_server();
    let mut requested = BTreeSet::new();
    let formats = ["table", "json", "jsonl", "plain"];
    let mut ask = |format: &str, words: &[&str]| {
        requested.insert(words[0].to_owned());
        is_in_form(format, words, &user.queue(&[words, &["-o", format]].concat()).with_code(0));
    };
    for format in formats {
        let listening =
            user.command(&["events", "--types", "job_added", "--limit", "1", "-o", format]);
        let listening = { listening }.spawn().unwrap();
        let is_heard = until(TIMEOUT, || server.metric("queue_event_listeners", " ") == 1);
        assert!(is_heard, "nobody listens");
        ask(format, &["add", format, "--id", format, "--max-attempts", "9"]);
        is_in_form(format, &["events"], &finish(listening).with_code(0));
        for words in [
            &["get", format][..],
            &["why", format],
            &["send", format, "news"],
            &["list"],
            &["queues"],
            &["pause", format, "--share", "s", "--for", "1h"],
            &["shares", format],
            &["count"],
            &["change", format, "--priority", "9"],
            &["move", format, "--to", format],
            &["schedule", "set", format, "--cron", "@yearly"],
            &["schedule", "list"],
            &["schedule", "next", format],
            &["token", "create", format, "--scope", "read", "--expires", "90d"],
            &["token", "list"],
            &["token", "revoke", format],
            &["audit"],
            &["pause", format],
            &["resume", format],
            &["set-queue", format, "--max-jobs", "9"],
            &["claim", format, "--worker", "w", "--lease", "1h"],
            &["workers"],
            &["drain", "w"],
            &["undrain", "w"],
        ] {
            ask(format, words);
        }
    }
    for (verb, words) in [
        ("heartbeat", &["--lease", "1h", "--progress", r#"{"output": "so far"}"#][..]),
        ("release", &[]),
        ("fail", &["--retry-in", "1ms"]),
        ("complete", &[]),
    ] {
        // After an attempt ends, `logs` waits three seconds for late output. The four waits overlap.
        let readers = formats.map(|format| {
            let held = user.queue(&["get", format, "-o", "json"]).with_code(0);
            let token = serde_json::from_str::<Value>(&held).unwrap()["token"].to_string();
            ask(format, &[&[verb, format, "--token", token.as_str()], words].concat());
            (format, user.command(&["logs", format, "-o", format]).spawn().unwrap())
        });
        for (format, reader) in readers {
            is_in_form(format, &["logs"], &finish(reader).with_code(0));
            if verb != "heartbeat" && verb != "complete" {
                user.queue(&["claim", format, "--worker", "w", "--wait", "20s"]).with_code(0);
            }
        }
    }
    for format in formats {
        add_failed_job(&user, &format!("dead-{format}"));
        ask(format, &["errors"]);
        let refusal = user.queue(&["can-stop", "n1", "-o", format]).with_code(4);
        is_in_form(format, &["can-stop"], &refusal);
        let is_kept = until(TIMEOUT, || !user.queue(&["history"]).with_code(0).is_empty());
        assert!(is_kept, "the archive has it");
        let key = user.write("servers.key", &"5e".repeat(32));
        let items = user.write("items.jsonl", "{}");
        let copy = user.path(&format!("{format}.backup")).display().to_string();
        let restored = user.path(&format!("{format}.restored")).display().to_string();
        let folder = user.path(&format!("{format}.settings")).display().to_string();
        for words in [
            &["history"][..],
            &["add", "items", "--file", &items, "--batch", "batch"],
            &["children", "batch"],
            &["usage"],
            &["retry", format, "--force"],
            &["discard", "--queue", format],
            &["dead-letters"],
            &["retention"],
            &["cancel", format],
            &["purge", format],
            &["delete-queue", format],
            &["status"],
            &["top"],
            &["leader"],
            &["members"],
            &["transfer", "n1"],
            &["remove-voter", "n9"],
            &["reload"],
            &["compact"],
            &["keygen"],
            &["ca", "--cluster-key-file", &key],
            &["open"],
            &["setup", "--alone", "--dir", &folder],
            &["backup", &copy],
            &["restore", &copy, "--data-dir", &restored],
            &["bench", "--duration", "100ms", "--producers", "2", "--consumers", "2"],
        ] {
            ask(format, words);
        }
    }
    // A node, two that run somebody else's command and print what it prints, text for a shell, and three that are checked above.
    let others = ["serve", "run", "worker", "completions", "events", "logs", "can-stop"];
    // They need a second node or a cluster key, and print as `remove-voter` and `open` do.
    let of_clusters = ["add-voter", "replace-voter", "close"];
    // They run until they are told to end: `tests/cli/dev.rs`, `tests/cli/dashboard.rs`.
    let endless = ["dev", "dashboard"];
    // They print a job's own values: `tests/cli/steps.rs`.
    requested.extend(
        ["step", "checkpoint", "sleep", "receive", "gather", "continue-as-new", "changed"]
            .map(str::to_owned),
    );
    // It needs a sleeping job: `tests/cli/steps.rs`.
    requested.extend(["wake".to_owned()]);
    // It needs PostgreSQL: `clients/python/tests/test_outbox.py`.
    requested.extend(["outbox".to_owned()]);
    requested.extend([&others[..], &of_clusters, &endless].concat().into_iter().map(str::to_owned));
    assert_eq!(requested, verbs(&user));
    user.queue(&["status", "-o", "xml"]).stderr(2);
}

fn add_failed_job(user: &User, id: &str) {
    user.queue(&["add", "dead", "--id", id, "--max-attempts", "1"]).with_code(0);
    let claimed = user.queue(&["claim", "dead", "--worker", "w"]).with_code(0);
    let (id, token) = claimed.split_once(' ').unwrap();
    user.queue(&["fail", id, "--token", token, "--error", "boom"]).with_code(0);
}

// Situation: stdin is open and silent. Claim: no verb waits for it.
#[test]
#[ignore = "slow"]
fn nothing_ever_asks_a_question() {
    let (user, _server) = user_and_server();
    for words in [&["status"][..], &["claim", "--worker", "w"], &["cancel", "j"], &["get", "j"]] {
        let mut child = user.command(words).stdin(Stdio::piped()).spawn().unwrap();
        let stdin = child.stdin.take();
        finish(child).with_code(0);
        drop(stdin);
    }
}

#[test]
#[ignore = "slow"]
fn an_import_shows_a_progress_bar_on_a_terminal_and_none_elsewhere() {
    let (user, server) = user_and_server();
    let file = user.write("jobs.ndjson", &"{\"n\": 1}\n".repeat(2000));
    let words = ["add", "--file", &file, "--addr", &server.address];
    let text = on_a_terminal(&user, &words, &[]).with_code(0);
    assert!(text.contains("jobs"), "{text}");
    assert!(text.contains('\r') && text.contains("\x1b["), "it is drawn over and over");
    let elsewhere = user.queue(&words);
    assert!(!elsewhere.stderr.contains('\r'), "{}", elsewhere.stderr);
    assert_eq!(elsewhere.with_code(0).lines().count(), 2000);
}
