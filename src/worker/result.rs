//! Finds the result of a command in its stdout while the output passes by.
//!
//! The result is the last JSON value that begins at the start of a line and ends at the end of a line. It is the whole
//! of stdout if that is JSON, else the last line that is JSON. A value inside a larger structure is never a result,
//! even if the structure is too long or not quite JSON.

use serde_json::{Deserializer, value::RawValue};
use wire::RESULT_BYTES_MAX;

/// Some programs print this mark before their first line.
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// The search for a result: the best candidate so far, and the text that is still undecided.
#[derive(Debug, Default)]
pub(super) struct ResultScanner {
    /// The undecided text, from the start of a line. It is longer than a result by at most the last piece.
    undecided: Vec<u8>,
    /// The length of `undecided` at which to inspect it again. It doubles, so that no byte is read more than a few
    /// times.
    look_at: usize,
    long_line: Option<LongLine>,
    block: Option<UnparsedBlock>,
    last: Option<ResultCandidate>,
}

/// The result of a search.
#[derive(Debug, Default, Clone)]
pub(super) struct ScanResult {
    pub(super) result: Option<Box<RawValue>>,
    /// The reason why there is no result, although the output seemed to have one.
    pub(super) problem: Option<String>,
}

#[derive(Debug, Clone)]
enum ResultCandidate {
    Json(Box<RawValue>),
    TooLong {
        bytes: usize,
    },
    /// Output that was meant as JSON, and why it isn't.
    Broken(String),
}

/// A line that is longer than any result.
#[derive(Debug)]
struct LongLine {
    first: u8,
    last: u8,
    bytes: usize,
}

/// A value over several lines that can't be read as JSON. If its end comes, nothing inside it was a result.
#[derive(Debug)]
struct UnparsedBlock {
    indent: usize,
    end: u8,
    bytes: usize,
    /// `None` if it is only text in brackets.
    why: Option<ResultCandidate>,
    before: Option<ResultCandidate>,
}

/// The meaning of the text at the start of a line.
enum LineKind {
    /// More text is needed to decide.
    Undecided,
    Value(Box<RawValue>, usize),
    Text(usize),
    /// A line that begins a value that can't be read.
    Opening(usize, Option<ResultCandidate>),
    /// All of the text belongs to one line, which hasn't ended.
    LongLine,
    /// The text ends within a value.
    Unfinished,
}

impl ResultScanner {
    pub(super) fn take(&mut self, mut piece: &[u8]) {
        if let Some(line) = &mut self.long_line {
            let end = piece.iter().position(|byte| *byte == b'\n');
            line.take(&piece[..end.unwrap_or(piece.len())]);
            let Some(end) = end else { return };
            self.end_long_line();
            piece = &piece[end + 1..];
        }
        self.undecided.extend_from_slice(piece);
        if self.undecided.len() >= self.look_at {
            self.decide(false);
        }
    }

    /// Ends the search after all output was taken, and returns the result.
    pub(super) fn end(&mut self) -> ScanResult {
        self.end_long_line();
        self.decide(true);
        self.end_long_line();
        match self.last.take() {
            Some(ResultCandidate::Json(json)) => ScanResult { result: Some(json), problem: None },
            Some(ResultCandidate::TooLong { bytes }) => ScanResult::nothing(format!(
                "it has {bytes} bytes, and the limit is {RESULT_BYTES_MAX}. Write it to a file or a store, and \
                 print its location"
            )),
            Some(ResultCandidate::Broken(why)) => {
                ScanResult::nothing(format!("the output looks like JSON, but isn't ({why})"))
            }
            None => ScanResult::default(),
        }
    }

    fn decide(&mut self, is_end: bool) {
        let text = std::mem::take(&mut self.undecided);
        let mut rest = &text[..];
        while !rest.is_empty() {
            let bytes = match step(rest, is_end) {
                LineKind::Undecided => break,
                LineKind::Value(json, bytes) => {
                    self.last = match json.get().len() {
                        ..=RESULT_BYTES_MAX => Some(ResultCandidate::Json(json)),
                        length if is_enclosed(json.get().as_bytes()) => {
                            Some(ResultCandidate::TooLong { bytes: length })
                        }
                        _ => self.last.take(),
                    };
                    bytes
                }
                LineKind::Text(bytes) => {
                    self.maybe_end_block(&rest[..bytes]);
                    bytes
                }
                LineKind::Opening(bytes, why) => {
                    self.open(&rest[..bytes], why);
                    bytes
                }
                LineKind::LongLine => {
                    self.long_line = LongLine::from_text(rest);
                    rest.len()
                }
                LineKind::Unfinished => {
                    let why = broken(rest, "it ends in the middle of a value");
                    self.last = why.or(self.last.take());
                    rest.len()
                }
            };
            if let Some(block) = &mut self.block {
                block.bytes += bytes;
            }
            rest = &rest[bytes..];
        }
        self.undecided = rest.to_vec();
        self.look_at = (self.undecided.len() * 2).min(RESULT_BYTES_MAX + 1);
    }

    fn end_long_line(&mut self) {
        let Some(line) = self.long_line.take() else { return };
        if is_enclosed(&[line.first, line.last]) {
            self.last = Some(ResultCandidate::TooLong { bytes: line.bytes });
        }
    }

    /// Handles a line that begins like a list or an object, but can't be read.
    fn open(&mut self, line: &[u8], why: Option<ResultCandidate>) {
        let (indent, text) = indented(line);
        let Some(end) = text.first().and_then(|first| closing(*first)) else { return };
        if text.last() == Some(&end) {
            self.last = why.or(self.last.take());
            return;
        }
        if self.block.as_ref().is_none_or(|block| indent <= block.indent) {
            self.block =
                Some(UnparsedBlock { indent, end, bytes: 0, why, before: self.last.clone() });
        }
    }

    fn maybe_end_block(&mut self, line: &[u8]) {
        let (indent, text) = indented(line);
        let text = without_end(text, b",;)");
        let is_its_end = |block: &mut UnparsedBlock| indent <= block.indent && text == [block.end];
        let Some(block) = self.block.take_if(is_its_end) else { return };
        self.last = match block.why {
            Some(ResultCandidate::TooLong { .. }) => {
                Some(ResultCandidate::TooLong { bytes: block.bytes + line.trim_ascii_end().len() })
            }
            why => why.or(block.before),
        };
    }
}

impl ScanResult {
    pub(super) fn nothing(problem: String) -> Self {
        Self { result: None, problem: Some(problem) }
    }
}

impl LongLine {
    fn from_text(text: &[u8]) -> Option<Self> {
        let first = *text.trim_ascii_start().first()?;
        let mut line = Self { first, last: first, bytes: 0 };
        line.take(text);
        Some(line)
    }

    fn take(&mut self, piece: &[u8]) {
        self.bytes += piece.len();
        self.last = piece.trim_ascii_end().last().copied().unwrap_or(self.last);
    }
}

/// Removes these characters from the end of a text.
fn without_end<'a>(text: &'a [u8], signs: &[u8]) -> &'a [u8] {
    let end = text.iter().rposition(|byte| !signs.contains(byte)).map_or(0, |last| last + 1);
    &text[..end]
}

/// The last character of a value that begins with `first`, if such a value may span several lines or be longer than any
/// result.
fn closing(first: u8) -> Option<u8> {
    match first {
        b'{' => Some(b'}'),
        b'[' => Some(b']'),
        _ => None,
    }
}

/// Whether a text begins and ends like a list, an object or a string. A number this long can't be meant as a result.
fn is_enclosed(text: &[u8]) -> bool {
    let (first, last) = (text.first().copied(), text.last().copied());
    last.is_some() && (first.and_then(closing) == last || (first, last) == (Some(b'"'), Some(b'"')))
}

/// A line's indentation, and the text in it.
fn indented(line: &[u8]) -> (usize, &[u8]) {
    let text = line.trim_ascii_start();
    (line.len() - text.len(), text.trim_ascii_end())
}

/// Decides about the text at the start of a line.
fn step(text: &[u8], is_end: bool) -> LineKind {
    let is_too_long = text.len() > RESULT_BYTES_MAX;
    let line_bytes = match line_bytes(text) {
        Some(bytes) => bytes,
        None if is_end => text.len(),
        None if is_too_long => return LineKind::LongLine,
        None => return LineKind::Undecided,
    };
    let mark_bytes = if text.starts_with(BYTE_ORDER_MARK) { BYTE_ORDER_MARK.len() } else { 0 };
    let first = text[mark_bytes..line_bytes].trim_ascii_start().first().copied();
    let Some(first) = first.filter(|first| begins_a_value(*first)) else {
        return LineKind::Text(line_bytes);
    };
    let mut values = Deserializer::from_slice(&text[mark_bytes..]).into_iter::<Box<RawValue>>();
    match values.next() {
        Some(Ok(json)) => {
            let end = mark_bytes + values.byte_offset();
            let bytes = match line_bytes_from(text, end) {
                Some(bytes) => bytes,
                None if is_end || is_too_long => text.len(),
                None => return LineKind::Undecided,
            };
            let is_all = text[end..bytes].trim_ascii().is_empty();
            if is_all { LineKind::Value(json, bytes) } else { LineKind::Text(bytes) }
        }
        Some(Err(problem)) if problem.is_eof() && closing(first).is_some() => {
            if is_too_long {
                LineKind::Opening(line_bytes, Some(ResultCandidate::TooLong { bytes: 0 }))
            } else if is_end {
                LineKind::Unfinished
            } else {
                LineKind::Undecided
            }
        }
        Some(Err(problem)) if closing(first).is_some() => {
            LineKind::Opening(line_bytes, broken(text, &problem.to_string()))
        }
        Some(Err(_)) | None => LineKind::Text(line_bytes),
    }
}

/// Tells JSON with a mistake, which hides any earlier value, from a log line such as `[INFO] done`.
fn broken(text: &[u8], why: &str) -> Option<ResultCandidate> {
    let first_line = &text[..line_bytes(text).unwrap_or(text.len())];
    let mut words = first_line.split(|byte| b"[], -\r\n".contains(byte));
    let is_list_with_nan =
        first_line.contains(&b',') && words.any(|word| matches!(word, b"NaN" | b"Infinity"));
    let first_item = text.iter().find(|byte| !b"{[".contains(byte) && !byte.is_ascii_whitespace());

    let is_meant = is_list_with_nan || first_item == Some(&b'"');
    is_meant.then(|| ResultCandidate::Broken(why.to_owned()))
}

fn begins_a_value(first: u8) -> bool {
    matches!(first, b'{' | b'[' | b'"' | b'-' | b'0'..=b'9' | b't' | b'f' | b'n')
}

/// The length of the first line with its line break; `None` if the line hasn't ended.
fn line_bytes(text: &[u8]) -> Option<usize> {
    line_bytes_from(text, 0)
}

fn line_bytes_from(text: &[u8], from: usize) -> Option<usize> {
    text[from..].iter().position(|byte| *byte == b'\n').map(|end| from + end + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Searches a text as a whole and byte by byte, and checks that both give the same result.
    #[track_caller]
    fn found(text: &str) -> ScanResult {
        let (mut whole, mut slow) = (ResultScanner::default(), ResultScanner::default());
        whole.take(text.as_bytes());
        text.as_bytes().chunks(1).for_each(|byte| slow.take(byte));
        let (whole, slow) = (whole.end(), slow.end());
        assert_eq!(format!("{whole:?}"), format!("{slow:?}"), "it depends on the pieces");
        whole
    }

    #[track_caller]
    fn result(text: &str) -> Option<String> {
        found(text).result.map(|json| json.get().to_owned())
    }

    #[test]
    fn all_of_stdout_is_the_result_when_it_is_json() {
        for json in [
            "{\n \"files\": [\n  \"a\",\n  \"b\"\n ],\n \"n\": 7\n}",
            "[[1,2],\n[3,4]]",
            "[\n [\n  1\n ],\n [\n  4\n ]\n]",
            "12345678901234567890.10",
            "\"a\"",
            "null",
        ] {
            for printed in [json.to_owned(), format!("{json}\r\n\n"), format!("\u{feff}{json}\n")] {
                assert_eq!(result(&printed).as_deref(), Some(json), "{printed}");
            }
        }
    }

    #[test]
    fn among_other_text_it_is_the_last_value_with_lines_of_its_own() {
        for (printed, expected) in [
            ("step 1\n{\"a\":1}\nbye\n", Some("{\"a\":1}")),
            ("1\n2\n\n", Some("2")),
            ("no newline at the end: \n[3]", Some("[3]")),
            (
                "[INFO] begins\n{\n \"a\": [\n  7\n ]\n}\n[INFO] ends\n",
                Some("{\n \"a\": [\n  7\n ]\n}"),
            ),
            ("[\n{\"a\":1}\n{\"a\":2}\n", Some("{\"a\":2}")),
            ("plain words\n", None),
            ("3 files\n1, 2\n", None),
            ("", None),
        ] {
            assert_eq!(result(printed).as_deref(), expected, "{printed}");
        }
    }

    #[test]
    fn what_stands_inside_of_something_that_is_not_quite_json_is_no_result() {
        for printed in [
            "{\"step\": 1}\n{\"loss\": NaN}\n",
            "[1, NaN]\n",
            "{\n \"loss\": NaN,\n \"steps\": [\n  1,\n  2\n ]\n}\n",
            "{\n \"a\": [\n  1,\n  2\n",
            "{\"loss\": NaN}",
        ] {
            let found = found(printed);
            assert!(found.result.is_none(), "{printed}: {found:?}");
            assert!(found.problem.unwrap().contains("looks like JSON"), "{printed}");
        }
        assert_eq!(result("1\n{\n  a: [\n    7\n  ]\n};\n").as_deref(), Some("1"));
    }

    #[test]
    fn text_in_brackets_is_no_omitted_result() {
        for printed in ["{\n  files: [\n    7\n  ]\n}\nfinished\n", "[ 50", "[INFO]\n", "[1/5]\n"] {
            let found = found(printed);
            assert!(found.result.is_none() && found.problem.is_none(), "{printed}: {found:?}");
        }
    }

    #[test]
    fn a_result_that_is_too_long_is_said_to_be_and_nothing_in_it_is_taken_for_one() {
        let long = "1".repeat(RESULT_BYTES_MAX);
        let items = " \"x\",\n".repeat(RESULT_BYTES_MAX / 6);
        for printed in [
            format!("{{}}\n[{long}]\n"),
            format!("{{}}\n[{long}]"),
            format!("{{}}\n[\n{items} 7\n]\n"),
            format!("[\n{items}{items}{items} 7\n]"),
        ] {
            let mut search = ResultScanner::default();
            for piece in printed.as_bytes().chunks(16 << 10) {
                search.take(piece);
                assert!(search.undecided.len() <= RESULT_BYTES_MAX + 1, "it costs memory");
            }
            let ScanResult { result, problem } = search.end();
            assert!(result.is_none(), "{result:?}");
            let bytes = printed.trim_end().trim_start_matches("{}\n").len();
            assert!(problem.unwrap().starts_with(&format!("it has {bytes} bytes")));
        }
    }
}
