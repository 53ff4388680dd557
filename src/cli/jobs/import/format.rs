//! Finds the format of a file, and reads its jobs.

use std::{
    io::{BufRead, Cursor, Read as _},
    path::Path,
};

use super::{
    error::ImportError, json::ObjectReader, layout::CsvLayout, parsed_job::ParsedJob,
    sheet::CsvJobReader,
};

/// How much of a table is read to find its layout.
const BEGINNING_BYTES: u64 = 256 << 10;

type TextReader = Box<dyn BufRead + Send>;

/// The jobs of a file, in its order.
pub(super) enum JobReader {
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
    /// Finds the format from the file's name, or else from the beginning of its text.
    pub(super) fn of(mut text: TextReader, file: &Path) -> Result<Self, ImportError> {
        let first = {
            let beginning = text.fill_buf().map_err(|error| ImportError::of_io(1, error))?;
            let beginning = String::from_utf8_lossy(beginning);
            beginning.chars().find(|letter| !matches!(letter, '\u{feff}' | '\0'..=' '))
        };
        let name = name(file);
        if name == FormatHint::Json || matches!(first, None | Some('{' | '[')) {
            return Ok(Self::Json(ObjectReader::new(text)));
        }
        let mut beginning = Vec::new();
        let read = (&mut text).take(BEGINNING_BYTES).read_to_end(&mut beginning);
        let length = read.map_err(|error| ImportError::of_io(1, error))?;
        let is_whole = (length as u64) < BEGINNING_BYTES;
        let layout = CsvLayout::of(&String::from_utf8_lossy(&beginning), is_whole);
        let text: TextReader = Box::new(Cursor::new(beginning).chain(text));
        match layout {
            Ok(layout) if name == FormatHint::Table || layout.is_evident() => {
                Ok(Self::Sheet(CsvJobReader::new(text, layout)))
            }
            Err(problem) if name == FormatHint::Table => Err(problem),
            Ok(layout) if is_whole && !layout.has_rows => {
                let reason = "found no jobs: this line isn't a JSON object, and if it is the header of a table, no \
                              rows follow";
                Err(ImportError::Bad { line: layout.header, reason: reason.to_owned() })
            }
            // Neither format fits, so the JSON reader reports the error.
            Ok(_) | Err(_) => Ok(Self::Json(ObjectReader::new(text))),
        }
    }

    /// The layout, if the file is a table.
    pub(super) fn layout(&self) -> Option<&CsvLayout> {
        match self {
            Self::Json(_) => None,
            Self::Sheet(sheet) => Some(sheet.layout()),
        }
    }

    /// Returns the next job; `None` at the end.
    pub(super) fn next(&mut self) -> Result<Option<ParsedJob>, ImportError> {
        match self {
            Self::Json(objects) => objects.next(),
            Self::Sheet(sheet) => sheet.next(),
        }
    }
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
