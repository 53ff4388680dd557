//! Splits a text into rows and cells.
//!
//! The `csv` crate can't do this: it accepts an unclosed quote and text after a closing one, and doesn't say which cells were
//! quoted. The checks depend on both.

use std::io::BufRead;

use super::{
    error::ImportError,
    options::{FileFormat, FileOptions},
    parsed_job::JOB_BYTES_MAX,
};

/// The separators that programs use.
pub(super) const SEPARATORS: [char; 4] = [',', ';', '\t', '|'];
pub(super) const IF_UNQUOTED: &str = "If quotes are text in this file, add `--read-as unquoted`, or `--read-as copy` for PostgreSQL's COPY";

/// A row that isn't empty.
#[derive(Debug, Clone, Default)]
pub(super) struct Row {
    /// The line in which it begins, from 1.
    pub(super) line: u64,
    /// Its lines, each with its line end.
    pub(super) text: String,
    /// Its cells, without surrounding spaces unless those are in quotes.
    pub(super) cells: Vec<String>,
    /// The positions of the cells that were in quotes.
    pub(super) quoted: Vec<usize>,
    /// Whether an empty row comes before it.
    pub(super) follows_gap: bool,
}

impl Row {
    /// The cells that aren't empty.
    pub(super) fn filled(&self) -> impl Iterator<Item = &str> {
        self.cells.iter().map(String::as_str).filter(|cell| !cell.is_empty())
    }

    /// Whether it is a line of a table that is drawn for people.
    pub(super) fn is_ruler(&self) -> bool {
        let is_stroke = |character| matches!(character, '\0'..=' ' | '-' | '=' | '+' | ':' | '|' | ',' | ';' | '─'..='╿');
        let runs = ["---", "-- ", "===", "──", ":-", "|-|", "|--"];
        self.text.chars().all(is_stroke) && runs.iter().any(|run| self.text.contains(run))
    }

    pub(super) fn last_line(&self) -> u64 {
        let text = self.text.trim_end_matches(['\r', '\n']).replace("\r\n", "\n");
        self.line + text.matches(['\r', '\n']).count() as u64
    }

    pub(super) fn words(&self) -> usize {
        self.filled().flat_map(str::split_whitespace).count()
    }
}

/// Reads the rows, except empty and skipped ones.
pub(super) struct RowReader<R> {
    source: R,
    separator: char,
    options: FileOptions,
    /// The number of lines that have been read.
    lines: u64,
}

impl<R: BufRead> RowReader<R> {
    pub(super) fn new(source: R, separator: char, options: &FileOptions) -> Self {
        Self { source, separator, options: options.clone(), lines: 0 }
    }

    /// Returns the next row; `None` at the end.
    pub(super) fn next(&mut self) -> Result<Option<Row>, ImportError> {
        let mut follows_gap = false;
        loop {
            let mut row = Row { line: self.lines + 1, follows_gap, ..Row::default() };
            if !self.read_line(&mut row)? {
                return Ok(None);
            }
            if self.options.skips(row.line) {
                continue;
            }
            self.split(&mut row)?;
            if row.filled().any(|cell| !cell.trim().is_empty()) {
                return Ok(Some(row));
            }
            follows_gap = true;
        }
    }

    fn split(&mut self, row: &mut Row) -> Result<(), ImportError> {
        let line = row.text.trim_end_matches(['\r', '\n']);
        let cells = line.split(self.separator);
        row.cells = match self.options.read_as {
            Some(FileFormat::Lines) => vec![line.to_owned()],
            Some(FileFormat::Copy) => {
                cells.map(unescaped).collect::<Option<_>>().ok_or_else(|| {
                    ImportError::at(
                        row.line,
                        "has a backslash that COPY doesn't write; try `--read-as unquoted`",
                    )
                })?
            }
            Some(FileFormat::Csv) | None if line.contains('"') => return self.split_quoted(row),
            _ => cells.map(|cell| cell.trim().to_owned()).collect(),
        };
        Ok(())
    }

    fn split_quoted(&mut self, row: &mut Row) -> Result<(), ImportError> {
        let mut start = 0;
        while start <= row.text.len() {
            let mut length = self.cell_at(row, start).len();
            let plain = self.cell_at(row, start).trim_start();
            if plain.starts_with('"') {
                start = self.read_quoted(row, start + length - plain.len() + 1)?;
                length = self.cell_at(row, start).len();
                if !self.cell_at(row, start).trim().is_empty() {
                    let reason = format!(
                        "a cell in quotes goes on after its closing quote: write each quote in a cell twice. {IF_UNQUOTED}"
                    );
                    return Err(ImportError::at(row.line, reason));
                }
            } else {
                row.cells.push(plain.trim_end().to_owned());
            }
            start += length + self.separator.len_utf8();
        }
        Ok(())
    }

    /// The text from this position to the next separator.
    fn cell_at<'row>(&self, row: &'row Row, start: usize) -> &'row str {
        row.text[start..].split(self.separator).next().unwrap_or_default()
    }

    /// Adds the cell that begins at this position, after its opening quote. Returns the position after its closing quote.
    fn read_quoted(&mut self, row: &mut Row, start: usize) -> Result<usize, ImportError> {
        let mut end = start;
        loop {
            if let Some(quote) = row.text[end..].find('"') {
                end += quote;
                if !row.text[end..].starts_with("\"\"") {
                    break;
                }
                end += 2;
            } else {
                end = row.text.len();
                if !self.read_line(row)? {
                    let reason = format!(
                        "a cell begins with a quote that is never closed. The file may be cut off. {IF_UNQUOTED}"
                    );
                    return Err(ImportError::at(row.line, reason));
                }
            }
        }
        row.quoted.push(row.cells.len());
        row.cells.push(row.text[start..end].replace("\"\"", "\""));
        Ok(end + 1)
    }

    /// Appends a line that ends in LF, CR or both. Returns `false` at the end of the text.
    fn read_line(&mut self, row: &mut Row) -> Result<bool, ImportError> {
        let start = row.text.len();
        loop {
            let piece = self
                .source
                .fill_buf()
                .map_err(|error| ImportError::from_io(self.lines + 1, &error))?;
            let length = if row.text[start..].ends_with('\r') {
                usize::from(piece.starts_with(b"\n"))
            } else {
                let end = piece.iter().position(|byte| matches!(byte, b'\r' | b'\n'));
                end.map_or(piece.len(), |end| end + 1)
            };
            row.text.push_str(&String::from_utf8_lossy(&piece[..length]));
            self.source.consume(length);
            if row.text.len() > JOB_BYTES_MAX {
                let reason = "is too long for one job, or has a quote that is never closed";
                return Err(ImportError::at(row.line, reason));
            }
            if length == 0 || row.text.ends_with('\n') {
                break;
            }
        }
        self.lines += 1;

        let has_line = row.text.len() > start;
        // Joined files can have a byte order mark in the middle.
        if start == 0 && row.text.starts_with('\u{feff}') {
            row.text.remove(0);
        }
        Ok(has_line)
    }
}

/// Reads a cell as PostgreSQL's `COPY` writes it. `None` if it has a backslash that is no such escape.
pub(super) fn unescaped(cell: &str) -> Option<String> {
    let mut text = String::new();
    let mut characters = if cell == r"\N" { "" } else { cell }.chars();
    while let Some(character) = characters.next() {
        if character == '\\' {
            let escape = "\\nrtbfv".find(characters.next()?)?;
            text.push(['\\', '\n', '\r', '\t', '\x08', '\x0c', '\x0b'][escape]);
        } else {
            text.push(character);
        }
    }
    Some(text)
}
