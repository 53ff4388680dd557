//! Reads jobs as JSON: one per line, over several lines, one after the other, or in a list.

use std::io::BufRead;

use serde::de::IgnoredAny;

use super::{
    error::ImportError,
    fence::is_fence,
    parsed_job::{JOB_BYTES_MAX, ParsedJob},
};
use crate::wire::{AddRequest, ApiError, Code};

const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();
/// Begins each text of a sequence (RFC 7464).
const RECORD_SEPARATOR: u8 = 0x1e;

/// Reads the JSON objects of a text, one after the other. Skips commas, line breaks, the brackets of a list
/// and code fences between them.
pub(crate) struct ObjectReader<R> {
    source: R,
    /// The text read so far; everything before `taken` is processed.
    text: Vec<u8>,
    taken: usize,
    /// The line of the first unprocessed byte, from 1.
    line: u64,
    /// How many objects have begun in this line.
    in_line: u64,
    /// The line in which the surrounding list begins.
    list: Option<u64>,
    /// The number of lines before the jobs.
    skipped_lines: u64,
    /// Whether a code fence has come since the last job.
    is_after_fence: bool,
}

/// Finds the end of a value.
#[derive(Default)]
struct ValueScanner {
    /// How many bytes it has checked.
    looked: usize,
    depth: usize,
    is_in_string: bool,
    is_escaped: bool,
}

impl<R: BufRead> ObjectReader<R> {
    pub(super) fn new(source: R) -> Self {
        Self {
            source,
            text: Vec::new(),
            taken: 0,
            line: 1,
            in_line: 0,
            list: None,
            skipped_lines: 0,
            is_after_fence: false,
        }
    }

    /// Skips this many lines at the beginning.
    pub(super) fn after_line(self, skipped_lines: u64) -> Self {
        Self { skipped_lines, ..self }
    }

    /// Returns the next job; `None` at the end.
    pub(super) fn next(&mut self) -> Result<Option<ParsedJob>, ImportError> {
        if !self.reach_value()? {
            return match self.list {
                None => Ok(None),
                Some(line) => {
                    let reason = "the list that begins here has no end: the file is cut off";
                    Err(ImportError::Bad { line, reason: reason.to_owned() })
                }
            };
        }
        if std::mem::take(&mut self.is_after_fence) && self.text[self.taken] != b'{' {
            let reason =
                "follows a code fence, and isn't a JSON object: remove this text".to_owned();
            return Err(ImportError::Bad { line: self.line, reason });
        }
        let end = self.end_of_value()?;
        let value = self.text[self.taken..end].trim_ascii_end();
        let job = AddRequest::parse(value).map_err(|error| self.error(value, error))?;
        let bytes = value.len();
        self.in_line += 1;
        let found = ParsedJob { line: self.line, in_line: self.in_line, bytes, job };
        self.take(end - self.taken);
        Ok(Some(found))
    }

    /// Skips the text between two values; returns `false` at the end.
    fn reach_value(&mut self) -> Result<bool, ImportError> {
        loop {
            let is_short = matches!(&self.text[self.taken..], [] | [0xef] | [0xef, 0xbb]);
            if is_short && self.read_on()? {
                continue;
            }
            let passed = match &self.text[self.taken..] {
                [] => return Ok(false),
                _ if self.line <= self.skipped_lines => 1,
                // Joined files can have a byte order mark in the middle.
                rest if rest.starts_with(BYTE_ORDER_MARK) => BYTE_ORDER_MARK.len(),
                [b' ' | b'\t' | b'\r' | b'\n' | b',' | RECORD_SEPARATOR, ..] => 1,
                [b'[', ..] if self.list.is_none() => {
                    self.list = Some(self.line);
                    1
                }
                [b']', ..] if self.list.take().is_some() => 1,
                [b'`' | b'~', ..] => {
                    let end = self.end_of_value()?;
                    if !is_fence(&String::from_utf8_lossy(&self.text[self.taken..end])) {
                        return Ok(true);
                    }
                    self.is_after_fence = true;
                    end - self.taken
                }
                _ => return Ok(true),
            };
            self.take(passed);
        }
    }

    /// Returns the end of the value that begins at `taken`.
    fn end_of_value(&mut self) -> Result<usize, ImportError> {
        let mut extent = ValueScanner::default();
        loop {
            let rest = &self.text[self.taken..];
            if let Some(length) = extent.end_in(rest) {
                return Ok(self.taken + length);
            }
            if rest.len() > JOB_BYTES_MAX {
                // An object that isn't closed swallows those that follow.
                let error = serde_json::from_slice::<IgnoredAny>(rest).err();
                let misspelt = error.filter(|error| !error.is_eof());
                let reason = match misspelt {
                    Some(error) => misspelling(&error, self.line),
                    None => format!("is longer than {JOB_BYTES_MAX} bytes"),
                };
                return Err(ImportError::Bad { line: self.line, reason });
            }
            if !self.read_on()? {
                return Ok(self.text.len());
            }
        }
    }

    /// Reads more; returns `false` at the end.
    fn read_on(&mut self) -> Result<bool, ImportError> {
        self.text.drain(..self.taken);
        self.taken = 0;
        let piece = self.source.fill_buf().map_err(|error| ImportError::of_io(self.line, error))?;
        let length = piece.len();
        self.text.extend_from_slice(piece);
        self.source.consume(length);
        Ok(length > 0)
    }

    fn take(&mut self, length: usize) {
        let taken = &self.text[self.taken..self.taken + length];
        let breaks = taken.split(|byte| *byte == b'\n').skip(1).count() as u64;
        if breaks > 0 {
            (self.line, self.in_line) = (self.line + breaks, 0);
        }
        self.taken += length;
    }

    fn error(&self, value: &[u8], error: ApiError) -> ImportError {
        let is_json = error.code != Code::InvalidJson;
        let misspelt = serde_json::from_slice::<IgnoredAny>(value).err().filter(|_| !is_json);
        let reason = match misspelt {
            Some(error) => misspelling(&error, self.line),
            None => error.error,
        };
        ImportError::Bad { line: self.line, reason }
    }
}

/// Describes the syntax error of a value that begins in this line, and its position.
fn misspelling(error: &serde_json::Error, first_line: u64) -> String {
    let text = error.to_string();
    let what = text.rsplit_once(" at line ").map_or(text.as_str(), |(what, _)| what);
    let column = error.column();
    match error.line() {
        0 | 1 => format!("is not JSON: {what}, at column {column}"),
        line => {
            let line = first_line + line as u64 - 1;
            format!(
                "the object that begins here is not JSON: {what}, at line {line} column {column}"
            )
        }
    }
}

impl ValueScanner {
    /// Returns the length of the value at the start of `text`, once it is complete. `text` grows with each
    /// call.
    fn end_in(&mut self, text: &[u8]) -> Option<usize> {
        for (position, byte) in text.iter().enumerate().skip(self.looked) {
            match byte {
                // A line break can't be in a string, so the string wasn't closed.
                b'\n' if self.is_in_string || self.depth == 0 => return Some(position),
                _ if self.is_escaped => self.is_escaped = false,
                b'\\' => self.is_escaped = self.is_in_string,
                b'"' => self.is_in_string = !self.is_in_string,
                _ if self.is_in_string => {}
                b'{' | b'[' => self.depth += 1,
                b'}' | b']' if self.depth <= 1 => return Some(position + 1),
                b'}' | b']' => self.depth -= 1,
                _ => {}
            }
        }
        self.looked = text.len();
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The position and the payload of each job, and the error that ends them.
    fn read(text: &str) -> (Vec<(u64, u64, String)>, Option<String>) {
        let mut objects = ObjectReader::new(text.as_bytes());
        let mut found = Vec::new();
        loop {
            match objects.next() {
                Ok(Some(ParsedJob { line, in_line, job, .. })) => {
                    found.push((line, in_line, job.payload.unwrap().get().to_owned()));
                }
                Ok(None) => return (found, None),
                Err(error) => return (found, Some(error.to_string())),
            }
        }
    }

    #[test]
    fn objects_are_found_however_they_are_laid_out() {
        for (text, places) in [
            ("{\"a\":1}\n{\"a\":\"}\"}\n", [(1, 1), (2, 1)]),
            ("\u{feff}{\"a\":1}\r\n\r\n\u{feff}{\"a\":\"}\"}", [(1, 1), (3, 1)]),
            ("{\n \"a\": 1\n}\n{\n \"a\": \"}\"\n}\n", [(1, 1), (4, 1)]),
            ("{\"a\":1}{\"a\":\"}\"}", [(1, 1), (1, 2)]),
            ("[{\"a\":1},{\"a\":\"}\"}]\n", [(1, 1), (1, 2)]),
            ("[\n  {\"a\": 1},\n  {\"a\": \"}\"}\n]\n", [(2, 1), (3, 1)]),
            ("{\"a\":1},\n{\"a\":\"}\"},\n", [(1, 1), (2, 1)]),
            ("[{\"a\":1}]\n[{\"a\":\"}\"}]\n", [(1, 1), (2, 1)]),
        ] {
            let (found, error) = read(text);
            assert_eq!(error, None, "{text}");
            let payloads: Vec<String> =
                found.iter().map(|(_, _, payload)| payload.replace([' ', '\n'], "")).collect();
            assert_eq!(payloads, ["{\"a\":1}", "{\"a\":\"}\"}"], "{text}");
            let found: Vec<_> = found.iter().map(|(line, in_line, _)| (*line, *in_line)).collect();
            assert_eq!(found, places, "{text}");
        }
        for nothing in ["", "\n\n", "[]", "[\n]\n"] {
            assert_eq!(read(nothing), (vec![], None));
        }
    }

    #[test]
    fn an_error_names_its_position() {
        for (text, before, expected) in [
            ("{}\n{\"a\": }\n", 1, "line 2: is not JSON: expected value, at column 7"),
            ("{\n \"a\": 1\n \"b\": 2\n}\n", 0, "line 1: the object that begins here is not JSON"),
            ("{}\n{\"a\": 1\n{}\n", 1, "line 2: the object that begins here is not JSON"),
            ("{}\n{\"a\": \"x\n{}\n", 1, "line 2: is not JSON: EOF while parsing a string"),
            ("{}\n7\n", 1, "line 2: `body` must be a JSON object"),
            ("{}\nhello\n", 1, "line 2: is not JSON: expected value, at column 1"),
            ("[{}, [{}]]", 1, "line 1: `body` must be a JSON object"),
            ("\n[{},\n{}", 2, "line 2: the list that begins here has no end"),
            ("{} ]", 1, "line 1: is not JSON"),
            ("{\"priority\": 101}", 0, "line 1: `priority` must be"),
        ] {
            let (found, error) = read(text);
            let error = error.expect("an error");
            assert_eq!(found.len(), before, "{text}: {error}");
            assert!(error.starts_with(expected), "{text}: {error}");
        }
        let endless = format!("{{\"a\": 1\n{}", "{\"a\": 1}\n".repeat(JOB_BYTES_MAX / 8));
        let (_, error) = read(&endless);
        assert!(error.unwrap().contains("at line 2 column 1"));
    }
}
