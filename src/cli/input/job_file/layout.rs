//! Finds a table's separator, titles and header in its first rows. If two readings are plausible, it names both.

use std::{cmp::Reverse, iter};

use super::{
    error::{ImportError, visible},
    input::Input,
    options::{FileOptions, flag_value},
    rows::{Row, RowReader, SEPARATORS},
};

/// The most lines of text above a header.
pub(super) const TITLES_MAX: usize = 10;
pub(super) const ONE_PER_LINE: &str =
    "To add one job per line, run: queue add QUEUE --file FILE --read-as lines";
/// How people and programs write a missing value.
const MISSING: [&str; 10] = ["", "-", "?", "unknown", "n/a", "#n/a", "na", "nan", "null", "none"];

/// The first rows of a table, split at one separator.
pub(super) struct Layout {
    pub(super) separator: char,
    pub(super) titles: Vec<Row>,
    pub(super) header: Row,
    pub(super) rows: Vec<Row>,
}

impl Layout {
    /// Returns `None` if the text has no rows.
    pub(super) fn new(input: &Input, options: &FileOptions) -> Result<Option<Self>, ImportError> {
        let split_at = |separator| Self::split_at(separator, input, options);
        let candidates = SEPARATORS.into_iter().filter(|_| options.separator.is_none());
        let mut tables: Vec<Self> =
            candidates.filter_map(|candidate| split_at(candidate).ok()?).collect();
        tables.retain(|table| table.header.cells.len() > 1);
        tables.sort_by_key(|table| Reverse(table.fit()));

        if let [one, other, ..] = &tables[..]
            && one.fit() == other.fit()
        {
            let flags = [one, other].map(|table| separator_flag(table.separator)).join(" or ");
            return Err(ImportError::at(
                one.header.line,
                format!("two separators fit: add {flags}"),
            ));
        }
        split_at(tables.first().map(|table| table.separator).or(options.separator).unwrap_or(','))
    }

    fn split_at(
        separator: char,
        input: &Input,
        options: &FileOptions,
    ) -> Result<Option<Self>, ImportError> {
        let mut reader = RowReader::new(input.beginning.as_bytes(), separator, options);
        let Some(first) = reader.next()? else { return Ok(None) };
        // The check of the whole table reports an error in a later row.
        let others = iter::from_fn(|| reader.next().ok()?).take(100);
        let mut titles: Vec<Row> = iter::once(first).chain(others).collect();

        let candidates = &titles[..count_titles(&titles)];
        let count = candidates.iter().take_while(|row| !options.keeps(row.line)).count();
        let mut rows = titles.split_off(count);
        let header = rows.remove(0);
        Ok(Some(Self { separator, titles, header, rows }))
    }

    /// How well the separator fits: whether the first row has the header's width, how few titles it leaves, and how many rows fit.
    fn fit(&self) -> (bool, Reverse<usize>, usize) {
        let fits = |row: &Row| row.cells.len() == self.header.cells.len();
        let fitting = self.rows.iter().filter(|row| fits(row)).count();
        (self.rows.first().is_some_and(fits), Reverse(self.titles.len()), fitting)
    }

    /// Fails unless the header is the only line that can be the header.
    pub(super) fn check_header(&self) -> Result<(), ImportError> {
        let line = self.header.line;
        if let Some(title) = self.titles.first().filter(|title| self.may_be_header(title)) {
            let reason = format!(
                "`{}` could be a title, or the header. If it is a title, add `--skip {}`. If it is the header, name every \
                 column, or add `--separator none` for a single column",
                visible(&title.text),
                flag_value(1..=line - 1)
            );
            return Err(ImportError::at(title.line, reason));
        }
        if let Some(other) = self.other_header() {
            let reason = format!(
                "could be the header, instead of line {line}. If it is, add `--skip {}`. If it is a job, add `--keep {line}`. To \
                 leave it out, add `--skip {}`",
                flag_value(1..=other.line - 1),
                other.line
            );
            return Err(ImportError::at(other.line, reason));
        }
        if let [name] = &self.header.cells[..]
            && let Some(other) = name
                .chars()
                .find(|character| self.separator == '\t' && SEPARATORS.contains(character))
        {
            let flag = separator_flag(other);
            let reason =
                format!("has no tab. Add {flag}, or `--separator none` for a single column");
            return Err(ImportError::at(line, reason));
        }
        if let Some(cell) = self.data_in_header() {
            let reason = format!(
                "`{}` looks like data, but a table begins with the names of its columns. Add a header, or `--keep {line}` if \
                 this is one. {ONE_PER_LINE}",
                visible(cell)
            );
            return Err(ImportError::at(line, reason));
        }
        Ok(())
    }

    /// A title directly above the header could name a single column, or the first of two.
    fn may_be_header(&self, title: &Row) -> bool {
        let Self { titles, header, rows, separator } = self;
        let is_set_off = header.follows_gap || is_comment(title);
        let has_spaces = header.text.contains(&format!("{separator} "));
        let words: usize = titles.iter().map(Row::words).sum();
        let is_name = words == titles.len() || title.text.starts_with(char::is_lowercase);
        let may_be_one_column = title.cells.len() == 1 && (is_name || has_spaces);
        let is_ambiguous = may_be_one_column || words < 3 && header.filled().count() == 2;
        titles.len() > TITLES_MAX
            || !is_set_off && is_ambiguous && !has_name_above_values(header, rows)
    }

    /// A row of names that is set off from the header, or stands out from the rows below it.
    fn other_header(&self) -> Option<&Row> {
        self.rows.iter().enumerate().take(TITLES_MAX).find_map(|(index, row)| {
            let below = &self.rows[index + 1..];
            let has_gap = has_own_gap(row, below);
            let is_set_off = index == 0 && (has_gap || is_comment(&self.header));
            let is_other =
                is_set_off || (index == 0 || has_gap) && has_name_above_values(row, below);
            (is_other && !row.filled().any(is_value)).then_some(row)
        })
    }

    /// A name that is a value, or has the form of the cell below it. Years and dates may be names.
    fn data_in_header(&self) -> Option<&str> {
        let shape =
            |cell: &str| cell.replace(char::is_alphabetic, "a").replace(char::is_numeric, "1");
        let is_period = |cell: &str| {
            cell.split(['-', '/', '.']).any(|part| matches!(part.parse(), Ok(1900..2100)))
        };
        let periods = self.header.filled().filter(|name| is_period(name)).count();
        self.header.cells.iter().enumerate().find_map(|(position, name)| {
            let below = self.rows.first().and_then(|row| row.cells.get(position));
            let below = below.map_or("", String::as_str);
            let extension = name.rfind('.').filter(|_| position == 0).map(|dot| &name[dot..]);
            let is_alike = extension
                .is_some_and(|extension| extension.len() > 1 && below.ends_with(extension))
                || name.matches(char::is_numeric).count() > 2 && shape(name) == shape(below);
            let is_data = match (is_period(name), periods) {
                (false, _) => is_alike || is_value(name),
                (true, 1) => is_alike,
                (true, _) => is_period(below),
            };
            is_data.then_some(name.as_str())
        })
    }
}

/// A title is the only text in its row, above at least two rows of one width. Above a single column, it must be set off.
fn count_titles(rows: &[Row]) -> usize {
    let heads_index = |row: &Row| matches!(&row.cells[..], [first, _] if first.is_empty());
    let is_title = |[row, next]: &&[Row; 2]| {
        row.filled().count() == 1 && (next.follows_gap || !heads_index(row) || heads_index(next))
    };
    let count = rows.array_windows().take_while(is_title).count();
    let header = &rows[count];
    let has_width = |row: &Row| row.cells.len() == header.cells.len();
    let is_above_table =
        header.follows_gap && count < 2 || rows.get(count + 1).is_some_and(has_width);
    if header.filled().count() > 1 && (count == 0 || is_above_table) {
        return count;
    }

    let comments = rows.iter().take_while(|row| is_comment(row)).count();
    let Some(([.., title], [name, cells @ ..])) = rows.split_at_checked(comments.max(1)) else {
        return 0;
    };
    let has_gap = has_own_gap(name, cells);
    let is_plain_name = name.words() == 1 && !name.filled().any(is_value);
    let is_clear = has_gap && title.words() > 2 && is_plain_name
        || (has_gap || comments > 0) && has_name_above_values(name, cells);
    if is_clear { comments.max(1) } else { 0 }
}

/// Whether an empty row is above a row, and not just between all rows.
fn has_own_gap(row: &Row, below: &[Row]) -> bool {
    row.follows_gap && below.first().is_some_and(|next| !next.follows_gap)
}

fn is_comment(row: &Row) -> bool {
    row.text.starts_with("# ")
}

/// Whether a row has a name above a column of values.
fn has_name_above_values(row: &Row, below: &[Row]) -> bool {
    row.cells.iter().enumerate().any(|(position, name)| {
        let cells = below.iter().filter_map(|row| row.cells.get(position));
        let mut cells = cells.filter(|cell| !cell.is_empty()).peekable();
        let is_missing = MISSING.iter().any(|marker| marker.eq_ignore_ascii_case(name));
        let is_name = !is_missing && !is_value(name) && !name.contains(char::is_numeric);
        is_name && cells.peek().is_some() && cells.all(|cell| is_value(cell))
    })
}

/// Whether a cell is a number, a date, an address, a path, JSON or a literal of SQL.
pub(super) fn is_value(cell: &str) -> bool {
    let is_number = cell.contains(char::is_numeric) && !cell.contains(char::is_alphabetic);
    let is_address = cell.contains("://") || cell.find('@').is_some_and(|at| at > 0);
    is_number || is_address || cell.trim_start_matches('.').starts_with(['/', '{', '\''])
}

fn separator_flag(separator: char) -> String {
    format!("`--separator '{}'`", separator.escape_default())
}
