//! Calls for operators: lists, retries and changes, queues, schedules and workers.

use std::time::Duration;

use bytes::Bytes;
use hyper::Method;
use serde::de::DeserializeOwned;

use super::{
    Answer, Client, ClientError, ListRequest,
    calls::{fresh_request_id, json, milliseconds},
    transport::{Call, PreparedRequest, RetryPolicy},
    unique::ensure_payload,
};
use crate::{
    wire::queue::{JobId, QueueName, ScheduleName, ShareName, TokenName, WorkerId},
    wire::{
        AccessResponse, AccessToken, AnnounceRequest, AnnounceResponse, AuditResponse,
        AwsKeyResponse, BulkRequest, BulkResponse, BulkSelection, BulkVerb, ChangeRequest,
        ChangeResponse, CloseRequest, CompactResponse, CountResponse, CreateTokenRequest,
        CreateTokenResponse, DeadLettersResponse, DiscardRequest, DiscardResponse, ErrorsResponse,
        GossipKeysResponse, ListForm, ListOrder, ListResponse, OperationRequest, PauseQueueRequest,
        QueueOperated, QueueResponse, QueuesResponse, ReloadResponse, ResumeQueueRequest,
        RetentionResponse, RetryRequest, RetryResponse, RevokeTokenResponse, ScheduleOperated,
        ScheduleResponse, SchedulesResponse, SetDeadLettersRequest, SetQueueRequest,
        SetQueueResponse, SetRetentionRequest, SetScheduleRequest, TokensResponse, WhyResponse,
        WorkerOperated, WorkerResponse, WorkersResponse,
    },
};

/// How long a server may search its archive or compact its files, while it still responds to probes.
const SLOW_CALL_TIMEOUT: Duration = Duration::from_hours(1);

impl Client {
    /// A page of the jobs that match, in the order in which they were added. With `past.archived`, also of the server's archive.
    pub async fn list(&self, request: &ListRequest) -> Result<Answer<ListResponse>, ClientError> {
        self.search(request, &request.path("/work/list")).await
    }

    /// Like [`Client::list`], in another form: `ListForm::default().newest_first().brief()`. All pages of a list need the
    /// same order.
    pub async fn list_as(
        &self,
        request: &ListRequest,
        form: ListForm,
    ) -> Result<Answer<ListResponse>, ClientError> {
        let order = if form.order == ListOrder::Newest { "&order=newest" } else { "" };
        let brief = if form.brief { "&brief=true" } else { "" };
        let preview = if form.preview { "&preview=true" } else { "" };
        let retrying =
            form.retrying.map(|retrying| format!("&retrying={retrying}")).unwrap_or_default();
        let path = request.path("/work/list") + order + brief + preview + &retrying;
        self.search(request, &path).await
    }

    /// Makes the server read its configuration, access tokens and gossip keys again. Only works on the server's machine.
    pub async fn reload(&self) -> Result<Answer<ReloadResponse>, ClientError> {
        self.post("/admin/reload", &serde_json::Map::new()).await
    }

    /// Makes one server rewrite its files without the data of discarded jobs, which may take minutes. Only works on the server's
    /// machine, or with a token for `admin`.
    pub async fn compact(&self) -> Result<Answer<CompactResponse>, ClientError> {
        self.slow_call(Method::POST, "/admin/compact", json(&serde_json::Map::new())).await
    }

    /// The number of jobs that match. Ignores `limit` and `after`.
    pub async fn count(&self, request: &ListRequest) -> Result<Answer<CountResponse>, ClientError> {
        self.search(request, &request.path("/work/count")).await
    }

    /// Like [`Client::count`], with the number of jobs in each state.
    pub async fn count_by_state(
        &self,
        request: &ListRequest,
    ) -> Result<Answer<CountResponse>, ClientError> {
        self.search(request, &(request.path("/work/count") + "&by=state")).await
    }

    /// The errors of the jobs that match, in at most `limit` groups. Unless `states` says otherwise, only of failed
    /// jobs.
    pub async fn errors(
        &self,
        request: &ListRequest,
    ) -> Result<Answer<ErrorsResponse>, ClientError> {
        self.read(&request.path("/work/errors"), RetryPolicy::UntilDeadline).await
    }

    /// Changes a job that no worker holds. A change without `request_id` gets a new id.
    pub async fn change(
        &self,
        mut change: ChangeRequest,
    ) -> Result<Answer<ChangeResponse>, ClientError> {
        change.request_id.get_or_insert_with(fresh_request_id);
        self.post("/work/change", &change).await
    }

    /// Applies an action to the jobs that match a filter, or only counts them in a dry run. To continue, pass the
    /// response's `next` as `after` of another call. A call without `request_id` gets a new id.
    pub async fn bulk(&self, mut bulk: BulkRequest) -> Result<Answer<BulkResponse>, ClientError> {
        bulk.request_id.get_or_insert_with(fresh_request_id);
        self.send_bulk(bulk.verb, json(&bulk)).await
    }

    /// Like [`Client::bulk`], for the jobs with the given ids that also match the filter.
    pub async fn bulk_among(
        &self,
        mut bulk: BulkSelection,
    ) -> Result<Answer<BulkResponse>, ClientError> {
        bulk.request.request_id.get_or_insert_with(fresh_request_id);
        self.send_bulk(bulk.request.verb, json(&bulk)).await
    }

    /// Retries one or many finished jobs, or only names them in a dry run. A call without `request_id` gets a new id.
    pub async fn retry(
        &self,
        mut retry: RetryRequest,
    ) -> Result<Answer<RetryResponse>, ClientError> {
        retry.request_id.get_or_insert_with(fresh_request_id);
        self.post("/work/retry", &retry).await
    }

    /// Erases one finished job, or the failed jobs of a queue. A call without `request_id` gets a new id.
    pub async fn discard(
        &self,
        mut discard: DiscardRequest,
    ) -> Result<Answer<DiscardResponse>, ClientError> {
        discard.request_id.get_or_insert_with(fresh_request_id);
        self.slow_call(Method::POST, "/work/discard", json(&discard)).await
    }

    /// The number of dead letters, and the limits for them.
    pub async fn dead_letters(&self) -> Result<Answer<DeadLettersResponse>, ClientError> {
        self.read("/dead-letters", RetryPolicy::UntilDeadline).await
    }

    /// Changes the limits for dead letters. A change without `request_id` gets a new id.
    pub async fn set_dead_letters(
        &self,
        mut change: SetDeadLettersRequest,
    ) -> Result<Answer<DeadLettersResponse>, ClientError> {
        change.request_id.get_or_insert_with(fresh_request_id);
        self.write(Method::PUT, "/dead-letters", json(&change)).await
    }

    /// How long finished jobs and their ids stay.
    pub async fn retention(&self) -> Result<Answer<RetentionResponse>, ClientError> {
        self.read("/retention", RetryPolicy::UntilDeadline).await
    }

    /// Changes the retention. A change without `request_id` gets a new id.
    pub async fn set_retention(
        &self,
        mut change: SetRetentionRequest,
    ) -> Result<Answer<RetentionResponse>, ClientError> {
        change.request_id.get_or_insert_with(fresh_request_id);
        self.write(Method::PUT, "/retention", json(&change)).await
    }

    /// A page of the queues, in the order of their names, after `after`.
    pub async fn queues(
        &self,
        after: Option<&QueueName>,
    ) -> Result<Answer<QueuesResponse>, ClientError> {
        self.names("/queues", after.map(QueueName::as_str)).await
    }

    /// A page of the shares of a queue that are paused or at a limit.
    pub async fn limited_shares(
        &self,
        queue: &QueueName,
        after: Option<&ShareName>,
    ) -> Result<Answer<wire::SharesResponse>, ClientError> {
        self.names(&format!("/queues/{queue}/shares"), after.map(ShareName::as_str)).await
    }

    /// One queue.
    pub async fn queue(&self, queue: &QueueName) -> Result<Answer<QueueResponse>, ClientError> {
        self.read(&format!("/queues/{queue}"), RetryPolicy::UntilDeadline).await
    }

    /// Changes a queue's settings, and creates the queue if needed. A change without `request_id` gets a new id.
    pub async fn set_queue(
        &self,
        queue: &QueueName,
        mut change: SetQueueRequest,
    ) -> Result<Answer<SetQueueResponse>, ClientError> {
        change.request_id.get_or_insert_with(fresh_request_id);
        self.write(Method::PUT, &format!("/queues/{queue}"), json(&change)).await
    }

    /// Pauses a queue: workers get no more of its jobs.
    pub async fn pause_queue(
        &self,
        queue: &QueueName,
    ) -> Result<Answer<QueueOperated>, ClientError> {
        self.operate(Method::POST, &format!("/queues/{queue}/pause")).await
    }

    /// Pauses a queue for 1 ms to 100 years. Of two such pauses, the later end holds.
    pub async fn pause_queue_for(
        &self,
        queue: &QueueName,
        pause: Duration,
    ) -> Result<Answer<QueueOperated>, ClientError> {
        let request = PauseQueueRequest {
            share: None,
            for_ms: Some(milliseconds(pause)),
            request_id: Some(fresh_request_id()),
        };
        self.post(&format!("/queues/{queue}/pause"), &request).await
    }

    /// Resumes a paused queue.
    pub async fn resume_queue(
        &self,
        queue: &QueueName,
    ) -> Result<Answer<QueueOperated>, ClientError> {
        self.operate(Method::POST, &format!("/queues/{queue}/resume")).await
    }

    /// Pauses one share of a queue for 1 ms to 100 years: none of its jobs start. Of two pauses, the later end holds.
    pub async fn pause_share(
        &self,
        queue: &QueueName,
        share: &ShareName,
        pause: Duration,
    ) -> Result<Answer<QueueOperated>, ClientError> {
        let request = PauseQueueRequest {
            share: Some(share.clone()),
            for_ms: Some(milliseconds(pause)),
            request_id: Some(fresh_request_id()),
        };
        self.post(&format!("/queues/{queue}/pause"), &request).await
    }

    /// Ends a share's pause, and frees its `share_rate`.
    pub async fn resume_share(
        &self,
        queue: &QueueName,
        share: &ShareName,
    ) -> Result<Answer<QueueOperated>, ClientError> {
        let request =
            ResumeQueueRequest { share: Some(share.clone()), request_id: Some(fresh_request_id()) };
        self.post(&format!("/queues/{queue}/resume"), &request).await
    }

    /// Cancels every unfinished job of a queue.
    pub async fn purge_queue(
        &self,
        queue: &QueueName,
    ) -> Result<Answer<QueueOperated>, ClientError> {
        self.operate(Method::POST, &format!("/queues/{queue}/purge")).await
    }

    /// Deletes a queue that has no unfinished job.
    pub async fn delete_queue(
        &self,
        queue: &QueueName,
    ) -> Result<Answer<QueueOperated>, ClientError> {
        self.operate(Method::DELETE, &format!("/queues/{queue}")).await
    }

    /// A page of the schedules, in the order of their names, after `after`.
    pub async fn schedules(
        &self,
        after: Option<&ScheduleName>,
    ) -> Result<Answer<SchedulesResponse>, ClientError> {
        self.names("/schedules", after.map(ScheduleName::as_str)).await
    }

    /// One schedule, with its next `times` times, 1–100.
    pub async fn schedule(
        &self,
        schedule: &ScheduleName,
        times: u32,
    ) -> Result<Answer<ScheduleResponse>, ClientError> {
        let path = format!("/schedules/{schedule}?times={times}");
        self.read(&path, RetryPolicy::UntilDeadline).await
    }

    /// Creates or replaces a schedule. A call without `request_id` gets a new id.
    pub async fn set_schedule(
        &self,
        schedule: &ScheduleName,
        mut set: SetScheduleRequest,
    ) -> Result<Answer<ScheduleResponse>, ClientError> {
        set.request_id.get_or_insert_with(fresh_request_id);
        ensure_payload(&mut set.job);
        self.write(Method::PUT, &format!("/schedules/{schedule}"), json(&set)).await
    }

    /// Pauses a schedule: it adds no more jobs.
    pub async fn pause_schedule(
        &self,
        schedule: &ScheduleName,
    ) -> Result<Answer<ScheduleOperated>, ClientError> {
        self.operate(Method::POST, &format!("/schedules/{schedule}/pause")).await
    }

    /// Resumes a schedule. It adds jobs again from its next time on.
    pub async fn resume_schedule(
        &self,
        schedule: &ScheduleName,
    ) -> Result<Answer<ScheduleOperated>, ClientError> {
        self.operate(Method::POST, &format!("/schedules/{schedule}/resume")).await
    }

    /// Adds a job of a schedule now, in addition to its regular times.
    pub async fn run_schedule(
        &self,
        schedule: &ScheduleName,
    ) -> Result<Answer<ScheduleOperated>, ClientError> {
        self.operate(Method::POST, &format!("/schedules/{schedule}/run")).await
    }

    /// Deletes a schedule. Its jobs stay.
    pub async fn delete_schedule(
        &self,
        schedule: &ScheduleName,
    ) -> Result<Answer<ScheduleOperated>, ClientError> {
        self.operate(Method::DELETE, &format!("/schedules/{schedule}")).await
    }

    /// A page of the workers, in the order of their names, after `after`.
    pub async fn workers(
        &self,
        after: Option<&WorkerId>,
    ) -> Result<Answer<WorkersResponse>, ClientError> {
        self.names("/workers", after.map(WorkerId::as_str)).await
    }

    /// Explains why no worker is processing a job.
    pub async fn why(&self, job: &JobId) -> Result<Answer<WhyResponse>, ClientError> {
        self.read(&format!("/work/why/{job}"), RetryPolicy::UntilDeadline).await
    }

    /// Explains why no worker is processing the next job of a queue.
    pub async fn why_queue(&self, queue: &QueueName) -> Result<Answer<WhyResponse>, ClientError> {
        self.read(&format!("/queues/{queue}/why"), RetryPolicy::UntilDeadline).await
    }

    /// One worker.
    pub async fn worker(&self, worker: &WorkerId) -> Result<Answer<WorkerResponse>, ClientError> {
        self.read(&format!("/workers/{worker}"), RetryPolicy::UntilDeadline).await
    }

    /// Drains a worker: it gets no more jobs, and learns so at its next heartbeat.
    pub async fn drain_worker(
        &self,
        worker: &WorkerId,
    ) -> Result<Answer<WorkerOperated>, ClientError> {
        self.operate(Method::POST, &format!("/workers/{worker}/drain")).await
    }

    /// Reports a worker's concurrency or its clean stop.
    pub async fn announce(
        &self,
        request: &AnnounceRequest,
    ) -> Result<Answer<AnnounceResponse>, ClientError> {
        self.post("/work/announce", request).await
    }

    /// Lets a drained worker get jobs again.
    pub async fn resume_worker(
        &self,
        worker: &WorkerId,
    ) -> Result<Answer<WorkerOperated>, ClientError> {
        self.operate(Method::POST, &format!("/workers/{worker}/resume")).await
    }

    /// The access tokens, without their secrets. Only works on a server's machine, or with a token for `admin`.
    pub async fn tokens(&self) -> Result<Answer<TokensResponse>, ClientError> {
        self.read("/tokens", RetryPolicy::UntilDeadline).await
    }

    /// Creates an access token. The response has its secret, which no other call shows. A call without `secret` or
    /// `request_id` gets new ones. Only works on a server's machine, or with a token for `admin`.
    pub async fn create_token(
        &self,
        mut create: CreateTokenRequest,
    ) -> Result<Answer<CreateTokenResponse>, ClientError> {
        // With a secret of the server, a retry after a lost response would fail.
        create.secret.get_or_insert_with(AccessToken::generate);
        create.request_id.get_or_insert_with(fresh_request_id);
        self.post("/tokens", &create).await
    }

    /// Revokes an access token. Only works on a server's machine, or with a token for `admin`.
    pub async fn revoke_token(
        &self,
        name: &TokenName,
    ) -> Result<Answer<RevokeTokenResponse>, ClientError> {
        self.operate(Method::DELETE, &format!("/tokens/{name}")).await
    }

    /// Closes the cluster: every call then requires TLS and an access token. Fails with `wrong_state` if that would lock out
    /// servers or clients, unless `force` is set.
    pub async fn close_cluster(&self, force: bool) -> Result<Answer<AccessResponse>, ClientError> {
        let request = CloseRequest { force, request_id: Some(fresh_request_id()) };
        self.post("/cluster/close", &request).await
    }

    /// Opens a closed cluster again to calls without an access token.
    pub async fn open_cluster(&self) -> Result<Answer<AccessResponse>, ClientError> {
        self.operate(Method::POST, "/cluster/open").await
    }

    /// The certificates of the cluster's CAs, as PEM. New tokens have the pin of the first one.
    pub async fn authorities(&self) -> Result<Bytes, ClientError> {
        let render = |_| PreparedRequest { path: "/ca".to_owned(), body: Bytes::new() };
        let call = Call {
            method: Method::GET,
            wait: Duration::ZERO,
            persistence: RetryPolicy::OneRound,
            render: &render,
        };
        Ok(self.transport.call(&call).await?.body)
    }

    /// The AWS access key of this client's token, for programs that use SQS. Requires TLS and a token that the cluster keeps.
    pub async fn aws_key(&self) -> Result<Answer<AwsKeyResponse>, ClientError> {
        self.read("/aws-key", RetryPolicy::OneRound).await
    }

    /// The keys of the cluster's gossip. Requires a token that may claim jobs of all queues.
    pub async fn gossip_keys(&self) -> Result<Answer<GossipKeysResponse>, ClientError> {
        self.read("/gossip/keys", RetryPolicy::OneRound).await
    }

    /// The calls with which operators changed the cluster since a time (ms since the Unix epoch), and refused calls; the latest
    /// first. Continues after the `next` of an earlier page. Only works on a server's machine, or with a token for `admin`.
    pub async fn audit(
        &self,
        since_ms: Option<u64>,
        after: Option<u64>,
        limit: u32,
    ) -> Result<Answer<AuditResponse>, ClientError> {
        let since_ms = since_ms.map(|since_ms| format!("&since_ms={since_ms}"));
        let after = after.map(|after| format!("&after={after}"));
        let [since_ms, after] = [since_ms, after].map(Option::unwrap_or_default);
        let path = format!("/audit?limit={limit}{since_ms}{after}");
        self.read(&path, RetryPolicy::UntilDeadline).await
    }

    /// Reads a list or a count of jobs.
    async fn search<T: DeserializeOwned>(
        &self,
        request: &ListRequest,
        path: &str,
    ) -> Result<Answer<T>, ClientError> {
        if request.past.archived == Some(true) {
            return self.slow_call(Method::GET, path, Bytes::new()).await;
        }
        self.read(path, RetryPolicy::UntilDeadline).await
    }

    async fn send_bulk(
        &self,
        verb: BulkVerb,
        body: Bytes,
    ) -> Result<Answer<BulkResponse>, ClientError> {
        // A discard may search the archives of all servers.
        if verb == BulkVerb::Discard {
            return self.slow_call(Method::POST, "/work/bulk", body).await;
        }
        self.write(Method::POST, "/work/bulk", body).await
    }

    /// Makes a call on which a server may work for longer than the client's timeout.
    async fn slow_call<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<Answer<T>, ClientError> {
        let render = |_| PreparedRequest { path: path.into(), body: body.clone() };
        self.once(method, SLOW_CALL_TIMEOUT, RetryPolicy::UntilTimeout, &render).await
    }

    /// A page of a list in the order of names. Names have no characters that a query must encode.
    async fn names<T: DeserializeOwned>(
        &self,
        path: &str,
        after: Option<&str>,
    ) -> Result<Answer<T>, ClientError> {
        let path = match after {
            Some(after) => format!("{path}?after={}", wire::percent_encoded(after)),
            None => path.to_owned(),
        };
        self.read(&path, RetryPolicy::UntilDeadline).await
    }

    /// Makes a call whose path says everything except its request id.
    async fn operate<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
    ) -> Result<Answer<T>, ClientError> {
        let body: Bytes = json(&OperationRequest { request_id: Some(fresh_request_id()) });
        self.write(method, path, body).await
    }
}
