//! Workers whose heartbeats wait, among three voters: what becomes of their jobs when a connection ends.

use std::{
    fs,
    os::unix::process::CommandExt as _,
    path::Path,
    process::{Child, Command, Stdio},
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    thread,
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use serde_json::{Value, json};
use test_support::free_port;

use crate::{
    command_workers::is_seen,
    support::{Caller, Cluster, SetOnFailure},
};

/// Longer than any test: a job that is handed on was not waited for.
const LEASE_MS: u64 = 3_600_000;
const WORKERS: usize = 50;
/// How many answers each worker has to get after something happened. Each waits for a second, so this takes longer than
/// the servers need to miss a worker.
const ANSWERS: u64 = 4;

/// Adds a job and has a worker of the same name claim it; returns its heartbeat.
fn heartbeat_of(cluster: &Cluster, name: &str, wait_ms: u64) -> Value {
    let mut caller = Caller::to(&cluster.addresses());
    let job = json!({"work_id": name, "queue": name, "lease_ms": LEASE_MS});
    caller.insist("POST", "/work/add", Some(&job));
    let claim = json!({"node_id": name, "queues": [name], "wait_ms": 10_000, "request_id": name});
    let work = caller.insist("POST", "/work/claim", Some(&claim)).1["work"].clone();
    json!({"node_id": name, "items": [{"work_id": name, "token": work["token"]}], "wait_ms": wait_ms})
}

fn job(cluster: &Cluster, id: &str) -> Value {
    Caller::to(&cluster.addresses()).insist("GET", &format!("/work/get/{id}"), None).1
}

/// A worker that is a shell and what it has started, in a process group of its own. Killed when dropped.
struct Worker(Child);

impl Worker {
    fn holding(cluster: &Cluster, name: &str) -> Self {
        let body = heartbeat_of(cluster, name, 30_000).to_string();
        // One curl sends call after call. A worker has half a second to call again, and a busy machine takes longer to start
        // a process.
        let urls = format!(" http://{}/work/heartbeat", cluster.voters[1].http).repeat(50);
        let script = format!("while :; do curl -sS -d '{body}'{urls}; done");
        let mut command = Command::new("sh");
        command.args(["-c", &script]).stdin(Stdio::null()).stdout(Stdio::null()).process_group(0);
        let worker = Self(command.spawn().expect("a shell starts"));
        cluster.eventually("it keeps its job", || {
            (job(cluster, name)["state"] == "running").then_some(())
        });
        worker
    }

    /// Kills all of it, as the end of its container does.
    fn kill(&mut self) {
        let group = Pid::from_child(&self.0);
        kill_process_group(group, Signal::KILL).expect("it runs");
        self.0.wait().expect("it is reaped");
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        if matches!(self.0.try_wait(), Ok(None)) {
            self.kill();
        }
    }
}

// Situation: all processes of a worker's container are killed. Claim: its job goes to a worker that waits, long before its
// lease ends, and the attempt counts.
#[test]
#[ignore = "slow"]
fn the_job_of_a_container_that_died_goes_to_the_next_worker_at_once() {
    let cluster = Cluster::steady();
    let mut worker = Worker::holding(&cluster, "a");
    worker.kill();
    let claim =
        json!({"node_id": "next", "queues": ["a"], "wait_ms": 15_000, "request_id": "next"});
    let next = Caller::to(&cluster.addresses()).insist("POST", "/work/claim", Some(&claim)).1;
    assert_eq!(next["work"]["attempt"], 2, "{next}");
}

/// `queue gossip` beside a worker; ends in good order when dropped, unless it was killed.
struct Gossiper(Child);

impl Gossiper {
    fn beside(cluster: &Cluster, name: &str) -> Self {
        let child = Command::new(env!("CARGO_BIN_EXE_queue"))
            .args(["gossip", "--addr", &cluster.urls(), "--worker", name])
            .env("QUEUE_GOSSIP_PORT", "tcp://10.0.0.7:8771")
            .stdin(Stdio::piped())
            .spawn()
            .expect("it starts");
        is_seen(cluster, name, "alive");
        Self(child)
    }

    fn kill(&mut self) {
        self.0.kill().expect("it runs");
        is_gone(&mut self.0);
    }
}

impl Drop for Gossiper {
    fn drop(&mut self) {
        drop(self.0.stdin.take());
        is_gone(&mut self.0);
    }
}

fn is_gone(child: &mut Child) {
    child.wait().expect("it is reaped");
}

// Situation: beside one worker the process dies that gossips for it; the machine of another dies, so that its connection
// stays open and nobody answers there. Claim: the one that lives keeps its job, the other's is handed on.
#[test]
#[ignore = "slow"]
fn a_machine_that_dies_without_a_word_is_missed_and_a_worker_without_gossip_is_not() {
    let cluster = Cluster::steady();
    let [_living, dead] = ["living", "dead"].map(|name| Worker::holding(&cluster, name));
    let mut gossipers = ["living", "dead"].map(|name| Gossiper::beside(&cluster, name));
    gossipers[0].kill();
    is_seen(&cluster, "living", "down");
    kill_process_group(Pid::from_child(&dead.0), Signal::STOP).expect("it runs");
    gossipers[1].kill();
    let claim =
        json!({"node_id": "next", "queues": ["dead"], "wait_ms": 15_000, "request_id": "n"});
    let next = Caller::to(&cluster.addresses()).insist("POST", "/work/claim", Some(&claim)).1;
    assert_eq!(next["work"]["attempt"], 2, "{next}");
    assert_eq!(job(&cluster, "living")["attempt"], 1);
}

// Situation: a worker's gossip ends in good order, while the worker goes on. Claim: it keeps its job.
#[test]
#[ignore = "slow"]
fn gossip_that_ends_with_its_stdin_costs_the_worker_nothing() {
    let cluster = Cluster::steady();
    let _worker = Worker::holding(&cluster, "w");
    let mut gossiper = Gossiper::beside(&cluster, "w");
    drop(gossiper.0.stdin.take());
    assert_eq!(gossiper.0.wait().expect("it ends").code(), Some(0));
    is_seen(&cluster, "w", "down");
    // Four times as long as the servers need to miss a worker.
    let claim = json!({"node_id": "next", "wait_ms": 2_000});
    let next = Caller::to(&cluster.addresses()).insist("POST", "/work/claim", Some(&claim)).1;
    assert_eq!(next["work"], Value::Null, "{next}");
}

/// Has workers keep a job each, at these addresses, while `happens`. None of them may lose it.
fn keep_jobs_while(cluster: &Cluster, name: &str, addresses: &[String], happens: impl FnOnce()) {
    let names: Vec<String> = (0..WORKERS).map(|number| format!("{name}{number}")).collect();
    let bodies: Vec<Value> = names.iter().map(|name| heartbeat_of(cluster, name, 1_000)).collect();
    let responses: Vec<AtomicU64> = names.iter().map(|_| AtomicU64::new(0)).collect();
    let is_over = AtomicBool::new(false);
    let all_have =
        |count: u64| responses.iter().all(|response| response.load(Ordering::Relaxed) >= count);
    thread::scope(|scope| {
        let _end = SetOnFailure(&is_over);
        for (number, body) in bodies.iter().enumerate() {
            let (responses, is_over) = (&responses[number], &is_over);
            scope.spawn(move || {
                let _end = SetOnFailure(is_over);
                let mut caller = Caller::to(addresses).starting_at(number);
                while !is_over.load(Ordering::Relaxed) {
                    let (_, response) = caller.insist("POST", "/work/heartbeat", Some(body));
                    assert_eq!(response["items"][0]["status"], "extended", "{response}");
                    responses.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        let hold = |count| {
            cluster.eventually("every worker is answered", || {
                (all_have(count) || is_over.load(Ordering::Relaxed)).then_some(())
            });
        };
        hold(1);
        happens();
        let so_far =
            responses.iter().map(|response| response.load(Ordering::Relaxed)).max().unwrap_or(0);
        hold(so_far + ANSWERS);
        // Before the workers stop: after that, a late check may rightly find them gone.
        for job in names.iter().map(|name| job(cluster, name)) {
            assert_eq!((&job["attempt"], &job["state"]), (&json!(1), &json!("running")), "{job}");
        }
        is_over.store(true, Ordering::Relaxed);
    });
}

#[test]
#[ignore = "slow"]
fn fifty_workers_keep_their_jobs_while_a_server_restarts_and_another_crashes() {
    let mut cluster = Cluster::from_three();
    let (addresses, leader) = (cluster.addresses(), cluster.leader());
    keep_jobs_while(&cluster, "stop", &addresses, || cluster.signal(leader, Signal::TERM));
    cluster.wait_exit(leader, Duration::from_mins(1)).expect("it ends");
    cluster.start(leader);
    cluster.wait_ready(leader);
    let leader = cluster.leader();
    keep_jobs_while(&cluster, "crash", &addresses, || cluster.signal(leader, Signal::KILL));
}

/// nginx before the voters; ends with the test.
struct Nginx(Child);

impl Nginx {
    /// `None` where it isn't installed.
    fn before(cluster: &Cluster, listen: &str) -> Option<Self> {
        let path = ["/usr/sbin/nginx", "/usr/bin/nginx"]
            .into_iter()
            .find(|text| Path::new(text).exists())?;
        let servers = cluster.addresses().into_iter().map(|address| format!("server {address};"));
        let directory = cluster.directory.path().join("nginx");
        fs::create_dir(&directory).expect("a directory");
        let folder = directory.display();
        let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
            .map(|kind| format!("{kind}_temp_path {folder}/{kind};"));
        let configuration = format!(
            "daemon off; user root; worker_processes 2; worker_shutdown_timeout 100ms;
             pid {folder}/pid; error_log {folder}/error.log; events {{ worker_connections 512; }}
             http {{ access_log off; {} upstream queue {{ {} }}
                server {{ listen {listen}; location / {{ proxy_pass http://queue; proxy_http_version 1.1;
                    proxy_set_header Host localhost; }} }} }}",
            temporary.concat(),
            servers.collect::<String>(),
        );
        fs::write(directory.join("nginx.conf"), configuration).expect("a file");
        let mut command = Command::new(path);
        command.arg("-p").arg(&directory).arg("-c").arg(directory.join("nginx.conf"));
        Some(Self(command.stdin(Stdio::null()).spawn().expect("nginx starts")))
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.0), signal).expect("it runs");
    }
}

impl Drop for Nginx {
    fn drop(&mut self) {
        self.signal(Signal::TERM);
        let _ = self.0.wait();
    }
}

// Situation: a reload of nginx cuts the connections of all workers. Claim: they are back at once, so none loses its job.
#[test]
#[ignore = "slow"]
fn fifty_workers_keep_their_jobs_while_nginx_before_the_servers_is_reloaded() {
    let cluster = Cluster::steady();
    let proxy = format!("127.0.0.1:{}", free_port());
    let Some(nginx) = Nginx::before(&cluster, &proxy) else {
        eprintln!("skipped: nginx is not installed (Debian: apt-get install nginx-light)");
        return;
    };
    keep_jobs_while(&cluster, "w", &[proxy], || nginx.signal(Signal::HUP));
}
