//! Finds text in payloads and errors.

use memchr::{memchr, memchr2_iter};

/// Whether a payload contains a text, or the fields that the text names, as in `order=7, to="ann"` or `"order": 7`.
pub(super) fn payload_contains(payload: &[u8], part: &str) -> bool {
    let has_fields = |fields: Vec<(&str, &str)>| {
        let text = unescaped(&String::from_utf8_lossy(payload)).to_lowercase();
        // The dashboard shows a string with its escapes.
        let has_value =
            |(key, value)| has_field(&text, key, value) || has_field(&text, key, &unescaped(value));
        fields.into_iter().all(has_value)
    };
    contains(payload, part)
        || field(part).is_some_and(|entry| contains(payload, entry.0))
            && has_fields(fields(&part.to_lowercase()))
}

/// Whether a text contains another, ignoring case. A JSON escape also equals its character.
pub(super) fn contains(text: &[u8], part: &str) -> bool {
    let is_plain = |part: &[u8]| {
        let Some((first, rest)) = part.split_first() else { return true };
        memchr2_iter(first.to_ascii_lowercase(), first.to_ascii_uppercase(), text)
            .filter_map(|index| text[index + 1..].get(..rest.len()))
            .any(|after| after.eq_ignore_ascii_case(rest))
    };
    if part.is_ascii() && is_plain(part.as_bytes()) {
        return true;
    }
    if part.is_ascii() && memchr(b'\\', text).is_none() {
        return false;
    }
    let (text, part) = (String::from_utf8_lossy(text), part.to_lowercase());
    !part.is_ascii() && text.to_lowercase().contains(&part)
        || text.contains('\\') && unescaped(&text).to_lowercase().contains(&part)
}

/// Splits `KEY=VALUE`, `KEY: VALUE` or `"KEY":VALUE`.
fn field(text: &str) -> Option<(&str, &str)> {
    let (key, value) = text.split_at(text.find(['=', ':'])?);
    let name = key.trim().trim_matches('"');
    let is_name = !name.is_empty() && !name.contains([',', '"']);
    let is_field = value.starts_with('=') || value.starts_with(": ") || key.ends_with('"');
    Some((name, value[1..].trim())).filter(|entry| is_name && is_field && !entry.1.is_empty())
}

/// Splits a list of fields.
fn fields(mut text: &str) -> Vec<(&str, &str)> {
    let mut fields = Vec::new();
    while let Some((key, rest)) = field(text) {
        let next = rest.match_indices(", ").find(|entry| field(&rest[entry.0 + 2..]).is_some());
        let (value, after) = rest.split_at(next.map_or(rest.len(), |entry| entry.0));
        fields.push((key, value));
        text = after.trim_start_matches(", ");
    }
    fields
}

/// Whether JSON has this key and value. The quotes of a string are optional.
fn has_field(json: &str, key: &str, value: &str) -> bool {
    json.split(&format!("\"{key}\"")).skip(1).any(|rest| {
        let Some(rest) = rest.trim_start().strip_prefix(':').map(str::trim_start) else {
            return false;
        };
        let ends = |after: &str| after.trim_start().starts_with([',', '}']);
        let quoted = || rest.strip_prefix('"')?.strip_prefix(value)?.strip_prefix('"');
        rest.strip_prefix(value).or_else(quoted).is_some_and(ends)
    })
}

/// Decodes the escapes of JSON, which programs use for characters outside ASCII, and some for `/` or `<`.
fn unescaped(text: &str) -> String {
    let (mut units, mut rest) = (Vec::<u16>::new(), text);
    while let Some((plain, after)) = rest.split_once('\\') {
        let code = || u16::from_str_radix(after.strip_prefix('u')?.get(..4)?, 16).ok();
        let (unit, length) = match after.bytes().next() {
            Some(byte @ (b'/' | b'"' | b'\\')) => (byte.into(), 1),
            Some(b'n') => (b'\n'.into(), 1),
            Some(b'r') => (b'\r'.into(), 1),
            Some(b't') => (b'\t'.into(), 1),
            _ => code().map_or((b'\\'.into(), 0), |unit| (unit, 5)),
        };
        units.extend(plain.encode_utf16().chain([unit]));
        rest = &after[length..];
    }
    String::from_utf16_lossy(&units) + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_found_anywhere_ignoring_case_and_escapes() {
        for part in ["", "Time", "timeout", "OUT", "s", "Timeouts"] {
            assert!(contains(b"Timeouts", part), "{part}");
        }
        for part in ["Timeoutss", "tt", "x"] {
            assert!(!contains(b"Timeouts", part), "{part}");
        }
        assert!(contains("Gr\u{f6}\u{df}e".as_bytes(), "\u{d6}\u{df}"));
        assert!(contains(br#"{"a":"\u00c4rger \ud83d\ude00 x"}"#, "\u{e4}rger \u{1f600} X"));
        assert!(!contains(br#"{"a":"\u00c4\u"}"#, "\u{f6}"));
        assert!(contains(r"C:\türen".as_bytes(), "TÜREN"));
        assert!(contains(b"aab", "ab"), "found after a partial match");
        for part in ["example.org/a", "<b>", r#"say "hi""#, r"c:\new", r"org\/a"] {
            assert!(contains(br#"["example.org\/a \u003cb> say \"hi\" c:\\new"]"#, part), "{part}");
        }
    }

    #[test]
    fn a_field_is_found_as_the_dashboard_shows_it() {
        let payload = br#"{"order": 2061, "to":"Ann, B", "box": {"size" : 2}, "Unit (EUR)": 3}"#;
        for part in [
            "order=2061",
            r#""order":2061"#,
            r#"order=2061, to="ann, b""#,
            "to=ann, b",
            "size: 2",
            "unit (eur) = 3",
        ] {
            assert!(payload_contains(payload, part), "{part}");
        }
        for part in ["order=206", "der=2061", "order=2061, size=3", "to=2061", "to=ann", "order="] {
            assert!(!payload_contains(payload, part), "{part}");
        }
        assert!(payload_contains(br#"{"note":"a \"b\"\nc:\\d"}"#, r#"note="a \"b\"\nc:\\d""#));
    }
}
