//! A request as handlers get it: completely read, and within the limits.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use hyper::{HeaderMap, Method, Request, header::HeaderValue};
use state::{
    Action, Command, InvalidName, JobId, Operation, Outcome, Precondition, RequestId, Rev, State,
    Version,
};
use wire::{AddRequest, ApiError, Code, CompleteRequest, Freshness, percent_decoded};

use super::{
    audited::AuditDetails,
    body::{self, RequestBody},
    precondition,
};
use crate::{
    http::{
        connection::{Activity, ConnectionAddresses},
        convert::{
            command::{self, JobToAdd},
            present::{self, OperationResult},
        },
        reply::{ContentEncoding, Failure, Reply, SingleOrBatch, accepted, refusal},
        shared::{Caller, ServerState},
    },
    node::{Consistency, Unavailable},
};

/// The longest time that a client can ask a request to wait for a leader, ms.
pub(crate) const HOLD_MS_MAX: u64 = 60_000;

/// A request that the dispatcher admitted, and the server that received it.
#[derive(Debug)]
pub(crate) struct AdmittedRequest {
    pub(crate) request: Box<Request<RequestBody>>,
    /// The part of the path in place of the braces in the route's path, still percent-encoded.
    pub(crate) parameter: Option<String>,
    pub(crate) server: Arc<ServerState>,
    /// The request's connection. `peer` has the addresses of its two ends.
    pub(crate) activity: Arc<Activity>,
    pub(crate) peer: ConnectionAddresses,
    pub(crate) caller: Caller,
    /// Collects the parts of the request that the audit records, if it records any.
    pub(crate) details: Option<Arc<AuditDetails>>,
}

/// Marks a request that waits for its turn once its body is read. Over HTTP/2, an unread body would
/// block other streams.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TurnAfterBody;

/// The argument of a handler, built from an admitted request. If that fails, the failure is the
/// response.
pub(crate) trait FromRequest: Sized {
    fn from_request(
        admitted: AdmittedRequest,
    ) -> impl Future<Output = Result<Self, Failure>> + Send;
}

/// One call, completely read.
#[derive(Debug)]
pub(crate) struct Call {
    pub(crate) server: Arc<ServerState>,
    /// How long the call may wait for a leader.
    pub(crate) hold: Duration,
    /// The query, without its question mark.
    pub(crate) query: Option<String>,
    /// The part of the path that [`Call::named`] parses.
    parameter: Option<String>,
    /// The request's body until [`Call::take_body`] takes it; empty on a `GET`.
    body: Bytes,
    /// The header `Idempotency-Key`.
    pub(crate) idempotency_key: Option<RequestId>,
    /// What [`Call::operate`] expects of the record that it changes.
    pub(crate) precondition: Option<Precondition>,
    /// The request's connection.
    pub(crate) activity: Arc<Activity>,
    pub(crate) caller: Caller,
}

/// The first value of each optional header of a call.
#[derive(Default)]
struct CallHeaders<'request> {
    hold_ms: Option<&'request HeaderValue>,
    idempotency_key: Option<&'request HeaderValue>,
    if_version: Option<&'request HeaderValue>,
}

impl<'request> CallHeaders<'request> {
    /// A request has few headers, so looking at all is faster than hashing three names.
    fn from_headers(headers: &'request HeaderMap) -> Self {
        let mut found = Self::default();
        for (name, value) in headers {
            let first = match name.as_str() {
                "x-queue-hold-ms" => &mut found.hold_ms,
                "idempotency-key" => &mut found.idempotency_key,
                "x-queue-if-version" => &mut found.if_version,
                _ => continue,
            };
            first.get_or_insert(value);
        }
        found
    }
}

/// For handlers that report failures in their own format.
impl FromRequest for AdmittedRequest {
    async fn from_request(admitted: AdmittedRequest) -> Result<Self, Failure> {
        Ok(admitted)
    }
}

impl FromRequest for Call {
    async fn from_request(admitted: AdmittedRequest) -> Result<Self, Failure> {
        let AdmittedRequest { mut request, parameter, server, activity, peer, caller, details } =
            admitted;
        let takes_body = !matches!(*request.method(), Method::GET | Method::HEAD);
        let encoding =
            if takes_body { ContentEncoding::from_headers(request.headers()) } else { Ok(None) };
        let encoding = encoding.map_err(Failure::unsupported_encoding)?;

        // Reads the body even if nothing uses it, because hyper closes the connection otherwise.
        let body = body::read(encoding, request.body_mut(), &server, caller.id()).await?;
        // The dispatcher only counted the length that a request declares. A body may have none, or
        // be compressed.
        let uncounted_bytes = (body.len() as u64).saturating_sub(request.body().declared_bytes());
        if uncounted_bytes > 0 {
            server.rate_limits.add_bytes(&caller, request.uri().path(), uncounted_bytes);
        }
        let body = if takes_body { body } else { Bytes::new() };

        if request.extensions().get::<TurnAfterBody>().is_some() {
            let _counted = body::counted(body.clone(), server.budget.permit(caller.id()))?;
            let turn = server.turns.add(peer.from, caller.id(), body.len() as u64).await;
            turn.map_err(Unavailable::NotApplied)?;
        }
        if let Some(details) = details {
            details.read(&body);
        }

        let headers = CallHeaders::from_headers(request.headers());
        let hold = hold(headers.hold_ms, server.limits.hold.get())?;
        let idempotency_key = idempotency_key(headers.idempotency_key)?;
        let precondition = precondition::parse_header(headers.if_version)?;
        let query = request.uri().query().map(str::to_owned);
        Ok(Self {
            server,
            hold,
            query,
            parameter,
            body,
            idempotency_key,
            precondition,
            activity,
            caller,
        })
    }
}

/// For the dashboard's files, which read more headers than a [`Call`] has.
impl FromRequest for (HeaderMap, Call) {
    async fn from_request(admitted: AdmittedRequest) -> Result<Self, Failure> {
        let headers = admitted.request.headers().clone();
        Ok((headers, Call::from_request(admitted).await?))
    }
}

impl Call {
    /// Takes the body out of the call. A request that then waits must not keep its body, because it
    /// may be 8 MiB of whitespace that no limit counts any more.
    pub(crate) fn take_body(&mut self) -> Bytes {
        std::mem::take(&mut self.body)
    }

    /// Takes the body out of the call, for a request that keeps it while it waits. Fails if bodies
    /// take too much memory.
    pub(crate) fn take_counted_body(&mut self) -> Result<Bytes, ApiError> {
        body::counted(self.take_body(), self.server.budget.permit(self.caller.id()))
    }

    /// Takes the body of a call that has no query; refuses any query.
    pub(crate) fn body_alone(&mut self) -> Result<Bytes, ApiError> {
        self.no_query()?;
        Ok(self.take_body())
    }

    /// Parses the name in the path. A refusal calls it `field`.
    pub(crate) fn named<T>(
        &self,
        field: &str,
        parse: fn(&str) -> Result<T, InvalidName>,
    ) -> Result<T, ApiError> {
        let encoded = self.parameter.as_deref().unwrap_or_default();
        let name = percent_decoded(encoded)
            .ok_or_else(|| ApiError::invalid(field, "must be percent-encoded UTF-8"))?;
        parse(&name).map_err(|error| ApiError::invalid(field, error))
    }

    /// Refuses a query, by the name of its first parameter. If the parameter were ignored, the
    /// client would believe that it had an effect.
    pub(crate) fn no_query(&self) -> Result<(), ApiError> {
        let Some(query) = self.query.as_deref().filter(|query| !query.is_empty()) else {
            return Ok(());
        };
        let name = query.split(['=', '&']).next().unwrap_or_default();
        Err(ApiError::invalid(name, "is unknown: this call has no query parameters"))
    }

    /// Gives a job its id. The id in the request comes first. Otherwise the id is the caller's key
    /// with the job's index in the request, so that a retry gets the same id. Without a key, the
    /// job gets a new id.
    pub(crate) fn new_job(
        &self,
        mut job: AddRequest,
        index: usize,
        key: Option<&RequestId>,
    ) -> Result<JobToAdd, ApiError> {
        if let Some(run_at_ms) = job.run_at_ms {
            job.check_expiry(run_at_ms.saturating_sub(self.server.handle.wall_ms()))?;
        }

        let id = match (job.work_id.take(), key) {
            (Some(id), _) => id,
            (None, None) => self.fresh_job_id(),
            (None, Some(key)) => JobId::parse(&format!("{key}:{index}")).map_err(|_| {
                ApiError::invalid("request_id", "must be at most 120 characters for this call")
            })?,
        };
        Ok(JobToAdd::new(id, job))
    }

    fn fresh_job_id(&self) -> JobId {
        self.server.handle.with_fresh_id(JobId::parse).expect("a fresh id is a name")
    }

    pub(crate) fn fresh_request_id(&self) -> RequestId {
        self.server.handle.with_fresh_id(RequestId::parse).expect("a fresh id is a name")
    }

    /// The request id in the body (`named`) or in the header, or else a new one.
    pub(crate) fn request_id(&self, named: Option<RequestId>) -> Result<RequestId, ApiError> {
        let given = one_of(named, self.idempotency_key.clone())?;
        Ok(given.unwrap_or_else(|| self.fresh_request_id()))
    }

    /// Proposes an operation under the request id in its body (`named`) or in the header. Without
    /// either, the operation gets a new id: the cluster then recognizes a repetition by a node, but
    /// not by the client.
    pub(crate) async fn operate(
        &self,
        named: Option<RequestId>,
        action: Action,
    ) -> Result<(OperationResult, Rev), Failure> {
        self.operate_as(&self.request_id(named)?, action).await
    }

    /// Proposes an operation under this request id, whatever the header says.
    pub(crate) async fn operate_as(
        &self,
        request_id: &RequestId,
        action: Action,
    ) -> Result<(OperationResult, Rev), Failure> {
        let operation = Operation { request_id: self.stored_request_id(request_id), action };
        let command = match self.precondition {
            Some(expected) if operation.action.record().is_some() => {
                self.require_log_version(Version::TENTH).await?;
                Command::OperateIf(Box::new(operation), expected)
            }
            _ => Command::Operate(operation),
        };

        let outcome = self.submit_one(command).await?;
        accepted(outcome, SingleOrBatch::Alone, present::operated)
    }

    /// Fails unless the cluster has switched to this version of the log or a later one.
    pub(crate) async fn require_log_version(&self, version: Version) -> Result<(), Failure> {
        if self.server.handle.has_log_version(version) {
            return Ok(());
        }
        // Boxed, so that other calls don't carry its state.
        Box::pin(self.wait_for_version(version)).await
    }

    async fn wait_for_version(&self, version: Version) -> Result<(), Failure> {
        let handle = &self.server.handle;
        // This node may be the last to learn that the cluster has switched its version, so it asks
        // for the newest state.
        let deadline = tokio::time::Instant::now() + self.hold;
        let (current_version, waits_for) = loop {
            let view = handle.read(Consistency::Linearizable, self.hold, State::version).await?;
            if view.value >= version.0 {
                return Ok(());
            }

            // If no server blocks the switch, it is in progress.
            let waits_for = handle.log_version().waits_for;
            if waits_for.is_some() || tokio::time::Instant::now() >= deadline {
                break (view.value, waits_for);
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        };

        let waits_for = waits_for.unwrap_or_else(|| "the leader".to_owned());
        // The client may use several servers, so "this node" would be ambiguous.
        let blocker = waits_for.replacen("this node", &handle.status().raft.me.label, 1);
        let error = format!(
            "This call requires version {} of the log, but the cluster still has version {current_version}. The switch waits for {blocker}.",
            version.0
        );
        let error = ApiError::new(Code::NotReady, error).with("retry_after_ms", 1000);
        Err(error.with("waits_for", waits_for).with("log_version", current_version).into())
    }

    /// The command for a completion. Each job of `then` gets an id if it has none.
    pub(crate) fn complete(&self, complete: CompleteRequest) -> Command {
        command::complete(complete, || self.fresh_job_id())
    }

    /// Proposes commands. Returns one outcome for each command, in the same order.
    pub(crate) async fn submit(&self, commands: Vec<Command>) -> Result<Vec<Outcome>, Failure> {
        if commands.is_empty() {
            return Ok(Vec::new());
        }
        if self.precondition.is_some() && !matches!(commands[..], [Command::OperateIf(..)]) {
            return Err(precondition::unsupported().into());
        }
        self.require_log_version(Version::OLDEST_SERVED).await?;

        let commands = self.restrict(commands)?;
        if self.limits().is_some() && commands.iter().any(|command| command.operation().is_some()) {
            self.require_log_version(Version::TENTH).await?;
        }

        let handle = &self.server.handle;
        handle.submit(commands, self.hold).await.map_err(|error| refusal(handle, error))
    }

    /// The revision after these outcomes. Without any outcome it is that of a new read, so that
    /// `rev` respects real time even in a response to an empty request (S12).
    pub(crate) async fn rev_after(&self, outcomes: &[Outcome]) -> Result<Rev, Failure> {
        if let Some(last) = outcomes.last() {
            return Ok(last.rev);
        }
        let read = self.server.handle.read(Consistency::Linearizable, self.hold, |_| ());
        Ok(Box::pin(read).await?.rev)
    }

    /// Proposes one command.
    pub(crate) async fn submit_one(&self, command: Command) -> Result<Outcome, Failure> {
        let outcomes = self.submit(vec![command]).await?;
        Ok(outcomes.into_iter().next().expect("one outcome a command"))
    }

    /// Proposes a command for one job, and responds with its result.
    pub(crate) async fn submit_for_job(
        &self,
        job: JobId,
        command: Command,
    ) -> Result<Reply, Failure> {
        let outcome = self.submit_one(command).await?;
        let body = present::settled(job, outcome)?;
        Ok(Reply::ok(&body).at(body.rev))
    }
}

/// The consistency of a read with this freshness.
pub(crate) fn consistency(freshness: Freshness) -> Consistency {
    match freshness {
        Freshness::Linearizable => Consistency::Linearizable,
        Freshness::Stale => Consistency::Stale,
    }
}

fn hold(header: Option<&HeaderValue>, default_hold: Duration) -> Result<Duration, ApiError> {
    let Some(header) = header else { return Ok(default_hold) };
    let hold_ms = header.to_str().ok().and_then(|text| text.parse().ok());
    let Some(hold_ms) = hold_ms.filter(|hold_ms| *hold_ms <= HOLD_MS_MAX) else {
        let reason = format!("must be an integer from 0 to {HOLD_MS_MAX}");
        return Err(ApiError::invalid("X-Queue-Hold-Ms", reason));
    };
    Ok(Duration::from_millis(hold_ms))
}

fn idempotency_key(header: Option<&HeaderValue>) -> Result<Option<RequestId>, ApiError> {
    let Some(header) = header else { return Ok(None) };
    let given = header.to_str().unwrap_or_default();
    // The header's draft (draft-ietf-httpapi-idempotency-key-header §2.1) puts the key in quotes,
    // and people also send it without. Names can't contain quotes, so both forms mean the same key,
    // even after a client library begins to add quotes.
    let quoted = given.strip_prefix('"').and_then(|key| key.strip_suffix('"'));
    let key = RequestId::parse(quoted.unwrap_or(given));
    key.map(Some).map_err(|error| ApiError::invalid("Idempotency-Key", error))
}

/// The request id from the body or the header. If both have an id, they must agree.
fn one_of(
    named: Option<RequestId>,
    header: Option<RequestId>,
) -> Result<Option<RequestId>, ApiError> {
    if named.is_some() && header.is_some() && named != header {
        let reason = "differs from the header `Idempotency-Key`; send only one of them";
        return Err(ApiError::invalid("request_id", reason));
    }
    Ok(named.or(header))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_has_one_identity() {
        let id = |name: &str| Some(RequestId::parse(name).unwrap());
        assert_eq!(one_of(None, None).unwrap(), None);
        assert_eq!(one_of(id("a"), None).unwrap(), id("a"));
        assert_eq!(one_of(None, id("b")).unwrap(), id("b"));
        assert_eq!(one_of(id("a"), id("a")).unwrap(), id("a"));
        assert_eq!(one_of(id("a"), id("b")).unwrap_err().details["field"], "request_id");
    }

    #[test]
    fn an_idempotency_key_is_the_same_with_and_without_quotes() {
        let key = |value: &'static str| {
            let mut headers = HeaderMap::new();
            headers.insert("idempotency-key", HeaderValue::from_static(value));
            idempotency_key(CallHeaders::from_headers(&headers).idempotency_key)
        };
        assert_eq!(idempotency_key(None).unwrap(), None);
        assert_eq!(key("\"a-1\"").unwrap(), Some(RequestId::parse("a-1").unwrap()));
        assert_eq!(key("\"a-1\"").unwrap(), key("a-1").unwrap());
        for value in ["", "\"", "\"\"", "\"a", "a\"", "\"a\";p=1", "a b"] {
            assert_eq!(key(value).unwrap_err().details["field"], "Idempotency-Key", "{value}");
        }
    }

    fn held(value: &'static str) -> Result<Duration, ApiError> {
        let mut headers = HeaderMap::new();
        headers.insert("x-queue-hold-ms", HeaderValue::from_static(value));
        hold(CallHeaders::from_headers(&headers).hold_ms, Duration::from_secs(5))
    }

    #[test]
    fn a_hold_is_the_servers_unless_asked_and_at_most_a_minute() {
        let servers = Duration::from_millis(7);
        assert_eq!(hold(None, servers).unwrap(), servers);
        assert_eq!(held("250").unwrap(), Duration::from_millis(250));
        for value in ["60001", "-1", "5s", ""] {
            assert_eq!(held(value).unwrap_err().details["field"], "X-Queue-Hold-Ms");
        }
    }
}
