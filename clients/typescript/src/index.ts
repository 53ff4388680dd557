// Client of Quorate, the work queue that stays up.

export { Added } from "./added.js";
export type { WaitOptions } from "./added.js";
export { App } from "./app.js";
export type { AppOptions, Hook, RunOptions, Task, TaskOptions } from "./app.js";
export type { JobChanges } from "./changes.js";
export type { ChildJob } from "./child-items.js";
export type { Children } from "./children.js";
export { Claimed, currentJob } from "./claimed.js";
export type { Dependency, ReleaseOptions, Why } from "./claimed.js";
export type { ClaimOptions } from "./claims.js";
export { Client } from "./client.js";
export type { BulkOptions, ClientOptions, ListOptions, RetryOptions } from "./client.js";
export {
  ApiError, ChildFailed, JobEnded, OutcomeUnknown, QuorateError, Refuse, ResultLost, Retry, StepFailed, Suspended, Unreachable, WaitTimedOut,
} from "./errors.js";
export type { PauseOptions } from "./errors.js";
export type { ErrorGroup, JobFilter } from "./filters.js";
export type { InlineOptions } from "./inline.js";
export { Batch } from "./job-batch.js";
export type { BatchOptions } from "./job-batch.js";
export type { Attempt, Backoff, ChildCounts, ChildOutcome, ChildState, Job, JobOptions, Json, NewJob, State } from "./jobs.js";
export type { ErrorHandler, LogFields, WarningHandler } from "./logs.js";
export type { DatabaseClient } from "./outbox.js";
export type { LogsOptions } from "./output-reader.js";
export type { Queue, QueueSettings } from "./queues.js";
export type { FailedStep, Message, Saved, SavedSummary, SavedWait, Stored, WaitStatus } from "./saved.js";
export type { Schedule, ScheduledJob, ScheduleOptions } from "./schedules.js";
export type { ChildOptions, GatherOptions, ReceiveOptions, StepOptions } from "./step-calls.js";
export { Worker } from "./worker.js";
export type { WorkerOptions } from "./worker.js";
