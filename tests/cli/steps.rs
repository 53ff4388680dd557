//! Scripts that resume: `queue step`, `checkpoint`, `sleep`, `receive`, `wake`, and `retry --fresh` and `--from`.

use std::{
    fs,
    io::{self, BufRead as _, BufReader, Read as _, Write as _},
    net::{TcpListener, TcpStream},
    path::Path,
    thread,
};

use quorate_client::{Claimed, Client, Failure, Options, Worker};
use rustix::process::Signal;
use serde_json::{Value, json};
use wire::{ApiError, ClaimRequest, Code, RestartRequest, SavedQuery, WaitRequest};

use crate::{
    clients::user_and_server,
    closed::ClosedServer,
    harness::{Server, TIMEOUT, User, has_ended, signal, two_ports, until},
    worker::WorkerProcess,
    workflows::until_shown,
};

/// The script with `queue` in its path, and `step NAME` for a step that appends its name to the file `ran`.
pub(crate) fn with_prelude(script: &str) -> String {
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
        verdict=$(queue receive 'ok & go' --topic 'ok & go')
        step b; queue sleep nap 1h; queue receive never --topic t --max 50ms
        echo "[$?, $verdict]""#;
    let flags = ["--workflow", "--slots", "2", "--access-token-file", &token];
    let worker = worker(&user, &flags, script);
    until_written(&user, "log", "job j released");
    let text = queue(&user, "get j");
    for line in ["a: 2 bytes", "ok & go: waiting for a message (ok & go)\n"] {
        assert!(text.contains(line) && !text.contains("ready"), "{line}: {text}");
    }
    assert!(user.queue(&["wake", "j"]).stderr(4).contains("isn't sleeping"));
    let removed = user.queue(&["signal", "j", "go", "--value", "-7"]).stderr(2);
    assert!(removed.contains("`queue send j go`") && removed.contains("`queue wake j go`"));

    user.queue(&["send", "j", "ok & go", "--value", "-7"]).with_code(0);
    until_shown(&user, "nap: sleeping");
    assert_eq!(queue(&user, "wake j -o plain"), "woken");
    let result = json!([10, {"topic": "ok & go", "value": -7}]);
    assert_eq!(job_when(&user, "completed")["result"], result);
    worker.terminate().with_code(0);
    let log = read(&user, "log");
    assert!(!log.contains("lost") && !log.contains("could not"), "{log}");
    assert_eq!(read(&user, "ran"), "ab");
    assert_eq!(fs::read_dir(user.home.path()).unwrap().count(), 3, "no temporary files are left");
}

#[test]
#[ignore = "slow"]
fn a_step_replays_its_bytes() {
    let (user, _server) = user_and_server();
    let outputs = [&b""[..], b" a\0\r\n\n", b"\xff\xfe", &vec![1; 100_000]];
    for (name, bytes) in outputs.iter().enumerate() {
        fs::write(user.path(&format!("in{name}")), bytes).unwrap();
    }
    queue(&user, "add --id j");
    let script = "run=replay program=false; mkdir once && run=first program=cat
        for i in 0 1 2 3; do queue step $i -- $program in$i > $run$i || exit; done
        queue sleep nap 1h";
    let _worker = worker(&user, &[], script);
    job_when(&user, "scheduled");
    queue(&user, "wake j nap");
    job_when(&user, "completed");
    for (name, bytes) in outputs.iter().enumerate() {
        for run in ["first", "replay"] {
            assert!(fs::read(user.path(&format!("{run}{name}"))).unwrap() == *bytes, "{run}{name}");
        }
    }
}

#[test]
#[ignore = "slow"]
fn without_a_worker_a_step_or_a_wait_fails_the_job_but_a_checkpoint_works() {
    for (line, error) in [
        ("step a -- touch ran", "`queue worker`"),
        ("sleep a 1s", "`queue worker`"),
        ("wait-for a", "queue receive a --topic a"),
    ] {
        let (mut user, _server) = user_and_server();
        let words: Vec<_> = line.split(' ').collect();
        user.queue(&words).stderr(2);
        enter_job(&mut user);
        queue(&user, "checkpoint --set 7");
        assert_eq!(queue(&user, "checkpoint"), "7");
        assert!(user.queue(&words).stderr(2).contains(error));
        assert!(job_when(&user, "failed")["error"].to_string().contains(error));
        assert!(!user.path("ran").exists());
    }
}

#[test]
#[ignore = "slow"]
fn a_script_resumes_from_its_checkpoint_and_handles_a_failed_save_itself() {
    let (user, server) = user_and_server();
    add(&user, "j", 0, ());
    let script = r#"at=$(queue checkpoint)
        [ -n "$at" ] || { queue checkpoint --set '{"at": 1}'; exit 1; }
        queue checkpoint --set '{'; echo "[$?, $at]""#;
    let _worker = worker(&user, &[], script);
    assert_eq!(job_when(&user, "completed")["result"], json!([2, {"at": 1}]));
    assert_eq!(requests(&server, "POST", "/work/proceed"), 0);
}

pub(crate) fn requests(server: &Server, method: &str, route: &str) -> u64 {
    server.metric("queue_http_requests_total", &format!(r#"{{method="{method}",route="{route}"#))
}

#[test]
#[ignore = "slow"]
fn a_script_without_steps_needs_no_requests_or_files_and_may_leave_a_process() {
    let (mut user, server) = user_and_server();
    user.set("TMPDIR", &user.write("no-folder", ""));
    queue(&user, "add --id j");
    let script = "(while [ -e no-folder ]; do sleep 0.05; done) > /dev/null 2>&1 & echo [$!, $QUEUE_RESTARTS]";
    let _worker = worker(&user, &[], script);
    let result = &job_when(&user, "completed")["result"];
    assert!(!has_ended(&result[0].to_string()) && result[1] == 0, "{result}");
    assert_eq!(
        requests(&server, "GET", "/work/saved") + requests(&server, "POST", "/work/proceed"),
        0
    );
}

#[test]
#[ignore = "slow"]
fn a_workflow_is_released_if_its_worker_has_no_writable_folder() {
    let (mut user, _server) = user_and_server();
    user.set("TMPDIR", &user.write("no-folder", ""));
    queue(&user, "add --id j --max-attempts 1");
    let _worker = worker(&user, &[], "step a; touch past");
    until_written(&user, "log", "job j released");
    assert!(job_when(&user, "scheduled")["attempts"].to_string().contains("writable TMPDIR"));
    assert!(!user.path("ran").exists() && !user.path("past").exists());
}

#[test]
#[ignore = "slow"]
fn a_retry_resumes_unless_it_is_told_to_forget() {
    let (user, _server) = user_and_server();
    let _worker = worker(&user, &[], "step a; step b; step c; exit 1");
    for (line, ran) in [
        ("add --id j --max-attempts 1", "abc"),
        ("retry j", ""),
        ("retry j --from b --force", "bc"),
        ("retry j --fresh --force", "abc"),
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
        queue receive go --topic go; touch past";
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
        let script =
            format!("echo a > ran; for i in $(seq 900); do {call} || exit; sleep 0.05; done");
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
        queue sleep nap 50ms; step a; queue sleep kept 50ms; step b; queue receive go --topic go"
    );
    let _worker = worker(&user, &[], &script);
    until_written(&user, "ran", "ab");
    until_written(&user, "log", "warning: not saved yet");
    assert_eq!(job_when(&user, "running")["saved"]["steps"], json!([]));
    fs::remove_file(user.path("short")).unwrap();
    let saved = &job_when(&user, "scheduled")["saved"];
    assert_eq!(saved["steps"][1]["name"], "b");
    assert_eq!(saved["waits"].to_string().matches("timed_out").count(), 2);
}

#[test]
#[ignore = "slow"]
fn in_a_shortage_a_script_keeps_its_last_checkpoint_and_a_crash_does_not_fail_it() {
    let (user, server) = user_and_server();
    let proxy = short_proxy(&user, &server);
    add(&user, "j", 0, ());
    let script = format!(
        "set -e; QUEUE_ADDR={proxy}
        queue checkpoint --set 1; queue checkpoint --set 2; queue checkpoint
        ! mkdir crashed || kill -9 $$"
    );
    let _worker = worker(&user, &[], &script);
    assert_eq!(job_when(&user, "completed")["result"], 2);
    assert!(read(&user, "log").contains("this may run again"));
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
fn queue_run_waits_and_retries_in_the_process_and_restarts() {
    let script = with_prelude(
        "[ $QUEUE_RESTARTS = 0 ] || { step a; queue checkpoint; exit; }
        echo once; queue step no -- false || step a
        queue step flaky --max-attempts 2 -- sh -c '! mkdir flaky' || exit
        queue sleep a 50ms
        queue send $QUEUE_WORK_ID go --value 5 > /dev/null & queue receive go --topic go | jq .value
        queue continue-as-new --state 6",
    );
    let user = User::new();
    let output = user.queue(&["run", "--data-dir", "data", "--", "sh", "-c", &script]);
    assert_eq!((&*output.with_code(0), &*read(&user, "ran")), ("once\n5\n6", "aa"));
}

#[test]
#[ignore = "slow"]
fn queue_run_stops_a_script_whose_call_has_no_outcome() {
    let (user, _server) = user_and_server();
    for (script, code, error) in [
        ("step a; step a; touch past", 2, "already has a step"),
        ("queue wait-for go; touch past", 2, "queue receive"),
        ("queue step a -- ./missing; touch past", 1, "cannot run"),
        ("echo 1 | queue step a --max-attempts 2 -- grep 2; touch past", 1, "stdin is gone"),
        ("queue step a -- sh -c 'exit 42'", 42, "exit code 42"),
        (
            "mkfifo begun; queue step a -- sh -c ': > begun; sleep 0.5' & cat begun",
            1,
            "`wait` for its background jobs",
        ),
    ] {
        let message = user.queue(&["run", "--", "sh", "-c", &with_prelude(script)]).stderr(code);
        assert!(message.contains(error) && !user.path("past").exists(), "{script}: {message}");
    }
}

#[test]
#[ignore = "slow"]
fn a_steps_log_is_live_and_only_its_result_is_replayed() {
    let (user, _server) = user_and_server();
    queue(&user, "add --id j");
    let script = r#"queue step a -- sh -c 'echo epoch; until queue logs j | grep -q epoch; do sleep 0.1; done
        echo "[$PYTHONUNBUFFERED]"; yes word | head -999'; queue receive go --topic go > /dev/null"#;
    let _worker = worker(&user, &[], script);
    assert_eq!(job_when(&user, "scheduled")["saved"]["steps"][0]["bytes"], r#""[1]\n""#.len());
    queue(&user, "send j go");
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
fn a_failure_waits_for_running_steps() {
    let (user, _server) = user_and_server();
    queue(&user, "add --id j --max-attempts 1");
    let script = "mkfifo begun
        queue step slow -- sh -c 'echo > begun; sleep 0.3' & cat begun; exit 1";
    let _worker = worker(&user, &[], script);
    assert_eq!(job_when(&user, "failed")["saved"]["steps"][0]["name"], "slow");
}

#[test]
#[ignore = "slow"]
fn a_retry_warns_of_the_checkpoint_that_it_discards() {
    let (mut user, _server) = user_and_server();
    enter_job(&mut user);
    queue(&user, "checkpoint --set 1");
    for is_warned in [true, false] {
        queue(&user, "cancel j");
        let warnings = user.queue(&["retry", "j", "--fresh"]).stderr;
        assert_eq!(warnings.contains("checkpoint"), is_warned, "{warnings}");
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
