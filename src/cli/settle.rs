//! Shared by the commands for a claimed job: the arguments and the output.

use std::time::Duration;

use clap::Args;

use super::{
    input,
    report::{Cell, Report, Table, serde_name},
};
use crate::{
    client::Answer,
    queue::{JobId, SHARE_PAUSE_MS_MAX, Token},
    wire::SettleResponse,
};

/// The arguments that name a claimed job.
#[derive(Debug, Args)]
pub(super) struct HoldingArgs {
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

/// Reports the answer of a call that ends a claim.
pub(super) fn report(answer: &Answer<SettleResponse>) -> Report {
    let SettleResponse { status, work_id, run_at_ms, then, duplicate, rev } = &answer.value;
    let done = serde_name(status);
    let mut pairs: Vec<(&'static str, Cell)> =
        vec![("work_id", work_id.into()), ("status", done.as_str().into())];
    if *duplicate {
        pairs.push(("duplicate", "yes: it was already done".into()));
    }
    pairs.extend(run_at_ms.map(|run_at_ms| ("run_at_ms", run_at_ms.into())));
    if !then.is_empty() {
        let added: Vec<&str> = then.iter().map(|item| item.work_id.as_str()).collect();
        pairs.push(("added", added.join(" ").into()));
    }
    pairs.push(("rev", rev.0.into()));
    Report {
        json: answer.body.clone(),
        items: None,
        plain: vec![done],
        table: Table::of_pairs(pairs),
    }
}
