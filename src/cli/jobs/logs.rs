//! `queue logs`: shows the latest output of a job's command.

use std::time::Duration;

use clap::Args;
use serde_json::{Value, json};

use crate::{
    cli::{
        base::{Exit, Failure},
        output::report::{CommandOutput, Table, cannot_print, print, print_stderr, readable},
        session::Session,
    },
    client::is_terminal,
    queue::JobId,
    wire::Job,
};

/// How long each call waits for the job's end before the output is updated.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

const NOTES: &str = "\
While a command runs, `queue worker` saves its last lines in the job at least every 10 s, unless
the command reports its own progress. The complete output is in the worker's log.";

/// Show the latest output of a job's command.
#[derive(Debug, Args)]
#[command(after_help = NOTES)]
pub(crate) struct LogsArgs {
    /// Id of the job.
    #[arg(value_name = "ID", value_parser = JobId::parse)]
    work_id: JobId,
    /// Follow the output until the job has ended; exit code 7 if it didn't complete.
    #[arg(short, long)]
    follow: bool,
}

impl LogsArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<Exit, Failure> {
        let is_json = session.style.is_json();
        let mut shown = String::new();
        let mut wait = Duration::ZERO;
        loop {
            let response = session.client.get(&self.work_id, wait).await?;
            let job = response.value.job;
            let output = readable(&output(&job).unwrap_or_default());
            let has_ended = is_terminal(job.state);
            if !is_json {
                print(&new_lines(&shown, &output)).map_err(|error| cannot_print(&error))?;
            }
            if self.follow && !has_ended {
                (shown, wait) = (output, POLL_INTERVAL);
                continue;
            }
            if output.is_empty() && !is_json {
                print_stderr("the job has no saved output\n");
            }
            let exit = if self.follow { Exit::of_job(&job) } else { Exit::OK };
            let body = json!({"work_id": job.work_id, "state": job.state, "output": output, "rev": response.value.rev});
            let report = CommandOutput {
                json: body.to_string().into(),
                items: None,
                plain: vec![],
                table: Table::default(),
            };
            return if is_json { session.end(&report, exit) } else { Ok(exit) };
        }
    }
}

/// Returns the latest output of the job's command: from its progress while it runs, and from its error after it
/// failed.
fn output(job: &Job) -> Option<String> {
    let progress = job.progress.as_deref();
    let said = progress.and_then(|said| serde_json::from_str::<Value>(said.get()).ok());
    let text = |name: &str| Some(said.as_ref()?.get(name)?.as_str()?.to_owned());
    let said = text("log").or_else(|| text("output"));
    let error = job.error.clone().filter(|_| is_terminal(job.state));
    error.or(said)
}

/// Returns the new part of `output`. Its beginning may already be cut off, so `shown` is matched by its end.
fn new_lines(shown: &str, output: &str) -> String {
    let starts = shown.char_indices().map(|(at, _)| at);
    let known = starts.map(|at| &shown[at..]).find(|rest| output.starts_with(rest));
    let new = &output[known.map_or(0, str::len)..];
    let new = if known.is_some() { new.trim_start_matches('\n') } else { new };
    if new.is_empty() { String::new() } else { format!("{}\n", new.trim_end_matches('\n')) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_new_is_printed() {
        for (shown, output, expected) in [
            ("", "a\nb", "a\nb\n"),
            ("a\nb", "a\nb", ""),
            ("a\nb", "a\nb\nc", "c\n"),
            ("a\nb\nc", "b\nc\nd", "d\n"),
            ("a\nb", "y\nz", "y\nz\n"),
            ("", "", ""),
        ] {
            assert_eq!(new_lines(shown, output), expected, "{shown:?} {output:?}");
        }
    }

    #[test]
    fn the_output_is_what_the_worker_said_and_of_a_failed_job_its_error() {
        let job = |text: &str| serde_json::from_str::<Job>(text).unwrap();
        let runs = r#"{"work_id":"a","state":"running","progress":{"log":"x","output":"y"},"error":"of the first attempt"}"#;
        assert_eq!(output(&job(runs)).as_deref(), Some("x"));
        let failed = r#"{"work_id":"a","state":"failed","progress":{"output":"x"},"error":"boom"}"#;
        assert_eq!(output(&job(failed)).as_deref(), Some("boom"));
        assert_eq!(output(&job(r#"{"work_id":"a","state":"running","progress":7}"#)), None);
    }
}
