//! The positional arguments of `queue add`: a queue, a payload, or both.

use std::ffi::OsString;

use clap::Args;
use state::{InvalidName, QueueName};

use crate::cli::base::Failure;

const TOO_MANY: &str = "too many arguments: `queue add` takes a queue and one payload. Put JSON in single quotes, so that the \
                        shell doesn't split it: queue add mail '{\"to\": \"a\"}'";

const LONE_DASH: &str = "a lone `-` could be stdin or a queue's name. To read the payload from stdin, run `queue add default -`. \
                         To add to the queue `-`, run `queue add --queue=-`";

/// The queue and the payload, as they were typed.
#[derive(Debug, Args)]
pub(super) struct AddWords {
    /// Queue to add the job to; with `--file`, for jobs that name none [default: default].
    #[arg(value_name = "QUEUE", value_parser = first_word)]
    first_word: Option<FirstWord>,
    /// Data for the worker: JSON, `@file`, or `-` for stdin [default: {}].
    #[arg(value_name = "PAYLOAD", allow_negative_numbers = true)]
    second_word: Option<String>,
    /// Further words, which get a better error than the parser's.
    #[arg(hide = true)]
    further_words: Vec<String>,
    /// The queue as a flag, as in other commands.
    #[arg(long = "queue", value_name = "QUEUE", value_parser = QueueName::parse, hide = true)]
    named_queue: Option<QueueName>,
}

#[derive(Debug, Clone)]
enum FirstWord {
    Queue(QueueName),
    Payload(String),
}

/// The meaning of the words.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct QueueAndPayload {
    pub(super) queue: Option<QueueName>,
    /// JSON, `@file` or `-`.
    pub(super) payload: Option<String>,
}

/// No queue's name begins like an object, an array, a string or `@file`.
fn first_word(text: &str) -> Result<FirstWord, InvalidName> {
    if text.trim_start().starts_with(['{', '[', '"', '@']) {
        return Ok(FirstWord::Payload(text.to_owned()));
    }
    QueueName::parse(text).map(FirstWord::Queue)
}

impl AddWords {
    /// Returns the queue's name if it is the only word.
    pub(super) fn lone_queue(&self) -> Option<&str> {
        match self {
            Self {
                first_word: Some(FirstWord::Queue(queue)),
                second_word: None,
                named_queue: None,
                ..
            } => Some(queue.as_str()),
            _ => None,
        }
    }

    /// Tells the queue from the payload. `payload_flag` is the flag that already gives payloads, if any.
    pub(super) fn resolve(self, payload_flag: Option<&str>) -> Result<QueueAndPayload, Failure> {
        if !self.further_words.is_empty() {
            return Err(Failure::usage(TOO_MANY));
        }
        if self.lone_queue() == Some("-") && payload_flag.is_none() {
            return Err(Failure::usage(LONE_DASH));
        }

        let (queue, payload) = match (self.named_queue, self.first_word, self.second_word) {
            (None, Some(FirstWord::Payload(_)), Some(word)) if QueueName::parse(&word).is_ok() => {
                return Err(Failure::usage(format!(
                    "the queue comes before the payload: queue add {word} PAYLOAD"
                )));
            }
            (_, Some(FirstWord::Payload(_)), Some(_)) => return Err(Failure::usage(TOO_MANY)),
            (queue, Some(FirstWord::Payload(payload)), None) => (queue, Some(payload)),
            (queue, None, _) => (queue, None),
            (None, Some(FirstWord::Queue(queue)), payload) => (Some(queue), payload),
            (Some(queue), Some(FirstWord::Queue(word)), None) if is_payload(word.as_str()) => {
                (Some(queue), Some(word.to_string()))
            }
            (Some(_), Some(FirstWord::Queue(_)), _) => {
                return Err(Failure::usage(
                    "the queue was given twice, as an argument and with --queue",
                ));
            }
        };

        if let Some(flag) = payload_flag.filter(|_| payload.is_some()) {
            return Err(Failure::usage(format!(
                "a payload argument can't be used with {flag}: pass only one. If the shell has split your JSON, put it in single quotes"
            )));
        }
        Ok(QueueAndPayload { queue, payload })
    }
}

/// Refuses the `30` of `--wait 30`. The parser takes it for the payload, because the optional value of `--wait` requires `=`.
pub(super) fn check_not_a_wait(
    payload: &str,
    command_line: impl Iterator<Item = OsString>,
) -> Result<(), Failure> {
    let after_wait = command_line.skip_while(|word| word != "--wait").nth(1);
    let is_time = payload.starts_with(|first: char| first.is_ascii_digit());
    if is_time && after_wait.is_some_and(|word| word == payload) {
        return Err(Failure::usage(format!(
            "to limit the wait, write --wait=DURATION, such as --wait=30s. If {payload} is the payload, put it before --wait"
        )));
    }
    Ok(())
}

/// Whether a word that could name a queue is also a payload, such as `7`.
fn is_payload(word: &str) -> bool {
    word == "-" || serde_json::from_str::<serde::de::IgnoredAny>(word).is_ok()
}

#[cfg(test)]
mod tests {
    use clap::{Command, FromArgMatches as _};

    use super::*;

    fn resolve(words: &[&str], payload_flag: Option<&str>) -> Result<QueueAndPayload, Failure> {
        let command = AddWords::augment_args(Command::new("add").no_binary_name(true));
        let matches = command.try_get_matches_from(words).unwrap();
        AddWords::from_arg_matches(&matches).unwrap().resolve(payload_flag)
    }

    #[test]
    fn the_queue_and_the_payload_are_each_optional() {
        for (words, queue, payload) in [
            (&[][..], None, None),
            (&["mail"], Some("mail"), None),
            (&["7"], Some("7"), None),
            (&["mail", "{}"], Some("mail"), Some("{}")),
            (&["mail", "-7"], Some("mail"), Some("-7")),
            (&["mail", "-"], Some("mail"), Some("-")),
            (&["{\"to\": \"a\"}"], None, Some("{\"to\": \"a\"}")),
            (&["\"text\""], None, Some("\"text\"")),
            (&["@job.json"], None, Some("@job.json")),
            (&["--queue=-"], Some("-"), None),
            (&["--queue", "mail", "-"], Some("mail"), Some("-")),
            (&["--queue", "mail", "[1]"], Some("mail"), Some("[1]")),
            (&["--queue", "mail", "7"], Some("mail"), Some("7")),
        ] {
            let resolved = resolve(words, None).unwrap();
            assert_eq!(resolved.queue.as_ref().map(QueueName::as_str), queue, "{words:?}");
            assert_eq!(resolved.payload.as_deref(), payload, "{words:?}");
        }
    }

    #[test]
    fn a_number_right_after_wait_is_no_payload() {
        let check =
            |payload, line: &str| check_not_a_wait(payload, line.split(' ').map(OsString::from));
        assert!(check("30", "add mail --wait 30").unwrap_err().message().contains("--wait=30s"));
        assert!(check("30s", "add mail --wait 30s").is_err());
        assert_eq!(check("30", "add mail 30 --wait"), Ok(()));
        assert_eq!(check("30", "add mail --wait=1m 30"), Ok(()));
        assert_eq!(check("{}", "add mail --wait {}"), Ok(()));
    }

    #[test]
    fn a_dash_is_a_queue_if_a_flag_gives_the_payload() {
        assert_eq!(resolve(&["-"], Some("--payload")).unwrap().queue.unwrap().as_str(), "-");
    }

    #[test]
    fn split_json_and_repeated_values_are_refused_with_the_cause() {
        for (words, payload_flag, cause) in [
            (&["mail", "{to:", "a}"][..], None, "single quotes"),
            (&["{to:", "a}"], None, "single quotes"),
            (&["mail", "a:1", "b:2"], None, "single quotes"),
            (&["-"], None, "`queue add default -`"),
            (&["-"], None, "`queue add --queue=-`"),
            (&["{}", "mail"], None, "the queue comes before the payload"),
            (&["letters", "--queue", "mail"], None, "the queue was given twice"),
            (&["mail", "{}"], Some("--payload"), "can't be used with --payload"),
            (&["{}"], Some("--file"), "can't be used with --file"),
        ] {
            let failure = resolve(words, payload_flag).unwrap_err();
            assert!(failure.is("usage") && failure.message().contains(cause), "{failure:?}");
        }
    }
}
