//! Tells a table's titles, its header and its data apart.

use super::{error::ImportError, rows::Row};

/// The most lines of text above a header or a code fence.
pub(super) const TITLES_MAX: usize = 10;

/// The rows above a table's header.
#[derive(Clone, Copy)]
pub(super) struct Titles {
    pub(super) count: usize,
    /// A title that could as well be the header of one column, whose cells contain the delimiter.
    doubtful: Option<usize>,
}

impl Titles {
    /// Finds the titles. A title is the only cell in its row, and most rows below the titles have several.
    pub(super) fn of(rows: &[Row]) -> Self {
        let filled = |row: &Row| row.cells.iter().filter(|cell| !cell.is_empty()).count();
        let one_column = Self { count: single_column_titles(rows), doubtful: None };
        let Some(at) = rows.iter().position(|row| filled(row) > 1) else { return one_column };
        let (titles, table) = rows.split_at(at);
        let Some(last) = titles.last() else { return Self { count: 0, doubtful: None } };
        let (name, width) = (&titles[one_column.count.min(at - 1)], table[0].cells.len());
        let wide = table.iter().filter(|row| row.cells.len() > 1).count();
        let is_lowercase = is_identifier(name) && name.cells[0].starts_with(char::is_lowercase);
        let is_set_off = last.cells.len() > 1
            || has_gap(last, &table[0])
                && (at == 1 || !is_lowercase)
                && table.get(1).is_none_or(|row| !has_gap(&table[0], row));
        let is_few = 2 * wide < table.len()
            || wide == 1 && (table.len() > 1 || !is_set_off && is_identifier(name));
        let is_data = is_identifier(name) && data_in(&table[0], table.get(1)).is_some();
        if is_few || is_data || at > TITLES_MAX && wide <= at {
            return one_column;
        }
        let is_uneven = table.iter().any(|row| row.cells.len() != width);
        let is_short = titles[one_column.count.min(at - 1)..].iter().all(|row| words(row) < 3);
        // A comma in a name, as in `Lee, Ann`, has a space after it.
        let is_unclear = wide == 1 || is_lowercase || table[0].has_spaces || is_short && is_uneven;
        let is_doubtful = at > TITLES_MAX || is_unclear && !is_set_off;
        Self { count: at, doubtful: is_doubtful.then_some(one_column.count.min(at - 1)) }
    }

    /// Refuses titles that could as well be part of one column.
    pub(super) fn check(self, rows: &[Row], delimiter: u8) -> Result<(), ImportError> {
        let Some(row) = self.doubtful.map(|at| &rows[at]) else { return Ok(()) };
        let (name, other) = (row.cells.concat(), if delimiter == b',' { ';' } else { ',' });
        let reason = format!(
            "`{name}` could be a title, or the name of the only column. If it is a title, put an empty line above line {}. For one \
             column, put `sep={other}` above it",
            rows[self.count].line
        );
        Err(ImportError::Bad { line: row.line, reason })
    }
}

/// The number of titles above a single column. Only an empty line or a leading `#` sets them off from its name.
fn single_column_titles(rows: &[Row]) -> usize {
    let at = rows.iter().take(TITLES_MAX).take_while(|row| words(row) > 1).count();
    let (titles @ [.., last], [header, row, more @ ..]) = rows.split_at(at) else { return 0 };
    let is_name = is_identifier(header) && !header.cells[0].contains(char::is_numeric);
    let is_set_off = has_gap(last, header) && !has_gap(header, row)
        || titles.iter().all(|it| it.cells[0].starts_with("# "));
    let is_clear = at == 1 && words(last) > 2 || data_in(row, more.first()).is_some();
    if is_name && is_set_off && is_clear { at } else { 0 }
}

fn words(row: &Row) -> usize {
    row.cells.concat().split_whitespace().count()
}

/// Returns a cell that looks like data rather than a column name, by itself or as the first cell if the one below has the same form.
pub(super) fn data_in<'row>(header: &'row Row, below: Option<&Row>) -> Option<&'row String> {
    let has_digits = |it: &str, least| it.matches(|it: char| it.is_ascii_digit()).count() >= least;
    let is_alike = |cell: &str, below: &str| {
        let is_location =
            |it: &str| it.contains("://") || it.starts_with('/') || it.starts_with("./");
        let ending = cell.rfind('.').map(|at| &cell[at..]).filter(|it| it.len() > 1);
        let shape = |it: &str| it.replace(char::is_alphanumeric, "a");
        is_location(cell) && is_location(below)
            || ending.is_some_and(|it| below.ends_with(it)) && !cell.starts_with("tags.")
            || has_digits(cell, 3) && cell.contains('-') && shape(cell) == shape(below)
    };
    let is_value = |cell: &&String| {
        has_digits(cell, 1) && !cell.contains(char::is_alphabetic) || cell.contains(['@', '{', '}'])
    };
    let first =
        header.cells.first().filter(|it| below.is_some_and(|row| is_alike(it, &row.cells[0])));
    header.cells.iter().find(is_value).or(first)
}

/// Whether a row is a single word.
fn is_identifier(row: &Row) -> bool {
    matches!(&row.cells[..], [cell] if cell.chars().all(|it| it.is_alphanumeric() || "_-".contains(it)))
}

/// Whether an empty row is between two rows.
fn has_gap(above: &Row, below: &Row) -> bool {
    let breaks: usize = above.cells.iter().map(|cell| cell.matches('\n').count()).sum();
    below.line > above.line + breaks as u64 + 1
}
