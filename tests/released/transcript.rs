//! Calls and commands as lines of text, and what was answered to each.
//!
//! ```text
//! # a comment
//! == the name of a part
//! POST /work/add (Idempotency-Key: k) {"payload": 1}
//! held = claim mail --worker w1 -o json
//! * POST /work/complete {"work_id": "a", "token": $held.work.token}
//! & worker mail -- true
//! ```
//! An answer can have a name, by which later lines refer to its fields. `&`: it goes on beside the lines that follow.
//! `*`: it is safe to repeat, and `record.rs` has it repeated after a restart.

use std::{
    collections::BTreeMap,
    io::{Read as _, Write as _},
    net::TcpStream,
    process::Child,
};

use rustix::process::Signal;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{
    compare::{self, Varying},
    harness::{TIMEOUT, User, finish, signal, until},
    readings,
    upgrade_steps::follow_ups,
};

const METHODS: [&str; 5] = ["GET", "HEAD", "POST", "PUT", "DELETE"];
/// Headers that are HTTP's own, or differ each time.
const UNRECORDED: [&str; 7] = [
    "connection",
    "content-length",
    "content-security-policy",
    "date",
    "retry-after",
    "x-queue-rev",
    "x-request-id",
];

/// Answers by their names.
pub(crate) type Named = BTreeMap<String, Value>;

/// A line, and what was answered.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Step {
    pub(crate) line: String,
    /// The HTTP status, or the exit code.
    pub(crate) code: Option<i32>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    headers: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "Value::is_null")]
    pub(crate) answer: Value,
    /// What a command prints to stderr, if that is JSON.
    #[serde(default, skip_serializing_if = "Value::is_null")]
    error: Value,
    /// The answer, or what a command printed to stderr, as it came.
    #[serde(skip)]
    text: String,
}

/// What was asked and is not answered yet.
enum Asked {
    Call(TcpStream),
    Command(Child),
}

/// The lines of one part of a script.
pub(crate) fn part<'script>(script: &'script str, name: &str) -> Vec<&'script str> {
    let lines = script.lines().skip_while(|line| line.strip_prefix("== ") != Some(name)).skip(1);
    let lines = lines.take_while(|line| !line.starts_with("== "));
    lines.filter(|line| !line.is_empty() && !line.starts_with('#')).collect()
}

/// Asks the server on this port line after line.
pub(crate) fn ask<'line>(
    user: &User,
    port: u16,
    lines: impl IntoIterator<Item = &'line str>,
    named: &mut Named,
) -> Vec<Step> {
    let (mut steps, mut beside) = (Vec::new(), Vec::new());
    for line in lines {
        let (name, request) = name_of(line.trim_start_matches("* "));
        let request = filled(request, named);
        if let Some(request) = request.strip_prefix("& ") {
            let request = Asked::new(user, port, request);
            request.await_beginning();
            beside.push((steps.len() + beside.len(), line, request));
            continue;
        }
        let step = Asked::new(user, port, &request).answered(line);
        named.extend(name.map(|name| (name.to_owned(), step.answer.clone())));
        steps.push(step);
    }
    for (position, line, request) in beside {
        if let Asked::Command(child) = &request {
            signal(child, Signal::TERM);
        }
        steps.insert(position, request.answered(line));
    }
    steps
}

/// Asks the same again, and says what is answered differently.
pub(crate) fn compare(user: &User, port: u16, steps: &[Step], varying: &Varying) -> Vec<String> {
    let lines = steps.iter().flat_map(|step| {
        let line = step.line.as_str();
        // The archive is written in the background. If the job never arrives, the comparison says so.
        if line.starts_with("GET /work/get/left-") && step.answer["archived"] == true {
            until(TIMEOUT, || {
                Asked::new(user, port, line).answered(line).answer["archived"] == true
            });
        }
        [line].into_iter().chain(follow_ups(line).iter().copied())
    });
    let mut now = ask(user, port, lines, &mut Named::new()).into_iter();

    let mut found = Vec::new();
    for was in steps {
        found.extend(was.differences(&now.next().unwrap(), varying));
        for follow_up in now.by_ref().take(follow_ups(&was.line).len()) {
            if !matches!(follow_up.code, Some(0 | 200)) {
                found.push(format!("{}: its follow-up fails\n    {follow_up:?}", was.line));
            }
        }
    }
    found
}

impl Asked {
    fn new(user: &User, port: u16, request: &str) -> Self {
        let (method, rest) = request.split_once(' ').unwrap_or((request, ""));
        if METHODS.contains(&method) {
            return Self::Call(call(port, method, rest));
        }
        let words = words(request);
        let is_variable =
            |word: &&String| word.starts_with(char::is_uppercase) && word.contains('=');
        let (variables, words) = words.split_at(words.iter().take_while(is_variable).count());
        let mut command = user.command(&words.iter().map(String::as_str).collect::<Vec<_>>());
        command.envs(variables.iter().filter_map(|word| word.split_once('=')));
        Self::Command(command.spawn().unwrap())
    }

    /// Waits until a stream has begun, so that it misses nothing.
    fn await_beginning(&self) {
        let Self::Call(stream) = self else { return };
        let mut bytes = [0; 4096];
        let has_id = |bytes: &[u8]| bytes.windows(5).any(|window| window == b"\nid: ");
        let has_begun = || stream.peek(&mut bytes).is_ok_and(|length| has_id(&bytes[..length]));
        assert!(until(TIMEOUT, has_begun), "the stream does not begin");
    }

    fn answered(self, line: &str) -> Step {
        let request = name_of(line).1;
        let line = line.to_owned();
        match self {
            Self::Call(mut stream) => {
                let mut reply = Vec::new();
                stream.read_to_end(&mut reply).unwrap();
                let end = reply.windows(4).position(|window| window == b"\r\n\r\n").unwrap();
                let (head, body) = reply.split_at(end + 4);
                let head = String::from_utf8_lossy(head);
                let headers = head.lines().filter_map(|line| line.split_once(": "));
                let headers = headers.map(|(name, value)| (name.to_lowercase(), value.to_owned()));
                let headers: BTreeMap<_, _> =
                    headers.filter(|(name, _)| !UNRECORDED.contains(&name.as_str())).collect();
                let media = headers.get("content-type").map_or("", String::as_str);
                let text = String::from_utf8_lossy(body).into_owned();
                let response = readings::of_body(media, &text);
                let code = head.split(' ').nth(1).and_then(|code| code.parse().ok());
                Step { line, code, headers, answer: response, error: Value::Null, text }
            }
            Self::Command(child) => {
                let output = finish(child);
                let response = readings::of_stdout(request, &output.stdout);
                let error = serde_json::from_str(&output.stderr).unwrap_or_default();
                let (headers, text) = (BTreeMap::new(), output.stderr);
                Step { line, code: output.code, headers, answer: response, error, text }
            }
        }
    }
}

/// Sends `PATH (HEADER: VALUE) BODY`, the last two if there are any.
fn call(port: u16, method: &str, rest: &str) -> TcpStream {
    let (path, mut body) = rest.split_once(' ').unwrap_or((rest, ""));
    // An answer over HTTP/1.0 comes as it is, not in chunks.
    let mut head = format!("{method} {path} HTTP/1.0\r\n");
    while let Some((header, rest)) = body.strip_prefix('(').and_then(|rest| rest.split_once(')')) {
        head.extend([header, "\r\n"]);
        body = rest.trim_start();
    }
    if !head.contains("\nHost:") {
        head += "Host: localhost\r\n";
    }
    if method != "GET" {
        head.extend(["Content-Length: ", &body.len().to_string(), "\r\n"]);
    }
    let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all(format!("{head}\r\n{body}").as_bytes()).unwrap();
    stream
}

/// The words of a line; what stands between single quotes is one.
fn words(line: &str) -> Vec<String> {
    let parts = line.split('\'').enumerate();
    let words = parts.flat_map(|(position, part)| match position % 2 {
        0 => part.split_whitespace().map(str::to_owned).collect(),
        _ => vec![part.to_owned()],
    });
    words.collect()
}

impl Step {
    /// Whether it calls this route, such as `/work/get/{work_id}`.
    pub(crate) fn is_of(&self, method: &str, route: &str) -> bool {
        let mut words = name_of(&self.line).1.trim_start_matches("& ").split([' ', '?']);
        let is_method = words.next().is_some_and(|word| word.eq_ignore_ascii_case(method));
        let (given, route) = (words.next().unwrap_or_default().split('/'), route.split('/'));
        let is_same = |(given, part): (&str, &str)| given == part || part.starts_with('{');
        is_method && given.clone().count() == route.clone().count() && given.zip(route).all(is_same)
    }

    /// Whether it only reads.
    pub(crate) fn is_read(&self) -> bool {
        match self.line.split_once("AmazonSQS.") {
            Some((_, action)) => action.starts_with("Get") || action.starts_with("List"),
            None => ["GET ", "get ", "list ", "audit ", "token list "]
                .iter()
                .any(|text| self.line.starts_with(text)),
        }
    }

    fn differences(&self, is: &Self, varying: &Varying) -> Vec<String> {
        let mut found = Vec::new();
        if self.code == is.code {
            for (name, was) in &self.headers {
                match is.headers.get(name) {
                    Some(is) if varying.contains(&name.as_str()) && is.len() == was.len() => {}
                    Some(is) if compare::is_same_text(was, is) => {}
                    Some(is) => found.push(format!("the header `{name}` was {was} and is {is}")),
                    None => found.push(format!("the header `{name}` is missing")),
                }
            }
            found.extend(compare::differences(&self.answer, &is.answer, varying));
            // A command that printed no error may print a note.
            if !self.error.is_null() {
                found.extend(compare::differences(&self.error, &is.error, varying));
            }
        } else {
            // All else follows from that.
            let code =
                |step: &Self| step.code.map_or("a signal".to_owned(), |code| code.to_string());
            let (was, now) = (code(self), code(is));
            let why = is.text.lines().next().unwrap_or_default();
            found.push(format!("it ended with {was} and ends with {now}\n    {why}"));
        }
        let line: String = self.line.chars().take(100).collect();
        found.iter().map(|what| format!("{line}: {}", what.trim_end())).collect()
    }
}

/// `NAME = REQUEST` in its two parts.
fn name_of(line: &str) -> (Option<&str>, &str) {
    match line.split_once(" = ") {
        Some((name, request)) if !name.contains(' ') => (Some(name), request),
        _ => (None, line),
    }
}

/// The text with each `$NAME.FIELD` replaced by what that answer said; if there is no such answer, it stays.
pub(crate) fn filled(text: &str, named: &Named) -> String {
    let (mut filled, mut rest) = (String::new(), text);
    while let Some((before, after)) = rest.split_once('$') {
        let is_part =
            |character: char| character.is_ascii_alphanumeric() || matches!(character, '.' | '_');
        let end = after.find(|character| !is_part(character)).unwrap_or(after.len());
        let (reference, left) = after.split_at(end);
        let (name, fields) = reference.split_once('.').unwrap_or((reference, ""));
        let value = named
            .get(name)
            .and_then(|value| value.pointer(&format!("/{}", fields.replace('.', "/"))));
        filled.push_str(before);
        match value {
            Some(Value::String(text)) => filled.push_str(text),
            Some(value) => filled.push_str(&value.to_string()),
            None => filled.extend(["$", reference]),
        }
        rest = left;
    }
    filled + rest
}
