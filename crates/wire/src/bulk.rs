//! Changes of jobs: one job, or all jobs that meet conditions. Also counts of jobs and groups of their errors.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize, ser::Error as _};
use serde_json::value::RawValue;
use state::{JOBS_AT_ONCE, JobId, JobState, QueueName, RETRY_MAX, RequestId, Rev};

use super::{
    ApiError, Cursor, ErrorGroupId, JobFilter, PAYLOAD_BYTES_MAX, StateCounts, TAGS_MAX,
    fields::{Fields, missing},
    jobs::{DELAY_MS_MAX, not_both, work_id},
    schema::{DurationMs, required},
};

/// The longest `by` of a change, bytes.
const BY_MAX: usize = 128;

/// Changes of a job. Absent fields keep their values.
#[derive(Debug, Clone, Default, Serialize, JsonSchema)]
pub struct JobChanges {
    /// The job's new queue. Earlier purges of that queue don't affect the job.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub queue: Option<QueueName>,
    /// The job's new priority.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(max = 100))]
    pub priority: Option<u8>,
    /// How long the job waits from now on until workers can claim it; 0: they can claim it at once. Not for finished
    /// jobs.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<DurationMs>", extend("maximum" = DELAY_MS_MAX))]
    pub delay_ms: Option<u64>,
    /// When workers can claim the job, in ms since the Unix epoch. Send either this or `delay_ms`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub run_at_ms: Option<u64>,
    /// Tags to set; `null` removes a tag. Other tags stay.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub tags: BTreeMap<String, Option<String>>,
    /// The job's new payload.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload: Option<Box<RawValue>>,
    /// Returns a job from a dead-letter queue to its source queue, with new attempts. Can't be combined with other changes.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub back: bool,
}

impl JobChanges {
    fn from_fields(fields: &mut Fields<'_>) -> Result<Self, ApiError> {
        not_both(fields, "delay_ms", "run_at_ms")?;
        let payload = fields.raw("payload").map(ToOwned::to_owned);
        let bytes = payload.as_ref().map_or(0, |payload| payload.get().len());
        if bytes > PAYLOAD_BYTES_MAX {
            return Err(ApiError::too_large("payload", bytes, PAYLOAD_BYTES_MAX));
        }
        let changes = Self {
            back: false,
            queue: fields.name("queue", QueueName::parse)?,
            priority: fields
                .integer("priority", 0..=100)?
                .and_then(|number| number.try_into().ok()),
            delay_ms: fields.duration_ms("delay_ms", 0..=DELAY_MS_MAX)?,
            run_at_ms: fields.integer("run_at_ms", 0..=(1 << 53) - 1)?,
            tags: tags(fields)?,
            payload,
        };
        let back = fields.value("back", "true or false")?.unwrap_or(false);
        if back && !changes.are_none() {
            return Err(ApiError::invalid(
                "back",
                "can't be combined with other changes; make those first",
            ));
        }
        Ok(Self { back, ..changes })
    }

    /// Whether there are no changes.
    pub fn are_none(&self) -> bool {
        self.queue.is_none()
            && self.priority.is_none()
            && self.delay_ms.is_none()
            && self.run_at_ms.is_none()
            && self.tags.is_empty()
            && self.payload.is_none()
            && !self.back
    }
}

fn tags(fields: &mut Fields<'_>) -> Result<BTreeMap<String, Option<String>>, ApiError> {
    let expected = "an object of strings; `null` removes a tag";
    let tags: BTreeMap<String, Option<String>> =
        fields.value("tags", expected)?.unwrap_or_default();
    let is_long = |text: &String| text.len() > 256;
    if tags.len() > TAGS_MAX
        || tags.iter().any(|(key, value)| is_long(key) || value.as_ref().is_some_and(is_long))
    {
        let reason = format!("must have at most {TAGS_MAX} keys and values of at most 256 bytes");
        return Err(ApiError::invalid("tags", reason));
    }
    Ok(tags)
}

fn by(fields: &mut Fields<'_>) -> Result<Option<String>, ApiError> {
    let by = fields.value::<String>("by", "a string")?;
    if by.as_ref().is_some_and(|by| by.len() > BY_MAX) {
        return Err(ApiError::invalid("by", format!("must be at most {BY_MAX} bytes")));
    }
    Ok(by)
}

/// The fields that can be changed.
const CHANGES: [&str; 7] =
    ["priority", "queue", "delay_ms", "run_at_ms", "tags", "payload", "back"];

/// `POST /work/change`.
#[derive(Debug, Clone, Serialize, JsonSchema)]
#[schemars(extend("anyOf" = required(&CHANGES)))]
pub struct ChangeRequest {
    /// The job to change. No worker may hold it.
    pub work_id: JobId,
    /// The changes.
    #[serde(flatten)]
    pub changes: JobChanges,
    /// The name of the person or program that changes the job. The job's `changes` show it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// Makes the call safe to retry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request_id: Option<RequestId>,
}

impl ChangeRequest {
    /// Reads a body.
    pub fn parse(body: &[u8]) -> Result<Self, ApiError> {
        let mut fields = Fields::from_body(body)?;
        let request = Self {
            work_id: work_id(&mut fields)?,
            changes: JobChanges::from_fields(&mut fields)?,
            by: by(&mut fields)?,
            request_id: fields.request_id()?,
        };
        fields.finish_of::<Self>()?;
        if request.changes.are_none() {
            let hint = format!("at least one of {}", CHANGES.join(", "));
            return Err(missing("priority", &hint));
        }
        Ok(request)
    }
}

/// The result of changing jobs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "BulkDone")] // The released name, which generated clients have.
pub enum BulkStatus {
    /// Finished jobs were retried.
    Retried,
    /// Unfinished jobs were cancelled.
    Cancelled,
    /// Finished jobs were erased.
    Discarded,
    /// Jobs were changed.
    Changed,
}

/// The response to `POST /work/change`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ChangeResponse {
    /// `changed`.
    pub status: BulkStatus,
    /// The job's id.
    pub work_id: JobId,
    /// `true` if an earlier call already did this; absent otherwise.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub duplicate: bool,
    /// The revision of this response.
    pub rev: Rev,
}

/// An action on many jobs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "BulkDeed")] // The released name, which generated clients have.
pub enum BulkVerb {
    /// Retries finished jobs: failed jobs, unless `state` names others.
    Retry,
    /// Cancels unfinished jobs.
    Cancel,
    /// Erases finished jobs: failed jobs, unless `state` names others.
    Discard,
    /// Changes jobs that no worker holds.
    Change,
}

impl BulkVerb {
    /// The states of the affected jobs if the request names no state.
    pub fn states(self, change: Option<&JobChanges>) -> Vec<JobState> {
        let waiting = [JobState::Scheduled, JobState::Blocked, JobState::Pending];
        let held = [JobState::Claimed, JobState::Running];
        let is_timed = change.is_some_and(|job_changes| {
            job_changes.delay_ms.is_some() || job_changes.run_at_ms.is_some()
        });
        match self {
            Self::Retry | Self::Discard => vec![JobState::Failed],
            Self::Cancel => [&waiting[..], &held[..]].concat(),
            // A delay has no effect on a finished job.
            Self::Change if is_timed => waiting.into(),
            // Of the finished jobs, only failed jobs are likely to run again.
            Self::Change => [&waiting[..], &[JobState::Failed]].concat(),
        }
    }

    /// Whether the action is possible for jobs in this state.
    pub fn is_for(self, state: JobState) -> bool {
        let is_held = matches!(state, JobState::Claimed | JobState::Running);
        match self {
            Self::Retry | Self::Discard => !Self::Cancel.is_for(state),
            Self::Cancel => is_held || Self::Cancel.states(None).contains(&state),
            Self::Change => !is_held,
        }
    }
}

/// `POST /work/bulk`: one action on all jobs that meet conditions, up to 300 in one call.
#[derive(Debug, Clone, Serialize, JsonSchema)]
#[schemars(extend("required" = ["do", "where"]))]
pub struct BulkRequest {
    /// The action.
    #[serde(rename = "do")]
    pub verb: BulkVerb,
    /// The conditions that the jobs must meet. `{}` means all jobs.
    #[serde(rename = "where")]
    pub filter: JobFilter,
    /// With `"do": "change"`: the changes, with the fields of `POST /work/change`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub change: Option<JobChanges>,
    /// With `"do": "retry"`: runs the jobs without waiting for their dependencies, also those that an earlier retry left
    /// `blocked`. Default: `false`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub ignore_dependencies: bool,
    /// The maximum number of jobs in this call; values above 300 count as 300. Default: 300.
    #[schemars(range(min = 1, max = RETRY_MAX))]
    pub limit: u32,
    /// Continues after an earlier call: its `next`.
    #[serde(skip_serializing_if = "Option::is_none", serialize_with = "as_text")]
    #[schemars(with = "Option<String>", extend("examples" = ["c1-0"]))]
    pub after: Option<Cursor>,
    /// Whether the call only shows what it would do. Default: `false`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
    /// With `dry_run`: counts all matching jobs, whatever `limit` is, and adds `summary` to the response. Default: `false`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub summary: bool,
    /// The name of the person or program that does this. The `changes` of changed jobs show it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// Makes the call safe to retry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request_id: Option<RequestId>,
}

#[expect(clippy::ref_option, reason = "serde hands a field to its serializer by reference")]
fn as_text<S: serde::Serializer>(cursor: &Option<Cursor>, to: S) -> Result<S::Ok, S::Error> {
    match cursor {
        Some(cursor) => to.collect_str(cursor),
        None => to.serialize_none(),
    }
}

/// A bulk request, and perhaps the ids in its `where.work_ids`.
#[derive(Debug, Clone)]
pub struct BulkSelection {
    /// The action and the other conditions.
    pub request: BulkRequest,
    /// Only jobs with one of these ids, at most 1000. `None`: any id. The server refuses an empty list.
    pub work_ids: Option<Vec<JobId>>,
}

impl BulkSelection {
    /// Reads a body without `where.retrying`.
    pub fn parse(body: &[u8]) -> Result<Self, ApiError> {
        Self::read(body, |_| Ok(()))
    }

    /// Reads any body. Also returns its `where.retrying`.
    pub fn parse_with_retrying(body: &[u8]) -> Result<(Self, Option<bool>), ApiError> {
        let mut retrying = None;
        let among = Self::read(body, |fields| {
            fields.boolean_parameter("retrying").map(|is_retrying| retrying = is_retrying)
        })?;
        Ok((among, retrying))
    }

    fn read(
        body: &[u8],
        more: impl FnOnce(&mut Fields<'_>) -> Result<(), ApiError>,
    ) -> Result<Self, ApiError> {
        let mut work_ids = None;
        let request = BulkRequest::read(body, |conditions| {
            if conditions.has("work_ids") {
                let ids = conditions.names("work_ids", JobId::parse)?;
                if ids.is_empty() {
                    return Err(ApiError::invalid("work_ids", NOT_EMPTY));
                }
                work_ids = Some(ids);
            }
            more(conditions)
        })?;
        Ok(Self { request, work_ids })
    }
}

impl Serialize for BulkSelection {
    // Not derived, because the ids belong inside a field of the request.
    fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        #[derive(Serialize)]
        struct Conditions<'a> {
            #[serde(flatten)]
            filter: &'a JobFilter,
            work_ids: &'a [JobId],
        }
        let Some(work_ids) = &self.work_ids else { return self.request.serialize(to) };
        let conditions = Conditions { filter: &self.request.filter, work_ids };
        let conditions = serde_json::value::to_raw_value(&conditions).map_err(S::Error::custom)?;
        let request = serde_json::to_string(&self.request).map_err(S::Error::custom)?;
        let mut fields: BTreeMap<&str, &RawValue> =
            serde_json::from_str(&request).map_err(S::Error::custom)?;
        fields.insert("where", &conditions);
        fields.serialize(to)
    }
}

/// The reason why an empty condition is refused.
const NOT_EMPTY: &str = "must not be empty; leave it out to mean any";

impl BulkRequest {
    /// Reads a body without `where.work_ids`. [`BulkSelection`] reads any body.
    pub fn parse(body: &[u8]) -> Result<Self, ApiError> {
        Self::read(body, |_| Ok(()))
    }

    /// Reads a body. `more` takes the conditions that a [`JobFilter`] doesn't have.
    fn read(
        body: &[u8],
        more: impl FnOnce(&mut Fields<'_>) -> Result<(), ApiError>,
    ) -> Result<Self, ApiError> {
        let mut fields = Fields::from_body(body)?;
        let expected = "\"retry\", \"cancel\", \"discard\" or \"change\"";
        let verb: BulkVerb =
            fields.value("do", expected)?.ok_or_else(|| missing("do", expected))?;
        let filter = nested(&mut fields, "where", |inner| {
            // A variable that was never set would mean all jobs.
            let is_empty = |value: &str| matches!(value, "null" | "\"\"" | "[]" | "{}");
            if let Some((name, _)) = inner.rest().find(|(_, value)| is_empty(value)) {
                return Err(ApiError::invalid(name, NOT_EMPTY));
            }
            more(inner)?;
            JobFilter::from_fields(inner)
        })?;
        let filter = filter.ok_or_else(|| {
            missing("where", "the jobs that are meant, such as {\"queue\": \"mail\"}; {} means all")
        })?;
        let change = nested(&mut fields, "change", JobChanges::from_fields)?;
        let limit = fields.integer("limit", 1..=u64::from(RETRY_MAX))?;
        let after = fields.value::<String>("after", "the `next` of an earlier call")?;
        let after = after.map(|text| {
            Cursor::parse(&text)
                .ok_or_else(|| ApiError::invalid("after", "must be the `next` of an earlier call"))
        });
        let request = Self {
            verb,
            filter,
            limit: limit.and_then(|limit| limit.try_into().ok()).unwrap_or(JOBS_AT_ONCE),
            after: after.transpose()?,
            ignore_dependencies: fields
                .value("ignore_dependencies", "true or false")?
                .unwrap_or(false),
            dry_run: fields.value("dry_run", "true or false")?.unwrap_or(false),
            summary: fields.value("summary", "true or false")?.unwrap_or(false),
            by: by(&mut fields)?,
            request_id: fields.request_id()?,
            change,
        };
        fields.finish_of::<Self>()?;
        let is_allowed =
            |state| verb.is_for(state) || request.ignore_dependencies && state == JobState::Blocked;
        if let Some(state) = request.filter.states.iter().find(|state| !is_allowed(**state)) {
            let reason = format!("can't be `{}` for this action", state.as_str());
            return Err(ApiError::invalid("where.state", reason));
        }
        if request.ignore_dependencies && verb != BulkVerb::Retry {
            return Err(ApiError::invalid("ignore_dependencies", "is only for \"do\": \"retry\""));
        }
        if request.filter.past.archived == Some(true) && verb != BulkVerb::Discard {
            return Err(ApiError::invalid("where.archived", "is only for \"do\": \"discard\""));
        }
        let is_for_finished = matches!(verb, BulkVerb::Retry | BulkVerb::Discard);
        if request.filter.past.stopped == Some(true) && is_for_finished {
            let reason = "selects unfinished jobs; to run them now, change their delay to 0, and to end them, cancel them";
            return Err(ApiError::invalid("where.stopped", reason));
        }
        if request.summary && !request.dry_run {
            return Err(ApiError::invalid("summary", "requires `dry_run`"));
        }
        let changes = request.change.as_ref().is_some_and(|change| !change.are_none());
        match (request.verb == BulkVerb::Change, changes) {
            (true, false) => Err(missing("change", "the changes, such as {\"priority\": 80}")),
            (false, true) => Err(ApiError::invalid("change", "is only for \"do\": \"change\"")),
            _ => Ok(request),
        }
    }
}

/// Reads a nested object with `read`. Errors name the nested field, such as `where.state`.
fn nested<T>(
    fields: &mut Fields<'_>,
    name: &str,
    read: impl FnOnce(&mut Fields<'_>) -> Result<T, ApiError>,
) -> Result<Option<T>, ApiError> {
    let Some(raw) = fields.raw(name).filter(|raw| raw.get() != "null") else { return Ok(None) };
    let mut inner =
        Fields::from_raw(raw).map_err(|_| ApiError::invalid(name, "must be an object"))?;
    let value = read(&mut inner).and_then(|value| inner.finish().map(|()| value));
    value.map(Some).map_err(|problem| {
        let field = problem.details.get("field").and_then(serde_json::Value::as_str).unwrap_or("");
        let field = format!("{name}.{field}");
        problem.with("field", field)
    })
}

/// The response to `POST /work/bulk`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BulkResponse {
    /// `retried`, `cancelled`, `discarded` or `changed`, also when no job was found.
    pub status: BulkStatus,
    /// How many jobs were affected, or would be.
    pub count: u64,
    /// After a `dry_run`: the ids of the first jobs, at most 10.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub work_ids: Vec<JobId>,
    /// Send this as `after` to continue; `null` at the end.
    #[serde(default)]
    pub next: Option<String>,
    /// Why the call stopped early: a queue is full.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stopped: Option<String>,
    /// How many jobs met the conditions but were refused, for example because a dependency or a queue is gone, or because
    /// an unfinished job still needs a job to discard. Absent if none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub skipped: Option<u64>,
    /// The servers whose archives a discard couldn't search. They erase the same jobs as the others, but may have further ones.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unsearched: Vec<String>,
    /// What else the action would change, if the request asked for that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub summary: Option<BulkSummary>,
    /// Whether the call only showed what it would do.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
    /// `true` if an earlier call already did this; absent otherwise.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub duplicate: bool,
    /// The revision of this response.
    pub rev: Rev,
}

/// When the jobs of a dry run were counted, and which other jobs would change with them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BulkSummary {
    /// To act only on the counted jobs, send this as `where.unchanged_since_ms`, and stop after `count` jobs.
    pub counted_at_ms: u64,
    /// How many other jobs wait for these jobs, and would see them fail. Beyond 50,000 dependencies it is a lower bound.
    pub dependents: u64,
    /// The ids of the first dependents, at most 10.
    pub dependent_ids: Vec<JobId>,
    /// How many children of these jobs would be cancelled or retried with them, without their own descendants.
    pub children: u64,
}

/// The response to `GET /work/count`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CountResponse {
    /// How many jobs meet the conditions.
    pub count: u64,
    /// With `by=state`: how many of these jobs are in each state; states without jobs are absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub states: Option<StateCounts>,
    /// The revision of this response.
    pub rev: Rev,
}

/// Jobs whose errors differ only in numbers and ids.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ErrorGroup {
    /// The group's id. Other calls accept it as `error_group`.
    pub id: ErrorGroupId,
    /// The error, with `#` in place of words with digits.
    pub error: String,
    /// How many jobs have this error.
    pub count: u64,
    /// How many of these jobs each queue has: the 20 queues with the most.
    #[serde(default)]
    pub queues: BTreeMap<QueueName, u64>,
    /// The same for the jobs' types, which are the names of their tasks.
    #[serde(default)]
    pub work_types: BTreeMap<state::WorkType, u64>,
    /// When the first of these jobs ended, in ms since the Unix epoch.
    pub first_at_ms: u64,
    /// When the last of these jobs ended, in ms since the Unix epoch.
    pub last_at_ms: u64,
    /// The job that ended last.
    pub work_id: JobId,
    /// The complete error of that job.
    pub example: String,
    /// A text that is true of all these jobs: their error, with `#` in place of the words that differ.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub label: Option<String>,
}

/// The response to `GET /work/errors`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ErrorsResponse {
    /// The groups, the most frequent error first.
    pub errors: Vec<ErrorGroup>,
    /// How many jobs have an error.
    pub count: u64,
    /// The revision of this response.
    pub rev: Rev,
}
