//! The attributes of a message, which are tags of its job: `NAME` for the type `String`, else `NAME:TYPE`.

use std::collections::BTreeMap;

use data_encoding::{BASE64, HEXLOWER};
use md5::{Digest as _, Md5};
use serde::Serialize;
use state::UNIQUE_TAG;

use super::{errors::invalid, fields::RawJsonFields};
use crate::http::reply::Failure;

/// The most attributes of a message.
const ATTRIBUTES_MAX: usize = 10;
/// The most bytes of a message's attributes as tags. They stay in memory, and each receive copies them.
const BYTES_MAX: usize = 64 << 10;
/// The longest name, and the longest type.
const NAME_MAX: usize = 256;
/// The start of the tags for attributes of the system, such as the group's id. No attribute of a user has such a name.
pub(super) const SYSTEM: &str = "AWS.";

/// The attributes of a message, by name.
#[derive(Debug, Default, Serialize)]
pub(super) struct Attributes(BTreeMap<String, Attribute>);

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Attribute {
    data_type: String,
    #[serde(flatten)]
    value: Value,
}

#[derive(Debug, Serialize)]
enum Value {
    #[serde(rename = "StringValue")]
    Text(String),
    /// In Base64.
    #[serde(rename = "BinaryValue")]
    Binary(String),
}

impl Attribute {
    /// `Err` has the end of a sentence about the attribute.
    fn new(data_type: String, value: String) -> Result<Self, &'static str> {
        let base = data_type.split('.').next().unwrap_or_default();
        if !["String", "Number", "Binary"].contains(&base)
            || data_type.len() > NAME_MAX
            || !is_allowed(&data_type)
        {
            return Err(
                "needs the DataType String, Number or Binary, perhaps with a dot and a label",
            );
        }
        let value = match base {
            _ if value.is_empty() => return Err("needs a value that fits its DataType"),
            "Binary" if BASE64.decode(value.as_bytes()).is_err() => {
                return Err("needs a BinaryValue in Base64");
            }
            "Binary" => Value::Binary(value),
            _ if !is_allowed(&value) => return Err("has a character that SQS doesn't allow"),
            _ => Value::Text(value),
        };
        Ok(Self { data_type, value })
    }

    /// The kind of the value as the MD5 names it, and its bytes.
    fn bytes(&self) -> (u8, Vec<u8>) {
        match &self.value {
            Value::Text(text) => (1, text.clone().into_bytes()),
            Value::Binary(text) => (2, BASE64.decode(text.as_bytes()).expect("it was checked")),
        }
    }
}

impl Attributes {
    /// The attributes in this field of a request, with the names that `is_known` accepts.
    pub(super) fn from_request(
        message: &RawJsonFields,
        field: &str,
        is_known: fn(&str) -> bool,
    ) -> Result<Self, Failure> {
        let given = message.parts(field)?;
        if given.len() > ATTRIBUTES_MAX {
            return Err(invalid(format!(
                "A message has at most {ATTRIBUTES_MAX} attributes, not {}.",
                given.len()
            )));
        }
        let read = given.iter().map(|(name, json)| {
            let problem =
                |reason| invalid(format!("The attribute {name:.256} in {field} {reason}."));
            if !is_known(name) {
                return Err(problem("has a name that SQS doesn't allow"));
            }
            let parts = RawJsonFields::new(name, json)?;
            let data_type = parts.text("DataType")?.unwrap_or_default();
            let value = parts.text(if data_type.starts_with("Binary") {
                "BinaryValue"
            } else {
                "StringValue"
            })?;
            Ok((
                name.to_owned(),
                Attribute::new(data_type, value.unwrap_or_default()).map_err(problem)?,
            ))
        });
        read.collect::<Result<_, _>>().map(Self)
    }

    /// The attributes in a job's tags that one of the patterns asks for. Skips tags that aren't valid attributes.
    pub(super) fn from_tags(tags: BTreeMap<String, String>, patterns: &[String]) -> Self {
        let read = tags.into_iter().filter_map(|(tag, value)| {
            let (name, data_type) = tag.split_once(':').unwrap_or((&tag, "String"));
            let fits = |pattern: &String| {
                ["All", "*", name].contains(&pattern.as_str())
                    || pattern.strip_suffix(".*").is_some_and(|start| name.starts_with(start))
            };
            (patterns.iter().any(fits) && is_name(name)).then_some(())?;
            Some((name.to_owned(), Attribute::new(data_type.to_owned(), value).ok()?))
        });
        Self(read.collect())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The bytes that count towards the size of a message.
    pub(super) fn size(&self) -> usize {
        self.0
            .iter()
            .map(|(name, attribute)| {
                name.len() + attribute.data_type.len() + attribute.bytes().1.len()
            })
            .sum()
    }

    /// The MD5 that SDKs check; `None` without attributes.
    pub(super) fn md5(&self) -> Option<String> {
        let mut md5 = Md5::new();
        let framed = |md5: &mut Md5, bytes: &[u8]| {
            md5.update(u32::try_from(bytes.len()).unwrap_or(u32::MAX).to_be_bytes());
            md5.update(bytes);
        };
        for (name, attribute) in &self.0 {
            let (kind, bytes) = attribute.bytes();
            framed(&mut md5, name.as_bytes());
            framed(&mut md5, attribute.data_type.as_bytes());
            md5.update([kind]);
            framed(&mut md5, &bytes);
        }
        (!self.is_empty()).then(|| HEXLOWER.encode(&md5.finalize()))
    }

    /// Adds the attributes to a job's tags, with `prefix` before their names.
    pub(super) fn add_to(
        self,
        tags: &mut BTreeMap<String, String>,
        prefix: &str,
    ) -> Result<(), Failure> {
        for (name, Attribute { data_type, value: Value::Text(value) | Value::Binary(value) }) in
            self.0
        {
            // The rules give two tags a meaning.
            let is_plain =
                data_type == "String" && ![UNIQUE_TAG, "schedule"].contains(&name.as_str());
            tags.insert(
                if is_plain {
                    format!("{prefix}{name}")
                } else {
                    format!("{prefix}{name}:{data_type}")
                },
                value,
            );
        }
        if tags.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>() > BYTES_MAX {
            return Err(invalid(format!(
                "The attributes of a message have at most {BYTES_MAX} bytes here. Binary values count as their Base64. Put long values into the body."
            )));
        }
        Ok(())
    }
}

/// Whether a user's attribute may have this name.
pub(super) fn is_name(name: &str) -> bool {
    let is_part = |part: &str| {
        !part.is_empty()
            && part.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    let is_reserved = |(first, _): (&str, &str)| {
        ["aws", "amazon"].iter().any(|prefix| first.eq_ignore_ascii_case(prefix))
    };
    name.len() <= NAME_MAX
        && name.split('.').all(is_part)
        && !name.split_once('.').is_some_and(is_reserved)
}

/// Whether a text has only characters that SQS allows, which are those of XML.
pub(super) fn is_allowed(text: &str) -> bool {
    let has_control =
        text.bytes().fold(false, |has, byte| has | (byte < b' ' && !b"\t\n\r".contains(&byte)));
    !has_control && (text.is_ascii() || !text.contains(['\u{fffe}', '\u{ffff}']))
}

/// The MD5 of a message's body.
pub(super) fn md5(body: &str) -> String {
    HEXLOWER.encode(&Md5::digest(body))
}
