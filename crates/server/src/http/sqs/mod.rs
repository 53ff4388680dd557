//! The SQS API: Amazon SQS's JSON protocol on the server's port (docs/sqs.md). A message is a job.
//!
//! Error codes are those of AWS; the texts are ours. The state machine knows nothing of SQS, and its JSON isn't in
//! `wire`.

mod attributes;
mod call;
mod errors;
mod fields;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzzing;
mod handles;
mod move_task;
mod queues;
mod receive;
mod retries;
mod routes;
mod send;
mod settings;

pub(crate) use errors::{named, refusal};
pub(crate) use retries::SdkAttempt;
pub(crate) use routes::{SqsRouter, X_AMZ_TARGET, only_reads};
