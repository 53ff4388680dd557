//! Classifies every possible HTTP outcome as `ok`, `fail` or `info`.
//!
//! ```text
//! not connected, or nothing sent                    fail   it cannot have happened
//! sent; then timeout, reset, end of stream          info
//! 2xx with the contract's JSON                      ok
//! error response, "applied":"no", of the table below  fail
//! error response, "applied":"unknown", status 504     info
//! anything else                                     info, and the run is rejected: unexpected
//! ```
//!
//! A read that is not `ok` is dropped: it changed nothing and it saw nothing.

use serde_json::Value;

use crate::history::{Event, EventKind, OperationError, OperationKind};

/// Whether any byte of the request may have reached the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestSent {
    /// Certainly none.
    Nothing,
    /// Some, perhaps all.
    Perhaps,
}

/// The outcome that the client saw.
#[derive(Debug, Clone, PartialEq)]
pub enum HttpOutcome {
    /// The connection was refused, or the host not found.
    NotConnected,
    /// The client's deadline passed.
    TimedOut(RequestSent),
    /// The connection was reset.
    Reset(RequestSent),
    /// The connection ended before the response was whole.
    Closed(RequestSent),
    /// A whole response; `None` when its body is not JSON.
    Answered {
        /// The HTTP status.
        status: u16,
        /// The body.
        body: Option<Value>,
    },
}

/// How a call is recorded in the history.
#[derive(Debug, Clone, PartialEq)]
pub enum Classification {
    /// A completion of this kind; with its failure unless it is [`EventKind::Ok`].
    Completed(EventKind, Option<OperationError>),
    /// Nothing: a read that failed. The recorder drops its invocation too.
    Dropped,
}

/// The kind under which a response outside the contract is recorded; it rejects the run.
pub const UNEXPECTED: &str = "unexpected_response";

/// The kind of failed reads without a response, for recorders that keep failed reads.
pub const UNSERVED: &str = "not_served";

/// The error table of the contract: codes that mean "certainly not applied", by status.
const REFUSALS: &[(u16, &[&str])] = &[
    (400, &["invalid_json", "invalid_argument"]),
    (401, &["unauthorized"]),
    (403, &["forbidden"]),
    (404, &["not_found"]),
    (405, &["method_not_allowed"]),
    (409, &["stale_token", "stale_session", "wrong_state", "id_conflict", "dependency_cycle"]),
    (413, &["payload_too_large"]),
    (429, &["queue_full", "rate_limited", "too_many_waiters"]),
    (503, &["no_leader", "not_ready", "shutting_down", "disk_full", "memory_full"]),
];

/// Says what an outcome of `function` is.
pub fn classify(function: OperationKind, outcome: &HttpOutcome) -> Classification {
    let completed = match outcome {
        HttpOutcome::NotConnected => failed("refused", RequestSent::Nothing),
        HttpOutcome::TimedOut(sent) => failed("timeout", *sent),
        HttpOutcome::Reset(sent) => failed("reset", *sent),
        HttpOutcome::Closed(sent) => failed("closed", *sent),
        HttpOutcome::Answered { status, body } => answered(*status, body.as_ref()),
    };
    match completed {
        (EventKind::Ok, _) => Classification::Completed(EventKind::Ok, None),
        // A broken contract is worth knowing of a read too.
        (kind, failure) if !function.is_read() || failure.kind == UNEXPECTED => {
            Classification::Completed(kind, Some(failure))
        }
        _ => Classification::Dropped,
    }
}

fn failed(kind: &str, sent: RequestSent) -> (EventKind, OperationError) {
    match sent {
        RequestSent::Nothing => {
            (EventKind::Fail, OperationError { kind: kind.into(), sent: false })
        }
        RequestSent::Perhaps => (EventKind::Info, OperationError { kind: kind.into(), sent: true }),
    }
}

fn answered(status: u16, body: Option<&Value>) -> (EventKind, OperationError) {
    let text = |field: &str| body.and_then(|body| body.get(field)).and_then(Value::as_str);
    let failure = |kind: &str| OperationError { kind: kind.to_owned(), sent: true };
    match (status, text("code"), text("applied")) {
        (200 | 201, None, _) if body.is_some_and(Value::is_object) => (EventKind::Ok, failure("")),
        (504, Some(code @ "outcome_unknown"), Some("unknown")) => (EventKind::Info, failure(code)),
        (_, Some(code), Some("no")) if status_of(code) == Some(status) => {
            (EventKind::Fail, failure(code))
        }
        _ => (EventKind::Info, failure(UNEXPECTED)),
    }
}

/// Whether the cluster didn't take the call: no node responded, or none could. (A call that its rules refuse was
/// taken.)
pub fn is_unavailable(failure: &OperationError) -> bool {
    let is_busy = status_of(&failure.kind).is_some_and(|status| status >= 429);
    !failure.sent || failure.kind == UNSERVED || is_busy
}

/// Whether the client got no clear response to a call.
///
/// Not every `info` is such a call. When a server refuses a completion with `next`, the response is clear. The claim is
/// still an `info`, because the server may have claimed a job and released it again.
pub fn is_unanswered(completion: &Event) -> bool {
    let is_refused = completion.err.as_ref().is_some_and(|err| status_of(&err.kind).is_some());
    matches!(completion.kind, EventKind::Info | EventKind::Invoke) && !is_refused
}

/// The HTTP status of a refusal; `None` for any other code.
fn status_of(code: &str) -> Option<u16> {
    REFUSALS.iter().find(|(_, codes)| codes.contains(&code)).map(|(status, _)| *status)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn what_the_rules_refuse_is_not_turned_away() {
        let failure = |kind: &str, sent| OperationError { kind: kind.to_owned(), sent };
        assert!(is_unavailable(&failure("refused", false)));
        assert!(is_unavailable(&failure("no_leader", true)));
        assert!(is_unavailable(&failure(UNSERVED, true)));
        assert!(!is_unavailable(&failure("stale_token", true)));
    }

    /// The server's own document: what it says is not applied is a refusal here, and nothing else is.
    #[test]
    fn the_refusals_are_those_of_the_contract() {
        let document = include_str!("../../docs/errors.md");
        let rows = document.lines().filter_map(|line| {
            let cells: Vec<&str> = line.split('|').map(str::trim).collect();
            let status: u16 = cells.get(1)?.parse().ok()?;
            Some((status, cells[2].trim_matches('`').to_owned(), cells[4] == "no"))
        });
        let mut documented: Vec<(u16, String)> = rows
            .filter(|(_, _, is_refusal)| *is_refusal)
            .map(|(status, code, _)| (status, code))
            .collect();
        let mut known: Vec<(u16, String)> = REFUSALS
            .iter()
            .flat_map(|(status, codes)| codes.iter().map(|code| (*status, (*code).to_owned())))
            .collect();
        documented.sort();
        known.sort();
        assert_eq!(known, documented);
    }

    fn error(status: u16, code: &str, applied: &str) -> HttpOutcome {
        let body = json!({"error": "a sentence", "code": code, "retryable": false,
            "applied": applied, "details": {}});
        HttpOutcome::Answered { status, body: Some(body) }
    }

    fn kind(class: &Classification) -> (EventKind, &str) {
        match class {
            Classification::Completed(kind, failure) => {
                (*kind, failure.as_ref().map_or("", |f| &f.kind))
            }
            Classification::Dropped => panic!("dropped"),
        }
    }

    fn write(outcome: &HttpOutcome) -> Classification {
        classify(OperationKind::Complete, outcome)
    }

    #[test]
    fn what_was_never_sent_has_failed() {
        assert_eq!(kind(&write(&HttpOutcome::NotConnected)), (EventKind::Fail, "refused"));
        for outcome in [HttpOutcome::TimedOut, HttpOutcome::Reset, HttpOutcome::Closed] {
            assert_eq!(kind(&write(&outcome(RequestSent::Nothing))).0, EventKind::Fail);
        }
    }

    #[test]
    fn what_was_lost_after_sending_is_unknown() {
        for outcome in [HttpOutcome::TimedOut, HttpOutcome::Reset, HttpOutcome::Closed] {
            assert_eq!(kind(&write(&outcome(RequestSent::Perhaps))).0, EventKind::Info);
        }
    }

    #[test]
    fn success_is_ok() {
        for status in [200, 201] {
            let outcome = HttpOutcome::Answered { status, body: Some(json!({"rev": 1})) };
            assert_eq!(write(&outcome), Classification::Completed(EventKind::Ok, None));
        }
    }

    #[test]
    fn every_refusal_of_the_table_has_failed() {
        for (status, codes) in REFUSALS {
            for code in *codes {
                assert_eq!(kind(&write(&error(*status, code, "no"))), (EventKind::Fail, *code));
            }
        }
    }

    #[test]
    fn a_lost_outcome_is_unknown() {
        let class = write(&error(504, "outcome_unknown", "unknown"));
        assert_eq!(kind(&class), (EventKind::Info, "outcome_unknown"));
    }

    // Whatever breaks the contract may have been applied, and rejects the run.
    #[test]
    fn a_response_outside_the_contract_is_unexpected() {
        let outside = [
            HttpOutcome::Answered { status: 500, body: None },
            HttpOutcome::Answered { status: 200, body: None },
            HttpOutcome::Answered { status: 200, body: Some(json!([])) },
            HttpOutcome::Answered { status: 204, body: Some(json!({})) },
            error(200, "stale_token", "no"),
            error(409, "stale_token", "unknown"),
            error(409, "no_such_code", "no"),
            error(503, "stale_token", "no"),
            error(504, "outcome_unknown", "no"),
        ];
        for outcome in outside {
            assert_eq!(kind(&write(&outcome)), (EventKind::Info, UNEXPECTED), "{outcome:?}");
        }
    }

    #[test]
    fn a_failed_read_is_dropped() {
        for outcome in [HttpOutcome::TimedOut(RequestSent::Perhaps), error(503, "no_leader", "no")]
        {
            assert_eq!(classify(OperationKind::Get, &outcome), Classification::Dropped);
        }
    }
}
