//! Drives the built binary as a user would: a clean environment, ports of its own, bounded waits.

use std::{
    io::{Read, Write as _},
    net::TcpStream,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use test_support::{free_ports, poll};

/// Longer than anything here takes on a machine that does something else besides.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

/// What a finished command said.
#[derive(Debug)]
pub(crate) struct CommandOutput {
    pub(crate) code: Option<i32>,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

impl CommandOutput {
    /// Its stdout, if it ended with this code.
    #[track_caller]
    pub(crate) fn with_code(self, code: i32) -> String {
        assert_eq!(self.code, Some(code), "{}", self.shortly());
        self.stdout.trim_end().to_owned()
    }

    /// Its stderr, if it ended with this code and said nothing else.
    #[track_caller]
    pub(crate) fn stderr(self, code: i32) -> String {
        assert_eq!((self.code, self.stdout.as_str()), (Some(code), ""), "{}", self.shortly());
        self.stderr.trim_end().to_owned()
    }

    /// What it said, without pages of ids.
    fn shortly(&self) -> String {
        let stdout: String = self.stdout.chars().take(500).collect();
        format!("stdout: {stdout}\nstderr: {}", self.stderr)
    }
}

/// A user: a home, and nothing else in the environment.
pub(crate) struct User {
    pub(crate) home: TempDir,
    variables: Vec<(String, String)>,
    queue: PathBuf,
}

impl User {
    pub(crate) fn new() -> Self {
        Self::from_queue(Path::new(env!("CARGO_BIN_EXE_queue")))
    }

    /// A user of another build.
    pub(crate) fn from_queue(queue: &Path) -> Self {
        Self { home: tempfile::tempdir().unwrap(), variables: vec![], queue: queue.to_owned() }
    }

    pub(crate) fn set(&mut self, name: &str, value: &str) {
        self.variables.push((name.into(), value.into()));
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    pub(crate) fn write(&self, name: &str, text: &str) -> String {
        std::fs::write(self.path(name), text).unwrap();
        self.path(name).display().to_string()
    }

    pub(crate) fn command(&self, words: &[&str]) -> Command {
        // Under `nohup cargo test` it would inherit that SIGHUP is ignored, and heed that.
        let mut command = Command::new("env");
        command
            .arg("--default-signal=HUP")
            .arg(&self.queue)
            .args(words)
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap_or_default())
            .env("HOME", self.home.path())
            .env("TMPDIR", self.home.path())
            .current_dir(self.home.path())
            .envs(self.variables.iter().map(|(name, value)| (name, value)))
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        command
    }

    /// Runs `queue` to its end.
    #[track_caller]
    pub(crate) fn queue(&self, words: &[&str]) -> CommandOutput {
        finish(self.command(words).spawn().unwrap())
    }
}

/// Waits for a command's end, and kills it when that takes too long. What it says into a file is not in
/// what it said.
#[track_caller]
pub(crate) fn finish(mut child: Child) -> CommandOutput {
    let stdout = child.stdout.take().map(read_aside);
    let stderr = child.stderr.take().map(read_aside);
    let status = poll(TIMEOUT, || child.try_wait().unwrap());
    if status.is_none() {
        child.kill().unwrap();
        child.wait().unwrap();
    }
    let output = CommandOutput {
        code: status.and_then(|status| status.code()),
        stdout: stdout.map(|read| read.join().unwrap()).unwrap_or_default(),
        stderr: stderr.map(|read| read.join().unwrap()).unwrap_or_default(),
    };
    assert!(status.is_some(), "it did not end: {output:?}");
    output
}

fn read_aside(mut source: impl Read + Send + 'static) -> std::thread::JoinHandle<String> {
    std::thread::spawn(move || {
        let mut bytes = Vec::new();
        source.read_to_end(&mut bytes).unwrap();
        String::from_utf8_lossy(&bytes).into_owned()
    })
}

/// Returns whether `condition` became true within `timeout`. Callers assert that, with their own diagnostics.
pub(crate) fn until(timeout: Duration, condition: impl FnMut() -> bool) -> bool {
    poll(timeout, condition).is_some()
}

/// A process that is gone, or dead and only not yet collected by the test environment's first process.
pub(crate) fn has_ended(id: &str) -> bool {
    let Ok(status) = std::fs::read_to_string(format!("/proc/{id}/stat")) else { return true };
    status.rsplit_once(") ").is_none_or(|(_, rest)| rest.starts_with('Z'))
}

/// Sends a signal to a process that the test has started.
pub(crate) fn signal(child: &Child, signal: Signal) {
    kill_process(Pid::from_child(child), signal).unwrap();
}

/// Reserves a server's HTTP port and the peer port after it, and returns the first.
pub(crate) fn two_ports() -> u16 {
    free_ports(2)
}

/// A running `queue serve`. Killed when dropped.
pub(crate) struct Server {
    child: Option<Child>,
    pub(crate) address: String,
    pub(crate) port: u16,
}

impl Server {
    /// Starts a node in `data_dir` and waits until it leads or follows somebody.
    #[track_caller]
    pub(crate) fn start(user: &User, data_dir: &Path) -> Self {
        Self::start_at(user, data_dir, two_ports())
    }

    /// The same at a port from [`two_ports`].
    #[track_caller]
    pub(crate) fn start_at(user: &User, data_dir: &Path, port: u16) -> Self {
        let listen = format!("127.0.0.1:{port}");
        let data_dir = data_dir.display().to_string();
        let words = ["serve", "--listen", &listen, "--data-dir", &data_dir, "--node-id", "n1"];
        let server = Self::spawn(user, port, &words);
        server.await_leader(user);
        server
    }

    /// Starts it without waiting.
    pub(crate) fn spawn(user: &User, port: u16, words: &[&str]) -> Self {
        let log = std::fs::File::create(user.path(&format!("serve-{port}.log"))).unwrap();
        Self::spawn_into(user, port, words, log)
    }

    /// Starts it without waiting, with its log there.
    pub(crate) fn spawn_into(
        user: &User,
        port: u16,
        words: &[&str],
        log: impl Into<Stdio>,
    ) -> Self {
        let mut command = user.command(words);
        let child = command.stdout(Stdio::null()).stderr(log).spawn().unwrap();
        Self { child: Some(child), address: format!("http://127.0.0.1:{port}"), port }
    }

    #[track_caller]
    pub(crate) fn await_leader(&self, user: &User) {
        let words = ["leader", "--addr", &self.address];
        let is_there = until(TIMEOUT, || user.queue(&words).code == Some(0));
        assert!(is_there, "no leader: {}", self.log(user));
    }

    pub(crate) fn log(&self, user: &User) -> String {
        std::fs::read_to_string(user.path(&format!("serve-{}.log", self.port))).unwrap()
    }

    /// The sum of a metric over those of its labels that begin with `labels`.
    pub(crate) fn metric(&self, name: &str, labels: &str) -> u64 {
        let mut stream = TcpStream::connect(("127.0.0.1", self.port)).unwrap();
        let request = "GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
        stream.write_all(request.as_bytes()).unwrap();
        let mut metrics = String::new();
        stream.read_to_string(&mut metrics).unwrap();
        let beginning = format!("{name}{labels}");
        let lines = metrics.lines().filter(|line| line.starts_with(&beginning));
        lines.map(|line| line.rsplit_once(' ').unwrap().1.parse::<u64>().unwrap()).sum()
    }

    /// Makes a request for which the command line has no command. It must succeed.
    #[track_caller]
    pub(crate) fn post(&self, path: &str, body: &serde_json::Value) {
        let mut stream = TcpStream::connect(("127.0.0.1", self.port)).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        let body = body.to_string();
        let head =
            format!("Host: localhost\r\nConnection: close\r\nContent-Length: {}", body.len());
        write!(stream, "POST {path} HTTP/1.1\r\n{head}\r\n\r\n{body}").unwrap();
        let response = std::io::read_to_string(stream).unwrap();
        assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    }

    /// Asks it to end, and waits until it has.
    #[track_caller]
    pub(crate) fn terminate(self) -> Option<i32> {
        signal(self.child.as_ref().unwrap(), Signal::TERM);
        self.ended()
    }

    pub(crate) fn signal(&self, which: Signal) {
        signal(self.child.as_ref().unwrap(), which);
    }

    /// Waits until it has ended by itself.
    #[track_caller]
    pub(crate) fn ended(mut self) -> Option<i32> {
        let mut child = self.child.take().unwrap();
        let status = poll(TIMEOUT, || child.try_wait().unwrap());
        if status.is_none() {
            child.kill().unwrap();
            child.wait().unwrap();
        }
        status.expect("it ends when it is asked to").code()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().unwrap();
            child.wait().unwrap();
        }
    }
}
