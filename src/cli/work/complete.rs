//! `queue complete`: marks a claimed job as completed.

use clap::Args;
use wire::{CompleteRequest, RESULT_BYTES_MAX};

use super::settle;
use crate::cli::{
    base::{Exit, Failure},
    input,
    output::settled,
    session::Session,
};

const EXAMPLES: &str = "\
Examples:
  queue complete $(queue claim mail)
  queue complete letter-7 4712 --result '{\"sent\": true}'";

/// Mark a claimed job as completed.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct CompleteArgs {
    #[command(flatten)]
    holding: settle::ClaimedJobArgs,
    /// Result of the job: JSON, `@file`, or `-` for stdin.
    #[arg(long, value_name = "JSON")]
    result: Option<String>,
}

impl CompleteArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<Exit, Failure> {
        let job = self.holding.job()?;
        let read = |given: String| input::json("--result", &given, RESULT_BYTES_MAX);
        let request = CompleteRequest {
            work_id: job.work_id,
            token: job.token,
            result: self.result.map(read).transpose()?,
            result_omitted: None,
            then: vec![],
        };
        let response = session.client.complete(&request).await?;
        session.end(&settled::report(&response), Exit::OK)
    }
}
