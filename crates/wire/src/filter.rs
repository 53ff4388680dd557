//! Conditions that select jobs, for lists and for actions on many jobs.

use std::{collections::BTreeMap, fmt};

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};
use state::{JobState, QueueName, ShareName, StepName, WorkType, WorkerId};

use super::{ApiError, TAGS_MAX, fields::Fields, schema::with_work_ids};

/// The longest text to search for, bytes.
const TEXT_MAX: usize = 1024;
/// The greatest time, ms since the Unix epoch.
const TIME_MAX: u64 = (1 << 53) - 1;

/// Conditions that select jobs. A job must meet all of them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(transform = with_work_ids)]
pub struct JobFilter {
    /// Only jobs of this queue.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub queue: Option<QueueName>,
    /// Only jobs in one of these states.
    #[serde(rename = "state", skip_serializing_if = "Vec::is_empty")]
    pub states: Vec<JobState>,
    /// Only jobs of this type.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub work_type: Option<WorkType>,
    /// Only jobs with all of these tags.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub tags: BTreeMap<String, String>,
    /// Further conditions.
    #[serde(flatten)]
    pub past: Past,
}

/// Conditions on the history and the content of a job.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Past {
    /// Whether to search the archive too, which has the finished jobs whose retention is over. Only for a list, a count or a
    /// discard. Default: `true` for a discard whose `state` has more than `failed`; otherwise `false`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub archived: Option<bool>,
    /// Only jobs of this share.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub share: Option<ShareName>,
    /// Only jobs whose queue or share is paused (`true`), or only the others (`false`).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub paused: Option<bool>,
    /// Only jobs that wait for a message in the receive of this name, or with `*` in any receive.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waiting_for: Option<StepName>,
    /// Only workflows that are stopped, because their code no longer calls a step that they began (`true`), or only the other
    /// jobs (`false`).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stopped: Option<bool>,
    /// Only jobs whose latest attempt was by this worker.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node_id: Option<WorkerId>,
    /// Only jobs with this text in their error, in upper or lower case.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// Only jobs with an error of this group: an `id` from `GET /work/errors`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error_group: Option<ErrorGroupId>,
    /// Only jobs with this text in their payload, in upper or lower case.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
    /// Only jobs that were added before this time, in ms since the Unix epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub added_before_ms: Option<u64>,
    /// Only jobs that were added at this time or later, in ms since the Unix epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub added_since_ms: Option<u64>,
    /// Only jobs that ended at this time or later, in ms since the Unix epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ended_since_ms: Option<u64>,
    /// Only jobs that ended before this time, in ms since the Unix epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ended_before_ms: Option<u64>,
    /// Only jobs that weren't added, due, claimed, finished or changed after this time, in ms since the Unix epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unchanged_since_ms: Option<u64>,
}

/// The id of a group of errors that differ only in numbers and ids: 16 hexadecimal digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ErrorGroupId(pub u64);

impl ErrorGroupId {
    /// Parses an id. `None` if the text isn't an id.
    pub fn parse(text: &str) -> Option<Self> {
        let id = u64::from_str_radix(text, 16).ok().map(Self)?;
        Some(id).filter(|id| id.to_string() == text)
    }
}

impl fmt::Display for ErrorGroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl Serialize for ErrorGroupId {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for ErrorGroupId {
    fn deserialize<D: Deserializer<'de>>(source: D) -> Result<Self, D::Error> {
        let text = String::deserialize(source)?;
        Self::parse(&text).ok_or_else(|| D::Error::custom("it isn't the id of a group of errors"))
    }
}

impl JsonSchema for ErrorGroupId {
    fn schema_name() -> std::borrow::Cow<'static, str> {
        "ErrorGroupId".into()
    }

    fn json_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
        schemars::json_schema!({ "type": "string", "pattern": "^[0-9a-f]{16}$" })
    }
}

impl JobFilter {
    pub(super) fn from_fields(fields: &mut Fields<'_>) -> Result<Self, ApiError> {
        Ok(Self {
            queue: fields.name("queue", QueueName::parse)?,
            states: states(fields)?,
            work_type: fields.name("work_type", WorkType::parse)?,
            tags: fields.strings("tags", TAGS_MAX)?,
            past: Past::from_fields(fields)?,
        })
    }
}

/// Reads one state or a list of states.
fn states(fields: &mut Fields<'_>) -> Result<Vec<JobState>, ApiError> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum OneOrMany {
        One(JobState),
        Some(Vec<JobState>),
    }
    let expected = "the name of a state, such as \"failed\", or a list of them";
    Ok(match fields.value("state", expected)? {
        None => Vec::new(),
        Some(OneOrMany::One(state)) => vec![state],
        Some(OneOrMany::Some(states)) => states,
    })
}

impl Past {
    /// The query parameters that are numbers.
    pub(super) const NUMBERS: [&str; 5] = [
        "added_before_ms",
        "added_since_ms",
        "ended_since_ms",
        "ended_before_ms",
        "unchanged_since_ms",
    ];

    /// The conditions as query parameters, not percent-encoded yet.
    pub fn parameters(&self) -> impl Iterator<Item = (&'static str, String)> {
        let text = |text: &Option<String>| text.clone();
        let number = |number: Option<u64>| number.map(|number| number.to_string());
        let [added_before, added_since, ended_since, ended_before, unchanged_since] = Self::NUMBERS;
        [
            ("archived", self.archived.map(|archived| archived.to_string())),
            ("share", self.share.as_ref().map(ToString::to_string)),
            ("paused", self.paused.map(|paused| paused.to_string())),
            ("waiting_for", self.waiting_for.as_ref().map(ToString::to_string)),
            ("stopped", self.stopped.map(|stopped| stopped.to_string())),
            ("node_id", self.node_id.as_ref().map(ToString::to_string)),
            ("error", text(&self.error)),
            ("error_group", self.error_group.map(|group| group.to_string())),
            ("text", text(&self.text)),
            (added_before, number(self.added_before_ms)),
            (added_since, number(self.added_since_ms)),
            (ended_since, number(self.ended_since_ms)),
            (ended_before, number(self.ended_before_ms)),
            (unchanged_since, number(self.unchanged_since_ms)),
        ]
        .into_iter()
        .filter_map(|(name, value)| Some((name, value?)))
    }

    pub(super) fn from_fields(fields: &mut Fields<'_>) -> Result<Self, ApiError> {
        let [added_before, added_since, ended_since, ended_before, unchanged_since] = Self::NUMBERS;
        Ok(Self {
            archived: fields.boolean_parameter("archived")?,
            share: fields.name("share", ShareName::parse)?,
            paused: fields.boolean_parameter("paused")?,
            waiting_for: fields.name("waiting_for", StepName::parse)?,
            stopped: fields.boolean_parameter("stopped")?,
            node_id: fields.name("node_id", WorkerId::parse)?,
            error: text(fields, "error")?,
            error_group: error_group(fields)?,
            text: text(fields, "text")?,
            added_before_ms: fields.integer(added_before, 0..=TIME_MAX)?,
            added_since_ms: fields.integer(added_since, 0..=TIME_MAX)?,
            ended_since_ms: fields.integer(ended_since, 0..=TIME_MAX)?,
            ended_before_ms: fields.integer(ended_before, 0..=TIME_MAX)?,
            unchanged_since_ms: fields.integer(unchanged_since, 0..=TIME_MAX)?,
        })
    }
}

fn text(fields: &mut Fields<'_>, name: &str) -> Result<Option<String>, ApiError> {
    let text = fields.value::<String>(name, "a string")?;
    if text.as_ref().is_some_and(|text| text.len() > TEXT_MAX) {
        return Err(ApiError::invalid(name, format!("must be at most {TEXT_MAX} bytes")));
    }
    Ok(text)
}

fn error_group(fields: &mut Fields<'_>) -> Result<Option<ErrorGroupId>, ApiError> {
    let expected = "an `id` from `GET /work/errors`";
    let Some(text) = fields.value::<String>("error_group", expected)? else { return Ok(None) };
    let group = ErrorGroupId::parse(&text);
    group.map(Some).ok_or_else(|| ApiError::invalid("error_group", format!("must be {expected}")))
}
