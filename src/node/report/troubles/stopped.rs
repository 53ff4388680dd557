//! Finds workflows that are stopped, because they have left their paths.

use std::collections::BTreeSet;

use super::{
    observations::Observations,
    problem::{Problem, ProblemCode, Severity},
    text::count,
};
use crate::node::basics::RemedyCommand;

/// The most queues, and the most missed steps, that the problem names.
const NAMED_MAX: usize = 5;

pub(super) fn troubles(seen: &Observations) -> Vec<Problem> {
    let (total, oldest) = &seen.stopped;
    let Some(example) = oldest.first() else { return Vec::new() };

    let workflows = count(*total as u64, "workflow");
    let verb = if *total == 1 { "is" } else { "are" };
    let queues = list(oldest.iter().map(|job| job.queue.as_str()));
    let missed = list(oldest.iter().map(|job| job.stop.missed.as_str()));
    let mut problem = Problem::new(
        ProblemCode::WorkflowsStopped,
        Severity::Warning,
        "",
        &format!("{workflows} {verb} stopped"),
        format!(
            "{workflows} {verb} stopped in {queues}, because the code no longer calls what earlier runs began: {missed}."
        ),
        format!(
            "Roll the code back, or list the added and removed steps in `changed`. The jobs then continue within minutes. {} explains one.",
            RemedyCommand::on("why", &example.job)
        ),
    );
    problem.since = oldest.iter().map(|job| job.stop.since).min();
    vec![problem]
}

fn list<'a>(names: impl Iterator<Item = &'a str>) -> String {
    let names: BTreeSet<_> = names.collect();
    let more = (names.len() > NAMED_MAX).then_some("…");
    names.into_iter().take(NAMED_MAX).chain(more).collect::<Vec<_>>().join(", ")
}
