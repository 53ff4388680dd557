//! Workers of the Rust client with a real node.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use quorate_client::{Claimed, Client, EventsRequest, Failure, Options, StreamItem, Worker};
use serde_json::{Value, json};
use state::JobState;
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::timeout,
};
use wire::{AccessToken, AddRequest, Backoff, ClaimRequest, RESULT_BYTES_MAX};

use crate::support::{Setup, TIMEOUT, TestNode, key};

/// A closed cluster of one node.
struct ClosedCluster {
    site: TestNode,
    operator: Client,
}

impl ClosedCluster {
    /// Starts it, and returns a client with a `q1_` token for `work`, too.
    async fn start() -> (Self, Client) {
        let site = Setup { key: Some(1), ..Setup::default() }.start().await;
        site.until_ready().await;
        let operator = client(&site, Some(AccessToken::parse(key(1).operator_token()).unwrap()));
        let closed = Self { site, operator };
        let client = client(&closed.site, Some(closed.token("first").await));
        (closed, client)
    }

    async fn token(&self, name: &str) -> AccessToken {
        let body = json!({"name": name, "scopes": ["work"]}).to_string();
        let created = self.send("POST", "/tokens", &body).await;
        AccessToken::parse(
            serde_json::from_str::<Value>(&created).unwrap()["secret"].as_str().unwrap(),
        )
        .unwrap()
    }

    async fn send(&self, method: &str, path: &str, body: &str) -> String {
        let (name, operator) = self.site.operator();
        let reply = self.site.send(method, path, &[(name, &operator)], body.as_bytes()).await;
        assert!(reply.status < 300, "{reply:?}");
        String::from_utf8(reply.body).unwrap()
    }

    /// Fails if a token was sent in clear.
    async fn end(self) {
        let tokens = self.send("GET", "/tokens", "").await;
        assert!(!tokens.contains("exposed"), "{tokens}");
    }
}

fn client(site: &TestNode, access_token: Option<AccessToken>) -> Client {
    Client::new(Options {
        addresses: vec![format!("http://{}", site.address).parse().unwrap()],
        timeout: TIMEOUT,
        patience: Options::DEFAULT_PATIENCE,
        access_token,
    })
}

async fn add(client: &Client, id: &str, payload: Value) {
    let job = AddRequest::new(&payload).unwrap();
    let backoff = Some(Backoff { initial_ms: 1, ..Default::default() });
    let job =
        AddRequest { work_id: Some(id.parse().unwrap()), backoff, lease_ms: Some(3_000), ..job };
    client.add(AddRequest { max_attempts: Some(3), ..job }).await.unwrap();
}

/// The end of a job: its state, its result and its last error.
async fn end(client: &Client, id: &str) -> (String, Value, String) {
    let job = client.get(&id.parse().unwrap(), TIMEOUT).await.unwrap().value.job;
    let result = job.result.map(|result| serde_json::from_str(result.get()).unwrap());
    (job.state.as_str().to_owned(), result.unwrap_or_default(), job.error.unwrap_or_default())
}

/// The function of the test's worker. The payload says what it does.
async fn work(job: Claimed) -> Result<Value, Failure> {
    let payload: Value = job.read()?;
    match payload["does"].as_str().unwrap_or_default() {
        // Blocks the thread for one and a half leases.
        "computes" => std::thread::sleep(Duration::from_millis(4_500)),
        "stumbles" if job.attempt == 1 => return Err(std::io::Error::other("stumbled").into()),
        "panics" => panic!("on purpose"),
        "refuses" => return Err(Failure::for_good("no such address")),
        "overflows" => return Ok(json!("x".repeat(RESULT_BYTES_MAX))),
        "chains" => {
            job.complete(&"chained", vec![AddRequest::new(&json!({"from": job.token}))?]).await?;
        }
        _ => {}
    }
    Ok(json!({"attempt": job.attempt}))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_worker_keeps_its_leases_and_tells_what_came_of_each_job() {
    let (closed, client) = ClosedCluster::start().await;
    for does in ["computes", "stumbles", "refuses", "chains", "panics", "overflows"] {
        add(&client, does, json!({"does": does})).await;
    }
    let worker = Worker::new(&client, ClaimRequest::new("w".parse().unwrap())).concurrency(2);
    let (stop, stopped) = oneshot::channel::<()>();
    // One blocked thread can stall all timers and sockets of its runtime, so the server must not share it.
    let running = tokio::task::spawn_blocking(move || {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        runtime.block_on(worker.run_until(work, async { _ = stopped.await }))
    });
    let ended = |id| timeout(TIMEOUT, end(&client, id));
    let computed = ("completed".to_owned(), json!({"attempt": 1}), String::new());
    assert_eq!(ended("computes").await.unwrap(), computed, "its lease was kept");
    assert_eq!(ended("stumbles").await.unwrap().1, json!({"attempt": 2}));
    let refused = ("failed".to_owned(), Value::Null, "no such address".to_owned());
    assert_eq!(ended("refuses").await.unwrap(), refused);
    assert_eq!(ended("chains").await.unwrap().1, json!("chained"));
    assert_eq!(ended("panics").await.unwrap().2, "panicked: on purpose");
    assert_eq!(ended("overflows").await.unwrap().0, "completed");
    let overflowed = client.get(&"overflows".parse().unwrap(), Duration::ZERO).await.unwrap();
    assert!(overflowed.value.job.result_omitted.unwrap().contains("the limit is 262144"));
    stop.send(()).unwrap();
    timeout(TIMEOUT, running).await.unwrap().unwrap().unwrap();
    let jobs = client.work_status().await.unwrap().value.by_status;
    assert_eq!(jobs.values().sum::<u64>(), 7, "the six, and the one that was chained: {jobs:?}");
    assert_eq!(
        jobs.get(&JobState::Claimed).copied().unwrap_or_default(),
        0,
        "nothing is left behind"
    );
    closed.end().await;
}

// Situation: a worker with two places gets two jobs with one attempt each, and the first blocks the only thread of its runtime.
// Claim: the other job goes back meanwhile, uncounted, and each runs once.
#[tokio::test(flavor = "multi_thread")]
async fn a_job_that_cannot_begin_goes_back_uncounted() {
    let site = TestNode::start().await;
    for id in ["a", "b"] {
        site.add(json!({"work_id": id, "max_attempts": 1})).await;
    }
    let (begun, mut have_begun) = mpsc::unbounded_channel();
    let (block, is_blocked) = std::sync::mpsc::channel::<()>();
    let is_blocked = Mutex::new(is_blocked);
    let function = move |job: Claimed| {
        begun.send(job.work_id.to_string()).unwrap();
        _ = is_blocked.lock().unwrap().recv();
        async { Ok::<_, Failure>(()) }
    };
    let claim = ClaimRequest::new("w".parse().unwrap());
    let worker = Worker::new(&client(&site, None), claim).concurrency(2);
    let (stop, stopped) = oneshot::channel::<()>();
    let running = tokio::task::spawn_blocking(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(worker.run_until(function, async { _ = stopped.await }))
    });
    let first = timeout(TIMEOUT, have_begun.recv()).await.unwrap().unwrap();
    let other = if first == "a" { "b" } else { "a" };
    let is_back = |job: Value| job["state"] == "pending" && !job["attempts"][0].is_null();
    timeout(TIMEOUT, async { while !is_back(site.job(other).await) {} }).await.unwrap();
    drop(block);
    for id in ["a", "b"] {
        assert_eq!(site.ended(id).await["state"], "completed");
    }
    stop.send(()).unwrap();
    timeout(TIMEOUT, running).await.unwrap().unwrap().unwrap();
    assert_eq!(have_begun.try_recv().unwrap(), other);
    assert!(have_begun.try_recv().is_err(), "a job ran twice");
}

// Situation: the function of a job with a time limit hangs in the worker's only place. Claim: the attempt counts, and the next job
// runs.
#[tokio::test(flavor = "multi_thread")]
async fn a_time_limit_ends_the_attempt_and_frees_the_place() {
    let site = TestNode::start().await;
    site.until_upgraded().await;
    site.add(json!({"work_id": "hangs", "payload": 1, "max_attempts": 1, "run_max_ms": 300})).await;
    site.add(json!({"work_id": "next"})).await;
    let function = |job: Claimed| async move {
        if job.work_id.as_str() == "hangs" {
            std::future::pending::<()>().await;
        }
        Ok::<_, Failure>(())
    };
    let client = client(&site, None);
    let both_end = async {
        let (state, _, error) = end(&client, "hangs").await;
        assert!(state == "failed" && error.contains("time limit"), "{state}: {error}");
        assert_eq!(end(&client, "next").await.0, "completed");
    };
    let worker = Worker::new(&client, ClaimRequest::new("w".parse().unwrap()));
    timeout(TIMEOUT, worker.run_until(function, both_end)).await.unwrap().unwrap();
}

// Situation: a job of a group is cancelled while its function blocks its thread. Claim: the group's next job starts when the function
// has ended, and doesn't wait for the lease.
#[tokio::test(flavor = "multi_thread")]
async fn the_next_job_of_a_group_starts_when_the_cancelled_function_has_ended() {
    let site = TestNode::start().await;
    site.until_upgraded().await;
    for id in ["first", "next"] {
        site.add(json!({"work_id": id, "payload": 1, "group": "g", "lease_ms": 3_600_000})).await;
    }
    let (begun, mut have_begun) = mpsc::unbounded_channel();
    let (block, is_blocked) = std::sync::mpsc::channel::<()>();
    let is_blocked = Mutex::new(is_blocked);
    let function = move |job: Claimed| {
        begun.send(()).unwrap();
        _ = is_blocked.lock().unwrap().recv_timeout(2 * TIMEOUT);
        async move {
            if job.work_id.as_str() == "first" {
                std::future::pending::<()>().await;
            }
            Ok::<_, Failure>(())
        }
    };
    let worker = Worker::new(&client(&site, None), ClaimRequest::new("w".parse().unwrap()));
    let (stop, stopped) = oneshot::channel::<()>();
    let running = tokio::task::spawn_blocking(move || {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        runtime.block_on(worker.run_until(function, async { _ = stopped.await }))
    });

    timeout(TIMEOUT, have_begun.recv()).await.unwrap().unwrap();
    site.call("/work/cancel", json!({"work_id": "first"})).await;
    let claimed = site.call("/work/claim", json!({"node_id": "other", "wait_ms": 300})).await;
    assert!(claimed["work"].is_null() && have_begun.is_empty(), "{claimed}");

    drop(block);
    assert_eq!(site.ended("next").await["state"], "completed");
    stop.send(()).unwrap();
    timeout(TIMEOUT, running).await.unwrap().unwrap().unwrap();
}

// Situation: a worker with 20 short jobs is told to end while it works on the 10th. Claim: each job cost one request, and no
// job stays claimed.
#[tokio::test(flavor = "multi_thread")]
async fn a_worker_claims_its_next_job_when_it_ends_a_job() {
    let (closed, client) = ClosedCluster::start().await;
    for job in 0..20 {
        add(&client, &format!("j{job}"), json!({})).await;
    }
    let worker = Worker::new(&client, ClaimRequest::new("w".parse().unwrap()));
    let (stop, stopped) = oneshot::channel::<()>();
    let (stop, count) = (Arc::new(Mutex::new(Some(stop))), Arc::new(AtomicUsize::new(0)));
    let function = move |_: Claimed| {
        if count.fetch_add(1, Ordering::SeqCst) == 9 {
            stop.lock().unwrap().take().unwrap().send(()).unwrap();
        }
        async { Ok::<_, Failure>(()) }
    };
    let running = worker.run_until(function, async { _ = stopped.await });
    timeout(TIMEOUT, running).await.unwrap().unwrap();
    let jobs = client.work_status().await.unwrap().value.by_status;
    assert_eq!(jobs.get(&JobState::Claimed).copied().unwrap_or_default(), 0, "{jobs:?}");
    let completed = jobs[&JobState::Completed];
    assert!((10..=11).contains(&completed), "{completed} jobs");
    let metrics = closed.send("GET", "/metrics", "").await;
    let requests = |path: &str| {
        let series = format!(
            "queue_http_requests_total{{method=\"POST\",route=\"{path}\",status=\"2xx\"}} "
        );
        let line = metrics.lines().find_map(|line| line.strip_prefix(&series));
        line.map_or(0, |count| count.parse::<u64>().unwrap())
    };
    assert_eq!(requests("/work/claim") + requests("/work/claim_batch"), 1);
    assert_eq!(requests("/work/complete") + requests("/work/complete_batch"), completed);
    closed.end().await;
}

// Situation: while a job runs and events are read, the token is replaced at its source and the old one revoked. Later the new one
// is revoked, too. Claim: the job runs once, no event is missed, and only then the worker ends, with the reason.
#[tokio::test(flavor = "multi_thread")]
async fn a_replaced_token_costs_no_job_and_no_event() {
    let (closed, _) = ClosedCluster::start().await;
    let old = closed.token("old").await;
    let source = Arc::new(Mutex::new(old.clone()));
    let read = Arc::clone(&source);
    let token = old.with_source(move || Some(read.lock().unwrap().clone()));
    let [working, listening] = [(); 2].map(|()| client(&closed.site, Some(token.clone())));
    let mut events = listening
        .events(EventsRequest { types: vec!["job_*".to_owned()], ..EventsRequest::default() });
    assert!(matches!(events.next().await, Ok(StreamItem::Listening { .. })));
    let mut next_event = async || loop {
        if let StreamItem::Event { event, .. } =
            timeout(TIMEOUT, events.next()).await.unwrap().unwrap()
        {
            return event.event_type.as_str();
        }
    };
    let (finish, may_finish) = watch::channel(false);
    let function = move |job: Claimed| {
        let mut may_finish = may_finish.clone();
        async move {
            may_finish.wait_for(|may| *may).await?;
            Ok::<_, Failure>(job.attempt)
        }
    };
    let worker = Worker::new(&working, ClaimRequest::new("w".parse().unwrap())).concurrency(2);
    let running =
        tokio::spawn(async move { worker.run_until(function, std::future::pending()).await });
    let job = AddRequest {
        work_id: Some("j".parse().unwrap()),
        lease_ms: Some(3_600_000),
        ..AddRequest::default()
    };
    closed.operator.add(job).await.unwrap();
    assert_eq!([next_event().await, next_event().await], ["job_added", "job_claimed"]);

    let new = closed.token("new").await;
    *source.lock().unwrap() = new;
    closed.send("DELETE", "/tokens/old", "").await;
    finish.send_replace(true);
    assert_eq!(end(&closed.operator, "j").await, ("completed".to_owned(), json!(1), String::new()));
    let mut last = next_event().await;
    if last == "job_started" {
        last = next_event().await;
    }
    assert_eq!(last, "job_completed");
    assert!(!running.is_finished());
    assert!(!closed.send("GET", "/tokens", "").await.contains("exposed"));

    closed.send("DELETE", "/tokens/new", "").await;
    let error = timeout(TIMEOUT, running).await.unwrap().unwrap().unwrap_err();
    assert!(error.is_unauthorized() && error.to_string().contains("revoked"), "{error}");
}

// Situation: a function gives one job back and fails another, each with a pause. Claim: only the failure uses an attempt, and
// both shares wait while a third goes on.
#[tokio::test(flavor = "multi_thread")]
async fn a_function_can_release_its_job_and_pause_its_share() {
    const HOUR: Duration = Duration::from_hours(1);
    let (closed, client) = ClosedCluster::start().await;
    closed.site.until_upgraded().await;
    let add = async |id: &str, share: &str| {
        let (work_id, share) = (Some(id.parse().unwrap()), Some(share.parse().unwrap()));
        client.add(AddRequest { work_id, share, ..AddRequest::new(&1).unwrap() }).await.unwrap();
    };
    for (id, share) in [("releases", "a"), ("fails", "b"), ("a2", "a"), ("b2", "b")] {
        add(id, share).await;
    }
    let function = async |job: Claimed| match job.work_id.as_str() {
        "releases" => Err(Failure::release(HOUR).pause_share(HOUR)),
        "fails" => Err(Failure::retry_in("429", HOUR).pause_share(Duration::MAX)),
        _ => Ok(()),
    };
    let state = async |id: &str| {
        let job = client.get(&id.parse().unwrap(), Duration::ZERO).await.unwrap().value.job;
        (job.state, job.attempt.unwrap_or(0), job.error)
    };
    let until_third_share_went_on = async {
        while state("fails").await.0 != JobState::Scheduled {}
        add("c", "c").await;
        assert_eq!(end(&client, "c").await.0, "completed");
    };
    let worker = Worker::new(&client, ClaimRequest::new("w".parse().unwrap()));
    timeout(TIMEOUT, worker.run_until(function, until_third_share_went_on)).await.unwrap().unwrap();
    assert_eq!(state("releases").await, (JobState::Scheduled, 0, None));
    assert_eq!(state("fails").await, (JobState::Scheduled, 1, Some("429".to_owned())));
    for id in ["a2", "b2"] {
        assert_eq!(state(id).await, (JobState::Pending, 0, None), "{id}");
        let why = closed.send("GET", &format!("/work/why/{id}"), "").await;
        assert!(why.contains("share_paused"), "{why}");
    }
    closed.end().await;
}
