//! The client's calls, with one method for each route.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use hyper::{Method, Request, Response, body::Incoming};
use serde::{Serialize, de::DeserializeOwned};
use tokio::{
    sync::{Semaphore, watch},
    time::{Instant, sleep, sleep_until},
};
use ulid::Ulid;

use super::{
    ClientError, Download, Options,
    failed_attempts::FailedAttempts,
    transport::{Call, PreparedRequest, RetryPolicy, Transport},
    trust::Trust,
    unique::{ensure_payload, with_payloads},
    warnings::WarningHandler,
};
use crate::{
    wire::queue::{JobId, JobState, RequestId, WorkerId},
    wire::{
        AccessToken, AddBatchRequest, AddBatchResponse, AddRequest, AddResponse, BackupQuery,
        CancelRequest, ClaimBatchResponse, ClaimRequest, ClaimResponse, CompleteRequest,
        ElectionStatus, FailRequest, GetResponse, Health, HeartbeatItem, HeartbeatRequest,
        HeartbeatResponse, HistoryResponse, NodeStatus, PeersResponse, Ready, ReleaseRequest,
        SettleResponse, StartRequest, WAIT_MS_MAX, WorkStatus,
    },
};

/// How long one call waits for news of a worker's jobs. Many proxies close connections that are silent for a minute.
pub(super) const NEWS_WITHIN: Duration = Duration::from_secs(30);
/// The pause after a call for news that failed or returned early without news. It is shorter than the half second after
/// which the servers consider a worker gone.
const NEWS_PAUSE: Duration = Duration::from_millis(100);
/// The pause after a call for news that the servers refused.
const NO_NEWS_PAUSE: Duration = Duration::from_mins(1);
/// The pause after a call for news whose token was refused, or that a proxy responded. Both can change soon.
const RETRY_NEWS_PAUSE: Duration = Duration::from_secs(1);
/// The length of the first short poll for the end of a job.
const FIRST_JOB_POLL: Duration = Duration::from_secs(1);
/// The longest poll for the end of a job, and so the longest delay of a warning.
const JOB_POLL_MAX: Duration = Duration::from_secs(15);
/// The pause between two long polls of one call.
const POLL_PAUSE: Duration = Duration::from_millis(20);

/// Talks to a cluster through any of its nodes. Clones share connections; cheap to clone.
#[derive(Debug, Clone)]
pub struct Client {
    pub(super) transport: Transport,
    pub(super) warning_handler: WarningHandler,
    pub(super) warns_of_attempts: bool,
    /// Has a receiver for each job that is being released, because it reached no claimant.
    pub(super) releasing: watch::Sender<()>,
    /// Lets one wait for a job at a time use short polls, so that many waits add no load.
    short_polls: Arc<Semaphore>,
}

/// A response, parsed and as received.
#[derive(Debug, Clone)]
pub struct Answer<T> {
    /// The parsed response.
    pub value: T,
    /// The bytes of the HTTP response, including fields of a newer server that `value` doesn't have.
    pub body: Bytes,
}

/// The calls. Each call tries the addresses in turn, until a server responds or the call's time is up.
/// [`ClientError`] says what is known after each failure.
impl Client {
    /// Creates a client for these servers. Sends nothing yet.
    ///
    /// # Panics
    /// If `options` has no address.
    pub fn new(options: Options) -> Self {
        Self::trusting(options, Trust::default())
    }

    /// Creates a client that trusts other servers than the access token says, such as a proxy that ends TLS.
    ///
    /// # Panics
    /// If `options` has no address.
    pub fn trusting(options: Options, trust: Trust) -> Self {
        let transport = Transport::new(options, trust);
        Self {
            transport,
            warning_handler: WarningHandler::default(),
            warns_of_attempts: true,
            releasing: watch::Sender::default(),
            short_polls: Arc::new(Semaphore::new(1)),
        }
    }

    /// The access token that calls now have. It changes if it has a source ([`AccessToken::with_source`]).
    pub fn access_token(&self) -> Option<AccessToken> {
        self.transport.options().access_token
    }

    /// Adds a job. A job without `work_id` gets a new id. Use the `work_id` of the response: if a job with `unique` is
    /// merged, that is the other job's id.
    pub async fn add(&self, mut job: AddRequest) -> Result<Answer<AddResponse>, ClientError> {
        job.work_id.get_or_insert_with(fresh_job_id);
        ensure_payload(&mut job);
        let added: Answer<AddResponse> = self.post("/work/add", &job).await?;
        crate::merges::warn(
            &added.value.work_id,
            added.value.duplicate,
            added.value.hint.as_deref(),
        );
        Ok(added)
    }

    /// Adds jobs. A job without `work_id` gets a new id, or the id that the server derives from the batch's
    /// `request_id`.
    pub async fn add_batch(
        &self,
        mut batch: AddBatchRequest,
    ) -> Result<Answer<AddBatchResponse>, ClientError> {
        // An id from here would win over the id that the server derives from `request_id`, and would change when the
        // caller repeats the call.
        if batch.request_id.is_none() {
            for job in &mut batch.items {
                job.work_id.get_or_insert_with(fresh_job_id);
            }
        }
        batch.items.iter_mut().for_each(ensure_payload);
        let added: Answer<AddBatchResponse> = self.post("/work/add_batch", &batch).await?;
        warn_of_hints(&added.value);
        Ok(added)
    }

    /// Adds all of these jobs or none, without waiting for space in a full queue or cluster. Each job must have a `work_id` and a
    /// payload. For the outbox relay.
    #[doc(hidden)]
    pub async fn add_unless_full(&self, jobs: &[&AddRequest]) -> Result<(), ClientError> {
        let body = json(&AddBatchRequest { items: jobs.to_vec(), atomic: true, request_id: None });
        let render = |_| PreparedRequest { path: "/work/add_batch".into(), body: body.clone() };
        let added = self
            .once::<AddBatchResponse>(
                Method::POST,
                Duration::ZERO,
                RetryPolicy::UnlessFull,
                &render,
            )
            .await?;
        warn_of_hints(&added.value);
        Ok(())
    }

    /// Claims a job, and waits up to `wait_ms` for it, even if that takes several long polls. A claim without
    /// `request_id` gets a new id.
    pub async fn claim(&self, claim: ClaimRequest) -> Result<Answer<ClaimResponse>, ClientError> {
        let is_over = |response: &ClaimResponse| response.work.is_some();
        self.claim_at("/work/claim", claim, is_over).await
    }

    /// Claims up to `max` jobs. Waits like [`Client::claim`] until there is at least one job.
    pub async fn claim_batch(
        &self,
        claim: ClaimRequest,
    ) -> Result<Answer<ClaimBatchResponse>, ClientError> {
        let is_over = |response: &ClaimBatchResponse| !response.items.is_empty();
        self.claim_at("/work/claim_batch", claim, is_over).await
    }

    async fn claim_at<T: DeserializeOwned>(
        &self,
        path: &str,
        mut claim: ClaimRequest,
        is_over: impl Fn(&T) -> bool,
    ) -> Result<Answer<T>, ClientError> {
        claim.request_id.get_or_insert_with(fresh_request_id);
        let wait = Duration::from_millis(claim.wait_ms.unwrap_or(0));
        let render = |wait: Duration| {
            let wait_ms = Some(milliseconds(wait)).filter(|wait_ms| *wait_ms > 0);
            PreparedRequest {
                path: path.into(),
                body: json(&ClaimRequest { wait_ms, ..claim.clone() }),
            }
        };
        self.poll(Method::POST, wait, &render, is_over).await
    }

    /// Reports that the worker runs the job.
    pub async fn start(
        &self,
        request: &StartRequest,
    ) -> Result<Answer<SettleResponse>, ClientError> {
        self.post("/work/start", request).await
    }

    /// Extends leases. With `wait_ms`, then waits up to that long for news of the worker's jobs.
    pub async fn heartbeat(
        &self,
        beats: &HeartbeatRequest,
    ) -> Result<Answer<HeartbeatResponse>, ClientError> {
        self.heartbeat_of(beats.node_id.as_ref(), || beats.items.clone(), beats.wait_ms).await
    }

    /// Like [`Client::heartbeat`], but lists the leases for each attempt, because any may have been lost since the last.
    async fn heartbeat_of(
        &self,
        worker: Option<&WorkerId>,
        items: impl Fn() -> Vec<HeartbeatItem> + Send + Sync,
        wait_ms: Option<u64>,
    ) -> Result<Answer<HeartbeatResponse>, ClientError> {
        let render = |wait: Duration| {
            let wait_ms = wait_ms.map(|_| milliseconds(wait));
            let body =
                json(&HeartbeatRequest { node_id: worker.cloned(), items: items(), wait_ms });
            PreparedRequest { path: "/work/heartbeat".into(), body }
        };
        let wait = Duration::from_millis(wait_ms.unwrap_or(0));
        self.once(Method::POST, wait, RetryPolicy::UntilDeadline, &render).await
    }

    /// Extends leases, and waits until the worker loses a job or is drained. `None` if no server responded. Call
    /// this again and again while the worker holds jobs, because the connection also shows the servers that the worker
    /// lives. Waits for half a minute at most.
    pub async fn wait_for_changes(
        &self,
        worker: &WorkerId,
        items: Vec<HeartbeatItem>,
        wait: Duration,
    ) -> Option<HeartbeatResponse> {
        self.try_next_update(worker, || items.clone(), wait).await.ok()
    }

    pub(super) async fn try_next_update(
        &self,
        worker: &WorkerId,
        items: impl Fn() -> Vec<HeartbeatItem> + Send + Sync,
        wait: Duration,
    ) -> Result<HeartbeatResponse, ClientError> {
        let (wait, begun) = (wait.min(NEWS_WITHIN), Instant::now());
        let response = self.heartbeat_of(Some(worker), items, Some(milliseconds(wait))).await;
        let pause = match &response {
            Ok(response) if response.value.lost.as_ref().is_some_and(|lost| !lost.is_empty()) => {
                None
            }
            // A server that is shutting down responds at once.
            Ok(_) => Some(NEWS_PAUSE).filter(|_| begun.elapsed() < wait / 2),
            Err(error) if error.may_still_get_response() => Some(NEWS_PAUSE),
            Err(error) if error.is_unauthorized() => Some(RETRY_NEWS_PAUSE),
            Err(ClientError::BadAnswer { .. }) => Some(RETRY_NEWS_PAUSE),
            Err(_) => Some(NO_NEWS_PAUSE),
        };
        if let Some(pause) = pause {
            sleep(pause).await;
        }
        response.map(|response| response.value)
    }

    /// Finishes a job.
    pub async fn complete(
        &self,
        request: &CompleteRequest,
    ) -> Result<Answer<SettleResponse>, ClientError> {
        self.post("/work/complete", &with_payloads(request)).await
    }

    /// Reports that an attempt has failed.
    pub async fn fail(&self, request: &FailRequest) -> Result<Answer<SettleResponse>, ClientError> {
        self.post("/work/fail", request).await
    }

    /// Opens a copy of the whole queue, from `GET /admin/backup`. The caller must check the copy. With `confirm`, the backup counts
    /// in the server's metrics only after [`Client::confirm_backup`].
    pub async fn backup(&self, query: &BackupQuery) -> Result<Download, ClientError> {
        let BackupQuery { freshness, skip_damaged, confirm } = query;
        let consistency = freshness.as_str();
        let path = format!(
            "/admin/backup?consistency={consistency}&skip_damaged={skip_damaged}&confirm={confirm}"
        );
        self.transport.open(&path).await
    }

    /// Reports that the last backup is stored.
    pub async fn confirm_backup(&self) -> Result<Answer<wire::ConfirmBackupResponse>, ClientError> {
        let render =
            |_| PreparedRequest { path: "/admin/backup/confirm".into(), body: Bytes::new() };
        self.once(Method::POST, Duration::ZERO, RetryPolicy::OneRound, &render).await
    }

    /// Releases a job to its queue. Its attempt doesn't count.
    pub async fn release(
        &self,
        request: &ReleaseRequest,
    ) -> Result<Answer<SettleResponse>, ClientError> {
        self.post("/work/release", request).await
    }

    /// Cancels a job.
    pub async fn cancel(&self, work_id: JobId) -> Result<Answer<SettleResponse>, ClientError> {
        self.post("/work/cancel", &CancelRequest { work_id }).await
    }

    /// Waits up to `wait` for the next change of a job's state, its progress or the counts of its children, and returns the job
    /// without its payload. `cursor` is that of the previous response. Without one, or if the job has ended, it returns at once.
    pub async fn watch(
        &self,
        work_id: &JobId,
        cursor: Option<&str>,
        wait: Duration,
    ) -> Result<Answer<GetResponse>, ClientError> {
        let after = cursor.unwrap_or("none");
        let render = |wait: Duration| PreparedRequest {
            path: format!(
                "/work/get/{work_id}?after={after}&omit_payload=true&wait_ms={}",
                milliseconds(wait.min(JOB_POLL_MAX))
            ),
            body: Bytes::new(),
        };
        let has_changed = |response: &GetResponse| {
            response.cursor.as_deref() != cursor || is_terminal(response.job.state)
        };
        self.poll(Method::GET, wait, &render, has_changed).await
    }

    /// The whole job. With a `wait`, returns when the job has ended or the time is up. Meanwhile, the call
    /// [warns](Client::on_warning) within 15 seconds of each failed attempt, and of a move to a dead-letter queue.
    pub async fn get(
        &self,
        work_id: &JobId,
        wait: Duration,
    ) -> Result<Answer<GetResponse>, ClientError> {
        let (begun, has_warned) = (Instant::now(), AtomicBool::new(wait.is_zero()));
        // A failure or a move ends no poll. With the permit, the first polls are short: each is as long as all earlier ones together.
        let permit = if wait.is_zero() { None } else { self.short_polls.try_acquire().ok() };
        let longest = || match permit {
            Some(_) => begun.elapsed().clamp(FIRST_JOB_POLL, JOB_POLL_MAX),
            None => JOB_POLL_MAX,
        };
        let render = |wait: Duration| PreparedRequest {
            path: match milliseconds(wait.min(longest())) {
                0 => format!("/work/get/{work_id}"),
                wait_ms => format!("/work/get/{work_id}?wait_ms={wait_ms}"),
            },
            body: Bytes::new(),
        };
        let reported = Mutex::new(FailedAttempts::default());
        let has_ended = |response: &GetResponse| {
            let job = &response.job;
            if self.warns_of_attempts && !wait.is_zero() && !is_terminal(job.state) {
                let warnings = reported.lock().expect("only this call locks it").warnings(response);
                for warning in warnings {
                    self.warn(&warning);
                }
            }
            if !is_terminal(job.state)
                && let (Some(source), Some(queue)) = (&job.dead_letter_of, &job.queue)
                && !has_warned.swap(true, Ordering::Relaxed)
            {
                self.warn(&format!(
                    "job {work_id} has moved from {source} to the dead-letter queue {queue}; still waiting for it to end"
                ));
            }
            is_terminal(job.state)
        };
        let mut response = self.poll(Method::GET, wait, &render, has_ended).await;
        if let Err(ClientError::Api(error)) = &mut response
            && error.code == wire::Code::NotFound
            && !wait.is_zero()
            && self.access_token().is_some()
        {
            error.error.push_str(" If it has moved to a dead-letter queue, your access token must include that queue.");
        }
        response
    }

    /// Finished jobs in these states, the last finished job first. Empty `states`: in any state.
    pub async fn history(
        &self,
        states: &[JobState],
        limit: u32,
    ) -> Result<Answer<HistoryResponse>, ClientError> {
        let names: Vec<&str> = states.iter().map(|state| state.as_str()).collect();
        let path = format!("/work/history?limit={limit}&status={}", names.join(","));
        self.read(&path, RetryPolicy::UntilDeadline).await
    }

    /// The counts of the queue's jobs.
    pub async fn work_status(&self) -> Result<Answer<WorkStatus>, ClientError> {
        self.read("/work/status", RetryPolicy::UntilDeadline).await
    }

    /// Forwards a request of somebody else, such as a browser: its method, its path with the query, its headers and its body.
    /// Returns the response as it is, also an error of the server. Only `GET` is repeated at another server, because other
    /// requests may have no identity.
    ///
    /// # Errors
    /// If no server responds: [`ClientError::Unknown`] if the request may have changed something.
    pub async fn forward(
        &self,
        request: &Request<Bytes>,
    ) -> Result<Response<Incoming>, ClientError> {
        self.transport.forward(request).await
    }

    /// The state of the node that responds.
    pub async fn status(&self) -> Result<Answer<NodeStatus>, ClientError> {
        self.read("/status", RetryPolicy::OneRound).await
    }

    /// The leader, as the responding node sees it.
    pub async fn election_status(&self) -> Result<Answer<ElectionStatus>, ClientError> {
        self.read("/election/status", RetryPolicy::OneRound).await
    }

    /// The members that gossip knows, as the responding node sees them.
    pub async fn peers(&self) -> Result<Answer<PeersResponse>, ClientError> {
        self.read("/peers", RetryPolicy::OneRound).await
    }

    /// Checks whether a node responds at all. Tries each address once.
    pub async fn health(&self) -> Result<Answer<Health>, ClientError> {
        self.read("/health", RetryPolicy::OneRound).await
    }

    /// Checks whether a node is ready. If not, returns an error with the checks in `details`. Tries each address
    /// once.
    pub async fn ready(&self) -> Result<Answer<Ready>, ClientError> {
        self.read("/ready", RetryPolicy::OneRound).await
    }

    pub(super) async fn post<T: DeserializeOwned>(
        &self,
        path: &str,
        request: &(impl Serialize + Sync),
    ) -> Result<Answer<T>, ClientError> {
        self.write(Method::POST, path, json(request)).await
    }

    /// Sends a write that has its identity in its path or its body.
    pub(super) async fn write<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<Answer<T>, ClientError> {
        let render = |_| PreparedRequest { path: path.into(), body: body.clone() };
        self.once(method, Duration::ZERO, RetryPolicy::UntilDeadline, &render).await
    }

    pub(super) async fn read<T: DeserializeOwned>(
        &self,
        path: &str,
        persistence: RetryPolicy,
    ) -> Result<Answer<T>, ClientError> {
        let render = |_| PreparedRequest { path: path.into(), body: Bytes::new() };
        self.once(Method::GET, Duration::ZERO, persistence, &render).await
    }

    /// Repeats a long poll until its response `is_over` or `wait` has passed. A node that is about to stop responds
    /// early. Another node then handles the rest of the wait, or the same node when it is back.
    async fn poll<T: DeserializeOwned>(
        &self,
        method: Method,
        wait: Duration,
        render: &(dyn Fn(Duration) -> PreparedRequest + Send + Sync),
        is_over: impl Fn(&T) -> bool,
    ) -> Result<Answer<T>, ClientError> {
        let end = Instant::now() + wait;
        let mut persistence = RetryPolicy::UntilDeadline;
        loop {
            let left = end.saturating_duration_since(Instant::now());
            let one = left.min(Duration::from_millis(WAIT_MS_MAX));
            let response = self.once(method.clone(), one, persistence, render).await?;
            if is_over(&response.value) || Instant::now() >= end {
                return Ok(response);
            }
            persistence = RetryPolicy::WhoeverListens;
            sleep_until(end.min(Instant::now() + POLL_PAUSE)).await;
        }
    }

    pub(super) async fn once<T: DeserializeOwned>(
        &self,
        method: Method,
        wait: Duration,
        persistence: RetryPolicy,
        render: &(dyn Fn(Duration) -> PreparedRequest + Send + Sync),
    ) -> Result<Answer<T>, ClientError> {
        let raw = self.transport.call(&Call { method, wait, persistence, render }).await?;
        match serde_json::from_slice(&raw.body) {
            Ok(value) => Ok(Answer { value, body: raw.body }),
            Err(error) => Err(ClientError::BadAnswer {
                address: raw.address.to_string(),
                reason: error.to_string(),
            }),
        }
    }
}

fn warn_of_hints(added: &AddBatchResponse) {
    for item in &added.items {
        if let wire::Item::Done(item) = item {
            crate::merges::warn(&item.work_id, item.duplicate, item.hint.as_deref());
        }
    }
}

/// Whether a job stays in this state until you retry it by hand.
pub const fn is_terminal(state: JobState) -> bool {
    use JobState::{Cancelled, Completed, Expired, Failed};
    matches!(state, Completed | Failed | Cancelled | Expired)
}

/// Creates a new job id, for callers that must know the id before the call.
pub fn fresh_job_id() -> JobId {
    JobId::parse(&Ulid::generate().to_string()).expect("a ULID is 26 letters and digits")
}

/// Creates a new request id, for callers that must be able to repeat the call themselves.
pub fn fresh_request_id() -> RequestId {
    RequestId::parse(&Ulid::generate().to_string()).expect("a ULID is 26 letters and digits")
}

pub(super) fn json(request: &impl Serialize) -> Bytes {
    serde_json::to_vec(request).expect("requests are maps with text keys").into()
}

/// Converts a wait to ms. Rounds up, so that a wait that has just begun keeps its full length.
pub(super) fn milliseconds(wait: Duration) -> u64 {
    u64::try_from(wait.as_micros().div_ceil(1000)).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests;
