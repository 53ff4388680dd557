//! Queues: their settings and their jobs.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize, Serializer};
use state::{
    MAX_AGE_MS_MAX, MAX_AGE_MS_MIN, MAX_ATTEMPTS_MAX, PAUSE_BY_OPERATOR_MS_MAX, Patch, QueueName,
    RATE_MAX, RATE_PERIOD_MS_MAX, RATE_PERIOD_MS_MIN, RequestId, Rev, ShareName,
};

use super::{
    ApiError, Done, Freshness, LEASE_MS, PAGE_MAX, StateCounts,
    fields::{Fields, missing},
    query::{self, NonStringParameters},
    read::freshness,
    schema::{DurationMs, Setting},
};

/// The highest limit of a queue: the largest integer that all JSON parsers read exactly.
const COUNT_MAX: u64 = (1 << 53) - 1;

/// `PUT /queues/{name}`. Absent fields keep their values. `null` removes a limit, or restores the default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct SetQueueRequest {
    /// Whether the queue is paused: workers get none of its jobs.
    #[serde(skip_serializing_if = "is_kept", serialize_with = "patch")]
    #[schemars(with = "Setting<bool>")]
    pub paused: Patch<bool>,
    /// How many unfinished jobs the queue may have. Beyond that, adds fail with `queue_full`.
    #[serde(skip_serializing_if = "is_kept", serialize_with = "patch")]
    #[schemars(with = "Setting<u64>", extend("minimum" = 1, "maximum" = COUNT_MAX))]
    pub max_jobs: Patch<u64>,
    /// How many bytes the payloads of unfinished jobs may take. Beyond that, adds fail with `queue_full`.
    #[serde(skip_serializing_if = "is_kept", serialize_with = "patch")]
    #[schemars(with = "Setting<u64>", extend("minimum" = 1, "maximum" = COUNT_MAX))]
    pub max_bytes: Patch<u64>,
    /// The default `lease_ms` of the queue's jobs.
    #[serde(skip_serializing_if = "is_kept", serialize_with = "patch")]
    #[schemars(with = "Setting<DurationMs>", extend("minimum" = LEASE_MS.start(), "maximum" = LEASE_MS.end()))]
    pub default_lease_ms: Patch<u64>,
    /// The default `max_attempts` of the queue's jobs.
    #[serde(skip_serializing_if = "is_kept", serialize_with = "patch")]
    #[schemars(with = "Setting<u32>", extend("minimum" = 1, "maximum" = MAX_ATTEMPTS_MAX))]
    pub max_attempts: Patch<u32>,
    /// The queue's concurrency: how many of its jobs may run at once.
    #[serde(skip_serializing_if = "is_kept", serialize_with = "patch")]
    #[schemars(with = "Setting<u64>", extend("minimum" = 1, "maximum" = COUNT_MAX))]
    pub max_leased: Patch<u64>,
    /// How many jobs may start within any `rate_period_ms`. A job counts as often as its `cost` says.
    #[serde(skip_serializing_if = "is_kept", serialize_with = "patch")]
    #[schemars(with = "Setting<u32>", extend("minimum" = 1, "maximum" = RATE_MAX))]
    pub rate: Patch<u32>,
    /// The period of `rate`, which it requires. Default: 1 s.
    #[serde(skip_serializing_if = "is_kept", serialize_with = "patch")]
    #[schemars(with = "Setting<DurationMs>", extend("minimum" = RATE_PERIOD_MS_MIN, "maximum" = RATE_PERIOD_MS_MAX))]
    pub rate_period_ms: Patch<u64>,
    /// The same as `rate` with a period of 1 s.
    #[serde(skip_serializing_if = "is_kept", serialize_with = "patch")]
    #[schemars(with = "Setting<u32>", extend("minimum" = 1, "maximum" = RATE_MAX))]
    pub rate_per_second: Patch<u32>,
    /// Whether the queue is private: only workers that name it get its jobs.
    #[serde(skip_serializing_if = "is_kept", serialize_with = "patch")]
    #[schemars(with = "Setting<bool>")]
    pub private: Patch<bool>,
    /// How long smaller jobs may overtake a job that waits for free capacity. Then a worker is reserved for that job:
    /// it gets no other jobs until the job starts, or until the worker has been idle for 5 s.
    #[serde(skip_serializing_if = "is_kept", serialize_with = "patch")]
    #[schemars(with = "Setting<DurationMs>", extend("minimum" = 0, "maximum" = LEASE_MS.end()))]
    pub reserve_after_ms: Patch<u64>,
    /// The concurrency of each share: how many of its jobs may run at once. Jobs without a share have no such limit.
    #[serde(skip_serializing_if = "is_kept", serialize_with = "patch")]
    #[schemars(with = "Setting<u64>", extend("minimum" = 1, "maximum" = COUNT_MAX))]
    pub share_max_leased: Patch<u64>,
    /// Like `rate`, for each share. Jobs without a share have no such limit.
    #[serde(skip_serializing_if = "is_kept", serialize_with = "patch")]
    #[schemars(with = "Setting<u32>", extend("minimum" = 1, "maximum" = RATE_MAX))]
    pub share_rate: Patch<u32>,
    /// The period of `share_rate`. Default: 1 s.
    #[serde(skip_serializing_if = "is_kept", serialize_with = "patch")]
    #[schemars(with = "Setting<DurationMs>", extend("minimum" = RATE_PERIOD_MS_MIN, "maximum" = RATE_PERIOD_MS_MAX))]
    pub share_rate_period_ms: Patch<u64>,
    /// Jobs without `max_attempts` and `expires_in_ms` get attempts until they are this old, counted from the end of their
    /// delay. Then they expire. A queue can't have both this and `max_attempts`.
    #[serde(skip_serializing_if = "is_kept", serialize_with = "patch")]
    #[schemars(with = "Setting<DurationMs>", extend("minimum" = MAX_AGE_MS_MIN, "maximum" = MAX_AGE_MS_MAX))]
    pub max_age_ms: Patch<u64>,
    /// A private queue to which jobs move instead of failing. They are `pending` there, with new attempts. The queue is created
    /// if needed.
    #[serde(skip_serializing_if = "is_kept", serialize_with = "patch")]
    #[schemars(with = "Setting<QueueName>")]
    pub dead_letters_to: Patch<QueueName>,
    /// Jobs also move there after this many attempts, even if they have more. Requires `dead_letters_to`.
    #[serde(skip_serializing_if = "is_kept", serialize_with = "patch")]
    #[schemars(with = "Setting<u32>", extend("minimum" = 1, "maximum" = MAX_ATTEMPTS_MAX))]
    pub dead_letters_after: Patch<u32>,
    /// Makes the call safe to retry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request_id: Option<RequestId>,
}

impl SetQueueRequest {
    /// Reads a body. An empty body creates the queue if needed, and changes nothing else.
    pub fn parse(body: &[u8]) -> Result<Self, ApiError> {
        let mut fields = Fields::from_optional_body(body)?;
        let lease = |fields: &mut Fields<'_>| fields.duration_ms("default_lease_ms", LEASE_MS);
        let request = Self {
            paused: fields.patch("paused", |fields| fields.value("paused", "true or false"))?,
            max_jobs: count(&mut fields, "max_jobs")?,
            max_bytes: count(&mut fields, "max_bytes")?,
            default_lease_ms: fields.patch("default_lease_ms", lease)?,
            max_attempts: number(&mut fields, "max_attempts", MAX_ATTEMPTS_MAX)?,
            max_leased: count(&mut fields, "max_leased")?,
            rate: number(&mut fields, "rate", RATE_MAX)?,
            rate_period_ms: period(&mut fields, "rate_period_ms")?,
            rate_per_second: number(&mut fields, "rate_per_second", RATE_MAX)?,
            private: fields.patch("private", |fields| fields.value("private", "true or false"))?,
            reserve_after_ms: fields.patch("reserve_after_ms", |fields| {
                fields.duration_ms("reserve_after_ms", 0..=*LEASE_MS.end())
            })?,
            share_max_leased: count(&mut fields, "share_max_leased")?,
            share_rate: number(&mut fields, "share_rate", RATE_MAX)?,
            share_rate_period_ms: period(&mut fields, "share_rate_period_ms")?,
            max_age_ms: fields.patch("max_age_ms", |fields| {
                fields.duration_ms("max_age_ms", MAX_AGE_MS_MIN..=MAX_AGE_MS_MAX)
            })?,
            dead_letters_to: fields.patch("dead_letters_to", |fields| {
                fields.name("dead_letters_to", QueueName::parse)
            })?,
            dead_letters_after: number(&mut fields, "dead_letters_after", MAX_ATTEMPTS_MAX)?,
            request_id: fields.request_id()?,
        };
        fields.finish_of::<Self>()?;

        if !is_kept(&request.rate) && !is_kept(&request.rate_per_second) {
            let reason = "can't be combined with `rate`; send one of them";
            return Err(ApiError::invalid("rate_per_second", reason));
        }
        let has_period = matches!(request.rate_period_ms, Patch::Set(_));
        if !is_kept(&request.rate_period_ms) && is_kept(&request.rate)
            || has_period && request.rate == Patch::Clear
        {
            return Err(ApiError::invalid("rate_period_ms", "requires `rate`; send both"));
        }
        Ok(request)
    }
}

fn period(fields: &mut Fields<'_>, name: &str) -> Result<Patch<u64>, ApiError> {
    fields.patch(name, |fields| fields.duration_ms(name, RATE_PERIOD_MS_MIN..=RATE_PERIOD_MS_MAX))
}

fn count(fields: &mut Fields<'_>, name: &str) -> Result<Patch<u64>, ApiError> {
    fields.patch(name, |fields| fields.integer(name, 1..=COUNT_MAX))
}

fn number(fields: &mut Fields<'_>, name: &str, most: u32) -> Result<Patch<u32>, ApiError> {
    fields.patch(name, |fields| {
        let number = fields.integer(name, 1..=u64::from(most))?;
        Ok(number.map(|number| number.try_into().expect("the range was checked")))
    })
}

pub(super) fn is_kept<T>(setting: &Patch<T>) -> bool {
    matches!(setting, Patch::Keep)
}

pub(super) fn patch<T: Serialize, S: Serializer>(
    setting: &Patch<T>,
    to: S,
) -> Result<S::Ok, S::Error> {
    match setting {
        Patch::Set(value) => value.serialize(to),
        Patch::Clear | Patch::Keep => to.serialize_none(),
    }
}

/// The body of simple calls such as `purge`. It may be empty.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct OperationRequest {
    /// Makes the call safe to retry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request_id: Option<RequestId>,
}

impl OperationRequest {
    /// Reads a body, which may be empty.
    pub fn parse(body: &[u8]) -> Result<Self, ApiError> {
        let mut fields = Fields::from_optional_body(body)?;
        let request_id = fields.request_id()?;
        fields.finish_of::<Self>().map(|()| Self { request_id })
    }
}

/// `POST /queues/{name}/pause`. An empty body pauses the whole queue until you resume it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct PauseQueueRequest {
    /// Pauses only this share of the queue. Requires `for_ms`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub share: Option<ShareName>,
    /// How long no job of the queue or the share starts. Of two such pauses, the later end applies.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<DurationMs>", extend("minimum" = 1, "maximum" = PAUSE_BY_OPERATOR_MS_MAX))]
    pub for_ms: Option<u64>,
    /// Makes the call safe to retry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request_id: Option<RequestId>,
}

impl PauseQueueRequest {
    /// Reads a body, which may be empty. A result with `share` has `for_ms`.
    pub fn parse(body: &[u8]) -> Result<Self, ApiError> {
        let mut fields = Fields::from_optional_body(body)?;
        let request = Self {
            share: fields.name("share", ShareName::parse)?,
            for_ms: fields.duration_ms("for_ms", 1..=PAUSE_BY_OPERATOR_MS_MAX)?,
            request_id: fields.request_id()?,
        };
        fields.finish_of::<Self>()?;
        if request.share.is_some() && request.for_ms.is_none() {
            return Err(missing("for_ms", "how long to pause the share, such as \"1h\""));
        }
        Ok(request)
    }
}

/// `POST /queues/{name}/resume`. An empty body ends all pauses of the whole queue, and leaves its paused shares paused.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct ResumeQueueRequest {
    /// Resumes only this share of the queue: ends its pause, and frees its `share_rate`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub share: Option<ShareName>,
    /// Makes the call safe to retry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request_id: Option<RequestId>,
}

impl ResumeQueueRequest {
    /// Reads a body, which may be empty.
    pub fn parse(body: &[u8]) -> Result<Self, ApiError> {
        let mut fields = Fields::from_optional_body(body)?;
        let request = Self {
            share: fields.name("share", ShareName::parse)?,
            request_id: fields.request_id()?,
        };
        fields.finish_of::<Self>().map(|()| request)
    }
}

/// The query of a list that is sorted by name, such as `GET /queues`.
#[derive(Debug, Clone, PartialEq, Eq, JsonSchema)]
#[schemars(rename = "NamesQueryOf{Name}")]
pub struct NamesQuery<Name> {
    /// The maximum number of entries on a page. Default: 1000.
    #[schemars(range(min = 1, max = PAGE_MAX))]
    pub limit: u32,
    /// Continues after an earlier page: its `next`.
    pub after: Option<Name>,
    /// Whether the response includes all acknowledged changes (`linearizable`) or may be older (`stale`). Default:
    /// `linearizable`.
    #[schemars(rename = "consistency", default)]
    pub freshness: Freshness,
}

impl<Name> NamesQuery<Name> {
    /// Reads the query of such a list.
    pub fn parse(
        query: Option<&str>,
        name: fn(&str) -> Result<Name, state::InvalidName>,
    ) -> Result<Self, ApiError> {
        let kinds = NonStringParameters { numbers: &["limit"], ..NonStringParameters::default() };
        let parameters = query::parameters(query.unwrap_or_default(), kinds)?;
        let mut fields = Fields::from_parameters(&parameters)?;
        let read = Self::from_fields(&mut fields, name)?;
        fields.finish_of::<NamesQuery<QueueName>>().map(|()| read)
    }

    pub(super) fn from_fields(
        fields: &mut Fields<'_>,
        name: fn(&str) -> Result<Name, state::InvalidName>,
    ) -> Result<Self, ApiError> {
        Ok(Self {
            limit: limit(fields)?.unwrap_or(PAGE_MAX),
            after: fields.name("after", name)?,
            freshness: freshness(fields)?,
        })
    }
}

/// Takes the `limit` of a page.
pub(super) fn limit(fields: &mut Fields<'_>) -> Result<Option<u32>, ApiError> {
    let limit = fields.integer("limit", 1..=u64::from(PAGE_MAX))?;
    Ok(limit.map(|limit| limit.try_into().expect("the range was checked")))
}

/// A queue: its settings and its jobs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Queue {
    /// The queue's name.
    pub queue: QueueName,
    /// Whether the queue is paused until you resume it.
    pub paused: bool,
    /// If the queue is paused for a time: the end of that pause, in ms since the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused_until_ms: Option<u64>,
    /// How many unfinished jobs the queue may have; `null`: no limit.
    pub max_jobs: Option<u64>,
    /// How many bytes the payloads of unfinished jobs may take; `null`: no limit.
    pub max_bytes: Option<u64>,
    /// The default `lease_ms` of the queue's jobs; `null`: 30 s.
    pub default_lease_ms: Option<u64>,
    /// The default `max_attempts` of the queue's jobs; `null`: 25.
    pub max_attempts: Option<u32>,
    /// How many jobs may run at once; `null`: no limit.
    pub max_leased: Option<u64>,
    /// How many jobs may start within any `rate_period_ms`, each counted by its `cost`; absent: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rate: Option<u32>,
    /// The period of `rate`, in ms; absent: 1 s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rate_period_ms: Option<u64>,
    /// The same as `rate` if its period is 1 s; otherwise `null`.
    pub rate_per_second: Option<u32>,
    /// `true` if the queue is private: only workers that name it get its jobs.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub private: bool,
    /// How long smaller jobs may overtake a job that waits for free capacity, in ms; absent: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reserve_after_ms: Option<u64>,
    /// How many jobs of each share may run at once; absent: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub share_max_leased: Option<u64>,
    /// Like `rate`, for each share; absent: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub share_rate: Option<u32>,
    /// The period of `share_rate`, in ms; absent: 1 s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub share_rate_period_ms: Option<u64>,
    /// The age at which jobs expire, in ms, if that limits their attempts instead of `max_attempts`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_age_ms: Option<u64>,
    /// The queue to which jobs move instead of failing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dead_letters_to: Option<QueueName>,
    /// After how many attempts jobs move there, even if they have more.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dead_letters_after: Option<u32>,
    /// How many unfinished jobs the queue has.
    pub jobs: u64,
    /// The bytes of their payloads.
    pub bytes: u64,
    /// How many jobs workers hold.
    pub leased: u64,
    /// How many jobs could run at once, for autoscalers: the leased jobs and those that could start within a second, at most
    /// `max_leased`. It is at least 1 while only a rate limit holds jobs back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub demand: Option<u64>,
    /// How many jobs are in each state; states without jobs are absent.
    pub by_status: StateCounts,
    /// How long the oldest pending job has been ready, in ms; `null` when no job is pending.
    pub oldest_pending_ms: Option<u64>,
}

/// The response to `GET /queues`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct QueuesResponse {
    /// The queues, by name.
    pub queues: Vec<Queue>,
    /// The number of queues in the response.
    pub count: usize,
    /// Send this as `after` to get the next page; `null` at the end.
    #[serde(default)]
    pub next: Option<QueueName>,
    /// The revision of this response.
    pub rev: Rev,
}

/// The response to `GET /queues/{name}`: the queue's fields and `rev`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct QueueResponse {
    /// The queue.
    #[serde(flatten)]
    pub queue: Queue,
    /// The revision of this response.
    pub rev: Rev,
}

/// A share of which no job can start now.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LimitedShare {
    /// The share's name.
    pub share: ShareName,
    /// If the share is paused: for how much longer, in ms.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused_for_ms: Option<u64>,
    /// If the share has used up `share_rate`: the time until its next job can start, in ms.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rate_resets_in_ms: Option<u64>,
    /// If the share has reached `share_max_leased`: that limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_leased: Option<u64>,
}

/// The response to `GET /queues/{name}/shares`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SharesResponse {
    /// The shares that are paused or at a limit, by name.
    pub shares: Vec<LimitedShare>,
    /// The number of shares in the response.
    pub count: usize,
    /// Send this as `after` to get the next page; `null` at the end.
    #[serde(default)]
    pub next: Option<ShareName>,
    /// The revision of this response.
    pub rev: Rev,
}

/// The response to `PUT /queues/{name}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SetQueueResponse {
    /// `created` or `updated`.
    pub status: Done,
    /// The queue as it is now.
    #[serde(flatten)]
    pub queue: Queue,
    /// `true` if an earlier call already did this; absent otherwise.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub duplicate: bool,
    /// The revision of this response.
    pub rev: Rev,
}

/// The response to `pause`, `resume`, `purge` and `DELETE` of a queue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct QueueOperated {
    /// What the call did.
    pub status: Done,
    /// The queue's name.
    pub queue: QueueName,
    /// The share that was paused or resumed; absent if the call was for the whole queue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub share: Option<ShareName>,
    /// After `purged`: how many jobs were cancelled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub count: Option<u64>,
    /// `true` if an earlier call already did this; absent otherwise.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub duplicate: bool,
    /// The revision of this response.
    pub rev: Rev,
}

#[cfg(test)]
mod tests;
