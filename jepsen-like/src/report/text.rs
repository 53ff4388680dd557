//! Results for a terminal.

use super::{html::each, results::Results, tables};
use crate::{scenario, verdict::GoalVerdict};

/// Promises or measurements, the tables, and the conditions of the run.
pub(crate) fn text(results: &Results) -> String {
    let promises = each(&results.promises, |promise| {
        let witness = each(&promise.witness, |event| format!("    {event}\n"));
        format!("{}\n{witness}", promise.finding)
    });
    let mut tables = tables::measurements(results);
    let summary = if results.has_measurements() {
        each(scenario::notes(&results.rows), |note| format!("{note}\n"))
    } else {
        tables.extend([
            tables::operations(results),
            tables::gaps(results),
            tables::conditions(results),
        ]);
        summary(results)
    };
    let tables = tables.iter().filter(|table| !table.is_empty()).map(ToString::to_string);
    let circumstances = each(&results.circumstances, ToString::to_string);
    let mut parts: Vec<String> =
        [promises].into_iter().chain(tables).chain([summary, circumstances]).collect();
    parts.retain(|part| !part.is_empty());
    parts.join("\n")
}

/// The faults, and the verdict.
fn summary(results: &Results) -> String {
    let classes = results.classes.iter();
    let classes = classes.map(|(class, [made, in_force])| format!("{in_force} of {made} {class}"));
    let classes: Vec<String> = classes.collect();
    let classes = if classes.is_empty() { "none".to_owned() } else { classes.join(", ") };
    let notes = results.faults.iter().filter(|fault| fault.note.is_some());
    let notes = each(notes, |fault| format!("{fault}\n"));
    let all: u64 = results.operations.values().map(|ends| ends.ok).sum();
    format!(
        "faults in force: {classes}\n{notes}{} terms begun, {all} operations in {:.0} s, {:.1} % of writes with \
         unknown outcome: {}\n",
        results.terms_begun,
        results.seconds,
        results.indeterminate_percent,
        word(results.verdict),
    )
}

/// A verdict as it stands above a report.
pub(super) const fn word(verdict: GoalVerdict) -> &'static str {
    match verdict {
        GoalVerdict::Met => "VALID",
        GoalVerdict::Missed => "VIOLATED",
        GoalVerdict::Unknown => "UNKNOWN",
    }
}
