//! The profile of a workload: its actions and their weights.

use std::collections::BTreeSet;

use serde_json::Value;

use super::shares::Shares;
use crate::random::SeededRng;

/// The operations of one workload's clients, and how often each comes.
#[derive(Debug)]
pub struct Habits {
    /// Its name.
    pub name: &'static str,
    /// Its queues, without the run's prefix.
    pub queues: &'static [&'static str],
    /// The greatest number of unfinished jobs in a queue. Beyond it producers add none.
    pub open_max: u64,
    /// How many of its last jobs its producers use again.
    pub memory: usize,
    /// The actions of producers.
    pub steps: Shares<Step>,
    /// The actions of workers that hold a job.
    pub deeds: Shares<Deed>,
    /// Makes the content of a job without its payload, from up to two other jobs of the workload and the wall clock,
    /// ms.
    pub job: fn(&mut SeededRng, &BTreeSet<String>, u64) -> Value,
    /// Makes the conditions of a claim. Without queues it claims from all.
    pub claim: fn(&mut SeededRng) -> Value,
}

/// An action of a producer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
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
pub enum Deed {
    /// Completes it.
    Complete,
    /// Completes it, and repeats the call.
    CompleteTwice,
    /// Completes it with a follow-up job.
    CompleteThen,
    /// Repeats its claim, and completes what it still holds.
    ClaimAgain,
    /// Claims a second job, and completes both. The first completion shows that the worker held both at once.
    ClaimAnother,
    /// Fails it with an explicit retry delay.
    Fail,
    /// Fails it, so that the job's own backoff applies.
    BackOff,
    /// Fails it permanently.
    GiveUp,
    /// Releases it.
    Release,
    /// Releases it with a delay.
    Postpone,
    /// Starts, extends the lease, completes.
    Renew,
    /// Lets the lease expire, and continues as if it hadn't.
    Oversleep,
    /// Makes no further call for the job.
    Vanish,
}

/// The default actions of producers.
pub(super) const STEPS: Shares<Step> = Shares(&[
    (11, Step::Add),
    (3, Step::AddAgain),
    (1, Step::AddOther),
    (1, Step::Cancel),
    (1, Step::Retry),
    (3, Step::Get),
]);

/// The default actions of workers that hold a job.
pub(super) const DEEDS: Shares<Deed> = Shares(&[
    (10, Deed::Complete),
    (1, Deed::CompleteTwice),
    (1, Deed::CompleteThen),
    (1, Deed::ClaimAgain),
    (2, Deed::Fail),
    (1, Deed::Postpone),
    (1, Deed::Renew),
    (3, Deed::Oversleep),
    (1, Deed::Vanish),
]);

/// A lease that a worker may well oversleep, ms.
pub(super) fn short_lease(random: &mut SeededRng) -> u64 {
    200 + random.below(700)
}
