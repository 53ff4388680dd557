//! Finds the format of a file, and reads its jobs.

use std::{
    io::{BufRead, Cursor, Read as _},
    path::Path,
};

use super::{
    error::ImportError,
    fence::Fence,
    json::ObjectReader,
    layout::{CsvLayout, ONE_PER_LINE},
    parsed_job::ParsedJob,
    sheet::CsvJobReader,
};

/// How much of a table is read to find its layout.
const BEGINNING_BYTES: u64 = 256 << 10;

type TextReader = Box<dyn BufRead + Send>;

/// The jobs of a file, in its order.
pub(crate) enum JobReader {
    /// As JSON.
    Json(ObjectReader<TextReader>),
    /// As a table.
    Sheet(CsvJobReader<TextReader>),
}

/// The format that a file's name suggests.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FormatHint {
    Json,
    Table,
    Neither,
}

impl JobReader {
    /// Finds the format from the file's name, or else from the beginning of its text. Adds a note about any text that it skips.
    pub(crate) fn of(
        mut text: TextReader,
        file: &Path,
        notes: &mut Vec<String>,
    ) -> Result<Self, ImportError> {
        let mut bytes = Vec::new();
        if matches!(first_letter(&mut text, &mut bytes)?, None | Some('{' | '[')) {
            return Ok(Self::Json(ObjectReader::new(Box::new(Cursor::new(bytes).chain(text)))));
        }
        let read = (&mut text).take(BEGINNING_BYTES).read_to_end(&mut bytes);
        let length = read.map_err(|error| ImportError::of_io(1, error))?;
        let is_whole = (length as u64) < BEGINNING_BYTES;
        let beginning = String::from_utf8_lossy(&bytes).into_owned();
        let text: TextReader = Box::new(Cursor::new(bytes).chain(text));
        let (name, fence) = (name(file), Fence::opening(&beginning));
        let introduced = fence.filter(|fence| fence.is_introduced);
        notes.extend(
            introduced.map(|it| format!("the text above line {} is skipped as a title", it.line)),
        );
        let json = |text| {
            Self::Json(ObjectReader::new(text).after_line(fence.map_or(0, |fence| fence.line)))
        };
        let has_objects =
            |fence: Fence| beginning[fence.end..].trim_start().starts_with(['{', '[']);
        if name == FormatHint::Json || fence.is_some_and(has_objects) {
            return Ok(json(text));
        }
        let layout = CsvLayout::of(&beginning, is_whole);
        match layout {
            Ok(layout) if name == FormatHint::Table || layout.is_evident() => {
                notes.extend(layout.notes());
                Ok(Self::Sheet(CsvJobReader::new(text, layout)))
            }
            Err(problem) if name == FormatHint::Table => Err(problem),
            Ok(layout) if is_whole && !layout.has_rows => {
                let reason = "found no jobs: this line isn't a JSON object, and if it is the header of a table, no \
                              rows follow";
                Err(ImportError::Bad { line: layout.header, reason: reason.to_owned() })
            }
            // Neither format fits. With an object in the text, the JSON reader knows best what is wrong.
            _ if beginning.contains('{') => Ok(json(text)),
            Err(problem) => Err(problem),
            Ok(layout) => {
                let reason = format!(
                    "is neither a JSON object nor the header of a table with several columns. If it names the only column, put \
                     `sep=,` above it, or use a file that ends in `.csv`. {ONE_PER_LINE}"
                );
                Err(ImportError::Bad { line: layout.header, reason })
            }
        }
    }

    /// The layout, if the file is a table.
    pub(super) fn layout(&self) -> Option<&CsvLayout> {
        match self {
            Self::Json(_) => None,
            Self::Sheet(sheet) => Some(sheet.layout()),
        }
    }

    /// The line of the header, if the file is a table.
    pub(crate) fn header(&self) -> Option<u64> {
        self.layout().map(|layout| layout.header)
    }

    /// Returns the next job; `None` at the end.
    pub(crate) fn next(&mut self) -> Result<Option<ParsedJob>, ImportError> {
        match self {
            Self::Json(objects) => objects.next(),
            Self::Sheet(sheet) => sheet.next(),
        }
    }
}

/// Returns the first letter that isn't blank, without waiting for more text. Moves the blank pieces before it to `bytes`.
fn first_letter(text: &mut TextReader, bytes: &mut Vec<u8>) -> Result<Option<char>, ImportError> {
    while (bytes.len() as u64) < BEGINNING_BYTES {
        let piece = text.fill_buf().map_err(|error| ImportError::of_io(1, error))?;
        let is_blank = |letter: &char| matches!(letter, '\u{feff}' | '\0'..=' ');
        let letter = String::from_utf8_lossy(piece).chars().find(|letter| !is_blank(letter));
        if letter.is_some() || piece.is_empty() {
            return Ok(letter);
        }
        let length = piece.len();
        bytes.extend_from_slice(piece);
        text.consume(length);
    }
    Ok(None)
}

fn name(file: &Path) -> FormatHint {
    let name = file.file_name().unwrap_or_default().to_string_lossy().to_ascii_lowercase();
    let name = name.strip_suffix(".gz").unwrap_or(&name);
    match name.rsplit_once('.').map(|(_, ending)| ending) {
        Some("json" | "ndjson" | "jsonl") => FormatHint::Json,
        Some("csv" | "tsv" | "tab") => FormatHint::Table,
        _ => FormatHint::Neither,
    }
}

#[cfg(test)]
mod tables;

#[cfg(test)]
mod tests {
    use super::*;

    /// The line and the payload of each job, or the error.
    pub(super) fn read(name: &str, text: &str) -> Result<Vec<String>, String> {
        let read = || -> Result<Vec<String>, ImportError> {
            let mut jobs = JobReader::of(
                Box::new(Cursor::new(text.to_owned())),
                Path::new(name),
                &mut Vec::new(),
            )?;
            let mut found = Vec::new();
            while let Some(ParsedJob { line, job, .. }) = jobs.next()? {
                found.push(format!("{line} {}", job.payload.unwrap().get()));
            }
            Ok(found)
        };
        read().map_err(|error| error.to_string())
    }

    #[test]
    fn blank_lines_that_arrive_first_do_not_decide_the_format() {
        for (rest, line) in [("a,b\nx,1\n", 4), ("{\"a\":\"x\"}\n", 3)] {
            let text = Box::new(b"\r\n\r\n".chain(rest.as_bytes()));
            let mut jobs = JobReader::of(text, Path::new("-"), &mut Vec::new()).unwrap();
            assert_eq!(jobs.next().unwrap().unwrap().line, line);
        }
    }

    #[test]
    fn a_code_fence_is_skipped_in_every_format() {
        let (wide, narrow) = (r#"3 {"a":"x","b":1}"#, r#"3 {"a":"x"}"#);
        for (name, text, job) in [
            ("-", "```csv\na,b\nx,1\n```", wide),
            ("j.csv", "```\r\na;b\r\nx;1\r\n```\r\n\r\n \r\n", wide),
            ("j.tsv", "~~~ tsv\na\tb\nx\t1\n  ~~~~  \n\n", wide),
            ("j.csv", "```csv\na\nx\n```\n", narrow),
            ("j.csv", "```csv\na,b\nx,1\n", wide),
            ("-", "```\nsep=;\na;b\nx;1\n```\n", r#"4 {"a":"x","b":1}"#),
            ("-", "Jobs of May\n```\na,b\nx,1\n```\n", r#"4 {"a":"x","b":1}"#),
            ("j.csv", "Sure, here they are:\n\n```\na\nx\n```\n", r#"5 {"a":"x"}"#),
            ("-", "```json\n[\n{\"a\":\"x\"}\n]\n```\n", narrow),
            ("j.jsonl", "The jobs:\r\n~~~\r\n{\"a\":\"x\"}\r\n~~~\r\n\r\n", narrow),
        ] {
            assert_eq!(read(name, text), Ok(vec![job.to_owned()]), "{text:?}");
        }
    }

    #[test]
    fn cells_that_resemble_a_fence_stay_jobs() {
        for (text, jobs) in [
            ("a\n```\nx\n```\n", 3),
            ("a,b\n```\nx,1\n```\n", 3),
            ("```\na,b\n```,x\n\"```\"\n~~~\n``\n```\n", 4),
            ("````\na,b\n```\n````\n", 1),
            ("```\na,b\n\"x\n```\ny\",1\n```\n", 1),
        ] {
            assert_eq!(read("j.csv", text).map(|jobs| jobs.len()), Ok(jobs), "{text:?}");
        }
    }

    #[test]
    fn text_after_the_closing_fence_is_an_error() {
        let error = read("-", "```\na,b\nx,1\n```\n\ny,2\n").unwrap_err();
        assert!(
            error.starts_with("line 6: follows the end of the code fence in line 4"),
            "{error}"
        );
        let error = read("-", "```json\n{\"a\":1}\n```\nThanks!\n").unwrap_err();
        assert!(error.starts_with("line 4: follows a code fence"), "{error}");
    }
}
