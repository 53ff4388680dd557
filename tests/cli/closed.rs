//! Commands and workers with the tokens of a closed server: tokens that are replaced, and secrets that must not show.

use std::{fs, process::Command, thread};

use serde_json::{Value, json};

use crate::{
    harness::{Server, TIMEOUT, User, finish, two_ports, until},
    worker::WorkerProcess,
};

/// A closed server and its operator. Fails the test at its end if a token was sent in clear.
pub(crate) struct ClosedServer {
    pub(crate) operator: User,
    server: Option<Server>,
    pub(crate) port: u16,
    /// The token of the user from [`ClosedServer::start`].
    pub(crate) token: String,
}

impl ClosedServer {
    /// Starts it. Returns a user with its address and a `q1_` token in the environment, too.
    pub(crate) fn start() -> (User, Self) {
        let mut operator = User::new();
        operator.set("QUEUE_CLUSTER_KEY_FILE", "cluster.key");
        operator.queue(&["keygen", "--cluster", "cluster.key"]).with_code(0);
        let mut closed = Self { operator, server: None, port: two_ports(), token: String::new() };
        let address = closed.address();
        closed.operator.set("QUEUE_ADDR", &address);
        closed.restart();
        closed.token = closed.create("user", "work");
        let mut user = User::new();
        user.set("QUEUE_ADDR", &address);
        user.set("QUEUE_ACCESS_TOKEN", &closed.token);
        (user, closed)
    }

    pub(crate) fn address(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    /// Stops the server if it runs, and starts it.
    pub(crate) fn restart(&mut self) {
        if let Some(server) = self.server.take() {
            server.terminate();
        }
        let words =
            ["serve", "--listen", &self.port.to_string(), "--data-dir", "data", "--node-id", "n1"];
        let server = Server::spawn(&self.operator, self.port, &words);
        server.await_leader(&self.operator);
        self.server = Some(server);
    }

    fn create(&self, name: &str, scope: &str) -> String {
        self.operator.queue(&["token", "create", name, "--scope", scope]).with_code(0)
    }

    fn revoke(&self, name: &str) {
        self.assert_none_is_exposed();
        self.operator.queue(&["token", "revoke", name]).with_code(0);
    }

    /// Waits until a job is in one of these states, and returns it.
    #[track_caller]
    pub(crate) fn job_when(&self, id: &str, states: &[&str]) -> Value {
        let mut job = Value::Null;
        let is_so = until(TIMEOUT, || {
            job =
                serde_json::from_str(&self.operator.queue(&["get", id, "-o", "json"]).with_code(0))
                    .unwrap();
            states.iter().any(|state| job["state"] == *state)
        });
        assert!(is_so, "{id} is not {states:?}: {job}");
        job
    }

    fn assert_none_is_exposed(&self) {
        let tokens = self.operator.queue(&["token", "list", "-o", "json"]).with_code(0);
        assert!(!tokens.contains("exposed"), "{tokens}");
    }
}

impl Drop for ClosedServer {
    fn drop(&mut self) {
        if !thread::panicking() {
            self.assert_none_is_exposed();
        }
    }
}

/// Starts `queue worker` with a script, in which `$0` is `queue`.
pub(crate) fn worker(user: &User, words: &[&str], script: &str) -> WorkerProcess {
    let words =
        [&["worker"], words, &["--", "sh", "-c", script, env!("CARGO_BIN_EXE_queue")]].concat();
    WorkerProcess { child: Some(user.command(&words).spawn().unwrap()) }
}

fn secret_of(token: &str) -> &str {
    token.rsplit('_').next().unwrap()
}

// Situation: while a job runs, its worker's token is replaced in the file, and the old one revoked. A variable still has the old
// one. Claim: the job runs once, its command can still call, the new token is masked, and the worker takes the next job.
#[test]
#[ignore = "slow"]
fn a_worker_goes_on_with_the_new_token_in_its_file() {
    let (user, closed) = ClosedServer::start();
    let file = user.write("token", &closed.token);
    let script = "until [ -e go ]; do sleep 0.05; done; \"$0\" get \"$QUEUE_WORK_ID\" && cat token";
    let process =
        worker(&user, &["--access-token-file", &file, "--lease", "1h", "--no-gossip"], script);
    user.queue(&["add", "--id", "a"]).with_code(0);
    closed.job_when("a", &["running"]);
    let new = closed.create("new", "work");
    user.write("token", &new);
    closed.revoke("user");
    user.write("go", "");
    let job = closed.job_when("a", &["completed", "failed"]);
    assert_eq!((&job["state"], &job["attempt"]), (&json!("completed"), &json!(1)), "{job}");
    assert!(job["progress"]["output"].as_str().unwrap().ends_with("_***"), "{job}");
    closed.operator.queue(&["add", "--id", "b"]).with_code(0);
    closed.job_when("b", &["completed"]);
    assert!(!process.terminate().with_code(0).contains(secret_of(&new)));
}

// Situation: a worker's token may only claim, and is revoked while its only place is taken. Claim: it completes a job that prints
// text, and ends with the reason although it doesn't claim then.
#[test]
#[ignore = "slow"]
fn a_worker_whose_only_token_is_revoked_ends() {
    let (mut user, closed) = ClosedServer::start();
    for id in ["short", "long"] {
        user.queue(&["add", "--id", id]).with_code(0);
    }
    user.set("QUEUE_ACCESS_TOKEN", &format!("{}\n", closed.create("claims", "claim")));
    let mut process = worker(
        &user,
        &["--lease", "1h", "--no-gossip"],
        "echo text; [ $QUEUE_WORK_ID = short ] || sleep 600",
    );
    closed.job_when("short", &["completed"]);
    closed.job_when("long", &["running"]);
    closed.revoke("claims");
    let output = finish(process.child.take().unwrap());
    let last = output.stderr.lines().last().unwrap();
    assert!(
        output.code == Some(6) && last.contains("revoked") && last.contains("This worker ends"),
        "{output:?}"
    );
}

#[test]
#[ignore = "slow"]
fn no_command_shows_a_token_or_key() {
    let (mut user, closed) = ClosedServer::start();
    let (token, secret) = (&*closed.token, secret_of(&closed.token));
    let script = "if [ $QUEUE_WORK_ID = result ]; then echo \"\\\"$QUEUE_ACCESS_TOKEN\\\"\"; else env >&2; exit 1; fi";
    let process = worker(&user, &["--no-gossip"], script);
    for id in ["error", "result"] {
        user.queue(&["add", "--id", id, "--max-attempts", "1"]).with_code(0);
    }
    let failed = closed.job_when("error", &["failed"]).to_string();
    assert!(failed.contains("_***") && !failed.contains(secret), "{failed}");
    assert_eq!(closed.job_when("result", &["completed"])["result"], token);
    let output = process.terminate();
    assert!(!output.stdout.contains(secret) && !output.stderr.contains(secret), "{output:?}");

    let key_file = closed.operator.path("cluster.key").display().to_string();
    let content = fs::read_to_string(&key_file).unwrap();
    let key = content.lines().last().unwrap();
    let hides = |user: &User, words: &[&str], secret: &str| {
        let output = user.queue(words);
        assert!(!format!("{output:?}").contains(secret), "{words:?}: {output:?}");
        assert!(output.code != Some(0) || words.contains(&"--help"), "{words:?}: {output:?}");
    };
    user.set("QUEUE_ACCESS_TOKEN", "");
    for (given, secret) in [(token, secret), (key, key), (&content, key)] {
        for words in [
            &["status", "--access-token-file"][..],
            &["status", "-o", "json", "--config"],
            &["status", "--ca-file"],
            &["status", "--addr"],
            &["status"],
            &["worker", "--gossip-key-file", given, "--", "true"],
        ] {
            hides(&user, &[words, &[given]].concat(), secret);
        }
        for variable in
            ["QUEUE_ACCESS_TOKEN_FILE", "QUEUE_CLUSTER_KEY_FILE", "QUEUE_GOSSIP_KEY_FILE"]
        {
            user.set(variable, given);
            hides(&user, &["worker", "--help"], secret);
            hides(&user, &["worker", "--", "true"], secret);
            user.set(variable, "");
        }
    }
    hides(&user, &["status", "--config", &key_file], key);
    hides(&user, &["status", "--access-token-file", "h9Vd3Kf6Yp0LrNe5"], "h9Vd3Kf6Yp0LrNe5");
    hides(&closed.operator, &["token", "revoke", token], secret);
    hides(&closed.operator, &["token", "create", token, "--scope", "read"], secret);
}

// Situation: the settings of a service are in /etc, and commands name an address. Claim: they use the service's key at its own
// cluster, and call an open server and another cluster without it, even if `ca_file` trusts that cluster.
#[test]
#[expect(clippy::print_stderr, reason = "a skipped test says so")]
#[ignore = "slow"]
fn the_key_of_the_service_is_used_for_its_own_cluster_only() {
    let user = User::new();
    fs::create_dir_all(user.path("etc/quorate")).unwrap();
    let on_server = |words: &[&str]| {
        let mut command = Command::new("unshare");
        command.args([
            "-rm",
            "sh",
            "-c",
            "mount --bind etc /etc && exec \"$@\"",
            "sh",
            env!("CARGO_BIN_EXE_queue"),
        ]);
        command.args(words).env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
        let output = command.current_dir(user.home.path()).output().ok()?;
        Some((output.status.code()?, String::from_utf8_lossy(&output.stderr).into_owned()))
    };
    if !matches!(on_server(&["--version"]), Some((0, _))) {
        eprintln!("skipped: `unshare -rm` can't mount a folder here");
        return;
    }
    let [(_, own), (_, other)] = [(); 2].map(|()| ClosedServer::start());
    let open = Server::start(&user, &user.path("data"));
    user.write(
        "etc/quorate/config.toml",
        &format!("cluster_key_file = \"{}\"", own.operator.path("cluster.key").display()),
    );
    for (address, file) in [(&own.address(), "own.backup"), (&open.address, "open.backup")] {
        let (code, message) = on_server(&["backup", "--stale", file, "--addr", address]).unwrap();
        assert_eq!(code, 0, "{message}");
    }
    let ca = user.write("ca.pem", &other.operator.queue(&["ca"]).with_code(0));
    let https = other.address().replace("http:", "https:");
    let (code, message) = on_server(&["status", "--addr", &https, "--ca-file", &ca]).unwrap();
    assert!(code == 6 && message.contains("requires an access token"), "it got none: {message}");
}

#[test]
#[ignore = "slow"]
fn the_requests_of_an_import_share_a_rate_limit_without_timing_out() {
    let (mut user, closed) = ClosedServer::start();
    let token = closed
        .operator
        .queue(&["token", "create", "slow", "--scope", "add", "--requests-per-second", "1"])
        .with_code(0);
    user.set("QUEUE_ACCESS_TOKEN", &token);
    let file = user
        .write("jobs.ndjson", &format!("{{\"payload\": \"{}\"}}\n", "x".repeat(4000)).repeat(2100));
    assert_eq!(user.queue(&["add", "--file", &file]).with_code(0).lines().count(), 2100);
}

#[test]
fn messages_about_a_closed_server_show_https() {
    let (user, closed) = ClosedServer::start();
    let server = closed.server.as_ref().unwrap();
    let greeting = format!("serves https://127.0.0.1:{}", closed.port);
    let log = || server.log(&closed.operator);
    assert!(until(TIMEOUT, || log().contains(&greeting)), "{}", log());
    let nobody = format!("127.0.0.1:{}", two_ports());
    let message = user.queue(&["count", "--addr", &nobody, "--timeout", "200ms"]).stderr(5);
    assert!(
        message.contains(&format!("https://{nobody}")) && !message.contains("http://"),
        "{message}"
    );
}

#[test]
#[ignore = "slow"]
fn a_broken_stream_of_a_closed_server_shows_https() {
    let (user, mut closed) = ClosedServer::start();
    let mut reader = User::new();
    reader.set("QUEUE_ADDR", &closed.address());
    reader.set("QUEUE_ACCESS_TOKEN", &closed.create("reader", "read"));
    let log = fs::File::create(reader.path("log")).unwrap();
    let mut events = reader.command(&["events"]);
    events.stdout(log.try_clone().unwrap()).stderr(log);
    let _events = WorkerProcess { child: Some(events.spawn().unwrap()) };
    let describe = || fs::read_to_string(reader.path("log")).unwrap();
    let is_listening = || {
        user.queue(&["add", "mail"]).with_code(0);
        !describe().is_empty()
    };
    assert!(until(TIMEOUT, is_listening), "{}", describe());
    // Kills the server, so that it can't end the stream.
    drop(closed.server.take());
    assert!(until(TIMEOUT, || describe().contains("broke off")), "{}", describe());
    assert!(!describe().contains("http://"), "{}", describe());
    closed.restart();
}
