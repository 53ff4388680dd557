//! Reads the fields of a request one by one, so that every error names its field and says how to fix it.
//!
//! A parsed value can take eighty times the memory of its JSON, and the server's budget counts only the JSON. So nothing here is
//! parsed without a bound on its size.

mod batch;

use std::{borrow::Cow, collections::BTreeMap, fmt, ops::RangeInclusive};

use memchr::{memchr, memchr2};
use schemars::JsonSchema;
use serde::{
    Deserialize, Deserializer,
    de::{DeserializeOwned, Error as _, IgnoredAny, MapAccess, SeqAccess, Visitor},
};
use serde_json::{error::Category, value::RawValue};
use state::{InvalidName, Patch, RequestId, Token};

pub(super) use self::batch::{Batch, BatchItem};
use super::{
    ApiError, Code, JSON_DEPTH_MAX, duration::parse_duration_ms, hint, query::Parameters,
    text::readable,
};

/// The most fields of an object, and the most parts of a value that is parsed as a whole. Payloads and results aren't parsed.
const PARTS_MAX: usize = 16_384;
/// The longest string in a value that is parsed as a whole, bytes. serde's errors quote a string, at up to six times its length.
const STRING_BYTES_MAX: usize = 64 << 10;

/// The fields of a JSON object, in their order. Each field can be taken once; a taken field is `None`.
#[derive(Debug)]
pub(crate) struct Fields<'body> {
    fields: Vec<(Cow<'body, str>, Option<&'body RawValue>)>,
}

/// Checks that the body is UTF-8 and isn't nested too deeply. serde doesn't check either in values that it keeps as
/// `RawValue`.
fn checked_text(body: &[u8]) -> Result<&str, ApiError> {
    let body = without_mark(body);
    let text = std::str::from_utf8(body).ok().filter(|_| !is_utf16(body)).ok_or_else(|| {
        let error = match body {
            _ if is_utf16(body) => "The body is UTF-16; send it as UTF-8.".to_owned(),
            [0x1f, 0x8b, ..] => {
                "The body is compressed; add the header `Content-Encoding: gzip`.".to_owned()
            }
            _ => {
                let sound = body.utf8_chunks().next().map_or(0, |chunk| chunk.valid().len());
                format!("The body is not UTF-8 (byte {sound}).")
            }
        };
        ApiError::new(Code::InvalidJson, error)
    })?;
    if text.trim_ascii().is_empty() {
        return Err(ApiError::new(Code::InvalidJson, "The body is empty; send a JSON object."));
    }
    if bracket_count(body) > JSON_DEPTH_MAX && depth(body) > JSON_DEPTH_MAX {
        let error = format!("The body is nested deeper than {JSON_DEPTH_MAX} levels.");
        return Err(ApiError::new(Code::InvalidJson, error));
    }
    Ok(text)
}

/// Whether a body is empty or blank.
pub(super) fn is_empty(body: &[u8]) -> bool {
    without_mark(body).trim_ascii().is_empty()
}

/// Removes the byte-order mark that Windows editors and shells write before UTF-8. RFC 8259 §8.1 allows that.
fn without_mark(body: &[u8]) -> &[u8] {
    body.strip_prefix(b"\xef\xbb\xbf").unwrap_or(body)
}

/// Whether the body begins with the byte-order mark of UTF-16, or with an ASCII character in two bytes.
fn is_utf16(body: &[u8]) -> bool {
    matches!(body, [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [0, 1..=0x7f, ..] | [1..=0x7f, 0, ..])
}

/// The number of opening brackets, even in strings: an upper bound of [`depth`] that is ten times as fast.
fn bracket_count(json: &[u8]) -> usize {
    // With sums that fit a byte, the compiler counts many bytes at once.
    let count =
        |block: &[u8]| block.iter().map(|byte| u8::from(matches!(byte, b'[' | b'{'))).sum::<u8>();
    json.chunks(128).map(|block| usize::from(count(block))).sum()
}

/// The deepest nesting of brackets outside strings. Meaningless for malformed JSON, which the parser rejects later.
fn depth(json: &[u8]) -> usize {
    let (mut depth, mut deepest) = (0_usize, 0);
    let mut bytes = json.iter();
    while let Some(byte) = bytes.next() {
        match byte {
            b'[' | b'{' => {
                depth += 1;
                deepest = deepest.max(depth);
            }
            b']' | b'}' => depth = depth.saturating_sub(1),
            b'"' => skip_string(&mut bytes),
            _ => {}
        }
    }
    deepest
}

/// Parses a field's value. `None` if it has another type, or is larger than any valid value.
pub(super) fn parse<T: DeserializeOwned>(raw: &RawValue) -> Option<T> {
    if is_oversized(raw) { None } else { serde_json::from_str(raw.get()).ok() }
}

/// Like [`parse`]. The error says that the field must be `expected`.
fn parse_or_explain<T: DeserializeOwned>(
    raw: &RawValue,
    name: &str,
    expected: impl fmt::Display,
) -> Result<T, ApiError> {
    parse(raw).ok_or_else(|| {
        let excess = if is_oversized(raw) { "is too large, and " } else { "" };
        ApiError::invalid(name, format!("{excess}must be {expected}"))
    })
}

/// Whether a value exceeds [`PARTS_MAX`] or [`STRING_BYTES_MAX`].
fn is_oversized(raw: &RawValue) -> bool {
    if raw.get().len() <= PARTS_MAX {
        return false;
    }

    let mut parts = 0;
    let mut bytes = raw.get().as_bytes().iter();
    while let Some(byte) = bytes.next() {
        let left_bytes = bytes.len();
        match byte {
            b'[' | b'{' | b',' => parts += 1,
            b'"' => skip_string(&mut bytes),
            _ => {}
        }
        if parts > PARTS_MAX || left_bytes - bytes.len() > STRING_BYTES_MAX {
            return true;
        }
    }
    false
}

/// Skips the rest of a string, with its closing quote.
fn skip_string(bytes: &mut std::slice::Iter<'_, u8>) {
    // A search costs as much as looking at a few bytes, and escapes often follow each other.
    const BYTES_AFTER_ESCAPE: usize = 16;

    loop {
        let rest = bytes.as_slice();
        let plain_bytes = memchr2(b'"', b'\\', rest).unwrap_or(rest.len());
        *bytes = rest[plain_bytes..].iter();

        for _ in 0..BYTES_AFTER_ESCAPE {
            match bytes.next() {
                Some(b'\\') => _ = bytes.next(),
                Some(b'"') | None => return,
                Some(_) => {}
            }
        }
    }
}

/// The text of a string that has no escapes, and isn't longer than any name.
fn plain_string(raw: &RawValue) -> Option<&str> {
    let text = raw.get().strip_prefix('"')?.strip_suffix('"')?;
    (text.len() <= STRING_BYTES_MAX / 2 && memchr(b'\\', text.as_bytes()).is_none()).then_some(text)
}

impl<'body> Fields<'body> {
    /// Reads a body, which must be one JSON object.
    pub(super) fn from_body(body: &'body [u8]) -> Result<Self, ApiError> {
        Self::from_text(checked_text(body)?)
    }

    /// Like [`Fields::from_body`], but accepts an empty body as an object without fields.
    pub(super) fn from_optional_body(body: &'body [u8]) -> Result<Self, ApiError> {
        if is_empty(body) { Ok(Self::none()) } else { Self::from_body(body) }
    }

    /// Reads query parameters.
    pub(super) fn from_parameters(parameters: &'body Parameters) -> Result<Self, ApiError> {
        let mut fields = Self::none();
        for (name, value) in parameters {
            fields.insert(name, value)?;
        }
        Ok(fields)
    }

    /// Reads an object within a body that was already checked.
    pub(super) fn from_raw(object: &'body RawValue) -> Result<Self, ApiError> {
        Self::from_text(object.get())
    }

    /// Reads the result of [`checked_text`].
    fn from_text(text: &'body str) -> Result<Self, ApiError> {
        serde_json::from_str(text).map_err(|error| match error.classify() {
            Category::Data => misfit(&error),
            _ => ApiError::new(Code::InvalidJson, format!("The body is not JSON: {error}.")),
        })
    }

    /// An object without fields.
    pub(super) fn none() -> Self {
        Self { fields: Vec::new() }
    }

    /// Adds a query parameter as a field.
    pub(super) fn insert(&mut self, name: &str, value: &'body RawValue) -> Result<(), ApiError> {
        if self.has(name) {
            return Err(ApiError::invalid(name, "was sent twice; send it once"));
        }
        self.fields.push((name.to_owned().into(), Some(value)));
        Ok(())
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.fields.iter().any(|(field, value)| field == name && value.is_some())
    }

    /// Renames the field `alias` to `name`. Rejects requests with both.
    pub(super) fn alias(&mut self, name: &str, alias: &str) -> Result<(), ApiError> {
        if self.has(name) && self.has(alias) {
            let reason = format!("is another name for `{name}`; send only one of them");
            return Err(ApiError::invalid(alias, reason));
        }
        if let Some((field, _)) = self.fields.iter_mut().find(|(field, _)| field == alias) {
            *field = name.to_owned().into();
        }
        Ok(())
    }

    /// Takes a value unchanged, even `null`.
    pub(super) fn raw(&mut self, name: &str) -> Option<&'body RawValue> {
        self.fields.iter_mut().find(|(field, _)| field == name).and_then(|(_, value)| value.take())
    }

    /// Takes a value unchanged. `null` counts as absent.
    fn given(&mut self, name: &str) -> Option<&'body RawValue> {
        self.raw(name).filter(|raw| raw.get() != "null")
    }

    /// Takes a value of any type that serde reads. `null` counts as absent. The error for other values says that it
    /// must be `expected`.
    pub(super) fn value<T: DeserializeOwned>(
        &mut self,
        name: &str,
        expected: impl fmt::Display,
    ) -> Result<Option<T>, ApiError> {
        self.given(name).map(|raw| parse_or_explain(raw, name, expected)).transpose()
    }

    /// Takes a text for people, and accepts any value: half a surrogate pair becomes U+FFFD, and values other than
    /// strings become their JSON.
    pub(super) fn text(&mut self, name: &str) -> Option<String> {
        let json = readable(self.given(name)?.get());
        Some(serde_json::from_str(&json).unwrap_or_else(|_| json.into_owned()))
    }

    /// Takes a name: a string that passes `parse`.
    pub(super) fn name<T>(
        &mut self,
        name: &str,
        parse: fn(&str) -> Result<T, InvalidName>,
    ) -> Result<Option<T>, ApiError> {
        let Some(raw) = self.given(name) else { return Ok(None) };
        let parsed = match plain_string(raw) {
            Some(text) => parse(text),
            None => parse(&parse_or_explain::<String>(raw, name, "a string")?),
        };
        parsed.map(Some).map_err(|error| ApiError::invalid(name, error))
    }

    /// Takes a list of names. An absent list is empty, and a single string is a list with one name.
    pub(super) fn names<T>(
        &mut self,
        name: &str,
        parse: fn(&str) -> Result<T, InvalidName>,
    ) -> Result<Vec<T>, ApiError> {
        let Some(raw) = self.given(name) else { return Ok(Vec::new()) };
        if is_oversized(raw) {
            let reason =
                format!("must have at most {} entries, each a name", super::BATCH_ITEMS_MAX);
            return Err(ApiError::invalid(name, reason));
        }
        let is_one = raw.get().starts_with('"');
        let names: Result<Vec<Name<'_>>, _> = if is_one {
            serde_json::from_str(raw.get()).map(|name| vec![name])
        } else {
            serde_json::from_str(raw.get())
        };
        let names = names.map_err(|_| ApiError::invalid(name, "must be a list of strings"))?;
        if names.len() > super::BATCH_ITEMS_MAX {
            let reason = format!("must have at most {} entries", super::BATCH_ITEMS_MAX);
            return Err(ApiError::invalid(name, reason));
        }
        let checked = names.iter().map(|Name(text)| parse(text));
        checked.collect::<Result<_, _>>().map_err(|error| ApiError::invalid(name, error))
    }

    /// Takes `true` or `false`, which are text in a query.
    pub(super) fn boolean_parameter(&mut self, name: &str) -> Result<Option<bool>, ApiError> {
        let value = self.raw(name).map(|raw| raw.get().trim_matches('"').parse());
        value.transpose().map_err(|_| ApiError::invalid(name, "must be true or false"))
    }

    /// Takes an integer in `range`.
    pub(super) fn integer(
        &mut self,
        name: &str,
        range: RangeInclusive<u64>,
    ) -> Result<Option<u64>, ApiError> {
        let expected = format_args!("an integer from {} to {}", range.start(), range.end());
        let Some(raw) = self.given(name) else { return Ok(None) };
        match whole(raw).filter(|value| range.contains(value)) {
            Some(value) => Ok(Some(value)),
            None => Err(ApiError::invalid(name, format!("must be {expected}"))),
        }
    }

    /// Takes a duration in `range` ms: an integer of ms, or a string such as `"30s"`.
    pub(super) fn duration_ms(
        &mut self,
        name: &str,
        range: RangeInclusive<u64>,
    ) -> Result<Option<u64>, ApiError> {
        self.duration(name, 1, range)
    }

    /// Takes a duration in which plain integers are seconds. Returns ms; `range` is in ms, too.
    pub(super) fn duration_seconds(
        &mut self,
        name: &str,
        range: RangeInclusive<u64>,
    ) -> Result<Option<u64>, ApiError> {
        self.duration(name, 1000, range)
    }

    fn duration(
        &mut self,
        name: &str,
        unit_ms: u64,
        range: RangeInclusive<u64>,
    ) -> Result<Option<u64>, ApiError> {
        let expected = format_args!(
            "a duration from {} to {} ms: an integer, or a string such as \"30s\" or \"1h 5m\"",
            range.start(),
            range.end()
        );
        let Some(raw) = self.given(name) else { return Ok(None) };
        let ms = if raw.get().starts_with('"') {
            parse(raw).and_then(|text: String| parse_duration_ms(&text))
        } else {
            whole(raw).and_then(|ms| ms.checked_mul(unit_ms))
        };
        match ms.filter(|ms| range.contains(ms)) {
            Some(ms) => Ok(Some(ms)),
            None => Err(ApiError::invalid(name, format!("must be {expected}"))),
        }
    }

    /// Takes the change of a setting: an absent field keeps the setting, `null` clears it, and `take` reads any other
    /// value.
    pub(super) fn patch<T>(
        &mut self,
        name: &str,
        take: impl FnOnce(&mut Self) -> Result<Option<T>, ApiError>,
    ) -> Result<Patch<T>, ApiError> {
        let is_there = self.has(name);
        Ok(match take(self)? {
            Some(value) => Patch::Set(value),
            None if is_there => Patch::Clear,
            None => Patch::Keep,
        })
    }

    /// Takes `request_id`, which makes a call safe to retry.
    pub(super) fn request_id(&mut self) -> Result<Option<RequestId>, ApiError> {
        self.name("request_id", RequestId::parse)
    }

    /// Takes the token of a claimed job, which all calls of its worker require.
    pub(super) fn token(&mut self) -> Result<Token, ApiError> {
        let token = self.integer("token", 0..=(1 << 53) - 1)?;
        token.map(Token).ok_or_else(|| missing("token", "the `token` from the claim's answer"))
    }

    /// Takes a map of strings to strings with at most `entries_max` entries of at most 256 bytes each.
    pub(super) fn strings(
        &mut self,
        name: &str,
        entries_max: usize,
    ) -> Result<BTreeMap<String, String>, ApiError> {
        let expected = format_args!("an object of at most {entries_max} strings, each named once");
        let Some(raw) = self.given(name) else { return Ok(BTreeMap::new()) };
        let invalid = || ApiError::invalid(name, format!("must be {expected}"));
        let entries = Fields::from_raw(raw).map_err(|_| invalid())?.fields;
        if entries.len() > entries_max {
            return Err(invalid());
        }
        let mut strings = BTreeMap::new();
        for (key, value) in entries {
            let value = value.map_or("", RawValue::get);
            let value: String = serde_json::from_str(&readable(value)).map_err(|_| invalid())?;
            // A job shows its unique key as a tag, so filters and exports have it there.
            let is_key = name == "tags" && key == state::UNIQUE_TAG;
            if key.len() > 256 || value.len() > if is_key { state::KEY_BYTES_MAX } else { 256 } {
                return Err(ApiError::invalid(
                    name,
                    "must have keys and values of at most 256 bytes",
                ));
            }
            strings.insert(key.into_owned(), value);
        }
        Ok(strings)
    }

    /// Takes a list of at most 1000 values, unchanged.
    pub(super) fn items(&mut self, name: &str) -> Result<Option<Vec<&'body RawValue>>, ApiError> {
        let expected = format_args!("must be a list of at most {} items", super::BATCH_ITEMS_MAX);
        let Some(raw) = self.raw(name) else { return Ok(None) };
        let list = RawList::from_raw(raw).ok_or_else(|| ApiError::invalid(name, expected))?;
        if list.count > super::BATCH_ITEMS_MAX {
            return Err(ApiError::invalid(name, expected).with("count", list.count));
        }
        Ok(Some(list.items))
    }

    /// Rejects fields that were not taken, because they are unknown.
    pub(super) fn finish(self) -> Result<(), ApiError> {
        match self.fields.into_iter().find(|(_, value)| value.is_some()) {
            None => Ok(()),
            Some((name, _)) => Err(ApiError::invalid(&name, "is not a field of this call")),
        }
    }

    /// Like [`Self::finish`], but the error suggests a similar field of `T`, or lists all fields.
    pub(super) fn finish_of<T: JsonSchema + 'static>(self) -> Result<(), ApiError> {
        self.finish().map_err(hint::near_miss::<T>)
    }

    /// The names of all fields, including those that were taken.
    pub(super) fn names_given(&self) -> Vec<&str> {
        self.fields.iter().map(|(name, _)| &**name).collect()
    }

    /// The fields that were not taken yet, with their unchanged values.
    pub(super) fn rest(&self) -> impl Iterator<Item = (&str, &str)> {
        self.fields.iter().filter_map(|(name, value)| Some((&**name, value.as_ref()?.get())))
    }

    /// Returns the fields that were not taken as one JSON object, in their order and with unchanged values.
    pub(super) fn into_rest(self) -> String {
        let bytes: usize = self.rest().map(|(name, value)| name.len() + value.len() + 4).sum();
        let mut object = String::with_capacity(bytes.max(1) + 1);
        object.push('{');
        for (name, value) in self.fields {
            let Some(value) = value else { continue };
            if object.len() > 1 {
                object.push(',');
            }
            object.push_str(&serde_json::Value::from(name).to_string());
            object.push(':');
            object.push_str(value.get());
        }
        object.push('}');
        object
    }
}

/// Reads a whole number. Also accepts `4712.0`, because some libraries write integers like this (Java's Gson, PHP).
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "it is whole, and below 2^53"
)]
fn whole(raw: &RawValue) -> Option<u64> {
    raw.get().parse().ok().or_else(|| {
        let number: f64 = parse(raw)?;
        let is_whole = number.fract() == 0.0 && (0.0..9_007_199_254_740_992.0).contains(&number);
        is_whole.then_some(number as u64)
    })
}

/// The error for a missing field. `hint` says what to send.
pub(super) fn missing(field: &str, hint: &str) -> ApiError {
    ApiError::invalid(field, format!("is required: send {hint}"))
}

const DUPLICATE: &str = "duplicate field `";
const TOO_MANY_FIELDS: &str = "too many fields";

/// The error for valid JSON that has a field twice, has too many fields, or isn't an object.
fn misfit(error: &serde_json::Error) -> ApiError {
    let error = error.to_string();
    match error.strip_prefix(DUPLICATE).and_then(|rest| rest.rsplit_once('`')) {
        Some((field, _)) => ApiError::invalid(field, "was sent twice; send it once"),
        None if error.starts_with(TOO_MANY_FIELDS) => {
            let reason =
                format!("must have at most {PARTS_MAX} fields; put a job's data in `payload`");
            ApiError::invalid("body", reason)
        }
        None => ApiError::invalid("body", "must be a JSON object"),
    }
}

impl<'de> Deserialize<'de> for Fields<'de> {
    fn deserialize<D: Deserializer<'de>>(source: D) -> Result<Self, D::Error> {
        source.deserialize_any(FieldsVisitor)
    }
}

/// A name. Borrowed unless it has escapes.
#[derive(Deserialize)]
struct Name<'body>(#[serde(borrow)] Cow<'body, str>);

struct FieldsVisitor;

impl<'de> Visitor<'de> for FieldsVisitor {
    type Value = Fields<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON object")
    }

    // The default error quotes the string.
    fn visit_str<E: serde::de::Error>(self, _: &str) -> Result<Self::Value, E> {
        Err(E::custom("a string"))
    }

    fn visit_map<M: MapAccess<'de>>(self, mut map: M) -> Result<Self::Value, M::Error> {
        let mut fields = Vec::with_capacity(4);
        while let Some((Name(name), value)) = map.next_entry::<Name<'_>, &RawValue>()? {
            if fields.len() == PARTS_MAX {
                return Err(M::Error::custom(TOO_MANY_FIELDS));
            }
            fields.push((name, Some(value)));
        }
        Fields { fields }.without_duplicates()
    }
}

impl Fields<'_> {
    fn without_duplicates<E: serde::de::Error>(self) -> Result<Self, E> {
        match self.duplicate() {
            None => Ok(self),
            Some(name) => Err(E::custom(format_args!("{DUPLICATE}{name:.256}`"))),
        }
    }

    fn duplicate(&self) -> Option<&str> {
        const COMPARED_PAIRWISE_MAX: usize = 12;

        let names = || self.fields.iter().map(|(name, _)| &**name);
        if self.fields.len() <= COMPARED_PAIRWISE_MAX {
            let is_repeated =
                |&(index, name): &_| names().take(index).any(|earlier| earlier == name);
            return names().enumerate().filter(is_repeated).map(|(_, name)| name).min();
        }

        let mut sorted: Vec<&str> = names().collect();
        sorted.sort_unstable();
        sorted.windows(2).find(|pair| pair[0] == pair[1]).map(|pair| pair[0])
    }
}

/// The first 1000 values of a list, unchanged.
pub(super) struct RawList<'body> {
    pub(super) items: Vec<&'body RawValue>,
    /// The number of values in the whole list.
    pub(super) count: usize,
}

impl<'body> RawList<'body> {
    /// `None` if the value isn't a list.
    pub(super) fn from_raw(raw: &'body RawValue) -> Option<Self> {
        if !raw.get().starts_with('[') {
            return None;
        }
        serde_json::Deserializer::from_str(raw.get()).deserialize_seq(RawListVisitor).ok()
    }
}

struct RawListVisitor;

impl<'de> Visitor<'de> for RawListVisitor {
    type Value = RawList<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list")
    }

    fn visit_seq<S: SeqAccess<'de>>(self, mut list: S) -> Result<Self::Value, S::Error> {
        let mut items = Vec::new();
        while items.len() < super::BATCH_ITEMS_MAX {
            let Some(item) = list.next_element::<&RawValue>()? else { break };
            items.push(item);
        }

        let mut count = items.len();
        while list.next_element::<IgnoredAny>()?.is_some() {
            count += 1;
        }
        Ok(RawList { items, count })
    }
}

#[cfg(test)]
mod allocation_tests;
#[cfg(test)]
mod tests;
