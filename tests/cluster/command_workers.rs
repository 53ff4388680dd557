//! `queue worker` with a cluster of three voters: the jobs of a dead worker go to other workers.

use std::{
    fs,
    io::{Read, Write},
    net::{Shutdown, TcpListener, TcpStream, UdpSocket},
    path::PathBuf,
    process::{Child, Command, Stdio},
    sync::{
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    thread,
    time::{Duration, Instant},
};

use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use serde_json::{Value, json};
use test_support::{free_address, free_port};

use crate::support::{Caller, Cluster, PATIENT_GOSSIP, SetOnFailure, Timers};

/// Longer than any test, so no job is handed on because its lease ended.
const LEASE_MS: u64 = 3_600_000;

/// Agents don't count as lost together if they die more than this apart.
const APART: Duration = Duration::from_secs(6);

/// The process of a worker. Dropping it kills the worker and its command.
pub(crate) struct WorkerProcess {
    child: Child,
    mark: PathBuf,
}

impl WorkerProcess {
    /// Starts a worker whose command writes its process id to a file, and runs for ten minutes.
    fn holding(cluster: &Cluster, name: &str) -> Self {
        Self::holding_again(cluster, name, 1)
    }

    /// The same as `holding`, for a later worker of the same name.
    fn holding_again(cluster: &Cluster, name: &str, run: u32) -> Self {
        let mark = cluster.directory.path().join(format!("{name}-{run}.pid"));
        let path = mark.display();
        let script = format!("echo $$ > {path}.new; mv {path}.new {path}; exec sleep 600");
        Self::start(cluster, name, &script, mark)
    }

    /// Starts a worker whose command ends at once.
    fn quick(cluster: &Cluster, name: &str) -> Self {
        let mark = cluster.directory.path().join(format!("{name}.pid"));
        Self::start(cluster, name, "echo $QUEUE_WORKER | jq -R .", mark)
    }

    fn start(cluster: &Cluster, name: &str, script: &str, mark: PathBuf) -> Self {
        let mut worker = Self::with(cluster, name, &[], script);
        worker.mark = mark;
        worker
    }

    pub(crate) fn with(cluster: &Cluster, name: &str, flags: &[&str], script: &str) -> Self {
        Self::at(&cluster.urls(), cluster, name, flags, script)
    }

    fn at(urls: &str, cluster: &Cluster, name: &str, flags: &[&str], script: &str) -> Self {
        let mark = PathBuf::new();
        let log = cluster.directory.path().join(format!("{name}.log"));
        let child = Command::new(env!("CARGO_BIN_EXE_queue"))
            .args(["worker", "--addr", urls, "--worker", name])
            .args(flags)
            .args(["--", "sh", "-c", script])
            .env_remove("QUEUE_ADDR")
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(fs::File::create(log).expect("a log file"))
            .spawn()
            .expect("the worker starts");
        Self { child, mark }
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).expect("it runs");
    }

    fn kill(&mut self) {
        self.child.kill().expect("it is killed");
        self.child.wait().expect("it is reaped");
    }

    /// The process id of its command.
    fn command(&self) -> Option<i32> {
        fs::read_to_string(&self.mark).ok()?.trim().parse().ok()
    }
}

impl Drop for WorkerProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if let Some(group) = self.command().and_then(Pid::from_raw) {
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
}

fn add(cluster: &Cluster, id: &str) {
    let job = json!({"work_id": id, "payload": 1, "lease_ms": LEASE_MS});
    let (status, body) = Caller::to(&cluster.addresses()).insist("POST", "/work/add", Some(&job));
    assert!(status == 201 || status == 200, "{body}");
}

fn job(cluster: &Cluster, id: &str) -> Value {
    Caller::to(&cluster.addresses()).insist("GET", &format!("/work/get/{id}"), None).1
}

fn until(cluster: &Cluster, id: &str, state: &str) -> Value {
    cluster.eventually(&format!("{id} is {state}"), || {
        let job = job(cluster, id);
        (job["state"] == state).then_some(job)
    })
}

/// Waits until every voter's gossip has a worker in this state.
pub(crate) fn is_seen(cluster: &Cluster, name: &str, state: &str) {
    for address in cluster.addresses() {
        cluster.eventually(&format!("{name} is seen {state}"), || {
            let peers = Caller::to(std::slice::from_ref(&address)).insist("GET", "/peers", None).1;
            let mut peers = peers["peers"].as_array()?.iter();
            peers
                .any(|peer| {
                    peer["node_id"] == name && peer["state"] == state && peer["kind"] == "worker"
                })
                .then_some(())
        });
    }
}

#[test]
fn a_killed_workers_job_goes_to_the_next_worker_without_waiting_for_its_lease() {
    let cluster = Cluster::steady();
    add(&cluster, "a");
    let mut holder = WorkerProcess::holding(&cluster, "holder");
    until(&cluster, "a", "running");
    is_seen(&cluster, "holder", "alive");
    let _next = WorkerProcess::quick(&cluster, "next");
    holder.kill();
    let job = until(&cluster, "a", "completed");
    let ends: Vec<&Value> = job["attempts"]
        .as_array()
        .expect("attempts")
        .iter()
        .map(|attempt| &attempt["end"])
        .collect();
    assert_eq!(ends, ["worker_down", "completed"], "{job}");
    assert_eq!(job["result"], "next");
}

/// Starts a TCP proxy that adds a round trip of 600 ms to the first voter, and returns its URL.
fn distant_url(cluster: &Cluster) -> String {
    let (address, server) = (free_address(), cluster.addresses().remove(0));
    let listener = TcpListener::bind(address).expect("its port is free");
    thread::spawn(move || {
        for client in listener.incoming().map_while(Result::ok) {
            let Ok(server) = TcpStream::connect(&server) else { return };
            forward_late(&client, &server);
            forward_late(&server, &client);
        }
    });
    format!("http://{address}")
}

fn forward_late(from: &TcpStream, to: &TcpStream) {
    let [mut from, mut to] = [from, to].map(|tcp_stream| tcp_stream.try_clone().expect("a socket"));
    let (sender, chunks) = mpsc::channel();
    thread::spawn(move || {
        let mut chunk = [0; 8_192];
        while let Ok(length @ 1..) = from.read(&mut chunk) {
            let _ = sender.send((Instant::now(), chunk[..length].to_vec()));
        }
    });
    thread::spawn(move || {
        for (read_at, chunk) in chunks {
            thread::sleep(Duration::from_millis(300).saturating_sub(read_at.elapsed()));
            let _ = to.write_all(&chunk);
        }
        let _ = to.shutdown(Shutdown::Write);
    });
}

#[test]
#[ignore = "slow"]
fn a_distant_worker_that_freezes_loses_its_job() {
    let cluster = Cluster::steady();
    add(&cluster, "a");
    let script =
        format!("while [ -e {} ]; do sleep 0.05; done", cluster.directory.path().display());
    let worker = WorkerProcess::at(&distant_url(&cluster), &cluster, "w", &[], &script);
    until(&cluster, "a", "running");
    is_seen(&cluster, "w", "alive");
    worker.signal(Signal::STOP);
    let job = until(&cluster, "a", "pending");
    assert_eq!(job["attempts"][0]["end"], "worker_down", "{job}");
}

#[test]
#[ignore = "slow"]
fn a_worker_keeps_its_job_when_udp_is_blocked() {
    keeps_its_job_when_udp_is_blocked(Cluster::urls);
}

#[test]
#[ignore = "slow"]
fn a_distant_worker_keeps_its_job_when_udp_is_blocked() {
    keeps_its_job_when_udp_is_blocked(distant_url);
}

/// The datagrams for a worker pass through a relay, which stops while the worker runs a job.
fn keeps_its_job_when_udp_is_blocked(urls: fn(&Cluster) -> String) {
    let cluster = Cluster::steady();
    add(&cluster, "a");
    let (own, advertised) = (free_address(), free_address());
    let relay = UdpSocket::bind(advertised).expect("its port is free");
    relay.set_read_timeout(Some(Duration::from_millis(20))).expect("a timeout");
    let go = cluster.directory.path().join("go");
    let script = format!("until [ -e {} ]; do sleep 0.05; done; echo 7", go.display());
    let (port, advertised) = (own.port().to_string(), advertised.to_string());
    let flags = ["--gossip-port", &port, "--gossip-advertise", &advertised];
    let _worker = WorkerProcess::at(&urls(&cluster), &cluster, "w", &flags, &script);
    let is_blocked = AtomicBool::new(false);
    thread::scope(|scope| {
        let _end = SetOnFailure(&is_blocked);
        scope.spawn(|| {
            let mut datagram = [0; 2_048];
            while !is_blocked.load(Ordering::Relaxed) {
                if let Ok(length) = relay.recv(&mut datagram) {
                    let _ = relay.send_to(&datagram[..length], own);
                }
            }
        });
        until(&cluster, "a", "running");
        is_seen(&cluster, "w", "alive");
        is_blocked.store(true, Ordering::Relaxed);
    });
    is_seen(&cluster, "w", "down");
    // Several times as long as the servers need to check a worker.
    let claim = json!({"node_id": "next", "wait_ms": 2_000});
    let next = Caller::to(&cluster.addresses()).insist("POST", "/work/claim", Some(&claim)).1;
    assert_eq!(next["work"], Value::Null, "{next}");
    fs::write(go, "").expect("a mark");
    let job = until(&cluster, "a", "completed");
    assert_eq!(job["attempts"][0]["end"], "completed", "{job}");
}

// Situation: a worker is suspended until it is declared dead, and then continues. Claim: its job went to another worker
// once. The first worker stops its command, and claims again under a new session.
#[test]
#[ignore = "slow"]
fn a_worker_that_was_taken_for_dead_loses_its_job_ends_its_command_and_goes_on() {
    let cluster = Cluster::steady();
    add(&cluster, "a");
    let holder = WorkerProcess::holding(&cluster, "holder");
    until(&cluster, "a", "running");
    is_seen(&cluster, "holder", "alive");
    let command = cluster.eventually("its command runs", || holder.command());
    holder.signal(Signal::STOP);
    let next = WorkerProcess::quick(&cluster, "next");
    let job = until(&cluster, "a", "completed");
    assert_eq!(job["attempts"][0]["end"], "worker_down", "{job}");
    drop(next);
    fs::remove_file(&holder.mark).expect("its mark");
    holder.signal(Signal::CONT);
    let is_gone = || fs::metadata(format!("/proc/{command}")).is_err();
    cluster.eventually("its command is ended", || is_gone().then_some(()));
    add(&cluster, "b");
    until(&cluster, "b", "running");
    let log = cluster.directory.path().join("holder.log");
    let message = fs::read_to_string(log).expect("its log");
    assert!(message.contains("considered this worker dead; continuing with session"), "{message}");
    is_seen(&cluster, "holder", "alive");
}

// Situation: five of six workers are suspended at once, and the sixth worker later. Claim: the five count as a network
// failure, so they keep their jobs until their leases end. The job of the sixth worker is handed on at once.
#[test]
#[ignore = "slow"]
fn command_workers_that_fall_together_keep_their_leases() {
    const TOGETHER: [&str; 5] = ["h1", "h2", "h3", "h4", "h5"];
    let cluster = Cluster::steady();
    let mut workers = Vec::new();
    for name in TOGETHER.into_iter().chain(["later"]) {
        add(&cluster, name);
        workers.push(WorkerProcess::holding(&cluster, name));
        until(&cluster, name, "running");
        is_seen(&cluster, name, "alive");
    }
    for worker in &workers[..5] {
        worker.signal(Signal::STOP);
    }
    for name in TOGETHER {
        is_seen(&cluster, name, "down");
    }
    let since = Instant::now();
    cluster.eventually("what falls now falls alone", || (since.elapsed() > APART).then_some(()));
    workers[5].signal(Signal::STOP);
    // The check that ends this lease looks at the other five workers, too.
    let handed_on = until(&cluster, "later", "pending");
    assert_eq!(handed_on["attempts"][0]["end"], "worker_down", "{handed_on}");
    let held = TOGETHER.iter().filter(|id| job(&cluster, id)["state"] == "running").count();
    // The first two may be declared dead before the others. Only three or more count as a network failure.
    assert!(held >= TOGETHER.len() - 2, "{held} are held");
}

// Situation: a worker is killed and restarted at once, then a third worker starts under the same name. Claim: the job
// always goes to the newest session. The lease of a worker with another name doesn't change.
#[test]
#[ignore = "slow"]
fn the_newest_session_of_a_name_has_its_jobs_and_nobody_else_loses_any() {
    let cluster = Cluster::from_three_with(Timers::Steady, PATIENT_GOSSIP);
    add(&cluster, "steady");
    let steady = WorkerProcess::holding(&cluster, "steady");
    until(&cluster, "steady", "running");
    add(&cluster, "a");
    let mut first = WorkerProcess::holding(&cluster, "w");
    until(&cluster, "a", "running");
    let held_by = |attempts: usize| {
        cluster.eventually(&format!("attempt {attempts} runs"), || {
            let job = job(&cluster, "a");
            let ends = job["attempts"].as_array()?;
            (ends.len() == attempts && job["state"] == "running").then(|| job.clone())
        })
    };
    first.kill();
    let mut second = WorkerProcess::holding_again(&cluster, "w", 2);
    let job_then = held_by(2);
    assert_eq!(job_then["attempts"][0]["end"], "worker_down", "{job_then}");
    let third = WorkerProcess::holding_again(&cluster, "w", 3);
    let job_then = held_by(3);
    assert_eq!(job_then["attempts"][1]["end"], "worker_down", "{job_then}");
    let code = second.child.wait().expect("it ends").code();
    assert_eq!(code, Some(4), "its name was taken over");
    let untouched = job(&cluster, "steady");
    assert_eq!(untouched["state"], "running");
    assert_eq!(untouched["attempts"].as_array().map(Vec::len), Some(1), "{untouched}");
    drop((steady, third));
}

// Situation: a worker that gossips runs a job with the default lease, and all voters are killed. Claim: it has asked for
// a long lease, so it keeps the job during the outage. It gossips at the port that was given.
#[test]
#[ignore = "slow"]
fn a_worker_that_gossips_holds_its_job_through_an_outage() {
    let mut cluster = Cluster::from_three_with(Timers::Steady, PATIENT_GOSSIP);
    Caller::to(&cluster.addresses()).add_new(&json!({"work_id": "a", "payload": 1}));
    let port = free_port();
    let go = cluster.directory.path().join("go");
    let script = format!("until [ -e {} ]; do sleep 0.05; done; echo 7", go.display());
    let _agent = WorkerProcess::with(&cluster, "w", &["--gossip-port", &port.to_string()], &script);
    let lease_ms = |job: &Value| job["lease_expires_in_ms"].as_u64();
    cluster.eventually("the lease is long", || {
        lease_ms(&job(&cluster, "a")).filter(|lease_ms| *lease_ms > 100_000)
    });
    is_seen(&cluster, "w", "alive");
    let peers = Caller::to(&cluster.addresses()).insist("GET", "/peers", None).1;
    let peers = peers["peers"].as_array().expect("members");
    let worker = peers.iter().find(|peer| peer["node_id"] == "w").expect("it is a member");
    assert_eq!(worker["gossip_addr"], format!("127.0.0.1:{port}"));
    cluster.kill_all();
    cluster.start_all();
    fs::write(go, "").expect("a mark");
    let job = until(&cluster, "a", "completed");
    assert_eq!(
        (&job["result"], &job["attempts"][0]["end"]),
        (&json!(7), &json!("completed")),
        "{job}"
    );
}
