//! `queue send`: sends a message to a workflow.

use clap::Args;
use state::{JobId, SAVED_VALUE_BYTES_MAX, StepName};
use wire::SendRequest;

use crate::cli::{
    base::{Exit, Failure},
    input,
    output::report::{CommandOutput, Table},
    session::Session,
};

const EXAMPLES: &str = "\
Examples:
  queue send cart-7 add --value '{\"item\": \"tea\"}'
  queue send sub-7 cancel --key event-81

The job keeps the message until `queue receive` takes it. Prints `sent`, or `duplicate` for a known
key. Exit codes: 4 if the job takes no more messages, 5 if its mailbox is full.";

/// Send a message to a workflow's mailbox.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct SendArgs {
    /// Id of the job.
    #[arg(value_name = "ID", value_parser = JobId::parse)]
    work_id: JobId,
    /// Topic of the message.
    #[arg(value_name = "TOPIC", value_parser = StepName::parse)]
    topic: StepName,
    /// Send this value: JSON, `@file`, or `-` for stdin [default: null].
    #[arg(long, value_name = "JSON", allow_negative_numbers = true)]
    value: Option<String>,
    /// Make the command safe to repeat: the job ignores a message with one of its last 1,000 keys [default: a random key].
    #[arg(long, value_name = "KEY", value_parser = StepName::parse)]
    key: Option<StepName>,
}

impl SendArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<Exit, Failure> {
        let Self { work_id, topic, value, key } = self;
        let value =
            value.map(|given| input::json("--value", &given, SAVED_VALUE_BYTES_MAX)).transpose()?;
        let response = session.client.send(SendRequest { work_id, topic, value, key }).await?;
        let status = if response.value.duplicate { "duplicate" } else { "sent" };
        let table = Table::from_pairs([
            ("work_id", response.value.work_id.into()),
            ("status", status.into()),
        ]);
        let plain = vec![status.to_owned()];
        session.end(&CommandOutput { json: response.body, items: None, plain, table }, Exit::OK)
    }
}
