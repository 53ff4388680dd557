//! Counts over time: `GET /rates` and `GET /usage`.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use state::{QueueName, Rev};

use super::{
    ApiError, Freshness,
    fields::Fields,
    query::{self, NonStringParameters},
    read::freshness,
};

/// The maximum number of queues in a query of rates.
const QUEUES_MAX: usize = 100;
/// The most steps in a query.
const STEPS_MAX: u64 = 400;
const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;
const KINDS: NonStringParameters = NonStringParameters {
    lists: &["queue"],
    repeated: &[],
    numbers: &["steps", "step_ms", "until_ms"],
};

/// The query of `GET /rates`.
#[derive(Debug, Clone, PartialEq, Eq, JsonSchema)]
pub struct RatesQuery {
    /// The number of steps. The last step includes the current time. Default: 60.
    #[schemars(range(min = 1, max = STEPS_MAX))]
    pub steps: u64,
    /// The length of a step, in ms. Multiples of 5 seconds reach back 10 minutes, of a minute an hour, and of 5 minutes a day.
    /// Default: a minute.
    pub step_ms: u64,
    /// The queues whose rates to return in addition to the total; at most 100.
    pub queue: Vec<QueueName>,
}

impl RatesQuery {
    /// Reads the query. The server checks whether it keeps these steps.
    pub fn parse(query: Option<&str>) -> Result<Self, ApiError> {
        let parameters = query::parameters(query.unwrap_or_default(), KINDS)?;
        let mut fields = Fields::from_parameters(&parameters)?;
        let read = Self {
            steps: fields.integer("steps", 1..=STEPS_MAX)?.unwrap_or(60),
            step_ms: fields.duration_ms("step_ms", 1..=DAY_MS)?.unwrap_or(60_000),
            queue: fields.names("queue", QueueName::parse)?,
        };
        if read.queue.len() > QUEUES_MAX {
            let reason =
                format!("must have at most {QUEUES_MAX} names; ask for the others in another call");
            return Err(ApiError::invalid("queue", reason));
        }
        fields.finish_of::<Self>().map(|()| read)
    }
}

/// The response to `GET /rates`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RatesResponse {
    /// The beginning of the first step, in ms since the Unix epoch.
    pub from_ms: u64,
    /// The length of a step, in ms.
    pub step_ms: u64,
    /// The rates of all queues together.
    pub total: Rates,
    /// The rates of the queues that the query named.
    pub queues: BTreeMap<QueueName, Rates>,
    /// When counting began, in ms since the Unix epoch. There is no data for earlier steps.
    pub since_ms: u64,
    /// Later intervals that have no data.
    pub gaps: Vec<CountingGap>,
    /// The revision of this response.
    pub rev: Rev,
}

/// What happened to jobs. Each list has a number for each step, the oldest first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Rates {
    /// Jobs that were added.
    pub added: Vec<u32>,
    /// Jobs that were completed.
    pub completed: Vec<u32>,
    /// Attempts that failed or were lost, and are followed by another.
    pub retried: Vec<u32>,
    /// Jobs that failed permanently.
    pub failed: Vec<u32>,
    /// How long jobs waited for a worker after they were ready, over all steps; `null` if none was claimed.
    pub wait_ms: Option<Percentiles>,
    /// How long attempts ran that a worker completed or failed, over all steps; `null` if there were none.
    pub run_ms: Option<Percentiles>,
}

/// Typical durations, in ms. They are accurate to 20 %.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Percentiles {
    /// The median.
    pub p50: u64,
    /// The 95th percentile.
    pub p95: u64,
}

/// An interval in which jobs weren't counted: from a backup until it was restored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CountingGap {
    /// The beginning, in ms since the Unix epoch.
    pub from_ms: u64,
    /// The end, in ms since the Unix epoch.
    pub to_ms: u64,
}

/// The attribute of jobs by which usage is shown.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum UsageBy {
    /// The job's queue.
    #[default]
    Queue,
    /// The job's `work_type`.
    Type,
    /// The job's `share`.
    Share,
}

impl UsageBy {
    /// The name in queries and responses.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Queue => "queue",
            Self::Type => "type",
            Self::Share => "share",
        }
    }
}

/// The length of the periods of usage.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum UsageStep {
    /// Hours; the last 48 are kept.
    Hour,
    /// Days in UTC; the last 400 are kept.
    #[default]
    Day,
}

impl UsageStep {
    /// The name in queries and responses.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Hour => "hour",
            Self::Day => "day",
        }
    }

    /// The length of a period, ms.
    pub const fn ms(self) -> u64 {
        match self {
            Self::Hour => HOUR_MS,
            Self::Day => DAY_MS,
        }
    }
}

/// The format of a usage response.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum UsageFormat {
    /// Sums by name and sums by period.
    #[default]
    Json,
    /// A table for spreadsheets, with a line for each period and name.
    Csv,
}

/// The query of `GET /usage`.
#[derive(Debug, Clone, Default, PartialEq, Eq, JsonSchema)]
pub struct UsageQuery {
    /// The attribute of jobs that names the rows. Default: `queue`.
    pub by: UsageBy,
    /// The length of a period. Default: `day`.
    pub step: UsageStep,
    /// The number of periods. Default: 24 hours, or 30 days.
    #[schemars(range(min = 1, max = STEPS_MAX))]
    pub steps: Option<u64>,
    /// A time in the last period, in ms since the Unix epoch. Default: the current time.
    pub until_ms: Option<u64>,
    /// Limits `periods`, and the lines of CSV, to this name.
    pub name: Option<String>,
    /// The format of the response. Default: `json`.
    pub format: UsageFormat,
    /// Whether the response includes all acknowledged changes (`linearizable`) or may be older (`stale`). Default:
    /// `linearizable`.
    #[schemars(rename = "consistency", default)]
    pub freshness: Freshness,
}

impl UsageQuery {
    /// Reads the query. The server checks whether it keeps that many periods.
    pub fn parse(query: Option<&str>) -> Result<Self, ApiError> {
        let parameters = query::parameters(query.unwrap_or_default(), KINDS)?;
        let mut fields = Fields::from_parameters(&parameters)?;
        let read = Self {
            by: fields.value("by", "`queue`, `type` or `share`")?.unwrap_or_default(),
            step: fields.value("step", "`hour` or `day`")?.unwrap_or_default(),
            steps: fields.integer("steps", 1..=STEPS_MAX)?,
            until_ms: fields.integer("until_ms", 0..=(1 << 53) - 1)?,
            name: fields.value("name", "a string")?,
            format: fields.value("format", "`json` or `csv`")?.unwrap_or_default(),
            freshness: freshness(&mut fields)?,
        };
        fields.finish_of::<Self>().map(|()| read)
    }

    /// The number of periods, with its default.
    pub fn periods(&self) -> u64 {
        self.steps.unwrap_or(match self.step {
            UsageStep::Hour => 24,
            UsageStep::Day => 30,
        })
    }
}

/// The response to `GET /usage`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UsageResponse {
    /// The attribute of jobs that names the rows.
    pub by: UsageBy,
    /// The length of a period.
    pub step: UsageStep,
    /// The beginning of the first period, in ms since the Unix epoch.
    pub from_ms: u64,
    /// The length of a period, in ms.
    pub step_ms: u64,
    /// The usage of each name over all periods, the longest run time first; at most 1000.
    pub rows: Vec<UsageRow>,
    /// The usage that isn't in `rows`. Each period has rows for its 1000 largest names.
    pub other: Usage,
    /// The usage in each period, the oldest first.
    pub periods: Vec<Usage>,
    /// When counting began, in ms since the Unix epoch. There is no data for earlier times.
    pub since_ms: u64,
    /// Later intervals that have no data.
    pub gaps: Vec<CountingGap>,
    /// The revision of this response.
    pub rev: Rev,
}

/// The usage of a queue, a type or a share.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UsageRow {
    /// The name; empty for jobs without a share.
    pub name: String,
    /// The name's usage.
    #[serde(flatten)]
    pub usage: Usage,
}

/// How much work was done. A job or an attempt counts in the period in which it ends.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Usage {
    /// Jobs that were completed or failed permanently.
    pub jobs: u64,
    /// Jobs that failed permanently.
    pub failed: u64,
    /// How long workers held the jobs, in ms, including attempts that failed or were lost.
    pub run_ms: u64,
}
