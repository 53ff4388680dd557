//! The `OpenAPI` document matches the server: the committed copy is current, all routes are documented and respond, and
//! the schemas of requests match the parsers.

use std::{collections::BTreeSet, fs, path::Path};

use serde_json::{Map, Value, json};

use crate::support::TestNode;

/// The routes of the contract, and of the dashboard.
const ROUTES: &[&str] = &[
    "POST /work/add",
    "POST /work/add_batch",
    "POST /work/claim",
    "POST /work/claim_batch",
    "POST /work/start",
    "POST /work/heartbeat",
    "POST /work/complete",
    "POST /work/complete_batch",
    "POST /work/fail",
    "POST /work/release",
    "GET /work/saved/{work_id}",
    "POST /work/proceed",
    "POST /work/save",
    "POST /work/wait",
    "POST /work/send",
    "POST /work/wake",
    "POST /work/restart",
    "POST /work/children",
    "GET /work/children/{work_id}",
    "POST /work/announce",
    "POST /work/logs",
    "GET /work/logs/{work_id}",
    "DELETE /work/logs/{work_id}",
    "POST /work/cancel",
    "GET /work/get/{work_id}",
    "GET /work/status",
    "GET /rates",
    "GET /usage",
    "GET /work/for-node/{node_id}",
    "GET /work/list",
    "GET /work/history",
    "POST /work/retry",
    "POST /work/discard",
    "GET /work/count",
    "GET /work/errors",
    "POST /work/change",
    "POST /work/bulk",
    "GET /schedules",
    "GET /schedules/{name}",
    "PUT /schedules/{name}",
    "DELETE /schedules/{name}",
    "POST /schedules/{name}/pause",
    "POST /schedules/{name}/resume",
    "POST /schedules/{name}/run",
    "GET /dead-letters",
    "PUT /dead-letters",
    "GET /retention",
    "PUT /retention",
    "GET /work/why/{work_id}",
    "GET /queues/{name}/why",
    "GET /queues/{name}/shares",
    "GET /queues",
    "GET /queues/{name}",
    "PUT /queues/{name}",
    "DELETE /queues/{name}",
    "POST /queues/{name}/pause",
    "POST /queues/{name}/resume",
    "POST /queues/{name}/purge",
    "GET /workers",
    "GET /workers/{node_id}",
    "POST /workers/{node_id}/drain",
    "POST /workers/{node_id}/resume",
    "GET /ca",
    "GET /health",
    "GET /ready",
    "GET /status",
    "GET /election/status",
    "GET /lease/status",
    "GET /peers",
    "GET /gossip/peers",
    "GET /gossip/keys",
    "GET /aws-key",
    "GET /events",
    "GET /metrics",
    "GET /openapi.json",
    "GET /",
    "GET /dashboard.css",
    "GET /dashboard.js",
    "POST /cluster/add",
    "POST /cluster/remove",
    "POST /cluster/replace",
    "POST /cluster/close",
    "POST /cluster/open",
    "POST /election/transfer",
    "POST /election/start",
    "GET /audit",
    "GET /tokens",
    "POST /tokens",
    "DELETE /tokens/{name}",
    "POST /admin/shutdown",
    "GET /admin/config",
    "POST /admin/config",
    "POST /admin/reload",
    "POST /admin/snapshot",
    "POST /admin/compact",
    "GET /admin/backup",
    "POST /admin/backup/confirm",
];

async fn document(site: &TestNode) -> Value {
    test_support::as_derived(site.get("/openapi.json").await.json())
}

/// The operations by call, such as `POST /work/add`.
fn operations(document: &Value) -> Vec<(String, &Value)> {
    let paths = document["paths"].as_object().unwrap();
    let operations = paths.iter().flat_map(|(path, operations)| {
        let operations = operations.as_object().unwrap();
        operations
            .iter()
            .map(move |(verb, operation)| (format!("{} {path}", verb.to_uppercase()), operation))
    });
    operations.collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_committed_document_is_what_the_server_returns() {
    let site = TestNode::start().await;
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/openapi.json");
    let served = site.get("/openapi.json").await.json();
    let served = serde_json::to_string_pretty(&served).unwrap() + "\n";
    if std::env::var_os("UPDATE").is_some() {
        fs::write(&path, &served).unwrap();
    }
    let committed = fs::read_to_string(&path).unwrap();
    let first = committed.lines().zip(served.lines()).find(|(was, is)| was != is);
    assert!(
        committed == served,
        "docs/openapi.json is not what the server says ({first:?}); accept the change with \
         `UPDATE=1 cargo test --test http openapi`, and look at it"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn every_route_of_the_contract_is_in_the_document() {
    let site = TestNode::start().await;
    let document = document(&site).await;
    let documented: BTreeSet<String> =
        operations(&document).into_iter().map(|(call, _)| call).collect();
    let expected: BTreeSet<String> = ROUTES.iter().map(ToString::to_string).collect();
    assert_eq!(documented, expected, "the document has exactly the routes of the contract");
}

#[tokio::test(flavor = "multi_thread")]
async fn every_documented_route_responds() {
    let site = TestNode::start().await;
    let document = document(&site).await;
    for (call, _) in operations(&document) {
        let (verb, path) = call.split_once(' ').unwrap();
        let path = path.replace(['{', '}'], "");
        // Every call checks this header first. So this error shows that the route exists, and nothing happens.
        let reply = site.send(verb, &path, &[("X-Queue-Hold-Ms", "soon")], b"").await;
        let details = reply.failed(400, "invalid_argument");
        assert_eq!(details["field"], "X-Queue-Hold-Ms", "{call}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_document_is_well_formed() {
    let site = TestNode::start().await;
    let document = document(&site).await;
    assert_eq!(document["openapi"], "3.1.0");
    assert_references_resolve(&document, &document);
    let mut ids = BTreeSet::new();
    for (call, operation) in operations(&document) {
        assert!(ids.insert(operation["operationId"].as_str().unwrap()), "{call}: its id is taken");
        assert!(operation["summary"].as_str().unwrap().ends_with('.'), "{call}: no sentence");
        for (status, response) in operation["responses"].as_object().unwrap() {
            let is_described = response["description"].is_string() || response["$ref"].is_string();
            assert!(is_described, "{call} {status}");
        }
        let parameters = operation["parameters"].as_array().unwrap();
        let in_path = parameters.iter().filter(|parameter| parameter["in"] == "path");
        let named: Vec<_> = in_path.map(|parameter| parameter["name"].as_str().unwrap()).collect();
        let braced: Vec<_> =
            call.split('{').skip(1).filter_map(|rest| Some(rest.split_once('}')?.0)).collect();
        assert_eq!(named, braced, "{call}");
        let headers = parameters.iter().filter_map(|parameter| parameter["$ref"].as_str());
        let security = operation["security"].as_array().unwrap();
        let scheme = security.first().and_then(|first| first.as_object()?.keys().next().cloned());
        let is_open = ["GET /health", "GET /ready", "GET /ca", "GET /"].contains(&call.as_str())
            || call.starts_with("GET /dashboard.");
        let declared =
            scheme.map(|name| &document["components"]["securitySchemes"][name]["scheme"]);
        assert_eq!(declared, (!is_open).then_some(&json!("bearer")), "{call}");
        let takes_a_key = headers.into_iter().any(|header| header.ends_with("/IdempotencyKey"));
        assert!(!takes_a_key || !call.starts_with("GET"), "{call} takes a key and writes nothing");
    }
    let codes = document["components"]["schemas"]["Code"]["oneOf"].as_array().unwrap();
    assert_eq!(codes.len(), wire::Code::ALL.len());
}

fn assert_references_resolve(value: &Value, document: &Value) {
    match value {
        Value::Object(fields) => {
            if let Some(reference) = fields.get("$ref") {
                resolved(reference, document);
            }
            for value in fields.values() {
                assert_references_resolve(value, document);
            }
        }
        Value::Array(items) => {
            for item in items {
                assert_references_resolve(item, document);
            }
        }
        _ => {}
    }
}

fn resolved<'document>(reference: &Value, document: &'document Value) -> &'document Value {
    let pointer = reference.as_str().and_then(|text| text.strip_prefix('#')).unwrap();
    document.pointer(pointer).unwrap_or_else(|| panic!("{reference} leads nowhere"))
}

/// The parsers of requests are written by hand, and the schemas are derived. This test compares them: required fields
/// must be required, and all documented fields must be accepted.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn the_schemas_of_requests_are_what_the_server_reads() {
    let site = TestNode::start().await;
    let document = document(&site).await;
    for (call, operation) in operations(&document) {
        let schema = &operation["requestBody"]["content"]["application/json"]["schema"];
        if schema.is_null() {
            continue;
        }
        let (verb, path) = call.split_once(' ').unwrap();
        let path = &path.replace(['{', '}'], "");
        let schema = resolved(&schema["$ref"], &document);
        let least = least_of(schema, &document);
        for name in least.as_object().unwrap().keys() {
            let mut body = least.clone();
            body.as_object_mut().unwrap().remove(name);
            let reply = site.send(verb, path, &[], body.to_string().as_bytes()).await;
            // A heartbeat without `items` is the short form with a single lease, which requires that lease's fields.
            let field = if name == "items" && path == "/work/heartbeat" { "work_id" } else { name };
            assert_eq!(reply.failed(400, "invalid_argument")["field"], field, "{call} {name}");
        }
        let other_choices = schema["oneOf"].as_array().into_iter().flatten().skip(1);
        let other_choices: Vec<&Value> =
            other_choices.map(|other_choices| &other_choices["required"][0]).collect();
        for (name, schema) in schema["properties"].as_object().unwrap() {
            let is_of_batches = (path.as_str(), name.as_str()) == ("/work/claim", "max");
            if is_of_batches || other_choices.contains(&&json!(name)) {
                continue;
            }
            let mut body = least.clone();
            body[name] = least_of(schema, &document);
            // These fields depend on others.
            match (path.as_str(), name.as_str()) {
                ("/queues/name", "dead_letters_after") => body["dead_letters_to"] = json!("dead"),
                ("/queues/name", "rate_period_ms") => body["rate"] = json!(1),
                ("/queues/name", "max_attempts") => body["max_age_ms"] = Value::Null,
                ("/work/children", "name") => body["token"] = json!(1),
                ("/work/children", "items") => body["total"] = json!(1),
                ("/work/proceed", _) => {
                    body["caught_up"] = json!(true);
                    body["step"] = if name == "wait" { Value::Null } else { json!("a") };
                }
                ("/work/save", "error") => {
                    (body["workflow"], body["value"]) = (json!(true), Value::Null);
                }
                ("/work/wait", "topics" | "wake_in_ms") => {
                    (body["workflow"], body["topics"]) = (json!(true), json!(["t"]));
                }
                _ => {}
            }
            let reply = site.send(verb, path, &[], body.to_string().as_bytes()).await;
            assert_ne!(reply.status, 400, "{call} {body}: {reply:?}");
        }
    }
}

/// A minimal value for a schema. Uses the first of several choices.
fn least_of(schema: &Value, document: &Value) -> Value {
    if let Some(only) = schema.get("const") {
        return only.clone();
    }
    if let Some(minimum) = schema.get("minimum") {
        return minimum.clone();
    }
    if let Some(reference) = schema.get("$ref") {
        return least_of(resolved(reference, document), document);
    }
    if let Some(first) = schema.pointer("/enum/0").or(schema.pointer("/examples/0")) {
        return first.clone();
    }
    let first_choice = schema.pointer("/oneOf/0").or(schema.pointer("/anyOf/0"));
    let is_whole =
        |first: &&Value| schema["properties"].is_null() || !first["properties"].is_null();
    if let Some(first) = first_choice.filter(is_whole) {
        let mut least = least_of(first, document);
        for name in schema["required"].as_array().into_iter().flatten().filter_map(Value::as_str) {
            least[name] = least_of(&schema["properties"][name], document);
        }
        return least;
    }
    let kind = schema.pointer("/type/0").unwrap_or(&schema["type"]);
    match kind.as_str() {
        None => json!({}),
        Some("boolean") => json!(false),
        Some("integer" | "number") => json!(1),
        Some("string") => json!("a"),
        Some("array") if schema["minItems"] == 1 => json!([least_of(&schema["items"], document)]),
        Some("array") => json!([]),
        Some("object") => {
            let of_choice = first_choice.and_then(|choice| choice["required"].as_array());
            let required = schema["required"].as_array().into_iter().chain(of_choice).flatten();
            let field = |name: &Value| {
                let name = name.as_str().unwrap();
                (name.to_owned(), least_of(&schema["properties"][name], document))
            };
            required.map(field).collect::<Map<_, _>>().into()
        }
        Some(other) => panic!("a new kind of schema: {other}"),
    }
}
