//! Finds the access token behind the AWS signature of an SQS call.
//!
//! A key's id isn't secret. So until the signature is checked, a request counts for no token: not for its limits, and not in the
//! audit.

use std::sync::Arc;

use hyper::{
    Request,
    header::{AUTHORIZATION, HeaderValue},
};
use jiff::{civil::DateTime, tz::Offset};
use state::{AccessControl, TokenRecord};
use tls::{AwsAuthorizationHeader, AwsKeyId, AwsRequest};
use wire::{ApiError, Code};

use super::auth::{plaintext_refusal, token_in_cluster};
use crate::http::{
    call::RequestBody,
    connection::{ConnectionAddresses, host},
    reply::Failure,
    shared::ServerState,
    sqs::{self, X_AMZ_TARGET},
};

/// How far the time of a signature may be from the cluster's, ms.
const SKEW_MS_MAX: u64 = 15 * 60_000;
/// The most headers that a signature may cover. A short list that names a long header often would be costly to hash.
const HEADERS_MAX: usize = 32;

/// The token whose AWS key signed this request. `None` if it has no signature with a key of our form. Otherwise reads the body.
pub(super) async fn signer(
    server: &ServerState,
    peer: ConnectionAddresses,
    request: &mut Request<RequestBody>,
) -> Result<Option<Arc<TokenRecord>>, Failure> {
    let header = request.headers().get(AUTHORIZATION).cloned();
    let signature = header.as_ref().and_then(text).and_then(AwsAuthorizationHeader::parse);
    let Some((signature, id)) =
        signature.and_then(|header| Some((header, AwsKeyId::parse(header.key_id)?)))
    else {
        return Ok(None);
    };
    if server.is_closed_to(peer) && !peer.is_encrypted {
        return Err(plaintext_refusal(request.headers(), false).into());
    }
    let Some(tls) = &server.tls else {
        let error =
            "This server has no AWS access keys, because it was started without a cluster key.";
        return Err(ApiError::new(Code::Unauthorized, error).into());
    };
    let has_id = |access: &AccessControl| {
        access.token_where(|hash| AwsKeyId::from_token_hash(&hash.0) == id).cloned()
    };
    let token = token_in_cluster(server, has_id).await?;
    let names = || signature.headers();
    if names().count() > HEADERS_MAX
        || !["host", X_AMZ_TARGET.as_str()]
            .iter()
            .all(|required| names().any(|name| name == *required))
    {
        return Err(mismatch(&format!(
            "The signature must cover `Host` and `X-Amz-Target`, and at most {HEADERS_MAX} headers."
        )));
    }
    let date = request.headers().get("x-amz-date").and_then(text).unwrap_or_default().to_owned();
    if time_ms(&date).is_none_or(|ms| server.handle.distance_from_present_ms(ms) > SKEW_MS_MAX) {
        return Err(mismatch(
            "Signature expired: `X-Amz-Date` must be within 15 minutes of the servers' time. Check the client's clock.",
        ));
    }
    let body = RequestBody::read_ahead(request, server).await?;
    let (uri, headers) = (request.uri(), request.headers());
    // Over HTTP/2 the host is no header.
    let host = host(uri, headers)?;
    let values = |name: &str| {
        let of_header = (name != "host").then(|| headers.get_all(name).iter().filter_map(text));
        host.filter(|_| name == "host").into_iter().chain(of_header.into_iter().flatten())
    };
    let is_signed = |path: &str| {
        let signed = signature.text(AwsRequest { path, date: &date, body: &body }, values);
        tls.is_signed_by(&token, |secret| signature.is_by(secret, &signed))
    };
    // Some libraries sign the path as they send it.
    let canonical = AwsRequest::canonical_path(uri.path());
    if uri.query().is_some_and(|query| !query.is_empty())
        || !(is_signed(&canonical) || canonical != uri.path() && is_signed(uri.path()))
    {
        return Err(mismatch(
            "The signature is wrong. Check the secret key (`queue token aws` prints it), and that proxies keep `Host` with its port.",
        ));
    }
    // The token may have been revoked while the body came.
    token_in_cluster(server, has_id).await.map(Some)
}

fn text(value: &HeaderValue) -> Option<&str> {
    value.to_str().ok()
}

/// Reads a time such as `20261120T142411Z`.
fn time_ms(date: &str) -> Option<u64> {
    let time: DateTime = date.strip_suffix('Z')?.parse().ok()?;
    Offset::UTC.to_timestamp(time).ok()?.as_millisecond().try_into().ok()
}

fn mismatch(text: &str) -> Failure {
    sqs::named("SignatureDoesNotMatch", ApiError::new(Code::Unauthorized, text))
}
