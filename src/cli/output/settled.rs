//! Formats the response of a call that ends a claim or cancels a job.

use quorate_client::Answer;
use wire::SettleResponse;

use super::report::{Cell, CommandOutput, Table, serde_name};

/// Reports what became of the job.
pub(crate) fn report(response: &Answer<SettleResponse>) -> CommandOutput {
    let SettleResponse { status, work_id, run_at_ms, then, duplicate, rev, .. } = &response.value;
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
    CommandOutput {
        json: response.body.clone(),
        items: None,
        plain: vec![done],
        table: Table::from_pairs(pairs),
    }
}
