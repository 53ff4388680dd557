//! `queue run`.

use std::{
    io::{Read as _, Write as _},
    net::TcpListener,
    process::Stdio,
    sync::mpsc,
    thread,
};

use rustix::process::Signal;

use crate::harness::{Server, TIMEOUT, User, finish, has_ended, signal, until};

#[test]
#[ignore = "slow"]
fn a_command_runs_as_a_job_on_the_server_that_answers() {
    let mut user = User::new();
    let server = Server::start(&user, &user.path("data"));
    user.set("QUEUE_ADDR", &server.address);
    let script = "echo out; echo err >&2; echo $QUEUE_WORK_ID $QUEUE_ATTEMPT; cat";
    let output = user.queue(&["run", "--", "sh", "-c", script]);
    assert_eq!(output.code, Some(0), "{}", output.stderr);
    let lines: Vec<_> = output.stdout.lines().collect();
    assert_eq!(lines[0], "out");
    let (id, attempt) = lines[1].split_once(' ').unwrap();
    assert_eq!(attempt, "1");
    assert!(output.stderr.starts_with("err\n"), "{}", output.stderr);
    let summary = output.stderr.lines().last().unwrap();
    assert!(summary.starts_with(&format!("job {id} completed in ")), "{summary}");
    assert!(summary.ends_with("(attempt 1, exit 0)"), "{summary}");
    let job = user.queue(&["get", id, "-o", "json"]).with_code(0);
    assert!(job.contains("\"result\":{\"exit_code\":0}"), "{job}");
    assert_eq!(user.queue(&["queues", "-o", "plain"]).with_code(0), "", "its queue is gone");
    let missing = user.queue(&["run", "--", "pyhton", "x.py"]).stderr(127);
    assert!(missing.contains("cannot run pyhton"), "{missing}");
    let failed = user.queue(&["history", "--state", "failed", "-o", "plain"]).with_code(0);
    assert_eq!(failed, "", "nothing that could not run was a job");
}

#[test]
#[ignore = "slow"]
fn without_a_server_the_process_is_one_and_leaves_nothing_behind() {
    let user = User::new();
    let home = || std::fs::read_dir(user.home.path()).unwrap().count();
    let nobody = ["--addr", "http://127.0.0.1:1"];
    for (script, code, how) in [("exit 0", 0, "completed"), ("exit 3", 3, "failed")] {
        let output = user.queue(&[&["run"], &nobody[..], &["--", "sh", "-c", script]].concat());
        assert_eq!(output.code, Some(code), "{}", output.stderr);
        assert!(output.stderr.contains(how), "{}", output.stderr);
        assert!(
            output.stderr.contains("no server answers at http://127.0.0.1:1"),
            "{}",
            output.stderr
        );
        assert_eq!(home(), 0, "the temporary folder is gone");
    }
    let missing = user.queue(&[&["run"], &nobody[..], &["--", "/nonexistent"]].concat());
    assert!(missing.stderr(127).contains("cannot run /nonexistent"));
}

#[test]
#[ignore = "slow"]
fn a_named_directory_keeps_the_history_of_what_ran() {
    let user = User::new();
    let data = user.path("kept").display().to_string();
    let output = user.queue(&["run", "--data-dir", &data, "--", "sh", "-c", "echo $QUEUE_WORK_ID"]);
    let id = output.with_code(0);
    let script = format!("\"$0\" get {id}");
    let queue = env!("CARGO_BIN_EXE_queue");
    let output = user.queue(&["run", "--data-dir", &data, "--", "sh", "-c", &script, queue]);
    assert_eq!(output.with_code(0), format!("{id} completed"));
}

#[test]
#[ignore = "slow"]
fn an_interrupt_ends_the_command_and_all_that_it_started() {
    ends_with_all_that_it_started(Signal::INT);
}

#[test]
#[ignore = "slow"]
fn a_terminal_that_closes_ends_the_command_and_all_that_it_started() {
    ends_with_all_that_it_started(Signal::HUP);
}

fn ends_with_all_that_it_started(by: Signal) {
    let mut user = User::new();
    let server = Server::start(&user, &user.path("data"));
    user.set("QUEUE_ADDR", &server.address);
    let mark = user.path("started");
    let script = format!(
        "sleep 600 & echo $QUEUE_WORK_ID $! > {}.new; mv {0}.new {0}; wait",
        mark.display()
    );
    let running = user.command(&["run", "--", "sh", "-c", &script]).spawn().unwrap();
    assert!(until(TIMEOUT, || mark.exists()));
    let message = std::fs::read_to_string(&mark).unwrap();
    let (id, grandchild) = message.trim().split_once(' ').unwrap();
    signal(&running, by);
    // It ends only when the pipe is closed, which the grandchild holds too.
    assert_eq!(finish(running).code, Some(130));
    assert!(until(TIMEOUT, || has_ended(grandchild)));
    assert_eq!(user.queue(&["get", id]).with_code(0), format!("{id} failed"));
}

// Situation: a command that is asked to end cleans up for longer than its lease. Claim: the lease is kept until then.
#[test]
#[ignore = "slow"]
fn an_interrupted_command_keeps_its_lease_while_it_cleans_up() {
    let mut user = User::new();
    let server = Server::start(&user, &user.path("data"));
    user.set("QUEUE_ADDR", &server.address);
    let mark = user.path("started");
    let script = format!(
        "trap 'sleep 4; exit 1' TERM; touch {}; while :; do sleep 0.05; done",
        mark.display()
    );
    let words = ["run", "--lease", "3s", "--", "sh", "-c", &script];
    let running = user.command(&words).spawn().unwrap();
    assert!(until(TIMEOUT, || mark.exists()));
    signal(&running, Signal::INT);
    let output = finish(running);
    assert_eq!(output.code, Some(130), "{}", output.stderr);
    assert!(output.stderr.contains("failed in "), "{}", output.stderr);
}

#[test]
#[ignore = "slow"]
fn a_cancelled_job_ends_its_command() {
    let mut user = User::new();
    let server = Server::start(&user, &user.path("data"));
    user.set("QUEUE_ADDR", &server.address);
    let mark = user.path("started");
    let script =
        format!("echo $QUEUE_WORK_ID > {}.new; mv {0}.new {0}; exec sleep 600", mark.display());
    let words = ["run", "--lease", "3s", "--", "sh", "-c", &script];
    let running = user.command(&words).spawn().unwrap();
    assert!(until(TIMEOUT, || mark.exists()));
    let id = std::fs::read_to_string(&mark).unwrap();
    user.queue(&["cancel", id.trim()]).with_code(0);
    let output = finish(running);
    assert_eq!(output.code, Some(4), "{}", output.stderr);
    assert!(output.stderr.contains("was cancelled"), "{}", output.stderr);
}

#[test]
#[ignore = "slow"]
fn a_command_whose_server_is_gone_ends_with_its_lease() {
    let mut user = User::new();
    let server = Server::start(&user, &user.path("data"));
    user.set("QUEUE_ADDR", &server.address);
    let mark = user.path("started");
    let script = format!("touch {}; exec sleep 600", mark.display());
    let words = ["run", "--lease", "3s", "--", "sh", "-c", &script];
    let running = user.command(&words).spawn().unwrap();
    assert!(until(TIMEOUT, || mark.exists()));
    drop(server);
    let output = finish(running);
    assert_eq!(output.code, Some(4), "{}", output.stderr);
    assert!(output.stderr.contains("lost its lease"), "{}", output.stderr);
}

// Situation: the server is gone when the command ends, and is back later than a call has patience for. Claim: the
// job is completed then, and not left to the end of its lease.
#[test]
#[ignore = "slow"]
fn a_job_is_settled_as_soon_as_a_server_is_back() {
    let mut user = User::new();
    let data = user.path("data").display().to_string();
    let server = Server::start(&user, &user.path("data"));
    user.set("QUEUE_ADDR", &server.address);
    let (mark, go, log) = (user.path("started"), user.path("go"), user.path("run.log"));
    let script = format!(
        "echo $QUEUE_WORK_ID > {}.new; mv {0}.new {0}; until [ -e {} ]; do sleep 0.02; done",
        mark.display(),
        go.display()
    );
    let mut command = user.command(&["run", "--lease", "10m", "--", "sh", "-c", &script]);
    let running = command.stderr(std::fs::File::create(&log).unwrap()).spawn().unwrap();
    assert!(until(TIMEOUT, || mark.exists()));
    let port = server.port;
    drop(server);
    std::fs::write(&go, "").unwrap();
    let describe = || std::fs::read_to_string(&log).unwrap();
    assert!(until(TIMEOUT, || describe().contains("trying again")), "{}", describe());
    let listen = format!("127.0.0.1:{port}");
    let words = ["serve", "--listen", &listen, "--data-dir", &data, "--node-id", "n1"];
    let _server = Server::spawn(&user, port, &words);
    finish(running).with_code(0);
    let id = std::fs::read_to_string(&mark).unwrap();
    let id = id.trim();
    assert!(describe().contains(&format!("job {id} completed in ")), "{}", describe());
    assert_eq!(user.queue(&["get", id]).with_code(0), format!("{id} completed"));
}

// Situation: a server is there, and does not come to add the job, or to grant it. Claim: an interrupt does not wait
// for it.
#[test]
#[ignore = "slow"]
fn an_interrupt_ends_it_before_its_job_is_claimed() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = format!("http://{}", listener.local_addr().unwrap());
    let (requested, is_asked) = mpsc::channel();
    // Ends with the test's process.
    thread::spawn(move || {
        let mut unanswered = vec![];
        for stream in listener.incoming() {
            let (mut stream, mut request) = (stream.unwrap(), [0; 4096]);
            let count = stream.read(&mut request).unwrap_or(0);
            if request[..count].starts_with(b"GET /health") {
                let health = r#"{"status":"ok","node_id":"n1","version":"1"}"#;
                let head = "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length";
                write!(stream, "{head}: {}\r\n\r\n{health}", health.len()).unwrap();
            } else {
                unanswered.push(stream);
                let _ = requested.send(());
            }
        }
    });
    let user = User::new();
    let words = ["run", "--addr", &address, "--timeout", "10m", "--", "touch", "ran"];
    let running = user.command(&words).stdout(Stdio::null()).spawn().unwrap();
    is_asked.recv_timeout(TIMEOUT).unwrap();
    signal(&running, Signal::INT);
    let output = finish(running);
    assert_eq!((output.code, output.stderr.as_str()), (Some(130), "error: interrupted\n"));
    assert!(!user.path("ran").exists());
}

#[test]
fn the_jobs_copy_of_the_command_line_has_no_secret() {
    let mut user = User::new();
    let server = Server::start(&user, &user.path("data"));
    user.set("QUEUE_ADDR", &server.address);
    user.set("API_KEY", "made-up");
    let script = "echo $QUEUE_WORK_ID $0";
    let words = ["run", "--", "sh", "-c", script, "made-up", "postgres://app:made-up-too@db"];
    let printed = user.queue(&words).with_code(0);
    let id = printed.strip_suffix(" made-up").unwrap();

    let job = user.queue(&["get", id, "-o", "json"]).with_code(0);
    assert!(job.contains("postgres://app:***@db") && !job.contains("made-up"), "{job}");
}
