//! `queue purge`: cancels all unfinished jobs of a queue.

use clap::Args;
use serde_json::json;

use super::{
    Exit, Failure,
    queue_call::{QueueArg, report},
    report::{Report, Table},
    session::Session,
};
use crate::{client::Answer, wire::QueueResponse};

const NOTES: &str = "\
Workers that run one of the jobs are told at their next heartbeat. Jobs added later are not
affected. To undo it, run `queue retry --queue QUEUE --state cancelled --all`. While the
cluster is short of disk or memory, cancelled jobs are removed at once, and that can't be undone.";

/// Cancel all unfinished jobs of a queue, without asking for confirmation; prints how many.
#[derive(Debug, Args)]
#[command(after_help = NOTES)]
pub(super) struct PurgeArgs {
    #[command(flatten)]
    of: QueueArg,
    /// Only print how many jobs would be cancelled.
    #[arg(long)]
    dry_run: bool,
}

impl PurgeArgs {
    pub(super) async fn run(self, session: &Session) -> Result<Exit, Failure> {
        if self.dry_run {
            let answer = session.client.queue(&self.of.queue).await?;
            return session.end(&dry(&answer), Exit::OK);
        }
        let answer = session.client.purge_queue(&self.of.queue).await?;
        session.end(&report(&answer), Exit::OK)
    }
}

/// Reports what a purge would do now, in the format of its answer.
fn dry(answer: &Answer<QueueResponse>) -> Report {
    let QueueResponse { queue, rev } = &answer.value;
    let would = json!({"status": "purged", "queue": queue.queue, "count": queue.jobs,
                       "dry_run": true, "rev": rev});
    Report {
        json: would.to_string().into(),
        items: None,
        plain: vec![queue.jobs.to_string()],
        table: Table::of_pairs([
            ("queue", (&queue.queue).into()),
            ("would cancel", queue.jobs.into()),
            ("of these running", queue.leased.into()),
        ]),
    }
}
