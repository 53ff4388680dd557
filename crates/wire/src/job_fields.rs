//! The names of a job's fields, for hints and for the columns of a table. Not part of the public contract.

use Allowed::{Always, BesidePayload, JsonBesidePayload};

/// All fields of a job. A test compares them with the schema.
pub const JOB_FIELDS: &[JobField] = &[
    field("payload", Wanted::Anything, Always),
    field("config", Wanted::Anything, Always),
    field("work_id", Wanted::Text, Always),
    field("queue", Wanted::Text, Always),
    field("work_type", Wanted::Text, Always),
    field("priority", Wanted::Number, Always),
    field("delay_ms", Wanted::Number, Always),
    field("run_at_ms", Wanted::Number, Always),
    field("lease_ms", Wanted::Number, Always),
    field("timeout_seconds", Wanted::Number, Always),
    field("max_attempts", Wanted::Number, Always),
    field("backoff", Wanted::Object, Always),
    field("expires_in_ms", Wanted::Number, Always),
    field("depends_on", Wanted::Names, Always),
    field("on_dependency_failure", Wanted::Text, Always),
    field("group", Wanted::Text, Always),
    field("tags", Wanted::Object, Always),
    field("needs", Wanted::Object, JsonBesidePayload),
    field("depends_min", Wanted::Number, JsonBesidePayload),
    field("run_max_ms", Wanted::Number, JsonBesidePayload),
    field("share", Wanted::Text, BesidePayload),
    field("cost", Wanted::Number, JsonBesidePayload),
    field("private", Wanted::Anything, JsonBesidePayload),
    field("unique", Wanted::Text, BesidePayload),
    field("on_duplicate", Wanted::Text, BesidePayload),
];

/// A field of a new job.
#[derive(Debug, Clone, Copy)]
pub struct JobField {
    /// Its name in a request.
    pub name: &'static str,
    /// The kind of its value.
    pub wanted: Wanted,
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
pub enum Wanted {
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

const fn field(name: &'static str, wanted: Wanted, allowed: Allowed) -> JobField {
    JobField { name, wanted, allowed }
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

impl Wanted {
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
