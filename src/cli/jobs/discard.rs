//! `queue discard`: deletes failed jobs.

use clap::Args;

use super::bulk::{BulkOperation, SelectionArgs};
use crate::{
    cli::{
        base::{Exit, Failure},
        input::filter::job_or_filter,
        output::{
            pages::page_size,
            report::{CommandOutput, Table, jobs},
        },
        session::Session,
    },
    wire::{BulkDeed, DiscardRequest, DiscardResponse, Discarded, DiscardedJobs},
};

const EXAMPLES: &str = "\
Examples:
  queue discard 01J8ZQ4N3V6W1T0R5B7C9D2E4F
  queue discard --queue mail --all
  queue discard --type thumbnail --ended-before 2d --dry-run

A deleted job's payload isn't erased: `queue get` and `queue history` still find it in the
archive.";

/// Delete failed jobs; prints how many.
#[derive(Debug, Args)]
#[command(
    override_usage = "queue discard <ID>...\n       queue discard --queue <QUEUE>|--error <TEXT>|… [--all]"
)]
#[command(after_help = EXAMPLES, group = job_or_filter())]
pub(crate) struct DiscardArgs {
    #[command(flatten)]
    selection: SelectionArgs,
}

impl DiscardArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<Exit, Failure> {
        let SelectionArgs { work_id, more, amount, dry_run, which: found_by } = self.selection;
        if !more.is_empty() {
            let ids = work_id.into_iter().chain(more);
            return BulkOperation::of_any_state(BulkDeed::Discard)
                .run_among(session, ids, dry_run)
                .await;
        }
        let queue = found_by.queue_alone().filter(|_| !dry_run).cloned();
        let deed = BulkDeed::Discard;
        let bulk = BulkOperation::new(deed, found_by.filter(deed.states(None)));
        let mut left = match work_id {
            Some(_) => 1,
            None => amount.maximum(session, &bulk, dry_run).await?,
        };
        if work_id.is_none() && queue.is_none() {
            return bulk.run(session, left, dry_run).await;
        }

        let mut count = 0;
        loop {
            let limit = page_size(left);
            let which = match (&work_id, &queue) {
                (Some(work_id), _) => Discarded::Job { work_id: work_id.clone() },
                (None, Some(queue)) => {
                    Discarded::Jobs(DiscardedJobs { queue: queue.clone(), limit })
                }
                (None, None) => unreachable!("one of them is there"),
            };
            let request = DiscardRequest { which, request_id: None };
            let response = session.client.discard(request).await;
            let response = response.map_err(|error| after(Failure::from(error), count))?.value;
            count += response.count;
            left = left.saturating_sub(response.count);
            if !response.more || left == 0 || response.count == 0 {
                return session.end(&report(&DiscardResponse { count, ..response }), Exit::OK);
            }
        }
    }
}

/// Adds to a failure that `count` jobs were deleted in earlier rounds.
fn after(failure: Failure, count: u64) -> Failure {
    if count == 0 {
        return failure;
    }
    let told =
        failure.map_message(|message| format!("{message}\n{} deleted before that", jobs(count)));
    told.with("count", count)
}

fn report(response: &DiscardResponse) -> CommandOutput {
    let pairs = vec![
        ("status", response.status.as_str().into()),
        ("count", response.count.into()),
        ("more", if response.more { "yes: use --limit N or --all" } else { "no" }.into()),
        ("rev", response.rev.0.into()),
    ];
    CommandOutput {
        json: serde_json::to_vec(response).expect("plain data serializes").into(),
        items: None,
        plain: vec![response.count.to_string()],
        table: Table::of_pairs(pairs),
    }
}
