//! `GET /openapi.json`: the table of routes and the types of the wire, as `OpenAPI` 3.1.

use schemars::{
    Schema, SchemaGenerator, generate::SchemaSettings, transform::transform_subschemas,
};
use serde_json::{Map, Value, json};
use state::Scope;
use wire::{ApiError, Code};

use super::{events::EVENT_STREAM, routes};
use crate::http::{
    call::{Call, HOLD_MS_MAX, ResponseContent, Route, SchemaOf},
    reply::{Failure, Reply},
};

mod for_generators;

/// The name of the document's only security scheme.
const ACCESS_TOKEN: &str = "AccessToken";
/// The headers of responses.
const RESPONSE_HEADERS: [(&str, &str); 7] = [
    ("X-Queue-Node", "The node that responded."),
    ("X-Queue-Leader", "The leader's name; empty if the node knows no leader."),
    ("X-Queue-Cluster", "The generated id of the node's cluster; empty until it has joined one."),
    ("X-Queue-Rev", "The revision of the response."),
    ("X-Queue-Consistency", "`linearizable` or `stale`; only in successful JSON responses."),
    (
        "X-Queue-Version",
        "The version for `X-Queue-If-Version`; only in a read of one job, queue or schedule.",
    ),
    ("X-Request-Id", "The id that the request had, or a new id."),
];

pub(super) async fn openapi(call: Call) -> Result<Reply, Failure> {
    call.no_query()?;
    Ok(Reply::ok(&document()))
}

/// Builds the document.
pub(super) fn document() -> Value {
    let settings = SchemaSettings::draft2020_12().for_serialize().with(|settings| {
        settings.definitions_path = "/components/schemas".into();
        settings.meta_schema = None;
        settings.transforms = vec![Box::new(absent_is_not_null)];
    });
    let mut schemas = settings.into_generator();
    let (mut paths, mut tags) = (Map::new(), Vec::new());
    for (section, routes) in routes::table() {
        tags.push(json!({ "name": section }));
        for route in routes {
            let path = paths.entry(route.path).or_insert_with(|| json!({}));
            path[route.verb()] = operation(section, &route, &mut schemas);
        }
    }
    let failure = failure(&mut schemas);
    let mut document = json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Quorate",
            "version": env!("CARGO_PKG_VERSION"),
            "license": { "name": "Apache-2.0", "identifier": "Apache-2.0" },
            "description": "A Raft-replicated work queue. The server rejects unknown fields, unless a \
                description says otherwise. The node accepts calls under `/admin/`, `/cluster/` and `/tokens` and \
                every `POST` under `/election/` only from its own machine, or with a token for `admin` that the cluster keeps.",
        },
        "servers": [{ "url": "http://127.0.0.1:8770" }],
        "tags": tags,
        "paths": paths,
        "components": {
            "securitySchemes": { (ACCESS_TOKEN): {
                "type": "http",
                "scheme": "bearer",
                "description": "Required if the node has an access file, or the cluster is closed. Each operation names \
                    the scopes of which it requires one (`x-scopes`). `admin` includes all scopes, and `work` includes `read`. \
                    A token for some queues also requires `x-restricted-tokens`.",
            } },
            "parameters": request_headers(),
            "headers": response_headers(),
            "responses": { "Failure": failure },
            "schemas": schemas.take_definitions(true),
        },
    });
    for_generators::rewrite(&mut document);
    document
}

fn operation(section: &str, route: &Route, schemas: &mut SchemaGenerator) -> Value {
    let (success, description) = (success(route, schemas), "Success.");
    let responses = route.statuses.iter().map(|status| {
        let mut response = success.clone();
        response["description"] = description.into();
        (status.to_string(), response)
    });
    let mut responses: Map<String, Value> = responses.collect();
    responses.insert("default".to_owned(), json!({ "$ref": "#/components/responses/Failure" }));
    let scopes = route.scopes;
    let mut operation = json!({
        "operationId": operation_id(route),
        "summary": route.summary,
        "tags": [section],
        "parameters": parameters(route, schemas),
        "responses": responses,
        "security": security(scopes),
        "x-scopes": scopes,
        "x-restricted-tokens": route.allows_restricted_tokens(),
        "x-error-codes": route.errors,
    });
    if let Some(request) = route.request {
        let mut schema = request(schemas);
        absent_is_not_null(&mut schema);
        let content = json!({ "application/json": { "schema": schema } });
        operation["requestBody"] =
            json!({ "required": route.is_request_required, "content": content });
    }
    operation
}

/// A call needs a token, or nothing on a node without tokens. The token comes first, because generators of clients use the
/// first choice. It has the usual scope; `x-scopes` has all of which one is enough.
fn security(scopes: &[Scope]) -> Value {
    match scopes.first() {
        Some(usual) => json!([{ (ACCESS_TOKEN): [usual] }, {}]),
        None => json!([]),
    }
}

/// The operation's id, such as `post_work_add` or `get_work_get_work_id`. It is unique because verb and path
/// are.
fn operation_id(route: &Route) -> String {
    let words = route.path.split(|character: char| !character.is_ascii_alphanumeric());
    let words = words.filter(|word| !word.is_empty());
    [&*route.verb()].into_iter().chain(words).collect::<Vec<_>>().join("_")
}

fn success(route: &Route, schemas: &mut SchemaGenerator) -> Value {
    let content = match route.response {
        ResponseContent::Json(schema) => {
            json!({ "application/json": { "schema": schema(schemas) } })
        }
        ResponseContent::JsonOrCsv(schema) => {
            json!({ "application/json": { "schema": schema(schemas) }, "text/csv": {} })
        }
        ResponseContent::Events(schema) => json!({ (EVENT_STREAM): { "schema": schema(schemas) } }),
        ResponseContent::Other(media_type) => json!({ (media_type): {} }),
    };
    json!({ "headers": header_references(), "content": content })
}

fn parameters(route: &Route, schemas: &mut SchemaGenerator) -> Vec<Value> {
    let mut parameters = Vec::new();
    if let Some((name, schema)) = route.parameter_name().zip(route.path_parameter) {
        let schema = schema(schemas);
        parameters.push(json!({ "name": name, "in": "path", "required": true, "schema": schema }));
    }
    if let Some((schema, fields)) = &route.query {
        parameters.extend(query_parameters(*schema, fields, schemas));
    }
    let headers = [
        ("HoldMs", true),
        ("RequestId", true),
        ("IdempotencyKey", route.takes_idempotency_key),
        ("IfVersion", route.takes_precondition),
    ];
    let headers = headers.iter().filter(|(_, is_taken)| *is_taken);
    parameters.extend(
        headers.map(|(name, _)| json!({ "$ref": format!("#/components/parameters/{name}") })),
    );
    parameters
}

/// Describes fields of a type as query parameters. Lists are comma-separated or repeated.
fn query_parameters(
    schema: SchemaOf,
    fields: &[&str],
    schemas: &mut SchemaGenerator,
) -> Vec<Value> {
    let reference = schema(schemas);
    let name =
        reference.get("$ref").and_then(Value::as_str).and_then(|path| path.rsplit('/').next());
    let definition = name.and_then(|name| schemas.definitions().get(name)).cloned();
    let definition = definition.expect("a query's type is a struct, and so has a definition");
    let parameter = |&field: &&str| {
        let mut schema = definition["properties"][field].clone();
        without_null(&mut schema);
        let schema = schema.as_object_mut().expect("the table names fields of the type");
        let description = schema.remove("description");
        json!({ "name": field, "in": "query", "schema": schema, "description": description })
    };
    fields.iter().map(parameter).collect()
}

fn request_headers() -> Value {
    json!({
        "HoldMs": {
            "name": "X-Queue-Hold-Ms", "in": "header",
            "description": "How long the request may wait for a leader, in ms. Default: the server's `hold_ms`.",
            "schema": { "type": "integer", "minimum": 0, "maximum": HOLD_MS_MAX },
        },
        "RequestId": {
            "name": "X-Request-Id", "in": "header",
            "description": "An id that the response echoes: 1 to 128 visible ASCII characters.",
            "schema": { "type": "string", "minLength": 1, "maxLength": 128 },
        },
        "IdempotencyKey": {
            "name": "Idempotency-Key", "in": "header",
            "description": "Makes the request safe to retry if its body has no key for that. Quotes around the key don't matter.",
            "schema": { "$ref": "#/components/schemas/RequestId" },
        },
        "IfVersion": {
            "name": "X-Queue-If-Version", "in": "header",
            "description": "Applies the request only if its job, queue or schedule still has this `X-Queue-Version`. `none`: only if it doesn't exist.",
            "schema": { "type": "string", "pattern": "^([0-9a-f]{16}|none)$" },
        },
    })
}

fn response_headers() -> Value {
    let header = |(name, description): (&str, &str)| {
        let header = json!({ "description": description, "schema": { "type": "string" } });
        (name.to_owned(), header)
    };
    RESPONSE_HEADERS.into_iter().map(header).collect::<Map<_, _>>().into()
}

fn header_references() -> Value {
    let reference = |(name, _): (&str, &str)| {
        (name.to_owned(), json!({ "$ref": format!("#/components/headers/{name}") }))
    };
    RESPONSE_HEADERS.into_iter().map(reference).collect::<Map<_, _>>().into()
}

/// Describes the response that all errors share.
fn failure(schemas: &mut SchemaGenerator) -> Value {
    let schema = schemas.subschema_for::<ApiError>();
    let codes = Code::ALL
        .iter()
        .map(|code| format!("\n- {} `{code}`: {}", code.http_status(), code.when()));
    let retry_after = json!({
        "description": "When to retry, in whole seconds; `details.retry_after_ms` is exact.",
        "schema": { "type": "integer", "minimum": 1 },
    });
    let mut headers = header_references();
    headers["Retry-After"] = retry_after;
    json!({
        "description": format!("Failure. The possible HTTP statuses and codes:{}", codes.collect::<String>()),
        "headers": headers,
        "content": { "application/json": { "schema": schema } },
    })
}

/// Removes `null` from the types of optional fields. In a request `null` means the same as an absent field,
/// and responses never contain it.
fn absent_is_not_null(schema: &mut Schema) {
    transform_subschemas(&mut absent_is_not_null, schema);
    let required = schema.get("required").cloned().unwrap_or_default();
    let is_required = |name: &str| {
        required.as_array().is_some_and(|names| names.iter().any(|required| required == name))
    };
    let Some(Value::Object(properties)) = schema.get_mut("properties") else { return };
    for (_, property) in properties.iter_mut().filter(|(name, _)| !is_required(name)) {
        without_null(property);
    }
}

fn without_null(schema: &mut Value) {
    let Some(schema) = schema.as_object_mut() else { return };
    if let Some(Value::Array(types)) = schema.get_mut("type") {
        types.retain(|name| name != "null");
        if let [only] = types.as_slice() {
            let only = only.clone();
            schema.insert("type".to_owned(), only);
        }
    }
    if let Some(Value::Array(choices)) = schema.get_mut("anyOf") {
        choices.retain(|choice| choice != &json!({ "type": "null" }));
        if let [Value::Object(only)] = choices.as_slice() {
            let only = only.clone();
            schema.remove("anyOf");
            schema.extend(only);
        }
    }
}
