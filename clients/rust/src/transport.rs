//! Makes one call with several servers: tries their addresses until a deadline, with retries that keep their
//! identity.
//!
//! Every request here is safe to repeat, because the calls give each write its identity. So a server that doesn't
//! respond, or that is unavailable, only costs one step to the next address.

use std::{
    convert::Infallible,
    future::pending,
    hash::{BuildHasher as _, RandomState},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use http_body_util::{BodyExt as _, Limited};
use hyper::{Method, Request, Response, StatusCode, Uri, body::Incoming, header};
use serde::Deserialize as _;
use serde_json::{Map, Value};
use tokio::{
    sync::Notify,
    time::{Instant, sleep, timeout},
};

use super::{
    ClientError, Download, Options,
    connector::network_delay,
    hedge::{AttemptFuture, HedgedRequest},
    leader::{
        ASK_TIMEOUT, DirectRoute, Role, TIME_LEFT_MIN, WATCH_INTERVAL, WATCH_PAUSE, is_job_write,
    },
    link::{CurrentConnections, TokenConnections},
    names,
    request_body::{RequestBody, UploadProgress},
    servers::Servers,
    tls_error::tls_error,
    trust::Trust,
};
use crate::wire::{ApiError, Applied, Code};

/// How long a server may hold a request while there is no leader, if it is the only server. The hold also limits the wait for a
/// commit, so all servers get this time while commits are slow.
const HOLD_OF_ONE: Duration = Duration::from_secs(5);
/// How long a server may hold a request while there is no leader, if there are other servers. Ten failovers fit
/// into this time (guarantees L2: 500 ms).
const HOLD_OF_MANY: Duration = Duration::from_secs(2);
/// The longest hold that servers accept.
const HOLD_MAX: Duration = Duration::from_mins(1);
/// How long a response may take after the request is sent, in addition to the time that the server was asked to
/// wait.
const GRACE: Duration = Duration::from_secs(1);
/// How long a server may be silent during a long poll or a long response, before it is probed.
const PROBE_AFTER_LONG_CALL: Duration = Duration::from_secs(1);
/// How long a server may be silent during a short call, before it is probed. Short calls only
/// take longer while there is no leader.
const PROBE_AFTER_SHORT_CALL: Duration = Duration::from_millis(300);
/// How long a server may take to respond to a probe. If it doesn't respond, it gets no calls for a while.
const ASKED_TIMEOUT: Duration = Duration::from_millis(1500);
/// The largest request that is sent to another server before the first server is given up, bytes. Sending a larger
/// request twice would keep a slow link busy.
const SENT_TWICE_BYTES_MAX: usize = 64 << 10;
/// The first pause between two rounds through the addresses. It doubles up to `PAUSE_MAX`.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// The longest response that is accepted, bytes. 1000 payloads of the usual size are much smaller.
const RESPONSE_BYTES_MAX: usize = 128 << 20;

/// One call. Its request depends on how much of the wait is left.
pub(super) struct Call<'a> {
    pub(super) method: Method,
    /// How long the server is asked to wait for something to happen.
    pub(super) wait: Duration,
    pub(super) persistence: RetryPolicy,
    /// Makes the path with its query, and the body, for what is left of `wait`. Everything else stays the same,
    /// above all the identity.
    pub(super) render: &'a (dyn Fn(Duration) -> PreparedRequest + Send + Sync),
}

/// The reaction of a call when every address has refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RetryPolicy {
    /// Pause, and try all addresses again. While no server listens, do so only for [`Options::patience`].
    UntilDeadline,
    /// The same, but return `memory_full` and `disk_full` at once.
    UnlessShort,
    /// The same, but return `queue_full` at once, too.
    UnlessFull,
    /// Like `UntilDeadline`, but begin no round after [`Options::timeout`]. The call's wait is only for a server that works on it.
    UntilTimeout,
    /// Pause, and try all addresses again, even while no server listens: a server has responded to an earlier request
    /// of the call.
    WhoeverListens,
    /// Return the error, because the call asks about the present.
    OneRound,
}

impl RetryPolicy {
    fn returns_at_once(self, code: Code) -> bool {
        match code {
            Code::MemoryFull | Code::DiskFull => {
                matches!(self, Self::UnlessShort | Self::UnlessFull)
            }
            Code::QueueFull => self == Self::UnlessFull,
            _ => false,
        }
    }
}

/// One request, ready to send.
pub(super) struct PreparedRequest {
    pub(super) path: String,
    pub(super) body: Bytes,
}

/// A response with a successful status.
#[derive(Debug)]
pub(super) struct RawResponse {
    pub(super) address: Uri,
    pub(super) body: Bytes,
}

/// Sends calls. Clones share the connections, and know which server responded last.
#[derive(Debug, Clone)]
pub(super) struct Transport {
    link: CurrentConnections,
    /// The options at the start. [`Transport::options`] has the current token.
    options: Arc<Options>,
    pub(super) trust: Trust,
    servers: Arc<Servers>,
}

/// The server that sends a long response.
#[derive(Debug)]
pub(super) struct DownloadSource {
    transport: Transport,
    server_index: usize,
}

/// The outcome of one attempt at one address.
enum AttemptOutcome {
    Answered(Bytes),
    Refused(Box<ApiError>),
    /// The call was certainly not applied.
    NotSent(String),
    /// The call may have been applied.
    Lost(String),
    /// A proxy responded, because it didn't reach its server or lost the server's response.
    ProxyError(String),
    Malformed(String),
}

/// The facts about a call after all its attempts so far.
#[derive(Default)]
struct CallHistory {
    /// Whether an attempt may have been applied.
    may_be_applied: bool,
    /// The longest pause that a server requested in the last round.
    retry_after: Duration,
    last_refusal: Option<Box<ApiError>>,
    /// The last refusal that names a cause, such as `disk_full`, and the index of its server. It says more than another
    /// server's `no_leader`, and is kept until its own server does something else.
    cause: Option<(usize, Box<ApiError>)>,
    last_reason: String,
    /// The proxy that responded last, if no server has responded since.
    proxy: Option<Uri>,
}

impl Transport {
    pub(super) fn new(options: Options, trust: Trust) -> Self {
        let link = CurrentConnections::new(&options, &trust);
        let servers = Arc::new(Servers::new(options.addresses.clone()));
        Self { link, options: Arc::new(options), trust, servers }
    }

    /// A server's address for messages, with the scheme in use: a token with a pin always uses TLS.
    fn address(&self, server_index: usize) -> Uri {
        let address = self.servers.address(server_index);
        if self.link.get().pin().is_none() {
            return address;
        }
        let mut parts = address.clone().into_parts();
        parts.scheme = "https".parse().ok();
        Uri::from_parts(parts).unwrap_or(address)
    }

    /// All given addresses, like [`Transport::address`].
    pub(super) fn listed(&self) -> String {
        let listed = self.servers.listed();
        if self.link.get().pin().is_some() { listed.replace("http://", "https://") } else { listed }
    }

    /// The options, with the token that is now in use.
    pub(super) fn options(&self) -> Options {
        Options { access_token: self.link.get().token.clone(), ..Options::clone(&self.options) }
    }

    /// Gives the calls of this clone enough time for a commit, if commits are slow.
    pub(super) fn allow_for_slow_commits(&mut self) {
        if self.servers.are_commits_slow() {
            Arc::make_mut(&mut self.options).timeout = HOLD_OF_ONE + GRACE;
        }
    }

    /// Whether there is another token than that of `used`. A token that has ended shows as a refusal, as a connection that the
    /// server cuts, or, after a change of the cluster key, as a certificate that the pin doesn't fit.
    fn has_new_token(&self, used: &TokenConnections) -> bool {
        self.link.renew(used, &self.options, &self.trust)
    }

    /// Makes a call at any address that responds, before the call's deadline.
    pub(super) async fn call(&self, call: &Call<'_>) -> Result<RawResponse, ClientError> {
        let start = Instant::now();
        let deadline = start + self.options.timeout + call.wait;
        let retry_deadline = match call.persistence {
            RetryPolicy::UntilTimeout => start + self.options.timeout,
            _ => deadline,
        };
        self.look_up(retry_deadline - start).await?;

        let mut history = CallHistory::default();
        let mut pause = PAUSE_MIN;
        loop {
            let used = self.link.get();
            let was_resolving = names::is_resolving(&self.options.addresses);
            let ended = self.round(call, start, deadline, &mut history).await;
            let may_be_token =
                ended.as_ref().is_none_or(|ended| ended.as_ref().is_err_and(may_be_token));
            if may_be_token && self.has_new_token(&used) && Instant::now() < deadline {
                continue;
            }
            if let Some(mut ended) = ended {
                // A server cuts the calls of a token that ends, also a call that it has carried out.
                if let Err(ClientError::Api(error)) = &mut ended
                    && history.may_be_applied
                    && error.code == Code::Unauthorized
                {
                    error.applied = Applied::Unknown;
                }
                return ended;
            }
            let is_timed_out = match call.persistence {
                RetryPolicy::OneRound => true,
                RetryPolicy::WhoeverListens => false,
                RetryPolicy::UntilDeadline
                | RetryPolicy::UntilTimeout
                | RetryPolicy::UnlessShort
                | RetryPolicy::UnlessFull => {
                    !history.has_responded() && start.elapsed() >= self.options.patience
                }
            };
            // A server whose name was still being looked up may not have been tried.
            let is_timed_out = is_timed_out && (history.has_responded() || !was_resolving);
            let rest = jittered(pause).max(history.retry_after + jittered(history.retry_after / 4));
            // A retry without time for its response would turn a rejection into an unknown outcome.
            let needed = (self.options.timeout / 4).min(Duration::from_secs(1));
            let needed = if history.retry_after.is_zero() { Duration::ZERO } else { needed };
            if is_timed_out || Instant::now() + rest + needed >= retry_deadline {
                return Err(self.end(history));
            }
            sleep(rest).await;
            pause = (pause * 2).min(PAUSE_MAX);
            self.servers.follow_names();
        }
    }

    /// Refreshes the addresses of all servers in the background. Waits only while none of them is known.
    async fn look_up(&self, time_limit: Duration) -> Result<(), ClientError> {
        let resolved = names::resolve_names(&self.options.addresses, time_limit).await;
        self.servers.follow_names();
        resolved.map_err(|reason| ClientError::Unreachable { addresses: self.listed(), reason })
    }

    /// Moves the leader to the front of `order`, if the call writes jobs and would begin at a follower. Searches for an
    /// unknown leader in the background.
    fn direct_route(
        &self,
        call: &Call<'_>,
        deadline: Instant,
        order: &mut [usize],
    ) -> Option<DirectRoute> {
        let is_urgent = deadline < Instant::now() + TIME_LEFT_MIN;
        if order.len() < 2 || call.method != Method::POST || !call.wait.is_zero() || is_urgent {
            return None;
        }
        let follower_index = order[0];
        let Role::Follows(leader_name) = self.servers.role(follower_index)? else { return None };
        if !is_job_write(&(call.render)(Duration::ZERO).path) {
            return None;
        }
        let leads = |index: &usize| {
            matches!(self.servers.role(*index), Some(Role::Leads(name)) if name == leader_name)
                && !self.servers.is_avoided(*index)
        };
        if let Some(position) = order.iter().position(leads) {
            order[..=position].rotate_right(1);
            return Some(DirectRoute { leader_index: order[0], leader_name, follower_index });
        }
        let must_search = self.servers.search().count_write(leader_name);
        if must_search {
            for &index in &order[1..] {
                let transport = self.clone();
                tokio::spawn(async move { transport.query_role(index, ASK_TIMEOUT).await });
            }
        }
        None
    }

    /// Refreshes a server's role, unless the server has failed recently. Returns whether it responded.
    async fn query_role(&self, server_index: usize, time_limit: Duration) -> bool {
        !self.servers.is_avoided(server_index)
            && timeout(time_limit, self.probe(server_index)).await.unwrap_or(false)
    }

    /// Waits until the route's follower names another leader. A leader that is only slow keeps its request.
    async fn leader_replaced(&self, route: Option<&DirectRoute>) {
        let Some(route) = route else { return pending().await };
        loop {
            sleep(WATCH_INTERVAL).await;
            let must_ask = self.servers.search().take_watch();
            let asked_at = Instant::now();
            if must_ask && Box::pin(self.query_role(route.follower_index, WATCH_PAUSE)).await {
                self.servers.search().record_watch_response(asked_at);
            }
            let role = self.servers.role(route.follower_index);
            if role.is_some_and(|role| role.leader() != route.leader_name) {
                return self.servers.record_failure(route.leader_index);
            }
        }
    }

    /// Tries each address once, beginning with the leader or the server that responded last. Servers that failed recently
    /// come last. `None` if no response ends the call.
    async fn round(
        &self,
        call: &Call<'_>,
        start: Instant,
        deadline: Instant,
        history: &mut CallHistory,
    ) -> Option<Result<RawResponse, ClientError>> {
        history.retry_after = Duration::ZERO;
        let hedge_signal = Notify::new();
        let mut order = self.servers.by_preference();
        let route = self.direct_route(call, deadline, &mut order);
        let route_to = |index: usize| route.as_ref().filter(|route| route.leader_index == index);
        let mut race = HedgedRequest::new(order, &hedge_signal);
        let mut denial = None;
        let begin = |server_index| {
            let is_in_time = Instant::now() < deadline;
            is_in_time.then(|| {
                let route = route_to(server_index);
                Box::pin(self.attempt(call, server_index, route, start, deadline, &hedge_signal))
                    as AttemptFuture<'_, _>
            })
        };
        while let Some(ended) = race.next(begin).await {
            let address = self.address(ended.server_index);
            history.cause.take_if(|(server_index, _)| *server_index == ended.server_index);
            if matches!(ended.outcome, AttemptOutcome::Answered(_) | AttemptOutcome::Refused(_)) {
                ended
                    .late
                    .into_iter()
                    .for_each(|server_index| self.servers.record_failure(server_index));
            }
            let is_direct = route_to(ended.server_index).is_some();
            match ended.outcome {
                AttemptOutcome::Answered(body) => {
                    if !is_direct {
                        self.servers.prefer(ended.server_index);
                    }
                    return Some(Ok(RawResponse { address, body }));
                }
                // The leader's access file or proxy may refuse what the follower's accepts.
                AttemptOutcome::Refused(error) if is_direct && is_denial(&error) => {
                    history.last_reason.clone_from(&error.error);
                }
                AttemptOutcome::Malformed(reason) if is_direct => history.on_loss(reason),
                AttemptOutcome::Refused(mut error)
                    if call.persistence.returns_at_once(error.code) =>
                {
                    if history.may_be_applied || race.is_under_way() {
                        error.applied = Applied::Unknown;
                    }
                    return Some(Err(ClientError::Api(error)));
                }
                AttemptOutcome::Refused(error) if error.retryable => {
                    history.on_refusal(ended.server_index, error);
                }
                // Some calls are only accepted on a node's own machine, and the server that was asked first may be
                // on it.
                AttemptOutcome::Refused(error) if is_denial(&error) && race.is_under_way() => {
                    denial = Some(error);
                }
                AttemptOutcome::Refused(error) => return Some(Err(ClientError::Api(error))),
                AttemptOutcome::NotSent(reason) => history.on_unsent(reason),
                AttemptOutcome::Lost(reason) => history.on_loss(reason),
                AttemptOutcome::ProxyError(reason) => {
                    history.on_loss(reason);
                    history.proxy = Some(address);
                }
                AttemptOutcome::Malformed(reason) => {
                    let address = address.to_string();
                    return Some(Err(ClientError::BadAnswer { address, reason }));
                }
            }
        }
        denial.map(|error| Err(ClientError::Api(error)))
    }

    /// Makes one attempt at one address. It only continues after `deadline` while its request is still being sent.
    async fn attempt(
        &self,
        call: &Call<'_>,
        server_index: usize,
        route: Option<&DirectRoute>,
        start: Instant,
        deadline: Instant,
        hedge_signal: &Notify,
    ) -> AttemptOutcome {
        let (address, now) = (self.address(server_index), Instant::now());
        let remaining = deadline.saturating_duration_since(now);
        let wait = call.wait.saturating_sub(start.elapsed());
        let is_patient = self.servers.is_one() || self.servers.are_commits_slow();
        let hold = if is_patient { HOLD_OF_ONE } else { HOLD_OF_MANY };
        let left = remaining.saturating_sub(wait);
        // Less than the time that is left, because the server's response that nothing was applied must arrive in
        // time.
        let hold = hold.min(left.saturating_sub(GRACE.min(left / 4)));
        let rendered = (call.render)(wait);
        let request = match self.request(&call.method, server_index, rendered, hold) {
            Ok(request) => request,
            Err(reason) => return AttemptOutcome::NotSent(reason),
        };
        let quiet = if wait.is_zero() { PROBE_AFTER_SHORT_CALL } else { PROBE_AFTER_LONG_CALL };
        let sending = request.body().sending();
        let timeout = remaining.min(wait + hold + GRACE);
        let attempt = tokio::select! {
            biased;
            ended = self.exchange(server_index, request) => Ok(ended),
            () = self.leader_replaced(route) => Err("is no longer the leader"),
            () = sending.stalls(timeout) => Err("did not answer in time"),
            () = self.hangs(server_index, &sending, quiet) => Err("does not answer at all"),
            never = self.hedge_when_silent(server_index, &sending, quiet, hedge_signal) => match never {},
        };
        let is_slow = match &attempt {
            Ok(AttemptOutcome::Answered(_)) => now.elapsed() > wait + GRACE,
            Ok(AttemptOutcome::Refused(error)) => error.code == Code::OutcomeUnknown,
            _ => false,
        };
        if is_slow {
            self.servers.record_slow_commit();
        }
        attempt.unwrap_or_else(|reason| {
            // If the server had less time than this, the call only ran out of its own time.
            if now.elapsed() >= wait + GRACE {
                self.servers.record_failure(server_index);
            }
            AttemptOutcome::Lost(format!("{address} {reason}"))
        })
    }

    /// Lets the next server be asked, too, once this server has been silent for too long.
    async fn hedge_when_silent(
        &self,
        server_index: usize,
        sending: &UploadProgress,
        quiet: Duration,
        hedge_signal: &Notify,
    ) -> Infallible {
        if self.servers.is_one() || sending.bytes() > SENT_TWICE_BYTES_MAX {
            pending::<()>().await;
        }
        self.servers.wait_until_hedge_due(server_index, sending.last_progress(), quiet).await;
        hedge_signal.notify_one();
        pending().await
    }

    /// Waits until a server hangs: it takes no more of the request, and doesn't respond to a probe either.
    async fn hangs(&self, server_index: usize, sending: &UploadProgress, quiet: Duration) {
        loop {
            let since = sending.last_progress();
            self.servers.hangs(server_index, since, quiet, || self.probe(server_index)).await;
            if sending.last_progress() == since {
                return;
            }
        }
    }

    /// Probes whether a server responds at all. It need not be healthy, but if it is, that is recorded.
    async fn probe(&self, server_index: usize) -> bool {
        let rendered = PreparedRequest { path: "/ready".to_owned(), body: Bytes::new() };
        let Ok(request) = self.request(&Method::GET, server_index, rendered, Duration::ZERO) else {
            return false;
        };
        let request = async {
            match self.begin(server_index, request).await {
                // Reads the response to its end, so that the connection can be used again.
                Ok(response) => match read(&self.address(server_index), response).await {
                    AttemptOutcome::Lost(_) => false,
                    AttemptOutcome::Answered(_) => {
                        self.servers.record_healthy(server_index);
                        true
                    }
                    _ => true,
                },
                Err(_) => false,
            }
        };
        timeout(ASKED_TIMEOUT + network_delay(), request).await.unwrap_or(false)
    }

    /// Opens a response that is read piece by piece, at the first address that gives one. Asks each address once.
    pub(super) async fn open(&self, path: &str) -> Result<Download, ClientError> {
        let used = self.link.get();
        match self.open_once(path).await {
            Err(error) if may_be_token(&error) && self.has_new_token(&used) => {
                self.open_once(path).await
            }
            ended => ended,
        }
    }

    async fn open_once(&self, path: &str) -> Result<Download, ClientError> {
        self.look_up(self.options.timeout).await?;
        let mut history = CallHistory::default();
        let mut denial = None;
        let hedge_signal = Notify::new();
        let mut race = HedgedRequest::new(self.servers.by_preference(), &hedge_signal);
        let begin = |server_index| {
            Some(Box::pin(self.open_at(server_index, path, &hedge_signal)) as AttemptFuture<'_, _>)
        };
        while let Some(ended) = race.next(begin).await {
            match ended.outcome {
                Ok(download) => {
                    ended
                        .late
                        .into_iter()
                        .for_each(|server_index| self.servers.record_failure(server_index));
                    self.servers.prefer(ended.server_index);
                    return Ok(download);
                }
                Err(AttemptOutcome::Refused(error)) if error.retryable => {
                    history.on_refusal(ended.server_index, error);
                }
                Err(AttemptOutcome::Refused(error)) if is_denial(&error) && race.is_under_way() => {
                    denial = Some(error);
                }
                Err(AttemptOutcome::Refused(error)) => return Err(ClientError::Api(error)),
                // The outcome of a read is never unknown, because a read changes nothing.
                Err(
                    AttemptOutcome::NotSent(reason)
                    | AttemptOutcome::Lost(reason)
                    | AttemptOutcome::ProxyError(reason),
                ) => {
                    history.last_reason = reason;
                }
                Err(AttemptOutcome::Malformed(reason)) => {
                    let address = self.address(ended.server_index).to_string();
                    return Err(ClientError::BadAnswer { address, reason });
                }
                Err(AttemptOutcome::Answered(_)) => unreachable!("a success is a download"),
            }
        }
        Err(denial.map_or_else(|| self.end(history), ClientError::Api))
    }

    /// Asks the servers one after the other, and returns the first response as it is, whatever its status. A write goes to
    /// the next server only if it was certainly not sent.
    pub(super) async fn forward(
        &self,
        given: &Request<Bytes>,
    ) -> Result<Response<Incoming>, ClientError> {
        let used = self.link.get();
        let ended = self.forward_once(given).await;
        let may_be_token = ended.as_ref().map_or_else(may_be_token, |response| {
            matches!(response.status(), StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN)
        });
        if may_be_token && self.has_new_token(&used) {
            self.forward_once(given).await
        } else {
            ended
        }
    }

    async fn forward_once(
        &self,
        given: &Request<Bytes>,
    ) -> Result<Response<Incoming>, ClientError> {
        let is_read = given.method() == Method::GET;
        let (hold, time_limit) = if is_read {
            (GRACE, GRACE * 2)
        } else {
            (HOLD_OF_ONE, self.options.timeout.max(HOLD_OF_ONE + GRACE))
        };
        let path = given.uri().path_and_query().map_or("/", |path| path.as_str());
        self.look_up(self.options.timeout).await?;
        let mut history = CallHistory::default();
        for server_index in self.servers.by_preference() {
            let rendered = PreparedRequest { path: path.to_owned(), body: given.body().clone() };
            let begun = async {
                let request = self.request(given.method(), server_index, rendered, hold);
                let mut request = request.map_err(AttemptOutcome::NotSent)?;
                request.headers_mut().extend(given.headers().clone());
                self.begin(server_index, request).await
            };
            let ended = timeout(time_limit, begun).await;
            let is_unsent = matches!(ended, Ok(Err(AttemptOutcome::NotSent(_))));
            let reason = match ended {
                Ok(Ok(response)) => {
                    if is_closing(&response) {
                        self.servers.record_failure(server_index);
                    } else {
                        self.servers.record_response(server_index);
                        self.servers.prefer(server_index);
                    }
                    return Ok(response);
                }
                Ok(Err(
                    AttemptOutcome::NotSent(why)
                    | AttemptOutcome::Lost(why)
                    | AttemptOutcome::Malformed(why),
                )) => why,
                _ => format!("{} did not answer in time", self.address(server_index)),
            };
            self.servers.record_failure(server_index);
            if !is_read && !is_unsent {
                return Err(ClientError::Unknown { reason });
            }
            history.last_reason = reason;
        }
        Err(self.end(history))
    }

    async fn open_at(
        &self,
        server_index: usize,
        path: &str,
        hedge_signal: &Notify,
    ) -> Result<Download, AttemptOutcome> {
        let (address, now) = (self.address(server_index), Instant::now());
        let time_limit = self.options.timeout;
        let rendered = PreparedRequest { path: path.to_owned(), body: Bytes::new() };
        let request =
            self.request(&Method::GET, server_index, rendered, time_limit.saturating_sub(GRACE));
        let request = request.map_err(AttemptOutcome::NotSent)?;
        let sending = request.body().sending();
        let begun = self.begin_download(server_index, request);
        let ended = tokio::select! {
            biased;
            ended = timeout(time_limit, begun) => ended.map_err(|_| "did not answer in time"),
            () = self.servers.hangs(server_index, now, PROBE_AFTER_SHORT_CALL, || self.probe(server_index)) => {
                Err("does not answer at all")
            }
            never = self.hedge_when_silent(server_index, &sending, PROBE_AFTER_SHORT_CALL, hedge_signal) => match never {},
        };
        ended.unwrap_or_else(|reason| Err(AttemptOutcome::NotSent(format!("{address} {reason}"))))
    }

    fn request(
        &self,
        method: &Method,
        server_index: usize,
        rendered: PreparedRequest,
        hold: Duration,
    ) -> Result<Request<RequestBody>, String> {
        let server = self.servers.server(server_index);
        let address = &server.address;
        let link = self.link.get();
        // A token with a pin is never sent in plaintext.
        let scheme =
            if link.pin().is_some() { "https" } else { address.scheme_str().unwrap_or("http") };
        let authority = match server.socket {
            // The connector dials the IP address before the `@`.
            Some(socket) => {
                format!("{}@{}:{}", socket.ip(), address.host().unwrap_or_default(), socket.port())
            }
            None => server.authority(),
        };
        let hold_ms = u64::try_from(hold.min(HOLD_MAX).as_millis()).unwrap_or(u64::MAX);
        let base = format!("{scheme}://{authority}{}", address.path().trim_end_matches('/'));
        let mut request = Request::builder()
            .method(method)
            .uri(format!("{base}{}", rendered.path))
            .header("X-Queue-Hold-Ms", hold_ms)
            .header(header::ACCEPT, "application/json")
            .header(header::USER_AGENT, concat!("quorate-rust/", env!("CARGO_PKG_VERSION")));
        // The server is called by the name that the user gave, whichever of its addresses is used.
        if let Some(authority) = address.authority().filter(|_| server.socket.is_some()) {
            request = request.header(header::HOST, authority.as_str());
        }
        if let Some(token) = &link.token {
            request = request.header(header::AUTHORIZATION, token.credentials());
        }
        if !rendered.body.is_empty() {
            request = request.header(header::CONTENT_TYPE, "application/json");
        }
        // The token may only go over the connections of its own pin.
        request
            .extension(link)
            .body(RequestBody::new(rendered.body))
            .map_err(|error| format!("{address}: {error}"))
    }

    /// Sends a request for a long response, and notes from its beginning whether the server is healthy.
    async fn begin_download(
        &self,
        server_index: usize,
        request: Request<RequestBody>,
    ) -> Result<Download, AttemptOutcome> {
        let begun = self.begin(server_index, request).await;
        let response = begun.inspect_err(|_| self.servers.record_failure(server_index))?;
        if is_closing(&response) {
            self.servers.record_failure(server_index);
        } else {
            self.servers.record_response(server_index);
        }
        if response.status().is_success() {
            let source = DownloadSource { transport: self.clone(), server_index };
            return Ok(Download::new(source, response.into_body(), self.options.timeout));
        }
        Err(read(&self.address(server_index), response).await)
    }

    /// Sends a request and returns the head of its response.
    async fn begin(
        &self,
        server_index: usize,
        mut request: Request<RequestBody>,
    ) -> Result<Response<Incoming>, AttemptOutcome> {
        let link: Arc<TokenConnections> =
            request.extensions_mut().remove().expect("`request` has added it");
        let began = Instant::now();
        let response = link.http.request(request).await;
        self.servers
            .record_role(server_index, response.as_ref().ok().and_then(Role::from_response));
        response.map_err(|error| {
            let problem = tls_error(&error, self.trust.pinned(link.pin()), began.elapsed())
                .filter(|_| error.is_connect());
            let cause = problem.unwrap_or_else(|| innermost(&error));
            let reason = format!("{}: {cause}", self.servers.server(server_index).authority());
            if error.is_connect() {
                AttemptOutcome::NotSent(reason)
            } else if is_no_http(&error) && !self.servers.has_responded(server_index) {
                AttemptOutcome::Malformed(format!("it speaks no HTTP, or HTTPS only ({cause})"))
            } else {
                AttemptOutcome::Lost(reason)
            }
        })
    }

    /// Sends a request, reads the response, and notes whether the server is healthy.
    async fn exchange(&self, server_index: usize, request: Request<RequestBody>) -> AttemptOutcome {
        let (attempt, is_leaving) = match self.begin(server_index, request).await {
            Ok(response) => {
                let is_leaving = is_closing(&response);
                (read(&self.address(server_index), response).await, is_leaving)
            }
            Err(attempt) => (attempt, false),
        };
        if matches!(attempt, AttemptOutcome::Answered(_)) {
            self.servers.record_healthy(server_index);
        }
        match &attempt {
            AttemptOutcome::NotSent(_) | AttemptOutcome::Lost(_) | AttemptOutcome::Malformed(_) => {
                self.servers.record_failure(server_index);
            }
            _ if is_leaving => self.servers.record_failure(server_index),
            _ => self.servers.record_response(server_index),
        }
        attempt
    }

    fn end(&self, history: CallHistory) -> ClientError {
        match history {
            CallHistory { proxy: Some(proxy), last_reason: reason, .. } => {
                ClientError::BadAnswer { address: proxy.to_string(), reason }
            }
            CallHistory { cause: Some((_, error)), may_be_applied: false, .. } => {
                ClientError::Api(error)
            }
            CallHistory { last_refusal: Some(error), may_be_applied, .. }
                if !may_be_applied || is_unknown(&error) =>
            {
                ClientError::Api(error)
            }
            CallHistory { may_be_applied: true, last_reason, last_refusal, .. } => {
                // The text of a refusal says that nothing was applied, which is true only of that attempt.
                let refusal = last_refusal.filter(|error| error.error == last_reason);
                let reason = refusal.map_or(last_reason, |error| {
                    let code = error.code.as_str();
                    format!("an attempt may have been applied, and its retry was refused ({code})")
                });
                ClientError::Unknown { reason }
            }
            CallHistory { last_reason: reason, .. } => {
                ClientError::Unreachable { addresses: self.listed(), reason }
            }
        }
    }
}

impl DownloadSource {
    pub(super) fn address(&self) -> Uri {
        self.transport.servers.address(self.server_index)
    }

    /// The address for messages; see [`Transport::address`].
    pub(super) fn shown_address(&self) -> String {
        self.transport.address(self.server_index).to_string()
    }

    /// Notes that more of the response has arrived.
    pub(super) fn record_sign_of_life(&self) {
        self.transport.servers.record_sign_of_life(self.server_index);
    }

    /// Waits until the server hangs: it has sent nothing since `since`, and doesn't respond to a probe either.
    /// Never returns while there is no other server to use.
    pub(super) async fn hangs(&self, since: Instant) {
        let Self { transport, server_index } = self;
        transport
            .servers
            .hangs(*server_index, since, PROBE_AFTER_LONG_CALL, || transport.probe(*server_index))
            .await;
    }
}

impl CallHistory {
    fn on_refusal(&mut self, server_index: usize, error: Box<ApiError>) {
        let retry_after = Duration::from_millis(error.retry_after_ms().unwrap_or(0));
        self.retry_after = self.retry_after.max(retry_after);
        self.may_be_applied |= is_unknown(&error);
        self.last_reason.clone_from(&error.error);
        if !matches!(error.code, Code::NoLeader | Code::NotReady | Code::ShuttingDown) {
            self.cause = Some((server_index, error.clone()));
        }
        self.last_refusal = Some(error);
        self.proxy = None;
    }

    /// A server that is up but isn't trusted says more than one that is down, whichever was tried last.
    fn on_unsent(&mut self, reason: String) {
        if crate::trust::is_distrust(&reason) || !crate::trust::is_distrust(&self.last_reason) {
            self.last_reason = reason;
        }
    }

    fn on_loss(&mut self, reason: String) {
        self.may_be_applied = true;
        self.last_reason = reason;
        self.proxy = None;
    }

    /// Whether any server has received a request of this call.
    fn has_responded(&self) -> bool {
        self.may_be_applied || self.last_refusal.is_some()
    }
}

/// Whether the server closes the connection after this response, usually because it is about to stop.
fn is_closing(response: &Response<Incoming>) -> bool {
    let connection = response.headers().get(header::CONNECTION);
    connection.is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"close"))
}

/// Reads a response to its end.
async fn read(address: &Uri, response: Response<Incoming>) -> AttemptOutcome {
    let (head, body) = response.into_parts();
    let body = match Limited::new(body, RESPONSE_BYTES_MAX).collect().await {
        Ok(body) => body.to_bytes(),
        Err(error) => {
            let address = address.authority().map(ToString::to_string).unwrap_or_default();
            return AttemptOutcome::Lost(format!("{address}: {}", innermost(&*error)));
        }
    };
    if head.status.is_success() {
        return AttemptOutcome::Answered(body);
    }
    if head.status.is_redirection()
        && let Some(to) = head.headers.get(header::LOCATION).and_then(|to| to.to_str().ok())
    {
        let status = head.status;
        return AttemptOutcome::Malformed(format!(
            "HTTP status {status} redirects to {to}, and clients follow no redirects: set the address that answers"
        ));
    }
    match refusal(head.status, &body) {
        Some(error) => AttemptOutcome::Refused(Box::new(error)),
        None if is_of_proxy(head.status) => {
            AttemptOutcome::ProxyError(describe(head.status, &body))
        }
        None => AttemptOutcome::Malformed(describe(head.status, &body)),
    }
}

/// Whether proxies use this status when a server behind them fails.
fn is_of_proxy(status: StatusCode) -> bool {
    let statuses =
        [StatusCode::BAD_GATEWAY, StatusCode::SERVICE_UNAVAILABLE, StatusCode::GATEWAY_TIMEOUT];
    statuses.contains(&status)
}

/// Whether a server refuses the client itself, and not this call.
fn is_denial(error: &ApiError) -> bool {
    matches!(error.code, Code::Unauthorized | Code::Forbidden)
}

/// Whether a call certainly did nothing, and may have failed because of its token.
fn may_be_token(error: &ClientError) -> bool {
    match error {
        ClientError::Api(error) => is_denial(error),
        ClientError::Unreachable { .. } => true,
        ClientError::Unknown { .. } | ClientError::BadAnswer { .. } => false,
    }
}

fn is_unknown(error: &ApiError) -> bool {
    error.applied == Applied::Unknown
}

/// The error in a body. A code that only a newer server knows becomes the most general code of the same status.
/// `details.code` has the original code.
fn refusal(status: StatusCode, body: &[u8]) -> Option<ApiError> {
    let mut error: Map<String, Value> = serde_json::from_slice(body).ok()?;
    let given = error.get("code")?.clone();
    if Code::deserialize(&given).is_ok() {
        return serde_json::from_value(error.into()).ok();
    }
    error.insert("code".into(), plainest(status)?.as_str().into());
    let error: ApiError = serde_json::from_value(error.into()).ok()?;
    Some(error.with("code", given))
}

fn plainest(status: StatusCode) -> Option<Code> {
    Some(match status {
        StatusCode::BAD_REQUEST => Code::InvalidArgument,
        StatusCode::UNAUTHORIZED => Code::Unauthorized,
        StatusCode::FORBIDDEN => Code::Forbidden,
        StatusCode::NOT_FOUND => Code::NotFound,
        StatusCode::CONFLICT => Code::WrongState,
        StatusCode::PAYLOAD_TOO_LARGE => Code::PayloadTooLarge,
        StatusCode::TOO_MANY_REQUESTS => Code::RateLimited,
        StatusCode::SERVICE_UNAVAILABLE => Code::NotReady,
        StatusCode::GATEWAY_TIMEOUT => Code::OutcomeUnknown,
        _ => return None,
    })
}

/// The status, and the beginning of the text or page that came with it.
fn describe(status: StatusCode, body: &[u8]) -> String {
    let text = String::from_utf8_lossy(&body[..body.len().min(1000)]).into_owned();
    let texts = text.split('<').filter_map(|part| part.rsplit('>').next());
    let words: Vec<&str> = texts.flat_map(str::split_whitespace).take(20).collect();
    let message =
        if words.is_empty() { String::new() } else { format!(" (`{}`)", words.join(" ")) };
    format!("HTTP status {status} without an error in JSON{message}")
}

/// Whether the response isn't HTTP at all.
fn is_no_http(error: &(dyn std::error::Error + 'static)) -> bool {
    let causes = std::iter::successors(Some(error), |error| error.source());
    let mut causes = causes.filter_map(|error| error.downcast_ref::<hyper::Error>());
    // Some servers, such as databases, send data before they get a request. hyper has no separate error for that.
    causes.any(|error| error.is_parse() || error.to_string().contains("unexpected message"))
}

/// The last cause of an error: "connection refused" rather than "client error (Connect)".
pub(super) fn innermost(error: &dyn std::error::Error) -> String {
    let mut cause = error;
    while let Some(deeper) = cause.source() {
        cause = deeper;
    }
    cause.to_string()
}

/// A random time between half the pause and the whole pause, so that many clients don't come back together.
pub(super) fn jittered(pause: Duration) -> Duration {
    let roll = RandomState::new().hash_one(0) % 1024;
    pause / 2 + pause / 2 * u32::try_from(roll).unwrap_or(0) / 1024
}

#[cfg(test)]
mod tests;
