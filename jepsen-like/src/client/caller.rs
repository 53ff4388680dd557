//! One process of the history: its connection, its rate, and the record of its calls.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use bytes::Bytes;
use hyper::Method;
use jepsen_like::history::{Event, EventKind, OperationError, OperationKind};
use serde_json::{Map, Value, json};
use tokio::time::{sleep, sleep_until};

use super::{
    call::judged, downstream::DownstreamStore, long_texts::lengthened, rate_limiter::RateLimiter,
};
use crate::{
    encryption::encryption,
    http::{Connection, HttpResponse, TransportError, failure_of},
    monitor,
    nemesis::command_workers,
    recorder::Recorder,
    texts::shorten,
};
use jepsen_like::random::SeededRng;
use jepsen_like::workload::{self, Call, Client, SharedJobs, Workload};

/// Longer than a node holds a request.
const CALL_LIMIT: Duration = Duration::from_secs(8);
/// How often to repeat a call with an unknown outcome.
const REPEATS: usize = 3;
/// Before an address is tried again that took no connection.
const PAUSE: Duration = Duration::from_millis(20);
/// How long a client uses another node after its own one didn't respond. Otherwise all clients would end up at the same
/// node, and its faults would look like those of the whole cluster.
const FALLBACK_TIME: Duration = Duration::from_secs(2);
/// How long an idle connection stays usable. A stopping node announces this in its responses for half a second before
/// it closes idle connections, so an older idle connection may close during the next call.
const IDLE_MAX: Duration = Duration::from_millis(400);
/// The same without TLS, as in upgrades, where no request may fail. It leaves time for stalls on a busy machine. With TLS, so
/// many more handshakes would take most of the CPU.
const PLAIN_IDLE_MAX: Duration = Duration::from_millis(200);

/// How long a client keeps an idle connection to the current cluster.
pub(super) fn idle_max() -> Duration {
    if encryption().is_some() { IDLE_MAX } else { PLAIN_IDLE_MAX }
}

/// The queue of the writes through each node.
const BARRIER: &str = "barrier";

/// The context that all clients of a run share.
pub(crate) struct ClientContext {
    pub(crate) recorder: Arc<Recorder>,
    /// The names and addresses of the nodes.
    pub(crate) nodes: Vec<(String, SocketAddr)>,
    /// The access token of each call.
    pub(crate) token: Option<String>,
    /// The access token of producers and workers, if they have their own.
    pub(crate) work_token: Option<String>,
    /// Whether some calls get long texts, and how many of these succeeded.
    pub(crate) has_long_texts: bool,
    pub(crate) long_texts: AtomicU64,
    pub(crate) seed: u64,
    pub(crate) workload: Workload,
    /// Before the name of every queue, job and worker of this run.
    pub(crate) prefix: String,
    /// Whether only this run uses the cluster.
    pub(crate) is_alone: bool,
    /// The kind of upgrade, if the run begins with an earlier release.
    pub(crate) upgrade: Option<Upgrade>,
    /// Whether to stop starting new calls.
    pub(crate) is_over: AtomicBool,
    pub(crate) shared_jobs: Arc<SharedJobs>,
    pub(crate) downstream: DownstreamStore,
}

impl ClientContext {
    /// For clients that have the cluster to themselves, with any workload.
    pub(crate) fn new(
        recorder: &Arc<Recorder>,
        nodes: impl IntoIterator<Item = (String, SocketAddr)>,
        seed: u64,
    ) -> Self {
        Self {
            recorder: Arc::clone(recorder),
            nodes: nodes.into_iter().collect(),
            token: None,
            work_token: None,
            has_long_texts: false,
            long_texts: AtomicU64::new(0),
            seed,
            workload: Workload::Mixed,
            prefix: String::new(),
            is_alone: true,
            upgrade: None,
            is_over: AtomicBool::new(false),
            shared_jobs: Arc::default(),
            downstream: DownstreamStore::default(),
        }
    }

    pub(crate) async fn connect(&self, node: usize) -> Result<Connection, TransportError> {
        let connection = Connection::open(self.nodes[node].1).await?;
        Ok(connection.with_token(self.token.clone()))
    }

    /// The counts with only the jobs of this run's clients. The history has no jobs of command workers, schedules or
    /// other users.
    fn own_counts(&self, status: &Value) -> Value {
        let is_other =
            |name: &str| name == command_workers::QUEUE || monitor::QUEUES.contains(&name);
        let own = |counts: &str| -> Map<String, Value> {
            let counts = status[counts].as_object().into_iter().flatten();
            let own = counts.filter(|(name, _)| name.starts_with(&self.prefix) && !is_other(name));
            own.map(|(name, count)| (name.clone(), count.clone())).collect()
        };
        let (queues, by_type) = (own("queues"), own("by_type"));
        let known = status["by_status"].as_object().into_iter().flatten().map(|(state, _)| state);
        let of = |state: &String| queues.values().filter_map(|counts| counts[state].as_u64()).sum();
        let by_status: BTreeMap<&String, u64> = known.map(|state| (state, of(state))).collect();
        json!({
            "total_items": by_status.values().sum::<u64>(),
            "by_status": by_status,
            "by_type": by_type,
            "queues": queues,
            "rev": status["rev"],
        })
    }

    /// All queues that its clients may use.
    pub(crate) fn queues(&self) -> impl Iterator<Item = String> {
        let queues = Workload::queues().chain([BARRIER]);
        queues.map(|queue| format!("{}{queue}", self.prefix))
    }
}

/// A client that records its calls in the history.
pub(crate) struct RecordingClient {
    pub(super) context: Arc<ClientContext>,
    pub(super) random: SeededRng,
    /// Unique among the clients.
    pub(super) name: String,
    /// The client's own node, its current node, and when it left its own.
    home: usize,
    at: usize,
    left: Option<Instant>,
    /// The open connection, and since when it is idle.
    connection: Option<(Connection, Instant)>,
    /// Its access token, instead of that of the scene.
    token: Option<String>,
    process: u64,
    /// When its last attempt ended, ns.
    pub(super) ended: u64,
    made: u64,
    limiter: RateLimiter,
}

/// The outcome of a call. Failures have a name for the counts.
pub(super) enum CallOutcome {
    Ok(Value),
    Fail(String),
    Info(String),
}

impl RecordingClient {
    /// Makes one operation every `period` on average.
    pub(crate) fn new(context: &Arc<ClientContext>, number: usize, period: Duration) -> Self {
        let seed = context.seed.wrapping_mul(1_000_003).wrapping_add(number as u64);
        let home = number % context.nodes.len();
        Self {
            context: Arc::clone(context),
            random: SeededRng::of(seed),
            name: format!("{}c{number}", context.prefix),
            home,
            at: home,
            left: None,
            connection: None,
            token: None,
            process: context.recorder.process(),
            ended: 0,
            made: 0,
            limiter: RateLimiter::new(period, Instant::now()),
        }
    }

    /// Adds one job through this node only, and retries until it is acknowledged. Returns whether that happened in
    /// time.
    pub(crate) async fn write_through(mut self, node: usize, limit: Duration) -> bool {
        let begun = Instant::now();
        let queue = format!("{}{BARRIER}", self.context.prefix);
        let call = Call::add(&queue, &format!("{}-barrier", self.name), json!({"payload": 1}));
        while begun.elapsed() < limit {
            self.at = node;
            if self.connect().await && matches!(self.attempt(&call).await, CallOutcome::Ok(_)) {
                return true;
            }
            sleep(PAUSE).await;
        }
        false
    }

    /// Connects to the client's current node. Returns whether the node accepted the connection.
    pub(super) async fn connect(&mut self) -> bool {
        let connection = self.context.connect(self.at).await.ok();
        self.connection = connection.map(|connection| (connection, Instant::now()));
        self.connection.is_some()
    }

    /// Runs as a producer until the run is over.
    pub(super) async fn produce(mut self) {
        self.token.clone_from(&self.context.work_token);
        while self.rest().await {
            let profile = self.context.workload.profile(&mut self.random);
            workload::produce(&mut self, profile).await;
        }
    }

    /// Works until the run is over.
    pub(super) async fn work(mut self) {
        self.token.clone_from(&self.context.work_token);
        while self.rest().await {
            let profile = self.context.workload.profile(&mut self.random);
            workload::work(&mut self, profile).await;
        }
    }

    /// Waits until the next operation is due. Returns `false` when the run is over.
    pub(super) async fn rest(&mut self) -> bool {
        let due = self.limiter.due(Instant::now(), &mut self.random);
        sleep_until(due.into()).await;
        !self.is_over()
    }

    pub(super) fn is_over(&self) -> bool {
        self.context.is_over.load(Ordering::Relaxed)
    }

    /// Makes a call, and repeats it under the same identity while its outcome is unknown.
    pub(super) async fn ask(&mut self, call: &Call) -> CallOutcome {
        self.ask_both(call, None).await.0
    }

    /// Makes a call like `ask`, perhaps with a claim in the same request. Returns the job that the claim got, too.
    async fn ask_both(
        &mut self,
        call: &Call,
        claim: Option<&Call>,
    ) -> (CallOutcome, Option<Value>) {
        if self.left.is_some_and(|left| left.elapsed() > FALLBACK_TIME) {
            (self.at, self.left, self.connection) = (self.home, None, None);
        }
        let mut both = self.attempt_both(call, claim).await;
        for _ in 0..REPEATS {
            if !matches!(both.0, CallOutcome::Info(_)) {
                break;
            }
            both = self.attempt_both(call, claim).await;
        }
        both
    }

    /// Makes one recorded try. It starts when a node has accepted the connection, because a node that refuses it gets
    /// no call.
    pub(super) async fn attempt(&mut self, call: &Call) -> CallOutcome {
        self.attempt_both(call, None).await.0
    }

    async fn attempt_both(
        &mut self,
        call: &Call,
        claim: Option<&Call>,
    ) -> (CallOutcome, Option<Value>) {
        let longer =
            self.context.has_long_texts.then(|| lengthened(call, self.context.seed)).flatten();
        let call = longer.as_ref().unwrap_or(call);
        let connection = self.connection().await;
        let invoke = self.event(call, EventKind::Invoke);
        self.context.recorder.record(Event { args: call.args.clone(), ..invoke.clone() });
        let (mut sent, mut claiming) = (call.clone(), None);
        if let Some(claim) = claim {
            // In the history it is an operation of its own, and so has a process of its own.
            let process = self.context.recorder.process();
            let invoke = Event { process, ..self.event(claim, EventKind::Invoke) };
            self.context.recorder.record(Event { args: claim.args.clone(), ..invoke.clone() });
            sent.body["next"] = claim.body.clone();
            claiming = Some(invoke);
        }
        let result = match connection {
            Ok(connection) => self.send_over(connection, &sent).await,
            Err(error) => Err(error),
        };
        if !matches!(result, Err(TransportError::NotConnected)) {
            self.limiter.count();
        }
        let failure = failure_of(&result);
        let (kind, err, mut body) = judged(call.f, result);
        shorten(&mut body);
        let mut event = Event { kind, err, ..invoke };
        let rev = body["rev"].as_u64();
        let next = claiming.and_then(|invoke| {
            let claimed = claimed_next(invoke, kind, event.err.as_ref(), &mut body);
            let work = (claimed.kind == EventKind::Ok).then(|| claimed.res.clone());
            self.context.recorder.record(claimed);
            work
        });
        let res = match call.f {
            OperationKind::Claim => body["work"].take(),
            OperationKind::Status => self.context.own_counts(&body),
            // The rest of it stands in the fields of the event, and a long run has very many of these.
            OperationKind::Complete | OperationKind::Start if body["duplicate"] != true => {
                Value::Null
            }
            _ => body,
        };
        if kind == EventKind::Ok {
            self.context.long_texts.fetch_add(longer.is_some().into(), Ordering::Relaxed);
            event.rev = rev;
            if matches!(call.f, OperationKind::Claim | OperationKind::Add) {
                event.job = res["work_id"].as_str().map(str::to_owned);
            }
            if call.f == OperationKind::Claim {
                event.tok = res["token"].as_u64();
            }
            event.res.clone_from(&res);
        }
        self.ended = self.context.recorder.record(event);
        let ending = match kind {
            EventKind::Ok => CallOutcome::Ok(res),
            EventKind::Fail => CallOutcome::Fail(failure.unwrap_or_default()),
            EventKind::Info | EventKind::Invoke => {
                self.process = self.context.recorder.process();
                CallOutcome::Info(failure.unwrap_or_default())
            }
        };
        (ending, next)
    }

    fn event(&self, call: &Call, kind: EventKind) -> Event {
        Event {
            i: 0,
            t: 0,
            process: self.process,
            node: self.context.nodes[self.at].0.clone(),
            kind,
            f: call.f,
            req: call.request.clone(),
            q: call.queue.clone(),
            job: call.job.clone(),
            tok: call.token,
            rev: None,
            args: Value::Null,
            res: Value::Null,
            err: None,
        }
    }

    /// Makes one try that isn't recorded.
    pub(super) async fn send(&mut self, call: &Call) -> Result<HttpResponse, TransportError> {
        let connection = self.connection().await?;
        self.send_over(connection, call).await
    }

    /// The kept connection, or a new one. A node that has ended it, or takes none, is left for the next.
    async fn connection(&mut self) -> Result<Connection, TransportError> {
        match self.connection.take() {
            Some((kept, _)) if kept.has_ended() => self.leave(),
            Some((kept, since)) if since.elapsed() < idle_max() => return Ok(kept),
            _ => {}
        }
        for _ in 0..self.context.nodes.len() {
            match self.context.connect(self.at).await {
                Ok(connection) => return Ok(connection.with_token(self.token.clone())),
                Err(_) => self.leave(),
            }
        }
        sleep(PAUSE).await;
        Err(TransportError::NotConnected)
    }

    /// Leaves a node that does not respond as it should, too.
    async fn send_over(
        &mut self,
        mut connection: Connection,
        call: &Call,
    ) -> Result<HttpResponse, TransportError> {
        let (method, body) = match &call.body {
            Value::Null => (Method::GET, Bytes::new()),
            body => (Method::POST, body.to_string().into()),
        };
        let result = connection.call(method, &call.path, body, CALL_LIMIT).await;
        if matches!(&result, Ok(response) if response.status < 500) {
            self.connection = Some((connection, Instant::now()));
        } else {
            self.leave();
        }
        result
    }

    fn leave(&mut self) {
        self.at = (self.at + 1) % self.context.nodes.len();
        self.left.get_or_insert_with(Instant::now);
    }
}

/// The end of a claim that was made with the end of a job. Takes the claimed job out of the response.
fn claimed_next(
    invoke: Event,
    end: EventKind,
    err: Option<&OperationError>,
    body: &mut Value,
) -> Event {
    let work = body["next"].take();
    let failure = |kind: &str| Some(OperationError { kind: kind.to_owned(), sent: true });
    match end {
        EventKind::Ok if work.is_object() => {
            let tok = work["token"].as_u64();
            let job = work["work_id"].as_str().map(str::to_owned);
            // The response has the revision of the end. The claim came after it, and its token is its revision unless
            // an earlier call had made the claim.
            let rev = tok.max(body["rev"].as_u64());
            Event { kind: EventKind::Ok, job, tok, rev, res: work, ..invoke }
        }
        EventKind::Ok => Event { kind: EventKind::Fail, err: failure("no_next"), ..invoke },
        EventKind::Fail if err.is_some_and(|err| !err.sent) => {
            Event { kind: EventKind::Fail, err: err.cloned(), ..invoke }
        }
        // The server releases the job that it claimed together with a refused completion.
        _ => Event { kind: EventKind::Info, err: err.cloned(), ..invoke },
    }
}

/// How the servers of a run are upgraded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Upgrade {
    /// From the last release, one server at a time.
    Rolling,
    /// From a release before 0.7, which may refuse `next` and `unstarted`.
    FullStop,
}

impl Client for RecordingClient {
    fn random(&mut self) -> &mut SeededRng {
        &mut self.random
    }

    fn shared_jobs(&self) -> Arc<SharedJobs> {
        Arc::clone(&self.context.shared_jobs)
    }

    fn name(&self) -> &str {
        &self.name
    }

    fn fresh(&mut self) -> String {
        self.made += 1;
        format!("{}-{}", self.name, self.made)
    }

    fn prefix(&self) -> &str {
        &self.context.prefix
    }

    fn is_alone(&self) -> bool {
        self.context.is_alone
    }

    fn now_ms(&self) -> u64 {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        u64::try_from(now.as_millis()).unwrap_or_default()
    }

    async fn execute(&mut self, call: &Call) -> Option<Value> {
        match self.ask(call).await {
            CallOutcome::Ok(response) => Some(response),
            CallOutcome::Fail(_) | CallOutcome::Info(_) => None,
        }
    }

    fn has_old_release(&self) -> bool {
        self.context.upgrade == Some(Upgrade::FullStop)
    }

    fn repeats_require_force(&self) -> bool {
        self.context.upgrade.is_none()
    }

    fn claims_next(&mut self) -> bool {
        !self.has_old_release() && self.random.below(2) == 0
    }

    async fn execute_with_claim(&mut self, end: &Call, claim: &Call) -> Option<Value> {
        self.ask_both(end, Some(claim)).await.1
    }

    async fn sleep(&self, time: Duration) {
        sleep(time).await;
    }

    fn on_result(&self, job: &str, token: u64, request: &str) {
        let ClientContext { downstream, recorder, .. } = &*self.context;
        downstream.write(recorder, job, token, &self.name, request);
    }
}
