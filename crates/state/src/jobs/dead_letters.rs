//! Dead letters: failed jobs that stay after their retention until you retry or discard them.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use serde::{Deserialize, Serialize};

use crate::{
    CallEffect, ClockMs, CommandReply, Job, JobId, JobNumber, LIMIT_MAX, QueueName, Rejection,
    SetDeadLetterLimits, State, Version,
    model::job::{EndState, Phase},
    state::FoundJobOrTombstone,
};

/// Limits for the dead letters that stay after their retention. Beyond either limit, the queue that uses most of it
/// loses its oldest. [`LIMIT_MAX`] stands for no limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadLetterBounds {
    /// The largest number of dead letters.
    pub jobs_max: u64,
    /// The largest total size of their content (mostly payloads and errors), bytes.
    pub bytes_max: u64,
}

/// The limits with which a state starts. They apply until log version 10.
impl Default for DeadLetterBounds {
    fn default() -> Self {
        Self { jobs_max: 1_000_000, bytes_max: 256 << 20 }
    }
}

impl DeadLetterBounds {
    /// Removes each limit that still has its first value.
    pub(crate) fn lift_first_limits(&mut self) {
        let first = Self::default();
        if self.jobs_max == first.jobs_max {
            self.jobs_max = LIMIT_MAX;
        }
        if self.bytes_max == first.bytes_max {
            self.bytes_max = LIMIT_MAX;
        }
    }
}

/// The limits for dead letters and the number of deleted ones.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadLetterRecord {
    pub(crate) bounds: DeadLetterBounds,
    /// The number of dead letters that were deleted because of the limits.
    pub(crate) dropped: u64,
}

/// The current numbers of dead letters and their limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeadLettersView {
    /// The limits for dead letters that stay after their retention.
    pub bounds: DeadLetterBounds,
    /// The number of these dead letters.
    pub jobs: u64,
    /// Their total size, bytes.
    pub bytes: u64,
    /// The number of dead letters that were ever deleted because of the limits.
    pub dropped: u64,
}

/// The dead letters that stay after their retention. Derived from the jobs; rebuilt at load.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct DeadLetters {
    /// Sorted by the end of their retention.
    order: BTreeSet<LetterKey>,
    by_queue: BTreeMap<QueueName, QueueDeadLetters>,
    /// The queues' ranks by their number of dead letters, and by their bytes.
    ranks: [BTreeSet<QueueRank>; 2],
    /// The queues that were deleted although they have dead letters. These dead letters are deleted too, because no
    /// one would look for them.
    deleted_queues: BTreeSet<QueueName>,
    bytes: u64,
}

/// The end of a dead letter's retention, and its number.
type LetterKey = (ClockMs, JobNumber);
/// How much a queue uses, and its oldest dead letter.
type QueueRank = (Reverse<u64>, LetterKey);

/// The dead letters of one queue.
#[derive(Debug, Default, PartialEq, Eq)]
struct QueueDeadLetters {
    numbers: BTreeSet<JobNumber>,
    order: BTreeSet<LetterKey>,
    bytes: u64,
}

impl QueueDeadLetters {
    /// Its entries in [`DeadLetters::ranks`]; none if it is empty.
    fn ranks(&self) -> impl Iterator<Item = QueueRank> {
        let used = [self.order.len() as u64, self.bytes];
        self.order
            .first()
            .into_iter()
            .flat_map(move |oldest| used.map(|used| (Reverse(used), *oldest)))
    }
}

impl DeadLetters {
    #[cold]
    pub(crate) fn insert(&mut self, retained_until: ClockMs, job: &Job, bytes: u64) {
        self.order.insert((retained_until, job.number));
        self.bytes += bytes;
        self.edit_queue(&job.attributes.queue, |dead_letters| {
            dead_letters.numbers.insert(job.number);
            dead_letters.order.insert((retained_until, job.number));
            dead_letters.bytes += bytes;
        });
    }

    #[cold]
    pub(crate) fn remove(&mut self, retained_until: ClockMs, job: &Job, bytes: u64) {
        self.order.remove(&(retained_until, job.number));
        self.bytes -= bytes;
        self.edit_queue(&job.attributes.queue, |dead_letters| {
            dead_letters.numbers.remove(&job.number);
            dead_letters.order.remove(&(retained_until, job.number));
            dead_letters.bytes -= bytes;
        });
    }

    fn edit_queue(&mut self, queue: &QueueName, edit: impl FnOnce(&mut QueueDeadLetters)) {
        let dead_letters = self.by_queue.entry(queue.clone()).or_default();
        for (ranks, rank) in self.ranks.iter_mut().zip(dead_letters.ranks()) {
            ranks.remove(&rank);
        }
        edit(dead_letters);
        for (ranks, rank) in self.ranks.iter_mut().zip(dead_letters.ranks()) {
            ranks.insert(rank);
        }
        if dead_letters.order.is_empty() {
            self.by_queue.remove(queue);
            self.deleted_queues.remove(queue);
        }
    }

    /// Records whether a queue exists.
    pub(crate) fn record_queue(&mut self, queue: &QueueName, exists: bool) {
        if exists {
            self.deleted_queues.remove(queue);
        } else if self.by_queue.contains_key(queue) {
            self.deleted_queues.insert(queue.clone());
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    /// Returns the dead letters, newest first.
    pub(crate) fn latest(&self) -> impl Iterator<Item = (ClockMs, JobNumber)> {
        self.order.iter().rev().copied()
    }

    fn first_of_deleted_queue(&self) -> Option<JobNumber> {
        self.by_queue.get(self.deleted_queues.first()?)?.numbers.first().copied()
    }

    /// If the dead letters exceed a limit, returns the oldest of the queue that uses most of it. The limit of bytes comes first.
    fn first_beyond(&self, bounds: DeadLetterBounds, version: Version) -> Option<JobNumber> {
        let [by_jobs, by_bytes] = &self.ranks;
        let ranks = if self.bytes > bounds.bytes_max {
            by_bytes
        } else if self.order.len() as u64 > bounds.jobs_max {
            by_jobs
        } else {
            return None;
        };
        let oldest =
            if version >= Version::EIGHTH { &ranks.first()?.1 } else { self.order.first()? };
        Some(oldest.1)
    }
}

impl State {
    /// Returns the current numbers of dead letters and their limits.
    pub fn dead_letters(&self) -> DeadLettersView {
        let DeadLetters { order, bytes, .. } = &self.indexes.timers.dead_letters;
        let DeadLetterRecord { bounds, dropped } = self.dead_letters;
        DeadLettersView { bounds, jobs: order.len() as u64, bytes: *bytes, dropped }
    }

    /// Whether a finished job stays after its retention, as a dead letter.
    pub(crate) fn becomes_dead_letter(&self, job: &Job) -> bool {
        let has_failed =
            matches!(job.phase, Phase::Ended(ending) if ending.end_state == EndState::Failed);
        has_failed
            && self.version >= Version::FOURTH
            && self.existing_queue(&job.attributes.queue).is_ok()
    }

    /// Marks a failed job whose retention is over as a dead letter that stays.
    pub(crate) fn keep_dead_letter(&mut self, number: JobNumber) {
        self.edit_deadline(number, |job| {
            if let Phase::Ended(ending) = &mut job.phase {
                ending.mark_past_retention();
            }
        });
    }

    /// Returns the dead letter to delete next: first those of deleted queues, then those beyond the limits. The
    /// flag tells whether it's beyond the limits.
    fn next_dropped(&self) -> Option<(JobNumber, bool)> {
        let dead_letters = &self.indexes.timers.dead_letters;
        let deleted = dead_letters.first_of_deleted_queue().map(|number| (number, false));
        let beyond = || dead_letters.first_beyond(self.dead_letters.bounds, self.version);
        deleted.or_else(|| beyond().map(|number| (number, true)))
    }

    /// Whether a dead letter must and can be deleted now.
    pub(crate) fn has_dead_letter_to_drop(&self) -> bool {
        self.can_add_tombstones() && self.next_dropped().is_some()
    }

    /// Deletes the next dead letter that must go. `false` if there is none, or no capacity for its tombstone.
    pub(crate) fn drop_dead_letter(&mut self) -> bool {
        let next = self.next_dropped().filter(|_| self.can_add_tombstones());
        let Some((number, is_beyond)) = next else { return false };
        if is_beyond {
            self.dead_letters.dropped += 1;
            self.on_dropped(number);
        }
        self.replace_with_tombstone(number);
        true
    }

    /// Whether a new job may reuse this job's id. That's so for a dead letter whose tombstone would already be gone
    /// if it hadn't stayed, provided that no job waits for it.
    pub(crate) fn has_reusable_id(&self, job: &Job) -> bool {
        let Phase::Ended(ending) = job.phase else { return false };
        ending.is_past_retention()
            && self.id_deadline(ending) <= self.clock
            && !self.indexes.dependents.awaits(&job.id)
    }

    /// Removes the dead letter with this id, if there is one, because a new job gets the id.
    pub(crate) fn remove_dead_letter(&mut self, id: &JobId) {
        if let Some(FoundJobOrTombstone::Job(job)) = self.find(id) {
            let number = job.number;
            self.remove_finished(number);
            self.on_forgotten(id, true);
        }
    }

    pub(crate) fn set_dead_letter_limits(
        &mut self,
        bound: &SetDeadLetterLimits,
    ) -> Result<CommandReply, Rejection> {
        for (field, value) in [("max_jobs", bound.jobs_max), ("max_bytes", bound.bytes_max)] {
            if value.is_some_and(|value| value > LIMIT_MAX) {
                return Err(invalid(field, format!("must be 0 to {LIMIT_MAX}")));
            }
        }
        let before = self.dead_letters.bounds;
        let bounds = DeadLetterBounds {
            jobs_max: bound.jobs_max.unwrap_or(before.jobs_max),
            bytes_max: bound.bytes_max.unwrap_or(before.bytes_max),
        };
        self.dead_letters.bounds = bounds;
        if bounds != before {
            self.rev.0 += 1;
        }
        Ok(CommandReply::DeadLetterLimitsSet(CallEffect::First))
    }
}

fn invalid(field: &str, reason: String) -> Rejection {
    Rejection::Invalid { index: 0, field: field.into(), reason: reason.into() }
}
