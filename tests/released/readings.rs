//! What programs read in the texts that a server or a command answers, as JSON.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json, value::RawValue};

/// Reads the body of an HTTP answer. What is for people is `null`.
pub(crate) fn of_body(media: &str, body: &str) -> Value {
    match media.split(';').next() {
        Some("application/json" | "application/x-amz-json-1.0") => {
            let response = test_support::as_derived(serde_json::from_str(body).unwrap_or_default());
            let mut response = without_texts(response);
            // A payload is kept as the bytes that came.
            let fields: Option<BTreeMap<&str, &RawValue>> = serde_json::from_str(body).ok();
            if let Some(payload) = fields.and_then(|fields| fields.get("payload").copied()) {
                response["payload"] = payload.get().into();
            }
            response
        }
        Some("application/openmetrics-text") => metrics(body),
        Some("text/event-stream") => events(body),
        _ => Value::Null,
    }
}

/// Reads what a command printed.
pub(crate) fn of_stdout(command: &str, text: &str) -> Value {
    let lines: Vec<_> = text.lines().collect();
    let pairs = lines.iter().map(|line| line.split_once(' ')).collect::<Option<Vec<_>>>();
    let json: Result<Vec<Value>, _> = lines.iter().map(|line| serde_json::from_str(line)).collect();
    match (command.split(' ').next(), json, pairs) {
        _ if command.ends_with("--help") => flags(text),
        _ if text.is_empty() => Value::Null,
        (Some("completions" | "--version"), ..) => Value::Null,
        (_, Ok(mut values), _) if values.len() == 1 => values.remove(0),
        (_, Ok(values), _) => values.into(),
        (Some("queues" | "retention" | "status"), _, Some(pairs)) => {
            pairs.iter().map(|(name, value)| ((*name).to_owned(), json!(value))).collect()
        }
        // Behind the code stands a text for people.
        (Some("why"), ..) => {
            let words = |line: &&str| line.split(' ').take(3).collect::<Vec<_>>().join(" ");
            lines.iter().map(words).collect()
        }
        (Some("can-stop"), ..) => text.split_whitespace().next().into(),
        (Some("claim"), _, Some(pairs)) => {
            pairs.iter().map(|(job, token)| json!({"work_id": job, "token": token})).collect()
        }
        _ => lines.into(),
    }
}

/// The answer without what the document of the API says to people, and with the names of its required fields as fields.
fn without_texts(response: Value) -> Value {
    const TEXTS: [&str; 3] = ["description", "summary", "examples"];
    match response {
        Value::Object(fields) => {
            let is_text = |name: &str, value: &Value| TEXTS.contains(&name) && !value.is_object();
            let fields = fields.into_iter().filter(|(name, value)| !is_text(name, value));
            let fields = fields.map(|(name, value)| match value.as_array() {
                Some(names) if name == "required" => {
                    let names = names.iter().filter_map(Value::as_str);
                    (name, names.map(|names| (names.to_owned(), json!(true))).collect())
                }
                _ => (name, without_texts(value)),
            });
            fields.collect()
        }
        Value::Array(items) => items.into_iter().map(without_texts).collect(),
        value => value,
    }
}

/// Each metric with its type, and each sample with the names of its labels: `{"jobs": "gauge", "jobs{state}": ""}`.
fn metrics(text: &str) -> Value {
    let fact = |line: &str| match line.strip_prefix("# TYPE ") {
        Some(described) => {
            described.split_once(' ').map(|(name, kind)| (name.to_owned(), json!(kind)))
        }
        None if line.starts_with('#') => None,
        None => {
            let (name, labels) = line.rsplit_once(' ')?.0.split_once('{')?;
            let labels = labels.split("\",").filter_map(|label| Some(label.split_once("=\"")?.0));
            Some((format!("{name}{{{}}}", labels.collect::<Vec<_>>().join(",")), json!("")))
        }
    };
    text.lines().filter_map(fact).collect()
}

/// The events of each type and job, for in which order those of two jobs come is not promised.
fn events(stream: &str) -> Value {
    let mut events = Map::new();
    for event in stream.lines().filter_map(|line| line.strip_prefix("data: ")) {
        let event: Value = serde_json::from_str(event).unwrap();
        let job = event["work_id"].as_str().filter(|id| id.len() < 26).unwrap_or("a made id");
        let name = format!("{} {job}", event["type"].as_str().unwrap());
        let alike = events.entry(name).or_insert_with(|| json!([]));
        alike.as_array_mut().unwrap().push(event);
    }
    events.into()
}

/// What the page of a verb says to scripts: each argument and flag, its short form, whether it takes a value, and what
/// stands in brackets, unless that is a sentence: `{"--limit": "-l <>", "--limit default": "10"}`.
fn flags(page: &str) -> Value {
    let mut flags = Map::new();
    let mut texts: Vec<(String, String)> = Vec::new();
    for line in page.lines() {
        let (text, depth) = (line.trim_start(), line.len() - line.trim_start().len());
        let is_argument = depth == 2 && text.starts_with(['<', '[']);
        if is_argument || (depth <= 6 && text.starts_with('-')) {
            let head = text.split("  ").next().unwrap_or_default();
            let flag = head.split([' ', '[', '=']).find(|word| word.starts_with("--"));
            let name = flag.map_or_else(|| format!("argument {}", texts.len() + 1), str::to_owned);
            // What a value is called is for people.
            let mut is_value = false;
            let form = head.replace(&name, "").replace(", ", "");
            let form = form.chars().filter(|character| {
                is_value = *character == '<' || (is_value && *character != '>');
                !is_value || *character == '<'
            });
            flags.insert(name.clone(), form.collect::<String>().trim().into());
            texts.push((name, String::new()));
        } else if let Some((_, reported)) = texts.last_mut() {
            reported.extend([" ", text]);
        }
    }
    for (name, text) in texts {
        let message = text.split('[').filter_map(|part| part.split_once(']')?.0.split_once(": "));
        let message = message.filter(|(_, value)| !value.trim().contains(' '));
        flags.extend(message.map(|(what, value)| (format!("{name} {what}"), value.into())));
        let values = text.split_once("Possible values:").map_or("", |(_, values)| values);
        let values = values.split(" - ").filter_map(|value| value.split_once(": "));
        flags.extend(values.map(|(value, _)| (format!("{name} {}", value.trim()), "".into())));
    }
    flags.into()
}

#[test]
fn metrics_are_read_without_their_values() {
    let text = "# HELP jobs How many.\n# TYPE jobs gauge\njobs{queue=\"a,b\",state=\"x\"} 3\nup 1\n# EOF\n";
    assert_eq!(metrics(text), json!({"jobs": "gauge", "jobs{queue,state}": ""}));
}

#[test]
fn a_page_of_help_is_read_as_scripts_use_it() {
    let page = "Show a job.\n\nUsage: queue get [OPTIONS] <ID>\n\nArguments:\n  <ID>\n          The job\n\n\
                Options:\n      --wait[=<DURATION>]\n          Wait\n\n  -l, --limit <N>\n          The most [default:\n          \
                10]\n\n          Possible values:\n          - 10: Few\n          - 20:  Many\n      --all\n          All\n";
    let read = json!({"argument 1": "<>", "--wait": "[=<>]", "--limit": "-l <>", "--limit default": "10",
                      "--limit 10": "", "--limit 20": "", "--all": ""});
    assert_eq!(flags(page), read);
}
