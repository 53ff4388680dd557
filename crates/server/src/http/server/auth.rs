//! Checks the access token of a request.
//!
//! A server accepts the tokens in its access file, if it has one, the operator's, which is derived from the cluster key, and
//! those that the cluster keeps. In a closed cluster every request needs a token and TLS. Otherwise, and without a file,
//! requests need none. But a request with a token of the cluster may do only what that token allows, and an unknown one is
//! refused.

use std::sync::Arc;

use hyper::{HeaderMap, header::AUTHORIZATION};
use state::{AccessControl, Permission, State, TokenRecord};
use wire::{AccessToken, ApiError, Code};

use super::last_token::LastToken;
use crate::{
    http::{
        call::{Route, all_queues_needed},
        connection::{ConnectionAddresses, PROXY_NEEDS_TLS, is_passed_on},
        reply::Failure,
        shared::{AllowedAdminOrigin, Caller, ServerState, hash},
    },
    node::Consistency,
};

/// Checks that a request may make a call of this route. `signer` is the token whose AWS key signed the request.
pub(super) async fn check(
    server: &ServerState,
    peer: ConnectionAddresses,
    route @ Route { path, scopes: required, .. }: &Route,
    headers: &HeaderMap,
    signer: Option<Arc<TokenRecord>>,
    last_token: &LastToken,
) -> Result<Caller, Failure> {
    let given = headers.get(AUTHORIZATION).and_then(|given| given.to_str().ok());
    let is_exposed = !peer.is_encrypted && given.and_then(pin_in).is_some();
    if let Some(token) =
        given.filter(|_| is_exposed).and_then(AccessToken::from_authorization_header)
        && let Some(token) = server.handle.access().token_of(&hash(&token))
    {
        server.token_use.record_exposure(&server.handle, token);
    }
    if required.is_empty() {
        return Ok(Caller::unnamed(peer, AllowedAdminOrigin::Machine));
    }
    let is_closed = server.is_closed_to(peer);
    if is_closed && !peer.is_encrypted {
        return Err(plaintext_refusal(headers, is_exposed).into());
    }
    if let Some(token) = signer {
        return with_token(server, peer, route, token).await;
    }
    let file = server.access.as_ref();
    if let Some(scope) = file.zip(given).and_then(|(file, given)| file.scope_of(given)) {
        let caller = Caller::with_file_scope(peer, scope);
        return caller.require_scope(required).map(|()| caller).map_err(Into::into);
    }
    if let Some(secret) = given.and_then(|given| last_token.secret_in(given)) {
        if is_exposed {
            return Err(plaintext_refusal(headers, is_exposed).into());
        }
        if server.tls.as_ref().is_some_and(|tls| tls.is_operator(&secret)) {
            return Ok(Caller::unnamed(peer, AllowedAdminOrigin::Everywhere));
        }
        let token = token_in_cluster(server, |access| last_token.token_of(access, &secret)).await?;
        if let Some(tls) = &server.tls {
            tls.record_pin(&token.name, || given.and_then(pin_in));
        }
        return with_token(server, peer, route, token).await;
    }
    // Other credentials may be for a proxy in front of the server.
    let needs_token = is_closed || file.is_some() || (server.tls.is_some() && decides_access(path));
    if !needs_token {
        return Ok(Caller::without_token(peer));
    }
    Err(if given.is_some() { unknown() } else { missing() }.into())
}

/// Checks that a token of the cluster allows a call of this route.
async fn with_token(
    server: &ServerState,
    peer: ConnectionAddresses,
    route: &Route,
    token: Arc<TokenRecord>,
) -> Result<Caller, Failure> {
    if server.has_expired(&token) {
        // Workers end after a 401, and a server that has just started may not know yet that its clock is wrong.
        Box::pin(server.handle.compare_wall_clock()).await;
        if server.has_expired(&token) {
            return Err(unknown().into());
        }
    }
    server.token_use.record_use(&server.handle, &token);
    let caller = Caller::with_token(peer, token);
    caller.require_scope(route.scopes)?;
    let sees_all = caller.permission().is_none_or(Permission::has_all_queues);
    if !sees_all && !route.allows_restricted_tokens() {
        return Err(all_queues_needed().into());
    }
    Ok(caller)
}

/// Whether a call decides who has access. As soon as there is an operator's token, such calls require a token: otherwise
/// everybody who reaches the server through a proxy on its machine could make one.
fn decides_access(path: &str) -> bool {
    path.starts_with("/tokens") || matches!(path, "/cluster/close" | "/cluster/open")
}

/// A token that the cluster keeps.
pub(super) async fn token_in_cluster(
    server: &ServerState,
    token: impl Fn(&AccessControl) -> Option<Arc<TokenRecord>> + Send + Sync,
) -> Result<Arc<TokenRecord>, Failure> {
    if let Some(token) = token(&server.handle.access()) {
        return Ok(token);
    }
    // The token may be newer than the last entry that this node has applied.
    let hold = server.limits.hold.get();
    let looked = |state: &State| token(state.access());
    let view = Box::pin(server.handle.read(Consistency::Linearizable, hold, looked)).await?;
    view.value.ok_or_else(|| unknown().into())
}

/// The pin of the token in the header `Authorization`.
fn pin_in(given: &str) -> Option<String> {
    let token = given.split_once(' ').and_then(|(_, token)| AccessToken::parse(token.trim()).ok());
    token?.pin().map(str::to_owned)
}

/// The caller's name in the audit: that of its access token, or `file:SCOPE` for a token in the access file.
pub(super) fn name_in_audit(server: &ServerState, headers: &HeaderMap) -> Option<String> {
    let given = headers.get(AUTHORIZATION)?.to_str().ok()?;
    if let Some(scope) = server.access.as_ref().and_then(|file| file.scope_of(given)) {
        return Some(format!("file:{}", scope.as_str()));
    }
    let secret = hash(&AccessToken::from_authorization_header(given)?);
    if server.tls.as_ref().is_some_and(|tls| tls.is_operator(&secret)) {
        return Some("operator".to_owned());
    }
    server.handle.access().token_of(&secret).map(|token| token.name.to_string())
}

/// The refusal of a request without TLS.
pub(super) fn plaintext_refusal(headers: &HeaderMap, is_exposed: bool) -> ApiError {
    match (is_passed_on(headers), is_exposed) {
        (true, _) => unencrypted_by_proxy(is_exposed),
        (false, true) => exposed(),
        (false, false) => unencrypted(),
    }
}

fn unencrypted() -> ApiError {
    let error = "This cluster is closed: every call requires an access token and `https://`. With a token from `queue token \
                 create`, `queue` and the clients use both. On a server, `sudo queue` needs no token.";
    ApiError::new(Code::Forbidden, error)
}

fn exposed() -> ApiError {
    let error = "This access token is for encrypted calls only, and was sent unencrypted. Use `https://`. Anyone on the way \
                 may have read the token: replace it (`queue token create`, then `queue token revoke`).";
    ApiError::new(Code::Forbidden, error).with("field", "Authorization")
}

fn unencrypted_by_proxy(is_exposed: bool) -> ApiError {
    if !is_exposed {
        return ApiError::new(Code::Forbidden, PROXY_NEEDS_TLS);
    }
    let error = format!(
        "{PROXY_NEEDS_TLS} The access token was sent unencrypted: replace it (`queue token create`, then `queue token revoke`)."
    );
    ApiError::new(Code::Forbidden, error).with("field", "Authorization")
}

fn missing() -> ApiError {
    let error = "This server requires an access token: send `Authorization: Bearer TOKEN`.";
    ApiError::new(Code::Unauthorized, error)
}

fn unknown() -> ApiError {
    let error = "Unknown access token. It may have expired or been revoked.";
    ApiError::new(Code::Unauthorized, error).with("field", "Authorization")
}
