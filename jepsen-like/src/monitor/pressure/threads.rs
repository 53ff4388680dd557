//! Starts and stops the callers and workers, and records what the cluster lists afterwards.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use hyper::Method;
use jepsen_like::{random::SeededRng, watch::Record};
use serde_json::{Value, json};

use super::{
    KEYS, SHARES,
    keys::{self, SentAdd, UniqueJobProducer},
    shares,
    worker::{ShareGrantsByToken, Worker},
};
use crate::{
    background::BackgroundThread,
    cluster::{Cluster, ControlClient},
    exit::RunError,
    http::HttpResponse,
    monitor::{
        drain_progress::DrainProgress,
        failover_client::{FailoverClient, LIMIT},
    },
    recorder::Recorder,
};

/// The most jobs of a claim: few with a key, so that the others wait, and more with a share than the limits allow.
const FEW: usize = 5;
const MANY: usize = 200;
/// The pause of a caller that may not add, or got no response.
const IDLE: Duration = Duration::from_millis(20);
/// How long a new cluster may take to switch to its latest log version. Until then it refuses limits with 409.
const SWITCH: Duration = Duration::from_secs(10);

/// The settings of the traffic.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TrafficConfig {
    /// The callers that add keys, their pause between two adds, and the keys of each mode.
    pub(crate) callers: usize,
    pub(crate) pause: Duration,
    pub(crate) keys: u64,
    /// The workers of each queue.
    pub(crate) key_workers: usize,
    pub(crate) share_workers: usize,
    /// The number of shares, and the limits of each.
    pub(crate) shares: usize,
    pub(crate) max_leased: usize,
    pub(crate) rate: usize,
}

impl TrafficConfig {
    /// Traffic that takes little from the clients of `run`.
    pub(crate) const LIGHT: Self = Self {
        callers: 2,
        pause: Duration::from_millis(50),
        keys: 1,
        key_workers: 1,
        share_workers: 2,
        shares: 4,
        max_leased: 2,
        rate: 3,
    };
}

/// The running traffic.
pub(crate) struct KeyAndShareTraffic {
    shared: Arc<SharedState>,
    callers: Vec<BackgroundThread<Vec<SentAdd>>>,
    workers: Vec<BackgroundThread<ShareGrantsByToken>>,
    /// What the threads that have ended noted.
    sent: Vec<SentAdd>,
    grants: ShareGrantsByToken,
    /// Whether the cluster's rates were sliding windows from the start.
    is_sliding: bool,
}

/// The state that all threads share.
struct SharedState {
    config: TrafficConfig,
    nodes: Vec<SocketAddr>,
    token: Option<String>,
    seed: u64,
    begun: Instant,
    /// How many adds with a key have begun, and how many may.
    adds: AtomicUsize,
    adds_allowed: AtomicUsize,
    /// How many bursts have begun.
    bursts: AtomicUsize,
}

impl KeyAndShareTraffic {
    /// Creates the queues and starts the threads, which send this access token. No key is added before
    /// [`KeyAndShareTraffic::allow`]. Returns `None` if the cluster refuses limits for shares, as older releases do.
    pub(crate) fn start(
        cluster: &Cluster,
        config: TrafficConfig,
        token: Option<String>,
        seed: u64,
    ) -> Result<Option<Self>, RunError> {
        let limits = json!({"private": true, "share_max_leased": config.max_leased,
            "share_rate": config.rate, "share_rate_period_ms": shares::PERIOD_MS});
        if !set_queue(cluster, SHARES, &limits)?
            || !set_queue(cluster, KEYS, &json!({"private": true}))?
        {
            return Ok(None);
        }
        let version = get(cluster, "/status")?["log_version"]["in_force"].as_u64();
        let is_sliding = version >= Some(shares::SLIDING_VERSION);

        let shared = Arc::new(SharedState {
            config,
            nodes: cluster.nodes.iter().map(|node| node.http).collect(),
            token,
            seed,
            begun: Instant::now(),
            adds: AtomicUsize::new(0),
            adds_allowed: AtomicUsize::new(0),
            bursts: AtomicUsize::new(0),
        });
        let (mut callers, mut workers) = (vec![], vec![]);
        for number in 0..config.callers {
            let (api, shared) = (shared.api(number)?, Arc::clone(&shared));
            let call = move |is_over: Arc<AtomicBool>| shared.call(api, number, &is_over);
            callers.push(BackgroundThread::start("keys", call)?);
        }
        for number in 0..config.key_workers + config.share_workers {
            let queue = if number < config.key_workers { KEYS } else { SHARES };
            let (worker, shared) = (shared.worker(number)?, Arc::clone(&shared));
            let work = move |is_over: Arc<AtomicBool>| shared.work(worker, queue, &is_over);
            workers.push(BackgroundThread::start("presser", work)?);
        }
        let grants = ShareGrantsByToken::new();
        Ok(Some(Self { shared, callers, workers, sent: vec![], grants, is_sliding }))
    }

    /// Lets the callers send this many adds in all.
    pub(crate) fn allow(&self, adds: usize) {
        self.shared.adds_allowed.store(adds, Relaxed);
    }

    /// How many adds the callers have begun.
    pub(crate) fn adds(&self) -> usize {
        self.shared.adds.load(Relaxed)
    }

    /// Ends the threads. The workers end the jobs that they hold.
    pub(crate) fn stop(&mut self) {
        let ended = "no thread of the traffic panics";
        self.sent.extend(self.callers.drain(..).flat_map(|caller| caller.finish().expect(ended)));
        self.grants.extend(self.workers.drain(..).flat_map(|worker| worker.finish().expect(ended)));
    }

    /// Claims the jobs that still wait, and records every key and share. The cluster must be healed.
    pub(crate) fn finish(mut self, cluster: &Cluster, recorder: &Recorder) -> Result<(), RunError> {
        self.stop();
        let config = &self.shared.config;
        let mut worker = self.shared.worker(config.key_workers + config.share_workers)?;
        for queue in [KEYS, SHARES] {
            let waiting = format!("/work/count?queue={queue}&state=pending,scheduled");
            let mut leftovers = DrainProgress::new(Instant::now());
            while get(cluster, &waiting)?["count"] != 0 && !leftovers.are_stuck(Instant::now()) {
                for id in worker.round(queue, MANY) {
                    leftovers.on_job(id, Instant::now());
                }
            }
        }
        self.grants.append(&mut worker.grants);
        let keys = keys::records(recorder.now(), self.sent, &list(cluster, KEYS)?);
        let jobs = list(cluster, SHARES)?;
        let shares = shares::records(recorder.now(), config, self.is_sliding, self.grants, &jobs);
        let records =
            keys.into_iter().map(Record::Key).chain(shares.into_iter().map(Record::Share));
        records.for_each(|record| recorder.watch(|_| Some(record)));
        Ok(())
    }
}

impl SharedState {
    fn api(&self, number: usize) -> Result<FailoverClient, RunError> {
        Ok(FailoverClient::new(
            ControlClient::new()?.with_token(self.token.clone()),
            self.nodes.clone(),
            number,
        ))
    }

    fn worker(&self, number: usize) -> Result<Worker, RunError> {
        let random = SeededRng::of(!self.seed ^ number as u64);
        Ok(Worker::new(self.api(number)?, number, random))
    }

    fn call(&self, api: FailoverClient, number: usize, is_over: &AtomicBool) -> Vec<SentAdd> {
        let mut caller = UniqueJobProducer {
            api,
            random: SeededRng::of(self.seed ^ number as u64),
            sent: vec![],
        };
        while !is_over.load(Relaxed) {
            let next = take(&self.adds, self.adds_allowed.load(Relaxed));
            let is_answered = next.is_some_and(|number| caller.add(number, self.config.keys));
            std::thread::sleep(if is_answered { self.config.pause } else { IDLE });
        }
        caller.sent
    }

    /// A worker adds the bursts itself, so that it could always do more jobs than wait: only the limits hold them back.
    fn work(&self, mut worker: Worker, queue: &str, is_over: &AtomicBool) -> ShareGrantsByToken {
        while !is_over.load(Relaxed) {
            if queue == KEYS {
                worker.round(KEYS, FEW);
                continue;
            }
            let turns = self.begun.elapsed().as_secs() / shares::BURST_TAKES.as_secs() + 1;
            let allowed = usize::try_from(turns).expect("a run is shorter") * self.config.shares;
            if let Some(number) = take(&self.bursts, allowed) {
                worker.api.ask("/work/add_batch", &shares::burst(number, &self.config));
            }
            worker.round(SHARES, MANY);
        }
        worker.grants
    }
}

/// Takes the next number, if it is below `allowed`.
fn take(next: &AtomicUsize, allowed: usize) -> Option<usize> {
    next.try_update(Relaxed, Relaxed, |number| (number < allowed).then_some(number + 1)).ok()
}

/// Returns whether the cluster accepts these settings.
fn set_queue(cluster: &Cluster, queue: &str, settings: &Value) -> Result<bool, RunError> {
    let begun = Instant::now();
    let is_refusal = |status| status == 400 || status == 409 && begun.elapsed() > SWITCH;
    cluster.eventually("a queue is set", || {
        let (path, body) = (format!("/queues/{queue}"), settings.to_string().into());
        let response = cluster.control.call(cluster.nodes[0].http, Method::PUT, &path, body, LIMIT);
        let response =
            response.ok().filter(|response| response.is_ok() || is_refusal(response.status))?;
        Some(response.is_ok())
    })
}

/// Every job of a queue, oldest first.
fn list(cluster: &Cluster, queue: &str) -> Result<Vec<Value>, RunError> {
    let (mut jobs, mut after) = (vec![], String::new());
    loop {
        let mut page = get(cluster, &format!("/work/list?queue={queue}&limit=1000{after}"))?;
        jobs.extend(page["items"].as_array_mut().into_iter().flatten().map(Value::take));
        let Some(next) = page["next"].as_str() else { return Ok(jobs) };
        after = format!("&after={next}");
    }
}

fn get(cluster: &Cluster, path: &str) -> Result<Value, RunError> {
    cluster.eventually(&format!("GET {path} is answered"), || {
        let response =
            cluster.control.call(cluster.nodes[0].http, Method::GET, path, "".into(), LIMIT);
        response.ok().filter(HttpResponse::is_ok).map(|response| response.json())
    })
}
