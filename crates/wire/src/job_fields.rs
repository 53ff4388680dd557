//! The names of a job's fields, for hints and for the columns of a table. Not part of the public contract.

use Allowed::{Always, BesidePayload, JsonBesidePayload};

/// All fields of a job. A test compares them with the schema.
pub const JOB_FIELDS: &[JobField] = &[
    field("payload", ExpectedValue::Anything, Always),
    field("config", ExpectedValue::Anything, Always),
    field("work_id", ExpectedValue::Text, Always),
    field("queue", ExpectedValue::Text, Always),
    field("work_type", ExpectedValue::Text, Always),
    field("priority", ExpectedValue::Number, Always),
    field("delay_ms", ExpectedValue::Number, Always),
    field("run_at_ms", ExpectedValue::Number, Always),
    field("lease_ms", ExpectedValue::Number, Always),
    field("timeout_seconds", ExpectedValue::Number, Always),
    field("max_attempts", ExpectedValue::Number, Always),
    field("backoff", ExpectedValue::Object, Always),
    field("expires_in_ms", ExpectedValue::Number, Always),
    field("depends_on", ExpectedValue::Names, Always),
    field("on_dependency_failure", ExpectedValue::Text, Always),
    field("group", ExpectedValue::Text, Always),
    field("tags", ExpectedValue::Object, Always),
    field("needs", ExpectedValue::Object, JsonBesidePayload),
    field("depends_min", ExpectedValue::Number, JsonBesidePayload),
    field("run_max_ms", ExpectedValue::Number, JsonBesidePayload),
    field("share", ExpectedValue::Text, BesidePayload),
    field("cost", ExpectedValue::Number, JsonBesidePayload),
    field("private", ExpectedValue::Anything, JsonBesidePayload),
    field("unique", ExpectedValue::Text, BesidePayload),
    field("on_duplicate", ExpectedValue::Text, BesidePayload),
];

/// A field of a new job.
#[derive(Debug, Clone, Copy)]
pub struct JobField {
    /// Its name in a request.
    pub name: &'static str,
    /// The kind of its value.
    pub expected: ExpectedValue,
    /// Where it counts as a field, and not as a part of the payload.
    pub allowed: Allowed,
}

/// Where a name is a field of the job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Allowed {
    /// In every request and table.
    Always,
    /// Only next to `payload`. In the short form it is part of the payload.
    BesidePayload,
    /// Only next to `payload`, and never in a table: tables of people and machines have columns of this name.
    JsonBesidePayload,
}

/// The kind of value that a field expects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExpectedValue {
    /// A number, or a text that begins with one: `"30s"`.
    Number,
    /// A text.
    Text,
    /// A text or a list of texts.
    Names,
    /// An object.
    Object,
    /// Any JSON.
    Anything,
}

const fn field(name: &'static str, expected: ExpectedValue, allowed: Allowed) -> JobField {
    JobField { name, expected, allowed }
}

impl JobField {
    /// The field with exactly this name.
    pub fn named(name: &str) -> Option<Self> {
        JOB_FIELDS.iter().find(|field| field.name == name).copied()
    }

    /// The hint for a request in which this field went into the payload.
    pub fn hint(self) -> String {
        let name = self.name;
        format!(
            "`{name}` went into the payload. To use it as a field of the job, send the payload as `payload`."
        )
    }
}

impl ExpectedValue {
    /// Whether this JSON looks like a value of this kind.
    pub(super) fn fits(self, json: &str) -> bool {
        let mut bytes = json.bytes();
        match (self, bytes.next()) {
            (Self::Anything, _)
            | (Self::Number, Some(b'0'..=b'9'))
            | (Self::Text | Self::Names, Some(b'"'))
            | (Self::Names, Some(b'['))
            | (Self::Object, Some(b'{')) => true,
            (Self::Number, Some(b'"')) => bytes.next().is_some_and(|byte| byte.is_ascii_digit()),
            _ => false,
        }
    }
}
