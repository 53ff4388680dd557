//! Names the line of a file to which a hint or a server's error refers.

use std::collections::BTreeSet;

use indicatif::ProgressBar;
use quorate_client::ClientError;
use wire::AddRequest;

use crate::cli::{base::Failure, output::report::print_stderr};

/// How many lines of a file get a hint.
const HINTS_MAX: usize = 10;

/// Prints a hint for the first line with each mistake; the rest of a file usually repeats it.
#[derive(Default)]
pub(crate) struct HintPrinter {
    /// How many lines seem to have a mistake.
    count: usize,
    /// The hints that were printed, without their digits, which can differ between lines.
    printed: BTreeSet<String>,
}

impl HintPrinter {
    /// Prints the new hints of a job.
    pub(crate) fn check(&mut self, job: &AddRequest, line: u64, progress: &ProgressBar) {
        for hint in job.hint.iter().flat_map(|hints| split_hints(hints)) {
            if self.count <= HINTS_MAX && self.printed.insert(hint.replace(char::is_numeric, "")) {
                self.print(line, &hint, progress);
            }
        }
    }

    /// Prints a hint, unless there were too many.
    pub(crate) fn print(&mut self, line: u64, hint: &str, progress: &ProgressBar) {
        self.count += 1;
        match self.count {
            ..=HINTS_MAX => {
                progress.suspend(|| print_stderr(&format!("hint: line {line}: {hint}\n")));
            }
            count if count == HINTS_MAX + 1 => {
                progress.suspend(|| print_stderr("hint: more lines have such mistakes\n"));
            }
            _ => {}
        }
    }
}

/// Splits the hints of a job. Each hint starts a sentence with the name of its field.
fn split_hints(hints: &str) -> Vec<String> {
    hints.replace(". `", ".\n`").replace("? `", "?\n`").lines().map(str::to_owned).collect()
}

/// Adds the line number to an error about an item of the batch.
pub(crate) fn hint_for_line(error: ClientError, lines: &[u64]) -> Failure {
    let index = match &error {
        ClientError::Api(error) => error.details.get("index").and_then(serde_json::Value::as_u64),
        _ => None,
    };
    let line = index.and_then(|index| lines.get(usize::try_from(index).ok()?)).copied();
    let failure = Failure::from(error);
    match (line, lines) {
        (Some(line), _) => {
            // The index in the request would mean nothing to the user.
            let item = format!("items[{}]: ", index.unwrap_or_default());
            let with_line =
                |message: &str| format!("line {line}: {}", message.replacen(&item, "", 1));
            failure.map_message(with_line).with("line", line)
        }
        (None, [first, .., last]) => {
            failure.map_message(|message| format!("lines {first} to {last}: {message}"))
        }
        (None, _) => failure,
    }
}
