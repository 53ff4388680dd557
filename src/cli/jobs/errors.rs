//! `queue errors`: groups the errors of failed jobs.

use std::cmp::Reverse;

use clap::Args;
use quorate_client::{Answer, ListRequest};
use state::{JobState, QueueName};
use wire::{ErrorGroup, ErrorsResponse};

use crate::cli::{
    base::{Exit, Failure},
    input::{filter::FilterArgs, states},
    output::{
        pages::{PagePrinter, items_of},
        report::{Cell, CommandOutput, Table, main_line, shortened},
        times::{from_now, now_ms},
    },
    session::Session,
};

const EXAMPLES: &str = "\
Examples:
  queue errors mail
  queue errors --ended-since 03:00
  queue retry --error-group 5408370f14f8b8ad --all

Errors that differ only in words with digits form one group; `#` stands for these words.
Of a stack trace, only the message, the root cause and the innermost frame count.";

/// Show the errors of failed jobs, the most frequent first; prints `id count error`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct ErrorsArgs {
    /// Select jobs in this queue [default: all queues].
    #[arg(value_name = "QUEUE", value_parser = QueueName::parse, conflicts_with = "queue")]
    of_queue: Option<QueueName>,
    /// Show at most this many groups, 1 to 1000.
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=1000))]
    limit: u32,
    #[command(flatten)]
    which: FilterArgs,
    /// Select jobs in this state; comma-separated or repeated [default: failed].
    #[arg(long = "state", value_name = "STATE", value_parser = states::any(), value_delimiter = ',')]
    states: Vec<JobState>,
}

impl ErrorsArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<Exit, Failure> {
        // Without the same filters, a command would also take jobs that weren't shown.
        let mut others = self.which.clone();
        let queue = others.queue.take().or_else(|| self.of_queue.clone());
        let filters = if others == FilterArgs::default() && self.states.is_empty() {
            queue.map(|queue| format!(" --queue {queue}")).unwrap_or_default()
        } else {
            " <the same filters>".to_owned()
        };
        let request =
            ListRequest { limit: self.limit, ..self.which.request(self.of_queue, self.states) };
        let response = session.client.errors(&request).await?;
        let note = match response.value.errors.first() {
            Some(first) => format!(
                "To run the jobs of a group again: queue retry{filters} --error-group {} --all",
                first.id
            ),
            None => "no errors. For jobs and steps that await a retry, see `queue list --retrying`"
                .to_owned(),
        };
        let pages = PagePrinter::new(session.style, "errors");
        pages.finish(&report(&response), &serde_json::json!({}), Some(&note))?;
        Ok(Exit::OK)
    }
}

fn report(response: &Answer<ErrorsResponse>) -> CommandOutput {
    let errors = &response.value.errors;
    let now_ms = now_ms();
    CommandOutput {
        json: response.body.clone(),
        items: Some(items_of(&response.body, "errors")),
        plain: errors
            .iter()
            .map(|group| format!("{} {} {}", group.id, group.count, main_line(&group.error)))
            .collect(),
        table: Table::list(
            ["GROUP", "JOBS", "QUEUES", "FIRST", "LAST", "LAST JOB", "ERROR"],
            errors.iter().map(|group| row(group, now_ms)),
        ),
    }
}

fn row(group: &ErrorGroup, now_ms: u64) -> [Cell; 7] {
    [
        group.id.into(),
        group.count.into(),
        queues(group).into(),
        from_now(group.first_at_ms, now_ms).into(),
        from_now(group.last_at_ms, now_ms).into(),
        (&group.work_id).into(),
        Cell::filling(main_line(group.label.as_ref().unwrap_or(&group.error))),
    ]
}

/// Names the queues with the most jobs of a group: `mail`, or `mail 140, sms 3, …`.
fn queues(group: &ErrorGroup) -> String {
    const NAMED_MAX: usize = 2;
    let name = |queue: &QueueName| shortened(queue.as_str(), 16);
    let mut queues: Vec<_> = group.queues.iter().collect();
    if let [(only, _)] = queues[..] {
        return name(only);
    }
    queues.sort_by_key(|(_, count)| Reverse(**count));
    let named =
        queues.iter().take(NAMED_MAX).map(|(queue, count)| format!("{} {count}", name(queue)));
    let more = (queues.len() > NAMED_MAX).then(|| "…".to_owned());
    named.chain(more).collect::<Vec<_>>().join(", ")
}
