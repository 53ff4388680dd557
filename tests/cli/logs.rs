//! The output of commands: `queue worker` sends it, and `queue logs` shows it.

use std::{fmt::Write as _, fs, io::Read as _, process::Stdio, thread};

use quorate_client::{Client, Options};
use serde_json::Value;
use wire::{LogItem, WriteLogsRequest};

use crate::{
    clients::user_and_server,
    closed::ClosedServer,
    harness::{CommandOutput, Server, TIMEOUT, User, finish, two_ports, until},
    worker::WorkerProcess,
};

fn worker(user: &User, flags: &[&str], script: &str) -> WorkerProcess {
    let words =
        [&["worker", "--no-gossip", "--worker", "w"], flags, &["--", "sh", "-c", script]].concat();
    let child = user.command(&words).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
    WorkerProcess { child: Some(child.unwrap()) }
}

fn queue(user: &User, line: &str) -> CommandOutput {
    user.queue(&line.split(' ').collect::<Vec<_>>())
}

#[track_caller]
fn until_logged(user: &User, text: &str) {
    assert!(until(TIMEOUT, || queue(user, "logs j").stdout.contains(text)), "no {text}");
}

/// Claims a job. Returns a function that appends to its output.
fn writer(user: &User, server: &Server) -> impl FnMut(&str) + use<> {
    let claimed = queue(user, "claim --worker w --lease 10m -o json").with_code(0);
    let work = serde_json::from_str::<Value>(&claimed).unwrap()["work"].take();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let addresses = vec![server.address.parse().unwrap()];
    let options = Options { addresses, timeout: TIMEOUT, patience: TIMEOUT, access_token: None };
    let (client, mut offset) = (runtime.block_on(async { Client::new(options) }), 0);
    move |text| {
        let item = LogItem {
            work_id: work["work_id"].as_str().unwrap().parse().unwrap(),
            token: serde_json::from_value(work["token"].clone()).unwrap(),
            offset,
            text: text.into(),
            last: false,
        };
        runtime.block_on(client.write_logs(&WriteLogsRequest { items: vec![item] })).unwrap();
        offset += text.len() as u64;
    }
}

fn numbers(last: u32) -> String {
    (1..=last).fold(String::new(), |mut text, number| {
        writeln!(text, "{number}").unwrap();
        text
    })
}

#[test]
fn all_attempts_are_followed_whole_and_only_the_output_goes_to_stdout() {
    let (user, _server) = user_and_server();
    queue(&user, "add --id j --max-attempts 2").with_code(0);
    let reader = user.command(&["logs", "j", "-f"]).spawn().unwrap();
    let _worker = worker(&user, &[], "{ seq 5000; printf 'cause %s' $QUEUE_ATTEMPT; } >&2; exit 3");
    let attempts = [1, 2].map(|attempt| format!("{}cause {attempt}\n", numbers(5000)));
    let followed = finish(reader);
    assert_eq!(
        (followed.code, &followed.stdout),
        (Some(7), &attempts.concat()),
        "{}",
        followed.stderr
    );

    let all = queue(&user, "logs j");
    assert_eq!((all.code, &all.stdout), (Some(0), &followed.stdout));
    let notes: Vec<&str> = all.stderr.lines().collect();
    assert!(
        notes[1].starts_with("--- attempt 2 on w (token ") && notes[1].ends_with("): failed"),
        "{notes:?}"
    );
    assert_eq!(notes[2..], ["error: cause 2 (the command ended with exit status: 3)"]);
    assert_eq!(queue(&user, "logs j --last").stdout, attempts[1]);
    assert_eq!(queue(&user, "logs j --tail 2").stdout, "5000\ncause 2\n");
    assert_eq!(queue(&user, "logs j --tail 5002").stdout, format!("cause 1\n{}", attempts[1]));
    assert_eq!(queue(&user, "logs j --last --tail 9999").stdout, attempts[1]);
    assert_eq!(queue(&user, "logs j --tail 0").stdout, "");
    let json: Value = serde_json::from_str(&queue(&user, "logs j -o json").with_code(0)).unwrap();
    assert_eq!(
        (json["output"].as_str(), &json["attempts"][1]["end"]),
        (Some(all.stdout.trim_end()), &"failed".into())
    );

    queue(&user, "logs j --delete").with_code(0);
    assert!(!queue(&user, "logs j").stdout.starts_with("1\n"));
    queue(&user, "logs none").stderr(3);
}

#[test]
#[ignore = "slow"]
fn a_follower_exits_when_its_reader_does_although_the_job_is_silent() {
    let (user, server) = user_and_server();
    queue(&user, "add --id j").with_code(0);
    let mut write = writer(&user, &server);
    write("first\n");
    let mut follower = user.command(&["logs", "j", "-f"]).spawn().unwrap();
    follower.stdout.take().unwrap().read_exact(&mut [0; 6]).unwrap();
    assert_eq!(finish(follower).code, Some(0));
    let mut listener = user.command(&["events", "--types", "job_failed"]).spawn().unwrap();
    drop(listener.stdout.take());
    assert_eq!(finish(listener).code, Some(0));
}

#[test]
#[ignore = "slow"]
fn waiting_commands_say_once_that_the_job_is_a_dead_letter() {
    let (user, _server) = user_and_server();
    queue(&user, "set-queue q --dead-letters-to dead --dead-letters-after 1").with_code(0);
    queue(&user, "add q --id j").with_code(0);
    let start = |name: &str, words: &[&str]| {
        user.command(words).stderr(fs::File::create(user.path(name)).unwrap()).spawn().unwrap()
    };
    let waiting = [start("get", &["get", "j", "--wait"]), start("logs", &["logs", "j", "-f"])];
    let _worker = worker(&user, &["q"], "echo cause; exit 1");
    let warnings = || {
        ["get", "logs"].map(|name| {
            fs::read_to_string(user.path(name))
                .unwrap()
                .matches("from q to the dead-letter queue dead")
                .count()
        })
    };
    assert!(until(TIMEOUT, || warnings() == [1, 1]), "{:?}", warnings());
    queue(&user, "cancel j").with_code(0);
    assert_eq!(waiting.map(|child| finish(child).code), [Some(7); 2]);
    assert_eq!(warnings(), [1, 1]);
}

#[test]
#[ignore = "slow"]
fn a_flood_keeps_its_last_line_and_its_gap_is_marked_even_if_the_worker_exits() {
    let (user, _server) = user_and_server();
    queue(&user, "add --id j --max-attempts 1").with_code(0);
    let script = "echo first; until [ -e go ]; do sleep 0.05; done; seq -f %099g 60000; echo the cause; kill $PPID; exit 1";
    let mut worker = worker(&user, &[], script);
    until_logged(&user, "first");
    user.write("go", "");
    finish(worker.child.take().unwrap()).with_code(0);
    let logs = queue(&user, "logs j");
    assert!(logs.stdout.starts_with("first\n") && logs.stdout.ends_with("060000\nthe cause\n"));
    assert!(logs.stderr.contains("B missing …\n"), "{}", logs.stderr);
    assert_eq!(queue(&user, "logs j --tail 1").stdout, "the cause\n");
}

#[test]
#[ignore = "slow"]
fn a_killed_worker_leaves_its_output_and_a_progress_bar_its_last_state() {
    let (user, _server) = user_and_server();
    queue(&user, "add --id j --lease 1s").with_code(0);
    let worker = worker(
        &user,
        &[],
        "printf 'one\\n1%%\\r2%%\\r3%%'; while kill -0 $PPID; do sleep 0.05; done",
    );
    until_logged(&user, "3%");
    drop(worker);
    let _next = self::worker(&user, &[], "echo two");
    assert_eq!(queue(&user, "logs j -f").with_code(0), "one\n3%\ntwo");
}

#[test]
#[ignore = "slow"]
fn output_waits_in_the_worker_while_no_server_responds() {
    let (mut user, port) = (User::new(), two_ports());
    let server = Server::start_at(&user, &user.path("data"), port);
    user.set("QUEUE_ADDR", &server.address);
    queue(&user, "add --id j --lease 5m").with_code(0);
    let _worker = worker(
        &user,
        &[],
        "echo before; until [ -e go ]; do sleep 0.05; done; seq 100000; touch done",
    );
    until_logged(&user, "before");
    drop(server);
    user.write("go", "");
    assert!(until(TIMEOUT, || user.path("done").exists()), "the command isn't blocked");
    let _server = Server::start_at(&user, &user.path("data"), port);
    until_logged(&user, &format!("before\n{}", numbers(100_000)));
}

#[test]
#[ignore = "slow"]
fn without_logs_the_last_lines_and_the_error_are_shown() {
    let mut user = User::new();
    let server = Server::start(&user, &user.path("data"));
    user.set("QUEUE_ADDR", &server.address);
    queue(&user, "add --id j --max-attempts 1").with_code(0);
    let _worker = worker(
        &user,
        &["--no-logs"],
        "echo early; until [ -e go ]; do sleep 0.05; done; echo late; echo boom >&2; exit 1",
    );
    until_logged(&user, "early");
    user.write("go", "");
    let printed = queue(&user, "logs j -f").with_code(7);
    assert!(
        ["late", "boom", "exit status: 1"].iter().all(|text| printed.contains(text)),
        "{printed}"
    );
    assert!(!user.path("data/logs").exists());
}

#[test]
#[ignore = "slow"]
fn stored_output_cannot_control_the_terminal() {
    let (user, server) = user_and_server();
    queue(&user, "add --id ..").with_code(0);
    writer(&user, &server)("\x1b]0;title\x07\x1b[2Ja\u{9b}2J\x1b[1000B\x00b\n\x1b");
    until_shown(&user, "a\u{fffd}2Jb\n");
    assert_eq!(fs::read_dir(user.path("data/logs")).unwrap().count(), 1);
}

#[track_caller]
fn until_shown(user: &User, text: &str) {
    assert!(
        until(TIMEOUT, || queue(user, "logs ..").stdout == text),
        "{:?}",
        queue(user, "logs ..")
    );
}

#[test]
#[ignore = "slow"]
fn an_access_token_is_masked_across_two_pieces() {
    let (user, server) = ClosedServer::start();
    queue(&user, "add --id j").with_code(0);
    let (start, end) = server.token.split_at(server.token.len() / 3);
    let script =
        format!("printf 'seen %s' {start}; until [ -e go ]; do sleep 0.05; done; echo {end}");
    let _worker = worker(&user, &[], &script);
    until_logged(&user, "seen");
    user.write("go", "");
    assert_eq!(queue(&user, "logs j -f").with_code(0), "seen q1_***");
}

#[test]
#[ignore = "slow"]
fn a_secret_that_colours_split_is_masked_in_the_error_too() {
    let (user, server) = ClosedServer::start();
    queue(&user, "add --id j --max-attempts 1").with_code(0);
    let (start, end) = server.token.split_at(server.token.len() - 8);
    let line = format!("printf 'seen {start}\\033[31m{end}\\n'");
    let _worker = worker(&user, &[], &format!("{line}; {line} >&2; exit 1"));
    queue(&user, "logs j -f").with_code(7);
    for command in ["get j -o json", "logs j"] {
        let printed = queue(&user, command).stdout;
        assert!(printed.contains("seen") && !printed.contains(end), "{printed}");
    }
}

#[test]
#[ignore = "slow"]
fn a_job_that_succeeds_after_a_retry_shows_no_error() {
    let (user, _server) = user_and_server();
    queue(&user, "add --id j").with_code(0);
    let _worker = worker(&user, &[], "echo run >&2; [ $QUEUE_ATTEMPT = 2 ]");
    let followed = queue(&user, "logs j -f");
    assert_eq!((followed.code, &followed.stdout[..]), (Some(0), "run\nrun\n"));
    assert!(!followed.stderr.contains("error"), "{}", followed.stderr);
}

#[test]
#[ignore = "slow"]
fn the_tail_of_a_growing_log_has_no_more_lines_than_requested() {
    let (user, server) = user_and_server();
    queue(&user, "add --id j").with_code(0);
    let mut write = writer(&user, &server);
    write("line\nline\nline\n");
    until_logged(&user, "line");
    thread::scope(|scope| {
        let reads = scope.spawn(|| [(); 10].map(|()| queue(&user, "logs j --tail 2").stdout));
        while !reads.is_finished() {
            write("line\n");
        }
        assert_eq!(reads.join().unwrap(), ["line\nline\n"; 10]);
    });
}

#[test]
#[ignore = "slow"]
fn following_continues_after_an_outage_without_repeating_a_line() {
    let (user, server) = user_and_server_with_output();
    let [stdout, stderr] = ["out", "err"].map(|name| fs::File::create(user.path(name)).unwrap());
    let mut command = user.command(&["logs", "j", "-f", "--timeout", "3s"]);
    let mut reader =
        WorkerProcess { child: Some(command.stdout(stdout).stderr(stderr).spawn().unwrap()) };
    let printed = |name| fs::read_to_string(user.path(name)).unwrap();
    assert!(until(TIMEOUT, || printed("out") == "first\n"), "{}", printed("err"));
    let port = server.port;
    drop(server);
    assert!(until(TIMEOUT, || printed("err").contains("doesn't respond")), "{}", printed("err"));
    let _server = Server::start_at(&user, &user.path("data"), port);
    queue(&user, "cancel j").with_code(0);
    let child = reader.child.as_mut().unwrap();
    assert!(until(TIMEOUT, || child.try_wait().unwrap().is_some()));
    assert_eq!((child.wait().unwrap().code(), &printed("out")[..]), (Some(7), "first\n"));
    assert!(printed("err").ends_with("--- the job is cancelled\n"), "{}", printed("err"));
}

/// A server with the running job `j`, which has printed a line.
fn user_and_server_with_output() -> (User, Server) {
    let (user, server) = user_and_server();
    queue(&user, "add --id j").with_code(0);
    writer(&user, &server)("first\n");
    until_logged(&user, "first");
    (user, server)
}

#[test]
#[ignore = "slow"]
fn following_a_forgotten_job_prints_its_output_and_reports_no_success() {
    let (user, server) = user_and_server_with_output();
    let port = server.port;
    drop(server);
    // A server that has the output, but not the job.
    drop(Server::start_at(&user, &user.path("other"), port));
    fs::rename(user.path("data/logs"), user.path("other/logs")).unwrap();
    let _server = Server::start_at(&user, &user.path("other"), port);
    until_logged(&user, "first");
    assert_eq!(queue(&user, "logs j").with_code(0), "first");
    assert_eq!(queue(&user, "logs j -f").with_code(3), "first");
}

#[test]
#[ignore = "slow"]
fn the_output_of_an_ended_job_is_shown_without_a_leader() {
    let (mut user, ports) = (User::new(), [(); 3].map(|()| two_ports()));
    let peers = ports.map(|port| format!("127.0.0.1:{}", port + 1)).join(",");
    let [server, others @ ..] = ports.map(|port| {
        let line = format!(
            "serve --listen {port} --node-id n{port} --data-dir d{port} --bootstrap-expect 3 --join {peers}"
        );
        Server::spawn(&user, port, &line.split(' ').collect::<Vec<_>>())
    });
    server.await_leader(&user);
    user.set("QUEUE_ADDR", &server.address);
    queue(&user, "add --id j").with_code(0);
    assert!(until(TIMEOUT, || queue(&user, "logs j --delete").code == Some(0)), "log version 7");
    writer(&user, &server)("first\n");
    queue(&user, "cancel j").with_code(0);
    assert_eq!(queue(&user, "logs j -f").with_code(7), "first");
    drop(others);
    let logs = queue(&user, "logs j");
    assert!(logs.stderr.contains("no leader responds"), "{}", logs.stderr);
    assert_eq!(logs.with_code(0), "first");
}
