//! Producers and consumers, each with its own connection.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    fmt::Write as _,
    rc::Rc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use bytes::Bytes;
use hyper::{Method, StatusCode};
use quorate_client::Dialer;
use serde::{Deserialize, de::IgnoredAny};
use serde_json::value::RawValue;
use tokio::{
    sync::Notify,
    time::{Instant, sleep},
};
use tokio_util::sync::CancellationToken;
use wire::ApiError;

use super::{
    connection::Connection,
    measurements::{Measurements, note},
    plan::Plan,
    run::BenchError,
    throttle::Throttle,
};

/// How long a caller pauses after a request that was refused or timed out, unless the response names a time.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// A run gives up the jobs that it waits for after this long without progress.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a claim waits at its server for jobs, ms.
pub(super) const WAIT_MS: u64 = 20_000;

/// The state that all callers of a run share.
pub(super) struct RunState {
    dialer: Dialer,
    pub(super) plan: Plan,
    /// The start of the measurement.
    pub(super) begun: Cell<Instant>,
    /// An instant, and its time since the Unix epoch.
    wall_clock: (Instant, Duration),
    pub(super) measurements: RefCell<Measurements>,
    /// The number of jobs that producers have begun to add.
    begun_adds: Cell<u64>,
    pub(super) added: Cell<u64>,
    pub(super) completed: Cell<u64>,
    /// The number of claims that got a response, except those in completions.
    pub(super) claims: Cell<u64>,
    /// The time at which the last job was added or completed.
    pub(super) last: Cell<Instant>,
    /// Notified when jobs are completed.
    pub(super) progress: Notify,
    /// Ends the run early.
    pub(super) stop: CancellationToken,
    /// The denied request that has ended the run.
    denied: Cell<Option<BenchError>>,
}

/// A job that a consumer was granted.
#[derive(Deserialize)]
struct ClaimedJob<'a> {
    #[serde(borrow)]
    work_id: &'a str,
    token: u64,
    #[serde(borrow)]
    payload: &'a RawValue,
}

impl RunState {
    pub(super) fn new(plan: Plan, stop: CancellationToken) -> Self {
        let (begun, wall) = (Instant::now(), SystemTime::now().duration_since(UNIX_EPOCH));
        Self {
            dialer: plan.dialer(),
            plan,
            begun: Cell::new(begun),
            wall_clock: (begun, wall.unwrap_or_default()),
            measurements: RefCell::new(Measurements::new()),
            begun_adds: Cell::new(0),
            added: Cell::new(0),
            completed: Cell::new(0),
            claims: Cell::new(0),
            last: Cell::new(begun),
            progress: Notify::new(),
            stop,
            denied: Cell::new(None),
        }
    }

    /// Ends the run if the error is about the access token, because later requests would fail, too.
    pub(super) fn stop_if_denied(&self, error: ApiError) {
        if let Some(denied) = BenchError::if_denied(error) {
            self.denied.set(Some(denied));
            self.stop.cancel();
        }
    }

    /// Fails if a denied request has ended the run.
    pub(super) fn check_allowed(&self) -> Result<(), BenchError> {
        self.denied.take().map_or(Ok(()), Err)
    }

    fn connection(&self, number: usize) -> Connection {
        let index = if self.plan.at_leader { 0 } else { number % self.plan.servers.len() };
        let server = &self.plan.servers[index];
        Connection::to(server, self.dialer.clone(), self.plan.access_token.as_ref())
    }

    /// Sends a request and returns the body of a successful response. After a failure, counts it and lets the caller
    /// pause.
    async fn request(
        &self,
        connection: &mut Connection,
        path: &'static str,
        body: String,
    ) -> Option<Bytes> {
        let (why, rest) = match connection.call(Method::POST, path, body).await {
            Ok((status, body)) if status.is_success() => return Some(body),
            Ok((status, body)) => {
                if let Ok(error) = serde_json::from_slice(&body) {
                    self.stop_if_denied(error);
                }
                refusal(status, &body)
            }
            Err(why) => (why, RETRY_PAUSE),
        };
        self.record_failure(why, rest).await;
        None
    }

    /// The number of jobs for the next request; `None` if enough jobs were added.
    fn take(&self) -> Option<u64> {
        let begun = self.begun_adds.get();
        let left = self.plan.jobs.map_or(u64::MAX, |jobs| jobs.saturating_sub(begun));
        let count = left.min(self.plan.batch as u64);
        self.begun_adds.set(begun + count);
        (count > 0).then_some(count)
    }

    /// Whether to give up a request that was first sent at `begun`. A busy cluster may refuse the same caller for long,
    /// so the progress of other callers counts, too.
    fn has_stalled(&self, begun: Instant) -> bool {
        begun.max(self.last.get()).elapsed() > STALL_TIMEOUT
    }

    /// Converts a time to µs since the Unix epoch.
    fn wall_us(&self, time: Instant) -> u128 {
        let (instant, wall) = self.wall_clock;
        (wall + time.saturating_duration_since(instant)).as_micros()
    }

    /// The throttle for the requests of the `number`th producer.
    pub(super) fn throttle(&self, number: usize) -> Throttle {
        #[expect(clippy::cast_precision_loss, reason = "a batch is small")]
        let requests = self.plan.rate.map(|rate| f64::from(rate) / self.plan.batch as f64);
        Throttle::new(self.begun.get(), (number, self.plan.producers), requests)
    }

    /// Waits until the next request is due. Returns that time and its number of jobs; `None` if the producer is done.
    pub(super) async fn next(&self, throttle: &mut Throttle) -> Option<(Instant, u64)> {
        let due = self.stop.run_until_cancelled(throttle.next()).await?;
        let is_over =
            self.stop.is_cancelled() || due.duration_since(self.begun.get()) >= self.plan.duration;
        if is_over { None } else { Some((due, self.take()?)) }
    }

    /// The JSON of a job's payload, which contains the time at which the job was due.
    pub(super) fn payload(&self, due: Instant) -> String {
        filled(self.wall_us(due), self.plan.payload_bytes)
    }

    /// Notes that a request that was due at `due` has added jobs.
    pub(super) fn record_added(&self, due: Instant, count: u64) {
        note(&mut self.measurements.borrow_mut().adds, due.elapsed());
        self.added.set(self.added.get() + count);
        self.last.set(Instant::now());
    }

    /// Counts a claim when its response arrives.
    pub(super) async fn counted<T>(&self, claim: impl Future<Output = T>) -> T {
        let response = claim.await;
        self.claims.set(self.claims.get() + 1);
        response
    }

    /// Notes that a consumer got jobs with these payloads.
    pub(super) fn record_claimed<'a>(&self, payloads: impl Iterator<Item = &'a RawValue>) {
        let now = self.wall_us(Instant::now());
        for late in payloads.filter_map(|payload| now.checked_sub(due(payload)?)) {
            let late = Duration::from_micros(u64::try_from(late).unwrap_or(u64::MAX));
            note(&mut self.measurements.borrow_mut().deliveries, late);
        }
    }

    /// Notes that a request sent at `begun` has completed this many jobs.
    pub(super) fn record_completed(&self, begun: Instant, count: u64) {
        note(&mut self.measurements.borrow_mut().completes, begun.elapsed());
        self.completed.set(self.completed.get() + count);
        self.last.set(Instant::now());
        self.progress.notify_one();
    }

    /// Counts a failed request, and lets its caller pause.
    pub(super) async fn record_failure(&self, why: String, rest: Duration) {
        self.measurements.borrow_mut().fail(why);
        sleep(rest).await;
    }
}

/// Adds jobs for as long as the plan says. If the plan names a number of jobs, refused requests are repeated, so that
/// all these jobs exist in the end. If a response was lost, there are more.
pub(super) async fn produce(run_state: Rc<RunState>, number: usize) {
    let plan = &run_state.plan;
    let mut connection = run_state.connection(number);
    let mut throttle = run_state.throttle(number);
    'requests: loop {
        let Some((due, count)) = run_state.next(&mut throttle).await else { return };
        let job = format!(r#"{{"queue":"{}","payload":{}}}"#, plan.queue, run_state.payload(due));
        let (path, body) = if plan.batch == 1 {
            ("/work/add", job)
        } else {
            let jobs = vec![job; usize::try_from(count).expect("it is a batch")];
            ("/work/add_batch", format!(r#"{{"items":[{}]}}"#, jobs.join(",")))
        };
        let begun = Instant::now();
        while run_state.request(&mut connection, path, body.clone()).await.is_none() {
            if plan.jobs.is_none() || run_state.has_stalled(begun) || run_state.stop.is_cancelled()
            {
                continue 'requests;
            }
        }
        run_state.record_added(due, count);
    }
}

/// Claims and completes jobs until the task is dropped.
pub(super) async fn consume(run_state: Rc<RunState>, number: usize) {
    let plan = &run_state.plan;
    let mut connection = run_state.connection(number);
    let is_one = plan.batch == 1;
    let next = format!(
        r#"{{"node_id":"bench-{number}","queues":["{}"]{}}}"#,
        plan.queue,
        if is_one { String::new() } else { format!(r#","max":{}"#, plan.batch) }
    );
    let request_body = format!(r#"{{"wait_ms":{WAIT_MS},{}"#, &next[1..]);
    let (path, jobs) =
        if is_one { ("/work/claim", "work") } else { ("/work/claim_batch", "items") };
    let mut ended = None;
    loop {
        let (response, jobs) = if let Some(response) = ended.take() {
            (response, "next")
        } else {
            let claim = run_state.request(&mut connection, path, request_body.clone());
            let Some(response) = run_state.counted(claim).await else { continue };
            (response, jobs)
        };
        let Some(held) = granted(&response, jobs) else {
            run_state.measurements.borrow_mut().fail(format!("{path} sent an unreadable answer"));
            return;
        };
        if held.is_empty() {
            continue;
        }
        run_state.record_claimed(held.iter().map(|job| job.payload));
        let begun = Instant::now();
        let next = (!plan.claims_apart).then_some(&*next);
        let (path, body) = completion(&held, is_one, next);
        if let Some(response) = run_state.request(&mut connection, path, body).await {
            run_state.record_completed(begun, if is_one { 1 } else { completed(&response) });
            ended = next.map(|_| response);
        }
    }
}

/// The jobs in a field of a response: a job, a list of jobs, or `null`.
fn granted<'a>(response: &'a [u8], field: &str) -> Option<Vec<ClaimedJob<'a>>> {
    let fields: BTreeMap<&str, &RawValue> = serde_json::from_slice(response).ok()?;
    let jobs = fields.get(field)?.get();
    if jobs.starts_with('[') {
        return serde_json::from_str(jobs).ok();
    }
    let job: Option<ClaimedJob<'_>> = serde_json::from_str(jobs).ok()?;
    Some(job.into_iter().collect())
}

fn completion(held: &[ClaimedJob<'_>], is_one: bool, next: Option<&str>) -> (&'static str, String) {
    let next = next.map_or_else(String::new, |next| format!(r#","next":{next}"#));
    if let ([ClaimedJob { work_id, token, .. }], true) = (held, is_one) {
        return ("/work/complete", format!(r#"{{"work_id":"{work_id}","token":{token}{next}}}"#));
    }
    let mut items = String::new();
    for ClaimedJob { work_id, token, .. } in held {
        let comma = if items.is_empty() { "" } else { "," };
        write!(items, r#"{comma}{{"work_id":"{work_id}","token":{token}}}"#)
            .expect("into a string");
    }
    ("/work/complete_batch", format!(r#"{{"items":[{items}]{next}}}"#))
}

/// The number of completed jobs, according to the response to a completion.
fn completed(body: &[u8]) -> u64 {
    #[derive(Deserialize)]
    struct BatchResponse {
        items: Option<Vec<BatchItem>>,
    }
    #[derive(Deserialize)]
    struct BatchItem {
        error: Option<IgnoredAny>,
    }
    let body: BatchResponse =
        serde_json::from_slice(body).unwrap_or(BatchResponse { items: Some(vec![]) });
    body.items.map_or(1, |items| items.iter().filter(|item| item.error.is_none()).count() as u64)
}

/// A payload of this length, as JSON, that begins with a time.
fn filled(wall_us: u128, bytes: usize) -> String {
    let filling = "x".repeat(bytes.saturating_sub(Plan::PAYLOAD_MIN));
    format!(r#""{wall_us:016}{filling}""#)
}

/// The time at which a job was due to be added, µs since the Unix epoch; `None` if another program added the job.
fn due(payload: &RawValue) -> Option<u128> {
    payload.get().strip_prefix('"')?.get(..16)?.parse().ok()
}

/// The error code in the response to a failed request, and how long to pause.
pub(super) fn refusal(status: StatusCode, body: &[u8]) -> (String, Duration) {
    match serde_json::from_slice::<ApiError>(body) {
        Ok(refusal) => {
            let rest = refusal.retry_after_ms().map_or(RETRY_PAUSE, Duration::from_millis);
            (refusal.code.as_str().to_owned(), rest)
        }
        Err(_) => (status.to_string(), RETRY_PAUSE),
    }
}

#[cfg(test)]
mod tests {
    use quorate_client::Trust;
    use state::QueueName;
    use wire::Code;

    use super::*;
    use crate::bench::WorkloadKind;

    #[tokio::test(start_paused = true)]
    async fn a_refused_request_is_repeated_while_other_callers_add_jobs() {
        let plan = Plan {
            servers: vec![hyper::Uri::from_static("http://127.0.0.1:9")],
            at_leader: false,
            access_token: None,
            trust: Trust::default(),
            work: WorkloadKind::Add,
            queue: QueueName::parse("fill").unwrap(),
            producers: 2,
            consumers: 0,
            payload_bytes: 128,
            batch: 1,
            coalesces: false,
            claims_apart: false,
            duration: Duration::MAX,
            jobs: Some(3),
            rate: None,
        };
        let (run_state, refused_since) =
            (RunState::new(plan, CancellationToken::new()), Instant::now());
        sleep(STALL_TIMEOUT).await;
        run_state.record_added(Instant::now(), 1);
        sleep(STALL_TIMEOUT).await;
        assert!(!run_state.has_stalled(refused_since));
        sleep(RETRY_PAUSE).await;
        assert!(run_state.has_stalled(refused_since));
        assert!(!run_state.has_stalled(Instant::now()), "a new request has its own time");
    }

    #[test]
    fn grants_are_read_from_either_kind_of_claim() {
        let one = br#"{"status":"claimed","work":{"work_id":"a","token":7,"payload":"1790000000000000xx","queue":"q"},"rev":3}"#;
        let held = granted(one, "work").unwrap();
        assert_eq!((held.len(), held[0].work_id, held[0].token), (1, "a", 7));
        assert_eq!(due(held[0].payload), Some(1_790_000_000_000_000));
        assert_eq!(completion(&held, true, None).1, r#"{"work_id":"a","token":7}"#);
        assert_eq!(completion(&held, true, Some("{}")).1, r#"{"work_id":"a","token":7,"next":{}}"#);
        let many = br#"{"count":2,"items":[{"work_id":"a","token":7,"payload":{}},{"work_id":"b","token":8,"payload":1}]}"#;
        let held = granted(many, "items").unwrap();
        assert_eq!(held.iter().filter_map(|job| due(job.payload)).count(), 0, "they are not ours");
        assert_eq!(
            completion(&held, false, Some("{}")).1,
            r#"{"items":[{"work_id":"a","token":7},{"work_id":"b","token":8}],"next":{}}"#
        );
        let none = br#"{"status":"no_work_available","work":null,"rev":3}"#;
        assert!(granted(none, "work").unwrap().is_empty());
        let ended = br#"{"items":[{"status":"completed"}],"next":[{"work_id":"c","token":9,"payload":1}],"rev":3}"#;
        assert_eq!(granted(ended, "next").unwrap()[0].work_id, "c");
        assert!(granted(b"no", "work").is_none());
    }

    #[test]
    fn payloads_have_any_length_and_record_when_they_were_due() {
        for bytes in [18, 128, 65_600, 1_000_000] {
            let payload = RawValue::from_string(filled(1_790_000_000_000_000, bytes)).unwrap();
            assert_eq!((payload.get().len(), due(&payload)), (bytes, Some(1_790_000_000_000_000)));
        }
    }

    #[test]
    fn only_what_is_done_counts() {
        assert_eq!(completed(br#"{"status":"completed","rev":1}"#), 1);
        let items = br#"{"items":[{"status":"completed"},{"error":"the lease is lost","code":"lease_lost"}]}"#;
        assert_eq!(completed(items), 1);
        assert_eq!(completed(b"no"), 0);
    }

    #[test]
    fn a_refused_caller_pauses_as_long_as_the_response_says() {
        let refused = ApiError::new(Code::RateLimited, "No.").with("retry_after_ms", 70);
        let body = serde_json::to_vec(&refused).unwrap();
        let reported = ("rate_limited".to_owned(), Duration::from_millis(70));
        assert_eq!(refusal(StatusCode::TOO_MANY_REQUESTS, &body), reported);
        let untold = ("502 Bad Gateway".to_owned(), RETRY_PAUSE);
        assert_eq!(refusal(StatusCode::BAD_GATEWAY, b"<html>"), untold);
    }
}
