//! `add`, `add_batch` and `cancel`.

use std::{collections::BTreeMap, time::Duration};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use state::{
    self, GroupName, JobId, JobState, KEY_BYTES_MAX, OnDependencyFailure, OnDuplicate, QueueName,
    RequestId, Rev, ShareName, WorkType,
};

use super::{
    ApiError, LEASE_MS, Needs, PAYLOAD_BYTES_MAX,
    fields::{Batch, BatchItem, Fields, RawList, missing},
    hint,
    needs::needs,
    schema::DurationMs,
    unique::unique,
};
pub use state::TAGS_MAX;

/// The longest delay, backoff or expiry, ms: 100 years, so that sums of them stay far below 2^53.
pub(super) const DELAY_MS_MAX: u64 = 100 * 365 * 24 * 3_600_000;
/// The maximum number of jobs that one job may wait for.
pub const DEPENDENCIES_MAX: usize = 1000;
/// The most dependencies that the jobs of an atomic batch, or of a `then`, may have in all. All other calls wait while the
/// servers look them up, and ten times as many took long enough to cause an election.
pub const BATCH_DEPENDENCIES_MAX: usize = 10_000;

/// `POST /work/add`, and one item of `add_batch` and of `then`. Every field is optional.
#[derive(Debug, Clone, Default, Serialize, JsonSchema)]
pub struct AddRequest {
    /// The data for the worker: any JSON, up to 1 MiB. `config` is another name for it. Without this field, all unknown
    /// fields of the body become the payload. Default: `{}`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload: Option<Box<RawValue>>,
    /// The job's id. Adding the same job again with the same id changes nothing. Default: a new ULID.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub work_id: Option<JobId>,
    /// The queue that the job waits in. Default: `default`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub queue: Option<QueueName>,
    /// The job's type. Workers can claim only certain types. Default: `default`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub work_type: Option<WorkType>,
    /// Workers get jobs with a higher priority first. Default: 50.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(max = 100))]
    pub priority: Option<u8>,
    /// How long the job waits until workers can claim it. Default: 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<DurationMs>", extend("maximum" = DELAY_MS_MAX))]
    pub delay_ms: Option<u64>,
    /// When workers can claim the job, in ms since the Unix epoch. Send either this or `delay_ms`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub run_at_ms: Option<u64>,
    /// How long a worker holds the job without a heartbeat, unless its claim sets another time. `timeout_seconds` is
    /// the same in seconds. Default: the queue's `default_lease_ms`, else 30 s.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<DurationMs>", extend("minimum" = LEASE_MS.start(), "maximum" = LEASE_MS.end()))]
    pub lease_ms: Option<u64>,
    /// How many attempts the job has. Default: the queue's `max_attempts`, else 25.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 1000))]
    pub max_attempts: Option<u32>,
    /// How long the job waits after a failed attempt. Default: 1 s, doubled each time, up to 5 min.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backoff: Option<Backoff>,
    /// The job ends as `expired` if no worker claims it within this time after the add, including its delay. Default: never.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<DurationMs>", extend("minimum" = 1, "maximum" = DELAY_MS_MAX))]
    pub expires_in_ms: Option<u64>,
    /// The job stays `blocked` until all these jobs are `completed`. At most 1000.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub depends_on: Vec<JobId>,
    /// What happens if a job in `depends_on` doesn't complete: this job also fails (`fail`), or runs anyway (`run`).
    /// Default: `fail`.
    #[serde(skip_serializing_if = "Option::is_none", serialize_with = "dependency_failure")]
    #[schemars(with = "Option<OnDependencyFailure>")]
    pub on_dependency_failure: Option<OnDependencyFailure>,
    /// The jobs of a group run one after the other, in the order in which they were added.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<GroupName>,
    /// Keys and values for finding the job: at most 16, each of up to 256 bytes.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub tags: BTreeMap<String, String>,
    /// What the job needs from its worker's `capacity`, for example `{"cores": 4, "gpu": "a100"}`: a number that the
    /// worker's other jobs leave free, or a text that the worker lists. At most 16. Requires `payload`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub needs: Needs,
    /// How many jobs in `depends_on` must complete. Once too few can, `on_dependency_failure` decides: `fail` fails
    /// this job at once, and `run` starts it when all have ended. Requires `payload`. Default: all.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 1000))]
    pub depends_min: Option<u32>,
    /// How long an attempt may take, with all its heartbeats. Then it ends as `expired`. Requires `payload`. Default:
    /// no limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<DurationMs>", extend("minimum" = LEASE_MS.start(), "maximum" = DELAY_MS_MAX))]
    pub run_max_ms: Option<u64>,
    /// The user, tenant or campaign that the job belongs to. Shares with jobs of the same queue and priority take
    /// turns, however many jobs each has. Jobs without a share form their own share. Requires `payload`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub share: Option<ShareName>,
    /// How much each start of the job counts towards the rates of its queue and its share, for example its tokens. A job that costs
    /// more than one of those rates is refused. It is stored as the tag `quorate.cost`. Requires `payload`. Default: 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = state::RATE_MAX))]
    pub cost: Option<u32>,
    /// If this job creates its queue: whether the queue is private, so that workers must name it to get its jobs.
    /// Requires `payload`. Default: `false`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub private: Option<bool>,
    /// A key of 1 to 4096 bytes. If an unfinished job has the same queue, type and key, `on_duplicate` decides whether
    /// this add is merged into that job. A merged add creates nothing, and the response has that job's `work_id`. The key
    /// is stored as the tag `unique`. Can't be combined with `depends_on`. Requires `payload`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = KEY_BYTES_MAX))]
    pub unique: Option<String>,
    /// When an add with `unique` is merged: into any unfinished job (`skip`), or only into a job that hasn't started
    /// (`follow`). `replace` is like `follow`, and gives that job this payload, cost and delay; older jobs with the
    /// key get no further attempt. Default: `skip`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub on_duplicate: Option<OnDuplicate>,
    /// A hint about a probable mistake, from parsing. Clients never send it.
    #[serde(skip)]
    pub hint: Option<String>,
}

/// How long a job waits after failed attempt n: `initial_ms · factorⁿ⁻¹`, at most `max_ms`, plus or minus `jitter`.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(extend("required" = []))]
pub struct Backoff {
    /// The wait after the first failed attempt. Default: 1 s.
    #[schemars(with = "DurationMs", extend("maximum" = DELAY_MS_MAX))]
    pub initial_ms: u64,
    /// How many times longer each further wait is, with up to three decimals. Default: 2.
    #[schemars(range(min = 1, max = 1000))]
    pub factor: f64,
    /// The longest wait. Default: 5 min.
    #[schemars(with = "DurationMs", extend("maximum" = DELAY_MS_MAX))]
    pub max_ms: u64,
    /// The random part of the wait, from 0 to 1, with up to three decimals. Default: 0.1.
    #[schemars(range(min = 0, max = 1))]
    pub jitter: f64,
}

impl Backoff {
    /// The first attempt that starts this long after the first failure, without jitter.
    pub fn attempts_within(&self, duration: Duration) -> Option<u32> {
        let seconds = |ms| Duration::from_millis(ms).as_secs_f64();
        let (mut wait, mut left) = (seconds(self.initial_ms), duration.as_secs_f64());
        (1..=state::MAX_ATTEMPTS_MAX).find(|_| {
            let is_reached = left <= 0.0;
            left -= wait.min(seconds(self.max_ms));
            wait *= self.factor;
            is_reached
        })
    }
}

impl Default for Backoff {
    fn default() -> Self {
        let default = state::Backoff::default();
        let shares = [default.factor_thousandths, default.jitter_thousandths];
        let [factor, jitter] = shares.map(|thousandths| f64::from(thousandths) / 1000.0);
        Self { initial_ms: default.initial_ms, factor, max_ms: default.max_ms, jitter }
    }
}

impl Backoff {
    fn from_fields(mut fields: Fields<'_>) -> Result<Self, ApiError> {
        let default = Self::default();
        let backoff = Self {
            initial_ms: fields
                .duration_ms("initial_ms", 0..=DELAY_MS_MAX)?
                .unwrap_or(default.initial_ms),
            factor: fields.value("factor", "a number from 1 to 1000")?.unwrap_or(default.factor),
            max_ms: fields.duration_ms("max_ms", 0..=DELAY_MS_MAX)?.unwrap_or(default.max_ms),
            jitter: fields.value("jitter", "a number from 0 to 1")?.unwrap_or(default.jitter),
        };
        if !(1.0..=1000.0).contains(&backoff.factor) {
            return Err(ApiError::invalid("factor", "must be a number from 1 to 1000"));
        }
        if !(0.0..=1.0).contains(&backoff.jitter) {
            return Err(ApiError::invalid("jitter", "must be a number from 0 to 1"));
        }
        fields.finish_of::<Self>().map(|()| backoff)
    }
}

impl AddRequest {
    /// Whether the job has dependencies, a group or a unique key, so that its place among other adds matters.
    pub fn is_related(&self) -> bool {
        !self.depends_on.is_empty() || self.group.is_some() || self.unique.is_some()
    }

    /// A job with this payload, and defaults for all other fields.
    ///
    /// # Errors
    /// If the payload can't be written as JSON, for example because it contains NaN.
    pub fn new(payload: &impl Serialize) -> Result<Self, serde_json::Error> {
        Ok(Self { payload: Some(super::to_json(payload)?), ..Self::default() })
    }

    /// Reads a body. Without `payload` (or `config`), all unknown fields become the payload. With it, unknown fields
    /// are errors.
    pub fn parse(body: &[u8]) -> Result<Self, ApiError> {
        Self::from_fields(Fields::from_body(body)?)
    }

    pub(super) fn from_fields(mut fields: Fields<'_>) -> Result<Self, ApiError> {
        fields.alias("payload", "config")?;
        let mut job = Self::from_named(&mut fields)?;
        job.check_expiry(job.delay_ms.unwrap_or(0))?;
        let mut hints = job.hints_on_times();
        job.payload = if let Some(payload) = fields.raw("payload") {
            // In the short form these fields stay part of the payload, as they were before they were added to the API.
            job.needs = needs(&mut fields)?;
            let least = fields.integer("depends_min", 1..=DEPENDENCIES_MAX as u64)?;
            job.depends_min = least.and_then(|least| least.try_into().ok());
            job.run_max_ms = fields.duration_ms("run_max_ms", *LEASE_MS.start()..=DELAY_MS_MAX)?;
            job.share = fields.name("share", ShareName::parse)?;
            let cost = fields.integer("cost", 1..=state::RATE_MAX.into())?;
            job.cost = cost.and_then(|cost| cost.try_into().ok());
            job.private = fields.value("private", "true or false")?;
            unique(&mut fields, &mut job)?;
            fields.finish_of::<Self>()?;
            Some(payload.to_owned())
        } else {
            hints.extend(hint::for_short_form(&fields.names_given(), fields.rest()));
            RawValue::from_string(fields.into_rest()).ok()
        };
        job.hint = (!hints.is_empty()).then(|| hints.join(" "));
        let payload_bytes = job.payload.as_ref().map_or(0, |payload| payload.get().len());
        if payload_bytes > PAYLOAD_BYTES_MAX {
            return Err(ApiError::too_large("payload", payload_bytes, PAYLOAD_BYTES_MAX));
        }
        Ok(job)
    }

    /// Reads all fields except the payload and those that require it.
    fn from_named(fields: &mut Fields<'_>) -> Result<Self, ApiError> {
        let narrow = "the range was checked";
        not_both(fields, "delay_ms", "run_at_ms")?;
        Ok(Self {
            payload: None,
            work_id: fields.name("work_id", JobId::parse)?,
            queue: fields.name("queue", QueueName::parse)?,
            work_type: fields.name("work_type", WorkType::parse)?,
            priority: fields.integer("priority", 0..=100)?.map(|n| n.try_into().expect(narrow)),
            delay_ms: fields.duration_ms("delay_ms", 0..=DELAY_MS_MAX)?,
            run_at_ms: fields.integer("run_at_ms", 0..=(1 << 53) - 1)?,
            lease_ms: lease(fields)?,
            max_attempts: max_attempts(fields)?.map(|n| n.try_into().expect(narrow)),
            backoff: backoff(fields)?,
            expires_in_ms: fields.duration_ms("expires_in_ms", 1..=DELAY_MS_MAX)?,
            depends_on: fields.names("depends_on", JobId::parse)?,
            on_dependency_failure: on_dependency_failure(fields)?,
            group: fields.name("group", GroupName::parse)?,
            tags: fields.strings("tags", TAGS_MAX)?,
            needs: Needs::new(),
            depends_min: None,
            run_max_ms: None,
            share: None,
            cost: None,
            private: None,
            unique: None,
            on_duplicate: None,
            hint: None,
        })
    }

    /// Sets `max_attempts` and `backoff` so that the waits between the attempts add up to at least `duration`. If 1,000 attempts
    /// aren't enough, the longest wait grows; a backoff that can't grow that far gets 1,000 attempts.
    #[must_use]
    pub fn retry_for(mut self, duration: Duration) -> Self {
        let backoff = self.backoff.get_or_insert_default();
        self.max_attempts = loop {
            let attempts = backoff.attempts_within(duration);
            if attempts.is_some() || backoff.max_ms > DELAY_MS_MAX / 2 {
                break attempts.or(Some(state::MAX_ATTEMPTS_MAX));
            }
            backoff.max_ms = backoff.max_ms.max(1) * 2;
        };
        self
    }

    /// Rejects a job that would expire before it is due, `delay_ms` after the add.
    #[doc(hidden)]
    pub fn check_expiry(&self, delay_ms: u64) -> Result<(), ApiError> {
        if self.expires_in_ms.is_some_and(|expiry_ms| expiry_ms <= delay_ms) {
            let reason = "ends before the job is due, so it would never run. It counts from the enqueue, so add the delay to it";
            return Err(ApiError::invalid("expires_in_ms", reason));
        }
        Ok(())
    }

    fn hints_on_times(&self) -> Vec<String> {
        let durations = [("delay_ms", self.delay_ms), ("expires_in_ms", self.expires_in_ms)];
        let durations =
            durations.into_iter().filter_map(|(field, ms)| hint::for_duration(field, ms?));
        self.run_at_ms.and_then(hint::for_run_at).into_iter().chain(durations).collect()
    }
}

/// Takes `max_attempts`. A job whose age is its limit shows [`state::ATTEMPTS_UNLIMITED`], so an export may have that value.
fn max_attempts(fields: &mut Fields<'_>) -> Result<Option<u64>, ApiError> {
    let name = "max_attempts";
    if fields
        .rest()
        .any(|(text, value)| text == name && value.parse() == Ok(state::ATTEMPTS_UNLIMITED))
    {
        fields.raw(name);
    }
    fields.integer(name, 1..=1000)
}

/// Rejects two fields that exclude each other.
pub(super) fn not_both(fields: &Fields<'_>, one: &str, other: &str) -> Result<(), ApiError> {
    if fields.has(one) && fields.has(other) {
        let reason = format!("can't be combined with `{one}`; send one of them");
        return Err(ApiError::invalid(other, reason));
    }
    Ok(())
}

/// Takes `lease_ms` or `timeout_seconds`, in which plain integers are seconds.
pub(super) fn lease(fields: &mut Fields<'_>) -> Result<Option<u64>, ApiError> {
    not_both(fields, "lease_ms", "timeout_seconds")?;
    match fields.duration_seconds("timeout_seconds", LEASE_MS)? {
        Some(lease_ms) => Ok(Some(lease_ms)),
        None => fields.duration_ms("lease_ms", LEASE_MS),
    }
}

fn backoff(fields: &mut Fields<'_>) -> Result<Option<Backoff>, ApiError> {
    let Some(raw) = fields.raw("backoff").filter(|raw| raw.get() != "null") else {
        return Ok(None);
    };
    let expected = "must be an object with `initial_ms`, `factor`, `max_ms` and `jitter`";
    let inner = Fields::from_raw(raw).map_err(|_| ApiError::invalid("backoff", expected))?;
    Backoff::from_fields(inner).map(Some).map_err(|error| {
        let field = error.details.get("field").and_then(serde_json::Value::as_str).unwrap_or("");
        let field = format!("backoff.{field}");
        error.with("field", field)
    })
}

fn on_dependency_failure(fields: &mut Fields<'_>) -> Result<Option<OnDependencyFailure>, ApiError> {
    let field = "on_dependency_failure";
    match fields.value::<String>(field, "\"fail\" or \"run\"")?.as_deref() {
        None => Ok(None),
        Some("fail") => Ok(Some(OnDependencyFailure::Fail)),
        Some("run") => Ok(Some(OnDependencyFailure::Run)),
        Some(_) => Err(ApiError::invalid(field, "must be \"fail\" or \"run\"")),
    }
}

#[expect(
    clippy::ref_option,
    clippy::trivially_copy_pass_by_ref,
    reason = "serde hands a field to its serializer by reference"
)]
fn dependency_failure<S: serde::Serializer>(
    choice: &Option<OnDependencyFailure>,
    to: S,
) -> Result<S::Ok, S::Error> {
    to.serialize_str(match choice {
        Some(OnDependencyFailure::Run) => "run",
        Some(OnDependencyFailure::Fail) | None => "fail",
    })
}

/// The response to `add`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AddResponse {
    /// `added`.
    pub status: Done,
    /// The job's id. After a merged add with `unique`, it is the other job's id.
    pub work_id: JobId,
    /// The queue that the job waits in.
    pub queue: QueueName,
    /// The job's type.
    pub work_type: WorkType,
    /// The job's priority.
    pub priority: u8,
    /// The job's state now.
    pub state: JobState,
    /// Whether the job already existed: the add was a repeat, or was merged because of `unique`.
    pub duplicate: bool,
    /// A probable mistake in the request, and how to fix it. The job was added anyway. Absent if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
    /// The revision of this response.
    pub rev: Rev,
}

/// The result of a call: the `status` of its response.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Done {
    /// `add`: the jobs were added.
    Added,
    /// `claim`: the worker got a job.
    Claimed,
    /// `claim`: no job was ready.
    NoWorkAvailable,
    /// `start`: the job is running.
    Started,
    /// `complete`: the job is completed.
    Completed,
    /// `fail`: another attempt follows.
    Retrying,
    /// `fail`: the job failed permanently.
    Failed,
    /// `release`: the job is back in its queue.
    Released,
    /// `cancel`: the job is cancelled.
    Cancelled,
    /// `retry`: the jobs run again.
    Retried,
    /// `PUT`: the queue or schedule was created.
    Created,
    /// `PUT`: the queue or schedule was changed.
    Updated,
    /// `pause`: the queue or schedule is paused.
    Paused,
    /// `resume`: the queue, schedule or worker continues.
    Resumed,
    /// `purge`: the jobs are cancelled.
    Purged,
    /// `DELETE`: the queue or schedule is deleted, or the access token revoked.
    Deleted,
    /// `drain`: the worker gets no new jobs.
    Draining,
}

/// `POST /work/add_batch`.
#[derive(Debug, Clone, Serialize, JsonSchema)]
#[schemars(rename = "AddBatchRequest", extend("required" = ["items"]))]
pub struct AddBatchRequest<Item = AddRequest> {
    /// The jobs, each with the fields of `POST /work/add`.
    #[schemars(length(max = super::BATCH_ITEMS_MAX))]
    pub items: Vec<Item>,
    /// Whether one invalid job rejects the whole batch. With `false`, each job has its own result. Default: `true`.
    pub atomic: bool,
    /// Makes the call safe to retry if its jobs have no `work_id`. Then at most 120 characters.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request_id: Option<RequestId>,
}

impl AddBatchRequest<Result<AddRequest, ApiError>> {
    /// Reads a body. An invalid item rejects an atomic batch. In other batches, its error takes its place.
    pub fn parse(body: &[u8]) -> Result<Self, ApiError> {
        let Batch { items, mut fields } = Batch::from_body(body)?;
        let items = items.ok_or_else(|| missing("items", "a list of jobs to add"))?;
        let atomic = fields.value::<bool>("atomic", "true or false")?.unwrap_or(true);
        let request_id = fields.name("request_id", RequestId::parse)?;
        fields.finish_of::<Self>()?;

        let items = items.into_iter().map(BatchItem::into_fields).enumerate().map(add_item);
        let batch = Self { items: items.collect(), atomic, request_id };
        if batch.atomic {
            if let Some(error) = batch.items.iter().find_map(|item| item.as_ref().err()) {
                return Err(error.clone());
            }
            let way_out = "Send several batches, or set `atomic` to false";
            check_dependencies("items", batch.items.iter().flatten(), way_out)?;
        }
        Ok(batch)
    }
}

pub(super) fn add_item(
    (index, fields): (usize, Result<Fields<'_>, ApiError>),
) -> Result<AddRequest, ApiError> {
    fields.and_then(AddRequest::from_fields).map_err(|error| error.at("items", index))
}

/// Takes the jobs of `then`. An invalid job rejects the call.
pub(super) fn then_items(fields: &mut Fields<'_>) -> Result<Vec<AddRequest>, ApiError> {
    let Some(raw) = fields.raw("then").filter(|raw| raw.get() != "null") else {
        return Ok(Vec::new());
    };
    let expected = format_args!("must be a list of at most {} jobs", super::BATCH_ITEMS_MAX);
    let list = RawList::from_raw(raw).filter(|list| list.count <= super::BATCH_ITEMS_MAX);
    let list = list.ok_or_else(|| ApiError::invalid("then", expected))?;
    let jobs = list.items.into_iter().enumerate().map(|(index, raw)| {
        let job = Fields::from_raw(raw).and_then(AddRequest::from_fields);
        job.map_err(|error| error.at("then", index))
    });
    let jobs: Vec<AddRequest> = jobs.collect::<Result<_, _>>()?;
    check_dependencies(
        "then",
        &jobs,
        "Add the jobs in several batches before you complete this one",
    )?;
    Ok(jobs)
}

/// Checks the dependencies of jobs that are added in one step.
fn check_dependencies<'job>(
    field: &str,
    jobs: impl IntoIterator<Item = &'job AddRequest>,
    way_out: &str,
) -> Result<(), ApiError> {
    let count: usize = jobs.into_iter().map(|job| job.depends_on.len()).sum();
    if count <= BATCH_DEPENDENCIES_MAX {
        return Ok(());
    }
    let reason =
        format!("has {count} dependencies in all; the most is {BATCH_DEPENDENCIES_MAX}. {way_out}");
    Err(ApiError::invalid(field, reason))
}

/// The response to `add_batch`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AddBatchResponse {
    /// `added`.
    pub status: Done,
    /// How many jobs were accepted, including those that already existed.
    pub count: usize,
    /// The ids of the accepted jobs, in the order of the items.
    pub work_ids: Vec<JobId>,
    /// One result for each item, in the same order.
    pub items: Vec<Item<AddedItem>>,
    /// The revision of this response.
    pub rev: Rev,
}

/// An accepted job of a batch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AddedItem {
    /// The job's id. After a merged add with `unique`, it is the other job's id.
    pub work_id: JobId,
    /// Whether the job already existed: the add was a repeat, or was merged because of `unique`.
    pub duplicate: bool,
    /// A probable mistake, as in the response to `add`. At most ten jobs in a response have a hint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
}

/// The result of one item of a batch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(untagged)]
#[schemars(rename = "{T}OrError")]
pub enum Item<T> {
    /// The item failed.
    Refused(ApiError),
    /// The item succeeded.
    Done(T),
}

/// `POST /work/cancel`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct CancelRequest {
    /// The job's id.
    pub work_id: JobId,
}

impl CancelRequest {
    /// Reads a body.
    pub fn parse(body: &[u8]) -> Result<Self, ApiError> {
        let mut fields = Fields::from_body(body)?;
        let work_id = work_id(&mut fields)?;
        fields.finish_of::<Self>().map(|()| Self { work_id })
    }
}

pub(super) fn work_id(fields: &mut Fields<'_>) -> Result<JobId, ApiError> {
    fields.name("work_id", JobId::parse)?.ok_or_else(|| missing("work_id", "the job's id"))
}

#[cfg(test)]
mod tests;
