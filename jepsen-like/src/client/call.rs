//! The meaning of responses to calls.

use jepsen_like::{
    classify::{Classification, HttpOutcome, RequestSent, UNSERVED, classify},
    history::{EventKind, OperationError, OperationKind},
};
use serde_json::Value;

use crate::http::{HttpResponse, TransportError};

/// The entry for the history, and the body of a success.
pub(super) fn judged(
    f: OperationKind,
    result: Result<HttpResponse, TransportError>,
) -> (EventKind, Option<OperationError>, Value) {
    let outcome = match result {
        Ok(response) => {
            let body = serde_json::from_slice(&response.body).ok();
            HttpOutcome::Answered { status: response.status, body }
        }
        Err(TransportError::NotConnected) => HttpOutcome::NotConnected,
        Err(TransportError::Lost) => HttpOutcome::Closed(RequestSent::Perhaps),
        Err(TransportError::TimedOut) => HttpOutcome::TimedOut(RequestSent::Perhaps),
    };
    let class = classify(f, &outcome);
    // A refusal by the rules is a response: there is no such job.
    let is_served = matches!(outcome, HttpOutcome::Answered { status, .. } if status < 429);
    let body = match outcome {
        HttpOutcome::Answered { body: Some(body), .. } => body,
        _ => Value::Null,
    };
    match class {
        Classification::Completed(EventKind::Ok, _)
            if f == OperationKind::Heartbeat && !is_extended(&body) =>
        {
            let failure = OperationError { kind: "lost".to_owned(), sent: true };
            (EventKind::Fail, Some(failure), Value::Null)
        }
        Classification::Completed(kind, failure) => (kind, failure, body),
        Classification::Dropped => {
            let kind = if is_served { "not_read" } else { UNSERVED };
            let failure = OperationError { kind: kind.to_owned(), sent: true };
            (EventKind::Fail, Some(failure), Value::Null)
        }
    }
}

/// Whether a heartbeat extended its one lease.
fn is_extended(body: &Value) -> bool {
    body["items"][0]["status"] == "extended"
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn answer(status: u16, body: &Value) -> HttpResponse {
        HttpResponse { status, body: body.to_string().into() }
    }

    #[test]
    fn a_heartbeat_that_was_told_that_its_lease_is_lost_has_failed() {
        let beat = |status: &str| {
            let body = json!({"items": [{"work_id": "a", "token": 3, "status": status}], "rev": 4});
            judged(OperationKind::Heartbeat, Ok(answer(200, &body))).0
        };
        assert_eq!(beat("extended"), EventKind::Ok);
        assert_eq!(beat("lost"), EventKind::Fail);
        assert_eq!(beat("cancel_requested"), EventKind::Fail);
    }

    #[test]
    fn what_nobody_answered_is_unknown_and_a_read_of_it_nothing() {
        assert_eq!(judged(OperationKind::Add, Err(TransportError::TimedOut)).0, EventKind::Info);
        assert_eq!(
            judged(OperationKind::Add, Err(TransportError::NotConnected)).0,
            EventKind::Fail
        );
        assert_eq!(judged(OperationKind::Get, Err(TransportError::Lost)).0, EventKind::Fail);
    }

    #[test]
    fn a_read_of_nothing_was_served_and_one_without_an_answer_was_not() {
        let kind = |result| judged(OperationKind::Get, result).1.map(|failure| failure.kind);
        let refused = |status, code| {
            let body = json!({"error": "", "code": code, "retryable": false, "applied": "no"});
            Ok(answer(status, &body))
        };
        assert_eq!(kind(refused(404, "not_found")).as_deref(), Some("not_read"));
        assert_eq!(kind(refused(503, "no_leader")).as_deref(), Some(UNSERVED));
        assert_eq!(kind(Err(TransportError::TimedOut)).as_deref(), Some(UNSERVED));
    }
}
