//! Whether an answer has all that an earlier one had: every field, with the same type and value. Further fields are fine.

use std::net::SocketAddr;

use serde_json::{Value, json};

/// Fields of which only the type is compared; a leading `*` stands for any beginning.
pub(crate) type Varying = [&'static str];

/// The header that differs in every new or restored cluster.
pub(crate) const CLUSTER_ID: &str = "x-queue-cluster";

/// What differs between two servers that were told the same.
pub(crate) const BETWEEN_SERVERS: &Varying = &[
    CLUSTER_ID,
    // Times.
    "*at_ms",
    "*_ago",
    "*_in_ms",
    "times_ms",
    "oldest_pending_ms",
    "uptime*",
    "took_ms",
    "until_ms",
    "paused_for_ms",
    "gap_ms",
    "retry_after_ms",
    "from_ms",
    "since_ms",
    "run_ms",
    "periods",
    "*Timestamp",
    "live", // An incomplete job log is live for 3 s after its attempt.
    // How far a log has come, and what is counted by that.
    "rev",
    "*token",
    "*_index",
    "term",
    "ReceiptHandle",
    // Made anew by each run of a node, or by each build.
    "id",
    "incarnation",
    "next",
    "state_hash",
    "version",
    "in_force",
    "known",
    "bytes",
    "free_bytes",
    "tombstone_bytes",
    "secret",
    // For people.
    "detail",
    "headline",
    "hint",
    "mend",
    "message",
    "Message",
    "summary",
    "text",
    "warnings",
];

/// What differs when a node goes on with another one's data, also in another build. A restored cluster begins with a higher revision.
pub(crate) const AFTER_A_RESTART: &Varying = &[
    "rev",
    "*_in_ms",
    "*_ago",
    "oldest_pending_ms",
    "paused_for_ms",
    "live",
    "until_ms", // Computed at each read. The stored `run_at_ms` is compared.
    "times_ms",
    "tombstone_bytes",
    "text",
    "version",
];

/// What the document of the API asks of callers: one more of these breaks them.
const LIMITS: [&str; 6] =
    ["additionalProperties", "maxItems", "maxLength", "maximum", "minimum", "pattern"];

/// What `is` lacks of `was`, a line each.
pub(crate) fn differences(was: &Value, is: &Value, varying: &Varying) -> Vec<String> {
    let mut found = Vec::new();
    compare("", was, is, varying, &mut found);
    found.iter().map(|what| what.replace("``", "the answer")).collect()
}

fn compare(location: &str, was: &Value, is: &Value, varying: &Varying, found: &mut Vec<String>) {
    match (was, is) {
        (Value::Object(fields), Value::Object(now)) => {
            let place_of =
                |name: &str| format!("{location}.{name}").trim_start_matches('.').to_owned();
            for (name, was) in fields {
                let location = place_of(name);
                // A job's own `error` and `reason` come from its worker, and are compared.
                let is_for_people = (name == "error" && fields.contains_key("applied"))
                    || (name == "reason" && fields.contains_key("can_stop"));
                // Other texts are messages, but a piece of a job's log is data.
                let is_job_output = name == "text" && fields.contains_key("offset");
                match now.get(name) {
                    None => found.push(format!("`{location}` is missing")),
                    Some(is) if kind(was) == kind(is) && !was.is_object() => {
                        if is_job_output || !(is_for_people || varies(name, varying)) {
                            compare(&location, was, is, varying, found);
                        }
                    }
                    Some(is) => compare(&location, was, is, varying, found),
                }
            }
            let new = LIMITS
                .iter()
                .filter(|text| now.contains_key(**text) && !fields.contains_key(**text));
            found.extend(new.map(|name| format!("`{}` is new", place_of(name))));
        }
        (Value::Array(items), Value::Array(now))
            if items.iter().any(|item| name_of(item).is_some()) =>
        {
            for was in items {
                let name = name_of(was);
                let location = format!("{location}[{}]", name.unwrap_or_default());
                match now.iter().find(|item| name_of(item) == name) {
                    Some(is) => compare(&location, was, is, varying, found),
                    None => found.push(format!("`{location}` is missing")),
                }
            }
            // Programs do not know what to make of another state.
            let values = now.iter().filter(|item| item.get("const").is_some());
            let new = values.filter(|is| items.iter().all(|was| name_of(was) != name_of(is)));
            found.extend(new.map(|is| format!("`{location}[{}]` is new", name_of(is).unwrap())));
        }
        (Value::Array(items), Value::Array(now)) if items.len() == now.len() => {
            for (index, (was, is)) in items.iter().zip(now).enumerate() {
                compare(&format!("{location}[{index}]"), was, is, varying, found);
            }
        }
        (Value::Array(items), Value::Array(now)) => {
            found.push(format!("`{location}` had {} items and has {}", items.len(), now.len()));
        }
        (Value::String(was), Value::String(is)) if is_same_text(was, is) => {}
        // Generators of clients read the unsigned formats as 32 bits.
        (Value::String(was), Value::String(is)) if was.starts_with("uint") && is == "int64" => {}
        (Value::String(was), Value::String(is)) if may_be_left_out(was, is) => {}
        _ if was == is => {}
        _ => found.push(format!("`{location}` was {was} and is {is}")),
    }
}

fn varies(name: &str, varying: &Varying) -> bool {
    varying.iter().any(|text| match (text.strip_prefix('*'), text.strip_suffix('*')) {
        (Some(end), _) => name.ends_with(end),
        (_, Some(beginning)) => name.starts_with(beginning),
        _ => name == *text,
    })
}

/// The name of an item in a list to which others may be added: a check, a setting, a parameter, a state.
fn name_of(item: &Value) -> Option<&str> {
    ["key", "name", "const", "$ref"].iter().find_map(|field| item.get(field)?.as_str())
}

fn kind(value: &Value) -> std::mem::Discriminant<Value> {
    std::mem::discriminant(value)
}

/// Whether the texts differ only in what is made anew for each server: ids (ULIDs) and ports.
pub(crate) fn is_same_text(was: &str, is: &str) -> bool {
    let is_id = |word: &str| {
        let dead_letters =
            word.bytes().all(|byte| byte.is_ascii_digit() || byte.is_ascii_uppercase());
        word.len() == 26 && dead_letters
    };
    // Earlier recordings have ports from 22000 on.
    let is_test_port = |port: u16| test_support::PORTS.contains(&port) || port >= 22_000;
    let is_address = |word: &str| {
        let word = word.trim_start_matches("http://");
        word.parse::<SocketAddr>().is_ok_and(|address| is_test_port(address.port()))
    };
    // `SCHEDULE:ID` is the id of a schedule's job.
    let are_ids = |was: &str, is: &str| {
        let [was, is] = [was, is].map(|word| word.rsplit_once(':').unwrap_or(("", word)));
        was.0 == is.0 && is_id(was.1) && is_id(is.1)
    };
    let is_same = |(was, is): (&str, &str)| {
        was == is || are_ids(was, is) || (is_address(was) && is_address(is))
    };
    was.split(' ').count() == is.split(' ').count()
        && was.split(' ').zip(is.split(' ')).all(is_same)
}

/// Whether an argument of a command had to be given, and need not any more: `<>` is `[ID]`.
fn may_be_left_out(was: &str, is: &str) -> bool {
    let rest = is.strip_prefix('[').and_then(|is| is.split_once(']'));
    rest.is_some_and(|(_, more)| was.strip_prefix("<>") == Some(more))
}

#[test]
fn an_argument_may_become_optional_and_not_the_other_way_round() {
    let differ = |was: &str, is: &str| differences(&json!(was), &json!(is), BETWEEN_SERVERS);
    assert_eq!(differ("<>", "[ID]"), [""; 0]);
    assert_eq!(differ("[ID]", "<>").len(), 1);
    assert_eq!(differ("<>", "[ID]...").len(), 1);
}

#[test]
fn the_text_of_a_job_log_is_compared_and_that_of_a_message_is_not() {
    let response = |text| json!({"piece": {"offset": 0, "text": text}, "reason": {"text": text}});
    for varying in [BETWEEN_SERVERS, AFTER_A_RESTART] {
        let found = differences(&response("a"), &response("b"), varying);
        assert_eq!(found, [r#"`piece.text` was "a" and is "b""#]);
    }
}

fn job() -> Value {
    json!({"work_id": "01JABCDEFGHJKMNPQRSTVWXYZ0", "state": "completed", "error": "boom", "token": 7,
           "attempts": [{"attempt": 1, "end": "failed"}], "states": [{"const": "open"}], "limit": {"maximum": 5}})
}

#[test]
fn further_fields_and_another_id_are_no_difference() {
    let mut is = job();
    is["work_id"] = json!("01KABCDEFGHJKMNPQRSTVWXYZ0");
    is["token"] = json!(12);
    is["attempts"][0]["cost"] = json!(3);
    is["new"] = json!([]);
    assert_eq!(differences(&job(), &is, BETWEEN_SERVERS), [""; 0]);
}

#[test]
fn each_way_to_break_an_answer_is_found() {
    for (path, value, found) in [
        ("/state", json!("done"), "`state` was \"completed\" and is \"done\""),
        ("/token", json!("7"), "`token` was 7 and is \"7\""),
        ("/token", json!(null), "`token` was 7 and is null"),
        ("/error", json!("other"), "`error` was \"boom\" and is \"other\""),
        ("/attempts", json!([]), "`attempts` had 1 items and has 0"),
        ("/attempts/0", json!({"attempt": 1}), "`attempts[0].end` is missing"),
        ("/states", json!([]), "`states[open]` is missing"),
        ("/states", json!([{"const": "open"}, {"const": "lost"}]), "`states[lost]` is new"),
        ("/limit", json!({"maximum": 5, "minimum": 1}), "`limit.minimum` is new"),
    ] {
        let mut is = job();
        *is.pointer_mut(path).unwrap() = value;
        assert_eq!(differences(&job(), &is, BETWEEN_SERVERS), [found]);
    }
}
