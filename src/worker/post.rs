//! Posts a job to a URL. Knows whether any of the job was sent, because only then does its attempt count.

use std::{
    convert::Infallible,
    error::Error,
    fmt, iter,
    net::IpAddr,
    pin::Pin,
    sync::{Arc, Mutex},
    task::{Context, Poll},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::{
    HeaderMap, Request, Uri,
    body::{Body, Frame},
    header::{CONTENT_LENGTH, CONTENT_TYPE, USER_AGENT},
};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::{
    client::legacy::{
        Client,
        connect::{HttpConnector, proxy::Tunnel},
    },
    rt::{TokioExecutor, TokioTimer},
};
use quorate_client::address;
use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};
use tokio_rustls::rustls::{ClientConfig, RootCertStore, crypto};
use wire::GrantedWork;

use super::{
    local_failure::LocalFailure,
    proxy::Proxy,
    reply::{EndpointReply, PostOutcome},
    secrets::Secrets,
    signature::Signer,
};

/// The most time for DNS, TCP and TLS together.
const CONNECT_MAX: Duration = Duration::from_secs(10);
/// How long an unused connection is kept. A request that crosses the endpoint's close costs an attempt, because the
/// endpoint may have read it. So this is shorter than web servers wait: Gunicorn 2 s, Node and Uvicorn 5 s.
const IDLE_MAX: Duration = Duration::from_secs(1);

/// The URL of an endpoint. Shows only its scheme, host and port, because a path or a query may be secret.
#[derive(Clone)]
pub struct Url {
    uri: Uri,
    origin: String,
}

impl Url {
    /// Reads an `http` or `https` URL.
    ///
    /// # Errors
    /// A sentence fragment that doesn't show the text.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        let uri = text.parse::<Uri>().ok();
        let parts = uri.as_ref().and_then(|uri| Some((uri, uri.scheme_str()?, uri.authority()?)));
        let Some((uri, scheme @ ("http" | "https"), authority)) = parts else {
            return Err("must be a URL such as https://example.org/jobs, without spaces");
        };
        if authority.as_str().contains('@') {
            return Err(
                "can't have a user or a password: send them with --post-header 'Authorization: @FILE'",
            );
        }
        let origin = address::base_url(&format!("{scheme}://{authority}"));
        let origin = origin.map_err(|_| "must have a host, and a port from 1 to 65535 or none")?;
        Ok(Self { uri: uri.clone(), origin })
    }

    /// The parts that an endpoint's error may repeat, and that are long enough to be secret: the path and the query from 8
    /// bytes on, and their words from 16.
    pub fn secrets(&self) -> Vec<String> {
        let parts = [self.uri.path(), self.uri.query().unwrap_or_default()];
        let words = parts.iter().flat_map(|part| part.split(['/', '&', '=']));
        let long = parts.into_iter().filter(|part| part.len() >= 8);
        long.chain(words.filter(|word| word.len() >= 16)).map(str::to_owned).collect()
    }

    /// Whether the host is this machine: `localhost` or a loopback address.
    pub fn is_loopback(&self) -> bool {
        let host = self.uri.host().unwrap_or_default().trim_matches(['[', ']']);
        host.eq_ignore_ascii_case("localhost")
            || host.parse::<IpAddr>().is_ok_and(|address| address.to_canonical().is_loopback())
    }

    /// Spells out port 80, because a tunnel assumes 443.
    fn with_http_port(self) -> Self {
        if self.uri.scheme_str() != Some("http") || self.uri.port().is_some() {
            return self;
        }
        let (host, path) = (self.uri.host().unwrap_or_default(), self.uri.path());
        let query = self.uri.query().map(|query| format!("?{query}")).unwrap_or_default();
        let uri = format!("http://{host}:80{path}{query}").parse().unwrap_or(self.uri);
        Self { uri, origin: self.origin }
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.origin)
    }
}

impl fmt::Debug for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.origin)
    }
}

/// How jobs are posted.
#[derive(Debug, Clone, Default)]
pub struct PostOptions {
    /// Signs the requests.
    pub signer: Option<Signer>,
    /// How long the endpoint may take from the start of a request to the end of its reply.
    pub timeout: Duration,
    /// Further headers. They replace the default ones of the same names.
    pub headers: HeaderMap,
    /// The statuses that trip the circuit breaker.
    pub breaker_statuses: Vec<u16>,
    /// Whether requests have the ids and results of the job's dependencies.
    pub has_dependencies: bool,
    /// The proxy that all requests go through.
    pub proxy: Option<Proxy>,
}

/// A web application that does jobs. Clones share their connections. It knows neither the access token nor the
/// cluster's CA.
#[derive(Debug, Clone)]
pub struct Endpoint {
    url: Url,
    pub(super) options: PostOptions,
    http: HttpClient,
}

#[derive(Debug, Clone)]
enum HttpClient {
    Direct(Box<Client<HttpsConnector<HttpConnector>, TakeOnceBody>>),
    Proxied(Box<Client<HttpsConnector<Tunnel<HttpConnector>>, TakeOnceBody>>),
}

impl Endpoint {
    /// Creates an endpoint without connecting to it. Over HTTPS, it trusts the CAs of the operating system.
    ///
    /// # Errors
    /// A sentence fragment, if the URL requires CAs and this machine has none.
    pub fn new(url: Url, options: PostOptions) -> Result<Self, &'static str> {
        let mut roots = RootCertStore::empty();
        if url.uri.scheme_str() == Some("https") {
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
            if roots.is_empty() {
                return Err(
                    "uses HTTPS, but this machine trusts no CA: install ca-certificates, or set SSL_CERT_FILE to a file with \
                     the CA's certificate",
                );
            }
        }
        let mut tcp = HttpConnector::new();
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(CONNECT_MAX));
        tcp.enforce_http(false);
        let https =
            HttpsConnectorBuilder::new().with_tls_config(tls(roots)).https_or_http().enable_http1();
        let mut builder = Client::builder(TokioExecutor::new());
        builder.pool_timer(TokioTimer::new()).pool_idle_timeout(IDLE_MAX);
        let (url, http) = if let Some(proxy) = &options.proxy {
            let client = builder.build(https.wrap_connector(proxy.tunnel(tcp)));
            (url.with_http_port(), HttpClient::Proxied(Box::new(client)))
        } else {
            (url, HttpClient::Direct(Box::new(builder.build(https.wrap_connector(tcp)))))
        };
        Ok(Self { url, options, http })
    }

    /// How long a request waits for its connection.
    pub(super) fn connect_timeout(&self) -> Duration {
        self.options.timeout.min(CONNECT_MAX)
    }

    /// Posts a job. Dropping the future closes its connection.
    ///
    /// # Errors
    /// A local failure, if the endpoint can't be reached. The job wasn't sent then, and never will be.
    pub(super) async fn post(
        &self,
        request: Request<TakeOnceBody>,
        secrets: &Secrets,
    ) -> Result<PostOutcome, LocalFailure> {
        let (parcel, mut reply) = (request.body().clone(), None);
        let problem = tokio::select! {
            biased;
            exchanged = self.exchange(request, &mut reply) => exchanged.err(),
            problem = self.wait_until_overdue(&parcel) => Some(problem),
        };
        match (reply, problem) {
            (None, Some(problem)) if parcel.take().is_some() => {
                let proxy =
                    self.options.proxy.as_ref().map(|proxy| format!(" through the proxy {proxy}"));
                let (url, proxy) = (&self.url, proxy.unwrap_or_default());
                Err(LocalFailure::from_endpoint(format!("cannot reach {url}{proxy}: {problem}")))
            }
            (None, Some(problem)) if !self.options.breaker_statuses.is_empty() => {
                Ok(PostOutcome::NoResponse(problem))
            }
            // A success counts only when it is whole, or else the job would lose its result.
            (Some(reply), problem) if problem.is_none() || !reply.is_success() => {
                Ok(reply.outcome(SystemTime::now(), &self.options.breaker_statuses, secrets))
            }
            (_, problem) => Ok(PostOutcome::Unclear(problem.unwrap_or_default())),
        }
    }

    /// The request that posts a job.
    pub(super) fn request(&self, work: &GrantedWork) -> Request<TakeOnceBody> {
        let body = serde_json::to_vec(work).expect("a job is JSON");
        // A dot separates the parts that are signed.
        let id = work.work_id.as_str().replace('.', "~");
        let timestamp = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let mut request = Request::post(self.url.uri.clone())
            .header(CONTENT_TYPE, "application/json")
            .header(CONTENT_LENGTH, body.len())
            .header(USER_AGENT, concat!("quorate/", env!("CARGO_PKG_VERSION")))
            .header("webhook-id", &id)
            .header("webhook-timestamp", timestamp);
        if let Some(signer) = &self.options.signer {
            request = request.header("webhook-signature", signer.sign(&id, timestamp, &body));
        }
        if let Some(headers) = request.headers_mut() {
            headers.extend(self.options.headers.clone());
        }
        request
            .body(TakeOnceBody::new(body.into()))
            .expect("the URL was checked, and ids are ASCII")
    }

    /// Sends a request, and reads its reply into `reply`. If a kept connection was closed before the request began, the
    /// client takes another.
    async fn exchange(
        &self,
        request: Request<TakeOnceBody>,
        reply: &mut Option<EndpointReply>,
    ) -> Result<(), String> {
        let response = match &self.http {
            HttpClient::Direct(client) => client.request(request),
            HttpClient::Proxied(client) => client.request(request),
        };
        let response = response.await.map_err(|error| problem(&error))?;
        let (head, mut body) = response.into_parts();
        let reply = reply.insert(EndpointReply::new(head.status, head.headers));
        while reply.has_space()
            && let Some(frame) = body.frame().await
        {
            if let Some(piece) = frame.map_err(|error| problem(&error))?.data_ref() {
                reply.take(piece);
            }
        }
        Ok(())
    }

    /// Waits until the connection or the reply is overdue, and says which.
    async fn wait_until_overdue(&self, parcel: &TakeOnceBody) -> String {
        let time_limit = self.connect_timeout();
        if timeout(time_limit, parcel.taken.notified()).await.is_err() {
            return format!("timeout: no connection within {time_limit:?}");
        }
        sleep(self.options.timeout).await;
        format!("timeout: no complete reply within {:?}", self.options.timeout)
    }
}

#[expect(deprecated, reason = "aws-lc-rs makes the build much larger")]
fn tls(roots: RootCertStore) -> ClientConfig {
    ClientConfig::builder_with_provider(Arc::new(crypto::ring::default_provider()))
        .with_safe_default_protocol_versions()
        .expect("`ring` supports both versions")
        .with_root_certificates(roots)
        .with_no_client_auth()
}

/// The first cause of an error, with the fix where it isn't obvious.
fn problem(error: &(dyn Error + 'static)) -> String {
    let causes = iter::successors(Some(error), |&cause| cause.source());
    let cause = causes.last().unwrap_or(error).to_string();
    if cause.contains("UnknownIssuer") {
        "its certificate isn't from a trusted CA; set SSL_CERT_FILE to a file with the CA's certificate".to_owned()
    } else if cause.contains("InvalidContentType") {
        "it doesn't speak HTTPS".to_owned()
    } else if cause.contains("proxy authorization required") {
        "the proxy requires a valid user and password in --post-proxy".to_owned()
    } else if cause == "tunnel error: unsuccessful" {
        "the proxy can't reach it, or doesn't allow CONNECT to its host and port".to_owned()
    } else {
        cause
    }
}

/// The body of a request. Only one of its clones gets the bytes: either the connection, which sends them, or the worker,
/// which then knows that they are never sent.
#[derive(Debug, Clone)]
pub(super) struct TakeOnceBody {
    bytes: Arc<Mutex<Option<Bytes>>>,
    taken: Arc<Notify>,
}

impl TakeOnceBody {
    fn new(bytes: Bytes) -> Self {
        Self { bytes: Arc::new(Mutex::new(Some(bytes))), taken: Arc::default() }
    }

    pub(super) fn is_taken(&self) -> bool {
        self.bytes.lock().expect("nothing panics while it is locked").is_none()
    }

    pub(super) fn take(&self) -> Option<Bytes> {
        self.taken.notify_one();
        self.bytes.lock().expect("nothing panics while it is locked").take()
    }
}

impl Body for TakeOnceBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        Poll::Ready(self.take().map(|bytes| Ok(Frame::data(bytes))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tunnel_to_an_http_url_goes_to_port_80() {
        for (given, sent) in [
            ("http://localhost/jobs?key=1", "http://localhost:80/jobs?key=1"),
            ("http://[::1]", "http://[::1]:80/"),
            ("http://localhost:3000/jobs", "http://localhost:3000/jobs"),
            ("https://localhost/jobs", "https://localhost/jobs"),
        ] {
            assert_eq!(Url::parse(given).unwrap().with_http_port().uri.to_string(), sent);
        }
    }

    #[test]
    fn only_localhost_and_loopback_addresses_are_this_machine() {
        for (host, is_loopback) in [
            ("localhost", true),
            ("LOCALHOST:3000", true),
            ("127.0.0.2", true),
            ("[::1]:3000", true),
            ("[::ffff:127.0.0.1]", true),
            ("0.0.0.0", false),
            ("localhost.invalid", false),
            ("127.0.0.1.invalid", false),
        ] {
            let url = Url::parse(&format!("http://{host}/jobs?key=1")).unwrap();
            assert_eq!(
                (url.is_loopback(), url.to_string()),
                (is_loopback, format!("http://{host}"))
            );
        }
    }
}
