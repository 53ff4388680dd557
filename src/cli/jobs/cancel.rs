//! `queue cancel`: cancels jobs by their ids, or those that match a filter.

use clap::Args;
use state::JobState;
use wire::BulkVerb;

use super::bulk::{BulkOperation, SelectionArgs};
use crate::cli::{
    base::{Exit, Failure},
    input::{filter::job_or_filter, states},
    output::settled,
    session::Session,
};

const EXAMPLES: &str = "\
Examples:
  queue cancel 01J8ZQ4N3V6W1T0R5B7C9D2E4F
  queue cancel --tag campaign=spring --all
  queue cancel --queue mail --added-before 2d --dry-run

More than 100 jobs require --all or --limit. To cancel all jobs of a queue, `queue purge` is
faster. Cancelling a parent or a batch also cancels its unfinished children, and theirs.";

/// Cancel jobs; workers that run them are notified at their next heartbeat.
#[derive(Debug, Args)]
#[command(
    override_usage = "queue cancel <ID>...\n       queue cancel --queue <QUEUE>|--error <TEXT>|… [--all]"
)]
#[command(after_help = EXAMPLES, group = job_or_filter())]
pub(crate) struct CancelArgs {
    #[command(flatten)]
    selection: SelectionArgs,
    /// Select jobs in this state; comma-separated or repeated [default: all unfinished].
    #[arg(long, value_name = "STATE", requires = "filter", conflicts_with = "work_id", value_parser = states::unfinished(),
          value_delimiter = ',')]
    state: Vec<JobState>,
}

impl CancelArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<Exit, Failure> {
        let SelectionArgs { work_id, more, amount, dry_run, which } = self.selection;
        if !more.is_empty() {
            let ids = work_id.into_iter().chain(more);
            return BulkOperation::for_any_state(BulkVerb::Cancel)
                .run_among(session, ids, dry_run)
                .await;
        }
        if let Some(work_id) = work_id {
            let response = session.client.cancel(work_id).await?;
            return session.end(&settled::report(&response), Exit::OK);
        }
        let verb = BulkVerb::Cancel;
        let states = if self.state.is_empty() { verb.states(None) } else { self.state };
        let bulk = BulkOperation::new(verb, which.filter(states));
        let maximum = amount.maximum(session, &bulk, dry_run).await?;
        bulk.run(session, maximum, dry_run).await
    }
}
