//! Reads the responses that have several shapes, in one pass.
//!
//! For untagged enums and flattened structs, serde's derived code copies the input into a buffer, and tries each shape on it. That
//! is slow, and the buffer can't return a raw value.

use std::{collections::BTreeMap, fmt, marker::PhantomData};

use serde::{
    Deserialize, Deserializer,
    de::{
        DeserializeSeed, Error, IntoDeserializer as _, MapAccess, Visitor,
        value::MapAccessDeserializer,
    },
};
use serde_json::value::RawValue;
use state::{JobId, JobState, QueueName, ShareName, Token, WorkType};

use super::{AndNext, ApiError, Dependency, GrantedWork, Item, LostWork, Work};

/// The fields of [`ApiError`]. The result of a successful item has none of them.
const ERROR_FIELDS: [&str; 5] = ["error", "code", "retryable", "applied", "details"];

/// The fields of [`GrantedWork`] and of [`LostWork`].
#[derive(Deserialize)]
struct WorkFields {
    work_id: JobId,
    token: Token,
    #[serde(default)]
    lost: bool,
    state: Option<JobState>,
    queue: Option<QueueName>,
    work_type: Option<WorkType>,
    #[serde(default, deserialize_with = "even_null")]
    payload: Option<Box<RawValue>>,
    priority: Option<u8>,
    attempt: Option<u32>,
    max_attempts: Option<u32>,
    lease_ms: Option<u64>,
    lease_expires_in_ms: Option<u64>,
    added_at_ms: Option<u64>,
    tags: Option<BTreeMap<String, String>>,
    share: Option<ShareName>,
    run_max_ms: Option<u64>,
    #[serde(default)]
    has_saved: bool,
    dependencies: Option<Vec<Dependency>>,
}

fn even_null<'de, D: Deserializer<'de>>(source: D) -> Result<Option<Box<RawValue>>, D::Error> {
    Box::deserialize(source).map(Some)
}

fn required<T, E: Error>(value: Option<T>, field: &'static str) -> Result<T, E> {
    value.ok_or_else(|| E::missing_field(field))
}

impl<'de> Deserialize<'de> for Work {
    fn deserialize<D: Deserializer<'de>>(source: D) -> Result<Self, D::Error> {
        let fields = WorkFields::deserialize(source)?;
        if fields.lost {
            let WorkFields { work_id, token, lost, state, .. } = fields;
            let state = required(state, "state")?;
            return Ok(Self::Lost(LostWork { work_id, token, lost, state }));
        }

        Ok(Self::Granted(Box::new(GrantedWork {
            work_id: fields.work_id,
            queue: required(fields.queue, "queue")?,
            work_type: required(fields.work_type, "work_type")?,
            payload: required(fields.payload, "payload")?,
            priority: required(fields.priority, "priority")?,
            attempt: required(fields.attempt, "attempt")?,
            max_attempts: required(fields.max_attempts, "max_attempts")?,
            token: fields.token,
            lease_ms: required(fields.lease_ms, "lease_ms")?,
            lease_expires_in_ms: required(fields.lease_expires_in_ms, "lease_expires_in_ms")?,
            added_at_ms: required(fields.added_at_ms, "added_at_ms")?,
            tags: required(fields.tags, "tags")?,
            share: fields.share,
            run_max_ms: fields.run_max_ms,
            has_saved: fields.has_saved,
            dependencies: fields.dependencies,
        })))
    }
}

/// Reads a `T` from an object.
struct ObjectVisitor<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Item<T> {
    fn deserialize<D: Deserializer<'de>>(source: D) -> Result<Self, D::Error> {
        source.deserialize_map(ObjectVisitor::<Self>(PhantomData))
    }
}

impl<'de, T: Deserialize<'de>> Visitor<'de> for ObjectVisitor<Item<T>> {
    type Value = Item<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the result of an item, or an error")
    }

    fn visit_map<M: MapAccess<'de>>(self, mut map: M) -> Result<Self::Value, M::Error> {
        let first_key: String = required(map.next_key()?, "error")?;
        let is_error = ERROR_FIELDS.contains(&first_key.as_str());

        let object = MapAccessDeserializer::new(WithFirstKey { first_key: Some(first_key), map });
        if is_error {
            ApiError::deserialize(object).map(Item::Refused)
        } else {
            T::deserialize(object).map(Item::Done)
        }
    }
}

/// An object whose first key was already read.
struct WithFirstKey<M> {
    first_key: Option<String>,
    map: M,
}

impl<'de, M: MapAccess<'de>> MapAccess<'de> for WithFirstKey<M> {
    type Error = M::Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, M::Error> {
        match self.first_key.take() {
            Some(key) => seed.deserialize(key.into_deserializer()).map(Some),
            None => self.map.next_key_seed(seed),
        }
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, M::Error> {
        self.map.next_value_seed(seed)
    }
}

impl<'de, Answer, Jobs> Deserialize<'de> for AndNext<Answer, Jobs>
where
    Answer: Deserialize<'de>,
    Jobs: Deserialize<'de> + Default,
{
    fn deserialize<D: Deserializer<'de>>(source: D) -> Result<Self, D::Error> {
        source.deserialize_map(ObjectVisitor::<Self>(PhantomData))
    }
}

impl<'de, Answer, Jobs> Visitor<'de> for ObjectVisitor<AndNext<Answer, Jobs>>
where
    Answer: Deserialize<'de>,
    Jobs: Deserialize<'de> + Default,
{
    type Value = AndNext<Answer, Jobs>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON object")
    }

    fn visit_map<M: MapAccess<'de>>(self, map: M) -> Result<Self::Value, M::Error> {
        let mut next = Jobs::default();
        let object = MapAccessDeserializer::new(WithoutNext { next: &mut next, map });
        let response = Answer::deserialize(object)?;
        Ok(AndNext { answer: response, next })
    }
}

/// An object whose field `next` is set aside.
struct WithoutNext<'next, Jobs, M> {
    next: &'next mut Jobs,
    map: M,
}

impl<'de, Jobs: Deserialize<'de>, M: MapAccess<'de>> MapAccess<'de> for WithoutNext<'_, Jobs, M> {
    type Error = M::Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, M::Error> {
        while let Some(key) = self.map.next_key::<String>()? {
            if key != "next" {
                return seed.deserialize(key.into_deserializer()).map(Some);
            }
            *self.next = self.map.next_value()?;
        }
        Ok(None)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, M::Error> {
        self.map.next_value_seed(seed)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_str, from_value, json, to_value};

    use super::*;
    use crate::{AddedItem, Code, SettleResponse};

    fn granted() -> Value {
        json!({
            "work_id": "a", "queue": "q", "work_type": "t", "payload": null, "priority": 50, "attempt": 1, "max_attempts": 25,
            "token": 7, "lease_ms": 30, "lease_expires_in_ms": 29, "added_at_ms": 1, "tags": {"k": "v"}, "share": "s",
            "run_max_ms": 9, "has_saved": true, "dependencies": [{"work_id": "b", "state": "completed"}]
        })
    }

    #[test]
    fn a_granted_and_a_lost_job_keep_all_their_fields() {
        let lost = json!({"work_id": "a", "token": 7, "lost": true, "state": "pending"});
        for job in [granted(), lost] {
            let work: Work = from_str(&job.to_string()).unwrap();
            assert_eq!(to_value(work).unwrap(), job);
        }

        let error = from_value::<Work>(json!({"work_id": "a", "token": 7})).unwrap_err();
        assert_eq!(error.to_string(), "missing field `queue`");
    }

    #[test]
    fn an_item_is_an_error_whichever_field_comes_first() {
        let error = ApiError::new(Code::NotFound, "No.").with("work_id", "a");
        let Value::Object(fields) = to_value(&error).unwrap() else { panic!("it is an object") };
        assert_eq!(fields.len(), ERROR_FIELDS.len());

        let mut fields: Vec<_> =
            fields.iter().map(|(key, field)| format!("{key:?}:{field}")).collect();
        for _ in 0..fields.len() {
            fields.rotate_left(1);
            let item: Item<AddedItem> = from_str(&format!("{{{}}}", fields.join(","))).unwrap();
            assert_eq!(item, Item::Refused(error.clone()));
        }

        let added = from_str(r#"{"new":1,"work_id":"a","duplicate":true}"#).unwrap();
        assert!(matches!(added, Item::Done(AddedItem { duplicate: true, .. })));
        assert!(from_str::<Item<AddedItem>>("{}").is_err());
    }

    #[test]
    fn next_may_be_anywhere_or_absent() {
        let response = r#""status":"completed","work_id":"z","duplicate":false,"rev":3"#;
        let next = format!(r#""next":{}"#, granted());
        let read = |fields: String| {
            let both: AndNext<SettleResponse, Option<Work>> =
                from_str(&format!("{{{fields}}}")).unwrap();
            assert_eq!(both.answer.work_id.as_str(), "z");
            to_value(both.next).unwrap()
        };

        assert_eq!(read(format!("{next},{response}")), granted());
        assert_eq!(read(format!("{response},{next}")), granted());
        assert_eq!(read(response.to_owned()), Value::Null);
    }
}
