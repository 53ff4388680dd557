//! `queue dead-letters`: shows or changes how many dead letters are kept.

use clap::Args;

use crate::{
    cli::{
        base::{Exit, Failure},
        output::report::{CommandOutput, Table},
        session::Session,
    },
    client::Answer,
    wire::{DeadLettersResponse, SetDeadLettersRequest},
};

const EXAMPLES: &str = "\
Examples:
  queue dead-letters
  queue dead-letters --max-jobs 5000000 --max-bytes 2147483648

A dead letter is a job that failed permanently. Each is kept for at least an hour, then until
you retry or delete it. Beyond these limits the oldest are dropped; `dropped` counts them.";

/// Show how many dead letters are kept, or change the limits.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct DeadLettersArgs {
    /// Keep at most this many jobs, in all queues together; 0 keeps none.
    #[arg(long, value_name = "N")]
    max_jobs: Option<u64>,
    /// Keep at most this many bytes of payloads, results and errors.
    #[arg(long, value_name = "BYTES")]
    max_bytes: Option<u64>,
}

impl DeadLettersArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<Exit, Failure> {
        let Self { max_jobs, max_bytes } = self;
        let response = if max_jobs.is_none() && max_bytes.is_none() {
            session.client.dead_letters().await?
        } else {
            let change = SetDeadLettersRequest { max_jobs, max_bytes, request_id: None };
            session.client.set_dead_letters(change).await?
        };
        session.end(&report(&response), Exit::OK)
    }
}

fn report(response: &Answer<DeadLettersResponse>) -> CommandOutput {
    let DeadLettersResponse { max_jobs, max_bytes, jobs, bytes, dropped, .. } = response.value;
    let pairs = [
        ("jobs", jobs),
        ("max_jobs", max_jobs),
        ("bytes", bytes),
        ("max_bytes", max_bytes),
        ("dropped", dropped),
    ];
    CommandOutput {
        json: response.body.clone(),
        items: None,
        plain: pairs.iter().map(|(name, value)| format!("{name} {value}")).collect(),
        table: Table::of_pairs(pairs.map(|(name, value)| (name, value.into()))),
    }
}
