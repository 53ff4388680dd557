//! `GET /work/list`: jobs in the order in which they were added, or the reverse, page by page.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use state::{JobNumber, JobState, QueueName, Rev, WorkType};

use super::{
    ApiError, Freshness, Job, PAGE_MAX, Past, TAGS_MAX,
    fields::Fields,
    query::{self, NonStringParameters},
    queues::limit,
    read::freshness,
};

/// The default `limit` of a list of jobs.
pub const LIST_LIMIT_DEFAULT: u32 = 100;
const KINDS: NonStringParameters = NonStringParameters {
    lists: &["state"],
    repeated: &["tag"],
    numbers: &[
        "limit",
        Past::NUMBERS[0],
        Past::NUMBERS[1],
        Past::NUMBERS[2],
        Past::NUMBERS[3],
        Past::NUMBERS[4],
    ],
};

/// The conditions in the query of a list or a count of jobs. A job must meet all of them.
#[derive(Debug, Clone, PartialEq, Eq, JsonSchema)]
pub struct ListQuery {
    /// Only jobs of this queue.
    pub queue: Option<QueueName>,
    /// Only jobs in one of these states, comma-separated or repeated.
    #[schemars(rename = "state")]
    pub states: Vec<JobState>,
    /// Only jobs of this type.
    pub work_type: Option<WorkType>,
    /// Only jobs with this tag, written `key:value`. Repeat it to ask for several tags at once.
    #[schemars(rename = "tag", with = "Vec<String>", length(max = TAGS_MAX))]
    pub tags: Vec<(String, String)>,
    /// Further conditions.
    #[schemars(flatten)]
    pub past: Past,
    /// The maximum number of jobs on a page. Default: 100.
    #[schemars(range(min = 1, max = PAGE_MAX))]
    pub limit: u32,
    /// Continues after an earlier page: its `next`.
    #[schemars(with = "Option<String>")]
    pub after: Option<Cursor>,
    /// Whether the response includes all acknowledged changes (`linearizable`) or may be older (`stale`). Default:
    /// `linearizable`.
    #[schemars(rename = "consistency", default)]
    pub freshness: Freshness,
}

impl ListQuery {
    /// Reads the query of a list.
    pub fn parse(query: Option<&str>) -> Result<Self, ApiError> {
        let parameters = query::parameters(query.unwrap_or_default(), KINDS)?;
        let mut fields = Fields::from_parameters(&parameters)?;
        let read = Self::from_fields(&mut fields)?;
        fields.finish_of::<Self>().map(|()| read)
    }

    fn from_fields(fields: &mut Fields<'_>) -> Result<Self, ApiError> {
        Ok(Self {
            queue: fields.name("queue", QueueName::parse)?,
            states: states(fields)?,
            work_type: fields.name("work_type", WorkType::parse)?,
            tags: tags(fields)?,
            past: Past::from_fields(fields)?,
            limit: limit(fields)?.unwrap_or(LIST_LIMIT_DEFAULT),
            after: cursor(fields)?,
            freshness: freshness(fields)?,
        })
    }
}

/// The order of a list, by the time at which the jobs were added.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ListOrder {
    /// The oldest job comes first.
    #[default]
    Oldest,
    /// The newest job comes first.
    Newest,
}

/// The form of a list: its order, how much it shows of each job, and the conditions that [`ListQuery`] lacks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, JsonSchema)]
#[non_exhaustive]
pub struct ListForm {
    /// Whether the `oldest` or the `newest` job comes first. Send the same order with `after`. Default: `oldest`.
    pub order: ListOrder,
    /// Whether to leave out each job's payload, result and output, all attempts except the last, and a progress of more
    /// than 1 KiB. Default: `false`.
    pub brief: bool,
    /// Like `brief`, and each job has a `payload_preview`. Default: `false`.
    pub preview: bool,
    /// Only jobs that await a retry (`true`), or only the others (`false`). Those are scheduled or pending after a failed or
    /// lost attempt, or with a workflow step to retry.
    pub retrying: Option<bool>,
}

impl ListForm {
    /// The same form with the newest job first.
    #[must_use]
    pub const fn newest_first(self) -> Self {
        Self { order: ListOrder::Newest, ..self }
    }

    /// The same form without payloads, results, output and earlier attempts.
    #[must_use]
    pub const fn brief(self) -> Self {
        Self { brief: true, ..self }
    }

    /// Like [`ListForm::brief`], with the start of each payload.
    #[must_use]
    pub const fn preview(self) -> Self {
        Self { brief: true, preview: true, ..self }
    }
}

/// The query of `GET /work/list`.
#[derive(Debug, Clone, PartialEq, Eq, JsonSchema)]
#[non_exhaustive]
pub struct PageQuery {
    /// The conditions.
    #[schemars(flatten)]
    pub list: ListQuery,
    /// The form of the list.
    #[schemars(flatten)]
    pub form: ListForm,
}

impl PageQuery {
    /// Reads the query.
    pub fn parse(query: Option<&str>) -> Result<Self, ApiError> {
        let parameters = query::parameters(query.unwrap_or_default(), KINDS)?;
        let mut fields = Fields::from_parameters(&parameters)?;
        let list = ListQuery::from_fields(&mut fields)?;
        let preview = query::flag(&mut fields, "preview")?;
        let form = ListForm {
            order: fields.value("order", "`oldest` or `newest`")?.unwrap_or_default(),
            brief: query::flag(&mut fields, "brief")? || preview,
            preview,
            retrying: fields.boolean_parameter("retrying")?,
        };
        fields.finish_of::<Self>().map(|()| Self { list, form })
    }
}

/// The property by which jobs are counted separately.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum CountBy {
    /// The job's state.
    State,
}

/// The query of `GET /work/count`.
#[derive(Debug, Clone, PartialEq, Eq, JsonSchema)]
#[non_exhaustive]
pub struct CountQuery {
    /// The conditions.
    #[schemars(flatten)]
    pub list: ListQuery,
    /// With `state`, the response also has the number of jobs in each state.
    pub by: Option<CountBy>,
    /// Only jobs that await a retry (`true`), or only the others (`false`). Those are scheduled or pending after a failed or
    /// lost attempt, or with a workflow step to retry.
    pub retrying: Option<bool>,
}

impl CountQuery {
    /// Reads the query.
    pub fn parse(query: Option<&str>) -> Result<Self, ApiError> {
        let parameters = query::parameters(query.unwrap_or_default(), KINDS)?;
        let mut fields = Fields::from_parameters(&parameters)?;
        let list = ListQuery::from_fields(&mut fields)?;
        let by = fields.value("by", "`state`")?;
        let retrying = fields.boolean_parameter("retrying")?;
        fields.finish_of::<Self>().map(|()| Self { list, by, retrying })
    }
}

fn states(fields: &mut Fields<'_>) -> Result<Vec<JobState>, ApiError> {
    let expected = "names of states, such as \"pending\" or \"pending,running\"";
    Ok(fields.value("state", expected)?.unwrap_or_default())
}

fn tags(fields: &mut Fields<'_>) -> Result<Vec<(String, String)>, ApiError> {
    let expected = "`key:value`, at most 16 times";
    let invalid = || ApiError::invalid("tag", format!("must be {expected}"));
    let tags: Vec<String> = fields.value("tag", expected)?.unwrap_or_default();
    if tags.len() > TAGS_MAX {
        return Err(invalid());
    }
    let pairs = tags.iter().map(|tag| tag.split_once(':').ok_or_else(invalid));
    pairs.map(|pair| pair.map(|(key, value)| (key.to_owned(), value.to_owned()))).collect()
}

fn cursor(fields: &mut Fields<'_>) -> Result<Option<Cursor>, ApiError> {
    let expected = "the `next` of an earlier page";
    let Some(text) = fields.value::<String>("after", expected)? else { return Ok(None) };
    let invalid = || ApiError::invalid("after", format!("must be {expected}"));
    Cursor::parse(&text).map(Some).ok_or_else(invalid)
}

/// The end of a page. Clients must not interpret its text: `c1-` or `a1-`, and a number in lower-case hexadecimal without leading
/// zeros. Another format must have another prefix.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cursor {
    /// The last job of the replicated state that was checked.
    Job(JobNumber),
    /// A position in the archive, which means the same on every server.
    Archive(u128),
}

impl Cursor {
    /// Parses a cursor. `None` if the text isn't a cursor.
    pub fn parse(text: &str) -> Option<Self> {
        let cursor = match text.split_once('-')? {
            ("c1", digits) => Self::Job(JobNumber(u64::from_str_radix(digits, 16).ok()?)),
            ("a1", digits) => Self::Archive(u128::from_str_radix(digits, 16).ok()?),
            _ => return None,
        };
        // Rejects other spellings of the same number: a sign, capitals, leading zeros.
        Some(cursor).filter(|cursor| cursor.to_string() == text)
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Job(JobNumber(number)) => write!(f, "c1-{number:x}"),
            Self::Archive(position) => write!(f, "a1-{position:x}"),
        }
    }
}

/// The response to `GET /work/list`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ListResponse")]
pub struct ListResponse<Item = Job> {
    /// The jobs, in the order in which they were added, or with `order=newest` the reverse. Archived jobs count as the oldest, in the
    /// order in which they ended. Pages before the end can be short or even empty.
    pub items: Vec<Item>,
    /// Send this as `after` to get the next page; `null` at the end.
    #[serde(default)]
    pub next: Option<String>,
    /// The revision of this response. The page includes all changes up to it.
    pub rev: Rev,
}

#[cfg(test)]
mod tests;
