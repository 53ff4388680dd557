//! `queue change` and `queue move`: change the priority, delay, queue, tags or payload of jobs.

use std::{collections::BTreeMap, time::Duration};

use clap::{ArgGroup, Args};
use quorate_client::Answer;
use state::{JobState, QueueName};
use wire::{BulkVerb, ChangeRequest, ChangeResponse, JobChanges, PAYLOAD_BYTES_MAX};

use super::bulk::{BulkOperation, SelectionArgs};
use crate::{
    cli::{
        base::{Exit, Failure},
        input::{self, filter::job_or_filter, states},
        output::report::{CommandOutput, Table, serde_name},
        session::Session,
    },
    config,
};

const EXAMPLES_OF_CHANGE: &str = "\
Examples:
  queue change 01J8ZQ4N3V6W1T0R5B7C9D2E4F --priority 90
  queue change report-7 --payload @fixed.json && queue retry report-7
  queue change --queue mail --tag customer=7 --delay 1h --all

The job keeps its id, and `queue get` shows who changed what. A job can't be changed while a
worker holds it.";

const EXAMPLES_OF_MOVE: &str = "\
Examples:
  queue move --to bulk 01J8ZQ4N3V6W1T0R5B7C9D2E4F
  queue move --to bulk --queue mail --type newsletter --all
  queue move --back --queue mail-dead --all";

/// The jobs to change.
#[derive(Debug, Args)]
struct ChangedJobsArgs {
    #[command(flatten)]
    selection: SelectionArgs,
    /// Select jobs in this state; comma-separated or repeated [default: waiting jobs and failed jobs].
    #[arg(long, value_name = "STATE", requires = "filter", conflicts_with = "work_id", value_parser = states::any(),
          value_delimiter = ',')]
    state: Vec<JobState>,
}

/// Change the priority, delay, queue, tags or payload of jobs that no worker holds.
#[derive(Debug, Args)]
#[command(
    override_usage = "queue change --priority <N>|--to <QUEUE>|… <ID>...\n       queue change --priority <N>|--to <QUEUE>|… --queue <QUEUE>|--error <TEXT>|… [--all]"
)]
#[command(after_help = EXAMPLES_OF_CHANGE, group = job_or_filter())]
#[command(group = ArgGroup::new("changes").required(true).multiple(true)
          .args(["priority", "delay", "to", "set_tag", "remove_tag", "payload"]))]
pub(crate) struct ChangeArgs {
    /// Set the priority, from 0 to 100; higher runs first.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(0..=100))]
    priority: Option<u8>,
    /// Wait this long, from now, before a worker may claim the job; `0s` makes it ready at once.
    #[arg(long, value_name = "DURATION", value_parser = config::duration)]
    delay: Option<Duration>,
    /// Move the jobs to this queue.
    #[arg(long, value_name = "QUEUE", value_parser = QueueName::parse)]
    to: Option<QueueName>,
    /// Set a tag; may be repeated.
    #[arg(long, value_name = "KEY=VALUE", value_parser = input::tag)]
    set_tag: Vec<(String, String)>,
    /// Remove a tag; may be repeated.
    #[arg(long, value_name = "KEY")]
    remove_tag: Vec<String>,
    /// Replace the payload: JSON, `@file`, or `-` for stdin.
    #[arg(long, value_name = "JSON")]
    payload: Option<String>,
    #[command(flatten)]
    jobs: ChangedJobsArgs,
}

/// Move jobs that no worker holds to another queue.
#[derive(Debug, Args)]
#[command(
    override_usage = "queue move --to <QUEUE>|--back <ID>...\n       queue move --to <QUEUE>|--back --queue <QUEUE>|--error <TEXT>|… [--all]"
)]
#[command(after_help = EXAMPLES_OF_MOVE, group = job_or_filter())]
pub(crate) struct MoveArgs {
    /// Move the jobs to this queue.
    #[arg(long, value_name = "QUEUE", value_parser = QueueName::parse, required_unless_present = "back")]
    to: Option<QueueName>,
    /// Return jobs from a dead-letter queue to their source queues, with new attempts.
    #[arg(long, conflicts_with = "to")]
    back: bool,
    #[command(flatten)]
    jobs: ChangedJobsArgs,
}

impl ChangeArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<Exit, Failure> {
        let read = |given: String| input::json("--payload", &given, PAYLOAD_BYTES_MAX);
        let set = self.set_tag.into_iter().map(|(key, value)| (key, Some(value)));
        let removed = self.remove_tag.into_iter().map(|key| (key, None));
        let changes = JobChanges {
            queue: self.to,
            priority: self.priority,
            delay_ms: self.delay.map(input::milliseconds),
            run_at_ms: None,
            back: false,
            tags: set.chain(removed).collect::<BTreeMap<_, _>>(),
            payload: self.payload.map(read).transpose()?,
        };
        self.jobs.change(session, changes).await
    }
}

impl MoveArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<Exit, Failure> {
        let changes = JobChanges { queue: self.to, back: self.back, ..JobChanges::default() };
        self.jobs.change(session, changes).await
    }
}

impl ChangedJobsArgs {
    async fn change(self, session: &Session, changes: JobChanges) -> Result<Exit, Failure> {
        let by = session.user.clone();
        let SelectionArgs { work_id, more, amount, dry_run, which } = self.selection;
        if !more.is_empty() {
            let bulk = BulkOperation {
                change: Some(changes),
                by,
                ..BulkOperation::for_any_state(BulkVerb::Change)
            };
            return bulk.run_among(session, work_id.into_iter().chain(more), dry_run).await;
        }
        if let Some(work_id) = work_id {
            let request = ChangeRequest { work_id, changes, by, request_id: None };
            let response = session.client.change(request).await?;
            return session.end(&report(&response), Exit::OK);
        }
        let verb = BulkVerb::Change;
        let states = if self.state.is_empty() { verb.states(Some(&changes)) } else { self.state };
        let bulk = BulkOperation {
            change: Some(changes),
            by,
            ..BulkOperation::new(verb, which.filter(states))
        };
        let maximum = amount.maximum(session, &bulk, dry_run).await?;
        bulk.run(session, maximum, dry_run).await
    }
}

fn report(response: &Answer<ChangeResponse>) -> CommandOutput {
    let ChangeResponse { status, work_id, rev, .. } = &response.value;
    let done = serde_name(status);
    let pairs =
        [("work_id", work_id.into()), ("status", done.as_str().into()), ("rev", rev.0.into())];
    CommandOutput {
        json: response.body.clone(),
        items: None,
        plain: vec![done],
        table: Table::from_pairs(pairs),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use crate::cli::Cli;

    #[test]
    fn a_change_says_what_and_of_which_jobs() {
        let parse = |words: &[&str]| {
            Cli::try_parse_from([&["queue"], words].concat()).map_err(|error| error.to_string())
        };
        for good in [
            &["change", "a", "--priority", "9"][..],
            &["change", "--queue", "q", "--set-tag", "a=b", "--remove-tag", "c", "--all"],
            &["move", "--to", "q", "a"],
            &["move", "--to", "q", "--error", "x", "--dry-run"],
        ] {
            parse(good).unwrap();
        }
        for (bad, hint) in [
            (&["change", "a"][..], "--priority"),
            (&["change", "--priority", "9"], "ID"),
            (&["change", "--priority", "9", "a", "--queue", "q"], "cannot be used"),
            (&["move", "a"], "--to"),
        ] {
            let error = parse(bad).unwrap_err();
            assert!(error.contains(hint), "{bad:?}: {error}");
        }
    }
}
