//! The profile of a workload: its actions and their weights.

use std::collections::BTreeSet;

use serde_json::Value;

use super::weighted::WeightedChoices;
use crate::random::SeededRng;

/// The operations of one workload's clients, and how often each comes.
#[derive(Debug)]
pub struct WorkloadProfile {
    /// Its name.
    pub name: &'static str,
    /// Its queues, without the run's prefix.
    pub queues: &'static [&'static str],
    /// The greatest number of unfinished jobs in a queue. Beyond it producers add none.
    pub open_max: u64,
    /// How many of its last jobs its producers use again.
    pub memory: usize,
    /// The actions of producers.
    pub producer_actions: WeightedChoices<ProducerAction>,
    /// The actions of workers that hold a job.
    pub worker_actions: WeightedChoices<WorkerAction>,
    /// Makes the content of a job without its payload, from up to two other jobs of the workload and the wall clock,
    /// ms.
    pub job: fn(&mut SeededRng, &BTreeSet<String>, u64) -> Value,
    /// Makes the conditions of a claim. Without queues it claims from all.
    pub claim: fn(&mut SeededRng) -> Value,
}

/// An action of a producer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProducerAction {
    /// Adds a new job.
    Add,
    /// Adds an old one again, with the same content.
    AddAgain,
    /// Adds an old one again, with other content.
    AddOther,
    /// Reads an old one.
    Get,
    /// Cancels an old one.
    Cancel,
    /// Retries an old one.
    Retry,
}

/// An action of a worker that holds a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WorkerAction {
    /// Completes it.
    Complete,
    /// Completes it, and repeats the call.
    CompleteTwice,
    /// Completes it with a follow-up job.
    CompleteThen,
    /// Repeats its claim, and completes the job if it still holds it. Otherwise releases it.
    ClaimAgain,
    /// Claims a second job, and completes both. The first completion shows that the worker held both at once.
    ClaimAnother,
    /// Fails it with an explicit retry delay.
    Fail,
    /// Fails it, so that the job's own backoff applies.
    BackOff,
    /// Fails it permanently.
    GiveUp,
    /// Releases it, sometimes as unstarted.
    Release,
    /// Releases it with a delay.
    Postpone,
    /// Starts, extends the lease, completes. Releases the job if it was cancelled or lost.
    Renew,
    /// Lets the lease expire, and continues as if it hadn't.
    Oversleep,
    /// Makes no further call for the job.
    Vanish,
}

/// The default actions of producers.
pub(super) const PRODUCER_ACTIONS: WeightedChoices<ProducerAction> = WeightedChoices(&[
    (11, ProducerAction::Add),
    (3, ProducerAction::AddAgain),
    (1, ProducerAction::AddOther),
    (1, ProducerAction::Cancel),
    (1, ProducerAction::Retry),
    (3, ProducerAction::Get),
]);

/// The default actions of workers that hold a job.
pub(super) const WORKER_ACTIONS: WeightedChoices<WorkerAction> = WeightedChoices(&[
    (10, WorkerAction::Complete),
    (1, WorkerAction::CompleteTwice),
    (1, WorkerAction::CompleteThen),
    (1, WorkerAction::ClaimAgain),
    (2, WorkerAction::Fail),
    (1, WorkerAction::Postpone),
    (1, WorkerAction::Renew),
    (3, WorkerAction::Oversleep),
    (1, WorkerAction::Vanish),
]);

/// A lease that a worker may well oversleep, ms.
pub(super) fn short_lease(random: &mut SeededRng) -> u64 {
    200 + random.below(700)
}
