//! `queue resume`: resumes a paused queue, or one of its shares.

use clap::Args;

use super::{
    Exit, Failure,
    queue_call::{QueueArg, report},
    session::Session,
};
use crate::queue::ShareName;

/// Resume a paused queue: workers get its jobs again.
#[derive(Debug, Args)]
pub(super) struct ResumeArgs {
    #[command(flatten)]
    of: QueueArg,
    /// Resume only this share: end its pause, and its current period of `--share-rate`.
    #[arg(long, value_name = "NAME", value_parser = ShareName::parse)]
    share: Option<ShareName>,
}

impl ResumeArgs {
    pub(super) async fn run(self, session: &Session) -> Result<Exit, Failure> {
        let answer = match &self.share {
            Some(share) => session.client.resume_share(&self.of.queue, share).await?,
            None => session.client.resume_queue(&self.of.queue).await?,
        };
        session.end(&report(&answer), Exit::OK)
    }
}
