//! `queue logs`: shows or deletes a job's output.

mod printer;
mod progress;
mod reader;

use std::{sync::Once, time::Duration};

use clap::Args;
use quorate_client::{ClientError, is_terminal};
use serde_json::json;
use state::{JobId, JobState};
use tokio::time::{Instant, sleep, timeout};
use wire::{Code, GetResponse};

use self::{printer::LogPrinter, progress::ProgressOutput, reader::LogReader};
use crate::cli::{
    base::{Exit, Failure},
    output::{
        reader::while_stdout_is_read,
        report::{CommandOutput, Table, print_stderr, readable},
    },
    session::Session,
};

/// The pause between two reads while a job runs, and while the output of an ended attempt is arriving.
const FOLLOW_INTERVAL: Duration = Duration::from_secs(1);
const ARRIVAL_INTERVAL: Duration = Duration::from_millis(100);
/// A read of the job with this wait returns at once, but warns of a dead letter.
const SHORTEST_WAIT: Duration = Duration::from_millis(1);
/// How long `--follow` goes on trying after a call has failed.
const OUTAGE_TIMEOUT: Duration = Duration::from_mins(2);
/// How long output that needs no leader waits for the job's error, which needs one.
const LEADER_TIMEOUT: Duration = Duration::from_secs(3);

const NOTES: &str = "\
Examples:
  queue logs train-7 -f
  queue logs train-7 --last --tail 200

`queue worker` sends its commands' output every second, and tasks send theirs with `job.log`.
An attempt keeps its first 1 MiB and its last 15 MiB. The output goes to stdout. The header of
each attempt, the marks of missing parts and a failed job's error go to stderr.";

/// Show a job's output, of all its attempts.
#[derive(Debug, Args)]
#[command(after_help = NOTES)]
pub(crate) struct LogsArgs {
    /// Id of the job.
    #[arg(value_name = "ID", value_parser = JobId::parse)]
    work_id: JobId,
    /// Follow the output until the job has ended; exit code 7 if it didn't complete.
    #[arg(short, long)]
    follow: bool,
    /// Begin with the latest claim: the latest attempt, or its part after a sleep or wait.
    #[arg(long)]
    last: bool,
    /// Begin with the last N lines.
    #[arg(long, value_name = "N")]
    tail: Option<usize>,
    /// Delete the output on all servers; exit code 5 if one of them didn't respond.
    #[arg(long, conflicts_with_all = ["follow", "last", "tail"])]
    delete: bool,
}

impl LogsArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<Exit, Failure> {
        if self.delete {
            return self.delete(session).await;
        }
        let printing = Box::pin(self.show(session));
        if self.follow { while_stdout_is_read(printing).await } else { printing.await }
    }

    async fn show(&self, session: &Session) -> Result<Exit, Failure> {
        // Each wait for a dead letter warns of it.
        let once = Once::new();
        let warn = move |text: &str| once.call_once(|| print_stderr(&format!("warning: {text}\n")));
        let client = &session.client.clone().on_warning(warn).without_attempt_warnings();
        let id = &self.work_id;
        let mut printer = LogPrinter::new(session.style.is_json());
        let mut progress = ProgressOutput::new(self.tail);
        let mut reader = match LogReader::open(client, self).await {
            Ok(reader) => Some(reader),
            Err(error) if has_no_logs(&error) => None,
            Err(error) => return Err(error.into()),
        };
        // The job is read before the output, so that no output from before its end is missed.
        let mut job = None;
        let mut checked_stage = None;
        loop {
            let is_arriving = match &mut reader {
                Some(reader) => reader.read(&mut printer).await?,
                None => false,
            };
            if printer.is_closed() {
                return Ok(Exit::OK);
            }
            let has_ended = job.as_ref().is_some_and(|response: &Option<GetResponse>| {
                response.as_ref().is_none_or(|response| is_terminal(response.job.state))
            });
            if is_arriving {
                sleep(ARRIVAL_INTERVAL).await;
                continue;
            }
            if has_ended {
                break;
            }
            let has_output = reader.as_ref().is_some_and(LogReader::has_output);
            let runs = reader.as_ref().is_some_and(LogReader::is_unfinished);
            // With stored output, an unfinished job needs no leader.
            if has_output && runs {
                if !self.follow {
                    break;
                }
                // The output doesn't name the job's queue, which can change between attempts.
                let stage = reader.as_ref().map(LogReader::stage);
                if stage != checked_stage
                    && let Ok(Ok(_)) = timeout(FOLLOW_INTERVAL, client.get(id, SHORTEST_WAIT)).await
                {
                    checked_stage = stage;
                }
                sleep(FOLLOW_INTERVAL).await;
                continue;
            }
            let wait = match (self.follow, &job) {
                (false, _) => Duration::ZERO,
                (true, None) => SHORTEST_WAIT,
                (true, Some(_)) => FOLLOW_INTERVAL,
            };
            let get = outlasting_outages(self.follow, || client.get(id, wait));
            let is_optional = reader.is_some() && !self.follow;
            let response =
                if is_optional { timeout(LEADER_TIMEOUT, get).await.ok() } else { Some(get.await) };
            let current = match response {
                Some(Ok(response)) => Some(response.value),
                Some(Err(ClientError::Api(error)))
                    if is_optional && error.code == Code::NotFound =>
                {
                    None
                }
                Some(Err(error)) if !(is_optional && error.may_still_get_response()) => {
                    printer.end_line()?;
                    return Err(error.into());
                }
                _ => {
                    printer.end_line()?;
                    printer.print_note(
                        "warning: no leader responds; the job's error and progress are missing",
                    );
                    None
                }
            };
            if let Some(current) = current
                .as_ref()
                .filter(|response| self.follow && !has_output && !is_terminal(response.job.state))
            {
                printer.fallback(&progress.while_running(&current.job, reader.is_some()))?;
            }
            job = Some(current);
            if !self.follow {
                break;
            }
        }
        self.end(session, printer, &mut progress, reader.as_ref(), job.flatten().as_ref())
    }

    fn end(
        &self,
        session: &Session,
        mut printer: LogPrinter,
        progress: &mut ProgressOutput,
        reader: Option<&LogReader<'_>>,
        response: Option<&GetResponse>,
    ) -> Result<Exit, Failure> {
        let (job, has_output) =
            (response.map(|response| &response.job), reader.is_some_and(LogReader::has_output));
        let error = job.filter(|job| is_terminal(job.state)).and_then(|job| job.error.as_deref());
        printer.end_line()?;
        match (job, error) {
            (Some(job), _) if !has_output => printer.fallback(&progress.rest(job))?,
            (Some(job), Some(error)) if job.state != JobState::Completed => {
                printer
                    .print_note(&format!("error: {}", progress::summary(error, printer.recent())));
            }
            (Some(job), None) if self.follow && job.state != JobState::Completed => {
                printer.print_note(&format!("--- the job is {}", job.state.as_str()));
            }
            _ => {}
        }
        let listing = reader.map(LogReader::listing);
        let unreachable = listing.map_or(&[][..], |response| &response.unreachable);
        if !unreachable.is_empty() {
            let servers = readable(&unreachable.join(", "));
            printer.print_note(&format!(
                "warning: no response from {servers}; output that no other server has is missing"
            ));
        }
        if printer.is_empty() && !has_output {
            printer.print_note("the job has no saved output");
        }
        // A command's output is also in its progress.
        if !has_output && job.is_some_and(|job| !job.attempts.is_empty() && job.progress.is_none())
        {
            printer.print_note("hint: Python tasks store their output with `logs=True`, TypeScript tasks with `logs: true`");
        }
        let exit = job.filter(|_| self.follow).map_or(Exit::OK, Exit::from_job);
        let Some((output, gaps)) = printer.into_collected() else { return Ok(exit) };
        let body = json!({
            "work_id": self.work_id,
            "state": job.map(|job| job.state).or(listing.and_then(|response| response.state)),
            "output": output.trim_end_matches('\n'),
            "error": error,
            "attempts": listing.map_or(&[][..], |response| &response.attempts),
            "gaps": gaps,
            "unreachable": unreachable,
            "rev": response.map(|response| response.rev).max(listing.map(|response| response.rev)),
        });
        let report = CommandOutput {
            json: body.to_string().into(),
            items: None,
            plain: vec![],
            table: Table::default(),
        };
        session.end(&report, exit)
    }

    async fn delete(self, session: &Session) -> Result<Exit, Failure> {
        let response = session.client.delete_logs(&self.work_id).await?;
        let unreachable = response.value.unreachable;
        let exit = if unreachable.is_empty() { Exit::OK } else { Exit::UNAVAILABLE };
        if session.style.is_json() {
            let report = CommandOutput {
                json: response.body,
                items: None,
                plain: vec![],
                table: Table::default(),
            };
            return session.end(&report, exit);
        }
        let id = &self.work_id;
        print_stderr(&match &unreachable[..] {
            [] => format!(
                "deleted the output of job {id}; its progress and errors may still have the last lines\n"
            ),
            servers => format!(
                "deleted the output of job {id}, except on {}; repeat this when all servers respond\n",
                readable(&servers.join(", "))
            ),
        });
        Ok(exit)
    }
}

/// Whether no output is stored, because the job is unknown or has left the history.
fn has_no_logs(error: &ClientError) -> bool {
    matches!(error, ClientError::Api(error) if error.code == Code::NotFound)
}

/// Makes a call. For a reader that `follows`, repeats it while the cluster is unavailable, up to [`OUTAGE_TIMEOUT`].
async fn outlasting_outages<T, F: Future<Output = Result<T, ClientError>>>(
    follows: bool,
    call: impl Fn() -> F,
) -> Result<T, ClientError> {
    let mut deadline = None;
    loop {
        match call().await {
            Err(error) if follows && error.may_still_get_response() => {
                let deadline = *deadline.get_or_insert_with(|| {
                    print_stderr("warning: the cluster doesn't respond; trying for two minutes\n");
                    Instant::now() + OUTAGE_TIMEOUT
                });
                if Instant::now() >= deadline {
                    return Err(error);
                }
                sleep(FOLLOW_INTERVAL).await;
            }
            result => return result,
        }
    }
}
