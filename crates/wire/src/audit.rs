//! The audit: `GET /audit`.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use state::Rev;

use super::{
    ApiError, Freshness, PAGE_MAX,
    fields::Fields,
    query::{self, NonStringParameters},
    queues::limit,
    read::freshness,
};

/// The default `limit`.
const LIMIT_DEFAULT: u32 = 100;
const KINDS: NonStringParameters =
    NonStringParameters { lists: &[], repeated: &[], numbers: &["limit", "after", "since_ms"] };

/// The query of `GET /audit`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, JsonSchema)]
pub struct AuditQuery {
    /// Only calls that got their response at this time or later, in ms since the Unix epoch.
    pub since_ms: Option<u64>,
    /// The maximum number of calls on a page. Default: 100.
    #[schemars(range(min = 1, max = PAGE_MAX))]
    pub limit: u32,
    /// Continues after an earlier page: its `next`.
    pub after: Option<u64>,
    /// Whether the response includes all acknowledged changes (`linearizable`) or may be older (`stale`). Default:
    /// `linearizable`.
    #[schemars(rename = "consistency", default)]
    pub freshness: Freshness,
}

impl AuditQuery {
    /// Reads the query.
    pub fn parse(query: Option<&str>) -> Result<Self, ApiError> {
        let parameters = query::parameters(query.unwrap_or_default(), KINDS)?;
        let mut fields = Fields::from_parameters(&parameters)?;
        let read = Self {
            since_ms: fields.integer("since_ms", 0..=(1 << 53) - 1)?,
            limit: limit(&mut fields)?.unwrap_or(LIMIT_DEFAULT),
            after: fields.integer("after", 0..=(1 << 53) - 1)?,
            freshness: freshness(&mut fields)?,
        };
        fields.finish_of::<Self>().map(|()| read)
    }
}

/// A call with which an operator changed the cluster, or a refused call. Control characters in its texts are escaped.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AuditedCall {
    /// The record's number. It grows with each record.
    pub number: u64,
    /// When the server responded, in ms since the Unix epoch.
    pub at_ms: u64,
    /// The server that responded.
    pub node_id: String,
    /// The name of the caller's access token, or `file:` and the scope for a token of an access file; `null` if the call had
    /// no known token.
    #[serde(default)]
    pub caller: Option<String>,
    /// The address that the connection came from.
    pub from: String,
    /// The client's address as a proxy reported it in `X-Forwarded-For` or `Forwarded`. Clients without a proxy can send any
    /// text there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub forwarded_for: Option<String>,
    /// The method.
    pub method: String,
    /// The path, without its query.
    pub path: String,
    /// Some fields of the request; never a secret or a payload. Nested fields have names such as `where.queue`, and
    /// long values are truncated.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub details: BTreeMap<String, Value>,
    /// The HTTP status; `null` if the client disconnected before the response. The call may still have taken effect.
    #[serde(default)]
    pub status: Option<u16>,
    /// The code of the error.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<String>,
    /// The revision after the change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rev: Option<Rev>,
    /// How many earlier calls to this server have no record: repeated refusals, and calls that the cluster could not store.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub left_out: u64,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde hands a field over by reference")]
fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// The response to `GET /audit`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AuditResponse {
    /// The calls, the latest first.
    pub calls: Vec<AuditedCall>,
    /// The number of calls in the response.
    pub count: usize,
    /// Send this as `after` to get the next page; `null` at the end.
    #[serde(default)]
    pub next: Option<u64>,
    /// The revision of this response.
    pub rev: Rev,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_query_names_its_page() {
        let read = AuditQuery::parse(Some("since_ms=5&limit=7&after=90")).unwrap();
        assert_eq!((read.since_ms, read.limit, read.after), (Some(5), 7, Some(90)));
        assert_eq!(AuditQuery::parse(None).unwrap().limit, 100);
        for (query, field) in [("limit=0", "limit"), ("after=x", "after"), ("caller=a", "caller")] {
            assert_eq!(AuditQuery::parse(Some(query)).unwrap_err().details["field"], field);
        }
    }
}
