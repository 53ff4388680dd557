//! `GET|POST /tokens`, `DELETE /tokens/{name}`, `GET /aws-key`.

use hyper::StatusCode;
use state::{Action, CreateToken, Permission, Scope, State, TokenName, TokenRecord, Version};
use wire::{
    AccessToken, ApiError, AwsKeyResponse, Code, CreateTokenRequest, CreateTokenResponse, Done,
    Freshness, OperationRequest, RevokeTokenResponse, TokenInfo, TokensResponse,
};

use crate::http::{
    call::{Call, OperatorCall, consistency},
    reply::{Failure, Reply},
    shared::hash,
};

pub(super) async fn list(OperatorCall(call): OperatorCall) -> Result<Reply, Failure> {
    let freshness = Freshness::parse(call.query.as_deref())?;
    let looked = |state: &State| state.access().clone();
    let view = call.server.handle.read(consistency(freshness), call.hold, looked).await?;
    let valid = view.value.tokens().filter(|token| !call.server.has_expired(token));
    let tokens: Vec<_> = valid.map(token_to_wire).collect();
    let rev = view.rev;
    Ok(Reply::ok(&TokensResponse { count: tokens.len(), tokens, rev }).at(rev).seen(freshness))
}

pub(super) async fn create(OperatorCall(mut call): OperatorCall) -> Result<Reply, Failure> {
    let request = CreateTokenRequest::parse(&call.body_alone()?)?;
    if request.scopes.contains(&Scope::Metrics) {
        call.require_log_version(Version::TENTH).await?;
    }

    let secret = request.secret.unwrap_or_else(AccessToken::generate);
    let create = CreateToken {
        name: request.name.clone(),
        permission: Permission {
            scopes: request.scopes.into_iter().collect(),
            queues: request.queues.into_iter().collect(),
            requests_per_second: request.requests_per_second,
            bytes_per_second: request.bytes_per_second,
        },
        secret: hash(&secret),
        expires_in_ms: request.expires_in_ms,
    };
    let (done, rev) =
        call.operate(request.request_id, Action::CreateToken(Box::new(create))).await?;
    let duplicate = done.duplicate;
    let status = if duplicate { StatusCode::OK } else { StatusCode::CREATED };
    let (name, created) = (request.name, Done::Created);
    let secret = match &call.server.tls {
        Some(tls) => secret.with_pin(&tls.pin()),
        None => secret,
    };
    let body = CreateTokenResponse { status: created, name, secret, duplicate, rev };
    Ok(Reply::ok(&body).with_status(status).at(rev))
}

pub(super) async fn revoke(OperatorCall(mut call): OperatorCall) -> Result<Reply, Failure> {
    let name = call.named("name", TokenName::parse)?;
    let request = OperationRequest::parse(&call.body_alone()?)?;
    let (done, rev) = call.operate(request.request_id, Action::RevokeToken(name.clone())).await?;
    let (status, duplicate) = (Done::Deleted, done.duplicate);
    Ok(Reply::ok(&RevokeTokenResponse { status, name, duplicate, rev }).at(rev))
}

pub(super) async fn aws_key(call: Call) -> Result<Reply, Failure> {
    call.no_query()?;
    let tls = call.server.tls.as_ref().filter(|_| call.caller.peer.is_encrypted);
    let Some((tls, token)) = tls.zip(call.caller.secret()) else {
        let error = "An AWS access key belongs to a token from `queue token create`. Call with such a token, over `https://`. The \
                     operator's token and those of an access file have none. A cluster without a cluster key takes any AWS key.";
        return Err(ApiError::new(Code::Forbidden, error).into());
    };
    let access_key_id = tls::AwsKeyId::from_token_hash(&token.0).to_string();
    let key = AwsKeyResponse { access_key_id, secret_access_key: tls.aws_secret(token) };
    Ok(Reply::ok(&key).seen(Freshness::Stale))
}

fn token_to_wire(token: &TokenRecord) -> TokenInfo {
    let permission = &token.permission;
    TokenInfo {
        name: token.name.clone(),
        scopes: permission.scopes.iter().copied().collect(),
        queues: permission.queues.iter().cloned().collect(),
        requests_per_second: permission.requests_per_second,
        bytes_per_second: permission.bytes_per_second,
        created_at_ms: token.created_at.0,
        expires_at_ms: token.expires_at.map(|at| at.0),
        last_used_at_ms: token.last_used_at.map(|at| at.0),
        exposed: token.is_exposed,
    }
}
