//! `queue pause`: pauses a queue, or one of its shares.

use std::time::Duration;

use clap::Args;

use super::{
    Exit, Failure, input,
    queue_call::{QueueArg, report},
    session::Session,
};
use crate::queue::{SHARE_PAUSE_BY_OPERATOR_MS_MAX, ShareName};

/// Pause a queue: workers get no more of its jobs, and running jobs continue.
#[derive(Debug, Args)]
pub(super) struct PauseArgs {
    #[command(flatten)]
    of: QueueArg,
    /// Pause only this share of the queue, for the time in `--for`.
    #[arg(long, value_name = "NAME", value_parser = ShareName::parse, requires = "duration")]
    share: Option<ShareName>,
    /// With `--share`: how long the pause lasts. If the share is already paused, the later end holds.
    #[arg(long = "for", value_name = "DURATION", value_parser = duration, requires = "share")]
    duration: Option<Duration>,
}

fn duration(text: &str) -> Result<Duration, String> {
    input::duration_within(text, 1..=SHARE_PAUSE_BY_OPERATOR_MS_MAX)
}

impl PauseArgs {
    pub(super) async fn run(self, session: &Session) -> Result<Exit, Failure> {
        let (client, queue) = (&session.client, &self.of.queue);
        let answer = match (&self.share, self.duration) {
            (Some(share), Some(duration)) => client.pause_share(queue, share, duration).await?,
            (None, None) => client.pause_queue(queue).await?,
            _ => unreachable!("each requires the other"),
        };
        session.end(&report(&answer), Exit::OK)
    }
}
