//! `queue list`: lists jobs, oldest or newest first.

use clap::Args;
use quorate_client::{Answer, ListRequest};
use serde_json::json;
use state::QueueName;
use wire::{ListForm, ListResponse};

use crate::{
    cli::{
        base::{Exit, Failure},
        input::{
            filter::FilterArgs,
            states::{self, StateOrAny},
        },
        output::{
            job_table,
            pages::{PagePrinter, items_of, page_size},
            report::{CommandOutput, StdoutState, print_stderr},
        },
        session::Session,
    },
    config::Format,
};

const EXAMPLES: &str = "\
Examples:
  queue list mail --state failed               the 100 oldest failed jobs of a queue
  queue list --newest --limit 10               the 10 jobs that were added last
  queue list --state claimed,running --all     all jobs that workers hold
  queue list --error timeout --ended-since 1h  timeouts of the last hour
  queue list --share shop-7 --archived --all   a tenant's jobs, also those in the archive
  queue list --tag customer=7 -o jsonl --all | jq .payload

JSON output is always one object. To continue a list, pass the value of `next` to --after.";

/// List jobs, oldest first; prints the ids.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
#[expect(clippy::struct_excessive_bools, reason = "flags")]
pub(crate) struct ListArgs {
    /// Select jobs in this queue [default: all queues].
    #[arg(value_name = "QUEUE", value_parser = QueueName::parse, conflicts_with = "queue")]
    of_queue: Option<QueueName>,
    /// Select jobs in this state; comma-separated or repeated.
    #[arg(long = "state", value_name = "STATE", value_parser = states::or_any(|_| true), value_delimiter = ',')]
    states: Vec<StateOrAny>,
    /// Also search the server's archive, which has the finished jobs whose retention is over.
    #[arg(long)]
    archived: bool,
    /// Select jobs that await a retry, of the job or of a workflow's step.
    #[arg(long)]
    retrying: bool,
    /// List at most this many jobs.
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..))]
    limit: u64,
    /// List all jobs.
    #[arg(long, conflicts_with = "limit")]
    all: bool,
    /// List the newest jobs first.
    #[arg(long)]
    newest: bool,
    /// Omit payloads, results, output and earlier attempts.
    #[arg(long)]
    brief: bool,
    /// Continue an earlier list: the value of its `next`.
    #[arg(long, value_name = "CURSOR")]
    after: Option<String>,
    #[command(flatten)]
    which: FilterArgs,
}

impl ListArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<Exit, Failure> {
        let mut left = if self.all { u64::MAX } else { self.limit };
        let form = self.form();
        let mut request = self.request();
        let mut pages = PagePrinter::new(session.style, "items");
        let mut has_jobs = false;
        loop {
            request.limit = page_size(left);
            let response = session.client.list_as(&request, form).await?;
            left = left.saturating_sub(response.value.items.len() as u64);
            let is_empty = response.value.items.is_empty();
            has_jobs |= !is_empty;

            if left == 0 || response.value.next.is_none() {
                let list = &response.value;
                let rest = json!({"next": list.next, "rev": list.rev});
                pages.finish(&report(&response), &rest, footer(list, has_jobs).as_deref())?;
                if !has_jobs && form.retrying.is_none() {
                    suggest_archive(session, &request);
                }
                return Ok(Exit::OK);
            }

            if !is_empty && pages.print(&report(&response))? == StdoutState::Gone {
                return Ok(Exit::OK);
            }
            request.after = response.value.next;
        }
    }

    fn form(&self) -> ListForm {
        let mut form = ListForm::default();
        form.retrying = self.retrying.then_some(true);
        let form = if self.newest { form.newest_first() } else { form };
        if self.brief { form.brief() } else { form }
    }

    fn request(self) -> ListRequest {
        let states = states::named(&self.states).unwrap_or_default();
        let mut request = self.which.request(self.of_queue, states);
        request.after = self.after;
        request.past.archived = self.archived.then_some(true);
        request
    }
}

/// Mentions `--archived` after a search that found nothing, if it may have been for old jobs. Scripts get no hint, because they
/// often poll.
pub(super) fn suggest_archive(session: &Session, request: &ListRequest) {
    let past = &request.past;
    let times =
        [past.added_before_ms, past.added_since_ms, past.ended_before_ms, past.ended_since_ms];
    let is_specific =
        past.share.is_some() || !request.tags.is_empty() || times.iter().any(Option::is_some);
    let includes_finished =
        request.states.is_empty() || request.states.iter().any(|state| state.is_terminal());

    let is_for_people = session.style.format == Format::Table;
    if is_for_people && is_specific && includes_finished && past.archived.is_none() {
        print_stderr("hint: to search older finished jobs too, add --archived\n");
    }
}

/// Returns the note below the last page. `has_jobs` says whether any page had jobs.
fn footer(list: &ListResponse, has_jobs: bool) -> Option<String> {
    match &list.next {
        Some(next) => Some(format!(
            "There are more jobs: use --limit N or --all, or continue with --after {next}."
        )),
        None if has_jobs => None,
        None => Some("no jobs".into()),
    }
}

fn report(response: &Answer<ListResponse>) -> CommandOutput {
    let jobs = &response.value.items;
    CommandOutput {
        json: response.body.clone(),
        items: Some(items_of(&response.body, "items")),
        plain: jobs.iter().map(|job| job.work_id.to_string()).collect(),
        table: job_table::build(jobs),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = r#"{"items":[
        {"work_id":"a","queue":"a-queue-with-a-long-name","work_type":"t","state":"failed","priority":50,
         "attempt":1,"max_attempts":3,"added_at_ms":1,"attempts":[]},
        {"work_id":"b","queue":"q","work_type":"t","state":"pending","priority":9,"attempt":0,
         "max_attempts":3,"added_at_ms":1,"attempts":[]}],"next":"c1-2","rev":9}"#;

    fn response_with() -> Answer<ListResponse> {
        Answer { value: serde_json::from_str(PAGE).unwrap(), body: PAGE.into() }
    }

    #[test]
    fn a_list_is_ids_for_scripts_and_rows_for_people() {
        let report = report(&response_with());
        assert_eq!(report.plain, ["a", "b"]);
        assert_eq!(report.table.rows.len(), 2);
    }

    #[test]
    fn people_are_told_that_there_are_more() {
        let mut list = response_with().value;
        assert!(footer(&list, true).unwrap().contains("--after c1-2"));
        list.next = None;
        list.items.clear();
        assert_eq!(footer(&list, true), None, "an earlier page had jobs");
        assert_eq!(footer(&list, false).unwrap(), "no jobs");
    }
}
