//! `queue pause`, `resume`, `purge` and `delete-queue`: the commands that act on a whole queue.

use std::time::Duration;

use clap::Args;
use quorate_client::Answer;
use serde_json::json;
use state::{PAUSE_BY_OPERATOR_MS_MAX, QueueName, ShareName};
use wire::{QueueOperated, QueueResponse};

use crate::cli::{
    base::{Exit, Failure},
    input,
    output::report::{Cell, CommandOutput, Table, serde_name},
    session::Session,
};

/// Pause a queue: workers get no more of its jobs, and running jobs continue.
#[derive(Debug, Args)]
pub(crate) struct PauseArgs {
    #[command(flatten)]
    of: QueueArg,
    /// Pause only this share of the queue, for the time in `--for`.
    #[arg(long, value_name = "NAME", value_parser = ShareName::parse, requires = "duration")]
    share: Option<ShareName>,
    /// Pause for this long. A new pause never shortens an existing one [default: until `queue resume`].
    #[arg(long = "for", value_name = "DURATION", value_parser = duration)]
    duration: Option<Duration>,
}

fn duration(text: &str) -> Result<Duration, String> {
    input::duration_within(text, 1..=PAUSE_BY_OPERATOR_MS_MAX)
}

impl PauseArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<Exit, Failure> {
        let (client, queue) = (&session.client, &self.of.queue);
        let response = match (&self.share, self.duration) {
            (Some(share), Some(duration)) => {
                let response = client.pause_share(queue, share, duration).await?;
                super::shares::warn_if_unknown(session, queue, share).await;
                response
            }
            (None, Some(duration)) => client.pause_queue_for(queue, duration).await?,
            (None, None) => client.pause_queue(queue).await?,
            (Some(_), None) => unreachable!("--share requires --for"),
        };
        session.end(&report(&response), Exit::OK)
    }
}

/// Resume a paused queue: workers get its jobs again.
#[derive(Debug, Args)]
pub(crate) struct ResumeArgs {
    #[command(flatten)]
    of: QueueArg,
    /// Resume only this share: end its pause, and free its `--share-rate`.
    #[arg(long, value_name = "NAME", value_parser = ShareName::parse)]
    share: Option<ShareName>,
}

impl ResumeArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<Exit, Failure> {
        let response = match &self.share {
            Some(share) => session.client.resume_share(&self.of.queue, share).await?,
            None => session.client.resume_queue(&self.of.queue).await?,
        };
        session.end(&report(&response), Exit::OK)
    }
}

const PURGE_NOTES: &str = "\
Workers that run one of the jobs are notified at their next heartbeat. Jobs added later are not
affected. To undo it, run `queue retry --queue QUEUE --state cancelled --all`. Delayed jobs keep
their due times. That also requeues jobs that were cancelled earlier, unless you add
`--ended-since TIME`. While the cluster is short of disk or memory, cancelled jobs are removed at
once, and that can't be undone.";

/// Cancel all unfinished jobs of a queue, without asking for confirmation; prints how many.
#[derive(Debug, Args)]
#[command(after_help = PURGE_NOTES)]
pub(crate) struct PurgeArgs {
    #[command(flatten)]
    of: QueueArg,
    /// Only print how many jobs would be cancelled.
    #[arg(long)]
    dry_run: bool,
}

impl PurgeArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<Exit, Failure> {
        if self.dry_run {
            let response = session.client.queue(&self.of.queue).await?;
            return session.end(&dry(&response), Exit::OK);
        }
        let response = session.client.purge_queue(&self.of.queue).await?;
        session.end(&report(&response), Exit::OK)
    }
}

/// Reports what a purge would do now, in the format of its response.
fn dry(response: &Answer<QueueResponse>) -> CommandOutput {
    let QueueResponse { queue, rev } = &response.value;
    let would = json!({"status": "purged", "queue": queue.queue, "count": queue.jobs,
                       "dry_run": true, "rev": rev});
    CommandOutput {
        json: would.to_string().into(),
        items: None,
        plain: vec![queue.jobs.to_string()],
        table: Table::from_pairs([
            ("queue", (&queue.queue).into()),
            ("would cancel", queue.jobs.into()),
            ("of these running", queue.leased.into()),
        ]),
    }
}

/// Delete a queue that has no unfinished jobs, and its settings.
#[derive(Debug, Args)]
pub(crate) struct DeleteQueueArgs {
    #[command(flatten)]
    of: QueueArg,
}

impl DeleteQueueArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<Exit, Failure> {
        let response = session.client.delete_queue(&self.of.queue).await?;
        session.end(&report(&response), Exit::OK)
    }
}

/// The argument that names a queue.
#[derive(Debug, Args)]
struct QueueArg {
    /// Name of the queue.
    #[arg(value_name = "QUEUE", value_parser = QueueName::parse)]
    queue: QueueName,
}

/// Reports the response of a call about a queue.
fn report(response: &Answer<QueueOperated>) -> CommandOutput {
    let QueueOperated { status, queue, share, count, duplicate, rev } = &response.value;
    let done = serde_name(status);
    let mut pairs: Vec<(&'static str, Cell)> =
        vec![("queue", queue.into()), ("status", done.as_str().into())];
    pairs.extend(share.as_ref().map(|share| ("share", share.as_str().into())));
    pairs.extend(count.map(|count| ("cancelled", count.into())));
    if *duplicate {
        pairs.push(("duplicate", "yes: it was already done".into()));
    }
    pairs.push(("rev", rev.0.into()));
    CommandOutput {
        json: response.body.clone(),
        items: None,
        plain: vec![count.map_or(done, |count| count.to_string())],
        table: Table::from_pairs(pairs),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response_with(body: &'static str) -> Answer<QueueOperated> {
        Answer { value: serde_json::from_str(body).unwrap(), body: body.into() }
    }

    #[test]
    fn plain_is_what_was_done_and_of_a_purge_how_many_it_cancelled() {
        let paused = report(&response_with(r#"{"status":"paused","queue":"q","rev":7}"#));
        assert_eq!(paused.plain, ["paused"]);
        let purged =
            report(&response_with(r#"{"status":"purged","queue":"q","count":12,"rev":7}"#));
        assert_eq!(purged.plain, ["12"]);
        let rows = format!("{:?}", purged.table.rows);
        assert!(rows.contains("cancelled") && rows.contains("purged"), "{rows}");
    }
}
