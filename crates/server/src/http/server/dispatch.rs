//! Dispatches requests: the checks that every request passes, and the headers that every response
//! gets.

use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
};

use hyper::{
    HeaderMap, Method, Request, Uri, Version,
    body::{Body as _, Incoming},
    header::{AUTHORIZATION, CONNECTION, HeaderName, HeaderValue, ORIGIN},
};
use state::TokenRecord;
use tokio::time::Instant;
use wire::{ApiError, Code, percent_decoded};

use super::{
    audit_guard::AuditGuard,
    auth::check,
    last_token::LastToken,
    signature::signer,
    slots::{SlotKind, is_probe},
};
use crate::{
    http::{
        api::{RouteMatch, Router},
        call::{AdmittedRequest, AuditPolicy, RequestBody, Route, TurnAfterBody},
        connection::{
            Activity, ConnectionAddresses, TrackedBody, host, is_passed_on, without_port,
        },
        reply::{self, Failure, Response, X_QUEUE_REV},
        shared::{Caller, ServerState},
        sqs::{self, SdkAttempt, SqsRouter},
    },
    node::{CallerId, Handle, Unavailable},
};

const X_QUEUE_NODE: HeaderName = HeaderName::from_static("x-queue-node");
const X_QUEUE_CLUSTER: HeaderName = HeaderName::from_static("x-queue-cluster");
const X_QUEUE_LEADER: HeaderName = HeaderName::from_static("x-queue-leader");
const X_AMZN_REQUEST_ID: HeaderName = HeaderName::from_static("x-amzn-requestid");
const X_REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");

/// The writes that return saved values or lists of jobs, and return them again when they are
/// repeated.
const WRITES_WITH_STORED_DATA: [&str; 4] =
    ["/work/save", "/work/wait", "/work/retry", "/work/bulk"];
/// Replacing a response up to this size with an error would save too little memory.
const SHORT_RESPONSE_BYTES: usize = 2 << 10;

/// The connection over which a request has come.
pub(super) struct Connection {
    pub(super) activity: Arc<Activity>,
    pub(super) peer: ConnectionAddresses,
    pub(super) slot: Arc<SlotKind>,
    pub(super) last_token: LastToken,
}

/// Checks each request, routes it to its handler, and adds the common headers to the response.
#[derive(Debug)]
pub(super) struct Dispatcher {
    pub(super) server: Arc<ServerState>,
    /// This node's name.
    node: HeaderValue,
    /// The id of its cluster, once it has one.
    cluster: OnceLock<HeaderValue>,
    router: Router,
    sqs_router: SqsRouter,
    is_closing: AtomicBool,
}

impl Dispatcher {
    pub(super) fn new(server: ServerState) -> Self {
        let node = text(&server.handle.status().raft.me.label);
        Self {
            server: server.into_shared(),
            node,
            cluster: OnceLock::new(),
            router: Router::new(),
            sqs_router: SqsRouter::new(),
            is_closing: AtomicBool::new(false),
        }
    }

    /// Makes each further response over HTTP/1 the last of its connection, as its header
    /// `Connection` then says.
    pub(super) fn close(&self) {
        self.is_closing.store(true, Ordering::Relaxed);
    }

    /// Ends all long polls.
    pub(super) fn end_waits(&self) {
        self.server.handle.end_waits();
    }

    /// Boxes a request. It passes through several futures, and each would otherwise reserve space
    /// for it and copy it.
    pub(super) fn boxed(&self, request: Request<Incoming>) -> Box<Request<RequestBody>> {
        let version = request.version();
        Box::new(request.map(|body| RequestBody::new(body, version, &self.server.limits)))
    }

    /// Handles one request of a connection. Never fails: an error becomes a response, too.
    pub(super) async fn respond(
        &self,
        connection: &Connection,
        mut request: Box<Request<RequestBody>>,
    ) -> hyper::Response<TrackedBody> {
        let Connection { activity, slot, last_token, .. } = connection;
        let method = request.method().clone();
        let version = request.version();
        let request_bytes = request.body().declared_bytes();
        let arrived_at = Instant::now();
        let mut is_last = slot.reserved().is_some();
        let is_probe = is_probe(&request);
        let mut in_flight = activity.begin(version);
        let id = request_id(request.headers(), &self.server.handle);
        let from = connection.peer.from;
        let peer = client_addresses(connection.peer, request.headers());
        let sqs_route = self.sqs_router.find(&method, request.headers());
        let sdk_attempt = sqs_route.and_then(|_| SdkAttempt::from_headers(request.headers()));
        let refuse = |failure: Failure| {
            Box::new(if sqs_route.is_some() { sqs::refusal(failure) } else { failure.into() })
        };

        // Admit the request: check its head, route it, authorize it, and wait for its turn.
        let mut signed_by = None;
        let admission = async {
            check_head(&request, &self.server, is_last && !is_probe)
                .map_err(|error| refuse(error.into()))?;
            if sqs_route.is_some_and(|route| !route.scopes.is_empty()) {
                // Boxed, so that other calls don't carry its state.
                signed_by =
                    Box::pin(signer(&self.server, peer, &mut request)).await.map_err(refuse)?;
            }

            let found = self.route(sqs_route, &mut request).await?;
            let token = signed_by.clone();
            let caller = self.authorize(peer, found.route, &request, token, last_token);
            let caller = caller.await.map_err(refuse)?;
            is_last |= !slot.identify(caller.id());
            if is_last && !is_probe {
                return Err(refuse(self.server.connection_limit.refusal_of_caller().into()));
            }

            if found.route.takes_turns && version >= Version::HTTP_2 {
                request.extensions_mut().insert(TurnAfterBody);
            } else if found.route.takes_turns {
                let turn = self.server.turns.add(from, caller.id(), request_bytes).await;
                turn.map_err(|reason| refuse(Unavailable::NotApplied(reason).into()))?;
            }
            Ok((found, caller))
        };
        let admission = admission.await;

        let origin = (from, sqs_route.map(|route| route.path), signed_by.as_deref());
        let known_caller = admission.as_ref().ok().map(|(_, caller)| caller.clone());
        if let Ok((found, caller)) = &admission
            && let Some(credentials) = caller.credentials
            && !revokes_itself(found, caller)
        {
            in_flight.uses(credentials);
        }

        // Run the handler, or audit the refusal.
        let (route, mut response) = match admission {
            Ok((RouteMatch { route, parameter }, caller)) => {
                let server = Arc::clone(&self.server);
                let activity = Arc::clone(activity);
                let audit = route.audited.map(|policy| {
                    AuditGuard::begin(&server, &request, origin, policy).set_caller(&caller)
                });
                let details = audit.as_ref().map(AuditGuard::details);
                let admitted =
                    AdmittedRequest { request, parameter, server, activity, peer, caller, details };
                let response = route.handler.respond(admitted).await;
                if let Some(audit) = audit {
                    audit.end(&response);
                }
                (Some(route), response)
            }
            Err(refusal) => {
                AuditGuard::begin(&self.server, &request, origin, AuditPolicy::Refusals)
                    .end(&refusal);
                // An unread body makes hyper close the connection, so the response must say so.
                if !is_last && version < Version::HTTP_2 {
                    is_last = !Box::pin(RequestBody::discard(&mut request)).await;
                }
                (None, *refusal)
            }
        };

        let path = route.map_or("none", |route| route.path);
        if response.body().size_hint().exact().is_none() {
            activity.pass_end();
        }
        if method == Method::HEAD {
            response = reply::without_body(response);
        }

        // Count the response against the memory limit and the rate limit, and in the metrics.
        let caller_id = known_caller.as_ref().map_or(CallerId::UNVERIFIED, Caller::id);
        if let Err(over_capacity) = in_flight.on_response_ready(caller_id, whole_bytes(&response))
            && let Some(error) = replacement(&method, path, &response, over_capacity)
        {
            response = *refuse(error.into());
            _ = in_flight.on_response_ready(caller_id, whole_bytes(&response));
        }
        if let Some(caller) = &known_caller {
            self.server.rate_limits.add_bytes(caller, path, whole_bytes(&response) as u64);
        }
        self.record_response(&method, route, &response, arrived_at);

        self.announce_close(&mut response, version, is_last);
        if sqs_route.is_some() {
            stamp_sqs(&mut response, id.clone(), sdk_attempt);
        }
        self.stamp(response.headers_mut(), id);
        TrackedBody::wrap(response, in_flight)
    }

    fn record_response(
        &self,
        method: &Method,
        route: Option<&Route>,
        response: &Response,
        arrived_at: Instant,
    ) {
        let path = route.map_or("none", |route| route.path);
        let successes = route.filter(|route| route.method == method).map(|route| &route.successes);
        let elapsed = arrived_at.elapsed();
        self.server.http_metrics.record_response(method, path, successes, response, elapsed);
    }

    /// The route of a request. A call in the XML protocol of SQS may have no header that shows it.
    async fn route<'router>(
        &'router self,
        sqs_route: Option<&'router Route>,
        request: &mut Request<RequestBody>,
    ) -> Result<RouteMatch<'router>, Box<Response>> {
        let to_match = |route| RouteMatch { route, parameter: None };
        if let Some(route) = sqs_route {
            return Ok(to_match(route));
        }

        let found = self.router.find(request.method(), request.uri().path());
        if found.is_ok() && request.uri().path() != "/" {
            return found;
        }

        // The XML protocol names its action in the query, or in a form in the body.
        let query = request.uri().query().unwrap_or_default();
        let mut xml_route = self.sqs_router.find_xml(query.as_bytes());
        if xml_route.is_none() && SqsRouter::may_have_form(request) {
            let form = Box::pin(RequestBody::read_ahead(request, &self.server)).await;
            let form = form.map_err(|failure| Box::new(failure.into()))?;
            xml_route = self.sqs_router.find_xml(&form);
        }
        xml_route.map_or(found, |route| Ok(to_match(route)))
    }

    /// Checks that the caller may make this call now.
    async fn authorize(
        &self,
        peer: ConnectionAddresses,
        route: &Route,
        request: &Request<RequestBody>,
        signer: Option<Arc<TokenRecord>>,
        last_token: &LastToken,
    ) -> Result<Caller, Failure> {
        let server = &self.server;
        let headers = request.headers();
        let caller = check(server, peer, route, headers, signer, last_token).await?;
        server.rate_limits.take(&caller, route.path, request.body().declared_bytes())?;

        // Only a server with the cluster key can take part in closing the cluster.
        if server.tls.is_some() && !route.scopes.is_empty() {
            // SDKs for SQS sign with a dummy key, too.
            let is_token =
                |header: &HeaderValue| !header.as_bytes().starts_with(tls::AWS_SCHEME.as_bytes());
            let has_token =
                caller.name().is_some() || headers.get(AUTHORIZATION).is_some_and(is_token);
            server.handle.record_caller(peer.from, has_token, peer.is_encrypted);
        }
        Ok(caller)
    }

    /// Adds `Connection: close` if the connection ends after this response. HTTP/2 uses a frame
    /// instead.
    fn announce_close(&self, response: &mut Response, version: Version, is_last: bool) {
        if version < Version::HTTP_2 && (is_last || self.is_closing.load(Ordering::Relaxed)) {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
    }

    fn stamp(&self, headers: &mut HeaderMap, request_id: HeaderValue) {
        let handle = &self.server.handle;
        headers.insert(X_REQUEST_ID, request_id);
        headers.insert(X_QUEUE_LEADER, handle.with_leader(text).unwrap_or_else(|| text("")));
        headers.entry(X_QUEUE_REV).or_insert_with(|| handle.rev().0.into());
        headers.insert(X_QUEUE_NODE, self.node.clone());
        headers.insert(X_QUEUE_CLUSTER, self.cluster());
    }

    fn cluster(&self) -> HeaderValue {
        self.cluster.get().cloned().unwrap_or_else(|| match self.server.handle.cluster_id() {
            0 => HeaderValue::from_static(""),
            id => self.cluster.get_or_init(|| text(&format!("{id:016x}"))).clone(),
        })
    }
}

/// Adds the headers that SDKs for SQS read.
fn stamp_sqs(response: &mut Response, request_id: HeaderValue, attempt: Option<SdkAttempt>) {
    response.headers_mut().insert(X_AMZN_REQUEST_ID, request_id);
    if let Some(attempt) = attempt {
        attempt.extend_pause(response);
    }
}

/// Whether a call revokes its own token. It must get its response, although the token's other calls
/// are cut.
fn revokes_itself(found: &RouteMatch<'_>, caller: &Caller) -> bool {
    let is_own = |encoded: &String| {
        caller
            .name()
            .is_some_and(|own| percent_decoded(encoded).is_some_and(|name| name == own.as_str()))
    };
    found.route.path == "/tokens/{name}" && found.parameter.as_ref().is_some_and(is_own)
}

/// The error to send instead of a response for which there is no memory. Calls that grant jobs
/// check the limit beforehand, and the responses of other writes are in proportion to their
/// requests.
fn replacement(
    method: &Method,
    route: &str,
    response: &Response,
    over_capacity: ApiError,
) -> Option<ApiError> {
    if method == Method::GET || sqs::only_reads(route) {
        return Some(over_capacity);
    }
    if !WRITES_WITH_STORED_DATA.contains(&route) || whole_bytes(response) <= SHORT_RESPONSE_BYTES {
        return None;
    }

    let error = "This may have been applied, but the node is still sending too many large responses. Retry with the \
                 same `request_id` or token.";
    Some(ApiError::new(Code::OutcomeUnknown, error).with("retry_after_ms", 1000))
}

/// The bytes that a response's body takes; 0 for a stream, which only holds one piece at a time.
fn whole_bytes(response: &Response) -> usize {
    let bytes = response.body().size_hint().exact().unwrap_or(0);
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

/// Checks the connection limit, the size of the request's head, and its `Host` and `Origin`.
fn check_head<B>(
    request: &Request<B>,
    server: &ServerState,
    is_over_limit: bool,
) -> Result<(), ApiError> {
    if is_over_limit {
        return Err(server.connection_limit.refusal());
    }

    let bytes = head_bytes(request.uri(), request.headers());
    if bytes > server.limits.header_bytes_max {
        let bytes_max = server.limits.header_bytes_max;
        let error = format!(
            "The request's URL and headers are {bytes} bytes; the most is {bytes_max}. Remove large headers, such as cookies."
        );
        let error = ApiError::new(Code::PayloadTooLarge, error);
        return Err(error.with("field", "header").with("bytes_max", bytes_max));
    }

    let host = host(request.uri(), request.headers())?;
    check_host(host, server.bound, &server.host_names)?;
    check_origin(request.headers(), host, &server.host_names)
}

/// The size of a request's head over HTTP/1.1: each header with its colon, space and line end.
fn head_bytes(uri: &Uri, headers: &HeaderMap) -> usize {
    let headers = headers.iter().map(|(name, value)| name.as_str().len() + value.len() + 4);
    headers.sum::<usize>() + uri.path().len() + uri.query().map_or(0, str::len)
}

/// Refuses unknown host names on a node that listens on loopback. The owner of another site can
/// point its name to 127.0.0.1 (DNS rebinding), and that site's scripts then count as same-origin
/// here. `Host` still has the name under which the page was loaded.
fn check_host(host: Option<&str>, bound: SocketAddr, names: &[String]) -> Result<(), ApiError> {
    let Some(host) = host else { return Ok(()) };
    if !bound.ip().is_loopback() {
        return Ok(());
    }

    let name = without_port(host);
    let is_own_name =
        ["127.0.0.1", "localhost", "[::1]"].iter().any(|local| local.eq_ignore_ascii_case(name))
            || name.trim_matches(['[', ']']).parse() == Ok(bound.ip())
            || is_among(names, name);
    if is_own_name {
        return Ok(());
    }
    let error = format!(
        "This node accepts the host names localhost and {}, not {name:?}. If a proxy uses that name, add it to the \
         node's --host-names (host_names).",
        bound.ip()
    );
    Err(ApiError::new(Code::Forbidden, error).with("field", "Host"))
}

/// The address of the client. A request forwarded by a local proxy doesn't count as local, although
/// its connection is.
fn client_addresses(peer: ConnectionAddresses, headers: &HeaderMap) -> ConnectionAddresses {
    if is_passed_on(headers) {
        ConnectionAddresses { from: Ipv4Addr::UNSPECIFIED.into(), ..peer }
    } else {
        peer
    }
}

/// Whether the operator listed this host as a name of the node. Ignores a final dot.
fn is_among(names: &[String], host: &str) -> bool {
    let host = host.trim_matches(['[', ']']).trim_end_matches('.');
    names.iter().any(|name| name.trim_matches(['[', ']']).eq_ignore_ascii_case(host))
}

/// Refuses requests from web pages of other origins. Browsers name the page's origin in every
/// cross-origin request, and this API offers no CORS. A proxy may leave out the port in `Host`, or
/// send another host, so pages under any of the node's names are allowed.
fn check_origin(headers: &HeaderMap, host: Option<&str>, names: &[String]) -> Result<(), ApiError> {
    let Some(origin) = headers.get(ORIGIN) else { return Ok(()) };
    let origin = origin.to_str().unwrap_or_default();
    let authority = origin.strip_prefix("http://").or(origin.strip_prefix("https://"));
    let is_own = |authority| Some(authority) == host || is_among(names, without_port(authority));
    if authority.is_some_and(is_own) {
        return Ok(());
    }

    let error = "Web pages of other sites can't call this node. If this is the node's own page behind a proxy, add the \
                 page's host name to the node's --host-names (host_names).";
    Err(ApiError::new(Code::Forbidden, error).with("field", "Origin"))
}

/// The client's own id for the request if it is safe to print, else a new id.
fn request_id(headers: &HeaderMap, handle: &Handle) -> HeaderValue {
    let given = headers.get(X_REQUEST_ID).filter(|id| {
        (1..=128).contains(&id.len()) && id.as_bytes().iter().all(u8::is_ascii_graphic)
    });
    given.cloned().unwrap_or_else(|| handle.with_fresh_id(text))
}

fn text(text: &str) -> HeaderValue {
    HeaderValue::from_str(text).unwrap_or(HeaderValue::from_static(""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loopback_node_answers_only_to_its_own_names() {
        let bound = "127.0.0.2:8770".parse().unwrap();
        for host in
            ["localhost", "LOCALHOST:8770", "127.0.0.1:1", "[::1]:8770", "[::1]", "127.0.0.2"]
        {
            assert!(check_host(Some(host), bound, &[]).is_ok(), "{host}");
        }
        assert!(check_host(None, bound, &[]).is_ok());
        for host in ["evil.example", "localhost.evil.example:8770", "127.0.0.3", "", "10.0.0.1:80"]
        {
            let refused = check_host(Some(host), bound, &[]).unwrap_err();
            assert_eq!(refused.code, Code::Forbidden, "{host}");
            assert!(refused.error.contains("--host-names"), "{}", refused.error);
        }
        assert!(check_host(Some("queue.example"), "0.0.0.0:8770".parse().unwrap(), &[]).is_ok());
    }

    // Situation: a proxy in front of a node on loopback forwards the name that the client used,
    // with or without a port, or sends the address that it connects to. Claim: the node answers to
    // its configured names, its own page included, and to no others.
    #[test]
    fn a_node_behind_a_proxy_answers_to_the_names_that_it_was_given() {
        let names = ["queue.example.org".to_owned(), "203.0.113.5".to_owned()];
        let bound = "127.0.0.1:8770".parse().unwrap();
        for host in
            ["queue.example.org", "Queue.Example.Org:8443", "queue.example.org.", "203.0.113.5:80"]
        {
            assert!(check_host(Some(host), bound, &names).is_ok(), "{host}");
        }
        for host in ["example.org", "evil.queue.example.org", "queue.example.org.evil.example"] {
            assert!(check_host(Some(host), bound, &names).is_err(), "{host}");
        }
        let check = |origin: &'static str| {
            let mut headers = HeaderMap::new();
            headers.insert(ORIGIN, HeaderValue::from_static(origin));
            check_origin(&headers, Some("127.0.0.1:8770"), &names)
        };
        for origin in ["https://queue.example.org", "https://queue.example.org:8443"] {
            assert!(check(origin).is_ok(), "{origin}");
        }
        for origin in ["https://evil.example", "https://queue.example.org.evil.example", "null"] {
            assert!(check(origin).unwrap_err().error.contains("--host-names"), "{origin}");
        }
    }

    #[test]
    fn only_a_page_of_this_origin_is_answered() {
        let check = |origin: &'static str| {
            let mut headers = HeaderMap::new();
            headers.insert(ORIGIN, HeaderValue::from_static(origin));
            check_origin(&headers, Some("localhost:8770"), &[])
        };
        assert!(check("http://localhost:8770").is_ok());
        for origin in ["null", "http://localhost:3000", "http://evil.example", "file://", ""] {
            assert_eq!(check(origin).unwrap_err().code, Code::Forbidden, "{origin}");
        }
        assert!(check_origin(&HeaderMap::new(), None, &[]).is_ok());
    }
}
