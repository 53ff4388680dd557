//! Reads the rows of a table (RFC 4180, with any delimiter), each with the line in which it begins.
//!
//! There is no library for this because job ids contain line numbers, an unclosed quote has to be an error
//! instead of a cell with the rest of the file, and no row may fill the memory.

use std::{io::BufRead, mem};

use super::{error::ImportError, fence::Fence, parsed_job::JOB_BYTES_MAX};

/// A row that isn't empty.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Row {
    /// The line in which it begins, from 1.
    pub(super) line: u64,
    /// The length of its text.
    pub(super) bytes: usize,
    /// Its cells, without surrounding spaces unless those are in quotes.
    pub(super) cells: Vec<String>,
    /// Whether a space comes before a cell.
    pub(super) has_spaces: bool,
}

/// Reads the rows. Skips empty rows and rows with only empty cells.
pub(super) struct RowReader<R> {
    source: R,
    delimiter: u8,
    /// The line of the next byte.
    line: u64,
    /// Whether the previous byte was a carriage return: a line feed after it doesn't end another line.
    is_after_return: bool,
    /// The code fence around the table, and the line that has closed it.
    fence: Option<Fence>,
    closed_in: Option<u64>,
    /// Whether the last row has a cell in quotes.
    has_quotes: bool,
}

/// The position within a cell.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CellParseState {
    Start,
    Plain,
    Quoted,
    /// After a quote inside quotes: it closes them, or a second quote makes it part of the text.
    Quote,
}

impl<R: BufRead> RowReader<R> {
    pub(super) fn new(source: R, delimiter: u8, fence: Option<Fence>) -> Self {
        Self {
            source,
            delimiter,
            line: 1,
            is_after_return: false,
            fence,
            closed_in: None,
            has_quotes: false,
        }
    }

    /// Returns the next row; `None` at the end of the text, or of its fence.
    pub(super) fn next(&mut self) -> Result<Option<Row>, ImportError> {
        while let Some(row) = self.any_row()? {
            if let Some(fence) = self.fence {
                if row.line <= fence.line {
                    continue;
                }
                if !self.has_quotes && matches!(&row.cells[..], [cell] if fence.is_closed_by(cell))
                {
                    self.closed_in = Some(row.line);
                    break;
                }
            }
            if row.cells.iter().any(|cell| !cell.is_empty()) {
                return Ok(Some(row));
            }
        }
        Ok(None)
    }

    /// Fails if text follows the fence. It may be prose or further rows.
    pub(super) fn check_end(&mut self) -> Result<(), ImportError> {
        let Some(closed_in) = self.closed_in.take() else { return Ok(()) };
        self.fence = None;
        let Some(row) = self.next()? else { return Ok(()) };
        let reason = format!(
            "follows the end of the code fence in line {closed_in}: remove this text, or the fence. If line {closed_in} is a cell, \
             put it in quotes"
        );
        Err(ImportError::Bad { line: row.line, reason })
    }

    fn any_row(&mut self) -> Result<Option<Row>, ImportError> {
        let mut row = Row { line: self.line, ..Row::default() };
        let (mut cell, mut at, mut quoted_since) = (Vec::new(), CellParseState::Start, 0);
        self.has_quotes = false;
        while let Some(byte) = self.byte()? {
            if mem::take(&mut self.is_after_return) && byte == b'\n' && row.bytes == 0 {
                continue;
            }
            row.bytes += 1;
            if row.bytes > JOB_BYTES_MAX {
                let reason =
                    if at == CellParseState::Quoted { UNCLOSED } else { "is too long for one job" };
                let line = if at == CellParseState::Quoted { quoted_since } else { row.line };
                return Err(ImportError::Bad { line, reason: reason.to_owned() });
            }
            match (at, byte) {
                (CellParseState::Quoted, b'"') => at = CellParseState::Quote,
                (CellParseState::Quoted, _) => {
                    self.line += u64::from(byte == b'\n');
                    cell.push(byte);
                }
                (CellParseState::Quote, b'"') => {
                    cell.push(byte);
                    at = CellParseState::Quoted;
                }
                (_, byte) if byte == self.delimiter => {
                    row.cells.push(text(&mem::take(&mut cell), at));
                    at = CellParseState::Start;
                }
                (_, b'\n' | b'\r') => {
                    self.line += 1;
                    self.is_after_return = byte == b'\r';
                    row.cells.push(text(&cell, at));
                    return Ok(Some(row));
                }
                (CellParseState::Start | CellParseState::Quote, b' ' | b'\t') => {
                    row.has_spaces = true;
                }
                (CellParseState::Start, b'"') => {
                    (at, quoted_since) = (CellParseState::Quoted, self.line);
                    self.has_quotes = true;
                }
                (CellParseState::Quote, _) => {
                    let reason = "a quote in the middle of a cell: write it twice, `\"\"`, and put the \
                                  cell in quotes";
                    return Err(ImportError::Bad { line: self.line, reason: reason.to_owned() });
                }
                (CellParseState::Start | CellParseState::Plain, _) => {
                    cell.push(byte);
                    at = CellParseState::Plain;
                }
            }
        }
        if at == CellParseState::Quoted {
            return Err(ImportError::Bad { line: quoted_since, reason: UNCLOSED.to_owned() });
        }
        row.cells.push(text(&cell, at));
        Ok(Some(row).filter(|row| row.bytes > 0))
    }

    fn byte(&mut self) -> Result<Option<u8>, ImportError> {
        let piece = self.source.fill_buf().map_err(|error| ImportError::of_io(self.line, error))?;
        let byte = piece.first().copied();
        self.source.consume(usize::from(byte.is_some()));
        Ok(byte)
    }
}

const UNCLOSED: &str = "this cell begins with a quote that is never closed";

fn text(cell: &[u8], at: CellParseState) -> String {
    let text = String::from_utf8_lossy(cell);
    if at == CellParseState::Quote { text.into_owned() } else { text.trim().to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Vec<(u64, Vec<String>)>, String> {
        let mut rows = RowReader::new(text.as_bytes(), b',', None);
        let mut read = Vec::new();
        while let Some(row) = rows.next().map_err(|error| error.to_string())? {
            read.push((row.line, row.cells));
        }
        Ok(read)
    }

    #[test]
    fn each_row_knows_its_line_whatever_ends_it() {
        let expected = [(1, ["a", "b"]), (3, ["c", "d\ne"]), (6, ["f", ""])];
        let expected = expected.map(|(line, cells)| (line, cells.map(str::to_owned).to_vec()));
        for text in [
            "a,b\n\nc,\"d\ne\"\n,\nf,\n",
            "a,b\r\n\r\nc,\"d\ne\"\r\n,\r\nf,",
            "a , b\r\r\"c\" ,  \"d\ne\"\r , \r f,\r",
        ] {
            assert_eq!(read(text).unwrap(), expected, "{text:?}");
        }
    }

    #[test]
    fn quotes_keep_what_stands_in_them() {
        let rows = read("\" a, \"\"b\"\" \",5\" pipe\n").unwrap();
        assert_eq!(rows, [(1, vec![" a, \"b\" ".to_owned(), "5\" pipe".to_owned()])]);
    }

    #[test]
    fn an_unclosed_quote_is_an_error_where_it_opens() {
        assert!(
            read("a\nb,\"c\nd\n").unwrap_err().starts_with("line 2: this cell begins with a quote")
        );
        assert!(read("a\nb,\"c\" d\n").unwrap_err().starts_with("line 2: a quote in the middle"));
        let endless = format!("a\n\"{}", "b\n".repeat(JOB_BYTES_MAX));
        assert!(read(&endless).unwrap_err().starts_with("line 2: this cell begins with a quote"));
    }
}
