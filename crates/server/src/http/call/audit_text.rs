//! Clients' texts as the audit shows them: harmless in logs, terminals and pages, without access tokens, and short.

use std::{collections::BTreeMap, fmt};

use serde::{
    Deserializer as _,
    de::{MapAccess, Visitor},
};
use serde_json::{Map, Value, value::RawValue};

/// The longest text, characters.
const TEXT_MAX: usize = 200;
/// The beginnings of the cluster's access tokens.
const SECRETS: [&str; 2] = ["q0_", "q1_"];
/// The shortest secret after such a beginning.
const SECRET_MIN: usize = 32;

/// Escapes control characters, line breaks and characters that reorder or hide text. Cuts the text, and the secrets in it.
pub(crate) fn escape(text: &str) -> String {
    let text = without_secrets(text);
    let mut escaped = String::with_capacity(text.len().min(TEXT_MAX));
    for (index, character) in text.chars().enumerate() {
        match character {
            _ if index >= TEXT_MAX => return escaped + "…",
            _ if is_plain(character) => escaped.push(character),
            _ => escaped.extend(character.escape_unicode()),
        }
    }
    escaped
}

fn is_plain(character: char) -> bool {
    let is_hidden = matches!(
        character,
        '\u{ad}'
            | '\u{61c}'
            | '\u{200b}'..='\u{200f}'
            | '\u{2028}'..='\u{202e}'
            | '\u{2060}'..='\u{206f}'
            | '\u{feff}'
    );
    !character.is_control() && !is_hidden
}

/// Cuts access tokens: somebody may send one where its name belongs. Stops when the text is too long to be shown.
fn without_secrets(mut rest: &str) -> String {
    let mut text = String::new();
    while let Some(character) = rest.chars().next()
        && text.len() <= TEXT_MAX * size_of::<char>()
    {
        if let Some((mark, after)) = split_secret(rest) {
            text.push_str(mark);
            text.push('…');
            rest = after;
        } else {
            text.push(character);
            rest = &rest[character.len_utf8()..];
        }
    }
    text
}

/// If the text starts with an access token, returns the token's beginning and the text after the token.
fn split_secret(text: &str) -> Option<(&'static str, &str)> {
    let (mark, secret) = SECRETS.iter().find_map(|mark| Some((*mark, text.strip_prefix(mark)?)))?;
    let after = secret.trim_start_matches(|character: char| {
        character.is_ascii_alphanumeric() || character == '_'
    });
    (secret.len() - after.len() >= SECRET_MIN).then_some((mark, after))
}

/// Fields that may quote a job's data. The record only shows that the request had them.
const SEARCHED_TEXTS: [&str; 2] = ["where.text", "where.error"];

/// These fields of a request's body as a JSON object; `None` if it has none of them. `a.b` is the field `b` of the object `a`.
pub(crate) fn details(body: &[u8], names: &[&str]) -> Option<String> {
    let body = body.strip_prefix(b"\xef\xbb\xbf").unwrap_or(body);
    let outer_names: Vec<&str> = names.iter().filter_map(|name| name.split('.').next()).collect();
    let fields = named_fields(body, &outer_names)?;

    let found = names.iter().filter_map(|name| {
        let value = match name.split_once('.') {
            None => fields.get(*name).copied()?,
            Some((outer, inner)) => {
                named_fields(fields.get(outer)?.get().as_bytes(), &[inner])?.remove(inner)?
            }
        };
        let escaped = if SEARCHED_TEXTS.contains(name) { "…".into() } else { short(value.get()) };
        Some(((*name).to_owned(), escaped))
    });
    let found: Map<String, Value> = found.collect();
    (!found.is_empty()).then(|| Value::Object(found).to_string())
}

type Fields<'json> = BTreeMap<String, &'json RawValue>;

/// These fields of an object. The body isn't validated yet, so the other fields must take no memory.
fn named_fields<'json>(json: &'json [u8], names: &[&str]) -> Option<Fields<'json>> {
    if !json.trim_ascii_start().starts_with(b"{") {
        return None;
    }
    let mut source = serde_json::Deserializer::from_slice(json);
    let fields = source.deserialize_map(NamedFieldsVisitor(names)).ok()?;
    source.end().ok()?;
    Some(fields)
}

struct NamedFieldsVisitor<'names>(&'names [&'names str]);

impl<'json> Visitor<'json> for NamedFieldsVisitor<'_> {
    type Value = Fields<'json>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'json>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut fields = Fields::new();
        while let Some((name, value)) = map.next_entry::<String, &RawValue>()? {
            if self.0.contains(&name.as_str()) {
                fields.insert(name, value);
            }
        }
        Ok(fields)
    }
}

/// Numbers, `true`, `false` and `null` as they are, and everything else as text.
fn short(json: &str) -> Value {
    // A parsed list or object can take eighty times the memory of its JSON.
    if json.starts_with(['[', '{']) {
        return escape(json).into();
    }
    match serde_json::from_str(json) {
        Ok(Value::String(text)) => escape(&text).into(),
        Ok(scalar) => scalar,
        Err(_) => escape(json).into(),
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
            assert_eq!(escape(text), expected);
        }
        assert_eq!(escape(&"é".repeat(300)), "é".repeat(200) + "…");
    }

    #[test]
    fn a_secret_is_not_shown_wherever_it_stands() {
        let secret = "0123456789abcdef0123456789abcdef";
        let text = format!("/tokens/q0_{secret}/q1_{secret}_{secret}?");
        assert_eq!(escape(&text), "/tokens/q0_…/q1_…?");
        assert_eq!(escape("/queues/q0_mail"), "/queues/q0_mail");
    }

    #[test]
    fn a_text_of_many_secrets_is_read_only_as_far_as_it_is_shown() {
        let text = format!("q0_{} ", "a".repeat(SECRET_MIN)).repeat(200_000);
        assert!(without_secrets(&text).len() < 1000);
        assert_eq!(escape(&text), "q0_… ".repeat(40) + "…");
    }

    #[test]
    fn a_searched_text_is_noted_but_not_shown() {
        let found = details(br#"{"where":{"text":"ann@example.org"}}"#, &["where.text"]);
        assert_eq!(found.unwrap(), r#"{"where.text":"…"}"#);
    }

    #[test]
    fn other_fields_are_not_kept() {
        let fields = named_fields(br#"{"a":1,"b":2,"c":3}"#, &["b"]).unwrap();
        assert_eq!(fields.into_keys().collect::<Vec<_>>(), ["b"]);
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
