//! `queue release`: releases a claimed job to its queue.

use std::time::Duration;

use clap::Args;
use wire::ReleaseRequest;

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
  queue release $(queue claim mail)
  queue release letter-7 4712 --delay 10m";

/// Release a claimed job to its queue without using an attempt.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct ReleaseArgs {
    #[command(flatten)]
    holding: settle::ClaimedJobArgs,
    /// Snooze the job: wait this long before a worker may claim the job again.
    #[arg(long, value_name = "DURATION", value_parser = config::duration)]
    delay: Option<Duration>,
    /// Also pause the job's share: start none of its jobs in this queue for this long, at most 1d.
    #[arg(long, value_name = "DURATION", value_parser = settle::pause)]
    pause_share: Option<Duration>,
    /// Also pause the job's queue: start none of its jobs for this long, at most 1d.
    #[arg(long, value_name = "DURATION", value_parser = settle::pause)]
    pause_queue: Option<Duration>,
    /// Record this reason in the job's history.
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    /// Declare that the work never began, so that the claim counts towards no rate limit.
    #[arg(long)]
    unstarted: bool,
}

impl ReleaseArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<Exit, Failure> {
        let job = self.holding.job()?;
        let request = ReleaseRequest {
            work_id: job.work_id,
            token: job.token,
            reason: self.reason.map(|reason| settle::secrets(session).masked(&reason)),
            unstarted: self.unstarted,
            delay_ms: self.delay.map(input::milliseconds),
            pause_share_ms: self.pause_share.map(input::milliseconds),
            pause_queue_ms: self.pause_queue.map(input::milliseconds),
        };
        let response = session.client.release(&request).await?;
        session.end(&settled::report(&response), Exit::OK)
    }
}
