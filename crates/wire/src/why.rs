//! The reasons why a job isn't running.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::queue::{JobId, JobState, QueueName, Rev};

/// The response to `GET /work/why/{work_id}` and `GET /queues/{name}/why`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WhyResponse {
    /// The job, or the next job of the queue. `null` if the queue has no unfinished jobs.
    pub work_id: Option<JobId>,
    /// The job's queue.
    pub queue: Option<QueueName>,
    /// The job's state.
    pub state: Option<JobState>,
    /// Why the job isn't running. There is always at least one reason.
    pub reasons: Vec<Reason>,
    /// The revision of this response.
    pub rev: Rev,
}

/// A reason why a job isn't running.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Reason {
    /// A machine-readable reason.
    pub code: WhyCode,
    /// If `code` is `other`: a machine-readable reason. Currently `share_max_leased`, `share_rate`, `share_paused`,
    /// `dead_letter`, `stopped`, `sleep`, `message`, `children`, `unsuccessful_children`, `failed_step`, `unread_messages` or `last_attempt`; newer
    /// servers may have more. Absent for all other reasons.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subcode: Option<String>,
    /// A human-readable reason, in one line.
    pub text: String,
}

/// The kind of a reason why a job isn't running.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum WhyCode {
    /// The job has ended.
    Ended,
    /// A worker already has the job.
    Leased,
    /// The job is delayed, or waits after a failed attempt.
    Delayed,
    /// The job waits for other jobs.
    Blocked,
    /// Another job of its group runs first.
    Group,
    /// Its queue is paused.
    Paused,
    /// The queue has reached its concurrency limit.
    MaxLeased,
    /// The queue has used up its rate.
    Rate,
    /// Another job of the queue runs first.
    Turn,
    /// A worker is reserved for the job.
    Reserved,
    /// No worker that takes these jobs has enough capacity.
    NoFit,
    /// No worker takes these jobs.
    NobodyAsks,
    /// A waiting worker gets the job now.
    Next,
    /// The queue has no unfinished jobs.
    Empty,
    /// A reason of a newer server.
    #[serde(other)]
    Other,
}
