//! Child sets: named waits that own jobs (guarantees, S33). Since log version 8.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{
    AddWithConditions, ClockMs, JobId, JobNumber, JobState, QueueName, Rev, StepName, Token,
    WorkType, model::job::EndState,
};

/// The most children of one set.
pub const CHILDREN_MAX: u32 = 1_000_000;
/// The most bytes of results that the rows of one set keep.
pub const SET_RESULT_BYTES_MAX: u64 = 256 << 20;
/// The part of a child's error that its row keeps, bytes.
pub const CHILD_ERROR_BYTES: usize = 256;
/// The type of a batch: a job that only waits for one set.
pub const BATCH_TYPE: &str = "quorate.batch";
/// The tag with the id of a child's parent. It outlasts the child's set.
pub const PARENT_TAG: &str = "quorate.parent";
/// A set records up to this many queues of its descendants. With more, no restricted token can cancel it.
pub(crate) const SET_QUEUES_MAX: usize = 64;
/// A set can be evicted if its completed rows take more memory than this, bytes.
pub(crate) const LARGE_SET_BYTES: u64 = 1 << 20;

/// One page of a set's children. The first page creates the set.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct AddChildren {
    /// The parent or the batch.
    pub parent: JobId,
    /// Who adds the children.
    pub owner: SetOwner,
    /// The name of the set and of its wait.
    pub name: StepName,
    /// The number of children in all pages.
    pub total: u32,
    /// Identifies the items, so that the pages of different lists can't mix.
    pub digest: Option<Arc<str>>,
    /// The index of the page's first job.
    pub offset: u32,
    /// The page's jobs. Their ids are new.
    pub add: AddWithConditions,
}

/// Who adds children.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum SetOwner {
    /// The holder of the parent's lease.
    Lease(Token),
    /// Anybody. The parent is a batch, which the first page adds to this queue.
    Batch(QueueName),
}

/// Identifies a set. A name doesn't, because a dropped set stays until its rows are removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SetId {
    /// The parent's number.
    pub parent: JobNumber,
    /// The revision that created the set.
    pub rev: Rev,
}

/// A set, and a child's index in it.
pub(crate) type RowKey = (SetId, u32);

/// The numbers of a set's children.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChildCounts {
    /// All children, including those that aren't added yet.
    pub total: u32,
    /// The children that were added.
    pub added: u32,
    /// The added children that haven't finished.
    pub unfinished: u32,
    /// The children that have completed.
    pub completed: u32,
    /// The children that have failed.
    pub failed: u32,
    /// The children that were cancelled.
    pub cancelled: u32,
    /// The children that have expired.
    pub expired: u32,
}

/// The sets of one parent. Opaque to other crates.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Family {
    pub(crate) is_batch: bool,
    /// The parent's queue and type at its first page.
    pub(crate) kind: (QueueName, WorkType),
    /// Oldest first, like their waits. Never empty between entries.
    pub(crate) sets: Vec<ChildSet>,
}

/// What a set has beside its wait and its rows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ChildSet {
    pub(crate) rev: Rev,
    pub(crate) name: StepName,
    pub(crate) digest: Option<Arc<str>>,
    pub(crate) counts: ChildCounts,
    /// The number of rows with a completed child, and the length of their results.
    pub(crate) completed_rows: u32,
    pub(crate) result_bytes: u64,
    /// The queues that any descendant has had. One more than [`SET_QUEUES_MAX`] stands for all.
    pub(crate) queues: Vec<QueueName>,
    /// When the set was created or reopened, or last got a whole page.
    pub(crate) paged_at: ClockMs,
    /// The work that the rows still need, and the index at which it continues.
    pub(crate) sweep: Option<(Sweep, u32)>,
    /// Whether the parent has got the outcome, as in its wait.
    pub(crate) is_read: bool,
    /// A retry makes the set unread if this attempt was the parent's last ([`crate::AttemptMark::Forget`]).
    pub(crate) unhandled_in: Option<Token>,
}

/// Work on all rows of a set, at one step per row.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Sweep {
    /// Cancels the unfinished descendants.
    Cancel,
    /// Retries the unsuccessful children.
    Retry,
    /// Cancels the unfinished children, and removes the rows and then the set.
    Drop,
    /// Removes the rows of completed children.
    Evict,
}

/// A child and its outcome, which outlasts the job. Opaque to other crates.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChildRow {
    pub(crate) id: JobId,
    pub(crate) job: JobNumber,
    pub(crate) queue: QueueName,
    /// `None` while the child is unfinished.
    pub(crate) end: Option<EndState>,
    /// The result of a completed child, or else the start of its error.
    pub(crate) text: Option<Bytes>,
    /// [`ChildRow::OMITTED`] and [`ChildRow::AS_TEXT`]. Log version 8 has only the first, so the byte is its `bool`.
    pub(crate) flags: u8,
}

impl AddChildren {
    /// The queue of the batch, if the page is for one.
    pub fn batch_queue(&self) -> Option<&QueueName> {
        if let SetOwner::Batch(queue) = &self.owner { Some(queue) } else { None }
    }
}

impl ChildCounts {
    /// The children that have failed, were cancelled or have expired.
    pub fn unsuccessful(&self) -> u32 {
        self.failed + self.cancelled + self.expired
    }

    /// The children in this final state, or with `None` the unfinished ones.
    pub fn count_for(mut self, end: Option<JobState>) -> u32 {
        *self.count_for_mut(end)
    }

    pub(crate) fn count_for_mut(&mut self, end: Option<JobState>) -> &mut u32 {
        match end {
            Some(JobState::Completed) => &mut self.completed,
            Some(JobState::Failed) => &mut self.failed,
            Some(JobState::Cancelled) => &mut self.cancelled,
            Some(JobState::Expired) => &mut self.expired,
            _ => &mut self.unfinished,
        }
    }
}

impl Family {
    /// The sets that aren't dropped.
    pub(crate) fn live(&self) -> impl DoubleEndedIterator<Item = &ChildSet> {
        self.sets.iter().filter(|set| !set.is_dropped())
    }

    pub(crate) fn named(&self, name: &StepName) -> Option<&ChildSet> {
        self.live().rfind(|set| set.name == *name)
    }

    pub(crate) fn position(&self, rev: Rev) -> Option<usize> {
        self.sets.binary_search_by_key(&rev, |set| set.rev).ok()
    }
}

impl ChildSet {
    pub(crate) fn has_sweep(&self, sweep: Sweep) -> bool {
        self.sweep.is_some_and(|entry| entry.0 == sweep)
    }

    pub(crate) fn is_dropped(&self) -> bool {
        self.has_sweep(Sweep::Drop)
    }

    /// Whether no child is unfinished, or about to be retried.
    pub(crate) fn is_idle(&self) -> bool {
        self.counts.unfinished == 0 && !self.has_sweep(Sweep::Retry)
    }

    /// Whether the wait has its outcome.
    pub(crate) fn is_over(&self) -> bool {
        self.is_idle() && self.counts.added == self.counts.total
    }

    /// Whether any descendant may be unfinished. The children of a failed child continue.
    pub(crate) fn may_be_active(&self) -> bool {
        self.counts.unfinished + self.counts.failed > 0
    }

    /// Whether this queue counts among those of the descendants.
    pub(crate) fn covers(&self, queue: &QueueName) -> bool {
        self.queues.len() > SET_QUEUES_MAX || self.queues.contains(queue)
    }

    /// Starts to cancel the descendants. That replaces a retry, which would start them again.
    pub(crate) fn cancel(&mut self) {
        if !self.is_dropped() && (self.may_be_active() || self.has_sweep(Sweep::Retry)) {
            self.sweep = Some((Sweep::Cancel, 0));
        }
    }
}

impl ChildRow {
    /// The result exceeded [`SET_RESULT_BYTES_MAX`].
    pub(crate) const OMITTED: u8 = 1;
    /// The child's worker stored its result as text, because that had no JSON form.
    pub(crate) const AS_TEXT: u8 = 1 << 1;

    pub(crate) fn state(&self) -> Option<JobState> {
        self.end.map(EndState::state)
    }

    /// The length of a completed child's result; `None` for other children.
    pub(crate) fn result_bytes(&self) -> Option<u64> {
        let bytes = self.text.as_ref().map_or(0, Bytes::len) as u64;
        (self.end == Some(EndState::Completed)).then_some(bytes)
    }
}
