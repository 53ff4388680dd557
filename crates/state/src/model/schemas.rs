//! The JSON schemas of the names and numbers in the API. The rules themselves don't use them. The descriptions appear in
//! `docs/openapi.json`.

use std::borrow::Cow;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};

use crate::{
    AttemptEnd, GroupName, JobId, JobState, OnDependencyFailure, OnDuplicate, QueueName,
    QueuePattern, RequestId, Rev, ScheduleName, Scope, ShareName, StepName, Token, TokenName,
    WaitStatus, WorkType, WorkerId,
};

macro_rules! schemas {
    ($($(#[doc = $doc:literal])* $name:ident $schema:tt)*) => {
        $(impl JsonSchema for $name {
            fn schema_name() -> Cow<'static, str> {
                stringify!($name).into()
            }

            fn json_schema(_: &mut SchemaGenerator) -> Schema {
                let mut schema = json_schema!($schema);
                schema.insert("description".to_owned(), concat!($($doc),*).trim().into());
                schema
            }
        })*
    };
}

schemas! {
    /// A job's id and idempotency key.
    JobId { "type": "string", "pattern": "^[A-Za-z0-9._:-]{1,128}$" }
    /// A queue's name.
    QueueName { "type": "string", "pattern": "^[A-Za-z0-9._-]{1,128}$" }
    /// A job's type.
    WorkType { "type": "string", "pattern": "^[A-Za-z0-9._-]{1,64}$" }
    /// A worker's name.
    WorkerId { "type": "string", "pattern": "^[A-Za-z0-9._:-]{1,128}$" }
    /// The name of a group of jobs, of which at most one is leased at a time.
    GroupName { "type": "string", "minLength": 1, "maxLength": 4096, "pattern": "^[^\\x00-\\x1f\\x7f]+$" }
    /// A tenant key: the user, tenant or campaign that a job belongs to.
    ShareName { "type": "string", "minLength": 1, "maxLength": 4096, "pattern": "^[^\\x00-\\x1f\\x7f]+$" }
    /// The name of a job's step, wait or topic.
    StepName { "type": "string", "minLength": 1, "maxLength": 256, "pattern": "^[^\\x00-\\x1f\\x7f]+$" }
    /// A schedule's name.
    ScheduleName { "type": "string", "pattern": "^[A-Za-z0-9._-]{1,100}$" }
    /// An access token's name.
    TokenName { "type": "string", "pattern": "^[A-Za-z0-9._-]{1,100}$" }
    /// The name of a queue, or of many: `*` stands for any characters.
    QueuePattern { "type": "string", "pattern": "^[A-Za-z0-9._*-]{1,128}$" }
    /// What an access token allows.
    Scope {
        "type": "string",
        "enum": ["read", "add", "claim", "manage", "work", "admin", "backup", "metrics"],
    }
    /// An idempotency key, which makes a call safe to retry.
    RequestId { "type": "string", "pattern": "^[A-Za-z0-9._:-]{1,128}$" }
    /// The revision of the queue's state: raised by one at each change, each grant and each expiry.
    Rev { "type": "integer", "minimum": 0, "maximum": 9_007_199_254_740_991_u64 }
    /// A fencing token: the revision of its grant. It strictly grows and is never reused.
    Token { "type": "integer", "minimum": 0, "maximum": 9_007_199_254_740_991_u64 }
    /// A job's state. The last four states are terminal.
    JobState {
        "type": "string",
        "enum": ["scheduled", "blocked", "pending", "claimed", "running", "completed", "failed",
            "cancelled", "expired"],
    }
    /// The state of a wait.
    WaitStatus { "type": "string", "enum": ["waiting", "signalled", "timed_out"] }
    /// How an attempt ended.
    AttemptEnd {
        "type": "string",
        "enum": ["completed", "failed", "released", "expired", "worker_down", "cancelled"],
    }
    /// Whether a job fails or runs when a dependency does not complete.
    OnDependencyFailure { "type": "string", "enum": ["fail", "run"] }
    /// What an add does if an unfinished job has its `unique` key.
    OnDuplicate { "type": "string", "enum": ["skip", "follow", "replace"] }
}

#[cfg(test)]
mod tests {
    use serde::de::DeserializeOwned;

    use super::*;

    /// The names of all variants, from serde's error message about an unknown variant.
    fn names_known_to_serde<T: DeserializeOwned>() -> Vec<String> {
        let fault = serde_json::from_str::<T>("\"?\"").err().expect("not a variant").to_string();
        fault.split('`').skip(3).step_by(2).map(str::to_owned).collect()
    }

    fn names_of_the_schema<T: JsonSchema>() -> Vec<String> {
        let schema = SchemaGenerator::default().into_root_schema_for::<T>();
        serde_json::from_value(schema.get("enum").expect("an enum").clone()).unwrap()
    }

    #[test]
    fn schemas_list_every_variant() {
        assert_eq!(names_of_the_schema::<JobState>(), names_known_to_serde::<JobState>());
        assert_eq!(names_of_the_schema::<OnDuplicate>(), names_known_to_serde::<OnDuplicate>());
        assert_eq!(names_of_the_schema::<Scope>(), names_known_to_serde::<Scope>());
        assert_eq!(names_of_the_schema::<AttemptEnd>(), names_known_to_serde::<AttemptEnd>());
    }

    #[test]
    fn schemas_and_parsers_allow_the_same_names() {
        type Parse = fn(&str) -> bool;
        let names: [(Schema, Parse); 3] = [
            (schemars::schema_for!(JobId), |text| JobId::parse(text).is_ok()),
            (schemars::schema_for!(QueueName), |text| QueueName::parse(text).is_ok()),
            (schemars::schema_for!(WorkType), |text| WorkType::parse(text).is_ok()),
        ];
        for (schema, is_name) in names {
            let pattern = schema.get("pattern").and_then(|pattern| pattern.as_str()).unwrap();
            let (alphabet, longest) = pattern.split_once("]{1,").unwrap();
            let longest: usize = longest.trim_end_matches("}$").parse().unwrap();
            assert!(is_name(&"a".repeat(longest)) && !is_name(&"a".repeat(longest + 1)));
            assert_eq!(is_name(":"), alphabet.contains(':'), "{pattern}");
        }
    }
}
