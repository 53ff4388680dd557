//! A command's failure: an exit code, and a message as text or JSON.

use quorate_client::ClientError;
use serde::Serialize;
use serde_json::{Map, Value};
use wire::{ApiError, Applied, Code};

use super::exit::{Exit, applied};
use crate::config::ConfigErrors;

/// A failed command.
#[derive(Debug, Clone, PartialEq)]
pub struct Failure {
    /// The exit code.
    pub exit: Exit,
    /// For people: one line per error.
    message: String,
    /// For programs, as JSON.
    body: ErrorBody,
}

/// An error in the shape that the API uses, with additional codes for errors of this process.
#[derive(Debug, Clone, PartialEq, Serialize)]
struct ErrorBody {
    error: String,
    code: String,
    retryable: bool,
    applied: Applied,
    details: Map<String, Value>,
}

impl Failure {
    /// Creates a failure of this process; no server was asked.
    pub fn new(exit: Exit, code: &str, message: impl Into<String>) -> Self {
        let message = message.into();
        let body = ErrorBody {
            error: message.clone(),
            code: code.into(),
            retryable: exit == Exit::UNAVAILABLE,
            applied: Applied::No,
            details: Map::new(),
        };
        Self { exit, message, body }
    }

    /// Creates a failure for a wrong command line.
    pub fn usage(message: impl Into<String>) -> Self {
        Self::new(Exit::USAGE, "usage", message)
    }

    /// Whether it has this code.
    pub fn is(&self, code: &str) -> bool {
        self.body.code == code
    }

    /// Whether the change may have been applied.
    pub fn is_unknown(&self) -> bool {
        self.body.applied == Applied::Unknown
    }

    /// The message, for people.
    pub fn message(&self) -> &str {
        &self.message
    }

    /// Rewrites the message.
    #[must_use]
    pub fn map_message(mut self, map: impl FnOnce(&str) -> String) -> Self {
        self.message = map(&self.message);
        self.body.error.clone_from(&self.message);
        self
    }

    /// Adds a detail for programs.
    #[must_use]
    pub fn with(mut self, name: &str, value: impl Into<Value>) -> Self {
        self.body.details.insert(name.to_owned(), value.into());
        self
    }

    /// Returns the text for stderr.
    pub fn render(&self, is_json: bool) -> String {
        if is_json {
            let json = serde_json::to_string(&self.body).expect("it is a map with text keys");
            return json + "\n";
        }
        let lines = self.message.lines().flat_map(|line| ["error: ", line, "\n"]);
        lines.collect()
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        let exit = Exit::from_client_error(&error);
        let code = match &error {
            ClientError::Api(error) => return Self::from_refusal(exit, error),
            ClientError::Unreachable { .. } => "unreachable",
            ClientError::Unknown { .. } => "outcome_unknown",
            ClientError::BadAnswer { .. } => "bad_answer",
        };
        let advice = match &error {
            ClientError::Unreachable { addresses, .. } if addresses == "http://127.0.0.1:8770" => {
                ". Start `queue dev` or `queue serve`, or set QUEUE_ADDR to your servers"
            }
            _ => "",
        };
        let mut failure = Self::new(exit, code, format!("{error}{advice}"));
        failure.body.applied = applied(&error);
        failure
    }
}

impl Failure {
    fn from_refusal(exit: Exit, error: &ApiError) -> Self {
        let body = ErrorBody {
            error: error.error.clone(),
            code: error.code.to_string(),
            retryable: error.retryable,
            applied: error.applied,
            details: error.details.clone(),
        };
        Self { exit, message: explain(error), body }
    }
}

/// Returns the server's sentence and error code, and the worker that holds the job, if any.
fn explain(error: &ApiError) -> String {
    let detail = |name: &str| error.details.get(name).filter(|value| !value.is_null());
    let sentence = match error.code {
        // The server refuses a token that was sent.
        Code::Unauthorized if detail("field").is_none() => {
            "The server requires an access token: name the file that has it with --access-token-file. If you did, a proxy has \
             dropped the header `Authorization`"
        }
        _ => error.error.trim_end_matches('.'),
    };
    match detail("holder").and_then(Value::as_str) {
        Some(holder) => format!("{sentence} ({}), held by {holder}", error.code),
        None => format!("{sentence} ({})", error.code),
    }
}

impl From<ConfigErrors> for Failure {
    fn from(errors: ConfigErrors) -> Self {
        let lines: Vec<Value> = errors.0.iter().map(|error| error.to_string().into()).collect();
        Self::new(Exit::USAGE, "invalid_configuration", errors.to_string()).with("faults", lines)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_refusal_is_one_line_for_people_and_itself_for_programs() {
        let error = ApiError::new(Code::StaleToken, "The job is held under another token.")
            .with("holder", "w2");
        let failure = Failure::from(ClientError::Api(Box::new(error.clone())));
        assert_eq!(
            failure.render(false),
            "error: The job is held under another token (stale_token), held by w2\n"
        );
        assert_eq!(serde_json::from_str::<ApiError>(&failure.render(true)).unwrap(), error);
        let lacks_token = ApiError::new(Code::Unauthorized, "Send `Authorization: Bearer TOKEN`.");
        let refused = Failure::from(ClientError::Api(Box::new(lacks_token)));
        assert!(refused.render(false).contains("--access-token-file"));
        assert_eq!(failure.exit, Exit::CONFLICT);
    }

    #[test]
    fn failures_of_this_process_have_the_shape_of_the_contract_too() {
        let failure = Failure::from(ClientError::Unknown { reason: "it is gone".into() });
        let json: Value = serde_json::from_str(&failure.render(true)).unwrap();
        assert_eq!(
            (&json["code"], &json["applied"]),
            (&json!("outcome_unknown"), &json!("unknown"))
        );
        assert_eq!(json["retryable"], true);
        assert_eq!(failure.render(false), "error: the outcome is unknown: it is gone\n");
    }

    #[test]
    fn each_error_of_a_configuration_is_a_line() {
        let failure = Failure::usage("a: is wrong\nb: is too");
        assert_eq!(failure.render(false), "error: a: is wrong\nerror: b: is too\n");
    }
}
