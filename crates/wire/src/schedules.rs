//! Schedules: jobs at recurring times.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use state::{JobId, RequestId, Rev, ScheduleName};

use super::{
    AddRequest, ApiError, Done, Freshness, NamesQuery, RelatedJob,
    fields::{Fields, missing},
    jobs::not_both,
    query::{self, NonStringParameters},
    read::freshness,
    schema::{DurationMs, required},
};

/// The shortest and the longest period, ms.
const EVERY_MS: std::ops::RangeInclusive<u64> = 1_000..=100 * 365 * 24 * 3_600_000;
/// The longest expression, bytes.
const EXPRESSION_MAX: usize = 256;
/// The highest `missed_max`.
const MISSED_MAX: u32 = 1000;
/// The maximum number of times in a response.
const TIMES_MAX: u64 = 100;
const KINDS: NonStringParameters =
    NonStringParameters { lists: &[], repeated: &[], numbers: &["limit", "times"] };

/// What to do about times that were missed while the cluster was down.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MissedTimes {
    /// Adds no jobs for them.
    None,
    /// Adds one job, for the last missed time.
    #[default]
    Last,
    /// Adds a job for each of the last `missed_max` missed times.
    All,
}

/// What to do if the previous job hasn't ended yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Overlapping {
    /// Adds the next job anyway. With a `group`, the jobs run one after the other.
    #[default]
    Add,
    /// Skips the time.
    Skip,
}

/// `PUT /schedules/{name}`.
#[derive(Debug, Clone, Serialize, JsonSchema)]
#[schemars(extend("required" = [], "oneOf" = required(&["cron", "every_ms"])))]
pub struct SetScheduleRequest {
    /// The times: `minute hour day month weekday`, or `@hourly`, `@daily`, `@weekly`, `@monthly`, `@yearly`. With six
    /// fields, the first counts seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("examples" = ["0 3 * * *"]))]
    pub cron: Option<String>,
    /// The time zone of `cron`, such as `Europe/Berlin`. Default: `UTC`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("examples" = ["Europe/Berlin"]))]
    pub time_zone: Option<String>,
    /// Instead of `cron`: the interval between two times, counted from the Unix epoch. So `1h` means every full hour.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<DurationMs>", extend("minimum" = EVERY_MS.start(), "maximum" = EVERY_MS.end()))]
    pub every_ms: Option<u64>,
    /// The job to add each time, with the fields of `POST /work/add` except `work_id`, `depends_on` and `unique`.
    /// Default: `{}`.
    pub job: AddRequest,
    /// What to do about times that were missed while the cluster was down. Default: `last`.
    pub missed: MissedTimes,
    /// With `"missed": "all"`: the maximum number of jobs to add for missed times. Default: 100.
    #[schemars(range(min = 1, max = MISSED_MAX))]
    pub missed_max: u32,
    /// What to do if the previous job hasn't ended yet. Default: `add`.
    pub overlap: Overlapping,
    /// Whether the schedule is paused. Default: unchanged; `false` for a new schedule.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub paused: Option<bool>,
    /// Makes the call safe to retry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request_id: Option<RequestId>,
}

impl SetScheduleRequest {
    /// Reads a body.
    pub fn parse(body: &[u8]) -> Result<Self, ApiError> {
        let mut fields = Fields::from_body(body)?;
        not_both(&fields, "cron", "every_ms")?;
        let request = Self {
            cron: expression(&mut fields, "cron")?,
            time_zone: expression(&mut fields, "time_zone")?,
            every_ms: fields.duration_ms("every_ms", EVERY_MS)?,
            job: job(&mut fields)?,
            missed: fields.value("missed", "\"none\", \"last\" or \"all\"")?.unwrap_or_default(),
            missed_max: fields
                .integer("missed_max", 1..=u64::from(MISSED_MAX))?
                .and_then(|most| most.try_into().ok())
                .unwrap_or(100),
            overlap: fields.value("overlap", "\"add\" or \"skip\"")?.unwrap_or_default(),
            paused: fields.value("paused", "true or false")?,
            request_id: fields.request_id()?,
        };
        fields.finish_of::<Self>()?;
        if request.cron.is_none() && request.every_ms.is_none() {
            return Err(missing("cron", "the times, such as \"0 3 * * *\", or `every_ms`"));
        }
        if request.every_ms.is_some() && request.time_zone.is_some() {
            return Err(ApiError::invalid("time_zone", "is only for `cron`"));
        }
        Ok(request)
    }
}

fn expression(fields: &mut Fields<'_>, name: &str) -> Result<Option<String>, ApiError> {
    let text = fields.value::<String>(name, "a string")?;
    if text.as_ref().is_some_and(|text| text.len() > EXPRESSION_MAX) {
        return Err(ApiError::invalid(name, format!("must be at most {EXPRESSION_MAX} bytes")));
    }
    Ok(text)
}

fn job(fields: &mut Fields<'_>) -> Result<AddRequest, ApiError> {
    let Some(raw) = fields.raw("job").filter(|raw| raw.get() != "null") else {
        return AddRequest::from_fields(Fields::none());
    };
    let inner = Fields::from_raw(raw).map_err(|_| ApiError::invalid("job", "must be an object"))?;
    // The short form isn't supported here, because a typo would affect every job.
    let has_payload = inner.has("payload") || inner.has("config");
    let whole = format!("{{\"payload\":{{}},{}", raw.get().trim_start_matches([' ', '\n', '{']));
    let inner = if has_payload || inner.names_given().is_empty() {
        inner
    } else {
        Fields::from_body(whole.as_bytes())?
    };
    let job = AddRequest::from_fields(inner).map_err(|error| {
        let field = error.details.get("field").and_then(serde_json::Value::as_str).unwrap_or("");
        let field = format!("job.{field}");
        error.with("field", field)
    })?;
    let refused = [
        (
            "work_id",
            job.work_id.is_some(),
            "isn't supported here: the id is made from the schedule's name and the time",
        ),
        ("depends_on", !job.depends_on.is_empty(), "isn't supported in a schedule"),
        (
            "private",
            job.private.is_some(),
            "isn't supported in a schedule; set it with `PUT /queues/{name}`",
        ),
        (
            "unique",
            job.unique.is_some(),
            "isn't supported in a schedule; use `\"overlap\": \"skip\"`",
        ),
        ("run_at_ms", job.run_at_ms.is_some(), "isn't supported in a schedule; use `delay_ms`"),
    ];
    match refused.iter().find(|(_, is_given, _)| *is_given) {
        Some((field, _, reason)) => Err(ApiError::invalid(&format!("job.{field}"), *reason)),
        None => Ok(job),
    }
}

/// How many of a schedule's next times the response lists.
#[derive(Debug, Clone, Copy, PartialEq, Eq, JsonSchema)]
pub struct ScheduleQuery {
    /// How many of the next times to show. Default: 1.
    #[schemars(range(min = 1, max = TIMES_MAX))]
    pub times: usize,
}

impl ScheduleQuery {
    /// Reads a query that may only have `times`.
    pub fn parse(query: Option<&str>) -> Result<Self, ApiError> {
        let parameters = query::parameters(query.unwrap_or_default(), KINDS)?;
        let mut fields = Fields::from_parameters(&parameters)?;
        let read = Self::from_fields(&mut fields)?;
        fields.finish_of::<Self>().map(|()| read)
    }

    fn from_fields(fields: &mut Fields<'_>) -> Result<Self, ApiError> {
        let times = fields.integer("times", 1..=TIMES_MAX)?.unwrap_or(1);
        Ok(Self { times: times.try_into().unwrap_or(1) })
    }
}

/// The query of `GET /schedules/{name}`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, JsonSchema)]
// The schemas of both queries keep the names that they were released with.
#[schemars(rename = "ScheduleQuery")]
#[non_exhaustive]
pub struct GetScheduleQuery {
    /// The number of times to show.
    #[schemars(flatten)]
    pub shown: ScheduleQuery,
    /// Whether the response includes all acknowledged changes (`linearizable`) or may be older (`stale`). Default:
    /// `linearizable`.
    #[schemars(rename = "consistency", default)]
    pub freshness: Freshness,
}

impl GetScheduleQuery {
    /// Reads the query.
    pub fn parse(query: Option<&str>) -> Result<Self, ApiError> {
        let parameters = query::parameters(query.unwrap_or_default(), KINDS)?;
        let mut fields = Fields::from_parameters(&parameters)?;
        let query = ScheduleQuery::from_fields(&mut fields)?;
        let freshness = freshness(&mut fields)?;
        fields.finish_of::<Self>().map(|()| Self { shown: query, freshness })
    }
}

/// The query of `GET /schedules`.
#[derive(Debug, Clone, PartialEq, Eq, JsonSchema)]
#[schemars(rename = "NamesQueryOfScheduleName")]
#[non_exhaustive]
pub struct SchedulesQuery {
    /// The page.
    #[schemars(flatten)]
    pub names: NamesQuery<ScheduleName>,
    /// The number of times to show of each schedule.
    #[schemars(flatten)]
    pub shown: ScheduleQuery,
}

impl SchedulesQuery {
    /// Reads the query.
    pub fn parse(query: Option<&str>) -> Result<Self, ApiError> {
        let parameters = query::parameters(query.unwrap_or_default(), KINDS)?;
        let mut fields = Fields::from_parameters(&parameters)?;
        let names = NamesQuery::from_fields(&mut fields, ScheduleName::parse)?;
        let query = ScheduleQuery::from_fields(&mut fields)?;
        fields.finish_of::<Self>().map(|()| Self { names, shown: query })
    }
}

/// A schedule.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Schedule {
    /// The schedule's name.
    pub schedule: ScheduleName,
    /// The times, as a `cron` expression.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cron: Option<String>,
    /// The time zone of `cron`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_zone: Option<String>,
    /// The interval in ms, if there is no `cron`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub every_ms: Option<u64>,
    /// The job to add each time.
    pub job: Box<RawValue>,
    /// What to do about times that were missed while the cluster was down.
    pub missed: MissedTimes,
    /// With `"missed": "all"`: the maximum number of jobs to add for missed times.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missed_max: Option<u32>,
    /// What to do if the previous job hasn't ended yet.
    pub overlap: Overlapping,
    /// Whether the schedule is paused.
    pub paused: bool,
    /// The next times, in ms since the Unix epoch.
    pub times_ms: Vec<u64>,
    /// The last job that the schedule added; `null` before the first.
    #[serde(default)]
    pub last_work_id: Option<JobId>,
    /// The state of that job, as long as the cluster knows the job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last: Option<RelatedJob>,
    /// How many jobs the schedule has added.
    pub added: u64,
    /// How many times were skipped, because of `missed` or `overlap`.
    pub skipped: u64,
}

/// The response to `GET /schedules`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct SchedulesResponse {
    /// The schedules, by name.
    pub schedules: Vec<Schedule>,
    /// The number of schedules in the response.
    pub count: usize,
    /// Send this as `after` to get the next page; `null` at the end.
    #[serde(default)]
    pub next: Option<ScheduleName>,
    /// The revision of this response.
    pub rev: Rev,
}

/// The response to `GET` and `PUT /schedules/{name}`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ScheduleResponse {
    /// `created` or `updated` after a `PUT`; absent otherwise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<Done>,
    /// The schedule.
    pub schedule: Schedule,
    /// `true` if an earlier call already did this; absent otherwise.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub duplicate: bool,
    /// A probable mistake in `cron`, and how to fix it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
    /// The revision of this response.
    pub rev: Rev,
}

/// The response to `pause`, `resume`, `run` and `DELETE` of a schedule.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ScheduleOperated {
    /// What the call did.
    pub status: Done,
    /// The schedule's name.
    pub schedule: ScheduleName,
    /// After `run`: the job that was added.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub work_id: Option<JobId>,
    /// `true` if an earlier call already did this; absent otherwise.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub duplicate: bool,
    /// The revision of this response.
    pub rev: Rev,
}
