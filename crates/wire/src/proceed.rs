//! `POST /work/proceed`: a workflow's run asks whether it may start a step, wait or end.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use state::{CHANGED_NAMES_MAX, JobId, MAX_ATTEMPTS_MAX, OutcomeKind, Rev, StepName, Token};

use super::{
    ApiError,
    fields::{Fields, missing},
    jobs::work_id,
    saved::{flag, requires},
    schema::with_worker,
    settle::{finish, report},
};

const CALLED: &str = r#"a list of pairs such as ["step", "charge"] and ["wait", "approval"]"#;

/// `POST /work/proceed`. Without `step` and `wait`, the run asks whether it may complete or restart the job.
#[derive(Debug, Clone, Serialize, JsonSchema)]
#[schemars(transform = with_worker)]
pub struct ProceedRequest {
    /// The job's id.
    pub work_id: JobId,
    /// The token from the claim's response.
    pub token: Token,
    /// The step that the run wants to start. If that is allowed, the step is recorded as started.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub step: Option<StepName>,
    /// The sleep, receive or set of children that the run wants to wait for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wait: Option<StepName>,
    /// With `step`: its limit of attempts. A step with one attempt isn't started again after a crash. Default: `step_attempts`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub max_attempts: Option<u32>,
    /// `["step", NAME]` or `["wait", NAME]` for each call that this run has made, replayed or not. Required without `caught_up`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<Vec<Vec<String>>>")]
    pub called: Option<Vec<(OutcomeKind, StepName)>>,
    /// With `called`: the steps and waits that a deploy has added or removed. A final `*` matches any ending.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = CHANGED_NAMES_MAX))]
    pub changed: Vec<StepName>,
    /// Replaces `called` once a response to this run has had `caught_up`. Default: `false`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub caught_up: bool,
    /// Whether a refused run keeps the job and asks again, because its other branches may still make calls. Default: `false`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keep_lease: bool,
    /// The result of the previous step, which is saved first.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub save: Option<StepValue>,
}

/// The result of a step.
#[derive(Debug, Clone, Serialize, JsonSchema)]
pub struct StepValue {
    /// The step's name.
    pub step: StepName,
    /// Any JSON, up to 256 KiB. A larger value fails the job.
    pub value: Box<RawValue>,
}

impl ProceedRequest {
    /// Asks whether a run that has made no call may end.
    pub fn new(work_id: JobId, token: Token) -> Self {
        Self {
            work_id,
            token,
            step: None,
            wait: None,
            max_attempts: None,
            called: Some(Vec::new()),
            changed: Vec::new(),
            caught_up: false,
            keep_lease: false,
            save: None,
        }
    }

    /// Reads a body.
    pub fn parse(body: &[u8]) -> Result<Self, ApiError> {
        report(body, Self::from_fields)
    }

    fn from_fields(mut fields: Fields<'_>) -> Result<Self, ApiError> {
        let save = fields.raw("save").filter(|raw| raw.get() != "null");
        let max_attempts = fields.integer("max_attempts", 1..=u64::MAX)?;
        let request = Self {
            work_id: work_id(&mut fields)?,
            token: fields.token()?,
            step: fields.name("step", StepName::parse)?,
            wait: fields.name("wait", StepName::parse)?,
            max_attempts: max_attempts.map(|limit| limit.try_into().unwrap_or(MAX_ATTEMPTS_MAX)),
            called: called(&mut fields)?,
            changed: fields.names("changed", StepName::parse)?,
            caught_up: flag(&mut fields, "caught_up")?,
            keep_lease: flag(&mut fields, "keep_lease")?,
            save: save
                .map(StepValue::from_raw)
                .transpose()
                .map_err(|error| error.inside("save"))?,
        };
        finish::<Self>(fields)?;
        request.checked()
    }

    fn checked(self) -> Result<Self, ApiError> {
        if self.step.is_some() && self.wait.is_some() {
            return Err(ApiError::invalid(
                "wait",
                "can't be combined with `step`; send one of them",
            ));
        }
        if self.max_attempts.is_some() && self.step.is_none() {
            return Err(requires("max_attempts", "`step`"));
        }
        if self.called.is_none() && !self.caught_up {
            return Err(missing("called", "the calls that this run has made, or []"));
        }
        if self.changed.len() > CHANGED_NAMES_MAX {
            let reason = format!(
                "must have at most {CHANGED_NAMES_MAX} names; a final * matches any ending"
            );
            return Err(ApiError::invalid("changed", reason));
        }
        Ok(self)
    }
}

fn called(fields: &mut Fields<'_>) -> Result<Option<Vec<(OutcomeKind, StepName)>>, ApiError> {
    let Some(calls) = fields.value::<Vec<(OutcomeKind, String)>>("called", CALLED)? else {
        return Ok(None);
    };
    let calls = calls.into_iter().map(|(kind, name)| {
        let name = StepName::parse(&name).map_err(|error| ApiError::invalid("called", error))?;
        Ok((kind, name))
    });
    calls.collect::<Result<_, _>>().map(Some)
}

impl StepValue {
    fn from_raw(raw: &RawValue) -> Result<Self, ApiError> {
        let mut fields = Fields::from_raw(raw)?;
        let step = fields.name("step", StepName::parse)?;
        let value = fields.raw("value").map(ToOwned::to_owned);
        fields.finish_of::<Self>()?;

        Ok(Self {
            step: step.ok_or_else(|| missing("step", "the step's name"))?,
            value: value.ok_or_else(|| missing("value", "any JSON, or null"))?,
        })
    }
}

/// The response to `proceed`. The request's `save` is stored, whatever the status.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ProceedResponse {
    /// Whether the run may make the call.
    pub status: ProceedStatus,
    /// The job's id.
    pub work_id: JobId,
    /// Whether the run has called everything that earlier runs have begun. Its waits and its end then need no further check.
    pub caught_up: bool,
    /// Unless `allowed`: the cause and the ways out, for people.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The revision of this response.
    pub rev: Rev,
}

/// Whether a run may make a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ProceedStatus {
    /// The run may make the call.
    Allowed,
    /// With `keep_lease`: the run must not make the call yet, and still holds the job.
    Held,
    /// The attempt has ended. The worker must stop the run, and report nothing.
    Stopped,
}

/// What a stopped workflow has missed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StopSummary {
    /// The step or wait that an earlier run began, and the last run didn't call.
    pub missed: StepName,
    /// The step or wait that the last run wanted to start. `null` if it wanted to end.
    pub call: Option<StepName>,
    /// When the job was first stopped, in ms since the Unix epoch.
    pub since_ms: u64,
    /// The cause and the ways out, for people.
    pub reason: String,
}
