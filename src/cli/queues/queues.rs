//! `queue queues`: shows queues with their jobs and limits.

use clap::Args;
use quorate_client::Answer;
use serde_json::json;
use state::{JobState, QueueName, RATE_PERIOD_MS_DEFAULT};
use wire::{Queue, QueueResponse, QueuesResponse};

use crate::cli::{
    base::{Exit, Failure},
    input,
    output::{
        pages::{PagePrinter, items_of},
        report::{Cell, CommandOutput, StdoutState, Table, for_people, shortened, state_name},
        times::now_ms,
    },
    session::Session,
};

const EXAMPLES: &str = "\
Examples:
  queue queues                     show all queues with their jobs and limits
  queue queues mail                show all settings of one queue

A queue is created by its first job or by `queue set-queue`.";

/// Show all queues with their jobs and limits, or one queue; prints the names.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct QueuesArgs {
    /// Show only this queue, with all its settings.
    #[arg(value_name = "QUEUE", value_parser = QueueName::parse)]
    queue: Option<QueueName>,
}

impl QueuesArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<Exit, Failure> {
        match self.queue {
            Some(queue) => {
                let response = session.client.queue(&queue).await?;
                session.end(&full_output(&response), Exit::OK)
            }
            None => list(session).await,
        }
    }
}

async fn list(session: &Session) -> Result<Exit, Failure> {
    let mut pages = PagePrinter::new(session.style, "queues");
    let mut count = 0;
    let mut after: Option<QueueName> = None;
    loop {
        let response = session.client.queues(after.as_ref()).await?;
        let list = &response.value;
        count += list.queues.len();
        if list.next.is_none() {
            let rest = json!({"count": count, "next": null, "rev": list.rev});
            let note = (count == 0).then_some("no queues");
            pages.finish(&report(&response), &rest, note)?;
            return Ok(Exit::OK);
        }
        if pages.print(&report(&response))? == StdoutState::Gone {
            return Ok(Exit::OK);
        }
        after = response.value.next;
    }
}

fn report(response: &Answer<QueuesResponse>) -> CommandOutput {
    let queues = &response.value.queues;
    CommandOutput {
        json: response.body.clone(),
        items: Some(items_of(&response.body, "queues")),
        plain: queues.iter().map(|queue| queue.queue.to_string()).collect(),
        table: Table::list(
            ["QUEUE", "PENDING", "SCHEDULED", "BLOCKED", "RUNNING", "FAILED", "OLDEST", "LIMITS"],
            queues.iter().map(row),
        ),
    }
}

fn row(queue: &Queue) -> [Cell; 8] {
    let count = |state| queue.by_status.get(&state).copied().unwrap_or(0);
    let oldest = queue.oldest_pending_ms.map_or_else(String::new, for_people);
    [
        shortened(queue.queue.as_str(), 32).into(),
        count(JobState::Pending).into(),
        count(JobState::Scheduled).into(),
        count(JobState::Blocked).into(),
        queue.leased.into(),
        count(JobState::Failed).into(),
        oldest.into(),
        limits(queue).into(),
    ]
}

/// Lists the limits that are set: `paused, 15 of 100 jobs, 3 of 3 leased, 50/s, 100/1m per share`.
fn limits(queue: &Queue) -> String {
    let of = |count: u64, limit: Option<u64>, what: &str| {
        limit.map(|limit| format!("{count} of {limit} {what}"))
    };
    let period = input::as_typed(queue.share_rate_period_ms.unwrap_or(RATE_PERIOD_MS_DEFAULT));
    let rate_period = queue.rate_period_ms.map_or_else(|| "s".to_owned(), input::as_typed);
    let limits = [
        pause(queue),
        of(queue.jobs, queue.max_jobs, "jobs"),
        of(queue.bytes, queue.max_bytes, "bytes"),
        of(queue.leased, queue.max_leased, "leased"),
        queue.rate.or(queue.rate_per_second).map(|rate| format!("{rate}/{rate_period}")),
        queue.share_max_leased.map(|limit| format!("{limit} leased per share")),
        queue.share_rate.map(|rate| format!("{rate}/{period} per share")),
        queue.max_age_ms.map(|ms| format!("max. age {}", input::as_typed(ms))),
        queue.dead_letters_to.as_ref().map(|target| format!("dead letters to {target}")),
    ];
    limits.into_iter().flatten().collect::<Vec<_>>().join(", ")
}

/// Describes the queue's pause, if it has one.
fn pause(queue: &Queue) -> Option<String> {
    if queue.paused {
        return Some("paused".to_owned());
    }
    let left_ms = queue.paused_until_ms?.saturating_sub(now_ms());
    Some(format!("paused for {}", for_people(left_ms)))
}

fn full_output(response: &Answer<QueueResponse>) -> CommandOutput {
    let pairs = pairs(&response.value.queue);
    CommandOutput {
        json: response.body.clone(),
        items: None,
        plain: pairs.iter().map(|(name, value)| format!("{name} {value}")).collect(),
        table: Table {
            header: vec![],
            rows: pairs.iter().map(|(name, value)| vec![name.into(), value.into()]).collect(),
        },
    }
}

/// Lists a queue's fields with their names in the API, `none` if not set, and the states that have jobs.
pub(super) fn pairs(queue: &Queue) -> Vec<(String, String)> {
    let setting =
        |value: Option<u64>| value.map_or_else(|| "none".into(), |value| value.to_string());
    let mut pairs: Vec<(String, String)> = [
        ("queue", queue.queue.to_string()),
        ("paused", queue.paused.to_string()),
        ("max_jobs", setting(queue.max_jobs)),
        ("max_bytes", setting(queue.max_bytes)),
        ("default_lease_ms", setting(queue.default_lease_ms)),
        ("max_attempts", setting(queue.max_attempts.map(u64::from))),
        ("max_leased", setting(queue.max_leased)),
        ("rate_per_second", setting(queue.rate_per_second.map(u64::from))),
        ("jobs", queue.jobs.to_string()),
        ("bytes", queue.bytes.to_string()),
        ("leased", queue.leased.to_string()),
        ("oldest_pending_ms", setting(queue.oldest_pending_ms)),
    ]
    .map(|(name, value)| (name.to_owned(), value))
    .into();
    if queue.private {
        pairs.push(("private".to_owned(), "true".to_owned()));
    }
    for (name, value) in [
        ("demand", queue.demand),
        ("paused_until_ms", queue.paused_until_ms),
        ("rate", queue.rate.map(u64::from)),
        ("rate_period_ms", queue.rate_period_ms),
        ("reserve_after_ms", queue.reserve_after_ms),
        ("share_max_leased", queue.share_max_leased),
        ("share_rate", queue.share_rate.map(u64::from)),
        ("share_rate_period_ms", queue.share_rate_period_ms),
        ("max_age_ms", queue.max_age_ms),
        ("dead_letters_after", queue.dead_letters_after.map(u64::from)),
    ] {
        pairs.extend(value.map(|value| (name.to_owned(), value.to_string())));
    }
    pairs.extend(
        queue.dead_letters_to.iter().map(|queue| ("dead_letters_to".to_owned(), queue.to_string())),
    );
    let by_status = queue.by_status.iter();
    pairs.extend(by_status.map(|(state, count)| (state_name(*state), count.to_string())));
    pairs
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUEUE: &str = r#"{"queue":"mail","paused":true,"max_jobs":100,"max_bytes":null,"default_lease_ms":60000,
        "max_attempts":null,"max_leased":3,"rate_per_second":50,"jobs":15,"bytes":900,"leased":3,
        "by_status":{"pending":9,"scheduled":2,"blocked":1,"claimed":3,"failed":4},"oldest_pending_ms":63000"#;

    #[test]
    fn a_queue_is_a_name_for_scripts_and_a_row_for_people() {
        let body = format!("{{\"queues\":[{QUEUE}}}],\"count\":1,\"rev\":7}}");
        let response = Answer { value: serde_json::from_str(&body).unwrap(), body: body.into() };
        let report = report(&response);
        assert_eq!(report.plain, ["mail"]);
        let limits = "paused, 15 of 100 jobs, 3 of 3 leased, 50/s";
        let row = ["mail", "9", "2", "1", "3", "4", "1 min 3 s", limits].map(Cell::from);
        assert_eq!(report.table.rows, [row.to_vec()]);
    }

    #[test]
    fn one_queue_is_shown_whole() {
        let body = format!("{QUEUE},\"rev\":7}}");
        let response = Answer { value: serde_json::from_str(&body).unwrap(), body: body.into() };
        let plain = full_output(&response).plain.join("\n");
        for claim in ["max_jobs 100\n", "max_bytes none\n", "default_lease_ms 60000\n", "failed 4"]
        {
            assert!(plain.contains(claim), "{claim} in {plain}");
        }
    }
}
