//! `queue dead-letters`: shows or changes how many failed jobs are kept.

use clap::Args;
use quorate_client::Answer;
use state::{LIMIT_MAX, Patch};
use wire::{DeadLettersResponse, SetDeadLettersRequest};

use crate::cli::{
    base::{Exit, Failure},
    output::report::{CommandOutput, Table},
    session::Session,
};

const EXAMPLES: &str = "\
Examples:
  queue dead-letters
  queue dead-letters --max-jobs 5000000 --max-bytes 2147483648
  queue dead-letters --max-jobs none

A failed job stays until you retry or discard it, and counts here after an hour. There is no
limit by default. Beyond a limit, the queue that uses most of it loses its oldest;
`dropped` counts them.
`queue count --state failed` counts all failed jobs. For dead-letter queues, see `queue set-queue`.";

/// Show how many failed jobs are kept beyond an hour, or change the limits.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct DeadLettersArgs {
    /// Keep at most this many jobs, in all queues together; 0 keeps none.
    #[arg(long, value_name = "N|none", value_parser = limit)]
    max_jobs: Option<Patch<u64>>,
    /// Keep at most this many bytes of payloads, results and errors.
    #[arg(long, value_name = "BYTES|none", value_parser = limit)]
    max_bytes: Option<Patch<u64>>,
}

impl DeadLettersArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<Exit, Failure> {
        let Self { max_jobs, max_bytes } = self;
        let response = if max_jobs.is_none() && max_bytes.is_none() {
            session.client.dead_letters().await?
        } else {
            let change = SetDeadLettersRequest {
                max_jobs: max_jobs.unwrap_or(Patch::Keep),
                max_bytes: max_bytes.unwrap_or(Patch::Keep),
                request_id: None,
            };
            session.client.set_dead_letters(change).await?
        };
        session.end(&report(&response), Exit::OK)
    }
}

/// Reads a number, or `none`, which removes the limit.
fn limit(text: &str) -> Result<Patch<u64>, String> {
    if text == "none" {
        return Ok(Patch::Clear);
    }
    let number = text.parse::<u64>().ok().filter(|number| *number <= LIMIT_MAX);
    number.map(Patch::Set).ok_or_else(|| format!("must be 0 to {LIMIT_MAX}, or `none`"))
}

fn report(response: &Answer<DeadLettersResponse>) -> CommandOutput {
    let DeadLettersResponse { max_jobs, max_bytes, jobs, bytes, dropped, .. } = response.value;
    let format_limit =
        |limit: Option<u64>| limit.map_or_else(|| "none".to_owned(), |limit| limit.to_string());
    let pairs = [
        ("jobs", jobs.to_string()),
        ("max_jobs", format_limit(max_jobs)),
        ("bytes", bytes.to_string()),
        ("max_bytes", format_limit(max_bytes)),
        ("dropped", dropped.to_string()),
    ];
    CommandOutput {
        json: response.body.clone(),
        items: None,
        plain: pairs.iter().map(|(name, value)| format!("{name} {value}")).collect(),
        table: Table::from_pairs(pairs.map(|(name, value)| {
            (if name == "jobs" { "jobs older than 1h" } else { name }, value.into())
        })),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_is_a_number_or_none() {
        assert_eq!([limit("0"), limit("none")], [Ok(Patch::Set(0)), Ok(Patch::Clear)]);
        for text in ["", "-1", "9007199254740992"] {
            assert!(limit(text).is_err(), "{text}");
        }
    }
}
