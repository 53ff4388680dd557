//! Workers of the Rust client with a real node.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use quorate::{
    client::{Claimed, Client, Failure, Options, Worker},
    queue::JobState,
    wire::{AddRequest, Backoff, ClaimRequest},
};
use serde_json::{Value, json};
use tokio::{sync::oneshot, time::timeout};

use crate::support::{PATIENCE, Site};

fn client(site: &Site) -> Client {
    Client::new(Options {
        addresses: vec![format!("http://{}", site.address).parse().unwrap()],
        timeout: PATIENCE,
        patience: Options::DEFAULT_PATIENCE,
        access_token: None,
    })
}

async fn add(client: &Client, id: &str, payload: Value) {
    let job = AddRequest::new(&payload).unwrap();
    let backoff = Some(Backoff { initial_ms: 1, ..Default::default() });
    let job =
        AddRequest { work_id: Some(id.parse().unwrap()), backoff, lease_ms: Some(1_000), ..job };
    client.add(job).await.unwrap();
}

/// The end of a job: its state, its result and its last error.
async fn end(client: &Client, id: &str) -> (String, Value, String) {
    let job = client.get(&id.parse().unwrap(), PATIENCE).await.unwrap().value.job;
    let result = job.result.map(|result| serde_json::from_str(result.get()).unwrap());
    (job.state.as_str().to_owned(), result.unwrap_or_default(), job.error.unwrap_or_default())
}

/// The function of the test's worker. The payload says what it does.
async fn work(job: Claimed) -> Result<Value, Failure> {
    let payload: Value = job.read()?;
    match payload["does"].as_str().unwrap_or_default() {
        // Blocks the thread for two and a half leases.
        "computes" => std::thread::sleep(Duration::from_millis(2_500)),
        "stumbles" if job.attempt == 1 => return Err(std::io::Error::other("stumbled").into()),
        "panics" => panic!("on purpose"),
        "refuses" => return Err(Failure::for_good("no such address")),
        "chains" => {
            job.complete(&"chained", vec![AddRequest::new(&json!({"from": job.token}))?]).await?;
        }
        _ => {}
    }
    Ok(json!({"attempt": job.attempt}))
}

// One thread computes and another may print a panic's backtrace, so the server in this process needs more.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_worker_keeps_its_leases_and_tells_what_came_of_each_job() {
    let site = Site::start().await;
    let client = client(&site);
    for does in ["computes", "stumbles", "refuses", "chains", "panics"] {
        add(&client, does, json!({"does": does})).await;
    }
    let worker = Worker::new(&client, ClaimRequest::new("w".parse().unwrap())).concurrency(2);
    let (stop, stopped) = oneshot::channel::<()>();
    let running =
        tokio::spawn(async move { worker.run_until(work, async { _ = stopped.await }).await });
    let ended = |id| timeout(PATIENCE, end(&client, id));
    let computed = ("completed".to_owned(), json!({"attempt": 1}), String::new());
    assert_eq!(ended("computes").await.unwrap(), computed, "its lease was kept");
    assert_eq!(ended("stumbles").await.unwrap().1, json!({"attempt": 2}));
    let refused = ("failed".to_owned(), Value::Null, "no such address".to_owned());
    assert_eq!(ended("refuses").await.unwrap(), refused);
    assert_eq!(ended("chains").await.unwrap().1, json!("chained"));
    assert_eq!(ended("panics").await.unwrap().2, "panicked: on purpose");
    stop.send(()).unwrap();
    timeout(PATIENCE, running).await.unwrap().unwrap().unwrap();
    let jobs = client.work_status().await.unwrap().value.by_status;
    assert_eq!(jobs.values().sum::<u64>(), 6, "the five, and the one that was chained: {jobs:?}");
    assert_eq!(
        jobs.get(&JobState::Claimed).copied().unwrap_or_default(),
        0,
        "nothing is left behind"
    );
}

// Situation: a job is cancelled while its function waits. Claim: the function is dropped, and the worker continues.
#[tokio::test(flavor = "multi_thread")]
async fn the_function_of_a_cancelled_job_is_dropped() {
    struct Noted(Arc<AtomicUsize>);
    impl Drop for Noted {
        fn drop(&mut self) {
            self.0.fetch_add(1, Ordering::SeqCst);
        }
    }
    let site = Site::start().await;
    let client = client(&site);
    add(&client, "long", json!({})).await;
    let dropped = Arc::new(AtomicUsize::new(0));
    let worker = Worker::new(&client, ClaimRequest::new("w".parse().unwrap()));
    let (begun, has_begun) = oneshot::channel::<()>();
    let (begun, notes) = (Arc::new(std::sync::Mutex::new(Some(begun))), Arc::clone(&dropped));
    let function = move |job: Claimed| {
        let (begun, notes) = (begun.lock().unwrap().take(), Arc::clone(&notes));
        async move {
            let _noted = Noted(notes);
            if let Some(begun) = begun {
                begun.send(()).unwrap();
                std::future::pending::<()>().await;
            }
            Ok::<_, Failure>(job.attempt)
        }
    };
    let (stop, stopped) = oneshot::channel::<()>();
    let running =
        tokio::spawn(async move { worker.run_until(function, async { _ = stopped.await }).await });
    timeout(PATIENCE, has_begun).await.unwrap().unwrap();
    client.cancel("long".parse().unwrap()).await.unwrap();
    add(&client, "next", json!({})).await;
    assert_eq!(timeout(PATIENCE, end(&client, "next")).await.unwrap().1, 1);
    assert_eq!(dropped.load(Ordering::SeqCst), 2);
    stop.send(()).unwrap();
    timeout(PATIENCE, running).await.unwrap().unwrap().unwrap();
}

// Situation: a worker with 20 short jobs is told to end while it works on the 10th. Claim: each job cost one request, and no
// job stays claimed.
#[tokio::test(flavor = "multi_thread")]
async fn a_worker_claims_its_next_job_when_it_ends_a_job() {
    let site = Site::start().await;
    let client = client(&site);
    for job in 0..20 {
        add(&client, &format!("j{job}"), json!({})).await;
    }
    let worker = Worker::new(&client, ClaimRequest::new("w".parse().unwrap()));
    let (stop, stopped) = oneshot::channel::<()>();
    let (stop, count) =
        (Arc::new(std::sync::Mutex::new(Some(stop))), Arc::new(AtomicUsize::new(0)));
    let function = move |_: Claimed| {
        if count.fetch_add(1, Ordering::SeqCst) == 9 {
            stop.lock().unwrap().take().unwrap().send(()).unwrap();
        }
        async { Ok::<_, Failure>(()) }
    };
    let running = worker.run_until(function, async { _ = stopped.await });
    timeout(PATIENCE, running).await.unwrap().unwrap();
    let jobs = || async { client.work_status().await.unwrap().value.by_status };
    let none_is_held =
        async { while jobs().await.get(&JobState::Claimed).is_some_and(|claimed| *claimed > 0) {} };
    timeout(PATIENCE, none_is_held).await.unwrap();
    let completed = jobs().await[&JobState::Completed];
    assert!((10..=11).contains(&completed), "{completed} jobs");
    let metrics = String::from_utf8(site.get("/metrics").await.body).unwrap();
    let requests = |path: &str| {
        let series = format!(
            "queue_http_requests_total{{method=\"POST\",route=\"{path}\",status=\"2xx\"}} "
        );
        let line = metrics.lines().find_map(|line| line.strip_prefix(&series));
        line.map_or(0, |count| count.parse::<u64>().unwrap())
    };
    assert_eq!(requests("/work/claim") + requests("/work/claim_batch"), 1);
    assert_eq!(requests("/work/complete") + requests("/work/complete_batch"), completed);
}
