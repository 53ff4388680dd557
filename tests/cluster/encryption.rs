//! A running cluster gets its key, is closed, and changes its key.

use std::{
    fs,
    path::Path,
    process::{Command, Output},
    sync::{
        Mutex,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    thread::{self, ScopedJoinHandle},
    time::Duration,
};

use quorate_client::{Client, Options};
use rustix::process::Signal;
use serde_json::json;
use state::WorkerId;
use wire::{AccessToken, AddRequest, ClaimRequest, CompleteRequest, Work};

use crate::support::{CALL_TIMEOUT, Caller, Cluster, Reply, SetOnFailure, Timers};

const QUEUE: &str = env!("CARGO_BIN_EXE_queue");
/// How many jobs are done after each step.
const JOBS: usize = 50;

// Situation: a cluster without the key gets it one server at a time, and a server loses it again. Claim: after each step, all
// three are ready, and a job that one server takes is done through another.
#[test]
#[ignore = "slow"]
fn a_cluster_gets_its_key_one_server_at_a_time() {
    let mut cluster = Cluster::from_three_with(Timers::Wide, &[]);
    let key = cluster.directory.path().join("servers.key");
    fs::write(&key, "5e".repeat(32)).expect("a key file");
    let variable = ("QUEUE_CLUSTER_KEY_FILE".to_owned(), key.display().to_string());
    for (step, (server, has_key)) in
        [(0, true), (1, true), (2, true), (1, false), (1, true)].into_iter().enumerate()
    {
        cluster.environment = if has_key { vec![variable.clone()] } else { vec![] };
        cluster.kill(server);
        cluster.start(server);
        (0..3).for_each(|index| cluster.wait_ready(index));
        let addresses = cluster.addresses();
        let (mut adder, mut worker) = (
            Caller::to(&addresses).starting_at(step),
            Caller::to(&addresses).starting_at(step + 1),
        );
        let id = format!("job-{step}");
        adder.add_new(&json!({"work_id": id}));
        let claim = json!({"node_id": "w", "wait_ms": 10_000});
        let (_, claimed) = worker.insist("POST", "/work/claim", Some(&claim));
        assert_eq!(claimed["work"]["work_id"], id, "{claimed}");
        let complete = json!({"work_id": id, "token": claimed["work"]["token"]});
        assert_eq!(adder.insist("POST", "/work/complete", Some(&complete)).0, 200);
    }
    for index in 0..3 {
        assert!(!cluster.log(index).contains("refused a connection"), "{}", cluster.log(index));
    }
}

// Situation: programs work while an open cluster gets its key, is closed, and then changes its key. Claim: no request fails. With
// `OLD_QUEUE`, that build founds the cluster.
#[test]
#[ignore = "slow"]
fn a_cluster_is_closed_and_gets_a_new_key_without_a_failed_request() {
    let old = std::env::var_os("OLD_QUEUE").unwrap_or_else(|| QUEUE.into());
    let mut cluster =
        Cluster::stopped(Path::new(&old), &[], &["--drain-ms", "5s"]).on(Timers::Wide);
    cluster.start_all();
    let key = cluster.directory.path().join("servers.key");
    let keys = |keys: &[&str]| fs::write(&key, keys.join("\n")).expect("a key file");
    let (first, second) = ("5e".repeat(32), "7a".repeat(32));
    keys(&[&first]);
    let addresses = cluster.addresses();

    during(&addresses, None, || {
        cluster.replace_binary(Path::new(QUEUE));
        cluster.environment = vec![("QUEUE_CLUSTER_KEY_FILE".into(), key.display().to_string())];
        for server in 0..3 {
            cluster.signal(server, Signal::TERM);
            cluster.wait_exit(server, Duration::from_secs(30)).expect("it stops");
            cluster.start(server);
            cluster.wait_ready(server);
        }
    });

    let queue = |server: usize, words: &[&str]| {
        let address = format!("http://{}", addresses[server]);
        let mut command = Command::new(QUEUE);
        command.args(words).args(["--addr", &address]).env("QUEUE_CLUSTER_KEY_FILE", &key);
        command.output().expect("it runs")
    };
    let token = cluster.eventually("the new log version is in force", || {
        let output = queue(0, &["token", "create", "one", "--scope", "work"]);
        output.status.success().then(|| succeeded(output))
    });
    let token = AccessToken::parse(token.trim()).expect("a token");
    let refused = queue(0, &["close"]);
    let reason = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(!refused.status.success() && reason.contains("127.0.0.1"), "{reason}");
    during(&addresses, Some(&token), || {
        assert_eq!(succeeded(queue(1, &["close", "--force"])), "closed\n");
        let mut caller = Caller::to(&addresses);
        let open = || caller.call("GET", "/work/status", None);
        cluster.eventually("calls without a token are refused", {
            let mut open = open;
            move || matches!(open(), Reply::Answer { status: 403, .. }).then_some(())
        });
    });

    let reload = || (0..3).for_each(|server| drop(succeeded(queue(server, &["reload"]))));
    during(&addresses, Some(&token), || {
        keys(&[&first, &second]);
        reload();
        keys(&[&second, &first]);
        reload();
    });
    let mut repin = Command::new(QUEUE);
    repin
        .args(["token", "repin", "--addr", &cluster.urls()])
        .env("QUEUE_ACCESS_TOKEN", token.as_str());
    let token =
        AccessToken::parse(succeeded(repin.output().expect("it runs")).trim()).expect("a token");
    during(&addresses, Some(&token), || {
        keys(&[&second]);
        reload();
    });
}

fn succeeded(output: Output) -> String {
    let error = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.success(), "{error}");
    String::from_utf8(output.stdout).expect("text")
}

/// Lets clients add and complete jobs during a step and for a while after it. No call may fail.
fn during(addresses: &[String], token: Option<&AccessToken>, step: impl FnOnce()) {
    let (is_over, done, failures) =
        (AtomicBool::new(false), AtomicUsize::new(0), Mutex::new(vec![]));
    let urls: Vec<_> =
        addresses.iter().map(|address| format!("http://{address}").parse()).collect();
    let urls = urls.into_iter().collect::<Result<Vec<_>, _>>().expect("URLs");
    let work = |worker: &str| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.expect("a runtime").block_on(async {
            let client = Client::new(Options {
                addresses: urls.clone(),
                timeout: CALL_TIMEOUT,
                patience: Options::DEFAULT_PATIENCE,
                access_token: token.cloned(),
            });
            while !is_over.load(Ordering::Relaxed) {
                match do_a_job(&client, worker).await {
                    Ok(()) => done.fetch_add(1, Ordering::Relaxed),
                    Err(failure) => {
                        failures.lock().expect("a list").push(failure);
                        return;
                    }
                };
            }
        });
    };
    thread::scope(|scope| {
        let _guard = SetOnFailure(&is_over);
        let workers = ["w1", "w2"].map(|worker| scope.spawn(move || work(worker)));
        let wait_for = |jobs: usize| {
            while done.load(Ordering::Relaxed) < jobs
                && !workers.iter().any(ScopedJoinHandle::is_finished)
            {
                thread::park_timeout(Duration::from_millis(20));
            }
        };
        wait_for(JOBS);
        step();
        wait_for(done.load(Ordering::Relaxed) + JOBS);
        is_over.store(true, Ordering::Relaxed);
    });
    assert_eq!(*failures.lock().expect("a list"), Vec::<String>::new());
}

async fn do_a_job(client: &Client, worker: &str) -> Result<(), String> {
    let failed = |call: &'static str| move |error| format!("{call}: {error}");
    let job = AddRequest::new(&json!({})).expect("a payload");
    client.add(job).await.map_err(failed("add"))?;
    let claim = ClaimRequest::new(WorkerId::parse(worker).expect("a name"));
    let claimed = client.claim(claim).await.map_err(failed("claim"))?;
    let Some(Work::Granted(job)) = claimed.value.work else { return Ok(()) };
    let (work_id, token) = (job.work_id, job.token);
    let complete = CompleteRequest::new(work_id, token);
    client.complete(&complete).await.map(drop).map_err(failed("complete"))
}
