//! `queue retention`: shows or changes how long finished jobs and their ids are kept.

use std::time::Duration;

use clap::Args;
use quorate_client::Answer;
use state::{RETENTION_MS_MAX, RETENTION_MS_MIN};
use wire::{RetentionResponse, SetRetentionRequest};

use crate::cli::{
    base::{Exit, Failure},
    input::{as_typed, duration_within, milliseconds},
    output::report::{CommandOutput, Table},
    session::Session,
};

const EXAMPLES: &str = "\
Examples:
  queue retention
  queue retention 5m
  queue retention 7d

After the retention, a job's id is kept for as long again, but at most for an hour, so that a
repeated add enqueues nothing. A shorter retention lets small servers sustain a higher rate.
Failed jobs stay until you retry or discard them: see `queue dead-letters`.";

/// Show or change how long finished jobs and their ids are kept.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct RetentionArgs {
    /// The new retention for all queues, from 5m to 90d. A new cluster has 1h.
    #[arg(value_name = "DURATION", value_parser = retention)]
    retention: Option<Duration>,
    /// Also forget existing ids sooner, to free their memory. Otherwise they keep their deadlines.
    #[arg(long, requires = "retention")]
    shorten_ids: bool,
}

fn retention(text: &str) -> Result<Duration, String> {
    duration_within(text, RETENTION_MS_MIN..=RETENTION_MS_MAX)
}

impl RetentionArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<Exit, Failure> {
        let Self { retention, shorten_ids } = self;
        let response = match retention.map(milliseconds) {
            None => session.client.retention().await?,
            Some(retention_ms) => {
                let change = SetRetentionRequest { retention_ms, shorten_ids, request_id: None };
                session.client.set_retention(change).await?
            }
        };
        session.end(&report(&response), Exit::OK)
    }
}

fn report(response: &Answer<RetentionResponse>) -> CommandOutput {
    let RetentionResponse { retention_ms, id_retention_ms, tombstones, tombstone_bytes, .. } =
        response.value;
    let pairs = [
        ("retention_ms", retention_ms),
        ("id_retention_ms", id_retention_ms),
        ("tombstones", tombstones),
        ("tombstone_bytes", tombstone_bytes),
    ];
    CommandOutput {
        json: response.body.clone(),
        items: None,
        plain: pairs.iter().map(|(name, value)| format!("{name} {value}")).collect(),
        table: Table::from_pairs(pairs.map(|(name, value)| match name.strip_suffix("_ms") {
            Some(name) => (name, as_typed(value).into()),
            None => (name, value.into()),
        })),
    }
}
