//! `queue worker`.

use std::{
    fs,
    io::{PipeReader, PipeWriter, Write as _, pipe},
    path::{Path, PathBuf},
    process::{Child, Stdio},
};

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::harness::{CommandOutput, Server, TIMEOUT, User, finish, has_ended, signal, until};

/// A server with a user, and calls for the tests of workers.
struct Fixture {
    user: User,
    server: Server,
}

impl Fixture {
    fn start() -> Self {
        let mut user = User::new();
        let server = Server::start(&user, &user.path("data"));
        user.set("QUEUE_ADDR", &server.address);
        Self { user, server }
    }

    fn add(&self, id: &str, more: &[&str]) {
        self.user.queue(&[&["add", "--id", id], more].concat()).with_code(0);
    }

    fn worker(&self, words: &[&str], script: &str) -> WorkerProcess {
        let words = [&["worker"], words, &["--", "sh", "-c", script]].concat();
        let child = self.user.command(&words).stdout(Stdio::piped()).spawn().unwrap();
        WorkerProcess { child: Some(child) }
    }

    /// Starts a worker, and returns the file with its messages, too.
    fn heard_worker(&self, words: &[&str], script: &str) -> (WorkerProcess, PathBuf) {
        let words = [&["worker"], words, &["--", "sh", "-c", script]].concat();
        let path = self.user.path("worker.log");
        let mut command = self.user.command(&words);
        let child = command.stderr(fs::File::create(&path).unwrap()).spawn().unwrap();
        (WorkerProcess { child: Some(child) }, path)
    }

    /// Waits until this number of claims wait at the server.
    #[track_caller]
    fn claims_wait(&self, count: u64) {
        let waiting = || self.server.metric("queue_claims_parked", " ");
        assert!(until(TIMEOUT, || waiting() == count), "{} claims wait", waiting());
    }

    /// The number of successful requests for a path.
    fn answered(&self, path: &str) -> u64 {
        let labels = format!("{{method=\"POST\",route=\"{path}\",status=\"2xx\"}}");
        self.server.metric("queue_http_requests_total", &labels)
    }

    fn job(&self, id: &str) -> Value {
        let job = self.user.queue(&["get", id, "-o", "json"]).with_code(0);
        serde_json::from_str(&job).unwrap()
    }

    #[track_caller]
    fn until(&self, id: &str, state: &str) -> Value {
        let mut job = Value::Null;
        let is_so = until(TIMEOUT, || {
            job = self.job(id);
            job["state"] == state
        });
        assert!(is_so, "{id} is not {state}: {job}");
        job
    }

    /// Waits until a heartbeat has brought the output of a job's command. The worker has then reported the job's start,
    /// and its call for news, which it began before its claim, waits at the server.
    #[track_caller]
    fn has_output(&self, id: &str) {
        let is_there = || self.job(id)["progress"]["log"].is_string();
        assert!(until(TIMEOUT, is_there), "no output: {}", self.job(id));
    }

    /// Waits for a file that a script writes, and returns its text.
    #[track_caller]
    fn written(&self, name: &str) -> String {
        assert!(until(TIMEOUT, || self.user.path(name).exists()), "nothing wrote {name}");
        fs::read_to_string(self.user.path(name)).unwrap().trim().to_owned()
    }

    /// A script that writes its process id to a file and then runs for ten minutes.
    fn long(&self, name: &str) -> String {
        let path = self.user.path(name).display().to_string();
        format!("echo $$ > {path}.new; mv {path}.new {path}; sleep 600")
    }
}

/// A running `queue worker`. Killed when dropped.
pub(crate) struct WorkerProcess {
    pub(crate) child: Option<Child>,
}

impl WorkerProcess {
    fn signal(&self, what: Signal) {
        signal(self.child.as_ref().unwrap(), what);
    }

    /// Waits until it has ended by itself.
    #[track_caller]
    fn ended(mut self) -> CommandOutput {
        finish(self.child.take().unwrap())
    }

    #[track_caller]
    pub(crate) fn terminate(self) -> CommandOutput {
        self.signal(Signal::TERM);
        self.ended()
    }
}

impl Drop for WorkerProcess {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().unwrap();
            child.wait().unwrap();
        }
    }
}

/// Waits until a file contains this text.
#[track_caller]
fn says(path: &Path, what: &str) {
    let describe = || fs::read_to_string(path).unwrap();
    assert!(until(TIMEOUT, || describe().contains(what)), "not said: {what}: {}", describe());
}

#[test]
fn each_job_runs_the_command_with_its_payload_and_the_last_json_line_is_its_result() {
    let site = Fixture::start();
    site.add("a", &["work", "--payload", "{\"n\": 1}", "--type", "t"]);
    site.add("b", &["work", "--payload", "[2]"]);
    let script = "p=$(cat); echo \"ran $QUEUE_WORK_ID\"; \
        echo \"{\\\"p\\\":$p,\\\"env\\\":\\\"$QUEUE_ATTEMPT $QUEUE_NAME $QUEUE_WORK_TYPE $QUEUE_WORKER\\\"}\"; \
        echo bye; [ -n \"$QUEUE_TOKEN\" ] && [ -n \"$QUEUE_ADDR\" ]";
    let worker = site.worker(&["work", "--worker", "w1", "--no-gossip"], script);
    let (a, b) = (site.until("a", "completed"), site.until("b", "completed"));
    assert_eq!(a["result"], json!({"p": {"n": 1}, "env": "1 work t w1"}));
    assert_eq!(b["result"], json!({"p": [2], "env": "1 work default w1"}));
    let output = worker.terminate();
    assert!(output.stderr.contains("job a completed"), "{}", output.stderr);
    let stdout = output.with_code(0);
    assert!(stdout.contains("ran a\n") && stdout.contains("ran b\n"), "{stdout}");
}

#[test]
#[ignore = "slow"]
fn a_command_that_fails_or_cannot_be_run_fails_the_attempt_and_says_why() {
    let site = Fixture::start();
    site.add("a", &["--max-attempts", "1"]);
    let worker = site.worker(&["--no-gossip"], "echo the disk is full >&2; exit 3");
    let job = site.until("a", "failed");
    let error = job["attempts"][0]["error"].as_str().unwrap().to_owned();
    assert!(error.contains("exit status: 3") && error.contains("the disk is full"), "{error}");
    worker.terminate().with_code(0);
    // A program that the job names is the job's matter.
    site.add("b", &["--max-attempts", "1", "--payload", "\"no-such-tool\""]);
    let worker = site.worker(&["--no-gossip"], "exec $(tr -d '\"')");
    let job = site.until("b", "failed");
    let error = job["attempts"][0]["error"].as_str().unwrap().to_owned();
    assert!(error.contains("exit status: 127") && error.contains("no-such-tool"), "{error}");
    worker.terminate().with_code(0);
}

// Situation: the command of a worker is mistyped, plainly or behind a shell. Claim: no job pays for it with an attempt.
#[test]
#[ignore = "slow"]
fn what_this_machine_cannot_run_is_given_back_and_counts_for_nothing() {
    let site = Fixture::start();
    for id in ["a", "b"] {
        site.add(id, &["--max-attempts", "1"]);
    }
    for (program, why) in [("pyhton", "No such file"), ("/nonexistent/x", "No such file")] {
        let words = ["worker", "--no-gossip", "--", program, "x.py"];
        let stderr = site.user.queue(&words).stderr(127);
        assert!(stderr.contains(&format!("cannot run {program}: {why}")), "{stderr}");
    }
    let script = site.user.write("not-executable", "");
    assert_eq!(site.user.queue(&["worker", "--", &script]).code, Some(126));
    assert_eq!(site.job("a")["attempts"], json!([]), "nothing was claimed");
    let (worker, output_path) = site.heard_worker(&["--no-gossip", "--slots", "2"], "pyhton x.py");
    says(&output_path, "this machine cannot run the command: ");
    says(&output_path, "pyhton");
    for id in ["a", "b"] {
        let is_back = || site.job(id)["attempts"][0]["end"] == "released";
        assert!(until(TIMEOUT, is_back), "{}", site.job(id));
    }
    worker.terminate().with_code(0);
    for id in ["a", "b"] {
        assert_eq!(site.job(id)["attempt"], 0);
    }
}

// Situation: commands print what people print. Claim: only a result is stored as one; what else there is stands beside
// it, and what the command itself has said of its progress stays.
#[test]
#[ignore = "slow"]
fn a_result_is_what_the_command_meant_and_anything_else_is_kept_as_its_output() {
    let site = Fixture::start();
    let script = r#"case $QUEUE_WORK_ID in
        pretty) printf '{\n "files": [\n  "a",\n  "b"\n ],\n "n": 1.10\n}\n' ;;
        lines) printf '[[1,2],\n[3,4]]' ;;
        plain) echo 'all went well' ;;
    esac"#;
    let words = ["worker", "--no-gossip", "--", "sh", "-c", script, env!("CARGO_BIN_EXE_queue")];
    let child = site.user.command(&words).stdout(Stdio::null()).spawn().unwrap();
    let worker = WorkerProcess { child: Some(child) };
    let job = |id: &str| {
        site.add(id, &[]);
        site.until(id, "completed")
    };
    assert_eq!(job("pretty")["result"], json!({"files": ["a", "b"], "n": 1.10}));
    assert!(site.user.queue(&["get", "pretty", "-o", "json"]).stdout.contains("1.10"));
    assert_eq!(job("lines")["result"], json!([[1, 2], [3, 4]]));
    let plain = job("plain");
    assert_eq!(
        (&plain["result"], &plain["progress"]["output"]),
        (&Value::Null, &json!("all went well"))
    );
    worker.terminate().with_code(0);
}

#[test]
#[ignore = "slow"]
fn stderr_in_any_encoding_reaches_the_job() {
    let site = Fixture::start();
    site.add("a", &["--max-attempts", "1"]);
    let script = r"printf 'Jos\351 \360\237 \000 \033[31m' >&2; exit 1";
    let worker = site.worker(&["--no-gossip"], script);
    let job = site.until("a", "failed");
    let error = job["attempts"][0]["error"].as_str().unwrap();
    let ended = "the command ended with exit status: 1";
    assert_eq!(error, format!("Jos\u{fffd} \u{fffd}\n{ended}"));
    worker.terminate().with_code(0);
}

// Situation: whoever started the worker ignores the ends of its children, as some supervisors do. Claim: how a command
// ends is known all the same.
#[test]
#[ignore = "slow"]
fn a_worker_that_was_started_deaf_to_its_children_knows_how_they_end() {
    let site = Fixture::start();
    site.add("a", &[]);
    let command = site.user.command(&["worker", "--no-gossip", "--", "sh", "-c", "echo 7"]);
    let mut deaf = std::process::Command::new("env");
    deaf.arg("--ignore-signal=CHLD")
        .arg(command.get_program())
        .args(command.get_args())
        .env_clear();
    deaf.envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))));
    let child = deaf.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let worker = WorkerProcess { child: Some(child) };
    assert_eq!(site.until("a", "completed")["result"], 7);
    worker.terminate().with_code(0);
}

// Situation: the worker is the first process of a container, and a command leaves a process behind, which ends. Claim:
// nothing is left of that one, and the commands' own ends are known.
#[test]
#[ignore = "slow"]
fn the_first_process_of_a_container_collects_the_dead() {
    let site = Fixture::start();
    let mut apart = vec!["--pid", "--fork", "--mount-proc", "--kill-child"];
    if !rustix::process::getuid().is_root() {
        apart.extend(["--user", "--map-root-user"]);
    }
    let unshare = || std::process::Command::new("unshare");
    if !unshare().args(&apart).arg("true").status().is_ok_and(|status| status.success()) {
        let missing = "no process namespace can be made here: nothing was tried\n";
        std::io::stderr().write_all(missing.as_bytes()).unwrap();
        return;
    }
    let orphan = site.user.path("orphan").display().to_string();
    // The dead stay in `/proc` until they are collected.
    let script = format!(
        "setsid -f sh -c 'echo $$ > {orphan}.new; mv {orphan}.new {orphan}';
        until [ -e {orphan} ]; do sleep 0.02; done;
        while [ -e /proc/$(cat {orphan}) ]; do sleep 0.02; done; echo $PPID"
    );
    let command = site.user.command(&["worker", "--no-gossip", "--", "sh", "-c", &script]);
    let mut contained = unshare();
    contained.args(&apart).arg(command.get_program()).args(command.get_args()).env_clear();
    contained.envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))));
    let child = contained.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    let _worker = WorkerProcess { child: Some(child) };
    site.add("a", &[]);
    assert_eq!(site.until("a", "completed")["result"], 1, "the worker is the first process");
}

// Situation: a command ends while no server is there; the worker is told to stop. Claim: it waits for a server and
// completes the job, which an end of its drain does not cost.
#[test]
#[ignore = "slow"]
fn what_a_command_did_while_no_server_was_there_is_settled_when_one_is_back() {
    let site = Fixture::start();
    site.add("a", &["--lease", "1h"]);
    let go = site.user.path("go").display().to_string();
    let started = site.user.path("started").display().to_string();
    let script = format!("touch {started}; until [ -e {go} ]; do sleep 0.02; done; echo 1");
    let (worker, output_path) = site.heard_worker(&["--no-gossip", "--drain", "1ms"], &script);
    site.written("started");
    let Fixture { user, server } = site;
    let port = server.port;
    drop(server);
    fs::write(&go, "").unwrap();
    says(&output_path, "job a has completed, but no server has accepted that yet");
    worker.signal(Signal::TERM);
    says(&output_path, "taking no new jobs");
    let (listen, data) = (format!("127.0.0.1:{port}"), user.path("data").display().to_string());
    let words = ["serve", "--listen", &listen, "--data-dir", &data, "--node-id", "n1"];
    let server = Server::spawn(&user, port, &words);
    worker.ended().with_code(0);
    let site = Fixture { user, server };
    let job = site.job("a");
    assert_eq!((&job["state"], &job["result"]), (&json!("completed"), &json!(1)), "{job}");
}

// Situation: a server comes back from a restart and wants access tokens; the worker's is handed out later. Claim: the
// worker says so, and goes on with the new one.
#[test]
#[ignore = "slow"]
fn a_worker_outlasts_the_day_on_which_access_tokens_are_switched_on() {
    let mut user = User::new();
    let server = Server::start(&user, &user.path("data"));
    user.set("QUEUE_ADDR", &server.address);
    let token = user.write("token", "stale-0123456789abcdef\n");
    user.set("QUEUE_ACCESS_TOKEN_FILE", &token);
    let site = Fixture { user, server };
    let (worker, output_path) = site.heard_worker(&["--no-gossip"], "exit 0");
    site.add("a", &[]);
    site.until("a", "completed");
    let Fixture { user, server } = site;
    let port = server.port;
    server.terminate();
    let access = user.write("access", "work work-0123456789abcdef\n");
    let (listen, data) = (format!("127.0.0.1:{port}"), user.path("data").display().to_string());
    let words = ["serve", "--listen", &listen, "--data-dir", &data, "--node-id", "n1"];
    let server = Server::spawn(&user, port, &[&words[..], &["--access-file", &access]].concat());
    says(&output_path, "access token");
    user.write("token", "work-0123456789abcdef\n");
    let site = Fixture { user, server };
    site.server.await_leader(&site.user);
    site.add("b", &[]);
    site.until("b", "completed");
    worker.terminate().with_code(0);
}

/// A pipe that takes nothing more, and the end of it that nobody reads.
fn stalled() -> (PipeReader, PipeWriter) {
    let (reader, mut writer) = pipe().unwrap();
    rustix::io::ioctl_fionbio(&writer, true).unwrap();
    while writer.write(&[b'.'; 4096]).is_ok() {}
    rustix::io::ioctl_fionbio(&writer, false).unwrap();
    (reader, writer)
}

// Situation: nobody reads what the worker and its commands print, as when a terminal is stopped. Claim: it claims,
// keeps its leases, and finds the results.
#[test]
#[ignore = "slow"]
fn a_worker_whose_output_nobody_reads_goes_on() {
    let site = Fixture::start();
    for id in ["a", "b"] {
        site.add(id, &["--lease", "3s"]);
    }
    let ((_out, stdout), (_err, stderr)) = (stalled(), stalled());
    let script = "head -c 40000 /dev/zero; echo; echo '{\"n\":1}'; echo complaint >&2; sleep 4";
    let words = ["worker", "--no-gossip", "--", "sh", "-c", script];
    let child = site.user.command(&words).stdout(stdout).stderr(stderr).spawn().unwrap();
    let worker = WorkerProcess { child: Some(child) };
    for id in ["a", "b"] {
        let job = site.until(id, "completed");
        assert_eq!(
            (job["attempts"].as_array().unwrap().len(), &job["result"]["n"]),
            (1, &json!(1))
        );
    }
    worker.terminate().with_code(0);
}

#[test]
#[ignore = "slow"]
fn a_worker_runs_as_many_jobs_at_once_as_it_has_slots_and_keeps_their_leases() {
    let site = Fixture::start();
    for id in ["a", "b", "c"] {
        site.add(id, &["--lease", "3s"]);
    }
    // Each waits for the other, so one alone would never end; and for longer than its lease.
    let here = site.user.home.path().display().to_string();
    let script = format!(
        "touch {here}/$QUEUE_WORK_ID; until [ -e {here}/a ] && [ -e {here}/b ]; do sleep 0.05; done; sleep 4"
    );
    let worker = site.worker(&["--slots", "2", "--no-gossip"], &script);
    for id in ["a", "b", "c"] {
        let job = site.until(id, "completed");
        assert_eq!(job["attempts"].as_array().unwrap().len(), 1, "{job}");
    }
    worker.terminate().with_code(0);
}

#[test]
#[ignore = "slow"]
fn sigterm_lets_what_runs_finish_and_claims_no_more() {
    let site = Fixture::start();
    site.add("a", &[]);
    let go = site.user.path("go").display().to_string();
    let started = site.user.path("started").display().to_string();
    let script = format!("touch {started}; until [ -e {go} ]; do sleep 0.02; done; echo 1");
    let (worker, output_path) = site.heard_worker(&["--slots", "2", "--no-gossip"], &script);
    site.written("started");
    // It has a place left, for which it waits.
    site.claims_wait(1);
    worker.signal(Signal::TERM);
    says(&output_path, "taking no new jobs");
    site.claims_wait(0);
    site.add("b", &[]);
    fs::write(&go, "").unwrap();
    worker.ended().with_code(0);
    assert_eq!(site.job("a")["state"], "completed");
    // A call that calls the claim back may be granted it for a moment, and gives it back.
    let b = site.job("b");
    assert_eq!(b["state"], "pending", "{b}");
    let started = fs::read_to_string(&output_path).unwrap();
    assert!(!started.contains("job b"), "{started}");
}

#[test]
#[ignore = "slow"]
fn a_second_signal_gives_back_what_runs_and_leaves_no_process() {
    let site = Fixture::start();
    site.add("a", &[]);
    let worker = site.worker(&["--no-gossip"], &site.long("pid"));
    let pid = site.written("pid");
    worker.signal(Signal::TERM);
    worker.signal(Signal::TERM);
    // Two signals may arrive as one.
    let has_begun = || site.job("a")["state"] == "pending";
    let worker = worker;
    if !until(std::time::Duration::from_secs(2), has_begun) {
        worker.signal(Signal::TERM);
    }
    worker.ended().with_code(0);
    assert!(has_ended(&pid));
    let job = site.job("a");
    assert_eq!(
        (&job["state"], &job["attempts"][0]["end"]),
        (&json!("pending"), &json!("released"))
    );
}

#[test]
#[ignore = "slow"]
fn a_terminal_that_closes_lets_what_runs_finish_however_often_it_says_so() {
    let site = Fixture::start();
    site.add("a", &[]);
    let go = site.user.path("go").display().to_string();
    let started = site.user.path("started").display().to_string();
    let script = format!("touch {started}; until [ -e {go} ]; do sleep 0.02; done");
    let (worker, output_path) = site.heard_worker(&["--no-gossip"], &script);
    site.written("started");
    worker.signal(Signal::HUP);
    says(&output_path, "taking no new jobs");
    worker.signal(Signal::HUP);
    fs::write(&go, "").unwrap();
    worker.ended().with_code(0);
    assert_eq!(site.job("a")["state"], "completed");
}

#[test]
#[ignore = "slow"]
fn a_worker_can_be_stopped_while_no_server_answers() {
    let site = Fixture::start();
    site.add("a", &["--lease", "1h"]);
    let (worker, output_path) = site.heard_worker(&["--no-gossip"], &site.long("pid"));
    let pid = site.written("pid");
    drop(site.server);
    worker.signal(Signal::TERM);
    says(&output_path, "taking no new jobs");
    worker.signal(Signal::TERM);
    worker.ended().with_code(0);
    assert!(has_ended(&pid));
    says(&output_path, "job a was not released in time");
}

#[test]
#[ignore = "slow"]
fn a_cancelled_job_ends_its_command_and_the_worker_goes_on() {
    let site = Fixture::start();
    site.add("a", &[]);
    let script = format!("[ $QUEUE_WORK_ID = b ] && exit 0; echo up; {}", site.long("pid"));
    let worker = site.worker(&["--no-gossip"], &script);
    let pid = site.written("pid");
    site.has_output("a");
    site.user.queue(&["cancel", "a"]).with_code(0);
    // It takes milliseconds, and the next heartbeat is ten seconds away.
    assert!(until(std::time::Duration::from_secs(5), || has_ended(&pid)));
    site.add("b", &[]);
    site.until("b", "completed");
    assert!(worker.terminate().stderr.contains("job a was cancelled"));
}

#[test]
#[ignore = "slow"]
fn the_next_job_of_a_group_starts_when_the_cancelled_command_has_ended() {
    let site = Fixture::start();
    for id in ["a", "b"] {
        site.add(id, &["--group", "g", "--lease", "1h"]);
    }
    let script = format!(
        "[ $QUEUE_WORK_ID = a ] || {{ kill -0 $(cat {}) && echo true || echo false; exit; }}
        trap '' TERM; {}",
        site.user.path("pid").display(),
        site.long("pid")
    );
    let worker = site.worker(&["--no-gossip", "--slots", "2"], &script);
    site.written("pid");
    site.user.queue(&["cancel", "a"]).with_code(0);
    assert_eq!(site.until("b", "completed")["result"], false, "the cancelled command still ran");
    worker.terminate().with_code(0);
}

#[test]
#[ignore = "slow"]
fn a_drain_timeout_fails_a_job_with_one_attempt() {
    let site = Fixture::start();
    site.add("a", &["--max-attempts", "1"]);
    let worker = site.worker(&["--no-gossip", "--drain", "1ms"], &site.long("pid"));
    site.written("pid");
    worker.terminate().with_code(0);
    assert_eq!(site.until("a", "failed")["error"], "the worker was stopping");
}

#[test]
#[ignore = "slow"]
fn a_wait_shows_the_failed_attempts_of_its_job() {
    let site = Fixture::start();
    site.add("a", &[]);
    let job = site.user.queue(&["claim", "--worker", "w"]).with_code(0);
    site.user.queue(&["fail", &job, "--error", "no database", "--retry-in", "1h"]).with_code(0);
    let message = site.user.queue(&["get", "a", "--wait=1500ms"]).stderr;
    let warning = "warning: job a: attempt 1 of 25 failed: no database; the next is due in ";
    assert_eq!(message.matches(warning).count(), 1, "{message}");
}

#[test]
#[ignore = "slow"]
fn a_worker_that_slept_past_its_lease_ends_its_command_and_goes_on() {
    let site = Fixture::start();
    site.add("a", &["--lease", "3s"]);
    let mark = site.user.path("second").display().to_string();
    let script = format!("[ -e {mark} ] && exit 0; {}", site.long("pid"));
    let worker = site.worker(&["--no-gossip", "--worker", "sleeper"], &script);
    let pid = site.written("pid");
    worker.signal(Signal::STOP);
    site.until("a", "pending");
    fs::write(&mark, "").unwrap();
    let token = site.user.queue(&["claim", "--worker", "other", "--lease", "1m"]).with_code(0);
    assert!(!has_ended(&pid), "it sleeps");
    worker.signal(Signal::CONT);
    assert!(until(TIMEOUT, || has_ended(&pid)));
    let (id, token) = token.split_once(' ').unwrap();
    site.user.queue(&["complete", id, "--token", token]).with_code(0);
    site.add("b", &[]);
    site.until("b", "completed");
    worker.terminate().with_code(0);
    assert_eq!(site.job("a")["attempts"][0]["end"], "expired");
}

#[test]
#[ignore = "slow"]
fn a_later_worker_of_the_same_name_takes_over_and_the_earlier_one_ends() {
    let site = Fixture::start();
    site.add("a", &["--lease", "1h"]);
    let earlier = site.worker(&["--worker", "w", "--no-gossip", "--slots", "2"], &site.long("pid"));
    let pid = site.written("pid");
    let later = site.worker(&["--worker", "w", "--no-gossip"], "exit 0");
    let job = site.until("a", "completed");
    assert_eq!(job["attempts"][0]["end"], "worker_down", "{job}");
    let output = earlier.ended();
    assert_eq!(output.code, Some(4), "{}", output.stderr);
    assert!(output.stderr.contains("another worker has taken over as w"), "{}", output.stderr);
    assert!(has_ended(&pid));
    let later = later.terminate();
    assert!(later.stderr.contains("taking over as w from an earlier worker"), "{}", later.stderr);
    assert!(later.stderr.contains("held a job"), "{}", later.stderr);
    later.with_code(0);
}

#[test]
#[ignore = "slow"]
fn the_job_of_a_killed_worker_that_did_not_gossip_is_handed_on_when_its_connection_ends() {
    let site = Fixture::start();
    site.add("a", &["--lease", "1h"]);
    let script = format!("echo up; {}", site.long("pid"));
    let dead = site.worker(&["--no-gossip", "--worker", "dead"], &script);
    let pid = site.written("pid");
    site.has_output("a");
    drop(dead);
    let next = site.worker(&["--no-gossip", "--worker", "next"], "exit 0");
    let job = site.until("a", "completed");
    assert_eq!(job["attempts"][0]["end"], "worker_down", "{job}");
    next.terminate().with_code(0);
    // Nobody was left to end the command.
    let pid = rustix::process::Pid::from_raw(pid.parse().unwrap()).unwrap();
    let _ = rustix::process::kill_process_group(pid, Signal::KILL);
}

#[test]
#[ignore = "slow"]
fn a_worker_that_is_told_to_drain_claims_nothing_until_it_is_told_otherwise() {
    let site = Fixture::start();
    site.add("a", &["--lease", "3s"]);
    let go = site.user.path("go").display().to_string();
    let started = site.user.path("started").display().to_string();
    let script = format!("touch {started}; until [ -e {go} ]; do sleep 0.02; done");
    let (worker, output_path) = site.heard_worker(&["--no-gossip", "--worker", "w"], &script);
    site.written("started");
    site.user.queue(&["drain", "w"]).with_code(0);
    says(&output_path, "drained: taking no new jobs");
    fs::write(&go, "").unwrap();
    site.until("a", "completed");
    let (claims, beats) = (site.answered("/work/claim_batch"), site.answered("/work/heartbeat"));
    assert!(claims > 0 && beats > 0, "{claims} claims and {beats} heartbeats are counted");
    site.add("b", &[]);
    // It asks whether it still is to drain, and for no job.
    let has_asked = || site.answered("/work/heartbeat") > beats + 1;
    assert!(until(TIMEOUT, has_asked), "it asks no more");
    site.claims_wait(0);
    assert_eq!(site.answered("/work/claim_batch"), claims);
    let b = site.job("b");
    assert_eq!((&b["state"], &b["attempts"]), (&json!("pending"), &json!([])), "{b}");
    site.user.queue(&["undrain", "w"]).with_code(0);
    site.until("b", "completed");
    worker.terminate().with_code(0);
}

// Situation: a command draws a progress bar in colour, says whose mail it sends, and fails. Claim: its output is as a terminal
// shows it, and its error begins with what went wrong, so that all such jobs are one group.
#[test]
#[ignore = "slow"]
fn output_is_kept_as_a_terminal_shows_it_and_an_error_begins_with_what_went_wrong() {
    let site = Fixture::start();
    for id in ["ann", "bob"] {
        site.add(id, &["--max-attempts", "1"]);
    }
    let bar = "for i in $(seq 200); do printf '\\r\\033[32m%3d%%\\033[0m|####      | %d/200 [00:01<00:01]' $i $i >&2; done";
    let script = format!(
        "echo begins; {bar}; echo >&2; echo mail to $QUEUE_WORK_ID >&2; echo no mailbox >&2; exit 3"
    );
    let _worker = site.worker(&["--no-gossip"], &script);
    let error = site.until("ann", "failed")["error"].as_str().unwrap().to_owned();
    assert!(error.starts_with("no mailbox\nthe command ended with exit status: 3"), "{error}");
    assert!(
        error.ends_with("\n200%|####      | 200/200 [00:01<00:01]\nmail to ann\nno mailbox"),
        "{error}"
    );
    site.until("bob", "failed");
    let errors = site.user.queue(&["errors"]).with_code(0);
    assert!(errors.lines().count() == 1 && errors.contains(" 2 no mailbox"), "{errors}");
}

// Situation: a command with a time limit hangs in the worker's only slot. Claim: the job says why it failed, and the slot is free for
// the next job. While that job runs, the worker claims no job ahead.
#[test]
#[ignore = "slow"]
fn a_time_limit_fails_the_attempt_and_frees_the_slot() {
    let site = Fixture::start();
    site.add("a", &["--max-attempts", "1", "--run-max", "500ms"]);
    site.add("b", &[]);
    site.add("c", &[]);
    let worker = site.worker(&["--no-gossip"], "sleep 600");
    let job = site.until("a", "failed");
    let limit = "the time limit of 500 ms (`run_max_ms`) was reached";
    assert!(job["error"].as_str().unwrap().starts_with(limit), "{job}");
    assert_eq!(job["attempts"][0]["error"], limit);
    let why = site.user.queue(&["why", "a"]).with_code(0);
    assert!(why.contains("time limit"), "{why}");
    site.until("b", "running");
    let waiting = site.job("c");
    assert!(waiting["state"] == "pending" && waiting["attempts"][0].is_null(), "{waiting}");
    for id in ["c", "b"] {
        site.user.queue(&["cancel", id]).with_code(0);
    }
    worker.terminate().with_code(0);
}

// Situation: short jobs wait for a worker. Claim: the end of each brings the next, so there is one claim for all.
#[test]
#[ignore = "slow"]
fn a_worker_claims_its_next_job_when_it_ends_a_job() {
    let site = Fixture::start();
    let ids: Vec<String> = (0..20).map(|number| format!("j{number}")).collect();
    for id in &ids {
        site.add(id, &[]);
    }
    let worker = site.worker(&["--no-gossip"], "true");
    assert!(until(TIMEOUT, || site.answered("/work/complete") == 20));
    site.claims_wait(1);
    assert_eq!(site.answered("/work/claim_batch"), 1, "the claim that waits is not answered yet");
    drop(worker);
}

#[test]
#[ignore = "slow"]
fn the_liveness_file_is_touched_while_no_server_responds() {
    let Fixture { user, server } = Fixture::start();
    let (file, unwritable) = (user.path("alive"), user.path("missing/alive"));
    let refused =
        user.queue(&["worker", "--liveness-file", unwritable.to_str().unwrap(), "--", "true"]);
    assert!(refused.stderr.contains("--liveness-file: can't write"), "{refused:?}");
    refused.with_code(2);
    let words = ["worker", "--liveness-file", file.to_str().unwrap(), "--", "true"];
    let _worker = WorkerProcess { child: Some(user.command(&words).spawn().unwrap()) };
    assert!(until(TIMEOUT, || server.metric("queue_claims_parked", " ") == 1));
    drop(server);
    for _ in 0..2 {
        fs::remove_file(&file).unwrap();
        assert!(until(TIMEOUT, || file.exists()));
    }
}

#[test]
#[ignore = "slow"]
fn a_burst_ends_when_no_job_is_ready() {
    let site = Fixture::start();
    site.user.queue(&["set-queue", "mail", "--rate", "1"]).with_code(0);
    site.add("first", &["mail"]);
    site.add("second", &["mail", "--after", "first"]);
    site.add("later", &["mail", "--delay", "1h"]);
    let ended = site.worker(&["mail", "--burst", "--concurrency", "2"], "true").ended();
    assert!(ended.stderr.contains("queues: mail; types: all; concurrency: 2"), "{ended:?}");
    ended.with_code(0);
    let workers = site.user.queue(&["workers", "-o", "table"]).with_code(0);
    assert!(workers.contains("0 (concurrency 2)") && workers.contains("stopped"), "{workers}");
    assert_eq!(
        [&site.job("second")["state"], &site.job("later")["state"]],
        ["completed", "scheduled"]
    );
}

#[test]
#[ignore = "slow"]
fn a_job_that_would_expire_before_it_is_due_is_rejected() {
    let site = Fixture::start();
    let add = |delay| site.user.queue(&["add", "--delay", delay, "--expires-in", "2h"]);

    assert!(add("3h").stderr(2).contains("it would never run"));
    add("1h").with_code(0);
}

// Situation: a script has one program under `timeout`, and another whose parent has ended and which ignores SIGTERM.
#[test]
fn a_cancelled_jobs_programs_end_also_in_their_own_process_groups() {
    let site = Fixture::start();
    site.add("a", &[]);
    site.user.write("child.sh", &site.long("child"));
    site.user.write("orphan.sh", &format!("trap '' TERM; {}", site.long("orphan")));
    let script = "(timeout 60 sh orphan.sh &); timeout 60 sh child.sh; echo done";
    let worker = site.worker(&["--no-gossip"], script);
    let programs = ["child", "orphan"].map(|name| site.written(name));

    site.user.queue(&["cancel", "a"]).with_code(0);
    for id in programs {
        assert!(until(TIMEOUT, || has_ended(&id)), "{id} still runs");
    }
    worker.terminate().with_code(0);
}

#[test]
fn the_environments_secrets_reach_no_log_or_error_but_stay_in_results() {
    let mut site = Fixture::start();
    site.user.set("DATABASE_URL", "postgres://app:made-up%2Fone@db/shop");
    site.user.set("API_KEY", "it's made-up");
    site.user.set("USE_TOKEN", "true");
    site.add("error", &["--max-attempts", "1"]);
    site.add("result", &[]);
    let script = r#"set -x; true "$DATABASE_URL" "$API_KEY" made-up/one ftp://me:made-up-too@host
        [ "$QUEUE_WORK_ID" = result ] && echo "\"$API_KEY\"""#;
    let worker = site.worker(&["--no-gossip"], script);

    let failed = site.until("error", "failed").to_string();
    assert!(failed.contains("+ true postgres://app:***@db/shop"), "{failed}");
    assert!(!failed.contains("made-up"), "{failed}");
    assert_eq!(site.until("result", "completed")["result"], "it's made-up");

    let log = || site.user.queue(&["logs", "result"]).stdout;
    assert!(until(TIMEOUT, || log().contains("ftp://me:***@host")), "{}", log());
    assert!(!log().contains("made-up"), "{}", log());
    worker.terminate().with_code(0);
}

#[test]
fn a_steps_error_has_no_secret_that_its_script_has_exported() {
    let site = Fixture::start();
    site.add("a", &["--max-attempts", "1"]);
    let queue = env!("CARGO_BIN_EXE_queue");
    let script = format!(
        r#"export PGPASSWORD=made-up; {queue} step s -- sh -c 'echo "bad $PGPASSWORD" >&2; exit 3' 2> /dev/null"#
    );
    let worker = site.worker(&["--no-gossip"], &script);

    let saved = site.until("a", "failed")["saved"].to_string();
    assert!(saved.contains("bad ***") && !saved.contains("made-up"), "{saved}");
    worker.terminate().with_code(0);
}
