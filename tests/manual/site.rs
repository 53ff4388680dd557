//! The machines of the manual, on this one: each is a folder with a loopback address.
//!
//! Machine `nN` is the manual's 10.0.0.N. Its `/etc` and `/var` are below its folder. Its shell has only a few programs, and the
//! stand-ins in `bin` for those that need root.

use std::{
    env, fs,
    net::TcpListener,
    os::unix::{fs::symlink, process::CommandExt as _},
    path::PathBuf,
    process::{Child, Command, Stdio},
    thread,
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::Value;
use tempfile::{NamedTempFile, TempDir};
use test_support::free_port;

use crate::{
    foreign,
    harness::{CommandOutput, until},
    page::{Block, Page, root},
};

/// How long a block or a wait may take. A block can restart a server and wait for an election, on a busy machine.
pub(crate) const TIMEOUT: Duration = Duration::from_mins(2);
/// Settings for servers and clients, with which a busy machine fails nothing.
const PATIENT: [(&str, &str); 4] = [
    ("QUEUE_TIMING", "wide"),
    ("QUEUE_LIFELINE", "false"),
    ("QUEUE_HOLD_MS", "1m"),
    ("QUEUE_TIMEOUT", "1m"),
];
/// What a block may run besides `queue` and the stand-ins.
const PROGRAMS: [&str; 17] = [
    "bash", "cat", "chmod", "cp", "curl", "grep", "gzip", "jq", "mkdir", "mv", "rm", "sed", "sh",
    "sleep", "tail", "timeout", "xargs",
];
/// The machines of a site: servers from 1, then that of the clients, and that of the proxy.
const MACHINES: u8 = 6;
const CLIENT: u8 = 5;
pub(crate) const PROXY: u8 = 6;

/// Some machines in a network of their own. Their servers end with it.
pub(crate) struct TestNetwork {
    folder: TempDir,
    /// An address without its last number: `127.1.2.`.
    network: String,
}

impl TestNetwork {
    /// Machines on which nothing runs.
    pub(crate) fn new() -> Self {
        let site = Self { folder: tempfile::tempdir().unwrap(), network: free_network() };
        let bin = site.folder.path().join("bin");
        fs::create_dir(&bin).unwrap();
        let stand_ins = fs::read_dir(root().join("tests/manual/bin")).unwrap();
        let programs = PROGRAMS.into_iter().filter_map(installed);
        let programs = programs.chain(stand_ins.map(|file| file.unwrap().path()));
        for program in programs.chain([env!("CARGO_BIN_EXE_queue").into()]) {
            symlink(&program, bin.join(program.file_name().unwrap())).unwrap();
        }
        for number in 1..=MACHINES {
            for folder in ["etc/quorate", "var/lib/quorate"] {
                fs::create_dir_all(site.machine(number).folder.join(folder)).unwrap();
            }
        }
        site
    }

    /// A closed cluster of three servers, set up as `docs/cluster.md` says.
    pub(crate) fn with_cluster(page: &Page) -> Self {
        let site = Self::new();
        let [n1, n2, n3] = site.servers();
        n1.run(&page.block("servers ask for it"));
        for server in [n2, n3] {
            server.run(&page.block("ssh 10.0.0.1"));
        }
        site.await_servers();
        site
    }

    /// A closed cluster of one server.
    pub(crate) fn with_server() -> Self {
        let site = Self::new();
        let n1 = site.machine(1);
        n1.configure("cluster_key_file = '/etc/quorate/cluster.key'\n");
        n1.sh("queue keygen --cluster /etc/quorate/cluster.key; sudo systemctl start quorate");
        n1.await_ready();
        site
    }

    pub(crate) fn machine(&self, number: u8) -> Machine<'_> {
        let folder = self.folder.path().join(format!("n{number}"));
        let address = format!("{}{number}", self.network);
        // The default of `queue` is the machine's own server.
        let variables = vec![("QUEUE_ADDR", format!("{address}:8770"))];
        Machine { site: self, number, folder, address, variables }
    }

    pub(crate) fn servers(&self) -> [Machine<'_>; 3] {
        [1, 2, 3].map(|number| self.machine(number))
    }

    pub(crate) fn await_servers(&self) {
        for server in self.servers() {
            server.await_ready();
        }
    }

    /// A machine that knows the addresses of the first three, and has no token.
    pub(crate) fn client(&self) -> Machine<'_> {
        let addresses = self.servers().map(|server| format!("{}:8770", server.address));
        self.machine(CLIENT).with("QUEUE_ADDR", &addresses.join(","))
    }

    /// That machine with a new token, which is in its file `NAME.token`.
    pub(crate) fn client_with_token(&self, name: &str, scope: &str) -> Machine<'_> {
        let token = self.machine(1).sh(&format!("sudo queue token create {name} --scope {scope}"));
        let (client, file) = (self.client(), format!("{name}.token"));
        client.write(&file, &token);
        client.with("QUEUE_ACCESS_TOKEN_FILE", &file)
    }
}

impl Drop for TestNetwork {
    fn drop(&mut self) {
        for machine in (1..=MACHINES).map(|number| self.machine(number)) {
            let Ok(pid) = fs::read_to_string(machine.folder.join("quorate.pid")) else { continue };
            if let Some(pid) = pid.trim().parse().ok().and_then(Pid::from_raw) {
                _ = kill_process_group(pid, Signal::KILL);
            }
            let log = fs::read_to_string(machine.folder.join("quorate.log")).unwrap_or_default();
            show_after_failure(&format!("the log of n{}", machine.number), &log);
        }
    }
}

/// Prints the last lines of an output if the test is failing.
#[expect(clippy::print_stderr, reason = "it explains a failure")]
fn show_after_failure(title: &str, output: &str) {
    if thread::panicking() {
        let last = output.lines().skip(output.lines().count().saturating_sub(10));
        eprintln!("{title}:\n{}", last.collect::<Vec<_>>().join("\n"));
    }
}

/// A network of loopback addresses that no other site has, in this process or in another.
fn free_network() -> String {
    // A reserved port is a number that no other test has. A killed test may have left its servers behind, so try a few.
    let networks = (0..5).map(|_| free_port().to_be_bytes());
    networks
        .map(|[high, low]| format!("127.{high}.{low}."))
        .find(|network| TcpListener::bind(format!("{network}1:8770")).is_ok())
        .expect("port 8770 isn't free: does a server listen on all addresses here?")
}

/// Where a program is, if it is installed.
pub(crate) fn installed(program: &str) -> Option<PathBuf> {
    let folders = env::var_os("PATH").unwrap_or_default();
    let folders = env::split_paths(&folders).chain(["/usr/sbin".into()]);
    folders.map(|folder| folder.join(program)).find(|file| file.is_file())
}

/// A machine, and the variables of a shell there. Texts for it have the manual's addresses and paths.
#[derive(Clone)]
pub(crate) struct Machine<'site> {
    site: &'site TestNetwork,
    pub(crate) number: u8,
    /// Its `/`, which is also where its shell starts.
    pub(crate) folder: PathBuf,
    pub(crate) address: String,
    variables: Vec<(&'static str, String)>,
}

impl Machine<'_> {
    pub(crate) fn with(&self, variable: &'static str, value: &str) -> Self {
        let mut machine = self.clone();
        machine.variables.push((variable, value.to_owned()));
        machine
    }

    /// The same machine at the manual's address 10.0.0.`host`.
    pub(crate) fn moved_to(&self, host: u8) -> Self {
        let address = format!("{}{host}", self.site.network);
        let machine = self.with("QUEUE_ADDR", &format!("{address}:8770"));
        Self { address, ..machine }
    }

    /// Replaces the manual's addresses and paths with those of the site.
    pub(crate) fn localize(&self, text: &str) -> String {
        let (network, folder) = (&self.site.network, self.folder.display());
        let proxy = format!("{network}{PROXY}:8443");
        let here = [
            ("10.0.0.", network.clone()),
            ("127.0.0.1:877", format!("{}:877", self.address)),
            ("0.0.0.0:877", format!("{}:877", self.address)),
            ("[::]:877", format!("{}:877", self.address)),
            ("listen 443", format!("listen {proxy}")),
            ("https://queue.example.org", format!("https://{proxy}")),
            ("queue.example.org:443", proxy),
            ("queue.example.org", "queue.localhost".to_owned()),
            ("/var/lib/", format!("{folder}/var/lib/")),
            ("/etc/", format!("{folder}/etc/")),
        ];
        here.iter().fold(text.to_owned(), |text, (page, here)| text.replace(page, here))
    }

    /// A block's text for this machine. Refuses a block that would leave the site.
    #[track_caller]
    pub(crate) fn text_of(&self, block: &Block) -> String {
        let (text, folder) = (self.localize(&block.text), self.site.folder.path());
        let foreign = foreign::first_in(&text, &self.site.network, folder.to_str().unwrap());
        assert_eq!(foreign, None, "{} has a host or path outside the test", block.location);
        text
    }

    /// Runs a block, which must succeed, and returns its output.
    #[track_caller]
    pub(crate) fn run(&self, block: &Block) -> String {
        let output = self.try_block(block);
        assert_eq!(output.code, Some(0), "{}:\n{}{output:?}", block.location, block.text);
        output.with_code(0)
    }

    #[track_caller]
    pub(crate) fn try_block(&self, block: &Block) -> CommandOutput {
        self.start(block).finish()
    }

    /// Starts a block that doesn't end by itself.
    #[track_caller]
    pub(crate) fn start(&self, block: &Block) -> BackgroundCommand {
        self.spawn(&self.text_of(block))
    }

    /// Runs commands of the test's own, which must succeed, and returns their output.
    #[track_caller]
    pub(crate) fn sh(&self, script: &str) -> String {
        self.try_sh(script).with_code(0)
    }

    #[track_caller]
    pub(crate) fn try_sh(&self, script: &str) -> CommandOutput {
        self.start_sh(script).finish()
    }

    /// Whether a token of this server's cluster has come unencrypted.
    #[track_caller]
    pub(crate) fn has_exposed_token(&self) -> bool {
        self.json("sudo queue token list -o json | jq 'any(.tokens[]; .exposed)'") == true
    }

    #[track_caller]
    pub(crate) fn json(&self, script: &str) -> Value {
        serde_json::from_str(&self.sh(script)).unwrap()
    }

    /// Starts commands of the test's own.
    pub(crate) fn start_sh(&self, script: &str) -> BackgroundCommand {
        self.spawn(&self.localize(script))
    }

    /// Repeats commands until their output has these words.
    #[track_caller]
    pub(crate) fn await_output(&self, script: &str, words: &str) {
        let is_said = until(TIMEOUT, || {
            let is_said = self.try_sh(script).stdout.contains(words);
            // Each look starts processes, so it leaves the servers some time.
            thread::park_timeout(if is_said { Duration::ZERO } else { Duration::from_millis(100) });
            is_said
        });
        assert!(is_said, "`{script}` should say {words:?}: {:?}", self.try_sh(script));
    }

    #[track_caller]
    pub(crate) fn await_ready(&self) {
        self.await_output("curl -s -w ' %{http_code} ' 127.0.0.1:8770/ready", " 200 ");
    }

    /// The names of the voters, as this server knows them.
    #[track_caller]
    pub(crate) fn voters(&self) -> String {
        self.sh("sudo queue status -o json | jq -r '.voters | sort | join(\",\")'")
    }

    /// Writes a file, whose path is the manual's.
    pub(crate) fn write(&self, path: &str, text: &str) {
        let file = self.folder.join(path.trim_start_matches('/'));
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, text).unwrap();
    }

    pub(crate) fn read(&self, path: &str) -> String {
        fs::read_to_string(self.folder.join(path.trim_start_matches('/'))).unwrap()
    }

    /// Copies a file to the same path on another machine.
    pub(crate) fn copy(&self, path: &str, to: &Self) {
        to.write(path, &self.read(path));
    }

    /// Writes the settings of a server that isn't set up by `queue setup`.
    pub(crate) fn configure(&self, more: &str) {
        let common = "data_dir = '/var/lib/quorate/node'\nlisten = '0.0.0.0:8770'\n";
        self.write("/etc/quorate/config.toml", &self.localize(&format!("{common}{more}")));
    }

    /// Adds a block to the server's settings.
    #[track_caller]
    pub(crate) fn add_settings(&self, block: &Block) {
        let file = "/etc/quorate/config.toml";
        self.write(file, &(self.read(file) + &self.text_of(block)));
    }

    #[track_caller]
    pub(crate) fn restart(&self) {
        self.sh("sudo systemctl restart quorate");
        self.await_ready();
    }

    fn spawn(&self, script: &str) -> BackgroundCommand {
        let output = [(); 2].map(|()| NamedTempFile::new_in(&self.folder).unwrap());
        let [stdout, stderr] = output.each_ref().map(|file| file.as_file().try_clone().unwrap());
        let bin = self.site.folder.path().join("bin");
        // Nothing stays for long, even if the test is killed.
        let mut shell = Command::new(bin.join("timeout"));
        shell
            .args(["600", "bash", "-euo", "pipefail", "-c", script])
            .env_clear()
            .env("PATH", bin)
            .env("HOME", &self.folder)
            .env("ADDRESS", &self.address)
            .envs(PATIENT)
            .envs(self.variables.iter().cloned())
            .current_dir(&self.folder)
            .process_group(0)
            .stdin(Stdio::null())
            .stdout(stdout)
            .stderr(stderr);
        BackgroundCommand { child: shell.spawn().unwrap(), output }
    }
}

/// Commands that run beside the test. Killed when dropped.
pub(crate) struct BackgroundCommand {
    child: Child,
    /// Their stdout and stderr.
    output: [NamedTempFile; 2],
}

impl BackgroundCommand {
    /// Waits until their output has these words, and returns it.
    #[track_caller]
    pub(crate) fn await_output(&self, words: &str) -> String {
        assert!(
            until(TIMEOUT, || self.output().contains(words)),
            "no {words:?}: {}",
            self.output()
        );
        self.output()
    }

    pub(crate) fn output(&self) -> String {
        self.printed().concat()
    }

    fn printed(&self) -> [String; 2] {
        self.output.each_ref().map(|file| fs::read_to_string(file).unwrap())
    }

    #[track_caller]
    pub(crate) fn finish(mut self) -> CommandOutput {
        let has_ended = until(TIMEOUT, || self.child.try_wait().unwrap().is_some());
        assert!(has_ended, "it did not end: {}", self.output());
        let [stdout, stderr] = self.printed();
        CommandOutput { code: self.child.wait().unwrap().code(), stdout, stderr }
    }
}

impl Drop for BackgroundCommand {
    fn drop(&mut self) {
        if self.child.try_wait().unwrap().is_none() {
            _ = kill_process_group(Pid::from_child(&self.child), Signal::KILL);
            self.child.wait().unwrap();
        }
        show_after_failure("a command beside the test", &self.output());
    }
}
