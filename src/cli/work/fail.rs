//! `queue fail`: reports a failed attempt.

use std::time::Duration;

use clap::Args;
use wire::FailRequest;

use super::settle;
use crate::{
    cli::{
        base::{Exit, Failure},
        input,
        output::settled,
        session::Session,
    },
    config,
};

const EXAMPLES: &str = "\
Examples:
  queue fail $(queue claim mail) --error 'no such address'
  queue fail \"$QUEUE_WORK_ID\" \"$QUEUE_TOKEN\" --no-retry    in a job's script";

/// Report that a claimed job failed; it is retried while it has attempts left.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct FailArgs {
    #[command(flatten)]
    holding: settle::ClaimedJobArgs,
    /// Error message.
    #[arg(long, value_name = "TEXT")]
    error: Option<String>,
    /// Don't retry the job, even if it has attempts left.
    #[arg(long, conflicts_with = "retry_in")]
    no_retry: bool,
    /// Retry the job after this time [default: the job's backoff].
    #[arg(long, value_name = "DURATION", value_parser = config::duration)]
    retry_in: Option<Duration>,
    /// Also pause the job's share: start none of its jobs in this queue for this long, at most 1d.
    #[arg(long, value_name = "DURATION", value_parser = settle::pause)]
    pause_share: Option<Duration>,
    /// Also pause the job's queue: start none of its jobs for this long, at most 1d.
    #[arg(long, value_name = "DURATION", value_parser = settle::pause)]
    pause_queue: Option<Duration>,
}

impl FailArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<Exit, Failure> {
        let job = self.holding.job()?;
        let request = FailRequest {
            work_id: job.work_id,
            token: job.token,
            error: self.error.map(|error| settle::secrets(session).masked(&error)),
            retry: self.no_retry.then_some(false),
            retry_in_ms: self.retry_in.map(input::milliseconds),
            min_backoff_ms: None,
            pause_share_ms: self.pause_share.map(input::milliseconds),
            pause_queue_ms: self.pause_queue.map(input::milliseconds),
            forget: Vec::new(),
            interrupted: false,
        };
        let response = session.client.fail(&request).await?;
        session.end(&settled::report(&response), Exit::OK)
    }
}
