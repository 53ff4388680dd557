//! Finds the layout of a table: its delimiter, its header and the type of each column.
//!
//! The layout is decided once, so that a continued import reads the file in the same way: from the first rows,
//! and the types of the columns from all rows if the file can be read twice.

use std::io::BufRead;

use super::{
    cells::{Column, TypeCounts, visible},
    error::ImportError,
    fence::Fence,
    rows::{Row, RowReader},
    titles::{Titles, data_in},
};

/// The delimiters that programs use.
const DELIMITERS: &[u8] = b",;\t|";
/// How many rows are examined.
const ROWS_MAX: usize = 1000;
/// How to add a list that has no header.
pub(super) const ONE_PER_LINE: &str =
    "To add one job per line, run: jq -Rc '{payload: .}' FILE | queue add QUEUE --file -";

/// A table's layout.
#[derive(Debug)]
pub(super) struct CsvLayout {
    /// The byte between cells.
    pub(super) delimiter: u8,
    /// The code fence around the table.
    pub(super) fence: Option<Fence>,
    /// The line of the header, from 1.
    pub(super) header: u64,
    /// The columns, in order.
    pub(super) columns: Vec<Column>,
    /// Whether it has rows below the header.
    pub(super) has_rows: bool,
    /// Whether a line names the delimiter.
    is_declared: bool,
    /// The rows above the header.
    titles: Vec<Row>,
}

impl CsvLayout {
    /// Finds the layout of a table with this beginning; `is_whole` if that is the whole table.
    pub(super) fn of(beginning: &str, is_whole: bool) -> Result<Self, ImportError> {
        let fence = Fence::opening(beginning);
        let named = named_delimiter(&beginning[fence.map_or(0, |fence| fence.end)..]);
        let (delimiter, rows) = match named {
            Some(delimiter) => (delimiter, first_rows(beginning, delimiter, fence, is_whole)?),
            None => delimiter_of(beginning, fence, is_whole)?,
        };
        let skipped = fence.map_or(0, |fence| fence.line) + u64::from(named.is_some());
        let mut titles: Vec<Row> = rows.into_iter().filter(|row| row.line > skipped).collect();
        let found = Titles::of(&titles);
        if named.is_none() {
            found.check(&titles, delimiter)?;
        }
        let rows = titles.split_off(found.count);
        let (header, rows) = header_of(&rows, named.is_some())?;
        let columns = header.cells.iter().enumerate().map(|(position, name)| {
            let mut cells = TypeCounts::default();
            let given = rows.iter().filter_map(|row| Some((row.cells.get(position)?, row.line)));
            given.for_each(|(cell, line)| cells.observe(cell, line, delimiter));
            Column::new(name, &cells)
        });
        let mut columns: Vec<Column> = columns.collect();
        Column::find_fields_beside_payload(&mut columns);
        let problem = Column::conflict(&columns);
        if let Some(reason) = problem {
            return Err(ImportError::Bad { line: header.line, reason });
        }
        let (has_rows, is_declared) = (!rows.is_empty(), named.is_some());
        Ok(Self { delimiter, fence, header: header.line, columns, has_rows, is_declared, titles })
    }

    /// Whether it has rows below the header, and several columns or a line `sep=`, which no other text has.
    pub(super) fn is_evident(&self) -> bool {
        (self.columns.len() > 1 || self.is_declared) && self.has_rows
    }

    /// Names each line that isn't a job, and says what becomes of the columns.
    pub(super) fn notes(&self) -> impl Iterator<Item = String> {
        let titles = self.titles.iter().map(|row| {
            format!("line {} is skipped as a title: `{}`", row.line, visible(&row.cells.concat()))
        });
        let groups = [(false, "payload fields"), (true, "job fields")];
        let groups = groups.into_iter().filter_map(|(is_of_job, what)| {
            let names: Vec<_> =
                self.columns.iter().filter_map(|it| it.name_if(is_of_job)).collect();
            (!names.is_empty()).then(|| format!("the {what} `{}`", names.join("`, `")))
        });
        let groups = groups.collect::<Vec<_>>().join(", and ");
        titles.chain([format!("line {} is the header, with {groups}", self.header)])
    }

    /// Reads the whole table to find the types of its columns.
    pub(super) fn scan_all(&mut self, table: impl BufRead) -> Result<(), ImportError> {
        let mut rows = RowReader::new(table, self.delimiter, self.fence);
        let mut columns = vec![TypeCounts::default(); self.columns.len()];
        while let Some(row) = rows.next()? {
            if row.line > self.header {
                let cells = columns.iter_mut().zip(&row.cells);
                cells.for_each(|(column, cell)| column.observe(cell, row.line, self.delimiter));
            }
        }
        let columns = self.columns.iter_mut().zip(columns);
        columns.for_each(|(column, cells)| column.set_kind(&cells));
        rows.check_end()
    }
}

/// Reads `sep=;` in the first line, as Excel does.
fn named_delimiter(beginning: &str) -> Option<u8> {
    let line = beginning.trim_start_matches('\u{feff}').lines().next()?.trim_matches(['"', ' ']);
    match line.strip_prefix("sep=")?.as_bytes() {
        [] => Some(b'\t'),
        [delimiter, ..] => Some(*delimiter),
    }
}

/// Finds the delimiter that splits the most rows into the same number of cells.
fn delimiter_of(
    beginning: &str,
    fence: Option<Fence>,
    is_whole: bool,
) -> Result<(u8, Vec<Row>), ImportError> {
    let mut problem = None;
    let mut readings = Vec::new();
    for delimiter in DELIMITERS {
        match first_rows(beginning, *delimiter, fence, is_whole) {
            Ok(rows) => readings.push((Titles::of(&rows).count, *delimiter, rows)),
            Err(error) => problem = problem.or(Some(error)),
        }
    }
    let tables = readings.iter().filter(|(titles, _, rows)| fit(&rows[*titles..], false).is_some());
    let fewest = tables.map(|(titles, ..)| *titles).min();
    let found = readings.into_iter().map(|(titles, delimiter, rows)| {
        (fit(&rows[titles..], Some(titles) == fewest), delimiter, rows)
    });
    let found: Vec<_> = found.collect();
    let most = found.iter().map(|(alike, ..)| *alike).max().flatten();
    let is_ambiguous =
        most.is_some() && found.iter().filter(|(alike, ..)| *alike == most).count() > 1;
    if is_ambiguous {
        let candidates = found.iter().filter(|(alike, ..)| *alike == most);
        let names: Vec<String> = candidates.map(|(_, delimiter, _)| name_of(*delimiter)).collect();
        let reason = format!(
            "cells could be separated by {}: name the delimiter in a line above the table, such as `sep=;`",
            names.join(" or ")
        );
        return Err(ImportError::Bad { line: 1, reason });
    }
    let best = found.into_iter().find(|(alike, ..)| *alike == most);
    match (best, problem) {
        (Some((_, delimiter, rows)), None) => Ok((delimiter, rows)),
        (Some((alike, delimiter, rows)), Some(_)) if alike.is_some() => Ok((delimiter, rows)),
        (_, Some(problem)) => Err(problem),
        (None, None) => Ok((b',', vec![])),
    }
}

fn name_of(delimiter: u8) -> String {
    match delimiter {
        b'\t' => "tabs".to_owned(),
        other => format!("`{}`", char::from(other)),
    }
}

/// How well a delimiter splits a header and its rows, `None` if into one column: whether they have the fewest titles and all the
/// same width, and how many have the most common width.
fn fit(rows: &[Row], has_fewest_titles: bool) -> Option<(bool, usize)> {
    let width = rows.first().map(|header| header.cells.len()).filter(|width| *width > 1)?;
    let of_width = |width| rows.iter().filter(|row| row.cells.len() == width).count();
    let widths = rows.iter().map(|row| row.cells.len()).filter(|width| *width > 1);
    let is_regular = rows.len() > 1 && of_width(width) == rows.len();
    Some((is_regular && has_fewest_titles, widths.map(of_width).max()?))
}

/// Returns the first rows, without the last one if it may be cut off.
fn first_rows(
    beginning: &str,
    delimiter: u8,
    fence: Option<Fence>,
    is_whole: bool,
) -> Result<Vec<Row>, ImportError> {
    let mut rows = RowReader::new(beginning.as_bytes(), delimiter, fence);
    let mut read = Vec::new();
    while read.len() < ROWS_MAX {
        match rows.next() {
            Ok(Some(row)) => read.push(row),
            Ok(None) => {
                if !is_whole {
                    read.pop();
                }
                break;
            }
            Err(_) if !is_whole && !read.is_empty() => break,
            Err(problem) => return Err(problem),
        }
    }
    Ok(read)
}

/// Checks the header, which is the first row, against the rows below it. Below `sep=`, it may resemble them.
fn header_of(rows: &[Row], is_declared: bool) -> Result<(&Row, &[Row]), ImportError> {
    let Some((header, below)) = rows.split_first() else {
        let reason = "found no jobs: the table has no header with column names".to_owned();
        return Err(ImportError::Bad { line: 1, reason });
    };
    let bad = |line, reason| Err(ImportError::Bad { line, reason });
    if let Some(cell) = data_in(header, below.first().filter(|_| !is_declared)) {
        let reason = format!(
            "`{cell}` isn't a column name: the first row has to name all columns, such as `queue,to,amount`. If it does, rename this one. {ONE_PER_LINE}"
        );
        return bad(header.line, reason);
    }
    let is_named =
        |position: usize| header.cells.get(position).is_some_and(|name| !name.is_empty());
    for row in below {
        if let Some(position) = (0..row.cells.len())
            .find(|position| !row.cells[*position].is_empty() && !is_named(*position))
        {
            let reason = unnamed(position, &row.cells[position], header.line);
            return bad(row.line, reason);
        }
    }
    Ok((header, below))
}

/// Returns the error for a cell in a column without a name.
pub(super) fn unnamed(position: usize, cell: &str, header: u64) -> String {
    format!(
        "`{cell}` is in column {}, which has no name in line {header}: add the name there. If the cell contains a \
         delimiter, put the cell in quotes; if line {header} is a title, remove it",
        position + 1
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn layout(text: &str) -> Result<(char, u64, Vec<String>), String> {
        let layout = CsvLayout::of(text, true).map_err(|problem| problem.to_string())?;
        let names = layout.columns.iter().map(|column| column.name().to_owned()).collect();
        Ok((char::from(layout.delimiter), layout.header, names))
    }

    #[test]
    fn the_delimiter_and_the_header_are_found() {
        for (text, delimiter, header) in [
            ("queue,to\nmail,a\n", ',', 1),
            ("queue;to\nmail;a, b\nmail;\"1,5\"\n", ';', 1),
            ("queue\tto\nmail\ta; b, c\n", '\t', 1),
            ("\nJobs of May\n\nqueue,to\nmail,a\n", ',', 4),
            ("Jobs of May;;\n;;\nqueue;to;\nmail;a;\n", ';', 3),
            ("sep=;\nqueue;to\n\"a,b\";1,5\n", ';', 2),
        ] {
            let found = layout(text).unwrap();
            assert_eq!((found.0, found.1), (delimiter, header), "{text}");
            assert_eq!(found.2[..2], ["queue", "to"], "{text}");
        }
        assert_eq!(layout("to\na\nb\n").unwrap(), (',', 1, vec!["to".to_owned()]));
    }

    #[test]
    fn what_can_be_read_in_two_ways_is_refused() {
        for (text, expected) in [
            ("a;b,c\n1;2,3\n", "line 1: cells could be separated by `,` or `;`"),
            (
                "mail,anna@example.com\nmail,bo@example.com\n",
                "line 1: `anna@example.com` isn't a column name",
            ),
            ("a,b\n1,2,3\n1,2,3\n", "line 2: `3` is in column 3, which has no name in line 1"),
            ("a,,c\n1,2,3\n", "line 2: `2` is in column 2"),
            ("a,b,a\n1,2,3\n", "line 1: two columns are named `a`"),
            ("to,payload\n1,2\n", "line 1: `to` can't be used with `payload`"),
            ("a,b\n1,\"2\n", "line 2: this cell begins with a quote"),
        ] {
            let problem = layout(text).expect_err(text);
            assert!(problem.starts_with(expected), "{text}: {problem}");
        }
    }
}
