//! Repairs text that was cut or damaged.

use std::{borrow::Cow, fmt::Write as _};

const BACKSLASH: u8 = b'\\';
/// The most control characters and invalid bytes in a report that is repaired. Each takes up to six bytes afterwards.
const DAMAGED_BYTES_MAX: usize = 256 << 10;

/// Replaces half surrogate pairs (`\ud83d`, a cut emoji) in JSON with U+FFFD. The JSON grammar allows them, so the
/// server accepts and stores them, but many parsers reject them: `jq` 1.6, Python's `utf-8` encoder and most typed
/// parsers.
///
/// This happens in responses, not in requests. A job's identity includes a hash of its payload's bytes. If requests
/// changed these bytes, a repeated `add` wouldn't match a job that is already stored.
pub fn readable(json: &str) -> Cow<'_, str> {
    let has_escapes = memchr::memchr(BACKSLASH, json.as_bytes()).is_some();
    if !has_escapes || !json.contains("\\ud") && !json.contains("\\uD") {
        return Cow::Borrowed(json);
    }
    let (mut repaired, mut at) = (json.as_bytes().to_vec(), 0);
    while let Some(offset) = repaired[at..].iter().position(|byte| *byte == BACKSLASH) {
        at += offset;
        at += match (
            escaped_unit(&repaired[at..]),
            escaped_unit(repaired.get(at + 6..).unwrap_or(&[])),
        ) {
            (Some(0xD800..=0xDBFF), Some(0xDC00..=0xDFFF)) => 12,
            (Some(0xD800..=0xDFFF), _) => {
                repaired[at + 2..at + 6].copy_from_slice(b"fffd");
                6
            }
            // Skips an escaped backslash as a whole, because it escapes nothing.
            _ => 2.min(repaired.len() - at),
        };
    }
    String::from_utf8(repaired).map_or(Cow::Borrowed(json), Cow::Owned)
}

/// The UTF-16 unit of a `\u1234` at the start of these bytes.
fn escaped_unit(bytes: &[u8]) -> Option<u16> {
    let digits = bytes.strip_prefix(b"\\u")?.get(..4)?;
    let are_hex = digits.iter().all(u8::is_ascii_hexdigit);
    let digits = std::str::from_utf8(digits).ok().filter(|_| are_hex)?;
    u16::from_str_radix(digits, 16).ok()
}

/// Cuts a text to at most `bytes_max`, without splitting a character.
pub(super) fn cut(mut text: String, bytes_max: usize) -> String {
    if text.len() > bytes_max {
        text.truncate(text.floor_char_boundary(bytes_max));
    }
    text
}

/// Reads a worker's report. If the JSON is malformed, repairs its strings and tries again; if that fails too, returns
/// the first error. Scripts paste logs into strings, with colours, cut characters and Windows paths. If such a report
/// were rejected, the job would stay claimed, and its error would be lost.
pub(super) fn report_text<T, E>(
    body: &[u8],
    is_malformed: impl FnOnce(&E) -> bool,
    read: impl Fn(&[u8]) -> Result<T, E>,
) -> Result<T, E> {
    read(body).or_else(|error| {
        if !is_malformed(&error) || damaged_bytes(body) > DAMAGED_BYTES_MAX {
            return Err(error);
        }
        read(repaired(&String::from_utf8_lossy(body)).as_bytes()).map_err(|_| error)
    })
}

fn damaged_bytes(body: &[u8]) -> usize {
    let invalid_bytes: usize = body.utf8_chunks().map(|chunk| chunk.invalid().len()).sum();
    invalid_bytes + body.iter().filter(|byte| **byte < b' ').count()
}

/// Escapes control characters and stray backslashes in the strings of JSON.
fn repaired(json: &str) -> String {
    let mut repaired = String::with_capacity(json.len());
    let (mut is_in_string, mut at) = (false, 0);
    while let Some(character) = json[at..].chars().next() {
        let rest = &json[at..];
        at += character.len_utf8();
        match character {
            '"' => {
                is_in_string = !is_in_string;
                repaired.push(character);
            }
            '\\' if is_in_string => {
                let length = escape_length(rest.as_bytes());
                repaired.push_str(if length == 0 { "\\\\" } else { &rest[..length] });
                at += length.saturating_sub(1);
            }
            '\0'..' ' if is_in_string => {
                _ = write!(repaired, "\\u{:04x}", u32::from(character));
            }
            _ => repaired.push(character),
        }
    }
    repaired
}

/// The length of the escape at the start of these bytes; 0 if there is none.
fn escape_length(bytes: &[u8]) -> usize {
    match bytes.get(1) {
        Some(b'"' | b'\\' | b'/' | b'b' | b'f' | b'n' | b'r' | b't') => 2,
        Some(b'u') if escaped_unit(bytes).is_some() => 6,
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_a_surrogate_pair_becomes_a_replacement_character() {
        for (json, expected) in [
            (r#""cut \ud83d""#, r#""cut \ufffd""#),
            (r#""\uDE00 \ud83d\ud83d\ude00""#, r#""\ufffd \ufffd\ud83d\ude00""#),
            (r#"{"\ud83d":["\udead\n"]}"#, r#"{"\ufffd":["\ufffd\n"]}"#),
            (r#""\ud83d\n\\ud83d\\\ud83d""#, r#""\ufffd\n\\ud83d\\\ufffd""#),
        ] {
            assert_eq!(readable(json), expected);
            assert!(serde_json::from_str::<serde_json::Value>(expected).is_ok());
        }
        for whole in [r#""\ud83d\ude00 \u00e9 \\ud83d""#, "{}", r#""😀""#, "\\ud", "\\"] {
            assert_eq!(readable(whole), whole);
        }
    }

    #[test]
    fn a_text_is_cut_to_whole_characters() {
        assert_eq!(cut("aé😀".to_owned(), 6), "aé");
        assert_eq!(cut("aé😀".to_owned(), 7), "aé😀");
        assert_eq!(cut("😀".to_owned(), 3), "");
    }

    #[test]
    fn control_characters_and_stray_backslashes_in_strings_are_repaired() {
        for (json, expected) in [
            ("{\"a\":\n\"x\ny\t\0\"}", "x\ny\t\0"),
            (r#"{"a":"C:\new\path\u12"}"#, "C:\new\\path\\u12"),
            (r#"{"a":"\x1b[31m \" \\ é"}"#, "\\x1b[31m \" \\ é"),
        ] {
            let read: serde_json::Value = serde_json::from_str(&repaired(json)).unwrap();
            assert_eq!(read["a"], expected);
        }
        for sound in [r#"{"a": "\u00e9\n\\"}"#, "", "{", r#"{"a":"\"#] {
            assert!(repaired(sound).starts_with(sound), "{sound}");
        }
    }
}
