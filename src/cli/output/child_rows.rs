//! Formats the rows and counts of child jobs.

use quorate_client::Answer;
use state::JobId;
use wire::{ChildCounts, ChildRow, ChildState, ChildrenResponse};

use super::{
    pages::items_of,
    report::{Cell, CommandOutput, Table, main_line},
};

/// Reports a page of rows.
pub(crate) fn report(response: &Answer<ChildrenResponse>) -> CommandOutput {
    let rows = &response.value.items;
    let line = |row: &ChildRow| format!("{} {} {}", row.index, id_of(row), row.state.as_str());
    let cells = |row: &ChildRow| {
        let outcome = match row.state {
            _ if row.omitted => "(omitted)".to_owned(),
            ChildState::Completed => row.result.get().to_owned(),
            _ => row.error.as_deref().map(main_line).unwrap_or_default(),
        };
        let state = row.state.end().map_or_else(|| row.state.as_str().into(), Cell::state);
        [row.index.into(), id_of(row).into(), state, Cell::filling(outcome)]
    };
    CommandOutput {
        json: response.body.clone(),
        items: Some(items_of(&response.body, "items")),
        plain: rows.iter().map(line).collect(),
        table: Table::list(["INDEX", "WORK ID", "STATE", "OUTCOME"], rows.iter().map(cells)),
    }
}

/// The child's id, or `-` after its row was evicted.
pub(crate) fn id_of(row: &ChildRow) -> &str {
    row.work_id.as_ref().map_or("-", JobId::as_str)
}

/// Says why the first omitted result among these rows is missing.
pub(crate) fn omission(rows: &[ChildRow]) -> Option<String> {
    rows.iter().find(|row| row.omitted).map(|row| row.omitted_reason.clone().unwrap_or_default())
}

/// The number of children in a state.
pub(crate) fn count_in(counts: &ChildCounts, state: ChildState) -> u32 {
    match state {
        ChildState::Unfinished => counts.unfinished,
        ChildState::Completed => counts.completed,
        ChildState::Failed => counts.failed,
        ChildState::Cancelled => counts.cancelled,
        ChildState::Expired => counts.expired,
    }
}

/// `100 children: 7 unfinished, 90 completed, 3 failed`.
pub(crate) fn summary_line(counts: &ChildCounts) -> String {
    let parts = ChildState::ALL.map(|state| (count_in(counts, state), state.as_str()));
    let parts = parts.into_iter().chain([(counts.total - counts.added, "not added yet")]);
    let parts: Vec<String> = parts
        .filter(|(count, _)| *count > 0)
        .map(|(count, name)| format!("{count} {name}"))
        .collect();
    match counts.total {
        0 => "no children".to_owned(),
        1 => format!("1 child: {}", parts.join(", ")),
        total => format!("{total} children: {}", parts.join(", ")),
    }
}
