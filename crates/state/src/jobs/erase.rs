//! Discards finished jobs. Since log version 10, that erases them (guarantees, S38): the state keeps only a tombstone, and records
//! the job's number, so that every server removes the job from its archive and its logs, however late it catches up.

use std::sync::Arc;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use crate::{
    BulkAction, CHILDREN_MAX, CallEffect, ChildRow, CommandReply, DiscardJobs, JobId, JobNumber,
    JobState, QueueRestriction, RETRY_MAX, Rejection, SetId, State, Version,
    model::children::RowKey, state::FoundJobOrTombstone,
};

/// The most dependencies of the jobs that one discard removes. Its response says that there are more jobs.
const DISCARDED_DEPENDENCIES_MAX: usize = 50_000;
/// The most words in [`ErasedJobs`]. They take 6 MB, and span at least 8 million jobs.
const WORDS_MAX: usize = 1 << 17;
const WORD_BITS: u64 = 64;

/// The numbers of the erased jobs. Cloning is O(1).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ErasedJobs {
    /// One bit per job, by the job's number divided by 64. No word is 0.
    pub(crate) words: OrdMap<u64, u64>,
    /// Earlier words were forgotten to bound the memory. All their jobs count as erased once they have left the state.
    pub(crate) first_word: u64,
}

/// Jobs that a node has found in an archive.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct EraseArchived {
    /// The request as text, as in [`crate::BulkCommand::filter_text`].
    pub filter_text: Arc<str>,
    /// The jobs, at most 1000.
    pub jobs: Vec<ArchivedJob>,
}

/// A job that has left the state, and where the state may still have its outcome.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ArchivedJob {
    /// The job's number.
    pub number: JobNumber,
    /// The job's id.
    pub id: JobId,
    /// The job or batch that added it as a child.
    pub parent: Option<JobId>,
}

impl ErasedJobs {
    /// Whether a job that has left the state is erased.
    pub fn contains(&self, number: JobNumber) -> bool {
        let (index, bit) = word_and_bit(number);
        index < self.first_word || self.words.get(&index).is_some_and(|word| word & bit != 0)
    }

    /// Whether no job was ever erased.
    pub fn is_empty(&self) -> bool {
        self.words.is_empty()
    }

    /// Whether `later` is a clone of this set that was never changed. Costs O(1).
    pub fn is_unchanged(&self, later: &Self) -> bool {
        self.is_empty() && later.is_empty() || self.words.ptr_eq(&later.words)
    }

    /// Returns `false` if the job was erased before.
    fn insert(&mut self, number: JobNumber) -> bool {
        if self.contains(number) {
            return false;
        }
        let (index, bit) = word_and_bit(number);
        *self.words.entry(index).or_default() |= bit;

        if self.words.len() > WORDS_MAX
            && let Some(&(oldest, _)) = self.words.get_min()
        {
            self.words.remove(&oldest);
            self.first_word = oldest + 1;
        }
        true
    }
}

fn word_and_bit(number: JobNumber) -> (u64, u64) {
    (number.0 / WORD_BITS, 1 << (number.0 % WORD_BITS))
}

impl FromIterator<JobNumber> for ErasedJobs {
    fn from_iter<Numbers: IntoIterator<Item = JobNumber>>(numbers: Numbers) -> Self {
        let mut erased = Self::default();
        for number in numbers {
            erased.insert(number);
        }
        erased
    }
}

impl State {
    /// The jobs that were erased.
    pub fn erased(&self) -> &ErasedJobs {
        &self.erased
    }

    /// Whether a discard would refuse this job, because an unfinished job depends on it: that job may still read its result, or
    /// waits until its handler has stopped (S36).
    pub fn is_kept_for_dependents(&self, id: &JobId) -> bool {
        let Some(found) = self.find(id) else { return false };
        let FoundJobOrTombstone::Job(job) = &found else { return false };
        let may_still_run =
            job.state().is_terminal() && self.state_for_dependents(&found) == JobState::Running;
        (job.state() == JobState::Completed || may_still_run) && self.is_needed(job.number)
    }

    pub(crate) fn discard_job(&mut self, id: &JobId) -> Result<CommandReply, Rejection> {
        let Some(found) = self.find(id) else {
            return Err(Rejection::JobNotFound { job: id.clone() });
        };
        let state = found.state();
        let erases = self.version >= Version::TENTH;
        let may_discard = if erases { state.is_terminal() } else { state == JobState::Failed };
        if !may_discard {
            return Err(Rejection::WrongState { job: id.clone(), state });
        }
        if self.is_kept_for_dependents(id) {
            let reason = format!(
                "is {id}, which unfinished jobs still need; cancel the jobs that depend on it, or wait for them"
            );
            return Err(invalid("work_id", reason));
        }

        let number = match found {
            FoundJobOrTombstone::Job(job) => job.number,
            FoundJobOrTombstone::Tombstone(tombstone, _) => {
                if erases {
                    self.remove_result(tombstone);
                }
                return Ok(CommandReply::Discarded { effect: CallEffect::Duplicate, count: 0 });
            }
        };
        // A purged job has ended, but may not be cleared yet.
        if erases {
            self.clear(number);
        }
        self.discard_all(&[number])
    }

    pub(crate) fn discard_jobs(
        &mut self,
        discard: &DiscardJobs,
        restriction: Option<&QueueRestriction>,
    ) -> Result<CommandReply, Rejection> {
        self.existing_queue(&discard.queue)?;
        if !(1..=RETRY_MAX).contains(&discard.limit) {
            return Err(invalid("limit", format!("must be 1 to {RETRY_MAX}")));
        }
        let counts = self.indexes.counts.queues.get(&discard.queue);
        let failed = counts
            .into_iter()
            .flat_map(|queue_counts| queue_counts.in_terminal_state(JobState::Failed));
        let failed =
            failed.filter(|number| self.is_within(restriction, *number, &BulkAction::Discard));
        let mut dependencies = 0;
        let fits = |number: &JobNumber| {
            dependencies += self.job_by_number(*number).depends_on().len();
            dependencies <= DISCARDED_DEPENDENCIES_MAX || self.version < Version::SEVENTH
        };
        let chosen: Vec<JobNumber> = failed.take(discard.limit as usize).take_while(fits).collect();
        self.discard_all(&chosen)
    }

    fn discard_all(&mut self, numbers: &[JobNumber]) -> Result<CommandReply, Rejection> {
        if numbers.len() as u64 > self.free_tombstone_slots() {
            return Err(self.tombstones_full_error());
        }
        if !numbers.is_empty() {
            self.rev.0 += 1;
        }
        for number in numbers {
            if self.version >= Version::TENTH {
                self.erase(*number);
            } else {
                self.replace_with_tombstone(*number);
            }
        }
        Ok(CommandReply::Discarded { effect: CallEffect::First, count: numbers.len() as u64 })
    }

    /// Replaces a finished job with a tombstone, and keeps nothing else of it.
    fn erase(&mut self, number: JobNumber) {
        if let Some(row) = self.indexes.children.rows.get(&number) {
            self.erase_outcome(*row);
        }

        let tombstone = self.tombstones.next();
        self.replace_with_tombstone(number);
        self.remove_result(tombstone);
        self.effects.removed_jobs.0.pop();
        self.erased.insert(number);
    }

    /// Erases jobs that have left the state. Skips those that haven't, and those that were erased before.
    pub(crate) fn erase_archived(
        &mut self,
        erase: &EraseArchived,
        restriction: Option<&QueueRestriction>,
    ) -> Result<CommandReply, Rejection> {
        if erase.jobs.len() > RETRY_MAX as usize {
            return Err(invalid("jobs", format!("must be at most {RETRY_MAX}")));
        }

        let mut count = 0;
        for job in &erase.jobs {
            let has_left = job.number < self.next_job && !self.jobs.contains_key(job.number);
            if !has_left || !self.erased.insert(job.number) {
                continue;
            }
            count += 1;

            // A later job may have the id, and a tombstone doesn't tell which. Reads then find its result in the archive, but a
            // token for some queues still must not affect the others.
            let is_own =
                |found: &FoundJobOrTombstone<'_>| restriction.is_none_or(|own| own.has_job(found));
            if let Some(FoundJobOrTombstone::Tombstone(tombstone, _)) =
                self.find(&job.id).filter(is_own)
            {
                self.remove_result(tombstone);
            }
            if let Some(row) = self.row_of_archived(job) {
                self.erase_outcome(row);
            }
        }

        self.rev.0 += u64::from(count > 0);
        Ok(CommandReply::Discarded { effect: CallEffect::First, count })
    }

    /// The row that a child has left in a set of its parent.
    pub(super) fn row_of_archived(&self, child: &ArchivedJob) -> Option<RowKey> {
        let FoundJobOrTombstone::Job(parent) = self.find_anywhere(child.parent.as_ref()?)? else {
            return None;
        };
        let sets = &self.families.get(&parent.number)?.sets;
        sets.iter().find_map(|set| {
            self.row_in(SetId { parent: parent.number, rev: set.rev }, child.number)
        })
    }

    /// Finds a child's row by bisection. Children are added in the order of their indexes, and some rows may be evicted.
    fn row_in(&self, set: SetId, child: JobNumber) -> Option<RowKey> {
        let (mut low, mut high) = (0, CHILDREN_MAX);
        while low < high {
            let middle = low.midpoint(high);
            match self.rows.get_next(&(set, middle)).filter(|(key, _)| key.0 == set) {
                Some((key, row)) if row.job == child => return Some(*key),
                Some((key, row)) if row.job < child => low = key.1 + 1,
                _ => high = middle,
            }
        }
        None
    }

    /// Removes the result or the error from a child's row. A parent that still reads the result learns that it is omitted.
    fn erase_outcome(&mut self, key: RowKey) {
        let result_bytes = self.edit_row(key, |row| {
            let result_bytes = row.result_bytes();
            if row.text.take().is_some() && result_bytes.is_some() {
                row.flags = ChildRow::OMITTED;
            }
            result_bytes
        });
        self.edit_set(key.0, |set| set.result_bytes -= result_bytes.unwrap_or(0));
    }
}

fn invalid(field: &str, reason: String) -> Rejection {
    Rejection::Invalid { index: 0, field: field.into(), reason: reason.into() }
}

#[cfg(test)]
mod tests;
