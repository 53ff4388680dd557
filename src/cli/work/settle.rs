//! The arguments that the commands for a claimed job share.

use std::time::Duration;

use clap::Args;

use crate::{
    cli::input,
    queue::{JobId, SHARE_PAUSE_MS_MAX, Token},
};

/// The arguments that name a claimed job.
#[derive(Debug, Args)]
pub(super) struct ClaimedJobArgs {
    /// Id of the job.
    #[arg(value_name = "ID", value_parser = JobId::parse)]
    pub(super) work_id: JobId,
    /// Token that `queue claim` printed.
    #[arg(long, value_name = "TOKEN", value_parser = token)]
    pub(super) token: Token,
}

fn token(text: &str) -> Result<Token, std::num::ParseIntError> {
    text.parse().map(Token)
}

/// Reads the value of `--pause-share`.
pub(super) fn share_pause(text: &str) -> Result<Duration, String> {
    input::duration_within(text, 1..=SHARE_PAUSE_MS_MAX)
}
