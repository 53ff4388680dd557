//! The replies and failures that handlers return, and their HTTP responses.

use std::{io, sync::Arc};

use bytes::Bytes;
use http_body_util::{BodyExt as _, Either};
use hyper::{
    HeaderMap, StatusCode,
    body::Body as _,
    header::{
        ACCEPT_ENCODING, CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, HeaderName, HeaderValue,
        RETRY_AFTER, WWW_AUTHENTICATE,
    },
};
use serde::Serialize;
use state::{RecordVersion, Rev};
use wire::{ApiError, Code, Freshness};

use super::encoding::SUPPORTED;
use crate::http::connection::{Activity, Body, FullBody, UndeliveredJobs};

pub(crate) const X_QUEUE_REV: HeaderName = HeaderName::from_static("x-queue-rev");
const X_SHOULD_RETRY: HeaderName = HeaderName::from_static("x-should-retry");
const X_QUEUE_CONSISTENCY: HeaderName = HeaderName::from_static("x-queue-consistency");
const X_QUEUE_VERSION: HeaderName = HeaderName::from_static("x-queue-version");
const JSON: &str = "application/json";
/// A response gets this many headers here and in the dispatcher. Its buffer has room for a job with a short payload, bytes.
const HEADER_COUNT: usize = 8;
const JSON_CAPACITY: usize = 640;

/// The HTTP response that hyper sends.
pub(crate) type Response = hyper::Response<Body>;

/// A successful reply: its JSON, and the revision at which it was applied or read.
#[derive(Debug)]
pub(crate) struct Reply {
    status: StatusCode,
    json: Vec<u8>,
    rev: Option<Rev>,
    freshness: Freshness,
    version: Option<RecordVersion>,
    delivery: Option<(Arc<Activity>, UndeliveredJobs)>,
}

impl Reply {
    /// A response with status 200 and this body as JSON.
    pub(crate) fn ok(body: &impl Serialize) -> Self {
        let mut json = Vec::with_capacity(JSON_CAPACITY);
        serde_json::to_writer(&mut json, body).expect("a response has string keys and serializes");
        Self {
            status: StatusCode::OK,
            json,
            rev: None,
            freshness: Freshness::Linearizable,
            version: None,
            delivery: None,
        }
    }

    /// Names the version of the job, queue or schedule that the reply shows.
    pub(crate) fn with_version(self, version: Option<RecordVersion>) -> Self {
        Self { version, ..self }
    }

    pub(crate) fn at(self, rev: Rev) -> Self {
        Self { rev: Some(rev), ..self }
    }

    pub(crate) fn with_status(self, status: StatusCode) -> Self {
        Self { status, ..self }
    }

    pub(crate) fn seen(self, freshness: Freshness) -> Self {
        Self { freshness, ..self }
    }

    /// Releases these granted jobs if the response doesn't reach the kernel.
    pub(crate) fn delivering(self, activity: Arc<Activity>, grants: UndeliveredJobs) -> Self {
        Self { delivery: Some((activity, grants)), ..self }
    }
}

impl From<Reply> for Response {
    fn from(reply: Reply) -> Self {
        let body = FullBody::new(reply.json.into(), reply.delivery);
        let mut response = response(reply.status, JSON, Either::Left(body), reply.rev);
        let freshness = HeaderValue::from_static(reply.freshness.as_str());
        response.headers_mut().insert(X_QUEUE_CONSISTENCY, freshness);
        if let Some(RecordVersion(version)) = reply.version {
            let digits = HeaderValue::try_from(format!("{version:016x}")).expect("it is ASCII");
            response.headers_mut().insert(X_QUEUE_VERSION, digits);
        }
        response
    }
}

/// An error reply: an entry of the error table, and the facts that its headers need.
#[derive(Debug)]
pub(crate) struct Failure {
    /// The response's body.
    pub(crate) error: Box<ApiError>,
    /// The revision at which a replica rejected the request; `None` if no replica decided on it.
    pub(crate) rev: Option<Rev>,
    /// Whether to close the connection, because the request was not read to its end, or so that a load balancer picks another server.
    pub(crate) closes_connection: bool,
    /// The HTTP status, if it isn't that of the error's code.
    pub(crate) status: Option<StatusCode>,
}

impl Failure {
    /// Refuses a body because of its compression, before any of the body is read.
    pub(crate) fn unsupported_encoding(error: ApiError) -> Self {
        let status = Some(StatusCode::UNSUPPORTED_MEDIA_TYPE);
        Self { closes_connection: true, status, ..error.into() }
    }

    fn status(&self) -> StatusCode {
        self.status.unwrap_or_else(|| {
            StatusCode::from_u16(self.error.code.http_status())
                .expect("the table holds HTTP status codes")
        })
    }
}

impl From<ApiError> for Failure {
    fn from(error: ApiError) -> Self {
        let closes_connection = matches!(error.code, Code::NoLeader | Code::NotReady);
        Self { error: Box::new(error), rev: None, closes_connection, status: None }
    }
}

impl From<Failure> for Response {
    fn from(failure: Failure) -> Self {
        let status = failure.status();
        let json = serde_json::to_vec(&failure.error).expect("an error serializes");
        let body = FullBody::new(json.into(), None);
        let mut response = response(status, JSON, Either::Left(body), failure.rev);
        failure_headers(&failure, status, response.headers_mut());
        response.extensions_mut().insert(failure.error.code);
        response
    }
}

fn failure_headers(failure: &Failure, status: StatusCode, headers: &mut HeaderMap) {
    if let Some(retry_after_ms) = failure.error.retry_after_ms() {
        // The header has whole seconds. Rounds up, because a retry that comes too early is wasted.
        headers.insert(RETRY_AFTER, retry_after_ms.div_ceil(1000).max(1).into());
    }
    if failure.error.code == Code::Unauthorized {
        // RFC 9110 §15.5.2: a 401 must name the authentication scheme.
        headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    }
    if status == StatusCode::CONFLICT {
        // Some clients retry every 409, because elsewhere it means "in progress". Many of them obey this header.
        headers.insert(X_SHOULD_RETRY, HeaderValue::from_static("false"));
    }
    if status == StatusCode::UNSUPPORTED_MEDIA_TYPE {
        // RFC 9110 §15.5.16: a 415 because of an encoding names the supported encodings.
        headers.insert(ACCEPT_ENCODING, HeaderValue::from_static(SUPPORTED));
    }
    if failure.closes_connection {
        headers.insert(CONNECTION, HeaderValue::from_static("close"));
    }
}

/// The response to `HEAD`: the headers that `GET` gets, without the body (RFC 9110 §9.3.2).
pub(crate) fn without_body(response: Response) -> Response {
    let (mut head, body) = response.into_parts();
    if let Some(bytes) = body.size_hint().exact() {
        head.headers.insert(CONTENT_LENGTH, bytes.into());
    }
    Response::from_parts(head, Either::Left(FullBody::none()))
}

/// A successful response that isn't JSON.
pub(crate) fn text(media_type: &'static str, text: impl Into<Bytes>) -> Response {
    let body = FullBody::new(text.into(), None);
    response(StatusCode::OK, media_type, Either::Left(body), None)
}

/// A successful response whose length is unknown when it begins.
pub(crate) fn stream(
    media_type: &'static str,
    pieces: impl hyper::body::Body<Data = Bytes, Error = io::Error> + Send + 'static,
    rev: Option<Rev>,
) -> Response {
    response(StatusCode::OK, media_type, Either::Right(pieces.boxed_unsync()), rev)
}

fn response(
    status: StatusCode,
    media_type: &'static str,
    body: Body,
    rev: Option<Rev>,
) -> Response {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    *response.headers_mut() = HeaderMap::with_capacity(HEADER_COUNT);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
    if let Some(Rev(rev)) = rev {
        response.headers_mut().insert(X_QUEUE_REV, rev.into());
    }
    response
}
