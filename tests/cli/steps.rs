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
    wire::{ApiError, ClaimRequest, Code, RestartRequest, SavedQuery, WaitRequest},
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
pub(crate) fn worker(user: &User, flags: &[&str], script: &str) -> WorkerProcess {
    let script = with_prelude(script);
    let words =
        [&["worker", "--no-gossip", "--worker", "w"], flags, &["--", "sh", "-c", &script]].concat();
    let log = fs::File::create(user.path("log")).unwrap();
    WorkerProcess { child: Some(user.command(&words).stderr(log).spawn().unwrap()) }
}

#[track_caller]
pub(crate) fn queue(user: &User, line: &str) -> String {
    user.queue(&line.split(' ').collect::<Vec<_>>()).with_code(0)
}

/// Adds a job with two attempts and this backoff.
pub(crate) fn add(user: &User, id: &str, backoff_ms: u64, payload: impl Into<Value>) {
    let backoff = json!({"initial_ms": backoff_ms});
    let job =
        json!({"work_id": id, "max_attempts": 2, "backoff": backoff, "payload": payload.into()});
    user.queue(&["add", "--file", &user.write("job.json", &job.to_string())]).with_code(0);
}

pub(crate) fn read(user: &User, file: &str) -> String {
    String::from_utf8_lossy(&fs::read(user.path(file)).unwrap_or_default()).into_owned()
}

#[track_caller]
pub(crate) fn until_written(user: &User, file: &str, text: &str) {
    assert!(until(TIMEOUT, || read(user, file).contains(text)), "no {text}: {}", read(user, "log"));
}

/// Waits until the job `j` is in this state, and returns it.
#[track_caller]
pub(crate) fn job_when(user: &User, state: &str) -> Value {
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
#[ignore = "slow"]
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
#[ignore = "slow"]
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
#[ignore = "slow"]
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
#[ignore = "slow"]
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
#[ignore = "slow"]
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
#[ignore = "slow"]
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

/// Starts a proxy that responds with the error that `refusal` returns for a request's text. Returns its address.
pub(crate) fn proxy(
    server: &Server,
    refusal: impl Fn(&str) -> Option<ApiError> + Clone + Send + 'static,
) -> String {
    responding_proxy(server, move |request| {
        refusal(request).map(|error| (if error.retryable { 503 } else { 400 }, json!(error)))
    })
}

/// The same with any status and body.
pub(crate) fn responding_proxy(
    server: &Server,
    respond: impl Fn(&str) -> Option<(u16, Value)> + Clone + Send + 'static,
) -> String {
    let (address, port) = (format!("127.0.0.1:{}", two_ports()), server.port);
    let listener = TcpListener::bind(&address).unwrap();
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let respond = respond.clone();
            thread::spawn(move || forward(&client, port, respond));
        }
    });
    address
}

/// A proxy that refuses saves and a release for `nap` until the file `short` is removed.
pub(crate) fn short_proxy(user: &User, server: &Server) -> String {
    let short = user.write("short", "");
    proxy(server, move |request| {
        let is_nap = request.contains(r#""name":"nap""#) && !request.contains("keep_lease");
        ((request.starts_with("POST /work/save") || is_nap) && Path::new(&short).exists())
            .then(|| ApiError::new(Code::MemoryFull, "No memory."))
    })
}

fn forward(
    mut client: &TcpStream,
    port: u16,
    respond: impl Fn(&str) -> Option<(u16, Value)>,
) -> io::Result<()> {
    let (mut reader, mut head, mut body) = (BufReader::new(client), String::new(), String::new());
    while reader.read_line(&mut head)? > 2 {}
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    reader.take(length.unwrap_or(0)).read_to_string(&mut body)?;
    if let Some((status, body)) = respond(&format!("{head}{body}")) {
        return write!(client, "HTTP/1.1 {status} X\r\nconnection: close\r\n\r\n{body}");
    }
    let mut server = TcpStream::connect(("127.0.0.1", port))?;
    write!(server, "{}\r\nconnection: close\r\n\r\n{body}", head.trim_end())?;
    io::copy(&mut server, &mut client).map(drop)
}

#[test]
#[ignore = "slow"]
fn in_a_shortage_a_script_runs_on_and_saves_before_it_is_released() {
    let (user, server) = user_and_server();
    let proxy = short_proxy(&user, &server);
    queue(&user, "add --id j");
    let script = format!(
        "set -e; QUEUE_ADDR={proxy}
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
#[ignore = "slow"]
async fn a_rust_worker_reports_nothing_after_a_wait_or_a_restart() {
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
            timeout_ms: Some(50),
            sleep: true,
            ..WaitRequest::new(work_id, token, "nap".parse().unwrap())
        };
        async move {
            if client.saved(&wait.work_id, &SavedQuery::default()).await?.value.number == 0 {
                client
                    .restart(&RestartRequest {
                        work_id: wait.work_id,
                        token,
                        value: Box::default(),
                    })
                    .await?;
                return Ok(None);
            }
            Ok::<_, Failure>(Some(client.wait(&wait).await?.value.status))
        }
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
#[ignore = "slow"]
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
#[ignore = "slow"]
fn a_script_gets_past_no_wait_that_fails_and_no_step_that_fails_the_job() {
    for (script, error) in [
        ("queue sleep a 0s; queue wait-for a", "already has a wait"),
        ("queue wait-for a --timeout 9s", "--max"),
        ("x=$(queue step a -- head -c 300000 /dev/zero)", "can't save"),
        ("queue receive a --topic t", "--workflow"),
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
#[ignore = "slow"]
fn a_wait_inside_a_step_lets_other_steps_finish() {
    let (user, _server) = user_and_server();
    queue(&user, "add --id j");
    let script = "queue step slow -- sh -c 'touch begun; until queue get j -o json | grep -q approval; do sleep 0.05; done' &
        until [ -e begun ]; do sleep 0.01; done; queue step outer -- queue wait-for approval";
    let _worker = worker(&user, &[], script);
    assert_eq!(job_when(&user, "scheduled")["saved"]["steps"][0]["name"], "slow");
}

#[test]
#[ignore = "slow"]
fn a_steps_log_is_live_and_only_its_result_is_replayed() {
    let (user, _server) = user_and_server();
    queue(&user, "add --id j");
    let script = r#"queue step a -- sh -c 'echo epoch; until queue logs j | grep -q epoch; do sleep 0.1; done
        echo "[$PYTHONUNBUFFERED]"; yes word | head -999'; queue wait-for go > /dev/null"#;
    let _worker = worker(&user, &[], script);
    assert_eq!(job_when(&user, "scheduled")["saved"]["steps"][0]["bytes"], r#""[1]\n""#.len());
    queue(&user, "signal j go");
    assert_eq!(job_when(&user, "completed")["result"], json!([1]));
}

#[test]
#[ignore = "slow"]
fn a_result_that_spans_a_step_is_replayed_whole() {
    let (user, _server) = user_and_server();
    queue(&user, "add --id j");
    let _worker =
        worker(&user, &[], "echo [; queue step a -- seq -f %g, 999; queue sleep b 50ms; echo 0]");
    assert_eq!(job_when(&user, "completed")["result"][998], 999);
}

#[test]
#[ignore = "slow"]
fn a_kill_after_progress_is_free() {
    let (user, _server) = user_and_server();
    add(&user, "j", 0, ());
    let script = "for i in 1 2 3; do step $i; ! mkdir $i || kill -9 $$; done";
    let _worker = worker(&user, &[], script);
    assert!(job_when(&user, "completed")["attempts"].to_string().contains("SIGKILL"));
    assert_eq!(read(&user, "ran"), "123");
}

#[test]
#[ignore = "slow"]
fn a_drain_does_not_separate_a_checkpoint_from_its_sleep() {
    let (user, _server) = user_and_server();
    queue(&user, "add --id j");
    let script = r#"queue step a -- sh -c "kill $PPID; until grep -q 'no new' log; do sleep 0.02; done"
        queue checkpoint --set 1; queue sleep month 30d"#;
    let _worker = worker(&user, &[], script);
    assert_eq!(job_when(&user, "scheduled")["saved"]["waiting_for"], "month");
}

#[test]
#[ignore = "slow"]
fn a_failure_waits_for_running_steps_and_a_handled_error_warns() {
    let (user, _server) = user_and_server();
    queue(&user, "add --id j --max-attempts 1");
    let script = "queue step a -- false; mkfifo begun
        queue step slow -- sh -c 'echo > begun; sleep 0.3' > warned 2>&1 & cat begun; exit 1";
    let _worker = worker(&user, &[], script);
    assert_eq!(job_when(&user, "failed")["saved"]["steps"][0]["name"], "slow");
    assert!(read(&user, "warned").contains("--workflow"));
}

#[test]
#[ignore = "slow"]
fn a_retry_warns_of_the_signals_and_the_checkpoint_that_it_discards() {
    let (mut user, _server) = user_and_server();
    enter_job(&mut user);
    for line in ["signal j early", "step a -- true", "checkpoint --set 1", "signal j late"] {
        queue(&user, line);
    }
    for (flag, expected) in [("--from=a", [false, true, true]), ("--fresh", [true, false, false])] {
        queue(&user, "cancel j");
        let warnings = user.queue(&["retry", "j", flag]).stderr;
        assert_eq!(
            ["early", "late", "checkpoint"].map(|it| warnings.contains(it)),
            expected,
            "{warnings}"
        );
    }
}

#[test]
#[ignore = "slow"]
fn a_parallel_steps_log_does_not_split_a_result() {
    let (user, _server) = user_and_server();
    queue(&user, "add --id j");
    let script = r#"mkfifo begun logged
        queue step a -- sh -c 'printf "[\n1,\n2"; : > begun; cat logged; echo ]' &
        cat begun; queue step b -- echo working; : > logged; wait"#;
    let _worker = worker(&user, &[], script);
    assert_eq!(job_when(&user, "completed")["result"], json!([1, 2]));
}
