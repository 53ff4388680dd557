//! `queue usage`: shows how much work was done, by queue, type or share.

use clap::Args;
use quorate_client::Answer;
use wire::{Usage, UsageBy, UsageQuery, UsageResponse, UsageStep};

use crate::cli::{
    base::{Exit, Failure},
    output::{
        pages::{PagePrinter, items_of},
        report::{Cell, CommandOutput, StdoutState, Table, cannot_print, for_people, print_bytes},
        times::{dated, now_ms},
    },
    session::Session,
};

const EXAMPLES: &str = "\
Examples:
  queue usage                                  the last 30 days, by queue
  queue usage --by share --hours 12
  queue usage --days 400 --csv > usage.csv     a line for each day and queue

Days are in UTC. A job counts on the day on which it ends.";

/// Show jobs, failures and run time by queue, type or share; prints `name jobs failed run_ms`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct UsageArgs {
    /// Group the rows by this property.
    #[arg(long, default_value = "queue", value_parser = ["queue", "type", "share"])]
    by: String,
    /// Show this many days including today, 1 to 400 [default: 30].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=400))]
    days: Option<u64>,
    /// Show this many hours including this hour, 1 to 48.
    #[arg(long, value_name = "N", conflicts_with = "days", value_parser = clap::value_parser!(u64).range(1..=48))]
    hours: Option<u64>,
    /// Print CSV for a spreadsheet, with a line for each day or hour and name.
    #[arg(long)]
    csv: bool,
}

impl UsageArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<Exit, Failure> {
        let mut all = [UsageBy::Queue, UsageBy::Type, UsageBy::Share].into_iter();
        let query = UsageQuery {
            until_ms: None,
            by: all.find(|by| by.as_str() == self.by).unwrap_or_default(),
            step: if self.hours.is_some() { UsageStep::Hour } else { UsageStep::Day },
            steps: self.hours.or(self.days),
            ..UsageQuery::default()
        };
        if self.csv {
            return print_csv(session, &query).await;
        }
        let response = session.client.usage(&query).await?;
        let UsageResponse { from_ms, since_ms, gaps, .. } = &response.value;
        let dated = |at_ms| dated(at_ms, now_ms());
        let mut notes = vec![format!("Counted since {}.", dated(*from_ms.max(since_ms)))];
        let gaps = gaps.iter().map(|gap| (dated(gap.from_ms), dated(gap.to_ms)));
        notes.extend(gaps.map(|(from, to)| format!("Jobs from {from} to {to} are missing.")));
        let pages = PagePrinter::new(session.style, "rows");
        pages.finish(&report(&response), &serde_json::json!({}), Some(&notes.join(" ")))?;
        Ok(Exit::OK)
    }
}

async fn print_csv(session: &Session, query: &UsageQuery) -> Result<Exit, Failure> {
    let mut csv = session.client.usage_csv(query).await?;
    // A piece may end within a character.
    while let Some(piece) = csv.next().await {
        let printed = print_bytes(&piece?);
        if printed.map_err(|error| cannot_print(&error))? == StdoutState::Gone {
            break;
        }
    }
    Ok(Exit::OK)
}

fn report(response: &Answer<UsageResponse>) -> CommandOutput {
    let UsageResponse { rows, other, .. } = &response.value;
    let named =
        rows.iter().map(|row| (if row.name.is_empty() { "(none)" } else { &row.name }, row.usage));
    let other = (*other != Usage::default()).then_some(("(other)", *other));
    let all: Vec<(&str, Usage)> = named.chain(other).collect();
    let line = |(name, usage): &(&str, Usage)| {
        format!("{name} {} {} {}", usage.jobs, usage.failed, usage.run_ms)
    };
    let row = |(name, usage): &(&str, Usage)| -> [Cell; 4] {
        [name.into(), usage.jobs.into(), usage.failed.into(), for_people(usage.run_ms).into()]
    };
    CommandOutput {
        json: response.body.clone(),
        items: Some(items_of(&response.body, "rows")),
        plain: all.iter().map(line).collect(),
        table: Table::list(["NAME", "JOBS", "FAILED", "RUN TIME"], all.iter().map(row)),
    }
}
