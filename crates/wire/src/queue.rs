//! The ids, names, states and limits that appear in requests and responses.
//!
//! The state machine defines them. Its other types, such as the commands of the log, are no part of the API.

pub use state::{
    ATTEMPTS_UNLIMITED, AttemptEnd, CHANGED_NAMES_MAX, CHILDREN_MAX, GroupName, InvalidName,
    JOBS_AT_ONCE, JobId, JobNumber, JobState, KEY_BYTES_MAX, LIMIT_MAX, MAX_AGE_MS_MAX,
    MAX_AGE_MS_MIN, MAX_ATTEMPTS_MAX, OnDependencyFailure, OnDuplicate, OutcomeKind,
    PAUSE_BY_OPERATOR_MS_MAX, PAUSE_MS_MAX, Patch, QueueName, QueuePattern, RATE_MAX,
    RATE_PERIOD_MS_MAX, RATE_PERIOD_MS_MIN, RETENTION_MS_MAX, RETENTION_MS_MIN, RETRY_MAX,
    RequestId, Rev, SAVED_VALUE_BYTES_MAX, ScheduleName, Scope, ShareName, StepName, TAGS_MAX,
    Token, TokenName, WAIT_TIMEOUT_MS_MAX, WaitStatus, WorkType, WorkerId,
};
