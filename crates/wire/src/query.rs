//! Converts query parameters to JSON values.

use std::{borrow::Cow, collections::BTreeMap};

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use serde_json::{Value, value::RawValue};

use super::{ApiError, Code, fields::Fields};

/// All bytes but the unreserved characters (RFC 3986 §2.3).
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// The values of the query parameters, by name.
pub(super) type Parameters = BTreeMap<String, Box<RawValue>>;

/// The parameters that aren't plain strings.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct NonStringParameters {
    /// Lists: repeated or comma-separated.
    pub(super) lists: &'static [&'static str],
    /// Lists that are only repeated, because their values may contain commas.
    pub(super) repeated: &'static [&'static str],
    /// Numbers, if the value has only digits.
    pub(super) numbers: &'static [&'static str],
}

/// Reads `a=1&b=x%20y`.
pub(super) fn parameters(query: &str, kinds: NonStringParameters) -> Result<Parameters, ApiError> {
    let mut values: BTreeMap<String, Value> = BTreeMap::new();
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let (name, text) = pair.split_once('=').unwrap_or((pair, ""));
        let (name, text) = (decoded(name)?, decoded(text)?);
        match values.get_mut(&name) {
            Some(Value::Array(list)) if kinds.repeated.contains(&&*name) => list.push(text.into()),
            Some(Value::Array(list)) => list.extend(split(&text)),
            Some(_) => {
                return Err(ApiError::invalid(&name, "was sent twice; send it once"));
            }
            None => {
                let value = match name.as_str() {
                    name if kinds.lists.contains(&name) => split(&text).collect(),
                    name if kinds.repeated.contains(&name) => vec![text].into(),
                    name if kinds.numbers.contains(&name) => number(text),
                    _ => text.into(),
                };
                values.insert(name, value);
            }
        }
    }
    let raw = values.into_iter().map(|(name, value)| {
        let raw = serde_json::value::to_raw_value(&value).expect("a Value is JSON");
        (name, raw)
    });
    Ok(raw.collect())
}

/// Takes a parameter that is `true` or `false`. Absent means `false`.
pub(super) fn flag(fields: &mut Fields<'_>, name: &str) -> Result<bool, ApiError> {
    let expected = "`true` or `false`";
    match fields.value::<String>(name, expected)?.as_deref() {
        Some("true") => Ok(true),
        None | Some("false") => Ok(false),
        Some(_) => Err(ApiError::invalid(name, format!("must be {expected}"))),
    }
}

fn split(text: &str) -> impl Iterator<Item = Value> {
    text.split(',').filter(|part| !part.is_empty()).map(Value::from)
}

fn number(text: String) -> Value {
    let is_plain = text.bytes().all(|byte| byte.is_ascii_digit());
    match text.parse::<u64>() {
        Ok(number) if is_plain => number.into(),
        _ => text.into(),
    }
}

/// Decodes `%20` and `+`.
fn decoded(text: &str) -> Result<String, ApiError> {
    percent_decoded(&text.replace('+', " ")).ok_or_else(|| {
        let error = format!("The query parameter `{text}` isn't percent-encoded UTF-8.");
        ApiError::new(Code::InvalidArgument, error).with("field", "query")
    })
}

/// Decodes `%20` (RFC 3986 §2.1). A `%` without two hex digits stays. `None` if the result isn't UTF-8.
pub fn percent_decoded(text: &str) -> Option<String> {
    percent_decode_str(text).decode_utf8().ok().map(Cow::into_owned)
}

/// Encodes a segment of a path, or a name or value of a query.
pub fn percent_encoded(text: impl AsRef<[u8]>) -> String {
    percent_encode(text.as_ref(), ESCAPED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_are_comma_separated_or_repeated() {
        let kinds = NonStringParameters { lists: &["q"], repeated: &["t"], numbers: &["n"] };
        let read = parameters("q=a,b&n=5&q=c%2Fd&w=007&x=a+b&t=k:a,b&t=", kinds).unwrap();
        let read: Vec<_> = read.iter().map(|(name, raw)| (name.as_str(), raw.get())).collect();
        let expected = [
            ("n", "5"),
            ("q", r#"["a","b","c/d"]"#),
            ("t", r#"["k:a,b",""]"#),
            ("w", r#""007""#),
            ("x", r#""a b""#),
        ];
        assert_eq!(read, expected);
    }

    #[test]
    fn only_unreserved_characters_stay_unencoded() {
        assert_eq!(percent_encoded("aZ0-._~ /+%&ë"), "aZ0-._~%20%2F%2B%25%26%C3%AB");
    }

    #[test]
    fn a_percent_sign_without_hex_digits_is_literal() {
        assert_eq!(percent_decoded("%zz%2f100%").as_deref(), Some("%zz/100%"));
    }

    #[test]
    fn a_parameter_that_is_repeated_or_not_utf_8_is_refused() {
        for query in ["w=1&w=2", "w=%ff", "%ff=1"] {
            assert!(parameters(query, NonStringParameters::default()).is_err(), "{query}");
        }
    }
}
