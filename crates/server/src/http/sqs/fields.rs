//! The fields of an SQS request. A value is parsed when it is taken, so limits hold before the work is done. Unknown fields are
//! ignored, as SQS does.

use std::{collections::BTreeSet, fmt, ops::RangeInclusive};

use bytes::Bytes;
use serde::{
    Deserializer as _, Serialize,
    de::{self, IgnoredAny, MapAccess, SeqAccess, Visitor},
};
use serde_json::value::RawValue;

use super::errors::{self, error, invalid, missing};
use crate::http::reply::{Failure, Reply};

/// The most fields of an object, and the most items of a list.
const PARTS_MAX: usize = 256;
/// The most entries of a batch.
const BATCH_MAX: usize = 10;

/// An object's names, each with the JSON of its value. The names of a list are empty.
#[derive(Debug, Default)]
pub(super) struct RawJsonFields(Vec<(String, Bytes)>);

/// Splits an object or a list, which lies in these bytes.
struct FieldsVisitor<'json>(&'json Bytes);

impl FieldsVisitor<'_> {
    fn push<E: de::Error>(
        &self,
        parts: &mut RawJsonFields,
        name: String,
        value: &RawValue,
    ) -> Result<(), E> {
        if parts.0.len() >= PARTS_MAX {
            return Err(E::custom(format_args!("it has more than {PARTS_MAX} parts")));
        }
        parts.0.push((name, self.0.slice_ref(value.get().as_bytes())));
        Ok(())
    }
}

impl<'de> Visitor<'de> for FieldsVisitor<'_> {
    type Value = RawJsonFields;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object or a list")
    }

    // The default error quotes the string, at up to six times its length.
    fn visit_str<E: de::Error>(self, _: &str) -> Result<RawJsonFields, E> {
        Err(E::invalid_type(de::Unexpected::Other("string"), &self))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<RawJsonFields, A::Error> {
        let mut parts = RawJsonFields::default();
        while let Some((name, value)) = map.next_entry::<String, &RawValue>()? {
            if value.get() != "null" {
                self.push(&mut parts, name, value)?;
            }
        }
        Ok(parts)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<RawJsonFields, A::Error> {
        let mut parts = RawJsonFields::default();
        while let Some(value) = list.next_element::<&RawValue>()? {
            self.push(&mut parts, String::new(), value)?;
        }
        Ok(parts)
    }
}

impl RawJsonFields {
    pub(super) fn from_body(body: &Bytes) -> Result<Self, Failure> {
        if body.is_empty() { Ok(Self::default()) } else { Self::new("The request", body) }
    }

    /// Splits the JSON of an object or a list. An error calls it `name`.
    pub(super) fn new(name: &str, json: &Bytes) -> Result<Self, Failure> {
        let mut source = serde_json::Deserializer::from_slice(json);
        let parts = source
            .deserialize_any(FieldsVisitor(json))
            .and_then(|parts| source.end().map(|()| parts));
        parts.map_err(|problem| {
            invalid(format!("{name:.256} is malformed: {:.200}.", problem.to_string()))
        })
    }

    /// The JSON of a field.
    pub(super) fn json(&self, name: &str) -> Option<&Bytes> {
        self.0.iter().rfind(|field| field.0 == name).map(|field| &field.1)
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&str, &Bytes)> {
        self.0.iter().map(|(name, json)| (name.as_str(), json))
    }

    /// The fields of an object or the items of a list; none if it is absent.
    pub(super) fn parts(&self, name: &str) -> Result<Self, Failure> {
        self.json(name).map_or_else(|| Ok(Self::default()), |json| Self::new(name, json))
    }

    pub(super) fn text(&self, name: &str) -> Result<Option<String>, Failure> {
        self.json(name).map(|json| text(name, json)).transpose()
    }

    /// A text that must not be absent or empty.
    pub(super) fn required(&self, name: &str) -> Result<String, Failure> {
        self.text(name)?.filter(|text| !text.is_empty()).ok_or_else(|| missing(name))
    }

    /// The names and texts of an object, or the texts of a list with empty names.
    pub(super) fn texts(&self, name: &str) -> Result<Vec<(String, String)>, Failure> {
        self.parts(name)?.0.into_iter().map(|(key, json)| Ok((key, text(name, &json)?))).collect()
    }

    /// The texts of a list.
    pub(super) fn list(&self, name: &str) -> Result<Vec<String>, Failure> {
        Ok(self.texts(name)?.into_iter().map(|item| item.1).collect())
    }

    pub(super) fn number(
        &self,
        name: &str,
        range: RangeInclusive<u64>,
    ) -> Result<Option<u64>, Failure> {
        let checked = |text: String| {
            let number = text.parse().ok().filter(|number| range.contains(number));
            number.ok_or_else(|| {
                invalid(format!("{name} must be {} to {}.", range.start(), range.end()))
            })
        };
        self.text(name)?.map(checked).transpose()
    }

    /// The entries of a batch, each with its id.
    pub(super) fn entries(&self) -> Result<(Vec<String>, Vec<Self>), Failure> {
        let Some(json) = self.json("Entries") else { return Err(empty_batch()) };
        if !json.starts_with(b"[") {
            return Err(invalid("Entries must be a list."));
        }
        let count = serde_json::from_slice::<Vec<IgnoredAny>>(json)
            .map_err(|_| invalid("Entries must be a list."))?
            .len();
        if count > BATCH_MAX {
            return Err(error(
                "TooManyEntriesInBatchRequest",
                format!("A batch has at most {BATCH_MAX} entries, not {count}."),
            ));
        }
        let entries = self.parts("Entries")?;
        let entries: Vec<Self> = entries
            .iter()
            .map(|(_, json)| Self::new("An entry", json))
            .collect::<Result<_, _>>()?;
        let ids: Vec<String> = entries
            .iter()
            .map(|entry| Ok(entry.text("Id")?.unwrap_or_default()))
            .collect::<Result<_, Failure>>()?;
        if ids.is_empty() {
            Err(empty_batch())
        } else if !ids.iter().all(|id| is_name(id)) {
            Err(error(
                "InvalidBatchEntryId",
                "An entry's Id has 1 to 80 letters, digits, hyphens and underscores.",
            ))
        } else if ids.iter().collect::<BTreeSet<_>>().len() < ids.len() {
            Err(error("BatchEntryIdsNotDistinct", "Two entries of the batch have the same Id."))
        } else {
            Ok((ids, entries))
        }
    }
}

fn empty_batch() -> Failure {
    error("EmptyBatchRequest", "A batch needs at least one entry.")
}

/// Whether this is a name of SQS, such as that of a queue.
pub(super) fn is_name(text: &str) -> bool {
    (1..=80).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

/// A string. Numbers, `true` and `false` count as their text, because SDKs for PHP send what their callers give them.
fn text(name: &str, json: &[u8]) -> Result<String, Failure> {
    let text = match json.first() {
        Some(b'"') => serde_json::from_slice(json).ok(),
        Some(b'{' | b'[') => None,
        _ => str::from_utf8(json).ok().map(str::to_owned),
    };
    text.ok_or_else(|| invalid(format!("{name} must be a string of whole Unicode characters.")))
}

/// The response to a batch: the result of each entry, with its id. Amazon omits an empty list only for sends, and Java's
/// `hasFailed()` is true whenever the list exists.
pub(super) fn batch_response<T: Serialize>(
    ids: &[String],
    results: Vec<Result<T, Failure>>,
    is_send: bool,
) -> Reply {
    #[derive(Serialize)]
    #[serde(rename_all = "PascalCase")]
    struct BatchEntry<'id, T> {
        id: &'id str,
        #[serde(flatten)]
        result: T,
    }
    #[derive(Serialize)]
    #[serde(rename_all = "PascalCase")]
    struct BatchResponse<'id, T> {
        #[serde(skip_serializing_if = "Option::is_none")]
        successful: Option<Vec<BatchEntry<'id, T>>>,
        #[serde(skip_serializing_if = "Option::is_none")]
        failed: Option<Vec<serde_json::Value>>,
    }

    let (mut successful, mut failed) = (Vec::new(), Vec::new());
    for (id, result) in ids.iter().zip(results) {
        match result {
            Ok(result) => successful.push(BatchEntry { id, result }),
            Err(failure) => failed.push(errors::entry_error(id, &failure)),
        }
    }
    Reply::ok(&BatchResponse {
        successful: Some(successful).filter(|entries| !is_send || !entries.is_empty()),
        failed: Some(failed).filter(|entries| !is_send || !entries.is_empty()),
    })
}

/// The response of calls that have nothing to return.
#[derive(Debug, Serialize)]
pub(super) struct EmptyResponse {}
