//! Reads a whole table before any of its jobs: checks that every row fits the header, and finds the types of the columns.

use std::io::BufRead;

use super::{
    amounts::{Sums, amount},
    error::{ImportError, visible},
    layout::{Layout, is_value},
    options::{FileOptions, flag_value},
    quoting::QuotingDoubts,
    rows::{Row, RowReader},
    types::TypeSurvey,
};

/// The most rows that an error lists.
const LISTED_MAX: usize = 20;

/// Checks all rows below the header, and returns what the cells of each column have in common.
pub(super) fn survey(
    text: impl BufRead,
    layout: &Layout,
    options: &FileOptions,
) -> Result<Vec<TypeSurvey>, ImportError> {
    let Layout { header, separator, .. } = layout;
    let mut types = vec![TypeSurvey::new(*separator); header.cells.len()];
    let mut sums = Sums::default();
    let mut doubts = QuotingDoubts::default();
    let mut misfits = Vec::new();

    let mut reader = RowReader::new(text, *separator, options);
    let mut next = reader.next()?;
    while let Some(row) = next.take() {
        next = reader.next()?;
        doubts.observe(&row, layout);
        let amounts: Vec<Option<f64>> = row.cells.iter().map(|cell| amount(cell)).collect();
        let is_total = sums.observe(&row, &amounts, next.is_none());
        let problem =
            problem(&row, layout, next.as_ref()).or(is_total.then_some("looks like a total"));
        if let Some(problem) = problem.filter(|_| !options.keeps(row.line)) {
            // A footer goes on in the next line.
            if let Some(next) = &mut next {
                next.follows_gap |= row.follows_gap;
            }
            if misfits.len() <= LISTED_MAX {
                misfits.push((row, problem));
            }
            continue;
        }

        check_named(&row, header)?;
        for ((types, cell), amount) in types.iter_mut().zip(&row.cells).zip(amounts) {
            types.observe(row.line, cell, amount.is_some());
        }
    }
    if options.read_as.is_none() {
        doubts.check()?;
    }
    refusal(&misfits, header).map_or(Ok(types), Err)
}

/// The reason why a row is probably no job.
fn problem(row: &Row, layout: &Layout, next: Option<&Row>) -> Option<&'static str> {
    let header = &layout.header;
    if row.cells.len() > header.cells.len() {
        return Some(
            "has more cells than the header. Put a cell that contains the separator in quotes",
        );
    }
    if row.cells.len() < header.cells.len() {
        return Some(
            "has fewer cells than the header. It may be a footer, the end of a cut-off file, or follow a line break in a cell without quotes",
        );
    }
    if repeats(row, header) {
        return Some(
            "repeats the header. If these are joined files, their columns must be in the same order",
        );
    }

    let is_lone = |row: &Row| row.filled().count() == 1 && header.filled().count() > 1;
    let is_title = is_lone(row) && next.is_some_and(|next| repeats(next, header));
    let is_footer = is_lone(row) && row.follows_gap && next.is_none_or(is_lone);
    let is_last_remark = next.is_none() && is_remark(row, layout);
    if row.is_ruler() || is_row_count(row) || is_title || is_footer || is_last_remark {
        return Some("looks like a footer, a ruler or a title");
    }
    None
}

/// Whether a row has the header's names, in any order.
fn repeats(row: &Row, header: &Row) -> bool {
    let is_name = |cell: &str| header.filled().any(|name| name.eq_ignore_ascii_case(cell));
    row.filled().all(is_name) && row.filled().count() == header.filled().count()
}

/// Whether a row is like the `(2 rows)` of an SQL shell.
fn is_row_count(row: &Row) -> bool {
    let Some(text) = row.text.strip_prefix('(') else { return false };
    text.starts_with(char::is_numeric) && text.contains(" row")
}

/// Whether a row's only text is prose, below a column of values or an empty row.
fn is_remark(row: &Row, layout: &Layout) -> bool {
    let text = &row.cells[0];
    if row.filled().count() != 1 || !text.contains(' ') || is_value(text) {
        return false;
    }

    let mut above = layout.rows.iter().filter(|other| other.line < row.line).peekable();
    let is_below_values = above.peek().is_some() && above.all(|row| is_value(&row.cells[0]));
    let is_set_off = row.follows_gap && row.words() > 2;
    is_below_values || is_set_off
}

/// Only the first column may lack a name, if it has row numbers, as from pandas and R.
fn check_named(row: &Row, header: &Row) -> Result<(), ImportError> {
    for (position, cell) in row.cells.iter().enumerate().filter(|(_, cell)| !cell.is_empty()) {
        let is_named = header.cells.get(position).is_some_and(|name| !name.trim().is_empty());
        if !is_named && (position > 0 || cell.parse::<u64>().is_err()) {
            let reason = format!(
                "`{}` is in a column that has no name in line {}. Name it, or add `--skip {}` if that isn't the header",
                visible(cell),
                header.line,
                flag_value(1..=header.line)
            );
            return Err(ImportError::at(row.line, reason));
        }
    }
    Ok(())
}

/// Explains the first row that doesn't fit, and lists the lines of all.
fn refusal(misfits: &[(Row, &str)], header: &Row) -> Option<ImportError> {
    let (first, problem) = misfits.first()?;
    let mut sentences = vec![format!("`{}` {problem}", visible(&first.text))];

    let mut lines = format!("{}-", first.line);
    if misfits.len() > LISTED_MAX {
        sentences.push("Many rows don't fit".to_owned());
    } else {
        let ranges = misfits.iter().map(|(row, _)| flag_value(row.line..=row.last_line()));
        lines = ranges.collect::<Vec<_>>().join(",");
        sentences.push(format!("To leave out what doesn't fit, add `--skip {lines}`"));
    }
    let mut surplus = misfits.iter().flat_map(|(row, _)| row.cells.iter().skip(header.cells.len()));
    if surplus.all(String::is_empty) {
        sentences.push(format!("To import it as it is, add `--keep {lines}`"));
    } else if header.cells.len() == 1 {
        sentences.push("For a single column, add `--separator none`".to_owned());
    }
    Some(ImportError::at(first.line, sentences.join(". ")))
}
