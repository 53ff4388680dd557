//! `queue fail`: reports a failed attempt.

use std::time::Duration;

use clap::Args;

use super::settle;
use crate::{
    cli::{
        base::{Exit, Failure},
        input,
        output::settled,
        session::Session,
    },
    config,
    wire::FailRequest,
};

/// Report that a claimed job failed; it is retried while it has attempts left.
#[derive(Debug, Args)]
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
    #[arg(long, value_name = "DURATION", value_parser = settle::share_pause)]
    pause_share: Option<Duration>,
}

impl FailArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<Exit, Failure> {
        let request = FailRequest {
            work_id: self.holding.work_id,
            token: self.holding.token,
            error: self.error,
            retry: self.no_retry.then_some(false),
            retry_in_ms: self.retry_in.map(input::milliseconds),
            min_backoff_ms: None,
            pause_share_ms: self.pause_share.map(input::milliseconds),
        };
        let response = session.client.fail(&request).await?;
        session.end(&settled::report(&response), Exit::OK)
    }
}
