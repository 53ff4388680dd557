//! Scripts that resume: `queue step`, `checkpoint`, `sleep`, `wait-for`, `signal`, and `retry --fresh` and `--from`.

use std::{
    fs,
    io::{self, BufRead as _, BufReader, Read as _, Write as _},
    net::{TcpListener, TcpStream},
    path::Path,
    thread,
};

use quorate::{
    client::{Claimed, Client, Failure, Options, Worker},
    wire::{ApiError, ClaimRequest, Code, WaitRequest},
};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::{
    clients::user_and_server,
    closed::ClosedServer,
    harness::{Server, TIMEOUT, User, finish, signal, two_ports, until},
    worker::WorkerProcess,
};

/// The script with `queue` in its path, and `step NAME` for a step that appends its name to the file `ran`.
fn with_prelude(script: &str) -> String {
    let folder = Path::new(env!("CARGO_BIN_EXE_queue")).parent().unwrap().display();
    format!(
        "PATH={folder}:$PATH; step() {{ queue step $1 -- sh -c \"printf $1 >> ran\"; }}\n{script}"
    )
}

/// Starts the worker `w`, with its messages in the file `log`.
fn worker(user: &User, flags: &[&str], script: &str) -> WorkerProcess {
    let script = with_prelude(script);
    let words =
        [&["worker", "--no-gossip", "--worker", "w"], flags, &["--", "sh", "-c", &script]].concat();
    let log = fs::File::create(user.path("log")).unwrap();
    WorkerProcess { child: Some(user.command(&words).stderr(log).spawn().unwrap()) }
}

#[track_caller]
fn queue(user: &User, line: &str) -> String {
    user.queue(&line.split(' ').collect::<Vec<_>>()).with_code(0)
}

fn read(user: &User, file: &str) -> String {
    String::from_utf8_lossy(&fs::read(user.path(file)).unwrap_or_default()).into_owned()
}

#[track_caller]
fn until_written(user: &User, file: &str, text: &str) {
    assert!(until(TIMEOUT, || read(user, file).contains(text)), "no {text}: {}", read(user, "log"));
}

/// Waits until the job `j` is in this state, and returns it.
#[track_caller]
fn job_when(user: &User, state: &str) -> Value {
    let mut job = Value::Null;
    let is_so = until(TIMEOUT, || {
        job = serde_json::from_str(&queue(user, "get j -o json")).unwrap();
        job["state"] == state
    });
    assert!(is_so, "{job}\n{}", read(user, "log"));
    job
}

/// Adds and claims the job `j`, and puts it into the user's environment.
fn enter_job(user: &mut User) {
    queue(user, "add --id j");
    let token = queue(user, "claim --worker w").replace("j ", "");
    user.set("QUEUE_WORK_ID", "j");
    user.set("QUEUE_TOKEN", &token);
}

#[test]
fn a_script_resumes_after_its_waits_on_a_closed_cluster() {
    let (mut user, closed) = ClosedServer::start();
    let token = user.write("token", &queue(&closed.operator, "token create w --scope claim"));
    user.set("QUEUE_OUTPUT", "table");
    queue(&user, "add --id j --max-attempts 1");
    let script = r#"step a
        [ -n "$(queue checkpoint)" ] || queue checkpoint --set '{"at": 1}'
        verdict=$(queue wait-for 'ok & go')
        step b; queue sleep nap 50ms; queue wait-for never --max 50ms
        echo "[$?, $verdict, $(queue checkpoint)]""#;
    let worker = worker(&user, &["--slots", "2", "--access-token-file", &token], script);
    until_written(&user, "log", "job j released");
    let shown = queue(&user, "get j");
    for line in ["a: 2 bytes", "ok & go: waiting for the signal\n", r#"1: {"at": 1}"#] {
        assert!(shown.contains(line) && !shown.contains("ready"), "{line}: {shown}");
    }
    user.queue(&["signal", "j", "ok & go", "--value", "-7"]).with_code(0);
    user.queue(&["signal", "j", "ok & go", "--value", "8"]).stderr(4);
    assert_eq!(job_when(&user, "completed")["result"], json!([10, -7, {"at": 1}]));
    worker.terminate().with_code(0);
    let log = read(&user, "log");
    assert!(!log.contains("lost") && !log.contains("could not"), "{log}");
    assert_eq!(read(&user, "ran"), "ab");
    assert_eq!(fs::read_dir(user.home.path()).unwrap().count(), 3, "no temporary files are left");
}

#[test]
fn a_step_replays_its_bytes_and_saves_no_failure() {
    let (mut user, _server) = user_and_server();
    assert!(user.queue(&["step", "s", "--", "true"]).stderr(2).contains("inside a job"));
    enter_job(&mut user);
    assert_eq!(
        user.queue(&["step", "0", "--", "sh", "-c", "echo no; exit 42"]).with_code(42),
        "no"
    );
    user.queue(&["step", "0", "--", "./missing"]).stderr(127);
    for (name, bytes) in
        [&b""[..], b" a\0\r\n\n", b"\xff\xfe", &vec![1; 100_000]].iter().enumerate()
    {
        fs::write(user.path("in"), bytes).unwrap();
        for program in ["cat", "false"] {
            let mut step = user.command(&["step", &name.to_string(), "--", program, "in"]);
            finish(step.stdout(fs::File::create(user.path("out")).unwrap()).spawn().unwrap())
                .with_code(0);
            assert!(fs::read(user.path("out")).unwrap() == *bytes, "{name} {program}");
        }
    }
    user.queue(&["step", "large", "--", "seq", "100000"]).stderr(1);
    assert!(job_when(&user, "failed")["error"].to_string().contains("262144"));
    user.queue(&["step", "stale", "--", "touch", "ran"]).stderr(4);
    assert!(!user.path("ran").exists());
}

#[test]
fn a_retry_resumes_unless_it_is_told_to_forget() {
    let (user, _server) = user_and_server();
    let _worker = worker(&user, &[], "step a; step b; step c; exit 1");
    for (line, ran) in [
        ("add --id j --max-attempts 1", "abc"),
        ("retry j", ""),
        ("retry j --from b", "bc"),
        ("retry j --fresh", "abc"),
    ] {
        user.write("ran", "");
        queue(&user, line);
        job_when(&user, "failed");
        assert_eq!(read(&user, "ran"), ran, "{line}");
    }
}

#[test]
fn a_wait_lets_running_steps_finish_and_no_trap_gets_past_it() {
    let (user, _server) = user_and_server();
    queue(&user, "add --id j");
    let script = "trap : TERM; mkfifo begun
        queue step slow -- sh -c 'echo > begun; sleep 0.3' & cat begun
        queue wait-for go; touch past";
    let _worker = worker(&user, &[], script);
    until_written(&user, "log", "job j released");
    assert_eq!(job_when(&user, "scheduled")["saved"]["steps"][0]["name"], "slow");
    assert!(!user.path("past").exists());
}

#[test]
fn a_draining_worker_releases_a_job_at_its_next_step_or_checkpoint() {
    for (call, by_signal) in [("queue step $i -- true", true), ("queue checkpoint --set $i", false)]
    {
        let (user, _server) = user_and_server();
        queue(&user, "add --id j");
        let script = format!("step a; for i in $(seq 900); do {call} || exit; sleep 0.05; done");
        let worker = worker(&user, &["--drain", "1h"], &script);
        until_written(&user, "ran", "a");
        if by_signal {
            worker.terminate().with_code(0);
        } else {
            queue(&user, "drain w");
        }
        until_written(&user, "log", "job j released");
        assert_eq!(job_when(&user, "pending")["attempts"][0]["reason"], "the worker is draining");
    }
}

#[test]
fn a_draining_worker_finishes_a_job_with_one_attempt() {
    let (user, _server) = user_and_server();
    queue(&user, "add --id j --max-attempts 1");
    let worker = worker(
        &user,
        &[],
        "step a; until grep -q 'no new jobs' log; do sleep 0.02; done; step b; step c",
    );
    until_written(&user, "ran", "a");
    signal(worker.child.as_ref().unwrap(), Signal::TERM);
    job_when(&user, "completed");
    assert_eq!(read(&user, "ran"), "abc");
}

#[test]
fn a_step_outlasts_an_outage() {
    let (user, server) = user_and_server();
    queue(&user, "add --id j --max-attempts 1");
    let script = "queue step a --timeout 200ms -- sh -c 'printf a >> ran; while [ -e up ]; do sleep 0.02; done' 2> warned";
    let (up, port) = (user.write("up", ""), server.port);
    let _worker = worker(&user, &[], script);
    until_written(&user, "ran", "a");
    drop(server);
    fs::remove_file(up).unwrap();
    until_written(&user, "warned", "trying again");
    let _server = Server::start_at(&user, &user.path("data"), port);
    job_when(&user, "completed");
    assert_eq!(read(&user, "ran"), "a");
}

/// Forwards one request to the server, but refuses saves and a release for `nap` while the file `short` exists.
fn forward_unless_short(mut client: &TcpStream, port: u16, short: &Path) -> io::Result<()> {
    let (mut reader, mut head, mut body) = (BufReader::new(client), String::new(), String::new());
    while reader.read_line(&mut head)? > 2 {}
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    reader.take(length.unwrap_or(0)).read_to_string(&mut body)?;
    if (head.starts_with("POST /work/save") || body.contains("nap") && !body.contains("keep_lease"))
        && short.exists()
    {
        let error = json!(ApiError::new(Code::MemoryFull, "No memory."));
        return write!(client, "HTTP/1.1 503 X\r\nconnection: close\r\n\r\n{error}");
    }
    let mut server = TcpStream::connect(("127.0.0.1", port))?;
    write!(server, "{}\r\nconnection: close\r\n\r\n{body}", head.trim_end())?;
    io::copy(&mut server, &mut client).map(drop)
}

#[test]
fn in_a_shortage_a_script_runs_on_and_saves_before_it_is_released() {
    let ((user, server), proxy) = (user_and_server(), two_ports());
    let (short, port) = (user.write("short", ""), server.port);
    let listener = TcpListener::bind(("127.0.0.1", proxy)).unwrap();
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            drop(forward_unless_short(&client, port, Path::new(&short)));
        }
    });
    queue(&user, "add --id j");
    let script = format!(
        "set -e; QUEUE_ADDR=127.0.0.1:{proxy}
        queue sleep nap 50ms; step a; queue checkpoint --set 1; queue checkpoint --set 2; queue sleep kept 50ms; step b
        queue checkpoint >> ran; queue wait-for go"
    );
    let _worker = worker(&user, &[], &script);
    until_written(&user, "ran", "ab2");
    until_written(&user, "log", "warning: not saved yet");
    assert_eq!(job_when(&user, "running")["saved"]["steps"], json!([]));
    fs::remove_file(user.path("short")).unwrap();
    let saved = &job_when(&user, "scheduled")["saved"];
    assert_eq!(
        json!([
            saved["steps"][1]["name"],
            saved["checkpoint"],
            saved["waits"].to_string().matches("timed_out").count()
        ]),
        json!(["b", 2, 2])
    );
}

#[tokio::test]
async fn a_rust_worker_reports_nothing_after_a_wait() {
    let (user, server) = user_and_server();
    queue(&user, "add --id j");
    let addresses = vec![server.address.parse().unwrap()];
    let client =
        Client::new(Options { addresses, timeout: TIMEOUT, patience: TIMEOUT, access_token: None });
    let worker = Worker::new(&client, ClaimRequest::new("w".parse().unwrap()));
    let own = client.clone();
    let function = move |job: Claimed| {
        let (client, work_id, token) = (own.clone(), job.work_id.clone(), job.token);
        let wait = WaitRequest {
            keep_lease: false,
            work_id,
            token,
            name: "nap".parse().unwrap(),
            timeout_ms: Some(50),
            sleep: true,
        };
        async move { Ok::<_, Failure>(client.wait(&wait).await?.value.status) }
    };
    let ended = async { drop(client.get(&"j".parse().unwrap(), TIMEOUT).await) };
    worker.run_until(function, ended).await.unwrap();
    assert_eq!(job_when(&user, "completed")["result"], "timed_out");
    assert_eq!(
        server.metric("queue_http_requests_total", r#"{method="POST",route="/work/complete"#),
        1
    );
}

#[test]
fn queue_run_waits_in_the_process_and_refuses_a_second_use_of_a_name() {
    let script = with_prelude(
        "echo once; queue step a -- false; step a; step a; echo $?
        queue sleep a 50ms; queue signal $QUEUE_WORK_ID go --value 5 > /dev/null & queue wait-for go",
    );
    let user = User::new();
    let said = user.queue(&["run", "--data-dir", "data", "--", "sh", "-c", &script]);
    assert_eq!((&*said.with_code(0), &*read(&user, "ran")), ("once\n2\n5", "a"));
}

#[test]
#[ignore = "slow"]
fn a_wait_exits_with_9_if_nothing_stops_the_script() {
    let (mut user, _server) = user_and_server();
    enter_job(&mut user);
    assert!(user.queue(&["wait-for", "go"]).stderr(9).contains("must exit"));
}

#[test]
fn a_script_gets_past_no_wait_that_fails_and_no_step_that_fails_the_job() {
    for (script, error) in [
        ("queue sleep a 0s; queue wait-for a", "already has a wait"),
        ("queue wait-for a --timeout 9s", "--max"),
        ("queue step a -- head -c 300000 /dev/zero", "can't save"),
    ] {
        let (user, _server) = user_and_server();
        queue(&user, "add --id j --max-attempts 1");
        let _worker = worker(&user, &[], &format!("{script}; touch past"));
        assert!(job_when(&user, "failed")["error"].to_string().contains(error));
        until_written(&user, "log", "shows its error");
        assert!(!user.path("past").exists());
    }
}

#[test]
fn a_wait_inside_a_step_lets_other_steps_finish() {
    let (user, _server) = user_and_server();
    queue(&user, "add --id j");
    let script = "queue step slow -- sh -c 'touch begun; until queue get j -o json | grep -q approval; do sleep 0.05; done' &
        until [ -e begun ]; do sleep 0.01; done; queue step outer -- queue wait-for approval";
    let _worker = worker(&user, &[], script);
    assert_eq!(job_when(&user, "scheduled")["saved"]["steps"][0]["name"], "slow");
}
