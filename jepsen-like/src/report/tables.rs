//! The tables that the terminal and the page share.

use super::{
    check::GoalCheck,
    numbers::{duration, grouped},
    results::{COMMAND, ConditionCount, Results, WriteGapStats},
};
use crate::{measure::as_number, scenario, table::Table};

/// Stands where there is no measurement.
const NONE: &str = "–";

/// The goals and measurements of a scenario that measures, and the steps of an upgrade.
pub(super) fn measurements(results: &Results) -> Vec<Table> {
    [vec![checks(results)], scenario::tables(&results.rows), vec![steps(results)]].concat()
}

/// The checks of a scenario, under its name.
fn checks(results: &Results) -> Table {
    let mut table = Table::of(&[&*results.name, "seen", "asked", ""]);
    for GoalCheck { what, seen, asked, verdict, .. } in &results.checks {
        let (asked, verdict) =
            asked.as_ref().map_or(("-", ""), |asked| (asked.as_str(), verdict.name()));
        table.row([what, seen, asked, verdict].map(str::to_owned).to_vec());
    }
    table
}

/// The steps of an upgrade or of the filling, and how clients fared meanwhile.
fn steps(results: &Results) -> Table {
    let clients = ["requests", "failed", "longest without a write"];
    let shown = if results.steps.iter().any(|step| step.has_clients) { clients.len() } else { 0 };
    let mut table = Table::of(&[&["step", "took"], &clients[..shown], &["", "result"]].concat());
    for step in &results.steps {
        let took = as_number(step.until_ms.saturating_sub(step.from_ms));
        let took = if took > 0.0 { duration(took) } else { NONE.to_owned() };
        let clients = if step.has_clients {
            [grouped(step.requests), grouped(step.failed), duration(step.gap_max_ms)]
        } else {
            [NONE; 3].map(str::to_owned)
        };
        let result = [step.verdict.name().to_owned(), step.note.clone()];
        table.row([&[step.name.clone(), took], &clients[..shown], &result].concat());
    }
    table
}

/// How often the run met each condition. The kinds of commands share one row.
pub(super) fn conditions(results: &Results) -> Table {
    let mut table = Table::of(&["condition", "count", ""]);
    let (commands, others): (Vec<_>, Vec<_>) =
        results.conditions.iter().partition(|condition| condition.name.starts_with(COMMAND));
    for ConditionCount { name, count, left_out } in others {
        let note = match (count, left_out) {
            (1.., _) => String::new(),
            (0, Some(why)) => format!("left out: {why}"),
            (0, None) => "never".to_owned(),
        };
        table.row(vec![name.clone(), grouped(*count), note]);
    }
    let unsent = commands.iter().filter(|command| command.count == 0);
    let unsent: Vec<&str> = unsent.map(|command| &command.name[COMMAND.len()..]).collect();
    let (all, sent) = (commands.len(), commands.len() - unsent.len());
    let note = match sent {
        0 => "never".to_owned(),
        _ if sent == all => "all".to_owned(),
        _ => format!("never: {}", unsent.join(", ")),
    };
    if all > 0 {
        table.row(vec!["kinds of commands".to_owned(), sent.to_string(), note]);
    }
    table
}

/// How clients fared under each class of faults that leaves a majority.
pub(super) fn gaps(results: &Results) -> Table {
    let mut table = Table::of(&[
        "fault",
        "times",
        "no write, median / longest",
        "after healing, longest",
        "operations",
        "failed",
        "unknown",
    ]);
    for WriteGapStats { row, operations, failed_percent, indeterminate_percent } in &results.gaps {
        let [median, longest] = [row.gap_p50_ms, row.gap_max_ms]
            .map(|gap| gap.map_or_else(|| NONE.to_owned(), duration));
        let hit = if row.hits_leader { "the leader" } else { "others" };
        table.row(vec![
            format!("{} of {hit}", row.fault),
            row.times.to_string(),
            format!("{median} / {longest}"),
            duration(row.recovery_max_ms),
            grouped(*operations),
            format!("{failed_percent:.1} %"),
            format!("{indeterminate_percent:.1} %"),
        ]);
    }
    table
}

/// How the calls of clients ended, and how long the successful ones took.
pub(super) fn operations(results: &Results) -> Table {
    let mut table =
        Table::of(&["operation", "ok", "failed", "unknown", "median", "99 of 100", "longest"]);
    for (function, ends) in &results.operations {
        let counts = [ends.ok, ends.fail, ends.info].map(grouped);
        let times = [ends.p50_ms, ends.p99_ms, ends.max_ms].map(duration);
        table.row([vec![function.clone()], counts.to_vec(), times.to_vec()].concat());
    }
    table
}
