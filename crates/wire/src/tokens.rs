//! The access tokens of a cluster: creating, listing and revoking them.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use state::{QueuePattern, RequestId, Rev, Scope, TokenName};

use super::{
    AccessToken, ApiError, Done,
    fields::{Fields, missing},
    schema::DurationMs,
};

/// The shortest and the longest life of a token that expires, ms.
const EXPIRES_IN_MS: std::ops::RangeInclusive<u64> = 1_000..=100 * 365 * 24 * 3_600_000;

/// The maximum number of queues of a token. One name can stand for many.
const QUEUES_MAX: usize = 100;

/// `POST /tokens`.
#[derive(Debug, Clone, Serialize, JsonSchema)]
#[schemars(extend("required" = ["name", "scopes"]))]
pub struct CreateTokenRequest {
    /// The token's name. No other token may have it.
    pub name: TokenName,
    /// What the token allows: `read`, `add`, `claim`, `manage`, `work`, `backup`, `metrics` or `admin`, or several of them.
    #[schemars(length(min = 1), extend("examples" = [["work"]]))]
    pub scopes: Vec<Scope>,
    /// The token expires after this time. Default: never.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<DurationMs>", extend("minimum" = EXPIRES_IN_MS.start(), "maximum" = EXPIRES_IN_MS.end()))]
    pub expires_in_ms: Option<u64>,
    /// The queues to which the token's scopes apply; `*` stands for any characters. Default: all.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = QUEUES_MAX), extend("examples" = [["mail*"]]))]
    pub queues: Vec<QueuePattern>,
    /// The maximum number of requests per second on each server. Heartbeats, saves, waits and calls that end a job without
    /// `then` are never refused. Default: no limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub requests_per_second: Option<u32>,
    /// The maximum number of bytes per second on each server, in requests and responses. Default: no limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub bytes_per_second: Option<u64>,
    /// The secret: `q0_` and at least 32 random characters. Send your own to be able to retry the call. Default: the
    /// server generates one.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>", extend("examples" = ["q0_7d0c1f3b9a5e4826b1d07c3fe95a6248"]))]
    pub secret: Option<AccessToken>,
    /// Makes the call safe to retry, together with `secret`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request_id: Option<RequestId>,
}

impl CreateTokenRequest {
    /// Reads a body.
    pub fn parse(body: &[u8]) -> Result<Self, ApiError> {
        let mut fields = Fields::from_body(body)?;
        let name = fields.name("name", TokenName::parse)?;
        let expected =
            "a list of `read`, `add`, `claim`, `manage`, `work`, `admin`, `backup` and `metrics`";
        let request = Self {
            name: name.ok_or_else(|| missing("name", "a name for the token"))?,
            scopes: fields.value("scopes", expected)?.unwrap_or_default(),
            expires_in_ms: fields.duration_ms("expires_in_ms", EXPIRES_IN_MS)?,
            queues: fields
                .value("queues", "a list of queues, such as [\"mail*\"]")?
                .unwrap_or_default(),
            requests_per_second: positive(&mut fields, "requests_per_second")?,
            bytes_per_second: positive(&mut fields, "bytes_per_second")?,
            secret: secret(&mut fields)?,
            request_id: fields.request_id()?,
        };
        fields.finish_of::<Self>()?;
        if request.scopes.contains(&Scope::Backup) && !request.queues.is_empty() {
            return Err(ApiError::invalid(
                "queues",
                "can't limit a token for `backup`, because a backup has all queues",
            ));
        }
        if request.scopes.contains(&Scope::Metrics) && !request.queues.is_empty() {
            let reason = "can't limit a token for `metrics`, because the metrics name all queues";
            return Err(ApiError::invalid("queues", reason));
        }
        if request.scopes.is_empty() {
            return Err(missing("scopes", "what the token allows, such as [\"work\"]"));
        }
        if request.queues.len() > QUEUES_MAX {
            return Err(ApiError::invalid(
                "queues",
                format!("must be at most {QUEUES_MAX}; use `*`"),
            ));
        }
        Ok(request)
    }
}

fn positive<T: DeserializeOwned + Default + PartialEq>(
    fields: &mut Fields<'_>,
    name: &'static str,
) -> Result<Option<T>, ApiError> {
    let number = fields.value::<T>(name, "a whole number above 0")?;
    if number == Some(T::default()) {
        return Err(ApiError::invalid(name, "must be above 0"));
    }
    Ok(number)
}

/// Takes the secret. No error contains it.
fn secret(fields: &mut Fields<'_>) -> Result<Option<AccessToken>, ApiError> {
    let Some(text) = fields.value::<String>("secret", "a string")? else { return Ok(None) };
    let secret = AccessToken::parse(&text).ok().filter(AccessToken::is_long_secret);
    let reason = "must be `q0_` and 32 to 253 visible ASCII characters, without spaces";
    secret.map(Some).ok_or_else(|| ApiError::invalid("secret", reason))
}

/// `POST /cluster/close`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct CloseRequest {
    /// Close the cluster even if that locks out servers or clients. Default: `false`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
    /// Makes the call safe to retry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request_id: Option<RequestId>,
}

impl CloseRequest {
    /// Reads a body, which may be empty.
    pub fn parse(body: &[u8]) -> Result<Self, ApiError> {
        let mut fields = Fields::from_body(body)?;
        let force = fields.value("force", "true or false")?.unwrap_or_default();
        let request = Self { force, request_id: fields.request_id()? };
        fields.finish_of::<Self>()?;
        Ok(request)
    }
}

/// The response to `POST /cluster/close` and `POST /cluster/open`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AccessResponse {
    /// Whether every call now requires encryption and an access token.
    pub is_closed: bool,
    /// `true` if an earlier call already did this; absent otherwise.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub duplicate: bool,
    /// The revision of this response.
    pub rev: Rev,
}

/// The response to `POST /tokens`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct CreateTokenResponse {
    /// `created`.
    pub status: Done,
    /// The token's name.
    pub name: TokenName,
    /// The secret that clients send as `Authorization: Bearer SECRET`. The cluster keeps only its hash, so no other call
    /// shows it.
    #[schemars(with = "String")]
    pub secret: AccessToken,
    /// `true` if an earlier call already did this; absent otherwise.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub duplicate: bool,
    /// The revision of this response.
    pub rev: Rev,
}

/// An access token without its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TokenInfo {
    /// The token's name.
    pub name: TokenName,
    /// What the token allows.
    pub scopes: Vec<Scope>,
    /// The queues of the token; absent: all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub queues: Vec<QueuePattern>,
    /// The maximum number of requests per second on each server; absent: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requests_per_second: Option<u32>,
    /// The maximum number of bytes per second on each server; absent: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes_per_second: Option<u64>,
    /// When the token was created, in ms since the Unix epoch.
    pub created_at_ms: u64,
    /// When the token expires, in ms since the Unix epoch; `null` if never.
    #[serde(default)]
    pub expires_at_ms: Option<u64>,
    /// When the token was last used, in ms since the Unix epoch; `null` if never. Uses in the hour after that aren't
    /// recorded.
    #[serde(default)]
    pub last_used_at_ms: Option<u64>,
    /// `true` if a client sent this `q1_` token unencrypted, so that others may know it; absent otherwise.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub exposed: bool,
}

/// The response to `GET /tokens`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TokensResponse {
    /// The access tokens, by name. Revoked and expired tokens are gone.
    pub tokens: Vec<TokenInfo>,
    /// The number of tokens in the response.
    pub count: usize,
    /// The revision of this response.
    pub rev: Rev,
}

/// The response to `DELETE /tokens/{name}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RevokeTokenResponse {
    /// `deleted`.
    pub status: Done,
    /// The token's name.
    pub name: TokenName,
    /// `true` if an earlier call already did this; absent otherwise.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub duplicate: bool,
    /// The revision of this response.
    pub rev: Rev,
}

/// The response to `GET /aws-key`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AwsKeyResponse {
    /// The value for `AWS_ACCESS_KEY_ID`.
    pub access_key_id: String,
    /// The value for `AWS_SECRET_ACCESS_KEY`. It changes with the cluster key.
    pub secret_access_key: String,
}

impl std::fmt::Debug for AwsKeyResponse {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "AwsKeyResponse({})", self.access_key_id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_secret_is_refused_and_not_repeated() {
        for secret in ["0123456789abcdef", "q0_short", "q0_0123456789abcdef 0123456789abcdef"] {
            let body = format!(r#"{{"name":"a","scopes":["work"],"secret":"{secret}"}}"#);
            let error = CreateTokenRequest::parse(body.as_bytes()).unwrap_err();
            let message = serde_json::to_string(&error).unwrap();
            assert!(error.details["field"] == "secret" && !message.contains(secret), "{message}");
        }
        let secret = AccessToken::generate();
        let body = serde_json::json!({"name": "a", "scopes": ["work"], "secret": secret});
        let request = CreateTokenRequest::parse(body.to_string().as_bytes()).unwrap();
        assert_eq!(request.secret.as_ref(), Some(&secret));
        assert!(!format!("{request:?}").contains(secret.as_str()));
    }
}
