//! Jobs that resume: steps, checkpoints and waits.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use state::{JobId, OutcomeKind, Rev, StepName, Token, WAIT_TIMEOUT_MS_MAX, WaitStatus};

use super::{
    ApiError, ChildCounts, FailedStep, SavedError, StopSummary, TOPICS_MAX, UnreadMessage,
    fields::{Fields, missing},
    jobs::work_id,
    query,
    schema::{DurationMs, with_worker},
    settle::{finish, report},
};

/// The largest integer that is exact in every JSON parser.
const NUMBER_MAX: u64 = (1 << 53) - 1;

/// `POST /work/save`.
#[derive(Debug, Clone, Serialize, JsonSchema)]
#[schemars(transform = with_worker)]
pub struct SaveRequest {
    /// The job's id.
    pub work_id: JobId,
    /// The token from the claim's response.
    pub token: Token,
    /// What to save.
    #[serde(flatten)]
    pub target: SaveTarget,
    /// Any JSON, up to 256 KiB. A larger value fails the job.
    pub value: Box<RawValue>,
    /// Whether the step belongs to a workflow. A new outcome then resets the job's attempts, and the response doesn't echo the
    /// value. Default: `false`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub workflow: bool,
    /// With `workflow` and a null `value`: the error of the step's latest attempt. A later value replaces it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<SavedError>,
}

/// A step or a checkpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(untagged)]
pub enum SaveTarget {
    /// The result of a step.
    Step {
        /// The step's name. Its first value stays.
        step: StepName,
    },
    /// A checkpoint.
    Checkpoint {
        /// The number of the job's last checkpoint plus 1.
        #[schemars(range(min = 1))]
        number: u64,
    },
}

impl SaveRequest {
    /// A request that saves a value, without the fields for workflows.
    pub fn new(work_id: JobId, token: Token, target: SaveTarget, value: Box<RawValue>) -> Self {
        Self { work_id, token, target, value, workflow: false, error: None }
    }

    /// Reads a body.
    pub fn parse(body: &[u8]) -> Result<Self, ApiError> {
        report(body, Self::from_fields)
    }

    fn from_fields(mut fields: Fields<'_>) -> Result<Self, ApiError> {
        let workflow = flag(&mut fields, "workflow")?;
        let error = fields.raw("error").filter(|raw| raw.get() != "null");
        let error =
            error.map(SavedError::from_raw).transpose().map_err(|error| error.inside("error"))?;
        if error.is_some() && !fields.has("value") {
            fields.insert("value", RawValue::NULL)?;
        }

        let (work_id, token) = (work_id(&mut fields)?, fields.token()?);
        let target = match (
            fields.name("step", StepName::parse)?,
            fields.integer("number", 0..=NUMBER_MAX)?,
        ) {
            (Some(step), None) => SaveTarget::Step { step },
            (None, Some(number)) => SaveTarget::Checkpoint { number },
            (None, None) => {
                return Err(missing("step", "the step's name, or the `number` of a checkpoint"));
            }
            _ => {
                return Err(ApiError::invalid(
                    "number",
                    "can't be combined with `step`; send one of them",
                ));
            }
        };
        let value = fields.raw("value").map(ToOwned::to_owned);
        finish::<Self>(fields)?;
        let value = value.ok_or_else(|| missing("value", "any JSON, or null"))?;

        if workflow && !matches!(target, SaveTarget::Step { .. }) {
            return Err(requires(
                "workflow",
                "`step`; a workflow restarts instead of saving checkpoints",
            ));
        }
        if error.is_some() && (!workflow || value.get() != "null") {
            return Err(requires("error", "`\"workflow\": true` and a null `value`"));
        }
        Ok(Self { work_id, token, target, value, workflow, error })
    }
}

pub(super) fn flag(fields: &mut Fields<'_>, name: &str) -> Result<bool, ApiError> {
    Ok(fields.value(name, "true or false")?.unwrap_or(false))
}

pub(super) fn requires(field: &str, other: &str) -> ApiError {
    ApiError::invalid(field, format!("requires {other}"))
}

/// The response to `save`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct SaveResponse {
    /// Always `saved`.
    pub status: String,
    /// The job's id.
    pub work_id: JobId,
    /// For a step: the value that was saved first. `null` for a checkpoint, and with `workflow`.
    pub value: Box<RawValue>,
    /// For a checkpoint: its number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub number: Option<u64>,
    /// For an `error` that isn't final: the time until the step's next attempt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_in_ms: Option<u64>,
    /// `true` if an earlier call already saved this; absent otherwise.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub duplicate: bool,
    /// The revision of this response.
    pub rev: Rev,
}

/// `POST /work/wait`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(transform = with_worker, extend("required" = ["work_id", "token", "name"]))]
#[expect(clippy::struct_excessive_bools, reason = "they are the fields of the request")]
pub struct WaitRequest {
    /// The job's id.
    pub work_id: JobId,
    /// The token from the claim's response.
    pub token: Token,
    /// The name of the receive, the sleep or the set of children.
    pub name: StepName,
    /// How long to wait. The first call with this name fixes the deadline. Default: no limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<DurationMs>")]
    pub timeout_ms: Option<u64>,
    /// Whether the wait is a sleep, which takes no message. Default: `false`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub sleep: bool,
    /// Whether the worker keeps the job and asks again, because it has unsaved work. Default: `false`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub keep_lease: bool,
    /// Whether the job is a workflow. The wait's end then resets the job's attempts, and comes last in its `order`. Default:
    /// `false`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub workflow: bool,
    /// With `workflow`: waits for the oldest message of these topics. The response's `value` is then `{"topic", "value"}`.
    /// Default: the wait takes a message whose topic is its `name`, and returns only that message's value.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(min = 1, max = TOPICS_MAX))]
    pub topics: Vec<StepName>,
    /// With `topics`: whether a timeout makes the job reject further messages. Default: `false`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub close: bool,
    /// With `workflow`: wakes the job after this time even if the wait isn't over, so that it can retry a step.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<DurationMs>")]
    pub wake_in_ms: Option<u64>,
}

impl WaitRequest {
    /// A wait without a time limit, which releases the job.
    pub fn new(work_id: JobId, token: Token, name: StepName) -> Self {
        Self {
            work_id,
            token,
            name,
            timeout_ms: None,
            sleep: false,
            keep_lease: false,
            workflow: false,
            topics: Vec::new(),
            close: false,
            wake_in_ms: None,
        }
    }

    /// Reads a body.
    pub fn parse(body: &[u8]) -> Result<Self, ApiError> {
        let mut fields = Fields::from_body(body)?;
        let has_topics = fields.rest().any(|(name, value)| name == "topics" && value != "null");
        let wait = Self {
            work_id: work_id(&mut fields)?,
            token: fields.token()?,
            name: name(&mut fields)?,
            timeout_ms: fields.duration_ms("timeout_ms", 0..=WAIT_TIMEOUT_MS_MAX)?,
            keep_lease: flag(&mut fields, "keep_lease")?,
            sleep: flag(&mut fields, "sleep")?,
            workflow: flag(&mut fields, "workflow")?,
            topics: fields.names("topics", StepName::parse)?,
            close: flag(&mut fields, "close")?,
            wake_in_ms: fields.duration_ms("wake_in_ms", 0..=WAIT_TIMEOUT_MS_MAX)?,
        };
        finish::<Self>(fields)?;

        if has_topics && !(1..=TOPICS_MAX).contains(&wait.topics.len()) {
            return Err(ApiError::invalid("topics", format!("must have 1 to {TOPICS_MAX} names")));
        }
        if !wait.workflow && (has_topics || wait.wake_in_ms.is_some()) {
            let field = if has_topics { "topics" } else { "wake_in_ms" };
            return Err(requires(field, "`\"workflow\": true`"));
        }
        if wait.close && !has_topics {
            return Err(requires("close", "`topics`"));
        }
        Ok(wait)
    }
}

pub(super) fn name(fields: &mut Fields<'_>) -> Result<StepName, ApiError> {
    fields.name("name", StepName::parse)?.ok_or_else(|| missing("name", "the name of the wait"))
}

/// The response to `wait`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct WaitResponse {
    /// After `waiting` without `keep_lease`, the job is released and the worker must stop it. Otherwise the worker still holds it.
    pub status: WaitStatus,
    /// The job's id.
    pub work_id: JobId,
    /// After `signalled`: the message, or `null` for a sleep that was ended early. For a set of children: its counts and `digest`, and all its `items` if they fit
    /// in 1 KiB. Otherwise `null`.
    pub value: Box<RawValue>,
    /// After the timeout of a set of children: their current counts, which may still change. Absent otherwise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub children: Option<ChildCounts>,
    /// `true` if an earlier call got the same response; absent otherwise.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub duplicate: bool,
    /// The revision of this response.
    pub rev: Rev,
}

/// The query of `GET /work/saved/{work_id}`.
#[derive(Debug, Clone, Default, PartialEq, Eq, JsonSchema)]
pub struct SavedQuery {
    /// The token of the job's current lease. Required without the scope `read`.
    pub token: Option<Token>,
    /// Leaves out the steps and waits with other names, and the checkpoint's value.
    pub name: Option<StepName>,
    /// Also returns `errors`, `order`, `restarts` and `step_attempts`. Default: `false`.
    #[serde(default)]
    pub workflow: bool,
    /// Returns every message in `waits` as `{"topic", "value"}`, also that of a wait without `topics`. Default: `false`.
    #[serde(default)]
    pub messages: bool,
}

impl SavedQuery {
    /// Reads a query.
    pub fn parse(query: Option<&str>) -> Result<Self, ApiError> {
        let kinds = query::NonStringParameters {
            numbers: &["token"],
            ..query::NonStringParameters::default()
        };
        let parameters = query::parameters(query.unwrap_or_default(), kinds)?;
        let mut fields = Fields::from_parameters(&parameters)?;
        let workflow = fields.boolean_parameter("workflow")?.unwrap_or(false);
        let messages = fields.boolean_parameter("messages")?.unwrap_or(false);
        let token = fields.has("token").then(|| fields.token()).transpose()?;
        let name = fields.name("name", StepName::parse)?;
        fields.finish_of::<Self>().map(|()| Self { token, name, workflow, messages })
    }
}

/// The response to `GET /work/saved/{work_id}`. A completed job has no values.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct SavedResponse {
    /// The job's id.
    pub work_id: JobId,
    /// The value of each saved step, by its name.
    #[schemars(with = "BTreeMap<String, Box<RawValue>>")]
    pub steps: BTreeMap<StepName, Box<RawValue>>,
    /// The sleeps, receives and sets of children, by their names.
    #[schemars(with = "BTreeMap<String, SavedWait>")]
    pub waits: BTreeMap<StepName, SavedWait>,
    /// The value of the last checkpoint, or `null`.
    pub checkpoint: Box<RawValue>,
    /// The number of the last checkpoint; 0 if there is none.
    pub number: u64,
    /// `true` in a dead-letter queue, where the job can't save or wait; absent otherwise.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub read_only: bool,
    /// With `workflow`: the last error of each step without a value, by the step's name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<BTreeMap<String, SavedError>>")]
    pub errors: Option<BTreeMap<StepName, SavedError>>,
    /// With `workflow`: `["step", NAME]` for each value or final error, and `["wait", NAME]` for each wait that was read, in the
    /// order in which the job got them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<Vec<Vec<String>>>")]
    pub order: Option<Vec<(OutcomeKind, StepName)>>,
    /// With `workflow`, in the form of `order`: the steps and waits that the job need not call, because they followed a failure that
    /// a retry with `only` has forgotten.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<Vec<Vec<String>>>")]
    pub optional: Option<Vec<(OutcomeKind, StepName)>>,
    /// With `workflow`: the steps that have started, and have neither a value nor an error.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub started: Vec<StepName>,
    /// With `workflow`: how often the job has restarted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restarts: Option<u64>,
    /// With `workflow`: the number of attempts that a step gets by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step_attempts: Option<u32>,
    /// The time per start of the job's rate limit, in ms. Present only while the job is leased and competes with ready jobs for that limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backlog_interval_ms: Option<u64>,
    /// With `workflow`, in a shortage: the worker should release the job as `unstarted` with this delay instead of running it,
    /// because earlier jobs of its type wait for their children. Absent otherwise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub postpone_ms: Option<u64>,
    /// The revision of this response.
    pub rev: Rev,
}

/// A sleep, a receive, or the wait for a set of children.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct SavedWait {
    /// Its state.
    pub status: WaitStatus,
    /// The message, the counts of a set of children, or `null`.
    pub value: Box<RawValue>,
    /// Whether `wait` has returned this result. Later attempts can then skip that call.
    pub read: bool,
    /// For a set of children: their counts. Absent otherwise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub children: Option<ChildCounts>,
}

impl SavedResponse {
    /// The steps that are retrying, and the unread sets of children. They have no place in `order` yet.
    pub fn open_calls(&self) -> impl Iterator<Item = (OutcomeKind, StepName)> {
        let steps = self.errors.iter().flatten().filter(|(_, error)| !error.is_final);
        let sets = self.waits.iter().filter(|(_, wait)| wait.children.is_some() && !wait.read);
        let steps = steps.map(|(name, _)| (OutcomeKind::Step, name.clone()));
        steps.chain(sets.map(|(name, _)| (OutcomeKind::Wait, name.clone())))
    }
}

/// What a job has saved, without the values of its steps and messages.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct SavedSummary {
    /// The steps, oldest first.
    pub steps: Vec<StepSummary>,
    /// The sleeps, receives and sets of children, oldest first.
    pub waits: Vec<WaitSummary>,
    /// The name of the wait at which the job is suspended now.
    pub waiting_for: Option<StepName>,
    /// The value of the last checkpoint, or `null`.
    pub checkpoint: Box<RawValue>,
    /// The number of the last checkpoint; 0 if there is none.
    pub number: u64,
    /// When that checkpoint was saved, in ms since the Unix epoch.
    pub checkpoint_at_ms: Option<u64>,
    /// The steps of a workflow whose latest attempt has failed, oldest first; absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failed_steps: Vec<FailedStep>,
    /// The steps that have started and have no outcome; absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub started_steps: Vec<StepName>,
    /// What the workflow has missed, if it has left its path; absent otherwise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stopped: Option<StopSummary>,
    /// The unread messages, oldest first; absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unread_messages: Vec<UnreadMessage>,
    /// The number of messages that the job completed without reading; absent if there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dropped_messages: Option<u64>,
    /// How often the job has restarted; absent if it hasn't.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restarts: Option<u64>,
}

/// A saved step.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StepSummary {
    /// Its name.
    pub name: StepName,
    /// The size of its value, bytes.
    pub bytes: usize,
    /// When it was saved, in ms since the Unix epoch.
    pub saved_at_ms: u64,
}

/// A sleep, a receive, or the wait for a set of children.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WaitSummary {
    /// Its name.
    pub name: StepName,
    /// Its state. A sleep that is over is `timed_out`.
    pub status: WaitStatus,
    /// Whether it is a sleep.
    pub sleep: bool,
    /// While it lasts: its deadline, if it has one, in ms since the Unix epoch.
    pub until_ms: Option<u64>,
    /// For a receive: the topics that it waits for, or the topic of its message; absent otherwise.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub topics: Vec<StepName>,
    /// For a set of children: their numbers; absent otherwise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub children: Option<ChildCounts>,
}
