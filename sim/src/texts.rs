//! Texts of any length that can be checked without a record: each begins with its mark and its length, and the rest
//! follows from those.
//!
//! ```text
//!   "~n1.0.5.17~300~kkkkkkkk…kkkk"
//! ```
//! The mark also decides the only host on which a payload may be damaged. So every payload keeps good copies.

use std::ops::Range;

use bytes::Bytes;

use crate::schedule::HostIndex;

const BEGIN: &[u8] = b"\"~";
/// The greatest length of a text's head, bytes.
const HEAD_BYTES_MAX: usize = 64;

/// Makes a JSON string of `len` bytes, or the shortest one that has its head.
pub fn text(mark: &str, len: usize) -> Bytes {
    let len = len.max(mark.len() + 8);
    let head = format!("\"~{mark}~{len}~");
    let mut text = vec![b'a' + (sum(mark) % 26).to_le_bytes()[0]; len];
    text[..head.len()].copy_from_slice(head.as_bytes());
    text[len - 1] = b'"';
    text.into()
}

/// Returns the mark of a text; `None` if [`text`] didn't make these bytes.
pub fn mark_of(bytes: &[u8]) -> Option<&str> {
    let (mark, len, _) = head(bytes)?;
    (len == bytes.len() && text(mark, len) == bytes).then_some(mark)
}

/// Finds the texts in a file that may be damaged on the host at `place`, which is one of `hosts`. Returns where each lies,
/// without its head.
pub fn damageable(file: &[u8], place: HostIndex, hosts: usize) -> Vec<Range<usize>> {
    let (mut found, mut at) = (Vec::new(), 0);
    while at < file.len() {
        let Some((mark, len, head_len)) = head(&file[at..]) else {
            at += 1;
            continue;
        };
        if sum(mark) % hosts == place && at + len <= file.len() {
            found.push(at + head_len..at + len);
        }
        at += len;
    }
    found
}

/// Reads the head at the beginning of `bytes`: the text's mark, its length, and the length of the head.
fn head(bytes: &[u8]) -> Option<(&str, usize, usize)> {
    let rest = bytes[..bytes.len().min(HEAD_BYTES_MAX)].strip_prefix(BEGIN)?;
    let mut parts = rest.splitn(3, |byte| *byte == b'~').map(str::from_utf8);
    let (mark, digits) = (parts.next()?.ok()?, parts.next()?.ok()?);
    let (len, head_len) = (digits.parse().ok()?, BEGIN.len() + mark.len() + digits.len() + 2);
    (parts.next().is_some() && len > head_len).then_some((mark, len, head_len))
}

fn sum(mark: &str) -> usize {
    mark.bytes().map(usize::from).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_flipped_bit_is_noticed() {
        for len in [0, 20, 300] {
            let whole = text("n1.0.5.17", len);
            assert_eq!(mark_of(&whole), Some("n1.0.5.17"));
            for at in 0..whole.len() {
                let mut damaged = whole.to_vec();
                damaged[at] ^= 1;
                assert_eq!(mark_of(&damaged), None, "byte {at} of {len}");
            }
        }
    }

    #[test]
    fn each_text_may_be_damaged_on_one_host_only() {
        let texts = (0..20).map(|number| text(&format!("j{number}"), 300));
        let file: Vec<u8> = texts.flat_map(|text| [&text[..], b"\"0012\""].concat()).collect();
        let mut found: Vec<_> = (0..3).flat_map(|place| damageable(&file, place, 3)).collect();
        found.sort_by_key(|text| text.end);
        let ends: Vec<_> = found.iter().map(|text| text.end).collect();
        assert_eq!(ends, (0..20).map(|number| number * 306 + 300).collect::<Vec<_>>());
    }
}
