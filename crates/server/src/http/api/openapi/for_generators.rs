//! Rewrites the derived schemas that generators of clients misread. They still accept the same values.

use serde_json::{Map, Value, json};

type Fields = Map<String, Value>;

/// Rewrites all schemas of an `OpenAPI` document.
pub(super) fn rewrite(document: &mut Value) {
    let named = document["components"]["schemas"].clone();
    rewrite_within(document, &named);
}

fn rewrite_within(value: &mut Value, named: &Value) {
    if let Value::Object(schema) = value {
        widen_integer(schema);
        list_values(schema);
        merge_choices(schema, named);
    }
    match value {
        Value::Object(fields) => fields.values_mut().for_each(|value| rewrite_within(value, named)),
        Value::Array(items) => items.iter_mut().for_each(|item| rewrite_within(item, named)),
        _ => {}
    }
}

/// Generators make 32 bits of an integer with an unsigned format or without one. Times and tokens don't fit.
fn widen_integer(schema: &mut Fields) {
    let is_integer = match schema.get("type") {
        Some(Value::Array(types)) => types.contains(&json!("integer")),
        other => other == Some(&json!("integer")),
    };
    if is_integer {
        schema.insert("format".to_owned(), json!("int64"));
    }
}

/// Generators make a type of each constant in `oneOf`, and then can't tell which one a string has.
fn list_values(schema: &mut Fields) {
    let Some(Value::Array(choices)) = schema.get("oneOf") else { return };
    if choices.iter().all(|choice| choice["const"].is_string()) {
        let of_each = |key: &str| choices.iter().map(|choice| choice[key].clone()).collect();
        let (values, descriptions) = (of_each("const"), of_each("description"));
        schema.remove("oneOf");
        schema.insert("type".to_owned(), json!("string"));
        schema.insert("enum".to_owned(), values);
        schema.insert("x-enum-descriptions".to_owned(), descriptions);
    }
}

/// Generators drop the fields of an object that also has choices. So the object gets the fields of its choices, and the choices
/// move into a condition, which only validators read.
fn merge_choices(schema: &mut Fields, named: &Value) {
    let key = if schema.contains_key("oneOf") { "oneOf" } else { "anyOf" };
    let Some(Value::Object(mut properties)) = schema.get("properties").cloned() else { return };
    let Some(choices) = schema.remove(key) else { return };
    for choice in choices.as_array().into_iter().flatten() {
        let name = choice["$ref"].as_str().and_then(|path| path.rsplit('/').next());
        let choice = name.map_or(choice, |name| &named[name]);
        for (name, property) in choice["properties"].as_object().into_iter().flatten() {
            properties.entry(name).or_insert_with(|| property.clone());
        }
    }
    schema.insert("properties".to_owned(), properties.into());
    schema.insert("if".to_owned(), json!({ "type": "object" }));
    schema.insert("then".to_owned(), json!({ (key): choices }));
}
