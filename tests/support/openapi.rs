//! Reads the `OpenAPI` document with its choices in place, as releases before 0.6 wrote it.

use serde_json::{Value, json};

/// Undoes the rewriting of enums and choices for generators of clients. Returns any other JSON unchanged.
pub fn as_derived(mut document: Value) -> Value {
    let named = document["components"]["schemas"].clone();
    let schemas = document.pointer_mut("/components/schemas").and_then(Value::as_object_mut);
    for schema in
        schemas.into_iter().flat_map(|schema| schema.values_mut().filter_map(Value::as_object_mut))
    {
        if let Some(Value::Array(descriptions)) = schema.remove("x-enum-descriptions") {
            let values = schema.remove("enum").unwrap_or_default();
            let choice =
                |(at, value)| json!({"type": "string", "const": values[at], "description": value});
            schema.remove("type");
            schema.insert("oneOf".into(), descriptions.iter().enumerate().map(choice).collect());
        }
        let Some(Value::Object(choices)) = schema.remove("then") else { continue };
        for choice in choices.values().filter_map(Value::as_array).flatten() {
            let name = choice["$ref"].as_str().and_then(|path| path.rsplit('/').next());
            let of_choice = &name.map_or(choice, |name| &named[name])["properties"];
            if let Some(properties) = schema["properties"].as_object_mut() {
                properties.retain(|name, property| of_choice[name] != *property);
            }
        }
        schema.remove("if");
        schema.extend(choices);
    }
    document
}
