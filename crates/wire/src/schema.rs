//! JSON schemas that can't be derived from the types of fields.

use std::borrow::Cow;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde_json::Value;

/// The schema of a duration in a request. The field itself has the type `u64`, in milliseconds.
pub(super) enum DurationMs {}

impl JsonSchema for DurationMs {
    fn schema_name() -> Cow<'static, str> {
        "DurationMs".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "anyOf": [{ "type": "integer" }, { "type": "string" }],
            "minimum": 0,
            "description": "Milliseconds, or a text with units: `\"30s\"`, `\"1h 5m\"`, `\"PT30S\"`.",
        })
    }
}

/// Adds `node_id` to the schema of a call with a token. The type has no such field, because the server ignores it.
pub(super) fn with_worker(schema: &mut Schema) {
    let properties = schema.get_mut("properties").and_then(Value::as_object_mut);
    let worker = json_schema!({
        "type": "string",
        "description": "The worker's name, or `worker_id`. The server ignores it: the token says who holds the job.",
    });
    if let Some(properties) = properties {
        properties.insert("node_id".to_owned(), worker.into());
    }
}

/// Adds `work_ids` and `retrying` to the schema of the conditions of a bulk action: [`crate::BulkSelection`] reads them.
pub(super) fn with_work_ids(schema: &mut Schema) {
    let ids = json_schema!({
        "type": "array",
        "items": { "$ref": "#/components/schemas/JobId" },
        "minItems": 1,
        "maxItems": super::BATCH_ITEMS_MAX,
        "description": "Only jobs with one of these ids. Unknown ids are skipped.",
    });
    let retrying = json_schema!({
        "type": "boolean",
        "description": "Only jobs that await a retry (`true`), or only the others (`false`).",
    });
    if let Some(properties) = schema.get_mut("properties").and_then(Value::as_object_mut) {
        properties.insert("work_ids".to_owned(), ids.into());
        properties.insert("retrying".to_owned(), retrying.into());
    }
}

/// Adds `next` to the schema of a request that ends jobs: [`crate::AndClaim`] reads it.
pub(super) fn with_claim(schema: &mut Schema) {
    with_next(
        schema,
        json_schema!({
            "$ref": "#/components/schemas/ClaimRequest",
            "description": "Also claims the worker's next job, with the fields of `POST /work/claim` except `wait_ms`. In \
                            `complete_batch`, it is beside `items`, with the fields of `POST /work/claim_batch`.",
        }),
    );
}

/// Adds `next` to the schema of the response: [`crate::AndNext`] writes it.
pub(super) fn with_next_job(schema: &mut Schema) {
    with_next(
        schema,
        json_schema!({
            "type": ["object", "null"],
            "description": "Only if the request has `next`: the worker's next job, with the fields of `work` in the response to \
                            `POST /work/claim`, or `null` if there is none.",
        }),
    );
}

/// The same for a response with several jobs.
pub(super) fn with_next_jobs(schema: &mut Schema) {
    with_next(
        schema,
        json_schema!({
            "type": "array",
            "items": { "type": "object" },
            "description": "Only if the request has `next`: the worker's next jobs, as `POST /work/claim_batch` returns them.",
        }),
    );
}

fn with_next(schema: &mut Schema, next: Schema) {
    if let Some(properties) = schema.get_mut("properties").and_then(Value::as_object_mut) {
        properties.insert("next".to_owned(), next.into());
    }
}

/// The schema of a setting that `null` clears. Uses `oneOf`, because the document leaves out `null` in `anyOf`, where
/// it means the same as an absent field.
pub(super) struct Setting<T>(std::marker::PhantomData<T>);

impl<T: JsonSchema> JsonSchema for Setting<T> {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        format!("SettingOf{}", T::schema_name()).into()
    }

    fn json_schema(schemas: &mut SchemaGenerator) -> Schema {
        json_schema!({ "oneOf": [schemas.subschema_for::<T>(), { "type": "null" }] })
    }
}

/// For a schema's `anyOf` or `oneOf`: requires one of these fields.
pub(super) fn required(names: &[&str]) -> Vec<Value> {
    names.iter().map(|name| serde_json::json!({ "required": [name] })).collect()
}
