//! The error table: the codes of all errors, with their HTTP statuses and meanings.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// Whether a failed request may have had an effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Applied {
    /// The request had no effect, and won't have one later.
    No,
    /// The request may have had an effect. Retry with the same `work_id`, `request_id` or token.
    Unknown,
}

/// Whether the same request may succeed later.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Retryable {
    Never,
    Later,
}

macro_rules! codes {
    ($($name:ident $code:literal $status:literal $again:ident $applied:ident $when:literal;)*) => {
        /// The code of an error. Codes never change their meaning. `docs/errors.md` lists them.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
        pub enum Code {
            $(#[doc = $when] #[serde(rename = $code)] $name,)*
        }

        impl Code {
            /// All codes, in the order of the table.
            pub const ALL: &'static [Self] = &[$(Self::$name),*];

            /// The code's name in responses.
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$name => $code),* }
            }

            /// The HTTP status.
            pub const fn http_status(self) -> u16 {
                match self { $(Self::$name => $status),* }
            }

            /// Whether a retry of the same request may succeed.
            pub const fn is_retryable(self) -> bool {
                match self { $(Self::$name => matches!(Retryable::$again, Retryable::Later)),* }
            }

            /// Whether the request may have had an effect.
            pub const fn applied(self) -> Applied {
                match self { $(Self::$name => Applied::$applied),* }
            }

            /// Describes when the server returns this code.
            pub const fn when(self) -> &'static str {
                match self { $(Self::$name => $when),* }
            }
        }
    };
}

codes! {
    InvalidJson "invalid_json" 400 Never No
        "The request isn't valid JSON, UTF-8 or HTTP, or is nested deeper than 128 levels. With status 408, the body arrived too slowly, and a retry may succeed.";
    InvalidArgument "invalid_argument" 400 Never No
        "A field is missing, unknown, sent twice, out of range, or has the wrong type. `details.field` names it. With status 415, the server doesn't support the body's `Content-Encoding`.";
    Unauthorized "unauthorized" 401 Never No
        "The server requires an [access token](security.md#access-tokens), and the request has none. Or the request's token is unknown, expired or revoked.";
    Forbidden "forbidden" 403 Never No
        "The access token doesn't allow this call (`details.scope` names the required scope). Or the call is only accepted from the server's own machine, or with a token for `admin` from `queue token create`: `/admin/*`, `/cluster/*`, `/tokens` and `POST /election/*`. Or the cluster is closed, and the request came without HTTPS, as from `queue` without a token. Or a web page of another site sent the request.";
    NotFound "not_found" 404 Never No
        "The job, queue, schedule, worker, voter, access token or path doesn't exist.";
    MethodNotAllowed "method_not_allowed" 405 Never No
        "The path doesn't support this method. The header `Allow` lists the methods that it supports.";
    StaleToken "stale_token" 409 Never No
        "The token no longer holds the job: its lease expired, or the job was cancelled, finished or claimed again. `details` has `current_token`, `holder`, `state` and `ended_as`.";
    StaleSession "stale_session" 409 Never No
        "The worker has a newer session, or this session was declared down. `details` has `current_session` and `down`.";
    WrongState "wrong_state" 409 Never No
        "The call isn't possible in the job's state (`details.state`), the queue still has jobs (`details.unfinished`), `X-Queue-If-Version` no longer holds, or the cluster can't change its voters or leader in this way at the moment.";
    IdConflict "id_conflict" 409 Never No
        "The same `work_id` or `request_id` was already used with different content, or the name of an access token is taken.";
    DependencyCycle "dependency_cycle" 409 Never No
        "The job would wait for itself, through `depends_on` or through the order of its group.";
    PayloadTooLarge "payload_too_large" 413 Never No
        "Too large: a payload over 1 MiB or over the `max_bytes` of its queue, a result over 256 KiB, more than 100 headers or 16 KiB of them, a body over `max_body_bytes` (8 MiB, uncompressed), or a call that needs more than 12 MiB in the log.";
    QueueFull "queue_full" 429 Later No
        "A queue has reached its limit, or the cluster can't store more operations, schedules or workers. `Retry-After` says when to retry.";
    RateLimited "rate_limited" 429 Later No
        "The server or the cluster has too many requests at the moment, large requests and responses need too much memory, or the server is already writing a backup. `Retry-After` says when to retry.";
    TooManyWaiters "too_many_waiters" 429 Later No
        "Too many calls are already waiting, or too many clients listen to events. `Retry-After` says when to retry.";
    NoLeader "no_leader" 503 Later No
        "The cluster had no leader for as long as the request could wait (`X-Queue-Hold-Ms`, else `hold_ms`). `Retry-After` says when to retry.";
    NotReady "not_ready" 503 Later No
        "This server isn't in a cluster, has reached `max_connections`, or refuses writes because the servers have different data. From `GET /ready`: a check fails, and `details.checks` lists all checks. `Retry-After` says when to retry.";
    ShuttingDown "shutting_down" 503 Later No
        "This server is stopping. Send the request to another server, or retry after `Retry-After`.";
    DiskFull "disk_full" 503 Later No
        "The cluster's data nearly fills a voter's disk, or no majority of the voters has free space. The cluster accepts no new jobs, and perhaps no long results. Workers can still finish their jobs. `queue status` shows the server, and `Retry-After` says when to retry.";
    MemoryFull "memory_full" 503 Later No
        "A voter is short of memory, so the cluster accepts no new jobs. Workers can still finish their jobs; `then` and results above 256 bytes are refused if it gets worse. `details.node_id` names the voter, and `Retry-After` says when to retry.";
    OutcomeUnknown "outcome_unknown" 504 Later Unknown
        "The request may or may not have been applied. Retry with the same `work_id`, `request_id` or token.";
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The body of every error response.
// Clients tell an error in a batch by its first field (`one_pass.rs`), so new fields go last.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error, JsonSchema)]
#[error("{error} ({code})")]
pub struct ApiError {
    /// A human-readable error message.
    pub error: String,
    /// A machine-readable error code.
    pub code: Code,
    /// Whether a retry of the same request may succeed.
    pub retryable: bool,
    /// Whether the request may have had an effect.
    pub applied: Applied,
    /// Machine-readable details: `field`, `index`, `current_token`, `retry_after_ms`, ….
    #[serde(default)]
    pub details: Map<String, Value>,
}

impl ApiError {
    /// An error with this code, without details.
    pub fn new(code: Code, error: impl Into<String>) -> Self {
        Self {
            error: error.into(),
            code,
            retryable: code.is_retryable(),
            applied: code.applied(),
            details: Map::new(),
        }
    }

    /// The error `invalid_argument` for `field`. `reason` follows the field's name and says what is valid: "must be an
    /// integer from 0 to 100".
    pub fn invalid(field: &str, reason: impl fmt::Display) -> Self {
        // An unknown field's name may be as long as the body.
        let field = &field[..field.floor_char_boundary(256)];
        Self::new(Code::InvalidArgument, format!("`{field}` {reason}.")).with("field", field)
    }

    /// The error `payload_too_large` for `field`.
    pub fn too_large(field: &str, bytes: usize, bytes_max: usize) -> Self {
        let error = format!(
            "`{field}` is {bytes} bytes; the most is {bytes_max}. Send a reference instead."
        );
        Self::new(Code::PayloadTooLarge, error).with("field", field).with("bytes_max", bytes_max)
    }

    /// Adds or replaces a detail.
    #[must_use]
    pub fn with(mut self, name: &str, value: impl Into<Value>) -> Self {
        self.details.insert(name.to_owned(), value.into());
        self
    }

    /// The same error for an object inside a request: puts `object.` before the field's name.
    #[must_use]
    pub fn inside(self, object: &str) -> Self {
        let field = self.details.get("field").and_then(Value::as_str);
        let field = field.map_or_else(|| object.to_owned(), |field| format!("{object}.{field}"));
        let error = format!("{object}: {}", self.error);
        Self { error, ..self }.with("field", field)
    }

    /// The same error for an item of a batch: adds `details.index`, and puts `items[3].` before the field's name.
    #[must_use]
    pub fn at(self, batch: &str, index: usize) -> Self {
        let location = format!("{batch}[{index}]");
        let field = self.details.get("field").and_then(Value::as_str);
        let field = field.map_or_else(|| location.clone(), |field| format!("{location}.{field}"));
        let error = format!("{location}: {}", self.error);
        Self { error, ..self }.with("field", field).with("index", index)
    }

    /// The error of an item of a batch as if the item had been sent alone. Reverses [`ApiError::at`] for `items`.
    #[must_use]
    pub fn alone(mut self) -> Self {
        let Some(index) = self.details.remove("index") else { return self };
        let location = format!("items[{index}]");
        let sentence = self.error.strip_prefix(&format!("{location}: ")).map(str::to_owned);
        self.error = sentence.unwrap_or(self.error);
        let field = self.details.remove("field");
        let field = field.as_ref().and_then(Value::as_str);
        match field.and_then(|field| field.strip_prefix(&format!("{location}."))) {
            Some(field) => self.with("field", field),
            None => self,
        }
    }

    /// How long to wait before a retry, ms: `details.retry_after_ms`, which is more exact than the header
    /// `Retry-After`.
    pub fn retry_after_ms(&self) -> Option<u64> {
        self.details.get("retry_after_ms").and_then(Value::as_u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_code_is_on_the_wire_what_the_table_says() {
        for &code in Code::ALL {
            assert_eq!(serde_json::to_value(code).unwrap(), Value::from(code.as_str()));
        }
    }

    #[test]
    fn an_error_has_the_contracts_five_fields() {
        let error = ApiError::invalid("priority", "must be an integer from 0 to 100");
        let golden = r#"{"error":"`priority` must be an integer from 0 to 100.","code":"invalid_argument","retryable":false,"applied":"no","details":{"field":"priority"}}"#;
        assert_eq!(serde_json::to_string(&error).unwrap(), golden);
    }

    #[test]
    fn only_a_lost_response_has_an_unknown_outcome() {
        let unknown = Code::ALL.iter().filter(|code| code.applied() == Applied::Unknown);
        assert_eq!(unknown.collect::<Vec<_>>(), [&Code::OutcomeUnknown]);
    }

    #[test]
    fn an_items_error_names_the_item() {
        let error = ApiError::invalid("queue", "is odd").at("items", 3);
        assert_eq!(error.details["field"], "items[3].queue");
        assert_eq!(error.details["index"], 3);
        assert_eq!(error.error, "items[3]: `queue` is odd.");
        assert_eq!(error.alone(), ApiError::invalid("queue", "is odd"));
        let refusal = ApiError::new(Code::QueueFull, "No.").with("retry_after_ms", 5);
        assert_eq!(refusal.clone().at("items", 0).alone(), refusal);
        assert_eq!(refusal.clone().alone(), refusal);
    }
}
