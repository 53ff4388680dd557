//! Long texts that a few bytes describe, so that neither the history nor a ledger has to hold them.
//!
//! ```text
//! <0004711><0004711><0004711><00      stamp 4711, 30 bytes
//! ```
//! Any 18 bytes of a text contain its stamp, also in a server's files.

use std::hash::{DefaultHasher, Hasher as _};

use jepsen_like::random::SeededRng;
use serde_json::Value;

/// The longest texts that the API accepts, bytes. The limits of JSON values include the two quotes.
pub(crate) const PAYLOAD_MAX: usize = (1 << 20) - 2;
pub(crate) const RESULT_MAX: usize = (256 << 10) - 2;
pub(crate) const PROGRESS_MAX: usize = RESULT_MAX;
pub(crate) const ERROR_MAX: usize = 16 << 10;
pub(crate) const TAG_MAX: usize = 256;
/// The most tags of a job.
pub(crate) const TAGS_MAX: usize = 16;

/// The bytes of a stamp with its brackets.
pub(crate) const STAMP_BYTES: usize = 9;
const STAMPS: u64 = 10_000_000;
/// The history has longer texts only as their length and hash.
pub(crate) const RECORDED_MAX: usize = 400;

/// A long text, described by its stamp and its length.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct StampedText {
    stamp: u64,
    pub(crate) len: usize,
}

impl StampedText {
    /// A text of this length with a random stamp.
    pub(crate) const fn of(len: usize, random: &mut SeededRng) -> Self {
        Self { stamp: random.below(STAMPS), len }
    }

    /// The text as a JSON string.
    pub(crate) fn json(self) -> Value {
        let mut text = format!("<{:07}>", self.stamp).repeat(self.len.div_ceil(STAMP_BYTES));
        text.truncate(self.len);
        text.into()
    }

    /// Whether `value` is this text.
    pub(crate) fn is(self, value: &Value) -> bool {
        value.as_str().is_some_and(|text| text.len() == self.len) && self.json() == *value
    }
}

/// Draws a length from `least` to `most`. Each doubling is equally likely, so most texts are short.
pub(crate) fn any_length(least: usize, most: usize, random: &mut SeededRng) -> usize {
    let doublings = (most / least).ilog2() + 1;
    let from = least << random.below(doublings.into());
    (from + usize::try_from(random.below(from as u64)).expect("below a length")).min(most)
}

/// Finds the first whole stamp in a part of a file. Returns its offset and its number.
pub(crate) fn find_stamp(bytes: &[u8]) -> Option<(usize, u64)> {
    bytes.windows(STAMP_BYTES).enumerate().find_map(|(offset, window)| {
        let digits = window.strip_prefix(b"<")?.strip_suffix(b">")?;
        Some((offset, str::from_utf8(digits).ok()?.parse().ok()?))
    })
}

/// A hash that is the same in every process.
pub(crate) fn hash(text: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(text.as_bytes());
    hasher.finish()
}

/// Replaces each long text in `value` by its length and hash.
pub(crate) fn shorten(value: &mut Value) {
    match value {
        Value::String(text) if text.len() > RECORDED_MAX => {
            *text = format!("{} bytes, hash {:016x}", text.len(), hash(text));
        }
        Value::Array(items) => items.iter_mut().for_each(shorten),
        Value::Object(fields) => fields.values_mut().for_each(shorten),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn any_part_of_a_text_has_its_stamp() {
        let text = StampedText { stamp: 4711, len: 100 }.json();
        let bytes = text.as_str().unwrap().as_bytes();
        assert_eq!(bytes.len(), 100);
        for part in bytes.windows(2 * STAMP_BYTES) {
            assert_eq!(find_stamp(part).unwrap().1, 4711);
        }
        assert_eq!(find_stamp(b"0000000000000000000000"), None);
    }

    #[test]
    fn one_wrong_byte_changes_the_record_of_a_text() {
        let text = StampedText { stamp: 1, len: 5_000 };
        let wrong = Value::from(text.json().as_str().unwrap().replacen('1', "2", 1));
        assert!(text.is(&text.json()) && !text.is(&wrong));
        let mut both = json!({"items": [text.json(), wrong, "short"]});
        shorten(&mut both);
        assert!(both["items"][0].as_str().unwrap().starts_with("5000 bytes, hash "));
        assert_ne!(both["items"][0], both["items"][1]);
        assert_eq!(both["items"][2], "short");
    }

    #[test]
    fn lengths_reach_both_ends_and_are_mostly_short() {
        let mut random = SeededRng::of(1);
        let mut lengths: Vec<_> =
            (0..1_001).map(|_| any_length(16, ERROR_MAX, &mut random)).collect();
        lengths.sort_unstable();
        assert_eq!((lengths[0], lengths[1_000]), (16, ERROR_MAX));
        assert!(lengths[500] < 2_000);
    }
}
