//! Reads a body that has a list of objects in its field `items`.

use std::fmt;

use serde::{
    Deserialize, Deserializer,
    de::{Error as _, MapAccess, SeqAccess, Visitor},
};
use serde_json::value::RawValue;

use super::{Fields, Name, PARTS_MAX, TOO_MANY_FIELDS, checked_text};
use crate::ApiError;

const ITEMS: &str = "items";

/// The body of a batch.
pub(crate) struct Batch<'body> {
    /// `None` if the body doesn't have the field.
    pub(crate) items: Option<Vec<BatchItem<'body>>>,
    /// All other fields.
    pub(crate) fields: Fields<'body>,
}

/// A value in `items`.
pub(crate) enum BatchItem<'body> {
    Object(Fields<'body>),
    /// Not split yet, so that only one item's fields take memory at a time.
    Raw(&'body RawValue),
}

impl<'body> Batch<'body> {
    pub(crate) fn from_body(body: &'body [u8]) -> Result<Self, ApiError> {
        let text = checked_text(body)?;
        // One pass can't tell an invalid item, which leaves the others valid, from an invalid body.
        serde_json::from_str(text).or_else(|_| Self::item_by_item(text))
    }

    fn item_by_item(text: &'body str) -> Result<Self, ApiError> {
        let mut fields = Fields::from_text(text)?;
        let items = fields.items(ITEMS)?;
        let items = items.map(|items| items.into_iter().map(BatchItem::Raw).collect());
        Ok(Self { items, fields })
    }
}

impl<'body> BatchItem<'body> {
    pub(crate) fn into_fields(self) -> Result<Fields<'body>, ApiError> {
        match self {
            Self::Object(fields) => Ok(fields),
            Self::Raw(raw) => Fields::from_raw(raw),
        }
    }
}

impl<'de> Deserialize<'de> for Batch<'de> {
    fn deserialize<D: Deserializer<'de>>(source: D) -> Result<Self, D::Error> {
        source.deserialize_any(BatchVisitor)
    }
}

struct BatchVisitor;

impl<'de> Visitor<'de> for BatchVisitor {
    type Value = Batch<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON object")
    }

    // The default error quotes the string.
    fn visit_str<E: serde::de::Error>(self, _: &str) -> Result<Self::Value, E> {
        Err(E::custom("a string"))
    }

    fn visit_map<M: MapAccess<'de>>(self, mut map: M) -> Result<Self::Value, M::Error> {
        let mut items = None;
        let mut fields = Vec::new();
        while let Some(Name(name)) = map.next_key()? {
            if fields.len() == PARTS_MAX {
                return Err(M::Error::custom(TOO_MANY_FIELDS));
            }

            if name == ITEMS && items.is_none() {
                let Objects(objects) = map.next_value()?;
                items = Some(objects.into_iter().map(BatchItem::Object).collect());
                fields.push((name, None));
            } else {
                fields.push((name, Some(map.next_value()?)));
            }
        }

        let fields = Fields { fields }.without_duplicates()?;
        Ok(Batch { items, fields })
    }
}

/// A list of at most 1000 objects, with at most [`PARTS_MAX`] fields in all.
struct Objects<'body>(Vec<Fields<'body>>);

impl<'de: 'body, 'body> Deserialize<'de> for Objects<'body> {
    fn deserialize<D: Deserializer<'de>>(source: D) -> Result<Self, D::Error> {
        let objects: Vec<Fields<'de>> = source.deserialize_any(ObjectsVisitor)?;
        Ok(Self(objects))
    }
}

struct ObjectsVisitor;

impl<'de> Visitor<'de> for ObjectsVisitor {
    type Value = Vec<Fields<'de>>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of JSON objects")
    }

    // The default error quotes the string.
    fn visit_str<E: serde::de::Error>(self, _: &str) -> Result<Self::Value, E> {
        Err(E::custom("a string"))
    }

    fn visit_seq<S: SeqAccess<'de>>(self, mut list: S) -> Result<Self::Value, S::Error> {
        let mut objects = Vec::new();
        let mut field_count = 0;
        while let Some(object) = list.next_element::<Fields<'de>>()? {
            field_count += object.fields.len();
            if objects.len() == crate::BATCH_ITEMS_MAX || field_count > PARTS_MAX {
                return Err(S::Error::custom("too many items"));
            }
            objects.push(object);
        }
        Ok(objects)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(batch: Batch<'_>) -> String {
        let items = batch.items.map(|items| items.into_iter().map(BatchItem::into_fields));
        format!("{:?} {:?}", items.map(Vec::from_iter), batch.fields)
    }

    #[test]
    fn one_pass_reads_only_well_formed_batches_and_reads_them_alike() {
        let many = |count: usize| format!(r#"{{"items":[{}]}}"#, vec!["{}"; count].join(","));
        for text in [
            "{}",
            r#" {"items":[],"atomic":null,"other":1}"#,
            r#"{"atomic":false,"items":[{"payload": [1, 2] },{"a":1},{"queue":1}],"request_id":"r"}"#,
            many(1000).as_str(),
        ] {
            let in_one_pass = serde_json::from_str(text).unwrap();
            assert_eq!(shown(in_one_pass), shown(Batch::item_by_item(text).unwrap()));
        }

        for text in [
            "[[],true,null]",
            r#"{"items":null}"#,
            r#"{"items":[1]}"#,
            r#"{"items":[]} x"#,
            r#"{"items":[{"a":1,"a":2}]}"#,
            r#"{"items":[],"atomic":null,"atomic":true}"#,
            many(1001).as_str(),
        ] {
            assert!(serde_json::from_str::<Batch<'_>>(text).is_err(), "{text}");
        }
    }
}
