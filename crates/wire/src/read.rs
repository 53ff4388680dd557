//! Reads: a job, the number of jobs, the jobs of a worker.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Value, value::RawValue};
use state::{
    AttemptEnd, GroupName, JobId, JobState, QueueName, Rev, ShareName, StepName, Token, WorkType,
    WorkerId,
};

use super::{
    ApiError, ChildrenSummary, ErrorGroupId, Needs, SavedSummary, WAIT_MS_MAX, fields::Fields,
    query, schema::DurationMs,
};

const KINDS: query::NonStringParameters =
    query::NonStringParameters { lists: &[], repeated: &[], numbers: &["wait_ms"] };

/// The query of a read that can wait for a job's end. Other reads only have `consistency`: [`Freshness::parse`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, JsonSchema)]
pub struct ReadQuery {
    /// How long the call may wait until the job ends. Default: 0.
    #[schemars(with = "Option<DurationMs>", extend("maximum" = WAIT_MS_MAX))]
    pub wait_ms: Option<u64>,
    /// Whether the response includes all acknowledged changes (`linearizable`) or may be older (`stale`). Default:
    /// `linearizable`.
    #[schemars(rename = "consistency", default)]
    pub freshness: Freshness,
}

/// The `consistency` of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, JsonSchema)]
#[schemars(rename_all = "snake_case")]
pub enum Freshness {
    /// The response includes all changes that were acknowledged before the request.
    #[default]
    Linearizable,
    /// The response shows the server's own state, which may be older. Works without a leader.
    Stale,
}

impl Freshness {
    /// Reads a query that may only have `consistency`.
    pub fn parse(query: Option<&str>) -> Result<Self, ApiError> {
        let parameters =
            query::parameters(query.unwrap_or_default(), query::NonStringParameters::default())?;
        let mut fields = Fields::from_parameters(&parameters)?;
        let freshness = freshness(&mut fields)?;
        fields.finish().map(|()| freshness)
    }

    /// The name in queries and in the header `X-Queue-Consistency`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Linearizable => "linearizable",
            Self::Stale => "stale",
        }
    }
}

impl ReadQuery {
    /// Reads the query of a `get`.
    pub fn parse(query: Option<&str>) -> Result<Self, ApiError> {
        let parameters = query::parameters(query.unwrap_or_default(), KINDS)?;
        let mut fields = Fields::from_parameters(&parameters)?;
        let read = Self::from_fields(&mut fields)?;
        fields.finish_of::<Self>().map(|()| read)
    }

    fn from_fields(fields: &mut Fields<'_>) -> Result<Self, ApiError> {
        let wait_ms = fields.duration_ms("wait_ms", 0..=WAIT_MS_MAX)?;
        Ok(Self { wait_ms, freshness: freshness(fields)? })
    }
}

/// The query of `GET /work/get/{work_id}`.
#[derive(Debug, Clone, PartialEq, Eq, Default, JsonSchema)]
#[non_exhaustive]
pub struct GetQuery {
    /// The wait and the consistency.
    #[schemars(flatten)]
    pub read: ReadQuery,
    /// Whether the response has `dependencies` and `dependents`. Default: `false`.
    pub related: bool,
    /// The `cursor` of the previous response, or `none` at first. With it, `wait_ms` waits for the job's next change instead of its
    /// end: of its state, its progress, or the counts of its children.
    pub after: Option<String>,
    /// Whether to leave out the payload. Default: `false`.
    pub omit_payload: bool,
}

impl GetQuery {
    /// Reads the query.
    pub fn parse(query: Option<&str>) -> Result<Self, ApiError> {
        let parameters = query::parameters(query.unwrap_or_default(), KINDS)?;
        let mut fields = Fields::from_parameters(&parameters)?;
        let read = ReadQuery::from_fields(&mut fields)?;
        let related = query::flag(&mut fields, "related")?;
        let after = fields.value("after", "the `cursor` of a response, or `none`")?;
        let omit_payload = query::flag(&mut fields, "omit_payload")?;
        fields.finish_of::<Self>().map(|()| Self { read, related, after, omit_payload })
    }
}

/// The query of `GET /admin/backup`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, JsonSchema)]
pub struct BackupQuery {
    /// Whether the response includes all acknowledged changes (`linearizable`) or may be older (`stale`). Default:
    /// `linearizable`.
    #[schemars(rename = "consistency", default)]
    pub freshness: Freshness,
    /// Whether to leave out damaged payloads that have no good copy, instead of refusing the backup. A restore fails their jobs,
    /// unless they have finished. Default: `false`.
    #[schemars(default)]
    pub skip_damaged: bool,
    /// Whether the caller will call `POST /admin/backup/confirm` after it has stored the copy. Otherwise the backup counts as
    /// complete once it is sent. Default: `false`.
    #[schemars(default)]
    pub confirm: bool,
}

impl BackupQuery {
    /// Reads the query.
    pub fn parse(query: Option<&str>) -> Result<Self, ApiError> {
        let parameters =
            query::parameters(query.unwrap_or_default(), query::NonStringParameters::default())?;
        let mut fields = Fields::from_parameters(&parameters)?;
        let freshness = freshness(&mut fields)?;
        let skip_damaged = query::flag(&mut fields, "skip_damaged")?;
        let confirm = query::flag(&mut fields, "confirm")?;
        fields.finish_of::<Self>().map(|()| Self { freshness, skip_damaged, confirm })
    }
}

pub(super) fn freshness(fields: &mut Fields<'_>) -> Result<Freshness, ApiError> {
    let expected = "\"linearizable\" or \"stale\"";
    match fields.value::<String>("consistency", expected)?.as_deref() {
        None | Some("linearizable") => Ok(Freshness::Linearizable),
        Some("stale") => Ok(Freshness::Stale),
        Some(_) => Err(ApiError::invalid("consistency", format!("must be {expected}"))),
    }
}

/// A job. After its retention, the cluster keeps only a tombstone with `work_id`, `state` and the last `token`. The
/// archive of the responding server may still have the other fields.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Job {
    /// The job's id.
    pub work_id: JobId,
    /// The job's state.
    pub state: JobState,
    /// The job's queue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queue: Option<QueueName>,
    /// The job's type.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub work_type: Option<WorkType>,
    /// The data for the worker, exactly as it was added. Absent while it is damaged and no server has a good copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub payload: Option<Box<RawValue>>,
    /// In a list with `preview`: the first 256 bytes of the payload's JSON text, and `…` if it is longer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub payload_preview: Option<String>,
    /// The job's priority.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub priority: Option<u8>,
    /// How many attempts count so far, including lost attempts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attempt: Option<u32>,
    /// How many attempts the job has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_attempts: Option<u32>,
    /// How many attempts were lost because their lease expired or their worker failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attempts_lost: Option<u32>,
    /// Up to 32 attempts, the oldest first. Old releases are dropped before other attempts.
    #[serde(default)]
    pub attempts: Vec<Attempt>,
    /// While the job is leased: the valid token. In a tombstone: the last one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<Token>,
    /// While the job is leased: the worker that holds it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_id: Option<WorkerId>,
    /// While the job is leased: how much of the lease is left, in ms.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease_expires_in_ms: Option<u64>,
    /// How long a worker holds the job without a heartbeat, in ms, unless its claim sets another time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease_ms: Option<u64>,
    /// When the job was added, in ms since the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub added_at_ms: Option<u64>,
    /// While the job is scheduled: when workers can claim it, in ms since the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run_at_ms: Option<u64>,
    /// While the job is scheduled: how long until workers can claim it, in ms.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ready_in_ms: Option<u64>,
    /// When the job ended, in ms since the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_at_ms: Option<u64>,
    /// What the job produced.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result: Option<Box<RawValue>>,
    /// Why the job's result couldn't be stored. Check this before you use `result`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result_omitted: Option<String>,
    /// The last error of the job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The group of the job's error, or of its lost attempt: an `id` in `GET /work/errors`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error_group: Option<ErrorGroupId>,
    /// The last progress that a worker reported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<Box<RawValue>>,
    /// The jobs that must end before this one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub depends_on: Vec<JobId>,
    /// The job's group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<GroupName>,
    /// The job's tags.
    #[serde(default)]
    pub tags: BTreeMap<String, String>,
    /// What the job needs from its worker's capacity.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub needs: Needs,
    /// How many jobs in `depends_on` must complete; absent: all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub depends_min: Option<u32>,
    /// How long an attempt may take, in ms; absent: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run_max_ms: Option<u64>,
    /// The user, tenant or campaign that the job belongs to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub share: Option<ShareName>,
    /// The queue that gave up on the job and moved it to a dead-letter queue. Such a job hasn't succeeded, even if it is
    /// `completed` there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dead_letter_of: Option<QueueName>,
    /// The wait at which the job is suspended. `run_at_ms` is then its timeout.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting_for: Option<StepName>,
    /// The last 8 changes of the job's fields, the oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub changes: Vec<JobEdit>,
    /// `true` if only the tombstone is left.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub tombstone: bool,
    /// `true` if the response comes from the server's archive.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub archived: bool,
}

impl Job {
    /// Whether the job has completed. A dead letter that was completed without a result was only deleted, and hasn't succeeded.
    pub fn has_succeeded(&self) -> bool {
        let had_result = self.result.is_some() || self.result_omitted.is_some();
        self.state == JobState::Completed && (self.dead_letter_of.is_none() || had_result)
    }
}

/// A change of a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct JobEdit {
    /// When the job was changed, in ms since the Unix epoch.
    pub at_ms: u64,
    /// The person or program that changed the job, if the call named one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// The changed fields: `queue`, `priority`, `delay`, `tags`, `payload`.
    pub fields: Vec<String>,
    /// The old queue, if it was changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queue: Option<QueueName>,
    /// The old priority, if it was changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub priority: Option<u8>,
}

/// An attempt of a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Attempt {
    /// The number of the attempt, from 1.
    pub attempt: u32,
    /// The token of the attempt.
    pub token: Token,
    /// The worker that held the job; `-` if the attempt ended while the cluster was short of disk or memory.
    pub node_id: WorkerId,
    /// When the worker got the job, in ms since the Unix epoch.
    pub claimed_at_ms: u64,
    /// When the attempt ended, in ms since the Unix epoch; absent until then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_at_ms: Option<u64>,
    /// How the attempt ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end: Option<AttemptEnd>,
    /// The worker's reason for a release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Only in `GET /work/get`: the sleep or wait that released the job. Absent if it also ended a later attempt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waited_for: Option<StepName>,
    /// `true` if `waited_for` is a sleep.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub slept: bool,
    /// The attempt's error.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// A job that is shown beside another job or a schedule.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RelatedJob {
    /// The job's id.
    pub work_id: JobId,
    /// The job's state.
    pub state: JobState,
    /// When the job ended, in ms since the Unix epoch. Absent until then, and when only its tombstone is left.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_at_ms: Option<u64>,
}

/// The response to `GET /work/get/{work_id}`: the job's fields and `rev`.
#[derive(Debug, Clone, Serialize, JsonSchema)]
pub struct GetResponse {
    /// The job.
    #[serde(flatten)]
    pub job: Job,
    /// With `related=true`: the jobs in `depends_on` that the cluster still knows.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dependencies: Option<Vec<RelatedJob>>,
    /// With `related=true`: the first 100 jobs that still wait for this job.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dependents: Option<Vec<RelatedJob>>,
    /// The job's steps, checkpoint, waits and messages. Absent if it has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub saved: Option<SavedSummary>,
    /// The job's newest set of children. Absent if it has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub children: Option<ChildrenSummary>,
    /// With `after`: the value of `after` that waits for the job's next change.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
    /// The revision of this response.
    pub rev: Rev,
}

impl<'de> Deserialize<'de> for GetResponse {
    // Not derived, because serde buffers flattened fields, and the buffer can't return a raw value.
    fn deserialize<D: Deserializer<'de>>(source: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        struct ExtraFields {
            dependencies: Option<Vec<RelatedJob>>,
            dependents: Option<Vec<RelatedJob>>,
            saved: Option<SavedSummary>,
            children: Option<ChildrenSummary>,
            cursor: Option<String>,
            rev: Rev,
        }
        let raw = Box::<RawValue>::deserialize(source)?;
        let custom = |error| <D::Error as serde::de::Error>::custom(error);
        let job = serde_json::from_str(raw.get()).map_err(custom)?;
        let ExtraFields { dependencies, dependents, saved, children, cursor, rev } =
            serde_json::from_str(raw.get()).map_err(custom)?;
        Ok(Self { job, dependencies, dependents, saved, children, cursor, rev })
    }
}

/// The number of jobs in each state. States without jobs are absent.
pub type StateCounts = BTreeMap<JobState, u64>;

/// The response to `GET /work/status`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct WorkStatus {
    /// The number of all jobs, including those that finished in the last hour.
    pub total_items: u64,
    /// How many jobs are in each state; states without jobs are absent.
    pub by_status: StateCounts,
    /// The number of jobs of each type. Empty for an access token with only some queues.
    pub by_type: BTreeMap<WorkType, u64>,
    /// The queues, by name.
    pub queues: BTreeMap<QueueName, QueueStatus>,
    /// Only in `GET /status`: the number of all queues, including those that `queues=N` leaves out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queue_count: Option<usize>,
    /// Whether the responding server is the leader.
    pub is_leader: bool,
    /// The leader's name; `null` while there is none.
    pub leader_id: Option<String>,
    /// The revision of this response.
    pub rev: Rev,
}

/// A queue in [`WorkStatus`].
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, JsonSchema)]
pub struct QueueStatus {
    /// The number of jobs in each state, as in `{"pending": 3, …}`. These fields are next to the others.
    #[serde(flatten)]
    pub by_state: StateCounts,
    /// How long the oldest pending job has been ready, in ms; `null` when no job is pending.
    pub oldest_pending_ms: Option<u64>,
    /// Whether the queue is paused.
    pub paused: bool,
}

impl<'de> Deserialize<'de> for QueueStatus {
    // Not derived, because the states are next to other fields, and newer servers may have more fields.
    fn deserialize<D: Deserializer<'de>>(source: D) -> Result<Self, D::Error> {
        let fields = BTreeMap::<String, Value>::deserialize(source)?;
        let state = |name: &str| JobState::deserialize(Value::from(name)).ok();
        let by_state = fields
            .iter()
            .filter_map(|(name, count)| Some((state(name)?, count.as_u64()?)))
            .collect();
        let field = |name: &str| fields.get(name);
        Ok(Self {
            by_state,
            oldest_pending_ms: field("oldest_pending_ms").and_then(Value::as_u64),
            paused: field("paused").and_then(Value::as_bool).unwrap_or_default(),
        })
    }
}

/// The response to `GET /work/for-node/{node_id}`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ForNodeResponse {
    /// The worker's name.
    pub node_id: WorkerId,
    /// The jobs that the worker holds, the oldest lease first: at most 1000, and at most 8 MiB.
    pub work_items: Vec<Job>,
    /// How many jobs the worker holds in all.
    pub count: usize,
    /// The revision of this response.
    pub rev: Rev,
}

#[cfg(test)]
mod tests;
