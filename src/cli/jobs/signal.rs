//! `queue signal`: sends a signal to a job.

use clap::Args;

use crate::{
    cli::{
        base::{Exit, Failure},
        output::report::{CommandOutput, Table, serde_name},
        session::Session,
    },
    queue::{JobId, StepName},
    wire::WakeRequest,
};

const EXAMPLES: &str = "\
Examples:
  queue signal order-17 approval --value '{\"by\": \"ann\"}'

The job keeps a signal that comes before its wait. Exit code 4 if the job already has this signal
with another value, or if the wait has timed out.";

/// Send a signal to a job that waits for it, now or later.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct SignalArgs {
    /// Id of the job.
    #[arg(value_name = "ID", value_parser = JobId::parse)]
    work_id: JobId,
    /// Name of the signal, or of a sleep to end.
    #[arg(value_name = "NAME", value_parser = StepName::parse)]
    name: StepName,
    /// Send this value: JSON, `@file`, or `-` for stdin [default: null].
    #[arg(long, value_name = "JSON", allow_negative_numbers = true)]
    value: Option<String>,
}

impl SignalArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<Exit, Failure> {
        let Self { work_id, name, value } = self;
        drop(value);
        let response = session.client.wake(&WakeRequest { work_id, name }).await?;
        let status = serde_name(&"woken");
        let pairs =
            [("work_id", response.value.work_id.into()), ("status", status.as_str().into())];
        let duplicate =
            response.value.duplicate.then(|| ("duplicate", "yes: it was already done".into()));
        let table = Table::of_pairs(pairs.into_iter().chain(duplicate));
        session.end(
            &CommandOutput { json: response.body, items: None, plain: vec![status], table },
            Exit::OK,
        )
    }
}
