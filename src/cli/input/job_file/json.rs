//! Reads jobs as JSON: one per line, over several lines, one after the other, or in a list.

use std::io::BufRead;

use serde::{Deserialize as _, de::IgnoredAny};
use serde_json::Map;
use wire::{
    AddRequest,
    job_fields::{Allowed, JobField},
};

use super::{
    error::ImportError,
    options::FileOptions,
    parsed_job::{IF_DATA, JOB_BYTES_MAX, ParsedJob, job_with_payload},
};

const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();
/// Begins each text of a sequence (RFC 7464).
const RECORD_SEPARATOR: u8 = 0x1e;

/// Reads the JSON objects of a text, one after the other. Skips commas, line breaks and the brackets of a list.
pub(super) struct ObjectReader<R> {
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
    options: FileOptions,
}

/// A valid JSON value, which may still be no valid job.
pub(super) struct RawObject {
    line: u64,
    in_line: u64,
    pub(super) text: Vec<u8>,
    is_payload_only: bool,
}

impl RawObject {
    pub(super) fn parse(&self) -> Result<ParsedJob, ImportError> {
        let job = if !self.text.starts_with(b"{") {
            Err(r#"is no JSON object. Write any other payload as `{"payload": …}`"#.to_owned())
        } else if self.is_payload_only {
            job_with_payload(&self.text).map_err(|error| error.error)
        } else {
            AddRequest::parse(&self.text).map_err(|error| format!("{} {IF_DATA}", error.error))
        };
        let job = job.map_err(|reason| ImportError::at(self.line, reason))?;
        Ok(ParsedJob { line: self.line, in_line: self.in_line, bytes: self.text.len(), job })
    }
}

impl<R: BufRead> ObjectReader<R> {
    pub(super) fn new(source: R, options: &FileOptions) -> Self {
        let options = options.clone();
        Self { source, text: Vec::new(), taken: 0, line: 1, in_line: 0, list: None, options }
    }

    /// Returns the next value; `None` at the end.
    pub(super) fn next(&mut self) -> Result<Option<RawObject>, ImportError> {
        if !self.reach_value()? {
            let reason = "the list that begins here has no end: the file is cut off";
            return self.list.map_or(Ok(None), |line| Err(ImportError::at(line, reason)));
        }
        let bytes = self.length_of_value()?;

        self.in_line += 1;
        let found = RawObject {
            line: self.line,
            in_line: self.in_line,
            text: self.text[self.taken..][..bytes].to_vec(),
            is_payload_only: self.options.payload_only,
        };
        self.take(bytes);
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
                _ if self.options.skips(self.line) => 1,
                // Joined files can have a byte order mark in the middle.
                rest if rest.starts_with(BYTE_ORDER_MARK) => BYTE_ORDER_MARK.len(),
                [b' ' | b'\t' | b'\r' | b'\n' | b',' | RECORD_SEPARATOR, ..] => 1,
                [b'[', ..] if self.list.is_none() => {
                    self.list = Some(self.line);
                    1
                }
                [b']', ..] if self.list.take().is_some() => 1,
                _ => return Ok(true),
            };
            self.take(passed);
        }
    }

    /// Reads on until the value that begins at `taken` is complete.
    fn length_of_value(&mut self) -> Result<usize, ImportError> {
        loop {
            let rest = &self.text[self.taken..];
            let mut values = serde_json::Deserializer::from_slice(rest).into_iter::<IgnoredAny>();
            let Some(Err(error)) = values.next() else { return Ok(values.byte_offset()) };
            // serde takes a number that ends too early, such as `1.`, for an invalid one.
            let may_go_on =
                error.is_eof() || matches!(rest.last(), Some(b'-' | b'+' | b'.' | b'e' | b'E'));
            let is_too_long = rest.len() > JOB_BYTES_MAX;
            if is_too_long && error.is_eof() {
                return Err(ImportError::at(
                    self.line,
                    format!("is longer than {JOB_BYTES_MAX} bytes"),
                ));
            }
            if !may_go_on || is_too_long || !self.read_on()? {
                return Err(ImportError::at(self.line, misspelling(&error, self.line)));
            }
        }
    }

    /// Reads more; returns `false` at the end.
    fn read_on(&mut self) -> Result<bool, ImportError> {
        self.text.drain(..self.taken);
        self.taken = 0;
        let piece =
            self.source.fill_buf().map_err(|error| ImportError::from_io(self.line, &error))?;
        let length = piece.len();
        self.text.extend_from_slice(piece);
        self.source.consume(length);
        Ok(length > 0)
    }

    fn take(&mut self, length: usize) {
        let taken = &self.text[self.taken..self.taken + length];
        if taken.contains(&b'\n') {
            self.line += taken.split(|byte| *byte == b'\n').skip(1).count() as u64;
            self.in_line = 0;
        }
        self.taken += length;
    }
}

/// Returns a note if the first object mixes data with fields of a job, which leave its payload.
pub(super) fn hint_on_fields(beginning: &str) -> Option<String> {
    let mut first = serde_json::Deserializer::from_str(beginning.trim_start_matches('['));
    let object = Map::deserialize(&mut first).ok()?;
    let is_of_job = |key: &&str| {
        JobField::named(key).is_some_and(|job_field| job_field.allowed == Allowed::Always)
    };
    let of_job: Vec<&str> = object.keys().map(String::as_str).filter(is_of_job).collect();
    let is_mixed = (1..object.len()).contains(&of_job.len()) && !of_job.contains(&"payload");
    is_mixed.then(|| {
        format!("the job fields `{}` aren't part of the payload. {IF_DATA}", of_job.join("`, `"))
    })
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

#[cfg(test)]
mod tests {
    use std::io::{self, Read as _};

    use super::*;

    /// The position and the payload of each job, and the error that ends them.
    fn read(text: &str) -> (Vec<(u64, u64, String)>, Option<String>) {
        let mut objects = ObjectReader::new(text.as_bytes(), &FileOptions::default());
        let mut found = Vec::new();
        loop {
            match objects.next().and_then(|raw| raw.as_ref().map(RawObject::parse).transpose()) {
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
        for (text, locations) in [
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
            assert_eq!(found, locations, "{text}");
        }
        for nothing in ["", "\n\n", "[]", "[\n]\n"] {
            assert_eq!(read(nothing), (vec![], None));
        }
    }

    #[test]
    fn an_object_may_arrive_in_pieces_of_any_size() {
        let object = r#"{"a":[-1.5e+3,2E-1,true,null],"b":"\u00e9\ud83d\ude00\"é"}"#;
        for size in 1..object.len() {
            let source = io::BufReader::with_capacity(size, object.as_bytes());
            let found = ObjectReader::new(source, &FileOptions::default()).next().unwrap().unwrap();
            assert_eq!(found.parse().unwrap().job.payload.unwrap().get(), object);
        }
    }

    #[test]
    fn a_line_without_an_end_is_refused_before_it_fills_the_memory() {
        let endless = io::BufReader::with_capacity(1 << 16, b"{\"".chain(io::repeat(b'x')));
        let error = ObjectReader::new(endless, &FileOptions::default()).next().err().unwrap();
        assert!(error.to_string().contains("is longer than"), "{error}");
    }

    #[test]
    fn an_error_names_its_position() {
        for (text, before, expected) in [
            ("{}\n{\"a\": }\n", 1, "line 2: is not JSON: expected value, at column 7"),
            ("{\n \"a\": 1\n \"b\": 2\n}\n", 0, "line 1: the object that begins here is not JSON"),
            ("{}\n{\"a\": 1\n{}\n", 1, "line 2: the object that begins here is not JSON"),
            ("{}\n{\"a\": \"x\n{}\n", 1, "line 2: is not JSON: control character"),
            ("{}\n7\n", 1, "line 2: is no JSON object"),
            ("{}\nhello\n", 1, "line 2: is not JSON: expected value, at column 1"),
            ("[{}, [{}]]", 1, "line 1: is no JSON object"),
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
