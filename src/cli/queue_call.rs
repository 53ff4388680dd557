//! Shared by the commands about one queue: the argument and the output.

use clap::Args;

use super::report::{Cell, Report, Table, serde_name};
use crate::{client::Answer, queue::QueueName, wire::QueueOperated};

/// The argument that names a queue.
#[derive(Debug, Args)]
pub(super) struct QueueArg {
    /// Name of the queue.
    #[arg(value_name = "QUEUE", value_parser = QueueName::parse)]
    pub(super) queue: QueueName,
}

/// Reports the answer of a call about a queue.
pub(super) fn report(answer: &Answer<QueueOperated>) -> Report {
    let QueueOperated { status, queue, share, count, duplicate, rev } = &answer.value;
    let done = serde_name(status);
    let mut pairs: Vec<(&'static str, Cell)> =
        vec![("queue", queue.into()), ("status", done.as_str().into())];
    pairs.extend(share.as_ref().map(|share| ("share", share.as_str().into())));
    pairs.extend(count.map(|count| ("cancelled", count.into())));
    if *duplicate {
        pairs.push(("duplicate", "yes: it was already done".into()));
    }
    pairs.push(("rev", rev.0.into()));
    Report {
        json: answer.body.clone(),
        items: None,
        plain: vec![count.map_or(done, |count| count.to_string())],
        table: Table::of_pairs(pairs),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(body: &'static str) -> Answer<QueueOperated> {
        Answer { value: serde_json::from_str(body).unwrap(), body: body.into() }
    }

    #[test]
    fn plain_is_what_was_done_and_of_a_purge_how_many_it_cancelled() {
        let paused = report(&answer(r#"{"status":"paused","queue":"q","rev":7}"#));
        assert_eq!(paused.plain, ["paused"]);
        let purged = report(&answer(r#"{"status":"purged","queue":"q","count":12,"rev":7}"#));
        assert_eq!(purged.plain, ["12"]);
        let rows = format!("{:?}", purged.table.rows);
        assert!(rows.contains("cancelled") && rows.contains("purged"), "{rows}");
    }
}
