//! Puts a large value of each type into every field of every request in `docs/openapi.json`, and measures the parser's memory.

use std::collections::BTreeSet;

use serde_json::Value;

use super::PARTS_MAX;
use crate::{
    AddBatchRequest, AddChildrenRequest, AddRequest, AndClaim, AnnounceRequest, ApiError,
    BulkSelection, CancelRequest, ChangeRequest, ClaimKind, ClaimRequest, CloseRequest, Code,
    CompleteBatchRequest, CompleteRequest, ConfigChange, CreateTokenRequest, DiscardRequest,
    FailRequest, HeartbeatRequest, OperationRequest, PauseQueueRequest, ProceedRequest,
    ReleaseRequest, RestartRequest, ResumeQueueRequest, RetryRequest, SaveRequest, SendRequest,
    SetDeadLettersRequest, SetQueueRequest, SetRetentionRequest, SetScheduleRequest, StartRequest,
    TakesAddress, TransferRequest, VoterRequest, WaitRequest, WakeRequest, WriteLogsRequest,
};

/// The size of each large value, bytes.
const VALUE_BYTES: usize = 256 << 10;
/// The memory that a body of any size may take beside its copies: the list of an object's fields, bytes.
const FIXED_BYTES: usize = 5 << 18;
/// Marks the place of the large value in a body.
const HOLE: &str = "@";

/// Fields that a parser requires before it reads the others, with valid values.
const PREREQUISITES: [(&str, &str); 11] = [
    ("work_id", r#""j""#),
    ("token", "1"),
    ("node_id", r#""w""#),
    ("name", r#""n""#),
    ("step", r#""s""#),
    ("topic", r#""t""#),
    ("payload", "1"),
    ("do", r#""cancel""#),
    ("where", "{}"),
    ("total", "1"),
    ("items", "[]"),
];

/// Reads a body as the route's handler does.
fn parse(path: &str, schema: &str, body: &[u8]) -> Result<(), ApiError> {
    match schema {
        _ if path == "/queues/{name}/pause" => PauseQueueRequest::parse(body).map(drop),
        _ if path == "/queues/{name}/resume" => ResumeQueueRequest::parse(body).map(drop),
        "AddBatchRequest" => AddBatchRequest::parse(body).map(drop),
        "AddChildrenRequest" => AddChildrenRequest::parse(body).map(drop),
        "AddRequest" => AddRequest::parse(body).map(drop),
        "AddVoterRequest" => VoterRequest::parse(body, TakesAddress::Required).map(drop),
        "AnnounceRequest" => AnnounceRequest::parse(body).map(drop),
        "BulkRequest" => BulkSelection::parse(body).map(drop),
        "CancelRequest" => CancelRequest::parse(body).map(drop),
        "ChangeRequest" => ChangeRequest::parse(body).map(drop),
        "ClaimRequest" => ClaimRequest::parse(ClaimKind::Batch, body, None).map(drop),
        "CloseRequest" => CloseRequest::parse(body).map(drop),
        "CompleteBatchRequest" => AndClaim::<CompleteBatchRequest<_>>::parse(body).map(drop),
        "CompleteRequest" => AndClaim::<CompleteRequest>::parse(body).map(drop),
        "ConfigChange" => ConfigChange::parse(body).map(drop),
        "CreateTokenRequest" => CreateTokenRequest::parse(body).map(drop),
        "DiscardRequest" => DiscardRequest::parse(body).map(drop),
        "FailRequest" => AndClaim::<FailRequest>::parse(body).map(drop),
        "HeartbeatRequest" => HeartbeatRequest::parse(body).map(drop),
        "OperationRequest" => OperationRequest::parse(body).map(drop),
        "ProceedRequest" => ProceedRequest::parse(body).map(drop),
        "ReleaseRequest" => ReleaseRequest::parse(body).map(drop),
        "RemoveVoterRequest" => VoterRequest::parse(body, TakesAddress::No).map(drop),
        "RestartRequest" => RestartRequest::parse(body).map(drop),
        "RetryRequest" => RetryRequest::parse(body).map(drop),
        "SaveRequest" => SaveRequest::parse(body).map(drop),
        "SendRequest" => SendRequest::parse(body).map(drop),
        "SetDeadLettersRequest" => SetDeadLettersRequest::parse(body).map(drop),
        "SetQueueRequest" => SetQueueRequest::parse(body).map(drop),
        "SetRetentionRequest" => SetRetentionRequest::parse(body).map(drop),
        "SetScheduleRequest" => SetScheduleRequest::parse(body).map(drop),
        "StartRequest" => StartRequest::parse(body).map(drop),
        "TransferRequest" => TransferRequest::parse(body).map(drop),
        "VoterRequest" => VoterRequest::parse(body, TakesAddress::Optional).map(drop),
        "WaitRequest" => WaitRequest::parse(body).map(drop),
        "WakeRequest" => WakeRequest::parse(body).map(drop),
        "WriteLogsRequest" => WriteLogsRequest::parse(body).map(drop),
        _ => panic!("add the parser of {path} to this test"),
    }
}

fn name_of(schema: &Value) -> Option<&str> {
    schema["$ref"].as_str()?.rsplit('/').next()
}

/// Returns JSON with a [`HOLE`] for each field and item inside the schema. A named schema with fields is visited only once.
fn templates(schema: &Value, schemas: &Value, visited: &mut BTreeSet<String>) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    if let Some(name) = name_of(schema)
        && (schemas[name]["properties"].is_null() || visited.insert(name.to_owned()))
    {
        found.extend(templates(&schemas[name], schemas, visited));
    }
    for keyword in ["allOf", "anyOf", "oneOf"] {
        for variant in schema[keyword].as_array().into_iter().flatten() {
            found.extend(templates(variant, schemas, visited));
        }
    }

    let mut wrap = |inner: &Value, before: &str, after: &str| {
        if !inner.is_null() {
            let mut values = templates(inner, schemas, visited);
            values.insert(HOLE.to_owned());
            found.extend(values.iter().map(|value| [before, value.as_str(), after].concat()));
        }
    };
    wrap(&schema["items"], "[", "]");
    if schema["additionalProperties"].is_object() {
        wrap(&schema["additionalProperties"], r#"{"key":"#, "}");
    }
    for (name, property) in schema["properties"].as_object().into_iter().flatten() {
        let others = PREREQUISITES
            .iter()
            .filter(|(other, _)| other != name && is_needed(schema, other))
            .map(|(other, value)| format!(r#""{other}":{value},"#));
        let others = others.collect::<Vec<_>>().concat();
        wrap(property, &format!(r#"{{{others}"{name}":"#), "}");
    }
    found
}

/// Whether the object needs this field. Without `payload`, a job's newer fields aren't parsed.
fn is_needed(schema: &Value, field: &str) -> bool {
    let is_required = schema["required"].as_array().into_iter().flatten().any(|name| name == field);
    let is_listed = !schema["properties"][field].is_null();
    is_required || is_listed && ["payload", "work_id", "token", "node_id"].contains(&field)
}

fn assert_bounded(body: &str, context: &str, parse: impl FnOnce(&[u8])) {
    let used_bytes = allocation_counter::measure(|| parse(body.as_bytes())).bytes_max;
    let allowed_bytes = (3 * body.len() + FIXED_BYTES) as u64;
    assert!(used_bytes <= allowed_bytes, "{context}: {used_bytes} bytes for {}", body.len());
}

fn assert_bounded_in_every_field(value: &str) {
    let document: Value =
        serde_json::from_str(include_str!("../../../../docs/openapi.json")).unwrap();
    let schemas = &document["components"]["schemas"];
    let mut count = 0;
    let mut visited = BTreeSet::new();

    for (path, methods) in document["paths"].as_object().unwrap() {
        for operation in methods.as_object().unwrap().values() {
            let schema = &operation["requestBody"]["content"]["application/json"]["schema"];
            let Some(name) = name_of(schema) else { continue };
            // Some fields, such as `next`, exist only at the top of a body.
            visited.remove(name);
            let mut bodies = templates(schema, schemas, &mut visited);
            bodies.insert(HOLE.to_owned());

            for template in bodies {
                let context = format!("{path} {template}");
                let body = template.replace(HOLE, value);
                assert_bounded(&body, &context, |body| drop(parse(path, name, body)));
                count += 1;
            }
        }
    }
    assert!(count > 300, "only {count} fields were found");
}

fn list_of(item: &str) -> String {
    format!("[{}{item}]", format!("{item},").repeat(VALUE_BYTES / (item.len() + 1)))
}

fn object_with(field_count: usize) -> String {
    let fields: Vec<String> = (0..field_count).map(|index| format!(r#""{index:x}":"a""#)).collect();
    format!("{{{}}}", fields.join(","))
}

#[test]
fn a_list_of_objects_takes_little_memory_in_any_field() {
    assert_bounded_in_every_field(&list_of(r#"{"a":0}"#));
}

#[test]
fn a_list_of_numbers_takes_little_memory_in_any_field() {
    assert_bounded_in_every_field(&list_of("0"));
}

#[test]
fn a_list_of_strings_takes_little_memory_in_any_field() {
    assert_bounded_in_every_field(&list_of(r#""a""#));
}

#[test]
fn an_object_with_many_fields_takes_little_memory_in_any_field() {
    assert_bounded_in_every_field(&object_with(VALUE_BYTES / 10));
}

#[test]
fn a_long_string_takes_little_memory_in_any_field() {
    // An error that quotes this character takes six bytes for it.
    assert_bounded_in_every_field(&format!("\"{}\"", "\u{7f}".repeat(VALUE_BYTES)));
}

#[test]
fn a_long_number_takes_little_memory_in_any_field() {
    assert_bounded_in_every_field(&"1".repeat(VALUE_BYTES));
}

#[test]
fn an_object_with_too_many_fields_is_refused() {
    assert!(AddRequest::parse(object_with(PARTS_MAX).as_bytes()).is_ok());
    let error = AddRequest::parse(object_with(PARTS_MAX + 1).as_bytes()).unwrap_err();
    assert!(error.error.contains("at most 16384 fields"), "{}", error.error);
}

#[test]
fn a_batch_with_many_fields_in_all_is_read_item_by_item() {
    let body = format!(r#"{{"items":[{}]}}"#, vec![object_with(1000); 200].join(","));
    assert_bounded(&body, "add_batch", |body| {
        assert_eq!(AddBatchRequest::parse(body).unwrap().items.len(), 200);
    });
}

#[test]
fn an_error_does_not_repeat_a_long_unknown_name() {
    let body = format!(r#"{{"{}":1}}"#, "x".repeat(VALUE_BYTES));
    let error = OperationRequest::parse(body.as_bytes()).unwrap_err();
    assert!(serde_json::to_string(&error).unwrap().len() < 1000);
}

#[test]
fn a_report_that_is_mostly_damaged_is_not_repaired() {
    let body = format!(r#"{{"work_id":"j","token":1,"error":"{}"}}"#, "\0".repeat(1 << 20));
    assert_bounded(&body, "fail", |body| {
        assert_eq!(AndClaim::<FailRequest>::parse(body).unwrap_err().code, Code::InvalidJson);
    });
}
