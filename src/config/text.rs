//! Reads the text of small files that people edit, in the encodings of common editors.

/// Returns the text in a file's bytes, without a byte order mark.
///
/// # Errors
/// The reason and the fix, as a sentence fragment.
pub fn text_of(bytes: &[u8]) -> Result<&str, String> {
    let is_utf16 = bytes.starts_with(b"\xff\xfe") || bytes.starts_with(b"\xfe\xff");
    if is_utf16 || bytes.iter().take(64).any(|byte| *byte == 0) {
        return Err("is UTF-16, which some editors call Unicode: save it as UTF-8".into());
    }
    if bytes.starts_with(b"\x1f\x8b") {
        return Err("is compressed: unpack it first".into());
    }
    let bytes = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes);
    std::str::from_utf8(bytes).map_err(|error| {
        let line = bytes[..error.valid_up_to()].split(|byte| *byte == b'\n').count();
        format!("is not UTF-8 in line {line}: save it as UTF-8")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_order_mark_is_passed_over_and_other_encodings_are_named() {
        assert_eq!(text_of(b"\xef\xbb\xbfa: 1\r\n"), Ok("a: 1\r\n"));
        assert_eq!(text_of(b""), Ok(""));
        for (bytes, cause) in [
            (&b"\xff\xfea\0"[..], "is UTF-16"),
            (b"\xfe\xff\0a", "is UTF-16"),
            (b"a\0:\0", "is UTF-16"),
            (b"\x1f\x8b\x08", "is compressed"),
            (b"a\nb\ncaf\xe9\n", "is not UTF-8 in line 3"),
        ] {
            let error = text_of(bytes).unwrap_err();
            assert!(error.starts_with(cause), "{error}");
        }
    }
}
