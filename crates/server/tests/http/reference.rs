//! Generates `docs/reference.md` from the server's `OpenAPI` document: `UPDATE=1 cargo test --test http reference`.
//!
//! The page decides the order of the calls and of their fields, and new ones come last. Text after `<!-- notes -->` is
//! written by hand.

use std::{collections::BTreeSet, fmt::Write as _, fs, path::Path};

use serde_json::{Value, json};

use crate::support::TestNode;

const NOTES: &str = "<!-- notes -->\n";
/// Fields of many calls, which the top of the page describes.
const COMMON: [&str; 4] = ["consistency", "duplicate", "request_id", "rev"];
/// Enums whose values get a table of their own.
const LONG_LISTS: [&str; 2] = ["EventType", "WhyCode"];

#[tokio::test(flavor = "multi_thread")]
async fn the_reference_is_made_from_the_document() {
    let document = TestNode::start().await.get("/openapi.json").await.json();
    let document = test_support::as_derived(document);
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference.md");
    let committed = fs::read_to_string(&path).unwrap();
    // A new field can change the order of the fields after it, so the second pass settles it.
    let first = Reference::new(&document).written(&committed);
    let written = Reference::new(&document).written(&first);
    if std::env::var_os("UPDATE").is_some() {
        fs::write(&path, &written).unwrap();
        return;
    }
    let first = committed.lines().zip(written.lines()).find(|(was, is)| was != is);
    assert!(
        committed == written,
        "docs/reference.md is not what the document says ({first:?}); accept the change with \
         `UPDATE=1 cargo test --test http reference`, and look at it"
    );
}

/// The page while it is being written.
struct Reference<'document> {
    document: &'document Value,
    /// The tables so far, with their calls.
    tables: Vec<(String, Vec<String>)>,
}

/// A field in the document.
struct Field {
    name: String,
    schema: Value,
    /// What the request must have: empty, `required`, or one of several fields.
    required: String,
}

impl<'document> Reference<'document> {
    fn new(document: &'document Value) -> Self {
        Self { document, tables: Vec::new() }
    }

    fn written(mut self, page: &str) -> String {
        let mut sections = page.split("\n### `");
        let mut written = sections.next().unwrap().to_owned();
        let paths = self.document["paths"].as_object().unwrap().iter();
        let calls = paths.flat_map(|(path, operations)| {
            let verbs = operations.as_object().unwrap().keys();
            verbs.map(move |verb| format!("{} {path}", verb.to_uppercase()))
        });
        let mut missing: BTreeSet<String> = calls.collect();
        for section in sections {
            let (call, text) = section.split_once('`').unwrap();
            // Removes calls that no longer exist.
            if !missing.remove(call) {
                continue;
            }
            let (generated, notes) = text.split_once(NOTES).unwrap_or((text, ""));
            write!(written, "\n### `{call}`\n\n{}", self.described(call, generated)).unwrap();
            if notes.is_empty() {
                // The introduction of the page's next part follows the last call of the previous part.
                let next = generated.find("\n## ").map_or("", |at| &generated[at..]);
                written.push_str(next);
            } else {
                write!(written, "\n{NOTES}{notes}").unwrap();
            }
        }
        for call in missing {
            write!(written, "\n### `{call}`\n\n{}", self.described(&call, "")).unwrap();
        }
        written
    }

    /// The generated part of a call's section. `before` is the old text, which decides the order of the fields.
    fn described(&mut self, call: &str, before: &str) -> String {
        let (verb, path) = call.split_once(' ').unwrap();
        let operation = &self.document["paths"][path][verb.to_lowercase()];
        let (request, response) = before.split_once("**Response**").unwrap_or((before, before));
        let [request, response] = [request, response]
            .map(|rows| rows.lines().filter_map(|row| row.split('`').nth(1)).collect::<Vec<_>>());
        let mut text = format!("{}\n", operation["summary"].as_str().unwrap());
        let fields = fields_of_request(call, operation, self.document);
        let common = fields.iter().filter(|field| COMMON.contains(&field.name.as_str()));
        let common: Vec<String> = common.map(|field| format!("`{}`", field.name)).collect();
        let scopes = operation["x-scopes"].as_array().into_iter().flatten();
        let scopes: Vec<String> = scopes.map(|scope| format!("`{}`", string(scope))).collect();
        let access = if scopes.is_empty() { "everyone".to_owned() } else { scopes.join(" or ") };
        let is_confined = operation["x-restricted-tokens"] == true;
        let access = if is_confined { access } else { format!("{access}, for all queues") };
        let errors = operation["x-error-codes"].as_array().into_iter().flatten();
        let errors: Vec<String> = errors.map(|code| format!("`{}`", string(code))).collect();
        let facts =
            [("Access", access), ("Also takes", common.join(", ")), ("Errors", errors.join(", "))];
        let facts = facts.iter().filter(|(_, fact)| !fact.is_empty());
        let facts: Vec<String> = facts.map(|(name, fact)| format!("{name}: {fact}")).collect();
        write!(text, "\n{}.\n", facts.join(" · ")).unwrap();
        self.table(call, "Request", fields, true, &request, &mut text);
        let success = operation["responses"].as_object().unwrap().values().next().unwrap();
        for (media_type, content) in success["content"].as_object().unwrap() {
            if content["schema"].is_object() {
                let fields = fields_of_type(&content["schema"], self.document);
                self.table(call, "Response", fields, false, &response, &mut text);
            } else if path != "/openapi.json" {
                write!(text, "\nResponse: `{media_type}`.\n").unwrap();
            }
        }
        text
    }

    /// Writes a table of fields, followed by the tables of nested objects.
    fn table(
        &mut self,
        call: &str,
        title: &str,
        mut fields: Vec<Field>,
        is_request: bool,
        order: &[&str],
        text: &mut String,
    ) {
        fields.retain(|field| !COMMON.contains(&field.name.as_str()));
        fields.sort_by_key(|field| {
            order.iter().position(|name| *name == field.name).unwrap_or(usize::MAX)
        });
        let rows: Vec<String> =
            fields.iter().map(|field| field.row(is_request, self.document)).collect();
        if rows.is_empty() {
            return;
        }
        let shared = |(_, earlier): &&(String, Vec<String>)| {
            let missing = earlier.iter().filter(|row| !rows.contains(row)).count();
            let common = earlier.len() - missing;
            missing == 0 && common > 1 || missing < 3 && common > 7
        };
        let earlier = self.tables.iter().filter(shared).max_by_key(|(_, rows)| rows.len());
        let mut own = rows.clone();
        if let Some((other, earlier)) = earlier {
            own.retain(|row| !earlier.contains(row));
            let missing = earlier.iter().filter(|row| !rows.contains(row));
            let missing: Vec<_> = missing.map(|row| format!("`{}`", name_in(row))).collect();
            let link = if other == call {
                "as above".to_owned()
            } else {
                format!("as in [`{other}`](#{})", anchor(other))
            };
            let without = if missing.is_empty() {
                String::new()
            } else {
                format!(" without {}", missing.join(", "))
            };
            let and = if own.is_empty() { "." } else { ", and:" };
            write!(text, "\n**{title}**: {link}{without}{and}\n").unwrap();
        } else {
            write!(text, "\n**{title}**\n").unwrap();
        }
        if !own.is_empty() {
            let head = if is_request {
                "| field | type | default | range | meaning |\n|---|---|---|---|---|"
            } else {
                "| field | type | meaning |\n|---|---|---|"
            };
            write!(text, "\n{head}\n{}\n", own.join("\n")).unwrap();
        }
        let is_own = |field: &&Field| own.iter().any(|row| name_in(row) == field.name);
        let nested: Vec<_> = fields
            .iter()
            .filter(is_own)
            .map(|field| (field.name.clone(), field.schema.clone()))
            .collect();
        if !own.is_empty() {
            self.tables.push((call.to_owned(), rows));
        }
        for (name, schema) in nested {
            let values = values_of(&schema, self.document);
            if !values.is_empty() {
                write!(text, "\n| `{name}` | meaning |\n|---|---|\n{values}").unwrap();
            }
            let (title, schema) = match &resolved(&schema, self.document)["items"] {
                Value::Null => (format!("`{name}`"), schema),
                item => (format!("Each of `{name}`"), item.clone()),
            };
            let fields = fields_of_type(&schema, self.document);
            // Counts by state have no descriptions.
            if fields.iter().all(|field| field.schema["description"].is_string()) {
                self.table(call, &title, fields, is_request, order, text);
            }
        }
    }
}

impl Field {
    fn row(&self, is_request: bool, document: &Value) -> String {
        let (name, (sentence, default)) = (&self.name, sentence(&self.schema));
        let (kind, range) = kind_and_range(&self.schema, document);
        if is_request {
            let default = if self.required.is_empty() { &default } else { &self.required };
            format!("| `{name}` | {kind} | {default} | {range} | {sentence} |")
        } else {
            let values =
                if range.starts_with('`') { format!(" One of {range}.") } else { String::new() };
            format!("| `{name}` | {kind} | {sentence}{values} |")
        }
    }
}

fn name_in(row: &str) -> &str {
    row.split('`').nth(1).unwrap()
}

/// A heading's anchor on GitHub.
fn anchor(heading: &str) -> String {
    let heading = heading.to_lowercase().replace(' ', "-");
    heading.chars().filter(|c| c.is_alphanumeric() || ['-', '_'].contains(c)).collect()
}

fn fields_of_request(call: &str, operation: &Value, document: &Value) -> Vec<Field> {
    let body = &operation["requestBody"]["content"]["application/json"]["schema"];
    let mut fields = fields_of_type(body, document);
    for parameter in operation["parameters"].as_array().unwrap() {
        let name = string(&parameter["name"]);
        if parameter["in"] != "query" || fields.iter().any(|field| field.name == name) {
            continue;
        }
        let mut schema = parameter["schema"].clone();
        schema["description"] = parameter["description"].clone();
        fields.push(Field { name, schema, required: String::new() });
    }
    // Only `claim_batch` has this field, although both claims share a type.
    fields.retain(|field| (call, field.name.as_str()) != ("POST /work/claim", "max"));
    fields
}

fn fields_of_type(schema: &Value, document: &Value) -> Vec<Field> {
    let schema = resolved(schema, document);
    let required = schema["required"].as_array().into_iter().flatten();
    let required: Vec<&str> = required.filter_map(Value::as_str).collect();
    let field = |(name, schema): (&String, &Value)| {
        let required = if required.contains(&name.as_str()) { "required" } else { "" };
        Field { name: name.clone(), schema: schema.clone(), required: required.to_owned() }
    };
    let mut fields: Vec<Field> =
        schema["properties"].as_object().into_iter().flatten().map(field).collect();
    let choices = schema["anyOf"].as_array().into_iter().flatten();
    // Skips the fields of errors, which are in docs/errors.md.
    let choices = choices.filter(|choice| !string(&choice["$ref"]).ends_with("/ApiError"));
    let choices: Vec<Vec<Field>> = choices.map(|choice| fields_of_type(choice, document)).collect();
    let needed = choices.iter().flatten().filter(|field| !field.required.is_empty());
    let needed: Vec<_> = needed.map(|field| format!("`{}`", field.name)).collect();
    for mut field in choices.into_iter().flatten() {
        if !field.required.is_empty() {
            field.required = format!("{} is required", needed.join(" or "));
        }
        if !fields.iter().any(|known| known.name == field.name) {
            fields.push(field);
        }
    }
    fields
}

/// The rows of a long list of values.
fn values_of(schema: &Value, document: &Value) -> String {
    let name = string(&schema["$ref"]);
    let is_long = LONG_LISTS.iter().any(|long| name.ends_with(&format!("/{long}")));
    let values = resolved(schema, document)["oneOf"].as_array().cloned().unwrap_or_default();
    let mut rows = String::new();
    for value in values.iter().filter(|_| is_long) {
        writeln!(rows, "| `{}` | {} |", string(&value["const"]), sentence(value).0).unwrap();
    }
    rows
}

/// Splits a description into its text and its default.
fn sentence(schema: &Value) -> (String, String) {
    let description = string(&schema["description"]).replace('\n', " ");
    assert!(description.ends_with('.'), "no sentence: {schema}");
    match description.rsplit_once(" Default: ") {
        Some((sentence, default)) => {
            (sentence.to_owned(), default.strip_suffix('.').unwrap().to_owned())
        }
        None => (description, String::new()),
    }
}

/// The type and the range of a field, for people.
fn kind_and_range(schema: &Value, document: &Value) -> (String, String) {
    let name = string(&schema["$ref"]).rsplit('/').next().unwrap().to_owned();
    let merged = resolved(schema, document);
    let choices = merged["oneOf"].as_array().or(merged["anyOf"].as_array());
    if let Some([first, second]) = choices.map(Vec::as_slice)
        && second["type"] == "null"
    {
        let mut inner = merged.clone();
        let inner = inner.as_object_mut().unwrap();
        inner.retain(|key, _| key != "oneOf" && key != "anyOf");
        let mut first = first.clone();
        first.as_object_mut().unwrap().extend(inner.clone());
        let (kind, range) = kind_and_range(&first, document);
        return (format!("{kind} or `null`"), range);
    }
    if name == "JobState" {
        return ("state".to_owned(), String::new());
    }
    let choices = choices.into_iter().flatten();
    let choices =
        choices.filter_map(|choice| choice["const"].as_str().map(str::to_owned)).collect();
    let choices: Vec<String> =
        merged["enum"].as_array().map_or(choices, |names| names.iter().map(string).collect());
    if !choices.is_empty() {
        let choices: Vec<_> = choices.iter().map(|choice| format!("`{choice}`")).collect();
        let is_short = choices.len() <= 6;
        return ("text".to_owned(), if is_short { choices.join(", ") } else { String::new() });
    }
    let bounds = [&merged["minimum"], &merged["maximum"]];
    let types = merged["type"].as_array().cloned().unwrap_or_else(|| vec![merged["type"].clone()]);
    let or_null = if types.contains(&json!("null")) { " or `null`" } else { "" };
    let (kind, range) = match types[0].as_str() {
        _ if name == "DurationMs" => ("duration".to_owned(), range(bounds, duration)),
        None if merged["anyOf"].is_array() => ("object".to_owned(), String::new()),
        None => ("any JSON".to_owned(), String::new()),
        Some("integer" | "number") => ("number".to_owned(), range(bounds, number)),
        Some("boolean") => ("boolean".to_owned(), String::new()),
        Some("string") => match merged["pattern"].as_str() {
            Some(_) if merged["maxLength"].is_number() => (
                "text".to_owned(),
                format!("up to {} bytes, without control characters", merged["maxLength"]),
            ),
            Some(pattern) => {
                let kind = if pattern.contains(':') { "id" } else { "name" };
                let most = pattern.rsplit(['{', ',', '}']).nth(1).unwrap();
                (kind.to_owned(), format!("up to {most} characters"))
            }
            None => ("text".to_owned(), String::new()),
        },
        Some("array") => {
            let (kind, _) = kind_and_range(&merged["items"], document);
            let most = merged["maxItems"].as_u64();
            let items = match kind.strip_prefix("list of ") {
                Some(inner) => format!("lists of {inner}"),
                None if kind == "state" => kind,
                None => format!("{kind}s"),
            };
            (
                format!("list of {items}"),
                most.map(|most| format!("up to {most}")).unwrap_or_default(),
            )
        }
        Some("object") => ("object".to_owned(), String::new()),
        Some(other) => panic!("a new type: {other}"),
    };
    (kind + or_null, range)
}

fn range([least, most]: [&Value; 2], show: impl Fn(u64) -> String) -> String {
    match (least.as_u64().unwrap_or_default(), most.as_u64().unwrap_or(u64::MAX)) {
        (0, u64::MAX) => String::new(),
        (0, most) if most > 1000 => format!("up to {}", show(most)),
        (least, u64::MAX) => format!("from {}", show(least)),
        (least, most) => format!("{} to {}", show(least), show(most)),
    }
}

fn number(number: u64) -> String {
    if number == (1 << 53) - 1 { "2^53 - 1".to_owned() } else { number.to_string() }
}

fn duration(ms: u64) -> String {
    // Limits count years with or without leap days.
    let year = if ms.is_multiple_of(8766 * 3_600_000) { 8766 } else { 8760 } * 3_600_000;
    let units = [(year, "years"), (3_600_000, "h"), (60_000, "min"), (1000, "s")];
    let unit = units.iter().find(|(unit, _)| ms != 0 && ms.is_multiple_of(*unit));
    unit.map_or(format!("{ms} ms"), |(unit, name)| format!("{} {name}", ms / unit))
}

/// Merges a schema with the schema that it refers to. Its own keys have precedence.
fn resolved(schema: &Value, document: &Value) -> Value {
    let Some(reference) = schema["$ref"].as_str() else { return schema.clone() };
    let mut merged = document.pointer(reference.trim_start_matches('#')).unwrap().clone();
    merged.as_object_mut().unwrap().extend(schema.as_object().unwrap().clone());
    merged.as_object_mut().unwrap().remove("$ref");
    merged
}

fn string(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}
