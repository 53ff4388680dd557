//! `queue gather`: adds child jobs, releases the job until they have finished, and prints their outcomes.

use std::{path::PathBuf, time::Duration};

use clap::Args;
use quorate::node::RemedyCommand;
use quorate_client::ClientError;
use state::{OutcomeKind, QueueName, StepName, WaitStatus};
use tokio::time::sleep;
use wire::{ChildState, ChildrenQuery, ChildrenValue, Code, PAGE_MAX};

use super::{
    job::CurrentJob,
    pipes,
    stop::{stopped, unless_terminated},
    wait::{Wait, check_timeout_flag, wait_duration},
};
use crate::{
    cli::{
        base::{Exit, Failure},
        input::{
            child_items::{ChildItems, ChildPage},
            job_defaults::JobDefaults,
            job_file::FileOptions,
        },
        output::{
            child_rows,
            pages::items_of,
            report::{CommandOutput, OutputStyle, cannot_print, main_line, print_stderr},
        },
        session::Session,
    },
    config::{Format, ProcessEnvironment},
    worker::{
        Marker,
        script::{CallOutcome, PAUSE, is_full},
    },
};

/// How long a parent is released if its children find no space.
const FULL_DELAY: Duration = Duration::from_secs(5);

const EXAMPLES: &str = "\
Examples, in a script under `queue worker`:
  parts=$(queue step split -- ./split) || exit
  rows=$(echo \"$parts\" | queue gather resize --queue images --file - --max 1h) || exit
  echo \"$rows\" | jq -r .result | queue step join -- ./join

Prints a line of JSON per child, in input order, with index, work_id, state, result and error. Exit
code 7 if a child was unsuccessful, and 10 on timeout, which cancels the children and prints nothing.
If the script exits with that code, `queue retry` runs the unsuccessful children again.

Every run must provide the same jobs, so compute them in a step. The job fails if they differ, or if
a result is omitted or hidden from the access token. Don't pipe the rows straight into `queue step`:
that step would keep the worker's slot while the children run.";

/// Run child jobs, release the job until they finish, and print their outcomes.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct GatherArgs {
    /// Name of this set of children, unique among the job's steps and waits.
    #[arg(value_name = "NAME", value_parser = StepName::parse)]
    name: StepName,
    /// Add the jobs in this file (`-`: stdin), in any format of `queue add --file`.
    #[arg(long, value_name = "FILE")]
    file: PathBuf,
    /// Add children that name no queue to this queue [default: default].
    #[arg(long, value_name = "QUEUE", value_parser = QueueName::parse)]
    queue: Option<QueueName>,
    /// Wait at most this long, from when all children are added [default: no limit].
    #[arg(long, value_name = "DURATION", value_parser = wait_duration)]
    max: Option<Duration>,
    /// Print no rows; only the exit code shows the outcome.
    #[arg(long)]
    no_result: bool,
    #[command(flatten)]
    file_options: FileOptions,
}

impl GatherArgs {
    pub(crate) async fn run(
        self,
        session: &Session,
        environment: &ProcessEnvironment,
        flags: &[(&str, String)],
    ) -> Result<Exit, Failure> {
        let job = CurrentJob::for_workflow_call(session, environment).await?;
        check_timeout_flag(self.max, flags)?;
        let wait = Wait { call: job.wait_request(&self.name), timeout: self.max, job };
        unless_terminated(environment, self.call(&wait, session.style)).await
    }

    async fn call(&self, wait: &Wait<'_>, style: OutputStyle) -> Result<Exit, Failure> {
        let (job, name) = (&wait.job, &self.name);
        // The call begins after its input has ended, so that it follows a step that writes this input.
        let defaults = JobDefaults {
            job: wire::AddRequest { queue: self.queue.clone(), ..Default::default() },
            retry_for: None,
        };
        let items = ChildItems::read(&self.file, self.file_options.clone(), defaults, false);
        let items = items.await.map_err(|failure| {
            let message = format!("`{name}` can't read its jobs: {}", failure.message());
            if failure.is("files") { failure } else { Failure::usage(message) }
        })?;
        let call = (OutcomeKind::Wait, name.clone());
        let _reserved = job.begin(&call, false)?;
        // Steps and sets share the names in `forget`.
        job.reserve(&(OutcomeKind::Step, name.clone()))?;

        let mut known = wait.load(&call).await?;
        if !known.as_ref().is_some_and(|set| set.read) {
            self.add(job, &items).await?;
            known = None;
        }
        let value: ChildrenValue = match wait.until_over(known).await? {
            (WaitStatus::Waiting, _) => {
                return job.end(&call, CallOutcome::WaitEnd).and(Err(stopped()));
            }
            (WaitStatus::TimedOut, _) => {
                job.end(&call, CallOutcome::Error(Exit::WAIT_TIMED_OUT.0))?;
                let counts = job
                    .saved(Some(name))
                    .await?
                    .waits
                    .remove(name)
                    .and_then(|saved_wait| saved_wait.children);
                let counts = counts
                    .map(|child_counts| format!(": {}", child_rows::summary_line(&child_counts)));
                let message = format!(
                    "the wait for the children of `{name}` has timed out{}",
                    counts.unwrap_or_default()
                );
                return Err(Failure::new(Exit::WAIT_TIMED_OUT, "wait_timed_out", message));
            }
            (WaitStatus::Signalled, value) => serde_json::from_str(value.get()).map_err(|_| {
                Failure::usage(format!(
                    "`{name}` was another kind of wait in an earlier run; use another name"
                ))
            })?,
        };
        let ChildrenValue { counts, digest, .. } = value;
        if !self.no_result && (counts.total, digest) != (items.total, Some(items.digest)) {
            return Err(self.other_items(job));
        }
        let exit = if counts.unsuccessful() == 0 { Exit::OK } else { Exit::JOB_FAILED };
        job.end(
            &call,
            if exit == Exit::OK { CallOutcome::Value } else { CallOutcome::Error(exit.0) },
        )?;
        let mut first = None;
        if !self.no_result {
            first = self.print(job, counts.total, style).await?;
        }
        if exit != Exit::OK {
            let (counts, first) = (child_rows::summary_line(&counts), first.unwrap_or_default());
            print_stderr(&format!("`{name}` has {counts}{first}\n"));
        }
        Ok(exit)
    }

    /// Sends the items that the set lacks. Releases the job while they find no space, unless that would lose work.
    async fn add(&self, job: &CurrentJob<'_>, items: &ChildItems) -> Result<(), Failure> {
        let (token, name) = (Some(job.token), Some(self.name.clone()));
        // The first page is empty. Once the set exists, the servers accept the job's unsaved outcomes even in a shortage.
        let mut page = ChildPage { token, name, ..items.empty_page(job.id.clone()) };
        while !job.local.has(Marker::ScriptOver) {
            match job.retrying(|| job.client.add_children(&page)).await {
                Ok(set) if set.added == set.total => break,
                Ok(set) if job.save(None).await? => {
                    (page.offset, page.items) = (set.added, items.page_at(set.added)?);
                    continue;
                }
                Ok(_) => page.items.clear(),
                Err(error) if is_full(&error) => {
                    if let Some(_no_steps) = job.exclude_branches().await? {
                        let retry_in = job.calls(|calls| calls.next_retry_in())?;
                        let delay = retry_in.unwrap_or(FULL_DELAY).min(FULL_DELAY);
                        let reason =
                            format!("the children of `{}` wait for space: {error}", self.name);
                        job.release_if_saved(reason, Some(delay)).await?;
                    }
                }
                Err(ClientError::Api(error)) if error.code == Code::IdConflict => {
                    return Err(self.other_items(job));
                }
                Err(error) => return Err(items.failure_of(&page, error)),
            }
            sleep(PAUSE).await;
        }
        if !job.keeps_job && job.calls(|calls| calls.has_piped_step())? && pipes::may_feed_step() {
            print_stderr(&format!(
                "warning: a step reads the output of `{}`, so this job keeps its slot while its children run; store the \
                 output in a variable or a file first\n",
                self.name
            ));
        }
        Ok(())
    }

    /// Prints all rows, but fails rather than leave out a row or a result. Describes the first unsuccessful child.
    async fn print(
        &self,
        job: &CurrentJob<'_>,
        total: u32,
        style: OutputStyle,
    ) -> Result<Option<String>, Failure> {
        let (name, token, limit) = (Some(self.name.clone()), Some(job.token), Some(PAGE_MAX));
        let mut query = ChildrenQuery { name, limit, token, ..ChildrenQuery::default() };
        let mut first = None;
        loop {
            // Another branch must not release the job while this one only waits for a response.
            let running = job.local.begin_step();
            let page = job.retrying_with_body(|| job.client.children(&job.id, &query)).await?;
            drop(running);
            let (rows, next) = (&page.value.items, page.value.next);
            let indexes = query.after.map_or(0, |position| position + 1)
                ..next.map_or(total, |position| position + 1);
            let hidden = (rows.len() < indexes.len()).then(|| {
                "some children are hidden, because the access token isn't for their queues"
                    .to_owned()
            });
            if let Some(why) = hidden.or_else(|| child_rows::omission(rows)) {
                let name = &self.name;
                return Err(Failure::usage(format!(
                    "`{name}` can't print its rows: {why}. If the script doesn't need them, pass --no-result"
                )));
            }
            first = first.or_else(|| {
                let row = rows.iter().find(|row| row.state != ChildState::Completed)?;
                let error =
                    row.error.as_deref().map_or_else(|| row.state.as_str().to_owned(), main_line);
                Some(format!("; child {} ({}): {error}", row.index, child_rows::id_of(row)))
            });
            let lines = CommandOutput {
                items: Some(items_of(&page.body, "items")),
                ..CommandOutput::default()
            };
            lines
                .print(OutputStyle { format: Format::Jsonl, ..style })
                .map_err(|error| cannot_print(&error))?;
            if next.is_none() {
                return Ok(first);
            }
            query.after = next;
        }
    }

    fn other_items(&self, job: &CurrentJob<'_>) -> Failure {
        let name = &self.name;
        let retry = RemedyCommand::on("retry", &job.id).option("--from", name);
        Failure::usage(format!(
            "the jobs of `{name}` differ from those of an earlier run. Restore the earlier script. Or, if all children may run \
             again, compute them in a step, and then run {retry}"
        ))
    }
}
