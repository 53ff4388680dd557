//! `queue continue-as-new`: restarts a workflow without its saved steps.

use clap::Args;
use state::SAVED_VALUE_BYTES_MAX;

use super::{idle::until_script_is_idle, job::CurrentJob, stop::stopped};
use crate::{
    cli::{
        base::{Exit, Failure},
        input,
        session::Session,
    },
    config::ProcessEnvironment,
};

const EXAMPLES: &str = "\
Examples, in a script under `queue worker`:
  month=$(queue checkpoint)
  queue step charge -- ./charge \"$QUEUE_WORK_ID/$QUEUE_RESTARTS/charge\" || exit
  queue sleep pause 30d
  queue continue-as-new --state $((${month:-0} + 1))

It never returns: the worker stops the script, and the job starts from the top. The job keeps its
id, payload and unread messages. Include $QUEUE_RESTARTS in idempotency keys.";

/// Restart a workflow with a new state, and forget its steps and waits.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct RestartArgs {
    /// Start with this state, which `queue checkpoint` prints: JSON of up to 256 KiB, `@file`, or `-` for stdin.
    #[arg(long, value_name = "JSON", default_value = "null", allow_negative_numbers = true)]
    state: String,
}

impl RestartArgs {
    pub(crate) async fn run(
        self,
        session: &Session,
        environment: &ProcessEnvironment,
    ) -> Result<Exit, Failure> {
        let job = CurrentJob::for_workflow_call(session, environment).await?;
        job.check_no_checkpoint()?;
        let state = input::json("--state", &self.state, SAVED_VALUE_BYTES_MAX)?;
        until_script_is_idle().await;
        job.calls(|calls| calls.restart = Some((state,)))?;
        Err(stopped())
    }
}
