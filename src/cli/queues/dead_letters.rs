//! `queue dead-letters`: shows or changes how many failed jobs are kept.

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

Every failed job is kept for an hour. After that it counts here, and stays until you retry or
discard it. Beyond a limit, the queue that uses most of it loses its oldest;
`dropped` counts them.
`queue count --state failed` counts all failed jobs. For dead-letter queues, see `queue set-queue`.";

/// Show how many failed jobs are kept beyond an hour, or change the limits.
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
        table: Table::of_pairs(pairs.map(|(name, value)| {
            (if name == "jobs" { "jobs older than 1h" } else { name }, value.into())
        })),
    }
}
