//! Prints rows as tables, and trials as lines.

use std::time::Duration;

use super::{Outcome, TrialResult, TrialSeries, VictimRole, row::voids};
use crate::{table::Table, verdict::GoalVerdict};

/// All measurements, and for several rows a second table by goal.
pub(crate) fn tables(rows: &[TrialSeries]) -> Vec<Table> {
    match rows.len() {
        0 => vec![],
        1 => vec![measurements(rows)],
        _ => vec![measurements(rows), goals(rows)],
    }
}

fn measurements(rows: &[TrialSeries]) -> Table {
    let mut table = Table::of(&[
        "fault",
        "of",
        "load",
        "trials",
        "gap p50/p90/p99/max ms",
        "goal p50 / max",
        "first write p50/max ms",
        "after heal p50/max ms",
        "before p50/max ms",
        "writer late max ms",
        "told as",
        "failed requests",
        "",
    ]);
    for row in rows {
        let gaps = row.gaps();
        let pair = |measurement: fn(&TrialResult) -> Option<f64>| {
            let values = row.of_trials(measurement);
            format!("{} / {}", ms(values.median()), ms(values.max()))
        };
        let calls = row.calls();
        table.row(vec![
            row.fault_name(),
            target(row.target).to_owned(),
            load(row),
            trials(row),
            [50, 90, 99, 100].map(|percent| ms(gaps.percentile(percent))).join(" / "),
            goal(Some(row)),
            pair(|trial| trial.first_write_ms),
            pair(|trial| trial.gap_after_heal_ms),
            pair(|trial| trial.gap_before_ms),
            ms(row.of_trials(|trial| trial.writer_late_ms).max()),
            reported_as(row),
            format!("{} of {}", calls.failures(), calls.all()),
            verdict(row).to_owned(),
        ]);
    }
    table
}

/// The second table: idle and under load side by side.
fn goals(rows: &[TrialSeries]) -> Table {
    let mut table = Table::of(&[
        "fault",
        "idle p50 / max",
        "goal",
        "under load p50 / max",
        "goal",
        "failed requests of clients on surviving nodes",
    ]);
    let mut named: Vec<(String, VictimRole)> = vec![];
    for row in rows {
        let name = (row.fault_name(), row.target);
        if named.contains(&name) {
            continue;
        }
        named.push(name.clone());
        let pair = [false, true].map(|is_loaded| {
            let is_it = |row: &&TrialSeries| (row.fault_name(), row.target) == name;
            rows.iter().filter(is_it).find(|row| (row.load > 0) == is_loaded)
        });
        let cell = |row: &TrialSeries| {
            let gaps = row.gaps();
            format!("{} / {} ms", ms(gaps.median()), ms(gaps.max()))
        };
        let [idle, loaded] = pair.map(|row| [row.map_or("-".to_owned(), cell), goal(row)]);
        let failed: u64 = pair.iter().flatten().map(|row| row.calls().failures()).sum();
        let name = format!("{}, {}", name.0, target(name.1));
        table.row([vec![name], idle.to_vec(), loaded.to_vec(), vec![failed.to_string()]].concat());
    }
    table
}

fn goal(row: Option<&TrialSeries>) -> String {
    row.and_then(|row| row.goal).map_or("-".to_owned(), |goal| goal.to_string())
}

/// The causes and gaps of new leaders that the cluster itself reported.
fn reported_as(row: &TrialSeries) -> String {
    if row.target == VictimRole::Follower {
        return "-".to_owned(); // The leader stays.
    }
    let causes = row.causes().into_iter().map(|(cause, count)| format!("{count} {cause}"));
    let causes = causes.collect::<Vec<_>>().join(", ");
    let gaps = row.of_trials(|trial| trial.told_gap_ms);
    match gaps.median() {
        Some(median) => format!("{causes}; {} / {} ms", ms(Some(median)), ms(gaps.max())),
        None => causes,
    }
}

/// Failed requests, void trials, and other remarks on the measurements.
pub(crate) fn notes(rows: &[TrialSeries]) -> Vec<String> {
    let mut notes = vec![];
    for row in rows {
        let name = format!("{}, {}", row.name(), load(row));
        let mut note = |note: String| notes.push(format!("{name}: {note}"));
        let calls = row.calls();
        if calls.failures() > 0 {
            note(format!("failed requests: {calls}"));
        }
        if row.completed_twice() > 0 {
            note(format!("{} jobs were completed twice", row.completed_twice()));
        }
        if let Some(late) = row.late_after_heal() {
            note(format!("no write for {} ms after healing", late.as_millis()));
        }
        for TrialResult { number, outcome, .. } in &row.trials {
            match outcome {
                Outcome::Measured => {}
                Outcome::Failed(why) => note(format!("trial {number} failed: {why}")),
                Outcome::Void(why) => note(format!("trial {number} is void: {why}")),
            }
        }
    }
    notes
}

/// A trial, for `--verbose`.
pub(super) fn line(trial: &TrialResult, trials: u16) -> String {
    let measurement =
        |value: Option<f64>| value.map_or("-".to_owned(), |value| format!("{value:.1}"));
    let outcome = match &trial.outcome {
        Outcome::Measured => String::new(),
        Outcome::Failed(why) => format!(" FAILED: {why}"),
        Outcome::Void(why) => format!(" VOID: {why}"),
    };
    let is_loaded = trial.load_rate > 0.0;
    let rate = if is_loaded { format!(", {:.0} calls/s", trial.load_rate) } else { String::new() };
    format!(
        "  {}/{trials} {} {}, asked {}: gap {} ms, first write {} ms, after heal {} ms, before {} ms, \
         writer late {} ms{rate}; then {} ({}); failed {}{outcome}",
        trial.number,
        trial.fault.name(),
        trial.node,
        trial.writer_at,
        measurement(trial.gap_ms),
        measurement(trial.first_write_ms),
        measurement(trial.gap_after_heal_ms),
        measurement(trial.gap_before_ms),
        measurement(trial.writer_late_ms),
        trial.successor.as_deref().unwrap_or("nobody"),
        trial.cause.as_deref().unwrap_or("-"),
        trial.calls,
    )
}

fn ms(value: Option<Duration>) -> String {
    value.map_or("-".to_owned(), |value| format!("{:.1}", value.as_secs_f64() * 1000.0))
}

fn trials(row: &TrialSeries) -> String {
    let counts = [(voids(&row.trials), "void"), (row.failed_trials(), "failed")];
    let counts = counts.into_iter().filter(|(count, _)| *count > 0);
    let counts = counts.map(|(count, name)| format!(", {count} {name}"));
    format!("{}{}", row.trials.len(), counts.collect::<String>())
}

fn load(row: &TrialSeries) -> String {
    match row.load {
        0 => "idle".to_owned(),
        clients => format!("{clients} clients"),
    }
}

pub(super) const fn target(target: VictimRole) -> &'static str {
    match target {
        VictimRole::Leader => "leader",
        VictimRole::Follower => "follower",
        VictimRole::Worker => "worker",
    }
}

fn verdict(row: &TrialSeries) -> &'static str {
    match (row.verdict(), row.goal) {
        (GoalVerdict::Met, None) => "",
        (verdict, _) => verdict.name(),
    }
}
