//! Failures as SQS clients get them.

use hyper::{
    StatusCode,
    header::{CONNECTION, CONTENT_TYPE, HeaderName, HeaderValue},
};
use serde_json::{Value, json};
use state::QueueName;
use wire::{ApiError, Code};

use super::retries::X_AMZ_RETRY_AFTER;
use crate::http::reply::{Failure, Reply, Response};

pub(super) const JSON: HeaderValue = HeaderValue::from_static("application/x-amz-json-1.0");
const X_AMZN_QUERY_ERROR: HeaderName = HeaderName::from_static("x-amzn-query-error");
/// The detail of an [`ApiError`] with AWS's name for it.
const NAME: &str = "sqs";

/// Gives an error AWS's name for it.
pub(crate) fn named(name: &'static str, error: ApiError) -> Failure {
    error.with(NAME, name).into()
}

/// An error in the request, with AWS's name for it.
pub(super) fn error(name: &'static str, text: impl Into<String>) -> Failure {
    named(name, ApiError::new(Code::InvalidArgument, text.into()))
}

pub(super) fn invalid(text: impl Into<String>) -> Failure {
    ApiError::new(Code::InvalidArgument, text.into()).into()
}

/// An invalid parameter, in the wording of AWS. Libraries match on it, because all such errors have one code.
pub(super) fn invalid_value(field: &str, value: &str, reason: &str) -> Failure {
    invalid(format!("Value {value:.1024} for parameter {field} is invalid. Reason: {reason}"))
}

pub(super) fn missing(field: &str) -> Failure {
    error(
        "MissingRequiredParameterException",
        format!("The request must contain the parameter {field}."),
    )
}

pub(super) fn no_queue(name: Option<&QueueName>) -> Failure {
    let name = name.map_or("with this name", QueueName::as_str);
    ApiError::new(
        Code::NotFound,
        format!("The specified queue does not exist. There is no queue {name}, or it isn't a queue of your access token."),
    )
    .into()
}

/// An error in the format of SQS.
struct SqsError<'error> {
    status: StatusCode,
    /// The name of its class in an SDK.
    name: &'error str,
    /// Its code in the XML protocol, which many programs still compare.
    code: String,
}

impl<'error> SqsError<'error> {
    fn from_error(error: &'error ApiError) -> Self {
        let (status, name) = match error.code {
            // SDKs retry every 503. A retry after throttling uses a third as much of their retry budget.
            Code::QueueFull
            | Code::RateLimited
            | Code::TooManyWaiters
            | Code::DiskFull
            | Code::MemoryFull => (StatusCode::SERVICE_UNAVAILABLE, "RequestThrottled"),
            _ if error.retryable || error.code == Code::OutcomeUnknown => {
                (StatusCode::SERVICE_UNAVAILABLE, "ServiceUnavailable")
            }
            Code::Unauthorized => (StatusCode::FORBIDDEN, "InvalidClientTokenId"),
            Code::Forbidden => (StatusCode::FORBIDDEN, "AccessDenied"),
            Code::NotFound => (StatusCode::BAD_REQUEST, "QueueDoesNotExist"),
            Code::WrongState => (StatusCode::BAD_REQUEST, "UnsupportedOperation"),
            _ => (StatusCode::BAD_REQUEST, "InvalidParameterValueException"),
        };
        let name = error.details.get(NAME).and_then(Value::as_str).unwrap_or(name);
        let code = match name {
            "QueueDoesNotExist" => "AWS.SimpleQueueService.NonExistentQueue".to_owned(),
            "QueueNameExists" => "QueueAlreadyExists".to_owned(),
            "InvalidParameterValueException" => "InvalidParameterValue".to_owned(),
            "MissingRequiredParameterException" => "MissingParameter".to_owned(),
            _ if name.contains("Batch") || name == "UnsupportedOperation" => {
                format!("AWS.SimpleQueueService.{name}")
            }
            _ => name.to_owned(),
        };
        Self { status, name, code }
    }
}

/// The response for any failure of an SQS call.
pub(crate) fn refusal(failure: Failure) -> Response {
    let Failure { error, closes_connection, .. } = failure;
    let SqsError { status, name, code } = SqsError::from_error(&error);
    let text = match (error.code, name) {
        (Code::Unauthorized, "InvalidClientTokenId") => {
            &format!("{} `queue token aws` prints the AWS access key of a token.", error.error)
        }
        _ => &error.error,
    };
    let body = json!({"__type": format!("com.amazonaws.sqs#{name}"), "message": text});
    let mut response = Response::from(Reply::ok(&body).with_status(status));
    let blamed = if status.is_server_error() { "Receiver" } else { "Sender" };
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, JSON);
    headers.insert(
        X_AMZN_QUERY_ERROR,
        HeaderValue::from_str(&format!("{code};{blamed}")).expect("our codes are ASCII"),
    );
    if let Some(retry_after_ms) = error.retry_after_ms() {
        headers.insert(X_AMZ_RETRY_AFTER, retry_after_ms.into());
    }
    if closes_connection {
        headers.insert(CONNECTION, HeaderValue::from_static("close"));
    }
    response.extensions_mut().insert(error.code);
    response
}

/// The failure of one entry of a batch.
pub(super) fn entry_error(id: &str, failure: &Failure) -> Value {
    let SqsError { status, code, .. } = SqsError::from_error(&failure.error);
    json!({"Id": id, "SenderFault": !status.is_server_error(), "Code": code, "Message": failure.error.error})
}
