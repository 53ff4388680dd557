//! `queue children`: lists the children of a job or a batch.

use clap::Args;
use serde_json::json;
use state::{JobId, StepName};
use wire::{ChildCounts, ChildState, ChildrenQuery, ChildrenResponse, PAGE_MAX};

use crate::cli::{
    base::{Exit, Failure},
    input::states,
    output::{child_rows, pages::PagePrinter, report::StdoutState},
    session::Session,
};

const EXAMPLES: &str = "\
Examples:
  queue children album-7 --state failed
  queue children album-7 -o jsonl | jq .result
  queue children order-17 --name resize

It prints all rows that it can. Then the exit code is 1 if a result is omitted, and 6 if the access
token isn't for the queues of some children. A workflow drops its sets when it completes.";

/// List the children of a job or a batch, with their outcomes.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct ChildrenArgs {
    /// Id of the parent or the batch.
    #[arg(value_name = "ID", value_parser = JobId::parse)]
    work_id: JobId,
    /// Select this set of children [default: the job's newest set].
    #[arg(long, value_name = "NAME", value_parser = StepName::parse)]
    name: Option<StepName>,
    /// Select children in this state; comma-separated or repeated.
    #[arg(long = "state", value_name = "STATE", value_parser = states::child_state(), value_delimiter = ',')]
    states: Vec<ChildState>,
}

impl ChildrenArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<Exit, Failure> {
        let Self { work_id, name, states } = self;
        let selected = |counts: &ChildCounts| -> u32 {
            let all = ChildState::ALL.into_iter();
            let all = all.filter(|state| states.is_empty() || states.contains(state));
            all.map(|state| child_rows::count_in(counts, state)).sum()
        };
        let (limit, mut pages) = (Some(PAGE_MAX), PagePrinter::new(session.style, "items"));
        let mut query =
            ChildrenQuery { name, states: states.clone(), limit, ..ChildrenQuery::default() };
        // Children finish between two pages, so only the smallest count is certain.
        let (mut expected, mut printed, mut omission) = (u32::MAX, 0, None);
        loop {
            let response = session.client.children(&work_id, &query).await?;
            let ChildrenResponse { name, counts, digest, items, next, rev, .. } = &response.value;
            (expected, printed) = (expected.min(selected(counts)), printed + items.len());
            omission = omission.or_else(|| child_rows::omission(items));
            let page = child_rows::report(&response);
            if next.is_none() {
                let rest = json!({"work_id": work_id, "name": name, "counts": counts, "digest": digest, "next": next, "rev": rev});
                let note = format!("{name}: {}", child_rows::summary_line(counts));
                pages.finish(&page, &rest, Some(&note))?;
                break;
            }
            if pages.print(&page)? == StdoutState::Gone {
                expected = 0;
                break;
            }
            (query.name, query.after) = (Some(name.clone()), *next);
        }
        match ((expected as usize).saturating_sub(printed), omission) {
            (0, None) => Ok(Exit::OK),
            (0, Some(omission)) => Err(Failure::new(Exit::FAILED, "omitted", omission)),
            (hidden, omission) => {
                let message = format!(
                    "{hidden} of {expected} children aren't shown, because the access token isn't for their queues\n{}",
                    omission.unwrap_or_default()
                );
                Err(Failure::new(Exit::DENIED, "forbidden", message.trim_end()))
            }
        }
    }
}
