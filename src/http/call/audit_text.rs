//! Clients' texts as the audit shows them: harmless in logs, terminals and pages, without access tokens, and short.

use std::{borrow::Cow, collections::BTreeMap};

use serde_json::{Map, Value, value::RawValue};

/// The longest text, characters.
const TEXT_MAX: usize = 200;
/// The beginnings of the cluster's access tokens.
const SECRETS: [&str; 2] = ["q0_", "q1_"];
/// The shortest secret after such a beginning.
const SECRET_MIN: usize = 32;

/// Escapes control characters, line breaks and characters that reorder or hide text. Cuts the text, and the secrets in it.
pub(crate) fn shown(text: &str) -> String {
    let text = without_secrets(text);
    let mut shown = String::with_capacity(text.len().min(TEXT_MAX));
    for (index, letter) in text.chars().enumerate() {
        match letter {
            _ if index >= TEXT_MAX => return shown + "…",
            _ if is_plain(letter) => shown.push(letter),
            _ => shown.extend(letter.escape_unicode()),
        }
    }
    shown
}

fn is_plain(letter: char) -> bool {
    let is_hidden = matches!(
        letter,
        '\u{ad}'
            | '\u{61c}'
            | '\u{200b}'..='\u{200f}'
            | '\u{2028}'..='\u{202e}'
            | '\u{2060}'..='\u{206f}'
            | '\u{feff}'
    );
    !letter.is_control() && !is_hidden
}

/// Cuts access tokens: somebody may send one where its name belongs.
fn without_secrets(text: &str) -> Cow<'_, str> {
    let secret = |at: usize| {
        let rest = &text[at..];
        let is_end = |letter: char| !letter.is_ascii_alphanumeric() && letter != '_';
        let end = rest.find(is_end).unwrap_or(rest.len());
        (end >= SECRET_MIN).then_some((at, at + end))
    };
    let found = SECRETS.iter().flat_map(|mark| text.match_indices(mark));
    let first = found.filter_map(|(at, mark)| secret(at + mark.len())).min();
    match first {
        None => text.into(),
        Some((from, to)) => format!("{}…{}", &text[..from], without_secrets(&text[to..])).into(),
    }
}

/// These fields of a request's body as a JSON object; `None` if it has none of them. `a.b` is the field `b` of the object `a`.
pub(crate) fn details(body: &[u8], names: &[&str]) -> Option<String> {
    type Fields<'body> = BTreeMap<Cow<'body, str>, &'body RawValue>;
    let body = body.strip_prefix(b"\xef\xbb\xbf").unwrap_or(body);
    let fields: Fields<'_> = serde_json::from_slice(body).ok()?;
    let found = names.iter().filter_map(|name| {
        let value = match name.split_once('.') {
            None => fields.get(*name).copied()?,
            Some((outer, inner)) => {
                let outer: Fields<'_> = serde_json::from_str(fields.get(outer)?.get()).ok()?;
                outer.get(inner).copied()?
            }
        };
        Some(((*name).to_owned(), short(value.get())))
    });
    let found: Map<String, Value> = found.collect();
    (!found.is_empty()).then(|| Value::Object(found).to_string())
}

/// Numbers, `true`, `false` and `null` as they are, and everything else as text.
fn short(json: &str) -> Value {
    match serde_json::from_str(json) {
        Ok(Value::String(text)) => shown(&text).into(),
        Ok(value @ (Value::Null | Value::Bool(_) | Value::Number(_))) => value,
        _ => shown(json).into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_of_a_client_stays_text() {
        for (text, expected) in [
            ("/queues/mäil", "/queues/mäil"),
            ("\x1b[2Ja\r\nb\u{9b}", "\\u{1b}[2Ja\\u{d}\\u{a}b\\u{9b}"),
            ("a\u{202e}b\u{2028}", "a\\u{202e}b\\u{2028}"),
            ("<script>\"'=1", "<script>\"'=1"),
        ] {
            assert_eq!(shown(text), expected);
        }
        assert_eq!(shown(&"é".repeat(300)), "é".repeat(200) + "…");
    }

    #[test]
    fn a_secret_is_not_shown_wherever_it_stands() {
        let secret = "0123456789abcdef0123456789abcdef";
        let text = format!("/tokens/q0_{secret}/q1_{secret}_{secret}?");
        assert_eq!(shown(&text), "/tokens/q0_…/q1_…?");
        assert_eq!(shown("/queues/q0_mail"), "/queues/q0_mail");
    }

    #[test]
    fn only_named_fields_are_shown() {
        let body = r#"{"name":"a\u001b","payload":"secret","scopes":["work"],"where":{"queue":"q","tags":{}},"max":3}"#;
        let names = ["name", "scopes", "where.queue", "max", "absent", "max.a"];
        let expected = r#"{"max":3,"name":"a\\u{1b}","scopes":"[\"work\"]","where.queue":"q"}"#;
        assert_eq!(details(body.as_bytes(), &names).as_deref(), Some(expected));
        for body in ["", "[]", "{", r#"{"payload":1}"#] {
            assert_eq!(details(body.as_bytes(), &names), None, "{body}");
        }
    }
}
